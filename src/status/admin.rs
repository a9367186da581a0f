//! What operators ask of a node, and its replies: changes such as a switchover, and the list of
//! clients. The HTTP endpoints, the event loop and the commands share these types.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use hive_election_api::{AdminRequest, AdminResult};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// Longer names and reasons of a [`Requester`] are cut off, because the journal keeps them.
const MAX_NAME_CHARS: usize = 64;
const MAX_REASON_CHARS: usize = 256;
/// The number of clients that `/clients` lists if the request has no `limit`.
pub const DEFAULT_CLIENT_LIMIT: usize = 1_000;

/// An operator's request (switchover, pause, resume) on its way to the event loop.
#[derive(Debug)]
pub struct AdminCall {
    pub request: AdminRequest,
    pub requester: Requester,
    /// Receives the result. The channel is closed when the client no longer waits.
    pub reply: oneshot::Sender<AdminReply>,
}

/// The result of an operator's request. `Ok` holds a sentence that says what was done.
pub type AdminReply = Result<String, AdminError>;

/// Why a request was refused or failed: a code for programs, and a sentence for people.
pub type AdminError = (AdminResult, String);

/// The result of a request that only one particular node can serve, such as a restore.
#[derive(Debug)]
pub enum RoutedReply {
    /// This node served the request.
    Local(AdminReply),
    /// The client has to repeat the request at the node with this address.
    Redirect(IpAddr),
}

/// The JSON body of every response to an operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminResponseBody {
    /// `done`, `conflict`, `unfit`, `failed`, or `refused` if the request was not allowed.
    pub verdict: String,
    /// The result as a sentence.
    pub text: String,
}

/// The person or program that requested a change, and the reason: `by` and `reason` in the query of
/// a `POST`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// The name from `--by`, or empty. It is not verified.
    pub by: String,
    /// The address of the client.
    pub address: Option<IpAddr>,
    /// The text of `--reason`, or empty.
    pub reason: String,
}

impl Requester {
    /// The texts come from the network, so they are shortened and cleaned.
    pub fn new(by: &str, reason: &str, address: Option<IpAddr>) -> Requester {
        Requester {
            by: sanitize(by, MAX_NAME_CHARS),
            address: address.map(|ip| ip.to_canonical()),
            reason: sanitize(reason, MAX_REASON_CHARS),
        }
    }
}

impl fmt::Display for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.by.is_empty() { "somebody" } else { &self.by };
        write!(f, "{name}")?;
        if let Some(address) = self.address {
            write!(f, " at {address}")?;
        }
        if !self.reason.is_empty() {
            write!(f, " ({})", self.reason)?;
        }
        Ok(())
    }
}

/// Puts a text on one line without control characters, so that it cannot forge log lines or control
/// a terminal.
fn sanitize(text: &str, max: usize) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    line.chars().take(max).collect()
}

/// Asks the proxy threads for their clients.
#[derive(Debug)]
pub struct ClientListRequest {
    /// The maximum number of clients to list.
    pub limit: usize,
    pub reply: oneshot::Sender<ClientsSnapshot>,
}

/// What the proxy threads report for a [`ClientListRequest`].
#[derive(Clone, Debug, Default)]
pub struct ClientsSnapshot {
    /// The number of all clients, including those that are not in `clients`.
    pub total: u64,
    /// All users, in any order.
    pub users: Vec<UserClientCount>,
    /// At most [`ClientListRequest::limit`] clients.
    pub clients: Vec<ClientListEntry>,
}

/// The JSON of `GET /clients`: the clients that are connected to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientList {
    /// The node that reports its clients.
    pub node: IpAddr,
    /// The number of clients on the write and the read endpoint together.
    pub total: u64,
    /// How many clients are missing in `clients`, because of the limit or because they are
    /// connecting or closing.
    pub left_out: u64,
    /// The Redis users with the most clients.
    pub users: Vec<UserClientCount>,
    /// The clients with the lowest addresses.
    pub clients: Vec<ClientListEntry>,
}

/// How many clients are logged in as one Redis user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserClientCount {
    pub user: String,
    pub clients: u64,
}

/// One client connection in a [`ClientList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientListEntry {
    pub addr: SocketAddr,
    /// `write` or `read`.
    pub endpoint: String,
    /// The Redis user that the client logged in as.
    pub user: String,
    /// From `CLIENT SETNAME`; empty if the client has set no name.
    pub name: String,
    /// The client library, from `CLIENT SETINFO`; empty if unknown.
    pub library: String,
    /// The version of the library; empty if unknown.
    pub version: String,
    pub db: u32,
    /// What the connection is doing, as one of the fixed words in `docs/reference/json.md`.
    pub state: String,
    /// Seconds since the client connected.
    pub age_s: u64,
    /// Seconds since the last byte in either direction.
    pub idle_s: u64,
    /// Bytes received from the client.
    pub bytes_up: u64,
    /// Bytes sent to the client.
    pub bytes_down: u64,
    /// `shared`, or a fixed word that says why the client has its own connection to the master.
    /// Empty if the node's version does not report it.
    #[serde(default)]
    pub connection: String,
}
