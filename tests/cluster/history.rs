//! Every survivor keeps its history: who lived through a change resyncs partially, or not at all.

use std::time::Duration;

use hive_test_support::hive::{MAX_OUTAGE, TestHive};
use hive_test_support::keys::{assert_has_keys, put, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::WriterGroup;
use redis_hive::cli::dev::nodes::NodePart;

/// The leader's hive dies and stays away: its regent moves the master to a living pair, as a
/// planned change.
#[test]
fn the_leaders_sidecar_dies_and_stays_away() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    let writers = WriterGroup::start(&hive, "meanwhile", &others, 4);
    hive.kill(before.leader, NodePart::Sidecar).expect("kill");
    wait::until("a regent leads with the same master", || {
        let now = hive.agreement(&others)?;
        (now.leader != before.leader).then_some(())
    });
    let moved = wait::until("the regent moves the master", || {
        hive.agreement(&others).filter(|now| now.master != before.master)
    });
    assert_eq!(moved.leader, moved.master, "{moved:?}");
    writers.wait_for(50);
    let (keys, errors, pauses) = writers.stop();
    println!("{errors} errors, worst pause {:?}", pauses.last());
    assert!(pauses.iter().all(|pause| *pause < MAX_OUTAGE), "{pauses:?}");
    assert_has_keys(&hive, moved.leader, &[1, 2, 3], &keys);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs, "somebody copied again");
    hive.restart(before.leader, NodePart::Sidecar).expect("revive");
    hive.assert_stable_as(moved);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs, "somebody copied again");
}

/// The leader's hive dies for the third time in a minute: the master moves to another pair, by a
/// planned change, although that hive is back every time.
#[test]
fn a_sidecar_that_keeps_dying_loses_the_master() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    let writers = WriterGroup::start(&hive, "meanwhile", &others, 3);
    for death in 1..=3 {
        hive.kill(before.leader, NodePart::Sidecar).expect("kill");
        wait::until("a regent leads", || {
            hive.agreement(&others).filter(|n| n.leader != before.leader)
        });
        hive.restart(before.leader, NodePart::Sidecar).expect("revive");
        wait::until(&format!("the end of death {death}"), || {
            let now = hive.agreement(&[1, 2, 3])?;
            (now.leader == now.master && (death < 3 || now.master != before.master)).then_some(())
        });
    }
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    writers.wait_for(20);
    let (keys, errors, pauses) = writers.stop();
    println!("{errors} errors, worst pause {:?}", pauses.last());
    assert!(pauses.iter().all(|pause| *pause < MAX_OUTAGE), "{pauses:?}");
    assert_has_keys(&hive, after.leader, &[1, 2, 3], &keys);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs, "somebody copied again");
}

/// The same while no other Redis can take over for a moment: the master is not told to replicate
/// itself, although its own hive is the youngest.
#[test]
fn a_master_is_never_its_own_successor() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    let writers = WriterGroup::start(&hive, "meanwhile", &others, 2);
    for death in 1..=3 {
        if death == 3 {
            others.iter().for_each(|h| hive.freeze(*h, NodePart::Redis).expect("freeze"));
        }
        hive.kill(before.leader, NodePart::Sidecar).expect("kill");
        let acting = || hive.agreement(&others).filter(|now| now.leader != before.leader);
        wait::until("a regent leads", acting);
        hive.restart(before.leader, NodePart::Sidecar).expect("revive");
        if death < 3 {
            let returned = || hive.agreement(&[1, 2, 3]).filter(|now| now.leader == before.leader);
            wait::until("the leadership is back beside the master", returned);
        }
    }
    let own = hive.ip(before.master).to_string();
    wait::holds_for("it does not replicate itself", Duration::from_secs(2), || {
        hive.info_field(before.master, "master_host") != Some(own.clone())
    });
    others.iter().for_each(|h| hive.thaw(*h, NodePart::Redis).expect("thaw"));
    let after = hive.wait_until_stable();
    writers.wait_for(20);
    let (keys, errors, pauses) = writers.stop();
    println!("{errors} errors, worst pause {:?}", pauses.last());
    assert_has_keys(&hive, after.leader, &[1, 2, 3], &keys);
}

/// Leader and master die together again and again: the survivors never copy again from each other.
#[test]
fn survivors_of_failovers_resync_partially() {
    let Some(mut hive) = TestHive::with_nodes(4) else { return };
    let mut alive = vec![1, 2, 3, 4];
    while alive.len() > 2 {
        let before = hive.wait_until_stable();
        let keys = write_keys(&hive, before.leader, &format!("by{}", alive.len()), 200, 2);
        alive.retain(|host| *host != before.master);
        let full_syncs = hive.full_sync_counts(&alive);
        let writers = WriterGroup::start(&hive, &format!("of{}", alive.len()), &alive, 3);
        hive.kill(before.master, NodePart::Both).expect("kill");
        let after = hive.wait_until_stable();
        writers.wait_for(20);
        drop(writers.stop());
        assert_has_keys(&hive, after.leader, &alive, &keys);
        assert_eq!(hive.full_sync_counts(&alive), full_syncs, "somebody copied again");
    }
}

/// A leader that wakes with clients that asked while it slept answers none of them with what it
/// held before.
#[test]
fn a_woken_leader_serves_nothing_stale() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let old = before.leader;
    let other = hive.follower(before);
    put(&hive, hive.write_addr(old), "value", "old").expect("put");
    // Some are connected, and some connect while it sleeps. All wait until it wakes.
    let (login, addr) = (hive.login().with_timeout(3 * TIMEOUT), hive.write_addr(old));
    let connect = move || login.connect(addr);
    let sessions: Vec<_> = (0..4).map(|_| connect().expect("connect")).collect();
    hive.freeze(old, NodePart::Both).expect("freeze");
    // On a busy machine a process runs on for a moment after the signal. By now it has stopped.
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    let late: Vec<_> = (0..4)
        .map(|_| {
            let connect = connect.clone();
            std::thread::spawn(move || read_value(connect().ok()))
        })
        .collect();
    put(&hive, hive.write_addr(other), "value", "new").expect("put");
    let early: Vec<_> = sessions
        .into_iter()
        .map(|session| std::thread::spawn(move || read_value(Some(session))))
        .collect();
    // The questions are in the sockets of a hive that sleeps.
    wait::holds_for("nobody is answered", Duration::from_millis(300), || {
        early.iter().chain(&late).all(|reader| !reader.is_finished())
    });
    hive.thaw(old, NodePart::Both).expect("thaw");
    let readers = early.into_iter().chain(late);
    let mut values: Vec<String> =
        readers.filter_map(|reader| reader.join().expect("asker")).collect();
    values.dedup();
    assert_eq!(values, ["new"], "a stale answer, or none at all");
    assert_eq!(hive.wait_until_stable().master, after.master);
}

fn read_value(session: Option<redis::Connection>) -> Option<String> {
    let mut session = session?;
    redis::cmd("GET").arg("value").query(&mut session).ok()
}
