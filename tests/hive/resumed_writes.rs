//! Beside a quorum with K + 1 sound copies, writes resume by themselves, or `status` names the step
//! after which they do. None is lost.

use std::fs;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry};
use hive_test_support::wait;

use crate::helpers::commands::{pause_failovers, resume_failovers, run_cli, secret_flag};
use crate::helpers::hive::{
    Hive, LONG_TIMEOUT, SHORT_HOLD_TIMEOUT_FLAG, SHORT_PEER_TIMEOUT_FLAG, all_but,
};
use crate::helpers::problems::{
    advised_command, follow_advice, has_problem, read_status, wait_for_first_problem,
    wait_for_problem, wait_for_status, wait_until_healthy,
};
use crate::helpers::servers::{ENDLESS_SAVES, open, query, query_redis};
use crate::helpers::volumes::{
    DURABLE_FLAGS, require_volumes, supports_volumes, volume_of, wait_until_recorded,
};

fn empty_hive() -> Option<Hive> {
    Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG, SHORT_HOLD_TIMEOUT_FLAG])
}

/// Starts the member whose number is the last digit of `host`.
fn start_member(hive: &mut Hive, host: u8, flags: &[&str]) {
    hive.start_with(host, &[flags, &[&format!("--member-name=n{}", host % 10)]].concat(), &[]);
}

/// Starts the members 1 to `members`, and confirms the key `before`. Returns the master.
fn start_members(hive: &mut Hive, members: u8, flags: &[&str]) -> u8 {
    (1..=members).for_each(|host| start_member(hive, host, flags));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    (1..=members).for_each(|host| wait_until_in_force(hive, host, u32::from(members) - 1));
    put_with_retry(hive, 1, "before", "yes");
    hive.wait_until_stable().master
}

/// Three members in the persistent mode, and their master.
fn start_persistent(redis_args: &[&str]) -> Option<(Hive, u8)> {
    let mut hive = empty_hive()?;
    require_volumes(&hive)?;
    let secret = secret_flag(&hive);
    let options = hive.options_mut();
    options.persistence = true;
    options
        .redis_args
        .extend(["--appendfsync", "always"].iter().chain(redis_args).map(ToString::to_string));
    let master = start_members(&mut hive, 3, &[&DURABLE_FLAGS[..], &[&secret]].concat());
    wait_until_recorded(&hive, &[1, 2, 3]);
    Some((hive, master))
}

#[track_caller]
fn wait_until_in_force(hive: &Hive, host: u8, confirming: u32) {
    wait_for_status(hive, host, &format!("{confirming} copies confirm writes"), |status| {
        status.sync.as_ref().is_some_and(|sync| sync.in_force && sync.confirming == confirming)
    });
}

#[track_caller]
fn assert_writes_resume(hive: &mut Hive, host: u8) {
    put_with_retry(hive, host, "after", "yes");
    assert_all_have_keys(hive, host, &["before".to_owned(), "after".to_owned()]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn three_of_five_copies_elect_beside_a_member_that_has_restarted_empty() {
    let Some(mut hive) = empty_hive() else { return };
    let flags = ["--quorum=3", "--members=n1,n2,n3,n4,n5", "--sync-replicas=2"];
    let master = start_members(&mut hive, 5, &flags);
    hive.kill(all_but(master)[0], NodePart::Both);
    hive.kill(master, NodePart::Both);
    hive.restart(master, NodePart::Both);
    assert_writes_resume(&mut hive, master);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_hive_that_has_started_without_a_member_outlives_the_loss_of_its_lease() {
    let Some((mut hive, missing)) = start_persistent(&[]) else { return };
    let [one, two] = all_but(missing);
    (1..=3).for_each(|host| hive.kill(host, NodePart::Both));
    [one, two].into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    wait::until("the hive starts without the member", || {
        run_cli(&hive, one, &["start-without", &format!("n{missing}")]).success()
    });
    put_with_retry(&hive, one, "between", "yes");
    let leader = hive.wait_until_stable().leader;
    let replica = one + two - leader;
    hive.freeze(replica, NodePart::Sidecar);
    wait::until("the leader steps down", || read_status(&hive, leader).leader.is_none());
    hive.thaw(replica, NodePart::Sidecar);
    assert_writes_resume(&mut hive, leader);
    wait_until_in_force(&hive, leader, 1);
}

/// Switching the AOF off and on leaves Redis in the same state as a full sync does.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_whose_first_rewrite_does_not_end_hands_over() {
    let Some((mut hive, master)) = start_persistent(&[]) else { return };
    query_redis::<()>(&hive, master, ENDLESS_SAVES);
    let mut commands = redis::pipe();
    for value in ["no", "yes"] {
        commands.cmd("CONFIG").arg(&["SET", "appendonly", value]);
    }
    commands.exec(&mut open(&hive, hive.redis_addr(master))).expect("the rewrite begins");
    assert_writes_resume(&mut hive, master);
    assert_ne!(hive.wait_until_stable().master, master);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_rewrite_that_waits_for_a_save_delays_no_write() {
    let Some((mut hive, master)) = start_persistent(&[]) else { return };
    for host in 1..=3 {
        for command in [ENDLESS_SAVES, "BGSAVE", "BGREWRITEAOF"] {
            query_redis::<()>(&hive, host, command);
        }
    }
    assert_writes_resume(&mut hive, master);
    assert_eq!([1, 2, 3].map(|host| hive.info_counter(host, "aof_rewrite_scheduled")), [1; 3]);
    assert_eq!(hive.wait_until_stable().master, master);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_hangs_in_its_full_sync_does_not_block_the_other() {
    // The data is larger than the buffers of a socket, and its transfer takes four seconds.
    let slow_saves = ["--rdbcompression", "no", "--rdb-key-save-delay", "100000"];
    let Some((mut hive, master)) = start_persistent(&slow_saves) else { return };
    let mut client = open(&hive, hive.redis_addr(master));
    for key in 0..40 {
        query::<()>(&mut client, &format!("SETRANGE bulk:{key} 500000 x")).expect("a write");
    }
    put_with_retry(&hive, master, "before", "yes");
    (1..=3).for_each(|host| hive.kill(host, NodePart::Both));
    (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
    let receiver = wait::until("a replica receives its copy", || {
        let received = |host: u8| hive.info_field(host, "master_sync_read_bytes");
        (1..=3).find(|host| received(*host).is_some_and(|bytes| bytes != "0"))
    });
    hive.freeze(receiver, NodePart::Both);
    for host in all_but(receiver) {
        query_redis::<()>(&hive, host, "CONFIG SET rdb-key-save-delay 0");
    }
    assert_writes_resume(&mut hive, all_but(receiver)[0]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_full_sync_that_waits_for_a_save_of_the_master_is_named() {
    let Some((mut hive, master)) = start_persistent(&[]) else { return };
    let [replica, dead] = all_but(master);
    hive.kill(dead, NodePart::Both);
    // The only key takes ten seconds.
    for command in ["CONFIG SET rdb-key-save-delay 10000000", "BGSAVE"] {
        query_redis::<()>(&hive, master, command);
    }
    query_redis::<()>(&hive, master, "CONFIG SET rdb-key-save-delay 0");
    hive.kill(replica, NodePart::Redis);
    hive.restart(replica, NodePart::Redis);
    wait_for_first_problem(&hive, master, Code::SyncQueued);
    assert_writes_resume(&mut hive, master);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_full_sync_behind_a_replica_that_hangs_is_named_if_the_leader_may_not_end_that() {
    let Some((mut hive, master)) = start_persistent(&["--rdbcompression", "no"]) else { return };
    let [waiting, hanging] = all_but(master);
    let mut operator = open(&hive, hive.redis_addr(master));
    for key in 0..40 {
        query::<()>(&mut operator, &format!("SETRANGE bulk:{key} 500000 x")).expect("a write");
    }
    for command in [
        "CONFIG SET rdb-key-save-delay 100000",
        "ACL SETUSER operator on nopass ~* +@all",
        "AUTH operator any",
        "ACL SETUSER default -client|kill",
    ] {
        query::<()>(&mut operator, command).expect(command);
    }
    hive.kill(hanging, NodePart::Redis);
    hive.restart(hanging, NodePart::Redis);
    wait::until("a replica receives its copy", || {
        hive.info_field(hanging, "master_sync_read_bytes").is_some_and(|bytes| bytes != "0")
    });
    hive.freeze(hanging, NodePart::Both);
    query_redis::<()>(&hive, master, "CONFIG SET rdb-key-save-delay 0");
    hive.kill(waiting, NodePart::Redis);
    hive.restart(waiting, NodePart::Redis);
    wait::until("the leader is refused", || hive.sidecar_log(master).contains("full_sync_stalled"));
    wait_for_first_problem(&hive, master, Code::SyncQueued);
    follow_advice(&mut hive, master, Code::SyncQueued, |_| {
        query(&mut operator, advised_command(Code::SyncQueued)).expect("the links are closed")
    });
    assert_writes_resume(&mut hive, master);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn what_stops_writes_in_a_pause_is_named_and_ends_with_the_pause() {
    let Some((mut hive, _)) = start_persistent(&["--enable-debug-command", "yes"]) else { return };
    type Fault = fn(&mut Hive, u8);
    let faults: [(Fault, Code); 3] = [
        (change_id_behind_plain_links, Code::Paused),
        (|hive, master| hive.kill(master, NodePart::Sidecar), Code::NodeSilent),
        (hide_aof, Code::NotRecorded),
    ];
    for (fault, cause) in faults {
        (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
        wait_until_healthy(&hive, &[1, 2, 3]);
        let master = hive.wait_until_stable().master;
        let [other, _] = all_but(master);
        pause_failovers(&mut hive, master);
        fault(&mut hive, master);
        let asked = if cause == Code::NodeSilent { other } else { master };
        wait_for_status(&hive, asked, &format!("{cause:?} stops writes"), |status| {
            status.outage_cause().is_some_and(|it| it.code == cause.entry().id)
                && status.master.is_some()
                && has_problem(status, Code::Paused)
        });
        resume_failovers(&mut hive, other);
        assert_writes_resume(&mut hive, other);
    }
}

/// A link of the stream user would end with that user, which repairs this fault even during a pause.
fn change_id_behind_plain_links(hive: &mut Hive, master: u8) {
    wait::until("both replicas have connected with the plain login", || {
        let links: String = query_redis(hive, master, "CLIENT LIST TYPE replica");
        if links.contains("user=redis-hive-stream-") {
            query_redis::<()>(hive, master, "CLIENT KILL TYPE replica");
        }
        links.matches("user=default").count() == 2
    });
    query_redis(hive, master, "DEBUG CHANGE-REPL-ID")
}

/// Redis keeps writing to its open file, but the sidecar finds no AOF to record.
fn hide_aof(hive: &mut Hive, host: u8) {
    let aof = volume_of(hive, host).join("appendonlydir");
    fs::rename(&aof, aof.with_extension("away")).expect("the volume is writable");
    query_redis::<()>(hive, host, "SET key value");
}

/// Gives two nodes of a default hive the durable settings, as n1 and n2 at the hosts 11 and 12, and
/// stops the third.
fn roll_out_until_the_last_pod_is_away() -> Option<Hive> {
    let mut hive = empty_hive()?;
    // With priority 0, the last pod stays a replica.
    (1..=2).for_each(|host| start_member(&mut hive, host, &[]));
    start_member(&mut hive, 3, &["--priority=0"]);
    hive.wait_until_stable_for(LONG_TIMEOUT);
    put_with_retry(&hive, 1, "before", "yes");
    for host in [1, 2] {
        hive.delete_pod(host);
        start_member(&mut hive, host + 10, &DURABLE_FLAGS);
        hive.wait_until_stable_for(LONG_TIMEOUT);
    }
    hive.delete_pod(3);
    wait_for_problem(&hive, 11, Code::SyncPending, " s ");
    Some(hive)
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_first_activation_waits_for_the_last_pod_of_a_rollout() {
    let Some(mut hive) = roll_out_until_the_last_pod_is_away() else { return };
    assert_writes_resume(&mut hive, 11);
    start_member(&mut hive, 13, &DURABLE_FLAGS);
    wait_until_in_force(&hive, 11, 2);
}

/// The wait for the last pod ends after two minutes, and with a restart of the sidecars. An election
/// then needs all members.
#[test]
#[ignore = "a part of `tests/run all`"]
fn an_election_that_waits_for_the_last_pod_of_a_rollout_names_it() {
    let Some(mut hive) = roll_out_until_the_last_pod_is_away() else { return };
    (11..=12).for_each(|host| hive.kill(host, NodePart::Sidecar));
    (11..=12).for_each(|host| hive.restart(host, NodePart::Sidecar));
    (11..=12).for_each(|host| wait_for_first_problem(&hive, host, Code::WaitsForMembers));
    start_member(&mut hive, 13, &DURABLE_FLAGS);
    assert_writes_resume(&mut hive, 11);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_cannot_confirm_is_not_in_sync_until_that_is_repaired() {
    let Some(mut hive) = empty_hive() else { return };
    if supports_volumes(&hive) {
        hive.options_mut().redis_args.extend(["--enable-debug-command", "yes"].map(String::from));
    }
    let master = start_members(&mut hive, 3, &DURABLE_FLAGS);
    let [replica, _] = all_but(master);
    query_redis::<()>(&hive, master, "DEBUG CHANGE-REPL-ID");
    wait_until_in_force(&hive, master, 0);
    assert_writes_resume(&mut hive, master);
    wait_until_in_force(&hive, master, 2);

    query_redis::<()>(&hive, replica, "ACL SETUSER default resetchannels");
    wait::until("the replica is not in sync", || !hive.is_in_sync(replica));
    wait_until_in_force(&hive, master, 1);
    query_redis::<()>(&hive, replica, "ACL SETUSER default allchannels");
    wait_until_in_force(&hive, master, 2);
}
