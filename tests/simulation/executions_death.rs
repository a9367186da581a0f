//! Executions of ELECTION 9 in which a process, a host or a copy dies.

use hive_election::{AdminRequest, RedisAddr, RedisOrder};

use crate::dns::DnsMode;
use crate::hosts::{ForeignRedis, host_ip};
use crate::redis::ReplicaLink;
use crate::scenario::{A, B, C, D, default_config, run_scenario};
use crate::world::{MS, SEC};

#[test]
fn x2_the_sidecar_of_the_only_copy_dies_and_returns() {
    run_scenario(
        3,
        |c| c.transfer_time = (8 * SEC, 8 * SEC),
        |w| {
            w.start_node(A);
            w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
            w.write_some(A, 20);
            (B..=C).for_each(|h| w.start_node(h));
            let syncing = |w: &crate::world::World, h: usize| {
                matches!(w.hosts[h].redis.link, ReplicaLink::Transfer(_))
            };
            w.expect(5 * SEC, "B and C sync", |w| syncing(w, B) && syncing(w, C));
            w.run_up_to(2 * SEC);
            let expected = w.data(A);
            w.crash_sidecar(A);
            w.assert_always(3 * SEC, "no blank master", |w| !w.is_master(B) && !w.is_master(C));
            w.start_sidecar(A);
            w.assert_always(4 * SEC, "no blank master", |w| !w.is_master(B) && !w.is_master(C));
            w.assert_converges_to(20 * SEC, expected);
            assert_eq!(w.masters_announced(), 1);
        },
    );
}

#[test]
fn x3_master_dies_while_the_only_copy_loads() {
    let configure = |c: &mut crate::world::SimConfig| {
        c.transfer_time = (300 * MS, 320 * MS);
        c.load_time = (2 * SEC, 2 * SEC);
    };
    run_scenario(3, configure, |w| {
        w.start_node(A);
        w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
        w.write_some(A, 20);
        w.start_node(B);
        w.expect(3 * SEC, "B loads", |w| w.hosts[B].redis.is_loading());
        w.start_node(C);
        let syncs =
            |w: &crate::world::World| matches!(w.hosts[C].redis.link, ReplicaLink::Transfer(_));
        w.expect(SEC, "C syncs while B loads", |w| syncs(w) && w.hosts[B].redis.is_loading());
        let ReplicaLink::Loading(sync) = w.hosts[B].redis.link else { unreachable!("B loads") };
        w.crash_node(A);
        w.assert_always(SEC, "C waits", |w| !w.is_master(C) && !w.is_master(B));
        w.expect(6 * SEC, "B leads", |w| w.agreed_leader() == Some(B));
        w.assert_converges_to(6 * SEC, sync.data);
    });
}

#[test]
fn x4_the_winner_restarts_empty_before_it_is_promoted() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let expected = w.data(C);
        w.crash_node(A);
        (B..=C).for_each(|h| w.hosts[h].order_delay = 8 * MS);
        let promotes = |w: &crate::world::World, h: usize| {
            let promotes = |order: &RedisOrder| matches!(order, RedisOrder::Promote { .. });
            w.hosts[h].sidecar.as_ref().is_some_and(|sidecar| sidecar.has_pending_order(promotes))
        };
        let waits = |w: &crate::world::World| (B..=C).find(|h| promotes(w, *h) && !w.is_master(*h));
        w.expect(3 * SEC, "one is to be promoted", |w| waits(w).is_some());
        let winner = waits(w).expect("just seen");
        w.crash_redis(winner);
        w.start_redis(winner);
        w.assert_converges_to(8 * SEC, expected);
        assert!(w.is_master(B + C - winner), "the one that kept its copy is master");
    });
}

#[test]
fn x5_the_address_of_the_dead_master_goes_to_a_foreign_redis() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let expected = w.data(B);
        let addr = w.hosts[A].host_ip;
        w.power_off(A);
        if w.rng.chance(1, 2) {
            w.hosts[A].listed = false;
            w.update_dns();
        }
        w.run_for(1_500 * MS);
        let kind = if w.rng.chance(2, 3) { ForeignRedis::Accepts } else { ForeignRedis::Rejects };
        w.hosts[A].host_ip = host_ip(100, A);
        w.add_foreign_redis(addr, kind);
        w.run_for(5 * SEC);
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// C misses the vote, for which it would have detached its Redis.
#[test]
fn x119_also_while_a_follower_cannot_reach_the_new_master() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let (expected, addr) = (w.data(B), w.hosts[A].host_ip);
        w.partition(B, C, false, true);
        w.power_off(A);
        w.run_for(700 * MS);
        w.freeze_sidecar(C, 900 * MS);
        w.expect(2 * SEC, "C follows B", |w| w.routes_to(C, B));
        w.run_for(2 * SEC);
        w.hosts[A].host_ip = host_ip(100, A);
        w.add_foreign_redis(addr, ForeignRedis::Accepts);
        w.run_for(5 * SEC);
        w.heal_network();
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// An acting leader waits for a silent master for `--redis-timeout`, and so do its followers.
#[test]
fn x120_also_while_an_acting_leader_waits_for_the_master() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let (expected, addr) = (w.data(B), w.hosts[A].host_ip);
        let paused = w.rng.chance(1, 2);
        w.crash_sidecar(A);
        w.expect(SEC, "an acting leader", |w| w.leader_count() == 1);
        if paused {
            w.admin_request(B, AdminRequest::Pause { duration: None });
        }
        w.run_up_to(200 * MS);
        w.power_off(A);
        // Just before the replicas acknowledge their offset, and so notice that the connection is dead.
        w.run_for(4 * SEC - w.now % SEC - 10 * MS);
        w.hosts[A].host_ip = host_ip(100, A);
        w.add_foreign_redis(addr, ForeignRedis::Accepts);
        w.assert_always(3 * SEC, "both keep their copies", |w| {
            w.data(B) == expected && w.data(C) == expected
        });
        w.admin_request(B, AdminRequest::Resume);
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// The replicas that were detached for it continue its stream.
#[test]
fn x120_a_master_without_a_sidecar_hangs_and_returns() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.crash_sidecar(A);
        w.expect(SEC, "an acting leader", |w| w.leader_count() == 1);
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

/// C's sidecar misses a switchover, so its Redis still replicates the old master when the pause begins.
#[test]
fn x120_also_in_a_pause_behind_an_old_master() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let (expected, addr) = (w.data(C), w.hosts[A].host_ip);
        w.crash_sidecar(C);
        w.admin_request(A, AdminRequest::Switchover { to: Some(w.hosts[B].host_ip) });
        w.expect(3 * SEC, "B leads", |w| w.routes_to(A, B) && w.is_caught_up(A, B));
        w.admin_request(B, AdminRequest::Pause { duration: None });
        w.start_sidecar(C);
        w.run_for(2 * SEC);
        w.power_off(A);
        w.run_for(3 * SEC);
        w.hosts[A].host_ip = host_ip(100, A);
        w.add_foreign_redis(addr, ForeignRedis::Accepts);
        w.assert_always(3 * SEC, "C keeps its copy", |w| w.data(C) == expected);
        assert!(w.is_caught_up(C, B));
    });
}

/// The node that could say so has just started, and nobody tells it anything: no DNS, no peer.
#[test]
fn x5_also_while_the_other_node_starts() {
    run_scenario(2, default_config, |w| {
        w.start_hive();
        let (expected, addr) = (w.data(B), w.hosts[A].host_ip);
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
        w.hosts[A].host_ip = host_ip(100, A);
        w.add_foreign_redis(addr, ForeignRedis::Accepts);
        w.assert_always(10 * SEC, "B keeps its copy", |w| w.data(B) == expected);
        w.dns.set_all_modes(DnsMode::Live);
        w.assert_converges_to(20 * SEC, expected);
    });
}

/// Nobody fails over in a pause, and nobody copies a stranger.
#[test]
fn x5_also_in_pause_mode() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.admin_request(B, AdminRequest::Pause { duration: None });
        w.run_for(SEC);
        let (expected, addr) = (w.data(B), w.hosts[A].host_ip);
        w.power_off(A);
        let wait = w.rng.between(3_000, 5_000) * MS;
        w.run_for(wait);
        w.hosts[A].host_ip = host_ip(100, A);
        w.add_foreign_redis(addr, ForeignRedis::Accepts);
        w.assert_always(6 * SEC, "the copies stay", |w| {
            w.data(B) == expected && w.data(C) == expected
        });
        w.admin_request(C, AdminRequest::Resume);
        w.assert_converges_to(8 * SEC, expected);
    });
}

#[test]
fn x8_sidecars_die_one_after_another_and_the_master_stays() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        w.run_up_to(SEC);
        let syncs = w.invariants.full_syncs;
        for victim in [A, B, C] {
            let routes: Vec<u32> = (A..=C).map(|h| w.running_sidecar(h).route_no).collect();
            w.crash_sidecar(victim);
            // Dead for longer, and the regent moves the master.
            let duration = w.rng.between(50, 1_800) * MS;
            w.run_for(duration);
            for other in (A..=C).filter(|h| *h != victim) {
                assert_eq!(
                    w.running_sidecar(other).route_no,
                    routes[other],
                    "a client of another was cut"
                );
                assert!(w.routes_to(other, A), "a route left the living master");
            }
            w.start_sidecar(victim);
            w.expect(5 * SEC, "the leadership is back beside the master", |w| {
                w.agreed_leader() == Some(A)
            });
            w.run_up_to(SEC);
        }
        w.assert_converges_without_loss(3 * SEC);
        assert_eq!((w.invariants.full_syncs, w.masters_announced()), (syncs, 1));
    });
}

#[test]
fn x9_the_copy_that_is_ahead_wins() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.partition(A, C, false, true);
        w.partition(B, C, false, true);
        while w.hosts[B].redis.offset < w.hosts[C].redis.offset + 53_000 {
            w.write_some(A, 1);
        }
        w.expect(SEC, "B has all", |w| w.is_caught_up(B, A));
        w.hosts[C].clock_skew_ms = -5_000;
        w.power_off(A);
        w.heal_network();
        let expected = w.data(B);
        w.assert_converges_to(5 * SEC, expected);
        assert!(w.is_master(B) && !w.is_master(C));
        w.power_on(A);
        w.start_node(A);
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn x10_writes_before_the_first_replica_count() {
    run_scenario(2, default_config, |w| {
        w.start_node(A);
        w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
        w.write_some(A, 1_000);
        assert!(w.hosts[A].redis.offset > 40_000, "the offset does not know these writes");
        w.start_node(B);
        w.expect(5 * SEC, "B follows", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        w.run_for(2 * SEC);
        w.isolate(A, true, true);
        w.expect(5 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.write_some(B, 10);
        w.write_some(A, 100);
        let expected = w.data(A);
        w.heal_network();
        w.assert_converges_to(8 * SEC, expected);
    });
}

#[test]
fn x22_an_empty_pod_takes_the_address_of_the_leader() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let (expected, before) = (w.data(B), w.leaderships_started());
        w.power_off(A);
        w.run_up_to(100 * MS);
        w.power_on(A);
        w.start_node(A);
        w.expect(800 * MS, "no silence was waited for", |w| w.leaderships_started() > before);
        w.assert_converges_to(6 * SEC, expected);
    });
}

#[test]
fn x23_the_leader_vanishes_at_any_phase() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let (expected, before) = (w.data(B), w.leaderships_started());
        w.run_up_to(200 * MS);
        w.power_off(A);
        let limit = 1_300 * MS;
        w.expect(limit, "elected within peer-timeout + 300 ms", |w| {
            w.leaderships_started() > before
        });
        w.assert_converges_to(3 * SEC, expected);
    });
}

#[test]
fn x26_one_node_never_votes_and_one_never_requests_votes() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let before = w.leaderships_started();
        if w.rng.chance(1, 2) {
            let silent = if w.rng.chance(1, 2) { B } else { C };
            w.hosts[silent].drops_votes = true;
        } else {
            w.hosts[B].drops_vote_requests = true;
        }
        w.crash_node(A);
        w.expect(SEC, "elected within 1 s", |w| w.leaderships_started() > before);
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn x26_vote_requests_split_the_vote() {
    run_scenario(5, default_config, |w| {
        w.start_hive();
        let before = w.leaderships_started();
        // Equal copies, equal timestamps for who hears it in the same millisecond.
        w.crash_node(A);
        w.expect(SEC, "elected within 1 s", |w| w.leaderships_started() > before);
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn x31_a_master_without_a_sidecar_is_found_up_the_chain() {
    run_scenario(4, default_config, |w| {
        w.start_hive_on(&[A, B, C]);
        w.start_writers();
        w.run_up_to(SEC);
        w.stop_writers();
        w.run_for(SEC);
        (A..=C).for_each(|h| w.crash_sidecar(h));
        let through = RedisAddr::new(w.hosts[B].host_ip, 6379);
        w.send_external_order(C, RedisOrder::Follow(through));
        w.expect(5 * SEC, "the chain replicates", |w| w.is_caught_up(C, A));
        let expected = w.data(A);
        w.hosts[A].listed = w.rng.chance(1, 2);
        w.update_dns();
        w.start_sidecar(C);
        w.expect(8 * SEC, "C finds it", |w| w.routes_to(C, A));
        assert!(w.is_master(A) && !w.is_master(B) && !w.is_master(C));
        w.run_up_to(3 * SEC);
        w.start_sidecar(B);
        // The hive beside the master stays dead: the regent moves the master to its own Redis.
        w.expect(8 * SEC, "it moves", |w| w.agreed_master().is_some_and(|at| at != A));
        w.hosts[A].listed = true;
        w.update_dns();
        w.start_sidecar(A);
        w.assert_converges_to(6 * SEC, expected);
        assert!(!w.hosts[D].redis.alive);
    });
}

#[test]
fn x38_an_old_copy_returns_while_the_newest_one_loads() {
    let configure = |c: &mut crate::world::SimConfig| {
        c.transfer_time = (50 * MS, 60 * MS);
        c.load_time = (2 * SEC, 2 * SEC);
    };
    run_scenario(3, configure, |w| {
        const E: usize = C;
        w.start_hive_on(&[A, E]);
        w.freeze_sidecar(E, 3_600 * SEC);
        w.freeze_redis(E, 3_600 * SEC);
        w.run_for(2 * SEC);
        w.write_some(A, 300);
        w.start_node(B);
        w.expect(8 * SEC, "B loads", |w| w.hosts[B].redis.is_loading());
        let ReplicaLink::Loading(sync) = w.hosts[B].redis.link else { unreachable!("B loads") };
        w.run_up_to(500 * MS);
        w.crash_node(A);
        w.thaw_sidecar(E);
        w.thaw_redis(E);
        // E may have the rest of the stream in its socket: then its copy is as good.
        w.assert_converges_to(10 * SEC, sync.data);
    });
}
