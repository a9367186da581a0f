//! Whether a register behaved like a single copy: one order of all requests explains every reply, and a request that
//! had ended before another one began comes first (linearizability).

use std::collections::BTreeMap;

/// The value of a register that nobody has written yet.
pub const EMPTY: u64 = 0;
/// The end of a request whose result is not known. It may have been executed, at any time after its start.
pub const OPEN: u64 = u64::MAX;

/// A write of a value, or a read that returned it. Every value is written once.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub value: u64,
    pub writes: bool,
    pub start: u64,
    pub end: u64,
}

/// All requests with one value, in the order of `first_end`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    /// One of them had ended by then.
    first_end: u64,
    /// One of them had not begun before.
    last_start: u64,
    value: u64,
    /// When its write began.
    written: Option<u64>,
}

/// The test of Gibbons and Korach for registers with unique values, in O(n log n): the requests of one value stand
/// together in any valid order, so of two values one comes first as a whole. Returns what contradicts that; nothing if
/// the history is linearizable.
pub fn conflicts(requests: &[Request]) -> Vec<String> {
    let empty = Span { first_end: 0, last_start: 0, value: EMPTY, written: Some(0) };
    let mut spans = BTreeMap::from([(EMPTY, empty)]);
    for Request { value, writes, start, end } in requests.iter().copied() {
        let new = Span { first_end: end, last_start: start, value, written: None };
        let span = spans.entry(value).or_insert(new);
        span.first_end = span.first_end.min(end);
        span.last_start = span.last_start.max(start);
        span.written = span.written.or(writes.then_some(start));
    }
    let mut spans: Vec<Span> = spans.into_values().collect();
    spans.sort_unstable();
    let mut found = Vec::new();
    // Of the values so far, the one that was seen last.
    let mut latest: Option<Span> = None;
    for span in spans {
        let Span { first_end, last_start, value, written } = span;
        if written.is_none_or(|written| first_end < written) {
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
            latest = Some(span);
        }
    }
    found
}
