//! Which hives a run starts, and which steps each of them gets.

use std::path::Path;
use std::time::{Duration, Instant};

use hive_test_support::chaos::history::{self_check_history, self_check_message_order};

use crate::runner::{DRAIN_TIMEOUT, LIGHT_LOAD, Runner};
use crate::step::ChaosStep;
use crate::summary::RunSummary;
use crate::{
    confirmed_writes, crashes, durable, freezes, network_faults, planned_changes, quorum,
    random_faults,
};

/// The number of processes that share the work. Each has its own namespaces and runs one hive at a
/// time.
pub const SHARDS: u64 = 2;

/// Runs all steps of one shard.
pub fn run_shard_steps(server: &Path, dir: &Path, shard: u64, seed: u64) -> RunSummary {
    let env_number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    let minutes = env_number("HIVE_CHAOS_MINUTES").unwrap_or(0);
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let mut runner = Runner::new(server, dir, seed, minutes > 0);
    if let Err(reason) = self_check_history().and_then(|()| self_check_message_order()) {
        runner.record_result("the self-check of the history", seed, &[reason]);
    }
    let args = ["--drain-timeout".to_owned(), DRAIN_TIMEOUT.to_owned()];
    let mut run_on_three_nodes = |name: &str, steps: &[ChaosStep], long_steps: &[ChaosStep]| {
        runner.run_steps(name, 3, &args, LIGHT_LOAD, steps);
        if runner.long_run {
            runner.run_steps(name, 3, &args, LIGHT_LOAD, long_steps);
        }
    };
    if shard == 0 {
        run_on_three_nodes("crashes", &crashes::CRASH_STEPS, &crashes::LONG_CRASH_STEPS);
        run_on_three_nodes("freezes", &freezes::FREEZE_STEPS, &freezes::LONG_FREEZE_STEPS);
        run_on_three_nodes(
            "planned changes",
            &planned_changes::PLANNED_STEPS,
            &planned_changes::LONG_PLANNED_STEPS,
        );
        run_on_three_nodes("disasters", &crashes::DISASTER_STEPS, &[]);
        runner.run_steps(
            "confirmed writes",
            3,
            &args,
            confirmed_writes::SMALL_VALUES_LOAD,
            &confirmed_writes::CONFIRMED_WRITE_STEPS,
        );
    } else {
        run_on_three_nodes(
            "network",
            &network_faults::NETWORK_STEPS,
            &network_faults::LONG_NETWORK_STEPS,
        );
        quorum::run_quorum(&mut runner);
        durable::run_durable(&mut runner);
        random_faults::run_random_mix(&mut runner, seed);
    }
    if runner.long_run && shard == 0 {
        random_faults::run_large_data_set(&mut runner);
    }
    let mut round = 1 + shard;
    while runner.long_run && Instant::now() < end {
        let hives = runner.hives_started;
        random_faults::run_random_mix(&mut runner, seed + round);
        durable::run_durable_random(&mut runner, seed + round);
        if runner.hives_started == hives {
            // `HIVE_CHAOS_ONLY` selects none of the random hives.
            break;
        }
        round += SHARDS;
    }
    runner.summary
}
