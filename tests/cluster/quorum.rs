//! `--quorum 2`: without enough hives nobody writes; and a witness that makes enough of two.

use std::time::{Duration, Instant};

use hive_test_support::hive::{QUORUM_TIMEOUT, TestHive};
use hive_test_support::keys::{assert_has_keys, put, put_with_retry};
use hive_test_support::wait;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::{run_cli, switch_over};

/// The lease is 0.6 s; whatever was on its way had its time too.
const LEASE_EXPIRY: Duration = Duration::from_secs(2);

fn hive_with_quorum_two(hosts: u8) -> Option<TestHive> {
    TestHive::with_options(hosts, |o| o.sidecar_args = ["--quorum", "2"].map(String::from).into())
}

/// No write is acknowledged any more, after a time for the lease to end.
#[track_caller]
fn assert_writes_stop(description: &str, writer: &Writer) {
    let lost = Instant::now();
    let mut last = (writer.acked(), Duration::ZERO);
    wait::holds_for("time passes", LEASE_EXPIRY, || {
        let now = writer.acked();
        if now != last.0 {
            last = (now, lost.elapsed());
        }
        true
    });
    println!("{description}: the last write {:?} after the loss", last.1);
    let acked = writer.acked();
    wait::holds_for("no write is acknowledged", Duration::from_secs(2), || writer.acked() == acked);
}

#[test]
fn a_leader_without_its_quorum_takes_no_writes() {
    let Some(mut hive) = hive_with_quorum_two(3) else { return };
    for frozen in [true, false] {
        let before = hive.wait_until_stable_for(QUORUM_TIMEOUT);
        let lease = hive.status(before.leader).expect("status")["lease_ms"].as_u64();
        assert!(lease.is_some_and(|remaining| remaining <= 600), "{lease:?} ms");
        let status = run_cli(&hive, before.leader, &["status", "--all"]);
        assert!(status.text.contains("quorum  2, lease"), "{status:?}");
        let followers: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
        let name = if frozen { "frozen" } else { "killed" };
        let writer = Writer::start(&hive, name, &[hive.write_addr(before.leader)]);
        writer.wait_for(20);
        for host in &followers {
            match frozen {
                true => hive.freeze(*host, NodePart::Both).expect("freeze"),
                false => hive.kill(*host, NodePart::Both).expect("kill"),
            }
        }
        assert_writes_stop(name, &writer);
        assert_ne!(hive.status_text(before.leader, "/role"), "leader");
        for host in &followers {
            hive.thaw(*host, NodePart::Both).expect("thaw");
            hive.restart(*host, NodePart::Both).expect("revive");
        }
        let after = hive.wait_until_stable_for(QUORUM_TIMEOUT);
        writer.wait_for(20);
        let written = writer.stop();
        assert_has_keys(&hive, after.leader, &[1, 2, 3], &written.acked);
    }
}

/// Two data nodes and a witness go on after the loss of any one, and not after that of two.
#[test]
fn two_and_a_witness() {
    let Some(mut hive) = hive_with_quorum_two(0) else { return };
    hive.start(1).expect("start");
    hive.start(2).expect("start");
    hive.start_with(3, &["--witness"], &[]).expect("start");
    hive.kill(3, NodePart::Redis).expect("a witness has none");
    let before = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert_eq!(hive.status_text(3, "/role"), "witness");
    let status = run_cli(&hive, 3, &["status", "--all"]);
    assert!(status.text.contains("none: a witness"), "{status:?}");
    put(&hive, hive.write_addr(3), "by the witness", "yes").expect("a witness has a proxy");
    let mut keys = vec!["by the witness".to_owned()];
    for lost in [before.leader, 3, 3 - before.leader] {
        let survivor = if lost == 1 { 2 } else { 1 };
        let leads = hive.wait_until_stable_for(QUORUM_TIMEOUT).leader == lost;
        // Replication is asynchronous, and Redis feeds a fresh replica only after up to a second.
        let both = || {
            let offset = |host| hive.info_field(host, "master_repl_offset");
            (offset(1)? == offset(2)?).then_some(())
        };
        wait::within("both have every write", QUORUM_TIMEOUT, both);
        hive.kill(lost, NodePart::Both).expect("kill");
        let since = Instant::now();
        let key = format!("without {lost}");
        put_with_retry(&hive, survivor, &key, "yes");
        let role = if leads { "the leader" } else { "another" };
        println!("without {role}: a write after {:?}", since.elapsed());
        keys.push(key);
        hive.wait_until_stable_for(QUORUM_TIMEOUT);
        let part = if lost == 3 { NodePart::Sidecar } else { NodePart::Both };
        hive.restart(lost, part).expect("revive");
    }
    let now = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert_has_keys(&hive, 3, &[1, 2], &keys);
    let writer = Writer::start(&hive, "alone", &[hive.write_addr(now.leader)]);
    hive.kill(3, NodePart::Sidecar).expect("kill");
    hive.kill(3 - now.leader, NodePart::Both).expect("kill");
    assert_writes_stop("alone", &writer);
    hive.restart(3, NodePart::Sidecar).expect("revive");
    writer.wait_for(20);
    keys.extend(writer.stop().acked);
    hive.restart(3 - now.leader, NodePart::Both).expect("revive");
    let now = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert_has_keys(&hive, now.leader, &[1, 2], &keys);
}

/// `--min-replicas-to-write`: set on the master's Redis while enough follow, lowered to what does.
#[test]
fn min_replicas_follow_those_who_follow() {
    let Some(mut hive) = TestHive::with_options(2, |o| {
        o.sidecar_args = ["--min-replicas-to-write", "1"].map(String::from).into();
    }) else {
        return;
    };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    wait_for_min_replicas(&hive, before.master, "1");
    hive.kill(follower, NodePart::Both).expect("kill");
    wait_for_min_replicas(&hive, before.master, "0");
    put_with_retry(&hive, before.leader, "alone", "yes");
    hive.restart(follower, NodePart::Both).expect("revive");
    wait_for_min_replicas(&hive, before.master, "1");
    assert!(hive.wait_until_stable().is_unchanged_from(before));
    assert_has_keys(&hive, follower, &[1, 2], &["alone".to_owned()]);
}

/// The master counts a replica that has slept only when that replica has acknowledged data again.
#[test]
fn no_write_is_refused_when_the_only_replica_wakes() {
    let Some(mut hive) = TestHive::with_options(2, |o| {
        o.sidecar_args = ["--min-replicas-to-write", "1"].map(String::from).into();
        o.redis_args = ["--min-replicas-max-lag", "3"].map(String::from).into();
    }) else {
        return;
    };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    wait_for_min_replicas(&hive, before.master, "1");
    hive.freeze(follower, NodePart::Both).expect("freeze");
    wait_for_min_replicas(&hive, before.master, "0");
    wait::within("the master does not count the replica", QUORUM_TIMEOUT, || {
        let lag: u32 = hive
            .info_field(before.master, "slave0")?
            .split("lag=")
            .nth(1)?
            .split(',')
            .next()?
            .parse()
            .ok()?;
        (lag > 3).then_some(())
    });
    let writer = Writer::start(&hive, "w", &[hive.write_addr(before.leader)]);
    hive.thaw(follower, NodePart::Both).expect("thaw");
    wait_for_min_replicas(&hive, before.master, "1");
    writer.wait_for(100);
    assert_eq!(writer.stop().errors_by_kind().get("NOREPLICAS"), None, "writes were refused");
}

/// A new master refuses writes until a replica is connected. Clients wait for that instead.
#[test]
fn a_new_master_refuses_no_write() {
    let Some(mut hive) = TestHive::with_options(3, |o| {
        o.sidecar_args = ["--quorum", "2", "--min-replicas-to-write", "1"].map(String::from).into();
    }) else {
        return;
    };
    let start = |host: u8| {
        let others = [host, host % 3 + 1, (host + 1) % 3 + 1].map(|host| hive.write_addr(host));
        Writer::start(&hive, &format!("by{host}"), &others)
    };
    let writers = [1, 2, 3].map(start);
    for round in 0..7 {
        let before = hive.wait_until_stable_for(QUORUM_TIMEOUT);
        if round < 5 {
            switch_over(&mut hive, before);
        } else {
            hive.kill(before.leader, NodePart::Both).expect("kill");
            writers.iter().for_each(|writer| writer.wait_for(100));
            hive.restart(before.leader, NodePart::Both).expect("revive");
        }
    }
    for writer in writers {
        writer.wait_for(100);
        let written = writer.stop();
        println!("{} errors, longest pause {:?}", written.errors.len(), written.longest_outage);
        assert_eq!(written.errors_by_kind().get("NOREPLICAS"), None, "writes were refused");
    }
}

#[track_caller]
fn wait_for_min_replicas(hive: &TestHive, host: u8, minimum: &str) {
    wait::within(&format!("a write needs {minimum} replicas"), QUORUM_TIMEOUT, || {
        let mut connection = hive.connect(hive.redis_addr(host)).ok()?;
        let get = redis::cmd("CONFIG").arg("GET").arg("min-replicas-to-write").to_owned();
        let pair: Vec<String> = get.query(&mut connection).ok()?;
        (pair.last().map(String::as_str) == Some(minimum)).then_some(())
    });
}
