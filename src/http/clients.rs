//! `GET /clients`: the clients of this node's endpoints.
//!
//! The answer names applications by their addresses and users, so the request needs the same permission as a
//! switchover.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use crate::{Answer, answer, parameter, text};

/// The path of the request.
pub const PATH: &str = "/clients";
/// Number of clients in an answer without `limit`, and the largest `limit`.
pub const LIMIT: usize = 1_000;
const LIMIT_MAX: usize = 10_000;
/// Number of users in an answer: those with the most clients.
const USERS_MAX: usize = 100;
/// Time limit for the proxies.
const DEADLINE: Duration = Duration::from_secs(2);
/// Number of clients that are encoded before other tasks get their turn.
const BATCH: usize = 100;

/// The clients of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    /// The node that answers.
    pub node: IpAddr,
    /// Number of clients of both endpoints.
    pub total: u64,
    /// How many of them `clients` lacks, because of the limit or because they are just being connected or closed.
    pub left_out: u64,
    /// The users with the most clients.
    pub users: Vec<User>,
    /// The first clients by address.
    pub clients: Vec<Client>,
}

/// How many clients a user has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The name of the user.
    pub user: String,
    /// Its clients.
    pub clients: u64,
}

/// A client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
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
pub struct Found {
    /// Number of all clients.
    pub total: u64,
    /// Users and their numbers of clients, in any order.
    pub users: Vec<User>,
    /// At most as many clients as asked for.
    pub clients: Vec<Client>,
}

/// A request for the proxies.
#[derive(Debug)]
pub struct List {
    /// Maximum number of clients.
    pub limit: usize,
    /// The channel for the answer.
    pub to: oneshot::Sender<Found>,
}

/// Where requests are sent. Without a receiver, there is no list.
#[derive(Clone, Debug)]
pub struct Lists(pub mpsc::Sender<List>);

impl Lists {
    /// Answers an allowed request to this node.
    pub async fn answer(&self, node: IpAddr, query: Option<&str>) -> Answer {
        let limit = parameter(query, "limit").map_or(Ok(LIMIT), |limit| limit.parse());
        let Some(limit) = limit.ok().filter(|limit| *limit <= LIMIT_MAX) else {
            let why = format!("limit must be a number from 0 to {LIMIT_MAX}\n");
            return text(StatusCode::BAD_REQUEST, &why);
        };
        let (to, found) = oneshot::channel();
        let asked = self.0.try_send(List { limit, to }).is_ok();
        match tokio::time::timeout(DEADLINE, found).await {
            Ok(Ok(found)) if asked => encode(node, found).await,
            _ => text(StatusCode::SERVICE_UNAVAILABLE, "the proxy is busy: try again\n"),
        }
    }
}

/// Encodes in steps, because the event loop of the node uses the same thread.
async fn encode(node: IpAddr, found: Found) -> Answer {
    let Found { total, mut users, clients } = found;
    users.sort_by(|one, other| (other.clients, &one.user).cmp(&(one.clients, &other.user)));
    users.truncate(USERS_MAX);
    let left_out = total.saturating_sub(clients.len() as u64);
    let frame = Clients { node, total, left_out, users, clients: Vec::new() };
    let Ok(mut body) = serde_json::to_vec(&frame) else { return failed() };
    // The list comes last, and is still empty.
    body.truncate(body.len() - "]}".len());
    for (at, client) in clients.iter().enumerate() {
        body.extend_from_slice(if at == 0 { b"\n" } else { b",\n" });
        if serde_json::to_writer(&mut body, client).is_err() {
            return failed();
        }
        if at % BATCH == BATCH - 1 {
            yield_now().await;
        }
    }
    body.extend_from_slice(b"]}\n");
    answer(StatusCode::OK, "application/json", body.into())
}

fn failed() -> Answer {
    text(StatusCode::INTERNAL_SERVER_ERROR, "the list cannot be encoded\n")
}
