//! A copy hangs, is busy or is loading, or its state is reported late, so that the election cannot
//! compare it in time. No copy may be discarded before it was compared (ELECTION 2.2, 2.8).

use hive_election::{Input, RedisOrder, StoredCopy, StoredMetadata, Term};
use hive_simulation::history::Dataset;
use hive_simulation::network::Ports;
use hive_simulation::redis::ReplicaLink;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::quorum_of_two;

/// Gives B 50 acknowledged writes that C lacks, injects the fault, and kills A. Returns B's data.
fn crash_master_with_b_ahead(w: &mut World, inject_fault: impl FnOnce(&mut World)) -> Dataset {
    w.start_hive();
    // The replicas learn the term of their copies at different times. The test waits until B has
    // it, because B's longer copy could otherwise rank below C's.
    let term = |w: &World| Some(w.hosts[B].redis.metadata?.copy?.term.to_number());
    w.expect(SEC, "B has stored the first term", |w| term(w) == Some(1));
    w.partition(A, C, Ports::Redis);
    w.partition(B, C, Ports::Redis);
    w.write_some(A, 50);
    w.expect(SEC, "B is caught up", |w| w.is_caught_up(B, A));
    let expected = w.data(B);
    inject_fault(w);
    w.crash_node(A);
    w.heal_network();
    expected
}

/// The Redis with the newest copy is frozen when the master dies, so C leads. When that Redis
/// wakes, its copy must be compared before it follows C, or the hive would lose 50 acknowledged
/// writes.
#[test]
fn the_newest_copy_wins_after_it_hung_through_a_failover() {
    run_scenario(3, default_config, |w| {
        let expected = crash_master_with_b_ahead(w, |w| {
            let duration = w.rng.between(600, 3_000) * MS;
            w.freeze_redis(B, duration);
        });
        w.expect(3 * SEC, "C leads meanwhile", |w| w.is_master(C));
        w.assert_converges_to(12 * SEC, expected);
    });
}

/// The Redis with the newest copy answers `-BUSY` when the master dies, so C leads. The newer copy
/// must still win once the script has ended.
#[test]
fn the_newest_copy_wins_after_it_was_busy_through_a_failover() {
    run_scenario(3, default_config, newest_copy_is_busy);
}

pub fn newest_copy_is_busy(w: &mut World) {
    let expected = crash_master_with_b_ahead(w, |w| {
        let duration = w.rng.between(600, 3_000) * MS;
        w.run_slow_script(B, duration);
    });
    w.expect(3 * SEC, "C leads meanwhile", |w| w.is_master(C));
    w.assert_converges_to(12 * SEC, expected);
}

/// The sidecar beside the frozen, newest copy restarts, and so never saw that copy. It must read
/// the copy before it lets its Redis follow the new master.
#[test]
fn a_restarted_sidecar_reads_its_hung_copy_before_it_follows() {
    run_scenario(3, default_config, |w| {
        let expected = crash_master_with_b_ahead(w, |w| w.freeze_redis(B, 2 * SEC));
        w.run_up_to(SEC);
        w.crash_sidecar(B);
        w.run_up_to(SEC);
        w.start_sidecar(B);
        w.assert_converges_to(12 * SEC, expected);
    });
}

/// The frozen Redis with the newest copy restarts empty. The hive must not keep waiting for a copy
/// that no longer exists.
#[test]
fn nobody_waits_for_a_hung_copy_that_restarts_empty() {
    run_scenario(3, default_config, |w| {
        crash_master_with_b_ahead(w, |w| w.freeze_redis(B, 60 * SEC));
        let next = w.data(C);
        w.expect(3 * SEC, "C leads", |w| w.is_master(C));
        w.crash_redis(B);
        w.start_redis(B);
        w.assert_converges_to(5 * SEC, next);
        assert!(w.is_master(C));
    });
}

/// The master hangs with writes that its replica lacks, is replaced, and wakes. Its copy must be
/// detached and compared instead of being discarded.
#[test]
fn the_copy_of_a_hung_master_is_compared_before_it_is_discarded() {
    run_on_hive(2, default_config, |w| {
        w.partition(A, B, Ports::Redis);
        w.write_some(A, 20);
        let expected = w.data(A);
        w.freeze_redis(A, 8 * SEC);
        w.freeze_sidecar(A, 4 * SEC);
        w.expect(4 * SEC, "B leads", |w| w.is_master(B));
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

fn slow_loads(config: &mut SimConfig) {
    config.transfer_time = (50 * MS, 60 * MS);
    config.load_time = (2 * SEC, 2 * SEC);
}

/// Freezes C with an old copy, and runs until the new node B loads the newest data. Returns that
/// data.
fn b_loads_while_c_is_frozen(w: &mut World) -> Dataset {
    w.start_hive_on(&[A, C]);
    w.freeze_sidecar(C, 3_600 * SEC);
    w.freeze_redis(C, 3_600 * SEC);
    w.run_for(2 * SEC);
    w.write_some(A, 300);
    w.start_node(B);
    w.expect(8 * SEC, "B loads", |w| w.hosts[B].redis.is_loading());
    let ReplicaLink::Loading(sync) = w.hosts[B].redis.link else { unreachable!("B loads") };
    sync.data
}

/// The master dies while B loads its data, and C returns with an old, complete copy. C must not win
/// just because B's copy is not complete yet.
#[test]
fn an_old_copy_does_not_win_while_the_newest_one_loads() {
    run_scenario(3, slow_loads, |w| {
        let loading = b_loads_while_c_is_frozen(w);
        w.run_up_to(500 * MS);
        w.crash_node(A);
        w.thaw_sidecar(C);
        w.thaw_redis(C);
        // C may still find the newest writes in its socket and then rightly win, so the test checks
        // only the data and not which node leads.
        w.assert_converges_to(10 * SEC, loading);
    });
}

/// The master dies while B loads its data, and C returns with an old copy. B's sidecar restarts
/// before or after the master dies, so that it no longer knows the offset of the copy that is
/// loading. The old copy must still not win.
#[test]
fn an_old_copy_does_not_win_over_a_loading_copy_whose_sidecar_restarts() {
    run_scenario(3, slow_loads, |w| {
        let loading = b_loads_while_c_is_frozen(w);
        let first = w.rng.chance(1, 2);
        if first {
            w.crash_node(A);
        }
        w.crash_sidecar(B);
        w.run_up_to(300 * MS);
        w.start_sidecar(B);
        if !first {
            w.run_up_to(500 * MS);
            w.crash_node(A);
        }
        w.thaw_sidecar(C);
        w.thaw_redis(C);
        w.assert_converges_to(12 * SEC, loading);
    });
}

/// B's Redis restarts and loads an old file from its disk while the master dies. That load cannot
/// give the best copy, so it must not delay the election.
#[test]
fn no_election_waits_for_a_file_from_the_own_disk() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        w.expect(SEC, "C is caught up", |w| w.is_caught_up(C, A));
        let expected = w.data(C);
        w.restart_from_disk(B, 15 * SEC);
        w.run_up_to(SEC);
        w.crash_node(A);
        w.expect(2 * SEC, "C leads", |w| w.leads(C));
        w.assert_converges_to(25 * SEC, expected);
    });
}

/// The master's Redis restarts and loads a file from its disk. The other nodes must not wait for
/// that load.
#[test]
fn no_election_waits_for_a_file_that_the_old_master_loads() {
    run_on_hive(3, quorum_of_two, |w| {
        w.write_some(A, 30);
        w.expect(SEC, "all copies are equal", World::copies_equal);
        let expected = w.data(B);
        w.restart_from_disk(A, 15 * SEC);
        w.expect(3 * SEC, "another node leads", |w| [B, C].into_iter().any(|host| w.leads(host)));
        w.assert_converges_to(25 * SEC, expected);
    });
}

/// The leader gets an old reading of its own Redis after a newer report of a detached replica, so
/// the replica seems to be ahead. The leader must not step down for a copy of its own stream.
#[test]
fn a_detached_replica_is_not_ahead_of_its_master() {
    run_on_hive(3, default_config, |w| {
        w.run_up_to(SEC);
        let stale_input = Input::LocalRedis(w.probe(A, w.redis_addr(A)));
        w.schedule_input(80 * MS, A, w.running_sidecar(A).generation, stale_input);
        w.write_some(A, 3);
        w.expect(10 * MS, "B is caught up", |w| w.is_caught_up(B, A));
        w.partition(A, B, Ports::Redis);
        w.send_external_order(B, RedisOrder::Detach);
        w.assert_always(SEC, "A leads", |w| w.leads(A));
        w.heal_network();
        w.assert_converges_to(5 * SEC, w.data(A));
    });
}

/// Replicas get a new term one after the other. Here only C has it when B, whose copy is longer,
/// hangs, B's sidecar restarts, and the master dies. C leads and continues its own stream, so B's
/// last writes are lost. They were in one replica only, which is allowed without `--sync-replicas`.
#[test]
fn a_longer_copy_with_an_older_term_loses_if_it_cannot_be_read_in_time() {
    run_scenario(3, default_config, |w| {
        crash_master_with_b_ahead(w, |w| {
            w.freeze_redis(B, 3 * SEC);
            w.crash_sidecar(B);
            let copy = w.hosts[C].redis.metadata.and_then(|metadata| metadata.copy);
            let older = copy.map(|copy| StoredCopy { term: Term::default(), ..copy });
            w.hosts[B].redis.metadata = w.hosts[C]
                .redis
                .metadata
                .map(|metadata| StoredMetadata { copy: older, ..metadata });
            w.start_sidecar(B);
        });
        w.expect(3 * SEC, "C leads", |w| w.is_master(C));
        w.write_some(C, 5);
        let expected = w.data(C);
        w.assert_converges_to(12 * SEC, expected);
    });
}
