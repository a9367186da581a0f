//! Hives of every size start, lock, grow, shrink and start again.

use std::time::{Duration, Instant};

use hive_test_support::client::Auth;
use hive_test_support::hive::{MAX_OUTAGE, TestHive, http_code};
use hive_test_support::keys::{
    assert_all_have_keys, assert_has_keys, get, missing_keys_at, put, put_with_retry, write_keys,
};
use hive_test_support::wait;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

/// Every proxy takes a write that every Redis then has, and probes say what is true.
#[track_caller]
pub fn assert_hive_works(hive: &mut TestHive) {
    let agreed = wait::until("the leader is beside the master", || {
        Some(hive.wait_until_stable()).filter(|now| now.leader == now.master)
    });
    let hosts = hive.running_hosts();
    for host in &hosts {
        put(hive, hive.write_addr(*host), &format!("through:{host}"), "yes").expect("write");
        assert_eq!(http_code(hive.ip(*host), "/livez"), 200);
        assert_eq!(http_code(hive.ip(*host), "/readyz"), 200);
        assert_eq!(http_code(hive.ip(*host), "/readyz/read"), 200);
    }
    let keys: Vec<String> = hosts.iter().map(|h| format!("through:{h}")).collect();
    assert_has_keys(hive, agreed.leader, &hosts, &keys);
    let roles: Vec<Option<String>> = hosts.iter().map(|h| hive.info_field(*h, "role")).collect();
    let masters = roles.iter().filter(|r| r.as_deref() == Some("master")).count();
    assert_eq!((masters, roles.len()), (1, hosts.len()), "{roles:?}");
}

/// From the start of three empty nodes to the first write: generous here, measured in `benches/`.
#[test]
fn three_nodes() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let before = Instant::now();
    (1..=3).for_each(|host| hive.start(host).expect("start"));
    put_with_retry(&hive, 1, "first", "write");
    let took = before.elapsed();
    assert!(took < Duration::from_secs(5), "the first write took {took:?}");
    assert_hive_works(&mut hive);
}

#[test]
fn with_acl_user() {
    let user = || Auth::User { name: "keeper".into(), password: "correct-horse".into() };
    let Some(mut hive) = TestHive::with_options(3, |o| o.auth = user()) else { return };
    assert_hive_works(&mut hive);
    assert_failover_works(&mut hive);
    assert_secret_not_leaked(&mut hive, "correct-horse");
}

#[track_caller]
pub fn assert_failover_works(hive: &mut TestHive) {
    let before = hive.wait_until_stable();
    let keys = write_keys(hive, before.leader, "kept", 20, 2);
    hive.kill(before.leader, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_all_have_keys(hive, after.leader, &keys);
    hive.restart(before.leader, NodePart::Both).expect("revive");
    hive.wait_until_stable();
}

#[track_caller]
pub fn assert_secret_not_leaked(hive: &mut TestHive, secret: &str) {
    for host in hive.running_hosts() {
        assert!(!hive.sidecar_log(host).contains(secret), "the log of {host} shows the password");
        let status = hive.status(host).expect("status").to_string();
        assert!(!status.contains(secret), "the status of {host} shows the password");
        for pid in hive.node(host).expect("node").pids() {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).expect("cmdline");
            assert!(!String::from_utf8_lossy(&line).contains(secret), "process {pid} shows it");
        }
    }
}

/// The pod of a node is replaced: another address, an empty Redis.
#[test]
fn a_node_returns_with_a_new_address() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    // First a follower, then the leader.
    let follower = hive.follower(before);
    for (gone, new) in [(follower, 14), (before.leader, 15)] {
        hive.remove(gone).expect("remove");
        hive.start(new).expect("start");
        let now = hive.wait_until_stable();
        assert_all_have_keys(&mut hive, new, &keys);
        assert_ne!(now.master, gone);
    }
    let hosts = hive.running_hosts();
    // Half a minute: whoever is only cut off for a moment stays known.
    wait::within("the old addresses are forgotten", Duration::from_secs(60), || {
        let known = |host: &u8| hive.status(*host).map(|s| s["peers"].to_string());
        let all: String = hosts.iter().map(known).collect::<Option<_>>()?;
        let old = |gone: u8| format!("\"{}:", hive.ip(gone));
        (!all.contains(&old(follower)) && !all.contains(&old(before.leader))).then_some(())
    });
}

/// All followers die and come back empty: the master serves throughout.
#[test]
fn all_followers_lost_then_back() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let writer = Writer::start(&hive, "alone", &[hive.write_addr(before.leader)]);
    let followers: Vec<u8> =
        hive.running_hosts().into_iter().filter(|h| *h != before.leader).collect();
    for host in &followers {
        hive.kill(*host, NodePart::Both).expect("kill");
    }
    writer.wait_for(300);
    assert!(hive.wait_until_stable().is_unchanged_from(before));
    for host in &followers {
        hive.restart(*host, NodePart::Both).expect("revive");
    }
    assert!(hive.wait_until_stable().is_unchanged_from(before));
    let written = writer.stop();
    written.assert_no_errors();
    assert_has_keys(&hive, before.leader, &[1, 2, 3], &keys);
    assert_has_keys(&hive, before.leader, &[1, 2, 3], &written.acked);
}

/// Everything dies at once, so the data are gone; the set starts again and serves.
#[test]
fn all_nodes_restart() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    write_keys(&hive, 1, "gone", 10, 2);
    for host in 1..=3 {
        hive.kill(host, NodePart::Both).expect("kill");
    }
    for host in 1..=3 {
        hive.restart(host, NodePart::Both).expect("revive");
    }
    assert_hive_works(&mut hive);
    assert_eq!(get(&hive, hive.write_addr(1), "gone:0").expect("get"), None);
}

/// Every hive dies and returns, every Redis lives: nothing is lost and nothing is copied again.
#[test]
fn all_sidecars_restart_and_every_redis_lives() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let full_syncs = hive.info_counter(before.master, "sync_full");
    for host in 1..=3 {
        hive.kill(host, NodePart::Sidecar).expect("kill");
    }
    for host in 1..=3 {
        hive.restart(host, NodePart::Sidecar).expect("revive");
    }
    let after = hive.wait_until_stable();
    assert_eq!(after.master, before.master, "a healthy Redis keeps its role");
    assert_eq!(hive.info_counter(after.master, "sync_full"), full_syncs);
    assert_has_keys(&hive, after.leader, &[1, 2, 3], &keys);
}

/// While there is a master, every hive takes writes: whatever happens to followers.
#[test]
fn every_node_serves_writes_while_a_master_exists() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let disturbed = hive.follower(before);
    let writers: Vec<Writer> = (1..=3)
        .map(|host| Writer::start(&hive, &format!("by{host}"), &[hive.write_addr(host)]))
        .collect();
    for _ in 0..3 {
        hive.kill(disturbed, NodePart::Redis).expect("kill");
        writers.iter().for_each(|w| w.wait_for(50));
        hive.restart(disturbed, NodePart::Redis).expect("revive");
        hive.assert_stable_as(before);
    }
    let mut keys = Vec::new();
    for writer in writers {
        let written = writer.stop();
        written.assert_no_errors();
        assert!(written.longest_outage < MAX_OUTAGE, "{:?}", written.longest_outage);
        keys.extend(written.acked);
    }
    assert_eq!(missing_keys_at(&hive, hive.write_addr(1), &keys), [""; 0]);
}
