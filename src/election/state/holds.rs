//! How long this node holds its clients for a switchover (ELECTION 6.2), and when the next one may begin.

use crate::timing::{MAX_HOLD, SWITCHOVER_RETRY_DELAY};
use crate::types::{Epoch, Incarnation, Leadership, NodeId, Time};

/// A hold at a leader's word.
#[derive(Clone, Copy, Debug)]
struct ActiveHold {
    leader: NodeId,
    incarnation: Incarnation,
    epoch: Epoch,
    until: Time,
    /// The leader has not received the confirmation yet.
    ack_pending: bool,
}

impl ActiveHold {
    fn new(leadership: &Leadership, until: Time, ack_pending: bool) -> ActiveHold {
        let Leadership { leader, incarnation, epoch, .. } = *leadership;
        ActiveHold { leader, incarnation, epoch, until, ack_pending }
    }
}

/// The hold of this node's clients, and the wait after a switchover that failed.
#[derive(Debug, Default)]
pub struct HoldState {
    active: Option<ActiveHold>,
    retry_at: Option<Time>,
}

impl HoldState {
    /// The leader asks for a hold, and for an answer.
    pub fn start(&mut self, leadership: &Leadership, now: Time) {
        self.active = Some(ActiveHold::new(leadership, now + MAX_HOLD, true));
    }

    /// The switchover of this node was ordered: its own hold, which began then, ends like any other.
    pub fn continue_after_transfer(&mut self, leadership: &Leadership, since: Time) {
        self.active = Some(ActiveHold::new(leadership, since + MAX_HOLD, false));
    }

    /// Ends the hold. Returns `false` if there is none.
    pub fn end(&mut self) -> bool {
        self.active.take().is_some()
    }

    /// Whether there is a hold, over or not.
    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// When the hold ends by itself.
    pub fn until(&self) -> Option<Time> {
        self.active.map(|hold| hold.until)
    }

    /// Whether clients of this leadership are held.
    pub fn applies_to(&self, leadership: &Leadership, now: Time) -> bool {
        self.active.is_some_and(|hold| {
            hold.leader == leadership.leader
                && hold.incarnation == leadership.incarnation
                && hold.epoch == leadership.epoch
                && now < hold.until
        })
    }

    /// The leader that waits for an answer, and its epoch.
    pub fn pending_ack(&self) -> Option<(NodeId, Epoch)> {
        self.active.filter(|hold| hold.ack_pending).map(|hold| (hold.leader, hold.epoch))
    }

    /// The leader has its answer.
    pub fn mark_acked(&mut self) {
        if let Some(hold) = &mut self.active {
            hold.ack_pending = false;
        }
    }

    /// A switchover was undone, or could not begin.
    pub fn record_failure(&mut self, now: Time) {
        self.retry_at = Some(now + SWITCHOVER_RETRY_DELAY);
    }

    /// Until when no switchover begins by itself.
    pub fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }

    /// This node begins to lead: nothing of the last leadership is left.
    pub fn reset(&mut self) {
        *self = HoldState::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LEADERSHIP, NODE_1};

    #[test]
    fn a_hold_is_for_one_leadership_and_ends_by_itself() {
        let mut state = HoldState::default();
        state.start(&LEADERSHIP, Time(0));
        assert_eq!(state.pending_ack(), Some((NODE_1, LEADERSHIP.epoch)));
        state.mark_acked();
        assert_eq!(state.pending_ack(), None);
        assert!(
            state.applies_to(&LEADERSHIP, Time(0))
                && !state.applies_to(&LEADERSHIP, Time(0) + MAX_HOLD)
        );
        assert!(
            !state
                .applies_to(&Leadership { epoch: LEADERSHIP.epoch.next(), ..LEADERSHIP }, Time(0))
        );
        assert!(state.end() && !state.end());
    }

    #[test]
    fn a_new_leader_may_begin_a_switchover_at_once() {
        let mut state = HoldState::default();
        state.record_failure(Time(0));
        assert_eq!(state.retry_at(), Some(Time(0) + SWITCHOVER_RETRY_DELAY));
        state.reset();
        assert_eq!(state.retry_at(), None);
    }
}
