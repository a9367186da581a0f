//! Connections: limits on their number, duration and size.
//!
//! Clients that send slowly, send nothing or never read are disconnected. However many there are,
//! probes still get through, and memory stays bounded.

use std::borrow::Cow;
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
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{HeaderValue, LOCATION};
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::response::{HttpResponse, text_response};

/// Time limit for the head of a request, and for the next request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time a connection accepts no further request. This also limits clients that send or
/// read slowly.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);
/// Time that remains for the current request: more than any request may take.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
/// Above this number of connections one of them is closed, so that silent ones cannot block probes.
const MAX_CONNECTIONS: usize = 256;
/// Maximum size of the head of a request, and of data that is read ahead of a body.
const MAX_HEAD_BYTES: usize = 16 * 1024;
const MAX_HEADERS: usize = 64;
/// After an answer the rest of the request is read, up to this size and time. Closing with unread
/// data would reset the connection, and the client could lose the answer.
const MAX_LINGER_BYTES: usize = 256 * 1024;
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// hyper does not send this answer by itself.
const REQUEST_TIMEOUT_RESPONSE: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// What answers requests.
pub trait HttpHandler: Clone + Send + Sync + Unpin + 'static {
    /// Answers a request.
    fn handle(
        &self,
        context: &HttpContext,
        request: Request<Incoming>,
    ) -> impl Future<Output = HttpResponse> + Send;

    /// Takes a connection after [`HttpContext::mark_upgraded`], with the bytes that were already read from it.
    fn take_upgraded(&self, _: TcpStream, _: Bytes) {}
}

/// The connection of a request.
#[derive(Clone, Debug, Default)]
pub struct HttpContext {
    /// The local address.
    pub local: Option<SocketAddr>,
    /// The IP address of the client.
    pub remote: Option<IpAddr>,
    /// When the connection is closed, even during a request.
    pub close_at: Option<Instant>,
    waiting: Arc<AtomicBool>,
    upgraded: Arc<AtomicBool>,
    /// Part of a download was sent since this was last read.
    made_progress: Arc<AtomicBool>,
}

impl HttpContext {
    /// While the returned value exists, the client waits for a result of the node, and its
    /// connection is not the first to be closed. The client must not be able to prolong this state.
    pub fn mark_waiting(&self) -> WaitingGuard<'_> {
        self.waiting.store(true, Ordering::Relaxed);
        WaitingGuard(&self.waiting)
    }

    /// This connection sends a part of a download. It may live for as long as that continues, and is
    /// not the first to be closed.
    pub fn mark_progress(&self) {
        self.waiting.store(true, Ordering::Relaxed);
        self.made_progress.store(true, Ordering::Relaxed);
    }

    /// After this answer the connection speaks another protocol, and is not this server's any more.
    pub fn mark_upgraded(&self) {
        self.upgraded.store(true, Ordering::Relaxed);
    }
}

/// See [`HttpContext::mark_waiting`].
pub struct WaitingGuard<'a>(&'a AtomicBool);

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Accepts and serves connections, forever.
pub(super) async fn accept_connections(mut listener: Listener, handler: impl HttpHandler) {
    let mut connections = JoinSet::new();
    let mut by_age: VecDeque<(HttpContext, AbortHandle)> = VecDeque::new();
    loop {
        let (stream, remote) = listener.accept().await;
        while connections.try_join_next().is_some() {}
        by_age.retain(|(_, connection)| !connection.is_finished());
        if by_age.len() >= MAX_CONNECTIONS {
            evict_connection(&mut by_age);
        }
        let local = stream.local_addr().ok();
        let close_at = Some(Instant::now() + MAX_CONNECTION_AGE + LAST_RESPONSE_TIMEOUT);
        let context =
            HttpContext { local, remote: Some(remote.ip()), close_at, ..HttpContext::default() };
        let connection =
            connections.spawn(serve_connection(stream, context.clone(), handler.clone()));
        by_age.push_back((context, connection));
    }
}

/// Closes the oldest connection that does not wait for the node, otherwise the oldest of all.
fn evict_connection(by_age: &mut VecDeque<(HttpContext, AbortHandle)>) {
    let idle = by_age.iter().position(|(context, _)| !context.waiting.load(Ordering::Relaxed));
    if let Some((_, connection)) = by_age.remove(idle.unwrap_or_default()) {
        connection.abort();
    }
}

/// Serves one connection until its end.
async fn serve_connection(stream: TcpStream, context: HttpContext, handler: impl HttpHandler) {
    let (upgraded, made_progress) = (context.upgraded.clone(), context.made_progress.clone());
    let service_handler = handler.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let (handler, context) = (service_handler.clone(), context.clone());
        Box::pin(
            async move { Ok::<HttpResponse, Infallible>(handler.handle(&context, request).await) },
        )
    });
    let mut connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES)
        .max_headers(MAX_HEADERS)
        .serve_connection(TokioIo::new(stream), service);
    let mut result =
        timeout(MAX_CONNECTION_AGE, poll_fn(|cx| connection.poll_without_shutdown(cx))).await;
    if result.is_err() {
        Pin::new(&mut connection).graceful_shutdown();
        result = timeout(LAST_RESPONSE_TIMEOUT, poll_fn(|cx| connection.poll_without_shutdown(cx)))
            .await;
    }
    while result.is_err() && made_progress.swap(false, Ordering::Relaxed) {
        result = timeout(LAST_RESPONSE_TIMEOUT, poll_fn(|cx| connection.poll_without_shutdown(cx)))
            .await;
    }
    let Ok(result) = result else { return };
    let parts = connection.into_parts();
    let mut stream = parts.io.into_inner();
    if result.is_ok() && upgraded.load(Ordering::Relaxed) {
        return handler.take_upgraded(stream, parts.read_buf);
    }
    if let Err(error) = result {
        tracing::debug!("HTTP: a connection ended early: {error}");
        if error.is_timeout() && !parts.read_buf.is_empty() {
            // This fits into the buffer of the socket, unless the client reads nothing.
            let _ = stream.try_write(REQUEST_TIMEOUT_RESPONSE);
        }
    }
    // Whatever the result is, the connection closes.
    let _ = timeout(LINGER_TIMEOUT, lingering_close(&mut stream)).await;
}

/// Shuts down the sending side, and reads the rest of the request.
async fn lingering_close(stream: &mut TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut unread = [0; 1024];
    let mut remaining = MAX_LINGER_BYTES;
    while remaining > 0 {
        match stream.read(&mut unread).await? {
            0 => break,
            count => remaining = remaining.saturating_sub(count),
        }
    }
    Ok(())
}

/// The first value of this name in a query, decoded; other parameters are ignored.
pub fn query_parameter<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, str>> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| pair.contains('='));
    let mut pairs = pairs.filter_map(|pair| form_urlencoded::parse(pair.as_bytes()).next());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value)
}

/// Sends the client to another node. All nodes use the same port.
pub fn redirect_to_node(context: &HttpContext, ip: IpAddr, path: &str) -> HttpResponse {
    let addr = SocketAddr::new(ip, context.local.map_or(6391, |local| local.port()));
    let mut response = text_response(StatusCode::TEMPORARY_REDIRECT, &format!("ask {addr}\n"));
    if let Ok(location) = HeaderValue::from_str(&format!("http://{addr}{path}")) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Time limit for the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Length of the accept queue.
const BACKLOG: i32 = 1024;

/// The running server. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct HttpServer {
    /// The address of the listener.
    pub addr: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

/// Starts a server that gives every request to `site`. Requires a tokio runtime.
///
/// # Errors
///
/// The port is in use, or the address does not belong to this machine.
pub fn listen(bind: IpAddr, port: u16, router: impl HttpHandler) -> std::io::Result<HttpServer> {
    let listener = hive_net::open_listener(bind, port, BACKLOG)?;
    let addr = listener.local_addr()?;
    let task = tokio::spawn(accept_connections(Listener::new(listener, "http")?, router));
    Ok(HttpServer { addr, _task: AbortOnDropHandle::new(task) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_that_waits_for_the_node_is_evicted_last() {
        let mut tasks = JoinSet::new();
        let mut by_age: VecDeque<(HttpContext, AbortHandle)> = (0..3)
            .map(|_| (HttpContext::default(), tasks.spawn(std::future::pending::<()>())))
            .collect();
        let oldest = by_age[0].0.clone();
        let waiting = oldest.mark_waiting();
        evict_connection(&mut by_age);
        assert_eq!(by_age.len(), 2);
        assert!(Arc::ptr_eq(&by_age[0].0.waiting, &oldest.waiting), "the second one has gone");
        drop(waiting);
        evict_connection(&mut by_age);
        assert!(!Arc::ptr_eq(&by_age[0].0.waiting, &oldest.waiting));
        let others: Vec<HttpContext> = by_age.iter().map(|(context, _)| context.clone()).collect();
        let _all_wait: Vec<WaitingGuard<'_>> =
            others.iter().map(HttpContext::mark_waiting).collect();
        evict_connection(&mut by_age);
        assert!(by_age.is_empty(), "there is always room for one more");
    }
}
