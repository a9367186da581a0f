//! How the hive slows down when one master fails after another (ELECTION 4.12).
//!
//! A request that kills or blocks a master does the same to the next one, because its client repeats
//! it after the failover.
//!
//! Invariant: this rule only delays. It makes no node a leader, and changes no copy.

use core::time::Duration;

use crate::facts::Facts;
use crate::rules::SyncReplicas;
use crate::timers::{MASTER_FAILURE_RETENTION, REPEATED_HANG_DELAY, SECOND_COPY_TIMEOUT};
use crate::{DataCopy, FailoverDelay, Leadership, Master, Time};

/// The recent failures of masters. Every node tracks them, because any node may lead next.
#[derive(Debug, Default)]
pub(crate) struct FailoverBackoff {
    /// When a master was last replaced because it had died or hung.
    failed_at: Option<Time>,
    /// Set if that master had hung: when it, or since then its successor, was last silent.
    hung_at: Option<Time>,
    /// Since when the current master has waited for a second copy of its data.
    waiting_since: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MasterFailure {
    Died,
    Hangs,
}

impl FailoverBackoff {
    /// Call this before the role changes, because it reads the previous master.
    pub(crate) fn record_master(&mut self, facts: &Facts, master: &Master) {
        let previous = facts.role.last_master().filter(|it| it.run_id != master.run_id);
        let failure = previous.and_then(|previous| find_failure(facts, &previous));
        if failure.is_none() || ablated!(facts, no_failover_backoff) {
            return;
        }
        let now = facts.now();
        let is_repeated =
            self.failed_at.replace(now).is_some_and(|at| now.since(at) < MASTER_FAILURE_RETENTION);
        // A master can die before this node has heard of its election.
        let last_epoch = facts.role.last_leadership().map(|it| it.epoch);
        let has_missed_one = facts.step_downs.all().any(|it| Some(it.epoch) > last_epoch);
        self.waiting_since = (is_repeated || has_missed_one).then_some(now);
        self.hung_at = (failure == Some(MasterFailure::Hangs)).then_some(now);
    }

    pub(crate) fn refresh(&mut self, facts: &Facts, sync: &SyncReplicas, leadership: &Leadership) {
        let now = facts.now();
        let hangs = || find_failure(facts, &leadership.master) == Some(MasterFailure::Hangs);
        let hung_at = self.hung_at.filter(|at| now.since(*at) < REPEATED_HANG_DELAY);
        self.hung_at = hung_at.map(|at| if hangs() { now } else { at });
        self.waiting_since =
            self.waiting_since.filter(|since| needs_second_copy(facts, sync, leadership, *since));
        // A long full sync must not make the nodes forget the failures, and a new node has seen none.
        if self.holds_clients(facts) {
            self.failed_at = Some(now);
        }
    }

    /// Whether clients are kept away from the master. The leader decides that for its followers.
    pub(crate) fn holds_clients(&self, facts: &Facts) -> bool {
        if facts.role.is_leader() {
            return self.waiting_since.is_some();
        }
        let leader = facts.leadership().and_then(|it| facts.heartbeat(it.leader));
        leader.is_some_and(|heartbeat| heartbeat.awaits_second_copy)
    }

    /// Whether the successor of a hung master is about to get the term of its epoch. If a request blocked
    /// it before that, the old master would wake with the better copy, and the master would move again.
    pub(crate) fn awaits_term(&self, facts: &Facts, leadership: &Leadership) -> bool {
        let Leadership { epoch, master, .. } = leadership;
        let peers = facts.reachable().filter(|(_, _, it)| it.redis_responsive);
        let mut copies =
            peers.filter_map(|(_, _, it)| it.copy).chain(facts.local.responsive_copy());
        self.hung_at.is_some()
            && facts.term_of(master).is_some_and(|term| term.epoch < *epoch)
            && copies.any(|copy| copy.is_complete() && copy.info.run_id != master.run_id)
    }

    /// How long the master of this leader may be silent. A person who stops its pod, or the loss of
    /// its sidecar, ends the longer wait.
    pub(crate) fn redis_timeout(&self, facts: &Facts) -> Duration {
        let waits = self.hung_at.is_some() && facts.has_local_master() && !facts.role.is_stopping();
        facts.settings.redis_timeout + if waits { REPEATED_HANG_DELAY } else { Duration::ZERO }
    }

    /// What the hive waits for now, for the status.
    pub(crate) fn delay(&self, facts: &Facts) -> Option<FailoverDelay> {
        let failure = find_failure(facts, &facts.master()?);
        if self.hung_at.is_some() && failure == Some(MasterFailure::Hangs) {
            let timeout = facts.settings.redis_timeout + REPEATED_HANG_DELAY;
            return Some(FailoverDelay::HungMaster(timeout));
        }
        self.holds_clients(facts).then_some(FailoverDelay::SecondCopy)
    }
}

/// A master that is silent together with its sidecar has neither failure: its machine or the network
/// has failed, which no request does.
fn find_failure(facts: &Facts, master: &Master) -> Option<MasterFailure> {
    let (is_gone, is_silent) = if master.addr == facts.settings.redis {
        (facts.local.run_id() != Some(master.run_id), facts.local.silent_since().is_some())
    } else {
        let watched = facts.watch.of_run(master.run_id);
        let beside = facts.heartbeat(facts.node_of_redis(master.addr));
        let reported_run = beside.map(|it| it.copy.map(|copy| copy.info.run_id));
        (
            watched.is_some_and(|it| it.gone)
                || reported_run.is_some_and(|it| it != Some(master.run_id)),
            watched.is_some_and(|it| it.silent_since.is_some())
                && beside.is_some_and(|it| !it.redis_responsive),
        )
    };
    is_gone.then_some(MasterFailure::Died).or(is_silent.then_some(MasterFailure::Hangs))
}

/// Whether the death of this master would take data that a wait can still bring to another Redis. A
/// volume keeps the data by itself.
fn needs_second_copy(
    facts: &Facts,
    sync: &SyncReplicas,
    leadership: &Leadership,
    since: Time,
) -> bool {
    if facts.settings.persistence {
        return false;
    }
    if sync.copies_needed(facts) > 0 {
        return !facts.has_in_sync_replica(leadership);
    }
    let master = leadership.master;
    let own = (!facts.settings.witness).then(|| facts.local.responsive_copy());
    let peers = facts.reachable().filter(|(_, _, it)| !it.witness && !it.stopping);
    // A hung Redis may be about to die of the same request.
    let copies = peers.map(|(_, _, it)| it.copy.filter(|_| it.redis_responsive)).chain(own);
    let mut others =
        copies.filter(|it| it.is_none_or(|it| it.info.run_id != master.run_id)).peekable();
    let has_data = |copy: DataCopy| copy.is_complete() && copy.lineage == Some(master.lineage);
    facts.elapsed(since) < SECOND_COPY_TIMEOUT
        && facts.master_copy().is_some_and(|copy| copy.info.keys > 0)
        && others.peek().is_some()
        && !others.flatten().any(has_data)
}
