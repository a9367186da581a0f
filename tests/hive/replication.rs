//! The replicas stay copies of the master: after changes by hand, after a broken link, and in the
//! settings that clients change at run time.

use std::time::Duration;

use hive_local::nodes::{NodePart, REDIS_PORT};
use hive_status::problem::{Code, Problem};
use hive_test_support::keys::{assert_all_have_keys, put, write_keys};
use hive_test_support::servers::find_server;
use hive_test_support::wait;
use hive_test_support::writer::Writer;

use crate::helpers::hive::{Hive, all_but};
use crate::helpers::problems::wait_for_problem;
use crate::helpers::servers::{config_get, config_set, query_redis};
use crate::helpers::switchover::switch_over;

/// A follower's Redis is pointed at a dead address, then at the other replica, and then made a
/// master. Its sidecar undoes each change without an election.
#[test]
fn a_replicaof_by_hand_is_undone() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let [follower, other] = all_but(before.leader);
    let keys = write_keys(&hive, 1, "kept", 200, 2);
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(before.leader)]);
    let [dead, replica] = [200, other].map(|host| format!("{} {REDIS_PORT}", hive.ip(host)));
    for target in [&dead, &replica, "NO ONE"] {
        query_redis::<()>(&hive, follower, &format!("REPLICAOF {target}"));
        assert_eq!(hive.wait_until_stable(), before, "after REPLICAOF {target}");
        writer.wait_for(20);
    }
    let written = writer.stop();
    written.assert_no_errors();
    assert_all_have_keys(&mut hive, follower, &[keys, written.acked].concat());
}

/// `docs/operate/troubleshooting.md` describes this for values above 256 MB. The test lowers the
/// limit.
#[test]
fn a_value_above_the_buffer_limit_breaks_the_link_and_loses_nothing() {
    let Some(mut hive) = Hive::with_nodes(2) else { return };
    let before = hive.wait_until_stable();
    let master = hive.redis_addr(before.master);
    // Redis ignores a limit below the size of the backlog, and Valkey has a larger backlog.
    config_set(&hive, master, "repl-backlog-size", "1mb");
    let value = "x".repeat(4 << 20);
    let sync_counts = |hive: &Hive| {
        ["sync_full", "sync_partial_ok"].map(|field| hive.info_counter(before.master, field))
    };
    for (key, limit, breaks_link) in [("fits", "8mb", false), ("exceeds", "1mb", true)] {
        let limits = format!("replica {limit} {limit} 60");
        config_set(&hive, master, "client-output-buffer-limit", &limits);
        let earlier = sync_counts(&hive);
        put(&hive, hive.write_addr(before.leader), key, &value)
            .expect("the master takes the value");
        assert_all_have_keys(&mut hive, before.leader, &[key.to_owned()]);
        hive.assert_stable_as(before);
        assert_eq!(sync_counts(&hive) > earlier, breaks_link, "{key}");
    }
}

/// The older Redis asks for a full sync again as soon as one has failed, and each makes the master
/// fork.
#[test]
fn a_replica_that_cannot_load_the_copy_stays_detached_while_writes_continue() {
    let (Some(newer), Some(older)) = (find_server("newest"), find_server("oldest")) else {
        return;
    };
    let Some(mut hive) = Hive::with_options(1, |options| options.redis_server = newer) else {
        return;
    };
    put(&hive, hive.write_addr(1), "kept", "value").expect("the master takes the value");
    hive.options_mut().redis_server = older;
    hive.start(2);
    wait_for_problem(
        &hive,
        2,
        Code::CopyFormat,
        &Problem::new(Code::CopyFormat, &[&"Redis 6.2.6", &"Redis 8.8.0"]),
    );
    let is_detached = || hive.info_field(2, "master_port").as_deref() == Some("1");
    wait::until("the replica is detached", is_detached);
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(2)]);
    wait::holds_for("the replica stays detached", Duration::from_secs(2), is_detached);
    writer.wait_for(20);
    writer.stop().assert_no_errors();
}

/// Applications set `notify-keyspace-events` through the write endpoint when they start.
#[test]
fn keyspace_events_survive_a_switchover_a_failover_and_a_restart() {
    const SETTING: &str = "notify-keyspace-events";
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let wait_for_value = |hive: &Hive, host: u8, value: &str| {
        wait::until(&format!("the Redis of node {host} has {value:?}"), || {
            config_get(hive, hive.redis_addr(host), SETTING).as_deref() == Some(value)
        });
    };

    // The switchover itself copies the setting, so the test does not wait before it.
    let first = hive.wait_until_stable();
    config_set(&hive, hive.write_addr(first.leader), SETTING, "KEA");
    // Redis reorders the letters.
    let enabled = config_get(&hive, hive.redis_addr(first.master), SETTING).expect("a value");
    let second = switch_over(&mut hive, first);
    assert_eq!(config_get(&hive, hive.write_addr(second.leader), SETTING).as_ref(), Some(&enabled));

    // A return to the initial value is copied too.
    for value in ["", &enabled] {
        config_set(&hive, hive.write_addr(second.leader), SETTING, value);
        (1..=3).for_each(|host| wait_for_value(&hive, host, value));
    }
    hive.kill(second.master, NodePart::Redis);
    let third = hive.wait_until_stable();
    assert_eq!(config_get(&hive, hive.write_addr(third.leader), SETTING).as_ref(), Some(&enabled));

    hive.restart(second.master, NodePart::Redis);
    wait_for_value(&hive, second.master, &enabled);
}
