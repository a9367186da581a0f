//! The duties of the driver: hand inputs in, execute actions, poll Redis, tick.

use hive_election::{Action, DialResult, Input, NodeId, RedisAddr, RedisRole, RedisState, Route};

use crate::clients::LIVENESS_TIMEOUT;
use crate::hive::{MasterWatch, PendingFence, Sidecar};
use crate::hosts::ForeignRedis;
use crate::network::PathState;
use crate::orders::order_slot;
use crate::redis::ReplicaLink;
use crate::world::{MS, Micros, SimEvent, World};

const HEARTBEAT_INTERVAL: Micros = 200 * MS;
/// A Redis that has not answered for this long is reported as silent.
pub const SILENCE_TIMEOUT: Micros = 250 * MS;
/// A core that wants more ticks than this at one moment never sleeps again.
const MAX_TICKS: u32 = 64;

impl World {
    /// An input for a hive: handled now, or when its loop runs again.
    pub fn deliver(&mut self, host: usize, generation: u32, input: Input) {
        let (throttled, now) = (self.hosts[host].throttled, self.now);
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let late = throttled && now > sidecar.runs_until;
        if sidecar.frozen || late {
            sidecar.inbox.push_back(input);
            if !sidecar.frozen {
                self.schedule_late_wake(host, generation);
            }
            return;
        }
        self.step_election(host, input);
        match self.config.input_batch_delay {
            0 => self.arm_timer(host),
            time => self.schedule_in(time, SimEvent::Tick { host, generation }),
        }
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

    /// The loop runs again: all that waits is read before the timer is judged.
    pub fn handle_wake(&mut self, host: usize, generation: u32) {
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

    /// Ticks that are due now, then an alarm for the next one.
    pub fn arm_timer(&mut self, host: usize) {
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
            // The loop asks for `due` and gets it late.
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

    /// The loop is no longer throttled, or throttled from now on.
    pub fn rearm_timer(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let generation = sidecar.generation;
        self.handle_wake(host, generation);
    }

    pub fn handle_tick(&mut self, host: usize, generation: u32) {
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

    fn step_election(&mut self, host: usize, input: Input) {
        let clocks = self.clocks(host);
        let mut actions = std::mem::take(&mut self.actions);
        // Inputs only record facts: nothing is to be seen before the tick.
        let is_tick = input == Input::Tick;
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.election.handle(clocks, input, &mut actions);
            let events = sidecar.election.take_events();
            self.record_events(host, events);
        }
        if is_tick {
            self.observe_election(host);
            self.check_master_reported(host);
        }
        self.trace.record(self.now, host, &actions);
        for action in actions.drain(..) {
            self.execute_action(host, action);
        }
        self.actions = actions;
        let now = self.now;
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut().filter(|_| is_tick) {
            // After the actions: a loop that slept has replaced its route before anything moves again.
            sidecar.liveness_deadline = now + LIVENESS_TIMEOUT;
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
                self.schedule_in(
                    100,
                    SimEvent::DialRound { host, generation: generation | EXTRA_DIAL_ROUND },
                );
            }
            Action::Resolve => {
                let delay = self.rng.between(MS, 5 * MS);
                self.schedule_in(delay, SimEvent::Resolve { host, generation, repeat: false });
            }
            Action::Route { id, route, move_policy } => {
                self.check_route(host, &route);
                self.check_moved_sessions(host, &route, move_policy);
                let delay = self.rng.between(50, 2 * MS);
                self.schedule_in(delay, SimEvent::RouteConfirmed { host, generation, id, route });
            }
            Action::Redis { id, target: at, run_id, order } => {
                self.send_order(host, id, at, run_id, order)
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
            Action::LiftFence => sidecar.fence = None,
            Action::Probe(addr) => {
                *self.invariants.probes.entry((host, addr)).or_default() += 1;
                // It connects first, and then logs in and asks.
                let delay = self.rng.between(300, 2 * MS) + 3 * self.net.extra_latency;
                self.schedule_in(
                    delay,
                    SimEvent::ProbeDone { host, generation, addr, waited: false },
                );
            }
            Action::SetMinReplicas { target: at, run_id, replicas } => {
                sidecar.pending_min_replicas = Some((at, run_id, replicas));
                let delay = self.rng.between(100, MS);
                self.schedule_in(delay, SimEvent::ApplySettings { host, generation });
            }
            Action::StoreMetadata { target: at, run_id, metadata } => {
                sidecar.pending_metadata[order_slot(at)] = Some((run_id, metadata));
                self.schedule_in(500, SimEvent::ApplySettings { host, generation });
            }
            Action::CheckSidecar { addr, node } => {
                let delay = self.rng.between(200, 2 * MS);
                self.schedule_in(delay, SimEvent::CheckSidecar { host, generation, addr, node });
            }
            Action::Lease(until) => self.set_lease(host, until),
            Action::AwaitCopies(master) => self.await_copies(host, master),
            Action::MarkerConfirmed(number) => self.release_confirmed(host, number),
            Action::AdminResponse { token, result, message: text } => {
                self.handle_admin_response(host, token, result, &text)
            }
            Action::Exit => self.start_drain(host),
            Action::CancelExit => self.cancel_drain(host),
        }
    }

    fn send_fence(&mut self, host: usize, master: hive_election::Master, to: RedisAddr) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let watch = sidecar.watch.as_ref().filter(|watch| watch.master.run_id == master.run_id);
        let Some(process) = watch.and_then(|watch| watch.process) else { return };
        if self.hosts[process.0].redis.run_id != master.run_id {
            return;
        }
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.order_no += 1;
            sidecar.fence = Some(PendingFence { to, process });
            let (generation, order_no) = (sidecar.generation, sidecar.order_no);
            sidecar.fence_no = order_no;
            self.schedule_in(300, SimEvent::Fence { host, generation, order_no });
        }
    }

    /// A route that all proxy threads took over.
    pub fn confirm_route(&mut self, host: usize, generation: u32, id: u64, route: Route) {
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.frozen {
            self.schedule_in(10 * MS, SimEvent::RouteConfirmed { host, generation, id, route });
            return;
        }
        if id < sidecar.route_id {
            return;
        }
        // A connection stays where it is as long as the master does; only its epoch moves on.
        if route_run_id(&sidecar.route) != route_run_id(&route) {
            sidecar.route_no += 1;
        }
        sidecar.route = route;
        sidecar.route_id = id;
        self.handle_route_change(host);
        self.deliver(host, generation, Input::RouteConfirmed { id });
    }

    pub fn handle_heartbeat(&mut self, host: usize, generation: u32) {
        if self.sidecar(host, generation).is_some() {
            self.poll_redis(host, generation);
            self.schedule_in(HEARTBEAT_INTERVAL, SimEvent::Heartbeat { host, generation });
        }
    }

    /// One look at the local Redis and at the watched master.
    pub fn poll_redis(&mut self, host: usize, generation: u32) {
        // A late loop sends its next question after it has read the last answer.
        let is_running = |sidecar: &&mut Sidecar| !sidecar.frozen && sidecar.inbox.is_empty();
        let Some(sidecar) = self.sidecar(host, generation).filter(is_running) else { return };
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
            let Some(sidecar) = self.sidecar(host, generation) else { return };
            if let Some(state) = debounce_silence(local, &mut sidecar.local_silent_since, now) {
                self.schedule_input(300, host, generation, Input::LocalRedis(state));
            }
        }
        let Some(addr) = watched else { return };
        let state = self.probe(host, addr);
        let process =
            self.host_at(addr.ip).map(|process| (process, self.hosts[process].redis.generation));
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

    /// What an `INFO` from one host to a Redis address yields.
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

    pub fn replica_count(&self, master: usize) -> u32 {
        let from = (master, self.hosts[master].redis.generation);
        let attached = self.hosts.iter().filter(|host| host.redis.alive);
        attached.filter(|host| host.redis.link == ReplicaLink::Up { from }).count() as u32
    }

    pub fn finish_probe(&mut self, host: usize, generation: u32, addr: RedisAddr, waited: bool) {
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

    /// What a newly met run of the local Redis keeps is read first.
    fn read_metadata_of_new_run(&mut self, host: usize, generation: u32, state: RedisState) {
        let RedisState::Up(info) = state else { return };
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.known_run.replace(info.run_id) != Some(info.run_id) {
            self.deliver_metadata(host, generation, state, true);
        }
    }

    fn deliver_metadata(&mut self, host: usize, generation: u32, state: RedisState, own: bool) {
        let RedisState::Up(info) = state else { return };
        if !own && info.role != RedisRole::Master {
            return;
        }
        let run_id = info.run_id;
        let redis = self.hosts.iter().map(|machine| &machine.redis).find(|it| it.run_id == run_id);
        let metadata = redis.and_then(|redis| redis.metadata);
        self.deliver(host, generation, Input::MetadataRead { run_id, metadata, is_local: own });
    }

    pub fn handle_resolve(&mut self, host: usize, generation: u32, repeat: bool) {
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let me = sidecar.me;
        let answer = self.dns.resolve(self.now, host, me);
        self.deliver(host, generation, answer);
        if repeat {
            self.schedule_in(1_000 * MS, SimEvent::Resolve { host, generation, repeat });
        }
    }

    /// Schedules an input within about `within`.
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

    pub fn deliver_dial_result(
        &mut self,
        host: usize,
        generation: u32,
        addr: NodeId,
        outcome: DialResult,
    ) {
        self.deliver(host, generation, Input::DialResult { addr, result: outcome });
    }

    /// The hive on a host, for tests that know it runs.
    pub fn running_sidecar(&self, host: usize) -> &Sidecar {
        self.hosts[host].sidecar.as_ref().expect("the test started this hive")
    }
}

/// Marks a dial round that is not the regular one.
pub const EXTRA_DIAL_ROUND: u32 = 1 << 31;

/// The run a route leads to.
fn route_run_id(route: &Route) -> Option<hive_election::RunId> {
    match route {
        Route::Forward { run_id, .. } | Route::Held { run_id, .. } => Some(*run_id),
        Route::Hold | Route::Refuse { .. } => None,
    }
}

/// A Redis is called silent only after a while; until then nothing is said.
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
