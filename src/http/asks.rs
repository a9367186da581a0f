//! Requests that change something: `POST /switchover`, `/pause`, `/resume`. Also what they have in common with a restore and
//! an import: small bodies, and results.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use hive_election::{Ask, PAUSE_MAX, Verdict};
use hive_status::Status;
use hive_status::requester::Requester;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};
use hyper::{Request, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::serve::Visit;
use crate::{Answer, elsewhere, parameter};

/// Time limit for the result.
const DEADLINE: Duration = Duration::from_secs(15);
/// Time limit for the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_MAX_BYTES: usize = 4096;

/// A request for the control loop.
#[derive(Debug)]
pub struct Asked {
    /// The request.
    pub ask: Ask,
    /// The person or program behind it.
    pub requester: Requester,
    /// The channel for the result. It is closed when the client no longer waits.
    pub reply: oneshot::Sender<Reply>,
}

/// Why a request was refused or failed: as a fixed word, and as a sentence.
pub type Refusal = (Verdict, String);

/// The result of a request: what was done, as a sentence.
pub type Reply = Result<String, Refusal>;

/// The result of a request that another node may have to serve.
#[derive(Debug)]
pub enum Served {
    /// The result of this node.
    Here(Reply),
    /// The node at this address has to serve it.
    Elsewhere(IpAddr),
}

/// The body of every answer to these requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// `done`, `conflict`, `unfit`, `failed`, or `refused` if the request was not allowed.
    pub verdict: String,
    /// The result as a sentence.
    pub text: String,
}

/// The body of `POST /switchover`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Wish {
    to: Option<String>,
}

/// Forwards these requests to the control loop.
#[derive(Clone)]
pub struct Asks(pub mpsc::Sender<Asked>);

impl Asks {
    /// Forwards an admitted request and waits for its result.
    pub async fn answer(
        &self,
        visit: &Visit,
        request: Request<Incoming>,
        status: &Status,
    ) -> Answer {
        let requester = requester(request.uri().query(), visit.remote);
        let ask = match request.uri().path() {
            "/pause" => match lasting(request.uri().query()) {
                Ok(lasting) => Ask::Pause { lasting },
                Err(why) => return refused(StatusCode::BAD_REQUEST, &why),
            },
            "/resume" => match parameter(request.uri().query(), "take_back").as_deref() {
                Some("1") => Ask::TakeBack,
                _ => Ask::Resume,
            },
            _ => match successor(request, status).await {
                Ok(to) => Ask::Switchover { to },
                Err((code, why)) => return refused(code, &why),
            },
        };
        let _waiting = visit.wait();
        self.pass_on(ask, requester).await
    }

    async fn pass_on(&self, ask: Ask, requester: Requester) -> Answer {
        let (reply, answer) = oneshot::channel();
        match self.0.try_send(Asked { ask, requester, reply }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                let why = "too many requests are waiting: try again";
                return refused(StatusCode::SERVICE_UNAVAILABLE, why);
            }
            Err(TrySendError::Closed(_)) => {
                return refused(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping");
            }
        }
        match tokio::time::timeout(DEADLINE, answer).await {
            Ok(Ok(reply)) => replied(reply),
            Ok(Err(_)) => refused(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping"),
            Err(_) => {
                let seconds = DEADLINE.as_secs();
                let text = format!("there was no result within {seconds} s: see /status");
                outcome(StatusCode::GATEWAY_TIMEOUT, Verdict::Failed.word(), &text)
            }
        }
    }
}

/// `to` in the query or in the body: the address or the name of a node.
async fn successor(
    request: Request<Incoming>,
    status: &Status,
) -> Result<Option<IpAddr>, (StatusCode, String)> {
    let bad = |why: String| (StatusCode::BAD_REQUEST, why);
    let asked = parameter(request.uri().query(), "to").map(Cow::into_owned);
    let wished = wish(&body(request, BODY_MAX_BYTES).await?).map_err(bad)?.to;
    if let (Some(asked), Some(wished)) = (&asked, &wished)
        && asked != wished
    {
        return Err(bad("the query and the body name two successors".to_owned()));
    }
    let Some(to) = asked.or(wished).filter(|to| !to.is_empty()) else { return Ok(None) };
    status.directory().find(&to).map(Some).map_err(|why| bad(format!("to: {why}")))
}

/// `seconds` in the query: how long a pause lasts.
fn lasting(query: Option<&str>) -> Result<Option<Duration>, String> {
    let Some(given) = parameter(query, "seconds") else { return Ok(None) };
    let seconds = given.parse().ok().filter(|seconds| (1..=PAUSE_MAX.as_secs()).contains(seconds));
    let wrong = || format!("seconds: '{given}' is not a number from 1 to {}", PAUSE_MAX.as_secs());
    seconds.map(|seconds| Some(Duration::from_secs(seconds))).ok_or_else(wrong)
}

/// Reads a small body within the time limit. A body with a larger announced size is refused at
/// once.
pub async fn body(request: Request<Incoming>, max: usize) -> Result<Bytes, (StatusCode, String)> {
    let too_long = || {
        let why = format!("the body is longer than {max} bytes");
        Err((StatusCode::PAYLOAD_TOO_LARGE, why))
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

fn wish(body: &Bytes) -> Result<Wish, String> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(Wish::default());
    }
    serde_json::from_slice(body)
        .map_err(|error| format!("the body is not like {{\"to\":\"10.0.0.1\"}}: {error}"))
}

/// The answer at the end of a request to this path; `None`: the node is stopping.
pub fn served(served: Option<Served>, visit: &Visit, path: &str) -> Answer {
    match served {
        Some(Served::Here(reply)) => replied(reply),
        Some(Served::Elsewhere(ip)) => elsewhere(visit, ip, path),
        None => refused(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping"),
    }
}

fn replied(reply: Reply) -> Answer {
    let (verdict, text) = reply.map_or_else(|refusal| refusal, |text| (Verdict::Done, text));
    let code = match verdict {
        Verdict::Done => StatusCode::OK,
        Verdict::Conflict => StatusCode::CONFLICT,
        Verdict::Unfit => StatusCode::UNPROCESSABLE_ENTITY,
        Verdict::Failed => StatusCode::INTERNAL_SERVER_ERROR,
    };
    outcome(code, verdict.word(), &text)
}

pub fn refused(code: StatusCode, text: &str) -> Answer {
    let mut answer = outcome(code, "refused", text);
    if code == StatusCode::UNAUTHORIZED {
        answer.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    answer
}

pub fn outcome(code: StatusCode, verdict: &str, text: &str) -> Answer {
    crate::json(code, &Outcome { verdict: verdict.to_owned(), text: text.to_owned() })
}

/// The requester that the query of a request from this address names.
pub fn requester(query: Option<&str>, address: Option<IpAddr>) -> Requester {
    let text = |name| parameter(query, name).unwrap_or_default();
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
        assert_eq!(parameter(Some(query), "to").as_deref(), Some("fd00::1"));
        let long = format!("by={}&reason={}", "a".repeat(999), "b".repeat(999));
        let who = requester(Some(&long), None);
        assert_eq!((who.by.len(), who.reason.len()), (64, 256));
        assert_eq!(requester(None, None).to_string(), "somebody");
    }
}
