//! The client that writes without end and remembers which writes were acknowledged, so that a test
//! can look for exactly those afterwards and measure the gaps between them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use redis::{Connection, ErrorKind, RedisError, RedisResult};

use crate::client::ClientConfig;
use crate::hive::TestHive;
use crate::service::{Endpoints, ServiceClient};
use crate::wait;

/// With [`WriterOptions::expiring_keys`], one in this many writes follows a key that expires.
const WRITES_PER_EXPIRING_KEY: usize = 10;

/// Sets the n-th key that expires. The lifetimes differ, so that a master still deletes keys
/// during a fault, when no client writes to it.
pub fn set_expiring_key(connection: &mut Connection, key: &str, number: usize) -> RedisResult<()> {
    const LIFETIMES_MS: [u32; 5] = [10, 100, 400, 1_500, 3_000];
    let lifetime = LIFETIMES_MS[number % LIFETIMES_MS.len()];
    redis::cmd("SET").arg((key, 1, "PX", lifetime)).exec(connection)
}

/// A thread that writes until it is stopped or dropped.
pub struct Writer {
    progress: Arc<Progress>,
    thread: Option<JoinHandle<WriteHistory>>,
}

/// Where and how a [`Writer`] writes. Tests override fields of [`WriterOptions::new`].
#[derive(Clone)]
pub struct WriterOptions {
    pub endpoints: Endpoints,
    pub client: ClientConfig,
    pub command: WriteCommand,
    /// Whether [`WriteCommand::Set`] also sets keys that expire, which are not remembered.
    pub expiring_keys: bool,
    pub reconnect: Reconnect,
    /// The pause after an acknowledged write.
    pub write_interval: Duration,
    /// The pause after a failed attempt.
    pub reconnect_delay: Duration,
    /// How long a failed write is repeated with the same key. Zero moves on to the next key.
    pub retry_for: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WriteCommand {
    /// Sets a new key `NAME:NUMBER` each time, and remembers the keys.
    Set,
    /// Like `Set`, but a write fails unless `WAIT` reports it on a replica.
    SetAndWait,
    /// Increments the key `NAME`, and remembers the results.
    Incr,
}

/// When a writer opens a new connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reconnect {
    AfterError,
    ForEveryWrite,
    /// The first error ends the writer.
    Never,
}

impl WriterOptions {
    /// Writes through the first of `addrs`, and through the next one after each error.
    pub fn new(addrs: &[SocketAddr]) -> Self {
        Self {
            endpoints: Endpoints::new(addrs),
            client: ClientConfig::default(),
            command: WriteCommand::Set,
            expiring_keys: false,
            reconnect: Reconnect::AfterError,
            write_interval: Duration::from_millis(1),
            reconnect_delay: Duration::from_millis(1),
            retry_for: Duration::ZERO,
        }
    }

    /// Options for writing through `addrs` with the credentials and certificates of the hive's
    /// clients, and with keys that expire.
    pub fn for_hive(hive: &TestHive, addrs: &[SocketAddr]) -> Self {
        Self { client: hive.login(), expiring_keys: true, ..Self::new(addrs) }
    }
}

impl Writer {
    /// Starts a writer of the keys `name:NUMBER`, and waits for its first acknowledgement.
    #[track_caller]
    pub fn start(hive: &TestHive, name: &str, addrs: &[SocketAddr]) -> Self {
        Self::start_with(name, WriterOptions::for_hive(hive, addrs))
    }

    /// Starts a writer that pauses 10 ms instead of 1 ms after each write, and waits for its first
    /// acknowledgement. This is for tests that only expect no error.
    #[track_caller]
    pub fn start_slow(hive: &TestHive, name: &str, addrs: &[SocketAddr]) -> Self {
        let write_interval = Duration::from_millis(10);
        Self::start_with(
            name,
            WriterOptions { write_interval, ..WriterOptions::for_hive(hive, addrs) },
        )
    }

    /// Starts a writer, and waits for its first acknowledgement.
    #[track_caller]
    pub fn start_with(name: &str, options: WriterOptions) -> Self {
        let writer = Self::spawn(name, options);
        wait::until("the first acknowledged write", || writer.acked() > 0);
        writer
    }

    /// Starts a writer and returns at once, for servers that cannot answer yet.
    pub fn spawn(name: &str, options: WriterOptions) -> Self {
        Self::spawn_at(name, options, 0)
    }

    fn spawn_at(name: &str, options: WriterOptions, turn: usize) -> Self {
        let WriterOptions { command, expiring_keys, reconnect, .. } = options;
        let mut client = ServiceClient::new(&options.endpoints, &options.client, turn);
        let mut sets = 0_usize;
        Self::spawn_with_client(name, options, move |key| {
            let attempt = client.run(|connection| {
                if command == WriteCommand::Incr {
                    return redis::cmd("INCR").arg(key).query(connection);
                }
                sets += 1;
                if expiring_keys && sets.is_multiple_of(WRITES_PER_EXPIRING_KEY) {
                    let number = sets / WRITES_PER_EXPIRING_KEY;
                    set_expiring_key(connection, &format!("{key}:expiring"), number)?;
                }
                redis::cmd("SET").arg(key).arg("1").exec(connection)?;
                if command == WriteCommand::SetAndWait
                    && redis::cmd("WAIT").arg((1, 50)).query::<u8>(connection)? == 0
                {
                    return Err((ErrorKind::Io, "no replica has confirmed the write").into());
                }
                Ok(key.to_owned())
            });
            let (addr, acked) = attempt.ok_or((ErrorKind::Io, "no endpoint is ready"))?;
            if acked.is_ok() && reconnect == Reconnect::ForEveryWrite {
                client.reconnect_at(client.turn() + 1);
            }
            Ok((acked?, addr))
        })
    }

    /// Like [`Self::spawn`], for a client that finds its servers by itself. `write` makes one
    /// attempt for a key, and returns what to remember and the server that acknowledged it.
    pub fn spawn_with_client(
        name: &str,
        options: WriterOptions,
        write: impl FnMut(&str) -> RedisResult<(String, SocketAddr)> + Send + 'static,
    ) -> Self {
        let progress = Arc::<Progress>::default();
        let task =
            WriterTask { name: name.to_owned(), options, progress: Arc::clone(&progress), write };
        Self { progress, thread: Some(std::thread::spawn(move || task.run())) }
    }

    /// The number of writes that were acknowledged so far.
    pub fn acked(&self) -> u64 {
        self.progress.acked.load(Ordering::Relaxed)
    }

    /// The number of attempts that have begun, whatever became of them.
    pub fn attempts(&self) -> u64 {
        self.progress.attempts.load(Ordering::Relaxed)
    }

    /// Whether an error has ended a writer with [`Reconnect::Never`].
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits until `more` further writes are acknowledged.
    #[track_caller]
    pub fn wait_for(&self, more: u64) {
        wait_for_writes(std::slice::from_ref(self), more);
    }

    /// Stops the writer after its current write, and returns what it saw.
    pub fn stop(mut self) -> WriteHistory {
        self.request_stop();
        self.thread.take().expect("only `stop` and `drop` take it").join().expect("no panic")
    }

    fn request_stop(&self) {
        self.progress.stop.store(true, Ordering::Relaxed);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.request_stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Waits until each of the writers has `more` further writes acknowledged.
#[track_caller]
pub fn wait_for_writes(writers: &[Writer], more: u64) {
    let targets: Vec<u64> = writers.iter().map(|writer| writer.acked() + more).collect();
    wait::until(&format!("{more} more acknowledged writes"), || {
        writers.iter().zip(&targets).all(|(writer, target)| writer.acked() >= *target)
    });
}

/// Several writers that begin at different endpoints.
pub struct WriterGroup(pub Vec<Writer>);

impl WriterGroup {
    /// Starts `count` writers through the proxies of `hosts`, and waits until each has written.
    /// Together they cause at most the load of two single writers.
    #[track_caller]
    pub fn start(hive: &TestHive, name: &str, hosts: &[u8], count: usize) -> Self {
        let addrs: Vec<_> = hosts.iter().map(|host| hive.write_addr(*host)).collect();
        let mut options = WriterOptions::for_hive(hive, &addrs);
        options.write_interval = options.write_interval * count.max(2) as u32 / 2;
        let group = Self::spawn(name, &options, count);
        group.wait_for(1);
        group
    }

    /// Starts `count` writers of the keys `name:WRITER:NUMBER`, and returns at once.
    pub fn spawn(name: &str, options: &WriterOptions, count: usize) -> Self {
        let spawn = |id| Writer::spawn_at(&format!("{name}:{id}"), options.clone(), id);
        Self((0..count).map(spawn).collect())
    }

    /// Waits until each writer has `more` further writes acknowledged.
    #[track_caller]
    pub fn wait_for(&self, more: u64) {
        wait_for_writes(&self.0, more);
    }

    /// Returns the histories of all writers as one, in the order of the writers. Its longest outage
    /// is the longest of any writer.
    pub fn stop(self) -> WriteHistory {
        let mut all = WriteHistory::default();
        for history in self.stop_each() {
            all.acked.extend(history.acked);
            all.ack_times.extend(history.ack_times);
            all.requests.extend(history.requests);
            all.errors.extend(history.errors);
            all.abandoned.extend(history.abandoned);
            all.longest_outage = all.longest_outage.max(history.longest_outage);
        }
        all
    }

    /// Returns the history of each writer.
    pub fn stop_each(self) -> Vec<WriteHistory> {
        self.0.iter().for_each(Writer::request_stop);
        self.0.into_iter().map(Writer::stop).collect()
    }
}

/// What a [`Writer`] saw.
#[derive(Debug, Default)]
pub struct WriteHistory {
    /// The keys whose `SET` was answered with OK, or the results of `INCR`, in order.
    pub acked: Vec<String>,
    /// When each element of `acked` was acknowledged.
    pub ack_times: Vec<Instant>,
    /// When each element of `acked` was sent, and which server acknowledged it.
    pub requests: Vec<(Instant, SocketAddr)>,
    /// One element for each failed attempt.
    pub errors: Vec<WriteError>,
    /// The writes that failed even after [`WriterOptions::retry_for`], each with its last error.
    pub abandoned: Vec<String>,
    /// The longest time without an acknowledgement, including the writer's start and end.
    pub longest_outage: Duration,
}

#[derive(Debug)]
pub struct WriteError {
    pub at: Instant,
    /// The first word of Redis's error, `timeout`, or `closed` if the connection was lost or
    /// refused.
    pub kind: String,
    pub text: String,
}

impl WriteHistory {
    #[track_caller]
    pub fn assert_no_errors(&self) {
        let count = self.errors.len();
        assert!(count == 0, "{count} writes failed, the first with {:?}", self.first_error());
    }

    pub fn first_error(&self) -> Option<&str> {
        self.errors.first().map(|error| error.text.as_str())
    }

    /// Counts the errors by [`WriteError::kind`].
    pub fn errors_by_kind(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for error in &self.errors {
            *counts.entry(error.kind.clone()).or_default() += 1;
        }
        counts
    }

    /// The start and length of the longest gap between two acknowledgements that ended after
    /// `from`.
    pub fn outage_after(&self, from: Instant) -> (Instant, Duration) {
        longest_gap(&self.ack_times, from, None)
    }
}

/// The start and length of the longest gap in the sorted `times` that overlaps `from..until`.
pub fn longest_gap(
    times: &[Instant],
    from: Instant,
    until: Option<Instant>,
) -> (Instant, Duration) {
    let overlaps = |gap: &&[Instant]| gap[1] > from && until.is_none_or(|until| gap[0] < until);
    let gaps = times.windows(2).filter(overlaps).map(|gap| (gap[0], gap[1] - gap[0]));
    gaps.max_by_key(|(_, length)| *length).unwrap_or((from, Duration::ZERO))
}

/// What a [`Writer`] shares with its thread.
#[derive(Default)]
struct Progress {
    stop: AtomicBool,
    attempts: AtomicU64,
    acked: AtomicU64,
}

struct WriterTask<F> {
    name: String,
    options: WriterOptions,
    progress: Arc<Progress>,
    write: F,
}

impl<F: FnMut(&str) -> RedisResult<(String, SocketAddr)>> WriterTask<F> {
    fn run(mut self) -> WriteHistory {
        let mut history = WriteHistory::default();
        let started = Instant::now();
        for number in 1.. {
            let gave_up = self.options.reconnect == Reconnect::Never && !history.errors.is_empty();
            if gave_up || self.progress.stop.load(Ordering::Relaxed) {
                break;
            }
            self.write_with_retries(number, &mut history);
        }
        let times = [&[started], &history.ack_times[..], &[Instant::now()]].concat();
        history.longest_outage = longest_gap(&times, started, None).1;
        history
    }

    fn write_with_retries(&mut self, number: u64, history: &mut WriteHistory) {
        let started = Instant::now();
        let key = match self.options.command {
            WriteCommand::Set | WriteCommand::SetAndWait => format!("{}:{number}", self.name),
            WriteCommand::Incr => self.name.clone(),
        };
        loop {
            self.progress.attempts.fetch_add(1, Ordering::Relaxed);
            let sent_at = Instant::now();
            let error = match (self.write)(&key) {
                Ok((acked, server)) => {
                    history.requests.push((sent_at, server));
                    history.ack_times.push(Instant::now());
                    history.acked.push(acked);
                    self.progress.acked.fetch_add(1, Ordering::Relaxed);
                    return std::thread::sleep(self.options.write_interval);
                }
                Err(error) => error,
            };
            let (at, kind) = (Instant::now(), error_kind(&error));
            history.errors.push(WriteError { at, kind, text: error.to_string() });
            std::thread::sleep(self.options.reconnect_delay);
            if at - started >= self.options.retry_for {
                return history.abandoned.push(format!("{}:{number}: {error}", self.name));
            }
        }
    }
}

fn error_kind(error: &RedisError) -> String {
    let io_kind = if error.is_timeout() { "timeout" } else { "closed" };
    let is_io = error.is_io_error() || error.is_connection_dropped();
    error.code().unwrap_or(if is_io { io_kind } else { error.category() }).to_owned()
}
