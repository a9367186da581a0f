//! Registers are a few keys that all clients write and read. This file records every request to
//! them, and tests whether the history is linearizable: one order of all requests explains every
//! reply, and a request that ended before another one began comes first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use redis::{Connection, RedisResult};

use super::{lock, now_us};

/// There are few registers, so that many requests overlap.
pub const REGISTERS: u8 = 3;

/// The value of a register before its first write.
pub const EMPTY: u64 = 0;

/// The end time of a request whose result is not known. Such a request may have been executed at
/// any time after its start.
pub const UNFINISHED: u64 = u64::MAX;

/// All requests to all registers of a hive.
#[derive(Default)]
pub struct RegisterHistory(Mutex<Vec<(u8, RegisterOp)>>);

/// The violations of linearizability.
#[derive(Debug, Default)]
pub struct RegisterConflicts {
    /// The violations among acknowledged writes. These are errors even without `--sync-reads`.
    pub acknowledged: Vec<String>,
    /// All violations, including reads of a write that was never acknowledged and then lost.
    pub all: Vec<String>,
}

impl RegisterHistory {
    /// Records the start of a write of `written`, or of a read. Returns a number for
    /// [`Self::finish`].
    pub fn start(&self, register: u8, written: Option<u64>) -> usize {
        let mut all = lock(&self.0);
        let (value, is_write) = (written.unwrap_or(EMPTY), written.is_some());
        all.push((register, RegisterOp { value, is_write, start: now_us(), end: UNFINISHED }));
        all.len() - 1
    }

    /// Records the reply to a request.
    pub fn finish(&self, number: usize, value: u64) {
        if let Some((_, request)) = lock(&self.0).get_mut(number) {
            (request.value, request.end) = (value, now_us());
        }
    }

    /// Forgets all requests.
    pub fn clear(&self) {
        lock(&self.0).clear();
    }

    /// How many requests were answered.
    pub fn finished_count(&self) -> u64 {
        lock(&self.0).iter().filter(|(_, request)| request.end != UNFINISHED).count() as u64
    }

    /// Tests the whole history of every register.
    pub fn find_conflicts(&self) -> RegisterConflicts {
        let all = lock(&self.0).clone();
        let mut conflicts = RegisterConflicts::default();
        for register in 0..REGISTERS {
            let known = |r: &RegisterOp| r.is_write || r.end != UNFINISHED;
            let matching =
                all.iter().filter(|(owner, request)| *owner == register && known(request));
            let mut requests: Vec<RegisterOp> = matching.map(|(_, request)| *request).collect();
            let name = |line| format!("register {register}: {line}");
            conflicts.all.extend(linearizability_conflicts(&requests).into_iter().map(name));
            // A write that was never acknowledged may be read and then be lost.
            let unfinished = requests.iter().filter(|r| r.end == UNFINISHED).map(|r| r.value);
            let unfinished: BTreeSet<u64> = unfinished.collect();
            requests.retain(|request| !unfinished.contains(&request.value));
            conflicts
                .acknowledged
                .extend(linearizability_conflicts(&requests).into_iter().map(name));
        }
        conflicts
    }
}

/// Writes the value `written`, or reads the register if that is `None`. Returns the value.
pub fn access_register(
    c: &mut Connection,
    key_prefix: &str,
    register: u8,
    written: Option<u64>,
) -> RedisResult<u64> {
    let key = format!("{key_prefix}register:{register}");
    match written {
        Some(value) => redis::cmd("SET").arg(key).arg(value).exec(c).map(|()| value),
        None => {
            let read: Option<u64> = redis::cmd("GET").arg(key).query(c)?;
            Ok(read.unwrap_or(EMPTY))
        }
    }
}

/// A write of a value, or a read that returned it. Every value is written once.
#[derive(Clone, Copy, Debug)]
pub struct RegisterOp {
    pub value: u64,
    pub is_write: bool,
    pub start: u64,
    pub end: u64,
}

/// The times of all requests that wrote or read one value. Intervals sort by `first_end`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ValueInterval {
    /// The earliest end of these requests.
    first_end: u64,
    /// The latest start of these requests.
    last_start: u64,
    value: u64,
    /// `None` if the value was read but never written.
    write_start: Option<u64>,
}

/// The test of Gibbons and Korach for a register with unique values, in O(n log n). The requests of
/// one value are adjacent in any valid order, so all requests of one value must precede all of
/// another. Returns a line for each contradiction, and nothing if the history is linearizable.
pub fn linearizability_conflicts(requests: &[RegisterOp]) -> Vec<String> {
    let empty = ValueInterval { first_end: 0, last_start: 0, value: EMPTY, write_start: Some(0) };
    let mut intervals = BTreeMap::from([(EMPTY, empty)]);
    for RegisterOp { value, is_write, start, end } in requests.iter().copied() {
        let new = ValueInterval { first_end: end, last_start: start, value, write_start: None };
        let interval = intervals.entry(value).or_insert(new);
        interval.first_end = interval.first_end.min(end);
        interval.last_start = interval.last_start.max(start);
        interval.write_start = interval.write_start.or(is_write.then_some(start));
    }
    let mut intervals: Vec<ValueInterval> = intervals.into_values().collect();
    intervals.sort_unstable();
    let mut found = Vec::new();
    // Of the intervals that the loop has handled so far, the one with the latest `last_start`.
    let mut latest: Option<ValueInterval> = None;
    for interval in intervals {
        let ValueInterval { first_end, last_start, value, write_start } = interval;
        if write_start.is_none_or(|write_start| first_end < write_start) {
            found.push(format!("{value} was read at {first_end} and not written before"));
        }
        if let Some(other) = latest
            && first_end < other.last_start
            && other.first_end < last_start
        {
            found.push(format!(
                "{} was there at {} and at {}, {value} at {first_end} and at {last_start}",
                other.value, other.first_end, other.last_start
            ));
        }
        if latest.is_none_or(|other| other.last_start < last_start) {
            latest = Some(interval);
        }
    }
    found
}
