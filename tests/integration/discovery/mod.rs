//! Discovery against a DNS server inside the test: every way to answer, and to fail to.

use hive_test_support::dns;
mod resolvers;

use std::net::IpAddr;
use std::time::Duration;

use dns::{Dns, Reply, Zone};
use hickory_resolver::proto::rr::RecordType;
use hive_discovery::{
    Discovery, DiscoverySettings, Failure, Outcome, Search, resolve_once, resolve_until_listed,
};
use hive_election::Input;
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::{Instant, timeout};

const NAME: &str = "peers.test.";
const LONG: Duration = Duration::from_secs(3600);

fn settings(dns: &Dns, services: &[&str], interval: Duration) -> DiscoverySettings {
    DiscoverySettings {
        services: services.iter().map(|name| (*name).to_owned()).collect(),
        peer_port: 6390,
        nameservers: vec![dns.addr],
        hosts: "/nowhere".into(),
        own: None,
        ipv6: || true,
        search: Search::default(),
        interval,
    }
}

fn start(dns: &Dns, services: &[&str], interval: Duration) -> (Discovery, Receiver<Input>) {
    let (inputs, outputs) = mpsc::channel(16);
    let discovery = hive_discovery::start(settings(dns, services, interval), inputs);
    (discovery, outputs)
}

async fn next(inputs: &mut Receiver<Input>) -> Input {
    timeout(Duration::from_secs(5), inputs.recv()).await.expect("in time").expect("still running")
}

/// `Dns 10.0.0.1:6390 ...`, `DnsPartly ...` or `DnsFailed`.
fn show(input: Input) -> String {
    let (word, nodes) = match input {
        Input::Dns(nodes) => ("Dns", nodes),
        Input::DnsPartly(nodes) => ("DnsPartly", nodes),
        Input::DnsFailed => ("DnsFailed", Vec::new()),
        other => panic!("not of discovery: {other:?}"),
    };
    nodes.iter().fold(word.to_owned(), |text, node| format!("{text} {node}"))
}

/// The first round against one zone.
async fn first(zone: Zone) -> String {
    let dns = Dns::start().await;
    dns.set(NAME, zone);
    let (_discovery, mut inputs) = start(&dns, &[NAME], LONG);
    show(next(&mut inputs).await)
}

#[tokio::test]
async fn both_families_are_asked_and_listed() {
    let both = first(Zone::of(&["10.0.0.2", "10.0.0.1", "fd00::1"])).await;
    assert_eq!(both, "Dns 10.0.0.1:6390 10.0.0.2:6390 [fd00::1]:6390");
    assert_eq!(first(Zone::of(&["10.0.0.1"])).await, "Dns 10.0.0.1:6390");
    assert_eq!(first(Zone::of(&["fd00::1", "fd00::2"])).await, "Dns [fd00::1]:6390 [fd00::2]:6390");
}

#[tokio::test]
async fn sixty_addresses_come_over_tcp_after_truncation() {
    let dns = Dns::start().await;
    let all: Vec<String> = (1..=60).map(|n| format!("10.0.0.{n}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    dns.set(NAME, Zone { truncate: true, ..Zone::of(&all) });
    let (_discovery, mut inputs) = start(&dns, &[NAME], LONG);
    let Input::Dns(nodes) = next(&mut inputs).await else { panic!("a whole answer") };
    assert_eq!(nodes.len(), 60);
    assert!(dns.asked().iter().any(|asked| asked.tcp && asked.kind == RecordType::A));
}

#[tokio::test]
async fn a_name_without_addresses_is_no_information() {
    assert_eq!(first(Zone::both(Reply::NxDomain)).await, "DnsFailed");
    assert_eq!(first(Zone::of(&[])).await, "DnsFailed");
    assert_eq!(first(Zone::both(Reply::ServFail)).await, "DnsFailed");
}

#[tokio::test]
async fn silence_is_told_within_the_deadline() {
    let begun = Instant::now();
    assert_eq!(first(Zone::both(Reply::Drop)).await, "DnsFailed");
    assert!(begun.elapsed() < Duration::from_millis(1500), "{:?}", begun.elapsed());
}

/// As with glibc, also when it changes. Other names are still asked for.
#[tokio::test]
async fn the_file_of_hosts_counts_before_dns() {
    let dns = Dns::start().await;
    dns.set(NAME, Zone::of(&["10.0.0.9"]));
    let hosts = std::env::temp_dir().join(format!("redis-hive-hosts-{}", std::process::id()));
    std::fs::write(&hosts, "192.0.2.1 Peers.test\n192.0.2.2 a peers.test\n").expect("a file");
    let settings = DiscoverySettings { hosts: hosts.clone(), ..settings(&dns, &[NAME], LONG) };
    let (inputs, mut outputs) = mpsc::channel(16);
    let discovery = hive_discovery::start(settings, inputs);
    assert_eq!(show(next(&mut outputs).await), "Dns 192.0.2.1:6390 192.0.2.2:6390");
    assert!(dns.asked().is_empty());
    std::fs::write(&hosts, "192.0.2.3 other\n").expect("a file");
    discovery.resolve_now();
    assert_eq!(show(next(&mut outputs).await), "Dns 10.0.0.9:6390");
    let _ = std::fs::remove_file(&hosts);
}

/// A slow server is waited for while it is within the deadline, and its late truth is taken.
#[tokio::test]
async fn a_slow_answer_is_an_answer() {
    let zone = Zone { delay: Duration::from_millis(300), ..Zone::of(&["10.0.0.1"]) };
    assert_eq!(first(zone).await, "Dns 10.0.0.1:6390");
}

/// Nothing is remembered between two rounds: what DNS says is passed on as it is, also when it is
/// old, and our own address need not be in it.
#[tokio::test]
async fn every_round_tells_what_dns_says_now() {
    let dns = Dns::start().await;
    let (discovery, mut inputs) = start(&dns, &[NAME], LONG);
    assert_eq!(show(next(&mut inputs).await), "DnsFailed");
    let story = [
        (Zone::of(&["10.0.0.1"]), "Dns 10.0.0.1:6390"),
        (Zone::of(&["10.0.0.1", "10.0.0.2"]), "Dns 10.0.0.1:6390 10.0.0.2:6390"),
        (Zone::both(Reply::ServFail), "DnsFailed"),
        (Zone::of(&["10.0.0.1"]), "Dns 10.0.0.1:6390"),
        (Zone::of(&["10.0.0.3"]), "Dns 10.0.0.3:6390"),
    ];
    for (zone, expected) in story {
        dns.set(NAME, zone);
        discovery.resolve_now();
        assert_eq!(show(next(&mut inputs).await), expected);
    }
    let last = discovery.last();
    assert_eq!(last[0].name.as_deref(), Some(NAME));
    assert_eq!(last[0].outcome, Some(Outcome::Complete));
    assert_eq!(last[0].addresses, ["10.0.0.3".parse::<IpAddr>().expect("an IP")]);
}

#[tokio::test]
async fn it_resolves_again_after_the_interval() {
    let dns = Dns::start().await;
    dns.set(NAME, Zone::of(&["10.0.0.1"]));
    let (_discovery, mut inputs) = start(&dns, &[NAME], Duration::from_millis(50));
    let begun = Instant::now();
    for _ in 0..4 {
        assert_eq!(show(next(&mut inputs).await), "Dns 10.0.0.1:6390");
    }
    assert!(begun.elapsed() >= Duration::from_millis(150), "{:?}", begun.elapsed());
}

/// However often it is asked, rounds keep their distance and never overlap.
#[tokio::test]
async fn impatience_does_not_flood_dns() {
    let dns = Dns::start().await;
    dns.set(NAME, Zone::of(&["10.0.0.1"]));
    let (discovery, mut inputs) = start(&dns, &[NAME], LONG);
    next(&mut inputs).await;
    let begun = Instant::now();
    for _ in 0..10 {
        (0..100).for_each(|_| discovery.resolve_now());
        next(&mut inputs).await;
    }
    assert!(begun.elapsed() >= Duration::from_millis(9 * 20), "{:?}", begun.elapsed());
    assert!(dns.asked().len() <= 24, "{} questions", dns.asked().len());
}

#[tokio::test]
async fn several_services_are_one_set_and_whole_only_together() {
    let dns = Dns::start().await;
    dns.set("a.test.", Zone::of(&["10.0.0.1", "10.0.0.2"]));
    dns.set("b.test.", Zone::of(&["10.0.0.2", "10.0.0.3"]));
    let (discovery, mut inputs) = start(&dns, &["a.test.", "b.test."], LONG);
    let whole = "Dns 10.0.0.1:6390 10.0.0.2:6390 10.0.0.3:6390";
    assert_eq!(show(next(&mut inputs).await), whole);
    dns.set("b.test.", Zone::both(Reply::ServFail));
    discovery.resolve_now();
    assert_eq!(show(next(&mut inputs).await), "DnsPartly 10.0.0.1:6390 10.0.0.2:6390");
}

/// A name that DNS denies for a while exists not: fixed peers count alone then.
#[tokio::test]
async fn a_missing_name_is_an_answer_in_the_end() {
    let dns = Dns::start().await;
    let (_discovery, mut inputs) = start(&dns, &[NAME, "none.test."], Duration::from_millis(100));
    assert_eq!(show(next(&mut inputs).await), "DnsFailed");
    let begun = Instant::now();
    while show(next(&mut inputs).await) != "Dns" {
        assert!(begun.elapsed() < Duration::from_secs(10), "it stays a failure");
    }
    dns.set(NAME, Zone::both(Reply::ServFail));
    let begun = Instant::now();
    while show(next(&mut inputs).await) != "DnsFailed" {
        assert!(begun.elapsed() < Duration::from_secs(10), "nobody knows whether it exists");
    }
}

#[tokio::test]
async fn a_short_name_is_expanded_once_and_kept() {
    let dns = Dns::start().await;
    let domains = ["shop.svc.test", "svc.test", "test"].map(str::to_owned).to_vec();
    let search = Search { domains, ndots: 5 };
    let settings = DiscoverySettings { search, ..settings(&dns, &["peers"], LONG) };
    let (inputs, mut outputs) = mpsc::channel(16);
    let discovery = hive_discovery::start(settings, inputs);
    assert_eq!(show(next(&mut outputs).await), "DnsFailed");
    assert_eq!(discovery.last()[0].name, None);

    // A likelier name fails: nobody knows whether it exists, so no other is settled on.
    dns.set("peers.shop.svc.test.", Zone::both(Reply::ServFail));
    dns.set("peers.test.", Zone::of(&["10.9.9.9"]));
    discovery.resolve_now();
    assert_eq!(show(next(&mut outputs).await), "DnsFailed");

    dns.set("peers.shop.svc.test.", Zone::of(&["10.0.0.1"]));
    discovery.resolve_now();
    assert_eq!(show(next(&mut outputs).await), "Dns 10.0.0.1:6390");
    assert_eq!(discovery.last()[0].name.as_deref(), Some("peers.shop.svc.test."));

    // From now on only that name is asked for, also while it is gone.
    let before = dns.asked().len();
    dns.set("peers.shop.svc.test.", Zone::both(Reply::NxDomain));
    discovery.resolve_now();
    assert_eq!(show(next(&mut outputs).await), "DnsFailed");
    assert!(dns.asked()[before..].iter().all(|asked| asked.name == "peers.shop.svc.test."));
}

#[tokio::test]
async fn a_single_look_tells_each_service() {
    let dns = Dns::start().await;
    dns.set(NAME, Zone::of(&["10.0.0.1"]));
    let settings = settings(&dns, &[NAME, "none.test."], LONG);
    let states = resolve_once(&settings).await;
    assert_eq!(states[0].outcome, Some(Outcome::Complete));
    assert_eq!(states[1].outcome, Some(Outcome::Failed(Failure::NoSuchName)));
}

/// Docker Swarm lists a container only after it has started.
#[tokio::test]
async fn a_node_waits_until_dns_lists_it() {
    let dns = Dns::start().await;
    dns.set(NAME, Zone::of(&["192.0.2.7"]));
    let settings = settings(&dns, &[NAME], Duration::from_millis(1));
    let early = resolve_until_listed(&settings, Duration::ZERO).await;
    assert_eq!(early, [IpAddr::from([192, 0, 2, 7])]);

    let asked = dns.asked().len();
    let later = tokio::spawn(async move { resolve_until_listed(&settings, LONG).await });
    while dns.asked().len() < asked + 4 {
        tokio::task::yield_now().await;
    }
    dns.set(NAME, Zone::of(&["192.0.2.7", "127.0.0.5"]));
    let listed = timeout(Duration::from_secs(5), later).await.expect("in time").expect("no panic");
    assert!(listed.contains(&IpAddr::from([127, 0, 0, 5])), "{listed:?}");

    let nobody = resolve_until_listed(&self::settings(&dns, &[], LONG), LONG).await;
    assert!(nobody.is_empty(), "there is no name to wait for");
}

#[tokio::test]
async fn without_services_nothing_is_ever_said() {
    let dns = Dns::start().await;
    let (discovery, mut inputs) = start(&dns, &[], Duration::from_millis(1));
    discovery.resolve_now();
    assert_eq!(inputs.recv().await, None, "the sender is gone at once");
    assert!(discovery.last().is_empty());
}
