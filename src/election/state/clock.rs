//! ELECTION 3: silence is only counted while this process was running.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::io::Clocks;
use crate::timing::MAX_LATENESS;
use crate::types::{Time, WallTime};

/// Gaps that are remembered.
const MAX_GAPS: usize = 8;

/// The clock of this node: the raw time without gaps.
#[derive(Debug)]
pub struct ElectionClock {
    raw: Time,
    /// The sum of all gaps.
    skipped: Duration,
    /// The last gaps: when they were, in time awake, and the sum of those before.
    gaps: VecDeque<(Time, Duration)>,
    /// When the driver was asked to come back.
    deadline: Option<Time>,
    /// Gaps since the last tick.
    pending_gap: Duration,
    wall: WallTime,
    boot: Time,
    counts_gaps: bool,
    started_at: Time,
    woke_at: Time,
    /// A turn is wanted at once.
    tick_requested: bool,
    rng_state: u64,
}

impl ElectionClock {
    /// The clock of a node that starts now. `seed` is for the random waits.
    pub fn new(clocks: Clocks, counts_gaps: bool, seed: u64) -> ElectionClock {
        ElectionClock {
            raw: clocks.now,
            skipped: Duration::ZERO,
            gaps: VecDeque::new(),
            deadline: None,
            pending_gap: Duration::ZERO,
            wall: clocks.wall,
            boot: clocks.boot,
            counts_gaps,
            started_at: clocks.now,
            woke_at: clocks.now,
            tick_requested: true,
            rng_state: seed | 1,
        }
    }

    /// Moves on. What the turn is late by more than [`MAX_LATENESS`] is taken out before anything is judged.
    pub fn advance(&mut self, clocks: Clocks) {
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
    pub fn awake(&self) -> Time {
        self.raw - self.skipped
    }

    /// The wall clock.
    pub fn wall(&self) -> WallTime {
        self.wall
    }

    /// The clock that runs through every sleep.
    pub fn boot(&self) -> Time {
        self.boot
    }

    /// When this node started.
    pub fn started_at(&self) -> Time {
        self.started_at
    }

    /// The end of the last long sleep, or the start.
    pub fn woke_at(&self) -> Time {
        self.woke_at
    }

    /// Whether it slept for long since its start.
    pub fn has_slept(&self) -> bool {
        self.woke_at > self.started_at
    }

    /// A long sleep ends now.
    pub fn wake(&mut self) {
        self.woke_at = self.awake();
    }

    /// An input came, or this turn leaves something to do: the next turn follows at once.
    pub fn request_tick(&mut self) {
        self.tick_requested = true;
    }

    /// A turn begins.
    pub fn begin_tick(&mut self) {
        self.tick_requested = false;
    }

    /// Whether the next turn is to follow at once.
    pub fn is_tick_requested(&self) -> bool {
        self.tick_requested
    }

    /// A wait of 5 to 40 ms (4.5), so that two nodes do not ask for votes at the same moment again and again.
    pub fn random_backoff(&mut self) -> Duration {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        Duration::from_millis(5 + self.rng_state % 36)
    }

    /// How far another clock is ahead of this one, in milliseconds. It showed `clock` at the time
    /// `ago` before now. `None` if the node does not report its clock.
    pub fn skew_ms(&self, clock: WallTime, ago: Duration) -> Option<i64> {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        let local_ms = i64::try_from(self.wall.0.saturating_sub(ago)).ok()?;
        let remote_ms = i64::try_from(clock.0).ok().filter(|remote_ms| *remote_ms > 0)?;
        Some(remote_ms.saturating_sub(local_ms))
    }

    /// Converts a time to the clock of the event loop, or to an earlier time if the gaps since then
    /// are no longer known.
    pub fn to_raw(&self, awake: Time) -> Time {
        let later = self.gaps.iter().position(|(at, _)| *at > awake);
        match later {
            None => awake + self.skipped,
            Some(0) if self.gaps.len() == MAX_GAPS => awake,
            Some(first) => awake + self.gaps.get(first).map_or(Duration::ZERO, |(_, sum)| *sum),
        }
    }

    /// The gaps since this was last asked.
    pub fn take_gap(&mut self) -> Duration {
        core::mem::take(&mut self.pending_gap)
    }

    /// When the driver was asked to come back, on its own clock.
    pub fn deadline(&self) -> Time {
        self.deadline.unwrap_or(self.raw)
    }

    /// Notes when the driver shall come back, given in awake time, and gives it in the driver's own.
    pub fn set_deadline(&mut self, awake: Time) -> Time {
        let raw = (awake + self.skipped).max(self.raw);
        self.deadline = Some(raw);
        raw
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Clocks {
        Clocks { now: Time(ms * 1000), boot: Time(0), wall: WallTime(0) }
    }

    /// A sleep of three seconds adds 100 ms to everybody's silence, whoever calls first after it.
    #[test]
    fn a_gap_adds_at_most_100_ms() {
        let mut clock = ElectionClock::new(at(0), true, 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(3200));
        assert_eq!(clock.awake(), Time(300_000));
        assert_eq!(clock.take_gap(), Duration::from_millis(2900));
        assert_eq!(clock.take_gap(), Duration::ZERO);
    }

    /// What proxies have noted on the driver's clock is compared with what was noted awake.
    #[test]
    fn time_awake_converts_to_the_drivers_clock() {
        let mut clock = ElectionClock::new(at(0), true, 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(3200));
        assert_eq!(clock.to_raw(Time(250_000)), Time(250_000), "before the gap");
        assert_eq!(clock.to_raw(clock.awake()), Time(3_200_000), "after it");
        for _ in 0..MAX_GAPS {
            let next = clock.awake() + MAX_LATENESS;
            let raw = clock.set_deadline(next);
            clock.advance(at(raw.0 / 1000 + 1000));
        }
        assert_eq!(clock.to_raw(Time(250_000)), Time(250_000));
        assert_eq!(clock.to_raw(Time(310_000)), Time(310_000), "not known any more: earlier");
    }

    /// What was said some time ago is compared with what this clock said then.
    #[test]
    fn another_clock_is_ahead_or_behind() {
        let clock = ElectionClock::new(Clocks { wall: WallTime(10_000), ..at(0) }, true, 1);
        let ago = Duration::from_millis(200);
        assert_eq!(clock.skew_ms(WallTime(9_800), ago), Some(0));
        assert_eq!(clock.skew_ms(WallTime(12_000), ago), Some(2_200));
        assert_eq!(clock.skew_ms(WallTime(1), ago), Some(-9_799));
        assert_eq!(clock.skew_ms(WallTime(9_800), Duration::MAX), Some(9_800));
        assert_eq!(clock.skew_ms(WallTime(0), ago), None, "it does not say it");
        assert_eq!(clock.skew_ms(WallTime(u64::MAX), ago), None, "nor is this a time");
    }

    /// All other nodes went on meanwhile.
    #[test]
    fn a_sleep_of_the_machine_is_a_gap_and_no_time_awake() {
        let mut clock = ElectionClock::new(at(0), true, 1);
        clock.set_deadline(Time(200_000));
        clock.advance(Clocks { boot: Time(5_200_000), ..at(200) });
        assert_eq!(clock.awake(), Time(200_000));
        assert_eq!(clock.take_gap(), Duration::from_secs(5));
        clock.advance(Clocks { boot: Time(5_300_000), ..at(300) });
        assert_eq!(clock.take_gap(), Duration::ZERO);
    }

    /// Waking by an input before the deadline is no gap, and small lateness is real time.
    #[test]
    fn time_awake_counts_in_full() {
        let mut clock = ElectionClock::new(at(0), true, 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(150));
        assert_eq!(clock.awake(), Time(150_000));
        clock.set_deadline(Time(200_000));
        clock.advance(at(299));
        assert_eq!(clock.awake(), Time(299_000));
    }

    /// Two nodes with different seeds do not wait alike.
    #[test]
    fn random_waits_are_short_and_differ() {
        let waits = |seed| {
            let mut clock = ElectionClock::new(at(0), true, seed);
            [(); 8].map(|()| clock.random_backoff())
        };
        assert_ne!(waits(2), waits(4));
        let limits = Duration::from_millis(5)..=Duration::from_millis(40);
        assert!(waits(2).iter().all(|wait| limits.contains(wait)));
    }
}
