//! Pause mode (ELECTION 6): what this node knows of it. It lasts as long as one node is running.

use super::believable;
use crate::frame::Pause;
use crate::types::{NodeId, Time, Wall};

/// By how much the counter grows. If somebody prolongs a pause while it ends on other nodes, the request counts.
const BY_REQUEST: u64 = 2;
const BY_TIME: u64 = 1;

/// When a pause ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PauseEnd {
    /// On the clock that runs through every sleep.
    pub at: Time,
    /// On the wall clock, for people.
    pub shown: Wall,
}

/// The newest change of pause mode that this node knows.
#[derive(Debug, Default)]
pub struct Pausing {
    newest: Option<Pause>,
    ends: Option<PauseEnd>,
    handed_over: bool,
    reported: bool,
}

impl Pausing {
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
    pub fn note_handover(&mut self, shown: bool, is_led: bool) {
        self.handed_over = self.is_on() && !is_led && (self.handed_over || shown);
    }

    /// The newest change, as it is passed on.
    pub fn newest(&self) -> Option<Pause> {
        self.newest
    }

    /// When it ends by itself, for people.
    pub fn ends(&self) -> Option<Wall> {
        self.ends.map(|ends| ends.shown)
    }

    /// The time until then, as it is passed on: the clocks of the nodes differ.
    pub fn left_ms(&self, boot: Time) -> Option<u32> {
        let left = self.ends?.at.since(boot).as_millis();
        Some(u32::try_from(left).unwrap_or(u32::MAX))
    }

    /// A peer states what it knows: the higher counter, then the higher address, counts.
    pub fn learn(&mut self, heard: Option<Pause>, ends: Option<PauseEnd>) {
        // A later change must be able to count higher.
        let known = self.newest.map_or(0, |pause| pause.counter);
        let heard = heard.filter(|pause| believable(pause.counter, known));
        let key = |pause: Option<Pause>| pause.map(|pause| (pause.counter, pause.node));
        if key(heard) > key(self.newest) {
            (self.newest, self.ends, self.handed_over) = (heard, ends, false);
        } else if heard.is_some() && key(heard) == key(self.newest) {
            // A node of an older version passes a pause on without its end.
            self.ends = self.ends.or(ends);
        }
    }

    /// This node begins it, or changes its end. Returns whether anything changed.
    pub fn begin(&mut self, ends: Option<PauseEnd>, node: NodeId) -> bool {
        let changes = !self.is_on() || ends.is_some() || self.ends.is_some();
        if changes {
            self.change(true, node, BY_REQUEST);
            self.ends = ends;
        }
        changes
    }

    /// This node ends it. Returns whether it was on.
    pub fn end(&mut self, node: NodeId) -> bool {
        let was_on = self.is_on();
        if was_on {
            self.change(false, node, BY_REQUEST);
        }
        was_on
    }

    /// Ends it if its time is over. Every node does that by itself, so it needs no leader.
    pub fn expire(&mut self, boot: Time, node: NodeId) {
        if self.is_on() && self.ends.is_some_and(|ends| boot >= ends.at) {
            self.change(false, node, BY_TIME);
        }
    }

    fn change(&mut self, paused: bool, node: NodeId, step: u64) {
        let counter = self.newest.map_or(0, |pause| pause.counter).saturating_add(step);
        (self.newest, self.ends) = (Some(Pause { counter, node, paused }), None);
    }

    /// Whether it is on, if that was not reported yet.
    pub fn take_news(&mut self) -> Option<bool> {
        let paused = self.is_on();
        let news = paused != self.reported;
        self.reported = paused;
        news.then_some(paused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::ONE;

    #[test]
    fn the_newest_change_counts() {
        let mut pause = Pausing::default();
        assert!(pause.begin(None, ONE) && !pause.begin(None, ONE));
        let old = pause.newest();
        pause.learn(Some(Pause { counter: 3, node: ONE, paused: false }), None);
        pause.learn(old, None);
        assert!(!pause.is_on());
        pause.learn(Some(Pause { counter: u64::MAX, node: ONE, paused: true }), None);
        assert!(!pause.is_on(), "no later change could count higher");
    }

    #[test]
    fn a_change_is_reported_once() {
        let mut pause = Pausing::default();
        assert_eq!(pause.take_news(), None);
        pause.begin(None, ONE);
        assert_eq!((pause.take_news(), pause.take_news()), (Some(true), None));
    }

    fn at(ms: u64) -> Option<PauseEnd> {
        Some(PauseEnd { at: Time(ms * 1000), shown: Wall(ms) })
    }

    #[test]
    fn a_pause_ends_by_itself_unless_somebody_prolongs_it() {
        let (mut here, mut there) = (Pausing::default(), Pausing::default());
        here.begin(at(50), ONE);
        there.learn(here.newest(), at(50));
        here.expire(Time(49_000), ONE);
        assert_eq!((here.is_on(), here.left_ms(Time(20_000))), (true, Some(30)));
        // At the same moment it ends here and is prolonged there.
        here.expire(Time(50_000), ONE);
        assert!(!here.is_on() && here.ends().is_none());
        there.begin(at(90), ONE);
        here.learn(there.newest(), at(90));
        assert!(here.is_on());
        there.begin(None, ONE);
        there.expire(Time(u64::MAX), ONE);
        assert!(there.is_on(), "the last request named no end");
    }

    #[test]
    fn the_end_of_a_pause_is_learned_later_too() {
        let mut pause = Pausing::default();
        let heard = Some(Pause { counter: 2, node: ONE, paused: true });
        pause.learn(heard, None);
        pause.learn(heard, at(50));
        pause.learn(heard, at(70));
        pause.expire(Time(50_000), ONE);
        assert!(!pause.is_on());
    }
}
