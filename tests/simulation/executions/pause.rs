//! Pause mode: no node fails over, and writes continue as long as the master runs (ELECTION 6).

use std::time::Duration;

use hive_election::{AdminRequest, AdminResult, Input, ReplicationFault};
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, Micros, SEC, SimConfig, World, host_name};

use crate::executions::quorum_of_two;

/// Pauses the hive through a random node, and waits until all nodes know of the pause.
fn pause_via_random_node(w: &mut World) {
    let target = w.rng.below(w.hosts.len());
    let token = w.admin_request(target, AdminRequest::Pause { duration: None });
    w.expect_answer(SEC, token, AdminResult::Done);
    w.run_for(SEC);
}

fn all_route_to(w: &World, master: usize) -> bool {
    (0..w.hosts.len()).all(|host| w.routes_to(host, master))
}

/// Pauses the hive and restarts the leader's sidecar. It must lead again within `timeout` of its
/// start, and every node must then accept writes.
fn restart_leader_paused(w: &mut World, timeout: Micros) {
    pause_via_random_node(w);
    w.crash_sidecar(A);
    w.run_up_to(3 * SEC);
    w.start_sidecar(A);
    w.expect(timeout, "A leads again", |w| w.agreed_leader() == Some(A) && all_route_to(w, A));
    let started = w.now;
    let served = |w: &World, host: usize| w.hosts[host].last_ack_at >= started;
    for host in [A, B, C] {
        // With a quorum, a write only passes once the new lease has reached this node.
        let mut tries = 0..10;
        while !served(w, host) {
            assert!(tries.next().is_some(), "no write through {}", host_name(host));
            w.try_write(host);
            w.run_until(20 * MS, |w| served(w, host));
        }
    }
    assert_eq!(w.masters_announced(), 1);
}

/// The leader's sidecar restarts in a pause. All copies of the idle hive are equal, so another node
/// may rank first. A must lead again with the same master, or its clients would stay held.
#[test]
fn the_leader_of_an_idle_hive_leads_again_after_a_restart_in_a_pause() {
    run_on_hive(3, default_config, |w| {
        restart_leader_paused(w, 800 * MS);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// The leader's sidecar restarts in a pause, with a quorum. No write passes without a lease, so A
/// must lead again as soon as its old lease has ended.
#[test]
fn the_leader_of_a_quorum_leads_again_after_a_restart_in_a_pause() {
    run_on_hive(3, quorum_of_two, |w| {
        if w.rng.chance(1, 2) {
            w.start_writers();
        }
        restart_leader_paused(w, 1_800 * MS);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// Pauses the hive and restarts several sidecars at once, possibly all that know of the pause.
fn several_sidecars_restart(w: &mut World) {
    pause_via_random_node(w);
    let expected = w.data(A);
    for host in [A, B, C] {
        if host == A || w.rng.chance(2, 3) {
            w.crash_sidecar(host);
            w.run_up_to(200 * MS);
        }
    }
    w.run_up_to(2 * SEC);
    for host in [B, C, A] {
        w.start_sidecar(host);
        w.run_up_to(300 * MS);
    }
    w.expect(4 * SEC, "A leads again", |w| w.agreed_leader() == Some(A) && all_route_to(w, A));
    assert_eq!(w.masters_announced(), 1);
    w.assert_converges_to(4 * SEC, expected);
}

/// Several sidecars restart in a pause, as in the rollout of a new image. Even if the pause is
/// forgotten, no other Redis may become master.
#[test]
fn the_master_stays_when_several_sidecars_restart_in_a_pause() {
    run_on_hive(3, default_config, |w| {
        several_sidecars_restart(w);
    });
}

/// Several sidecars restart in a pause, with a quorum. They must elect A again, or the hive would
/// stay without a lease and accept no writes.
#[test]
fn a_quorum_gets_a_lease_again_when_several_sidecars_restart_in_a_pause() {
    run_on_hive(3, quorum_of_two, |w| {
        several_sidecars_restart(w);
    });
}

/// The pause begins under an acting leader, whose sidecar then dies too. When both sidecars return,
/// the leadership must go back to A without a change of master.
#[test]
fn the_master_stays_when_an_acting_leader_restarts_in_a_pause() {
    run_on_hive(3, default_config, |w| {
        w.crash_sidecar(A);
        w.expect(3 * SEC, "an acting leader leads", |w| w.leader_count() == 1);
        let acting = if w.leads(B) { B } else { C };
        let token = w.admin_request(acting, AdminRequest::Pause { duration: None });
        w.expect_answer(SEC, token, AdminResult::Done);
        w.run_for(400 * MS);
        w.crash_sidecar(acting);
        w.run_up_to(SEC);
        w.start_sidecar(A);
        w.run_up_to(SEC);
        w.start_sidecar(acting);
        w.expect(4 * SEC, "A leads again", |w| w.agreed_leader() == Some(A) && all_route_to(w, A));
        assert_eq!(w.masters_announced(), 1);
        w.assert_converges_without_loss(4 * SEC);
    });
}

/// The leader's sidecar is down for up to six seconds in a pause. The other nodes must keep routing
/// to the master all the time.
#[test]
fn routes_stay_while_the_leaders_sidecar_is_down_in_a_pause() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        pause_via_random_node(w);
        w.crash_sidecar(A);
        let duration = w.rng.between(50 * MS, 6 * SEC);
        w.assert_always(duration, "writes continue", |w| w.routes_to(B, A) && w.routes_to(C, A));
        w.start_sidecar(A);
        w.assert_always(4 * SEC, "writes continue", |w| w.routes_to(B, A) && w.routes_to(C, A));
        assert!(w.routes_to(A, A), "A's own clients are served again");
        assert_eq!(w.masters_announced(), 1);
        let token = w.admin_request(C, AdminRequest::Resume);
        w.expect_answer(SEC, token, AdminResult::Done);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// The master's Redis dies in a pause and restarts empty. No replica may be promoted before the
/// pause ends, and the empty Redis must never be promoted.
#[test]
fn nobody_fails_over_in_pause_mode() {
    run_on_hive(3, default_config, |w| {
        let expected = w.data(B);
        w.admin_request(B, AdminRequest::Pause { duration: None });
        w.run_for(SEC);
        w.crash_redis(A);
        w.assert_always(8 * SEC, "no other master", |w| !w.is_master(B) && !w.is_master(C));
        w.start_redis(A);
        w.assert_always(3 * SEC, "no empty master", |w| (A..=C).all(|host| !w.is_master(host)));
        w.admin_request(C, AdminRequest::Resume);
        w.assert_converges_to(8 * SEC, expected);
    });
}

/// The master dies during a pause with a time limit, and the node that took the request may die
/// with it. Each node must end the pause by itself, or the master would never be replaced.
#[test]
fn a_pause_with_an_end_needs_nobody_to_end_it() {
    run_on_hive(3, default_config, |w| {
        let duration = Some(Duration::from_secs(5));
        let target = w.rng.below(3);
        let token = w.admin_request(target, AdminRequest::Pause { duration });
        w.expect_answer(SEC, token, AdminResult::Done);
        w.run_for(SEC);
        w.crash_node(A);
        w.assert_always(3 * SEC, "no other master", |w| !w.is_master(B) && !w.is_master(C));
        w.expect(4 * SEC, "another node leads", |w| matches!(w.agreed_leader(), Some(B | C)));
        let paused = |w: &World, host: usize| w.running_sidecar(host).election.status().paused;
        assert!(!paused(w, B) && !paused(w, C));
    });
}

/// A and C lead on two sides of a partition during a pause, which C has never heard of, or has
/// forgotten in a restart. When they meet, one must step down despite the pause, or both masters
/// would keep accepting writes.
#[test]
fn one_of_two_leaders_steps_down_despite_a_pause() {
    run_on_hive(3, default_config, |w| {
        let forgets = w.rng.chance(1, 2);
        if forgets {
            pause_via_random_node(w);
        }
        w.isolate(C, Ports::Both);
        if forgets {
            w.crash_sidecar(C);
            w.run_up_to(SEC);
            w.start_sidecar(C);
        }
        w.expect(12 * SEC, "C leads alone", |w| w.leads(C));
        if !forgets {
            let token = w.admin_request(A, AdminRequest::Pause { duration: None });
            w.expect_answer(SEC, token, AdminResult::Done);
        }
        w.write_some(C, 20);
        w.write_some(A, 60);
        w.expect(SEC, "B is caught up", |w| w.is_caught_up(B, A));
        let expected = w.data(A);
        w.heal_network();
        w.expect(3 * SEC, "one leader remains", |w| w.leader_count() == 1 && all_route_to(w, A));
        w.expect(SEC, "one master", |w| !w.is_master(C));
        // A holds its clients while the two leaders compare their data. Its proxies may apply that
        // route late, so the next check waits a moment.
        w.run_for(20 * MS);
        w.assert_always(5 * SEC, "A stays the only master", |w| {
            all_route_to(w, A) && !w.is_master(C)
        });
        w.admin_request(C, AdminRequest::Resume);
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// A pause reaches the leader during a switchover, before it has ordered its successor to lead. The
/// switchover must be undone, so that the master does not move in a pause.
#[test]
fn a_pause_undoes_a_switchover() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        let switchover_token = w.admin_request(A, AdminRequest::Switchover { to: None });
        let changes = |w: &World| !w.running_sidecar(A).election.status().activity.is_empty();
        w.expect(SEC, "the switchover begins", changes);
        w.run_up_to(3 * MS);
        if !changes(w) {
            return;
        }
        let token = w.admin_request(A, AdminRequest::Pause { duration: None });
        w.expect(SEC, "the switchover is undone", |w| {
            w.admin_result(switchover_token).is_some_and(|it| it != AdminResult::Done)
        });
        assert_eq!(w.admin_result(token), Some(AdminResult::Done));
        w.expect(SEC, "A leads", |w| w.agreed_leader() == Some(A));
        assert_eq!(w.masters_announced(), 1);
        w.assert_converges_without_loss(SEC);
    });
}

/// A pause reaches any node at any moment of a switchover. It must not freeze the switchover
/// halfway: a master without its replicas would refuse all writes.
#[test]
fn a_pause_does_not_stop_a_switchover_halfway() {
    let configure = |config: &mut SimConfig| (config.quorum, config.min_replicas) = (2, 2);
    run_scenario(3, configure, |w| {
        w.start_hive_at_once();
        let leader = w.agreed_leader().expect("the nodes agree");
        w.start_writers();
        w.admin_request(leader, AdminRequest::Switchover { to: None });
        w.run_up_to(12 * MS);
        let target = w.rng.below(3);
        w.admin_request(target, AdminRequest::Pause { duration: None });
        w.expect(3 * SEC, "all replicate from one master", |w| w.agreed_leader().is_some());
        w.assert_converges_without_loss(SEC);
    });
}

/// The successor stops and ignores its order to lead, and a pause begins. C has just started, and
/// has never had a leader. It must not refuse the election that completes the switchover, or the
/// hive would have no master until `resume`.
#[test]
fn a_node_that_has_just_started_lets_a_switchover_complete_in_a_pause() {
    run_scenario(3, default_config, |w| {
        w.start_hive_on(&[A, B]);
        w.admin_request(A, AdminRequest::Switchover { to: None });
        w.expect(SEC, "the master is detached", |w| w.is_detached(A));
        // A starts no election until it hears of B again, and by then C has arrived.
        w.delay_frames(B, A, 300 * MS);
        w.config.drain_time = (5 * SEC, 5 * SEC);
        w.stop_sidecar(B);
        w.expect(SEC, "the order to lead is sent", |w| !w.invariants.transfers.is_empty());
        w.admin_request(A, AdminRequest::Pause { duration: None });
        w.start_node(C);
        w.expect(2 * SEC, "a node leads with a master", |w| {
            [A, B].into_iter().any(|host| w.leads(host) && w.is_master(host))
        });
        assert!(w.is_paused(C));
    });
}

/// A switchover has succeeded just before the pause, so its step-down is still passed on. The new
/// master dies, and all sidecars restart in turn. They must not take that switchover for unfinished.
#[test]
fn restarted_nodes_do_not_fail_over_in_a_pause_that_follows_a_switchover() {
    run_on_hive(3, default_config, |w| {
        w.admin_request(A, AdminRequest::Switchover { to: Some(w.hosts[B].ip) });
        w.expect(SEC, "B leads", |w| w.agreed_leader() == Some(B));
        pause_via_random_node(w);
        w.crash_node(B);
        for host in [B, A, C] {
            w.crash_sidecar(host);
            w.start_node(host);
            w.assert_always(2 * SEC, "no master", |w| (A..=C).all(|host| !w.is_master(host)));
        }
    });
}

/// A pause begins during a failover. Either no master is elected until it ends, or the new master
/// gets its replica: it must not accept writes as the only copy.
#[test]
fn a_pause_during_a_failover_leaves_no_master_without_a_replica() {
    run_on_hive(3, default_config, |w| {
        w.crash_node(A);
        w.run_up_to(30 * MS);
        let target = w.rng.between(B as u64, C as u64 + 1) as usize;
        let token = w.admin_request(target, AdminRequest::Pause { duration: None });
        w.run_for(3 * SEC);
        let masters = (A..=C).filter(|host| w.is_master(*host)).count();
        assert!(masters == 0 || w.agreed_leader().is_some(), "the new master has no replica");
        assert_eq!(w.admin_result(token), Some(AdminResult::Done));
        w.admin_request(target, AdminRequest::Resume);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// The leaders of two lineages meet in a pause, and the one with less data steps down. The pause
/// lasts longer than nodes usually remember a step-down, and most of the winner's keys expire
/// meanwhile. The loser's copy is then larger, but must not win when the pause ends.
#[test]
fn a_split_brain_resolution_outlives_a_long_pause() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 60);
        w.isolate(C, Ports::Both);
        w.crash_node(C);
        w.run_for(SEC);
        w.start_node(C);
        w.expect(20 * SEC, "C leads a new lineage", |w| w.leads(C));
        w.write_some(C, 20);
        w.admin_request(A, AdminRequest::Pause { duration: None });
        w.run_for(SEC);
        w.heal_network();
        w.expect(3 * SEC, "A wins", |w| w.leader_count() == 1 && all_route_to(w, A));
        w.expect(SEC, "one master", |w| !w.is_master(C));
        w.expire_keys(A, 55);
        let pause = w.rng.between(30, 200) * SEC;
        w.run_for(pause);
        let expected = w.data(A);
        let target = w.rng.below(3);
        w.admin_request(target, AdminRequest::Resume);
        w.assert_always(5 * SEC, "A stays master", |w| w.is_master(A));
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// Pauses the hive and kills the leader's sidecar. Expects an acting leader and working writes
/// until that sidecar returns.
fn leader_is_lost_in_pause(w: &mut World) {
    pause_via_random_node(w);
    w.crash_sidecar(A);
    w.expect(3 * SEC, "another node leads", |w| w.leader_count() == 1);
    for host in [B, C] {
        let started = w.now;
        w.write_some(host, 20);
        assert!(w.hosts[host].last_ack_at >= started, "no write through {}", host_name(host));
    }
    w.assert_always(5 * SEC, "A stays master", |w| w.routes_to(B, A) && w.routes_to(C, A));
    w.start_sidecar(A);
    w.expect(3 * SEC, "A leads again", |w| w.agreed_leader() == Some(A) && all_route_to(w, A));
    assert_eq!(w.masters_announced(), 1);
    w.assert_converges_without_loss(SEC);
}

/// The leader's sidecar stays dead during a pause. The pause must not prevent an acting leader,
/// which keeps the same master.
#[test]
fn a_pause_does_not_prevent_an_acting_leader() {
    run_on_hive(3, default_config, |w| {
        leader_is_lost_in_pause(w);
    });
}

/// The leader's sidecar stays dead during a pause, with a quorum. Without an acting leader no node
/// would have a lease, and all writes would stop.
#[test]
fn a_pause_does_not_prevent_an_acting_leader_with_a_quorum() {
    run_on_hive(3, quorum_of_two, |w| {
        leader_is_lost_in_pause(w);
    });
}

/// A pause starts no full sync, so the replica could not be attached again.
#[test]
fn a_replica_that_has_skipped_a_write_stays_attached_in_a_pause() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 10);
        pause_via_random_node(w);
        let fault = Input::ReplicationFault(ReplicationFault::SkippedWrite);
        w.deliver(B, w.running_sidecar(B).generation, fault);
        let master = Some(w.redis_addr(A));
        w.assert_always(2 * SEC, "B stays attached", |w| {
            w.hosts[B].redis.replication_info(w.now, 0).upstream == master
        });
    });
}
