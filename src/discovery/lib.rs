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

mod ask;
mod exchange;
mod families;
mod hosts;
mod names;
mod resolv_conf;
mod service;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ask::Servers;
pub use families::{has_ipv6, ipv6_of};
use hive_election::{ADDRESSES_MAX, Input, NodeId};
use hive_net::{is_local, lock};
pub use names::{Search, absolute_name};
pub use resolv_conf::ResolvConf;
use service::Service;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The file with fixed addresses of this machine.
pub const HOSTS: &str = "/etc/hosts";
/// Minimum time between the starts of two rounds.
const ROUND_GAP: Duration = Duration::from_millis(20);

/// Which names to resolve, and how.
#[derive(Clone, Debug)]
pub struct DiscoverySettings {
    /// The services as given. Short names are expanded with `search`.
    pub services: Vec<String>,
    /// The port that is added to every address.
    pub peer_port: u16,
    /// Name servers to ask, in this order. If empty, the servers of the system are asked.
    pub nameservers: Vec<SocketAddr>,
    /// The file that counts before DNS; [`HOSTS`] except in tests.
    pub hosts: PathBuf,
    /// The address of this node, if it is already known.
    pub own: Option<IpAddr>,
    /// Whether nodes reach each other by IPv6: [`ipv6_of`] their `--bind`, except in tests. If not, IPv6 addresses are
    /// ignored beside IPv4 addresses.
    pub ipv6: fn() -> bool,
    /// The search list; [`Search::system`] except in tests.
    pub search: Search,
    /// The time between the starts of two rounds.
    pub interval: Duration,
}

/// Why a name has no complete answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// NXDOMAIN.
    NoSuchName,
    /// The name exists and has no address.
    NoAddress,
    /// SERVFAIL, REFUSED and the like.
    ServerFailure,
    /// There was no answer in time, or no server could be reached.
    Silence,
    /// There are more addresses than a hive can have nodes.
    TooMany,
}

impl Failure {
    /// The end of a sentence such as "DNS: ...".
    pub fn describe(self) -> &'static str {
        match self {
            Failure::NoSuchName => "no such name (NXDOMAIN)",
            Failure::NoAddress => "the name has no address",
            Failure::ServerFailure => "the DNS server reports a failure",
            Failure::Silence => "no answer from the DNS server",
            Failure::TooMany => "more addresses than a hive can have nodes",
        }
    }
}

/// The result of a round for one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// At least one address, and no others exist.
    Complete,
    /// At least one address, but others may exist: these can only be added.
    Partly(Failure),
    /// No information.
    Failed(Failure),
}

/// What is known of one service.
#[derive(Clone, Debug)]
pub struct ServiceState {
    /// The name as given.
    pub service: String,
    /// The absolute name that answered; `None` until one did.
    pub name: Option<String>,
    /// How the last round ended; `None` before the first.
    pub outcome: Option<Outcome>,
    /// Why one address family has no answer although the other one has addresses. It does not
    /// affect redis-hive, but other programs may wait for it.
    pub half: Option<Failure>,
    /// The addresses of the last round.
    pub addresses: Vec<IpAddr>,
    /// The number of rounds with each result.
    pub rounds: Rounds,
    /// When the last round ended.
    pub at: Instant,
}

/// The number of rounds with each result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rounds {
    /// [`Outcome::Complete`]
    pub complete: u64,
    /// [`Outcome::Partly`]
    pub partly: u64,
    /// [`Outcome::Failed`]
    pub failed: u64,
}

impl Rounds {
    fn count(&mut self, outcome: Outcome) {
        *match outcome {
            Outcome::Complete => &mut self.complete,
            Outcome::Partly(_) => &mut self.partly,
            Outcome::Failed(_) => &mut self.failed,
        } += 1;
    }
}

/// The running resolution, which ends when this value is dropped.
#[derive(Debug)]
pub struct Discovery {
    wake: Arc<Notify>,
    last: Arc<Mutex<Vec<ServiceState>>>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl Discovery {
    /// Starts a round at once, or right after the current one.
    pub fn resolve_now(&self) {
        self.wake.notify_one();
    }

    /// The state of every service, in the order given.
    pub fn last(&self) -> Vec<ServiceState> {
        lock(&self.last).clone()
    }
}

/// Starts to resolve: at once, then at every interval, and on request.
///
/// Every round sends [`Input::Dns`], [`Input::DnsPartly`] or [`Input::DnsFailed`] to `inputs`;
/// without services there are no rounds. Needs a tokio runtime.
pub fn start(settings: DiscoverySettings, inputs: mpsc::Sender<Input>) -> Discovery {
    let wake = Arc::new(Notify::new());
    let services = services(&settings);
    let last = Arc::new(Mutex::new(services.iter().map(|s| s.state.clone()).collect()));
    if services.is_empty() {
        return Discovery { wake, last, _task: None };
    }
    let worker = Worker {
        servers: servers(&settings, true),
        services,
        settings,
        inputs,
        wake: Arc::clone(&wake),
        last: Arc::clone(&last),
        crowded: false,
    };
    let task = AbortOnDropHandle::new(tokio::spawn(worker.run()));
    Discovery { wake, last, _task: Some(task) }
}

/// Resolves every service once, without starting anything. Takes about a second at most.
pub async fn resolve_once(settings: &DiscoverySettings) -> Vec<ServiceState> {
    let services = round(services(settings), &servers(settings, false), settings.own).await;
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
        let has_own = listed.iter().any(|ip| is_local(ip.to_canonical()));
        if has_own || settings.services.is_empty() || Instant::now() >= deadline {
            return listed;
        }
        tokio::time::sleep(settings.interval).await;
    }
}

fn services(settings: &DiscoverySettings) -> Vec<Service> {
    settings.services.iter().map(|name| Service::new(name, settings)).collect()
}

/// The name servers to ask. `loud`: log the lines of the system's file that were skipped.
fn servers(settings: &DiscoverySettings, loud: bool) -> Servers {
    if !settings.nameservers.is_empty() {
        return Servers::given(settings.nameservers.clone());
    }
    let conf = ResolvConf::system();
    for what in conf.odd.iter().filter(|_| loud) {
        tracing::warn!(event = "resolv_conf_skipped", what, "ignoring a part of resolv.conf");
    }
    Servers::of(conf)
}

/// Resolves all these services at the same time. The result has the same order.
async fn round(services: Vec<Service>, servers: &Servers, own: Option<IpAddr>) -> Vec<Service> {
    let mut rounds = tokio::task::JoinSet::new();
    for (at, mut service) in services.into_iter().enumerate() {
        let servers = servers.clone();
        rounds.spawn(async move {
            service.round(&servers, own).await;
            (at, service)
        });
    }
    let mut done = rounds.join_all().await;
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, service)| service).collect()
}

struct Worker {
    servers: Servers,
    services: Vec<Service>,
    settings: DiscoverySettings,
    inputs: mpsc::Sender<Input>,
    wake: Arc<Notify>,
    last: Arc<Mutex<Vec<ServiceState>>>,
    /// There are more addresses than a hive can have nodes.
    crowded: bool,
}

impl Worker {
    async fn run(mut self) {
        loop {
            let started = Instant::now();
            self.round().await;
            let input = verdict(&self.services, self.settings.peer_port);
            self.tell_crowd(&input);
            if self.inputs.send(input).await.is_err() {
                return; // The hive is gone.
            }
            tokio::select! {
                () = tokio::time::sleep_until(started + self.settings.interval) => {}
                () = self.wake.notified() => {}
            }
            tokio::time::sleep_until(started + ROUND_GAP).await;
        }
    }

    /// Logs once when there are more addresses than a hive can have nodes.
    fn tell_crowd(&mut self, input: &Input) {
        let (Input::Dns(nodes) | Input::DnsPartly(nodes)) = input else { return };
        let (addresses, most) = (nodes.len(), ADDRESSES_MAX);
        let crowded = addresses > most;
        if crowded && !std::mem::replace(&mut self.crowded, crowded) {
            tracing::warn!(
                event = "dns_too_many",
                addresses,
                most,
                "DNS lists more addresses than a hive can have nodes"
            );
        }
        self.crowded = crowded;
    }

    async fn round(&mut self) {
        let services = std::mem::take(&mut self.services);
        self.services = round(services, &self.servers, self.settings.own).await;
        self.services.iter_mut().for_each(Service::tell);
        let states: Vec<ServiceState> = self.services.iter().map(|it| it.state.clone()).collect();
        if states.iter().any(|state| matches!(state.outcome, Some(Outcome::Failed(_)))) {
            // Like glibc, read the file again if it has changed, for example because the machine
            // has moved to another network.
            self.servers = servers(&self.settings, false);
        }
        *lock(&self.last) = states;
    }
}

/// Combines the results of all services.
fn verdict(services: &[Service], peer_port: u16) -> Input {
    let mut nodes: Vec<NodeId> = services
        .iter()
        .flat_map(|service| &service.state.addresses)
        .map(|ip| NodeId::new(*ip, peer_port))
        .collect();
    nodes.sort_unstable();
    nodes.dedup();
    match (nodes.is_empty(), services.iter().all(Service::is_settled)) {
        // Even without any address: DNS knows none of the services, which counts as an answer if
        // there are fixed peers.
        (_, true) => Input::Dns(nodes),
        (true, false) => Input::DnsFailed,
        (false, false) => Input::DnsPartly(nodes),
    }
}
