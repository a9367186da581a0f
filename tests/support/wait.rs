//! Waiting for a condition, with a limit.

use std::time::{Duration, Instant};

/// Shortest and longest pause between two looks at a condition.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until `condition` gives something.
///
/// # Panics
///
/// When it does not in time, naming `what`.
#[track_caller]
pub fn wait_until<T>(
    description: &str,
    timeout: Duration,
    condition: impl FnMut() -> Option<T>,
) -> T {
    within(timeout, condition)
        .unwrap_or_else(|| panic!("{timeout:?} have passed without: {description}"))
}

/// The same, giving up quietly. Neither a long wait nor a look that starts programs keeps a core busy.
pub fn within<T>(timeout: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let started = Instant::now();
    loop {
        let polled_at = Instant::now();
        if let Some(found) = condition() {
            return Some(found);
        }
        if started.elapsed() >= timeout {
            return None;
        }
        let pause = (polled_at.elapsed() * 3).max(started.elapsed() / 50);
        std::thread::sleep(pause.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}

/// Holds for the whole span: looks again and again.
#[track_caller]
pub fn holds_for(description: &str, duration: Duration, mut condition: impl FnMut() -> bool) {
    if within(duration, || (!condition()).then_some(())).is_some() {
        panic!("it did not hold: {description}");
    }
}
