//! Another hive takes over the data. No Redis of this hive may be a master until somebody takes the
//! data back, or clients would write to both hives (ELECTION 2.14).

use hive_election::{AdminRequest, RedisAddr, RedisOrder};
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, default_config, run_scenario};
use hive_simulation::world::{SEC, World};

fn is_taken_over(w: &World, host: usize) -> bool {
    w.running_sidecar(host).election.status().taken_over
}

fn start_with_data(w: &mut World) {
    w.start_hive_at_once();
    w.write_some(A, 30);
    w.run_for(SEC);
}

pub fn take_over(w: &mut World, master: usize) {
    w.send_external_order(master, RedisOrder::Follow(RedisAddr::TAKEN_OVER));
    w.expect(SEC, "the takeover is noticed", |w| is_taken_over(w, master));
    w.run_for(SEC);
}

fn restart_sidecars(w: &mut World, hosts: &[usize]) {
    hosts.iter().for_each(|host| w.crash_sidecar(*host));
    hosts.iter().for_each(|host| w.start_sidecar(*host));
}

fn assert_no_master(w: &mut World, hosts: &[usize]) {
    let no_master = |w: &World| hosts.iter().all(|host| !w.is_master(*host));
    w.expect(3 * SEC, "all know of the takeover", |w| {
        no_master(w) && hosts.iter().all(|host| is_taken_over(w, *host))
    });
    w.assert_always(5 * SEC, "no Redis is a master", no_master);
}

fn assert_serves(w: &mut World) {
    w.expect(20 * SEC, "all follow, without a pause", |w| w.copies_equal() && !w.any_paused());
    w.assert_always(3 * SEC, "the pause does not return", |w| !w.any_paused());
}

/// C is cut off at the cutover and leads alone. Somebody pauses and resumes it there, so its pause
/// has the highest counter. The others forget all that their Redis servers do not keep.
#[test]
fn a_follower_that_was_cut_off_learns_of_the_takeover() {
    run_scenario(3, default_config, |w| {
        start_with_data(w);
        w.isolate(C, Ports::Both);
        w.expect(5 * SEC, "C leads alone", |w| w.leads(C));
        take_over(w, A);
        let requests = [AdminRequest::Pause { duration: None }, AdminRequest::Resume];
        for request in requests.into_iter().cycle().take(4) {
            w.admin_request(C, request);
            w.run_up_to(SEC);
        }
        if w.rng.chance(1, 2) {
            restart_sidecars(w, &[A, B]);
        }
        w.heal_network();
        assert_no_master(w, &[A, B, C]);
        w.admin_request(C, AdminRequest::ForceResume);
        assert_serves(w);
    });
}

/// Only the text in the Redis of B and C still shows the takeover.
#[test]
fn the_takeover_is_stored_with_the_copy() {
    run_scenario(3, default_config, |w| {
        start_with_data(w);
        take_over(w, A);
        w.crash_node(A);
        restart_sidecars(w, &[B, C]);
        w.start_node(A);
        assert_no_master(w, &[A, B, C]);
    });
}

/// A, whose Redis still signals the takeover, is away when the data is taken back.
#[test]
fn a_node_that_missed_the_take_back_does_not_stop_the_hive_again() {
    run_scenario(3, default_config, |w| {
        start_with_data(w);
        take_over(w, A);
        w.isolate(A, Ports::Both);
        w.admin_request(B, AdminRequest::ForceResume);
        w.expect(10 * SEC, "a node leads", |w| w.leads(B) || w.leads(C));
        w.run_for(2 * SEC);
        restart_sidecars(w, &[A, B, C]);
        w.run_up_to(5 * SEC);
        w.heal_network();
        assert_serves(w);
        let master = w.agreed_master().expect("the nodes agree");
        take_over(w, master);
        assert_no_master(w, &[A, B, C]);
    });
}

#[test]
fn promoting_the_old_master_undoes_the_takeover() {
    run_scenario(3, default_config, |w| {
        start_with_data(w);
        take_over(w, A);
        w.send_external_order(A, RedisOrder::Promote { was_empty: false });
        assert_serves(w);
        assert!(w.is_master(A));
    });
}

/// The first site becomes the standby site, and its new pods start while the old ones still stop.
#[test]
fn empty_nodes_of_a_standby_site_do_not_inherit_the_takeover() {
    run_scenario(3, default_config, |w| {
        start_with_data(w);
        take_over(w, A);
        (A..=C).for_each(|host| w.delete_pod(host));
        w.run_up_to(50 * SEC);
        w.config.standby_site = true;
        for _ in 0..2 {
            w.new_pod().expect("the world has room");
        }
        w.expect(70 * SEC, "the old pods are gone", |w| (A..=C).all(|old| w.hosts[old].deleted));
        assert_serves(w);
    });
}
