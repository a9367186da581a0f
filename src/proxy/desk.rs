//! State that the threads share, and the channels between them.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use hive_election::{RedisAddr, RunId};
use hive_net::lock;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use crate::ProxySettings;
use crate::back::ScriptCache;
use crate::clients::ListRequest;
use crate::copies::MarkerTracker;
use crate::front::accept::ListenerSet;
use crate::gate::Gate;
use crate::ledger::CloseReason;
use crate::requests::RequestCounters;
use crate::route::RouteTable;
use crate::users::UserLimiter;

/// A Redis that may become the next master: its address and run id.
pub(super) type SuccessorRedis = (RedisAddr, RunId);

/// State that all threads share.
pub(super) struct ProxyShared {
    pub(super) routes: RouteTable,
    pub(super) gate: Gate,
    pub(super) settings: ProxySettings,
    /// Number of clients of this proxy and of the one to which it hands clients.
    pub(super) total_clients: Arc<AtomicUsize>,
    /// Clients by user, of the same proxies.
    pub(super) users: Arc<UserLimiter>,
    /// The proxy that takes clients for which there is no route here.
    pub(super) fallback: Option<Arc<ProxyShared>>,
    pub(super) workers: Vec<WorkerHandle>,
    pub(super) counters: SharedCounters,
    pub(super) scripts: ScriptCache,
    pub(super) successors: Mutex<Arc<Vec<SuccessorRedis>>>,
    /// A node of the first release takes part.
    pub(super) has_legacy_node: Arc<AtomicBool>,
    /// This node is stopping: sessions end as soon as they have no open requests.
    pub(super) draining: AtomicBool,
    /// What replies wait for.
    pub(super) markers: Arc<MarkerTracker>,
    pub(super) stop: CancellationToken,
}

impl ProxyShared {
    /// Wakes all workers, so that they read the newest route.
    pub(super) fn wake_workers(&self) {
        self.workers.iter().for_each(|handle| handle.wake.notify_one());
    }

    /// The possible next masters. The same `Arc` is returned until they change.
    pub(super) fn successors(&self) -> Arc<Vec<SuccessorRedis>> {
        lock(&self.successors).clone()
    }

    /// Sets the possible next masters, and wakes all workers if they have changed. Not needed if
    /// sessions are never moved.
    pub(super) fn set_successors(&self, successors: Vec<SuccessorRedis>) {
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
}

/// Counters that several threads update.
#[derive(Default)]
pub(super) struct SharedCounters {
    pub(super) clients: AtomicUsize,
    /// How many of them the proxy of the read endpoint has handed over.
    pub(super) redirected_readers: AtomicUsize,
    /// Current limit on clients, in addition to `--max-clients`.
    pub(super) client_limit: AtomicUsize,
    pub(super) rejecting: AtomicUsize,
    pub(super) accepted: AtomicU64,
    pub(super) over_limit: AtomicU64,
}

/// How other threads reach a worker.
pub(super) struct WorkerHandle {
    pub(super) wake: Notify,
    pub(super) inbox: mpsc::UnboundedSender<WorkerJob>,
    /// Rings when copies were confirmed that a session waits for.
    pub(super) confirm_notify: Notify,
    /// Set before a session waits for copies: the next confirmation has to ring.
    awaits_marker: AtomicBool,
    /// Number of clients of this worker.
    pub(super) clients: AtomicUsize,
    /// Disconnect 1 in N redirected readers; 0: none.
    pub(super) evict_one_in: AtomicU32,
    /// Set before a session waits for the gate: the next touch has to wake this worker.
    awaits_gate: AtomicBool,
    pub(super) counters: WorkerCounters,
}

/// Messages to a worker, mostly from the acceptor. The limit on clients also limits the queue.
pub(super) enum WorkerJob {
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
    pub(super) fn create_all(
        workers: usize,
    ) -> (Vec<WorkerHandle>, Vec<mpsc::UnboundedReceiver<WorkerJob>>) {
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
    pub(super) fn mark_awaiting_gate(&self) {
        self.awaits_gate.store(true, Ordering::SeqCst);
    }

    /// A session is about to wait for copies and will look at them once more.
    pub(super) fn mark_awaiting_marker(&self) {
        self.awaits_marker.store(true, Ordering::SeqCst);
    }

    /// Copies were confirmed: rings if a session may wait for them, as in [`WorkerHandle::notify_gate_changed`].
    pub(super) fn notify_confirmed(&self) {
        if self.awaits_marker.swap(false, Ordering::SeqCst) {
            self.confirm_notify.notify_one();
        }
    }

    /// The gate was touched: wakes the worker if a session may wait for it. No wake-up is lost:
    /// either this call sees the flag of the session, or the session, which sets the flag before
    /// its last check, sees the touch.
    pub(super) fn notify_gate_changed(&self) {
        if self.awaits_gate.swap(false, Ordering::SeqCst) {
            self.wake.notify_one();
        }
    }
}

/// Counters that one worker updates and any thread reads. They have cache lines of their own.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct WorkerCounters {
    pub(super) held: SingleWriterCounter,
    pub(super) attached: SingleWriterCounter,
    /// Clients that need their own connections.
    pub(super) dedicated: SingleWriterCounter,
    /// Of these, clients that have them now.
    pub(super) dedicated_attached: SingleWriterCounter,
    pub(super) refused: SingleWriterCounter,
    /// Clients whose user had too many.
    pub(super) over_user_limit: SingleWriterCounter,
    /// Sessions that continued on another master.
    pub(super) moved: SingleWriterCounter,
    /// Closed sessions by reason, in the order of [`CloseReason::ALL`].
    pub(super) cut: [SingleWriterCounter; CloseReason::ALL.len()],
    pub(super) bytes_up: SingleWriterCounter,
    pub(super) bytes_down: SingleWriterCounter,
    pub(super) bytes_spliced: SingleWriterCounter,
    pub(super) requests: RequestCounters,
}

/// A counter with a single writer, which needs no locked instructions.
#[derive(Default)]
pub(super) struct SingleWriterCounter(AtomicU64);

impl SingleWriterCounter {
    pub(super) fn add(&self, amount: u64) {
        self.0.store(self.get().wrapping_add(amount), Ordering::Relaxed);
    }

    /// Adds the counters of one worker to those of others.
    pub(super) fn add_all(counts: &[SingleWriterCounter], sums: &mut [u64]) {
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count.get());
    }

    pub(super) fn decrement(&self) {
        self.0.store(self.get().saturating_sub(1), Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
