//! What the command line passes to this crate.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hive_discovery::DiscoverySettings;
use hive_redis::client::{AccessSettings, Connector, Endpoint, RedisAccess};
use hive_secrets::{SecretSource, read_small_file};
use hive_status::advice::Installation;

use crate::identity::{ClusterName, Shard};

/// Every report holds the table of all nodes, so the cost of a turn grows with this number.
pub const MAX_SHARDS: Shard = 64;

/// How to find the nodes of a cluster, and to log in there. It is the same on all nodes.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    pub name: ClusterName,
    pub discovery: DiscoverySettings,
    pub peers: Vec<IpAddr>,
    pub http_port: u16,
    /// The port on which an open Redis serves clients and replicas.
    pub redis_port: u16,
    pub access: AccessSettings,
    pub secrets: SecretSource,
}

impl ClusterSettings {
    /// Reads the passwords and certificates as their files have them now.
    pub(crate) fn read_access(&self) -> Result<RedisAccess, String> {
        RedisAccess::open(self.access.clone()).map_err(|errors| {
            let errors = errors.iter().map(|error| format!("{}: {}", error.flag, error.problem));
            errors.collect::<Vec<_>>().join("; ")
        })
    }
}

pub(crate) fn connector(addr: SocketAddr, access: &RedisAccess) -> Connector {
    Connector {
        endpoint: Endpoint { host: addr.ip().to_string(), port: addr.port() },
        access: access.clone(),
        server: None,
        client_name: "redis-hive-cluster".to_owned(),
    }
}

/// The settings of one sidecar.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    pub cluster: ClusterSettings,
    pub installation: Installation,
    pub member: String,
    /// Empty if the machine is not known.
    pub machine: String,
    pub advertise: IpAddr,
    /// The name under which clients reach this node.
    pub hostname: Option<String>,
    /// How long DNS may keep the previous address of that name.
    pub hostname_ttl: Duration,
    pub bind: IpAddr,
    pub redis_ip: IpAddr,
    /// The port on which the local Redis listens while it is closed.
    pub side_port: u16,
    /// The directory of the local Redis, as this process sees it.
    pub data_dir: PathBuf,
    pub users_file: Option<PathBuf>,
    pub shard: Shard,
    pub nodes_per_shard: usize,
    /// The wanted number of shards at the start.
    pub shards: Shard,
    /// The file from which that number is read again.
    pub shards_file: Option<PathBuf>,
    pub last_copy_timeout: Duration,
}

/// Reads `--shards-file`.
///
/// # Errors
///
/// The file cannot be read, or holds anything but one number in range.
pub fn read_shards_file(path: &Path) -> Result<Shard, String> {
    let bytes = read_small_file(path, 64).map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&bytes);
    let number = text.trim_start_matches('\u{feff}').trim().parse().ok();
    number
        .filter(|shards| (1..=MAX_SHARDS).contains(shards))
        .ok_or_else(|| format!("{} must hold one number from 1 to {MAX_SHARDS}", path.display()))
}
