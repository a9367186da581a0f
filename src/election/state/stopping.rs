//! The shutdown of this node (ELECTION 6).

use alloc::string::String;

use crate::types::Time;

/// How far a shutdown is, and why it waits.
#[derive(Debug, Default)]
pub struct Stopping {
    asked: bool,
    /// When the first turn after that was, in time awake.
    since: Option<Time>,
    /// Since when there has been a reason to stay.
    needed: Option<Time>,
    /// When a copy on another node last made progress, and what all of them amounted to then.
    progress: Option<Time>,
    seen: u64,
    /// Why it stays.
    why: String,
    may_end: bool,
    /// Since when it has only waited for the last confirmation.
    asks: Option<Time>,
}

impl Stopping {
    /// The process received a stop signal.
    pub fn ask(&mut self) {
        self.asked = true;
    }

    /// Whether it received a stop signal.
    pub fn is_asked(&self) -> bool {
        self.asked
    }

    /// Begins the shutdown. Returns `false` if it has begun already.
    pub fn begin(&mut self, now: Time) -> bool {
        let first = self.since.is_none();
        self.since.get_or_insert(now);
        first
    }

    /// When it began.
    pub fn since(&self) -> Option<Time> {
        self.since
    }

    /// The copies that other nodes receive now amount to this.
    pub fn copies_amount_to(&mut self, sum: u64, now: Time) {
        if sum != self.seen {
            self.seen = sum;
            if sum > 0 {
                self.progress = Some(now);
            }
        }
    }

    /// Whether there is a reason to stay now.
    pub fn note_need(&mut self, needed: bool, now: Time) {
        self.needed = self.needed.or(Some(now)).filter(|_| needed);
    }

    /// Since when it has waited in vain: when the reason to stay appeared, or a copy on another node last made
    /// progress.
    pub fn waits_since(&self) -> Option<Time> {
        self.needed.map(|needed| self.progress.map_or(needed, |moved| moved.max(needed)))
    }

    /// Notes why the process stays, if it does.
    pub fn explain(&mut self, why: String) {
        self.why = why;
    }

    /// Why it stays, for people.
    pub fn why(&self) -> &str {
        &self.why
    }

    /// The process may end as soon as its clients are gone, or not. Returns whether that is new.
    pub fn let_end(&mut self, may_end: bool) -> bool {
        let changes = self.may_end != may_end;
        if changes {
            (self.may_end, self.asks) = (may_end, None);
        }
        changes
    }

    /// The clients are gone. Returns when this was first said.
    pub fn end_asked_since(&mut self, now: Time) -> Time {
        *self.asks.get_or_insert(now)
    }

    /// Whether the process may end.
    pub fn may_end(&self) -> bool {
        self.may_end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_grows_gives_it_more_time() {
        let mut stopping = Stopping::default();
        assert!(stopping.begin(Time(3)) && !stopping.begin(Time(4)));
        stopping.note_need(true, Time(3));
        stopping.copies_amount_to(0, Time(5));
        assert_eq!(stopping.waits_since(), Some(Time(3)));
        stopping.copies_amount_to(9, Time(6));
        stopping.copies_amount_to(9, Time(7));
        assert_eq!(stopping.waits_since(), Some(Time(6)));
        stopping.copies_amount_to(0, Time(8));
        assert_eq!(stopping.waits_since(), Some(Time(6)), "it ended, or began anew");
    }

    #[test]
    fn the_wait_begins_when_the_node_is_needed_again() {
        let mut stopping = Stopping::default();
        stopping.note_need(true, Time(1));
        stopping.note_need(true, Time(2));
        assert_eq!(stopping.waits_since(), Some(Time(1)));
        stopping.copies_amount_to(9, Time(3));
        stopping.note_need(false, Time(3));
        assert_eq!(stopping.waits_since(), None);
        stopping.note_need(true, Time(90));
        assert_eq!(stopping.waits_since(), Some(Time(90)));
    }
}
