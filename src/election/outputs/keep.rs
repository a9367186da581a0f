//! Decides which client sessions may continue on the next master (docs/endpoints.md, sessions).
//!
//! A session may continue if the next master has everything that the session has seen. That data
//! was in the stream of the old master when its last reply passed the proxy. So the offset that the
//! old master reported in answer to a later question is an upper bound, and the new master reports
//! the offset up to which it continues that stream.

use crate::Core;
use crate::timing::SESSIONS_KNOWN;
use crate::types::{Id, Keep, Passport, RedisRole, Route, Time};

impl Core {
    /// Which of the present sessions live on under this route, which is about to be set.
    pub(crate) fn keep_under(&mut self, route: &Route) -> Keep {
        let keep = match (route, route.run_id()) {
            (Route::Refuse { .. }, _) => Keep::None,
            (_, None) => self.sessions.kept(None, &self.clock),
            (_, next) if next == self.sessions.master() => Keep::Planned { before: Time(u64::MAX) },
            (_, Some(next)) => match self.passport_of_master(next) {
                Some(passport) => self.sessions.kept(Some(&passport), &self.clock),
                None => Keep::None,
            },
        };
        self.sessions.route(route);
        keep
    }

    /// The copy state of the run that is master, as far as it is known.
    fn passport_of_master(&self, run: Id) -> Option<Passport> {
        let own = self.local.passport();
        let watched = self.copies.watched_passport();
        let told = self.peers.states(self.now()).filter_map(|(_, _, state)| state.copy);
        own.into_iter()
            .chain(watched.map(|(passport, _)| passport))
            .chain(told.map(|copy| copy.passport))
            .find(|passport| passport.run_id == run && passport.role == RedisRole::Master)
    }

    /// All threads hold the clients: what the master states from now on is all they will have seen.
    pub(crate) fn sessions_settled(&mut self) {
        if self.route.held().is_some() {
            let now = self.now();
            self.sessions.settle(now);
        }
    }

    /// As [`Core::sessions_settled`], and asks the master; `true` when it has answered or had its time.
    pub(crate) fn sessions_are_known(&mut self) -> bool {
        self.sessions_settled();
        let (Some(master), Some(settled)) = (self.route.held(), self.sessions.settled()) else {
            return true;
        };
        let now = self.now();
        self.look.want(master, settled, now, None, &mut self.out);
        self.look.answered(master, settled) || now.since(settled) >= SESSIONS_KNOWN
    }

    /// When the master is not waited for any longer.
    pub(crate) fn next_of_sessions(&self) -> Option<Time> {
        self.sessions.settled().map(|settled| settled + SESSIONS_KNOWN)
    }
}
