//! Parses the reply to `INFO`, and decides whether a node can use the Redis that sent it.
//!
//! The [`REQUIRED_INFO_FIELDS`] state which data a Redis holds. If one of them is missing or
//! unreadable, the whole reply is an error, because an invented value would enter an election. Any
//! other field counts as unknown if it is missing or has an impossible value, such as a negative
//! time after a step of the clock or a size that underflowed.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use hive_election_api::{HexId, RedisAddr, RedisRole, RedisState, ReplicationInfo, RunId, Version};
use hive_status::problem::Code;
use thiserror::Error;

use crate::client::{BusyReason, RedisReply, sanitize_text};
use crate::client_load::ClosedClients;

/// The oldest version that a hive can use. It has `CLIENT PAUSE … WRITE`, `repl-diskless-load` and
/// `rdb-del-sync-files`.
pub const MIN_REDIS_VERSION: Version = Version { major: 6, minor: 2, patch: 0 };

/// The oldest version whose data can be imported: it has `REPLICAOF`, and settings that are named
/// after replicas.
pub const MIN_IMPORT_VERSION: Version = Version { major: 5, minor: 0, patch: 0 };

/// The maximum number of replicas that are read from one `INFO`.
const MAX_ATTACHED_REPLICAS: usize = 64;

/// The maximum memory of a process on a 64-bit machine. A larger size in `INFO` has underflowed.
const MAX_PLAUSIBLE_BYTES: u64 = 1 << 47;

/// The reported size of the data is the median of this many `INFO` replies. Redis can report a
/// wrong size for up to a second, and with a heartbeat of 200 ms the replies span more than that.
const SIZE_SAMPLES: usize = 9;

/// The fields without which a Redis cannot be used.
pub const REQUIRED_INFO_FIELDS: [&str; 9] = [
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisInfo {
    /// The part that is reported to the election.
    pub replication: ReplicationInfo,
    /// `repl_backlog_first_byte_offset`: a replica that needs an earlier byte gets a full sync.
    pub backlog_start: u64,
    /// `cluster_enabled:1`
    pub cluster_enabled: bool,
    /// The reply has the field `valkey_version`.
    pub valkey: bool,
    /// `uptime_in_seconds`; `None` if the value is impossible, as after a step of the clock.
    pub uptime: Option<Duration>,
    /// Neither `rdb_last_bgsave_status` nor `aof_last_write_status` is `err`. Otherwise a Redis
    /// with persistence refuses writes with `-MISCONF`.
    pub saves_ok: bool,
    /// `min_slaves_good_slaves`; `None` unless `min-replicas-to-write` is in force.
    pub good_replicas: Option<u32>,
    /// `rdb_changes_since_last_save`
    pub changes_since_save: u64,
    pub memory: MemoryInfo,
    /// The memory that the connections of clients and replicas take, in bytes.
    pub buffer_bytes: u64,
    /// One more than the number of the last database with keys.
    pub databases: u32,
    /// A Valkey has hash fields that expire, which only its own format can hold.
    pub has_expiring_fields: bool,
    /// `None` if the reply lacks `connected_clients` or `maxclients`.
    pub clients: Option<ClientsInfo>,
    /// `None` if the reply lacks the section `stats`.
    pub syncs: Option<SyncCounters>,
    /// `None` before Redis 7.0, and if the reply lacks the section `stats`.
    pub closed_clients: Option<ClosedClients>,
    /// `unexpected_error_replies`: the commands of its master that this Redis could not execute,
    /// plus the errors that it sent to its own replicas. `CONFIG RESETSTAT` clears the number.
    /// `None` before Redis 6.0, and if the reply lacks the section `stats`.
    pub unexpected_errors: Option<u64>,
    /// `master_last_io_seconds_ago` of a replica whose link is up.
    pub master_silence: Option<Duration>,
    /// The replicas that announced a port, at most 64 of them.
    pub attached_replicas: Vec<AttachedReplica>,
}

/// The memory of a Redis, in bytes. A size that the reply lacks is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryInfo {
    /// `used_memory`
    pub used: u64,
    /// `mem_not_counted_for_evict`: the buffers of replicas, which do not count towards
    /// `maxmemory`.
    pub not_counted_for_evict: u64,
    /// `mem_clients_normal`: the buffers of clients, which do count towards `maxmemory`.
    pub clients: u64,
    /// `used_memory_rss`: the memory that the operating system has given to Redis.
    pub rss: u64,
    /// `maxmemory`; 0: no limit.
    pub max: u64,
    /// At `maxmemory`, Redis deletes keys instead of refusing writes: its `maxmemory_policy` allows
    /// that for some key that it has.
    pub evicts: bool,
    /// `total_system_memory`: the memory of the machine, regardless of a limit of the container.
    pub total_system: u64,
}

impl MemoryInfo {
    /// Whether a master refuses writes with `-OOM`.
    pub fn is_full(&self) -> bool {
        self.max > 0
            && !self.evicts
            && self.used.saturating_sub(self.not_counted_for_evict) > self.max
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientsInfo {
    /// `connected_clients`, which leaves replicas out.
    pub connected: u64,
    /// `maxclients`: the limit for connections, including replicas.
    pub max: u64,
}

/// The syncs that a Redis has served since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncCounters {
    /// `sync_full`: full syncs.
    pub full: u64,
    /// `sync_partial_ok`: replicas that continued from their offset.
    pub partial: u64,
    /// `sync_partial_err`: replicas that asked to continue from their offset and were refused.
    pub partial_refused: u64,
}

/// A replica as its master lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedReplica {
    /// `ip:port`, as the replica has announced it.
    pub name: String,
    /// `state=online`: the master has sent the whole RDB file.
    pub online: bool,
    /// The offset that the replica acknowledged last; 0 until it has loaded the RDB file.
    pub ack_offset: u64,
    /// `lag`: the time since the replica's last acknowledgement, in whole seconds.
    pub ack_age: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InfoError {
    #[error("INFO has no {0}")]
    Missing(&'static str),
    #[error("INFO has an unreadable {0}")]
    Invalid(&'static str),
    /// The server is older than [`MIN_REDIS_VERSION`].
    #[error("version {0} is too old: 6.2 is the oldest that works")]
    TooOld(Version),
}

impl RedisInfo {
    /// Parses the body of an `INFO` reply: `field:value` lines in any order, with `#` headings
    /// between them.
    ///
    /// In the resulting [`ReplicationInfo`], `upstream` is `None` if the master's host is a name
    /// instead of an IP address, and `second_repl_offset:-1` becomes 0.
    ///
    /// # Errors
    ///
    /// The server is too old, or one of the [`REQUIRED_INFO_FIELDS`] is missing or unreadable.
    pub fn parse(text: &str) -> Result<RedisInfo, InfoError> {
        RedisInfo::parse_with_min_version(MIN_REDIS_VERSION, text)
    }

    /// Parses the body of an `INFO` reply, and refuses a server that is older than `min_version`.
    pub fn parse_with_min_version(
        min_version: Version,
        text: &str,
    ) -> Result<RedisInfo, InfoError> {
        let fields = InfoFields::parse(text);
        let valkey = fields.get("valkey_version");
        let version = match valkey.and_then(|text| parse_version(text).ok()) {
            Some(version) => version,
            None => parse_version(fields.require("redis_version")?)?,
        };
        if version < min_version {
            return Err(InfoError::TooOld(version));
        }
        let role = match fields.require("role")? {
            "master" => RedisRole::Master,
            "slave" => RedisRole::Replica,
            _ => return Err(InfoError::Invalid("role")),
        };
        let is_replica = role == RedisRole::Replica;
        // `async_loading` is optional, because only Redis 7.0 and later have it.
        let loading = fields.flag("loading")? || fields.equals("async_loading", "1");
        let syncing = is_replica && fields.equals("master_sync_in_progress", "1");
        let memory = fields.memory();
        let replication = ReplicationInfo {
            run_id: fields.id("run_id")?,
            version,
            role,
            loading,
            loaded_bytes: fields.loaded_bytes(syncing, loading),
            has_backlog: fields.flag("repl_backlog_active")?,
            offset: fields.offset("master_repl_offset")?,
            keys: fields.keys(&memory),
            dataset_bytes: fields.dataset_bytes(&memory),
            replid: fields.id("master_replid")?,
            replid2: fields.id("master_replid2")?,
            second_offset: match fields.require("second_repl_offset")? {
                "-1" => 0,
                _ => fields.offset("second_repl_offset")?,
            },
            upstream: if is_replica { fields.upstream() } else { None },
            link_up: is_replica && fields.equals("master_link_status", "up"),
            syncing,
            replicas: fields.number("connected_slaves").unwrap_or(0),
        };
        let failed = |name| fields.equals(name, "err");
        Ok(RedisInfo {
            replication,
            backlog_start: fields.number_or_zero("repl_backlog_first_byte_offset"),
            cluster_enabled: fields.equals("cluster_enabled", "1"),
            valkey: valkey.is_some(),
            uptime: fields.seconds("uptime_in_seconds"),
            saves_ok: !failed("rdb_last_bgsave_status") && !failed("aof_last_write_status"),
            good_replicas: fields.number("min_slaves_good_slaves"),
            changes_since_save: fields.number_or_zero("rdb_changes_since_last_save"),
            memory,
            buffer_bytes: fields.bytes("mem_clients_normal") + fields.bytes("mem_clients_slaves"),
            databases: fields.databases(),
            has_expiring_fields: fields.has_in_keyspace("keys_with_volatile_items="),
            clients: fields.clients(),
            syncs: fields.syncs(),
            closed_clients: fields.closed_clients(),
            unexpected_errors: fields.number("unexpected_error_replies"),
            // Redis prints -1 while the link is down, which becomes `None`.
            master_silence: fields.seconds("master_last_io_seconds_ago"),
            attached_replicas: fields.attached_replicas(),
        })
    }

    /// Whether at most a tenth of the connections that `maxclients` allows are left.
    pub(crate) fn is_near_max_clients(&self) -> bool {
        let Some(ClientsInfo { connected, max }) = self.clients else { return false };
        connected + u64::from(self.replication.replicas) >= max - max / 10
    }
}

/// Why a Redis cannot be used: the code of the problem, and the details for its message.
pub(crate) type UnusableReason = (Code, String);

/// Turns the reply to `INFO` into the state for the election. Also returns the parsed `INFO` of a
/// usable Redis, or the reason why the Redis cannot be used.
pub fn classify_reply(
    reply: &RedisReply,
) -> (RedisState, Option<RedisInfo>, Option<UnusableReason>) {
    let unusable_with = |code, reason: String| (RedisState::Unusable, None, Some((code, reason)));
    let unusable = |reason: String| unusable_with(Code::RedisUnusable, reason);
    match reply {
        RedisReply::Busy(reason) => (RedisState::Busy, None, Some(busy_problem(*reason))),
        RedisReply::ProtectedMode => {
            unusable_with(Code::RedisProtected, "protected mode is on".to_owned())
        }
        RedisReply::Disconnected => (RedisState::Silent, None, None),
        RedisReply::Denied(text) => unusable_with(Code::RedisLogin, text.clone()),
        RedisReply::TlsRefused(reason) => unusable_with(Code::RedisTls, reason.clone()),
        RedisReply::Unexpected
        | RedisReply::Integer(_)
        | RedisReply::Nil
        | RedisReply::List(_)
        | RedisReply::Maps(_) => unusable("what answers there is no Redis".to_owned()),
        RedisReply::Error(text) => unusable(format!("it refuses INFO: {text}")),
        RedisReply::Text(text) => match RedisInfo::parse(text) {
            Err(error @ InfoError::TooOld(_)) => unusable_with(Code::RedisOld, error.to_string()),
            Err(error) => unusable(error.to_string()),
            Ok(info) if info.cluster_enabled => unusable_with(
                Code::RedisCluster,
                "it is a node of a Redis Cluster; a hive needs a plain Redis".to_owned(),
            ),
            Ok(info) => (RedisState::Up(info.replication), Some(info), None),
        },
    }
}

fn busy_problem(reason: BusyReason) -> UnusableReason {
    let busy = |activity: &str| (Code::RedisBusy, activity.to_owned());
    match reason {
        BusyReason::Script => busy("a script"),
        BusyReason::Loading => busy("loading its data"),
        BusyReason::MasterDown => busy("waiting for its master"),
        BusyReason::MaxClients => {
            (Code::RedisFull, "all that maxclients allows are in use".to_owned())
        }
    }
}

/// The fields of an `INFO`, unsorted. Sorting its two hundred lines would take longer than
/// searching them for the forty names that are read.
struct InfoFields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> InfoFields<'a> {
    fn parse(text: &'a str) -> InfoFields<'a> {
        InfoFields(text.lines().filter_map(|line| line.split_once(':')).collect())
    }

    fn pairs(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.iter().copied()
    }

    /// If a name occurs twice, the first one counts.
    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(field, _)| *field == name).map(|(_, value)| value.trim_end())
    }

    fn equals(&self, name: &str, value: &str) -> bool {
        self.get(name) == Some(value)
    }

    fn require(&self, name: &'static str) -> Result<&'a str, InfoError> {
        self.get(name).ok_or(InfoError::Missing(name))
    }

    fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse().ok()
    }

    /// The number in a field; 0 if it is missing or invalid. Use this only for numbers on which no
    /// decision depends.
    fn number_or_zero(&self, name: &str) -> u64 {
        self.number(name).unwrap_or(0)
    }

    /// A size in bytes; 0 if it is missing or impossible.
    fn bytes(&self, name: &str) -> u64 {
        self.number(name).filter(|bytes| *bytes <= MAX_PLAUSIBLE_BYTES).unwrap_or(0)
    }

    fn seconds(&self, name: &str) -> Option<Duration> {
        parse_seconds(self.get(name)?)
    }

    fn closed_clients(&self) -> Option<ClosedClients> {
        let over_query_limit = self.number_or_zero("client_query_buffer_limit_disconnections");
        Some(ClosedClients {
            evicted: over_query_limit.saturating_add(self.number("evicted_clients")?),
            over_output_limit: self.number_or_zero("client_output_buffer_limit_disconnections"),
        })
    }

    fn memory(&self) -> MemoryInfo {
        MemoryInfo {
            used: self.bytes("used_memory"),
            not_counted_for_evict: self.bytes("mem_not_counted_for_evict"),
            clients: self.bytes("mem_clients_normal"),
            rss: self.bytes("used_memory_rss"),
            max: self.bytes("maxmemory"),
            evicts: match self.get("maxmemory_policy") {
                None | Some("noeviction") => false,
                Some(policy) if policy.starts_with("volatile") => self.has_in_keyspace("expires="),
                Some(_) => self.has_in_keyspace("keys="),
            },
            total_system: self.bytes("total_system_memory"),
        }
    }

    /// The size of the data, or 0 if it is impossible. Redis computes it as its current memory
    /// minus the client buffers that it measured up to a second ago. While the buffers shrink, the
    /// result can be negative, which Redis prints as about 2^64.
    fn dataset_bytes(&self, memory: &MemoryInfo) -> u64 {
        let bytes = self.bytes("used_memory_dataset");
        if memory.used > 0 && bytes > memory.used { 0 } else { bytes }
    }

    /// Reads a replication offset. Redis stores it as a signed 64-bit number, so a value that is
    /// negative or above `i64::MAX` is invalid.
    fn offset(&self, name: &'static str) -> Result<u64, InfoError> {
        let offset = self.require(name)?.parse::<i64>().ok().and_then(|it| u64::try_from(it).ok());
        offset.ok_or(InfoError::Invalid(name))
    }

    fn flag(&self, name: &'static str) -> Result<bool, InfoError> {
        match self.require(name)? {
            "0" => Ok(false),
            "1" => Ok(true),
            _ => Err(InfoError::Invalid(name)),
        }
    }

    fn id(&self, name: &'static str) -> Result<HexId, InfoError> {
        HexId::parse(self.require(name)?).ok_or(InfoError::Invalid(name))
    }

    /// The progress of a full sync: the received bytes plus the loaded bytes. A replica still
    /// reports a sync while it loads the received file, and the sum grows during both phases.
    fn loaded_bytes(&self, syncing: bool, loading: bool) -> u64 {
        let read = if syncing { self.number_or_zero("master_sync_read_bytes") } else { 0 };
        let loaded = if loading { self.number_or_zero("loading_loaded_bytes") } else { 0 };
        read.saturating_add(loaded)
    }

    fn upstream(&self) -> Option<RedisAddr> {
        let ip = self.get("master_host")?.parse::<IpAddr>().ok()?;
        Some(RedisAddr::new(ip, self.number("master_port")?))
    }

    /// Parses the lines `slaveN:ip=…,port=…,state=…,offset=…,lag=…`. Invalid lines are skipped,
    /// because no decision depends on them. A line with port 0 is not a replica, but a connection
    /// that only receives an RDB file.
    fn attached_replicas(&self) -> Vec<AttachedReplica> {
        let parse_replica = |value: &str| {
            let part = |name: &str| {
                let mut parts = value.split(',').filter_map(|part| part.split_once('='));
                parts.find(|(key, _)| *key == name).map(|(_, value)| value)
            };
            let port = part("port").filter(|port| *port != "0")?;
            Some(AttachedReplica {
                name: sanitize_text(&format!("{}:{port}", part("ip")?)),
                online: part("state")? == "online",
                ack_offset: part("offset")?.parse().ok()?,
                ack_age: part("lag").and_then(parse_seconds),
            })
        };
        let lines = self.pairs().filter(|(field, _)| is_numbered_field(field, "slave"));
        lines
            .filter_map(|(_, value)| parse_replica(value.trim_end()))
            .take(MAX_ATTACHED_REPLICAS)
            .collect()
    }

    fn syncs(&self) -> Option<SyncCounters> {
        Some(SyncCounters {
            full: self.number("sync_full")?,
            partial: self.number_or_zero("sync_partial_ok"),
            partial_refused: self.number_or_zero("sync_partial_err"),
        })
    }

    fn clients(&self) -> Option<ClientsInfo> {
        // Redis counts both numbers in 32 bits, so a larger value is invalid.
        let number = |name| self.number::<u32>(name).map(u64::from);
        let max = number("maxclients").filter(|max| *max > 0)?;
        Some(ClientsInfo { connected: number("connected_clients")?, max })
    }

    /// Sums up `dbN:keys=K,…`. Without such a line there are no keys. A line with an impossible
    /// number counts as one key, so that a copy with keys never counts as empty.
    fn keys(&self, memory: &MemoryInfo) -> u64 {
        let max_keys = if memory.used > 0 { memory.used } else { MAX_PLAUSIBLE_BYTES };
        let databases = self.pairs().filter(|(field, _)| is_numbered_field(field, "db"));
        let keys = databases.map(|(_, value)| {
            let keys = value.strip_prefix("keys=").and_then(|rest| rest.split(',').next());
            let keys = keys.and_then(|text| text.trim_end().parse::<u64>().ok());
            keys.filter(|keys| *keys <= max_keys).unwrap_or(1)
        });
        keys.fold(0, u64::saturating_add)
    }

    /// One more than the highest N of the lines `dbN:keys=…`.
    fn databases(&self) -> u32 {
        let number = |field: &str| field.strip_prefix("db")?.parse::<u32>().ok();
        let last = self.pairs().filter_map(|(field, _)| number(field)).max();
        last.map_or(0, |last| last.saturating_add(1))
    }

    /// Whether this count is above 0 in any line `dbN:keys=…`.
    fn has_in_keyspace(&self, count: &str) -> bool {
        let databases = self.pairs().filter(|(field, _)| is_numbered_field(field, "db"));
        let mut counts = databases.flat_map(|(_, counts)| counts.split(','));
        counts.any(|it| it.trim_end().strip_prefix(count).is_some_and(|n| n != "0"))
    }
}

/// Parses a number of seconds. Returns `None` for a negative or huge value, which Redis prints
/// after the system clock was changed.
fn parse_seconds(text: &str) -> Option<Duration> {
    text.parse::<u32>().ok().map(|seconds| Duration::from_secs(seconds.into()))
}

/// Whether a field has this name followed by a number.
fn is_numbered_field(field: &str, name: &str) -> bool {
    let number = field.strip_prefix(name);
    number.is_some_and(|n| !n.is_empty() && n.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Parses `7.0.15`. A suffix such as `-rc1` is ignored, and a missing patch version is 0.
pub(crate) fn parse_version(text: &str) -> Result<Version, InfoError> {
    let invalid = InfoError::Invalid("redis_version");
    let mut parts = text.splitn(3, '.');
    let mut part = || parts.next().unwrap_or_default();
    let (Ok(major), Ok(minor)) = (part().parse(), part().parse()) else {
        return Err(invalid);
    };
    let patch = part();
    let digits = patch.find(|c: char| !c.is_ascii_digit()).unwrap_or(patch.len());
    let patch = patch.get(..digits).unwrap_or_default();
    let patch = if patch.is_empty() { Ok(0) } else { patch.parse() };
    patch.map(|patch| Version { major, minor, patch }).map_err(|_| invalid)
}

#[derive(Debug, Default)]
pub(crate) struct DatasetSizeFilter {
    run_id: Option<RunId>,
    samples: VecDeque<u64>,
}

impl DatasetSizeFilter {
    /// Replaces `dataset_bytes` by the median of the latest sizes, because client buffers distort
    /// single values. During a sync or a load the size really changes fast, so the latest value is
    /// used unchanged.
    pub fn smooth(&mut self, replication: &mut ReplicationInfo) {
        if self.run_id != Some(replication.run_id) || replication.loading || replication.syncing {
            self.run_id = Some(replication.run_id);
            self.samples.clear();
        }
        self.samples.truncate(SIZE_SAMPLES - 1);
        self.samples.push_front(replication.dataset_bytes);
        let mut sizes: Vec<u64> = self.samples.iter().copied().collect();
        sizes.sort_unstable();
        if let Some(median) = sizes.get((sizes.len() - 1) / 2) {
            replication.dataset_bytes = *median;
        }
    }
}

/// The value of one field in the reply to `INFO`.
pub(crate) fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

#[cfg(test)]
pub(crate) mod tests {
    use hive_election_api::{HexId, RedisAddr};
    use proptest::prelude::*;

    use super::*;

    pub(crate) const REPLICA_INFO: &str = "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\n\
        run_id:1111111111111111111111111111111111111111\r\nuptime_in_seconds:7\r\n\
        # Memory\r\nused_memory:9000\r\nused_memory_dataset:4096\r\nmaxmemory:0\r\n# Persistence\r\nloading:0\r\nasync_loading:0\r\n\
        rdb_changes_since_last_save:3\r\nrdb_last_bgsave_status:ok\r\naof_last_write_status:ok\r\n# Replication\r\nrole:slave\r\n\
        master_host:10.0.0.9\r\nmaster_port:6379\r\nmaster_link_status:up\r\n\
        master_sync_in_progress:0\r\nslave_repl_offset:17\r\nconnected_slaves:0\r\n\
        master_replid:2222222222222222222222222222222222222222\r\n\
        master_replid2:0000000000000000000000000000000000000000\r\nmaster_repl_offset:16\r\n\
        second_repl_offset:-1\r\nrepl_backlog_active:1\r\n# Cluster\r\ncluster_enabled:0\r\n\
        # Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0\r\ndb11:keys=4,expires=0,avg_ttl=0\r\n";

    fn without_field(name: &str) -> String {
        REPLICA_INFO
            .lines()
            .filter(|line| !line.starts_with(name))
            .map(|l| format!("{l}\r\n"))
            .collect()
    }

    fn with_field(name: &str, value: &str) -> String {
        let text = without_field(&format!("{name}:"));
        format!("{text}{name}:{value}\r\n")
    }

    #[test]
    fn reads_every_field_of_a_replicas_replication_info() {
        let replication = RedisInfo::parse(REPLICA_INFO).expect("a valid INFO").replication;
        let expected = ReplicationInfo {
            run_id: HexId([0x11; 20]),
            version: Version { major: 7, minor: 0, patch: 15 },
            role: RedisRole::Replica,
            loading: false,
            loaded_bytes: 0,
            has_backlog: true,
            offset: 16,
            keys: 7,
            dataset_bytes: 4096,
            replid: HexId([0x22; 20]),
            replid2: HexId::NONE,
            second_offset: 0,
            upstream: Some(RedisAddr::new([10, 0, 0, 9].into(), 6379)),
            link_up: true,
            syncing: false,
            replicas: 0,
        };
        assert_eq!(replication, expected);
        assert_eq!(RedisInfo::parse(REPLICA_INFO).map(|info| info.databases), Ok(12));
    }

    #[test]
    fn a_missing_or_invalid_required_field_is_an_error() {
        for name in REQUIRED_INFO_FIELDS {
            let error = RedisInfo::parse(&without_field(&format!("{name}:"))).expect_err(name);
            assert_eq!(error, InfoError::Missing(name));
            for value in ["", "-2", "1e3", "text", "18446744073709551615", &"9".repeat(10_000)] {
                assert_eq!(
                    RedisInfo::parse(&with_field(name, value)),
                    Err(InfoError::Invalid(name)),
                    "{value:.30}"
                );
            }
        }
    }

    /// The replies of real servers: a master with one replica, and that replica.
    const REAL_INFOS: [(&str, &str); 6] = [
        ("redis-6.2-master", include_str!("../../tests/corpus/info/redis-6-2-master")),
        ("redis-6.2-replica", include_str!("../../tests/corpus/info/redis-6-2-replica")),
        ("redis-8.2-master", include_str!("../../tests/corpus/info/redis-8-2-master")),
        ("redis-8.2-replica", include_str!("../../tests/corpus/info/redis-8-2-replica")),
        ("valkey-9.1-master", include_str!("../../tests/corpus/info/valkey-9-1-master")),
        ("valkey-9.1-replica", include_str!("../../tests/corpus/info/valkey-9-1-replica")),
    ];

    /// The names of the fields of this `INFO` that are not required.
    fn optional_fields(text: &str) -> Vec<&str> {
        let names = text.lines().filter_map(|line| Some(line.split_once(':')?.0));
        names.filter(|name| !REQUIRED_INFO_FIELDS.contains(name)).collect()
    }

    /// The text with another value for this field, or without the field if `value` is `None`.
    fn replace_field(text: &str, name: &str, value: Option<&str>) -> String {
        let line = |line: &str| match (line.split_once(':'), value) {
            (Some((key, _)), None) if key == name => String::new(),
            (Some((key, _)), Some(value)) if key == name => format!("{name}:{value}\r\n"),
            _ => format!("{line}\r\n"),
        };
        text.lines().map(line).collect()
    }

    /// Asserts that `text`, an `INFO` with invalid values, still yields the ids, role and offset of
    /// the unchanged `real` reply, and no impossible sizes.
    fn assert_plausible(text: &str, real: &RedisInfo, context: &str) {
        let info = RedisInfo::parse(text).unwrap_or_else(|error| panic!("{context}: {error}"));
        let (it, real) = (&info.replication, &real.replication);
        let identity = |it: &ReplicationInfo| {
            (it.run_id, it.role, it.replid, it.offset, it.loading, it.has_backlog)
        };
        assert_eq!(identity(it), identity(real), "{context}");
        assert!(it.dataset_bytes <= 1 << 20, "{context}: a data set of {} bytes", it.dataset_bytes);
        assert!(it.keys <= 1 << 20, "{context}: {} keys", it.keys);
        let memory = [info.memory.used, info.memory.rss, info.memory.max, info.memory.total_system];
        assert!(memory.iter().all(|bytes| *bytes <= 1 << 47), "{context}: {memory:?}");
    }

    #[test]
    fn no_invalid_optional_field_makes_a_redis_unusable() {
        let (long, commas) = ("x".repeat(10_000), ",".repeat(1000));
        let values = [
            None,
            Some(""),
            Some("-1"),
            Some("18446744073709551615"),
            Some("18446744073709551616"),
            Some("1e3"),
            Some("text"),
            Some("keys=18446744073709551615,expires=-1"),
            Some(&long),
            Some(&commas),
        ];
        for (server, text) in REAL_INFOS {
            let real = RedisInfo::parse(text).expect(server);
            assert!(real.replication.keys == 20 && real.replication.dataset_bytes > 0, "{server}");
            let names = optional_fields(text);
            assert!(names.len() > 100, "{server}: {}", names.len());
            for name in names {
                for value in values {
                    let context = format!("{server}, {name}:{:.30}", value.unwrap_or("missing"));
                    assert_plausible(&replace_field(text, name, value), &real, &context);
                }
            }
        }
    }

    /// While the buffers of its clients shrink a Redis prints the size of its data as about 2^64.
    #[test]
    fn a_size_that_underflowed_never_outweighs_another() {
        for (server, text) in REAL_INFOS {
            for invalid in [u64::MAX, u64::MAX - (300 << 20), 900 << 20] {
                let text = replace_field(text, "used_memory_dataset", Some(&invalid.to_string()));
                assert_eq!(
                    RedisInfo::parse(&text).expect(server).replication.dataset_bytes,
                    0,
                    "{server}: {invalid}"
                );
            }
        }
    }

    #[test]
    fn an_uptime_is_unknown_after_the_clock_was_set_back() {
        let uptime = |value| {
            RedisInfo::parse(&with_field("uptime_in_seconds", value)).expect("a valid INFO").uptime
        };
        assert_eq!(uptime("-3600"), None);
        assert_eq!(uptime("3600"), Some(Duration::from_secs(3600)));
    }

    #[test]
    fn a_database_with_an_invalid_count_still_has_keys() {
        for line in ["db3:keys=x,expires=0", "db3:", "db3:keys=-1", "db3:keys=18446744073709551615"]
        {
            let text = format!("{}{line}\r\n", without_field("db"));
            assert_eq!(
                RedisInfo::parse(&text).expect("a valid INFO").replication.keys,
                1,
                "{line}"
            );
        }
    }

    #[test]
    fn replicas_are_read_as_far_as_they_can_be() {
        let text = without_field("nothing")
            + "slave0:ip=10.0.0.2,port=6379,state=online,offset=17,lag=0\r\n\
               slave1:ip=10.0.0.3,port=0,state=send_bulk,offset=0,lag=0\r\n\
               slave2:ip=10.0.0.4,port=6379,state=wait_bgsave,offset=0,lag=0\r\n\
               slave3:nonsense\r\n";
        let attached = RedisInfo::parse(&text).expect("a valid INFO").attached_replicas;
        let parsed: Vec<_> =
            attached.iter().map(|it| (it.name.as_str(), it.online, it.ack_offset)).collect();
        assert_eq!(parsed, [("10.0.0.2:6379", true, 17), ("10.0.0.4:6379", false, 0)]);
        assert!(attached.iter().all(|it| it.ack_age == Some(Duration::ZERO)));
    }

    #[test]
    fn sync_counters_are_parsed_if_present() {
        assert_eq!(RedisInfo::parse(REPLICA_INFO).expect("a valid INFO").syncs, None);
        let counts = "sync_full:2\r\nsync_partial_ok:3\r\nsync_partial_err:4\r\n";
        let parse = |ago: &str| {
            let text = with_field("master_last_io_seconds_ago", ago) + counts;
            RedisInfo::parse(&text).expect("a valid INFO")
        };
        assert_eq!(
            parse("5").syncs,
            Some(SyncCounters { full: 2, partial: 3, partial_refused: 4 })
        );
        assert_eq!(parse("5").master_silence, Some(Duration::from_secs(5)));
        assert_eq!(parse("-1").master_silence, None);
    }

    #[test]
    fn unexpected_errors_are_read_from_every_server() {
        for (server, text) in REAL_INFOS {
            let text = replace_field(text, "unexpected_error_replies", Some("3"));
            assert_eq!(RedisInfo::parse(&text).expect(server).unexpected_errors, Some(3));
        }
    }

    #[test]
    fn client_counts_are_parsed_or_unknown() {
        assert_eq!(RedisInfo::parse(REPLICA_INFO).expect("a valid INFO").clients, None);
        let text = with_field("connected_clients", "12") + "maxclients:10000\r\n";
        let clients = RedisInfo::parse(&text).expect("a valid INFO").clients;
        assert_eq!(clients, Some(ClientsInfo { connected: 12, max: 10_000 }));
        let text = with_field("connected_clients", "many") + "maxclients:10000\r\n";
        assert_eq!(RedisInfo::parse(&text).expect("a valid INFO").clients, None);
    }

    #[test]
    fn a_master_without_memory_for_writes_is_full() {
        let memory = |used| MemoryInfo {
            used,
            not_counted_for_evict: 50,
            max: 1000,
            ..MemoryInfo::default()
        };
        assert!(!memory(1050).is_full(), "buffers of replicas do not count");
        assert!(memory(1051).is_full());
        assert!(!MemoryInfo { evicts: true, ..memory(2000) }.is_full());
        assert!(!MemoryInfo { max: 0, ..memory(2000) }.is_full());
    }

    #[test]
    fn a_master_host_that_is_a_name_is_no_address() {
        let info =
            RedisInfo::parse(&with_field("master_host", "redis-0.redis")).expect("a valid INFO");
        assert_eq!(info.replication.upstream, None);
    }

    #[test]
    fn valkey_version_takes_precedence_over_redis_version() {
        let info = RedisInfo::parse(&with_field("valkey_version", "9.1.2")).expect("a valid INFO");
        assert_eq!(info.replication.version, Version { major: 9, minor: 1, patch: 2 });
        assert!(info.valkey);
    }

    #[test]
    fn versions_before_6_2_are_too_old_whatever_else_they_print() {
        let old = Version { major: 6, minor: 0, patch: 16 };
        assert_eq!(RedisInfo::parse("redis_version:6.0.16\r\n"), Err(InfoError::TooOld(old)));
        assert_eq!(parse_version("8.4-rc1"), Err(InfoError::Invalid("redis_version")));
        assert_eq!(parse_version("8.4.0-rc1"), Ok(Version { major: 8, minor: 4, patch: 0 }));
    }

    #[test]
    fn loading_progress_is_parsed() {
        let text = with_field("loading", "1") + "loading_loaded_bytes:77\r\n";
        let replication = RedisInfo::parse(&text).expect("a valid INFO").replication;
        assert_eq!((replication.loading, replication.loaded_bytes), (true, 77));
        let text = with_field("async_loading", "1") + "loading_loaded_bytes:78\r\n";
        let replication = RedisInfo::parse(&text).expect("a valid INFO").replication;
        assert_eq!((replication.loading, replication.loaded_bytes), (true, 78));
    }

    #[test]
    fn sync_progress_keeps_growing_while_the_copy_is_loaded() {
        let text = with_field("master_sync_in_progress", "1") + "master_sync_read_bytes:500\r\n";
        let replication = RedisInfo::parse(&text).expect("a valid INFO").replication;
        assert_eq!((replication.syncing, replication.loaded_bytes), (true, 500));
        let text = text.replace("\r\nloading:0", "\r\nloading:1") + "loading_loaded_bytes:20\r\n";
        let replication = RedisInfo::parse(&text).expect("a valid INFO").replication;
        assert_eq!(
            (replication.syncing, replication.loading, replication.loaded_bytes),
            (true, true, 520)
        );
    }

    proptest! {
        /// Puts invalid values into several optional fields at once. Small numbers are not
        /// generated, because they could be valid.
        #[test]
        fn a_redis_with_valid_required_fields_stays_usable(
            server in 0..REAL_INFOS.len(),
            invalid in proptest::collection::vec((any::<proptest::sample::Index>(), "[^\r\n]{0,40}|-[1-9][0-9]{0,24}|[1-9][0-9]{20,24}"), 1..20),
        ) {
            let (name, text) = REAL_INFOS[server];
            let real = RedisInfo::parse(text).expect(name);
            let names = optional_fields(text);
            let mut text = text.to_owned();
            for (at, value) in &invalid {
                // Leave `used_memory` intact, because the parser detects impossible sizes by
                // comparing them with it.
                let field = at.get(&names);
                if *field != "used_memory" {
                    text = replace_field(&text, field, Some(value));
                }
            }
            assert_plausible(&text, &real, &format!("{name}, {invalid:?}"));
        }

        #[test]
        fn any_text_is_read_without_a_panic(text in "(?s).{0,400}", at in 0usize..900) {
            let _ = RedisInfo::parse(&text);
            let at = at.min(REPLICA_INFO.len());
            let _ = RedisInfo::parse(&format!("{}{text}{}", &REPLICA_INFO[..at], &REPLICA_INFO[at..]));
        }
    }

    fn smoothed_sizes(reported: &[u64]) -> Vec<u64> {
        let text = include_str!("../../tests/corpus/info/redis-6-2-master");
        let mut replication = RedisInfo::parse(text).expect("a valid INFO").replication;
        let mut filter = DatasetSizeFilter::default();
        let smooth = |reported: &u64| {
            replication.dataset_bytes = *reported;
            filter.smooth(&mut replication);
            replication.dataset_bytes
        };
        reported.iter().map(smooth).collect()
    }

    /// The sizes in MiB that Redis 6.2 reported for 1 MB of data while clients read in pipelines; 0
    /// where the size underflowed.
    #[test]
    fn client_buffers_do_not_inflate_the_size() {
        let reported =
            [2, 0, 0, 0, 0, 0, 0, 0, 84, 0, 0, 0, 0, 76, 0, 0, 0, 0, 81, 0, 94, 0, 0, 0, 48];
        assert!(smoothed_sizes(&reported).iter().all(|size| *size <= 2));
    }

    #[test]
    fn the_size_follows_growing_data() {
        assert_eq!(smoothed_sizes(&[150]), [150], "one reply is enough");
        assert_eq!(smoothed_sizes(&[10; 9])[8], 10);
        let grown: Vec<u64> = [1; 9].into_iter().chain([150; 5]).collect();
        assert_eq!(smoothed_sizes(&grown).last(), Some(&150));
    }
}
