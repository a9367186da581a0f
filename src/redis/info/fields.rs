//! Finds and parses single fields.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use hive_election::{HexId, RedisAddr, Version};

use super::{
    AttachedReplica, ClientsInfo, InfoError, MAX_ATTACHED_REPLICAS, MemoryInfo, SyncCounters,
};
use crate::client::sanitize_text;

/// Maximum memory of a process on a 64-bit machine.
const MAX_PLAUSIBLE_BYTES: u64 = 1 << 47;

/// The fields of an `INFO` as it lists them. Sorting its two hundred lines takes longer than comparing
/// them with the forty names that are read.
pub(super) struct InfoFields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> InfoFields<'a> {
    pub fn parse(text: &'a str) -> InfoFields<'a> {
        InfoFields(text.lines().filter_map(|line| line.split_once(':')).collect())
    }

    fn pairs(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.iter().copied()
    }

    /// If a name occurs twice, the first one counts.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(field, _)| *field == name).map(|(_, value)| value.trim_end())
    }

    /// Whether the field has this value.
    pub fn equals(&self, name: &str, value: &str) -> bool {
        self.get(name) == Some(value)
    }

    pub fn require(&self, name: &'static str) -> Result<&'a str, InfoError> {
        self.get(name).ok_or(InfoError::Missing(name))
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse().ok()
    }

    /// A number that is only shown.
    pub fn number_or_zero(&self, name: &str) -> u64 {
        self.number(name).unwrap_or(0)
    }

    /// A size in bytes; 0 if it is missing or impossible.
    pub fn bytes(&self, name: &str) -> u64 {
        self.number(name).filter(|bytes| *bytes <= MAX_PLAUSIBLE_BYTES).unwrap_or(0)
    }

    pub fn seconds(&self, name: &str) -> Option<Duration> {
        parse_seconds(self.get(name)?)
    }

    pub fn memory(&self) -> MemoryInfo {
        MemoryInfo {
            used: self.bytes("used_memory"),
            not_counted_for_evict: self.bytes("mem_not_counted_for_evict"),
            rss: self.bytes("used_memory_rss"),
            max: self.bytes("maxmemory"),
            evicts: self.get("maxmemory_policy").is_some_and(|policy| policy != "noeviction"),
            total_system: self.bytes("total_system_memory"),
        }
    }

    /// The size of the data. Redis subtracts the size of client buffers at the last check from its
    /// current memory. While the buffers shrink, the result can be negative, which Redis prints as
    /// about 2^64.
    pub fn dataset_bytes(&self, memory: &MemoryInfo) -> u64 {
        let bytes = self.bytes("used_memory_dataset");
        if memory.used > 0 && bytes > memory.used { 0 } else { bytes }
    }

    /// A replication offset. Redis uses signed numbers.
    pub fn offset(&self, name: &'static str) -> Result<u64, InfoError> {
        let offset = self.require(name)?.parse::<i64>().ok().and_then(|it| u64::try_from(it).ok());
        offset.ok_or(InfoError::Invalid(name))
    }

    pub fn flag(&self, name: &'static str) -> Result<bool, InfoError> {
        match self.require(name)? {
            "0" => Ok(false),
            "1" => Ok(true),
            _ => Err(InfoError::Invalid(name)),
        }
    }

    pub fn id(&self, name: &'static str) -> Result<HexId, InfoError> {
        HexId::parse(self.require(name)?).ok_or(InfoError::Invalid(name))
    }

    /// Progress of a full copy. A replica that loads the received copy still reports that it syncs,
    /// and then only the load progresses. So the sum grows as long as either does.
    pub fn loaded_bytes(&self, syncing: bool, loading: bool) -> u64 {
        let read = if syncing { self.number_or_zero("master_sync_read_bytes") } else { 0 };
        let loaded = if loading { self.number_or_zero("loading_loaded_bytes") } else { 0 };
        read.saturating_add(loaded)
    }

    pub fn upstream(&self) -> Option<RedisAddr> {
        let ip = self.get("master_host")?.parse::<IpAddr>().ok()?;
        Some(RedisAddr::new(ip, self.number("master_port")?))
    }

    /// The lines `slaveN:ip=…,port=…,state=…,offset=…,lag=…`. Invalid lines are skipped, because no
    /// decision depends on them. Port 0 is not a replica, but a connection that only reads a copy.
    pub fn attached_replicas(&self) -> Vec<AttachedReplica> {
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

    pub fn syncs(&self) -> Option<SyncCounters> {
        Some(SyncCounters {
            full: self.number("sync_full")?,
            partial: self.number_or_zero("sync_partial_ok"),
            partial_refused: self.number_or_zero("sync_partial_err"),
        })
    }

    pub fn clients(&self) -> Option<ClientsInfo> {
        // Redis counts both in 32 bits.
        let number = |name| self.number::<u32>(name).map(u64::from);
        let max = number("maxclients").filter(|max| *max > 0)?;
        Some(ClientsInfo { connected: number("connected_clients")?, max })
    }

    /// Sums up `dbN:keys=K,…`. Without such a line there are no keys. A line with an impossible
    /// number counts as one key, so that a copy with keys never counts as empty.
    pub fn keys(&self, memory: &MemoryInfo) -> u64 {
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
    pub fn databases(&self) -> u32 {
        let number = |field: &str| field.strip_prefix("db")?.parse::<u32>().ok();
        let last = self.pairs().filter_map(|(field, _)| number(field)).max();
        last.map_or(0, |last| last.saturating_add(1))
    }
}

/// A plausible duration: negative and huge values come from a changed clock.
fn parse_seconds(text: &str) -> Option<Duration> {
    text.parse::<u32>().ok().map(|seconds| Duration::from_secs(seconds.into()))
}

/// Whether a field has this name followed by a number.
fn is_numbered_field(field: &str, name: &str) -> bool {
    let number = field.strip_prefix(name);
    number.is_some_and(|n| !n.is_empty() && n.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Parses `7.0.15`. A suffix such as `-rc1` is ignored, and a missing patch version is 0.
pub(super) fn parse_version(text: &str) -> Result<Version, InfoError> {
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
