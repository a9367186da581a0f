//! The settings with which a proxy starts.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Settings of the data plane.
#[derive(Clone, Debug)]
pub struct ProxySettings {
    /// Addresses for clients: usually one, `[::]:6380` (which accepts IPv4 too) or `0.0.0.0:6380`.
    /// With port 0 the system chooses, see [`Proxy::addresses`].
    pub listen: Vec<SocketAddr>,
    /// `--proxy-threads`: worker threads; 0 counts as 1.
    pub threads: usize,
    /// `--hold-timeout`: how long a client waits for a master before it receives an error.
    pub hold_timeout: Duration,
    /// `--max-clients`: maximum number of clients, including held ones and those of the other
    /// endpoint. Further ones receive an error.
    pub max_clients: usize,
    /// `--max-clients-per-user`: maximum number of clients with the same login; 0: no limit. Of the read
    /// endpoint, the limit of the write endpoint counts, for both together.
    pub max_clients_per_user: usize,
    /// `--splice`: whether large values may move through pipes, by `splice(2)`.
    pub splice: bool,
    /// `--pool-mode shared`: whether clients share connections to the master.
    pub shared_pool: bool,
    /// `--move-sessions`: whether sessions continue on another master if possible.
    pub move_sessions: bool,
    /// The zero of the control plane's clock.
    pub origin: Instant,
    /// Whether data is only forwarded until the time given to [`Proxy::refresh_gate`].
    pub needs_refresh: bool,
    /// Whether replies to writes wait for copies until [`Proxy::set_sync_replicas`] says otherwise.
    pub sync_replicas: bool,
    /// `--sync-reads`: everything else that may show data waits with them.
    pub sync_reads: bool,
}
