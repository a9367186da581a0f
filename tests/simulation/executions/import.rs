//! A replica follows an old server outside of the hive, whose data replaces that of the hive at the
//! cutover (ELECTION 2.12). Or another hive takes over the data of this hive (ELECTION 2.14).
//!
//! A client writes to the old server all the time.

use std::time::Duration;

use hive_election::reasons::PAUSED_MESSAGE;
use hive_election::{AdminRequest, AdminResult, Outcome, RedisAddr, RedisOrder};
use hive_operations::import::{CutoverOptions, skipped_writes};
use hive_operations::old_server::REOPEN_COMMANDS;
use hive_simulation::hosts::host_ip;
use hive_simulation::network::{PathState, Ports};
use hive_simulation::operations::Operation;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, World};

use crate::executions::{leader_first, one_sync_replica, quorum_of_two, two_sync_replicas};

const PLAIN: CutoverOptions = CutoverOptions { hold: Duration::ZERO, force: false };
const FORCED: CutoverOptions = CutoverOptions { force: true, ..PLAIN };
const HELD: CutoverOptions = CutoverOptions { hold: Duration::from_secs(2), ..PLAIN };

/// Lets this host import, and waits until it follows the writes of the old server.
fn start_import(w: &mut World, host: usize) -> Operation {
    let import = w.import(host);
    w.expect(10 * SEC, "the replica has the copy", |_| import.progress().is_complete);
    // The stream may start a second after the load.
    w.run_for(1_100 * MS);
    import
}

/// Starts three nodes with some data, and an import on B.
fn prepare_cutover(w: &mut World) -> Operation {
    w.start_hive_at_once();
    w.write_some(A, 30);
    start_import(w, B)
}

/// Requests the cutover, and runs until it has detached the old server.
fn detach_old_server(w: &mut World, import: &Operation, options: CutoverOptions) {
    import.request_cutover(options);
    w.expect(SEC, "the old server is detached", |w| w.is_detached(w.old_server().host));
}

/// Asserts that all nodes end with every write that the old server has acknowledged.
fn assert_imported(w: &mut World) {
    w.expect_restored(w.old_server().acknowledged);
    w.assert_converges_without_loss(15 * SEC);
    assert!(!w.old_server_accepts_writes());
}

fn cut_over(w: &mut World, import: &Operation, options: CutoverOptions) {
    import.request_cutover(options);
    assert_eq!(w.expect_result(import), Ok(()));
}

fn expect_refusal(w: &mut World, import: &Operation, reason: &str) {
    w.expect(60 * SEC, "the cutover is refused", |_| import.refusal().is_some());
    let refusal = import.refusal().unwrap_or_default();
    assert!(refusal.contains(reason), "{refusal}");
}

/// Clients write to both sides. The copy must not replace the data of the hive before the cutover,
/// and must replace it afterwards.
#[test]
fn a_replica_follows_an_old_server_until_the_cutover() {
    run_scenario(3, default_config, |w| {
        let import = prepare_cutover(w);
        w.write_some(A, 5);
        w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        cut_over(w, &import, if w.config.seed.is_multiple_of(3) { HELD } else { PLAIN });
        assert!(w.is_master(B));
        w.assert_always(5 * SEC, "the old server refuses writes", |w| {
            !w.old_server_accepts_writes()
        });
        assert_imported(w);
    });
}

/// A person promotes the importing Redis at the last moment, which gives it another replication id.
#[test]
fn a_cutover_fails_if_the_importing_redis_is_promoted_by_hand() {
    run_scenario(3, default_config, |w| {
        let import = prepare_cutover(w);
        let expected = w.data(A);
        import.request_cutover(PLAIN);
        w.expect(SEC, "the copy is to be detached", |w| {
            w.running_sidecar(B).has_pending_order(|order| *order == RedisOrder::Detach)
        });
        w.send_external_order(B, RedisOrder::Promote { was_empty: false });
        w.expect_failure(&import, REOPEN_COMMANDS);
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// The importing node is cut off at the cutover for longer than the command waits. A restored file
/// would be discarded then, but imported data must still win, because the old server may be gone.
#[test]
fn imported_data_is_not_discarded() {
    run_scenario(3, quorum_of_two, |w| {
        let import = prepare_cutover(w);
        detach_old_server(w, &import, PLAIN);
        w.partition_groups(&[A, C], &[B]);
        w.expect_outcome(&import, Outcome::Undecided);
        assert_eq!(w.operations.closed_problems, [A]);
        w.heal_network();
        assert_imported(w);
        w.expect(5 * SEC, "the problem ends", |w| w.operations.closed_problems.is_empty());
    });
}

/// An import with `--sync-replicas 1`. The other replica must keep confirming writes meanwhile. The
/// importing node dies as soon as the cutover has succeeded, so another node must have its data.
#[test]
fn an_import_with_sync_replicas_survives_the_importing_node() {
    run_on_hive(3, one_sync_replica, |w| {
        let [old, importer, _] = leader_first(w, [A, B, C]);
        w.write_some(old, 30);
        let import = start_import(w, importer);
        let before = w.history.acknowledged();
        w.start_writer(old);
        w.run_for(SEC);
        assert!(w.history.acknowledged() > before + 20, "writes are acknowledged");
        w.config.transfer_time = (SEC, 2 * SEC);
        cut_over(w, &import, PLAIN);
        w.crash_node(importer);
        w.run_up_to(SEC);
        w.start_node(importer);
        assert_imported(w);
    });
}

/// Every write needs both replicas. The import must be refused, because a replica that follows
/// another server would stop all writes.
#[test]
fn an_import_does_not_stop_writes() {
    run_on_hive(3, two_sync_replicas, |w| {
        let [old, importer, _] = leader_first(w, [A, B, C]);
        w.write_some(old, 30);
        w.run_for(500 * MS);
        let import = w.import(importer);
        w.expect_failure(&import, "--sync-replicas");
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// The master dies during an import. The unfinished import must not win the failover, and must
/// continue so that the cutover still works.
#[test]
fn an_unfinished_import_does_not_win_a_failover_and_continues() {
    run_scenario(3, default_config, |w| {
        let import = prepare_cutover(w);
        let expected = w.data(A);
        w.run_up_to(SEC);
        w.crash_node(A);
        w.expect(10 * SEC, "C leads with the data of the hive", |w| w.is_master(C));
        assert!(w.history.is_prefix(expected, w.data(C)));
        w.start_node(A);
        w.run_for(5 * SEC);
        assert!(w.is_master(C));
        cut_over(w, &import, PLAIN);
        assert_imported(w);
    });
}

/// Until the master's copy has arrived, the replica has the larger data of the old server.
#[test]
fn an_aborted_import_does_not_win_when_the_master_dies_before_it_is_replaced() {
    run_scenario(3, default_config, |w| {
        let import = prepare_cutover(w);
        assert!(w.data(B).keys() > w.data(A).keys());
        let expected = w.data(A);
        w.config.transfer_time = (2 * SEC, 2 * SEC);
        import.cancel();
        w.run_for(500 * MS);
        if w.rng.chance(1, 2) {
            w.crash_sidecar(B);
            w.start_sidecar(B);
        }
        w.crash_node(A);
        w.start_node(A);
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// The import ends before its data has arrived, and the master is gone. The Redis still has the
/// hive's newest data, but that counts as empty, so the older copy of a returning node replaces it.
#[test]
fn an_import_gives_up_the_copy_even_if_its_data_never_arrives() {
    run_scenario(3, default_config, |w| {
        w.start_hive_on(&[A]);
        w.start_node(C);
        w.expect(5 * SEC, "C has loaded its copy", |w| w.is_caught_up(C, A));
        w.isolate(C, Ports::Both);
        w.start_node(B);
        w.expect(15 * SEC, "C leads alone", |w| w.leads(C));
        w.write_some(A, 30);
        w.expect_in_sync(B);
        let import = start_slow_import(w, B);
        w.crash_node(A);
        import.cancel();
        w.run_for(2 * SEC);
        let expected = w.data(C);
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
        assert_eq!(w.data(B), expected);
    });
}

/// An import discards the copy of its Redis even if the master returns empty (ELECTION 2.12).
#[test]
fn a_copy_that_an_import_has_given_up_does_not_win_over_an_empty_one() {
    run_on_hive(2, default_config, |w| {
        w.write_some(A, 30);
        w.expect_in_sync(B);
        let import = start_slow_import(w, B);
        w.crash_node(A);
        import.cancel();
        w.start_node(A);
        w.expect(15 * SEC, "B follows the empty master", |w| w.leads(A) && w.copies_equal());
        assert_eq!(w.data(B).keys(), 0);
    });
}

/// Lets this host import, and returns while its Redis waits for data that takes a minute to arrive.
pub fn start_slow_import(w: &mut World, host: usize) -> Operation {
    let usual = std::mem::replace(&mut w.config.transfer_time, (60 * SEC, 60 * SEC));
    let import = w.import(host);
    w.expect(5 * SEC, "the import begins", |w| w.hosts[host].redis.follows_loader());
    w.run_for(100 * MS);
    w.config.transfer_time = usual;
    import
}

/// The master's pod vanishes during an import, and its replacement is empty. The importing node
/// cannot lead, so it must not rank first by its keys: it would be left out of the election, and
/// keep its route to the old master.
#[test]
fn an_importing_node_votes_for_an_empty_one() {
    run_on_hive(2, default_config, |w| {
        start_import(w, B);
        let votes = w.invariants.votes_sent_by(B);
        w.move_to(A, host_ip(220, 0));
        w.expect(15 * SEC, "the empty node leads", |w| w.is_master(A));
        assert!(w.invariants.votes_sent_by(B) > votes, "B has not voted");
    });
}

/// The old server dies. Only `--force` takes the copy then, and an abort changes nothing.
#[test]
fn an_import_that_ends_early_changes_nothing() {
    run_scenario(3, default_config, |w| {
        let import = prepare_cutover(w);
        let mut expected = w.data(A);
        w.crash_redis(w.old_server().host);
        w.run_up_to(SEC);
        import.request_cutover(PLAIN);
        expect_refusal(w, &import, "--force");
        if w.config.seed.is_multiple_of(3) {
            expected = w.data(B);
            cut_over(w, &import, FORCED);
        } else {
            import.cancel();
            w.assert_always(3 * SEC, "the master stays", |w| w.is_master(A));
        }
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// Otherwise a standby site would serve its copy of the first site, and both would accept writes.
#[test]
fn an_import_that_ends_early_is_not_served_although_all_other_nodes_are_empty() {
    for configure in [default_config, one_sync_replica] {
        run_scenario(3, configure, |w| {
            let import = prepare_cutover(w);
            [A, C].into_iter().for_each(|host| w.crash_node(host));
            w.run_for(2 * SEC);
            if w.config.seed.is_multiple_of(2) {
                import.cancel();
            } else {
                w.crash_sidecar(B);
            }
            w.run_up_to(SEC);
            (A..=C).for_each(|host| w.start_node(host));
            w.expect(30 * SEC, "an empty node leads", |w| w.is_master(A) || w.is_master(C));
            w.assert_always(3 * SEC, "the import is not served", |w| !w.is_master(B));
        });
    }
}

/// Redis has left the import and follows the master, so its data looks like a copy. Then all real
/// copies are lost before the full sync has replaced that data.
#[test]
fn an_aborted_import_is_not_served_if_the_master_dies_before_it_is_replaced() {
    for configure in [default_config, one_sync_replica] {
        run_scenario(3, configure, |w| {
            let import = prepare_cutover(w);
            w.config.transfer_time = (2 * SEC, 2 * SEC);
            import.cancel();
            w.expect(2 * SEC, "B follows the master", |w| !w.hosts[B].redis.follows_loader());
            w.run_up_to(500 * MS);
            [A, C].into_iter().for_each(|host| w.crash_node(host));
            if w.config.seed.is_multiple_of(2) {
                w.crash_sidecar(B);
                w.start_sidecar(B);
            }
            w.assert_always(3 * SEC, "the import is not served", |w| !w.is_master(B));
            [A, C].into_iter().for_each(|host| w.start_node(host));
            w.expect(30 * SEC, "an empty node leads", |w| w.is_master(A) || w.is_master(C));
            w.expect(10 * SEC, "the import is replaced", World::copies_equal);
        });
    }
}

#[test]
fn an_import_whose_sidecar_has_died_is_not_served_after_a_person_has_detached_its_redis() {
    run_scenario(3, default_config, |w| {
        prepare_cutover(w);
        w.crash_sidecar(B);
        w.send_external_order(B, RedisOrder::Detach);
        w.start_sidecar(B);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// The hive has restored data already, and the importing node hears no other node at the cutover. Its
/// data must still outrank theirs, because the old server accepts no more writes.
#[test]
fn an_import_that_is_cut_over_alone_outranks_an_earlier_restore() {
    run_scenario(3, default_config, |w| {
        w.start_hive_at_once();
        let (restore, file) = w.restore(C, 10);
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.assert_converges_to(10 * SEC, file);
        w.run_for(2 * SEC);
        let import = start_import(w, B);
        [A, C].into_iter().for_each(|host| w.partition(B, host, Ports::Both));
        w.run_for(3 * SEC);
        cut_over(w, &import, PLAIN);
        w.heal_network();
        assert_imported(w);
    });
}

/// The importing node is cut off when one replica has its data, and misses two changes of the master.
/// If it reported the import as lost, a person would open the old server beside the hive.
#[test]
fn an_import_is_not_reported_as_lost_if_the_hive_has_continued_with_its_data() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, importer, other] = leader_first(w, [A, B, C]);
        let import = start_import(w, importer);
        import.request_cutover(PLAIN);
        let is_copying = |w: &World, host: usize| w.hosts[host].redis.is_loading();
        w.expect(3 * SEC, "a replica loads", |w| is_copying(w, leader) || is_copying(w, other));
        [leader, other].into_iter().for_each(|host| w.partition(importer, host, Ports::Both));
        w.expect(5 * SEC, "another node leads", |w| w.leads(leader) || w.leads(other));
        w.run_for(3 * SEC);
        w.admin_request(leader, AdminRequest::Switchover { to: None });
        w.run_for(SEC);
        w.heal_network();
        w.expect_outcome(&import, Outcome::Undecided);
        assert_imported(w);
    });
}

/// In a hive of two nodes the master, with the only copy of the old data, dies during an import.
/// The cutover must work without a leader, and the returning empty node must not wipe its data.
#[test]
fn the_cutover_works_after_the_master_of_two_nodes_has_died() {
    run_on_hive(2, default_config, |w| {
        let import = start_import(w, B);
        w.run_up_to(SEC);
        w.crash_node(A);
        w.run_for(2 * SEC);
        cut_over(w, &import, PLAIN);
        w.start_node(A);
        assert_imported(w);
    });
}

/// B hands the leadership back to the master's node, which is no reason to give up its copy.
#[test]
fn an_acting_leader_keeps_its_imported_data_when_the_sidecar_of_the_master_wakes() {
    run_on_hive(2, default_config, |w| {
        let import = start_import(w, B);
        w.freeze_sidecar(A, 60 * SEC);
        w.expect(5 * SEC, "B leads", |w| w.leads(B));
        detach_old_server(w, &import, PLAIN);
        w.run_up_to(300 * MS);
        w.thaw_sidecar(A);
        w.assert_always(SEC, "B does not copy A", |w| w.receivers_of(A).is_empty());
        assert_eq!(w.expect_result(&import), Ok(()));
        assert_imported(w);
    });
}

/// Clients of the old server wait during the cutover, so the leader must hand over directly,
/// without the delay of an election.
#[test]
fn the_cutover_takes_milliseconds() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            let import = prepare_cutover(w);
            let vote_requests = w.invariants.vote_requests;
            detach_old_server(w, &import, PLAIN);
            w.expect(60 * MS, "B is the master", |w| w.is_master(B));
            assert_eq!(w.invariants.vote_requests, vote_requests, "no node requests votes");
            assert_imported(w);
        });
    }
}

/// The importing node dies at any moment of the cutover. The hive may keep either data set. The old
/// server must accept writes again if, and only if, the hive does not have its data.
#[test]
fn the_old_server_takes_writes_again_exactly_if_a_broken_cutover_failed() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            let import = prepare_cutover(w);
            import.request_cutover(if w.config.seed.is_multiple_of(3) { HELD } else { PLAIN });
            w.expect(SEC, "the writes are paused", |w| !w.old_server_accepts_writes());
            let longest = w.rng.pick(&[10 * MS, 150 * MS]);
            w.run_up_to(longest);
            w.crash_node(B);
            w.run_up_to(3 * SEC);
            w.start_node(B);
            w.run_for(10 * SEC);
            w.assert_converges_without_loss(10 * SEC);
            let is_imported = w.history.is_prefix(w.old_server().acknowledged, w.data(A));
            assert_ne!(w.old_server_accepts_writes(), is_imported);
        });
    }
}

/// The master dies, or is cut off from the importing node, at any moment of the cutover. The
/// imported data must win all the same, because the old server accepts no more writes.
#[test]
fn the_imported_data_wins_if_the_master_is_lost_in_the_cutover() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            let import = prepare_cutover(w);
            detach_old_server(w, &import, PLAIN);
            w.run_up_to(40 * MS);
            w.crash_node(A);
            assert_eq!(w.expect_result(&import), Ok(()));
            w.start_node(A);
            assert_imported(w);
        });
        run_scenario(3, configure, |w| {
            let import = prepare_cutover(w);
            detach_old_server(w, &import, PLAIN);
            w.run_up_to(40 * MS);
            w.partition(A, B, Ports::Both);
            w.run_for(3 * SEC);
            w.heal_network();
            assert_imported(w);
        });
    }
}

/// Returns when B and C have the imported data, while the leader A only reaches their Redis ports.
fn cut_over_without_leader(w: &mut World) {
    let import = prepare_cutover(w);
    detach_old_server(w, &import, PLAIN);
    w.isolate(A, Ports::Peer);
    w.expect(5 * SEC, "C has the data", |w| w.is_master(B) && w.is_caught_up(C, B));
    w.expect_in_sync(C);
}

fn assert_cutover_stays(w: &mut World) {
    w.assert_always(8 * SEC, "the old server refuses writes", |w| !w.old_server_accepts_writes());
    w.heal_network();
    assert_imported(w);
}

#[test]
fn a_cutover_is_not_undone_if_its_data_has_new_replication_ids_behind_a_partition() {
    run_scenario(3, default_config, |w| {
        cut_over_without_leader(w);
        w.admin_request(B, AdminRequest::Switchover { to: None });
        w.expect(5 * SEC, "C is the master", |w| w.is_master(C));
        assert_cutover_stays(w);
    });
}

#[test]
fn a_cutover_is_not_undone_if_its_data_was_copied_behind_a_partition() {
    run_scenario(3, default_config, |w| {
        cut_over_without_leader(w);
        w.crash_redis(B);
        w.start_redis(B);
        assert_cutover_stays(w);
    });
}

/// The importing sidecar is suspended in a cutover with `--hold`, just before it detaches the old
/// server. The watcher ends the pause meanwhile, so that server accepts writes even as a replica.
#[test]
fn a_cutover_that_was_suspended_is_undone() {
    run_scenario(3, default_config, |w| {
        let import = prepare_cutover(w);
        import.request_cutover(HELD);
        let old = w.old_server().host;
        w.expect(SEC, "the writers are held", |w| {
            w.hosts[old].redis.paused_until > w.now + 60 * SEC
        });
        w.freeze_sidecar(B, 70 * SEC);
        w.run_for(70 * SEC);
        expect_refusal(w, &import, "");
        assert!(w.is_master(old) && w.old_server_accepts_writes());
    });
}

/// The election refuses the cutover after the old server was detached. That server must be as
/// before, also if its owner has chosen `replica-read-only no`.
#[test]
fn a_cutover_that_is_undone_leaves_the_old_server_as_it_was() {
    run_on_hive(3, default_config, |w| {
        let (old, read_only) = (w.start_old_server(), w.config.seed.is_multiple_of(3));
        w.operations.old_server.iter_mut().for_each(|old| old.read_only = read_only);
        let import = start_import(w, B);
        detach_old_server(w, &import, if read_only { HELD } else { PLAIN });
        w.admin_request(B, AdminRequest::Pause { duration: None });
        expect_refusal(w, &import, PAUSED_MESSAGE);
        assert!(w.is_master(old) && w.old_server_accepts_writes());
        assert_eq!(w.old_server().read_only, read_only);
    });
}

/// The importing Redis skips a command of the old server, long before the cutover or in it. Its
/// offset is right all the same.
#[test]
fn a_copy_that_has_skipped_a_command_stops_the_cutover() {
    run_scenario(3, default_config, |w| {
        let import = prepare_cutover(w);
        if w.config.seed.is_multiple_of(2) {
            w.operations.skipped_commands += 1;
            w.expect(SEC, "the copy is not in sync", |_| import.progress().lag_bytes.is_none());
            assert_eq!(import.progress().obstacle, skipped_writes(1));
            w.operations.skipped_commands = 0;
            import.request_cutover(PLAIN);
        } else {
            import.request_cutover(PLAIN);
            w.expect(SEC, "the writes are paused", |w| !w.old_server_accepts_writes());
            w.operations.skipped_commands += 1;
        }
        expect_refusal(w, &import, &skipped_writes(1));
        assert!(w.is_master(A) && w.old_server_accepts_writes());
        w.run_for(2 * SEC);
        cut_over(w, &import, FORCED);
        assert_imported(w);
    });
}

/// The importing node of a standby site dies, and another one takes its place. The promotion loses
/// no write of the primary site, and no node imports afterwards.
#[test]
fn a_standby_site_keeps_a_copy_until_it_is_promoted() {
    for configure in [default_config, one_sync_replica] {
        run_scenario(3, configure, |w| {
            let expect_copy = |w: &mut World| {
                let has_copy =
                    |w: &World| w.running_import().is_some_and(|it| it.progress().is_complete);
                w.expect(30 * SEC, "a node copies the primary site", has_copy);
                w.running_import().expect("an import runs")
            };
            (A..=C).for_each(|host| w.start_node(host));
            w.make_standby_site();
            let first = expect_copy(w).host();
            w.crash_node(first);
            let import = expect_copy(w);
            w.start_node(first);
            w.run_for(5 * SEC);
            cut_over(w, &import, PLAIN);
            w.assert_always(10 * SEC, "no node imports", |w| w.running_import().is_none());
            assert_imported(w);
        });
    }
}

/// A replica of a durable hive takes over imported data, and is cut off before another node has
/// that data: with every second seed before it leads, otherwise after. Waits until the other two
/// nodes serve the old data. Returns one of them, and the import.
fn cut_off_the_only_imported_copy(w: &mut World) -> (usize, Operation) {
    w.start_sync_hive();
    let [old_master, importer, other] = leader_first(w, [A, B, C]);
    let import = start_import(w, importer);
    w.write_some(other, 10);
    w.config.transfer_time = (SEC, 2 * SEC);
    detach_old_server(w, &import, PLAIN);
    if w.config.seed.is_multiple_of(2) {
        w.expect(2 * SEC, "the importing node leads", |w| w.leads(importer));
        w.run_up_to(300 * MS);
    }
    w.partition_groups(&[importer], &[old_master, other]);
    w.run_for(6 * SEC);
    assert!(w.leads(old_master) || w.leads(other));
    (other, import)
}

/// The other nodes confirm writes to the old data meanwhile. With every third seed all sidecars
/// restart afterwards. Otherwise the cutover reports the loss, and the old server is reopened.
pub fn writes_follow_a_cut_off_import(w: &mut World) {
    let (other, import) = cut_off_the_only_imported_copy(w);
    let before = w.history.acknowledged();
    w.write_some(other, 20);
    assert!(w.history.acknowledged() > before, "writes are confirmed");
    let expected = w.data(other);
    w.heal_network();
    if w.config.seed.is_multiple_of(3) {
        (A..=C).for_each(|host| w.crash_sidecar(host));
        (A..=C).for_each(|host| w.start_sidecar(host));
    } else {
        w.expect_failure(&import, REOPEN_COMMANDS);
        w.expect(10 * SEC, "the old server is reopened", World::old_server_accepts_writes);
    }
    w.assert_converges_to(20 * SEC, expected);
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
        cut_off_the_only_imported_copy(w);
        w.run_for(30 * SEC);
        w.heal_network();
        assert_imported(w);
    });
}

/// The new master is cut off with the only copy of the imported data, and clients write to the old
/// data. It must lead as soon as it returns: all that they write until then is discarded.
#[test]
fn imported_data_that_returns_is_taken_without_a_rescue() {
    run_scenario(3, quorum_of_two, |w| {
        w.config.rescue = true;
        let import = prepare_cutover(w);
        w.config.transfer_time = (SEC, 2 * SEC);
        detach_old_server(w, &import, PLAIN);
        w.expect(2 * SEC, "B leads", |w| w.leads(B));
        w.partition_groups(&[A, C], &[B]);
        w.expect(10 * SEC, "the old data is served", |w| w.leads(A) || w.leads(C));
        w.write_some(C, 20);
        w.config.rescue_time = (5 * SEC, 6 * SEC);
        w.heal_network();
        w.expect(2 * SEC, "B leads again", |w| w.leads(B));
    });
}

/// The new master has the only copy of the imported data, and no node can use its Redis. It must not
/// step down for the old data: writes wait instead.
#[test]
fn imported_data_in_one_copy_is_not_discarded_for_a_blocked_port() {
    let scenario = |w: &mut World| {
        if w.config.sync_replicas > 0 {
            w.start_sync_hive();
        } else {
            w.start_hive_at_once();
        }
        let [old_master, importer, other] = leader_first(w, [A, B, C]);
        let import = start_import(w, importer);
        for client in [old_master, other] {
            w.block_redis_port(client, importer, PathState::Dropped);
        }
        import.request_cutover(PLAIN);
        w.run_for(3 * SEC);
        w.assert_always(17 * SEC, "the old data does not return", |w| w.leads(importer));
        for client in [old_master, other] {
            w.block_redis_port(client, importer, PathState::Open);
        }
        assert_imported(w);
    };
    run_scenario(3, one_sync_replica, scenario);
    run_scenario(3, default_config, scenario);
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
        w.send_external_order(A, RedisOrder::Follow(RedisAddr::TAKEN_OVER));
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
            (sidecar.election.status().paused, sidecar.election.status().taken_over)
        };
        assert_eq!([A, B, C].map(pause_state), [(true, false); 3]);
    });
}

/// Another hive takes over the data by demoting the master. Whatever restarts, no node may become
/// master until an operator forces it, or clients would write to both hives.
#[test]
fn a_hive_whose_data_is_taken_over_elects_no_master() {
    for configure in [default_config, quorum_of_two] {
        run_scenario(3, configure, |w| {
            w.start_hive_at_once();
            w.write_some(A, 30);
            w.run_for(SEC);
            let expected = w.data(A);
            w.send_external_order(A, RedisOrder::Follow(RedisAddr::TAKEN_OVER));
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
                w.expect_answer(SEC, token, AdminResult::Conflict);
            }
            w.admin_request(B, AdminRequest::ForceResume);
            w.expect(10 * SEC, "a node leads with the data", |w| {
                [A, B, C].iter().any(|at| w.is_master(*at) && w.data(*at) == expected)
            });
            w.assert_always(3 * SEC, "the pause does not return", |w| !w.any_paused());
        });
    }
}
