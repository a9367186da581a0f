//! The load: connections that each send, wait for the whole reply and send again, all served by
//! the calling thread through one epoll.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};

use crate::talk::{Exchange, TIMEOUT, verify_chunk};

/// Large enough that the reads of bulk replies are few.
const BUFFER_BYTES: usize = 256 * 1024;
/// Events of one wait.
const MAX_EVENTS: usize = 256;

/// Open connections.
pub struct LoadGenerator {
    epoll: OwnedFd,
    connections: Vec<Connection>,
    buffer: Vec<u8>,
}

struct Connection {
    stream: TcpStream,
    started_at: Instant,
    sent: usize,
    received: usize,
    is_busy: bool,
}

/// What a run came to.
#[derive(Default)]
pub struct RunResult {
    /// Whole exchanges.
    pub exchanges: u64,
    /// From the first byte sent to the last one received.
    pub seconds: f64,
    /// Of each exchange, in nanoseconds.
    pub latencies: Vec<u32>,
}

impl RunResult {
    /// The latency that this share of all exchanges did not exceed, in microseconds.
    pub fn quantile(&mut self, fraction: f64) -> f64 {
        let last = self.latencies.len().saturating_sub(1);
        let index = ((self.latencies.len() as f64 * fraction).ceil() as usize).saturating_sub(1);
        if self.latencies.is_empty() {
            return f64::NAN;
        }
        let (_, latency, _) = self.latencies.select_nth_unstable(index.min(last));
        f64::from(*latency) / 1e3
    }
}

impl LoadGenerator {
    /// Opens so many connections.
    pub fn connect(addr: SocketAddr, count: usize) -> io::Result<LoadGenerator> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let mut load = LoadGenerator {
            epoll,
            connections: Vec::with_capacity(count),
            buffer: vec![0; BUFFER_BYTES],
        };
        (0..count).try_for_each(|_| load.open(addr))?;
        Ok(load)
    }

    /// Opens one more.
    pub fn open(&mut self, addr: SocketAddr) -> io::Result<()> {
        let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let data = EventData::new_u64(self.connections.len() as u64);
        epoll::add(&self.epoll, &stream, data, EventFlags::IN | EventFlags::OUT | EventFlags::ET)?;
        let started_at = Instant::now();
        self.connections.push(Connection {
            stream,
            started_at,
            sent: 0,
            received: 0,
            is_busy: false,
        });
        Ok(())
    }

    /// Begins one exchange on every connection, and another one after each that ended while
    /// `more` says so; returns when all have ended. `more` gets the number of those that were
    /// begun, and the time.
    ///
    /// # Errors
    ///
    /// A connection ends, a reply is not the expected one, or nothing comes for [`TIMEOUT`].
    pub fn run(
        &mut self,
        exchange: &Exchange,
        mut should_continue: impl FnMut(u64, Instant) -> bool,
    ) -> io::Result<RunResult> {
        let start = Instant::now();
        let mut result = RunResult::default();
        let mut started = self.connections.len() as u64;
        for connection in &mut self.connections {
            connection.start_exchange(exchange, Instant::now())?;
        }
        let timeout = Timespec { tv_sec: TIMEOUT.as_secs() as i64, tv_nsec: 0 };
        let mut events: Vec<Event> = Vec::with_capacity(MAX_EVENTS);
        while result.exchanges < started {
            events.clear();
            let spare = rustix::buffer::spare_capacity(&mut events);
            if epoll::wait(&self.epoll, spare, Some(&timeout))? == 0 {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "no reply"));
            }
            for event in &events {
                let connection = &mut self.connections[event.data.u64() as usize];
                if !connection.is_busy || !connection.advance(exchange, &mut self.buffer)? {
                    continue;
                }
                let now = Instant::now();
                let latency = (now - connection.started_at).as_nanos();
                result.latencies.push(u32::try_from(latency).unwrap_or(u32::MAX));
                result.exchanges += 1;
                if should_continue(started, now) {
                    connection.start_exchange(exchange, now)?;
                    started += 1;
                }
            }
        }
        result.seconds = start.elapsed().as_secs_f64();
        Ok(result)
    }

    /// As [`LoadGenerator::run`], for a span.
    pub fn run_for(&mut self, exchange: &Exchange, duration: Duration) -> io::Result<RunResult> {
        let end = Instant::now() + duration;
        self.run(exchange, |_, now| now < end)
    }

    /// As [`LoadGenerator::run`], so many times; at least once on every connection.
    pub fn run_times(&mut self, exchange: &Exchange, times: u64) -> io::Result<RunResult> {
        self.run(exchange, |started, _| started < times)
    }
}

impl Connection {
    fn start_exchange(&mut self, exchange: &Exchange, now: Instant) -> io::Result<()> {
        (self.started_at, self.sent, self.received, self.is_busy) = (now, 0, 0, true);
        self.send(exchange)
    }

    /// Whether the exchange has ended with this.
    fn advance(&mut self, exchange: &Exchange, buffer: &mut [u8]) -> io::Result<bool> {
        self.send(exchange)?;
        loop {
            let len = match self.stream.read(buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(len) => len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            };
            verify_chunk(&buffer[..len], &exchange.reply, self.received)?;
            self.received += len;
            if self.received == exchange.reply.len() {
                self.is_busy = false;
                return Ok(true);
            }
            // A short read means that nothing is left; with edges, what comes next is told anew.
            if len < buffer.len() {
                return Ok(false);
            }
        }
    }

    fn send(&mut self, exchange: &Exchange) -> io::Result<()> {
        while self.sent < exchange.request.len() {
            match self.stream.write(&exchange.request[self.sent..]) {
                Ok(len) => self.sent += len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
