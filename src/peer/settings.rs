//! Every duration of this module that is no setting. The others are multiples of `--peer-timeout` (`hub`).

use std::time::Duration;

/// Time limit for a handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// First pause before an address is dialled again. It doubles,
pub const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
/// up to this.
pub const MAX_BACKOFF: Duration = Duration::from_millis(200);
/// Longest pause for an address that does not belong to a node of this hive.
pub const MAX_FOREIGN_BACKOFF: Duration = Duration::from_secs(1);
/// If a link lasted this long, its address is dialled again at once when it ends.
pub const STABLE_LINK_AGE: Duration = Duration::from_millis(100);
/// How long the link with the old secret is kept before the next attempt, if a node refuses the new
/// one.
pub const RENEW_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a retired connection stays open for the other side to retire it too. Otherwise the
/// other side could see its end before it knows the new one.
pub const RETIRE_GRACE: Duration = Duration::from_millis(100);
/// Time limit for the other side to end a retired connection.
pub const RETIRE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an address that is no peer is shown to people. A connection is attempted once a second in both
/// directions, so this time covers several attempts.
pub const REJECTION_TTL: Duration = Duration::from_secs(5);
/// Minimum interval between two log lines about one address.
pub const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long each of the two steps of a shutdown may take: writing all queues, then closing all links.
pub const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_durations_are_ordered() {
        assert!(INITIAL_BACKOFF < MAX_BACKOFF && MAX_BACKOFF < MAX_FOREIGN_BACKOFF);
        assert!(RETIRE_GRACE < RETIRE_TIMEOUT);
        assert!(
            MAX_FOREIGN_BACKOFF + HANDSHAKE_TIMEOUT < REJECTION_TTL,
            "it is found again in time"
        );
    }
}
