//! Some nodes cannot reach the leader or its Redis. The leadership must move to a node that more
//! nodes can use, and must then stay there (ELECTION 4.11).

use hive_election::{AdminRequest, AdminResult, Input};
use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{A, B, C, D, default_config, run_scenario, try_scenario};
use hive_simulation::world::{SEC, SimConfig, World};

fn master_port_is_blocked(w: &mut World, path: PathState) {
    w.start_hive();
    w.start_writers();
    w.run_up_to(SEC);
    [B, C].into_iter().for_each(|client| w.block_redis_port(client, A, path));
    w.stop_writers();
    w.run_for(100_000);
    let expected = w.data(B);
    w.expect(7 * SEC, "another one leads", |w| {
        let leader = w.agreed_leader();
        leader == Some(B) || leader == Some(C)
    });
    w.start_writers();
    w.assert_always(5 * SEC, "and stays", |w| !w.leads(A));
    w.assert_converges_to(2 * SEC, expected);
}

#[test]
fn x25_the_masters_redis_port_drops_what_comes() {
    run_scenario(3, default_config, |w| master_port_is_blocked(w, PathState::Dropped));
}

#[test]
fn x25_the_masters_redis_port_refuses_what_comes() {
    run_scenario(3, default_config, |w| master_port_is_blocked(w, PathState::Refused));
}

#[test]
fn x35_in_a_chain_one_in_the_middle_leads() {
    run_scenario(4, default_config, |w| {
        w.start_hive();
        w.start_writers();
        for (a, b) in [(A, C), (A, D), (B, D)] {
            w.partition(a, b, Ports::Peer);
        }
        w.run_for(15 * SEC);
        // Where the first try came to nothing the next one is a minute later.
        w.expect(75 * SEC, "B or C leads", |w| {
            w.leader_count() == 1 && [B, C].into_iter().any(|host| w.leads(host))
        });
        w.run_for(2 * SEC);
        let before = w.leaderships_started();
        w.run_for(60 * SEC);
        assert_eq!(w.leaderships_started(), before, "it stays there");
        w.heal_network();
        w.assert_converges_without_loss(6 * SEC);
    });
}

#[test]
fn x24_the_leader_behind_a_broken_link_is_replaced_once() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        let before = w.leaderships_started();
        w.partition(A, B, Ports::Peer);
        w.run_for(120 * SEC);
        assert!(w.leaderships_started() <= before + 1, "the master is passed to and fro");
        w.heal_network();
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn x36_two_nodes_without_peer_ports_do_not_pass_the_master_to_and_fro() {
    run_scenario(2, default_config, |w| {
        w.start_hive();
        w.start_writers();
        w.set_path(A, B, Ports::Peer, PathState::Refused);
        w.set_path(B, A, Ports::Peer, PathState::Refused);
        w.assert_always(150 * SEC, "the master stays", |w| w.is_master(A) && !w.is_master(B));
        w.heal_network();
        w.assert_converges_without_loss(6 * SEC);
        assert_eq!(w.masters_announced(), 1);
    });
}

/// Only A can tell that nobody gets in at B.
#[test]
fn of_two_nodes_the_blocked_one_is_unusable() {
    run_scenario(2, default_config, |w| {
        w.start_hive_on(&[A]);
        w.block_redis_port(A, B, PathState::Dropped);
        w.start_node(B);
        w.expect(5 * SEC, "B has a copy", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        w.assert_always(20 * SEC, "only A is of use", |w| w.is_usable(A) && !w.is_usable(B));
        w.block_redis_port(A, B, PathState::Open);
        w.expect(3 * SEC, "both are", |w| w.is_usable(A) && w.is_usable(B));
        w.block_redis_port(A, B, PathState::Refused);
        w.expect(20 * SEC, "B is not any more", |w| !w.is_usable(B));
        w.assert_always(5 * SEC, "A is", |w| w.is_usable(A));
        w.crash_node(A);
        w.expect(5 * SEC, "the last one serves", |w| {
            w.agreed_leader() == Some(B) && w.is_usable(B)
        });
    });
}

/// One of them has a broken network: it cannot be told which.
#[test]
fn of_two_nodes_that_block_each_other_one_stays_usable() {
    run_scenario(2, default_config, |w| {
        w.start_hive();
        w.partition(A, B, Ports::Redis);
        w.assert_always(60 * SEC, "one of them is", |w| w.is_usable(A) || w.is_usable(B));
    });
}

/// B would win by its address. It has a copy, and nobody could get one from it.
#[test]
fn a_redis_that_refuses_all_other_nodes_makes_no_master() {
    run_scenario(3, default_config, |w| port_of_b_is_blocked(w, PathState::Refused));
}

#[test]
fn a_redis_that_is_silent_to_all_other_nodes_makes_no_master() {
    run_scenario(3, default_config, |w| port_of_b_is_blocked(w, PathState::Dropped));
}

fn port_of_b_is_blocked(w: &mut World, path: PathState) {
    w.start_hive();
    [A, C].into_iter().for_each(|client| w.block_redis_port(client, B, path));
    w.run_for(20 * SEC);
    w.crash_node(A);
    w.expect(5 * SEC, "C leads", |w| w.agreed_leader() == Some(C));
    w.assert_always(5 * SEC, "and stays", |w| w.is_master(C) && !w.is_master(B));
}

/// B received data while only C was cut off, so its link seemed to be slow when it was cut off too.
#[test]
fn x84_the_masters_redis_port_is_closed_to_one_node_after_the_other() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        w.block_redis_port(C, A, PathState::Dropped);
        w.run_for(3 * SEC);
        w.run_up_to(5 * SEC);
        // With some timings the leadership has moved by now.
        if w.is_master(A) {
            w.block_redis_port(B, A, PathState::Dropped);
            w.hosts[A].redis.advance_offset(2 << 20);
        }
        w.expect(9 * SEC, "B leads", |w| w.agreed_leader() == Some(B));
        w.assert_converges_to(2 * SEC, w.data(B));
    });
}

/// A may not lead for 30 s after the first change. When it may, C has been ahead of B for a while.
#[test]
fn x86_a_second_follower_becomes_eligible_while_the_first_one_is_ahead() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        [B, C].into_iter().for_each(|client| w.block_redis_port(client, A, PathState::Dropped));
        w.expect(7 * SEC, "B or C leads", |w| w.agreed_leader().is_some_and(|host| host != A));
        let (leader, other) = if w.agreed_leader() == Some(B) { (B, C) } else { (C, B) };
        [B, C].into_iter().for_each(|client| w.block_redis_port(client, A, PathState::Open));
        w.run_for(23 * SEC);
        w.run_up_to(8 * SEC);
        w.stop_writers();
        w.run_for(100_000);
        let expected = w.data(other);
        [A, other]
            .into_iter()
            .for_each(|client| w.block_redis_port(client, leader, PathState::Dropped));
        w.expect(7 * SEC, "another one leads", |w| {
            w.agreed_leader().is_some_and(|host| host != leader)
        });
        w.assert_converges_to(6 * SEC, expected);
    });
}

/// The sidecar of this host finds that its Redis refuses the commands of replicas.
fn report_refused_replicas(w: &mut World, host: usize) {
    let (generation, run_id) = (w.running_sidecar(host).generation, w.hosts[host].redis.run_id);
    w.deliver(host, generation, Input::ReplicationAccess { run_id, allowed: false });
}

#[test]
fn a_master_that_refuses_new_replicas_hands_over() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        [A, B].into_iter().for_each(|host| report_refused_replicas(w, host));
        w.expect(8 * SEC, "C leads", |w| w.agreed_leader() == Some(C));
        w.assert_always(5 * SEC, "only C is of use", |w| {
            w.is_usable(C) && !w.is_usable(A) && !w.is_usable(B)
        });
        w.assert_converges_without_loss(3 * SEC);
    });
}

#[test]
fn nodes_that_all_refuse_new_replicas_serve_and_switch_over() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        (A..=C).for_each(|host| report_refused_replicas(w, host));
        w.run_for(SEC);
        w.assert_always(30 * SEC, "all are of use, and A stays", |w| {
            (A..=C).all(|host| w.is_usable(host)) && w.agreed_leader() == Some(A)
        });
        let token = w.admin_request(B, AdminRequest::Switchover { to: None });
        w.expect(3 * SEC, "the switchover is done", |w| {
            w.admin_result(token) == Some(AdminResult::Done)
        });
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// The port of the master is shut for some of the 28 nodes. All others know of each of the 28 what they
/// can use, or the master would still seem to be the one that most can use.
#[test]
fn x40_the_leader_hands_over_among_many_nodes() {
    let body = |w: &mut World| {
        w.start_hive();
        (B..B + 5).for_each(|client| w.block_redis_port(client, A, PathState::Dropped));
        w.expect(30 * SEC, "another node leads", |w| w.agreed_leader().is_some_and(|at| at != A));
    };
    for seed in 0..2 {
        if let Err(reason) = try_scenario(SimConfig::new(seed), 28, body) {
            panic!("seed {seed}: {reason}");
        }
    }
}
