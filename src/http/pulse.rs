//! Whether the control loop of the node is alive.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The control loop counts as hung after this time without a sign of life.
const AGE_MAX: Duration = Duration::from_secs(5);

/// The sign of life of the control loop.
#[derive(Debug)]
pub struct Pulse {
    origin: Instant,
    /// Milliseconds after `origin`.
    last: AtomicU64,
}

impl Default for Pulse {
    fn default() -> Pulse {
        Pulse { origin: Instant::now(), last: AtomicU64::new(0) }
    }
}

impl Pulse {
    /// The control loop has completed a turn.
    pub fn beat(&self) {
        let now = u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last.store(now, Ordering::Relaxed);
    }

    /// Time since the last sign of life, or since the creation.
    pub fn age(&self) -> Duration {
        let last = Duration::from_millis(self.last.load(Ordering::Relaxed));
        self.origin.elapsed().saturating_sub(last)
    }

    /// Whether the control loop is alive; otherwise a sentence that says why not.
    pub fn alive(&self) -> Result<(), String> {
        let age = self.age();
        if age < AGE_MAX {
            return Ok(());
        }
        Err(format!("the control loop has not turned for {} s", age.as_secs()))
    }
}
