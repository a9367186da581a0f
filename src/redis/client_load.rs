//! Finds out whether clients exhaust the memory or the connections of a Redis, in a hive or a cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::replace;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use hive_status::problem::{Code, Problem};

use crate::client::{RedisConnection, RedisReply};
use crate::info::{MemoryInfo, RedisInfo};

const MIB: u64 = 1 << 20;
/// Buffers of this size are normal, whatever `maxmemory` is.
const NORMAL_BUFFER_BYTES: u64 = 16 * MIB;
/// A burst takes seconds, so it is reported for long enough that a person can still see it.
const CLIENT_MEMORY_REPORT_PERIOD: Duration = Duration::from_secs(300);
/// Listing ten thousand clients blocks Redis for some milliseconds, so it is done only this often.
pub const CLIENT_COUNT_INTERVAL: Duration = Duration::from_secs(5);
const MAX_NAMED_CLIENTS: usize = 3;

/// Tracks the memory that the buffers of clients take in one Redis, also across its restarts.
#[derive(Default)]
pub struct ClientMemory {
    /// The counters in the latest `INFO` that had them.
    closed: Option<ClosedClients>,
    replicas: u32,
    /// Since that `INFO`, a replica has had a large buffer or has left.
    may_have_closed_replica: bool,
    burst: Option<Burst>,
}

/// The connections that Redis has closed since its start, because their buffers were too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedClients {
    /// By `maxmemory-clients` or `client-query-buffer-limit`.
    pub evicted: u64,
    /// By `client-output-buffer-limit`, which also closes replicas.
    pub over_output_limit: u64,
}

struct Burst {
    seen_at: Instant,
    peak_bytes: u64,
    closed_clients: u64,
}

impl ClientMemory {
    pub fn observe(&mut self, info: &RedisInfo, now: Instant) {
        self.burst.take_if(|it| now - it.seen_at >= CLIENT_MEMORY_REPORT_PERIOD);
        let (closed, memory) = (self.count_closed_clients(info).unwrap_or(0), info.memory);
        let is_large = memory.max > 0 && memory.clients >= NORMAL_BUFFER_BYTES.max(memory.max / 4);
        if closed > 0 || is_large || (memory.is_full() && !memory.is_filled_by_data()) {
            let new = Burst { seen_at: now, peak_bytes: 0, closed_clients: 0 };
            let burst = self.burst.get_or_insert(new);
            (burst.seen_at, burst.peak_bytes) = (now, burst.peak_bytes.max(memory.clients));
            burst.closed_clients = burst.closed_clients.saturating_add(closed);
        }
    }

    /// The clients that Redis has closed since the last `INFO` with these counters.
    fn count_closed_clients(&mut self, info: &RedisInfo) -> Option<u64> {
        let replicas = info.replication.replicas;
        let is_behind = info.memory.not_counted_for_evict >= NORMAL_BUFFER_BYTES;
        self.may_have_closed_replica |=
            replace(&mut self.replicas, replicas) > replicas || is_behind;
        let closed = info.closed_clients?;
        let is_replica = replace(&mut self.may_have_closed_replica, is_behind);
        let before = self.closed.replace(closed)?;
        let over_limit = closed.over_output_limit.saturating_sub(before.over_output_limit);
        let of_clients = if is_replica { 0 } else { over_limit };
        Some(closed.evicted.saturating_sub(before.evicted).saturating_add(of_clients))
    }

    /// `server` names the Redis in the message.
    pub fn problem(&self, server: &str) -> Option<Problem> {
        let Burst { peak_bytes, closed_clients, .. } = *self.burst.as_ref()?;
        // A burst can begin and end between two polls.
        let size = (peak_bytes >= MIB).then(|| format!("at least {} MiB; ", peak_bytes / MIB));
        let size = size.unwrap_or_default();
        let detail = format!("{server} ({size}disconnected clients: {closed_clients})");
        Some(Problem::new(Code::ClientMemory, &[&detail]))
    }
}

impl MemoryInfo {
    /// Whether the data leaves less than a tenth of `maxmemory`. Otherwise deleting keys is no cure for
    /// `-OOM`.
    pub fn is_filled_by_data(&self) -> bool {
        let buffers = self.not_counted_for_evict + self.clients;
        self.max > 0 && self.used.saturating_sub(buffers) > self.max - self.max / 10
    }
}

/// Counts the connections of each address. A full Redis accepts no other connection for this, and this one
/// keeps only both ends of a long reply. The result is then a sample of the oldest and the newest clients.
pub async fn count_clients(connection: &RedisConnection) -> BTreeMap<IpAddr, u64> {
    let mut counts = BTreeMap::new();
    if let RedisReply::Text(list) = connection.query(&["CLIENT", "LIST"]).await {
        let fields = list.split(' ').filter_map(|field| field.strip_prefix("addr="));
        for addr in fields.filter_map(|addr| addr.parse::<SocketAddr>().ok()) {
            *counts.entry(addr.ip().to_canonical()).or_default() += 1;
        }
    }
    counts
}

/// A sentence to append to a message, with the addresses that have the most connections to `server`.
pub fn describe_clients(server: &str, counts: &BTreeMap<IpAddr, u64>) -> String {
    let (total, mut counts) = (counts.values().sum::<u64>(), Vec::from_iter(counts));
    counts.sort_by_key(|(_, count)| Reverse(**count));
    let describe =
        |(ip, count): &(&IpAddr, &u64)| format!("{ip} with {} %", **count * 100 / total.max(1));
    let named: Vec<String> = counts.iter().take(MAX_NAMED_CLIENTS).map(describe).collect();
    match total {
        0 => String::new(),
        _ => {
            format!(". The clients with the most connections to {server} are {}", named.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A master with 400 MiB of data.
    fn info(client_mib: u64, evicted: u64, over_output_limit: u64) -> RedisInfo {
        let text = include_str!("../../tests/corpus/info/redis-6-2-master");
        let (clients, max) = (client_mib * MIB, 512 * MIB);
        RedisInfo {
            memory: MemoryInfo { used: 400 * MIB + clients, clients, max, ..MemoryInfo::default() },
            closed_clients: Some(ClosedClients { evicted, over_output_limit }),
            ..RedisInfo::parse(text).expect("a valid INFO")
        }
    }

    #[test]
    fn large_buffers_and_closed_clients_are_reported_for_a_while() {
        let mut slow_replica = info(1, 5, 6);
        slow_replica.memory.not_counted_for_evict = 200 * MIB;
        for (next, is_reported) in [
            (info(100, 5, 5), false),
            (info(120, 5, 5), true),
            (info(1, 6, 5), true),
            (info(1, 5, 6), true),
            (info(1, 0, 0), false),
            (slow_replica, false),
        ] {
            let (mut memory, now) = (ClientMemory::default(), Instant::now());
            memory.observe(&info(1, 5, 5), now);
            memory.observe(&next, now);
            memory.observe(&info(1, 0, 0), now + CLIENT_MEMORY_REPORT_PERIOD / 2);
            assert_eq!(memory.problem("Redis").is_some(), is_reported, "{next:?}");
            memory.observe(&info(1, 0, 0), now + CLIENT_MEMORY_REPORT_PERIOD);
            assert_eq!(memory.problem("Redis"), None);
        }
    }

    #[test]
    fn buffers_are_no_data() {
        let memory = info(200, 0, 0).memory;
        assert!(memory.is_full() && !memory.is_filled_by_data());
        assert!(MemoryInfo { clients: 100 * MIB, ..memory }.is_filled_by_data());
    }
}
