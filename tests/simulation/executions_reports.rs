//! Executions about what nodes report of a change of the master. The alert for flapping counts failovers.

use hive_election::Ask;
use hive_election::frame::Verdict;

use crate::executions_planned::busy;
use crate::scenario::{A, B, C, D, execution, plain};
use crate::world::{MS, Micros, SEC, World};

/// The reports since the last call, sorted by host.
fn moves(w: &mut World) -> Vec<(usize, bool)> {
    let mut moves = std::mem::take(&mut w.checks.moves);
    moves.sort_unstable();
    moves
}

/// Switchovers one after the other. In each, the messages on one way are late by up to `late`, from a random moment on.
fn switchovers_with_late_frames(w: &mut World, late: Micros) {
    w.settled();
    w.start_writers();
    let ways = (A..=D).flat_map(|from| (A..=D).map(move |to| (from, to)));
    for (from, to) in ways.filter(|(from, to)| from != to) {
        w.run_for(2 * SEC);
        let (before, asked) = (w.agreed(), w.rng.below(4));
        let token = w.ask(asked, Ask::Switchover { to: None });
        w.moment(15 * MS);
        let span = w.rng.between(0, late);
        w.late_frames(from, to, span);
        w.expect(3 * SEC, "the answer", |w| w.verdict(token).is_some());
        assert_eq!(w.verdict(token), Some(Verdict::Done));
        w.expect(SEC, "another one leads", |w| w.agreed().is_some() && w.agreed() != before);
        assert_eq!(moves(w), [A, B, C, D].map(|host| (host, true)), "late: {from} to {to}");
    }
}

#[test]
fn every_node_reports_a_switchover_as_planned() {
    execution(4, busy, |w| switchovers_with_late_frames(w, 0));
}

#[test]
fn every_node_reports_it_as_planned_when_frames_are_late() {
    execution(4, busy, |w| switchovers_with_late_frames(w, 30 * MS));
    execution(4, busy, |w| switchovers_with_late_frames(w, 300 * MS));
}

#[test]
fn no_node_reports_a_failover_as_planned() {
    execution(3, plain, |w| {
        w.settled();
        w.crash_both(A);
        w.expect(3 * SEC, "another one leads", |w| w.agreed().is_some_and(|host| host != A));
        assert_eq!(moves(w), [(B, false), (C, false)]);
    });
}
