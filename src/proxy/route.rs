//! The route of all threads.

mod changes;
mod confirms;

use std::mem::discriminant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use changes::RouteHistory;
use confirms::WorkerRouteAcks;
use hive_election::{Epoch, MovePolicy, Route, Time};
use hive_net::lock;

use crate::RouteCallback;
use crate::ledger::{CloseReason, MasterChangeKind};

/// A route as the worker threads use it.
#[derive(Debug)]
pub(super) struct ActiveRoute {
    /// Every session belongs to one generation. A new generation begins when the route changes to
    /// another master, or to another run of the same master, whether clients are forwarded to it or
    /// held for it.
    pub(super) generation: u64,
    /// What to do with clients.
    pub(super) route: Route,
    /// When this kind of route began.
    pub(super) since: Instant,
}

/// The current generation, whether clients are held, and whether replies wait for copies, in one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RouteStamp(u64);

impl RouteStamp {
    fn new(generation: u64, route: &Route, sync_replicas: bool) -> RouteStamp {
        let held = matches!(route, Route::Held { .. });
        RouteStamp(generation << 2 | u64::from(sync_replicas) << 1 | u64::from(held))
    }

    /// The only generation that may forward bytes.
    pub(super) fn generation(self) -> u64 {
        self.0 >> 2
    }

    /// Whether clients are held: replies are forwarded, but no requests.
    pub(super) fn is_held(self) -> bool {
        self.0 & 1 == 1
    }

    /// Replies to writes wait until enough copies have these (`--sync-replicas`).
    pub(super) fn syncs_replicas(self) -> bool {
        self.0 & 2 == 2
    }
}

/// How a session continues after a change of the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MoveDecision {
    /// The newest generation at the time of the decision.
    pub(super) generation: u64,
    /// What happened since the generation of the session. A crash outweighs a switchover.
    pub(super) change: MasterChangeKind,
}

/// The route. The control plane sets it, and the workers confirm it.
pub(super) struct RouteTable {
    /// The [`RouteStamp`] of the newest route. It is read before every write, so that a change applies
    /// to all threads at once, before they are woken.
    stamp: AtomicU64,
    state: Mutex<RouteTableState>,
    pub(super) acks: WorkerRouteAcks,
}

struct RouteTableState {
    current: Arc<ActiveRoute>,
    /// The highest epoch that clients were ever forwarded in.
    max_epoch: Epoch,
    /// Number of routes that were set, including ignored ones.
    sequence: u64,
    /// Replies wait for copies.
    sync_replicas: bool,
    history: RouteHistory,
}

impl RouteTable {
    /// Starts with all clients held, for this many workers. `awaits`: replies wait for copies.
    pub(super) fn new(
        workers: usize,
        sync_replicas: bool,
        on_applied: RouteCallback,
    ) -> RouteTable {
        let current = ActiveRoute { generation: 0, route: Route::Hold, since: Instant::now() };
        RouteTable {
            stamp: AtomicU64::new(RouteStamp::new(0, &Route::Hold, sync_replicas).0),
            state: Mutex::new(RouteTableState {
                current: Arc::new(current),
                max_epoch: Epoch::default(),
                sequence: 0,
                sync_replicas,
                history: RouteHistory::default(),
            }),
            acks: WorkerRouteAcks::new(workers, on_applied),
        }
    }

    /// Sets the newest route, unless it belongs to an older epoch. The caller has to wake the
    /// workers.
    ///
    /// If the route begins a new generation, `keep` says which sessions may enter it.
    pub(super) fn set(&self, id: u64, route: Route, policy: MovePolicy) {
        let mut state = lock(&self.state);
        state.sequence += 1;
        let epoch = match &route {
            Route::Forward { epoch, .. } | Route::Held { epoch, .. } => *epoch,
            Route::Hold | Route::Refuse { .. } => state.max_epoch,
        };
        if epoch >= state.max_epoch {
            state.max_epoch = epoch;
            let old = state.current.clone();
            let same_generation = is_same_generation(&old.route, &route);
            if !same_generation {
                state.history.push(policy);
            }
            let generation = if same_generation { old.generation } else { old.generation + 1 };
            let same_kind = same_generation && discriminant(&old.route) == discriminant(&route);
            let since = if same_kind { old.since } else { Instant::now() };
            let stamp = RouteStamp::new(generation, &route, state.sync_replicas);
            state.current = Arc::new(ActiveRoute { generation, route, since });
            // SeqCst here and in `stamp`: a worker uses the new stamp for every write after this
            // moment, and has finished all earlier writes when it confirms the route.
            self.stamp.store(stamp.0, Ordering::SeqCst);
        }
        self.acks.register(state.sequence, id);
    }

    /// From now on replies wait for copies, or do not.
    pub(super) fn set_sync_replicas(&self, sync_replicas: bool) {
        let mut state = lock(&self.state);
        state.sync_replicas = sync_replicas;
        let stamp = RouteStamp::new(state.current.generation, &state.current.route, sync_replicas);
        self.stamp.store(stamp.0, Ordering::SeqCst);
    }

    /// The current stamp. Read before every write.
    pub(super) fn stamp(&self) -> RouteStamp {
        RouteStamp(self.stamp.load(Ordering::SeqCst))
    }

    /// The newest route, and the count with which a worker confirms it.
    pub(super) fn latest(&self) -> (u64, Arc<ActiveRoute>) {
        let state = lock(&self.state);
        (state.sequence, state.current.clone())
    }

    /// Decides whether a session of generation `from` may continue. `last_reply` is the time of its
    /// last reply since the origin. Every change since then must allow it.
    ///
    /// # Errors
    ///
    /// The reason why the session is closed.
    pub(super) fn check_move(
        &self,
        from: u64,
        last_reply: Time,
    ) -> Result<MoveDecision, CloseReason> {
        let state = lock(&self.state);
        let generation = state.current.generation;
        let change = state.history.check_move(state.generations_since(from), last_reply)?;
        Ok(MoveDecision { generation, change })
    }

    /// Whether the newest master has all that the master of generation `from` had sent before this time. `None`:
    /// there is no master yet.
    pub(super) fn has_data_before(&self, from: u64, time: Time) -> Option<bool> {
        let state = lock(&self.state);
        let has_data = state.history.has_data_before(state.generations_since(from), time);
        let has_master = matches!(state.current.route, Route::Forward { .. } | Route::Held { .. });
        (has_master || !has_data).then_some(has_data)
    }

    /// Whether the master of generation `from` was demoted before each change since then, and the next one has all that
    /// it had. So its last replies may still go out.
    pub(super) fn is_lossless_since(&self, from: u64) -> bool {
        let state = lock(&self.state);
        state.history.is_lossless(state.generations_since(from))
    }
}

impl RouteTableState {
    /// Number of generations that began after this one.
    fn generations_since(&self, generation: u64) -> usize {
        self.current.generation.saturating_sub(generation) as usize
    }
}

/// Whether sessions continue when the route changes. That depends on the master, not on the epoch.
fn is_same_generation(old: &Route, new: &Route) -> bool {
    match (old, new) {
        (
            Route::Forward { master: old_master, run_id: old_run_id, .. }
            | Route::Held { master: old_master, run_id: old_run_id, .. },
            Route::Forward { master: new_master, run_id: new_run_id, .. }
            | Route::Held { master: new_master, run_id: new_run_id, .. },
        ) => old_master == new_master && old_run_id == new_run_id,
        (Route::Hold, Route::Hold) | (Route::Refuse { .. }, Route::Refuse { .. }) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hive_election::{HexId, RedisAddr};

    use super::*;

    pub fn forward(epoch: u64, port: u16, run: u8) -> Route {
        Route::Forward {
            epoch: Epoch(epoch),
            master: RedisAddr::new(Ipv4Addr::LOCALHOST.into(), port),
            run_id: HexId([run; 20]),
        }
    }

    fn held(epoch: u64, port: u16, run: u8) -> Route {
        match forward(epoch, port, run) {
            Route::Forward { epoch, master, run_id } => Route::Held { epoch, master, run_id },
            other => other,
        }
    }

    pub fn routes(workers: usize) -> (RouteTable, Arc<Mutex<Vec<u64>>>) {
        let applied: Arc<Mutex<Vec<u64>>> = Arc::default();
        let list = applied.clone();
        (RouteTable::new(workers, false, Arc::new(move |id| lock(&list).push(id))), applied)
    }

    /// The generation moves exactly when the master or its run does, or there is none any more.
    #[test]
    fn a_generation_is_one_run_of_one_master() {
        let (routes, _) = routes(1);
        let steps = [
            (Route::Hold, 0),
            (forward(3, 1, 1), 1),
            (forward(4, 1, 1), 1),
            (forward(4, 2, 1), 2),
            (forward(5, 2, 2), 3),
            (forward(4, 9, 9), 3),
            (Route::Hold, 4),
            (forward(4, 9, 9), 4),
            (forward(5, 2, 2), 5),
            (Route::Refuse { reason: "x".into() }, 6),
            (Route::Refuse { reason: "y".into() }, 6),
            (held(5, 2, 2), 7),
            (forward(5, 2, 2), 7),
            (held(6, 2, 2), 7),
            (held(5, 9, 9), 7),
            (forward(6, 2, 2), 7),
            (held(6, 2, 3), 8),
            (Route::Hold, 9),
        ];
        for (step, (route, generation)) in steps.into_iter().enumerate() {
            routes.set(0, route, MovePolicy::None);
            assert_eq!(routes.stamp().generation(), generation, "step {step}");
            let latest = routes.latest().1;
            assert_eq!(latest.generation, generation, "step {step}");
            let held = matches!(latest.route, Route::Held { .. });
            assert_eq!(routes.stamp().is_held(), held, "step {step}");
        }
    }

    #[test]
    fn replies_wait_under_every_route_until_they_need_not() {
        let routes = RouteTable::new(1, true, Arc::new(|_| {}));
        routes.set(0, forward(3, 1, 1), MovePolicy::None);
        assert!(routes.stamp().syncs_replicas() && !routes.stamp().is_held());
        routes.set_sync_replicas(false);
        routes.set(0, held(3, 1, 1), MovePolicy::None);
        assert!(!routes.stamp().syncs_replicas() && routes.stamp().is_held());
        assert_eq!(routes.stamp().generation(), 1);
    }

    /// Every id is called once, in order, when the slowest worker has confirmed it.
    #[test]
    fn a_route_is_reported_when_all_workers_have_acknowledged_it() {
        let (routes, applied) = routes(2);
        routes.set(10, forward(5, 1, 1), MovePolicy::None);
        routes.set(11, forward(4, 2, 2), MovePolicy::None);
        routes.acks.ack(0, 2);
        assert!(lock(&applied).is_empty());
        routes.acks.ack(1, 1);
        assert_eq!(*lock(&applied), [10]);
        routes.set(12, Route::Hold, MovePolicy::None);
        routes.acks.ack(1, 3);
        assert_eq!(*lock(&applied), [10, 11]);
        routes.acks.ack(0, 3);
        routes.acks.ack(0, 3);
        assert_eq!(*lock(&applied), [10, 11, 12]);
    }
}
