//! What this crate takes from the flags of a node, and the names of its connections to Redis.

use std::path::PathBuf;
use std::time::Duration;

use crate::client::{Connector, Endpoint, RedisAccess};
use crate::rdb::Rescue;

/// The start of the client name of every connection of a node. Only the main connection of a node
/// to its own Redis is named with just this prefix and the node's name. Other nodes look for that
/// name in `CLIENT LIST` to find out whether the sidecar is alive.
pub const CLIENT_NAME_PREFIX: &str = "redis-hive-";
/// The client name of the connections of `redis-hive check`.
pub const CHECK_CLIENT_NAME: &str = "redis-hive-check";

/// How a node reaches and polls Redis servers.
#[derive(Clone, Debug)]
pub struct RedisSettings {
    /// The local Redis. A witness has none.
    pub local: Option<Endpoint>,
    /// Credentials and TLS for all Redis servers of the hive.
    pub access: RedisAccess,
    /// `--users-file`: the users of the local Redis.
    pub users_file: Option<std::path::PathBuf>,
    /// `--redis-timeout`. A warning is reported if Redis can stay silent for longer while it runs a
    /// script.
    pub redis_timeout: Duration,
    /// `--election-timeout`, which is also the time limit of a probe.
    pub election_timeout: Duration,
    /// `--heartbeat`: the interval at which the local Redis is polled.
    pub heartbeat: Duration,
    /// A part of the name in `CLIENT SETNAME`, so it must not contain spaces.
    pub node_name: String,
    /// Where data is saved before it is discarded. With `None`, the data is not saved.
    pub rescue: Option<Rescue>,
    /// Whether `--sync-replicas` is given. Only then does the node subscribe to markers.
    pub sync_replicas: bool,
    /// `--data-dir` with `--persistence aof`.
    pub data_dir: Option<PathBuf>,
}

impl RedisSettings {
    /// A connector whose connections are named `redis-hive-<purpose><node name>`. A `purpose` that
    /// is not empty ends with a hyphen.
    pub fn connector(&self, endpoint: Endpoint, purpose: &str) -> Connector {
        Connector {
            endpoint,
            access: self.access.clone(),
            server: None,
            client_name: format!("{CLIENT_NAME_PREFIX}{purpose}{}", self.node_name),
        }
    }
}
