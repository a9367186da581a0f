//! What a user may expect of a cluster whose faults last. It is written from the manual, and not
//! from the rules: it looks only at the processes, the links, the disks, and what `status` says.
//!
//! 1. If the sound pods are enough for a shard, it takes writes in time.
//! 2. Otherwise `status` names a step. A person takes it, until all slots take writes.
//! 3. No more is lost than the manual allows. `history.rs` checks that in every turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hive_cluster::decider::TURN;
use hive_cluster::identity::{NodeId, Shard};
use hive_cluster::status::ClusterStatus;
use hive_status::problem::Diagnosis;

use super::redis::{AofState, NODE_TIMEOUT};
use super::world::{SECOND, World};

/// A slow load, and then a failover with a second vote.
const RECOVERY_TIME: Duration = NODE_TIMEOUT.saturating_mul(8 + 8);
/// A replica that has been in sync for this long is current.
const SYNC_TIME: Duration = Duration::from_secs(3);
/// A master that has served for this long without a replica no longer needs it for a restart.
const ABSENCE_TIME: Duration = NODE_TIMEOUT.saturating_mul(10);

/// Their advice is to repair the network between the pods.
const NETWORK_PROBLEMS: [&str; 4] = [
    "cluster-no-majority",
    "cluster-master-unreachable",
    "cluster-waits-for-member",
    "cluster-short-wait",
];

/// The times since which something has held for a pod without a break.
#[derive(Clone, Copy, Default)]
struct Since {
    /// The pod is sound, with the same Redis process and the same sidecar.
    sound: Option<Duration>,
    /// It is a sound replica of a sound master.
    in_sync: Option<Duration>,
    /// It is a sound master that takes writes.
    serving: Option<Duration>,
    /// Its Redis does not run, or nothing reaches it.
    away: Option<Duration>,
    /// It is away, or its Redis hangs.
    failed: Option<Duration>,
}

/// The last moment at which a shard had a sound master that took writes.
#[derive(Clone)]
struct LastService {
    at: Duration,
    master: usize,
    /// It shows whether the master still has its volume.
    id: NodeId,
    current: Vec<usize>,
    absent: Vec<usize>,
}

pub struct Oracle {
    pub world: World,
    since: BTreeMap<usize, (Option<u64>, Since)>,
    services: BTreeMap<Shard, LastService>,
}

impl World {
    fn is_sound(&self, index: usize) -> bool {
        let pod = &self.pods[index];
        self.reachable(index).is_some()
            && pod.has_running_sidecar()
            && !(pod.disk_is_full || pod.is_too_old || pod.replication_blocked)
            && self.partition.blocked.iter().all(|(from, _)| *from != index)
    }

    fn serves(&self, shard: Shard) -> bool {
        self.writers().any(|(pod, slots)| self.pods[pod].shard == shard && !slots.is_empty())
    }

    fn members(&self, shard: Shard) -> impl Iterator<Item = usize> {
        self.indexes().filter(move |it| self.pods[*it].shard == shard)
    }
}

impl Oracle {
    pub fn new(world: World) -> Oracle {
        Oracle { world, since: BTreeMap::new(), services: BTreeMap::new() }
    }

    pub fn run_for(&mut self, duration: Duration) {
        self.observe();
        for _ in 0..duration.as_millis() / TURN.as_millis() {
            self.world.step();
            self.observe();
        }
    }

    fn since(&self, pod: usize) -> Since {
        self.since[&pod].1
    }

    fn observe(&mut self) {
        let (world, now) = (&self.world, self.world.now);
        let masters: Vec<usize> = world
            .writers()
            .filter(|(pod, slots)| world.is_sound(*pod) && !slots.is_empty())
            .map(|(pod, _)| pod)
            .collect();
        for index in world.indexes() {
            let (run_id, since) = self.since.entry(index).or_default();
            let redis = world.reachable(index);
            if std::mem::replace(run_id, redis.map(|it| it.run_id)) != *run_id {
                *since = Since::default();
            }
            let is_in_sync = redis.is_some_and(|it| {
                it.open
                    && it.aof == AofState::Appending
                    && it.source.is_some_and(|master| masters.contains(&master))
            });
            let (is_sound, pod) = (world.is_sound(index), &world.pods[index]);
            for (time, holds) in [
                (&mut since.sound, is_sound),
                (&mut since.in_sync, is_sound && is_in_sync),
                (&mut since.serving, masters.contains(&index)),
                (&mut since.away, pod.redis.is_none() || pod.cut_off),
                (&mut since.failed, pod.redis.is_none() || pod.cut_off || pod.redis_hangs),
            ] {
                *time = holds.then(|| time.unwrap_or(now));
            }
        }
        let has_lasted = |since: Option<Duration>, time| since.is_some_and(|it| now >= it + time);
        for (pod, _) in world.writers().filter(|(_, slots)| !slots.is_empty()) {
            self.services.retain(|shard, it| *shard != world.pods[pod].shard || it.master == pod);
        }
        for master in masters {
            let (mut current, mut absent) =
                (world.others_of_shard(master), world.others_of_shard(master));
            current.retain(|it| has_lasted(self.since(*it).in_sync, SYNC_TIME));
            absent.retain(|it| has_lasted(self.since(*it).away, ABSENCE_TIME));
            absent.retain(|_| has_lasted(self.since(master).serving, ABSENCE_TIME));
            let id = world.reachable(master).expect("a master").me().id;
            let service = LastService { at: now, master, id, current, absent };
            self.services.insert(world.pods[master].shard, service);
        }
    }

    /// Holds the faults, and asks the three questions. Returns the codes of the problems whose
    /// advice a person had to follow.
    pub fn judge(mut self) -> Vec<String> {
        let mut steps = Vec::new();
        self.recover(&mut steps);
        // A repair may restart a Redis, which is one more fault.
        self.world.indexes().for_each(|pod| self.world.repair(pod));
        self.recover(&mut steps);
        self.world.heal();
        steps
    }

    fn recover(&mut self, steps: &mut Vec<String>) {
        // The first state is held until every timer has expired.
        let mut is_held =
            steps.is_empty() && self.world.indexes().any(|pod| !self.world.is_sound(pod));
        loop {
            let deadline = self.world.now + RECOVERY_TIME;
            self.run_for(SECOND);
            while self.world.now < deadline && (is_held || !self.world.takes_all_writes()) {
                self.run_for(SECOND);
            }
            if let Some((shard, reason)) = self.find_broken_promise() {
                self.world.check(false, &format!("a shard stays down although {reason}: {shard}"));
            }
            if self.world.takes_all_writes() {
                return;
            }
            self.world.check(steps.len() < 40, "the steps do not end");
            steps.push(self.follow_status());
            is_held = false;
        }
    }

    /// A shard that takes no writes although the manual promises that it does.
    fn find_broken_promise(&self) -> Option<(Shard, &'static str)> {
        let world = &self.world;
        let sound = world.indexes().filter(|pod| world.is_sound(*pod));
        let tables = sound.filter_map(|pod| Some(world.reachable(pod)?.table()));
        let owners = tables.flat_map(|table| table.nodes()).filter(|node| node.has_slots());
        let shards: BTreeSet<Shard> = owners.map(|node| node.shard()).collect();
        let is_majority = |count: usize| count * 2 > shards.len();
        let reason = |shard: Shard| {
            let has_sound_master = world.members(shard).any(|pod| {
                let redis = world.reachable(pod).filter(|_| world.is_sound(pod));
                redis.is_some_and(|it| it.open && it.me().has_slots())
            });
            // The manual names this as a state that waits for a person.
            let is_incomparable =
                world.members(shard).filter(|it| world.is_sound(*it)).any(|pod| {
                    world
                        .status_at(pod)
                        .diagnosis
                        .iter()
                        .any(|it| it.code == "cluster-incomparable")
                });
            if is_incomparable {
                return None;
            } else if has_sound_master {
                return Some("its master is sound");
            } else if world.members(shard).all(|pod| world.is_sound(pod)) {
                return Some("all its pods are sound");
            }
            let LastService { at, master, id, current, absent } = self.services.get(&shard)?;
            let is_since_then = |since: Option<Duration>| since.is_some_and(|since| since <= *at);
            let voters = world.indexes().filter(|it| is_since_then(self.since(*it).serving));
            let is_away = |pod: &usize| is_since_then(self.since(*pod).away);
            if self.since(*master).failed.is_some_and(|since| since <= *at + TURN)
                && current.iter().any(|pod| is_since_then(self.since(*pod).sound))
                && is_majority(voters.count())
            {
                return Some("a current replica and most masters are sound");
            }
            let can_reopen = world.has_volumes()
                && shards.len() > 1
                && world.reachable(*master).is_some_and(|it| it.me().id == *id)
                && world.is_sound(*master)
                && world
                    .others_of_shard(*master)
                    .iter()
                    .all(|it| absent.contains(it) && is_away(it));
            can_reopen.then_some("its master has served without the absent replicas")
        };
        let promised: Vec<_> = shards.iter().filter_map(|it| Some((*it, reason(*it)?))).collect();
        // A new cluster forms when all its pods answer.
        let has_formed =
            world.pods.iter().any(|it| it.disk().is_some_and(|it| it.record.is_some()));
        let can_form = has_formed || world.indexes().all(|it| world.is_sound(it));
        let is_promised = is_majority(promised.len()) && can_form;
        // An old table may still give slots to a shard that a shrink has emptied.
        let is_down = |shard| !world.serves(shard) && !world.takes_all_writes();
        promised.into_iter().find(|(shard, _)| is_promised && is_down(*shard))
    }

    /// Takes the first step that `status` names and that changes anything. Returns its code.
    fn follow_status(&mut self) -> String {
        let world = &mut self.world;
        // Kubernetes only sends the command to a pod that it reaches.
        let can_ask =
            |it: &usize| world.pods[*it].has_running_sidecar() && !world.pods[*it].cut_off;
        let pods: Vec<usize> = world.indexes().filter(can_ask).collect();
        if pods.is_empty() {
            world.bring_back(0);
            return "no pod answers".to_owned();
        }
        let asked = world.rng.pick(&pods);
        let status = world.status_at(asked);
        let step = status.diagnosis.iter().find(|problem| world.follow_advice(problem));
        world.check(step.is_some(), &format!("status names no step: {asked}\n{status}"));
        step.expect("a step").code.clone()
    }
}

impl World {
    fn status_at(&self, asked: usize) -> ClusterStatus {
        let report = |index: usize| {
            let pod = Some(&self.pods[index]).filter(|it| it.has_running_sidecar())?;
            pod.sidecar.as_ref()?.reports.front().map(|it| &**it)
        };
        let others = self.indexes().filter(|it| *it != asked && self.connects(asked, *it));
        let others: Vec<_> = others.filter_map(report).collect();
        ClusterStatus::from_reports(report(asked).expect("a report"), self.nodes_per_shard, &others)
    }

    /// Returns whether the advice has led to a fault, which is then repaired.
    fn follow_advice(&mut self, problem: &Diagnosis) -> bool {
        let named = self.indexes().find(|it| problem.advice.contains(&self.pods[*it].name()));
        let faulty = named.filter(|it| !self.is_sound(*it));
        match (problem.code.as_str(), named, faulty) {
            ("cluster-incomparable", ..) => {
                let names_it = |it: &usize| {
                    problem
                        .advice
                        .contains(&format!("`kubectl delete pod {}`", self.pods[*it].name()))
                };
                let replica = self.indexes().find(names_it).expect("a replica");
                self.note(replica, "==== a person deletes it");
                self.kill_pod(replica);
                self.start(replica);
            }
            ("cluster-data-flushed", Some(pod), _) => {
                self.note(pod, "==== a person deletes it");
                self.kill_pod(pod);
                self.start(pod);
            }
            // The machine may be gone for good.
            ("cluster-pod-missing", _, Some(pod)) if self.rng.chance(1, 4) => {
                self.note(pod, "==== a person replaces it, with an empty volume");
                self.lose_volume(pod);
                self.repair(pod);
            }
            (_, _, Some(pod)) => self.repair(pod),
            (code, ..)
                if NETWORK_PROBLEMS.contains(&code) && !self.partition.blocked.is_empty() =>
            {
                self.partition.blocked.clear();
            }
            _ => return false,
        }
        true
    }

    fn repair(&mut self, pod: usize) {
        self.note(pod, "==== a person repairs it");
        self.partition.blocked.retain(|(from, to)| ![*from, *to].contains(&pod));
        self.bring_back(pod);
    }
}
