//! Which sessions of earlier masters may continue on the newest one.

use std::collections::VecDeque;

use hive_election::{Keep, Time};

use crate::ledger::{Change, Why};

/// Number of changes that are remembered. A session that missed more of them is closed.
const REMEMBERED: usize = 64;

/// Which sessions may enter each of the last generations. The current generation comes last.
#[derive(Default)]
pub(super) struct Changes(VecDeque<Keep>);

impl Changes {
    /// A generation begins.
    pub(super) fn add(&mut self, keep: Keep) {
        if self.0.len() == REMEMBERED {
            self.0.pop_front();
        }
        self.0.push_back(keep);
    }

    /// The last changes, this many; `None`: not all are remembered.
    fn last(&self, missed: usize) -> Option<impl Iterator<Item = &Keep>> {
        let unknown = self.0.len().checked_sub(missed)?;
        Some(self.0.iter().skip(unknown))
    }

    /// What the last changes are together for a session with this last reply. A crash outweighs a switchover.
    ///
    /// # Errors
    ///
    /// One of them does not allow the session to continue.
    pub(super) fn fate(&self, missed: usize, last_reply: Time) -> Result<Change, Why> {
        let mut change = Change::Planned;
        for keep in self.last(missed).ok_or(Why::Stale)? {
            let before = match keep {
                Keep::None => return Err(Why::Stale),
                Keep::Whole => continue,
                Keep::Crash { before } => {
                    change = Change::Crash;
                    before
                }
                Keep::Planned { before } => before,
            };
            if last_reply >= *before {
                return Err(Why::Stale);
            }
        }
        Ok(change)
    }

    /// Whether the newest master has all that the master before these changes had sent before this time.
    pub(super) fn inherit(&self, missed: usize, time: Time) -> bool {
        self.last(missed).is_some_and(|mut keeps| {
            keeps.all(|keep| match keep {
                // A run that returns may have taken other data meanwhile, whatever its sessions may do.
                Keep::None | Keep::Planned { before: Time(u64::MAX) } => false,
                Keep::Whole => true,
                Keep::Crash { before } | Keep::Planned { before } => time < *before,
            })
        })
    }

    /// Whether the newest master has all that the master before these changes had.
    pub(super) fn are_whole(&self, missed: usize) -> bool {
        self.last(missed).is_some_and(|mut keeps| keeps.all(|keep| *keep == Keep::Whole))
    }
}

#[cfg(test)]
mod tests {
    use hive_election::Route;

    use super::*;
    use crate::route::tests::{forward, routes};

    const CRASH: fn(u64) -> Keep = |before| Keep::Crash { before: Time(before) };
    const PLANNED: fn(u64) -> Keep = |before| Keep::Planned { before: Time(before) };

    /// Every change on the way has its say, and one crash makes it a crash.
    #[test]
    fn a_session_outlives_only_changes_that_all_keep_it() {
        let (routes, _) = routes(1);
        routes.set(0, forward(1, 1, 1), Keep::None);
        let moved = |from, last| routes.fate(from, Time(last)).map(|fate| fate.change);
        assert_eq!(moved(1, 99), Ok(Change::Planned), "nothing has happened");
        assert_eq!(moved(0, 0), Err(Why::Stale));
        routes.set(0, forward(2, 2, 2), PLANNED(50));
        assert_eq!(moved(1, 49), Ok(Change::Planned));
        assert_eq!(moved(1, 50), Err(Why::Stale));
        routes.set(0, Route::Hold, CRASH(40));
        routes.set(0, forward(3, 3, 3), CRASH(60));
        assert_eq!(moved(1, 39), Ok(Change::Crash));
        assert_eq!(moved(1, 40), Err(Why::Stale));
        assert_eq!(moved(3, 59), Ok(Change::Crash));
        assert_eq!(routes.fate(4, Time(99)).map(|fate| fate.generation), Ok(4));
        routes.set(0, forward(4, 3, 3), Keep::None);
        assert_eq!(moved(1, 39), Ok(Change::Crash), "the same master is no change");
        routes.set(0, Route::Hold, Keep::None);
        assert_eq!(moved(4, 0), Err(Why::Stale));
    }

    /// Replies of the old master may go out when the next one has what they tell of.
    #[test]
    fn a_master_inherits_what_came_before_it() {
        let (routes, _) = routes(1);
        routes.set(0, forward(1, 1, 1), Keep::None);
        routes.set(0, Route::Hold, PLANNED(60));
        assert_eq!(routes.inherits(1, Time(59)), None, "no master yet");
        assert_eq!(routes.inherits(1, Time(60)), Some(false));
        routes.set(0, forward(2, 2, 2), PLANNED(50));
        assert_eq!(routes.inherits(1, Time(49)), Some(true));
        assert_eq!(routes.inherits(1, Time(50)), Some(false));
        routes.set(0, forward(3, 1, 1), PLANNED(u64::MAX));
        assert_eq!(
            routes.inherits(1, Time(49)),
            Some(false),
            "the old master returns with other data"
        );
    }

    #[test]
    fn only_so_many_changes_are_remembered() {
        let (routes, _) = routes(1);
        routes.set(0, forward(1, 1, 1), Keep::None);
        for step in 0..REMEMBERED {
            assert!(routes.fate(1, Time(0)).is_ok(), "after {step}");
            routes.set(0, forward(1, 1, step as u8 + 2), PLANNED(1));
        }
        assert!(routes.fate(1, Time(0)).is_ok());
        routes.set(0, Route::Hold, PLANNED(1));
        assert_eq!(routes.fate(1, Time(0)), Err(Why::Stale));
        assert!(routes.fate(2, Time(0)).is_ok());
    }
}
