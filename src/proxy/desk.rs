//! State that the threads share, and the channels between them.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use hive_election::{RedisAddr, RunId};
use hive_net::lock;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use crate::ProxySettings;
use crate::back::Scripts;
use crate::clients::Ask;
use crate::copies::Copies;
use crate::front::accept::Entry;
use crate::gate::Gate;
use crate::ledger::Why;
use crate::requests::RequestTally;
use crate::route::Routes;
use crate::users::Users;

/// A Redis that may become the next master: its address and run id.
pub(super) type Successor = (RedisAddr, RunId);

/// State that all threads share.
pub(super) struct Shared {
    pub(super) routes: Routes,
    pub(super) gate: Gate,
    pub(super) settings: ProxySettings,
    /// Number of clients of this proxy and of the one to which it hands clients.
    pub(super) seats: Arc<AtomicUsize>,
    /// Clients by user, of the same proxies.
    pub(super) users: Arc<Users>,
    /// The proxy that takes clients for which there is no route here.
    pub(super) elsewhere: Option<Arc<Shared>>,
    pub(super) desks: Vec<Desk>,
    pub(super) tally: CommonTally,
    pub(super) scripts: Scripts,
    pub(super) successors: Mutex<Arc<Vec<Successor>>>,
    /// A node of the first release takes part.
    pub(super) mixed: Arc<AtomicBool>,
    /// This node is stopping: sessions end as soon as they have no open requests.
    pub(super) draining: AtomicBool,
    /// What replies wait for.
    pub(super) copies: Arc<Copies>,
    pub(super) stop: CancellationToken,
}

impl Shared {
    /// Wakes all workers, so that they read the newest route.
    pub(super) fn ring(&self) {
        self.desks.iter().for_each(|desk| desk.bell.notify_one());
    }

    /// The possible next masters. The same `Arc` is returned until they change.
    pub(super) fn successors(&self) -> Arc<Vec<Successor>> {
        lock(&self.successors).clone()
    }

    /// Sets the possible next masters, and wakes all workers if they have changed. Not needed if
    /// sessions are never moved.
    pub(super) fn set_successors(&self, successors: Vec<Successor>) {
        if !self.settings.move_sessions {
            return;
        }
        let mut old = lock(&self.successors);
        if **old != successors {
            *old = Arc::new(successors);
            drop(old);
            self.ring();
        }
    }
}

/// Counters that several threads update.
#[derive(Default)]
pub(super) struct CommonTally {
    pub(super) clients: AtomicUsize,
    /// How many of them the proxy of the read endpoint has handed over.
    pub(super) visitors: AtomicUsize,
    /// Current limit on clients, in addition to `--max-clients`.
    pub(super) limit: AtomicUsize,
    pub(super) turned_away: AtomicUsize,
    pub(super) accepted: AtomicU64,
    pub(super) refused: AtomicU64,
}

/// How other threads reach a worker.
pub(super) struct Desk {
    pub(super) bell: Notify,
    pub(super) inbox: mpsc::UnboundedSender<Job>,
    /// Rings when copies were confirmed that a session waits for.
    pub(super) confirms: Notify,
    /// Set before a session waits for copies: the next confirmation has to ring.
    awaits: AtomicBool,
    /// Number of clients of this worker.
    pub(super) load: AtomicUsize,
    /// Disconnect 1 in N redirected readers; 0: none.
    pub(super) send_home: AtomicU32,
    /// Set before a session waits for the gate: the next touch has to wake this worker.
    stalled: AtomicBool,
    pub(super) tally: Tally,
}

/// Messages to a worker, mostly from the acceptor. The limit on clients also limits the queue.
pub(super) enum Job {
    /// A client, included in `clients` and `load`; a redirected reader also in `visitors`.
    Serve { client: std::net::TcpStream, visitor: bool },
    /// A client above the limit, counted in `turned_away`.
    TurnAway(std::net::TcpStream),
    /// A request for the list of clients.
    List(Ask),
    /// The listeners of a proxy that accepts clients again.
    Accept(Entry),
}

impl Desk {
    /// Creates the shared state of this many workers, and the receivers of their queues.
    pub(super) fn rows(workers: usize) -> (Vec<Desk>, Vec<mpsc::UnboundedReceiver<Job>>) {
        let row = |_| {
            let (inbox, jobs) = mpsc::unbounded_channel();
            let desk = Desk {
                bell: Notify::new(),
                inbox,
                confirms: Notify::new(),
                awaits: AtomicBool::new(false),
                load: AtomicUsize::new(0),
                send_home: AtomicU32::new(0),
                stalled: AtomicBool::new(false),
                tally: Tally::default(),
            };
            (desk, jobs)
        };
        (0..workers).map(row).unzip()
    }

    /// A session is about to wait for the gate, and will check it once more before that.
    pub(super) fn mark_stalled(&self) {
        self.stalled.store(true, Ordering::SeqCst);
    }

    /// A session is about to wait for copies and will look at them once more.
    pub(super) fn mark_awaiting(&self) {
        self.awaits.store(true, Ordering::SeqCst);
    }

    /// Copies were confirmed: rings if a session may wait for them, as in [`Desk::touched`].
    pub(super) fn confirmed(&self) {
        if self.awaits.swap(false, Ordering::SeqCst) {
            self.confirms.notify_one();
        }
    }

    /// The gate was touched: wakes the worker if a session may wait for it. No wake-up is lost:
    /// either this call sees the flag of the session, or the session, which sets the flag before
    /// its last check, sees the touch.
    pub(super) fn touched(&self) {
        if self.stalled.swap(false, Ordering::SeqCst) {
            self.bell.notify_one();
        }
    }
}

/// Counters that one worker updates and any thread reads. They have cache lines of their own.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Tally {
    pub(super) held: Count,
    pub(super) attached: Count,
    /// Clients that need their own connections.
    pub(super) own: Count,
    /// Of these, clients that have them now.
    pub(super) linked: Count,
    pub(super) refused: Count,
    /// Clients whose user had too many.
    pub(super) crowded: Count,
    /// Sessions that continued on another master.
    pub(super) moved: Count,
    /// Closed sessions by reason, in the order of [`Why::ALL`].
    pub(super) cut: [Count; Why::ALL.len()],
    pub(super) up: Count,
    pub(super) down: Count,
    pub(super) spliced: Count,
    pub(super) requests: RequestTally,
}

/// A counter with a single writer, which needs no locked instructions.
#[derive(Default)]
pub(super) struct Count(AtomicU64);

impl Count {
    pub(super) fn add(&self, more: u64) {
        self.0.store(self.get().wrapping_add(more), Ordering::Relaxed);
    }

    /// Adds the counters of one worker to those of others.
    pub(super) fn add_all(counts: &[Count], sums: &mut [u64]) {
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count.get());
    }

    pub(super) fn take_one(&self) {
        self.0.store(self.get().saturating_sub(1), Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
