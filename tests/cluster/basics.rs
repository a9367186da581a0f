//! Hives of every size start, lock, grow, shrink and start again.

use std::time::{Duration, Instant};

use hive_test_support::clients::{
    Auth, Writer, assert_kept, assert_kept_everywhere, fill, get, missing, put, put_soon,
};
use hive_test_support::harness::{Hive, PAUSE, SOON, http_code, wait_until};
use redis_hive::cli::dev::nodes::Part;

/// Every proxy takes a write that every Redis then has, and probes say what is true.
#[track_caller]
pub fn works(hive: &mut Hive) {
    let agreed = wait_until("the leader is beside the master", SOON, || {
        Some(hive.settle()).filter(|now| now.leader == now.master)
    });
    let hosts = hive.up();
    for host in &hosts {
        put(hive, hive.proxy(*host), &format!("through:{host}"), "yes").expect("write");
        assert_eq!(http_code(hive.ip(*host), "/livez"), 200);
        assert_eq!(http_code(hive.ip(*host), "/readyz"), 200);
        assert_eq!(http_code(hive.ip(*host), "/readyz/read"), 200);
    }
    let keys: Vec<String> = hosts.iter().map(|h| format!("through:{h}")).collect();
    assert_kept(hive, agreed.leader, &hosts, &keys);
    let roles: Vec<Option<String>> = hosts.iter().map(|h| hive.info(*h, "role")).collect();
    let masters = roles.iter().filter(|r| r.as_deref() == Some("master")).count();
    assert_eq!((masters, roles.len()), (1, hosts.len()), "{roles:?}");
}

/// From the start of three empty nodes to the first write: generous here, measured in `benches/`.
#[test]
fn three_nodes() {
    let Some(mut hive) = Hive::empty(|_| {}) else { return };
    let before = Instant::now();
    (1..=3).for_each(|host| hive.start(host).expect("start"));
    put_soon(&hive, 1, "first", "write");
    let took = before.elapsed();
    assert!(took < Duration::from_secs(5), "the first write took {took:?}");
    works(&mut hive);
}

#[test]
fn with_acl_user() {
    let user = || Auth::User { name: "keeper".into(), password: "correct-horse".into() };
    let Some(mut hive) = Hive::with(3, |o| o.auth = user()) else { return };
    works(&mut hive);
    failover_works(&mut hive);
    assert_secret_kept(&mut hive, "correct-horse");
}

#[track_caller]
pub fn failover_works(hive: &mut Hive) {
    let before = hive.settle();
    let keys = fill(hive, before.leader, "kept", 20, 2);
    hive.kill(before.leader, Part::Both).expect("kill");
    let after = hive.settle();
    assert_ne!(after.master, before.master);
    assert_kept_everywhere(hive, after.leader, &keys);
    hive.revive(before.leader, Part::Both).expect("revive");
    hive.settle();
}

#[track_caller]
pub fn assert_secret_kept(hive: &mut Hive, secret: &str) {
    for host in hive.up() {
        assert!(!hive.hive_log(host).contains(secret), "the log of {host} shows the password");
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
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let keys = fill(&hive, 1, "kept", 500, 2);
    // First a follower, then the leader.
    let follower = hive.follower(before);
    for (gone, new) in [(follower, 14), (before.leader, 15)] {
        hive.remove(gone).expect("remove");
        hive.start(new).expect("start");
        let now = hive.settle();
        assert_kept_everywhere(&mut hive, new, &keys);
        assert_ne!(now.master, gone);
    }
    let hosts = hive.up();
    // Half a minute: whoever is only cut off for a moment stays known.
    wait_until("the old addresses are forgotten", Duration::from_secs(60), || {
        let known = |host: &u8| hive.status(*host).map(|s| s["peers"].to_string());
        let all: String = hosts.iter().map(known).collect::<Option<_>>()?;
        let old = |gone: u8| format!("\"{}:", hive.ip(gone));
        (!all.contains(&old(follower)) && !all.contains(&old(before.leader))).then_some(())
    });
}

/// All followers die and come back empty: the master serves throughout.
#[test]
fn all_followers_lost_then_back() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let keys = fill(&hive, 1, "kept", 500, 2);
    let writer = Writer::start(&hive, "alone", &[hive.proxy(before.leader)]);
    let followers: Vec<u8> = hive.up().into_iter().filter(|h| *h != before.leader).collect();
    for host in &followers {
        hive.kill(*host, Part::Both).expect("kill");
    }
    writer.wait_for(300);
    assert!(hive.settle().stays(before));
    for host in &followers {
        hive.revive(*host, Part::Both).expect("revive");
    }
    assert!(hive.settle().stays(before));
    let written = writer.stop();
    assert_eq!(written.errors, 0, "{:?}", written.first_error);
    assert_kept(&hive, before.leader, &[1, 2, 3], &keys);
    assert_kept(&hive, before.leader, &[1, 2, 3], &written.acked);
}

/// Everything dies at once, so the data are gone; the set starts again and serves.
#[test]
fn the_whole_set_restarts() {
    let Some(mut hive) = Hive::of(3) else { return };
    fill(&hive, 1, "gone", 10, 2);
    for host in 1..=3 {
        hive.kill(host, Part::Both).expect("kill");
    }
    for host in 1..=3 {
        hive.revive(host, Part::Both).expect("revive");
    }
    works(&mut hive);
    assert_eq!(get(&hive, hive.proxy(1), "gone:0").expect("get"), None);
}

/// Every hive dies and returns, every Redis lives: nothing is lost and nothing is copied again.
#[test]
fn all_hives_restart_and_every_redis_lives() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let keys = fill(&hive, 1, "kept", 500, 2);
    let full = hive.counter(before.master, "sync_full");
    for host in 1..=3 {
        hive.kill(host, Part::Hive).expect("kill");
    }
    for host in 1..=3 {
        hive.revive(host, Part::Hive).expect("revive");
    }
    let after = hive.settle();
    assert_eq!(after.master, before.master, "a healthy Redis keeps its role");
    assert_eq!(hive.counter(after.master, "sync_full"), full);
    assert_kept(&hive, after.leader, &[1, 2, 3], &keys);
}

/// While there is a master, every hive takes writes: whatever happens to followers.
#[test]
fn every_hive_serves_writes_while_a_master_exists() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let disturbed = hive.follower(before);
    let writers: Vec<Writer> = (1..=3)
        .map(|host| Writer::start(&hive, &format!("by{host}"), &[hive.proxy(host)]))
        .collect();
    for _ in 0..3 {
        hive.kill(disturbed, Part::Redis).expect("kill");
        writers.iter().for_each(|w| w.wait_for(50));
        hive.revive(disturbed, Part::Redis).expect("revive");
        hive.settle_as(before);
    }
    let mut keys = Vec::new();
    for writer in writers {
        let written = writer.stop();
        assert_eq!(written.errors, 0, "{:?}", written.first_error);
        assert!(written.outage < PAUSE, "{:?}", written.outage);
        keys.extend(written.acked);
    }
    assert_eq!(missing(&hive, hive.proxy(1), &keys), [""; 0]);
}
