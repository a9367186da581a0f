//! `redis-hive proxy`: the proxy beside an application. It is not a node and has no vote.
//!
//! It finds the nodes in DNS and keeps connections to three of them ([`nodes`], [`link`]). [`judge`] combines their routes
//! into one. The data plane, [`hive_proxy`], is the same as in a node and forwards clients to the master.

pub mod api;
mod judge;
mod link;
mod nodes;
mod pages;
mod released;
mod room;
pub mod routes;
pub mod traffic;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_config::BesideConfig;
use hive_discovery::{Discovery, DiscoverySettings, Outcome, Search, ServiceState};
use hive_election::{Epoch, Input, Keep, Time};
use hive_http::{Http, Pulse};
use hive_net::let_others_read;
use hive_proxy::{Proxy, ProxyError, ProxySettings};
use hive_secrets::{Allows, Keyring};
use judge::{Clock, Judge};
use link::{End, News};
use nodes::Nodes;
use room::Room;
use routes::{Master, Way, boot_time};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// How often this loop shows the data plane that it is alive, and lost nodes are tried again.
const TICK: Duration = Duration::from_millis(100);
/// After this process was stopped: how long it waits for a node before it uses its old route again.
const UNSURE: Duration = Duration::from_secs(2);
/// Interval of DNS lookups. A new node does not have to be known at once.
const RESOLVE_EVERY: Duration = Duration::from_secs(5);
/// Open files that are not for clients.
const OWN_FILES: u64 = 64;
/// Capacity of the channel from the links to this loop.
const NEWS: usize = 64;

/// Runs the proxy until SIGTERM or SIGINT, and then until its clients have closed or `--drain-timeout` has passed. A second
/// signal ends it at once.
///
/// # Errors
///
/// The address cannot be listened on.
pub async fn run(config: BesideConfig) -> anyhow::Result<()> {
    let drain = config.drain_timeout;
    let mut beside = Beside::start(config)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut ends: Option<Instant> = None;
    loop {
        let signalled = tokio::select! {
            _ = terminate.recv() => true,
            _ = interrupt.recv() => true,
            () = beside.turn() => false,
        };
        if signalled && ends.replace(Instant::now() + drain).is_some() {
            break;
        }
        if ends.is_some_and(|at| at <= Instant::now() || beside.proxy.counters().clients == 0) {
            break;
        }
    }
    beside.proxy.shutdown();
    tracing::info!(event = "stopped", "stopped");
    Ok(())
}

struct Beside {
    proxy: Proxy,
    pulse: Arc<Pulse>,
    /// With `--http-listen`.
    _http: Option<Http>,
    /// The zero of the data plane's clock.
    origin: Instant,
    routed: mpsc::UnboundedReceiver<u64>,
    discovery: Discovery,
    resolved: mpsc::Receiver<Input>,
    nodes: Nodes,
    news: mpsc::Receiver<(SocketAddr, News)>,
    judge: Judge,
    room: Room,
    /// The number of the newest route, and of the newest route that all threads of the data plane use.
    route: u64,
    in_force: u64,
    /// The lease that the data plane has.
    lease: Option<u64>,
    tick: Interval,
    /// When the last messages were read, on the clock that also runs while the machine sleeps.
    ticked: Time,
    /// When this process continued after it was stopped. `None`: a node has confirmed the route since.
    woken: Option<Instant>,
    fresh_for: Duration,
    patience: Duration,
}

impl Beside {
    fn start(config: BesideConfig) -> anyhow::Result<Beside> {
        let origin = Instant::now();
        let (confirm, routed) = mpsc::unbounded_channel();
        let settings = ProxySettings {
            listen: vec![config.listen],
            threads: config.forwarding.threads,
            hold_timeout: config.hold_timeout,
            max_clients: hive_proxy::fitting_clients(config.max_clients, OWN_FILES),
            // All clients are of one application.
            max_clients_per_user: 0,
            splice: config.forwarding.splice,
            share: config.forwarding.share,
            move_sessions: config.forwarding.move_sessions,
            origin,
            freshness: true,
            sync: false,
            sync_reads: false,
        };
        let confirmed: hive_proxy::Routed = Arc::new(move |id| {
            // The receiver lives as long as the process.
            let _ = confirm.send(id);
        });
        let started = hive_proxy::start(settings, confirmed);
        let proxy = started.map_err(|error| match error {
            ProxyError::Listen { addr, source } => {
                anyhow::anyhow!("--listen {addr}: cannot listen: {source}")
            }
            other => other.into(),
        })?;
        let pulse = Arc::new(Pulse::default());
        let pages = config.http_listen.map(|addr| pages::start(addr, &proxy, pulse.clone()));
        // Forward nothing before a node has reported a lease, or that there is none.
        proxy.lease(Some(Time(0)));
        let (sender, news) = mpsc::channel(NEWS);
        let secrets = Keyring::start(config.secrets, Allows::Routes);
        let settings = link::Settings { secrets, silence: config.peer_timeout, news: sender };
        let mut nodes = Nodes::new(settings, config.peers);
        nodes.link_up();
        let (inputs, resolved) = mpsc::channel(1);
        let settings = DiscoverySettings {
            services: config.services,
            peer_port: config.http_port,
            nameservers: config.process.dns_server.into_iter().collect(),
            hosts: hive_discovery::HOSTS.into(),
            own: None,
            ipv6: hive_discovery::has_ipv6,
            search: Search::system(),
            interval: RESOLVE_EVERY,
        };
        let discovery = hive_discovery::start(settings, inputs);
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!(
            event = "proxy_started", version, listen = %config.listen,
            "waiting for clients of the application"
        );
        Ok(Beside {
            proxy,
            pulse,
            _http: pages.transpose()?,
            origin,
            routed,
            discovery,
            resolved,
            nodes,
            news,
            judge: Judge::new(),
            room: Room::new(config.forwarding.share),
            route: 0,
            in_force: 0,
            lease: Some(0),
            tick,
            ticked: Time(boot_time()),
            woken: None,
            fresh_for: config.peer_timeout.max(3 * TICK),
            patience: config.hold_timeout,
        })
    }

    /// Handles one event.
    async fn turn(&mut self) {
        tokio::select! {
            biased;
            Some((addr, news)) = self.news.recv() => self.hear(addr, news),
            Some(route) = self.routed.recv() => {
                self.in_force = route;
                self.nodes.obeyed(route);
            }
            Some(input) = self.resolved.recv() => self.list(input),
            _ = self.tick.tick() => {
                self.read_waiting().await;
                self.tick();
            }
        }
    }

    /// Handles the lines of nodes that have already arrived. After this process was stopped, more lines wait, and
    /// connections may have been closed.
    async fn read_waiting(&mut self) {
        let before = std::mem::replace(&mut self.ticked, Time(boot_time()));
        let stopped = self.ticked.since(before) > 3 * TICK;
        if stopped {
            self.woken = Some(Instant::now());
        }
        for _ in 0..if stopped { 10 } else { 1 } {
            let_others_read().await;
            while let Ok((addr, news)) = self.news.try_recv() {
                self.hear(addr, news);
            }
        }
    }

    fn hear(&mut self, addr: SocketAddr, news: News) {
        if let Some(end) = self.nodes.hear(addr, news) {
            match end {
                End::Secret(what) if self.judge.has_heard() => tracing::warn!(
                    event = "client_secret_refused",
                    what,
                    "a node refuses the client secret"
                ),
                end => tracing::debug!(?end, "a node is lost"),
            }
            // In a rollout another node replaces it.
            self.discovery.resolve_now();
        }
        let now = boot_time();
        let zero = now.saturating_sub(self.origin.elapsed().as_micros() as u64);
        let judged = self.judge.judge(Clock { now, zero }, &self.nodes.reports());
        // The free connections may be reported after the route. Clients can take all of them before the next tick.
        self.make_room();
        if let Some((route, keep)) = judged {
            self.set(&route, keep);
        }
        self.renew_lease();
        self.nodes.await_route(addr, self.route);
        self.nodes.obeyed(self.in_force);
    }

    fn set(&mut self, route: &Way, keep: Keep) {
        match route {
            Way::Forward(Master { epoch, server }) => {
                tracing::info!(
                    event = "master_changed", epoch, master = %server.addr,
                    "forwarding clients to this master"
                );
            }
            Way::Hold => {
                tracing::info!(event = "clients_held", "clients are held until there is a master")
            }
            Way::Refuse(reason) => {
                tracing::warn!(event = "clients_refused", reason, "clients are refused")
            }
            Way::Held(_) => {}
        }
        self.route += 1;
        // The data plane never accepts a lower epoch, but a new hive starts with epoch 1. The judge checks epochs.
        self.proxy.route(self.route, route.route(Epoch::default()), keep);
    }

    /// Sets the longest lease that a node reports for the current master, and its possible successors.
    fn renew_lease(&mut self) {
        let Some(master) = self.judge.route().master() else { return };
        let reports = self.nodes.reports().into_iter().map(|report| &report.notice);
        let reports = reports.filter(|notice| notice.route.master() == Some(master));
        // Without a report the last lease expires by itself.
        let Some(notice) = reports.max_by_key(|notice| notice.lease) else { return };
        if notice.lease != self.lease {
            self.lease = notice.lease;
            self.proxy.lease(notice.lease.map(Time));
        }
        let successors = notice.successors.iter().map(|it| (it.redis(), it.run_id));
        self.proxy.successors(successors.collect());
    }

    /// Limits the clients to what the master has room for.
    fn make_room(&mut self) {
        let free = self.judge.route().master().and_then(|master| self.nodes.free(master));
        self.proxy.limit(self.room.limit(Instant::now(), &self.proxy.counters(), free));
    }

    fn list(&mut self, input: Input) {
        let (nodes, whole) = match input {
            Input::Dns(nodes) => (nodes, true),
            Input::DnsPartly(nodes) => (nodes, false),
            _ => return,
        };
        let addresses = nodes.iter().map(|node| SocketAddr::new(node.ip, node.port));
        self.nodes.list(addresses.collect(), whole);
    }

    fn tick(&mut self) {
        self.pulse.beat();
        self.nodes.link_up();
        // The route may have changed while this process was stopped.
        if self.woken.is_some_and(|at| at.elapsed() < UNSURE) && self.nodes.reports().is_empty() {
            return;
        }
        self.woken = None;
        // Since what was read then: this process may have been stopped meanwhile.
        self.proxy.touch(self.ticked + self.fresh_for);
        self.make_room();
        if !self.judge.has_heard()
            && let Some(reason) = self.why_nothing_is_known()
            && let Some((route, keep)) = self.judge.refuse(reason)
        {
            self.set(&route, keep);
        }
    }

    /// Why no node has ever reported a route. `None` while it makes sense to hold clients. After a refused secret, waiting
    /// does not help.
    fn why_nothing_is_known(&self) -> Option<String> {
        let waited = self.origin.elapsed() >= self.patience;
        match self.nodes.why_lost() {
            _ if matches!(self.judge.route(), Way::Refuse(_)) => None,
            Some(End::Secret(what)) => Some(format!("no route is known: {what}")),
            _ if !waited => None,
            Some(End::Lost(what)) => Some(format!("no node answers: {what}")),
            None => {
                let failed = |state: &ServiceState| match state.outcome {
                    Some(Outcome::Failed(why)) => Some((state.service.clone(), why.describe())),
                    _ => None,
                };
                let (service, why) = self.discovery.last().iter().find_map(failed)?;
                Some(format!("no node is known: --service {service}: {why}"))
            }
        }
    }
}
