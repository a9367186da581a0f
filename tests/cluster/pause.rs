//! Pause mode: nothing fails over until somebody resumes.

use std::time::{Duration, Instant};

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_has_keys, put_with_retry, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::run_cli;

#[track_caller]
fn wait_for_pause(hive: &mut TestHive, paused: bool) {
    let hosts = hive.running_hosts();
    wait::until(&format!("paused: {paused} at {hosts:?}"), || {
        let reports_pause = |host: &u8| hive.status(*host).is_some_and(|s| s["paused"] == paused);
        hosts.iter().all(reports_pause)
    });
}

/// The leader dies in pause mode: nobody takes over before the end of it.
#[test]
fn nobody_fails_over_in_pause_mode() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 200, 2);
    let follower = hive.follower(before);
    let output = run_cli(&hive, follower, &["pause", "--by", "Ada"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    wait_for_pause(&mut hive, true);
    for host in 1..=3 {
        let status = run_cli(&hive, host, &["status"]);
        assert!(status.text.contains("paused: no failover until"), "{status:?}");
    }
    hive.kill(before.leader, NodePart::Both).expect("kill");
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    wait::holds_for("nobody takes over", Duration::from_secs(4), || {
        let leads = |host: &u8| hive.status_text(*host, "/role") == "leader";
        let master = |host: &u8| hive.info_field(*host, "role").as_deref() == Some("master");
        !others.iter().any(|host| leads(host) || master(host))
    });
    assert_eq!(run_cli(&hive, others[1], &["resume", "--by", "Bob"]).code, Some(0));
    let after = hive.wait_until_stable();
    wait_for_pause(&mut hive, false);
    for host in &others {
        let output = run_cli(&hive, *host, &["explain"]);
        let text = output.text.split_whitespace().collect::<Vec<_>>().join(" ");
        let both = ["Ada at 127.0.0.1 requested a pause", "Bob at 127.0.0.1 requested the end"];
        assert!(both.iter().all(|part| text.contains(part)), "{host}: {output:?}");
    }
    assert_ne!(after.master, before.master);
    put_with_retry(&hive, others[0], "again", "written");
    assert_has_keys(&hive, after.leader, &others, &keys);
}

/// The leader, which was asked, dies with its Redis in a pause that has an end: then another node takes over.
#[test]
fn a_pause_ends_by_itself_without_its_leader() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let output = run_cli(&hive, before.leader, &["pause", "--for", "4s"]);
    assert!(output.code == Some(0) && output.text.contains("paused for 4 s"), "{output:?}");
    wait_for_pause(&mut hive, true);
    let follower = hive.follower(before);
    let ends = hive.status(follower).expect("a status")["pause_ends"].clone();
    assert!(ends.as_str().is_some_and(|ends| ends.starts_with("20")), "{ends}");
    hive.kill(before.leader, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_eq!(hive.status(after.leader).expect("a status")["paused"], false);
}

/// Every hive restarts in pause mode, one after another, the leader's first: writes go on, the
/// pause stays, and nothing has moved.
#[test]
fn pause_mode_outlives_restarts() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    assert_eq!(run_cli(&hive, before.leader, &["pause"]).code, Some(0));
    wait_for_pause(&mut hive, true);
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    let mut keys = Vec::new();
    for host in [before.leader, others[0], others[1]] {
        let undisturbed: Vec<Writer> = (1..=3)
            .filter(|other| *other != host)
            .map(|other| {
                Writer::start(&hive, &format!("{host}by{other}"), &[hive.write_addr(other)])
            })
            .collect();
        hive.kill(host, NodePart::Sidecar).expect("kill");
        undisturbed.iter().for_each(|w| w.wait_for(50));
        hive.restart(host, NodePart::Sidecar).expect("revive");
        // An acting leader needs a moment to hand back.
        wait::until("the node with the master leads", || {
            let now = hive.wait_until_stable();
            assert_eq!(now.master, before.master, "after {host}");
            now.leader == before.leader
        });
        wait_for_pause(&mut hive, true);
        for writer in undisturbed {
            writer.wait_for(20);
            let written = writer.stop();
            written.assert_no_errors();
            keys.extend(written.acked);
        }
    }
    assert_has_keys(&hive, before.leader, &[1, 2, 3], &keys);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs, "somebody copied again");

    // Now the pause is the cause of an outage, and `status` begins with it and with its cure.
    hive.kill(before.leader, NodePart::Both).expect("kill");
    let output = wait::until("there is no leader", || {
        Some(run_cli(&hive, others[0], &["status"]).text)
            .filter(|output| output.contains("no leader"))
    });
    let first = output.lines().next().unwrap_or_default();
    assert!(first.starts_with("! paused") && first.contains("redis-hive resume"), "{output}");
    assert_eq!(run_cli(&hive, others[0], &["resume"]).code, Some(0));
    wait_for_pause(&mut hive, false);
    hive.wait_until_stable();
}

/// With a quorum the lease ends with the leader's sidecar. The other nodes may not lead in a pause, so they have to vote
/// for the sidecar that returns.
#[test]
fn writes_continue_soon_after_the_leader_restarts_in_a_pause() {
    let hive =
        TestHive::with_options(3, |o| o.sidecar_args = ["--quorum", "2"].map(String::from).into());
    let Some(mut hive) = hive else { return };
    let before = hive.wait_until_stable();
    assert_eq!(run_cli(&hive, before.leader, &["pause"]).code, Some(0));
    wait_for_pause(&mut hive, true);
    let follower = hive.follower(before);
    let writer = Writer::start(&hive, "load", &[hive.write_addr(follower)]);
    let mut waits = Vec::new();
    // A busy machine may delay one restart.
    while waits.iter().filter(|waited| **waited < Duration::from_secs(5)).count() < 2 {
        assert!(waits.len() < 3, "writes stopped for {waits:?}");
        writer.wait_for(50);
        hive.kill(before.leader, NodePart::Sidecar).expect("kill");
        hive.restart(before.leader, NodePart::Sidecar).expect("revive");
        let restarted = Instant::now();
        put_with_retry(&hive, before.leader, "again", "written");
        put_with_retry(&hive, follower, "again", "written");
        waits.push(restarted.elapsed());
        assert_eq!(hive.wait_until_stable().master, before.master);
    }
    println!("writes stopped for {waits:?}");
}
