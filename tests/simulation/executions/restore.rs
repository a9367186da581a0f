//! A file replaces the data of the hive. Either all nodes take its data and no election brings the
//! old data back, or the restore fails and changes nothing (ELECTION 2.11, 2.13).

use hive_election::reasons::LATE_MESSAGE;
use hive_election::{
    AdminRequest, AdminResult, MovePolicy, Outcome, RedisOrder, WaitKind, WaitReason,
};
use hive_operations::restore::{CLIENT_LEFT_MESSAGE, nothing_restored};
use hive_simulation::history::Dataset;
use hive_simulation::network::{PathState, Ports};
use hive_simulation::operations::{BROKEN_UPLOAD, BackupFile, Operation};
use hive_simulation::redis::ReplicaLink;
use hive_simulation::scenario::{A, B, C, D, E, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::{leader_first, move_policy, one_sync_replica, two_sync_replicas};

fn expect_nothing_restored(w: &mut World, restore: &Operation, reason: &str) {
    w.expect_failure(restore, &nothing_restored((AdminResult::Failed, reason.into())).1);
}

/// Starts a hive and a restore on B, and runs until a random moment of the restore.
fn start_restore(w: &mut World) -> (Operation, Dataset) {
    w.start_hive();
    let started = w.restore(B, 10);
    w.run_up_to(1_500 * MS);
    started
}

/// Lets B finish loading a file while it is cut off, so that no leader can take the restored copy.
fn restore_on_isolated_replica(w: &mut World) -> Operation {
    w.start_hive_at_once();
    let (restore, data) = w.restore(B, 500);
    w.expect(2 * SEC, "B loads the file", |w| w.hosts[B].redis.is_loading());
    [A, C].into_iter().for_each(|host| w.partition(host, B, Ports::Both));
    w.expect(5 * SEC, "the file is loaded", |w| w.data(B) == data && w.is_detached(B));
    restore
}

/// Writes through C to the current master, which may have the old data or already the restored
/// data. Returns the master and its data after the writes.
fn write_during_restore(w: &mut World) -> (usize, Dataset) {
    let master = [A, B, C].into_iter().find(|at| w.routes_to(C, *at)).expect("there is a master");
    w.write_some(C, 20);
    (master, w.data(master))
}

/// Asserts that the hive ends with the data of the file if, and only if, the restore succeeds.
fn assert_result_is_true(w: &mut World, restore: &Operation, file: Dataset) {
    let result = w.expect_result(restore);
    w.run_for(3 * SEC);
    w.assert_converges_without_loss(15 * SEC);
    let data = w.data(w.agreed_master().expect("the nodes agree"));
    assert_eq!(w.history.is_prefix(file, data), result.is_ok(), "{result:?}");
}

/// The number of restores in the term that this node reports for its copy.
fn restores_of(w: &World, host: usize) -> u8 {
    let copy = w.running_sidecar(host).election.local_copy().0;
    copy.and_then(|it| it.term).map_or(0, |term| term.restores())
}

fn slow_restores(config: &mut SimConfig) {
    config.transfer_time = (300 * MS, 600 * MS);
    config.load_time = (300 * MS, 600 * MS);
}

fn slow_restores_with_quorum(config: &mut SimConfig) {
    slow_restores(config);
    config.quorum = 2;
}

fn slow_restores_with_sync(config: &mut SimConfig) {
    one_sync_replica(config);
    slow_restores(config);
}

/// A replica loads a file with less data than the hive has, while clients write. The restored data
/// must replace the larger data set on every node, and stay.
#[test]
fn every_node_takes_the_data_of_the_file_while_clients_write() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 100);
        let (restore, data) = w.restore(B, 10);
        w.write_some(A, 20);
        assert_eq!(w.expect_result(&restore), Ok(()));
        assert!(w.is_master(B));
        w.expect_restored(data);
        w.write_some(C, 5);
        w.assert_always(3 * SEC, "B stays master", |w| w.is_master(B));
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// Two nodes are cut off during the restore, lead in later epochs, and write more than the others.
/// When they return, neither their epochs nor their size may bring the old data back.
#[test]
fn nodes_that_were_away_take_the_restored_data() {
    run_on_hive(5, default_config, |w| {
        w.partition_groups(&[A, B, C], &[D, E]);
        w.expect(10 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.write_some(D, 200);
        w.run_for(2 * SEC);
        // The leader on the side of D and E is replaced, so that these two nodes reach later
        // epochs.
        let (old, other) = if w.is_master(D) { (D, E) } else { (E, D) };
        w.crash_sidecar(old);
        w.expect(5 * SEC, "the other node leads", |w| {
            w.role(other).is_some() && w.leader_count() == 2
        });
        w.start_sidecar(old);
        w.run_for(2 * SEC);
        let (restore, data) = w.restore(B, 3);
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.run_up_to(2 * SEC);
        w.heal_network();
        w.expect_restored(data);
        w.assert_converges_to(15 * SEC, data);
    });
}

/// When the node wakes, it still follows the old master, whose heartbeat has the restored term.
#[test]
fn a_node_that_was_suspended_during_a_restore_keeps_its_old_term() {
    run_scenario(3, slow_restores, |w| {
        w.start_hive_at_once();
        w.write_some(A, 30);
        w.run_for(SEC);
        let (restore, data) = w.restore(B, 3);
        w.expect(5 * SEC, "B loads the file", |w| w.hosts[B].redis.is_loading());
        w.freeze_sidecar(C, 60 * SEC);
        w.freeze_redis(C, 60 * SEC);
        w.expect(5 * SEC, "A loads the new data", |w| w.hosts[A].redis.is_loading());
        w.run_for(100 * MS);
        w.thaw_sidecar(C);
        w.thaw_redis(C);
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.assert_converges_to(15 * SEC, data);
    });
}

/// C is told to follow the restored master, but its full sync from the old one ends first.
#[test]
fn old_data_that_arrives_after_a_restore_keeps_its_old_term() {
    run_on_hive(3, slow_restores, |w| {
        let (restore, data) = w.restore(B, 10);
        w.expect(5 * SEC, "B loads the file", |w| w.hosts[B].redis.is_loading());
        w.crash_redis(C);
        w.start_redis(C);
        w.expect(SEC, "C copies the old master", |w| w.receivers_of(A) == [C]);
        w.hosts[C].order_delay = 400 * MS;
        w.assert_always(5 * SEC, "only restored data has the term of the restore", |w| {
            restores_of(w, C) == 0
                || w.hosts[C].redis.is_loading()
                || w.history.is_prefix(data, w.data(C))
        });
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.assert_converges_to(15 * SEC, data);
    });
}

/// The last `INFO` of C shows a link to A, which is the master again, at a lower offset.
#[test]
fn a_replica_that_hangs_through_two_restores_keeps_its_old_term() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 500);
        let (first, _) = w.restore(B, 3);
        w.expect(5 * SEC, "B loads the file", |w| w.hosts[B].redis.is_loading());
        w.freeze_redis(C, 60 * SEC);
        assert_eq!(w.expect_result(&first), Ok(()));
        w.expect_in_sync(A);
        let (second, data) = w.restore(A, 5);
        assert_eq!(w.expect_result(&second), Ok(()));
        w.assert_always(2 * SEC, "C has not the term of a restore", |w| restores_of(w, C) == 0);
        w.thaw_redis(C);
        w.assert_converges_to(15 * SEC, data);
    });
}

/// B misses the request to hold its clients, and copies the old data while the leader waits for it.
#[test]
fn a_restore_that_is_ended_during_its_switchover_loses_no_write() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        let (restore, data) = w.restore(B, 10);
        w.expect(5 * SEC, "the file is loaded", |w| w.data(B) == data);
        w.set_path(A, B, Ports::Peer, PathState::Dropped);
        w.expect(SEC, "B is detached", |w| w.is_detached(B));
        w.run_up_to(20 * MS);
        restore.cancel();
        w.run_for(100 * MS);
        w.heal_network();
        w.assert_always(500 * MS, "the master moves only for the file", |w| {
            w.is_master(A) || w.history.is_prefix(data, w.data(B))
        });
        assert_result_is_true(w, &restore, data);
    });
}

/// C learns late of the handover, and still has a lease for the old master, which stays a master
/// while its data is rescued.
#[test]
fn a_node_that_misses_the_handover_does_not_keep_the_old_master() {
    let config = |config: &mut SimConfig| {
        slow_restores_with_quorum(config);
        config.rescue = true;
    };
    run_scenario(3, config, |w| {
        w.start_hive_at_once();
        let (restore, data) = w.restore(B, 10);
        w.expect(5 * SEC, "the file is loaded", |w| w.data(B) == data);
        [A, B].into_iter().for_each(|host| w.delay_frames(host, C, 400 * MS));
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.assert_converges_to(10 * SEC, data);
    });
}

/// The Redis with the file is busy when it is ordered to become the master, so the others elect the
/// old master again. The order must not be executed when the script has ended (INV-31).
#[test]
fn a_promotion_that_has_waited_for_a_script_is_cancelled() {
    run_scenario(3, default_config, |w| {
        w.start_hive_at_once();
        let (restore, data) = w.restore(B, 10);
        w.expect(5 * SEC, "the file is loaded", |w| w.data(B) == data && w.is_detached(B));
        w.expect(SEC, "the promotion is ordered", |w| {
            w.running_sidecar(B).has_pending_order(|it| matches!(it, RedisOrder::Promote { .. }))
        });
        w.run_slow_script(B, 2_500 * MS);
        assert_result_is_true(w, &restore, data);
    });
}

/// The leader does not reach C, but B keeps the lease of C alive. C must have lost its route to the old
/// master before the restored data is served (INV-40).
#[test]
fn restored_data_waits_for_a_node_that_only_hears_the_leader_through_another() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        // The old master keeps its role while its data is saved.
        (w.config.rescue, w.config.rescue_time) = (true, (SEC, SEC));
        w.start_hive_at_once();
        w.partition(A, C, Ports::Peer);
        w.run_for(1_500 * MS);
        let (restore, data) = w.restore(B, 10);
        w.expect(5 * SEC, "the file is loaded", |w| w.data(B) == data);
        w.delay_frames(B, C, 300 * MS);
        w.expect(5 * SEC, "the file is served", |w| w.routes_to(B, B));
        w.heal_network();
        assert_eq!(w.expect_result(&restore), Ok(()));
    });
}

/// The master moves to the restored data and back while C is away. C finds the same Redis process as
/// master, but its sessions have seen data that is gone (INV-45).
#[test]
fn sessions_end_if_their_master_has_got_other_data_meanwhile() {
    run_scenario(3, default_config, |w| {
        w.start_hive_at_once();
        w.start_writers();
        w.run_for(SEC);
        let route_no = w.running_sidecar(C).route_no;
        w.stop_writers();
        // For less than `--peer-timeout`, so that C does not miss its leader.
        [A, B].into_iter().for_each(|host| w.partition(host, C, Ports::Both));
        let (restore, data) = w.restore(B, 10);
        w.expect(SEC, "A has the file", |w| w.data(A) == data && w.is_caught_up(A, B));
        w.crash_node(B);
        w.expect(SEC, "A is the master again", |w| w.is_master(A) && w.leads(A));
        restore.cancel();
        w.heal_network();
        w.expect(5 * SEC, "C follows A", |w| w.copies_equal() && w.routes_to(C, A));
        assert_ne!(w.running_sidecar(C).route_no, route_no, "the sessions of C continue");
        assert_eq!(move_policy(w, C), MovePolicy::None);
    });
}

/// The replica that has confirmed the last writes loads a file, and is cut off with it. The master goes
/// on in a new epoch, which supersedes the file. The other replica lags, so the two must not elect it
/// (INV-58).
#[test]
fn superseded_data_does_not_count_as_a_copy() {
    run_on_hive(3, one_sync_replica, |w| {
        let [master, loader, lagging] = leader_first(w, [A, B, C]);
        w.block_redis_port(lagging, master, PathState::Dropped);
        w.write_some(master, 20);
        let (_restore, file) = w.restore(loader, 10);
        w.expect(5 * SEC, "the file is loaded", |w| w.data(loader) == file);
        w.isolate(loader, Ports::Both);
        let epoch = w.highest_epoch();
        w.start_writers();
        w.expect(5 * SEC, "a new epoch begins", |w| w.highest_epoch() > epoch);
        w.run_for(SEC);
        w.stop_writers();
        w.heal_network();
        w.isolate(master, Ports::Both);
        w.assert_always(5 * SEC, "the lagging copy is not elected", |w| !w.is_master(lagging));
    });
}

/// The restored data was the master's for a moment, so its record has the new data version. The copy that
/// replaces that data must not take the version from there (ELECTION 9.13).
#[test]
fn the_record_of_a_superseded_restore_raises_no_data_version() {
    run_scenario(3, super::volumes::durable_volumes, |w| {
        let [master, loader, _] = super::volumes::start(w);
        let (_restore, file) = w.restore(loader, 10);
        w.expect(5 * SEC, "the file is loaded", |w| w.data(loader) == file);
        let transfer_time = std::mem::replace(&mut w.config.transfer_time, (5 * SEC, 6 * SEC));
        w.expect(3 * SEC, "the restore is recorded", |w| {
            w.hosts[loader]
                .volume
                .record
                .as_ref()
                .is_some_and(|it| it.position.term.restores() == 1)
        });
        w.isolate(loader, Ports::Both);
        w.config.transfer_time = transfer_time;
        assert!(w.await_write(master, 10 * SEC));
        let data = w.data(master);
        if w.rng.chance(1, 2) {
            w.crash_node(loader);
            w.start_node(loader);
        }
        w.heal_network();
        w.assert_converges_to(20 * SEC, data);
        w.run_for(3 * SEC);
        assert_eq!([A, B, C].map(|host| restores_of(w, host)), [0; 3]);
    });
}

/// The person was told that nothing was restored. That stays true if all other copies are lost.
#[test]
fn a_restore_that_has_failed_is_not_served_although_all_other_nodes_are_empty() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        let restore = restore_on_isolated_replica(w);
        restore.cancel();
        assert!(w.expect_result(&restore).is_err());
        [A, C].into_iter().for_each(|host| w.crash_node(host));
        [A, C].into_iter().for_each(|host| w.start_node(host));
        w.heal_network();
        w.expect(30 * SEC, "the nodes agree", |w| w.agreed_leader().is_some() && w.copies_equal());
        assert_eq!(w.data(B).keys(), 0);
    });
}

/// A Redis without a sidecar copies the first restore from its master, but misses the second. Its
/// offset is the largest. Its metadata describes an earlier copy, or none if a sidecar ran briefly.
#[test]
fn a_copy_of_unknown_term_does_not_undo_a_restore() {
    run_scenario(3, default_config, |w| miss_the_second_restore(w, false));
    run_scenario(3, default_config, |w| miss_the_second_restore(w, true));
}

/// The other replica has the term of the second restore while it loads, but the stream of the first.
#[test]
fn a_copy_of_unknown_term_does_not_undo_a_restore_that_another_node_still_loads() {
    let slow_loads = |config: &mut SimConfig| config.load_time = (SEC, 2 * SEC);
    run_scenario(3, slow_loads, |w| miss_the_second_restore(w, false));
}

fn miss_the_second_restore(w: &mut World, sidecar_runs_briefly: bool) {
    w.config.has_fence = false;
    w.start_hive();
    w.crash_sidecar(C);
    w.run_for(3 * SEC);
    let (first, data) = w.restore(B, 10);
    assert_eq!(w.expect_result(&first), Ok(()));
    w.write_some(B, 500);
    w.expect(10 * SEC, "C has copied the new data through A", |w| {
        w.history.is_prefix(data, w.data(C)) && w.data(C) == w.data(B)
    });
    w.run_for(SEC);
    if sidecar_runs_briefly {
        w.start_sidecar(C);
        w.expect(5 * SEC, "C is detached", |w| w.is_detached(C));
        w.crash_sidecar(C);
    }
    w.partition_groups(&[A, B], &[C]);
    let (second, data) = w.restore(A, 3);
    assert_eq!(w.expect_result(&second), Ok(()));
    w.start_sidecar(C);
    w.run_up_to(500 * MS);
    w.heal_network();
    w.assert_converges_to(15 * SEC, data);
}

/// The master dies at any moment of the load. The failover must not cancel the restore or overwrite
/// the restored copy.
#[test]
fn a_failover_does_not_cancel_a_restore() {
    run_on_hive(3, slow_restores, |w| {
        let (restore, data) = w.restore(B, 10);
        w.run_for(50 * MS);
        w.run_up_to(1_500 * MS);
        w.crash_node(A);
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.start_node(A);
        w.expect_restored(data);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// The transfer of the file breaks off. The restore must fail without a change of master, and
/// without the loss of any data.
#[test]
fn a_file_that_breaks_off_changes_nothing() {
    run_on_hive(3, slow_restores, |w| {
        w.write_some(A, 20);
        let (restore, _) = w.restore(B, 10);
        w.run_for(MS);
        w.run_up_to(250 * MS);
        w.break_upload();
        expect_nothing_restored(w, &restore, BROKEN_UPLOAD);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// The sidecar restarts while its Redis loads the file, and so no longer knows of the restore. The
/// loaded data must not replace the data of the hive by accident.
#[test]
fn a_load_whose_sidecar_restarts_replaces_no_data() {
    run_on_hive(3, slow_restores, |w| {
        w.write_some(A, 5);
        let expected = w.data(A);
        w.restore(B, 500);
        w.expect(2 * SEC, "B loads the file", |w| w.hosts[B].redis.is_loading());
        w.crash_sidecar(B);
        w.run_up_to(SEC);
        w.start_sidecar(B);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// A pause begins at any moment of the restore. Either the file's data has won by then, or it must
/// never win: after the pause it would wipe what clients have written meanwhile.
#[test]
fn a_restore_that_meets_a_pause_wins_at_once_or_never() {
    run_scenario(3, slow_restores, |w| {
        let (restore, data) = start_restore(w);
        let target = w.rng.below(3);
        w.admin_request(target, AdminRequest::Pause { duration: None });
        let master = if w.expect_result(&restore).is_ok() { B } else { A };
        w.write_some(master, 20);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(master));
        w.admin_request(target, AdminRequest::Resume);
        assert_result_is_true(w, &restore, data);
    });
}

/// The restored copy is cut off until the restore has been reported as failed. When it returns, it
/// must not wipe what clients have written since.
#[test]
fn a_restore_that_has_timed_out_wipes_no_later_writes() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        let restore = restore_on_isolated_replica(w);
        w.write_some(A, 20);
        let expected = w.data(A);
        expect_nothing_restored(w, &restore, LATE_MESSAGE);
        w.run_up_to(SEC);
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The loaded file is dropped by a pause or by a restart of its Redis. Then that Redis becomes the
/// master with the old data, which must not count as the success of the restore.
#[test]
fn a_restore_whose_copy_was_dropped_fails_although_its_node_becomes_master() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        let restore = restore_on_isolated_replica(w);
        let expected = w.data(A);
        if w.config.seed.is_multiple_of(3) {
            w.admin_request(B, AdminRequest::Pause { duration: None });
            w.run_for(300 * MS);
            w.admin_request(B, AdminRequest::Resume);
        } else {
            w.crash_redis(B);
            w.start_redis(B);
        }
        w.run_for(300 * MS);
        w.heal_network();
        w.expect(10 * SEC, "B has the old data again", World::copies_equal);
        w.expect_in_sync(B);
        w.admin_request(B, AdminRequest::Switchover { to: Some(w.hosts[B].ip) });
        w.expect(10 * SEC, "B is the master", |w| w.agreed_master() == Some(B));
        expect_nothing_restored(w, &restore, "");
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// The person ends the command while no leader can take the loaded copy.
#[test]
fn a_restore_that_the_person_has_ended_does_not_complete_later() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        let restore = restore_on_isolated_replica(w);
        restore.cancel();
        w.run_for(100 * MS);
        w.write_some(A, 20);
        let expected = w.data(A);
        w.heal_network();
        expect_nothing_restored(w, &restore, CLIENT_LEFT_MESSAGE);
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The person ends the command just when the leader may begin to hand over. With slow frames, the
/// leader hands over before it hears that the copy is revoked.
#[test]
fn a_restore_that_is_ended_at_the_last_moment_has_a_true_result() {
    run_on_hive(3, slow_restores, |w| {
        w.net.extra_latency = 40 * MS;
        let (restore, data) = w.restore(B, 10);
        w.expect(5 * SEC, "the file is loaded", |w| w.data(B) == data);
        w.run_up_to(150 * MS);
        restore.cancel();
        assert_result_is_true(w, &restore, data);
    });
}

/// An import has passed its checks when a restore begins on the same node, and then fails. Its end
/// must not end the restore.
#[test]
fn a_failing_import_does_not_cancel_a_restore() {
    run_on_hive(3, slow_restores, |w| {
        w.config.rescue = true;
        let import = w.import(B);
        w.run_for(50 * MS);
        w.config.rescue = false;
        let (restore, data) = w.restore(B, 10);
        assert!(w.expect_result(&import).is_err());
        assert!(w.hosts[B].redis.follows_loader(), "the import ends during the restore");
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.expect_restored(data);
    });
}

/// A restore and a switchover to the same node begin at about the same time. That node must not be
/// promoted by an `INFO` from before the load.
#[test]
fn a_restore_begins_during_a_switchover_to_its_node() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 20);
        w.admin_request(A, AdminRequest::Switchover { to: Some(w.hosts[B].ip) });
        w.run_up_to(15 * MS);
        let (restore, data) = w.restore(B, 10);
        assert_result_is_true(w, &restore, data);
    });
}

/// The restoring sidecar freezes for half a minute, while clients keep writing. When it wakes, it
/// must not complete the restore and wipe these writes.
#[test]
fn a_suspended_node_does_not_complete_its_restore() {
    run_on_hive(3, slow_restores, |w| {
        w.restore(B, 10);
        w.run_for(50 * MS);
        w.run_up_to(1_500 * MS);
        w.freeze_sidecar(B, 30 * SEC);
        w.run_for(5 * SEC);
        let (master, expected) = write_during_restore(w);
        w.run_for(25 * SEC);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(master));
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The restoring sidecar dies before a leader has taken the restored copy, and returns after
/// clients have written more. The restored copy must not win then, although the term that is stored
/// in its Redis ranks first.
#[test]
fn a_restored_copy_does_not_win_after_its_sidecar_restarted() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        restore_on_isolated_replica(w);
        w.run_up_to(SEC);
        w.crash_sidecar(B);
        w.write_some(A, 20);
        let expected = w.data(A);
        w.heal_network();
        w.run_up_to(3 * SEC);
        w.start_sidecar(B);
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The restoring sidecar dies at any moment of the restore. When it returns, the data to which
/// clients wrote in the meantime must stay.
#[test]
fn later_writes_stay_whenever_the_restoring_sidecar_restarts() {
    run_scenario(3, slow_restores, |w| {
        start_restore(w);
        w.crash_sidecar(B);
        w.run_for(3 * SEC);
        let (_, expected) = write_during_restore(w);
        w.start_sidecar(B);
        w.run_for(3 * SEC);
        w.assert_converges_to(15 * SEC, expected);
    });
}

// --- With `--sync-replicas` ---

/// A Redis without a sidecar copies a restore, so its node never learns the new data version. That
/// node may win the next election, and then depends on a replica that has the version.
#[test]
fn a_winner_that_copied_a_restore_without_its_sidecar_gets_writes_confirmed() {
    run_scenario(3, one_sync_replica, |w| {
        w.config.has_fence = false;
        w.start_sync_hive();
        w.crash_node(A);
        w.expect(10 * SEC, "another node is the master", |w| w.is_master(B) || w.is_master(C));
        w.start_node(A);
        w.assert_converges_without_loss(15 * SEC);
        let [replica, restoring] = if w.is_master(B) { [B, C] } else { [C, B] };
        w.crash_sidecar(A);
        w.run_for(3 * SEC);
        let (restore, data) = w.restore(restoring, 10);
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.run_for(2 * SEC);
        w.write_some(restoring, 5);
        w.expect(10 * SEC, "A has copied the new data", |w| {
            [A, replica].iter().all(|host| w.data(*host) == w.data(restoring))
        });
        w.crash_sidecar(replica);
        w.crash_node(restoring);
        w.start_sidecar(A);
        w.start_sidecar(replica);
        w.start_node(restoring);
        w.expect(20 * SEC, "a survivor is the master", |w| w.is_master(A) || w.is_master(replica));
        w.run_for(3 * SEC);
        w.crash_node(restoring);
        w.run_for(3 * SEC);
        let before = w.history.acknowledged();
        w.write_some(A, 5);
        assert!(w.history.acknowledged() > before, "no write is confirmed");
        w.start_node(restoring);
        w.assert_converges_to(15 * SEC, data);
    });
}

/// The restoring node dies as soon as the restore has succeeded. Other members must have its data
/// by then, and no write after the restore may be lost.
#[test]
fn a_restore_with_sync_replicas_survives_the_restoring_node() {
    let with_two = |config: &mut SimConfig| {
        two_sync_replicas(config);
        slow_restores(config);
    };
    for configure in [slow_restores_with_sync, with_two] {
        run_scenario(3, configure, |w| {
            w.start_sync_hive();
            let [_, host, _] = leader_first(w, [A, B, C]);
            w.start_writers();
            w.run_for(500 * MS);
            let (restore, data) = w.restore(host, 10);
            assert_eq!(w.expect_result(&restore), Ok(()));
            let holders = (A..=C).filter(|at| w.history.is_prefix(data, w.data(*at))).count();
            assert!(holders > w.config.sync_replicas as usize, "{holders} copies");
            w.crash_node(host);
            w.run_up_to(2 * SEC);
            w.start_node(host);
            w.stop_writers();
            w.expect_restored(data);
            w.assert_converges_without_loss(15 * SEC);
        });
    }
}

/// Each node in turn dies during a restore. The hive may end with the old or the restored data, but
/// must not get stuck or lose an acknowledged write.
#[test]
fn a_death_during_a_restore_with_sync_replicas_loses_no_write() {
    run_on_hive(3, slow_restores_with_sync, |w| {
        let [old, host, other] = leader_first(w, [A, B, C]);
        w.start_writers();
        w.restore(host, 10);
        for host in [host, old, other] {
            w.run_up_to(2 * SEC);
            w.crash_node(host);
            w.run_up_to(SEC);
            w.start_node(host);
            w.expect(20 * SEC, "all copies are equal", World::copies_equal);
        }
        w.assert_converges_without_loss(15 * SEC);
    });
}

/// The new master is cut off before another node has its data, and the others confirm writes to the
/// old data. The restore must not succeed, and these writes must stay.
#[test]
fn a_restored_master_is_cut_off_before_it_has_a_replica() {
    run_scenario(3, slow_restores_with_sync, |w| {
        w.config.rescue = true;
        w.start_sync_hive();
        let [old, host, other] = leader_first(w, [A, B, C]);
        let (restore, _) = w.restore(host, 10);
        w.expect(5 * SEC, "the restoring node leads", |w| w.leads(host));
        w.run_up_to(250 * MS);
        w.partition_groups(&[host], &[old, other]);
        let before = w.history.acknowledged();
        w.start_writers();
        w.expect(10 * SEC, "writes are confirmed", |w| w.history.acknowledged() > before + 20);
        assert_eq!(restore.result(), None);
        w.heal_network();
        w.expect_outcome(&restore, Outcome::Lost);
        w.assert_converges_without_loss(15 * SEC);
    });
}

/// No node can copy the new master, because its Redis port is blocked. Writes must resume with the
/// old data, and the same node must be able to restore the file once the port is open.
#[test]
fn a_restore_fails_if_no_node_can_copy_its_master() {
    run_on_hive(3, slow_restores_with_sync, |w| {
        let [old, host, other] = leader_first(w, [A, B, C]);
        let set_port = |w: &mut World, state: PathState| {
            [old, other].into_iter().for_each(|client| w.block_redis_port(client, host, state));
        };
        let (restore, _) = w.restore(host, 10);
        w.expect(5 * SEC, "the restoring node leads", |w| w.leads(host));
        set_port(w, PathState::Dropped);
        let before = w.history.acknowledged();
        w.start_writer(other);
        w.expect(10 * SEC, "writes are confirmed", |w| w.history.acknowledged() > before);
        w.stop_writers();
        set_port(w, PathState::Open);
        expect_nothing_restored(w, &restore, "");
        w.assert_converges_without_loss(15 * SEC);
        let (restore, data) = w.restore(host, 10);
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.expect_restored(data);
    });
}

/// The old master dies after the handover, so only the third node can confirm writes. With Redis 6.2
/// its copy looks empty during the full sync. If it were lost for that, it could only count again in
/// a new epoch, which needs the dead node.
#[test]
fn a_full_sync_of_redis_6_2_does_not_lose_the_copy() {
    run_on_hive(3, slow_restores_with_sync, |w| {
        let [old, host, other] = leader_first(w, [A, B, C]);
        let (restore, data) = w.restore(host, 10);
        w.expect(5 * SEC, "the third node copies the new master", |w| {
            matches!(w.hosts[other].redis.link, ReplicaLink::Transfer(_))
        });
        w.hosts[other].redis.discard_backlog();
        w.crash_node(old);
        assert_eq!(w.expect_result(&restore), Ok(()));
        let before = w.history.acknowledged();
        w.start_writer(host);
        w.expect(5 * SEC, "writes are confirmed", |w| w.history.acknowledged() > before);
        w.start_node(old);
        w.stop_writers();
        w.expect_restored(data);
        w.assert_converges_without_loss(15 * SEC);
    });
}

// --- `--restore-from` ---

fn from_backup(config: &mut SimConfig) {
    config.restores = true;
    slow_restores(config);
}

/// Gives a host a backup, whose number of keys is also its time.
fn add_backup(w: &mut World, host: usize, keys: usize, damaged: bool) {
    let file = BackupFile { started_at: keys as u64, keys, damaged };
    w.operations.backups.entry(host).or_default().push(file);
}

fn start_searching_nodes(w: &mut World, hosts: &[usize]) {
    w.search_backups();
    hosts.iter().for_each(|host| w.start_node(*host));
}

fn expect_hive_with_keys(w: &mut World, keys: u64) {
    w.expect(20 * SEC, "the hive begins", World::copies_equal);
    assert_eq!(w.data(A).keys(), keys);
}

/// An empty hive starts, and the node that loads the backup dies at any moment, also as a master
/// without a replica. No empty node may lead meanwhile, or the backup would never be loaded.
#[test]
fn an_empty_hive_begins_with_a_backup() {
    run_scenario(3, from_backup, |w| {
        add_backup(w, B, 50, false);
        start_searching_nodes(w, &[A, B, C]);
        w.expect(5 * SEC, "B loads the backup", |w| w.hosts[B].redis.follows_loader());
        if w.config.seed.is_multiple_of(2) {
            w.expect(5 * SEC, "B leads", |w| w.leads(B));
            w.run_up_to(250 * MS);
        } else {
            w.run_up_to(1_500 * MS);
        }
        w.crash_node(B);
        w.run_up_to(15 * SEC);
        w.start_node(B);
        expect_hive_with_keys(w, 50);
    });
}

#[test]
fn an_empty_hive_begins_with_the_newest_backup_that_is_not_damaged() {
    run_scenario(3, from_backup, |w| {
        add_backup(w, A, 10, false);
        add_backup(w, B, 30, true);
        add_backup(w, B, 15, false);
        add_backup(w, C, 20, false);
        start_searching_nodes(w, &[A, B, C]);
        expect_hive_with_keys(w, 20);
        // After the loss of all servers, the nodes read their directories again.
        add_backup(w, A, 40, false);
        (A..=C).for_each(|host| w.crash_redis(host));
        w.run_up_to(SEC);
        (A..=C).for_each(|host| w.start_redis(host));
        w.expect(20 * SEC, "the hive begins again", |w| w.copies_equal() && w.data(A).keys() > 0);
        assert_eq!(w.data(A).keys(), 40);
    });
}

#[test]
fn an_empty_hive_with_only_a_damaged_backup_waits() {
    run_scenario(3, from_backup, |w| {
        add_backup(w, C, 30, true);
        start_searching_nodes(w, &[A, B, C]);
        w.assert_always(15 * SEC, "no node leads without data", |w| w.leader_count() == 0);
        add_backup(w, A, 10, false);
        expect_hive_with_keys(w, 10);
    });
}

/// All servers have restarted, and only the last node in the ranking has loaded data from its disk.
/// That data must become the data of the hive, although another node has a backup.
#[test]
fn an_empty_hive_begins_with_data_from_a_disk() {
    run_scenario(3, from_backup, |w| {
        add_backup(w, A, 80, false);
        start_searching_nodes(w, &[A, B, C]);
        let data = w.new_data(50);
        w.hosts[C].redis.data = data;
        w.expect_restored(data);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// An empty hive waits without a limit for a silent node, which may have a newer backup. The text
/// of the wait reason must tell the operator the cause and the way out.
#[test]
fn an_empty_hive_names_the_node_whose_backups_it_waits_for() {
    run_scenario(3, from_backup, |w| {
        w.partition_groups(&[A, B], &[C]);
        start_searching_nodes(w, &[A, B]);
        w.run_for(15 * SEC);
        let WaitReason { kind, text } = w.running_sidecar(A).election.status().wait_reason;
        assert_eq!(kind, WaitKind::Node, "{text}");
        let silent = w.hosts[C].ip.to_string();
        assert!(text.contains(&silent) && text.contains("--restore-from"), "{text}");
    });
}

/// C has the newest backup. The others must not begin while they only reach the empty Redis of C.
#[test]
fn an_empty_hive_does_not_begin_without_the_backups_of_a_late_node() {
    run_scenario(3, from_backup, |w| {
        if w.config.seed.is_multiple_of(3) {
            add_backup(w, A, 10, false);
        }
        add_backup(w, C, 20, false);
        [A, B].into_iter().for_each(|host| w.partition(host, C, Ports::Peer));
        start_searching_nodes(w, &[A, B, C]);
        w.assert_always(15 * SEC, "no node leads", |w| w.leader_count() == 0);
        w.heal_network();
        expect_hive_with_keys(w, 20);
    });
}

/// The node with the data is cut off and missing from DNS, so the empty nodes load a backup. When
/// that node returns, the older backup must not replace its data.
#[test]
fn a_backup_does_not_replace_data() {
    run_scenario(3, from_backup, |w| {
        start_searching_nodes(w, &[A, B, C]);
        expect_hive_with_keys(w, 0);
        let [old, second, third] = leader_first(w, [A, B, C]);
        w.write_some(old, 100);
        let expected = w.data(old);
        add_backup(w, third, 10, false);
        w.hosts[old].listed = false;
        w.update_dns();
        w.partition_groups(&[old], &[second, third]);
        [second, third].into_iter().for_each(|host| w.crash_node(host));
        w.run_for(2 * SEC);
        [second, third].into_iter().for_each(|host| w.start_node(host));
        w.expect(15 * SEC, "the backup is loaded", |w| w.hosts[third].redis.follows_loader());
        w.run_up_to(2 * SEC);
        w.hosts[old].listed = true;
        w.update_dns();
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// Redis executes the order to load the file only after the person has ended the command. A record that
/// was written meanwhile would describe the file as the data of the hive (INV-53).
#[test]
fn no_record_is_written_while_the_order_of_a_cancelled_restore_is_under_way() {
    run_on_hive(3, super::volumes::durable_volumes, |w| {
        let [_, loader, _] = leader_first(w, [A, B, C]);
        w.hosts[loader].order_delay = 400 * MS;
        let (restore, _) = w.restore(loader, 10);
        w.expect(3 * SEC, "the load is ordered", |w| {
            w.running_sidecar(loader).has_pending_order(|it| matches!(it, RedisOrder::Follow(_)))
        });
        restore.cancel();
        w.run_for(2 * SEC);
        w.assert_converges_without_loss(10 * SEC);
    });
}
