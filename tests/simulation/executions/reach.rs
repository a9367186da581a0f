//! Some nodes cannot reach the leader or its Redis. The leadership must move to a node that more
//! nodes can use, and must then stay there (ELECTION 4.11).

use hive_election::{AdminRequest, AdminResult, Input};
use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{
    A, B, C, D, default_config, run_on_hive, run_scenario, try_scenario,
};
use hive_simulation::world::{SEC, SimConfig, World};

/// Blocks the master's Redis port for both followers, and expects one of them to take over for
/// good.
fn master_port_is_blocked(w: &mut World, path: PathState) {
    w.start_hive();
    w.start_writers();
    w.run_up_to(SEC);
    [B, C].into_iter().for_each(|client| w.block_redis_port(client, A, path));
    w.stop_writers();
    w.run_for(100_000);
    let expected = w.data(B);
    w.expect(7 * SEC, "another node leads", |w| {
        let leader = w.agreed_leader();
        leader == Some(B) || leader == Some(C)
    });
    w.start_writers();
    w.assert_always(5 * SEC, "the new leader stays", |w| !w.leads(A));
    w.assert_converges_to(2 * SEC, expected);
}

/// A firewall drops the followers' packets to the master, while the sidecars still hear each other.
/// The leader must give up its master, or the other nodes could never serve clients.
#[test]
fn a_master_whose_port_drops_packets_is_replaced() {
    run_scenario(3, default_config, |w| master_port_is_blocked(w, PathState::Dropped));
}

/// A firewall refuses the followers' connections to the master, so it looks dead to them while its
/// leader is still heard. The master must move all the same.
#[test]
fn a_master_whose_port_refuses_connections_is_replaced() {
    run_scenario(3, default_config, |w| master_port_is_blocked(w, PathState::Refused));
}

/// The peer links form the chain A-B-C-D. The leadership must move to a node in the middle, which
/// reaches more nodes, and must not alternate between the two.
#[test]
fn in_a_chain_one_in_the_middle_leads() {
    run_on_hive(4, default_config, |w| {
        w.start_writers();
        for (a, b) in [(A, C), (A, D), (B, D)] {
            w.partition(a, b, Ports::Peer);
        }
        w.run_for(15 * SEC);
        // If the first handover fails, the next attempt comes a minute later.
        w.expect(75 * SEC, "B or C leads", |w| {
            w.leader_count() == 1 && [B, C].into_iter().any(|host| w.leads(host))
        });
        w.run_for(2 * SEC);
        let before = w.leaderships_started();
        w.run_for(60 * SEC);
        assert_eq!(w.leaderships_started(), before, "the leadership stays there");
        w.heal_network();
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// The link between the leader and one follower is broken for two minutes. The leadership may move
/// once, but not back and forth.
#[test]
fn the_leader_behind_a_broken_link_is_replaced_once() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        let before = w.leaderships_started();
        w.partition(A, B, Ports::Peer);
        w.run_for(120 * SEC);
        assert!(w.leaderships_started() <= before + 1, "the leadership moves back and forth");
        w.heal_network();
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// Two sidecars refuse each other's connections, so each takes the other for dead, while both Redis
/// ports work. They must not take the master from each other again and again.
#[test]
fn two_nodes_without_peer_ports_do_not_pass_the_master_to_and_fro() {
    run_on_hive(2, default_config, |w| {
        w.start_writers();
        w.set_path(A, B, Ports::Peer, PathState::Refused);
        w.set_path(B, A, Ports::Peer, PathState::Refused);
        w.assert_always(150 * SEC, "the master stays", |w| w.is_master(A) && !w.is_master(B));
        w.heal_network();
        w.assert_converges_without_loss(6 * SEC);
        assert_eq!(w.masters_announced(), 1);
    });
}

/// Only A can tell that B's Redis port is blocked. B must learn that from A and count as unusable,
/// but must serve again once it is the last node.
#[test]
fn of_two_nodes_the_blocked_one_is_unusable() {
    run_scenario(2, default_config, |w| {
        w.start_hive_on(&[A]);
        w.block_redis_port(A, B, PathState::Dropped);
        w.start_node(B);
        w.expect(5 * SEC, "B has a copy", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        w.assert_always(20 * SEC, "only A is usable", |w| w.is_usable(A) && !w.is_usable(B));
        w.block_redis_port(A, B, PathState::Open);
        w.expect(3 * SEC, "both nodes are usable", |w| w.is_usable(A) && w.is_usable(B));
        w.block_redis_port(A, B, PathState::Refused);
        w.expect(20 * SEC, "B is unusable", |w| !w.is_usable(B));
        w.assert_always(5 * SEC, "A is usable", |w| w.is_usable(A));
        w.crash_node(A);
        w.expect(5 * SEC, "the last node serves", |w| {
            w.agreed_leader() == Some(B) && w.is_usable(B)
        });
    });
}

/// Neither node can reach the other's Redis, and it is unknown whose network is broken. If both
/// counted as unusable, no node would serve clients.
#[test]
fn of_two_nodes_that_block_each_other_one_stays_usable() {
    run_on_hive(2, default_config, |w| {
        w.partition(A, B, Ports::Redis);
        w.assert_always(60 * SEC, "one node is usable", |w| w.is_usable(A) || w.is_usable(B));
    });
}

/// B would win the election by its address, but its Redis refuses the other nodes. As master it
/// would have no replica, so C must lead.
#[test]
fn a_redis_that_refuses_all_other_nodes_makes_no_master() {
    run_scenario(3, default_config, |w| port_of_b_is_blocked(w, PathState::Refused));
}

/// B would win the election by its address, but packets to its Redis are dropped. As master it
/// would have no replica, so C must lead.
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
    w.assert_always(5 * SEC, "the new leader stays", |w| w.is_master(C) && !w.is_master(B));
}

/// The master's port is blocked for C, and later for B, which then falls 2 MiB behind. B's link
/// looks slow at first. The leader must notice that it is broken, instead of waiting a minute for B
/// to catch up.
#[test]
fn the_leader_does_not_wait_for_a_replica_whose_link_is_blocked() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.block_redis_port(C, A, PathState::Dropped);
        w.run_for(3 * SEC);
        w.run_up_to(5 * SEC);
        // With some seeds the master has already moved, and then the second fault is left out.
        if w.is_master(A) {
            w.block_redis_port(B, A, PathState::Dropped);
            w.hosts[A].redis.advance_offset(2 << 20);
        }
        w.expect(9 * SEC, "B leads", |w| w.agreed_leader() == Some(B));
        w.assert_converges_to(2 * SEC, w.data(B));
    });
}

/// A loses the leadership because its Redis port is blocked, and the port is opened again. At about
/// the time when A may lead again, the Redis port of the new leader is blocked. That leader must
/// hand over to a follower, although the best candidate changes meanwhile.
#[test]
fn an_unreachable_master_moves_although_the_best_candidate_changes() {
    run_on_hive(3, default_config, |w| {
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
        w.expect(7 * SEC, "another node leads", |w| {
            w.agreed_leader().is_some_and(|host| host != leader)
        });
        w.assert_converges_to(6 * SEC, expected);
    });
}

/// Tells the election of this host that an ACL of its Redis refuses the commands of replicas.
fn report_refused_replicas(w: &mut World, host: usize) {
    let (generation, run_id) = (w.running_sidecar(host).generation, w.hosts[host].redis.run_id);
    w.deliver(host, generation, Input::ReplicationAccess { run_id, allowed: false });
}

/// The Redis servers of A and B refuse new replicas, so after a restart no replica could attach to
/// them. The master must move to C.
#[test]
fn a_master_that_refuses_new_replicas_hands_over() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        [A, B].into_iter().for_each(|host| report_refused_replicas(w, host));
        w.expect(8 * SEC, "C leads", |w| w.agreed_leader() == Some(C));
        w.assert_always(5 * SEC, "only C is usable", |w| {
            w.is_usable(C) && !w.is_usable(A) && !w.is_usable(B)
        });
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// Every Redis refuses new replicas, so no node is better than another. That must neither make all
/// nodes unusable nor prevent a switchover.
#[test]
fn nodes_that_all_refuse_new_replicas_serve_and_switch_over() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        (A..=C).for_each(|host| report_refused_replicas(w, host));
        w.run_for(SEC);
        w.assert_always(30 * SEC, "all nodes are usable, and A leads", |w| {
            (A..=C).all(|host| w.is_usable(host)) && w.agreed_leader() == Some(A)
        });
        let token = w.admin_request(B, AdminRequest::Switchover { to: None });
        w.expect_answer(3 * SEC, token, AdminResult::Done);
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// Five of 28 nodes cannot reach the master's Redis. Heartbeats must list the usable peers of all
/// 28 nodes: with a shortened list the master would still seem to be the most usable one. A world
/// of this size is slow, so only two seeds run.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_leader_hands_over_among_many_nodes() {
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
