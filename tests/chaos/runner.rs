//! Runs a list of steps on a hive, starts a new hive after a failure, and counts the results.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hive_test_support::chaos::hive::{HiveSettings, VolumeSettings};
use hive_test_support::chaos::workload::LoadConfig;
use hive_test_support::servers::{major_version, server_names, server_path};
use hive_test_support::settings::forced_pool_mode;

use crate::pairs::table::{Mode, WayIn};
use crate::plan;
use crate::step::{ChaosRun, ChaosStep, StepOutcome, StepResult};
use crate::summary::RunSummary;

/// The load of most hives. [`ChaosRun::start`] adapts it to `--sync-replicas`.
pub const LIGHT_LOAD: LoadConfig = LoadConfig {
    writers: 4,
    write_interval: Duration::from_millis(2),
    large_value_interval: Some(Duration::from_millis(250)),
    script_seconds: 0,
    durable_reads: true,
    register_clients: 0,
};

/// The load of steps that mostly wait, and of which many run at once.
pub const SLOW_LOAD: LoadConfig = LoadConfig {
    write_interval: Duration::from_millis(12),
    large_value_interval: None,
    ..LIGHT_LOAD
};

/// The `--drain-timeout` of all sidecars. It is short because the test's clients never leave, so a
/// stopping sidecar always waits this long.
const DRAIN_TIMEOUT: &str = "1s";

/// The name of the file with the secret, in the directory of a hive.
pub const SECRET_FILE: &str = "secret";

/// The nodes, flags and load of a hive.
#[derive(Clone, Copy)]
pub struct HiveSpec<'a> {
    pub mode: Mode,
    /// The number of nodes with a Redis.
    pub nodes: usize,
    /// Without one, clients use the nodes, which alternate between the pool modes.
    pub way_in: Option<WayIn>,
    /// Whether the nodes have a `--rescue-dir`.
    pub rescues: bool,
    pub volumes: Option<VolumeSettings>,
    /// More flags for every sidecar.
    pub args: &'a [&'a str],
    pub load_config: LoadConfig,
    pub seed: u64,
}

impl HiveSpec<'_> {
    /// Three nodes with the default settings.
    pub fn new(seed: u64) -> Self {
        let (mode, load_config) = (Mode::Available, LIGHT_LOAD);
        Self {
            mode,
            nodes: 3,
            way_in: None,
            rescues: false,
            volumes: None,
            args: &[],
            load_config,
            seed,
        }
    }
}

/// The state of one job.
pub struct Runner<'a> {
    pub server: PathBuf,
    pub dir: &'a Path,
    pub seed: u64,
    filter: Option<String>,
    pub long_run: bool,
    pub summary: RunSummary,
    hives_started: u32,
}

impl<'a> Runner<'a> {
    pub fn new(server: &Path, dir: &'a Path, seed: u64) -> Self {
        Runner {
            server: server.to_owned(),
            dir,
            seed,
            filter: std::env::var("HIVE_CHAOS_ONLY").ok(),
            long_run: plan::minutes() > 0,
            summary: RunSummary::default(),
            hives_started: 0,
        }
    }

    /// Runs the selected steps on one hive. After a failed step, the next step gets a new hive.
    pub fn run_steps<F>(&mut self, name: &str, spec: HiveSpec, steps: &[ChaosStep<F>])
    where
        F: Fn(&mut ChaosRun) -> StepResult,
    {
        let mut chaos: Option<ChaosRun> = None;
        let selected: Vec<_> = steps.iter().filter(|s| self.is_selected(name, s.name)).collect();
        for step in &selected {
            let step_name = format!("{name}: {}", step.name);
            let mut running = match chaos.take().map_or_else(|| self.start_hive(name, spec), Ok) {
                Ok(running) => running,
                Err(reason) => {
                    println!("FAIL {step_name}: the start: {reason}");
                    self.record_result(&step_name, false);
                    return;
                }
            };
            let outcome = running.run_step(step);
            if self.record_outcome(&step_name, &outcome) {
                chaos = Some(running);
            } else {
                self.add_counters(&running);
            }
        }
        if let (Some(mut chaos), Some(last)) = (chaos, selected.last()) {
            let outcome = chaos.check_at_end();
            if !outcome.violations.is_empty() {
                println!("FAIL {name}, at the end: {:?}", outcome.violations);
                self.record_outcome(&format!("{name}: after {}", last.name), &outcome);
            }
            self.add_counters(&chaos);
        }
    }

    /// Counts the outcome of a step, and returns whether it passed. A step that only misses time
    /// limits on a busy machine counts as skipped.
    fn record_outcome(&mut self, name: &str, outcome: &StepOutcome) -> bool {
        let passed = outcome.violations.is_empty();
        if !passed && outcome.is_excused() {
            self.summary
                .skipped
                .push(format!("{name}: the machine was too busy for its time limits"));
        } else {
            self.record_result(name, passed);
        }
        passed
    }

    /// Adds the counters of a hive that has finished to the summary.
    fn add_counters(&mut self, chaos: &ChaosRun) {
        let kind = match (chaos.mode.is_durable(), chaos.uncovered) {
            (false, _) => &mut self.summary.available,
            (true, false) => &mut self.summary.durable,
            (true, true) => &mut self.summary.uncovered,
        };
        *kind += chaos.total_counters();
    }

    /// Starts a hive and its load.
    pub fn start_hive(&mut self, name: &str, spec: HiveSpec) -> StepResult<ChaosRun> {
        self.hives_started += 1;
        let folder = name.replace(|c: char| !c.is_alphanumeric(), "-");
        let dir = self.dir.join(format!("{}-{folder}", self.hives_started));
        let (secret, rescue_dir) = (dir.join(SECRET_FILE), dir.join("rescued"));
        std::fs::create_dir_all(&rescue_dir)?;
        std::fs::write(&secret, "the-secret-of-a-hive-in-chaos")?;
        let mut sidecar_args: Vec<String> = spec.args.iter().map(|arg| (*arg).to_owned()).collect();
        sidecar_args.push(format!("--drain-timeout={DRAIN_TIMEOUT}"));
        sidecar_args.push(format!("--secret-file={}", secret.display()));
        sidecar_args.extend(spec.rescues.then(|| format!("--rescue-dir={}", rescue_dir.display())));
        let tls = spec.way_in == Some(WayIn::Tls);
        let lacks_tls = tls && server_names("hive").iter().any(|name| self.server.ends_with(name));
        let settings = HiveSettings {
            server: if lacks_tls { server_path("tls")? } else { self.server.clone() },
            sidecar_args,
            uses_shared_pool: match spec.way_in {
                None => node_uses_shared_pool,
                Some(WayIn::Shared) => |_| true,
                Some(_) => |_| false,
            },
            tls,
            volumes: spec.volumes,
        };
        let flags =
            if spec.args.is_empty() { spec.mode.name().to_owned() } else { spec.args.join(" ") };
        let nodes = spec.nodes;
        println!("---- {name}: {nodes} nodes, {flags}; files in {}", dir.display());
        ChaosRun::start(settings, dir, spec, self.long_run)
    }

    /// Whether the server is too old for volumes.
    pub fn has_redis_6(&self) -> bool {
        major_version(&self.server) == 6
    }

    /// Whether `HIVE_CHAOS_ONLY` selects this step.
    pub fn is_selected(&self, hive: &str, step: &str) -> bool {
        let matches = |text: &String| hive.contains(text.as_str()) || step.contains(text.as_str());
        self.filter.as_ref().is_none_or(matches)
    }

    pub fn record_result(&mut self, name: &str, passed: bool) {
        if passed {
            self.summary.passed += 1;
        } else {
            self.summary.failed += 1;
            println!("FAILED: {name} (HIVE_CHAOS_SEED={})", self.seed);
        }
    }
}

/// The nodes alternate between the pool modes, unless `HIVE_TEST_POOL_MODE` sets one.
fn node_uses_shared_pool(host: u8) -> bool {
    forced_pool_mode().map_or(host.is_multiple_of(2), |mode| mode == "shared")
}
