//! The clients of a chaos run. They use lasting and expiring keys, counters, scripts, transactions,
//! a queue, a stream and a channel, reconnect after every error, and record all results in the
//! [`ClientHistory`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use redis::{Connection, RedisResult, Value};

use super::history::{
    AckedWrite, ClientHistory, CounterRegression, FINISHED_JOBS, QUEUE, STREAM, WriterKind,
    stream_numbers,
};
use super::registers::REGISTERS;
use super::{now_us, registers};
use crate::client::ClientConfig;
use crate::redis_server::info_value;
use crate::rng::Rng;
use crate::service::{Endpoints, ServiceClient};
use crate::settings::is_shared_mode;
use crate::writer::set_expiring_key;

/// A client gives up its connection if a reply takes longer than this.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of keys that the counter clients share.
const COUNTERS: u64 = 3;
/// Large values overwrite a few keys in turn, so that the data set stays small.
const LARGE_VALUE_BYTES: usize = 1 << 20;
const LARGE_VALUE_KEYS: u64 = 8;

/// The pauses of the other clients, in multiples of [`LoadConfig::write_interval`]. The one for
/// registers keeps the history of a hive that lives for minutes at some ten thousand requests.
const COUNTER_PAUSE: u32 = 3;
const REGISTER_PAUSE: u32 = 4;
const PIPELINE_PAUSE: u32 = 8;
const OTHER_WRITER_PAUSE: u32 = 10;

/// The pause after an error grows up to this factor. Otherwise the TLS handshakes of refused clients
/// would take all of the CPU.
const MAX_BACKOFF_FACTOR: u32 = 15;

/// The number of clients that check whether each reply belongs to its request: two for each of
/// three nodes.
const REPLY_CHECKERS: u8 = 6;

/// After this many requests a client returns to its first node. Otherwise all clients would gather
/// at the node that had the fewest faults.
const REBALANCE_AFTER_WRITES: u32 = 400;

/// The kinds and the rate of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadConfig {
    pub writers: u8,
    /// The pause of each of these writers after a write. It sets the pace of the other clients too.
    pub write_interval: Duration,
    /// The pause between two values of 1 MiB, or `None` for no such values.
    pub large_value_interval: Option<Duration>,
    /// One writer runs Lua scripts that keep Redis busy for up to this many seconds before they
    /// write. 0 means no such writer.
    pub script_seconds: u32,
    /// Whether a value that was read may never be lost. This is false with `--sync-replicas` but
    /// without `--sync-reads`, where a read may show a write that is not confirmed yet.
    pub durable_reads: bool,
    /// The number of clients that write and read registers.
    pub register_clients: u8,
}

/// The threads of all clients, which end when the workload is dropped.
pub struct Workload {
    client: ClientConfig,
    write_interval: Duration,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    pub history: Arc<ClientHistory>,
    pub started_at: u64,
}

impl Workload {
    /// Starts the clients. Each workload has its own keys, so that one can follow another.
    pub fn start(service: &Endpoints, client: &ClientConfig, load_config: LoadConfig) -> Self {
        use WriterKind::{Queue, Script, Set, SlowScript, Stream, Transaction};
        static STARTED: AtomicU64 = AtomicU64::new(0);
        let mut kinds = vec![Set; load_config.writers.into()];
        kinds.extend([Script, Transaction, Stream, Queue]);
        kinds.extend((load_config.script_seconds > 0).then_some(SlowScript));
        let key_prefix = format!("load{}:", STARTED.fetch_add(1, Ordering::Relaxed));
        let mut load = Self {
            client: client.clone().with_timeout(CLIENT_TIMEOUT),
            write_interval: load_config.write_interval,
            stop: Arc::default(),
            threads: Vec::new(),
            history: Arc::new(ClientHistory::new(key_prefix, kinds.clone())),
            started_at: now_us(),
        };
        for (id, kind) in (0_u8..).zip(kinds) {
            load.spawn(service, id.into(), move |client| match kind {
                SlowScript => run_slow_script_writer(client, id, load_config.script_seconds),
                _ => run_writer(client, id, kind),
            });
        }
        let confirmed: Arc<[AtomicU64]> = (0..COUNTERS).map(|_| AtomicU64::new(0)).collect();
        for id in 0..2 {
            let confirmed = Arc::clone(&confirmed);
            load.spawn(service, id, move |client| {
                run_counter_client(client, &confirmed, true, true)
            });
        }
        for id in 0..2 {
            let confirmed = Arc::clone(&confirmed);
            load.spawn(service, id + 1, move |client| {
                run_counter_client(client, &confirmed, false, load_config.durable_reads);
            });
        }
        for id in 0..load_config.register_clients {
            load.spawn(service, id.into(), move |client| run_register_client(client, id));
        }
        for id in 0..REPLY_CHECKERS {
            load.spawn(service, id.into(), move |client| run_reply_checker(client, id));
        }
        load.spawn(service, 0, run_publisher);
        load.spawn(service, 1, run_subscriber);
        load.spawn(service, 2, run_stream_consumer);
        load.spawn(service, 0, run_queue_worker);
        load.spawn(service, 1, run_expiring_writer);
        if let Some(interval) = load_config.large_value_interval {
            load.spawn(service, 1, move |client| run_large_value_writer(client, interval));
        }
        load
    }

    /// Lets each client end after its current request.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops the clients and waits until they have ended.
    pub fn finish(&mut self) {
        self.stop();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }

    fn spawn(
        &mut self,
        service: &Endpoints,
        turn: usize,
        job: impl FnOnce(&mut LoadClient) + Send + 'static,
    ) {
        let mut client = LoadClient {
            service: ServiceClient::new(service, &self.client, turn),
            write_interval: self.write_interval,
            stop: Arc::clone(&self.stop),
            history: Arc::clone(&self.history),
            errors_in_a_row: 0,
        };
        self.threads.push(std::thread::spawn(move || job(&mut client)));
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.finish();
    }
}

/// One client with at most one connection.
struct LoadClient {
    service: ServiceClient,
    write_interval: Duration,
    stop: Arc<AtomicBool>,
    history: Arc<ClientHistory>,
    errors_in_a_row: u32,
}

impl LoadClient {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Runs `operation` on the client's connection, and returns the node that it used with the
    /// result. After an error the client connects to the next node.
    fn with_connection<T>(
        &mut self,
        operation: impl FnOnce(&mut Connection) -> RedisResult<T>,
    ) -> Option<(u8, T)> {
        let (SocketAddr::V4(addr), result) = self.service.run(operation)? else { return None };
        let [.., via] = addr.ip().octets();
        if let Err(error) = &result {
            self.history.record_error(via, error);
            self.errors_in_a_row += 1;
            self.pause(COUNTER_PAUSE * self.errors_in_a_row.min(MAX_BACKOFF_FACTOR));
        } else {
            self.errors_in_a_row = 0;
        }
        Some((via, result.ok()?))
    }

    /// Sends a write, records its acknowledgement, and returns whether there was one.
    fn write_and_record(
        &mut self,
        writer: u8,
        number: u32,
        write: impl FnOnce(&mut Connection) -> RedisResult<Executor>,
    ) -> bool {
        let sent_at = now_us();
        let result = self.with_connection(write);
        if let Some((via, (executed_by, promotion))) = result {
            self.history.record_ack(
                writer,
                AckedWrite { number, sent_at, acked_at: now_us(), via, executed_by, promotion },
            );
        }
        result.is_some()
    }

    /// Sleeps for a multiple of [`LoadConfig::write_interval`].
    fn pause(&self, intervals: u32) {
        self.sleep(self.write_interval * intervals);
    }

    /// Sleeps, but wakes early when the workload stops.
    fn sleep(&self, duration: Duration) {
        let end = Instant::now() + duration;
        while self.is_running() {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            std::thread::sleep(left.min(Duration::from_millis(50)));
        }
    }
}

/// With `HIVE_TEST_POOL_MODE=shared`, every second writer stays on shared connections. Such a
/// writer cannot ask which Redis executed a write, because those commands need a dedicated
/// connection.
pub fn writer_uses_shared_pool(writer: u8) -> bool {
    writer % 2 == 1 && is_shared_mode()
}

/// The host of the Redis that executed a write, and the first 16 digits of its replication id,
/// which change with every promotion.
type Executor = (u8, Option<u64>);
const UNKNOWN_EXECUTOR: Executor = (0, None);

/// Sends a write in one pipeline with commands that identify the server.
fn write_and_identify(
    connection: &mut Connection,
    writer: u8,
    write: &redis::Cmd,
) -> RedisResult<Executor> {
    if writer_uses_shared_pool(writer) {
        return write.exec(connection).map(|()| UNKNOWN_EXECUTOR);
    }
    let mut pipe = redis::pipe();
    pipe.add_command(write.clone()).ignore();
    pipe.cmd("CONFIG").arg("GET").arg("replica-announce-ip");
    pipe.cmd("INFO").arg("replication");
    let (address, info) = pipe.query::<(Vec<String>, String)>(connection)?;
    let last = address.get(1).and_then(|ip| ip.rsplit('.').next());
    let executed_by = last.and_then(|last| last.parse().ok()).unwrap_or(0);
    // If the server was demoted after the write, its replication id may have changed.
    let master = info_value(&info, "role") == Some("master");
    let replid = info_value(&info, "master_replid");
    let promotion = replid.and_then(|id| u64::from_str_radix(id.get(..16)?, 16).ok());
    Ok((executed_by, promotion.filter(|_| master)))
}

/// Writes new numbers. A failed write is not repeated, so each acknowledgement belongs to one
/// attempt.
fn run_writer(client: &mut LoadClient, id: u8, kind: WriterKind) {
    let history = Arc::clone(&client.history);
    let mut number = 0;
    while client.is_running() {
        if number % REBALANCE_AFTER_WRITES == 0 {
            client.service.reconnect_at(id.into());
        }
        client.write_and_record(id, number, |c| write_number(c, &history, id, kind, number));
        number += 1;
        client.pause(if kind == WriterKind::Set { 1 } else { OTHER_WRITER_PAUSE });
    }
}

fn write_number(
    connection: &mut Connection,
    history: &ClientHistory,
    writer: u8,
    kind: WriterKind,
    number: u32,
) -> RedisResult<Executor> {
    const SCRIPT: &str = "return redis.call('SET', KEYS[1], ARGV[1])";
    let key = history.write_key(writer, number);
    match kind {
        WriterKind::Set => {
            return write_and_identify(connection, writer, redis::cmd("SET").arg(key).arg(number));
        }
        WriterKind::Script | WriterKind::SlowScript => {
            redis::cmd("EVAL").arg((SCRIPT, 1, key, number)).exec(connection)?;
        }
        WriterKind::Transaction => {
            let mut pipe = redis::pipe();
            pipe.cmd("MULTI").cmd("INCR").arg(history.key("credit"));
            pipe.cmd("SET").arg(key).arg(number);
            pipe.cmd("DECR").arg(history.key("debit")).cmd("EXEC");
            let replies: Vec<Value> = pipe.query(connection)?;
            // No fault may leave half of a transaction.
            let is_balanced = matches!(replies.last(), Some(Value::Array(executed))
                if matches!(executed[..], [Value::Int(credit), Value::Okay, Value::Int(debit)]
                    if credit == -debit));
            if !is_balanced {
                let (kind, detail) =
                    (redis::ErrorKind::UnexpectedReturnType, format!("{replies:?}"));
                return Err((kind, "a transaction is not whole", detail).into());
            }
        }
        WriterKind::Stream => {
            let entry = (history.key(STREAM), format!("1-{number}"), "number", number);
            redis::cmd("XADD").arg(entry).exec(connection)?;
        }
        WriterKind::Queue => {
            redis::cmd("RPUSH").arg(history.key(QUEUE)).arg(number).exec(connection)?;
        }
    }
    Ok(UNKNOWN_EXECUTOR)
}

/// A master deletes expired keys by itself, so its stream and its AOF grow without any client.
fn run_expiring_writer(client: &mut LoadClient) {
    let mut number = 0;
    while client.is_running() {
        number += 1;
        let key = client.history.key(&format!("expiring:{number}"));
        client.with_connection(|c| set_expiring_key(c, &key, number));
        client.pause(PIPELINE_PAUSE);
    }
}

/// Writes new keys with scripts that first keep Redis busy for a random part of `max_seconds`.
fn run_slow_script_writer(client: &mut LoadClient, id: u8, max_seconds: u32) {
    const SCRIPT: &str = "local x = 0 for i = 1, tonumber(ARGV[1]) do x = x + i end \
                          return redis.call('SET', KEYS[1], ARGV[1])";
    // The script's iterations per second are measured, because servers and machines differ by a
    // factor of ten.
    let mut rate: u64 = 2_000_000;
    let mut number = 0;
    while client.is_running() {
        let sent_at = now_us();
        let eighths = 1 + sent_at % (8 * u64::from(max_seconds));
        let iterations = rate / 8 * eighths;
        let mut script = redis::cmd("EVAL");
        script.arg(SCRIPT).arg(1).arg(client.history.write_key(id, number)).arg(iterations);
        if client.write_and_record(id, number, |c| write_and_identify(c, id, &script)) {
            let measured = iterations * 1_000_000 / (now_us() - sent_at).max(1);
            rate = ((rate + measured) / 2).clamp(500_000, 2 * rate);
        }
        number += 1;
        client.sleep(Duration::from_millis(200));
    }
}

/// Increments or reads counters. A request must see every value that was confirmed before it was
/// sent.
fn run_counter_client(
    client: &mut LoadClient,
    confirmed: &[AtomicU64],
    increment: bool,
    is_durable: bool,
) {
    let mut turn = 0;
    while client.is_running() {
        turn += 1;
        let index = turn % confirmed.len();
        let Some(counter) = confirmed.get(index) else { return };
        let floor = counter.load(Ordering::SeqCst);
        let command = if increment { "INCR" } else { "GET" };
        let key = client.history.key(&format!("counter:{index}"));
        let query = |c: &mut Connection| redis::cmd(command).arg(key).query::<Option<u64>>(c);
        if let Some((via, value)) = client.with_connection(query) {
            let value = value.unwrap_or(0);
            if value < floor || (increment && value == floor) {
                let regression =
                    CounterRegression { at: now_us(), via, floor, value, read: !increment };
                client.history.record_regression(regression);
                counter.store(value, Ordering::SeqCst);
            } else if is_durable {
                counter.fetch_max(value, Ordering::SeqCst);
            }
            if increment {
                client.history.record_incr(index, value);
            }
        }
        // Readers move from node to node, so that a stale one is noticed.
        if !increment && turn % 50 == 0 {
            client.service.reconnect_at(client.service.turn() + 1);
        }
        client.pause(COUNTER_PAUSE);
    }
}

/// Writes unique values to a few keys that others write too, and reads them.
fn run_register_client(client: &mut LoadClient, id: u8) {
    let mut rng = Rng::new(id.into());
    for number in 1.. {
        if !client.is_running() {
            return;
        }
        if number % u64::from(REBALANCE_AFTER_WRITES) == 0 {
            client.service.reconnect_at(id.into());
        }
        let register = rng.between(0, REGISTERS.into()) as u8;
        let written = rng.chance(1, 2).then_some(number << 8 | u64::from(id));
        let history = Arc::clone(&client.history);
        let request = history.registers.start(register, written);
        let result = client.with_connection(|c| {
            registers::access_register(c, &history.key_prefix, register, written)
        });
        if let Some((_, value)) = result {
            history.registers.finish(request, value);
        }
        client.pause(REGISTER_PAUSE);
    }
}

/// Sends small pipelines whose replies identify the client and the request. No fault excuses a
/// reply that belongs to another request.
fn run_reply_checker(client: &mut LoadClient, id: u8) {
    let mut checker = ReplyChecker::new(id);
    for number in 1.. {
        if !client.is_running() {
            return;
        }
        if number % REBALANCE_AFTER_WRITES == 0 {
            client.service.reconnect_at(id.into());
        }
        if let Some((via, Some(mismatch))) = client.with_connection(|c| checker.check_pipeline(c)) {
            client.history.record_wrong_reply(via, &mismatch);
            client.service.reconnect_at(client.service.turn());
        }
        client.pause(PIPELINE_PAUSE);
    }
}

/// Generates the pipelines of one client and checks their replies.
struct ReplyChecker {
    /// The client's key, which is also the prefix of all its values.
    name: String,
    number: u64,
    rng: Rng,
}

impl ReplyChecker {
    fn new(id: u8) -> ReplyChecker {
        ReplyChecker { name: format!("checker{id}:"), number: 0, rng: Rng::new(id.into()) }
    }

    /// Sends one pipeline, and returns a description if its replies are wrong.
    fn check_pipeline(&mut self, connection: &mut Connection) -> RedisResult<Option<String>> {
        let mut pipe = redis::pipe();
        // In the shared mode, a transaction moves the client to a dedicated connection for a while.
        let is_transaction = self.rng.chance(1, 40);
        if is_transaction {
            // `Pipeline::atomic` would take an error of EXEC for a reply of the wrong type.
            pipe.cmd("MULTI");
        }
        let mut sent = Vec::new();
        for _ in 0..self.rng.between(1, 5) {
            self.number += 1;
            let value = format!("{}{}", self.name, self.number);
            let command = self.rng.pick(&["ECHO", "SET", "GET"]);
            match command {
                "ECHO" => pipe.cmd(command).arg(&value),
                "SET" => pipe.cmd(command).arg(&self.name).arg(&value),
                _ => pipe.cmd(command).arg(&self.name),
            };
            sent.push((command, value));
        }
        if is_transaction {
            pipe.cmd("EXEC");
        }
        let mut replies: Vec<Value> = pipe.query(connection)?;
        if let Some(Value::Array(executed)) = replies.last().filter(|_| is_transaction) {
            replies = executed.clone();
        }
        let matches = |((command, value), reply): (&(&str, String), &Value)| match (*command, reply)
        {
            ("ECHO", Value::BulkString(echoed)) => echoed == value.as_bytes(),
            // The last write may be lost, so any value of this client is right.
            ("GET", Value::BulkString(found)) => found.starts_with(self.name.as_bytes()),
            ("GET", Value::Nil) | ("SET", Value::Okay) => true,
            _ => false,
        };
        let is_right = replies.len() == sent.len() && sent.iter().zip(&replies).all(matches);
        Ok((!is_right).then(|| format!("{sent:?} got {replies:?}")))
    }
}

fn run_publisher(client: &mut LoadClient) {
    let channel = client.history.key("news");
    let mut number: u64 = 0;
    while client.is_running() {
        number += 1;
        if client
            .with_connection(|c| redis::cmd("PUBLISH").arg(&channel).arg(number).exec(c))
            .is_none()
        {
            client.history.record_publish_error(number);
        }
        client.sleep(Duration::from_millis(50));
    }
}

/// Records the published messages, which must arrive in order and at most once.
fn run_subscriber(client: &mut LoadClient) {
    while client.is_running() {
        let (history, stop) = (Arc::clone(&client.history), Arc::clone(&client.stop));
        client.with_connection(|c| {
            let mut pubsub = c.as_pubsub();
            pubsub.subscribe(history.key("news"))?;
            loop {
                history.record_message(pubsub.get_message()?.get_payload()?);
                if stop.load(Ordering::Relaxed) {
                    return Ok(());
                }
            }
        });
    }
}

/// Takes jobs from the queue. This client is blocked most of the time.
fn run_queue_worker(client: &mut LoadClient) {
    let mut take = redis::cmd("BLMOVE");
    take.arg((client.history.key(QUEUE), client.history.key(FINISHED_JOBS), "LEFT", "RIGHT", 1));
    while client.is_running() {
        if let Some((_, Some(number))) = client.with_connection(|c| take.query(c)) {
            client.history.record_pop(QUEUE, number);
        }
    }
}

/// Reads the stream in a consumer group, and acknowledges its entries. This client is blocked most
/// of the time.
fn run_stream_consumer(client: &mut LoadClient) {
    let history = Arc::clone(&client.history);
    let stream = history.key(STREAM);
    let mut read = redis::cmd("XREADGROUP");
    read.arg(("GROUP", "workers", "worker", "BLOCK", 1000, "STREAMS", &stream, ">"));
    while client.is_running() {
        client.with_connection(|c| match read.query(c) {
            Ok(reply) => stream_numbers(&reply).into_iter().try_for_each(|number| {
                history.record_pop(STREAM, number);
                redis::cmd("XACK").arg((&stream, "workers", format!("1-{number}"))).exec(c)
            }),
            Err(error) if error.code() == Some("NOGROUP") => {
                redis::cmd("XGROUP").arg(("CREATE", &stream, "workers", 0, "MKSTREAM")).exec(c)
            }
            Err(error) => Err(error),
        });
    }
}

/// Writes values of 1 MiB and reads them back.
fn run_large_value_writer(client: &mut LoadClient, interval: Duration) {
    let mut number: u64 = 0;
    while client.is_running() {
        number += 1;
        let key = format!("big:{}", number % LARGE_VALUE_KEYS);
        let letter = b'a' + (number % 26) as u8;
        let written = client.with_connection(|c| {
            redis::cmd("SET").arg(&key).arg(vec![letter; LARGE_VALUE_BYTES]).exec(c)
        });
        if written.is_some()
            && let Some((_, value)) =
                client.with_connection(|c| redis::cmd("GET").arg(&key).query::<Option<Vec<u8>>>(c))
        {
            // The value may be lost or old, but never damaged: it must be one letter in full
            // length.
            let intact = value
                .as_ref()
                .is_none_or(|v| v.len() == LARGE_VALUE_BYTES && v.iter().all(|b| b == &v[0]));
            client.history.record_large_value(intact);
        }
        client.sleep(interval);
    }
}
