//! Clients, and the proxies through which they write and read.
//!
//! A request travels to the Redis that the route of its sidecar names, is executed or waits there,
//! and its reply travels back. A proxy forwards nothing in either direction while its sidecar is
//! frozen, its event loop is stalled, or its lease has ended. With `--sync-replicas` a reply also
//! waits in the proxy until replicas have confirmed a marker that was sent behind the write.

use hive_election::{Epoch, HexId, Input, Marker, Master, Route};

use crate::history::{Dataset, WriteId};
use crate::network::MAX_HOSTS;
use crate::redis::{QueuedCommand, ReplicaLink};
use crate::world::{MS, Micros, ProcessId, SimEvent, World};

/// Writes a hung Redis keeps for one world; more would only repeat them.
const MAX_QUEUED_COMMANDS: usize = 8;

/// The same for requests and replies that wait before a hive that sleeps.
const MAX_QUEUED_REQUESTS: u32 = 2;

/// The keys that a third of the writes delete: as many as the others set.
const KEYS_PER_DELETE: u32 = 2;

/// A data set without keys is no loss, so some always stay.
const MIN_KEYS: u64 = 5;

/// How often a kernel sends again what did not get through.
const RETRANSMIT_INTERVAL: Micros = 100 * MS;

/// A marker that was not confirmed by then is sent again.
const MARKER_RESEND_INTERVAL: Micros = 20 * MS;

/// How often something that cannot go on now is tried.
const MARKER_RETRY_DELAY: Micros = 10 * MS;

/// A marker that no replica has read after so many tries is lost.
const MAX_MARKER_TRIES: u32 = 400;

#[derive(Debug, Default)]
pub struct ClientStats {
    /// Writes that found a route and failed.
    pub errors: u64,
    /// Those that a master refused for want of replicas.
    pub refused: u64,
    /// Writes that were kept waiting for want of a route.
    pub held: u64,
    /// When a write was last acknowledged, by the host it went through.
    pub last_ack_by_host: [u64; MAX_HOSTS],
    /// The longest time between two acknowledged writes of anybody.
    pub longest_gap: u64,
    last_ack_at: u64,
    /// The newest write that was acknowledged to a client, or seen by one.
    pub newest_known: Option<WriteId>,
}

/// A client's request on its way: through which hive, and by which of its routes. Whoever cuts the
/// client's connection takes the route's number away, and with it what was not executed yet.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClientRequest {
    pub host: usize,
    pub generation: u32,
    pub route_no: u32,
    pub kind: RequestKind,
}

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RequestKind {
    Write,
    /// To see the data. `known`: the newest write that any client knew of before.
    Read {
        known: Option<WriteId>,
    },
}

/// What becomes of something that wants to pass a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GateState {
    Open,
    /// It waits: the hive sleeps, its loop is silent, or its lease has ended.
    Closed,
    /// The connection is gone.
    Disconnected,
}

impl World {
    /// Starts the writer of one host.
    pub fn start_writer(&mut self, host: usize) {
        if !self.hosts[host].has_writer {
            self.hosts[host].has_writer = true;
            self.schedule_in(self.config.write_interval / 2, SimEvent::ClientTick { host });
        }
    }

    pub fn start_writers(&mut self) {
        self.own_hosts().into_iter().for_each(|host| self.start_writer(host));
        self.clients.last_ack_at = self.now;
    }

    pub fn stop_writers(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.has_writer = false);
    }

    pub fn handle_client_tick(&mut self, host: usize) {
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

    /// One write through this host's route.
    pub fn try_write(&mut self, host: usize) {
        self.try_request(host, RequestKind::Write);
    }

    /// One read through this host's route.
    pub fn try_read(&mut self, host: usize) {
        self.try_request(host, RequestKind::Read { known: self.clients.newest_known });
    }

    /// One request through this host's route, if that goes anywhere.
    pub fn try_request(&mut self, host: usize, kind: RequestKind) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if sidecar.frozen {
            // The kernel took it: it is read when the hive wakes.
            sidecar.queued_requests = (sidecar.queued_requests + 1).min(MAX_QUEUED_REQUESTS);
            return;
        }
        let request = ClientRequest {
            host,
            generation: sidecar.generation,
            route_no: sidecar.route_no,
            kind,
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

    /// A request comes to the Redis it was sent to.
    pub fn handle_request(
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

    /// Whether a client's connection through a hive is still the one of this request.
    pub fn is_connected(&mut self, request: ClientRequest) -> bool {
        self.sidecar(request.host, request.generation)
            .is_some_and(|sidecar| sidecar.route_no == request.route_no)
    }

    pub fn execute_request(&mut self, request: ClientRequest, server: usize) {
        if request.kind != RequestKind::Write {
            return self.execute_read(request, server);
        }
        let now = self.now;
        let foreign = self.hosts[server].foreign.is_some();
        let attached = self.replica_count(server);
        let redis = &mut self.hosts[server].redis;
        let attached = attached.min(redis.good_replicas);
        if redis.paused_until > now {
            redis.paused_requests.push(request);
            return;
        }
        let too_few_replicas = attached < redis.min_replicas;
        self.clients.refused += u64::from(too_few_replicas && redis.is_master());
        if foreign || !redis.is_serving(now) || !redis.is_master() || too_few_replicas {
            self.clients.errors += 1;
            return;
        }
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

    /// A read takes no notice of paused writes, nor of the role of the Redis.
    pub fn execute_read(&mut self, request: ClientRequest, server: usize) {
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

    /// Keys of a master expire, all at once.
    pub fn expire_keys(&mut self, server: usize, keys: u32) {
        let redis = &mut self.hosts[server].redis;
        self.history.delete(&mut redis.data, keys);
        redis.advance_offset(100);
        self.send_stream_to_all(server);
    }

    /// The pause of a Redis has ended: what waited is executed, if its client still waits for it.
    pub fn handle_pause_expired(&mut self, server: usize, generation: u32) {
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

    /// A reply comes back, unless the client's connection was cut meanwhile.
    pub fn handle_reply(
        &mut self,
        request: ClientRequest,
        from: usize,
        run_id: HexId,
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

    /// A reply that waited for copies goes out, unless the client's connection was cut meanwhile.
    pub fn release_reply(&mut self, request: ClientRequest, run_id: HexId, write: WriteId) {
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

    pub fn acknowledge(&mut self, host: usize, run_id: HexId, write: WriteId) {
        self.check_ack(host, run_id, write);
        self.record_session_ack(host, run_id, write);
        self.history.ack(write);
        self.clients.newest_known = self.clients.newest_known.max(Some(write));
        self.clients.last_ack_by_host[host] = self.now;
        let gap = self.now - self.clients.last_ack_at.min(self.now);
        self.clients.longest_gap = self.clients.longest_gap.max(gap);
        self.clients.last_ack_at = self.now;
    }

    /// A hive wakes: its proxies may run before its loop does. What waited before them passes, if they let it.
    pub fn resume_proxies(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let queued = std::mem::take(&mut sidecar.queued_requests);
        for (request, from, run_id, write) in std::mem::take(&mut sidecar.queued_replies) {
            self.handle_reply(request, from, run_id, write);
        }
        (0..queued).for_each(|_| self.try_write(host));
    }
}

/// What the proxies of a hive wait for.
#[derive(Debug, Default)]
pub struct SyncWaits {
    /// Whose replies wait; `None`: the core has not said it yet, so all do.
    master: Option<Option<(Epoch, Master)>>,
    /// The number of the newest marker.
    number: u64,
    replies: Vec<(u64, PendingReply)>,
    /// A marker is about to be sent.
    marker_scheduled: bool,
}

type PendingReply = (ClientRequest, HexId, WriteId);

/// A marker on its way down the stream of a master.
#[derive(Clone, Copy, Debug)]
pub struct MarkerInFlight {
    pub marker: Marker,
    /// The Redis that executed it: host and life.
    from: ProcessId,
    /// What that had then.
    data: Dataset,
    offset: u64,
    /// The Redis at which it is read: its life, and whether it has passed it on to its subscribers.
    generation: u32,
    published: bool,
    tries: u32,
}

impl World {
    /// A reply has come from the master.
    pub fn accept_reply(&mut self, request: ClientRequest, run: HexId, write: WriteId) {
        let host = request.host;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if self.config.sync_replicas == 0 || sidecar.sync_waits.master == Some(None) {
            return self.acknowledge(host, run, write);
        }
        // If the next master has it, the reply may still go out then (INV-45).
        self.record_session_ack(host, run, write);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let number = sidecar.sync_waits.number + 1;
        sidecar.sync_waits.replies.push((number, (request, run, write)));
        self.schedule_marker(host, 500);
    }

    pub fn schedule_marker(&mut self, host: usize, max_delay: Micros) {
        let delay = self.rng.between(max_delay / 2, max_delay);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if !std::mem::replace(&mut sidecar.sync_waits.marker_scheduled, true) {
            let generation = sidecar.generation;
            self.schedule_in(delay, SimEvent::SendMarker { host, generation });
        }
    }

    pub fn await_copies(&mut self, host: usize, master: Option<(Epoch, Master)>) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.sync_waits.master = Some(master);
        if master.is_none() {
            return self.release_confirmed(host, u64::MAX);
        }
        self.schedule_marker(host, MS);
    }

    /// One marker for all replies that came before it.
    pub fn send_marker(&mut self, host: usize, generation: u32) {
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        sidecar.sync_waits.marker_scheduled = false;
        if sidecar.frozen {
            return self.schedule_marker(host, MARKER_RESEND_INTERVAL);
        }
        let Some(Some((epoch, master))) = sidecar.sync_waits.master else {
            return self.schedule_marker(host, MARKER_RESEND_INTERVAL);
        };
        sidecar.sync_waits.number += 1;
        let (node, incarnation, number) =
            (sidecar.me, sidecar.incarnation, sidecar.sync_waits.number);
        if !sidecar.sync_waits.replies.is_empty() {
            self.schedule_marker(host, MARKER_RESEND_INTERVAL);
        }
        let marker = Marker { node, incarnation, epoch, run_id: master.run_id, number };
        let Some(server) = self.host_at(master.addr.ip) else { return };
        let generation = self.hosts[server].redis.generation;
        let delay = self.net.delay(&mut self.rng);
        self.schedule_in(delay, SimEvent::ExecuteMarker { host, server, generation, marker });
    }

    /// The master executes a marker: its own subscribers read it, and its replicas behind what it wrote before.
    pub fn execute_marker(&mut self, host: usize, server: usize, generation: u32, marker: Marker) {
        let redis = &self.hosts[server].redis;
        let same_run =
            redis.alive && redis.generation == generation && redis.run_id == marker.run_id;
        if !same_run || !self.net.can_reach_redis(host, server) {
            return;
        }
        if redis.frozen || redis.is_busy(self.now) || redis.paused_until > self.now {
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
            let (published, tries) = (reader == server, 0);
            let in_flight =
                MarkerInFlight { marker, from, data, offset, generation, published, tries };
            let delay = self.net.delay(&mut self.rng);
            self.schedule_in(delay, SimEvent::ReadMarker { host: reader, in_flight });
        }
    }

    /// A replica comes to a marker in the stream, and its node reads it.
    pub fn read_marker(&mut self, host: usize, mut in_flight: MarkerInFlight) {
        let redis = &self.hosts[host].redis;
        in_flight.tries += 1;
        if !redis.alive
            || redis.generation != in_flight.generation
            || in_flight.tries > MAX_MARKER_TRIES
        {
            return;
        }
        if !in_flight.published && !redis.frozen {
            if redis.link != (ReplicaLink::Up { from: in_flight.from }) {
                return;
            }
            let has_data = self.history.is_prefix(in_flight.data, redis.data);
            in_flight.published = has_data && redis.offset >= in_flight.offset;
        }
        let can_read = self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen);
        // The replication id is asked for when the marker is read, however late that is.
        if !in_flight.published || !can_read || redis.frozen || redis.is_busy(self.now) {
            return self.schedule_in(MARKER_RETRY_DELAY, SimEvent::ReadMarker { host, in_flight });
        }
        let (marker, replid) = (in_flight.marker, redis.replid);
        let generation = self.running_sidecar(host).generation;
        self.deliver(host, generation, Input::Marker { marker, replid });
    }

    /// Replies that came before this marker go out, if their clients are still there.
    pub fn release_confirmed(&mut self, host: usize, number: u64) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let (ready, waiting) = std::mem::take(&mut sidecar.sync_waits.replies)
            .into_iter()
            .partition(|(before, _)| *before <= number);
        sidecar.sync_waits.replies = waiting;
        let ready: Vec<(u64, PendingReply)> = ready;
        // With another master the connections of these clients are cut.
        let master = sidecar.sync_waits.master.flatten().map(|(_, master)| master.run_id);
        for (_, (request, run, write)) in ready {
            if master.is_none_or(|master| master == run) {
                self.release_reply(request, run, write);
            }
        }
    }
}
