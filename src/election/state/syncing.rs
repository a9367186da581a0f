//! What a node remembers for `--sync-replicas` (8.3): whether its own copy counts, which others do, and how many
//! copies a write and a new epoch need.

use alloc::collections::BTreeMap;
use alloc::string::String;

use crate::outputs::kept::StoredSyncState;
use crate::types::{Epoch, ReplId, RunId, Time};

/// A larger K that is not in force for elections yet.
#[derive(Clone, Copy, Debug)]
struct PendingRaise {
    replicas: u32,
    epoch: Epoch,
    started_at: Time,
    /// The data of the master when every reply began to wait for that many copies.
    position: Option<(ReplId, u64)>,
}

/// What a member reported of its lost copy.
#[derive(Clone, Copy, Debug)]
struct LostCopy {
    /// Its copy counts again in this epoch or a later one.
    counts_from: Epoch,
    /// The node is stopping: only its next run makes the copy count again.
    stopped: bool,
}

/// The copies that count. `lost`, `spared` and `needed` are as in [`SyncState`](crate::SyncState).
#[derive(Debug)]
pub struct SyncTracker {
    enabled: bool,
    /// The run whose copy was judged by the text stored in that Redis.
    recovered_run: Option<RunId>,
    lost_until: Option<Epoch>,
    tolerated_losses: u32,
    required_copies: u32,
    /// Whether a leader has set both since this sidecar started.
    set_by_leader: bool,
    raise: Option<PendingRaise>,
    /// The members that reported a lost copy.
    lost_copies: BTreeMap<String, LostCopy>,
}

impl SyncTracker {
    /// A node that starts has no copy that counts.
    pub fn new() -> SyncTracker {
        SyncTracker {
            enabled: false,
            recovered_run: None,
            lost_until: Some(Epoch(0)),
            tolerated_losses: 0,
            required_copies: 0,
            set_by_leader: false,
            raise: None,
            lost_copies: BTreeMap::new(),
        }
    }

    /// Whether the rules apply now.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The rules apply from now on, or do not.
    pub fn set_enabled(&mut self, enabled: bool) {
        self.enabled = enabled;
    }

    /// The epoch in which the lost copy of this node counts again, 0 if that is not known; `None`: it counts.
    pub fn lost_until(&self) -> Option<Epoch> {
        self.lost_until
    }

    /// The copy of this node counts: its election knew what all copies held.
    pub fn mark_copy_counted(&mut self) {
        self.lost_until = None;
    }

    /// The copy of this node does not count any more.
    pub fn mark_copy_lost(&mut self) {
        self.lost_until.get_or_insert(Epoch(0));
    }

    /// If the copy of this node is lost, it counts again in this epoch; 0: that is not known.
    pub fn set_lost_until(&mut self, epoch: Epoch) {
        if let Some(lost) = &mut self.lost_until {
            *lost = epoch;
        }
    }

    /// The Redis is gone, and its copy with it. If the same run answers again, its stored text is still
    /// valid.
    pub fn forget_copy(&mut self) {
        (self.recovered_run, self.lost_until) = (None, Some(Epoch(0)));
    }

    /// Whether the copy of this run was judged by its stored text.
    pub fn has_recovered(&self, run_id: RunId) -> bool {
        self.recovered_run == Some(run_id)
    }

    /// Judges the copy of this run by its stored text. That text also has the numbers, until a leader sets them;
    /// `own` is the setting.
    pub fn recover(
        &mut self,
        run_id: RunId,
        counts: bool,
        stored: Option<StoredSyncState>,
        configured: u32,
    ) {
        self.recovered_run = Some(run_id);
        self.lost_until = (!counts).then_some(Epoch(0));
        if let Some(stored) = stored.filter(|_| !self.set_by_leader) {
            self.set_replicas(stored.required_copies, stored.tolerated_losses, configured);
        }
    }

    /// The number of other copies that a write needs.
    pub fn required_copies(&self) -> u32 {
        self.required_copies
    }

    /// The number of copies that a new epoch does not need.
    pub fn tolerated_losses(&self) -> u32 {
        self.tolerated_losses
    }

    /// Sets both numbers, within the setting of this node.
    pub fn set_replicas(&mut self, required_copies: u32, tolerated_losses: u32, configured: u32) {
        (self.required_copies, self.tolerated_losses) =
            (required_copies.max(configured), tolerated_losses.min(configured));
    }

    /// There is a leader, which decides both numbers.
    pub fn mark_set_by_leader(&mut self) {
        self.set_by_leader = true;
    }

    /// From now on a write needs so many copies.
    pub fn set_required_copies(&mut self, replicas: u32) {
        self.required_copies = replicas;
    }

    /// From now on a new epoch does not need so many copies.
    pub fn set_tolerated_losses(&mut self, replicas: u32) {
        (self.tolerated_losses, self.raise) = (replicas, None);
    }

    /// No larger number is to come into force.
    pub fn cancel_raise(&mut self) {
        self.raise = None;
    }

    /// A larger number comes into force for elections when enough copies have the data that this returns. `master`
    /// is what the master had when it was `read`.
    pub fn track_raise(
        &mut self,
        (replicas, epoch): (u32, Epoch),
        master: (ReplId, u64),
        read_at: Option<Time>,
        now: Time,
    ) -> Option<(ReplId, u64)> {
        let known = self.raise.filter(|raise| raise.replicas == replicas && raise.epoch == epoch);
        let mut raise =
            known.unwrap_or(PendingRaise { replicas, epoch, started_at: now, position: None });
        if raise.position.is_none_or(|(replid, _)| replid != master.0) {
            raise.position = read_at.filter(|read_at| *read_at > raise.started_at).map(|_| master);
        }
        self.raise = Some(raise);
        raise.position
    }

    /// What a member reports of its copy, and whether it is stopping.
    pub fn record_member(&mut self, name: String, lost: Option<Epoch>, stopped: bool) {
        match lost {
            Some(counts_from) => self.lost_copies.insert(name, LostCopy { counts_from, stopped }),
            None => self.lost_copies.remove(&name),
        };
    }

    /// Whether the copy of this member does not count in this epoch.
    pub fn is_copy_lost(&self, name: &str, epoch: Epoch) -> bool {
        self.lost_copies.get(name).is_some_and(|lost_copy| lost_copy.counts_from > epoch)
    }

    /// Whether this member gave up its copy to stop, and no later run of it was heard.
    pub fn has_stopped(&self, name: &str) -> bool {
        self.lost_copies.get(name).is_some_and(|lost_copy| lost_copy.stopped)
    }

    /// This node took part in an epoch of another one, which may have made the copy of a member count that is not heard here.
    pub fn clear_stopped(&mut self) {
        self.lost_copies.values_mut().for_each(|lost_copy| lost_copy.stopped = false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::MASTER;

    #[test]
    fn a_lost_copy_counts_again_in_the_epoch_that_knows_it() {
        let mut sync = SyncTracker::new();
        sync.set_lost_until(Epoch(4));
        assert_eq!(sync.lost_until(), Some(Epoch(4)));
        sync.mark_copy_lost();
        assert_eq!(sync.lost_until(), Some(Epoch(4)), "it was lost before");
        sync.mark_copy_counted();
        sync.set_lost_until(Epoch(5));
        assert_eq!(sync.lost_until(), None, "it was not lost");
        sync.mark_copy_lost();
        assert_eq!(sync.lost_until(), Some(Epoch(0)));
    }

    #[test]
    fn a_member_that_stopped_is_out_until_another_run_of_it_reports() {
        let mut sync = SyncTracker::new();
        let name = || String::from("redis-1");
        sync.record_member(name(), Some(Epoch(5)), true);
        assert!(sync.is_copy_lost("redis-1", Epoch(4)) && !sync.is_copy_lost("redis-1", Epoch(5)));
        assert!(sync.has_stopped("redis-1") && !sync.has_stopped("redis-2"));
        sync.record_member(name(), Some(Epoch(7)), false);
        assert!(!sync.has_stopped("redis-1") && sync.is_copy_lost("redis-1", Epoch(5)));
        sync.record_member(name(), Some(Epoch(7)), true);
        sync.clear_stopped();
        assert!(!sync.has_stopped("redis-1"));
    }

    #[test]
    fn a_larger_number_waits_for_data_that_was_read_since() {
        let mut sync = SyncTracker::new();
        let (raise, at) = ((2, Epoch(1)), (MASTER.replid, 100));
        assert_eq!(sync.track_raise(raise, at, Some(Time(5)), Time(5)), None);
        assert_eq!(sync.track_raise(raise, at, Some(Time(6)), Time(7)), Some(at));
        let later = (MASTER.replid, 200);
        assert_eq!(sync.track_raise(raise, later, Some(Time(8)), Time(8)), Some(at), "it stays");
        assert_eq!(
            sync.track_raise((3, Epoch(1)), later, Some(Time(8)), Time(9)),
            None,
            "a larger one"
        );
    }
}
