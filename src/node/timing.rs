//! The durations of a node that are no settings, by purpose.

use std::time::Duration;

// Event loop and status

/// Minimum time between updates of `/status`.
pub const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// How long a listed address may be silent before that is a problem.
pub const UNHEARD_NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that has announced its end, and is still listed after this time, is missed: the restart of a machine takes minutes.
pub const NODE_RETURN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

// Shutdown

/// How often a stopping node checks whether its clients have left.
pub const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a stopping node still accepts clients, because Services need some time to remove it.
pub const ACCEPT_GRACE: Duration = Duration::from_secs(5);
/// Interval between log lines about why the node does not stop.
pub const STOP_LOG_INTERVAL: Duration = Duration::from_secs(1);

// Read endpoint

/// Added to `--peer-timeout`: how long a copy is still read after it was last in sync. A failover
/// is shorter, and the copy will continue from the next master.
pub const READ_GRACE: Duration = Duration::from_secs(1);
/// A copy must be in sync without interruption for this long before clients return to it.
pub const MIN_STABLE_TIME: Duration = Duration::from_secs(5);
/// Then the readers at the master return: they are disconnected within this time.
pub const READER_RETURN_WINDOW: Duration = Duration::from_secs(10);
/// Interval at which some of these readers are disconnected.
pub const READER_RETURN_INTERVAL: Duration = Duration::from_millis(200);

// Direct clients (`--sentinel-announce master`)

/// After a change of the master, proxies may wait half a second for late replies of the old one. Its other clients are
/// disconnected after this time.
pub const DIRECT_CLOSE_DELAY: Duration = Duration::from_millis(700);
/// Pause before a Redis that does not answer is asked for its clients again.
pub const DIRECT_CLOSE_RETRY_DELAY: Duration = Duration::from_secs(1);

// Markers (`--sync-replicas`)

/// If a marker is not confirmed within this time, another one is sent: a copy may have missed it, or may only now
/// take part in the epoch.
pub const MARKER_TIMEOUT: Duration = Duration::from_millis(10);
/// This time doubles up to here while markers are not confirmed: more of them would only slow down a busy machine.
pub const MAX_MARKER_TIMEOUT: Duration = Duration::from_millis(80);
/// Pause between two attempts to connect to the master.
pub const MASTER_REDIAL_DELAY: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_fit_into_the_limits_that_they_serve() {
        assert!(DRAIN_POLL_INTERVAL < ACCEPT_GRACE && STOP_LOG_INTERVAL < ACCEPT_GRACE);
        assert!(READER_RETURN_INTERVAL * 10 < READER_RETURN_WINDOW && READ_GRACE < MIN_STABLE_TIME);
        assert!(MARKER_TIMEOUT < MAX_MARKER_TIMEOUT);
    }
}
