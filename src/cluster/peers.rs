//! Finds the other sidecars, and fetches their reports.
//!
//! A report can cause a failover, so it must come from a holder of the secret, and must be new. The
//! request carries a random nonce, and the response a MAC over the nonce and the report. The secret
//! itself is never sent, because an address may belong to any other pod by now.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use blake2::Blake2sMac256;
use blake2::digest::Mac;
use futures_util::future::join_all;
use hive_discovery::ServiceState;
use hive_net::{ShortLimit, random_u64};
use hive_secrets::{Keyring, Secret};
use hive_status::problem::Problem;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::decider::TURN;
use crate::identity::{ClusterName, Shard};
use crate::report::Report;
use crate::settings::ClusterSettings;

/// An older report counts as no answer.
pub(crate) const REPORT_LIFE: ShortLimit = ShortLimit::from_millis(1_000);
/// How long a command or a person waits for a report.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
/// A closed node takes at least this long for each node in a round of requests to all of them.
/// Otherwise the requests of a cluster that starts would grow with the square of its size.
const ROUND_TIME_PER_NODE: Duration = Duration::from_millis(25);
/// More than any cluster has. Members that are named after their containers change their names.
const MAX_REMEMBERED_MEMBERS: usize = 1024;
pub(crate) const REPORT_PATH: &str = "/node";

/// The age of a report or a copy must include the time in which the machine was suspended.
pub(crate) fn boot_time() -> Duration {
    Duration::from_micros(hive_net::boot_time_us())
}

/// The first line of a response. The report follows as JSON.
#[derive(Serialize, Deserialize)]
struct Signature([u8; 32]);

fn mac(secret: &Secret, nonce: &str, json: &str) -> Option<Blake2sMac256> {
    let mac =
        Blake2sMac256::new_with_salt_and_personal(secret.peer_key(), &[], b"report 1").ok()?;
    Some(mac.chain_update(nonce.len().to_le_bytes()).chain_update(nonce).chain_update(json))
}

/// The body of the response to a request with this nonce. `json` is the report.
pub(crate) fn sign(keyring: &Keyring, nonce: &str, json: &str) -> Option<String> {
    let signature = mac(keyring.secrets().first()?, nonce, json)?.finalize().into_bytes();
    Some(serde_json::to_string(&Signature(signature.into())).ok()? + "\n" + json)
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    #[error("does not answer")]
    NoAnswer,
    #[error("has another secret: give all sidecars the same --secret-file")]
    OtherSecret,
    #[error("belongs to another cluster, named {0}")]
    OtherCluster(String),
    #[error("advertises the address {0}: correct its --advertise")]
    OtherAddress(IpAddr),
    #[error("sends a report that this version cannot read")]
    Unreadable,
}

pub type Survey = BTreeMap<IpAddr, Result<Report, FetchError>>;

/// Fetches reports.
#[derive(Clone)]
pub(crate) struct ReportClient {
    name: ClusterName,
    pub port: u16,
    pub keyring: Keyring,
}

impl ReportClient {
    pub fn new(settings: &ClusterSettings) -> ReportClient {
        let keyring = Keyring::start(settings.secrets.clone(), hive_secrets::SecretKind::Hive);
        ReportClient { name: settings.name.clone(), port: settings.http_port, keyring }
    }

    async fn fetch(&self, ip: IpAddr, limit: Duration) -> Result<Report, FetchError> {
        let nonce = format!("{:016x}{:016x}", random_u64(), random_u64());
        let (addr, path) = (SocketAddr::new(ip, self.port), format!("{REPORT_PATH}?nonce={nonce}"));
        let addr = addr.to_string();
        match timeout(limit, hive_http::client::fetch(&addr, "GET", &path, "", None)).await {
            Ok(Ok(Some(response))) if response.code == 200 => {
                self.verify(ip, &nonce, &response.body)
            }
            _ => Err(FetchError::NoAnswer),
        }
    }

    fn verify(&self, ip: IpAddr, nonce: &str, body: &str) -> Result<Report, FetchError> {
        let (signature, json) = body.split_once('\n').ok_or(FetchError::Unreadable)?;
        let Signature(signature) =
            serde_json::from_str(signature).map_err(|_| FetchError::Unreadable)?;
        let secrets = self.keyring.secrets();
        let mut macs = secrets.all().iter().filter_map(|secret| mac(secret, nonce, json));
        if !macs.any(|mac| mac.verify_slice(&signature).is_ok()) {
            return Err(FetchError::OtherSecret);
        }
        match serde_json::from_str::<Report>(json).map_err(|_| FetchError::Unreadable)? {
            it if it.cluster != self.name.as_str() => Err(FetchError::OtherCluster(it.cluster)),
            it if it.ip != ip => Err(FetchError::OtherAddress(it.ip)),
            report => Ok(report),
        }
    }

    /// Asks all these addresses at once.
    pub async fn survey(&self, addresses: BTreeSet<IpAddr>) -> Survey {
        let fetch = async |ip| (ip, self.fetch(ip, SURVEY_TIMEOUT).await);
        join_all(addresses.into_iter().map(fetch)).await.into_iter().collect()
    }
}

/// The addresses that `--service` and `--peer` give.
pub(crate) fn listed(settings: &ClusterSettings, services: Vec<ServiceState>) -> BTreeSet<IpAddr> {
    let resolved = services.into_iter().flat_map(|service| service.addresses);
    resolved.chain(settings.peers.iter().copied()).collect()
}

/// The addresses of all nodes that a report knows.
pub(crate) fn known_to(report: &Report) -> impl Iterator<Item = IpAddr> {
    report.server().into_iter().flat_map(|it| it.table.nodes()).filter_map(|node| node.ip)
}

/// Collects the reports for a command. It asks the listed addresses first, and then any further
/// addresses in their reports.
pub(crate) async fn survey_cluster(settings: &ClusterSettings, client: &ReportClient) -> Survey {
    let services = hive_discovery::resolve_once(&settings.discovery).await;
    let mut survey = client.survey(listed(settings, services)).await;
    let known = survey.values().flatten().flat_map(known_to);
    let unlisted = known.filter(|ip| !survey.contains_key(ip)).collect();
    survey.extend(client.survey(unlisted).await);
    survey
}

/// The other sidecars, as the loop of a sidecar sees them.
pub(crate) struct Peers {
    client: ReportClient,
    peers: BTreeMap<IpAddr, Peer>,
    requests: JoinSet<(IpAddr, Result<Report, FetchError>)>,
    /// When all of them were last asked.
    round_at: Option<Duration>,
    /// The machine on which each member last ran, also after its address is gone.
    machines: Arc<BTreeMap<String, String>>,
}

#[derive(Default)]
struct Peer {
    /// All times here come from [`boot_time`].
    asked_at: Option<Duration>,
    /// There is one request at a time, so that an old report never replaces a newer one.
    is_pending: bool,
    /// The last answer, with the time of its request.
    report: Option<(Duration, Report)>,
    /// The shard of the last report, also after a request has failed.
    shard: Option<Shard>,
    error: Option<FetchError>,
}

impl Peers {
    pub fn new(client: ReportClient) -> Peers {
        Peers {
            client,
            peers: BTreeMap::new(),
            requests: JoinSet::new(),
            round_at: None,
            machines: Arc::default(),
        }
    }

    /// Asks the members of this shard and one other address in turn, so that calm times cost the
    /// same number of requests at any size. Waits half a turn; later answers count in the next one.
    ///
    /// With `everyone` it asks all addresses, and returns false while the last such round has expired
    /// and the next is not due. The rules must not decide then, because they would take the nodes
    /// that were not asked for silent ones.
    pub async fn refresh(
        &mut self,
        me: &Report,
        addresses: &BTreeSet<IpAddr>,
        everyone: bool,
    ) -> bool {
        // Until Redis has loaded its data, no rule reads a report.
        let needs_round = everyone && me.server().is_some();
        let round_time = ROUND_TIME_PER_NODE * addresses.len() as u32;
        let is_due = self.round_at.is_none_or(|at| boot_time() + TURN >= at + round_time);
        let is_round = needs_round && (is_due || me.is_open());
        self.round_at = is_round.then(boot_time).or(self.round_at);
        self.ask(me, addresses, is_round).await;
        !needs_round || self.round_at.is_some_and(is_recent)
    }

    async fn ask(&mut self, me: &Report, addresses: &BTreeSet<IpAddr>, everyone: bool) {
        self.peers.retain(|ip, peer| addresses.contains(ip) || peer.is_pending);
        for ip in addresses.iter().filter(|ip| **ip != me.ip) {
            // Each report has a table of all nodes, so keeping all would need quadratic memory.
            self.peers
                .entry(*ip)
                .or_default()
                .report
                .take_if(|(asked_at, _)| !is_recent(*asked_at));
        }
        while let Some(Ok((ip, result))) = self.requests.try_join_next() {
            self.record(ip, result);
        }
        let nodes = me.server().into_iter().flat_map(|server| server.table.nodes());
        let members: Vec<_> = nodes.filter(|it| it.shard() == me.shard).map(|it| it.ip).collect();
        let idle = self.peers.iter_mut().filter(|(_, peer)| !peer.is_pending);
        let (mut chosen, rest): (Vec<_>, Vec<_>) = idle.partition(|(ip, peer)| {
            everyone || peer.shard == Some(me.shard) || members.contains(&Some(**ip))
        });
        chosen.extend(rest.into_iter().min_by_key(|(_, peer)| peer.asked_at));
        let now = Instant::now();
        for (&ip, peer) in chosen {
            (peer.asked_at, peer.is_pending) = (Some(boot_time()), true);
            let client = self.client.clone();
            self.requests.spawn(async move { (ip, client.fetch(ip, REPORT_LIFE.get()).await) });
        }
        while let Ok(Some(Ok((ip, result)))) =
            timeout_at(now + TURN / 2, self.requests.join_next()).await
        {
            self.record(ip, result);
        }
    }

    fn record(&mut self, ip: IpAddr, result: Result<Report, FetchError>) {
        let Some(peer) = self.peers.get_mut(&ip) else { return };
        let error = result.as_ref().err().filter(|error| **error != FetchError::NoAnswer);
        if let Some(error) = error.filter(|error| peer.error.as_ref() != Some(error)) {
            tracing::warn!(
                event = "cluster_report_ignored",
                what = format!("the sidecar at {ip} {error}"),
                "ignoring the report of a sidecar"
            );
            peer.error = Some(error.clone());
        }
        if let Ok(Report { member, machine, .. }) = &result
            && self.machines.get(member) != Some(machine)
        {
            let machines = Arc::make_mut(&mut self.machines);
            if machines.len() >= MAX_REMEMBERED_MEMBERS {
                machines.clear();
            }
            machines.insert(member.clone(), machine.clone());
        }
        peer.is_pending = false;
        peer.shard = result.as_ref().map(|report| report.shard).ok().or(peer.shard);
        peer.report = peer.asked_at.zip(result.ok());
    }

    pub fn machines(&self) -> Arc<BTreeMap<String, String>> {
        self.machines.clone()
    }

    pub fn secret_problem(&self) -> Option<Problem> {
        self.client.keyring.problem()
    }

    pub fn reports(&self) -> Vec<&Report> {
        let reports = self.peers.values().filter_map(|peer| peer.report.as_ref());
        reports.filter(|(asked_at, _)| is_recent(*asked_at)).map(|(_, it)| it).collect()
    }
}

fn is_recent(asked_at: Duration) -> bool {
    boot_time().saturating_sub(asked_at) < REPORT_LIFE.get()
}

#[cfg(test)]
mod tests {
    use hive_secrets::Secrets;

    use super::*;
    use crate::report::RedisState;

    fn client(name: &str, secrets: &str) -> ReportClient {
        let keyring = Keyring::fixed(Secrets::parse(secrets).expect("secrets"));
        ReportClient { name: ClusterName::new(name), port: 1, keyring }
    }

    #[test]
    fn only_a_new_and_unchanged_report_of_this_cluster_counts() {
        let ip = IpAddr::from([10, 0, 0, 1]);
        let report = Report {
            version: 0,
            cluster: "shop".into(),
            member: "a".into(),
            ip,
            machine: String::new(),
            shard: 0,
            shards: 3,
            stopping: false,
            redis: RedisState::Gone,
            waiting: None,
            warning: None,
            notes: Vec::new(),
            problems: Vec::new(),
            has_just_changed: false,
            has_tls: None,
            data_set: Default::default(),
            master_change: None,
        };
        let (old, new) = ("the-old-secret-of-shop", "the-new-secret-of-shop");
        let sender = client("shop", old);
        let json = serde_json::to_string(&report).expect("JSON");
        let body = sign(&sender.keyring, "1", &json).expect("a body");
        assert!(!body.contains(old));
        assert_eq!(client("shop", &format!("{new}\n{old}")).verify(ip, "1", &body), Ok(report));
        assert_eq!(client("shop", new).verify(ip, "1", &body), Err(FetchError::OtherSecret));
        assert_eq!(sender.verify(ip, "2", &body), Err(FetchError::OtherSecret));
        let changed = body.replace("Gone", "Silent");
        assert_eq!(sender.verify(ip, "1", &changed), Err(FetchError::OtherSecret));
        let other_cluster = client("blog", old).verify(ip, "1", &body);
        assert_eq!(other_cluster, Err(FetchError::OtherCluster("shop".into())));
        let relayed = sender.verify([10, 0, 0, 2].into(), "1", &body);
        assert_eq!(relayed, Err(FetchError::OtherAddress(ip)));
    }
}
