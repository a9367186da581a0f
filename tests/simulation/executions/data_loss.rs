//! The nodes report how the data began, and what it has lost (ELECTION 2.16).

use hive_election::{DataOrigin, DataSetHistory, LOSS_REPORT_PERIOD};
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, World};

use crate::executions::volumes::{durable_volumes, start, volumes};
use crate::executions::{leader_first, one_sync_replica};

/// The history on which all nodes agree once the hive is sound.
fn history(w: &mut World) -> DataSetHistory {
    w.expect(40 * SEC, "the hive is sound", |w| w.agreed_leader().is_some() && w.copies_equal());
    w.run_for(SEC);
    let all = [A, B, C]
        .map(|host| w.running_sidecar(host).election.status().history.expect("it has a master"));
    assert_eq!(
        all.map(|it| (it.origin, it.since, it.loss)),
        [(all[0].origin, all[0].since, all[0].loss); 3]
    );
    all[0]
}

fn restart_servers(w: &mut World, hosts: &[usize]) {
    hosts.iter().for_each(|host| w.crash_redis(*host));
    w.run_up_to(500 * MS);
    hosts.iter().for_each(|host| w.start_redis(*host));
    w.run_for(SEC);
}

fn replace_each_node(w: &mut World) {
    for host in A..=C {
        w.crash_node(host);
        w.run_for(2 * SEC);
        w.start_node(host);
        history(w);
    }
}

#[test]
fn a_lost_data_set_is_reported_by_later_nodes_too_until_a_restore() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 10);
        let first = history(w);
        assert_eq!((first.origin, first.loss), (DataOrigin::Empty, None));
        // The second time there is nothing left to lose.
        for _ in 0..2 {
            restart_servers(w, &[A, B, C]);
            assert_eq!(history(w).loss.map(|it| it.keys), Some(first.keys));
        }
        replace_each_node(w);
        let second = history(w);
        assert!(second.loss.is_some() && second.since > first.since, "{second:?}");

        let [_, replica, _] = leader_first(w, [A, B, C]);
        let (restore, _) = w.restore(replica, 10);
        w.expect_result(&restore).expect("the file is restored");
        history(w);
        replace_each_node(w);
        let third = history(w);
        assert_eq!((third.origin, third.loss), (DataOrigin::Backup, None));
        assert!(third.since > second.since);
    });
}

/// The new data set then gets an id without a time.
#[test]
fn a_loss_is_reported_although_the_first_promotion_is_interrupted() {
    run_on_hive(3, default_config, |w| {
        for kills_sidecar in [false, true] {
            for delay in [0, MS, 3 * MS, 30 * MS] {
                w.write_some(A, 10);
                let before = history(w);
                w.start_writers();
                (A..=C).for_each(|host| w.crash_redis(host));
                (A..=C).for_each(|host| w.start_redis(host));
                let promoted = |w: &World| (A..=C).find(|host| w.is_master(*host));
                w.expect(30 * SEC, "an empty Redis is promoted", |w| promoted(w).is_some());
                let host = promoted(w).expect("there is a master");
                w.run_for(delay);
                if kills_sidecar {
                    w.crash_sidecar(host);
                    w.run_up_to(3 * SEC);
                    w.start_sidecar(host);
                } else {
                    w.freeze_sidecar(host, 3 * SEC);
                }
                w.run_for(10 * SEC);
                w.stop_writers();
                let after = history(w);
                assert!(after.origin == DataOrigin::Empty && after.loss > before.loss, "{after:?}");
            }
        }
    });
}

#[test]
fn a_loss_is_reported_for_a_day() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 10);
        history(w);
        restart_servers(w, &[A, B, C]);
        history(w);
        for (step, is_reported) in
            [(LOSS_REPORT_PERIOD.as_millis() as i64 - 60_000, true), (60_000, false)]
        {
            (A..=C).for_each(|host| w.hosts[host].clock_skew_ms += step);
            assert_eq!(history(w).loss.is_some(), is_reported);
        }
    });
}

#[test]
fn a_data_set_that_returns_from_a_partition_was_not_lost() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 10);
        let before = history(w);
        [A, B].into_iter().for_each(|host| w.partition(host, C, Ports::Both));
        restart_servers(w, &[C]);
        w.expect(30 * SEC, "C starts empty", |w| w.routes_to(C, C));
        w.write_some(C, 1);
        w.run_for(SEC);
        w.heal_network();
        let after = history(w);
        assert_eq!((after.since, after.loss), (before.since, None));
    });
}

#[test]
fn two_lost_copies_are_a_loss_only_if_the_third_was_behind() {
    for configure in [one_sync_replica, durable_volumes] {
        run_scenario(3, configure, |w| {
            w.start_sync_hive();
            for is_behind in [false, true] {
                let [master, second, third] = leader_first(w, [A, B, C]);
                if is_behind {
                    w.stall_stream(third);
                }
                w.write_some(master, 10);
                w.run_for(SEC);
                [master, second].into_iter().for_each(|host| w.crash_node(host));
                for host in [master, second] {
                    w.lose_volume(host);
                    w.start_node(host);
                }
                w.run_for(5 * SEC);
                assert_eq!(history(w).loss.is_some_and(|it| it.bytes > 0), is_behind);
                assert_eq!(w.history.lost(w.data(third)) > 0, is_behind);
            }
        });
    }
}

#[test]
fn servers_that_return_with_their_volumes_have_lost_nothing() {
    for configure in [volumes, durable_volumes] {
        run_scenario(3, configure, |w| {
            start(w);
            let before = history(w);
            w.start_writers();
            w.run_up_to(2 * SEC);
            restart_servers(w, &[A, B, C]);
            w.stop_writers();
            let after = history(w);
            assert_eq!((after.since, after.loss), (before.since, None));
        });
    }
}
