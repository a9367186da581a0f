//! What needs no fault: how soon an empty hive takes writes, and what one costs that does nothing.

use std::time::{Duration, Instant};

use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::wait;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

use crate::client::writer_options;
use crate::usage::{cpu_seconds, resident_mib};

/// How long an idle hive is watched for one sample.
pub const IDLE_SAMPLE_DURATION: Duration = Duration::from_secs(20);

/// From before the first of three empty nodes is started, all of them listed in DNS: the first acknowledged write through any
/// proxy, and the moment from which every proxy has taken one.
pub fn measure_first_write(options: &dyn Fn(&mut HiveOptions)) -> (Duration, Duration) {
    let mut hive = TestHive::empty(options).expect("a Redis server");
    // Else the first one would find itself alone, and lead before there is anybody to agree with.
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

/// One sidecar over one span.
pub struct IdleSample {
    /// Percent of one CPU as the scheduler counts it, to the nanosecond.
    pub scheduler_cpu_percent: f64,
    /// Percent of one CPU by `utime + stime`, which counts in ticks.
    pub tick_cpu_percent: f64,
    /// `VmRSS` at its end, MiB.
    pub resident_mib: f64,
}

/// Watches all sidecars of a settled hive that nobody uses.
pub fn sample_idle(hive: &mut TestHive) -> Vec<IdleSample> {
    hive.wait_until_stable();
    let pids: Vec<u32> = (1..=3).map(|host| sidecar_pid(hive, host)).collect();
    let started = Instant::now();
    let before: Vec<(f64, f64)> = pids.iter().map(|pid| cpu_seconds(*pid)).collect();
    std::thread::sleep(IDLE_SAMPLE_DURATION);
    let seconds = started.elapsed().as_secs_f64();
    let samples = pids.iter().zip(before).map(|(pid, (scheduled, ticks))| {
        let (scheduled_now, ticks_now) = cpu_seconds(*pid);
        IdleSample {
            scheduler_cpu_percent: (scheduled_now - scheduled) / seconds * 100.0,
            tick_cpu_percent: (ticks_now - ticks) / seconds * 100.0,
            resident_mib: resident_mib(*pid),
        }
    });
    samples.collect()
}

fn sidecar_pid(hive: &mut TestHive, host: u8) -> u32 {
    let node = hive.node(host).expect("node");
    assert!(node.is_running(NodePart::Both));
    // Redis comes first.
    node.pids()[1]
}
