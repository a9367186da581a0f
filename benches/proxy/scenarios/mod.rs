//! The scenarios of the proxy bench. Each applies some loads to one system and returns
//! measurements.

mod fairness;
mod memory;
mod profiling;
mod throughput;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

pub use memory::IDLE_LOAD;
pub use profiling::syscalls_per_request;

use crate::competitors::TWEMPROXY;
use crate::report::{Measurement, Metric, P50, P99};
use crate::support::exchange::Exchange;
use crate::support::load::{LoadGenerator, RunResult};
use crate::support::usage;
use crate::systems::{BARE, HIVE, LEASED, System};

pub struct Scenario {
    /// The name for `--rows`.
    pub name: &'static str,
    /// Scenarios whose results hardly vary run only in the first rounds.
    pub max_rounds: usize,
    /// Whether the scenario can measure this system.
    pub applies_to: fn(&System) -> bool,
    pub run: ScenarioFn,
}

type ScenarioFn = fn(&RunParams, &mut System) -> io::Result<Vec<Measurement>>;

pub struct RunParams {
    /// How long each load lasts.
    pub duration: Duration,
    pub idle_connections: usize,
    /// Where the files of strace and callgrind go.
    pub out_dir: PathBuf,
}

/// In the order of the tables.
pub const SCENARIOS: [Scenario; 13] = [
    scenario("latency", throughput::latency),
    Scenario { applies_to: is_without_lease, ..scenario("many", throughput::many_connections) },
    scenario("pipeline", throughput::pipeline),
    scenario("bulk", throughput::large_values),
    Scenario { applies_to: is_without_lease, ..scenario("connect", throughput::short_connections) },
    Scenario {
        applies_to: |system| is_full_featured(system) && system.name != TWEMPROXY,
        ..scenario("pubsub", throughput::pubsub)
    },
    scenario("fair", fairness::fairness),
    scenario("beside", fairness::noisy_neighbor),
    Scenario { max_rounds: 3, ..scenario("idle", memory::idle_connections) },
    Scenario {
        applies_to: |system| is_full_featured(system) && system.is_proxy(),
        ..scenario("unread", memory::unread_reply)
    },
    Scenario { max_rounds: 2, ..scenario("calls", profiling::syscalls) },
    Scenario {
        max_rounds: 2,
        applies_to: |system| is_full_featured(system) && system.is_hive(),
        ..scenario("instructions", profiling::instructions)
    },
    Scenario {
        applies_to: |system| [HIVE, LEASED].contains(&&*system.name),
        ..scenario(LEASE_SCENARIO, throughput::lease)
    },
];

/// The only scenario for which the hive with a lease is started.
pub const LEASE_SCENARIO: &str = "lease";

const fn scenario(name: &'static str, run: ScenarioFn) -> Scenario {
    Scenario { name, max_rounds: usize::MAX, applies_to: is_full_featured, run }
}

fn is_full_featured(system: &System) -> bool {
    is_without_lease(system) && system.name != BARE
}

/// Includes [`BARE`], so only for scenarios in which a client sends one small request at a time.
fn is_without_lease(system: &System) -> bool {
    system.name != LEASED
}

/// The result of a load, and the CPU seconds that each process has used for it.
struct MeteredRun {
    result: RunResult,
    /// `None` for Redis without a proxy.
    proxy_cpu: Option<f64>,
    redis_cpu: f64,
    /// The load generator, which is this process.
    client_cpu: f64,
}

/// Warms up `count` connections, then repeats the exchange on each for the duration of a load.
fn run_steady_load(
    params: &RunParams,
    system: &mut System,
    count: usize,
    exchange: &Exchange,
) -> io::Result<MeteredRun> {
    let mut load = LoadGenerator::connect(system.addr, count)?;
    load.run_for(exchange, params.duration / 8)?;
    run_metered(system, || load.run_for(exchange, params.duration))
}

fn run_metered(
    system: &mut System,
    run: impl FnOnce() -> io::Result<RunResult>,
) -> io::Result<MeteredRun> {
    let proxy = system.processes();
    let groups = [&proxy[..], &[system.redis_pid], &[std::process::id()]];
    let before = groups.map(usage::cpu_seconds);
    let result = run()?;
    let after = groups.map(usage::cpu_seconds);
    let [proxy, redis, client] = [0, 1, 2].map(|group| after[group] - before[group]);
    if redis <= 0.0 {
        return Err(io::Error::other(
            "the kernel counts no CPU time in /proc/PID/task/TID/schedstat",
        ));
    }
    Ok(MeteredRun {
        result,
        proxy_cpu: system.is_proxy().then_some(proxy),
        redis_cpu: redis,
        client_cpu: client,
    })
}

struct LoadResults {
    load: String,
    measurements: Vec<Measurement>,
}

impl LoadResults {
    fn new(load: impl Into<String>) -> LoadResults {
        LoadResults { load: load.into(), measurements: Vec::new() }
    }

    fn add_latency(self, result: &mut RunResult) -> LoadResults {
        self.add(&P50, result.quantile(0.5)).add(&P99, result.quantile(0.99))
    }

    fn add(mut self, metric: &'static Metric, value: f64) -> LoadResults {
        self.measurements.push(Measurement { load: self.load.clone(), metric, value });
        self
    }

    /// Adds the CPU seconds of the proxy, of Redis and of the load generator, divided by `count`.
    fn add_cpu(
        self,
        run: &MeteredRun,
        [proxy, redis, client]: &'static [Metric; 3],
        count: f64,
    ) -> LoadResults {
        let results = self.add(redis, run.redis_cpu / count).add(client, run.client_cpu / count);
        match run.proxy_cpu {
            Some(seconds) => results.add(proxy, seconds / count),
            None => results,
        }
    }
}
