//! Pods with modelled servers and the real rules, and the network between them. Time advances by
//! one turn of the sidecars.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hive_cluster::decider::{Decider, TURN};
use hive_cluster::identity::{ClusterName, NodeId, Shard};
use hive_cluster::report::{MigrationSide, RedisState, Report, VALIDITY_FACTOR};
use hive_cluster::rules::{Action, Decision, FailoverReason};
use hive_cluster::slots::{SLOT_COUNT, layout};
use hive_cluster::table::{Health, Node};
use hive_test_support::rng::Rng;

use super::redis::{Disk, NODE_TIMEOUT, Redis};

/// A replica that has heard from its master within this time may be elected.
pub const MAX_REPLICA_AGE: Duration = NODE_TIMEOUT.saturating_mul(VALIDITY_FACTOR + 1);

#[derive(Default)]
pub struct Pod {
    pub shard: Shard,
    pub member: usize,
    pub host: u8,
    pub redis: Option<Redis>,
    pub volume: Option<Disk>,
    pub sidecar: Option<Sidecar>,
    /// Nothing reaches the pod, and it reaches nothing.
    pub cut_off: bool,
    pub replication_blocked: bool,
}

pub struct Sidecar {
    pub decider: Decider,
    /// The reports of the last turns, because other sidecars may see an older one.
    pub reports: VecDeque<Rc<Report>>,
    pub decision: Decision,
    pub stopping: bool,
}

impl Pod {
    fn ip(&self) -> IpAddr {
        [10, 0, 0, self.host].into()
    }
}

pub struct World {
    pub rng: Rng,
    pub now: Duration,
    pub pods: Vec<Pod>,
    pub shards: Shard,
    pub nodes_per_shard: usize,
    pub has_volumes: bool,
    /// The acknowledged writes that must survive.
    pub promised: BTreeSet<u16>,
    pub log: Vec<String>,
    name: ClusterName,
    starter: MigrationSide,
    next_key: u16,
}

impl World {
    pub fn new(mut rng: Rng, shards: Shard, nodes_per_shard: usize, has_volumes: bool) -> World {
        let starter = rng.pick(&[MigrationSide::Source, MigrationSide::Target]);
        let (now, name, promised) = (Duration::ZERO, ClusterName::new("model"), BTreeSet::new());
        let (pods, log, next_key) = (Vec::new(), Vec::new(), 0);
        let mut world = World {
            rng,
            now,
            pods,
            shards,
            nodes_per_shard,
            has_volumes,
            promised,
            log,
            name,
            starter,
            next_key,
        };
        (0..shards).for_each(|shard| world.add_shard(shard));
        world
    }

    pub fn note(&mut self, pod: usize, text: impl std::fmt::Display) {
        let Pod { shard, member, .. } = self.pods[pod];
        self.log.push(format!("{:?} {shard}-{member}: {text}", self.now));
    }

    pub fn add_shard(&mut self, shard: Shard) {
        for member in 0..self.nodes_per_shard {
            let host = self.free_host();
            self.pods.push(Pod { shard, member, host, ..Pod::default() });
        }
    }

    /// There are few addresses, so pods often receive those of dead ones.
    pub fn free_host(&mut self) -> u8 {
        let free: Vec<u8> =
            (1..=16).filter(|host| self.pods.iter().all(|it| it.host != *host)).collect();
        self.rng.pick(&free)
    }

    /// Starts what does not run.
    pub fn start(&mut self, index: usize) {
        let loaded_at = self.now + TURN * self.rng.below(8) as u32;
        let pod = &mut self.pods[index];
        if pod.redis.is_none() {
            let new = Disk::new(self.name.node_id(pod.shard, self.rng.next_u64()));
            pod.redis = Some(Redis::start(pod.volume.take().unwrap_or(new), pod.ip(), loaded_at));
        }
        pod.sidecar.get_or_insert_with(|| Sidecar {
            decider: Decider::new(self.name.clone(), self.nodes_per_shard, Duration::from_secs(1)),
            reports: VecDeque::new(),
            decision: Decision { ask_everyone: true, ..Decision::default() },
            stopping: false,
        });
    }

    pub fn kill_redis(&mut self, index: usize) {
        let pod = &mut self.pods[index];
        if let Some(redis) = pod.redis.take() {
            pod.volume = self.has_volumes.then_some(redis.disk);
        }
    }

    /// The servers that take part in the bus.
    pub fn reachable(&self, index: usize) -> Option<&Redis> {
        let pod = &self.pods[index];
        pod.redis.as_ref().filter(|redis| !pod.cut_off && redis.loaded_at <= self.now)
    }

    fn redis(&mut self, index: usize) -> &mut Redis {
        self.pods[index].redis.as_mut().expect("Redis runs")
    }

    fn at(&self, ip: Option<IpAddr>) -> Option<usize> {
        self.indexes().find(|it| Some(self.pods[*it].ip()) == ip && self.reachable(*it).is_some())
    }

    fn find(&self, id: NodeId) -> Option<usize> {
        self.indexes().find(|it| self.reachable(*it).is_some_and(|redis| redis.me().id == id))
    }

    pub fn indexes(&self) -> std::ops::Range<usize> {
        0..self.pods.len()
    }

    pub fn run_for(&mut self, duration: Duration) {
        (0..duration.as_millis() / TURN.as_millis()).for_each(|_| self.step());
    }

    pub fn step(&mut self) {
        self.now += TURN;
        self.indexes().for_each(|index| self.publish(index));
        self.indexes().for_each(|index| self.run_sidecar(index));
        self.indexes().for_each(|index| self.elect_by_timeout(index));
        self.indexes().for_each(|index| self.finish_migration(index));
        self.indexes().for_each(|index| self.ping_all(index));
        self.write();
        self.indexes().for_each(|index| self.replicate(index));
    }

    fn publish(&mut self, index: usize) {
        let pod = &mut self.pods[index];
        let ip = pod.ip();
        let Some(sidecar) = &mut pod.sidecar else { return };
        sidecar.reports.truncate(1);
        sidecar.reports.push_front(Rc::new(Report {
            cluster: String::new(),
            member: format!("{}-{}", pod.shard, pod.member),
            ip,
            machine: format!("machine-{}", pod.member),
            shard: pod.shard,
            shards: self.shards,
            stopping: sidecar.stopping,
            redis: match &pod.redis {
                None => RedisState::Gone,
                Some(redis) if redis.loaded_at > self.now => RedisState::Loading { open: false },
                Some(redis) => RedisState::Running(redis.report(self.now, self.starter).into()),
            },
            waiting: None,
            warning: None,
        }));
    }

    fn run_sidecar(&mut self, index: usize) {
        let Some(mut sidecar) = self.pods[index].sidecar.take() else { return };
        let (shard, is_cut_off) = (self.pods[index].shard, self.pods[index].cut_off);
        let mut others = Vec::new();
        for pod in self.pods.iter().filter(|pod| !pod.cut_off && !is_cut_off) {
            if pod.shard == shard || sidecar.decision.ask_everyone || self.rng.chance(1, 4) {
                let age = self.rng.below(2);
                others.extend(
                    pod.sidecar.as_ref().and_then(|it| it.reports.get(age)).map(|it| &**it),
                );
            }
        }
        let decision = sidecar.decider.turn(self.now, &sidecar.reports[0], &others);
        for action in &decision.actions {
            if !matches!(action, Action::Meet { .. } | Action::Forget(_)) {
                self.note(index, action);
            }
            self.execute(index, action);
        }
        sidecar.decision = decision;
        self.pods[index].sidecar = Some(sidecar);
    }

    fn execute(&mut self, index: usize, action: &Action) {
        let redis = self.redis(index);
        match action {
            Action::Meet { ip, .. } => {
                if let Some(other) = self.at(Some(*ip)).filter(|_| self.reachable(index).is_some())
                {
                    for (from, to) in [(index, other), (other, index)] {
                        let (Node { id, ip, .. }, now) = (self.redis(from).me().clone(), self.now);
                        self.redis(to).add(id, ip, now);
                        self.send(from, to);
                    }
                }
            }
            Action::SetElectable(electable) => redis.electable = *electable,
            Action::Close => (redis.open, redis.electable) = (false, false),
            Action::OpenAsMaster { .. } | Action::OpenAsReplica => {
                (redis.open, redis.electable) = (true, true)
            }
            Action::Follow { master, discard, .. } => {
                if *discard {
                    redis.disk.keys = Rc::default();
                }
                redis.follow(*master);
            }
            Action::Claim { add, .. } => redis.take(add),
            Action::Failover(FailoverReason::NoVote) => redis.promote(),
            // Votes can split, or be lost.
            Action::Failover(FailoverReason::MasterDead) => {
                if self.rng.chance(3, 4) {
                    self.elect(index);
                }
            }
            Action::Failover(_) => {
                self.replicate(index);
                if self.redis(index).linked {
                    self.elect(index);
                }
            }
            Action::Forget(id) => {
                redis.disk.table.others.retain(|node| node.id != *id);
                redis.forgotten.insert(*id);
            }
            Action::AdmitSource(shard) => redis.admitted.push(*shard),
            Action::MoveSlots { slots, from, to } => {
                redis.migration = Some((slots.clone(), *from, *to))
            }
            Action::CancelMove(_) => redis.migration = None,
        }
    }

    fn elect_by_timeout(&mut self, index: usize) {
        let Some(redis) = self.reachable(index).filter(|redis| redis.electable) else { return };
        let master = redis.me().master().and_then(|id| redis.table().get(id));
        let is_recent = redis.synced_at.is_some_and(|at| self.now - at <= MAX_REPLICA_AGE);
        // The replica with the highest offset asks first.
        let mut rivals = self.indexes().filter_map(|it| self.reachable(it));
        let is_first = !rivals
            .any(|it| it.electable && it.me().role == redis.me().role && it.offset > redis.offset);
        if is_recent
            && is_first
            && master.is_some_and(|it| it.is_suspected() && self.find(it.id).is_none())
        {
            self.elect(index);
        }
    }

    fn elect(&mut self, index: usize) {
        let Some(redis) = self.reachable(index) else { return };
        let master = redis.me().master().and_then(|id| redis.table().get(id));
        let Some(master) = master.filter(|master| master.has_slots()) else { return };
        let grants = |voter: &&Redis| {
            let is_newer =
                |node: &Node| node.epoch > master.epoch && node.slots.overlaps(&master.slots);
            voter.me().has_slots()
                && voter.table().get(redis.me().id).and_then(Node::master) == Some(master.id)
                && !voter.table().nodes().any(is_newer)
        };
        let voters = redis.voters().filter_map(|node| self.reachable(self.at(node.ip)?));
        if voters.filter(grants).count() > redis.voters().count() / 2 {
            self.note(index, "(elected)");
            self.redis(index).promote();
            self.ping_all(index);
        }
    }

    fn finish_migration(&mut self, index: usize) {
        let migration = self.pods[index].redis.as_mut().and_then(|redis| redis.migration.take());
        let Some((slots, from, to)) = migration else { return };
        let is_source = |redis: &Redis| redis.open && (&slots - &redis.me().slots).is_empty();
        let source = self
            .indexes()
            .find(|it| self.pods[*it].shard == from && self.reachable(*it).is_some_and(is_source));
        let is_target =
            |it: &usize| self.reachable(*it).is_some_and(|it| it.open && it.me().is_master());
        let (Some(source), Some(target)) = (source, self.find(to).filter(is_target)) else {
            return;
        };
        let keys = self.redis(source).disk.keys.clone();
        self.send(source, target);
        let redis = self.redis(target);
        Rc::make_mut(&mut redis.disk.keys).extend(keys.iter().filter(|key| slots.contains(**key)));
        redis.offset += 1;
        redis.take(&slots);
        self.ping_all(target);
    }

    fn ping_all(&mut self, index: usize) {
        let now = self.now;
        let Some(redis) = &mut self.pods[index].redis else { return };
        redis.suspect_silent_nodes(now);
        let Some(redis) = self.reachable(index) else { return };
        for (id, ip) in redis.table().others.iter().map(|it| (it.id, it.ip)).collect::<Vec<_>>() {
            match self.at(ip) {
                Some(other) if self.redis(other).me().id == id => {
                    self.send(index, other);
                    self.send(other, index);
                }
                Some(_) => {
                    let entry = self.redis(index).entry(id).expect("an entry");
                    (entry.ip, entry.health) = (None, Health::AddressReused);
                }
                None => {}
            }
        }
    }

    /// One message, with gossip about one other node. A sender with an outdated claim is told the owner of its slots.
    fn send(&mut self, from: usize, to: usize) {
        let (now, random) = (self.now, self.rng.below(usize::MAX));
        let sender = self.redis(from);
        let others = &sender.table().others;
        let gossip = others.get(random % others.len().max(1)).map(|it| (it.id, it.ip));
        let (node, epoch) = (sender.me().clone(), sender.disk.current_epoch);
        let receiver = self.redis(to);
        receiver.hear(&node, epoch, now);
        if let Some((id, ip @ Some(_))) = gossip
            && receiver.table().get(node.id).is_some()
            && !receiver.forgotten.contains(&id)
        {
            receiver.add(id, ip, now);
        }
        let is_newer = |it: &&Node| {
            node.has_slots() && it.epoch > node.epoch && it.slots.overlaps(&node.slots)
        };
        let owner = receiver.table().nodes().find(is_newer).cloned();
        if let Some(owner) = owner {
            self.redis(from).hear_claim(&owner);
        }
    }

    /// A replica copies whatever open server of its shard has the address of its master.
    fn replicate(&mut self, index: usize) {
        let source = self.reachable(index).filter(|_| !self.pods[index].replication_blocked);
        let source = source.and_then(|redis| self.at(redis.table().get(redis.me().master()?)?.ip));
        let source =
            source.filter(|it| *it != index && self.pods[*it].shard == self.pods[index].shard);
        let source =
            source.and_then(|it| self.reachable(it)).filter(|it| it.open && it.me().is_master());
        let (copy, now) = (source.map(|it| (it.disk.keys.clone(), it.offset)), self.now);
        let Some(redis) = &mut self.pods[index].redis else { return };
        redis.linked = copy.is_some();
        if let Some(copy) = copy {
            ((redis.disk.keys, redis.offset), redis.synced_at) = (copy, Some(now));
        }
    }

    fn writer_of(&self, key: u16) -> Option<usize> {
        let takes = |redis: &Redis| {
            redis.open && redis.me().slots.contains(key) && redis.cluster_ok(self.now)
        };
        let mut writers = self.indexes().filter(|it| self.reachable(*it).is_some_and(takes));
        let first = writers.next();
        self.check(writers.next().is_none(), &format!("two masters take writes for slot {key}"));
        first
    }

    fn write(&mut self) {
        // An odd step visits every slot once.
        self.next_key = (self.next_key + 6151) % SLOT_COUNT;
        let key = self.next_key;
        let Some(master) = self.writer_of(key) else { return };
        let redis = self.redis(master);
        Rc::make_mut(&mut redis.disk.keys).insert(key);
        redis.offset += 1;
        self.promised.insert(key);
    }

    /// Whether all slots are in their place, all copies in service, and all dead nodes forgotten.
    pub fn is_complete(&self) -> bool {
        let layout = layout(self.shards);
        let servers: Vec<&Redis> = self.indexes().filter_map(|it| self.reachable(it)).collect();
        let is_in_place = |node: &Node| match layout.get(usize::from(node.shard())) {
            Some(slots) if node.is_master() => node.slots == *slots,
            _ => !node.has_slots(),
        };
        servers.len() == self.pods.len()
            && servers.iter().all(|redis| {
                redis.open
                    && redis.cluster_ok(self.now)
                    && redis.electable
                    && (redis.linked || redis.me().is_master())
                    && is_in_place(redis.me())
                    && redis.table().nodes().count() == servers.len()
                    && redis.table().nodes().all(|node| !node.is_suspected())
            })
    }

    /// Starts all that is missing, waits until the cluster is complete, and checks all writes.
    #[track_caller]
    pub fn heal(&mut self) {
        for index in self.indexes() {
            (self.pods[index].cut_off, self.pods[index].replication_blocked) = (false, false);
            self.start(index);
        }
        let deadline = self.now + Duration::from_secs(120);
        self.step();
        while !self.is_complete() {
            self.check(self.now < deadline, "the cluster does not heal");
            self.step();
        }
        for key in &self.promised {
            let master = self.writer_of(*key).and_then(|it| self.reachable(it));
            self.check(
                master.is_some_and(|it| it.disk.keys.contains(key)),
                &format!("key {key} is lost"),
            );
        }
    }

    #[track_caller]
    pub fn check(&self, holds: bool, failure: &str) {
        if holds {
            return;
        }
        println!("{}", self.log[self.log.len().saturating_sub(70)..].join("\n"));
        for pod in &self.pods {
            let wait = pod.sidecar.as_ref().map(|it| &it.decision.wait);
            let redis = pod.redis.as_ref().map(|it| (it.open, it.disk.keys.len(), it.me()));
            println!("{}-{}: {wait:?} {redis:?}", pod.shard, pod.member);
        }
        panic!("at {:?}: {failure}", self.now);
    }
}
