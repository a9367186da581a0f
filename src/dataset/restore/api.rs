//! `PUT /restore?hive=NAME`: replaces the data of the hive by the RDB file in the body.
//!
//! The request needs the secret of the hive. The name protects from restoring into the wrong one. The body is read
//! only when the node is ready for it, so a client that waits for `100 Continue` sends nothing in vain. If another node
//! has to load the file, the answer is a redirect.

use std::sync::Arc;
use std::time::Duration;

use hive_http::serve::Visit;
use hive_http::{Answer, Served, asks, parameter};
use hive_redis::rdb::Part;
use hive_status::requester::Requester;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{interval, timeout};

/// The path of the request.
pub const PATH: &str = "/restore";
/// A client that sends nothing for this long has left.
const STALL: Duration = Duration::from_secs(30);
/// How often the connection is marked as used: more often than the server checks it.
const SIGN: Duration = Duration::from_secs(5);
/// Number of pieces of the file between the client and Redis.
const PIECES: usize = 4;
/// The longest name of a file that is written to the log and the journal.
const FILE_MAX: usize = 100;

/// A file for the node.
#[derive(Debug)]
pub struct Upload {
    /// The hive for which it is meant.
    pub hive: String,
    /// Its name, for people.
    pub file: String,
    /// The person or program behind it.
    pub requester: Requester,
    /// The present data may be discarded without a copy.
    pub discard: bool,
    /// Takes the channel into which the content is written. Until then the client waits.
    pub begin: oneshot::Sender<mpsc::Sender<Part>>,
    /// The channel for the result. It is closed when the client no longer waits.
    pub reply: oneshot::Sender<Served>,
}

/// Forwards files to the node, one at a time.
#[derive(Clone, Debug)]
pub struct Restores {
    wanted: mpsc::Sender<Upload>,
    seat: Arc<Semaphore>,
}

impl Restores {
    /// `wanted` receives the files.
    pub fn new(wanted: mpsc::Sender<Upload>) -> Restores {
        Restores { wanted, seat: Arc::new(Semaphore::new(1)) }
    }

    pub async fn answer(&self, visit: &Visit, request: Request<Incoming>) -> Answer {
        let query = request.uri().query().map(str::to_owned);
        let query = query.as_deref();
        let Some(hive) = parameter(query, "hive") else {
            return asks::refused(StatusCode::BAD_REQUEST, "name the hive: /restore?hive=NAME");
        };
        let file = parameter(query, "file").unwrap_or("a file".into());
        let file = file.chars().filter(|c| !c.is_control()).take(FILE_MAX).collect();
        let seat = self.seat.try_acquire();
        let requester = asks::requester(query, visit.remote);
        let (begin, mut begun) = oneshot::channel();
        let (reply, mut served) = oneshot::channel();
        let discard = parameter(query, "discard").as_deref() == Some("yes");
        let upload = Upload { hive: hive.into_owned(), file, requester, discard, begin, reply };
        if seat.is_err() || self.wanted.try_send(upload).is_err() {
            let why =
                "this node is starting or stopping, or restores another file: try again later";
            return asks::refused(StatusCode::SERVICE_UNAVAILABLE, why);
        }
        let mut signs = interval(SIGN);
        let pump = async {
            if let Ok(to) = (&mut begun).await {
                pass_on(request.into_body(), to).await;
            }
            // The result comes by itself.
            std::future::pending::<()>().await;
        };
        tokio::pin!(pump);
        let served = loop {
            tokio::select! { biased;
                served = &mut served => break served,
                () = &mut pump => {}
                _ = signs.tick() => visit.download(),
            }
        };
        asks::served(served.ok(), visit, &format!("{PATH}?{}", query.unwrap_or_default()))
    }
}

/// Writes the body into the channel, and [`Part::End`] only behind the whole of it.
async fn pass_on(mut body: Incoming, to: mpsc::Sender<Part>) {
    loop {
        match timeout(STALL, body.frame()).await {
            Ok(Some(Ok(frame))) => {
                let Ok(data) = frame.into_data() else { continue };
                if to.send(Part::Bytes(data.into())).await.is_err() {
                    return;
                }
            }
            Ok(None) => {
                // The node may have stopped reading.
                let _ = to.send(Part::End).await;
                return;
            }
            // The client has left.
            Ok(Some(Err(_))) | Err(_) => return,
        }
    }
}

/// The queue for the content of a file.
pub fn content() -> (mpsc::Sender<Part>, mpsc::Receiver<Part>) {
    mpsc::channel(PIECES)
}
