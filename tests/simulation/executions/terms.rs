//! Both sides of a partition accept writes. Copies rank by term before offset, so that writes which
//! replicas confirmed win over a longer stream that one master wrote alone (ELECTION 2.4, 2.6).

use hive_election::{AdminRequest, AdminResult};
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, D, E, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

/// A full sync takes a second, so that the leader can die while the old master still has the writes
/// that it accepted alone.
pub fn slow_transfers(config: &mut SimConfig) {
    config.transfer_time = (SEC, 1_200 * MS);
}

fn slow_transfers_with_quorum(config: &mut SimConfig) {
    slow_transfers(config);
    config.quorum = 2;
}

/// Waits until one of these hosts leads with its own Redis as master, and returns it.
fn expect_master_among(w: &mut World, hosts: &[usize]) -> usize {
    let leads = |w: &World, host: usize| w.is_master(host) && w.leads(host);
    w.expect(6 * SEC, "another node leads", |w| hosts.iter().any(|host| leads(w, *host)));
    hosts.iter().copied().find(|host| leads(w, *host)).expect("one of the hosts leads")
}

/// Moves the master from one of these two hosts to the other, and returns the new master.
fn hand_over(w: &mut World, hosts: &[usize; 2]) -> usize {
    let from = expect_master_among(w, hosts);
    let to = hosts[0] + hosts[1] - from;
    w.run_for(SEC);
    w.expect_in_sync(to);
    let ip = w.hosts[to].ip;
    let token = w.admin_request(from, AdminRequest::Switchover { to: Some(ip) });
    w.expect_answer(5 * SEC, token, AdminResult::Done);
    w.expect(5 * SEC, "the old master follows", |w| w.is_caught_up(from, to));
    to
}

/// Isolates A, which gets the longer copy, while the other side confirms fewer writes. Returns the
/// leader of that side and its replica.
fn a_writes_more_alone(w: &mut World) -> (usize, usize) {
    w.start_hive();
    w.isolate(A, Ports::Both);
    let leader = expect_master_among(w, &[B, C]);
    let other = B + C - leader;
    w.write_some(A, 300);
    w.expect(4 * SEC, "the new master has a replica", |w| w.is_caught_up(other, leader));
    w.run_for(SEC);
    write_confirmed(w, leader, &[other], 60);
    (leader, other)
}

/// Writes to a master, and waits until all these replicas have the writes.
fn write_confirmed(w: &mut World, master: usize, replicas: &[usize], writes: usize) {
    w.write_some(master, writes);
    w.expect(SEC, "each write is confirmed", |w| {
        replicas.iter().all(|replica| w.is_caught_up(*replica, master))
    });
}

/// The master is cut off and accepts many writes alone. A new master accepts fewer, which a replica
/// confirms. The old master returns, and the new one dies during its resync.
pub fn confirmed_writes(w: &mut World) {
    let with_quorum = w.config.quorum > 1;
    if with_quorum {
        w.start_hive_at_once();
        // With a quorum an isolated master cannot write, so its replicas are cut off first.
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
    w.expect(4 * SEC, "the new master has a replica", |w| w.is_caught_up(other, leader));
    w.run_for(SEC);
    write_confirmed(w, leader, &[other], 60);
    let expected = w.data(leader);
    assert!(w.hosts[A].redis.offset > w.hosts[leader].redis.offset);
    w.heal_network();
    w.run_up_to(700 * MS);
    w.crash_node(leader);
    w.assert_converges_to(15 * SEC, expected);
}

/// The old master returns with a longer copy, and the new master dies. Ranked by offset alone, the
/// longer copy would win, and writes that two nodes held would be lost.
#[test]
fn confirmed_writes_survive_one_missing_node_at_a_time() {
    run_scenario(3, slow_transfers, confirmed_writes);
}

/// The old master has a longer copy despite a quorum, because its replicas were cut off before its
/// peers. The confirmed writes of the newer term must still win.
#[test]
fn confirmed_writes_win_over_a_longer_copy_with_a_quorum() {
    run_scenario(3, slow_transfers_with_quorum, confirmed_writes);
}

/// C leads alone and accepts more bytes, while B confirms the writes of A. In some runs A dies when
/// C is back.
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

/// An isolated replica promotes itself, and returns with more bytes and a higher epoch. Neither may
/// beat the writes that the two other nodes hold.
#[test]
fn a_replica_that_led_alone_does_not_win_by_its_bytes_or_its_epoch() {
    run_on_hive(3, slow_transfers, |w| {
        isolated_replica_leads(w);
    });
}

/// A replica is cut off right after its first sync, before the leader has heard that its copy has
/// the current term. The leader must begin a new epoch all the same, or that copy would later win
/// by its offset.
#[test]
fn a_replica_that_is_cut_off_right_after_its_first_sync_does_not_win() {
    run_scenario(3, slow_transfers, |w| {
        w.start_hive_on(&[A, B]);
        w.start_node(C);
        w.expect(5 * SEC, "C has a copy", |w| w.is_caught_up(C, A));
        w.run_up_to(400 * MS);
        isolated_replica_leads(w);
    });
}

/// Both sides of a partition have a replica, so both get a new term. The data that more nodes hold
/// must win over the longer copy.
#[test]
fn the_data_that_more_nodes_hold_wins_over_a_longer_copy() {
    run_on_hive(5, slow_transfers, |w| {
        for a in [D, E] {
            [A, B, C].into_iter().for_each(|b| w.partition(a, b, Ports::Both));
        }
        let other = expect_master_among(w, &[D, E]);
        w.expect(4 * SEC, "the new master has a replica", |w| w.is_caught_up(D + E - other, other));
        w.run_for(SEC);
        w.write_some(other, 300);
        write_confirmed(w, A, &[B, C], 60);
        let expected = w.data(A);
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// A accepts more writes alone, and then all sidecars of one side restart before the sides meet.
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

/// All sidecars of one side restart. They must read the terms of their copies from Redis: a copy
/// with an unknown term may be as new as any, so the longer one would win.
#[test]
fn restarted_sidecars_read_the_terms_of_their_copies() {
    run_scenario(3, slow_transfers, restarted_sidecars);
}

/// C is cut off while the master moves twice, so that no replication id links its copy to the
/// others any more. Then most keys expire on the master, and the sidecars of one side restart.
pub fn old_copy_with_more_keys(w: &mut World) {
    if w.config.quorum > 1 {
        w.start_hive_at_once();
    } else {
        w.start_hive();
    }
    w.write_some(A, 300);
    w.expect(SEC, "all copies are equal", World::copies_equal);
    // The first replication id is also the id of the lineage, and would link C's copy to the
    // others. Two switchovers replace both replication ids that C's Redis remembers.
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

/// An old copy with more keys returns after sidecars have restarted. They must read its lineage
/// from Redis, or it would count as another data set and win by its size.
#[test]
fn an_old_copy_with_more_keys_does_not_win() {
    run_scenario(3, slow_transfers, old_copy_with_more_keys);
}

/// An old copy with more keys returns to a hive with a quorum. It never led, but must not win by
/// its size either.
#[test]
fn an_old_copy_with_more_keys_does_not_win_with_a_quorum() {
    run_scenario(3, slow_transfers_with_quorum, old_copy_with_more_keys);
}

/// Some nodes are of the first release, which ranks without terms, and each node in turn is killed
/// and upgraded. All must use the same ranking, or they would refuse each other's votes.
#[test]
fn nodes_of_two_versions_use_one_ranking() {
    run_scenario(4, default_config, |w| {
        (A..=D).for_each(|host| w.hosts[host].old_version = w.rng.chance(1, 2));
        w.start_hive();
        for host in A..=D {
            w.write_some(host, 20);
            w.expect(SEC, "all copies are equal", World::copies_equal);
            let before = w.highest_epoch();
            w.crash_node(host);
            w.expect(3 * SEC, "the others agree", |w| w.agreed_leader().is_some());
            w.write_some((host + 1) % 4, 20);
            // The node returns with the current version.
            w.hosts[host].old_version = false;
            w.start_node(host);
            w.expect(6 * SEC, "all agree", World::copies_equal);
            let epochs = w.highest_epoch().0 - before.0;
            assert!(epochs < 8, "{epochs} epochs for one death");
        }
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// The node with the newer term restarts, and only hears of A, which has the longer copy, through
/// an empty peer. It must read A's term from A's Redis before it follows, or it would discard the
/// confirmed writes.
#[test]
fn a_node_reads_the_term_of_a_leader_that_it_only_hears_through_a_peer() {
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
        // The partition ends while the restarted node is still copying from A. A finished sync
        // would give A a newer term.
        w.heal_network();
        w.assert_converges_to(8 * SEC, expected);
    });
}

/// The sidecar that wakes still has an `INFO` from before the acting leader's epoch. With that epoch as its
/// term, every copy that contains this old position would rank like the newest one.
#[test]
fn a_sidecar_that_wakes_gives_no_new_term_to_an_old_offset() {
    run_on_hive(3, default_config, |w| {
        let copy = |w: &World, host| w.running_sidecar(host).election.local_copy().0;
        let before = copy(w, A).expect("a copy").term;
        w.freeze_sidecar(A, 100 * SEC);
        w.start_writers();
        w.expect(3 * SEC, "B has a later term", |w| copy(w, B).is_some_and(|it| it.term > before));
        w.run_for(300 * MS);
        w.freeze_redis(A, 100 * SEC);
        w.thaw_sidecar(A);
        w.assert_always(SEC, "A keeps its term", |w| {
            copy(w, A).is_some_and(|it| it.term == before)
        });
    });
}
