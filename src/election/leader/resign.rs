//! ELECTION 4.8: stepping down.

use alloc::string::String;

use crate::Core;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::Resignation;
use crate::io::{Action, RedisOrder};
use crate::state::Because;
use crate::types::{NodeId, RedisRole, Route, RunId};

impl Core {
    /// 4.8: steps down, and continues as a candidate.
    pub(crate) fn resign(
        &mut self,
        cause: Cause,
        why: String,
        successor: Option<NodeId>,
        hold: bool,
    ) {
        let Some(leadership) = self.leadership() else { return };
        let resignation = Resignation {
            epoch: leadership.epoch,
            leader: leadership.leader,
            incarnation: leadership.incarnation,
            successor,
        };
        self.resignations.prefer(successor.and_then(|to| self.master_under(to)));
        let now = self.now();
        // 8: a resignation without a successor means that no node has a lease any more. If that is
        // not certain, nothing is announced, and the other nodes wait.
        let leased = self.lease_left().is_some_and(|left| !left.is_zero());
        let over = !leased || !self.master_may_write(leadership.master.addr);
        if successor.is_some() || over {
            self.note_resignation(resignation, now);
        }
        // A node that was ordered to lead, or that still uses the old lease, has the vote of this
        // one.
        if leased && (successor.is_some() || !over) {
            self.note_granted(successor.unwrap_or(self.set.me), leadership.epoch);
        }
        if let Some(began) = self.change_began() {
            self.holds.go_on(&leadership, began);
        }
        let discards = self.story.discarded();
        self.report(EventKind::SteppedDown { cause, discards }, leadership.epoch, why.clone());
        if hold {
            self.set_route(Route::Hold);
        }
        self.out.push(Action::LiftFence);
        self.become_candidate(Because::StepsDown, cause, why);
    }

    /// The master of this node if it leads, and otherwise the one that it would lead with: its own Redis.
    fn master_under(&self, node: NodeId) -> Option<RunId> {
        let peer = self.peers.heard(node, self.now())?;
        let led = peer.leads(node).map(|led| led.master.run_id);
        led.or_else(|| Some(peer.state.as_ref()?.copy?.passport.run_id))
    }

    /// 4.8, 5: steps down in favour of another copy. The local Redis is detached, and no node may
    /// treat it as a living master.
    pub(crate) fn step_down(&mut self, cause: Cause, why: String, to: NodeId) {
        let own = self.leadership().is_some_and(|l| l.master.addr == self.set.redis);
        self.resign(cause, why, Some(to), true);
        let master = self.local.passport().is_some_and(|p| p.role == RedisRole::Master);
        if own && master {
            self.local.overrule(true);
            // The copy is saved before it is discarded, while it can still be read.
            let order = match self.set.rescue {
                true => RedisOrder::Rescue,
                false => RedisOrder::Park,
            };
            self.order_redis(order);
        }
    }
}
