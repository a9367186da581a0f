//! The counters of the proxy: for each client, for each worker, and their sums.
//!
//! They are updated for every request, so each worker writes only its own counters, and only a
//! sample of the requests is timed.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election_api::Time;
use hive_resp::{Replies, Reply};

use crate::protocol::CloseReason;

/// A latency is measured for one in this many reads from clients. The number is a prime, so that
/// the sample does not always hit the same client when several clients take turns.
const LATENCY_SAMPLE_PERIOD: u32 = 61;
/// Upper bounds of the buckets of the latency histogram, in seconds.
pub const LATENCY_BUCKETS: [f64; 15] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0,
];

/// The first words of errors that have a counter of their own. The last entry counts all others.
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

/// Ages are measured in units of 2^20 microseconds, about a second: a shift is cheaper than a
/// division.
const AGE_UNIT_SHIFT: u32 = 20;

/// The counters of all workers together. Totals count from the start of the proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyCounters {
    /// Clients connected now.
    pub clients: u64,
    /// Clients that wait for a master: new clients, and clients with a request to send.
    pub held: u64,
    /// Clients that have a connection to a master, dedicated or pooled.
    pub attached: u64,
    /// Clients that need a dedicated connection.
    pub dedicated: u64,
    /// Clients that will open a connection to the master later: with their next request, or as soon
    /// as there is a master.
    pub unattached: u64,
    /// Clients of the read endpoint that are served here, because there is no local copy to read
    /// from.
    pub redirected_readers: u64,
    /// Accepted connections, including those that were then refused.
    pub accepted_total: u64,
    /// Clients that were closed with an error, because there was no master or too many clients.
    pub refused_total: u64,
    /// The part of `refused_total` that was above the limit on clients.
    pub over_limit_total: u64,
    /// Clients refused by `--max-clients-per-user`. They are not in `refused_total`.
    pub over_user_limit_total: u64,
    /// Sessions that continued on another master, counted each time.
    pub moved_total: u64,
    /// Sessions that were closed because the master changed and they could not continue.
    pub cut_total: u64,
    /// `cut_total` by reason, in the order of [`CloseReason::ALL`].
    pub cut_by_reason: [u64; CloseReason::ALL.len()],
    /// Bytes forwarded from clients to masters.
    pub bytes_up: u64,
    /// Bytes forwarded from masters to clients.
    pub bytes_down: u64,
    /// Bytes in both directions that moved through pipes, by `splice(2)`.
    pub bytes_spliced: u64,
    pub answered_total: u64,
    /// Error replies by their first word, in the order of [`ERROR_CODES`].
    pub errors: [u64; ERROR_CODES.len()],
    /// The timed requests in each of [`LATENCY_BUCKETS`], not cumulative. The last entry counts
    /// slower requests.
    pub latency_buckets: [u64; LATENCY_BUCKETS.len() + 1],
    /// Sum of the latencies of the timed requests.
    pub latency_sum_micros: u64,
}

/// Counters that one worker updates and any thread reads. The alignment keeps the counters of
/// different workers out of the same cache line.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WorkerCounters {
    pub(crate) held: SingleWriterCounter,
    pub(crate) attached: SingleWriterCounter,
    /// Clients that need a dedicated connection.
    pub(crate) dedicated: SingleWriterCounter,
    /// Clients whose dedicated connection is open now.
    pub(crate) dedicated_attached: SingleWriterCounter,
    pub(crate) refused: SingleWriterCounter,
    /// Clients refused by `--max-clients-per-user`.
    pub(crate) over_user_limit: SingleWriterCounter,
    pub(crate) moved: SingleWriterCounter,
    /// Closed sessions by reason, in the order of [`CloseReason::ALL`].
    pub(crate) cut: [SingleWriterCounter; CloseReason::ALL.len()],
    pub(crate) bytes_up: SingleWriterCounter,
    pub(crate) bytes_down: SingleWriterCounter,
    pub(crate) bytes_spliced: SingleWriterCounter,
    pub(crate) requests: RequestCounters,
}

impl WorkerCounters {
    pub(crate) fn add_to(&self, sum: &mut ProxyCounters) {
        sum.held += self.held.get();
        sum.attached += self.attached.get();
        sum.dedicated += self.dedicated.get();
        sum.unattached += self.dedicated.get().saturating_sub(self.dedicated_attached.get());
        sum.refused_total += self.refused.get();
        sum.over_user_limit_total += self.over_user_limit.get();
        sum.moved_total += self.moved.get();
        sum.bytes_up += self.bytes_up.get();
        sum.bytes_down += self.bytes_down.get();
        sum.bytes_spliced += self.bytes_spliced.get();
        sum.answered_total += self.requests.answered.get();
        sum.latency_sum_micros += self.requests.latency_sum_micros.get();
        SingleWriterCounter::add_all(&self.cut, &mut sum.cut_by_reason);
        SingleWriterCounter::add_all(&self.requests.errors, &mut sum.errors);
        SingleWriterCounter::add_all(&self.requests.latency_buckets, &mut sum.latency_buckets);
    }
}

#[derive(Default)]
pub(crate) struct RequestCounters {
    /// Replies, without push messages.
    pub(crate) answered: SingleWriterCounter,
    /// Error replies, in the order of [`ERROR_CODES`].
    errors: [SingleWriterCounter; ERROR_CODES.len()],
    /// The timed requests in each of [`LATENCY_BUCKETS`]. The last entry counts slower requests.
    latency_buckets: [SingleWriterCounter; LATENCY_BUCKETS.len() + 1],
    /// Sum of the latencies of the timed requests.
    latency_sum_micros: SingleWriterCounter,
}

impl RequestCounters {
    pub(crate) fn record_latency(&self, micros: u64) {
        let seconds = micros as f64 / 1e6;
        let bucket = LATENCY_BUCKETS
            .iter()
            .position(|bound| seconds <= *bound)
            .unwrap_or(LATENCY_BUCKETS.len());
        self.latency_buckets[bucket].add(1);
        self.latency_sum_micros.add(micros);
    }

    /// Counts the errors among these replies. `scanner` must be in the state that it had before
    /// them, because the first reply may have begun in an earlier read.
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

fn error_code_index(error: &[u8]) -> usize {
    let text = error.get(1..).unwrap_or_default();
    let code = text.split(|byte| matches!(byte, b' ' | b'\r')).next().unwrap_or_default();
    ERROR_CODES.iter().position(|known| known.as_bytes() == code).unwrap_or(ERROR_CODES.len() - 1)
}

/// A counter that only one thread updates, so that an update needs no locked instruction.
#[derive(Default)]
pub(crate) struct SingleWriterCounter(AtomicU64);

impl SingleWriterCounter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.store(self.get().wrapping_add(amount), Ordering::Relaxed);
    }

    pub(crate) fn decrement(&self) {
        self.0.store(self.get().saturating_sub(1), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add_all(counts: &[SingleWriterCounter], sums: &mut [u64]) {
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count.get());
    }
}

/// Selects the requests that are timed.
#[derive(Default)]
pub(crate) struct LatencySampler(Cell<u32>);

impl LatencySampler {
    /// Counts one read from a client, and returns whether to measure the latency of that request.
    #[inline]
    pub(crate) fn should_sample(&self) -> bool {
        let next = self.0.get() + 1;
        let due = next == LATENCY_SAMPLE_PERIOD;
        self.0.set(if due { 0 } else { next });
        due
    }
}

/// When the timed request of a session was sent, in microseconds; 0 if no request is timed. The
/// value wraps after 71 minutes.
#[derive(Debug, Default)]
pub(crate) struct RequestTimer(Cell<u32>);

impl RequestTimer {
    pub(crate) fn start(&self, now: Time) {
        self.0.set((now.0 as u32).max(1));
    }

    /// Stops the timer and returns its microseconds. `None` if it was not running.
    #[inline]
    pub(crate) fn take_elapsed(&self, now: Time) -> Option<u64> {
        let started_at = self.0.take();
        (started_at != 0).then(|| u64::from((now.0 as u32).wrapping_sub(started_at)))
    }
}

/// The times and bytes of one client, for the list of clients.
#[derive(Default)]
pub(crate) struct ClientStats {
    /// When the client was accepted. This time and `last_active_at` are in units of about a second
    /// (2^20 microseconds).
    accepted_at: u32,
    last_active_at: Cell<u32>,
    pub(crate) bytes_up: SingleWriterCounter,
    pub(crate) bytes_down: SingleWriterCounter,
    /// What the client counts towards the worker's budget for buffers.
    pub(crate) buffered_bytes: Cell<u32>,
    pub(crate) request_timer: RequestTimer,
}

impl ClientStats {
    pub(crate) fn new(now: Time) -> ClientStats {
        let now = to_age_units(now);
        ClientStats { accepted_at: now, last_active_at: Cell::new(now), ..ClientStats::default() }
    }

    #[inline]
    pub(crate) fn record_activity(&self, now: Time) {
        self.last_active_at.set(to_age_units(now));
    }

    /// Seconds since the client was accepted, and since its data was last forwarded.
    pub(crate) fn age_and_idle(&self, now: Time) -> [u32; 2] {
        let seconds = |age: u32| (u64::from(age) << AGE_UNIT_SHIFT) / 1_000_000;
        let ages = [self.accepted_at, self.last_active_at.get()]
            .map(|timestamp| to_age_units(now).saturating_sub(timestamp));
        ages.map(|age| u32::try_from(seconds(age)).unwrap_or(u32::MAX))
    }
}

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
        let count_of = |code: &str| {
            counts[ERROR_CODES.iter().position(|it| *it == code).expect("the code is listed")]
        };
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
