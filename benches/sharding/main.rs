//! `redis-hive cluster` beside plain Redis Cluster: failovers, planned changes, and a sidecar at
//! rest. Plain Cluster is the same cluster after its sidecars have been killed.

#[allow(dead_code)]
#[path = "../../tests/redis_cluster/harness.rs"]
mod harness;
#[path = "../support/mod.rs"]
mod support;

use std::time::{Duration, Instant};

use clap::Parser;
use harness::{Cluster, LIMIT, VOLUMES};
use hive_local::cluster::LocalClusterOptions;
use hive_local::nodes::NodePart;
use hive_test_support::redis_server::send;
use hive_test_support::wait;
use support::table::{Metric, print_table};
use support::{millis, usage};

const PARTS: [&str; 3] = ["failovers", "changes", "idle"];
const OLD_KEYS: usize = 1000;
const VALUE_BYTES: usize = 64 << 10;

#[derive(Parser)]
struct Arguments {
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Only these parts: failovers, changes, idle
    #[arg(long, value_delimiter = ',')]
    parts: Vec<String>,
    /// The data during planned changes
    #[arg(long, default_value_t = 1000)]
    megabytes: usize,
    /// How long sidecars at rest are measured
    #[arg(long, default_value_t = 30)]
    idle_seconds: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    RedisDies,
    RedisRestartsEmpty,
    PodDies,
    MachineDies,
}

fn options(env: &[&str]) -> LocalClusterOptions {
    harness::options_with_default_limits(env).expect("tests/servers installs the server")
}

/// The time until all slots take writes again, and the number of older keys that are lost.
fn failover(fault: Fault, has_sidecars: bool) -> (Duration, usize) {
    let mut cluster = Cluster::formed(options(&["REDIS_APPENDFSYNC=everysec"]));
    let keys = cluster.write_keys("old", OLD_KEYS);
    cluster.wait_until_replicated();
    let (master, replicas) = cluster.roles(0);
    if !has_sidecars {
        cluster.nodes.iter_mut().for_each(|node| node.kill(NodePart::Sidecar));
    }
    let mut client = cluster.client();
    let key = keys.iter().find(|key| client.set(key).is_ok_and(|it| it == cluster.addr(master)));
    let command = ["SET", key.expect("a key of the shard"), "1"];
    let started = Instant::now();
    match fault {
        Fault::RedisDies | Fault::RedisRestartsEmpty => cluster.nodes[master].kill(NodePart::Redis),
        Fault::PodDies => cluster.kill(&[master]),
        Fault::MachineDies => cluster.nodes[master].freeze(NodePart::Both),
    }
    let mut candidates = replicas;
    if fault == Fault::RedisRestartsEmpty {
        std::fs::remove_dir_all(cluster.nodes[master].dir.join("data/appendonlydir"))
            .expect("an AOF");
        cluster.start_part(master, NodePart::Redis);
        candidates.push(master);
    }
    if fault == Fault::RedisRestartsEmpty && !has_sidecars {
        let side_port = (cluster.nodes[master].ip, 6378).into();
        let mut redis = wait::until("Redis runs", || cluster.login.connect(side_port));
        send(&mut redis, &["CONFIG", "SET", "port", "6379"]).expect("Redis opens");
    }
    while !candidates.iter().any(|node| cluster.query::<()>(*node, &command).is_ok()) {
        assert!(started.elapsed() < LIMIT, "writes do not resume");
        std::thread::sleep(Duration::from_millis(5));
    }
    let outage = started.elapsed();
    if fault == Fault::MachineDies {
        cluster.kill(&[master]);
    }
    (outage, cluster.missing(&keys).len())
}

fn failovers(rounds: usize) {
    let mut metrics = Vec::new();
    for (fault, label) in [
        (Fault::RedisDies, "Redis dies"),
        (Fault::RedisRestartsEmpty, "Redis restarts empty"),
        (Fault::PodDies, "pod dies"),
        (Fault::MachineDies, "machine dies"),
    ] {
        let mut systems = ["redis-hive", "plain Cluster"].map(|system| {
            let outage = Metric::new(format!("{label}, {system}: writes resume"), "ms", 0);
            [outage, Metric::new(format!("{label}, {system}: lost of {OLD_KEYS}"), "keys", 0)]
        });
        let mut ratio = Metric::new(format!("{label}: redis-hive / plain Cluster"), "", 2);
        // The systems alternate, so that both meet the same load of the machine.
        for _ in 0..rounds {
            let results = [true, false].map(|has_sidecars| failover(fault, has_sidecars));
            for ([outage, lost], (time, keys)) in systems.iter_mut().zip(results) {
                outage.add(millis(time));
                lost.add(keys as f64);
            }
            ratio.add(results[0].0.div_duration_f64(results[1].0));
        }
        metrics.extend(systems.into_iter().flatten().chain([ratio]));
    }
    print_table("A master fails", &metrics);
}

/// Makes a change under load, waits until the cluster is complete, and looks for the keys of the
/// load and for `data`.
fn measure(
    cluster: &mut Cluster,
    data: &[String],
    label: &str,
    change: fn(&mut Cluster),
) -> [Metric; 3] {
    let (writer, started) = (cluster.start_writer(label), Instant::now());
    change(cluster);
    cluster.wait_until_complete();
    let (seconds, written) = (started.elapsed().as_secs_f64(), writer.stop());
    let lost = cluster.missing(&written.acked).len() + cluster.missing(data).len();
    [(seconds, "s"), (written.errors.len() as f64, "errors"), (lost as f64, "lost")].map(
        |(value, unit)| {
            let mut metric = Metric::new(label, unit, 1);
            metric.add(value);
            metric
        },
    )
}

fn changes(megabytes: usize) {
    let mut cluster = Cluster::formed(options(&[VOLUMES]));
    let (mut client, value) = (cluster.client(), "x".repeat(VALUE_BYTES));
    let count = megabytes * 1_000_000 / VALUE_BYTES;
    let data: Vec<String> = (0..count).map(|number| format!("large{number}")).collect();
    for key in &data {
        client.send(key, &["SET", key, &value]).expect("a write");
    }
    let mut metrics = Vec::new();
    let mut run = |label, change| metrics.extend(measure(&mut cluster, &data, label, change));
    run("3 to 4 shards", Cluster::grow_to_four);
    run("4 to 3 shards", Cluster::shrink_to_three);
    run("rollout", Cluster::roll_out);
    run("all pods return at new addresses", |cluster| {
        let all = cluster.all();
        cluster.kill(&all);
        all.into_iter().for_each(|node| cluster.move_to_new_address(node));
        cluster.start_all();
    });
    print_table(&format!("Changes under load, with {megabytes} MB"), &metrics);
}

fn idle(shards: u8, duration: Duration) -> [Metric; 2] {
    let options = LocalClusterOptions { nodes_per_shard: 2, addresses: shards * 2, ..options(&[]) };
    let mut cluster = Cluster::new(options);
    (3..shards).for_each(|shard| cluster.add_shard(shard.into()));
    cluster.set_shards(shards.into()).expect("a file");
    cluster.start_all();
    cluster.wait_until_complete();
    let pids: Vec<u32> =
        cluster.nodes.iter().flat_map(|it| &it.sidecar).map(|it| it.id()).collect();
    let before: Vec<f64> = pids.iter().map(|pid| usage::cpu_seconds(&[*pid])).collect();
    std::thread::sleep(duration);
    let mut cpu = Metric::new(format!("{} nodes: processor", pids.len()), "%", 2);
    let mut memory = Metric::new(format!("{} nodes: resident memory", pids.len()), "MiB", 1);
    for (pid, before) in pids.into_iter().zip(before) {
        cpu.add((usage::cpu_seconds(&[pid]) - before) / duration.as_secs_f64() * 100.0);
        memory.add(usage::resident_mib(pid));
    }
    [cpu, memory]
}

fn main() {
    let arguments: Arguments = support::parse_arguments("sharding");
    support::check_selection("--parts", &arguments.parts, &PARTS);
    let is_selected = |part| support::is_selected(&arguments.parts, part);
    if is_selected("failovers") {
        failovers(arguments.rounds);
    }
    if is_selected("changes") {
        changes(arguments.megabytes);
    }
    if is_selected("idle") {
        let duration = Duration::from_secs(arguments.idle_seconds);
        let metrics: Vec<Metric> = [3, 15].into_iter().flat_map(|it| idle(it, duration)).collect();
        print_table("A sidecar at rest", &metrics);
    }
}
