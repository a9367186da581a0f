//! The HTTP port of a node over real sockets, and a client that sends exactly the given bytes.

mod admin;
mod events;
mod limits;
mod page;
mod status;

use std::net::SocketAddr;

use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

#[derive(Debug)]
pub struct Response {
    pub code: u16,
    /// The status line and the headers, each with its line end.
    pub head: String,
    /// As it was sent, with the framing of a chunked body.
    pub body: String,
}

impl Response {
    #[track_caller]
    fn parse(text: &str) -> Response {
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{text:?}"));
        let code = head.strip_prefix("HTTP/1.1 ").and_then(|rest| rest[..3].parse().ok());
        Response {
            code: code.expect("a status line"),
            head: format!("{head}\r\n"),
            body: body.into(),
        }
    }

    #[track_caller]
    fn json<T: serde::de::DeserializeOwned>(&self) -> T {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

pub async fn get(addr: SocketAddr, path: &str) -> Response {
    request(addr, &format!("GET {path}"), "", "").await
}

/// Sends one request on a new connection. `line` is the method and the path, and each of `headers`
/// has its line end.
pub async fn request(addr: SocketAddr, line: &str, headers: &str, body: &str) -> Response {
    let common = format!("Host: x\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
    let request = format!("{line} HTTP/1.1\r\n{common}{headers}\r\n{body}");
    Response::parse(&read_to_end(&mut send(addr, request).await).await)
}

pub fn bearer(secret: &str) -> String {
    format!("Authorization: Bearer {secret}\r\n")
}

/// Opens a connection and sends these bytes.
async fn send(addr: SocketAddr, bytes: impl AsRef<[u8]>) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.expect("the server listens");
    // The server may close the connection before it has read all bytes.
    let _ = timeout(TIMEOUT, stream.write_all(bytes.as_ref())).await;
    stream
}

/// Reads until the server closes or resets the connection.
async fn read_to_end(stream: &mut (impl AsyncReadExt + Unpin)) -> String {
    let mut received = Vec::new();
    let _ = timeout(TIMEOUT, stream.read_to_end(&mut received)).await.expect("the server closes");
    String::from_utf8_lossy(&received).into_owned()
}
