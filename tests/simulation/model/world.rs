//! The simulated world: its settings, the virtual clock, the queue of events, and the log and the
//! hash of a run.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hive_election::{
    Ablation, Action, HexId, Input, Marker, NodeId, OrderError, RedisAddr, ReplicationInfo, Route,
    VolumeOrder,
};

use crate::clients::{ClientRequest, ClientStats};
use crate::history::{Dataset, WriteHistory, WriteId};
use crate::hosts::Host;
use crate::invariants::Invariants;
use crate::markers::MarkerInFlight;
use crate::network::{Network, SentFrame, SimDns};
use crate::operations::Operations;
use crate::people::People;
use crate::redis::BACKLOG_BYTES;
use crate::rng::Rng;
use crate::status::{HiddenObstacles, StatusChecks};
use crate::volumes::Fsync;

/// Virtual time, or a duration, in microseconds.
pub type Micros = u64;

pub const MS: Micros = 1_000;

pub const SEC: Micros = 1_000_000;

/// One start of a sidecar or of a Redis: its host and its generation.
pub type ProcessId = (usize, u32);

/// The settings of a world. Ranges are pairs of the shortest and the longest duration.
#[derive(Clone, Debug)]
pub struct SimConfig {
    /// The hive's user has the rights for the replication fence.
    pub has_fence: bool,
    pub seed: u64,
    /// Whether the run keeps a log. Logging is slow, so only a failed run is repeated with it.
    pub logging: bool,
    /// The last byte of the address of host A. The other hosts get the following addresses.
    pub first_ip: u8,
    /// How long a full sync takes to transfer its file.
    pub transfer_time: (Micros, Micros),
    /// How long a replica then takes to load the file.
    pub load_time: (Micros, Micros),
    /// `repl-backlog-size`
    pub backlog_bytes: u64,
    /// How long the clients of a stopping sidecar take to leave.
    pub drain_time: (Micros, Micros),
    /// How long a sidecar collects further inputs before it runs a turn of the election. A real
    /// sidecar reads all that has arrived, so it may see a vote request together with the heartbeat
    /// that was sent after it. Half of the seeds have this delay.
    pub input_batch_delay: Micros,
    /// The mean time between two writes of one client.
    pub write_interval: Micros,
    /// Whether clients delete as many keys as they set, so that a newer copy may have fewer keys.
    pub deletes: bool,
    /// Whether all wall clocks stand still, which makes election timestamps equal.
    pub clock_frozen: bool,
    /// `--quorum`
    pub quorum: u32,
    /// The length of `--members`, which lists the first hosts: A, B, C and so on. 0 means no list.
    pub members: usize,
    /// `--min-replicas-to-write`
    pub min_replicas: u32,
    /// `--sync-replicas`
    pub sync_replicas: u32,
    /// `--sync-mode preferred`
    pub sync_preferred: bool,
    /// `--sync-reads`. Clients then read as well as write.
    pub sync_reads: bool,
    /// Whether `--rescue-dir` is set.
    pub rescue: bool,
    /// How long it takes to save a copy there.
    pub rescue_time: (Micros, Micros),
    /// Whether each node reports a different set of problems in its heartbeats.
    pub with_problems: bool,
    /// Whether all actions and events are hashed into an [`ActionTrace`].
    pub traced: bool,
    /// Whether the real time that the election and the codec take passes on the virtual clock too,
    /// as if each sidecar had a CPU of its own. Such a run is for benches: it cannot be replayed.
    pub charges_cpu_time: bool,
    /// Whether every node has the addresses of all hosts as `--peer`.
    pub fixed_peers: bool,
    /// Whether `--restore-from` is set.
    pub restores: bool,
    /// Whether the sidecars that start from now on have `--standby-of`.
    pub standby_site: bool,
    /// `--persistence`, with the `appendfsync` of all Redis servers.
    pub persistence: Option<Fsync>,
    /// How long the rewrite of the append-only files after a full sync takes.
    pub rewrite_time: (Micros, Micros),
    /// A planted bug: the sidecar does not sync the files before it writes a record (ELECTION 9.1).
    pub records_without_fsync: bool,
    /// A planted bug: a reply waits for the marker behind its request even if a higher marker was
    /// sent before the reply arrived (ELECTION 8.3).
    pub trusts_overtaken_markers: bool,
    pub hidden_obstacles: HiddenObstacles,
    /// A replica waits for its full sync while the master sends the file of another one.
    pub one_transfer_at_a_time: bool,
    /// Markers and parts of the stream that wait behind a fault are dropped when later ones cover
    /// them. Where faults last for minutes, their retries would be nearly all events.
    pub drops_waiting_data: bool,
    pub ablation: Ablation,
}

impl SimConfig {
    /// The settings for a random run. About one hive in seven lacks the fence. The period is a prime that selects
    /// nothing else.
    pub fn for_search(seed: u64) -> SimConfig {
        SimConfig { has_fence: seed % 13 < 11, ..SimConfig::new(seed) }
    }

    pub fn new(seed: u64) -> SimConfig {
        SimConfig {
            has_fence: true,
            seed,
            logging: false,
            first_ip: 1,
            transfer_time: (5 * MS, 30 * MS),
            load_time: (5 * MS, 30 * MS),
            backlog_bytes: BACKLOG_BYTES,
            drain_time: (0, 2 * SEC),
            input_batch_delay: seed % 2 * 600,
            write_interval: 40 * MS,
            deletes: false,
            clock_frozen: false,
            quorum: 1,
            members: 0,
            min_replicas: 0,
            sync_replicas: 0,
            sync_preferred: false,
            sync_reads: false,
            rescue: false,
            rescue_time: (20 * MS, 300 * MS),
            restores: false,
            standby_site: false,
            with_problems: false,
            traced: false,
            charges_cpu_time: false,
            fixed_peers: false,
            persistence: None,
            rewrite_time: (5 * MS, 300 * MS),
            records_without_fsync: false,
            trusts_overtaken_markers: false,
            hidden_obstacles: HiddenObstacles::default(),
            one_transfer_at_a_time: false,
            drops_waiting_data: false,
            ablation: Default::default(),
        }
    }
}

pub struct World {
    pub config: SimConfig,
    pub now: Micros,
    pub rng: Rng,
    pub hosts: Vec<Host>,
    pub net: Network,
    pub dns: SimDns,
    /// Addresses that DNS lists although no host has them.
    pub dns_extra: Vec<IpAddr>,
    pub history: WriteHistory,
    pub clients: ClientStats,
    pub invariants: Invariants,
    /// The newest write that `--sync-replicas` has promised to keep (INV-58).
    pub(crate) protected_write: Option<WriteId>,
    pub status: StatusChecks,
    pub operations: Operations,
    pub people: People,
    pub(crate) run_log: RunLog,
    pub(crate) trace: ActionTrace,
    /// The buffer for the actions of one turn, kept to avoid an allocation for each input.
    pub actions: Vec<Action>,
    queue: BinaryHeap<Reverse<QueueEntry>>,
    events: Vec<Option<SimEvent>>,
    /// The indexes of the unused entries of `events`.
    free_slots: Vec<usize>,
    next_sequence: u64,
    pub(crate) events_handled: u64,
    /// The real time that all elections and codecs took, if `config.charges_cpu_time` is set.
    pub cpu_time: Duration,
}

/// The time of an event, a sequence number that keeps simultaneous events in the order in which
/// they were scheduled, and its index in `World::events`. The events themselves are not in the
/// heap, because they are large and the heap moves its entries often.
type QueueEntry = (Micros, u64, usize);

impl World {
    /// Creates a world with `hosts` hosts, which are powered and listed in DNS, but run nothing
    /// yet.
    pub fn new(config: SimConfig, hosts: usize) -> World {
        let mut world = World {
            now: SEC,
            rng: Rng::new(config.seed),
            hosts: Vec::with_capacity(hosts),
            net: Network::default(),
            dns: SimDns::default(),
            dns_extra: Vec::new(),
            history: WriteHistory::default(),
            clients: ClientStats::default(),
            invariants: Invariants::default(),
            protected_write: None,
            status: StatusChecks::default(),
            operations: Operations::default(),
            people: People::default(),
            run_log: RunLog::new(config.logging),
            trace: ActionTrace::new(config.traced),
            actions: Vec::new(),
            queue: BinaryHeap::with_capacity(256),
            events: Vec::with_capacity(256),
            free_slots: Vec::new(),
            next_sequence: 0,
            events_handled: 0,
            cpu_time: Duration::ZERO,
            config,
        };
        for host in 0..hosts {
            world.add_host(host);
        }
        world.update_dns();
        world.schedule_at(world.now + 200 * MS, SimEvent::PeriodicChecks);
        world
    }

    /// Schedules an event. If `at` is in the past, the event happens at the current time.
    pub(crate) fn schedule_at(&mut self, at: Micros, event: SimEvent) {
        self.next_sequence += 1;
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.queue.push(Reverse((at.max(self.now), self.next_sequence, slot)));
    }

    pub(crate) fn schedule_in(&mut self, duration: Micros, event: SimEvent) {
        self.schedule_at(self.now + duration, event);
    }

    pub fn run_for(&mut self, duration: Micros) {
        self.run_until(duration, |_| false);
    }

    /// Handles events until the condition holds, the timeout has passed or an invariant is
    /// violated. The condition is tested after every event. Returns whether it holds.
    pub fn run_until(
        &mut self,
        timeout: Micros,
        mut condition: impl FnMut(&World) -> bool,
    ) -> bool {
        let end = self.now + timeout;
        loop {
            if condition(self) {
                return true;
            }
            if self.invariants.is_violated() {
                return false;
            }
            let next = self.queue.peek().map(|Reverse(next)| *next);
            let Some((at, _, slot)) = next.filter(|(at, ..)| *at <= end) else {
                self.now = end;
                return condition(self);
            };
            self.queue.pop();
            self.now = at;
            self.events_handled += 1;
            self.free_slots.push(slot);
            let event = self.events[slot].take().expect("the queue only names occupied slots");
            self.handle_event(event);
        }
    }

    /// Adds a line about a host to the log. `message` is only called if the run keeps a log.
    pub fn log(&mut self, host: usize, message: impl FnOnce() -> String) {
        self.run_log.record(self.now, host_name(host), message);
    }

    fn handle_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Tick { host, generation } => self.handle_tick(host, generation),
            SimEvent::Wake { host, generation } => self.handle_wake(host, generation),
            SimEvent::PollTimer { host, generation } => self.handle_poll_timer(host, generation),
            SimEvent::Poll { host, generation } => self.poll_redis(host, generation),
            SimEvent::PollReply { host, generation } => self.deliver_poll(host, generation),
            SimEvent::Input { host, generation, input } => self.deliver(host, generation, *input),
            SimEvent::Actions { host, generation, actions } => {
                self.execute_late_actions(host, generation, actions)
            }
            SimEvent::Frame { from, to, generations, frame } => {
                self.handle_frame(from, to, generations, &frame)
            }
            SimEvent::DialRound { host, generation, repeat } => {
                self.dial_round(host, generation, repeat)
            }
            SimEvent::DialDone { host, generation, addr, timed_out } => {
                self.finish_dial(host, generation, addr, timed_out);
            }
            SimEvent::Resolve { host, generation, repeat } => {
                self.handle_resolve(host, generation, repeat)
            }
            SimEvent::RouteConfirmed { host, generation, id, route } => {
                self.confirm_route(host, generation, id, route)
            }
            SimEvent::Order { host, generation, order_no } => {
                self.handle_order(host, generation, order_no)
            }
            SimEvent::OrderReply { host, generation, order_no, outcome } => {
                self.handle_order_reply(host, generation, order_no, *outcome);
            }
            SimEvent::OrderTimeout { host, generation, order_no } => {
                self.handle_order_timeout(host, generation, order_no)
            }
            SimEvent::Fence { host, generation, order_no } => {
                self.handle_fence(host, generation, order_no)
            }
            SimEvent::ProbeDone { host, generation, addr, waited } => {
                self.finish_probe(host, generation, addr, waited);
            }
            SimEvent::ReplicaConnect { host, generation, link_no } => {
                self.connect_replica(host, generation, link_no)
            }
            SimEvent::FullSyncStep { host, generation, link_no } => {
                self.advance_full_sync(host, generation, link_no)
            }
            SimEvent::StreamStart { host, generation, link_no } => {
                self.start_stream(host, generation, link_no)
            }
            SimEvent::MasterClosed { host, generation, link_no } => {
                self.handle_master_closed(host, generation, link_no)
            }
            SimEvent::StreamData { host, generation, link_no, offset, data } => {
                self.handle_stream_data(host, generation, link_no, offset, data);
            }
            SimEvent::ClientTick { host } => self.handle_client_tick(host),
            SimEvent::Request { request, server, generation, delayed } => {
                self.handle_request(request, server, generation, delayed);
            }
            SimEvent::Reply { request, from, run_id, write } => {
                self.handle_reply(request, from, run_id, write);
            }
            SimEvent::WakePublisher { host, generation } => self.run_publisher(host, generation),
            SimEvent::ExecuteMarker { host, server, generation, marker } => {
                self.execute_marker(host, server, generation, marker);
            }
            SimEvent::ReadMarker { host, in_flight } => self.read_marker(host, in_flight),
            SimEvent::PauseExpired { host, generation } => {
                self.handle_pause_expired(host, generation)
            }
            SimEvent::ApplySettings { host, generation } => self.apply_settings(host, generation),
            SimEvent::CheckSidecar { host, generation, addr, node } => {
                self.check_for_sidecar(host, generation, addr, node)
            }
            SimEvent::VolumeOrder { host, generation, id, run_id, order } => {
                self.execute_volume_order((host, generation), id, run_id, *order)
            }
            SimEvent::DrainEnd { host, generation } => self.handle_drain_end(host, generation),
            SimEvent::Task(index) => self.run_task(index),
            SimEvent::PeriodicChecks => self.run_periodic_checks(),
            SimEvent::ThawSidecar { host } => self.thaw_sidecar(host),
            SimEvent::ThawRedis { host } => self.thaw_redis(host),
            SimEvent::RestartRedis { host } => self.start_redis(host),
        }
    }
}

/// Something that is scheduled to happen. `World::handle_event` names the method that handles each
/// kind. `generation`, `order_no` and `link_no` identify the process, order or replication link
/// that the event is meant for: if that has been replaced, the event is dropped.
#[derive(Debug)]
pub(crate) enum SimEvent {
    Tick {
        host: usize,
        generation: u32,
    },
    Wake {
        host: usize,
        generation: u32,
    },
    PollTimer {
        host: usize,
        generation: u32,
    },
    PollReply {
        host: usize,
        generation: u32,
    },
    Poll {
        host: usize,
        generation: u32,
    },
    Input {
        host: usize,
        generation: u32,
        input: Box<Input>,
    },
    Actions {
        host: usize,
        generation: u32,
        actions: Vec<Action>,
    },
    Frame {
        from: usize,
        to: usize,
        generations: [u32; 2],
        frame: Rc<SentFrame>,
    },
    DialRound {
        host: usize,
        generation: u32,
        repeat: bool,
    },
    DialDone {
        host: usize,
        generation: u32,
        addr: IpAddr,
        timed_out: bool,
    },
    Resolve {
        host: usize,
        generation: u32,
        repeat: bool,
    },
    RouteConfirmed {
        host: usize,
        generation: u32,
        id: u64,
        route: Route,
    },
    Order {
        host: usize,
        generation: u32,
        order_no: u32,
    },
    OrderReply {
        host: usize,
        generation: u32,
        order_no: u32,
        outcome: Box<Result<ReplicationInfo, OrderError>>,
    },
    OrderTimeout {
        host: usize,
        generation: u32,
        order_no: u32,
    },
    Fence {
        host: usize,
        generation: u32,
        order_no: u32,
    },
    ProbeDone {
        host: usize,
        generation: u32,
        addr: RedisAddr,
        waited: bool,
    },
    ReplicaConnect {
        host: usize,
        generation: u32,
        link_no: u32,
    },
    FullSyncStep {
        host: usize,
        generation: u32,
        link_no: u32,
    },
    StreamStart {
        host: usize,
        generation: u32,
        link_no: u32,
    },
    MasterClosed {
        host: usize,
        generation: u32,
        link_no: u32,
    },
    StreamData {
        host: usize,
        generation: u32,
        link_no: u32,
        offset: u64,
        data: Dataset,
    },
    ClientTick {
        host: usize,
    },
    Request {
        request: ClientRequest,
        server: usize,
        generation: u32,
        delayed: bool,
    },
    Reply {
        request: ClientRequest,
        from: usize,
        run_id: HexId,
        write: WriteId,
    },
    WakePublisher {
        host: usize,
        generation: u32,
    },
    ExecuteMarker {
        host: usize,
        server: usize,
        generation: u32,
        marker: Marker,
    },
    ReadMarker {
        host: usize,
        in_flight: MarkerInFlight,
    },
    PauseExpired {
        host: usize,
        generation: u32,
    },
    ApplySettings {
        host: usize,
        generation: u32,
    },
    CheckSidecar {
        host: usize,
        generation: u32,
        addr: RedisAddr,
        node: NodeId,
    },
    VolumeOrder {
        host: usize,
        generation: u32,
        id: u64,
        run_id: HexId,
        order: Box<VolumeOrder>,
    },
    DrainEnd {
        host: usize,
        generation: u32,
    },
    Task(usize),
    PeriodicChecks,
    ThawSidecar {
        host: usize,
    },
    ThawRedis {
        host: usize,
    },
    RestartRedis {
        host: usize,
    },
}

/// The log of one run, which a person reads to understand a failure.
#[derive(Debug, Default)]
pub(crate) struct RunLog {
    enabled: bool,
    lines: VecDeque<String>,
}

/// The log keeps only its last lines, so that a long run does not flood the output of a test.
const MAX_LOG_LINES: usize = 4_000;

impl RunLog {
    pub fn new(enabled: bool) -> RunLog {
        RunLog { enabled, lines: VecDeque::new() }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub(crate) fn record(
        &mut self,
        now: Micros,
        host_name: &str,
        message: impl FnOnce() -> String,
    ) {
        if self.enabled {
            if self.lines.len() == MAX_LOG_LINES {
                self.lines.pop_front();
            }
            self.lines.push_back(format!(
                "{:>10.4}  {host_name:<9} {}",
                now as f64 / 1e6,
                message()
            ));
        }
    }

    pub fn text(&self) -> String {
        Vec::from(self.lines.clone()).join("\n")
    }
}

/// The letter of a host in logs and in `--members`. Hosts after the twelfth are all called "?".
pub fn host_name(host: usize) -> &'static str {
    ["A", "B", "C", "D", "E", "F", "G", "H", "I", "J", "K", "L"].get(host).copied().unwrap_or("?")
}

impl Drop for RunLog {
    /// Prints the log if a panic ends the run, because no caller can get it then.
    fn drop(&mut self) {
        if std::thread::panicking() && self.enabled {
            println!("{}", self.text());
        }
    }
}

/// A hash of all actions and events of the elections in one run, or `None` if the run is not
/// traced. Two versions of the program with the same hashes decide alike. The names of types and
/// fields are not hashed, so the hash also checks a refactoring that renames them.
pub(crate) struct ActionTrace(Option<DefaultHasher>);

impl ActionTrace {
    pub fn new(enabled: bool) -> ActionTrace {
        ActionTrace(enabled.then(DefaultHasher::new))
    }

    pub(crate) fn record(&mut self, now: Micros, host: usize, outputs: &[impl Hash]) {
        if let Some(hasher) = &mut self.0 {
            (now, host, outputs).hash(hasher);
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.0.as_ref().map_or(0, DefaultHasher::finish)
    }
}
