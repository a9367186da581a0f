//! Hives in network namespaces, under load, with a record of what their clients saw.
//!
//! `tests/chaos` holds the faults and the checks. The harness is here because `benches/beside` uses
//! it too.

pub mod data_types;
pub mod disk;
pub mod history;
pub mod hive;
pub mod membership;
pub mod monitor;
pub mod network;
pub mod registers;
pub mod workload;

use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

/// Microseconds since the start of the run, on the monotonic clock.
pub fn now_us() -> u64 {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    ORIGIN.get_or_init(Instant::now).elapsed().as_micros() as u64
}

const TOO_LATE: &str = "TOO LATE: ";

/// Marks a violation as a missed time limit, the only kind that a busy machine excuses.
pub fn too_late(violation: impl Display) -> String {
    format!("{TOO_LATE}{violation}")
}

/// Whether each line of a violation comes from [`too_late`] or from a wait that reached its limit.
pub fn is_missed_time_limit(violation: &str) -> bool {
    let mut lines = violation.split('\n').map(str::trim_start);
    lines.all(|line| line.starts_with(TOO_LATE) || crate::wait::is_timeout_message(line))
}

/// Ignores poisoning, so that the report of a failed run can still be written.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
