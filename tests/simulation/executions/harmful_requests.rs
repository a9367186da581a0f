//! A request kills or blocks each master that runs it, and its client repeats it (ELECTION 4.12).

use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, Micros, SEC, World};
use hive_status::problem::Code;

use crate::executions::one_sync_replica;

/// The working master to which any sidecar forwards its clients.
fn served_master(w: &World) -> Option<usize> {
    let works = |host: usize| w.is_master(host) && !w.hosts[host].redis.frozen;
    (A..=C).find(|master| works(*master) && (A..=C).any(|host| w.routes_to(host, *master)))
}

/// Afterwards A leads.
fn start(w: &mut World) {
    if w.config.sync_replicas > 0 { w.start_hive_at_once() } else { w.start_hive() }
}

fn wait_for_served_master(w: &mut World, timeout: Micros) -> usize {
    w.expect(timeout, "clients reach a master", |w| served_master(w).is_some());
    served_master(w).expect("the test waited for it")
}

/// Kills two masters as soon as clients reach them, and returns their hosts.
fn kill_two_masters(w: &mut World) -> [usize; 2] {
    w.write_some(A, 30);
    w.expect(SEC, "all copies are equal", World::copies_equal);
    [(); 2].map(|()| {
        let master = wait_for_served_master(w, 2 * SEC);
        w.crash_redis(master);
        master
    })
}

fn assert_all_report(w: &mut World, code: Code) {
    for host in A..=C {
        let problems = w.read_status(host);
        assert_eq!(problems[0].problem.code, code, "{problems:?}");
    }
}

pub fn a_request_kills_six_masters(w: &mut World) {
    start(w);
    let [first, second] = kill_two_masters(w);
    let expected = w.data(A + B + C - first - second);
    for _ in 0..4 {
        w.run_until(10 * SEC, |w| served_master(w).is_some());
        if served_master(w).is_none() {
            for host in A..=C {
                if !w.hosts[host].redis.alive {
                    w.start_redis(host);
                }
            }
        }
        let master = wait_for_served_master(w, 15 * SEC);
        w.crash_redis(master);
    }
    for host in A..=C {
        if !w.hosts[host].redis.alive {
            w.start_redis(host);
        }
    }
    w.assert_converges_to(15 * SEC, expected);
}

#[test]
fn a_request_that_kills_each_master_leaves_the_data() {
    run_scenario(3, one_sync_replica, a_request_kills_six_masters);
    run_scenario(3, default_config, a_request_kills_six_masters);
}

#[test]
fn the_available_mode_serves_from_its_last_copy_after_30_seconds() {
    run_on_hive(3, default_config, |w| {
        kill_two_masters(w);
        w.assert_always(29 * SEC, "clients are held", |w| served_master(w).is_none());
        assert_all_report(w, Code::MastersDie);
        wait_for_served_master(w, 2 * SEC);
    });
}

#[test]
fn a_hung_former_master_is_no_second_copy() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        w.crash_redis(A);
        let second = wait_for_served_master(w, SEC);
        w.freeze_redis(second, 60 * SEC);
        w.assert_always(35 * SEC, "clients are held", |w| served_master(w).is_none());
        wait_for_served_master(w, 5 * SEC);
    });
}

#[test]
fn the_last_node_waits_for_no_other_copy() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        for _ in 0..2 {
            let master = wait_for_served_master(w, 2 * SEC);
            w.run_for(SEC);
            w.crash_node(master);
        }
        wait_for_served_master(w, 2 * SEC);
    });
}

#[test]
fn a_death_is_forgotten_after_ten_minutes() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        w.crash_redis(A);
        w.run_for(602 * SEC);
        let master = wait_for_served_master(w, MS);
        w.crash_redis(master);
        wait_for_served_master(w, SEC);
    });
}

/// Blocks the first master until it has been replaced, and returns its successor.
fn replace_hung_master(w: &mut World) -> usize {
    w.freeze_redis(A, 12 * SEC);
    wait_for_served_master(w, 10 * SEC)
}

pub fn a_slow_request_is_repeated(w: &mut World) {
    w.start_hive();
    // The first master keeps a write that no replica has.
    [B, C].into_iter().for_each(|host| w.stall_stream(host));
    w.write_some(A, 1);
    let successor = replace_hung_master(w);
    for _ in 0..6 {
        w.freeze_redis(successor, 12 * SEC);
        w.run_for(11 * SEC);
        assert!(w.leads(successor));
        assert_all_report(w, Code::MastersHang);
        w.run_for(2 * SEC);
    }
    w.assert_converges_to(5 * SEC, w.data(successor));
}

#[test]
fn a_slow_request_causes_one_failover() {
    run_scenario(3, default_config, a_slow_request_is_repeated);
}

#[test]
fn a_successor_that_hangs_for_good_is_replaced_a_minute_later() {
    run_on_hive(3, default_config, |w| {
        let successor = replace_hung_master(w);
        w.freeze_redis(successor, 100 * SEC);
        w.assert_always(66 * SEC, "the hive waits", |w| served_master(w).is_none());
        wait_for_served_master(w, 4 * SEC);
    });
}

#[test]
fn a_hung_successor_is_replaced_as_usual_after_a_calm_minute_or_without_its_sidecar() {
    run_on_hive(3, default_config, |w| {
        let mut master = replace_hung_master(w);
        w.run_for(61 * SEC);
        for end_sidecar in [|_: &mut World, _| {}, World::stop_sidecar, World::crash_sidecar] {
            w.freeze_redis(master, 12 * SEC);
            end_sidecar(w, master);
            master = wait_for_served_master(w, 10 * SEC);
            w.run_for(15 * SEC);
        }
    });
}

#[test]
fn a_stopping_master_with_an_endless_script_is_replaced_without_a_loss() {
    for configure in [default_config, one_sync_replica] {
        run_scenario(3, configure, |w| {
            start(w);
            w.start_writers();
            w.run_for(SEC);
            w.run_slow_script(A, 600 * SEC);
            w.run_up_to(70 * SEC);
            w.stop_sidecar(A);
            w.expect(9 * SEC, "a replica takes over", |w| served_master(w) > Some(A));
            let master = wait_for_served_master(w, MS);
            assert_eq!(w.history.lost(w.data(master)), 0);
        });
    }
}

/// In the durable mode, the missing replica may be the one that has confirmed the last write.
#[test]
fn a_busy_master_keeps_running_while_it_may_have_the_only_copy_of_a_write() {
    for configure in [default_config, one_sync_replica] {
        run_scenario(3, configure, |w| {
            start(w);
            w.partition(A, C, Ports::Redis);
            w.write_some(A, 1);
            if w.config.sync_replicas == 0 {
                w.run_for(SEC);
            }
            w.run_slow_script(A, 600 * SEC);
            w.crash_redis(B);
            w.stop_sidecar(A);
            w.assert_always(30 * SEC, "the master runs", |w| w.is_master(A));
        });
    }
}

/// A rollout raises the memory, and a person deletes the pod whose Redis is down.
#[test]
fn of_two_stopping_members_the_one_without_a_redis_leaves_first() {
    run_scenario(3, one_sync_replica, |w| {
        start(w);
        w.crash_redis(B);
        w.run_for(SEC);
        w.stop_sidecar(C);
        w.run_up_to(SEC);
        w.stop_sidecar(B);
        w.expect(20 * SEC, "B has exited", |w| w.hosts[B].sidecar.is_none());
        w.write_some(A, 5);
    });
}

#[test]
fn replicas_wait_detached_for_the_end_of_a_long_script() {
    run_scenario(3, one_sync_replica, |w| {
        start(w);
        w.write_some(A, 5);
        w.run_slow_script(A, 75 * SEC);
        w.assert_always(45 * SEC, "the links stay", |w| !w.is_detached(B));
        w.expect(10 * SEC, "both are detached", |w| w.is_detached(B) && w.is_detached(C));
        w.assert_always(20 * SEC, "they stay so", |w| w.is_detached(B) && w.is_detached(C));
        assert!(w.await_write(A, 8 * SEC) && w.leads(A));
    });
}
