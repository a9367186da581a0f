//! Reads what one `INFO` says.
//!
//! [`REQUIRED_INFO_FIELDS`] are the fields that say which data a Redis holds. One of them that is missing or unreadable makes
//! the whole answer an error, because an invented value would enter an election. Every other field may be
//! missing, or have a value that cannot be (a negative time after a step of the clock, a size that underflowed):
//! it is unknown then.

mod fields;

use std::time::Duration;

use fields::{InfoFields, parse_version};
use hive_election::{RedisRole, ReplicationInfo, Version};
use thiserror::Error;

/// The oldest version that is of use: `CLIENT PAUSE … WRITE`, `repl-diskless-load` and
/// `rdb-del-sync-files` are all there.
pub const MIN_REDIS_VERSION: Version = Version { major: 6, minor: 2, patch: 0 };

/// The oldest version whose data can be imported: it has `REPLICAOF`, and settings that are named after replicas.
pub const MIN_IMPORT_VERSION: Version = Version { major: 5, minor: 0, patch: 0 };

/// The fields without which a Redis cannot be used.
pub const REQUIRED_INFO_FIELDS: [&str; 9] = [
    "redis_version",
    "run_id",
    "role",
    "loading",
    "repl_backlog_active",
    "master_repl_offset",
    "master_replid",
    "master_replid2",
    "second_repl_offset",
];

/// Replicas that are read of one `INFO`.
const MAX_ATTACHED_REPLICAS: usize = 64;

/// One `INFO`, parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisInfo {
    /// What the election needs.
    pub replication: ReplicationInfo,
    /// `cluster_enabled:1`
    pub cluster_enabled: bool,
    /// `valkey_version` was stated.
    pub valkey: bool,
    /// `uptime_in_seconds`; `None` where it cannot be true, as after a step of the clock.
    pub uptime: Option<Duration>,
    /// Neither `rdb_last_bgsave_status` nor `aof_last_write_status` is `err`; where one is, a Redis with
    /// persistence refuses writes with `-MISCONF`.
    pub saves_ok: bool,
    /// `rdb_changes_since_last_save`
    pub changes_since_save: u64,
    /// Its memory.
    pub memory: MemoryInfo,
    /// The part of it that connections of clients and replicas take, in bytes.
    pub buffer_bytes: u64,
    /// One more than the number of the last database with keys.
    pub databases: u32,
    /// Its connections, where it states them.
    pub clients: Option<ClientsInfo>,
    /// The copies that it sent; `None` if the answer lacks the section `stats`.
    pub syncs: Option<SyncCounters>,
    /// `master_last_io_seconds_ago` of a replica whose link is up.
    pub master_silence: Option<Duration>,
    /// The replicas that announced a port, at most 64 of them.
    pub attached_replicas: Vec<AttachedReplica>,
}

/// The memory of a Redis, in bytes; 0 where it does not state a size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryInfo {
    /// `used_memory`
    pub used: u64,
    /// The part of it that does not count towards `maxmemory` (`mem_not_counted_for_evict`): buffers of replicas.
    pub not_counted_for_evict: u64,
    /// `used_memory_rss`: what the system has given it.
    pub rss: u64,
    /// `maxmemory`; 0: no limit.
    pub max: u64,
    /// At this limit it deletes keys (`maxmemory_policy`). Otherwise it refuses writes.
    pub evicts: bool,
    /// `total_system_memory`: of the machine, whatever limit the container has.
    pub total_system: u64,
}

impl MemoryInfo {
    /// Whether a master refuses writes with `-OOM`.
    pub fn is_full(&self) -> bool {
        self.max > 0
            && !self.evicts
            && self.used.saturating_sub(self.not_counted_for_evict) > self.max
    }
}

/// The connections of a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientsInfo {
    /// `connected_clients`, which leaves replicas out.
    pub connected: u64,
    /// `maxclients`: the limit for connections, including replicas.
    pub max: u64,
}

/// What a Redis has counted since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncCounters {
    /// `sync_full`: full copies sent to replicas.
    pub full: u64,
    /// `sync_partial_ok`: replicas that continued from their offset.
    pub partial: u64,
    /// `sync_partial_err`: replicas that asked to continue from their offset and were refused.
    pub partial_refused: u64,
}

/// A replica as its master lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedReplica {
    /// `ip:port`, as it calls itself.
    pub name: String,
    /// `state=online`: its copy was sent.
    pub online: bool,
    /// The offset it acknowledged last; 0 until it has loaded its copy.
    pub ack_offset: u64,
    /// `lag`: the time since it acknowledged anything, in whole seconds.
    pub ack_age: Option<Duration>,
}

/// Why an `INFO` could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InfoError {
    /// The field is not there.
    #[error("INFO has no {0}")]
    Missing(&'static str),
    /// The field is there and is not what it should be.
    #[error("INFO has an unreadable {0}")]
    Invalid(&'static str),
    /// The server is older than [`MIN_REDIS_VERSION`].
    #[error("version {0} is too old: 6.2 is the oldest that works")]
    TooOld(Version),
}

impl RedisInfo {
    /// Reads the body of an `INFO` reply: `field:value` lines ended by CRLF in any order, `#` lines
    /// between them.
    ///
    /// The fields of [`ReplicationInfo`] name their sources. `upstream` is empty if the master's host is a
    /// name instead of an IP address. `second_repl_offset:-1` becomes 0.
    ///
    /// # Errors
    ///
    /// [`InfoError`], naming the first of the [`REQUIRED_INFO_FIELDS`] fields that is missing or unreadable.
    pub fn parse(text: &str) -> Result<RedisInfo, InfoError> {
        RedisInfo::parse_with_min_version(MIN_REDIS_VERSION, text)
    }

    /// As [`RedisInfo::parse`], for servers of this version and newer ones.
    pub fn parse_with_min_version(
        min_version: Version,
        text: &str,
    ) -> Result<RedisInfo, InfoError> {
        let fields = InfoFields::parse(text);
        let valkey = fields.get("valkey_version");
        let version = match valkey.and_then(|text| parse_version(text).ok()) {
            Some(version) => version,
            None => parse_version(fields.require("redis_version")?)?,
        };
        if version < min_version {
            return Err(InfoError::TooOld(version));
        }
        let role = match fields.require("role")? {
            "master" => RedisRole::Master,
            "slave" => RedisRole::Replica,
            _ => return Err(InfoError::Invalid("role")),
        };
        let is_replica = role == RedisRole::Replica;
        // `async_loading` came with 7.0.
        let loading = fields.flag("loading")? || fields.equals("async_loading", "1");
        let syncing = is_replica && fields.equals("master_sync_in_progress", "1");
        let memory = fields.memory();
        let replication = ReplicationInfo {
            run_id: fields.id("run_id")?,
            version,
            role,
            loading,
            loaded_bytes: fields.loaded_bytes(syncing, loading),
            has_backlog: fields.flag("repl_backlog_active")?,
            offset: fields.offset("master_repl_offset")?,
            keys: fields.keys(&memory),
            dataset_bytes: fields.dataset_bytes(&memory),
            replid: fields.id("master_replid")?,
            replid2: fields.id("master_replid2")?,
            second_offset: match fields.require("second_repl_offset")? {
                "-1" => 0,
                _ => fields.offset("second_repl_offset")?,
            },
            upstream: if is_replica { fields.upstream() } else { None },
            link_up: is_replica && fields.equals("master_link_status", "up"),
            syncing,
            replicas: fields.number("connected_slaves").unwrap_or(0),
        };
        let failed = |name| fields.equals(name, "err");
        Ok(RedisInfo {
            replication,
            cluster_enabled: fields.equals("cluster_enabled", "1"),
            valkey: valkey.is_some(),
            uptime: fields.seconds("uptime_in_seconds"),
            saves_ok: !failed("rdb_last_bgsave_status") && !failed("aof_last_write_status"),
            changes_since_save: fields.number_or_zero("rdb_changes_since_last_save"),
            memory,
            buffer_bytes: fields.bytes("mem_clients_normal") + fields.bytes("mem_clients_slaves"),
            databases: fields.databases(),
            clients: fields.clients(),
            syncs: fields.syncs(),
            // -1 while the link is down.
            master_silence: fields.seconds("master_last_io_seconds_ago"),
            attached_replicas: fields.attached_replicas(),
        })
    }

    /// Whether at most a tenth of the connections that `maxclients` allows are left.
    pub(super) fn is_near_max_clients(&self) -> bool {
        let Some(ClientsInfo { connected, max }) = self.clients else { return false };
        connected + u64::from(self.replication.replicas) >= max - max / 10
    }
}

#[cfg(test)]
pub(super) mod tests;
