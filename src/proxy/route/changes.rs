//! Which sessions of earlier masters may continue on the newest one.

use std::collections::VecDeque;

use hive_election::{MovePolicy, Time};

use crate::ledger::{CloseReason, MasterChangeKind};

/// Number of changes that are remembered. A session that missed more of them is closed.
const MAX_ROUTE_HISTORY: usize = 64;

/// Which sessions may enter each of the last generations. The current generation comes last.
#[derive(Default)]
pub(super) struct RouteHistory(VecDeque<MovePolicy>);

impl RouteHistory {
    /// A generation begins.
    pub(super) fn push(&mut self, policy: MovePolicy) {
        if self.0.len() == MAX_ROUTE_HISTORY {
            self.0.pop_front();
        }
        self.0.push_back(policy);
    }

    /// The last changes, this many; `None`: not all are remembered.
    fn last_n(&self, count: usize) -> Option<impl Iterator<Item = &MovePolicy>> {
        let skipped = self.0.len().checked_sub(count)?;
        Some(self.0.iter().skip(skipped))
    }

    /// What the last changes are together for a session with this last reply. A crash outweighs a switchover.
    ///
    /// # Errors
    ///
    /// One of them does not allow the session to continue.
    pub(super) fn check_move(
        &self,
        count: usize,
        last_reply: Time,
    ) -> Result<MasterChangeKind, CloseReason> {
        let mut change = MasterChangeKind::Switchover;
        for policy in self.last_n(count).ok_or(CloseReason::Stale)? {
            let before = match policy {
                MovePolicy::None => return Err(CloseReason::Stale),
                MovePolicy::Lossless => continue,
                MovePolicy::Failover { replied_before: before } => {
                    change = MasterChangeKind::Failover;
                    before
                }
                MovePolicy::Switchover { replied_before: before } => before,
            };
            if last_reply >= *before {
                return Err(CloseReason::Stale);
            }
        }
        Ok(change)
    }

    /// Whether the newest master has all that the master before these changes had sent before this time.
    pub(super) fn has_data_before(&self, count: usize, time: Time) -> bool {
        self.last_n(count).is_some_and(|mut policies| {
            policies.all(|policy| match policy {
                // A run that returns may have taken other data meanwhile, whatever its sessions may do.
                MovePolicy::None | MovePolicy::Switchover { replied_before: Time(u64::MAX) } => {
                    false
                }
                MovePolicy::Lossless => true,
                MovePolicy::Failover { replied_before: before }
                | MovePolicy::Switchover { replied_before: before } => time < *before,
            })
        })
    }

    /// Whether the newest master has all that the master before these changes had.
    pub(super) fn is_lossless(&self, count: usize) -> bool {
        self.last_n(count)
            .is_some_and(|mut policies| policies.all(|policy| *policy == MovePolicy::Lossless))
    }
}

#[cfg(test)]
mod tests {
    use hive_election::Route;

    use super::*;
    use crate::route::tests::{forward, routes};

    const CRASH: fn(u64) -> MovePolicy =
        |before| MovePolicy::Failover { replied_before: Time(before) };
    const PLANNED: fn(u64) -> MovePolicy =
        |before| MovePolicy::Switchover { replied_before: Time(before) };

    /// Every change on the way has its say, and one crash makes it a crash.
    #[test]
    fn a_session_moves_only_if_every_change_allows_it() {
        let (routes, _) = routes(1);
        routes.set(0, forward(1, 1, 1), MovePolicy::None);
        let moved = |from, last_reply| {
            routes.check_move(from, Time(last_reply)).map(|decision| decision.change)
        };
        assert_eq!(moved(1, 99), Ok(MasterChangeKind::Switchover), "nothing has happened");
        assert_eq!(moved(0, 0), Err(CloseReason::Stale));
        routes.set(0, forward(2, 2, 2), PLANNED(50));
        assert_eq!(moved(1, 49), Ok(MasterChangeKind::Switchover));
        assert_eq!(moved(1, 50), Err(CloseReason::Stale));
        routes.set(0, Route::Hold, CRASH(40));
        routes.set(0, forward(3, 3, 3), CRASH(60));
        assert_eq!(moved(1, 39), Ok(MasterChangeKind::Failover));
        assert_eq!(moved(1, 40), Err(CloseReason::Stale));
        assert_eq!(moved(3, 59), Ok(MasterChangeKind::Failover));
        assert_eq!(routes.check_move(4, Time(99)).map(|decision| decision.generation), Ok(4));
        routes.set(0, forward(4, 3, 3), MovePolicy::None);
        assert_eq!(moved(1, 39), Ok(MasterChangeKind::Failover), "the same master is no change");
        routes.set(0, Route::Hold, MovePolicy::None);
        assert_eq!(moved(4, 0), Err(CloseReason::Stale));
    }

    /// Replies of the old master may go out when the next one has what they tell of.
    #[test]
    fn a_master_inherits_what_came_before_it() {
        let (routes, _) = routes(1);
        routes.set(0, forward(1, 1, 1), MovePolicy::None);
        routes.set(0, Route::Hold, PLANNED(60));
        assert_eq!(routes.has_data_before(1, Time(59)), None, "no master yet");
        assert_eq!(routes.has_data_before(1, Time(60)), Some(false));
        routes.set(0, forward(2, 2, 2), PLANNED(50));
        assert_eq!(routes.has_data_before(1, Time(49)), Some(true));
        assert_eq!(routes.has_data_before(1, Time(50)), Some(false));
        routes.set(0, forward(3, 1, 1), PLANNED(u64::MAX));
        assert_eq!(
            routes.has_data_before(1, Time(49)),
            Some(false),
            "the old master returns with other data"
        );
    }

    #[test]
    fn only_so_many_changes_are_remembered() {
        let (routes, _) = routes(1);
        routes.set(0, forward(1, 1, 1), MovePolicy::None);
        for step in 0..MAX_ROUTE_HISTORY {
            assert!(routes.check_move(1, Time(0)).is_ok(), "after {step}");
            routes.set(0, forward(1, 1, step as u8 + 2), PLANNED(1));
        }
        assert!(routes.check_move(1, Time(0)).is_ok());
        routes.set(0, Route::Hold, PLANNED(1));
        assert_eq!(routes.check_move(1, Time(0)), Err(CloseReason::Stale));
        assert!(routes.check_move(2, Time(0)).is_ok());
    }
}
