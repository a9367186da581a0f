//! The phases of a shutdown, from the first SIGTERM to the exit. The node keeps serving until the
//! election releases it, which means that no other node needs it any more (ELECTION 6, Stopping).

use std::time::{Duration, Instant};

/// How often a stopping node checks whether its clients have left.
pub(super) const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a stopping node still accepts clients once no other node needs it, because a Kubernetes
/// Service takes some time to stop sending clients to it.
const ACCEPT_GRACE: Duration = Duration::from_secs(5);
/// How often the node logs why it cannot stop yet.
const STOP_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// How long before the end of `--stop-grace-period` the sidecar exits, so that Redis can stop too.
const EXIT_MARGIN: Duration = Duration::from_secs(5);

/// How long a node may stay for the quorum and still drain its clients before it is killed.
pub(super) fn keep_quorum_timeout(grace_period: Duration, drain_timeout: Duration) -> Duration {
    grace_period.saturating_sub(drain_timeout + EXIT_MARGIN)
}

pub(super) struct Shutdown {
    drain_timeout: Duration,
    /// The number of stop signals received.
    signals: u32,
    /// Since when no other node has needed this node. `--drain-timeout` counts from here.
    released_at: Option<Instant>,
    logged_at: Option<Instant>,
}

/// What the event loop does with clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownPhase {
    /// Serve clients normally: there was no signal, or other nodes still need this node.
    Serve,
    /// No other node needs this node any more, but it still accepts new clients.
    Accept,
    /// Accept no new clients, and close each connected client as soon as it has no open request.
    Drain,
    Exit,
}

impl Shutdown {
    pub fn new(drain_timeout: Duration) -> Shutdown {
        Shutdown { drain_timeout, signals: 0, released_at: None, logged_at: None }
    }

    /// Counts a signal, and returns the number of signals.
    pub fn record_signal(&mut self) -> u32 {
        self.signals = self.signals.saturating_add(1);
        self.signals
    }

    /// Records that no other node needs this node. A repeated call keeps the first time.
    pub fn release(&mut self, now: Instant) {
        self.released_at.get_or_insert(now);
    }

    /// Records that other nodes need this node again.
    pub fn cancel_release(&mut self) {
        self.released_at = None;
    }

    /// Whether a second signal forces the exit, even if other nodes need this node.
    pub fn is_forced(&self) -> bool {
        self.signals > 1
    }

    /// Whether no other node needs this stopping node any more. The event loop then checks
    /// regularly whether it may exit.
    pub fn is_draining(&self) -> bool {
        self.released_at.is_some()
    }

    pub fn phase(&self, now: Instant, clients: u64) -> ShutdownPhase {
        if self.is_forced() {
            return ShutdownPhase::Exit;
        }
        let Some(released_at) = self.released_at else { return ShutdownPhase::Serve };
        let elapsed = now.saturating_duration_since(released_at);
        if elapsed >= self.drain_timeout {
            ShutdownPhase::Exit
        } else if elapsed < ACCEPT_GRACE {
            ShutdownPhase::Accept
        } else if clients == 0 {
            ShutdownPhase::Exit
        } else {
            ShutdownPhase::Drain
        }
    }

    /// Whether it is time to log again why the node cannot stop.
    pub fn should_log_delay(&mut self, now: Instant) -> bool {
        let due = self.signals > 0
            && self.released_at.is_none()
            && self.logged_at.is_none_or(|logged_at| {
                now.saturating_duration_since(logged_at) >= STOP_LOG_INTERVAL
            });
        if due {
            self.logged_at = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_drain_counts_from_the_moment_nothing_is_held_any_more() {
        let start = Instant::now();
        let mut shutdown = Shutdown::new(15 * SECOND);
        shutdown.record_signal();
        assert_eq!(
            shutdown.phase(start + 600 * SECOND, 0),
            ShutdownPhase::Serve,
            "the last copy stays"
        );
        let released_at = start + 600 * SECOND;
        shutdown.release(released_at);
        shutdown.release(released_at + 9 * SECOND);
        assert_eq!(shutdown.phase(released_at + 4 * SECOND, 0), ShutdownPhase::Accept);
        assert_eq!(shutdown.phase(released_at + 5 * SECOND, 0), ShutdownPhase::Exit);
        assert_eq!(shutdown.phase(released_at + 5 * SECOND, 1), ShutdownPhase::Drain);
        assert_eq!(shutdown.phase(released_at + 15 * SECOND, 1), ShutdownPhase::Exit);
    }

    /// A stopping node is needed again because the only other node with a copy dies.
    #[test]
    fn a_node_that_is_needed_again_serves_and_later_drains_anew() {
        let start = Instant::now();
        let mut shutdown = Shutdown::new(15 * SECOND);
        shutdown.record_signal();
        shutdown.release(start);
        assert_eq!(shutdown.phase(start + 6 * SECOND, 1), ShutdownPhase::Drain);
        shutdown.cancel_release();
        assert_eq!(shutdown.phase(start + 600 * SECOND, 0), ShutdownPhase::Serve);
        shutdown.release(start + 600 * SECOND);
        assert_eq!(shutdown.phase(start + 604 * SECOND, 0), ShutdownPhase::Accept);
        assert_eq!(shutdown.phase(start + 605 * SECOND, 0), ShutdownPhase::Exit);
    }

    #[test]
    fn a_short_drain_timeout_ends_the_accepting_too() {
        let start = Instant::now();
        let mut shutdown = Shutdown::new(2 * SECOND);
        shutdown.release(start);
        assert_eq!(shutdown.phase(start + SECOND, 0), ShutdownPhase::Accept);
        assert_eq!(shutdown.phase(start + 2 * SECOND, 3), ShutdownPhase::Exit);
    }

    #[test]
    fn a_second_signal_ends_it_whatever_is_held() {
        let mut shutdown = Shutdown::new(15 * SECOND);
        assert_eq!(
            (shutdown.record_signal(), shutdown.phase(Instant::now(), 9)),
            (1, ShutdownPhase::Serve)
        );
        assert_eq!(
            (shutdown.record_signal(), shutdown.phase(Instant::now(), 9)),
            (2, ShutdownPhase::Exit)
        );
    }

    #[test]
    fn the_delay_is_logged_once_a_second() {
        let start = Instant::now();
        let mut shutdown = Shutdown::new(15 * SECOND);
        assert!(!shutdown.should_log_delay(start), "no signal has arrived");
        shutdown.record_signal();
        assert!(shutdown.should_log_delay(start));
        assert!(!shutdown.should_log_delay(start + SECOND / 2));
        assert!(shutdown.should_log_delay(start + SECOND));
        shutdown.release(start + SECOND);
        assert!(!shutdown.should_log_delay(start + 9 * SECOND));
    }

    #[test]
    fn a_stopping_node_polls_and_logs_within_the_grace() {
        assert!(DRAIN_POLL_INTERVAL < ACCEPT_GRACE && STOP_LOG_INTERVAL < ACCEPT_GRACE);
    }
}
