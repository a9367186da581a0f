//! The leader's sidecar dies while its Redis lives. Another node becomes the acting leader with the
//! same master. It hands the leadership back if the sidecar returns soon, and otherwise moves the
//! master.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::agreement::Agreement;
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys};
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};

use crate::helpers::commands::{pause_failovers, resume_failovers};
use crate::helpers::hive::{Hive, all_but};
use crate::helpers::problems::{read_status, wait_for_status};

/// An acting leader moves the master when the sidecar there has been dead for this long. No flag
/// sets this time, but a pause of failovers keeps the master where it is.
const SIDECAR_DEAD_TIMEOUT: Duration = Duration::from_secs(2);

/// No acknowledged write is lost, and no replica needs a full sync. If the sidecar returns in time,
/// the master stays and clients of the other nodes notice nothing.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_leaders_sidecar_restarts_under_load() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let others = all_but(before.leader);
    let undisturbed = WriterGroup::start(&hive, "undisturbed", &others, 8);
    // This client of the dying sidecar reconnects to another node.
    let addrs = [before.leader, others[0]].map(|host| hive.write_addr(host));
    let reconnecting = Writer::start(&hive, "reconnecting", &addrs);
    undisturbed.wait_for(100);

    let killed_at = Instant::now();
    kill_sidecar_and_wait_for_acting_leader(&mut hive, before);
    reconnecting.wait_for(10);
    hive.restart(before.leader, NodePart::Sidecar);
    let after = wait_until_leader_has_master(&hive);
    let has_moved = after.master != before.master;
    assert!(!has_moved || killed_at.elapsed() >= SIDECAR_DEAD_TIMEOUT, "the master moved early");
    reconnecting.wait_for(100);
    undisturbed.wait_for(100);

    let written = undisturbed.stop();
    if !has_moved {
        written.assert_no_errors();
    }
    assert_all_have_keys(&mut hive, 1, &[written.acked, reconnecting.stop().acked].concat());
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
}

/// The acting leader moves the master to a node with a sidecar, by a switchover.
#[test]
fn the_leaders_sidecar_dies_and_stays_away() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let others = all_but(before.leader);
    let writers = WriterGroup::start(&hive, "meanwhile", &others, 4);
    kill_sidecar_and_wait_for_acting_leader(&mut hive, before);
    let moved = wait::until("the acting leader moves the master", || {
        hive.agreement(&others).filter(|now| now.master != before.master)
    });
    assert_eq!(moved.leader, moved.master);
    writers.wait_for(50);
    let acked = writers.stop().acked;
    assert_has_keys(&hive, moved.leader, &others, &acked);
    hive.restart(before.leader, NodePart::Sidecar);
    hive.assert_stable_as(moved);
    assert_has_keys(&hive, moved.leader, &[before.leader], &acked);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
}

/// After the third death in a minute the master moves, although the sidecar returns every time.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_sidecar_that_keeps_dying_loses_the_master() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let writers = WriterGroup::start(&hive, "meanwhile", &all_but(before.leader), 3);
    restart_sidecar_twice(&mut hive, before);
    kill_sidecar_and_wait_for_acting_leader(&mut hive, before);
    hive.restart(before.leader, NodePart::Sidecar);
    assert_ne!(wait_until_leader_has_master(&hive).master, before.master);
    let after = hive.wait_until_stable();
    writers.wait_for(20);
    assert_all_have_keys(&mut hive, after.leader, &writers.stop().acked);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
}

/// At the third death no other Redis can take over. The node that started last is preferred as the
/// successor, but the master must not be told to replicate from itself.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_is_never_its_own_successor() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let others = all_but(before.leader);
    let writers = WriterGroup::start(&hive, "meanwhile", &others, 2);
    restart_sidecar_twice(&mut hive, before);
    others.into_iter().for_each(|host| hive.freeze(host, NodePart::Redis));
    kill_sidecar_and_wait_for_acting_leader(&mut hive, before);
    hive.restart(before.leader, NodePart::Sidecar);
    wait_for_status(&hive, before.leader, "there is a leader", |status| status.leader.is_some());
    let own_ip = Some(hive.ip(before.master).to_string());
    wait::holds_for("the master does not replicate from itself", Duration::from_secs(2), || {
        hive.info_field(before.master, "master_host") != own_ip
    });
    others.into_iter().for_each(|host| hive.thaw(host, NodePart::Redis));
    let after = hive.wait_until_stable();
    writers.wait_for(20);
    assert_all_have_keys(&mut hive, after.leader, &writers.stop().acked);
}

/// Lets the leader's sidecar die twice, and checks that it gets the leadership back each time.
#[track_caller]
fn restart_sidecar_twice(hive: &mut Hive, before: Agreement) {
    // A slow restart would exceed `SIDECAR_DEAD_TIMEOUT`.
    pause_failovers(hive, before.leader);
    for _ in 0..2 {
        kill_sidecar_and_wait_for_acting_leader(hive, before);
        hive.restart(before.leader, NodePart::Sidecar);
        assert_eq!(wait_until_leader_has_master(hive).master, before.master);
    }
    resume_failovers(hive, before.leader);
}

/// The journal is read instead of the current state, because the master may have moved by then.
#[track_caller]
fn kill_sidecar_and_wait_for_acting_leader(hive: &mut Hive, before: Agreement) {
    let old_epoch = read_status(hive, before.leader).epoch;
    hive.kill(before.leader, NodePart::Sidecar);
    let old_leader = IpAddr::from(hive.ip(before.leader));
    let entries = all_but(before.leader).map(|host| {
        wait::until("another node leads", || {
            read_status(hive, host).transitions.into_iter().find(|entry| {
                entry.epoch > old_epoch && entry.leader.is_some_and(|leader| leader != old_leader)
            })
        })
    });
    // A slow follower may miss a leadership that moves the master at once.
    let first = entries.iter().min_by_key(|entry| entry.epoch).expect("two entries");
    assert_eq!(first.to, Some(hive.redis_addr(before.master)), "a living master stays");
}

#[track_caller]
fn wait_until_leader_has_master(hive: &Hive) -> Agreement {
    wait::until("the leader's own Redis is the master", || {
        hive.agreement(&[1, 2, 3]).filter(|now| now.leader == now.master)
    })
}
