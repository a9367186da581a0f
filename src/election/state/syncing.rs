//! What a node remembers for `--sync-replicas` (8.3): whether its own copy counts, which others do, and how many
//! copies a write and a new epoch need.

use alloc::collections::BTreeMap;
use alloc::string::String;

use crate::outputs::kept::KeptSync;
use crate::types::{Epoch, ReplId, RunId, Time};

/// A larger K that is not in force for elections yet.
#[derive(Clone, Copy, Debug)]
struct Raise {
    to: u32,
    epoch: Epoch,
    since: Time,
    /// The data of the master when every reply began to wait for that many copies.
    mark: Option<(ReplId, u64)>,
}

/// What a member reported of its lost copy.
#[derive(Clone, Copy, Debug)]
struct Out {
    /// Its copy counts again in this epoch or a later one.
    admitted: Epoch,
    /// The node is stopping: only its next run makes the copy count again.
    ended: bool,
}

/// The copies that count. `lost`, `spared` and `needed` are as in [`SyncState`](crate::SyncState).
#[derive(Debug)]
pub struct Syncing {
    on: bool,
    /// The run whose copy was judged by the text stored in that Redis.
    recalled: Option<RunId>,
    lost: Option<Epoch>,
    spared: u32,
    needed: u32,
    /// Whether a leader has set both since this sidecar started.
    told_replicas: bool,
    raise: Option<Raise>,
    /// The members that reported a lost copy.
    out: BTreeMap<String, Out>,
}

impl Syncing {
    /// A node that starts has no copy that counts.
    pub fn new() -> Syncing {
        Syncing {
            on: false,
            recalled: None,
            lost: Some(Epoch(0)),
            spared: 0,
            needed: 0,
            told_replicas: false,
            raise: None,
            out: BTreeMap::new(),
        }
    }

    /// Whether the rules apply now.
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// The rules apply from now on, or do not.
    pub fn apply(&mut self, on: bool) {
        self.on = on;
    }

    /// The epoch in which the lost copy of this node counts again, 0 if that is not known; `None`: it counts.
    pub fn lost(&self) -> Option<Epoch> {
        self.lost
    }

    /// The copy of this node counts: its election knew what all copies held.
    pub fn copy_counts(&mut self) {
        self.lost = None;
    }

    /// The copy of this node does not count any more.
    pub fn lose_copy(&mut self) {
        self.lost.get_or_insert(Epoch(0));
    }

    /// If the copy of this node is lost, it counts again in this epoch; 0: that is not known.
    pub fn counts_in(&mut self, epoch: Epoch) {
        if let Some(lost) = &mut self.lost {
            *lost = epoch;
        }
    }

    /// The Redis is gone, and its copy with it. If the same run answers again, its stored text is still
    /// valid.
    pub fn forget_copy(&mut self) {
        (self.recalled, self.lost) = (None, Some(Epoch(0)));
    }

    /// Whether the copy of this run was judged by its stored text.
    pub fn has_recalled(&self, run_id: RunId) -> bool {
        self.recalled == Some(run_id)
    }

    /// Judges the copy of this run by its stored text. That text also has the numbers, until a leader sets them;
    /// `own` is the setting.
    pub fn recall(&mut self, run_id: RunId, counts: bool, text: Option<KeptSync>, own: u32) {
        self.recalled = Some(run_id);
        self.lost = (!counts).then_some(Epoch(0));
        if let Some(text) = text.filter(|_| !self.told_replicas) {
            self.set_replicas(text.needed, text.spared, own);
        }
    }

    /// The number of other copies that a write needs.
    pub fn needed(&self) -> u32 {
        self.needed
    }

    /// The number of copies that a new epoch does not need.
    pub fn spared(&self) -> u32 {
        self.spared
    }

    /// Sets both numbers, within the setting of this node.
    pub fn set_replicas(&mut self, needed: u32, spared: u32, own: u32) {
        (self.needed, self.spared) = (needed.max(own), spared.min(own));
    }

    /// There is a leader, which decides both numbers.
    pub fn told_replicas(&mut self) {
        self.told_replicas = true;
    }

    /// From now on a write needs so many copies.
    pub fn need(&mut self, replicas: u32) {
        self.needed = replicas;
    }

    /// From now on a new epoch does not need so many copies.
    pub fn spare(&mut self, replicas: u32) {
        (self.spared, self.raise) = (replicas, None);
    }

    /// No larger number is to come into force.
    pub fn end_raise(&mut self) {
        self.raise = None;
    }

    /// A larger number comes into force for elections when enough copies have the data that this returns. `master`
    /// is what the master had when it was `read`.
    pub fn raise(
        &mut self,
        (to, epoch): (u32, Epoch),
        master: (ReplId, u64),
        read: Option<Time>,
        now: Time,
    ) -> Option<(ReplId, u64)> {
        let known = self.raise.filter(|raise| raise.to == to && raise.epoch == epoch);
        let mut raise = known.unwrap_or(Raise { to, epoch, since: now, mark: None });
        if raise.mark.is_none_or(|(stream, _)| stream != master.0) {
            raise.mark = read.filter(|read| *read > raise.since).map(|_| master);
        }
        self.raise = Some(raise);
        raise.mark
    }

    /// What a member reports of its copy, and whether it is stopping.
    pub fn member(&mut self, name: String, lost: Option<Epoch>, ended: bool) {
        match lost {
            Some(admitted) => self.out.insert(name, Out { admitted, ended }),
            None => self.out.remove(&name),
        };
    }

    /// Whether the copy of this member does not count in this epoch.
    pub fn is_out(&self, name: &str, epoch: Epoch) -> bool {
        self.out.get(name).is_some_and(|out| out.admitted > epoch)
    }

    /// Whether this member gave up its copy to stop, and no later run of it was heard.
    pub fn has_ended(&self, name: &str) -> bool {
        self.out.get(name).is_some_and(|out| out.ended)
    }

    /// This node took part in an epoch of another one, which may have made the copy of a member count that is not heard here.
    pub fn none_has_ended(&mut self) {
        self.out.values_mut().for_each(|out| out.ended = false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::MASTER;

    #[test]
    fn a_lost_copy_counts_again_in_the_epoch_that_knows_it() {
        let mut sync = Syncing::new();
        sync.counts_in(Epoch(4));
        assert_eq!(sync.lost(), Some(Epoch(4)));
        sync.lose_copy();
        assert_eq!(sync.lost(), Some(Epoch(4)), "it was lost before");
        sync.copy_counts();
        sync.counts_in(Epoch(5));
        assert_eq!(sync.lost(), None, "it was not lost");
        sync.lose_copy();
        assert_eq!(sync.lost(), Some(Epoch(0)));
    }

    #[test]
    fn a_member_that_stopped_is_out_until_another_run_of_it_reports() {
        let mut sync = Syncing::new();
        let name = || String::from("redis-1");
        sync.member(name(), Some(Epoch(5)), true);
        assert!(sync.is_out("redis-1", Epoch(4)) && !sync.is_out("redis-1", Epoch(5)));
        assert!(sync.has_ended("redis-1") && !sync.has_ended("redis-2"));
        sync.member(name(), Some(Epoch(7)), false);
        assert!(!sync.has_ended("redis-1") && sync.is_out("redis-1", Epoch(5)));
        sync.member(name(), Some(Epoch(7)), true);
        sync.none_has_ended();
        assert!(!sync.has_ended("redis-1"));
    }

    #[test]
    fn a_larger_number_waits_for_data_that_was_read_since() {
        let mut sync = Syncing::new();
        let (raise, at) = ((2, Epoch(1)), (MASTER.replid, 100));
        assert_eq!(sync.raise(raise, at, Some(Time(5)), Time(5)), None);
        assert_eq!(sync.raise(raise, at, Some(Time(6)), Time(7)), Some(at));
        let later = (MASTER.replid, 200);
        assert_eq!(sync.raise(raise, later, Some(Time(8)), Time(8)), Some(at), "it stays");
        assert_eq!(sync.raise((3, Epoch(1)), later, Some(Time(8)), Time(9)), None, "a larger one");
    }
}
