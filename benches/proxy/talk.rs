//! What is said to Redis, and what has to come back.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Silence after which a system counts as broken.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// How much of each end of a received piece is compared with what is expected there: enough to
/// notice lost, doubled or swapped bytes, little enough to cost nothing beside the read.
const COMPARED_BYTES: usize = 64;
/// Bytes of a small value.
pub const SMALL_VALUE_BYTES: usize = 32;
/// Bytes of the values that [`Exchange::get`] may ask for once [`store_values`] has set them.
pub const PREPARED_SIZES: [usize; 3] = [SMALL_VALUE_BYTES, 64 * 1024, 1024 * 1024];

/// In an expected reply: any byte.
pub const ANY_BYTE: u8 = 0;

/// One or more requests sent at once, and the bytes of all replies.
pub struct Exchange {
    pub request: Vec<u8>,
    pub reply: Vec<u8>,
    /// How many requests it is.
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

    /// GET of a value of so many bytes.
    pub fn get(bytes: usize) -> Exchange {
        let mut reply = Vec::new();
        append_bulk(&value(bytes), &mut reply);
        Exchange {
            request: encode_request(&[b"GET", key(bytes).as_bytes()]),
            reply,
            request_count: 1,
        }
    }

    /// SET of a value of so many bytes.
    pub fn set(bytes: usize) -> Exchange {
        let request = encode_request(&[b"SET", key(bytes).as_bytes(), &value(bytes)]);
        Exchange { request, reply: b"+OK\r\n".to_vec(), request_count: 1 }
    }

    /// The same so many times at once.
    pub fn pipelined(self, depth: usize) -> Exchange {
        Exchange {
            request: self.request.repeat(depth),
            reply: self.reply.repeat(depth),
            request_count: self.request_count * depth as u64,
        }
    }

    /// Asks behind it that a replica has all of it; how many have it may differ.
    pub fn with_wait(mut self) -> Exchange {
        self.request.extend(encode_request(&[b"WAIT", b"1", b"0"]));
        self.reply.extend([b':', ANY_BYTE, b'\r', b'\n']);
        self
    }

    /// Says it over a connection of its own, which it waits on.
    ///
    /// # Errors
    ///
    /// Also if the reply is another one.
    pub fn run_once(&self, addr: SocketAddr) -> io::Result<()> {
        let mut stream = open_connection(addr)?;
        self.run_on(&mut stream)
    }

    /// The same over an open connection.
    pub fn run_on(&self, stream: &mut TcpStream) -> io::Result<()> {
        stream.write_all(&self.request)?;
        self.read_reply(stream)
    }

    /// Reads the whole reply.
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

/// A connection whose calls wait, at most for [`TIMEOUT`].
pub fn open_connection(addr: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sets the values.
pub fn store_values(redis: SocketAddr) -> io::Result<()> {
    PREPARED_SIZES.iter().try_for_each(|bytes| Exchange::set(*bytes).run_once(redis))
}

/// Bytes of the value that [`Exchange::get`] would get; 0 if there is none.
pub fn value_length(redis: SocketAddr, bytes: usize) -> io::Result<u64> {
    let mut stream = open_connection(redis)?;
    stream.write_all(&encode_request(&[b"STRLEN", key(bytes).as_bytes()]))?;
    stream.write_all(b"QUIT\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let number = text.lines().next().and_then(|line| line.strip_prefix(':')?.trim().parse().ok());
    number.ok_or_else(|| io::Error::other(text))
}

/// A line of `INFO` as a number.
pub fn info_number(redis: SocketAddr, field: &str) -> io::Result<u64> {
    let mut stream = open_connection(redis)?;
    stream.write_all(b"INFO\r\nQUIT\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = line.and_then(|number| number.trim().parse().ok());
    number.ok_or_else(|| io::Error::other(format!("INFO has no number {field}")))
}

/// A request of these words.
pub fn encode_request(args: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    args.iter().for_each(|arg| append_bulk(arg, &mut out));
    out
}

/// Appends a bulk string.
pub fn append_bulk(body: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("${}\r\n", body.len()).as_bytes());
    out.extend_from_slice(body);
    out.extend_from_slice(b"\r\n");
}

fn key(bytes: usize) -> String {
    format!("bench:{bytes:09}")
}

/// Always the same, and nowhere like another place of it.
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

/// Compares both ends of a piece that was received at this place of the reply.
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
