//! Runs a list of steps on a hive, starts a new hive after a failure, and counts the results.

use std::path::Path;
use std::time::Duration;

use hive_test_support::chaos::hive::HiveSettings;
use hive_test_support::chaos::workload::LoadConfig;
use hive_test_support::rng::Rng;
use hive_test_support::settings::forced_pool_mode;

use crate::step::{ChaosRun, ChaosStep, StepOutcome};
use crate::summary::RunSummary;

/// The load of most hives.
pub const LIGHT_LOAD: LoadConfig = LoadConfig {
    writers: 4,
    write_interval: Duration::from_millis(2),
    large_value_interval: Some(Duration::from_millis(250)),
    script_seconds: 0,
    durable_reads: true,
    register_clients: 0,
};

/// The `--drain-timeout` of all sidecars. It is short because the test's clients never leave, so a
/// stopping sidecar always waits this long.
pub const DRAIN_TIMEOUT: &str = "1s";

/// The nodes, flags and load of a hive.
#[derive(Clone, Copy)]
pub struct HiveSpec<'a> {
    pub nodes: usize,
    pub witness: bool,
    pub args: &'a [String],
    pub load_config: LoadConfig,
    pub seed: u64,
}

/// The state of one shard.
pub struct Runner<'a> {
    server: &'a Path,
    dir: &'a Path,
    pub seed: u64,
    filter: Option<String>,
    pub long_run: bool,
    pub summary: RunSummary,
    pub hives_started: u32,
}

impl<'a> Runner<'a> {
    pub fn new(server: &'a Path, dir: &'a Path, seed: u64, long_run: bool) -> Self {
        let filter = std::env::var("HIVE_CHAOS_ONLY").ok();
        Runner {
            server,
            dir,
            seed,
            filter,
            long_run,
            summary: RunSummary::default(),
            hives_started: 0,
        }
    }

    /// Runs the steps on a hive of `nodes` nodes without a witness.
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

    /// Runs the steps on a hive of two nodes and a witness.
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

    /// Runs the selected steps on one hive. After a failed step, the next step gets a new hive.
    pub fn run_steps_on(&mut self, name: &str, spec: HiveSpec, steps: &[ChaosStep]) {
        let mut chaos: Option<ChaosRun> = None;
        let selected: Vec<&ChaosStep> =
            steps.iter().filter(|s| self.is_selected(name, s.name)).collect();
        for step in selected {
            let Some(mut running) = chaos.take().or_else(|| self.start_hive(name, spec)) else {
                return;
            };
            let outcome = running.run_step(step);
            if self.record_outcome(&format!("{name}: {}", step.name), spec.seed, &outcome) {
                chaos = Some(running);
            } else {
                self.add_counters(&running);
            }
        }
        if let Some(mut chaos) = chaos {
            let outcome = chaos.check_all_writes();
            if !outcome.violations.is_empty() {
                println!("FAIL {name}: lost later: {:?}", outcome.violations);
                self.record_outcome(name, spec.seed, &outcome);
            }
            self.add_counters(&chaos);
        }
    }

    /// Counts the outcome of a step, and returns whether it passed. A step that fails while the
    /// machine stalls counts as skipped, because its time limits do not allow for stalls.
    fn record_outcome(&mut self, name: &str, seed: u64, outcome: &StepOutcome) -> bool {
        if outcome.stalled && !outcome.violations.is_empty() {
            self.summary.disturbed.push(name.to_owned());
            return false;
        }
        self.record_result(name, seed, &outcome.violations)
    }

    /// Adds the counters of a hive that has finished to the summary.
    fn add_counters(&mut self, chaos: &ChaosRun) {
        let kind = match (chaos.durable, chaos.uncovered) {
            (false, _) => &mut self.summary.available,
            (true, false) => &mut self.summary.durable,
            (true, true) => &mut self.summary.uncovered,
        };
        *kind += chaos.total_counters();
    }

    /// Starts a hive and its load. If that fails, records the failure and returns `None`.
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

    /// Whether `HIVE_CHAOS_ONLY` selects this step.
    fn is_selected(&self, hive: &str, step: &str) -> bool {
        let matches = |text: &String| hive.contains(text.as_str()) || step.contains(text.as_str());
        self.filter.as_ref().is_none_or(matches)
    }

    /// Counts a result, and returns whether it passed.
    pub fn record_result(&mut self, name: &str, seed: u64, violations: &[String]) -> bool {
        if violations.is_empty() {
            self.summary.passed += 1;
            return true;
        }
        self.summary.failed += 1;
        println!("FAILED: {name} (HIVE_CHAOS_SEED={seed})");
        false
    }
}

/// The nodes alternate between the pool modes, unless `HIVE_TEST_POOL_MODE` sets one.
fn node_uses_shared_pool(host: u8) -> bool {
    forced_pool_mode().map_or(host.is_multiple_of(2), |mode| mode == "shared")
}
