//! The HTTP/1 server, with limits on the number, age and size of connections and requests.
//!
//! Clients that send slowly, send nothing or never read are disconnected. However many there are,
//! probes still get through and memory stays bounded.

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

/// How long a client may take to send the head of a request. It also limits the wait for the next
/// request on an idle connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time a connection accepts no further request. This also ends clients that send or
/// read slowly.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);
/// How long a connection that has reached [`MAX_CONNECTION_AGE`] may take to finish its current
/// request. It is longer than the time limit of any request.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
/// At this number of connections a new one evicts an old one, so that idle clients cannot lock out
/// the probes.
const MAX_CONNECTIONS: usize = 256;
/// The maximum size of the head of a request, which is also hyper's read buffer.
const MAX_HEAD_BYTES: usize = 16 * 1024;
const MAX_HEADERS: usize = 64;
/// Before a connection is closed, unread data from the client is read and discarded, up to this
/// size and for at most `LINGER_TIMEOUT`. Closing with unread data would reset the connection, and
/// the client could lose the response.
const MAX_LINGER_BYTES: usize = 256 * 1024;
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// Sent to a client that does not complete the head of its request in time. hyper itself would
/// close the connection without a response.
const REQUEST_TIMEOUT_RESPONSE: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
/// How long a client may take to send a small request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// The length of the kernel's accept queue.
const BACKLOG: i32 = 1024;

/// The running server. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct HttpServer {
    pub addr: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

/// Starts a server that passes every request to `handler`. Must be called within a tokio runtime.
///
/// # Errors
///
/// The port is in use, or the address does not belong to this machine.
pub fn listen(bind: IpAddr, port: u16, handler: impl HttpHandler) -> std::io::Result<HttpServer> {
    let listener = hive_net::open_listener(bind, port, BACKLOG)?;
    let addr = listener.local_addr()?;
    let task = tokio::spawn(accept_connections(Listener::new(listener, "http")?, handler));
    Ok(HttpServer { addr, _task: AbortOnDropHandle::new(task) })
}

/// Routes the requests of a server.
pub trait HttpHandler: Clone + Send + Sync + Unpin + 'static {
    fn handle(
        &self,
        context: &HttpContext,
        request: Request<Incoming>,
    ) -> impl Future<Output = HttpResponse> + Send;

    /// Takes over a connection after [`HttpContext::mark_upgraded`], with the bytes that hyper has
    /// already read beyond the request.
    fn take_upgraded(&self, _: TcpStream, _: Bytes) {}
}

/// What a handler knows about the connection of a request.
#[derive(Clone, Debug, Default)]
pub struct HttpContext {
    /// The address to which the client connected.
    pub local: Option<SocketAddr>,
    /// The IP address of the client.
    pub remote: Option<IpAddr>,
    /// When the server closes the connection, even during a request.
    pub close_at: Option<Instant>,
    /// Set while the client waits for a result of the node. If the server has too many connections,
    /// it closes those without this flag first.
    waiting: Arc<AtomicBool>,
    upgraded: Arc<AtomicBool>,
    /// A part of a download was sent since the server last checked.
    made_progress: Arc<AtomicBool>,
}

impl HttpContext {
    /// Marks the connection as waiting for a result of the node, until the guard is dropped. If the
    /// server has too many connections, it closes unmarked ones first. Use this only for waits that
    /// the client cannot prolong.
    pub fn mark_waiting(&self) -> WaitingGuard<'_> {
        self.waiting.store(true, Ordering::Relaxed);
        WaitingGuard(&self.waiting)
    }

    /// Notes that a part of a download was sent. A connection outlives its age limit while it makes
    /// progress, and other connections are evicted before it.
    pub fn mark_progress(&self) {
        self.waiting.store(true, Ordering::Relaxed);
        self.made_progress.store(true, Ordering::Relaxed);
    }

    /// After this response the connection speaks another protocol, and the server passes it to
    /// [`HttpHandler::take_upgraded`].
    pub fn mark_upgraded(&self) {
        self.upgraded.store(true, Ordering::Relaxed);
    }
}

/// While this guard exists, its connection is among the last to be closed if the server has too
/// many connections.
pub struct WaitingGuard<'a>(&'a AtomicBool);

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// The first value of the parameter `name` in a query string, percent-decoded. A parameter without
/// `=` has no value.
pub fn query_parameter<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, str>> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| pair.contains('='));
    let mut pairs = pairs.filter_map(|pair| form_urlencoded::parse(pair.as_bytes()).next());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value)
}

/// Reads a body of at most `max` bytes. A larger `Content-Length` is refused before anything is
/// read. The error is the status and the reason for the client.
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

/// Redirects the client to the node at `ip`. All nodes use the same HTTP port, so the port of this
/// connection is taken.
pub fn redirect_to_node(context: &HttpContext, ip: IpAddr, path: &str) -> HttpResponse {
    let addr = SocketAddr::new(ip, context.local.map_or(6391, |local| local.port()));
    let mut response = text_response(StatusCode::TEMPORARY_REDIRECT, &format!("ask {addr}\n"));
    if let Ok(location) = HeaderValue::from_str(&format!("http://{addr}{path}")) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

async fn accept_connections(mut listener: Listener, handler: impl HttpHandler) {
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

/// Closes the oldest connection that does not wait for the node. If all wait, closes the oldest.
fn evict_connection(by_age: &mut VecDeque<(HttpContext, AbortHandle)>) {
    let idle = by_age.iter().position(|(context, _)| !context.waiting.load(Ordering::Relaxed));
    if let Some((_, connection)) = by_age.remove(idle.unwrap_or_default()) {
        connection.abort();
    }
}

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
            // The response fits into the socket's buffer, unless the client reads nothing.
            let _ = stream.try_write(REQUEST_TIMEOUT_RESPONSE);
        }
    }
    // An error or a timeout changes nothing here: the connection closes next.
    let _ = timeout(LINGER_TIMEOUT, lingering_close(&mut stream)).await;
}

/// Shuts down the sending side, and discards up to [`MAX_LINGER_BYTES`] of unread data. Closing
/// with unread data would reset the connection, and the client could lose the response.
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
        assert!(Arc::ptr_eq(&by_age[0].0.waiting, &oldest.waiting), "the second was evicted");
        drop(waiting);
        evict_connection(&mut by_age);
        assert!(!Arc::ptr_eq(&by_age[0].0.waiting, &oldest.waiting));
        let others: Vec<HttpContext> = by_age.iter().map(|(context, _)| context.clone()).collect();
        let _all_wait: Vec<WaitingGuard<'_>> =
            others.iter().map(HttpContext::mark_waiting).collect();
        evict_connection(&mut by_age);
        assert!(by_age.is_empty(), "a waiting connection is evicted if all wait");
    }
}
