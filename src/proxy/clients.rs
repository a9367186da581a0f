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

use crate::ProxyCounters;
use crate::protocol::ClientState;
use crate::session::Session;
use crate::upstream::DedicatedReason;
use crate::worker::{ProxyShared, WorkerJob};

/// Maximum length of a text that the client has chosen, in bytes.
const MAX_CLIENT_TEXT_BYTES: usize = 64;

/// A client of the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientInfo {
    /// Its address.
    pub addr: SocketAddr,
    /// It came through the read endpoint.
    pub via_read_port: bool,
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
    pub bytes_up: u64,
    /// Bytes sent to it.
    pub bytes_down: u64,
    /// Why it has its own connection to the master; `None`: it shares connections, or has none yet.
    pub dedicated: Option<DedicatedReason>,
    /// The address from which its own connection comes.
    pub upstream: Option<SocketAddr>,
}

/// Clients, by their addresses.
#[derive(Clone, Debug, Default)]
pub struct ClientListing {
    /// The first clients.
    pub clients: Vec<ClientInfo>,
    /// The number of clients of each user.
    pub users: BTreeMap<String, u64>,
    /// Number of all clients.
    pub total: u64,
}

/// What a worker is asked for.
pub(crate) struct ListRequest {
    /// Maximum number of clients.
    pub(crate) limit: usize,
    pub(crate) reply_to: oneshot::Sender<ClientListing>,
}

/// Lists the clients of a proxy.
#[derive(Clone)]
pub struct ClientLister(pub(super) Arc<ProxyShared>);

impl ClientLister {
    /// The current counters.
    pub fn counters(&self) -> ProxyCounters {
        self.0.counters()
    }

    /// The first `limit` clients by address, and the numbers of all. Sessions that are being opened or closed
    /// may be missing in the list. This takes as long as the workers need to give every session a turn.
    pub async fn list(&self, limit: usize) -> ClientListing {
        let request_list = |handle: &crate::worker::WorkerHandle| {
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

impl ClientListing {
    /// Adds a client, and keeps not many more than `limit`.
    pub(crate) fn push(&mut self, client: ClientInfo, limit: usize) {
        *self.users.entry(client.user.clone()).or_default() += 1;
        if limit > 0 {
            self.clients.push(client);
        }
        if self.clients.len() >= limit.saturating_mul(2).max(64) {
            self.sort_and_truncate(limit);
        }
    }

    /// Adds another list.
    pub fn merge(&mut self, other: ClientListing) {
        self.clients.extend(other.clients);
        for (user, count) in other.users {
            *self.users.entry(user).or_default() += count;
        }
        self.total += other.total;
    }

    /// Sorts the clients by address and keeps the first `limit`.
    pub fn sort_and_truncate(&mut self, limit: usize) {
        self.clients.sort_unstable_by_key(|client| client.addr);
        self.clients.truncate(limit);
    }
}

impl ClientInfo {
    /// Describes a client. `state` overrides what its session does. `None`: the client has disconnected.
    pub(crate) fn from_session(
        session: &Session,
        client_state: Option<ClientState>,
    ) -> Option<ClientInfo> {
        let Session { client, slot, state, .. } = session;
        let addr = client.peer_addr().ok()?;
        let identity = state.identity();
        let [bytes_up, bytes_down] = slot.stats().bytes();
        let [age, idle] = slot.stats().age_and_idle(slot.worker().now());
        Some(ClientInfo {
            addr: SocketAddr::new(addr.ip().to_canonical(), addr.port()),
            via_read_port: slot.is_redirected() || slot.worker().shared().fallback.is_some(),
            user: truncate_lossy(identity.user),
            name: truncate_lossy(identity.name),
            library: truncate_lossy(identity.library),
            version: truncate_lossy(identity.version),
            db: identity.db,
            state: client_state.unwrap_or_else(|| state.client_state()),
            age,
            idle,
            bytes_up,
            bytes_down,
            dedicated: slot.stats().dedicated.get(),
            upstream: None,
        })
    }
}

/// The beginning of a text that may have any bytes.
fn truncate_lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..MAX_CLIENT_TEXT_BYTES).unwrap_or(bytes)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(port: u16, user: &str) -> ClientInfo {
        ClientInfo {
            addr: SocketAddr::from(([10, 0, 0, 1], port)),
            via_read_port: false,
            user: user.to_owned(),
            name: String::new(),
            library: String::new(),
            version: String::new(),
            db: 0,
            state: ClientState::Forwarded,
            age: 0,
            idle: 0,
            bytes_up: 0,
            bytes_down: 0,
            dedicated: None,
            upstream: None,
        }
    }

    /// However many there are, few are kept, and they are the first ones by address.
    #[test]
    fn the_first_clients_are_listed_and_all_are_counted() {
        let mut list = ClientListing::default();
        for port in (0..1000).rev() {
            list.push(client(port, if port % 10 == 0 { "a" } else { "b" }), 5);
            assert!(list.clients.len() <= 64);
        }
        list.sort_and_truncate(5);
        let ports: Vec<u16> = list.clients.iter().map(|client| client.addr.port()).collect();
        assert_eq!(ports, [0, 1, 2, 3, 4]);
        assert_eq!(
            list.users.into_iter().collect::<Vec<_>>(),
            [("a".into(), 100), ("b".into(), 900)]
        );
        let mut empty = ClientListing::default();
        empty.push(client(1, "a"), 0);
        assert!(empty.clients.is_empty() && empty.users.len() == 1);
    }

    #[test]
    fn a_long_or_broken_text_is_cut() {
        assert_eq!(truncate_lossy(b"worker\xff"), "worker\u{fffd}");
        assert_eq!(truncate_lossy(&[b'x'; 1000]).len(), MAX_CLIENT_TEXT_BYTES);
    }
}
