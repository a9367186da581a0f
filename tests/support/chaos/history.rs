//! The record of what the clients saw: which writes were acknowledged and when, which of them are
//! missing, and which fault caused that. All times are those of [`super::now_us`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{Connection, RedisResult, Value};

use super::registers::RegisterHistory;
use super::{is_missed_time_limit, lock, too_late};

/// A write that was acknowledged this shortly before a crash may not have been replicated yet.
const REPLICATION_LAG_US: u64 = 500_000;

/// After a partition has healed, the losing master may acknowledge writes for this long.
const SPLIT_BRAIN_GRACE_US: u64 = 1_000_000;

/// The names of the stream, of the queue, and of the list to which the worker moves each job.
pub(super) const STREAM: &str = "stream";
pub(super) const QUEUE: &str = "queue";
pub(super) const FINISHED_JOBS: &str = "finished";

/// How a writer stores its numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterKind {
    /// A key for each number, with `SET`.
    Set,
    /// The same with a script.
    Script,
    /// The same with a script that keeps Redis busy first.
    SlowScript,
    /// The same inside `MULTI` and `EXEC`.
    Transaction,
    /// An entry of the stream, with the id `1-NUMBER`.
    Stream,
    /// A job in the queue.
    Queue,
}

/// The numbers of all stream entries in a reply, however deeply they are nested.
pub(super) fn stream_numbers(reply: &Value) -> Vec<u32> {
    match reply {
        Value::Array(items) => items.iter().flat_map(stream_numbers).collect(),
        Value::BulkString(text) => {
            let number = text.strip_prefix(b"1-").and_then(|it| str::from_utf8(it).ok());
            number.and_then(|it| it.parse().ok()).into_iter().collect()
        }
        _ => Vec::new(),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckedWrite {
    pub number: u32,
    pub sent_at: u64,
    pub acked_at: u64,
    /// The node whose proxy the client used.
    pub via: u8,
    /// The node whose Redis executed the write, or 0 if the client did not ask.
    pub executed_by: u8,
    /// The first 16 digits of the replication id of the Redis that executed the write. They change
    /// with every promotion. `None` if they are not known.
    pub promotion: Option<u64>,
}

/// A request got a `value` of a counter that is too low: the counter was already known to have
/// reached `floor` before the request was sent.
#[derive(Clone, Copy, Debug)]
pub struct CounterRegression {
    pub at: u64,
    pub via: u8,
    pub floor: u64,
    pub value: u64,
    pub read: bool,
}

impl CounterRegression {
    fn describe(&self) -> String {
        let verb = if self.read { "read" } else { "counted up to" };
        let Self { at, via, floor, value, .. } = self;
        format!(
            "at {} ms a client of {via} {verb} {value}; before, {floor} was confirmed",
            at / 1000
        )
    }
}

/// A fault that was injected, with its start and end.
#[derive(Clone, Debug)]
pub struct FaultRecord {
    pub name: String,
    /// The affected nodes. An empty list means all nodes.
    pub hosts: Vec<u8>,
    pub start: u64,
    pub end: u64,
}

/// What all clients of one workload saw.
pub struct ClientHistory {
    /// All keys and channels of the workload start with this text.
    pub key_prefix: String,
    kinds: Vec<WriterKind>,
    writers: Vec<Mutex<WriterLog>>,
    observations: Mutex<Observations>,
    messages: Mutex<MessageOrderChecker>,
    /// The number of messages that the subscriber has received.
    pub received: AtomicU64,
    pub popped: AtomicU64,
    /// How many writes of unique keys were acknowledged.
    pub written: AtomicU64,
    incr_results: Mutex<BTreeSet<(usize, u64)>>,
    pub registers: RegisterHistory,
}

#[derive(Default)]
struct WriterLog {
    acks: Vec<AckedWrite>,
    /// The number of `acks` that earlier checks have covered.
    checked: usize,
}

/// What the clients saw during one step, apart from acknowledgements.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    pub errors: u64,
    pub errors_by_kind: BTreeMap<String, u64>,
    pub regressions: Vec<String>,
    /// Messages that came twice or out of order, elements popped twice, damaged big values.
    pub anomalies: Vec<String>,
    /// Replies that do not fit their requests.
    pub wrong_replies: Vec<String>,
    /// Results that more than one `INCR` returned.
    pub duplicate_results: Vec<String>,
    popped: BTreeSet<(&'static str, u32)>,
}

impl Observations {
    /// Adds the observations of another workload.
    pub fn merge(mut self, other: Self) -> Self {
        self.errors += other.errors;
        for (kind, count) in other.errors_by_kind {
            *self.errors_by_kind.entry(kind).or_default() += count;
        }
        self.regressions.extend(other.regressions);
        self.anomalies.extend(other.anomalies);
        self.wrong_replies.extend(other.wrong_replies);
        self.duplicate_results.extend(other.duplicate_results);
        self
    }
}

impl ClientHistory {
    pub fn new(key_prefix: String, kinds: Vec<WriterKind>) -> Self {
        Self {
            key_prefix,
            writers: kinds.iter().map(|_| Mutex::default()).collect(),
            kinds,
            observations: Mutex::default(),
            messages: Mutex::default(),
            received: AtomicU64::new(0),
            popped: AtomicU64::new(0),
            written: AtomicU64::new(0),
            incr_results: Mutex::default(),
            registers: RegisterHistory::default(),
        }
    }

    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.key_prefix)
    }

    pub(super) fn write_key(&self, writer: u8, number: u32) -> String {
        format!("{}w{writer}:{number}", self.key_prefix)
    }

    pub fn record_ack(&self, writer: u8, ack: AckedWrite) {
        self.written.fetch_add(1, Ordering::Relaxed);
        if let Some(writes) = self.writers.get(usize::from(writer)) {
            lock(writes).acks.push(ack);
        }
    }

    pub fn record_error(&self, via: u8, error: &redis::RedisError) {
        if error.kind() == redis::ErrorKind::UnexpectedReturnType {
            self.record_wrong_reply(via, &error.to_string());
        }
        let mut observations = lock(&self.observations);
        observations.errors += 1;
        let text = format!("{error}");
        let kind = format!("via {via}: {}", text.chars().take(60).collect::<String>());
        // An error text may contain a port or a time, so the number of kinds needs a limit.
        if observations.errors_by_kind.len() < 30 || observations.errors_by_kind.contains_key(&kind)
        {
            *observations.errors_by_kind.entry(kind).or_default() += 1;
        }
    }

    pub fn record_wrong_reply(&self, via: u8, description: &str) {
        lock(&self.observations)
            .wrong_replies
            .push(format!("WRONG REPLY through {via}: {description}"));
    }

    pub fn record_regression(&self, regression: CounterRegression) {
        lock(&self.observations).regressions.push(regression.describe());
    }

    /// Records that `INCR` of a counter returned `value`.
    pub fn record_incr(&self, counter: usize, value: u64) {
        if !lock(&self.incr_results).insert((counter, value)) {
            let line = format!("two INCR of counter {counter} returned {value}");
            lock(&self.observations).duplicate_results.push(line);
        }
    }

    /// How many different results `INCR` returned.
    pub fn incr_count(&self) -> u64 {
        lock(&self.incr_results).len() as u64
    }

    pub fn record_message(&self, number: u64) {
        self.received.fetch_add(1, Ordering::Relaxed);
        let anomaly = lock(&self.messages).record_message(number);
        lock(&self.observations).anomalies.extend(anomaly);
    }

    /// Records that it is unknown whether this message was published.
    pub fn record_publish_error(&self, number: u64) {
        lock(&self.messages).record_publish_error(number);
    }

    /// Records that a consumer took a number from the queue or the stream.
    pub fn record_pop(&self, source: &'static str, number: u32) {
        self.popped.fetch_add(1, Ordering::Relaxed);
        let mut observations = lock(&self.observations);
        if !observations.popped.insert((source, number)) {
            observations.anomalies.push(format!("the {source} delivered {number} twice"));
        }
    }

    pub fn record_large_value(&self, intact: bool) {
        if !intact {
            lock(&self.observations).anomalies.push("a value of 1 MiB was damaged".into());
        }
    }

    /// Returns the observations since the last call.
    pub fn take_observations(&self) -> Observations {
        let mut observations = lock(&self.observations);
        // An element must not be popped again in a later step either.
        let popped = observations.popped.clone();
        std::mem::replace(&mut *observations, Observations { popped, ..Observations::default() })
    }

    /// When the first write was acknowledged.
    pub fn first_ack(&self) -> Option<u64> {
        self.writers.iter().filter_map(|w| Some(lock(w).acks.first()?.acked_at)).min()
    }

    /// When the last write was acknowledged.
    pub fn last_ack(&self) -> Option<u64> {
        self.writers.iter().filter_map(|w| Some(lock(w).acks.last()?.acked_at)).max()
    }

    /// Whether a write that was sent after `time` has been acknowledged.
    pub fn has_write_sent_after(&self, time: u64) -> bool {
        self.writers.iter().any(|w| lock(w).acks.last().is_some_and(|ack| ack.sent_at > time))
    }

    /// Returns a line for each pair of masters that acknowledged writes at the same time after
    /// `since`.
    ///
    /// If a write was sent after the new master's first acknowledgement, and the old master
    /// acknowledged it, no delay explains that. If only the reply came later, the client may have
    /// waited for a CPU, so that is a missed time limit. With `late_replies`, as in the durable
    /// mode, it is allowed: a reply of the old master may wait until the new one has the write.
    pub fn overlapping_masters(&self, since: u64, late_replies: bool) -> Vec<String> {
        struct Master {
            host: u8,
            first_ack: u64,
            last_sent: u64,
            last_ack: u64,
        }
        let mut by_promotion: BTreeMap<u64, Master> = BTreeMap::new();
        for writer in &self.writers {
            let writes = lock(writer);
            let first = writes.acks.partition_point(|a| a.acked_at < since);
            for ack in writes.acks.get(first..).unwrap_or_default() {
                let Some(id) = ack.promotion else { continue };
                let host = ack.executed_by;
                let new = Master { host, first_ack: u64::MAX, last_sent: 0, last_ack: 0 };
                let master = by_promotion.entry(id).or_insert(new);
                master.first_ack = master.first_ack.min(ack.acked_at);
                master.last_sent = master.last_sent.max(ack.sent_at);
                master.last_ack = master.last_ack.max(ack.acked_at);
            }
        }
        let mut masters: Vec<Master> = by_promotion.into_values().collect();
        masters.sort_by_key(|master| master.first_ack);
        let mut found = Vec::new();
        for (index, old) in masters.iter().enumerate() {
            // A plain server also takes a new replication id when it gets its first replica.
            for new in masters[index + 1..].iter().filter(|new| new.host != old.host) {
                let describe = |event: &str, at: u64| {
                    let ms = (at - new.first_ack) as f64 / 1000.0;
                    format!("{} {event} {ms:.1} ms after {} had opened", old.host, new.host)
                };
                if old.last_sent >= new.first_ack {
                    let text = describe("acknowledged a write that was sent", old.last_sent);
                    found.push(format!("TWO MASTERS: {text}"));
                } else if old.last_ack >= new.first_ack && !late_replies {
                    found.push(too_late(describe("replied to a write", old.last_ack)));
                }
            }
        }
        found
    }

    /// Returns the longest time from `since` to `until` in which no writer had an acknowledgement,
    /// and the longest such time of a single writer.
    pub fn longest_outages(&self, since: u64, until: u64) -> (Duration, Duration) {
        // The other writers pause for longer, so their gaps are no outages.
        let steady = self.writers.iter().zip(&self.kinds).filter(|(_, k)| **k == WriterKind::Set);
        let mut all = Vec::new();
        let mut worst = 0;
        for (writer, _) in steady {
            let writes = lock(writer);
            let first = writes.acks.partition_point(|a| a.acked_at < since);
            let times = writes.acks.get(first..).unwrap_or_default().iter().map(|a| a.acked_at);
            let times: Vec<u64> = times.take_while(|at| *at <= until).collect();
            worst = worst.max(longest_gap(&times, since, until));
            all.extend(times);
        }
        all.sort_unstable();
        let total_outage = longest_gap(&all, since, until);
        (Duration::from_micros(total_outage), Duration::from_micros(worst))
    }

    /// Returns the writes that were acknowledged before `until` and that the server lacks, each
    /// with its writer. Writes that were checked before are skipped unless `recheck_all` is set.
    pub fn missing_writes(
        &self,
        server: &mut Connection,
        until: u64,
        recheck_all: bool,
    ) -> RedisResult<Vec<(u8, AckedWrite)>> {
        let mut acks = Vec::new();
        for (id, writer) in (0..).zip(&self.writers) {
            let writes = lock(writer);
            let end = writes.acks.partition_point(|a| a.acked_at <= until);
            let start = if recheck_all { 0 } else { writes.checked.min(end) };
            acks.extend(writes.acks[start..end].iter().map(|ack| (id, *ack)));
        }
        self.missing_among(server, &acks)
    }

    /// Returns those of the `writes`, each with its writer, that the server lacks.
    pub fn missing_among(
        &self,
        server: &mut Connection,
        writes: &[(u8, AckedWrite)],
    ) -> RedisResult<Vec<(u8, AckedWrite)>> {
        let mut lost = Vec::new();
        for (id, kind) in (0..).zip(&self.kinds) {
            let own = writes.iter().filter(|(writer, _)| *writer == id);
            let acks: Vec<AckedWrite> = own.map(|(_, ack)| *ack).collect();
            let stored = self.stored_numbers(server, id, *kind, &acks)?;
            lost.extend(acks.iter().filter(|a| !stored.contains(&a.number)).map(|ack| (id, *ack)));
        }
        Ok(lost)
    }

    /// The numbers of a writer that the server has, at least those of `acks`.
    fn stored_numbers(
        &self,
        server: &mut Connection,
        writer: u8,
        kind: WriterKind,
        acks: &[AckedWrite],
    ) -> RedisResult<BTreeSet<u32>> {
        let mut stored = BTreeSet::new();
        let Some(first) = acks.first() else { return Ok(stored) };
        match kind {
            WriterKind::Stream => {
                let range = (self.key(STREAM), format!("1-{}", first.number), "+");
                stored.extend(stream_numbers(&redis::cmd("XRANGE").arg(range).query(server)?));
            }
            // A job only moves from the first list to the second, so it cannot slip between the
            // two reads.
            WriterKind::Queue => {
                for list in [QUEUE, FINISHED_JOBS] {
                    let range = (self.key(list), 0, -1);
                    stored.extend(redis::cmd("LRANGE").arg(range).query::<Vec<u32>>(server)?);
                }
            }
            _ => {
                for batch in acks.chunks(500) {
                    let keys: Vec<_> =
                        batch.iter().map(|a| self.write_key(writer, a.number)).collect();
                    let found: Vec<Option<String>> = redis::cmd("MGET").arg(keys).query(server)?;
                    let present = batch.iter().zip(found).filter(|(_, value)| value.is_some());
                    stored.extend(present.map(|(ack, _)| ack.number));
                }
            }
        }
        Ok(stored)
    }

    /// Forgets what a restore or an import has replaced: each writer's writes before the first one
    /// that the master has, and all that depends on earlier values. The clients must have ended.
    pub fn forget_replaced(&self, master: &mut Connection) -> RedisResult<()> {
        let missing = self.missing_writes(master, u64::MAX, true)?;
        let missing: BTreeSet<_> = missing.iter().map(|(id, ack)| (*id, ack.number)).collect();
        for (id, writer) in (0..).zip(&self.writers) {
            let acks = std::mem::take(&mut *lock(writer)).acks.into_iter();
            lock(writer).acks =
                acks.skip_while(|ack| missing.contains(&(id, ack.number))).collect();
        }
        self.registers.clear();
        let wrong_replies = self.take_observations().wrong_replies;
        lock(&self.observations).wrong_replies = wrong_replies;
        Ok(())
    }

    /// Marks all writes before `until` as checked, and forgets the `lost` ones so that they are not
    /// reported twice.
    pub fn mark_checked(&self, until: u64, lost: &[(u8, AckedWrite)]) {
        for (id, writer) in (0_u8..).zip(&self.writers) {
            let mut writes = lock(writer);
            let is_lost =
                |a: &AckedWrite| lost.iter().any(|(w, l)| *w == id && l.number == a.number);
            if !lost.is_empty() {
                writes.acks.retain(|a| !is_lost(a));
            }
            writes.checked = writes.acks.partition_point(|a| a.acked_at <= until);
        }
    }

    /// Forgets all writes, after a step has destroyed the data on purpose.
    pub fn clear_writes(&self) {
        for writer in &self.writers {
            *lock(writer) = WriterLog::default();
        }
    }
}

/// Finds the fault to blame for the loss of a write that node `by` executed and that was
/// acknowledged at `at`. In this order: a fault of that node soon afterwards, a fault of that node
/// at the time, any fault at the time, the next fault.
pub fn find_cause(faults: &[FaultRecord], at: u64, by: u8) -> Option<&FaultRecord> {
    // If `by` is 0, any node may have executed the write.
    let affects_node = |f: &&FaultRecord| f.hosts.is_empty() || by == 0 || f.hosts.contains(&by);
    let starts_soon_after = |f: &&FaultRecord| f.start > at && f.start < at + REPLICATION_LAG_US;
    let during =
        |f: &&FaultRecord| f.start <= at && at <= f.end.saturating_add(SPLIT_BRAIN_GRACE_US);
    let next = || faults.iter().filter(|f| f.start > at).min_by_key(|f| f.start);
    faults
        .iter()
        .find(|f| affects_node(f) && starts_soon_after(f))
        .or_else(|| faults.iter().rev().find(|f| affects_node(f) && during(f)))
        .or_else(|| faults.iter().rev().find(during))
        .or_else(next)
}

/// Groups the lost writes by fault, master and proxy, and describes each group in a line.
pub fn describe_losses(lost: &[(u8, AckedWrite)], faults: &[FaultRecord]) -> Vec<String> {
    let mut groups: BTreeMap<(u64, u8, u8), Vec<&AckedWrite>> = BTreeMap::new();
    for (_, ack) in lost {
        let start = find_cause(faults, ack.acked_at, ack.executed_by).map_or(0, |f| f.start);
        groups.entry((start, ack.executed_by, ack.via)).or_default().push(ack);
    }
    let line = |((start, by, via), acks): ((u64, u8, u8), Vec<&AckedWrite>)| {
        let name = faults.iter().find(|f| f.start == start).map_or("no fault", |f| &f.name);
        let after = |at: u64| (at as f64 - start as f64) / 1000.0;
        let first = acks.iter().map(|a| a.acked_at).min().map_or(0.0, after);
        let last = acks.iter().map(|a| a.acked_at).max().map_or(0.0, after);
        format!(
            "{} writes, executed by {by} through {via}, lost to: {name}; \
             acknowledged {first:.1} to {last:.1} ms after it began",
            acks.len()
        )
    };
    groups.into_iter().map(line).collect()
}

fn longest_gap(times: &[u64], since: u64, until: u64) -> u64 {
    let mut last = since;
    let gaps =
        times.iter().chain([&until]).map(|at| at.saturating_sub(std::mem::replace(&mut last, *at)));
    gaps.max().unwrap_or(0)
}

/// Checks that the subscriber receives each message at most once, and in order.
#[derive(Default)]
struct MessageOrderChecker {
    /// The messages whose `PUBLISH` failed. Redis may still execute it, even after later ones.
    uncertain: BTreeSet<u64>,
    received: BTreeSet<u64>,
}

impl MessageOrderChecker {
    /// Records that the `PUBLISH` of this message failed. The caller must do so before it publishes
    /// the next message.
    fn record_publish_error(&mut self, number: u64) {
        self.uncertain.insert(number);
    }

    /// Returns a description if the message is a duplicate or out of order.
    fn record_message(&mut self, number: u64) -> Option<String> {
        let late = self.received.last().is_some_and(|last| *last > number);
        if !self.received.insert(number) {
            return Some(format!("message {number} came twice"));
        }
        (late && !self.uncertain.contains(&number)).then(|| format!("message {number} came late"))
    }
}

/// Tests the checks for lost writes, outages and two masters with known histories. A broken check
/// would let every run pass.
pub fn self_check_history() -> Result<(), String> {
    let fault = |name: &str, start, end, host| {
        let ms = |t: u64| t * 1000;
        FaultRecord { name: name.into(), hosts: vec![host], start: ms(start), end: ms(end) }
    };
    let faults =
        [fault("one", 1000, 2000, 1), fault("two", 1500, 4000, 2), fault("three", 9000, 9001, 3)];
    let expectations = [
        (900, 1, "one"),
        (1200, 1, "one"),
        (1200, 2, "two"),
        (1600, 1, "one"),
        (3500, 1, "two"),
        (6000, 1, "three"),
        (10_900, 1, ""),
    ];
    for (at, by, expected) in expectations {
        let found = find_cause(&faults, at * 1000, by).map_or("", |f| f.name.as_str());
        if found != expected {
            return Err(format!("a loss of {by} at {at} is blamed on {found:?}, not {expected:?}"));
        }
    }
    let history = ClientHistory::new(String::new(), vec![WriterKind::Set, WriterKind::SlowScript]);
    for (number, at) in [(0, 1_000), (1, 2_000), (2, 9_000)] {
        let (executed_by, promotion) = if number > 1 { (1, Some(1)) } else { (2, Some(0)) };
        history.record_ack(
            0,
            AckedWrite { number, sent_at: at, acked_at: at, via: 1, executed_by, promotion },
        );
    }
    if !history.overlapping_masters(0, false).is_empty() {
        return Err("one master after another is taken for two".into());
    }
    let outage = history.longest_outages(1_000, 10_000);
    if outage != (Duration::from_millis(7), Duration::from_millis(7)) {
        return Err(format!("an outage of 7 ms is measured as {outage:?}"));
    }
    // The old master replies after the new one has opened at 9 ms: first to an earlier write, then
    // to a later one. Each entry of a result says whether a busy machine excuses it.
    for (sent_at, expected) in [(0, [&[true][..], &[]]), (9_200, [&[false], &[false]])] {
        let (executed_by, promotion) = (2, Some(0));
        let ack =
            AckedWrite { number: 0, sent_at, acked_at: 9_500, via: 2, executed_by, promotion };
        history.record_ack(1, ack);
        for (late_replies, expected) in [false, true].into_iter().zip(expected) {
            let found = history.overlapping_masters(0, late_replies);
            if !found.iter().map(|it| is_missed_time_limit(it)).eq(expected.iter().copied()) {
                return Err(format!("sent at {sent_at}, late replies {late_replies}: {found:?}"));
            }
        }
    }
    Ok(())
}

/// Tests the check of messages with a known sequence.
pub fn self_check_message_order() -> Result<(), String> {
    let mut checker = MessageOrderChecker::default();
    checker.record_publish_error(2);
    let found: Vec<String> =
        [1, 4, 2, 3, 4, 5].into_iter().filter_map(|n| checker.record_message(n)).collect();
    if found != ["message 3 came late", "message 4 came twice"] {
        return Err(format!("the check of messages finds: {found:?}"));
    }
    Ok(())
}
