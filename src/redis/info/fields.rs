//! Finds and parses single fields.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use hive_election::{Id, RedisAddr, Version};

use super::{ATTACHED, Attached, Clients, InfoError, Memory, Syncs};
use crate::client::short;

/// Maximum memory of a process on a 64-bit machine.
const ADDRESSABLE: u64 = 1 << 47;

/// The fields of an `INFO` as it lists them. Sorting its two hundred lines takes longer than comparing
/// them with the forty names that are read.
pub(super) struct Fields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Fields<'a> {
    pub fn of(text: &'a str) -> Fields<'a> {
        Fields(text.lines().filter_map(|line| line.split_once(':')).collect())
    }

    fn pairs(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.iter().copied()
    }

    /// If a name occurs twice, the first one counts.
    pub fn find(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(field, _)| *field == name).map(|(_, value)| value.trim_end())
    }

    /// Whether the field has this value.
    pub fn says(&self, name: &str, value: &str) -> bool {
        self.find(name) == Some(value)
    }

    pub fn text(&self, name: &'static str) -> Result<&'a str, InfoError> {
        self.find(name).ok_or(InfoError::Missing(name))
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.find(name)?.parse().ok()
    }

    /// A number that is only shown.
    pub fn count(&self, name: &str) -> u64 {
        self.number(name).unwrap_or(0)
    }

    /// A size in bytes; 0 if it is missing or impossible.
    pub fn bytes(&self, name: &str) -> u64 {
        self.number(name).filter(|bytes| *bytes <= ADDRESSABLE).unwrap_or(0)
    }

    pub fn seconds(&self, name: &str) -> Option<Duration> {
        seconds(self.find(name)?)
    }

    pub fn memory(&self) -> Memory {
        Memory {
            used: self.bytes("used_memory"),
            uncounted: self.bytes("mem_not_counted_for_evict"),
            resident: self.bytes("used_memory_rss"),
            max: self.bytes("maxmemory"),
            evicts: self.find("maxmemory_policy").is_some_and(|policy| policy != "noeviction"),
            system: self.bytes("total_system_memory"),
        }
    }

    /// The size of the data. Redis subtracts the size of client buffers at the last check from its
    /// current memory. While the buffers shrink, the result can be negative, which Redis prints as
    /// about 2^64.
    pub fn dataset(&self, memory: &Memory) -> u64 {
        let bytes = self.bytes("used_memory_dataset");
        if memory.used > 0 && bytes > memory.used { 0 } else { bytes }
    }

    /// A replication offset. Redis uses signed numbers.
    pub fn offset(&self, name: &'static str) -> Result<u64, InfoError> {
        let offset = self.text(name)?.parse::<i64>().ok().and_then(|it| u64::try_from(it).ok());
        offset.ok_or(InfoError::Invalid(name))
    }

    pub fn flag(&self, name: &'static str) -> Result<bool, InfoError> {
        match self.text(name)? {
            "0" => Ok(false),
            "1" => Ok(true),
            _ => Err(InfoError::Invalid(name)),
        }
    }

    pub fn id(&self, name: &'static str) -> Result<Id, InfoError> {
        Id::parse(self.text(name)?).ok_or(InfoError::Invalid(name))
    }

    /// Progress of a full copy. A replica that loads the received copy still reports that it syncs,
    /// and then only the load progresses. So the sum grows as long as either does.
    pub fn loaded_bytes(&self, syncing: bool, loading: bool) -> u64 {
        let read = if syncing { self.count("master_sync_read_bytes") } else { 0 };
        let loaded = if loading { self.count("loading_loaded_bytes") } else { 0 };
        read.saturating_add(loaded)
    }

    pub fn upstream(&self) -> Option<RedisAddr> {
        let ip = self.find("master_host")?.parse::<IpAddr>().ok()?;
        Some(RedisAddr::new(ip, self.number("master_port")?))
    }

    /// The lines `slaveN:ip=…,port=…,state=…,offset=…,lag=…`. Invalid lines are skipped, because no
    /// decision depends on them. Port 0 is not a replica, but a connection that only reads a copy.
    pub fn attached(&self) -> Vec<Attached> {
        let read = |value: &str| {
            let part = |name: &str| {
                let mut parts = value.split(',').filter_map(|part| part.split_once('='));
                parts.find(|(found, _)| *found == name).map(|(_, value)| value)
            };
            let port = part("port").filter(|port| *port != "0")?;
            Some(Attached {
                name: short(&format!("{}:{port}", part("ip")?)),
                online: part("state")? == "online",
                acknowledged: part("offset")?.parse().ok()?,
                ack_age: part("lag").and_then(seconds),
            })
        };
        let lines = self.pairs().filter(|(field, _)| numbered(field, "slave"));
        lines.filter_map(|(_, value)| read(value.trim_end())).take(ATTACHED).collect()
    }

    pub fn syncs(&self) -> Option<Syncs> {
        Some(Syncs {
            full: self.number("sync_full")?,
            partial: self.count("sync_partial_ok"),
            partial_refused: self.count("sync_partial_err"),
        })
    }

    pub fn clients(&self) -> Option<Clients> {
        // Redis counts both in 32 bits.
        let number = |name| self.number::<u32>(name).map(u64::from);
        let max = number("maxclients").filter(|max| *max > 0)?;
        Some(Clients { connected: number("connected_clients")?, max })
    }

    /// Sums up `dbN:keys=K,…`. Without such a line there are no keys. A line with an impossible
    /// number counts as one key, so that a copy with keys never counts as empty.
    pub fn keys(&self, memory: &Memory) -> u64 {
        let most = if memory.used > 0 { memory.used } else { ADDRESSABLE };
        let databases = self.pairs().filter(|(field, _)| numbered(field, "db"));
        let keys = databases.map(|(_, value)| {
            let keys = value.strip_prefix("keys=").and_then(|rest| rest.split(',').next());
            let keys = keys.and_then(|text| text.trim_end().parse::<u64>().ok());
            keys.filter(|keys| *keys <= most).unwrap_or(1)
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
fn seconds(text: &str) -> Option<Duration> {
    text.parse::<u32>().ok().map(|seconds| Duration::from_secs(seconds.into()))
}

/// Whether a field has this name followed by a number.
fn numbered(field: &str, name: &str) -> bool {
    let number = field.strip_prefix(name);
    number.is_some_and(|n| !n.is_empty() && n.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Parses `7.0.15`. A suffix such as `-rc1` is ignored, and a missing patch version is 0.
pub(super) fn version(text: &str) -> Result<Version, InfoError> {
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
