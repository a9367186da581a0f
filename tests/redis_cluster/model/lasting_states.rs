//! The search over lasting states. It draws the state of each pod's Redis, sidecar, volume and links
//! independently, brings these states about in any order, and then holds them for the oracle.

use std::collections::BTreeMap;
use std::time::Duration;

use hive_cluster::decider::TURN;
use hive_test_support::rng::Rng;

use super::disk::Storage;
use super::oracle::Oracle;
use super::redis::NODE_TIMEOUT;
use super::run_seeds;
use super::world::{SECOND, World};

/// In milliseconds: shorter and longer than each timer of the sidecar and of Cluster.
const GAPS: [u64; 14] =
    [0, 0, 0, 200, 200, 600, 1200, 2200, 3000, 4400, 7000, 10_000, 14_000, 22_000];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    RedisEnds,
    RedisStarts,
    RedisLoadsSlowly,
    RedisRewritesSlowly,
    RedisHangs,
    RedisWakes,
    RedisIsDowngraded,
    RedisRefusesClients,
    SidecarEnds,
    SidecarStarts,
    SidecarHangs,
    SidecarWakes,
    PodEnds,
    PowerFails,
    VolumeIsLost,
    VolumeIsFull,
    PodIsCutOff,
    PodIsReachable,
    ReplicationIsBlocked,
    /// The link to this other pod.
    LinkIsCut(usize),
}

impl World {
    fn apply_event(&mut self, index: usize, event: Event) {
        self.note(index, format!("==== {event:?}"));
        let has_volume = self.has_volumes();
        let pod = &mut self.pods[index];
        match event {
            Event::RedisEnds => self.kill_redis(index),
            Event::RedisStarts => self.start_redis(index, TURN),
            Event::RedisLoadsSlowly => self.start_redis(index, 8 * NODE_TIMEOUT),
            Event::RedisRewritesSlowly => pod.rewrites_slowly = true,
            Event::RedisHangs => pod.redis_hangs = pod.redis.is_some(),
            Event::RedisWakes => self.wake_redis(index),
            Event::RedisIsDowngraded => pod.is_too_old = true,
            Event::RedisRefusesClients => {
                pod.refuses_clients = true;
                // As after `CLIENT KILL`.
                pod.redis.iter_mut().for_each(|redis| redis.timer = None);
            }
            Event::SidecarEnds => self.kill_sidecar(index),
            Event::SidecarStarts => self.start_sidecar(index),
            Event::SidecarHangs => pod.sidecar_hangs = pod.sidecar.is_some(),
            Event::SidecarWakes => pod.sidecar_hangs = false,
            Event::PodEnds => self.kill_pod(index),
            Event::PowerFails => self.cut_power(index),
            Event::VolumeIsLost => self.lose_volume(index),
            Event::VolumeIsFull => pod.disk_is_full = has_volume,
            Event::PodIsCutOff => pod.cut_off = true,
            Event::PodIsReachable => pod.cut_off = false,
            Event::ReplicationIsBlocked => pod.replication_blocked = true,
            Event::LinkIsCut(other) => {
                self.partition.blocked.extend([(index, other), (other, index)])
            }
        }
    }

    /// The events that lead to a random state of one pod. Each list keeps its order.
    fn draw_state(&mut self, index: usize, is_powerless: bool) -> Vec<Vec<Event>> {
        use Event::*;
        let other = self.rng.below(self.pods.len());
        let links: &[Event] = match self.rng.below(12) {
            0 => &[PodIsCutOff],
            1 => &[PodIsCutOff, PodIsReachable],
            2 => &[ReplicationIsBlocked],
            3 if other != index => &[LinkIsCut(other)],
            _ => &[],
        };
        let end = match self.rng.below(12) {
            0 => Some(VolumeIsLost),
            1..=3 => Some(PowerFails),
            4 => Some(PodEnds),
            _ => None,
        };
        let disk = Vec::from_iter(self.rng.chance(1, 12).then_some(VolumeIsFull));
        if end.is_some() || is_powerless {
            let start: &[Event] = self.rng.pick(&[
                &[][..],
                &[RedisStarts],
                &[SidecarStarts],
                &[RedisLoadsSlowly, SidecarStarts],
                &[SidecarStarts, RedisStarts],
                &[RedisStarts, SidecarStarts],
                &[RedisStarts, SidecarStarts],
                &[RedisStarts, SidecarStarts],
            ]);
            let before = self.rng.pick(&[None, None, None, Some(SidecarEnds)]);
            let events = before.into_iter().chain(end).chain(start.iter().copied());
            return vec![events.collect(), links.to_vec(), disk];
        }
        let redis: &[Event] = self.rng.pick(&[
            &[][..],
            &[],
            &[RedisEnds],
            &[RedisEnds, RedisStarts],
            &[RedisEnds, RedisStarts],
            &[RedisRewritesSlowly, RedisEnds, RedisStarts],
            &[RedisEnds, RedisLoadsSlowly],
            &[RedisEnds, RedisIsDowngraded, RedisStarts],
            &[RedisHangs],
            &[RedisHangs, RedisWakes],
            &[RedisRefusesClients, RedisHangs, RedisWakes],
        ]);
        let sidecar: &[Event] = self.rng.pick(&[
            &[][..],
            &[],
            &[],
            &[],
            &[SidecarEnds],
            &[SidecarEnds, SidecarStarts],
            &[SidecarHangs],
            &[SidecarHangs, SidecarWakes],
        ]);
        [redis, sidecar, links, &disk].map(<[_]>::to_vec).to_vec()
    }
}

fn draw_world(seed: u64) -> World {
    use Storage::*;
    let mut rng = Rng::new(seed);
    let (shards, nodes) = rng.pick(&[(1, 2), (3, 2), (3, 2), (3, 2), (3, 3), (3, 3), (4, 2)]);
    let storage = rng.pick(&[Memory, Everysec, Everysec, Everysec, Always, Always]);
    println!("HIVE_SHARDING_SEED={seed}: {shards} shards of {nodes}, {storage:?}");
    let mut world = World::new(rng, shards, nodes, storage);
    world.heal();
    world.settle();
    // An idle replica reaches every position of its master, even without a link.
    world.write_rate = world.rng.pick(&[0, 2, 40, 40]);
    world
}

/// Begins a resize in a third of the runs, and returns the shard on which most faults will fall.
fn draw_resize(world: &mut World) -> u16 {
    let shards = world.shards;
    match world.rng.below(6) {
        0 if shards == 3 => {
            world.add_shard(3);
            world.heal();
            world.shards = 4;
        }
        0 | 1 if shards > 1 => world.shards -= 1,
        _ => return world.rng.below(shards.into()) as u16,
    }
    let pause = TURN * world.rng.between(1, 25) as u32;
    world.run_for(pause);
    // The target of the first batches.
    let target = if world.shards > shards { 3 } else { 0 };
    world.rng.pick(&[target, target, 0, 2])
}

/// Returns the codes of the problems whose advice a person had to follow.
fn run(seed: u64) -> Vec<String> {
    let mut world = draw_world(seed);
    let (shard, is_outage) = (draw_resize(&mut world), world.rng.chance(1, 6));
    let mut lists = Vec::new();
    for index in world.indexes() {
        let is_hit = world.rng.chance(if world.pods[index].shard == shard { 11 } else { 1 }, 12);
        let states = match (is_hit, is_outage) {
            (true, _) => world.draw_state(index, is_outage),
            (false, true) => vec![vec![Event::RedisStarts, Event::SidecarStarts]],
            (false, false) => Vec::new(),
        };
        lists.extend(states.into_iter().filter(|it| !it.is_empty()).map(|it| (index, it)));
    }
    let mut oracle = Oracle::new(world);
    oracle.run_for(if is_outage { Duration::ZERO } else { 3 * SECOND });
    if is_outage {
        oracle.world.indexes().for_each(|it| oracle.world.apply_event(it, Event::PowerFails));
    }
    while !lists.is_empty() {
        let list = oracle.world.rng.below(lists.len());
        let (index, event) = (lists[list].0, lists[list].1.remove(0));
        lists.retain(|(_, events)| !events.is_empty());
        oracle.world.apply_event(index, event);
        let is_quick = is_outage && oracle.world.pods[index].shard != shard;
        let gap = oracle.world.rng.pick(if is_quick { &GAPS[..6] } else { &GAPS });
        oracle.run_for(Duration::from_millis(gap));
    }
    oracle.judge()
}

#[test]
fn a_cluster_recovers_from_lasting_states_and_loses_only_what_the_manual_allows() {
    let steps = std::sync::Mutex::new(BTreeMap::<String, usize>::new());
    let count = |code| *steps.lock().unwrap().entry(code).or_default() += 1;
    run_seeds(|seed| run(seed).into_iter().for_each(count), 1, &[]);
    println!("the steps of a person: {:?}", steps.lock().unwrap());
}
