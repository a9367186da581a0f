//! Forming, idle sidecars and failovers, with two numbers of nodes.
//!
//! Each round starts all nodes of a new cluster at once, with `appendfsync everysec`. Forming ends
//! when all are ready. The nodes then stay idle, and the sidecar that needs the most counts: its
//! processor time comes from the scheduler, and its resident memory, with the pages of the program,
//! from `smaps_rollup`. Three faults of the part `failovers` follow, each in a complete cluster.
//!
//! The work of forming grows with the square of the nodes, because each meets all others. Here a
//! few processors do the work of all machines, so that time is an upper limit.

use std::time::{Duration, Instant};

use hive_local::cluster::LocalClusterOptions;
use hive_test_support::cluster::Cluster;

use crate::failovers::{EVERYSEC, Fault, kill_sidecars, outage};
use crate::support::table::Table;
use crate::support::usage::{cpu_seconds, resident_kib};
use crate::{add_pairs, options, wait_until_ready};

struct Round {
    forming: f64,
    cpu_percent: f64,
    resident_mib: f64,
    restart: f64,
    pod_death: f64,
    plain_pod_death: f64,
}

/// The highest share of a core, and the most memory, that one of the sidecars needs.
fn idle_cost(cluster: &Cluster, duration: Duration) -> (f64, f64) {
    let pids: Vec<u32> =
        cluster.nodes.iter().flat_map(|it| &it.sidecar).map(|it| it.id()).collect();
    let read = || -> Vec<f64> { pids.iter().map(|pid| cpu_seconds(&[*pid])).collect() };
    let (started, before) = (Instant::now(), read());
    std::thread::sleep(duration);
    let (elapsed, after) = (started.elapsed().as_secs_f64(), read());
    let cpu = after.iter().zip(before).map(|(after, before)| (after - before) / elapsed * 100.0);
    let memory = pids.iter().map(|pid| resident_kib(&[*pid]).expect("a sidecar") / 1024.0);
    (cpu.fold(0.0, f64::max), memory.fold(0.0, f64::max))
}

fn outage_and_repair(cluster: &mut Cluster, fault: Fault) -> f64 {
    let milliseconds = outage(cluster, fault);
    cluster.start_all();
    wait_until_ready(cluster);
    cluster.wait_for("the cluster is complete", |status| status.is_healthy());
    milliseconds
}

fn round(shards: u8, idle_time: Duration) -> Round {
    let mut cluster =
        Cluster::new(LocalClusterOptions { addresses: shards * 2, ..options(&[EVERYSEC]) });
    (3..shards).for_each(|shard| cluster.add_shard(shard.into()));
    cluster.set_shards(shards.into()).expect("a file");
    let started = Instant::now();
    cluster.start_all();
    wait_until_ready(&cluster);
    let forming = started.elapsed().as_secs_f64();
    cluster.wait_until_complete();
    let (cpu_percent, resident_mib) = idle_cost(&cluster, idle_time);
    let restart = outage_and_repair(&mut cluster, Fault::RedisRestartsEmpty);
    let pod_death = outage_and_repair(&mut cluster, Fault::PodDies);
    kill_sidecars(&mut cluster);
    let plain_pod_death = outage(&mut cluster, Fault::PodDies);
    Round { forming, cpu_percent, resident_mib, restart, pod_death, plain_pod_death }
}

pub fn run(rounds: usize, shards: u8, idle_time: Duration) {
    let sizes = [3, shards];
    let results: Vec<_> = (0..rounds).map(|_| sizes.map(|it| round(it, idle_time))).collect();
    let (mut table, columns) = (Table::new("size"), sizes.map(|it| format!("{} nodes", it * 2)));
    let mut row = |label, figure: fn(&Round) -> f64| {
        let pairs = results.iter().map(|pair| pair.each_ref().map(figure));
        let [small, large] = add_pairs(&mut table, label, [&columns[0], &columns[1]], pairs);
        table.add(label, "ratio", large / small);
        [small, large]
    };
    row("forming, s", |it| it.forming);
    row("idle sidecar, % of a core", |it| it.cpu_percent);
    row("idle sidecar, MiB", |it| it.resident_mib);
    row("Redis restarts empty, ms", |it| it.restart);
    let ours = row("pod dies, ms", |it| it.pod_death);
    let plain = row("pod dies in plain Cluster, ms", |it| it.plain_pod_death);
    for (size, column) in columns.iter().enumerate() {
        table.add("pod dies, ratio to plain Cluster", column, ours[size] / plain[size]);
    }
    table.print();
}
