//! What is measured of one client. It costs a few additions for each piece of data.

use std::cell::Cell;

use hive_election::Time;

use super::pass::Way;
use crate::back::Own;
use crate::requests::Asked;
use crate::users::Place;

/// The times and bytes of one client, wherever its session goes.
#[derive(Default)]
pub(crate) struct Meter {
    /// When it was accepted, and when data last passed, in units of [`UNIT`] since
    /// [`crate::ProxySettings::origin`].
    since: u32,
    last: Cell<u32>,
    /// Bytes from the client, and to it.
    up: Cell<u64>,
    down: Cell<u64>,
    /// It was told that its request waits for a master.
    pub(crate) told: Cell<bool>,
    /// Its timed request.
    pub(crate) asked: Asked,
    /// Its place among the clients of its user, if those are limited.
    pub(crate) place: Cell<Option<Place>>,
    /// Why it has its own connection to the master; `None` while it needs none.
    pub(crate) own: Cell<Option<Own>>,
    /// How many of its last sends on that connection could have been shared.
    pub(crate) streak: Cell<u8>,
}

impl Meter {
    /// A client that was accepted at this time.
    pub(crate) fn new(now: Time) -> Meter {
        let now = units(now);
        Meter { since: now, last: Cell::new(now), ..Meter::default() }
    }

    /// Data passes at this time.
    #[inline]
    pub(crate) fn touch(&self, now: Time) {
        self.last.set(units(now));
    }

    /// Counts forwarded bytes.
    pub(super) fn count(&self, way: Way, bytes: u64) {
        let count = match way {
            Way::Requests => &self.up,
            Way::Replies => &self.down,
        };
        count.set(count.get().wrapping_add(bytes));
    }

    /// Bytes from the client, and to it.
    pub(crate) fn bytes(&self) -> [u64; 2] {
        [self.up.get(), self.down.get()]
    }

    /// Seconds since it was accepted, and since data last passed.
    pub(crate) fn ages(&self, now: Time) -> [u32; 2] {
        let seconds = |age: u32| (u64::from(age) << UNIT) / 1_000_000;
        let ages = [self.since, self.last.get()].map(|then| units(now).saturating_sub(then));
        ages.map(|age| u32::try_from(seconds(age)).unwrap_or(u32::MAX))
    }
}

/// Ages are measured in units of 2^20 microseconds, about a second: a shift is cheaper than a division.
const UNIT: u32 = 20;

fn units(time: Time) -> u32 {
    (time.0 >> UNIT) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_in_seconds() {
        let at = |seconds: u64| Time(seconds * 1_000_000);
        let meter = Meter::new(at(100));
        meter.touch(at(3_700));
        let [age, idle] = meter.ages(at(7_300));
        assert!(age.abs_diff(7_200) <= 2 && idle.abs_diff(3_600) <= 2, "{age} {idle}");
    }
}
