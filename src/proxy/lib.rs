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
mod settings;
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

use clients::ListRequest;
pub use clients::{ClientInfo, ClientListing, ClientState, DedicatedReason};
use hive_net::lock;
use limits::UserLimiter;
pub use limits::fit_max_clients;
pub use metrics::{ERROR_CODES, LATENCY_BUCKETS, ProxyCounters};
pub use protocol::CloseReason;
pub use route::RouteCallback;
use route::{Gate, RouteTable};
use server::spawn_worker;
pub use settings::ProxySettings;
use socket::{AcceptorHandle, ListenerSet};
pub use sync::MarkerTracker;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use worker::{ProxyShared, SharedCounters, WorkerHandle, WorkerJob};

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
    let listeners = bind_listeners(&settings.listen)?;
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
    let (listener_set, acceptor) = ListenerSet::new(listeners);
    // The first worker accepts clients, and starts last, when all others are ready.
    let mut listener_set = Some(listener_set);
    for (index, inbox) in inboxes.into_iter().enumerate().rev() {
        let listener_set = if index == 0 { listener_set.take() } else { None };
        let thread = spawn_worker(proxy.shared.clone(), index, inbox, listener_set);
        let thread = thread.map_err(ProxyError::Thread)?;
        lock(&proxy.threads).push(thread);
    }
    *lock(&proxy.acceptor) = Some(acceptor);
    Ok(proxy)
}

/// Opens all listeners, or none.
///
/// # Errors
///
/// [`ProxyError::Listen`] with the first address that failed.
fn bind_listeners(addresses: &[SocketAddr]) -> Result<Vec<std::net::TcpListener>, ProxyError> {
    // IPv6 sockets also accept IPv4, unless IPv4 has its own listener.
    let only_v6 = addresses.iter().any(SocketAddr::is_ipv4);
    let bind =
        |&addr| socket::listen(addr, only_v6).map_err(|source| ProxyError::Listen { addr, source });
    addresses.iter().map(bind).collect()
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
        for handle in &self.shared.workers {
            handle.evict_one_in.store(one_in.max(1), Ordering::SeqCst);
            handle.wake.notify_one();
        }
    }

    /// The current counters.
    pub fn counters(&self) -> ProxyCounters {
        self.shared.sum_counters()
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
            let (listener_set, new_acceptor) = ListenerSet::new(bind_listeners(&self.addresses)?);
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

/// Lists the clients of a proxy.
#[derive(Clone)]
pub struct ClientLister(Arc<ProxyShared>);

impl ClientLister {
    /// The current counters.
    pub fn counters(&self) -> ProxyCounters {
        self.0.sum_counters()
    }

    /// The first `limit` clients by address, and the numbers of all. Sessions that are being opened or closed
    /// may be missing in the list. This takes as long as the workers need to give every session a turn.
    pub async fn list(&self, limit: usize) -> ClientListing {
        let request_list = |handle: &WorkerHandle| {
            let (reply_to, receiver) = oneshot::channel();
            handle
                .inbox
                .send(WorkerJob::ListClients(ListRequest { limit, reply_to }))
                .ok()
                .map(|()| receiver)
        };
        let receivers: Vec<_> = self.0.workers.iter().filter_map(request_list).collect();
        let mut merged = ClientListing::default();
        for receiver in receivers {
            // A worker that stops has no clients.
            merged.merge(receiver.await.unwrap_or_default());
        }
        merged.sort_and_truncate(limit);
        merged.total = self.0.counters.clients.load(Ordering::Relaxed) as u64;
        merged
    }
}
