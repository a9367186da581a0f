//! Waiting for deadlines in an event loop: a timer that wakes its thread only once, and a way to
//! read pending data before a timeout counts.
//!
//! tokio keeps its timers in a wheel. A timer more than 64 ms ahead wakes the thread twice, because
//! it moves from a coarse slot to a fine one, and a new earliest timer wakes the thread at once.
//! With tokio's timers that is a third of all wake-ups of an idle sidecar.

use std::io;
use std::time::{Duration, Instant};

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;
use tokio::time::sleep_until;

/// Deadlines are rounded up to whole milliseconds, as tokio does, so that timers that are nearly
/// simultaneous share one wake-up.
const RESOLUTION_NANOS: u64 = 1_000_000;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A kernel timer (timerfd) that is armed again for each deadline.
pub struct DeadlineTimer {
    /// `None` if the system provides no timerfd; then tokio's timers are used. The descriptor is
    /// not a pipe, but `Receiver` is the only type of tokio that waits for any descriptor without
    /// unsafe code. Nothing is read from it.
    timer_fd: Option<Receiver>,
    /// The deadline for which the kernel timer is armed.
    armed_for: Option<Instant>,
}

impl Default for DeadlineTimer {
    fn default() -> DeadlineTimer {
        DeadlineTimer::new()
    }
}

impl DeadlineTimer {
    /// Must be called within a tokio runtime.
    pub fn new() -> DeadlineTimer {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok();
        let timer = timer.and_then(|timer| Receiver::from_owned_fd_unchecked(timer).ok());
        DeadlineTimer { timer_fd: timer, armed_for: None }
    }

    /// Waits until `deadline`, and at most about a millisecond longer. Returns at once if it has
    /// passed. The future may be dropped, and the timer used for another deadline.
    pub async fn wait_until(&mut self, deadline: Instant) {
        while Instant::now() < deadline {
            let timer = self.timer_fd.as_ref();
            let timer =
                timer.filter(|it| self.armed_for == Some(deadline) || arm_timer(it, deadline));
            let Some(timer) = timer else { return sleep_until(deadline.into()).await };
            self.armed_for = Some(deadline);
            if timer.readable().await.is_err() {
                return sleep_until(deadline.into()).await;
            }
            // The descriptor may have been ready because of an earlier deadline, or the clock may
            // be slightly behind the timer. So clear tokio's readiness without reading, and let the
            // loop arm the timer again if the deadline has not passed.
            let _ = timer.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
            self.armed_for = None;
        }
    }
}

/// Lets the tasks that read connections process the data that waits in the kernel. The event loop
/// calls this before it evaluates timeouts, so that a peer whose message has arrived does not count
/// as silent (ELECTION 3).
///
/// After the first `yield_now` the runtime has polled the kernel. If the caller is the main future
/// of the runtime, it continues before the tasks that are ready. The second call lets those run.
pub async fn yield_to_readers() {
    for _ in 0..2 {
        tokio::task::yield_now().await;
    }
}

/// Returns whether the kernel accepted the deadline.
fn arm_timer(timer: &Receiver, deadline: Instant) -> bool {
    let remaining = deadline.saturating_duration_since(Instant::now());
    let at = rounded_deadline(to_nanos(clock_gettime(ClockId::Monotonic)), remaining);
    let it_value =
        Timespec { tv_sec: (at / NANOS_PER_SECOND) as i64, tv_nsec: (at % NANOS_PER_SECOND) as _ };
    let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once).is_ok()
}

fn to_nanos(time: Timespec) -> u64 {
    (time.tv_sec as u64).saturating_mul(NANOS_PER_SECOND).saturating_add(time.tv_nsec as u64)
}

/// The first multiple of [`RESOLUTION_NANOS`] at or after `now` plus `remaining`.
fn rounded_deadline(now: u64, remaining: Duration) -> u64 {
    let remaining = u64::try_from(remaining.as_nanos()).unwrap_or(u64::MAX / 4);
    now.saturating_add(remaining).div_ceil(RESOLUTION_NANOS).saturating_mul(RESOLUTION_NANOS)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::Write as _;
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::io::AsyncReadExt as _;
    use tokio::net::UnixStream;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn the_timer_is_never_early_and_less_than_its_resolution_late() {
        assert_eq!(rounded_deadline(5 * RESOLUTION_NANOS, 2 * MS), 7 * RESOLUTION_NANOS);
        assert_eq!(rounded_deadline(5 * RESOLUTION_NANOS + 1, 2 * MS), 8 * RESOLUTION_NANOS);
        assert_eq!(
            rounded_deadline(5 * RESOLUTION_NANOS - 1, Duration::ZERO),
            5 * RESOLUTION_NANOS
        );
    }

    /// The timer follows a change of the deadline to a later or an earlier time, even if the first
    /// deadline has passed while no task waited for it.
    #[tokio::test]
    async fn the_last_deadline_counts() {
        let mut timer = DeadlineTimer::new();
        assert!(timer.timer_fd.is_some(), "every Linux has this timer");
        for (first, second, fires_unobserved) in [
            (60 * MS, 5 * MS, false),
            (5 * MS, 60 * MS, false),
            (LONG, 5 * MS, false),
            (5 * MS, 60 * MS, true),
        ] {
            let started = Instant::now();
            let _ = timeout(MS, timer.wait_until(started + first)).await;
            if fires_unobserved {
                sleep_until((started + first + 10 * MS).into()).await;
            }
            let waiting = timer.wait_until(started + second);
            timeout(LONG / 2, waiting).await.expect("the timer fires");
            assert!(started.elapsed() >= second, "{first:?}, {second:?}, {fires_unobserved}");
        }
    }

    /// Simulates a clock that is behind the kernel timer.
    #[tokio::test]
    async fn a_timer_that_fires_early_is_armed_again() {
        let (mut timer, started) = (DeadlineTimer::new(), Instant::now());
        let deadline = started + 60 * MS;
        assert!(timer.timer_fd.as_ref().is_some_and(|it| arm_timer(it, started + 5 * MS)));
        timer.armed_for = Some(deadline);
        timeout(LONG / 2, timer.wait_until(deadline)).await.expect("the timer fires");
        assert!(Instant::now() >= deadline);
    }

    /// tokio's timers need two wake-ups for deadlines this far away. A late wake-up on a busy
    /// machine can only lower the counts.
    #[test]
    fn a_deadline_costs_one_wake_up() {
        const DEADLINES: u64 = 6;
        let wake_ups = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&wake_ups);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_unpark(move || _ = counter.fetch_add(1, Ordering::Relaxed))
            .build();
        let mut polls = 0;
        let mut waiting = pin!(async {
            let mut timer = DeadlineTimer::new();
            for _ in 0..DEADLINES {
                timer.wait_until(Instant::now() + 100 * MS).await;
            }
        });
        runtime.expect("a runtime").block_on(poll_fn(|context| {
            polls += 1;
            waiting.as_mut().poll(context)
        }));
        let wake_ups = wake_ups.load(Ordering::Relaxed);
        assert!(wake_ups < DEADLINES * 3 / 2, "{wake_ups} wake-ups for {DEADLINES} deadlines");
        assert!(polls <= DEADLINES * 2, "the timer spins instead of waiting: {polls} polls");
    }

    #[tokio::test]
    async fn a_past_deadline_returns_at_once() {
        let mut timer = DeadlineTimer::new();
        timer.wait_until(Instant::now()).await;
        assert_eq!(timer.armed_for, None);
    }

    #[tokio::test]
    async fn without_a_timer_fd_the_runtime_timer_is_used() {
        let mut timer = DeadlineTimer { timer_fd: None, armed_for: None };
        let deadline = Instant::now() + 5 * MS;
        timer.wait_until(deadline).await;
        assert!(Instant::now() >= deadline);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn tasks_with_pending_data_have_read_it() {
        assert_readers_run().await;
        tokio::spawn(assert_readers_run()).await.expect("the same holds in a task");
    }

    /// The bytes arrive while the caller is busy, as the event loop is after a stall.
    async fn assert_readers_run() {
        let (mut writer, stream) = std::os::unix::net::UnixStream::pair().expect("a pair");
        stream.set_nonblocking(true).expect("a nonblocking socket");
        let mut stream = UnixStream::from_std(stream).expect("a socket in the runtime");
        let (sender, mut inputs) = mpsc::channel(8);
        let reader = tokio::spawn(async move {
            let mut byte = [0];
            while stream.read_exact(&mut byte).await.is_ok() {
                sender.send(byte[0]).await.expect("the receiver exists");
            }
        });
        yield_to_readers().await;
        assert!(inputs.try_recv().is_err(), "nothing was written yet");
        for byte in 0..3 {
            writer.write_all(&[byte]).expect("written");
            yield_to_readers().await;
            assert_eq!(inputs.try_recv(), Ok(byte));
        }
        drop(writer);
        reader.await.expect("the reader ends");
    }
}
