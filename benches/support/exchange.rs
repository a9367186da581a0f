//! Requests to Redis, each with the exact reply that must come back.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A system that does not reply for this long counts as broken.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// How many bytes are compared at each end of a received chunk. That detects lost, repeated and
/// swapped data, and costs little compared with the read.
const COMPARED_BYTES: usize = 64;
pub const SMALL_VALUE_BYTES: usize = 32;
/// The sizes of the values that [`store_values`] writes for [`Exchange::get`].
const PREPARED_SIZES: [usize; 3] = [SMALL_VALUE_BYTES, 64 * 1024, 1024 * 1024];

/// In an expected reply, this byte matches any byte.
const ANY_BYTE: u8 = 0;

/// One or more requests that are sent at once, and all their replies.
pub struct Exchange {
    pub request: Vec<u8>,
    pub reply: Vec<u8>,
    pub request_count: u64,
}

impl Exchange {
    pub fn ping() -> Exchange {
        Exchange {
            request: encode_request(&[b"PING"]),
            reply: b"+PONG\r\n".to_vec(),
            request_count: 1,
        }
    }

    /// A GET of the value with this size.
    pub fn get(bytes: usize) -> Exchange {
        let mut reply = Vec::new();
        append_bulk(&value(bytes), &mut reply);
        Exchange {
            request: encode_request(&[b"GET", key(bytes).as_bytes()]),
            reply,
            request_count: 1,
        }
    }

    /// A SET of the value with this size.
    pub fn set(bytes: usize) -> Exchange {
        let request = encode_request(&[b"SET", key(bytes).as_bytes(), &value(bytes)]);
        Exchange { request, reply: b"+OK\r\n".to_vec(), request_count: 1 }
    }

    /// Repeats the requests `depth` times as one pipeline.
    pub fn pipelined(self, depth: usize) -> Exchange {
        Exchange {
            request: self.request.repeat(depth),
            reply: self.reply.repeat(depth),
            request_count: self.request_count * depth as u64,
        }
    }

    /// Appends `WAIT 1 0`, whose reply may be any number of replicas.
    pub fn with_wait(mut self) -> Exchange {
        self.request.extend(encode_request(&[b"WAIT", b"1", b"0"]));
        self.reply.extend([b':', ANY_BYTE, b'\r', b'\n']);
        self
    }

    /// Appends `WAITAOF 1 1 0`, which waits for the disks of the master and of a replica.
    pub fn with_waitaof(mut self) -> Exchange {
        self.request.extend(encode_request(&[b"WAITAOF", b"1", b"1", b"0"]));
        self.reply.extend(b"*2\r\n:1\r\n:".iter().chain(&[ANY_BYTE, b'\r', b'\n']));
        self
    }

    /// Runs the exchange on a new, blocking connection. A wrong reply is an error.
    pub fn run_once(&self, addr: SocketAddr) -> io::Result<()> {
        let mut stream = open_connection(addr)?;
        self.run_on(&mut stream)
    }

    pub fn run_on(&self, stream: &mut TcpStream) -> io::Result<()> {
        stream.write_all(&self.request)?;
        self.read_reply(stream)
    }

    /// Reads and verifies the whole reply.
    pub fn read_reply(&self, stream: &mut TcpStream) -> io::Result<()> {
        let mut buffer = [0_u8; 64 * 1024];
        let mut received = 0;
        while received < self.reply.len() {
            match stream.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len => {
                    verify_chunk(&buffer[..len], &self.reply, received)?;
                    received += len;
                }
            }
        }
        Ok(())
    }
}

/// A blocking connection on which no call takes longer than [`TIMEOUT`].
pub fn open_connection(addr: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Writes a value of each of the [`PREPARED_SIZES`].
pub fn store_values(redis: SocketAddr) -> io::Result<()> {
    PREPARED_SIZES.iter().try_for_each(|bytes| Exchange::set(*bytes).run_once(redis))
}

/// The length of the value that [`Exchange::get`] would read, or 0 if it does not exist.
pub fn value_length(redis: SocketAddr, bytes: usize) -> io::Result<u64> {
    let mut stream = open_connection(redis)?;
    stream.write_all(&encode_request(&[b"STRLEN", key(bytes).as_bytes()]))?;
    stream.write_all(b"QUIT\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let number = text.lines().next().and_then(|line| line.strip_prefix(':')?.trim().parse().ok());
    number.ok_or_else(|| io::Error::other(text))
}

/// A numeric field of `INFO`.
pub fn info_number(redis: SocketAddr, field: &str) -> io::Result<u64> {
    let mut stream = open_connection(redis)?;
    stream.write_all(b"INFO\r\nQUIT\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = line.and_then(|number| number.trim().parse().ok());
    number.ok_or_else(|| io::Error::other(format!("INFO has no number {field}")))
}

pub fn encode_request(args: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    args.iter().for_each(|arg| append_bulk(arg, &mut out));
    out
}

pub fn append_bulk(body: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("${}\r\n", body.len()).as_bytes());
    out.extend_from_slice(body);
    out.extend_from_slice(b"\r\n");
}

fn key(bytes: usize) -> String {
    format!("bench:{bytes:09}")
}

/// The same pseudo-random bytes on every call, so that a chunk only matches at its own offset.
fn value(bytes: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let mut value: Vec<u8> = (0..bytes.div_ceil(8)).flat_map(|_| next().to_le_bytes()).collect();
    value.truncate(bytes);
    value
}

/// Compares both ends of a chunk with the expected reply at `offset`.
pub fn verify_chunk(chunk: &[u8], reply: &[u8], offset: usize) -> io::Result<()> {
    let mismatch = || {
        let preview = String::from_utf8_lossy(&chunk[..chunk.len().min(COMPARED_BYTES)]);
        io::Error::other(format!("not the expected reply at byte {offset}: {preview:?}"))
    };
    let expected = reply.get(offset..offset + chunk.len()).ok_or_else(mismatch)?;
    let compared = chunk.len().min(COMPARED_BYTES);
    let end = chunk.len() - compared;
    let byte_matches = |(actual, expected): (&u8, &u8)| actual == expected || *expected == ANY_BYTE;
    let matches = |actual: &[u8], expected: &[u8]| {
        actual == expected || actual.iter().zip(expected).all(byte_matches)
    };
    if matches(&chunk[..compared], &expected[..compared])
        && matches(&chunk[end..], &expected[end..])
    {
        Ok(())
    } else {
        Err(mismatch())
    }
}
