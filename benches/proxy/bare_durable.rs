//! The least that confirming writes by markers can cost, which shows what the machine allows.
//!
//! The relay beside the master has one thread and one connection to Redis. While no marker is under
//! way, it sends one behind its batch. A process beside each replica reads the markers, queries
//! `INFO` and reports the number. There is no election, lease or error handling. Each read from a
//! client must be one whole request, and each reply one line.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use hive_resp::{Replies, Reply, encode_request};
use hive_test_support::wait;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventFlags};
use rustix::io::retry_on_intr;
use socket2::SockRef;

use crate::bare::register;

/// With `--bare-durable LISTEN MASTER ACKS`, the bench's own program runs as the relay.
pub const RELAY_FLAG: &str = "--bare-durable";
/// With `--bare-confirm REPLICA ACKS`, it confirms the markers of this replica.
pub const CONFIRM_FLAG: &str = "--bare-confirm";
const REPLICAS: usize = 2;
const CHANNEL: &str = "bare:marker";
/// A marker is its number with this many digits, also in an acknowledgement.
const MARKER_DIGITS: usize = 16;

/// Serves clients until an error.
pub fn serve(listen: SocketAddr, redis: SocketAddr, acks: SocketAddr) -> io::Result<()> {
    let (epoll, ack_listener) = (epoll::create(CreateFlags::CLOEXEC)?, TcpListener::bind(acks)?);
    let mut replicas = Vec::new();
    for _ in 0..REPLICAS {
        let (replica, _) = ack_listener.accept()?;
        replicas.push((register(&epoll, SockRef::from(&replica), EventFlags::ET)?, replica));
    }
    let (listener, mut master) = (TcpListener::bind(listen)?, connect(redis)?);
    SockRef::from(&listener).set_tcp_nodelay(true)?;
    SockRef::from(&listener).listen(4096)?;
    let listener_fd = register(&epoll, SockRef::from(&listener), EventFlags::empty())?;
    let master_fd = register(&epoll, SockRef::from(&master), EventFlags::ET)?;
    let mut clients: Vec<Option<TcpStream>> = Vec::new();
    // The client of each request, or `None` for a marker, with the marker that covers it.
    let mut pending: VecDeque<(Option<usize>, u64)> = VecDeque::new();
    let (mut newest, mut confirmed, mut needs_marker) = (0, 0, false);
    let (mut batch, mut replies, mut buffer) = (Vec::new(), Vec::new(), vec![0; 1 << 20]);
    let mut events: Vec<Event> = Vec::with_capacity(1024);
    loop {
        events.clear();
        // strace interrupts the wait when it attaches.
        retry_on_intr(|| epoll::wait(&epoll, spare_capacity(&mut events), None))?;
        for fd in events.iter().map(|event| event.data.u64() as usize) {
            if fd == listener_fd {
                let (client, _) = listener.accept()?;
                let fd = register(&epoll, SockRef::from(&client), EventFlags::ET)?;
                clients.resize_with(clients.len().max(fd + 1), || None);
                clients[fd] = Some(client);
            } else if fd == master_fd {
                let length = master.read(&mut buffer)?;
                replies.extend_from_slice(&buffer[..length]);
            } else if let Some((_, replica)) = replicas.iter_mut().find(|(it, _)| *it == fd) {
                let length = replica.read(&mut buffer)?;
                let number = last_digits(&buffer[..length]).and_then(|it| it.parse().ok());
                confirmed =
                    number.ok_or(io::ErrorKind::InvalidData).map(|it: u64| it.max(confirmed))?;
            } else if let Some(Ok(length @ 1..)) =
                clients[fd].as_mut().map(|it| it.read(&mut buffer))
            {
                batch.extend_from_slice(&buffer[..length]);
                pending.push_back((Some(fd), newest + 1));
                needs_marker = true;
            } else {
                clients[fd] = None;
            }
        }
        if needs_marker && confirmed == newest {
            (newest, needs_marker) = (newest + 1, false);
            let marker = format!("{newest:0MARKER_DIGITS$}");
            batch.extend_from_slice(&encode_request(&["PUBLISH", CHANNEL, &marker]));
            pending.push_back((None, newest));
        }
        master.write_all(&batch)?;
        batch.clear();
        let mut delivered = 0;
        for reply in replies.split_inclusive(|byte| *byte == b'\n') {
            let is_ready = |(_, marker): &&(Option<usize>, u64)| {
                *marker <= confirmed && reply.ends_with(b"\n")
            };
            let Some((fd, _)) = pending.front().filter(is_ready) else { break };
            if let Some(client) = fd.and_then(|fd| clients[fd].as_mut()) {
                client.write_all(reply)?;
            }
            pending.pop_front();
            delivered += reply.len();
        }
        replies.drain(..delivered);
    }
}

/// Confirms the markers of this replica until an error.
pub fn confirm(redis: SocketAddr, acks: SocketAddr) -> io::Result<()> {
    let (mut subscription, mut queries) = (connect(redis)?, connect(redis)?);
    let mut buffer = vec![0; 1 << 16];
    subscription.write_all(&encode_request(&["SUBSCRIBE", CHANNEL]))?;
    read_frames(&mut subscription, &mut buffer)?;
    let mut relay = wait::try_within("the relay listens", wait::TIMEOUT, || connect(acks))
        .map_err(io::Error::other)?;
    // One section is the least that shows a replaced copy. Skipped writes would need a second.
    let info = encode_request(&["INFO", "replication"]);
    loop {
        let length = read_frames(&mut subscription, &mut buffer)?;
        let marker = last_digits(buffer[..length].trim_ascii_end());
        let marker = marker.ok_or(io::ErrorKind::InvalidData)?.to_owned();
        queries.write_all(&info)?;
        read_frames(&mut queries, &mut buffer)?;
        relay.write_all(marker.as_bytes())?;
    }
}

fn connect(addr: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Reads until the data ends with a complete frame, and returns its length.
fn read_frames(stream: &mut TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let (mut scanner, mut length) = (Replies::default(), 0);
    loop {
        let mut at = length;
        length += stream.read(&mut buffer[length..])?;
        if at == length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while let Reply::Complete { end, .. } = scanner.next(&buffer[at..length]) {
            at += end;
            if at == length {
                return Ok(length);
            }
        }
    }
}

/// The marker at the end of this data.
fn last_digits(data: &[u8]) -> Option<&str> {
    std::str::from_utf8(data.last_chunk::<MARKER_DIGITS>()?).ok()
}
