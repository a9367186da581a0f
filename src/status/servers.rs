//! The Redis servers in a status.

use std::net::{IpAddr, SocketAddr};

use hive_election::string_enum;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::{ReportedRole, Status};

impl Status {
    /// The Redis servers of all nodes that this one knows.
    pub fn servers(&self) -> impl Iterator<Item = &RedisStatus> {
        self.peers.iter().filter_map(|peer| peer.redis.as_ref()).chain(self.own_server())
    }

    /// The Redis servers of this node and of the nodes in reach, with the IPs of their nodes.
    pub fn reachable_servers(&self) -> impl Iterator<Item = (IpAddr, &RedisStatus)> {
        let peers = self.peers.iter().filter(|peer| peer.reachable);
        let peers = peers.filter_map(|peer| Some((peer.addr.ip(), peer.redis.as_ref()?)));
        peers.chain(self.own_server().map(|redis| (self.node, redis)))
    }

    fn own_server(&self) -> Option<&RedisStatus> {
        (self.role != ReportedRole::Witness).then_some(&self.redis)
    }

    /// The Redis that accepts writes, if its node is known.
    pub fn master_server(&self) -> Option<&RedisStatus> {
        self.servers().find(|redis| redis.addr.is_some() && redis.addr == self.master)
    }
}

/// A node of a later version may use further words.
fn known<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let value = Option::<Value>::deserialize(deserializer)?;
    Ok(value.and_then(|value| serde_json::from_value(value).ok()))
}

/// The Redis of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisStatus {
    /// Its address for other nodes; `None` for a witness.
    #[serde(default)]
    pub addr: Option<SocketAddr>,
    /// It answers.
    pub up: bool,
    /// `None` while unknown.
    #[serde(default, deserialize_with = "known")]
    pub role: Option<ReportedRedisRole>,
    /// The state of its copy.
    #[serde(default, deserialize_with = "known")]
    pub state: Option<ReportedCopyState>,
    /// Its version.
    #[serde(default)]
    pub version: Option<String>,
    /// Its run id.
    pub run_id: Option<String>,
    /// Its replication id.
    pub replid: Option<String>,
    /// `master_repl_offset`, bytes.
    pub offset: u64,
    /// It receives data from outside of the hive: of a file, of another server, or of the first site.
    #[serde(default)]
    pub imports: bool,
    /// Number of keys in all databases.
    #[serde(default)]
    pub keys: u64,
    /// How often the data of the hive was replaced by a file or an import, up to this copy.
    #[serde(default)]
    pub restores: u64,
    /// Its replication link is up; always false for a master.
    pub link_up: bool,
    /// Bytes that it has not received yet; 0 for the master, `None` if unknown.
    pub lag_bytes: Option<u64>,
    /// Its copy is complete.
    pub complete: bool,
    /// Its copy is in sync: complete, and as far as the leader reported after the link came up.
    pub current: bool,
    /// Its memory; `None` if unknown, and for other nodes.
    #[serde(default)]
    pub memory: Option<MemoryStatus>,
}

string_enum! {
    /// The role of a Redis.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReportedRedisRole {
        /// It accepts writes.
        Master = "master",
        /// It has a master.
        Replica = "replica",
    }
}

string_enum! {
    /// The state of a copy.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReportedCopyState {
        /// Empty.
        Blank = "blank",
        /// Syncing.
        Coming = "coming",
        /// It has all data of one moment.
        Complete = "complete",
    }
}

/// The memory of a Redis in bytes; 0 if `INFO` does not contain a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryStatus {
    /// `used_memory`
    pub used: u64,
    /// `used_memory_rss`
    pub resident: u64,
    /// `maxmemory`; 0: no limit.
    pub max: u64,
    /// `total_system_memory`: the memory of the machine, even if the container has a lower limit.
    pub system: u64,
    /// `--redis-memory-limit`; 0 if not set.
    #[serde(default)]
    pub limit: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_with_values_of_a_later_version_is_read() {
        let known =
            RedisStatus { role: Some(ReportedRedisRole::Replica), ..RedisStatus::default() };
        let text = serde_json::to_string(&known).expect("JSON");
        assert_eq!(serde_json::from_str::<RedisStatus>(&text).ok(), Some(known));
        let later =
            text.replace("replica", "relay").replace("\"state\":null", "\"state\":\"frozen\"");
        let parsed: RedisStatus = serde_json::from_str(&later).expect("readable");
        assert_eq!(parsed, RedisStatus::default());
    }
}
