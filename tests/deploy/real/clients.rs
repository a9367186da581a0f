//! Applications: they write through the Service, and try again when that fails.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hive_test_support::{keys, wait};
use redis::{Connection, RedisResult};

use super::site::Endpoints;

/// For how long a client tries again before its user hears of it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Between two writes: four writers make some thousand keys a minute.
const WRITE_INTERVAL: Duration = Duration::from_millis(2);

/// Connects with this password.
pub fn connect(addr: SocketAddr, password: &str) -> RedisResult<Connection> {
    let client = redis::Client::open(format!("redis://:{password}@{addr}/"))?;
    let connection = client.get_connection_with_timeout(Duration::from_secs(1))?;
    connection.set_read_timeout(Some(RETRY_TIMEOUT))?;
    connection.set_write_timeout(Some(RETRY_TIMEOUT))?;
    Ok(connection)
}

/// Which of these keys a server does not have; waits until it answers.
pub fn missing_keys(addr: SocketAddr, password: &str, keys: &[String]) -> Vec<String> {
    wait::until(&format!("{addr} tells its keys"), || {
        keys::missing_keys(&mut connect(addr, password).ok()?, keys).ok()
    })
}

/// A write that was answered with OK.
pub struct AckedWrite {
    pub key: String,
    pub at: Instant,
}

/// What clients saw.
#[derive(Default)]
pub struct WriteHistory {
    pub acked: Vec<AckedWrite>,
    /// Writes that their users heard of: all attempts failed.
    pub failed: Vec<String>,
    pub retries: u64,
    /// The longest write, all its attempts together.
    pub longest_write: Duration,
}

/// Clients that write until they are stopped.
pub struct WriterPool {
    stop: Arc<AtomicBool>,
    acked: Arc<AtomicU64>,
    threads: Vec<JoinHandle<WriteHistory>>,
}

impl WriterPool {
    /// Starts so many, which write keys that begin with `prefix` through this Service.
    pub fn start(
        count: usize,
        prefix: &str,
        service: &Endpoints,
        port: u16,
        password: &str,
    ) -> Self {
        let (stop, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let client = |number: usize| RetryingWriter {
            prefix: format!("{prefix}:{number}"),
            service: service.clone(),
            port,
            password: password.to_owned(),
            endpoint_index: number,
            connection: None,
        };
        let thread = |number: usize| {
            let (client, stop, acked) = (client(number), Arc::clone(&stop), Arc::clone(&acked));
            std::thread::spawn(move || client.run(&stop, &acked))
        };
        let threads = (0..count).map(thread).collect();
        WriterPool { stop, acked, threads }
    }

    /// Waits for so many further writes of all together.
    #[track_caller]
    pub fn wait_for_writes(&self, count: u64) {
        let target = self.acked.load(Ordering::Relaxed) + count;
        wait::until(&format!("{count} more writes"), || {
            self.acked.load(Ordering::Relaxed) >= target
        });
    }

    /// Stops them all.
    pub fn stop(self) -> WriteHistory {
        self.stop.store(true, Ordering::Relaxed);
        let mut merged = WriteHistory::default();
        for thread in self.threads {
            let history = thread.join().expect("a client");
            merged.acked.extend(history.acked);
            merged.failed.extend(history.failed);
            merged.retries += history.retries;
            merged.longest_write = merged.longest_write.max(history.longest_write);
        }
        let keys: BTreeSet<&String> = merged.acked.iter().map(|acked| &acked.key).collect();
        assert_eq!(keys.len(), merged.acked.len(), "every write has its own key");
        merged
    }
}

struct RetryingWriter {
    prefix: String,
    service: Endpoints,
    port: u16,
    password: String,
    endpoint_index: usize,
    connection: Option<Connection>,
}

impl RetryingWriter {
    fn run(mut self, stop: &AtomicBool, acked: &AtomicU64) -> WriteHistory {
        let mut history = WriteHistory::default();
        for number in 0_u64.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            if self.write_with_retries(format!("{}:{number}", self.prefix), &mut history) {
                acked.fetch_add(1, Ordering::Relaxed);
            }
            std::thread::sleep(WRITE_INTERVAL);
        }
        history
    }

    /// One write with its retries; whether it was acknowledged.
    fn write_with_retries(&mut self, key: String, history: &mut WriteHistory) -> bool {
        let started = Instant::now();
        loop {
            let error = match self.try_write(&key) {
                Ok(()) => {
                    history.longest_write = history.longest_write.max(started.elapsed());
                    history.acked.push(AckedWrite { key, at: Instant::now() });
                    return true;
                }
                Err(error) => error,
            };
            self.endpoint_index += 1;
            if started.elapsed() >= RETRY_TIMEOUT {
                history.failed.push(format!("{key}: {error}"));
                return false;
            }
            history.retries += 1;
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn try_write(&mut self, key: &str) -> Result<(), String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let addr =
                    self.service.pick(self.endpoint_index, self.port).ok_or("no pod is ready")?;
                connect(addr, &self.password).map_err(|error| format!("{addr}: {error}"))?
            }
        };
        let result = redis::cmd("SET").arg(key).arg(key).exec(&mut connection);
        result.map_err(|error| error.to_string())?;
        self.connection = Some(connection);
        Ok(())
    }
}
