//! A worker: one thread with one runtime, and the state that its sessions share.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use hive_election::{RedisAddr, Route, RunId, Time};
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
use crate::scripts::ScriptCache;
use crate::settings::ProxySettings;
use crate::socket::ListenerSet;
use crate::splice::PipePool;
use crate::sync::{MarkerTracker, MarkerWait, UnconfirmedBytes};

/// Buffer size: the most that one receive and one send move.
const IO_BUFFER_BYTES: usize = 64 * 1024;
/// Limit on the bytes of incomplete requests that the sessions of a worker hold back. Above it they
/// forward what they have, so that clients that never finish a request cannot exhaust the memory.
const MAX_PARTIAL_BYTES_PER_WORKER: usize = 4 * 1024 * 1024;
/// How long an old master has for outstanding replies after a switchover. And any master after the client has closed,
/// and to close by itself, as it does at the end of TLS. Then it learns that the client has closed.
pub(crate) const LATE_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// How often half-closed sessions are checked for progress.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Number of relays woken at a time, for example when a generation ends. If ten thousand woke at once, relays
/// with data to send would wait until all others had disconnected from their old master.
const WAKE_BATCH_SIZE: usize = 32;
/// A hold is confirmed after this time even if replies are outstanding. Clients wait in the
/// meantime, and a session with a slower request is closed (ELECTION 6.2).
const HOLD_ACK_TIMEOUT: Duration = Duration::from_millis(50);
/// Clients that asked for notifications get one if their requests are held for longer than this. Most switchovers are faster,
/// and no client has a timeout as short as this.
const LONG_HOLD_THRESHOLD: Duration = Duration::from_millis(50);
/// How often waiting sessions check their time limit.
const MARKER_RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Size of the ring. Memory is only used as far as it was ever needed.
const RETRY_BUFFER_BYTES: usize = 256 * 1024;
/// Requests that arrive in a longer piece are not remembered.
const MAX_RETRY_CHUNK_BYTES: usize = 4 * 1024;
/// Maximum number of clients above the limit that receive an error at the same time. Further ones
/// are closed without one.
const MAX_CONCURRENT_REJECTS: usize = 256;

const _: () = assert!(
    RETRY_BUFFER_BYTES.is_power_of_two()
        && MAX_RETRY_CHUNK_BYTES <= RETRY_BUFFER_BYTES
        && MAX_RETRY_CHUNK_BYTES <= RetrySpan::MAX_LEN
);

/// State that all threads share.
pub(crate) struct ProxyShared {
    pub(crate) routes: RouteTable,
    pub(crate) gate: Gate,
    pub(crate) settings: ProxySettings,
    /// Number of clients of this proxy and of the one to which it hands clients.
    pub(crate) total_clients: Arc<AtomicUsize>,
    /// Clients by user, of the same proxies.
    pub(crate) users: Arc<UserLimiter>,
    /// The proxy that takes clients for which there is no route here.
    pub(crate) fallback: Option<Arc<ProxyShared>>,
    pub(crate) workers: Vec<WorkerHandle>,
    pub(crate) counters: SharedCounters,
    pub(crate) scripts: ScriptCache,
    pub(crate) successors: Mutex<Arc<Vec<SuccessorRedis>>>,
    /// A node of the first release takes part.
    pub(crate) has_legacy_node: Arc<AtomicBool>,
    /// This node is stopping: sessions end as soon as they have no open requests.
    pub(crate) draining: AtomicBool,
    /// What replies wait for.
    pub(crate) markers: Arc<MarkerTracker>,
    pub(crate) stop: CancellationToken,
}

/// A Redis that may become the next master: its address and run id.
pub(crate) type SuccessorRedis = (RedisAddr, RunId);

/// Counters that several threads update.
#[derive(Default)]
pub(crate) struct SharedCounters {
    pub(crate) clients: AtomicUsize,
    /// How many of them the proxy of the read endpoint has handed over.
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

    /// Lets a worker send an error to a client above the limit. If too many clients are receiving
    /// that error already, closes the client without it.
    pub(crate) fn reject_client(&self, client: std::net::TcpStream, handle: &WorkerHandle) {
        let rejecting = &self.counters.rejecting;
        if rejecting.fetch_add(1, Ordering::Relaxed) < MAX_CONCURRENT_REJECTS {
            let _ = handle.inbox.send(WorkerJob::Reject(client));
        } else {
            rejecting.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The possible next masters. The same `Arc` is returned until they change.
    pub(crate) fn successors(&self) -> Arc<Vec<SuccessorRedis>> {
        lock(&self.successors).clone()
    }

    /// Sets the possible next masters, and wakes all workers if they have changed. Not needed if
    /// sessions are never moved.
    pub(crate) fn set_successors(&self, successors: Vec<SuccessorRedis>) {
        if !self.settings.move_sessions {
            return;
        }
        let mut current = lock(&self.successors);
        if **current != successors {
            *current = Arc::new(successors);
            drop(current);
            self.wake_workers();
        }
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
    /// Rings when copies were confirmed that a session waits for.
    confirm_notify: Notify,
    /// Set before a session waits for copies: the next confirmation has to ring.
    awaits_marker: AtomicBool,
    /// Number of clients of this worker.
    pub(crate) clients: AtomicUsize,
    /// Disconnect 1 in N redirected readers; 0: none.
    pub(crate) evict_one_in: AtomicU32,
    /// Set before a session waits for the gate: the next touch has to wake this worker.
    awaits_gate: AtomicBool,
    counters: WorkerCounters,
}

/// Messages to a worker, mostly from the acceptor. The limit on clients also limits the queue.
pub(crate) enum WorkerJob {
    /// A client, included in `clients` and `load`; a redirected reader also in `visitors`.
    Serve { client: std::net::TcpStream, redirected: bool },
    /// A client above the limit, counted in `turned_away`.
    Reject(std::net::TcpStream),
    /// A request for the list of clients.
    ListClients(ListRequest),
    /// The listeners of a proxy that accepts clients again.
    Accept(ListenerSet),
}

impl WorkerHandle {
    /// Creates the shared state of this many workers, and the receivers of their queues.
    pub(crate) fn create_all(workers: usize) -> (Vec<WorkerHandle>, Vec<mpsc::UnboundedReceiver<WorkerJob>>) {
        let create = |_| {
            let (inbox, jobs) = mpsc::unbounded_channel();
            let handle = WorkerHandle {
                wake: Notify::new(),
                inbox,
                confirm_notify: Notify::new(),
                awaits_marker: AtomicBool::new(false),
                clients: AtomicUsize::new(0),
                evict_one_in: AtomicU32::new(0),
                awaits_gate: AtomicBool::new(false),
                counters: WorkerCounters::default(),
            };
            (handle, jobs)
        };
        (0..workers).map(create).unzip()
    }

    /// A session is about to wait for the gate, and will check it once more before that.
    fn mark_awaiting_gate(&self) {
        self.awaits_gate.store(true, Ordering::SeqCst);
    }

    /// The gate was touched: wakes the worker if a session may wait for it. No wake-up is lost:
    /// either this call sees the flag of the session, or the session, which sets the flag before
    /// its last check, sees the touch.
    pub(crate) fn notify_gate_changed(&self) {
        if self.awaits_gate.swap(false, Ordering::SeqCst) {
            self.wake.notify_one();
        }
    }

    /// A session is about to wait for copies and will look at them once more.
    fn mark_awaiting_marker(&self) {
        self.awaits_marker.store(true, Ordering::SeqCst);
    }

    /// Copies were confirmed: rings if a session may wait for them, as in [`WorkerHandle::notify_gate_changed`].
    pub(crate) fn notify_confirmed(&self) {
        if self.awaits_marker.swap(false, Ordering::SeqCst) {
            self.confirm_notify.notify_one();
        }
    }
}

/// The state of a worker's thread.
pub(crate) struct Worker {
    pub(crate) shared: Arc<ProxyShared>,
    index: usize,
    pub(crate) route_tx: watch::Sender<RouteSnapshot>,
    /// All small pieces of data go through this buffer, so that an idle session needs none.
    pub(crate) buffer: RefCell<Box<[u8]>>,
    /// Pipes for large values.
    pub(crate) pipes: RefCell<PipePool>,
    /// Recent requests, which can be sent again.
    pub(crate) retry_buffer: RefCell<RetryBuffer>,
    /// Selects the requests that are timed.
    pub(crate) latency_sampler: LatencySampler,
    /// The sessions that run, and what they wait for.
    pub(crate) tasks: RefCell<TaskTable>,
    /// A client without a master waits for the gate.
    gate_awaited: Cell<bool>,
    sweep_count: Cell<u8>,
    hold: WorkerHold,
    pub(crate) listing: ClientCollector,
    /// Sessions whose replies wait for copies.
    marker_waiters: MarkerWaiters,
    /// The bytes of these.
    pub(crate) unconfirmed_bytes: UnconfirmedBytes,
    /// Bytes that sessions hold back.
    partial_bytes: Cell<usize>,
    /// Sessions end as soon as they have no open requests.
    draining: Cell<bool>,
}

/// The state that sessions without a master watch.
#[derive(Clone)]
pub(crate) struct RouteSnapshot {
    /// The route this worker has confirmed.
    pub(crate) active: Arc<ActiveRoute>,
    /// The number of the running probe while the master refuses connections, otherwise 0.
    pub(crate) probe_id: u32,
}

/// What a worker knows of outstanding replies.
#[derive(Default)]
struct WorkerHold {
    /// Relays with outstanding replies.
    busy_sessions: Cell<usize>,
    /// A hold that is confirmed when no relay is busy.
    pending_ack: Cell<Option<PendingHoldAck>>,
    /// The newest route is a hold, and is confirmed.
    is_acked: Cell<bool>,
    /// When a hold becomes a long one.
    long_at: Cell<Option<Instant>>,
    /// It is one.
    is_long: Cell<bool>,
}

#[derive(Clone, Copy)]
struct PendingHoldAck {
    /// The count to confirm it with.
    sequence: u64,
    /// When it is confirmed at the latest.
    deadline: Instant,
}

/// Who waits, and for which marker.
#[derive(Default)]
struct MarkerWaiters {
    waiters: RefCell<Vec<(u64, u32)>>,
    /// When all look again, while there are any.
    recheck_at: Cell<Option<Instant>>,
}

impl Worker {
    pub(crate) fn new(shared: Arc<ProxyShared>, index: usize) -> Worker {
        let (_, active) = shared.routes.latest();
        Worker {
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
            unconfirmed_bytes: UnconfirmedBytes::default(),
            partial_bytes: Cell::new(0),
            draining: Cell::new(false),
        }
    }

    pub(crate) fn handle(&self) -> &WorkerHandle {
        // The index was assigned when these values were created, so it is always valid.
        &self.shared.workers[self.index]
    }

    pub(crate) fn counters(&self) -> &WorkerCounters {
        &self.handle().counters
    }

    /// The time since [`crate::ProxySettings::origin`].
    pub(crate) fn now(&self) -> Time {
        Time(self.shared.settings.origin.elapsed().as_micros() as u64)
    }

    /// Subscribes to the route and the state of its master.
    pub(crate) fn watch_route(&self) -> watch::Receiver<RouteSnapshot> {
        self.route_tx.subscribe()
    }

    /// Whether this node stops: sessions are closed as soon as they have no open requests.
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
                () = sleep_until_or_forever(hold_ack_deadline) => self.ack_pending_hold(),
                () = sleep_until_or_forever(long_hold_at) => self.handle_long_hold(),
                () = self.handle().confirm_notify.notified() => self.wake_confirmed(),
                () = sleep_until_or_forever(recheck_at) => self.wake_marker_waiters(),
                () = yield_now(), if self.tasks.borrow().is_waking() => {
                    self.tasks.borrow_mut().wake_next_batch();
                }
                _ = sweep.tick() => self.sweep(),
            }
        }
    }

    /// Handles a wake-up from another thread: a new route, a touch of the gate, other possible next
    /// masters, the start of a shutdown, or several of them.
    fn handle_wakeup(&self, on_wakeup: impl Fn(bool)) {
        let (sequence, active) = self.shared.routes.latest();
        let old = self.route_tx.borrow().active.clone();
        let master_changed = old.generation != active.generation;
        let held = matches!(active.route, Route::Held { .. });
        // From now on every relay of an older generation notices before its next write that it is
        // outdated. If clients are held, no relay forwards a new request.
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
        self.wake_gate_waiters();
        let draining = self.shared.draining.load(Ordering::SeqCst);
        if self.draining.replace(draining) != draining {
            self.route_tx.send_modify(|_| {});
            self.tasks.borrow_mut().start_waking_all();
        }
    }

    /// This worker uses the route with this count. `settles`: it is a hold, which is confirmed only
    /// when the replies have arrived.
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

    /// Confirms the hold with this count when its replies have arrived.
    fn defer_hold_ack(&self, sequence: u64) {
        // All earlier routes are already replaced.
        self.shared.routes.acks.ack(self.index, sequence - 1);
        let deadline = match self.hold.pending_ack.get() {
            Some(pending) => pending.deadline,
            None => Instant::now() + HOLD_ACK_TIMEOUT,
        };
        self.hold.pending_ack.set(Some(PendingHoldAck { sequence, deadline }));
    }

    /// Confirms the waiting hold.
    fn ack_pending_hold(&self) {
        if let Some(pending) = self.hold.pending_ack.take() {
            self.hold.is_acked.set(true);
            self.shared.routes.acks.ack(self.index, pending.sequence);
        }
    }

    /// One relay more, or one less, has outstanding replies.
    pub(crate) fn update_busy_sessions(&self, became_busy: bool) {
        let busy = self.hold.busy_sessions.get();
        self.hold.busy_sessions.set(if became_busy { busy + 1 } else { busy.saturating_sub(1) });
        if self.hold.busy_sessions.get() == 0 {
            self.ack_pending_hold();
        }
    }

    /// Whether a hold is confirmed and still the newest route of this worker.
    pub(crate) fn has_acked_hold(&self) -> bool {
        self.hold.is_acked.get()
    }

    /// Lets the sessions whose requests wait notify their clients.
    fn handle_long_hold(&self) {
        self.hold.long_at.set(None);
        self.hold.is_long.set(true);
        self.tasks.borrow_mut().wake_blocked(BlockedOn::Hold);
    }

    /// Whether clients are held for so long that those who asked are notified.
    pub(crate) fn is_long_hold(&self) -> bool {
        self.hold.is_long.get()
    }

    /// Whether the gate is open. If it is closed, the view changes when it opens, for clients
    /// without a master.
    pub(crate) fn check_gate(&self) -> bool {
        if self.shared.gate.is_open() {
            return true;
        }
        self.handle().mark_awaiting_gate();
        let open = self.shared.gate.is_open();
        if !open {
            self.gate_awaited.set(true);
        }
        open
    }

    /// Makes the relay in `slot` wait for the gate. If the gate has opened in the meantime, returns
    /// the time instead.
    pub(crate) fn block_on_gate(&self, task_id: u32) -> Option<Time> {
        let mut tasks = self.tasks.borrow_mut();
        if !tasks.has_gate_waiters() {
            self.handle().mark_awaiting_gate();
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
        if !tasks.has_gate_waiters() && !self.gate_awaited.get() {
            return;
        }
        if !self.shared.gate.is_open() {
            self.handle().mark_awaiting_gate();
            if !self.shared.gate.is_open() {
                return;
            }
        }
        tasks.wake_blocked(BlockedOn::Gate);
        if self.gate_awaited.take() {
            // The value is unchanged, but subscribers check again.
            self.route_tx.send_modify(|_| {});
        }
    }

    /// Makes replies of this size, which arrived before `now`, wait for the next marker.
    pub(crate) fn new_marker_wait(&self, now: Time, bytes: usize) -> MarkerWait {
        MarkerWait::new(self.shared.markers.next_marker(), now, &self.unconfirmed_bytes, bytes)
    }

    /// Whether enough copies have what came before this marker; if not, wakes the relay in `slot` when they
    /// have.
    pub(crate) fn check_marker(&self, task_id: u32, marker: u64) -> bool {
        let markers = &self.shared.markers;
        if markers.is_confirmed(marker) {
            return true;
        }
        self.add_marker_waiter(task_id, marker);
        self.handle().mark_awaiting_marker();
        markers.request(marker);
        markers.is_confirmed(marker)
    }

    /// Wakes the relay in `slot` a little later.
    pub(crate) fn schedule_recheck(&self, task_id: u32) {
        self.add_marker_waiter(task_id, u64::MAX);
    }

    fn add_marker_waiter(&self, task_id: u32, marker: u64) {
        if self.tasks.borrow_mut().set_flag(task_id, TaskFlag::AwaitsMarker, true) {
            self.marker_waiters.waiters.borrow_mut().push((marker, task_id));
        }
        if self.marker_waiters.recheck_at.get().is_none() {
            self.marker_waiters.recheck_at.set(Some(Instant::now() + MARKER_RECHECK_INTERVAL));
            // The worker's loop has to wait for that moment too.
            self.handle().confirm_notify.notify_one();
        }
    }

    /// Copies were confirmed.
    fn wake_confirmed(&self) {
        if self.marker_waiters.waiters.borrow().is_empty() {
            return;
        }
        self.handle().mark_awaiting_marker();
        let markers = &self.shared.markers;
        self.wake_marker_waiters_if(|marker| {
            markers.is_confirmed(marker) || !self.shared.routes.stamp().syncs_replicas()
        });
    }

    /// All look again.
    fn wake_marker_waiters(&self) {
        self.marker_waiters.recheck_at.set(None);
        self.wake_marker_waiters_if(|_| true);
    }

    fn wake_marker_waiters_if(&self, predicate: impl Fn(u64) -> bool) {
        let mut tasks = self.tasks.borrow_mut();
        self.marker_waiters.waiters.borrow_mut().retain(|(marker, task_id)| {
            let should_wake = predicate(*marker);
            if should_wake {
                tasks.set_flag_and_wake(*task_id, TaskFlag::AwaitsMarker, false);
            }
            !should_wake
        });
    }

    fn sweep(&self) {
        self.pipes.borrow_mut().enable();
        self.sweep_count.set(self.sweep_count.get().wrapping_add(1));
        self.tasks.borrow().wake_half_closed();
    }

    /// Number of past checks of half-closed relays.
    pub(crate) fn sweep_count(&self) -> u8 {
        self.sweep_count.get()
    }

    /// Updates the number of bytes that a session holds back.
    pub(crate) fn update_partial_bytes(&self, before: u32, after: u32) {
        let others = self.partial_bytes.get().saturating_sub(before as usize);
        self.partial_bytes.set(others + after as usize);
    }

    /// Whether sessions hold back more bytes than allowed.
    pub(crate) fn is_low_on_memory(&self) -> bool {
        self.partial_bytes.get() > MAX_PARTIAL_BYTES_PER_WORKER
    }

    /// Gives every session a turn, a few at a time.
    pub(crate) fn wake_all(&self) {
        self.tasks.borrow_mut().start_waking_all();
        self.handle().wake.notify_one();
    }

    /// Remembers the texts of the scripts in these requests, because other masters may lack them.
    pub(crate) fn cache_scripts(&self, sent: &[u8], state: &mut SessionState) {
        for text in protocol::script_texts(sent) {
            if let Some(sha) = self.shared.scripts.insert(&text) {
                state.record_eval_script(sha);
            }
        }
    }

    /// The client of the relay in `slot` has closed: wakes the relay when the time for the last
    /// replies is over.
    pub(crate) fn start_late_reply_timer(self: &Rc<Worker>, task_id: u32) {
        let worker = self.clone();
        spawn_local(async move {
            tokio::time::sleep(LATE_REPLY_TIMEOUT).await;
            worker.tasks.borrow_mut().set_flag_and_wake(task_id, TaskFlag::LateReplyTimeout, true);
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

/// Returns at this time; never if there is none.
async fn sleep_until_or_forever(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// The running relays of a worker, by slot.
#[derive(Default)]
pub(crate) struct TaskTable {
    entries: Vec<Option<TaskEntry>>,
    free_ids: Vec<u32>,
    /// Slots that wait, by [`BlockedOn`].
    blocked: [Vec<u32>; 2],
    /// The next slot to wake, while some still have to be woken.
    wake_cursor: Option<usize>,
    /// The same for relays whose sessions run scripts.
    script_wake_cursor: Option<usize>,
}

struct TaskEntry {
    waker: Waker,
    redirected: bool,
    /// The last round in which the session reported its scripts, if it runs any by their SHA-1.
    script_round: Option<u32>,
    /// By [`BlockedOn`].
    blocked: [bool; 2],
    /// By [`TaskFlag`].
    flags: [bool; 5],
}

/// What the requests of a session wait for.
#[derive(Clone, Copy)]
pub(crate) enum BlockedOn {
    /// The end of a hold.
    Hold,
    /// The gate.
    Gate,
}

/// What else a relay waits for, and what has happened to it.
#[derive(Clone, Copy)]
pub(crate) enum TaskFlag {
    /// It moves bytes in one direction only, and is checked regularly for progress.
    HalfClosed,
    /// It waits for the last replies of an old master.
    AwaitsLateReplies,
    /// The master has had its time for the last replies. (If another relay has this slot by now and its client has closed
    /// too, that relay waits for a shorter time.)
    LateReplyTimeout,
    /// It waits for copies.
    AwaitsMarker,
    /// A redirected reader whose session ends with its next complete reply.
    Evicted,
}

impl TaskTable {
    /// Reserves a slot for a relay, which is woken when the route changes.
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

    /// Frees the slot. Returns false if it was not in use.
    pub(crate) fn unregister(&mut self, task_id: u32) -> bool {
        let old = self.entries.get_mut(task_id as usize).and_then(Option::take);
        let Some(old) = old else { return false };
        self.free_ids.push(task_id);
        for (blocked, _) in
            self.blocked.iter_mut().zip(old.blocked).filter(|(_, is_blocked)| *is_blocked)
        {
            blocked.retain(|&other| other != task_id);
        }
        true
    }

    /// Records that the session of this slot reports its scripts in this round. Returns whether it has not done so yet.
    pub(crate) fn record_script_round(&mut self, task_id: u32, round: u32) -> bool {
        self.get_mut(task_id).is_none_or(|task| task.script_round.replace(round) != Some(round))
    }

    /// Makes the requests of this slot wait. If they wait for the end of a hold, no wake-up is lost: the route that
    /// ends the hold wakes this thread after it has seen the hold. See [`DiscoveryTask::block_on_gate`] for the gate.
    pub(crate) fn block_on(&mut self, task_id: u32, blocked_on: BlockedOn) {
        let was_blocked =
            |it: &mut TaskEntry| std::mem::replace(&mut it.blocked[blocked_on as usize], true);
        if self.get_mut(task_id).is_some_and(|it| !was_blocked(it)) {
            self.blocked[blocked_on as usize].push(task_id);
        }
    }

    /// Wakes all slots whose requests waited for this.
    fn wake_blocked(&mut self, blocked_on: BlockedOn) {
        for task_id in std::mem::take(&mut self.blocked[blocked_on as usize]) {
            if let Some(task) = self.get_mut(task_id) {
                task.blocked[blocked_on as usize] = false;
                task.waker.wake_by_ref();
            }
        }
    }

    /// Whether any slot waits for the gate. Then other relays need not read data that they could not forward.
    pub(crate) fn has_gate_waiters(&self) -> bool {
        !self.blocked[BlockedOn::Gate as usize].is_empty()
    }

    /// Sets or clears a flag of this slot. Returns whether it has changed.
    pub(crate) fn set_flag(&mut self, task_id: u32, flag: TaskFlag, value: bool) -> bool {
        self.get_mut(task_id)
            .is_some_and(|it| std::mem::replace(&mut it.flags[flag as usize], value) != value)
    }

    /// The same, and wakes the relay.
    fn set_flag_and_wake(&mut self, task_id: u32, flag: TaskFlag, value: bool) {
        self.set_flag(task_id, flag, value);
        self.get(task_id).inspect(|task| task.waker.wake_by_ref());
    }

    pub(crate) fn has_flag(&self, task_id: u32, flag: TaskFlag) -> bool {
        self.get(task_id).is_some_and(|task| task.flags[flag as usize])
    }

    /// Wakes the relays that move bytes in one direction only.
    fn wake_half_closed(&self) {
        let half_closed = self
            .entries
            .iter()
            .flatten()
            .filter(|entry| entry.flags[TaskFlag::HalfClosed as usize]);
        half_closed.for_each(|entry| entry.waker.wake_by_ref());
    }

    /// Starts to wake all relays, a few at a time.
    fn start_waking_all(&mut self) {
        self.wake_cursor = Some(0);
    }

    /// The same for relays whose sessions run scripts.
    pub(crate) fn start_waking_script_users(&mut self) {
        self.script_wake_cursor = Some(0);
    }

    /// Whether some relays still have to be woken.
    fn is_waking(&self) -> bool {
        self.wake_cursor.is_some() || self.script_wake_cursor.is_some()
    }

    /// Wakes the next few relays.
    fn wake_next_batch(&mut self) {
        self.wake_cursor = self.wake_cursor.and_then(|from| self.wake_batch_from(from, |_| true));
        self.script_wake_cursor = self
            .script_wake_cursor
            .and_then(|from| self.wake_batch_from(from, |it| it.script_round.is_some()));
    }

    /// Whether the requests of this slot wait for the end of a hold, or for the gate.
    pub(crate) fn is_held(&self, task_id: u32) -> bool {
        self.get(task_id).is_some_and(|task| task.blocked.contains(&true))
    }

    /// Wakes some relays, starting at this slot. Returns the slot at which to continue.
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

    /// Ends the sessions of 1 in `one_in` redirected readers as soon as they have no open requests.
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

/// Whether this reader is selected, with a chance of 1 in `one_in`. If it is called with values
/// that count down to 1, each reader is selected at a different time.
fn is_selected_for_eviction(random: &RandomState, task_id: u32, one_in: u32) -> bool {
    random.hash_one(task_id).is_multiple_of(u64::from(one_in.max(1)))
}

/// One for each worker.
pub(crate) struct RetryBuffer {
    ring: Box<[u8]>,
    /// Position of the next piece. It only grows, starting from the size of the ring.
    write_position: u64,
}

impl RetryBuffer {
    fn new() -> RetryBuffer {
        RetryBuffer {
            ring: vec![0; RETRY_BUFFER_BYTES].into_boxed_slice(),
            write_position: RETRY_BUFFER_BYTES as u64,
        }
    }

    /// Remembers a piece, unless it is too long.
    #[inline]
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Option<RetrySpan> {
        if chunk.len() > MAX_RETRY_CHUNK_BYTES {
            return None;
        }
        let until_end = RETRY_BUFFER_BYTES - ring_offset(self.write_position);
        if chunk.len() > until_end {
            // A piece is never split at the end of the ring.
            self.write_position += until_end as u64;
        }
        let offset = ring_offset(self.write_position);
        self.ring.get_mut(offset..offset + chunk.len())?.copy_from_slice(chunk);
        let span = RetrySpan::new(self.write_position, chunk.len());
        self.write_position += chunk.len() as u64;
        span
    }

    /// The piece with this mark, if it was not overwritten.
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
    use super::*;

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
            // Twenty on average; a hundred would be eighteen times the usual deviation.
            assert!(before - remaining.len() < 100, "{} at once", before - remaining.len());
        }
        assert!(remaining.is_empty());
        assert!(is_selected_for_eviction(&RandomState::new(), 7, 0));
    }

    /// Whoever connected first must not always be the first to go.
    #[test]
    fn the_selection_is_random() {
        let selected =
            (0..200).filter(|_| is_selected_for_eviction(&RandomState::new(), 0, 2)).count();
        assert!((20..180).contains(&selected), "{selected} of 200");
    }
}
