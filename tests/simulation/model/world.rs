//! The simulated world: its settings, the virtual clock, the queue of events, and the log and the
//! hash of a run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use hive_election::{
    Ablation, Action, HexId, Input, Marker, NodeId, OrderError, RedisAddr, ReplicationInfo, Route,
};

use crate::clients::{ClientRequest, ClientStats, MarkerInFlight};
use crate::history::{Dataset, WriteHistory, WriteId};
use crate::hosts::Host;
use crate::invariants::Invariants;
use crate::network::{Network, SharedFrame, SimDns};
use crate::rng::Rng;

/// Virtual microseconds since the world began.
pub type Micros = u64;

pub const MS: Micros = 1_000;

pub const SEC: Micros = 1_000_000;

pub type ProcessId = (usize, u32);

/// What may differ between two worlds besides chance.
#[derive(Clone, Debug)]
pub struct SimConfig {
    pub seed: u64,
    /// Write the story down.
    pub logging: bool,
    /// The last number of host A's address; the others count on.
    pub first_ip: u8,
    /// How long a full sync transfers and loads: shortest and longest.
    pub transfer_time: (Micros, Micros),
    pub load_time: (Micros, Micros),
    /// How long a hive that may end goes on serving: shortest and longest.
    pub drain_time: (Micros, Micros),
    /// How long after an input a hive may go on reading before its turn. A real one reads all that has arrived, so it
    /// judges a vote request together with the state that was sent after it.
    pub input_batch_delay: Micros,
    /// Mean time between two writes of one client.
    pub write_interval: Micros,
    /// Clients delete as many keys as they set.
    pub deletes: bool,
    /// The wall clocks of all hosts stand still.
    pub clock_frozen: bool,
    /// `--quorum`, `--min-replicas-to-write`, and whether `--rescue-dir` is given.
    pub quorum: u32,
    /// So many hosts, from A on, are listed in `--members`; 0: there is no list.
    pub members: usize,
    pub min_replicas: u32,
    /// `--sync-replicas`, and whether `--sync-mode` is `preferred`.
    pub sync_replicas: u32,
    pub sync_preferred: bool,
    /// Clients read too (`--sync-reads`).
    pub sync_reads: bool,
    pub rescue: bool,
    /// Hives complain, each about something else.
    pub with_problems: bool,
    /// Count all actions into one number.
    pub traced: bool,
    /// Each node has all of them as `--peer`.
    pub fixed_peers: bool,
    /// `--restore-from`
    pub restores: bool,
    pub ablation: Ablation,
}

impl SimConfig {
    pub fn new(seed: u64) -> SimConfig {
        SimConfig {
            seed,
            logging: false,
            first_ip: 1,
            transfer_time: (5 * MS, 30 * MS),
            load_time: (5 * MS, 30 * MS),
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
            restores: false,
            with_problems: false,
            traced: false,
            fixed_peers: false,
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
    /// Addresses that DNS lists although nothing is there.
    pub dns_extra: Vec<IpAddr>,
    pub history: WriteHistory,
    pub clients: ClientStats,
    pub invariants: Invariants,
    pub run_log: RunLog,
    pub trace: ActionTrace,
    /// Lent to the core for its actions.
    pub actions: Vec<Action>,
    queue: BinaryHeap<Reverse<QueueEntry>>,
    events: Vec<Option<SimEvent>>,
    /// The places in `events` that are free.
    free_slots: Vec<usize>,
    next_sequence: u64,
    /// Events handled: what a run costs.
    pub events_handled: u64,
}

/// When an event happens, its number, which keeps events of one moment in the order they were made, and its place in
/// `World::events`. Events are large, and the queue moves its entries often.
type QueueEntry = (Micros, u64, usize);

impl World {
    /// A world of `hosts` powered hosts on which nothing runs yet; all are listed in DNS.
    pub fn new(config: SimConfig, hosts: usize) -> World {
        let mut world = World {
            now: SEC,
            rng: Rng::new(config.seed),
            hosts: Vec::with_capacity(hosts),
            net: Network::new(),
            dns: SimDns::new(),
            dns_extra: Vec::new(),
            history: WriteHistory::new(),
            clients: ClientStats::default(),
            invariants: Invariants::default(),
            run_log: RunLog::new(config.logging),
            trace: ActionTrace::new(config.traced),
            actions: Vec::new(),
            queue: BinaryHeap::with_capacity(256),
            events: Vec::with_capacity(256),
            free_slots: Vec::new(),
            next_sequence: 0,
            events_handled: 0,
            config,
        };
        for host in 0..hosts {
            world.add_host(host);
        }
        world.update_dns();
        world.schedule_at(world.now + 200 * MS, SimEvent::PeriodicChecks);
        world
    }

    /// Schedules an event; one of the past happens now.
    pub fn schedule_at(&mut self, at: Micros, event: SimEvent) {
        self.next_sequence += 1;
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.queue.push(Reverse((at.max(self.now), self.next_sequence, slot)));
    }

    pub fn schedule_in(&mut self, duration: Micros, event: SimEvent) {
        self.schedule_at(self.now + duration, event);
    }

    pub fn run_for(&mut self, duration: Micros) {
        self.run_until(duration, |_| false);
    }

    /// Runs until the condition holds, looked at after every event, or the time is over or an
    /// invariant broke. Whether it holds.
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
            let event = self.events[slot].take().expect("it was scheduled");
            self.handle_event(event);
        }
    }

    /// Writes a line about one host.
    pub fn log(&mut self, host: usize, message: impl FnOnce() -> String) {
        self.run_log.record(self.now, host_name(host), message);
    }

    pub fn handle_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Tick { host, generation } => self.handle_tick(host, generation),
            SimEvent::Wake { host, generation } => self.handle_wake(host, generation),
            SimEvent::PollTimer { host, generation } => self.handle_poll_timer(host, generation),
            SimEvent::Poll { host, generation } => self.poll_redis(host, generation),
            SimEvent::Input { host, generation, input } => self.deliver(host, generation, *input),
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
            SimEvent::ReleaseReply { request, run_id, write } => {
                self.release_reply(request, run_id, write)
            }
            SimEvent::SendMarker { host, generation } => self.send_marker(host, generation),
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
            SimEvent::DrainEnd { host, generation } => self.handle_drain_end(host, generation),
            SimEvent::PeriodicChecks => self.run_periodic_checks(),
            SimEvent::ThawSidecar { host } => self.thaw_sidecar(host),
            SimEvent::ThawRedis { host } => self.thaw_redis(host),
        }
    }
}

/// What is going to happen. `life` tells the process it is for: a later one does not get it.
#[derive(Debug)]
pub enum SimEvent {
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
    Poll {
        host: usize,
        generation: u32,
    },
    Input {
        host: usize,
        generation: u32,
        input: Box<Input>,
    },
    Frame {
        from: usize,
        to: usize,
        generations: [u32; 2],
        frame: SharedFrame,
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
    ReleaseReply {
        request: ClientRequest,
        run_id: HexId,
        write: WriteId,
    },
    SendMarker {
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
    DrainEnd {
        host: usize,
        generation: u32,
    },
    PeriodicChecks,
    ThawSidecar {
        host: usize,
    },
    ThawRedis {
        host: usize,
    },
}

#[derive(Debug, Default)]
pub struct RunLog {
    enabled: bool,
    lines: Vec<String>,
}

/// Longer stories lose their middle: the end is what a reader wants.
const MAX_LOG_LINES: usize = 4_000;

impl RunLog {
    /// A story that is written down only if `told`: most runs need none.
    pub fn new(enabled: bool) -> RunLog {
        RunLog { enabled, lines: Vec::new() }
    }

    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub fn record(&mut self, now: Micros, host_name: &str, message: impl FnOnce() -> String) {
        if self.enabled && self.lines.len() < MAX_LOG_LINES {
            self.lines.push(format!("{:>10.4}  {host_name:<9} {}", now as f64 / 1e6, message()));
        }
    }

    pub fn text(&self) -> String {
        self.lines.join("\n")
    }
}

/// Hosts are called A, B, C and so on.
pub fn host_name(host: usize) -> &'static str {
    ["A", "B", "C", "D", "E", "F", "G", "H", "I", "J", "K", "L"].get(host).copied().unwrap_or("?")
}

impl Drop for RunLog {
    /// A failed assertion ends the run in the middle: what was told until then is still wanted.
    fn drop(&mut self) {
        if std::thread::panicking() && self.enabled {
            println!("{}", self.text());
        }
    }
}

/// The hash so far; `None` if the run is not traced.
pub struct ActionTrace(Option<DefaultHasher>);

impl ActionTrace {
    pub fn new(enabled: bool) -> ActionTrace {
        ActionTrace(enabled.then(DefaultHasher::new))
    }

    pub fn record(&mut self, now: Micros, host: usize, outputs: &[impl Hash]) {
        if let Some(hasher) = &mut self.0 {
            (now, host, outputs).hash(hasher);
        }
    }

    pub fn hash(&self) -> u64 {
        self.0.as_ref().map_or(0, DefaultHasher::finish)
    }
}
