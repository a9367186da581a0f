//! What a user may expect of a hive whose faults last. It is written from the manual, and not from
//! the election: it looks only at the processes, the links, the disks, and what `status` says.
//!
//! 1. If the sound members are enough for their mode, a write succeeds in time.
//! 2. Otherwise `status` names a step. A person takes it, until writes work.
//! 3. No more is lost than `docs/start/modes.md` allows, or `status` has said. Acknowledged data that
//!    is on some volume stays on some volume.

use std::collections::{BTreeMap, BTreeSet};

use hive_election::AdminResult;
use hive_election::reasons::StartObstacle;
use hive_status::problem::{Code, Loss, Problem, StartWithout};

use crate::fault_model::Boundary;
use crate::history::{Dataset, WriteId};
use crate::lasting_faults::MAX_OUTAGE;
use crate::lasting_states::{Case, Mode};
use crate::network::{PathState, Ports};
use crate::outages::VOLUME_WAIT;
use crate::redis::{ReplicaLink, Server};
use crate::rng::Rng;
use crate::world::{MS, Micros, SEC, World, host_name};

/// A load, a full sync and the rewrite that follows it, unless the Redis is a slow one.
const FULL_SYNC: Micros = 2 * SEC;

/// `--bootstrap-timeout`
const BOOTSTRAP: Micros = 10 * SEC;

/// After repeated deaths of masters, a hive whose writes need no replica waits this long for one.
const SECOND_COPY_WAIT: Micros = 30 * SEC;

/// Writes must also work after this time, in which the timers for unusable nodes have expired.
const HOLD: Micros = 12 * SEC;

/// A node that has had no fault for this long is known to the others.
const DETECTION: Micros = 3 * SEC;

/// How often the oracle looks at the world.
const INTERVAL: Micros = 100 * MS;

/// How many rescued AOFs a volume keeps (`docs/reference/volumes.md`).
const RESCUED_COPIES: usize = 3;

/// More than a hive of five members has parts.
const MAX_STEPS: usize = 40;

#[derive(Debug, Default)]
pub struct Outcome {
    /// The broken promise, and after a colon its details.
    pub violation: Option<String>,
    /// In how many states the sound members were enough without any step.
    pub recoveries: usize,
    /// The problems whose advice a person has followed.
    pub steps: Vec<Code>,
    pub log: String,
}

pub(crate) struct Oracle {
    pub world: World,
    mode: Mode,
    /// The election has a planted fault, which may cost anything but the data on the volumes.
    has_planted_fault: bool,
    /// The members that have lost their data, until they have it again by their own `status`.
    without_data: BTreeSet<usize>,
    /// What each volume had when its sidecar last watched a running copy. It has confirmed no more.
    watched_files: BTreeMap<usize, Dataset>,
    /// A Redis without a copy has become the master, so others may hold another data set.
    has_started_empty: bool,
    /// The writes that the hive need not serve any more.
    excused: BTreeSet<WriteId>,
    /// The writes whose last volume a fault has destroyed, or a person has discarded.
    erased: BTreeSet<WriteId>,
    /// The first write since the oracle last saw a split, if it saw one when it last looked.
    split_at: Option<WriteId>,
    outcome: Outcome,
}

/// Time, and the faults in it.
impl Oracle {
    pub fn new(world: World, case: &Case) -> Oracle {
        Oracle {
            world,
            mode: case.mode,
            has_planted_fault: case.ablation.is_some(),
            without_data: BTreeSet::new(),
            watched_files: BTreeMap::new(),
            has_started_empty: false,
            excused: BTreeSet::new(),
            erased: BTreeSet::new(),
            split_at: None,
            outcome: Outcome::default(),
        }
    }

    pub fn into_outcome(self, violation: Option<String>) -> Outcome {
        let violation = self.world.invariants.violations.first().cloned().or(violation);
        let log = format!("{}\n{}", self.world.run_log.text(), self.world.describe_hosts());
        Outcome {
            log: if self.world.config.logging { log } else { String::new() },
            violation,
            ..self.outcome
        }
    }

    pub fn run_until(&mut self, timeout: Micros, condition: impl Fn(&World) -> bool) -> bool {
        let end = self.world.now + timeout;
        while !self.world.invariants.is_violated() {
            let is_met = self.run_interval(end.min(self.world.now + INTERVAL), &condition);
            self.observe();
            if is_met || self.world.now >= end {
                return is_met;
            }
        }
        false
    }

    /// Runs until `end`, and compares the copies whenever a node begins to lead. A new master may
    /// overwrite a copy that it has left out within milliseconds.
    fn run_interval(&mut self, end: Micros, condition: &impl Fn(&World) -> bool) -> bool {
        loop {
            let (leaderships, mut is_met) = (self.world.leaderships_started(), false);
            let has_stopped = self.world.run_until(end - self.world.now, |world| {
                is_met = condition(world);
                is_met
                    || (self.mode == Mode::Available && world.leaderships_started() > leaderships)
            });
            if is_met || !has_stopped {
                return is_met;
            }
            self.excuse_split();
        }
    }

    /// Lets a fault strike, and notes what it has destroyed.
    pub fn apply_fault(&mut self, fault: impl FnOnce(&mut World)) {
        self.observe();
        let (copies, on_volumes) = (self.copies(), self.on_volumes());
        fault(&mut self.world);
        self.observe();
        let world = &self.world;
        let is_too_many = self.without_data.len() > world.config.sync_replicas as usize;
        let remaining = if is_too_many { self.confirmed_copies() } else { self.copies() };
        let destroyed = self.writes_only_in(&copies, &remaining);
        let boundary = match self.mode {
            Mode::Available => Boundary::UnconfirmedWrites,
            Mode::Durable | Mode::Persistent => Boundary::LostCopies,
        };
        if !destroyed.is_empty()
            && (world.excuses(boundary, is_too_many)
                || world.excuses(Boundary::UnconfirmedWrites, world.config.sync_preferred))
        {
            // A routine rescue may have them by chance, but only until later ones displace it.
            let kept = world.hosts.iter().flat_map(|host| &host.volume.kept).copied();
            let lasting: Vec<Dataset> = kept.chain(self.copies()).collect();
            self.erased.extend(self.writes_only_in(&copies, &lasting));
            self.excused.extend(destroyed);
        }
        let now_on_volumes = self.on_volumes();
        self.erased.extend(self.writes_only_in(&on_volumes, &now_on_volumes));
    }

    fn observe(&mut self) {
        for host in self.data_members() {
            if let Some(data) = self.memory(host).filter(|_| self.world.is_awake(host)) {
                self.watched_files.insert(host, data);
            }
            if self.has_lost_data(host) {
                self.without_data.insert(host);
            } else if self.without_data.contains(&host) && self.has_data_again(host) {
                self.without_data.remove(&host);
                self.has_started_empty |=
                    self.mode == Mode::Available && self.world.is_master(host);
            }
        }
        if self.mode == Mode::Available {
            self.excuse_split();
        }
    }

    /// Excuses the writes that only one of a master and another copy has, if the two have diverged:
    /// in a split brain, or because the election could not use that copy.
    fn excuse_split(&mut self) {
        let world = &self.world;
        let next_write = world.history.next_write();
        self.excused.extend(self.split_at.take().into_iter().flat_map(|first| first..next_write));
        for master in self.data_members().into_iter().filter(|host| world.is_master(*host)) {
            for other in self.data_members() {
                let (ours, theirs) =
                    (world.data(master), self.memory(other).unwrap_or(world.data(other)));
                let is_left_out = world.hosts[other].redis.is_loading()
                    || !(self.is_sound(master) && self.is_sound(other))
                    || !world.net.is_stable(world.now, master, other, DETECTION);
                let is_other_data = !world.history.is_prefix(theirs, ours)
                    || (self.has_started_empty && !theirs.is_empty() && other != master);
                if is_other_data
                    && world.hosts[other].redis.alive
                    && (world.excuses(Boundary::UnconfirmedWrites, world.is_master(other))
                        || world.excuses(Boundary::UnconfirmedWrites, is_left_out))
                {
                    let only_one_side = [
                        self.writes_only_in(&[ours], &[theirs]),
                        self.writes_only_in(&[theirs], &[ours]),
                    ];
                    self.excused.extend(only_one_side.into_iter().flatten());
                    self.split_at = Some(next_write);
                }
            }
        }
    }
}

/// Where the data is.
impl Oracle {
    fn data_members(&self) -> Vec<usize> {
        let hosts = 0..self.world.hosts.len();
        hosts.filter(|host| !self.world.hosts[*host].witness).collect()
    }

    /// The copy that this Redis has got from the hive. What it loads from an RDB file is none.
    fn memory(&self, host: usize) -> Option<Dataset> {
        let redis = &self.world.hosts[host].redis;
        match redis.link {
            ReplicaLink::Loading(sync) if redis.alive && sync.from.0 != host => Some(sync.data),
            _ => redis.is_complete().then_some(redis.data),
        }
    }

    /// The copies from which the hive could serve.
    fn copies(&self) -> Vec<Dataset> {
        let files = self.world.hosts.iter().map(|host| host.volume.files);
        self.data_members().into_iter().filter_map(|host| self.memory(host)).chain(files).collect()
    }

    /// The same without the writes that have reached a volume unwatched, of which no election can know.
    fn confirmed_copies(&self) -> Vec<Dataset> {
        let files = self.watched_files.iter().map(|(host, watched)| {
            let files = self.world.hosts[*host].volume.files;
            if self.world.history.is_prefix(*watched, files) { *watched } else { files }
        });
        self.data_members().into_iter().filter_map(|host| self.memory(host)).chain(files).collect()
    }

    fn on_volumes(&mut self) -> Vec<Dataset> {
        let mut copies = Vec::new();
        for host in self.data_members() {
            self.world.write_files(host);
            let volume = &self.world.hosts[host].volume;
            let rescued = volume.rescued.iter().rev().take(RESCUED_COPIES);
            // Without its sidecar, only a right election protects a Redis.
            let is_unguarded = self.has_planted_fault && !volume.unguarded.is_empty();
            if self.world.excuses(Boundary::NoFence, is_unguarded) {
                copies.extend(&volume.unguarded);
            }
            copies.extend(rescued.chain(&volume.kept).chain([&volume.files]));
        }
        copies
    }

    fn writes_only_in(&self, these: &[Dataset], others: &[Dataset]) -> Vec<WriteId> {
        let history = &self.world.history;
        let is_in = |copies: &[Dataset], write| {
            copies.iter().any(|copy| history.is_prefix(history.dataset_after(write), *copy))
        };
        (0..history.next_write()).filter(|it| is_in(these, *it) && !is_in(others, *it)).collect()
    }

    /// In the persistent mode, a restart of Redis is no loss
    /// (`docs/reference/guarantees.md#a-quorum-of-volumes`).
    fn has_lost_data(&self, host: usize) -> bool {
        let machine = &self.world.hosts[host];
        let is_volume_lost = self.mode == Mode::Persistent && machine.volume.files.is_empty();
        let volume_counts = self.mode == Mode::Persistent && !self.world.config.sync_preferred;
        // Only the sidecar keeps the metadata up to date (`docs/reference/guarantees.md#split-brain`).
        let redis = &machine.redis;
        let described = redis.metadata.and_then(|text| text.copy).map(|copy| copy.replid);
        let has_other_copy = redis.alive
            && self.world.is_unguarded(host)
            && described.is_some_and(|it| it != redis.replid && it != redis.replid2);
        is_volume_lost
            || self.world.excuses(Boundary::NoFence, has_other_copy)
            || self.world.has_flushed(host)
            || (!volume_counts && self.memory(host).is_none())
    }

    fn has_two_data_sets(&self) -> bool {
        let files = self.world.hosts.iter().map(|host| host.volume.files);
        let mut lineages =
            files.filter(|it| !it.is_empty()).map(|it| self.world.history.lineage(it));
        self.has_started_empty
            && lineages.next().is_some_and(|first| lineages.any(|it| it != first))
    }

    fn has_data_again(&self, host: usize) -> bool {
        let machine = &self.world.hosts[host];
        let Some(sidecar) = machine.sidecar.as_ref().filter(|_| self.mode != Mode::Available)
        else {
            return self.mode == Mode::Available;
        };
        let status = sidecar.election.status();
        status.copy.is_some_and(|copy| copy.info.run_id == machine.redis.run_id && copy.in_sync)
            && status.sync.is_some_and(|sync| sync.copy_counts)
            && status.volume.is_none_or(|it| it.recorded)
    }

    /// Checks the third promise against the data of the master, if there is one.
    fn check_data(&mut self, master: Option<usize>) -> Result<(), String> {
        if self.mode == Mode::Persistent {
            let volumes = self.on_volumes();
            let history = &self.world.history;
            let is_gone = |write: &WriteId| {
                let data = history.dataset_after(*write);
                !self.erased.contains(write)
                    && !volumes.iter().any(|it| history.is_prefix(data, *it))
            };
            let count = history.lost_writes(Dataset::EMPTY).filter(is_gone).count();
            if count > 0 {
                return Err(format!("acknowledged writes are on no volume any more: {count}"));
            }
        }
        let Some(master) = master.filter(|_| !self.has_planted_fault) else { return Ok(()) };
        match self.unexcused_loss(master).len() {
            0 => Ok(()),
            count => Err(format!("more writes are lost than the mode allows: {count}")),
        }
    }

    fn unexcused_loss(&self, master: usize) -> Vec<WriteId> {
        let lost = self.world.history.lost_writes(self.world.data(master));
        lost.filter(|write| !self.excused.contains(write)).collect()
    }
}

/// The first promise: enough sound members accept writes.
impl Oracle {
    fn is_sound(&self, host: usize) -> bool {
        let (world, machine) = (&self.world, &self.world.hosts[host]);
        let redis = &machine.redis;
        let mut servers = world.hosts.iter().map(|it| &it.redis).filter(|it| it.alive);
        let is_too_old = servers.any(|other| other.rdb_format > redis.rdb_format);
        let has_fault = !redis.alive || redis.frozen || is_too_old || world.has_flushed(host);
        world.is_awake(host) && (machine.witness || !(has_fault || self.has_disk_fault(host)))
    }

    /// The largest group of sound members that reach each other and are enough for their mode.
    fn sufficient_group(&self, may_take_part: impl Fn(usize) -> bool) -> Option<Vec<usize>> {
        let hosts = self.world.hosts.len();
        let groups =
            (1..1 << hosts).map(|bits| (0..hosts).filter(|it| bits >> it & 1 == 1).collect());
        let is_sufficient = |group: &Vec<usize>| {
            group.iter().all(|host| self.is_sound(*host) && may_take_part(*host))
                && group.iter().all(|one| group.iter().all(|other| self.is_linked(*one, *other)))
                && self.is_enough(group)
        };
        groups.filter(is_sufficient).max_by_key(Vec::len).filter(|_| !self.may_wait_for_person())
    }

    /// Whether writes may wait for a person although the sound members are enough.
    fn may_wait_for_person(&self) -> bool {
        let (world, members) = (&self.world, self.data_members());
        let is_cut_off = |host: &usize| members.iter().any(|other| !self.is_linked(*host, *other));
        let waits_for_link = |host: &usize| {
            let (redis, others) =
                (&world.hosts[*host].redis, || members.iter().filter(|it| *it != host));
            let has_own_writes = self.mode == Mode::Persistent
                && redis.has_loaded_file
                && !redis.is_complete()
                && others().all(|it| !world.history.is_prefix(redis.data, world.data(*it)));
            let has_failed_disk = world.is_master(*host) && self.has_disk_fault(*host);
            let is_beside_cut = !is_cut_off(host) && others().any(is_cut_off);
            world.excuses(Boundary::NeedsPerson, has_failed_disk && is_cut_off(host))
                || world.excuses(Boundary::NeedsPerson, has_own_writes && is_beside_cut)
        };
        world.excuses(Boundary::NeedsPerson, self.has_two_data_sets())
            || members.iter().filter(|host| world.is_awake(**host)).any(waits_for_link)
    }

    fn has_disk_fault(&self, host: usize) -> bool {
        let volume = &self.world.hosts[host].volume;
        volume.is_full || volume.is_unused
    }

    fn is_linked(&self, one: usize, other: usize) -> bool {
        one == other || self.world.net.can_reach_peer(one, other)
    }

    fn is_enough(&self, group: &[usize]) -> bool {
        let (config, all) = (&self.world.config, self.data_members());
        let present = all.iter().filter(|host| group.contains(host));
        let with_data = present.clone().filter(|host| !self.without_data.contains(host)).count();
        let (present, replicas) = (present.count(), config.sync_replicas as usize);
        match self.mode {
            _ if with_data == 0 => {
                let is_partial = group.len() < self.world.hosts.len();
                !self.world.excuses(Boundary::FailedProcess, is_partial)
            }
            // One node is enough (`docs/reference/guarantees.md#without-a-quorum`).
            Mode::Available => true,
            // These modes need a quorum, K copies beside the master's, and D - K members with their data
            // or else all D (`docs/reference/guarantees.md#--sync-replicas`).
            Mode::Durable | Mode::Persistent => {
                group.len() >= config.quorum as usize
                    && present > replicas
                    && (with_data + replicas >= all.len() || present == all.len())
            }
        }
    }

    /// How soon a write must succeed (`docs/internals/invariants.md#the-search-over-lasting-states`).
    fn budget(&self) -> Micros {
        let hosts = &self.world.hosts;
        let has_running_copy = |group: Vec<usize>| {
            group.iter().any(|it| hosts[*it].redis.is_complete() && !self.without_data.contains(it))
        };
        let is_fast = |host: usize| hosts[host].slow_load.is_none();
        // An election waits for a copy that is loading, if that may be the best one.
        let is_loading = hosts.iter().any(|it| it.redis.alive && it.redis.is_loading());
        if !is_loading && self.sufficient_group(is_fast).is_some_and(has_running_copy) {
            return MAX_OUTAGE + FULL_SYNC;
        }
        // The master may have to load its volume before a replica can load its full sync.
        let loading = 2 * hosts.iter().filter_map(|host| host.slow_load).max().unwrap_or(0);
        let wait = match self.mode {
            _ if self.sufficient_group(|_| true).is_some_and(has_running_copy) => 0,
            Mode::Persistent => VOLUME_WAIT,
            Mode::Available | Mode::Durable => BOOTSTRAP,
        };
        MAX_OUTAGE + FULL_SYNC + loading + wait
    }

    /// That wait is only allowed after two masters were replaced, and if `status` explains it.
    fn second_copy_wait(&mut self, host: usize) -> Micros {
        let world = &mut self.world;
        let may_wait = (self.mode == Mode::Available || world.config.sync_preferred)
            && world.leaderships_started() > 2
            && world.hosts[host].sidecar.is_some()
            && world.read_status(host).iter().any(|it| it.problem.code == Code::MastersDie);
        if may_wait { SECOND_COPY_WAIT } else { 0 }
    }

    /// Whether a write succeeds in time: through every member of `group` if no link is cut, and
    /// otherwise through any node.
    fn await_write(&mut self, group: Option<&[usize]>, timeout: Micros) -> bool {
        let (since, hosts) = (self.world.now + INTERVAL, 0..self.world.hosts.len());
        let is_whole = hosts.clone().all(|one| hosts.clone().all(|it| self.is_linked(one, it)));
        let group = group.filter(|_| !self.world.excuses(Boundary::Partition, !is_whole));
        self.run_until(timeout, |world| {
            let has_written = |host: usize| world.hosts[host].last_ack_at > since;
            match group {
                Some(group) => group.iter().all(|host| has_written(*host)),
                None => hosts.clone().any(has_written),
            }
        })
    }

    /// Holds the present state, and takes the steps that `status` names, until writes keep working.
    pub fn check_recovery(&mut self, rng: &mut Rng) -> Result<(), String> {
        self.outcome.recoveries += usize::from(self.sufficient_group(|_| true).is_some());
        let (mut has_written, mut is_patient) = (false, false);
        for _ in 0..MAX_STEPS {
            let group = self.sufficient_group(|_| true);
            // A person looks after some seconds, and waits longer only if `status` names no step.
            let timeout = match group.is_some() || is_patient {
                true => self.budget(),
                false => rng.between(DETECTION, HOLD),
            };
            self.world.log(0, || format!("==== enough: {group:?}, within {} s", timeout / SEC));
            let loaded_before = self.world.invariants.load_time;
            // A change of the master may make a replica load once more than the budget expects.
            let writes = self.await_write(group.as_deref(), timeout) || {
                let loading = self.world.invariants.load_time - loaded_before;
                group.as_deref().is_some_and(|group| {
                    let extra = loading + self.second_copy_wait(group[0]);
                    self.await_write(Some(group), extra)
                })
            };
            self.check_data(None)?;
            let has_waited = std::mem::take(&mut is_patient);
            if std::mem::replace(&mut has_written, writes) && writes {
                return Ok(());
            }
            if writes {
                self.run_until(HOLD, |_| false);
                continue;
            }
            let result = match (group, self.sufficient_group(|_| true)) {
                (Some(group), Some(now)) if group == now => {
                    let first = self.world.read_status(group[0]).into_iter().next();
                    let code = first.map_or("", |it| it.problem.code.entry().id);
                    Err(format!("writes stay down with enough sound members ({code}): {group:?}"))
                }
                // A member has copied the data meanwhile.
                (_, Some(_)) => Ok(()),
                (_, None) => self.follow_status(has_waited, rng).and_then(|codes| {
                    is_patient = codes.is_some();
                    let codes = codes.filter(|_| has_waited);
                    codes.map_or(Ok(()), |codes| Err(format!("status names no step: {codes}")))
                }),
            };
            match result {
                Err(_) if self.has_planted_fault => return Ok(()),
                result => result?,
            }
        }
        Err("the steps of status do not end the outage".into())
    }

    /// Repairs every part. All members must then get the same data, and have lost nothing.
    pub fn check_repair(&mut self, rng: &mut Rng) -> Result<(), String> {
        self.world.log(0, || "==== all is repaired".into());
        for host in 0..self.world.hosts.len() {
            self.start_member(host);
            self.repair_volume(host);
            self.upgrade(host);
        }
        self.run_until(self.budget() + DETECTION, World::copies_equal);
        if self.has_two_data_sets() && !self.has_planted_fault {
            self.follow_status(true, rng)?;
        }
        let group = self.sufficient_group(|_| true);
        let has_recovered = self.await_write(group.as_deref(), self.budget())
            && self.run_until(self.budget() + 70 * SEC, World::copies_equal);
        self.check_data(self.world.agreed_master())?;
        match has_recovered || self.has_planted_fault {
            true => Ok(()),
            false => Err("the hive does not recover although all is repaired".into()),
        }
    }
}

/// The second promise: `status` names a step that works.
impl Oracle {
    /// Runs `redis-hive status` in a pod, and takes the first step that it names. If there is none
    /// but to wait, returns the codes of its problems.
    fn follow_status(&mut self, has_waited: bool, rng: &mut Rng) -> Result<Option<String>, String> {
        let mut pods = self.world.shuffled_hosts();
        pods.retain(|host| self.world.is_awake(*host));
        let Some(&pod) = pods.first() else {
            // No sidecar answers, which `kubectl get pods` shows.
            self.start_member(rng.below(self.world.hosts.len()));
            return Ok(None);
        };
        let problems = self.world.read_status(pod).into_iter().map(|it| it.problem);
        let problems: Vec<Problem> = problems.collect();
        problems.iter().for_each(|problem| self.world.log(pod, || format!("status: {problem}")));
        // A person first waits for such a hive (`docs/reference/problems.md#starts-soon`).
        for problem in problems.iter().take_while(|it| has_waited || it.code != Code::StartsSoon) {
            if self.follow_advice(pod, problem, rng)? {
                self.world.log(pod, || format!("==== the step of {:?} is taken", problem.code));
                self.outcome.steps.push(problem.code);
                return Ok(None);
            }
        }
        Ok(Some(problems.iter().map(|it| it.code.entry().id).collect::<Vec<_>>().join(" ")))
    }

    /// Does what the advice of this problem says (`docs/reference/problems.md`). Returns `false` if
    /// that is only to wait, or if there is nothing to repair where it points.
    fn follow_advice(
        &mut self,
        pod: usize,
        problem: &Problem,
        rng: &mut Rng,
    ) -> Result<bool, String> {
        let at = problem.nodes.iter().filter_map(|ip| self.world.host_at(*ip));
        let at: Vec<usize> = at.collect();
        let any = |oracle: &mut Oracle, hosts: &[usize], step: fn(&mut Oracle, usize) -> bool| {
            hosts.iter().fold(false, |has_changed, host| step(oracle, *host) | has_changed)
        };
        Ok(match problem.code {
            Code::WaitsForDisks => {
                let StartWithout { members, loss } = &problem.offers[0];
                let missing = self.hosts_of(members);
                (rng.chance(1, 2) && self.start_without(pod, &missing, loss)?)
                    || any(self, &missing, Oracle::start_member)
            }
            Code::WaitsForMembers => {
                let missing = self.hosts_of(&problem.members);
                any(self, &missing, rng.pick(&[Oracle::start_member, Oracle::replace_member]))
            }
            Code::LineageConflict => self.choose_data_set(pod, problem, rng)?,
            Code::LinkCut => self.repair_link(at[0], at[1]),
            Code::MemberMissing => {
                any(self, &self.hosts_of(&problem.members), Oracle::start_member)
            }
            Code::NodeSilent | Code::NodeDeaf => any(self, &at, Oracle::start_member),
            Code::RedisSilent | Code::RedisAbsent | Code::RedisHangs => {
                any(self, &at, Oracle::start_redis)
            }
            Code::DiskFull | Code::NotRecorded | Code::RescueBlocks => {
                any(self, &at, Oracle::repair_volume)
            }
            Code::DataFlushed if self.world.leader_count() == 0 => {
                at.iter().for_each(|host| self.restart_redis(*host));
                true
            }
            Code::CopyFormat => any(self, &at, Oracle::upgrade),
            // Only the affected pod has the details (`docs/reference/problems.md#disk-elsewhere`).
            Code::DiskElsewhere | Code::RedisElsewhere => {
                let other = at.into_iter().find(|it| *it != pod && self.world.is_awake(*it));
                other.map_or(Ok(false), |other| self.follow_own_problems(other, rng))?
            }
            _ => false,
        })
    }

    /// Follows the advice for the problems that only the `status` of this pod explains.
    fn follow_own_problems(&mut self, pod: usize, rng: &mut Rng) -> Result<bool, String> {
        let (ip, problems) = (self.world.hosts[pod].ip, self.world.read_status(pod));
        for problem in problems.into_iter().map(|it| it.problem).filter(|it| it.nodes == [ip]) {
            if self.follow_advice(pod, &problem, rng)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn hosts_of(&self, members: &[String]) -> Vec<usize> {
        let is_named = |host: &usize| members.iter().any(|name| name == host_name(*host));
        (0..self.world.hosts.len()).filter(is_named).collect()
    }

    /// Switches these members off and starts without them, if the others are a quorum. Checks that
    /// this loses no more than `warning` says.
    fn start_without(
        &mut self,
        pod: usize,
        missing: &[usize],
        warning: &Loss,
    ) -> Result<bool, String> {
        let stays = |host: &usize| {
            self.world.is_awake(*host) && !missing.contains(host) && self.is_linked(pod, *host)
        };
        let staying: Vec<usize> = (0..self.world.hosts.len()).filter(stays).collect();
        let reach_each_other =
            staying.iter().all(|a| staying.iter().all(|b| self.is_linked(*a, *b)));
        if missing.contains(&pod)
            || staying.len() < self.world.config.quorum as usize
            || !reach_each_other
        {
            return Ok(false);
        }
        let best = match warning {
            Loss::All => None,
            Loss::AfterMaster(name) | Loss::AfterReplica(name) => {
                Some(self.hosts_of(std::slice::from_ref(name))[0])
            }
        };
        let kept = best.map(|host| self.world.hosts[host].volume.files);
        self.apply_fault(|world| missing.iter().for_each(|host| world.crash_node(*host)));
        self.run_until(DETECTION, |_| false);
        let asked_at = self.world.now;
        let has_started = staying.iter().any(|host| self.world.leads(*host));
        let (result, answer) = self.run_start_without(pod, missing);
        let has_disk_fault = staying.iter().any(|host| self.has_disk_fault(*host));
        let master = self.data_members().into_iter().find(|it| self.world.is_master(*it));
        let master = match (result, master) {
            (AdminResult::Done, Some(master)) => master,
            // The disks were loaded meanwhile, or `status` has named a disk too. Look at it again.
            (AdminResult::Conflict, Some(_)) if has_started => return Ok(true),
            (AdminResult::Conflict, _) if self.world.now >= asked_at + SEC => return Ok(true),
            (AdminResult::Failed, _) if has_disk_fault => return Ok(true),
            _ => return Err(format!("start-without fails: {result:?}, {answer}")),
        };
        let (history, lost) = (&self.world.history, self.unexcused_loss(master));
        let is_promised = |write: &&WriteId| {
            kept.is_some_and(|kept| history.is_prefix(history.dataset_after(**write), kept))
        };
        if let count @ 1.. = lost.iter().filter(is_promised).count() {
            return Err(format!("start-without loses more than status said: {count}, {warning:?}"));
        }
        self.excused
            .extend(lost.iter().filter(|_| self.world.excuses(Boundary::DiscardedByPerson, true)));
        // The hive has continued without their data, and the other copies count only in its new epoch.
        self.without_data.extend(self.data_members());
        self.has_started_empty |= kept.is_none();
        Ok(true)
    }

    /// Runs one of the commands that keep a data set. Returns `false` if it is refused, which it is
    /// while a member is missing.
    fn choose_data_set(
        &mut self,
        pod: usize,
        problem: &Problem,
        rng: &mut Rng,
    ) -> Result<bool, String> {
        let has_redis = |host: &usize| self.world.is_awake(*host) && self.is_linked(pod, *host);
        let Some(pod) = self.data_members().into_iter().find(has_redis) else { return Ok(false) };
        let discarded = self.hosts_of(&rng.pick(&Vec::from_iter(&problem.offers)).members);
        let data: Vec<Dataset> =
            discarded.iter().map(|it| self.world.hosts[*it].volume.files).collect();
        let has_disk_fault = self.data_members().into_iter().any(|host| self.has_disk_fault(host));
        match self.run_start_without(pod, &discarded) {
            (AdminResult::Done, _) => {}
            // The choice is made, but `status` has named a disk too, which needs its own step.
            (AdminResult::Failed, _) if has_disk_fault => {}
            (AdminResult::Conflict, _) => return Ok(false),
            (result, answer) => return Err(format!("start-without fails: {result:?}, {answer}")),
        }
        let is_full = discarded.iter().any(|host| self.world.hosts[*host].volume.is_full);
        let history = &self.world.history;
        let is_discarded = |write: &WriteId| {
            data.iter()
                .any(|it| history.lineage(*it) == history.lineage(history.dataset_after(*write)))
        };
        let writes: Vec<WriteId> = (0..history.next_write()).filter(is_discarded).collect();
        self.erased.extend(
            writes.iter().filter(|_| self.world.excuses(Boundary::DiscardedByPerson, is_full)),
        );
        self.excused.extend(writes);
        self.without_data.extend(discarded);
        Ok(true)
    }

    fn run_start_without(&mut self, pod: usize, names: &[usize]) -> (AdminResult, String) {
        let first = self.world.start_without(pod, names);
        let still_loads = |host| first.1 == StartObstacle::Loading.describe(host_name(host));
        if !(0..self.world.hosts.len()).any(still_loads) {
            return first;
        }
        self.run_until(self.budget(), |world| {
            world.hosts.iter().all(|it| !(it.redis.alive && it.redis.is_loading()))
        });
        self.run_until(SEC, |_| false);
        self.world.start_without(pod, names)
    }
}

/// What a person can repair. Each step returns whether it has changed anything.
impl Oracle {
    fn start_member(&mut self, host: usize) -> bool {
        let others = 0..self.world.hosts.len();
        let was_cut = others.fold(false, |was_cut, other| self.repair_link(host, other) | was_cut);
        let was_awake = self.world.is_awake(host);
        let has_started = self.start_redis(host);
        self.world.thaw_sidecar(host);
        self.world.start_sidecar(host);
        has_started || !was_awake || was_cut
    }

    fn repair_link(&mut self, one: usize, other: usize) -> bool {
        let was_cut = !self.is_linked(one, other);
        if was_cut {
            self.world.set_path(one, other, Ports::Both, PathState::Open);
            self.world.set_path(other, one, Ports::Both, PathState::Open);
            self.world.reset_links_of_dead_sidecars();
        }
        was_cut
    }

    /// Gives the member an empty volume (`docs/reference/problems.md#waits-for-members`).
    fn replace_member(&mut self, host: usize) -> bool {
        self.apply_fault(|world| {
            world.crash_node(host);
            world.lose_volume(host);
        });
        self.start_member(host)
    }

    fn start_redis(&mut self, host: usize) -> bool {
        let machine = &self.world.hosts[host];
        let has_fault = !machine.witness && (!machine.redis.alive || machine.redis.frozen);
        if has_fault {
            self.world.thaw_redis(host);
            self.world.start_redis(host);
        }
        has_fault
    }

    fn restart_redis(&mut self, host: usize) {
        self.apply_fault(|world| world.crash_redis(host));
        self.world.start_redis(host);
    }

    /// Enlarges a full volume, or lets Redis begin on the one that has replaced a lost volume.
    fn repair_volume(&mut self, host: usize) -> bool {
        let volume = &mut self.world.hosts[host].volume;
        let (was_full, is_unused) = (std::mem::take(&mut volume.is_full), volume.is_unused);
        if is_unused {
            self.restart_redis(host);
        } else if was_full {
            self.start_redis(host);
        }
        was_full || is_unused
    }

    fn upgrade(&mut self, host: usize) -> bool {
        let machine = &mut self.world.hosts[host];
        let is_old = std::mem::replace(&mut machine.server, Server::REDIS_8_8) != Server::REDIS_8_8;
        if is_old {
            self.restart_redis(host);
        }
        is_old
    }
}
