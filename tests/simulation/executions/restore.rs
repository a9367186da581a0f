//! A file replaces the data of the hive. Either all nodes take its data and no election brings the
//! old data back, or the restore fails and changes nothing (ELECTION 2.11, 2.13).

use hive_election::{AdminRequest, AdminResult, InitialData, WaitKind, WaitReason};
use hive_simulation::history::Dataset;
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, D, E, LOADER_ADDR, default_config, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::one_sync_replica;

/// Asks this host to load the data of the loader `file`, once its copy is in sync. Returns the
/// token.
fn request_restore(w: &mut World, host: usize, file: usize) -> u64 {
    w.expect_in_sync(host);
    let replid = w.hosts[file].redis.replid;
    w.admin_request(
        host,
        AdminRequest::Operation(hive_election::OperationRequest::Restore {
            from: LOADER_ADDR,
            replid,
        }),
    )
}

/// Starts a hive and a restore on B, and runs until a random moment of the restore. Returns the
/// data of the file.
fn start_restore(w: &mut World) -> Dataset {
    w.start_hive();
    let (file, data) = w.add_loader(10);
    request_restore(w, B, file);
    w.run_up_to(1_500 * MS);
    data
}

/// Lets B finish loading a file while it is cut off, so that no leader can take the restored copy.
fn restore_on_isolated_replica(w: &mut World) {
    w.start_hive_at_once();
    let (file, _) = w.add_loader(500);
    let token = request_restore(w, B, file);
    w.expect(2 * SEC, "B loads the file", |w| w.hosts[B].redis.is_loading());
    [A, C].into_iter().for_each(|host| w.partition(host, B, Ports::Both));
    w.expect(5 * SEC, "the file is loaded", |w| w.admin_result(token) == Some(AdminResult::Done));
}

/// Writes through C to the current master, which may have the old data or already the restored
/// `data`. Returns the master and its data after the writes.
fn write_during_restore(w: &mut World, data: Dataset) -> (usize, Dataset) {
    let master = [A, B, C].into_iter().find(|at| w.routes_to(C, *at)).expect("there is a master");
    w.write_some(C, 20);
    let expected = w.data(master);
    if !w.history.is_prefix(data, expected) {
        w.invariants.restored_lineage = None;
    }
    (master, expected)
}

fn slow_restores(config: &mut SimConfig) {
    config.transfer_time = (300 * MS, 600 * MS);
    config.load_time = (300 * MS, 600 * MS);
}

/// A replica loads a file with less data than the hive has, while clients write. The restored data
/// must replace the larger data set on every node, and stay.
#[test]
fn x56_every_node_takes_the_data_of_the_file_while_clients_write() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.write_some(A, 100);
        let (file, data) = w.add_loader(10);
        let token = request_restore(w, B, file);
        w.write_some(A, 20);
        w.expect(5 * SEC, "the file is loaded", |w| {
            w.admin_result(token) == Some(AdminResult::Done)
        });
        w.expect_restored(data);
        assert!(w.is_master(B));
        w.write_some(C, 5);
        w.assert_always(3 * SEC, "B stays master", |w| w.is_master(B));
        w.assert_converges_to(5 * SEC, data);
    });
}

/// Two nodes are cut off during the restore, lead in later epochs, and write more than the others.
/// When they return, neither their epochs nor their size may bring the old data back.
#[test]
fn x57_nodes_that_were_away_take_it_too() {
    run_scenario(5, default_config, |w| {
        w.start_hive();
        for host in [A, B, C] {
            w.partition(host, D, Ports::Both);
            w.partition(host, E, Ports::Both);
        }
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
        let (file, data) = w.add_loader(3);
        request_restore(w, B, file);
        w.expect(10 * SEC, "the file is loaded", |w| w.is_master(B));
        w.run_up_to(2 * SEC);
        w.heal_network();
        w.expect_restored(data);
        w.assert_converges_to(15 * SEC, data);
    });
}

/// The master dies at any moment of the restore. The failover must not cancel the restore or
/// overwrite the restored copy.
#[test]
fn x58_the_master_dies_while_a_replica_loads_the_file() {
    run_scenario(3, slow_restores, |w| {
        let data = start_restore(w);
        w.crash_node(A);
        w.expect(20 * SEC, "B leads, and C has its data", |w| w.copies_equal() && w.is_master(B));
        w.start_node(A);
        w.expect_restored(data);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// The transfer of the file breaks off. The restore must fail without a change of master, and
/// without the loss of any data.
#[test]
fn x59_a_file_that_breaks_off_changes_nothing() {
    run_scenario(3, slow_restores, |w| {
        w.start_hive();
        w.write_some(A, 20);
        let expected = w.data(A);
        let (file, _) = w.add_loader(10);
        let token = request_restore(w, B, file);
        w.run_up_to(250 * MS);
        w.crash_redis(file);
        w.admin_request(B, AdminRequest::Operation(hive_election::OperationRequest::EndRestore));
        w.expect(SEC, "the request is answered", |w| {
            w.admin_result(token) == Some(AdminResult::Failed)
        });
        assert!(w.is_master(A));
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// The sidecar restarts while its Redis loads the file, and so no longer knows of the restore. The
/// loaded data must not replace the data of the hive by accident.
#[test]
fn x65_the_sidecar_of_the_loading_redis_restarts() {
    run_scenario(3, slow_restores, |w| {
        w.start_hive();
        w.write_some(A, 5);
        let expected = w.data(A);
        let (file, _) = w.add_loader(500);
        request_restore(w, B, file);
        w.expect(2 * SEC, "B loads the file", |w| w.hosts[B].redis.is_loading());
        w.crash_sidecar(B);
        w.crash_redis(file);
        w.run_up_to(SEC);
        w.start_sidecar(B);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.invariants.restored_lineage = None;
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// A pause begins at any moment of the restore. Either the file's data has won by then, or it must
/// never win: after the pause it would wipe what clients have written meanwhile.
#[test]
fn x97_a_pause_begins_while_a_file_is_loaded() {
    run_scenario(3, slow_restores, |w| {
        w.start_hive();
        let (file, _) = w.add_loader(10);
        let token = request_restore(w, B, file);
        w.run_up_to(1_500 * MS);
        let target = w.rng.below(3);
        w.admin_request(target, AdminRequest::Pause { duration: None });
        w.run_for(3 * SEC);
        assert!(w.admin_result(token).is_some(), "the request is answered");
        let taken = w.is_master(B);
        let master = if taken { B } else { A };
        w.write_some(master, 20);
        let expected = w.data(master);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(master));
        if !taken {
            w.invariants.restored_lineage = None;
        }
        w.admin_request(target, AdminRequest::Resume);
        w.assert_converges_to(15 * SEC, expected);
    });
}

fn slow_restores_with_quorum(config: &mut SimConfig) {
    slow_restores(config);
    config.quorum = 2;
}

/// The restored copy is cut off until the restore has been reported as failed. When it returns, it
/// must not wipe what clients have written since.
#[test]
fn x98_no_leader_takes_the_restored_data_in_time() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        restore_on_isolated_replica(w);
        w.write_some(A, 20);
        let expected = w.data(A);
        w.run_up_to(3 * SEC);
        w.admin_request(B, AdminRequest::Operation(hive_election::OperationRequest::EndRestore));
        w.run_up_to(SEC);
        w.invariants.restored_lineage = None;
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

fn slow_restores_with_sync(config: &mut SimConfig) {
    one_sync_replica(config);
    slow_restores(config);
}

/// A file is restored with `--sync-replicas`, and the restoring node dies once it leads. The
/// restored copy must win although it lacks the old writes, and no write after it may be lost.
#[test]
fn x88_a_file_is_restored_with_sync_replicas() {
    run_scenario(3, slow_restores_with_sync, |w| {
        w.start_sync_hive();
        let old = w.agreed_master().expect("there is a master");
        w.start_writers();
        w.run_for(500 * MS);
        let (file, data) = w.add_loader(10);
        let token = request_restore(w, (old + 1) % 3, file);
        w.expect(5 * SEC, "the file is loaded", |w| {
            w.admin_result(token) == Some(AdminResult::Done)
        });
        w.expect(5 * SEC, "the restoring node leads", |w| w.is_master((old + 1) % 3));
        let before = w.history.acknowledged();
        w.expect(5 * SEC, "writes are acknowledged", |w| w.history.acknowledged() > before + 20);
        w.run_up_to(SEC);
        w.crash_node((old + 1) % 3);
        w.run_up_to(2 * SEC);
        w.start_node((old + 1) % 3);
        w.stop_writers();
        w.expect_restored(data);
        w.assert_no_loss_in_lineage(15 * SEC);
    });
}

/// With `--sync-replicas`, each node in turn dies during a restore. The hive may end with the old
/// or the restored data, but must not get stuck or lose an acknowledged write of that data.
#[test]
fn x89_nodes_die_while_a_file_is_restored_with_sync_replicas() {
    run_scenario(3, slow_restores_with_sync, |w| {
        w.start_sync_hive();
        let old = w.agreed_master().expect("there is a master");
        w.start_writers();
        let (file, _) = w.add_loader(10);
        request_restore(w, (old + 1) % 3, file);
        for host in [old + 1, old, old + 2] {
            w.run_up_to(2 * SEC);
            w.crash_node(host % 3);
            w.run_up_to(SEC);
            w.start_node(host % 3);
            w.expect(20 * SEC, "all copies are equal", World::copies_equal);
        }
        w.assert_no_loss_in_lineage(15 * SEC);
    });
}

/// The nodes run with `--restore-from`.
fn from_backup(config: &mut SimConfig) {
    config.restores = true;
    slow_restores(config);
}

/// Asks this host to load a backup as the first data of an empty hive. Returns the token.
fn request_initial_restore(w: &mut World, host: usize, file: usize) -> u64 {
    let replid = w.hosts[file].redis.replid;
    request_bootstrap(w, host, InitialData::Backup { from: LOADER_ADDR, replid })
}

/// Gives an empty hive its first data, as a sidecar does that has just compared all backups.
fn request_bootstrap(w: &mut World, host: usize, data: InitialData) -> u64 {
    let peers = w.running_sidecar(host).election.status().peers;
    let compared_peers = peers.iter().filter(|peer| peer.reachable).count();
    w.admin_request(
        host,
        AdminRequest::Operation(hive_election::OperationRequest::Bootstrap {
            data,
            compared_peers,
        }),
    )
}

/// An empty hive with `--restore-from` starts, and the node that loads the backup dies at any
/// moment. No empty node may lead meanwhile, or the backup would never be loaded.
#[test]
fn x83_an_empty_hive_begins_with_a_backup() {
    run_scenario(3, from_backup, |w| {
        (0..3).for_each(|host| w.start_node(host));
        w.assert_always(12 * SEC, "no node leads without data", |w| w.leader_count() == 0);
        let (file, data) = w.add_loader(50);
        request_initial_restore(w, B, file);
        w.run_up_to(1_500 * MS);
        w.crash_node(B);
        w.run_up_to(SEC);
        w.start_node(B);
        w.run_for(3 * SEC);
        if w.agreed_leader().is_none() {
            w.assert_always(3 * SEC, "no node leads without data", |w| w.leader_count() == 0);
            request_initial_restore(w, B, file);
        }
        w.expect_restored(data);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// All servers have restarted, and only the last node in the ranking has loaded data from its disk.
/// That data must become the data of the hive, and no empty node may lead before.
#[test]
fn an_empty_hive_begins_with_data_from_a_disk() {
    run_scenario(3, from_backup, |w| {
        (0..3).for_each(|host| w.start_node(host));
        w.run_for(3 * SEC);
        let (_, data) = w.add_loader(50);
        w.hosts[C].redis.data = data;
        w.assert_always(3 * SEC, "no node leads before the first data is chosen", |w| {
            w.leader_count() == 0
        });
        request_bootstrap(w, C, InitialData::Disk);
        w.expect_restored(data);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// An empty hive waits without a limit for a silent node, which may have a newer backup. The text
/// of the wait reason must tell the operator the cause and the way out.
#[test]
fn an_empty_hive_names_the_node_whose_backups_it_waits_for() {
    run_scenario(3, from_backup, |w| {
        [A, B].into_iter().for_each(|host| w.partition(host, C, Ports::Both));
        [A, B].into_iter().for_each(|host| w.start_node(host));
        w.run_for(15 * SEC);
        let WaitReason { kind, text } = w.running_sidecar(A).election.status().wait_reason;
        assert_eq!(kind, WaitKind::Node, "{text}");
        assert!(text.contains("is silent") && text.contains("remove its address"), "{text}");
    });
}

/// C may have the newest backup. A must not choose the first data while it only reaches the empty
/// Redis of C, nor by a comparison that it made before it heard C.
#[test]
fn an_empty_hive_does_not_begin_without_the_backups_of_a_late_node() {
    run_scenario(3, from_backup, |w| {
        let result_without_c = |w: &mut World| {
            w.run_for(5 * SEC);
            let request = AdminRequest::Operation(hive_election::OperationRequest::Bootstrap {
                data: InitialData::Empty,
                compared_peers: 1,
            });
            let token = w.admin_request(A, request);
            w.run_for(SEC);
            w.admin_result(token)
        };
        [A, B].into_iter().for_each(|host| w.partition(host, C, Ports::Peer));
        (0..3).for_each(|host| w.start_node(host));
        assert_eq!(result_without_c(w), Some(AdminResult::Conflict), "C is not heard");
        w.heal_network();
        assert_eq!(result_without_c(w), Some(AdminResult::Conflict), "C was not compared");
        let token = request_bootstrap(w, A, InitialData::Empty);
        w.run_for(SEC);
        assert_eq!(w.admin_result(token), Some(AdminResult::Done));
    });
}

/// The node with the data is cut off and missing from DNS, so the empty nodes load a backup. When
/// that node returns, the older backup must not replace its data.
#[test]
fn a_backup_does_not_replace_data() {
    run_scenario(3, from_backup, |w| {
        (0..3).for_each(|host| w.start_node(host));
        w.run_for(3 * SEC);
        (0..3).for_each(|host| _ = request_bootstrap(w, host, InitialData::Empty));
        w.expect(10 * SEC, "the hive begins without data", World::copies_equal);
        let old = w.agreed_master().expect("there is a master");
        w.write_some(old, 100);
        let expected = w.data(old);
        w.hosts[old].listed = false;
        let others = [A, B, C].into_iter().filter(|host| *host != old);
        for host in others.clone() {
            w.partition(old, host, Ports::Both);
            w.crash_node(host);
        }
        w.run_for(2 * SEC);
        others.clone().for_each(|host| w.start_node(host));
        w.run_for(5 * SEC);
        let (file, _) = w.add_loader(10);
        w.invariants.restored_lineage = None;
        request_initial_restore(
            w,
            others.clone().next_back().expect("there are two other nodes"),
            file,
        );
        w.run_up_to(2 * SEC);
        w.hosts[old].listed = true;
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The restoring sidecar freezes for half a minute, while clients keep writing. When it wakes, it
/// must not complete the restore and wipe these writes.
#[test]
fn x114_the_node_that_loads_a_file_is_suspended() {
    run_scenario(3, slow_restores, |w| {
        let data = start_restore(w);
        w.freeze_sidecar(B, 30 * SEC);
        w.run_for(5 * SEC);
        let (master, expected) = write_during_restore(w, data);
        w.run_for(25 * SEC);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(master));
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The restoring sidecar dies before a leader has taken the restored copy, and returns after
/// clients have written more. The restored copy must not win then, although the term that is stored
/// in its Redis ranks first.
#[test]
fn x115_the_sidecar_beside_the_restored_copy_restarts() {
    run_scenario(3, slow_restores_with_quorum, |w| {
        restore_on_isolated_replica(w);
        w.run_up_to(SEC);
        w.crash_sidecar(B);
        w.write_some(A, 20);
        let expected = w.data(A);
        w.invariants.restored_lineage = None;
        w.heal_network();
        w.run_up_to(3 * SEC);
        w.start_sidecar(B);
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The restoring sidecar dies at any moment of the restore. When it returns, the data to which
/// clients wrote in the meantime must stay.
#[test]
fn x115_the_restoring_sidecar_restarts_at_any_moment() {
    run_scenario(3, slow_restores, |w| {
        let data = start_restore(w);
        w.crash_sidecar(B);
        w.run_for(3 * SEC);
        let (_, expected) = write_during_restore(w, data);
        w.start_sidecar(B);
        w.run_for(3 * SEC);
        w.assert_converges_to(15 * SEC, expected);
    });
}
