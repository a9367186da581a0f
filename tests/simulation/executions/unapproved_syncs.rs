//! A Redis reconnects to the address of its master by itself, also while its sidecar is dead or frozen.
//! The replication fence keeps it from copying another stream there (ELECTION 2.15). Without the fence
//! it loses its copy, and what it has copied instead must not get the rank of other data (ELECTION 2.4).

use hive_simulation::hosts::{ForeignRedis, host_ip};
use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use super::volumes::{durable_volumes, start, switch_over};

fn without_fence(config: &mut SimConfig) {
    config.has_fence = false;
}

fn durable_volumes_without_fence(config: &mut SimConfig) {
    durable_volumes(config);
    without_fence(config);
}

/// Only the master and the frozen member have the last writes. The third member must not win with the
/// vote of the frozen one, whose Redis has meanwhile found the restarted master.
fn master_restarts_beside_a_frozen_sidecar(w: &mut World) {
    let [master, frozen, stale] = start(w);
    w.block_redis_port(stale, master, PathState::Refused);
    w.write_some(master, 20);
    w.freeze_sidecar(frozen, 100 * SEC);
    w.crash_redis(master);
    w.start_redis(master);
    w.expect(40 * SEC, "the master is elected again", |w| w.is_master(master) && w.leads(master));
    w.run_for(2 * SEC);
    w.crash_redis(master);
    w.block_redis_port(stale, master, PathState::Open);
    w.thaw_sidecar(frozen);
    w.assert_always(10 * SEC, "the stale copy is not promoted", |w| !w.is_master(stale));
    w.start_redis(master);
    w.assert_converges_without_loss(20 * SEC);
}

#[test]
fn a_sidecar_that_wakes_does_not_help_a_stale_copy_to_win() {
    run_scenario(3, durable_volumes, master_restarts_beside_a_frozen_sidecar);
    run_scenario(3, durable_volumes_without_fence, master_restarts_beside_a_frozen_sidecar);
}

/// The order to detach for the election times out while the sidecar is frozen too.
#[test]
fn a_redis_that_wakes_is_detached_at_once_although_that_order_has_timed_out() {
    run_on_hive(3, without_fence, |w| {
        w.freeze_redis(B, 100 * SEC);
        w.crash_node(A);
        w.expect(5 * SEC, "C leads", |w| w.leads(C));
        w.freeze_sidecar(B, 100 * SEC);
        w.run_for(10 * SEC);
        w.thaw_redis(B);
        w.thaw_sidecar(B);
        w.expect(20 * MS, "B is detached", |w| w.is_detached(B));
    });
}

/// The master's pod moves, and a larger Redis gets its address. Returns the replica whose sidecar is
/// frozen meanwhile, and the former master, which does not run.
fn give_address_to_stranger(w: &mut World) -> (usize, usize) {
    let [master, frozen, _] = start(w);
    w.freeze_sidecar(frozen, 100 * SEC);
    w.crash_node(master);
    w.run_for(3 * SEC);
    let ip = w.hosts[master].ip;
    w.move_to(master, host_ip(40, 0));
    let stranger = w.add_foreign_redis(ip, ForeignRedis::Accepts);
    w.hosts[stranger].redis.data = w.new_data(5_000);
    w.run_for(3 * SEC);
    (frozen, master)
}

fn sidecar_wakes_beside_a_stranger(w: &mut World) {
    let (frozen, master) = give_address_to_stranger(w);
    w.thaw_sidecar(frozen);
    w.run_for(5 * SEC);
    w.start_node(master);
    w.assert_converges_without_loss(20 * SEC);
}

#[test]
fn the_data_of_a_larger_stranger_does_not_win() {
    run_scenario(3, durable_volumes, sidecar_wakes_beside_a_stranger);
    run_scenario(3, durable_volumes_without_fence, sidecar_wakes_beside_a_stranger);
}

#[test]
fn the_data_of_a_stranger_does_not_get_onto_a_volume() {
    run_scenario(3, durable_volumes, |w| {
        let (frozen, master) = give_address_to_stranger(w);
        (A..=C).for_each(|host| w.crash_node(host));
        w.start_node(frozen);
        w.run_for(SEC);
        assert_eq!(w.history.lost(w.data(frozen)), 0, "its volume has other data");
        w.start_hosts(&[master, A + B + C - master - frozen]);
        w.assert_converges_without_loss(20 * SEC);
    });
}

/// C begins a full sync from A, and loses its sidecar. A has restored data when that sidecar returns,
/// while C still loads the earlier data, whose offset is higher.
fn old_data_loads_during_a_restore(w: &mut World) {
    w.start_hive();
    w.write_some(A, 300);
    w.hosts[C].slow_load = Some(8 * SEC);
    w.force_full_sync(C);
    w.expect(SEC, "C loads", |w| w.hosts[C].redis.is_loading());
    w.hosts[C].slow_load = None;
    w.crash_sidecar(C);
    w.run_for(1_500 * MS);
    switch_over(w, B);
    w.run_for(1_500 * MS);
    let (restore, data) = w.restore(A, 5);
    assert_eq!(w.expect_result(&restore), Ok(()));
    w.run_for(2 * SEC);
    w.config.transfer_time = (300 * MS, 400 * MS);
    w.start_sidecar(C);
    w.assert_converges_to(15 * SEC, data);
}

#[test]
fn a_load_of_old_data_does_not_get_the_term_of_a_restore() {
    run_scenario(3, default_config, old_data_loads_during_a_restore);
    run_scenario(3, without_fence, old_data_loads_during_a_restore);
}

/// B has the last writes and hangs. A returns empty and copies the stale C, and B's Redis wakes first.
#[test]
fn a_redis_that_wakes_does_not_copy_its_former_master() {
    run_on_hive(3, default_config, |w| {
        w.block_redis_port(C, A, PathState::Refused);
        w.write_some(A, 20);
        let data = w.data(A);
        w.run_for(10 * MS);
        w.freeze_sidecar(B, 100 * SEC);
        w.freeze_redis(B, 100 * SEC);
        w.crash_redis(A);
        w.start_redis(A);
        w.expect(10 * SEC, "A has copied C", |w| w.is_master(C) && w.is_caught_up(A, C));
        w.thaw_redis(B);
        w.assert_always(3 * SEC, "B keeps its copy", |w| w.data(B) == data);
    });
}

#[test]
fn a_replica_does_not_copy_a_master_that_has_started_empty() {
    run_on_hive(2, default_config, |w| {
        let data = w.data(B);
        w.crash_sidecar(B);
        w.partition(A, B, Ports::Both);
        w.crash_node(A);
        w.start_node(A);
        w.expect(20 * SEC, "A leads", |w| w.leads(A));
        w.heal_network();
        w.run_for(3 * SEC);
        w.start_sidecar(B);
        w.assert_converges_to(10 * SEC, data);
    });
}

/// `ACL LOAD` on the master removes its stream user, also while its sidecar is dead.
#[test]
fn replicas_continue_when_the_stream_user_is_removed() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        let syncs = w.invariants.full_syncs;
        w.delete_stream_user(A);
        w.run_for(2 * SEC);
        assert_eq!(w.agreed_leader(), Some(A));
        w.crash_sidecar(A);
        w.delete_stream_user(A);
        w.run_for(5 * SEC);
        w.start_sidecar(A);
        w.assert_converges_without_loss(5 * SEC);
        assert_eq!(w.invariants.full_syncs, syncs);
    });
}
