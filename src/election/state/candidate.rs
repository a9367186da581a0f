//! What a node without a leader remembers of its campaign (ELECTION 4.2 to 4.6).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::candidate::succession::Candidacy;
use crate::types::{Incarnation, NodeId, Time, WallTime};

/// Maximum number of remembered refusals.
const MAX_VETOES: usize = 256;

/// A peer that refused a vote because it has this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Veto {
    /// The peer.
    pub peer: NodeId,
    /// Its leader.
    pub leader: NodeId,
    /// Which run of that.
    pub incarnation: Incarnation,
}

/// A node without a leader.
#[derive(Debug)]
pub struct CandidateState {
    election_timestamp: WallTime,
    started_at: Time,
    first_seq: u64,
    successor: Option<NodeId>,
    wants_reply: bool,
    probes_done: bool,
    better_candidate: Option<(NodeId, Time)>,
    /// With the frame number that each node has to hear first.
    excluded: BTreeMap<NodeId, u64>,
    retry_at: Option<Time>,
    vetoes: Vec<Veto>,
    candidacy: Option<Candidacy>,
}

impl CandidateState {
    /// A campaign that begins now, with the next frame of this node. The successor that the last leader named goes
    /// first (6).
    pub fn new(
        election_timestamp: WallTime,
        started_at: Time,
        first_seq: u64,
        successor: Option<NodeId>,
    ) -> CandidateState {
        CandidateState {
            election_timestamp,
            started_at,
            first_seq,
            successor,
            wants_reply: true,
            probes_done: false,
            better_candidate: None,
            excluded: BTreeMap::new(),
            retry_at: None,
            vetoes: Vec::new(),
            candidacy: None,
        }
    }

    /// Its election timestamp: fixed until it has a leader again.
    pub fn election_timestamp(&self) -> WallTime {
        self.election_timestamp
    }

    /// When that was, in its own time.
    pub fn started_at(&self) -> Time {
        self.started_at
    }

    /// The first frame of the campaign. A node that has heard it answers with its next frame.
    pub fn first_seq(&self) -> u64 {
        self.first_seq
    }

    /// The successor that the last leader named.
    pub fn successor(&self) -> Option<NodeId> {
        self.successor
    }

    /// Whether the next state message asks for an answer.
    pub fn wants_reply(&self) -> bool {
        self.wants_reply
    }

    /// The next state message asks for an answer, or does not.
    pub fn set_wants_reply(&mut self, wants_reply: bool) {
        self.wants_reply = wants_reply;
    }

    /// Whether the answers of Redis servers are in (4.3), or were waited for long enough.
    pub fn probes_done(&self) -> bool {
        self.probes_done
    }

    /// They are.
    pub fn set_probes_done(&mut self) {
        self.probes_done = true;
    }

    /// The better candidate that this one waits for, and since when.
    pub fn better_candidate(&self) -> Option<(NodeId, Time)> {
        self.better_candidate
    }

    /// Waits for a better candidate from now on, or for none.
    pub fn wait_for(&mut self, better: Option<NodeId>, now: Time) {
        self.better_candidate = better.map(|node| (node, now));
    }

    /// A node asks for votes. If it is the better candidate, its time begins anew.
    pub fn record_vote_request(&mut self, from: NodeId, now: Time) {
        if self.better_candidate.is_some_and(|(node, _)| node == from) {
            self.better_candidate = Some((from, now));
        }
    }

    /// 4.4: this node is not asked and not waited for until it answers a later frame than `number`.
    pub fn exclude(&mut self, node: NodeId, seq: u64) {
        self.excluded.insert(node, seq);
    }

    /// Whether this node is left out.
    pub fn is_excluded(&self, node: NodeId) -> bool {
        self.excluded.contains_key(&node)
    }

    /// Nodes take part again when they have heard a later frame. `heard` is the newest frame that each has heard.
    pub fn readmit(&mut self, acked: &BTreeMap<NodeId, u64>) {
        self.excluded.retain(|node, seq| acked.get(node).is_none_or(|acked| *acked <= *seq));
    }

    /// When it may ask for votes again.
    pub fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }

    /// It does not ask for votes before this time.
    pub fn set_retry_at(&mut self, time: Time) {
        self.retry_at = Some(time);
    }

    /// A peer refused a vote because it has a leader.
    pub fn add_veto(&mut self, veto: Veto) {
        if !self.vetoes.contains(&veto) && self.vetoes.len() < MAX_VETOES {
            self.vetoes.push(veto);
        }
    }

    /// Whether such a refusal still `stands`, of a node that is not left out. The others are forgotten.
    pub fn is_vetoed(&mut self, is_valid: impl Fn(&Veto) -> bool) -> bool {
        self.vetoes.retain(is_valid);
        self.vetoes.iter().any(|veto| !self.excluded.contains_key(&veto.peer))
    }

    /// The vote request that is out.
    pub fn candidacy(&self) -> Option<&Candidacy> {
        self.candidacy.as_ref()
    }

    /// The same, to change it.
    pub fn candidacy_mut(&mut self) -> Option<&mut Candidacy> {
        self.candidacy.as_mut()
    }

    /// Asks for votes.
    pub fn start_candidacy(&mut self, candidacy: Candidacy) {
        self.candidacy = Some(candidacy);
    }

    /// The vote request ends, won or taken back.
    pub fn take_candidacy(&mut self) -> Option<Candidacy> {
        self.candidacy.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LEADERSHIP, NODE_1, NODE_2};

    fn candidate() -> CandidateState {
        CandidateState::new(WallTime(1), Time(0), 5, None)
    }

    #[test]
    fn an_excluded_node_is_readmitted_by_a_later_reply() {
        let mut candidate = candidate();
        candidate.exclude(NODE_2, 7);
        candidate.readmit(&BTreeMap::from([(NODE_2, 7)]));
        assert!(candidate.is_excluded(NODE_2));
        candidate.readmit(&BTreeMap::from([(NODE_2, 8)]));
        assert!(!candidate.is_excluded(NODE_2));
    }

    #[test]
    fn a_refusal_counts_while_the_peer_has_that_leader() {
        let mut candidate = candidate();
        candidate.add_veto(Veto {
            peer: NODE_2,
            leader: NODE_1,
            incarnation: LEADERSHIP.incarnation,
        });
        assert!(candidate.is_vetoed(|_| true));
        candidate.exclude(NODE_2, 7);
        assert!(!candidate.is_vetoed(|_| true));
        candidate.readmit(&BTreeMap::from([(NODE_2, 8)]));
        assert!(candidate.is_vetoed(|_| true) && !candidate.is_vetoed(|_| false));
        assert!(!candidate.is_vetoed(|_| true), "it was forgotten");
    }

    #[test]
    fn a_better_candidate_that_asks_for_votes_gets_more_time() {
        let mut candidate = candidate();
        candidate.wait_for(Some(NODE_2), Time(1));
        candidate.record_vote_request(NODE_1, Time(2));
        assert_eq!(candidate.better_candidate(), Some((NODE_2, Time(1))));
        candidate.record_vote_request(NODE_2, Time(3));
        assert_eq!(candidate.better_candidate(), Some((NODE_2, Time(3))));
    }
}
