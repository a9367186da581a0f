//! Events that were not reported yet, and the facts that the next ones need.

use alloc::vec::Vec;

use crate::cause::Cause;
use crate::events::{Event, EventKind};
use crate::facts::copies::given_up;
use crate::timing::{LEADERLESS, LEADERLESS_AGAIN, LEADERLESS_AT_START};
use crate::types::{Epoch, Leadership, NodeId, Passport, Time};

/// The story of the present change.
#[derive(Debug, Default)]
pub struct Story {
    events: Vec<Event>,
    cause: Option<Cause>,
    /// What the last master reported last, and how often data had been replaced on purpose by then.
    master: Option<(Passport, u16)>,
    /// The bytes that the losing one of two leaders has alone, until there is another master. The inner `None`: unknown.
    discards: Option<Option<u64>>,
    /// When the lack of a leader was last reported.
    leaderless: Option<Time>,
    /// The last peer that reported an order to lead, and the epoch of that order.
    ordered: Option<(NodeId, Epoch)>,
}

impl Story {
    /// Adds an event.
    pub fn add(&mut self, event: Event) {
        if let EventKind::LeaderLost { cause } | EventKind::SteppedDown { cause, .. } = event.kind {
            self.cause = Some(cause);
        }
        self.events.push(event);
    }

    /// The events since the last call.
    pub fn take(&mut self) -> Vec<Event> {
        core::mem::take(&mut self.events)
    }

    /// Why the last leadership ended, until there is a leader again.
    pub fn cause(&self) -> Option<Cause> {
        self.cause
    }

    /// The last leader ordered this node to lead, whatever happened before.
    pub fn is_ordered(&mut self) {
        self.cause = Some(Cause::Planned);
    }

    /// A peer reports that it was ordered to lead in this epoch.
    pub fn peer_is_ordered(&mut self, peer: NodeId, epoch: Epoch) {
        self.ordered = Some((peer, epoch));
    }

    /// Whether the leader reported an order for this leadership.
    pub fn was_ordered(&self, leadership: &Leadership) -> bool {
        self.ordered == Some((leadership.leader, leadership.epoch))
    }

    /// There is a leader again.
    pub fn has_leader(&mut self) {
        (self.cause, self.leaderless) = (None, None);
    }

    /// Two leaders have compared their data, and this one loses.
    pub fn discards(&mut self, bytes: Option<u64>) {
        self.discards = Some(bytes);
    }

    /// What this node loses, if it knows that.
    pub fn discarded(&self) -> Option<u64> {
        self.discards.flatten()
    }

    /// The master reports this. If it is another one than before, returns how many bytes it lacks. `restores` counts how
    /// often data was replaced on purpose (2.11): such data is not lost.
    pub fn read(&mut self, master: Passport, restores: u16) -> Option<u64> {
        let before = self.master.filter(|(before, _)| before.run_id != master.run_id);
        if before.is_some() || self.master.is_none_or(|(it, _)| it.offset <= master.offset) {
            self.master = Some((master, restores));
        }
        let (before, replaced) = before?;
        let lost = if restores > replaced { 0 } else { given_up(&before, &master) };
        self.discards.take().unwrap_or(Some(lost))
    }

    /// Whether to report now that there is no leader `since` then: after a while, longer at a start, and then every minute.
    pub fn is_leaderless(&mut self, since: Time, starts: bool, now: Time) -> bool {
        let patience = if starts { LEADERLESS_AT_START } else { LEADERLESS };
        let due = self.leaderless.map_or(since + patience, |reported| reported + LEADERLESS_AGAIN);
        if now >= due {
            self.leaderless = Some(now);
        }
        now >= due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::PASSPORT;
    use crate::types::{Id, ReplId};

    fn master(run: u8, offset: u64, continues: Option<(ReplId, u64)>) -> Passport {
        let (replid2, second_offset) = continues.unwrap_or_default();
        let replid = Id([run; 20]);
        Passport { run_id: replid, replid, replid2, second_offset, offset, ..PASSPORT }
    }

    #[test]
    fn a_new_master_is_compared_with_the_last_words_of_the_old_one() {
        let mut story = Story::default();
        assert_eq!(story.read(master(1, 1_000, None), 0), None);
        assert_eq!(story.read(master(1, 900, None), 0), None, "old news");
        let new = master(2, 905, Some((Id([1; 20]), 901)));
        assert_eq!(story.read(new, 0), Some(100));
        assert_eq!(story.read(new, 0), None, "it is reported once");
        assert_eq!(story.read(master(3, 7, None), 1), Some(0), "restored data");
    }

    #[test]
    fn what_two_leaders_found_out_replaces_the_estimate() {
        for found in [Some(2_707), None] {
            let mut story = Story::default();
            story.read(master(1, 1_000, None), 0);
            story.discards(found);
            assert_eq!(story.discarded(), found);
            assert_eq!(story.read(master(2, 5, None), 0), found);
            assert_eq!(story.read(master(3, 5, None), 0), Some(5), "it counts once");
        }
    }

    #[test]
    fn the_lack_of_a_leader_is_reported_after_a_while_and_every_minute() {
        let told = |starts: bool, times: &[u64]| {
            let mut story = Story::default();
            let ms = |ms: &&u64| story.is_leaderless(Time(0), starts, Time(**ms * 1_000));
            times.iter().filter(ms).count()
        };
        assert_eq!(told(true, &[0, 9_999]), 0, "a start takes a while");
        assert_eq!(told(true, &[0, 10_000, 10_100, 69_999]), 1);
        assert_eq!(told(true, &[0, 10_000, 70_000]), 2);
        assert_eq!(told(false, &[0, 999]), 0, "an election is no reason to worry");
        assert_eq!(told(false, &[0, 1_000, 1_100]), 1);
    }
}
