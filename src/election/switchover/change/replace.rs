//! ELECTION 2.11: a node with restored or imported data becomes master by a switchover. That needs no votes, because its copy
//! ranks before all others.

use alloc::format;

use super::{Switchover, SwitchoverInitiator};
use crate::Election;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::{Message, TransferLeadership};
use crate::types::{CopyState, DataCopy, Epoch, Master, NodeId, Term};

impl Election {
    /// Begins to hand over to a follower that holds restored data. `true`: it has begun. Whenever this does not work, the
    /// leader steps down for that copy (4.8).
    pub(crate) fn switch_over_to_restored(&mut self) -> bool {
        if self.is_acting_leader()
            || !self.is_master_responsive()
            || self.is_auto_switchover_blocked()
        {
            return false;
        }
        let Some(successor) = self.find_restored_peer() else { return false };
        let Some((redis, run_id)) = self.redis_run_of(successor) else { return false };
        let switchover = Switchover {
            replaces_data: true,
            ..Switchover::new(successor, redis, run_id, SwitchoverInitiator::Automatic, self.now())
        };
        if let Some(leader) = self.role.leader_mut() {
            leader.switchover = Some(switchover);
        }
        let description = format!("the master moves to {successor}, which has restored data");
        self.report(EventKind::SwitchoverStep, self.epochs.joined(), description);
        self.broadcast_hold(self.now());
        true
    }

    /// A node with a detached copy that was restored after the data of the master.
    fn find_restored_peer(&self) -> Option<NodeId> {
        let restores = |term: Option<Term>| term.unwrap_or_default().restores;
        let master_restores = restores(self.master_term());
        let is_newer = |copy: DataCopy| {
            copy.state == CopyState::Complete
                && copy.info.is_detached()
                && restores(copy.term) > master_restores
        };
        let mut heartbeats = self.peers.reachable(self.now());
        let found = heartbeats.find(|(node, _, heartbeat)| {
            heartbeat.copy.is_some_and(is_newer)
                && self.successor_objection(*node, heartbeat).is_none()
        });
        found.map(|(node, _, _)| node).filter(|_| self.ranks_by_term())
    }

    /// The master stops accepting writes: its node steps down, and orders the other one to lead.
    pub(crate) fn transfer_to_restored(&mut self) {
        let Some((leadership, switchover)) = self.leadership().zip(self.switchover()) else {
            return;
        };
        let (successor, redis, run_id) =
            (switchover.successor, switchover.redis, switchover.run_id);
        let Some(epoch) = self.try_begin_epoch(successor).filter(|epoch| *epoch < Epoch::MAX)
        else {
            return;
        };
        let master = Master { addr: redis, run_id, ..leadership.master };
        let transfer = TransferLeadership {
            epoch,
            previous: leadership,
            master,
            lease_ms: self.lease_left_ms(),
        };
        self.send(successor, Message::TransferLeadership(transfer));
        self.step_down_and_detach(
            Cause::BetterCopy,
            format!("{successor} has restored data"),
            successor,
        );
        self.epochs.join(epoch);
    }
}
