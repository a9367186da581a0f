//! `--sync-replicas`: the replies that wait in a proxy, and the markers by which replicas confirm them.
//!
//! The real proxy decides which marker a reply waits for, when a marker is sent, and whether a reply is
//! released. Only the sockets and the way of a marker through Redis are modelled.

use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::{Duration, Instant};

use hive_election::{Epoch, Input, Marker, Master, MovePolicy, Route, RunId, Time};
use hive_proxy::{MarkerSchedule, MarkerTracker, MarkerWait, RouteTable};

use crate::clients::{ClientRequest, RETRANSMIT_INTERVAL, RequestKind};
use crate::history::{Dataset, WriteId};
use crate::redis::ReplicaLink;
use crate::world::{MS, Micros, ProcessId, SEC, SimEvent, World};

/// `--hold-timeout`
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long it takes at most to wake the task that publishes markers.
const MAX_WAKE_DELAY: Micros = 100;

/// How often a marker is retried while a Redis or a sidecar cannot process it.
const MARKER_RETRY_DELAY: Micros = 10 * MS;

/// A marker that a node has not read after this time is lost.
const MAX_MARKER_WAIT: Micros = 4 * SEC;

/// With `SimConfig::drops_waiting_data`, it is lost after this time.
const SHORT_MARKER_WAIT: Micros = 20 * MS;

/// Time 0 of every run, for the code that takes an `Instant`.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

fn instant(at: Micros) -> Instant {
    *ORIGIN + Duration::from_micros(at)
}

/// The proxies of one sidecar, as far as `--sync-replicas` concerns them.
pub(crate) struct SyncProxy {
    /// The master whose replies must wait, as set by `Action::AwaitCopies`. `Some(None)` means that
    /// no reply waits. `None` means that no such action has come yet, and then all replies wait.
    master: Option<Option<(Epoch, Master)>>,
    routes: RouteTable,
    tracker: MarkerTracker,
    schedule: MarkerSchedule,
    replies: Vec<WaitingReply>,
    /// The publisher has not seen `master` yet.
    is_new_target: bool,
    /// When the publisher wakes next.
    wakes_at: Option<Micros>,
}

impl Default for SyncProxy {
    fn default() -> SyncProxy {
        SyncProxy {
            master: None,
            routes: RouteTable::new(0, true, Arc::new(|_| {})),
            tracker: MarkerTracker::default(),
            schedule: MarkerSchedule::default(),
            replies: Vec::new(),
            is_new_target: false,
            wakes_at: None,
        }
    }
}

impl SyncProxy {
    /// How long replies have been waiting without any confirmation; `None` if no reply waits.
    pub(crate) fn unconfirmed_for(&self, now: Micros) -> Option<Duration> {
        let sent_at = self.schedule.unconfirmed_since()?.into_std();
        let is_waiting = self.master.flatten().is_some() && self.tracker.has_request();
        is_waiting.then(|| instant(now) - sent_at)
    }
}

struct WaitingReply {
    wait: MarkerWait,
    /// The generation of the route on which the reply has arrived.
    generation: u64,
    kind: RequestKind,
    run_id: RunId,
    write: WriteId,
}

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

/// Waiting replies.
impl World {
    /// Passes a reply to its client, or with `--sync-replicas` lets it wait for a marker.
    pub(crate) fn accept_reply(&mut self, request: ClientRequest, run_id: RunId, write: WriteId) {
        let (ClientRequest { host, kind, trailing, .. }, now) = (request, self.now);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let proxy = &mut sidecar.sync_proxy;
        if self.config.sync_replicas == 0 || proxy.master == Some(None) {
            return self.acknowledge(host, run_id, write);
        }
        let trailing = trailing.map(|marker| marker.number);
        let mut wait = proxy.tracker.begin_wait(trailing, Time(now + sidecar.clock_offset));
        if self.config.trusts_overtaken_markers {
            wait.marker = trailing.unwrap_or(wait.marker);
        }
        let generation = proxy.routes.generation();
        proxy.replies.push(WaitingReply { wait, generation, kind, run_id, write });
        proxy.tracker.request(wait.marker);
        // The write counts as seen by the session although its reply still waits. The reply may be
        // released after a change of master, so the new master must have the write (INV-45).
        self.record_session_ack(host, run_id, write);
        self.release_replies(host);
    }

    /// Executes `Action::AwaitCopies`: replies of `master` wait for markers from now on. With
    /// `None`, no reply waits any more.
    pub(crate) fn await_copies(&mut self, host: usize, master: Option<(Epoch, Master)>) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        (sidecar.sync_proxy.master, sidecar.sync_proxy.is_new_target) = (Some(master), true);
        self.release_replies(host);
    }

    /// Executes `Action::MarkerConfirmed`.
    pub(crate) fn confirm_marker(&mut self, host: usize, number: u64) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let proxy = &mut sidecar.sync_proxy;
        proxy.tracker.confirm(number);
        proxy.schedule.record_confirmation(number, instant(self.now).into());
        proxy.schedule.awaits_records = sidecar.election.awaits_records();
        self.release_replies(host);
    }

    /// Executes `Action::Route` for the waiting replies. Unlike requests, they see it at once.
    pub(crate) fn set_reply_route(
        &mut self,
        host: usize,
        id: u64,
        route: Route,
        policy: MovePolicy,
    ) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.sync_proxy.routes.set(id, route, policy);
    }

    /// Passes the replies that the proxy releases to their clients, drops the ones that get an error
    /// instead, and wakes the publisher if the others need a marker.
    pub(crate) fn release_replies(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let (is_open, clock) = (sidecar.can_forward(now), Time(now + sidecar.clock_offset));
        let SyncProxy { master, routes, tracker, replies, is_new_target, .. } =
            &mut sidecar.sync_proxy;
        let (waits, mut released) = (*master != Some(None), Vec::new());
        replies.retain(|reply| {
            let is_confirmed = !waits || tracker.is_confirmed(reply.wait.marker);
            let is_late = clock.since(reply.wait.since) >= HOLD_TIMEOUT;
            match reply.wait.poll_release(is_confirmed, routes, reply.generation, is_late) {
                Poll::Ready(true) if is_open => {
                    released.push((reply.kind, reply.run_id, reply.write))
                }
                Poll::Ready(false) => {}
                _ => return true,
            }
            false
        });
        if *is_new_target || tracker.needs_marker() {
            let at = now + self.rng.between(1, MAX_WAKE_DELAY);
            self.wake_publisher_at(host, at);
        }
        for (kind, run_id, write) in released {
            if let RequestKind::Read { known } = kind {
                self.check_read(host, run_id, write, known);
            }
            self.acknowledge(host, run_id, write);
            if waits {
                self.check_confirmed_write(write);
            }
        }
    }
}

/// The markers.
impl World {
    /// The marker that a proxy sends directly behind a request to the master `run_id`. Half of all
    /// requests get one. A real proxy only tries that while no marker is under way, but its threads
    /// do not exclude each other, so safety must not depend on that.
    pub(crate) fn trailing_marker(&mut self, host: usize, run_id: RunId) -> Option<Marker> {
        let sidecar = self.hosts[host].sidecar.as_mut()?;
        let proxy = &mut sidecar.sync_proxy;
        let (epoch, master) = proxy.master??;
        if master.run_id != run_id || self.rng.chance(1, 2) {
            return None;
        }
        let number = proxy.schedule.take_number(&proxy.tracker, true, instant(self.now).into());
        let (node, incarnation) = (sidecar.me, sidecar.incarnation);
        self.await_marker_timeout(host);
        Some(Marker { node, incarnation, epoch, run_id, number })
    }

    fn await_marker_timeout(&mut self, host: usize) {
        if let Some(at) = self.running_sidecar(host).sync_proxy.schedule.check_at() {
            let at = (at.into_std() - *ORIGIN).as_micros() as Micros;
            self.wake_publisher_at(host, at.max(self.now));
        }
    }

    fn wake_publisher_at(&mut self, host: usize, at: Micros) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        if sidecar.sync_proxy.wakes_at.is_none_or(|scheduled| at < scheduled) {
            sidecar.sync_proxy.wakes_at = Some(at);
            let generation = sidecar.generation;
            self.schedule_at(at, SimEvent::WakePublisher { host, generation });
        }
    }

    /// Lets the publisher send a marker to the master, if one is due.
    pub(crate) fn run_publisher(&mut self, host: usize, generation: u32) {
        let now = self.now;
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        let (node, incarnation, proxy) = (sidecar.me, sidecar.incarnation, &mut sidecar.sync_proxy);
        if proxy.wakes_at.take_if(|at| *at == now).is_none() {
            return;
        }
        if sidecar.frozen {
            return self.wake_publisher_at(host, now + MARKER_RETRY_DELAY);
        }
        let is_new_target = std::mem::take(&mut proxy.is_new_target);
        let Some((epoch, master)) = proxy.master.flatten() else { return };
        let due = proxy.schedule.next_marker(&proxy.tracker, is_new_target, instant(now).into());
        if let Some((number, server)) = due.zip(self.host_at(master.addr.ip)) {
            let marker = Marker { node, incarnation, epoch, run_id: master.run_id, number };
            let generation = self.hosts[server].redis.generation;
            let delay = self.net.delay(&mut self.rng);
            self.schedule_in(delay, SimEvent::ExecuteMarker { host, server, generation, marker });
        }
        self.await_marker_timeout(host);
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
            if self.config.drops_waiting_data { SHORT_MARKER_WAIT } else { MAX_MARKER_WAIT };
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
}
