//! What must hold in planned changes and under `--quorum`: INV-37 to INV-42 of `docs/invariants.md`.

use hive_election::frame::AdminResult;
use hive_election::{Epoch, Frame, HexId, Message, NodeId, RedisAddr, Route};

use crate::history::WriteId;
use crate::redis::ReplicaLink;
use crate::story::host_name;
use crate::world::{MS, Micros, SEC, World};

/// How long a hold may last, with what a late loop and five looks a second add to a second.
const MAX_HOLD: Micros = 1_400 * MS;
/// When a question must have been answered.
const ADMIN_REQUEST_TIMEOUT: Micros = 10 * SEC + 300 * MS;
/// A promotion this long after an order to lead is that order's.
const TRANSFER_WINDOW: Micros = 3 * SEC;
/// `--peer-timeout`, and what it takes to notice.
const PEER_DETECTION_TIME: Micros = 1_100 * MS;
/// `--last-copy-timeout`
const LAST_COPY_TIMEOUT: Micros = 60 * SEC;

/// A person's question.
#[derive(Debug)]
pub struct TrackedAdminRequest {
    pub host: usize,
    pub generation: u32,
    /// When it was asked; later where its hive slept.
    pub since: Micros,
    pub result: Option<AdminResult>,
    pub text: String,
    /// The hive died: nobody waits any more.
    pub abandoned: bool,
}

/// An order to lead that was sent.
#[derive(Clone, Copy, Debug)]
pub struct SentTransfer {
    pub epoch: Epoch,
    pub to: usize,
    pub sent_at: Micros,
    /// The run of the master before.
    pub old_master: HexId,
}

/// The leadership announced last of those to whose master a route was opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewestLeadership {
    announced_at: Micros,
    epoch: Epoch,
    run_id: HexId,
}

impl World {
    /// Notes an order to lead, and counts claims.
    pub fn record_sent_frame(&mut self, to: NodeId, frame: &Frame) {
        self.invariants.vote_requests +=
            u64::from(matches!(frame.message, Message::VoteRequest(_)));
        self.invariants.confirmations += u64::from(matches!(frame.message, Message::MarkerAck(_)));
        let Message::TransferLeadership(transfer) = &frame.message else { return };
        let Some(to) = self.host_at(to.ip) else { return };
        let from = transfer.previous.master.run_id;
        self.invariants.transfers.push(SentTransfer {
            epoch: transfer.epoch,
            to,
            sent_at: self.now,
            old_master: from,
        });
    }

    /// The host of the master that the promotion of this Redis succeeds in a planned change: its
    /// replica by now, or given up by an order.
    pub fn predecessor(&self, host: usize) -> Option<usize> {
        let addr = self.redis_addr(host);
        // An order is void once somebody leads in its epoch or a later one.
        let announced = &self.invariants.announcements;
        let open = |transfer: &SentTransfer| announced.iter().all(|entry| entry.0 < transfer.epoch);
        let recent = |transfer: &&SentTransfer| {
            transfer.to == host && self.now - transfer.sent_at < TRANSFER_WINDOW && open(transfer)
        };
        let ordered =
            self.invariants.transfers.iter().rev().find(recent).map(|transfer| transfer.old_master);
        let at = |run: HexId| self.hosts.iter().position(|machine| machine.redis.run_id == run);
        if let Some(run) = ordered {
            return at(run).filter(|old| *old != host);
        }
        // A regent that makes its own Redis the master: the other one was made its replica first.
        let announcement = announced.last().filter(|entry| entry.1 == host)?;
        let old = at(announcement.4).filter(|old| *old != host)?;
        let redis = &self.hosts[old].redis;
        let demoted = [Some(addr), Some(RedisAddr::DETACHED)].contains(&redis.upstream);
        (redis.alive && demoted).then_some(old)
    }

    /// INV-37: who takes over in a planned change holds every acknowledged write of the old master, unless its data is
    /// to replace that of the master.
    pub fn check_handover(&mut self, host: usize, old: usize) {
        let (own_data, other_data) = (self.hosts[host].redis.data, self.hosts[old].redis.data);
        if self.invariants.restored_lineage == Some(self.history.lineage(own_data)) {
            return;
        }
        let missing = self.history.acked_missing_from(other_data, own_data);
        if self.hosts[old].redis.alive && missing > 0 {
            let host_name = host_name(old);
            self.record_violation("INV-37", host, || {
                format!("takes over without {missing} writes of {host_name}")
            });
        }
    }

    /// All proxies of a hive have a new route (INV-38, INV-40), or hold from now on (INV-39).
    pub fn handle_route_change(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.held_since = match sidecar.route {
            // The next leader may hold them again.
            Route::Held { epoch, .. } => sidecar
                .held_since
                .filter(|(held_epoch, _)| *held_epoch == epoch)
                .or(Some((epoch, now))),
            _ => None,
        };
        self.check_leased_route(host);
    }

    /// A route goes somewhere, and a lease, if one is needed, lets it.
    pub fn check_leased_route(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let route = match sidecar.route {
            Route::Forward { epoch, run_id, .. } if sidecar.has_lease(now) => Some((epoch, run_id)),
            _ => None,
        };
        if let Some((epoch, run)) = route {
            // Epochs begin anew where nobody is left to remember them: who was announced last is newer.
            let announced = self.invariants.announcements.iter();
            let at = announced
                .rev()
                .find(|entry| entry.0 == epoch && entry.4 == run)
                .map(|entry| entry.3);
            let newer = at.filter(|at| *at > self.invariants.newest_leadership.announced_at);
            if let Some(at) = newer {
                self.invariants.newest_leadership =
                    NewestLeadership { announced_at: at, epoch, run_id: run };
            }
        }
        self.check_two_routes(host);
    }

    /// A hive wakes: what it slept does not count as holding.
    pub fn restart_hold_timer(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.held_since = sidecar.held_since.map(|(epoch, _)| (epoch, now));
    }

    /// INV-38: with a quorum no write is acknowledged by an older master, unless the newer one holds it
    /// because it took over in a planned change, or because copies confirmed the write before its reply went out.
    pub fn check_ack(&mut self, host: usize, run: HexId, write: WriteId) {
        let NewestLeadership { epoch, run_id: newest, .. } = self.invariants.newest_leadership;
        if self.config.quorum < 2 || run == newest || newest.is_none() {
            return;
        }
        let ordered = self.invariants.transfers.iter().any(|transfer| transfer.epoch == epoch);
        let expected = ordered || self.config.sync_replicas > 0;
        let master = self.hosts.iter().position(|machine| machine.redis.run_id == newest);
        let held = |at: usize| {
            self.history.is_prefix(self.history.dataset_after(write), self.hosts[at].redis.data)
        };
        if expected && master.is_some_and(held) {
            return;
        }
        self.record_violation("INV-38", host, || {
            format!("write {write} acknowledged by {run:?} after {newest:?} opened in {epoch}")
        });
    }

    /// INV-40: with a quorum no two masters can be written to through routes that have a lease.
    pub fn check_two_routes(&mut self, host: usize) {
        if self.config.quorum < 2 {
            return;
        }
        let open = |at: usize| {
            let sidecar =
                self.hosts[at].sidecar.as_ref().filter(|sidecar| sidecar.has_lease(self.now))?;
            let Route::Forward { run_id, .. } = sidecar.route else { return None };
            let mut redis = self.hosts.iter().map(|machine| &machine.redis);
            redis.any(|redis| redis.run_id == run_id && redis.is_master()).then_some(run_id)
        };
        let Some(run) = open(host) else { return };
        let other = (0..self.hosts.len()).find(|at| open(*at).is_some_and(|other| other != run));
        if let Some(other) = other {
            let host_name = host_name(other);
            self.record_violation("INV-40", host, || {
                format!("forwards to {run:?}, {host_name} to another one")
            });
        }
    }

    /// An answer to a person (INV-41).
    pub fn handle_admin_response(
        &mut self,
        host: usize,
        token: u64,
        result: AdminResult,
        text: &str,
    ) {
        self.log(host, || format!("answers {token}: {result:?}, {text}"));
        let generation = self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.generation);
        let request = self.invariants.admin_requests.get_mut((token as usize).wrapping_sub(1));
        let error = match request
            .filter(|request| request.host == host && Some(request.generation) == generation)
        {
            None => Some("nobody asked"),
            Some(request) => {
                request.text = text.to_owned();
                request.result.replace(result).map(|_| "answered twice")
            }
        };
        if let Some(error) = error {
            self.record_violation("INV-41", host, || format!("token {token}: {error}"));
        }
    }

    /// INV-42: a stopping hive with the last copy stays until another one holds it.
    pub fn check_last_copy(&mut self, host: usize) {
        let machine = &self.hosts[host];
        let stopping = machine.sidecar.as_ref().and_then(|sidecar| sidecar.stopping_since);
        let redis = &machine.redis;
        let restores = redis.upstream.is_some_and(|from| from.ip == RedisAddr::LOADER_IP);
        let (complete, own_data) = match redis.link {
            // It will be complete without its master.
            ReplicaLink::Loading(sync) if sync.from.0 != host && !restores => (true, sync.data),
            _ => (redis.is_complete(), redis.data),
        };
        if !complete
            || own_data.keys() == 0
            || self.history.acked_missing_from(own_data, crate::history::Dataset::EMPTY) == 0
        {
            return;
        }
        let source = (host, redis.generation);
        let lineage = self.history.lineage(own_data);
        let others = || {
            let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != host);
            others.filter(|(_, machine)| machine.foreign.is_none() && machine.redis.alive)
        };
        let other_has_copy = others().any(|(_, machine)| {
            machine.redis.is_complete() && self.history.lineage(machine.redis.data) == lineage
        });
        let is_being_copied = others().any(|(_, machine)| match machine.redis.link {
            ReplicaLink::Transfer(sync) => sync.from == source && self.now < sync.ends_at,
            ReplicaLink::Loading(sync) => sync.from == source,
            _ => false,
        });
        let waited = stopping.is_some_and(|since| self.now - since >= LAST_COPY_TIMEOUT);
        // Who died a moment ago counts as alive: nobody can know better.
        let just_died = (0..self.hosts.len()).any(|at| {
            let machine = &self.hosts[at];
            let restarted = machine.redis.generation > 1 && !machine.redis.is_complete();
            let lost = (!machine.redis.alive || restarted)
                && !machine.witness
                && machine.foreign.is_none();
            lost && self.net.had_fault(self.now, host, at, PEER_DETECTION_TIME)
        });
        if !other_has_copy && !just_died && (is_being_copied || !waited) {
            let keys = own_data.keys();
            self.record_violation("INV-42", host, || {
                format!("ends with the last copy of {keys} keys")
            });
        }
    }

    /// Five times a second (INV-39, INV-41).
    pub fn check_planned_changes(&mut self) {
        let now = self.now;
        for host in 0..self.hosts.len() {
            let throttled = self.hosts[host].throttled;
            let Some(sidecar) = self.hosts[host].sidecar.as_ref().filter(|sidecar| !sidecar.frozen)
            else {
                continue;
            };
            // If the end of a switchover that was undone gets lost, the next one begins before the hold ends.
            let lost =
                (0..self.hosts.len()).any(|at| self.net.had_fault(now, host, at, 2 * MAX_HOLD));
            let longest = if lost { 2 * MAX_HOLD } else { MAX_HOLD };
            let limit = longest + if throttled { 400 * MS } else { 0 };
            if sidecar.held_since.is_some_and(|(_, since)| now - since > limit) {
                self.record_violation("INV-39", host, || {
                    "clients are held for longer than a second".into()
                });
            }
        }
        for token in 0..self.invariants.admin_requests.len() {
            self.check_admin_timeout(token, now);
        }
    }

    fn check_admin_timeout(&mut self, token: usize, now: Micros) {
        let request = &mut self.invariants.admin_requests[token];
        if request.abandoned || request.result.is_some() {
            return;
        }
        let (host, generation) = (request.host, request.generation);
        match self.hosts[host].sidecar.as_ref().filter(|sidecar| sidecar.generation == generation) {
            None => request.abandoned = true,
            Some(sidecar) if sidecar.frozen || self.hosts[host].throttled => {
                request.since += 200 * MS
            }
            Some(_) if now - request.since > ADMIN_REQUEST_TIMEOUT => {
                request.abandoned = true;
                self.record_violation("INV-41", host, || {
                    format!("token {} was not answered", token + 1)
                });
            }
            Some(_) => {}
        }
    }
}
