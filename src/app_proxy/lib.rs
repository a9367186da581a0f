//! `redis-hive proxy`, the application proxy: it runs beside an application and forwards its
//! clients to the master. It is not a node and has no vote.
//!
//! The proxy finds the nodes in DNS and receives routes from three of them (`links`).
//! `route_selector` combines these routes into one, and the event loop in this file passes that
//! route to the data plane, [`hive_proxy`], which is the same as in a node.
//!
//! Nodes use this crate too: [`node_route_server`] sends their routes, and [`client_stats`] reports
//! their clients.

pub mod client_stats;
mod http;
mod links;
mod maxclients_budget;
pub mod node_route_server;
pub mod route_protocol;
mod route_selector;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_config::AppProxyConfig;
use hive_discovery::{Discovery, DiscoverySettings, DnsSearch, LookupOutcome, ServiceState};
use hive_election_api::{Epoch, Input, MovePolicy, Time};
use hive_http::server::HttpServer;
use hive_net::{boot_time_us, yield_to_readers};
use hive_proxy::{Proxy, ProxyError, ProxySettings, ProxyTimers};
use hive_secrets::{Keyring, SecretKind};
use hive_status::Liveness;
use links::{LinkError, LinkEvent, NodeLinks, RouteLinkSettings};
use maxclients_budget::AppConnectionBudget;
use route_protocol::{PublishedRoute, RouteMaster};
use route_selector::{ProxyClock, RouteSelector};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// How often the event loop signals to the data plane that it is alive, and reconnects to lost
/// nodes.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// After the process was suspended, its route may be outdated. Clients wait at most this long for a
/// node to report before the old route is used again.
const RESUME_GRACE: Duration = Duration::from_secs(2);
/// The interval of DNS lookups. It can be long, because the loss of a node triggers a lookup at
/// once.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);
/// File descriptors reserved for links, DNS and HTTP, which clients must not use up.
const RESERVED_FDS: u64 = 64;
const EVENT_QUEUE_SIZE: usize = 64;

/// Runs the proxy until SIGTERM or SIGINT, and then until its clients have disconnected or
/// `--drain-timeout` has passed. A second signal stops the proxy at once.
///
/// # Errors
///
/// The proxy cannot listen on `--listen` or `--http-listen`.
pub async fn run(config: AppProxyConfig) -> anyhow::Result<()> {
    let drain_timeout = config.drain_timeout;
    let mut app_proxy = AppProxy::start(config)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut drain_deadline: Option<Instant> = None;
    loop {
        let signalled = tokio::select! {
            _ = terminate.recv() => true,
            _ = interrupt.recv() => true,
            () = app_proxy.handle_next_event() => false,
        };
        if signalled && drain_deadline.replace(Instant::now() + drain_timeout).is_some() {
            break;
        }
        if drain_deadline
            .is_some_and(|at| at <= Instant::now() || app_proxy.proxy.counters().clients == 0)
        {
            break;
        }
    }
    app_proxy.proxy.shutdown();
    tracing::info!(event = "stopped", "stopped");
    Ok(())
}

/// The state of the event loop.
struct AppProxy {
    proxy: Proxy,
    liveness: Arc<Liveness>,
    /// The server of `--http-listen`, which stops when it is dropped.
    _http: Option<HttpServer>,
    /// The instant at which the clock of the data plane was 0.
    clock_origin: Instant,
    applied_routes: mpsc::UnboundedReceiver<u64>,
    discovery: Discovery,
    dns_results: mpsc::Receiver<Input>,
    links: NodeLinks,
    link_events: mpsc::Receiver<(SocketAddr, LinkEvent)>,
    selector: RouteSelector,
    budget: AppConnectionBudget,
    /// The number of the newest route that was passed to the data plane.
    route_id: u64,
    /// The number of the newest route that all threads of the data plane use.
    applied_route_id: u64,
    /// The end of the lease that was last passed to the data plane, on [`boot_time_us`].
    lease: Option<u64>,
    ticker: Interval,
    /// When the events of the links were last read, on [`boot_time_us`], which also runs while the
    /// machine sleeps.
    last_read_at: Time,
    /// When the process resumed after a suspension. Becomes `None` when a node has reported a route
    /// again, or when [`RESUME_GRACE`] has passed.
    resumed_at: Option<Instant>,
    /// How long after `last_read_at` the data plane may forward without hearing from this loop.
    freshness_timeout: Duration,
    hold_timeout: Duration,
    /// Set while `route_outdated` is logged and still true: whether the cause was that no node
    /// answers.
    logged_outage: Option<bool>,
}

impl AppProxy {
    fn start(config: AppProxyConfig) -> anyhow::Result<AppProxy> {
        let clock_origin = Instant::now();
        let (applied_tx, applied_routes) = mpsc::unbounded_channel();
        let settings = ProxySettings {
            listen: vec![config.listen],
            threads: config.forwarding.threads,
            hold_timeout: config.hold_timeout,
            max_clients: hive_proxy::fit_max_clients(config.max_clients, RESERVED_FDS),
            // All clients belong to one application, so there are no users to protect from each
            // other.
            max_clients_per_user: 0,
            splice: config.forwarding.splice,
            shared_pool: config.forwarding.share,
            move_sessions: config.forwarding.move_sessions,
            notifications: config.forwarding.notifications,
            limit_stalled_clients: config.forwarding.limit_stalled_clients,
            origin: clock_origin,
            needs_refresh: true,
            sync_replicas: false,
            sync_reads: false,
            timers: ProxyTimers::default(),
        };
        let on_applied: hive_proxy::RouteCallback = Arc::new(move |id| {
            // Sending cannot fail: the receiver lives as long as the process.
            let _ = applied_tx.send(id);
        });
        let started = hive_proxy::start(settings, on_applied);
        let proxy = started.map_err(|error| match error {
            ProxyError::Listen { addr, source } => {
                anyhow::anyhow!("--listen {addr}: cannot listen: {source}")
            }
            other => other.into(),
        })?;
        let liveness = Arc::new(Liveness::default());
        let http = config.http_listen.map(|addr| http::start(addr, &proxy, liveness.clone()));
        // Start with an expired lease, so that nothing is forwarded until a node reports either a
        // lease or that the hive uses no leases.
        proxy.set_lease(Some(Time(0)));
        // With `--sync-replicas` the leader's proxy holds the replies, so none waits here. This
        // proxy only notes which requests write, to answer them if the leader is lost.
        proxy.confirm_marker(u64::MAX);
        let (events, link_events) = mpsc::channel(EVENT_QUEUE_SIZE);
        let secrets = Keyring::start(config.secrets, SecretKind::Client);
        let settings = RouteLinkSettings { secrets, peer_timeout: config.peer_timeout, events };
        let mut links = NodeLinks::new(settings, config.peers);
        links.open_links();
        let (dns_tx, dns_results) = mpsc::channel(1);
        let settings = DiscoverySettings {
            services: config.services,
            peer_port: config.http_port,
            nameservers: config.process.dns_server.into_iter().collect(),
            hosts_path: hive_discovery::HOSTS_PATH.into(),
            own_ip: None,
            uses_ipv6: hive_discovery::has_ipv6,
            search: DnsSearch::system(),
            interval: RESOLVE_INTERVAL,
        };
        let discovery = hive_discovery::start(settings, dns_tx);
        let mut ticker = interval(TICK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!(
            event = "proxy_started", version, listen = %config.listen,
            "waiting for clients of the application"
        );
        Ok(AppProxy {
            proxy,
            liveness,
            _http: http.transpose()?,
            clock_origin,
            applied_routes,
            discovery,
            dns_results,
            links,
            link_events,
            selector: RouteSelector::new(),
            budget: AppConnectionBudget::new(config.forwarding.share),
            route_id: 0,
            applied_route_id: 0,
            lease: Some(0),
            ticker,
            last_read_at: Time(boot_time_us()),
            resumed_at: None,
            freshness_timeout: config.peer_timeout.max(3 * TICK_INTERVAL),
            hold_timeout: config.hold_timeout,
            logged_outage: None,
        })
    }

    async fn handle_next_event(&mut self) {
        tokio::select! {
            biased;
            Some((addr, event)) = self.link_events.recv() => self.handle_link_event(addr, event),
            Some(route_id) = self.applied_routes.recv() => {
                self.applied_route_id = route_id;
                self.links.handle_route_applied(route_id);
            }
            Some(input) = self.dns_results.recv() => self.handle_dns_result(input),
            _ = self.ticker.tick() => {
                self.drain_link_events().await;
                self.tick();
            }
        }
    }

    /// Handles the events of all links that have already arrived, so that a tick does not act on an
    /// outdated route. After a suspension of the process this takes several rounds, because lines
    /// from the nodes have piled up and connections may have been closed.
    async fn drain_link_events(&mut self) {
        let previous_read_at = std::mem::replace(&mut self.last_read_at, Time(boot_time_us()));
        let was_suspended = self.last_read_at.since(previous_read_at) > 3 * TICK_INTERVAL;
        if was_suspended {
            self.resumed_at = Some(Instant::now());
        }
        for _ in 0..if was_suspended { 10 } else { 1 } {
            yield_to_readers().await;
            while let Ok((addr, event)) = self.link_events.try_recv() {
                self.handle_link_event(addr, event);
            }
        }
    }

    fn handle_link_event(&mut self, addr: SocketAddr, event: LinkEvent) {
        if let Some(error) = self.links.handle_event(addr, event) {
            match error {
                LinkError::SecretRefused(reason) if self.selector.has_report() => tracing::warn!(
                    event = "client_secret_refused",
                    what = reason,
                    "a node refuses the client secret"
                ),
                error => tracing::debug!(end = ?error, "a node is lost"),
            }
            // In a rolling update a new node replaces the lost node, so look for its address.
            self.discovery.resolve_now();
        }
        self.select_route();
        self.links.ack_when_applied(addr, self.route_id);
        self.links.handle_route_applied(self.applied_route_id);
    }

    fn select_route(&mut self) {
        let now = boot_time_us();
        let origin = now.saturating_sub(self.clock_origin.elapsed().as_micros() as u64);
        let selected = self.selector.select(ProxyClock { now, origin }, &self.links.reports());
        // Update the limit on every event: a node may report its free connections after its route,
        // and clients could take all of them before the next tick.
        self.update_client_limit();
        if let Some((route, move_policy)) = selected {
            self.set_route(&route, move_policy);
        }
        self.renew_lease();
    }

    /// Holds the clients when the lease has ended and no node reports the master any more. The
    /// ended lease alone stops sessions that have a connection, but without a time limit.
    fn hold_after_lease(&mut self) {
        if self.lease.is_some_and(|end| end < boot_time_us())
            && let Some((route, move_policy)) =
                self.selector.hold_if_unreported(&self.links.reports())
        {
            self.set_route(&route, move_policy);
        }
    }

    /// Logs why the route is no longer updated, once for each time that this begins.
    fn log_outdated_route(&mut self) {
        let reports = self.links.reports();
        let reason = match self.links.link_error() {
            Some(LinkError::SecretRefused(reason) | LinkError::Unreachable(reason))
                if reports.is_empty() =>
            {
                Some(format!("no node answers: {reason}"))
            }
            _ => self.selector.ignored_master_reason(&reports),
        };
        let state = reason.is_some().then_some(reports.is_empty());
        if std::mem::replace(&mut self.logged_outage, state) != state
            && let Some(reason) = reason
        {
            tracing::warn!(event = "route_outdated", reason, "no node confirms the route");
        }
    }

    fn set_route(&mut self, route: &PublishedRoute, move_policy: MovePolicy) {
        match route {
            PublishedRoute::Forward(RouteMaster { epoch, server }) => {
                tracing::info!(
                    event = "master_changed", epoch, master = %server.addr,
                    "forwarding clients to this master"
                );
            }
            PublishedRoute::Hold => {
                tracing::info!(event = "clients_held", "clients are held until there is a master")
            }
            PublishedRoute::Refuse(reason) => {
                tracing::warn!(event = "clients_refused", reason, "clients are refused")
            }
            PublishedRoute::Held(_) => {}
        }
        self.route_id += 1;
        // The data plane always gets epoch 0: it never accepts a lower epoch, but a recreated hive
        // starts again at epoch 1. `RouteSelector` checks the epochs instead.
        self.proxy.set_route(self.route_id, route.to_route(Epoch::default()), move_policy);
    }

    /// Among the nodes that report the current master, picks the node whose lease ends last. Passes
    /// that lease to the data plane, and also that node's list of possible next masters.
    fn renew_lease(&mut self) {
        let Some(master) = self.selector.route().master() else { return };
        let reports = self.links.reports().into_iter().map(|report| &report.notice);
        let reports = reports.filter(|notice| notice.route.master() == Some(master));
        // If no node reports this master any more, the last lease is left to expire.
        let Some(notice) = reports.max_by_key(|notice| notice.lease) else { return };
        if notice.lease != self.lease {
            self.lease = notice.lease;
            self.proxy.set_lease(notice.lease.map(Time));
        }
        self.proxy.set_sync_replicas(notice.syncs_replicas);
        let successors = notice.successors.iter().map(|it| (it.redis_addr(), it.run_id));
        self.proxy.set_successors(successors.collect());
    }

    /// Limits the clients to this proxy's share of the master's free connections.
    fn update_client_limit(&mut self) {
        let free =
            self.selector.route().master().and_then(|master| self.links.free_connections(master));
        self.proxy.set_client_limit(self.budget.update_limit(
            Instant::now(),
            &self.proxy.counters(),
            free,
        ));
    }

    fn handle_dns_result(&mut self, input: Input) {
        let (nodes, is_complete) = match input {
            Input::DnsResolved(nodes) => (nodes, true),
            Input::DnsPartiallyResolved(nodes) => (nodes, false),
            _ => return,
        };
        let addresses = nodes.iter().map(|node| SocketAddr::new(node.ip, node.port));
        self.links.set_listed(addresses.collect(), is_complete);
    }

    fn tick(&mut self) {
        self.liveness.record_turn();
        self.links.open_links();
        // The route may have changed while this process was suspended, so do not let the data plane
        // forward yet.
        if self.resumed_at.is_some_and(|at| at.elapsed() < RESUME_GRACE)
            && self.links.reports().is_empty()
        {
            return;
        }
        self.resumed_at = None;
        // The data plane may forward for `freshness_timeout` after the links were last read. That
        // time does not count from now, because the process may have been suspended since the read.
        self.proxy.refresh_gate(self.last_read_at + self.freshness_timeout);
        // A recreated hive may become acceptable just by the passing of time.
        self.select_route();
        if self.selector.has_report() {
            self.log_outdated_route();
            self.hold_after_lease();
        } else if let Some(reason) = self.no_route_reason()
            && let Some((route, move_policy)) = self.selector.refuse(reason)
        {
            self.set_route(&route, move_policy);
        }
    }

    /// The reason for refusing clients while no node has ever reported a route; `None` while
    /// clients should still be held. A refused secret is reported at once, because waiting does not
    /// help.
    fn no_route_reason(&self) -> Option<String> {
        let timed_out = self.clock_origin.elapsed() >= self.hold_timeout;
        match self.links.link_error() {
            _ if matches!(self.selector.route(), PublishedRoute::Refuse(_)) => None,
            Some(LinkError::SecretRefused(reason)) => Some(format!("no route is known: {reason}")),
            _ if !timed_out => None,
            Some(LinkError::Unreachable(reason)) => Some(format!("no node answers: {reason}")),
            None => {
                let failed = |state: &ServiceState| match state.outcome {
                    Some(LookupOutcome::Failed(reason)) => {
                        Some((state.service.clone(), reason.describe()))
                    }
                    _ => None,
                };
                let (service, reason) = self.discovery.service_states().iter().find_map(failed)?;
                Some(format!("no node is known: --service {service}: {reason}"))
            }
        }
    }
}
