//! What a restore, an import and the start from a backup exchange with the election.

use super::types::{RedisAddr, ReplId};

/// A step of an operation that replaces the data of the hive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationRequest {
    /// Replace the data of the hive by a file that the local Redis loads (rule 2.11). The response
    /// comes when Redis has the data, or loading has failed.
    Restore {
        /// Where the sidecar serves the file, a port of [`RedisAddr::LOADER_IP`].
        from: RedisAddr,
        /// The replication id that the data gets.
        replid: ReplId,
    },
    /// Give a hive without any copy its first data (rule 2.13).
    Bootstrap {
        data: InitialData,
        /// With how many other nodes the driver has compared its backups.
        compared_peers: usize,
    },
    /// The sidecar has stopped serving the data of a restore or an import.
    EndRestore,
    /// Replace the data of the hive by the data of an outside server. The local Redis replicates
    /// from that server until [`OperationRequest::Cutover`].
    Import {
        /// Where the sidecar relays the outside server, a port of [`RedisAddr::LOADER_IP`].
        from: RedisAddr,
    },
    /// Only ask whether [`OperationRequest::Import`] would be accepted.
    CheckImport,
    /// Finish an import: the outside server accepts no more writes, and the local Redis has all its
    /// data.
    Cutover {
        /// The replication id of the data.
        replid: ReplId,
        /// Only ask whether the cutover would be accepted.
        dry_run: bool,
    },
}

/// The data with which an empty hive starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialData {
    /// A backup file, which the sidecar serves to the local Redis.
    Backup {
        /// Where the sidecar serves the backup to the local Redis.
        from: RedisAddr,
        /// The replication id that the data gets.
        replid: ReplId,
    },
    /// The keys that the local Redis has loaded from its disk.
    Disk,
    /// No data: there is no backup.
    Empty,
}
