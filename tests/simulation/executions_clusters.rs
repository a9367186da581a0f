//! Executions of ELECTION 9 that machines, their schedulers and people produce every day.

use crate::executions_planned::frequent_writes;
use crate::scenario::{A, B, C, default_config, run_scenario};
use crate::world::{MS, SEC, SimConfig, World};

/// Clients leave as slowly as in a real pod, and first syncs take seconds.
fn realistic_pods(config: &mut SimConfig) {
    config.drain_time = (5 * SEC, 15 * SEC);
    config.transfer_time = (20 * MS, 4 * SEC);
    config.load_time = (20 * MS, 2 * SEC);
}

/// `kubectl delete pod --all`, or a new template with the strategy `Recreate`.
#[test]
fn x106_all_pods_are_deleted_at_once() {
    run_scenario(3, realistic_pods, |w| {
        w.start_hive();
        w.start_writers();
        w.run_up_to(2 * SEC);
        for old in [B, A, C] {
            w.delete_pod(old);
            w.run_up_to(300 * MS);
        }
        w.run_up_to(10 * SEC);
        for _ in 0..3 {
            w.new_pod().expect("there is room");
            w.run_up_to(2 * SEC);
        }
        w.expect(60 * SEC, "the old ones end", |w| (A..=C).all(|old| w.hosts[old].deleted));
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// Two of three machines are reclaimed. Their pods have a few seconds to stop.
#[test]
fn x107_two_machines_are_reclaimed() {
    run_scenario(3, realistic_pods, |w| {
        w.start_hive();
        w.start_writers();
        w.run_up_to(2 * SEC);
        for old in [A, B] {
            w.delete_pod(old);
            w.run_up_to(300 * MS);
        }
        w.run_for(2 * SEC);
        for old in [A, B] {
            w.hosts[old].has_writer = false;
            w.power_off(old);
            w.hosts[old].deleted = true;
        }
        w.update_dns();
        w.assert_converges_without_loss(10 * SEC);
        assert!(w.is_master(C));
    });
}

/// Two machines restart, and their pods get the addresses of each other.
#[test]
fn x108_two_pods_exchange_their_addresses() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.write_some(A, 30);
        w.expect(SEC, "B has all", |w| w.is_caught_up(B, A));
        let expected = w.data(B);
        let (one, other) = if w.rng.chance(1, 2) { (A, C) } else { (C, A) };
        w.power_off(one);
        w.run_up_to(2 * SEC);
        w.power_off(other);
        w.run_up_to(3 * SEC);
        let ip = w.hosts[one].host_ip;
        w.hosts[one].host_ip = w.hosts[other].host_ip;
        w.hosts[other].host_ip = ip;
        w.update_dns();
        for host in [one, other] {
            w.power_on(host);
            w.start_node(host);
            w.run_up_to(2 * SEC);
        }
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// A machine with the master is cut off, and its pod is replaced. When it is back, that pod is told to stop at once. It has
/// accepted more bytes than the others.
#[test]
fn x109_a_replaced_master_returns_and_is_deleted() {
    run_scenario(3, realistic_pods, |w| {
        w.start_hive();
        w.isolate(A, true, true);
        w.expect(5 * SEC, "another node leads", |w| w.is_master(B) || w.is_master(C));
        w.hosts[A].listed = false;
        let new = w.new_pod().expect("there is room");
        w.partition(A, new, true, true);
        w.write_some(A, 60);
        let next = if w.is_master(B) { B } else { C };
        w.write_some(next, 20);
        w.expect(15 * SEC, "the new pod has a copy", |w| w.is_caught_up(new, next));
        let expected = w.data(next);
        w.heal_network();
        w.run_up_to(500 * MS);
        w.delete_pod(A);
        w.expect(60 * SEC, "it ends", |w| w.hosts[A].deleted);
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// One command needs too much memory: it kills the master, and a replica a moment later. Both restart at once, and empty.
#[test]
fn x110_a_command_kills_two_servers() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.write_some(A, 30);
        w.expect(SEC, "all have all", World::copies_equal);
        let expected = w.data(C);
        for host in [A, B] {
            w.crash_redis(host);
            w.run_up_to(100 * MS);
            w.start_redis(host);
        }
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// As X110, and the next master gets the command again when its clients repeat it.
#[test]
fn x110_and_clients_repeat_it() {
    run_scenario(4, default_config, |w| {
        w.start_hive();
        w.write_some(A, 30);
        w.expect(SEC, "all have all", World::copies_equal);
        let expected = w.data(C);
        for _ in 0..2 {
            w.expect(5 * SEC, "a master", |w| w.agreed_leader().is_some());
            let master = w.agreed_master().expect("they agree");
            w.crash_redis(master);
            w.run_up_to(100 * MS);
            w.start_redis(master);
        }
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// All nodes are at sites of their own, with round trips of 80 ms between them.
fn add_site_latency(w: &mut World) {
    w.net.extra_latency = 40 * MS;
    w.start_writers();
    w.run_for(3 * SEC);
    w.run_up_to(SEC);
}

#[test]
fn x111_the_master_dies_between_distant_sites() {
    run_scenario(3, frequent_writes, |w| {
        w.start_hive();
        add_site_latency(w);
        match w.rng.chance(1, 2) {
            true => w.crash_node(A),
            false => w.power_off(A),
        }
        w.expect(2 * SEC, "another node leads", |w| w.agreed_leader().is_some_and(|at| at != A));
        let before = w.highest_epoch();
        w.run_for(20 * SEC);
        assert_eq!(w.highest_epoch(), before, "and stays");
    });
}

#[test]
fn x111_a_quorum_over_distant_sites_holds_nobody() {
    let configure = |config: &mut SimConfig| config.quorum = 2;
    run_scenario(3, configure, |w| {
        w.start_hive_at_once();
        add_site_latency(w);
        let (held, epoch) = (w.clients.held, w.highest_epoch());
        w.run_for(20 * SEC);
        assert_eq!((w.clients.held, w.highest_epoch()), (held, epoch));
        w.assert_converges_without_loss(2 * SEC);
    });
}
