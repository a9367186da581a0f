//! A load generator. Each connection sends a request, waits for the whole reply, and sends again.
//! The calling thread serves all connections through one epoll.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};

use super::exchange::{Exchange, TIMEOUT, verify_chunk};

/// Large enough to read a large reply with few system calls.
const BUFFER_BYTES: usize = 256 * 1024;
const MAX_EVENTS: usize = 256;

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

#[derive(Default)]
pub struct RunResult {
    /// The number of completed exchanges.
    pub exchanges: u64,
    /// From the first byte sent to the last one received.
    pub seconds: f64,
    /// The latency of each exchange, in nanoseconds.
    pub latencies: Vec<u32>,
}

impl RunResult {
    /// The latency that this fraction of the exchanges did not exceed, in microseconds.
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

    fn open(&mut self, addr: SocketAddr) -> io::Result<()> {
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

    /// Starts an exchange on every connection, and after each reply another one for as long as
    /// `should_continue` returns true. It gets the number of started exchanges and the time.
    ///
    /// # Errors
    ///
    /// A connection ends, a reply is wrong, or nothing arrives for [`TIMEOUT`].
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

    pub fn run_for(&mut self, exchange: &Exchange, duration: Duration) -> io::Result<RunResult> {
        let end = Instant::now() + duration;
        self.run(exchange, |_, now| now < end)
    }

    /// Runs `times` exchanges in all, but at least one on every connection.
    pub fn run_times(&mut self, exchange: &Exchange, times: u64) -> io::Result<RunResult> {
        self.run(exchange, |started, _| started < times)
    }
}

impl Connection {
    fn start_exchange(&mut self, exchange: &Exchange, now: Instant) -> io::Result<()> {
        (self.started_at, self.sent, self.received, self.is_busy) = (now, 0, 0, true);
        self.send(exchange)
    }

    /// Sends and reads what the socket allows. Returns whether the reply is complete.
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
            // A short read has emptied the socket, so epoll will report the next data as a new
            // edge.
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
