//! What was changed by hand or is only makeshift is put right, without an election.

use std::time::Duration;

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_has_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};

/// A follower's Redis is pointed elsewhere by hand, and is made a master.
#[test]
fn a_follower_is_pointed_elsewhere_by_hand() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let keys = write_keys(&hive, 1, "kept", 200, 2);
    let other = (1..=3).find(|h| *h != before.leader && *h != follower).expect("a node");
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(before.leader)]);
    let (nowhere, other) = (hive.ip(200).to_string(), hive.ip(other).to_string());
    for to in [[nowhere.as_str(), "6379"], [other.as_str(), "6379"], ["NO", "ONE"]] {
        let mut redis = hive.connect(hive.redis_addr(follower)).expect("connect");
        redis::cmd("REPLICAOF").arg(&to[..]).exec(&mut redis).expect("REPLICAOF");
        assert_eq!(hive.wait_until_stable(), before, "after REPLICAOF {to:?}");
        writer.wait_for(20);
    }
    let written = writer.stop();
    written.assert_no_errors();
    assert_has_keys(&hive, follower, &[1, 2, 3], &keys);
    assert_has_keys(&hive, follower, &[1, 2, 3], &written.acked);
}

/// A standby leads only until another one holds a current copy.
#[test]
fn a_standby_hands_over() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    hive.start_with(1, &["--priority", "0"], &[]).expect("start");
    assert_eq!(hive.wait_until_stable().master, 1, "a caretaker is better than nobody");
    let keys = write_keys(&hive, 1, "kept", 200, 0);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1], 3);
    hive.start(2).expect("start");
    let mut after = hive.wait_until_stable();
    if after.master != 2 {
        after =
            wait::until("it hands over", || hive.agreement(&[1, 2]).filter(|now| now.master == 2));
    }
    assert_eq!((after.leader, after.master), (2, 2));
    writers.wait_for(20);
    wait::holds_for("it takes nothing back", Duration::from_secs(1), || {
        hive.agreement(&[1, 2]) == Some(after)
    });
    let (acked, errors, pauses) = writers.stop();
    println!("{errors} errors, worst pause {:?}", pauses.last());
    assert_has_keys(&hive, 1, &[1, 2], &keys);
    assert_has_keys(&hive, 1, &[1, 2], &acked);
}
