//! `--quorum`, witnesses, `--members` and `--min-replicas-to-write`: without enough nodes or
//! replicas the hive accepts no writes.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::{Code, Problem};
use hive_status::{ReportedRole, TransitionKind};
use hive_test_support::hive::HiveOptions;
use hive_test_support::keys::{
    assert_all_have_keys, assert_has_keys, put, put_with_retry, write_keys,
};
use hive_test_support::process::exe;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};

use crate::helpers::commands::run_cli;
use crate::helpers::hive::{
    Hive, LONG_TIMEOUT, QUORUM_FLAGS, SHORT_LEASE, SHORT_PEER_TIMEOUT_FLAG, all_but,
};
use crate::helpers::problems::{
    problems_with, read_status, wait_for_problem, wait_for_status, wait_until_healthy,
};
use crate::helpers::servers::{config_get, config_set, open, query};
use crate::helpers::switchover::switch_over;

/// The followers are frozen, and in a second round killed.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_leader_without_its_quorum_accepts_no_writes() {
    let Some(mut hive) = Hive::with_flags(3, &QUORUM_FLAGS) else { return };
    for (name, lose) in [("frozen", Hive::freeze as fn(&mut _, _, _)), ("killed", Hive::kill)] {
        let before = hive.wait_until_stable();
        let lease_ms = wait::until("a lease", || read_status(&hive, before.leader).lease_ms);
        assert!(Duration::from_millis(lease_ms) <= SHORT_LEASE, "the lease has {lease_ms} ms");
        assert_eq!(read_status(&hive, before.leader).quorum, 2);
        let followers = all_but(before.leader);
        let writer = Writer::start(&hive, name, &[hive.write_addr(before.leader)]);
        writer.wait_for(20);
        followers.into_iter().for_each(|host| lose(&mut hive, host, NodePart::Both));
        assert_writes_end_with_lease(&hive, before.leader, &writer);
        for host in followers {
            hive.thaw(host, NodePart::Both);
            hive.restart(host, NodePart::Both);
        }
        let after = hive.wait_until_stable_for(LONG_TIMEOUT);
        writer.wait_for(20);
        assert_all_have_keys(&mut hive, after.leader, &writer.stop().acked);
    }
}

/// The leader, which has just lost its quorum, steps down at the end of its lease and acknowledges
/// no write from then on.
#[track_caller]
fn assert_writes_end_with_lease(hive: &Hive, leader: u8, writer: &Writer) {
    wait_for_status(hive, leader, "the leader steps down", |status| {
        let mut step_downs =
            status.transitions.iter().filter(|entry| entry.kind == TransitionKind::SteppedDown);
        status.role != ReportedRole::Leader
            && step_downs.next_back().is_some_and(|entry| entry.cause == "lease_ended")
    });
    // The writer may not have read the reply to its last write yet.
    let limit = writer.acked() + 1;
    // This is longer than the pause of writes that follows the end of a lease.
    let duration = Duration::from_secs(3);
    wait::holds_for("no write is acknowledged", duration, || writer.acked() <= limit);
}

#[test]
fn two_nodes_and_a_witness_survive_the_loss_of_one_but_not_of_two() {
    const WITNESS: u8 = 3;
    let Some(mut hive) = Hive::with_flags(0, &QUORUM_FLAGS) else { return };
    (1..=2).for_each(|host| hive.start(host));
    hive.start_witness(WITNESS);
    let before = hive.wait_until_stable();
    assert_eq!(read_status(&hive, WITNESS).role, ReportedRole::Witness);
    let status = run_cli(&hive, WITNESS, &["status", "--all"]);
    assert_text(
        "witness_redis",
        status.text.lines().rfind(|it| it.trim_start().starts_with("redis ")).expect(&status.text),
    );
    // Replication is asynchronous, so only writes that the replica has confirmed must survive.
    let mut keys = write_keys(&hive, WITNESS, "through-witness", 1, 1);
    for lost in [before.leader, WITNESS, 3 - before.leader] {
        hive.kill(lost, NodePart::Both);
        keys.push(format!("without{lost}"));
        put_with_retry(&hive, all_but(lost)[0], &format!("without{lost}"), "yes");
        hive.wait_until_stable_for(LONG_TIMEOUT);
        hive.restart(lost, if lost == WITNESS { NodePart::Sidecar } else { NodePart::Both });
        hive.wait_until_stable_for(LONG_TIMEOUT);
        assert_has_keys(&hive, WITNESS, &[1, 2], &keys);
    }
    let leader = wait::until("a data node leads", || {
        Some(hive.wait_until_stable().leader).filter(|leader| *leader != WITNESS)
    });
    let writer = Writer::start(&hive, "alone", &[hive.write_addr(leader)]);
    hive.kill(WITNESS, NodePart::Sidecar);
    hive.kill(3 - leader, NodePart::Both);
    assert_writes_end_with_lease(&hive, leader, &writer);
    hive.restart(WITNESS, NodePart::Sidecar);
    writer.wait_for(20);
    keys.extend(writer.stop().acked);
    hive.restart(3 - leader, NodePart::Both);
    let after = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_has_keys(&hive, after.leader, &[1, 2], &keys);
}

/// A rollout adds `--members` to nodes of this version, or of the one in `HIVE_RELEASED_BIN`. From
/// then on names count for the quorum, so a dead address that stays in DNS does not.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_running_hive_gets_members_and_survives_an_address_that_stays() {
    let Some(mut hive) = Hive::with_options(3, |options| {
        options.exe = std::env::var_os("HIVE_RELEASED_BIN").map_or_else(exe, Into::into);
        options.add_flags(&QUORUM_FLAGS);
    }) else {
        return;
    };
    hive.set_sidecar_exe(exe());
    let start_member = |hive: &mut Hive, host: u8, number: u8| {
        hive.start_with(host, &["--members=n1,n2,n3", &format!("--member-name=n{number}")], &[]);
    };
    let wait_for_three_members = |hive: &Hive, host: u8, in_force: bool| {
        wait_for_status(hive, host, &format!("3 members count, in force: {in_force}"), |status| {
            status.members.as_ref().is_some_and(|it| (it.in_force, it.counted) == (in_force, 3))
        });
    };
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3, 11, 12, 13], 4);
    for old in 1..=3 {
        // As in a StatefulSet, the old pod is gone before the new one starts.
        hive.delete_pod(old);
        start_member(&mut hive, old + 10, old);
        hive.wait_until_stable_for(LONG_TIMEOUT);
        wait_for_three_members(&hive, old + 10, old == 3);
        writers.wait_for(10);
    }
    let written = writers.stop();
    let before = hive.wait_until_stable();
    assert_all_have_keys(&mut hive, before.leader, &written.acked);

    // The leader's machine hangs, its address stays in DNS, and its pod is started elsewhere.
    hive.freeze(before.leader, NodePart::Both);
    start_member(&mut hive, 14, before.leader - 10);
    let survivor = if before.leader == 11 { 12 } else { 11 };
    let after = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_ne!(after.leader, before.leader);
    put_with_retry(&hive, survivor, "after", "written");
    wait_for_three_members(&hive, after.leader, true);
    let status = run_cli(&hive, after.leader, &["status", "--all"]);
    assert!(status.text.contains(" n1, n2, n3\n"), "{status:?}");
    wait_until_healthy(&hive, &[survivor]);

    hive.thaw(before.leader, NodePart::Both);
    wait_for_status(&hive, after.leader, "both nodes with one name are reported", |status| {
        problems_with(status, Code::MemberTwice).count() == 2
    });
}

#[test]
fn min_replicas_is_lowered_while_the_replica_is_gone() {
    let Some(mut hive) = Hive::with_flags(2, &["--min-replicas-to-write=1"]) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    wait_for_min_replicas(&hive, before.master, "1");
    hive.kill(follower, NodePart::Both);
    wait_for_min_replicas(&hive, before.master, "0");
    put_with_retry(&hive, before.leader, "alone", "yes");
    hive.restart(follower, NodePart::Both);
    wait_for_min_replicas(&hive, before.master, "1");
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, follower, &["alone".to_owned()]);
}

/// The master counts a woken replica only after its next acknowledgement, so the sidecar must not
/// raise `min-replicas-to-write` before that.
#[test]
#[ignore = "a part of `tests/run all`"]
fn no_write_is_refused_when_the_only_replica_wakes() {
    const MAX_LAG_SECONDS: u32 = 3;
    let Some(mut hive) = Hive::with_options(2, |options| {
        options.add_flags(&["--min-replicas-to-write=1", SHORT_PEER_TIMEOUT_FLAG]);
        options.add_redis_args(&["--min-replicas-max-lag", &MAX_LAG_SECONDS.to_string()]);
    }) else {
        return;
    };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    wait_for_min_replicas(&hive, before.master, "1");
    hive.freeze(follower, NodePart::Both);
    wait_for_min_replicas(&hive, before.master, "0");
    wait::until("the master no longer counts the replica", || {
        let replica = hive.info_field(before.master, "slave0")?;
        let lag = replica.split(',').find_map(|field| field.strip_prefix("lag="))?;
        lag.parse::<u32>().ok().filter(|lag| *lag > MAX_LAG_SECONDS)
    });
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(before.leader)]);
    hive.thaw(follower, NodePart::Both);
    wait_for_min_replicas(&hive, before.master, "1");
    writer.wait_for(100);
    assert_eq!(writer.stop().errors_by_kind().get("NOREPLICAS"), None, "writes were refused");
}

/// A new master refuses writes until a replica is connected. Clients are held for that instead,
/// after five switchovers and two failovers.
#[test]
#[ignore = "a part of `tests/run all`"]
fn clients_wait_for_the_replicas_of_a_new_master() {
    let flags = [&QUORUM_FLAGS[..], &["--min-replicas-to-write=1"]].concat();
    let Some(mut hive) = Hive::with_flags(3, &flags) else { return };
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 3);
    for round in 0..7 {
        let before = hive.wait_until_stable_for(LONG_TIMEOUT);
        if round < 5 {
            switch_over(&mut hive, before);
        } else {
            hive.kill(before.leader, NodePart::Both);
            writers.wait_for(100);
            hive.restart(before.leader, NodePart::Both);
        }
    }
    writers.wait_for(100);
    assert_eq!(writers.stop().errors_by_kind().get("NOREPLICAS"), None, "writes were refused");
}

#[track_caller]
/// The chart redis-ha has this line, and people bring it along.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_min_replicas_of_redis_itself_is_awaited_and_reported() {
    let configure = |it: &mut HiveOptions| it.add_redis_args(&["--min-replicas-to-write", "1"]);
    let Some(mut hive) = Hive::with_options(2, configure) else { return };
    let mut agreed = hive.wait_until_stable();
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(1), hive.write_addr(2)]);
    for _ in 0..4 {
        writer.wait_for(20);
        agreed = switch_over(&mut hive, agreed);
    }
    writer.stop().assert_no_errors();
    hive.kill(3 - agreed.master, NodePart::Both);
    wait_for_problem(
        &hive,
        agreed.master,
        Code::NoReplicas,
        &Problem::new(Code::NoReplicas, &[&0, &1]),
    );
}

/// The restarted sidecar finds the 2 of the flag in Redis, and must still know the user's 1.
#[test]
fn the_flag_never_lowers_min_replicas_below_the_configuration_of_redis() {
    let configure = |options: &mut HiveOptions| {
        options.add_flags(&["--min-replicas-to-write=2"]);
        options.add_redis_args(&["--min-replicas-to-write", "1"]);
    };
    let Some(mut hive) = Hive::with_options(3, configure) else { return };
    let master = hive.wait_until_stable().master;
    wait_for_min_replicas(&hive, master, "2");
    hive.restart(master, NodePart::Sidecar);
    let master = hive.wait_until_stable().master;
    wait_for_min_replicas(&hive, master, "2");
    all_but(master).into_iter().for_each(|host| hive.kill(host, NodePart::Both));
    wait_for_problem(&hive, master, Code::NoReplicas, &Problem::new(Code::NoReplicas, &[&0, &1]));
    wait_for_min_replicas(&hive, master, "1");
}

/// Both settings are made at run time, after the sidecar has checked its Redis.
#[test]
fn status_reports_the_other_settings_that_refuse_writes() {
    let Some(mut hive) = Hive::with_nodes(1) else { return };
    hive.wait_until_stable();
    let set = |name, value| config_set(&hive, hive.redis_addr(1), name, value);
    put(&hive, hive.write_addr(1), "kept", "value").expect("the master takes the value");
    set("save", "3600 1");
    let get = |name| config_get(&hive, hive.redis_addr(1), name).expect("Redis has the setting");
    std::fs::create_dir(format!("{}/{}", get("dir"), get("dbfilename")))
        .expect("it blocks the file");
    let mut redis = open(&hive, hive.redis_addr(1));
    wait::until("Redis begins to save", || query::<()>(&mut redis, "BGSAVE").is_ok());
    wait_for_problem(&hive, 1, Code::MisConf, "");
    set("stop-writes-on-bgsave-error", "no");
    set("maxmemory-policy", "volatile-lru");
    set("maxmemory", "1");
    wait_for_problem(&hive, 1, Code::MemoryFull, "");
}

fn wait_for_min_replicas(hive: &Hive, host: u8, expected: &str) {
    wait::within(&format!("a write needs {expected} replicas"), LONG_TIMEOUT, || {
        config_get(hive, hive.redis_addr(host), "min-replicas-to-write").as_deref()
            == Some(expected)
    });
}
