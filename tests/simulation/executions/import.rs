//! A replica follows a source server outside of the hive, whose data replaces that of the hive at
//! the cutover (ELECTION 2.12). Or another hive takes over the data of this hive (ELECTION 2.14).

use std::time::Duration;

use hive_election::{AdminRequest, AdminResult, RedisAddr, RedisOrder};
use hive_simulation::history::Dataset;
use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{A, B, C, LOADER_ADDR, default_config, run_scenario};
use hive_simulation::world::{MS, SEC, World};

use crate::executions::{leader_first, one_sync_replica, quorum_of_two, two_sync_replicas};

/// Executes writes on the source server, the host `old`. Returns its data.
fn write_to_source(w: &mut World, old: usize, writes: usize) -> Dataset {
    for _ in 0..writes {
        let redis = &mut w.hosts[old].redis;
        w.history.write(&mut redis.data);
        redis.advance_offset(100);
    }
    w.send_stream_to_all(old);
    w.hosts[old].redis.data
}

/// Lets this host import from a new source server with ten keys. Returns the host of that server
/// and the token of the request.
fn start_import(w: &mut World, host: usize) -> (usize, u64) {
    let (old, _) = w.add_loader(10);
    w.expect_in_sync(host);
    let token = w.admin_request(
        host,
        AdminRequest::Operation(hive_election::OperationRequest::Import { from: LOADER_ADDR }),
    );
    (old, token)
}

fn expect_imported(w: &mut World, host: usize, data: Dataset) {
    w.expect(5 * SEC, "the replica has all data of the source server", |w| {
        w.hosts[host].redis.data == data && !w.hosts[host].redis.is_loading()
    });
}

/// Requests the cutover, and returns the token.
fn request_cutover(w: &mut World, host: usize) -> u64 {
    let replid = w.hosts[host].redis.replid;
    w.admin_request(
        host,
        AdminRequest::Operation(hive_election::OperationRequest::Cutover {
            replid,
            dry_run: false,
        }),
    )
}

/// Requests the cutover, and waits for its result.
fn cut_over(w: &mut World, host: usize) -> Option<AdminResult> {
    let token = request_cutover(w, host);
    w.expect(SEC, "the request is answered", |w| w.admin_result(token).is_some());
    w.admin_result(token)
}

/// A replica follows the source server while clients write to both sides. Its copy must not replace
/// the data of the hive before the cutover, and must replace it afterwards.
#[test]
fn x66_a_replica_follows_an_old_server_until_the_cutover() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.write_some(A, 30);
        let (old, token) = start_import(w, B);
        let data = write_to_source(w, old, 200);
        expect_imported(w, B, data);
        w.write_some(A, 5);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        assert_eq!(w.admin_result(token), None);
        let data = write_to_source(w, old, 20);
        expect_imported(w, B, data);
        w.run_for(300 * MS);
        assert_eq!(cut_over(w, B), Some(AdminResult::Done));
        w.expect(SEC, "the copy counts", |w| w.admin_result(token) == Some(AdminResult::Done));
        w.expect_restored(data);
        assert!(w.is_master(B));
        w.assert_converges_to(5 * SEC, data);
    });
}

/// The importing node is cut off at the cutover, and the import is ended before any leader has
/// taken over the imported data. A restored file would be discarded then, but imported data must
/// still win, because the source server may be gone.
#[test]
fn imported_data_is_not_discarded() {
    run_scenario(3, quorum_of_two, |w| {
        w.start_hive_at_once();
        let (old, token) = start_import(w, B);
        let data = write_to_source(w, old, 200);
        expect_imported(w, B, data);
        w.run_for(300 * MS);
        [A, C].into_iter().for_each(|host| w.partition(host, B, Ports::Both));
        assert_eq!(cut_over(w, B), Some(AdminResult::Done));
        w.expect(SEC, "the copy counts", |w| w.admin_result(token) == Some(AdminResult::Done));
        w.run_up_to(3 * SEC);
        w.admin_request(B, AdminRequest::Operation(hive_election::OperationRequest::EndRestore));
        w.run_up_to(SEC);
        w.heal_network();
        w.expect_restored(data);
        w.assert_converges_to(15 * SEC, data);
    });
}

/// An import with `--sync-replicas 1`. The other replica must keep confirming writes meanwhile, and
/// no write after the cutover may be lost when a node dies.
#[test]
fn x90_an_import_with_sync_replicas() {
    run_scenario(3, one_sync_replica, |w| {
        w.start_sync_hive();
        let old = w.agreed_master().expect("there is a master");
        let (importer, other) = ((old + 1) % 3, (old + 2) % 3);
        w.write_some(old, 30);
        let (server, token) = start_import(w, importer);
        let data = write_to_source(w, server, 200);
        expect_imported(w, importer, data);
        w.run_for(SEC);
        let before = w.history.acknowledged();
        w.start_writer(old);
        w.run_for(SEC);
        assert!(w.history.acknowledged() > before + 20, "writes are acknowledged");
        w.run_up_to(300 * MS);
        assert_eq!(cut_over(w, importer), Some(AdminResult::Done));
        w.expect(SEC, "the copy counts", |w| w.admin_result(token) == Some(AdminResult::Done));
        w.expect(3 * SEC, "the importing node leads", |w| w.is_master(importer));
        w.run_up_to(SEC);
        w.crash_node(other);
        w.run_up_to(SEC);
        w.start_node(other);
        w.expect_restored(data);
        w.assert_no_loss_in_lineage(10 * SEC);
    });
}

/// Every write needs both replicas. The import must be refused, because a replica that follows
/// another server would stop all writes.
#[test]
fn an_import_does_not_stop_writes() {
    run_scenario(3, two_sync_replicas, |w| {
        w.start_sync_hive();
        let old = w.agreed_master().expect("there is a master");
        w.write_some(old, 30);
        let (_, token) = start_import(w, (old + 1) % 3);
        w.expect(SEC, "the import is refused", |w| {
            w.admin_result(token) == Some(AdminResult::Ineligible)
        });
        w.invariants.restored_lineage = None;
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// The master dies during an import. The unfinished import must not win the failover, and must
/// continue so that the cutover still works.
#[test]
fn x67_the_master_dies_during_an_import() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.write_some(A, 30);
        let expected = w.data(A);
        let (old, _) = start_import(w, B);
        let data = write_to_source(w, old, 200);
        expect_imported(w, B, data);
        w.run_up_to(SEC);
        w.crash_node(A);
        w.expect(10 * SEC, "C leads with the data of the hive", |w| w.is_master(C));
        assert!(w.history.is_prefix(expected, w.data(C)));
        w.start_node(A);
        w.run_for(5 * SEC);
        assert!(
            w.is_master(C) && w.hosts[B].redis.data == data,
            "B still follows the source server"
        );
        assert_eq!(cut_over(w, B), Some(AdminResult::Done));
        w.expect_restored(data);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// The source server dies, and the import is ended without a cutover. The half-imported data must
/// not replace anything, and a later cutover must be refused.
#[test]
fn x68_an_import_that_ends_early_changes_nothing() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.write_some(A, 30);
        let expected = w.data(A);
        let (old, token) = start_import(w, B);
        let data = write_to_source(w, old, 200);
        expect_imported(w, B, data);
        w.invariants.restored_lineage = None;
        w.run_up_to(SEC);
        w.crash_redis(old);
        w.run_up_to(SEC);
        w.admin_request(B, AdminRequest::Operation(hive_election::OperationRequest::EndRestore));
        w.expect(SEC, "the request is answered", |w| {
            w.admin_result(token) == Some(AdminResult::Failed)
        });
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.assert_converges_to(5 * SEC, expected);
        assert_eq!(cut_over(w, B), Some(AdminResult::Conflict));
    });
}

/// In a hive of two nodes the master, with the only copy of the old data, dies during an import.
/// The cutover must work without a leader, and the returning empty node must not wipe its data.
#[test]
fn x69_two_nodes_and_the_master_dies_during_an_import() {
    run_scenario(2, default_config, |w| {
        w.start_hive();
        let (old, _) = start_import(w, B);
        let data = write_to_source(w, old, 200);
        expect_imported(w, B, data);
        w.run_up_to(SEC);
        w.crash_node(A);
        w.run_for(2 * SEC);
        assert_eq!(cut_over(w, B), Some(AdminResult::Done));
        w.expect(10 * SEC, "B leads", |w| w.is_master(B));
        w.start_node(A);
        w.expect_restored(data);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// Starts three nodes, and lets B import all data of the source server. Returns that data.
fn prepare_cutover(w: &mut World) -> Dataset {
    w.start_hive_at_once();
    w.write_some(A, 30);
    let (old, _) = start_import(w, B);
    let data = write_to_source(w, old, 200);
    expect_imported(w, B, data);
    w.run_for(SEC);
    data
}

/// Clients of the source server wait during the cutover, so the leader must hand over directly,
/// without the delay of an election.
#[test]
fn x80_the_cutover_takes_milliseconds() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            let data = prepare_cutover(w);
            let vote_requests = w.invariants.vote_requests;
            request_cutover(w, B);
            w.expect(60 * MS, "B is the master", |w| w.is_master(B));
            assert_eq!(w.invariants.vote_requests, vote_requests, "no node requests votes");
            w.expect_restored(data);
            w.assert_converges_to(5 * SEC, data);
        });
    }
}

/// The importing node dies at any moment of the cutover. The hive may keep either data set, but
/// must not end without a master or with different copies.
#[test]
fn x81_the_importing_node_dies_in_the_cutover() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            prepare_cutover(w);
            request_cutover(w, B);
            w.run_up_to(60 * MS);
            w.crash_node(B);
            w.expect(10 * SEC, "another node leads", |w| w.is_master(A) || w.is_master(C));
            w.start_node(B);
            w.expect(10 * SEC, "all have the same data", World::copies_equal);
        });
    }
}

/// The master dies, or is cut off from the importing node, at any moment of the cutover. The
/// imported data must win all the same, because the source server accepts no more writes.
#[test]
fn x82_the_master_is_lost_in_the_cutover() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            let data = prepare_cutover(w);
            request_cutover(w, B);
            w.run_up_to(40 * MS);
            w.crash_node(A);
            w.expect(10 * SEC, "B leads", |w| w.is_master(B));
            w.start_node(A);
            w.expect_restored(data);
            w.assert_converges_to(10 * SEC, data);
        });
        run_scenario(3, configure, |w| {
            let data = prepare_cutover(w);
            request_cutover(w, B);
            w.run_up_to(40 * MS);
            w.partition(A, B, Ports::Both);
            w.run_for(3 * SEC);
            w.heal_network();
            w.expect_restored(data);
            w.assert_converges_to(15 * SEC, data);
        });
    }
}

/// Another hive takes over the data, and an operator takes it back while C is away. C returns
/// during a later, ordinary pause. C still remembers the handover, but must not mark the new pause
/// as one, because an operator could then only end it by force.
#[test]
fn a_handover_of_an_earlier_pause_is_forgotten() {
    run_scenario(3, default_config, |w| {
        w.start_hive_at_once();
        w.write_some(A, 30);
        w.run_for(SEC);
        w.send_external_order(A, RedisOrder::Follow(RedisAddr::HANDED_OVER));
        w.run_for(3 * SEC);
        w.isolate(C, Ports::Both);
        w.run_for(3 * SEC);
        w.admin_request(B, AdminRequest::ForceResume);
        w.expect(10 * SEC, "a node leads", |w| [A, B].iter().any(|at| w.is_master(*at)));
        w.run_for(SEC);
        w.admin_request(B, AdminRequest::Pause { duration: None });
        w.run_for(SEC);
        w.heal_network();
        w.run_for(3 * SEC);
        let pause_state = |host: usize| {
            let sidecar = w.hosts[host].sidecar.as_ref().expect("the sidecar runs");
            (sidecar.election.status().paused, sidecar.election.status().handed_over)
        };
        assert_eq!([A, B, C].map(pause_state), [(true, false); 3]);
    });
}

/// Another hive takes over the data by demoting the master. Whatever restarts, no node may become
/// master until an operator forces it, or clients would write to both hives.
#[test]
fn x85_a_hive_whose_data_is_taken_over_elects_no_master() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            w.start_hive_at_once();
            w.write_some(A, 30);
            w.run_for(SEC);
            let expected = w.data(A);
            w.send_external_order(A, RedisOrder::Follow(RedisAddr::HANDED_OVER));
            w.run_up_to(SEC);
            w.crash_sidecar(C);
            w.run_for(100 * MS);
            w.assert_always(5 * SEC, "no node is master", |w| {
                ![A, B, C].iter().any(|at| w.is_master(*at))
            });
            w.start_sidecar(C);
            w.run_for(5 * SEC);
            // Only A's Redis shows the handover. The nodes must remember it when A is gone and C
            // restarts.
            w.crash_node(A);
            w.run_for(3 * SEC);
            w.crash_sidecar(C);
            w.start_sidecar(C);
            w.run_for(3 * SEC);
            for request in [
                AdminRequest::Resume,
                AdminRequest::Pause { duration: Some(Duration::from_secs(1)) },
            ] {
                let token = w.admin_request(C, request);
                w.expect(SEC, "the request is refused", |w| {
                    w.admin_result(token) == Some(AdminResult::Conflict)
                });
            }
            w.admin_request(B, AdminRequest::ForceResume);
            w.expect(10 * SEC, "a node leads with the data", |w| {
                [A, B, C].iter().any(|at| w.is_master(*at) && w.data(*at) == expected)
            });
            w.assert_always(3 * SEC, "the pause does not return", |w| !w.any_paused());
        });
    }
}

/// A replica of a durable hive takes over imported data, and is cut off before another node has
/// them: with every second seed before it leads, otherwise after. Waits until the other two nodes
/// serve the old data. Returns one of them and the imported data.
fn cut_off_the_only_imported_copy(w: &mut World) -> (usize, Dataset) {
    w.start_sync_hive();
    let [old_master, importer, other] = leader_first(w, [A, B, C]);
    let (source, _) = start_import(w, importer);
    let imported = write_to_source(w, source, 20);
    expect_imported(w, importer, imported);
    w.run_for(SEC);
    w.write_some(other, 10);
    w.config.transfer_time = (SEC, 2 * SEC);
    request_cutover(w, importer);
    if w.config.seed.is_multiple_of(2) {
        w.expect(2 * SEC, "the importing node leads", |w| w.leads(importer));
        w.run_up_to(300 * MS);
    }
    w.partition_groups(&[importer], &[old_master, other]);
    w.run_for(6 * SEC);
    assert!(w.leads(old_master) || w.leads(other));
    (other, imported)
}

/// The other nodes confirm writes to the old data meanwhile. With every third seed all sidecars restart afterwards.
pub fn writes_follow_a_cut_off_import(w: &mut World) {
    let (other, _) = cut_off_the_only_imported_copy(w);
    w.invariants.restored_lineage = None;
    let before = w.history.acknowledged();
    w.write_some(other, 20);
    assert!(w.history.acknowledged() > before, "writes are confirmed");
    if w.config.seed.is_multiple_of(3) {
        (A..=C).for_each(|host| w.crash_sidecar(host));
        (A..=C).for_each(|host| w.start_sidecar(host));
    }
    w.heal_network();
    w.assert_converges_without_loss(20 * SEC);
}

#[test]
fn imported_data_in_one_copy_loses_to_writes_that_were_confirmed_since() {
    run_scenario(3, one_sync_replica, writes_follow_a_cut_off_import);
}

/// After a forced promotion the imported copy may be the only one with that data, so neither time
/// nor elections may discard it.
#[test]
fn imported_data_in_one_copy_wins_if_nothing_was_written_since() {
    run_scenario(3, one_sync_replica, |w| {
        let (_, imported) = cut_off_the_only_imported_copy(w);
        w.run_for(30 * SEC);
        w.heal_network();
        w.expect_restored(imported);
    });
}

/// The new master has the only copy of the imported data, and no node can use its Redis. It must not
/// step down for the old data: writes wait instead.
#[test]
fn imported_data_in_one_copy_is_not_discarded_for_a_blocked_port() {
    run_scenario(3, one_sync_replica, |w| {
        w.start_sync_hive();
        let [old_master, importer, other] = leader_first(w, [A, B, C]);
        let (source, _) = start_import(w, importer);
        let imported = write_to_source(w, source, 20);
        expect_imported(w, importer, imported);
        w.run_for(SEC);
        for client in [old_master, other] {
            w.block_redis_port(client, importer, PathState::Dropped);
        }
        request_cutover(w, importer);
        w.run_for(20 * SEC);
        for client in [old_master, other] {
            w.block_redis_port(client, importer, PathState::Open);
        }
        w.expect_restored(imported);
    });
}
