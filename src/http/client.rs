//! The HTTP client with which commands, proxies and nodes ask a node: one request on one
//! connection.
//!
//! An error is a failure of the connection. `None` means that the other side closed it early, or
//! did not respond as a node does. The caller sets the time limit.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::poll_fn;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, EXPECT, HOST, HeaderValue, LOCATION, UPGRADE,
};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use secrecy::{ExposeSecret, SecretString};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Notify, mpsc};
use zeroize::Zeroizing;

/// The limits on the head of a response, and on a body that is not a download. A node never sends
/// more.
const MAX_RESPONSE_HEAD_BYTES: usize = 16 << 10;
const MAX_RESPONSE_BODY_BYTES: u64 = 4 << 20;

/// The header of a download with a sentence that the person who asked for it should read.
pub const NOTE_HEADER: &str = "redis-hive-note";

/// A response with its complete body.
#[derive(Debug)]
pub struct FetchedResponse {
    pub code: u16,
    pub body: String,
    /// The address in `Location`: the node that has to serve the request.
    pub redirect: Option<String>,
}

/// Sends a request to the node at `addr`, and reads the whole response.
pub async fn fetch(
    addr: &str,
    method: &str,
    path: &str,
    body: &str,
    secret: Option<&SecretString>,
) -> io::Result<Option<FetchedResponse>> {
    let stream = TcpStream::connect(addr).await?;
    let head = Request::builder().method(method).uri(path);
    let head = head.header(CONTENT_LENGTH, body.len()).header(CONNECTION, "close");
    // Wipe the body from memory afterwards, because an import request contains a password.
    let body = Full::new(wiped_on_drop(body.to_owned()));
    exchange(stream, build_request(head, addr, secret, body)?).await
}

/// The result of [`upgrade`].
pub enum UpgradeOutcome {
    /// The node has switched to the new protocol. The bytes are the start of that protocol's data,
    /// which was read together with the response.
    Switched(TcpStream, Bytes),
    Refused(FetchedResponse),
}

/// Asks the node at `addr` to switch the connection to `protocol`.
pub async fn upgrade(
    addr: &str,
    path: &str,
    protocol: &str,
    secret: Option<&SecretString>,
) -> io::Result<Option<UpgradeOutcome>> {
    let stream = TcpStream::connect(addr).await?;
    let head = Request::get(path).header(UPGRADE, protocol).header(CONNECTION, "upgrade");
    let request = build_request(head, addr, secret, Empty::new())?;
    let Some(response) = send(stream, request).await? else { return Ok(None) };
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(read_whole(response).await?.map(UpgradeOutcome::Refused));
    }
    let upgraded = classify_error(hyper::upgrade::on(response).await)?;
    let parts = upgraded.and_then(|upgraded| upgraded.downcast::<TokioIo<TcpStream>>().ok());
    Ok(parts.map(|parts| UpgradeOutcome::Switched(parts.io.into_inner(), parts.read_buf)))
}

/// A response of any size, whose body is read in chunks.
pub struct Download {
    pub code: u16,
    /// The header [`NOTE_HEADER`].
    pub note: Option<String>,
    body: Incoming,
}

impl Download {
    /// Sends `GET path` as HTTP/1.0, so that the body is not chunked and ends with the connection.
    pub async fn start(
        addr: &str,
        path: &str,
        secret: Option<&SecretString>,
    ) -> io::Result<Option<Download>> {
        let stream = TcpStream::connect(addr).await?;
        let head = Request::get(path).version(Version::HTTP_10);
        let response = send(stream, build_request(head, addr, secret, Empty::new())?).await?;
        Ok(response.map(|response| {
            let note = response.headers().get(NOTE_HEADER).and_then(|note| note.to_str().ok());
            let note = note.map(str::to_owned);
            Download { code: response.status().as_u16(), note, body: response.into_body() }
        }))
    }

    /// The next part of the body; `None` at the end of the connection. The caller has to check that
    /// the body is complete.
    pub async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let frame = classify_error(self.body.frame().await.transpose())?.flatten();
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

/// A `PUT` with `Expect: 100-continue`, whose body is sent in chunks.
pub struct Upload {
    continued: Arc<Notify>,
    response: BoxFuture<'static, io::Result<Option<FetchedResponse>>>,
}

impl Upload {
    /// Connects, and returns the upload with the channel for its body. An empty chunk ends the
    /// body. Dropping the sender before that aborts the request, so the node discards what it has.
    pub async fn start(
        addr: &str,
        path: &str,
        secret: Option<&SecretString>,
    ) -> io::Result<(Upload, mpsc::Sender<Bytes>)> {
        let (reader, writer) = TcpStream::connect(addr).await?.into_split();
        let (sender, mut chunks) = mpsc::channel::<Bytes>(1);
        let body = StreamBody::new(poll_fn(move |cx| {
            chunks.poll_recv(cx).map(|chunk| match chunk {
                Some(chunk) => (!chunk.is_empty()).then(|| Ok(Frame::data(chunk))),
                None => Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof))),
            })
        }));
        let head = Request::put(path).header(EXPECT, "100-continue").header(CONNECTION, "close");
        let mut request = build_request(head, addr, secret, body)?;
        let continued = Arc::new(Notify::new());
        let notify = Arc::clone(&continued);
        hyper::ext::on_informational(&mut request, move |_| notify.notify_one());
        let response = Box::pin(exchange(tokio::io::join(reader, StallOnError(writer)), request));
        Ok((Upload { continued, response }, sender))
    }

    /// The next response: code 100 if the node wants the body, then the final one. The future may
    /// be dropped at any time, but there must be no call after the final response.
    pub async fn next_response(&mut self) -> io::Result<Option<FetchedResponse>> {
        tokio::select! { biased;
            () = self.continued.notified() => {
                Ok(Some(FetchedResponse { code: 100, body: String::new(), redirect: None }))
            }
            response = &mut self.response => response,
        }
    }
}

/// A writer that stalls instead of failing. A node that refuses an upload halfway responds and
/// closes the connection. hyper would give up at the failed write, and lose the response with the
/// reason. The reading side still notices that the connection has ended.
struct StallOnError(OwnedWriteHalf);

impl AsyncWrite for StallOnError {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.0).poll_write(cx, bytes) {
            Poll::Ready(Err(_)) => Poll::Pending,
            written => written,
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

fn build_request<B>(
    head: Builder,
    addr: &str,
    secret: Option<&SecretString>,
    body: B,
) -> io::Result<Request<B>> {
    let mut head = head.header(HOST, addr);
    if let Some(secret) = secret.map(ExposeSecret::expose_secret).filter(|it| !it.is_empty()) {
        let bearer = HeaderValue::from_maybe_shared(wiped_on_drop(["Bearer ", secret].concat()));
        head = head.header(AUTHORIZATION, bearer.map_err(io::Error::other)?);
    }
    head.body(body).map_err(io::Error::other)
}

/// Converts a text with a secret to bytes that are overwritten when they are dropped. hyper's own
/// buffer for the head of a request is not overwritten.
fn wiped_on_drop(text: String) -> Bytes {
    Bytes::from_owner(Zeroizing::new(text))
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<impl Body<Data = Bytes, Error: Error + Send + Sync> + Send + 'static>,
) -> io::Result<Option<FetchedResponse>> {
    let Some(response) = send(stream, request).await? else { return Ok(None) };
    read_whole(response).await
}

/// Sends a request, and waits for the head of the response.
async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<impl Body<Data = Bytes, Error: Error + Send + Sync> + Send + 'static>,
) -> io::Result<Option<Response<Incoming>>> {
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder.title_case_headers(true).max_buf_size(MAX_RESPONSE_HEAD_BYTES);
    let (mut sender, connection) =
        builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // The task ends when the response is complete, or when the caller stops waiting for it.
    tokio::spawn(connection.with_upgrades());
    classify_error(sender.send_request(request).await)
}

/// Reads the whole body as text. Returns `None` if its length is not announced or is too large: a
/// node always announces the length, and another server might send an endless body.
async fn read_whole(response: Response<Incoming>) -> io::Result<Option<FetchedResponse>> {
    let (head, body) = response.into_parts();
    if body.size_hint().exact().is_none_or(|length| length > MAX_RESPONSE_BODY_BYTES) {
        return Ok(None);
    }
    let body = classify_error(body.collect().await)?;
    let body = body.and_then(|body| String::from_utf8(body.to_bytes().into()).ok());
    let url = head.headers.get(LOCATION).and_then(|it| it.to_str().ok()?.strip_prefix("http://"));
    let redirect = url.and_then(|url| url.split('/').next()).map(str::to_owned);
    Ok(body.map(|body| FetchedResponse { code: head.status.as_u16(), body, redirect }))
}

/// Keeps an error of the operating system, whose text helps the user. Every other error of hyper
/// means that the response is incomplete or not HTTP, and becomes `None`.
fn classify_error<T>(result: hyper::Result<T>) -> io::Result<Option<T>> {
    let cause = result.as_ref().err().and_then(|error| error.source()?.downcast_ref());
    match cause.and_then(io::Error::raw_os_error) {
        Some(code) => Err(io::Error::from_raw_os_error(code)),
        None => Ok(result.ok()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;

    /// A server for one connection. It reads a request up to `request_end`, sends `response` and
    /// closes the connection. The task returns what it has read.
    async fn server(request_end: &str, response: &str) -> (String, JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let addr = listener.local_addr().expect("an address").to_string();
        let (request_end, response) = (request_end.to_owned(), response.to_owned());
        let task = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a client");
            let mut request = String::new();
            while !request.ends_with(&request_end) {
                request.push(stream.read_u8().await.expect("more of the request").into());
            }
            stream.write_all(response.as_bytes()).await.expect("the client reads");
            request
        });
        (addr, task)
    }

    #[tokio::test]
    async fn a_request_bears_the_secret_if_there_is_one() {
        let (secret, body) = (SecretString::from("x".repeat(1024)), "y".repeat(999));
        let authorization = format!("\r\nAuthorization: Bearer {}\r\n", "x".repeat(1024));
        for secret in [Some(&secret), None] {
            let (addr, server) = server(&body, "").await;
            fetch(&addr, "POST", "/import", &body, secret).await.expect("a connection");
            let request = server.await.expect("a request");
            assert!(request.starts_with("POST /import HTTP/1.1\r\n"), "{request}");
            assert!(request.contains("\r\nContent-Length: 999\r\n"), "{request}");
            assert!(request.ends_with(&format!("\r\n\r\n{body}")), "{request}");
            assert_eq!(request.contains(&authorization), secret.is_some());
            assert_eq!(request.contains("Authorization"), secret.is_some());
        }
    }

    #[tokio::test]
    async fn an_incomplete_response_is_rejected() {
        let read = async |response: &str| {
            let (addr, _server) = server("\r\n\r\n", response).await;
            fetch(&addr, "GET", "/", "", None).await.expect("a connection")
        };
        let complete = read("HTTP/1.1 503 No\r\ncontent-length: 2\r\n\r\nno").await;
        let complete = complete.expect("a complete response");
        assert_eq!((complete.code, complete.body.as_str(), complete.redirect), (503, "no", None));
        for broken in [
            "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhal",
            "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n",
            "HTTP/1.1 200 OK\r\n\r\nendless",
            "HTTP/1.1 200 OK\r\ncontent-length: 5000000000\r\n\r\nendless",
            "-ERR wrong number of arguments\r\n",
            "",
        ] {
            assert!(read(broken).await.is_none(), "{broken}");
        }
    }

    #[tokio::test]
    async fn responses_that_arrive_together_are_read_separately() {
        let responses = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 307 Temporary Redirect\r\n\
            Location: http://10.0.0.2:6391/restore?hive=a\r\nContent-Length: 0\r\n\r\n";
        let (addr, _server) = server("\r\n\r\n", responses).await;
        let (mut upload, _body) = Upload::start(&addr, "/", None).await.expect("a connection");
        let first = upload.next_response().await.expect("no error").expect("a response");
        assert_eq!((first.code, first.redirect), (100, None));
        let second = upload.next_response().await.expect("no error").expect("a response");
        assert_eq!((second.code, second.redirect.as_deref()), (307, Some("10.0.0.2:6391")));
    }

    /// The server closes with unread data, so the client's next write fails.
    #[tokio::test]
    async fn a_refusal_in_the_middle_of_an_upload_arrives() {
        let (addr, _server) = server("z", "HTTP/1.1 422 No\r\ncontent-length: 2\r\n\r\nno").await;
        let (mut upload, body) = Upload::start(&addr, "/", None).await.expect("a connection");
        tokio::spawn(async move { while body.send(vec![b'z'; 64 << 10].into()).await.is_ok() {} });
        let refusal = upload.next_response().await.expect("no error").expect("a response");
        assert_eq!((refusal.code, refusal.body.as_str()), (422, "no"));
    }

    #[tokio::test]
    async fn bytes_after_an_upgrade_are_kept() {
        let (addr, _server) = server("\r\n\r\n", "HTTP/1.1 101 Switching\r\n\r\nline\n").await;
        let outcome = upgrade(&addr, "/route", "lines", None).await.expect("a connection");
        assert!(matches!(outcome, Some(UpgradeOutcome::Switched(_, read)) if read == "line\n"));
    }
}
