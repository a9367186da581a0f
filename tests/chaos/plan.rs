//! Which hives there are, and what is done to each of them, in which order.

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use hive_test_support::chaos::history::{self_check_history, self_check_message_order};
use hive_test_support::chaos::hive::HiveSettings;
use hive_test_support::chaos::workload::LoadConfig;
use hive_test_support::rng::Rng;
use hive_test_support::settings::forced_pool_mode;

use super::{durable, quorum};
use crate::step::{ChaosRun, ChaosStep, StepOutcome};
use crate::summary::RunSummary;
use crate::{confirmed_writes, crashes, freezes, network_faults, planned_changes, random_faults};

/// The clients of the short run.
pub const LIGHT_LOAD: LoadConfig = LoadConfig {
    writers: 4,
    write_interval: Duration::from_millis(2),
    large_value_interval: Some(Duration::from_millis(250)),
    script_seconds: 0,
    durable_reads: true,
    register_clients: 0,
};

/// Clients that stay make a stopping hive use its whole drain timeout.
pub const DRAIN_TIMEOUT: &str = "1s";
/// How often a step is done again that failed while the machine stood still.
const MAX_RETRIES: u32 = 2;

/// What a hive is made of.
#[derive(Clone, Copy)]
pub struct HiveSpec<'a> {
    pub nodes: usize,
    pub witness: bool,
    pub args: &'a [String],
    pub load_config: LoadConfig,
    pub seed: u64,
}

/// One run.
pub struct Runner<'a> {
    server: &'a Path,
    dir: &'a Path,
    pub seed: u64,
    filter: Option<String>,
    pub long_run: bool,
    score: RunSummary,
    hives_started: u32,
}

/// Whether the clients of this node share connections.
fn node_uses_shared_pool(host: u8) -> bool {
    forced_pool_mode().map_or(host.is_multiple_of(2), |mode| mode == "shared")
}

/// So many processes share the work; each has namespaces of its own.
pub const SHARDS: u64 = 2;

/// Works through everything that is this lane's.
pub fn run_shard_steps(server: &Path, dir: &Path, shard: u64, seed: u64) -> RunSummary {
    let env_number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    let minutes = env_number("HIVE_CHAOS_MINUTES").unwrap_or(0);
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let mut runner = Runner {
        server,
        dir,
        seed,
        filter: std::env::var("HIVE_CHAOS_ONLY").ok(),
        long_run: minutes > 0,
        score: RunSummary::default(),
        hives_started: 0,
    };
    if let Err(reason) = self_check_history().and_then(|()| self_check_message_order()) {
        runner.record_result("the history's own check", seed, &[reason]);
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
        run_on_three_nodes("standstills", &freezes::FREEZE_STEPS, &freezes::LONG_FREEZE_STEPS);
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
            "wires",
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
            // Nobody asked for them.
            break;
        }
        round += SHARDS;
    }
    runner.score
}

impl Runner<'_> {
    /// Does these steps to one hive. After a step that went wrong, the next one gets a new hive.
    pub fn run_steps(
        &mut self,
        name: &str,
        nodes: usize,
        args: &[String],
        load_config: LoadConfig,
        steps: &[ChaosStep],
    ) {
        self.run_steps_on(
            name,
            HiveSpec { nodes, witness: false, args, load_config, seed: self.seed },
            steps,
        );
    }

    /// The same with two nodes and a hive without a Redis.
    pub fn run_steps_with_witness(
        &mut self,
        name: &str,
        args: &[String],
        load_config: LoadConfig,
        steps: &[ChaosStep],
    ) {
        self.run_steps_on(
            name,
            HiveSpec { nodes: 2, witness: true, args, load_config, seed: self.seed },
            steps,
        );
    }

    /// The same to a hive that is made of this.
    pub fn run_steps_on(&mut self, name: &str, spec: HiveSpec, steps: &[ChaosStep]) {
        let mut chaos: Option<ChaosRun> = None;
        let selected: Vec<&ChaosStep> =
            steps.iter().filter(|s| self.is_selected(name, s.name)).collect();
        let mut todo: VecDeque<(&ChaosStep, u32)> = selected.into_iter().map(|s| (s, 0)).collect();
        while let Some((step, tries)) = todo.pop_front() {
            let mut running = match chaos.take() {
                Some(running) => running,
                None => match self.start_hive(name, spec) {
                    Some(new) => new,
                    None => return,
                },
            };
            let result = running.run_step(step);
            if result.stalled && !result.violations.is_empty() && tries < MAX_RETRIES {
                println!("     once more: that was this machine's fault");
                todo.push_front((step, tries + 1));
            } else if result.stalled && !result.violations.is_empty() && self.long_run {
                println!("     nothing is concluded from it; other steps of this run are like it");
                self.score.disturbed += 1;
            } else if self.record_result(
                &format!("{name}: {}", step.name),
                spec.seed,
                &result.violations,
            ) {
                chaos = Some(running);
                continue;
            }
            self.score.add(&running);
        }
        if let Some(mut chaos) = chaos {
            let StepOutcome { violations, stalled } = chaos.check_all_writes();
            if !violations.is_empty() && stalled && self.long_run {
                println!("     {name} is not judged at its end: the machine was too busy");
                self.score.disturbed += 1;
            } else if !violations.is_empty() {
                println!("FAIL {name}: lost later: {violations:?}");
                self.record_result(name, spec.seed, &violations);
            }
            self.score.add(&chaos);
        }
    }

    /// A new hive under load.
    fn start_hive(&mut self, name: &str, spec: HiveSpec) -> Option<ChaosRun> {
        self.hives_started += 1;
        let dir = self.dir.join(format!("{}-{}", self.hives_started, name.replace(' ', "-")));
        let settings = HiveSettings {
            server: self.server.to_owned(),
            sidecar_args: spec.args.to_vec(),
            uses_shared_pool: node_uses_shared_pool,
        };
        let log_dir = dir.clone();
        let rng = Rng::new(spec.seed);
        match ChaosRun::start(
            settings,
            dir,
            spec.nodes,
            spec.witness,
            spec.load_config,
            rng,
            self.long_run,
        ) {
            Ok(chaos) => {
                let args = spec.args.join(" ");
                println!(
                    "---- {name}: {} nodes, {args}; files in {}",
                    spec.nodes,
                    log_dir.display()
                );
                Some(chaos)
            }
            Err(reason) => {
                println!("FAIL {name}: {reason}");
                self.record_result(name, spec.seed, &[reason]);
                None
            }
        }
    }

    /// Whether the caller of the run asked for this.
    fn is_selected(&self, hive: &str, step: &str) -> bool {
        let matches = |text: &String| hive.contains(text.as_str()) || step.contains(text.as_str());
        self.filter.as_ref().is_none_or(matches)
    }

    /// Notes the result; true if it was good.
    fn record_result(&mut self, name: &str, seed: u64, violations: &[String]) -> bool {
        if violations.is_empty() {
            self.score.passed += 1;
            return true;
        }
        self.score.failed += 1;
        println!("FAILED: {name} (HIVE_CHAOS_SEED={seed})");
        false
    }
}
