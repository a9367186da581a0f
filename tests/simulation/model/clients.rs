//! Clients, and the proxies through which they write and read.
//!
//! A request travels to the Redis that the route of its sidecar names, is executed or waits there,
//! and its reply travels back. A proxy forwards nothing in either direction while its sidecar is
//! frozen, its event loop is stalled, or its lease has ended. With `--sync-replicas` a reply also
//! waits in the proxy until replicas have confirmed a marker that was sent behind the write.

use hive_election::{Epoch, Input, Marker, Master, RedisOrder, Route, RunId};

use crate::history::{Dataset, WriteId};
use crate::redis::{QueuedCommand, ReplicaLink};
use crate::world::{MS, Micros, ProcessId, SEC, SimEvent, World};

/// Once a frozen Redis has this many commands queued, it drops further client requests. A longer
/// queue would test nothing new.
const MAX_QUEUED_COMMANDS: usize = 8;

/// A frozen sidecar queues at most this many client requests. A longer queue would test nothing
/// new.
const MAX_QUEUED_REQUESTS: u32 = 2;

/// With `SimConfig::deletes`, a third of the writes each delete this many keys. The other writes
/// each set one key, so the number of keys stays about the same.
const KEYS_PER_DELETE: u32 = 2;

/// Clients delete nothing from a data set this small, because the election does not protect a copy
/// without keys.
const MIN_KEYS: u64 = 5;

/// How often TCP resends data over a cut path.
const RETRANSMIT_INTERVAL: Micros = 100 * MS;

/// How often a proxy sends another marker while replies are waiting.
const MARKER_RESEND_INTERVAL: Micros = 20 * MS;

/// While no marker is confirmed, that interval doubles this often, as it does in a real proxy.
const MAX_RESEND_DOUBLINGS: u32 = 2;

/// Up to this many waiting replies get a marker each at once. Further ones wait for the next resend.
const MAX_MARKERS_UNDER_WAY: usize = 4;

/// How often a marker is retried while a Redis or a sidecar cannot process it.
const MARKER_RETRY_DELAY: Micros = 10 * MS;

/// A marker that a node has not read after this time is lost.
const MAX_MARKER_WAIT: Micros = 4 * SEC;

/// What all clients together have experienced.
#[derive(Debug, Default)]
pub struct ClientStats {
    /// Requests that a proxy forwarded, and that failed.
    pub errors: u64,
    /// The errors that `min-replicas-to-write` caused.
    pub refused: u64,
    /// Requests that a proxy did not forward, for lack of an open route.
    pub held: u64,
    /// The longest time in which no client got a successful reply.
    pub longest_gap: u64,
    last_ack_at: u64,
    /// The newest write that was acknowledged to a client, or that a client has read.
    newest_known: Option<WriteId>,
}

/// A client's request in flight. It names the sidecar that forwarded it, and the `route_no` that
/// the sidecar had then. If the sidecar has restarted or its `route_no` has changed, the client's
/// connection counts as closed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ClientRequest {
    pub host: usize,
    pub generation: u32,
    pub route_no: u32,
    pub kind: RequestKind,
    /// The marker that the proxy has sent directly behind the request, on the same connection.
    trailing: Option<Marker>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RequestKind {
    Write,
    /// `known` is the newest write that any client knew of when the read was sent.
    Read {
        known: Option<WriteId>,
    },
}

/// What a proxy does with a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GateState {
    Open,
    /// The reply waits: the sidecar is frozen, its event loop is stalled, or its lease has ended.
    Closed,
    /// The reply is dropped, because the client's connection is closed.
    Disconnected,
}

/// Requests and replies.
impl World {
    /// Starts a client that keeps writing through the proxy of this host.
    pub fn start_writer(&mut self, host: usize) {
        if !self.hosts[host].has_writer {
            self.hosts[host].has_writer = true;
            self.schedule_in(self.config.write_interval / 2, SimEvent::ClientTick { host });
        }
    }

    /// Starts a client on every host of the hive.
    pub fn start_writers(&mut self) {
        self.own_hosts().into_iter().for_each(|host| self.start_writer(host));
        self.clients.last_ack_at = self.now;
    }

    pub fn stop_writers(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.has_writer = false);
    }

    pub(crate) fn handle_client_tick(&mut self, host: usize) {
        if !self.hosts[host].has_writer {
            return;
        }
        let next =
            self.rng.between(self.config.write_interval / 2, self.config.write_interval * 3 / 2);
        self.schedule_in(next, SimEvent::ClientTick { host });
        self.try_write(host);
        if self.config.sync_reads {
            self.try_read(host);
        }
    }

    /// Sends one write through the proxy of this host.
    pub fn try_write(&mut self, host: usize) {
        self.try_request(host, RequestKind::Write);
    }

    fn try_read(&mut self, host: usize) {
        self.try_request(host, RequestKind::Read { known: self.clients.newest_known });
    }

    /// Sends one request through the proxy of this host. A request that finds no open route is only
    /// counted, and is not sent later.
    fn try_request(&mut self, host: usize, kind: RequestKind) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if sidecar.frozen {
            // The kernel accepts the request, and the proxy reads it when the sidecar wakes.
            sidecar.queued_requests = (sidecar.queued_requests + 1).min(MAX_QUEUED_REQUESTS);
            return;
        }
        let mut request = ClientRequest {
            host,
            generation: sidecar.generation,
            route_no: sidecar.route_no,
            kind,
            trailing: None,
        };
        let (open, route) = (sidecar.can_forward(now), sidecar.route.clone());
        match route {
            Route::Forward { master, run_id, .. } if open => {
                let server = self
                    .host_at(master.ip)
                    .filter(|server| self.net.can_reach_redis(host, *server));
                let target = server.filter(|server| self.hosts[*server].redis.run_id == run_id);
                let Some(server) = target else {
                    self.clients.errors += 1;
                    return;
                };
                request.trailing = self.trailing_marker(host, run_id);
                let (delay, generation) =
                    (self.net.delay(&mut self.rng), self.hosts[server].redis.generation);
                self.schedule_in(
                    delay,
                    SimEvent::Request { request, server, generation, delayed: false },
                );
            }
            _ => self.clients.held += 1,
        }
    }

    /// A request arrives at its Redis. `delayed` says that it has already waited for a slow
    /// command.
    pub(crate) fn handle_request(
        &mut self,
        request: ClientRequest,
        server: usize,
        generation: u32,
        delayed: bool,
    ) {
        let slow = self.hosts[server].command_delay;
        let redis = &mut self.hosts[server].redis;
        if !redis.alive || redis.generation != generation {
            self.clients.errors += 1;
        } else if !self.net.can_reach_redis(request.host, server) {
            if self.is_connected(request) {
                self.schedule_in(
                    RETRANSMIT_INTERVAL,
                    SimEvent::Request { request, server, generation, delayed },
                );
            }
        } else if redis.frozen {
            if redis.queued.len() < MAX_QUEUED_COMMANDS {
                redis.queued.push(QueuedCommand::Request(request));
            }
        } else if slow > 0 && !delayed && self.rng.chance(1, 3) {
            let duration = self.rng.between(0, slow);
            self.schedule_in(
                duration,
                SimEvent::Request { request, server, generation, delayed: true },
            );
        } else {
            self.execute_request(request, server);
        }
    }

    /// Whether the client that sent this request still has its connection.
    fn is_connected(&mut self, request: ClientRequest) -> bool {
        self.sidecar(request.host, request.generation)
            .is_some_and(|sidecar| sidecar.route_no == request.route_no)
    }

    pub(crate) fn execute_request(&mut self, request: ClientRequest, server: usize) {
        let redis = &mut self.hosts[server].redis;
        if request.kind == RequestKind::Write && redis.paused_until > self.now {
            return redis.paused_requests.push(request);
        }
        // Redis also publishes the marker if it refuses the request. Other commands may come in
        // between, because Redis may read the two in separate parts.
        if let Some(marker) = request.trailing {
            let (host, generation, delay) =
                (request.host, redis.generation, self.rng.between(1, 50));
            self.schedule_in(delay, SimEvent::ExecuteMarker { host, server, generation, marker });
        }
        match request.kind {
            RequestKind::Write => self.execute_write(request, server),
            RequestKind::Read { .. } => self.execute_read(request, server),
        }
    }

    fn execute_write(&mut self, request: ClientRequest, server: usize) {
        let now = self.now;
        let foreign = self.hosts[server].foreign.is_some();
        let attached = self.replica_count(server);
        let redis = &mut self.hosts[server].redis;
        let attached = attached.min(redis.good_replicas);
        let too_few_replicas = attached < redis.min_replicas;
        self.clients.refused += u64::from(too_few_replicas && redis.is_master());
        if foreign || !redis.is_serving(now) || !redis.is_master() || too_few_replicas {
            self.clients.errors += 1;
            return;
        }
        if self.exits_on_full_disk(server) {
            self.clients.errors += 1;
            return;
        }
        let redis = &mut self.hosts[server].redis;
        let run_id = redis.run_id;
        let can_delete = redis.data.keys() > MIN_KEYS;
        let deletes = self.config.deletes && can_delete && self.rng.chance(1, 3);
        let write = match deletes {
            true => self.history.delete(&mut redis.data, KEYS_PER_DELETE),
            false => self.history.write(&mut redis.data),
        };
        redis.advance_offset(self.rng.between(40, 400));
        self.send_stream_to_all(server);
        let delay = self.net.delay(&mut self.rng);
        self.schedule_in(delay, SimEvent::Reply { request, from: server, run_id, write });
    }

    /// Executes a read, which neither paused writes nor the role of the Redis prevent. The reply
    /// names the newest write that the read saw.
    fn execute_read(&mut self, request: ClientRequest, server: usize) {
        let machine = &self.hosts[server];
        let is_serving = machine.foreign.is_none() && machine.redis.is_serving(self.now);
        let (run_id, data) = (machine.redis.run_id, machine.redis.data);
        let Some(write) = self.history.newest_write(data).filter(|_| is_serving) else {
            self.clients.errors += 1;
            return;
        };
        let delay = self.net.delay(&mut self.rng);
        self.schedule_in(delay, SimEvent::Reply { request, from: server, run_id, write });
    }

    /// A person promotes the Redis of this host, and a client of that Redis writes `bytes` there.
    pub fn promote_by_hand(&mut self, host: usize, bytes: u64) {
        self.send_external_order(host, RedisOrder::Promote { was_empty: false });
        let redis = &mut self.hosts[host].redis;
        self.history.write(&mut redis.data);
        redis.advance_offset(bytes);
    }

    /// Lets this many keys of a master expire at once.
    pub fn expire_keys(&mut self, server: usize, keys: u32) {
        let redis = &mut self.hosts[server].redis;
        self.history.delete(&mut redis.data, keys);
        redis.advance_offset(100);
        self.send_stream_to_all(server);
    }

    /// `CLIENT PAUSE` has ended: executes the waiting writes whose clients are still connected.
    pub(crate) fn handle_pause_expired(&mut self, server: usize, generation: u32) {
        let now = self.now;
        let redis = &mut self.hosts[server].redis;
        if !redis.alive || redis.generation != generation || redis.paused_until > now {
            return;
        }
        if redis.frozen {
            return self.schedule_in(50 * MS, SimEvent::PauseExpired { host: server, generation });
        }
        for request in std::mem::take(&mut redis.paused_requests) {
            if self.is_connected(request) {
                self.execute_request(request, server);
            }
        }
    }

    /// A reply of the Redis on the host `from` arrives at the proxy.
    pub(crate) fn handle_reply(
        &mut self,
        request: ClientRequest,
        from: usize,
        run_id: RunId,
        write: WriteId,
    ) {
        let retry = SimEvent::Reply { request, from, run_id, write };
        match self.gate_state(request) {
            GateState::Disconnected => {}
            GateState::Open if !self.net.can_reach_redis(request.host, from) => {
                if self.hosts[from].redis.alive && self.hosts[from].redis.run_id == run_id {
                    self.schedule_in(RETRANSMIT_INTERVAL, retry);
                }
            }
            GateState::Open => self.accept_reply(request, run_id, write),
            GateState::Closed => {
                let frozen =
                    self.hosts[request.host].sidecar.as_mut().filter(|sidecar| sidecar.frozen);
                match frozen {
                    Some(sidecar) => sidecar.queued_replies.push((request, from, run_id, write)),
                    None => self.schedule_in(20 * MS, retry),
                }
            }
        }
    }

    fn gate_state(&mut self, request: ClientRequest) -> GateState {
        let now = self.now;
        if !self.is_connected(request) {
            return GateState::Disconnected;
        }
        let forwards = self
            .sidecar(request.host, request.generation)
            .is_some_and(|sidecar| sidecar.can_forward(now));
        if forwards { GateState::Open } else { GateState::Closed }
    }

    /// Passes a reply that replicas have confirmed to its client, if the client is still connected.
    pub(crate) fn release_reply(&mut self, request: ClientRequest, run_id: RunId, write: WriteId) {
        match self.gate_state(request) {
            GateState::Disconnected => {}
            GateState::Open => {
                if let RequestKind::Read { known } = request.kind {
                    self.check_read(request.host, run_id, write, known);
                }
                self.acknowledge(request.host, run_id, write);
            }
            GateState::Closed => self.schedule_in(
                RETRANSMIT_INTERVAL,
                SimEvent::ReleaseReply { request, run_id, write },
            ),
        }
    }

    /// A client gets a successful reply, so from here on the write must not be lost.
    fn acknowledge(&mut self, host: usize, run_id: RunId, write: WriteId) {
        self.check_ack(host, run_id, write);
        self.record_session_ack(host, run_id, write);
        self.history.ack(write);
        self.clients.newest_known = self.clients.newest_known.max(Some(write));
        self.hosts[host].last_ack_at = self.now;
        let gap = self.now - self.clients.last_ack_at.min(self.now);
        self.clients.longest_gap = self.clients.longest_gap.max(gap);
        self.clients.last_ack_at = self.now;
    }

    /// Lets the proxies of a thawed sidecar process the requests and replies that waited for them.
    pub(crate) fn resume_proxies(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let queued = std::mem::take(&mut sidecar.queued_requests);
        for (request, from, run_id, write) in std::mem::take(&mut sidecar.queued_replies) {
            self.handle_reply(request, from, run_id, write);
        }
        (0..queued).for_each(|_| self.try_write(host));
    }
}

/// The replies that wait in the proxies of one sidecar for `--sync-replicas`.
#[derive(Debug, Default)]
pub(crate) struct SyncWaits {
    /// The master whose replies must wait, as set by `Action::AwaitCopies`. `Some(None)` means that
    /// no reply waits. `None` means that no such action has come yet, and then all replies wait.
    master: Option<Option<(Epoch, Master)>>,
    /// The number of the newest marker.
    number: u64,
    /// The newest marker that enough copies have.
    confirmed: u64,
    /// Each waiting reply, with the number of the first marker that confirms it.
    replies: Vec<(u64, PendingReply)>,
    /// When the next marker is sent.
    marker_at: Option<Micros>,
    /// How many markers were sent since the last confirmation or change of master.
    resends: u32,
}

impl SyncWaits {
    fn resend_interval(&self) -> Micros {
        MARKER_RESEND_INTERVAL << self.resends.min(MAX_RESEND_DOUBLINGS)
    }

    /// The newest confirmed marker, if replies wait for a later one.
    pub(crate) fn newest_confirmed_if_waiting(&self) -> Option<u64> {
        (self.master.flatten().is_some() && !self.replies.is_empty()).then_some(self.confirmed)
    }
}

type PendingReply = (ClientRequest, RunId, WriteId);

/// A marker on its way from a master to the node that is to read it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MarkerInFlight {
    pub marker: Marker,
    /// The master that executed the marker.
    from: ProcessId,
    /// The master's data when it executed the marker. A replica only sees the marker once it has
    /// this data.
    data: Dataset,
    offset: u64,
    /// The generation of the reading node's Redis. If that Redis restarts, the marker is lost.
    generation: u32,
    /// Whether the reading node's Redis has passed the marker to its subscriber, the sidecar.
    published: bool,
    waited: Micros,
}

/// Markers, by which replicas confirm writes for `--sync-replicas`.
impl World {
    /// Passes a reply to its client, or with `--sync-replicas` lets it wait for a marker.
    fn accept_reply(&mut self, request: ClientRequest, run: RunId, write: WriteId) {
        let host = request.host;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if self.config.sync_replicas == 0 || sidecar.sync_waits.master == Some(None) {
            return self.acknowledge(host, run, write);
        }
        // The write counts as seen by the session although its reply still waits. The reply may be
        // released after a change of master, so the new master must have the write (INV-45).
        self.record_session_ack(host, run, write);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let waits = &mut sidecar.sync_waits;
        let is_usable =
            |it: &Marker| it.number == waits.number || self.config.trusts_overtaken_markers;
        let trailing = request.trailing.filter(is_usable).map(|marker| marker.number);
        waits.replies.push((trailing.unwrap_or(waits.number + 1), (request, run, write)));
        let (confirmed, has_room) = (waits.confirmed, waits.replies.len() <= MAX_MARKERS_UNDER_WAY);
        if trailing.is_some_and(|number| number <= confirmed) {
            return self.release_confirmed(host, confirmed);
        }
        let interval = waits.resend_interval();
        if trailing.is_none() && has_room {
            self.publish_marker(host);
        }
        self.schedule_marker(host, interval);
    }

    /// The marker that a proxy sends directly behind a request to the master `run_id`. Half of all
    /// requests get one. A real proxy only tries that while no marker is under way, but its threads
    /// do not exclude each other, so safety must not depend on that.
    fn trailing_marker(&mut self, host: usize, run_id: RunId) -> Option<Marker> {
        let sidecar = self.hosts[host].sidecar.as_mut()?;
        let (epoch, master) = sidecar.sync_waits.master??;
        if master.run_id != run_id || self.rng.chance(1, 2) {
            return None;
        }
        sidecar.sync_waits.number += 1;
        let (node, incarnation, number) =
            (sidecar.me, sidecar.incarnation, sidecar.sync_waits.number);
        Some(Marker { node, incarnation, epoch, run_id, number })
    }

    fn schedule_marker(&mut self, host: usize, max_delay: Micros) {
        let at = self.now + self.rng.between(max_delay / 2, max_delay);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if sidecar.sync_waits.marker_at.is_none_or(|scheduled| scheduled > self.now + max_delay) {
            sidecar.sync_waits.marker_at = Some(at);
            let generation = sidecar.generation;
            self.schedule_at(at, SimEvent::SendMarker { host, generation });
        }
    }

    /// Executes `Action::AwaitCopies`: replies of `master` wait for markers from now on. With
    /// `None`, all waiting replies are released.
    pub(crate) fn await_copies(&mut self, host: usize, master: Option<(Epoch, Master)>) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        (sidecar.sync_waits.master, sidecar.sync_waits.resends) = (Some(master), 0);
        if master.is_none() {
            return self.release_confirmed(host, u64::MAX);
        }
        self.schedule_marker(host, MS);
    }

    /// Sends a scheduled marker, and schedules the next one while replies wait.
    pub(crate) fn send_marker(&mut self, host: usize, generation: u32) {
        let now = self.now;
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let waits = &mut sidecar.sync_waits;
        if waits.marker_at.take_if(|at| *at == now).is_none() {
            return;
        }
        let can_send = !sidecar.frozen && waits.master.flatten().is_some();
        if !can_send || !waits.replies.is_empty() {
            let interval = waits.resend_interval();
            waits.resends += u32::from(can_send);
            self.schedule_marker(host, interval);
        }
        if can_send {
            self.publish_marker(host);
        }
    }

    /// Sends one marker to the master, which covers all replies that are waiting.
    fn publish_marker(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let Some(Some((epoch, master))) = sidecar.sync_waits.master else { return };
        let (node, incarnation, mut number) =
            (sidecar.me, sidecar.incarnation, Marker::WITHOUT_WRITES);
        if !sidecar.sync_waits.replies.is_empty() {
            sidecar.sync_waits.number += 1;
            number = sidecar.sync_waits.number;
        }
        let marker = Marker { node, incarnation, epoch, run_id: master.run_id, number };
        let Some(server) = self.host_at(master.addr.ip) else { return };
        let generation = self.hosts[server].redis.generation;
        let delay = self.net.delay(&mut self.rng);
        self.schedule_in(delay, SimEvent::ExecuteMarker { host, server, generation, marker });
    }

    /// The master publishes a marker: to its own sidecar, and to its replicas behind all earlier
    /// writes.
    pub(crate) fn execute_marker(
        &mut self,
        host: usize,
        server: usize,
        generation: u32,
        marker: Marker,
    ) {
        let redis = &self.hosts[server].redis;
        let same_run =
            redis.alive && redis.generation == generation && redis.run_id == marker.run_id;
        if !same_run || !self.net.can_reach_redis(host, server) {
            return;
        }
        if redis.frozen || redis.is_busy(self.now) || redis.paused_until > self.now {
            if self.config.drops_waiting_data && redis.frozen {
                return;
            }
            return self.schedule_in(
                MARKER_RETRY_DELAY,
                SimEvent::ExecuteMarker { host, server, generation, marker },
            );
        }
        let (data, offset, is_master) = (redis.data, redis.offset, redis.is_master());
        for reader in 0..self.hosts.len() {
            if reader != server && !is_master {
                continue;
            }
            let generation = self.hosts[reader].redis.generation;
            let from = (server, self.hosts[server].redis.generation);
            let (published, waited) = (reader == server, 0);
            let in_flight =
                MarkerInFlight { marker, from, data, offset, generation, published, waited };
            let delay = self.net.delay(&mut self.rng);
            self.schedule_in(delay, SimEvent::ReadMarker { host: reader, in_flight });
        }
    }

    /// A sidecar reads a marker from its Redis, once the stream has brought the marker there.
    pub(crate) fn read_marker(&mut self, host: usize, mut in_flight: MarkerInFlight) {
        let redis = &self.hosts[host].redis;
        // Without `INFO`, the master's node reads a marker from its socket even if Redis has died.
        let needs_info = host != in_flight.from.0 || self.config.persistence.is_some();
        let is_gone = !redis.alive || redis.generation != in_flight.generation;
        let longest_wait =
            if self.config.drops_waiting_data { MARKER_RESEND_INTERVAL } else { MAX_MARKER_WAIT };
        if (needs_info && is_gone) || in_flight.waited >= longest_wait {
            return;
        }
        if !in_flight.published && !redis.frozen {
            if redis.link != (ReplicaLink::Up { from: in_flight.from }) {
                return;
            }
            let has_data = self.history.is_prefix(in_flight.data, redis.data);
            in_flight.published = has_data && redis.offset >= in_flight.offset;
        }
        let can_read = self.is_awake(host);
        // If the sidecar cannot read the marker yet, it tries again. It then reports the
        // replication id that its Redis has at that later time.
        let waits_for_info = needs_info && (redis.frozen || redis.is_busy(self.now));
        if !in_flight.published || !can_read || waits_for_info {
            // A stream that is late by much has been cut, and only moves when TCP resends it.
            let waits_for_stream = !in_flight.published && !redis.frozen;
            let longest = if waits_for_stream { RETRANSMIT_INTERVAL } else { MARKER_RETRY_DELAY };
            let delay = (in_flight.waited / 2).clamp(MARKER_RETRY_DELAY, longest);
            in_flight.waited += delay;
            return self.schedule_in(delay, SimEvent::ReadMarker { host, in_flight });
        }
        let position = needs_info.then_some((redis.replid, redis.offset));
        let generation = self.running_sidecar(host).generation;
        self.deliver(host, generation, Input::Marker { marker: in_flight.marker, position });
    }

    /// Releases the replies that the marker with this number covers.
    pub(crate) fn release_confirmed(&mut self, host: usize, number: u64) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if number != u64::MAX {
            (sidecar.sync_waits.confirmed, sidecar.sync_waits.resends) = (number, 0);
        }
        let (ready, waiting) = std::mem::take(&mut sidecar.sync_waits.replies)
            .into_iter()
            .partition(|(before, _)| *before <= number);
        sidecar.sync_waits.replies = waiting;
        let ready: Vec<(u64, PendingReply)> = ready;
        // Replies of an earlier master are dropped, because their clients were disconnected.
        let master = sidecar.sync_waits.master.flatten().map(|(_, master)| master.run_id);
        for (_, (request, run, write)) in ready {
            if master.is_none_or(|master| master == run) {
                self.release_reply(request, run, write);
            }
        }
    }
}
