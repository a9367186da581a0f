//! Runs stateright over the model, and prints what it finds.

use std::fmt::Write;
use std::time::Instant;

use stateright::{Checker, Model, Property};

use crate::rules::{Loss, Step};
use crate::state::{Hive, Member, Memory, State, contains};

/// The search visits a state under only one order of its members. So a goal that names a member
/// may be missed, and cannot be used to show that something never happens.
pub type Goal<const D: usize> = fn(&Hive<D>, &State<D>) -> bool;
/// A step of the member with this index.
type Action = (usize, Step);

struct Search<const D: usize> {
    hive: Hive<D>,
    from: Vec<State<D>>,
    goal: Goal<D>,
}

impl<const D: usize> Model for Search<D> {
    type State = State<D>;
    type Action = Action;

    fn init_states(&self) -> Vec<State<D>> {
        self.from.clone()
    }

    fn actions(&self, state: &State<D>, actions: &mut Vec<Action>) {
        // A member that equals an earlier one leads to the same states under other names.
        for n in (0..D).filter(|&n| !state.members[..n].contains(&state.members[n])) {
            self.hive.steps(state, n, &mut |step, is_allowed| {
                if is_allowed {
                    actions.push((n, step));
                }
            });
        }
    }

    fn next_state(&self, state: &State<D>, (n, step): Action) -> Option<State<D>> {
        let mut next = *state;
        self.hive.take(&mut next, n, step);
        (!next.shared.is_out_of_bounds).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::sometimes("goal", |search: &Self, state| (search.goal)(&search.hive, state))]
    }
}

/// The last state of a run, and its steps as text.
pub struct Run<const D: usize> {
    pub end: State<D>,
    pub text: String,
}

/// Finds a shortest run to the goal. `None` means that the goal holds in no reachable state.
pub fn find<const D: usize>(hive: Hive<D>, from: Vec<State<D>>, goal: Goal<D>) -> Option<Run<D>> {
    let started = Instant::now();
    let checker = Search { hive, from, goal }.checker().spawn_bfs().join();
    let (states, time) = (checker.unique_state_count(), started.elapsed());
    println!("{D} members, {hive:?}: {states} states in {time:.1?}");
    let path = checker.discovery("goal")?.into_vec();
    Some(Run { end: path.last()?.0, text: describe_run(&hive, &path) })
}

/// Takes steps that the rules allow. A search from there finds what is too deep to find unaided.
pub fn play<const D: usize>(hive: Hive<D>, mut state: State<D>, steps: &[Action]) -> State<D> {
    for &(n, step) in steps {
        let mut is_offered = false;
        hive.steps(&state, n, &mut |offered, is_allowed| {
            is_offered |= is_allowed && offered == step
        });
        assert!(is_offered, "the rules do not allow {} {step:?}", name(n));
        println!("    {} {step:?}", name(n));
        hive.take(&mut state, n, step);
    }
    state
}

/// Each step, and below it the members that it has changed.
fn describe_run<const D: usize>(hive: &Hive<D>, path: &[(State<D>, Option<Action>)]) -> String {
    let mut text = String::new();
    let mut line = |line: String| writeln!(text, "{line}").expect("a string takes any text");
    for (number, (state, action)) in path.iter().enumerate() {
        let before = number.checked_sub(1).map(|number| &path[number].0);
        for (n, member) in state.members.iter().enumerate() {
            if before.is_none_or(|before| describe(&before.members[n]) != describe(member)) {
                line(format!("      {}: {}", name(n), describe(member)));
            }
        }
        if let (Some(w), None) = (state.acknowledged(), before.and_then(State::acknowledged)) {
            line(format!(
                "      the client has the reply to w, which is write {}",
                w.log.ilog2() + 1
            ));
        }
        match (action, hive.loss(state)) {
            (Some((n, step)), _) => line(format!("{:2}. {} {step:?}", number + 1, name(*n))),
            (None, Some(Loss::MasterLacksW { epoch })) => {
                line(format!("The master of epoch {epoch} lacks w."));
            }
            (None, Some(Loss::CouldWin { candidate, voters })) => {
                let voters: Vec<_> =
                    (0..D).filter(|&n| contains(voters, n as u8)).map(name).collect();
                line(format!(
                    "{} could elect {}, which lacks w.",
                    voters.join(", "),
                    name(candidate)
                ));
            }
            (None, None) if state.shared.began_twice => line("An epoch has begun twice.".into()),
            (None, None) => {}
        }
    }
    text
}

fn describe(member: &Member) -> String {
    let Memory { log, promise, term, counts, .. } = member.memory;
    let log = member.unseen.unwrap_or(log);
    let unseen = if member.unseen.is_some() { " (not yet seen)" } else { "" };
    let log: Vec<_> = (1..=8).filter(|write| contains(log, write - 1)).collect();
    let counts = if counts { "counts" } else { "does not count" };
    let list = match (member.is_extra, member.lists_all) {
        (true, _) => ", is only in the longer list",
        (false, true) => "",
        (false, false) => ", has the shorter list",
    };
    format!(
        "promise {promise}, term {term}, writes {log:?}{unseen}, {counts}, K = {}{list}",
        member.k
    )
}

fn name(n: usize) -> &'static str {
    ["A", "B", "C", "D", "E"][n]
}
