//! A client as an application has it: writes, reconnects after an error, and notes when every write
//! was acknowledged.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How one goes about it.
#[derive(Clone, Copy)]
pub struct Pacing {
    /// After an error, before it connects again.
    pub reconnect_delay: Duration,
    /// Between an acknowledgement and the next write: what a gap is measured with.
    pub write_interval: Duration,
}

/// What a client does that nothing else is said about.
pub const DEFAULT_PACING: Pacing = Pacing {
    reconnect_delay: Duration::from_millis(10),
    write_interval: Duration::from_micros(200),
};
/// A client that has no answer after this long gives its connection up.
pub const TIMEOUT: Duration = Duration::from_secs(2);

/// What it saw.
#[derive(Default)]
pub struct WriteHistory {
    /// When each write was acknowledged, and its number.
    pub acked: Vec<(Instant, u64)>,
    /// Every error, and when.
    pub errors: Vec<(Instant, String)>,
}

impl WriteHistory {
    /// The longest time without an acknowledged write that was not over at `fault`: its beginning
    /// and its length.
    pub fn outage(&self, fault_at: Instant) -> (Instant, Duration) {
        longest_gap(self.ack_times(), fault_at, None)
    }

    /// When its writes were acknowledged.
    pub fn ack_times(&self) -> impl Iterator<Item = Instant> + Clone {
        self.acked.iter().map(|(at, _)| *at)
    }
}

/// The longest gap between two of these moments, which are in order, that ended after `from` and
/// began before `until`: its beginning and its length.
pub fn longest_gap(
    times: impl Iterator<Item = Instant> + Clone,
    from: Instant,
    until: Option<Instant>,
) -> (Instant, Duration) {
    let overlaps =
        |start: Instant, end: Instant| end > from && until.is_none_or(|limit| start < limit);
    let gaps = times.clone().zip(times.skip(1)).filter(|(start, end)| overlaps(*start, *end));
    let longest = gaps.max_by_key(|(start, end)| *end - *start);
    longest.map_or((from, Duration::ZERO), |(start, end)| (start, end - start))
}

/// The running client.
pub struct WriterClient {
    prefix: String,
    stop: Arc<AtomicBool>,
    acked: Arc<AtomicU64>,
    thread: Option<JoinHandle<WriteHistory>>,
}

impl WriterClient {
    /// Starts it at the first of `addrs`; after an error it goes on to the next one.
    pub fn start(prefix: &str, addrs: Vec<SocketAddr>) -> WriterClient {
        WriterClient::start_with_pacing(prefix, addrs, DEFAULT_PACING)
    }

    /// The same at another pace.
    pub fn start_with_pacing(prefix: &str, addrs: Vec<SocketAddr>, pacing: Pacing) -> WriterClient {
        let (stop, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stop_flag, ack_counter, name) = (stop.clone(), acked.clone(), prefix.to_owned());
        let thread =
            std::thread::spawn(move || run_writer(&name, &addrs, pacing, &stop_flag, &ack_counter));
        WriterClient { prefix: prefix.to_owned(), stop, acked, thread: Some(thread) }
    }

    /// How many writes were acknowledged so far.
    pub fn acked_count(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// The key of a write.
    pub fn key(&self, number: u64) -> String {
        key(&self.prefix, number)
    }

    /// Ends it and takes what it saw.
    pub fn stop(&mut self) -> WriteHistory {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().and_then(|thread| thread.join().ok()).unwrap_or_default()
    }
}

impl Drop for WriterClient {
    fn drop(&mut self) {
        self.stop();
    }
}

fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}:{number}")
}

fn run_writer(
    prefix: &str,
    addrs: &[SocketAddr],
    pacing: Pacing,
    stop: &AtomicBool,
    acked: &AtomicU64,
) -> WriteHistory {
    let mut history = WriteHistory::default();
    let mut connection: Option<TcpStream> = None;
    let mut addr_cycle = addrs.iter().cycle();
    // A key is tried once: only so is it known whether it was acknowledged.
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        match send_set(&mut connection, || addr_cycle.next().copied(), &key(prefix, number), number)
        {
            Ok(()) => {
                history.acked.push((Instant::now(), number));
                acked.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(pacing.write_interval);
            }
            Err(error) => {
                history.errors.push((Instant::now(), error.to_string()));
                connection = None;
                std::thread::sleep(pacing.reconnect_delay);
            }
        }
    }
    history
}

fn send_set(
    connection: &mut Option<TcpStream>,
    next_addr: impl FnOnce() -> Option<SocketAddr>,
    key: &str,
    value: u64,
) -> io::Result<()> {
    let stream = match connection {
        Some(stream) => stream,
        None => {
            let addr = next_addr().ok_or(io::ErrorKind::InvalidInput)?;
            connection.insert(connect(addr)?)
        }
    };
    let value = value.to_string();
    let request =
        format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n", key.len(), value.len());
    stream.write_all(request.as_bytes())?;
    let reply = read_line(stream)?;
    if reply == "+OK" { Ok(()) } else { Err(io::Error::other(reply)) }
}

fn connect(addr: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// One simple answer without its line end.
fn read_line(stream: &mut TcpStream) -> io::Result<String> {
    let mut reply = Vec::new();
    let mut buffer = [0_u8; 256];
    while !reply.ends_with(b"\r\n") {
        match stream.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            len => reply.extend_from_slice(&buffer[..len]),
        }
    }
    Ok(String::from_utf8_lossy(&reply).trim_end().to_owned())
}
