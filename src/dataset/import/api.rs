//! The HTTP endpoint of imports.
//!
//! `POST /import` starts to replicate from the server that the body names. `POST /import/cutover`
//! stops the writes to that server and replaces the data of the hive by its data. `POST
//! /import/abort` cancels the import. These requests need the secret of the hive. `GET /import`
//! shows the state, also with a view secret. Passwords travel only in the body, which is never
//! logged.

use std::time::Duration;

use hive_http::admin;
use hive_http::response::{HttpResponse, json_response, refusal_response};
use hive_http::server::{HttpContext, query_parameter, read_body};
use hive_operations::import::CutoverOptions;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::sync::{mpsc, oneshot, watch};

use super::credentials::MAX_CA_BYTES;
use super::messages::{ImportCommand, ImportRequest, ImportStatus};

pub const IMPORT_PATH: &str = "/import";
pub const CUTOVER_PATH: &str = "/import/cutover";
pub const ABORT_PATH: &str = "/import/abort";
/// An importing node uses this path to ask another node to watch its cutover.
pub const WATCH_PATH: &str = "/import/watch";
/// The upper limit of `--hold`: how long the writers of the old server may wait after the cutover.
pub const MAX_HOLD_SECONDS: u64 = 60;
/// The size limit of a request body. JSON makes a CA file somewhat longer.
const MAX_IMPORT_BODY_BYTES: usize = 2 * MAX_CA_BYTES;

/// Passes requests to the import task, and serves its status.
#[derive(Clone, Debug)]
pub struct ImportEndpoint {
    pub requests: mpsc::Sender<ImportRequest>,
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
        let requester = admin::requester(query.as_deref(), context.remote);
        let command = match parse_import_command(&path, query.as_deref(), request).await {
            Ok(command) => command,
            Err((code, reason)) => return refusal_response(code, &reason),
        };
        let (reply, reply_rx) = oneshot::channel();
        let import_request = ImportRequest { command, requester, reply };
        if self.requests.try_send(import_request).is_err() {
            let reason =
                "this node is starting or stopping, or busy with another request: try again";
            return refusal_response(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
        let _waiting = context.mark_waiting();
        admin::routed_response(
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
                Some(hold) => Ok(ImportCommand::Cutover(CutoverOptions {
                    hold: Duration::from_secs(hold),
                    force: query_parameter(query, "force").as_deref() == Some("1"),
                })),
                None => Err(bad_request(format!(
                    "hold must be a number of seconds, at most {MAX_HOLD_SECONDS}"
                ))),
            }
        }
        _ => {
            let body = read_body(request, MAX_IMPORT_BODY_BYTES).await?;
            let command =
                match path == WATCH_PATH {
                    true => serde_json::from_slice(&body)
                        .map(|watch| ImportCommand::Watch(Box::new(watch))),
                    false => serde_json::from_slice(&body)
                        .map(|start| ImportCommand::Start(Box::new(start))),
                };
            // The parser's error is dropped, because it could quote a password.
            command.map_err(|_| {
                bad_request("the body is not like {\"from\":\"redis://old:6379\"}".to_owned())
            })
        }
    }
}
