//! Hives start from nothing, and start again after some or all of their processes have died.

use std::net::IpAddr;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::keys::{assert_all_have_keys, get, put_with_retry, write_keys};
use hive_test_support::namespaces::{isolate, set_firewall};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::helpers::checks::assert_hive_works;
use crate::helpers::hive::{Hive, all_but};
use crate::helpers::problems::{problems_with, read_status, wait_for_status};

#[test]
fn three_empty_nodes_accept_writes() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    (1..=3).for_each(|host| hive.start(host));
    // The write succeeds before `--bootstrap-timeout`, so the nodes have not waited for that.
    put_with_retry(&hive, 1, "first", "write");
    assert_hive_works(&mut hive);
}

/// The network policies of k3s reject all connections from and to a new pod for its first seconds. As
/// an empty master, that pod would acknowledge writes which are discarded afterwards.
#[test]
fn a_new_node_that_the_network_rejects_does_not_begin_a_second_hive() {
    let Some(mut hive) = isolate().then(|| Hive::with_nodes(1)).flatten() else { return };
    let keys = write_keys(&hive, 1, "kept", 20, 0);
    let reject = "tcp flags == syn reject with tcp reset";
    set_firewall(&format!(
        "tcp dport 6390 {reject}\nip daddr {} tcp dport 6379 {reject}",
        hive.ip(1)
    ));
    hive.start(2);
    wait_for_status(&hive, 2, "it has tried both ports", |status| {
        assert!(status.leader.is_none(), "the empty node leads");
        problems_with(status, Code::WaitsForNode).any(|it| it.text.contains("NetworkPolicy"))
    });
    set_firewall("");
    hive.wait_until_stable();
    assert_all_have_keys(&mut hive, 2, &keys);
}

/// The pod of a follower is replaced, then the pod of the leader. Each new pod has another address
/// and an empty Redis.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_returns_with_a_new_address() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let old_hosts = [hive.follower(before), before.leader];
    for (old, new) in old_hosts.into_iter().zip([14, 15]) {
        hive.remove(old);
        hive.start(new);
        assert_ne!(hive.wait_until_stable().master, old);
        assert_all_have_keys(&mut hive, new, &keys);
    }
    let old_ips = old_hosts.map(|host| IpAddr::from(hive.ip(host)));
    // Nodes remember a peer for half a minute, in case it is only cut off.
    for host in hive.running_hosts() {
        wait::within("the old addresses are forgotten", 3 * TIMEOUT, || {
            read_status(&hive, host).peers.iter().all(|peer| !old_ips.contains(&peer.addr.ip()))
        });
    }
}

/// All copies are lost, so the hive starts empty.
#[test]
#[ignore = "a part of `tests/run all`"]
fn all_nodes_restart() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    write_keys(&hive, 1, "gone", 10, 2);
    (1..=3).for_each(|host| hive.kill(host, NodePart::Both));
    (1..=3).for_each(|host| hive.restart(host, NodePart::Both));
    assert_hive_works(&mut hive);
    assert_eq!(get(&hive, hive.write_addr(1), "gone:0"), Ok(None));
}

/// The master stays, nothing is lost, and no replica needs a full sync.
#[test]
fn all_sidecars_restart_and_every_redis_lives() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    // The master's sidecar dies last and returns first, or an acting leader might move the master.
    let followers = all_but(before.master);
    followers.into_iter().for_each(|host| hive.kill(host, NodePart::Sidecar));
    hive.kill(before.master, NodePart::Sidecar);
    hive.restart(before.master, NodePart::Sidecar);
    followers.into_iter().for_each(|host| hive.restart(host, NodePart::Sidecar));
    let after = hive.wait_until_stable();
    assert_eq!(after.master, before.master, "a healthy Redis keeps its role");
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs);
    assert_all_have_keys(&mut hive, after.leader, &keys);
}
