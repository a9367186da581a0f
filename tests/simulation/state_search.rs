//! The search over lasting states (`model/lasting_states.rs`), and the tools to examine a failing
//! case.

use std::collections::BTreeMap;

use hive_simulation::lasting_states::{Case, Mode, search};

use crate::seeded_runs::{env_number, first_seed};

type NamedSearch = (&'static str, fn(u64) -> Case);

/// The values of `HIVE_SIM_PLAN`.
const SEARCHES: [NamedSearch; 5] = [
    ("combinations", Case::combination),
    ("available", |seed| Case::random(Mode::Available, seed)),
    ("durable", |seed| Case::random(Mode::Durable, seed)),
    ("persistent", |seed| Case::random(Mode::Persistent, seed)),
    ("wrong-election", Case::with_wrong_election),
];

fn search_by_name(name: &str) -> fn(u64) -> Case {
    let found = SEARCHES.iter().find(|(known, _)| *known == name);
    let names = SEARCHES.map(|(name, _)| name);
    found.unwrap_or_else(|| panic!("set HIVE_SIM_PLAN to one of {names:?}")).1
}

fn replay_command(name: &str, seed: u64) -> String {
    format!(
        "HIVE_SIM_PLAN={name} HIVE_SIM_SEED={seed} cargo simulate show_state -- --ignored --nocapture"
    )
}

/// Runs `HIVE_SIM_STATES` seeds, and reports each kind of violation. The whole search has `all`.
fn assert_search_passes(name: &str, all: u64) {
    let is_whole = std::env::var("HIVE_SIM_STATES").is_ok_and(|states| states == "all");
    let seeds = if is_whole { all } else { env_number("HIVE_SIM_STATES").unwrap_or(40) };
    let first = first_seed();
    let outcomes = search(first, seeds, search_by_name(name));
    let mut steps: BTreeMap<&str, usize> = BTreeMap::new();
    let mut violations: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (seed, outcome) in &outcomes {
        outcome.steps.iter().for_each(|code| *steps.entry(code.entry().id).or_default() += 1);
        if let Some(text) = &outcome.violation {
            let kind = text.split([':', '\n']).next().and_then(|it| it.split(" at ").next());
            violations.entry(kind.unwrap_or(text)).or_default().push(*seed);
        }
    }
    let recoveries: usize = outcomes.iter().map(|(_, outcome)| outcome.recoveries).sum();
    println!(
        "{name}: {seeds} seeds from {first}, {recoveries} states needed no person, steps {steps:?}"
    );
    print!("{}", hive_simulation::fault_model::describe_uses());
    let report = violations.iter().map(|(kind, seeds)| {
        let (count, examples) = (seeds.len(), &seeds[..seeds.len().min(12)]);
        format!("{kind}: {count} seeds, first {examples:?}\n  {}\n", replay_command(name, seeds[0]))
    });
    assert!(violations.is_empty(), "{}", report.collect::<String>());
    assert!(seeds < 20 || (recoveries > 0 && !steps.is_empty()), "a promise was never tested");
}

#[test]
fn every_combination_of_redis_and_sidecar_recovers() {
    assert_search_passes("combinations", Case::COMBINATIONS);
}

#[test]
fn an_available_hive_recovers() {
    assert_search_passes("available", 5_000);
}

#[test]
fn a_durable_hive_recovers() {
    assert_search_passes("durable", 5_000);
}

#[test]
fn a_persistent_hive_recovers() {
    assert_search_passes("persistent", 5_000);
}

/// The guard for the files must not rely on the election.
#[test]
fn a_wrong_election_erases_no_volume() {
    assert_search_passes("wrong-election", 2_000);
}

/// In the first case, a new master overwrites a better copy between two looks of the oracle. In the
/// second, a data set that began with an RDB file loses to the one from which that file was saved. In the
/// third, the master has its term from the last report about a Redis that has ended, and in the fourth
/// from its metadata. In the fifth, only the metadata of a replica shows that its term is older.
#[test]
fn cases_that_the_checks_once_misjudged_pass() {
    for seed in [1_798_708_423, 1_283, 77_100_734, 78_301_742, 85_103_953] {
        assert_eq!(Case::random(Mode::Available, seed).run(false).violation, None, "seed {seed}");
    }
}

/// A master hangs before it has stored its new term. Its sidecar votes without that copy, and then restarts.
#[test]
fn a_vote_without_a_copy_promises_no_rank() {
    assert_eq!(Case::random(Mode::Persistent, 87_100_576).run(false).violation, None);
}

/// A node rescues its files and follows. The volume is then lost while the full sync is under way.
#[test]
fn a_rescue_may_be_lost_with_its_volume() {
    assert_eq!(Case::with_wrong_election(87_101_601).run(false).violation, None);
}

/// Two nodes without a leader remember different masters, but their leases have ended long ago.
#[test]
fn a_route_without_a_lease_makes_no_second_master() {
    assert_eq!(Case::random(Mode::Durable, 85_104_284).run(false).violation, None);
}

/// The last volume is loaded between `status` and the command that it names.
#[test]
fn a_hive_may_start_before_a_person_runs_start_without() {
    assert_eq!(Case::combination(78_101_961).run(false).violation, None);
}

/// A person discards a running copy whose volume is gone, so that it cannot be rescued.
#[test]
fn a_named_copy_is_overwritten_even_without_a_volume() {
    assert_eq!(Case::with_wrong_election(81_100_292).run(false).violation, None);
}

/// After the loss of two AOFs, only a routine rescue has some writes. Three later ones displace it.
#[test]
fn a_routine_rescue_is_no_lasting_copy() {
    assert_eq!(Case::random(Mode::Persistent, 81_103_632).run(false).violation, None);
}

#[test]
#[ignore = "a tool: the message of a failed search has the command"]
fn show_state() {
    let name = std::env::var("HIVE_SIM_PLAN").unwrap_or_default();
    let case = search_by_name(&name)(env_number("HIVE_SIM_SEED").unwrap_or(0));
    let outcome = case.run(true);
    println!("{}\n{case:?}", outcome.log);
    assert_eq!(outcome.violation, None);
}
