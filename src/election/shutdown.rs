//! When a node that received a stop signal may exit (ELECTION 6).
//!
//! A leader hands over first. A node with the only copy of the data stays until another node has a
//! copy in sync, or until `--last-copy-timeout` has passed without progress, unless its volume keeps
//! the data (rule 9.7). A member without which the others could accept no writes stays until shortly before it would be killed.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::frame::Heartbeat;
use crate::journal_events::EventKind;
use crate::switchover::SwitchoverInitiator;
use crate::timers::COPY_RETIRE_TIMEOUT;
use crate::{Action, CopyState, DataCopy, Election, NodeRole, RunId, Time};

/// The progress of a shutdown, and why the process still runs.
#[derive(Debug, Default)]
pub(crate) struct ShutdownState {
    /// The process has received a stop signal.
    pub(crate) requested: bool,
    /// When the first tick after the stop signal ran.
    started_at: Option<Time>,
    /// Since when the hive has needed this node to keep running, for example for the only copy.
    needed_since: Option<Time>,
    /// When a full sync last made progress.
    progress_at: Option<Time>,
    transferred_bytes: u64,
    /// Why the process still runs, for the status.
    pub(crate) blocked_reason: String,
    pub(crate) may_exit: bool,
    /// When the driver first called [`Election::confirm_exit`] after the last [`Action::Exit`].
    exit_requested_at: Option<Time>,
}

impl Election {
    /// Whether the process may exit now. After [`Action::Exit`], call this when the last client is
    /// gone, and repeat it until it returns `true`. It waits for one more heartbeat from a node
    /// with another copy, because that node may have died together with the last clients.
    pub fn confirm_exit(&mut self) -> bool {
        let now = self.now();
        let since = self.shutdown.request_exit(now);
        self.shutdown.may_exit
            && self.has_final_record(since)
            && (self.copy_needed_reason(since).is_none() || !self.is_within_last_copy_timeout(now))
    }

    /// The local Redis, if it has the best copy in reach and no other node will keep the data.
    pub fn last_copy(&self) -> Option<RunId> {
        let own = self.best_redis().filter(|best| Some(*best) == self.local.run_id());
        own.filter(|_| self.local.stored.is_none() && !self.has_other_in_sync_copy(Time(0)))
    }

    /// The Redis with the best complete copy in reach (rule 2.6).
    pub fn best_redis(&self) -> Option<RunId> {
        self.best_copy(None).map(|copy| copy.info.run_id)
    }

    /// Hands over the leadership, and decides whether the process may exit.
    pub(crate) fn tick_shutdown(&mut self) {
        let now = self.now();
        if self.shutdown.start(now) {
            self.heartbeats.send_requested = true;
            self.report(EventKind::SwitchoverStep, self.epochs.highest, "is stopping");
        }
        self.record_copy_progress(now);
        if self.role.is_leader()
            && !self.is_auto_switchover_blocked()
            && let Err((_, message)) = self.start_switchover(None, SwitchoverInitiator::Automatic)
        {
            self.shutdown.blocked_reason = message;
            self.hold.record_failure(now);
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
        let reason = self.exit_block_reason();
        self.shutdown.set_needed(reason.is_some(), now);
        let in_time = reason.clone().filter(|_| self.is_within_last_copy_timeout(now));
        match self.quorum_needed_reason().or(in_time) {
            Some(message) => self.block_exit(message),
            None => self.allow_exit(reason.unwrap_or_default()),
        }
    }

    /// Keeps the process running, and cancels an exit that was already allowed.
    fn block_exit(&mut self, reason: String) {
        self.shutdown.blocked_reason = reason;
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
        self.heartbeats.send_requested = true;
        if !reason.is_empty() {
            let text = format!("stopping without a successor: {reason}");
            self.report(EventKind::Warning, self.epochs.highest, text);
        }
        self.actions.push(Action::Exit);
    }

    /// Why this node has to stay; `None` if it may exit. The text is empty if the wait is too short
    /// to be worth showing.
    fn exit_block_reason(&self) -> Option<String> {
        if self.switchover().is_some() {
            return Some(String::new());
        }
        let since = self.shutdown.started_at?;
        // A leader whose switchover was rolled back stays and tries again, as long as another node
        // may take over.
        let may_switch_over =
            self.role.is_leader() && !self.pause.is_on() && self.has_other_in_sync_copy(since);
        self.copy_needed_reason(since)
            .or_else(|| may_switch_over.then(|| self.shutdown.blocked_reason.clone()))
    }

    /// Why the hive still needs the local copy; `None` if it does not. Only what was read or heard
    /// after `since` counts.
    fn copy_needed_reason(&self, since: Time) -> Option<String> {
        let own = self.local.copy()?;
        let is_loading = is_loading_from_master(&own);
        if (!own.is_complete() && !is_loading) || own.stored.is_some() {
            return None;
        }
        // Wait for a new `INFO`, because the last one may lack the latest writes. A hung Redis is
        // taken to have the data of its last `INFO`.
        let read_at = self.local.read_at();
        if self.local.responsive && read_at <= Some(since) {
            return Some(String::new());
        }
        if self.local.responsive && own.info.keys == 0 && !is_loading {
            return None;
        }
        let following = self.leadership().filter(|_| !self.role.is_leader());
        let master = following.map(|leadership| leadership.master.run_id);
        if master == Some(own.info.run_id) {
            return Some(String::from("the Redis here is still the master of another leader"));
        }
        if self.has_other_in_sync_copy(since) || self.may_leave_copy_on_volume(&own) {
            return None;
        }
        Some(String::from(match is_loading {
            true => "the Redis here still loads the only copy: this node keeps running",
            false => "no other node has a copy in sync yet: this one keeps running",
        }))
    }

    /// Why the other members need this stopping one to accept writes; `None` if they do not, or if
    /// its time is up. Kubernetes stops a pod in a rollout even while another pod is down.
    ///
    /// Nodes that count by address cannot help by staying, because a stopping address does not
    /// count (rule 8.1).
    pub(crate) fn quorum_needed_reason(&self) -> Option<String> {
        let now = self.now();
        let waited = now.since(self.shutdown.started_at.unwrap_or(now));
        let is_member = self.membership_status()?.in_force && self.own_vote_count() > 0;
        // Settings that conflict are only resolved when this node restarts.
        let conflict =
            self.peers.heartbeats(now).any(|(_, _, it)| self.has_conflicting_members(it));
        if !is_member || conflict || waited >= self.settings.keep_quorum_timeout {
            return None;
        }
        // Of several stopping members those with the lowest addresses stay, so that the others can
        // be replaced meanwhile.
        let counted = self.counted_peers();
        let staying = self.peers.reachable(now).filter(|(node, _, heartbeat)| {
            counted.contains(node) && (!heartbeat.stopping || *node < self.settings.me)
        });
        let staying: Vec<&Heartbeat> = staying.map(|(_, _, heartbeat)| heartbeat).collect();
        if staying.iter().all(|heartbeat| heartbeat.stopping || heartbeat.witness) {
            // The whole hive is being stopped.
            return None;
        }
        // If even all other members are too few, there is nothing to wait for.
        let lacks = |present: usize, needed: usize, all: usize| present < needed && needed < all;
        let members = &self.membership.members;
        let quorum = self.settings.quorum as usize;
        if lacks(staying.len(), quorum, members.len()) {
            return Some(format!(
                "--quorum {quorum} needs this node until another member is back: it keeps running"
            ));
        }
        // A write needs K + 1 copies, and a new epoch all but K (rule 8.3).
        let replicas = self.settings.sync_replicas as usize;
        let all = members.iter().filter(|member| !member.witness).count();
        let needed = (replicas + 1).max(all.saturating_sub(replicas));
        let copies = staying
            .iter()
            .filter(|heartbeat| heartbeat.redis_responsive && heartbeat.sync.lost_until.is_none());
        let counts = self.sync.enabled && self.local.responsive && self.sync.lost_until.is_none();
        (counts && lacks(copies.count(), needed, all)).then(|| {
            format!(
                "--sync-replicas {replicas} needs this copy until another member is in sync: \
                 this node keeps running"
            )
        })
    }

    /// Whether another reachable node has a copy in sync and will keep it. A stopping peer counts
    /// only if it is the leader, so the leader stays if all nodes stop at the same time.
    fn has_other_in_sync_copy(&self, since: Time) -> bool {
        let is_leader = self.role.is_leader();
        // Without a leader, a node that was suspended may still say that its old copy is in sync.
        let own = self.local.copy().filter(|_| self.leadership().is_none());
        let ranking = own.map(|own| (self.ranking(), own));
        let has_all = |copy: &DataCopy| {
            ranking
                .as_ref()
                .is_none_or(|(ranking, own)| ranking.compare(copy, own) != Ordering::Less)
        };
        self.peers.reachable(self.now()).any(|(_, peer, heartbeat)| {
            // A peer that was not heard after `since`, or after this process woke, may be dead.
            let heard = peer.heartbeat_at > since && self.is_heard_since_wake(peer);
            let in_sync = heartbeat.copy.is_some_and(|copy| copy.in_sync && has_all(&copy));
            let is_staying =
                !heartbeat.stopping || (!is_leader && heartbeat.role == NodeRole::Leader);
            heard && in_sync && is_staying && heartbeat.redis_responsive
        })
    }

    /// Whether to keep waiting for another copy: `--last-copy-timeout` has not passed since the
    /// wait began or a full sync last made progress.
    fn is_within_last_copy_timeout(&self, now: Time) -> bool {
        let waiting_since = self.shutdown.waiting_since().unwrap_or(now);
        now.since(waiting_since) < self.settings.last_copy_timeout
    }

    fn record_copy_progress(&mut self, now: Time) {
        let others = self.peers.heartbeats(now).filter_map(|(_, _, heartbeat)| {
            let copy = heartbeat.copy.filter(|copy| !copy.in_sync && !heartbeat.stopping)?;
            (copy.info.syncing || copy.info.loading).then_some(copy)
        });
        // The local Redis counts too: this node may be staying because it still loads the only
        // copy.
        let loading = others.chain(self.local.copy().filter(is_loading_from_master));
        let sizes = loading.map(|copy| copy.info.loaded_bytes.max(1));
        let bytes = sizes.fold(0u64, u64::saturating_add);
        self.shutdown.record_transferred_bytes(bytes, now);
    }
}

impl ShutdownState {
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

    /// Notes that the clients are gone. Returns the time of the first such call.
    fn request_exit(&mut self, now: Time) -> Time {
        *self.exit_requested_at.get_or_insert(now)
    }
}

/// Whether Redis loads a full sync that it has received completely (rule 2.2). A file from its own
/// disk does not count.
fn is_loading_from_master(copy: &DataCopy) -> bool {
    copy.state == CopyState::Loading && !copy.info.is_detached()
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
