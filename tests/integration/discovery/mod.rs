//! Discovery against a DNS server inside the test: every way to answer, and to fail to.

use hive_test_support::files::temp_dir;
use hive_test_support::settings::discovery_settings;
use hive_test_support::{dns, wait};
mod resolvers;

use std::net::IpAddr;
use std::time::Duration;

use dns::{DnsReply, FakeDns, Zone};
use hickory_resolver::proto::rr::RecordType;
use hive_discovery::{
    Discovery, DiscoverySettings, DnsFailure, DnsSearch, LookupOutcome, resolve_once,
    resolve_until_listed,
};
use hive_election::Input;
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::{Instant, timeout};

const SERVICE_NAME: &str = "peers.test.";
const LONG_INTERVAL: Duration = Duration::from_secs(3600);

fn start_discovery(
    dns: &FakeDns,
    services: &[&str],
    interval: Duration,
) -> (Discovery, Receiver<Input>) {
    let (inputs, outputs) = mpsc::channel(16);
    let discovery =
        hive_discovery::start(discovery_settings(&[dns.addr], services, interval), inputs);
    (discovery, outputs)
}

async fn next_input(inputs: &mut Receiver<Input>) -> Input {
    timeout(Duration::from_secs(5), inputs.recv()).await.expect("in time").expect("still running")
}

/// `Dns 10.0.0.1:6390 ...`, `DnsPartly ...` or `DnsFailed`.
fn format_input(input: Input) -> String {
    let (variant, nodes) = match input {
        Input::DnsResolved(nodes) => ("Dns", nodes),
        Input::DnsPartiallyResolved(nodes) => ("DnsPartly", nodes),
        Input::DnsFailed => ("DnsFailed", Vec::new()),
        other => panic!("not of discovery: {other:?}"),
    };
    nodes.iter().fold(variant.to_owned(), |text, node| format!("{text} {node}"))
}

/// The first round against one zone.
async fn first_result(zone: Zone) -> String {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, zone);
    let (_discovery, mut inputs) = start_discovery(&dns, &[SERVICE_NAME], LONG_INTERVAL);
    format_input(next_input(&mut inputs).await)
}

#[tokio::test]
async fn both_families_are_asked_and_listed() {
    let both = first_result(Zone::with_addresses(&["10.0.0.2", "10.0.0.1", "fd00::1"])).await;
    assert_eq!(both, "Dns 10.0.0.1:6390 10.0.0.2:6390 [fd00::1]:6390");
    assert_eq!(first_result(Zone::with_addresses(&["10.0.0.1"])).await, "Dns 10.0.0.1:6390");
    assert_eq!(
        first_result(Zone::with_addresses(&["fd00::1", "fd00::2"])).await,
        "Dns [fd00::1]:6390 [fd00::2]:6390"
    );
}

#[tokio::test]
async fn sixty_addresses_come_over_tcp_after_truncation() {
    let dns = FakeDns::start().await;
    let all: Vec<String> = (1..=60).map(|n| format!("10.0.0.{n}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    dns.set(SERVICE_NAME, Zone { truncate: true, ..Zone::with_addresses(&all) });
    let (_discovery, mut inputs) = start_discovery(&dns, &[SERVICE_NAME], LONG_INTERVAL);
    let Input::DnsResolved(nodes) = next_input(&mut inputs).await else { panic!("a whole answer") };
    assert_eq!(nodes.len(), 60);
    assert!(dns.queries().iter().any(|query| query.tcp && query.kind == RecordType::A));
}

#[tokio::test]
async fn a_name_without_addresses_is_no_information() {
    assert_eq!(first_result(Zone::with_reply(DnsReply::NxDomain)).await, "DnsFailed");
    assert_eq!(first_result(Zone::with_addresses(&[])).await, "DnsFailed");
    assert_eq!(first_result(Zone::with_reply(DnsReply::ServFail)).await, "DnsFailed");
}

#[tokio::test]
async fn silence_is_reported_within_the_deadline() {
    let started = Instant::now();
    assert_eq!(first_result(Zone::with_reply(DnsReply::Drop)).await, "DnsFailed");
    assert!(started.elapsed() < Duration::from_millis(1500), "{:?}", started.elapsed());
}

/// As with glibc, also when it changes. Other names are still asked for.
#[tokio::test]
async fn the_file_of_hosts_counts_before_dns() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.9"]));
    let dir = temp_dir();
    let hosts = dir.join("hosts");
    std::fs::write(&hosts, "192.0.2.1 Peers.test\n192.0.2.2 a peers.test\n").expect("a file");
    let settings = DiscoverySettings {
        hosts_path: hosts.clone(),
        ..discovery_settings(&[dns.addr], &[SERVICE_NAME], LONG_INTERVAL)
    };
    let (inputs, mut outputs) = mpsc::channel(16);
    let discovery = hive_discovery::start(settings, inputs);
    assert_eq!(format_input(next_input(&mut outputs).await), "Dns 192.0.2.1:6390 192.0.2.2:6390");
    assert!(dns.queries().is_empty());
    std::fs::write(&hosts, "192.0.2.3 other\n").expect("a file");
    discovery.resolve_now();
    assert_eq!(format_input(next_input(&mut outputs).await), "Dns 10.0.0.9:6390");
}

/// A slow server is waited for while it is within the deadline, and its late truth is taken.
#[tokio::test]
async fn a_slow_answer_is_an_answer() {
    let zone = Zone { delay: Duration::from_millis(300), ..Zone::with_addresses(&["10.0.0.1"]) };
    assert_eq!(first_result(zone).await, "Dns 10.0.0.1:6390");
}

/// Nothing is remembered between two rounds: what DNS says is passed on as it is, also when it is
/// old, and our own address need not be in it.
#[tokio::test]
async fn every_round_tells_what_dns_says_now() {
    let dns = FakeDns::start().await;
    let (discovery, mut inputs) = start_discovery(&dns, &[SERVICE_NAME], LONG_INTERVAL);
    assert_eq!(format_input(next_input(&mut inputs).await), "DnsFailed");
    let steps = [
        (Zone::with_addresses(&["10.0.0.1"]), "Dns 10.0.0.1:6390"),
        (Zone::with_addresses(&["10.0.0.1", "10.0.0.2"]), "Dns 10.0.0.1:6390 10.0.0.2:6390"),
        (Zone::with_reply(DnsReply::ServFail), "DnsFailed"),
        (Zone::with_addresses(&["10.0.0.1"]), "Dns 10.0.0.1:6390"),
        (Zone::with_addresses(&["10.0.0.3"]), "Dns 10.0.0.3:6390"),
    ];
    for (zone, expected) in steps {
        dns.set(SERVICE_NAME, zone);
        discovery.resolve_now();
        assert_eq!(format_input(next_input(&mut inputs).await), expected);
    }
    let last = discovery.service_states();
    assert_eq!(last[0].resolved_name.as_deref(), Some(SERVICE_NAME));
    assert_eq!(last[0].outcome, Some(LookupOutcome::Complete));
    assert_eq!(last[0].addresses, ["10.0.0.3".parse::<IpAddr>().expect("an IP")]);
}

#[tokio::test]
async fn it_resolves_again_after_the_interval() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.1"]));
    let (_discovery, mut inputs) =
        start_discovery(&dns, &[SERVICE_NAME], Duration::from_millis(50));
    let started = Instant::now();
    for _ in 0..4 {
        assert_eq!(format_input(next_input(&mut inputs).await), "Dns 10.0.0.1:6390");
    }
    assert!(started.elapsed() >= Duration::from_millis(150), "{:?}", started.elapsed());
}

/// However often it is asked, rounds keep their distance and never overlap.
#[tokio::test]
async fn repeated_refreshes_do_not_flood_dns() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.1"]));
    let (discovery, mut inputs) = start_discovery(&dns, &[SERVICE_NAME], LONG_INTERVAL);
    next_input(&mut inputs).await;
    let started = Instant::now();
    for _ in 0..10 {
        (0..100).for_each(|_| discovery.resolve_now());
        next_input(&mut inputs).await;
    }
    assert!(started.elapsed() >= Duration::from_millis(9 * 20), "{:?}", started.elapsed());
    assert!(dns.queries().len() <= 24, "{} questions", dns.queries().len());
}

#[tokio::test]
async fn several_services_are_one_set_and_whole_only_together() {
    let dns = FakeDns::start().await;
    dns.set("a.test.", Zone::with_addresses(&["10.0.0.1", "10.0.0.2"]));
    dns.set("b.test.", Zone::with_addresses(&["10.0.0.2", "10.0.0.3"]));
    let (discovery, mut inputs) = start_discovery(&dns, &["a.test.", "b.test."], LONG_INTERVAL);
    let complete = "Dns 10.0.0.1:6390 10.0.0.2:6390 10.0.0.3:6390";
    assert_eq!(format_input(next_input(&mut inputs).await), complete);
    dns.set("b.test.", Zone::with_reply(DnsReply::ServFail));
    discovery.resolve_now();
    assert_eq!(
        format_input(next_input(&mut inputs).await),
        "DnsPartly 10.0.0.1:6390 10.0.0.2:6390"
    );
}

/// A name that DNS denies for a while exists not: fixed peers count alone then.
#[tokio::test]
async fn a_missing_name_is_an_answer_in_the_end() {
    let dns = FakeDns::start().await;
    let (_discovery, mut inputs) =
        start_discovery(&dns, &[SERVICE_NAME, "none.test."], Duration::from_millis(100));
    assert_eq!(format_input(next_input(&mut inputs).await), "DnsFailed");
    let started = Instant::now();
    while format_input(next_input(&mut inputs).await) != "Dns" {
        assert!(started.elapsed() < Duration::from_secs(10), "it stays a failure");
    }
    dns.set(SERVICE_NAME, Zone::with_reply(DnsReply::ServFail));
    let started = Instant::now();
    while format_input(next_input(&mut inputs).await) != "DnsFailed" {
        assert!(started.elapsed() < Duration::from_secs(10), "nobody knows whether it exists");
    }
}

#[tokio::test]
async fn a_short_name_is_expanded_once_and_kept() {
    let dns = FakeDns::start().await;
    let domains = ["shop.svc.test", "svc.test", "test"].map(str::to_owned).to_vec();
    let search = DnsSearch { domains, ndots: 5 };
    let settings =
        DiscoverySettings { search, ..discovery_settings(&[dns.addr], &["peers"], LONG_INTERVAL) };
    let (inputs, mut outputs) = mpsc::channel(16);
    let discovery = hive_discovery::start(settings, inputs);
    assert_eq!(format_input(next_input(&mut outputs).await), "DnsFailed");
    assert_eq!(discovery.service_states()[0].resolved_name, None);

    // A likelier name fails: nobody knows whether it exists, so no other is settled on.
    dns.set("peers.shop.svc.test.", Zone::with_reply(DnsReply::ServFail));
    dns.set("peers.test.", Zone::with_addresses(&["10.9.9.9"]));
    discovery.resolve_now();
    assert_eq!(format_input(next_input(&mut outputs).await), "DnsFailed");

    dns.set("peers.shop.svc.test.", Zone::with_addresses(&["10.0.0.1"]));
    discovery.resolve_now();
    assert_eq!(format_input(next_input(&mut outputs).await), "Dns 10.0.0.1:6390");
    assert_eq!(
        discovery.service_states()[0].resolved_name.as_deref(),
        Some("peers.shop.svc.test.")
    );

    // From now on only that name is asked for, also while it is gone.
    let before = dns.queries().len();
    dns.set("peers.shop.svc.test.", Zone::with_reply(DnsReply::NxDomain));
    discovery.resolve_now();
    assert_eq!(format_input(next_input(&mut outputs).await), "DnsFailed");
    assert!(dns.queries()[before..].iter().all(|query| query.name == "peers.shop.svc.test."));
}

#[tokio::test]
async fn a_single_lookup_reports_each_service() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["10.0.0.1"]));
    let settings = discovery_settings(&[dns.addr], &[SERVICE_NAME, "none.test."], LONG_INTERVAL);
    let states = resolve_once(&settings).await;
    assert_eq!(states[0].outcome, Some(LookupOutcome::Complete));
    assert_eq!(states[1].outcome, Some(LookupOutcome::Failed(DnsFailure::NoSuchName)));
}

/// Docker Swarm lists a container only after it has started.
#[tokio::test]
async fn a_node_waits_until_dns_lists_it() {
    let dns = FakeDns::start().await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["192.0.2.7"]));
    let settings = discovery_settings(&[dns.addr], &[SERVICE_NAME], Duration::from_millis(1));
    let early = resolve_until_listed(&settings, Duration::ZERO).await;
    assert_eq!(early, [IpAddr::from([192, 0, 2, 7])]);

    let query_count = dns.queries().len();
    let later = tokio::spawn(async move { resolve_until_listed(&settings, LONG_INTERVAL).await });
    wait::until_async("more queries", async || dns.queries().len() >= query_count + 4).await;
    dns.set(SERVICE_NAME, Zone::with_addresses(&["192.0.2.7", "127.0.0.5"]));
    let listed = timeout(Duration::from_secs(5), later).await.expect("in time").expect("no panic");
    assert!(listed.contains(&IpAddr::from([127, 0, 0, 5])), "{listed:?}");

    let without_services =
        resolve_until_listed(&discovery_settings(&[dns.addr], &[], LONG_INTERVAL), LONG_INTERVAL)
            .await;
    assert!(without_services.is_empty(), "there is no name to wait for");
}

#[tokio::test]
async fn without_services_nothing_is_ever_said() {
    let dns = FakeDns::start().await;
    let (discovery, mut inputs) = start_discovery(&dns, &[], Duration::from_millis(1));
    discovery.resolve_now();
    assert_eq!(inputs.recv().await, None, "the sender is gone at once");
    assert!(discovery.service_states().is_empty());
}
