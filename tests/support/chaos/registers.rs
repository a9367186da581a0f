//! What clients wrote to a few registers and read there, with the times of every request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use redis::{Connection, RedisResult};

use super::{lock, now_us};

/// How many registers there are: few, so that many requests meet.
pub const REGISTERS: u8 = 3;

/// The value of a register that nobody has written yet.
pub const EMPTY: u64 = 0;

/// The end of a request whose result is not known. It may have been executed, at any time after its start.
pub const UNFINISHED: u64 = u64::MAX;

/// All requests to all registers of a hive.
#[derive(Default)]
pub struct RegisterHistory(Mutex<Vec<(u8, RegisterOp)>>);

/// What the requests so far show.
#[derive(Debug, Default)]
pub struct RegisterConflicts {
    /// What no hive with a lease may do, even if reads show writes that are not confirmed yet.
    pub acknowledged: Vec<String>,
    /// Values that were read or written before another one, and read again after it.
    pub all: Vec<String>,
}

impl RegisterHistory {
    /// A request is about to be sent: a write of this value, or a read. Returns its number.
    pub fn start(&self, register: u8, written: Option<u64>) -> usize {
        let mut all = lock(&self.0);
        let (value, is_write) = (written.unwrap_or(EMPTY), written.is_some());
        all.push((register, RegisterOp { value, is_write, start: now_us(), end: UNFINISHED }));
        all.len() - 1
    }

    /// The request was answered, with this value.
    pub fn finish(&self, number: usize, value: u64) {
        if let Some((_, request)) = lock(&self.0).get_mut(number) {
            (request.value, request.end) = (value, now_us());
        }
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
            let name = |line| format!("{}: {line}", register_key(register));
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

/// Writes this value, or reads the register; returns the value.
pub fn access_register(c: &mut Connection, register: u8, written: Option<u64>) -> RedisResult<u64> {
    match written {
        Some(value) => {
            redis::cmd("SET").arg(register_key(register)).arg(value).exec(c).map(|()| value)
        }
        None => {
            let read: Option<u64> = redis::cmd("GET").arg(register_key(register)).query(c)?;
            Ok(read.unwrap_or(EMPTY))
        }
    }
}

/// The key of a register.
fn register_key(register: u8) -> String {
    format!("register:{register}")
}

/// A write of a value, or a read that returned it. Every value is written once.
#[derive(Clone, Copy, Debug)]
pub struct RegisterOp {
    pub value: u64,
    pub is_write: bool,
    pub start: u64,
    pub end: u64,
}

/// All requests with one value, in the order of `first_end`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ValueInterval {
    /// One of them had ended by then.
    first_end: u64,
    /// One of them had not begun before.
    last_start: u64,
    value: u64,
    /// When its write began.
    write_start: Option<u64>,
}

/// The test of Gibbons and Korach for registers with unique values, in O(n log n): the requests of one value stand
/// together in any valid order, so of two values one comes first as a whole. Returns what contradicts that; nothing if
/// the history is linearizable.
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
    // Of the values so far, the one that was seen last.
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
