//! One `--service`: its possible names, their addresses, and the log lines about them.

use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::rr::RecordType;
use hive_net::Limiter;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::ask::{Servers, lists_us, together};
use crate::exchange::Family;
use crate::families::usable;
use crate::hosts::Hosts;
use crate::{DiscoverySettings, Failure, Outcome, Rounds, ServiceState, names};

/// Maximum duration of a lookup. An unanswered question stays open for the next lookup.
const ROUND: Duration = Duration::from_millis(800);
/// When one address family has an answer, the other one has this much time left.
const OTHER_FAMILY: Duration = Duration::from_millis(200);
/// If one family fails while the other answers, its previous addresses stay listed for this long.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Maximum number of addresses of a service. More are not plausible as nodes.
const ADDRESSES_MAX: usize = 1024;
/// A name that DNS does not know for this long no longer delays the other services. Nodes behind it
/// resolve the other names too, and have connected to this node by then.
const MISSING: Duration = Duration::from_secs(3);
/// Minimum interval between log lines about changed results. Changes in between are counted.
const LOG_GAP: Duration = Duration::from_secs(5);
const FIRST_WARNING: Duration = Duration::from_secs(10);
const NEXT_WARNING: Duration = Duration::from_secs(60);

/// A service: all its candidates until one has answered, then only that one.
pub(super) struct Service {
    hosts: Hosts,
    ipv6: fn() -> bool,
    candidates: Vec<Candidate>,
    pub state: ServiceState,
    missing_since: Option<Instant>,
    began: Instant,
    next_warning: Instant,
    told: Option<Outcome>,
    log: Limiter<()>,
}

impl Service {
    pub fn new(given: &str, settings: &DiscoverySettings) -> Service {
        let now = Instant::now();
        let candidates = names::candidates(given, &settings.search);
        Service {
            hosts: Hosts::new(settings.hosts.clone(), given),
            ipv6: settings.ipv6,
            candidates: candidates.into_iter().map(Candidate::new).collect(),
            state: ServiceState {
                service: given.to_owned(),
                name: None,
                outcome: None,
                half: None,
                addresses: Vec::new(),
                rounds: Rounds::default(),
                at: now,
            },
            missing_since: None,
            began: now,
            next_warning: now + FIRST_WARNING,
            told: None,
            log: Limiter::new(LOG_GAP),
        }
    }

    /// Whether the last lookup is final, if other services have addresses.
    pub fn is_settled(&self) -> bool {
        let missing = self.missing_since.is_some_and(|since| since.elapsed() >= MISSING);
        missing || self.state.outcome == Some(Outcome::Complete)
    }

    /// If `/etc/hosts` does not have the name, asks for all candidates at the same time. The one that lists this node is the right one.
    /// Otherwise it is the first one with addresses, provided that all earlier ones are known not
    /// to exist: if a DNS server fails, the node must not choose the name of another hive. The
    /// choice is permanent.
    pub async fn round(&mut self, servers: &Servers, own: Option<IpAddr>) {
        if let Some(addresses) = self.hosts.find(own) {
            return self.take(Ok(addresses), None);
        }
        let mut asked = JoinSet::new();
        for (at, mut candidate) in std::mem::take(&mut self.candidates).into_iter().enumerate() {
            let servers = servers.clone();
            asked.spawn(async move {
                let answer = candidate.ask(&servers).await;
                (at, candidate, answer)
            });
        }
        let mut answers = asked.join_all().await;
        answers.sort_by_key(|(at, ..)| *at);

        let ours = |answer: &Family| answer.as_ref().is_ok_and(|found| lists_us(found, own));
        let missing =
            |answer: &Family| matches!(answer, Err(Failure::NoSuchName | Failure::NoAddress));
        let decisive = answers
            .iter()
            .position(|(_, _, (answer, _))| ours(answer))
            .or_else(|| answers.iter().position(|(_, _, (answer, _))| !missing(answer)));
        let mut found = (Err(Failure::NoSuchName), None);
        for (at, candidate, answer) in answers {
            let decides = Some(at) == decisive;
            if decides && answer.0.is_ok() && self.state.name.is_none() {
                self.state.name = Some(candidate.name.clone());
            }
            if decides {
                found = answer;
            }
            self.candidates.push(candidate);
        }
        if let Some(name) = &self.state.name {
            self.candidates.retain(|candidate| candidate.name == *name);
        }
        self.take(found.0, found.1);
    }

    fn take(&mut self, answer: Family, half: Option<Failure>) {
        let now = Instant::now();
        let answer = answer.map(|all| usable(all, self.ipv6));
        let outcome = match &answer {
            Ok(addresses) if addresses.len() > ADDRESSES_MAX => Outcome::Partly(Failure::TooMany),
            Ok(_) => Outcome::Complete,
            Err(why) => Outcome::Failed(*why),
        };
        let missing = matches!(answer, Err(Failure::NoSuchName | Failure::NoAddress));
        self.missing_since = missing.then(|| self.missing_since.unwrap_or(now));
        self.state.rounds.count(outcome);
        self.state.outcome = Some(outcome);
        self.state.half = half;
        self.state.addresses = answer.unwrap_or_default();
        self.state.addresses.truncate(ADDRESSES_MAX);
        self.state.at = now;
    }

    /// Logs a changed result, and a warning while the name has never resolved.
    pub fn tell(&mut self) {
        let Some(outcome) = self.state.outcome else { return };
        let service = self.state.service.as_str();
        let now = self.state.at;
        if self.state.name.is_none() && now >= self.next_warning {
            self.next_warning = now + NEXT_WARNING;
            let (Outcome::Failed(why) | Outcome::Partly(why)) = outcome else { return };
            let names: Vec<&str> = self.candidates.iter().map(|it| it.name.as_str()).collect();
            tracing::warn!(
                event = "service_unresolved",
                service,
                seconds = now.duration_since(self.began).as_secs(),
                reason = why.describe(),
                asked_for = names.join(", "),
                "cannot resolve --service: check the name, that DNS or /etc/hosts has it, and that the headless \
                 Service exists in this namespace with publishNotReadyAddresses: true and a \
                 matching selector",
            );
        }
        if self.told == Some(outcome) {
            return;
        }
        let Some(untold) = self.log.due((), now) else { return };
        let addresses = self.state.addresses.len();
        match outcome {
            Outcome::Complete => tracing::info!(
                event = "dns_complete",
                service,
                addresses,
                untold,
                "DNS lookup succeeded"
            ),
            Outcome::Partly(why) => {
                let reason = why.describe();
                tracing::warn!(
                    event = "dns_partial",
                    service,
                    addresses,
                    untold,
                    reason,
                    "DNS lookup was incomplete"
                );
            }
            // A new Service needs some time to appear in DNS. If it takes longer, a warning
            // follows.
            Outcome::Failed(why) if self.state.name.is_none() => {
                tracing::info!(
                    event = "dns_awaited",
                    service,
                    reason = why.describe(),
                    "waiting for DNS"
                );
            }
            Outcome::Failed(why) => {
                let reason = why.describe();
                tracing::warn!(
                    event = "dns_failed",
                    service,
                    untold,
                    reason,
                    "DNS lookup failed: known nodes are kept"
                );
            }
        }
        self.told = Some(outcome);
    }
}

/// An absolute name.
struct Candidate {
    name: String,
    a: Question,
    aaaa: Question,
}

impl Candidate {
    fn new(name: String) -> Candidate {
        let (a, aaaa) = (Question::new(RecordType::A), Question::new(RecordType::AAAA));
        Candidate { name, a, aaaa }
    }

    /// The result within a lookup, and why one family has no answer if the other one has addresses.
    async fn ask(&mut self, servers: &Servers) -> (Family, Option<Failure>) {
        self.a.put(servers, &self.name);
        self.aaaa.put(servers, &self.name);
        let (mut a, mut aaaa) = (None, None);
        let mut deadline = Instant::now() + ROUND;
        while a.is_none() || aaaa.is_none() {
            tokio::select! {
                answer = self.a.answer(), if a.is_none() => a = Some(answer),
                answer = self.aaaa.answer(), if aaaa.is_none() => aaaa = Some(answer),
                () = sleep_until(deadline) => break,
            }
            if matches!((&a, &aaaa), (Some(Ok(_)), _) | (_, Some(Ok(_)))) {
                deadline = deadline.min(Instant::now() + OTHER_FAMILY);
            }
        }
        let silent = Err(Failure::Silence);
        let (a, aaaa) = (a.unwrap_or(silent.clone()), aaaa.unwrap_or(silent));
        if a.is_err() && aaaa.is_err() {
            return (together(a, aaaa), None);
        }
        let half = a.as_ref().err().or(aaaa.as_ref().err()).copied();
        let both = together(self.a.or_known(a), self.aaaa.or_known(aaaa));
        (both, half.filter(|why| *why != Failure::NoAddress))
    }
}

/// One address family of a name.
struct Question {
    kind: RecordType,
    /// A running question, possibly of an earlier lookup. A slow server is waited for, not asked
    /// again.
    pending: Option<AbortOnDropHandle<Family>>,
    known: Option<(Vec<IpAddr>, Instant)>,
}

impl Question {
    fn new(kind: RecordType) -> Question {
        Question { kind, pending: None, known: None }
    }

    fn put(&mut self, servers: &Servers, name: &str) {
        if self.pending.is_none() {
            let asked = servers.clone().ask(name.to_owned(), self.kind);
            self.pending = Some(AbortOnDropHandle::new(tokio::spawn(asked)));
        }
    }

    async fn answer(&mut self) -> Family {
        let Some(pending) = &mut self.pending else { return Err(Failure::Silence) };
        let answer = pending.await.unwrap_or(Err(Failure::Silence));
        self.pending = None;
        answer
    }

    /// This answer, or the previous one for a while if there is none.
    fn or_known(&mut self, answer: Family) -> Family {
        match &answer {
            Ok(addresses) => self.known = Some((addresses.clone(), Instant::now())),
            Err(Failure::NoSuchName | Failure::NoAddress) => self.known = None,
            Err(_) => {}
        }
        match &self.known {
            Some((addresses, at)) if at.elapsed() < REMEMBERED => Ok(addresses.clone()),
            _ => answer,
        }
    }
}
