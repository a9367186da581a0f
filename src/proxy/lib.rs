//! The data plane: accepts clients and forwards their requests to the current master.
//!
//! It runs on threads of its own, the workers, each with a single-threaded runtime. The control
//! plane steers them through [`Proxy`] and never sees the data of clients. The read endpoint is a
//! second [`Proxy`] ([`start_read_proxy`]), whose only route is the local Redis.
//!
//! # The path of a GET
//!
//! 1. `server.rs` accepts the client and picks the least loaded worker.
//! 2. `worker.rs` counts the client. It has the buffers and timers that the sessions of a thread
//!    share.
//! 3. `session/mod.rs` (`serve_client`) holds the client until there is a master.
//! 4. `route.rs` says which master that is, and whether data may be forwarded now.
//! 5. The session gets its connection, and reads the request:
//!    - By default (`--pool-mode session`) each client has its own connection to the master.
//!      `upstream/mod.rs` opens it, and `session/dedicated.rs` reads the request.
//!    - Only with `--pool-mode shared`: `session/pooled.rs` reads the request, and
//!      `upstream/pool.rs` puts it into a batch with the requests of other clients.
//! 6. `session/forwarding_checks.rs` checks the route again, and passes the bytes to the session
//!    state.
//! 7. `protocol/mod.rs` (`inspect_requests`) counts the request as outstanding. It finds its end
//!    with `resp/scanner.rs`, and learns from `commands.rs` that a GET leaves no state behind.
//! 8. `socket.rs` sends the request, and `metrics.rs` counts its bytes.
//! 9. The reply returns through steps 5 to 8, with `inspect_replies` in step 7.
//!
//! A SET takes the same path. With `--sync-replicas` its reply waits in step 6 (`poll_confirmed`)
//! until `sync_replicas.rs` reports that enough replicas have the write.
//!
//! When the master changes, `session/master_change.rs` decides in both pool modes whether a session
//! continues on the next master.
//!
//! # Fencing
//!
//! Two checks come before every write to a socket, and both read memory that all threads share. The
//! first checks the route: the connection must lead to the current master, and no request is sent
//! while clients are held. The second checks the *gate*, which is open only while the control plane
//! has responded recently and its lease has not ended.
//!
//! # Layers
//!
//! Each module in this list uses only the modules after it: `server`, `session`, `upstream`,
//! `worker`, and then the modules without tasks. Only `upstream` opens connections to a Redis.

mod clients;
pub mod commands;
mod limits;
mod metrics;
pub mod protocol;
mod route;
mod script_cache;
mod server;
mod session;
mod settings;
mod socket;
mod splice;
mod stalls;
mod sync_replicas;
mod upstream;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use clients::ListRequest;
pub use clients::{ClientInfo, ClientListing, ClientState, DedicatedReason};
use hive_election_api::{MovePolicy, RedisAddr, Route, RunId, Time};
use hive_net::lock;
use limits::UserLimiter;
pub use limits::fit_max_clients;
pub use metrics::{ERROR_CODES, LATENCY_BUCKETS, ProxyCounters};
pub use protocol::CloseReason;
use route::Gate;
pub use route::{RouteCallback, RouteTable};
use server::spawn_worker;
pub use settings::{ProxySettings, ProxyTimers};
use socket::{AcceptorHandle, ListenerSet};
pub use sync_replicas::{MarkerAppender, MarkerSchedule, MarkerTracker, MarkerWait};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use worker::{ProxyShared, SharedCounters, WorkerHandle, WorkerJob};

/// Why the data plane did not start. No thread or socket remains.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// The address is in use, does not belong to this machine, or is of a family that the machine
    /// does not support (then the caller tries the other family).
    #[error("cannot listen for clients on {addr}: {source} (--proxy-port, --read-port, --bind)")]
    Listen { addr: SocketAddr, source: io::Error },
    /// A thread or its runtime could not be started.
    #[error("cannot start a proxy thread: {0}")]
    Thread(io::Error),
}

/// Starts the data plane. It holds all clients until the first [`Proxy::set_route`].
///
/// `on_applied` is called with the id of each route, in their order, as soon as no thread can
/// forward anything by an older route.
///
/// # Errors
///
/// [`ProxyError::Listen`] names the address that cannot be used.
pub fn start(settings: ProxySettings, on_applied: RouteCallback) -> Result<Proxy, ProxyError> {
    start_with_fallback(settings, on_applied, None)
}

/// Starts the data plane of the read endpoint, like [`start`]. It never holds or refuses clients
/// for lack of a master. If its route is not `Route::Forward`, or the Redis there accepts no
/// connections, it hands its clients to `write_proxy`, where they are called redirected readers.
///
/// # Errors
///
/// [`ProxyError::Listen`] names the address that cannot be used.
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
        stalled_bytes: fallback.as_ref().map(|it| it.stalled_bytes.clone()).unwrap_or_default(),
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

/// Opens a listener for every address, or fails with the first address that cannot be used.
fn bind_listeners(addresses: &[SocketAddr]) -> Result<Vec<std::net::TcpListener>, ProxyError> {
    // IPv6 sockets also accept IPv4, unless IPv4 has its own listener.
    let only_v6 = addresses.iter().any(SocketAddr::is_ipv4);
    let bind =
        |&addr| socket::listen(addr, only_v6).map_err(|source| ProxyError::Listen { addr, source });
    addresses.iter().map(bind).collect()
}

/// The running data plane. Dropping it calls [`Proxy::shutdown`].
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
    /// an older route. `on_applied(id)` follows within milliseconds, when all threads have finished
    /// their current writes. A route with a lower epoch than an earlier one is ignored, but its id
    /// is still reported.
    ///
    /// If the route leads to the same Redis process as before, all sessions keep their connections.
    /// If the route holds clients for a switchover, replies are forwarded and requests stay unread.
    /// `on_applied(id)` then also means that all replies have arrived, or that 50 ms have passed.
    ///
    /// With any other route the sessions lose their master. `policy` says which of them may
    /// continue on the next master (docs/reference/sessions.md), and the others are closed. Its
    /// times count from [`ProxySettings::origin`].
    pub fn set_route(&self, id: u64, route: Route, policy: MovePolicy) {
        self.shared.routes.set(id, route, policy);
        self.shared.wake_workers();
        if self.shared.stop.is_cancelled() {
            self.shared.routes.acks.ack_all();
        }
    }

    /// Shows that the control plane is alive. Data is forwarded only before `until`, in
    /// microseconds of the boot-time clock. Each call replaces the previous one, even if that one
    /// allowed more time.
    pub fn refresh_gate(&self, until: Time) {
        self.shared.gate.refresh(until);
        self.shared.workers.iter().for_each(|handle| handle.gate_changed.notify());
    }

    /// Stops all forwarding at `until`, in microseconds of the boot-time clock, and holds new
    /// clients from then on. `None` means no lease. Each call replaces the previous one, and a
    /// later time lets the stopped sessions continue.
    pub fn set_lease(&self, until: Option<Time>) {
        self.shared.gate.set_lease(until);
        self.shared.workers.iter().for_each(|handle| handle.gate_changed.notify());
    }

    /// Sets whether replies to writes wait for [`Proxy::confirm_marker`] (`--sync-replicas`).
    pub fn set_sync_replicas(&self, enabled: bool) {
        if self.shared.routes.stamp().syncs_replicas() == enabled {
            return;
        }
        self.shared.routes.set_sync_replicas(enabled);
        if !enabled {
            self.confirm_marker(0);
        }
    }

    /// Releases the replies that wait for this marker or an earlier one, because enough replicas
    /// have received it.
    pub fn confirm_marker(&self, marker: u64) {
        self.shared.markers.confirm(marker);
        self.shared.workers.iter().for_each(|handle| handle.marker_confirmed.notify());
    }

    /// The marker numbers, for the task that sends markers to the master.
    pub fn markers(&self) -> Arc<MarkerTracker> {
        self.shared.markers.clone()
    }

    /// Closes every session as soon as it has no outstanding requests, because this node stops.
    /// Subscribers and blocked clients stay connected.
    pub fn drain(&self) {
        if !self.shared.draining.swap(true, Ordering::SeqCst) {
            self.shared.wake_workers();
        }
    }

    /// Sets the replicas that may become the next master. The scripts that sessions run by their
    /// SHA-1 are loaded into these replicas in advance.
    pub fn set_successors(&self, successors: Vec<(RedisAddr, RunId)>) {
        let mut current = lock(&self.shared.successors);
        if self.shared.settings.move_sessions && **current != successors {
            *current = Arc::new(successors);
            drop(current);
            self.shared.wake_workers();
        }
    }

    /// Sets whether a node of the hive runs the first release of redis-hive. Such a node refuses
    /// `CLIENT MAINT_NOTIFICATIONS`. This proxy must then refuse it too, because some clients fail
    /// if one node accepts the command and another refuses it.
    pub fn set_has_legacy_node(&self, has_legacy_node: bool) {
        self.shared.has_legacy_node.store(has_legacy_node, Ordering::Relaxed);
    }

    /// Limits the number of clients in addition to [`ProxySettings::max_clients`]; `None`: no
    /// limit. Only new clients are refused, and no connected client is closed.
    pub fn set_client_limit(&self, clients: Option<usize>) {
        self.shared.counters.client_limit.store(clients.unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Closes some of the clients that the read endpoint has handed to this proxy: each with a
    /// chance of 1 in `one_in`, after its last reply. The client then reconnects to the read
    /// endpoint, and reads from the local Redis again.
    pub fn evict_redirected_readers(&self, one_in: u32) {
        for handle in &self.shared.workers {
            handle.evict_one_in.store(one_in.max(1), Ordering::SeqCst);
            handle.wake.notify_one();
        }
    }

    pub fn counters(&self) -> ProxyCounters {
        self.shared.sum_counters()
    }

    /// A handle with which other tasks can list the clients.
    pub fn lister(&self) -> ClientLister {
        ClientLister(self.shared.clone())
    }

    /// Closes the listeners, after accepting the connections that already wait in their queues.
    pub fn stop_accepting(&self) {
        let acceptor = lock(&self.acceptor).take();
        if let Some(acceptor) = acceptor {
            acceptor.stop();
        }
    }

    /// Undoes [`Proxy::drain`] and [`Proxy::stop_accepting`]: idle sessions are no longer closed,
    /// and the same addresses accept clients again.
    ///
    /// # Errors
    ///
    /// [`ProxyError::Listen`] if another program has taken an address in the meantime.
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

    /// Closes all clients and ends all threads. Routes that are still pending are reported as
    /// applied.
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

/// Reads the clients and counters of a proxy from any thread.
#[derive(Clone)]
pub struct ClientLister(Arc<ProxyShared>);

impl ClientLister {
    pub fn counters(&self) -> ProxyCounters {
        self.0.sum_counters()
    }

    /// The first `limit` clients by address, with counts of all clients. Sessions that are being
    /// opened or closed may be missing. This takes as long as the workers need to poll every
    /// session once.
    pub async fn list(&self, limit: usize) -> ClientListing {
        let request_list = |handle: &WorkerHandle| {
            let (reply_to, receiver) = oneshot::channel();
            handle.inbox.send(WorkerJob::ListClients(ListRequest { limit, reply_to })).ok()?;
            Some(receiver)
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
