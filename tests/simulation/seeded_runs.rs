//! Thousands of runs with random faults for each plan, and the tools to examine a failing seed.

use std::collections::{BTreeMap, BTreeSet};

use hive_simulation::seeded_run::{FaultPlan, run_catching_panics, sweep};
use hive_simulation::status::StatusCounts;

pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn replay_command(plan: &str, seed: u64) -> String {
    format!("HIVE_SIM_PLAN={plan} HIVE_SIM_SEED={seed} cargo simulate replay -- --nocapture")
}

/// `tests/run` keeps the default, and `tests/run search` chooses a new seed each time.
pub fn first_seed() -> u64 {
    env_number("HIVE_SIM_FIRST_SEED").unwrap_or(0)
}

/// Runs a plan with `percent` of the seeds that `HIVE_SIM_SEEDS` asks for.
fn assert_seeds_pass(name: &str, percent: u64) {
    let plan = plan_by_name(name);
    let seeds = (env_number("HIVE_SIM_SEEDS").unwrap_or(10_000) * percent).div_ceil(100);
    let first = first_seed();
    let stats = sweep(&plan, first, seeds, true);
    println!(
        "{name}: {} seeds from {first}, {} events, {} writes acknowledged, {} of them lost with \
         their last copy or in a split brain, {} restores and imports, slowest agreement {} ms",
        stats.runs,
        stats.events,
        stats.acknowledged,
        stats.lost,
        stats.operations,
        stats.slowest_convergence_ms
    );
    println!("{name}: {:?}", stats.status_checks);
    if let Some((seed, violation)) = stats.failures.first() {
        let log = run_catching_panics(&plan, *seed, true).log;
        let replay = replay_command(name, *seed);
        panic!(
            "{log}\nseed {seed}: {violation}\nreplay: {replay}\nWith the fix, add it to ONCE_FAILED."
        );
    }
    assert!(!plan.operations || seeds < 100 || stats.operations > 0, "no operation has succeeded");
    let StatusCounts { writes, stops, master_stops } = stats.status_checks;
    let all_applied = [writes, stops, master_stops].iter().all(|count| count.with_fault > 0);
    assert!(seeds < 100 || all_applied, "a check of the status never applied beside a fault");
}

type NamedPlan = (&'static str, fn() -> FaultPlan);

/// Defines a test for each plan, with its name for `HIVE_SIM_PLAN` and its share of the seeds.
macro_rules! plans {
    ($($(#[$doc:meta])* $test:ident: $name:literal, $plan:ident, $percent:literal;)*) => {
        const PLANS: &[NamedPlan] = &[$(($name, FaultPlan::$plan),)*];

        $($(#[$doc])*
        #[test]
        fn $test() {
            assert_seeds_pass($name, $percent);
        })*
    };
}

plans! {
    /// The three modes of the README are what most users run, so they get more than half of the seeds.
    available_seeds: "available", available, 40;
    durable_seeds: "durable", durable, 50;
    persistent_seeds: "persistent", persistent, 25;
    /// With every kind of fault, all invariants hold and the hive converges.
    general_seeds: "general", general, 35;
    /// With `--quorum`, a replaced master never acknowledges a write.
    quorum_seeds: "quorum", quorum, 10;
    /// With `--members`, the quorum also holds while addresses change.
    members_seeds: "members", members, 6;
    /// With `--sync-replicas`, no acknowledged write is lost, and the hive still converges.
    sync_seeds: "sync", sync, 10;
    /// Switchovers and rolling updates lose no write.
    changes_seeds: "changes", changes, 10;
    /// The invariants hold while pauses begin and end among restarts and reused addresses.
    pauses_seeds: "pauses", pauses, 6;
    /// With volumes, the invariants also hold through total outages, and the hive starts again.
    volumes_seeds: "volumes", volumes, 6;
    /// With `--sync-replicas` and `appendfsync always`, power cuts lose no acknowledged write.
    durable_volumes_seeds: "durable-volumes", durable_volumes, 5;
    /// A quorum of volumes serves and loses nothing, whenever the power fails.
    volume_quorum_seeds: "volume-quorum", volume_quorum, 4;
    /// Clean stops, and the end of all processes at once, lose no write.
    clean_stops_seeds: "clean-stops", clean_stops, 4;
    /// Wrong volumes and `start-without` erase no acknowledged write.
    people_seeds: "people", people, 6;
}

/// Every seed that has ever failed, with its plan. A change of the model gives a seed another run, so a
/// fault of the program needs a scripted execution too.
const ONCE_FAILED: &[(&str, &[u64])] = &[
    (
        "general",
        &[
            884, 1046, 1208, 2898, 3393, 4263, 4431, 6161, 6837, 7296, 7453, 8549, 8591, 8606,
            13958, 15023, 20594, 20756, 21134, 24902, 27164, 27729, 28091, 37562, 39827, 5002703,
            5002730, 5002796, 1798559164, 1798567208, 1798630211, 1798633891, 30372, 37110, 38777,
            39623, 50993, 51464, 59834, 100311, 104366, 105695, 106447, 202215, 204702, 207032,
            7000571, 74002764, 76102735, 80101661,
        ],
    ),
    (
        "quorum",
        &[
            754, 1104, 1245, 1653, 1831, 2170, 2872, 2973, 3848, 6107, 20236, 22195, 5001318,
            5001538, 79100792, 80100332, 81100708, 87100238,
        ],
    ),
    ("members", &[66]),
    ("sync", &[59, 92, 3349, 100097, 100874, 8001493, 110259425, 1798560611, 85100561]),
    ("changes", &[9000030]),
    ("pauses", &[1025, 1360, 2489, 201804]),
    ("volumes", &[1127, 1174, 5000204]),
    ("volume-quorum", &[5001357, 83100113]),
    ("durable-volumes", &[221, 101101, 66100154]),
    ("people", &[10, 291, 328]),
    (
        "available",
        &[
            1932, 2378, 2498, 5591, 7849, 101741, 109052, 206887, 1006098, 1009406, 1014005,
            2001866, 2006528, 2013245, 2222, 3007557, 3011935, 5004719, 79103916, 85104707,
            86102611,
        ],
    ),
    ("durable", &[4060, 4292, 5267, 6918, 6983, 3004061, 3011479, 3018209, 4014830, 55, 5000586]),
    (
        "persistent",
        &[4, 17, 1255, 2115, 3002538, 3003362, 3007307, 3008045, 225, 5009216, 76102119],
    ),
];

#[test]
fn seeds_that_once_failed_pass() {
    let runs = ONCE_FAILED.iter().flat_map(|(name, seeds)| seeds.iter().map(move |it| (name, *it)));
    let failures = runs.filter_map(|(name, seed)| {
        let violations = run_catching_panics(&plan_by_name(name), seed, false).violations;
        Some(format!("{}\nreplay: {}", violations.first()?, replay_command(name, seed)))
    });
    assert_eq!(failures.collect::<Vec<_>>().join("\n"), "");
}

#[test]
fn every_plan_of_the_model_has_a_test() {
    let constructors = include_str!("model/seeded_run.rs")
        .lines()
        .filter_map(|line| line.trim().strip_prefix("pub fn ")?.strip_suffix("() -> FaultPlan {"));
    let defined: BTreeSet<String> = constructors.map(|name| name.replace('_', "-")).collect();
    let tested: BTreeSet<String> = PLANS.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(defined, tested);
}

/// The plan for a value of `HIVE_SIM_PLAN`.
fn plan_by_name(name: &str) -> FaultPlan {
    let Some((_, plan)) = PLANS.iter().find(|(known, _)| *known == name) else {
        let names: Vec<_> = PLANS.iter().map(|(name, _)| name).collect();
        panic!("there is no plan {name:?}: set HIVE_SIM_PLAN to one of {names:?}");
    };
    plan()
}

fn selected_plan_name() -> String {
    std::env::var("HIVE_SIM_PLAN").unwrap_or_else(|_| "general".into())
}

/// Runs all seeds instead of stopping at the first failure, and prints which seeds violate each
/// invariant. It also prints a hash of all actions: two versions with the same hash decide alike.
#[test]
#[ignore = "a tool: HIVE_SIM_PLAN=quorum cargo simulate survey -- --ignored --nocapture"]
fn survey() {
    let seeds = env_number("HIVE_SIM_SEEDS").unwrap_or(1_000);
    let plan = FaultPlan { traced: true, ..plan_by_name(&selected_plan_name()) };
    let stats = sweep(&plan, first_seed(), seeds, false);
    let mut kinds: BTreeMap<String, Vec<u64>> = Default::default();
    for (seed, violation) in &stats.failures {
        let kind = violation.split(" at ").next().unwrap_or(violation).chars().take(90).collect();
        kinds.entry(kind).or_default().push(*seed);
    }
    println!("{:?}", stats.status_checks);
    print!("{}", hive_simulation::fault_model::describe_uses());
    for (kind, seeds) in kinds {
        let examples: Vec<_> = seeds.iter().take(8).collect();
        println!("{kind}: {} seeds, first {examples:?}", seeds.len());
    }
    println!(
        "{} runs, {} events, lost {} of {}, all actions: {:016x}",
        stats.runs, stats.events, stats.lost, stats.acknowledged, stats.trace_hash
    );
}

/// Prints the log of the seed `HIVE_SIM_SEED`.
#[test]
fn replay() {
    let seed = env_number("HIVE_SIM_SEED").unwrap_or(1);
    let name = selected_plan_name();
    let outcome = run_catching_panics(&plan_by_name(&name), seed, true);
    println!("{}", outcome.log);
    println!(
        "seed {seed}: {} of {} acknowledged writes lost, agreement after {:?} us",
        outcome.lost, outcome.acknowledged, outcome.converged_after
    );
    assert!(
        outcome.violations.is_empty(),
        "{:?}\n{}",
        outcome.violations,
        replay_command(&name, seed)
    );
}

/// A seed determines its run down to the last event. Otherwise no failure could be replayed.
#[test]
#[ignore = "a part of `tests/run all`"]
fn runs_are_deterministic() {
    for seed in 0..5 {
        for plan in [
            FaultPlan::general(),
            FaultPlan::quorum(),
            FaultPlan::members(),
            FaultPlan::sync(),
            FaultPlan::changes(),
        ] {
            let plan = FaultPlan { traced: true, ..plan };
            let (first, second) =
                (run_catching_panics(&plan, seed, true), run_catching_panics(&plan, seed, true));
            assert_eq!(first.log, second.log);
            assert_eq!((first.events, first.trace_hash), (second.events, second.trace_hash));
        }
    }
}

/// The problems that nodes report are only for operators, and must not change any decision.
#[test]
fn problems_do_not_affect_decisions() {
    for seed in 0..5 {
        for quiet in [FaultPlan::general(), FaultPlan::quorum(), FaultPlan::changes()] {
            let with_problems = FaultPlan { with_problems: true, ..quiet.clone() };
            let (quiet, with_problems) = (
                run_catching_panics(&quiet, seed, true),
                run_catching_panics(&with_problems, seed, true),
            );
            assert_eq!(quiet.log, with_problems.log);
            assert_eq!(quiet.events, with_problems.events);
        }
    }
}
