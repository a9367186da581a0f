//! Resolves one `--service`: looks into `/etc/hosts`, chooses among the absolute names that the
//! service may mean, combines the two address families, and logs the result.

use std::fs::{metadata, read};
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hickory_resolver::proto::rr::RecordType;
use hive_net::{LogLimiter, is_local_ip};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::name_servers::{DnsAnswer, DnsFailure, NameServers};
use crate::resolv_conf::{DnsSearch, candidate_names};

/// The maximum duration of a lookup. A query without an answer stays open for the next lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(800);
/// Once one address family has addresses, the other gets this much more time.
const OTHER_FAMILY_TIMEOUT: Duration = Duration::from_millis(200);
/// If one address family fails while the other answers, its previous addresses stay listed for this
/// long.
const STALE_ANSWER_TTL: Duration = Duration::from_secs(60);
/// The maximum number of addresses that are taken from one service. More are not plausible as
/// nodes.
const MAX_SERVICE_ADDRESSES: usize = 1024;
/// Once DNS has said for this long that a service does not exist, the answers for the other
/// services count as complete without it. Any nodes behind the missing name resolve the other names
/// too, and have connected to this node by then.
const MISSING_NAME_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum interval between two log lines about changed results. Changes in between are
/// counted.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// A name that has never resolved causes a warning after this time, and then at every
/// [`WARNING_INTERVAL`].
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Lists the IPv6 addresses of this machine, one on each line.
const IF_INET6_PATH: &str = "/proc/net/if_inet6";

/// The latest result for one `--service`.
#[derive(Clone, Debug)]
pub struct ServiceState {
    /// The name as the user gave it.
    pub service: String,
    /// The absolute name that was chosen; `None` until DNS has answered for one.
    pub resolved_name: Option<String>,
    /// How the last lookup ended; `None` before the first.
    pub outcome: Option<LookupOutcome>,
    /// Why one address family has no answer although the other has addresses. This does not affect
    /// redis-hive, but other programs may wait for the missing answer.
    pub family_failure: Option<DnsFailure>,
    /// The addresses that the last lookup found.
    pub addresses: Vec<IpAddr>,
    pub lookups: LookupCounts,
    /// When the last lookup ended.
    pub updated_at: Instant,
}

/// The result of one lookup of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupOutcome {
    /// The answer has at least one address, and lists all of them.
    Complete,
    /// The answer has addresses, but others may exist. It can add peers but not remove any.
    Partial(DnsFailure),
    /// The lookup gave no information.
    Failed(DnsFailure),
}

/// How many lookups ended with each [`LookupOutcome`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LookupCounts {
    pub complete: u64,
    pub partial: u64,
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

/// Resolves one `--service`. It asks for all candidate names until one has answered, and from then
/// on only for that one.
pub(crate) struct ServiceResolver {
    hosts: HostsFile,
    uses_ipv6: fn() -> bool,
    candidates: Vec<CandidateName>,
    pub(crate) state: ServiceState,
    missing_since: Option<Instant>,
    started_at: Instant,
    next_warning_at: Instant,
    logged_outcome: Option<LookupOutcome>,
    log_limiter: LogLimiter<()>,
}

impl ServiceResolver {
    pub(crate) fn new(
        service: &str,
        search: &DnsSearch,
        hosts_path: &Path,
        uses_ipv6: fn() -> bool,
    ) -> ServiceResolver {
        let now = Instant::now();
        let candidates = candidate_names(service, search);
        ServiceResolver {
            hosts: HostsFile::new(hosts_path.to_owned(), service),
            uses_ipv6,
            candidates: candidates.into_iter().map(CandidateName::new).collect(),
            state: ServiceState {
                service: service.to_owned(),
                resolved_name: None,
                outcome: None,
                family_failure: None,
                addresses: Vec::new(),
                lookups: LookupCounts::default(),
                updated_at: now,
            },
            missing_since: None,
            started_at: now,
            next_warning_at: now + FIRST_WARNING_DELAY,
            logged_outcome: None,
            log_limiter: LogLimiter::new(LOG_INTERVAL),
        }
    }

    /// Whether the last lookup leaves nothing to wait for: it was complete, or the name has been
    /// missing for [`MISSING_NAME_TIMEOUT`].
    pub(crate) fn is_final(&self) -> bool {
        let missing =
            self.missing_since.is_some_and(|since| since.elapsed() >= MISSING_NAME_TIMEOUT);
        missing || self.state.outcome == Some(LookupOutcome::Complete)
    }

    /// Runs one lookup. If `/etc/hosts` does not have the name, asks for all candidates
    /// concurrently.
    ///
    /// The candidate that lists this node is chosen. Otherwise it is the first one with addresses,
    /// provided that all earlier ones are known not to exist: a failing DNS server must not make
    /// the node choose the name of another hive. The choice is permanent.
    pub(crate) async fn resolve(&mut self, servers: &NameServers, own_ip: Option<IpAddr>) {
        if let Some(addresses) = self.hosts.lookup(own_ip) {
            return self.record_answer(Ok(addresses), None);
        }
        let mut lookups = JoinSet::new();
        for (index, mut candidate) in std::mem::take(&mut self.candidates).into_iter().enumerate() {
            let servers = servers.clone();
            lookups.spawn(async move {
                let answer = candidate.resolve(&servers).await;
                (index, candidate, answer)
            });
        }
        let mut answers = lookups.join_all().await;
        answers.sort_by_key(|(index, ..)| *index);

        let lists_this_node =
            |answer: &DnsAnswer| answer.as_ref().is_ok_and(|found| contains_own_ip(found, own_ip));
        let missing = |answer: &DnsAnswer| {
            matches!(answer, Err(DnsFailure::NoSuchName | DnsFailure::NoAddress))
        };
        let decisive = answers
            .iter()
            .position(|(_, _, (answer, _))| lists_this_node(answer))
            .or_else(|| answers.iter().position(|(_, _, (answer, _))| !missing(answer)));
        let mut found = (Err(DnsFailure::NoSuchName), None);
        for (index, candidate, answer) in answers {
            let is_decisive = Some(index) == decisive;
            if is_decisive && answer.0.is_ok() && self.state.resolved_name.is_none() {
                self.state.resolved_name = Some(candidate.name.clone());
            }
            if is_decisive {
                found = answer;
            }
            self.candidates.push(candidate);
        }
        if let Some(name) = &self.state.resolved_name {
            self.candidates.retain(|candidate| candidate.name == *name);
        }
        self.record_answer(found.0, found.1);
    }

    fn record_answer(&mut self, answer: DnsAnswer, family_failure: Option<DnsFailure>) {
        let now = Instant::now();
        let answer = answer.map(|all| usable_addresses(all, self.uses_ipv6));
        let outcome = match &answer {
            Ok(addresses) if addresses.len() > MAX_SERVICE_ADDRESSES => {
                LookupOutcome::Partial(DnsFailure::TooManyAddresses)
            }
            Ok(_) => LookupOutcome::Complete,
            Err(failure) => LookupOutcome::Failed(*failure),
        };
        let missing = matches!(answer, Err(DnsFailure::NoSuchName | DnsFailure::NoAddress));
        self.missing_since = missing.then(|| self.missing_since.unwrap_or(now));
        self.state.lookups.record(outcome);
        self.state.outcome = Some(outcome);
        self.state.family_failure = family_failure;
        self.state.addresses = answer.unwrap_or_default();
        self.state.addresses.truncate(MAX_SERVICE_ADDRESSES);
        self.state.updated_at = now;
    }

    /// Logs a changed result, and warns regularly while the name has never resolved.
    pub(crate) fn log_outcome(&mut self) {
        let Some(outcome) = self.state.outcome else { return };
        let service = self.state.service.as_str();
        let now = self.state.updated_at;
        if self.state.resolved_name.is_none() && now >= self.next_warning_at {
            self.next_warning_at = now + WARNING_INTERVAL;
            let (LookupOutcome::Failed(failure) | LookupOutcome::Partial(failure)) = outcome else {
                return;
            };
            let names: Vec<&str> = self.candidates.iter().map(|it| it.name.as_str()).collect();
            tracing::warn!(
                event = "service_unresolved",
                service,
                seconds = now.duration_since(self.started_at).as_secs(),
                reason = failure.describe(),
                asked_for = names.join(", "),
                "cannot resolve --service: check the name, that DNS or /etc/hosts has it, and \
                 that the headless Service exists in this namespace with \
                 publishNotReadyAddresses: true and a matching selector",
            );
        }
        if self.logged_outcome == Some(outcome) {
            return;
        }
        let Some(suppressed) = self.log_limiter.try_log((), now) else { return };
        let addresses = self.state.addresses.len();
        match outcome {
            LookupOutcome::Complete => tracing::info!(
                event = "dns_complete",
                service,
                addresses,
                untold = suppressed,
                "DNS lookup succeeded"
            ),
            LookupOutcome::Partial(failure) => {
                let reason = failure.describe();
                tracing::warn!(
                    event = "dns_partial",
                    service,
                    addresses,
                    untold = suppressed,
                    reason,
                    "DNS lookup was incomplete"
                );
            }
            // A new Service needs some time to appear in DNS, so this is no warning yet.
            LookupOutcome::Failed(failure) if self.state.resolved_name.is_none() => {
                tracing::info!(
                    event = "dns_awaited",
                    service,
                    reason = failure.describe(),
                    "waiting for DNS"
                );
            }
            LookupOutcome::Failed(failure) => {
                let reason = failure.describe();
                tracing::warn!(
                    event = "dns_failed",
                    service,
                    untold = suppressed,
                    reason,
                    "DNS lookup failed: known nodes are kept"
                );
            }
        }
        self.logged_outcome = Some(outcome);
    }
}

/// Whether one of `addresses` belongs to this node: it is `own_ip`, or any address of this machine
/// while `own_ip` is unknown. Loopback addresses do not count then, because some DNS servers return
/// them for every name.
fn contains_own_ip(addresses: &[IpAddr], own_ip: Option<IpAddr>) -> bool {
    addresses.iter().any(|ip| match own_ip {
        Some(own_ip) => *ip == own_ip,
        None => !ip.is_loopback() && is_local_ip(*ip),
    })
}

/// One absolute name that a service may mean, and its queries.
struct CandidateName {
    name: String,
    a: FamilyQuery,
    aaaa: FamilyQuery,
}

impl CandidateName {
    fn new(name: String) -> CandidateName {
        let (a, aaaa) = (FamilyQuery::new(RecordType::A), FamilyQuery::new(RecordType::AAAA));
        CandidateName { name, a, aaaa }
    }

    /// Asks for both address families. The second value says why one family has no answer although
    /// the other has addresses.
    async fn resolve(&mut self, servers: &NameServers) -> (DnsAnswer, Option<DnsFailure>) {
        self.a.start(servers, &self.name);
        self.aaaa.start(servers, &self.name);
        let (mut a, mut aaaa) = (None, None);
        let mut deadline = Instant::now() + LOOKUP_TIMEOUT;
        while a.is_none() || aaaa.is_none() {
            tokio::select! {
                answer = self.a.wait(), if a.is_none() => a = Some(answer),
                answer = self.aaaa.wait(), if aaaa.is_none() => aaaa = Some(answer),
                () = sleep_until(deadline) => break,
            }
            if matches!((&a, &aaaa), (Some(Ok(_)), _) | (_, Some(Ok(_)))) {
                deadline = deadline.min(Instant::now() + OTHER_FAMILY_TIMEOUT);
            }
        }
        let no_response = Err(DnsFailure::NoResponse);
        let (a, aaaa) = (a.unwrap_or(no_response.clone()), aaaa.unwrap_or(no_response));
        if a.is_err() && aaaa.is_err() {
            return (merge_families(a, aaaa), None);
        }
        let family_failure = a.as_ref().err().or(aaaa.as_ref().err()).copied();
        let both = merge_families(self.a.or_stale(a), self.aaaa.or_stale(aaaa));
        (both, family_failure.filter(|failure| *failure != DnsFailure::NoAddress))
    }
}

/// Combines the answers for A and AAAA into the addresses of a name, or the reason why there are
/// none.
///
/// A DNS server without support for AAAA answers with NXDOMAIN, SERVFAIL or nothing. So the failure
/// of one family does not matter if the other has addresses, and NXDOMAIN for A settles that the
/// name does not exist.
fn merge_families(a: DnsAnswer, aaaa: DnsAnswer) -> DnsAnswer {
    match (a, aaaa) {
        (Ok(mut addresses), other) | (other @ Err(_), Ok(mut addresses)) => {
            addresses.extend(other.into_iter().flatten());
            addresses.sort_unstable();
            addresses.dedup();
            Ok(addresses)
        }
        (Err(DnsFailure::NoSuchName), Err(_)) => Err(DnsFailure::NoSuchName),
        (Err(DnsFailure::NoAddress), Err(reason)) | (Err(reason), Err(_)) => Err(reason),
    }
}

/// The query for one address family of a name, and its last good answer.
struct FamilyQuery {
    kind: RecordType,
    /// The running query, possibly from an earlier lookup. It is kept instead of being sent anew,
    /// because a server that is slower than [`LOOKUP_TIMEOUT`] would otherwise never be heard.
    pending: Option<AbortOnDropHandle<DnsAnswer>>,
    last_addresses: Option<(Vec<IpAddr>, Instant)>,
}

impl FamilyQuery {
    fn new(kind: RecordType) -> FamilyQuery {
        FamilyQuery { kind, pending: None, last_addresses: None }
    }

    fn start(&mut self, servers: &NameServers, name: &str) {
        if self.pending.is_none() {
            let query = servers.clone().query(name.to_owned(), self.kind);
            self.pending = Some(AbortOnDropHandle::new(tokio::spawn(query)));
        }
    }

    async fn wait(&mut self) -> DnsAnswer {
        let Some(pending) = &mut self.pending else { return Err(DnsFailure::NoResponse) };
        let answer = pending.await.unwrap_or(Err(DnsFailure::NoResponse));
        self.pending = None;
        answer
    }

    /// Returns `answer`, or, if the DNS server failed or was silent, the last addresses if they are
    /// younger than [`STALE_ANSWER_TTL`]. So a failure for one address family does not remove its
    /// nodes. The answers "no such name" and "no address" do remove them.
    fn or_stale(&mut self, answer: DnsAnswer) -> DnsAnswer {
        match &answer {
            Ok(addresses) => self.last_addresses = Some((addresses.clone(), Instant::now())),
            Err(DnsFailure::NoSuchName | DnsFailure::NoAddress) => self.last_addresses = None,
            Err(_) => {}
        }
        match &self.last_addresses {
            Some((addresses, answered_at)) if answered_at.elapsed() < STALE_ANSWER_TTL => {
                Ok(addresses.clone())
            }
            _ => answer,
        }
    }
}

/// The addresses that `/etc/hosts` has for one name. They take precedence over DNS, as with glibc.
struct HostsFile {
    path: PathBuf,
    name: String,
    /// The modification time and the size of the file when it was last read.
    last_metadata: Option<(Option<SystemTime>, u64)>,
    addresses: Vec<IpAddr>,
}

impl HostsFile {
    fn new(path: PathBuf, name: &str) -> HostsFile {
        let name = name.trim_end_matches('.').to_owned();
        HostsFile { path, name, last_metadata: None, addresses: Vec::new() }
    }

    /// The addresses of the name; `None` if DNS has to be asked. The file is read again if it has
    /// changed.
    fn lookup(&mut self, own_ip: Option<IpAddr>) -> Option<Vec<IpAddr>> {
        let current = metadata(&self.path).ok().map(|it| (it.modified().ok(), it.len()));
        if current != self.last_metadata {
            self.last_metadata = current;
            let text = read(&self.path).unwrap_or_default();
            self.addresses = parse_hosts(&String::from_utf8_lossy(&text), &self.name);
            // Container runtimes add the container's host name with its own address. If the service
            // has the same name, each node would find only itself and start a hive of its own.
            if self.addresses.iter().all(|ip| is_own_address(*ip, own_ip)) {
                self.addresses.clear();
            }
        }
        (!self.addresses.is_empty()).then(|| self.addresses.clone())
    }
}

/// Whether `ip` is an address of this node. If `own_ip` is a loopback address, several nodes share
/// this machine, so only `own_ip` itself counts.
fn is_own_address(ip: IpAddr, own_ip: Option<IpAddr>) -> bool {
    match own_ip {
        Some(own_ip) if own_ip.is_loopback() => ip == own_ip,
        _ => ip.is_loopback() || is_local_ip(ip),
    }
}

/// All addresses of `name` in the text of a hosts file. Invalid lines are ignored.
fn parse_hosts(text: &str, name: &str) -> Vec<IpAddr> {
    let lines = text.lines().filter_map(|line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let ip: IpAddr = fields.next()?.parse().ok()?;
        let has_name = fields.any(|field| field.trim_end_matches('.').eq_ignore_ascii_case(name));
        has_name.then(|| ip.to_canonical())
    });
    let mut found: Vec<IpAddr> = lines.collect();
    found.sort_unstable();
    found.dedup();
    found
}

/// Drops the IPv6 addresses of a name if IPv6 does not work here, as glibc does with
/// `AI_ADDRCONFIG`. Resolvers with DNS64 invent an IPv6 address for every IPv4 address, and each
/// would count as a node that never answers. A name with only IPv6 addresses keeps them.
fn usable_addresses(all: Vec<IpAddr>, uses_ipv6: fn() -> bool) -> Vec<IpAddr> {
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = all.iter().copied().partition(IpAddr::is_ipv4);
    if v4.is_empty() || v6.is_empty() || uses_ipv6() { all } else { v4 }
}

/// Returns the function that tells whether a node with this `--bind` can use IPv6: never if it
/// binds an IPv4 address, otherwise if the machine has a routable IPv6 address.
pub fn ipv6_check_for(bind: IpAddr) -> fn() -> bool {
    if bind.is_ipv4() { || false } else { has_ipv6 }
}

/// Whether this machine has an IPv6 address that other machines can reach.
pub fn has_ipv6() -> bool {
    std::fs::read_to_string(IF_INET6_PATH).is_ok_and(|text| text.lines().any(is_routable_entry))
}

/// Whether a line of [`IF_INET6_PATH`] has an address that is neither loopback nor link-local. A
/// line begins with the address as 32 hexadecimal digits.
fn is_routable_entry(line: &str) -> bool {
    let digits = line.split_whitespace().next().unwrap_or_default();
    let ip = u128::from_str_radix(digits, 16).map(Ipv6Addr::from);
    ip.is_ok_and(|ip| !ip.is_loopback() && !ip.is_unicast_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_addresses_of_all_its_lines() {
        let text = "# 10.0.0.9 peers\n\n10.0.0.2\tpeers.shop Peers # the second\n10.0.0.1 other peers\n\
                    fd00::1 peers\nbroken peers\n10.0.0.3 peers2\n10.0.0.2 peers\n";
        let found: Vec<String> = parse_hosts(text, "peers").iter().map(IpAddr::to_string).collect();
        assert_eq!(found, ["10.0.0.1", "10.0.0.2", "fd00::1"]);
        assert_eq!(parse_hosts(text, "PEERS.shop").len(), 1);
        assert_eq!(parse_hosts(text, "nobody"), [] as [IpAddr; 0]);
    }

    #[test]
    fn a_machine_that_names_only_itself_is_no_list_of_nodes() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an IP");
        let own_ip = Some(ip("192.0.2.1"));
        assert!(is_own_address(ip("127.0.1.1"), own_ip) && is_own_address(ip("127.0.0.1"), None));
        assert!(!is_own_address(ip("192.0.2.7"), own_ip));
        let dev = Some(ip("127.0.0.1"));
        assert!(is_own_address(ip("127.0.0.1"), dev) && !is_own_address(ip("127.0.0.2"), dev));
    }

    #[test]
    fn only_addresses_for_others_count() {
        for (line, expected) in [
            ("fd000000000000000000000000000002 04 40 00 82     eth0", true),
            ("00000000000000000000000000000001 01 80 10 80       lo", false),
            ("fe8000000000000000fc00fffe000001 04 40 20 80     eth0", false),
            ("", false),
            ("what", false),
        ] {
            assert_eq!(is_routable_entry(line), expected, "{line}");
        }
    }

    #[test]
    fn a_family_that_does_not_work_is_left_out_if_there_is_another() {
        let ips =
            |all: &[&str]| all.iter().map(|ip| ip.parse().expect("an IP")).collect::<Vec<_>>();
        let both = ips(&["10.0.0.1", "64:ff9b::a00:1"]);
        assert_eq!(usable_addresses(both.clone(), || false), ips(&["10.0.0.1"]));
        assert_eq!(usable_addresses(both.clone(), || true), both);
        assert_eq!(usable_addresses(ips(&["fd00::1"]), || false), ips(&["fd00::1"]));
    }

    #[test]
    fn one_family_is_enough() {
        use DnsFailure::{NoAddress, NoResponse, NoSuchName, ServerFailure};
        let found = || Ok(vec![IpAddr::from([10, 0, 0, 1])]);
        for failure in [NoAddress, NoSuchName, ServerFailure, NoResponse] {
            assert_eq!(merge_families(found(), Err(failure)), found());
            assert_eq!(merge_families(Err(failure), found()), found());
            assert_eq!(merge_families(Err(NoSuchName), Err(failure)), Err(NoSuchName));
            assert_eq!(merge_families(Err(NoAddress), Err(failure)), Err(failure));
            assert_eq!(merge_families(Err(ServerFailure), Err(failure)), Err(ServerFailure));
        }
    }
}
