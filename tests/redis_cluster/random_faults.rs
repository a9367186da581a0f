//! Random faults on real servers under load, with a check of every acknowledged write, and the
//! audit of what the nodes report.
//!
//! Replication is asynchronous, so a master that is killed may lose its last writes. Only those are
//! excused: writes that this master took after the test last saw its replicas catch up.

use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::cluster::{
    Cluster, VOLUMES, options_with_default_limits, variable, wait_for_writes,
};
use hive_test_support::rng::Rng;

use crate::audit::Audit;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    RedisRestarts,
    SidecarRestarts,
    PodMoves,
    PodLosesVolume,
    PodFreezes,
    PodStops,
    ShardRestarts,
    AllPodsMove,
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn random_faults_lose_no_replicated_write() {
    use Fault::*;
    let Some(mut options) = options_with_default_limits(&[VOLUMES]) else { return };
    options.redis_conf = "cluster-node-timeout 2000".to_owned();
    let seed = variable("HIVE_SHARDING_SEED", 0);
    let (mut rng, mut cluster) = (Rng::new(seed), Cluster::formed(options));
    let end = Instant::now() + Duration::from_secs(variable("HIVE_SHARDING_SECONDS", 60));
    let (mut surviving, audit) = (Vec::new(), Audit::start(&cluster, 3));
    for round in (0..).take_while(|_| Instant::now() < end) {
        cluster.write_expiring_keys(30);
        let writer = cluster.start_writer(&format!("round{round}-"));
        let replicated_until = Instant::now();
        wait_for_writes(&writer);
        cluster.wait_until_replicated();
        let fault = rng.pick(&[
            RedisRestarts,
            SidecarRestarts,
            PodMoves,
            PodLosesVolume,
            PodFreezes,
            PodStops,
            ShardRestarts,
            AllPodsMove,
        ]);
        let (master, replicas) = cluster.roles(rng.below(3) as u16);
        let node = if rng.chance(3, 4) { master } else { rng.pick(&replicas) };
        let addr = cluster.addr(node);
        println!(
            "HIVE_SHARDING_SEED={seed}, round {round}: {fault:?} at {}",
            cluster.nodes[node].name
        );
        let victims = match fault {
            AllPodsMove => cluster.all(),
            ShardRestarts => [vec![master], replicas].concat(),
            _ => vec![node],
        };
        match fault {
            RedisRestarts => cluster.nodes[node].kill(NodePart::Redis),
            SidecarRestarts => cluster.nodes[node].kill(NodePart::Sidecar),
            PodFreezes => cluster.nodes[node].freeze(NodePart::Both),
            PodStops => cluster.stop(node),
            PodMoves | PodLosesVolume | ShardRestarts | AllPodsMove => cluster.kill(&victims),
        }
        // The length of the fault is a part of it.
        std::thread::sleep(Duration::from_millis(rng.pick(&[0, 300, 1500, 5000])));
        match fault {
            PodFreezes => cluster.nodes[node].thaw(NodePart::Both),
            PodLosesVolume => cluster.wipe_volume(node),
            PodMoves | AllPodsMove => cluster.take_other_addresses(&victims, &mut rng),
            _ => {}
        }
        cluster.start_until_complete();
        wait_for_writes(&writer);
        let may_lose = matches!(fault, RedisRestarts | PodMoves | PodLosesVolume | PodFreezes);
        let written = writer.stop();
        let acknowledged = written.acked.into_iter().zip(written.requests);
        let is_excused = |sent_at, taker| may_lose && taker == addr && sent_at >= replicated_until;
        let keys: Vec<_> = acknowledged
            .filter(|(_, (at, taker))| !is_excused(*at, *taker))
            .map(|it| it.0)
            .collect();
        cluster.assert_has(&keys);
        surviving.extend(keys);
    }
    cluster.assert_has(&surviving);
    audit.finish();
}
