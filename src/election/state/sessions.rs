//! What the clients of the proxies can have seen: the copy states that their master stated.

use alloc::collections::VecDeque;

use super::clock::Clock;
use crate::facts::copies::given_up;
use crate::timing::ANSWER_MARGIN;
use crate::types::{Keep, Passport, RedisRole, Route, RunId, Time};

/// Offsets kept: the last ones may be beyond what a successor has.
const READINGS: usize = 4;

/// What the master of the present sessions has stated.
#[derive(Debug, Default)]
pub struct Sessions {
    master: Option<RunId>,
    readings: VecDeque<Reading>,
    /// What it had when it was demoted for a planned change. Later it acknowledges nothing.
    last: Option<Passport>,
    /// When the last answer came that was not asked for by the core.
    came: Option<Time>,
    /// Since when no thread passes on requests, while the clients are held for a planned change.
    settled: Option<Time>,
}

#[derive(Debug)]
struct Reading {
    /// The question was sent after this.
    asked: Time,
    passport: Passport,
}

impl Sessions {
    /// A route was set. Where it leads nowhere the sessions of the last master are still there.
    pub fn route(&mut self, route: &Route) {
        match route.run_id() {
            Some(run) if self.master != Some(run) => {
                *self = Sessions { master: Some(run), ..Sessions::default() };
            }
            Some(_) if !matches!(route, Route::Held { .. }) => {
                (self.settled, self.last) = (None, None);
            }
            _ => {}
        }
    }

    /// An answer to a question sent after this moment.
    pub fn read(&mut self, passport: &Passport, asked: Time) {
        self.demoted(passport);
        let newer = self.readings.back().is_none_or(|last| asked > last.asked);
        // Once it was demoted it may show the copy of another master.
        let states = passport.role == RedisRole::Master && !passport.loading;
        if self.master == Some(passport.run_id) && states && newer {
            if self.readings.len() == READINGS {
                self.readings.pop_front();
            }
            self.readings.push_back(Reading { asked, passport: *passport });
        }
    }

    /// The copy state of a Redis. If it is the master of these sessions, and was demoted while they are held, this is
    /// all that they will have seen: a new stream begins before it accepts writes again.
    pub fn demoted(&mut self, passport: &Passport) {
        let is_same_stream = self.readings.back().is_some_and(|before| {
            before.passport.replid == passport.replid && before.passport.offset <= passport.offset
        });
        let was_demoted = self.master == Some(passport.run_id)
            && passport.role == RedisRole::Replica
            && !passport.loading;
        if was_demoted && is_same_stream && self.settled.is_some() {
            self.last = Some(*passport);
        }
    }

    /// An answer that came by itself.
    pub fn heard(&mut self, passport: &Passport, now: Time) {
        if self.master == Some(passport.run_id)
            && let Some(before) = self.came.replace(now)
        {
            self.read(passport, before - ANSWER_MARGIN);
        }
    }

    /// The sessions that may continue on a master with this copy state, or on any master if it is
    /// not known.
    pub fn kept(&self, next: Option<&Passport>, clock: &Clock) -> Keep {
        let has = |seen: &Passport| {
            next.is_none_or(|next| seen.shares_history(next) && given_up(seen, next) == 0)
        };
        if self.last.as_ref().is_some_and(has) {
            return Keep::Whole;
        }
        let reading = self.readings.iter().rev().find(|reading| has(&reading.passport));
        let Some(reading) = reading else { return Keep::None };
        let before = clock.raw(reading.asked);
        match self.settled {
            Some(settled) if reading.asked >= settled => Keep::Planned { before },
            _ => Keep::Crash { before },
        }
    }

    /// The master whose sessions these are.
    pub fn master(&self) -> Option<RunId> {
        self.master
    }

    /// No thread passes on requests any more, while the clients are held for a planned change.
    pub fn settle(&mut self, now: Time) {
        self.settled.get_or_insert(now);
    }

    /// Since when that is so.
    pub fn settled(&self) -> Option<Time> {
        self.settled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::Clocks;
    use crate::state::examples::{LED, MASTER, PASSPORT};
    use crate::types::{Id, Wall};

    /// The next master continues the stream of the old one from this offset.
    fn next(offset: u64) -> Passport {
        let (replid, replid2) = (Id([8; 20]), MASTER.replid);
        let run_id = Id([9; 20]);
        Passport { run_id, replid, replid2, second_offset: offset + 1, offset, ..PASSPORT }
    }

    #[test]
    fn sessions_live_on_where_the_next_master_has_all_that_they_saw() {
        let clock = Clock::new(Clocks { now: Time(0), boot: Time(0), wall: Wall(0) }, true, 1);
        let route = Route::Forward { epoch: LED.epoch, master: MASTER.addr, run_id: MASTER.run_id };
        let mut sessions = Sessions::default();
        sessions.route(&route);
        sessions.read(&PASSPORT, Time(10));
        sessions.read(&Passport { offset: 200, ..PASSPORT }, Time(20));
        assert_eq!(sessions.kept(Some(&next(99)), &clock), Keep::None);
        assert_eq!(sessions.kept(Some(&next(100)), &clock), Keep::Crash { before: Time(10) });
        assert_eq!(sessions.kept(Some(&next(200)), &clock), Keep::Crash { before: Time(20) });
        sessions.settle(Time(15));
        assert_eq!(sessions.kept(Some(&next(200)), &clock), Keep::Planned { before: Time(20) });
        let demoted = Passport { offset: 210, role: RedisRole::Replica, ..PASSPORT };
        sessions.demoted(&Passport { replid: Id([7; 20]), ..demoted });
        sessions.demoted(&Passport { run_id: Id([7; 20]), ..demoted });
        assert_eq!(sessions.kept(Some(&next(210)), &clock), Keep::Planned { before: Time(20) });
        sessions.demoted(&demoted);
        assert_eq!(sessions.kept(Some(&next(210)), &clock), Keep::Whole);
        assert_eq!(sessions.kept(Some(&next(209)), &clock), Keep::Planned { before: Time(20) });
        sessions.route(&route);
        assert_eq!(sessions.kept(Some(&next(210)), &clock), Keep::Crash { before: Time(20) });
    }
}
