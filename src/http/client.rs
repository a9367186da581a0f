//! Asks a node over HTTP: one request on one connection, bounded in size.

use std::fmt::Write;
use std::io;

use secrecy::{ExposeSecret, SecretString};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use zeroize::Zeroizing;

/// No node sends a longer body with a length.
const MAX_RESPONSE_BODY_BYTES: u64 = 4 << 20;
/// No node sends a longer head.
const MAX_RESPONSE_HEAD_BYTES: u64 = 16 << 10;

/// An answer.
#[derive(Debug)]
pub struct FetchedResponse {
    /// The status code.
    pub code: u16,
    /// The body.
    pub body: String,
    /// The address of the node that has to serve the request (`Location`).
    pub redirect: Option<String>,
}

/// The head of an answer.
#[derive(Debug)]
pub struct ResponseHead {
    /// The status code.
    pub code: u16,
    text: String,
}

/// Sends a request with this body, and reads the answer. `None`: something else listens there.
///
/// # Errors
///
/// What the system says of the connection.
pub async fn fetch(
    addr: &str,
    method: &str,
    path: &str,
    body: &str,
    secret: Option<&SecretString>,
) -> io::Result<Option<FetchedResponse>> {
    let headers = format!("Content-Length: {}\r\nConnection: close\r\n", body.len());
    let stream =
        send_request(addr, &format!("{method} {path} HTTP/1.1"), &headers, body, secret).await?;
    read_response(&mut BufReader::new(stream)).await
}

/// Sends a request. `first` is its first line.
///
/// # Errors
///
/// As [`fetch`].
pub async fn send_request(
    addr: &str,
    request_line: &str,
    headers: &str,
    body: &str,
    secret: Option<&SecretString>,
) -> io::Result<TcpStream> {
    let request = format_request(addr, request_line, headers, body, secret);
    let mut stream = TcpStream::connect(addr).await?;
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}

/// A request, wiped when it is dropped: the body may contain a password too. There is room for all of it from the start,
/// because a text that grows leaves copies behind.
fn format_request(
    addr: &str,
    request_line: &str,
    headers: &str,
    body: &str,
    secret: Option<&SecretString>,
) -> Zeroizing<String> {
    let secret = secret.map_or("", |secret| secret.expose_secret());
    let capacity =
        64 + [addr, request_line, headers, body, secret].map(str::len).iter().sum::<usize>();
    let mut request = Zeroizing::new(String::with_capacity(capacity));
    // Writing to a String does not fail.
    let _ = write!(request, "{request_line}\r\nHost: {addr}\r\n");
    if !secret.is_empty() {
        let _ = write!(request, "Authorization: Bearer {secret}\r\n");
    }
    let _ = write!(request, "{headers}\r\n{body}");
    request
}

/// A piece of a body with `Transfer-Encoding: chunked`. An empty one ends it.
pub fn encode_chunk(bytes: &[u8]) -> Vec<u8> {
    [format!("{:x}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// Reads the head of an answer. `None`: something else listens there.
///
/// # Errors
///
/// As [`fetch`].
pub async fn read_head(
    stream: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<ResponseHead>> {
    let (mut text, mut stream) = (Vec::new(), stream.take(MAX_RESPONSE_HEAD_BYTES));
    while !text.ends_with(b"\r\n\r\n") {
        if stream.read_until(b'\n', &mut text).await? == 0 {
            return Ok(None);
        }
    }
    let text = String::from_utf8_lossy(&text).into_owned();
    let code = text.strip_prefix("HTTP/1.").and_then(|rest| rest.get(2..5)?.parse().ok());
    Ok(code.map(|code| ResponseHead { code, text }))
}

/// Reads a whole answer. `None`: something else listens there.
///
/// # Errors
///
/// As [`fetch`].
pub async fn read_response(
    stream: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<FetchedResponse>> {
    let Some(head) = read_head(stream).await? else { return Ok(None) };
    let length = match head.code {
        // `Continue` and `Switching Protocols`: what follows is no body.
        ..200 => Some(0),
        _ => head.header("content-length").and_then(|length| length.parse().ok()),
    };
    let Some(length) = length.filter(|length| *length <= MAX_RESPONSE_BODY_BYTES) else {
        return Ok(None);
    };
    let mut body = Vec::new();
    let complete = stream.take(length).read_to_end(&mut body).await? as u64 == length;
    let body = String::from_utf8(body).ok().filter(|_| complete);
    let url = head.header("location").and_then(|url| url.strip_prefix("http://"));
    let redirect = url.and_then(|url| url.split('/').next()).map(str::to_owned);
    Ok(body.map(|body| FetchedResponse { code: head.code, body, redirect }))
}

impl ResponseHead {
    fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.text.lines().filter_map(|line| line.split_once(':'));
        headers.find(|header| header.0.eq_ignore_ascii_case(name)).map(|header| header.1.trim())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_bears_the_secret_and_never_moves_in_memory() {
        let secret = SecretString::from("x".repeat(1024));
        let (request_line, headers, body) =
            ("POST /import HTTP/1.1", "Content-Length: 999\r\n", "y");
        let body = body.repeat(999);
        let written = format_request("10.0.0.1:6391", request_line, headers, &body, Some(&secret));
        assert!(written.contains(&format!("\r\nAuthorization: Bearer {}\r\n", "x".repeat(1024))));
        assert!(written.ends_with(&format!("\r\n{headers}\r\n{body}")));
        let capacity = 64 + "10.0.0.1:6391".len() + request_line.len() + headers.len() + 999 + 1024;
        assert_eq!(written.capacity(), capacity, "it has grown");
        let written = format_request("10.0.0.1:6391", request_line, headers, &body, None);
        assert!(!written.contains("Authorization"));
    }

    #[tokio::test]
    async fn an_incomplete_response_is_rejected() {
        let read =
            async |text: &str| read_response(&mut text.as_bytes()).await.expect("it is read");
        let complete = read("HTTP/1.1 503 No\r\ncontent-length: 2\r\n\r\nno").await.expect("whole");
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
        let mut stream = &b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 307 Temporary Redirect\r\n\
            Location: http://10.0.0.2:6391/restore?hive=a\r\nContent-Length: 0\r\n\r\n"[..];
        let first = read_response(&mut stream).await.expect("read").expect("an answer");
        assert_eq!((first.code, first.redirect), (100, None));
        let second = read_response(&mut stream).await.expect("read").expect("an answer");
        assert_eq!((second.code, second.redirect.as_deref()), (307, Some("10.0.0.2:6391")));
    }
}
