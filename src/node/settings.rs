//! Converts the flags to the settings of each part of a node.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_app_proxy::route_publisher::RoutePublisher;
use hive_config::Config;
use hive_discovery::{DiscoverySettings, DnsSearch};
use hive_election::{Incarnation, NodeId, RedisAddr, Settings, Version};
use hive_peer::PeerSettings;
use hive_proxy::{Proxy, ProxyError, ProxySettings};
use hive_redis::RedisSettings;
use hive_redis::client::{AccessSettings, PasswordSource, RedisAccess};
use hive_secrets::Keyring;
use hive_sentinel::SentinelLimits;
use tokio::sync::mpsc;

/// File descriptors that are not for clients: links, HTTP, Redis, DNS, pipes, and clients above the
/// limit.
const RESERVED_FDS: u64 = 1024;
/// How long a node with several addresses waits until DNS lists one of them. In Docker Swarm the
/// address of the default route is the same on all machines, and nodes with the same address ignore each
/// other.
const DNS_LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// Threads of the read endpoint. Its clients that use the master of another node are served by the
/// threads of the write endpoint.
const READ_THREADS: usize = 1;

/// The name of the hive: `--name`, else the first service, else the default.
pub(super) fn hive_name(config: &Config, search: &DnsSearch) -> String {
    config.name.clone().unwrap_or_else(|| match config.services.first() {
        Some(service) => hive_discovery::absolute_name(service, search),
        None => hive_config::DEFAULT_NAME.to_owned(),
    })
}

/// The address by which other nodes know this one: given, found in DNS, or the address of the
/// default route.
pub(super) async fn resolve_node_id(config: &Config, search: &DnsSearch) -> anyhow::Result<NodeId> {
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

/// How the node at `own` resolves the services.
pub fn discovery_settings(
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

/// The settings for links to other nodes.
pub(super) fn peer_settings(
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
        heartbeat: config.timing.heartbeat,
        peer_timeout: config.timing.peer_timeout,
        keyring,
    }
}

/// An endpoint for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientEndpoint {
    /// `--proxy-port`
    Write,
    /// `--read-port`
    Read,
    /// Proxies beside applications.
    AppProxies,
}

/// Opens the write endpoint and, if it is on, the read endpoint. `routed` receives the number of
/// each route that all threads of an endpoint use.
pub(super) fn start_proxies(
    config: &Config,
    clock_origin: Instant,
    applied_routes: &mpsc::UnboundedSender<(ClientEndpoint, u64)>,
) -> anyhow::Result<(Proxy, Option<Proxy>)> {
    let on_applied = |endpoint: ClientEndpoint| -> hive_proxy::RouteCallback {
        let applied_routes = applied_routes.clone();
        Arc::new(move |id| {
            // The receiver lives as long as the node.
            let _ = applied_routes.send((endpoint, id));
        })
    };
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
        needs_refresh: true,
        sync_replicas: config.sync_replicas > 0,
        sync_reads: config.sync_reads,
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

/// Sends routes to proxies beside applications. `routed` receives the number of each route that all
/// of them use.
pub(super) fn route_publisher(
    config: &Config,
    hive_name: String,
    clock_origin: Instant,
    applied_routes: &mpsc::UnboundedSender<(ClientEndpoint, u64)>,
) -> RoutePublisher {
    let applied_routes = applied_routes.clone();
    let on_applied = Arc::new(move |id| {
        // The receiver lives as long as the node.
        let _ = applied_routes.send((ClientEndpoint::AppProxies, id));
    });
    RoutePublisher::new(hive_name, clock_origin, config.timing.peer_timeout, on_applied)
}

/// Starts a proxy. On machines without IPv6, the default address for IPv6 and IPv4 becomes the one
/// for IPv4.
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

/// The settings for connections to Redis servers.
pub(super) fn redis_settings(config: &Config, me: NodeId) -> anyhow::Result<RedisSettings> {
    let redis = RedisAddr::new(config.redis.ip(), config.redis.port());
    Ok(RedisSettings {
        local: (!config.witness).then(|| redis.into()),
        access: redis_access(config)?,
        redis_timeout: config.timing.redis_timeout,
        election_timeout: config.timing.election_timeout,
        heartbeat: config.timing.heartbeat,
        node_name: me.to_string(),
        rescue: config.rescue.clone(),
        sync_replicas: config.sync_replicas > 0,
    })
}

/// The credentials for Redis servers.
///
/// # Errors
///
/// A file could be read when the flags were parsed, but not now.
pub fn redis_access(config: &Config) -> anyhow::Result<RedisAccess> {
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

/// The settings of the election core.
pub(super) fn election_settings(config: &Config, me: NodeId, incarnation: Incarnation) -> Settings {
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
        seed: hive_net::random_u64(),
        ablation: Default::default(),
    }
}

/// The version of this program, without a suffix after a dash.
pub(super) fn own_version() -> Version {
    let number = |text: &str| text.parse().unwrap_or_default();
    Version {
        major: number(env!("CARGO_PKG_VERSION_MAJOR")),
        minor: number(env!("CARGO_PKG_VERSION_MINOR")),
        patch: number(env!("CARGO_PKG_VERSION_PATCH")),
    }
}
