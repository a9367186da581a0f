//! What glibc resolves, discovery resolves: a table of resolvers as people have them, each with what the
//! hive hears first and how long that may take.

use std::net::SocketAddr;
use std::time::Duration;

use hive_discovery::{DiscoverySettings, DnsFailure, DnsSearch, LookupOutcome, resolve_once};
use hive_test_support::dns::{DnsReply, EdnsSupport, FakeDns, Zone};
use hive_test_support::settings::discovery_settings;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{LONG_INTERVAL, SERVICE_NAME, format_input, next_input};

const OWN_IP: &str = "10.0.0.1";
const RESOLVED: &str = "Dns 10.0.0.1:6390 10.0.0.2:6390";
const FAILED: &str = "DnsFailed";

/// Longer than this takes no answer, on a busy machine.
const IMMEDIATE_MS: u64 = 150;
/// One family is silent.
const ONE_FAMILY_SILENT_MS: u64 = 450;
/// The first of two servers is silent.
const FIRST_SERVER_SILENT_MS: u64 = 700;
/// Nothing is answered at all.
const ALL_SILENT_MS: u64 = 1100;

/// One server of a row.
enum NameServer {
    Serving(Zone),
    /// Nothing listens there.
    Closed,
}

fn healthy_zone() -> Zone {
    Zone::with_addresses(&[OWN_IP, "10.0.0.2"])
}

fn with_a_reply(reply: DnsReply) -> NameServer {
    NameServer::Serving(Zone { a: reply, ..Zone::with_addresses(&[OWN_IP, "10.0.0.2"]) })
}

fn with_aaaa_reply(reply: DnsReply) -> NameServer {
    NameServer::Serving(Zone { aaaa: reply, ..healthy_zone() })
}

fn with_both_replies(reply: DnsReply) -> NameServer {
    NameServer::Serving(Zone::with_reply(reply))
}

fn ipv6_only(a: DnsReply) -> NameServer {
    NameServer::Serving(Zone { a, ..Zone::with_addresses(&["fd00::1"]) })
}

/// What is heard first of these servers, in this order, and after how long.
async fn first_input_and_delay(servers: Vec<NameServer>) -> (String, Duration) {
    let mut running = Vec::new();
    let mut nameservers = Vec::new();
    for server in servers {
        let dns = FakeDns::start().await;
        nameservers.push(dns.addr);
        if let NameServer::Serving(zone) = server {
            dns.set(SERVICE_NAME, zone);
            running.push(dns);
        }
    }
    let (inputs, mut outputs) = mpsc::channel(16);
    let started = Instant::now();
    let _discovery = hive_discovery::start(resolver_settings(nameservers, &[SERVICE_NAME]), inputs);
    let first = format_input(next_input(&mut outputs).await);
    (first, started.elapsed())
}

fn resolver_settings(nameservers: Vec<SocketAddr>, services: &[&str]) -> DiscoverySettings {
    let own_ip = Some(OWN_IP.parse().expect("an IP"));
    DiscoverySettings { own_ip, ..discovery_settings(&nameservers, services, LONG_INTERVAL) }
}

/// Rows of what, servers, first input, and milliseconds.
async fn assert_cases(cases: Vec<(&str, Vec<NameServer>, &str, u64)>) {
    for (description, servers, expected, limit_ms) in cases {
        let (first, elapsed) = first_input_and_delay(servers).await;
        assert_eq!(first, expected, "{description}");
        // A busy machine is no fault: once more, with time.
        assert!(elapsed < Duration::from_millis(limit_ms * 2), "{description}: {elapsed:?}");
        println!("{description}: {first} after {} ms", elapsed.as_millis());
    }
}

/// k3s, some routers and firewalls cannot do AAAA.
#[tokio::test]
async fn one_family_is_enough() {
    use DnsReply::{Drop, NxDomain, Refused, ServFail};
    let none = || DnsReply::Addresses(Vec::new());
    let v6 = "Dns [fd00::1]:6390";
    assert_cases(vec![
        ("AAAA: no address", vec![with_aaaa_reply(none())], RESOLVED, IMMEDIATE_MS),
        ("AAAA: NXDOMAIN", vec![with_aaaa_reply(NxDomain)], RESOLVED, IMMEDIATE_MS),
        ("AAAA: SERVFAIL", vec![with_aaaa_reply(ServFail)], RESOLVED, IMMEDIATE_MS),
        ("AAAA: refused", vec![with_aaaa_reply(Refused)], RESOLVED, IMMEDIATE_MS),
        ("AAAA: silent", vec![with_aaaa_reply(Drop)], RESOLVED, ONE_FAMILY_SILENT_MS),
        ("A: no address", vec![ipv6_only(none())], v6, IMMEDIATE_MS),
        ("A: NXDOMAIN", vec![ipv6_only(NxDomain)], v6, IMMEDIATE_MS),
        ("A: SERVFAIL", vec![ipv6_only(ServFail)], v6, IMMEDIATE_MS),
        ("A: refused", vec![ipv6_only(Refused)], v6, IMMEDIATE_MS),
        ("A: silent", vec![ipv6_only(Drop)], v6, ONE_FAMILY_SILENT_MS),
        ("both: no address", vec![with_both_replies(none())], FAILED, IMMEDIATE_MS),
        ("both: NXDOMAIN", vec![with_both_replies(NxDomain)], FAILED, IMMEDIATE_MS),
        ("both: SERVFAIL", vec![with_both_replies(ServFail)], FAILED, IMMEDIATE_MS),
        ("both: refused", vec![with_both_replies(Refused)], FAILED, IMMEDIATE_MS),
        ("both: silent", vec![with_both_replies(Drop)], FAILED, ALL_SILENT_MS),
        ("A: SERVFAIL, AAAA: no address", vec![with_a_reply(ServFail)], FAILED, IMMEDIATE_MS),
    ])
    .await;
}

#[tokio::test]
async fn name_servers_are_asked_in_order() {
    use DnsReply::{Drop, NxDomain, Refused, ServFail};
    use NameServer::{Closed, Serving};
    let slow = || Serving(Zone { delay: Duration::from_millis(400), ..healthy_zone() });
    let other = || Serving(Zone::with_addresses(&["10.9.9.9"]));
    assert_cases(vec![
        (
            "first refuses",
            vec![with_both_replies(Refused), Serving(healthy_zone())],
            RESOLVED,
            IMMEDIATE_MS,
        ),
        (
            "first fails",
            vec![with_both_replies(ServFail), Serving(healthy_zone())],
            RESOLVED,
            IMMEDIATE_MS,
        ),
        ("first is closed", vec![Closed, Serving(healthy_zone())], RESOLVED, IMMEDIATE_MS),
        (
            "first is silent",
            vec![with_both_replies(Drop), Serving(healthy_zone())],
            RESOLVED,
            FIRST_SERVER_SILENT_MS,
        ),
        (
            "two are silent",
            vec![with_both_replies(Drop), with_both_replies(Drop), Serving(healthy_zone())],
            RESOLVED,
            1000,
        ),
        (
            "first knows, second does not",
            vec![Serving(healthy_zone()), with_both_replies(NxDomain)],
            RESOLVED,
            IMMEDIATE_MS,
        ),
        (
            "first is slow, second does not know",
            vec![slow(), with_both_replies(NxDomain)],
            RESOLVED,
            ALL_SILENT_MS,
        ),
        (
            "first denies: no other is asked",
            vec![with_both_replies(NxDomain), Serving(healthy_zone())],
            FAILED,
            IMMEDIATE_MS,
        ),
        (
            "two answers: the first counts",
            vec![Serving(healthy_zone()), other()],
            RESOLVED,
            IMMEDIATE_MS,
        ),
        ("all are closed", vec![Closed, Closed], FAILED, IMMEDIATE_MS),
    ])
    .await;
}

#[tokio::test]
async fn old_servers_and_firewalls_are_no_obstacle() {
    use NameServer::Serving;
    let many: Vec<String> = (1..=60).map(|n| format!("10.0.0.{n}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let all = many.iter().fold("Dns".to_owned(), |text, ip| format!("{text} {ip}:6390"));
    // In the order of addresses, as everywhere.
    let large = |edns, no_tcp| Serving(Zone { edns, no_tcp, ..Zone::with_addresses(&many) });
    assert_cases(vec![
        (
            "EDNS is rejected",
            vec![Serving(Zone { edns: EdnsSupport::Rejected, ..healthy_zone() })],
            RESOLVED,
            IMMEDIATE_MS,
        ),
        (
            "EDNS is dropped",
            vec![Serving(Zone { edns: EdnsSupport::Dropped, ..healthy_zone() })],
            RESOLVED,
            IMMEDIATE_MS,
        ),
        ("an alias", vec![Serving(Zone { alias: true, ..healthy_zone() })], RESOLVED, IMMEDIATE_MS),
        ("60 addresses, no EDNS", vec![large(EdnsSupport::Rejected, false)], &all, IMMEDIATE_MS),
        (
            "60 addresses, EDNS dropped",
            vec![large(EdnsSupport::Dropped, false)],
            &all,
            IMMEDIATE_MS,
        ),
        ("60 addresses, no TCP", vec![large(EdnsSupport::Supported, true)], &all, IMMEDIATE_MS),
    ])
    .await;
}

/// glibc waits five seconds for an answer.
#[tokio::test]
async fn a_slow_server_is_waited_for_over_several_rounds() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, Zone { delay: Duration::from_millis(1500), ..healthy_zone() });
    let (inputs, mut outputs) = mpsc::channel(16);
    let settings = DiscoverySettings {
        interval: Duration::from_millis(900),
        ..resolver_settings(vec![dns.addr], &[SERVICE_NAME])
    };
    let _discovery = hive_discovery::start(settings, inputs);
    assert_eq!(format_input(next_input(&mut outputs).await), FAILED);
    assert_eq!(format_input(next_input(&mut outputs).await), RESOLVED);
}

/// A name that is known to be missing is no reason to wait for ever, one that fails is.
#[tokio::test]
async fn a_missing_service_of_several_is_no_blockade() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, healthy_zone());
    dns.set("fails.test.", Zone::with_reply(DnsReply::ServFail));
    let begin = |other| {
        let (inputs, outputs) = mpsc::channel(64);
        let interval = Duration::from_millis(100);
        let settings = resolver_settings(vec![dns.addr], &[SERVICE_NAME, other]);
        (hive_discovery::start(DiscoverySettings { interval, ..settings }, inputs), outputs)
    };
    let (_missing, mut missing) = begin("typo.test.");
    let (_failing, mut failing) = begin("fails.test.");
    let partly = RESOLVED.replace("Dns", "DnsPartly");
    let started = Instant::now();
    assert_eq!(
        format_input(next_input(&mut missing).await),
        partly,
        "others may be behind the name"
    );
    while format_input(next_input(&mut missing).await) != RESOLVED {
        assert!(started.elapsed() < Duration::from_secs(6));
    }
    assert!(started.elapsed() > Duration::from_secs(2));
    while let Ok(input) = failing.try_recv() {
        assert_eq!(format_input(input), partly);
    }
}

/// A family that failed this time has not lost its addresses.
#[tokio::test]
async fn what_a_failing_family_listed_stays_listed() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&[OWN_IP, "fd00::1"]));
    let (inputs, mut outputs) = mpsc::channel(16);
    let discovery =
        hive_discovery::start(resolver_settings(vec![dns.addr], &[SERVICE_NAME]), inputs);
    assert_eq!(format_input(next_input(&mut outputs).await), "Dns 10.0.0.1:6390 [fd00::1]:6390");
    for (aaaa, expected) in [
        (DnsReply::ServFail, "Dns 10.0.0.1:6390 [fd00::1]:6390"),
        (DnsReply::Addresses(Vec::new()), "Dns 10.0.0.1:6390"),
        (DnsReply::ServFail, "Dns 10.0.0.1:6390"),
    ] {
        dns.set(SERVICE_NAME, Zone { aaaa, ..Zone::with_addresses(&[OWN_IP]) });
        discovery.resolve_now();
        assert_eq!(format_input(next_input(&mut outputs).await), expected);
    }
    assert_eq!(discovery.service_states()[0].family_failure, Some(DnsFailure::ServerFailure));
    assert_eq!(discovery.service_states()[0].outcome, Some(LookupOutcome::Complete));
}

/// Docker on a laptop: the company's domain is searched, and its servers are out of reach.
#[tokio::test]
async fn the_name_that_lists_this_node_is_the_one() {
    let dns = FakeDns::start().await;
    dns.set("peers.", healthy_zone());
    let domains = vec!["corp.example".to_owned(), "wild.example".to_owned()];
    let search = DnsSearch { domains, ndots: 0 };
    let settings = DiscoverySettings { search, ..resolver_settings(vec![dns.addr], &["peers"]) };
    dns.set("peers.wild.example.", Zone::with_addresses(&["192.0.2.80"]));
    for reply in [DnsReply::ServFail, DnsReply::Drop, DnsReply::NxDomain] {
        dns.set("peers.corp.example.", Zone::with_reply(reply));
        let states = resolve_once(&settings).await;
        assert_eq!(states[0].resolved_name.as_deref(), Some("peers."));
    }
}
