//! When a node that received a stop signal may exit (ELECTION 6): for which of its
//! [`StopObstacle`]s it waits, and how long.
//!
//! A leader hands over first. A node with the only copy of the data stays until another node has a
//! copy in sync, or until `--last-copy-timeout` has passed without progress, unless its volume keeps
//! the data (rule 9.7). A member without which the others could accept no writes stays until
//! shortly before it would be killed.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::journal_events::EventKind;
use crate::rules::{MoveReason, StayReason, ranking, stop_obstacles, volume};
use crate::timers::COPY_RETIRE_TIMEOUT;
use crate::{Action, Election, NodeId, RunId, StopObstacle, Time};

/// The progress of a shutdown, and why the process still runs.
#[derive(Debug, Default)]
pub(crate) struct ShutdownState {
    /// When the first tick after the stop signal ran.
    started_at: Option<Time>,
    /// Since when the hive has needed this node to keep running, for example for the only copy.
    needed_since: Option<Time>,
    /// When a full sync last made progress.
    progress_at: Option<Time>,
    transferred_bytes: u64,
    /// Why the process still runs, for the status.
    stay_reason: Option<StayReason>,
    /// Why the last switchover could not begin; empty if it has begun.
    switchover_refusal: String,
    /// Since when the local master has been busy, or when it was last told to shut down.
    busy_since: Option<Time>,
    is_leaving: bool,
    may_exit: bool,
    /// When the driver first called [`Election::confirm_exit`] after the last [`Action::Exit`].
    exit_requested_at: Option<Time>,
}

impl Election {
    /// Whether the process may exit now. After [`Action::Exit`], call this when the last client is
    /// gone, and repeat it until it returns `true`. It waits for one more heartbeat from a node
    /// with another copy, because that node may have died together with the last clients.
    pub fn confirm_exit(&mut self) -> bool {
        let now = self.facts.now();
        let since = *self.shutdown.exit_requested_at.get_or_insert(now);
        self.shutdown.may_exit
            && volume::has_final_record(&self.facts, since)
            && (!self.stay_reasons(since).iter().any(StayReason::is_for_data)
                || !self.is_within_last_copy_timeout(now))
    }

    /// The local Redis, if it has the best copy in reach and no other node will keep the data.
    pub fn last_copy(&self) -> Option<RunId> {
        let own = self.best_redis().filter(|best| Some(*best) == self.facts.local.run_id());
        own.filter(|_| {
            !self.facts.local.is_stored()
                && !stop_obstacles::has_other_in_sync_copy(&self.facts, Time(0))
        })
    }

    /// The Redis with the best complete copy in reach (rule 2.6).
    pub fn best_redis(&self) -> Option<RunId> {
        ranking::best_copy(&self.facts, None).map(|copy| copy.info.run_id)
    }

    /// Hands over the leadership, and decides whether the process may exit.
    pub(crate) fn tick_shutdown(&mut self) {
        let now = self.facts.now();
        if self.shutdown.start(now) {
            self.heartbeats.request();
            self.report_now(EventKind::SwitchoverStep, "is stopping");
        }
        self.record_copy_progress(now);
        self.shut_down_busy_master(now);
        if self.role.leader().is_some_and(|leader| leader.must_move(&MoveReason::Stopping))
            && !self.is_auto_switchover_blocked()
        {
            let refusal = self.switch_over(MoveReason::Stopping).err();
            self.shutdown.switchover_refusal = refusal.unwrap_or_default();
        }
        // With `--sync-mode preferred`, stay until a heartbeat has told the other nodes that this
        // copy no longer counts. Otherwise writes would keep waiting for it (rule 8.3).
        let started_at = self.shutdown.started_at.unwrap_or(now);
        if !self.shutdown.may_exit
            && self.must_announce_retired_copy()
            && now.since(started_at) < COPY_RETIRE_TIMEOUT
        {
            return;
        }
        // This is checked in every tick until the process has ended, because the node with the
        // other copy may die before that.
        let reasons = self.stay_reasons(started_at);
        self.shutdown.set_needed(reasons.iter().any(|it| !it.is_for_writes()), now);
        match reasons.into_iter().next() {
            Some(reason) if reason.is_for_writes() || self.is_within_last_copy_timeout(now) => {
                self.block_exit(reason);
            }
            overdue => self.allow_exit(overdue.map(|it| it.describe()).unwrap_or_default()),
        }
    }

    /// A script prevents a switchover, and gets `--redis-timeout` to finish.
    fn shut_down_busy_master(&mut self, now: Time) {
        let (facts, local) = (&self.facts, &self.facts.local);
        let is_busy = facts.has_local_master()
            && !(local.is_responsive() || local.is_gone() || local.silent_since().is_some());
        let since = self.shutdown.busy_since.unwrap_or(now);
        self.shutdown.busy_since = is_busy.then_some(since);
        if is_busy
            && now.since(since) >= facts.settings.redis_timeout
            && stop_obstacles::can_replace_busy_master(facts, &self.sync, &self.pause)
        {
            self.shutdown.busy_since = Some(now);
            self.actions.push(Action::ShutDownIfBusy);
        }
    }

    pub(crate) fn refresh_leaving(&mut self) {
        let (facts, since) = (&self.facts, self.shutdown.started_at.unwrap_or(self.facts.now()));
        self.shutdown.is_leaving = facts.role.is_stopping()
            && stop_obstacles::quorum_needed_reason(facts, &self.sync, &self.pause, since)
                .is_none();
    }

    fn stay_reasons(&self, since: Time) -> Vec<StayReason> {
        let Election { facts, sync, pause, shutdown, .. } = self;
        let (is_switching, refusal) =
            (self.role.switchover().is_some(), &shutdown.switchover_refusal);
        stop_obstacles::stay_reasons(facts, sync, pause, since, is_switching, refusal)
    }

    /// Whether this stopping node still has to send a heartbeat that reports its copy as lost.
    fn must_announce_retired_copy(&self) -> bool {
        let announced = self.heartbeats.last_sent().is_some_and(|it| !it.sync.copy.counts());
        self.sync.is_retiring_copy(&self.facts, self.shutdown.is_leaving())
            && self.facts.local.is_responsive()
            && !announced
    }

    /// Keeps the process running, and cancels an exit that was already allowed.
    fn block_exit(&mut self, reason: StayReason) {
        self.shutdown.stay_reason = Some(reason);
        if self.shutdown.set_may_exit(false) {
            self.actions.push(Action::CancelExit);
        }
    }

    /// Lets the process exit when its clients are gone. A non-empty `reason` means that the hive
    /// still needed this node, but the wait has timed out.
    fn allow_exit(&mut self, reason: String) {
        if !self.shutdown.set_may_exit(true) {
            return;
        }
        self.heartbeats.request();
        if !reason.is_empty() {
            let text = format!("stopping without a successor: {reason}");
            self.report_now(EventKind::Warning, text);
        }
        self.actions.push(Action::Exit);
    }

    /// Whether to keep waiting for another copy: `--last-copy-timeout` has not passed since the
    /// wait began or a full sync last made progress.
    fn is_within_last_copy_timeout(&self, now: Time) -> bool {
        let waiting_since = self.shutdown.waiting_since().unwrap_or(now);
        now.since(waiting_since) < self.facts.settings.last_copy_timeout
    }

    fn record_copy_progress(&mut self, now: Time) {
        let others = self.facts.heartbeats().filter_map(|(_, _, heartbeat)| {
            let copy = heartbeat.copy.filter(|copy| !copy.in_sync && !heartbeat.stopping)?;
            (copy.info.syncing || copy.info.loading).then_some(copy)
        });
        // The local Redis counts too: this node may be staying because it still loads the only
        // copy.
        let loading =
            others.chain(self.facts.local.copy().filter(stop_obstacles::is_loading_from_master));
        let sizes = loading.map(|copy| copy.info.loaded_bytes.max(1));
        let bytes = sizes.fold(0u64, u64::saturating_add);
        self.shutdown.record_transferred_bytes(bytes, now);
    }

    /// The obstacles of this node and of each reachable peer. A node without any may stop.
    pub fn all_stop_obstacles(&self) -> BTreeMap<NodeId, Vec<StopObstacle>> {
        stop_obstacles::of_all_nodes(&self.facts, &self.sync, &self.pause)
    }
}

impl ShutdownState {
    /// Whether this node stops, and the others do not need it to accept writes.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Begins the shutdown. Returns `false` if it has begun already.
    fn start(&mut self, now: Time) -> bool {
        let first = self.started_at.is_none();
        self.started_at.get_or_insert(now);
        first
    }

    /// Records the bytes that all running full syncs have transferred. A change counts as progress.
    fn record_transferred_bytes(&mut self, bytes: u64, now: Time) {
        if bytes != self.transferred_bytes {
            self.transferred_bytes = bytes;
            if bytes > 0 {
                self.progress_at = Some(now);
            }
        }
    }

    /// Notes whether the hive needs this node now.
    fn set_needed(&mut self, needed: bool, now: Time) {
        self.needed_since = self.needed_since.or(Some(now)).filter(|_| needed);
    }

    /// The time from which `--last-copy-timeout` counts: when the hive began to need this node, or
    /// when a full sync last made progress, whichever is later.
    fn waiting_since(&self) -> Option<Time> {
        self.needed_since
            .map(|needed| self.progress_at.map_or(needed, |progress_at| progress_at.max(needed)))
    }

    /// Notes whether the process may exit. Returns whether that has changed.
    fn set_may_exit(&mut self, may_exit: bool) -> bool {
        let changed = self.may_exit != may_exit;
        if changed {
            (self.may_exit, self.exit_requested_at) = (may_exit, None);
        }
        changed
    }

    pub(crate) fn may_exit(&self) -> bool {
        self.may_exit
    }

    /// Why the process still runs after a stop signal, for the status.
    pub(crate) fn stay_reason(&self) -> Option<&StayReason> {
        self.stay_reason.as_ref().filter(|_| !self.may_exit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_of_a_full_sync_restarts_the_wait() {
        let mut shutdown = ShutdownState::default();
        assert!(shutdown.start(Time(3)) && !shutdown.start(Time(4)));
        shutdown.set_needed(true, Time(3));
        shutdown.record_transferred_bytes(0, Time(5));
        assert_eq!(shutdown.waiting_since(), Some(Time(3)));
        shutdown.record_transferred_bytes(9, Time(6));
        shutdown.record_transferred_bytes(9, Time(7));
        assert_eq!(shutdown.waiting_since(), Some(Time(6)));
        shutdown.record_transferred_bytes(0, Time(8));
        assert_eq!(
            shutdown.waiting_since(),
            Some(Time(6)),
            "a full sync that ends or restarts is no progress"
        );
    }

    #[test]
    fn the_wait_begins_when_the_node_is_needed_again() {
        let mut shutdown = ShutdownState::default();
        shutdown.set_needed(true, Time(1));
        shutdown.set_needed(true, Time(2));
        assert_eq!(shutdown.waiting_since(), Some(Time(1)));
        shutdown.record_transferred_bytes(9, Time(3));
        shutdown.set_needed(false, Time(3));
        assert_eq!(shutdown.waiting_since(), None);
        shutdown.set_needed(true, Time(90));
        assert_eq!(shutdown.waiting_since(), Some(Time(90)));
    }
}
