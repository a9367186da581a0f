//! Clients as applications have them: they write, reconnect after an error, and remember exactly
//! what was acknowledged.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use redis::{Connection, RedisError, RedisResult, TlsCertificates};

use crate::hive::TestHive;
use crate::{keys, wait};

/// A client that has no answer after this long gives its connection up.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause of a writer after each write.
const WRITE_INTERVAL: Duration = Duration::from_millis(1);

/// The credentials for Redis.
#[derive(Clone)]
pub enum Auth {
    None,
    /// `requirepass`.
    Password(String),
    /// An ACL user; the default user is disabled.
    User {
        name: String,
        password: String,
    },
}

impl Auth {
    /// The arguments of a Redis that demands them.
    pub fn redis_args(&self) -> Vec<String> {
        let args = match self {
            Auth::None => return Vec::new(),
            Auth::Password(password) => format!("--requirepass {password} --masterauth {password}"),
            Auth::User { name, password } => format!(
                "--user default off --user {name} on >{password} ~* &* +@all --masteruser {name} --masterauth \
                 {password}"
            ),
        };
        args.split(' ').map(str::to_owned).collect()
    }

    /// The arguments of a sidecar that uses them. The file with the password goes into this directory.
    pub fn sidecar_args(&self, dir: &Path) -> Vec<String> {
        let (user, password) = match self {
            Auth::None => return Vec::new(),
            Auth::Password(password) => (None, password),
            Auth::User { name, password } => (Some(format!("--redis-username={name}")), password),
        };
        let file = dir.join("password");
        std::fs::write(&file, password).expect("a file");
        user.into_iter().chain([format!("--redis-password-file={}", file.display())]).collect()
    }
}

/// How clients log in, and what they trust and show where Redis speaks TLS.
#[derive(Clone)]
pub struct ClientConfig {
    /// User and password.
    pub auth: Auth,
    /// `None`: plain text.
    pub tls: Option<TlsCertificates>,
}

impl ClientConfig {
    /// Connects and logs in.
    pub fn connect(&self, addr: SocketAddr) -> RedisResult<Connection> {
        self.connect_with_timeout(addr, CLIENT_TIMEOUT)
    }

    /// The same for a client that waits longer for everything.
    pub fn connect_with_timeout(
        &self,
        addr: SocketAddr,
        timeout: Duration,
    ) -> RedisResult<Connection> {
        let login = match &self.auth {
            Auth::None => String::new(),
            Auth::Password(password) => format!(":{password}@"),
            Auth::User { name, password } => format!("{name}:{password}@"),
        };
        let client = match &self.tls {
            None => redis::Client::open(format!("redis://{login}{addr}/"))?,
            Some(tls) => {
                redis::Client::build_with_tls(format!("rediss://{login}{addr}/"), tls.clone())?
            }
        };
        let connection = client.get_connection_with_timeout(timeout)?;
        connection.set_read_timeout(Some(timeout))?;
        connection.set_write_timeout(Some(timeout))?;
        Ok(connection)
    }
}

/// Connects in plain text and logs in.
pub fn connect(addr: SocketAddr, auth: &Auth) -> RedisResult<Connection> {
    ClientConfig { auth: auth.clone(), tls: None }.connect(addr)
}

/// One `SET`, on a connection of its own.
pub fn put(hive: &TestHive, addr: SocketAddr, key: &str, value: &str) -> RedisResult<()> {
    redis::cmd("SET").arg(key).arg(value).exec(&mut hive.connect(addr)?)
}

/// One `GET`, on a connection of its own.
pub fn get(hive: &TestHive, addr: SocketAddr, key: &str) -> RedisResult<Option<String>> {
    redis::cmd("GET").arg(key).query(&mut hive.connect(addr)?)
}

/// Writes through a node's proxy as soon as it is possible.
#[track_caller]
pub fn put_with_retry(hive: &TestHive, host: u8, key: &str, value: &str) {
    let addr = hive.write_addr(host);
    wait::until(&format!("a write through {addr}"), || put(hive, addr, key, value).ok());
}

/// Writes `key:0` to `key:{count - 1}` through a node's proxy, and waits until `copies` replicas
/// have them. Returns the keys.
#[track_caller]
pub fn write_keys(
    hive: &TestHive,
    host: u8,
    key: &str,
    count: usize,
    copies: usize,
) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|n| format!("{key}:{n}")).collect();
    let mut connection = hive.connect(hive.write_addr(host)).expect("connect through the proxy");
    for batch in keys.chunks(500) {
        let mut pipe = redis::pipe();
        batch.iter().for_each(|key| {
            pipe.cmd("SET").arg(key).arg(key).ignore();
        });
        pipe.exec(&mut connection).expect("fill");
    }
    wait::until(&format!("{copies} replicas have {key}"), || {
        let confirmations =
            redis::cmd("WAIT").arg(copies).arg(100).query::<usize>(&mut connection).ok()?;
        (confirmations >= copies).then_some(())
    });
    keys
}

/// Which of the keys a server does not have; fails the test if it does not answer.
#[track_caller]
pub fn missing_keys_at(hive: &TestHive, addr: SocketAddr, keys: &[String]) -> Vec<String> {
    wait::until(&format!("{addr} tells its keys"), || {
        keys::missing_keys(&mut hive.connect(addr).ok()?, keys).ok()
    })
}

/// Fails the test unless the node's proxy and each of these nodes' Redis have all the keys.
#[track_caller]
pub fn assert_has_keys(hive: &TestHive, through: u8, copies: &[u8], keys: &[String]) {
    assert_eq!(
        missing_keys_at(hive, hive.write_addr(through), keys),
        [""; 0],
        "lost, seen through {through}"
    );
    for host in copies {
        // A replica may be a moment behind.
        wait::until(&format!("the Redis of {host} has all {} keys", keys.len()), || {
            missing_keys_at(hive, hive.redis_addr(*host), keys).is_empty()
        });
    }
}

/// The same for the Redis of every living node.
#[track_caller]
pub fn assert_all_have_keys(hive: &mut TestHive, through: u8, keys: &[String]) {
    let copies = hive.running_hosts();
    assert_has_keys(hive, through, &copies, keys);
}

/// What a [`Writer`] saw.
#[derive(Debug, Default)]
pub struct WriterStats {
    /// The keys whose `SET` was answered with OK, or the results of `INCR`, in order.
    pub acked: Vec<String>,
    /// How often its connection broke or a command failed.
    pub errors: u64,
    /// The first error, in words.
    pub first_error: Option<String>,
    /// How often each error came: its first word, `timeout`, or `closed` for a connection that ended or was refused.
    pub errors_by_kind: BTreeMap<String, u64>,
    /// The longest time between two acknowledgements, and from the last one to its end.
    pub longest_outage: Duration,
}

/// A thread that writes a new key again and again, through the first of its addresses that works.
pub struct Writer {
    stop: Arc<AtomicBool>,
    acked: Arc<AtomicU64>,
    thread: Option<JoinHandle<WriterStats>>,
}

impl Writer {
    /// Starts it; its keys are `prefix:N`. It has written once when this returns.
    #[track_caller]
    pub fn start(hive: &TestHive, prefix: &str, addrs: &[SocketAddr]) -> Self {
        Self::spawn(hive, WriteCommand::Set { prefix: prefix.to_owned() }, addrs, WRITE_INTERVAL)
    }

    /// The same with a longer pause after each write, for tests that only expect no error.
    #[track_caller]
    pub fn start_slow(hive: &TestHive, prefix: &str, addrs: &[SocketAddr]) -> Self {
        let command = WriteCommand::Set { prefix: prefix.to_owned() };
        Self::spawn(hive, command, addrs, Duration::from_millis(10))
    }

    /// The same for one that increments this key.
    #[track_caller]
    pub fn start_counter(hive: &TestHive, key: &str, addrs: &[SocketAddr]) -> Self {
        Self::spawn(hive, WriteCommand::Incr { key: key.to_owned() }, addrs, WRITE_INTERVAL)
    }

    #[track_caller]
    fn spawn(
        hive: &TestHive,
        command: WriteCommand,
        addrs: &[SocketAddr],
        interval: Duration,
    ) -> Self {
        let (stop, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let task = WriterTask {
            command,
            addrs: addrs.to_vec(),
            login: hive.login(),
            interval,
            stop: Arc::clone(&stop),
            acked: Arc::clone(&acked),
        };
        let thread = Some(std::thread::spawn(move || task.run()));
        let writer = Self { stop, acked, thread };
        writer.wait_for(1);
        writer
    }

    /// Waits until that many further keys were acknowledged.
    #[track_caller]
    pub fn wait_for(&self, more: u64) {
        let target = self.acked.load(Ordering::Relaxed) + more;
        wait::until(&format!("{more} more acknowledged writes"), || {
            self.acked.load(Ordering::Relaxed) >= target
        });
    }

    /// How many keys were acknowledged so far.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Stops it and takes what it saw.
    #[track_caller]
    pub fn stop(mut self) -> WriterStats {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("a thread").join().expect("the writer")
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Several writers, spread over the nodes' proxies; each moves on to the next one after an error.
pub struct WriterGroup(Vec<Writer>);

impl WriterGroup {
    /// Starts `count` of them; their keys are `prefix:WRITER:N`. Together they write as much as two single writers at most.
    #[track_caller]
    pub fn start(hive: &TestHive, prefix: &str, hosts: &[u8], count: usize) -> Self {
        let writer = |id: usize| {
            let mut addrs: Vec<_> = hosts.iter().map(|host| hive.write_addr(*host)).collect();
            addrs.rotate_left(id % hosts.len());
            let command = WriteCommand::Set { prefix: format!("{prefix}:{id}") };
            Writer::spawn(
                hive,
                command,
                &addrs,
                WRITE_INTERVAL.max(WRITE_INTERVAL * count as u32 / 2),
            )
        };
        Self((0..count).map(writer).collect())
    }

    /// Waits until each of them has written that many further keys.
    #[track_caller]
    pub fn wait_for(&self, more: u64) {
        self.0.iter().for_each(|writer| writer.wait_for(more));
    }

    /// Stops them. All their keys, how often they broke, and the longest pause of each, sorted.
    #[track_caller]
    pub fn stop(self) -> (Vec<String>, u64, Vec<Duration>) {
        let (mut keys, mut errors, mut pauses) = (Vec::new(), 0, Vec::new());
        for writer in self.0 {
            let written = writer.stop();
            keys.extend(written.acked);
            errors += written.errors;
            pauses.push(written.longest_outage);
        }
        pauses.sort_unstable();
        (keys, errors, pauses)
    }
}

enum WriteCommand {
    Set { prefix: String },
    Incr { key: String },
}

struct WriterTask {
    command: WriteCommand,
    addrs: Vec<SocketAddr>,
    login: ClientConfig,
    /// After each acknowledged write.
    interval: Duration,
    stop: Arc<AtomicBool>,
    acked: Arc<AtomicU64>,
}

impl WriterTask {
    fn run(self) -> WriterStats {
        let mut written = WriterStats::default();
        let mut connection: Option<Connection> = None;
        let mut last = Instant::now();
        let (mut number, mut addr_index) = (0_u64, 0_usize);
        while !self.stop.load(Ordering::Relaxed) {
            // A key is tried once: only so is it known whether it was acknowledged.
            number += 1;
            match self.write(&mut connection, addr_index, number) {
                Ok(acked) => {
                    written.longest_outage = written.longest_outage.max(last.elapsed());
                    last = Instant::now();
                    written.acked.push(acked);
                    self.acked.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(self.interval);
                }
                Err(error) => {
                    written.errors += 1;
                    *written.errors_by_kind.entry(error_kind(&error)).or_default() += 1;
                    written.first_error.get_or_insert_with(|| error.to_string());
                    connection = None;
                    addr_index += 1;
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
        }
        written.longest_outage = written.longest_outage.max(last.elapsed());
        written
    }

    fn write(
        &self,
        slot: &mut Option<Connection>,
        addr_index: usize,
        number: u64,
    ) -> RedisResult<String> {
        let mut connection = match slot.take() {
            Some(connection) => connection,
            None => self.login.connect(self.addrs[addr_index % self.addrs.len()])?,
        };
        let acked = match &self.command {
            WriteCommand::Set { prefix } => {
                let key = format!("{prefix}:{number}");
                redis::cmd("SET").arg(&key).arg("1").exec(&mut connection)?;
                key
            }
            WriteCommand::Incr { key } => redis::cmd("INCR").arg(key).query(&mut connection)?,
        };
        *slot = Some(connection);
        Ok(acked)
    }
}

fn error_kind(error: &RedisError) -> String {
    let other = if error.is_timeout() { "timeout" } else { "closed" };
    let is_io = error.is_io_error() || error.is_connection_dropped();
    error.code().unwrap_or(if is_io { other } else { error.category() }).to_owned()
}
