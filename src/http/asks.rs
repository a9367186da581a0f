//! Requests that change something: `POST /switchover`, `/pause`, `/resume`. Also what they have in common with a restore and
//! an import: small bodies, and results.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use hive_election::{AdminRequest, AdminResult, MAX_PAUSE};
use hive_status::Status;
use hive_status::requester::Requester;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};
use hyper::{Request, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::serve::HttpContext;
use crate::{HttpResponse, query_parameter, redirect_to_node};

/// Time limit for the result.
const RESULT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit for the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SWITCHOVER_BODY_BYTES: usize = 4096;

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

/// The body of `POST /switchover`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct SwitchoverBody {
    to: Option<String>,
}

/// Forwards these requests to the control loop.
#[derive(Clone)]
pub struct AdminEndpoint(pub mpsc::Sender<AdminCall>);

impl AdminEndpoint {
    /// Forwards an admitted request and waits for its result.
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

/// `to` in the query or in the body: the address or the name of a node.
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

/// `seconds` in the query: how long a pause lasts.
fn parse_pause_duration(query: Option<&str>) -> Result<Option<Duration>, String> {
    let Some(value) = query_parameter(query, "seconds") else { return Ok(None) };
    let seconds = value.parse().ok().filter(|seconds| (1..=MAX_PAUSE.as_secs()).contains(seconds));
    let invalid =
        || format!("seconds: '{value}' is not a number from 1 to {}", MAX_PAUSE.as_secs());
    seconds.map(|seconds| Some(Duration::from_secs(seconds))).ok_or_else(invalid)
}

/// Reads a small body within the time limit. A body with a larger announced size is refused at
/// once.
pub async fn read_body(
    request: Request<Incoming>,
    max: usize,
) -> Result<Bytes, (StatusCode, String)> {
    let too_long = || {
        let reason = format!("the body is longer than {max} bytes");
        Err((StatusCode::PAYLOAD_TOO_LARGE, reason))
    };
    let body = request.into_body();
    if body.size_hint().lower() > max as u64 {
        return too_long();
    }
    let reading = Limited::new(body, max).collect();
    match tokio::time::timeout(BODY_TIMEOUT, reading).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => too_long(),
        Ok(Err(error)) => {
            Err((StatusCode::BAD_REQUEST, format!("the body cannot be read: {error}")))
        }
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "the body did not come in time".to_owned())),
    }
}

fn parse_switchover_body(body: &Bytes) -> Result<SwitchoverBody, String> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(SwitchoverBody::default());
    }
    serde_json::from_slice(body)
        .map_err(|error| format!("the body is not like {{\"to\":\"10.0.0.1\"}}: {error}"))
}

/// The answer at the end of a request to this path; `None`: the node is stopping.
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

pub fn refusal_response(code: StatusCode, text: &str) -> HttpResponse {
    let mut response = admin_response(code, "refused", text);
    if code == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

pub fn admin_response(code: StatusCode, result: &str, text: &str) -> HttpResponse {
    crate::json_response(
        code,
        &AdminResponseBody { verdict: result.to_owned(), text: text.to_owned() },
    )
}

/// The requester that the query of a request from this address names.
pub fn requester(query: Option<&str>, address: Option<IpAddr>) -> Requester {
    let text = |name| query_parameter(query, name).unwrap_or_default();
    Requester::new(&text("by"), &text("reason"), address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_reasons_are_decoded_and_bounded() {
        let query = "to=fd00%3A%3A1&by=Ada+L.&reason=new%20kernel%0A%1b%5B2J&x";
        let address = "::ffff:10.0.0.9".parse().ok();
        let who = requester(Some(query), address);
        assert_eq!(who.to_string(), "Ada L. at 10.0.0.9 (new kernel [2J)");
        assert_eq!(query_parameter(Some(query), "to").as_deref(), Some("fd00::1"));
        let long = format!("by={}&reason={}", "a".repeat(999), "b".repeat(999));
        let who = requester(Some(&long), None);
        assert_eq!((who.by.len(), who.reason.len()), (64, 256));
        assert_eq!(requester(None, None).to_string(), "somebody");
    }
}
