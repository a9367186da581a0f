//! Limits how many hives run at once, where one process runs all tests.

use std::sync::{Condvar, Mutex, PoisonError};

/// How many hives run at once.
const AT_ONCE: usize = 3;

/// The right to run a hive; waits for one of [`AT_ONCE`].
pub struct Turn;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

impl Turn {
    pub fn take() -> Self {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let full = |n: &mut usize| *n >= AT_ONCE;
        *ENDED.wait_while(running, full).unwrap_or_else(PoisonError::into_inner) += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        ENDED.notify_one();
    }
}
