//! Random runs by the thousand, and the replay of one.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::audit::RunOutcome;
use crate::plans::{FaultPlan, run_seed};

const THREADS: u64 = 2;

/// The sums of many runs.
#[derive(Debug, Default)]
pub struct SweepStats {
    pub runs: u64,
    /// The seeds that broke an invariant, lowest first, with the first violation.
    pub failures: Vec<(u64, String)>,
    pub lost: usize,
    pub acknowledged: usize,
    pub events: u64,
    pub trace_hash: u64,
    pub slowest_convergence_ms: u64,
}

/// Runs these seeds on two threads; with `stop` a broken one ends it.
pub fn sweep(plan: &FaultPlan, first: u64, seeds: u64, stop_on_failure: bool) -> SweepStats {
    let next = AtomicU64::new(first);
    let end = first + seeds;
    let worker = || {
        let mut stats = SweepStats::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return stats;
            }
            stats.add(seed, run_catching_panics(plan, seed, false));
            if stop_on_failure && !stats.failures.is_empty() {
                next.store(end, Ordering::Relaxed);
            }
        }
    };
    let mut total = SweepStats::default();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..THREADS).map(|_| scope.spawn(worker)).collect();
        for worker in workers {
            total.merge(worker.join().expect("a worker catches the panics of its runs"));
        }
    });
    total.failures.sort();
    total
}

/// One run; an assertion of the core that fails is a violation like the others.
pub fn run_catching_panics(plan: &FaultPlan, seed: u64, logging: bool) -> RunOutcome {
    let run = std::panic::AssertUnwindSafe(|| run_seed(plan, seed, logging));
    std::panic::catch_unwind(run).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        let text = text.unwrap_or_else(|| "a panic".into());
        RunOutcome { violations: vec![format!("assertion: {text}")], ..RunOutcome::default() }
    })
}

impl SweepStats {
    fn add(&mut self, seed: u64, outcome: RunOutcome) {
        self.runs += 1;
        self.lost += outcome.lost;
        self.acknowledged += outcome.acknowledged;
        self.events += outcome.events;
        self.trace_hash ^= outcome.trace_hash.rotate_left(seed as u32);
        let took = outcome.converged_after.unwrap_or_default() / 1_000;
        self.slowest_convergence_ms = self.slowest_convergence_ms.max(took);
        if let Some(first) = outcome.violations.into_iter().next() {
            self.failures.push((seed, first));
        }
    }

    fn merge(&mut self, other: SweepStats) {
        self.runs += other.runs;
        self.lost += other.lost;
        self.acknowledged += other.acknowledged;
        self.events += other.events;
        self.trace_hash ^= other.trace_hash;
        self.slowest_convergence_ms = self.slowest_convergence_ms.max(other.slowest_convergence_ms);
        self.failures.extend(other.failures);
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn replay_command(plan: &str, seed: u64) -> String {
    format!("HIVE_SIM_PLAN={plan} HIVE_SIM_SEED={seed} cargo simulate replay -- --nocapture")
}

/// Runs a share of the seeds that `HIVE_SIM_SEEDS` asks for, in percent.
fn assert_seeds_pass(name: &str, percent: u64) {
    let plan = plan_by_name(name);
    let seeds = env_number("HIVE_SIM_SEEDS").unwrap_or(10_000) * percent / 100;
    let stats = sweep(&plan, 0, seeds, true);
    println!(
        "{name}: {} seeds, {} events, {} writes acknowledged, {} of them lost with their last copy or \
         by a verdict, slowest agreement {} ms",
        stats.runs, stats.events, stats.acknowledged, stats.lost, stats.slowest_convergence_ms
    );
    if let Some((seed, violation)) = stats.failures.first() {
        let log = run_catching_panics(&plan, *seed, true).log;
        panic!("{log}\nseed {seed}: {violation}\nreplay: {}", replay_command(name, *seed));
    }
}

/// Every invariant holds in every seed, and all converge.
#[test]
fn general_seeds() {
    assert_seeds_pass("general", 60);
}

/// The same with `--quorum`: never a write acknowledged by an older master.
#[test]
fn quorum_seeds() {
    assert_seeds_pass("quorum", 15);
}

/// The same with `--members`, while addresses change.
#[test]
fn members_seeds() {
    assert_seeds_pass("members", 10);
}

/// The same with `--sync-replicas`: nothing that was acknowledged is lost, and no hive is stuck.
#[test]
fn sync_seeds() {
    assert_seeds_pass("sync", 15);
}

/// Planned changes lose nothing.
#[test]
fn changes_seeds() {
    assert_seeds_pass("changes", 15);
}

/// A plan by its name.
fn plan_by_name(name: &str) -> FaultPlan {
    match name {
        "quorum" => FaultPlan::quorum(),
        "members" => FaultPlan::members(),
        "sync" => FaultPlan::sync(),
        "changes" => FaultPlan::changes(),
        "pauses" => FaultPlan::pauses(),
        _ => FaultPlan::general(),
    }
}

/// The plan that a person asks for.
fn selected_plan_name() -> String {
    std::env::var("HIVE_SIM_PLAN").unwrap_or_else(|_| "general".into())
}

/// Counts how often each invariant breaks: for whoever hunts several bugs at once. Two versions that print the same
/// number for all actions decide alike.
#[test]
#[ignore = "a survey for people: HIVE_SIM_PLAN=quorum HIVE_SIM_SEEDS=1000 cargo simulate survey -- --ignored --nocapture"]
fn survey() {
    let seeds = env_number("HIVE_SIM_SEEDS").unwrap_or(1_000);
    let plan = FaultPlan { traced: true, ..plan_by_name(&selected_plan_name()) };
    let stats = sweep(&plan, 0, seeds, false);
    let mut kinds: std::collections::BTreeMap<String, Vec<u64>> = Default::default();
    for (seed, violation) in &stats.failures {
        let kind = violation.split(" at ").next().unwrap_or(violation).chars().take(90).collect();
        kinds.entry(kind).or_default().push(*seed);
    }
    for (kind, seeds) in kinds {
        let examples: Vec<_> = seeds.iter().take(8).collect();
        println!("{kind}: {} seeds, first {examples:?}", seeds.len());
    }
    println!(
        "{} runs, {} events, lost {} of {}, all actions: {:016x}",
        stats.runs, stats.events, stats.lost, stats.acknowledged, stats.trace_hash
    );
}

/// Tells the story of one seed.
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

/// The same seed is the same run, to the last event.
#[test]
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

/// What hives complain about is for people: it changes nothing, to the last event.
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
