//! Clients, and the proxies through which they write and read.
//!
//! A request travels to the Redis that the route of its sidecar names, is executed or waits there,
//! and its reply travels back. A proxy forwards nothing in either direction while its sidecar is
//! frozen, its event loop is stalled, or its lease has ended. With `--sync-replicas` a reply also
//! waits for a marker ([`crate::markers`]).

use hive_election::{Marker, RedisOrder, Route, RunId};

use crate::history::WriteId;
use crate::redis::QueuedCommand;
use crate::world::{MS, Micros, SimEvent, World};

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
pub(crate) const RETRANSMIT_INTERVAL: Micros = 100 * MS;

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
    pub trailing: Option<Marker>,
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

    /// A client gets a successful reply, so from here on the write must not be lost.
    pub(crate) fn acknowledge(&mut self, host: usize, run_id: RunId, write: WriteId) {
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
