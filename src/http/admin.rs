//! The endpoints for operators: `POST /switchover`, `/pause`, `/resume` and `/start-without`, and
//! `GET /clients`.
//!
//! Each parses its request, passes it to the event loop or the proxy through a channel, and turns
//! the reply into a response. The endpoints for restore and import use the same helpers.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use hive_election_api::{AdminRequest, AdminResult, MAX_PAUSE};
use hive_status::Status;
use hive_status::admin::{
    AdminCall, AdminReply, ClientList, ClientListRequest, ClientsSnapshot, DEFAULT_CLIENT_LIMIT,
    Requester, RoutedReply,
};
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use serde::Deserialize;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use crate::response::{
    HttpResponse, admin_response, build_response, refusal_response, text_response,
};
use crate::server::{HttpContext, query_parameter, read_body, redirect_to_node};

/// How long a client waits for the event loop to finish its request before it gets a 504.
const RESULT_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_SWITCHOVER_BODY_BYTES: usize = 4096;
pub const CLIENTS_PATH: &str = "/clients";
/// The largest `limit` of `/clients`, which bounds the size of the response.
const MAX_CLIENT_LIMIT: usize = 10_000;
/// `/clients` lists at most this many users: those with the most clients.
const MAX_LISTED_USERS: usize = 100;
/// How long `/clients` waits for the proxy threads to report their clients.
const CLIENT_LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of clients that are encoded before other tasks get their turn.
const ENCODE_BATCH: usize = 100;

/// `POST /switchover`, `/pause`, `/resume` and `/start-without`: forwards them to the event loop.
#[derive(Clone)]
pub struct AdminEndpoint(pub mpsc::Sender<AdminCall>);

impl AdminEndpoint {
    /// Forwards a request that is already authorized, and waits for its result.
    pub async fn handle(
        &self,
        context: &HttpContext,
        request: Request<Incoming>,
        status: &Status,
    ) -> HttpResponse {
        let requester = requester(request.uri().query(), context.remote);
        let admin_request = match request.uri().path() {
            "/pause" => match parse_pause_duration(request.uri().query()) {
                Ok(duration) => AdminRequest::Pause { duration },
                Err(reason) => return refusal_response(StatusCode::BAD_REQUEST, &reason),
            },
            "/resume" => match query_parameter(request.uri().query(), "take_back").as_deref() {
                Some("1") => AdminRequest::ForceResume,
                _ => AdminRequest::Resume,
            },
            "/start-without" => match parse_member_names(request.uri().query()) {
                Ok(names) => AdminRequest::StartWithout(names),
                Err(reason) => return refusal_response(StatusCode::BAD_REQUEST, reason),
            },
            _ => match parse_successor(request, status).await {
                Ok(to) => AdminRequest::Switchover { to },
                Err((code, reason)) => return refusal_response(code, &reason),
            },
        };
        let _waiting = context.mark_waiting();
        self.forward(admin_request, requester).await
    }

    async fn forward(&self, admin_request: AdminRequest, requester: Requester) -> HttpResponse {
        let (reply, reply_rx) = oneshot::channel();
        match self.0.try_send(AdminCall { request: admin_request, requester, reply }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                let reason = "too many requests are waiting: try again";
                return refusal_response(StatusCode::SERVICE_UNAVAILABLE, reason);
            }
            Err(TrySendError::Closed(_)) => {
                return refusal_response(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping");
            }
        }
        match tokio::time::timeout(RESULT_TIMEOUT, reply_rx).await {
            Ok(Ok(reply)) => reply_response(reply),
            Ok(Err(_)) => {
                refusal_response(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping")
            }
            Err(_) => {
                let seconds = RESULT_TIMEOUT.as_secs();
                let text = format!("there was no result within {seconds} s: see /status");
                admin_response(StatusCode::GATEWAY_TIMEOUT, AdminResult::Failed.as_str(), &text)
            }
        }
    }
}

/// How long a pause lasts: `seconds` in the query. `None` means until it is resumed.
fn parse_pause_duration(query: Option<&str>) -> Result<Option<Duration>, String> {
    let Some(value) = query_parameter(query, "seconds") else { return Ok(None) };
    let seconds = value.parse().ok().filter(|seconds| (1..=MAX_PAUSE.as_secs()).contains(seconds));
    let invalid =
        || format!("seconds: '{value}' is not a number from 1 to {}", MAX_PAUSE.as_secs());
    seconds.map(|seconds| Some(Duration::from_secs(seconds))).ok_or_else(invalid)
}

/// The names in `members` of the query, which commas separate.
fn parse_member_names(query: Option<&str>) -> Result<Vec<String>, &'static str> {
    let members = query_parameter(query, "members").unwrap_or_default();
    let names: BTreeSet<&str> = members.split(',').map(str::trim).collect();
    match names.contains("") {
        true => Err("members: name the members to start without, separated by commas"),
        false => Ok(names.into_iter().map(str::to_owned).collect()),
    }
}

/// The body of `POST /switchover`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct SwitchoverBody {
    to: Option<String>,
}

/// The node that a switchover should choose, if the request names one: `to` in the query or in the
/// body, as an address or a name.
async fn parse_successor(
    request: Request<Incoming>,
    status: &Status,
) -> Result<Option<IpAddr>, (StatusCode, String)> {
    let bad_request = |reason: String| (StatusCode::BAD_REQUEST, reason);
    let from_query = query_parameter(request.uri().query(), "to").map(Cow::into_owned);
    let from_body = parse_switchover_body(&read_body(request, MAX_SWITCHOVER_BODY_BYTES).await?)
        .map_err(bad_request)?
        .to;
    if let (Some(from_query), Some(from_body)) = (&from_query, &from_body)
        && from_query != from_body
    {
        return Err(bad_request("the query and the body name two successors".to_owned()));
    }
    let Some(to) = from_query.or(from_body).filter(|to| !to.is_empty()) else { return Ok(None) };
    status.directory().find(&to).map(Some).map_err(|reason| bad_request(format!("to: {reason}")))
}

fn parse_switchover_body(body: &Bytes) -> Result<SwitchoverBody, String> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(SwitchoverBody::default());
    }
    serde_json::from_slice(body)
        .map_err(|error| format!("the body is not like {{\"to\":\"10.0.0.1\"}}: {error}"))
}

/// The person or program behind a request: `by` and `reason` in its query, and its address.
pub fn requester(query: Option<&str>, address: Option<IpAddr>) -> Requester {
    let text = |name| query_parameter(query, name).unwrap_or_default();
    Requester::new(&text("by"), &text("reason"), address)
}

/// The response to a request for `path`: either this node's result, or a redirect to the node that
/// has to serve the request. `routed` is `None` if this node stopped before it had a result.
pub fn routed_response(
    routed: Option<RoutedReply>,
    context: &HttpContext,
    path: &str,
) -> HttpResponse {
    match routed {
        Some(RoutedReply::Local(reply)) => reply_response(reply),
        Some(RoutedReply::Redirect(ip)) => redirect_to_node(context, ip, path),
        None => refusal_response(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping"),
    }
}

fn reply_response(reply: AdminReply) -> HttpResponse {
    let (result, text) = reply.map_or_else(|error| error, |text| (AdminResult::Done, text));
    let code = match result {
        AdminResult::Done => StatusCode::OK,
        AdminResult::Conflict => StatusCode::CONFLICT,
        AdminResult::Ineligible => StatusCode::UNPROCESSABLE_ENTITY,
        AdminResult::Failed => StatusCode::INTERNAL_SERVER_ERROR,
    };
    admin_response(code, result.as_str(), &text)
}

/// `GET /clients`: asks the proxy for its clients. The list names applications by address and user,
/// so the caller must authorize the request first.
#[derive(Clone, Debug)]
pub struct ClientsEndpoint(pub mpsc::Sender<ClientListRequest>);

impl ClientsEndpoint {
    /// Serves `GET /clients`. `node` is the address of this node, which is included in the
    /// response.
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

/// Encodes the list in batches and yields in between. The event loop runs on the same thread, and
/// must not be delayed by 10,000 clients.
async fn client_list_response(node: IpAddr, snapshot: ClientsSnapshot) -> HttpResponse {
    let ClientsSnapshot { total, mut users, clients } = snapshot;
    users.sort_by(|one, other| (other.clients, &one.user).cmp(&(one.clients, &other.user)));
    users.truncate(MAX_LISTED_USERS);
    let left_out = total.saturating_sub(clients.len() as u64);
    let envelope = ClientList { node, total, left_out, users, clients: Vec::new() };
    let Ok(mut body) = serde_json::to_vec(&envelope) else { return encoding_failed_response() };
    // The JSON ends with the empty list `"clients":[]}`. Cut off its `]}`, and append the clients
    // one on each line.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_reasons_are_decoded_and_bounded() {
        let query = "to=fd00%3A%3A1&by=Ada+L.&reason=new%20kernel%0A%1b%5B2J&x";
        let address = "::ffff:10.0.0.9".parse().ok();
        let who = requester(Some(query), address);
        assert_eq!((&*who.by, &*who.reason), ("Ada L.", "new kernel [2J"));
        assert!(who.to_string().contains(" 10.0.0.9"), "{who}");
        assert_eq!(query_parameter(Some(query), "to").as_deref(), Some("fd00::1"));
        let long = format!("by={}&reason={}", "a".repeat(999), "b".repeat(999));
        let who = requester(Some(&long), None);
        assert_eq!((who.by.len(), who.reason.len()), (64, 256));
        assert_ne!(requester(None, None).to_string(), "");
    }
}
