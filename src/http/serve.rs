//! Connections: limits on their number, duration and size.
//!
//! Clients that send slowly, send nothing or never read are disconnected. However many there are,
//! probes still get through, and memory stays bounded.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hive_net::Listener;
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use crate::Answer;

/// Time limit for the head of a request, and for the next request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time a connection accepts no further request. This also limits clients that send or
/// read slowly.
const CONNECTION_MAX: Duration = Duration::from_secs(60);
/// Time that remains for the current request: more than any request may take.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(25);
/// Above this number of connections one of them is closed, so that silent ones cannot block probes.
const CONNECTIONS_MAX: usize = 256;
/// Maximum size of the head of a request, and of data that is read ahead of a body.
const HEAD_MAX_BYTES: usize = 16 * 1024;
const HEADERS_MAX: usize = 64;
/// After an answer the rest of the request is read, up to this size and time. Closing with unread
/// data would reset the connection, and the client could lose the answer.
const REST_MAX_BYTES: usize = 256 * 1024;
const REST_MAX: Duration = Duration::from_millis(500);
/// hyper does not send this answer by itself.
const HEAD_TOO_SLOW: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// What answers requests.
pub trait Answers: Clone + Send + Sync + Unpin + 'static {
    /// Answers a request.
    fn answer(
        &self,
        visit: &Visit,
        request: Request<Incoming>,
    ) -> impl Future<Output = Answer> + Send;

    /// Takes a connection after [`Visit::upgrade`], with the bytes that were already read from it.
    fn take(&self, _: TcpStream, _: Bytes) {}
}

/// The connection of a request.
#[derive(Clone, Debug, Default)]
pub struct Visit {
    /// The local address.
    pub local: Option<SocketAddr>,
    /// The IP address of the client.
    pub remote: Option<IpAddr>,
    /// When the connection is closed, even during a request.
    pub cut_at: Option<Instant>,
    waiting: Arc<AtomicBool>,
    upgraded: Arc<AtomicBool>,
    /// Part of a download was sent since this was last read.
    moved: Arc<AtomicBool>,
}

impl Visit {
    /// While the returned value exists, the client waits for a result of the node, and its
    /// connection is not the first to be closed. The client must not be able to prolong this state.
    pub fn wait(&self) -> Waiting<'_> {
        self.waiting.store(true, Ordering::Relaxed);
        Waiting(&self.waiting)
    }

    /// This connection sends a part of a download. It may live for as long as that continues, and is
    /// not the first to be closed.
    pub fn download(&self) {
        self.waiting.store(true, Ordering::Relaxed);
        self.moved.store(true, Ordering::Relaxed);
    }

    /// After this answer the connection speaks another protocol, and is not this server's any more.
    pub fn upgrade(&self) {
        self.upgraded.store(true, Ordering::Relaxed);
    }
}

/// See [`Visit::wait`].
pub struct Waiting<'a>(&'a AtomicBool);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Accepts and serves connections, forever.
pub(super) async fn accept(mut listener: Listener, site: impl Answers) {
    let mut connections = JoinSet::new();
    let mut by_age: VecDeque<(Visit, AbortHandle)> = VecDeque::new();
    loop {
        let (stream, remote) = listener.accept().await;
        while connections.try_join_next().is_some() {}
        by_age.retain(|(_, connection)| !connection.is_finished());
        if by_age.len() >= CONNECTIONS_MAX {
            make_room(&mut by_age);
        }
        let local = stream.local_addr().ok();
        let cut_at = Some(Instant::now() + CONNECTION_MAX + LAST_ANSWER_MAX);
        let visit = Visit { local, remote: Some(remote.ip()), cut_at, ..Visit::default() };
        let connection = connections.spawn(serve(stream, visit.clone(), site.clone()));
        by_age.push_back((visit, connection));
    }
}

/// Closes the oldest connection that does not wait for the node, otherwise the oldest of all.
fn make_room(by_age: &mut VecDeque<(Visit, AbortHandle)>) {
    let idle = by_age.iter().position(|(visit, _)| !visit.waiting.load(Ordering::Relaxed));
    if let Some((_, connection)) = by_age.remove(idle.unwrap_or_default()) {
        connection.abort();
    }
}

/// Serves one connection until its end.
async fn serve(stream: TcpStream, visit: Visit, site: impl Answers) {
    let (upgraded, moved) = (visit.upgraded.clone(), visit.moved.clone());
    let pages = site.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let (site, visit) = (pages.clone(), visit.clone());
        Box::pin(async move { Ok::<Answer, Infallible>(site.answer(&visit, request).await) })
    });
    let mut connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_MAX_BYTES)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut ended =
        timeout(CONNECTION_MAX, poll_fn(|cx| connection.poll_without_shutdown(cx))).await;
    if ended.is_err() {
        Pin::new(&mut connection).graceful_shutdown();
        ended = timeout(LAST_ANSWER_MAX, poll_fn(|cx| connection.poll_without_shutdown(cx))).await;
    }
    while ended.is_err() && moved.swap(false, Ordering::Relaxed) {
        ended = timeout(LAST_ANSWER_MAX, poll_fn(|cx| connection.poll_without_shutdown(cx))).await;
    }
    let Ok(ended) = ended else { return };
    let left = connection.into_parts();
    let mut stream = left.io.into_inner();
    if ended.is_ok() && upgraded.load(Ordering::Relaxed) {
        return site.take(stream, left.read_buf);
    }
    if let Err(error) = ended {
        tracing::debug!("HTTP: a connection ended early: {error}");
        if error.is_timeout() && !left.read_buf.is_empty() {
            // This fits into the buffer of the socket, unless the client reads nothing.
            let _ = stream.try_write(HEAD_TOO_SLOW);
        }
    }
    // Whatever the result is, the connection closes.
    let _ = timeout(REST_MAX, finish(&mut stream)).await;
}

/// Shuts down the sending side, and reads the rest of the request.
async fn finish(stream: &mut TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut unread = [0; 1024];
    let mut left = REST_MAX_BYTES;
    while left > 0 {
        match stream.read(&mut unread).await? {
            0 => break,
            count => left = left.saturating_sub(count),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_waits_for_the_hive_is_not_the_first_to_go() {
        let mut all = JoinSet::new();
        let mut by_age: VecDeque<(Visit, AbortHandle)> =
            (0..3).map(|_| (Visit::default(), all.spawn(std::future::pending::<()>()))).collect();
        let oldest = by_age[0].0.clone();
        let waiting = oldest.wait();
        make_room(&mut by_age);
        assert_eq!(by_age.len(), 2);
        assert!(Arc::ptr_eq(&by_age[0].0.waiting, &oldest.waiting), "the second one has gone");
        drop(waiting);
        make_room(&mut by_age);
        assert!(!Arc::ptr_eq(&by_age[0].0.waiting, &oldest.waiting));
        let others: Vec<Visit> = by_age.iter().map(|(visit, _)| visit.clone()).collect();
        let _all_wait: Vec<Waiting<'_>> = others.iter().map(Visit::wait).collect();
        make_room(&mut by_age);
        assert!(by_age.is_empty(), "there is always room for one more");
    }
}
