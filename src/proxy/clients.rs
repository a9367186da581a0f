//! The list of clients, for people.
//!
//! Sessions belong to the tasks of the workers. To make a list, a worker wakes them a few at a time, and each
//! describes itself ([`crate::worker`], listing). Data is forwarded in between, and nothing is stored without a
//! request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use crate::Counters;
use crate::back::Own;
use crate::desk::{Job, Shared};
use crate::front::Session;
pub use crate::ledger::about::ClientState;

/// Maximum length of a text that the client has chosen, in bytes.
const TEXT_MAX: usize = 64;

/// A client of the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// Its address.
    pub addr: SocketAddr,
    /// It came through the read endpoint.
    pub reads: bool,
    /// The user of its login.
    pub user: String,
    /// The name of the connection; empty if it has none.
    pub name: String,
    /// The client library; empty if it did not name one.
    pub library: String,
    /// The version of the library.
    pub version: String,
    /// The database.
    pub db: u32,
    /// What it does.
    pub state: ClientState,
    /// Seconds since it connected.
    pub age: u32,
    /// Seconds since data last passed.
    pub idle: u32,
    /// Bytes received from it.
    pub up: u64,
    /// Bytes sent to it.
    pub down: u64,
    /// Why it has its own connection to the master; `None`: it shares connections, or has none yet.
    pub own: Option<Own>,
    /// The address from which its own connection comes.
    pub upstream: Option<SocketAddr>,
}

/// Clients, by their addresses.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The first clients.
    pub clients: Vec<Client>,
    /// The number of clients of each user.
    pub users: BTreeMap<String, u64>,
    /// Number of all clients.
    pub total: u64,
}

/// What a worker is asked for.
pub(super) struct Ask {
    /// Maximum number of clients.
    pub(super) limit: usize,
    pub(super) to: oneshot::Sender<Listing>,
}

/// Lists the clients of a proxy.
#[derive(Clone)]
pub struct Lister(pub(super) Arc<Shared>);

impl Lister {
    /// The current counters.
    pub fn counters(&self) -> Counters {
        self.0.counters()
    }

    /// The first `limit` clients by address, and the numbers of all. Sessions that are being opened or closed
    /// may be missing in the list. This takes as long as the workers need to give every session a turn.
    pub async fn list(&self, limit: usize) -> Listing {
        let ask = |desk: &crate::desk::Desk| {
            let (to, listed) = oneshot::channel();
            desk.inbox.send(Job::List(Ask { limit, to })).ok().map(|()| listed)
        };
        let asked: Vec<_> = self.0.desks.iter().filter_map(ask).collect();
        let mut all = Listing::default();
        for listed in asked {
            // A worker that stops has no clients.
            all.add(listed.await.unwrap_or_default());
        }
        all.cut(limit);
        all.total = self.0.tally.clients.load(Ordering::Relaxed) as u64;
        all
    }
}

impl Listing {
    /// Adds a client, and keeps not many more than `limit`.
    pub(super) fn push(&mut self, client: Client, limit: usize) {
        *self.users.entry(client.user.clone()).or_default() += 1;
        if limit > 0 {
            self.clients.push(client);
        }
        if self.clients.len() >= limit.saturating_mul(2).max(64) {
            self.cut(limit);
        }
    }

    /// Adds another list.
    pub fn add(&mut self, other: Listing) {
        self.clients.extend(other.clients);
        for (user, count) in other.users {
            *self.users.entry(user).or_default() += count;
        }
        self.total += other.total;
    }

    /// Sorts the clients by address and keeps the first `limit`.
    pub fn cut(&mut self, limit: usize) {
        self.clients.sort_unstable_by_key(|client| client.addr);
        self.clients.truncate(limit);
    }
}

impl Client {
    /// Describes a client. `state` overrides what its session does. `None`: the client has disconnected.
    pub(super) fn of(session: &Session, state: Option<ClientState>) -> Option<Client> {
        let Session { client, seat, ledger, .. } = session;
        let addr = client.peer_addr().ok()?;
        let about = ledger.about();
        let [up, down] = seat.meter().bytes();
        let [age, idle] = seat.meter().ages(seat.worker().now());
        Some(Client {
            addr: SocketAddr::new(addr.ip().to_canonical(), addr.port()),
            reads: seat.is_visitor() || seat.worker().shared().elsewhere.is_some(),
            user: text(about.user),
            name: text(about.name),
            library: text(about.library),
            version: text(about.version),
            db: about.db,
            state: state.unwrap_or_else(|| ledger.doing()),
            age,
            idle,
            up,
            down,
            own: seat.meter().own.get(),
            upstream: None,
        })
    }
}

/// The beginning of a text that may have any bytes.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..TEXT_MAX).unwrap_or(bytes)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(port: u16, user: &str) -> Client {
        Client {
            addr: SocketAddr::from(([10, 0, 0, 1], port)),
            reads: false,
            user: user.to_owned(),
            name: String::new(),
            library: String::new(),
            version: String::new(),
            db: 0,
            state: ClientState::Forwarded,
            age: 0,
            idle: 0,
            up: 0,
            down: 0,
            own: None,
            upstream: None,
        }
    }

    /// However many there are, few are kept, and they are the first ones by address.
    #[test]
    fn the_first_clients_are_kept_and_all_are_counted() {
        let mut listing = Listing::default();
        for port in (0..1000).rev() {
            listing.push(client(port, if port % 10 == 0 { "a" } else { "b" }), 5);
            assert!(listing.clients.len() <= 64);
        }
        listing.cut(5);
        let ports: Vec<u16> = listing.clients.iter().map(|client| client.addr.port()).collect();
        assert_eq!(ports, [0, 1, 2, 3, 4]);
        assert_eq!(
            listing.users.into_iter().collect::<Vec<_>>(),
            [("a".into(), 100), ("b".into(), 900)]
        );
        let mut none = Listing::default();
        none.push(client(1, "a"), 0);
        assert!(none.clients.is_empty() && none.users.len() == 1);
    }

    #[test]
    fn a_long_or_broken_text_is_cut() {
        assert_eq!(text(b"worker\xff"), "worker\u{fffd}");
        assert_eq!(text(&[b'x'; 1000]).len(), TEXT_MAX);
    }
}
