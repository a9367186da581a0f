//! A vote that this node gives, or has given.

use crate::types::{Epoch, NodeId, Time};

/// A vote. It is given once an epoch, with the own copy frozen first (4.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnVote {
    /// For leading in this epoch.
    pub epoch: Epoch,
    /// The node that asked for it.
    pub candidate: NodeId,
    /// It ends by itself then.
    pub expires_at: Time,
    /// How far it is.
    pub step: VoteStep,
}

/// Cut, park, store, answer: in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteStep {
    /// The route is being closed.
    ClosingRoute,
    /// The own Redis is being detached.
    Detaching,
    /// 8.3: its Redis stores the epoch first.
    StoringEpoch,
    /// The other node has the answer.
    Sent,
}

impl OwnVote {
    /// Whether it is the vote for this node in this epoch.
    pub fn is_for(&self, node: NodeId, epoch: Epoch) -> bool {
        self.candidate == node && self.epoch == epoch
    }
}
