//! DNS fails, answers only in part, or lists dead addresses. A hive that has a leader does not need
//! it.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::process::Command;
use std::time::{Duration, Instant};

use hive_local::nodes::{NodePart, PEER_PORT};
use hive_status::ReportedRole;
use hive_status::problem::Code;
use hive_test_support::dns::{DnsFault, SERVICE, ServiceDns};
use hive_test_support::files::temp_dir;
use hive_test_support::hive::http_code;
use hive_test_support::keys::{assert_all_have_keys, write_keys};
use hive_test_support::namespaces::{isolate, replace_system_file};
use hive_test_support::process::exe;
use hive_test_support::wait;
use hive_test_support::writer::Writer;
use serde_json::Value;

use crate::helpers::checks::{assert_failover_works, assert_warns_without_flooding};
use crate::helpers::hive::{
    Hive, LONG_TIMEOUT, QUORUM_FLAGS, SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG,
};
use crate::helpers::problems::{read_status, wait_for_first_problem, wait_for_problem};

/// DNS answers SERVFAIL for half a minute, and then nothing for half a minute. Nodes forget an
/// unlisted peer after 30 s and an old answer after 60 s, so a shorter fault would prove less.
/// Afterwards a failover needs no DNS either.
#[test]
#[ignore = "a part of `tests/run all`"]
fn dns_fails_for_a_minute_with_no_effect() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 100, 2);
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let writers = [1, 2, 3]
        .map(|host| Writer::start_slow(&hive, &format!("through{host}"), &[hive.write_addr(host)]));
    for fault in [DnsFault::ServFail, DnsFault::Drop] {
        hive.dns().set_fault(fault);
        let queries = hive.dns().query_count();
        wait::holds_for("the leader stays", Duration::from_secs(31), || {
            hive.still_agrees(&[1, 2, 3], before)
        });
        assert!(hive.dns().query_count() > queries, "no node has asked DNS");
    }
    hive.assert_stable_as(before);
    writers.into_iter().for_each(|writer| writer.stop().assert_no_errors());
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
    hive.kill(before.leader, NodePart::Both);
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_all_have_keys(&mut hive, after.leader, &keys);
}

/// Without DNS an empty node cannot know whether another node has data.
#[test]
fn empty_nodes_wait_for_dns() {
    let Some(mut hive) = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    hive.dns().set_fault(DnsFault::ServFail);
    (1..=3).for_each(|host| hive.start(host));
    wait_for_first_problem(&hive, 1, Code::WaitsForDns);
    wait::holds_for("no node leads", SHORT_PEER_TIMEOUT + Duration::from_secs(1), || {
        (1..=3).all(|host| read_status(&hive, host).role != ReportedRole::Leader)
    });
    hive.dns().set_fault(DnsFault::None);
    hive.wait_until_stable();
}

/// The sidecar keeps running, is not ready, and names the service.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_service_that_never_resolves_is_named() {
    let Some(hive) = Hive::with_nodes(0) else { return };
    // This is the second `--service`, and the first one has no address either.
    let mut sidecar = hive.start_lone_sidecar(1, &["--service=nowhere.example."]);
    assert_warns_without_flooding(&sidecar, "nowhere.example");
    assert_eq!(http_code(hive.ip(1), "/livez"), 200);
    assert_eq!(http_code(hive.ip(1), "/readyz"), 503);
    assert_eq!(sidecar.exit_status(), None);
}

/// `tests/integration/discovery.rs` checks that such a resolver does not delay a lookup.
#[test]
#[ignore = "a part of `tests/run all`"]
fn empty_nodes_elect_a_leader_behind_a_resolver_without_aaaa() {
    let [failing, silent] = [false, true].map(|silent| DnsFault::NoAaaa { silent });
    for fault in [DnsFault::AaaaNxDomain, failing, silent] {
        let Some(mut hive) = Hive::with_nodes(0) else { return };
        hive.dns().set_fault(fault);
        hive.start_nodes(3, &[]);
    }
}

/// A resolver with DNS64 invents an IPv6 address for every node. Three nodes must not count as six,
/// for which a quorum of two would be too small.
#[test]
#[ignore = "a part of `tests/run all`"]
fn ipv6_addresses_that_lead_nowhere_are_no_nodes() {
    // Empty nodes wait for `--bootstrap-timeout` if a listed address is silent.
    let flags = [&QUORUM_FLAGS[..], &["--bootstrap-timeout=3s"]].concat();
    let Some(mut hive) = Hive::with_flags(0, &flags) else { return };
    // Nothing is ever sent to a link-local address without a network interface.
    (1..=3).for_each(|host| hive.dns().list(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, host)));
    (1..=3).for_each(|host| hive.start(host));
    hive.wait_until_stable_for(LONG_TIMEOUT);
}

/// The address may belong to a node with data, whose network still rejects new pods.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_dead_address_delays_a_new_hive_by_the_bootstrap_timeout() {
    let flags = ["--peer-timeout=3s", "--bootstrap-timeout=5s"];
    let Some(mut hive) = Hive::with_flags(0, &flags) else { return };
    hive.dns().list(hive.ip(200));
    let started = Instant::now();
    hive.start_nodes(3, &[]);
    assert!(started.elapsed() >= Duration::from_secs(5));
}

/// A failover waits for no timeout, and the address is reported.
#[test]
#[ignore = "a part of `tests/run all`"]
fn dns_lists_a_dead_address() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let dead = hive.ip(200);
    hive.dns().list(dead);
    for host in 1..=3 {
        wait_for_problem(&hive, host, Code::NodeSilent, &format!("{dead}:{PEER_PORT}"));
    }
    assert_failover_works(&mut hive, "kept");
    let leader = hive.wait_until_stable().leader;
    wait_for_problem(&hive, leader, Code::NodeSilent, &format!("{dead}:{PEER_PORT}"));
}

/// `redis-hive check` reads a real `/etc/resolv.conf`, as people and other programs write it.
#[test]
#[ignore = "a part of `tests/run all`"]
fn an_invalid_line_of_resolv_conf_is_named_and_the_others_are_used() {
    const SERVER: &str = "nameserver 127.0.0.53";
    const SEARCH: &str = "search dev.svc.cluster.local";
    if !isolate() {
        return;
    }
    let dir = temp_dir();
    let file = dir.write("resolv.conf", "");
    replace_system_file("/etc/resolv.conf", &file);
    let addr = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 53), 53);
    let dns = ServiceDns::start_at(addr, SERVICE).expect("the port is free in the namespace");
    (1..=2).for_each(|host| dns.list(Ipv4Addr::new(127, 0, 0, host)));
    // Each text, and the number of the line that `check` must name.
    for (text, bad_line) in [
        (format!("{SERVER}\n{SEARCH}\n"), None),
        (format!("{SERVER}\nsearch a..b dev.svc.cluster.local\n"), Some(2)),
        (format!("nameserver ns.example\n{SERVER}\n{SEARCH}\n"), Some(1)),
        (format!("{SERVER}\n{SEARCH}\noptions ndots:many\n"), Some(3)),
        (format!("nameserver 127.0.0.54\n{SERVER}\n{SEARCH}"), None),
        (format!("{SERVER}\nsearch other.example\ndomain dev.svc.cluster.local.\n"), None),
        (format!("{SERVER}\n{SEARCH}\noptions use-vc no-aaaa trust-ad\nlookup file bind\n"), None),
        (format!("\u{feff}{SERVER} # here\r\n; a comment\r\n\t{SEARCH} \r\n"), None),
    ] {
        fs::write(&file, &text).expect("the file is writable");
        let mut check = Command::new(exe());
        check.args(["check", "--json", "--witness", "--quorum=2", "--service=redis-peers"]);
        check.args(["--advertise=127.0.0.1", "--bind=127.0.0.1"]);
        let output = check.output().expect("the program exists");
        let findings: Vec<Value> = serde_json::from_slice(&output.stdout).expect("a JSON list");
        let assert_finding = |id: &str, expected: &str| {
            let seen =
                findings.iter().filter(|it| it["id"] == id).filter_map(|it| it["seen"].as_str());
            assert!(seen.collect::<String>().contains(expected), "{text:?}: {findings:?}");
        };
        assert_finding("dns", "127.0.0.1, 127.0.0.2");
        if let Some(line) = bad_line {
            assert_finding("dns.skipped", &format!("line {line}:"));
        }
    }
}
