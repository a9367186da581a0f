//! How long this node holds its clients for a switchover (ELECTION 6.2), and when the next one may begin.

use crate::timing::{HOLD_LONGEST, SWITCHOVER_AGAIN};
use crate::types::{Epoch, Incarnation, Leadership, NodeId, Time};

/// A hold at a leader's word.
#[derive(Clone, Copy, Debug)]
struct Hold {
    leader: NodeId,
    incarnation: Incarnation,
    epoch: Epoch,
    until: Time,
    /// The leader has not received the confirmation yet.
    owes_answer: bool,
}

impl Hold {
    fn new(led: &Leadership, until: Time, owes_answer: bool) -> Hold {
        let Leadership { leader, incarnation, epoch, .. } = *led;
        Hold { leader, incarnation, epoch, until, owes_answer }
    }
}

/// The hold of this node's clients, and the wait after a switchover that failed.
#[derive(Debug, Default)]
pub struct Holds {
    hold: Option<Hold>,
    retry: Option<Time>,
}

impl Holds {
    /// The leader asks for a hold, and for an answer.
    pub fn begin(&mut self, led: &Leadership, now: Time) {
        self.hold = Some(Hold::new(led, now + HOLD_LONGEST, true));
    }

    /// The switchover of this node was ordered: its own hold, which began then, ends like any other.
    pub fn go_on(&mut self, led: &Leadership, since: Time) {
        self.hold = Some(Hold::new(led, since + HOLD_LONGEST, false));
    }

    /// Ends the hold. Returns `false` if there is none.
    pub fn end(&mut self) -> bool {
        self.hold.take().is_some()
    }

    /// Whether there is a hold, over or not.
    pub fn is_on(&self) -> bool {
        self.hold.is_some()
    }

    /// When the hold ends by itself.
    pub fn until(&self) -> Option<Time> {
        self.hold.map(|hold| hold.until)
    }

    /// Whether clients of this leadership are held.
    pub fn are_for(&self, led: &Leadership, now: Time) -> bool {
        self.hold.is_some_and(|hold| {
            hold.leader == led.leader
                && hold.incarnation == led.incarnation
                && hold.epoch == led.epoch
                && now < hold.until
        })
    }

    /// The leader that waits for an answer, and its epoch.
    pub fn asker(&self) -> Option<(NodeId, Epoch)> {
        self.hold.filter(|hold| hold.owes_answer).map(|hold| (hold.leader, hold.epoch))
    }

    /// The leader has its answer.
    pub fn answered(&mut self) {
        if let Some(hold) = &mut self.hold {
            hold.owes_answer = false;
        }
    }

    /// A switchover was undone, or could not begin.
    pub fn failed(&mut self, now: Time) {
        self.retry = Some(now + SWITCHOVER_AGAIN);
    }

    /// Until when no switchover begins by itself.
    pub fn retry(&self) -> Option<Time> {
        self.retry
    }

    /// This node begins to lead: nothing of the last leadership is left.
    pub fn forget(&mut self) {
        *self = Holds::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LED, ONE};

    #[test]
    fn a_hold_is_for_one_leadership_and_ends_by_itself() {
        let mut holds = Holds::default();
        holds.begin(&LED, Time(0));
        assert_eq!(holds.asker(), Some((ONE, LED.epoch)));
        holds.answered();
        assert_eq!(holds.asker(), None);
        assert!(holds.are_for(&LED, Time(0)) && !holds.are_for(&LED, Time(0) + HOLD_LONGEST));
        assert!(!holds.are_for(&Leadership { epoch: LED.epoch.next(), ..LED }, Time(0)));
        assert!(holds.end() && !holds.end());
    }

    #[test]
    fn a_new_leader_may_begin_a_switchover_at_once() {
        let mut holds = Holds::default();
        holds.failed(Time(0));
        assert_eq!(holds.retry(), Some(Time(0) + SWITCHOVER_AGAIN));
        holds.forget();
        assert_eq!(holds.retry(), None);
    }
}
