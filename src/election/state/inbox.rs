//! Messages and requests that came in since the last turn. An input only records facts; the turn judges them.

use alloc::vec::Vec;
use core::mem::take;
use core::time::Duration;

use crate::frame::{Hold, SwitchoverRequest, TransferLeadership, VoteRequest};
use crate::io::AdminRequest;
use crate::types::{Epoch, NodeId, Time};

/// A vote request, its sender, and when it came.
pub type QueuedVoteRequest = (NodeId, VoteRequest, Time);
/// An order to lead, its sender, and the own frame that the sender had heard when it wrote the order.
pub type QueuedTransfer = (NodeId, TransferLeadership, Option<u64>);

/// What waits for a turn.
#[derive(Debug, Default)]
pub struct Inbox {
    /// These may wait for several turns, until this node has probed for a living master.
    vote_requests: Vec<QueuedVoteRequest>,
    transfers: Vec<QueuedTransfer>,
    holds: Vec<(NodeId, Hold)>,
    switchover_requests: Vec<(NodeId, SwitchoverRequest)>,
    admin_requests: Vec<(u64, AdminRequest)>,
}

impl Inbox {
    /// A vote request, which replaces an earlier one of the same node.
    pub fn push_vote_request(&mut self, from: NodeId, request: VoteRequest, now: Time) {
        self.vote_requests.retain(|(node, _, _)| *node != from);
        self.vote_requests.push((from, request, now));
    }

    /// A vote request was taken back.
    pub fn remove_vote_request(&mut self, from: NodeId, epoch: Epoch) {
        self.vote_requests.retain(|(node, request, _)| *node != from || request.epoch != epoch);
    }

    /// The vote requests, oldest first.
    pub fn take_vote_requests(&mut self) -> Vec<QueuedVoteRequest> {
        take(&mut self.vote_requests)
    }

    /// A vote request that cannot be judged yet.
    pub fn requeue_vote_request(&mut self, request: QueuedVoteRequest) {
        self.vote_requests.push(request);
    }

    /// When the oldest vote request has waited for this long.
    pub fn vote_request_deadline(&self, timeout: Duration) -> Option<Time> {
        self.vote_requests.first().map(|(_, _, at)| *at + timeout)
    }

    /// An order to lead.
    pub fn push_transfer(&mut self, transfer: QueuedTransfer) {
        self.transfers.push(transfer);
    }

    /// The orders to lead.
    pub fn take_transfers(&mut self) -> Vec<QueuedTransfer> {
        take(&mut self.transfers)
    }

    /// A leader asks this node to hold its clients, or to release them.
    pub fn push_hold(&mut self, from: NodeId, hold: Hold) {
        self.holds.push((from, hold));
    }

    /// What leaders said about holding clients.
    pub fn take_holds(&mut self) -> Vec<(NodeId, Hold)> {
        take(&mut self.holds)
    }

    /// A peer passes on what a person asked for.
    pub fn push_switchover_request(&mut self, from: NodeId, request: SwitchoverRequest) {
        self.switchover_requests.push((from, request));
    }

    /// The requests that peers passed on.
    pub fn take_switchover_requests(&mut self) -> Vec<(NodeId, SwitchoverRequest)> {
        take(&mut self.switchover_requests)
    }

    /// A person asks this node for something.
    pub fn push_admin_request(&mut self, token: u64, request: AdminRequest) {
        self.admin_requests.push((token, request));
    }

    /// What people asked this node for.
    pub fn take_admin_requests(&mut self) -> Vec<(u64, AdminRequest)> {
        take(&mut self.admin_requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{NODE_1, NODE_2};

    fn vote_request(epoch: u64) -> VoteRequest {
        let election_timestamp = Default::default();
        VoteRequest {
            epoch: Epoch(epoch),
            election_timestamp,
            copy: None,
            surviving_master: None,
            ranks_by_term: false,
            term: None,
        }
    }

    #[test]
    fn a_node_has_one_vote_request_at_a_time() {
        let mut inbox = Inbox::default();
        inbox.push_vote_request(NODE_1, vote_request(1), Time(1));
        inbox.push_vote_request(NODE_2, vote_request(1), Time(2));
        inbox.push_vote_request(NODE_1, vote_request(2), Time(3));
        inbox.remove_vote_request(NODE_1, Epoch(1));
        let remaining: Vec<_> =
            inbox.take_vote_requests().iter().map(|(node, it, _)| (*node, it.epoch)).collect();
        assert_eq!(remaining, [(NODE_2, Epoch(1)), (NODE_1, Epoch(2))]);
        assert!(inbox.take_vote_requests().is_empty());
    }

    #[test]
    fn the_oldest_vote_request_waits_longest() {
        let mut inbox = Inbox::default();
        assert_eq!(inbox.vote_request_deadline(Duration::ZERO), None);
        inbox.requeue_vote_request((NODE_1, vote_request(1), Time(5)));
        inbox.push_vote_request(NODE_2, vote_request(1), Time(9));
        assert_eq!(inbox.vote_request_deadline(Duration::from_micros(2)), Some(Time(7)));
    }
}
