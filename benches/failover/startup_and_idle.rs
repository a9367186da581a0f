//! How soon a new hive accepts writes, and what an idle hive costs.

use std::time::{Duration, Instant};

use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::wait;
use hive_test_support::writer::Writer;

use crate::support::sidecar_pid;
use crate::support::usage::{cpu_seconds, resident_mib, tick_cpu_seconds};
use crate::support::writer::writer_options;

const IDLE_SAMPLE_DURATION: Duration = Duration::from_secs(20);

/// Starts three empty nodes. Returns the times until the first of them, and until each of them, has
/// acknowledged a write.
pub fn measure_first_write(options: &dyn Fn(&mut HiveOptions)) -> (Duration, Duration) {
    let mut hive = TestHive::empty(options).expect("a Redis server");
    // DNS lists all nodes beforehand. Otherwise the first one would find itself alone and lead at
    // once.
    (1..=3).for_each(|host| hive.dns().list(hive.ip(host)));
    let started = Instant::now();
    (1..=3).for_each(|host| hive.start(host).expect("start a node"));
    let clients: Vec<Writer> = (1..=3)
        .map(|host| Writer::spawn(&format!("c{host}"), writer_options(&[hive.write_addr(host)])))
        .collect();
    wait::until("every proxy takes writes", || clients.iter().all(|client| client.acked() > 0));
    let first_acks =
        clients.into_iter().filter_map(|client| client.stop().ack_times.first().copied());
    let delays: Vec<Duration> = first_acks.map(|at| at - started).collect();
    let reduce_by =
        |choose: fn(Duration, Duration) -> Duration| delays.iter().copied().reduce(choose);
    (reduce_by(Duration::min).unwrap_or_default(), reduce_by(Duration::max).unwrap_or_default())
}

/// What one sidecar has used in [`IDLE_SAMPLE_DURATION`].
pub struct IdleSample {
    /// The percentage of one CPU, from the scheduler's count in nanoseconds.
    pub scheduler_cpu_percent: f64,
    /// The percentage of one CPU, from `utime + stime` in ticks of 10 ms.
    pub tick_cpu_percent: f64,
    /// `VmRSS` at the end of the sample.
    pub resident_mib: f64,
}

/// Takes one sample of each sidecar of a hive without clients.
pub fn sample_idle(hive: &mut TestHive) -> Vec<IdleSample> {
    hive.wait_until_stable();
    let pids: Vec<u32> = (1..=3).map(|host| sidecar_pid(hive, host)).collect();
    let started = Instant::now();
    let cpu_times = |pid: u32| (cpu_seconds(&[pid]), tick_cpu_seconds(pid));
    let before: Vec<(f64, f64)> = pids.iter().map(|pid| cpu_times(*pid)).collect();
    std::thread::sleep(IDLE_SAMPLE_DURATION);
    let seconds = started.elapsed().as_secs_f64();
    let samples = pids.iter().zip(before).map(|(pid, (scheduled, ticks))| {
        let (scheduled_now, ticks_now) = cpu_times(*pid);
        IdleSample {
            scheduler_cpu_percent: (scheduled_now - scheduled) / seconds * 100.0,
            tick_cpu_percent: (ticks_now - ticks) / seconds * 100.0,
            resident_mib: resident_mib(*pid),
        }
    });
    samples.collect()
}
