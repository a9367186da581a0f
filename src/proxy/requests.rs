//! What is measured of requests: their number, errors by their first word, and the time until the reply, for one
//! request of many.

use std::cell::Cell;

use hive_election::Time;
use hive_resp::{Replies, Reply};

use crate::Counters;
use crate::desk::Count;

/// One in this many pieces of requests is timed. It is a prime, so that clients that take turns are all timed.
const TIMED: u32 = 61;

/// Upper bounds of the times that are counted separately, in seconds.
pub const TIMES: [f64; 15] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0,
];

/// First words of errors that are counted separately. The last one stands for all others.
pub const ERRORS: [&str; 20] = [
    "ERR",
    "WRONGTYPE",
    "NOSCRIPT",
    "READONLY",
    "OOM",
    "NOAUTH",
    "WRONGPASS",
    "NOPERM",
    "LOADING",
    "BUSY",
    "MISCONF",
    "MASTERDOWN",
    "NOREPLICAS",
    "EXECABORT",
    "BUSYGROUP",
    "NOGROUP",
    "BUSYKEY",
    "UNBLOCKED",
    "NOPROTO",
    "other",
];

/// Requests of a worker.
#[derive(Default)]
pub(super) struct RequestTally {
    /// Replies, without push messages.
    pub(super) answered: Count,
    /// Errors among them, in the order of [`ERRORS`].
    pub(super) errors: [Count; ERRORS.len()],
    /// Timed requests, one count for each of [`TIMES`] and one for longer ones.
    pub(super) times: [Count; TIMES.len() + 1],
    /// Sum of their times in microseconds.
    pub(super) time: Count,
}

impl RequestTally {
    /// Adds the numbers to those of other workers.
    pub(super) fn add_to(&self, sum: &mut Counters) {
        sum.answered_total += self.answered.get();
        sum.time_micros += self.time.get();
        Count::add_all(&self.errors, &mut sum.errors);
        Count::add_all(&self.times, &mut sum.times);
    }

    /// Counts a timed request.
    pub(super) fn took(&self, micros: u64) {
        let seconds = micros as f64 / 1e6;
        let place = TIMES.iter().position(|bound| seconds <= *bound).unwrap_or(TIMES.len());
        self.times[place].add(1);
        self.time.add(micros);
    }

    /// Counts the errors among these replies. `scanner` has parsed what came before them.
    #[cold]
    pub(super) fn failed(&self, mut scanner: Replies, mut replies: &[u8]) {
        while let Reply::Whole { end, frame } = scanner.next(replies) {
            let (reply, rest) = replies.split_at(end.min(replies.len()));
            if frame.kind == b'-' {
                self.errors[place(scanner.lead(reply))].add(1);
            }
            replies = rest;
        }
    }
}

/// The position of an error in [`ERRORS`].
fn place(error: &[u8]) -> usize {
    let text = error.get(1..).unwrap_or_default();
    let word = text.split(|byte| matches!(byte, b' ' | b'\r')).next().unwrap_or_default();
    ERRORS.iter().position(|known| known.as_bytes() == word).unwrap_or(ERRORS.len() - 1)
}

/// Selects the requests that are timed.
#[derive(Default)]
pub(super) struct Timer(Cell<u32>);

impl Timer {
    /// Counts a piece of requests. Returns whether it is to be timed.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        let next = self.0.get() + 1;
        let due = next == TIMED;
        self.0.set(if due { 0 } else { next });
        due
    }
}

/// When the timed request of a session was sent; zero if none is. It wraps after an hour.
#[derive(Debug, Default)]
pub(super) struct Asked(Cell<u32>);

impl Asked {
    /// A timed request is sent now.
    pub(super) fn set(&self, now: Time) {
        self.0.set((now.0 as u32).max(1));
    }

    /// The time since then in microseconds, once.
    #[inline]
    pub(super) fn take(&self, now: Time) -> Option<u64> {
        match self.0.get() {
            0 => None,
            then => {
                self.0.set(0);
                Some(u64::from((now.0 as u32).wrapping_sub(then)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_their_first_word() {
        let tally = RequestTally::default();
        let mut scanner = Replies::default();
        assert_eq!(scanner.next(b"-LOAD"), Reply::Part { body: 0 });
        let replies = b"ING x\r\n-ERR no\r\n+OK\r\n$4\r\n-ERR\r\n-LOADING Redis is loading\r\n-ERR\r\n-MINE x\r\n";
        tally.failed(scanner, replies);
        let counts: Vec<u64> = tally.errors.iter().map(Count::get).collect();
        let of = |word: &str| counts[ERRORS.iter().position(|it| *it == word).expect("a word")];
        assert_eq!([of("ERR"), of("LOADING"), of("other")], [2, 2, 1]);
        assert_eq!(counts.iter().sum::<u64>(), 5);
    }

    #[test]
    fn a_time_is_counted_once_and_a_bound_belongs_to_its_bucket() {
        let tally = RequestTally::default();
        [0, 100, 101, 10_000_000, 10_000_001].into_iter().for_each(|micros| tally.took(micros));
        let counts: Vec<u64> = tally.times.iter().map(Count::get).collect();
        assert_eq!((counts[0], counts[1], counts[14], counts[15]), (2, 1, 1, 1));
        assert_eq!(tally.time.get(), 20_000_202);
    }

    #[test]
    fn one_request_of_many_is_timed_also_when_the_clock_wraps() {
        let timer = Timer::default();
        assert_eq!((0..10 * TIMED).filter(|_| timer.is_due()).count(), 10);
        let asked = Asked::default();
        assert_eq!(asked.take(Time(5)), None);
        asked.set(Time((1 << 32) - 10));
        assert_eq!(asked.take(Time((1 << 32) + 10)), Some(20));
        assert_eq!(asked.take(Time(1 << 33)), None);
    }
}
