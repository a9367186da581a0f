//! The rules of the sidecar against a model of Redis Cluster, through faults that a seed chooses.
//!
//! At every step at most one master takes writes for a slot. After the faults the cluster heals by
//! itself, and has every acknowledged write, except those that the manual says a failover can lose.

mod redis;
mod world;

use std::rc::Rc;
use std::time::Duration;

use hive_cluster::report::RedisState;
use hive_cluster::rules::Action;
use hive_cluster::slots::layout;
use hive_cluster::table::Health;
use hive_test_support::rng::Rng;
use world::{MAX_REPLICA_AGE, World};

use crate::harness::variable;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Fault {
    RedisDies,
    SidecarDies,
    PodMoves,
    PodLosesVolume,
    PodIsCutOff,
    PodStops,
    ReplicationIsBlocked,
    AllPodsMove,
    PodReturns,
}

impl World {
    fn master_of(&self, shard: u16) -> Option<usize> {
        let is_master =
            |it: &usize| self.reachable(*it).is_some_and(|it| it.open && it.me().is_master());
        self.indexes().filter(|it| self.pods[*it].shard == shard).find(is_master)
    }

    fn others_of_shard(&self, index: usize) -> Vec<usize> {
        let shard = self.pods[index].shard;
        self.indexes().filter(|it| *it != index && self.pods[*it].shard == shard).collect()
    }

    /// Whether the shard keeps all its data in service without this pod.
    fn is_spare(&self, index: usize) -> bool {
        let others = self.others_of_shard(index);
        others
            .iter()
            .filter_map(|it| self.reachable(*it))
            .any(|it| it.open && (it.linked || it.me().has_slots()))
    }

    /// A replica that is not too old may take over, without the writes that it lacks.
    fn excuse_unreplicated_writes(&mut self, index: usize) {
        let Some(master) = self.pods[index].redis.as_ref().filter(|it| it.me().is_master()) else {
            return;
        };
        for replica in
            self.others_of_shard(index).iter().filter_map(|it| self.pods[*it].redis.as_ref())
        {
            if replica.synced_at.is_some_and(|at| self.now - at <= MAX_REPLICA_AGE + SECOND) {
                master
                    .disk
                    .keys
                    .difference(&replica.disk.keys)
                    .for_each(|key| _ = self.promised.remove(key));
            }
        }
    }

    fn kill_pod(&mut self, index: usize) {
        self.kill_redis(index);
        (self.pods[index].sidecar, self.pods[index].cut_off) = (None, false);
        self.pods[index].host = self.free_host();
    }

    /// Applies a fault, unless it would destroy the last complete copy.
    fn apply(&mut self, fault: Fault, index: usize) {
        let is_allowed = match fault {
            Fault::RedisDies | Fault::PodMoves | Fault::PodStops => {
                self.has_volumes || self.is_spare(index)
            }
            Fault::PodLosesVolume => self.is_spare(index),
            Fault::AllPodsMove => self.has_volumes,
            _ => true,
        };
        if !is_allowed {
            return;
        }
        self.note(index, format!("==== {fault:?}"));
        match fault {
            Fault::SidecarDies
            | Fault::ReplicationIsBlocked
            | Fault::AllPodsMove
            | Fault::PodReturns => {}
            _ => self.excuse_unreplicated_writes(index),
        }
        match fault {
            Fault::RedisDies => self.kill_redis(index),
            Fault::SidecarDies => self.pods[index].sidecar = None,
            Fault::PodMoves => self.kill_pod(index),
            Fault::PodLosesVolume => {
                self.kill_pod(index);
                self.pods[index].volume = None;
            }
            Fault::PodIsCutOff => self.pods[index].cut_off = true,
            Fault::PodStops => self.stop(index),
            Fault::ReplicationIsBlocked => self.pods[index].replication_blocked = true,
            Fault::AllPodsMove => self.indexes().for_each(|index| self.kill_pod(index)),
            Fault::PodReturns => {
                (self.pods[index].cut_off, self.pods[index].replication_blocked) = (false, false);
                self.start(index);
            }
        }
    }

    /// SIGTERM. If no other node takes over, the pod keeps running.
    fn stop(&mut self, index: usize) {
        for stopping in [true; 15].into_iter().chain([false]) {
            let Some(sidecar) = &mut self.pods[index].sidecar else { return };
            sidecar.stopping = stopping;
            self.step();
        }
        let may_stop = self.pods[index].sidecar.as_ref().is_some_and(|it| it.decision.may_stop);
        if may_stop && (self.has_volumes || self.is_spare(index)) {
            self.kill_pod(index);
        }
    }
}

fn run(seed: u64) {
    use Fault::*;
    let mut rng = Rng::new(seed);
    let (shards, nodes, has_volumes) =
        (rng.pick(&[1, 2, 3, 3, 3]), rng.pick(&[2, 3]), rng.chance(2, 3));
    println!("HIVE_SHARDING_SEED={seed}: {shards} shards of {nodes}, volumes: {has_volumes}");
    let mut world = World::new(rng, shards, nodes, has_volumes);
    for _ in world.indexes() {
        let index = world.rng.below(world.pods.len());
        world.start(index);
        world.step();
    }
    world.heal();
    for round in 0..3 {
        if round == 1 && shards == 3 {
            world.add_shard(3);
            (world.pods.len() - nodes..world.pods.len()).for_each(|index| world.start(index));
            world.shards = 4;
        } else if round == 2 {
            world.shards = shards;
        }
        let shard = world.rng.below(world.pods.len() / nodes);
        for _ in 0..world.rng.between(1, 7) {
            let fault = world.rng.pick(&[
                RedisDies,
                RedisDies,
                SidecarDies,
                PodMoves,
                PodMoves,
                PodLosesVolume,
                PodIsCutOff,
                PodStops,
                ReplicationIsBlocked,
                AllPodsMove,
                PodReturns,
                PodReturns,
                PodReturns,
            ]);
            // Most faults hit one shard, where they interact.
            let index = match world.rng.chance(2, 3) {
                true => shard * nodes + world.rng.below(nodes),
                false => world.rng.below(world.pods.len()),
            };
            world.apply(fault, index);
            let pause = world.rng.pick(&[0, 200, 600, 2000, 4000, 15_000]);
            world.run_for(Duration::from_millis(pause));
        }
        world.heal();
    }
    let before = world.promised.len();
    world.run_for(5 * SECOND);
    world.heal();
    assert!(world.promised.len() > before + 10, "the healed cluster takes no writes");
}

/// The seeds that have ever failed.
const ONCE_FAILED: [u64; 1] = [1798562027];

#[test]
fn seeded_faults_lose_no_promised_write_and_the_cluster_heals() {
    let first = variable("HIVE_SHARDING_SEED", 0);
    let seeds = (first..first + variable("HIVE_SHARDING_SEEDS", 50)).chain(ONCE_FAILED);
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    assert_eq!(seeds.filter(fails).take(3).collect::<Vec<_>>(), [0; 0]);
}

#[test]
fn shards_whose_masters_stop_together_switch_over_one_after_the_other() {
    let mut world = World::new(Rng::new(1), 3, 2, false);
    world.heal();
    world.run_for(30 * SECOND);
    let masters = |world: &World| [0, 1, 2].map(|shard| world.master_of(shard).expect("a master"));
    let stopping = masters(&world);
    for master in stopping {
        world.pods[master].sidecar.as_mut().expect("a sidecar").stopping = true;
    }
    let mut counts = Vec::new();
    for _ in 0..20 {
        world.step();
        counts.push(masters(&world).iter().filter(|master| stopping.contains(master)).count());
    }
    counts.dedup();
    assert_eq!(counts, [3, 2, 1, 0]);
}

/// The successor at that address may have loaded an old backup, and must stay apart.
#[test]
fn the_last_report_of_a_replaced_pod_causes_no_meeting() {
    let mut world = World::new(Rng::new(1), 3, 2, true);
    world.heal();
    let [mut sidecar, replaced] = [2, 0].map(|it| world.pods[it].sidecar.take().unwrap());
    let (mut me, last_report) = ((*sidecar.reports[0]).clone(), &*replaced.reports[0]);
    let RedisState::Running(server) = &mut me.redis else { panic!("{me:?}") };
    let entry = server.table.others.iter_mut().find(|it| it.ip == Some(last_report.ip)).unwrap();
    (entry.ip, entry.health) = (None, Health::AddressReused);
    let meets = [1, 2, 3].map(|seconds| {
        let decision = sidecar.decider.turn(world.now + seconds * SECOND, &me, &[last_report]);
        decision.actions.iter().any(|action| matches!(action, Action::Meet { .. }))
    });
    // No report lasts until the third turn, so that one is from a node that runs.
    assert_eq!(meets, [false, false, true]);
}

/// Redis takes the slots of the keys that it loads, without a new epoch.
#[test]
fn masters_that_have_restored_all_their_slots_outrank_a_new_node() {
    let mut world = World::new(Rng::new(1), 3, 2, true);
    for (shard, slots) in layout(3).into_iter().enumerate() {
        world.start(2 * shard);
        let disk = &mut world.pods[2 * shard].redis.as_mut().unwrap().disk;
        disk.keys = Rc::new(slots.ranges().map(|(first, _)| first).collect());
        disk.table.myself.slots = slots;
    }
    world.heal();
    let epoch = |shard| world.reachable(world.master_of(shard).unwrap()).unwrap().me().epoch;
    assert!(![0, 1, 2].map(epoch).contains(&0));
}

/// No write is excused here: a sidecar that sees the master notices within seconds that its replica
/// is cut off, and one that does not see it within the bound of the manual.
#[test]
fn an_old_replica_never_replaces_the_newer_disk_of_its_master() {
    for (is_silent, duration) in [(false, 4 * SECOND), (true, MAX_REPLICA_AGE + 2 * SECOND)] {
        let mut world = World::new(Rng::new(1), 3, 2, true);
        world.heal();
        world.run_for(20 * SECOND);
        let master = world.master_of(0).expect("a master");
        let replica = world.others_of_shard(master)[0];
        (world.pods[replica].replication_blocked, world.pods[replica].cut_off) = (true, is_silent);
        world.run_for(duration);
        world.kill_pod(master);
        world.apply(Fault::PodReturns, replica);
        world.run_for(30 * SECOND);
        world.check(world.master_of(0).is_none(), "the old replica was elected");
        world.heal();
    }
}
