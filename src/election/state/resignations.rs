//! Which leaders have stepped down, and in whose favour (ELECTION 4.8, 5).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::Resignation;
use crate::timing::{RESIGNATION_KNOWN, STEP_DOWN_AGAIN};
use crate::types::{Leadership, NodeId, RunId, Time};

/// Resignations that are remembered: twice as many as one message passes on.
const KNOWN_MAX: usize = 64;
/// How often that time is doubled, so that a copy that can never win causes few elections.
const STEP_DOWN_DOUBLED: u32 = 8;

/// A copy on another node: its node, its run and its offset.
pub type BetterCopy = (NodeId, RunId, u64);

/// The resignations that this node knows, its own ones too.
#[derive(Debug, Default)]
pub struct Resignations {
    /// With the time at which each became known, oldest first.
    known: Vec<(Resignation, Time)>,
    /// The last moment of pause mode.
    paused: Time,
    preferred: Option<RunId>,
    /// The copies that this node stepped down for: when, and how often before.
    better: BTreeMap<BetterCopy, (Time, u32)>,
    /// The newest one in favour of this node whose loss was reported.
    reported: Option<Resignation>,
}

impl Resignations {
    /// Remembers a resignation.
    pub fn note(&mut self, resignation: Resignation, now: Time) {
        let same = |(known, _): &(Resignation, Time)| {
            known.epoch == resignation.epoch
                && known.leader == resignation.leader
                && known.incarnation == resignation.incarnation
        };
        if !self.known.iter().any(same) {
            self.known.push((resignation, now));
            if self.known.len() > KNOWN_MAX {
                self.known.remove(0);
            }
        }
    }

    /// Forgets the ones that no longer matter. They do not age in a pause: the copies of leaders that stepped down are
    /// only replaced after it.
    pub fn forget_old(&mut self, paused: bool, now: Time) {
        if paused {
            self.paused = now;
        }
        let since = self.paused;
        self.known.retain(|(_, at)| now.since(since.max(*at)) < RESIGNATION_KNOWN);
    }

    /// All that are known, oldest first.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &Resignation> {
        self.known.iter().map(|(resignation, _)| resignation)
    }

    /// The ones that became known within this time, newest first. Pauses do not count.
    pub fn within(&self, span: Duration, now: Time) -> impl Iterator<Item = &Resignation> {
        let paused = self.paused;
        let is_fresh = move |at: Time| now.since(paused.max(at)) < span;
        let fresh = self.known.iter().rev().filter(move |(_, at)| is_fresh(*at));
        fresh.map(|(resignation, _)| resignation)
    }

    /// The ones that end this leadership, oldest first.
    pub fn of(&self, led: Leadership) -> impl DoubleEndedIterator<Item = &Resignation> {
        self.all().filter(move |it| {
            it.leader == led.leader && it.incarnation == led.incarnation && it.epoch >= led.epoch
        })
    }

    /// Whether a leadership is known to have ended.
    pub fn has_ended(&self, leadership: &Leadership) -> bool {
        self.of(*leadership).next().is_some()
    }

    /// This node steps down in favour of this master, or of none.
    pub fn prefer(&mut self, master: Option<RunId>) {
        self.preferred = master;
    }

    /// The master whose copy was preferred to the own one (4.11, 5), until that is replaced. Another run at the same
    /// address has another copy.
    pub fn preferred(&self) -> Option<RunId> {
        self.preferred
    }

    /// Whether this node may step down for this copy: it did not lately.
    pub fn may_step_down_for(&self, copy: &BetterCopy, now: Time) -> bool {
        self.better.get(copy).is_none_or(|(at, times)| {
            now.since(*at) >= STEP_DOWN_AGAIN * (1 << (*times).min(STEP_DOWN_DOUBLED))
        })
    }

    /// This node steps down for this copy.
    pub fn steps_down_for(&mut self, copy: BetterCopy, now: Time) {
        let times = self.better.get(&copy).map_or(0, |(_, times)| times + 1);
        self.better.retain(|(node, _, _), _| *node != copy.0);
        self.better.insert(copy, (now, times));
    }

    /// The newest one in favour of this node, once.
    pub fn take_news(&mut self, me: NodeId) -> Option<Resignation> {
        let newest = self.all().rev().find(|it| it.successor == Some(me)).copied();
        let news = newest.filter(|it| self.reported != Some(*it))?;
        self.reported = Some(news);
        Some(news)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{ONE, TWO};
    use crate::timing::RESIGNATION_TOLD;
    use crate::types::{Epoch, Id, Incarnation};

    fn resigns(epoch: u64, successor: Option<NodeId>) -> Resignation {
        Resignation { epoch: Epoch(epoch), leader: ONE, incarnation: Incarnation(1), successor }
    }

    #[test]
    fn each_is_known_once_and_reported_once() {
        let mut known = Resignations::default();
        known.note(resigns(1, Some(TWO)), Time(0));
        known.note(resigns(1, None), Time(0));
        assert_eq!(known.all().count(), 1, "the first news of a leadership counts");
        assert_eq!(known.take_news(TWO), Some(resigns(1, Some(TWO))));
        assert_eq!((known.take_news(TWO), known.take_news(ONE)), (None, None));
        known.forget_old(false, Time(0) + RESIGNATION_KNOWN);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn none_ages_in_a_pause() {
        let mut known = Resignations::default();
        known.note(resigns(1, Some(TWO)), Time(0));
        let resumed = Time(0) + RESIGNATION_KNOWN * 9;
        known.forget_old(true, resumed);
        let told = |known: &Resignations, now| known.within(RESIGNATION_TOLD, now).count();
        assert_eq!((known.all().count(), told(&known, resumed)), (1, 1));
        assert_eq!(told(&known, resumed + RESIGNATION_TOLD), 0);
        known.forget_old(false, resumed + RESIGNATION_TOLD);
        assert_eq!(known.all().count(), 1);
        known.forget_old(false, resumed + RESIGNATION_KNOWN);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn it_steps_down_for_one_copy_ever_more_rarely() {
        let (mut known, copy) = (Resignations::default(), (TWO, Id([1; 20]), 7));
        let mut now = Time(0);
        for wait in [5, 10, 20] {
            assert!(known.may_step_down_for(&copy, now));
            known.steps_down_for(copy, now);
            assert!(!known.may_step_down_for(&copy, now + Duration::from_secs(wait - 1)));
            now = now + Duration::from_secs(wait);
        }
        assert!(known.may_step_down_for(&(TWO, Id([1; 20]), 8), Time(0)), "it has grown");
    }
}
