//! The jobs of a run. Each job is a process with its own namespaces, and runs one hive at a time.

use hive_test_support::rng::Rng;

use crate::pairs::table::{self, Mode};
use crate::runner::{HiveSpec, Runner};
use crate::step::ChaosStep;
use crate::{
    confirmed_writes, crashes, durable, freezes, lasting_faults, network_faults, outages, pairs,
    quorum, random_faults, self_checks,
};

/// The number of rows of the table in a short run.
const SAMPLE_ROWS: usize = 4;

pub type Job = Box<dyn Fn(&mut Runner)>;

pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The duration of a long run, or 0 for a short run.
pub fn minutes() -> u64 {
    env_number("HIVE_CHAOS_MINUTES").unwrap_or(0)
}

/// The jobs that run once. The longest ones come first, so that all end at about the same time.
pub fn fixed_jobs(seed: u64) -> Result<Vec<Job>, String> {
    let row_job = |row| -> Job { Box::new(move |runner| pairs::run_row(runner, row)) };
    if let Ok(values) = std::env::var("HIVE_PAIRS") {
        return Ok(table::select(&values)?.into_iter().map(row_job).collect());
    }
    if let Ok(count) = std::env::var("HIVE_OUTAGES") {
        return Ok(outages::jobs(count.parse().map_err(|_| "HIVE_OUTAGES must be a number")?));
    }
    let mut jobs: Vec<Job> = vec![
        three_nodes("network", &network_faults::NETWORK_STEPS, &network_faults::LONG_NETWORK_STEPS),
        three_nodes("freezes", &freezes::FREEZE_STEPS, &freezes::LONG_FREEZE_STEPS),
        Box::new(durable::run_durable),
        Box::new(quorum::run_quorum),
        three_nodes("crashes", &crashes::CRASH_STEPS, &crashes::LONG_CRASH_STEPS),
        Box::new(confirmed_writes::run_confirmed_writes),
        Box::new(outages::run_sample),
        Box::new(pairs::run_sample_acts),
    ];
    if minutes() > 0 || std::env::var_os("HIVE_CHAOS_ONLY").is_some() {
        for mode in [Mode::Durable, Mode::Quorum] {
            for at_master in [true, false] {
                jobs.push(Box::new(move |runner| lasting_faults::run_all(runner, mode, at_master)));
            }
        }
    } else {
        jobs.push(Box::new(lasting_faults::run_sample));
        // Every job builds this list, so the table is computed only inside the jobs that use it.
        jobs.extend((0..SAMPLE_ROWS).map(|index| -> Job {
            Box::new(move |runner| {
                let (mut rng, mut rows) = (Rng::new(seed), table::table());
                rows.sort_by_cached_key(|_| rng.next_u64());
                pairs::run_row(runner, rows[index]);
            })
        }));
    }
    if minutes() > 0 {
        jobs.push(Box::new(random_faults::run_large_data_set));
    }
    jobs.push(Box::new(move |runner| random_faults::run_random_mix(runner, seed)));
    jobs.push(three_nodes("disasters", &crashes::DISASTER_STEPS, &[]));
    jobs.push(Box::new(self_checks::run));
    Ok(jobs)
}

/// One of the jobs with which a long run fills its time.
pub fn run_random_round(runner: &mut Runner, seed: u64) {
    pairs::run_random_operations(runner, seed);
    match seed % 3 {
        0 => random_faults::run_random_mix(runner, seed),
        1 => durable::run_durable_random(runner, seed),
        _ => {}
    }
}

fn three_nodes(
    name: &'static str,
    steps: &'static [ChaosStep],
    long_steps: &'static [ChaosStep],
) -> Job {
    Box::new(move |runner| {
        runner.run_steps(name, HiveSpec::new(runner.seed), steps);
        if runner.long_run {
            runner.run_steps(name, HiveSpec::new(runner.seed), long_steps);
        }
    })
}
