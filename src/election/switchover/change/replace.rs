//! ELECTION 2.11: a node with restored or imported data becomes master by a switchover. That needs no votes, because its copy
//! ranks before all others.

use alloc::format;

use super::{Asker, Change};
use crate::Core;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::{Message, Order};
use crate::types::{Copy, CopyState, Epoch, Master, NodeId, Term};

impl Core {
    /// Begins to hand over to a follower that holds restored data. `true`: it has begun. Whenever this does not work, the
    /// leader steps down for that copy (4.8).
    pub(crate) fn replace_data(&mut self) -> bool {
        if self.is_regent() || !self.master_answers() || self.change_waits() {
            return false;
        }
        let Some(to) = self.restored_elsewhere() else { return false };
        let Some((redis, run_id)) = self.redis_of(to) else { return false };
        let change =
            Change { replaces: true, ..Change::new(to, redis, run_id, Asker::Nobody, self.now()) };
        if let Some(leader) = self.role.leader_mut() {
            leader.change = Some(change);
        }
        let what = format!("the master moves to {to}, which has restored data");
        self.report(EventKind::SwitchoverStep, self.epochs.joined(), what);
        self.tell_to_hold(self.now());
        true
    }

    /// A node with a detached copy that was restored after the data of the master.
    fn restored_elsewhere(&self) -> Option<NodeId> {
        let restores = |term: Option<Term>| term.unwrap_or_default().restores;
        let present = restores(self.master_term());
        let is_newer = |copy: Copy| {
            copy.state == CopyState::Complete
                && copy.passport.parked()
                && restores(copy.term) > present
        };
        let mut states = self.peers.reachable(self.now());
        let found = states.find(|(node, _, state)| {
            state.copy.is_some_and(is_newer) && self.bars(*node, state).is_none()
        });
        found.map(|(node, _, _)| node).filter(|_| self.ranks_by_term())
    }

    /// The master stops accepting writes: its node steps down, and orders the other one to lead.
    pub(crate) fn hand_over_to_restored(&mut self) {
        let Some((leadership, change)) = self.leadership().zip(self.change()) else { return };
        let (to, redis, run_id) = (change.to, change.redis, change.run_id);
        let Some(epoch) = self.begin_epoch(to).filter(|epoch| *epoch < Epoch::MAX) else { return };
        let master = Master { addr: redis, run_id, ..leadership.master };
        let order = Order { epoch, from: leadership, master, lease_ms: self.lease_ms() };
        self.send(to, Message::Order(order));
        self.step_down(Cause::Better, format!("{to} has restored data"), to);
        self.epochs.join(epoch);
    }
}
