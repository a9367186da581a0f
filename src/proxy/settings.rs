//! The settings with which a proxy starts.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hive_net::ShortLimit;

#[derive(Clone, Debug)]
pub struct ProxySettings {
    /// Addresses for clients: usually one, `[::]:6380` (which accepts IPv4 too) or `0.0.0.0:6380`.
    /// With port 0 the system chooses a port, which [`crate::Proxy::addresses`] returns.
    pub listen: Vec<SocketAddr>,
    /// `--proxy-threads`: worker threads; 0 counts as 1.
    pub threads: usize,
    /// `--hold-timeout`: how long a client waits for a master before it receives an error.
    pub hold_timeout: Duration,
    /// `--max-clients`: limit on the clients of both endpoints together, including held clients.
    /// Further clients receive an error.
    pub max_clients: usize,
    /// `--max-clients-per-user`: limit on the clients of one user; 0 means no limit. The read
    /// endpoint ignores its own value and shares the limit of the write endpoint.
    pub max_clients_per_user: usize,
    /// `--splice`: whether large values may move through pipes, by `splice(2)`.
    pub splice: bool,
    /// `--pool-mode shared`: whether clients share connections to the master.
    pub shared_pool: bool,
    /// `--move-sessions`: whether sessions continue on another master if possible.
    pub move_sessions: bool,
    /// `--maint-notifications`: whether clients may ask for `FAILING_OVER` and `FAILED_OVER`.
    pub notifications: bool,
    /// `--limit-stalled-clients`: whether the socket buffers of stalled sessions have a limit.
    pub limit_stalled_clients: bool,
    /// The zero of the control plane's clock, from which the times in a move policy count.
    pub origin: Instant,
    /// Whether data is only forwarded until the time given to [`crate::Proxy::refresh_gate`].
    pub needs_refresh: bool,
    /// Whether replies to writes wait for replicas at the start.
    /// [`crate::Proxy::set_sync_replicas`] changes that later.
    pub sync_replicas: bool,
    /// `--sync-reads`: all other replies and messages that may show data wait for replicas too.
    pub sync_reads: bool,
    pub timers: ProxyTimers,
}

/// Short time limits that no flag changes. A test extends the limit that it would otherwise race
/// against on a busy machine.
#[derive(Clone, Copy, Debug)]
pub struct ProxyTimers {
    /// How long a switchover waits for outstanding replies before the proxy reports that its
    /// clients are held. It is short, because all clients wait in the meantime (ELECTION 6.2).
    pub hold_ack_timeout: Duration,
    /// How long the old master has for outstanding replies after a switchover.
    ///
    /// Also how long the proxy waits after a client has closed before it forwards the end of file.
    /// In that time the master can send the last replies, or close by itself as it does at the end
    /// of TLS.
    pub late_reply_timeout: Duration,
    /// How long the pool counts as busy after it has sent a batch; long pipelines are throttled
    /// meanwhile. This is longer than a round trip, even to a master in another data centre, so a
    /// client that sends one request after the other keeps the pool busy.
    pub pool_busy_window: Duration,
    /// Time limit for loading one user's scripts into one replica.
    pub preload_timeout: Duration,
    /// How long the master may take to answer the requests that prepare a connection. With `None`
    /// the limit follows from [`ProxySettings::hold_timeout`].
    pub setup_timeout: Option<Duration>,
}

impl Default for ProxyTimers {
    fn default() -> ProxyTimers {
        ProxyTimers {
            hold_ack_timeout: ShortLimit::from_millis(50).get(),
            late_reply_timeout: ShortLimit::from_millis(500).get(),
            pool_busy_window: Duration::from_millis(5),
            preload_timeout: ShortLimit::from_millis(1_000).get(),
            setup_timeout: None,
        }
    }
}
