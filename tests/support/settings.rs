//! The one place where tests construct the settings of each part of a node.
//!
//! A test overrides only the fields that it is about, as in
//! `ProxySettings { threads: 1, ..proxy_settings() }`, so a new setting changes only this file.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_app_proxy::node_route_server::RouteEndpoint;
use hive_config::{Checked, Config, ConfigErrors, Outside};
use hive_dataset::backup::api::BackupEndpoint;
use hive_dataset::import::ImportStatus;
use hive_dataset::import::api::ImportEndpoint;
use hive_dataset::restore::api::RestoreEndpoint;
use hive_discovery::{DiscoverySettings, DnsSearch};
use hive_election::{Incarnation, NodeId, RedisAddr};
use hive_http::admin::ClientsEndpoint;
use hive_peer::PeerSettings;
use hive_proxy::{ProxySettings, ProxyTimers};
use hive_redis::RedisSettings;
use hive_redis::client::{Endpoint, RedisAccess};
use hive_secrets::{Keyring, Secrets};
use hive_sentinel::{RedisPasswordCheck, SentinelLimits, SentinelSettings};
use hive_status::Status;
use hive_status::chart_history::ChartHistory;
use hive_status::journal::Journal;
use hive_status::metrics::MetricsSource;
use redis_hive::cli::args;
use redis_hive::cli::args::Command;
use redis_hive::node::http_routes::HttpSources;
use tokio::sync::{mpsc, watch};

use crate::wait::TIMEOUT;

/// Parses the flags of `redis-hive run` as the program does.
pub fn config_from_flags(outside: &Outside, flags: &[&str]) -> Result<Checked, ConfigErrors> {
    let line = ["redis-hive", "run"].into_iter().chain(flags.iter().copied());
    let (cli, _) = args::parse(line).expect("clap accepts the command line");
    let Command::Run(flags) = cli.command else { panic!("the command is `run`") };
    Config::from_flags(&flags, outside)
}

/// The flags that move a node from its default ports to free ones. It gets no read endpoint.
pub fn port_flags([peer, proxy, http]: [u16; 3]) -> [String; 4] {
    [
        format!("--peer-port={peer}"),
        format!("--proxy-port={proxy}"),
        format!("--http-port={http}"),
        "--read-port=0".to_owned(),
    ]
}

/// The pool mode that `HIVE_TEST_POOL_MODE` demands of all tests: `session` or `shared`.
pub fn forced_pool_mode() -> Option<String> {
    std::env::var("HIVE_TEST_POOL_MODE").ok()
}

/// Whether all tests run with `--pool-mode shared`.
pub fn is_shared_mode() -> bool {
    forced_pool_mode().is_some_and(|mode| mode == "shared")
}

/// A proxy in the session mode on a free port of 127.0.0.1.
pub fn proxy_settings() -> ProxySettings {
    ProxySettings {
        listen: vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))],
        threads: 2,
        hold_timeout: TIMEOUT,
        max_clients: 10_000,
        max_clients_per_user: 0,
        splice: true,
        shared_pool: false,
        move_sessions: true,
        notifications: true,
        limit_stalled_clients: true,
        origin: Instant::now(),
        needs_refresh: false,
        sync_replicas: false,
        sync_reads: false,
        timers: ProxyTimers::default(),
    }
}

/// A driver of the Redis at `addr`, without credentials.
pub fn redis_settings(addr: RedisAddr) -> RedisSettings {
    RedisSettings {
        local: Some(Endpoint::from(addr)),
        access: RedisAccess::none(),
        users_file: None,
        redis_timeout: Duration::from_secs(7),
        election_timeout: TIMEOUT,
        heartbeat: Duration::from_millis(200),
        node_name: "test".to_owned(),
        rescue: None,
        data_dir: None,
        sync_replicas: false,
    }
}

/// The peer port of the node `id`, without a secret.
pub fn peer_settings(id: NodeId, incarnation: u64) -> PeerSettings {
    PeerSettings {
        me: id,
        incarnation: Incarnation(incarnation),
        name: "test".into(),
        bind: id.ip,
        peer_timeout: Duration::from_secs(1),
        keyring: Keyring::fixed(Secrets::default()),
    }
}

/// A Sentinel port without a password.
pub fn sentinel_settings() -> SentinelSettings {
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

/// Discovery that asks only these name servers, and reads no file of this machine.
pub fn discovery_settings(
    nameservers: &[SocketAddr],
    services: &[&str],
    interval: Duration,
) -> DiscoverySettings {
    DiscoverySettings {
        services: services.iter().map(|name| (*name).to_owned()).collect(),
        peer_port: 6390,
        nameservers: nameservers.to_vec(),
        hosts_path: "/nowhere".into(),
        own_ip: None,
        uses_ipv6: || true,
        search: DnsSearch::default(),
        interval,
    }
}

/// The sources of an HTTP server that has only a status. It answers all other requests as if the
/// node were stopping.
pub fn status_only_sources(status: watch::Receiver<Arc<Status>>) -> HttpSources {
    let journal = Journal::new(status.borrow().incarnation.clone());
    let import_status = watch::channel(ImportStatus::default()).1;
    HttpSources {
        status,
        metrics: watch::channel(Arc::new(()) as Arc<dyn MetricsSource>).1,
        journal,
        history: ChartHistory::default(),
        liveness: Arc::default(),
        routes: RouteEndpoint {
            connections: mpsc::channel(1).0,
            client_keyring: Keyring::default(),
        },
        backups: BackupEndpoint::new(mpsc::channel(1).0),
        restores: RestoreEndpoint::new(mpsc::channel(1).0),
        imports: ImportEndpoint { requests: mpsc::channel(1).0, status: import_status },
        clients: ClientsEndpoint(mpsc::channel(1).0),
        view_keyring: Keyring::default(),
    }
}

/// The status of a follower of 10.0.0.1 whose copy is in sync.
pub fn follower_status() -> Status {
    serde_json::from_str(include_str!("status.json")).expect("the example is a status")
}
