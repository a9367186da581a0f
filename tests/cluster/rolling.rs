//! Pods are replaced by empty ones, and the holder of the only copy is told to stop.

use std::time::{Duration, Instant};

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_has_keys, put, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};
use redis_hive::cli::dev::nodes::NodePart;

use super::basics::assert_hive_works;

/// A stopping hive without clients to wait for ends within the drain timeout of these tests.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

fn hive_with_short_drain(
    sidecar_args: &[&str],
    redis_args: &[&str],
    nodes: u8,
) -> Option<TestHive> {
    TestHive::with_options(nodes, |o| {
        o.sidecar_args = ["--drain-timeout", "1s"].map(String::from).into();
        o.sidecar_args.extend(sidecar_args.iter().map(|a| (*a).to_owned()));
        o.redis_args = redis_args.iter().map(|a| (*a).to_owned()).collect();
    })
}

/// The hive first and then Redis, as in a pod; then the pod is gone.
#[track_caller]
fn delete_pod(hive: &mut TestHive, host: u8) {
    assert!(hive.stop(host, NodePart::Both, EXIT_TIMEOUT).expect("stop"), "{host} stays");
    hive.remove(host).expect("remove");
}

#[track_caller]
fn send_sigterm(hive: &mut TestHive, host: u8) {
    hive.stop(host, NodePart::Sidecar, Duration::ZERO).expect("stop");
}

#[track_caller]
fn wait_until_in_sync(hive: &TestHive, host: u8) {
    wait::until(&format!("{host} holds a current copy"), || hive.is_in_sync(host));
}

/// Waits until the hive of a lonely master has heard of the last write.
#[track_caller]
fn wait_until_offset_seen(hive: &TestHive, host: u8) {
    wait::until("the hive knows what its Redis holds", || {
        let offset: u64 = hive.info_field(host, "master_repl_offset")?.parse().ok()?;
        (hive.status(host)?["redis"]["offset"] == offset).then_some(())
    });
}

/// One after another, each new one empty and at a new address, under writers.
#[test]
fn every_pod_is_replaced() {
    let Some(mut hive) = hive_with_short_drain(&[], &[], 3) else { return };
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3, 14, 15, 16], 6);
    for (old, new) in [(1, 14), (2, 15), (3, 16)] {
        hive.start(new).expect("start");
        wait_until_in_sync(&hive, new);
        delete_pod(&mut hive, old);
        writers.wait_for(20);
    }
    let after = hive.wait_until_stable();
    let (acked, errors, pauses) = writers.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    assert_has_keys(&hive, after.leader, &[14, 15, 16], &keys);
    assert_has_keys(&hive, after.leader, &[14, 15, 16], &acked);
}

/// The first sync of the only new one takes longer than the drain timeout: the followers end, and
/// the leader stays until that copy is current.
#[test]
fn the_last_copy_waits_for_a_slow_first_sync() {
    let Some(mut hive) = hive_with_short_drain(&[], &SLOW_SYNC_ARGS, 3) else { return };
    let keys = write_keys(&hive, 1, "kept", 2_500, 2);
    let before = hive.wait_until_stable();
    let writers = WriterGroup::start(&hive, "meanwhile", &[before.leader, 14], 1);
    hive.start(14).expect("start");
    (1..=3).filter(|h| *h != before.leader).for_each(|host| delete_pod(&mut hive, host));
    send_sigterm(&mut hive, before.leader);
    wait::until("it says why it stays", || {
        hive.status_text(before.leader, "/change").contains("keeps running")
    });
    assert_exits_after_sync(&mut hive, &[before.leader]);
    assert_eq!(hive.wait_until_stable().master, 14);
    writers.wait_for(20);
    let (acked, errors, pauses) = writers.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    assert_has_keys(&hive, 14, &[14], &keys);
    assert_has_keys(&hive, 14, &[14], &acked);
}

/// All are told to stop in the same moment, while the only new one has no copy yet: one of them
/// goes on as leader until it has one.
#[test]
fn all_are_told_to_stop_at_once() {
    let Some(mut hive) = hive_with_short_drain(&[], &SLOW_SYNC_ARGS, 3) else { return };
    let keys = write_keys(&hive, 1, "kept", 2_500, 2);
    hive.start(14).expect("start");
    (1..=3).for_each(|host| send_sigterm(&mut hive, host));
    let mut written = Vec::new();
    assert_exits_after_sync_with(&mut hive, &[1, 2, 3], |hive| {
        let key = format!("meanwhile:{}", written.len());
        let through =
            (1..=3).chain([14]).find(|h| put(hive, hive.write_addr(*h), &key, "1").is_ok());
        written.extend(through.map(|_| key));
    });
    assert_eq!(hive.wait_until_stable().master, 14);
    println!("{} writes", written.len());
    assert_has_keys(&hive, 14, &[14], &keys);
    assert_has_keys(&hive, 14, &[14], &written);
}

/// A first sync of some seconds: a millisecond a key.
const SLOW_SYNC_ARGS: [&str; 2] = ["--rdb-key-save-delay", "1000"];

#[track_caller]
fn assert_exits_after_sync(hive: &mut TestHive, old: &[u8]) {
    assert_exits_after_sync_with(hive, old, |_| ());
}

/// The old ones end, the last of them not before node 14 holds a current copy.
#[track_caller]
fn assert_exits_after_sync_with(
    hive: &mut TestHive,
    old: &[u8],
    mut extra_check: impl FnMut(&TestHive),
) {
    let signalled_at = Instant::now();
    wait::until("the old ones end", || {
        extra_check(hive);
        let current = hive.is_in_sync(14);
        let ended =
            old.iter().all(|host| !hive.node(*host).is_ok_and(|n| n.is_running(NodePart::Sidecar)));
        assert!(!ended || current || hive.is_in_sync(14), "the last copy left");
        ended
    });
    println!("stayed for {:?}", signalled_at.elapsed());
    old.iter().for_each(|host| delete_pod(hive, *host));
}

/// A slow copy comes on, so `--last-copy-timeout` does not end it.
#[test]
fn the_last_copy_waits_while_it_is_being_copied() {
    // Two milliseconds a key, and values that do not wait in buffers.
    let slow = ["--rdb-key-save-delay", "2000", "--rdbcompression", "no"];
    let Some(mut hive) = hive_with_short_drain(&["--last-copy-timeout", "2s"], &slow, 1) else {
        return;
    };
    let keys: Vec<String> = (0..2_000).map(|n| format!("kept:{n}")).collect();
    let mut pipe = redis::pipe();
    for key in &keys {
        pipe.cmd("SET").arg(key).arg("x".repeat(1_000)).ignore();
    }
    pipe.exec(&mut hive.connect(hive.write_addr(1)).expect("connect")).expect("fill");
    hive.start(14).expect("start");
    wait::until("the copy begins", || {
        (hive.info_field(14, "master_sync_in_progress")? == "1").then_some(())
    });
    let signalled_at = Instant::now();
    assert!(hive.stop(1, NodePart::Both, Duration::from_secs(40)).expect("stop"), "it stays");
    println!("stayed for {:?}", signalled_at.elapsed());
    assert_eq!(hive.wait_until_stable().master, 14);
    assert_has_keys(&hive, 14, &[14], &keys);
}

/// Nobody comes to copy it: after `--last-copy-timeout` it ends all the same, and says so.
#[test]
fn the_last_copy_ends_when_nobody_copies_it() {
    let Some(mut hive) = hive_with_short_drain(&["--last-copy-timeout", "1s"], &[], 1) else {
        return;
    };
    write_keys(&hive, 1, "lost", 10, 0);
    wait_until_offset_seen(&hive, 1);
    let signalled_at = Instant::now();
    assert!(hive.stop(1, NodePart::Sidecar, EXIT_TIMEOUT).expect("stop"), "it stays");
    assert!(signalled_at.elapsed() >= Duration::from_secs(1), "it ended at once");
    let log = hive.sidecar_log(1);
    assert!(log.contains("stopping without a successor"), "it does not say what is lost");
}

/// The last copy stays by default; a second SIGTERM ends it at once.
#[test]
fn a_second_sigterm_ends_the_last_copy() {
    let Some(mut hive) = hive_with_short_drain(&[], &[], 1) else { return };
    write_keys(&hive, 1, "lost", 10, 0);
    wait_until_offset_seen(&hive, 1);
    send_sigterm(&mut hive, 1);
    wait::holds_for("the last copy stays", Duration::from_secs(3), || {
        hive.node(1).is_ok_and(|node| node.is_running(NodePart::Sidecar))
    });
    assert!(hive.status_text(1, "/change").contains("keeps running"));
    let signalled_at = Instant::now();
    assert!(hive.stop(1, NodePart::Sidecar, EXIT_TIMEOUT).expect("stop"), "it stays");
    assert!(
        signalled_at.elapsed() < Duration::from_secs(2),
        "it took {:?}",
        signalled_at.elapsed()
    );
}

/// From one node to five and back to one, on another node: nothing is lost, both numbers work, and new nodes disturb
/// no client.
#[test]
fn scaling_up_and_down_loses_nothing() {
    let Some(mut hive) = hive_with_short_drain(&[], &[], 1) else { return };
    assert_hive_works(&mut hive);
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 0);
    let undisturbed = Writer::start(&hive, "first", &[hive.write_addr(1)]);
    let writers = WriterGroup::start(&hive, "meanwhile", &[5, 4, 3, 2, 1], 3);
    (2..=5).for_each(|host| hive.start(host).expect("start"));
    hive.assert_stable_as(before);
    assert_hive_works(&mut hive);
    let written = undisturbed.stop();
    written.assert_no_errors();
    assert_has_keys(&hive, 5, &[1, 2, 3, 4, 5], &written.acked);
    for host in 1..=4 {
        delete_pod(&mut hive, host);
    }
    let after = hive.wait_until_stable();
    assert_eq!((after.leader, after.master), (5, 5));
    writers.wait_for(20);
    let (acked, errors, pauses) = writers.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    assert_has_keys(&hive, 5, &[5], &keys);
    assert_has_keys(&hive, 5, &[5], &acked);
}
