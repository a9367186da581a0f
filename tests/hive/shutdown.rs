//! Nodes receive SIGTERM, as in a rollout. The node with the last copy stays until another node has
//! the data.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};

use crate::helpers::checks::assert_hive_works;
use crate::helpers::hive::{Hive, LONG_TIMEOUT, all_but};
use crate::helpers::problems::{logged_values, read_status, wait_for_problem, wait_for_status};
use crate::helpers::servers::{open, query, write_keys_at_once};

/// Makes the full sync of 2,500 keys last longer than the `--drain-timeout` of one second.
const SLOW_SYNC_ARGS: [&str; 2] = ["--rdb-key-save-delay", "1000"];

/// From one node to five, and down to the last of them. New nodes disturb no client.
#[test]
#[ignore = "a part of `tests/run all`"]
fn scaling_up_and_down_loses_nothing() {
    let Some(mut hive) = Hive::with_nodes(1) else { return };
    assert_hive_works(&mut hive);
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 0);
    let undisturbed = Writer::start(&hive, "first", &[hive.write_addr(1)]);
    let writers = WriterGroup::start(&hive, "meanwhile", &[5, 4, 3, 2, 1], 3);
    (2..=5).for_each(|host| hive.start(host));
    hive.assert_stable_as(before);
    assert_hive_works(&mut hive);
    let written = undisturbed.stop();
    written.assert_no_errors();
    assert_all_have_keys(&mut hive, 5, &written.acked);
    (1..=4).for_each(|host| hive.delete_pod(host));
    let after = hive.wait_until_stable();
    assert_eq!((after.leader, after.master), (5, 5));
    writers.wait_for(20);
    assert_all_have_keys(&mut hive, 5, &[keys, writers.stop().acked].concat());
}

/// The followers end, and the leader stays until a new node is in sync.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_last_copy_waits_for_a_slow_first_sync() {
    let hive = Hive::with_options(3, |options| options.add_redis_args(&SLOW_SYNC_ARGS));
    let Some(mut hive) = hive else { return };
    let keys = write_keys(&hive, 1, "kept", 2_500, 2);
    let before = hive.wait_until_stable();
    let writers = WriterGroup::start(&hive, "meanwhile", &[before.leader, 14], 1);
    all_but(before.leader).into_iter().for_each(|host| hive.delete_pod(host));
    hive.send_sigterm(before.leader);
    wait_for_problem(&hive, before.leader, Code::Stopping, "");
    hive.start(14);
    assert_old_nodes_end_after_sync(&mut hive, &[before.leader]);
    writers.wait_for(20);
    assert_all_have_keys(&mut hive, 14, &[keys, writers.stop().acked].concat());
}

/// The only new node has no copy yet, so one of the old nodes continues as the leader.
#[test]
#[ignore = "a part of `tests/run all`"]
fn all_old_nodes_receive_sigterm_at_once() {
    let hive = Hive::with_options(3, |options| options.add_redis_args(&SLOW_SYNC_ARGS));
    let Some(mut hive) = hive else { return };
    let keys = write_keys(&hive, 1, "kept", 2_500, 2);
    let writer =
        Writer::start_slow(&hive, "meanwhile", &[1, 2, 3, 14].map(|it| hive.write_addr(it)));
    hive.start(14);
    (1..=3).for_each(|host| hive.send_sigterm(host));
    assert_old_nodes_end_after_sync(&mut hive, &[1, 2, 3]);
    assert_all_have_keys(&mut hive, 14, &[keys, writer.stop().acked].concat());
}

/// The stopping nodes `old` end, the last of them only when node 14 is in sync.
#[track_caller]
fn assert_old_nodes_end_after_sync(hive: &mut Hive, old: &[u8]) {
    wait::within("the old nodes end", LONG_TIMEOUT, || hive.running_hosts() == [14]);
    assert!(hive.is_in_sync(14), "the last copy left too early");
    old.iter().for_each(|host| hive.delete_pod(*host));
    assert_eq!(hive.wait_until_stable().master, 14);
}

/// `--last-copy-timeout` does not end a full sync that makes progress.
#[test]
fn the_last_copy_waits_while_it_is_being_copied() {
    let Some(mut hive) = Hive::with_options(1, |options| {
        options.add_flags(&["--last-copy-timeout=3s"]);
        // The sync takes six seconds. Uncompressed values fill the buffers, so that bytes flow.
        options.add_redis_args(&["--rdb-key-save-delay", "2000", "--rdbcompression", "no"]);
    }) else {
        return;
    };
    let keys = write_keys_at_once(&mut open(&hive, hive.write_addr(1)), "kept", 3_000, 1_000);
    hive.start(14);
    wait::until("the full sync begins", || hive.info_counter(1, "sync_full") > 0);
    hive.stop_gracefully(1, NodePart::Both);
    assert_eq!(hive.wait_until_stable().master, 14);
    assert_all_have_keys(&mut hive, 14, &keys);
}

#[test]
fn the_last_copy_ends_with_a_warning_if_no_node_copies_it() {
    let Some(mut hive) = single_node_with_data(&["--last-copy-timeout=1s"]) else { return };
    let signalled_at = Instant::now();
    hive.stop_gracefully(1, NodePart::Sidecar);
    assert!(signalled_at.elapsed() >= Duration::from_secs(1), "the node did not wait");
    assert_text(
        "stop_without_successor",
        logged_values(&hive, 1, "warning", "reason").pop().expect("a warning"),
    );
}

#[test]
fn a_second_sigterm_ends_the_last_copy() {
    // Only the second signal can end this node within the test.
    let flags = ["--last-copy-timeout=1h", "--drain-timeout=1h"];
    let Some(mut hive) = single_node_with_data(&flags) else { return };
    hive.send_sigterm(1);
    wait_for_problem(&hive, 1, Code::Stopping, "");
    assert_text("last_copy_stays", read_status(&hive, 1).change);
    hive.stop_gracefully(1, NodePart::Sidecar);
    assert!(hive.sidecar_log(1).contains("stop_forced"));
}

/// One node whose sidecar has seen that its Redis has keys.
fn single_node_with_data(flags: &[&str]) -> Option<Hive> {
    let hive = Hive::with_flags(1, flags)?;
    write_keys(&hive, 1, "lost", 10, 0);
    wait_for_status(&hive, 1, "the keys are seen", |status| status.redis.keys == 10);
    Some(hive)
}

/// The other node dies while the stopping node waits for its last client. The stopping node accepts
/// clients again, and ends only when the other node has a copy again.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_stopping_node_stays_when_it_gets_the_last_copy() {
    let Some(mut hive) = Hive::with_flags(2, &["--drain-timeout=60s"]) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 100, 1);
    let stopping = hive.follower(before);
    let addr = hive.write_addr(stopping);
    // The subscriber keeps the node running, until the death of the master disconnects it.
    let mut subscriber = open(&hive, addr);
    query::<()>(&mut subscriber, "SUBSCRIBE channel").expect("the node accepts a subscriber");
    hive.send_sigterm(stopping);
    wait::until("the node refuses new clients", || TcpStream::connect(addr).is_err());
    hive.kill(before.leader, NodePart::Both);
    put_with_retry(&hive, stopping, "again", "written");
    drop(subscriber);
    // A node that is not needed ends without clients after five seconds.
    wait::holds_for("the node stays", Duration::from_secs(6), || TcpStream::connect(addr).is_ok());
    hive.restart(before.leader, NodePart::Both);
    wait::until("the node ends", || hive.running_hosts() == [before.leader]);
    assert_all_have_keys(&mut hive, before.leader, &keys);
}
