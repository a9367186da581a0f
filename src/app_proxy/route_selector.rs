//! Combines the routes that several nodes report into the one route of an application proxy.
//!
//! The highest epoch wins, and a lower epoch is never accepted afterwards: it would come from a
//! node that has missed a failover. The exception is a recreated hive, whose epochs start again. It
//! is recognised by its nodes, which all started after the last report of the old epoch.

use hive_election_api::{MovePolicy, Time};

use crate::route_protocol::{PublishedRoute, RouteNotice, RouteServer, SessionMoves};

/// If the current hive has been silent for this many microseconds, the proxy assumes that the hive
/// was replaced. It then accepts nodes with another hive name, and a lower epoch from nodes that
/// are young or of an older version.
const HIVE_CHANGE_TIMEOUT_US: u64 = 10_000_000;

/// The latest route of a node. Times are on the clock of this machine.
#[derive(Clone, Debug)]
pub(crate) struct NodeReport {
    pub notice: RouteNotice,
    /// True if the node sends every change. A node of an older version is polled instead, so its
    /// report may be outdated.
    pub is_pushed: bool,
}

/// The current time, and what is needed to convert boot times to the clock of the data plane. Both
/// values are in microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProxyClock {
    /// The current [`hive_net::boot_time_us`].
    pub now: u64,
    /// The [`hive_net::boot_time_us`] at which the clock of the data plane was 0.
    pub origin: u64,
}

/// Holds the proxy's current route, and decides from the nodes' reports when it changes.
#[derive(Debug)]
pub(crate) struct RouteSelector {
    route: PublishedRoute,
    hive_name: Option<String>,
    /// The highest epoch that a node has pushed; reports with a lower epoch are ignored. Nodes of
    /// an older version, which are polled, do not raise it: their epoch may come from a failed
    /// election.
    epoch: u64,
    /// When a node of this hive and epoch was last heard.
    heard_at: u64,
    /// When such a node last reported a master. The nodes of a recreated hive first report that
    /// they have none, which must not make them count as nodes of the old hive.
    master_heard_at: u64,
    /// The last master that clients were forwarded to.
    last_master: Option<RouteServer>,
    /// The last epoch in which they were.
    last_epoch: u64,
}

impl RouteSelector {
    pub fn new() -> RouteSelector {
        RouteSelector {
            route: PublishedRoute::Hold,
            hive_name: None,
            epoch: 0,
            heard_at: 0,
            master_heard_at: 0,
            last_master: None,
            last_epoch: 0,
        }
    }

    pub fn route(&self) -> &PublishedRoute {
        &self.route
    }

    /// Whether any node has reported a route since the start.
    pub fn has_report(&self) -> bool {
        self.hive_name.is_some()
    }

    /// If the reports change the route, returns the new route and which sessions may continue on
    /// it. Without a usable report the route stays as it is.
    pub fn select(
        &mut self,
        clock: ProxyClock,
        reports: &[&NodeReport],
    ) -> Option<(PublishedRoute, MovePolicy)> {
        if self.has_other_name(clock.now, reports) {
            (self.hive_name, self.epoch) = (None, 0);
        } else if self.has_begun_anew(clock.now, reports) {
            self.epoch = 0;
        }
        let eligible = self.eligible_reports(reports);
        let first = eligible.first()?;
        self.heard_at = clock.now;
        self.hive_name.get_or_insert_with(|| first.notice.hive.clone());
        let is_pushed = first.is_pushed;
        let best = best_notice(&eligible, self.last_master);
        if let Some(master) = best.and_then(|notice| notice.route.master()) {
            self.master_heard_at = clock.now;
            if is_pushed {
                self.epoch = master.epoch;
            }
        }
        let route = best.unwrap_or(&first.notice).route.clone();
        let any_holds = eligible.iter().any(|report| report.notice.route == PublishedRoute::Hold);
        let route = if best.is_none() && any_holds { PublishedRoute::Hold } else { route };
        let is_replaced = best.is_some_and(|it| it.master_since > self.last_epoch);
        if is_replaced && self.is_same_run(route.master().map(|master| master.server)) {
            // Only a change of the master ends sessions, so a route without one has to come between.
            self.last_master = None;
            if self.route.master().is_some() {
                return self.set_route(PublishedRoute::Hold, None, clock);
            }
        }
        self.set_route(route, best, clock)
    }

    /// Refuses clients with this reason, because no node has ever reported a route.
    pub fn refuse(&mut self, reason: String) -> Option<(PublishedRoute, MovePolicy)> {
        self.set_route(PublishedRoute::Refuse(reason), None, ProxyClock { now: 0, origin: 0 })
    }

    /// Gives up the master if no node reports a usable route.
    pub fn hold_if_unreported(
        &mut self,
        reports: &[&NodeReport],
    ) -> Option<(PublishedRoute, MovePolicy)> {
        if self.route.master().is_none() || !self.eligible_reports(reports).is_empty() {
            return None;
        }
        self.set_route(PublishedRoute::Hold, None, ProxyClock { now: 0, origin: 0 })
    }

    fn set_route(
        &mut self,
        route: PublishedRoute,
        source: Option<&RouteNotice>,
        clock: ProxyClock,
    ) -> Option<(PublishedRoute, MovePolicy)> {
        if route == self.route {
            return None;
        }
        let move_policy = self.move_policy(&route, source, clock);
        self.last_master = route.master().map(|master| master.server).or(self.last_master);
        self.last_epoch = route.master().map_or(self.last_epoch, |master| master.epoch);
        self.route = route.clone();
        Some((route, move_policy))
    }

    /// The reports that come from the current hive and have no outdated epoch. If any of these
    /// nodes pushes its changes, the reports of polled nodes are left out.
    fn eligible_reports<'a>(&self, reports: &[&'a NodeReport]) -> Vec<&'a NodeReport> {
        let is_eligible = |report: &&&NodeReport| {
            let master = report.notice.route.master();
            self.is_own_hive(report) && master.is_none_or(|master| master.epoch >= self.epoch)
        };
        let mut eligible: Vec<&NodeReport> = reports.iter().filter(is_eligible).copied().collect();
        let is_pushed = eligible.iter().any(|report| report.is_pushed);
        eligible.retain(|report| report.is_pushed == is_pushed);
        eligible
    }

    /// Whether the old hive is gone, and these reports come from a hive with another name.
    fn has_other_name(&self, now: u64, reports: &[&NodeReport]) -> bool {
        let waited = now.saturating_sub(self.heard_at) >= HIVE_CHANGE_TIMEOUT_US;
        let is_successor = |report: &&NodeReport| {
            !self.is_own_hive(report) && (waited || report.notice.started > self.heard_at)
        };
        !reports.is_empty() && reports.iter().all(is_successor)
    }

    /// Whether the nodes report a master only in a lower epoch, because the hive began anew.
    fn has_begun_anew(&self, now: u64, reports: &[&NodeReport]) -> bool {
        let own = || reports.iter().filter(|report| self.is_own_hive(report));
        let epoch = own().filter_map(|report| Some(report.notice.route.master()?.epoch)).max();
        let waited = now.saturating_sub(self.master_heard_at) >= HIVE_CHANGE_TIMEOUT_US;
        // The first new nodes may have started shortly before the last old node ended.
        let overlap = if waited { HIVE_CHANGE_TIMEOUT_US } else { 0 };
        let is_new = |report: &&NodeReport| {
            report.notice.started.saturating_add(overlap) > self.master_heard_at
                || (waited && !report.is_pushed)
        };
        epoch.is_some_and(|epoch| epoch < self.epoch) && own().all(is_new)
    }

    fn is_own_hive(&self, report: &NodeReport) -> bool {
        self.hive_name.as_ref().is_none_or(|hive| *hive == report.notice.hive)
    }

    /// Why the master that a node reports is not used, although no node reports a better one.
    pub fn ignored_master_reason(&self, reports: &[&NodeReport]) -> Option<String> {
        if best_notice(&self.eligible_reports(reports), None).is_some() {
            return None;
        }
        let notice = best_notice(reports, None)?;
        let difference = match self.hive_name.as_ref()? {
            name if *name != notice.hive => format!("belong to '{}', not to '{name}'", notice.hive),
            _ => format!("are in epoch {}, below {}", notice.route.master()?.epoch, self.epoch),
        };
        Some(format!(
            "the nodes that report a master {difference}. If they are not cut off from the \
             current master, restart this proxy"
        ))
    }

    /// Whether `next` is the same Redis process as the last master: its address and run id are
    /// unchanged, or at least its run id is known and unchanged. The address alone can change,
    /// because with `--sync-replicas` the route has the leader's address, and a new leader may keep
    /// the master. The run id can be unknown, because nodes of an older version may not report it.
    fn is_same_run(&self, next: Option<RouteServer>) -> bool {
        let run_ids = [next, self.last_master].map(|server| server.map(|server| server.run_id));
        next == self.last_master
            || (run_ids[0] == run_ids[1] && run_ids[0].is_some_and(|run_id| !run_id.is_none()))
    }

    /// Decides which sessions may continue when `route` replaces the current route.
    fn move_policy(
        &self,
        route: &PublishedRoute,
        source: Option<&RouteNotice>,
        clock: ProxyClock,
    ) -> MovePolicy {
        // A route without a master closes no session: the next route with a master decides which of
        // them continue.
        let end_of_time = Time(u64::MAX);
        let next = route.master().map(|master| master.server);
        let moves = source.and_then(|notice| notice.moves);
        let moves =
            moves.filter(|moves| self.last_master.is_some_and(|old| old.run_id == moves.from));
        match (route, next, moves) {
            (PublishedRoute::Refuse(_), ..) => MovePolicy::None,
            (_, None, _) if matches!(self.route, PublishedRoute::Held(_)) => {
                MovePolicy::Switchover { replied_before: end_of_time }
            }
            (_, None, _) => MovePolicy::Failover { replied_before: end_of_time },
            (_, next, _) if self.is_same_run(next) => {
                MovePolicy::Switchover { replied_before: end_of_time }
            }
            (_, _, None) => MovePolicy::None,
            (_, _, Some(moves)) if moves.whole => MovePolicy::Lossless,
            (_, _, Some(moves)) => {
                let before = Time(moves.before.saturating_sub(clock.origin));
                match moves.planned {
                    true => MovePolicy::Switchover { replied_before: before },
                    false => MovePolicy::Failover { replied_before: before },
                }
            }
        }
    }
}

/// Selects a notice with the highest epoch. Among those, the first choice is a notice that holds
/// clients, because the leader waits until this proxy holds them. The second choice lets all
/// sessions of `master` continue, and the third lets some of them continue.
fn best_notice<'a>(
    reports: &[&'a NodeReport],
    master: Option<RouteServer>,
) -> Option<&'a RouteNotice> {
    let master_of = |notice: &RouteNotice| notice.route.master();
    let epoch = reports
        .iter()
        .filter_map(|report| master_of(&report.notice))
        .map(|master| master.epoch)
        .max()?;
    let rank = |notice: &&RouteNotice| {
        let is_from_master =
            |moves: &SessionMoves| Some(moves.from) == master.map(|master| master.run_id);
        let lossless = notice.moves.filter(is_from_master).map(|moves| moves.whole);
        (matches!(notice.route, PublishedRoute::Held(_)), lossless)
    };
    let notices = reports.iter().map(|report| &report.notice);
    notices.filter(|notice| master_of(notice).is_some_and(|it| it.epoch == epoch)).max_by_key(rank)
}

#[cfg(test)]
mod tests {
    use hive_election_api::{HexId, RedisAddr};

    use super::*;
    use crate::route_protocol::RouteMaster;

    const NOW: ProxyClock = ProxyClock { now: 50_000_000, origin: 1_000 };

    fn master(epoch: u64, host: u8) -> RouteMaster {
        let addr = RedisAddr::new([10, 0, 0, host].into(), 6379);
        RouteMaster { epoch, server: RouteServer::new(addr, HexId([host; 20])) }
    }

    fn report(route: PublishedRoute) -> NodeReport {
        let hive = "shop".to_owned();
        let (lease, moves, successors) = (None, None, Vec::new());
        let notice = RouteNotice {
            hive,
            started: 1,
            silence_ms: 0,
            syncs_replicas: false,
            number: 1,
            route,
            lease,
            moves,
            master_since: 0,
            successors,
        };
        NodeReport { notice, is_pushed: true }
    }

    fn forward(epoch: u64, host: u8) -> NodeReport {
        report(PublishedRoute::Forward(master(epoch, host)))
    }

    fn route_after(selector: &mut RouteSelector, reports: &[&NodeReport]) -> PublishedRoute {
        selector.select(NOW, reports);
        selector.route().clone()
    }

    #[test]
    fn the_highest_epoch_counts_and_a_lower_one_never_again() {
        let mut selector = RouteSelector::new();
        let (old, new, held) = (forward(5, 1), forward(6, 2), report(PublishedRoute::Hold));
        assert_eq!(route_after(&mut selector, &[&held]), PublishedRoute::Hold);
        assert_eq!(route_after(&mut selector, &[&held, &old]), old.notice.route);
        assert_eq!(route_after(&mut selector, &[&old, &new, &old]), new.notice.route);
        assert_eq!(
            route_after(&mut selector, &[&old]),
            new.notice.route,
            "the other side of a partition"
        );
        assert_eq!(
            route_after(&mut selector, &[]),
            new.notice.route,
            "without a report the route stays"
        );
        assert_eq!(route_after(&mut selector, &[&old, &held]), PublishedRoute::Hold);
    }

    #[test]
    fn sessions_end_if_the_same_redis_is_the_master_again_after_a_missed_one() {
        let mut selector = RouteSelector::new();
        selector.select(NOW, &[&forward(5, 1)]);
        let mut back = forward(7, 1);
        back.notice.master_since = 7;
        assert_eq!(route_after(&mut selector, &[&back]), PublishedRoute::Hold);
        let reopened = Some((back.notice.route.clone(), MovePolicy::None));
        assert_eq!(selector.select(NOW, &[&back]), reopened);
        assert_eq!(selector.select(NOW, &[&back]), None);
    }

    #[test]
    fn clients_are_held_while_any_node_holds_them() {
        let mut selector = RouteSelector::new();
        let (open, held) = (forward(5, 1), report(PublishedRoute::Held(master(5, 1))));
        assert_eq!(route_after(&mut selector, &[&open, &open]), open.notice.route);
        assert_eq!(route_after(&mut selector, &[&open, &held]), held.notice.route);
        assert_eq!(route_after(&mut selector, &[&open, &open]), open.notice.route);
        assert_eq!(
            route_after(&mut selector, &[&held, &forward(6, 2)]),
            forward(6, 2).notice.route
        );
    }

    #[test]
    fn clients_are_refused_only_if_all_nodes_refuse_them() {
        let mut selector = RouteSelector::new();
        let refusing = report(PublishedRoute::Refuse("why".to_owned()));
        assert_eq!(
            route_after(&mut selector, &[&refusing, &report(PublishedRoute::Hold)]),
            PublishedRoute::Hold
        );
        assert_eq!(route_after(&mut selector, &[&refusing, &refusing]), refusing.notice.route);
        assert_eq!(
            route_after(&mut selector, &[&refusing, &forward(1, 1)]),
            forward(1, 1).notice.route
        );
    }

    #[test]
    fn a_recreated_hive_is_followed_and_a_foreign_hive_is_not() {
        let mut selector = RouteSelector::new();
        let (old, mut new, mut other) = (forward(5, 1), forward(1, 2), forward(9, 3));
        other.notice.hive = "another".to_owned();
        route_after(&mut selector, &[&old]);
        assert_eq!(route_after(&mut selector, &[&new]), old.notice.route);
        assert_eq!(route_after(&mut selector, &[&other]), old.notice.route);
        new.notice.started = NOW.now + 1;
        assert_eq!(
            route_after(&mut selector, &[&new, &old]),
            old.notice.route,
            "the old hive still answers"
        );
        assert_eq!(route_after(&mut selector, &[&new]), new.notice.route);
        let later = ProxyClock { now: NOW.now + HIVE_CHANGE_TIMEOUT_US, ..NOW };
        selector.select(later, &[&other]);
        assert_eq!(*selector.route(), other.notice.route);
    }

    #[test]
    fn a_recreated_hive_is_followed_although_its_nodes_were_heard_without_a_master() {
        let after = |seconds: u64| ProxyClock { now: NOW.now + seconds * 1_000_000, ..NOW };
        // The nodes start after the old ones have ended, or a moment earlier.
        for (started, followed_after) in [(NOW.now + 1, 2), (NOW.now - 1, 10)] {
            let mut selector = RouteSelector::new();
            selector.select(NOW, &[&forward(6, 1)]);
            let (mut starting, mut new) = (report(PublishedRoute::Hold), forward(3, 2));
            (starting.notice.started, new.notice.started) = (started, started);
            selector.select(after(followed_after - 1), &[&starting]);
            selector.select(after(followed_after), &[&starting, &new]);
            assert_eq!(*selector.route(), new.notice.route);
            assert_eq!(selector.ignored_master_reason(&[&starting, &new]), None);
        }
    }

    #[test]
    fn old_nodes_with_a_lower_epoch_are_never_followed_and_are_reported() {
        let mut selector = RouteSelector::new();
        let (current, cut_off) = (forward(6, 1), forward(5, 2));
        selector.select(NOW, &[&current, &cut_off]);
        assert_eq!(selector.ignored_master_reason(&[&current, &cut_off]), None);
        let later = ProxyClock { now: NOW.now + 100 * HIVE_CHANGE_TIMEOUT_US, ..NOW };
        assert_eq!(selector.select(later, &[&cut_off]), None);
        let reason = selector.ignored_master_reason(&[&cut_off]).expect("a reason");
        assert!(reason.contains(" 5") && reason.contains(" 6"), "{reason}");
    }

    /// The epoch of a polled node may come from a failed election.
    #[test]
    fn polled_nodes_count_only_where_there_are_no_others() {
        let mut selector = RouteSelector::new();
        let polled = NodeReport { is_pushed: false, ..forward(7, 1) };
        assert_eq!(route_after(&mut selector, &[&polled]), polled.notice.route);
        assert_eq!(
            route_after(&mut selector, &[&polled, &forward(6, 2)]),
            forward(6, 2).notice.route
        );
        assert_eq!(route_after(&mut selector, &[&polled]), polled.notice.route);
    }

    #[test]
    fn sessions_move_as_reported_by_a_node_that_knows_their_master() {
        let next = |from: u8, planned, lossless| {
            let mut next = forward(6, 2);
            next.notice.moves = Some(SessionMoves {
                from: HexId([from; 20]),
                planned,
                before: 41_000,
                whole: lossless,
            });
            next
        };
        let move_policy = |from, planned, all: &[&NodeReport]| {
            let mut selector = RouteSelector::new();
            selector.select(NOW, &[&forward(5, 1)]);
            let next = next(from, planned, false);
            let all: Vec<&NodeReport> = all.iter().copied().chain([&next]).collect();
            selector.select(NOW, &all).expect("another route").1
        };
        let before = Time(40_000);
        assert_eq!(move_policy(1, true, &[]), MovePolicy::Switchover { replied_before: before });
        assert_eq!(
            move_policy(1, false, &[&forward(6, 2)]),
            MovePolicy::Failover { replied_before: before }
        );
        assert_eq!(move_policy(9, true, &[]), MovePolicy::None, "the moves are for another master");
        assert_eq!(
            move_policy(1, true, &[&next(1, true, true)]),
            MovePolicy::Lossless,
            "late replies may be forwarded"
        );
        assert_eq!(
            move_policy(1, true, &[&next(9, true, true)]),
            MovePolicy::Switchover { replied_before: before }
        );
        let mut selector = RouteSelector::new();
        selector.select(NOW, &[&forward(5, 1)]);
        let all = MovePolicy::Switchover { replied_before: Time(u64::MAX) };
        let same = selector.select(NOW, &[&forward(6, 1)]);
        assert_eq!(
            same.map(|(_, move_policy)| move_policy),
            Some(all),
            "only the leader has changed"
        );
    }
}
