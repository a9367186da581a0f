//! What `redis-hive status` says first: the cause of a problem, and that a healthy hive is healthy.

use std::time::Duration;

use hive_test_support::harness::{Hive, SOON, holds_for, wait_until};
use redis_hive::cli::dev::nodes::Part;
use serde_json::Value;

use super::asks::cli;
use super::basics::works;

/// Waits until every one of these nodes reports no problem.
#[track_caller]
pub fn await_healthy(hive: &Hive, hosts: &[u8]) {
    for host in hosts {
        let mut last = String::new();
        let healthy = hive_test_support::harness::within(SOON, || {
            let said = cli(hive, *host, &["status"]);
            last = said.text;
            (said.code == Some(0)).then_some(())
        });
        assert!(healthy.is_some(), "{host} is not healthy:\n{last}");
    }
}

/// Waits until the first line of `status` at this node has these words.
#[track_caller]
pub fn await_cause(hive: &Hive, host: u8, words: &str) {
    wait_until(&format!("{host} reports first: {words}"), SOON, || {
        let said = cli(hive, host, &["status"]);
        // Lines are broken for people.
        let first = said.text.split("\n  ").next()?.to_owned();
        (said.code == Some(1) && first.starts_with("! ") && first.contains(words)).then_some(())
    });
}

/// Two data nodes and a witness; then a third data node comes, and goes again.
#[test]
fn hives_of_every_size_are_healthy() {
    let Some(mut hive) = Hive::empty(|o| {
        o.hive_args = ["--drain-timeout", "1s"].map(String::from).into();
    }) else {
        return;
    };
    hive.start(1).expect("start");
    hive.start(2).expect("start");
    hive.start_with(3, &["--witness"], &[]).expect("start");
    hive.kill(3, Part::Redis).expect("a witness has none");
    hive.settle();
    await_healthy(&hive, &[1, 2, 3]);
    hive.start(4).expect("start");
    hive.settle();
    await_healthy(&hive, &[1, 2, 3, 4]);
    // DNS lists it for a while.
    assert!(hive.stop(4, Part::Both, SOON).expect("stop"), "it stays");
    holds_for("nobody misses it", Duration::from_secs(3), || {
        (1..=3).all(|host| cli(&hive, host, &["status"]).code == Some(0))
    });
    hive.remove(4).expect("remove");
    await_healthy(&hive, &[1, 2, 3]);
}

#[test]
fn a_wrong_password_comes_before_its_consequences() {
    let Some(mut hive) = Hive::empty(|o| {
        o.redis_args = ["--requirepass", "sesame"].map(String::from).into();
    }) else {
        return;
    };
    hive.start(1).expect("start");
    await_cause(&hive, 1, "Redis does not accept the credentials");
}

/// The sidecar of a Redis that has run for a while knows as much as the first one did.
#[test]
fn a_hive_is_healthy_after_its_sidecars_restarted() {
    let Some(mut hive) = Hive::of(3) else { return };
    for host in 1..=3 {
        hive.kill(host, Part::Hive).expect("kill");
        hive.revive(host, Part::Hive).expect("revive");
        hive.settle();
        await_healthy(&hive, &[1, 2, 3]);
    }
    works(&mut hive);
}

/// Nobody may take two masters from one table.
#[test]
fn a_dead_master_is_silent_as_soon_as_there_is_a_new_one() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let (dead, other) = (hive.ip(before.master).to_string(), hive.follower(before));
    hive.kill(before.master, Part::Both).expect("kill");
    let table = wait_until("status has another master", SOON, || {
        let said = cli(&hive, other, &["status", "--all"]);
        let master = said.text.lines().find(|line| line.starts_with("master "))?;
        let another = !master.contains(&dead) && !master.starts_with("master none");
        another.then(|| said.text.clone())
    });
    let mut rows = table.lines().map(|line| line.trim_start_matches(['*', ' ']));
    let row = rows.find(|row| row.starts_with(&format!("{dead} "))).expect("its row");
    assert!(row.contains(" silent ") && !row.contains("in sync"), "{table}");
    let status = hive.status(other).expect("a status");
    let mut peers = status["peers"].as_array().expect("peers").iter();
    let of_dead =
        |peer: &&Value| peer["addr"].as_str().is_some_and(|it| it.starts_with(&format!("{dead}:")));
    let redis = &peers.find(of_dead).expect("it is listed")["redis"];
    assert_eq!((&redis["up"], &redis["current"]), (&Value::Bool(false), &Value::Bool(false)));
}
