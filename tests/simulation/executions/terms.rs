//! Both sides of a partition accept writes. Copies rank by term before offset, so that writes which
//! replicas confirmed win over a longer stream that one master wrote alone (ELECTION 2.4, 2.6).

use hive_election::{AdminRequest, AdminResult};
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, D, E, default_config, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

/// A resync takes a second, so the leader can die while the old master still holds what it wrote alone.
pub fn slow_transfers(config: &mut SimConfig) {
    config.transfer_time = (SEC, 1_200 * MS);
}

fn slow_transfers_with_quorum(config: &mut SimConfig) {
    slow_transfers(config);
    config.quorum = 2;
}

/// The host among these that is master and leads.
fn expect_master_among(w: &mut World, hosts: &[usize]) -> usize {
    let leads = |w: &World, host: usize| w.is_master(host) && w.leads(host);
    w.expect(6 * SEC, "another one leads", |w| hosts.iter().any(|host| leads(w, *host)));
    hosts.iter().copied().find(|host| leads(w, *host)).expect("one leads")
}

/// Somebody moves the master between these two hosts. Returns where it is then.
fn hand_over(w: &mut World, hosts: &[usize; 2]) -> usize {
    let from = expect_master_among(w, hosts);
    let to = hosts[0] + hosts[1] - from;
    w.run_for(SEC);
    w.expect_in_sync(to);
    let ip = w.hosts[to].ip;
    let token = w.admin_request(from, AdminRequest::Switchover { to: Some(ip) });
    w.expect(5 * SEC, "the master moves", |w| w.admin_result(token) == Some(AdminResult::Done));
    w.expect(5 * SEC, "the other one follows", |w| w.is_caught_up(from, to));
    to
}

/// A is cut off and gets the longer copy. Returns the new leader of the others, and its replica.
fn a_writes_more_alone(w: &mut World) -> (usize, usize) {
    w.start_hive();
    w.isolate(A, Ports::Both);
    let leader = expect_master_among(w, &[B, C]);
    let other = B + C - leader;
    w.write_some(A, 300);
    w.expect(4 * SEC, "it has a replica", |w| w.is_caught_up(other, leader));
    w.run_for(SEC);
    write_confirmed(w, leader, &[other], 60);
    (leader, other)
}

/// Writes of this master that all these replicas confirm.
fn write_confirmed(w: &mut World, master: usize, replicas: &[usize], writes: usize) {
    w.write_some(master, writes);
    w.expect(SEC, "each write is confirmed", |w| {
        replicas.iter().all(|replica| w.is_caught_up(*replica, master))
    });
}

/// The master is cut off while its own clients write. Another one leads and takes fewer writes, each of which
/// a replica has. The old master returns, and the new one dies while that one resyncs.
pub fn confirmed_writes(w: &mut World) {
    let with_quorum = w.config.quorum > 1;
    if with_quorum {
        w.start_hive_at_once();
        // A tail that no other node has: alone it would not be let write any more.
        w.isolate(A, Ports::Redis);
        w.write_some(A, 300);
    } else {
        w.start_hive();
    }
    w.isolate(A, Ports::Both);
    let leader = expect_master_among(w, &[B, C]);
    let other = B + C - leader;
    if !with_quorum {
        w.write_some(A, 300);
    }
    w.expect(4 * SEC, "it has a replica", |w| w.is_caught_up(other, leader));
    w.run_for(SEC);
    write_confirmed(w, leader, &[other], 60);
    let expected = w.data(leader);
    assert!(w.hosts[A].redis.offset > w.hosts[leader].redis.offset);
    w.heal_network();
    w.run_up_to(700 * MS);
    w.crash_node(leader);
    w.assert_converges_to(15 * SEC, expected);
}

#[test]
fn x51_confirmed_writes_survive_one_missing_node_at_a_time() {
    run_scenario(3, slow_transfers, confirmed_writes);
}

#[test]
fn x51_also_with_a_quorum() {
    run_scenario(3, slow_transfers_with_quorum, confirmed_writes);
}

/// C leads alone and takes more bytes, while A and B confirm writes. A dies when C is back.
fn isolated_replica_leads(w: &mut World) {
    w.isolate(C, Ports::Both);
    w.expect(6 * SEC, "C leads alone", |w| w.leads(C));
    w.write_some(C, 300);
    w.run_for(2 * SEC);
    write_confirmed(w, A, &[B], 60);
    let expected = w.data(A);
    w.heal_network();
    if w.rng.chance(1, 2) {
        w.run_up_to(700 * MS);
        w.crash_node(A);
    }
    w.assert_converges_to(15 * SEC, expected);
}

#[test]
fn x52_a_replica_that_was_cut_off_leads_itself_and_returns_with_more_bytes() {
    run_scenario(3, slow_transfers, |w| {
        w.start_hive();
        isolated_replica_leads(w);
    });
}

/// Its copy takes part in the epoch of A, which has never heard that.
#[test]
fn x87_a_replica_is_cut_off_right_after_its_first_sync() {
    run_scenario(3, slow_transfers, |w| {
        w.start_hive_on(&[A, B]);
        w.start_node(C);
        w.expect(5 * SEC, "C has a copy", |w| w.is_caught_up(C, A));
        w.run_up_to(400 * MS);
        isolated_replica_leads(w);
    });
}

/// Both parts have replicas, so both have a new term: what more nodes hold counts before what is longer.
#[test]
fn x53_the_smaller_part_took_more_bytes() {
    run_scenario(5, slow_transfers, |w| {
        w.start_hive();
        for a in [D, E] {
            [A, B, C].into_iter().for_each(|b| w.partition(a, b, Ports::Both));
        }
        let other = expect_master_among(w, &[D, E]);
        w.expect(4 * SEC, "it has a replica", |w| w.is_caught_up(D + E - other, other));
        w.run_for(SEC);
        w.write_some(other, 300);
        write_confirmed(w, A, &[B, C], 60);
        let expected = w.data(A);
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The term of a copy outlives the sidecar that knew it: else a long tail would be as new as any.
pub fn restarted_sidecars(w: &mut World) {
    let (leader, _) = a_writes_more_alone(w);
    let expected = w.data(leader);
    let side = if w.rng.chance(1, 2) { vec![A] } else { vec![B, C] };
    side.iter().for_each(|host| w.crash_sidecar(*host));
    w.run_up_to(SEC);
    side.iter().for_each(|host| w.start_sidecar(*host));
    w.run_up_to(3 * SEC);
    w.heal_network();
    w.run_up_to(700 * MS);
    if w.rng.chance(1, 2) {
        w.crash_node(leader);
    }
    w.assert_converges_to(15 * SEC, expected);
}

#[test]
fn x54_all_sidecars_of_one_side_restart() {
    run_scenario(3, slow_transfers, restarted_sidecars);
}

/// C is cut off while the master moves twice, so that no replication id shows any more that its copy is of the same
/// lineage. Then sidecars restart, and C's old copy has more keys than the present one.
pub fn old_copy_with_more_keys(w: &mut World) {
    if w.config.quorum > 1 {
        w.start_hive_at_once();
    } else {
        w.start_hive();
    }
    w.write_some(A, 300);
    w.expect(SEC, "all have all", World::copies_equal);
    // The first stream has the name of the lineage.
    hand_over(w, &[A, B]);
    hand_over(w, &[A, B]);
    w.expect_in_sync(C);
    w.isolate(C, Ports::Both);
    if w.config.quorum == 1 {
        w.expect(6 * SEC, "C leads alone", |w| w.leads(C));
        w.write_some(C, 20);
    }
    w.run_for(2 * SEC);
    hand_over(w, &[A, B]);
    let master = hand_over(w, &[A, B]);
    w.expire_keys(master, 250);
    write_confirmed(w, master, &[A + B - master], 60);
    let expected = w.data(master);
    let side = if w.rng.chance(1, 2) { vec![C] } else { vec![A, B] };
    side.iter().for_each(|host| w.crash_sidecar(*host));
    w.run_up_to(SEC);
    side.iter().for_each(|host| w.start_sidecar(*host));
    w.run_up_to(4 * SEC);
    w.heal_network();
    w.assert_converges_to(15 * SEC, expected);
}

#[test]
fn x95_an_old_copy_with_more_keys_returns() {
    run_scenario(3, slow_transfers, old_copy_with_more_keys);
}

#[test]
fn x95_also_with_a_quorum() {
    run_scenario(3, slow_transfers_with_quorum, old_copy_with_more_keys);
}

/// Every node is killed in turn, while some know no terms.
#[test]
fn x55_two_versions_in_one_hive() {
    run_scenario(4, default_config, |w| {
        (A..=D).for_each(|host| w.hosts[host].old_version = w.rng.chance(1, 2));
        w.start_hive();
        for host in A..=D {
            w.write_some(host, 20);
            w.expect(SEC, "all have all", World::copies_equal);
            let before = w.highest_epoch();
            w.crash_node(host);
            w.expect(3 * SEC, "the others agree", |w| w.agreed_leader().is_some());
            w.write_some((host + 1) % 4, 20);
            // It comes back as the newer version.
            w.hosts[host].old_version = false;
            w.start_node(host);
            w.expect(6 * SEC, "all agree", World::copies_equal);
            let epochs = w.highest_epoch().0 - before.0;
            assert!(epochs < 8, "{epochs} epochs for one death");
        }
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// No node reports the term of the longer copy, but its Redis has it stored.
#[test]
fn x121_the_leader_with_the_older_term_is_only_heard_through_a_peer() {
    run_scenario(3, slow_transfers, |w| {
        let (leader, other) = a_writes_more_alone(w);
        let expected = w.data(other);
        w.crash_sidecar(other);
        w.crash_node(leader);
        w.heal_network();
        w.partition(A, other, Ports::Peer);
        w.start_node(leader);
        w.start_sidecar(other);
        w.run_for(300 * MS);
        // The restarted node still copies from A, so the term of A is as old as before.
        w.heal_network();
        w.assert_converges_to(8 * SEC, expected);
    });
}
