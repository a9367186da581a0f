//! What glibc resolves, discovery resolves: a table of resolvers as people have them, each with what the
//! hive hears first and how long that may take.

use std::net::SocketAddr;
use std::time::Duration;

use hive_discovery::{DiscoverySettings, Failure, Outcome, Search, resolve_once};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::dns::{Dns, Edns, Reply, Zone};
use super::{LONG, NAME, next, show};

const OURS: &str = "10.0.0.1";
const ANSWER: &str = "Dns 10.0.0.1:6390 10.0.0.2:6390";
const FAILED: &str = "DnsFailed";

/// Longer than this takes no answer, on a busy machine.
const AT_ONCE: u64 = 150;
/// One family is silent.
const HALF: u64 = 450;
/// The first of two servers is silent.
const SECOND: u64 = 700;
/// Nothing is answered at all.
const SILENT: u64 = 1100;

/// One server of a row.
enum Server {
    Has(Zone),
    /// Nothing listens there.
    Closed,
}

fn good() -> Zone {
    Zone::of(&[OURS, "10.0.0.2"])
}

fn a(reply: Reply) -> Server {
    Server::Has(Zone { a: reply, ..Zone::of(&[OURS, "10.0.0.2"]) })
}

fn aaaa(reply: Reply) -> Server {
    Server::Has(Zone { aaaa: reply, ..good() })
}

fn both(reply: Reply) -> Server {
    Server::Has(Zone::both(reply))
}

fn six(a: Reply) -> Server {
    Server::Has(Zone { a, ..Zone::of(&["fd00::1"]) })
}

/// What is heard first of these servers, in this order, and after how long.
async fn heard(servers: Vec<Server>) -> (String, Duration) {
    let mut running = Vec::new();
    let mut nameservers = Vec::new();
    for server in servers {
        let dns = Dns::start().await;
        nameservers.push(dns.addr);
        if let Server::Has(zone) = server {
            dns.set(NAME, zone);
            running.push(dns);
        }
    }
    let (inputs, mut outputs) = mpsc::channel(16);
    let begun = Instant::now();
    let _discovery = hive_discovery::start(settings(nameservers, &[NAME]), inputs);
    let first = show(next(&mut outputs).await);
    (first, begun.elapsed())
}

fn settings(nameservers: Vec<SocketAddr>, services: &[&str]) -> DiscoverySettings {
    DiscoverySettings {
        services: services.iter().map(|name| (*name).to_owned()).collect(),
        peer_port: 6390,
        nameservers,
        hosts: "/nowhere".into(),
        own: Some(OURS.parse().expect("an IP")),
        ipv6: || true,
        search: Search::default(),
        interval: LONG,
    }
}

/// Rows of what, servers, first input, and milliseconds.
async fn judge(rows: Vec<(&str, Vec<Server>, &str, u64)>) {
    for (what, servers, wanted, within) in rows {
        let (first, took) = heard(servers).await;
        assert_eq!(first, wanted, "{what}");
        // A busy machine is no fault: once more, with time.
        assert!(took < Duration::from_millis(within * 2), "{what}: {took:?}");
        println!("{what}: {first} after {} ms", took.as_millis());
    }
}

/// k3s, some routers and firewalls cannot do AAAA.
#[tokio::test]
async fn one_family_is_enough() {
    use Reply::{Drop, NxDomain, Refused, ServFail};
    let none = || Reply::Addresses(Vec::new());
    let v6 = "Dns [fd00::1]:6390";
    judge(vec![
        ("AAAA: no address", vec![aaaa(none())], ANSWER, AT_ONCE),
        ("AAAA: NXDOMAIN", vec![aaaa(NxDomain)], ANSWER, AT_ONCE),
        ("AAAA: SERVFAIL", vec![aaaa(ServFail)], ANSWER, AT_ONCE),
        ("AAAA: refused", vec![aaaa(Refused)], ANSWER, AT_ONCE),
        ("AAAA: silent", vec![aaaa(Drop)], ANSWER, HALF),
        ("A: no address", vec![six(none())], v6, AT_ONCE),
        ("A: NXDOMAIN", vec![six(NxDomain)], v6, AT_ONCE),
        ("A: SERVFAIL", vec![six(ServFail)], v6, AT_ONCE),
        ("A: refused", vec![six(Refused)], v6, AT_ONCE),
        ("A: silent", vec![six(Drop)], v6, HALF),
        ("both: no address", vec![both(none())], FAILED, AT_ONCE),
        ("both: NXDOMAIN", vec![both(NxDomain)], FAILED, AT_ONCE),
        ("both: SERVFAIL", vec![both(ServFail)], FAILED, AT_ONCE),
        ("both: refused", vec![both(Refused)], FAILED, AT_ONCE),
        ("both: silent", vec![both(Drop)], FAILED, SILENT),
        ("A: SERVFAIL, AAAA: no address", vec![a(ServFail)], FAILED, AT_ONCE),
    ])
    .await;
}

#[tokio::test]
async fn name_servers_are_asked_in_order() {
    use Reply::{Drop, NxDomain, Refused, ServFail};
    use Server::{Closed, Has};
    let slow = || Has(Zone { delay: Duration::from_millis(400), ..good() });
    let other = || Has(Zone::of(&["10.9.9.9"]));
    judge(vec![
        ("first refuses", vec![both(Refused), Has(good())], ANSWER, AT_ONCE),
        ("first fails", vec![both(ServFail), Has(good())], ANSWER, AT_ONCE),
        ("first is closed", vec![Closed, Has(good())], ANSWER, AT_ONCE),
        ("first is silent", vec![both(Drop), Has(good())], ANSWER, SECOND),
        ("two are silent", vec![both(Drop), both(Drop), Has(good())], ANSWER, 1000),
        ("first knows, second does not", vec![Has(good()), both(NxDomain)], ANSWER, AT_ONCE),
        ("first is slow, second does not know", vec![slow(), both(NxDomain)], ANSWER, SILENT),
        ("first denies: no other is asked", vec![both(NxDomain), Has(good())], FAILED, AT_ONCE),
        ("two answers: the first counts", vec![Has(good()), other()], ANSWER, AT_ONCE),
        ("all are closed", vec![Closed, Closed], FAILED, AT_ONCE),
    ])
    .await;
}

#[tokio::test]
async fn old_servers_and_firewalls_are_no_obstacle() {
    use Server::Has;
    let many: Vec<String> = (1..=60).map(|n| format!("10.0.0.{n}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let all = many.iter().fold("Dns".to_owned(), |text, ip| format!("{text} {ip}:6390"));
    // In the order of addresses, as everywhere.
    let large = |edns, no_tcp| Has(Zone { edns, no_tcp, ..Zone::of(&many) });
    judge(vec![
        ("EDNS is rejected", vec![Has(Zone { edns: Edns::Rejected, ..good() })], ANSWER, AT_ONCE),
        ("EDNS is dropped", vec![Has(Zone { edns: Edns::Dropped, ..good() })], ANSWER, AT_ONCE),
        ("an alias", vec![Has(Zone { alias: true, ..good() })], ANSWER, AT_ONCE),
        ("60 addresses, no EDNS", vec![large(Edns::Rejected, false)], &all, AT_ONCE),
        ("60 addresses, EDNS dropped", vec![large(Edns::Dropped, false)], &all, AT_ONCE),
        ("60 addresses, no TCP", vec![large(Edns::Fine, true)], &all, AT_ONCE),
    ])
    .await;
}

/// glibc waits five seconds for an answer.
#[tokio::test]
async fn a_slow_server_is_waited_for_over_several_rounds() {
    let dns = Dns::start().await;
    dns.set(NAME, Zone { delay: Duration::from_millis(1500), ..good() });
    let (inputs, mut outputs) = mpsc::channel(16);
    let settings = DiscoverySettings {
        interval: Duration::from_millis(900),
        ..settings(vec![dns.addr], &[NAME])
    };
    let _discovery = hive_discovery::start(settings, inputs);
    assert_eq!(show(next(&mut outputs).await), FAILED);
    assert_eq!(show(next(&mut outputs).await), ANSWER);
}

/// A name that is known to be missing is no reason to wait for ever, one that fails is.
#[tokio::test]
async fn a_missing_service_of_several_is_no_blockade() {
    let dns = Dns::start().await;
    dns.set(NAME, good());
    dns.set("fails.test.", Zone::both(Reply::ServFail));
    let begin = |other| {
        let (inputs, outputs) = mpsc::channel(64);
        let interval = Duration::from_millis(100);
        let settings = settings(vec![dns.addr], &[NAME, other]);
        (hive_discovery::start(DiscoverySettings { interval, ..settings }, inputs), outputs)
    };
    let (_missing, mut missing) = begin("typo.test.");
    let (_failing, mut failing) = begin("fails.test.");
    let partly = ANSWER.replace("Dns", "DnsPartly");
    let begun = Instant::now();
    assert_eq!(show(next(&mut missing).await), partly, "others may be behind the name");
    while show(next(&mut missing).await) != ANSWER {
        assert!(begun.elapsed() < Duration::from_secs(6));
    }
    assert!(begun.elapsed() > Duration::from_secs(2));
    while let Ok(input) = failing.try_recv() {
        assert_eq!(show(input), partly);
    }
}

/// A family that failed this time has not lost its addresses.
#[tokio::test]
async fn what_a_failing_family_listed_stays_listed() {
    let dns = Dns::start().await;
    dns.set(NAME, Zone::of(&[OURS, "fd00::1"]));
    let (inputs, mut outputs) = mpsc::channel(16);
    let discovery = hive_discovery::start(settings(vec![dns.addr], &[NAME]), inputs);
    assert_eq!(show(next(&mut outputs).await), "Dns 10.0.0.1:6390 [fd00::1]:6390");
    for (aaaa, wanted) in [
        (Reply::ServFail, "Dns 10.0.0.1:6390 [fd00::1]:6390"),
        (Reply::Addresses(Vec::new()), "Dns 10.0.0.1:6390"),
        (Reply::ServFail, "Dns 10.0.0.1:6390"),
    ] {
        dns.set(NAME, Zone { aaaa, ..Zone::of(&[OURS]) });
        discovery.resolve_now();
        assert_eq!(show(next(&mut outputs).await), wanted);
    }
    assert_eq!(discovery.last()[0].half, Some(Failure::ServerFailure));
    assert_eq!(discovery.last()[0].outcome, Some(Outcome::Complete));
}

/// Docker on a laptop: the company's domain is searched, and its servers are out of reach.
#[tokio::test]
async fn the_name_that_lists_this_node_is_the_one() {
    let dns = Dns::start().await;
    dns.set("peers.", good());
    let domains = vec!["corp.example".to_owned(), "wild.example".to_owned()];
    let search = Search { domains, ndots: 0 };
    let settings = DiscoverySettings { search, ..settings(vec![dns.addr], &["peers"]) };
    dns.set("peers.wild.example.", Zone::of(&["192.0.2.80"]));
    for reply in [Reply::ServFail, Reply::Drop, Reply::NxDomain] {
        dns.set("peers.corp.example.", Zone::both(reply));
        let states = resolve_once(&settings).await;
        assert_eq!(states[0].name.as_deref(), Some("peers."));
    }
}
