//! Large values in RESP, sent and checked byte by byte.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};

use crate::support::*;

/// Sends a request with one argument of `size` bytes, from the sequence of `seed`.
pub fn send_echo_request(mut to: &TcpStream, seed: u64, size: usize) -> io::Result<()> {
    to.write_all(format!("*2\r\n$4\r\nECHO\r\n${size}\r\n").as_bytes())?;
    BytePattern::new(seed).write(to, size)?;
    to.write_all(b"\r\n")
}

/// How many bytes [`send_echo_request`] sends.
pub fn echo_request_len(size: usize) -> u64 {
    (14 + format!("${size}\r\n").len() + size + 2) as u64
}

/// Sends such a value as a reply.
pub fn send_bulk_reply(mut to: &TcpStream, seed: u64, size: usize) -> io::Result<()> {
    to.write_all(format!("${size}\r\n").as_bytes())?;
    BytePattern::new(seed).write(to, size)?;
    to.write_all(b"\r\n")
}

/// Reads a request and checks every byte of it.
pub fn expect_echo_request(from: &TcpStream, seed: u64, size: usize) {
    expect_bytes(from, b"*2\r\n$4\r\nECHO\r\n");
    expect_bulk_reply(from, seed, size);
}

/// Reads a reply and checks every byte of it.
pub fn expect_bulk_reply(from: &TcpStream, seed: u64, size: usize) {
    expect_bytes(from, format!("${size}\r\n").as_bytes());
    BytePattern::new(seed).read_and_verify(from, size);
    expect_bytes(from, b"\r\n");
}

/// A server that answers each [`send_echo_request`] with its word, while it still reads it.
pub fn echo_server() -> TestServer {
    TestServer::start(|mut stream| {
        let Ok(mut from) = stream.try_clone().map(io::BufReader::new) else { return };
        while let Some(size) = read_echo_size(&mut from) {
            let head = stream.write_all(format!("${size}\r\n").as_bytes());
            let body = head.and_then(|()| io::copy(&mut (&mut from).take(size + 2), &mut stream));
            if body.is_err() {
                return;
            }
        }
        let _ = stream.shutdown(Shutdown::Write);
    })
}

/// The size of the word of the next request; `None` at the end.
fn read_echo_size(from: &mut impl io::BufRead) -> Option<u64> {
    let mut lines = [const { String::new() }; 4];
    for line in &mut lines {
        from.read_line(line).ok().filter(|&read| read > 0)?;
    }
    assert_eq!(lines[..3], ["*2\r\n", "$4\r\n", "ECHO\r\n"], "framing is lost");
    lines[3].trim_end().strip_prefix('$')?.parse().ok()
}
