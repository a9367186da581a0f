//! Random faults of one pod at a time, on real disks with `appendfsync everysec`, under writers that
//! follow the manual's recipe with `WAIT`. No confirmed write may be lost, so none is excused.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::chaos::disk::Disk;
use hive_test_support::cluster::{
    Cluster, EVERYSEC_VOLUMES, key_of, options_with_default_limits, variable, wait_for_writes,
    with_node_timeout,
};
use hive_test_support::namespaces::isolate;
use hive_test_support::rng::Rng;
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup, WriterOptions};

use crate::full_sync::{Cause, force_full_sync};

const WRITERS: usize = 2;
/// A slow rewrite lasts this much longer than the fault, so the master returns before its end.
const REWRITE_MARGIN: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    RedisRestarts,
    SidecarRestarts,
    PodMoves,
    PodLosesVolume,
    PodFreezes,
    PodStops,
    PowerFails,
    /// The master loses power while its replicas rewrite their AOF after a full sync.
    PowerFailsInRewrite(Cause),
    /// The rewrite is as quick as usual, so it may have just ended, or end while the master is away.
    PowerFailsAfterFullSync(Cause),
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn random_faults_and_power_cuts_of_one_pod_lose_no_confirmed_write() {
    use Fault::*;
    if !isolate() {
        return;
    }
    let Some(options) = options_with_default_limits(&[EVERYSEC_VOLUMES]) else { return };
    let mut cluster = Cluster::new(with_node_timeout(options, 2000));
    let Some(mut disks) = cluster.mount_disks() else { return };
    cluster.start_until_complete();
    let seed = variable("HIVE_SHARDING_SEED", 0);
    let end = Instant::now() + Duration::from_secs(variable("HIVE_SHARDING_SECONDS", 25));
    let (mut rng, mut confirmed) = (Rng::new(seed), Vec::new());
    for round in (0..).take_while(|_| Instant::now() < end) {
        let cause = rng.pick(&[Cause::BacklogOverrun, Cause::RedisRestart]);
        // Even a short run has the fault in which the master's disk is most likely to win wrongly.
        let fault = match round % 4 {
            0 => PowerFailsInRewrite(cause),
            2 => rng.pick(&[PowerFails, PowerFailsAfterFullSync(cause)]),
            _ => rng.pick(&[
                RedisRestarts,
                SidecarRestarts,
                PodMoves,
                PodLosesVolume,
                PodFreezes,
                PodStops,
                PowerFails,
            ]),
        };
        let length = Duration::from_millis(rng.pick(&[0, 300, 1500, 5000]));
        cluster.write_expiring_keys(30);
        let writers = start_writers(&cluster, round);
        let shard = rng.below(3) as u16;
        let (master, replicas) = cluster.roles(shard);
        let node = match fault {
            PowerFailsInRewrite(_) | PowerFailsAfterFullSync(_) => master,
            _ if rng.chance(3, 4) => master,
            _ => rng.pick(&replicas),
        };
        let name = &cluster.nodes[node].name;
        println!("HIVE_SHARDING_SEED={seed}, round {round}: {fault:?} at {name} for {length:?}");
        if let PowerFailsInRewrite(cause) | PowerFailsAfterFullSync(cause) = fault {
            let is_slow = fault == PowerFailsInRewrite(cause);
            let rewrite_time = if is_slow { length + REWRITE_MARGIN } else { Duration::ZERO };
            force_full_sync(&mut cluster, shard, cause, rewrite_time);
            writers.wait_for(rng.between(1, 20));
        }
        // The master syncs its AOF several times a second, so only its very last writes are at risk.
        let (last, mut client) = (key_of(shard, 3, &format!("last{round}-")), cluster.client());
        wait::until("the write is confirmed", || client.set_confirmed(&last, replicas.len() as u8));
        match fault {
            RedisRestarts => cluster.nodes[node].kill(NodePart::Redis),
            SidecarRestarts => cluster.nodes[node].kill(NodePart::Sidecar),
            PodFreezes => cluster.nodes[node].freeze(NodePart::Both),
            PodStops => cluster.stop(node),
            PodMoves | PodLosesVolume => cluster.kill(&[node]),
            PowerFails | PowerFailsInRewrite(_) | PowerFailsAfterFullSync(_) => {
                cluster.cut_power(&disks, &[node]);
            }
        }
        // The length of the fault is a part of it.
        std::thread::sleep(length);
        match fault {
            PodFreezes => cluster.nodes[node].thaw(NodePart::Both),
            PodMoves => cluster.take_other_addresses(&[node], &mut rng),
            PodLosesVolume => {
                drop(disks.remove(node));
                disks.insert(node, Disk::new(&cluster.volume(node)).expect("a disk"));
            }
            _ => {}
        }
        cluster.start_until_complete();
        writers.0.iter().for_each(wait_for_writes);
        let keys = [writers.stop().acked, vec![last]].concat();
        cluster.assert_has(&keys);
        confirmed.extend(keys);
        // A long run would fill the small disks with them.
        let _ = std::fs::remove_dir_all(cluster.volume(node).join("rescued"));
    }
    assert_has_all(&mut cluster, &confirmed);
}

/// Starts writers that only remember confirmed keys, and waits until they have reached every shard.
fn start_writers(cluster: &Cluster, round: u32) -> WriterGroup {
    // The pauses leave the processor to the nodes.
    let (pause, replicas) = (Duration::from_millis(10), cluster.options.nodes_per_shard - 1);
    let options =
        WriterOptions { write_interval: pause, reconnect_delay: pause, ..WriterOptions::new(&[]) };
    let start = |number| {
        let mut client = cluster.client();
        let write = move |key: &str| Ok((key.to_owned(), client.set_confirmed(key, replicas)?));
        Writer::spawn_with_client(&format!("{round}-{number}"), options.clone(), write)
    };
    let writers = WriterGroup((0..WRITERS).map(start).collect());
    writers.0.iter().for_each(wait_for_writes);
    writers
}

/// Lists the keys of each master, because a long run has too many to ask for each one.
fn assert_has_all(cluster: &mut Cluster, keys: &[String]) {
    let mut present = HashSet::new();
    for shard in 0..3 {
        let master = cluster.roles(shard).0;
        present.extend(cluster.query::<Vec<String>>(master, &["KEYS", "*"]).expect("the keys"));
    }
    let lost: Vec<_> = keys.iter().filter(|key| !present.contains(*key)).collect();
    assert!(!keys.is_empty());
    assert!(lost.is_empty(), "{} of {} keys are lost: {:?}", lost.len(), keys.len(), lost[0]);
}
