//! The checks of the invariants in `docs/internals/invariants.md` that must hold at every moment.
//! The model calls them when something happens, and they see the true state of all hosts, which no
//! node does. What must hold at the end of a run is checked in [`crate::seeded_run`], and what the
//! checks tolerate is in [`crate::fault_model`].

use std::collections::{BTreeMap, BTreeSet};

use hive_election::journal_events::{Event, EventKind, NewLeader};
use hive_election::{
    AdminResult, Cause, Epoch, Frame, Incarnation, Message, MovePolicy, NodeId, NodeRole,
    RedisAddr, RedisOrder, Route, RunId, Term,
};

use crate::fault_model::Boundary;
use crate::history::{Dataset, WriteId};
use crate::ranks::Ranks;
use crate::redis::{FullSync, ReplicaLink, dataset_bytes};
use crate::sidecar::{ObservedState, Sidecar};
use crate::world::{MS, Micros, ProcessId, SEC, SimEvent, World, host_name};

/// Two nodes that no fault has separated for this long must know each other's state.
const STABLE_PERIOD: Micros = 1_500 * MS;

/// How long two masters may accept clients among nodes that all reach each other (INV-24).
const MAX_SPLIT_BRAIN: Micros = STABLE_PERIOD;

/// How long a leader may take to notice that its Redis is no longer its master (INV-32).
const MAX_DETECTION_TIME: Micros = STABLE_PERIOD;

/// How long clients may be held (INV-39): one second, plus a margin for a late event loop and for
/// the interval of the periodic checks.
const MAX_HOLD: Micros = 1_400 * MS;

/// How long the answer to an operator's request may take (INV-41).
const ADMIN_REQUEST_TIMEOUT: Micros = 10 * SEC + 300 * MS;

/// A promotion within this time of a leadership transfer counts as part of that switchover.
const TRANSFER_WINDOW: Micros = 3 * SEC;

/// How long a node may take to notice that a peer died: `--peer-timeout` and a margin.
const PEER_DETECTION_TIME: Micros = 1_100 * MS;

/// `--last-copy-timeout`
const LAST_COPY_TIMEOUT: Micros = 60 * SEC;

/// How many replies are remembered for the sessions of one sidecar.
const MAX_TRACKED_REPLIES: usize = 256;

const MIB: u64 = 1 << 20;

/// The invariants that say which copy must win.
const BROKEN_BY_WRONG_ELECTION: [&str; 6] =
    ["INV-25", "INV-26", "INV-28", "INV-30", "INV-58", "INV-59"];

/// A hive whose master is a foreign Redis copies it and gives it orders, and its writes fail.
const BROKEN_BY_FOREIGN_MASTER: [&str; 3] = ["INV-27", "INV-35", "INV-55"];

/// The violations of a run, and the records from which checks and tests draw their conclusions.
#[derive(Debug, Default)]
pub struct Invariants {
    /// One line for each violation, which begins with the number of the invariant.
    pub violations: Vec<String>,
    /// A test has planted faults in the election, to show that the volumes do not rely on it. That
    /// breaks the invariants in `BROKEN_BY_WRONG_ELECTION`, and no others.
    pub has_wrong_election: bool,
    /// How many full syncs have begun.
    pub full_syncs: u64,
    /// How long the loads of all full syncs take together.
    pub(crate) load_time: Micros,
    /// How often each host has probed each Redis address.
    pub probes: BTreeMap<(usize, RedisAddr), u64>,
    /// The requests of operators. The token of a request is its index plus one.
    pub admin_requests: Vec<TrackedAdminRequest>,
    /// How many vote requests were sent.
    pub vote_requests: u64,
    /// Each reported change of master: the reporting host, and whether it calls the change planned.
    pub master_changes: Vec<(usize, bool)>,
    /// How many confirmations of markers were sent.
    pub confirmations: u64,
    pub transfers: Vec<SentTransfer>,
    newest_leadership: NewestLeadership,
    pub(crate) ranks: Ranks,
    /// When a person last changed the role of the Redis of each host.
    pub(crate) orders_by_hand: BTreeMap<usize, Micros>,
    /// The address and incarnation of every sidecar that was ever started.
    pub(crate) identities: BTreeMap<ProcessId, (NodeId, Incarnation)>,
    pub(crate) announcements: Vec<Announcement>,
    /// How often a node began to lead, or to lead with another master. A leader that only continues
    /// in a new epoch is not counted.
    pub leaderships_started: usize,
    votes: Vec<SentVote>,
    /// The data that leaders had when they stepped down for a leader with more replicas, or for one
    /// that more nodes reach. Losing this data is no violation.
    discarded: Vec<Dataset>,
    /// The hosts whose Redis has left a restore or an import, and has not synced since. Its data
    /// counts as empty, even if nothing has replaced the hive's copy there (ELECTION 2.11, 2.12).
    pub(crate) abandoned_loads: BTreeSet<usize>,
    /// The data of each host at its last promotion, with the newest term among the copies that this
    /// data contained then. A full sync replaces those copies, but not what the data is worth.
    promoted_terms: BTreeMap<usize, (Dataset, Term)>,
    /// The data of each RDB file that was promoted without `--persistence`. For the election it
    /// begins a new lineage, while the history of writes has it in the old one.
    promoted_files: Vec<Dataset>,
    /// The hosts with a foreign Redis that a Redis has copied while its sidecar could not act.
    copied_strangers: BTreeSet<usize>,
    /// A Redis without a running sidecar has copied a restore or an import from its former master.
    pub(crate) has_unguarded_load: bool,
    /// The hosts whose sidecar has missed their last full sync, and so cannot tell what they hold.
    unguarded_copies: BTreeSet<usize>,
    two_masters_since: Option<Micros>,
    /// How often the periodic checks have run.
    rounds: u64,
}

impl Invariants {
    pub(crate) fn is_violated(&self) -> bool {
        !self.violations.is_empty()
    }

    pub fn votes_sent_by(&self, host: usize) -> usize {
        self.votes.iter().filter(|vote| vote.host == host).count()
    }
}

/// A node became leader, or continued in a new epoch or with another master.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Announcement {
    pub epoch: Epoch,
    host: usize,
    generation: u32,
    at: Micros,
    /// The run of its master.
    pub run_id: RunId,
}

#[derive(Debug)]
struct SentVote {
    host: usize,
    generation: u32,
    epoch: Epoch,
    candidate: NodeId,
}

/// The request of an operator, and its answer.
#[derive(Debug)]
pub struct TrackedAdminRequest {
    pub host: usize,
    pub generation: u32,
    /// When the request was sent, plus the time for which its sidecar was frozen or throttled.
    pub(crate) since: Micros,
    pub(crate) result: Option<AdminResult>,
    pub text: String,
    /// No answer is expected any more: the sidecar died, or the timeout was already reported.
    pub(crate) abandoned: bool,
}

/// A `TransferLeadership` frame, by which a leader orders its successor to lead.
#[derive(Clone, Copy, Debug)]
pub struct SentTransfer {
    pub epoch: Epoch,
    pub to: usize,
    sent_at: Micros,
    /// The run of the master before the switchover.
    old_master: RunId,
    new_master: RunId,
}

/// Of all leaderships to whose master any node has forwarded clients, the one that was announced
/// last.
#[derive(Clone, Copy, Debug, Default)]
struct NewestLeadership {
    announced_at: Micros,
    epoch: Epoch,
    run_id: RunId,
}

/// The writes that the client sessions of one sidecar have seen. The model has no real sessions: it
/// treats each acknowledged write as a session that has been idle since that reply.
#[derive(Debug)]
pub struct SessionTracker {
    master: Option<RunId>,
    /// Only sessions whose last reply came before this time, on the sidecar's clock, move to the
    /// next master. The others are disconnected.
    moved_before: u64,
    /// Each acknowledged write, with the time of its reply on the sidecar's clock.
    acked: Vec<(u64, WriteId)>,
    /// The policy with which the sessions moved at the last change of master.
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
    pub(crate) fn record_violation(
        &mut self,
        invariant: &str,
        host: usize,
        details: impl FnOnce() -> String,
    ) {
        let is_among = |numbers: &[&str]| numbers.iter().any(|it| invariant.starts_with(it));
        if self.invariants.has_wrong_election && is_among(&BROKEN_BY_WRONG_ELECTION) {
            return;
        }
        if is_among(&BROKEN_BY_FOREIGN_MASTER)
            && self.excuses(Boundary::NoFence, self.has_foreign_master())
        {
            return;
        }
        let text = format!("{invariant} at {}: {}", host_name(host), details());
        self.log(host, || format!("VIOLATED {text}"));
        self.invariants.violations.push(text);
    }

    /// Whether a foreign Redis that some Redis has copied unguarded was announced as the master.
    fn has_foreign_master(&self) -> bool {
        let copied = &self.invariants.copied_strangers;
        self.invariants
            .announcements
            .iter()
            .any(|it| copied.iter().any(|host| self.hosts[*host].redis.run_id == it.run_id))
    }

    /// Lets the running Redis of this host lose its data, for this reason.
    pub(crate) fn allow_discarding(&mut self, host: usize, reason: Boundary) {
        self.hosts[host].discardable_run = Some((self.hosts[host].redis.run_id, reason));
    }

    #[track_caller]
    fn excuses_discarding(&self, host: usize) -> bool {
        let (machine, abandoned) = (&self.hosts[host], &self.invariants.abandoned_loads);
        let reason = machine.discardable_run.filter(|(run, _)| *run == machine.redis.run_id);
        reason.is_some_and(|(_, reason)| self.excuses(reason, true))
            || self.excuses(Boundary::DiscardedByPerson, abandoned.contains(&host))
    }

    /// Whether two nodes may lack each other's state, because they are apart, or were a moment ago.
    #[track_caller]
    fn excuses_ignorance(&self, a: usize, b: usize) -> bool {
        self.excuses(Boundary::Partition, !self.net.can_reach_peer(a, b))
            || self.excuses(Boundary::Settling, self.net.had_fault(self.now, a, b, STABLE_PERIOD))
    }

    /// Runs five times a second, and checks the states that are only allowed for a limited time.
    /// Every fifth call also does the work that Redis does once a second.
    pub(crate) fn run_periodic_checks(&mut self) {
        self.schedule_in(200 * MS, SimEvent::PeriodicChecks);
        self.invariants.rounds += 1;
        if self.invariants.rounds.is_multiple_of(5) {
            self.drop_links_to_dead_masters();
            self.send_replica_acks();
        }
        self.check_two_masters();
        self.check_planned_changes();
        self.check_write_status();
        (0..self.hosts.len()).for_each(|host| self.check_leader(host));
    }
}

/// Checks of elections, and of what nodes report about them.
impl World {
    /// Records the role and leadership of a node after a turn, and checks a new announcement.
    pub(crate) fn observe_election(&mut self, host: usize) {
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
        let same_epoch = before.role == NodeRole::Leader
            && before.leadership.is_some_and(|old| old.epoch == leadership.epoch);
        let same_master =
            before.leadership.map(|old| old.master.run_id) == Some(leadership.master.run_id);
        if same_epoch && same_master {
            return;
        }
        self.invariants.leaderships_started +=
            usize::from(before.role != NodeRole::Leader || !same_master);
        self.check_announcement(host, generation, leadership.epoch, leadership.master.run_id);
    }

    /// INV-21: two nodes never lead the same epoch, and no node announces two masters in one epoch.
    fn check_announcement(&mut self, host: usize, generation: u32, epoch: Epoch, run: RunId) {
        let other = self.invariants.announcements.iter().rev().find(|entry| {
            let same = (entry.host, entry.generation) == (host, generation);
            let sidecar = self.hosts[entry.host].sidecar.as_ref();
            let has_ended = sidecar.is_none_or(|it| it.generation != entry.generation);
            let knows_other = || {
                let peers = self.running_sidecar(host).election.status().peers;
                self.config.quorum > 1 || peers.iter().any(|it| it.node == self.node_id(entry.host))
            };
            let is_unknown = || {
                self.excuses(Boundary::FailedProcess, has_ended || !self.is_awake(entry.host))
                    || self.excuses_ignorance(entry.host, host)
                    || self.excuses(Boundary::Partition, entry.run_id == run && !knows_other())
            };
            entry.epoch == epoch && if same { entry.run_id != run } else { !is_unknown() }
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
            at: self.now,
            run_id: run,
        });
    }

    /// INV-22: the epoch in the heartbeats of a sidecar never falls.
    pub(crate) fn check_heartbeat(&mut self, host: usize, frame: &Frame) {
        let Some(heartbeat) = frame.heartbeat() else { return };
        self.check_ranks(host, heartbeat);
        let epoch = heartbeat.epoch;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = std::mem::replace(&mut sidecar.heartbeat_epoch, epoch);
        sidecar.heartbeat_seq = frame.seq;
        if epoch < before {
            self.record_violation("INV-22", host, || format!("epoch {before} -> {epoch}"));
        }
    }

    /// INV-36: a sidecar votes for only one candidate in an epoch.
    pub(crate) fn check_vote(&mut self, host: usize, to: NodeId, frame: &Frame) {
        self.record_reported_rank(host, &frame.message);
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
            self.record_violation("INV-36", host, || format!("voted twice in epoch {epoch}"));
        }
        self.invariants.votes.push(SentVote { host, generation, epoch, candidate: to });
    }

    /// Counts vote requests and confirmations, and records leadership transfers.
    pub(crate) fn record_sent_frame(&mut self, to: NodeId, frame: &Frame) {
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
            new_master: transfer.master.run_id,
        });
    }

    /// INV-32: a leader soon notices that its own Redis has restarted or was demoted.
    fn check_leader(&mut self, host: usize) {
        let machine = &self.hosts[host];
        let addr = self.redis_addr(host);
        let invalid = machine.sidecar.as_ref().is_some_and(|sidecar| {
            let leadership =
                sidecar.observed.leadership.filter(|_| sidecar.observed.role == NodeRole::Leader);
            let redis = &machine.redis;
            !sidecar.frozen
                && leadership.is_some_and(|leadership| {
                    leadership.master.addr == addr
                        && (!redis.is_master() || redis.run_id != leadership.master.run_id)
                })
                && !self.excuses(Boundary::FailedProcess, redis.frozen || redis.is_busy(self.now))
        });
        let since = &mut self.hosts[host].false_leader_since;
        if !invalid {
            *since = None;
        } else if self.now - *since.get_or_insert(self.now) > MAX_DETECTION_TIME {
            self.record_violation("INV-32", host, || {
                "leads with a Redis that is not its master".into()
            });
        }
    }

    /// Logs the events that an election reports, and records what checks and tests need of them.
    pub(crate) fn record_events(&mut self, host: usize, events: Vec<Event>) {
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
            let data = self.data(host);
            let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
            if let EventKind::SteppedDown { .. } = kind {
                sidecar.step_down_reason.clone_from(&reason);
            }
            match kind {
                EventKind::SteppedDown {
                    cause: Cause::SplitBrain | Cause::BetterReach,
                    lost_bytes,
                } => {
                    sidecar.reported_lost_bytes = lost_bytes;
                    self.allow_discarding(host, Boundary::UnconfirmedWrites);
                    self.invariants.discarded.push(data);
                }
                EventKind::SwitchoverStep => sidecar.switchover_steps.push(reason),
                EventKind::BytesLost { bytes } => sidecar.reported_lost_bytes = Some(bytes),
                _ => {}
            }
        }
    }

    /// INV-49: when a node reports a new leadership, the report must name the master of the node's
    /// previous report as the previous master, and must give a cause for the change.
    fn check_new_leader(&mut self, host: usize, new: &NewLeader) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let last =
            sidecar.reported_leadership.replace(new.leadership).map(|last| last.master.run_id);
        let before = new.previous_master.map(|before| before.run_id);
        if before != last || (before.is_some() && new.cause == Cause::Started) {
            self.record_violation("INV-49", host, || format!("after {last:?} it reports {new:?}"));
        }
    }

    /// INV-49: the master that a node uses must be the one that it last reported in an event.
    pub(crate) fn check_master_reported(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let runs = [sidecar.observed.leadership, sidecar.reported_leadership]
            .map(|leadership| leadership.map(|leadership| leadership.master.run_id));
        if runs[0].is_some() && runs[0] != runs[1] {
            self.record_violation("INV-49", host, || {
                format!("its master and the reported one differ: {runs:?}")
            });
        }
    }
}

/// Of two lineages, the larger one wins (ELECTION 2.4).
fn data_size(data: Dataset) -> impl Ord {
    (dataset_bytes(data) / MIB, data.keys())
}

/// Checks of promotions, syncs and exits, which can lose data.
impl World {
    /// Checks an order before a Redis executes it. INV-27: a foreign Redis must never get an order.
    pub(crate) fn check_order(&mut self, host: usize, order: RedisOrder) {
        if self.hosts[host].foreign.is_some() {
            self.record_violation("INV-27", host, || format!("a foreign Redis got {order:?}"));
        }
        let redis = &self.hosts[host].redis;
        if redis.follows_loader() && matches!(order, RedisOrder::Follow(_)) {
            self.invariants.abandoned_loads.insert(host);
        } else if !order.preserves_role() {
            self.invariants.abandoned_loads.remove(&host);
        }
        let promotable = redis.upstream.is_some() && !self.hosts[host].cannot_promote;
        if promotable && matches!(order, RedisOrder::Promote { .. }) {
            if self.config.persistence.is_none() && !redis.is_complete() && !redis.data.is_empty() {
                self.invariants.promoted_files.push(redis.data);
            }
            self.record_promoted_data(host);
            let data = self.data(host);
            let contained = self.contained_term(data).map(|term| (host, (data, term)));
            self.invariants.promoted_terms.extend(contained);
            let old = self.predecessor(host);
            (0..self.hosts.len()).for_each(|other| self.check_promotion(host, other, old));
            if let Some(old) = old {
                self.check_handover(host, old);
            }
        }
    }

    /// Compares the Redis of `host`, which is being promoted, with the host `other`. `other` must
    /// have no copy if the promoted Redis is empty (INV-25), no better copy (INV-28), and in a
    /// failover no open route to another running Redis (INV-31).
    fn check_promotion(&mut self, host: usize, other: usize, predecessor: Option<usize>) {
        let (winner, machine) = (&self.hosts[host].redis, &self.hosts[other]);
        if other == host || machine.foreign.is_some() || machine.outside || !machine.powered {
            return;
        }
        let (redis, host_name) = (&machine.redis, host_name(other));
        let is_stored =
            self.config.persistence.is_some() && !winner.is_complete() && !winner.data.is_empty();
        let has_copy =
            redis.alive && !redis.follows_loader() && (redis.is_complete() || redis.is_loading());
        if !winner.is_complete()
            && !is_stored
            && has_copy
            && !self.excuses_ignorance(host, other)
            && !self.excuses(
                Boundary::FailedProcess,
                redis.frozen || (!machine.listed && (!self.is_awake(other) || machine.throttled)),
            )
        {
            return self.record_violation("INV-25", host, || {
                format!("promoted while empty, but {host_name} has a copy")
            });
        }
        let same = self.history.lineage(winner.data) == self.history.lineage(redis.data);
        if redis.alive
            && redis.is_complete()
            && same
            && self.history.acked_missing_from(redis.data, winner.data) > 0
            && self.ranks_first(other, (self.term_of(winner.data), winner.offset))
            && !self.excuses_missing_vote(host, other)
            && !self.excuses(Boundary::FailedProcess, redis.frozen)
            && !self.excuses(
                Boundary::UnconfirmedWrites,
                !self.reaches_quorum(other) && self.config.sync_replicas == 0,
            )
            && !self.excuses(Boundary::FirstRelease, self.loses_by_offset(other, winner.offset))
            && !self.excuses(Boundary::UnconfirmedWrites, !self.net.is_stable(self.now, host, other, 0))
            // A switchover compares only the copies that the old leader reaches.
            && !predecessor.is_some_and(|old| self.excuses_ignorance(old, other))
        {
            return self.record_violation("INV-28", host, || {
                format!("promoted, but {host_name} has a better copy")
            });
        }
        // The proxies forward nothing once their lease has ended.
        let route =
            machine.sidecar.as_ref().filter(|it| it.has_lease(self.now)).map(|it| &it.route);
        // A route to the promoted Redis itself loses no writes. A node can still have such a route
        // after the switchover of an acting leader was undone. Nor does a route to a Redis that has ended.
        let master = match route {
            Some(Route::Forward { run_id, .. }) if *run_id != winner.run_id => {
                self.host_of_run(*run_id)
            }
            _ => None,
        };
        // Without a quorum, that node may reach another side of a split brain and use its master. If the
        // winner is empty, that node may also still wait for the other side, by its own `--bootstrap-timeout`.
        let is_with_other_side = |master| {
            self.config.quorum < 2
                && (self.net.is_stable(self.now, other, master, 0) || !winner.is_complete())
                && self.excuses_ignorance(host, master)
        };
        // In a switchover the old master accepts no more writes, so routes to it are harmless.
        if let Some(master) =
            master.filter(|it| self.hosts[*it].redis.alive && predecessor.is_none())
            && !self.excuses_missing_vote(host, other)
            && !self.excuses_order_by_hand(master)
            && !is_with_other_side(master)
        {
            self.record_violation("INV-31", host, || {
                format!("promoted, but {host_name} has its route open")
            });
        }
    }

    /// Whether `winner` may have been elected without the vote of `other`.
    #[track_caller]
    fn excuses_missing_vote(&self, winner: usize, other: usize) -> bool {
        let voter = &self.hosts[other];
        let is_late = voter.drops_votes || voter.throttled || self.hosts[winner].throttled;
        self.excuses(Boundary::FailedProcess, !self.is_awake(other) || is_late)
            || self.excuses_ignorance(winner, other)
    }

    /// Whether this node could get the votes of a quorum. Without `--members`, the vote of a
    /// stopping node does not count, not even its own.
    fn reaches_quorum(&self, host: usize) -> bool {
        let votes = |voter: &usize| {
            let machine = &self.hosts[*voter];
            let counts = |it: &Sidecar| self.config.members > 0 || it.stopping_since.is_none();
            machine.sidecar.as_ref().is_some_and(counts) && self.net.can_reach_peer(host, *voter)
        };
        let quorum = self.config.quorum as usize;
        quorum < 2 || (0..self.hosts.len()).filter(votes).count() >= quorum
    }

    /// Whether the last leadership of this node has ended in a switchover.
    pub(crate) fn has_handed_over(&self, host: usize) -> bool {
        let sidecar = self.hosts[host].sidecar.as_ref();
        sidecar.is_some_and(|it| it.step_down_reason.ends_with("which has every byte"))
    }

    /// If the promotion of this host's Redis is part of a switchover, the host of the old master.
    fn predecessor(&self, host: usize) -> Option<usize> {
        let addr = self.redis_addr(host);
        // A leadership transfer no longer counts once any node has begun its epoch or a later one since,
        // unless the news is still on its way.
        let announced = &self.invariants.announcements;
        let open = |transfer: &SentTransfer| {
            let mut known = announced.iter().filter(|it| it.host == host || self.now - it.at > MS);
            known.all(|entry| entry.epoch < transfer.epoch || entry.at < transfer.sent_at)
        };
        let recent = |transfer: &&SentTransfer| {
            // If both servers have ended since, a promotion begins with other data, and is no switchover.
            let is_alive = |run| self.host_of_run(run).is_some_and(|it| self.hosts[it].redis.alive);
            (is_alive(transfer.old_master) || is_alive(transfer.new_master))
                && transfer.to == host
                && self.now - transfer.sent_at < TRANSFER_WINDOW
                && open(transfer)
        };
        let ordered =
            self.invariants.transfers.iter().rev().find(recent).map(|transfer| transfer.old_master);

        if let Some(run) = ordered {
            return self.host_of_run(run).filter(|old| *old != host);
        }
        // An acting leader that promotes its own Redis sends no transfer. It demotes the old master
        // first.
        let announcement =
            announced.last().filter(|it| it.host == host && self.has_handed_over(host))?;
        let old = self.host_of_run(announcement.run_id).filter(|old| *old != host)?;
        let redis = &self.hosts[old].redis;
        let demoted = [Some(addr), Some(RedisAddr::DETACHED)].contains(&redis.upstream);
        (redis.alive && demoted).then_some(old)
    }

    /// INV-37: the new master of a switchover holds every acknowledged write of the old one.
    fn check_handover(&mut self, host: usize, old: usize) {
        let (own_data, other_data) = (self.hosts[host].redis.data, self.hosts[old].redis.data);
        let missing = self.history.acked_missing_from(other_data, own_data);
        if missing > 0
            && !self.excuses(Boundary::DiscardedByPerson, self.replaces(own_data, other_data))
        {
            let host_name = host_name(old);
            self.record_violation("INV-37", host, || {
                format!("takes over without {missing} writes of {host_name}")
            });
        }
    }

    /// Whether the copy of this host ranks before `other`, a term and offset of the same
    /// lineage. Copies rank by term, then by offset.
    fn ranks_first(&self, host: usize, other: (Term, u64)) -> bool {
        let machine = &self.hosts[host];
        let (data, offset) = (machine.redis.data, machine.redis.offset);
        let copy = machine.sidecar.as_ref().and_then(|sidecar| sidecar.election.local_copy().0);
        let term = copy.and_then(|copy| copy.term).unwrap_or_else(|| self.term_of(data));
        (term, offset) > other
    }

    /// Whether any node runs the first release, which has no terms, and the copy of this host is not
    /// beyond `offset`.
    fn loses_by_offset(&self, host: usize, offset: u64) -> bool {
        self.hosts.iter().any(|it| it.old_version) && self.hosts[host].redis.offset <= offset
    }

    /// Estimates the term of `data`: the newest term among the nodes' copies that are a prefix of
    /// `data`. If none of them has a known term, returns the newest term of any copy, because an
    /// unknown term may be as new as any other.
    fn term_of(&self, data: Dataset) -> Term {
        let newest = || self.known_terms().map(|(_, term)| term).max();
        self.contained_term(data).or_else(newest).unwrap_or_default()
    }

    fn contained_term(&self, data: Dataset) -> Option<Term> {
        let contained =
            self.known_terms().filter(|(other, _)| self.history.is_prefix(*other, data));
        contained.map(|(_, term)| term).max()
    }

    /// The data of each complete copy whose node knows its term.
    fn known_terms(&self) -> impl Iterator<Item = (Dataset, Term)> {
        self.hosts.iter().filter_map(|machine| {
            let copy = machine.sidecar.as_ref()?.election.local_copy().0?;
            let same = copy.info.replid == machine.redis.replid && machine.redis.is_complete();
            Some((machine.redis.data, copy.term.filter(|_| same)?))
        })
    }

    /// INV-29: a partial resync continues exactly the data that the replica has.
    pub(crate) fn check_partial_resync(&mut self, host: usize, source: usize) {
        self.invariants.abandoned_loads.remove(&host);
        let (own_data, other_data) = (self.hosts[host].redis.data, self.hosts[source].redis.data);
        if !self.history.is_prefix(own_data, other_data) {
            let host_name = host_name(source);
            self.record_violation("INV-29", host, || {
                format!("partial resync from {host_name} over other data")
            });
        }
    }

    /// Checks a replica that is about to flush its data for a full sync. The new data must not come
    /// from a foreign Redis (INV-27), replace restored data (INV-48), be a smaller data set of
    /// another lineage (INV-26), or rank lower in the same lineage (INV-30).
    pub(crate) fn check_flush(&mut self, host: usize, sync: FullSync) {
        let source = sync.from.0;
        if self.hosts[source].foreign.is_some() {
            let is_unguarded =
                !self.is_awake(host) || self.net.had_fault(self.now, host, host, STABLE_PERIOD);
            if self
                .excuses(Boundary::NoFence, is_unguarded && !self.hosts[host].redis.has_fenced_link)
            {
                self.invariants.copied_strangers.insert(source);
            } else {
                self.record_violation("INV-27", host, || "copies a foreign Redis".into());
            }
            return;
        }
        self.invariants.has_unguarded_load |=
            self.hosts[source].redis.follows_loader() && self.is_unguarded(host);
        let was_unguarded = self.invariants.unguarded_copies.remove(&host);
        if self.is_unguarded(host) {
            self.invariants.unguarded_copies.insert(host);
        }
        let (redis, host_name) = (&self.hosts[host].redis, host_name(source));
        let (own_data, other_data) = (redis.data, sync.data);
        let lost = self.history.acked_missing_from(own_data, other_data);
        if !redis.is_complete()
            || lost == 0
            || self.excuses(Boundary::DiscardedByPerson, self.replaces(other_data, own_data))
        {
            return;
        }
        let invariant = if self.replaces(own_data, other_data) {
            let is_excused = self.excuses_lost_restore(host, other_data)
                || self.excuses_unguarded_sync(host)
                || self.excuses(
                    Boundary::UnconfirmedWrites,
                    was_unguarded && self.config.sync_replicas == 0,
                );
            (!is_excused).then_some("INV-48")
        } else if self.history.lineage(own_data) != self.history.lineage(other_data) {
            let unreplicated = self.term_of(own_data).epoch == Epoch(0) && other_data.keys() > 0;
            let is_younger = self.history.lineage(other_data) < self.history.lineage(own_data);
            let is_wrong = data_size(other_data) < data_size(own_data)
                && !self.excuses(Boundary::UnconfirmedWrites, unreplicated && is_younger)
                && !self.excuses_discarding(host)
                && !self.excuses_unguarded_sync(host)
                && !self.excuses(Boundary::NoFence, self.is_strangers_data(other_data));
            is_wrong.then_some("INV-26")
        } else {
            self.discards_better_copy(host, sync).then_some("INV-30")
        };
        if let Some(invariant) = invariant {
            self.record_violation(invariant, host, || {
                format!("{lost} writes wiped by {host_name}")
            });
        }
    }

    fn is_strangers_data(&self, data: Dataset) -> bool {
        let mut copied = self.invariants.copied_strangers.iter();
        copied.any(|host| self.history.lineage(self.data(*host)) == self.history.lineage(data))
    }

    /// Whether the restored or imported data of this host may be replaced by the `earlier` data.
    fn excuses_lost_restore(&self, host: usize, earlier: Dataset) -> bool {
        let data = self.data(host);
        // Without a quorum, each side of a split brain may restore data, and one of them must lose.
        let is_apart = self.config.quorum <= 1 && self.is_loaded_apart(data, earlier);
        let has_old_version = self.hosts.iter().any(|it| it.old_version && it.sidecar.is_some());
        self.excuses(Boundary::DiscardedByPerson, !self.is_reported_as_restored(data))
            || self.excuses(
                Boundary::DiscardedByPerson,
                self.invariants.abandoned_loads.contains(&host),
            )
            || self.excuses(Boundary::UnconfirmedWrites, is_apart)
            || self.excuses(Boundary::FirstRelease, has_old_version)
    }

    /// A Redis asks for a full sync by itself while its sidecar cannot act, or has just not answered it.
    fn excuses_unguarded_sync(&self, host: usize) -> bool {
        let busy_until = self.hosts[host].redis.busy_until;
        let was_busy = busy_until > 0 && self.now < busy_until + STABLE_PERIOD;
        let is_plain = !self.hosts[host].redis.has_fenced_link;
        self.excuses(Boundary::NoFence, is_plain && (!self.is_awake(host) || was_busy))
    }

    /// Whether this full sync replaces a copy that ranks before the master's, without an excuse.
    fn discards_better_copy(&self, host: usize, sync: FullSync) -> bool {
        let source = sync.from.0;
        // The master may have written more since its snapshot. Its node only knows the term of the
        // current data, so that data is used for the ranking if it continues the snapshot.
        let current = self.data(source);
        let master = if self.history.is_prefix(sync.data, current) { current } else { sync.data };
        let promoted = self.invariants.promoted_terms.get(&source);
        let promoted = promoted.filter(|(data, _)| self.history.is_prefix(*data, master));
        let term = self.term_of(master).max(promoted.map(|(_, term)| *term).unwrap_or_default());
        // The replicas of a leader that stepped down lose with it.
        let is_on_losing_side =
            self.invariants.discarded.iter().any(|it| self.history.is_prefix(self.data(host), *it));
        let is_continued = |file: &Dataset| {
            [self.data(host), sync.data].iter().any(|data| self.history.is_prefix(*file, *data))
        };
        self.ranks_first(host, (term, sync.offset))
            && !self.excuses_discarding(host)
            && !self.excuses(Boundary::FirstRelease, self.loses_by_offset(host, sync.offset))
            && !self.excuses_unguarded_sync(host)
            && !self.excuses(Boundary::UnconfirmedWrites, is_on_losing_side)
            && !self.excuses(
                Boundary::UnconfirmedWrites,
                self.invariants.promoted_files.iter().any(is_continued),
            )
    }

    /// INV-42: a stopping node with the last copy stays until another node has the data, or until
    /// `--last-copy-timeout` has passed without any node copying it.
    pub(crate) fn check_last_copy(&mut self, host: usize) {
        if self.write_files(host) {
            return;
        }
        let machine = &self.hosts[host];
        let stopping = machine.sidecar.as_ref().and_then(|sidecar| sidecar.stopping_since);
        let redis = &machine.redis;
        let (complete, own_data) = match redis.link {
            // A Redis that is loading a full sync counts as having that copy, because the load
            // completes even if the master is gone.
            ReplicaLink::Loading(sync) if sync.from.0 != host && !redis.follows_loader() => {
                (true, sync.data)
            }
            _ => (redis.is_complete(), redis.data),
        };
        if !complete
            || !redis.alive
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
        let copies: Vec<Dataset> = others()
            .filter(|(_, it)| it.redis.is_complete())
            .map(|(_, it)| it.redis.data)
            .collect();
        if copies.iter().any(|data| self.history.lineage(*data) == lineage) {
            return;
        }
        // The data of a leader that lost a split brain is replaced even if its node stays.
        let has_lost = self.invariants.discarded.contains(&own_data)
            && machine.discardable_run.is_some_and(|(run, _)| run == redis.run_id);
        let has_failed = self.is_reported_as_not_restored(own_data);
        let loses_to = |data: &Dataset| match self.replaces(own_data, *data) {
            true => self.excuses(Boundary::DiscardedByPerson, has_failed),
            false => {
                self.excuses(Boundary::DiscardedByPerson, self.replaces(*data, own_data))
                    || self.excuses(
                        Boundary::UnconfirmedWrites,
                        data_size(*data) > data_size(own_data),
                    )
            }
        };
        // The size of another data set changes with every write, so its last report counts too.
        let peers = machine.sidecar.iter().flat_map(|sidecar| sidecar.election.status().peers);
        let mut reported = peers.filter(|peer| peer.reachable).filter_map(|peer| peer.copy);
        let knows_larger = reported.any(|it| it.in_sync && it.info.keys > own_data.keys());
        let is_being_copied = others().any(|(_, machine)| match machine.redis.link {
            ReplicaLink::Transfer(sync) => sync.from == source && self.now < sync.ends_at,
            ReplicaLink::Loading(sync) => sync.from == source,
            _ => false,
        });
        let waited = stopping.is_some_and(|since| self.now - since >= LAST_COPY_TIMEOUT);
        let just_died = (0..self.hosts.len()).any(|at| {
            let machine = &self.hosts[at];
            let restarted = machine.redis.generation > 1 && !machine.redis.is_complete();
            let lost = (!machine.redis.alive || restarted)
                && !machine.witness
                && machine.foreign.is_none();
            lost && self.net.had_fault(self.now, host, at, PEER_DETECTION_TIME)
        });
        let is_excused = self.excuses(Boundary::LostCopies, waited && !is_being_copied)
            || self.excuses(Boundary::UnconfirmedWrites, has_lost)
            || copies.iter().any(loses_to)
            || self.excuses(Boundary::Settling, just_died)
            || self.excuses(Boundary::UnconfirmedWrites, knows_larger);
        if !is_excused {
            let keys = own_data.keys();
            self.record_violation("INV-42", host, || {
                format!("ends with the last copy of {keys} keys")
            });
        }
    }
}

/// Checks of routes, and of what clients see.
impl World {
    /// INV-23: the route of a sidecar never returns to an older epoch.
    pub(crate) fn check_route(&mut self, host: usize, route: &Route) {
        let Route::Forward { epoch, .. } = route else { return };
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = sidecar.routed_epoch;
        sidecar.routed_epoch = before.max(*epoch);
        if *epoch < before {
            self.record_violation("INV-23", host, || format!("route {before} -> {epoch}"));
        }
    }

    /// Records when the proxies of a sidecar began to hold clients, and checks their new route.
    pub(crate) fn handle_route_change(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.held_since = match sidecar.route {
            // The time limit for holding clients starts again in each epoch, because the next
            // leader may hold clients again.
            Route::HoldAtMaster { epoch, .. } => sidecar
                .held_since
                .filter(|(held_epoch, _)| *held_epoch == epoch)
                .or(Some((epoch, now))),
            _ => None,
        };
        self.check_leased_route(host);
    }

    /// Called when a route or a lease changes. Records the newest leadership with an open route for
    /// INV-38, and checks INV-40.
    pub(crate) fn check_leased_route(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_ref() else { return };
        let route = match sidecar.route {
            Route::Forward { epoch, run_id, .. } if sidecar.has_lease(now) => Some((epoch, run_id)),
            _ => None,
        };
        if let Some((epoch, run)) = route {
            // Epochs restart if every node that knew them is gone, so the time of the announcement
            // decides which leadership is newer.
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

    /// INV-40: with a quorum, no two routes with a lease lead to different masters.
    fn check_two_routes(&mut self, host: usize) {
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
        let is_by_hand =
            |run| self.host_of_run(run).is_some_and(|it| self.excuses_order_by_hand(it));
        let other = (0..self.hosts.len()).find(|at| {
            open(*at).is_some_and(|other| other != run && !is_by_hand(run) && !is_by_hand(other))
        });
        if let Some(other) = other {
            let host_name = host_name(other);
            self.record_violation("INV-40", host, || {
                format!("forwards to {run:?}, {host_name} to another one")
            });
        }
    }

    /// INV-24: among nodes that all reach each other, two masters accept clients only briefly.
    fn check_two_masters(&mut self) {
        let mut routes: Vec<(usize, RunId)> = Vec::new();
        for (host, machine) in self.hosts.iter().enumerate() {
            let Some(sidecar) = machine.sidecar.as_ref().filter(|sidecar| !sidecar.frozen) else {
                continue;
            };
            if let Route::Forward { run_id, .. } = sidecar.route {
                routes.push((host, run_id));
            }
        }

        let split_brain = routes.iter().any(|(a, run)| {
            routes.iter().any(|(b, other)| {
                a < b
                    && run != other
                    && !self.excuses(Boundary::Partition, !self.fully_connected(*a, *b))
            })
        });
        if !split_brain {
            self.invariants.two_masters_since = None;
            return;
        }
        let since = *self.invariants.two_masters_since.get_or_insert(self.now);
        if self.now - since > MAX_SPLIT_BRAIN {
            let text = format!("{routes:?}");
            self.record_violation("INV-24", routes[0].0, || {
                format!("two masters accept clients: {text}")
            });
        }
    }

    /// Whether two hosts reach each other and every other running sidecar, without a recent fault.
    fn fully_connected(&self, a: usize, b: usize) -> bool {
        let duration = 200 * MS;
        self.net.is_stable(self.now, a, b, duration)
            && (0..self.hosts.len()).filter(|c| self.hosts[*c].sidecar.is_some()).all(|c| {
                c == a
                    || c == b
                    || (self.net.is_stable(self.now, a, c, duration)
                        && self.net.is_stable(self.now, b, c, duration))
            })
    }

    /// INV-38: with a quorum, an old master acknowledges no write once a newer master accepts
    /// clients.
    pub(crate) fn check_ack(&mut self, host: usize, run: RunId, write: WriteId) {
        let NewestLeadership { epoch, run_id: newest, .. } = self.invariants.newest_leadership;
        if self.config.quorum < 2 || run == newest || newest.is_none() {
            return;
        }
        let ordered = self.invariants.transfers.iter().any(|transfer| transfer.epoch == epoch);
        let master = self.host_of_run(newest);
        let held = |at: usize| {
            self.history.is_prefix(self.history.dataset_after(write), self.hosts[at].redis.data)
        };
        let may_be_late = ordered || self.config.sync_replicas > 0;
        let is_replaced =
            |at: usize| self.replaces(self.data(at), self.history.dataset_after(write));
        // If the newer master has ended meanwhile, its successor will be one of the other copies.
        let is_kept = master.map_or_else(|| (0..self.hosts.len()).any(held), held);
        if (may_be_late && is_kept)
            || self.excuses(Boundary::DiscardedByPerson, ordered && master.is_some_and(is_replaced))
        {
            return;
        }
        self.record_violation("INV-38", host, || {
            format!("write {write} acknowledged by {run:?} after {newest:?} opened in {epoch}")
        });
    }

    /// INV-47: a read must see every write that any client knew of before the read was sent.
    /// `known` is the newest such write, and `write` is the newest write that the read saw.
    pub(crate) fn check_read(
        &mut self,
        host: usize,
        run_id: RunId,
        write: WriteId,
        known: Option<WriteId>,
    ) {
        let read_data = self.history.dataset_after(write);
        let Some(known) = known else { return };
        let known_data = self.history.dataset_after(known);
        if !self.history.is_prefix(known_data, read_data)
            && !self.excuses(Boundary::DiscardedByPerson, self.replaces(read_data, known_data))
        {
            self.record_violation("INV-47", host, || {
                format!("a read sees write {write} of {run_id:?}, but not write {known}")
            });
        }
    }

    /// Records that a session of this sidecar has seen a write of the master `run_id`.
    pub(crate) fn record_session_ack(&mut self, host: usize, run_id: RunId, write: WriteId) {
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

    /// INV-45: a session that moves to another master has seen no write that this master lacks.
    pub(crate) fn check_moved_sessions(
        &mut self,
        host: usize,
        route: &Route,
        move_policy: MovePolicy,
    ) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let sessions = &mut sidecar.sessions;
        let before = match move_policy {
            MovePolicy::None => 0,
            MovePolicy::Lossless => u64::MAX,
            MovePolicy::Failover { replied_before } | MovePolicy::Switchover { replied_before } => {
                replied_before.0
            }
        };
        sessions.moved_before = sessions.moved_before.min(before);
        let (run_id, limit) = (route.run_id(), sessions.moved_before);
        sessions.acked.retain(|(at, _)| *at < limit);
        let Some(run_id) = run_id else { return };
        sessions.moved_before = u64::MAX;
        if sessions.master.replace(run_id) == Some(run_id) {
            return;
        }
        sessions.move_policy = move_policy;
        let acked: Vec<WriteId> = sessions.acked.iter().map(|(_, write)| *write).collect();
        let Some(master) = self.host_of_run(run_id) else { return };
        let data = self.data(master);
        let missing = acked
            .iter()
            .find(|write| !self.history.is_prefix(self.history.dataset_after(**write), data));
        if let Some(write) = missing {
            self.record_violation("INV-45", host, || {
                format!("a session that saw write {write} moves to {run_id:?}, by {move_policy:?}")
            });
        }
    }
}

/// Checks of held clients and of the requests of operators.
impl World {
    /// Restarts the time limit for held clients, because a frozen sidecar could not release them.
    pub(crate) fn restart_hold_timer(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.held_since = sidecar.held_since.map(|(epoch, _)| (epoch, now));
    }

    /// INV-39: clients are held only briefly. INV-41: requests of operators are answered in time.
    fn check_planned_changes(&mut self) {
        let now = self.now;
        for host in 0..self.hosts.len() {
            let throttled = self.hosts[host].throttled;
            let Some(sidecar) = self.hosts[host].sidecar.as_ref().filter(|sidecar| !sidecar.frozen)
            else {
                continue;
            };
            // After a recent fault the limit is doubled: the message that releases the clients of
            // an undone switchover may have been lost, and the next switchover can then begin while
            // they are still held.
            let lost =
                (0..self.hosts.len()).any(|at| self.net.had_fault(now, host, at, 2 * MAX_HOLD));
            let held_for = sidecar.held_since.map_or(0, |(_, since)| now - since);
            let longest = if lost { 2 * MAX_HOLD } else { MAX_HOLD };
            if held_for > MAX_HOLD
                && !self.excuses(Boundary::Settling, held_for <= longest)
                && !self
                    .excuses(Boundary::FailedProcess, throttled && held_for <= longest + 400 * MS)
            {
                self.record_violation("INV-39", host, || {
                    "clients are held for longer than a second".into()
                });
            }
        }
        for token in 0..self.invariants.admin_requests.len() {
            self.check_admin_timeout(token, now);
        }
    }

    /// Records the answer to an operator's request. INV-41: each request is answered only once.
    pub(crate) fn handle_admin_response(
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
            None => Some("answered without a request"),
            Some(request) => {
                request.text = text.to_owned();
                request.result.replace(result).map(|_| "answered twice")
            }
        };
        if let Some(error) = error {
            self.record_violation("INV-41", host, || format!("token {token}: {error}"));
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
            Some(sidecar) if sidecar.frozen => request.since += 200 * MS,
            Some(_) if self.hosts[host].throttled => request.since += 200 * MS,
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
