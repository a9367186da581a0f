//! The durations of a node that are no settings, by purpose.

use std::time::Duration;

// Event loop and status

/// Minimum time between updates of `/status`.
pub const SHOW_EVERY: Duration = Duration::from_millis(100);
/// How long a listed address may be silent before that is a problem.
pub const NEVER_HEARD: Duration = Duration::from_secs(10);
/// A node that has announced its end, and is still listed after this time, is missed: the restart of a machine takes minutes.
pub const RETURNS_WITHIN: Duration = Duration::from_secs(15 * 60);

// Shutdown

/// How often a stopping node checks whether its clients have left.
pub const DRAIN_EVERY: Duration = Duration::from_millis(50);
/// How long a stopping node still accepts clients, because Services need some time to remove it.
pub const STILL_ACCEPTING: Duration = Duration::from_secs(5);
/// Interval between log lines about why the node does not stop.
pub const SAY_EVERY: Duration = Duration::from_secs(1);

// Read endpoint

/// Added to `--peer-timeout`: how long a copy is still read after it was last in sync. A failover
/// is shorter, and the copy will continue from the next master.
pub const READ_GRACE: Duration = Duration::from_secs(1);
/// A copy must be in sync without interruption for this long before clients return to it.
pub const STEADY_COPY: Duration = Duration::from_secs(5);
/// Then the readers at the master return: they are disconnected within this time.
pub const READERS_RETURN: Duration = Duration::from_secs(10);
/// Interval at which some of these readers are disconnected.
pub const BATCH_EVERY: Duration = Duration::from_millis(200);

// Direct clients (`--sentinel-announce master`)

/// After a change of the master, proxies may wait half a second for late replies of the old one. Its other clients are
/// disconnected after this time.
pub const SESSIONS_LEAVE: Duration = Duration::from_millis(700);
/// Pause before a Redis that does not answer is asked for its clients again.
pub const DIRECT_AGAIN: Duration = Duration::from_secs(1);

// Markers (`--sync-replicas`)

/// If a marker is not confirmed within this time, another one is sent: a copy may have missed it, or may only now
/// take part in the epoch.
pub const MARKER_AGAIN: Duration = Duration::from_millis(10);
/// This time doubles up to here while markers are not confirmed: more of them would only slow down a busy machine.
pub const MARKER_AGAIN_MAX: Duration = Duration::from_millis(80);
/// Pause between two attempts to connect to the master.
pub const MASTER_REDIALLED: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_fit_into_the_limits_that_they_serve() {
        assert!(DRAIN_EVERY < STILL_ACCEPTING && SAY_EVERY < STILL_ACCEPTING);
        assert!(BATCH_EVERY * 10 < READERS_RETURN && READ_GRACE < STEADY_COPY);
        assert!(MARKER_AGAIN < MARKER_AGAIN_MAX);
    }
}
