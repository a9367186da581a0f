//! Processes that hang and wake up again.

use std::net::SocketAddr;
use std::time::Duration;

use hive_test_support::client::ClientConfig;
use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::keys::{assert_has_keys, missing_keys_at, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::{Reconnect, Writer, WriterGroup, WriterOptions};
use redis_hive::cli::dev::nodes::NodePart;

/// The leader's hive hangs while its Redis lives: it is replaced, the master stays, and when it
/// wakes it does not lead in its old epoch. (It may be handed the leadership again, in a new one.)
#[test]
fn a_hung_leader_sidecar_is_replaced() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let old = before.leader;
    let other = hive.follower(before);
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(other)]);
    hive.freeze(old, NodePart::Sidecar).expect("freeze");
    let after = hive.wait_until_stable();
    assert_ne!(after.leader, old);
    assert!(after.epoch > before.epoch);
    assert_eq!(after.master, before.master, "a living master stays master");
    writer.wait_for(100);

    let one_shot = start_one_shot_writers(hive.write_addr(old), "woken");
    hive.thaw(old, NodePart::Sidecar).expect("thaw");
    assert_steps_down_after_thaw(&hive, before);
    hive.wait_until_stable();
    let written = writer.stop();
    written.assert_no_errors();
    let mut keys = written.acked;
    keys.extend(one_shot.stop().0);
    assert_has_keys(&hive, other, &[1, 2, 3], &keys);
}

/// Hive and Redis of the leader hang together: another one is master. When they wake, nothing is
/// written to the old Redis as a master, neither through its hive nor past it.
#[test]
fn a_hung_leader_is_replaced_and_wakes_fenced() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let old = before.leader;
    let keys = write_keys(&hive, old, "kept", 200, 2);
    let other = hive.follower(before);
    hive.freeze(old, NodePart::Both).expect("freeze");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert!(after.epoch > before.epoch);
    assert_has_keys(&hive, other, &[after.master], &keys);

    // Clients that the old pair accepts when it wakes.
    let via_proxy = start_one_shot_writers(hive.write_addr(old), "through");
    let direct = start_one_shot_writers(hive.redis_addr(old), "past");
    hive.thaw(old, NodePart::Both).expect("thaw");
    assert_steps_down_after_thaw(&hive, before);
    let recovered = hive.wait_until_stable();
    assert_eq!(recovered.master, after.master, "who wakes takes nothing over");
    let (via_proxy, direct) = (via_proxy.stop().0, direct.stop().0);
    assert_eq!(direct, [""; 0], "the old Redis took writes after it woke");
    assert_eq!(
        missing_keys_at(&hive, hive.write_addr(other), &via_proxy),
        [""; 0],
        "acknowledged, then lost"
    );
    assert_has_keys(&hive, other, &[1, 2, 3], &keys);
    assert_eq!(hive.info_field(old, "role").as_deref(), Some("slave"));
}

#[test]
fn a_hung_leader_redis_is_replaced() {
    let Some(mut hive) = TestHive::with_options(3, |o| {
        // Short, so that the test is: the default lets a script of five seconds pass.
        o.redis_args = ["--lua-time-limit", "500"].map(String::from).into();
        o.sidecar_args = ["--redis-timeout", "2s"].map(String::from).into();
    }) else {
        return;
    };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 200, 2);
    hive.freeze(before.master, NodePart::Redis).expect("freeze");
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.master).collect();
    let after = wait::until("another Redis is master", || {
        hive.agreement(&[1, 2, 3]).filter(|now| now.master != before.master)
    });
    assert_has_keys(&hive, others[0], &others, &keys);
    hive.thaw(before.master, NodePart::Redis).expect("thaw");
    assert_eq!(hive.wait_until_stable().master, after.master);
    assert_has_keys(&hive, others[0], &[1, 2, 3], &keys);
}

/// First a follower's sidecar, then its Redis too.
#[test]
fn a_follower_stopped_for_two_seconds_wakes_and_nothing_happens() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    [NodePart::Sidecar, NodePart::Both]
        .into_iter()
        .for_each(|part| assert_follower_freeze_is_harmless(&mut hive, part));
}

#[track_caller]
fn assert_follower_freeze_is_harmless(hive: &mut TestHive, part: NodePart) {
    let before = hive.wait_until_stable();
    let full_syncs = hive.info_counter(before.master, "sync_full");
    let frozen = hive.follower(before);
    let running: Vec<u8> = (1..=3).filter(|h| *h != frozen).collect();
    let writer = Writer::start_slow(hive, &format!("{part:?}"), &[hive.write_addr(running[0])]);
    hive.freeze(frozen, part).expect("freeze");
    wait::holds_for("the others stay in place", Duration::from_secs(2), || {
        hive.still_agrees(&running, before)
    });
    hive.thaw(frozen, part).expect("thaw");
    assert!(hive.wait_until_stable().is_unchanged_from(before));
    wait::holds_for("all stay in place", Duration::from_secs(2), || {
        hive.still_agrees(&[1, 2, 3], before)
    });
    let written = writer.stop();
    written.assert_no_errors();
    assert_eq!(hive.info_counter(before.master, "sync_full"), full_syncs);
    assert_has_keys(hive, frozen, &[1, 2, 3], &written.acked);
}

/// A hive that led when it fell asleep gives its old epoch up at once, and for good.
#[track_caller]
fn assert_steps_down_after_thaw(hive: &TestHive, before: Agreement) {
    let leads_as_before = || {
        let status = hive.status(before.leader)?;
        Some(status["role"] == "leader" && status["epoch"] == before.epoch)
    };
    wait::within("the woken hive is humble", Duration::from_secs(1), || {
        leads_as_before() == Some(false)
    });
    wait::holds_for("it stays humble", Duration::from_secs(2), || leads_as_before() != Some(true));
}

/// Starts two clients that connect anew for every write and send it without waiting for anything
/// first, so that a frozen process finds writes in its sockets when it wakes.
fn start_one_shot_writers(addr: SocketAddr, name: &str) -> WriterGroup {
    let client = ClientConfig { skip_handshake: true, ..ClientConfig::default() }
        .with_timeout(Duration::from_secs(5));
    let options = WriterOptions {
        client,
        reconnect: Reconnect::ForEveryWrite,
        ..WriterOptions::new(&[addr])
    };
    let writers = WriterGroup::spawn(name, &options, 2);
    wait::until("both clients try to write", || {
        writers.0.iter().all(|writer| writer.attempts() > 0)
    });
    writers
}
