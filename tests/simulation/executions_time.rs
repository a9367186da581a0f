//! Executions of ELECTION 9 about sleep, hung servers, restarts and equal candidates.

use hive_election::{RedisAddr, RedisOrder};

use crate::redis::ReplicaLink;
use crate::scenario::{A, B, C, default_config, run_scenario};
use crate::world::{MS, SEC, World};

#[test]
fn x12_a_follower_sleeps_and_wakes() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        w.run_up_to(SEC);
        let before = w.leaderships_started();
        w.freeze_sidecar(C, 1_200 * MS);
        if w.rng.chance(1, 2) {
            w.freeze_redis(C, 1_200 * MS);
        }
        w.run_for(5 * SEC);
        assert_eq!(w.leaderships_started(), before, "no election");
        w.assert_converges_without_loss(3 * SEC);
    });
}

#[test]
fn x14_a_hung_master_wakes_as_no_master() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let before = w.leaderships_started();
        w.freeze_redis(A, 12 * SEC);
        w.expect(11 * SEC, "another leads", |w| {
            w.leaderships_started() > before && w.leader_count() == 1
        });
        w.run_for(SEC);
        w.thaw_redis(A);
        w.expect(500 * MS, "A's Redis is none", |w| !w.is_master(A));
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn x14_a_script_runs_while_its_sidecar_steps_down() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.run_slow_script(A, 9 * SEC);
        w.run_up_to(2 * SEC);
        w.stop_sidecar(A);
        w.run_for(10 * SEC);
        w.start_sidecar(A);
        w.assert_converges_without_loss(8 * SEC);
        let masters = (A..=C).filter(|h| w.is_master(*h)).count();
        assert_eq!(masters, 1, "no second master");
    });
}

#[test]
fn x15_somebody_demotes_the_master() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        w.run_up_to(SEC);
        let epoch = w.highest_epoch();
        let to = if w.rng.chance(1, 2) { RedisAddr::DETACHED } else { w.redis_addr(B) };
        w.send_external_order(A, RedisOrder::Follow(to));
        w.expect(3 * SEC, "a new leadership", |w| w.highest_epoch() > epoch);
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn x21_sidecars_restart_while_others_request_votes() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        w.run_up_to(SEC);
        let syncs = w.invariants.full_syncs;
        w.crash_sidecar(A);
        let pause = w.rng.between(1, 120) * MS;
        w.run_for(pause);
        w.start_sidecar(A);
        w.run_up_to(100 * MS);
        w.crash_sidecar(C);
        w.dns.set_mode(C, crate::dns::DnsMode::Failing);
        w.run_up_to(200 * MS);
        w.start_sidecar(C);
        w.run_for(2 * SEC);
        w.dns.set_mode(C, crate::dns::DnsMode::Live);
        w.expect(6 * SEC, "one leader, the old master", |w| w.agreed_master() == Some(A));
        w.assert_converges_without_loss(3 * SEC);
        assert_eq!((w.invariants.full_syncs, w.masters_announced()), (syncs, 1));
    });
}

#[test]
fn x29_connections_are_killed() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let before = w.leaderships_started();
        for host in A..=C {
            w.kill_connections(host);
        }
        w.run_for(5 * SEC);
        assert_eq!(w.leaderships_started(), before, "no failover");
        w.assert_converges_without_loss(SEC);
    });
}

#[test]
fn x29_a_script_of_seven_seconds() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        let before = w.leaderships_started();
        w.run_slow_script(A, 7 * SEC);
        w.run_for(10 * SEC);
        assert_eq!(w.leaderships_started(), before, "no failover");
        w.assert_converges_without_loss(SEC);
    });
}

#[test]
fn x29_nine_comes_before_ten() {
    run_scenario(3, addresses_8_to_10, nine_before_ten);
}

/// Addresses .8, .9 and .10, and wall clocks that stand still: timestamps are equal.
pub fn addresses_8_to_10(config: &mut crate::world::SimConfig) {
    config.first_ip = 8;
    config.clock_frozen = true;
}

/// .8 dies; the copies and timestamps of .9 and .10 are equal.
pub fn nine_before_ten(w: &mut World) {
    w.start_hive();
    w.crash_node(A);
    w.expect(5 * SEC, "one leader", |w| w.agreed_leader().is_some());
    assert_eq!(w.agreed_leader(), Some(B), ".9 wins");
}

#[test]
fn x33_the_holder_of_the_only_copy_pauses() {
    run_scenario(
        2,
        |c| c.transfer_time = (6 * SEC, 6 * SEC),
        |w| {
            w.start_node(A);
            w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
            w.write_some(A, 50);
            w.start_node(B);
            let syncs = |w: &World| matches!(w.hosts[B].redis.link, ReplicaLink::Transfer(_));
            w.expect(5 * SEC, "B syncs", syncs);
            w.run_up_to(SEC);
            let expected = w.data(A);
            let duration = [1_500, 1_500, 4_000][w.rng.below(3)] * MS;
            match w.rng.below(3) {
                0 => {
                    w.freeze_sidecar(A, duration);
                    w.freeze_redis(A, duration);
                }
                1 => w.freeze_sidecar(A, duration),
                _ => w.freeze_redis(A, duration),
            }
            w.assert_always(12 * SEC, "B is never master", |w| !w.is_master(B));
            w.assert_converges_to(15 * SEC, expected);
        },
    );
}

#[test]
fn x34_every_loop_is_late_and_the_leader_vanishes() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        for host in A..=C {
            w.hosts[host].throttled = true;
            w.rearm_timer(host);
        }
        let before = w.leaderships_started();
        w.run_for(8 * SEC);
        assert_eq!(w.leaderships_started(), before, "lateness alone moves nothing");
        w.run_up_to(400 * MS);
        w.power_off(A);
        // About 2 s; the tail of ten late turns in a row is longer.
        w.expect(2_400 * MS, "elected within 2.4 s", |w| w.leaderships_started() > before);
        w.assert_converges_without_loss(5 * SEC);
    });
}
