//! Waiting for a condition, with a limit.

use std::time::{Duration, Instant};

/// Shortest and longest pause between two looks at a condition.
const LOOK: Duration = Duration::from_millis(20);
const LATER: Duration = Duration::from_millis(100);

/// Waits until `condition` gives something.
///
/// # Panics
///
/// When it does not in time, naming `what`.
#[track_caller]
pub fn wait_until<T>(what: &str, limit: Duration, condition: impl FnMut() -> Option<T>) -> T {
    within(limit, condition).unwrap_or_else(|| panic!("{limit:?} have passed without: {what}"))
}

/// The same, giving up quietly. Neither a long wait nor a look that starts programs keeps a core busy.
pub fn within<T>(limit: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        let looked = Instant::now();
        if let Some(found) = condition() {
            return Some(found);
        }
        if begun.elapsed() >= limit {
            return None;
        }
        let pause = (looked.elapsed() * 3).max(begun.elapsed() / 50);
        std::thread::sleep(pause.clamp(LOOK, LATER));
    }
}

/// Holds for the whole span: looks again and again.
#[track_caller]
pub fn holds_for(what: &str, span: Duration, mut condition: impl FnMut() -> bool) {
    if within(span, || (!condition()).then_some(())).is_some() {
        panic!("it did not hold: {what}");
    }
}
