//! ELECTION 6.2: a node holds its clients when its leader asks for it, for at most a second.

use crate::Election;
use crate::events::{EventKind, Phase};
use crate::frame::{Held, Hold, Message};
use crate::timing::MAX_HOLD;
use crate::types::{Leadership, NodeId, Route, Time};

impl Election {
    /// Does what leaders said about holding.
    pub(crate) fn handle_holds(&mut self) {
        let now = self.now();
        for (from, hold) in self.inbox.take_holds() {
            self.handle_hold(from, hold, now);
        }
        if let Some((leader, epoch)) = self.hold.pending_ack()
            && self.routing.is_applied()
            && self.poll_held_offset()
        {
            self.send(leader, Message::Held(Held { epoch }));
            self.hold.mark_acked();
        }
        if self.hold.until().is_some_and(|until| now >= until) {
            self.end_hold();
        }
        let waited = self.routing.replica_wait_deadline().is_some_and(|until| now >= until);
        if waited && self.leadership().is_none() && self.routing.held_master().is_some() {
            // There is no master any more that could open the route.
            self.set_route(Route::Hold);
        }
    }

    fn handle_hold(&mut self, from: NodeId, hold: Hold, now: Time) {
        let leadership = self.leadership();
        let Some(leadership) = leadership
            .filter(|leadership| leadership.leader == from && leadership.epoch == hold.epoch)
        else {
            return;
        };
        if from == self.settings.me {
            return;
        }
        if !hold.hold {
            return self.end_hold();
        }
        self.hold.start(&leadership, now);
        self.report_phase(Phase::Hold);
        self.open_route(leadership);
    }

    /// Clients continue if the leadership is still the same. If it has ended, they wait.
    fn end_hold(&mut self) {
        if !self.hold.end() {
            return;
        }
        match self.leadership() {
            Some(leadership) => {
                let held = self.routing.held_master().is_some();
                self.open_route(leadership);
                // If they still wait, the switchover was made, and they wait for the replicas of the new master.
                if held && self.routing.held_master().is_none() {
                    self.report(EventKind::SwitchoverRolledBack, leadership.epoch, "");
                }
            }
            None if self.routing.held_master().is_some() => self.set_route(Route::Hold),
            None => {}
        }
    }

    /// Whether clients of this leadership are held.
    pub(crate) fn is_holding_for(&self, leadership: &Leadership) -> bool {
        let requested = self.hold.applies_to(leadership, self.now());
        requested
            || self
                .switchover_hold_started_at()
                .is_some_and(|started_at| self.now() < started_at + MAX_HOLD)
    }

    /// When a hold ends.
    pub(crate) fn hold_deadline(&self) -> Option<Time> {
        let own = self.switchover_hold_started_at().map(|started_at| started_at + MAX_HOLD);
        let requested = self.hold.until();
        let ack_deadline = self.hold.pending_ack().and_then(|_| self.held_offset_deadline());
        own.into_iter().chain(requested).chain(ack_deadline).filter(|at| *at > self.now()).min()
    }
}
