//! Small tools that all ports and tasks of the process share: listeners, a timer, short time
//! limits, a limit on repeated log lines, and a few system calls.

mod listener;
mod log_limiter;
mod short_limit;
mod timer;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Mutex, MutexGuard, PoisonError};

pub use listener::{Listener, bind_socket, fallback_ip, open_listener};
pub use log_limiter::LogLimiter;
use rustix::time::{ClockId, clock_gettime};
pub use short_limit::{MAX_STRETCH_FACTOR, STRETCH_VARIABLE, ShortLimit, stretch_factor};
pub use timer::{DeadlineTimer, yield_to_readers};

/// Locks a mutex and ignores poisoning. Every value that this program keeps behind a mutex is valid
/// at any moment.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The boot-time clock, in microseconds. Unlike `Instant`, it also runs while the machine is
/// suspended.
pub fn boot_time_us() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000
}

/// Whether this address belongs to this machine: only such an address can be bound.
pub fn is_local_ip(ip: IpAddr) -> bool {
    !ip.is_unspecified() && UdpSocket::bind(SocketAddr::new(ip, 0)).is_ok()
}

/// A random number for identifiers, not for secrets. It comes from the random keys of the standard
/// hasher.
pub fn random_u64() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}
