//! What a node reports about itself, and what operators ask of it. Nothing here does I/O.
//!
//! This file holds [`Status`], the JSON of `/status`, and the checks behind `/readyz` and `/livez`.
//! The modules hold the problems, the journal, the metrics, the history of the charts, and
//! operators' requests. Field names and values are released: `docs/reference/json.md` describes
//! them.

pub mod admin;
pub mod advice;
mod awaited_disks;
pub mod chart_history;
mod cluster_problems;
pub mod data_set;
pub mod hive_problems;
pub mod journal;
pub mod metrics;
pub mod node_names;
pub mod problem;
mod problem_table;
mod stored_copies;
mod time;

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use awaited_disks::STILL_LOADING;
use data_set::{DataSetStatus, RestoreStatus};
use hive_election_api::string_enum;
pub use journal::{Transition, TransitionKind};
use node_names::{NodeDirectory, NodeNames};
pub use problem::Diagnosis;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
pub use time::{
    format_compact_utc, format_minute, format_timestamp, parse_compact_utc, timestamp_now,
};
use tokio::time::Instant;

/// How long a pod stays ready without a route to a master. An election is no reason to remove pods
/// from a Service.
const MAX_ROUTELESS_MS: u64 = 30_000;
/// The event loop counts as hung if it has not completed a turn for this long.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// What one node knows at one moment: the JSON of `/status`.
///
/// Nodes and commands of other versions read it, so a field that was added later has a default.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The version of redis-hive.
    pub version: String,
    /// The node's clock at this moment, in the form of [`format_timestamp`].
    #[serde(default)]
    pub at: String,
    /// The address at which other nodes reach this node.
    pub node: IpAddr,
    #[serde(default)]
    pub names: NodeNames,
    /// The name of the hive.
    pub name: String,
    /// Identifies this start of the sidecar. It is 16 hexadecimal digits, because JavaScript would
    /// round a 64-bit number.
    pub incarnation: String,
    pub role: ReportedRole,
    /// The highest epoch that this node knows.
    pub epoch: u64,
    /// When this node last lost its leader, in milliseconds since the Unix epoch. The election uses
    /// it to break ties between equal copies.
    pub election_timestamp: u64,
    /// The leader that this node follows, or its own address if it leads.
    pub leader: Option<IpAddr>,
    /// The Redis that accepts writes.
    pub master: Option<SocketAddr>,
    /// `--priority`; 0 marks a low-priority node.
    #[serde(default = "default_priority")]
    pub priority: u32,
    /// Whether failovers are paused.
    pub paused: bool,
    /// When the pause ends by itself, by this node's clock; `None` if it lasts until `resume`.
    #[serde(default)]
    pub pause_ends: Option<String>,
    /// A sentence about the running switchover, or about why a stopping node has not ended yet;
    /// otherwise empty.
    #[serde(default)]
    pub change: String,
    /// `--quorum`; 1 means that no quorum is required.
    #[serde(default = "default_quorum")]
    pub quorum: u32,
    /// The remaining time of the leader's lease; `None` without `--quorum` or without a lease.
    #[serde(default)]
    pub lease_ms: Option<u64>,
    /// `None` without `--members`.
    #[serde(default)]
    pub members: Option<MembersStatus>,
    /// `None` without `--sync-replicas`.
    #[serde(default)]
    pub sync: Option<SyncReplicasStatus>,
    /// The result of [`Status::find_mode`], for the web page; `None` from an older version too.
    #[serde(default, deserialize_with = "unknown_as_none")]
    pub mode: Option<Mode>,
    pub route: RouteKind,
    /// The current period in which clients of this node cannot write. Otherwise the latest one that
    /// lasted a second or longer.
    #[serde(default)]
    pub last_outage: Option<Outage>,
    /// Whether this node may stop now; `None` from an older version.
    #[serde(default)]
    pub stop: Option<StopAdvice>,
    /// How many replicas the hive should have, including those of missing nodes.
    #[serde(default)]
    pub expected_replicas: usize,
    #[serde(default)]
    pub data_set: DataSetStatus,
    /// `None` without `--expected-backup`.
    #[serde(default)]
    pub restore: Option<RestoreStatus>,
    /// The local Redis.
    pub redis: RedisStatus,
    /// The other nodes that this node knows.
    pub peers: Vec<PeerStatus>,
    /// The members that have no address now, with their last known names.
    #[serde(default)]
    pub missing: Vec<NodeNames>,
    pub proxy: ProxyStatus,
    /// `None` without `--service`.
    pub dns: Option<DnsStatus>,
    /// The problems as sentences, most serious first; empty if there are none.
    pub problems: Vec<String>,
    /// The same problems with codes, causes and advice.
    #[serde(default)]
    pub diagnosis: Vec<Diagnosis>,
    /// What has happened recently and does no harm now. Scripts that wait for a sound hive ignore it.
    #[serde(default)]
    pub warnings: Vec<Diagnosis>,
    /// The problems that this node reports to the other nodes in its heartbeat, as fixed words.
    #[serde(default)]
    pub troubles: Vec<String>,
    /// `None` without `--persistence`.
    #[serde(default)]
    pub disk: Option<DiskStatus>,
    /// `None` without `--backup-dir`.
    #[serde(default)]
    pub backup: Option<BackupStatus>,
    /// The backup with which this node could start an empty hive; `None` without `--restore-from`.
    #[serde(default)]
    pub restore_from: Option<RestoreFromStatus>,
    /// `None` unless this hive is a standby site that has not been promoted.
    #[serde(default)]
    pub standby: Option<StandbyStatus>,
    /// The latest transitions, newest last. `/transitions` has more of them, with more details.
    pub transitions: Vec<Transition>,
    pub readiness: Readiness,
}

impl Status {
    /// Whether clients of this node can write, as far as the node knows.
    pub fn is_writable(&self) -> bool {
        self.route == RouteKind::Forward && self.master.is_some() && self.outage_cause().is_none()
    }

    /// The mode that the settings amount to. `None` if it is durable or persistent, and no local
    /// Redis shows which.
    pub fn find_mode(&self) -> Option<Mode> {
        match &self.disk {
            _ if self.sync.is_none() => Some(Mode::Available),
            Some(disk) if disk.fsync_always => Some(Mode::Persistent),
            _ => self.redis.up.then_some(Mode::Durable),
        }
    }

    /// The root cause of the problems that stop writes, if there are any.
    pub fn outage_cause(&self) -> Option<&Diagnosis> {
        self.diagnosis.first().filter(|_| self.diagnosis.iter().any(Diagnosis::is_outage))
    }

    /// The names of this node and of the others.
    pub fn directory(&self) -> NodeDirectory<'_> {
        let peers = self.peers.iter().map(|peer| (peer.addr.ip(), &peer.names));
        NodeDirectory::new(peers.chain([(self.node, &self.names)]))
    }

    /// The Redis servers of this node and of all known peers.
    pub fn servers(&self) -> impl Iterator<Item = &RedisStatus> {
        self.peers.iter().filter_map(|peer| peer.redis.as_ref()).chain(self.own_server())
    }

    /// The Redis servers of this node and of the reachable peers, each with the address of its
    /// node.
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

string_enum! {
    /// What acknowledged writes survive. The chart's value `mode` has the same names.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Mode {
        Available = "available",
        /// `--sync-replicas`
        Durable = "durable",
        /// `--sync-replicas`, and an AOF with `appendfsync always`.
        Persistent = "persistent",
    }
}

string_enum! {
    /// The role of a node in the election.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReportedRole {
        /// The node has just started, and does not know enough to take part.
        Starting = "starting",
        /// The node follows a leader.
        Follower = "follower",
        /// The node has no leader.
        Candidate = "candidate",
        Leader = "leader",
        /// The node is stopping.
        Draining = "draining",
        /// The node votes, but has no Redis.
        Witness = "witness",
    }
}

string_enum! {
    /// What the proxy of a node does with its clients.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum RouteKind {
        /// Clients wait until a master is known.
        Hold = "hold",
        /// Clients are connected to the master.
        Forward = "forward",
        /// Clients receive an error.
        Refuse = "refuse",
    }
}

/// The state of `--members`, with which nodes count for the quorum by name instead of by address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersStatus {
    /// The member name of this node.
    pub name: String,
    /// The names in `--members`.
    pub listed: Vec<String>,
    /// The number of reachable nodes that count for the quorum, including this node.
    pub counted: usize,
    /// Whether every reachable node has a member list. Until then the quorum counts addresses.
    pub in_force: bool,
}

/// The state of `--sync-replicas`. All numbers count copies besides the master's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReplicasStatus {
    /// The value of `--sync-replicas`.
    pub replicas: u32,
    /// The number of copies that must currently confirm a write before its reply is sent.
    pub needed: u32,
    /// The number of copies that currently confirm writes.
    pub confirming: u32,
    /// Whether the guarantee holds: no election can lose a write that was acknowledged.
    pub in_force: bool,
    /// How long the latest confirmation took; `None` before the first.
    pub confirm_us: Option<u64>,
    /// Whether `--sync-reads` is set.
    #[serde(default)]
    pub reads: bool,
    /// The latest period in which too few copies confirmed writes.
    #[serde(default)]
    pub last_wait: Option<Outage>,
}

/// Whether a node may stop now, for example in a drain or a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopAdvice {
    pub safe: bool,
    /// Why the node should not stop; empty if it may.
    pub why: String,
    /// Only the settings of the hive are in the way, so waiting does not help.
    pub permanent: bool,
}

/// A period in which writes got no reply, or an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub since: String,
    /// `None` while the period lasts.
    pub until: Option<String>,
    /// The length, or the length so far.
    #[serde(default)]
    pub ms: u64,
    /// The cause, as a sentence.
    pub why: String,
}

/// The Redis of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisStatus {
    /// The address at which other nodes reach this Redis; `None` for a witness.
    #[serde(default)]
    pub addr: Option<SocketAddr>,
    /// Whether Redis answers.
    pub up: bool,
    /// `None` while unknown.
    #[serde(default, deserialize_with = "unknown_as_none")]
    pub role: Option<ReportedRedisRole>,
    #[serde(default, deserialize_with = "unknown_as_none")]
    pub state: Option<ReportedCopyState>,
    #[serde(default)]
    pub version: Option<String>,
    pub run_id: Option<String>,
    /// The replication id.
    pub replid: Option<String>,
    /// `master_repl_offset`, in bytes.
    pub offset: u64,
    /// Whether Redis receives data from outside the hive: from a file, another server, or the hive
    /// that this standby site copies.
    #[serde(default)]
    pub imports: bool,
    /// Whether Redis has only loaded its copy from its disk. `offset` is then that of the record.
    #[serde(default)]
    pub stored: bool,
    /// The number of keys in all databases.
    #[serde(default)]
    pub keys: u64,
    /// How many restores and imports had replaced the data of the hive when this copy was made.
    #[serde(default)]
    pub restores: u64,
    /// Whether the replication link is up; always false for a master.
    pub link_up: bool,
    /// How far this Redis is behind the master; 0 for the master, `None` if unknown.
    pub lag_bytes: Option<u64>,
    /// Whether the copy is complete: Redis has all data as of some moment.
    pub complete: bool,
    /// Whether the copy is in sync: it is complete, and has reached the offset that the leader
    /// reported after the link came up.
    pub current: bool,
    /// `None` if unknown, and for the Redis of a peer.
    #[serde(default)]
    pub memory: Option<MemoryStatus>,
}

string_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReportedRedisRole {
        Master = "master",
        Replica = "replica",
    }
}

string_enum! {
    /// The state of the data in a Redis. JSON and metrics keep the words of the first release.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReportedCopyState {
        #[serde(rename = "blank")]
        Empty = "blank",
        #[serde(rename = "coming")]
        Syncing = "coming",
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
    /// `maxmemory`; 0 means no limit.
    pub max: u64,
    /// `total_system_memory`: the memory of the machine, even if the container has a lower limit.
    pub system: u64,
    /// `--redis-memory-limit`; 0 if not set.
    #[serde(default)]
    pub limit: u64,
}

/// What this node knows about another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The IP address and the peer port.
    pub addr: SocketAddr,
    /// Empty if the peer's version does not report names.
    #[serde(default)]
    pub names: NodeNames,
    /// `None` if no message of the peer has arrived yet.
    pub role: Option<ReportedRole>,
    /// The highest epoch that the peer knows.
    pub epoch: Option<u64>,
    /// Milliseconds since the peer's last message.
    pub last_heard_ms: Option<u64>,
    /// The replication offset of the peer's Redis, in bytes.
    pub offset: Option<u64>,
    /// The peer's version of redis-hive; `None` if the peer is too old to report it.
    #[serde(default)]
    pub version: Option<String>,
    /// How far the peer's clock is ahead of this node's; `None` if the peer is too old to report
    /// its time.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
    /// Whether messages arrive in both directions.
    #[serde(default)]
    pub reachable: bool,
    /// Whether DNS or `--peer` lists the address. A silent peer that is not listed is not reported
    /// as missing.
    #[serde(default = "default_true")]
    pub listed: bool,
    /// The peer's `--priority`.
    #[serde(default = "default_priority")]
    pub priority: u32,
    /// The problems that the peer reports, as fixed words.
    #[serde(default)]
    pub troubles: Vec<String>,
    /// What the peer reports about its backups, as fixed words.
    #[serde(default)]
    pub backups: Vec<String>,
    /// The peer's Redis as last reported; `None` for a witness, and before the first report. While
    /// the peer is unreachable, its Redis counts as neither up nor in sync.
    #[serde(default)]
    pub redis: Option<RedisStatus>,
    /// Whether the peer may stop now, as far as this node knows; `None` from an older version.
    #[serde(default)]
    pub stop: Option<StopAdvice>,
}

impl PeerStatus {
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

string_enum! {
    /// Whether a peer answers. The JavaScript of the web page repeats these rules.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Reachability {
        /// The peer answers, or has never sent a message.
        Reachable = "reachable",
        /// The peer should answer, but does not.
        Silent = "silent",
        /// The peer announced that it stops, or its address is no longer listed.
        Stopped = "stopped",
    }
}

/// The clients and the traffic of this node's proxy.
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
    /// `None` if the node has no read endpoint.
    #[serde(default)]
    pub read: Option<ReadEndpointStatus>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadEndpointStatus {
    pub clients: u64,
    /// Whether new clients are connected to the local Redis instead of the master.
    pub local: bool,
}

/// The result of the latest lookup of `--service`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsStatus {
    /// The result for all services together: `complete`, `partly` or `failed`; `pending` before the
    /// first answer.
    pub outcome: String,
    /// Milliseconds since the latest lookup.
    pub age_ms: u64,
    pub addresses: Vec<IpAddr>,
}

/// The disk of `--data-dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The size of all files of the AOF.
    pub aof_bytes: u64,
    /// Whether Redis has `appendfsync always`.
    pub fsync_always: bool,
    /// The directories of the AOFs that were kept when a better copy replaced them, oldest first.
    pub rescued: Vec<String>,
}

/// The backups that a node finds in its `--backup-dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// Whether this node is receiving a copy of the data, for a backup file or for a download.
    pub running: bool,
    /// The file name of the newest backup; `None` if there is no backup.
    pub file: Option<String>,
    /// Seconds since the newest backup began.
    pub age_seconds: Option<u64>,
    /// The size of the newest backup.
    pub bytes: Option<u64>,
}

/// The newest usable backup in `--restore-from`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreFromStatus {
    /// Whether the node has read the directory yet.
    pub known: bool,
    /// When the backup began, in seconds since the Unix epoch; `None` if there is no backup.
    pub at: Option<u64>,
    /// The names of other hives with backups in the directory, if this hive has none there.
    #[serde(default)]
    pub others: Vec<String>,
    /// How often the local Redis failed to load the backup.
    #[serde(default)]
    pub tries: u32,
    /// The file that could not be loaded, and the reason; empty if no load has failed.
    #[serde(default)]
    pub failure: String,
}

/// The state of a node in a standby site: a second hive that continuously copies another hive,
/// called the first site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The address of the first site.
    pub of: String,
    /// Whether this node copies from the first site. One node of a standby site does.
    pub copies: bool,
    /// Bytes of writes that this node lacks; `None` until its copy is complete, and while the first
    /// site is unreachable.
    pub lag_bytes: Option<u64>,
}

/// The facts from which [`check_ready`] decides `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// How long there has been no route to a live master: 0 while there is one, `None` if there has
    /// been none since the start.
    pub routeless_ms: Option<u64>,
    /// Whether the local Redis has been in sync at least once since it started. Always true for a
    /// master and a witness.
    pub was_current: bool,
    /// Whether this node is stopping.
    pub draining: bool,
    /// Whether other nodes can use the local Redis, or no node has a better one.
    #[serde(default = "default_true")]
    pub usable: bool,
}

/// `/readyz`: whether a Service may send clients of the write endpoint to this pod. The error is
/// the reason, as a sentence.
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

/// `/readyz/read`: whether the local Redis is in sync, and at most `max_lag_bytes` behind. The
/// error is the reason, as a sentence.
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

/// Shows whether the event loop still runs, for `/livez`. The HTTP server runs in other tasks, so
/// it would keep answering even if the loop hung.
#[derive(Debug)]
pub struct Liveness {
    created_at: Instant,
    /// Milliseconds after `created_at`.
    last_turn_ms: AtomicU64,
}

impl Default for Liveness {
    fn default() -> Liveness {
        Liveness { created_at: Instant::now(), last_turn_ms: AtomicU64::new(0) }
    }
}

impl Liveness {
    /// Called by the event loop after each turn.
    pub fn record_turn(&self) {
        let now = u64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_turn_ms.store(now, Ordering::Relaxed);
    }

    /// The time since the last turn, or since the creation if there was none.
    pub fn age(&self) -> Duration {
        let last = Duration::from_millis(self.last_turn_ms.load(Ordering::Relaxed));
        self.created_at.elapsed().saturating_sub(last)
    }

    /// Fails if the event loop has not completed a turn for `LIVENESS_TIMEOUT`. The error says for
    /// how long.
    pub fn check(&self) -> Result<(), String> {
        let age = self.age();
        if age < LIVENESS_TIMEOUT {
            return Ok(());
        }
        Err(format!("the control loop has not turned for {} s", age.as_secs()))
    }
}

/// The quorum of a node whose version does not report one.
fn default_quorum() -> u32 {
    1
}

/// The priority of a node whose version does not report one.
fn default_priority() -> u32 {
    100
}

fn default_true() -> bool {
    true
}

/// Reads an unknown value as `None`. A node of a later version may use new words, and the rest of
/// its status must stay readable.
fn unknown_as_none<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let value = Option::<Value>::deserialize(deserializer)?;
    Ok(value.and_then(|value| serde_json::from_value(value).ok()))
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
    fn a_pod_whose_redis_no_other_node_can_use_is_not_ready() {
        let readiness =
            Readiness { routeless_ms: Some(0), was_current: true, draining: false, usable: false };
        assert!(check_ready(&readiness).is_err());
        assert!(check_ready(&Readiness { usable: true, ..readiness }).is_ok());
    }

    #[test]
    fn ready_needs_a_route_and_a_copy_that_was_in_sync() {
        assert!(is_ready(Some(0), true, false));
        assert!(!is_ready(Some(0), false, false), "never in sync");
        assert!(!is_ready(None, true, false), "never a route");
    }

    #[test]
    fn an_election_does_not_make_a_pod_unready() {
        assert!(is_ready(Some(29_999), true, false));
        assert!(!is_ready(Some(30_000), true, false));
    }

    #[test]
    fn a_stopping_node_is_ready_as_long_as_it_has_a_route() {
        assert!(is_ready(Some(0), true, true));
        assert!(!is_ready(Some(1), true, true));
    }
}
