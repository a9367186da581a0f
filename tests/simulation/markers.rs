//! `--sync-replicas` beside the core: replies wait in the proxies, markers go to the master and down its
//! stream.

use hive_election::{Epoch, Input, Marker, Master};

use crate::history::{Dataset, WriteId};
use crate::redis::{ClientRequest, ReplicaLink};
use crate::world::{MS, Micros, SimEvent, World};

/// A marker that was not confirmed by then is sent again.
const MARKER_RESEND_INTERVAL: Micros = 20 * MS;
/// How often something that cannot go on now is tried.
const MARKER_RETRY_DELAY: Micros = 10 * MS;
/// A marker that no replica has read after so many tries is lost.
const MAX_MARKER_TRIES: u32 = 400;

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

type PendingReply = (ClientRequest, hive_election::HexId, WriteId);

/// A marker on its way down the stream of a master.
#[derive(Clone, Copy, Debug)]
pub struct MarkerInFlight {
    pub marker: Marker,
    /// The Redis that executed it: host and life.
    from: (usize, u32),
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
    pub fn handle_master_reply(
        &mut self,
        request: ClientRequest,
        run: hive_election::HexId,
        write: WriteId,
    ) {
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

    fn schedule_marker(&mut self, host: usize, max_delay: Micros) {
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

    /// Members whose copy is not there: nothing runs, it is empty or comes in, or it does not count yet.
    pub fn copies_missing(&self) -> usize {
        let has_copy = |host: &usize| {
            let redis = &self.hosts[*host].redis;
            let counts = redis.counts_for_sync();
            redis.alive && redis.is_complete() && counts
        };
        let members = (0..self.config.members).filter(|host| !self.hosts[*host].witness);
        members.filter(|host| !has_copy(host)).count()
    }

    /// Whether one more copy may be lost.
    pub fn may_lose_copy(&self, host: usize) -> bool {
        let redis = &self.hosts[host].redis;
        let gone = !redis.alive || !redis.counts_for_sync();
        let max_missing = self.config.sync_replicas as usize;
        self.config.sync_replicas == 0 || gone || self.copies_missing() < max_missing
    }
}
