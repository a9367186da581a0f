//! What is measured of requests: their number, errors by their first word, and the time until the reply, for one
//! request of many.

use std::cell::Cell;

use hive_election::Time;
use hive_resp::{Replies, Reply};

use crate::ProxyCounters;
use crate::limits::UserPermit;
use crate::session::Direction;
use crate::upstream::DedicatedReason;
use crate::worker::SingleWriterCounter;

/// One in this many pieces of requests is timed. It is a prime, so that clients that take turns are all timed.
const LATENCY_SAMPLE_PERIOD: u32 = 61;

/// Upper bounds of the times that are counted separately, in seconds.
pub const LATENCY_BUCKETS: [f64; 15] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0,
];

/// First words of errors that are counted separately. The last one stands for all others.
pub const ERROR_CODES: [&str; 20] = [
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
pub(crate) struct RequestCounters {
    /// Replies, without push messages.
    pub(crate) answered: SingleWriterCounter,
    /// Errors among them, in the order of [`ERROR_CODES`].
    pub(crate) errors: [SingleWriterCounter; ERROR_CODES.len()],
    /// Timed requests, one count for each of [`LATENCY_BUCKETS`] and one for longer ones.
    pub(crate) latency_buckets: [SingleWriterCounter; LATENCY_BUCKETS.len() + 1],
    /// Sum of their times in microseconds.
    pub(crate) latency_sum_micros: SingleWriterCounter,
}

impl RequestCounters {
    /// Adds the numbers to those of other workers.
    pub(crate) fn add_to(&self, sum: &mut ProxyCounters) {
        sum.answered_total += self.answered.get();
        sum.latency_sum_micros += self.latency_sum_micros.get();
        SingleWriterCounter::add_all(&self.errors, &mut sum.errors);
        SingleWriterCounter::add_all(&self.latency_buckets, &mut sum.latency_buckets);
    }

    /// Counts a timed request.
    pub(crate) fn record_latency(&self, micros: u64) {
        let seconds = micros as f64 / 1e6;
        let bucket = LATENCY_BUCKETS
            .iter()
            .position(|bound| seconds <= *bound)
            .unwrap_or(LATENCY_BUCKETS.len());
        self.latency_buckets[bucket].add(1);
        self.latency_sum_micros.add(micros);
    }

    /// Counts the errors among these replies. `scanner` has parsed what came before them.
    #[cold]
    pub(crate) fn record_errors(&self, mut scanner: Replies, mut replies: &[u8]) {
        while let Reply::Complete { end, frame } = scanner.next(replies) {
            let (reply, rest) = replies.split_at(end.min(replies.len()));
            if frame.kind == b'-' {
                self.errors[error_code_index(scanner.prefix(reply))].add(1);
            }
            replies = rest;
        }
    }
}

/// The position of an error in [`ERROR_CODES`].
fn error_code_index(error: &[u8]) -> usize {
    let text = error.get(1..).unwrap_or_default();
    let code = text.split(|byte| matches!(byte, b' ' | b'\r')).next().unwrap_or_default();
    ERROR_CODES.iter().position(|known| known.as_bytes() == code).unwrap_or(ERROR_CODES.len() - 1)
}

/// Selects the requests that are timed.
#[derive(Default)]
pub(crate) struct LatencySampler(Cell<u32>);

impl LatencySampler {
    /// Counts a piece of requests. Returns whether it is to be timed.
    #[inline]
    pub(crate) fn should_sample(&self) -> bool {
        let next = self.0.get() + 1;
        let due = next == LATENCY_SAMPLE_PERIOD;
        self.0.set(if due { 0 } else { next });
        due
    }
}

/// When the timed request of a session was sent; zero if none is. It wraps after an hour.
#[derive(Debug, Default)]
pub(crate) struct RequestTimer(Cell<u32>);

impl RequestTimer {
    /// A timed request is sent now.
    pub(crate) fn start(&self, now: Time) {
        self.0.set((now.0 as u32).max(1));
    }

    /// The time since then in microseconds, once.
    #[inline]
    pub(crate) fn take_elapsed(&self, now: Time) -> Option<u64> {
        match self.0.get() {
            0 => None,
            started_at => {
                self.0.set(0);
                Some(u64::from((now.0 as u32).wrapping_sub(started_at)))
            }
        }
    }
}

/// The times and bytes of one client, wherever its session goes.
#[derive(Default)]
pub(crate) struct ClientStats {
    /// When it was accepted, and when data last passed, in units of [`AGE_UNIT_SHIFT`] since
    /// [`crate::ProxySettings::origin`].
    accepted_at: u32,
    last_active_at: Cell<u32>,
    /// Bytes from the client, and to it.
    bytes_up: Cell<u64>,
    bytes_down: Cell<u64>,
    /// It was told that its request waits for a master.
    pub(crate) hold_notified: Cell<bool>,
    /// Its timed request.
    pub(crate) request_timer: RequestTimer,
    /// Its place among the clients of its user, if those are limited.
    pub(crate) user_permit: Cell<Option<UserPermit>>,
    /// Why it has its own connection to the master; `None` while it needs none.
    pub(crate) dedicated: Cell<Option<DedicatedReason>>,
    /// How many of its last sends on that connection could have been shared.
    pub(crate) poolable_sends: Cell<u8>,
}

impl ClientStats {
    /// A client that was accepted at this time.
    pub(crate) fn new(now: Time) -> ClientStats {
        let now = to_age_units(now);
        ClientStats { accepted_at: now, last_active_at: Cell::new(now), ..ClientStats::default() }
    }

    /// Data passes at this time.
    #[inline]
    pub(crate) fn record_activity(&self, now: Time) {
        self.last_active_at.set(to_age_units(now));
    }

    /// Counts forwarded bytes.
    pub(crate) fn record_bytes(&self, direction: Direction, bytes: u64) {
        let counter = match direction {
            Direction::Requests => &self.bytes_up,
            Direction::Replies => &self.bytes_down,
        };
        counter.set(counter.get().wrapping_add(bytes));
    }

    /// Bytes from the client, and to it.
    pub(crate) fn bytes(&self) -> [u64; 2] {
        [self.bytes_up.get(), self.bytes_down.get()]
    }

    /// Seconds since it was accepted, and since data last passed.
    pub(crate) fn age_and_idle(&self, now: Time) -> [u32; 2] {
        let seconds = |age: u32| (u64::from(age) << AGE_UNIT_SHIFT) / 1_000_000;
        let ages = [self.accepted_at, self.last_active_at.get()]
            .map(|timestamp| to_age_units(now).saturating_sub(timestamp));
        ages.map(|age| u32::try_from(seconds(age)).unwrap_or(u32::MAX))
    }
}

/// Ages are measured in units of 2^20 microseconds, about a second: a shift is cheaper than a division.
const AGE_UNIT_SHIFT: u32 = 20;

fn to_age_units(time: Time) -> u32 {
    (time.0 >> AGE_UNIT_SHIFT) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_their_first_word() {
        let counters = RequestCounters::default();
        let mut scanner = Replies::default();
        assert_eq!(scanner.next(b"-LOAD"), Reply::Partial { body_remaining: 0 });
        let replies = b"ING x\r\n-ERR no\r\n+OK\r\n$4\r\n-ERR\r\n-LOADING Redis is loading\r\n-ERR\r\n-MINE x\r\n";
        counters.record_errors(scanner, replies);
        let counts: Vec<u64> = counters.errors.iter().map(SingleWriterCounter::get).collect();
        let count_of =
            |code: &str| counts[ERROR_CODES.iter().position(|it| *it == code).expect("a word")];
        assert_eq!([count_of("ERR"), count_of("LOADING"), count_of("other")], [2, 2, 1]);
        assert_eq!(counts.iter().sum::<u64>(), 5);
    }

    #[test]
    fn a_time_is_counted_once_and_a_bound_belongs_to_its_bucket() {
        let counters = RequestCounters::default();
        [0, 100, 101, 10_000_000, 10_000_001]
            .into_iter()
            .for_each(|micros| counters.record_latency(micros));
        let counts: Vec<u64> =
            counters.latency_buckets.iter().map(SingleWriterCounter::get).collect();
        assert_eq!((counts[0], counts[1], counts[14], counts[15]), (2, 1, 1, 1));
        assert_eq!(counters.latency_sum_micros.get(), 20_000_202);
    }

    #[test]
    fn one_request_of_many_is_timed_also_when_the_clock_wraps() {
        let sampler = LatencySampler::default();
        assert_eq!((0..10 * LATENCY_SAMPLE_PERIOD).filter(|_| sampler.should_sample()).count(), 10);
        let timer = RequestTimer::default();
        assert_eq!(timer.take_elapsed(Time(5)), None);
        timer.start(Time((1 << 32) - 10));
        assert_eq!(timer.take_elapsed(Time((1 << 32) + 10)), Some(20));
        assert_eq!(timer.take_elapsed(Time(1 << 33)), None);
    }

    #[test]
    fn ages_are_in_seconds() {
        let at = |seconds: u64| Time(seconds * 1_000_000);
        let stats = ClientStats::new(at(100));
        stats.record_activity(at(3_700));
        let [age, idle] = stats.age_and_idle(at(7_300));
        assert!(age.abs_diff(7_200) <= 2 && idle.abs_diff(3_600) <= 2, "{age} {idle}");
    }
}
