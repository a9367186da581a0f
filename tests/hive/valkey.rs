//! Each mode on Valkey. The other tests use the chart's Redis, unless `HIVE_TEST_REDIS_SERVER` names
//! another server.

use hive_local::nodes::NodePart;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::servers::find_server;

use crate::helpers::checks::assert_hive_works;
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS, SHORT_PEER_TIMEOUT_FLAG};
use crate::helpers::problems::{wait_for_status, wait_until_healthy};
use crate::helpers::switchover::switch_over;
use crate::helpers::volumes::{DURABLE_FLAGS, kill_all, start_persistent};

fn empty_hive(flags: &[&str]) -> Option<Hive> {
    let server = find_server("valkey")?;
    Hive::with_options(0, |options| {
        options.redis_server = server;
        options.add_flags(flags);
    })
}

/// Returns the keys that were written before.
#[track_caller]
fn assert_survives_switchover_and_failover(hive: &mut Hive) -> Vec<String> {
    let first = hive.wait_until_stable_for(LONG_TIMEOUT);
    put_with_retry(hive, first.leader, "first", "write");
    wait_until_healthy(hive, &[first.leader]);
    wait_for_status(hive, first.leader, "it can hand over", |status| {
        status.stop.as_ref().is_some_and(|advice| advice.safe)
    });
    let second = switch_over(hive, first);
    put_with_retry(hive, second.leader, "second", "write");
    wait_until_healthy(hive, &[second.leader]);
    let keys = write_keys(hive, second.leader, "kept", 100, 2);

    hive.kill(second.master, NodePart::Both);
    let third = hive.wait_until_stable_for(LONG_TIMEOUT);
    put_with_retry(hive, third.leader, "third", "write");
    assert_all_have_keys(hive, third.leader, &keys);
    keys
}

#[test]
fn the_available_mode_works() {
    let Some(mut hive) = empty_hive(&[]) else { return };
    hive.start_nodes(3, &[]);
    assert_survives_switchover_and_failover(&mut hive);
    assert_hive_works(&mut hive);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_quorum_works() {
    let Some(mut hive) = empty_hive(&QUORUM_FLAGS) else { return };
    hive.start_nodes(3, &[]);
    assert_survives_switchover_and_failover(&mut hive);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_durable_mode_works() {
    let Some(mut hive) = empty_hive(&[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    for host in 1..=3 {
        let name = format!("--member-name=n{host}");
        hive.start_with(host, &[&DURABLE_FLAGS[..], &[&name]].concat(), &[]);
    }
    assert_survives_switchover_and_failover(&mut hive);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_persistent_mode_works_and_survives_a_total_outage() {
    let Some(mut hive) = empty_hive(&[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    start_persistent(&mut hive, &[]);
    let keys = assert_survives_switchover_and_failover(&mut hive);
    kill_all(&mut hive);
    (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
}
