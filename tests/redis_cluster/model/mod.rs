//! The rules of the sidecar against a model of Redis Cluster, through faults that a seed chooses.
//!
//! At every step at most one master takes writes for a slot. After the faults the cluster heals by
//! itself, and has every acknowledged write, except those that the manual says a failover can lose.

mod disk;
mod history;
mod lasting_states;
mod machines;
mod oracle;
mod redis;
mod world;

use std::panic::RefUnwindSafe;
use std::time::Duration;

use hive_cluster::decider::TURN;
use hive_cluster::report::{RedisState, Refusal};
use hive_cluster::rules::{Action, Wait};
use hive_cluster::slots::layout;
use hive_cluster::table::Health;
use hive_test_support::cluster::variable;
use hive_test_support::rng::Rng;

use self::disk::{Aof, Storage};
use self::redis::AofState;
use self::world::{MAX_REPLICA_AGE, SECOND, World};

#[derive(Clone, Copy, Debug)]
enum Fault {
    RedisDies,
    SidecarDies,
    PodMoves,
    PodLosesVolume,
    PodIsCutOff,
    PodIsSuspended,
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
        others.iter().filter_map(|it| self.reachable(*it)).any(|it| {
            it.open && it.aof == AofState::Appending && (it.source.is_some() || it.me().has_slots())
        })
    }

    /// Applies a fault, unless it would destroy the last complete copy.
    fn apply(&mut self, fault: Fault, index: usize) {
        let is_allowed = match fault {
            Fault::RedisDies | Fault::PodMoves | Fault::PodStops => {
                self.has_volumes() || self.is_spare(index)
            }
            Fault::PodLosesVolume => self.is_spare(index),
            Fault::AllPodsMove => self.has_volumes(),
            _ => true,
        };
        if !is_allowed {
            return;
        }
        self.note(index, format!("==== {fault:?}"));
        match fault {
            Fault::RedisDies => self.kill_redis(index),
            Fault::SidecarDies => self.kill_sidecar(index),
            Fault::PodIsSuspended => self.suspend(index),
            Fault::PodMoves => self.kill_pod(index),
            Fault::PodLosesVolume => self.lose_volume(index),
            Fault::PodIsCutOff => self.pods[index].cut_off = true,
            Fault::PodStops => self.stop(index),
            Fault::ReplicationIsBlocked => self.pods[index].replication_blocked = true,
            Fault::AllPodsMove => self.indexes().for_each(|index| self.kill_pod(index)),
            Fault::PodReturns => self.bring_back(index),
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
        if may_stop && (self.has_volumes() || self.is_spare(index)) {
            self.kill_pod(index);
        }
    }
}

fn run(seed: u64) {
    use Fault::*;
    let mut rng = Rng::new(seed);
    let (shards, nodes) = (rng.pick(&[1, 2, 3, 3, 3]), rng.pick(&[2, 3]));
    let storage = rng.pick(&[Storage::Memory, Storage::Everysec, Storage::Always]);
    println!("HIVE_SHARDING_SEED={seed}: {shards} shards of {nodes}, {storage:?}");
    let mut world = World::new(rng, shards, nodes, storage);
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
                PodIsSuspended,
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
    let before = world.history.acknowledged();
    world.run_for(5 * SECOND);
    world.heal();
    assert!(world.history.acknowledged() > before + 10, "the healed cluster takes no writes");
}

/// The seeds that have ever failed.
const ONCE_FAILED: [u64; 1] = [1798562027];

/// Runs the number of seeds that the variables ask for, divided by `cost`, and then `once_failed`.
fn run_seeds(run: impl Fn(u64) + RefUnwindSafe, cost: u64, once_failed: &[u64]) {
    let first = variable("HIVE_SHARDING_SEED", 0);
    let seeds = first..first + variable("HIVE_SHARDING_SEEDS", 50).div_ceil(cost);
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed = seeds.chain(once_failed.iter().copied()).filter(fails);
    assert_eq!(
        failed.take(variable("HIVE_SHARDING_FAILURES", 3) as usize).collect::<Vec<_>>(),
        [0; 0]
    );
}

#[test]
fn seeded_faults_lose_no_promised_write_and_the_cluster_heals() {
    run_seeds(run, 1, &ONCE_FAILED);
}

#[test]
fn shards_whose_masters_stop_together_switch_over_one_after_the_other() {
    let mut world = World::new(Rng::new(1), 3, 2, Storage::Memory);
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
    let mut world = World::new(Rng::new(1), 3, 2, Storage::Everysec);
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
    let mut world = World::new(Rng::new(1), 3, 2, Storage::Everysec);
    for (shard, slots) in layout(3).into_iter().enumerate() {
        world.start(2 * shard);
        let redis = world.redis(2 * shard);
        redis.keys = slots.ranges().map(|(first, _)| first).collect();
        redis.disk.table.myself.slots = slots;
    }
    world.heal();
    let epoch = |shard| world.reachable(world.master_of(shard).unwrap()).unwrap().me().epoch;
    assert!(![0, 1, 2].map(epoch).contains(&0));
}

/// Three shards of two nodes that have run for a while, and the master and replica of shard 0.
fn calm_world(storage: Storage) -> (World, usize, usize) {
    let mut world = World::new(Rng::new(1), 3, 2, storage);
    world.heal();
    world.run_for(20 * SECOND);
    let master = world.master_of(0).expect("a master");
    let replica = world.others_of_shard(master)[0];
    (world, master, replica)
}

/// The ways in which a replica misses writes, each for longer than the manual allows.
const ABSENCES: [(Fault, Duration); 3] = [
    (Fault::ReplicationIsBlocked, Duration::from_secs(4)),
    (Fault::PodIsCutOff, Duration::from_secs(4)),
    (Fault::PodIsSuspended, MAX_REPLICA_AGE.saturating_add(SECOND)),
];

#[test]
fn an_old_replica_never_replaces_the_newer_disk_of_its_master() {
    for (absence, duration) in ABSENCES {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        world.apply(absence, replica);
        world.run_for(duration);
        world.kill_pod(master);
        world.bring_back(replica);
        world.run_for(30 * SECOND);
        world.check(world.master_of(0).is_none(), &format!("{absence:?}: the replica was elected"));
        world.heal();
        assert_eq!((world.history.losses, world.data_losses), (0, 0));
    }
}

#[test]
fn a_takeover_by_a_copy_that_is_not_current_counts_as_a_loss() {
    for (absence, duration) in ABSENCES.into_iter().chain([(Fault::PodReturns, SECOND)]) {
        let (mut world, master, replica) = calm_world(Storage::Memory);
        world.apply(absence, replica);
        world.run_for(duration);
        world.kill_pod(master);
        world.heal();
        world.step();
        let is_loss = !matches!(absence, Fault::PodReturns);
        assert_eq!((world.master_of(0), world.data_losses), (Some(replica), is_loss.into()));
    }
}

#[test]
fn a_former_master_counts_the_election_of_a_replica_that_was_suspended_without_its_sidecar() {
    for storage in [Storage::Memory, Storage::Everysec, Storage::Always] {
        let (mut world, master, replica) = calm_world(storage);
        world.suspend(replica);
        world.kill_sidecar(replica);
        world.run_for(10 * redis::NODE_TIMEOUT);
        world.kill_redis(master);
        world.wake_redis(replica);
        world.run_for(4 * redis::NODE_TIMEOUT);
        world.heal();
        assert!(world.history.losses > 0, "{storage:?}");
        assert_eq!((world.master_of(0), world.data_losses), (Some(replica), 1), "{storage:?}");
    }
}

#[test]
fn a_successor_that_has_caught_up_from_a_third_node_since_its_absence_is_no_loss() {
    let mut world = World::new(Rng::new(1), 3, 3, Storage::Always);
    world.heal();
    let master = world.master_of(0).expect("a master");
    let [absent, third] = world.others_of_shard(master)[..] else { panic!("two replicas") };
    world.kill_pod(absent);
    world.run_for(10 * redis::NODE_TIMEOUT);
    world.kill_pod(master);
    world.run_for(5 * redis::NODE_TIMEOUT);
    world.start(absent);
    world.run_for(5 * redis::NODE_TIMEOUT);
    world.kill_pod(third);
    world.run_for(5 * redis::NODE_TIMEOUT);
    assert_eq!(world.master_of(0), Some(absent));
    world.heal();
    assert_eq!(world.data_losses, 0);
}

#[test]
fn a_shard_that_was_emptied_stays_empty() {
    let (mut world, master, replica) = calm_world(Storage::Everysec);
    world.kill_pod(replica);
    world.kill_pod(master);
    world.pods[master].volume.as_mut().expect("a volume").written = Aof::default();
    world.history.forget_writes();
    world.heal();
    assert_eq!((world.master_of(0), world.data_losses), (Some(master), 0));
}

#[test]
fn a_replica_outranks_an_earlier_snapshot_of_its_master() {
    for reopenings in 0..2 {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        let snapshot = world.pods[master].redis.as_ref().expect("Redis").disk.clone();
        for _ in 0..reopenings {
            world.apply(Fault::AllPodsMove, 0);
            world.heal();
        }
        world.run_for(5 * SECOND);
        world.apply(Fault::AllPodsMove, 0);
        world.lose_volume(master);
        world.pods[master].volume = Some(snapshot);
        world.heal();
        assert_eq!(world.master_of(0), Some(replica));
    }
}

/// Each pod in turn answers at the address of a master, to a node that has missed its failover or
/// not. `heal` demands that all tables are true in the end.
#[test]
fn tables_that_have_met_another_node_at_an_address_are_repaired() {
    for (stranger, has_failover) in (0..6).flat_map(|it| [(it, false), (it, true)]) {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        let witness = world.master_of(1).expect("a master");
        let (host, witness) = (world.pods[master].host, world.others_of_shard(witness)[0]);
        if [master, witness].contains(&stranger) {
            continue;
        }
        world.suspend(witness);
        world.kill_pod(master);
        if has_failover {
            world.run_for(10 * SECOND);
        } else {
            world.kill_pod(replica);
        }
        world.apply(Fault::PodMoves, stranger);
        world.pods[stranger].host = host;
        for pod in world.indexes().filter(|it| *it != stranger) {
            while world.pods[pod].host == host {
                world.pods[pod].host = world.free_host();
            }
        }
        world.start(stranger);
        world.run_for(10 * SECOND);
        world.bring_back(witness);
        world.run_for(5 * SECOND);
        world.heal();
    }
}

#[test]
fn a_master_that_has_restarted_stops_when_it_meets_no_majority() {
    let (mut world, master, _) = calm_world(Storage::Everysec);
    world.apply(Fault::AllPodsMove, 0);
    (0..2).for_each(|pod| world.start(pod));
    world.run_for(20 * SECOND);
    world.check(world.writers().all(|(_, slots)| slots.is_empty()), "a master writes alone");
    (2..4).for_each(|pod| world.start(pod));
    world.run_for(20 * SECOND);
    world.check(world.writers().any(|(pod, _)| pod == master), "the majority does not write");
    (2..4).for_each(|pod| world.pods[pod].cut_off = true);
    world.run_for(2 * redis::NODE_TIMEOUT);
    world.check(world.writers().all(|(pod, it)| pod > 1 || it.is_empty()), "a master writes alone");
    world.heal();
}

#[test]
fn a_master_whose_disk_fails_hands_over_to_a_sound_replica() {
    for is_sound in [true, false] {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        for pod in [master].into_iter().chain((!is_sound).then_some(replica)) {
            world.pods[pod].redis.as_mut().expect("Redis").refusal = Some(Refusal::Disk);
        }
        world.run_for(20 * SECOND);
        assert_eq!(world.master_of(0), Some(if is_sound { replica } else { master }));
    }
}

#[test]
fn a_replica_that_lags_takes_over_from_a_master_that_stops() {
    let (mut world, master, replica) = calm_world(Storage::Memory);
    world.pods[replica].lags = true;
    world.run_for(5 * SECOND);
    world.check(!world.reachable(replica).expect("Redis").electable, "the replica is electable");
    world.stop(master);
    world.heal();
    assert_eq!((world.master_of(0), world.data_losses), (Some(replica), 0));
}

/// A forced vote would bring the former master back without the first writes of its successor.
#[test]
fn a_former_master_does_not_take_an_old_report_of_its_successor_for_its_death() {
    let (mut world, master, replica) = calm_world(Storage::Everysec);
    let report_of = |world: &World, pod: usize| {
        (*world.pods[pod].sidecar.as_ref().expect("a sidecar").reports[0]).clone()
    };
    let mut old_report = report_of(&world, replica);
    let RedisState::Running(server) = &mut old_report.redis else { panic!("{old_report:?}") };
    server.caught_up = Some(false);
    world.pods[replica].sidecar.as_mut().unwrap().decider.is_requested = true;
    let step = |_| {
        world.step();
        report_of(&world, master)
    };
    let me = (0..20).map(step).find(|it| !it.server().unwrap().is_master()).expect("a switchover");
    let mut sidecar = world.pods[master].sidecar.take().unwrap();
    let forces_a_vote = [0, 2, 6].map(|seconds| {
        let decision = sidecar.decider.turn(world.now + seconds * SECOND, &me, &[&old_report]);
        decision.actions.iter().any(|action| matches!(action, Action::Failover(_)))
    });
    // No report lasts until the third turn, so the two nodes then really follow each other.
    assert_eq!(forces_a_vote, [false, false, true]);
}

#[test]
fn a_power_cut_at_any_turn_of_a_resize_loses_no_old_key() {
    for turns in 0..8 {
        let (mut world, ..) = calm_world(Storage::Everysec);
        (world.write_rate, world.shards) = (0, 2);
        world.run_for(3 * SECOND + turns * TURN);
        world.indexes().for_each(|pod| world.cut_power(pod));
        world.heal();
        assert_eq!(world.history.losses, 0);
    }
}

#[test]
fn only_one_of_two_replicas_asks_for_votes() {
    let mut world = World::new(Rng::new(1), 3, 3, Storage::Everysec);
    world.write_rate = 60;
    for round in 0..12 {
        world.heal();
        world.settle();
        let master = world.master_of(0).expect("a master");
        let slow = world.others_of_shard(master)[round % 2];
        world.pods[slow].lags = round % 4 < 2;
        world.run_for(2 * TURN);
        world.kill_redis(master);
        world.pods[slow].lags = false;
        world.candidates.clear();
        world.run_for(3 * SECOND);
        world.check(world.candidates.len() == 1, "not exactly one replica has asked for votes");
    }
}

#[test]
fn a_replica_at_maxclients_is_only_elected_by_its_sidecar() {
    for is_suspended in [true, false] {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        (world.pods[replica].refuses_clients, world.redis(replica).timer) = (true, None);
        world.run_for(SECOND);
        if is_suspended {
            world.suspend(replica);
            world.run_for(2 * MAX_REPLICA_AGE);
        }
        world.kill_pod(master);
        world.run_for(2 * redis::NODE_TIMEOUT);
        world.wake_redis(replica);
        world.run_for(SECOND);
        world.pods[replica].sidecar_hangs = false;
        world.run_for(2 * redis::NODE_TIMEOUT);
        assert_eq!(world.master_of(0), (!is_suspended).then_some(replica));
        world.heal();
    }
}

/// Returns whether the master has reopened after its restart, while its replica is away.
fn reopens(world: &mut World, master: usize) -> bool {
    world.kill_pod(master);
    world.start(master);
    world.run_for(5 * redis::NODE_TIMEOUT);
    world.master_of(0) == Some(master)
}

#[test]
fn a_master_that_has_long_served_without_its_replica_reopens_without_it() {
    for (absence, expected) in [(4 * redis::NODE_TIMEOUT, false), (10 * redis::NODE_TIMEOUT, true)]
    {
        let (mut world, master, replica) = calm_world(Storage::Always);
        world.kill_pod(replica);
        world.run_for(absence);
        assert_eq!([(); 2].map(|()| reopens(&mut world, master)), [expected; 2]);
        world.heal();
        world.kill_pod(replica);
        assert!(!reopens(&mut world, master), "the replica is still listed after its return");
        world.heal();
        assert_eq!((world.history.losses, world.data_losses), (0, 0));
    }
}

#[test]
fn a_master_only_reopens_alone_when_most_masters_confirm_it() {
    let (mut world, master, replica) = calm_world(Storage::Always);
    world.kill_pod(replica);
    world.run_for(10 * redis::NODE_TIMEOUT);
    let voters = [1, 2].map(|shard| world.master_of(shard).expect("a master"));
    voters.into_iter().for_each(|pod| world.kill_sidecar(pod));
    assert!(!reopens(&mut world, master));
    world.start(voters[0]);
    assert!(reopens(&mut world, master));
}

/// The replica returns in any turn around the one in which its master lists it, and the master gets
/// no writes. So only the rules keep that replica from being current.
#[test]
fn a_replica_is_never_current_while_the_disk_of_its_master_lists_it() {
    for turns in 76..92 {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        world.write_rate = 0;
        world.disk_turns = &[6];
        world.pods[replica].cut_off = true;
        world.run_for(turns * TURN);
        world.pods[replica].cut_off = false;
        world.heal();
        assert_eq!(world.master_of(0), Some(master));
    }
}

/// The replica has just had a full sync, so it is not current until it has rewritten its AOF.
#[test]
fn a_running_replica_keeps_the_confirmed_writes_that_its_master_loses_in_a_power_cut() {
    for turns in 0..12 {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        world.write_rate = 60;
        world.kill_redis(replica);
        world.start_redis(replica, Duration::ZERO);
        world.run_for(3 * TURN);
        world.redis(replica).aof = AofState::Rewriting(world.now + 10 * SECOND);
        world.redis(replica).open = turns % 3 == 0;
        world.run_for(SECOND + turns * TURN);
        world.cut_power(master);
        world.heal();
        assert_eq!((world.history.losses, world.data_losses), (0, 0));
        assert!(world.redis(master).disk.rescued.len() > 0);
    }
}

/// The record stands still while the sidecar is dead, so the replica has reached it.
#[test]
fn a_disk_that_is_far_ahead_of_its_record_wins_over_a_running_replica() {
    let (mut world, master, replica) = calm_world(Storage::Everysec);
    world.kill_sidecar(master);
    world.run_for(SECOND);
    world.pods[replica].replication_blocked = true;
    world.run_for(2 * MAX_REPLICA_AGE);
    world.kill_pod(master);
    world.heal();
    assert_eq!((world.master_of(0), world.history.losses), (Some(master), 0));
}

#[test]
fn a_replica_that_has_flushed_for_a_failed_sync_does_not_erase_its_volume() {
    let (mut world, master, replica) = calm_world(Storage::Always);
    world.write_rate = 0;
    world.run_for(3 * SECOND);
    world.kill_redis(replica);
    world.pods[replica].is_too_old = true;
    world.start(replica);
    world.run_for(5 * SECOND);
    assert_eq!(world.redis(replica).aof, AofState::Off);
    world.lose_volume(master);
    world.start(master);
    world.run_for(30 * SECOND);
    world.check(world.master_of(0).is_none(), "an empty node is the master");
    world.heal();
    assert_eq!(world.history.losses, 0);
}

#[test]
fn a_replica_that_is_known_to_lack_a_batch_is_not_current() {
    let (mut world, master, replica) = calm_world(Storage::Everysec);
    (world.write_rate, world.shards) = (0, 2);
    world.run_for(2 * SECOND);
    world.pods[replica].lags = true;
    world.run_for(2 * SECOND);
    world.kill_redis(master);
    world.run_for(5 * SECOND);
    world.pods[replica].lags = false;
    world.heal();
    assert_eq!((world.master_of(0), world.history.losses), (Some(master), 0));
}

/// The master has no sidecar when its first replica makes it begin a new stream.
#[test]
fn a_person_chooses_between_a_disk_and_a_replica_in_an_unrecorded_stream() {
    for prefers_disk in [true, false] {
        let (mut world, master, replica) = calm_world(Storage::Everysec);
        world.write_rate = 0;
        world.apply(Fault::AllPodsMove, 0);
        world.pods[replica].replication_blocked = true;
        world.indexes().for_each(|pod| world.start(pod));
        world.run_for(10 * SECOND);
        world.kill_sidecar(master);
        world.bring_back(replica);
        world.run_for(SECOND);
        world.kill_redis(master);
        world.start(master);
        world.run_for(30 * SECOND);
        let wait = &world.pods[master].sidecar.as_ref().expect("a sidecar").decision.wait;
        world.check(matches!(wait, Some(Wait::Incomparable { .. })), "the shard does not wait");
        if prefers_disk {
            world.kill_pod(replica)
        } else {
            world.promote(replica)
        }
        world.heal();
        assert_eq!(world.master_of(0), Some(if prefers_disk { master } else { replica }));
    }
}

#[test]
fn a_replica_becomes_current_again_after_a_shrink_has_emptied_its_master() {
    let (mut world, ..) = calm_world(Storage::Everysec);
    let master = world.master_of(2).expect("a master");
    let replica = world.others_of_shard(master)[0];
    world.shards = 2;
    world.heal();
    let absent = vec![world.redis(replica).me().id.to_string()];
    world.redis(master).disk.record.as_mut().expect("a record").absent = absent;
    world.run_for(SECOND);
    world.heal();
}
