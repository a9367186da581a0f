//! What a node without a leader remembers of its campaign (ELECTION 4.2 to 4.6).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::candidate::succession::Claiming;
use crate::types::{Incarnation, NodeId, Time, Wall};

/// Maximum number of remembered refusals.
const VETOES_MAX: usize = 256;

/// A peer that refused a vote because it has this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Veto {
    /// The peer.
    pub by: NodeId,
    /// Its leader.
    pub leader: NodeId,
    /// Which run of that.
    pub incarnation: Incarnation,
}

/// A node without a leader.
#[derive(Debug)]
pub struct Candidate {
    since: Wall,
    began: Time,
    asked: u64,
    successor: Option<NodeId>,
    asking: bool,
    looked: bool,
    better: Option<(NodeId, Time)>,
    /// With the frame number that each node has to hear first.
    left_out: BTreeMap<NodeId, u64>,
    retry: Option<Time>,
    vetoes: Vec<Veto>,
    claim: Option<Claiming>,
}

impl Candidate {
    /// A campaign that begins now, with the next frame of this node. The successor that the last leader named goes
    /// first (6).
    pub fn new(since: Wall, began: Time, asked: u64, successor: Option<NodeId>) -> Candidate {
        Candidate {
            since,
            began,
            asked,
            successor,
            asking: true,
            looked: false,
            better: None,
            left_out: BTreeMap::new(),
            retry: None,
            vetoes: Vec::new(),
            claim: None,
        }
    }

    /// Its election timestamp: fixed until it has a leader again.
    pub fn since(&self) -> Wall {
        self.since
    }

    /// When that was, in its own time.
    pub fn began(&self) -> Time {
        self.began
    }

    /// The first frame of the campaign. A node that has heard it answers with its next frame.
    pub fn asked(&self) -> u64 {
        self.asked
    }

    /// The successor that the last leader named.
    pub fn successor(&self) -> Option<NodeId> {
        self.successor
    }

    /// Whether the next state message asks for an answer.
    pub fn is_asking(&self) -> bool {
        self.asking
    }

    /// The next state message asks for an answer, or does not.
    pub fn ask(&mut self, asking: bool) {
        self.asking = asking;
    }

    /// Whether the answers of Redis servers are in (4.3), or were waited for long enough.
    pub fn has_looked(&self) -> bool {
        self.looked
    }

    /// They are.
    pub fn looked(&mut self) {
        self.looked = true;
    }

    /// The better candidate that this one waits for, and since when.
    pub fn better(&self) -> Option<(NodeId, Time)> {
        self.better
    }

    /// Waits for a better candidate from now on, or for none.
    pub fn wait_for(&mut self, better: Option<NodeId>, now: Time) {
        self.better = better.map(|node| (node, now));
    }

    /// A node asks for votes. If it is the better candidate, its time begins anew.
    pub fn sees_claim(&mut self, from: NodeId, now: Time) {
        if self.better.is_some_and(|(node, _)| node == from) {
            self.better = Some((from, now));
        }
    }

    /// 4.4: this node is not asked and not waited for until it answers a later frame than `number`.
    pub fn leave_out(&mut self, node: NodeId, number: u64) {
        self.left_out.insert(node, number);
    }

    /// Whether this node is left out.
    pub fn leaves_out(&self, node: NodeId) -> bool {
        self.left_out.contains_key(&node)
    }

    /// Nodes take part again when they have heard a later frame. `heard` is the newest frame that each has heard.
    pub fn forgive(&mut self, heard: &BTreeMap<NodeId, u64>) {
        self.left_out.retain(|node, number| heard.get(node).is_none_or(|heard| *heard <= *number));
    }

    /// When it may ask for votes again.
    pub fn retry(&self) -> Option<Time> {
        self.retry
    }

    /// It does not ask for votes before this time.
    pub fn retry_at(&mut self, time: Time) {
        self.retry = Some(time);
    }

    /// A peer refused a vote because it has a leader.
    pub fn veto(&mut self, veto: Veto) {
        if !self.vetoes.contains(&veto) && self.vetoes.len() < VETOES_MAX {
            self.vetoes.push(veto);
        }
    }

    /// Whether such a refusal still `stands`, of a node that is not left out. The others are forgotten.
    pub fn is_vetoed(&mut self, stands: impl Fn(&Veto) -> bool) -> bool {
        self.vetoes.retain(stands);
        self.vetoes.iter().any(|veto| !self.left_out.contains_key(&veto.by))
    }

    /// The vote request that is out.
    pub fn claim(&self) -> Option<&Claiming> {
        self.claim.as_ref()
    }

    /// The same, to change it.
    pub fn claim_mut(&mut self) -> Option<&mut Claiming> {
        self.claim.as_mut()
    }

    /// Asks for votes.
    pub fn begin(&mut self, claim: Claiming) {
        self.claim = Some(claim);
    }

    /// The vote request ends, won or taken back.
    pub fn end(&mut self) -> Option<Claiming> {
        self.claim.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LED, ONE, TWO};

    fn candidate() -> Candidate {
        Candidate::new(Wall(1), Time(0), 5, None)
    }

    #[test]
    fn a_node_that_is_left_out_returns_with_a_later_answer() {
        let mut candidate = candidate();
        candidate.leave_out(TWO, 7);
        candidate.forgive(&BTreeMap::from([(TWO, 7)]));
        assert!(candidate.leaves_out(TWO));
        candidate.forgive(&BTreeMap::from([(TWO, 8)]));
        assert!(!candidate.leaves_out(TWO));
    }

    #[test]
    fn a_refusal_counts_while_the_peer_has_that_leader() {
        let mut candidate = candidate();
        candidate.veto(Veto { by: TWO, leader: ONE, incarnation: LED.incarnation });
        assert!(candidate.is_vetoed(|_| true));
        candidate.leave_out(TWO, 7);
        assert!(!candidate.is_vetoed(|_| true));
        candidate.forgive(&BTreeMap::from([(TWO, 8)]));
        assert!(candidate.is_vetoed(|_| true) && !candidate.is_vetoed(|_| false));
        assert!(!candidate.is_vetoed(|_| true), "it was forgotten");
    }

    #[test]
    fn a_better_candidate_that_asks_for_votes_gets_more_time() {
        let mut candidate = candidate();
        candidate.wait_for(Some(TWO), Time(1));
        candidate.sees_claim(ONE, Time(2));
        assert_eq!(candidate.better(), Some((TWO, Time(1))));
        candidate.sees_claim(TWO, Time(3));
        assert_eq!(candidate.better(), Some((TWO, Time(3))));
    }
}
