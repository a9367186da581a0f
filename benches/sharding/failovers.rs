//! The master of one of three shards fails, with sidecars and in plain Cluster.
//!
//! Each round has a new cluster with `appendfsync everysec`. The two systems run at the same time,
//! so that both meet the same load of the machine. The time runs from the fault until a node of the
//! shard acknowledges a write, which is tried every 5 ms. Then 1,000 older keys are read.
//!
//! | fault | |
//! |---|---|
//! | Redis dies | `SIGKILL` to Redis |
//! | Redis restarts empty | the same, and Redis starts again at once, without its AOF |
//! | pod dies | `SIGKILL` to Redis and its sidecar |
//! | machine dies | `SIGSTOP` to both, so that their connections stay open |
//!
//! In the last two, both systems wait for the node timeout, the gossip and the vote of Cluster. The
//! gossip takes up to half a node timeout, so single rounds differ by that much.

use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::cluster::{Cluster, LIMIT, key_of};
use hive_test_support::redis_server::send;
use hive_test_support::wait;

use crate::support::millis;
use crate::support::table::Table;
use crate::{add_pairs, options};

pub const EVERYSEC: &str = "REDIS_APPENDFSYNC=everysec";
const OLD_KEYS: usize = 1000;
/// Half a node timeout, after which Cluster pings a node at the latest.
const PING_INTERVAL_MS: u64 = 2500;

#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    RedisDies,
    RedisRestartsEmpty,
    PodDies,
    MachineDies,
}

pub fn kill_sidecars(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(|node| node.kill(NodePart::Sidecar));
}

/// Lets the master of shard 0 fail, and returns the milliseconds until the shard takes writes again.
pub fn outage(cluster: &mut Cluster, fault: Fault) -> f64 {
    let (master, mut candidates) = cluster.roles(0);
    let has_sidecars = cluster.nodes[master].is_running(NodePart::Sidecar);
    let key = key_of(0, (cluster.nodes.len() / 2) as u16, "probe");
    // Otherwise each fault would meet the timers of Cluster and of the sidecars in the same phase.
    std::thread::sleep(Duration::from_millis(hive_net::random_u64() % PING_INTERVAL_MS));
    let started = Instant::now();
    match fault {
        Fault::RedisDies | Fault::RedisRestartsEmpty => cluster.nodes[master].kill(NodePart::Redis),
        Fault::PodDies => cluster.kill(&[master]),
        Fault::MachineDies => cluster.nodes[master].freeze(NodePart::Both),
    }
    if fault == Fault::RedisRestartsEmpty {
        std::fs::remove_dir_all(cluster.volume(master).join("appendonlydir")).expect("an AOF");
        cluster.start_part(master, NodePart::Redis);
        candidates.push(master);
    }
    if fault == Fault::RedisRestartsEmpty && !has_sidecars {
        let side_port = (cluster.nodes[master].ip, 6378).into();
        let mut redis = wait::until("Redis runs", || cluster.login.connect(side_port));
        send(&mut redis, &["CONFIG", "SET", "port", "6379"]).expect("Redis opens");
    }
    while !candidates.iter().any(|node| cluster.query::<()>(*node, &["SET", &key, "1"]).is_ok()) {
        assert!(started.elapsed() < LIMIT, "writes do not resume");
        std::thread::sleep(Duration::from_millis(5));
    }
    let outage = millis(started.elapsed());
    if fault == Fault::MachineDies {
        cluster.kill(&[master]);
    }
    outage
}

struct Round {
    outage: f64,
    lost_keys: usize,
}

fn round(fault: Fault, has_sidecars: bool) -> Round {
    let mut cluster = Cluster::formed(options(&[EVERYSEC]));
    let keys = cluster.write_keys("old", OLD_KEYS);
    cluster.wait_until_replicated();
    if !has_sidecars {
        kill_sidecars(&mut cluster);
    }
    Round { outage: outage(&mut cluster, fault), lost_keys: cluster.missing(&keys).len() }
}

fn round_of_both(fault: Fault) -> [Round; 2] {
    std::thread::scope(|scope| {
        let plain = scope.spawn(|| round(fault, false));
        [round(fault, true), plain.join().expect("the round of plain Cluster ends")]
    })
}

pub fn run(rounds: usize) {
    let mut table = Table::new("the master's");
    for (fault, label) in [
        (Fault::RedisDies, "Redis dies"),
        (Fault::RedisRestartsEmpty, "Redis restarts empty"),
        (Fault::PodDies, "pod dies"),
        (Fault::MachineDies, "machine dies"),
    ] {
        let results: Vec<_> = (0..rounds).map(|_| round_of_both(fault)).collect();
        let outages = results.iter().map(|pair| pair.each_ref().map(|it| it.outage));
        let columns = ["redis-hive, ms", "plain Cluster, ms"];
        let [ours, plain] = add_pairs(&mut table, label, columns, outages);
        table.add(label, "ratio", ours / plain);
        for [ours, plain] in results {
            table.count(label, "redis-hive: keys lost", ours.lost_keys);
            table.count(label, "plain Cluster: keys lost", plain.lost_keys);
        }
    }
    table.print();
}
