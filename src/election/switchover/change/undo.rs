//! ELECTION 6, Ways back: before its order a planned change can be undone, at every step.

use alloc::format;
use alloc::string::String;

use super::{Asker, Step};
use crate::Core;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::{Hold, Message, Verdict};
use crate::io::RedisOrder;
use crate::timing::{UNDO_AGAIN, UNDO_WITHIN};
use crate::types::Time;

/// What of the way back is still to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Undoing {
    /// `REPLICAOF NO ONE`
    pub promote: bool,
    /// `CLIENT UNPAUSE`
    pub resume: bool,
    /// When the last try began.
    pub tried: Option<Time>,
}

impl Core {
    /// Ends the change before the order: everything goes back to where it was.
    pub(crate) fn undo(&mut self, why: String) {
        let demoted = self.change_demotes();
        let now = self.now();
        let epoch = self.epochs.joined();
        let Some(change) = self.change_mut() else { return };
        let resume = !matches!(change.step, Step::Asking | Step::Holding(_));
        let verdict = if change.step == Step::Asking { Verdict::Unfit } else { Verdict::Failed };
        let (to, asker, run_id) = (change.to, change.asker, change.run_id);
        let behind = change.behind;
        change.step = Step::Undoing(Undoing { promote: demoted, resume, tried: None }, now);
        (change.order, change.outcome) = (None, None);
        if !demoted {
            // Sent behind whatever is still on its way; should it get lost, the pause ends by itself.
            if resume {
                self.order_master(RedisOrder::ResumeWrites);
            }
            self.end_change();
        }
        let text = format!("the switchover to {to} was undone: {why}");
        self.report(EventKind::SwitchoverUndone, epoch, text.clone());
        self.answer_asker(asker, verdict, text);
        self.holds.failed(now);
        // If a node has died or is slow, that is no reason to discard the data of this master.
        let there =
            self.peers.reaches(to, now) && self.redis_of(to).is_some_and(|(_, run)| run == run_id);
        let slow = behind && self.is_fed(to);
        if asker == Asker::Reach && !demoted && there && !slow && !self.paused() {
            self.resign_for_reach(to, String::from("it could not be handed the leadership"));
        }
    }

    /// Returns `true` if the switchover cannot be undone and this node is no longer the leader.
    pub(crate) fn way_back(&mut self, undoing: Undoing, since: Time, now: Time) -> bool {
        let Some(change) = self.change_mut() else { return false };
        let outcome = change.outcome.take();
        let (waits, took) = (change.order.is_some(), now.since(change.sent));
        let mut left = undoing;
        match outcome {
            Some(Ok(_)) if left.promote => (left.promote, left.tried) = (false, None),
            // The pause ends by itself.
            Some(_) if !left.promote => left.resume = false,
            _ => {}
        }
        if undoing.promote && !left.promote {
            self.report(EventKind::Promoted { took }, self.epochs.joined(), "");
        }
        if !left.promote && !left.resume {
            self.end_change();
            return false;
        }
        if !left.promote && now.since(since) >= UNDO_WITHIN {
            self.end_change();
            return false;
        }
        if now.since(since) >= UNDO_WITHIN {
            let why = String::from("the master cannot be promoted again");
            self.resign(Cause::Redis, why, None, true);
            return true;
        }
        if !waits && left.tried.is_none_or(|tried| now.since(tried) >= UNDO_AGAIN) {
            left.tried = Some(now);
            let order = match left.promote {
                true => RedisOrder::Promote { first: false },
                false => RedisOrder::ResumeWrites,
            };
            self.order_master(order);
        }
        self.change_to(Step::Undoing(left, since));
        false
    }

    /// Ends the hold on all nodes.
    pub(crate) fn end_change(&mut self) {
        let epoch = self.epochs.joined();
        let Some(leader) = self.role.leader_mut() else { return };
        let leadership = leader.leadership;
        if let Some(change) = leader.change.take() {
            let hold = Hold { epoch, hold: false };
            change.told.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        }
        self.open_route(leadership);
    }
}
