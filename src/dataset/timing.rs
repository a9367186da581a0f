//! The durations of backups, restores and imports that are not settings.

use std::time::Duration;

// Backups

/// How often the backup directory and the state of the hive are compared.
pub const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the backup directory is tested by writing to it.
pub const DIRECTORY_TEST_INTERVAL: Duration = Duration::from_secs(30);
/// How long the backup directory may take to answer. Meanwhile the node answers no requests for backups.
pub const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a backup failed, unless `--backup-every` is shorter. Another node may try earlier.
pub const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(600);
/// Time for the other nodes to notice that this one begins a backup: the next heartbeat reports it.
pub const BACKUP_ANNOUNCE_DELAY: Duration = Duration::from_secs(1);
/// How often a running backup is compared with the state of the hive.
pub const BACKUP_CONFLICT_INTERVAL: Duration = Duration::from_millis(250);
/// After Redis has received a file and closed the connection, its node needs a moment to see the new data.
pub const RESTORE_GRACE: Duration = Duration::from_secs(5);

// Loading a file

/// Pause after a connection could not be accepted, for example because no file descriptor is free.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long Redis may take to connect to the sidecar that sends a file. It tries once a second.
pub const LOADER_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Loading a file is cancelled if Redis neither sends nor reads for this long.
pub const LOADER_STALL_TIMEOUT: Duration = Duration::from_secs(30);

// Imports

/// How long the election may take to hear of a copy that the local Redis has just loaded, which the next `INFO` shows.
pub const COPY_DETECTION_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_fit_into_the_limits_that_they_serve() {
        assert!(
            BACKUP_CONFLICT_INTERVAL < BACKUP_ANNOUNCE_DELAY
                && BACKUP_ANNOUNCE_DELAY < BACKUP_CHECK_INTERVAL
        );
        assert!(DIRECTORY_TEST_INTERVAL < BACKUP_RETRY_DELAY);
    }
}
