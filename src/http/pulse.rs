//! Whether the control loop of the node is alive.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The control loop counts as hung after this time without a sign of life.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The sign of life of the control loop.
#[derive(Debug)]
pub struct Liveness {
    created_at: Instant,
    /// Milliseconds after `origin`.
    last_turn_ms: AtomicU64,
}

impl Default for Liveness {
    fn default() -> Liveness {
        Liveness { created_at: Instant::now(), last_turn_ms: AtomicU64::new(0) }
    }
}

impl Liveness {
    /// The control loop has completed a turn.
    pub fn record_turn(&self) {
        let now = u64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_turn_ms.store(now, Ordering::Relaxed);
    }

    /// Time since the last sign of life, or since the creation.
    pub fn age(&self) -> Duration {
        let last = Duration::from_millis(self.last_turn_ms.load(Ordering::Relaxed));
        self.created_at.elapsed().saturating_sub(last)
    }

    /// Whether the control loop is alive; otherwise a sentence that says why not.
    pub fn check(&self) -> Result<(), String> {
        let age = self.age();
        if age < LIVENESS_TIMEOUT {
            return Ok(());
        }
        Err(format!("the control loop has not turned for {} s", age.as_secs()))
    }
}
