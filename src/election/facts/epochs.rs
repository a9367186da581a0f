//! The epochs that this node knows (ELECTION 4.10).

use crate::facts::Facts;
use crate::facts::peers::KnownPeer;
use crate::{Epoch, NodeId};

/// Any epoch or pause counter below this is accepted from a peer. No hive gets this far: it takes
/// 25 elections a second for 178,000 years.
const ALWAYS_PLAUSIBLE_BELOW: u64 = 1 << 47;

/// Above [`ALWAYS_PLAUSIBLE_BELOW`], a received epoch or pause counter may exceed the highest known
/// one by this much. Nodes that were partitioned differ by less.
const MAX_PLAUSIBLE_JUMP: u64 = 1 << 32;

/// The epochs that this node knows (rule 4.10).
///
/// Every election counts on from the highest known epoch. One frame with the largest possible
/// number would thus prevent all further elections until every node has restarted. So an epoch that
/// a frame only mentions is accepted only if it is plausible. An epoch in which a node keeps
/// leading or requesting votes is accepted at any height.
#[derive(Debug, Default)]
pub(crate) struct Epochs {
    highest: Epoch,
    joined: Epoch,
    /// With `--sync-replicas`: the epoch that the members must store before it begins, and the node
    /// that will lead it (rule 8.3).
    prepared: Option<(Epoch, NodeId)>,
    /// Only tests set this.
    accepts_any: bool,
}

impl Epochs {
    /// Raises the highest epoch to one that a frame mentions, if that is plausible.
    pub(crate) fn observe(&mut self, epoch: Epoch) {
        if self.is_plausible(epoch) {
            self.highest = self.highest.max(epoch);
        }
    }

    /// Announces an epoch for `leader` without joining it yet. With `--sync-replicas`, the members
    /// must store an epoch before it begins (rule 8.3).
    pub(crate) fn prepare_for(&mut self, epoch: Epoch, leader: NodeId) {
        self.prepared = Some((epoch, leader));
        self.highest = self.highest.max(epoch.min(Epoch::MAX));
    }

    /// The epoch that is being prepared for this leader, unless a later epoch has appeared since.
    pub(crate) fn prepared_for(&self, leader: NodeId) -> Option<Epoch> {
        let (epoch, prepared_for) = self.prepared?;
        (prepared_for == leader && epoch >= self.highest && epoch > self.joined).then_some(epoch)
    }

    /// Notes that this node leads, follows, votes or requests votes in this epoch. It will not vote
    /// in it again.
    pub(crate) fn join(&mut self, epoch: Epoch) {
        self.joined = self.joined.max(epoch.min(Epoch::MAX));
        self.highest = self.highest.max(self.joined);
    }

    /// Whether elections can have reached this epoch.
    pub(crate) fn is_plausible(&self, epoch: Epoch) -> bool {
        self.accepts_any || is_plausible(epoch.0, self.highest.0)
    }

    /// Checks INV-1: no joined epoch is above the highest one seen, and none is above the limit.
    pub(crate) fn check_invariants(&self) {
        let Epochs { highest, joined, .. } = self;
        assert!(joined <= highest, "INV-1: joined {joined}, above {highest}");
        assert!(*highest <= Epoch::MAX, "INV-1: epoch {highest} above the limit");
    }

    /// The highest epoch seen anywhere.
    pub(crate) fn highest(&self) -> Epoch {
        self.highest
    }

    /// The highest epoch in which this node voted, requested votes, led or followed.
    pub(crate) fn joined(&self) -> Epoch {
        self.joined
    }

    pub(crate) fn cancel_preparation(&mut self) {
        self.prepared = None;
    }

    #[cfg(feature = "testing")]
    pub(crate) fn accept_any(&mut self, accepts: bool) {
        self.accepts_any = accepts;
    }
}

/// Whether the number `observed` from a peer can be genuine: it is not absurdly far above `known`,
/// the highest one that this node knows. Used for epochs and for the counter of pause mode.
pub(crate) fn is_plausible(observed: u64, known: u64) -> bool {
    observed < known.max(ALWAYS_PLAUSIBLE_BELOW).saturating_add(MAX_PLAUSIBLE_JUMP)
}

impl Facts {
    /// Whether this peer may lead or request votes in this epoch. An implausible epoch is only
    /// accepted from a peer that has been heard for a heartbeat interval, so one stray frame cannot
    /// use up the epochs (rule 4.10).
    pub(crate) fn is_epoch_credible(&self, peer: &KnownPeer, epoch: Epoch) -> bool {
        self.epochs.is_plausible(epoch)
            || peer.heartbeat_at.since(peer.first_heard_at) >= self.settings.heartbeat_interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{NODE_1, NODE_2};

    #[test]
    fn an_observed_epoch_counts_only_if_plausible() {
        let mut epochs = Epochs::default();
        epochs.observe(Epoch(7));
        epochs.observe(Epoch(3));
        assert_eq!((epochs.highest, epochs.joined), (Epoch(7), Epoch(0)));
        epochs.observe(Epoch::MAX);
        assert_eq!(epochs.highest, Epoch(7), "an implausible epoch is ignored");
    }

    #[test]
    fn a_joined_epoch_counts_at_any_height() {
        let mut epochs = Epochs::default();
        epochs.prepare_for(Epoch(9), NODE_2);
        assert_eq!((epochs.highest, epochs.joined), (Epoch(9), Epoch(0)));
        assert_eq!(
            (epochs.prepared_for(NODE_2), epochs.prepared_for(NODE_1)),
            (Some(Epoch(9)), None)
        );
        epochs.join(Epoch(u64::MAX));
        assert_eq!((epochs.highest, epochs.joined), (Epoch::MAX, Epoch::MAX));
        epochs.join(Epoch(1));
        epochs.check_invariants();
        assert_eq!(epochs.joined, Epoch::MAX, "epochs only grow");
    }
}
