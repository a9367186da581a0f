//! The proxy under test, servers to which it forwards, and clients.

mod proxy;
mod resp;
mod sockets;

use std::time::Duration;

pub use proxy::*;
pub use resp::*;
pub use sockets::*;

/// A time limit that is never reached during a test.
pub const HOUR: Duration = Duration::from_secs(3_600);

/// The seed of random tests: `HIVE_SEED`, or 1.
pub fn seed() -> u64 {
    std::env::var("HIVE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}
