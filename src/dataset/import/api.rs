//! `/import`: the hive takes over the data of a server outside of it.
//!
//! `POST /import` begins with the server that the body names, `POST /import/cutover` ends the writes to that server and
//! replaces the data of the hive by its data, and `POST /import/abort` ends the import. They need the secret of the hive.
//! `GET /import` shows the state, also with a view secret. Passwords are only in the body, which is never logged.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use hive_http::serve::Visit;
use hive_http::{Answer, Served, asks, json, parameter};
use hive_status::requester::Requester;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use secrecy::SecretString;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

/// The path of the state, and of the request that begins an import.
pub const PATH: &str = "/import";
/// The path of the request that ends it with the data of the other server.
pub const CUTOVER: &str = "/import/cutover";
/// The path of the request that ends it without.
pub const ABORT: &str = "/import/abort";
/// The path of the request with which an importing node asks another one to watch its cutover.
pub const WATCH: &str = "/import/watch";
/// The longest time for which the writers of the old server wait after the cutover.
pub const HOLD_MAX: u64 = 60;
/// The largest body: a few certificates.
const BODY_MAX: usize = 64 << 10;

/// The body of `POST /import`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Begin {
    /// The address of the server, without a password.
    pub from: String,
    /// Its password.
    #[serde(default, deserialize_with = "secret")]
    pub password: Option<SecretString>,
    /// The certificates that sign its own (PEM).
    #[serde(default)]
    pub ca: Option<String>,
    /// The hive may have data, which is replaced.
    #[serde(default)]
    pub replace: bool,
    /// That data may be discarded without a copy.
    #[serde(default)]
    pub discard: bool,
}

fn secret<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<SecretString>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.map(SecretString::from))
}

impl fmt::Debug for Begin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Begin").field("from", &self.from).finish_non_exhaustive()
    }
}

/// The body of `POST /import/watch`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watch {
    /// The old server.
    pub old: Begin,
    /// The Redis that imports its data.
    pub redis: SocketAddr,
    /// Its run id.
    pub run_id: String,
    /// For how many seconds the clients of the old server wait after the cutover.
    pub hold: u64,
}

/// What the node has to do.
#[derive(Debug)]
pub enum Wish {
    /// Begin to import.
    Begin(Box<Begin>),
    /// Make the data of the old server those of the hive.
    Cutover {
        /// How long the clients of that server wait with their writes, until they are disconnected.
        hold: Duration,
        /// Take over what the hive has, even if that server does not take part.
        force: bool,
    },
    /// End the import, and leave everything as it was.
    Abort,
    /// Watch the cutover of another node.
    Watch(Box<Watch>),
}

/// A request for the node.
#[derive(Debug)]
pub struct Wanted {
    /// What.
    pub wish: Wish,
    /// Who sent it.
    pub requester: Requester,
    /// The channel for the result. It is closed when the client no longer waits.
    pub reply: oneshot::Sender<Served>,
}

/// How far an import is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// This node has imported nothing since it started.
    #[default]
    None,
    /// The present data of the hive is saved.
    Saving,
    /// The local Redis receives a copy of the data.
    Copying,
    /// It has the copy, and receives every write.
    Following,
    /// The hive has taken over.
    Done,
    /// It ended without a result, and the hive has its old data.
    Failed,
    /// As [`Phase::Failed`], because somebody wanted that.
    Aborted,
}

impl Phase {
    /// Whether an import runs.
    pub fn runs(self) -> bool {
        matches!(self, Phase::Saving | Phase::Copying | Phase::Following)
    }
}

/// The answer to `GET /import`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStatus {
    /// How far it is.
    pub state: Phase,
    /// The address of the old server, without a password.
    pub from: String,
    /// The number of bytes that have arrived.
    pub received_bytes: u64,
    /// Bytes of writes that the local Redis lacks; `None` until it has the copy.
    pub lag_bytes: Option<u64>,
    /// The number of keys at the old server.
    pub keys: u64,
    /// Since when the old server has been away; `None`: it is there.
    #[serde(default)]
    pub away_since: Option<String>,
    /// The result, or why there is none.
    pub text: String,
}

/// Forwards requests to the node.
#[derive(Clone, Debug)]
pub struct Imports {
    /// Receives the requests.
    pub wanted: mpsc::Sender<Wanted>,
    /// Has the state.
    pub shown: watch::Receiver<ImportStatus>,
}

impl Imports {
    pub async fn answer(&self, visit: &Visit, request: Request<Incoming>) -> Answer {
        let path = request.uri().path().to_owned();
        if request.method() == Method::GET {
            let shown = self.shown.borrow().clone();
            return json(StatusCode::OK, &shown);
        }
        let query = request.uri().query().map(str::to_owned);
        let requester = asks::requester(query.as_deref(), visit.remote);
        let wish = match wish(&path, query.as_deref(), request).await {
            Ok(wish) => wish,
            Err((code, why)) => return asks::refused(code, &why),
        };
        let (reply, served) = oneshot::channel();
        let wanted = Wanted { wish, requester, reply };
        if self.wanted.try_send(wanted).is_err() {
            let why = "this node is starting or stopping, or busy with another request: try again";
            return asks::refused(StatusCode::SERVICE_UNAVAILABLE, why);
        }
        let _waiting = visit.wait();
        asks::served(served.await.ok(), visit, &format!("{path}?{}", query.unwrap_or_default()))
    }
}

async fn wish(
    path: &str,
    query: Option<&str>,
    request: Request<Incoming>,
) -> Result<Wish, (StatusCode, String)> {
    let bad = |why: String| (StatusCode::BAD_REQUEST, why);
    match path {
        ABORT => Ok(Wish::Abort),
        CUTOVER => {
            let hold = parameter(query, "hold").map_or(Ok(0), |hold| hold.parse());
            match hold.ok().filter(|hold| *hold <= HOLD_MAX) {
                Some(hold) => Ok(Wish::Cutover {
                    hold: Duration::from_secs(hold),
                    force: parameter(query, "force").as_deref() == Some("1"),
                }),
                None => Err(bad(format!("hold must be a number of seconds, at most {HOLD_MAX}"))),
            }
        }
        _ => {
            let body = asks::body(request, BODY_MAX).await?;
            let wish = match path == WATCH {
                true => serde_json::from_slice(&body).map(|watch| Wish::Watch(Box::new(watch))),
                false => serde_json::from_slice(&body).map(|begin| Wish::Begin(Box::new(begin))),
            };
            // An error of the parser could quote a password.
            wish.map_err(|_| bad("the body is not like {\"from\":\"redis://old:6379\"}".to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_never_logged_with_its_password() {
        let body = r#"{"from":"redis://old:6379","password":"sesame","replace":true}"#;
        let begin: Begin = serde_json::from_str(body).expect("a request");
        assert!(begin.password.is_some() && begin.replace && !begin.discard);
        let shown = format!("{:?}", Wish::Begin(Box::new(begin)));
        assert!(shown.contains("old:6379") && !shown.contains("sesame"), "{shown}");
    }
}
