//! The read endpoint (`--read-port`): decides whether its clients read from the local Redis or from
//! the master, and moves them back when the local copy has recovered.
//!
//! Reads from a replica need no lease, because they may be stale anyway. When the local Redis is a
//! master, or may become one, the route and the lease of the write endpoint apply here too, and no
//! connection is closed. A master on another node is reached through the proxy of the write
//! endpoint; clients that read this way are "redirected readers".

use std::time::{Duration, Instant};

use hive_election::{
    CopyState, DataCopy, Epoch, MovePolicy, RedisAddr, RedisOrder, RedisRole, Route, RunId, Time,
};
use hive_net::ShortLimit;
use hive_proxy::Proxy;

use super::maxclients_budget::{ConnectionBudget, SharedConnections};

/// Clients still read from the local Redis for `--peer-timeout` plus this time after its copy was
/// last in sync. A failover takes less, so they stay connected while the replica switches to the
/// new master.
const READ_GRACE: ShortLimit = ShortLimit::from_millis(1_000);
/// A copy must be in sync for this long without interruption before readers return to it.
const MIN_STABLE_TIME: Duration = Duration::from_secs(5);
/// Clients that were redirected to the master are disconnected gradually over this time, so that
/// they do not all reconnect to the local Redis at once.
const READER_RETURN_WINDOW: Duration = Duration::from_secs(10);
/// How often a batch of redirected readers is disconnected.
const READER_RETURN_INTERVAL: Duration = Duration::from_millis(200);

/// The proxy of the read endpoint, and its current target.
pub(super) struct ReadEndpoint {
    pub proxy: Proxy,
    local_redis: RedisAddr,
    selector: ReadTargetSelector,
    /// The route and the lease of the write endpoint.
    write_route: Route,
    lease: Option<Time>,
    target: ReadTarget,
    /// The route that was last given to `proxy`.
    route: Route,
    epoch: Epoch,
    next_batch_at: Instant,
    budget: ConnectionBudget,
}

impl ReadEndpoint {
    /// `local_redis` is the address of the local Redis as routes name it.
    pub fn new(proxy: Proxy, local_redis: RedisAddr, peer_timeout: Duration) -> ReadEndpoint {
        ReadEndpoint {
            proxy,
            local_redis,
            selector: ReadTargetSelector::new(peer_timeout + READ_GRACE.get()),
            write_route: Route::Hold,
            lease: None,
            target: ReadTarget::WriteEndpoint,
            route: Route::Hold,
            epoch: Epoch::default(),
            next_batch_at: Instant::now(),
            budget: ConnectionBudget::default(),
        }
    }

    /// Takes a new route of the write endpoint. The proxy confirms `id` once it has applied the
    /// resulting route.
    pub fn handle_route(&mut self, id: u64, route: &Route, local_copy: Option<LocalCopyState>) {
        self.write_route = route.clone();
        if let Route::Forward { epoch, .. } | Route::HoldAtMaster { epoch, .. } = route {
            self.epoch = self.epoch.max(*epoch);
        }
        self.update_target(Some(id), local_copy);
    }

    pub fn handle_lease(&mut self, until: Option<Time>) {
        self.lease = until;
        if self.target != ReadTarget::LocalReplica {
            self.proxy.set_lease(until);
        }
    }

    /// Takes note of an order that the local Redis is about to get, so that reads are held before a
    /// promotion.
    pub fn handle_order(&mut self, order: &RedisOrder, local_copy: Option<LocalCopyState>) {
        match order {
            RedisOrder::Promote { .. } => self.selector.promoting = true,
            RedisOrder::Detach | RedisOrder::DetachForFullSync | RedisOrder::Follow(_) => {
                self.selector.promoting = false
            }
            _ => return,
        }
        self.update_target(None, local_copy);
    }

    /// Updates the target, and lets the proxy forward until `fresh_until`. If the local copy has
    /// recovered, also disconnects some of the readers that `write_proxy` forwards to the master,
    /// so that they reconnect to the local Redis.
    pub fn tick(
        &mut self,
        fresh_until: Time,
        local_copy: Option<LocalCopyState>,
        write_proxy: &Proxy,
    ) {
        self.update_target(None, local_copy);
        self.proxy.refresh_gate(fresh_until);
        let now = Instant::now();
        if self.target != ReadTarget::LocalReplica || now < self.next_batch_at {
            return;
        }
        if let Some(one_in) = self.selector.reader_return_odds(now)
            && write_proxy.counters().redirected_readers > 0
        {
            self.next_batch_at = now + READER_RETURN_INTERVAL;
            write_proxy.evict_redirected_readers(one_in);
        }
    }

    /// Limits the clients so that some connections of the local Redis stay free.
    pub fn update_client_limit(&mut self, shared: SharedConnections) {
        self.budget.limit_clients(&self.proxy, shared);
    }

    /// Whether new clients use the local Redis.
    pub fn is_local(&self) -> bool {
        matches!(self.route, Route::Forward { .. })
    }

    /// Whether the local Redis is the master of the write endpoint.
    pub fn is_at_master(&self) -> bool {
        self.target == ReadTarget::LocalMaster
    }

    /// Chooses the target, and gives the proxy its route and lease. `id` is the number of a new
    /// route of the write endpoint, which the proxy has to confirm.
    fn update_target(&mut self, id: Option<u64>, local_copy: Option<LocalCopyState>) {
        let target = self.selector.select(Instant::now(), local_copy, &self.write_route);
        let local_target =
            local_copy.map(|local_copy| (self.epoch, self.local_redis, local_copy.run_id));
        let route = match (target, local_target) {
            (ReadTarget::LocalMaster, _) => self.write_route.clone(),
            // While the write endpoint refuses clients, use `Hold`: new readers are then passed to
            // the write endpoint, which sends them the reason for the refusal.
            _ if matches!(self.write_route, Route::Refuse { .. }) => Route::Hold,
            (ReadTarget::LocalReplica, Some((epoch, master, run_id))) => {
                Route::Forward { epoch, master, run_id }
            }
            (ReadTarget::Held, Some((epoch, master, run_id))) => {
                Route::HoldAtMaster { epoch, master, run_id }
            }
            _ => Route::Hold,
        };
        if (target == ReadTarget::WriteEndpoint) != (self.target == ReadTarget::WriteEndpoint) {
            tracing::info!(
                event = "reads_moved",
                from = target.description(),
                "the read endpoint has a new source"
            );
        } else if target != self.target {
            tracing::debug!(from = target.description(), "the read endpoint has a new source");
        }
        self.target = target;
        if target != ReadTarget::LocalReplica {
            self.proxy.set_lease(self.lease);
        }
        if route != self.route || id.is_some() {
            self.route = route.clone();
            // Without a new route of the election, pass the number 0. Real route numbers begin with
            // 1, so the proxy's confirmation of 0 has no effect.
            self.proxy.set_route(id.unwrap_or(0), route, MovePolicy::None);
        }
        if target == ReadTarget::LocalReplica {
            self.proxy.set_lease(None);
        }
    }
}

/// What the choice of the target needs to know about the local Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LocalCopyState {
    run_id: RunId,
    is_replica: bool,
    is_complete: bool,
    /// The copy is in sync, and Redis answers.
    is_usable: bool,
    /// Redis has not answered since this process was last suspended for a long time.
    was_suspended: bool,
    /// When Redis last answered, if it no longer does.
    silent_since: Option<Instant>,
}

impl LocalCopyState {
    /// Takes the election's view of the local copy. `answered_at` is when Redis last answered;
    /// `None` if it has not since this process was last suspended for a long time.
    pub fn new(
        (copy, redis_answers): (Option<DataCopy>, bool),
        answered_at: Option<Instant>,
    ) -> Option<LocalCopyState> {
        let copy = copy?;
        Some(LocalCopyState {
            run_id: copy.info.run_id,
            is_replica: copy.info.role == RedisRole::Replica,
            is_complete: copy.state == CopyState::Complete,
            is_usable: copy.in_sync && redis_answers && answered_at.is_some(),
            was_suspended: answered_at.is_none(),
            silent_since: answered_at.filter(|_| !redis_answers),
        })
    }
}

/// Where the read endpoint forwards its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadTarget {
    /// The local Redis is the master: the route and the lease of the write endpoint apply.
    LocalMaster,
    LocalReplica,
    /// The local Redis may be a master without a route, or its copy may be stale after a
    /// suspension. Clients stay connected, and no request is forwarded.
    Held,
    /// The master, through the proxy of the write endpoint.
    WriteEndpoint,
}

impl ReadTarget {
    fn description(self) -> &'static str {
        match self {
            ReadTarget::LocalMaster => "the local Redis, which is the master",
            ReadTarget::LocalReplica => "the local Redis",
            ReadTarget::Held => "nowhere until the state of the local Redis is known",
            ReadTarget::WriteEndpoint => "the master: the local copy is not in sync",
        }
    }
}

/// Chooses between the local Redis and the master, without I/O or a clock. Reads move to the master
/// at once if the local copy is lost, and after a grace period if it is out of sync. They move back
/// only after the copy has been in sync for [`MIN_STABLE_TIME`].
struct ReadTargetSelector {
    grace: Duration,
    run_id: Option<RunId>,
    uses_local: bool,
    /// Reads have been moved away from the local Redis before. If so, its copy must be in sync for
    /// [`MIN_STABLE_TIME`] before it is read again; otherwise it is read as soon as it is in sync.
    has_left_local: bool,
    /// The local Redis was ordered to become master.
    promoting: bool,
    /// This process was suspended, so the copy may be very old until it is seen in sync again.
    maybe_stale: bool,
    usable_since: Option<Instant>,
    unusable_since: Option<Instant>,
}

impl ReadTargetSelector {
    /// `grace`: how long a copy is used after it was last in sync.
    fn new(grace: Duration) -> ReadTargetSelector {
        ReadTargetSelector {
            grace,
            run_id: None,
            uses_local: false,
            has_left_local: false,
            promoting: false,
            maybe_stale: false,
            usable_since: None,
            unusable_since: None,
        }
    }

    /// The target at the time `now`. `local` is `None` if nothing is known about a local Redis.
    fn select(
        &mut self,
        now: Instant,
        local: Option<LocalCopyState>,
        write_route: &Route,
    ) -> ReadTarget {
        let Some(local) = local else { return self.leave_local() };
        if self.run_id != Some(local.run_id) {
            self.leave_local();
            self.run_id = Some(local.run_id);
            (self.usable_since, self.unusable_since) = (None, None);
        }
        if write_route.run_id() == self.run_id {
            (self.uses_local, self.promoting, self.maybe_stale) = (true, false, false);
            (self.usable_since, self.unusable_since) = (None, None);
            return ReadTarget::LocalMaster;
        }
        let is_replica = local.is_replica && !self.promoting;
        self.maybe_stale = (self.maybe_stale || local.was_suspended) && !local.is_usable;
        if is_replica && local.is_usable {
            self.usable_since.get_or_insert(now);
            self.unusable_since = None;
        } else {
            self.usable_since = None;
            // If Redis is silent, the grace period counts from its last answer, not from the moment
            // at which the silence was detected.
            self.unusable_since.get_or_insert(local.silent_since.unwrap_or(now));
        }
        let has_lasted =
            |since: Option<Instant>, duration| since.is_some_and(|at| now >= at + duration);
        if self.uses_local && (!local.is_complete || has_lasted(self.unusable_since, self.grace)) {
            return self.leave_local();
        }
        let min_stable_time = if self.has_left_local { MIN_STABLE_TIME } else { Duration::ZERO };
        self.uses_local |= has_lasted(self.usable_since, min_stable_time);
        match self.uses_local {
            false => ReadTarget::WriteEndpoint,
            true if is_replica && !self.maybe_stale => ReadTarget::LocalReplica,
            true => ReadTarget::Held,
        }
    }

    /// Returns N if each reader that was redirected to the master should be disconnected now with a
    /// chance of 1 in N. N is the number of batches left in [`READER_RETURN_WINDOW`], which spreads
    /// the disconnections evenly.
    fn reader_return_odds(&self, now: Instant) -> Option<u32> {
        let starts_at = self.usable_since.filter(|_| self.uses_local)? + MIN_STABLE_TIME;
        let remaining = (starts_at + READER_RETURN_WINDOW).saturating_duration_since(now);
        let batches = remaining.as_millis().div_ceil(READER_RETURN_INTERVAL.as_millis());
        (now >= starts_at).then(|| u32::try_from(batches).unwrap_or(u32::MAX).max(1))
    }

    fn leave_local(&mut self) -> ReadTarget {
        self.has_left_local |= self.uses_local;
        self.uses_local = false;
        ReadTarget::WriteEndpoint
    }
}

#[cfg(test)]
mod tests {
    use hive_election::{Epoch, HexId, RedisAddr};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const RUN_ID: HexId = HexId([1; 20]);
    const REPLICA: LocalCopyState = LocalCopyState {
        run_id: RUN_ID,
        is_replica: true,
        is_complete: true,
        is_usable: true,
        was_suspended: false,
        silent_since: None,
    };
    const STALE: LocalCopyState = LocalCopyState { is_usable: false, ..REPLICA };
    const MASTER: LocalCopyState = LocalCopyState { is_replica: false, ..REPLICA };

    fn forward_to(run: u8) -> Route {
        let master = RedisAddr::new([127, 0, 0, 1].into(), 6379);
        Route::Forward { epoch: Epoch(1), master, run_id: HexId([run; 20]) }
    }

    /// A selector with a grace period of two seconds. Times are tenths of a second since its start.
    struct TestSelector(ReadTargetSelector, Instant);

    impl TestSelector {
        fn new() -> TestSelector {
            TestSelector(ReadTargetSelector::new(2 * SECOND), Instant::now())
        }

        fn select_at(
            &mut self,
            tenths: u32,
            local: Option<LocalCopyState>,
            write_route: Route,
        ) -> ReadTarget {
            self.0.select(self.1 + SECOND / 10 * tenths, local, &write_route)
        }

        fn return_odds_at(&self, tenths: u32) -> Option<u32> {
            self.0.reader_return_odds(self.1 + SECOND / 10 * tenths)
        }
    }

    #[test]
    fn the_first_copy_in_sync_is_read_at_once() {
        let mut selector = TestSelector::new();
        assert_eq!(
            selector.select_at(0, None, Route::Hold),
            ReadTarget::WriteEndpoint,
            "nothing is known, or a witness"
        );
        assert_eq!(selector.select_at(1, Some(STALE), forward_to(2)), ReadTarget::WriteEndpoint);
        assert_eq!(selector.select_at(2, Some(REPLICA), forward_to(2)), ReadTarget::LocalReplica);
    }

    #[test]
    fn a_short_break_is_not_noticed_and_a_longer_one_needs_a_steady_copy() {
        let mut selector = TestSelector::new();
        selector.select_at(0, Some(REPLICA), forward_to(2));
        assert_eq!(selector.select_at(10, Some(STALE), Route::Hold), ReadTarget::LocalReplica);
        assert_eq!(selector.select_at(29, Some(STALE), forward_to(3)), ReadTarget::LocalReplica);
        assert_eq!(selector.select_at(29, Some(REPLICA), forward_to(3)), ReadTarget::LocalReplica);
        assert_eq!(
            selector.select_at(40, Some(STALE), forward_to(3)),
            ReadTarget::LocalReplica,
            "the grace begins anew"
        );
        assert_eq!(selector.select_at(60, Some(STALE), forward_to(3)), ReadTarget::WriteEndpoint);
        assert_eq!(selector.select_at(61, Some(REPLICA), forward_to(3)), ReadTarget::WriteEndpoint);
        assert_eq!(
            selector.select_at(110, Some(REPLICA), forward_to(3)),
            ReadTarget::WriteEndpoint
        );
        assert_eq!(
            selector.select_at(110, Some(STALE), forward_to(3)),
            ReadTarget::WriteEndpoint,
            "the copy flaps"
        );
        assert_eq!(
            selector.select_at(111, Some(REPLICA), forward_to(3)),
            ReadTarget::WriteEndpoint
        );
        assert_eq!(
            selector.select_at(160, Some(REPLICA), forward_to(3)),
            ReadTarget::WriteEndpoint
        );
        assert_eq!(selector.select_at(161, Some(REPLICA), forward_to(3)), ReadTarget::LocalReplica);
    }

    #[test]
    fn a_silent_copy_is_left_two_seconds_after_its_last_answer() {
        let mut selector = TestSelector::new();
        selector.select_at(0, Some(REPLICA), forward_to(2));
        let silent = LocalCopyState { silent_since: Some(selector.1 + SECOND), ..STALE };
        assert_eq!(selector.select_at(22, Some(silent), forward_to(2)), ReadTarget::LocalReplica);
        assert_eq!(selector.select_at(29, Some(silent), forward_to(2)), ReadTarget::LocalReplica);
        assert_eq!(selector.select_at(30, Some(silent), forward_to(2)), ReadTarget::WriteEndpoint);
    }

    /// If readers did not wait, the local Redis would answer with data from before the suspension.
    #[test]
    fn after_a_suspension_readers_wait_until_the_copy_is_in_sync_again() {
        for in_time in [true, false] {
            let mut selector = TestSelector::new();
            selector.select_at(0, Some(REPLICA), forward_to(2));
            let resumed = LocalCopyState { was_suspended: true, ..STALE };
            assert_eq!(selector.select_at(6_000, Some(resumed), Route::Hold), ReadTarget::Held);
            assert_eq!(selector.select_at(6_001, Some(STALE), forward_to(2)), ReadTarget::Held);
            if in_time {
                assert_eq!(
                    selector.select_at(6_010, Some(REPLICA), forward_to(2)),
                    ReadTarget::LocalReplica
                );
                assert_eq!(
                    selector.select_at(6_011, Some(STALE), forward_to(2)),
                    ReadTarget::LocalReplica
                );
            } else {
                assert_eq!(
                    selector.select_at(6_020, Some(STALE), forward_to(2)),
                    ReadTarget::WriteEndpoint
                );
            }
        }
    }

    #[test]
    fn a_lost_copy_is_left_at_once() {
        let empty = LocalCopyState { is_complete: false, ..STALE };
        let other = LocalCopyState { run_id: HexId([9; 20]), ..REPLICA };
        for lost in [None, Some(empty), Some(other)] {
            let mut selector = TestSelector::new();
            selector.select_at(0, Some(REPLICA), forward_to(2));
            assert_eq!(
                selector.select_at(1, lost, forward_to(2)),
                ReadTarget::WriteEndpoint,
                "{lost:?}"
            );
            assert_eq!(
                selector.select_at(2, Some(REPLICA), forward_to(2)),
                ReadTarget::WriteEndpoint,
                "the copy is not stable yet"
            );
        }
    }

    /// The local Redis changes from replica to master and back, and no client is disconnected.
    #[test]
    fn a_change_of_role_holds_requests_until_the_write_route_is_known() {
        let mut selector = TestSelector::new();
        selector.select_at(0, Some(REPLICA), forward_to(2));
        selector.0.promoting = true;
        assert_eq!(selector.select_at(1, Some(REPLICA), Route::Hold), ReadTarget::Held);
        assert_eq!(selector.select_at(2, Some(MASTER), Route::Hold), ReadTarget::Held);
        assert_eq!(selector.select_at(3, Some(MASTER), forward_to(1)), ReadTarget::LocalMaster);
        assert_eq!(selector.select_at(99, Some(MASTER), forward_to(1)), ReadTarget::LocalMaster);
        // Another Redis is the master, and the local Redis has not reported its demotion yet.
        assert_eq!(selector.select_at(100, Some(MASTER), forward_to(2)), ReadTarget::Held);
        assert_eq!(selector.select_at(101, Some(STALE), forward_to(2)), ReadTarget::LocalReplica);
        assert_eq!(selector.select_at(119, Some(REPLICA), forward_to(2)), ReadTarget::LocalReplica);
        // The local Redis stays a master, although no route leads to it.
        selector.select_at(200, Some(MASTER), forward_to(1));
        assert_eq!(selector.select_at(201, Some(MASTER), Route::Hold), ReadTarget::Held);
        assert_eq!(selector.select_at(221, Some(MASTER), Route::Hold), ReadTarget::WriteEndpoint);
        assert_eq!(
            selector.select_at(222, Some(MASTER), forward_to(1)),
            ReadTarget::LocalMaster,
            "the master is read at once"
        );
    }

    /// The local Redis is ordered to become master, but the route never leads to it.
    #[test]
    fn a_promotion_without_a_route_ends() {
        let mut selector = TestSelector::new();
        selector.select_at(0, Some(REPLICA), forward_to(2));
        selector.0.promoting = true;
        assert_eq!(selector.select_at(1, Some(REPLICA), forward_to(2)), ReadTarget::Held);
        assert_eq!(selector.select_at(21, Some(REPLICA), forward_to(2)), ReadTarget::WriteEndpoint);
        assert_eq!(selector.select_at(99, Some(REPLICA), forward_to(2)), ReadTarget::WriteEndpoint);
        selector.0.promoting = false;
        assert_eq!(
            selector.select_at(100, Some(REPLICA), forward_to(2)),
            ReadTarget::WriteEndpoint
        );
        assert_eq!(selector.select_at(150, Some(REPLICA), forward_to(2)), ReadTarget::LocalReplica);
    }

    /// A redirected reader's chance of being disconnected starts at 1 in 50, five seconds after the
    /// copy is in sync, and reaches 1 in 1 ten seconds later.
    #[test]
    fn redirected_readers_return_gradually() {
        let mut selector = TestSelector::new();
        assert_eq!(selector.return_odds_at(0), None);
        selector.select_at(0, Some(REPLICA), forward_to(2));
        assert_eq!(selector.return_odds_at(49), None);
        assert_eq!(selector.return_odds_at(50), Some(50));
        assert_eq!(selector.return_odds_at(100), Some(25));
        assert_eq!(selector.return_odds_at(148), Some(1));
        assert_eq!(selector.return_odds_at(999), Some(1));
        selector.select_at(1000, Some(STALE), forward_to(2));
        assert_eq!(selector.return_odds_at(1000), None, "the copy is out of sync");
        selector.select_at(1001, Some(MASTER), forward_to(1));
        assert_eq!(selector.return_odds_at(1100), None, "the master is here");
    }

    #[test]
    fn intervals_fit_into_the_limits_that_they_serve() {
        assert!(
            READER_RETURN_INTERVAL * 10 < READER_RETURN_WINDOW
                && READ_GRACE.get() <= MIN_STABLE_TIME
        );
    }
}
