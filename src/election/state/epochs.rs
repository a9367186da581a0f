//! ELECTION 4.10: numbers that only grow, and which of them are believed.
//!
//! Epochs and the counter of pause mode only grow, and every node counts on from the highest one it knows.
//! One frame that names the last number there is would leave nothing to count: no leader could be elected,
//! and no pause ended, until all nodes were restarted. So what a frame merely mentions is believed only as
//! far as nodes can have counted. What a node does with a number, again and again, is believed at any height:
//! it leads with that epoch, or asks for votes.

use crate::types::{Epoch, NodeId};

/// Nobody counts to the middle of the numbers: that is 25 elections a second for 178,000 years.
const ALWAYS_PLAUSIBLE_BELOW: u64 = 1 << 47;
/// Beyond it nodes that were apart differ by less than this.
const MAX_PLAUSIBLE_JUMP: u64 = 1 << 32;

/// Whether a number that was only mentioned is one that nodes can have counted to.
pub fn is_plausible(observed: u64, known: u64) -> bool {
    observed < known.max(ALWAYS_PLAUSIBLE_BELOW).saturating_add(MAX_PLAUSIBLE_JUMP)
}

/// The epochs that this node knows.
#[derive(Debug)]
pub struct Epochs {
    highest: Epoch,
    joined: Epoch,
    /// The epoch that is being prepared, and the node that will lead it (8.3).
    prepared: Option<(Epoch, NodeId)>,
    accepts_any: bool,
}

impl Epochs {
    /// Before any frame. With `believes_all`, which only tests set, every epoch is believed.
    pub fn new(accepts_any: bool) -> Epochs {
        Epochs { highest: Epoch(0), joined: Epoch(0), prepared: None, accepts_any }
    }

    /// The highest epoch seen anywhere.
    pub fn highest(&self) -> Epoch {
        self.highest
    }

    /// The highest epoch in which this node voted, asked for votes, led or followed.
    pub fn joined(&self) -> Epoch {
        self.joined
    }

    /// Counts on from an epoch that was mentioned, if it is believable.
    pub fn observe(&mut self, epoch: Epoch) {
        if self.is_plausible(epoch) {
            self.highest = self.highest.max(epoch);
        }
    }

    /// Counts on from an epoch that this node prepares for a leader, and does not take part in yet (8.3).
    pub fn prepare_for(&mut self, epoch: Epoch, leader: NodeId) {
        self.prepared = Some((epoch, leader));
        self.highest = self.highest.max(epoch.min(Epoch::MAX));
    }

    /// The epoch that is being prepared for this leader, unless another one came first.
    pub fn prepared_for(&self, leader: NodeId) -> Option<Epoch> {
        let (epoch, prepared_for) = self.prepared?;
        (prepared_for == leader && epoch >= self.highest && epoch > self.joined).then_some(epoch)
    }

    /// No epoch is being prepared.
    pub fn cancel_prepared(&mut self) {
        self.prepared = None;
    }

    /// Counts on from the epoch of a leadership that there is, or that a node asks for.
    pub fn join(&mut self, epoch: Epoch) {
        self.joined = self.joined.max(epoch.min(Epoch::MAX));
        self.highest = self.highest.max(self.joined);
    }

    /// Whether nodes can have counted to this epoch.
    pub fn is_plausible(&self, epoch: Epoch) -> bool {
        self.accepts_any || is_plausible(epoch.0, self.highest.0)
    }

    /// INV-1: no epoch led, followed or voted for is above the highest seen, nor above the limit.
    pub fn check_invariants(&self) {
        let Epochs { highest, joined, .. } = self;
        assert!(joined <= highest, "INV-1: joined {joined}, above {highest}");
        assert!(*highest <= Epoch::MAX, "INV-1: epoch {highest} above the limit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{NODE_1, NODE_2};

    #[test]
    fn an_observed_epoch_counts_only_if_plausible() {
        let mut epochs = Epochs::new(false);
        epochs.observe(Epoch(7));
        epochs.observe(Epoch(3));
        assert_eq!((epochs.highest(), epochs.joined()), (Epoch(7), Epoch(0)));
        epochs.observe(Epoch::MAX);
        assert_eq!(epochs.highest(), Epoch(7), "nobody counted to the last number");
    }

    #[test]
    fn a_joined_epoch_counts_at_any_height() {
        let mut epochs = Epochs::new(false);
        epochs.prepare_for(Epoch(9), NODE_2);
        assert_eq!((epochs.highest(), epochs.joined()), (Epoch(9), Epoch(0)));
        assert_eq!(
            (epochs.prepared_for(NODE_2), epochs.prepared_for(NODE_1)),
            (Some(Epoch(9)), None)
        );
        epochs.join(Epoch(u64::MAX));
        assert_eq!((epochs.highest(), epochs.joined()), (Epoch::MAX, Epoch::MAX));
        epochs.join(Epoch(1));
        epochs.check_invariants();
        assert_eq!(epochs.joined(), Epoch::MAX, "they only grow");
    }
}
