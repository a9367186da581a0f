//! Pause mode (ELECTION 6): what this node knows of it. It lasts as long as one node is running.

use super::is_plausible;
use crate::frame::Pause;
use crate::types::{NodeId, Time, WallTime};

/// By how much the counter grows. If somebody prolongs a pause while it ends on other nodes, the request counts.
const REQUEST_INCREMENT: u64 = 2;
const EXPIRY_INCREMENT: u64 = 1;

/// When a pause ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PauseEnd {
    /// On the clock that runs through every sleep.
    pub at: Time,
    /// On the wall clock, for people.
    pub wall_time: WallTime,
}

/// The newest change of pause mode that this node knows.
#[derive(Debug, Default)]
pub struct PauseState {
    newest: Option<Pause>,
    end: Option<PauseEnd>,
    handed_over: bool,
    reported: bool,
}

impl PauseState {
    /// Whether pause mode is on.
    pub fn is_on(&self) -> bool {
        self.newest.is_some_and(|pause| pause.paused)
    }

    /// Whether another hive has taken over the data of this one, and the pause since then lasts.
    pub fn is_handed_over(&self) -> bool {
        self.is_on() && self.handed_over
    }

    /// Some copy shows now whether another hive has taken over the data. That stays known when this copy is gone, until a
    /// node leads again.
    pub fn record_handover(&mut self, observed: bool, has_leader: bool) {
        self.handed_over = self.is_on() && !has_leader && (self.handed_over || observed);
    }

    /// The newest change, as it is passed on.
    pub fn newest(&self) -> Option<Pause> {
        self.newest
    }

    /// When it ends by itself, for people.
    pub fn ends_at(&self) -> Option<WallTime> {
        self.end.map(|end| end.wall_time)
    }

    /// The time until then, as it is passed on: the clocks of the nodes differ.
    pub fn left_ms(&self, boot: Time) -> Option<u32> {
        let remaining_ms = self.end?.at.since(boot).as_millis();
        Some(u32::try_from(remaining_ms).unwrap_or(u32::MAX))
    }

    /// A peer states what it knows: the higher counter, then the higher address, counts.
    pub fn merge(&mut self, received: Option<Pause>, end: Option<PauseEnd>) {
        // A later change must be able to count higher.
        let known = self.newest.map_or(0, |pause| pause.counter);
        let received = received.filter(|pause| is_plausible(pause.counter, known));
        let key = |pause: Option<Pause>| pause.map(|pause| (pause.counter, pause.node));
        if key(received) > key(self.newest) {
            (self.newest, self.end, self.handed_over) = (received, end, false);
        } else if received.is_some() && key(received) == key(self.newest) {
            // A node of an older version passes a pause on without its end.
            self.end = self.end.or(end);
        }
    }

    /// This node begins it, or changes its end. Returns whether anything changed.
    pub fn start(&mut self, end: Option<PauseEnd>, node: NodeId) -> bool {
        let changed = !self.is_on() || end.is_some() || self.end.is_some();
        if changed {
            self.update(true, node, REQUEST_INCREMENT);
            self.end = end;
        }
        changed
    }

    /// This node ends it. Returns whether it was on.
    pub fn resume(&mut self, node: NodeId) -> bool {
        let was_on = self.is_on();
        if was_on {
            self.update(false, node, REQUEST_INCREMENT);
        }
        was_on
    }

    /// Ends it if its time is over. Every node does that by itself, so it needs no leader.
    pub fn expire(&mut self, boot: Time, node: NodeId) {
        if self.is_on() && self.end.is_some_and(|end| boot >= end.at) {
            self.update(false, node, EXPIRY_INCREMENT);
        }
    }

    fn update(&mut self, paused: bool, node: NodeId, increment: u64) {
        let counter = self.newest.map_or(0, |pause| pause.counter).saturating_add(increment);
        (self.newest, self.end) = (Some(Pause { counter, node, paused }), None);
    }

    /// Whether it is on, if that was not reported yet.
    pub fn take_change(&mut self) -> Option<bool> {
        let paused = self.is_on();
        let changed = paused != self.reported;
        self.reported = paused;
        changed.then_some(paused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::NODE_1;

    #[test]
    fn the_newest_change_counts() {
        let mut pause = PauseState::default();
        assert!(pause.start(None, NODE_1) && !pause.start(None, NODE_1));
        let old = pause.newest();
        pause.merge(Some(Pause { counter: 3, node: NODE_1, paused: false }), None);
        pause.merge(old, None);
        assert!(!pause.is_on());
        pause.merge(Some(Pause { counter: u64::MAX, node: NODE_1, paused: true }), None);
        assert!(!pause.is_on(), "no later change could count higher");
    }

    #[test]
    fn a_change_is_reported_once() {
        let mut pause = PauseState::default();
        assert_eq!(pause.take_change(), None);
        pause.start(None, NODE_1);
        assert_eq!((pause.take_change(), pause.take_change()), (Some(true), None));
    }

    fn at(ms: u64) -> Option<PauseEnd> {
        Some(PauseEnd { at: Time(ms * 1000), wall_time: WallTime(ms) })
    }

    #[test]
    fn a_pause_ends_by_itself_unless_somebody_prolongs_it() {
        let (mut first, mut second) = (PauseState::default(), PauseState::default());
        first.start(at(50), NODE_1);
        second.merge(first.newest(), at(50));
        first.expire(Time(49_000), NODE_1);
        assert_eq!((first.is_on(), first.left_ms(Time(20_000))), (true, Some(30)));
        // At the same moment it ends here and is prolonged there.
        first.expire(Time(50_000), NODE_1);
        assert!(!first.is_on() && first.ends_at().is_none());
        second.start(at(90), NODE_1);
        first.merge(second.newest(), at(90));
        assert!(first.is_on());
        second.start(None, NODE_1);
        second.expire(Time(u64::MAX), NODE_1);
        assert!(second.is_on(), "the last request named no end");
    }

    #[test]
    fn the_end_of_a_pause_is_learned_later_too() {
        let mut pause = PauseState::default();
        let received = Some(Pause { counter: 2, node: NODE_1, paused: true });
        pause.merge(received, None);
        pause.merge(received, at(50));
        pause.merge(received, at(70));
        pause.expire(Time(50_000), NODE_1);
        assert!(!pause.is_on());
    }
}
