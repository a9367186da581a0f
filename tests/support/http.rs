//! A minimal HTTP client. Tests of the HTTP server's own protocol write their bytes themselves.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::wait::TIMEOUT;

pub struct Response {
    pub code: u16,
    /// The status line and the headers, each with its line end.
    pub head: String,
    pub body: Vec<u8>,
}

/// Returns the status code and the body as text.
pub fn get(addr: SocketAddr, path: &str, timeout: Duration) -> io::Result<(u16, String)> {
    let response = request(addr, "GET", path, &[], timeout)?;
    Ok((response.code, String::from_utf8_lossy(&response.body).into_owned()))
}

/// Sends a GET from an async test, and returns the status code and the body. So that a test can
/// wait for a node to start, the code is 0 if the connection fails.
///
/// # Panics
///
/// If the node accepts the connection and does not answer in time.
pub async fn get_async(addr: &str, path: &str) -> (u16, String) {
    let (addr, path) = (addr.parse().expect("an IP address with a port"), path.to_owned());
    let response = tokio::task::spawn_blocking(move || get(addr, &path, TIMEOUT));
    response.await.expect("the client does not panic").unwrap_or_else(|error| {
        let timed_out = matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock);
        assert!(!timed_out, "{addr} does not answer");
        (0, String::new())
    })
}

/// Sends a POST without a body, and returns the status code and the JSON of the response.
pub fn post(
    addr: SocketAddr,
    path: &str,
    timeout: Duration,
) -> io::Result<(u16, serde_json::Value)> {
    let response = request(addr, "POST", path, &["Content-Length: 0"], timeout)?;
    Ok((response.code, serde_json::from_slice(&response.body)?))
}

/// Sends a request without a body. `timeout` limits the whole exchange.
pub fn request(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
    timeout: Duration,
) -> io::Result<Response> {
    let deadline = Instant::now() + timeout;
    let mut stream = TcpStream::connect_timeout(&addr, timeout)?;
    stream.set_write_timeout(Some(timeout))?;
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    // HTTP/1.0 has no chunked bodies: the body ends with the connection.
    let head =
        format!("{method} {path} HTTP/1.0\r\nHost: {addr}\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes())?;
    let (mut received, mut chunk) = (Vec::new(), [0; 8192]);
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.set_read_timeout(Some(remaining))?;
        match stream.read(&mut chunk)? {
            0 => break,
            len => received.extend_from_slice(&chunk[..len]),
        }
    }
    parse_response(received)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an HTTP response"))
}

fn parse_response(mut received: Vec<u8>) -> Option<Response> {
    let head_len = received.windows(4).position(|bytes| bytes == b"\r\n\r\n")? + 4;
    let body = received.split_off(head_len);
    let head = String::from_utf8(received).ok()?;
    let code = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    Some(Response { code, head, body })
}
