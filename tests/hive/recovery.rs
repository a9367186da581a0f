//! Redis and its sidecar fail separately, or the members run different versions. In the persistent
//! mode the hive then starts by itself or names a step, and erases no volume.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::servers::find_server;
use hive_test_support::wait;

use crate::helpers::hive::{Hive, LONG_TIMEOUT, all_but};
use crate::helpers::problems::{follow_advice, read_status, wait_for_problem};
use crate::helpers::servers::query_redis;
use crate::helpers::switchover::switch_over_to;
use crate::helpers::volumes::{
    WAIT_FOR_MEMBERS, persistent_hive, recorded, volume_of, wait_until_recorded,
};

/// After this time the other nodes have reported that they cannot use a Redis.
const UNUSABLE_AFTER: Duration = Duration::from_secs(22);

/// Returns the hive, its confirmed keys, and its master.
fn hive_with_keys(flags: &[&str]) -> Option<(Hive, Vec<String>, u8)> {
    let mut hive = persistent_hive(flags)?;
    put_with_retry(&hive, 1, "probe", "x");
    let keys = write_keys(&hive, 1, "kept", 100, 2);
    let master = hive.wait_until_stable().master;
    Some((hive, keys, master))
}

fn wait_for_leader(hive: &Hive, host: u8) {
    let limit = WAIT_FOR_MEMBERS + LONG_TIMEOUT;
    wait::within("a node leads", limit, || read_status(hive, host).leader.is_some());
}

/// With this flag the election cannot pass over the former master, which has the best volume.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_hive_starts_after_every_redis_has_restarted_beside_its_sidecar() {
    let Some((mut hive, keys, master)) = hive_with_keys(&["--wait-for-all-volumes"]) else {
        return;
    };
    let [early, late] = all_but(master);
    (1..=3).for_each(|host| hive.freeze(host, NodePart::Redis));
    (1..=3).for_each(|host| hive.kill(host, NodePart::Redis));
    [master, early].into_iter().for_each(|host| hive.restart(host, NodePart::Redis));
    wait::until("the status shows the outage", || read_status(&hive, master).leader.is_none());
    wait::holds_for("the hive waits for the third volume", UNUSABLE_AFTER, || {
        read_status(&hive, master).leader.is_none()
    });
    hive.restart(late, NodePart::Redis);
    wait_for_leader(&hive, master);
    assert_all_have_keys(&mut hive, master, &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn two_volumes_start_beside_a_redis_that_hangs() {
    let Some((mut hive, keys, master)) = hive_with_keys(&[]) else { return };
    let [restarted, hung] = all_but(master);
    hive.freeze(hung, NodePart::Redis);
    [master, restarted].into_iter().for_each(|host| hive.kill(host, NodePart::Both));
    [master, restarted].into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    wait_for_leader(&hive, master);
    put_with_retry(&hive, master, "probe", "x");
    hive.thaw(hung, NodePart::Redis);
    assert_all_have_keys(&mut hive, master, &keys);
}

/// The middle of an upgrade: the master is a Redis 8.8, and the two older servers continue its
/// stream. Returns the hive, its confirmed keys, and its master.
fn hive_with_newer_master() -> Option<(Hive, Vec<String>, u8)> {
    let newer = find_server("newest")?;
    let (mut hive, mut keys, first) = hive_with_keys(&[])?;
    let [upgraded, other] = all_but(first);
    hive.kill(upgraded, NodePart::Both);
    let older = std::mem::replace(&mut hive.options_mut().redis_server, newer);
    hive.restart(upgraded, NodePart::Both);
    hive.options_mut().redis_server = older;
    wait_until_recorded(&hive, &[first, upgraded, other]);
    switch_over_to(&mut hive, upgraded);
    keys.extend(write_keys(&hive, upgraded, "later", 100, 2));
    Some((hive, keys, upgraded))
}

fn lose_volume(hive: &mut Hive, host: u8) {
    hive.kill(host, NodePart::Both);
    std::fs::remove_dir_all(volume_of(hive, host)).expect("the volume is deleted");
    hive.restart(host, NodePart::Both);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn an_outage_in_the_middle_of_an_upgrade_erases_no_volume() {
    let Some((mut hive, keys, master)) = hive_with_newer_master() else { return };
    let replicas = all_but(master);
    // The record with which a replica confirms a write may be ahead of the master's for a second.
    wait::until("the master has the best volume", || {
        let offset = |host| recorded(&hive, host, "offset");
        replicas.into_iter().all(|host| offset(host) <= offset(master))
    });
    replicas.into_iter().chain([master]).for_each(|host| hive.kill(host, NodePart::Both));
    replicas.into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    let newer = find_server("newest").expect("it has run before");
    let older = std::mem::replace(&mut hive.options_mut().redis_server, newer);
    hive.restart(master, NodePart::Both);
    hive.options_mut().redis_server = older;
    wait_for_problem(&hive, master, Code::CopyFormat, " 8.8.");
    for replica in replicas {
        wait_for_problem(&hive, replica, Code::CopyFormat, "Redis 8.8.");
        assert!(hive.info_field(replica, "db0").is_some(), "node {replica} has flushed");
    }
    lose_volume(&mut hive, master);
    wait_for_leader(&hive, master);
    assert_all_have_keys(&mut hive, master, &keys);
}

/// Redis asks for this full sync by itself, while its sidecar is frozen.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_hive_waits_for_the_volumes_of_servers_that_have_flushed() {
    let Some((mut hive, keys, master)) = hive_with_newer_master() else { return };
    let replicas = all_but(master);
    replicas.into_iter().for_each(|host| hive.freeze(host, NodePart::Both));
    query_redis::<()>(&hive, master, "CLIENT KILL TYPE replica");
    query_redis::<()>(&hive, master, "CONFIG SET repl-backlog-size 16384 min-replicas-to-write 0");
    for _ in 0..20 {
        query_redis::<()>(&hive, master, &format!("PUBLISH filler {}", "x".repeat(100_000)));
    }
    for replica in replicas {
        hive.thaw(replica, NodePart::Redis);
        wait::until("the replica has flushed", || hive.info_field(replica, "db0").is_none());
    }
    lose_volume(&mut hive, master);
    replicas.into_iter().for_each(|host| hive.thaw(host, NodePart::Sidecar));
    follow_advice(&mut hive, master, Code::DataFlushed, |hive| {
        replicas.into_iter().for_each(|host| hive.kill(host, NodePart::Both));
        replicas.into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    });
    wait_for_leader(&hive, master);
    assert_all_have_keys(&mut hive, master, &keys);
}
