//! The data plane: accepts clients and forwards their data to the current master.
//!
//! It has its own threads: a few workers, each with a single-threaded runtime. The first one also
//! accepts clients. The control plane controls them through [`Proxy`] and never handles the data of
//! clients.
//!
//! ```text
//! control plane --Proxy::route, ::touch, ::lease--> route.rs, gate.rs (what every thread may do now)
//! front/: clients and their sessions --requests--> back/: connections to the master
//! worker.rs: a thread, and what its sessions share. ledger/: what is known of a session
//! ```
//!
//! The read endpoint is a second [`Proxy`] ([`start_read_proxy`]), whose only route is the local Redis.
//!
//! Two checks come before every write, both on memory that all threads share. First, the connection
//! must belong to the current generation of routes, and clients must not be held if the data is a
//! request. Second, the control plane must have responded recently, and its lease must not have
//! ended.

mod clients;
pub mod commands;
mod limits;
mod metrics;
pub mod protocol;
mod route;
mod scripts;
mod server;
mod session;
mod socket;
mod splice;
mod sync;
mod upstream;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub use clients::{ClientInfo, ClientLister, ClientListing};
use hive_net::lock;
use limits::UserLimiter;
pub use limits::fit_max_clients;
pub use metrics::{ERROR_CODES, LATENCY_BUCKETS};
pub use protocol::{ClientState, CloseReason};
use route::{Gate, RouteTable};
use server::AcceptorHandle;
pub use sync::MarkerTracker;
use tokio_util::sync::CancellationToken;
pub use upstream::DedicatedReason;
use worker::{ProxyShared, SharedCounters, SingleWriterCounter, WorkerHandle, WorkerJob};

/// Settings of the data plane.
#[derive(Clone, Debug)]
pub struct ProxySettings {
    /// Addresses for clients: usually one, `[::]:6380` (which accepts IPv4 too) or `0.0.0.0:6380`.
    /// With port 0 the system chooses, see [`Proxy::addresses`].
    pub listen: Vec<SocketAddr>,
    /// `--proxy-threads`: worker threads; 0 counts as 1.
    pub threads: usize,
    /// `--hold-timeout`: how long a client waits for a master before it receives an error.
    pub hold_timeout: Duration,
    /// `--max-clients`: maximum number of clients, including held ones and those of the other
    /// endpoint. Further ones receive an error.
    pub max_clients: usize,
    /// `--max-clients-per-user`: maximum number of clients with the same login; 0: no limit. Of the read
    /// endpoint, the limit of the write endpoint counts, for both together.
    pub max_clients_per_user: usize,
    /// `--splice`: whether large values may move through pipes, by `splice(2)`.
    pub splice: bool,
    /// `--pool-mode shared`: whether clients share connections to the master.
    pub shared_pool: bool,
    /// `--move-sessions`: whether sessions continue on another master if possible.
    pub move_sessions: bool,
    /// The zero of the control plane's clock.
    pub origin: Instant,
    /// Whether data is only forwarded until the time given to [`Proxy::refresh_gate`].
    pub needs_refresh: bool,
    /// Whether replies to writes wait for copies until [`Proxy::set_sync_replicas`] says otherwise.
    pub sync_replicas: bool,
    /// `--sync-reads`: everything else that may show data waits with them.
    pub sync_reads: bool,
}

/// Why the data plane did not start. No thread or socket remains.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// Cannot listen on an address: it is in use, does not belong to this machine, or the machine
    /// does not support its family (then try the other one).
    #[error("cannot listen for clients on {addr}: {source} (--proxy-port, --read-port, --bind)")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// A thread or its runtime could not be started.
    #[error("cannot start a proxy thread: {0}")]
    Thread(io::Error),
}

/// Counters of all threads together, since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyCounters {
    /// Clients connected now.
    pub clients: u64,
    /// Of these, clients that wait for a master: new ones, and ones with a request to send.
    pub held: u64,
    /// Of these, clients that have a connection to a master.
    pub attached: u64,
    /// Of these, clients that do not share connections.
    pub dedicated: u64,
    /// Of these, clients that will need another connection: when they send a request, or as soon as there is a master.
    pub unattached: u64,
    /// Of these, clients of the read endpoint, which are served here because there is no local copy
    /// to read from.
    pub redirected_readers: u64,
    /// Accepted connections, including those above the limit.
    pub accepted_total: u64,
    /// Clients that received an error and were closed.
    pub refused_total: u64,
    /// Of these, clients above the limit.
    pub over_limit_total: u64,
    /// Clients that received an error because their user had too many. They are not in `refused_total`.
    pub over_user_limit_total: u64,
    /// Sessions that continued on another master, counted each time.
    pub moved_total: u64,
    /// Sessions that were closed because the master changed and they could not continue.
    pub cut_total: u64,
    /// The same by reason, in the order of [`CloseReason::ALL`].
    pub cut_by_reason: [u64; CloseReason::ALL.len()],
    /// Bytes forwarded from clients to masters.
    pub bytes_up: u64,
    /// Bytes forwarded from masters to clients.
    pub bytes_down: u64,
    /// Bytes in both directions that moved through pipes, by `splice(2)`.
    pub bytes_spliced: u64,
    /// Answered requests.
    pub answered_total: u64,
    /// Errors among the replies, by the first word, in the order of [`ERROR_CODES`].
    pub errors: [u64; ERROR_CODES.len()],
    /// Timed requests: one count for each of [`LATENCY_BUCKETS`], not cumulative, and one for longer ones.
    pub latency_buckets: [u64; LATENCY_BUCKETS.len() + 1],
    /// Sum of the times of these requests, in microseconds.
    pub latency_sum_micros: u64,
}

/// Called once for every id given to [`Proxy::set_route`], from a proxy thread. It must not block.
pub type RouteCallback = Arc<dyn Fn(u64) + Send + Sync>;

/// Starts the data plane. It holds all clients until the first [`Proxy::set_route`].
///
/// `routed` is called with the id of a route as soon as no thread can forward anything by an older
/// route. The order is the one in which they were passed to [`Proxy::set_route`].
///
/// # Errors
///
/// [`ProxyError::Listen`] names the address.
pub fn start(settings: ProxySettings, on_applied: RouteCallback) -> Result<Proxy, ProxyError> {
    start_with_fallback(settings, on_applied, None)
}

/// Starts the data plane of the read endpoint, like [`start`]. It never holds or refuses clients
/// for lack of a master. If its route is not [`hive_election::Route::Forward`], or the Redis there
/// accepts no connections, it hands clients to the proxy `write`.
///
/// # Errors
///
/// As [`start`].
pub fn start_read_proxy(
    settings: ProxySettings,
    on_applied: RouteCallback,
    write_proxy: &Proxy,
) -> Result<Proxy, ProxyError> {
    start_with_fallback(settings, on_applied, Some(write_proxy.shared.clone()))
}

fn start_with_fallback(
    settings: ProxySettings,
    on_applied: RouteCallback,
    fallback: Option<Arc<ProxyShared>>,
) -> Result<Proxy, ProxyError> {
    let listeners = server::bind_listeners(&settings.listen)?;
    let addresses = listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect();
    let (workers, inboxes) = WorkerHandle::create_all(settings.threads.max(1));
    let new_users = || Arc::new(UserLimiter::new(settings.max_clients_per_user));
    let shared = Arc::new(ProxyShared {
        routes: RouteTable::new(workers.len(), settings.sync_replicas, on_applied),
        gate: Gate::new(settings.needs_refresh, settings.origin),
        users: fallback.as_ref().map_or_else(new_users, |it| it.users.clone()),
        settings,
        total_clients: fallback.as_ref().map(|it| it.total_clients.clone()).unwrap_or_default(),
        has_legacy_node: fallback.as_ref().map(|it| it.has_legacy_node.clone()).unwrap_or_default(),
        fallback,
        workers,
        counters: SharedCounters {
            client_limit: AtomicUsize::new(usize::MAX),
            ..SharedCounters::default()
        },
        scripts: Default::default(),
        successors: Default::default(),
        draining: AtomicBool::new(false),
        markers: Arc::default(),
        stop: CancellationToken::new(),
    });
    // From here on an error drops `proxy`, which stops everything that was started.
    let proxy = Proxy { shared, addresses, threads: Mutex::default(), acceptor: Mutex::default() };
    let (listener_set, acceptor) = server::new_listener_set(listeners);
    // The first worker accepts clients, and starts last, when all others are ready.
    let mut listener_set = Some(listener_set);
    for (index, inbox) in inboxes.into_iter().enumerate().rev() {
        let listener_set = if index == 0 { listener_set.take() } else { None };
        let thread = worker::spawn_worker(proxy.shared.clone(), index, inbox, listener_set);
        let thread = thread.map_err(ProxyError::Thread)?;
        lock(&proxy.threads).push(thread);
    }
    *lock(&proxy.acceptor) = Some(acceptor);
    Ok(proxy)
}

/// The running data plane. Dropping it is [`Proxy::shutdown`].
pub struct Proxy {
    shared: Arc<ProxyShared>,
    addresses: Vec<SocketAddr>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    acceptor: Mutex<Option<AcceptorHandle>>,
}

impl Proxy {
    /// The addresses of the listeners, with the ports that the system chose.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Sets the route of all threads. When this call returns, no thread starts to forward data by
    /// an older route. `routed(id)` follows within milliseconds, when all threads have finished
    /// their current writes.
    ///
    /// Sessions stay if the new route leads to the same run of the same master, whether it forwards
    /// or holds. While clients are held, replies pass and requests stay unread. `routed(id)` then
    /// means that no more requests are forwarded, and that all replies have arrived or 50 ms have
    /// passed. A route with a lower epoch than an earlier one is ignored, and confirmed.
    ///
    /// With any other route they lose their master. `keep` says which of them may continue on the
    /// next one (docs/endpoints.md, sessions); its times count from [`ProxySettings::origin`]. The others are closed.
    pub fn set_route(
        &self,
        id: u64,
        route: hive_election::Route,
        policy: hive_election::MovePolicy,
    ) {
        self.shared.routes.set(id, route, policy);
        self.shared.wake_workers();
        if self.shared.stop.is_cancelled() {
            self.shared.routes.acks.ack_all();
        }
    }

    /// The control plane is alive: data is forwarded, in both directions, only before this time of the boot-time clock
    /// (microseconds). Each call replaces the previous one, even if that allowed more time.
    pub fn refresh_gate(&self, until: hive_election::Time) {
        self.shared.gate.refresh(until);
        self.shared.workers.iter().for_each(WorkerHandle::notify_gate_changed);
    }

    /// No data is forwarded in either direction after this time of the boot-time clock
    /// (microseconds), and new clients are held; `None`: no lease. Each call replaces the previous
    /// one. If it allows more time, all sessions continue.
    pub fn set_lease(&self, until: Option<hive_election::Time>) {
        self.shared.gate.set_lease(until);
        self.shared.workers.iter().for_each(WorkerHandle::notify_gate_changed);
    }

    /// Whether replies to writes wait until [`Proxy::confirm_marker`] says that enough copies have these.
    pub fn set_sync_replicas(&self, enabled: bool) {
        self.shared.routes.set_sync_replicas(enabled);
        if !enabled {
            self.confirm_marker(0);
        }
    }

    /// Enough copies have all that came before the marker with this number.
    pub fn confirm_marker(&self, marker: u64) {
        self.shared.markers.confirm(marker);
        self.shared.workers.iter().for_each(WorkerHandle::notify_confirmed);
    }

    /// The numbers of markers, for who sends them.
    pub fn markers(&self) -> Arc<MarkerTracker> {
        self.shared.markers.clone()
    }

    /// Closes every session as soon as it has no open requests. Subscribers and blocked clients
    /// stay. For a node that stops and refuses new clients.
    pub fn drain(&self) {
        if !self.shared.draining.swap(true, Ordering::SeqCst) {
            self.shared.wake_workers();
        }
    }

    /// Sets the possible next masters, with their run ids. If a session runs scripts by their
    /// SHA-1, they are loaded into these servers with the login of that session.
    pub fn set_successors(
        &self,
        successors: Vec<(hive_election::RedisAddr, hive_election::RunId)>,
    ) {
        self.shared.set_successors(successors);
    }

    /// Whether a node of the first release takes part, so that new clients must get the same answers here as there.
    pub fn set_has_legacy_node(&self, has_legacy_node: bool) {
        self.shared.has_legacy_node.store(has_legacy_node, Ordering::Relaxed);
    }

    /// Limits the number of clients in addition to [`ProxySettings::max_clients`]; `None`: no
    /// limit. Connected clients stay.
    pub fn set_client_limit(&self, clients: Option<usize>) {
        self.shared.counters.client_limit.store(clients.unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Closes each redirected reader with a chance of 1 in `one_in`, after its last reply. The
    /// client reconnects to the read endpoint.
    pub fn evict_redirected_readers(&self, one_in: u32) {
        worker::request_reader_eviction(&self.shared.workers, one_in);
    }

    /// The current counters.
    pub fn counters(&self) -> ProxyCounters {
        self.shared.counters()
    }

    /// Lists the clients, also while the proxy is used elsewhere.
    pub fn lister(&self) -> ClientLister {
        ClientLister(self.shared.clone())
    }

    /// Closes the listeners. Connections in their queues are still accepted.
    pub fn stop_accepting(&self) {
        let acceptor = lock(&self.acceptor).take();
        if let Some(acceptor) = acceptor {
            acceptor.stop();
        }
    }

    /// Takes back [`Proxy::drain`] and [`Proxy::stop_accepting`]: sessions stay, and the same addresses accept clients
    /// again.
    ///
    /// # Errors
    ///
    /// [`ProxyError::Listen`] if another program listens there by now.
    pub fn reopen(&self) -> Result<(), ProxyError> {
        if self.shared.draining.swap(false, Ordering::SeqCst) {
            self.shared.wake_workers();
        }
        let mut acceptor = lock(&self.acceptor);
        if acceptor.is_none()
            && let Some(first_worker) = self.shared.workers.first()
        {
            let (listener_set, new_acceptor) =
                server::new_listener_set(server::bind_listeners(&self.addresses)?);
            // This only fails while the worker stops, which closes the listeners.
            let _ = first_worker.inbox.send(WorkerJob::Accept(listener_set));
            *acceptor = Some(new_acceptor);
        }
        Ok(())
    }

    /// Closes all clients and ends all threads. Unconfirmed routes are confirmed.
    pub fn shutdown(&self) {
        self.stop_accepting();
        self.shared.stop.cancel();
        let threads = std::mem::take(&mut *lock(&self.threads));
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!(event = "proxy_panicked", "a proxy thread panicked");
            }
        }
        self.shared.routes.acks.ack_all();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl ProxyShared {
    fn counters(&self) -> ProxyCounters {
        let mut sum = ProxyCounters {
            clients: self.counters.clients.load(Ordering::Relaxed) as u64,
            redirected_readers: self.counters.redirected_readers.load(Ordering::Relaxed) as u64,
            accepted_total: self.counters.accepted.load(Ordering::Relaxed),
            refused_total: self.counters.over_limit.load(Ordering::Relaxed),
            over_limit_total: self.counters.over_limit.load(Ordering::Relaxed),
            ..ProxyCounters::default()
        };
        for worker in &self.workers {
            sum.held += worker.counters.held.get();
            sum.attached += worker.counters.attached.get();
            sum.dedicated += worker.counters.dedicated.get();
            sum.unattached += worker
                .counters
                .dedicated
                .get()
                .saturating_sub(worker.counters.dedicated_attached.get());
            sum.refused_total += worker.counters.refused.get();
            sum.moved_total += worker.counters.moved.get();
            SingleWriterCounter::add_all(&worker.counters.cut, &mut sum.cut_by_reason);
            sum.bytes_up += worker.counters.bytes_up.get();
            sum.bytes_down += worker.counters.bytes_down.get();
            sum.bytes_spliced += worker.counters.bytes_spliced.get();
            sum.over_user_limit_total += worker.counters.over_user_limit.get();
            worker.counters.requests.add_to(&mut sum);
        }
        if !self.settings.shared_pool || self.fallback.is_some() {
            sum.unattached = sum.clients.saturating_sub(sum.attached);
        }
        sum.cut_total = sum.cut_by_reason.iter().sum();
        sum
    }
}
