//! The list of connected clients, which `redis-hive clients` shows.
//!
//! Each session is owned by its task, so there is no table of clients to read. For a list, a worker
//! wakes its tasks a few at a time, and each session adds its client to the [`ClientCollector`].
//! That costs nothing while no list is requested.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use hive_election_api::string_enum;
use tokio::sync::oneshot;

/// Limit on the names that a client chooses, so that long ones cannot inflate a list.
const MAX_CLIENT_TEXT_BYTES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientInfo {
    pub addr: SocketAddr,
    /// The client connected to the read endpoint.
    pub via_read_port: bool,
    /// The user of the last successful login, or `default`.
    pub user: String,
    /// Set by `CLIENT SETNAME`; empty if the client has set none.
    pub name: String,
    /// Set by `CLIENT SETINFO`, like `version`; empty if the client has set none.
    pub library: String,
    pub version: String,
    pub db: u32,
    pub state: ClientState,
    /// Seconds since the client connected.
    pub age: u32,
    /// Seconds since data was last forwarded in either direction.
    pub idle: u32,
    /// Bytes from the client to the master.
    pub bytes_up: u64,
    /// Bytes from the master to the client.
    pub bytes_down: u64,
    /// Why the client has a dedicated connection. `None` if it uses the pool, or has no connection
    /// yet.
    pub dedicated: Option<DedicatedReason>,
    /// The local address of the dedicated connection, which `CLIENT LIST` on the master shows.
    pub upstream: Option<SocketAddr>,
}

string_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum ClientState {
        Forwarded = "forwarded",
        /// The client waits for a master.
        Held = "held",
        /// The connection to the master is being opened.
        Connecting = "connecting",
        /// The client was idle when the master changed, and gets a connection with its next
        /// request.
        Waiting = "waiting",
        /// The client waits for the reply to a blocking command.
        Blocked = "blocked",
        /// The client has sent `MULTI` or `WATCH`.
        Transaction = "transaction",
        /// The client has a subscription, or has sent `MONITOR`.
        Subscribed = "subscribed",
        /// The proxy cannot parse the client's protocol, such as TLS.
        Unknown = "unknown",
    }
}

string_enum! {
    /// Why a session has a connection to the master that no other session uses.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum DedicatedReason {
        /// The proxy runs with `--pool-mode session`, or the client came through the read endpoint.
        Mode = "own",
        /// The client sent a request that cannot use a pooled connection, such as `MULTI`.
        Command = "command",
        /// The client sent a request whose effect or reply is tied to one connection, such as
        /// `CLIENT ID`.
        Bound = "bound",
        /// Large values or long pipelines would delay the other clients of the pool.
        Large = "large",
        /// The client reads its replies slowly, so they would pile up in the proxy.
        Slow = "slow",
        /// The client cannot use the pool because of its login: Redis refuses the user on a pooled
        /// connection, or the pool has too many different users and databases.
        Login = "login",
        /// The old master refused a request in a switchover, and the request is sent again.
        Moved = "moved",
    }
}

impl DedicatedReason {
    /// Whether the session stays on its dedicated connection. Otherwise it returns to the pool
    /// after some ordinary requests.
    pub(crate) fn is_permanent(self) -> bool {
        !matches!(self, DedicatedReason::Command | DedicatedReason::Moved)
    }
}

/// A list of clients. `clients` is cut to those with the lowest addresses, while `users` and
/// `addresses` (the number of clients of each) and `total` count all clients.
#[derive(Clone, Debug, Default)]
pub struct ClientListing {
    pub clients: Vec<ClientInfo>,
    pub users: BTreeMap<String, u64>,
    pub addresses: BTreeMap<IpAddr, u64>,
    pub total: u64,
}

impl ClientListing {
    /// Adds a client. The list is truncated now and then, so that its memory stays near `limit`
    /// clients.
    fn push(&mut self, client: ClientInfo, limit: usize) {
        *self.users.entry(client.user.clone()).or_default() += 1;
        *self.addresses.entry(client.addr.ip().to_canonical()).or_default() += 1;
        if limit > 0 {
            self.clients.push(client);
        }
        if self.clients.len() >= limit.saturating_mul(2).max(64) {
            self.sort_and_truncate(limit);
        }
    }

    pub fn merge(&mut self, other: ClientListing) {
        self.clients.extend(other.clients);
        for (user, count) in other.users {
            *self.users.entry(user).or_default() += count;
        }
        for (ip, count) in other.addresses {
            *self.addresses.entry(ip).or_default() += count;
        }
        self.total += other.total;
    }

    pub fn sort_and_truncate(&mut self, limit: usize) {
        self.clients.sort_unstable_by_key(|client| client.addr);
        self.clients.truncate(limit);
    }
}

/// Asks a worker for the first `limit` of its clients.
pub(crate) struct ListRequest {
    pub(crate) limit: usize,
    pub(crate) reply_to: oneshot::Sender<ClientListing>,
}

/// Shortens a name that a client has chosen, which need not be valid UTF-8.
pub(crate) fn truncate_lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..MAX_CLIENT_TEXT_BYTES).unwrap_or(bytes)).into_owned()
}

/// Collects the list of one worker's clients, which add themselves when their tasks run.
#[derive(Default)]
pub(crate) struct ClientCollector {
    /// The limit of the list that is being collected; `None` between lists.
    limit: Cell<Option<usize>>,
    list: RefCell<ClientListing>,
    /// The tasks whose clients are in the list. A task may run several times during one listing.
    task_ids: RefCell<BTreeSet<u32>>,
    /// Makes a second request wait until the first list is complete.
    lock: tokio::sync::Mutex<()>,
}

impl ClientCollector {
    /// Answers a request with the clients that add themselves while `wake_all` runs.
    pub(crate) async fn collect(&self, request: ListRequest, wake_all: impl Future<Output = ()>) {
        let _guard = self.lock.lock().await;
        self.limit.set(Some(request.limit));
        wake_all.await;
        self.limit.set(None);
        self.task_ids.take();
        // The requester may have disconnected.
        let _ = request.reply_to.send(self.list.take());
    }

    /// Whether sessions have to add their clients now.
    #[inline]
    pub(crate) fn is_collecting(&self) -> bool {
        self.limit.get().is_some()
    }

    /// Adds the client of this task, unless the list has it already.
    pub(crate) fn add(&self, task_id: u32, client: impl FnOnce() -> Option<ClientInfo>) {
        if let Some(limit) = self.limit.get()
            && self.task_ids.borrow_mut().insert(task_id)
            && let Some(client) = client()
        {
            self.list.borrow_mut().push(client, limit);
        }
    }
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

    /// The list stays short however many clients are added, and keeps those with the lowest
    /// addresses.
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
