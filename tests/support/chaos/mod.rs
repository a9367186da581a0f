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

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

/// Microseconds since the start of the run, on the monotonic clock.
pub fn now_us() -> u64 {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    ORIGIN.get_or_init(Instant::now).elapsed().as_micros() as u64
}

/// Ignores poisoning, so that the report of a failed run can still be written.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
