//! What `redis-hive status` says first: the cause of a problem, and that a healthy hive is healthy.

use std::time::Duration;

use hive_test_support::hive::TestHive;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis_hive::cli::dev::nodes::NodePart;
use serde_json::Value;

use super::asks::run_cli;
use super::basics::assert_hive_works;

/// Waits until every one of these nodes reports no problem.
#[track_caller]
pub fn wait_until_healthy(hive: &TestHive, hosts: &[u8]) {
    for host in hosts {
        wait::until(&format!("{host} is healthy"), || {
            let output = run_cli(hive, *host, &["status"]);
            if output.code == Some(0) { Ok(()) } else { Err(output.text) }
        });
    }
}

/// Waits until the first line of `status` at this node has these words.
#[track_caller]
pub fn wait_for_cause(hive: &TestHive, host: u8, expected: &str) {
    wait::until(&format!("{host} reports first: {expected}"), || {
        let output = run_cli(hive, host, &["status"]);
        // Lines are broken for people.
        let first = output.text.split("\n  ").next()?.to_owned();
        (output.code == Some(1) && first.starts_with("! ") && first.contains(expected))
            .then_some(())
    });
}

/// Two data nodes and a witness; then a third data node comes, and goes again.
#[test]
fn hives_of_every_size_are_healthy() {
    let Some(mut hive) = TestHive::empty(|o| {
        o.sidecar_args = ["--drain-timeout", "1s"].map(String::from).into();
    }) else {
        return;
    };
    hive.start(1).expect("start");
    hive.start(2).expect("start");
    hive.start_with(3, &["--witness"], &[]).expect("start");
    hive.kill(3, NodePart::Redis).expect("a witness has none");
    hive.wait_until_stable();
    wait_until_healthy(&hive, &[1, 2, 3]);
    hive.start(4).expect("start");
    hive.wait_until_stable();
    wait_until_healthy(&hive, &[1, 2, 3, 4]);
    // DNS lists it for a while.
    assert!(hive.stop(4, NodePart::Both, TIMEOUT).expect("stop"), "it stays");
    wait::holds_for("nobody misses it", Duration::from_secs(3), || {
        (1..=3).all(|host| run_cli(&hive, host, &["status"]).code == Some(0))
    });
    hive.remove(4).expect("remove");
    wait_until_healthy(&hive, &[1, 2, 3]);
}

#[test]
fn a_wrong_password_comes_before_its_consequences() {
    let Some(mut hive) = TestHive::empty(|o| {
        o.redis_args = ["--requirepass", "sesame"].map(String::from).into();
    }) else {
        return;
    };
    hive.start(1).expect("start");
    wait_for_cause(&hive, 1, "Redis does not accept the credentials");
}

/// The sidecar of a Redis that has run for a while knows as much as the first one did.
#[test]
fn a_hive_is_healthy_after_its_sidecars_restarted() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    for host in 1..=3 {
        hive.kill(host, NodePart::Sidecar).expect("kill");
        hive.restart(host, NodePart::Sidecar).expect("revive");
        hive.wait_until_stable();
        wait_until_healthy(&hive, &[1, 2, 3]);
    }
    assert_hive_works(&mut hive);
}

/// Nobody may take two masters from one table.
#[test]
fn a_dead_master_is_silent_as_soon_as_there_is_a_new_one() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let (dead, other) = (hive.ip(before.master).to_string(), hive.follower(before));
    hive.kill(before.master, NodePart::Both).expect("kill");
    let table = wait::until("status has another master", || {
        let output = run_cli(&hive, other, &["status", "--all"]);
        let master = output.text.lines().find(|line| line.starts_with("master "))?;
        let has_new_master = !master.contains(&dead) && !master.starts_with("master none");
        has_new_master.then(|| output.text.clone())
    });
    let mut rows = table.lines().map(|line| line.trim_start_matches(['*', ' ']));
    let row = rows.find(|row| row.starts_with(&format!("{dead} "))).expect("its row");
    assert!(row.contains(" silent ") && !row.contains("in sync"), "{table}");
    let status = hive.status(other).expect("a status");
    let mut peers = status["peers"].as_array().expect("peers").iter();
    let is_dead_peer =
        |peer: &&Value| peer["addr"].as_str().is_some_and(|it| it.starts_with(&format!("{dead}:")));
    let redis = &peers.find(is_dead_peer).expect("it is listed")["redis"];
    assert_eq!((&redis["up"], &redis["current"]), (&Value::Bool(false), &Value::Bool(false)));
}
