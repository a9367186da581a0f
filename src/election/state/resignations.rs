//! Which leaders have stepped down, and in whose favour (ELECTION 4.8, 5).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::StepDown;
use crate::timing::{STEP_DOWN_BACKOFF, STEP_DOWN_RETENTION};
use crate::types::{Leadership, NodeId, RunId, Time};

/// Resignations that are remembered: twice as many as one message passes on.
const MAX_STEP_DOWNS: usize = 64;
/// How often that time is doubled, so that a copy that can never win causes few elections.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;

/// A copy on another node: its node, its run and its offset.
pub type CopyKey = (NodeId, RunId, u64);

/// The resignations that this node knows, its own ones too.
#[derive(Debug, Default)]
pub struct StepDownLog {
    /// With the time at which each became known, oldest first.
    entries: Vec<(StepDown, Time)>,
    /// The last moment of pause mode.
    last_paused_at: Time,
    preferred_master: Option<RunId>,
    /// The copies that this node stepped down for: when, and how often before.
    backoffs: BTreeMap<CopyKey, (Time, u32)>,
    /// The newest one in favour of this node whose loss was reported.
    reported: Option<StepDown>,
}

impl StepDownLog {
    /// Remembers a resignation.
    pub fn record(&mut self, step_down: StepDown, now: Time) {
        let same = |(known, _): &(StepDown, Time)| {
            known.epoch == step_down.epoch
                && known.leader == step_down.leader
                && known.incarnation == step_down.incarnation
        };
        if !self.entries.iter().any(same) {
            self.entries.push((step_down, now));
            if self.entries.len() > MAX_STEP_DOWNS {
                self.entries.remove(0);
            }
        }
    }

    /// Forgets the ones that no longer matter. They do not age in a pause: the copies of leaders that stepped down are
    /// only replaced after it.
    pub fn expire(&mut self, paused: bool, now: Time) {
        if paused {
            self.last_paused_at = now;
        }
        let since = self.last_paused_at;
        self.entries.retain(|(_, at)| now.since(since.max(*at)) < STEP_DOWN_RETENTION);
    }

    /// All that are known, oldest first.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &StepDown> {
        self.entries.iter().map(|(step_down, _)| step_down)
    }

    /// The ones that became known within this time, newest first. Pauses do not count.
    pub fn recent(&self, max_age: Duration, now: Time) -> impl Iterator<Item = &StepDown> {
        let paused_at = self.last_paused_at;
        let is_fresh = move |at: Time| now.since(paused_at.max(at)) < max_age;
        let fresh = self.entries.iter().rev().filter(move |(_, at)| is_fresh(*at));
        fresh.map(|(step_down, _)| step_down)
    }

    /// The ones that end this leadership, oldest first.
    pub fn ending(&self, leadership: Leadership) -> impl DoubleEndedIterator<Item = &StepDown> {
        self.all().filter(move |it| {
            it.leader == leadership.leader
                && it.incarnation == leadership.incarnation
                && it.epoch >= leadership.epoch
        })
    }

    /// Whether a leadership is known to have ended.
    pub fn has_ended(&self, leadership: &Leadership) -> bool {
        self.ending(*leadership).next().is_some()
    }

    /// This node steps down in favour of this master, or of none.
    pub fn set_preferred_master(&mut self, master: Option<RunId>) {
        self.preferred_master = master;
    }

    /// The master whose copy was preferred to the own one (4.11, 5), until that is replaced. Another run at the same
    /// address has another copy.
    pub fn preferred_master(&self) -> Option<RunId> {
        self.preferred_master
    }

    /// Whether this node may step down for this copy: it did not lately.
    pub fn may_step_down_for(&self, copy: &CopyKey, now: Time) -> bool {
        self.backoffs.get(copy).is_none_or(|(at, attempts)| {
            now.since(*at) >= STEP_DOWN_BACKOFF * (1 << (*attempts).min(MAX_BACKOFF_DOUBLINGS))
        })
    }

    /// This node steps down for this copy.
    pub fn record_backoff(&mut self, copy: CopyKey, now: Time) {
        let attempts = self.backoffs.get(&copy).map_or(0, |(_, attempts)| attempts + 1);
        self.backoffs.retain(|(node, _, _), _| *node != copy.0);
        self.backoffs.insert(copy, (now, attempts));
    }

    /// The newest one in favour of this node, once.
    pub fn take_unreported(&mut self, me: NodeId) -> Option<StepDown> {
        let newest = self.all().rev().find(|it| it.successor == Some(me)).copied();
        let unreported = newest.filter(|it| self.reported != Some(*it))?;
        self.reported = Some(unreported);
        Some(unreported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{NODE_1, NODE_2};
    use crate::timing::STEP_DOWN_GOSSIP_DURATION;
    use crate::types::{Epoch, HexId, Incarnation};

    fn step_down(epoch: u64, successor: Option<NodeId>) -> StepDown {
        StepDown { epoch: Epoch(epoch), leader: NODE_1, incarnation: Incarnation(1), successor }
    }

    #[test]
    fn each_is_known_once_and_reported_once() {
        let mut known = StepDownLog::default();
        known.record(step_down(1, Some(NODE_2)), Time(0));
        known.record(step_down(1, None), Time(0));
        assert_eq!(known.all().count(), 1, "the first news of a leadership counts");
        assert_eq!(known.take_unreported(NODE_2), Some(step_down(1, Some(NODE_2))));
        assert_eq!((known.take_unreported(NODE_2), known.take_unreported(NODE_1)), (None, None));
        known.expire(false, Time(0) + STEP_DOWN_RETENTION);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn none_ages_in_a_pause() {
        let mut known = StepDownLog::default();
        known.record(step_down(1, Some(NODE_2)), Time(0));
        let resumed = Time(0) + STEP_DOWN_RETENTION * 9;
        known.expire(true, resumed);
        let gossiped =
            |known: &StepDownLog, now| known.recent(STEP_DOWN_GOSSIP_DURATION, now).count();
        assert_eq!((known.all().count(), gossiped(&known, resumed)), (1, 1));
        assert_eq!(gossiped(&known, resumed + STEP_DOWN_GOSSIP_DURATION), 0);
        known.expire(false, resumed + STEP_DOWN_GOSSIP_DURATION);
        assert_eq!(known.all().count(), 1);
        known.expire(false, resumed + STEP_DOWN_RETENTION);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn it_steps_down_for_one_copy_ever_more_rarely() {
        let (mut known, copy) = (StepDownLog::default(), (NODE_2, HexId([1; 20]), 7));
        let mut now = Time(0);
        for wait in [5, 10, 20] {
            assert!(known.may_step_down_for(&copy, now));
            known.record_backoff(copy, now);
            assert!(!known.may_step_down_for(&copy, now + Duration::from_secs(wait - 1)));
            now = now + Duration::from_secs(wait);
        }
        assert!(known.may_step_down_for(&(NODE_2, HexId([1; 20]), 8), Time(0)), "it has grown");
    }
}
