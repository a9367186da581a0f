//! Starts all parts of a node and connects them. The flags become the settings of each part here,
//! so this is where a new flag is passed on.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_app_proxy::client_stats::start_client_lister;
use hive_app_proxy::node_route_server::{RouteEndpoint, RoutePublisher};
use hive_config::Config;
use hive_dataset::standby::StandbyGate;
use hive_dataset::{DatasetContext, DatasetServices};
use hive_discovery::{DiscoverySettings, DnsSearch};
use hive_election::{Election, Incarnation, NodeId, RedisAddr, Settings};
use hive_net::DeadlineTimer;
use hive_peer::PeerSettings;
use hive_proxy::{Proxy, ProxyError, ProxySettings, ProxyTimers};
use hive_redis::RedisSettings;
use hive_redis::client::{AccessSettings, PasswordSource, RedisAccess};
use hive_secrets::{Keyring, SecretKind};
use hive_sentinel::SentinelLimits;
use hive_status::Liveness;
use hive_status::chart_history::ChartHistory;
use hive_status::hive_problems::own_version;
use hive_status::journal::Journal;
use hive_status::problem::{Code, Problem};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

use super::event_loop::{ClientEndpoint, INPUT_QUEUE_SIZE, Node, RouteAcks, read_clocks};
use super::http_routes::HttpSources;
use super::journal::JournalRecorder;
use super::marker_publisher::MarkerService;
use super::maxclients_budget::ConnectionBudget;
use super::metrics::MetricsCollector;
use super::pending_requests::PendingRequests;
use super::read_endpoint::ReadEndpoint;
use super::refused_clients::RefusedClients;
use super::sentinel::{DirectClientCloser, SentinelAnnouncer};
use super::shutdown::{Shutdown, keep_quorum_timeout};
use super::status::StatusBuilder;
use super::stored_history::StoredHistory;

/// How many admin requests may wait for the event loop.
const ADMIN_QUEUE_SIZE: usize = 16;
/// How many new connections of application proxies may wait for the event loop.
const APP_PROXY_QUEUE_SIZE: usize = 256;
/// File descriptors that clients cannot use. They are left for peer links, HTTP, Redis, DNS, pipes,
/// and for refusing clients above the limit.
const RESERVED_FDS: u64 = 1024;
/// How long a node with several addresses waits for DNS to list one of them. After that it uses the
/// address of the default route. In a Docker Swarm that address is the same on all machines, and
/// nodes with the same address would ignore each other.
const DNS_LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// The threads of the read endpoint. Readers that use the master of another node are served by the
/// threads of the write endpoint.
const READ_THREADS: usize = 1;

impl Node {
    /// Returns `None` if a stop signal arrives while the node is still looking for its own address.
    pub(super) async fn start(config: Config) -> anyhow::Result<Option<Node>> {
        // Install the signal handlers first: the first process of a container ignores a signal for
        // which it has no handler.
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let search = DnsSearch::system();
        let me = tokio::select! {
            me = resolve_node_id(&config, &search) => me?,
            _ = terminate.recv() => return Ok(None),
            _ = interrupt.recv() => return Ok(None),
        };
        let incarnation = Incarnation(hive_net::random_u64());
        let name = hive_name(&config, &search);

        let (input_tx, inputs) = mpsc::channel(INPUT_QUEUE_SIZE);
        let keyring = Keyring::start(config.secrets.clone(), SecretKind::Hive);
        let peer_settings = peer_settings(&config, me, incarnation, name.clone(), keyring.clone());
        let peers = hive_peer::start(peer_settings, input_tx.clone()).await?;

        let (applied_routes_tx, applied_routes) = mpsc::unbounded_channel();
        let clock_origin = Instant::now();
        let (proxy, read_endpoint) = start_proxies(&config, clock_origin, &applied_routes_tx)?;
        let readers = read_endpoint.as_ref().map(Proxy::lister);
        let client_lists = start_client_lister(proxy.lister(), readers.clone());
        let local_redis = RedisAddr::new(me.ip, config.redis.port());
        let read_endpoint = read_endpoint.map(|read_proxy| {
            ReadEndpoint::new(read_proxy, local_redis, config.timing.peer_timeout)
        });

        let redis_settings = redis_settings(&config, me)?;
        let (history_file, stored_history) = match &redis_settings.data_dir {
            Some(dir) => Some(hive_redis::HistoryFile::open(dir).await).unzip(),
            None => (None, None),
        };
        if config.sync_replicas > 0
            && let Some(reason) = hive_redis::check_marker_rights(&redis_settings).await
        {
            anyhow::bail!("--sync-replicas: {reason}");
        }
        let redis = hive_redis::start(redis_settings, input_tx.clone());
        let markers = (config.sync_replicas > 0).then(|| {
            MarkerService::start(me, incarnation, proxy.markers(), redis.marker_publisher())
        });

        let discovery_settings = discovery_settings(&config, search, Some(me.ip));
        let discovery = hive_discovery::start(discovery_settings, input_tx);
        let mut election =
            Election::new(election_settings(&config, me, incarnation), read_clocks(clock_origin));
        if let Some(history) = stored_history.flatten().and_then(StoredHistory::parse) {
            election.recall_history(history);
        }

        let status_builder = StatusBuilder::new(me, incarnation, name.clone(), &config);
        let liveness = Arc::new(Liveness::default());
        let (status_tx, status_rx) = watch::channel(Arc::new(status_builder.initial_status()));
        let (admin_tx, admin_calls) = mpsc::channel(ADMIN_QUEUE_SIZE);
        let journal_entries = Journal::new(format!("{:016x}", incarnation.0));
        let (metrics, metrics_rx) = MetricsCollector::new(keyring.clone());
        let history = ChartHistory::default();
        let (upgraded_tx, app_proxy_connections) = mpsc::channel(APP_PROXY_QUEUE_SIZE);
        let client_keyring = Keyring::start(config.client_secrets.clone(), SecretKind::Client);
        let view_keyring = Keyring::start(config.view_secrets.clone(), SecretKind::View);

        let (dataset, dataset_endpoints) = DatasetServices::start(DatasetContext {
            config: &config,
            me,
            hive_name: &name,
            redis: &redis,
            status: status_rx.clone(),
            admin_calls: admin_tx.clone(),
            journal: journal_entries.clone(),
            keyring: keyring.clone(),
        })?;
        let sources = HttpSources {
            status: status_rx,
            metrics: metrics_rx,
            journal: journal_entries.clone(),
            history: history.clone(),
            liveness: liveness.clone(),
            routes: RouteEndpoint { connections: upgraded_tx, client_keyring },
            backups: dataset_endpoints.backups,
            restores: dataset_endpoints.restores,
            imports: dataset_endpoints.imports,
            clients: client_lists,
            view_keyring,
        };
        let (bind, port) = (config.bind, config.http_port);
        let http = super::http_routes::start(bind, port, sources, admin_tx, keyring.clone())?;
        if config.is_open() {
            let problem = Problem::new(Code::NoSecret, &[&me.ip]);
            tracing::warn!(
                event = "setting_warning",
                what = &*problem,
                "a setting needs attention"
            );
        }

        let direct_clients = redis.direct_clients().filter(|_| config.announces_master());
        let direct_clients =
            direct_clients.map(|clients| DirectClientCloser::new(clients, readers, local_redis));
        let access = redis.settings().access.clone();
        let on_applied = route_callback(&applied_routes_tx, ClientEndpoint::AppProxies);
        let route_publisher = RoutePublisher::new(
            name.clone(),
            clock_origin,
            config.timing.peer_timeout,
            config.sync_replicas > 0,
            on_applied,
        );
        let announcer = SentinelAnnouncer::start(
            &config,
            me,
            incarnation,
            name.clone(),
            keyring.clone(),
            access,
        )?;

        tracing::info!(
            event = "started",
            version = env!("CARGO_PKG_VERSION"), node = %me, name,
            proxy_port = config.proxy_port, http_port = config.http_port, "started"
        );
        Ok(Some(Node {
            election,
            inputs,
            applied_routes,
            route_acks: RouteAcks::new(read_endpoint.is_some()),
            admin_calls,
            pending_requests: PendingRequests::default(),
            peers,
            redis,
            proxy,
            read_endpoint,
            route_publisher,
            app_proxy_connections,
            markers,
            refused_clients: RefusedClients::default(),
            budget: ConnectionBudget::default(),
            dataset,
            standby: StandbyGate::new(config.standby.as_ref().map(|standby| standby.of.clone())),
            discovery,
            _http: http,
            announcer,
            direct_clients,
            route_changed: false,
            local_link: (None, false),
            liveness,
            terminate,
            interrupt,
            journal: JournalRecorder::new(journal_entries, me.ip, status_builder.names.clone()),
            status_builder,
            history_file,
            keyring,
            status_tx,
            history,
            status_published_at: None,
            metrics,
            clock_origin,
            freshness_timeout: config.timing.peer_timeout - config.timing.heartbeat,
            shutdown: Shutdown::new(config.timing.drain_timeout),
            local_redis,
            timer: DeadlineTimer::new(),
            synced_run_id: None,
            actions: Vec::new(),
        }))
    }
}

/// The name of the hive: `--name`, else the first service, else the default.
fn hive_name(config: &Config, search: &DnsSearch) -> String {
    config.name.clone().unwrap_or_else(|| match config.services.first() {
        Some(service) => hive_discovery::absolute_name(service, search),
        None => hive_config::DEFAULT_NAME.to_owned(),
    })
}

/// The address by which other nodes know this node: `--advertise`, else a local address that DNS or
/// `--peer` lists, else the address of the default route.
async fn resolve_node_id(config: &Config, search: &DnsSearch) -> anyhow::Result<NodeId> {
    if let Some(ip) = config.advertise {
        return Ok(NodeId::new(ip, config.peer_port));
    }
    let settings = discovery_settings(config, search.clone(), None);
    let wait_for_dns = config.peers.is_empty() && hive_config::has_several_addresses();
    let max_wait = if wait_for_dns { DNS_LISTING_TIMEOUT } else { Duration::ZERO };
    let mut listed = hive_discovery::resolve_until_listed(&settings, max_wait).await;
    listed.extend(config.peers.iter().map(|peer| peer.ip));
    match hive_config::choose_advertised_ip(&listed) {
        Some(ip) => Ok(NodeId::new(ip, config.peer_port)),
        None => anyhow::bail!(
            "--advertise: no address of this machine is known to others; give it, or POD_IP"
        ),
    }
}

fn election_settings(config: &Config, me: NodeId, incarnation: Incarnation) -> Settings {
    let timing = config.timing;
    Settings {
        me,
        incarnation,
        version: own_version(),
        // Other nodes reach the local Redis at this node's address.
        redis: RedisAddr::new(me.ip, config.redis.port()),
        priority: config.priority,
        witness: config.witness,
        fixed_peers: config.peers.clone(),
        uses_dns: !config.services.is_empty(),
        heartbeat_interval: timing.heartbeat,
        peer_timeout: timing.peer_timeout,
        redis_timeout: timing.redis_timeout,
        election_timeout: timing.election_timeout,
        bootstrap_timeout: timing.bootstrap_timeout,
        last_copy_timeout: timing.last_copy_timeout,
        keep_quorum_timeout: keep_quorum_timeout(timing.stop_grace_period, timing.drain_timeout),
        quorum: config.quorum,
        member_name: config.member_name.clone(),
        place: config.place.clone().into(),
        members: config.members.clone(),
        min_replicas: config.min_replicas,
        sync_replicas: config.sync_replicas,
        sync_preferred: config.sync_preferred,
        // A witness has no copy to save.
        has_rescue_dir: config.rescue.is_some() && !config.witness,
        has_restore_source: config.restore_from.is_some() && !config.witness,
        persistence: config.data_dir.is_some(),
        waits_for_all_volumes: config.wait_for_all_volumes,
        is_standby_site: config.standby.is_some(),
        stretch_factor: hive_net::stretch_factor(),
        seed: hive_net::random_u64(),
    }
}

fn peer_settings(
    config: &Config,
    me: NodeId,
    incarnation: Incarnation,
    name: String,
    keyring: Keyring,
) -> PeerSettings {
    PeerSettings {
        me,
        incarnation,
        name,
        bind: config.bind,
        peer_timeout: config.timing.peer_timeout,
        keyring,
    }
}

/// The settings for resolving `--service`. `own_ip` is `None` until the node knows its address.
pub(crate) fn discovery_settings(
    config: &Config,
    search: DnsSearch,
    own_ip: Option<IpAddr>,
) -> DiscoverySettings {
    DiscoverySettings {
        services: config.services.clone(),
        peer_port: config.peer_port,
        nameservers: config.process.dns_server.into_iter().collect(),
        hosts_path: hive_discovery::HOSTS_PATH.into(),
        own_ip,
        uses_ipv6: hive_discovery::ipv6_check_for(config.bind),
        search,
        interval: Duration::from_secs(1),
    }
}

fn redis_settings(config: &Config, me: NodeId) -> anyhow::Result<RedisSettings> {
    let redis = RedisAddr::new(config.redis.ip(), config.redis.port());
    Ok(RedisSettings {
        local: (!config.witness).then(|| redis.into()),
        access: redis_access(config)?,
        users_file: config.users_file.clone(),
        redis_timeout: config.timing.redis_timeout,
        election_timeout: config.timing.election_timeout,
        heartbeat: config.timing.heartbeat,
        node_name: me.to_string(),
        rescue: config.rescue.clone(),
        sync_replicas: config.sync_replicas > 0,
        data_dir: config.data_dir.clone(),
    })
}

/// Loads the credentials and certificates for Redis servers.
///
/// # Errors
///
/// A file that was readable when the flags were parsed cannot be read any more.
pub(crate) fn redis_access(config: &Config) -> anyhow::Result<RedisAccess> {
    let password = match (&config.redis_password_file, &config.redis_password) {
        (Some(file), _) => PasswordSource::File(file.clone()),
        (None, Some(password)) => PasswordSource::Fixed(password.clone()),
        (None, None) => PasswordSource::None,
    };
    let tls = config.redis_tls.clone();
    let settings = AccessSettings { username: config.redis_username.clone(), password, tls };
    RedisAccess::open(settings).map_err(|errors| {
        let errors: Vec<String> =
            errors.iter().map(|error| format!("{}: {}", error.flag, error.problem)).collect();
        anyhow::anyhow!(errors.join("; "))
    })
}

/// Opens the write endpoint and, with `--read-port`, the read endpoint.
fn start_proxies(
    config: &Config,
    clock_origin: Instant,
    applied_routes: &mpsc::UnboundedSender<(ClientEndpoint, u64)>,
) -> anyhow::Result<(Proxy, Option<Proxy>)> {
    let on_applied = |endpoint| route_callback(applied_routes, endpoint);
    let sentinel_fds =
        config.sentinel.as_ref().map_or(0, |_| SentinelLimits::MAX_CONNECTIONS as u64);
    let settings = ProxySettings {
        listen: vec![SocketAddr::new(config.bind, config.proxy_port)],
        threads: config.forwarding.threads,
        hold_timeout: config.timing.hold_timeout,
        max_clients: hive_proxy::fit_max_clients(config.max_clients, RESERVED_FDS + sentinel_fds),
        origin: clock_origin,
        max_clients_per_user: config.max_clients_per_user,
        splice: config.forwarding.splice,
        shared_pool: config.forwarding.share,
        move_sessions: config.forwarding.move_sessions,
        notifications: config.forwarding.notifications,
        limit_stalled_clients: config.forwarding.limit_stalled_clients,
        needs_refresh: true,
        sync_replicas: config.sync_replicas > 0,
        sync_reads: config.sync_reads,
        timers: ProxyTimers::default(),
    };
    let write = start_with_ipv4_fallback(settings.clone(), |settings| {
        hive_proxy::start(settings, on_applied(ClientEndpoint::Write))
    })?;
    let Some(port) = config.read_port else { return Ok((write, None)) };
    let listen = vec![SocketAddr::new(config.bind, port)];
    let settings =
        ProxySettings { listen, threads: READ_THREADS, sync_replicas: false, ..settings };
    let read = start_with_ipv4_fallback(settings, |settings| {
        hive_proxy::start_read_proxy(settings, on_applied(ClientEndpoint::Read), &write)
    })?;
    Ok((write, Some(read)))
}

/// Starts a proxy. On a machine without IPv6, it listens on `0.0.0.0` instead of `::`.
fn start_with_ipv4_fallback(
    mut settings: ProxySettings,
    start: impl Fn(ProxySettings) -> Result<Proxy, ProxyError>,
) -> Result<Proxy, ProxyError> {
    let started = start(settings.clone());
    let fallback_ip = match (&started, &settings.listen[..]) {
        (Err(ProxyError::Listen { source, .. }), [only]) => {
            hive_net::fallback_ip(only.ip(), source)
        }
        _ => None,
    };
    let Some(ip) = fallback_ip else { return started };
    settings.listen.iter_mut().for_each(|addr| addr.set_ip(ip));
    start(settings)
}

/// Reports to the event loop that all threads of `endpoint` use a route.
fn route_callback(
    applied_routes: &mpsc::UnboundedSender<(ClientEndpoint, u64)>,
    endpoint: ClientEndpoint,
) -> hive_proxy::RouteCallback {
    let applied_routes = applied_routes.clone();
    Arc::new(move |id| {
        // Sending cannot fail while the node runs, because the event loop holds the receiver.
        let _ = applied_routes.send((endpoint, id));
    })
}
