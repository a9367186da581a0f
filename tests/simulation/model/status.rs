//! Checks that the status of a node is true: that writes work where it reports no obstacle
//! (INV-55), and that a node may stop if any node reports no obstacle for it (INV-56).
//!
//! A node learns of a fault only by a timeout. So a status may be false until the faults in force
//! have stayed the same for the settling time.

use std::ops::AddAssign;

use hive_election::{
    AdminRequest, NodeProblem, NodeProblems, StopObstacle, WriteFacts, WriteObstacle,
};
use hive_status::hive_problems::{HiveRequirements, HiveSettings};
use hive_status::problem::{Code, DiagnosedProblem, Problem, sort_by_cause};

use crate::fault_model::Boundary;
use crate::network::{PathState, Ports};
use crate::redis::{MAX_REPLICA_LAG, ReplicaLink};
use crate::rng::Rng;
use crate::volumes::Fsync;
use crate::world::{MS, Micros, SEC, World, host_name};

/// The interval of the periodic checks, of heartbeats and of polls of Redis.
const ROUND: Micros = 200 * MS;

/// After a timeout, the news needs a poll and a heartbeat to reach every node, and a round to be
/// seen here.
const REPORT_DELAY: Micros = 3 * ROUND;

/// The status reports replies that wait for `--sync-replicas` only after this time.
const CONFIRMATION_TIMEOUT: Micros = 2 * SEC;

/// How long a node relies on its last probe of a peer's Redis.
const PROBE_VALIDITY: Micros = 5 * SEC;

/// How long a stopping node may take to hand over and to exit, besides the time for its clients.
const MAX_STOP_DURATION: Micros = 5 * SEC;

/// How long after that exit a client of another node may wait for its next reply.
const MAX_WRITE_GAP: Micros = SEC;

/// A planted bug: the status of every node lacks the obstacles that these functions select.
#[derive(Clone, Copy, Debug, Default)]
pub struct HiddenObstacles {
    pub of_writes: Option<fn(&WriteObstacle) -> bool>,
    pub of_stops: Option<fn(&StopObstacle) -> bool>,
}

/// How often a check applied, which means that a false status would have had no excuse.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckCount {
    pub total: u64,
    pub with_fault: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct StatusCounts {
    /// The periods in which a node reported that writes work.
    pub writes: CheckCount,
    /// The nodes that were stopped because that was reported as safe.
    pub stops: CheckCount,
    /// Those of the stopped nodes that had the master.
    pub master_stops: CheckCount,
}

#[derive(Debug, Default)]
pub struct StatusChecks {
    pub counts: StatusCounts,
    faults: Vec<ActiveFault>,
    /// How many processes have started so far. A quick restart changes nothing else.
    starts: u32,
    /// When `faults` or `starts` last changed.
    steady_since: Micros,
    hosts: Vec<WriteTracker>,
}

/// What the periodic checks remember about the writes of one host.
#[derive(Clone, Copy, Debug, Default)]
struct WriteTracker {
    /// Since when its status has reported without a break that writes work.
    writable_since: Option<Micros>,
    /// When this host last added to [`StatusCounts::writes`].
    counted_at: Micros,
    /// When replies were last seen waiting for a confirmation.
    waited_at: Micros,
}

/// A fault that is in force, with the hosts that have it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ActiveFault {
    NoSidecar(usize),
    NoRedis(usize),
    SidecarHangs(usize),
    RedisHangs(usize),
    Throttled(usize),
    SlowRedis(usize),
    StoresNothing(usize),
    FailingVolume(usize),
    SlowVolume(usize, Micros),
    PeerPath(usize, usize, PathState),
    RedisPath(usize, usize, PathState),
    UnreliableNetwork,
}

/// The node `reporter` reports that it is safe to stop the node `host`.
#[derive(Clone, Copy, Debug)]
struct StopAdvice {
    reporter: usize,
    host: usize,
}

impl CheckCount {
    fn record(&mut self, has_fault: bool) {
        *self += CheckCount { total: 1, with_fault: u64::from(has_fault) };
    }
}

impl AddAssign for CheckCount {
    fn add_assign(&mut self, other: CheckCount) {
        self.total += other.total;
        self.with_fault += other.with_fault;
    }
}

impl AddAssign for StatusCounts {
    fn add_assign(&mut self, other: StatusCounts) {
        self.writes += other.writes;
        self.stops += other.stops;
        self.master_stops += other.master_stops;
    }
}

/// The faults in force.
impl World {
    fn active_faults(&self) -> Vec<ActiveFault> {
        let (hosts, mut faults) = (self.own_hosts(), Vec::new());
        for &host in &hosts {
            let machine = &self.hosts[host];
            let (redis, volume) = (&machine.redis, &machine.volume);
            let sidecar = machine.sidecar.as_ref();
            let is_slow = machine.command_delay > 0 || machine.order_delay >= MS;
            let own = [
                (sidecar.is_none(), ActiveFault::NoSidecar(host)),
                (!redis.alive && !machine.witness, ActiveFault::NoRedis(host)),
                (sidecar.is_some_and(|it| it.frozen), ActiveFault::SidecarHangs(host)),
                (redis.frozen || redis.is_busy(self.now), ActiveFault::RedisHangs(host)),
                (machine.throttled, ActiveFault::Throttled(host)),
                (is_slow, ActiveFault::SlowRedis(host)),
                (machine.rejects_metadata, ActiveFault::StoresNothing(host)),
                (volume.failing, ActiveFault::FailingVolume(host)),
                (volume.delay > 10 * MS, ActiveFault::SlowVolume(host, volume.delay)),
            ];
            faults.extend(own.into_iter().filter_map(|(applies, fault)| applies.then_some(fault)));
            for &to in &hosts {
                let (peer, redis) = (self.net.peer_path(host, to), self.net.redis_path(host, to));
                if peer != PathState::Open {
                    faults.push(ActiveFault::PeerPath(host, to, peer));
                }
                if redis != PathState::Open {
                    faults.push(ActiveFault::RedisPath(host, to, redis));
                }
            }
        }
        let is_unreliable = self.net.conditions.loss + self.net.conditions.delayed > 0;
        faults.extend(is_unreliable.then_some(ActiveFault::UnreliableNetwork));
        faults
    }

    fn track_faults(&mut self) {
        let faults = self.active_faults();
        let own = self.hosts.iter().filter(|machine| !machine.outside);
        let starts = own.map(|it| it.sidecar_generation + it.redis.generation).sum();
        let checks = &mut self.status;
        if (&faults, starts) != (&checks.faults, checks.starts) {
            (checks.faults, checks.starts, checks.steady_since) = (faults, starts, self.now);
        }
    }
}

/// INV-55: where a node reports that writes work, they do.
impl World {
    /// Runs in each round of the periodic checks.
    pub(crate) fn check_write_status(&mut self) {
        self.track_faults();
        self.status.hosts.resize(self.hosts.len(), WriteTracker::default());
        for host in 0..self.hosts.len() {
            // A frozen sidecar does not answer requests for its status.
            let is_writable = self.is_awake(host) && self.publish_write_obstacles(host).is_empty();
            let tracker = &mut self.status.hosts[host];
            if is_writable && self.hosts[host].has_writer {
                let since = *tracker.writable_since.get_or_insert(self.now);
                self.check_writes_work(host, since.max(self.status.steady_since));
            } else {
                tracker.writable_since = None;
            }
        }
    }

    /// The node has reported since `since` that writes work, and no fault has begun or ended.
    fn check_writes_work(&mut self, host: usize, since: Micros) {
        let (now, mut excused) = (self.now, self.settling_time());
        let failing_since = since.max(self.hosts[host].last_ack_at);
        let slowest_volume = self.hosts.iter().map(|it| it.volume.delay).max().unwrap_or_default();
        let is_waiting = self.running_sidecar(host).sync_proxy.unconfirmed_for(now).is_some();
        let tracker = &mut self.status.hosts[host];
        if is_waiting {
            tracker.waited_at = now;
        }
        // The time in which replies have waited stays excused when a new master ends that wait.
        if tracker.waited_at >= failing_since {
            // The record that is under way may confirm only earlier markers. The status then counts
            // the wait anew, while the writes wait for the next record.
            let has_records = self.config.persistence == Some(Fsync::Always);
            let record = if has_records { slowest_volume } else { 0 };
            excused = excused.max(record + CONFIRMATION_TIMEOUT + REPORT_DELAY);
        }
        if now - since.max(tracker.counted_at) >= excused {
            tracker.counted_at = now;
            self.status.counts.writes.record(!self.status.faults.is_empty());
        }
        let failing_for = now - failing_since;
        let longest_client_pause = self.config.write_interval * 3 / 2;
        if failing_for >= excused + longest_client_pause {
            let (faults, snapshot) = (self.status.faults.clone(), self.describe_hosts());
            self.log(host, || format!("its status is false:\n{snapshot}"));
            self.record_violation("INV-55", host, || {
                format!(
                    "reports that writes work, none has for {} ms: {faults:?}",
                    failing_for / MS
                )
            });
        }
    }

    /// Does what `src/node` does for its status: finds the obstacles to writes, and lets the next
    /// heartbeat report those that only the master's node can see.
    fn publish_write_obstacles(&mut self, host: usize) -> Vec<WriteObstacle> {
        let facts = self.write_facts(host);
        let view = self.running_sidecar(host).election.status();
        let (mut obstacles, refuses) =
            (view.write_obstacles(facts), view.is_refusing_master(facts));
        let problems = self.node_problems(host, refuses);
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.election.set_problems(problems);
        }
        obstacles.retain(|it| {
            !self.config.hidden_obstacles.of_writes.is_some_and(|is_hidden| is_hidden(it))
        });
        obstacles
    }

    /// The problems in the heartbeats of a node.
    pub(crate) fn node_problems(&self, host: usize, refuses_writes: bool) -> NodeProblems {
        let NodeProblems(writes) = [NodeProblem::Writes].into_iter().collect();
        let others = if self.config.with_problems { u32::MAX << host & !writes } else { 0 };
        let disk = self.disk_problem(host).map(|_| NodeProblem::Disk);
        let format =
            self.unreadable_master(host).map(|_| [NodeProblem::Redis, NodeProblem::Format]);
        let NodeProblems(own) = format.into_iter().flatten().chain(disk).collect();
        NodeProblems(own | if refuses_writes { others | writes } else { others })
    }

    fn disk_problem(&self, host: usize) -> Option<Problem> {
        let (ip, volume) = (self.hosts[host].ip, &self.hosts[host].volume);
        let unused = || Problem::new(Code::NotRecorded, &[&ip, &10, &"the manifest is missing"]);
        let full = || Problem::new(Code::DiskFull, &[&ip, &"0 MiB are free"]);
        volume.is_unused.then(unused).or(volume.is_full.then(full))
    }

    /// The problems that `redis-hive status` lists in this pod, in its order. Those of the hive are
    /// found by the program's own code, and those of the local Redis and its disk by the model.
    pub fn read_status(&mut self, host: usize) -> Vec<DiagnosedProblem> {
        let (writes, machine) = (self.write_facts(host), &self.hosts[host]);
        let settings = HiveSettings {
            member_name: host_name(machine.name_index).into(),
            machine: String::new(),
            requirements: HiveRequirements { quorum: machine.quorum, members: machine.members },
        };
        let view = self.running_sidecar(host).election.status();
        let mut problems = settings.problems(&view, writes, self.node_problems(host, false), false);
        let redis = match &machine.redis {
            _ if machine.witness => None,
            redis if !redis.alive => Some(Problem::new(Code::RedisAbsent, &[&machine.ip])),
            redis if redis.frozen => Some(Problem::new(Code::RedisHangs, &[&machine.ip])),
            _ if self.unreadable_master(host).is_some() => {
                Some(Problem::new(Code::CopyFormat, &[&"Redis 7.0.15", &"Redis 8.8.0"]))
            }
            _ => None,
        };
        let own = redis.into_iter().chain(self.disk_problem(host));
        problems.extend(own.map(|it| it.with_nodes([machine.ip])));
        sort_by_cause(problems)
    }

    fn write_facts(&mut self, host: usize) -> WriteFacts {
        let (now, from) = (self.now, (host, self.hosts[host].redis.generation));
        let replicas = self.hosts.iter().map(|machine| &machine.redis).filter(|redis| {
            let is_attached = redis.alive && redis.link == ReplicaLink::Up { from };
            is_attached && now - redis.acked_at <= MAX_REPLICA_LAG
        });
        let connected_replicas = replicas.count() as u32;
        WriteFacts {
            // The modelled Redis has no memory limit, and can always write its files.
            redis_refuses: false,
            connected_replicas,
            min_replicas: 0,
            fsyncs_always: self.config.persistence == Some(Fsync::Always),
            unconfirmed_for: self.running_sidecar(host).sync_proxy.unconfirmed_for(now),
        }
    }
}

/// INV-61: a run that may lose nothing raises no false alarm.
impl World {
    pub(crate) fn check_no_loss_is_reported(&mut self) {
        for host in self.own_hosts() {
            let sidecar = self.hosts[host].sidecar.as_ref();
            if let Some(loss) = sidecar.and_then(|it| it.election.status().history?.loss) {
                self.record_violation("INV-61", host, || format!("reports {loss:?}"));
            }
        }
    }
}

/// INV-56: a node that is reported as safe to stop can be stopped.
impl World {
    /// Follows the advice of the status amid the faults of a run, if there is any advice now. A
    /// restore or an import would replace acknowledged writes on purpose.
    pub(crate) fn check_stop_amid_faults(&mut self, rng: &mut Rng) {
        let has_operation = self.own_hosts().into_iter().any(|host| self.is_receiver(host));
        let has_writer = self.hosts.iter().any(|machine| machine.has_writer);
        if has_writer && !has_operation && !self.stop_advice().is_empty() {
            self.check_stop_advice(rng);
        }
    }

    /// Unless this run has stopped a node already, gives the sound hive up to two faults that
    /// leave all processes running, and follows the advice of the status.
    pub(crate) fn check_stop_with_new_faults(&mut self) {
        if self.status.counts.stops.total == 0 && self.own_hosts().len() > 1 {
            let mut rng = Rng::new(self.rng.next_u64());
            self.start_writers();
            (0..rng.pick(&[0, 1, 1, 1, 2])).for_each(|_| self.inject_steady_fault(&mut rng));
            self.check_stop_advice(&mut rng);
        }
    }

    fn inject_steady_fault(&mut self, rng: &mut Rng) {
        let mut hosts = self.own_hosts();
        let host = hosts.swap_remove(rng.below(hosts.len()));
        let other = rng.pick(&hosts);
        let path = rng.pick(&[PathState::Dropped, PathState::Refused]);
        match rng.below(if self.config.persistence.is_some() { 10 } else { 8 }) {
            0 => self.partition(host, other, rng.pick(&[Ports::Peer, Ports::Redis, Ports::Both])),
            1 => self.set_path(host, other, Ports::Peer, PathState::Dropped),
            2 => self.block_redis_port(other, host, path),
            3 => hosts.into_iter().for_each(|other| self.block_redis_port(other, host, path)),
            4 => {
                self.hosts[host].throttled = true;
                self.rearm_timer(host);
            }
            5 => self.hosts[host].order_delay = rng.between(1, 60) * MS,
            6 => self.hosts[host].command_delay = rng.between(5, 400) * MS,
            7 => _ = self.admin_request(host, AdminRequest::Pause { duration: None }),
            8 => self.hosts[host].volume.failing = true,
            _ => self.hosts[host].volume.delay = rng.between(10, 2_000) * MS,
        }
        let faults = self.active_faults();
        self.log(host, || format!("---- steady faults: {faults:?} ----"));
    }

    /// Holds the faults steady until every node can know of them. If a node is then reported as
    /// safe to stop, stops it, mostly the one with the master, and checks what follows.
    pub fn check_stop_advice(&mut self, rng: &mut Rng) {
        // Each lost frame is a new fault, which no node can foresee.
        self.net.conditions.loss = 0;
        let advice = self.await_informed_advice();
        let mut of_masters = advice.clone();
        of_masters.retain(|it| self.is_master(it.host));
        let choice = if !of_masters.is_empty() && rng.chance(2, 3) { of_masters } else { advice };
        if !choice.is_empty() {
            self.follow_advice(rng.pick(&choice));
        }
    }

    /// The advice of all nodes once they can know of all faults. To save time, it is empty as soon
    /// as all nodes advise against every stop.
    fn await_informed_advice(&mut self) -> Vec<StopAdvice> {
        let started = self.now;
        while !self.invariants.is_violated() {
            assert!(self.now - started < 60 * SEC, "the faults do not stay the same");
            self.run_for(ROUND);
            let steady_for = self.now - started.max(self.status.steady_since);
            if steady_for >= self.settling_time() {
                let advice = self.stop_advice();
                if advice.is_empty() || steady_for >= self.fault_detection_time() {
                    return advice;
                }
            }
        }
        Vec::new()
    }

    /// How long every node may take to learn of the faults in force.
    fn fault_detection_time(&self) -> Micros {
        let has_cut = self.status.faults.iter().any(|it| matches!(it, ActiveFault::RedisPath(..)));
        let probe_time = if has_cut { PROBE_VALIDITY + REPORT_DELAY } else { 0 };
        self.settling_time().max(probe_time)
    }

    fn stop_advice(&self) -> Vec<StopAdvice> {
        let is_hidden =
            |it: &StopObstacle| self.config.hidden_obstacles.of_stops.is_some_and(|f| f(it));
        let mut advice = Vec::new();
        for reporter in self.own_hosts().into_iter().filter(|host| self.is_awake(*host)) {
            let nodes = self.running_sidecar(reporter).election.all_stop_obstacles();
            let safe = nodes.into_iter().filter(|(_, obstacles)| obstacles.iter().all(is_hidden));
            let hosts = safe.filter_map(|(node, _)| self.host_at(node.ip));
            advice.extend(hosts.map(|host| StopAdvice { reporter, host }));
        }
        advice
    }

    fn follow_advice(&mut self, advice: StopAdvice) {
        let (reporter, faults) = (host_name(advice.reporter), self.status.faults.clone());
        self.log(advice.host, || format!("---- {reporter} reports it as safe to stop ----"));
        let failure = self.stop_safely(advice).err();
        if let Some(failure) = failure.filter(|_| !self.invariants.is_violated()) {
            let snapshot = self.describe_hosts();
            self.log(advice.host, || format!("it was not safe to stop:\n{snapshot}"));
            self.record_violation(&format!("INV-56 {failure}"), advice.host, || {
                format!("{reporter} has reported it as safe to stop: {faults:?}")
            });
        }
    }

    /// Stops the sidecar and then its Redis. Returns which part of the promise does not hold. The
    /// promise covers the nodes that the reporter reaches: others may be another part of a split
    /// brain.
    fn stop_safely(&mut self, advice: StopAdvice) -> Result<(), &'static str> {
        let StopAdvice { reporter, host } = advice;
        let master = self.followed_master(reporter).ok_or("there is no master")?;
        let nodes = self.running_sidecar(reporter).election.all_stop_obstacles().into_keys();
        let mut others: Vec<usize> = nodes.filter_map(|node| self.host_at(node.ip)).collect();
        others.retain(|other| *other != host);
        let has_fault = !self.status.faults.is_empty();
        self.status.counts.stops.record(has_fault);
        if master == host {
            self.status.counts.master_stops.record(has_fault);
        }
        let slowest =
            others.iter().map(|it| self.hosts[*it].volume.delay).max().unwrap_or_default();
        // A new epoch waits for the record that is under way and for its own, and so does a write then.
        let two_records = 2 * slowest;
        let throttled = others.iter().filter(|it| self.hosts[**it].throttled).count();
        // A successor that answers late may lose its first lease, and then needs an election.
        let election = if throttled > 0 { 2 * SEC } else { 0 };
        let max_gap = MAX_WRITE_GAP + 2 * two_records + election;
        // A frame and its echo between two such nodes may take longer than a lease lasts.
        let may_lose_lease = self.config.quorum > 1 && throttled > 1;
        let mut writers = others.clone();
        let recently =
            self.now.saturating_sub(max_gap).max(self.status.steady_since + REPORT_DELAY);
        writers.retain(|other| self.hosts[*other].last_ack_at > recently);

        let (mut data, mut has_moved) = (self.data(master), false);
        self.stop_node(host);
        let has_exited =
            self.run_until(MAX_STOP_DURATION + two_records + self.config.drain_time.1, |w| {
                if w.is_master(master) && !has_moved {
                    data = w.data(master);
                }
                // The successor may be a node that the reporter knows only through others.
                let mut followed = others.iter().filter_map(|other| w.followed_master(*other));
                has_moved |= w.hosts[master].redis.alive
                    && !w.is_master(master)
                    && followed.any(|successor| w.is_master(successor));
                // A successor that is throttled, or inherits no lease, may lead only after the exit.
                has_moved |= w.has_handed_over(host);
                w.hosts[host].sidecar.is_none()
            });
        if !has_exited {
            return Err("the sidecar does not exit");
        }
        // The replies that are under way at the exit prove nothing.
        self.run_for(ROUND);
        let since = self.now;
        let writes_continue =
            self.run_until(max_gap, |w| writers.iter().all(|it| w.hosts[*it].last_ack_at > since));
        if others.iter().any(|other| self.is_master(*other)) {
            others.retain(|other| self.is_master(*other));
        }
        if others.iter().all(|it| self.history.acked_missing_from(data, self.data(*it)) > 0) {
            Err("writes are lost")
        } else if master == host && !has_moved {
            Err("the master does not move")
        } else if !writes_continue && !self.excuses(Boundary::FailedProcess, may_lose_lease) {
            Err("writes stop")
        } else {
            Ok(())
        }
    }

    /// The host whose Redis is the master of the leadership that this node knows.
    fn followed_master(&self, host: usize) -> Option<usize> {
        let leadership = self.hosts[host].sidecar.as_ref()?.observed.leadership?;
        self.host_of_run(leadership.master.run_id)
    }
}
