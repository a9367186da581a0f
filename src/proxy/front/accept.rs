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
use std::sync::mpsc;

use hive_net::Listener;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::desk::{Desk, Job, Shared};
use crate::worker::Door;
use crate::{ProxyError, socket};

/// Maximum number of clients above the limit that receive an error at the same time. Further ones
/// are closed without one.
const MAX_TURNED_AWAY: usize = 256;
/// Maximum number of connections that are still accepted from the queue of a listener that is being
/// closed.
const LAST_CALL: usize = 4096;

/// Opens all listeners, or none.
///
/// # Errors
///
/// [`ProxyError::Listen`] with the first address that failed.
pub(crate) fn listen(addresses: &[SocketAddr]) -> Result<Vec<std::net::TcpListener>, ProxyError> {
    // IPv6 sockets also accept IPv4, unless IPv4 has its own listener.
    let only_v6 = addresses.iter().any(SocketAddr::is_ipv4);
    let open =
        |&addr| socket::listen(addr, only_v6).map_err(|source| ProxyError::Listen { addr, source });
    addresses.iter().map(open).collect()
}

/// The listeners: those of the system, and later those in the runtime of the accepting worker.
pub(crate) struct Entry<L = std::net::TcpListener> {
    listeners: Vec<L>,
    stop: CancellationToken,
    /// Nothing is sent on this channel: it closes when the last listener is dropped.
    closed: mpsc::Sender<()>,
}

/// Stops the accepting.
pub(crate) struct Acceptor {
    stop: CancellationToken,
    closed: mpsc::Receiver<()>,
}

/// Creates the two halves: the listeners for the worker, and the handle that stops them.
pub(crate) fn entry(listeners: Vec<std::net::TcpListener>) -> (Entry, Acceptor) {
    let stop = CancellationToken::new();
    let (closed, all_closed) = mpsc::channel();
    (Entry { listeners, stop: stop.clone(), closed }, Acceptor { stop, closed: all_closed })
}

impl Acceptor {
    /// Closes the listeners, and waits until they are closed.
    pub(crate) fn stop(self) {
        self.stop.cancel();
        // An error means that all senders are dropped.
        while self.closed.recv().is_ok() {}
    }
}

impl Entry {
    /// Registers the listeners in the current runtime.
    ///
    /// # Errors
    ///
    /// An error of the system.
    pub(crate) fn watched(self) -> io::Result<Entry<Listener>> {
        let listeners = self.listeners.into_iter().map(|it| Listener::new(it, "proxy"));
        let listeners = listeners.collect::<io::Result<_>>()?;
        Ok(Entry { listeners, stop: self.stop, closed: self.closed })
    }
}

impl Entry<Listener> {
    /// Accepts clients from now on. `door` belongs to the worker of this thread.
    pub(crate) fn open(self, door: &Rc<Door>) {
        for listener in self.listeners {
            let (door, stop, closed) = (door.clone(), self.stop.clone(), self.closed.clone());
            tokio::task::spawn_local(async move {
                accept(listener, &door, &stop).await;
                drop(closed);
            });
        }
    }
}

async fn accept(mut listener: Listener, door: &Rc<Door>, stop: &CancellationToken) {
    while let Some((client, _)) = stop.run_until_cancelled(listener.accept()).await {
        door.receive(client);
    }
    let Ok(listener) = listener.into_std() else { return };
    for _ in 0..LAST_CALL {
        match listener.accept() {
            Ok((client, _)) if client.set_nonblocking(true).is_ok() => {
                if let Ok(client) = TcpStream::from_std(client) {
                    door.receive(client);
                }
            }
            Ok(_) => {}
            Err(_) => return,
        }
    }
}

/// Gives a client to the least loaded worker, or sends an error if there are too many.
pub(crate) fn place(client: std::net::TcpStream, shared: &Shared, visitor: bool) {
    let Some(desk) = least_loaded(shared) else { return };
    if seat(shared, desk, visitor) {
        // This only fails while the worker stops, which closes the socket.
        let _ = desk.inbox.send(Job::Serve { client, visitor });
    } else {
        turn_away(client, shared, desk);
    }
}

/// The worker with the fewest clients.
pub(crate) fn least_loaded(shared: &Shared) -> Option<&Desk> {
    shared.desks.iter().min_by_key(|desk| desk.load.load(Ordering::Relaxed))
}

/// Counts a client in at this worker; false if there are too many.
pub(crate) fn seat(shared: &Shared, desk: &Desk, visitor: bool) -> bool {
    let tally = &shared.tally;
    let here = tally.clients.fetch_add(1, Ordering::Relaxed);
    let seats = shared.seats.fetch_add(1, Ordering::Relaxed);
    if here < tally.limit.load(Ordering::Relaxed) && seats < shared.settings.max_clients {
        desk.load.fetch_add(1, Ordering::Relaxed);
        tally.visitors.fetch_add(usize::from(visitor), Ordering::Relaxed);
        return true;
    }
    shared.seats.fetch_sub(1, Ordering::Relaxed);
    tally.clients.fetch_sub(1, Ordering::Relaxed);
    tally.refused.fetch_add(1, Ordering::Relaxed);
    false
}

/// Sends an error to a client above the limit, unless too many of them are being served already.
pub(crate) fn turn_away(client: std::net::TcpStream, shared: &Shared, desk: &Desk) {
    let told = &shared.tally.turned_away;
    if told.fetch_add(1, Ordering::Relaxed) < MAX_TURNED_AWAY {
        let _ = desk.inbox.send(Job::TurnAway(client));
    } else {
        told.fetch_sub(1, Ordering::Relaxed);
    }
}
