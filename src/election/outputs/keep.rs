//! Decides which client sessions may continue on the next master (docs/endpoints.md, sessions).
//!
//! A session may continue if the next master has everything that the session has seen. That data
//! was in the stream of the old master when its last reply passed the proxy. So the offset that the
//! old master reported in answer to a later question is an upper bound, and the new master reports
//! the offset up to which it continues that stream.

use crate::Election;
use crate::timing::HELD_OFFSET_TIMEOUT;
use crate::types::{HexId, MovePolicy, RedisRole, ReplicationInfo, Route, Time};

impl Election {
    /// Which of the present sessions live on under this route, which is about to be set.
    pub(crate) fn move_policy_for(&mut self, route: &Route) -> MovePolicy {
        let policy = match (route, route.run_id()) {
            (Route::Refuse { .. }, _) => MovePolicy::None,
            (_, None) => self.sessions.move_policy(None, &self.clock),
            (_, next) if next == self.sessions.master() => {
                MovePolicy::Switchover { replied_before: Time(u64::MAX) }
            }
            (_, Some(next)) => match self.master_info(next) {
                Some(info) => self.sessions.move_policy(Some(&info), &self.clock),
                None => MovePolicy::None,
            },
        };
        self.sessions.record_route(route);
        policy
    }

    /// The copy state of the run that is master, as far as it is known.
    fn master_info(&self, run_id: HexId) -> Option<ReplicationInfo> {
        let own = self.local.info();
        let watched = self.remote_copies.watched_info();
        let reported =
            self.peers.heartbeats(self.now()).filter_map(|(_, _, heartbeat)| heartbeat.copy);
        own.into_iter()
            .chain(watched.map(|(info, _)| info))
            .chain(reported.map(|copy| copy.info))
            .find(|info| info.run_id == run_id && info.role == RedisRole::Master)
    }

    /// All threads hold the clients: what the master states from now on is all they will have seen.
    pub(crate) fn mark_sessions_held(&mut self) {
        if self.routing.held_master().is_some() {
            let now = self.now();
            self.sessions.mark_held(now);
        }
    }

    /// As [`Election::mark_sessions_held`], and asks the master; `true` when it has answered or had its time.
    pub(crate) fn poll_held_offset(&mut self) -> bool {
        self.mark_sessions_held();
        let (Some(master), Some(held_since)) =
            (self.routing.held_master(), self.sessions.held_since())
        else {
            return true;
        };
        let now = self.now();
        self.probes.request(master, held_since, now, None, &mut self.actions);
        self.probes.has_outcome_since(master, held_since)
            || now.since(held_since) >= HELD_OFFSET_TIMEOUT
    }

    /// When the master is not waited for any longer.
    pub(crate) fn held_offset_deadline(&self) -> Option<Time> {
        self.sessions.held_since().map(|held_since| held_since + HELD_OFFSET_TIMEOUT)
    }
}
