//! A port for clients of Redis Sentinel: it reports the master, the replicas and the other nodes,
//! and publishes changes.
//!
//! The event loop in `node` publishes a [`Topology`]. Everything else runs on a thread of its own,
//! so that clients never delay a heartbeat. Clients cannot change anything. `docs/sentinel.md`
//! describes the answers.

mod asks;
mod commands;
mod connection;
mod events;
mod fields;
mod glob;
mod info;
mod session;
mod subscriptions;
mod topology;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hive_secrets::Keyring;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;
pub use topology::{Topology, TopologyInstance, TopologyMaster, TopologyReplica};

/// The Sentinel version that the replies are compatible with. Clients that ask for a version
/// receive it.
pub const COMPATIBLE_VERSION: &str = "7.0.15";

/// The settings, which never change.
#[derive(Clone, Debug)]
pub struct SentinelSettings {
    /// The name that clients ask for.
    pub name: String,
    /// Identifies this node as a Sentinel: forty hexadecimal digits.
    pub id: String,
    /// Identifies this run: forty hexadecimal digits.
    pub run_id: String,
    /// `--quorum`; 1: none.
    pub quorum: u32,
    /// How long a node may be silent before it counts as down.
    pub down_after: Duration,
    /// Upper limit for the duration of a failover.
    pub failover_timeout: Duration,
    /// Secrets that `AUTH` accepts. Reading needs no password.
    pub keyring: Keyring,
    /// Password that `AUTH` also accepts.
    pub redis_password: RedisPasswordCheck,
    /// Limits for clients.
    pub limits: SentinelLimits,
}

/// Checks whether a text is the password of Redis. Many clients, such as the ones in Bitnami's chart,
/// send the same password to Redis and to the Sentinels.
#[derive(Clone)]
pub struct RedisPasswordCheck(Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl RedisPasswordCheck {
    /// Calls this function for every check, because the password may change.
    pub fn new(accepts: impl Fn(&str) -> bool + Send + Sync + 'static) -> RedisPasswordCheck {
        RedisPasswordCheck(Arc::new(accepts))
    }

    /// Redis has no password.
    pub fn none() -> RedisPasswordCheck {
        RedisPasswordCheck::new(|_| false)
    }
}

impl std::fmt::Debug for RedisPasswordCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RedisPassword")
    }
}

/// Limits for clients. A request always has at most 8 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentinelLimits {
    /// Maximum number of connections. Further ones receive an error and are closed.
    pub max_connections: usize,
    /// Time limit for a complete request, also for the first one.
    pub request_timeout: Duration,
    /// A client without requests and subscriptions is closed after this time.
    pub idle_timeout: Duration,
    /// A client that does not read for this long is closed.
    pub write_timeout: Duration,
    /// Maximum number of events that wait for a subscriber. Above it the subscriber is closed.
    pub max_queued_events: usize,
}

impl SentinelLimits {
    /// Maximum number of connections.
    pub const MAX_CONNECTIONS: usize = 1024;
}

impl Default for SentinelLimits {
    fn default() -> SentinelLimits {
        SentinelLimits {
            max_connections: SentinelLimits::MAX_CONNECTIONS,
            request_timeout: Duration::from_secs(10),
            // Libraries keep their connection to a Sentinel, and interpret its end as the end of
            // the Sentinel.
            idle_timeout: Duration::from_secs(3600),
            write_timeout: Duration::from_secs(5),
            max_queued_events: 256,
        }
    }
}

/// The running server. Dropping it closes its connections and ends its thread.
#[derive(Debug)]
pub struct SentinelServer {
    /// The address of the listener.
    pub addr: SocketAddr,
    topology: watch::Sender<Arc<Topology>>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

/// Starts to serve on a nonblocking listener.
///
/// # Errors
///
/// The listener cannot be used, or no thread can be started.
pub fn start(listener: TcpListener, settings: SentinelSettings) -> io::Result<SentinelServer> {
    let addr = listener.local_addr()?;
    let (topology, topology_rx) = watch::channel(Arc::new(Topology::default()));
    let shared = Arc::new(SentinelShared {
        events: broadcast::Sender::new(settings.limits.max_queued_events),
        settings,
        port: addr.port(),
        topology: topology_rx,
        started_at: Instant::now(),
        counters: SentinelCounters::default(),
    });
    let stop = CancellationToken::new();
    let thread_stop = stop.clone();
    let thread = std::thread::Builder::new().name("hive-sentinel".to_owned()).spawn(move || {
        if let Err(error) = run(listener, shared, &thread_stop) {
            tracing::error!(
                event = "sentinel_failed", %error, "the --sentinel-port stopped answering"
            );
        }
    })?;
    Ok(SentinelServer { addr, topology, stop, thread: Some(thread) })
}

/// Serves until the end.
fn run(
    listener: TcpListener,
    shared: Arc<SentinelShared>,
    stop: &CancellationToken,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serve = connection::accept_clients(listener, shared);
    runtime.block_on(stop.run_until_cancelled(serve)).unwrap_or(Ok(()))
}

impl SentinelServer {
    /// Sets the current topology. While it has no master, the last one counts as down.
    pub fn publish(&self, topology: Topology) {
        let next = topology.with_history(&self.topology.borrow());
        self.topology.send_replace(Arc::new(next));
    }
}

impl Drop for SentinelServer {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // A panic was already reported.
            let _ = thread.join();
        }
    }
}

/// State that all connections share.
struct SentinelShared {
    settings: SentinelSettings,
    /// The port of the listener.
    port: u16,
    topology: watch::Receiver<Arc<Topology>>,
    events: broadcast::Sender<Arc<events::SentinelEvent>>,
    started_at: Instant,
    counters: SentinelCounters,
}

/// Counters for `INFO`.
#[derive(Debug, Default)]
struct SentinelCounters {
    clients: AtomicU64,
    /// Number of connections since the start, and the id of the newest client.
    connections: AtomicU64,
    commands: AtomicU64,
    rejected: AtomicU64,
}

impl SentinelCounters {
    fn increment(counter: &AtomicU64) -> u64 {
        counter.fetch_add(1, Ordering::Relaxed) + 1
    }
}

#[cfg(test)]
mod examples {
    use hive_secrets::Secrets;

    use crate::*;

    /// Those of a hive of three with `--quorum 2`.
    pub fn settings() -> SentinelSettings {
        SentinelSettings {
            name: "mymaster".to_owned(),
            id: "1".repeat(40),
            run_id: "2".repeat(40),
            quorum: 2,
            down_after: Duration::from_secs(1),
            failover_timeout: Duration::from_secs(10),
            keyring: Keyring::fixed(Secrets::default()),
            redis_password: RedisPasswordCheck::none(),
            limits: SentinelLimits::default(),
        }
    }
}
