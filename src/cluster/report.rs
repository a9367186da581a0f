//! What a sidecar tells the others about its node. During a rollout, sidecars of two versions read
//! each other's reports as JSON, so a new field needs a default.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

pub use hive_redis::ShardRecord;
use hive_status::data_set::DataSetStatus;
use hive_status::problem::{Code, Problem};
use serde::{Deserialize, Serialize};

use crate::identity::Shard;
use crate::master_change::MasterChange;
use crate::table::{Node, Table};

/// The version of the reports and rules. Nodes of version 0 keep no record, and a replica of version 1
/// never takes over from the disk of its master.
pub const REPORT_VERSION: u32 = 2;
/// A master pings its replicas every second, and Redis rounds the time to whole seconds. A replica
/// that has heard nothing for longer than this misses writes, unless its master is dead.
pub(crate) const MAX_SILENCE_IN_SYNC: u64 = 2;
/// `cluster-replica-validity-factor`. Redis holds no election for a replica that has not heard from
/// its master for this many node timeouts and one more. That leaves time for a second vote, which
/// follows four node timeouts after a split one.
pub const VALIDITY_FACTOR: u32 = 5;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    #[serde(default)]
    pub version: u32,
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
    /// For people: the problems that no rule waits for, such as a file that cannot be used.
    pub warning: Option<String>,
    /// For people: what is worth knowing, and is no problem now.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The texts of `waiting`, `warning` and `notes`, each with its code. Sidecars up to 0.3.0 neither
    /// send nor read this.
    #[serde(default)]
    pub problems: Vec<ReportedProblem>,
    /// For people: the sidecar has only just begun to wait, or to want this number of shards.
    #[serde(default)]
    pub has_just_changed: bool,
    /// When and why the master of the shard last changed.
    #[serde(default)]
    pub master_change: Option<MasterChange>,
    /// How the data of the shard began, and what it has lost.
    #[serde(default)]
    pub data_set: DataSetStatus,
    /// For people: `--redis-tls`. `None` up to version 0.4.0.
    #[serde(default)]
    pub has_tls: Option<bool>,
}

/// The code is a string, so that a code of a newer sidecar does not make its report unreadable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedProblem {
    pub code: String,
    pub text: String,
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
    /// The ID of the stream to which the offset belongs.
    #[serde(default)]
    pub replid: Option<String>,
    /// The offset that this master had reached as a replica. `None` up to version 0.4.0.
    #[serde(default)]
    pub promotion_offset: Option<u64>,
    /// The highest epoch that this node knows. Each vote raises it.
    #[serde(default)]
    pub current_epoch: u64,
    /// The address from which this replica tries to copy.
    #[serde(default)]
    pub master_ip: Option<IpAddr>,
    /// Whether the offset of this replica shows that it has the recent writes of its master.
    #[serde(default)]
    pub caught_up: Option<bool>,
    /// How recent the copy is, as its own node has noted it: on its volume, or else in the sidecar.
    #[serde(default)]
    pub record: Option<ShardRecord>,
    /// This Redis has only what it has loaded from an AOF with `everysec`, and that AOF ends within
    /// seconds after the record. So a replica that has reached the record lacks next to nothing, and
    /// may have writes that a power cut has taken from this disk.
    #[serde(default)]
    pub ends_at_record: bool,
    /// That AOF has been kept under `rescued/`, so such a replica may replace it.
    #[serde(default)]
    pub is_rescued: bool,
    /// Why this copy must not become the master: its volume may have more than Redis has loaded.
    #[serde(default)]
    pub withheld: Option<String>,
    /// Why this Redis refuses writes as a master.
    #[serde(default)]
    pub refusal: Option<Refusal>,
    /// `cluster-replica-no-failover` is off.
    pub electable: bool,
    /// A command waits in this replica that forbids its election if the sidecar falls silent.
    #[serde(default)]
    pub has_timer: bool,
    /// After a full sync the volume has the old data until the AOF is rewritten.
    pub rewriting_aof: bool,
    /// This replica has discarded its keys for a full sync that has failed. Its volume still has
    /// them, until it becomes a master and rewrites the AOF.
    #[serde(default)]
    pub is_flushed: bool,
    /// `None` without a volume.
    #[serde(default)]
    pub fsync: Option<Fsync>,
    /// Seconds since the slowest connected replica acknowledged.
    pub replica_lag: u64,
    /// The addresses of the replicas that have just acknowledged. `None` up to version 0.3.0.
    #[serde(default)]
    pub acknowledging: Option<Vec<IpAddr>>,
    /// The offset when the slots of this node last changed.
    pub slots_offset: u64,
    /// `None` if the server cannot move slots atomically.
    pub migration_starter: Option<MigrationSide>,
    pub migrating: bool,
    /// The shards that may send slots to this Valkey.
    pub admitted: Vec<Shard>,
    /// The batches that this sidecar has started.
    #[serde(default)]
    pub batches: u64,
    /// Why the last of them has failed.
    #[serde(default)]
    pub batch_error: Option<String>,
    /// The memory that the keys need.
    #[serde(default)]
    pub data_bytes: u64,
    /// The memory that is left for more keys; `None` if Redis has no limit, or evicts keys.
    #[serde(default)]
    pub free_bytes: Option<u64>,
    /// `None` if they are not known.
    #[serde(default)]
    pub libraries: Option<Libraries>,
    /// `None` without `--announce-hostname`.
    #[serde(default)]
    pub redirects: Option<Redirects>,
    /// DNS may still answer the name of this node with the address of its predecessor.
    #[serde(default)]
    pub dns_may_be_stale: bool,
}

/// The setting `appendfsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fsync {
    Everysec,
    Always,
    /// The sidecar has replaced `everysec` until the shard has received its slots.
    AlwaysInResize,
}

/// What a Redis calls the nodes in its redirects: `cluster-preferred-endpoint-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Redirects {
    Addresses,
    Names,
}

/// The name of each library of functions, with a hash of its code.
pub type Libraries = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    Disk,
    Memory,
    Replicas,
}

impl Refusal {
    pub fn problem(self) -> Problem {
        let code = match self {
            Refusal::Disk => Code::ClusterDiskFails,
            Refusal::Memory => Code::MemoryFull,
            Refusal::Replicas => Code::ClusterNoReplicas,
        };
        Problem::new(code, &[])
    }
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
    /// Adds why the sidecar waits: the result of `Wait::problem`, or the cause behind that.
    pub fn add_wait(&mut self, problem: &Problem) {
        self.waiting = Some(self.add_code(problem));
    }

    /// Adds a problem that no rule waits for.
    pub fn add_problem(&mut self, problem: &Problem) {
        let earlier = self.warning.take().map_or(String::new(), |it| it + "; ");
        self.warning = Some(earlier + self.add_code(problem).as_str());
    }

    /// Adds a risk or a past loss, which leaves the cluster healthy.
    pub fn add_note(&mut self, problem: &Problem) {
        let text = self.add_code(problem);
        self.notes.push(text);
    }

    fn add_code(&mut self, problem: &Problem) -> String {
        debug_assert!(problem.code.occurs_in_cluster(), "{problem:?} is not listed for a cluster");
        let code = problem.code.entry().id.to_owned();
        self.problems.push(ReportedProblem { code, text: problem.to_string() });
        problem.to_string()
    }

    /// The code and the text of each problem and note, from a sidecar of any version.
    pub fn coded_texts(&self) -> Vec<(Code, &String)> {
        if self.problems.is_empty() {
            let texts = self.waiting.iter().chain(&self.warning).chain(&self.notes);
            return texts.map(|text| (Code::ClusterOtherVersion, text)).collect();
        }
        let code = |id: &str| {
            let entry = Code::entries().iter().find(|entry| entry.id == id);
            entry.map_or(Code::ClusterOtherVersion, |entry| entry.code)
        };
        self.problems.iter().map(|problem| (code(&problem.code), &problem.text)).collect()
    }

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
        let is_resolvable = |it: &Server| it.is_master() || !it.dns_may_be_stale;
        !self.stopping
            && self
                .server()
                .is_some_and(|it| it.cluster_ok && it.is_in_service() && is_resolvable(it))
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

    /// Whether a write to a slot of this node succeeds.
    pub fn takes_writes(&self) -> bool {
        self.open && self.cluster_ok && self.refusal.is_none()
    }

    /// Whether this master has contact with a node, over the bus or as its replica. A replica at an
    /// address that the table does not explain could be any node.
    pub fn hears(&self, node: &Node) -> bool {
        let address = |it: &Node| it.ip.filter(|_| !it.is_suspected());
        let is_explained = |ip: &IpAddr| self.table.nodes().any(|it| address(it) == Some(*ip));
        address(node).is_some()
            || !self.acknowledging.as_ref().is_some_and(|all| all.iter().all(is_explained))
    }

    /// Whether this master serves with a majority, and without that node.
    pub fn serves_without(&self, node: &Node) -> bool {
        self.open && self.cluster_ok && self.table.myself.has_slots() && !self.hears(node)
    }

    /// Whether the record of this master lists that node as absent. A master without slots records
    /// nothing, so it could never take the node off the list.
    pub fn has_excluded(&self, node: &Node) -> bool {
        let lists_it = |record: &ShardRecord| record.absent.contains(&node.id.to_string());
        self.table.myself.has_slots() && self.record.as_ref().is_some_and(lists_it)
    }

    /// Whether this replica has the stream of its master up to this offset.
    pub fn has_reached(&self, replid: Option<&str>, offset: u64) -> bool {
        // A report of version 0 has no ID of its stream.
        let has_stream = replid.map_or(self.is_in_sync(), |it| self.replid.as_deref() == Some(it));
        has_stream && self.offset >= offset
    }

    /// The time since this replica heard from its master.
    pub fn silence(&self) -> Option<Duration> {
        match self.link {
            Link::Never => None,
            Link::Up(seconds) | Link::Down(seconds) => Some(Duration::from_secs(seconds)),
        }
    }

    /// How long a replica stays current after its last contact with its master.
    pub fn max_replica_age(&self) -> Duration {
        self.node_timeout.saturating_mul(VALIDITY_FACTOR + 1)
    }

    /// Whether this copy may become the master without a comparison with the other copies.
    pub fn is_current(&self) -> bool {
        let by_rules_of_version_0 = || {
            let is_recent = self.silence().is_some_and(|it| it <= self.max_replica_age());
            self.is_in_sync() || (self.electable && is_recent)
        };
        self.open && (self.is_master() || self.caught_up.unwrap_or_else(by_rules_of_version_0))
    }
}
