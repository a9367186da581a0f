//! Every duration of this module that is no setting, by purpose. The test below holds how they relate.

use std::time::Duration;

pub use hive_election::MAX_LATENESS;

// Connections

/// A Redis that has not answered for this long is silent.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How soon an order is repeated to a Redis that is busy or loading.
pub const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Shortest interval between questions to a replica that connects to its new master.
pub const LINK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How soon an address is tried again that refused the credentials or is not a Redis.
pub const UNUSABLE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an unanswered extra connection to a silent Redis is kept before another one is opened.
/// The kernel queues connections to a stopped process, so there must be few.
pub const SPARE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time until the backlog exists.
pub const BACKLOG_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between checks for the backlog.
pub const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long the undoing of a promotion waits at a Redis that does not answer.
pub const UNDO_PROMOTION_TIMEOUT: Duration = Duration::from_secs(60);
/// A Redis that starts together with its sidecar may take this long before the log has a warning.
pub const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);

// Probes

/// Time limit of the search for the setting that keeps other nodes from the local Redis.
pub const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the master may take to report whether a node is connected to it.
pub const SIDECAR_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

// Settings and credentials

/// A Redis that has run for less than this still shows how it was started.
pub const MAX_BOOT_FENCE_UPTIME: Duration = Duration::from_secs(30);
/// Interval between two checks of the settings that the node requires, while one of them is reported.
pub const SETTINGS_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A master that had no memory for writes is reported for this long. It may have some between two requests.
pub const MEMORY_FULL_REPORT_PERIOD: Duration = Duration::from_secs(10);
/// Interval between two reads of the master's settings.
pub const SETTINGS_READ_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two reads of the users of the master. If they or the settings have changed, the possible next masters
/// are compared.
pub const USERS_READ_INTERVAL: Duration = Duration::from_secs(10);
/// They are compared at least this often, because their users and settings may change too.
pub const SUCCESSOR_COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// Time limit for copying settings to one possible next master.
pub const SETTINGS_SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// The same when a switchover waits for it.
pub const FINAL_SETTINGS_SYNC_TIMEOUT: Duration = Duration::from_millis(100);
/// Time limit for a test of new credentials.
pub const CREDENTIAL_TEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before refused credentials are tested again, because the server may accept them later.
pub const CREDENTIAL_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Interval for checking that the current credentials still work for a new connection, and for
/// repeating what Redis refused.
pub const CREDENTIAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Interval for checking that a Redis still refuses clients without a login, and still lets replicas copy. Redis counts
/// each check as an error.
pub const ACL_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

// Markers (`--sync-replicas`)

/// How long a connection may take to be opened, and a master to take a marker.
pub const MARKER_TIMEOUT: Duration = Duration::from_secs(1);
/// A subscription to markers may be silent for this long, because there are none without writes.
pub const MARKER_IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Pause between two attempts to subscribe.
pub const RESUBSCRIBE_DELAY: Duration = Duration::from_millis(100);
/// A marker that was read longer ago is ignored, because the copy may have been replaced since.
pub const MAX_MARKER_AGE: Duration = Duration::from_millis(100);

// Copies of the data

/// A copy without data for this long is cancelled.
pub const COPY_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Redis closes a connection for a backup within this time after the last byte.
pub const COPY_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a busy Redis is asked for a copy again.
pub const COPY_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the end of a large file may take: it is synchronized and read once more.
pub const FILE_FINISH_TIMEOUT: Duration = Duration::from_secs(600);
/// Nothing is written to an unfinished file for this long: its node was killed. The clocks of this machine and of a file
/// server may differ.
pub const TEMP_FILE_MAX_IDLE: Duration = Duration::from_secs(3600);
/// Interval at which such files are looked for.
pub const TEMP_FILE_CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
/// Length of one pause of a master's writes. Detaching ends it. If this node dies, it ends after
/// this time.
pub const RESCUE_PAUSE_MS: u32 = 10_000;
/// Interval at which this pause is renewed.
pub const RESCUE_PAUSE_RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// After this time with a working link, earlier failures to resync are forgotten.
pub const RESYNC_STABLE_AFTER: Duration = Duration::from_secs(5);
/// A link that is down for this long is a reason to ask the master for its version. The transfer of a
/// small copy that cannot be loaded is seldom seen.
pub const LINK_DOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// A replica that is missing for this long is forgotten.
pub const FORGET_REPLICA_AFTER: Duration = Duration::from_secs(60);
/// How long a replica is detached if it cannot load the copy of its master. Each attempt empties
/// it, and costs the master a fork.
pub const MIN_RESYNC_BACKOFF: Duration = Duration::from_secs(60);
/// The same for copies that fail for another reason: the pause begins with [`MIN_RESYNC_BACKOFF`] and doubles up to this. The master may
/// have been repaired meanwhile.
pub const MAX_RESYNC_BACKOFF: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_leave_time_for_several_retries() {
        assert!(
            BUSY_RETRY_INTERVAL * 10 < REPLY_TIMEOUT && REPLY_TIMEOUT < SPARE_CONNECTION_TIMEOUT
        );
        assert!(BACKLOG_POLL_INTERVAL * 10 < BACKLOG_TIMEOUT && BACKLOG_TIMEOUT < REPLY_TIMEOUT);
        assert!(RESUBSCRIBE_DELAY < MARKER_TIMEOUT);
    }

    /// A pause of writes ends by itself if this node dies, so it outlasts what happens under it.
    #[test]
    fn writes_stay_paused_until_the_copy_is_complete() {
        let rescue = Duration::from_millis(RESCUE_PAUSE_MS.into());
        assert!(RESCUE_PAUSE_RENEW_INTERVAL * 2 < rescue);
    }

    #[test]
    fn a_file_that_is_being_finished_is_not_abandoned() {
        assert!(COPY_STALL_TIMEOUT + FILE_FINISH_TIMEOUT < TEMP_FILE_MAX_IDLE / 2);
    }
}
