//! Pods with modelled servers and the real rules, and the network between them. Time advances by
//! one turn of the sidecars.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hive_cluster::decider::{Decider, TURN};
use hive_cluster::identity::{ClusterName, NodeId, Shard};
use hive_cluster::report::{
    Fsync, MigrationSide, REPORT_VERSION, RedisState, Refusal, Report, ShardRecord, VALIDITY_FACTOR,
};
use hive_cluster::rules::{Action, ClaimReason, Decision, FailoverReason};
use hive_cluster::slots::{SLOT_COUNT, Slots, layout};
use hive_cluster::table::{Health, Node};
use hive_test_support::rng::Rng;

use super::disk::{Disk, Keys, Storage};
use super::history::History;
use super::redis::{AofState, NODE_TIMEOUT, Redis};

pub const SECOND: Duration = Duration::from_secs(1);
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
    /// Redis is suspended, and does not notice the time that passes.
    pub redis_hangs: bool,
    pub sidecar_hangs: bool,
    /// Redis has reached `maxclients`, so the sidecar keeps only the connections that it has.
    pub refuses_clients: bool,
    /// Redis cannot load a full sync from a pod that is not too old itself.
    pub is_too_old: bool,
    pub disk_is_full: bool,
    pub rewrites_slowly: bool,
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
    published_at: Duration,
    pub decision: Decision,
    pub stopping: bool,
    /// The records that the disk has not written yet. The last one replaces an earlier one that has
    /// not begun.
    orders: VecDeque<Order>,
}

struct Order {
    record: Option<ShardRecord>,
    time: Option<Duration>,
    done_at: Duration,
}

impl Pod {
    pub fn ip(&self) -> IpAddr {
        [10, 0, 0, self.host].into()
    }

    pub fn name(&self) -> String {
        format!("model-{}-{}", self.shard, self.member)
    }

    pub fn disk(&self) -> Option<&Disk> {
        self.redis.as_ref().map(|redis| &redis.disk).or(self.volume.as_ref())
    }

    pub fn has_running_sidecar(&self) -> bool {
        self.sidecar.is_some() && !self.sidecar_hangs
    }
}

pub struct World {
    pub rng: Rng,
    pub now: Duration,
    pub pods: Vec<Pod>,
    pub shards: Shard,
    pub nodes_per_shard: usize,
    pub storage: Storage,
    /// The writes that clients attempt in ten turns.
    pub write_rate: u64,
    /// The turns that a disk may need for a record.
    pub disk_turns: &'static [u32],
    pub history: History,
    pub partition: Partition,
    /// Begins when the next node has taken slots, before that node can tell any other.
    pub partition_at_change: Option<Partition>,
    /// The takeovers because half of the masters were silent.
    pub takeovers: usize,
    /// The pods that have asked for votes, because their master was dead.
    pub candidates: BTreeSet<usize>,
    /// What the sidecars have counted.
    pub data_losses: usize,
    /// The masters that have claimed slots in a new cluster, which raises an alert too.
    pub formations: usize,
    pub log: Vec<String>,
    name: ClusterName,
    starter: MigrationSide,
    next_key: u16,
}

impl World {
    pub fn new(mut rng: Rng, shards: Shard, nodes_per_shard: usize, storage: Storage) -> World {
        let starter = rng.pick(&[MigrationSide::Source, MigrationSide::Target]);
        let (now, name) = (Duration::ZERO, ClusterName::new("model"));
        let (pods, log, next_key) = (Vec::new(), Vec::new(), 0);
        let mut world = World {
            rng,
            now,
            pods,
            shards,
            nodes_per_shard,
            storage,
            write_rate: 20,
            disk_turns: &[0, 0, 0, 1, 3],
            history: History::default(),
            partition: Partition::default(),
            partition_at_change: None,
            takeovers: 0,
            candidates: BTreeSet::new(),
            data_losses: 0,
            formations: 0,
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

    pub fn has_volumes(&self) -> bool {
        self.storage != Storage::Memory
    }

    /// Starts what does not run.
    pub fn start(&mut self, index: usize) {
        let load_time = TURN * self.rng.below(8) as u32;
        self.start_redis(index, load_time);
        self.start_sidecar(index);
    }

    /// The start script fails on a full disk.
    pub fn start_redis(&mut self, index: usize, load_time: Duration) {
        let pod = &mut self.pods[index];
        if pod.redis.is_none() && !pod.disk_is_full {
            let new = Disk::new(self.name.node_id(pod.shard, self.rng.next_u64()));
            let disk = pod.volume.take().unwrap_or(new);
            let mut redis = Redis::start(disk, pod.ip(), self.now + load_time, self.rng.next_u64());
            redis.fsync = self.storage.fsync();
            pod.redis = Some(redis);
        }
    }

    pub fn start_sidecar(&mut self, index: usize) {
        self.pods[index].sidecar.get_or_insert_with(|| Sidecar {
            decider: Decider::new(self.name.clone(), self.nodes_per_shard, SECOND),
            reports: VecDeque::new(),
            published_at: Duration::ZERO,
            decision: Decision { ask_everyone: true, ..Decision::default() },
            stopping: false,
            orders: VecDeque::new(),
        });
    }

    pub fn kill_redis(&mut self, index: usize) {
        let has_volume = self.has_volumes();
        let pod = &mut self.pods[index];
        (pod.redis_hangs, pod.refuses_clients) = (false, false);
        pod.sidecar.iter_mut().for_each(|sidecar| sidecar.orders.clear());
        if let Some(redis) = pod.redis.take() {
            let in_memory = redis.keys.iter().filter(|key| !redis.disk.written.keys.contains(*key));
            let in_memory = in_memory.collect();
            pod.volume = has_volume.then_some(redis.disk);
            self.note_destruction(&in_memory);
        }
    }

    /// Its connections close, and without a volume the record is in its memory.
    pub fn kill_sidecar(&mut self, index: usize) {
        let has_volume = self.has_volumes();
        let pod = &mut self.pods[index];
        (pod.sidecar, pod.sidecar_hangs) = (None, false);
        if let Some(redis) = &mut pod.redis {
            redis.timer = None;
            redis.disk.record.take_if(|_| !has_volume);
        }
    }

    /// The pod returns at another address.
    pub fn kill_pod(&mut self, index: usize) {
        self.kill_redis(index);
        self.kill_sidecar(index);
        self.pods[index].cut_off = false;
        self.pods[index].host = self.free_host();
    }

    pub fn cut_power(&mut self, index: usize) {
        self.note_power_cut(index);
        self.kill_pod(index);
        self.pods[index].volume.iter_mut().for_each(Disk::cut_power);
    }

    pub fn lose_volume(&mut self, index: usize) {
        self.kill_pod(index);
        self.pods[index].disk_is_full = false;
        if let Some(disk) = self.pods[index].volume.take() {
            self.note_destruction(&disk.written.keys);
        }
    }

    pub fn suspend(&mut self, index: usize) {
        let pod = &mut self.pods[index];
        (pod.redis_hangs, pod.sidecar_hangs) = (pod.redis.is_some(), pod.sidecar.is_some());
    }

    /// A replica takes the bytes that have waited in its socket for contact with its master.
    pub fn wake_redis(&mut self, index: usize) {
        let pod = &mut self.pods[index];
        if std::mem::take(&mut pod.redis_hangs)
            && let Some(redis) = pod.redis.as_mut().filter(|redis| redis.source.is_some())
        {
            redis.read_at = Some(self.now);
        }
    }

    /// The servers that take part in the bus.
    pub fn reachable(&self, index: usize) -> Option<&Redis> {
        let pod = &self.pods[index];
        pod.redis
            .as_ref()
            .filter(|redis| !pod.cut_off && !pod.redis_hangs && redis.loaded_at <= self.now)
    }

    pub fn redis(&mut self, index: usize) -> &mut Redis {
        self.pods[index].redis.as_mut().expect("Redis runs")
    }

    pub fn connects(&self, from: usize, to: usize) -> bool {
        !self.pods[from].cut_off
            && !self.pods[to].cut_off
            && !self.partition.blocked.contains(&(from, to))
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
        let sidecars: Vec<usize> =
            self.indexes().filter(|it| self.pods[*it].has_running_sidecar()).collect();
        let servers: Vec<usize> = self.indexes().filter(|it| !self.pods[*it].redis_hangs).collect();
        servers.iter().for_each(|index| self.run_timer(*index));
        sidecars.iter().for_each(|index| self.publish(*index));
        sidecars.iter().for_each(|index| self.run_sidecar(*index));
        self.indexes().for_each(|index| self.elect_by_timeout(index));
        servers.iter().for_each(|index| self.finish_migration(*index));
        servers.iter().for_each(|index| self.ping_all(*index));
        self.check_new_masters();
        let written = self.write();
        servers.iter().for_each(|index| self.replicate(*index));
        servers.iter().for_each(|index| self.write_aof(*index));
        sidecars.iter().for_each(|index| self.write_record(*index));
        sidecars.iter().for_each(|index| self.check_absence(*index));
        self.note_writes(&written);
    }

    /// The proof with which a master reopens alone rests on this.
    fn check_absence(&self, index: usize) {
        let report = self.pods[index].sidecar.as_ref().and_then(|it| it.reports.front());
        let Some(server) = report.and_then(|it| it.server()).filter(|it| it.is_current()) else {
            return;
        };
        let me = &server.table.myself;
        let disks = self.pods.iter().filter_map(Pod::disk);
        let lists_me = |it: &Disk| {
            Some(it.table.myself.id) == me.master()
                && it.table.myself.has_slots()
                && it.record.as_ref().is_some_and(|record| {
                    record.epoch == it.table.myself.epoch
                        && record.absent.contains(&me.id.to_string())
                })
        };
        let is_listed = { disks }.any(lists_me) && !self.history.unguarded.contains(&index);
        self.check(!is_listed, "a replica is current, but listed as absent");
    }

    /// The blocked read of `local_redis/election_timer.rs`.
    fn run_timer(&mut self, index: usize) {
        let (now, pod) = (self.now, &mut self.pods[index]);
        let can_renew = pod.has_running_sidecar() && !pod.refuses_clients;
        let Some(redis) = &mut pod.redis else { return };
        if redis.me().is_master() {
            redis.timer = None;
        } else if redis.timer.take_if(|end| now >= *end).is_some() {
            redis.electable = false;
        } else if can_renew && redis.open && redis.cluster_ok(now) {
            redis.timer = Some(now + 4 * NODE_TIMEOUT);
        }
    }

    fn write_aof(&mut self, index: usize) {
        let (now, is_full) = (self.now, self.pods[index].disk_is_full);
        let pause = TURN * self.rng.between(5, 10) as u32;
        let has_volume = self.has_volumes();
        let Some(redis) = self.pods[index].redis.as_mut().filter(|_| has_volume) else { return };
        match redis.aof {
            AofState::Rewriting(end) if now >= end && !is_full => {
                (redis.aof, redis.fsync_at) = (AofState::Appending, now)
            }
            AofState::Rewriting(_) if is_full => return redis.refusal = Some(Refusal::Disk),
            AofState::Appending => {}
            _ => return,
        }
        let syncs_always = redis.fsync != Some(Fsync::Everysec);
        if !is_full {
            redis.disk.write(&redis.keys, now);
        } else if redis.keys != redis.disk.written.keys {
            // Only a master with `everysec` outlives a failed write.
            if syncs_always || !redis.me().is_master() {
                return self.kill_redis(index);
            }
            redis.refusal = Some(Refusal::Disk);
        }
        if syncs_always || now >= redis.fsync_at {
            redis.disk.sync();
            redis.fsync_at = now + pause;
        }
    }

    /// The AOF is synced first, so a record never claims more than the disk has.
    fn write_record(&mut self, index: usize) {
        let Pod { sidecar: Some(sidecar), redis: Some(redis), redis_hangs: false, .. } =
            &mut self.pods[index]
        else {
            return;
        };
        if sidecar.orders.front().is_none_or(|order| self.now < order.done_at) {
            return;
        }
        let Order { record, time, .. } = sidecar.orders.pop_front().expect("an order");
        let is_appending = redis.aof == AofState::Appending && redis.refusal != Some(Refusal::Disk);
        if record.is_none() || is_appending {
            redis.disk.sync();
            (redis.disk.record, redis.disk.record_time) = (record, time);
        }
    }

    fn publish(&mut self, index: usize) {
        let is_replica =
            |it: &usize| self.reachable(*it).is_some_and(|it| it.source == Some(index));
        let replicas = self.indexes().filter(is_replica).map(|it| self.pods[it].ip()).collect();
        let pod = &mut self.pods[index];
        let (ip, member) = (pod.ip(), pod.name());
        let Some(sidecar) = &mut pod.sidecar else { return };
        sidecar.reports.truncate(usize::from(sidecar.published_at + TURN == self.now));
        sidecar.published_at = self.now;
        let mut report = Report {
            version: REPORT_VERSION,
            cluster: self.name.as_str().to_owned(),
            member,
            ip,
            machine: format!("machine-{}", pod.machine),
            shard: pod.shard,
            shards: self.shards,
            stopping: sidecar.stopping,
            redis: match &pod.redis {
                None => RedisState::Gone,
                Some(_) if pod.redis_hangs => RedisState::Silent,
                Some(redis) if redis.loaded_at > self.now => RedisState::Loading { open: false },
                Some(redis) => {
                    RedisState::Running(redis.report(self.now, self.starter, replicas).into())
                }
            },
            waiting: None,
            warning: None,
            notes: Vec::new(),
            problems: Vec::new(),
            has_just_changed: false,
            has_tls: None,
            data_set: Default::default(),
            master_change: None,
        };
        self.data_losses += usize::from(sidecar.decider.observe(self.now, &mut report));
        sidecar.decision.wait.iter().for_each(|wait| report.add_wait(&wait.problem()));
        let master = report.server().filter(|it| it.open && it.table.myself.has_slots());
        master.and_then(|it| it.refusal).iter().for_each(|it| report.add_problem(&it.problem()));
        sidecar.reports.push_front(Rc::new(report));
    }

    fn run_sidecar(&mut self, index: usize) {
        let Some(mut sidecar) = self.pods[index].sidecar.take() else { return };
        let shard = self.pods[index].shard;
        let answers = |it: &usize| self.connects(index, *it) && !self.pods[*it].sidecar_hangs;
        let peers: Vec<usize> = self.indexes().filter(answers).collect();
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
        self.data_losses += usize::from(decision.has_stale_successor);
        for action in &decision.actions {
            if !matches!(action, Action::Meet { .. } | Action::Forget(_) | Action::Record(_)) {
                self.note(index, action);
            }
            if let Action::Record(record) = action {
                let disk_time = TURN * self.rng.pick(self.disk_turns) * self.has_volumes().into();
                sidecar.orders.truncate(1);
                let time = (self.redis(index).fsync == Some(Fsync::Everysec)).then_some(self.now);
                let (record, done_at) = (record.clone(), self.now + disk_time);
                sidecar.orders.push_back(Order { record, time, done_at });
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
            Action::OpenAsMaster { .. } | Action::OpenAsReplica => redis.open = true,
            Action::Follow { master, discard, .. } => {
                if *discard {
                    redis.keys = Keys::default();
                }
                redis.follow(*master);
            }
            Action::Record(_) => {}
            Action::Rescue => {
                redis.disk.rescued.add_all(&redis.disk.written.keys);
                redis.is_rescued = true;
            }
            Action::Release(slots) => redis.release(slots),
            Action::Claim { add, reason, .. } => {
                redis.claim(add);
                let is_loss = matches!(reason, ClaimReason::DataLost | ClaimReason::OlderCopy);
                self.data_losses += usize::from(is_loss);
                self.formations += usize::from(*reason == ClaimReason::NewCluster);
            }
            Action::Failover(_) if redis.me().is_master() => {}
            Action::Failover(FailoverReason::NoVote) => self.promote(index),
            Action::Failover(FailoverReason::HalfSilent) => {
                self.takeovers += 1;
                self.promote(index);
            }
            // Votes can split, or be lost.
            Action::Failover(FailoverReason::MasterDead) => {
                self.candidates.insert(index);
                if self.rng.chance(3, 4) {
                    self.elect(index);
                }
            }
            Action::Failover(_) => {
                self.pods[index].lags = false;
                self.replicate(index);
                if self.redis(index).source.is_some() {
                    self.elect(index);
                }
            }
            Action::Forget(id) => {
                redis.disk.table.others.retain(|node| node.id != *id);
                redis.forgotten.insert(*id);
            }
            Action::SetFsyncAlways(true) => redis.fsync = Some(Fsync::AlwaysInResize),
            Action::SetFsyncAlways(false) => redis.fsync = Some(Fsync::Everysec),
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

    pub fn promote(&mut self, index: usize) {
        let replid = self.rng.next_u64();
        self.note_promotion(index);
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

    pub fn elect(&mut self, index: usize) {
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
        let keys = self.redis(source).keys.iter().filter(|key| slots.contains(*key)).collect();
        self.send(source, target);
        let redis = self.redis(target);
        redis.keys.add_all(&keys);
        redis.offset += 1;
        redis.slots_offset = redis.offset;
        redis.take(&slots);
        self.note_batch(target, slots);
        self.announce_change(target);
    }

    fn ping_all(&mut self, index: usize) {
        let now = self.now;
        let Some(redis) = &mut self.pods[index].redis else { return };
        redis.suspect_silent_nodes(now);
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
        let is_open_master = |it: &Redis| it.open && it.me().is_master();
        let source = source.filter(|it| self.reachable(*it).is_some_and(is_open_master));
        let Some(redis) = &mut self.pods[index].redis else { return };
        redis.source = source;
        let Some(source) = source.filter(|_| !self.pods[index].lags) else { return };
        let (now, replid, has_volume) = (self.now, self.rng.next_u64(), self.has_volumes());
        let turns = if self.pods[index].rewrites_slowly { &[40, 70][..] } else { &[0, 1, 3, 7] };
        let rewrite_time = TURN * self.rng.pick(turns);
        let can_load = !self.pods[index].is_too_old || self.pods[source].is_too_old;
        let master = self.redis(source);
        if !std::mem::replace(&mut master.has_backlog, true) {
            master.replids = [replid; 2];
        }
        // A ping.
        master.offset += u64::from(now.subsec_millis() == 0);
        let (keys, offset, replids) = (master.keys, master.offset, master.replids);
        let redis = self.redis(index);
        // A replica with writes that the master lacks cannot continue the stream.
        let continues = redis.replids[0] == replids[0]
            || (redis.replids[0] == replids[1] && redis.keys.iter().all(|key| keys.contains(key)));
        if !continues || redis.aof == AofState::Off {
            if !can_load {
                (redis.keys, redis.source) = (Keys::default(), None);
                redis.aof = if has_volume { AofState::Off } else { AofState::Appending };
                return;
            }
            redis.aof = match has_volume {
                true => AofState::Rewriting(now + rewrite_time),
                false => AofState::Appending,
            };
        }
        (redis.keys, redis.offset, redis.replids) = (keys, offset, replids);
        (redis.read_at, redis.has_backlog) = (Some(now), true);
    }

    /// The pods that take writes, with their slots.
    pub fn writers(&self) -> impl Iterator<Item = (usize, &Slots)> {
        let takes =
            |redis: &&Redis| redis.open && redis.cluster_ok(self.now) && redis.refusal.is_none();
        self.indexes()
            .filter_map(move |it| Some((it, &self.reachable(it).filter(takes)?.me().slots)))
    }

    pub fn takes_all_writes(&self) -> bool {
        self.writers().map(|(_, slots)| slots).collect::<Slots>() == Slots::all()
    }

    /// Returns each new key with the pod that has acknowledged it.
    fn write(&mut self) -> Vec<(u16, usize)> {
        // In a partition, Cluster itself lets a former master write until its node timeout.
        if self.partition.blocked.is_empty() || self.takeovers > 0 {
            let owned = || self.writers().map(|(_, slots)| slots);
            let sum: usize = owned().map(|slots| usize::from(slots.len())).sum();
            let is_unique = sum == usize::from(owned().collect::<Slots>().len());
            self.check(is_unique, "two masters take writes for one slot");
        }
        let mut written = Vec::new();
        for _ in 0..(self.write_rate + self.rng.between(0, 9)) / 10 {
            // An odd step visits every slot once.
            self.next_key = (self.next_key + 6151) % SLOT_COUNT;
            let key = self.next_key;
            let master = self.writers().find(|(_, slots)| slots.contains(key));
            let Some(master) = master.map(|(index, _)| index) else { continue };
            let is_full = self.pods[master].disk_is_full;
            let redis = self.redis(master);
            redis.keys.insert(key);
            redis.offset += 1;
            written.extend((!is_full).then_some((key, master)));
        }
        written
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
                    && redis.aof == AofState::Appending
                    && redis.fsync == self.storage.fsync()
                    && (redis.source.is_some() || redis.me().is_master())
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
        self.wake_redis(index);
        if std::mem::take(&mut self.pods[index].is_too_old) {
            self.kill_redis(index);
        }
        let pod = &mut self.pods[index];
        (pod.cut_off, pod.replication_blocked, pod.sidecar_hangs) = (false, false, false);
        (pod.refuses_clients, pod.disk_is_full) = (false, false);
        pod.redis.iter_mut().for_each(|redis| redis.refusal = None);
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
        self.check_all_writes();
    }

    #[track_caller]
    pub fn check(&self, holds: bool, failure: &str) {
        if holds {
            return;
        }
        println!("{}", self.log[self.log.len().saturating_sub(120)..].join("\n"));
        for pod in &self.pods {
            let wait = pod.sidecar.as_ref().map(|it| &it.decision.wait);
            let redis =
                pod.redis.as_ref().map(|it| (it.open, it.keys.len(), it.me(), &it.disk.record));
            println!("{}-{}: {wait:?} {redis:?}", pod.shard, pod.member);
        }
        panic!("at {:?}: {failure}", self.now);
    }
}
