//! Who requests a change, and why: `by` and `reason` in the query of a `POST`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use hive_election::{AdminRequest, AdminResult};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// Maximum length of a name, in characters. Longer ones are cut off.
const MAX_NAME_CHARS: usize = 64;
/// Maximum length of a reason, in characters.
const MAX_REASON_CHARS: usize = 256;

/// The author of a request for a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// The name that was given (`--by`), or empty. Nobody checks it.
    pub by: String,
    /// The address of the client.
    pub address: Option<IpAddr>,
    /// The reason that was given (`--reason`), or empty.
    pub reason: String,
}

impl Requester {
    /// Shortens the texts of a request that came from this address.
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

/// On one line, without control characters.
fn sanitize(text: &str, max: usize) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    line.chars().take(max).collect()
}

/// A request for the control loop.
#[derive(Debug)]
pub struct AdminCall {
    /// The request.
    pub request: AdminRequest,
    /// The person or program behind it.
    pub requester: Requester,
    /// The channel for the result. It is closed when the client no longer waits.
    pub reply: oneshot::Sender<AdminReply>,
}

/// Why a request was refused or failed: as a fixed word, and as a sentence.
pub type AdminError = (AdminResult, String);

/// The result of a request: what was done, as a sentence.
pub type AdminReply = Result<String, AdminError>;

/// The result of a request that another node may have to serve.
#[derive(Debug)]
pub enum RoutedReply {
    /// The result of this node.
    Local(AdminReply),
    /// The node at this address has to serve it.
    Redirect(IpAddr),
}

/// The body of every answer to these requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminResponseBody {
    /// `done`, `conflict`, `unfit`, `failed`, or `refused` if the request was not allowed.
    pub verdict: String,
    /// The result as a sentence.
    pub text: String,
}

/// Number of clients in an answer without `limit`, and the largest `limit`.
pub const DEFAULT_CLIENT_LIMIT: usize = 1_000;

/// The clients of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientList {
    /// The node that answers.
    pub node: IpAddr,
    /// Number of clients of both endpoints.
    pub total: u64,
    /// How many of them `clients` lacks, because of the limit or because they are just being connected or closed.
    pub left_out: u64,
    /// The users with the most clients.
    pub users: Vec<UserClientCount>,
    /// The first clients by address.
    pub clients: Vec<ClientListEntry>,
}

/// How many clients a user has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserClientCount {
    /// The name of the user.
    pub user: String,
    /// Its clients.
    pub clients: u64,
}

/// A client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientListEntry {
    /// Its address.
    pub addr: SocketAddr,
    /// `write` or `read`.
    pub endpoint: String,
    /// The user of its login.
    pub user: String,
    /// The name of the connection; empty if it has none.
    pub name: String,
    /// The client library; empty if unknown.
    pub library: String,
    /// The version of the library; empty if unknown.
    pub version: String,
    /// The database.
    pub db: u32,
    /// What it does, as a fixed word.
    pub state: String,
    /// Seconds since it connected.
    pub age_s: u64,
    /// Seconds since data last passed.
    pub idle_s: u64,
    /// Bytes received from it.
    pub bytes_up: u64,
    /// Bytes sent to it.
    pub bytes_down: u64,
    /// `shared`, or why it has its own connection to the master, as a fixed word. Empty: the node does not report it.
    #[serde(default)]
    pub connection: String,
}

/// What the proxies know.
#[derive(Clone, Debug, Default)]
pub struct ClientsSnapshot {
    /// Number of all clients.
    pub total: u64,
    /// Users and their numbers of clients, in any order.
    pub users: Vec<UserClientCount>,
    /// At most as many clients as asked for.
    pub clients: Vec<ClientListEntry>,
}

/// A request for the proxies.
#[derive(Debug)]
pub struct ClientListRequest {
    /// Maximum number of clients.
    pub limit: usize,
    /// The channel for the answer.
    pub reply: oneshot::Sender<ClientsSnapshot>,
}
