//! Processes freeze, hang in a script or get little CPU time. A short stall must not cause a
//! failover, and a long one must not leave two masters (ELECTION 3, 7).

use hive_election::Input;
use hive_simulation::network::PathState;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive};
use hive_simulation::world::{MS, SEC};

use crate::executions::quorum_of_two;

/// A follower freezes for longer than the peer timeout. When it wakes, it must not take its own
/// freeze for the leader's silence and start an election.
#[test]
fn a_follower_that_wakes_starts_no_election() {
    run_on_hive(3, default_config, |w| {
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

/// The master's Redis freezes and is replaced. When it wakes, it must be demoted at once, or
/// clients could write to two masters.
#[test]
fn a_hung_master_wakes_as_no_master() {
    run_on_hive(3, default_config, |w| {
        let before = w.leaderships_started();
        w.freeze_redis(A, 12 * SEC);
        w.expect(11 * SEC, "another node leads", |w| {
            w.leaderships_started() > before && w.leader_count() == 1
        });
        w.run_for(SEC);
        w.thaw_redis(A);
        w.expect(500 * MS, "A's Redis is demoted", |w| !w.is_master(A));
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// The leader is stopped while a script blocks its Redis, so the order that demotes the Redis has
/// to wait. The end of the script must not leave a second master.
#[test]
fn a_script_that_outlasts_a_step_down_leaves_no_second_master() {
    run_on_hive(3, default_config, |w| {
        w.run_slow_script(A, 9 * SEC);
        w.run_up_to(2 * SEC);
        w.stop_sidecar(A);
        w.run_for(10 * SEC);
        w.start_sidecar(A);
        w.assert_converges_without_loss(8 * SEC);
        let masters = (A..=C).filter(|host| w.is_master(*host)).count();
        assert_eq!(masters, 1, "no second master");
    });
}

/// `CLIENT KILL` closes the connections of all sidecars. A closed connection alone must not count
/// as the death of a Redis.
#[test]
fn a_killed_connection_is_not_the_death_of_a_redis() {
    run_on_hive(3, default_config, |w| {
        let before = w.leaderships_started();
        for host in A..=C {
            w.kill_connections(host);
        }
        w.run_for(5 * SEC);
        assert_eq!(w.leaderships_started(), before, "no failover");
        w.assert_converges_without_loss(SEC);
    });
}

/// The master answers `-BUSY` for seven seconds. It is alive, so it must not be replaced.
#[test]
fn a_master_that_is_busy_for_seven_seconds_is_not_replaced() {
    run_on_hive(3, default_config, |w| {
        let before = w.leaderships_started();
        w.run_slow_script(A, 7 * SEC);
        w.run_for(10 * SEC);
        assert_eq!(w.leaderships_started(), before, "no failover");
        w.assert_converges_without_loss(SEC);
    });
}

/// All CPUs are throttled, so every event loop runs late. That alone must not cause an election. A
/// node does not count its own delays as the leader's silence, but must still notice a leader that
/// vanishes.
#[test]
fn late_loops_cause_no_election_but_notice_a_vanished_leader() {
    run_on_hive(3, default_config, |w| {
        for host in A..=C {
            w.hosts[host].throttled = true;
            w.rearm_timer(host);
        }
        let before = w.leaderships_started();
        w.run_for(8 * SEC);
        assert_eq!(w.leaderships_started(), before, "late turns alone cause no election");
        w.run_up_to(400 * MS);
        w.power_off(A);
        // The election usually takes about 2 s, and longer if ten turns of the event loop in a row
        // are very late.
        w.expect(2_400 * MS, "elected within 2.4 s", |w| w.leaderships_started() > before);
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// An answer of Redis waits while its sidecar is frozen. The sidecar must not count it as fresh
/// when it wakes, or the read endpoint would serve an outdated copy as one that is in sync.
#[test]
fn an_answer_from_before_a_suspension_is_not_taken_for_a_new_one() {
    run_on_hive(3, default_config, |w| {
        let waiting = Input::LocalRedis(w.probe(B, w.redis_addr(B)));
        w.freeze_sidecar(B, 3 * SEC);
        w.freeze_redis(B, 4 * SEC);
        w.schedule_input(SEC, B, w.running_sidecar(B).generation, waiting);
        w.run_for(3 * SEC + 100 * MS);
        assert_eq!(w.running_sidecar(B).election.redis_answered_at(), None);
        w.expect(3 * SEC, "B's Redis answers", |w| {
            w.running_sidecar(B).election.redis_answered_at().is_some()
        });
    });
}

/// C's sidecar freezes while its Redis loads a copy, which then receives writes that B lacks. C wakes
/// in an election. It must read its Redis before it votes, or B's copy would win.
#[test]
fn a_node_that_wakes_reads_its_redis_before_it_votes() {
    run_on_hive(3, quorum_of_two, |w| {
        w.config.load_time = (300 * MS, 300 * MS);
        w.crash_redis(C);
        w.start_redis(C);
        w.expect(5 * SEC, "C loads", |w| w.hosts[C].redis.is_loading());
        w.run_for(150 * MS);
        w.stall_stream(B);
        w.freeze_sidecar(B, 2_900 * MS);
        w.freeze_sidecar(C, 3 * SEC);
        w.write_some(A, 9);
        w.expect(2 * SEC, "C has the writes", |w| w.is_caught_up(C, A));
        w.crash_redis(A);
        w.start_redis(A);
        w.block_redis_port(C, B, PathState::Dropped);
        w.expect(6 * SEC, "a copy is promoted", |w| w.is_master(B) || w.is_master(C));
        assert!(w.is_master(C), "the older copy has won");
        w.heal_network();
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// C's Redis hangs during an election, so its vote does not detach it. It wakes as a replica of A's
/// address, where B's older data is by now, and C cannot read the new master. C must detach it, or
/// Redis would replace a copy that was never ranked.
#[test]
fn a_redis_that_missed_an_election_copies_nothing_from_its_old_master() {
    run_on_hive(3, default_config, |w| {
        w.stall_stream(B);
        w.write_some(A, 9);
        w.expect(SEC, "C has the writes", |w| w.is_caught_up(C, A));
        let expected = w.data(C);
        w.freeze_redis(C, 1_800 * MS);
        w.run_for(1_300 * MS);
        w.config.transfer_time = (200 * MS, 200 * MS);
        w.crash_redis(A);
        w.start_redis(A);
        w.expect(3 * SEC, "B is promoted", |w| w.is_master(B));
        w.block_redis_port(C, B, PathState::Dropped);
        w.assert_always(3 * SEC, "C keeps its copy", |w| w.data(C) == expected);
    });
}
