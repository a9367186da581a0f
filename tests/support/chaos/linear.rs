//! Whether a register behaved like a single copy: one order of all requests explains every reply, and a request that
//! had ended before another one began comes first (linearizability).

use std::collections::BTreeMap;

/// The value of a register that nobody has written yet.
pub const EMPTY: u64 = 0;
/// The end of a request whose result is not known. It may have been executed, at any time after its start.
pub const UNFINISHED: u64 = u64::MAX;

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
pub fn conflicts(requests: &[RegisterOp]) -> Vec<String> {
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
