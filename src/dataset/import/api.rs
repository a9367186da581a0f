//! `/import`: the hive takes over the data of a server outside of it.
//!
//! `POST /import` begins with the server that the body names, `POST /import/cutover` ends the writes to that server and
//! replaces the data of the hive by its data, and `POST /import/abort` ends the import. They need the secret of the hive.
//! `GET /import` shows the state, also with a view secret. Passwords are only in the body, which is never logged.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use hive_http::serve::HttpContext;
use hive_http::{HttpResponse, RoutedReply, asks, json_response, query_parameter};
use hive_status::requester::Requester;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use secrecy::SecretString;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

/// The path of the state, and of the request that begins an import.
pub const IMPORT_PATH: &str = "/import";
/// The path of the request that ends it with the data of the other server.
pub const CUTOVER_PATH: &str = "/import/cutover";
/// The path of the request that ends it without.
pub const ABORT_PATH: &str = "/import/abort";
/// The path of the request with which an importing node asks another one to watch its cutover.
pub const WATCH_PATH: &str = "/import/watch";
/// The longest time for which the writers of the old server wait after the cutover.
pub const MAX_HOLD_SECONDS: u64 = 60;
/// The largest body: a few certificates.
const MAX_IMPORT_BODY_BYTES: usize = 64 << 10;

/// The body of `POST /import`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartImport {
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

impl fmt::Debug for StartImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Begin").field("from", &self.from).finish_non_exhaustive()
    }
}

/// The body of `POST /import/watch`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchCutover {
    /// The old server.
    pub old: StartImport,
    /// The Redis that imports its data.
    pub redis: SocketAddr,
    /// Its run id.
    pub run_id: String,
    /// For how many seconds the clients of the old server wait after the cutover.
    pub hold: u64,
}

/// What the node has to do.
#[derive(Debug)]
pub enum ImportCommand {
    /// Begin to import.
    Start(Box<StartImport>),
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
    Watch(Box<WatchCutover>),
}

/// A request for the node.
#[derive(Debug)]
pub struct ImportRequest {
    /// What.
    pub command: ImportCommand,
    /// Who sent it.
    pub requester: Requester,
    /// The channel for the result. It is closed when the client no longer waits.
    pub reply: oneshot::Sender<RoutedReply>,
}

/// How far an import is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportPhase {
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
    /// As [`ImportPhase::Failed`], because somebody wanted that.
    Aborted,
}

impl ImportPhase {
    /// Whether an import runs.
    pub fn is_running(self) -> bool {
        matches!(self, ImportPhase::Saving | ImportPhase::Copying | ImportPhase::Following)
    }
}

/// The answer to `GET /import`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStatus {
    /// How far it is.
    pub state: ImportPhase,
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
pub struct ImportEndpoint {
    /// Receives the requests.
    pub requests: mpsc::Sender<ImportRequest>,
    /// Has the state.
    pub status: watch::Receiver<ImportStatus>,
}

impl ImportEndpoint {
    pub async fn handle(&self, context: &HttpContext, request: Request<Incoming>) -> HttpResponse {
        let path = request.uri().path().to_owned();
        if request.method() == Method::GET {
            let status = self.status.borrow().clone();
            return json_response(StatusCode::OK, &status);
        }
        let query = request.uri().query().map(str::to_owned);
        let requester = asks::requester(query.as_deref(), context.remote);
        let command = match parse_import_command(&path, query.as_deref(), request).await {
            Ok(command) => command,
            Err((code, reason)) => return asks::refusal_response(code, &reason),
        };
        let (reply, reply_rx) = oneshot::channel();
        let import_request = ImportRequest { command, requester, reply };
        if self.requests.try_send(import_request).is_err() {
            let reason =
                "this node is starting or stopping, or busy with another request: try again";
            return asks::refusal_response(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
        let _waiting = context.mark_waiting();
        asks::routed_response(
            reply_rx.await.ok(),
            context,
            &format!("{path}?{}", query.unwrap_or_default()),
        )
    }
}

async fn parse_import_command(
    path: &str,
    query: Option<&str>,
    request: Request<Incoming>,
) -> Result<ImportCommand, (StatusCode, String)> {
    let bad_request = |reason: String| (StatusCode::BAD_REQUEST, reason);
    match path {
        ABORT_PATH => Ok(ImportCommand::Abort),
        CUTOVER_PATH => {
            let hold = query_parameter(query, "hold").map_or(Ok(0), |hold| hold.parse());
            match hold.ok().filter(|hold| *hold <= MAX_HOLD_SECONDS) {
                Some(hold) => Ok(ImportCommand::Cutover {
                    hold: Duration::from_secs(hold),
                    force: query_parameter(query, "force").as_deref() == Some("1"),
                }),
                None => Err(bad_request(format!(
                    "hold must be a number of seconds, at most {MAX_HOLD_SECONDS}"
                ))),
            }
        }
        _ => {
            let body = asks::read_body(request, MAX_IMPORT_BODY_BYTES).await?;
            let command =
                match path == WATCH_PATH {
                    true => serde_json::from_slice(&body)
                        .map(|watch| ImportCommand::Watch(Box::new(watch))),
                    false => serde_json::from_slice(&body)
                        .map(|start| ImportCommand::Start(Box::new(start))),
                };
            // An error of the parser could quote a password.
            command.map_err(|_| {
                bad_request("the body is not like {\"from\":\"redis://old:6379\"}".to_owned())
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_never_logged_with_its_password() {
        let body = r#"{"from":"redis://old:6379","password":"sesame","replace":true}"#;
        let start: StartImport = serde_json::from_str(body).expect("a request");
        assert!(start.password.is_some() && start.replace && !start.discard);
        let debug = format!("{:?}", ImportCommand::Start(Box::new(start)));
        assert!(debug.contains("old:6379") && !debug.contains("sesame"), "{debug}");
    }
}
