//! Accepts clients and hands each to the least loaded worker.
//!
//! One worker accepts for all, in addition to its sessions: a client that stays with it wakes no
//! other thread. With a listener for each worker (`SO_REUSEPORT`), long-lived connections would
//! spread by chance, and closing a listener would drop the connections in its queue.
//! benches/README.md has the measurements.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use hive_net::Listener;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::session::ClientIntake;
use crate::worker::{ProxyShared, WorkerHandle, WorkerJob};
use crate::{ProxyError, socket};

/// Maximum number of clients above the limit that receive an error at the same time. Further ones
/// are closed without one.
const MAX_CONCURRENT_REJECTS: usize = 256;
/// Maximum number of connections that are still accepted from the queue of a listener that is being
/// closed.
const MAX_ACCEPTS_ON_CLOSE: usize = 4096;

/// Opens all listeners, or none.
///
/// # Errors
///
/// [`ProxyError::Listen`] with the first address that failed.
pub(crate) fn bind_listeners(
    addresses: &[SocketAddr],
) -> Result<Vec<std::net::TcpListener>, ProxyError> {
    // IPv6 sockets also accept IPv4, unless IPv4 has its own listener.
    let only_v6 = addresses.iter().any(SocketAddr::is_ipv4);
    let bind =
        |&addr| socket::listen(addr, only_v6).map_err(|source| ProxyError::Listen { addr, source });
    addresses.iter().map(bind).collect()
}

/// The listeners: those of the system, and later those in the runtime of the accepting worker.
pub(crate) struct ListenerSet<L = std::net::TcpListener> {
    listeners: Vec<L>,
    stop: CancellationToken,
    /// Nothing is sent on this channel: it closes when the last listener is dropped.
    closed: std::sync::mpsc::Sender<()>,
}

/// Stops the accepting.
pub(crate) struct AcceptorHandle {
    stop: CancellationToken,
    closed: std::sync::mpsc::Receiver<()>,
}

/// Creates the two halves: the listeners for the worker, and the handle that stops them.
pub(crate) fn new_listener_set(
    listeners: Vec<std::net::TcpListener>,
) -> (ListenerSet, AcceptorHandle) {
    let stop = CancellationToken::new();
    let (closed, all_closed) = std::sync::mpsc::channel();
    (
        ListenerSet { listeners, stop: stop.clone(), closed },
        AcceptorHandle { stop, closed: all_closed },
    )
}

impl AcceptorHandle {
    /// Closes the listeners, and waits until they are closed.
    pub(crate) fn stop(self) {
        self.stop.cancel();
        // An error means that all senders are dropped.
        while self.closed.recv().is_ok() {}
    }
}

impl ListenerSet {
    /// Registers the listeners in the current runtime.
    ///
    /// # Errors
    ///
    /// An error of the system.
    pub(crate) fn register(self) -> io::Result<ListenerSet<Listener>> {
        let listeners = self.listeners.into_iter().map(|it| Listener::new(it, "proxy"));
        let listeners = listeners.collect::<io::Result<_>>()?;
        Ok(ListenerSet { listeners, stop: self.stop, closed: self.closed })
    }
}

impl ListenerSet<Listener> {
    /// Accepts clients from now on. `door` belongs to the worker of this thread.
    pub(crate) fn start_accepting(self, intake: &Rc<ClientIntake>) {
        for listener in self.listeners {
            let (intake, stop, closed) = (intake.clone(), self.stop.clone(), self.closed.clone());
            tokio::task::spawn_local(async move {
                accept_loop(listener, &intake, &stop).await;
                drop(closed);
            });
        }
    }
}

async fn accept_loop(mut listener: Listener, intake: &Rc<ClientIntake>, stop: &CancellationToken) {
    while let Some((client, _)) = stop.run_until_cancelled(listener.accept()).await {
        intake.handle_accepted(client);
    }
    let Ok(listener) = listener.into_std() else { return };
    for _ in 0..MAX_ACCEPTS_ON_CLOSE {
        match listener.accept() {
            Ok((client, _)) if client.set_nonblocking(true).is_ok() => {
                if let Ok(client) = TcpStream::from_std(client) {
                    intake.handle_accepted(client);
                }
            }
            Ok(_) => {}
            Err(_) => return,
        }
    }
}

/// Gives a client to the least loaded worker, or sends an error if there are too many.
pub(crate) fn assign_client(client: std::net::TcpStream, shared: &ProxyShared, redirected: bool) {
    let Some(handle) = least_loaded_worker(shared) else { return };
    if try_reserve_slot(shared, handle, redirected) {
        // This only fails while the worker stops, which closes the socket.
        let _ = handle.inbox.send(WorkerJob::Serve { client, redirected });
    } else {
        reject_client(client, shared, handle);
    }
}

/// The worker with the fewest clients.
pub(crate) fn least_loaded_worker(shared: &ProxyShared) -> Option<&WorkerHandle> {
    shared.workers.iter().min_by_key(|handle| handle.clients.load(Ordering::Relaxed))
}

/// Counts a client in at this worker; false if there are too many.
pub(crate) fn try_reserve_slot(
    shared: &ProxyShared,
    handle: &WorkerHandle,
    redirected: bool,
) -> bool {
    let counters = &shared.counters;
    let proxy_clients = counters.clients.fetch_add(1, Ordering::Relaxed);
    let total_clients = shared.total_clients.fetch_add(1, Ordering::Relaxed);
    if proxy_clients < counters.client_limit.load(Ordering::Relaxed)
        && total_clients < shared.settings.max_clients
    {
        handle.clients.fetch_add(1, Ordering::Relaxed);
        counters.redirected_readers.fetch_add(usize::from(redirected), Ordering::Relaxed);
        return true;
    }
    shared.total_clients.fetch_sub(1, Ordering::Relaxed);
    counters.clients.fetch_sub(1, Ordering::Relaxed);
    counters.over_limit.fetch_add(1, Ordering::Relaxed);
    false
}

/// Sends an error to a client above the limit, unless too many of them are being served already.
pub(crate) fn reject_client(
    client: std::net::TcpStream,
    shared: &ProxyShared,
    handle: &WorkerHandle,
) {
    let rejecting = &shared.counters.rejecting;
    if rejecting.fetch_add(1, Ordering::Relaxed) < MAX_CONCURRENT_REJECTS {
        let _ = handle.inbox.send(WorkerJob::Reject(client));
    } else {
        rejecting.fetch_sub(1, Ordering::Relaxed);
    }
}
