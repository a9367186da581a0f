//! With `--quorum`, an old master must not acknowledge a write once a newer master accepts clients
//! (ELECTION 8).

use std::time::Duration;

use hive_election::AdminRequest;
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, D, E, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::{add_site_latency, quorum_of_two};

pub fn busy_quorum_of_two(config: &mut SimConfig) {
    config.quorum = 2;
    config.write_interval = 8 * MS;
}

pub fn busy_quorum_of_three(config: &mut SimConfig) {
    config.quorum = 3;
    config.write_interval = 8 * MS;
}

/// Delays some client commands on every host, so that replies can arrive after a lease has ended.
fn slow_down_commands(w: &mut World) {
    let slow = w.rng.between(0, 400) * MS;
    w.hosts.iter_mut().for_each(|host| host.command_delay = slow);
}

/// In a healthy hive the lease must be renewed before it ends, or clients would be held again and
/// again.
#[test]
fn a_healthy_quorum_holds_nobody() {
    run_on_hive(3, busy_quorum_of_two, |w| {
        w.start_writers();
        let held = w.clients.held;
        w.run_for(20 * SEC);
        assert_eq!(w.clients.held, held, "clients were held without need");
        w.assert_converges_without_loss(2 * SEC);
    });
}

/// The lease must be renewed in time, whatever the time offsets between the heartbeats of the nodes
/// are. The test restarts sidecars to vary these offsets.
#[test]
fn at_any_phase_of_the_heartbeats_a_quorum_holds_nobody() {
    run_scenario(5, busy_quorum_of_three, |w| {
        (0..5).for_each(|host| {
            w.start_node(host);
            w.run_up_to(400 * MS);
        });
        w.expect(30 * SEC, "a node leads", World::copies_equal);
        w.start_writers();
        for _ in 0..8 {
            // A restart shifts the sidecar's heartbeats in time against those of the other nodes.
            let again = w.rng.below(5);
            if !w.leads(again) {
                w.crash_sidecar(again);
                w.run_up_to(400 * MS);
                w.start_sidecar(again);
            }
            w.expect(5 * SEC, "all follow", |w| w.agreed_leader().is_some());
            w.run_for(1_500 * MS);
            let held = w.clients.held;
            w.run_for(2 * SEC);
            assert_eq!(w.clients.held, held, "clients were held without need");
        }
        w.assert_converges_without_loss(2 * SEC);
    });
}

/// The lease passes to the successor while slow commands are in flight. The old master must not
/// acknowledge a write that the new one lacks.
#[test]
fn a_switchover_with_a_quorum_loses_nothing() {
    run_on_hive(3, busy_quorum_of_two, |w| {
        w.start_writers();
        slow_down_commands(w);
        w.run_up_to(SEC);
        for _ in 0..3 {
            let at = w.rng.below(3);
            w.admin_request(at, AdminRequest::Switchover { to: None });
            w.run_up_to(3 * SEC);
        }
        w.assert_converges_without_loss(4 * SEC);
    });
}

/// The leader is cut off at a random moment. Its lease must end before the others elect a new
/// master, or two masters would acknowledge writes.
#[test]
fn the_lease_of_an_isolated_leader_ends_before_a_new_master_is_elected() {
    run_scenario(3, busy_quorum_of_two, isolated_leader);
}

/// Isolates A under load, waits for another leader, and checks when A last acknowledged a write.
pub fn isolated_leader(w: &mut World) {
    w.start_hive_at_once();
    w.start_writers();
    slow_down_commands(w);
    w.run_up_to(SEC);
    w.isolate(A, Ports::Both);
    let cut = w.now;
    w.expect(5 * SEC, "another node leads", |w| w.leads(B) || w.leads(C));
    w.run_up_to(2 * SEC);
    let last = w.hosts[A].last_ack_at;
    assert!(last < cut + SEC, "A acknowledged a write {} ms later", (last - cut) / MS);
    w.heal_network();
    w.stop_writers();
    w.expect(10 * SEC, "all agree", World::copies_equal);
}

/// `--peer-timeout` is lowered node by node, and the leader is cut off while it still has the
/// longer one. The others must wait for its longer lease, not just for their own timeout.
#[test]
fn the_others_wait_for_the_longer_lease_of_an_isolated_leader() {
    run_scenario(3, busy_quorum_of_two, |w| {
        w.hosts.iter_mut().for_each(|host| host.peer_timeout = Duration::from_secs(5));
        w.start_hive_at_once();
        w.start_writers();
        for host in [B, C] {
            w.hosts[host].peer_timeout = Duration::from_secs(1);
            w.crash_sidecar(host);
            w.start_sidecar(host);
            w.run_for(6 * SEC);
        }
        assert_eq!(w.agreed_leader(), Some(A));
        w.isolate(A, Ports::Both);
        w.expect(9 * SEC, "another node leads", |w| w.leads(B) || w.leads(C));
        w.run_up_to(2 * SEC);
        w.heal_network();
        w.stop_writers();
        w.expect(10 * SEC, "all agree", World::copies_equal);
    });
}

/// The leader and one follower are cut off, and the leader's sidecar freezes. The requests and
/// replies that waited in their proxies must not pass after the majority has a new master.
#[test]
fn a_minority_passes_no_waiting_request_when_its_leader_wakes() {
    run_scenario(5, busy_quorum_of_three, frozen_leader);
}

/// Cuts A and C off from the three other nodes, and freezes A's sidecar for a while.
pub fn frozen_leader(w: &mut World) {
    w.start_hive_at_once();
    w.start_writers();
    slow_down_commands(w);
    w.run_up_to(SEC);
    for a in [A, C] {
        [B, D, E].into_iter().for_each(|b| w.partition(a, b, Ports::Both));
    }
    w.run_up_to(300 * MS);
    let duration = w.rng.between(100 * MS, 4 * SEC);
    w.freeze_sidecar(A, duration);
    w.expect(6 * SEC, "another node leads", |w| [B, D, E].into_iter().any(|host| w.leads(host)));
    w.run_for(4 * SEC);
    w.heal_network();
    w.stop_writers();
    w.expect(10 * SEC, "all agree", World::copies_equal);
}

/// The leader's sidecar and Redis freeze together. The lease must expire during the freeze, so that
/// the old master acknowledges nothing when it wakes.
#[test]
fn a_lease_expires_while_the_leader_is_frozen() {
    run_on_hive(3, busy_quorum_of_two, |w| {
        w.start_writers();
        slow_down_commands(w);
        w.run_up_to(SEC);
        let duration = w.rng.between(400 * MS, 4 * SEC);
        w.freeze_sidecar(A, duration);
        w.freeze_redis(A, duration);
        w.run_for(duration + 3 * SEC);
        w.stop_writers();
        w.expect(10 * SEC, "all agree", World::copies_equal);
    });
}

/// The two data nodes lose each other, and the witness, which hears both, restarts. It has
/// forgotten whom it supported, and must not give a second leader a quorum.
#[test]
fn a_witness_that_restarts_does_not_vote_twice() {
    run_scenario(3, busy_quorum_of_two, |w| {
        const WITNESS: usize = C;
        w.hosts[WITNESS].witness = true;
        w.start_hive_at_once();
        w.start_writers();
        slow_down_commands(w);
        w.run_up_to(SEC);
        w.partition(A, B, Ports::Both);
        w.run_up_to(2 * SEC);
        w.crash_sidecar(WITNESS);
        w.run_up_to(400 * MS);
        w.start_sidecar(WITNESS);
        w.run_for(5 * SEC);
        w.assert_always(2 * SEC, "one leader", |w| w.leader_count() <= 1);
        w.heal_network();
        w.stop_writers();
        w.expect(10 * SEC, "all agree", World::copies_equal);
    });
}

/// In a switchover, the order to lead reaches the successor late or never. The old leader and the
/// successor must not both get a lease from the witness.
#[test]
fn a_late_or_lost_order_to_lead_does_not_give_two_leases() {
    run_scenario(3, busy_quorum_of_two, |w| {
        const WITNESS: usize = C;
        w.hosts[WITNESS].witness = true;
        w.start_hive_at_once();
        w.start_writers();
        w.run_up_to(SEC);
        let orders = w.invariants.transfers.len();
        w.admin_request(A, AdminRequest::Switchover { to: None });
        w.expect(2 * SEC, "the order to lead is sent", |w| w.invariants.transfers.len() > orders);
        w.run_up_to(500);
        if w.rng.chance(1, 2) {
            let duration = w.rng.between(100 * MS, 3 * SEC);
            w.freeze_sidecar(B, duration);
            w.run_for(duration);
        } else {
            w.partition(A, B, Ports::Both);
            w.run_up_to(4 * SEC);
        }
        w.heal_network();
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// A new master refuses writes until its replicas have connected (`--min-replicas-to-write`). The
/// proxies must hold clients for that moment instead of passing the errors on.
#[test]
fn no_write_is_refused_while_replicas_connect_to_a_new_master() {
    let with_quorum = |config: &mut SimConfig| {
        busy_quorum_of_two(config);
        config.min_replicas = 1;
    };
    run_scenario(3, with_quorum, repeated_master_changes);
    let without =
        |config: &mut SimConfig| (config.min_replicas, config.write_interval) = (1, 4 * MS);
    run_scenario(3, without, repeated_master_changes);
}

/// Runs three switchovers and a failover under load, and asserts that no write was refused.
fn repeated_master_changes(w: &mut World) {
    w.start_hive_at_once();
    w.start_writers();
    for round in 0..4 {
        w.expect(8 * SEC, "a write needs a replica", |w| {
            w.agreed_leader().is_some_and(|at| w.hosts[at].redis.min_replicas == 1)
        });
        w.run_up_to(300 * MS);
        let master = w.agreed_leader().expect("the nodes agree");
        if round < 3 {
            let target = w.rng.below(3);
            w.admin_request(target, AdminRequest::Switchover { to: None });
        } else {
            w.crash_node(master);
        }
        w.expect(5 * SEC, "another node has the master", |w| {
            w.agreed_leader().is_some_and(|at| at != master)
        });
    }
    w.run_for(4 * SEC);
    assert_eq!(w.clients.refused, 0, "writes were refused");
}

/// The isolated master returns after its successor has died, and its Redis still answers as master.
/// Its node must vote for the better copy instead of insisting on its own master, which would block
/// every election.
#[test]
fn a_master_that_returns_after_its_successor_died_votes_for_the_better_copy() {
    run_on_hive(3, busy_quorum_of_two, |w| {
        w.isolate(A, Ports::Both);
        w.write_some(A, 3);
        let successor = |w: &World| [B, C].into_iter().find(|host| w.leads(*host));
        w.expect(5 * SEC, "another node leads", |w| successor(w).is_some());
        let (dies, stays) = if successor(w) == Some(B) { (B, C) } else { (C, B) };
        w.run_for(SEC);
        w.write_some(dies, 1);
        w.expect(SEC, "the replica has the write", |w| w.data(stays) == w.data(dies));
        let expected = w.data(stays);
        w.crash_node(dies);
        w.run_for(SEC);
        w.heal_network();
        w.run_up_to(SEC);
        w.expect(3 * SEC, "the better copy leads", |w| w.agreed_leader() == Some(stays));
        w.start_node(dies);
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// With round trips of 80 ms the lease must still be renewed in time, or clients would be held and
/// leaders would change without any fault.
#[test]
fn a_quorum_over_distant_sites_holds_nobody() {
    run_on_hive(3, quorum_of_two, |w| {
        add_site_latency(w);
        let (held, epoch) = (w.clients.held, w.highest_epoch());
        w.run_for(20 * SEC);
        assert_eq!((w.clients.held, w.highest_epoch()), (held, epoch));
        w.assert_converges_without_loss(2 * SEC);
    });
}

/// C has the last writes, but is stopping and reaches only A, so it cannot get a quorum. A and B
/// must not wait for it: they elect the best copy that they can.
#[test]
fn a_better_copy_that_cannot_get_a_quorum_is_passed_over() {
    run_on_hive(3, quorum_of_two, |w| {
        w.admin_request(A, AdminRequest::Switchover { to: Some(w.hosts[B].ip) });
        w.expect(3 * SEC, "B leads", |w| w.agreed_master() == Some(B));
        w.run_for(2 * SEC);
        w.partition(A, B, Ports::Redis);
        w.write_some(C, 2);
        w.crash_node(B);
        w.stop_sidecar(C);
        w.run_for(2 * SEC);
        w.heal_network();
        w.partition(B, C, Ports::Both);
        w.start_node(B);
        w.expect(5 * SEC, "A leads", |w| w.leads(A));
    });
}
