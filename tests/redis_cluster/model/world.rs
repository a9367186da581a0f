//! Pods with modelled servers and the real rules, and the network between them. Time advances by
//! one turn of the sidecars.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hive_cluster::decider::{Decider, TURN};
use hive_cluster::identity::{ClusterName, NodeId, Shard};
use hive_cluster::report::{MigrationSide, REPORT_VERSION, RedisState, Report, VALIDITY_FACTOR};
use hive_cluster::rules::{Action, ClaimReason, Decision, FailoverReason};
use hive_cluster::slots::{SLOT_COUNT, Slots, layout};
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
    pub machine: usize,
    pub redis: Option<Redis>,
    pub volume: Option<Disk>,
    pub sidecar: Option<Sidecar>,
    /// Nothing reaches the pod, and it reaches nothing.
    pub cut_off: bool,
    /// Like `cut_off`, but neither process notices the time that passes.
    pub suspended: bool,
    pub replication_blocked: bool,
    /// The replica keeps its link, and only gets new writes when a switchover pauses them.
    pub lags: bool,
}

/// Pairs of pods of which the first cannot connect to the second. Clients reach all pods.
#[derive(Clone, Default)]
pub struct Partition {
    pub blocked: BTreeSet<(usize, usize)>,
    /// Pairs of which the second still gets the messages of the first for half a node timeout, as
    /// when packets are dropped in one direction only.
    pub trailing: BTreeSet<(usize, usize)>,
    pub since: Duration,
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
    pub partition: Partition,
    /// Begins when the next node has taken slots, before that node can tell any other.
    pub partition_at_change: Option<Partition>,
    /// The takeovers because half of the masters were silent.
    pub takeovers: usize,
    /// What the sidecars have counted.
    pub data_losses: usize,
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
            partition: Partition::default(),
            partition_at_change: None,
            takeovers: 0,
            data_losses: 0,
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
            self.pods.push(Pod { shard, member, host, machine: member, ..Pod::default() });
        }
    }

    /// There are few addresses, so pods often receive those of dead ones.
    pub fn free_host(&mut self) -> u8 {
        let free: Vec<u8> = (1..=self.pods.len().max(12) as u8 + 2)
            .filter(|host| self.pods.iter().all(|it| it.host != *host))
            .collect();
        self.rng.pick(&free)
    }

    /// Starts what does not run.
    pub fn start(&mut self, index: usize) {
        let loaded_at = self.now + TURN * self.rng.below(8) as u32;
        let pod = &mut self.pods[index];
        if pod.redis.is_none() {
            let new = Disk::new(self.name.node_id(pod.shard, self.rng.next_u64()));
            let disk = pod.volume.take().unwrap_or(new);
            pod.redis = Some(Redis::start(disk, pod.ip(), loaded_at, self.rng.next_u64()));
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
        if let Some(mut redis) = pod.redis.take() {
            if let Some((keys, _)) = redis.old_aof {
                redis.disk.keys = keys;
            }
            pod.volume = self.has_volumes.then_some(redis.disk);
        }
    }

    /// The servers that take part in the bus.
    pub fn reachable(&self, index: usize) -> Option<&Redis> {
        let pod = &self.pods[index];
        pod.redis
            .as_ref()
            .filter(|redis| !pod.cut_off && !pod.suspended && redis.loaded_at <= self.now)
    }

    fn redis(&mut self, index: usize) -> &mut Redis {
        self.pods[index].redis.as_mut().expect("Redis runs")
    }

    fn connects(&self, from: usize, to: usize) -> bool {
        let is_away = |it: usize| self.pods[it].cut_off || self.pods[it].suspended;
        !is_away(from) && !is_away(to) && !self.partition.blocked.contains(&(from, to))
    }

    /// The server that `from` reaches at this address.
    fn at(&self, from: usize, ip: Option<IpAddr>) -> Option<usize> {
        let pod = self.indexes().find(|it| Some(self.pods[*it].ip()) == ip);
        pod.filter(|it| self.reachable(*it).is_some() && self.connects(from, *it))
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
        let awake: Vec<usize> = self.indexes().filter(|it| !self.pods[*it].suspended).collect();
        awake.iter().for_each(|index| self.publish(*index));
        awake.iter().for_each(|index| self.run_sidecar(*index));
        self.indexes().for_each(|index| self.elect_by_timeout(index));
        self.indexes().for_each(|index| self.finish_migration(index));
        awake.iter().for_each(|index| self.ping_all(*index));
        self.write();
        awake.iter().for_each(|index| self.replicate(*index));
    }

    fn publish(&mut self, index: usize) {
        let pod = &mut self.pods[index];
        let ip = pod.ip();
        let Some(sidecar) = &mut pod.sidecar else { return };
        sidecar.reports.truncate(1);
        let mut report = Report {
            version: REPORT_VERSION,
            cluster: String::new(),
            member: format!("{}-{}", pod.shard, pod.member),
            ip,
            machine: format!("machine-{}", pod.machine),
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
            notes: Vec::new(),
            problems: Vec::new(),
            master_change: None,
        };
        self.data_losses += usize::from(sidecar.decider.observe(self.now, &mut report));
        sidecar.reports.push_front(Rc::new(report));
    }

    fn run_sidecar(&mut self, index: usize) {
        let Some(mut sidecar) = self.pods[index].sidecar.take() else { return };
        let shard = self.pods[index].shard;
        let peers: Vec<usize> = self.indexes().filter(|it| self.connects(index, *it)).collect();
        let mut others = Vec::new();
        for pod in peers.into_iter().map(|it| &self.pods[it]) {
            if pod.shard == shard || sidecar.decision.ask_everyone || self.rng.chance(1, 4) {
                let age = self.rng.below(2);
                others.extend(
                    pod.sidecar.as_ref().and_then(|it| it.reports.get(age)).map(|it| &**it),
                );
            }
        }
        let decision = sidecar.decider.turn(self.now, &sidecar.reports[0], &others);
        for action in &decision.actions {
            if !matches!(action, Action::Meet { .. } | Action::Forget(_) | Action::Record(_)) {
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
                if let Some(other) = self.at(index, Some(*ip)) {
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
            Action::Record(record) => redis.disk.record.clone_from(record),
            Action::Release(slots) => redis.release(slots),
            Action::Claim { add, reason, .. } => {
                redis.claim(add);
                let is_loss = matches!(reason, ClaimReason::DataLost | ClaimReason::OlderCopy);
                self.data_losses += usize::from(is_loss);
            }
            Action::Failover(_) if redis.me().is_master() => {}
            Action::Failover(FailoverReason::NoVote) => self.promote(index),
            Action::Failover(FailoverReason::HalfSilent) => {
                self.takeovers += 1;
                self.promote(index);
            }
            // Votes can split, or be lost.
            Action::Failover(FailoverReason::MasterDead) => {
                if self.rng.chance(3, 4) {
                    self.elect(index);
                }
            }
            Action::Failover(_) => {
                self.pods[index].lags = false;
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
            Action::DismissSource(shard) => redis.admitted.retain(|it| it != shard),
            Action::CopyLibraries(_) | Action::SetRedirects(_) => {
                unreachable!("the model has no functions and no names")
            }
            Action::MoveSlots { slots, from, to } => {
                redis.migration = Some((slots.clone(), *from, *to))
            }
            Action::CancelMove(..) => redis.migration = None,
        }
    }

    fn elect_by_timeout(&mut self, index: usize) {
        let Some(redis) = self.reachable(index).filter(|redis| redis.electable) else { return };
        let master = redis.me().master().and_then(|id| redis.table().get(id));
        let is_recent = redis.read_at.is_some_and(|at| self.now - at <= MAX_REPLICA_AGE);
        // The replica with the highest offset asks first.
        let rivals = redis.table().nodes().filter_map(|it| self.reachable(self.at(index, it.ip)?));
        let is_first = !{ rivals }
            .any(|it| it.electable && it.me().role == redis.me().role && it.offset > redis.offset);
        let has_failed = |master: &Node| {
            let suspects = |it: &&Redis| {
                it.table().get(master.id).is_some_and(|it| it.health == Health::Silent)
            };
            let voters = redis.voters().filter_map(|it| self.reachable(self.at(index, it.ip)?));
            master.is_suspected() && voters.filter(suspects).count() > redis.voters().count() / 2
        };
        if is_recent && is_first && master.is_some_and(has_failed) {
            self.elect(index);
        }
    }

    fn promote(&mut self, index: usize) {
        let replid = self.rng.next_u64();
        self.redis(index).promote(replid);
        self.announce_change(index);
    }

    fn announce_change(&mut self, index: usize) {
        if let Some(partition) = self.partition_at_change.take() {
            self.note(index, "==== the partition begins");
            self.partition = Partition { since: self.now, ..partition };
        }
        self.ping_all(index);
    }

    fn elect(&mut self, index: usize) {
        let Some(redis) = self.reachable(index) else { return };
        let master = redis.me().master().and_then(|id| redis.table().get(id));
        let Some(master) = master.filter(|master| master.has_slots()) else { return };
        let grants = |voter: &&usize| {
            let voter = self.reachable(**voter).expect("a voter");
            let is_newer =
                |node: &Node| node.epoch > master.epoch && node.slots.overlaps(&master.slots);
            voter.me().has_slots()
                && voter.table().get(redis.me().id).and_then(Node::master) == Some(master.id)
                && !voter.table().nodes().any(is_newer)
        };
        let voters: Vec<usize> =
            redis.voters().filter_map(|node| self.at(index, node.ip)).collect();
        let has_won = voters.iter().filter(grants).count() > redis.voters().count() / 2;
        let epoch = redis.disk.current_epoch + 1;
        for voter in voters.into_iter().chain((!has_won).then_some(index)) {
            let disk = &mut self.redis(voter).disk;
            disk.current_epoch = disk.current_epoch.max(epoch);
        }
        if has_won {
            self.note(index, "(elected)");
            self.promote(index);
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
        if !self.connects(source, target) {
            return;
        }
        let keys = self.redis(source).disk.keys.clone();
        self.send(source, target);
        let redis = self.redis(target);
        Rc::make_mut(&mut redis.disk.keys).extend(keys.iter().filter(|key| slots.contains(**key)));
        redis.offset += 1;
        redis.take(&slots);
        self.announce_change(target);
    }

    fn ping_all(&mut self, index: usize) {
        let now = self.now;
        let Some(redis) = &mut self.pods[index].redis else { return };
        redis.suspect_silent_nodes(now);
        redis.old_aof.take_if(|(_, end)| now >= *end);
        if now < self.partition.since + NODE_TIMEOUT / 2 {
            let trailing = self.partition.trailing.iter().filter(|(from, _)| *from == index);
            for to in trailing.map(|(_, to)| *to).collect::<Vec<_>>() {
                let id = self.redis(index).me().id;
                self.pods[to].redis.iter_mut().for_each(|it| _ = it.heard.insert(id, now));
            }
        }
        let Some(redis) = self.reachable(index) else { return };
        for (id, ip) in redis.table().others.iter().map(|it| (it.id, it.ip)).collect::<Vec<_>>() {
            match self.at(index, ip) {
                Some(other) if self.redis(other).me().id == id => {
                    self.send(index, other);
                    self.send(other, index);
                }
                Some(other) => {
                    let other = self.redis(other);
                    let (stranger, epoch) = (other.announced(), other.disk.current_epoch);
                    self.redis(index).hear_stranger(id, &stranger, epoch);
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
        let gossip = others.get(random % others.len().max(1)).map(|it| (it.id, it.ip, it.health));
        let (node, epoch) = (sender.announced(), sender.disk.current_epoch);
        let pong = gossip.and_then(|(id, ..)| sender.heard.get(&id).copied());
        let receiver = self.redis(to);
        receiver.hear(&node, epoch, now);
        if let Some((id, ip @ Some(_), health)) = gossip
            && receiver.table().get(node.id).is_some()
            && !receiver.forgotten.contains(&id)
        {
            receiver.add(id, ip, now);
            if let Some(heard) = receiver.heard.get_mut(&id).filter(|_| receiver.trusts_gossip) {
                *heard = pong.unwrap_or_default().max(*heard);
            }
            let silent = receiver.entry(id).filter(|it| it.health == Health::Silent);
            silent.filter(|_| health == Health::Reachable).into_iter().for_each(|it| it.ip = ip);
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
        let source =
            source.and_then(|redis| self.at(index, redis.table().get(redis.me().master()?)?.ip));
        let source =
            source.filter(|it| *it != index && self.pods[*it].shard == self.pods[index].shard);
        let source =
            source.and_then(|it| self.reachable(it)).filter(|it| it.open && it.me().is_master());
        let (copy, now) =
            (source.map(|it| (it.disk.keys.clone(), it.offset, it.replids)), self.now);
        let rewrite_time = TURN * self.rng.below(8) as u32;
        let lags = self.pods[index].lags;
        let Some(redis) = &mut self.pods[index].redis else { return };
        redis.linked = copy.is_some();
        let Some((keys, offset, replids)) = copy.filter(|_| !lags) else { return };
        if self.has_volumes && !replids.contains(&redis.replids[0]) {
            let old = redis.old_aof.take().map_or(redis.disk.keys.clone(), |(keys, _)| keys);
            redis.old_aof = Some((old, now + rewrite_time));
        }
        (redis.disk.keys, redis.offset, redis.replids) = (keys, offset, replids);
        (redis.synced_at, redis.read_at) = (Some(now), Some(now));
    }

    /// The pods that take writes, with their slots.
    pub fn writers(&self) -> impl Iterator<Item = (usize, &Slots)> {
        let takes =
            |redis: &&Redis| redis.open && redis.cluster_ok(self.now) && redis.refusal.is_none();
        self.indexes()
            .filter_map(move |it| Some((it, &self.reachable(it).filter(takes)?.me().slots)))
    }

    fn writer_of(&self, key: u16) -> Option<usize> {
        self.writers().find(|(_, slots)| slots.contains(key)).map(|(index, _)| index)
    }

    fn write(&mut self) {
        // In a partition, Cluster itself lets a former master write until its node timeout.
        if self.partition.blocked.is_empty() || self.takeovers > 0 {
            let owned = || self.writers().map(|(_, slots)| slots);
            let sum: usize = owned().map(|slots| usize::from(slots.len())).sum();
            let is_unique = sum == usize::from(owned().collect::<Slots>().len());
            self.check(is_unique, "two masters take writes for one slot");
        }
        // An odd step visits every slot once.
        self.next_key = (self.next_key + 6151) % SLOT_COUNT;
        let key = self.next_key;
        let Some(master) = self.writer_of(key) else { return };
        let redis = self.redis(master);
        Rc::make_mut(&mut redis.disk.keys).insert(key);
        redis.offset += 1;
        if self.partition.blocked.is_empty() {
            self.promised.insert(key);
        }
    }

    /// Whether all slots are in their place, all copies in service, all dead nodes forgotten, and
    /// all tables true.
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
                    && redis.admitted.is_empty()
                    && (redis.linked || redis.me().is_master())
                    && is_in_place(redis.me())
                    && redis.table().nodes().count() == servers.len()
                    && redis.table().nodes().all(|node| !node.is_suspected())
                    && servers.iter().all(|other| {
                        let entry = redis.table().get(other.me().id);
                        let (own, is_master) = (other.me(), other.me().is_master());
                        entry.is_some_and(|it| {
                            (it.role, &it.slots) == (own.role, &own.slots)
                                && (!is_master || !own.has_slots() || it.epoch == own.epoch)
                        })
                    })
            })
    }

    /// Ends the faults of a pod, and starts what does not run.
    pub fn bring_back(&mut self, index: usize) {
        let pod = &mut self.pods[index];
        if std::mem::take(&mut pod.suspended)
            && let Some(redis) = pod.redis.as_mut().filter(|redis| redis.linked)
        {
            redis.read_at = Some(self.now);
        }
        (pod.cut_off, pod.replication_blocked) = (false, false);
        self.start(index);
    }

    /// Starts all that is missing, waits until the cluster is complete, and checks all writes.
    #[track_caller]
    pub fn heal(&mut self) {
        self.indexes().for_each(|index| self.bring_back(index));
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
            let redis = pod
                .redis
                .as_ref()
                .map(|it| (it.open, it.disk.keys.len(), it.me(), &it.disk.record));
            println!("{}-{}: {wait:?} {redis:?}", pod.shard, pod.member);
        }
        panic!("at {:?}: {failure}", self.now);
    }
}
