//! Tests that the simulator notices a false status (INV-55, INV-56). Each test hides obstacles from
//! the status of all nodes, and expects one violation. With the true status, the same runs pass.

use hive_election::{AdminRequest, StopObstacle, WriteObstacle};
use hive_simulation::network::PathState;
use hive_simulation::rng::Rng;
use hive_simulation::scenario::{A, B, C, default_config, run_scenario};
use hive_simulation::seeded_run::{FaultPlan, run_catching_panics, sweep};
use hive_simulation::status::HiddenObstacles;
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::volumes::durable_volumes;
use crate::executions::{leader_first, one_sync_replica, two_sync_replicas};

const fn hide_of_writes(is_hidden: fn(&WriteObstacle) -> bool) -> HiddenObstacles {
    HiddenObstacles { of_writes: Some(is_hidden), of_stops: None }
}

const fn hide_of_stops(is_hidden: fn(&StopObstacle) -> bool) -> HiddenObstacles {
    HiddenObstacles { of_writes: None, of_stops: Some(is_hidden) }
}

/// Asserts that `body` passes in a hive of three nodes, and that the hidden obstacles make it fail
/// with `expected` for some seed. `body` gets the hosts with the leader first.
fn assert_caught(
    configure: fn(&mut SimConfig),
    hidden: HiddenObstacles,
    expected: &str,
    body: fn(&mut World, [usize; 3]),
) {
    let run = |seed, hidden| {
        let mut config = SimConfig { hidden_obstacles: hidden, ..SimConfig::new(seed) };
        configure(&mut config);
        config.write_interval = SimConfig::new(seed).write_interval;
        let mut w = World::new(config, 3);
        if w.config.sync_replicas > 0 {
            w.start_sync_hive()
        } else {
            w.start_hive_at_once()
        }
        w.start_writers();
        w.run_for(2 * SEC);
        let hosts = leader_first(&mut w, [A, B, C]);
        body(&mut w, hosts);
        std::mem::take(&mut w.invariants.violations)
    };
    let is_caught = (0..10).any(|seed| {
        assert_eq!(run(seed, HiddenObstacles::default()), [""; 0], "seed {seed}");
        run(seed, hidden).iter().any(|violation| violation.starts_with(expected))
    });
    assert!(is_caught, "no seed violates {expected}");
}

fn assert_caught_by_seeds(plan: FaultPlan, hidden: HiddenObstacles, expected: &str) {
    let stats = sweep(&FaultPlan { hidden_obstacles: hidden, ..plan.clone() }, 0, 200, true);
    let (seed, violation) = stats.failures.first().expect("a seed notices the false status");
    assert!(violation.starts_with(expected), "seed {seed}: {violation}");
    assert_eq!(run_catching_panics(&plan, *seed, false).violations, [""; 0], "seed {seed}");
}

fn follow_advice(w: &mut World) {
    w.check_stop_advice(&mut Rng::new(w.config.seed));
}

#[test]
fn a_node_must_report_a_master_that_it_cannot_reach() {
    let hidden = hide_of_writes(|it| matches!(it, WriteObstacle::MasterSilent(_)));
    assert_caught(default_config, hidden, "INV-55", |w, [leader, follower, _]| {
        w.block_redis_port(follower, leader, PathState::Dropped);
        w.run_for(3 * SEC);
    });
}

#[test]
fn a_follower_must_report_that_the_master_refuses_writes() {
    let configure = |config: &mut SimConfig| (config.quorum, config.min_replicas) = (2, 1);
    let hidden = hide_of_writes(|it| matches!(it, WriteObstacle::MasterRefuses(_)));
    assert_caught(configure, hidden, "INV-55", |w, [_, one, other]| {
        w.crash_redis(one);
        w.crash_redis(other);
        w.run_for(3 * SEC);
    });
}

#[test]
fn a_node_must_report_replies_that_no_replica_confirms() {
    let hidden = hide_of_writes(|it| matches!(it, WriteObstacle::Unconfirmed(_)));
    assert_caught(one_sync_replica, hidden, "INV-55", |w, [_, one, other]| {
        w.stall_stream(one);
        w.stall_stream(other);
        w.run_for(4 * SEC);
    });
}

/// Ten times, makes the master's volume slow just before clients begin to write, and runs `body`
/// with that master. Each fault begins at a periodic check, so `body` knows when the next ones run.
fn repeat_with_slow_volume(w: &mut World, body: fn(&mut World, usize)) {
    (w.config.write_interval, w.config.sync_reads) = (60 * MS, true);
    w.start_sync_hive();
    for _ in 0..10 {
        w.run_for(SEC - w.now % SEC - MS);
        let [leader, ..] = leader_first(w, [A, B, C]);
        w.hosts[leader].volume.delay = 1_950 * MS;
        w.start_writers();
        body(w, leader);
        w.stop_writers();
        w.hosts[leader].volume.delay = 8 * MS;
        w.run_for(4 * SEC);
    }
}

/// The first record may confirm a marker that releases no reply. The status then counts the wait
/// anew, and the writes succeed with the second record.
#[test]
fn writes_that_wait_for_two_slow_records_do_not_make_the_status_false() {
    run_scenario(3, durable_volumes, |w| repeat_with_slow_volume(w, |w, _| w.run_for(4 * SEC)));
}

/// The switchover ends the wait of the replies just before a periodic check, and the clients have
/// not written again yet.
#[test]
fn writes_that_wait_until_a_switchover_do_not_make_the_status_false() {
    run_scenario(3, durable_volumes, |w| {
        repeat_with_slow_volume(w, |w, leader| {
            w.run_for(1_765 * MS);
            w.stop_sidecar(leader);
            w.expect(10 * SEC, "the sidecar exits", |w| w.hosts[leader].sidecar.is_none());
            w.start_sidecar(leader);
        });
    });
}

#[test]
fn a_member_that_the_quorum_needs_is_not_safe_to_stop() {
    let hidden = hide_of_stops(|_| true);
    assert_caught(one_sync_replica, hidden, "INV-56 the sidecar does not exit", |w, [.., last]| {
        w.power_off(last);
        follow_advice(w);
    });
}

#[test]
fn the_master_is_not_safe_to_stop_in_a_pause() {
    let hidden = hide_of_stops(|it| *it == StopObstacle::Paused);
    assert_caught(default_config, hidden, "INV-56 the master does not move", |w, [leader, ..]| {
        w.admin_request(leader, AdminRequest::Pause { duration: None });
        w.run_for(SEC);
        w.stop_writers();
        follow_advice(w);
    });
}

#[test]
fn a_master_that_cannot_hand_over_its_newest_writes_is_not_safe_to_stop() {
    let hidden = hide_of_stops(|it| *it == StopObstacle::Paused);
    assert_caught(default_config, hidden, "INV-56 writes are lost", |w, [leader, one, other]| {
        w.admin_request(leader, AdminRequest::Pause { duration: None });
        w.stall_stream(one);
        w.stall_stream(other);
        follow_advice(w);
    });
}

#[test]
fn a_copy_that_every_write_needs_is_not_safe_to_stop() {
    let hidden = hide_of_stops(|it| matches!(it, StopObstacle::Copies { .. }));
    assert_caught(two_sync_replicas, hidden, "INV-56 writes stop", |w, _| follow_advice(w));
}

#[test]
fn seeded_runs_notice_a_false_report_that_writes_work() {
    let hidden = hide_of_writes(|it| matches!(it, WriteObstacle::MasterSilent(_)));
    assert_caught_by_seeds(FaultPlan::quorum(), hidden, "INV-55");
}

#[test]
fn seeded_runs_notice_a_false_report_that_a_stop_is_safe() {
    let hidden = hide_of_stops(|it| *it == StopObstacle::Paused);
    assert_caught_by_seeds(FaultPlan::pauses(), hidden, "INV-56");
}
