//! What is measured of one client. It costs a few additions for each piece of data.

use std::cell::Cell;

use hive_election::Time;

use super::pass::Direction;
use crate::back::DedicatedReason;
use crate::requests::RequestTimer;
use crate::users::UserPermit;

/// The times and bytes of one client, wherever its session goes.
#[derive(Default)]
pub(crate) struct ClientStats {
    /// When it was accepted, and when data last passed, in units of [`AGE_UNIT_SHIFT`] since
    /// [`crate::ProxySettings::origin`].
    accepted_at: u32,
    last_active_at: Cell<u32>,
    /// Bytes from the client, and to it.
    bytes_up: Cell<u64>,
    bytes_down: Cell<u64>,
    /// It was told that its request waits for a master.
    pub(crate) hold_notified: Cell<bool>,
    /// Its timed request.
    pub(crate) request_timer: RequestTimer,
    /// Its place among the clients of its user, if those are limited.
    pub(crate) user_permit: Cell<Option<UserPermit>>,
    /// Why it has its own connection to the master; `None` while it needs none.
    pub(crate) dedicated: Cell<Option<DedicatedReason>>,
    /// How many of its last sends on that connection could have been shared.
    pub(crate) poolable_sends: Cell<u8>,
}

impl ClientStats {
    /// A client that was accepted at this time.
    pub(crate) fn new(now: Time) -> ClientStats {
        let now = to_age_units(now);
        ClientStats { accepted_at: now, last_active_at: Cell::new(now), ..ClientStats::default() }
    }

    /// Data passes at this time.
    #[inline]
    pub(crate) fn record_activity(&self, now: Time) {
        self.last_active_at.set(to_age_units(now));
    }

    /// Counts forwarded bytes.
    pub(super) fn record_bytes(&self, direction: Direction, bytes: u64) {
        let counter = match direction {
            Direction::Requests => &self.bytes_up,
            Direction::Replies => &self.bytes_down,
        };
        counter.set(counter.get().wrapping_add(bytes));
    }

    /// Bytes from the client, and to it.
    pub(crate) fn bytes(&self) -> [u64; 2] {
        [self.bytes_up.get(), self.bytes_down.get()]
    }

    /// Seconds since it was accepted, and since data last passed.
    pub(crate) fn age_and_idle(&self, now: Time) -> [u32; 2] {
        let seconds = |age: u32| (u64::from(age) << AGE_UNIT_SHIFT) / 1_000_000;
        let ages = [self.accepted_at, self.last_active_at.get()]
            .map(|timestamp| to_age_units(now).saturating_sub(timestamp));
        ages.map(|age| u32::try_from(seconds(age)).unwrap_or(u32::MAX))
    }
}

/// Ages are measured in units of 2^20 microseconds, about a second: a shift is cheaper than a division.
const AGE_UNIT_SHIFT: u32 = 20;

fn to_age_units(time: Time) -> u32 {
    (time.0 >> AGE_UNIT_SHIFT) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_in_seconds() {
        let at = |seconds: u64| Time(seconds * 1_000_000);
        let stats = ClientStats::new(at(100));
        stats.record_activity(at(3_700));
        let [age, idle] = stats.age_and_idle(at(7_300));
        assert!(age.abs_diff(7_200) <= 2 && idle.abs_diff(3_600) <= 2, "{age} {idle}");
    }
}
