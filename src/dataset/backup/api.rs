//! `GET /backup`: sends the newest backup, or with `?fresh` a copy that is made for this request.
//!
//! The request needs the secret of the hive. If another node has the file, the answer is a
//! redirect.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use hive_http::client::NOTE_HEADER;
use hive_http::response::{HttpResponse, admin_response, download_response};
use hive_http::server::{HttpContext, redirect_to_node};
use hive_redis::rdb::into_stream;
use hyper::StatusCode;
use hyper::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, HeaderValue, RETRY_AFTER};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::{BackupDownload, BackupLookup, BackupRequest};

pub const BACKUP_PATH: &str = "/backup";
/// How many downloads may run at the same time.
const MAX_DOWNLOADS: usize = 4;
/// How long a request waits for the start of the download before the client is asked to retry.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(20);

/// Passes `GET /backup` to the backup task, and streams the answer.
#[derive(Clone, Debug)]
pub struct BackupEndpoint {
    requests: mpsc::Sender<BackupRequest>,
    permits: Arc<Semaphore>,
}

impl BackupEndpoint {
    pub fn new(requests: mpsc::Sender<BackupRequest>) -> BackupEndpoint {
        BackupEndpoint { requests, permits: Arc::new(Semaphore::new(MAX_DOWNLOADS)) }
    }

    pub async fn handle(&self, context: &HttpContext, query: Option<&str>) -> HttpResponse {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            return retry_later_response("too many downloads are running: try again");
        };
        let mut parameters = query.unwrap_or_default().split('&');
        let fresh = parameters.any(|parameter| parameter.split('=').next() == Some("fresh"));
        let (reply, reply_rx) = oneshot::channel();
        if self.requests.try_send(BackupRequest { fresh, reply }).is_err() {
            return retry_later_response("this node is starting or stopping: try again");
        }
        let _waiting = context.mark_waiting();
        match tokio::time::timeout(FIRST_BYTE_TIMEOUT, reply_rx).await {
            Ok(Ok(BackupLookup::Local(download))) => backup_response(context, download, permit),
            Ok(Ok(BackupLookup::Redirect(ip))) => redirect_to_node(context, ip, BACKUP_PATH),
            Ok(Ok(BackupLookup::RetryLater(reason))) => retry_later_response(&reason),
            Ok(Ok(BackupLookup::Missing(reason))) => {
                admin_response(StatusCode::NOT_FOUND, "unfit", &reason)
            }
            Ok(Err(_)) => retry_later_response("this node is stopping"),
            Err(_) => retry_later_response("Redis has not begun to send a copy yet: try again"),
        }
    }
}

fn retry_later_response(reason: &str) -> HttpResponse {
    let mut response = admin_response(StatusCode::SERVICE_UNAVAILABLE, "conflict", reason);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
    response
}

fn backup_response(
    context: &HttpContext,
    download: BackupDownload,
    permit: OwnedSemaphorePermit,
) -> HttpResponse {
    let BackupDownload { name, bytes, note, chunks } = download;
    let chunks = into_stream(chunks).inspect(move |_| {
        let _held_until_the_end = &permit;
    });
    let mut response = download_response(context, chunks);
    let headers = response.headers_mut();
    if let Some(bytes) = bytes {
        headers.insert(CONTENT_LENGTH, bytes.into());
    }
    if let Some(note) = note.and_then(|note| HeaderValue::from_str(&note).ok()) {
        headers.insert(NOTE_HEADER, note);
    }
    if let Ok(name) = HeaderValue::from_str(&format!("attachment; filename=\"{name}\"")) {
        headers.insert(CONTENT_DISPOSITION, name);
    }
    response
}
