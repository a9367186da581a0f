//! `redis-hive pause`: no failover happens until the pause ends.

use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_status::ReportedRole;
use hive_status::problem::Code;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::snapshots::has_words;
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};

use crate::helpers::commands::{
    assert_succeeds, cli_command, pause_failovers, resume_failovers, run_cli, wait_for_explanation,
    wait_for_pause,
};
use crate::helpers::hive::{Hive, QUORUM_FLAGS, all_but};
use crate::helpers::problems::{
    read_status, wait_for_first_problem, wait_for_problem, wait_for_status,
};

#[test]
fn no_node_takes_over_from_a_dead_leader_in_a_pause() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 200, 2);
    let others = all_but(before.leader);
    assert_succeeds(cli_command(&hive, others[0], &["pause", "--by", "Ada"]));
    (1..=3).for_each(|host| wait_for_first_problem(&hive, host, Code::Paused));
    hive.kill(before.leader, NodePart::Both);
    for host in others {
        wait_for_status(&hive, host, "the leader is lost", |status| status.leader.is_none());
    }
    wait::holds_for("no node takes over", Duration::from_secs(4), || {
        others.into_iter().all(|host| {
            read_status(&hive, host).role != ReportedRole::Leader
                && hive.info_field(host, "role").as_deref() != Some("master")
        })
    });
    assert_succeeds(cli_command(&hive, others[1], &["resume", "--by", "Bob"]));
    let after = hive.wait_until_stable();
    wait_for_pause(&mut hive, false);
    assert_ne!(after.master, before.master);
    for (asked, request, name) in [(others[0], "pause", "Ada"), (others[1], "resume", "Bob")] {
        let journal = read_status(&hive, asked).transitions;
        let reason = &journal.iter().find(|it| it.request == request).expect(request).reason;
        assert!(has_words(reason, &[name, "127.0.0.1"]), "{reason}");
        for host in others {
            wait_for_explanation(&hive, host, &[], &[reason]);
        }
    }
    put_with_retry(&hive, others[0], "again", "written");
    assert_all_have_keys(&mut hive, after.leader, &keys);
}

/// The leader, which received the request, dies in the pause. Another node takes over at its end.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_pause_ends_by_itself_without_its_leader() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let followers = all_but(before.leader);
    // A short pause might be over before the test has seen it, so a long one comes first.
    let output = assert_succeeds(cli_command(&hive, before.leader, &["pause", "--for", "1h"]));
    assert!(output.contains("60 min"), "{output}");
    wait_for_pause(&mut hive, true);
    let long_ends = followers.map(|host| read_status(&hive, host).pause_ends.expect("an end"));

    let paused_at = Instant::now();
    assert_succeeds(cli_command(&hive, before.leader, &["pause", "--for", "4s"]));
    for (host, long_end) in followers.into_iter().zip(long_ends) {
        // Up to the tens of minutes, because the reported end varies by milliseconds.
        let long_end = &long_end[.."2026-01-01T00:0".len()];
        wait_for_status(&hive, host, "the pause is shortened", |status| {
            status.pause_ends.as_deref().is_none_or(|end| end < long_end)
        });
    }
    hive.kill(before.leader, NodePart::Both);
    assert_ne!(hive.wait_until_stable().master, before.master);
    assert!(paused_at.elapsed() >= Duration::from_secs(3), "the pause ended with its leader");
    wait_for_pause(&mut hive, false);
}

/// The sidecars restart one after another, the leader's first. Clients of the other nodes notice
/// nothing, and the pause and the master stay.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_pause_outlives_restarts() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    pause_failovers(&mut hive, before.leader);
    let others = all_but(before.leader);
    let mut keys = Vec::new();
    for host in [before.leader, others[0], others[1]] {
        let writers = WriterGroup::start(&hive, &format!("without{host}"), &all_but(host), 2);
        hive.kill(host, NodePart::Sidecar);
        writers.wait_for(50);
        hive.restart(host, NodePart::Sidecar);
        // An acting leader needs a moment to hand the leadership back.
        wait::until("the node with the master leads", || {
            let now = hive.wait_until_stable();
            assert_eq!(now.master, before.master, "after the restart of node {host}");
            now.leader == before.leader
        });
        wait_for_pause(&mut hive, true);
        writers.wait_for(20);
        let written = writers.stop();
        written.assert_no_errors();
        keys.extend(written.acked);
    }
    assert_all_have_keys(&mut hive, before.leader, &keys);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);

    // If the pause causes an outage, `status` names the pause and its cure right after the outage.
    hive.kill(before.leader, NodePart::Both);
    wait_for_problem(&hive, others[0], Code::NoLeader, "");
    wait_for_first_problem(&hive, others[0], Code::Paused);
    let output = run_cli(&hive, others[0], &["status"]).text;
    assert!(output.lines().nth(1).is_some_and(|it| it.contains("redis-hive resume")), "{output}");
    resume_failovers(&mut hive, others[0]);
    hive.wait_until_stable();
}

/// With a quorum, the lease ends with the leader's sidecar. The pause has no end, so writes only
/// continue if the other nodes vote for the sidecar that returns.
#[test]
#[ignore = "a part of `tests/run all`"]
fn writes_continue_after_the_leader_restarts_in_a_pause() {
    let Some(mut hive) = Hive::with_flags(3, &QUORUM_FLAGS) else { return };
    let before = hive.wait_until_stable();
    pause_failovers(&mut hive, before.leader);
    let follower = hive.follower(before);
    let writer = Writer::start_slow(&hive, "meanwhile", &[hive.write_addr(follower)]);
    for _ in 0..2 {
        hive.kill(before.leader, NodePart::Sidecar);
        hive.restart(before.leader, NodePart::Sidecar);
        put_with_retry(&hive, before.leader, "again", "written");
        assert_eq!(hive.wait_until_stable().master, before.master);
        writer.wait_for(20);
        wait_for_pause(&mut hive, true);
    }
}
