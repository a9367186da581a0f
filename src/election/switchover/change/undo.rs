//! ELECTION 6, Ways back: before its order a planned change can be undone, at every step.

use alloc::format;
use alloc::string::String;

use super::{SwitchoverInitiator, SwitchoverStep};
use crate::Election;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::{AdminResult, Hold, Message};
use crate::io::RedisOrder;
use crate::timing::{ROLLBACK_RETRY_INTERVAL, ROLLBACK_TIMEOUT};
use crate::types::Time;

/// What of the way back is still to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rollback {
    /// `REPLICAOF NO ONE`
    pub needs_promote: bool,
    /// `CLIENT UNPAUSE`
    pub needs_resume: bool,
    /// When the last try began.
    pub tried_at: Option<Time>,
}

impl Election {
    /// Ends the change before the order: everything goes back to where it was.
    pub(crate) fn roll_back_switchover(&mut self, reason: String) {
        let demoted = self.switchover_may_have_demoted();
        let now = self.now();
        let epoch = self.epochs.joined();
        let Some(switchover) = self.switchover_mut() else { return };
        let needs_resume = !matches!(
            switchover.step,
            SwitchoverStep::CheckingSuccessor | SwitchoverStep::HoldingClients(_)
        );
        let result = if switchover.step == SwitchoverStep::CheckingSuccessor {
            AdminResult::Ineligible
        } else {
            AdminResult::Failed
        };
        let (successor, initiator, run_id) =
            (switchover.successor, switchover.initiator, switchover.run_id);
        let lagging = switchover.successor_lagging;
        switchover.step = SwitchoverStep::RollingBack(
            Rollback { needs_promote: demoted, needs_resume, tried_at: None },
            now,
        );
        (switchover.pending_order, switchover.order_result) = (None, None);
        if !demoted {
            // Sent behind whatever is still on its way; should it get lost, the pause ends by itself.
            if needs_resume {
                self.send_master_order(RedisOrder::ResumeWrites);
            }
            self.end_switchover();
        }
        let text = format!("the switchover to {successor} was undone: {reason}");
        self.report(EventKind::SwitchoverRolledBack, epoch, text.clone());
        self.notify_initiator(initiator, result, text);
        self.hold.record_failure(now);
        // If a node has died or is slow, that is no reason to discard the data of this master.
        let successor_present = self.peers.is_reachable(successor, now)
            && self.redis_run_of(successor).is_some_and(|(_, run)| run == run_id);
        let slow = lagging && self.is_receiving_data(successor);
        if initiator == SwitchoverInitiator::BetterReach
            && !demoted
            && successor_present
            && !slow
            && !self.is_paused()
        {
            self.step_down_for_reach(
                successor,
                String::from("it could not be handed the leadership"),
            );
        }
    }

    /// Returns `true` if the switchover cannot be undone and this node is no longer the leader.
    pub(crate) fn advance_rollback(&mut self, rollback: Rollback, since: Time, now: Time) -> bool {
        let Some(switchover) = self.switchover_mut() else { return false };
        let outcome = switchover.order_result.take();
        let (order_pending, duration) =
            (switchover.pending_order.is_some(), now.since(switchover.order_sent_at));
        let mut remaining = rollback;
        match outcome {
            Some(Ok(_)) if remaining.needs_promote => {
                (remaining.needs_promote, remaining.tried_at) = (false, None)
            }
            // The pause ends by itself.
            Some(_) if !remaining.needs_promote => remaining.needs_resume = false,
            _ => {}
        }
        if rollback.needs_promote && !remaining.needs_promote {
            self.report(EventKind::Promoted { duration }, self.epochs.joined(), "");
        }
        if !remaining.needs_promote && !remaining.needs_resume {
            self.end_switchover();
            return false;
        }
        if !remaining.needs_promote && now.since(since) >= ROLLBACK_TIMEOUT {
            self.end_switchover();
            return false;
        }
        if now.since(since) >= ROLLBACK_TIMEOUT {
            let reason = String::from("the master cannot be promoted again");
            self.step_down(Cause::RedisLost, reason, None, true);
            return true;
        }
        if !order_pending
            && remaining
                .tried_at
                .is_none_or(|tried_at| now.since(tried_at) >= ROLLBACK_RETRY_INTERVAL)
        {
            remaining.tried_at = Some(now);
            let order = match remaining.needs_promote {
                true => RedisOrder::Promote { was_empty: false },
                false => RedisOrder::ResumeWrites,
            };
            self.send_master_order(order);
        }
        self.set_switchover_step(SwitchoverStep::RollingBack(remaining, since));
        false
    }

    /// Ends the hold on all nodes.
    pub(crate) fn end_switchover(&mut self) {
        let epoch = self.epochs.joined();
        let Some(leader) = self.role.leader_mut() else { return };
        let leadership = leader.leadership;
        if let Some(switchover) = leader.switchover.take() {
            let hold = Hold { epoch, hold: false };
            switchover.held_peers.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        }
        self.open_route(leadership);
    }
}
