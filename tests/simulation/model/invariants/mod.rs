//! The checks of the invariants in `docs/internals/invariants.md` that must hold at every moment.
//! The model calls them when something happens, and they see the true state of all hosts, which no
//! node does. What must hold at the end of a run is checked in [`crate::seeded_run`], and what the
//! checks tolerate is in [`crate::fault_model`].

mod copies;
mod elections;
mod requests;
mod routes;

use std::collections::{BTreeMap, BTreeSet};

use hive_election::{
    AdminResult, Epoch, Incarnation, MovePolicy, NodeId, RedisAddr, ReplId, RunId, Term,
};

use crate::fault_model::Boundary;
use crate::history::{Dataset, WriteId};
use crate::ranks::Ranks;
use crate::world::{MS, Micros, ProcessId, SimEvent, World, host_name};

/// Two nodes that no fault has separated for this long must know each other's state.
const STABLE_PERIOD: Micros = 1_500 * MS;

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
    /// The term that a leader has last announced for the master of each stream. The master's own copy
    /// only shows it after the next `INFO`.
    master_terms: BTreeMap<ReplId, Term>,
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
