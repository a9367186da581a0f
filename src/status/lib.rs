//! The state of a node, as `/status` returns it and `redis-hive status` reads it.

pub mod admin;
pub mod history;
pub mod journal;
pub mod metrics;
pub mod names;
pub mod problem;
mod time;

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hive_election::string_enum;
pub use journal::Transition;
use names::{NodeDirectory, NodeNames};
pub use problem::Diagnosis;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
pub use time::{format_compact_utc, format_timestamp, parse_compact_utc, timestamp_now};

/// What one node knows at one moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The version of redis-hive.
    pub version: String,
    /// The node's clock at this moment, in the form of [`format_timestamp`].
    #[serde(default)]
    pub at: String,
    /// The address at which other nodes reach it.
    pub node: IpAddr,
    /// What people call it.
    #[serde(default)]
    pub names: NodeNames,
    /// The name of the hive.
    pub name: String,
    /// Identifies this start of the node: 16 hexadecimal digits, because JavaScript would round a
    /// number.
    pub incarnation: String,
    /// Its role.
    pub role: ReportedRole,
    /// The highest epoch that it knows.
    pub epoch: u64,
    /// When it last lost its leader, in milliseconds since the Unix epoch: its election timestamp.
    pub election_timestamp: u64,
    /// The leader that it follows, or itself.
    pub leader: Option<IpAddr>,
    /// The Redis that accepts writes.
    pub master: Option<SocketAddr>,
    /// `--priority`; 0 means standby.
    #[serde(default = "usual_priority")]
    pub priority: u32,
    /// Whether failovers are paused.
    pub paused: bool,
    /// When the pause ends by itself, by this node's clock; `None`: it does not.
    #[serde(default)]
    pub pause_ends: Option<String>,
    /// The current switchover, or why a stopping node has not ended yet; otherwise empty.
    #[serde(default)]
    pub change: String,
    /// `--quorum`; 1 means none.
    #[serde(default = "no_quorum")]
    pub quorum: u32,
    /// Remaining time of the lease in milliseconds; `None` without `--quorum` or without a lease.
    #[serde(default)]
    pub lease_ms: Option<u64>,
    /// The members; `None` without `--members`.
    #[serde(default)]
    pub members: Option<MembersStatus>,
    /// The copies of a write; `None` without `--sync-replicas`.
    #[serde(default)]
    pub sync: Option<SyncReplicasStatus>,
    /// How its proxy handles clients.
    pub route: RouteKind,
    /// The local Redis.
    pub redis: RedisStatus,
    /// The other nodes that it knows.
    pub peers: Vec<PeerStatus>,
    /// Its proxy.
    pub proxy: ProxyStatus,
    /// The DNS answers; `None` without `--service`.
    pub dns: Option<DnsStatus>,
    /// The problems as sentences, most serious first; empty if there are none.
    pub problems: Vec<String>,
    /// The same problems with details for programs and people.
    #[serde(default)]
    pub diagnosis: Vec<Diagnosis>,
    /// The problems that this node reports to the others, as fixed words.
    #[serde(default)]
    pub troubles: Vec<String>,
    /// The backups of this node; `None` without `--backup-dir`.
    #[serde(default)]
    pub backup: Option<BackupStatus>,
    /// What this node has for an empty hive; `None` without `--restore-from`.
    #[serde(default)]
    pub restore_from: Option<RestoreFromStatus>,
    /// The site that this hive copies; `None` if it is promoted, or no standby site.
    #[serde(default)]
    pub standby: Option<StandbyStatus>,
    /// The latest transitions, newest last. `/transitions` has more of them, with more details.
    pub transitions: Vec<Transition>,
    /// What `/readyz` depends on.
    pub readiness: Readiness,
}

impl Status {
    /// The names of this node and of the others.
    pub fn directory(&self) -> NodeDirectory<'_> {
        let peers = self.peers.iter().map(|peer| (peer.addr.ip(), &peer.names));
        NodeDirectory::new(peers.chain([(self.node, &self.names)]))
    }
}

/// The value for nodes of versions without this field.
fn no_quorum() -> u32 {
    1
}

fn yes() -> bool {
    true
}

fn usual_priority() -> u32 {
    100
}

string_enum! {
    /// The role of a node.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReportedRole {
        /// It does not know enough yet to take part.
        Starting = "starting",
        /// It has a leader.
        Follower = "follower",
        /// It has no leader.
        Candidate = "candidate",
        /// It is the leader.
        Leader = "leader",
        /// It is stopping.
        Draining = "draining",
        /// It votes, but has no Redis.
        Witness = "witness",
    }
}

/// The nodes that count for the quorum by their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersStatus {
    /// The name of this node.
    pub name: String,
    /// `--members`
    pub listed: Vec<String>,
    /// The number of nodes in reach that count, this one included.
    pub counted: usize,
    /// Every node in reach has a list. Until then addresses count.
    pub in_force: bool,
}

/// The copies of a write besides the master's (`--sync-replicas`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReplicasStatus {
    /// `--sync-replicas`
    pub replicas: u32,
    /// The number of copies that a reply to a write waits for now.
    pub needed: u32,
    /// The number of copies that confirm writes now.
    pub confirming: u32,
    /// No election can forget a write that was acknowledged.
    pub in_force: bool,
    /// How long the newest confirmation took; `None` before the first.
    pub confirm_us: Option<u64>,
    /// `--sync-reads`
    #[serde(default)]
    pub reads: bool,
    /// The last time in which too few copies confirmed writes.
    #[serde(default)]
    pub last_wait: Option<SyncWait>,
}

/// A time in which clients got no replies to writes, or errors, because too few copies confirmed them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncWait {
    /// When it began.
    pub since: String,
    /// When it ended; `None`: it lasts.
    pub until: Option<String>,
    /// The cause, in words.
    pub why: String,
}

string_enum! {
    /// How a proxy handles clients.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum RouteKind {
        /// They wait until a master is known.
        Hold = "hold",
        /// They are connected to the master.
        Forward = "forward",
        /// They receive an error.
        Refuse = "refuse",
    }
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// Its IP and peer port.
    pub addr: SocketAddr,
    /// What people call it; empty if its version does not report that.
    #[serde(default)]
    pub names: NodeNames,
    /// The role that it reported; `None` if it was never heard.
    pub role: Option<ReportedRole>,
    /// The highest epoch that it knows.
    pub epoch: Option<u64>,
    /// Milliseconds since its last message.
    pub last_heard_ms: Option<u64>,
    /// The offset of its copy, bytes.
    pub offset: Option<u64>,
    /// Its version of redis-hive; `None` if it does not report one.
    #[serde(default)]
    pub version: Option<String>,
    /// How far its clock is ahead of this node's, in milliseconds; `None` if it does not report the
    /// time.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
    /// Both nodes hear each other.
    #[serde(default)]
    pub reachable: bool,
    /// DNS or `--peer` contains its address. A node without that is not reported as missing.
    #[serde(default = "yes")]
    pub listed: bool,
    /// `--priority`; 0 means standby.
    #[serde(default = "usual_priority")]
    pub priority: u32,
    /// The problems that it reports, as fixed words. Empty if its version does not report any.
    #[serde(default)]
    pub troubles: Vec<String>,
    /// What it reports about its backups, as fixed words.
    #[serde(default)]
    pub backups: Vec<String>,
    /// Its Redis, as it last reported it; `None` for a witness, and before its first report. While the node is not
    /// reachable, the Redis counts as neither up nor in sync.
    #[serde(default)]
    pub redis: Option<RedisStatus>,
}

string_enum! {
    /// Whether another node answers. The web page uses the same rules.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Reachability {
        /// It answers, or was never heard.
        Reachable = "reachable",
        /// It should answer, but does not.
        Silent = "silent",
        /// It announced that it stops, or its pod was replaced.
        Stopped = "stopped",
    }
}

impl PeerStatus {
    /// Whether it answers.
    pub fn reachability(&self) -> Reachability {
        match self.last_heard_ms.is_some() && !self.reachable {
            false => Reachability::Reachable,
            true if self.role == Some(ReportedRole::Draining) || !self.listed => {
                Reachability::Stopped
            }
            true => Reachability::Silent,
        }
    }
}

/// The backups that a node finds in its `--backup-dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// It receives a copy now, for a file or for a client.
    pub running: bool,
    /// The name of the newest backup; `None`: there is none.
    pub file: Option<String>,
    /// Seconds since the newest backup was begun.
    pub age_seconds: Option<u64>,
    /// The length of the newest backup.
    pub bytes: Option<u64>,
}

/// What a node of a standby site has of the first site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The address of the first site.
    pub of: String,
    /// Whether this node copies it. One node of the hive does.
    pub copies: bool,
    /// Bytes of writes that this node lacks; `None` until its copy is complete, and while the first site is away.
    pub lag_bytes: Option<u64>,
}

/// The newest usable backup in `--restore-from`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreFromStatus {
    /// The node has read the directory.
    pub known: bool,
    /// When it was begun, in seconds since the Unix epoch; `None`: there is none.
    pub at: Option<u64>,
    /// The hives that have backups there, if this one has none.
    #[serde(default)]
    pub others: Vec<String>,
    /// How often the Redis of this node could not load it.
    #[serde(default)]
    pub tries: u32,
    /// The file that could not be loaded, and why; empty if that did not happen.
    #[serde(default)]
    pub failure: String,
}

/// The proxy of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyStatus {
    /// Connected clients of the write endpoint.
    pub clients: u64,
    /// Clients of both endpoints that wait for a master.
    pub held: u64,
    /// Client connections that were moved to a new master since the start.
    pub migrated: u64,
    /// Answered requests of both endpoints since the start.
    #[serde(default)]
    pub requests: u64,
    /// Bytes from clients of both endpoints to Redis since the start.
    #[serde(default)]
    pub bytes_up: u64,
    /// Bytes from Redis to clients of both endpoints since the start.
    #[serde(default)]
    pub bytes_down: u64,
    /// The read endpoint; `None` without one.
    #[serde(default)]
    pub read: Option<ReadEndpointStatus>,
}

/// The read endpoint of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadEndpointStatus {
    /// Its connected clients.
    pub clients: u64,
    /// New clients are connected to the local Redis, not to the master of another node.
    pub local: bool,
}

/// The DNS answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsStatus {
    /// The result for all services together: `complete`, `partly` or `failed`; `pending` before the
    /// first answer.
    pub outcome: String,
    /// Milliseconds since that answer.
    pub age_ms: u64,
    /// The addresses in that answer.
    pub addresses: Vec<IpAddr>,
}

/// What `/readyz` depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// How long there has been no route to a live master, in milliseconds: 0 if there is one,
    /// `None` if there was none since the start.
    pub routeless_ms: Option<u64>,
    /// The local Redis was in sync at least once since its start. Always true for a master and a
    /// witness.
    pub was_current: bool,
    /// This node is stopping.
    pub draining: bool,
    /// Other nodes can use the local Redis, or no node has a better one.
    #[serde(default = "yes")]
    pub usable: bool,
}

// MERGED from src/status/servers.rs: The Redis servers in a status.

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

// MERGED from src/status/ready.rs: Decides whether a pod may receive traffic: pure functions over [`Status`].

/// How long a pod stays ready without a route. An election is no reason to remove pods from a
/// Service.
const MAX_ROUTELESS_MS: u64 = 30_000;

/// `/readyz`: whether a Service may send clients of the write endpoint to this pod.
///
/// # Errors
///
/// The reason why not, as a sentence.
pub fn check_ready(readiness: &Readiness) -> Result<(), String> {
    let Some(routeless_ms) = readiness.routeless_ms else {
        return Err("no master is known yet".to_owned());
    };
    if readiness.draining && routeless_ms > 0 {
        return Err("stopping, and no master is known".to_owned());
    }
    if routeless_ms >= MAX_ROUTELESS_MS {
        return Err(format!("no route to a live master for {} s", routeless_ms / 1000));
    }
    if !readiness.was_current {
        return Err("the local Redis has not been current since it started".to_owned());
    }
    if !readiness.usable {
        return Err(
            "no other node can use the local Redis: `redis-hive status` says why".to_owned()
        );
    }
    Ok(())
}

/// Whether the local Redis is in sync, and at most this many bytes behind.
///
/// # Errors
///
/// The reason why not, as a sentence.
pub fn check_ready_to_read(status: &Status, max_lag_bytes: Option<u64>) -> Result<(), String> {
    let redis = &status.redis;
    if !redis.up {
        return Err("the local Redis does not answer".to_owned());
    }
    if !redis.complete {
        return Err("the local Redis has no complete copy".to_owned());
    }
    if !redis.current {
        return Err("the local Redis is not in sync".to_owned());
    }
    match (max_lag_bytes, redis.lag_bytes) {
        (None, _) => Ok(()),
        (Some(_), None) => Err("the lag of the local Redis is unknown".to_owned()),
        (Some(max), Some(lag)) if lag > max => {
            Err(format!("the local Redis is {lag} bytes behind, allowed are {max}"))
        }
        (Some(_), Some(_)) => Ok(()),
    }
}

// MERGED from src/status/pulse.rs: Whether the control loop of the node is alive.

/// The control loop counts as hung after this time without a sign of life.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The sign of life of the control loop.
#[derive(Debug)]
pub struct Liveness {
    created_at: Instant,
    /// Milliseconds after `origin`.
    last_turn_ms: AtomicU64,
}

impl Default for Liveness {
    fn default() -> Liveness {
        Liveness { created_at: Instant::now(), last_turn_ms: AtomicU64::new(0) }
    }
}

impl Liveness {
    /// The control loop has completed a turn.
    pub fn record_turn(&self) {
        let now = u64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_turn_ms.store(now, Ordering::Relaxed);
    }

    /// Time since the last sign of life, or since the creation.
    pub fn age(&self) -> Duration {
        let last = Duration::from_millis(self.last_turn_ms.load(Ordering::Relaxed));
        self.created_at.elapsed().saturating_sub(last)
    }

    /// Whether the control loop is alive; otherwise a sentence that says why not.
    pub fn check(&self) -> Result<(), String> {
        let age = self.age();
        if age < LIVENESS_TIMEOUT {
            return Ok(());
        }
        Err(format!("the control loop has not turned for {} s", age.as_secs()))
    }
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

    fn is_ready(routeless_ms: Option<u64>, was_in_sync: bool, draining: bool) -> bool {
        check_ready(&Readiness { routeless_ms, was_current: was_in_sync, draining, usable: true })
            .is_ok()
    }

    #[test]
    fn a_redis_for_its_own_pod_alone_is_not_ready() {
        let readiness =
            Readiness { routeless_ms: Some(0), was_current: true, draining: false, usable: false };
        assert!(
            check_ready(&readiness).is_err_and(|reason| reason.contains("no other node can use"))
        );
    }

    #[test]
    fn ready_needs_a_route_and_a_copy_that_was_in_sync() {
        assert!(is_ready(Some(0), true, false));
        assert!(!is_ready(Some(0), false, false), "never current");
        assert!(!is_ready(None, true, false), "never a route");
    }

    #[test]
    fn an_election_does_not_make_a_pod_unready() {
        assert!(is_ready(Some(29_999), true, false));
        assert!(!is_ready(Some(30_000), true, false));
    }

    #[test]
    fn a_stopping_hive_is_ready_as_long_as_it_has_a_route() {
        assert!(is_ready(Some(0), true, true));
        assert!(!is_ready(Some(1), true, true));
    }
}
