//! `--members`: the list comes to a running hive, and then names count instead of addresses.

use hive_test_support::hive::{QUORUM_TIMEOUT, TestHive};
use hive_test_support::keys::{assert_has_keys, put_with_retry};
use hive_test_support::process::exe;
use hive_test_support::wait;
use hive_test_support::writer::WriterGroup;
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::run_cli;
use super::health::wait_until_healthy;
use super::versions::released_exe;

const MEMBERS_FLAG: &str = "--members=n1,n2,n3";

/// Whether the list is in force at this node, and how many nodes count.
fn members_status(hive: &TestHive, host: u8) -> (Option<bool>, Option<u64>) {
    let status = hive.status(host).unwrap_or_default();
    (status["members"]["in_force"].as_bool(), status["members"]["counted"].as_u64())
}

/// The first nodes are of the released version where that was built, else of this one without a list.
#[test]
fn a_running_hive_gets_members_and_survives_an_address_that_stays() {
    let Some(mut hive) = TestHive::with_options(3, |options| {
        options.exe = released_exe().unwrap_or_else(exe);
        options.sidecar_args = ["--quorum", "2", "--drain-timeout", "1s"].map(String::from).into();
    }) else {
        return;
    };
    hive.set_sidecar_exe(exe());
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3, 11, 12, 13], 4);
    for old in 1..=3 {
        // As in a StatefulSet: the old pod is gone before the new one starts.
        assert!(hive.stop(old, NodePart::Both, QUORUM_TIMEOUT).expect("stop"), "{old} stays");
        hive.remove(old).expect("remove");
        let name = format!("--member-name=n{old}");
        hive.start_with(old + 10, &[MEMBERS_FLAG, &name], &[]).expect("start");
        hive.wait_until_stable_for(QUORUM_TIMEOUT);
        let expected = (Some(old == 3), Some(3));
        wait::within(&format!("{old} sees {expected:?}"), QUORUM_TIMEOUT, || {
            members_status(&hive, old + 10) == expected
        });
        writers.wait_for(10);
    }
    let (acked, errors, pauses) = writers.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    let before = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert_has_keys(&hive, before.leader, &[11, 12, 13], &acked);

    // The leader's machine is silent, its address stays in DNS, and its pod was started elsewhere.
    hive.freeze(before.leader, NodePart::Both).expect("freeze");
    let name = format!("--member-name=n{}", before.leader - 10);
    hive.start_with(14, &[MEMBERS_FLAG, &name], &[]).expect("start");
    let other = if before.leader == 11 { 12 } else { 11 };
    put_with_retry(&hive, other, "beside a dead address", "yes");
    let after = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert_ne!(after.leader, before.leader);
    assert_eq!(members_status(&hive, after.leader), (Some(true), Some(3)));
    let status = run_cli(&hive, after.leader, &["status", "--all"]);
    assert!(status.text.contains("members 3 of 3 count: n1, n2, n3"), "{status:?}");
    wait_until_healthy(&hive, &[other]);

    // It wakes, and two nodes have one name.
    hive.thaw(before.leader, NodePart::Both).expect("thaw");
    wait::within("both are named", QUORUM_TIMEOUT, || {
        let problems = hive.status(after.leader)?["problems"].to_string();
        (problems.matches("and so has another node").count() == 2).then_some(())
    });
}
