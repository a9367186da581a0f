//! The state of all parts of a node at one moment. The event loop collects it once for each
//! published status, so that the status, its problems and the metrics agree with each other.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_dataset::DatasetReport;
use hive_discovery::ServiceState;
use hive_election::{ElectionStatus, NodeId, RunId, StopObstacle};
use hive_proxy::ProxyCounters;
use hive_redis::LocalRedisStatus;
use hive_status::journal::Transition;
use hive_status::problem::Problem;

pub(super) struct NodeSnapshot {
    /// The election's state. Its `route` is the one that the proxies use, which can differ from the
    /// election's: a standby site, for example, refuses clients.
    pub view: ElectionStatus,
    /// Why this node and each reachable peer should not stop now.
    pub stop_obstacles: BTreeMap<NodeId, Vec<StopObstacle>>,
    pub redis: Arc<LocalRedisStatus>,
    /// Problems with passwords and certificates for Redis.
    pub access_problems: Vec<Problem>,
    pub write_counters: ProxyCounters,
    /// The counters of the read endpoint, and whether new clients are connected to the local Redis.
    pub reads: Option<(ProxyCounters, bool)>,
    pub dns: Vec<ServiceState>,
    pub transitions: Vec<Transition>,
    /// Addresses that answer but are not accepted as nodes, each with the reason.
    pub refused_peers: Vec<(IpAddr, String)>,
    pub refused_clients: Option<Problem>,
    /// Why the current content of the secret file is not used.
    pub secret_problem: Option<Problem>,
    /// The run id that the local Redis had when its copy was last in sync.
    pub synced_run_id: Option<RunId>,
    pub dataset: DatasetReport,
    /// With `--sync-replicas`: how long the newest marker took to be confirmed.
    pub confirm_latency: Option<Duration>,
    /// With `--sync-replicas`: how long replies have been waiting without any confirmation.
    pub unconfirmed_for: Option<Duration>,
}
