//! Whether the copy of this member *counts* for `--sync-replicas`: whether the member is known to have
//! forgotten no write that it has confirmed, and no epoch that it has promised (ELECTION 8.3, and rule 5
//! of docs/internals/safety.md).
//!
//! Invariant: a copy that has stopped counting only counts again in an epoch whose votes were requested
//! after that. The master of an earlier epoch may lack writes that this member has confirmed.

use crate::{CopyCount, Epoch};

/// What can change whether a copy counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CountEvent {
    /// Redis or the sidecar has restarted. `has_memory` says that the text in Redis, or the record on
    /// the volume, proves that nothing is forgotten.
    Restarted { has_memory: bool },
    /// The copy may lack what the member has confirmed, or the member no longer vouches for it.
    MemoryLost,
    /// The votes for this epoch and all later ones are requested after the loss: the member votes in
    /// this epoch, or tells its leader that it needs this epoch.
    EpochRequested(Epoch),
    /// The member follows another leader than before, in this epoch.
    LeaderChanged(Epoch),
    /// The copy is in sync in this epoch, and the member has promised no later one.
    InSync(Epoch),
    /// The data of the hive continues from this copy, because it has won an epoch, or because it is a
    /// restore or an import that replaces all writes on purpose.
    Won,
}

/// Whether the local copy counts. Only a [`CountEvent`] changes that.
#[derive(Debug)]
pub(crate) struct OwnCount(CopyCount);

impl Default for OwnCount {
    /// A sidecar that has just started knows nothing of its earlier runs.
    fn default() -> OwnCount {
        OwnCount(CopyCount::Lost)
    }
}

impl OwnCount {
    pub(crate) fn apply(&mut self, event: CountEvent) {
        use CopyCount::{Counts, Lost, LostUntil};
        use CountEvent::{EpochRequested, InSync, LeaderChanged, MemoryLost, Restarted, Won};
        self.0 = match (self.0, event) {
            (_, Restarted { has_memory: true } | Won) => Counts,
            (_, Restarted { has_memory: false }) | (Counts, MemoryLost) => Lost,
            (Lost | LostUntil(_), EpochRequested(epoch)) => LostUntil(epoch),
            // That leader may have requested its votes before the loss, unless this member has voted.
            (LostUntil(requested), LeaderChanged(epoch)) if epoch != requested => Lost,
            (LostUntil(requested), InSync(epoch)) if epoch >= requested => Counts,
            (unchanged, _) => unchanged,
        };
    }

    pub(crate) fn get(&self) -> CopyCount {
        self.0
    }

    pub(crate) fn counts(&self) -> bool {
        self.0.counts()
    }
}

#[cfg(test)]
mod tests {
    use super::CountEvent::{EpochRequested, InSync, LeaderChanged, MemoryLost, Restarted, Won};
    use super::*;

    fn counts_after(events: &[CountEvent]) -> bool {
        let mut count = OwnCount::default();
        events.iter().for_each(|event| count.apply(*event));
        count.counts()
    }

    #[test]
    fn a_lost_copy_only_counts_in_an_epoch_that_was_requested_after_the_loss() {
        let (requested, in_sync) = (EpochRequested(Epoch(4)), InSync(Epoch(4)));
        assert!(!counts_after(&[in_sync]));
        assert!(!counts_after(&[requested, InSync(Epoch(3))]));
        assert!(counts_after(&[requested, in_sync]));
        assert!(counts_after(&[requested, MemoryLost, InSync(Epoch(7))]));
        assert!(!counts_after(&[Won, requested, MemoryLost, in_sync]));
        assert!(!counts_after(&[requested, Restarted { has_memory: false }, in_sync]));
    }

    #[test]
    fn another_leader_must_learn_of_the_loss_unless_the_member_has_voted_for_it() {
        let requested = EpochRequested(Epoch(4));
        assert!(counts_after(&[requested, LeaderChanged(Epoch(4)), InSync(Epoch(4))]));
        assert!(!counts_after(&[requested, LeaderChanged(Epoch(5)), InSync(Epoch(5))]));
    }

    #[test]
    fn elections_do_not_affect_a_copy_that_counts() {
        let kept = Restarted { has_memory: true };
        assert!(counts_after(&[kept, EpochRequested(Epoch(4)), LeaderChanged(Epoch(5))]));
        assert!(!counts_after(&[kept, MemoryLost]));
    }
}
