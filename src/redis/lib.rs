//! The side of a node that faces Redis servers. It controls the local Redis, watches the master,
//! and probes the other servers. The election makes the decisions, and this crate executes them.
//!
//! A node calls the [`RedisController`], which passes orders on to a connection task. There is one
//! such task for the local Redis and one for the watched master. Each module only uses the modules
//! below it:
//!
//! | module | holds |
//! |---|---|
//! | `controller` | the handle of the node, which starts all tasks |
//! | `connection_task` | the loop that polls one Redis and executes orders |
//! | `volume` | with `--persistence aof`: the record of the AOF, rescued AOFs, and whether Redis has loaded all data |
//! | `markers`, `probe`, `direct_clients`, `sidecar_liveness` | queries on connections of their own |
//! | `settings`, `failing_full_syncs`, `skipped_writes` | what a connection task checks and sets between orders |
//! | `task_context` | the shared state of a connection task, its waits, deadlines and fences |
//! | `config` | the flags that this crate needs |
//! | [`rdb`] | RDB files: format, transfer, and rescued copies |
//! | `diagnostics`, `info` | what is known of a Redis, and the parser of `INFO` |
//! | `client_load`, `restarts`, `busy_script` | clients that exhaust, kill or block a Redis |
//! | [`client`] | connections, credentials and TLS |
//! | `timing` | timeouts and intervals |

mod busy_script;
pub mod client;
mod client_load;
mod config;
mod connection_task;
mod controller;
mod diagnostics;
mod direct_clients;
mod failing_full_syncs;
mod info;
mod markers;
#[cfg(test)]
mod mock_redis;
mod probe;
pub mod rdb;
mod restarts;
mod settings;
mod sidecar_liveness;
mod skipped_writes;
mod stalled_full_syncs;
mod task_context;
mod timing;
mod unreadable_format;
mod volume;

pub use busy_script::shut_down_if_busy;
pub use client_load::{CLIENT_COUNT_INTERVAL, ClientMemory, count_clients, describe_clients};
pub use config::{CHECK_CLIENT_NAME, CLIENT_NAME_PREFIX, RedisSettings};
pub use controller::{RedisController, start};
pub use diagnostics::{BootFenceState, LocalRedisStatus, RedisClientCounts, VolumeStatus};
pub use direct_clients::DirectClients;
pub use info::{
    AttachedReplica, ClientsInfo, InfoError, MIN_IMPORT_VERSION, MIN_REDIS_VERSION, MemoryInfo,
    REQUIRED_INFO_FIELDS, RedisInfo, SyncCounters, classify_reply,
};
pub use markers::{
    MARKER_CHANNEL, MarkerConnection, MarkerEncoder, MarkerPublisher, check_marker_rights,
};
pub use probe::{
    allows_anonymous_access, check_own_address, query_local_redis, refused_replication_commands,
    replication_rights_problem,
};
pub use restarts::Restarts;
pub use settings::certificates::CertificateReload;
pub use settings::checks::{REQUIRED_SETTINGS, inspected_settings, setting_warnings};
pub use settings::replication_fence::{FENCE_RIGHTS, may_manage_stream_users};
pub use settings::users::{UserSync, UsersFile};
pub use settings::{RedisConfigValues, read_settings};
pub use timing::{
    ACL_CHECK_INTERVAL, BACKLOG_TIMEOUT, CREDENTIAL_RETRY_INTERVAL, FILE_FINISH_TIMEOUT,
    MIN_RESYNC_BACKOFF, REPLY_TIMEOUT,
};
pub use volume::{
    AOF_SETTINGS, FirstRewrite, HistoryFile, ShardOrder, ShardRecord, ShardVolume,
    ShardVolumeState, VolumeReport, examine_volume, forget_last_write, replay_problem,
    start_failure,
};
