//! The list of clients, for people.
//!
//! Sessions belong to the tasks of the workers. To make a list, a worker wakes them a few at a time, and each
//! describes itself ([`crate::worker`], listing). Data is forwarded in between, and nothing is stored without a
//! request.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use hive_election::string_enum;
use tokio::sync::oneshot;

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

string_enum! {
    /// What a client does.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum ClientState {
        /// Its requests are forwarded.
        Forwarded = "forwarded",
        /// It waits for a master.
        Held = "held",
        /// It gets a connection to the master.
        Connecting = "connecting",
        /// It was idle when the master changed, and gets a connection with its next request.
        Waiting = "waiting",
        /// It waits for the reply to a blocking command.
        Blocked = "blocked",
        /// It has begun a transaction.
        Transaction = "transaction",
        /// It receives messages.
        Subscribed = "subscribed",
        /// The proxy cannot read its protocol, such as TLS.
        Unknown = "unknown",
    }
}

string_enum! {
    /// Why a session has its own connection.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum DedicatedReason {
        /// `--pool-mode session`, or the read endpoint.
        Mode = "own",
        /// A request that cannot share a connection.
        Command = "command",
        /// A request whose effect or reply belongs to this connection.
        Bound = "bound",
        /// Large values or long pipelines.
        Large = "large",
        /// The client reads its replies slowly.
        Slow = "slow",
        /// Redis does not serve its user on a shared connection, or there are too many users and databases.
        Login = "login",
        /// A switchover interrupted a request.
        Moved = "moved",
    }
}

impl DedicatedReason {
    /// Whether the session uses only its own connection from now on. Otherwise its ordinary requests can share again.
    pub(crate) fn is_permanent(self) -> bool {
        !matches!(self, DedicatedReason::Command | DedicatedReason::Moved)
    }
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

impl ClientListing {
    /// Adds a client, and keeps not many more than `limit`.
    fn push(&mut self, client: ClientInfo, limit: usize) {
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

/// What a worker is asked for.
pub(crate) struct ListRequest {
    /// Maximum number of clients.
    pub(crate) limit: usize,
    pub(crate) reply_to: oneshot::Sender<ClientListing>,
}

/// The beginning of a text that may have any bytes.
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
