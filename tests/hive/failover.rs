//! A sidecar, a Redis or a whole node is killed or stopped, and no key is lost that a reachable
//! copy had. `acting_leader.rs` kills the leader's sidecar alone.
//!
//! These hives have timeouts of a minute. So each test also shows that the nodes notice a death by
//! its closed connections, without waiting for a timeout.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::{WriteCommand, Writer, WriterGroup, WriterOptions};

use crate::helpers::hive::{Hive, all_but};
use crate::helpers::problems::{read_status, wait_for_status};
use crate::helpers::servers::{
    SILENT_LOAD_REASON, SLOW_KEY_COUNT, SLOW_LOAD_ARGS, open, speed_up_loading,
    wait_for_loading_redis, write_keys_at_once,
};
use crate::helpers::switchover::switch_over_to;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    Follower,
    Leader,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Termination {
    /// SIGKILL.
    Killed,
    /// SIGTERM.
    Stopped,
}

/// Defines one test of [`assert_loss_is_survived`] for each row.
macro_rules! loss_tests {
    ($($(#[$attribute:meta])* $name:ident: $victim:ident $part:ident $termination:ident;)*) => {
        $(
            #[test]
            $(#[$attribute])*
            fn $name() {
                let termination = Termination::$termination;
                assert_loss_is_survived(Victim::$victim, NodePart::$part, termination);
            }
        )*
    };
}

loss_tests! {
    #[ignore = "a part of `tests/run all`"]
    a_followers_sidecar_is_killed: Follower Sidecar Killed;
    #[ignore = "a part of `tests/run all`"]
    a_followers_sidecar_is_stopped: Follower Sidecar Stopped;
    #[ignore = "a part of `tests/run all`"]
    a_followers_redis_is_stopped: Follower Redis Stopped;
    #[ignore = "a part of `tests/run all`"]
    a_follower_is_stopped: Follower Both Stopped;
    #[ignore = "a part of `tests/run all`"]
    the_leaders_redis_is_killed: Leader Redis Killed;
    the_leader_is_killed: Leader Both Killed;
    #[ignore = "a part of `tests/run all`"]
    the_leaders_sidecar_is_stopped: Leader Sidecar Stopped;
    #[ignore = "a part of `tests/run all`"]
    the_leaders_redis_is_stopped: Leader Redis Stopped;
    the_leader_is_stopped: Leader Both Stopped;
}

/// Ends a part of one node and starts it again, while a client writes through the other nodes.
fn assert_loss_is_survived(victim: Victim, part: NodePart, termination: Termination) {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 500, 2);
    let host = if victim == Victim::Leader { before.leader } else { hive.follower(before) };
    let others = all_but(host);
    let living_servers = if part == NodePart::Sidecar { &[1, 2, 3][..] } else { &others };
    let full_syncs = hive.full_sync_counts(living_servers);
    let writer = Writer::start(&hive, "meanwhile", &others.map(|host| hive.write_addr(host)));

    match termination {
        Termination::Killed => hive.kill(host, part),
        Termination::Stopped => hive.stop_gracefully(host, part),
    }
    let after = hive.wait_until_stable();
    writer.wait_for(100);
    assert_has_keys(&hive, after.leader, living_servers, &keys);
    assert_eq!(hive.full_sync_counts(living_servers), full_syncs);

    hive.restart(host, part);
    let recovered = hive.wait_until_stable();
    assert_eq!(recovered.master, after.master, "a node that returns must not take over");
    assert_has_keys(&hive, host, &[1, 2, 3], &keys);
    if part == NodePart::Sidecar {
        assert_eq!(hive.full_sync_counts(living_servers), full_syncs);
    }

    let written = writer.stop();
    match victim {
        Victim::Follower => {
            assert!(after.is_unchanged_from(before), "{before:?} became {after:?}");
            assert!(recovered.is_unchanged_from(before), "{before:?} became {recovered:?}");
            written.assert_no_errors();
        }
        Victim::Leader => {
            assert_ne!(after.master, before.master);
            assert_eq!(after.leader, after.master);
            assert!(after.epoch > before.epoch);
        }
    }
    // Only a master that ends without a switchover may lose acknowledged writes.
    let was_switchover = termination == Termination::Stopped && part != NodePart::Redis;
    if victim == Victim::Follower || was_switchover {
        assert_has_keys(&hive, after.leader, &[1, 2, 3], &written.acked);
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_master_serves_while_all_followers_die_and_return_empty() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let writer = Writer::start(&hive, "alone", &[hive.write_addr(before.leader)]);
    let followers = all_but(before.leader);
    followers.into_iter().for_each(|host| hive.kill(host, NodePart::Both));
    writer.wait_for(300);
    hive.assert_stable_as(before);
    followers.into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    hive.assert_stable_as(before);
    let written = writer.stop();
    written.assert_no_errors();
    assert_all_have_keys(&mut hive, before.leader, &[keys, written.acked].concat());
}

/// Clients of that follower are served too, while its Redis is down.
#[test]
#[ignore = "a part of `tests/run all`"]
fn every_node_serves_writes_while_a_followers_redis_keeps_dying() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 3);
    for _ in 0..3 {
        hive.kill(follower, NodePart::Redis);
        writers.wait_for(50);
        hive.restart(follower, NodePart::Redis);
        hive.assert_stable_as(before);
    }
    let written = writers.stop();
    written.assert_no_errors();
    assert_all_have_keys(&mut hive, 1, &written.acked);
}

/// The new Redis is there before its absence can be noticed. It starts as a replica of nothing, so
/// it cannot replace the data of the replicas with its empty data set.
#[test]
fn the_leaders_redis_restarts_empty_at_once() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    for round in 0..3 {
        let before = hive.wait_until_stable();
        let keys = write_keys(&hive, before.leader, &format!("round{round}"), 500, 2);
        hive.kill(before.master, NodePart::Redis);
        hive.restart(before.master, NodePart::Redis);
        assert_ne!(hive.wait_until_stable().master, before.master, "an empty Redis is the master");
        assert_all_have_keys(&mut hive, before.leader, &keys);
    }
}

/// Two masters die one after the other.
#[test]
#[ignore = "a part of `tests/run all`"]
fn survivors_of_failovers_resync_partially() {
    let Some(mut hive) = Hive::with_nodes(4) else { return };
    let mut survivors = vec![1, 2, 3, 4];
    for round in 0..2 {
        let before = hive.wait_until_stable();
        survivors.retain(|host| *host != before.master);
        let keys = write_keys(&hive, before.leader, &format!("kept{round}"), 200, survivors.len());
        let full_syncs = hive.full_sync_counts(&survivors);
        let writers = WriterGroup::start(&hive, &format!("meanwhile{round}"), &survivors, 3);
        hive.kill(before.master, NodePart::Both);
        let after = hive.wait_until_stable();
        writers.wait_for(20);
        assert_has_keys(&hive, after.leader, &survivors, &keys);
        assert_eq!(hive.full_sync_counts(&survivors), full_syncs);
    }
}

/// Between equal copies the earlier election timestamp wins, and between equal timestamps the lower
/// address as a number: .9 before .10. Timestamps have milliseconds, so a round may or may not have
/// equal ones. The unit tests of the election always have that case.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_earlier_timestamp_and_then_the_lower_address_wins() {
    let Some(mut hive) = Hive::with_options(0, |options| {
        // A ping that reaches only one replica would make the copies unequal.
        options.add_redis_args(&["--repl-ping-replica-period", "3600", "--repl-timeout", "7200"]);
    }) else {
        return;
    };
    [11, 9, 10].into_iter().for_each(|host| hive.start(host));
    for _ in 0..5 {
        switch_over_to(&mut hive, 11);
        wait::until("the copies are equal", || {
            let offset = |host| hive.info_counter(host, "master_repl_offset");
            offset(9) == offset(11) && offset(10) == offset(11)
        });
        hive.kill(11, NodePart::Both);
        let leader = hive.wait_until_stable().leader;
        let [nine, ten] = [9, 10].map(|host| read_status(&hive, host).election_timestamp);
        assert_eq!(leader, if nine <= ten { 9 } else { 10 }, "timestamps: {nine} and {ten}");
        if nine == ten {
            return;
        }
        hive.restart(11, NodePart::Both);
    }
}

/// The replica has received the whole file, so it becomes the master once it has loaded the file.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_master_dies_while_the_only_replica_loads() {
    let Some(mut hive) = Hive::with_nodes(1) else { return };
    if hive.is_too_old(SILENT_LOAD_REASON) {
        return;
    }
    let keys = write_keys_at_once(&mut open(&hive, hive.write_addr(1)), "kept", SLOW_KEY_COUNT, 8);
    hive.start_with(2, &[], &SLOW_LOAD_ARGS);
    wait_for_loading_redis(&hive, &[2]);
    hive.kill(1, NodePart::Both);
    wait_for_status(&hive, 2, "the leader is lost", |status| status.leader.is_none());
    wait::holds_for("node 2 does not lead while it loads", Duration::from_secs(1), || {
        hive.agreement(&[2]).is_none()
    });
    assert_eq!(hive.info_counter(2, "loading"), 1, "the load ended too early for this test");
    speed_up_loading(&hive, 2);
    assert_eq!(hive.wait_until_stable().master, 2);
    assert_has_keys(&hive, 2, &[2], &keys);
    hive.restart(1, NodePart::Both);
    assert_eq!(hive.wait_until_stable().master, 2);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// The oldest node is killed and started empty twenty times. No write that a replica has confirmed
/// may be lost.
#[test]
#[ignore = "a part of `tests/run all`"]
fn confirmed_writes_survive_twenty_restarts_of_the_oldest_node() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let options = WriterOptions::for_hive(&hive, &[1, 2, 3].map(|host| hive.write_addr(host)));
    let options = WriterOptions { command: WriteCommand::SetAndWait, ..options };
    let writer = Writer::start_with("confirmed", options);
    for oldest in (1..=3).cycle().take(20) {
        hive.kill(oldest, NodePart::Both);
        hive.restart(oldest, NodePart::Both);
        hive.wait_until_stable();
        writer.wait_for(1);
    }
    assert_has_keys(&hive, 1, &[1, 2, 3], &writer.stop().acked);
}
