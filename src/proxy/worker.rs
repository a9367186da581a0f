//! The state of a worker thread ([`Worker`]), and the state that all workers share
//! ([`ProxyShared`]).
//!
//! A worker owns the buffers that its sessions borrow, so that an idle session needs almost no
//! memory. It also wakes its sessions when something happens that their sockets do not report: a
//! new route, the end of a hold, an open gate, or a confirmed marker.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use hive_election_api::{RedisAddr, Route, RunId, Time};
use hive_net::lock;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{spawn_local, yield_now};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::clients::{ClientCollector, ListRequest};
use crate::limits::UserLimiter;
use crate::metrics::{LatencySampler, ProxyCounters, WorkerCounters};
use crate::protocol;
use crate::protocol::{RetrySpan, SessionState};
use crate::route::{ActiveRoute, Gate, RouteTable};
use crate::script_cache::ScriptCache;
use crate::settings::{ProxySettings, ProxyTimers};
use crate::socket::ListenerSet;
use crate::splice::PipePool;
use crate::sync_replicas::MarkerTracker;

/// Size of the buffer that the sessions of a worker share, and so the most that one read receives.
const IO_BUFFER_BYTES: usize = 64 * 1024;
/// The budget for what the sessions of all workers together buffer: incomplete requests, data for a
/// full socket, replies that wait for replicas, and copies of blocking commands. A worker above its
/// share reads in small parts and forwards incomplete requests, so that each further client adds
/// only a few KiB.
const BUFFER_BUDGET_BYTES: usize = 16 * 1024 * 1024;
/// The most that one read receives while the worker is above its share of the budget.
const LOW_MEMORY_READ_BYTES: usize = 4 * 1024;
/// A worker with this many times its share closes the sessions that buffer more than
/// [`LARGE_SESSION_BYTES`].
const EXHAUSTED_BUDGET_FACTOR: usize = 6;
const LARGE_SESSION_BYTES: usize = 4 * LOW_MEMORY_READ_BYTES;
/// How often half-closed sessions are checked for progress.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Number of tasks that are woken at a time, for example after a change of master. If ten thousand
/// idle sessions woke at once, a session with a request would wait until all of them had left the
/// old master.
const WAKE_BATCH_SIZE: usize = 32;
/// If a switchover holds requests for longer than this, clients that asked for notifications get
/// `FAILING_OVER`. Most switchovers are faster, and no client has so short a timeout.
const LONG_HOLD_THRESHOLD: Duration = Duration::from_millis(50);
/// How often sessions that wait for a marker are woken to check `--hold-timeout`.
const MARKER_RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Size of the ring in [`RetryBuffer`]. Its pages use memory only after they were first written.
const RETRY_BUFFER_BYTES: usize = 256 * 1024;
/// If one read from a client has more bytes of requests than this, they are not stored in the
/// [`RetryBuffer`], and cannot be repeated on the next master.
const MAX_RETRY_CHUNK_BYTES: usize = 4 * 1024;
/// Limit on the clients above `--max-clients` that are being sent an error at the same time.
/// Further clients are closed without an error.
const MAX_CONCURRENT_REJECTS: usize = 256;

const _: () = assert!(
    RETRY_BUFFER_BYTES.is_power_of_two()
        && MAX_RETRY_CHUNK_BYTES <= RETRY_BUFFER_BYTES
        && MAX_RETRY_CHUNK_BYTES <= RetrySpan::MAX_LEN
);

/// The state that all workers of a proxy share with each other and with the control plane.
pub(crate) struct ProxyShared {
    pub(crate) routes: RouteTable,
    pub(crate) gate: Gate,
    pub(crate) settings: ProxySettings,
    /// Number of clients at the write endpoint and the read endpoint together.
    pub(crate) total_clients: Arc<AtomicUsize>,
    /// Clients by user, also for both endpoints together.
    pub(crate) users: Arc<UserLimiter>,
    /// What the kernel may hold for the stalled sessions of both endpoints (`stalls.rs`).
    pub(crate) stalled_bytes: Arc<AtomicUsize>,
    /// Only for the read endpoint: the proxy of the write endpoint, which takes the clients while
    /// there is no local copy to read from.
    pub(crate) fallback: Option<Arc<ProxyShared>>,
    pub(crate) workers: Vec<WorkerHandle>,
    pub(crate) counters: SharedCounters,
    pub(crate) scripts: ScriptCache,
    pub(crate) successors: Mutex<Arc<Vec<SuccessorRedis>>>,
    /// A node of the hive runs the first release of redis-hive, which refuses
    /// `CLIENT MAINT_NOTIFICATIONS`. This proxy then refuses the command too.
    pub(crate) has_legacy_node: Arc<AtomicBool>,
    /// This node is stopping, so sessions end as soon as they have no outstanding requests.
    pub(crate) draining: AtomicBool,
    pub(crate) markers: Arc<MarkerTracker>,
    pub(crate) stop: CancellationToken,
}

/// A Redis that may become the next master: its address and run id.
pub(crate) type SuccessorRedis = (RedisAddr, RunId);

/// Counters that several threads update.
#[derive(Default)]
pub(crate) struct SharedCounters {
    pub(crate) clients: AtomicUsize,
    /// The part of `clients` that the read endpoint has handed over.
    pub(crate) redirected_readers: AtomicUsize,
    /// Current limit on clients, in addition to `--max-clients`.
    pub(crate) client_limit: AtomicUsize,
    pub(crate) rejecting: AtomicUsize,
    pub(crate) accepted: AtomicU64,
    pub(crate) over_limit: AtomicU64,
}

impl ProxyShared {
    /// Wakes all workers, so that they read the newest route.
    pub(crate) fn wake_workers(&self) {
        self.workers.iter().for_each(|handle| handle.wake.notify_one());
    }

    /// Gives a client to the least loaded worker, or rejects the client if there are too many.
    pub(crate) fn assign_client(&self, client: std::net::TcpStream, redirected: bool) {
        let Some(handle) = self.least_loaded_worker() else { return };
        if self.try_reserve_slot(handle, redirected) {
            // This only fails while the worker stops, which closes the socket.
            let _ = handle.inbox.send(WorkerJob::Serve { client, redirected });
        } else {
            self.reject_client(client, handle);
        }
    }

    pub(crate) fn least_loaded_worker(&self) -> Option<&WorkerHandle> {
        self.workers.iter().min_by_key(|handle| handle.clients.load(Ordering::Relaxed))
    }

    /// Counts a new client of this worker. Returns `false` if the proxy has too many clients.
    pub(crate) fn try_reserve_slot(&self, handle: &WorkerHandle, redirected: bool) -> bool {
        let counters = &self.counters;
        let proxy_clients = counters.clients.fetch_add(1, Ordering::Relaxed);
        let total_clients = self.total_clients.fetch_add(1, Ordering::Relaxed);
        if proxy_clients < counters.client_limit.load(Ordering::Relaxed)
            && total_clients < self.settings.max_clients
        {
            handle.clients.fetch_add(1, Ordering::Relaxed);
            counters.redirected_readers.fetch_add(usize::from(redirected), Ordering::Relaxed);
            return true;
        }
        self.total_clients.fetch_sub(1, Ordering::Relaxed);
        counters.clients.fetch_sub(1, Ordering::Relaxed);
        counters.over_limit.fetch_add(1, Ordering::Relaxed);
        false
    }

    /// Lets a worker send an error to a client that exceeds the limit on connected clients. If too
    /// many clients are receiving that error already, closes the client without it.
    pub(crate) fn reject_client(&self, client: std::net::TcpStream, handle: &WorkerHandle) {
        let rejecting = &self.counters.rejecting;
        if rejecting.fetch_add(1, Ordering::Relaxed) < MAX_CONCURRENT_REJECTS {
            let _ = handle.inbox.send(WorkerJob::Reject(client));
        } else {
            rejecting.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The replicas that may become the next master. The same `Arc` is returned until they change.
    pub(crate) fn successors(&self) -> Arc<Vec<SuccessorRedis>> {
        lock(&self.successors).clone()
    }

    /// Adds up the counters of all workers.
    pub(crate) fn sum_counters(&self) -> ProxyCounters {
        let mut sum = ProxyCounters {
            clients: self.counters.clients.load(Ordering::Relaxed) as u64,
            redirected_readers: self.counters.redirected_readers.load(Ordering::Relaxed) as u64,
            accepted_total: self.counters.accepted.load(Ordering::Relaxed),
            refused_total: self.counters.over_limit.load(Ordering::Relaxed),
            over_limit_total: self.counters.over_limit.load(Ordering::Relaxed),
            ..ProxyCounters::default()
        };
        self.workers.iter().for_each(|worker| worker.counters.add_to(&mut sum));
        if !self.settings.shared_pool || self.fallback.is_some() {
            sum.unattached = sum.clients.saturating_sub(sum.attached);
        }
        sum.cut_total = sum.cut_by_reason.iter().sum();
        sum
    }
}

/// How other threads reach a worker.
pub(crate) struct WorkerHandle {
    pub(crate) wake: Notify,
    pub(crate) inbox: mpsc::UnboundedSender<WorkerJob>,
    pub(crate) marker_confirmed: ConditionalWake,
    /// For a refresh of the gate, or a new lease.
    pub(crate) gate_changed: ConditionalWake,
    pub(crate) clients: AtomicUsize,
    /// Asks the worker to disconnect one in this many of the clients that the read endpoint has
    /// handed over, so that they reconnect there; 0 means none.
    pub(crate) evict_one_in: AtomicU32,
    counters: WorkerCounters,
}

/// A message to a worker. The queue is unbounded, but the limit on clients limits its length.
pub(crate) enum WorkerJob {
    /// Serve a client for which a slot is already reserved.
    Serve {
        client: std::net::TcpStream,
        redirected: bool,
    },
    /// Send an error to a client above the limit, which is counted in `SharedCounters::rejecting`.
    Reject(std::net::TcpStream),
    ListClients(ListRequest),
    /// Accept clients on these listeners, because the proxy was reopened.
    Accept(ListenerSet),
}

impl WorkerHandle {
    /// Creates the handles of this many workers, and the receivers of their inboxes.
    pub(crate) fn create_all(
        workers: usize,
    ) -> (Vec<WorkerHandle>, Vec<mpsc::UnboundedReceiver<WorkerJob>>) {
        let create = |_| {
            let (inbox, jobs) = mpsc::unbounded_channel();
            let handle = WorkerHandle {
                wake: Notify::new(),
                inbox,
                marker_confirmed: ConditionalWake::default(),
                gate_changed: ConditionalWake::default(),
                clients: AtomicUsize::new(0),
                evict_one_in: AtomicU32::new(0),
                counters: WorkerCounters::default(),
            };
            (handle, jobs)
        };
        (0..workers).map(create).unzip()
    }
}

/// Wakes a worker for a change that happens often, but only while a session waits for that change.
/// No wake-up is lost: either [`ConditionalWake::notify`] sees the request, or the session, which
/// checks once more after its request, sees the change.
#[derive(Default)]
pub(crate) struct ConditionalWake {
    is_requested: AtomicBool,
    signal: Notify,
}

impl ConditionalWake {
    fn request(&self) {
        self.is_requested.store(true, Ordering::SeqCst);
    }

    pub(crate) fn notify(&self) {
        if self.is_requested.swap(false, Ordering::SeqCst) {
            self.signal.notify_one();
        }
    }
}

/// The state that the sessions of one thread share.
pub(crate) struct Worker {
    pub(crate) shared: Arc<ProxyShared>,
    index: usize,
    pub(crate) route_tx: watch::Sender<RouteSnapshot>,
    /// Every session reads into this buffer, so that an idle session needs none of its own.
    pub(crate) buffer: RefCell<Box<[u8]>>,
    pub(crate) pipes: RefCell<PipePool>,
    /// The last forwarded requests, in case the master refuses them in a switchover.
    pub(crate) retry_buffer: RefCell<RetryBuffer>,
    pub(crate) latency_sampler: LatencySampler,
    /// The tasks of the sessions, and what they wait for.
    pub(crate) tasks: RefCell<TaskTable>,
    /// A client without an upstream connection waits until forwarding is allowed again (the gate
    /// opens).
    gate_awaited: Cell<bool>,
    sweep_count: Cell<u8>,
    hold: WorkerHold,
    pub(crate) listing: ClientCollector,
    marker_waiters: MarkerWaiters,
    /// What the sessions buffer together, and this worker's share of [`BUFFER_BUDGET_BYTES`].
    buffered_bytes: Cell<usize>,
    buffer_budget: usize,
    draining: Cell<bool>,
}

/// What sessions without an upstream connection watch while they wait.
#[derive(Clone)]
pub(crate) struct RouteSnapshot {
    /// The newest route that this worker has read.
    pub(crate) active: Arc<ActiveRoute>,
    /// While the master refuses connections, a probe task keeps trying to connect, and this is the
    /// id of that probe. 0 while the master counts as reachable.
    pub(crate) probe_id: u32,
}

/// The state of a hold, in which a switchover stops new requests. A worker acknowledges a hold only
/// when the outstanding replies have arrived, so that its sessions can move.
#[derive(Default)]
struct WorkerHold {
    /// Number of sessions with outstanding replies.
    busy_sessions: Cell<usize>,
    /// A hold that will be acknowledged when no session is busy.
    pending_ack: Cell<Option<PendingHoldAck>>,
    /// The newest route is a hold, and this worker has acknowledged it.
    is_acked: Cell<bool>,
    /// When the hold will have lasted for [`LONG_HOLD_THRESHOLD`].
    long_at: Cell<Option<Instant>>,
    /// The hold has lasted for [`LONG_HOLD_THRESHOLD`].
    is_long: Cell<bool>,
}

#[derive(Clone, Copy)]
struct PendingHoldAck {
    /// The sequence number of the route.
    sequence: u64,
    /// When the hold is acknowledged even if sessions are still busy.
    deadline: Instant,
}

/// The sessions whose replies wait for markers, as pairs of marker and task id.
#[derive(Default)]
struct MarkerWaiters {
    waiters: RefCell<Vec<(u64, u32)>>,
    /// The highest marker for which a session has waited.
    highest: Cell<u64>,
    /// When all of these sessions are woken to check their timeouts.
    recheck_at: Cell<Option<Instant>>,
}

impl Worker {
    pub(crate) fn new(shared: Arc<ProxyShared>, index: usize) -> Worker {
        let (_, active) = shared.routes.latest();
        Worker {
            buffer_budget: BUFFER_BUDGET_BYTES / shared.workers.len(),
            shared,
            index,
            route_tx: watch::Sender::new(RouteSnapshot { active, probe_id: 0 }),
            buffer: RefCell::new(vec![0; IO_BUFFER_BYTES].into_boxed_slice()),
            pipes: RefCell::new(PipePool::new()),
            retry_buffer: RefCell::new(RetryBuffer::new()),
            latency_sampler: LatencySampler::default(),
            tasks: RefCell::default(),
            gate_awaited: Cell::new(false),
            sweep_count: Cell::new(0),
            hold: WorkerHold::default(),
            listing: ClientCollector::default(),
            marker_waiters: MarkerWaiters::default(),
            buffered_bytes: Cell::new(0),
            draining: Cell::new(false),
        }
    }

    pub(crate) fn handle(&self) -> &WorkerHandle {
        // A worker is created for each handle, so the index is valid.
        &self.shared.workers[self.index]
    }

    pub(crate) fn counters(&self) -> &WorkerCounters {
        &self.handle().counters
    }

    pub(crate) fn timers(&self) -> &ProxyTimers {
        &self.shared.settings.timers
    }

    /// The time since [`crate::ProxySettings::origin`].
    pub(crate) fn now(&self) -> Time {
        Time(self.shared.settings.origin.elapsed().as_micros() as u64)
    }

    /// Subscribes to changes of the route, and of whether its master accepts connections.
    pub(crate) fn watch_route(&self) -> watch::Receiver<RouteSnapshot> {
        self.route_tx.subscribe()
    }

    /// Whether this node stops, so that sessions are closed as soon as they have no outstanding
    /// requests.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Handles wake-ups from other threads, and the timers of this worker. Never returns.
    ///
    /// `on_wakeup` lets the upstream connections react to each wake-up before the sessions do. Its
    /// argument is whether the master has changed.
    pub(crate) async fn run_events(self: Rc<Worker>, on_wakeup: impl Fn(bool)) {
        let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
        // While the process was stopped its clients could make no progress, so missed sweeps must
        // not count against them.
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let hold_ack_deadline = self.hold.pending_ack.get().map(|pending| pending.deadline);
            let (long_hold_at, recheck_at) =
                (self.hold.long_at.get(), self.marker_waiters.recheck_at.get());
            tokio::select! {
                biased;
                () = self.handle().wake.notified() => self.handle_wakeup(&on_wakeup),
                () = self.handle().gate_changed.signal.notified() => self.wake_gate_waiters(),
                () = sleep_until_or_forever(hold_ack_deadline) => self.ack_pending_hold(),
                () = sleep_until_or_forever(long_hold_at) => self.handle_long_hold(),
                () = yield_now(), if self.tasks.borrow().is_waking() => {
                    self.tasks.borrow_mut().wake_next_batch();
                }
                // Under load this is ready in every poll, so it must come after the yield.
                () = self.handle().marker_confirmed.signal.notified() => self.wake_marker_waiters(false),
                () = sleep_until_or_forever(recheck_at) => self.wake_marker_waiters(true),
                _ = sweep.tick() => self.sweep(),
            }
        }
    }

    /// Handles a wake-up from another thread. Its cause is not recorded, so this checks all of
    /// them: a new route, readers to evict, other successors, and the start or end of draining.
    fn handle_wakeup(&self, on_wakeup: impl Fn(bool)) {
        let (sequence, active) = self.shared.routes.latest();
        let old = self.route_tx.borrow().active.clone();
        let master_changed = old.generation != active.generation;
        let held = matches!(active.route, Route::HoldAtMaster { .. });
        // No session of this thread is in the middle of a write now, and each reads the route
        // before its next write. So the route can be acknowledged: this thread forwards nothing
        // more by any previous route.
        self.ack_route(sequence, held && !master_changed);
        if !Arc::ptr_eq(&old, &active) {
            if master_changed || !held {
                self.tasks.borrow_mut().wake_blocked(BlockedOn::Hold);
            }
            self.route_tx.send_replace(RouteSnapshot { active, probe_id: 0 });
        }
        on_wakeup(master_changed);
        if master_changed {
            self.tasks.borrow_mut().start_waking_all();
        }
        match self.handle().evict_one_in.swap(0, Ordering::SeqCst) {
            0 => {}
            one_in => self.tasks.borrow_mut().evict_redirected_readers(one_in),
        }
        let draining = self.shared.draining.load(Ordering::SeqCst);
        if self.draining.replace(draining) != draining {
            self.route_tx.send_modify(|_| {});
            self.tasks.borrow_mut().start_waking_all();
        }
    }

    /// Acknowledges the route with this sequence number. A hold is only acknowledged when the
    /// outstanding replies have arrived.
    fn ack_route(&self, sequence: u64, is_hold: bool) {
        self.hold.is_acked.set(false);
        self.hold.is_long.set(is_hold && self.hold.is_long.get());
        let long_at =
            self.hold.long_at.get().unwrap_or_else(|| Instant::now() + LONG_HOLD_THRESHOLD);
        self.hold.long_at.set((is_hold && !self.hold.is_long.get()).then_some(long_at));
        if is_hold && self.hold.busy_sessions.get() > 0 {
            return self.defer_hold_ack(sequence);
        }
        self.hold.pending_ack.set(None);
        self.hold.is_acked.set(is_hold);
        self.shared.routes.acks.ack(self.index, sequence);
    }

    /// Postpones the acknowledgement of a hold until no session is busy, or until
    /// [`ProxyTimers::hold_ack_timeout`].
    fn defer_hold_ack(&self, sequence: u64) {
        // Only the hold has to wait for the replies. All earlier routes are acknowledged now.
        self.shared.routes.acks.ack(self.index, sequence - 1);
        let deadline = match self.hold.pending_ack.get() {
            Some(pending) => pending.deadline,
            None => Instant::now() + self.timers().hold_ack_timeout,
        };
        self.hold.pending_ack.set(Some(PendingHoldAck { sequence, deadline }));
    }

    fn ack_pending_hold(&self) {
        if let Some(pending) = self.hold.pending_ack.take() {
            self.hold.is_acked.set(true);
            self.shared.routes.acks.ack(self.index, pending.sequence);
        }
    }

    /// Counts a session that has begun or stopped to wait for replies.
    pub(crate) fn update_busy_sessions(&self, became_busy: bool) {
        let busy = self.hold.busy_sessions.get();
        self.hold.busy_sessions.set(if became_busy { busy + 1 } else { busy.saturating_sub(1) });
        if self.hold.busy_sessions.get() == 0 {
            self.ack_pending_hold();
        }
    }

    /// Whether this worker has acknowledged a hold that still lasts. The master may be demoted at
    /// any moment then.
    pub(crate) fn has_acked_hold(&self) -> bool {
        self.hold.is_acked.get()
    }

    /// Wakes the held sessions, so that they notify their clients of the delay.
    fn handle_long_hold(&self) {
        self.hold.long_at.set(None);
        self.hold.is_long.set(true);
        self.tasks.borrow_mut().wake_blocked(BlockedOn::Hold);
    }

    /// Whether the hold has lasted so long that clients get a notification, if they asked for one.
    pub(crate) fn is_long_hold(&self) -> bool {
        self.hold.is_long.get()
    }

    /// Whether the gate is open, for a client without an upstream connection. If the gate is
    /// closed, [`Worker::watch_route`] reports a change when it opens.
    pub(crate) fn check_gate(&self) -> bool {
        let open = self.is_gate_open_or_wake_later();
        self.gate_awaited.set(self.gate_awaited.get() || !open);
        open
    }

    fn is_gate_open_or_wake_later(&self) -> bool {
        self.shared.gate.is_open() || {
            self.handle().gate_changed.request();
            self.shared.gate.is_open()
        }
    }

    /// Arranges that this task is woken when the gate opens. If the gate has opened in the
    /// meantime, returns the current time instead.
    #[cold]
    pub(crate) fn block_on_gate(&self, task_id: u32) -> Option<Time> {
        let mut tasks = self.tasks.borrow_mut();
        if !tasks.has_gate_waiters() {
            self.handle().gate_changed.request();
            if let Some(now) = self.shared.gate.now_if_open() {
                return Some(now);
            }
        }
        tasks.block_on(task_id, BlockedOn::Gate);
        None
    }

    /// Wakes the sessions that wait for the gate, if it is open.
    fn wake_gate_waiters(&self) {
        let mut tasks = self.tasks.borrow_mut();
        let is_awaited = tasks.has_gate_waiters() || self.gate_awaited.get();
        if !is_awaited || !self.is_gate_open_or_wake_later() {
            return;
        }
        tasks.wake_blocked(BlockedOn::Gate);
        if self.gate_awaited.take() {
            // The route is unchanged, but this wakes the clients for which `check_gate` returned
            // `false`.
            self.route_tx.send_modify(|_| {});
        }
    }

    /// Whether this marker is confirmed. If it is not, arranges that this task is woken when it is.
    /// The marker is only requested after the sessions that are ready now have run, so that it
    /// serves their replies too.
    pub(crate) fn check_marker(&self, task_id: u32, marker: u64) -> bool {
        let is_confirmed = self.shared.markers.is_confirmed(marker);
        if !is_confirmed {
            self.marker_waiters.highest.set(self.marker_waiters.highest.get().max(marker));
            self.add_marker_waiter(task_id, marker);
        }
        is_confirmed
    }

    /// Wakes this task within [`MARKER_RECHECK_INTERVAL`].
    pub(crate) fn schedule_recheck(&self, task_id: u32) {
        self.add_marker_waiter(task_id, u64::MAX);
    }

    fn add_marker_waiter(&self, task_id: u32, marker: u64) {
        if self.tasks.borrow_mut().set_flag(task_id, TaskFlag::AwaitsMarker, true) {
            self.marker_waiters.waiters.borrow_mut().push((marker, task_id));
        }
        if self.marker_waiters.recheck_at.get().is_none() {
            self.marker_waiters.recheck_at.set(Some(Instant::now() + MARKER_RECHECK_INTERVAL));
        }
        self.handle().marker_confirmed.signal.notify_one();
    }

    /// Wakes the sessions whose markers are confirmed, and requests the other markers. Wakes all
    /// sessions if it is time to `recheck` their timeouts, or if `--sync-replicas` was switched off.
    fn wake_marker_waiters(&self, recheck: bool) {
        if recheck {
            self.marker_waiters.recheck_at.set(None);
        }
        let mut waiters = self.marker_waiters.waiters.borrow_mut();
        if !waiters.is_empty() {
            self.handle().marker_confirmed.request();
            self.shared.markers.request(self.marker_waiters.highest.get());
        }
        let wakes_all = recheck || !self.shared.routes.stamp().syncs_replicas();
        let is_due = |(marker, _): &mut _| wakes_all || self.shared.markers.is_confirmed(*marker);
        for (_, task_id) in waiters.extract_if(.., is_due) {
            self.tasks.borrow_mut().set_flag_and_wake(task_id, TaskFlag::AwaitsMarker, false);
        }
    }

    fn sweep(&self) {
        self.pipes.borrow_mut().enable();
        self.sweep_count.set(self.sweep_count.get().wrapping_add(1));
        self.tasks.borrow().wake_half_closed();
    }

    /// Counts the periodic checks of half-closed sessions, and wraps around.
    pub(crate) fn sweep_count(&self) -> u8 {
        self.sweep_count.get()
    }

    /// Records that a session buffers `after` bytes instead of `before`.
    pub(crate) fn update_buffered_bytes(&self, before: usize, after: usize) {
        self.buffered_bytes.set(self.buffered_bytes.get().saturating_sub(before) + after);
    }

    /// Whether the sessions buffer more than this worker's share of [`BUFFER_BUDGET_BYTES`].
    pub(crate) fn is_low_on_memory(&self) -> bool {
        self.buffered_bytes.get() > self.buffer_budget
    }

    /// The most that a session may receive with one read.
    pub(crate) fn max_read_len(&self) -> usize {
        if self.is_low_on_memory() { LOW_MEMORY_READ_BYTES } else { IO_BUFFER_BYTES }
    }

    /// Whether a session that buffers this much has to be closed for lack of memory.
    pub(crate) fn must_evict(&self, bytes: usize) -> bool {
        bytes > LARGE_SESSION_BYTES
            && self.buffered_bytes.get() > EXHAUSTED_BUDGET_FACTOR * self.buffer_budget
    }

    /// Wakes every session, a few at a time.
    pub(crate) fn wake_all(&self) {
        self.tasks.borrow_mut().start_waking_all();
        self.handle().wake.notify_one();
    }

    /// Caches the texts of the scripts in these requests, because the next master may lack them.
    pub(crate) fn cache_scripts(&self, sent: &[u8], state: &mut SessionState) {
        for text in protocol::script_texts(sent) {
            if let Some(sha) = self.shared.scripts.insert(&text) {
                state.record_eval_script(sha);
            }
        }
    }

    /// Sets [`TaskFlag::LateReplyTimeout`] and wakes the task after
    /// [`ProxyTimers::late_reply_timeout`].
    pub(crate) fn start_late_reply_timer(self: &Rc<Worker>, task_id: u32) {
        let worker = self.clone();
        spawn_local(async move {
            tokio::time::sleep(worker.timers().late_reply_timeout).await;
            worker.tasks.borrow_mut().set_flag_and_wake(task_id, TaskFlag::LateReplyTimeout, true);
        });
    }

    /// Wakes this task after `delay`. If a later session has the task id by then, it is woken in
    /// vain.
    pub(crate) fn wake_after(self: &Rc<Worker>, task_id: u32, delay: Duration) {
        let worker = self.clone();
        spawn_local(async move {
            tokio::time::sleep(delay).await;
            worker.tasks.borrow().get(task_id).inspect(|task| task.waker.wake_by_ref());
        });
    }

    /// Lists the clients of this worker. Their tasks are woken a few at a time, so that data is
    /// forwarded in between.
    pub(crate) async fn list_clients(self: Rc<Worker>, request: ListRequest) {
        let wake_all = async {
            let mut next = Some(0);
            while let Some(from) = next {
                next = self.tasks.borrow().wake_batch_from(from, |_| true);
                // Tasks run in the order in which they were woken, so this batch runs first.
                yield_now().await;
            }
        };
        self.listing.collect(request, wake_all).await;
    }
}

async fn sleep_until_or_forever(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// The wakers of a worker's sessions, and what each session waits for. A task id is an index into
/// `entries`, and is reused after its session has left.
#[derive(Default)]
pub(crate) struct TaskTable {
    entries: Vec<Option<TaskEntry>>,
    free_ids: Vec<u32>,
    /// The ids of the blocked tasks, with one list for each [`BlockedOn`].
    blocked: [Vec<u32>; 2],
    /// While all tasks are being woken in batches, the id at which the next batch starts.
    wake_cursor: Option<usize>,
    /// While only the sessions that run scripts by their SHA-1 are being woken, the id at which the
    /// next batch starts.
    script_wake_cursor: Option<usize>,
}

struct TaskEntry {
    waker: Waker,
    redirected: bool,
    /// The last round in which the session reported its scripts for preloading into replicas
    /// (`upstream/script_preload.rs`). `None` if it runs no script by its SHA-1.
    script_round: Option<u32>,
    blocked: [bool; 2],
    flags: [bool; 5],
}

/// Why a session may not forward data now.
#[derive(Clone, Copy)]
pub(crate) enum BlockedOn {
    Hold,
    Gate,
}

/// What else a session waits for, and what has happened to it.
#[derive(Clone, Copy)]
pub(crate) enum TaskFlag {
    /// Only one direction is still open, so the session is checked regularly for progress.
    HalfClosed,
    /// The session waits for the last replies of an old master.
    AwaitsLateReplies,
    /// [`ProxyTimers::late_reply_timeout`] has passed. The timer is never cancelled, so a later
    /// session with the same task id may see this flag early.
    LateReplyTimeout,
    /// The session is in the list of [`MarkerWaiters`].
    AwaitsMarker,
    /// The client came through the read endpoint and should reconnect there, so the session ends as
    /// soon as it has no outstanding requests.
    Evicted,
}

impl TaskTable {
    /// Adds a task, which is then woken when the master changes. Returns its id.
    pub(crate) fn register(&mut self, waker: Waker, redirected: bool) -> u32 {
        let (blocked, flags) = Default::default();
        let entry = Some(TaskEntry { waker, redirected, script_round: None, blocked, flags });
        if let Some(index) = self.free_ids.pop() {
            self.entries[index as usize] = entry;
            return index;
        }
        self.entries.push(entry);
        (self.entries.len() - 1) as u32
    }

    /// Removes a task. Returns `false` if the id was not in use.
    pub(crate) fn unregister(&mut self, task_id: u32) -> bool {
        let old = self.entries.get_mut(task_id as usize).and_then(Option::take);
        let Some(old) = old else { return false };
        self.free_ids.push(task_id);
        for (blocked, _) in self.blocked.iter_mut().zip(old.blocked).filter(|(_, is_in)| *is_in) {
            blocked.retain(|&other| other != task_id);
        }
        true
    }

    /// Records that this session reports its scripts in this round. Returns whether that is its
    /// first report in the round.
    pub(crate) fn record_script_round(&mut self, task_id: u32, round: u32) -> bool {
        self.get_mut(task_id).is_none_or(|task| task.script_round.replace(round) != Some(round))
    }

    /// Arranges that this task is woken when the hold ends or the gate opens. The end of a hold
    /// cannot be missed, because this thread handles the next route only after this call. For the
    /// gate, use [`Worker::block_on_gate`].
    pub(crate) fn block_on(&mut self, task_id: u32, blocked_on: BlockedOn) {
        let was_blocked =
            |it: &mut TaskEntry| std::mem::replace(&mut it.blocked[blocked_on as usize], true);
        if self.get_mut(task_id).is_some_and(|it| !was_blocked(it)) {
            self.blocked[blocked_on as usize].push(task_id);
        }
    }

    /// Wakes all tasks that are blocked for this reason.
    fn wake_blocked(&mut self, blocked_on: BlockedOn) {
        for task_id in std::mem::take(&mut self.blocked[blocked_on as usize]) {
            if let Some(task) = self.get_mut(task_id) {
                task.blocked[blocked_on as usize] = false;
                task.waker.wake_by_ref();
            }
        }
    }

    /// Whether any task waits for the gate to open. If so, the gate is probably closed, and other
    /// sessions check it before they read data that they could not forward.
    pub(crate) fn has_gate_waiters(&self) -> bool {
        !self.blocked[BlockedOn::Gate as usize].is_empty()
    }

    /// Sets or clears a flag of this task. Returns whether the flag has changed.
    pub(crate) fn set_flag(&mut self, task_id: u32, flag: TaskFlag, value: bool) -> bool {
        self.get_mut(task_id)
            .is_some_and(|it| std::mem::replace(&mut it.flags[flag as usize], value) != value)
    }

    fn set_flag_and_wake(&mut self, task_id: u32, flag: TaskFlag, value: bool) {
        self.set_flag(task_id, flag, value);
        self.get(task_id).inspect(|task| task.waker.wake_by_ref());
    }

    pub(crate) fn has_flag(&self, task_id: u32, flag: TaskFlag) -> bool {
        self.get(task_id).is_some_and(|task| task.flags[flag as usize])
    }

    fn wake_half_closed(&self) {
        let tasks = self.entries.iter().flatten();
        let half_closed = tasks.filter(|entry| entry.flags[TaskFlag::HalfClosed as usize]);
        half_closed.for_each(|entry| entry.waker.wake_by_ref());
    }

    /// Makes [`Worker::run_events`] wake all tasks, a batch at a time.
    fn start_waking_all(&mut self) {
        self.wake_cursor = Some(0);
    }

    /// Makes [`Worker::run_events`] wake the sessions that run scripts by their SHA-1.
    pub(crate) fn start_waking_script_users(&mut self) {
        self.script_wake_cursor = Some(0);
    }

    fn is_waking(&self) -> bool {
        self.wake_cursor.is_some() || self.script_wake_cursor.is_some()
    }

    fn wake_next_batch(&mut self) {
        self.wake_cursor = self.wake_cursor.and_then(|from| self.wake_batch_from(from, |_| true));
        self.script_wake_cursor = self
            .script_wake_cursor
            .and_then(|from| self.wake_batch_from(from, |it| it.script_round.is_some()));
    }

    /// Whether this task waits for the end of a hold, or for the gate.
    pub(crate) fn is_held(&self, task_id: u32) -> bool {
        self.get(task_id).is_some_and(|task| task.blocked.contains(&true))
    }

    /// Wakes one batch of tasks, starting at the id `from`. Returns where the next batch starts, or
    /// `None` after the last batch.
    fn wake_batch_from(
        &self,
        from: usize,
        predicate: impl Fn(&TaskEntry) -> bool,
    ) -> Option<usize> {
        let rest = self.entries.get(from..).unwrap_or_default();
        let batch = rest.iter().take(WAKE_BATCH_SIZE).flatten().filter(|entry| predicate(entry));
        batch.for_each(|entry| entry.waker.wake_by_ref());
        (rest.len() > WAKE_BATCH_SIZE).then_some(from + WAKE_BATCH_SIZE)
    }

    /// Ends the sessions of 1 in `one_in` clients that the read endpoint has handed over, as soon
    /// as they have no outstanding requests.
    fn evict_redirected_readers(&mut self, one_in: u32) {
        let random = RandomState::new();
        for task_id in 0..self.entries.len() as u32 {
            if self.get(task_id).is_some_and(|it| it.redirected)
                && is_selected_for_eviction(&random, task_id, one_in)
            {
                self.set_flag_and_wake(task_id, TaskFlag::Evicted, true);
            }
        }
    }

    fn get(&self, task_id: u32) -> Option<&TaskEntry> {
        self.entries.get(task_id as usize)?.as_ref()
    }

    fn get_mut(&mut self, task_id: u32) -> Option<&mut TaskEntry> {
        self.entries.get_mut(task_id as usize)?.as_mut()
    }
}

/// Selects a client with a chance of 1 in `one_in`. The control plane requests evictions repeatedly
/// and counts `one_in` down to 1, so the clients reconnect evenly spread over that countdown.
fn is_selected_for_eviction(random: &RandomState, task_id: u32, one_in: u32) -> bool {
    random.hash_one(task_id).is_multiple_of(u64::from(one_in.max(1)))
}

/// The last requests that a worker has forwarded, in one ring for all of its sessions. If the old
/// master refuses a request in a switchover, the request is taken from here and sent to the next
/// master, unless newer requests have overwritten it.
pub(crate) struct RetryBuffer {
    ring: Box<[u8]>,
    /// Where the next chunk goes. The position only grows, and starts above 0 because a
    /// [`RetrySpan`] cannot be zero.
    write_position: u64,
}

impl RetryBuffer {
    fn new() -> RetryBuffer {
        RetryBuffer {
            ring: vec![0; RETRY_BUFFER_BYTES].into_boxed_slice(),
            write_position: RETRY_BUFFER_BYTES as u64,
        }
    }

    /// Stores a chunk of requests, unless it is too long.
    #[inline]
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Option<RetrySpan> {
        if chunk.len() > MAX_RETRY_CHUNK_BYTES {
            return None;
        }
        let until_end = RETRY_BUFFER_BYTES - ring_offset(self.write_position);
        if chunk.len() > until_end {
            // A chunk is never split at the end of the ring, so that `get` can return one slice.
            self.write_position += until_end as u64;
        }
        let offset = ring_offset(self.write_position);
        self.ring.get_mut(offset..offset + chunk.len())?.copy_from_slice(chunk);
        let span = RetrySpan::new(self.write_position, chunk.len());
        self.write_position += chunk.len() as u64;
        span
    }

    /// The stored chunk; `None` if newer chunks have overwritten it.
    pub(crate) fn get(&self, span: RetrySpan) -> Option<&[u8]> {
        if self.write_position - span.start() > RETRY_BUFFER_BYTES as u64 {
            return None;
        }
        let offset = ring_offset(span.start());
        self.ring.get(offset..offset + span.len())
    }
}

fn ring_offset(position: u64) -> usize {
    position as usize % RETRY_BUFFER_BYTES
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Wake};

    use hive_election_api::MovePolicy;

    use super::*;
    use crate::route::RouteCallback;

    /// The number of sessions that [`worker_with_sessions`] registers.
    const SESSIONS: u32 = 3 * WAKE_BATCH_SIZE as u32 + 1;

    /// The ids of the woken tasks, in the order in which they were woken.
    type WakeLog = Arc<Mutex<Vec<u32>>>;

    struct LoggingWaker(u32, WakeLog);

    impl Wake for LoggingWaker {
        fn wake(self: Arc<Self>) {
            lock(&self.1).push(self.0);
        }
    }

    /// A worker that runs only when the test polls it, with sessions that only log their wake-ups.
    fn worker_with_sessions(on_applied: RouteCallback) -> (Rc<Worker>, WakeLog) {
        let settings = ProxySettings {
            listen: Vec::new(),
            threads: 1,
            hold_timeout: Duration::ZERO,
            max_clients: 0,
            max_clients_per_user: 0,
            splice: false,
            shared_pool: false,
            notifications: true,
            limit_stalled_clients: true,
            move_sessions: true,
            origin: std::time::Instant::now(),
            needs_refresh: false,
            sync_replicas: false,
            sync_reads: false,
            timers: ProxyTimers::default(),
        };
        // The proxy is dropped at once, which ends its own thread.
        let shared = crate::start(settings, on_applied).expect("the proxy starts").shared.clone();
        let (worker, log) = (Worker::new(shared, 0), WakeLog::default());
        for task_id in 0..SESSIONS {
            let waker = Arc::new(LoggingWaker(task_id, log.clone()));
            assert_eq!(worker.tasks.borrow_mut().register(waker.into(), false), task_id);
        }
        (Rc::new(worker), log)
    }

    /// Polls `task` once, and returns the sessions that it has woken. Between two polls the runtime
    /// would run these sessions, and all sessions whose sockets are ready.
    fn poll_once(task: Pin<&mut impl Future>, log: &WakeLog) -> Vec<u32> {
        let _ = task.poll(&mut Context::from_waker(Waker::noop()));
        std::mem::take(&mut lock(log))
    }

    fn assert_wakes_all_in_batches(mut task: Pin<&mut impl Future>, log: &WakeLog) {
        for batch in Vec::from_iter(0..SESSIONS).chunks(WAKE_BATCH_SIZE) {
            assert_eq!(poll_once(task.as_mut(), log), batch);
        }
    }

    /// Neither the control plane nor a client with a request may have to wait until thousands of
    /// idle sessions have left the old master.
    #[tokio::test]
    async fn a_change_of_master_is_acknowledged_and_wakes_held_sessions_before_idle_ones() {
        let applied = Arc::new(AtomicU64::new(0));
        let last_id = applied.clone();
        let (worker, log) =
            worker_with_sessions(Arc::new(move |id| last_id.store(id, Ordering::SeqCst)));
        let held = SESSIONS - 1;
        worker.tasks.borrow_mut().block_on(held, BlockedOn::Hold);
        worker.shared.routes.set(7, Route::Refuse { reason: String::new() }, MovePolicy::None);
        worker.shared.wake_workers();

        let mut events = pin!(worker.run_events(|_| {}));
        assert_eq!(poll_once(events.as_mut(), &log), [held]);
        assert_eq!(applied.load(Ordering::SeqCst), 7);
        assert_wakes_all_in_batches(events, &log);
    }

    /// Requests are forwarded between the batches, so a long list delays no client.
    #[tokio::test]
    async fn a_listing_wakes_the_sessions_in_batches() {
        let (worker, log) = worker_with_sessions(Arc::new(|_| {}));
        let request = ListRequest { limit: 1, reply_to: tokio::sync::oneshot::channel().0 };
        assert_wakes_all_in_batches(pin!(worker.list_clients(request)), &log);
    }

    #[test]
    fn a_chunk_stays_until_newer_ones_fill_the_ring() {
        let mut buffer = RetryBuffer::new();
        let chunks: Vec<Vec<u8>> = (0..1000)
            .map(|n| format!("{n:0width$}", width = 1 + n * 7 % MAX_RETRY_CHUNK_BYTES).into())
            .collect();
        let mut spans: Vec<RetrySpan> = Vec::new();
        for (n, chunk) in chunks.iter().enumerate() {
            spans.push(buffer.push(chunk).unwrap());
            let mut newer = 0;
            for (span, chunk) in spans.iter().zip(&chunks[..=n]).rev() {
                newer += chunk.len();
                match buffer.get(*span) {
                    Some(stored) => assert_eq!(stored, chunk),
                    None => assert!(
                        newer > RETRY_BUFFER_BYTES - MAX_RETRY_CHUNK_BYTES,
                        "{newer} bytes were newer"
                    ),
                }
                assert!(newer <= RETRY_BUFFER_BYTES || buffer.get(*span).is_none());
            }
        }
        assert_eq!(buffer.get(spans[0]), None);
    }

    #[test]
    fn an_oversized_chunk_is_not_stored() {
        let mut buffer = RetryBuffer::new();
        let span = buffer.push(b"PING").unwrap();
        (0..100).for_each(|_| assert_eq!(buffer.push(&[0; MAX_RETRY_CHUNK_BYTES + 1]), None));
        assert_eq!(buffer.get(span), Some(&b"PING"[..]));
        assert_eq!(
            buffer.push(&[1; MAX_RETRY_CHUNK_BYTES]).and_then(|span| buffer.get(span)),
            Some(&[1; MAX_RETRY_CHUNK_BYTES][..])
        );
    }

    #[test]
    fn a_countdown_evicts_all_readers_a_few_at_a_time() {
        let mut remaining: Vec<u32> = (0..1000).collect();
        for one_in in (1..=50).rev() {
            let random = RandomState::new();
            let before = remaining.len();
            remaining.retain(|task_id| !is_selected_for_eviction(&random, *task_id, one_in));
            // Each round evicts 20 readers on average, and 100 would be 18 standard deviations
            // away.
            assert!(before - remaining.len() < 100, "{} at once", before - remaining.len());
        }
        assert!(remaining.is_empty());
        assert!(is_selected_for_eviction(&RandomState::new(), 7, 0));
    }

    /// The reader that connected first must not always be evicted first.
    #[test]
    fn the_selection_is_random() {
        let selected =
            (0..200).filter(|_| is_selected_for_eviction(&RandomState::new(), 0, 2)).count();
        assert!((20..180).contains(&selected), "{selected} of 200");
    }
}
