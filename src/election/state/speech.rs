//! What this node says: the numbers of its frames, its last state message, and what it reports to people.

use core::time::Duration;

use crate::frame::State;
use crate::trouble::Troubles;
use crate::types::Time;
use crate::waits::Wait;

/// What was said, when, and what is due.
#[derive(Debug)]
pub struct Speech {
    /// The number of the newest frame.
    number: u64,
    /// The newest state message, without what changes all the time.
    said: Option<State>,
    said_at: Time,
    answer_due: bool,
    /// The first frame after the start, or after the last long sleep.
    first_awake: u64,
    waits_for: Wait,
    troubles: Troubles,
}

impl Speech {
    /// A node that starts now has everything to say.
    pub fn new(now: Time) -> Speech {
        Speech {
            number: 0,
            said: None,
            said_at: now,
            answer_due: true,
            first_awake: 1,
            waits_for: Wait::default(),
            troubles: Troubles::default(),
        }
    }

    /// The number for a new frame.
    pub fn count(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// The number of the newest frame.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The number of the next frame. What answers it has heard what this node knows now.
    pub fn next_number(&self) -> u64 {
        self.number + 1
    }

    /// The state is to be sent at the end of this turn, changed or not.
    pub fn answer_soon(&mut self) {
        self.answer_due = true;
    }

    /// Whether a state message is due: somebody waits for it, this one is news, or a heartbeat has passed.
    pub fn is_due(&self, steady: &State, heartbeat: Duration, now: Time) -> bool {
        self.answer_due || self.is_silent_for(heartbeat, now) || self.said.as_ref() != Some(steady)
    }

    /// A state message was sent. `steady` is the part of it that would be news if it changed.
    pub fn said(&mut self, steady: State, now: Time) {
        (self.said, self.said_at, self.answer_due) = (Some(steady), now, false);
    }

    /// The newest state message, without what changes all the time.
    pub fn last(&self) -> Option<&State> {
        self.said.as_ref()
    }

    /// Whether no state message was sent for this long.
    pub fn is_silent_for(&self, span: Duration, now: Time) -> bool {
        now.since(self.said_at) >= span
    }

    /// When the next heartbeat is due.
    pub fn next_beat(&self, heartbeat: Duration) -> Time {
        self.said_at + heartbeat
    }

    /// A long sleep has ended: answers to earlier frames say nothing about now.
    pub fn wake(&mut self) {
        self.first_awake = self.next_number();
        self.answer_due = true;
    }

    /// The first frame after the start, or after the last long sleep.
    pub fn first_awake(&self) -> u64 {
        self.first_awake
    }

    /// What this node waits for, as it was last reported.
    pub fn waits_for(&self) -> &Wait {
        &self.waits_for
    }

    /// Notes what this node waits for. Returns `true` if that is news.
    pub fn wait_for(&mut self, what: Wait) -> bool {
        let news = self.waits_for != what;
        self.waits_for = what;
        news
    }

    /// The problems of this node, which the others show.
    pub fn troubles(&self) -> Troubles {
        self.troubles
    }

    /// Replaces the problems of this node.
    pub fn set_troubles(&mut self, troubles: Troubles) {
        self.troubles = troubles;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waits::WaitsFor;

    #[test]
    fn after_a_sleep_only_new_frames_count() {
        let mut speech = Speech::new(Time(0));
        assert_eq!((speech.first_awake(), speech.next_number()), (1, 1));
        speech.count();
        speech.count();
        speech.wake();
        assert_eq!((speech.first_awake(), speech.number()), (3, 2));
    }

    #[test]
    fn a_reason_to_wait_is_news_once() {
        let mut speech = Speech::new(Time(0));
        assert!(!speech.wait_for(Wait::default()));
        assert!(speech.wait_for(WaitsFor::Dns.because("no answer")));
        assert!(!speech.wait_for(WaitsFor::Dns.because("no answer")));
        assert_eq!(speech.waits_for().what, WaitsFor::Dns);
    }
}
