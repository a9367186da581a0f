//! Combines the routes that several nodes report into one.
//!
//! The highest epoch wins, and a lower one is never accepted afterwards. The only exception is a new hive under the
//! same name: all of its nodes started after the old hive was last heard.

use hive_election::{Keep, Time};

use crate::routes::{Master, Moves, Notice, Server, Way};

/// Microseconds of silence of the old hive after which nodes with another hive name are accepted.
const OTHER_HIVE: u64 = 10_000_000;

/// The latest route of a node. Times are on the clock of this machine.
#[derive(Clone, Debug)]
pub(super) struct Report {
    pub notice: Notice,
    /// The node sends every change. Otherwise it is polled, and the report may be outdated.
    pub live: bool,
}

/// The two clocks of this process, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// The current [`crate::routes::boot_time`].
    pub now: u64,
    /// The [`crate::routes::boot_time`] at which the clock of the data plane was 0.
    pub zero: u64,
}

/// The current route of the clients, and the state that decides about the next one.
#[derive(Debug)]
pub(super) struct Judge {
    route: Way,
    hive: Option<String>,
    /// The highest epoch in a live report.
    epoch: u64,
    /// When a node of this hive and epoch was last heard.
    heard: u64,
    /// The last master that clients were forwarded to.
    master: Option<Server>,
}

impl Judge {
    pub fn new() -> Judge {
        Judge { route: Way::Hold, hive: None, epoch: 0, heard: 0, master: None }
    }

    /// The current route.
    pub fn route(&self) -> &Way {
        &self.route
    }

    /// Whether any node has reported a route since the start.
    pub fn has_heard(&self) -> bool {
        self.hive.is_some()
    }

    /// Returns the new route and the sessions that may continue on it, if the route changes. Without a usable report the
    /// route stays.
    pub fn judge(&mut self, clock: Clock, reports: &[&Report]) -> Option<(Way, Keep)> {
        let mut counting = self.counting(reports);
        if counting.is_empty() && self.is_another_hive(clock.now, reports) {
            (self.hive, self.epoch) = (None, 0);
            counting = self.counting(reports);
        }
        let first = counting.first()?;
        self.heard = clock.now;
        self.hive.get_or_insert_with(|| first.notice.hive.clone());
        let live = first.live;
        let newest = newest(&counting, self.master);
        if let Some(master) = newest.and_then(|notice| notice.route.master())
            && live
        {
            self.epoch = master.epoch;
        }
        let route = newest.unwrap_or(&first.notice).route.clone();
        let waits = counting.iter().any(|report| report.notice.route == Way::Hold);
        let route = if newest.is_none() && waits { Way::Hold } else { route };
        self.set(route, newest, clock)
    }

    /// Refuses clients with this reason, because no node has ever reported a route.
    pub fn refuse(&mut self, reason: String) -> Option<(Way, Keep)> {
        self.set(Way::Refuse(reason), None, Clock { now: 0, zero: 0 })
    }

    fn set(&mut self, to: Way, by: Option<&Notice>, clock: Clock) -> Option<(Way, Keep)> {
        if to == self.route {
            return None;
        }
        let keep = self.keep(&to, by, clock);
        self.master = to.master().map(|master| master.server).or(self.master);
        self.route = to.clone();
        Some((to, keep))
    }

    /// The reports of this hive that are not outdated. If there are live ones, only these.
    fn counting<'a>(&self, reports: &[&'a Report]) -> Vec<&'a Report> {
        let is_ours = |report: &&&Report| {
            let master = report.notice.route.master();
            self.hive.as_ref().is_none_or(|hive| *hive == report.notice.hive)
                && master.is_none_or(|master| master.epoch >= self.epoch)
        };
        let mut ours: Vec<&Report> = reports.iter().filter(is_ours).copied().collect();
        let live = ours.iter().any(|report| report.live);
        ours.retain(|report| report.live == live);
        ours
    }

    /// Whether the old hive is gone and these reports come from a new one.
    fn is_another_hive(&self, now: u64, reports: &[&Report]) -> bool {
        let younger = reports.iter().all(|report| report.notice.started > self.heard);
        let waited = now.saturating_sub(self.heard) >= OTHER_HIVE;
        let other =
            |reports: &&Report| !reports.live || Some(&reports.notice.hive) != self.hive.as_ref();
        !reports.is_empty() && (younger || (waited && reports.iter().all(other)))
    }

    /// Whether this is the run of the last master. With `--sync-replicas` the route has the address of the leader,
    /// and another node may lead with the same master. Nodes of an older version may not know the run.
    fn is_same_run(&self, next: Option<Server>) -> bool {
        let runs = [next, self.master].map(|server| server.map(|server| server.run_id));
        next == self.master || (runs[0] == runs[1] && runs[0].is_some_and(|run| !run.is_none()))
    }

    /// Which sessions may follow the next route.
    fn keep(&self, to: &Way, by: Option<&Notice>, clock: Clock) -> Keep {
        // The next route with a master decides which of these sessions continue.
        let all = Time(u64::MAX);
        let next = to.master().map(|master| master.server);
        let moves = by.and_then(|notice| notice.moves);
        let moves = moves.filter(|moves| self.master.is_some_and(|old| old.run_id == moves.from));
        match (to, next, moves) {
            (Way::Refuse(_), ..) => Keep::None,
            (_, None, _) if matches!(self.route, Way::Held(_)) => Keep::Planned { before: all },
            (_, None, _) => Keep::Crash { before: all },
            (_, next, _) if self.is_same_run(next) => Keep::Planned { before: all },
            (_, _, None) => Keep::None,
            (_, _, Some(moves)) if moves.whole => Keep::Whole,
            (_, _, Some(moves)) => {
                let before = Time(moves.before.saturating_sub(clock.zero));
                match moves.planned {
                    true => Keep::Planned { before },
                    false => Keep::Crash { before },
                }
            }
        }
    }
}

/// Selects a notice with the highest epoch. A notice that holds clients comes first, because its leader waits for that,
/// then one that knows which sessions of `master` may continue, and best that all may.
fn newest<'a>(reports: &[&'a Report], master: Option<Server>) -> Option<&'a Notice> {
    let of = |notice: &Notice| notice.route.master();
    let epoch =
        reports.iter().filter_map(|report| of(&report.notice)).map(|it: Master| it.epoch).max()?;
    let rank = |notice: &&Notice| {
        let knows = |moves: &Moves| Some(moves.from) == master.map(|master| master.run_id);
        let whole = notice.moves.filter(knows).map(|moves| moves.whole);
        (matches!(notice.route, Way::Held(_)), whole)
    };
    let notices = reports.iter().map(|report| &report.notice);
    notices.filter(|notice| of(notice).is_some_and(|it| it.epoch == epoch)).max_by_key(rank)
}

#[cfg(test)]
mod tests {
    use hive_election::{Id, RedisAddr};

    use super::*;

    const NOW: Clock = Clock { now: 50_000_000, zero: 1_000 };

    fn master(epoch: u64, host: u8) -> Master {
        let addr = RedisAddr::new([10, 0, 0, host].into(), 6379);
        Master { epoch, server: Server::new(addr, Id([host; 20])) }
    }

    fn report(route: Way) -> Report {
        let hive = "shop".to_owned();
        let (lease, moves, successors) = (None, None, Vec::new());
        let notice =
            Notice { hive, started: 1, silence_ms: 0, number: 1, route, lease, moves, successors };
        Report { notice, live: true }
    }

    fn forward(epoch: u64, host: u8) -> Report {
        report(Way::Forward(master(epoch, host)))
    }

    /// The route after these reports.
    fn after(judge: &mut Judge, all: &[&Report]) -> Way {
        judge.judge(NOW, all);
        judge.route().clone()
    }

    #[test]
    fn the_highest_epoch_counts_and_a_lower_one_never_again() {
        let mut judge = Judge::new();
        let (old, new, held) = (forward(5, 1), forward(6, 2), report(Way::Hold));
        assert_eq!(after(&mut judge, &[&held]), Way::Hold);
        assert_eq!(after(&mut judge, &[&held, &old]), old.notice.route);
        assert_eq!(after(&mut judge, &[&old, &new, &old]), new.notice.route);
        assert_eq!(after(&mut judge, &[&old]), new.notice.route, "the other side of a partition");
        assert_eq!(after(&mut judge, &[]), new.notice.route, "nobody says anything else");
        assert_eq!(after(&mut judge, &[&old, &held]), Way::Hold);
    }

    #[test]
    fn one_node_that_holds_clients_is_enough_and_all_have_to_let_go() {
        let mut judge = Judge::new();
        let (open, held) = (forward(5, 1), report(Way::Held(master(5, 1))));
        assert_eq!(after(&mut judge, &[&open, &open]), open.notice.route);
        assert_eq!(after(&mut judge, &[&open, &held]), held.notice.route);
        assert_eq!(after(&mut judge, &[&open, &open]), open.notice.route);
        assert_eq!(after(&mut judge, &[&held, &forward(6, 2)]), forward(6, 2).notice.route);
    }

    #[test]
    fn clients_are_refused_only_where_all_nodes_do_that() {
        let mut judge = Judge::new();
        let refusing = report(Way::Refuse("why".to_owned()));
        assert_eq!(after(&mut judge, &[&refusing, &report(Way::Hold)]), Way::Hold);
        assert_eq!(after(&mut judge, &[&refusing, &refusing]), refusing.notice.route);
        assert_eq!(after(&mut judge, &[&refusing, &forward(1, 1)]), forward(1, 1).notice.route);
    }

    #[test]
    fn a_hive_that_was_made_anew_is_followed_and_another_one_is_not() {
        let mut judge = Judge::new();
        let (old, mut new, mut other) = (forward(5, 1), forward(1, 2), forward(9, 3));
        other.notice.hive = "another".to_owned();
        after(&mut judge, &[&old]);
        assert_eq!(after(&mut judge, &[&new]), old.notice.route);
        assert_eq!(after(&mut judge, &[&other]), old.notice.route);
        new.notice.started = NOW.now + 1;
        assert_eq!(after(&mut judge, &[&new, &old]), old.notice.route, "the old one is there");
        assert_eq!(after(&mut judge, &[&new]), new.notice.route);
        let later = Clock { now: NOW.now + OTHER_HIVE, ..NOW };
        judge.judge(later, &[&other]);
        assert_eq!(*judge.route(), other.notice.route);
    }

    /// Their epoch may come from a vote request that failed.
    #[test]
    fn released_nodes_count_only_where_there_are_no_others() {
        let mut judge = Judge::new();
        let polled = Report { live: false, ..forward(7, 1) };
        assert_eq!(after(&mut judge, &[&polled]), polled.notice.route);
        assert_eq!(after(&mut judge, &[&polled, &forward(6, 2)]), forward(6, 2).notice.route);
        assert_eq!(after(&mut judge, &[&polled]), polled.notice.route);
    }

    #[test]
    fn sessions_follow_as_a_node_says_that_knows_their_master() {
        let next = |from: u8, planned, whole| {
            let mut next = forward(6, 2);
            next.notice.moves =
                Some(Moves { from: Id([from; 20]), planned, before: 41_000, whole });
            next
        };
        let keep = |from, planned, all: &[&Report]| {
            let mut judge = Judge::new();
            judge.judge(NOW, &[&forward(5, 1)]);
            let next = next(from, planned, false);
            let all: Vec<&Report> = all.iter().copied().chain([&next]).collect();
            judge.judge(NOW, &all).expect("another route").1
        };
        let before = Time(40_000);
        assert_eq!(keep(1, true, &[]), Keep::Planned { before });
        assert_eq!(keep(1, false, &[&forward(6, 2)]), Keep::Crash { before });
        assert_eq!(keep(9, true, &[]), Keep::None, "of another master");
        assert_eq!(keep(1, true, &[&next(1, true, true)]), Keep::Whole, "late replies may go out");
        assert_eq!(keep(1, true, &[&next(9, true, true)]), Keep::Planned { before });
        let mut judge = Judge::new();
        judge.judge(NOW, &[&forward(5, 1)]);
        let all = Keep::Planned { before: Time(u64::MAX) };
        let same = judge.judge(NOW, &[&forward(6, 1)]);
        assert_eq!(same.map(|(_, keep)| keep), Some(all), "only the leader is another");
    }
}
