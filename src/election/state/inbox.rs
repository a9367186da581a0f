//! Messages and requests that came in since the last turn. An input only records facts; the turn judges them.

use alloc::vec::Vec;
use core::mem::take;
use core::time::Duration;

use crate::frame::{Claim, Hold, Order, Request};
use crate::io::Ask;
use crate::types::{Epoch, NodeId, Time};

/// A vote request, its sender, and when it came.
pub type ClaimIn = (NodeId, Claim, Time);
/// An order to lead, its sender, and the own frame that the sender had heard when it wrote the order.
pub type OrderIn = (NodeId, Order, Option<u64>);

/// What waits for a turn.
#[derive(Debug, Default)]
pub struct Inbox {
    /// These may wait for several turns, until this node has probed for a living master.
    claims: Vec<ClaimIn>,
    orders: Vec<OrderIn>,
    holds: Vec<(NodeId, Hold)>,
    requests: Vec<(NodeId, Request)>,
    asks: Vec<(u64, Ask)>,
}

impl Inbox {
    /// A vote request, which replaces an earlier one of the same node.
    pub fn claim(&mut self, from: NodeId, claim: Claim, now: Time) {
        self.claims.retain(|(node, _, _)| *node != from);
        self.claims.push((from, claim, now));
    }

    /// A vote request was taken back.
    pub fn withdraw(&mut self, from: NodeId, epoch: Epoch) {
        self.claims.retain(|(node, claim, _)| *node != from || claim.epoch != epoch);
    }

    /// The vote requests, oldest first.
    pub fn take_claims(&mut self) -> Vec<ClaimIn> {
        take(&mut self.claims)
    }

    /// A vote request that cannot be judged yet.
    pub fn put_back(&mut self, claim: ClaimIn) {
        self.claims.push(claim);
    }

    /// When the oldest vote request has waited for this long.
    pub fn claim_waited(&self, span: Duration) -> Option<Time> {
        self.claims.first().map(|(_, _, at)| *at + span)
    }

    /// An order to lead.
    pub fn order(&mut self, order: OrderIn) {
        self.orders.push(order);
    }

    /// The orders to lead.
    pub fn take_orders(&mut self) -> Vec<OrderIn> {
        take(&mut self.orders)
    }

    /// A leader asks this node to hold its clients, or to release them.
    pub fn hold(&mut self, from: NodeId, hold: Hold) {
        self.holds.push((from, hold));
    }

    /// What leaders said about holding clients.
    pub fn take_holds(&mut self) -> Vec<(NodeId, Hold)> {
        take(&mut self.holds)
    }

    /// A peer passes on what a person asked for.
    pub fn request(&mut self, from: NodeId, request: Request) {
        self.requests.push((from, request));
    }

    /// The requests that peers passed on.
    pub fn take_requests(&mut self) -> Vec<(NodeId, Request)> {
        take(&mut self.requests)
    }

    /// A person asks this node for something.
    pub fn ask(&mut self, token: u64, ask: Ask) {
        self.asks.push((token, ask));
    }

    /// What people asked this node for.
    pub fn take_asks(&mut self) -> Vec<(u64, Ask)> {
        take(&mut self.asks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{ONE, TWO};

    fn claim(epoch: u64) -> Claim {
        let since = Default::default();
        Claim { epoch: Epoch(epoch), since, copy: None, living: None, by_term: false, term: None }
    }

    #[test]
    fn a_node_has_one_vote_request_at_a_time() {
        let mut inbox = Inbox::default();
        inbox.claim(ONE, claim(1), Time(1));
        inbox.claim(TWO, claim(1), Time(2));
        inbox.claim(ONE, claim(2), Time(3));
        inbox.withdraw(ONE, Epoch(1));
        let left: Vec<_> =
            inbox.take_claims().iter().map(|(node, it, _)| (*node, it.epoch)).collect();
        assert_eq!(left, [(TWO, Epoch(1)), (ONE, Epoch(2))]);
        assert!(inbox.take_claims().is_empty());
    }

    #[test]
    fn the_oldest_vote_request_waits_longest() {
        let mut inbox = Inbox::default();
        assert_eq!(inbox.claim_waited(Duration::ZERO), None);
        inbox.put_back((ONE, claim(1), Time(5)));
        inbox.claim(TWO, claim(1), Time(9));
        assert_eq!(inbox.claim_waited(Duration::from_micros(2)), Some(Time(7)));
    }
}
