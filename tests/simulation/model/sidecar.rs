//! The model of a sidecar around the real election. It does what `src/node` does: it passes inputs
//! to the election, executes its actions, runs its timer, and polls Redis.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hive_election::{
    Action, AdminRequest, Clocks, Election, Epoch, Incarnation, Input, Leadership, Master, Member,
    NodeId, NodeRole, RedisAddr, RedisOrder, RedisRole, RedisState, ReplId, ReplicationFault,
    Route, RunId, Settings, StoredMetadata, Target, Time, Version,
};

use crate::clients::ClientRequest;
use crate::history::WriteId;
use crate::hosts::ForeignRedis;
use crate::invariants::{SessionTracker, TrackedAdminRequest};
use crate::markers::SyncProxy;
use crate::network::PathState;
use crate::orders::{PendingFence, PendingOrder, order_slot};
use crate::world::{MS, Micros, ProcessId, SimEvent, World, host_name};

/// How often a sidecar reads `INFO` from its own Redis and from the master.
const POLL_INTERVAL: Micros = 200 * MS;

/// A Redis that has not answered for this long is reported as silent.
const SILENCE_TIMEOUT: Micros = 250 * MS;

/// Proxies stop forwarding if the event loop has not run a turn for this long.
const LIVENESS_TIMEOUT: Micros = 800 * MS;

/// An election that asks for this many ticks at one moment is taken to loop forever (INV-33).
const MAX_TICKS: u32 = 64;

/// A running sidecar: the real election, the modelled event loop and proxies, and what the checks
/// remember about this process.
pub struct Sidecar {
    pub election: Election,
    pub generation: u32,
    pub me: NodeId,
    pub incarnation: Incarnation,
    /// Inputs that arrived while the event loop was frozen or throttled.
    inbox: VecDeque<Input>,
    pub(crate) frozen: bool,
    /// When a throttled event loop runs next.
    wakes_at: Option<Micros>,
    /// Until when a throttled event loop runs without delay.
    runs_until: Micros,
    /// Until when its CPU is busy with earlier inputs. Only used with
    /// `SimConfig::charges_cpu_time`.
    pub(crate) busy_until: Micros,
    /// The time of the earliest scheduled tick, or `Micros::MAX` if there is none.
    tick_at: Micros,
    /// How far its monotonic clock is ahead of virtual time. The offset is random, so that the
    /// election cannot rely on comparing the clocks of two nodes.
    pub clock_offset: u64,
    pub(crate) dial_targets: Vec<NodeId>,
    /// The route that the proxies use.
    pub route: Route,
    /// Grows whenever a new route disconnects the clients.
    pub route_no: u32,
    /// The id of the newest applied route, which an older route must not overwrite.
    route_id: u64,
    /// When the lease ends and the proxies stop forwarding. `None` if no lease is needed.
    pub(crate) lease_deadline: Option<Micros>,
    /// When the proxies stop forwarding, unless the event loop runs a turn before.
    liveness_deadline: Micros,
    /// The number of client requests that arrived while the sidecar was frozen.
    pub(crate) queued_requests: u32,
    /// Replies that arrived while the sidecar was frozen, each with the host that sent it.
    pub(crate) queued_replies: Vec<(ClientRequest, usize, RunId, WriteId)>,
    pub(crate) sync_proxy: SyncProxy,
    /// The unanswered orders to the local Redis and to the watched master (see `order_slot`).
    pub(crate) orders: [Option<PendingOrder>; 2],
    /// The number of the newest order or fence.
    pub(crate) order_no: u32,
    /// A value for `min-replicas-to-write` that a Redis has not accepted yet.
    pub(crate) pending_min_replicas: Option<(Target, RunId, u32)>,
    /// Metadata that the local Redis and the watched master have not stored yet.
    pub(crate) pending_metadata: [Option<(RunId, StoredMetadata)>; 2],
    /// The last `Action::ApproveStream`.
    pub(crate) approval: Option<(RunId, Option<ReplId>)>,
    /// The stream of the watched master, and whether that master has its stream user.
    pub(crate) master_fence: Option<(ReplId, bool)>,
    /// The run id of the local Redis when the sidecar last read the metadata from it. A new run id
    /// makes the sidecar read the metadata again.
    known_run: Option<RunId>,
    /// When the sidecar got SIGTERM, or last cancelled its exit.
    pub(crate) stopping_since: Option<Micros>,
    /// When its clients will have left. `None` while the election does not allow an exit.
    pub(crate) exits_at: Option<Micros>,
    /// The epoch in which its clients are held for a switchover, and since when.
    pub(crate) held_since: Option<(Epoch, Micros)>,
    /// The texts of the `SwitchoverStep` events that it reported.
    pub switchover_steps: Vec<String>,
    /// The reason that it reported for its last step-down.
    pub step_down_reason: String,
    /// The successor, if its last leadership has ended in a switchover.
    pub handed_to: Option<NodeId>,
    /// The number of lost bytes that it reported last.
    pub reported_lost_bytes: Option<u64>,
    /// The leadership that it reported last.
    pub(crate) reported_leadership: Option<Leadership>,
    pub sessions: SessionTracker,
    pub(crate) watch: Option<MasterWatch>,
    pub(crate) fence: Option<PendingFence>,
    pub(crate) fence_no: u32,
    local_silent_since: Option<Micros>,
    /// The result of a poll of the local Redis that the election has not got yet.
    polled_state: Option<RedisState>,
    pub observed: ObservedState,
    /// The highest epoch of any of its routes.
    pub(crate) routed_epoch: Epoch,
    /// The epoch in its newest heartbeat.
    pub heartbeat_epoch: Epoch,
    /// The sequence number of its newest heartbeat.
    pub heartbeat_seq: u64,
}

impl Sidecar {
    /// Whether the proxies may forward requests and replies.
    pub(crate) fn can_forward(&self, now: Micros) -> bool {
        !self.frozen && now < self.liveness_deadline && self.has_lease(now)
    }

    /// Whether the sidecar holds a lease, or needs none.
    pub fn has_lease(&self, now: Micros) -> bool {
        self.lease_deadline.is_none_or(|until| now < until)
    }

    pub fn has_pending_order(&self, predicate: impl Fn(&RedisOrder) -> bool) -> bool {
        self.orders.iter().flatten().any(|pending| predicate(&pending.order))
    }
}

/// The connection over which a sidecar watches the master.
pub(crate) struct MasterWatch {
    pub master: Master,
    /// The Redis at the other end, once its run id has been read.
    pub process: Option<ProcessId>,
    silent_since: Option<Micros>,
}

/// What the election said about itself after its last turn.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ObservedState {
    pub role: NodeRole,
    pub epoch: Epoch,
    pub leadership: Option<Leadership>,
}

/// Starting and finding a sidecar.
impl World {
    pub fn start_sidecar(&mut self, host: usize) {
        let machine = &self.hosts[host];
        if machine.sidecar.is_some() || !machine.powered || machine.terminating {
            return;
        }
        let settings = self.settings(host);
        let (me, incarnation) = (settings.me, settings.incarnation);
        let clock_offset = self.rng.between(0, 1 << 40);
        let clocks = Clocks { now: Time(self.now + clock_offset), ..self.clocks(host) };
        let mut ablation = self.config.ablation;
        ablation.no_terms |= self.hosts[host].old_version;
        ablation.ranks_by_term_only |= self.hosts[host].ranks_by_term_only;
        ablation.accepts_any_epoch |= self.hosts[host].accepts_any_epoch;
        let mut election = Election::new(settings, clocks).with_ablation(ablation);
        election.set_problems(self.node_problems(host, false));
        let status = election.status();
        self.hosts[host].sidecar_generation += 1;
        let generation = self.hosts[host].sidecar_generation;
        self.hosts[host].sidecar = Some(Sidecar {
            election,
            generation,
            me,
            incarnation,
            inbox: VecDeque::new(),
            frozen: false,
            wakes_at: None,
            runs_until: 0,
            busy_until: 0,
            tick_at: Micros::MAX,
            clock_offset,
            dial_targets: Vec::new(),
            route: Route::Hold,
            route_no: 0,
            route_id: 0,
            lease_deadline: None,
            liveness_deadline: self.now + LIVENESS_TIMEOUT,
            queued_requests: 0,
            queued_replies: Vec::new(),
            sync_proxy: Default::default(),
            orders: [None, None],
            order_no: 0,
            pending_min_replicas: None,
            pending_metadata: [None, None],
            approval: None,
            master_fence: None,
            known_run: None,
            stopping_since: None,
            exits_at: None,
            held_since: None,
            switchover_steps: Vec::new(),
            step_down_reason: String::new(),
            handed_to: None,
            reported_lost_bytes: None,
            reported_leadership: None,
            sessions: SessionTracker::default(),
            watch: None,
            fence: None,
            fence_no: 0,
            local_silent_since: None,
            polled_state: None,
            observed: ObservedState {
                role: status.role,
                epoch: status.epoch,
                leadership: status.leadership,
            },
            routed_epoch: Epoch(0),
            heartbeat_epoch: Epoch(0),
            heartbeat_seq: 0,
        });
        self.invariants.identities.insert((host, generation), (me, incarnation));
        self.net.record_host_fault(self.now, host);
        self.log(host, || format!("sidecar starts as {me} {:x}", incarnation.0 >> 48));
        let delay = self.rng.between(0, 30 * MS);
        self.schedule_in(delay / 3, SimEvent::PollTimer { host, generation });
        self.schedule_in(delay / 2 + 50, SimEvent::DialRound { host, generation, repeat: true });
        self.schedule_in(delay, SimEvent::Resolve { host, generation, repeat: true });
        self.arm_timer(host);
    }

    fn settings(&mut self, host: usize) -> Settings {
        let old_version = self.hosts[host].old_version;
        Settings {
            me: self.node_id(host),
            incarnation: Incarnation(self.rng.next_u64()),
            version: Version::default(),
            redis: self.redis_addr(host),
            priority: self.hosts[host].priority,
            witness: self.hosts[host].witness,
            fixed_peers: if self.config.fixed_peers { self.node_ids() } else { Vec::new() },
            uses_dns: true,
            heartbeat_interval: Duration::from_millis(200),
            peer_timeout: self.hosts[host].peer_timeout,
            redis_timeout: Duration::from_secs(7),
            election_timeout: Duration::from_millis(250),
            bootstrap_timeout: Duration::from_secs(10),
            last_copy_timeout: Duration::from_secs(60),
            keep_quorum_timeout: Duration::from_secs(70),
            stretch_factor: 1,
            quorum: self.hosts[host].quorum,
            member_name: if old_version {
                String::new()
            } else {
                host_name(self.hosts[host].name_index).into()
            },
            place: Default::default(),
            members: if old_version { Vec::new() } else { self.listed_members(host) },
            min_replicas: self.config.min_replicas,
            sync_replicas: self.hosts[host].sync_replicas,
            sync_preferred: self.config.sync_preferred,
            has_rescue_dir: self.config.rescue,
            has_restore_source: self.config.restores,
            persistence: self.config.persistence.is_some() && !self.hosts[host].witness,
            waits_for_all_volumes: self.hosts[host].waits_for_all_volumes,
            is_standby_site: self.config.standby_site,
            seed: self.rng.next_u64(),
        }
    }

    fn listed_members(&self, host: usize) -> Vec<Member> {
        let witness = |index: usize| self.hosts.get(index).is_some_and(|machine| machine.witness);
        let listed = 0..self.hosts[host].members;
        listed
            .map(|index| Member { name: host_name(index).into(), witness: witness(index) })
            .collect()
    }

    /// The sidecar of this generation, if it is still running.
    pub fn sidecar(&mut self, host: usize, generation: u32) -> Option<&mut Sidecar> {
        self.hosts[host].sidecar.as_mut().filter(|sidecar| sidecar.generation == generation)
    }

    /// The sidecar of a host. Panics if none is running.
    pub fn running_sidecar(&self, host: usize) -> &Sidecar {
        self.hosts[host].sidecar.as_ref().expect("a sidecar runs on this host")
    }
}

/// The event loop: inputs, timers and actions.
impl World {
    /// Passes an input to the election, or queues it if the event loop is frozen or throttled.
    pub fn deliver(&mut self, host: usize, generation: u32, input: Input) {
        self.deliver_all(host, generation, [input]);
    }

    /// Delivers inputs that the driver sends together, without a tick between them.
    fn deliver_all(
        &mut self,
        host: usize,
        generation: u32,
        inputs: impl IntoIterator<Item = Input>,
    ) {
        let (throttled, now) = (self.hosts[host].throttled, self.now);
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let late = throttled && now > sidecar.runs_until;
        if sidecar.frozen || late {
            sidecar.inbox.extend(inputs);
            if !sidecar.frozen {
                self.schedule_late_wake(host, generation);
            }
            return;
        }
        inputs.into_iter().for_each(|input| self.step_election(host, input));
        let backlog = self.cpu_backlog(host);
        if backlog > 0 {
            return self.schedule_turn(host, now + backlog);
        }
        match self.config.input_batch_delay {
            0 => self.arm_timer(host),
            time => self.schedule_in(time, SimEvent::Tick { host, generation }),
        }
    }

    /// Delivers an input after a random delay between half of `max_delay` and `max_delay`.
    pub fn schedule_input(
        &mut self,
        max_delay: Micros,
        host: usize,
        generation: u32,
        input: Input,
    ) {
        let delay = self.rng.between(max_delay / 2, max_delay + 1);
        self.schedule_in(delay, SimEvent::Input { host, generation, input: Box::new(input) });
    }

    /// Sends the request of an operator to a sidecar. Returns the token for
    /// [`World::admin_result`].
    pub fn admin_request(&mut self, host: usize, request: AdminRequest) -> u64 {
        self.protected_write.take_if(|_| matches!(request, AdminRequest::StartWithout(_)));
        let token = self.invariants.admin_requests.len() as u64 + 1;
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return token };
        let (generation, since) = (sidecar.generation, self.now);
        let tracked = TrackedAdminRequest {
            host,
            generation,
            since,
            result: None,
            text: String::new(),
            abandoned: false,
        };
        self.invariants.admin_requests.push(tracked);
        self.log(host, || format!("gets the request {request:?}, token {token}"));
        self.deliver(host, generation, Input::AdminRequest { token, request });
        token
    }

    fn schedule_late_wake(&mut self, host: usize, generation: u32) {
        let delay = self.rng.between(110 * MS, 190 * MS);
        let at = self.now + delay;
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.wakes_at.is_none() {
            sidecar.wakes_at = Some(at);
            self.schedule_at(at, SimEvent::Wake { host, generation });
        }
    }

    /// A frozen or throttled event loop runs again. Like the real loop, it reads all waiting inputs
    /// before it runs its timers, so that it does not take its own delay for the silence of a peer.
    pub(crate) fn handle_wake(&mut self, host: usize, generation: u32) {
        let until = self.now + self.rng.between(20 * MS, 60 * MS);
        let Some(sidecar) = self.sidecar(host, generation).filter(|sidecar| !sidecar.frozen) else {
            return;
        };
        (sidecar.wakes_at, sidecar.runs_until) = (None, until);
        let mut inbox = std::mem::take(&mut sidecar.inbox);
        for input in inbox.drain(..) {
            self.step_election(host, input);
        }
        self.run_due_ticks(host);
        self.arm_timer(host);
    }

    /// Runs the ticks that are due, and schedules an event for the next one.
    fn arm_timer(&mut self, host: usize) {
        let (throttled, now) = (self.hosts[host].throttled, self.now);
        let runs_until = self.hosts[host].sidecar.as_ref().map_or(0, |sidecar| sidecar.runs_until);
        if !throttled || now <= runs_until {
            self.run_due_ticks(host);
        }
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let due = sidecar.election.deadline().0.saturating_sub(sidecar.clock_offset).max(now);
        let generation = sidecar.generation;
        let throttled = throttled && due > runs_until;
        if throttled {
            if sidecar.wakes_at.is_none() {
                let delay = self.rng.between(110 * MS, 190 * MS);
                if let Some(sidecar) = self.sidecar(host, generation) {
                    sidecar.wakes_at = Some(due + delay);
                }
                self.schedule_at(due + delay, SimEvent::Wake { host, generation });
            }
        } else if due < sidecar.tick_at || sidecar.tick_at <= now {
            sidecar.tick_at = due;
            self.schedule_at(due, SimEvent::Tick { host, generation });
        }
    }

    /// Wakes the event loop, so that a change of `Host::throttled` takes effect.
    pub fn rearm_timer(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let generation = sidecar.generation;
        self.handle_wake(host, generation);
    }

    pub(crate) fn handle_tick(&mut self, host: usize, generation: u32) {
        let now = self.now;
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.tick_at == now {
            sidecar.tick_at = Micros::MAX;
        }
        if !sidecar.frozen {
            self.arm_timer(host);
        }
    }

    fn run_due_ticks(&mut self, host: usize) {
        for _ in 0..MAX_TICKS {
            let now = self.now;
            let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
            if sidecar.frozen || sidecar.election.deadline().0 > now + sidecar.clock_offset {
                return;
            }
            self.step_election(host, Input::Tick);
        }
        self.record_violation("INV-33", host, || format!("{MAX_TICKS} ticks in one moment"));
    }

    /// Passes one input to the election, checks the result and executes the actions.
    fn step_election(&mut self, host: usize, input: Input) {
        let clocks = self.clocks(host);
        let mut actions = std::mem::take(&mut self.actions);
        // Other inputs only record facts. The election decides in ticks.
        let is_tick = input == Input::Tick;
        let started = self.start_cpu_clock();
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.election.handle(clocks, input, &mut actions);
            let events = sidecar.election.take_events();
            self.charge_cpu_time(host, started);
            self.record_events(host, events);
        }
        if is_tick {
            self.observe_election(host);
            self.check_master_reported(host);
        }
        self.trace.record(self.now, host, &actions);
        let backlog = self.cpu_backlog(host);
        if backlog > 0 && !actions.is_empty() {
            let (generation, actions) =
                (self.running_sidecar(host).generation, std::mem::take(&mut actions));
            self.schedule_in(backlog, SimEvent::Actions { host, generation, actions });
        }
        for action in actions.drain(..) {
            self.execute_action(host, action);
        }
        self.actions = actions;
        let now = self.now;
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut().filter(|_| is_tick) {
            // The deadline is renewed only after the actions. So an event loop that was frozen has
            // replaced its old route before the proxies may forward again.
            sidecar.liveness_deadline = now + LIVENESS_TIMEOUT;
        }
    }

    pub(crate) fn start_cpu_clock(&self) -> Option<Instant> {
        self.config.charges_cpu_time.then(Instant::now)
    }

    /// Keeps the sidecar's CPU busy, in virtual time, for the real time since `started`. Its next
    /// turn and its actions wait for the CPU.
    pub(crate) fn charge_cpu_time(&mut self, host: usize, started: Option<Instant>) {
        let Some(used) = started.map(|started| started.elapsed()) else { return };
        self.cpu_time += used;
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.busy_until =
                sidecar.busy_until.max(self.now) + used.as_nanos().div_ceil(1_000) as Micros;
        }
    }

    /// For how long the sidecar's CPU is still busy. Always 0 unless CPU time is charged.
    fn cpu_backlog(&self, host: usize) -> Micros {
        self.hosts[host]
            .sidecar
            .as_ref()
            .map_or(0, |sidecar| sidecar.busy_until.saturating_sub(self.now))
    }

    /// Schedules a turn for a busy sidecar, unless an earlier one is scheduled. One turn serves all
    /// inputs that have arrived by then, as in a real sidecar: with a turn for each input, a large
    /// hive would fall further and further behind.
    fn schedule_turn(&mut self, host: usize, at: Micros) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if at < sidecar.tick_at {
            sidecar.tick_at = at;
            let generation = sidecar.generation;
            self.schedule_at(at, SimEvent::Tick { host, generation });
        }
    }

    /// Executes the actions of a turn that had to wait for the CPU.
    pub(crate) fn execute_late_actions(
        &mut self,
        host: usize,
        generation: u32,
        actions: Vec<Action>,
    ) {
        if self.sidecar(host, generation).is_some() {
            actions.into_iter().for_each(|action| self.execute_action(host, action));
        }
    }

    fn execute_action(&mut self, host: usize, action: Action) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let generation = sidecar.generation;
        match action {
            Action::Broadcast(frame) => self.broadcast(host, frame),
            Action::Send { to, frame } => self.send(host, to, frame),
            Action::Dial(dial_targets) => {
                sidecar.dial_targets = dial_targets;
                self.schedule_in(100, SimEvent::DialRound { host, generation, repeat: false });
            }
            Action::Resolve => {
                let delay = self.rng.between(MS, 5 * MS);
                self.schedule_in(delay, SimEvent::Resolve { host, generation, repeat: false });
            }
            Action::Route { id, route, move_policy } => {
                self.check_route(host, &route);
                self.check_moved_sessions(host, &route, move_policy);
                self.set_reply_route(host, id, route.clone(), move_policy);
                let delay = self.rng.between(50, 2 * MS);
                self.schedule_in(delay, SimEvent::RouteConfirmed { host, generation, id, route });
            }
            Action::Redis { id, target, run_id, order } => {
                self.send_order(host, id, target, run_id, order)
            }
            Action::Watch(master) => {
                let same = sidecar.watch.as_ref().map(|watch| watch.master) == master;
                if !same {
                    sidecar.watch = master.map(|master| MasterWatch {
                        master,
                        process: None,
                        silent_since: None,
                    });
                    self.schedule_in(400, SimEvent::Poll { host, generation });
                }
            }
            Action::Fence { master, to } => self.send_fence(host, master, to),
            Action::EndFullSyncs => self.end_full_syncs(host),
            Action::ShutDownIfBusy => {
                if self.hosts[host].redis.is_busy(self.now) && !self.hosts[host].redis.frozen {
                    self.crash_redis(host);
                }
            }
            Action::LiftFence => sidecar.fence = None,
            Action::Probe(addr) => {
                *self.invariants.probes.entry((host, addr)).or_default() += 1;
                // A probe connects, logs in and sends `INFO`, so it crosses the network several
                // times.
                let delay = self.rng.between(300, 2 * MS) + 3 * self.net.extra_latency;
                self.schedule_in(
                    delay,
                    SimEvent::ProbeDone { host, generation, addr, waited: false },
                );
            }
            Action::SetMinReplicas { target, run_id, replicas } => {
                sidecar.pending_min_replicas = Some((target, run_id, replicas));
                let delay = self.rng.between(100, MS);
                self.schedule_in(delay, SimEvent::ApplySettings { host, generation });
            }
            Action::StoreMetadata { target, run_id, metadata } => {
                sidecar.pending_metadata[order_slot(target)] = Some((run_id, metadata));
                self.schedule_in(500, SimEvent::ApplySettings { host, generation });
            }
            Action::ApproveStream { run_id, stream } => sidecar.approval = Some((run_id, stream)),
            Action::CheckSidecar { addr, node } => {
                let delay = self.rng.between(200, 2 * MS);
                self.schedule_in(delay, SimEvent::CheckSidecar { host, generation, addr, node });
            }
            Action::Lease(until) => {
                self.set_lease(host, until);
                self.release_replies(host);
            }
            Action::AwaitCopies(master) => self.await_copies(host, master),
            Action::MarkerConfirmed(number) => self.confirm_marker(host, number),
            Action::AdminResponse { token, result, message } => {
                self.handle_admin_response(host, token, result, &message)
            }
            Action::Volume { id, run_id, order } => self.send_volume_order(host, id, run_id, order),
            Action::Exit => self.start_drain(host),
            Action::CancelExit => self.cancel_drain(host),
        }
    }

    /// Gives the proxies a new lease. It takes effect at once, unlike a route.
    fn set_lease(&mut self, host: usize, until: Option<Time>) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        // Leases use the boot-time clock, which is virtual time on every host and never stops.
        sidecar.lease_deadline = until.map(|until| until.0);
        self.check_leased_route(host);
    }

    /// All proxy threads have applied a route, and confirm that to the election.
    pub(crate) fn confirm_route(&mut self, host: usize, generation: u32, id: u64, route: Route) {
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.frozen {
            self.schedule_in(10 * MS, SimEvent::RouteConfirmed { host, generation, id, route });
            return;
        }
        // Clients stay connected as long as the master stays, even if the epoch changes. A route
        // that is replaced before all threads have applied it disconnects them too.
        let is_replaced = id < sidecar.route_id;
        let closes = route_run_id(&sidecar.route) != route_run_id(&route);
        sidecar.route_no += u32::from(closes && (!is_replaced || route == Route::Hold));
        if is_replaced {
            return;
        }
        sidecar.route = route;
        sidecar.route_id = id;
        self.handle_route_change(host);
        self.release_replies(host);
        self.deliver(host, generation, Input::RouteConfirmed { id });
    }

    pub(crate) fn handle_resolve(&mut self, host: usize, generation: u32, repeat: bool) {
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let me = sidecar.me;
        let answer = self.dns.resolve(self.now, host, me);
        self.deliver(host, generation, answer);
        if repeat {
            self.schedule_in(1_000 * MS, SimEvent::Resolve { host, generation, repeat });
        }
    }
}

/// Reading the state of Redis servers.
impl World {
    pub(crate) fn handle_poll_timer(&mut self, host: usize, generation: u32) {
        if self.sidecar(host, generation).is_some() {
            self.poll_redis(host, generation);
            self.schedule_in(POLL_INTERVAL, SimEvent::PollTimer { host, generation });
        }
    }

    /// Passes the result of the last poll to the election, unless that has happened already.
    pub(crate) fn deliver_poll(&mut self, host: usize, generation: u32) {
        let sidecar = self.sidecar(host, generation);
        if let Some(state) = sidecar.and_then(|sidecar| sidecar.polled_state.take()) {
            let fault = state.info().and(self.unreadable_master(host));
            let fault = fault.map(|_| Input::ReplicationFault(ReplicationFault::FailingFullSyncs));
            self.deliver_all(host, generation, [Input::LocalRedis(state)].into_iter().chain(fault));
        }
    }

    /// Reads `INFO` from the local Redis and from the watched master, and retries pending settings.
    pub(crate) fn poll_redis(&mut self, host: usize, generation: u32) {
        let Some(sidecar) = self.sidecar(host, generation).filter(|it| !it.frozen) else { return };
        // A throttled sidecar polls when it runs again, after the inputs that wait in its inbox.
        if !sidecar.inbox.is_empty() {
            return self.schedule_in(10 * MS, SimEvent::Poll { host, generation });
        }
        // Polls and orders share one connection, so a poll does not overtake the reply to an order.
        if sidecar.orders[order_slot(Target::Local)].as_ref().is_some_and(|it| it.is_answered) {
            return self.schedule_in(MS, SimEvent::Poll { host, generation });
        }
        let watched = sidecar.watch.as_ref().map(|watch| watch.master.addr);
        if sidecar.pending_min_replicas.is_some()
            || sidecar.pending_metadata.iter().any(Option::is_some)
        {
            self.schedule_in(300, SimEvent::ApplySettings { host, generation });
        }
        let now = self.now;
        if !self.hosts[host].witness {
            let local = self.probe(host, self.redis_addr(host));
            self.read_metadata_of_new_run(host, generation, local);
            if local.info().is_some() {
                self.refresh_fence(host, host);
            }
            let Some(sidecar) = self.sidecar(host, generation) else { return };
            if let Some(state) = debounce_silence(local, &mut sidecar.local_silent_since, now) {
                sidecar.polled_state = Some(state);
                let delay = self.rng.between(150, 301);
                self.schedule_in(delay, SimEvent::PollReply { host, generation });
            }
        }
        let Some(addr) = watched else { return };
        let state = self.probe(host, addr);
        let process =
            self.host_at(addr.ip).map(|process| (process, self.hosts[process].redis.generation));
        if let Some((master, _)) = state.info().and(process) {
            self.read_master_fence(host, master);
        }
        if self.running_sidecar(host).watch.as_ref().is_some_and(|watch| watch.process != process) {
            self.deliver_metadata(host, generation, state, false);
        }
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let Some(watch) = sidecar.watch.as_mut() else { return };
        match state {
            RedisState::Up(_) => watch.process = process,
            RedisState::Gone | RedisState::Unusable => watch.process = None,
            RedisState::Busy | RedisState::Silent => {}
        }
        if let Some(state) = debounce_silence(state, &mut watch.silent_since, now) {
            self.schedule_input(500, host, generation, Input::WatchedMaster { addr, state });
        }
    }

    /// Makes the sidecar of this host, and all sidecars that watch its Redis, poll within
    /// `max_delay`. Real sidecars notice a change this soon because a connection closes or because
    /// they poll faster.
    pub(crate) fn notify_redis_change(&mut self, host: usize, max_delay: Micros) {
        let generation = self.hosts[host].redis.generation;
        for other in 0..self.hosts.len() {
            let Some(sidecar) = self.hosts[other].sidecar.as_ref() else { continue };
            let watches =
                sidecar.watch.as_ref().and_then(|watch| watch.process) == Some((host, generation));
            if other == host || (watches && self.net.can_reach_redis(other, host)) {
                let generation = sidecar.generation;
                let delay = self.rng.between(100, max_delay.max(200));
                self.schedule_in(delay, SimEvent::Poll { host: other, generation });
            }
        }
    }

    /// The state that a sidecar on `host` finds if it sends `INFO` to this address.
    pub fn probe(&self, host: usize, addr: RedisAddr) -> RedisState {
        let Some(server) = self.host_at(addr.ip) else { return RedisState::Silent };
        let machine = &self.hosts[server];
        match self.net.redis_path(host, server) {
            PathState::Refused => return RedisState::Gone,
            PathState::Dropped | PathState::NoRoute => return RedisState::Silent,
            PathState::Open => {}
        }
        let redis = &machine.redis;
        if !redis.alive {
            RedisState::Gone
        } else if redis.frozen {
            RedisState::Silent
        } else if machine.foreign == Some(ForeignRedis::Rejects) {
            RedisState::Unusable
        } else if redis.is_busy(self.now) {
            RedisState::Busy
        } else {
            RedisState::Up(redis.replication_info(self.now, self.replica_count(server)))
        }
    }

    /// Delivers the result of `Action::Probe`. A probe that gets no answer first waits for its
    /// timeout, unless the network reports that there is no route.
    pub(crate) fn finish_probe(
        &mut self,
        host: usize,
        generation: u32,
        addr: RedisAddr,
        waited: bool,
    ) {
        let state = self.probe(host, addr);
        let path = self.host_at(addr.ip).map(|server| self.net.redis_path(host, server));
        let waited = waited || path == Some(PathState::NoRoute);
        if state == RedisState::Silent && !waited {
            self.schedule_in(
                SILENCE_TIMEOUT,
                SimEvent::ProbeDone { host, generation, addr, waited: true },
            );
        } else {
            self.deliver_metadata(host, generation, state, false);
            let answer = Input::ProbeResult { addr, state };
            match self.net.extra_latency {
                0 => self.deliver(host, generation, answer),
                extra_latency => self.schedule_in(
                    extra_latency,
                    SimEvent::Input { host, generation, input: Box::new(answer) },
                ),
            }
        }
    }

    /// Reads the stored metadata of a local Redis that this sidecar sees for the first time. The
    /// election needs the stored term before it reports the copy.
    fn read_metadata_of_new_run(&mut self, host: usize, generation: u32, state: RedisState) {
        let RedisState::Up(info) = state else { return };
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.known_run.replace(info.run_id) != Some(info.run_id) {
            self.read_record(host, generation, info.run_id);
            self.deliver_metadata(host, generation, state, true);
        }
    }

    fn deliver_metadata(
        &mut self,
        host: usize,
        generation: u32,
        state: RedisState,
        is_local: bool,
    ) {
        let RedisState::Up(info) = state else { return };
        if !is_local && info.role != RedisRole::Master {
            return;
        }
        let run_id = info.run_id;
        let redis =
            self.hosts.iter().map(|machine| &machine.redis).find(|redis| redis.run_id == run_id);
        let metadata = redis.and_then(|redis| redis.metadata);
        self.deliver(host, generation, Input::MetadataRead { run_id, metadata, is_local });
    }

    /// Executes `Action::CheckSidecar`: looks in `CLIENT LIST` of the watched master for a
    /// connection of the sidecar `node`.
    pub(crate) fn check_for_sidecar(
        &mut self,
        host: usize,
        generation: u32,
        addr: RedisAddr,
        node: NodeId,
    ) {
        let Some(sidecar) = self.sidecar(host, generation).filter(|sidecar| !sidecar.frozen) else {
            return;
        };
        let watch = sidecar.watch.as_ref().filter(|watch| watch.master.addr == addr);
        let Some((server, server_generation)) = watch.and_then(|watch| watch.process) else {
            return;
        };
        let redis = &self.hosts[server].redis;
        let is_serving = redis.is_serving(self.now) && redis.generation == server_generation;
        if !is_serving || !self.net.can_reach_redis(host, server) {
            return;
        }
        let run_id = redis.run_id;
        // A frozen sidecar keeps its connections. A killed one has none.
        let connected = |other: &usize| {
            let sidecar = self.hosts[*other].sidecar.as_ref().filter(|sidecar| sidecar.me == node);
            sidecar.is_some_and(|sidecar| {
                let watches = sidecar.watch.as_ref().and_then(|watch| watch.process)
                    == Some((server, server_generation));
                *other == server || watches
            })
        };
        let has_sidecar = (0..self.hosts.len()).any(|other| connected(&other));
        self.schedule_input(
            500,
            host,
            generation,
            Input::SidecarChecked { addr, run_id, node, has_sidecar },
        );
    }
}

fn route_run_id(route: &Route) -> Option<RunId> {
    match route {
        Route::Forward { run_id, .. } | Route::HoldAtMaster { run_id, .. } => Some(*run_id),
        Route::Hold | Route::Refuse { .. } => None,
    }
}

/// Returns the state to report. Silence is only reported once it has lasted `SILENCE_TIMEOUT`.
fn debounce_silence(
    state: RedisState,
    silent_since: &mut Option<Micros>,
    now: Micros,
) -> Option<RedisState> {
    if state != RedisState::Silent {
        *silent_since = None;
        return Some(state);
    }
    let since = *silent_since.get_or_insert(now);
    (now - since >= SILENCE_TIMEOUT).then_some(state)
}
