//! The clients of a chaos run. They write, count, read, publish and block, reconnect after every
//! error, and record all results in the [`ClientHistory`].

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use redis::{Connection, RedisResult, Value};
use redis_hive::cli::dev::nodes::PROXY_PORT;

use super::history::{AckedWrite, ClientHistory, CounterRegression, write_key};
use super::registers::REGISTERS;
use super::{lock, network, now_us, registers};
use crate::client::connect_with_timeout;
use crate::redis_server::info_value;
use crate::rng::Rng;
use crate::settings::is_shared_mode;

/// A client gives up its connection if a reply takes longer than this.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of keys that the counter clients share.
const COUNTERS: u64 = 3;
/// Large values overwrite a few keys in turn, so that the data set stays small.
const LARGE_VALUE_BYTES: usize = 1 << 20;
const LARGE_VALUE_KEYS: u64 = 8;

/// The pause between a client's requests to registers. It keeps the history of a hive that lives
/// for minutes at some ten thousand requests.
const REGISTER_PAUSE: Duration = Duration::from_millis(8);

/// The number of clients that check whether each reply belongs to its request: two for each of
/// three nodes.
const REPLY_CHECKERS: u8 = 6;

/// After this many requests a client returns to its first node. Otherwise all clients would gather
/// at the node that had the fewest faults.
const REBALANCE_AFTER_WRITES: u32 = 400;

/// The nodes to which clients connect, like the endpoints of the write Service.
#[derive(Clone, Default)]
pub struct WriteService(Arc<Mutex<Vec<u8>>>);

impl WriteService {
    pub fn add(&self, host: u8) {
        self.remove(host);
        lock(&self.0).push(host);
    }

    /// Sends no new connections to this node. Open connections stay.
    pub fn remove(&self, host: u8) {
        lock(&self.0).retain(|h| *h != host);
    }

    fn pick(&self, turn: usize) -> Option<u8> {
        let hosts = lock(&self.0);
        if hosts.is_empty() { None } else { hosts.get(turn % hosts.len()).copied() }
    }
}

/// The kinds and the rate of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadConfig {
    pub writers: u8,
    /// The pause of each writer after a write.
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
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    pub history: Arc<ClientHistory>,
}

impl Workload {
    pub fn start(service: &WriteService, load_config: LoadConfig) -> Self {
        let history = Arc::new(ClientHistory::new(load_config.writers + 1));
        let stop = Arc::new(AtomicBool::new(false));
        let mut load = Self { stop, threads: Vec::new(), history };
        for id in 0..load_config.writers {
            load.spawn(service, id.into(), move |client| {
                run_writer(client, id, load_config.write_interval)
            });
        }
        if load_config.script_seconds > 0 {
            let id = load_config.writers;
            load.spawn(service, id.into(), move |client| {
                run_script_writer(client, id, load_config.script_seconds)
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
        load.spawn(service, 2, run_pusher);
        load.spawn(service, 0, run_popper);
        if let Some(interval) = load_config.large_value_interval {
            load.spawn(service, 1, move |client| run_large_value_writer(client, interval));
        }
        load
    }

    fn spawn(
        &mut self,
        service: &WriteService,
        turn: usize,
        job: impl FnOnce(&mut LoadClient) + Send + 'static,
    ) {
        let mut client = LoadClient {
            service: service.clone(),
            stop: Arc::clone(&self.stop),
            history: Arc::clone(&self.history),
            endpoint_index: turn,
            connection: None,
        };
        self.threads.push(std::thread::spawn(move || job(&mut client)));
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// One client with at most one connection.
struct LoadClient {
    service: WriteService,
    stop: Arc<AtomicBool>,
    history: Arc<ClientHistory>,
    endpoint_index: usize,
    connection: Option<(u8, Connection)>,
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
        let (via, mut connection) = match self.connection.take() {
            Some(open) => open,
            None => {
                let via = self.service.pick(self.endpoint_index)?;
                match connect_with_timeout(
                    SocketAddr::from((network::node_ip(via), PROXY_PORT)),
                    CLIENT_TIMEOUT,
                ) {
                    Ok(connection) => (via, connection),
                    Err(error) => return self.handle_error(via, &error),
                }
            }
        };
        match operation(&mut connection) {
            Ok(result) => {
                self.connection = Some((via, connection));
                Some((via, result))
            }
            Err(error) => self.handle_error(via, &error),
        }
    }

    fn handle_error<T>(&mut self, via: u8, error: &redis::RedisError) -> Option<T> {
        self.history.record_error(via, error);
        self.endpoint_index += 1;
        std::thread::sleep(Duration::from_millis(5));
        None
    }

    /// Sends a write, records its acknowledgement, and returns whether there was one.
    fn write_and_record(
        &mut self,
        writer: u8,
        number: u32,
        sent_at: u64,
        write: &redis::Cmd,
    ) -> bool {
        let shared_pool = writer_uses_shared_pool(writer);
        let result = self.with_connection(|c| match shared_pool {
            true => write.exec(c).map(|()| (0, None)),
            false => write_and_identify(c, write),
        });
        if let Some((via, (executed_by, promotion))) = result {
            self.history.record_ack(
                writer,
                AckedWrite { number, sent_at, acked_at: now_us(), via, executed_by, promotion },
            );
        }
        result.is_some()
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

/// Sends a write in one pipeline with commands that identify the server. Returns the server's host
/// and the first 16 digits of its replication id, which change with every promotion.
fn write_and_identify(
    connection: &mut Connection,
    write: &redis::Cmd,
) -> RedisResult<(u8, Option<u64>)> {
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

/// Writes new keys. A failed write is not repeated, so each acknowledgement belongs to one attempt.
fn run_writer(client: &mut LoadClient, id: u8, pause: Duration) {
    let mut number = 0;
    while client.is_running() {
        if number % REBALANCE_AFTER_WRITES == 0 {
            client.connection = None;
            client.endpoint_index = id.into();
        }
        let sent_at = now_us();
        let mut set = redis::cmd("SET");
        set.arg(write_key(id, number)).arg(number);
        client.write_and_record(id, number, sent_at, &set);
        number += 1;
        std::thread::sleep(pause);
    }
}

/// Writes new keys with scripts that first keep Redis busy for a random part of `max_seconds`.
fn run_script_writer(client: &mut LoadClient, id: u8, max_seconds: u32) {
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
        script.arg(SCRIPT).arg(1).arg(write_key(id, number)).arg(iterations);
        if client.write_and_record(id, number, sent_at, &script) {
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
        let query = |c: &mut Connection| {
            redis::cmd(command).arg(format!("counter:{index}")).query::<Option<u64>>(c)
        };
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
            client.connection = None;
            client.endpoint_index += 1;
        }
        std::thread::sleep(Duration::from_millis(5));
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
            client.connection = None;
            client.endpoint_index = id.into();
        }
        let register = rng.between(0, REGISTERS.into()) as u8;
        let written = rng.chance(1, 2).then_some(number << 8 | u64::from(id));
        let history = Arc::clone(&client.history);
        let request = history.registers.start(register, written);
        let result = client.with_connection(|c| registers::access_register(c, register, written));
        if let Some((_, value)) = result {
            history.registers.finish(request, value);
        }
        std::thread::sleep(REGISTER_PAUSE);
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
            client.connection = None;
            client.endpoint_index = id.into();
        }
        if let Some((via, Some(mismatch))) = client.with_connection(|c| checker.check_pipeline(c)) {
            client.history.record_wrong_reply(via, &mismatch);
            client.connection = None;
        }
        std::thread::sleep(Duration::from_millis(15));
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
    let mut number: u64 = 0;
    while client.is_running() {
        number += 1;
        if client
            .with_connection(|c| redis::cmd("PUBLISH").arg("news").arg(number).exec(c))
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
            pubsub.subscribe("news")?;
            loop {
                history.record_message(pubsub.get_message()?.get_payload()?);
                if stop.load(Ordering::Relaxed) {
                    return Ok(());
                }
            }
        });
    }
}

fn run_pusher(client: &mut LoadClient) {
    let mut number: u64 = 0;
    while client.is_running() {
        number += 1;
        client.with_connection(|c| redis::cmd("RPUSH").arg("queue").arg(number).exec(c));
        client.sleep(Duration::from_millis(300));
    }
}

/// Pops the queue. This client is blocked in `BLPOP` most of the time.
fn run_popper(client: &mut LoadClient) {
    while client.is_running() {
        let popped = client.with_connection(|c| {
            redis::cmd("BLPOP").arg("queue").arg(1).query::<Option<(String, u64)>>(c)
        });
        if let Some((_, Some((_, number)))) = popped {
            client.history.record_pop(number);
        }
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
