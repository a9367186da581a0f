//! The route of all threads.

use std::collections::VecDeque;
use std::mem::discriminant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use hive_election::{Epoch, MovePolicy, Route, Time};
use hive_net::{boot_time_us, lock};

use crate::protocol::{CloseReason, MasterChangeKind};

/// Number of changes that are remembered. A session that missed more of them is closed.
const MAX_ROUTE_HISTORY: usize = 64;
/// Value of a lease that never ends.
const NO_LEASE: u64 = u64::MAX;

/// Called once for every id given to [`Proxy::set_route`], from a proxy thread. It must not block.
pub type RouteCallback = Arc<dyn Fn(u64) + Send + Sync>;

/// A route as the worker threads use it.
#[derive(Debug)]
pub(crate) struct ActiveRoute {
    /// Every session belongs to one generation. A new generation begins when the route changes to
    /// another master, or to another run of the same master, whether clients are forwarded to it or
    /// held for it.
    pub(crate) generation: u64,
    /// What to do with clients.
    pub(crate) route: Route,
    /// When this kind of route began.
    pub(crate) since: Instant,
}

/// The current generation, whether clients are held, and whether replies wait for copies, in one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RouteStamp(u64);

impl RouteStamp {
    fn new(generation: u64, route: &Route, sync_replicas: bool) -> RouteStamp {
        let held = matches!(route, Route::Held { .. });
        RouteStamp(generation << 2 | u64::from(sync_replicas) << 1 | u64::from(held))
    }

    /// The only generation that may forward bytes.
    pub(crate) fn generation(self) -> u64 {
        self.0 >> 2
    }

    /// Whether clients are held: replies are forwarded, but no requests.
    pub(crate) fn is_held(self) -> bool {
        self.0 & 1 == 1
    }

    /// Replies to writes wait until enough copies have these (`--sync-replicas`).
    pub(crate) fn syncs_replicas(self) -> bool {
        self.0 & 2 == 2
    }
}

/// How a session continues after a change of the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MoveDecision {
    /// The newest generation at the time of the decision.
    pub(crate) generation: u64,
    /// What happened since the generation of the session. A crash outweighs a switchover.
    pub(crate) change: MasterChangeKind,
}

/// The route. The control plane sets it, and the workers confirm it.
pub(crate) struct RouteTable {
    /// The [`RouteStamp`] of the newest route. It is read before every write, so that a change applies
    /// to all threads at once, before they are woken.
    stamp: AtomicU64,
    state: Mutex<RouteTableState>,
    pub(crate) acks: WorkerRouteAcks,
}

struct RouteTableState {
    current: Arc<ActiveRoute>,
    /// The highest epoch that clients were ever forwarded in.
    max_epoch: Epoch,
    /// Number of routes that were set, including ignored ones.
    sequence: u64,
    /// Replies wait for copies.
    sync_replicas: bool,
    /// For each of the last generations, which sessions may enter it. The current one comes last.
    history: VecDeque<MovePolicy>,
}

impl RouteTable {
    /// Starts with all clients held, for this many workers. `awaits`: replies wait for copies.
    pub(crate) fn new(workers: usize, sync_replicas: bool, on_applied: RouteCallback) -> RouteTable {
        let current = ActiveRoute { generation: 0, route: Route::Hold, since: Instant::now() };
        RouteTable {
            stamp: AtomicU64::new(RouteStamp::new(0, &Route::Hold, sync_replicas).0),
            state: Mutex::new(RouteTableState {
                current: Arc::new(current),
                max_epoch: Epoch::default(),
                sequence: 0,
                sync_replicas,
                history: VecDeque::new(),
            }),
            acks: WorkerRouteAcks::new(workers, on_applied),
        }
    }

    /// Sets the newest route, unless it belongs to an older epoch. The caller has to wake the
    /// workers.
    ///
    /// If the route begins a new generation, `keep` says which sessions may enter it.
    pub(crate) fn set(&self, id: u64, route: Route, policy: MovePolicy) {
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
                if state.history.len() == MAX_ROUTE_HISTORY {
                    state.history.pop_front();
                }
                state.history.push_back(policy);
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
    pub(crate) fn set_sync_replicas(&self, sync_replicas: bool) {
        let mut state = lock(&self.state);
        state.sync_replicas = sync_replicas;
        let stamp = RouteStamp::new(state.current.generation, &state.current.route, sync_replicas);
        self.stamp.store(stamp.0, Ordering::SeqCst);
    }

    /// The current stamp. Read before every write.
    pub(crate) fn stamp(&self) -> RouteStamp {
        RouteStamp(self.stamp.load(Ordering::SeqCst))
    }

    /// The newest route, and the count with which a worker confirms it.
    pub(crate) fn latest(&self) -> (u64, Arc<ActiveRoute>) {
        let state = lock(&self.state);
        (state.sequence, state.current.clone())
    }

    /// Decides whether a session of generation `from` may continue. `last_reply` is the time of its
    /// last reply since the origin. Every change since then must allow it.
    ///
    /// # Errors
    ///
    /// The reason why the session is closed.
    pub(crate) fn check_move(&self, from: u64, last_reply: Time) -> Result<MoveDecision, CloseReason> {
        let state = lock(&self.state);
        let mut change = MasterChangeKind::Switchover;
        for policy in state.policies_since(from).ok_or(CloseReason::Stale)? {
            let replied_before = match policy {
                MovePolicy::None => return Err(CloseReason::Stale),
                MovePolicy::Lossless => continue,
                MovePolicy::Failover { replied_before } => {
                    change = MasterChangeKind::Failover;
                    replied_before
                }
                MovePolicy::Switchover { replied_before } => replied_before,
            };
            if last_reply >= *replied_before {
                return Err(CloseReason::Stale);
            }
        }
        Ok(MoveDecision { generation: state.current.generation, change })
    }

    /// Whether the newest master has all that the master of generation `from` had sent before this time. `None`:
    /// there is no master yet.
    pub(crate) fn has_data_before(&self, from: u64, time: Time) -> Option<bool> {
        let state = lock(&self.state);
        let keeps_data = |policy: &MovePolicy| match policy {
            // A time of `u64::MAX` means that the same run of Redis is the master again. All of
            // its sessions may continue, but it may have loaded other data in between.
            MovePolicy::None | MovePolicy::Switchover { replied_before: Time(u64::MAX) } => false,
            MovePolicy::Lossless => true,
            MovePolicy::Failover { replied_before } | MovePolicy::Switchover { replied_before } => {
                time < *replied_before
            }
        };
        let has_data =
            state.policies_since(from).is_some_and(|mut policies| policies.all(keeps_data));
        let has_master = matches!(state.current.route, Route::Forward { .. } | Route::Held { .. });
        (has_master || !has_data).then_some(has_data)
    }

    /// Whether the master of generation `from` was demoted before each change since then, and the next one has all that
    /// it had. So its last replies may still go out.
    pub(crate) fn is_lossless_since(&self, from: u64) -> bool {
        let state = lock(&self.state);
        state
            .policies_since(from)
            .is_some_and(|mut policies| policies.all(|policy| *policy == MovePolicy::Lossless))
    }
}

impl RouteTableState {
    /// The policies of all changes after this generation; `None` if some of them are forgotten.
    fn policies_since(&self, generation: u64) -> Option<impl Iterator<Item = &MovePolicy>> {
        let count = self.current.generation.saturating_sub(generation) as usize;
        Some(self.history.iter().skip(self.history.len().checked_sub(count)?))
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

/// Reports each route when all workers have confirmed it.
pub(crate) struct WorkerRouteAcks {
    state: Mutex<RouteAckState>,
    on_applied: RouteCallback,
}

struct RouteAckState {
    /// Routes that some workers have not confirmed yet, oldest first: their count and the id for
    /// the control plane.
    pending: VecDeque<(u64, u64)>,
    /// The count that each worker has confirmed.
    applied: Vec<u64>,
    /// A thread is calling `routed`. This keeps the calls in order without holding the lock.
    in_callback: bool,
}

impl WorkerRouteAcks {
    fn new(workers: usize, on_applied: RouteCallback) -> WorkerRouteAcks {
        let (pending, applied, in_callback) = (VecDeque::new(), vec![0; workers], false);
        WorkerRouteAcks {
            state: Mutex::new(RouteAckState { pending, applied, in_callback }),
            on_applied,
        }
    }

    /// All workers have to confirm the route with this count, which has this id for the control plane.
    fn register(&self, sequence: u64, id: u64) {
        lock(&self.state).pending.push_back((sequence, id));
    }

    /// Worker `index` uses the route with this count, or a newer one.
    pub(crate) fn ack(&self, index: usize, sequence: u64) {
        let mut state = lock(&self.state);
        if let Some(applied) = state.applied.get_mut(index) {
            *applied = sequence.max(*applied);
        }
        self.run_callbacks(state);
    }

    /// Confirms all routes, because all workers have ended.
    pub(crate) fn ack_all(&self) {
        let mut state = lock(&self.state);
        state.applied.fill(u64::MAX);
        self.run_callbacks(state);
    }

    fn run_callbacks<'a>(&'a self, mut state: MutexGuard<'a, RouteAckState>) {
        if state.in_callback {
            return;
        }
        state.in_callback = true;
        while let Some(id) = state.pop_applied() {
            drop(state);
            (self.on_applied)(id);
            state = lock(&self.state);
        }
        state.in_callback = false;
    }
}

impl RouteAckState {
    fn pop_applied(&mut self) -> Option<u64> {
        let applied_by_all = self.applied.iter().copied().min().unwrap_or(u64::MAX);
        let (sequence, id) = self.pending.front().copied()?;
        (sequence <= applied_by_all).then(|| self.pending.pop_front())?;
        Some(id)
    }
}

/// Shared by all threads. Its limits are microseconds of the boot-time clock.
pub(crate) struct Gate {
    always_fresh: bool,
    origin: Instant,
    fresh_until: AtomicU64,
    /// A time, or [`NO_LEASE`].
    lease_deadline: AtomicU64,
}

impl Gate {
    /// A gate that is closed until it is touched. Without `freshness` only a lease closes it. `origin`:
    /// the zero of [`Gate::now_if_open`].
    pub(crate) fn new(needs_refresh: bool, origin: Instant) -> Gate {
        Gate {
            always_fresh: !needs_refresh,
            origin,
            fresh_until: AtomicU64::new(0),
            lease_deadline: AtomicU64::new(NO_LEASE),
        }
    }

    /// Keeps the gate open before `until`.
    pub(crate) fn refresh(&self, until: Time) {
        // SeqCst: ordered relative to the flag of waiting relays, see `Desk::touched`.
        self.fresh_until.store(until.0, Ordering::SeqCst);
    }

    /// Closes the gate at this time. The last call wins.
    pub(crate) fn set_lease(&self, until: Option<Time>) {
        self.lease_deadline.store(until.map_or(NO_LEASE, |until| until.0), Ordering::SeqCst);
    }

    /// The time since the origin if data may be forwarded now. Reads two clocks without a system call.
    pub(crate) fn now_if_open(&self) -> Option<Time> {
        let now = Time(self.origin.elapsed().as_micros() as u64);
        self.is_open().then_some(now)
    }

    /// Whether data may be forwarded now.
    pub(crate) fn is_open(&self) -> bool {
        let now = boot_time_us();
        let is_fresh = self.always_fresh || now < self.fresh_until.load(Ordering::SeqCst);
        is_fresh && now < self.lease_deadline.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hive_election::{HexId, RedisAddr, Route};

    use super::*;

    fn forward(epoch: u64, port: u16, run: u8) -> Route {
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

    fn routes(workers: usize) -> (RouteTable, Arc<Mutex<Vec<u64>>>) {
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

    const FAILOVER: fn(u64) -> MovePolicy =
        |before| MovePolicy::Failover { replied_before: Time(before) };
    const SWITCHOVER: fn(u64) -> MovePolicy =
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
        routes.set(0, forward(2, 2, 2), SWITCHOVER(50));
        assert_eq!(moved(1, 49), Ok(MasterChangeKind::Switchover));
        assert_eq!(moved(1, 50), Err(CloseReason::Stale));
        routes.set(0, Route::Hold, FAILOVER(40));
        routes.set(0, forward(3, 3, 3), FAILOVER(60));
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
        routes.set(0, Route::Hold, SWITCHOVER(60));
        assert_eq!(routes.has_data_before(1, Time(59)), None, "no master yet");
        assert_eq!(routes.has_data_before(1, Time(60)), Some(false));
        routes.set(0, forward(2, 2, 2), SWITCHOVER(50));
        assert_eq!(routes.has_data_before(1, Time(49)), Some(true));
        assert_eq!(routes.has_data_before(1, Time(50)), Some(false));
        routes.set(0, forward(3, 1, 1), SWITCHOVER(u64::MAX));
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
            routes.set(0, forward(1, 1, step as u8 + 2), SWITCHOVER(1));
        }
        assert!(routes.check_move(1, Time(0)).is_ok());
        routes.set(0, Route::Hold, SWITCHOVER(1));
        assert_eq!(routes.check_move(1, Time(0)), Err(CloseReason::Stale));
        assert!(routes.check_move(2, Time(0)).is_ok());
    }

    #[test]
    fn is_closed_until_refreshed_and_after_its_deadline() {
        let gate = Gate::new(true, Instant::now());
        assert!(!gate.is_open());
        gate.refresh(Time(boot_time_us() + 60_000_000));
        assert!(gate.is_open());
        gate.refresh(Time(boot_time_us()));
        assert!(!gate.is_open(), "the last touch counts, also when it says less");
        assert!(Gate::new(false, Instant::now()).is_open());
    }

    #[test]
    fn a_lease_closes_it_and_the_newest_counts() {
        let gate = Gate::new(false, Instant::now());
        for (lease, open) in [
            (Some(Time(boot_time_us())), false),
            (Some(Time(boot_time_us() + 60_000_000)), true),
            (Some(Time(boot_time_us() - 1)), false),
            (None, true),
        ] {
            gate.set_lease(lease);
            assert_eq!(gate.is_open(), open, "{lease:?}");
        }
        let gate = Gate::new(true, Instant::now());
        gate.set_lease(Some(Time(boot_time_us() + 60_000_000)));
        assert!(!gate.is_open(), "a lease is no sign of life");
    }
}
