//! The timeouts and intervals of this crate that no flag sets. The tests below state how they
//! depend on each other. A [`ShortLimit`] is longer in tests.

use std::time::Duration;

use hive_net::ShortLimit;

// Connections

/// A Redis that has not replied for this long is reported as silent, and its order fails.
pub const REPLY_TIMEOUT: ShortLimit = ShortLimit::from_millis(1_000);
/// How soon an order is sent again to a Redis that is busy or loading.
pub const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The shortest interval between polls of a replica that is connecting to its new master.
pub const LINK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How soon a server that refused the credentials, or is not a usable Redis, is tried again.
pub const UNUSABLE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// While a Redis is silent, a second connection tests whether it is gone. This is how long that
/// connection waits for a reply before a new one replaces it. The time is long because the kernel
/// queues all connections to a stopped process.
pub const SPARE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an order waits for Redis to create its replication backlog.
pub const BACKLOG_TIMEOUT: ShortLimit = ShortLimit::from_millis(500);
/// The interval between polls while an order waits for the replication backlog.
pub const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a connection stays open for the command that undoes an abandoned promotion.
pub const UNDO_PROMOTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Redis starts together with its sidecar, so its absence is not logged as a warning for this long.
pub const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);

// Probes

/// The time limit of the search for the setting that keeps other nodes out of the local Redis.
pub const DIAGNOSIS_TIMEOUT: ShortLimit = ShortLimit::from_millis(1_000);
/// The time limit for `CLIENT LIST` on the master, which shows whether its sidecar is connected.
pub const SIDECAR_CHECK_TIMEOUT: ShortLimit = ShortLimit::from_millis(5_000);

// Settings and credentials

/// Up to this uptime, the role of a Redis shows whether it was started with
/// `--replicaof 127.0.0.1 1`. Later the role may have been changed.
pub const MAX_BOOT_FENCE_UPTIME: Duration = Duration::from_secs(30);
/// How soon the settings are checked again while they cause a warning, and a refused setting is
/// sent again.
pub const SETTINGS_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long the problem of full memory is still reported after a poll last found the master above
/// `maxmemory`. Its memory use goes up and down between polls.
pub const MEMORY_FULL_REPORT_PERIOD: Duration = Duration::from_secs(10);
/// The interval at which the master is asked for the settings that are copied to its successors,
/// the replicas that may become the next master.
pub const SETTINGS_READ_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the users and all settings are read from the master. If they have changed,
/// the successors are compared with the master.
pub const USERS_READ_INTERVAL: Duration = Duration::from_secs(10);
/// The successors are compared with the master at least this often, because their own users and
/// settings may change too.
pub const SUCCESSOR_COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// After a switchover the old master still reports its differences for this long, so that the
/// command can show them. By then the new master has compared the servers itself.
pub const DIFFERENCES_REPORT_PERIOD: Duration = Duration::from_secs(15);
/// The time limit for copying settings to one successor.
pub const SETTINGS_SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for copying settings during a switchover, while clients are held.
pub const FINAL_SETTINGS_SYNC_TIMEOUT: ShortLimit = ShortLimit::from_millis(100);
/// The time limit for a test of new credentials on a separate connection.
pub const CREDENTIAL_TEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before refused credentials are tested again, because the server may accept them later.
pub const CREDENTIAL_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The interval for repeating a test of the credentials, the permissions or a `CONFIG SET` while
/// Redis refuses something or a certificate is about to expire.
pub const CREDENTIAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The interval for testing that a Redis still refuses clients without a login, and still lets
/// replicas sync. It is long because Redis counts each test as an error.
pub const ACL_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

// Markers (`--sync-replicas`)

/// The time limit for opening a connection for markers, and for publishing one marker.
pub const MARKER_TIMEOUT: ShortLimit = ShortLimit::from_millis(1_000);
/// How long a subscription to markers may be silent. Without writes there are no markers.
pub const MARKER_IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The pause between two attempts to subscribe to markers.
pub const RESUBSCRIBE_DELAY: Duration = Duration::from_millis(100);
/// A marker is ignored if reading the replication id after it takes this long, because a full sync
/// may have replaced the data meanwhile. Tests do not stretch it: they could not slow down a full
/// sync to match, and the next marker makes up for an ignored one.
pub const MAX_MARKER_AGE: Duration = Duration::from_millis(100);

// Full syncs and RDB files

/// The transfer of an RDB file is cancelled if it makes no progress for this long.
pub const COPY_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the connection stays open after the last byte of an RDB file, so that Redis can close
/// it.
pub const COPY_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a busy Redis is asked for a full sync again.
pub const COPY_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for finishing a large file, which is flushed to disk and read once more.
pub const FILE_FINISH_TIMEOUT: Duration = Duration::from_secs(600);
/// An unfinished file that has not changed for this long was left by a killed node, and is deleted.
/// The time is long because the clocks of this machine and of a file server may differ.
pub const TEMP_FILE_MAX_IDLE: Duration = Duration::from_secs(3600);
/// The interval at which abandoned unfinished files are looked for.
pub const TEMP_FILE_CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
/// The length of the `CLIENT PAUSE` while the data of a master is rescued. Detaching the master
/// ends the pause earlier. If the sidecar dies, the writes continue after this time.
pub const RESCUE_PAUSE_MS: u32 = 10_000;
/// The interval at which `CLIENT PAUSE` is sent again while the data of a master is being saved.
pub const RESCUE_PAUSE_RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// When a replication link has worked for this long, earlier failed full syncs are forgotten.
pub const RESYNC_STABLE_AFTER: Duration = Duration::from_secs(5);
/// When the link of the local replica has been down for this long, the version of its master is
/// checked. A small RDB file that cannot be loaded fails too fast for a poll to see the full sync.
pub const LINK_DOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// The master forgets the failed full syncs of a replica that has been absent for this long.
pub const FORGET_REPLICA_AFTER: Duration = Duration::from_secs(60);
/// How long a replica stays detached if it cannot load the data of its master. Each attempt empties
/// the replica and costs the master a fork.
pub const MIN_RESYNC_BACKOFF: Duration = Duration::from_secs(60);
/// The longest time for which a replica stays detached after failed full syncs. Unless the RDB
/// format is the cause, the time doubles from [`MIN_RESYNC_BACKOFF`] up to this limit. The limit is
/// low because the master may have been repaired meanwhile.
pub const MAX_RESYNC_BACKOFF: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_leave_time_for_several_retries() {
        assert!(
            BUSY_RETRY_INTERVAL * 10 < REPLY_TIMEOUT.get()
                && REPLY_TIMEOUT.get() < SPARE_CONNECTION_TIMEOUT
        );
        assert!(
            BACKLOG_POLL_INTERVAL * 10 < BACKLOG_TIMEOUT.get()
                && BACKLOG_TIMEOUT.get() < REPLY_TIMEOUT.get()
        );
        assert!(RESUBSCRIBE_DELAY < MARKER_TIMEOUT.get());
    }

    /// The `CLIENT PAUSE` of a rescue has a timeout, in case the sidecar dies. So the pause must be
    /// renewed well before that timeout.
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
