//! `GET /backup`: sends the newest backup, or with `?fresh` a copy that is made for this request.
//!
//! The request needs the secret of the hive, like requests that change something. If another node has
//! the file, the answer is a redirect.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::unfold;
use hive_http::serve::Visit;
use hive_http::{Answer, asks, streamed};
use hive_redis::rdb::Part;
use hyper::StatusCode;
use hyper::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, HeaderValue, RETRY_AFTER};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// The path of the request.
pub const PATH: &str = "/backup";
/// Maximum number of downloads at the same time.
const DOWNLOADS_MAX: usize = 4;
/// How long a client waits for the first byte.
const BEGIN_MAX: Duration = Duration::from_secs(20);

/// A request for a backup.
#[derive(Debug)]
pub struct Wanted {
    /// A new copy, not the newest file.
    pub fresh: bool,
    /// The channel for the answer.
    pub found: oneshot::Sender<Found>,
}

/// Where a backup is.
#[derive(Debug)]
pub enum Found {
    /// Here.
    Here(Download),
    /// This node has one.
    Elsewhere(IpAddr),
    /// There will be one later. The reason is a sentence.
    Later(String),
    /// There is none. The reason is a sentence.
    Missing(String),
}

/// A backup on its way.
#[derive(Debug)]
pub struct Download {
    /// The name of the file.
    pub name: String,
    /// Its length, if it is known.
    pub bytes: Option<u64>,
    /// Its content.
    pub parts: mpsc::Receiver<Part>,
}

/// Forwards requests for backups to the node.
#[derive(Clone, Debug)]
pub struct Backups {
    wanted: mpsc::Sender<Wanted>,
    seats: Arc<Semaphore>,
}

impl Backups {
    /// `wanted` receives the requests.
    pub fn new(wanted: mpsc::Sender<Wanted>) -> Backups {
        Backups { wanted, seats: Arc::new(Semaphore::new(DOWNLOADS_MAX)) }
    }

    pub async fn answer(&self, visit: &Visit, query: Option<&str>) -> Answer {
        let Ok(seat) = Arc::clone(&self.seats).try_acquire_owned() else {
            return later("too many downloads are running: try again");
        };
        let mut words = query.unwrap_or_default().split('&');
        let fresh = words.any(|word| word.split('=').next() == Some("fresh"));
        let (found, answer) = oneshot::channel();
        if self.wanted.try_send(Wanted { fresh, found }).is_err() {
            return later("this node is starting or stopping: try again");
        }
        let _waiting = visit.wait();
        match tokio::time::timeout(BEGIN_MAX, answer).await {
            Ok(Ok(Found::Here(download))) => send(visit, download, seat),
            Ok(Ok(Found::Elsewhere(ip))) => hive_http::elsewhere(visit, ip, PATH),
            Ok(Ok(Found::Later(why))) => later(&why),
            Ok(Ok(Found::Missing(why))) => asks::outcome(StatusCode::NOT_FOUND, "unfit", &why),
            Ok(Err(_)) => later("this node is stopping"),
            Err(_) => later("Redis has not begun to send a copy yet: try again"),
        }
    }
}

fn later(why: &str) -> Answer {
    let mut answer = asks::outcome(StatusCode::SERVICE_UNAVAILABLE, "conflict", why);
    answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
    answer
}

fn send(visit: &Visit, download: Download, seat: OwnedSemaphorePermit) -> Answer {
    let Download { name, bytes, parts } = download;
    let pieces = unfold((parts, visit.clone(), seat), |(mut parts, visit, seat)| async {
        let piece = match parts.recv().await {
            Some(Part::Bytes(bytes)) => Ok(bytes.into()),
            Some(Part::End) => return None,
            // The connection breaks, so that the client notices.
            None => Err(io::Error::other("the copy was not complete")),
        };
        visit.download();
        Some((piece, (parts, visit, seat)))
    });
    let mut answer = streamed("application/octet-stream", pieces);
    let headers = answer.headers_mut();
    if let Some(bytes) = bytes {
        headers.insert(CONTENT_LENGTH, bytes.into());
    }
    if let Ok(name) = HeaderValue::from_str(&format!("attachment; filename=\"{name}\"")) {
        headers.insert(CONTENT_DISPOSITION, name);
    }
    answer
}
