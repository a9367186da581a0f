//! Resolves the names of `--service` to the addresses of nodes, by `/etc/hosts` and DNS.
//!
//! Names resolve as with glibc: the file counts before DNS, one address family is enough, IPv6 addresses are ignored on a machine without IPv6,
//! the servers of `resolv.conf` are asked in order, and an invalid line of that file is ignored.
//!
//! DNS only suggests addresses: an answer adds peers to connect to, and only a complete answer can
//! remove one. Nothing is cached. NXDOMAIN, an empty answer, SERVFAIL and timeouts all mean "no
//! information". An empty node starts a new hive only after a complete answer that contains its own
//! address; the election ensures that. If one address family fails then, no node is hidden, because
//! nodes reach each other by the other family.

mod name_servers;
mod resolv_conf;
mod service;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{Input, MAX_ADDRESSES, NodeId};
use hive_net::{is_local_ip, lock};
use name_servers::NameServers;
pub use resolv_conf::{DnsSearch, ResolvConf, absolute_name};
use service::ServiceResolver;
pub use service::{has_ipv6, ipv6_check_for};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The file with fixed addresses of this machine.
pub const HOSTS_PATH: &str = "/etc/hosts";
/// Minimum time between the starts of two rounds.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_millis(20);

/// Which names to resolve, and how.
#[derive(Clone, Debug)]
pub struct DiscoverySettings {
    /// The services as given. Short names are expanded with `search`.
    pub services: Vec<String>,
    /// The port that is added to every address.
    pub peer_port: u16,
    /// Name servers to ask, in this order. If empty, the servers of the system are asked.
    pub nameservers: Vec<SocketAddr>,
    /// The file that counts before DNS; [`HOSTS_PATH`] except in tests.
    pub hosts_path: PathBuf,
    /// The address of this node, if it is already known.
    pub own_ip: Option<IpAddr>,
    /// Whether nodes reach each other by IPv6: [`ipv6_check_for`] their `--bind`, except in tests. If not, IPv6 addresses are
    /// ignored beside IPv4 addresses.
    pub uses_ipv6: fn() -> bool,
    /// The search list; [`DnsSearch::system`] except in tests.
    pub search: DnsSearch,
    /// The time between the starts of two rounds.
    pub interval: Duration,
}

/// Why a name has no complete answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsFailure {
    /// NXDOMAIN.
    NoSuchName,
    /// The name exists and has no address.
    NoAddress,
    /// SERVFAIL, REFUSED and the like.
    ServerFailure,
    /// There was no answer in time, or no server could be reached.
    NoResponse,
    /// There are more addresses than a hive can have nodes.
    TooManyAddresses,
}

impl DnsFailure {
    /// The end of a sentence such as "DNS: ...".
    pub fn describe(self) -> &'static str {
        match self {
            DnsFailure::NoSuchName => "no such name (NXDOMAIN)",
            DnsFailure::NoAddress => "the name has no address",
            DnsFailure::ServerFailure => "the DNS server reports a failure",
            DnsFailure::NoResponse => "no answer from the DNS server",
            DnsFailure::TooManyAddresses => "more addresses than a hive can have nodes",
        }
    }
}

/// The result of a round for one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupOutcome {
    /// At least one address, and no others exist.
    Complete,
    /// At least one address, but others may exist: these can only be added.
    Partial(DnsFailure),
    /// No information.
    Failed(DnsFailure),
}

/// What is known of one service.
#[derive(Clone, Debug)]
pub struct ServiceState {
    /// The name as given.
    pub service: String,
    /// The absolute name that answered; `None` until one did.
    pub resolved_name: Option<String>,
    /// How the last round ended; `None` before the first.
    pub outcome: Option<LookupOutcome>,
    /// Why one address family has no answer although the other one has addresses. It does not
    /// affect redis-hive, but other programs may wait for it.
    pub family_failure: Option<DnsFailure>,
    /// The addresses of the last round.
    pub addresses: Vec<IpAddr>,
    /// The number of rounds with each result.
    pub lookups: LookupCounts,
    /// When the last round ended.
    pub updated_at: Instant,
}

/// The number of rounds with each result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LookupCounts {
    /// [`LookupOutcome::Complete`]
    pub complete: u64,
    /// [`LookupOutcome::Partial`]
    pub partial: u64,
    /// [`LookupOutcome::Failed`]
    pub failed: u64,
}

impl LookupCounts {
    fn record(&mut self, outcome: LookupOutcome) {
        *match outcome {
            LookupOutcome::Complete => &mut self.complete,
            LookupOutcome::Partial(_) => &mut self.partial,
            LookupOutcome::Failed(_) => &mut self.failed,
        } += 1;
    }
}

/// The running resolution, which ends when this value is dropped.
#[derive(Debug)]
pub struct Discovery {
    wake: Arc<Notify>,
    states: Arc<Mutex<Vec<ServiceState>>>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl Discovery {
    /// Starts a round at once, or right after the current one.
    pub fn resolve_now(&self) {
        self.wake.notify_one();
    }

    /// The state of every service, in the order given.
    pub fn service_states(&self) -> Vec<ServiceState> {
        lock(&self.states).clone()
    }
}

/// Starts to resolve: at once, then at every interval, and on request.
///
/// Every round sends [`Input::DnsResolved`], [`Input::DnsPartiallyResolved`] or [`Input::DnsFailed`] to `inputs`;
/// without services there are no rounds. Needs a tokio runtime.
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

/// Resolves every service once, without starting anything. Takes about a second at most.
pub async fn resolve_once(settings: &DiscoverySettings) -> Vec<ServiceState> {
    let services =
        resolve_all(service_resolvers(settings), &name_servers(settings, false), settings.own_ip)
            .await;
    services.into_iter().map(|service| service.state).collect()
}

/// Resolves every service until one lists an address of this machine, for at most `limit`. Returns
/// the addresses in the last answers.
///
/// DNS may list a machine only after this program has started: Docker Swarm adds a container when it
/// runs, and after a boot the DNS server may come up last.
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

fn service_resolvers(settings: &DiscoverySettings) -> Vec<ServiceResolver> {
    settings.services.iter().map(|name| ServiceResolver::new(name, settings)).collect()
}

/// The name servers to ask. `loud`: log the lines of the system's file that were skipped.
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

/// Resolves all these services at the same time. The result has the same order.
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

struct DiscoveryTask {
    servers: NameServers,
    services: Vec<ServiceResolver>,
    settings: DiscoverySettings,
    inputs: mpsc::Sender<Input>,
    wake: Arc<Notify>,
    states: Arc<Mutex<Vec<ServiceState>>>,
    /// There are more addresses than a hive can have nodes.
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
                return; // The hive is gone.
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
            // Like glibc, read the file again if it has changed, for example because the machine
            // has moved to another network.
            self.servers = name_servers(&self.settings, false);
        }
        *lock(&self.states) = states;
    }
}

/// Combines the results of all services.
fn election_input(services: &[ServiceResolver], peer_port: u16) -> Input {
    let mut nodes: Vec<NodeId> = services
        .iter()
        .flat_map(|service| &service.state.addresses)
        .map(|ip| NodeId::new(*ip, peer_port))
        .collect();
    nodes.sort_unstable();
    nodes.dedup();
    match (nodes.is_empty(), services.iter().all(ServiceResolver::is_final)) {
        // Even without any address: DNS knows none of the services, which counts as an answer if
        // there are fixed peers.
        (_, true) => Input::DnsResolved(nodes),
        (true, false) => Input::DnsFailed,
        (false, false) => Input::DnsPartiallyResolved(nodes),
    }
}
