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
//! The read endpoint is a second [`Proxy`] ([`start_reads`]), whose only route is the local Redis.
//!
//! Two checks come before every write, both on memory that all threads share. First, the connection
//! must belong to the current generation of routes, and clients must not be held if the data is a
//! request. Second, the control plane must have responded recently, and its lease must not have
//! ended.

mod back;
mod clients;
pub mod commands;
mod copies;
mod descriptors;
mod desk;
mod front;
mod gate;
pub mod ledger;
mod requests;
mod route;
mod socket;
mod users;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub use back::Own;
pub use clients::{Client, ClientState, Lister, Listing};
pub use copies::Copies;
pub use descriptors::fitting_clients;
use desk::{CommonTally, Count, Desk, Job, Shared};
use front::accept::Acceptor;
use front::{accept, visit};
use gate::Gate;
use hive_net::lock;
pub use ledger::Why;
pub use requests::{ERRORS, TIMES};
use route::Routes;
use tokio_util::sync::CancellationToken;
use users::Users;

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
    pub share: bool,
    /// `--move-sessions`: whether sessions continue on another master if possible.
    pub move_sessions: bool,
    /// The zero of the control plane's clock.
    pub origin: Instant,
    /// Whether data is only forwarded until the time given to [`Proxy::touch`].
    pub freshness: bool,
    /// Whether replies to writes wait for copies until [`Proxy::await_copies`] says otherwise.
    pub sync: bool,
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
pub struct Counters {
    /// Clients connected now.
    pub clients: u64,
    /// Of these, clients that wait for a master: new ones, and ones with a request to send.
    pub held: u64,
    /// Of these, clients that have a connection to a master.
    pub attached: u64,
    /// Of these, clients that do not share connections.
    pub own: u64,
    /// Of these, clients that will need another connection: when they send a request, or as soon as there is a master.
    pub unattached: u64,
    /// Of these, clients of the read endpoint, which are served here because there is no local copy
    /// to read from.
    pub visitors: u64,
    /// Accepted connections, including those above the limit.
    pub accepted_total: u64,
    /// Clients that received an error and were closed.
    pub refused_total: u64,
    /// Of these, clients above the limit.
    pub over_limit_total: u64,
    /// Clients that received an error because their user had too many. They are not in `refused_total`.
    pub crowded_total: u64,
    /// Sessions that continued on another master, counted each time.
    pub moved_total: u64,
    /// Sessions that were closed because the master changed and they could not continue.
    pub cut_total: u64,
    /// The same by reason, in the order of [`Why::ALL`].
    pub cut: [u64; Why::ALL.len()],
    /// Bytes forwarded from clients to masters.
    pub bytes_up: u64,
    /// Bytes forwarded from masters to clients.
    pub bytes_down: u64,
    /// Bytes in both directions that moved through pipes, by `splice(2)`.
    pub bytes_spliced: u64,
    /// Answered requests.
    pub answered_total: u64,
    /// Errors among the replies, by the first word, in the order of [`ERRORS`].
    pub errors: [u64; ERRORS.len()],
    /// Timed requests: one count for each of [`TIMES`], not cumulative, and one for longer ones.
    pub times: [u64; TIMES.len() + 1],
    /// Sum of the times of these requests, in microseconds.
    pub time_micros: u64,
}

/// Called once for every id given to [`Proxy::route`], from a proxy thread. It must not block.
pub type Routed = Arc<dyn Fn(u64) + Send + Sync>;

/// Starts the data plane. It holds all clients until the first [`Proxy::route`].
///
/// `routed` is called with the id of a route as soon as no thread can forward anything by an older
/// route. The order is the one in which they were passed to [`Proxy::route`].
///
/// # Errors
///
/// [`ProxyError::Listen`] names the address.
pub fn start(settings: ProxySettings, routed: Routed) -> Result<Proxy, ProxyError> {
    start_with(settings, routed, None)
}

/// Starts the data plane of the read endpoint, like [`start`]. It never holds or refuses clients
/// for lack of a master. If its route is not [`hive_election::Route::Forward`], or the Redis there
/// accepts no connections, it hands clients to the proxy `write`.
///
/// # Errors
///
/// As [`start`].
pub fn start_reads(
    settings: ProxySettings,
    routed: Routed,
    write: &Proxy,
) -> Result<Proxy, ProxyError> {
    start_with(settings, routed, Some(write.shared.clone()))
}

fn start_with(
    settings: ProxySettings,
    routed: Routed,
    elsewhere: Option<Arc<Shared>>,
) -> Result<Proxy, ProxyError> {
    let listeners = accept::listen(&settings.listen)?;
    let addresses = listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect();
    let (desks, inboxes) = Desk::rows(settings.threads.max(1));
    let users = || Arc::new(Users::new(settings.max_clients_per_user));
    let shared = Arc::new(Shared {
        routes: Routes::new(desks.len(), settings.sync, routed),
        gate: Gate::new(settings.freshness, settings.origin),
        users: elsewhere.as_ref().map_or_else(users, |it| it.users.clone()),
        settings,
        seats: elsewhere.as_ref().map(|it| it.seats.clone()).unwrap_or_default(),
        mixed: elsewhere.as_ref().map(|it| it.mixed.clone()).unwrap_or_default(),
        elsewhere,
        desks,
        tally: CommonTally { limit: AtomicUsize::new(usize::MAX), ..CommonTally::default() },
        scripts: Default::default(),
        successors: Default::default(),
        draining: AtomicBool::new(false),
        copies: Arc::default(),
        stop: CancellationToken::new(),
    });
    // From here on an error drops `proxy`, which stops everything that was started.
    let proxy = Proxy { shared, addresses, threads: Mutex::default(), acceptor: Mutex::default() };
    let (entry, acceptor) = accept::entry(listeners);
    // The first worker accepts clients, and starts last, when all others are ready.
    let mut entry = Some(entry);
    for (index, inbox) in inboxes.into_iter().enumerate().rev() {
        let entry = if index == 0 { entry.take() } else { None };
        let thread = worker::spawn(proxy.shared.clone(), index, inbox, entry);
        let thread = thread.map_err(ProxyError::Thread)?;
        lock(&proxy.threads).push(thread);
    }
    *lock(&proxy.acceptor) = Some(acceptor);
    Ok(proxy)
}

/// The running data plane. Dropping it is [`Proxy::shutdown`].
pub struct Proxy {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    acceptor: Mutex<Option<Acceptor>>,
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
    pub fn route(&self, id: u64, route: hive_election::Route, keep: hive_election::Keep) {
        self.shared.routes.set(id, route, keep);
        self.shared.ring();
        if self.shared.stop.is_cancelled() {
            self.shared.routes.confirms.confirm_all();
        }
    }

    /// The control plane is alive: data is forwarded, in both directions, only before this time of the boot-time clock
    /// (microseconds). Each call replaces the previous one, even if that allowed more time.
    pub fn touch(&self, until: hive_election::Time) {
        self.shared.gate.touch(until);
        self.shared.desks.iter().for_each(Desk::touched);
    }

    /// No data is forwarded in either direction after this time of the boot-time clock
    /// (microseconds), and new clients are held; `None`: no lease. Each call replaces the previous
    /// one. If it allows more time, all sessions continue.
    pub fn lease(&self, until: Option<hive_election::Time>) {
        self.shared.gate.lease(until);
        self.shared.desks.iter().for_each(Desk::touched);
    }

    /// Whether replies to writes wait until [`Proxy::confirmed`] says that enough copies have these.
    pub fn await_copies(&self, awaits: bool) {
        self.shared.routes.await_copies(awaits);
        if !awaits {
            self.confirmed(0);
        }
    }

    /// Enough copies have all that came before the marker with this number.
    pub fn confirmed(&self, number: u64) {
        self.shared.copies.confirm(number);
        self.shared.desks.iter().for_each(Desk::confirmed);
    }

    /// The numbers of markers, for who sends them.
    pub fn copies(&self) -> Arc<Copies> {
        self.shared.copies.clone()
    }

    /// Closes every session as soon as it has no open requests. Subscribers and blocked clients
    /// stay. For a node that stops and refuses new clients.
    pub fn drain(&self) {
        if !self.shared.draining.swap(true, Ordering::SeqCst) {
            self.shared.ring();
        }
    }

    /// Sets the possible next masters, with their run ids. If a session runs scripts by their
    /// SHA-1, they are loaded into these servers with the login of that session.
    pub fn successors(&self, successors: Vec<(hive_election::RedisAddr, hive_election::RunId)>) {
        self.shared.set_successors(successors);
    }

    /// Whether a node of the first release takes part, so that new clients must get the same answers here as there.
    pub fn mixed(&self, mixed: bool) {
        self.shared.mixed.store(mixed, Ordering::Relaxed);
    }

    /// Limits the number of clients in addition to [`ProxySettings::max_clients`]; `None`: no
    /// limit. Connected clients stay.
    pub fn limit(&self, clients: Option<usize>) {
        self.shared.tally.limit.store(clients.unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Closes each redirected reader with a chance of 1 in `one_in`, after its last reply. The
    /// client reconnects to the read endpoint.
    pub fn send_home(&self, one_in: u32) {
        visit::send_home(&self.shared.desks, one_in);
    }

    /// The current counters.
    pub fn counters(&self) -> Counters {
        self.shared.counters()
    }

    /// Lists the clients, also while the proxy is used elsewhere.
    pub fn lister(&self) -> Lister {
        Lister(self.shared.clone())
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
            self.shared.ring();
        }
        let mut acceptor = lock(&self.acceptor);
        if acceptor.is_none()
            && let Some(first) = self.shared.desks.first()
        {
            let (entry, handle) = accept::entry(accept::listen(&self.addresses)?);
            // This only fails while the worker stops, which closes the listeners.
            let _ = first.inbox.send(Job::Accept(entry));
            *acceptor = Some(handle);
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
        self.shared.routes.confirms.confirm_all();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl Shared {
    fn counters(&self) -> Counters {
        let mut sum = Counters {
            clients: self.tally.clients.load(Ordering::Relaxed) as u64,
            visitors: self.tally.visitors.load(Ordering::Relaxed) as u64,
            accepted_total: self.tally.accepted.load(Ordering::Relaxed),
            refused_total: self.tally.refused.load(Ordering::Relaxed),
            over_limit_total: self.tally.refused.load(Ordering::Relaxed),
            ..Counters::default()
        };
        for desk in &self.desks {
            sum.held += desk.tally.held.get();
            sum.attached += desk.tally.attached.get();
            sum.own += desk.tally.own.get();
            sum.unattached += desk.tally.own.get().saturating_sub(desk.tally.linked.get());
            sum.refused_total += desk.tally.refused.get();
            sum.moved_total += desk.tally.moved.get();
            Count::add_all(&desk.tally.cut, &mut sum.cut);
            sum.bytes_up += desk.tally.up.get();
            sum.bytes_down += desk.tally.down.get();
            sum.bytes_spliced += desk.tally.spliced.get();
            sum.crowded_total += desk.tally.crowded.get();
            desk.tally.requests.add_to(&mut sum);
        }
        if !self.settings.share || self.elsewhere.is_some() {
            sum.unattached = sum.clients.saturating_sub(sum.attached);
        }
        sum.cut_total = sum.cut.iter().sum();
        sum
    }
}
