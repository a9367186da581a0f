//! The shutdown, from the first SIGTERM to the end of the process (ELECTION 6, Stopping).

use std::time::{Duration, Instant};

use crate::node::timing::{SAY_EVERY, STILL_ACCEPTING};

/// The progress of the shutdown.
pub(super) struct Stopping {
    drain_timeout: Duration,
    /// Number of signals.
    kills: u32,
    /// Since when no other node has needed this one. The time limit for clients counts from here.
    released: Option<Instant>,
    said: Option<Instant>,
}

/// What the event loop has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Serve clients normally: there was no signal, or other nodes need this one.
    Serve,
    /// No other node needs this one. New clients are still accepted.
    Accept,
    /// Accept no new clients, and close the others as soon as they have no open requests.
    Drain,
    /// Exit now.
    End,
}

impl Stopping {
    /// Before the first signal.
    pub fn new(drain_timeout: Duration) -> Stopping {
        Stopping { drain_timeout, kills: 0, released: None, said: None }
    }

    /// Counts a signal, and returns the number of signals.
    pub fn told(&mut self) -> u32 {
        self.kills = self.kills.saturating_add(1);
        self.kills
    }

    /// No other node needs this one.
    pub fn release(&mut self, now: Instant) {
        self.released.get_or_insert(now);
    }

    /// Other nodes need this one again.
    pub fn keep(&mut self) {
        self.released = None;
    }

    /// Whether it ends whatever other nodes need.
    pub fn is_forced(&self) -> bool {
        self.kills > 1
    }

    /// Whether the event loop has to check for the end regularly.
    pub fn draining(&self) -> bool {
        self.released.is_some()
    }

    /// The current phase, for this number of connected clients.
    pub fn phase(&self, now: Instant, clients: u64) -> Phase {
        if self.is_forced() {
            return Phase::End;
        }
        let Some(released) = self.released else { return Phase::Serve };
        let since = now.saturating_duration_since(released);
        if since >= self.drain_timeout {
            Phase::End
        } else if since < STILL_ACCEPTING {
            Phase::Accept
        } else if clients == 0 {
            Phase::End
        } else {
            Phase::Drain
        }
    }

    /// Whether to log again why the node does not stop.
    pub fn says_why(&mut self, now: Instant) -> bool {
        let due = self.kills > 0
            && self.released.is_none()
            && self.said.is_none_or(|said| now.saturating_duration_since(said) >= SAY_EVERY);
        if due {
            self.said = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn the_drain_counts_from_the_moment_nothing_is_held_any_more() {
        let start = Instant::now();
        let mut stopping = Stopping::new(15 * S);
        stopping.told();
        assert_eq!(stopping.phase(start + 600 * S, 0), Phase::Serve, "the last copy stays");
        let released = start + 600 * S;
        stopping.release(released);
        stopping.release(released + 9 * S);
        assert_eq!(stopping.phase(released + 4 * S, 0), Phase::Accept);
        assert_eq!(stopping.phase(released + 5 * S, 0), Phase::End);
        assert_eq!(stopping.phase(released + 5 * S, 1), Phase::Drain);
        assert_eq!(stopping.phase(released + 15 * S, 1), Phase::End);
    }

    /// The node that had another copy dies while the clients of this one leave.
    #[test]
    fn a_node_that_is_needed_again_serves_and_later_drains_anew() {
        let start = Instant::now();
        let mut stopping = Stopping::new(15 * S);
        stopping.told();
        stopping.release(start);
        assert_eq!(stopping.phase(start + 6 * S, 1), Phase::Drain);
        stopping.keep();
        assert_eq!(stopping.phase(start + 600 * S, 0), Phase::Serve);
        stopping.release(start + 600 * S);
        assert_eq!(stopping.phase(start + 604 * S, 0), Phase::Accept);
        assert_eq!(stopping.phase(start + 605 * S, 0), Phase::End);
    }

    #[test]
    fn a_short_drain_timeout_ends_the_accepting_too() {
        let start = Instant::now();
        let mut stopping = Stopping::new(2 * S);
        stopping.release(start);
        assert_eq!(stopping.phase(start + S, 0), Phase::Accept);
        assert_eq!(stopping.phase(start + 2 * S, 3), Phase::End);
    }

    #[test]
    fn a_second_signal_ends_it_whatever_is_held() {
        let mut stopping = Stopping::new(15 * S);
        assert_eq!((stopping.told(), stopping.phase(Instant::now(), 9)), (1, Phase::Serve));
        assert_eq!((stopping.told(), stopping.phase(Instant::now(), 9)), (2, Phase::End));
    }

    #[test]
    fn why_it_stays_is_said_once_a_second() {
        let start = Instant::now();
        let mut stopping = Stopping::new(15 * S);
        assert!(!stopping.says_why(start), "nobody said stop");
        stopping.told();
        assert!(stopping.says_why(start));
        assert!(!stopping.says_why(start + S / 2));
        assert!(stopping.says_why(start + S));
        stopping.release(start + S);
        assert!(!stopping.says_why(start + 9 * S));
    }
}
