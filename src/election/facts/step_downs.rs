//! The recent step-downs of all leaders (ELECTION 4.8).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::StepDown;
use crate::timers::{STEP_DOWN_BACKOFF, STEP_DOWN_RETENTION};
use crate::{Leadership, NodeId, RunId, Time};

/// The number of step-downs that are remembered: twice as many as one heartbeat passes on.
const MAX_STEP_DOWNS: usize = 64;

/// How often [`STEP_DOWN_BACKOFF`] is doubled at most. The doubling keeps a copy that can never win
/// from causing an election every few seconds.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;

/// The recent step-downs of all leaders, including this node's. They keep nodes from following a
/// leader on the basis of outdated heartbeats.
#[derive(Debug, Default)]
pub(crate) struct StepDownLog {
    /// Each step-down with the time when it became known, oldest first.
    entries: Vec<(StepDown, Time)>,
    /// The last moment at which pause mode was on.
    last_paused_at: Time,
    /// The master in whose favour this node stepped down. Its data may replace the local copy even
    /// if that ranks higher (rules 4.11, 5).
    preferred_master: Option<RunId>,
    /// For each better copy for which this node has stepped down: the time of the last step-down,
    /// and the number of earlier ones.
    backoffs: BTreeMap<CopyKey, (Time, u32)>,
    /// The last step-down in favour of this node whose lost bytes were reported.
    reported: Option<StepDown>,
}

/// Identifies one state of a peer's copy: its node, run id and offset.
pub(crate) type CopyKey = (NodeId, RunId, u64);

impl StepDownLog {
    /// Remembers a step-down, unless one of the same leadership is already known.
    pub(crate) fn record(&mut self, step_down: StepDown, now: Time) {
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

    /// Forgets old step-downs. They do not age during a pause, because the copy of a leader that
    /// stepped down is only replaced after the pause.
    pub(crate) fn expire(&mut self, paused: bool, now: Time) {
        if paused {
            self.last_paused_at = now;
        }
        let since = self.last_paused_at;
        self.entries.retain(|(_, at)| now.since(since.max(*at)) < STEP_DOWN_RETENTION);
    }

    /// All remembered step-downs, oldest first.
    pub(crate) fn all(&self) -> impl DoubleEndedIterator<Item = &StepDown> {
        self.entries.iter().map(|(step_down, _)| step_down)
    }

    /// The step-downs that became known within `max_age`, newest first. Time in pause mode does not
    /// count.
    pub(crate) fn recent(&self, max_age: Duration, now: Time) -> impl Iterator<Item = &StepDown> {
        let paused_at = self.last_paused_at;
        let is_fresh = move |at: Time| now.since(paused_at.max(at)) < max_age;
        let fresh = self.entries.iter().rev().filter(move |(_, at)| is_fresh(*at));
        fresh.map(|(step_down, _)| step_down)
    }

    /// The step-downs that end this leadership, oldest first.
    pub(crate) fn ending(
        &self,
        leadership: Leadership,
    ) -> impl DoubleEndedIterator<Item = &StepDown> {
        self.all().filter(move |it| {
            it.leader == leadership.leader
                && it.incarnation == leadership.incarnation
                && it.epoch >= leadership.epoch
        })
    }

    pub(crate) fn has_ended(&self, leadership: &Leadership) -> bool {
        self.ending(*leadership).next().is_some()
    }

    /// Whether the backoff since this node last stepped down for this copy is over.
    pub(crate) fn may_step_down_for(&self, copy: &CopyKey, now: Time) -> bool {
        self.backoffs.get(copy).is_none_or(|(at, attempts)| {
            now.since(*at) >= STEP_DOWN_BACKOFF * (1 << (*attempts).min(MAX_BACKOFF_DOUBLINGS))
        })
    }

    /// Notes that this node steps down for this copy, which starts or doubles the backoff.
    pub(crate) fn record_backoff(&mut self, copy: CopyKey, now: Time) {
        let attempts = self.backoffs.get(&copy).map_or(0, |(_, attempts)| attempts + 1);
        self.backoffs.retain(|(node, _, _), _| *node != copy.0);
        self.backoffs.insert(copy, (now, attempts));
    }

    /// The newest step-down in favour of `me`. Each is returned only once.
    pub(crate) fn take_unreported(&mut self, me: NodeId) -> Option<StepDown> {
        let newest = self.all().rev().find(|it| it.successor == Some(me)).copied();
        let unreported = newest.filter(|it| self.reported != Some(*it))?;
        self.reported = Some(unreported);
        Some(unreported)
    }

    /// Notes the master in whose favour this node steps down; `None` once it replicates again.
    pub(crate) fn prefer(&mut self, master: Option<RunId>) {
        self.preferred_master = master;
    }

    pub(crate) fn is_preferred(&self, master: RunId) -> bool {
        self.preferred_master == Some(master)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{NODE_1, NODE_2};
    use crate::timers::STEP_DOWN_GOSSIP_DURATION;
    use crate::{Epoch, HexId, Incarnation};

    fn step_down(epoch: u64, successor: Option<NodeId>) -> StepDown {
        StepDown { epoch: Epoch(epoch), leader: NODE_1, incarnation: Incarnation(1), successor }
    }

    #[test]
    fn a_step_down_is_recorded_once_and_reported_once() {
        let mut known = StepDownLog::default();
        known.record(step_down(1, Some(NODE_2)), Time(0));
        known.record(step_down(1, None), Time(0));
        assert_eq!(known.all().count(), 1, "a leadership ends only once");
        assert_eq!(known.take_unreported(NODE_2), Some(step_down(1, Some(NODE_2))));
        assert_eq!((known.take_unreported(NODE_2), known.take_unreported(NODE_1)), (None, None));
        known.expire(false, Time(0) + STEP_DOWN_RETENTION);
        assert_eq!(known.all().count(), 0);
    }

    #[test]
    fn step_downs_do_not_age_in_a_pause() {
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
    fn the_backoff_for_the_same_copy_doubles() {
        let (mut known, copy) = (StepDownLog::default(), (NODE_2, HexId([1; 20]), 7));
        let mut now = Time(0);
        for wait in [5, 10, 20] {
            assert!(known.may_step_down_for(&copy, now));
            known.record_backoff(copy, now);
            assert!(!known.may_step_down_for(&copy, now + Duration::from_secs(wait - 1)));
            now = now + Duration::from_secs(wait);
        }
        assert!(
            known.may_step_down_for(&(NODE_2, HexId([1; 20]), 8), Time(0)),
            "a copy that has grown has no backoff"
        );
    }
}
