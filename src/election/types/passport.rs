//! What a Redis reports about its copy.

use super::{RedisAddr, RedisRole, ReplId, RunId, Version};

/// What one `INFO` of a Redis said (ELECTION 2.1). Read on one connection, never put together from two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicationInfo {
    /// `run_id`
    pub run_id: RunId,
    /// `redis_version` (`valkey_version` where that is stated)
    pub version: Version,
    /// `role`
    pub role: RedisRole,
    /// `loading:1` or `async_loading:1`
    pub loading: bool,
    /// Progress of a copy: `master_sync_read_bytes` while syncing, `loading_loaded_bytes` while
    /// loading, otherwise 0. Only used to detect whether it moves.
    pub loaded_bytes: u64,
    /// `repl_backlog_active:1`
    pub has_backlog: bool,
    /// `master_repl_offset`, bytes, and nothing else.
    pub offset: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// `used_memory_dataset`, bytes.
    pub dataset_bytes: u64,
    /// `master_replid`
    pub replid: ReplId,
    /// `master_replid2`; [`HexId::NONE`](super::Id::NONE) where there is none.
    pub replid2: ReplId,
    /// `second_repl_offset`; 0 where there is none (Redis prints -1).
    pub second_offset: u64,
    /// `master_host:master_port` of a replica.
    pub upstream: Option<RedisAddr>,
    /// `master_link_status:up`
    pub link_up: bool,
    /// `master_sync_in_progress:1`
    pub syncing: bool,
    /// `connected_slaves`
    pub replicas: u32,
}

impl ReplicationInfo {
    /// Whether this Redis is detached: it has no master, and no replica can copy from it.
    pub fn is_detached(&self) -> bool {
        matches!(self.upstream, Some(RedisAddr::DETACHED | RedisAddr::HANDED_OVER))
    }

    /// Whether this Redis is a replica of a master, even if the link is down.
    pub fn is_attached(&self) -> bool {
        self.upstream.is_some() && !self.is_detached() && !self.is_loading_from_sidecar()
    }

    /// Whether the two have a replication id in common, so that one is a continuation of the other.
    pub fn shares_replid(&self, other: &ReplicationInfo) -> bool {
        let own_ids = [self.replid, self.replid2];
        own_ids.iter().any(|id| !id.is_none() && (*id == other.replid || *id == other.replid2))
    }

    /// Whether this Redis receives a file, or was left with a part of one.
    pub fn is_loading_from_sidecar(&self) -> bool {
        self.upstream.is_some_and(|upstream| upstream.ip == RedisAddr::LOADER_IP)
    }

    /// Whether another hive has taken over the data while this Redis was the master (2.14).
    pub fn is_handed_over(&self) -> bool {
        self.upstream == Some(RedisAddr::HANDED_OVER)
    }
}
