//! Reads what one `INFO` says.
//!
//! [`NEEDED`] are the fields that say which data a Redis holds. One of them that is missing or unreadable makes
//! the whole answer an error, because an invented value would enter an election. Every other field may be
//! missing, or have a value that cannot be (a negative time after a step of the clock, a size that underflowed):
//! it is unknown then.

mod fields;

use std::time::Duration;

use fields::{Fields, version};
use hive_election::{Passport, RedisRole, Version};
use thiserror::Error;

/// The oldest version that is of use: `CLIENT PAUSE … WRITE`, `repl-diskless-load` and
/// `rdb-del-sync-files` are all there.
pub const OLDEST: Version = Version { major: 6, minor: 2, patch: 0 };

/// The oldest version whose data can be imported: it has `REPLICAOF`, and settings that are named after replicas.
pub const OLDEST_IMPORTED: Version = Version { major: 5, minor: 0, patch: 0 };

/// The fields without which a Redis cannot be used.
pub const NEEDED: [&str; 9] = [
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
const ATTACHED: usize = 64;

/// One `INFO`, parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Info {
    /// What the election needs.
    pub passport: Passport,
    /// `cluster_enabled:1`
    pub cluster: bool,
    /// `valkey_version` was stated.
    pub valkey: bool,
    /// `uptime_in_seconds`; `None` where it cannot be true, as after a step of the clock.
    pub uptime: Option<Duration>,
    /// Neither `rdb_last_bgsave_status` nor `aof_last_write_status` is `err`; where one is, a Redis with
    /// persistence refuses writes with `-MISCONF`.
    pub saves_ok: bool,
    /// `rdb_changes_since_last_save`
    pub changes: u64,
    /// Its memory.
    pub memory: Memory,
    /// The part of it that connections of clients and replicas take, in bytes.
    pub buffers: u64,
    /// One more than the number of the last database with keys.
    pub databases: u32,
    /// Its connections, where it states them.
    pub clients: Option<Clients>,
    /// The copies that it sent; `None` if the answer lacks the section `stats`.
    pub syncs: Option<Syncs>,
    /// `master_last_io_seconds_ago` of a replica whose link is up.
    pub master_silent: Option<Duration>,
    /// The replicas that announced a port, at most 64 of them.
    pub attached: Vec<Attached>,
}

/// The memory of a Redis, in bytes; 0 where it does not state a size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// `used_memory`
    pub used: u64,
    /// The part of it that does not count towards `maxmemory` (`mem_not_counted_for_evict`): buffers of replicas.
    pub uncounted: u64,
    /// `used_memory_rss`: what the system has given it.
    pub resident: u64,
    /// `maxmemory`; 0: no limit.
    pub max: u64,
    /// At this limit it deletes keys (`maxmemory_policy`). Otherwise it refuses writes.
    pub evicts: bool,
    /// `total_system_memory`: of the machine, whatever limit the container has.
    pub system: u64,
}

impl Memory {
    /// Whether a master refuses writes with `-OOM`.
    pub fn is_full(&self) -> bool {
        self.max > 0 && !self.evicts && self.used.saturating_sub(self.uncounted) > self.max
    }
}

/// The connections of a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clients {
    /// `connected_clients`, which leaves replicas out.
    pub connected: u64,
    /// `maxclients`: the limit for connections, including replicas.
    pub max: u64,
}

/// What a Redis has counted since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Syncs {
    /// `sync_full`: full copies sent to replicas.
    pub full: u64,
    /// `sync_partial_ok`: replicas that continued from their offset.
    pub partial: u64,
    /// `sync_partial_err`: replicas that asked to continue from their offset and were refused.
    pub partial_refused: u64,
}

/// A replica as its master lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attached {
    /// `ip:port`, as it calls itself.
    pub name: String,
    /// `state=online`: its copy was sent.
    pub online: bool,
    /// The offset it acknowledged last; 0 until it has loaded its copy.
    pub acknowledged: u64,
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
    /// The server is older than [`OLDEST`].
    #[error("version {0} is too old: 6.2 is the oldest that works")]
    TooOld(Version),
}

impl Info {
    /// Reads the body of an `INFO` reply: `field:value` lines ended by CRLF in any order, `#` lines
    /// between them.
    ///
    /// The fields of [`Passport`] name their sources. `upstream` is empty if the master's host is a
    /// name instead of an IP address. `second_repl_offset:-1` becomes 0.
    ///
    /// # Errors
    ///
    /// [`InfoError`], naming the first of the [`NEEDED`] fields that is missing or unreadable.
    pub fn parse(text: &str) -> Result<Info, InfoError> {
        Info::parse_since(OLDEST, text)
    }

    /// As [`Info::parse`], for servers of this version and newer ones.
    pub fn parse_since(oldest: Version, text: &str) -> Result<Info, InfoError> {
        let fields = Fields::of(text);
        let valkey = fields.find("valkey_version");
        let version = match valkey.and_then(|text| version(text).ok()) {
            Some(version) => version,
            None => version(fields.text("redis_version")?)?,
        };
        if version < oldest {
            return Err(InfoError::TooOld(version));
        }
        let role = match fields.text("role")? {
            "master" => RedisRole::Master,
            "slave" => RedisRole::Replica,
            _ => return Err(InfoError::Invalid("role")),
        };
        let replica = role == RedisRole::Replica;
        // `async_loading` came with 7.0.
        let loading = fields.flag("loading")? || fields.says("async_loading", "1");
        let syncing = replica && fields.says("master_sync_in_progress", "1");
        let memory = fields.memory();
        let passport = Passport {
            run_id: fields.id("run_id")?,
            version,
            role,
            loading,
            loaded_bytes: fields.loaded_bytes(syncing, loading),
            backlog: fields.flag("repl_backlog_active")?,
            offset: fields.offset("master_repl_offset")?,
            keys: fields.keys(&memory),
            dataset_bytes: fields.dataset(&memory),
            replid: fields.id("master_replid")?,
            replid2: fields.id("master_replid2")?,
            second_offset: match fields.text("second_repl_offset")? {
                "-1" => 0,
                _ => fields.offset("second_repl_offset")?,
            },
            upstream: if replica { fields.upstream() } else { None },
            link_up: replica && fields.says("master_link_status", "up"),
            syncing,
            replicas: fields.number("connected_slaves").unwrap_or(0),
        };
        let failed = |name| fields.says(name, "err");
        Ok(Info {
            passport,
            cluster: fields.says("cluster_enabled", "1"),
            valkey: valkey.is_some(),
            uptime: fields.seconds("uptime_in_seconds"),
            saves_ok: !failed("rdb_last_bgsave_status") && !failed("aof_last_write_status"),
            changes: fields.count("rdb_changes_since_last_save"),
            memory,
            buffers: fields.bytes("mem_clients_normal") + fields.bytes("mem_clients_slaves"),
            databases: fields.databases(),
            clients: fields.clients(),
            syncs: fields.syncs(),
            // -1 while the link is down.
            master_silent: fields.seconds("master_last_io_seconds_ago"),
            attached: fields.attached(),
        })
    }

    /// Whether at most a tenth of the connections that `maxclients` allows are left.
    pub(super) fn is_crowded(&self) -> bool {
        let Some(Clients { connected, max }) = self.clients else { return false };
        connected + u64::from(self.passport.replicas) >= max - max / 10
    }
}

#[cfg(test)]
pub(super) mod tests;
