//! `PUT /restore?hive=NAME`: replaces the data of the hive by the RDB file in the body.
//!
//! The request needs the secret of the hive. The name guards against restoring into the wrong hive.
//! The body is read only when the node is ready for it, so a client that waits for `100 Continue`
//! sends nothing in vain. If another node has to load the file, the answer is a redirect.

use std::sync::Arc;
use std::time::Duration;

use hive_http::admin;
use hive_http::response::{HttpResponse, refusal_response};
use hive_http::server::{HttpContext, query_parameter};
use hive_redis::rdb::RdbChunk;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{interval, timeout};

use super::RestoreRequest;

pub const RESTORE_PATH: &str = "/restore";
/// An upload is cancelled if the client sends nothing for this long.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a running restore marks its connection as active, so that the HTTP server does not
/// close the connection as idle.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The client's file name is cut to this length for the log and the journal.
const MAX_FILE_NAME_CHARS: usize = 100;

/// Passes uploads to the restore task, one at a time.
#[derive(Clone, Debug)]
pub struct RestoreEndpoint {
    requests: mpsc::Sender<RestoreRequest>,
    permit: Arc<Semaphore>,
}

impl RestoreEndpoint {
    pub fn new(requests: mpsc::Sender<RestoreRequest>) -> RestoreEndpoint {
        RestoreEndpoint { requests, permit: Arc::new(Semaphore::new(1)) }
    }

    pub async fn handle(&self, context: &HttpContext, request: Request<Incoming>) -> HttpResponse {
        let query = request.uri().query().map(str::to_owned);
        let query = query.as_deref();
        let Some(hive) = query_parameter(query, "hive") else {
            return refusal_response(StatusCode::BAD_REQUEST, "name the hive: /restore?hive=NAME");
        };
        let file = query_parameter(query, "file").unwrap_or("a file".into());
        let file = file.chars().filter(|c| !c.is_control()).take(MAX_FILE_NAME_CHARS).collect();
        let permit = self.permit.try_acquire();
        let requester = admin::requester(query, context.remote);
        let (start_upload, mut start_rx) = oneshot::channel();
        let (reply, mut result) = oneshot::channel();
        let is_set = |name| query_parameter(query, name).as_deref() == Some("yes");
        let restore_request = RestoreRequest {
            hive: hive.into_owned(),
            file,
            requester,
            discard: is_set("discard"),
            force: is_set("force"),
            start_upload,
            reply,
        };
        if permit.is_err() || self.requests.try_send(restore_request).is_err() {
            let reason =
                "this node is starting or stopping, or restores another file: try again later";
            return refusal_response(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
        let mut progress = interval(PROGRESS_INTERVAL);
        let forwarding = async {
            if let Ok(sender) = (&mut start_rx).await {
                forward_body(request.into_body(), sender).await;
            }
            // The upload has ended. The `select!` below still has to wait for the result.
            std::future::pending::<()>().await;
        };
        tokio::pin!(forwarding);
        let result = loop {
            tokio::select! { biased;
                result = &mut result => break result,
                () = &mut forwarding => {}
                _ = progress.tick() => context.mark_progress(),
            }
        };
        admin::routed_response(
            result.ok(),
            context,
            &format!("{RESTORE_PATH}?{}", query.unwrap_or_default()),
        )
    }
}

/// Writes the body into the channel. [`RdbChunk::End`] follows only if the body is complete.
async fn forward_body(mut body: Incoming, sender: mpsc::Sender<RdbChunk>) {
    loop {
        match timeout(UPLOAD_IDLE_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => {
                let Ok(data) = frame.into_data() else { continue };
                if sender.send(RdbChunk::Bytes(data.into())).await.is_err() {
                    return;
                }
            }
            Ok(None) => {
                // The restore may have failed already and dropped the receiver.
                let _ = sender.send(RdbChunk::End).await;
                return;
            }
            // The client has disconnected or stalled.
            Ok(Some(Err(_))) | Err(_) => return,
        }
    }
}
