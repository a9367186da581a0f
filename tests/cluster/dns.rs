//! DNS fails, is stale, and says nothing about who shall lead.

use std::net::Ipv6Addr;
use std::time::{Duration, Instant};

use hive_test_support::dns::DnsFault;
use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_all_have_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

use super::health::wait_for_cause;

/// The time to the first leader. It is shorter than the five seconds for which glibc waits for a missing answer.
const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(4);

/// Half a minute of SERVFAIL, half a minute of silence: leader, master and copies stay. Then the leader dies, and its
/// successor needs no DNS either.
#[test]
fn dns_fails_for_a_minute_with_no_effect() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 100, 2);
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let unchanged = |hive: &TestHive| hive.still_agrees(&[1, 2, 3], before);
    wait::holds_for("nothing happens", Duration::from_secs(5), || unchanged(&hive));
    let writers: Vec<Writer> = (1..=3)
        .map(|host| Writer::start_slow(&hive, &format!("by{host}"), &[hive.write_addr(host)]))
        .collect();
    for fault in [DnsFault::ServFail, DnsFault::Drop] {
        hive.dns().set_fault(fault);
        let queries_before = hive.dns().query_count();
        wait::holds_for("nobody notices", Duration::from_secs(30), || unchanged(&hive));
        assert!(hive.dns().query_count() > queries_before, "nobody even asked");
    }
    hive.assert_stable_as(before);
    for writer in writers {
        let written = writer.stop();
        written.assert_no_errors();
    }
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs, "a Redis was copied again");
    hive.kill(before.leader, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_all_have_keys(&mut hive, after.leader, &keys);
}

/// Three empty hives start while DNS is dead: they wait, and elect one leader when it returns.
#[test]
fn empty_nodes_wait_for_dns() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    hive.dns().set_fault(DnsFault::ServFail);
    (1..=3).for_each(|host| hive.start(host).expect("start"));
    wait::until("all answer", || (1..=3).all(|host| hive.status(host).is_some()));
    wait::holds_for("nobody leads", Duration::from_secs(2), || {
        (1..=3).all(|host| hive.status_text(host, "/role") != "leader")
    });
    wait_for_cause(&hive, 1, "DNS: the last lookup");
    hive.dns().set_fault(DnsFault::None);
    hive.wait_until_stable();
}

/// Some resolvers cannot do AAAA. Three empty nodes have a leader behind them all the same.
#[test]
fn a_resolver_without_aaaa_delays_no_leader() {
    let silent = DnsFault::NoAaaa { silent: true };
    for fault in [DnsFault::AaaaNxDomain, DnsFault::NoAaaa { silent: false }, silent] {
        let mut times = Vec::new();
        // A busy machine may delay a start, but hardly three.
        while times.last().is_none_or(|took| *took >= FIRST_LEADER_TIMEOUT) {
            assert!(times.len() < 3, "{fault:?}: a leader after {times:?}");
            let Some(mut hive) = TestHive::empty(|_| {}) else { return };
            hive.dns().set_fault(fault);
            (1..=3).for_each(|host| hive.start(host).expect("start"));
            let started = Instant::now();
            wait::until("a leader", || hive.agreement(&[1, 2, 3]));
            times.push(started.elapsed());
            hive.wait_until_stable();
        }
        println!("{fault:?}: a leader after {times:?}");
    }
}

/// A resolver with DNS64 invents an IPv6 address for every node. Three nodes do not count as six.
#[test]
fn ipv6_addresses_that_lead_nowhere_are_no_nodes() {
    let Some(mut hive) =
        TestHive::empty(|o| o.sidecar_args = ["--quorum", "2"].map(String::from).into())
    else {
        return;
    };
    // Nothing is ever sent to such an address without a network interface.
    (1..=3).for_each(|host| hive.dns().list(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, host)));
    (1..=3).for_each(|host| hive.start(host).expect("start"));
    hive.wait_until_stable_for(2 * TIMEOUT);
}

/// An address without anybody behind it delays neither the start nor a failover.
#[test]
fn dns_lists_a_dead_address() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let dead = hive.ip(200);
    hive.dns().list(dead);
    (1..=3).for_each(|host| hive.start(host).expect("start"));
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 100, 2);
    hive.kill(before.leader, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_all_have_keys(&mut hive, after.leader, &keys);
    let silent = format!("{dead}:6390 has been silent");
    wait::until("the dead address is named", || {
        hive.status(after.leader)?.to_string().contains(&silent).then_some(())
    });
}

/// Of two equal copies the earlier election timestamp wins, and of equal timestamps the lower
/// address as a number: 127.x.y.9 before 127.x.y.10. Both lose their leader in the same instant,
/// so equal timestamps are common where the machine is not busy; rounds go on until there was one, but
/// not for ever: whichever comes first leads in each of them. The core's own tests have equal ones.
#[test]
fn of_equal_timestamps_9_beats_10() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    hive.start(11).expect("start");
    hive.wait_until_stable();
    hive.start(9).expect("start");
    hive.start(10).expect("start");
    let mut others_first = 0;
    for _ in 0..20 {
        let before = hive.wait_until_stable();
        if before.leader != 11 {
            // Only a crash moves the leadership yet: take both others away for a moment.
            others_first += 1;
            for host in [9, 10] {
                hive.kill(host, NodePart::Both).expect("kill");
            }
            hive.wait_until_stable();
            for host in [9, 10] {
                hive.restart(host, NodePart::Both).expect("revive");
            }
            continue;
        }
        wait::until("both copies are equal", || {
            let offset = |host| hive.info_field(host, "master_repl_offset");
            (offset(9)? == offset(11)? && offset(10)? == offset(11)?).then_some(())
        });
        hive.kill(11, NodePart::Both).expect("kill");
        let after = hive.wait_until_stable();
        let election_timestamp = |host: u8| {
            let status = hive.status(host).expect("status");
            status["election_timestamp"].as_u64().expect("election_timestamp in /status")
        };
        let (nine, ten) = (election_timestamp(9), election_timestamp(10));
        let winner = if nine <= ten { 9 } else { 10 };
        assert_eq!(after.leader, winner, "timestamps of .9 {nine}, of .10 {ten}");
        if nine == ten {
            return;
        }
        hive.restart(11, NodePart::Both).expect("revive");
    }
    assert!(others_first < 20, "11 has never led");
    eprintln!("NOT SEEN: equal timestamps, in {} rounds", 20 - others_first);
}
