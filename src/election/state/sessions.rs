//! What the clients of the proxies can have seen: the copy states that their master stated.

use alloc::collections::VecDeque;

use super::clock::ElectionClock;
use crate::facts::copies::lost_bytes;
use crate::timing::READ_TIME_MARGIN;
use crate::types::{MovePolicy, RedisRole, ReplicationInfo, Route, RunId, Time};

/// Offsets kept: the last ones may be beyond what a successor has.
const MAX_READINGS: usize = 4;

/// What the master of the present sessions has stated.
#[derive(Debug, Default)]
pub struct SessionTracker {
    master: Option<RunId>,
    readings: VecDeque<MasterReading>,
    /// What it had when it was demoted for a planned change. Later it acknowledges nothing.
    final_info: Option<ReplicationInfo>,
    /// When the last answer came that was not asked for by the core.
    last_polled_at: Option<Time>,
    /// Since when no thread passes on requests, while the clients are held for a planned change.
    held_since: Option<Time>,
}

#[derive(Debug)]
struct MasterReading {
    /// The question was sent after this.
    requested_at: Time,
    info: ReplicationInfo,
}

impl SessionTracker {
    /// A route was set. Where it leads nowhere the sessions of the last master are still there.
    pub fn record_route(&mut self, route: &Route) {
        match route.run_id() {
            Some(run_id) if self.master != Some(run_id) => {
                *self = SessionTracker { master: Some(run_id), ..SessionTracker::default() };
            }
            Some(_) if !matches!(route, Route::Held { .. }) => {
                (self.held_since, self.final_info) = (None, None);
            }
            _ => {}
        }
    }

    /// An answer to a question sent after this moment.
    pub fn record_reading(&mut self, info: &ReplicationInfo, requested_at: Time) {
        self.record_if_demoted(info);
        let newer = self.readings.back().is_none_or(|last| requested_at > last.requested_at);
        // Once it was demoted it may show the copy of another master.
        let is_master = info.role == RedisRole::Master && !info.loading;
        if self.master == Some(info.run_id) && is_master && newer {
            if self.readings.len() == MAX_READINGS {
                self.readings.pop_front();
            }
            self.readings.push_back(MasterReading { requested_at, info: *info });
        }
    }

    /// The copy state of a Redis. If it is the master of these sessions, and was demoted while they are held, this is
    /// all that they will have seen: a new stream begins before it accepts writes again.
    pub fn record_if_demoted(&mut self, info: &ReplicationInfo) {
        let is_same_stream = self.readings.back().is_some_and(|before| {
            before.info.replid == info.replid && before.info.offset <= info.offset
        });
        let was_demoted =
            self.master == Some(info.run_id) && info.role == RedisRole::Replica && !info.loading;
        if was_demoted && is_same_stream && self.held_since.is_some() {
            self.final_info = Some(*info);
        }
    }

    /// An answer that came by itself.
    pub fn record_poll(&mut self, info: &ReplicationInfo, now: Time) {
        if self.master == Some(info.run_id)
            && let Some(before) = self.last_polled_at.replace(now)
        {
            self.record_reading(info, before - READ_TIME_MARGIN);
        }
    }

    /// The sessions that may continue on a master with this copy state, or on any master if it is
    /// not known.
    pub fn move_policy(&self, next: Option<&ReplicationInfo>, clock: &ElectionClock) -> MovePolicy {
        let next_contains = |observed: &ReplicationInfo| {
            next.is_none_or(|next| observed.shares_replid(next) && lost_bytes(observed, next) == 0)
        };
        if self.final_info.as_ref().is_some_and(next_contains) {
            return MovePolicy::Lossless;
        }
        let reading = self.readings.iter().rev().find(|reading| next_contains(&reading.info));
        let Some(reading) = reading else { return MovePolicy::None };
        let replied_before = clock.to_raw(reading.requested_at);
        match self.held_since {
            Some(held_since) if reading.requested_at >= held_since => {
                MovePolicy::Switchover { replied_before }
            }
            _ => MovePolicy::Failover { replied_before },
        }
    }

    /// The master whose sessions these are.
    pub fn master(&self) -> Option<RunId> {
        self.master
    }

    /// No thread passes on requests any more, while the clients are held for a planned change.
    pub fn mark_held(&mut self, now: Time) {
        self.held_since.get_or_insert(now);
    }

    /// Since when that is so.
    pub fn held_since(&self) -> Option<Time> {
        self.held_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::Clocks;
    use crate::state::examples::{INFO, LEADERSHIP, MASTER};
    use crate::types::{HexId, WallTime};

    /// The next master continues the stream of the old one from this offset.
    fn next_master(offset: u64) -> ReplicationInfo {
        let (replid, replid2) = (HexId([8; 20]), MASTER.replid);
        let run_id = HexId([9; 20]);
        ReplicationInfo { run_id, replid, replid2, second_offset: offset + 1, offset, ..INFO }
    }

    #[test]
    fn sessions_move_if_the_next_master_has_all_that_they_saw() {
        let clock =
            ElectionClock::new(Clocks { now: Time(0), boot: Time(0), wall: WallTime(0) }, true, 1);
        let route =
            Route::Forward { epoch: LEADERSHIP.epoch, master: MASTER.addr, run_id: MASTER.run_id };
        let mut sessions = SessionTracker::default();
        sessions.record_route(&route);
        sessions.record_reading(&INFO, Time(10));
        sessions.record_reading(&ReplicationInfo { offset: 200, ..INFO }, Time(20));
        assert_eq!(sessions.move_policy(Some(&next_master(99)), &clock), MovePolicy::None);
        assert_eq!(
            sessions.move_policy(Some(&next_master(100)), &clock),
            MovePolicy::Failover { replied_before: Time(10) }
        );
        assert_eq!(
            sessions.move_policy(Some(&next_master(200)), &clock),
            MovePolicy::Failover { replied_before: Time(20) }
        );
        sessions.mark_held(Time(15));
        assert_eq!(
            sessions.move_policy(Some(&next_master(200)), &clock),
            MovePolicy::Switchover { replied_before: Time(20) }
        );
        let demoted = ReplicationInfo { offset: 210, role: RedisRole::Replica, ..INFO };
        sessions.record_if_demoted(&ReplicationInfo { replid: HexId([7; 20]), ..demoted });
        sessions.record_if_demoted(&ReplicationInfo { run_id: HexId([7; 20]), ..demoted });
        assert_eq!(
            sessions.move_policy(Some(&next_master(210)), &clock),
            MovePolicy::Switchover { replied_before: Time(20) }
        );
        sessions.record_if_demoted(&demoted);
        assert_eq!(sessions.move_policy(Some(&next_master(210)), &clock), MovePolicy::Lossless);
        assert_eq!(
            sessions.move_policy(Some(&next_master(209)), &clock),
            MovePolicy::Switchover { replied_before: Time(20) }
        );
        sessions.record_route(&route);
        assert_eq!(
            sessions.move_policy(Some(&next_master(210)), &clock),
            MovePolicy::Failover { replied_before: Time(20) }
        );
    }
}
