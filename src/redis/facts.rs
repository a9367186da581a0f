//! What is known of the local Redis besides its copy state.

use std::time::{Duration, Instant};

use hive_election::{RunId, Version};
use hive_status::problem::{Code, Problem};

use crate::info::{ClientsInfo, MemoryInfo, SyncCounters};

/// Facts about the local Redis, for `check`, `/status` and the log. Sentences never contain a secret, and their number and
/// length are limited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalRedisStatus {
    /// The run these facts are about; `None` before the first contact.
    pub run_id: Option<RunId>,
    /// Its version.
    pub version: Option<Version>,
    /// It is a Valkey.
    pub valkey: bool,
    /// Whether it was started detached.
    pub boot_fence: BootFenceState,
    /// Settings that were changed, as `name: old -> new`.
    pub changed_settings: Vec<String>,
    /// Flags it was started without, as they would be written on its command line.
    pub missing_flags: Vec<String>,
    /// Problems found on the first contact after its start, and failures since then.
    pub warnings: Vec<Problem>,
    /// Current problems: a wrong password, a Cluster node, an old version, no answer.
    pub problems: Vec<Problem>,
    /// Why other nodes cannot use it, according to the latest test at the address that they use.
    pub unreachable_problem: Option<Problem>,
    /// It saves its data to disk.
    pub persistent: bool,
    /// `busy-reply-threshold` (`lua-time-limit` before 7.0).
    pub busy_threshold: Option<Duration>,
    /// `rdb_changes_since_last_save` of the latest `INFO`. A change of this value alone does not
    /// notify the watchers of these facts.
    pub changes_since_save: u64,
    /// The copies it sent, from the latest `INFO` with them; does not notify watchers.
    pub syncs: Option<SyncCounters>,
    /// On a replica: the time since its master sent anything. From the latest `INFO`; does not notify watchers.
    pub master_silence: Option<Duration>,
    /// Its memory, from the latest `INFO`; does not notify watchers.
    pub memory: MemoryInfo,
    /// The names of its replicas (at most 64) and the time since each acknowledged data; does not
    /// notify watchers.
    pub replica_ack_ages: Vec<(String, Duration)>,
    /// The connections of the local Redis, from the latest `INFO`; does not notify watchers.
    pub client_counts: Option<RedisClientCounts>,
    /// The same of the watched master.
    pub master_client_counts: Option<RedisClientCounts>,
    /// The latest files to which copies were saved before they were discarded.
    pub rescue_files: Vec<String>,
}

impl LocalRedisStatus {
    /// Whether replicas lack a right to copy from it.
    pub fn refuses_replicas(&self) -> bool {
        self.unreachable_problem.as_ref().is_some_and(|problem| problem.code == Code::CopyRights)
    }
}

/// The number of connections of a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisClientCounts {
    /// Identifies the Redis process.
    pub run_id: RunId,
    /// The numbers from `INFO`.
    pub clients: ClientsInfo,
    /// When it was asked: connections opened before are included.
    pub queried_at: Instant,
}

/// Whether a Redis was started with the boot fence (`--replicaof 127.0.0.1 1`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BootFenceState {
    /// It has run too long to show how it was started.
    #[default]
    Unknown,
    /// It was detached soon after its start.
    Present,
    /// It was found as a master soon after its start: a quick restart of a master wipes its replicas.
    Missing,
}
