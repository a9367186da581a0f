//! The clock of the election, which omits the suspensions of this process (ELECTION 3).

use alloc::collections::VecDeque;
use core::mem;
use core::time::Duration;

use crate::{Clocks, MAX_LATENESS, Time, WallTime};

/// How many suspensions of this process (gaps) are remembered, to convert past times to the
/// driver's clock.
const MAX_GAPS: usize = 8;

/// The election's clock: the driver's clock without the *gaps* in which this process was
/// suspended (rule 3). Otherwise a node that wakes would take all its peers for dead.
#[derive(Debug)]
pub(crate) struct ElectionClock {
    /// The driver's monotonic clock.
    raw: Time,
    /// The sum of all gaps.
    skipped: Duration,
    /// The latest gaps: when each began on the election's clock, and the sum of all gaps before it.
    gaps: VecDeque<(Time, Duration)>,
    /// When the next tick is due, on the driver's clock.
    deadline: Option<Time>,
    /// The sum of the gaps since the last tick.
    pending_gap: Duration,
    wall: WallTime,
    boot: Time,

    started_at: Time,
    woke_at: Time,
    /// The next tick is due at once.
    tick_requested: bool,
    rng_state: u64,
    /// Only tests clear this.
    counts_gaps: bool,
}

impl ElectionClock {
    /// The clock of a node that starts now. `seed` is for the random waits.
    pub(crate) fn new(clocks: Clocks, seed: u64) -> ElectionClock {
        ElectionClock {
            raw: clocks.now,
            skipped: Duration::ZERO,
            gaps: VecDeque::new(),
            deadline: None,
            pending_gap: Duration::ZERO,
            wall: clocks.wall,
            boot: clocks.boot,

            started_at: clocks.now,
            woke_at: clocks.now,
            tick_requested: true,
            rng_state: seed | 1,
            counts_gaps: true,
        }
    }

    /// Sets the clocks. If the deadline was missed by more than [`MAX_LATENESS`], the excess counts
    /// as a gap: time in which this process was suspended.
    pub(crate) fn advance(&mut self, clocks: Clocks) {
        // The driver's clock stands still while the machine sleeps.
        let slept = clocks.boot.since(self.boot).saturating_sub(clocks.now.since(self.raw));
        if slept > MAX_LATENESS && self.counts_gaps {
            self.pending_gap += slept;
        }
        self.raw = self.raw.max(clocks.now);
        self.wall = clocks.wall;
        self.boot = self.boot.max(clocks.boot);
        if let Some(deadline) = self.deadline.take() {
            let lateness = self.raw.since(deadline);
            if lateness > MAX_LATENESS && self.counts_gaps {
                let gap = lateness - MAX_LATENESS;
                if self.gaps.len() == MAX_GAPS {
                    self.gaps.pop_front();
                }
                self.gaps.push_back((deadline + MAX_LATENESS - self.skipped, self.skipped));
                self.skipped += gap;
                self.pending_gap += gap;
            }
        }
    }

    /// The time during which this process was running. All timers of the election use it, except
    /// for leases.
    pub(crate) fn awake(&self) -> Time {
        self.raw - self.skipped
    }

    /// Whether this process was suspended for longer than `--peer-timeout` since its start.
    pub(crate) fn has_slept(&self) -> bool {
        self.woke_at > self.started_at
    }

    /// A wait of 5 to 40 ms (rule 4.5), so that two nodes do not ask for votes at the same moment
    /// again and again.
    pub(crate) fn random_backoff(&mut self) -> Duration {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        Duration::from_millis(5 + self.rng_state % 36)
    }

    /// How far a peer's wall clock is ahead of this node's, in milliseconds. `clock` is the peer's
    /// reading, and `ago` the age of that reading. `None` if the peer does not report its clock.
    pub(crate) fn skew_ms(&self, clock: WallTime, ago: Duration) -> Option<i64> {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        let local_ms = i64::try_from(self.wall.0.saturating_sub(ago)).ok()?;
        let remote_ms = i64::try_from(clock.0).ok().filter(|remote_ms| *remote_ms > 0)?;
        Some(remote_ms.saturating_sub(local_ms))
    }

    /// Converts a time on the election's clock, which omits suspensions, to the driver's clock. If
    /// the suspensions around that time are no longer known, the result is too early, never too
    /// late.
    pub(crate) fn to_raw(&self, awake: Time) -> Time {
        let later = self.gaps.iter().position(|(at, _)| *at > awake);
        match later {
            None => awake + self.skipped,
            Some(0) if self.gaps.len() == MAX_GAPS => awake,
            Some(first) => awake + self.gaps.get(first).map_or(Duration::ZERO, |(_, sum)| *sum),
        }
    }

    /// Begins a tick. Returns how long this process was suspended since the last one.
    pub(crate) fn start_tick(&mut self) -> Duration {
        self.tick_requested = false;
        mem::take(&mut self.pending_gap)
    }

    /// Makes the next tick due at once.
    pub(crate) fn request_tick(&mut self) {
        self.tick_requested = true;
    }

    pub(crate) fn is_tick_requested(&self) -> bool {
        self.tick_requested
    }

    pub(crate) fn wall(&self) -> WallTime {
        self.wall
    }

    /// The boot-time clock, which also runs while the machine sleeps.
    pub(crate) fn boot(&self) -> Time {
        self.boot
    }

    /// How long this process has been running.
    pub(crate) fn uptime(&self) -> Duration {
        self.awake().since(self.started_at)
    }

    /// The end of the last suspension of more than `--peer-timeout`, or the start.
    pub(crate) fn woke_at(&self) -> Time {
        self.woke_at
    }

    pub(crate) fn wake(&mut self) {
        self.woke_at = self.awake();
    }

    #[cfg(feature = "testing")]
    pub(crate) fn count_gaps(&mut self, counts: bool) {
        self.counts_gaps = counts;
    }

    /// When the next tick is due, on the driver's clock.
    pub(crate) fn deadline(&self) -> Time {
        self.deadline.unwrap_or(self.raw)
    }

    /// Schedules the next tick for `awake` on the election's clock, and returns that time on the
    /// driver's clock.
    pub(crate) fn set_deadline(&mut self, awake: Time) -> Time {
        let raw = (awake + self.skipped).max(self.raw);
        self.deadline = Some(raw);
        raw
    }
}

pub(crate) fn age_ms(now: Time, at: Time) -> u32 {
    u32::try_from(now.since(at).as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Clocks {
        Clocks { now: Time(ms * 1000), boot: Time(0), wall: WallTime(0) }
    }

    /// A suspension of three seconds adds only 100 ms to the silence of every peer.
    #[test]
    fn a_gap_adds_at_most_100_ms() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(3200));
        assert_eq!(clock.awake(), Time(300_000));
        assert_eq!(clock.start_tick(), Duration::from_millis(2900));
        assert_eq!(clock.start_tick(), Duration::ZERO);
    }

    /// The proxies record times on the driver's clock, and compare them with times from the
    /// election.
    #[test]
    fn time_awake_converts_to_the_drivers_clock() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(3200));
        assert_eq!(clock.to_raw(Time(250_000)), Time(250_000), "before the gap");
        assert_eq!(clock.to_raw(clock.awake()), Time(3_200_000), "after the gap");
        for _ in 0..MAX_GAPS {
            let next = clock.awake() + MAX_LATENESS;
            let raw = clock.set_deadline(next);
            clock.advance(at(raw.0 / 1000 + 1000));
        }
        assert_eq!(clock.to_raw(Time(250_000)), Time(250_000));
        assert_eq!(
            clock.to_raw(Time(310_000)),
            Time(310_000),
            "a forgotten gap gives an earlier time"
        );
    }

    /// A peer's timestamp is compared with what this clock showed when it arrived.
    #[test]
    fn another_clock_is_ahead_or_behind() {
        let clock = ElectionClock::new(Clocks { wall: WallTime(10_000), ..at(0) }, 1);
        let ago = Duration::from_millis(200);
        assert_eq!(clock.skew_ms(WallTime(9_800), ago), Some(0));
        assert_eq!(clock.skew_ms(WallTime(12_000), ago), Some(2_200));
        assert_eq!(clock.skew_ms(WallTime(1), ago), Some(-9_799));
        assert_eq!(clock.skew_ms(WallTime(9_800), Duration::MAX), Some(9_800));
        assert_eq!(clock.skew_ms(WallTime(0), ago), None, "the peer reports no clock");
        assert_eq!(
            clock.skew_ms(WallTime(u64::MAX), ago),
            None,
            "the peer's clock is out of range"
        );
    }

    /// A sleep of the machine counts as a suspension, because the other nodes kept running
    /// meanwhile.
    #[test]
    fn a_sleep_of_the_machine_is_a_gap_and_no_time_awake() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(Clocks { boot: Time(5_200_000), ..at(200) });
        assert_eq!(clock.awake(), Time(200_000));
        assert_eq!(clock.start_tick(), Duration::from_secs(5));
        clock.advance(Clocks { boot: Time(5_300_000), ..at(300) });
        assert_eq!(clock.start_tick(), Duration::ZERO);
    }

    /// An input before the deadline causes no gap, and neither does a small lateness.
    #[test]
    fn time_awake_counts_in_full() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(150));
        assert_eq!(clock.awake(), Time(150_000));
        clock.set_deadline(Time(200_000));
        clock.advance(at(299));
        assert_eq!(clock.awake(), Time(299_000));
    }

    /// Two nodes with different seeds wait for different times.
    #[test]
    fn random_waits_are_short_and_differ() {
        let waits = |seed| {
            let mut clock = ElectionClock::new(at(0), seed);
            [(); 8].map(|()| clock.random_backoff())
        };
        assert_ne!(waits(2), waits(4));
        let limits = Duration::from_millis(5)..=Duration::from_millis(40);
        assert!(waits(2).iter().all(|wait| limits.contains(wait)));
    }
}
