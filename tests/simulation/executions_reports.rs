//! Executions about what nodes report of a change of the master. The alert for flapping counts failovers.

use hive_election::AdminRequest;
use hive_election::frame::AdminResult;

use crate::executions_planned::frequent_writes;
use crate::scenario::{A, B, C, D, default_config, run_scenario};
use crate::world::{MS, Micros, SEC, World};

/// The reports since the last call, sorted by host.
fn take_master_changes(w: &mut World) -> Vec<(usize, bool)> {
    let mut changes = std::mem::take(&mut w.invariants.master_changes);
    changes.sort_unstable();
    changes
}

/// Switchovers one after the other. In each, the messages on one way are late by up to `late`, from a random moment on.
fn switchovers_with_late_frames(w: &mut World, max_delay: Micros) {
    w.start_hive();
    w.start_writers();
    let paths = (A..=D).flat_map(|from| (A..=D).map(move |to| (from, to)));
    for (from, to) in paths.filter(|(from, to)| from != to) {
        w.run_for(2 * SEC);
        let (before, target) = (w.agreed_leader(), w.rng.below(4));
        let token = w.admin_request(target, AdminRequest::Switchover { to: None });
        w.run_up_to(15 * MS);
        let duration = w.rng.between(0, max_delay);
        w.delay_frames(from, to, duration);
        w.expect(3 * SEC, "the answer", |w| w.admin_result(token).is_some());
        assert_eq!(w.admin_result(token), Some(AdminResult::Done));
        w.expect(SEC, "another one leads", |w| {
            w.agreed_leader().is_some() && w.agreed_leader() != before
        });
        assert_eq!(
            take_master_changes(w),
            [A, B, C, D].map(|host| (host, true)),
            "late: {from} to {to}"
        );
    }
}

#[test]
fn every_node_reports_a_switchover_as_planned() {
    run_scenario(4, frequent_writes, |w| switchovers_with_late_frames(w, 0));
}

#[test]
fn every_node_reports_it_as_planned_when_frames_are_late() {
    run_scenario(4, frequent_writes, |w| switchovers_with_late_frames(w, 30 * MS));
    run_scenario(4, frequent_writes, |w| switchovers_with_late_frames(w, 300 * MS));
}

#[test]
fn no_node_reports_a_failover_as_planned() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.crash_node(A);
        w.expect(3 * SEC, "another one leads", |w| w.agreed_leader().is_some_and(|host| host != A));
        assert_eq!(take_master_changes(w), [(B, false), (C, false)]);
    });
}
