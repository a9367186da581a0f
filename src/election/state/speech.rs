//! What this node says: the numbers of its frames, its last state message, and what it reports to people.

use core::time::Duration;

use crate::frame::Heartbeat;
use crate::trouble::NodeProblems;
use crate::types::Time;
use crate::waits::WaitReason;

/// What was said, when, and what is due.
#[derive(Debug)]
pub struct HeartbeatTracker {
    /// The number of the newest frame.
    seq: u64,
    /// The newest state message, without what changes all the time.
    last_sent: Option<Heartbeat>,
    last_sent_at: Time,
    send_requested: bool,
    /// The first frame after the start, or after the last long sleep.
    first_seq_since_wake: u64,
    wait_reason: WaitReason,
    problems: NodeProblems,
}

impl HeartbeatTracker {
    /// A node that starts now has everything to say.
    pub fn new(now: Time) -> HeartbeatTracker {
        HeartbeatTracker {
            seq: 0,
            last_sent: None,
            last_sent_at: now,
            send_requested: true,
            first_seq_since_wake: 1,
            wait_reason: WaitReason::default(),
            problems: NodeProblems::default(),
        }
    }

    /// The number for a new frame.
    pub fn allocate_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// The number of the newest frame.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// The number of the next frame. What answers it has heard what this node knows now.
    pub fn next_seq(&self) -> u64 {
        self.seq + 1
    }

    /// The state is to be sent at the end of this turn, changed or not.
    pub fn request_send(&mut self) {
        self.send_requested = true;
    }

    /// Whether a state message is due: somebody waits for it, this one is news, or a heartbeat has passed.
    pub fn is_due(&self, stable: &Heartbeat, interval: Duration, now: Time) -> bool {
        self.send_requested
            || self.is_silent_for(interval, now)
            || self.last_sent.as_ref() != Some(stable)
    }

    /// A state message was sent. `steady` is the part of it that would be news if it changed.
    pub fn record_sent(&mut self, stable: Heartbeat, now: Time) {
        (self.last_sent, self.last_sent_at, self.send_requested) = (Some(stable), now, false);
    }

    /// The newest state message, without what changes all the time.
    pub fn last_sent(&self) -> Option<&Heartbeat> {
        self.last_sent.as_ref()
    }

    /// Whether no state message was sent for this long.
    pub fn is_silent_for(&self, duration: Duration, now: Time) -> bool {
        now.since(self.last_sent_at) >= duration
    }

    /// When the next heartbeat is due.
    pub fn deadline(&self, interval: Duration) -> Time {
        self.last_sent_at + interval
    }

    /// A long sleep has ended: answers to earlier frames say nothing about now.
    pub fn wake(&mut self) {
        self.first_seq_since_wake = self.next_seq();
        self.send_requested = true;
    }

    /// The first frame after the start, or after the last long sleep.
    pub fn first_seq_since_wake(&self) -> u64 {
        self.first_seq_since_wake
    }

    /// What this node waits for, as it was last reported.
    pub fn wait_reason(&self) -> &WaitReason {
        &self.wait_reason
    }

    /// Notes what this node waits for. Returns `true` if that is news.
    pub fn set_wait_reason(&mut self, reason: WaitReason) -> bool {
        let changed = self.wait_reason != reason;
        self.wait_reason = reason;
        changed
    }

    /// The problems of this node, which the others show.
    pub fn problems(&self) -> NodeProblems {
        self.problems
    }

    /// Replaces the problems of this node.
    pub fn set_problems(&mut self, problems: NodeProblems) {
        self.problems = problems;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waits::WaitKind;

    #[test]
    fn after_a_sleep_only_new_frames_count() {
        let mut tracker = HeartbeatTracker::new(Time(0));
        assert_eq!((tracker.first_seq_since_wake(), tracker.next_seq()), (1, 1));
        tracker.allocate_seq();
        tracker.allocate_seq();
        tracker.wake();
        assert_eq!((tracker.first_seq_since_wake(), tracker.seq()), (3, 2));
    }

    #[test]
    fn a_wait_reason_is_new_only_once() {
        let mut tracker = HeartbeatTracker::new(Time(0));
        assert!(!tracker.set_wait_reason(WaitReason::default()));
        assert!(tracker.set_wait_reason(WaitKind::Dns.with_text("no answer")));
        assert!(!tracker.set_wait_reason(WaitKind::Dns.with_text("no answer")));
        assert_eq!(tracker.wait_reason().kind, WaitKind::Dns);
    }
}
