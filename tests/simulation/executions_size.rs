//! Executions with many nodes and many addresses: what is known to matter is never left out.

use std::net::Ipv4Addr;

use hive_election::NodeRole;

use crate::network::Path;
use crate::scenario::{A, B, C, attempt, execution, plain};
use crate::world::{Config, MS, SEC, World};

/// Addresses of our nodes come after those that DNS lists without anybody there.
fn high(config: &mut Config) {
    config.first_ip = 200;
}

/// DNS lists this many addresses that nobody answers at: pods of nodes that lost their power.
fn list_silent(w: &mut World, addresses: usize) {
    let before_ours = |number| Ipv4Addr::from(0x0900_0000 + number as u32).into();
    w.dns_extra = (0..addresses).map(before_ours).collect();
    w.relist();
}

#[test]
fn x40_the_living_master_is_found_among_many_addresses() {
    execution(3, high, |w| {
        w.settled();
        w.start_writers();
        list_silent(w, 120);
        w.run_for(3 * SEC);
        w.crash_hive(A);
        w.expect(4 * SEC, "another node leads", |w| {
            [B, C].into_iter().any(|host| w.role(host) == Some(NodeRole::Leader))
        });
        assert_eq!(w.masters_announced(), 1, "the living master was replaced");
        w.moment(SEC);
        w.start_hive(A);
        w.expect(8 * SEC, "A leads again", |w| w.agreed() == Some(A));
        assert_eq!(w.masters_announced(), 1);
        w.ends_whole(6 * SEC);
    });
}

/// A node that restarted knows no master but the one that its Redis copies.
#[test]
fn x40_also_by_a_node_that_has_just_started() {
    execution(3, high, |w| {
        w.settled();
        list_silent(w, 120);
        (A..=C).for_each(|host| w.crash_hive(host));
        w.moment(300 * MS);
        w.start_hive(B);
        w.expect(12 * SEC, "B leads with the master there is", |w| w.routes_to(B, A));
        assert_eq!(w.masters_announced(), 1);
        w.start_hive(A);
        w.start_hive(C);
        w.expect(12 * SEC, "all agree", |w| w.agreed().is_some());
        assert_eq!(w.masters_announced(), 1);
    });
}

/// More addresses than are dialled. All sidecars start anew: each finds the master through its own Redis.
#[test]
fn x40_nodes_find_each_other_among_too_many_addresses() {
    execution(3, high, |w| {
        w.settled();
        list_silent(w, 300);
        (A..=C).for_each(|host| w.crash_hive(host));
        w.moment(300 * MS);
        (A..=C).for_each(|host| w.start_hive(host));
        w.expect(20 * SEC, "all agree", |w| w.agreed().is_some() && w.equal());
        assert_eq!(w.masters_announced(), 1);
        w.ends_whole(6 * SEC);
    });
}

/// The port of the master is shut for some of the 28 nodes. All others know of each of the 28 what they
/// can use, or the master would still seem to be the one that most can use.
#[test]
fn x40_the_leader_hands_over_among_many_nodes() {
    let body = |w: &mut World| {
        w.settled();
        (B..B + 5).for_each(|client| w.shut_door(client, A, Path::Dropped));
        w.expect(30 * SEC, "another node leads", |w| w.agreed().is_some_and(|at| at != A));
    };
    for seed in 0..2 {
        if let Err(why) = attempt(seed, false, 28, plain, body) {
            panic!("timing {seed}: {why}");
        }
    }
}
