//! How soon a new hive accepts writes, and what an idle hive costs.

use std::time::{Duration, Instant};

use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::wait;
use hive_test_support::writer::Writer;

use crate::support::sidecar_pid;
use crate::support::usage::{cpu_seconds, resident_mib};
use crate::support::writer::writer_options;

const IDLE_SAMPLE_DURATION: Duration = Duration::from_secs(20);

/// The time from before the start of three empty nodes until one of them has acknowledged a write.
pub fn measure_first_write(options: &dyn Fn(&mut HiveOptions)) -> Duration {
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
    first_acks.min().expect("a write") - started
}

/// For each sidecar of a hive without clients: its percentage of one CPU, and its `VmRSS` in MiB,
/// which includes the shared pages of the binary.
pub fn sample_idle(hive: &mut TestHive) -> [(f64, f64); 3] {
    hive.wait_until_stable();
    let pids = [1, 2, 3].map(|host| sidecar_pid(hive, host));
    let (started, before) = (Instant::now(), pids.map(|pid| (pid, cpu_seconds(&[pid]))));
    std::thread::sleep(IDLE_SAMPLE_DURATION);
    let seconds = started.elapsed().as_secs_f64();
    before
        .map(|(pid, before)| ((cpu_seconds(&[pid]) - before) / seconds * 100.0, resident_mib(pid)))
}
