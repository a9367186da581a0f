//! The leader's hive dies under load while its Redis lives.

use std::time::{Duration, Instant};

use hive_test_support::hive::{MAX_OUTAGE, TestHive};
use hive_test_support::keys::assert_has_keys;
use hive_test_support::wait;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

/// The hive is back before its regent moves the master, which it does after two seconds.
const MAX_SIDECAR_DOWNTIME: Duration = Duration::from_secs(2);

/// No acknowledged write is lost, no client of another hive is cut, nothing is copied again, and
/// the leadership is back beside the master when that hive is back.
#[test]
fn the_leaders_sidecar_dies_under_load() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.info_counter(before.master, "sync_full");
    let others: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    let mut undisturbed = Vec::new();
    for client in 0..4 {
        for host in &others {
            let name = format!("by{host}:{client}");
            undisturbed.push(Writer::start(&hive, &name, &[hive.write_addr(*host)]));
        }
    }
    // Clients of the hive that dies: they reconnect to another one.
    let addrs: Vec<_> = [before.leader, others[0]].map(|h| hive.write_addr(h)).into();
    let moved = Writer::start(&hive, "moved", &addrs);
    undisturbed.iter().for_each(|w| w.wait_for(100));

    let killed = Instant::now();
    hive.kill(before.leader, NodePart::Sidecar).expect("kill");
    let acting = hive.wait_until_stable();
    assert_eq!(acting.master, before.master, "a living master stays master");
    assert_ne!(acting.leader, before.leader);
    assert!(acting.epoch > before.epoch);
    moved.wait_for(10);
    hive.restart(before.leader, NodePart::Sidecar).expect("revive");
    let after = wait::until("the leadership is back beside the master", || {
        hive.agreement(&[1, 2, 3]).filter(|now| now.leader == now.master)
    });
    if killed.elapsed() < MAX_SIDECAR_DOWNTIME {
        assert_eq!(after.master, before.master, "the master moved");
    } else {
        eprintln!("NOT SEEN: the hive is back within {MAX_SIDECAR_DOWNTIME:?}");
    }
    moved.wait_for(100);
    undisturbed.iter().for_each(|w| w.wait_for(100));

    let mut keys = Vec::new();
    for writer in undisturbed {
        let written = writer.stop();
        assert_eq!(
            written.errors.len(),
            0,
            "a client of another hive: {:?}",
            written.first_error()
        );
        keys.extend(written.acked);
    }
    let moved = moved.stop();
    assert!(moved.longest_outage < MAX_OUTAGE, "no write for {:?}", moved.longest_outage);
    keys.extend(moved.acked);
    assert_has_keys(&hive, 1, &[1, 2, 3], &keys);
    assert_eq!(hive.info_counter(before.master, "sync_full"), full_syncs, "somebody copied again");
}
