//! A minimal HTTP client that blocks.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Maximum length of an answer.
const MAX: u64 = 4 << 20;

/// `GET path`: the status code and the body. `limit` is the time limit for everything.
///
/// # Errors
///
/// An error of the socket, `TimedOut`, or `InvalidData` if the answer is not HTTP.
pub fn get(addr: SocketAddr, path: &str, limit: Duration) -> io::Result<(u16, String)> {
    let deadline = Instant::now() + limit;
    let mut stream = TcpStream::connect_timeout(&addr, limit)?;
    stream.set_write_timeout(Some(limit))?;
    // HTTP/1.0 has no chunked bodies: the body ends with the connection.
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {addr}\r\nConnection: close\r\n\r\n")?;
    let mut answer = Vec::new();
    let mut part = [0_u8; 8192];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.set_read_timeout(Some(left))?;
        let len = stream.read(&mut part)?;
        if len == 0 {
            break;
        }
        answer.extend_from_slice(part.get(..len).unwrap_or_default());
        if answer.len() as u64 > MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "endless answer"));
        }
    }
    parse(&String::from_utf8_lossy(&answer))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an HTTP answer"))
}

fn parse(answer: &str) -> Option<(u16, String)> {
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let code = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    Some((code, body.to_owned()))
}
