//! ELECTION 4.8: stepping down.

use alloc::string::String;

use crate::Election;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::StepDown;
use crate::io::{Action, RedisOrder};
use crate::state::TransitionReason;
use crate::types::{NodeId, RedisRole, Route, RunId};

impl Election {
    /// 4.8: steps down, and continues as a candidate.
    pub(crate) fn step_down(
        &mut self,
        cause: Cause,
        reason: String,
        successor: Option<NodeId>,
        hold_clients: bool,
    ) {
        let Some(leadership) = self.leadership() else { return };
        let step_down = StepDown {
            epoch: leadership.epoch,
            leader: leadership.leader,
            incarnation: leadership.incarnation,
            successor,
        };
        self.step_downs.set_preferred_master(successor.and_then(|to| self.master_run_of(to)));
        let now = self.now();
        // 8: a resignation without a successor means that no node has a lease any more. If that is
        // not certain, nothing is announced, and the other nodes wait.
        let has_lease = self.lease_left().is_some_and(|remaining| !remaining.is_zero());
        let lease_ended = !has_lease || !self.master_may_write(leadership.master.addr);
        if successor.is_some() || lease_ended {
            self.record_step_down(step_down, now);
        }
        // A node that was ordered to lead, or that still uses the old lease, has the vote of this
        // one.
        if has_lease && (successor.is_some() || !lease_ended) {
            self.record_vote_lease(successor.unwrap_or(self.settings.me), leadership.epoch);
        }
        if let Some(started_at) = self.switchover_hold_started_at() {
            self.hold.continue_after_transfer(&leadership, started_at);
        }
        let lost_bytes = self.event_log.split_brain_loss();
        self.report(EventKind::SteppedDown { cause, lost_bytes }, leadership.epoch, reason.clone());
        if hold_clients {
            self.set_route(Route::Hold);
        }
        self.actions.push(Action::LiftFence);
        self.become_candidate(TransitionReason::SteppedDown, cause, reason);
    }

    /// The master of this node if it leads, and otherwise the one that it would lead with: its own Redis.
    fn master_run_of(&self, node: NodeId) -> Option<RunId> {
        let peer = self.peers.heard(node, self.now())?;
        let leadership = peer.own_leadership(node).map(|leadership| leadership.master.run_id);
        leadership.or_else(|| Some(peer.heartbeat.as_ref()?.copy?.info.run_id))
    }

    /// 4.8, 5: steps down in favour of another copy. The local Redis is detached, and no node may
    /// treat it as a living master.
    pub(crate) fn step_down_and_detach(&mut self, cause: Cause, reason: String, successor: NodeId) {
        let is_local = self
            .leadership()
            .is_some_and(|leadership| leadership.master.addr == self.settings.redis);
        self.step_down(cause, reason, Some(successor), true);
        let is_master = self.local.info().is_some_and(|info| info.role == RedisRole::Master);
        if is_local && is_master {
            self.local.set_deposed(true);
            // The copy is saved before it is discarded, while it can still be read.
            let order = match self.settings.has_rescue_dir {
                true => RedisOrder::Rescue,
                false => RedisOrder::Detach,
            };
            self.send_local_order(order);
        }
    }
}
