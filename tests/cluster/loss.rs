//! Somebody is lost: the leader's or a follower's hive, Redis or both, by kill or by SIGTERM. Other tests kill the
//! leader's hive (`load`), and Redis servers of followers (`basics`).

use std::time::Duration;

use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::keys::{assert_has_keys, write_keys};
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    Follower,
    Leader,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Termination {
    Killed,
    Stopped,
}

/// Longest accepted time without writes. `benches/` measures the exact time; this limit only distinguishes a failover
/// from a timeout.
const MAX_FAILOVER_OUTAGE: Duration = Duration::from_secs(3);

macro_rules! losses {
    ($($name:ident: $who:ident $part:ident $how:ident;)*) => {
        $(
            #[test]
            fn $name() {
                run_loss(Victim::$who, NodePart::$part, Termination::$how);
            }
        )*
    };
}

losses! {
    a_followers_sidecar_is_killed: Follower Sidecar Killed;
    a_followers_sidecar_is_stopped: Follower Sidecar Stopped;
    a_followers_redis_is_stopped: Follower Redis Stopped;
    a_follower_is_stopped: Follower Both Stopped;
    the_leaders_redis_is_killed: Leader Redis Killed;
    the_leader_is_killed: Leader Both Killed;
    the_leaders_sidecar_is_stopped: Leader Sidecar Stopped;
    the_leaders_redis_is_stopped: Leader Redis Stopped;
    the_leader_is_stopped: Leader Both Stopped;
}

fn run_loss(role: Victim, part: NodePart, termination: Termination) {
    let Some(mut hive) = TestHive::with_options(3, |o| {
        o.sidecar_args = ["--drain-timeout", "1s"].map(String::from).into();
    }) else {
        return;
    };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 500, 2);
    let follower = hive.follower(before);
    let victim = if role == Victim::Leader { before.leader } else { follower };
    let others: Vec<u8> = (1..=3).filter(|h| *h != victim).collect();
    let alive: Vec<u8> = if part == NodePart::Sidecar { vec![1, 2, 3] } else { others.clone() };
    let full_syncs = hive.full_sync_counts(&alive);
    let addrs: Vec<_> = others.iter().map(|h| hive.write_addr(*h)).collect();
    let writer = Writer::start(&hive, "meanwhile", &addrs);

    match termination {
        Termination::Killed => hive.kill(victim, part).expect("kill"),
        Termination::Stopped => {
            assert!(hive.stop(victim, part, Duration::from_secs(30)).expect("stop"), "it stays");
        }
    }
    let after = hive.wait_until_stable();
    writer.wait_for(100);
    assert_has_keys(&hive, after.leader, &alive, &keys);
    assert_eq!(hive.full_sync_counts(&alive), full_syncs, "somebody copied again");

    hive.restart(victim, part).expect("revive");
    let recovered = hive.wait_until_stable();
    assert_eq!(recovered.master, after.master, "who comes back takes nothing over");
    assert!(
        role == Victim::Leader || recovered.is_unchanged_from(before),
        "a follower's return changes nothing"
    );
    assert_has_keys(&hive, victim, &[1, 2, 3], &keys);
    if part == NodePart::Sidecar {
        assert_eq!(hive.full_sync_counts(&alive), full_syncs, "somebody copied again");
    }

    let written = writer.stop();
    assert_expected_change(role, (before, after), written.errors.len());
    assert!(
        written.longest_outage < MAX_FAILOVER_OUTAGE,
        "no write for {:?}",
        written.longest_outage
    );
    let handed_over = termination == Termination::Stopped && part != NodePart::Redis;
    if after.master == before.master || handed_over {
        // The very same Redis serves on, or its successor had everything: what was acknowledged
        // is there.
        assert_has_keys(&hive, after.leader, &[1, 2, 3], &written.acked);
    }
}

/// What must and must not have changed.
#[track_caller]
fn assert_expected_change(role: Victim, (before, after): (Agreement, Agreement), errors: usize) {
    match role {
        Victim::Follower => {
            assert!(after.is_unchanged_from(before), "a lost follower changes nothing: {after:?}");
            assert_eq!(errors, 0, "clients of other hives were disturbed");
        }
        Victim::Leader => {
            assert_ne!(after.master, before.master);
            assert_eq!(after.leader, after.master);
            assert!(after.epoch > before.epoch);
        }
    }
}
