//! Resolves the names of `--service` to the addresses of nodes, through `/etc/hosts` and DNS.
//!
//! Names resolve as with glibc: `/etc/hosts` takes precedence over DNS, one address family is
//! enough, IPv6 addresses are ignored on a machine without IPv6, the servers of `resolv.conf` are
//! asked in order, and an invalid line of that file is ignored.
//!
//! DNS only suggests addresses: an answer adds peers to dial, and only a complete answer can remove
//! one. Nothing is cached. NXDOMAIN, an empty answer, SERVFAIL and timeouts all mean "no
//! information". The election lets an empty node start a new hive only after a complete answer that
//! contains its own address. An answer counts as complete even if the query for one address family
//! has failed, because the nodes reach each other by the other family.

mod name_servers;
mod resolv_conf;
mod service_lookup;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election_api::{Input, MAX_ADDRESSES, NodeId};
use hive_net::{is_local_ip, lock};
use service_lookup::ServiceResolver;
pub use service_lookup::{LookupCounts, LookupOutcome, ServiceState, has_ipv6, ipv6_check_for};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

pub use crate::name_servers::DnsFailure;
use crate::name_servers::NameServers;
pub use crate::resolv_conf::{DnsSearch, ResolvConf, absolute_name};

pub const HOSTS_PATH: &str = "/etc/hosts";
/// The minimum time between the starts of two rounds of lookups, so that many calls of
/// [`Discovery::resolve_now`] do not flood DNS.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_millis(20);

/// Which names to resolve, and how.
#[derive(Clone, Debug)]
pub struct DiscoverySettings {
    /// The values of `--service`. Short names are completed with `search`.
    pub services: Vec<String>,
    /// The port of the peers at the resolved addresses.
    pub peer_port: u16,
    /// The DNS servers to ask, in this order. If empty, those of `/etc/resolv.conf` are asked.
    pub nameservers: Vec<SocketAddr>,
    /// The path of the hosts file: [`HOSTS_PATH`], except in tests.
    pub hosts_path: PathBuf,
    /// The address of this node, if it is already known.
    pub own_ip: Option<IpAddr>,
    /// Tells whether nodes reach each other over IPv6. If not, the IPv6 addresses of a name that
    /// also has IPv4 addresses are ignored. Outside tests the function comes from
    /// [`ipv6_check_for`].
    pub uses_ipv6: fn() -> bool,
    /// The rules that complete short names: those of `/etc/resolv.conf`, except in tests.
    pub search: DnsSearch,
    /// How often all services are resolved: the time between the starts of two rounds of lookups.
    pub interval: Duration,
}

/// Starts to resolve: at once, then at every interval, and on request. Must be called within a
/// tokio runtime.
///
/// Every round sends [`Input::DnsResolved`], [`Input::DnsPartiallyResolved`] or
/// [`Input::DnsFailed`] to `inputs`. Without services there are no rounds.
pub fn start(settings: DiscoverySettings, inputs: mpsc::Sender<Input>) -> Discovery {
    let wake = Arc::new(Notify::new());
    let services = service_resolvers(&settings);
    let states = Arc::new(Mutex::new(services.iter().map(|s| s.state.clone()).collect()));
    if services.is_empty() {
        return Discovery { wake, states, _task: None };
    }
    let discovery_task = DiscoveryTask {
        servers: name_servers(&settings, true),
        services,
        settings,
        inputs,
        wake: Arc::clone(&wake),
        states: Arc::clone(&states),
        over_limit: false,
    };
    let task = AbortOnDropHandle::new(tokio::spawn(discovery_task.run()));
    Discovery { wake, states, _task: Some(task) }
}

/// The handle of the task that resolves the services. Dropping it ends the task.
#[derive(Debug)]
pub struct Discovery {
    wake: Arc<Notify>,
    states: Arc<Mutex<Vec<ServiceState>>>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl Discovery {
    /// Resolves all services now, or as soon as the lookups that are running have ended.
    pub fn resolve_now(&self) {
        self.wake.notify_one();
    }

    /// The state of every service, in the order given.
    pub fn service_states(&self) -> Vec<ServiceState> {
        lock(&self.states).clone()
    }
}

/// Resolves every service once, without starting a task. Takes about a second at most.
pub async fn resolve_once(settings: &DiscoverySettings) -> Vec<ServiceState> {
    let services =
        resolve_all(service_resolvers(settings), &name_servers(settings, false), settings.own_ip)
            .await;
    services.into_iter().map(|service| service.state).collect()
}

/// Resolves every service until one lists an address of this machine, for at most `limit`. Returns
/// the addresses of the last answers.
///
/// DNS may list a machine only after this program has started: Docker Swarm adds a container once
/// it runs, and after a boot the DNS server may come up last.
pub async fn resolve_until_listed(settings: &DiscoverySettings, limit: Duration) -> Vec<IpAddr> {
    let deadline = Instant::now() + limit;
    loop {
        let states = resolve_once(settings).await;
        let listed: Vec<IpAddr> = states.into_iter().flat_map(|state| state.addresses).collect();
        let has_own = listed.iter().any(|ip| is_local_ip(ip.to_canonical()));
        if has_own || settings.services.is_empty() || Instant::now() >= deadline {
            return listed;
        }
        tokio::time::sleep(settings.interval).await;
    }
}

struct DiscoveryTask {
    servers: NameServers,
    services: Vec<ServiceResolver>,
    settings: DiscoverySettings,
    inputs: mpsc::Sender<Input>,
    wake: Arc<Notify>,
    states: Arc<Mutex<Vec<ServiceState>>>,
    /// Whether the last answer had more addresses than a hive can have nodes.
    over_limit: bool,
}

impl DiscoveryTask {
    async fn run(mut self) {
        loop {
            let started = Instant::now();
            self.resolve().await;
            let input = election_input(&self.services, self.settings.peer_port);
            self.warn_if_over_limit(&input);
            if self.inputs.send(input).await.is_err() {
                return; // The event loop has ended.
            }
            tokio::select! {
                () = tokio::time::sleep_until(started + self.settings.interval) => {}
                () = self.wake.notified() => {}
            }
            tokio::time::sleep_until(started + MIN_LOOKUP_INTERVAL).await;
        }
    }

    /// Logs once when there are more addresses than a hive can have nodes.
    fn warn_if_over_limit(&mut self, input: &Input) {
        let (Input::DnsResolved(nodes) | Input::DnsPartiallyResolved(nodes)) = input else {
            return;
        };
        let (addresses, max) = (nodes.len(), MAX_ADDRESSES);
        let over_limit = addresses > max;
        if over_limit && !std::mem::replace(&mut self.over_limit, over_limit) {
            tracing::warn!(
                event = "dns_too_many",
                addresses,
                most = max,
                "DNS lists more addresses than a hive can have nodes"
            );
        }
        self.over_limit = over_limit;
    }

    async fn resolve(&mut self) {
        let services = std::mem::take(&mut self.services);
        self.services = resolve_all(services, &self.servers, self.settings.own_ip).await;
        self.services.iter_mut().for_each(ServiceResolver::log_outcome);
        let states: Vec<ServiceState> = self.services.iter().map(|it| it.state.clone()).collect();
        if states.iter().any(|state| matches!(state.outcome, Some(LookupOutcome::Failed(_)))) {
            // Like glibc, pick up a changed `resolv.conf`: the machine may have moved to another
            // network.
            self.servers = name_servers(&self.settings, false);
        }
        *lock(&self.states) = states;
    }
}

/// Combines the results of all services into one input for the election.
fn election_input(services: &[ServiceResolver], peer_port: u16) -> Input {
    let mut nodes: Vec<NodeId> = services
        .iter()
        .flat_map(|service| &service.state.addresses)
        .map(|ip| NodeId::new(*ip, peer_port))
        .collect();
    nodes.sort_unstable();
    nodes.dedup();
    match (nodes.is_empty(), services.iter().all(ServiceResolver::is_final)) {
        // `nodes` is empty if DNS has said for some time that none of the services exists. That
        // counts as a complete answer, so that a node with `--peer` can start.
        (_, true) => Input::DnsResolved(nodes),
        (true, false) => Input::DnsFailed,
        (false, false) => Input::DnsPartiallyResolved(nodes),
    }
}

fn service_resolvers(settings: &DiscoverySettings) -> Vec<ServiceResolver> {
    let DiscoverySettings { services, search, hosts_path, uses_ipv6, .. } = settings;
    services.iter().map(|name| ServiceResolver::new(name, search, hosts_path, *uses_ipv6)).collect()
}

/// The DNS servers to ask. With `log_warnings`, ignored lines of `resolv.conf` are logged.
fn name_servers(settings: &DiscoverySettings, log_warnings: bool) -> NameServers {
    if !settings.nameservers.is_empty() {
        return NameServers::new(settings.nameservers.clone());
    }
    let conf = ResolvConf::system();
    for warning in conf.warnings.iter().filter(|_| log_warnings) {
        tracing::warn!(
            event = "resolv_conf_skipped",
            what = warning,
            "ignoring a part of resolv.conf"
        );
    }
    NameServers::from_resolv_conf(conf)
}

/// Resolves all services concurrently, and returns them in the same order.
async fn resolve_all(
    services: Vec<ServiceResolver>,
    servers: &NameServers,
    own_ip: Option<IpAddr>,
) -> Vec<ServiceResolver> {
    let mut lookups = tokio::task::JoinSet::new();
    for (index, mut service) in services.into_iter().enumerate() {
        let servers = servers.clone();
        lookups.spawn(async move {
            service.resolve(&servers, own_ip).await;
            (index, service)
        });
    }
    let mut done = lookups.join_all().await;
    done.sort_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, service)| service).collect()
}
