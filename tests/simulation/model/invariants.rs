//! The checks of the invariants in `docs/invariants.md` that must hold at every moment. The model
//! calls them when something happens, and they see the true state of all hosts, which no node does.
//! What must hold at the end of a run is checked in [`crate::seeded_run`].

use std::collections::BTreeMap;

use hive_election::events::{Event, EventKind, NewLeader};
use hive_election::{
    AdminResult, Cause, Epoch, Frame, HexId, Incarnation, Message, MovePolicy, NodeId, NodeRole,
    RedisAddr, RedisOrder, Route, RunId, Term,
};

use crate::history::{Dataset, WriteId};
use crate::network::MAX_HOSTS;
use crate::redis::{FullSync, ReplicaLink, dataset_bytes};
use crate::sidecar::ObservedState;
use crate::world::{MS, Micros, ProcessId, SEC, SimEvent, World, host_name};

/// Two hives between which all went well for this long know each other.
pub const STABLE_PERIOD: Micros = 1_500 * MS;

/// How long two masters may take clients in a group whose members all reach each other.
const MAX_SPLIT_BRAIN: Micros = 3 * SEC;

/// How long a leader may take to notice that its master is none.
const MAX_DETECTION_TIME: Micros = 1_500 * MS;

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

/// Replies remembered for one hive.
const MAX_TRACKED_REPLIES: usize = 256;

const MIB: u64 = 1 << 20;

#[derive(Debug, Default)]
pub struct Invariants {
    /// What was violated: number and circumstances.
    pub violations: Vec<String>,
    /// A Redis without a hive has copied a stranger: nothing can be demanded of this run any more.
    pub disabled: bool,
    /// Full syncs begun.
    pub full_syncs: u64,
    /// How often each host has asked each Redis who it is.
    pub probes: BTreeMap<(usize, RedisAddr), u64>,
    /// Questions of people, by token - 1.
    pub admin_requests: Vec<TrackedAdminRequest>,
    /// Claims that were sent.
    pub vote_requests: u64,
    /// Each report of another master: the host, and whether it calls the change planned.
    pub master_changes: Vec<(usize, bool)>,
    /// Confirmations of markers that were sent.
    pub confirmations: u64,
    /// Orders to lead that were sent.
    pub transfers: Vec<SentTransfer>,
    pub newest_leadership: NewestLeadership,
    /// Every hive there ever was: host, life, node, incarnation.
    pub identities: BTreeMap<ProcessId, (NodeId, Incarnation)>,
    /// Every leadership announced: epoch, host, life, when, run of the master.
    pub announcements: Vec<Announcement>,
    /// Those of them that are not the same leader and master in a later epoch.
    pub leaderships_started: usize,
    /// Every grant sent: host, life, epoch, to whom.
    votes: Vec<SentVote>,
    /// The Redis whose leader stepped down for another one with less data: more holders (5) and more
    /// reach (4.11) count before more bytes.
    pub discardable_runs: [Option<HexId>; MAX_HOSTS],
    /// What the master of each such leader had then.
    pub discarded: Vec<Dataset>,
    /// When the Redis of each host was started.
    pub redis_started_at: [Micros; MAX_HOSTS],
    /// The history of a file that replaces the data of the hive.
    pub restored_lineage: Option<u32>,
    two_masters_since: Option<Micros>,
    false_leader_since: [Option<Micros>; MAX_HOSTS],
    rounds: u64,
}

impl Invariants {
    pub fn is_violated(&self) -> bool {
        !self.violations.is_empty()
    }

    /// The grants a host has sent.
    pub fn votes_sent_by(&self, host: usize) -> usize {
        self.votes.iter().filter(|vote| vote.host == host).count()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Announcement {
    pub epoch: Epoch,
    host: usize,
    generation: u32,
    at: Micros,
    pub run_id: HexId,
}

#[derive(Debug)]
struct SentVote {
    host: usize,
    generation: u32,
    epoch: Epoch,
    candidate: NodeId,
}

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

/// The sessions of one hive, each known by its last reply only.
#[derive(Debug)]
pub struct SessionTracker {
    master: Option<RunId>,
    /// Sessions whose last reply came later, in the hive's own time, are cut.
    moved_before: u64,
    /// When a write was acknowledged to a session, and which.
    acked: Vec<(u64, WriteId)>,
    /// What the last change of master left.
    pub move_policy: MovePolicy,
}

impl Default for SessionTracker {
    fn default() -> SessionTracker {
        SessionTracker {
            master: None,
            moved_before: u64::MAX,
            acked: Vec::new(),
            move_policy: MovePolicy::None,
        }
    }
}

impl World {
    pub fn record_violation(
        &mut self,
        invariant: &str,
        host: usize,
        details: impl FnOnce() -> String,
    ) {
        if self.invariants.disabled {
            return;
        }
        let text = format!("{invariant} at {}: {}", host_name(host), details());
        self.log(host, || format!("VIOLATED {text}"));
        self.invariants.violations.push(text);
    }

    /// Five times a second: what may hold for a while only (INV-24, INV-32).
    pub fn run_periodic_checks(&mut self) {
        self.schedule_in(200 * MS, SimEvent::PeriodicChecks);
        self.invariants.rounds += 1;
        if self.invariants.rounds.is_multiple_of(5) {
            self.drop_links_to_dead_masters();
            self.send_replica_acks();
        }
        self.check_two_masters();
        self.check_planned_changes();
        (0..self.hosts.len()).for_each(|host| self.check_leader(host));
    }
}

impl World {
    /// Looks at the core after its turn (INV-21).
    pub fn observe_election(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let (role, epoch, leadership) = sidecar.election.role_summary();
        let observed = ObservedState { role, epoch, leadership };
        if observed == sidecar.observed {
            return;
        }
        let (before, generation) =
            (std::mem::replace(&mut sidecar.observed, observed), sidecar.generation);
        self.log(host, || match observed.leadership {
            None => format!("is {:?} [{}], no leader", observed.role, observed.epoch),
            Some(leadership) => format!(
                "is {:?} [{}] under {} [{}], master {}",
                observed.role,
                observed.epoch,
                leadership.leader,
                leadership.epoch,
                leadership.master.addr
            ),
        });
        let Some(leadership) = observed.leadership.filter(|_| observed.role == NodeRole::Leader)
        else {
            return;
        };
        let leads_on = before.role == NodeRole::Leader
            && before.leadership.is_some_and(|old| old.epoch == leadership.epoch);
        if leads_on
            && before.leadership.map(|old| old.master.run_id) == Some(leadership.master.run_id)
        {
            return;
        }
        let same_master =
            before.leadership.map(|old| old.master.run_id) == Some(leadership.master.run_id);
        self.invariants.leaderships_started +=
            usize::from(before.role != NodeRole::Leader || !same_master);
        self.check_announcement(host, generation, leadership.epoch, leadership.master.run_id);
    }

    pub fn check_announcement(&mut self, host: usize, generation: u32, epoch: Epoch, run: HexId) {
        let now = self.now;
        let other = self.invariants.announcements.iter().rev().find(|entry| {
            let same = (entry.host, entry.generation) == (host, generation);
            let was_known = !same
                && self.net.is_stable(now, entry.host, host, (now - entry.at) + STABLE_PERIOD);
            entry.epoch == epoch && (was_known || (same && entry.run_id != run))
        });
        if let Some(other) = other.copied() {
            let host_name = host_name(other.host);
            self.record_violation("INV-21", host, || {
                format!("epoch {epoch} was already led by {host_name}")
            });
        }
        self.invariants.announcements.push(Announcement {
            epoch,
            host,
            generation,
            at: now,
            run_id: run,
        });
    }

    /// INV-22: the highest epoch a hive says it has seen never falls.
    pub fn check_heartbeat(&mut self, host: usize, frame: &Frame) {
        let Some(epoch) = frame.heartbeat().map(|heartbeat| heartbeat.epoch) else { return };
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = std::mem::replace(&mut sidecar.heartbeat_epoch, epoch);
        sidecar.heartbeat_seq = frame.seq;
        if epoch < before {
            self.record_violation("INV-22", host, || format!("epoch {before} -> {epoch}"));
        }
    }

    /// INV-36: an epoch is granted once.
    pub fn check_vote(&mut self, host: usize, to: NodeId, frame: &Frame) {
        let Message::Vote(vote) = &frame.message else { return };
        let Some(generation) = self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.generation)
        else {
            return;
        };
        let epoch = vote.epoch;
        let twice = self.invariants.votes.iter().any(|sent| {
            (sent.host, sent.generation, sent.epoch) == (host, generation, epoch)
                && sent.candidate != to
        });
        if twice {
            self.record_violation("INV-36", host, || format!("epoch {epoch} granted twice"));
        }
        self.invariants.votes.push(SentVote { host, generation, epoch, candidate: to });
    }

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

    /// INV-32: a leader's own master is the run it announced, and a master.
    pub fn check_leader(&mut self, host: usize) {
        let machine = &self.hosts[host];
        let addr = self.redis_addr(host);
        let invalid = machine.sidecar.as_ref().is_some_and(|sidecar| {
            let leadership =
                sidecar.observed.leadership.filter(|_| sidecar.observed.role == NodeRole::Leader);
            let redis = &machine.redis;
            !sidecar.frozen
                && !redis.frozen
                && leadership.is_some_and(|leadership| {
                    leadership.master.addr == addr
                        && (!redis.is_master() || redis.run_id != leadership.master.run_id)
                })
        });
        let since = &mut self.invariants.false_leader_since[host];
        if !invalid {
            *since = None;
        } else if self.now - *since.get_or_insert(self.now) > MAX_DETECTION_TIME {
            self.record_violation("INV-32", host, || {
                "leads with a Redis that is not its master".into()
            });
        }
    }

    pub fn record_events(&mut self, host: usize, events: Vec<Event>) {
        self.trace.record(self.now, host, &events);
        for Event { epoch, kind, reason, .. } in events {
            self.log(host, || format!("[{epoch}] {kind:?}: {reason}"));
            if let EventKind::BecameLeader(new)
            | EventKind::EpochRenewed(new)
            | EventKind::FollowedLeader(new) = &kind
            {
                self.check_new_leader(host, new);
                self.invariants
                    .master_changes
                    .extend(new.master_changed().then_some((host, new.planned)));
            }
            let (run_id, data) = (self.hosts[host].redis.run_id, self.hosts[host].redis.data);
            let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
            match kind {
                EventKind::SteppedDown {
                    cause: Cause::SplitBrain | Cause::BetterReach,
                    lost_bytes,
                } => {
                    self.invariants.discardable_runs[host] = Some(run_id);
                    self.invariants.discarded.push(data);
                    sidecar.reported_lost_bytes = lost_bytes;
                }
                EventKind::SwitchoverStep => sidecar.switchover_steps.push(reason),
                EventKind::BytesLost { bytes } => sidecar.reported_lost_bytes = Some(bytes),
                _ => {}
            }
        }
    }

    /// Each report continues the last one. A leadership that began after another one has a cause.
    pub fn check_new_leader(&mut self, host: usize, new: &NewLeader) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let last =
            sidecar.reported_leadership.replace(new.leadership).map(|last| last.master.run_id);
        let before = new.previous_master.map(|before| before.run_id);
        if before != last || (before.is_some() && new.cause == Cause::Started) {
            self.record_violation("INV-49", host, || format!("after {last:?} it reports {new:?}"));
        }
    }

    /// The master that a node has now was reported.
    pub fn check_master_reported(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let runs = [sidecar.observed.leadership, sidecar.reported_leadership]
            .map(|leadership| leadership.map(|leadership| leadership.master.run_id));
        if runs[0].is_some() && runs[0] != runs[1] {
            self.record_violation("INV-49", host, || format!("it has and reported {runs:?}"));
        }
    }
}

impl World {
    /// Before a Redis executes an order (INV-25, INV-27, INV-28, INV-31).
    pub fn check_order(&mut self, host: usize, order: RedisOrder) {
        if self.hosts[host].foreign.is_some() {
            self.record_violation("INV-27", host, || format!("a stranger was told {order:?}"));
        }
        let redis = &self.hosts[host].redis;
        let promotable = redis.upstream.is_some() && !self.hosts[host].cannot_promote;
        if promotable && matches!(order, RedisOrder::Promote { .. }) {
            let old = self.predecessor(host);
            (0..self.hosts.len())
                .for_each(|other| self.check_promotion(host, other, old.is_some()));
            if let Some(old) = old {
                self.check_handover(host, old);
            }
        }
    }

    pub fn check_promotion(&mut self, host: usize, other: usize, planned: bool) {
        let (winner, machine) = (&self.hosts[host].redis, &self.hosts[other]);
        let stable = self.net.is_stable(self.now, host, other, STABLE_PERIOD);
        if other == host || machine.foreign.is_some() || !machine.powered || !stable {
            return;
        }
        let awake =
            machine.sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen) && !machine.throttled;
        let consulted = awake && !machine.drops_votes && !self.hosts[host].throttled;
        let redis = &machine.redis;
        let has_copy = redis.alive && !redis.frozen && (redis.is_complete() || redis.is_loading());
        let host_name = host_name(other);
        if !winner.is_complete() && has_copy && (awake || machine.listed) {
            return self.record_violation("INV-25", host, || {
                format!("a blank made master, {host_name} has a copy")
            });
        }
        let eligible = redis.is_serving(self.now) && redis.is_complete() && !machine.cannot_promote;
        let same = self.history.lineage(winner.data) == self.history.lineage(redis.data);
        let ahead = same && self.ranks_first(other, (winner.data, winner.offset));
        if consulted
            && eligible
            && ahead
            && self.history.acked_missing_from(redis.data, winner.data) > 0
        {
            return self
                .record_violation("INV-28", host, || format!("made master, {host_name} has more"));
        }
        let route = machine.sidecar.as_ref().map(|sidecar| &sidecar.route);
        // What goes to this very Redis is not lost: a switchover of an acting leader was undone.
        let open = matches!(route, Some(Route::Forward { run_id, .. }) if *run_id != winner.run_id);
        // In a planned change the old master takes no writes any more, whoever still forwards to it.
        if consulted && open && !planned {
            self.record_violation("INV-31", host, || {
                format!("made master, {host_name} has its route open")
            });
        }
    }

    /// The host of the master that the promotion of this Redis succeeds in a planned change: its
    /// replica by now, or given up by an order.
    pub fn predecessor(&self, host: usize) -> Option<usize> {
        let addr = self.redis_addr(host);
        // An order is void once somebody leads in its epoch or a later one.
        let announced = &self.invariants.announcements;
        let open =
            |transfer: &SentTransfer| announced.iter().all(|entry| entry.epoch < transfer.epoch);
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
        let announcement = announced.last().filter(|entry| entry.host == host)?;
        let old = at(announcement.run_id).filter(|old| *old != host)?;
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

    /// Whether the copy of this host ranks before another one of its lineage: by term, then by offset. Where nodes
    /// know no terms it must also be the longer one.
    pub fn ranks_first(&self, host: usize, other: (Dataset, u64)) -> bool {
        let machine = &self.hosts[host];
        let (data, offset) = (machine.redis.data, machine.redis.offset);
        let copy = machine.sidecar.as_ref().and_then(|sidecar| sidecar.election.local_copy().0);
        let term = copy.and_then(|copy| copy.term).unwrap_or_else(|| self.term_of(data));
        let older = self.hosts.iter().any(|machine| machine.old_version);
        (term, offset) > (self.term_of(other.0), other.1) && !(older && offset <= other.1)
    }

    /// The newest term of all copies that this one contains; one that is not known may be as new as any.
    pub fn term_of(&self, data: Dataset) -> Term {
        let known = self.hosts.iter().filter_map(|machine| {
            let copy = machine.sidecar.as_ref()?.election.local_copy().0?;
            let same = copy.info.replid == machine.redis.replid && machine.redis.is_complete();
            Some((machine.redis.data, copy.term.filter(|_| same)?))
        });
        let contained = known.clone().filter(|(other, _)| self.history.is_prefix(*other, data));
        let term = contained.map(|(_, term)| term).max();
        term.or_else(|| known.map(|(_, term)| term).max()).unwrap_or_default()
    }

    /// INV-29: a partial resync continues the very data the replica has.
    pub fn check_partial_resync(&mut self, host: usize, source: usize) {
        let (own_data, other_data) = (self.hosts[host].redis.data, self.hosts[source].redis.data);
        if !self.history.is_prefix(own_data, other_data) {
            let host_name = host_name(source);
            self.record_violation("INV-29", host, || {
                format!("partial resync from {host_name} over other data")
            });
        }
    }

    /// Before a replica flushes what it has for a file (INV-26, INV-27, INV-30).
    pub fn check_flush(&mut self, host: usize, sync: FullSync) {
        let source = sync.from.0;
        if self.hosts[source].foreign.is_some() {
            // A Redis whose hive is dead or frozen, or was a moment ago, goes on by itself to wherever
            // it was pointed.
            let awake = self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen);
            if awake && !self.net.had_fault(self.now, host, host, STABLE_PERIOD) {
                self.record_violation("INV-27", host, || "copies a stranger's data".into());
            }
            // From then on the stranger's data are data of this hive, for all anybody can tell.
            self.invariants.disabled = true;
            return;
        }
        let redis = &self.hosts[host].redis;
        let lost = self.history.acked_missing_from(redis.data, sync.data);
        if !redis.is_complete() || lost == 0 {
            return;
        }
        let (own_data, other_data) = (redis.data, sync.data);
        let host_name = host_name(source);
        let restored = |data| self.invariants.restored_lineage == Some(self.history.lineage(data));
        // Its leader stepped down when the other copy was worth more.
        let discardable = self.invariants.discardable_runs[host] == Some(redis.run_id);
        match (restored(own_data), restored(other_data)) {
            (false, true) => return,
            (true, false) => {
                return self.record_violation("INV-48", host, || {
                    format!("restored data wiped by {host_name}")
                });
            }
            _ => {}
        }
        if self.history.lineage(own_data) != self.history.lineage(other_data) {
            let measure = |data| (dataset_bytes(data) / MIB, data.keys());
            if measure(other_data) < measure(own_data) && !discardable {
                self.record_violation("INV-26", host, || {
                    format!("{lost} writes wiped by {host_name}")
                });
            }
            return;
        }
        // Without a hive beside it nobody keeps a Redis from going where it was pointed.
        let supervised = self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen);
        // A Redis whose master restarted goes back to that address by itself, before any hive can tell.
        let supervised =
            supervised && self.now - self.invariants.redis_started_at[source] > STABLE_PERIOD;
        // The master has gone on since the file was begun: its node knows the term of what it has now.
        let now = self.hosts[source].redis.data;
        let master = if self.history.is_prefix(other_data, now) { now } else { other_data };
        // The term of a replica of that side may only be known from the copy of its master, which is replaced too.
        let unknown = self.hosts[host]
            .sidecar
            .as_ref()
            .and_then(|sidecar| sidecar.election.local_copy().0?.term)
            .is_none();
        let discarded =
            self.invariants.discarded.iter().any(|data| self.history.is_prefix(own_data, *data));
        let discardable = discardable || (unknown && discarded);
        if self.ranks_first(host, (master, sync.offset)) && supervised && !discardable {
            self.record_violation("INV-30", host, || {
                format!("{lost} writes given up for {host_name}")
            });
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
            || self.history.acked_missing_from(own_data, Dataset::EMPTY) == 0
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
}

impl World {
    /// INV-23: a route never goes back to an older epoch.
    pub fn check_route(&mut self, host: usize, route: &Route) {
        let Route::Forward { epoch, .. } = route else { return };
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = sidecar.routed_epoch;
        sidecar.routed_epoch = before.max(*epoch);
        if *epoch < before {
            self.record_violation("INV-23", host, || format!("route {before} -> {epoch}"));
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
                .find(|entry| entry.epoch == epoch && entry.run_id == run)
                .map(|entry| entry.at);
            let newer = at.filter(|at| *at > self.invariants.newest_leadership.announced_at);
            if let Some(at) = newer {
                self.invariants.newest_leadership =
                    NewestLeadership { announced_at: at, epoch, run_id: run };
            }
        }
        self.check_two_routes(host);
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

    pub fn check_two_masters(&mut self) {
        let mut routes: Vec<(usize, HexId)> = Vec::new();
        for (host, machine) in self.hosts.iter().enumerate() {
            let Some(sidecar) = machine.sidecar.as_ref().filter(|sidecar| !sidecar.frozen) else {
                continue;
            };
            if let Route::Forward { run_id, .. } = sidecar.route {
                routes.push((host, run_id));
            }
        }

        let split_brain = routes.iter().any(|(a, run)| {
            routes.iter().any(|(b, other)| a < b && run != other && self.fully_connected(*a, *b))
        });
        if !split_brain {
            self.invariants.two_masters_since = None;
            return;
        }
        let since = *self.invariants.two_masters_since.get_or_insert(self.now);
        if self.now - since > MAX_SPLIT_BRAIN {
            let text = format!("{routes:?}");
            self.record_violation("INV-24", routes[0].0, || {
                format!("two masters take clients: {text}")
            });
        }
    }

    /// Whether two hives and everybody either of them reaches all reach each other, undisturbed.
    pub fn fully_connected(&self, a: usize, b: usize) -> bool {
        let duration = 200 * MS;
        self.net.is_stable(self.now, a, b, duration)
            && (0..self.hosts.len()).filter(|c| self.hosts[*c].sidecar.is_some()).all(|c| {
                c == a
                    || c == b
                    || (self.net.is_stable(self.now, a, c, duration)
                        && self.net.is_stable(self.now, b, c, duration))
            })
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

    /// A client reads the data as it was after this write.
    pub fn check_read(
        &mut self,
        host: usize,
        run_id: HexId,
        write: WriteId,
        known: Option<WriteId>,
    ) {
        let read_data = self.history.dataset_after(write);
        if let Some(known) = known
            .filter(|known| !self.history.is_prefix(self.history.dataset_after(*known), read_data))
        {
            self.record_violation("INV-47", host, || {
                format!("a client reads write {write} of {run_id:?}, and not {known}, which was known before")
            });
        }
    }

    /// A write of this master was acknowledged through this hive.
    pub fn record_session_ack(&mut self, host: usize, run_id: RunId, write: WriteId) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let at = now + sidecar.clock_offset;
        let sessions = &mut sidecar.sessions;
        if sessions.master == Some(run_id) {
            if sessions.acked.len() == MAX_TRACKED_REPLIES {
                sessions.acked.remove(0);
            }
            sessions.acked.push((at, write));
        }
    }

    /// INV-45: a session that goes on with another master has seen nothing that is not there.
    pub fn check_moved_sessions(&mut self, host: usize, route: &Route, move_policy: MovePolicy) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let sessions = &mut sidecar.sessions;
        let before = match move_policy {
            MovePolicy::None => 0,
            MovePolicy::Lossless => u64::MAX,
            MovePolicy::Failover { replied_before: before }
            | MovePolicy::Switchover { replied_before: before } => before.0,
        };
        sessions.moved_before = sessions.moved_before.min(before);
        let (run_id, alive) = (route.run_id(), sessions.moved_before);
        sessions.acked.retain(|(at, _)| *at < alive);
        let Some(run_id) = run_id else { return };
        sessions.moved_before = u64::MAX;
        if sessions.master.replace(run_id) == Some(run_id) {
            return;
        }
        sessions.move_policy = move_policy;
        let acked: Vec<WriteId> = sessions.acked.iter().map(|(_, write)| *write).collect();
        let Some(machine) = self.hosts.iter().find(|machine| machine.redis.run_id == run_id) else {
            return;
        };
        let data = machine.redis.data;
        let missing = acked
            .iter()
            .find(|write| !self.history.is_prefix(self.history.dataset_after(**write), data));
        if let Some(write) = missing {
            self.record_violation("INV-45", host, || {
                format!(
                    "a session that saw write {write} goes on with {run_id:?}, by {move_policy:?}"
                )
            });
        }
    }
}

impl World {
    /// A hive wakes: what it slept does not count as holding.
    pub fn restart_hold_timer(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.held_since = sidecar.held_since.map(|(epoch, _)| (epoch, now));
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

    pub fn check_admin_timeout(&mut self, token: usize, now: Micros) {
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
