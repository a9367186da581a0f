//! Pause mode: nothing fails over until somebody resumes.

use std::time::{Duration, Instant};

use hive_test_support::clients::{Writer, assert_kept, fill, put_soon};
use hive_test_support::harness::{Hive, SOON, holds_for, wait_until};
use redis_hive::cli::dev::nodes::Part;

use super::asks::cli;

#[track_caller]
fn wait_for_pause(hive: &mut Hive, paused: bool) {
    let hosts = hive.up();
    wait_until(&format!("paused: {paused} at {hosts:?}"), SOON, || {
        let says = |host: &u8| hive.status(*host).is_some_and(|s| s["paused"] == paused);
        hosts.iter().all(says).then_some(())
    });
}

/// The leader dies in pause mode: nobody takes over before the end of it.
#[test]
fn nobody_fails_over_in_pause_mode() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let keys = fill(&hive, before.leader, "kept", 200, 2);
    let follower = hive.follower(before);
    let said = cli(&hive, follower, &["pause", "--by", "Ada"]);
    assert_eq!(said.code, Some(0), "{said:?}");
    wait_for_pause(&mut hive, true);
    for host in 1..=3 {
        let status = cli(&hive, host, &["status"]);
        assert!(status.text.contains("paused: no failover until"), "{status:?}");
    }
    hive.kill(before.leader, Part::Both).expect("kill");
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    holds_for("nobody takes over", Duration::from_secs(4), || {
        let leads = |host: &u8| hive.status_text(*host, "/role") == "leader";
        let master = |host: &u8| hive.info(*host, "role").as_deref() == Some("master");
        !others.iter().any(|host| leads(host) || master(host))
    });
    assert_eq!(cli(&hive, others[1], &["resume", "--by", "Bob"]).code, Some(0));
    let after = hive.settle();
    wait_for_pause(&mut hive, false);
    for host in &others {
        let said = cli(&hive, *host, &["explain"]);
        let text = said.text.split_whitespace().collect::<Vec<_>>().join(" ");
        let both = ["Ada at 127.0.0.1 requested a pause", "Bob at 127.0.0.1 requested the end"];
        assert!(both.iter().all(|part| text.contains(part)), "{host}: {said:?}");
    }
    assert_ne!(after.master, before.master);
    put_soon(&hive, others[0], "again", "written");
    assert_kept(&hive, after.leader, &others, &keys);
}

/// The leader, which was asked, dies with its Redis in a pause that has an end: then another node takes over.
#[test]
fn a_pause_ends_by_itself_without_its_leader() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let said = cli(&hive, before.leader, &["pause", "--for", "4s"]);
    assert!(said.code == Some(0) && said.text.contains("paused for 4 s"), "{said:?}");
    wait_for_pause(&mut hive, true);
    let follower = hive.follower(before);
    let ends = hive.status(follower).expect("a status")["pause_ends"].clone();
    assert!(ends.as_str().is_some_and(|ends| ends.starts_with("20")), "{ends}");
    hive.kill(before.leader, Part::Both).expect("kill");
    let after = hive.settle();
    assert_ne!(after.master, before.master);
    assert_eq!(hive.status(after.leader).expect("a status")["paused"], false);
}

/// Every hive restarts in pause mode, one after another, the leader's first: writes go on, the
/// pause stays, and nothing has moved.
#[test]
fn pause_mode_outlives_restarts() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    let full = hive.fulls(&[1, 2, 3]);
    assert_eq!(cli(&hive, before.leader, &["pause"]).code, Some(0));
    wait_for_pause(&mut hive, true);
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    let mut keys = Vec::new();
    for host in [before.leader, others[0], others[1]] {
        let undisturbed: Vec<Writer> = (1..=3)
            .filter(|other| *other != host)
            .map(|other| Writer::start(&hive, &format!("{host}by{other}"), &[hive.proxy(other)]))
            .collect();
        hive.kill(host, Part::Hive).expect("kill");
        undisturbed.iter().for_each(|w| w.wait_for(50));
        hive.revive(host, Part::Hive).expect("revive");
        // An acting leader needs a moment to hand back.
        wait_until("the node with the master leads", SOON, || {
            let now = hive.settle();
            assert_eq!(now.master, before.master, "after {host}");
            (now.leader == before.leader).then_some(())
        });
        wait_for_pause(&mut hive, true);
        for writer in undisturbed {
            writer.wait_for(20);
            let written = writer.stop();
            assert_eq!(written.errors, 0, "{:?}", written.first_error);
            keys.extend(written.acked);
        }
    }
    assert_kept(&hive, before.leader, &[1, 2, 3], &keys);
    assert_eq!(hive.fulls(&[1, 2, 3]), full, "somebody copied again");

    // Now the pause is the cause of an outage, and `status` begins with it and with its cure.
    hive.kill(before.leader, Part::Both).expect("kill");
    let said = wait_until("there is no leader", SOON, || {
        Some(cli(&hive, others[0], &["status"]).text).filter(|said| said.contains("no leader"))
    });
    let first = said.lines().next().unwrap_or_default();
    assert!(first.starts_with("! paused") && first.contains("redis-hive resume"), "{said}");
    assert_eq!(cli(&hive, others[0], &["resume"]).code, Some(0));
    wait_for_pause(&mut hive, false);
    hive.settle();
}

/// With a quorum the lease ends with the leader's sidecar. The other nodes may not lead in a pause, so they have to vote
/// for the sidecar that returns.
#[test]
fn writes_continue_soon_after_the_leader_restarts_in_a_pause() {
    let hive = Hive::with(3, |o| o.hive_args = ["--quorum", "2"].map(String::from).into());
    let Some(mut hive) = hive else { return };
    let before = hive.settle();
    assert_eq!(cli(&hive, before.leader, &["pause"]).code, Some(0));
    wait_for_pause(&mut hive, true);
    let follower = hive.follower(before);
    let writer = Writer::start(&hive, "load", &[hive.proxy(follower)]);
    let mut waits = Vec::new();
    // A busy machine may delay one restart.
    while waits.iter().filter(|waited| **waited < Duration::from_secs(5)).count() < 2 {
        assert!(waits.len() < 3, "writes stopped for {waits:?}");
        writer.wait_for(50);
        hive.kill(before.leader, Part::Hive).expect("kill");
        hive.revive(before.leader, Part::Hive).expect("revive");
        let restarted = Instant::now();
        put_soon(&hive, before.leader, "again", "written");
        put_soon(&hive, follower, "again", "written");
        waits.push(restarted.elapsed());
        assert_eq!(hive.settle().master, before.master);
    }
    println!("writes stopped for {waits:?}");
}
