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

use crate::{HttpResponse, build_response, query_parameter, text_response};

/// The path of the request.
pub const CLIENTS_PATH: &str = "/clients";
/// Number of clients in an answer without `limit`, and the largest `limit`.
pub const DEFAULT_CLIENT_LIMIT: usize = 1_000;
const MAX_CLIENT_LIMIT: usize = 10_000;
/// Number of users in an answer: those with the most clients.
const MAX_LISTED_USERS: usize = 100;
/// Time limit for the proxies.
const CLIENT_LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of clients that are encoded before other tasks get their turn.
const ENCODE_BATCH: usize = 100;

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

/// Where requests are sent. Without a receiver, there is no list.
#[derive(Clone, Debug)]
pub struct ClientsEndpoint(pub mpsc::Sender<ClientListRequest>);

impl ClientsEndpoint {
    /// Answers an allowed request to this node.
    pub async fn handle(&self, node: IpAddr, query: Option<&str>) -> HttpResponse {
        let limit =
            query_parameter(query, "limit").map_or(Ok(DEFAULT_CLIENT_LIMIT), |limit| limit.parse());
        let Some(limit) = limit.ok().filter(|limit| *limit <= MAX_CLIENT_LIMIT) else {
            let reason = format!("limit must be a number from 0 to {MAX_CLIENT_LIMIT}\n");
            return text_response(StatusCode::BAD_REQUEST, &reason);
        };
        let (reply, snapshot) = oneshot::channel();
        let sent = self.0.try_send(ClientListRequest { limit, reply }).is_ok();
        match tokio::time::timeout(CLIENT_LIST_TIMEOUT, snapshot).await {
            Ok(Ok(snapshot)) if sent => client_list_response(node, snapshot).await,
            _ => text_response(StatusCode::SERVICE_UNAVAILABLE, "the proxy is busy: try again\n"),
        }
    }
}

/// Encodes in steps, because the event loop of the node uses the same thread.
async fn client_list_response(node: IpAddr, snapshot: ClientsSnapshot) -> HttpResponse {
    let ClientsSnapshot { total, mut users, clients } = snapshot;
    users.sort_by(|one, other| (other.clients, &one.user).cmp(&(one.clients, &other.user)));
    users.truncate(MAX_LISTED_USERS);
    let left_out = total.saturating_sub(clients.len() as u64);
    let envelope = ClientList { node, total, left_out, users, clients: Vec::new() };
    let Ok(mut body) = serde_json::to_vec(&envelope) else { return encoding_failed_response() };
    // The list comes last, and is still empty.
    body.truncate(body.len() - "]}".len());
    for (index, client) in clients.iter().enumerate() {
        body.extend_from_slice(if index == 0 { b"\n" } else { b",\n" });
        if serde_json::to_writer(&mut body, client).is_err() {
            return encoding_failed_response();
        }
        if index % ENCODE_BATCH == ENCODE_BATCH - 1 {
            yield_now().await;
        }
    }
    body.extend_from_slice(b"]}\n");
    build_response(StatusCode::OK, "application/json", body.into())
}

fn encoding_failed_response() -> HttpResponse {
    text_response(StatusCode::INTERNAL_SERVER_ERROR, "the list cannot be encoded\n")
}
