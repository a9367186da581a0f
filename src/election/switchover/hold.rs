//! ELECTION 6.2: a node holds its clients when its leader asks for it, for at most a second.

use crate::Core;
use crate::events::{EventKind, Phase};
use crate::frame::{Held, Hold, Message};
use crate::timing::HOLD_LONGEST;
use crate::types::{Leadership, NodeId, Route, Time};

impl Core {
    /// Does what leaders said about holding.
    pub(crate) fn obey_holds(&mut self) {
        let now = self.now();
        for (from, hold) in self.inbox.take_holds() {
            self.obey_hold(from, hold, now);
        }
        if let Some((leader, epoch)) = self.holds.asker()
            && self.route.is_everywhere()
            && self.sessions_are_known()
        {
            self.send(leader, Message::Held(Held { epoch }));
            self.holds.answered();
        }
        if self.holds.until().is_some_and(|until| now >= until) {
            self.end_hold();
        }
        let waited = self.route.next_of_replicas().is_some_and(|until| now >= until);
        if waited && self.leadership().is_none() && self.route.held().is_some() {
            // There is no master any more that could open the route.
            self.set_route(Route::Hold);
        }
    }

    fn obey_hold(&mut self, from: NodeId, hold: Hold, now: Time) {
        let led = self.leadership();
        let Some(led) = led.filter(|led| led.leader == from && led.epoch == hold.epoch) else {
            return;
        };
        if from == self.set.me {
            return;
        }
        if !hold.hold {
            return self.end_hold();
        }
        self.holds.begin(&led, now);
        self.phase(Phase::Hold);
        self.open_route(led);
    }

    /// Clients continue if the leadership is still the same. If it has ended, they wait.
    fn end_hold(&mut self) {
        if !self.holds.end() {
            return;
        }
        match self.leadership() {
            Some(leadership) => {
                let held = self.route.held().is_some();
                self.open_route(leadership);
                // If they still wait, the switchover was made, and they wait for the replicas of the new master.
                if held && self.route.held().is_none() {
                    self.report(EventKind::SwitchoverUndone, leadership.epoch, "");
                }
            }
            None if self.route.held().is_some() => self.set_route(Route::Hold),
            None => {}
        }
    }

    /// Whether clients of this leadership are held.
    pub(crate) fn holds_for(&self, leadership: &Leadership) -> bool {
        let told = self.holds.are_for(leadership, self.now());
        told || self.change_began().is_some_and(|began| self.now() < began + HOLD_LONGEST)
    }

    /// When a hold ends.
    pub(crate) fn next_of_hold(&self) -> Option<Time> {
        let own = self.change_began().map(|began| began + HOLD_LONGEST);
        let told = self.holds.until();
        let asked = self.holds.asker().and_then(|_| self.next_of_sessions());
        own.into_iter().chain(told).chain(asked).filter(|at| *at > self.now()).min()
    }
}
