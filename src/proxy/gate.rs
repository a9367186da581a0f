//! The gate: no data is forwarded if the control plane has not responded for too long, or its lease
//! has ended.
//!
//! If a process was stopped (SIGSTOP, a frozen machine), its route may have been replaced in the
//! meantime. Its proxy threads find the gate closed until the control plane, which was stopped too,
//! has checked the state and touches the gate again. A lease ends by itself. Both use the boot-time
//! clock, which also runs while the machine sleeps.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use hive_election::Time;
use hive_net::boot_time_us;

/// Value of a lease that never ends.
const NO_LEASE: u64 = u64::MAX;

/// Shared by all threads. Its limits are microseconds of the boot-time clock.
pub(super) struct Gate {
    always_fresh: bool,
    origin: Instant,
    fresh_until: AtomicU64,
    /// A time, or [`NO_LEASE`].
    lease_deadline: AtomicU64,
}

impl Gate {
    /// A gate that is closed until it is touched. Without `freshness` only a lease closes it. `origin`:
    /// the zero of [`Gate::now_if_open`].
    pub(super) fn new(needs_refresh: bool, origin: Instant) -> Gate {
        Gate {
            always_fresh: !needs_refresh,
            origin,
            fresh_until: AtomicU64::new(0),
            lease_deadline: AtomicU64::new(NO_LEASE),
        }
    }

    /// Keeps the gate open before `until`.
    pub(super) fn refresh(&self, until: Time) {
        // SeqCst: ordered relative to the flag of waiting relays, see `Desk::touched`.
        self.fresh_until.store(until.0, Ordering::SeqCst);
    }

    /// Closes the gate at this time. The last call wins.
    pub(super) fn set_lease(&self, until: Option<Time>) {
        self.lease_deadline.store(until.map_or(NO_LEASE, |until| until.0), Ordering::SeqCst);
    }

    /// The time since the origin if data may be forwarded now. Reads two clocks without a system call.
    pub(super) fn now_if_open(&self) -> Option<Time> {
        let now = Time(self.origin.elapsed().as_micros() as u64);
        self.is_open().then_some(now)
    }

    /// Whether data may be forwarded now.
    pub(super) fn is_open(&self) -> bool {
        let now = boot_time_us();
        let is_fresh = self.always_fresh || now < self.fresh_until.load(Ordering::SeqCst);
        is_fresh && now < self.lease_deadline.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_closed_until_refreshed_and_after_its_deadline() {
        let gate = Gate::new(true, Instant::now());
        assert!(!gate.is_open());
        gate.refresh(Time(boot_time_us() + 60_000_000));
        assert!(gate.is_open());
        gate.refresh(Time(boot_time_us()));
        assert!(!gate.is_open(), "the last touch counts, also when it says less");
        assert!(Gate::new(false, Instant::now()).is_open());
    }

    #[test]
    fn a_lease_closes_it_and_the_newest_counts() {
        let gate = Gate::new(false, Instant::now());
        for (lease, open) in [
            (Some(Time(boot_time_us())), false),
            (Some(Time(boot_time_us() + 60_000_000)), true),
            (Some(Time(boot_time_us() - 1)), false),
            (None, true),
        ] {
            gate.set_lease(lease);
            assert_eq!(gate.is_open(), open, "{lease:?}");
        }
        let gate = Gate::new(true, Instant::now());
        gate.set_lease(Some(Time(boot_time_us() + 60_000_000)));
        assert!(!gate.is_open(), "a lease is no sign of life");
    }
}
