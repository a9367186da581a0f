//! With `--sync-replicas`, an acknowledged write is in enough copies, and no election may lose it
//! (ELECTION 8.3).

use hive_election::frame::MarkerAck;
use hive_election::{AdminRequest, Epoch, Frame, Input, Marker, Message, ReplicationFault};
use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{A, B, C, D, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::{leader_first, one_sync_replica, preferred_sync_mode, two_sync_replicas};

/// Starts a hive whose witness is C. Returns the leader and the other host with data.
fn start_with_witness(w: &mut World) -> (usize, usize) {
    w.hosts[C].witness = true;
    w.start_sync_hive();
    let leader = w.agreed_leader().expect("the nodes agree");
    (leader, A + B - leader)
}

/// Waits until one of two hosts leads. Returns the leader and the other host.
fn expect_leader_among(w: &mut World, one: usize, two: usize) -> (usize, usize) {
    w.expect(8 * SEC, "another node leads", |w| w.leads(one) || w.leads(two));
    if w.leads(one) { (one, two) } else { (two, one) }
}

/// Sends ten writes through this host, and returns whether any write was acknowledged meanwhile.
fn is_write_acked(w: &mut World, host: usize) -> bool {
    let before = w.history.acknowledged();
    for _ in 0..10 {
        w.try_write(host);
        w.run_for(30 * MS);
    }
    w.history.acknowledged() > before
}

/// In the mode `preferred`, writes wait for both replicas. One confirms them and then loses its copy,
/// so the master waits for one replica only. That has to be the other one, which may lead alone.
#[test]
fn a_confirmation_ends_with_the_copy_that_gave_it() {
    let configure = |config: &mut SimConfig| {
        preferred_sync_mode(config);
        config.sync_replicas = 2;
    };
    run_scenario(3, configure, |w| {
        w.start_sync_hive();
        let [leader, frozen, restarted] = leader_first(w, [A, B, C]);
        w.write_some(leader, 10);
        w.freeze_redis(frozen, 2 * SEC);
        assert!(!is_write_acked(w, leader));
        w.block_redis_port(restarted, leader, PathState::Dropped);
        w.crash_redis(restarted);
        w.start_redis(restarted);
        w.expect(SEC, "the leader knows of the loss", |w| {
            w.sync_seen_by(leader).required_copies == 1
        });
        assert!(!is_write_acked(w, leader), "only the master has these writes");
        w.power_off(leader);
        expect_leader_among(w, frozen, restarted);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// In the mode `preferred`, one of two data nodes stops, and the leader acknowledges writes alone.
/// Then the leader is cut off and the stopped node returns. Its outdated copy must not lead.
#[test]
fn a_discarded_copy_does_not_lead() {
    run_scenario(3, preferred_sync_mode, |w| {
        let (leader, other) = start_with_witness(w);
        w.write_some(leader, 10);
        w.delay_frames(other, leader, 300 * MS);
        w.stop_sidecar(other);
        w.expect(10 * SEC, "the stopped sidecar exits", |w| w.hosts[other].sidecar.is_none());
        w.expect(5 * SEC, "the leader continues alone", |w| {
            w.sync_seen_by(leader).required_copies == 0
        });
        w.write_some(leader, 20);
        // The stopped node's Redis still has its old copy, which lacks the writes since.
        w.isolate(leader, Ports::Both);
        w.start_sidecar(other);
        w.assert_always(6 * SEC, "an old copy does not lead", |w| !w.leads(other));
        w.heal_network();
        w.assert_converges_without_loss(15 * SEC);
    });
}

/// In the mode `preferred`, a former leader has a higher offset, from writes that were never confirmed.
/// It stops, and the leader acknowledges writes alone.
#[test]
fn a_lost_copy_with_a_higher_offset_does_not_replace_writes_that_were_confirmed_alone() {
    run_scenario(3, preferred_sync_mode, |w| {
        let (leader, other) = start_with_witness(w);
        w.write_some(leader, 10);
        w.run_for(SEC);
        w.isolate(leader, Ports::Both);
        w.expect(5 * SEC, "the other node leads", |w| w.leads(other));
        (0..200).for_each(|_| w.expire_keys(other, 0));
        w.heal_network();
        w.isolate(other, Ports::Both);
        w.expect(5 * SEC, "the first node leads again", |w| w.leads(leader));
        w.heal_network();
        // The leader would step down for a candidate with that copy, but first hears a follower.
        w.partition(leader, other, Ports::Redis);
        w.set_path(other, leader, Ports::Peer, PathState::Dropped);
        w.run_for(3 * SEC);
        w.set_path(other, leader, Ports::Peer, PathState::Open);
        w.run_for(SEC);
        w.stop_sidecar(other);
        w.expect(5 * SEC, "the leader continues alone", |w| {
            w.sync_seen_by(leader).required_copies == 0
        });
        assert!(is_write_acked(w, leader));
        w.heal_network();
        w.expect(10 * SEC, "the stopped sidecar exits", |w| w.hosts[other].sidecar.is_none());
        w.start_sidecar(other);
        w.assert_converges_without_loss(15 * SEC);
    });
}

/// Two nodes elect a leader without the old one. Then the follower restarts empty, on the side of
/// the old leader.
fn lost_copy_joins_an_old_leader(w: &mut World) {
    w.start_sync_hive();
    let [old, one, two] = leader_first(w, [A, B, C]);
    w.write_some(old, 10);
    w.partition_groups(&[old], &[one, two]);
    let (new, other) = expect_leader_among(w, one, two);
    w.expect(8 * SEC, "the new leader's writes are confirmed", |w| {
        w.sync_seen_by(new).confirming > 0
    });
    w.write_some(new, 20);
    w.crash_node(other);
    w.heal_network();
    w.partition_groups(&[new], &[old, other]);
    w.start_node(other);
    w.start_writer(old);
    w.run_for(8 * SEC);
    w.heal_network();
    w.assert_converges_without_loss(20 * SEC);
}

/// A node that confirmed the writes of a new leader restarts empty beside the isolated old leader.
/// It has forgotten the new epoch, and must not confirm writes of the old leader.
#[test]
fn a_lost_copy_does_not_count_for_an_old_leader() {
    run_scenario(3, one_sync_replica, lost_copy_joins_an_old_leader);
}

/// A replica restarts empty, so the leader continues alone. The leader hears late that the replica
/// is in sync again, and then dies.
pub fn lost_copy_comes_back(w: &mut World) {
    let (leader, other) = start_with_witness(w);
    w.crash_redis(other);
    w.start_node(other);
    w.expect(10 * SEC, "the leader continues alone", |w| {
        w.sync_seen_by(leader).required_copies == 0
    });
    w.start_writer(leader);
    let mut left = 300;
    while w.hosts[other].sidecar.is_none() || w.sync_seen_by(other).confirming == 0 {
        w.delay_frames(other, leader, 150 * MS);
        w.run_for(50 * MS);
        left -= 1;
        assert!(left > 0, "the restarted copy counts again");
    }
    w.isolate(leader, Ports::Both);
    w.run_for(500 * MS);
    // The kernel of a killed Redis would still deliver its last writes.
    w.power_off(leader);
    w.heal_network();
    w.expect(15 * SEC, "the other node leads", |w| w.leads(other));
    w.power_on(leader);
    w.start_node(leader);
    w.assert_converges_without_loss(20 * SEC);
}

/// A replica that restarted empty is in sync again, but the leader does not know yet and still
/// acknowledges writes alone. The replica must not be electable before the leader waits for its
/// confirmations, or it could lead without these writes.
#[test]
fn a_lost_copy_does_not_count_too_early() {
    run_scenario(3, preferred_sync_mode, lost_copy_comes_back);
}

/// A follower of the new leader cannot store its epoch in Redis. Its sidecar restarts beside the
/// old master, which has more bytes that no node confirmed.
pub fn nothing_is_stored(w: &mut World) {
    w.start_sync_hive();
    let [old, one, two] = leader_first(w, [A, B, C]);
    w.partition_groups(&[old], &[one, two]);
    for _ in 0..100 {
        w.try_write(old);
        w.run_for(2 * MS);
    }
    let (new, other) = expect_leader_among(w, one, two);
    w.hosts[other].rejects_metadata = true;
    w.run_for(2 * SEC);
    w.write_some(new, 20);
    w.crash_sidecar(other);
    w.hosts[other].rejects_metadata = false;
    w.heal_network();
    w.partition_groups(&[new], &[old, other]);
    w.start_sidecar(other);
    w.run_for(8 * SEC);
    w.heal_network();
    w.assert_converges_without_loss(20 * SEC);
}

/// A node must store its epoch in Redis before it confirms writes in it. Otherwise its restarted
/// sidecar would help the old master to win over the confirmed writes.
#[test]
fn a_node_stores_its_epoch_before_it_confirms_writes() {
    run_scenario(3, one_sync_replica, nothing_is_stored);
}

/// Delivers a marker of the previous epoch and one of the current epoch, and counts the
/// confirmations.
pub fn late_marker(w: &mut World) {
    w.start_sync_hive();
    let [leader, reader, requester] = leader_first(w, [A, B, C]);
    // The first marker of an epoch is only recorded, not confirmed.
    w.write_some(leader, 5);
    w.run_for(200 * MS);
    let leadership =
        w.running_sidecar(leader).observed.leadership.expect("the leader has a leadership");
    let (node, incarnation) =
        (w.running_sidecar(requester).me, w.running_sidecar(requester).incarnation);
    for (epoch, answers) in [(Epoch(leadership.epoch.0 - 1), 0), (leadership.epoch, 1)] {
        let run_id = leadership.master.run_id;
        let marker = Marker { node, incarnation, epoch, run_id, number: 1 << 40 };
        let (before, replid) = (w.invariants.confirmations, w.hosts[reader].redis.replid);
        let generation = w.running_sidecar(reader).generation;
        w.deliver(reader, generation, Input::Marker { marker, position: Some((replid, 0)) });
        w.run_for(100 * MS);
        assert_eq!(
            w.invariants.confirmations - before,
            answers,
            "confirmations for epoch {epoch}, while epoch {} is led",
            leadership.epoch
        );
    }
}

/// A node reads a marker of an older epoch late. It must not confirm the marker, or a replaced
/// master could still acknowledge writes.
#[test]
fn a_marker_of_an_older_epoch_confirms_nothing() {
    run_scenario(3, one_sync_replica, late_marker);
}

/// The leader announces an epoch for a switchover, and falls silent. A follower that has promised that
/// epoch still follows in the old one, but must confirm nothing there any more.
#[test]
fn a_member_that_has_promised_a_later_epoch_confirms_nothing() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, reader, requester] = leader_first(w, [A, B, C]);
        w.write_some(leader, 5);
        let leadership = w.running_sidecar(leader).observed.leadership.expect("it leads");
        w.delay_frames(reader, leader, 100 * MS);
        w.delay_frames(requester, leader, 100 * MS);
        w.admin_request(leader, AdminRequest::Switchover { to: None });
        w.expect(SEC, "it promises", |w| {
            w.running_sidecar(reader).heartbeat_epoch > leadership.epoch
        });
        w.freeze_sidecar(leader, 500 * MS);
        let sidecar = w.running_sidecar(requester);
        let (node, incarnation, run_id) =
            (sidecar.me, sidecar.incarnation, leadership.master.run_id);
        let marker = Marker { node, incarnation, epoch: leadership.epoch, run_id, number: 1 << 40 };
        let (before, replid) = (w.invariants.confirmations, w.hosts[reader].redis.replid);
        let generation = w.running_sidecar(reader).generation;
        assert_eq!(w.running_sidecar(reader).observed.leadership, Some(leadership));
        w.deliver(reader, generation, Input::Marker { marker, position: Some((replid, 0)) });
        assert_eq!(w.invariants.confirmations, before);
    });
}

/// The master executes some writes late, after markers that were sent later than the marker behind
/// them. Then it is cut off.
pub fn overtaken_writes(w: &mut World) {
    w.start_sync_hive();
    let [leader, ..] = leader_first(w, [A, B, C]);
    w.hosts[leader].command_delay = 300 * MS;
    w.config.write_interval = 10 * MS;
    w.start_writer(leader);
    w.run_for(SEC);
    w.isolate(leader, Ports::Both);
    w.run_for(4 * SEC);
    w.hosts[leader].command_delay = 0;
    w.heal_network();
    w.assert_converges_without_loss(15 * SEC);
}

/// A confirmation includes all lower markers, so it would cover a write that was not executed yet.
#[test]
fn a_write_that_a_later_marker_overtook_waits_for_a_new_one() {
    run_scenario(3, one_sync_replica, overtaken_writes);
}

/// The master's node reads no `INFO` after a marker. So it may confirm markers that waited in its
/// socket although its Redis has meanwhile lost the data.
#[test]
fn the_masters_node_confirms_markers_of_a_redis_that_is_gone() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, ..] = leader_first(w, [A, B, C]);
        w.config.write_interval = 10 * MS;
        w.start_writers();
        w.run_up_to(SEC);
        w.freeze_sidecar(leader, 200 * MS);
        w.run_up_to(150 * MS);
        w.crash_redis(leader);
        w.start_redis(leader);
        w.run_for(3 * SEC);
        w.assert_converges_without_loss(15 * SEC);
    });
}

/// Switchovers happen while replies wait for their confirmation. No acknowledged write may be lost,
/// and the new master must confirm writes again.
#[test]
fn a_switchover_while_replies_wait_loses_no_write() {
    run_on_hive(3, one_sync_replica, |w| {
        w.start_writers();
        for _ in 0..4 {
            w.run_up_to(SEC);
            let before = w.agreed_master();
            let host = w.rng.below(3);
            w.admin_request(host, AdminRequest::Switchover { to: None });
            w.expect(10 * SEC, "another master takes over", |w| {
                w.agreed_master().is_some() && w.agreed_master() != before
            });
            assert!((A..=C).any(|host| is_write_acked(w, host)), "writes continue");
        }
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// Two nodes have the same member name. Neither may confirm writes, because the next election could
/// count the node that lacks them.
#[test]
fn two_nodes_with_one_name_confirm_nothing() {
    run_on_hive(3, two_sync_replicas, |w| {
        let [leader, _, other] = leader_first(w, [A, B, C]);
        w.write_some(leader, 10);
        let twin = w.new_pod_named(other);
        w.expect(10 * SEC, "neither node with that name counts", |w| {
            [leader, other].map(|host| w.sync_seen_by(host).confirming) == [1, 1]
        });
        assert!(!is_write_acked(w, leader), "one copy is missing");
        w.delete_pod(twin);
        w.expect(90 * SEC, "the remaining node counts again", |w| {
            w.sync_seen_by(leader).confirming == 2
        });
        assert!(is_write_acked(w, leader));
        w.assert_converges_without_loss(20 * SEC);
    });
}

/// Raises `--sync-replicas` from 1 to 2, node by node, and then kills the leader and one more node.
fn from_one_to_two(w: &mut World) {
    w.start_sync_hive();
    w.start_writers();
    for host in [A, B, C] {
        w.hosts[host].sync_replicas = 2;
        w.restart_with(host, 2, 3);
        w.expect(15 * SEC, "all follow", |w| w.agreed_leader().is_some());
    }
    w.expect(10 * SEC, "the new setting is in force", |w| {
        (A..=C)
            .all(|host| w.sync_seen_by(host).required_copies == 2 && w.sync_seen_by(host).in_force)
    });
    w.expect(5 * SEC, "all confirm", |w| w.copies_missing() == 0);
    w.run_up_to(SEC);
    let [leader, one, two] = leader_first(w, [A, B, C]);
    w.crash_node(leader);
    let second = if w.rng.chance(1, 2) { one } else { two };
    w.crash_node(second);
    w.run_for(3 * SEC);
    (A..=C).for_each(|host| w.start_node(host));
    w.assert_converges_without_loss(30 * SEC);
}

/// Raises `--sync-replicas` while one copy lacks acknowledged writes. Then isolates the master, and
/// destroys the other copy that has them.
pub fn one_copy_lags(w: &mut World) {
    w.start_sync_hive();
    let [leader, other, behind] = leader_first(w, [A, B, C]);
    [leader, other].iter().for_each(|host| w.partition(*host, behind, Ports::Redis));
    w.write_some(leader, 30);
    for host in [A, B, C] {
        w.hosts[host].sync_replicas = 2;
        w.restart_with(host, 2, 3);
        w.expect(15 * SEC, "all have a leader", |w| {
            (A..=C).all(|host| w.running_sidecar(host).observed.leadership.is_some())
        });
    }
    w.run_for(SEC);
    let leadership = w.running_sidecar(behind).observed.leadership.expect("there is a leader");
    let has_master = |host: &usize| w.hosts[*host].redis.run_id == leadership.master.run_id;
    let master = (A..=C).find(has_master).expect("the master runs");
    w.isolate(master, Ports::Both);
    let confirmed = A + B + C - master - behind;
    w.crash_redis(confirmed);
    w.start_node(confirmed);
    w.run_for(8 * SEC);
    w.heal_network();
    w.assert_converges_without_loss(30 * SEC);
}

/// `--sync-replicas` is raised while one copy lags. Elections must not rely on the higher number
/// before the earlier writes are in that many copies, or the lagging copy would lead.
#[test]
fn a_lagging_copy_does_not_lead_after_sync_replicas_is_raised() {
    run_scenario(3, one_sync_replica, one_copy_lags);
}

/// `--sync-replicas` is raised from 1 to 2 under load. Afterwards two copies may be lost at once,
/// and the third must have every acknowledged write.
#[test]
fn two_copies_may_be_lost_after_sync_replicas_is_raised_to_two() {
    run_scenario(3, one_sync_replica, from_one_to_two);
}

/// All sidecars restart, and then the master dies. The sidecars must read from Redis which copies
/// are valid for `--sync-replicas`, or the hive could elect no leader, or a wrong one.
#[test]
fn restarted_sidecars_know_which_copies_count() {
    run_on_hive(3, one_sync_replica, |w| {
        w.start_writers();
        w.run_up_to(SEC);
        (A..=C).for_each(|host| w.crash_sidecar(host));
        w.run_up_to(SEC);
        (A..=C).for_each(|host| w.start_sidecar(host));
        w.expect(15 * SEC, "all follow", |w| w.agreed_leader().is_some());
        w.run_up_to(2 * SEC);
        let master = w.agreed_master().expect("the nodes agree");
        w.crash_node(master);
        w.expect(15 * SEC, "another node leads", |w| w.leader_count() == 1);
        w.start_node(master);
        w.assert_converges_without_loss(20 * SEC);
    });
}

/// At the first start no copy is known to hold all acknowledged writes. Two of three members must
/// not elect a leader, because the third could hold acknowledged writes.
#[test]
fn the_first_start_waits_for_all_data_members() {
    run_scenario(3, one_sync_replica, |w| {
        w.start_node(A);
        w.start_node(B);
        w.assert_always(5 * SEC, "two are not enough", |w| w.leader_count() == 0);
        w.start_node(C);
        w.expect(15 * SEC, "all follow", World::copies_equal);
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// Stops one of two data nodes, so that the leader continues alone. Then the leader has to be
/// elected again, because its own sidecar or the witness restarts.
fn leads_alone_again(w: &mut World, restarts_itself: bool) {
    let (leader, other) = start_with_witness(w);
    w.stop_sidecar(other);
    w.expect(10 * SEC, "the stopped sidecar exits", |w| w.hosts[other].sidecar.is_none());
    w.expect(5 * SEC, "the leader continues alone", |w| {
        w.sync_seen_by(leader).required_copies == 0
    });
    w.partition(leader, other, Ports::Both);
    let restarts = if restarts_itself { leader } else { C };
    w.crash_sidecar(restarts);
    w.run_for(2 * SEC);
    w.start_sidecar(restarts);
    w.expect(10 * SEC, "the same node leads again", |w| w.leads(leader));
    w.run_for(4 * SEC);
    assert!(is_write_acked(w, leader), "no other copy is waited for");
    w.write_some(leader, 20);
    w.isolate(leader, Ports::Both);
    w.start_sidecar(other);
    w.assert_always(6 * SEC, "an old copy does not lead", |w| !w.leads(other));
    w.heal_network();
    w.assert_converges_without_loss(15 * SEC);
}

/// The only running data node loses its lease while the witness restarts. Once it is elected again,
/// it must not wait for the stopped node's copy, and that copy must not lead.
#[test]
fn the_only_node_left_is_elected_again() {
    run_scenario(3, preferred_sync_mode, |w| leads_alone_again(w, false));
}

/// The sidecar of the only running data node restarts. It must remember that it writes alone, or
/// writes would stop until the other node returns.
#[test]
fn the_only_node_left_writes_alone_after_its_sidecar_restarts() {
    run_scenario(3, preferred_sync_mode, |w| leads_alone_again(w, true));
}

/// The stopped data node returns, and hears the leader before the leader hears it. Its copy must
/// not be electable yet, because the leader still acknowledges writes alone.
#[test]
fn a_returning_node_is_not_electable_before_the_leader_hears_it() {
    run_scenario(3, preferred_sync_mode, |w| {
        w.hosts[C].witness = true;
        w.start_sync_hive();
        w.start_writers();
        let leader = w.agreed_leader().expect("the nodes agree");
        let other = A + B - leader;
        w.stop_sidecar(other);
        w.expect(10 * SEC, "the stopped sidecar exits", |w| w.hosts[other].sidecar.is_none());
        w.crash_sidecar(C);
        w.run_up_to(2 * SEC);
        w.start_sidecar(other);
        for _ in 0..w.rng.below(40) {
            w.delay_frames(other, leader, 300 * MS);
            w.run_for(50 * MS);
        }
        w.start_sidecar(C);
        w.run_up_to(4 * SEC);
        w.isolate(leader, Ports::Both);
        w.run_for(8 * SEC);
        w.heal_network();
        w.assert_converges_without_loss(20 * SEC);
    });
}

/// The last frame that a follower gets from its leader is a marker confirmation instead of a
/// heartbeat. The answer to that frame may renew the leader's lease, so the follower must wait a
/// whole `--peer-timeout` after it before it votes.
#[test]
fn nobody_votes_within_a_peer_timeout_of_a_confirmation() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, voter, _] = leader_first(w, [A, B, C]);
        w.freeze_sidecar(leader, 3_600 * SEC);
        w.run_for(450 * MS);
        let (to, generation) =
            (w.running_sidecar(voter).incarnation, w.running_sidecar(voter).generation);
        let sidecar = w.running_sidecar(leader);
        let epoch = sidecar.observed.leadership.expect("the leader has a leadership").epoch;
        let (node, incarnation, number) =
            (sidecar.me, sidecar.incarnation, sidecar.heartbeat_seq + 1_000);
        let (required_copies, lost_members) = (None, Vec::new());
        let ack = MarkerAck { to, epoch, number: 0, required_copies, lost_members };
        let message = Message::MarkerAck(ack);
        let frame = Box::new(Frame { node, incarnation, seq: number, message });
        w.deliver(voter, generation, Input::Frame(frame));
        w.crash_sidecar(leader);
        w.assert_always(990 * MS, "no other node leads", |w| w.leader_count() == 0);
        w.expect(5 * SEC, "another node leads after the timeout", |w| w.leader_count() == 1);
    });
}

/// A person promotes a replica, and writes more to it than the hive writes meanwhile. That copy
/// lacks the writes that the hive has confirmed since, so its offset must not count.
#[test]
fn a_replica_that_is_promoted_by_hand_ranks_where_it_left() {
    run_scenario(3, one_sync_replica, |w| {
        w.config.rescue = true;
        w.start_sync_hive();
        let [leader, promoted, other] = leader_first(w, [A, B, C]);
        let paused = w.config.seed.is_multiple_of(2);
        w.start_writers();
        if paused {
            w.admin_request(leader, AdminRequest::Pause { duration: None });
        }
        w.run_up_to(SEC);
        w.expect(SEC, "all know of the pause", |w| w.is_paused(promoted) == paused);
        if w.config.seed.is_multiple_of(3) {
            w.crash_sidecar(promoted);
        }
        w.promote_by_hand(promoted, 300_000);
        w.run_up_to(SEC);
        w.start_sidecar(promoted);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(leader));
        assert_eq!(w.is_master(promoted), paused, "only a pause leaves it alone");
        w.admin_request(other, AdminRequest::Resume);
        w.assert_always(2 * SEC, "the master stays", |w| w.is_master(leader));
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// The master dies while a replica that a person has promoted still has the role `master`. It must
/// not pass for a surviving master, nor win by its offset.
#[test]
fn a_replica_that_is_promoted_by_hand_does_not_succeed_a_dead_master() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, promoted, other] = leader_first(w, [A, B, C]);
        w.crash_sidecar(promoted);
        w.promote_by_hand(promoted, 300_000);
        w.write_some(leader, 20);
        w.crash_node(leader);
        w.start_sidecar(promoted);
        w.expect(5 * SEC, "the other replica leads", |w| w.agreed_master() == Some(other));
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// No write is confirmed while the master's sidecar hangs, and the status must not say otherwise.
#[test]
fn no_copy_confirms_under_an_acting_leader() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, one, two] = leader_first(w, [A, B, C]);
        w.freeze_sidecar(leader, 60 * SEC);
        let (acting, _) = expect_leader_among(w, one, two);
        w.run_for(1_500 * MS);
        assert_eq!((w.is_master(leader), w.sync_seen_by(acting).confirming), (true, 0));
    });
}

/// Grows a hive from three members to four, one restart at a time. In the middle a new member
/// leads, only the fourth node receives its stream, and then the network splits two and two.
pub fn split_while_growing(w: &mut World) {
    (A..=C).for_each(|host| w.start_node(host));
    w.expect(30 * SEC, "all follow", World::copies_equal);
    w.run_for(3 * SEC);
    w.start_writers();
    w.restart_with(D, 3, 4);
    w.restart_with(C, 3, 4);
    w.expect(10 * SEC, "all follow", World::copies_equal);
    w.run_for(3 * SEC);
    w.admin_request(C, AdminRequest::Switchover { to: Some(w.hosts[C].ip) });
    w.expect(5 * SEC, "C leads", |w| w.agreed_master() == Some(C));
    w.run_for(SEC);
    [A, B].into_iter().for_each(|host| w.partition(host, C, Ports::Redis));
    w.run_for(300 * MS);
    w.partition_groups(&[A, B], &[C, D]);
    w.run_for(6 * SEC);
    w.heal_network();
    w.assert_converges_without_loss(15 * SEC);
}

/// Two nodes with the old list are a quorum by that list. So a write must not be confirmed by a
/// copy that the old list lacks.
#[test]
fn a_split_while_the_members_change_loses_nothing() {
    run_scenario(4, one_sync_replica, split_while_growing);
}

/// Replaces each pod in turn, from the last one, to change the list of members.
fn roll_out_members(w: &mut World, quorum: u32, members: usize) {
    for host in (A..=D).rev() {
        (w.hosts[host].quorum, w.hosts[host].members) = (quorum, members);
        w.stop_sidecar(host);
        w.expect(10 * SEC, "the sidecar ends", |w| w.hosts[host].sidecar.is_none());
        w.crash_redis(host);
        w.run_up_to(SEC);
        w.start_node(host);
        w.expect(15 * SEC, "the new copy counts", |w| {
            let counts =
                w.hosts[host].redis.metadata.and_then(|it| it.sync).is_some_and(|it| !it.lost);
            w.agreed_leader().is_some() && counts
        });
        w.run_for(SEC);
    }
}

/// Writes continue while a member is added and removed again.
#[test]
fn growing_and_shrinking_does_not_stop_writes() {
    run_scenario(4, one_sync_replica, |w| {
        w.config.write_interval = 40 * MS;
        (A..=C).for_each(|host| w.start_node(host));
        w.expect(30 * SEC, "all follow", World::copies_equal);
        w.run_for(3 * SEC);
        w.start_writers();
        roll_out_members(w, 3, 4);
        roll_out_members(w, 2, 3);
        w.delete_pod(D);
        w.run_for(5 * SEC);
        assert!(w.clients.longest_gap < SEC, "no write for {} ms", w.clients.longest_gap / MS);
        w.assert_converges_without_loss(5 * SEC);
    });
}

fn report_fault(w: &mut World, host: usize, fault: ReplicationFault) {
    w.deliver(host, w.running_sidecar(host).generation, Input::ReplicationFault(fault));
}

/// Repeats the report as the driver does, because each `INFO` clears it.
fn report_fault_until_detached(w: &mut World, host: usize, fault: ReplicationFault) {
    let is_detached = (0..100).any(|_| {
        report_fault(w, host, fault);
        w.run_until(10 * MS, |w| w.is_detached(host))
    });
    assert!(is_detached, "a replica with {fault:?} stays attached");
}

/// Each replica has confirmed writes when it is detached. The master may die at any point of the
/// repair.
#[test]
fn replicas_with_a_fault_are_detached_and_lose_no_write() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, one, two] = leader_first(w, [A, B, C]);
        w.start_writer(leader);
        w.run_up_to(SEC);
        let full_syncs = w.invariants.full_syncs;
        report_fault_until_detached(w, one, ReplicationFault::FailingFullSyncs);
        w.expect_in_sync(one);
        report_fault_until_detached(w, two, ReplicationFault::SkippedWrite);
        w.expect(SEC, "it gets a full sync", |w| w.invariants.full_syncs == full_syncs + 1);
        w.expect_in_sync(two);

        report_fault(w, one, ReplicationFault::SkippedWrite);
        let delay = w.rng.between(0, 60) * MS;
        w.run_for(delay);
        w.crash_node(leader);
        w.run_up_to(3 * SEC);
        w.start_node(leader);
        w.assert_converges_without_loss(20 * SEC);
    });
}

/// The first master still ranks last when the second one steps down. Its copy has to count, or the
/// third node could not pass over the longer copy of the second.
#[test]
fn the_redis_ports_of_two_masters_in_a_row_are_blocked() {
    run_on_hive(3, one_sync_replica, |w| {
        let [first, one, two] = leader_first(w, [A, B, C]);
        w.start_writer(first);
        w.run_for(3 * SEC);
        [one, two].into_iter().for_each(|host| w.partition(first, host, Ports::Redis));
        w.expect(15 * SEC, "another node leads", |w| w.leads(one) || w.leads(two));
        w.heal_network();
        let (second, third) = if w.leads(one) { (one, two) } else { (two, one) };
        w.start_writer(second);
        w.expect_in_sync(first);
        w.run_up_to(SEC);
        [first, third].into_iter().for_each(|host| w.partition(second, host, Ports::Redis));
        w.expect(15 * SEC, "the master moves again", |w| w.leads(first) || w.leads(third));
        w.heal_network();
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// For each node, how often a route has closed its sessions.
fn closings(w: &World) -> [Option<u32>; 3] {
    [A, B, C].map(|host| w.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.route_no))
}

#[test]
fn sessions_outlast_a_lease_that_ends_while_the_master_stays() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, ..] = leader_first(w, [A, B, C]);
        w.start_writers();
        w.run_up_to(SEC);
        let (before, epoch) = (closings(w), w.highest_epoch());
        w.freeze_sidecar(leader, 700 * MS);
        w.freeze_redis(leader, 700 * MS);
        w.run_for(3 * SEC);
        assert!(w.highest_epoch() > epoch, "the lease has ended");
        assert_eq!((w.agreed_master(), closings(w)), (Some(leader), before));
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// The master has been a replica meanwhile, so it may lack a write whose reply still waits.
#[test]
fn sessions_end_with_the_lease_if_the_master_has_changed_and_returned() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, other, cut_off] = leader_first(w, [A, B, C]);
        let before = closings(w)[cut_off];
        w.isolate(cut_off, Ports::Both);
        w.run_for(3 * SEC);
        for (from, to) in [(leader, other), (other, leader)] {
            w.admin_request(from, AdminRequest::Switchover { to: None });
            w.expect(5 * SEC, "the master moves", |w| w.leads(to));
            w.run_for(3 * SEC);
        }
        assert_eq!(closings(w)[cut_off], before);
        w.heal_network();
        w.expect(5 * SEC, "all agree", |w| w.agreed_master() == Some(leader));
        assert_ne!(closings(w)[cut_off], before);
    });
}

#[test]
fn a_leader_that_is_cut_off_closes_its_sessions() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, ..] = leader_first(w, [A, B, C]);
        let before = closings(w)[leader];
        w.isolate(leader, Ports::Both);
        w.expect(2 * SEC, "its route is closed", |w| closings(w)[leader] != before);
    });
}

#[test]
fn writes_wait_only_for_the_lease_when_the_masters_sidecar_is_killed() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, other, _] = leader_first(w, [A, B, C]);
        w.start_writers();
        w.run_up_to(SEC);
        w.crash_sidecar(leader);
        let lease_end = w.now + 600 * MS;
        w.expect(1300 * MS, "a write is acknowledged", |w| w.hosts[other].last_ack_at > lease_end);
        w.start_sidecar(leader);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// A node whose promotion has failed ranks last, but no election may pass over the only copy with a
/// confirmed write.
#[test]
fn a_failed_promotion_is_repeated_soon_if_the_hive_needs_that_copy() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, best, behind] = leader_first(w, [A, B, C]);
        w.block_redis_port(behind, leader, PathState::Dropped);
        w.write_some(leader, 10);
        w.hosts[best].cannot_promote = true;
        w.crash_node(leader);
        w.assert_always(8 * SEC, "no node leads", |w| w.leader_count() == 0);
        w.hosts[best].cannot_promote = false;
        w.expect(7 * SEC, "the best copy leads", |w| w.agreed_master() == Some(best));
        w.block_redis_port(behind, leader, PathState::Open);
        w.start_node(leader);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// The earlier run of a sidecar may have voted for a candidate that is still collecting votes. Until
/// that request has expired, the member must not confirm writes under another master.
#[test]
fn a_restarted_member_of_five_only_counts_when_its_earlier_votes_have_expired() {
    let five_members = |config: &mut SimConfig| {
        two_sync_replicas(config);
        (config.quorum, config.members) = (3, 5);
    };
    run_on_hive(5, five_members, |w| {
        w.start_writers();
        let member = (w.agreed_leader().expect("the nodes agree") + 1) % 5;
        let epoch = w.highest_epoch();
        w.crash_node(member);
        w.start_node(member);
        w.run_for(950 * MS);
        assert!(!w.sync_seen_by(member).copy_counts);
        assert_eq!(w.highest_epoch(), epoch, "the leader begins epochs in vain");
        w.expect(2 * SEC, "it counts", |w| w.sync_seen_by(member).copy_counts);
    });
}

/// The followers hear the new run of their leader's sidecar before they have noticed the end of the old
/// one. If they took its K of 0, every election would wait for the member that is dead.
#[test]
fn followers_do_not_adopt_the_k_of_a_restarted_leader() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, one, other] = leader_first(w, [A, B, C]);
        [one, other].into_iter().for_each(|host| w.freeze_sidecar(host, 400 * MS));
        w.crash_node(leader);
        w.start_node(leader);
        w.run_for(350 * MS);
        w.assert_always(2 * SEC, "K stays", |w| w.sync_seen_by(one).in_force);
    });
}

/// A person promotes a replica right after its full sync, before its sidecar has seen the new copy. Its
/// own writes must not make it outrank the copies with confirmed writes (INV-58).
#[test]
fn a_replica_that_is_promoted_by_hand_right_after_its_full_sync_ranks_where_it_left() {
    run_on_hive(3, one_sync_replica, |w| {
        w.start_writers();
        let [_, replica, _] = leader_first(w, [A, B, C]);
        w.config.load_time = (400 * MS, 400 * MS);
        w.force_full_sync(replica);
        w.expect(3 * SEC, "it loads", |w| w.hosts[replica].redis.is_loading());
        w.expect(SEC, "it has loaded", |w| !w.hosts[replica].redis.is_loading());
        w.promote_by_hand(replica, 1 << 20);
        w.run_for(SEC);
        w.stop_writers();
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// D is being removed, and does not hear the only member that has the new list. If its confirmations
/// counted, the two other replicas could later elect a master without these writes.
#[test]
fn a_member_that_is_being_removed_confirms_nothing_even_if_it_misses_the_new_list() {
    let four_members = |config: &mut SimConfig| {
        (config.members, config.quorum, config.sync_replicas) = (4, 3, 1);
    };
    run_scenario(4, four_members, |w| {
        w.hosts[D].priority = 0;
        w.start_sync_hive();
        let [leader, changed, other] = leader_first(w, [A, B, C]);
        w.partition(changed, D, Ports::Peer);
        w.crash_sidecar(changed);
        w.restart_with(changed, 2, 3);
        w.run_for(3 * SEC);
        assert!(w.await_write(leader, SEC));
        [changed, other].into_iter().for_each(|host| w.stall_stream(host));
        assert!(!w.await_write(leader, 500 * MS), "only D has confirmed this write");
    });
}
