//! Limits how many hives run at once, where one process runs all tests.

use std::sync::{Condvar, Mutex, PoisonError};

/// How many hives run at once.
const MAX_CONCURRENT_HIVES: usize = 3;

/// The right to run a hive; waits for one of [`MAX_CONCURRENT_HIVES`].
pub struct HivePermit;

static RUNNING_HIVES: Mutex<usize> = Mutex::new(0);
static PERMIT_RELEASED: Condvar = Condvar::new();

impl HivePermit {
    pub fn acquire() -> Self {
        let running = RUNNING_HIVES.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |n: &mut usize| *n >= MAX_CONCURRENT_HIVES;
        *PERMIT_RELEASED.wait_while(running, is_full).unwrap_or_else(PoisonError::into_inner) += 1;
        Self
    }
}

impl Drop for HivePermit {
    fn drop(&mut self) {
        *RUNNING_HIVES.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        PERMIT_RELEASED.notify_one();
    }
}
