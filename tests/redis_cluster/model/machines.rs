//! Clusters on three machines: the death of one, and partitions in which both sides keep running.

use std::collections::BTreeSet;

use hive_cluster::decider::TURN;
use hive_cluster::slots::{Slots, layout};
use hive_test_support::rng::Rng;

use super::disk::Storage;
use super::redis::NODE_TIMEOUT;
use super::world::{Partition, SECOND, World};
use super::{Fault, run_seeds};

const MACHINES: usize = 3;

impl World {
    /// Places the pods as the chart does: evenly, and the copies of a shard apart.
    fn on_three_machines(mut rng: Rng, shards: u16, nodes: usize) -> World {
        let mut world = World::new(Rng::new(rng.next_u64()), shards, nodes, Storage::Everysec);
        let mut counts = [0; MACHINES];
        for shard in world.pods.chunks_mut(nodes) {
            let mut machines: Vec<_> =
                (0..MACHINES).map(|it| (counts[it], rng.below(99), it)).collect();
            machines.sort_unstable();
            machines.truncate(nodes);
            for pod in shard {
                pod.machine = machines.swap_remove(rng.below(machines.len())).2;
                counts[pod.machine] += 1;
            }
        }
        world.heal();
        world
    }

    /// Runs until the masters are spread, and have been for two node timeouts.
    pub(super) fn settle(&mut self) {
        let (mut owners, deadline) = (Vec::new(), self.now + 600 * SECOND);
        loop {
            self.run_for(2 * NODE_TIMEOUT + 2 * SECOND);
            let now: Vec<_> = self.writers().map(|(pod, slots)| (pod, slots.clone())).collect();
            if std::mem::replace(&mut owners, now) == owners {
                return;
            }
            self.check(self.now < deadline, "the masters keep changing");
        }
    }

    fn pods_on(&self, machine: usize) -> Vec<usize> {
        self.indexes().filter(|it| self.pods[*it].machine == machine).collect()
    }

    /// Cuts off a machine or any set of pods: in both directions, for packets or connections of one
    /// direction, or but for a few links.
    fn random_partition(&mut self) -> Partition {
        let machine = self.rng.below(MACHINES);
        let far: BTreeSet<usize> = match self.rng.chance(1, 2) {
            true => self.pods_on(machine).into_iter().collect(),
            false => self.indexes().filter(|_| self.rng.chance(2, 5)).collect(),
        };
        let near: Vec<usize> = self.indexes().filter(|it| !far.contains(it)).collect();
        let outward: BTreeSet<_> = near.iter().flat_map(|a| far.iter().map(|b| (*a, *b))).collect();
        let inward: BTreeSet<_> = outward.iter().map(|(a, b)| (*b, *a)).collect();
        let (mut blocked, mut trailing) = (&outward | &inward, BTreeSet::new());
        match self.rng.below(8) {
            0 => blocked = outward,
            1 => blocked = inward,
            2 => blocked.retain(|_| self.rng.chance(9, 10)),
            3 => trailing = inward,
            4 | 5 => trailing = outward,
            _ => {}
        }
        Partition { blocked, trailing, since: self.now }
    }
}

/// The pods of the dead machine stay away, as in Kubernetes.
fn lose_each_machine(seed: u64) {
    let mut rng = Rng::new(seed);
    let shards = if seed.is_multiple_of(2) { 4 } else { 3 + (seed / 2 % 6) as u16 };
    let nodes = if shards > 4 { 2 } else { rng.pick(&[2, 2, 3]) };
    println!("HIVE_SHARDING_SEED={seed}: {shards} shards of {nodes}");
    let mut world = World::on_three_machines(rng, shards, nodes);
    for machine in 0..MACHINES {
        world.settle();
        let pods = world.pods_on(machine);
        // The sidecars may outlive their servers for a moment.
        if world.rng.chance(1, 3) {
            pods.iter().for_each(|pod| world.kill_redis(*pod));
            world.run_for(3 * TURN);
        }
        pods.iter().for_each(|pod| world.kill_pod(*pod));
        world.run_for(5 * NODE_TIMEOUT);
        world
            .check(world.takes_all_writes(), &format!("machine {machine} has stopped the cluster"));
        world.heal();
    }
    world.check(world.data_losses == 0, "a loss was counted");
}

#[test]
fn any_one_of_three_machines_may_die() {
    run_seeds(lose_each_machine, 10, &[]);
}

/// The replica of the first master asks for votes in vain, which raises the current epoch.
#[test]
fn four_shards_survive_two_masters_that_die_one_after_the_other() {
    for turns in 8..12 {
        let mut world = World::on_three_machines(Rng::new(1), 4, 2);
        world.settle();
        let [first, second] = [0, 1].map(|shard| world.master_of(shard).expect("a master"));
        let replica = world.others_of_shard(first)[0];
        world.kill_pod(first);
        world.run_for(turns * TURN);
        world.kill_pod(second);
        world.elect(replica);
        world.run_for(5 * NODE_TIMEOUT);
        world.check(world.takes_all_writes(), "no replica has taken over");
        world.heal();
    }
}

/// The sidecars still have the number from before a third node joined each shard.
#[test]
fn neither_of_two_equal_sides_takes_over_while_the_shards_get_more_nodes() {
    let mut world = World::new(Rng::new(1), 4, 3, Storage::Everysec);
    world.nodes_per_shard = 2;
    world.heal();
    world.settle();
    // Each side has two masters, and a replica of each shard.
    let masters = [0, 1, 2, 3].map(|shard| world.master_of(shard).expect("a master"));
    let replicas = masters.map(|master| world.others_of_shard(master)[0]);
    let is_far = |pod: &usize| masters[..2].contains(pod) || replicas.contains(pod);
    let pairs = world.indexes().flat_map(|from| world.indexes().map(move |to| (from, to)));
    world.partition.blocked = pairs.filter(|(from, to)| is_far(from) != is_far(to)).collect();
    world.run_for(5 * NODE_TIMEOUT);
    assert_eq!(world.takeovers, 0);
}

/// The former master knows nothing of the result, and keeps its majority.
#[test]
fn a_replica_that_is_cut_off_as_it_wins_a_vote_does_not_replace_later_writes() {
    let mut world = World::on_three_machines(Rng::new(1), 3, 2);
    world.settle();
    let master = world.master_of(0).expect("a master");
    let replica = world.others_of_shard(master)[0];
    let others = world.indexes().filter(|pod| *pod != replica);
    let blocked = others.flat_map(|pod| [(pod, replica), (replica, pod)]).collect();
    world.partition_at_change = Some(Partition { blocked, ..Partition::default() });
    world.elect(replica);
    world.run_for(60 * SECOND);
    world.partition = Partition::default();
    world.heal();
    assert_eq!(world.master_of(0), Some(master));
}

/// The target of a shrink is cut off as it gets a batch. Returns it, and the replica that has taken
/// over its other slots.
fn cut_off_target() -> (World, usize, usize) {
    let mut world = World::on_three_machines(Rng::new(1), 4, 2);
    world.settle();
    let target = world.master_of(0).expect("a master");
    let others = world.indexes().filter(|pod| *pod != target);
    let blocked = others.flat_map(|pod| [(pod, target), (target, pod)]).collect();
    (world.partition_at_change, world.shards) =
        (Some(Partition { blocked, ..Partition::default() }), 3);
    world.run_for(NODE_TIMEOUT);
    // Otherwise the replica would take the same epoch as the target, and either could win.
    let replica = world.others_of_shard(target)[0];
    world.pods[replica].redis.as_mut().expect("Redis").disk.current_epoch += 2;
    world.run_for(4 * NODE_TIMEOUT);
    (world, target, replica)
}

/// The shard must not keep two masters.
#[test]
fn a_master_that_is_cut_off_with_a_new_batch_loses_only_that_batch() {
    let (mut world, target, _) = cut_off_target();
    let batch = &world.reachable(target).expect("Redis").me().slots - &layout(4)[0];
    world.partition = Partition::default();
    world.heal();
    assert_eq!((batch.len(), world.data_losses), (256, 1));
}

/// Every step after a takeover checks that no slot has two masters that take writes. Returns the
/// number of takeovers.
fn partition(seed: u64) -> usize {
    let mut rng = Rng::new(seed);
    let (shards, nodes) = rng.pick(&[(2, 3), (4, 2), (4, 2), (4, 2), (4, 3), (6, 2)]);
    println!("HIVE_SHARDING_SEED={seed}: {shards} shards of {nodes}");
    let mut world = World::on_three_machines(rng, shards, nodes);
    for (redis, bit) in world.pods.iter_mut().flat_map(|pod| &mut pod.redis).zip(0..) {
        redis.trusts_gossip = seed >> bit & 1 == 1;
        redis.ping_delay = NODE_TIMEOUT / 10 * world.rng.below(6) as u32;
    }
    let change = world.rng.below(6);
    if change == 0 {
        world.add_shard(shards);
        world.heal();
    }
    world.settle();
    let mut partition = world.random_partition();
    match change {
        0 => world.shards += 1,
        1 => world.shards -= 1,
        2 | 3 => {
            let shard = world.rng.below(shards.into()) as u16;
            let master = world.master_of(shard).expect("a master");
            world.pods[master].sidecar.as_mut().expect("a sidecar").stopping = true;
        }
        _ => {}
    }
    if change < 4 {
        world.partition_at_change = world.rng.chance(3, 4).then(|| partition.clone());
        // The rules assume that some node hears of each new owner (`docs/internals/cluster.md`).
        world.history.is_unjudged = world.partition_at_change.is_some();
        let pause = TURN * world.rng.between(5, 30) as u32;
        world.run_for(pause);
    }
    partition.since = world.now;
    world.partition = partition;
    world.run_for(2 * NODE_TIMEOUT);
    let pod = world.rng.below(world.pods.len());
    if world.rng.chance(1, 4) {
        world.apply(Fault::RedisDies, pod);
        world.start(pod);
    }
    world.run_for(5 * NODE_TIMEOUT);
    let takeovers = std::mem::take(&mut world.takeovers);
    (world.partition, world.partition_at_change) = (Partition::default(), None);
    world.pods.iter_mut().flat_map(|pod| &mut pod.sidecar).for_each(|it| it.stopping = false);
    world.heal();
    takeovers
}

#[test]
fn a_takeover_never_gives_a_slot_two_masters_in_any_partition() {
    run_seeds(|seed| _ = partition(seed), 10, &[11, 148, 2342]);
    // Each of these fails without one of the conditions of the takeover.
    [17, 22, 37, 113].into_iter().for_each(|seed| _ = partition(seed));
    assert!((0..20).any(|seed| partition(seed) > 0), "no partition has caused a takeover");
}

/// Redis gives the former target the highest epoch if another master has the epoch of its batch.
#[test]
fn a_former_target_with_the_highest_epoch_does_not_claim_the_slots_of_its_successor() {
    let (mut world, target, replica) = cut_off_target();
    let successor = world.redis(replica).me().clone();
    world.redis(target).hear_claim(&successor);
    world.redis(target).disk.current_epoch += 10;
    world.redis(target).take(&Slots::default());
    world.partition = Partition::default();
    world.heal();
    assert_eq!(world.data_losses, 1);
}
