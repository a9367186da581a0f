//! A copy hangs, is busy or is loading, or its state is reported late, so that the election cannot
//! compare it in time. No copy may be discarded before it was compared (ELECTION 2.2, 2.8).

use hive_election::{Input, RedisOrder};
use hive_simulation::history::Dataset;
use hive_simulation::network::Ports;
use hive_simulation::redis::ReplicaLink;
use hive_simulation::scenario::{A, B, C, default_config, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::quorum_of_two;

/// C is 50 acknowledged writes behind B when A dies. Returns with C connected again.
fn crash_master_with_b_ahead(w: &mut World, inject_fault: impl FnOnce(&mut World)) -> Dataset {
    w.start_hive();
    // Replicas get a term one after the other, and until then a longer copy may have the older one.
    let term = |w: &World| Some(w.hosts[B].redis.metadata?.copy?.term.to_number());
    w.expect(SEC, "B has stored the first term", |w| term(w) == Some(1));
    w.partition(A, C, Ports::Redis);
    w.partition(B, C, Ports::Redis);
    w.write_some(A, 50);
    w.expect(SEC, "B has all", |w| w.is_caught_up(B, A));
    let expected = w.data(B);
    inject_fault(w);
    w.crash_node(A);
    w.heal_network();
    expected
}

#[test]
fn x50_the_newest_copy_hangs_while_its_master_dies() {
    run_scenario(3, default_config, |w| {
        let expected = crash_master_with_b_ahead(w, |w| {
            let duration = w.rng.between(600, 3_000) * MS;
            w.freeze_redis(B, duration);
        });
        w.expect(3 * SEC, "C leads meanwhile", |w| w.is_master(C));
        w.assert_converges_to(12 * SEC, expected);
    });
}

#[test]
fn x50_the_newest_copy_is_busy_while_its_master_dies() {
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

#[test]
fn x50_the_sidecar_of_the_hanging_copy_restarts() {
    run_scenario(3, default_config, |w| {
        let expected = crash_master_with_b_ahead(w, |w| w.freeze_redis(B, 2 * SEC));
        w.run_up_to(SEC);
        w.crash_sidecar(B);
        w.run_up_to(SEC);
        w.start_sidecar(B);
        w.assert_converges_to(12 * SEC, expected);
    });
}

#[test]
fn x50_the_redis_of_the_newest_copy_restarts_empty() {
    run_scenario(3, default_config, |w| {
        crash_master_with_b_ahead(w, |w| w.freeze_redis(B, 60 * SEC));
        let next = w.data(C);
        w.expect(3 * SEC, "C leads", |w| w.is_master(C));
        w.crash_redis(B);
        w.start_redis(B);
        // What is gone is not waited for.
        w.assert_converges_to(5 * SEC, next);
        assert!(w.is_master(C));
    });
}

/// The old master hangs, is replaced and wakes: its copy is detached, then compared.
#[test]
fn x50_the_master_itself_hangs_with_writes_that_nobody_else_has() {
    run_scenario(2, default_config, |w| {
        w.start_hive();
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

#[test]
fn x38_an_old_copy_returns_while_the_newest_one_loads() {
    run_scenario(3, slow_loads, |w| {
        let loading = b_loads_while_c_is_frozen(w);
        w.run_up_to(500 * MS);
        w.crash_node(A);
        w.thaw_sidecar(C);
        w.thaw_redis(C);
        // C may have the rest of the stream in its socket: then its copy is as good.
        w.assert_converges_to(10 * SEC, loading);
    });
}

/// As X38, and the hive beside the loading copy restarts: before the master dies, or after.
#[test]
fn x38_the_sidecar_of_the_loading_copy_restarts() {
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

/// B restarts and reads an old file from its disk while the master dies.
#[test]
fn x93_no_election_waits_for_a_file_from_the_own_disk() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.write_some(A, 30);
        w.expect(SEC, "C has all", |w| w.is_caught_up(C, A));
        let expected = w.data(C);
        w.restart_from_disk(B, 15 * SEC);
        w.run_up_to(SEC);
        w.crash_node(A);
        w.expect(2 * SEC, "C leads", |w| w.leads(C));
        w.assert_converges_to(25 * SEC, expected);
    });
}

/// The master itself restarts that way.
#[test]
fn x93_nor_for_that_of_the_old_master() {
    run_scenario(3, quorum_of_two, |w| {
        w.start_hive_at_once();
        w.write_some(A, 30);
        w.expect(SEC, "both have all", World::copies_equal);
        let expected = w.data(B);
        w.restart_from_disk(A, 15 * SEC);
        w.expect(3 * SEC, "another node leads", |w| [B, C].into_iter().any(|host| w.leads(host)));
        w.assert_converges_to(25 * SEC, expected);
    });
}

/// A reading of the master reaches the leader after the report of a replica that was read later.
#[test]
fn x116_a_detached_replica_is_not_ahead_of_its_master() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.run_up_to(SEC);
        let stale_input = Input::LocalRedis(w.probe(A, w.redis_addr(A)));
        w.schedule_input(80 * MS, A, w.running_sidecar(A).generation, stale_input);
        w.write_some(A, 3);
        w.expect(10 * MS, "B has all", |w| w.is_caught_up(B, A));
        w.partition(A, B, Ports::Redis);
        w.send_external_order(B, RedisOrder::Detach);
        w.assert_always(SEC, "A leads", |w| w.leads(A));
        w.heal_network();
        w.assert_converges_to(5 * SEC, w.data(A));
    });
}
