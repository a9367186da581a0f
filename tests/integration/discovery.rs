//! Discovery against DNS servers inside the test, which answer and fail in every way. The times are
//! those of the stepped clock, so they do not depend on the CPU.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::rr::RecordType;
use hive_discovery::{
    Discovery, DiscoverySettings, DnsFailure, DnsSearch, LookupOutcome, resolve_once,
    resolve_until_listed,
};
use hive_election::Input;
use hive_test_support::clock::step_clock;
use hive_test_support::dns::{DnsReply, EdnsSupport, FakeDns, Zone};
use hive_test_support::files::temp_dir;
use hive_test_support::settings::discovery_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

const SERVICE_NAME: &str = "peers.test.";
const LONG_INTERVAL: Duration = Duration::from_secs(3600);
const OWN_IP: &str = "10.0.0.1";
const RESOLVED: &str = "resolved 10.0.0.1:6390 10.0.0.2:6390";
const FAILED: &str = "failed";

async fn start_dns() -> FakeDns {
    step_clock();
    FakeDns::start().await
}

/// A running discovery, and the inputs that it would send to the election.
struct TestDiscovery {
    handle: Discovery,
    inputs: mpsc::Receiver<Input>,
}

impl TestDiscovery {
    fn start(dns: &FakeDns, services: &[&str], interval: Duration) -> TestDiscovery {
        TestDiscovery::start_with(discovery_settings(&[dns.addr], services, interval))
    }

    fn start_with(settings: DiscoverySettings) -> TestDiscovery {
        let (sender, inputs) = mpsc::channel(64);
        TestDiscovery { handle: hive_discovery::start(settings, sender), inputs }
    }

    /// The result of the next round: `resolved` or `partial` with the nodes, or `failed`.
    async fn next_result(&mut self) -> String {
        let input = timeout(TIMEOUT, self.inputs.recv()).await.expect("a round ends");
        let (kind, nodes) = match input.expect("the discovery runs") {
            Input::DnsResolved(nodes) => ("resolved", nodes),
            Input::DnsPartiallyResolved(nodes) => ("partial", nodes),
            Input::DnsFailed => ("failed", Vec::new()),
            other => panic!("discovery has sent {other:?}"),
        };
        nodes.iter().fold(kind.to_owned(), |text, node| format!("{text} {node}"))
    }

    /// Starts a round and returns its result.
    async fn resolve_now(&mut self) -> String {
        self.handle.resolve_now();
        self.next_result().await
    }

    /// Skips rounds until one has this result.
    async fn skip_to(&mut self, result: &str) {
        let skipping = async { while self.next_result().await != result {} };
        timeout(TIMEOUT, skipping).await.unwrap_or_else(|_| panic!("no round ends with {result}"));
    }
}

/// The result of the first round against a server with this zone.
async fn first_result(zone: Zone) -> String {
    first_result_and_delay(vec![NameServer::Serving(zone)]).await.0
}

#[tokio::test]
async fn both_families_are_asked_and_listed() {
    let both = first_result(Zone::with_addresses(&["10.0.0.2", "10.0.0.1", "fd00::1"])).await;
    assert_eq!(both, "resolved 10.0.0.1:6390 10.0.0.2:6390 [fd00::1]:6390");
    assert_eq!(first_result(Zone::with_addresses(&["10.0.0.1"])).await, "resolved 10.0.0.1:6390");
    assert_eq!(
        first_result(Zone::with_addresses(&["fd00::1", "fd00::2"])).await,
        "resolved [fd00::1]:6390 [fd00::2]:6390"
    );
}

#[tokio::test]
async fn sixty_addresses_come_over_tcp_after_truncation() {
    let dns = start_dns().await;
    let all: Vec<String> = (1..=60).map(|n| format!("10.0.0.{n}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    dns.set(SERVICE_NAME, Zone { truncate: true, ..Zone::with_addresses(&all) });
    let mut discovery = TestDiscovery::start(&dns, &[SERVICE_NAME], LONG_INTERVAL);
    let result = discovery.next_result().await;
    assert!(result.starts_with("resolved") && result.matches(":6390").count() == 60, "{result}");
    assert!(dns.queries().iter().any(|query| query.tcp && query.kind == RecordType::A));
}

#[tokio::test]
async fn a_name_below_localhost_is_asked_like_any_other() {
    let (dns, name) = (start_dns().await, "peers.hive.localhost.");
    let mut discovery = TestDiscovery::start(&dns, &[name], LONG_INTERVAL);
    assert_eq!(discovery.next_result().await, FAILED);
    for truncate in [false, true] {
        dns.set(name, Zone { truncate, ..Zone::with_addresses(&["10.0.0.1", "10.0.0.2"]) });
        assert_eq!(discovery.resolve_now().await, RESOLVED);
    }
}

/// As with glibc, a changed file is read again.
#[tokio::test]
async fn the_hosts_file_takes_precedence_over_dns() {
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.9"]));
    let dir = temp_dir();
    let hosts_path = dir.write("hosts", "192.0.2.1 Peers.test\n192.0.2.2 a peers.test\n");
    let settings = DiscoverySettings {
        hosts_path,
        ..discovery_settings(&[dns.addr], &[SERVICE_NAME], LONG_INTERVAL)
    };
    let mut discovery = TestDiscovery::start_with(settings);
    assert_eq!(discovery.next_result().await, "resolved 192.0.2.1:6390 192.0.2.2:6390");
    assert!(dns.queries().is_empty());
    dir.write("hosts", "192.0.2.3 other\n");
    assert_eq!(discovery.resolve_now().await, "resolved 10.0.0.9:6390");
}

#[tokio::test]
async fn a_slow_answer_within_the_deadline_counts() {
    let zone = Zone { delay: Duration::from_millis(300), ..Zone::with_addresses(&["10.0.0.1"]) };
    assert_eq!(first_result(zone).await, "resolved 10.0.0.1:6390");
}

/// No answer is cached, and an answer counts even if it lacks this node.
#[tokio::test]
async fn every_round_reports_the_current_answer() {
    let dns = start_dns().await;
    let mut discovery = TestDiscovery::start(&dns, &[SERVICE_NAME], LONG_INTERVAL);
    assert_eq!(discovery.next_result().await, FAILED);
    let steps = [
        (Zone::with_addresses(&["10.0.0.1"]), "resolved 10.0.0.1:6390"),
        (Zone::with_addresses(&["10.0.0.1", "10.0.0.2"]), "resolved 10.0.0.1:6390 10.0.0.2:6390"),
        (Zone::with_reply(DnsReply::ServFail), FAILED),
        (Zone::with_addresses(&["10.0.0.1"]), "resolved 10.0.0.1:6390"),
        (Zone::with_addresses(&["10.0.0.3"]), "resolved 10.0.0.3:6390"),
    ];
    for (zone, expected) in steps {
        dns.set(SERVICE_NAME, zone);
        assert_eq!(discovery.resolve_now().await, expected);
    }
    let last = discovery.handle.service_states();
    assert_eq!(last[0].resolved_name.as_deref(), Some(SERVICE_NAME));
    assert_eq!(last[0].outcome, Some(LookupOutcome::Complete));
    assert_eq!(last[0].addresses, ["10.0.0.3".parse::<IpAddr>().expect("an IP")]);
}

#[tokio::test]
async fn the_next_round_follows_after_the_interval() {
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.1"]));
    let started = Instant::now();
    let mut discovery = TestDiscovery::start(&dns, &[SERVICE_NAME], Duration::from_millis(50));
    for _ in 0..4 {
        assert_eq!(discovery.next_result().await, "resolved 10.0.0.1:6390");
    }
    assert!(started.elapsed() >= Duration::from_millis(150), "{:?}", started.elapsed());
}

/// However often a round is requested, the rounds stay 20 ms apart.
#[tokio::test]
async fn repeated_refreshes_do_not_flood_dns() {
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.1"]));
    let mut discovery = TestDiscovery::start(&dns, &[SERVICE_NAME], LONG_INTERVAL);
    let started = Instant::now();
    discovery.next_result().await;
    for _ in 0..10 {
        (0..100).for_each(|_| discovery.handle.resolve_now());
        discovery.next_result().await;
    }
    assert!(started.elapsed() >= Duration::from_millis(10 * 20), "{:?}", started.elapsed());
    assert!(dns.queries().len() <= 24, "{} queries", dns.queries().len());
}

#[tokio::test]
async fn several_services_are_merged_and_only_complete_together() {
    let dns = start_dns().await;
    dns.set("a.test.", Zone::with_addresses(&["10.0.0.1", "10.0.0.2"]));
    dns.set("b.test.", Zone::with_addresses(&["10.0.0.2", "10.0.0.3"]));
    let mut discovery = TestDiscovery::start(&dns, &["a.test.", "b.test."], LONG_INTERVAL);
    let complete = "resolved 10.0.0.1:6390 10.0.0.2:6390 10.0.0.3:6390";
    assert_eq!(discovery.next_result().await, complete);
    dns.set("b.test.", Zone::with_reply(DnsReply::ServFail));
    assert_eq!(discovery.resolve_now().await, "partial 10.0.0.1:6390 10.0.0.2:6390");
}

/// A name that DNS has denied for a while does not exist, and a node then starts with its fixed
/// peers.
#[tokio::test]
async fn names_that_stay_missing_become_an_empty_answer() {
    let dns = start_dns().await;
    let services = [SERVICE_NAME, "none.test."];
    let mut discovery = TestDiscovery::start(&dns, &services, Duration::from_millis(100));
    assert_eq!(discovery.next_result().await, FAILED);
    discovery.skip_to("resolved").await;
    // A failing server leaves it open whether the name exists.
    dns.set(SERVICE_NAME, Zone::with_reply(DnsReply::ServFail));
    discovery.skip_to(FAILED).await;
}

#[tokio::test]
async fn a_short_name_is_expanded_once_and_kept() {
    let dns = start_dns().await;
    let domains = ["shop.svc.test", "svc.test", "test"].map(str::to_owned).to_vec();
    let search = DnsSearch { domains, ndots: 5 };
    let settings =
        DiscoverySettings { search, ..discovery_settings(&[dns.addr], &["peers"], LONG_INTERVAL) };
    let mut discovery = TestDiscovery::start_with(settings);
    assert_eq!(discovery.next_result().await, FAILED);
    assert_eq!(discovery.handle.service_states()[0].resolved_name, None);

    // An earlier candidate fails. It may exist, so a later one must not be chosen.
    dns.set("peers.shop.svc.test.", Zone::with_reply(DnsReply::ServFail));
    dns.set("peers.test.", Zone::with_addresses(&["10.9.9.9"]));
    assert_eq!(discovery.resolve_now().await, FAILED);

    dns.set("peers.shop.svc.test.", Zone::with_addresses(&["10.0.0.1"]));
    assert_eq!(discovery.resolve_now().await, "resolved 10.0.0.1:6390");
    assert_eq!(
        discovery.handle.service_states()[0].resolved_name.as_deref(),
        Some("peers.shop.svc.test.")
    );

    // From now on only that name is queried, even while it is missing.
    let before = dns.queries().len();
    dns.set("peers.shop.svc.test.", Zone::with_reply(DnsReply::NxDomain));
    assert_eq!(discovery.resolve_now().await, FAILED);
    assert!(dns.queries()[before..].iter().all(|query| query.name == "peers.shop.svc.test."));
}

#[tokio::test]
async fn a_single_lookup_reports_each_service() {
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.1"]));
    let settings = discovery_settings(&[dns.addr], &[SERVICE_NAME, "none.test."], LONG_INTERVAL);
    let states = resolve_once(&settings).await;
    assert_eq!(states[0].outcome, Some(LookupOutcome::Complete));
    assert_eq!(states[1].outcome, Some(LookupOutcome::Failed(DnsFailure::NoSuchName)));
}

/// Docker Swarm lists a container only after it has started.
#[tokio::test]
async fn a_node_waits_until_dns_lists_it() {
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["192.0.2.7"]));
    let settings = discovery_settings(&[dns.addr], &[SERVICE_NAME], Duration::from_millis(1));
    let early = resolve_until_listed(&settings, Duration::ZERO).await;
    assert_eq!(early, [IpAddr::from([192, 0, 2, 7])]);

    let query_count = dns.queries().len();
    let later = tokio::spawn(async move { resolve_until_listed(&settings, LONG_INTERVAL).await });
    wait::until_async("more queries", async || dns.queries().len() >= query_count + 4).await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["192.0.2.7", "127.0.0.5"]));
    let listed = timeout(TIMEOUT, later).await.expect("the wait ends").expect("no panic");
    assert!(listed.contains(&IpAddr::from([127, 0, 0, 5])), "{listed:?}");

    let without_services =
        resolve_until_listed(&discovery_settings(&[dns.addr], &[], LONG_INTERVAL), LONG_INTERVAL)
            .await;
    assert!(without_services.is_empty(), "there is no name to wait for");
}

#[tokio::test]
async fn without_services_there_are_no_rounds() {
    let dns = start_dns().await;
    let mut discovery = TestDiscovery::start(&dns, &[], Duration::from_millis(1));
    discovery.handle.resolve_now();
    assert_eq!(discovery.inputs.recv().await, None);
    assert!(discovery.handle.service_states().is_empty());
}

// Name servers and networks as people have them. Discovery must resolve whatever glibc resolves.

/// The limit for a round that waits for no timer. The shortest timer of a round takes 200 ms.
const IMMEDIATE_MS: u64 = 150;
const ONE_FAMILY_SILENT_MS: u64 = 450;
const FIRST_SERVER_SILENT_MS: u64 = 700;
const ALL_SILENT_MS: u64 = 1100;

enum NameServer {
    Serving(Zone),
    /// Nothing listens at its port.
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

/// The result of the first round against these servers, and how long it took.
async fn first_result_and_delay(servers: Vec<NameServer>) -> (String, Duration) {
    let mut started_servers = Vec::new();
    for server in servers {
        started_servers.push((start_dns().await, server));
    }
    let addrs = started_servers.iter().map(|(dns, _)| dns.addr).collect();
    started_servers.retain(|(dns, server)| match server {
        NameServer::Serving(zone) => {
            dns.set(SERVICE_NAME, zone.clone());
            true
        }
        NameServer::Closed => false,
    });
    // The sockets of the dropped servers close when their tasks run.
    tokio::task::yield_now().await;
    let started = Instant::now();
    let mut discovery = TestDiscovery::start_with(resolver_settings(addrs, &[SERVICE_NAME]));
    (discovery.next_result().await, started.elapsed())
}

fn resolver_settings(nameservers: Vec<SocketAddr>, services: &[&str]) -> DiscoverySettings {
    let own_ip = Some(OWN_IP.parse().expect("an IP"));
    DiscoverySettings { own_ip, ..discovery_settings(&nameservers, services, LONG_INTERVAL) }
}

/// Each case has a description, the servers, the result of the first round, and a limit for its
/// duration in milliseconds.
async fn assert_cases(cases: Vec<(&str, Vec<NameServer>, &str, u64)>) {
    for (description, servers, expected, limit_ms) in cases {
        let (result, elapsed) = first_result_and_delay(servers).await;
        assert_eq!(result, expected, "{description}");
        assert!(elapsed < Duration::from_millis(limit_ms), "{description}: {elapsed:?}");
    }
}

/// k3s, some routers and some firewalls mishandle queries for AAAA.
#[tokio::test]
async fn one_family_is_enough() {
    use DnsReply::{Drop, NxDomain, Refused, ServFail};
    let none = || DnsReply::Addresses(Vec::new());
    let v6 = "resolved [fd00::1]:6390";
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
    let all = many.iter().fold("resolved".to_owned(), |text, ip| format!("{text} {ip}:6390"));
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
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, Zone { delay: Duration::from_millis(1500), ..healthy_zone() });
    let settings = DiscoverySettings {
        interval: Duration::from_millis(900),
        ..resolver_settings(vec![dns.addr], &[SERVICE_NAME])
    };
    let mut discovery = TestDiscovery::start_with(settings);
    assert_eq!(discovery.next_result().await, FAILED);
    assert_eq!(discovery.next_result().await, RESOLVED);
}

#[tokio::test]
async fn of_several_services_a_missing_one_is_given_up_but_a_failing_one_is_not() {
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, healthy_zone());
    dns.set("fails.test.", Zone::with_reply(DnsReply::ServFail));
    let start =
        |other| TestDiscovery::start(&dns, &[SERVICE_NAME, other], Duration::from_millis(100));
    let (started, partial) = (Instant::now(), RESOLVED.replace("resolved", "partial"));
    let (mut missing, mut failing) = (start("typo.test."), start("fails.test."));
    assert_eq!(missing.next_result().await, partial);
    missing.skip_to(RESOLVED).await;
    assert!((3..6).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    for _ in 0..failing.inputs.len() + 3 {
        assert_eq!(failing.next_result().await, partial);
    }
}

#[tokio::test]
async fn a_failing_family_keeps_its_previous_addresses() {
    let dns = start_dns().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&[OWN_IP, "fd00::1"]));
    let mut discovery =
        TestDiscovery::start_with(resolver_settings(vec![dns.addr], &[SERVICE_NAME]));
    assert_eq!(discovery.next_result().await, "resolved 10.0.0.1:6390 [fd00::1]:6390");
    for (aaaa, expected) in [
        (DnsReply::ServFail, "resolved 10.0.0.1:6390 [fd00::1]:6390"),
        (DnsReply::Addresses(Vec::new()), "resolved 10.0.0.1:6390"),
        (DnsReply::ServFail, "resolved 10.0.0.1:6390"),
    ] {
        dns.set(SERVICE_NAME, Zone { aaaa, ..Zone::with_addresses(&[OWN_IP]) });
        assert_eq!(discovery.resolve_now().await, expected);
    }
    assert_eq!(
        discovery.handle.service_states()[0].family_failure,
        Some(DnsFailure::ServerFailure)
    );
    assert_eq!(discovery.handle.service_states()[0].outcome, Some(LookupOutcome::Complete));
}

/// With Docker on a laptop, the company's domain is in the search list, and its servers may be
/// unreachable.
#[tokio::test]
async fn a_failing_search_domain_is_passed_over_with_ndots_0_or_if_a_name_lists_this_node() {
    let dns = start_dns().await;
    dns.set("peers.", healthy_zone());
    let domains = vec!["corp.example".to_owned(), "wild.example".to_owned()];
    let search = DnsSearch { domains: domains.clone(), ndots: 1 };
    let node = DiscoverySettings { search, ..resolver_settings(vec![dns.addr], &["peers"]) };
    // DNS does not list an application proxy.
    let (search, own_ip) = (DnsSearch { domains, ndots: 0 }, Some([192, 0, 2, 1].into()));
    let unlisted = DiscoverySettings { search, own_ip, ..node.clone() };
    dns.set("peers.wild.example.", Zone::with_addresses(&["192.0.2.80"]));
    for reply in [DnsReply::ServFail, DnsReply::Drop, DnsReply::NxDomain] {
        dns.set("peers.corp.example.", Zone::with_reply(reply));
        for settings in [&node, &unlisted] {
            let states = resolve_once(settings).await;
            assert_eq!(states[0].resolved_name.as_deref(), Some("peers."));
        }
    }
}
