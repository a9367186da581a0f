//! Executions with many nodes and many addresses: what is known to matter is never left out.

use std::net::Ipv4Addr;

use hive_election::NodeRole;

use crate::network::PathState;
use crate::scenario::{A, B, C, default_config, run_scenario, try_scenario};
use crate::world::{MS, SEC, SimConfig, World};

/// Addresses of our nodes come after those that DNS lists without anybody there.
fn high_addresses(config: &mut SimConfig) {
    config.first_ip = 200;
}

/// DNS lists this many addresses that nobody answers at: pods of nodes that lost their power.
fn list_dead_addresses(w: &mut World, addresses: usize) {
    let before_ours = |number| Ipv4Addr::from(0x0900_0000 + number as u32).into();
    w.dns_extra = (0..addresses).map(before_ours).collect();
    w.update_dns();
}

#[test]
fn x40_the_surviving_master_is_found_among_many_addresses() {
    run_scenario(3, high_addresses, |w| {
        w.start_hive();
        w.start_writers();
        list_dead_addresses(w, 120);
        w.run_for(3 * SEC);
        w.crash_sidecar(A);
        w.expect(4 * SEC, "another node leads", |w| {
            [B, C].into_iter().any(|host| w.role(host) == Some(NodeRole::Leader))
        });
        assert_eq!(w.masters_announced(), 1, "the living master was replaced");
        w.run_up_to(SEC);
        w.start_sidecar(A);
        w.expect(8 * SEC, "A leads again", |w| w.agreed_leader() == Some(A));
        assert_eq!(w.masters_announced(), 1);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// A node that restarted knows no master but the one that its Redis copies.
#[test]
fn x40_also_by_a_node_that_has_just_started() {
    run_scenario(3, high_addresses, |w| {
        w.start_hive();
        list_dead_addresses(w, 120);
        (A..=C).for_each(|host| w.crash_sidecar(host));
        w.run_up_to(300 * MS);
        w.start_sidecar(B);
        w.expect(12 * SEC, "B leads with the master there is", |w| w.routes_to(B, A));
        assert_eq!(w.masters_announced(), 1);
        w.start_sidecar(A);
        w.start_sidecar(C);
        w.expect(12 * SEC, "all agree", |w| w.agreed_leader().is_some());
        assert_eq!(w.masters_announced(), 1);
    });
}

/// More addresses than are dialled. All sidecars start anew: each finds the master through its own Redis.
#[test]
fn x40_nodes_find_each_other_among_too_many_addresses() {
    run_scenario(3, high_addresses, |w| {
        w.start_hive();
        list_dead_addresses(w, 300);
        (A..=C).for_each(|host| w.crash_sidecar(host));
        w.run_up_to(300 * MS);
        (A..=C).for_each(|host| w.start_sidecar(host));
        w.expect(20 * SEC, "all agree", |w| w.agreed_leader().is_some() && w.copies_equal());
        assert_eq!(w.masters_announced(), 1);
        w.assert_converges_without_loss(6 * SEC);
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
        if let Err(reason) = try_scenario(seed, false, 28, default_config, body) {
            panic!("timing {seed}: {reason}");
        }
    }
}
