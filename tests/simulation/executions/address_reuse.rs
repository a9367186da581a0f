//! The address of a dead pod goes to another pod, or to a foreign Redis. A replica that reconnects
//! to that address would replace its copy with whatever it finds there (ELECTION 2.10).

use hive_election::AdminRequest;
use hive_simulation::hosts::{ForeignRedis, host_ip};
use hive_simulation::network::{DnsMode, Ports};
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive};
use hive_simulation::world::{MS, SEC, World};

use crate::executions::{leader_first, one_sync_replica};

/// Gives the address of the vanished host A to a foreign Redis.
fn foreign_redis_replaces_a(w: &mut World, kind: ForeignRedis) {
    let ip = std::mem::replace(&mut w.hosts[A].ip, host_ip(100, A));
    w.add_foreign_redis(ip, kind);
}

/// The master's machine vanishes, and a foreign Redis gets its address. No replica may copy that
/// Redis, and no node may send it an order.
#[test]
fn no_replica_copies_a_foreign_redis_at_the_masters_address() {
    run_on_hive(3, default_config, |w| {
        let expected = w.data(B);

        w.power_off(A);
        if w.rng.chance(1, 2) {
            w.hosts[A].listed = false;
            w.update_dns();
        }
        w.run_for(1_500 * MS);
        let kind = if w.rng.chance(2, 3) { ForeignRedis::Accepts } else { ForeignRedis::Rejects };
        foreign_redis_replaces_a(w, kind);
        w.run_for(5 * SEC);
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// A sidecar wakes while its master is silent, and has no quorum for an election. The end of its
/// startup must not begin the wait for that master again.
#[test]
fn a_starting_node_waits_for_a_silent_master_only_once() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, replica, other] = leader_first(w, [A, B, C]);
        w.freeze_sidecar(replica, 2 * SEC);
        w.freeze_sidecar(other, 4 * SEC);
        w.power_off(leader);
        w.run_for(2 * SEC);
        w.expect(1_300 * MS, "it detaches its Redis", |w| w.is_detached(replica));
    });
}

/// A foreign Redis takes the address of the vanished master while B's sidecar has just restarted
/// and has neither DNS nor a peer. That sidecar must detach its Redis from the silent master by
/// itself.
#[test]
fn a_starting_node_detaches_its_redis_from_a_reused_address() {
    run_on_hive(2, default_config, |w| {
        let expected = w.data(B);
        w.dns.set_all_modes(DnsMode::Failing);
        if w.rng.chance(1, 2) {
            w.power_off(A);
            w.run_up_to(SEC);
            w.crash_sidecar(B);
        } else {
            w.crash_sidecar(B);
            w.power_off(A);
        }
        w.run_up_to(SEC);
        w.start_sidecar(B);
        let wait = w.rng.between(2_000, 5_000) * MS;
        w.run_for(wait);
        foreign_redis_replaces_a(w, ForeignRedis::Accepts);
        w.assert_always(10 * SEC, "B keeps its copy", |w| w.data(B) == expected);
        w.dns.set_all_modes(DnsMode::Live);
        w.assert_converges_to(20 * SEC, expected);
    });
}

/// A foreign Redis takes the address of the vanished master during a pause, in which no node fails
/// over. The replicas must still be detached, or they would copy that Redis.
#[test]
fn replicas_are_detached_from_a_reused_address_in_a_pause() {
    run_on_hive(3, default_config, |w| {
        w.admin_request(B, AdminRequest::Pause { duration: None });
        w.run_for(SEC);
        let expected = w.data(B);
        w.power_off(A);
        let wait = w.rng.between(3_000, 5_000) * MS;
        w.run_for(wait);
        foreign_redis_replaces_a(w, ForeignRedis::Accepts);
        w.assert_always(6 * SEC, "the copies stay", |w| {
            w.data(B) == expected && w.data(C) == expected
        });
        w.admin_request(C, AdminRequest::Resume);
        w.assert_converges_to(8 * SEC, expected);
    });
}

/// The master vanishes. C misses the election, in which it would have detached its Redis, and
/// cannot reach the new master. C's Redis must not keep following the old master's address, which a
/// foreign Redis takes.
#[test]
fn a_follower_that_cannot_reach_the_new_master_leaves_the_old_address() {
    run_on_hive(3, default_config, |w| {
        let expected = w.data(B);
        w.partition(B, C, Ports::Redis);
        w.power_off(A);
        w.run_for(700 * MS);
        w.freeze_sidecar(C, 900 * MS);
        w.expect(2 * SEC, "C follows B", |w| w.routes_to(C, B));
        w.run_for(2 * SEC);
        foreign_redis_replaces_a(w, ForeignRedis::Accepts);
        w.run_for(5 * SEC);
        w.heal_network();
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// An acting leader waits `--redis-timeout` for its silent master, and a foreign Redis takes the
/// address within that time. The replicas must be detached before they reconnect to it.
#[test]
fn replicas_are_detached_while_an_acting_leader_waits_for_the_master() {
    run_on_hive(3, default_config, |w| {
        let expected = w.data(B);
        let paused = w.rng.chance(1, 2);
        w.crash_sidecar(A);
        w.expect(SEC, "an acting leader leads", |w| w.leader_count() == 1);
        if paused {
            w.admin_request(B, AdminRequest::Pause { duration: None });
        }
        w.run_up_to(200 * MS);
        w.power_off(A);
        // The foreign Redis takes the master's address just before the replicas' next
        // acknowledgement, at which they notice that their connection is dead.
        w.run_for(4 * SEC - w.now % SEC - 10 * MS);
        foreign_redis_replaces_a(w, ForeignRedis::Accepts);
        w.assert_always(3 * SEC, "both keep their copies", |w| {
            w.data(B) == expected && w.data(C) == expected
        });
        w.admin_request(B, AdminRequest::Resume);
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// A master without a sidecar hangs, so its replicas are detached in case another Redis takes its
/// address. When the master wakes, they must be attached again without a full sync.
#[test]
fn replicas_return_to_a_hung_master_without_a_full_sync() {
    run_on_hive(3, default_config, |w| {
        w.crash_sidecar(A);
        w.expect(SEC, "an acting leader leads", |w| w.leader_count() == 1);
        if w.rng.chance(1, 2) {
            w.admin_request(B, AdminRequest::Pause { duration: None });
        }
        let (expected, full_syncs) = (w.data(B), w.invariants.full_syncs);
        w.freeze_redis(A, 4 * SEC);
        w.run_for(4 * SEC);
        w.expect(SEC, "both replicate", |w| w.is_caught_up(B, A) && w.is_caught_up(C, A));
        assert_eq!(w.invariants.full_syncs, full_syncs);
        w.admin_request(B, AdminRequest::Resume);
        w.start_sidecar(A);
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// C's sidecar misses a switchover, so its Redis still replicates from the old master when a pause
/// begins. C's Redis must follow the new master before a foreign Redis takes the old address.
#[test]
fn a_replica_of_the_old_master_follows_the_new_one_in_a_pause() {
    run_on_hive(3, default_config, |w| {
        let expected = w.data(C);
        w.crash_sidecar(C);
        w.admin_request(A, AdminRequest::Switchover { to: Some(w.hosts[B].ip) });
        w.expect(3 * SEC, "B leads", |w| w.routes_to(A, B) && w.is_caught_up(A, B));
        w.admin_request(B, AdminRequest::Pause { duration: None });
        w.start_sidecar(C);
        w.run_for(2 * SEC);
        w.power_off(A);
        w.run_for(3 * SEC);
        foreign_redis_replaces_a(w, ForeignRedis::Accepts);
        w.assert_always(3 * SEC, "C keeps its copy", |w| w.data(C) == expected);
        assert!(w.is_caught_up(C, B));
    });
}

/// An empty pod gets the address of the leader at once. The followers must take the new incarnation
/// as proof that the leader is gone, instead of waiting for a timeout.
#[test]
fn a_new_pod_at_the_leaders_address_proves_that_the_leader_is_gone() {
    run_on_hive(3, default_config, |w| {
        let (expected, before) = (w.data(B), w.leaderships_started());
        w.power_off(A);
        w.run_up_to(100 * MS);
        w.power_on(A);
        w.start_node(A);
        w.expect(800 * MS, "a leader is elected before the peer timeout", |w| {
            w.leaderships_started() > before
        });
        w.assert_converges_to(6 * SEC, expected);
    });
}

/// Two machines restart, and their empty pods get each other's addresses. The remaining replica
/// must not resync from the empty Redis at its master's address.
#[test]
fn pods_that_exchange_their_addresses_do_not_wipe_the_last_copy() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        w.expect(SEC, "B is caught up", |w| w.is_caught_up(B, A));
        let expected = w.data(B);
        let (one, other) = if w.rng.chance(1, 2) { (A, C) } else { (C, A) };
        w.power_off(one);
        w.run_up_to(2 * SEC);
        w.power_off(other);
        w.run_up_to(3 * SEC);
        let ip = w.hosts[one].ip;
        w.hosts[one].ip = w.hosts[other].ip;
        w.hosts[other].ip = ip;
        w.update_dns();
        for host in [one, other] {
            w.power_on(host);
            w.start_node(host);
            w.run_up_to(2 * SEC);
        }
        w.assert_converges_to(10 * SEC, expected);
    });
}
