//! Where all threads forward to ([`RouteTable`]), and whether they may forward at all ([`Gate`]).
//!
//! The control plane sets both, and the workers read both before every write. So a change applies
//! to all sessions at once, even before their threads are woken.

use std::collections::VecDeque;
use std::mem::discriminant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use hive_election_api::{Epoch, MovePolicy, Route, Time};
use hive_net::{boot_time_us, lock};

use crate::protocol::{CloseReason, MasterChangeKind};

/// Number of changes of master that are remembered. A session that missed more changes is closed.
const MAX_ROUTE_HISTORY: usize = 64;
const NO_LEASE: u64 = u64::MAX;

/// Called once for every id given to [`crate::Proxy::set_route`], from a proxy thread. It must not
/// block.
pub type RouteCallback = Arc<dyn Fn(u64) + Send + Sync>;

/// A route as the worker threads use it.
#[derive(Debug)]
pub(crate) struct ActiveRoute {
    /// Counts the changes of master. A new generation begins when the route leads to another
    /// master, to a restarted one, or to none. Holding clients for a switchover begins no
    /// generation.
    pub(crate) generation: u64,
    pub(crate) route: Route,
    /// When clients began to be forwarded, held or refused as this route says. Error messages show
    /// how long that has lasted.
    pub(crate) since: Instant,
}

/// The generation, whether replies wait for markers, and whether clients are held, packed into one
/// number, so that one atomic load reads all three.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RouteStamp(u64);

impl RouteStamp {
    fn new(generation: u64, route: &Route, sync_replicas: bool) -> RouteStamp {
        let held = matches!(route, Route::HoldAtMaster { .. });
        RouteStamp(generation << 2 | u64::from(sync_replicas) << 1 | u64::from(held))
    }

    /// Only sessions of this generation may forward data.
    pub(crate) fn generation(self) -> u64 {
        self.0 >> 2
    }

    /// Whether clients are held: replies are forwarded, but no requests.
    pub(crate) fn is_held(self) -> bool {
        self.0 & 1 == 1
    }

    /// Whether replies to writes wait until enough replicas have the writes (`--sync-replicas`).
    pub(crate) fn syncs_replicas(self) -> bool {
        self.0 & 2 == 2
    }
}

/// The permission for a session to continue after one or more changes of master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MoveDecision {
    /// The newest generation at the time of the decision.
    pub(crate) generation: u64,
    /// `Failover` if any change since the session's generation was a failover.
    pub(crate) change: MasterChangeKind,
}

/// The current route, and the recent changes of master. The control plane sets the route, and the
/// workers acknowledge it.
pub struct RouteTable {
    /// The [`RouteStamp`] of the newest route, which sessions read before every write without a
    /// lock.
    stamp: AtomicU64,
    state: Mutex<RouteTableState>,
    pub(crate) acks: WorkerRouteAcks,
}

struct RouteTableState {
    current: Arc<ActiveRoute>,
    /// The highest epoch of any route so far. Routes of lower epochs are ignored.
    max_epoch: Epoch,
    /// Number of routes that were set, including ignored ones.
    sequence: u64,
    sync_replicas: bool,
    /// One policy for each of the last generations, which says which sessions of the generation
    /// before may continue in it. The policy of the current generation comes last.
    history: VecDeque<MovePolicy>,
}

impl RouteTable {
    /// Starts with all clients held.
    pub fn new(workers: usize, sync_replicas: bool, on_applied: RouteCallback) -> RouteTable {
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

    /// Sets the route, unless it belongs to an older epoch. The caller has to wake the workers.
    ///
    /// If the route begins a new generation, `policy` says which sessions may continue in it.
    pub fn set(&self, id: u64, route: Route, policy: MovePolicy) {
        let mut state = lock(&self.state);
        state.sequence += 1;
        let epoch = match &route {
            Route::Forward { epoch, .. } | Route::HoldAtMaster { epoch, .. } => *epoch,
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
            // SeqCst here and in `stamp()`: a worker sees the new stamp before every later write,
            // and has finished all earlier writes when it acknowledges the route.
            self.stamp.store(stamp.0, Ordering::SeqCst);
        }
        self.acks.register(state.sequence, id);
    }

    pub(crate) fn set_sync_replicas(&self, sync_replicas: bool) {
        let mut state = lock(&self.state);
        state.sync_replicas = sync_replicas;
        let stamp = RouteStamp::new(state.current.generation, &state.current.route, sync_replicas);
        self.stamp.store(stamp.0, Ordering::SeqCst);
    }

    pub(crate) fn stamp(&self) -> RouteStamp {
        RouteStamp(self.stamp.load(Ordering::SeqCst))
    }

    /// The number of changes of the master so far.
    pub fn generation(&self) -> u64 {
        self.stamp().generation()
    }

    /// The newest route, and the sequence number with which a worker acknowledges it.
    pub(crate) fn latest(&self) -> (u64, Arc<ActiveRoute>) {
        let state = lock(&self.state);
        (state.sequence, state.current.clone())
    }

    /// Decides whether a session of generation `from`, which got its last reply at `last_reply`,
    /// may continue. It may not if that reply could have shown data that the newest master lacks.
    /// Every change since `from` must allow it.
    pub(crate) fn check_move(
        &self,
        from: u64,
        last_reply: Time,
    ) -> Result<MoveDecision, CloseReason> {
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

    /// Whether the newest master has all data that the master of generation `from` showed in
    /// replies before `time`. `None` if that cannot be decided yet, because there is no new master.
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
        let has_master =
            matches!(state.current.route, Route::Forward { .. } | Route::HoldAtMaster { .. });
        (has_master || !has_data).then_some(has_data)
    }

    /// Whether every change since generation `from` demoted the old master first and lost no data.
    /// Then the last replies of the old master may still be delivered.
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

/// Whether both routes lead to the same Redis process (address and run id), or both have no master
/// and treat clients alike. The epoch does not matter: sessions keep their connections when only
/// the leader changes.
fn is_same_generation(old: &Route, new: &Route) -> bool {
    match (old, new) {
        (
            Route::Forward { master: old_master, run_id: old_run_id, .. }
            | Route::HoldAtMaster { master: old_master, run_id: old_run_id, .. },
            Route::Forward { master: new_master, run_id: new_run_id, .. }
            | Route::HoldAtMaster { master: new_master, run_id: new_run_id, .. },
        ) => old_master == new_master && old_run_id == new_run_id,
        (Route::Hold, Route::Hold) | (Route::Refuse { .. }, Route::Refuse { .. }) => true,
        _ => false,
    }
}

/// Calls `on_applied` for each route when all workers have acknowledged it.
pub(crate) struct WorkerRouteAcks {
    state: Mutex<RouteAckState>,
    on_applied: RouteCallback,
}

struct RouteAckState {
    /// The routes that some worker has not acknowledged, oldest first. Each is a pair of the
    /// sequence number that workers acknowledge and the id that `on_applied` gets.
    pending: VecDeque<(u64, u64)>,
    /// For each worker, the highest sequence number that it has acknowledged.
    applied: Vec<u64>,
    /// A thread is calling `on_applied`. This keeps the calls in order without holding the lock.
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

    /// Remembers to report `id` when all workers have acknowledged `sequence`.
    fn register(&self, sequence: u64, id: u64) {
        lock(&self.state).pending.push_back((sequence, id));
    }

    /// Records that worker `index` uses the route with this sequence number, or a newer one.
    pub(crate) fn ack(&self, index: usize, sequence: u64) {
        let mut state = lock(&self.state);
        if let Some(applied) = state.applied.get_mut(index) {
            *applied = sequence.max(*applied);
        }
        self.run_callbacks(state);
    }

    /// Reports all pending routes, because the workers have ended and forward nothing.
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

/// Stops all forwarding when the control plane has been silent for too long, or its lease has
/// ended.
///
/// While a process is stopped (SIGSTOP, a frozen machine), another node may become the master. When
/// the process continues, its workers find the gate closed until the control plane has checked the
/// route and refreshes the gate. The deadlines are microseconds of the boot-time clock, which also
/// runs while the machine sleeps.
pub(crate) struct Gate {
    always_fresh: bool,
    origin: Instant,
    fresh_until: AtomicU64,
    /// When the lease ends, or [`NO_LEASE`].
    lease_deadline: AtomicU64,
}

impl Gate {
    /// With `needs_refresh` the gate is closed until its first refresh. Otherwise only a lease
    /// closes it. `origin` is the zero of the times that [`Gate::now_if_open`] returns.
    pub(crate) fn new(needs_refresh: bool, origin: Instant) -> Gate {
        Gate {
            always_fresh: !needs_refresh,
            origin,
            fresh_until: AtomicU64::new(0),
            lease_deadline: AtomicU64::new(NO_LEASE),
        }
    }

    pub(crate) fn refresh(&self, until: Time) {
        // SeqCst orders this store before the read of the workers' flag in
        // `ConditionalWake::notify`, so that no wake-up is lost.
        self.fresh_until.store(until.0, Ordering::SeqCst);
    }

    /// Closes the gate at this time. Each call replaces the previous one.
    pub(crate) fn set_lease(&self, until: Option<Time>) {
        self.lease_deadline.store(until.map_or(NO_LEASE, |until| until.0), Ordering::SeqCst);
    }

    /// If the gate is open, so that data may be forwarded now, returns the time since `origin`.
    /// Reads two clocks without a system call.
    pub(crate) fn now_if_open(&self) -> Option<Time> {
        let now = Time(self.origin.elapsed().as_micros() as u64);
        self.is_open().then_some(now)
    }

    pub(crate) fn is_open(&self) -> bool {
        let now = boot_time_us();
        let is_fresh = self.always_fresh || now < self.fresh_until.load(Ordering::SeqCst);
        is_fresh && now < self.lease_deadline.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hive_election_api::{HexId, RedisAddr, Route};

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
            Route::Forward { epoch, master, run_id } => {
                Route::HoldAtMaster { epoch, master, run_id }
            }
            other => other,
        }
    }

    fn routes(workers: usize) -> (RouteTable, Arc<Mutex<Vec<u64>>>) {
        let applied: Arc<Mutex<Vec<u64>>> = Arc::default();
        let list = applied.clone();
        (RouteTable::new(workers, false, Arc::new(move |id| lock(&list).push(id))), applied)
    }

    /// The generation changes exactly when the master changes, restarts, or is lost.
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
            let held = matches!(latest.route, Route::HoldAtMaster { .. });
            assert_eq!(routes.stamp().is_held(), held, "step {step}");
        }
    }

    #[test]
    fn sync_replicas_is_independent_of_the_route() {
        let routes = RouteTable::new(1, true, Arc::new(|_| {}));
        routes.set(0, forward(3, 1, 1), MovePolicy::None);
        assert!(routes.stamp().syncs_replicas() && !routes.stamp().is_held());
        routes.set_sync_replicas(false);
        routes.set(0, held(3, 1, 1), MovePolicy::None);
        assert!(!routes.stamp().syncs_replicas() && routes.stamp().is_held());
        assert_eq!(routes.stamp().generation(), 1);
    }

    /// Every id is reported once, in order, when the slowest worker has acknowledged its route.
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

    /// Any one of several changes can forbid the move, and one failover among them makes it a
    /// failover.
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

    /// Replies of the old master may be delivered only if the next master has the data that they
    /// show.
    #[test]
    fn the_next_master_has_only_the_data_from_before_the_change() {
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
    fn the_gate_is_closed_until_refreshed_and_after_its_deadline() {
        let gate = Gate::new(true, Instant::now());
        assert!(!gate.is_open());
        gate.refresh(Time(boot_time_us() + 60_000_000));
        assert!(gate.is_open());
        gate.refresh(Time(boot_time_us()));
        assert!(!gate.is_open(), "the last refresh counts, even with an earlier time");
        assert!(Gate::new(false, Instant::now()).is_open());
    }

    #[test]
    fn the_newest_lease_decides_whether_the_gate_is_open() {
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
        assert!(!gate.is_open(), "a lease does not replace a refresh");
    }
}
