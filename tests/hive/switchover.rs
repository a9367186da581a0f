//! The master is moved on purpose. Nothing is lost, no replica needs a full sync, and a refusal
//! names its reason.

use std::thread;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::ReportedRole;
use hive_test_support::keys::{assert_all_have_keys, put, write_keys};
use hive_test_support::snapshots::{Texts, assert_text, has_words};
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};

use crate::helpers::commands::{
    assert_refused, assert_succeeds, cli_command, pause_failovers, refusal, resume_failovers,
    run_cli,
};
use crate::helpers::hive::{Hive, all_but};
use crate::helpers::problems::{read_status, wait_for_status};
use crate::helpers::servers::{open, query};
use crate::helpers::switchover::{post, switch_over_to, wait_until_leader_has_heard_all};

/// With `redis-hive switchover` and with `POST /switchover`, at the leader and at a follower, with
/// and without a target. Ten clients write through all nodes.
#[test]
#[ignore = "a part of `tests/run all`"]
fn switchovers_lose_nothing() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 10);
    for round in 0..4 {
        let before = wait_until_leader_has_heard_all(&mut hive);
        let followers = all_but(before.leader);
        // Without a target the leader prefers the node that started last, so this is the other one.
        let (target, target_ip) = (followers[0], hive.ip(followers[0]).to_string());
        let to_target = ["switchover", "--to", &target_ip];
        writers.wait_for(50);
        let response = match round {
            0 => assert_succeeds(cli_command(&hive, before.leader, &["switchover"])),
            1 => {
                let (code, body) = post(hive.http_addr(followers[1]), "/switchover");
                assert!(code == 200 && body.verdict == "done", "{code} {body:?}");
                body.text
            }
            2 => assert_succeeds(cli_command(&hive, before.leader, &to_target)),
            _ => assert_succeeds(cli_command(&hive, target, &to_target)),
        };
        writers.wait_for(50);
        let after = hive.wait_until_stable();
        assert_ne!(after.master, before.master);
        assert_eq!(after.leader, after.master);
        assert!(after.epoch > before.epoch);
        assert!(round < 2 || after.master == target, "node {target} was requested: {after:?}");
        let names_master = response.starts_with(&hive.ip(after.master).to_string());
        assert!(names_master && has_words(&response, &[&after.epoch.to_string()]), "{response}");
        assert_writes_were_resumed(&hive, before.master);
    }
    assert_all_have_keys(&mut hive, 1, &writers.stop().acked);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
}

/// Every pause of the writes on this Redis was ended by a command. A pause that is left to expire
/// makes clients wait for two seconds. Redis counts subcommands only since 7.0.
#[track_caller]
fn assert_writes_were_resumed(hive: &Hive, host: u8) {
    let calls = |subcommand: &str| {
        let stats = hive.info_field(host, &format!("cmdstat_client|{subcommand}"))?;
        stats.strip_prefix("calls=")?.split(',').next()?.parse::<u64>().ok()
    };
    wait::until(&format!("node {host} has ended every pause"), || {
        calls("unpause") >= calls("pause")
    });
}

#[test]
fn a_refused_switchover_names_its_reason_and_changes_nothing() {
    let Some(mut hive) = Hive::with_flags(3, &["--drain-timeout=60s"]) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let writer = Writer::start_slow(&hive, "meanwhile", &[hive.write_addr(before.leader)]);
    let request = |hive: &Hive, host: u8, to: u8| {
        cli_command(hive, host, &["switchover", "--to", &hive.ip(to).to_string()])
    };
    let mut texts = Texts::new("refused_switchovers");
    for host in [before.leader, follower] {
        texts.add("to a stranger", refusal(request(&hive, host, 99)));
        texts.add("to the leader", assert_succeeds(request(&hive, host, before.leader)));
        assert_eq!(post(hive.http_addr(host), &format!("/switchover?to={}", hive.ip(99))).0, 422);
        assert_eq!(post(hive.http_addr(host), "/switchover?to=nobody").0, 400);
    }

    pause_failovers(&mut hive, follower);
    for host in [before.leader, follower] {
        texts.add("in a pause", refusal(cli_command(&hive, host, &["switchover"])));
        assert_eq!(post(hive.http_addr(host), "/switchover").0, 409);
    }
    resume_failovers(&mut hive, follower);

    // The subscriber keeps the stopping follower running.
    let mut subscriber = open(&hive, hive.write_addr(follower));
    query::<()>(&mut subscriber, "SUBSCRIBE channel").expect("the node accepts a subscriber");
    hive.send_sigterm(follower);
    wait_for_status(&hive, before.leader, "a peer is stopping", |status| {
        status.peers.iter().any(|peer| peer.role == Some(ReportedRole::Draining))
    });
    texts.add("to a stopping node", refusal(request(&hive, before.leader, follower)));
    assert_eq!(read_status(&hive, before.leader).epoch, before.epoch);
    writer.stop().assert_no_errors();
}

#[test]
fn a_switchover_of_a_single_node_is_refused() {
    let Some(hive) = Hive::with_nodes(1) else { return };
    assert_text("switchover_of_one_node", refusal(cli_command(&hive, 1, &["switchover"])));
    assert_eq!(post(hive.http_addr(1), "/switchover").0, 422);
    put(&hive, hive.write_addr(1), "still", "written").expect("the node accepts writes");
    let without_node = run_cli(&hive, 2, &["switchover"]);
    assert_eq!(without_node.code, Some(69), "{without_node:?}");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_switchover_to_a_frozen_redis_is_undone() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let keys = write_keys(&hive, 1, "kept", 100, 2);
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(before.leader)]);
    hive.freeze(follower, NodePart::Redis);
    let ip = hive.ip(follower).to_string();
    assert_refused(cli_command(&hive, before.leader, &["switchover", "--to", &ip]), &ip);
    writer.wait_for(20);
    hive.thaw(follower, NodePart::Redis);
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, follower, &[keys, writer.stop().acked].concat());
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
}

/// Both followers request the master for themselves. Both get an answer, and one gets the master.
#[test]
#[ignore = "a part of `tests/run all`"]
fn two_switchovers_at_once() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = wait_until_leader_has_heard_all(&mut hive);
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 3);
    let requests = all_but(before.leader).map(|to| {
        let (addr, path) = (hive.http_addr(to), format!("/switchover?to={}", hive.ip(to)));
        thread::spawn(move || post(addr, &path))
    });
    let responses = requests.map(|request| request.join().expect("the node responds"));
    assert!(responses.iter().all(|(code, _)| [200, 409, 422].contains(code)), "{responses:?}");
    assert!(responses.iter().any(|(code, _)| *code == 200), "{responses:?}");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_all_have_keys(&mut hive, after.leader, &writers.stop().acked);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_leaders_sidecar_dies_during_a_switchover() {
    assert_crash_in_switchover_loses_nothing(true);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_successors_sidecar_dies_during_a_switchover() {
    assert_crash_in_switchover_loses_nothing(false);
}

/// Kills the sidecar of the leader or of the successor some milliseconds after the request. The
/// delay only varies the step that is hit: the assertions hold for any moment.
fn assert_crash_in_switchover_loses_nothing(kills_leader: bool) {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let mut keys = Vec::new();
    for delay_ms in [2, 8, 14, 20, 35] {
        let before = hive.wait_until_stable();
        let [successor, third] = all_but(before.leader);
        let victim = if kills_leader { before.leader } else { successor };
        let writers = WriterGroup::start(&hive, &format!("after{delay_ms}"), &all_but(victim), 3);
        writers.wait_for(10);
        let (addr, path) =
            (hive.http_addr(third), format!("/switchover?to={}", hive.ip(successor)));
        let request = thread::spawn(move || post(addr, &path));
        thread::sleep(Duration::from_millis(delay_ms));
        hive.kill(victim, NodePart::Sidecar);
        writers.wait_for(10);
        hive.restart(victim, NodePart::Sidecar);
        println!("after {delay_ms} ms: {:?}", request.join().expect("the node responds"));
        let after = hive.wait_until_stable();
        writers.wait_for(10);
        if !kills_leader {
            assert_writes_were_resumed(&hive, before.master);
        }
        keys.extend(writers.stop().acked);
        assert_all_have_keys(&mut hive, after.leader, &keys);
        assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
    }
}

/// A master sends writes to a new replica only after an acknowledgement. A replica with a fast disk
/// sends its first one too early, and the next one a second later.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_switchover_right_after_a_start_is_not_undone() {
    let Some(mut hive) = Hive::with_nodes(1) else { return };
    for (old, new) in [(1, 2), (2, 3), (3, 4)] {
        // Redis deletes the file when it has loaded it.
        let file = format!("{}.rdb", hive.ip(new));
        hive.start_with(new, &[], &["--dir", "/dev/shm", "--dbfilename", &file]);
        hive.wait_until_stable();
        let writer = Writer::start(&hive, &format!("for{new}"), &[hive.write_addr(old)]);
        switch_over_to(&mut hive, new);
        drop(writer);
        hive.remove(old);
    }
}

/// A node with `--priority 0` leads only until another node has a copy.
#[test]
fn a_low_priority_node_hands_over() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    hive.start_with(1, &["--priority=0"], &[]);
    assert_eq!(hive.wait_until_stable().master, 1);
    let keys = write_keys(&hive, 1, "kept", 200, 0);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1], 3);
    hive.start(2);
    let after = wait::until("node 2 has the master", || {
        Some(hive.wait_until_stable()).filter(|now| now.master == 2)
    });
    assert_eq!(after.leader, 2);
    writers.wait_for(20);
    wait::holds_for("node 1 does not take the master back", Duration::from_secs(1), || {
        hive.agreement(&[1, 2]) == Some(after)
    });
    assert_all_have_keys(&mut hive, 1, &[keys, writers.stop().acked].concat());
}
