//! A vote that this node gives, or has given.

use crate::types::{Epoch, NodeId, Time};

/// A vote. It is given once an epoch, with the own copy frozen first (4.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// For leading in this epoch.
    pub epoch: Epoch,
    /// The node that asked for it.
    pub to: NodeId,
    /// It ends by itself then.
    pub until: Time,
    /// How far it is.
    pub step: VoteStep,
}

/// Cut, park, store, answer: in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteStep {
    /// The route is being closed.
    Cutting,
    /// The own Redis is being detached.
    Parking,
    /// 8.3: its Redis stores the epoch first.
    Storing,
    /// The other node has the answer.
    Given,
}

impl Vote {
    /// Whether it is the vote for this node in this epoch.
    pub fn is_for(&self, node: NodeId, epoch: Epoch) -> bool {
        self.to == node && self.epoch == epoch
    }
}
