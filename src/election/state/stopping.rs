//! The shutdown of this node (ELECTION 6).

use alloc::string::String;

use crate::types::Time;

/// How far a shutdown is, and why it waits.
#[derive(Debug, Default)]
pub struct StopState {
    requested: bool,
    /// When the first turn after that was, in time awake.
    started_at: Option<Time>,
    /// Since when there has been a reason to stay.
    needed_since: Option<Time>,
    /// When a copy on another node last made progress, and what all of them amounted to then.
    progress_at: Option<Time>,
    transferred_bytes: u64,
    /// Why it stays.
    blocked_reason: String,
    may_exit: bool,
    /// Since when it has only waited for the last confirmation.
    exit_requested_at: Option<Time>,
}

impl StopState {
    /// The process received a stop signal.
    pub fn request(&mut self) {
        self.requested = true;
    }

    /// Whether it received a stop signal.
    pub fn is_requested(&self) -> bool {
        self.requested
    }

    /// Begins the shutdown. Returns `false` if it has begun already.
    pub fn start(&mut self, now: Time) -> bool {
        let first = self.started_at.is_none();
        self.started_at.get_or_insert(now);
        first
    }

    /// When it began.
    pub fn started_at(&self) -> Option<Time> {
        self.started_at
    }

    /// The copies that other nodes receive now amount to this.
    pub fn record_transferred_bytes(&mut self, bytes: u64, now: Time) {
        if bytes != self.transferred_bytes {
            self.transferred_bytes = bytes;
            if bytes > 0 {
                self.progress_at = Some(now);
            }
        }
    }

    /// Whether there is a reason to stay now.
    pub fn set_needed(&mut self, needed: bool, now: Time) {
        self.needed_since = self.needed_since.or(Some(now)).filter(|_| needed);
    }

    /// Since when it has waited in vain: when the reason to stay appeared, or a copy on another node last made
    /// progress.
    pub fn waiting_since(&self) -> Option<Time> {
        self.needed_since
            .map(|needed| self.progress_at.map_or(needed, |progress_at| progress_at.max(needed)))
    }

    /// Notes why the process stays, if it does.
    pub fn set_blocked_reason(&mut self, reason: String) {
        self.blocked_reason = reason;
    }

    /// Why it stays, for people.
    pub fn blocked_reason(&self) -> &str {
        &self.blocked_reason
    }

    /// The process may end as soon as its clients are gone, or not. Returns whether that is new.
    pub fn set_may_exit(&mut self, may_exit: bool) -> bool {
        let changed = self.may_exit != may_exit;
        if changed {
            (self.may_exit, self.exit_requested_at) = (may_exit, None);
        }
        changed
    }

    /// The clients are gone. Returns when this was first said.
    pub fn request_exit(&mut self, now: Time) -> Time {
        *self.exit_requested_at.get_or_insert(now)
    }

    /// Whether the process may end.
    pub fn may_exit(&self) -> bool {
        self.may_exit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_grows_gives_it_more_time() {
        let mut stopping = StopState::default();
        assert!(stopping.start(Time(3)) && !stopping.start(Time(4)));
        stopping.set_needed(true, Time(3));
        stopping.record_transferred_bytes(0, Time(5));
        assert_eq!(stopping.waiting_since(), Some(Time(3)));
        stopping.record_transferred_bytes(9, Time(6));
        stopping.record_transferred_bytes(9, Time(7));
        assert_eq!(stopping.waiting_since(), Some(Time(6)));
        stopping.record_transferred_bytes(0, Time(8));
        assert_eq!(stopping.waiting_since(), Some(Time(6)), "it ended, or began anew");
    }

    #[test]
    fn the_wait_begins_when_the_node_is_needed_again() {
        let mut stopping = StopState::default();
        stopping.set_needed(true, Time(1));
        stopping.set_needed(true, Time(2));
        assert_eq!(stopping.waiting_since(), Some(Time(1)));
        stopping.record_transferred_bytes(9, Time(3));
        stopping.set_needed(false, Time(3));
        assert_eq!(stopping.waiting_since(), None);
        stopping.set_needed(true, Time(90));
        assert_eq!(stopping.waiting_since(), Some(Time(90)));
    }
}
