//! Total outages: the power of all disks is cut, and the pods return in any order, at each other's
//! addresses. With `appendfsync always` no acknowledged write may be lost.

use std::process::Command;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_test_support::chaos::disk::Disk;
use hive_test_support::cluster::{
    Cluster, LIMIT, VOLUMES, options_with_default_limits, variable, wait_for_writes,
    with_node_timeout,
};
use hive_test_support::namespaces::isolate;
use hive_test_support::process::run_for_stdout;
use hive_test_support::redis_server::info_value;
use hive_test_support::rng::Rng;
use hive_test_support::wait;

use crate::audit::Audit;

/// The state of one shard when the power fails.
#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    InSync,
    ReplicaIsAway,
    ReplicaIsSuspended,
    ReplicaIsInFullSync,
    JustSwitchedOver,
    EmptiedWhileReplicaIsAway,
    ReplicaHasFullDisk,
}

/// What a volume of that shard returns with.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Volume {
    Returns,
    OfReplicaIsLost,
    OfReplicaIsOld,
    OfMasterIsLost,
    OfMasterIsOld,
}

const STATES: [State; 7] = [
    State::InSync,
    State::ReplicaIsAway,
    State::ReplicaIsSuspended,
    State::ReplicaIsInFullSync,
    State::JustSwitchedOver,
    State::EmptiedWhileReplicaIsAway,
    State::ReplicaHasFullDisk,
];

struct Run {
    /// Before the cluster, which deletes the directories in which these are mounted.
    disks: Vec<Disk>,
    cluster: Cluster,
    rng: Rng,
    /// The acknowledged writes, and the keys that were deleted.
    keys: Vec<String>,
    deleted: Vec<String>,
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn total_outages_lose_no_acknowledged_write() {
    if !isolate() {
        return;
    }
    let Some(options) = options_with_default_limits(&[VOLUMES]) else { return };
    let mut cluster = Cluster::new(with_node_timeout(options, 3000));
    let Some(disks) = cluster.mount_disks() else { return };
    cluster.start_until_complete();
    let seed = variable("HIVE_SHARDING_SEED", 0);
    let audit = Audit::start(&cluster, 3);
    let mut run =
        Run { disks, cluster, rng: Rng::new(seed), keys: Vec::new(), deleted: Vec::new() };
    for round in 0..variable("HIVE_SHARDING_OUTAGES", 4) {
        let state = STATES[(seed + round) as usize % STATES.len()];
        // Only a replica in sync can make up for the volume of its master.
        let volume = match state {
            State::InSync => {
                run.rng.pick(&[Volume::OfMasterIsLost, Volume::OfMasterIsOld, Volume::Returns])
            }
            _ => run.rng.pick(&[
                Volume::OfReplicaIsLost,
                Volume::OfReplicaIsOld,
                Volume::Returns,
                Volume::Returns,
            ]),
        };
        println!("HIVE_SHARDING_SEED={seed}, outage {round}: {state:?}, {volume:?}");
        run.outage(round, state, volume);
    }
    run.cluster.assert_has(&run.keys);
    audit.finish();
}

impl Run {
    fn outage(&mut self, round: u64, state: State, volume: Volume) {
        self.cluster.write_expiring_keys(30);
        let (master, replicas) = self.cluster.roles(self.rng.below(3) as u16);
        let replica = self.rng.pick(&replicas);
        let is_of_master = matches!(volume, Volume::OfMasterIsLost | Volume::OfMasterIsOld);
        // After the switchover the former master is the replica.
        let victim =
            if is_of_master || state == State::JustSwitchedOver { master } else { replica };
        let snapshot = self.cluster.dir().join(format!("snapshot-{round}"));
        if matches!(volume, Volume::OfReplicaIsOld | Volume::OfMasterIsOld) {
            self.cluster.nodes[victim].freeze(NodePart::Both);
            run_for_stdout(
                Command::new("cp").arg("-a").arg(self.cluster.volume(victim)).arg(&snapshot),
                b"",
            );
            self.cluster.nodes[victim].thaw(NodePart::Both);
        }
        if state == State::EmptiedWhileReplicaIsAway {
            self.cluster.wait_until_recorded();
            self.cluster.kill(&replicas);
            self.empty(master);
        }
        // The keys of this round, which must all survive.
        let mut written = Vec::new();
        let prefix = format!("outage{round}-");
        let writer = (state != State::EmptiedWhileReplicaIsAway && !is_of_master)
            .then(|| self.cluster.start_writer(&prefix));
        if is_of_master {
            written = self.cluster.write_keys(&prefix, 100);
            self.cluster.wait_until_recorded();
        }
        self.enter(state, master, replica);
        if state != State::ReplicaIsInFullSync {
            writer.iter().for_each(wait_for_writes);
        }
        // The moment of the outage is a part of it.
        std::thread::sleep(Duration::from_millis(self.rng.between(0, 1200)));

        let all = self.cluster.all();
        self.cluster.cut_power(&self.disks, &all);
        written.extend(writer.into_iter().flat_map(|writer| writer.stop().acked));
        self.disks.iter().for_each(Disk::free);
        if volume != Volume::Returns {
            let script = r#"find "$1" -mindepth 1 -delete && { ! test -d "$2" || cp -a "$2/." "$1"; } && sync -f "$1""#;
            run_for_stdout(
                Command::new("sh")
                    .args(["-c", script, "sh"])
                    .arg(self.cluster.volume(victim))
                    .arg(snapshot),
                b"",
            );
        }

        self.cluster.take_other_addresses(&all, &mut self.rng);
        let mut waiting = all;
        while !waiting.is_empty() {
            self.cluster.start(waiting.swap_remove(self.rng.below(waiting.len())));
            std::thread::sleep(Duration::from_millis(self.rng.pick(&[0, 0, 0, 200, 1000])));
        }
        self.cluster.wait_until_complete();
        assert_eq!(self.cluster.missing(&written), [""; 0], "of {}", written.len());
        assert_eq!(self.cluster.missing(&self.deleted).len(), self.deleted.len());
        self.keys.extend(written);
    }

    fn enter(&mut self, state: State, master: usize, replica: usize) {
        let cluster = &mut self.cluster;
        match state {
            State::InSync | State::EmptiedWhileReplicaIsAway => {}
            State::ReplicaIsAway => cluster.kill(&[replica]),
            State::ReplicaIsSuspended => cluster.nodes[replica].freeze(NodePart::Both),
            State::ReplicaIsInFullSync => {
                let syncs = |cluster: &Cluster| {
                    let stats: String = cluster.query(master, &["INFO", "stats"]).expect("INFO");
                    info_value(&stats, "sync_full").map(str::to_owned)
                };
                let before = syncs(cluster);
                cluster.nodes[replica].kill(NodePart::Redis);
                cluster.start(replica);
                wait::within("the full sync begins", LIMIT, || syncs(cluster) != before);
            }
            State::JustSwitchedOver => wait::within("the replica takes over", LIMIT, || {
                let _ = cluster.query::<()>(replica, &["CLUSTER", "FAILOVER"]);
                let is_replica = || cluster.replication(master, "role").as_deref() == Some("slave");
                wait::try_within("the roles change", Duration::from_secs(6), is_replica)
            }),
            State::ReplicaHasFullDisk => self.disks[replica].fill().expect("a full disk"),
        }
    }

    /// Deletes all keys of a master, as a queue that is worked off.
    fn empty(&mut self, master: usize) {
        let keys: Vec<String> = self.cluster.query(master, &["KEYS", "outage*"]).expect("keys");
        self.cluster.query::<()>(master, &["FLUSHALL"]).expect("an empty shard");
        let keys = std::collections::BTreeSet::from_iter(keys);
        self.keys.retain(|key| !keys.contains(key));
        self.deleted = keys.into_iter().take(100).collect();
    }
}
