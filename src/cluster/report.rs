//! What a sidecar tells the others about its node. During a rollout, sidecars of two versions read
//! each other's reports as JSON, so a new field needs a default.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::Shard;
use crate::table::Table;

/// A master pings its replicas every second, and Redis rounds the time to whole seconds. A replica
/// that has heard nothing for longer than this misses writes, unless its master is dead.
const MAX_SILENCE_IN_SYNC: u64 = 2;
/// `cluster-replica-validity-factor`. Redis holds no election for a replica that has not heard from
/// its master for this many node timeouts and one more. That leaves time for a second vote, which
/// follows four node timeouts after a split one.
pub const VALIDITY_FACTOR: u32 = 5;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub cluster: String,
    pub member: String,
    pub ip: IpAddr,
    pub machine: String,
    pub shard: Shard,
    /// The number of shards that this node wants.
    pub shards: Shard,
    pub stopping: bool,
    pub redis: RedisState,
    /// For people: why the sidecar waited in its last turn.
    pub waiting: Option<String>,
    /// For people: a Redis that needs no login, or a file that the sidecar cannot use.
    pub warning: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RedisState {
    /// Both ports refuse connections, which proves that the process has ended.
    Gone,
    /// There is no answer, which proves nothing.
    Silent,
    /// Redis answers, but the sidecar must not control it, for this reason.
    Unusable(String),
    Loading {
        open: bool,
    },
    Running(Box<Server>),
}

/// A Redis that has loaded its data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Server {
    /// Redis listens on the port that clients and replicas know. It starts closed, so that no
    /// replica copies a master that has returned empty.
    pub open: bool,
    pub table: Table,
    pub cluster_ok: bool,
    pub node_timeout: Duration,
    pub keys: u64,
    pub offset: u64,
    pub link: Link,
    /// `cluster-replica-no-failover` is off.
    pub electable: bool,
    pub rewriting_aof: bool,
    /// Seconds since the slowest connected replica acknowledged.
    pub replica_lag: u64,
    /// The offset when the slots of this node last changed.
    pub slots_offset: u64,
    /// `None` if the server cannot move slots atomically.
    pub migration_starter: Option<MigrationSide>,
    pub migrating: bool,
    /// The shards that may send slots to this Valkey. Only read during a resize.
    pub admitted: Vec<Shard>,
}

/// The link of a replica to its master, with the seconds since it heard from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Link {
    /// This is a master, or it has not synced since it became a replica.
    Never,
    Up(u64),
    Down(u64),
}

/// Valkey starts a migration at its source, and Redis at its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationSide {
    Source,
    Target,
}

impl Report {
    pub fn server(&self) -> Option<&Server> {
        match &self.redis {
            RedisState::Running(server) => Some(server),
            _ => None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.redis == RedisState::Loading { open: true } || self.server().is_some_and(|it| it.open)
    }

    /// Whether the report shows what has become of the node's Redis.
    pub fn is_conclusive(&self) -> bool {
        !matches!(self.redis, RedisState::Silent | RedisState::Unusable(_))
    }

    /// Whether Kubernetes may send clients here, and go on with a rollout.
    pub fn is_ready(&self) -> bool {
        !self.stopping && self.server().is_some_and(|it| it.cluster_ok && it.is_in_service())
    }
}

impl Server {
    pub fn is_master(&self) -> bool {
        self.table.myself.is_master()
    }

    pub fn is_linked(&self) -> bool {
        matches!(self.link, Link::Up(_))
    }

    pub fn is_in_sync(&self) -> bool {
        matches!(self.link, Link::Up(..=MAX_SILENCE_IN_SYNC))
    }

    /// Whether this is an open master, or an open replica that is linked to one.
    pub fn is_in_service(&self) -> bool {
        self.open && (self.is_master() || self.is_linked())
    }

    /// Whether this copy may become the master without a comparison with the other copies.
    ///
    /// A replica that was once too old stays so until it has synced, because `electable` stays off.
    /// Redis alone would count the time anew when it closes a link that has been silent.
    pub fn is_current(&self) -> bool {
        let max_silence = self.node_timeout.saturating_mul(VALIDITY_FACTOR + 1);
        let is_recent = match self.link {
            Link::Never => false,
            Link::Up(silence) | Link::Down(silence) => Duration::from_secs(silence) <= max_silence,
        };
        self.open && (self.is_master() || self.is_in_sync() || (self.electable && is_recent))
    }

    /// Whether a master that was alive at most `report_life` ago has writes that this replica lacks.
    /// The silence must be longer than that, or the master may have died after its last report.
    pub fn is_cut_off(&self, report_life: Duration) -> bool {
        let max_silence = MAX_SILENCE_IN_SYNC.max(report_life.as_secs() + 1);
        !matches!(self.link, Link::Up(silence) | Link::Down(silence) if silence <= max_silence)
    }
}
