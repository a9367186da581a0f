//! What is measured, one row after the other, each at one system at a time.

mod beside;
mod bulk;
mod calls;
mod connect;
mod fair;
mod idle;
mod instructions;
mod pubsub;
mod small;
mod unread;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::load::{LoadGenerator, RunResult};
use crate::meter;
use crate::peers::TWEMPROXY;
use crate::report::{Measurement, Metric};
use crate::systems::{BARE, HIVE, LEASED, System};
use crate::talk::Exchange;

/// Several loads that are measured together.
pub struct Scenario {
    /// For `--rows`.
    pub name: &'static str,
    /// In how many rounds at most.
    pub max_rounds: usize,
    /// Whether it says anything about this system.
    pub applies_to: fn(&System) -> bool,
    pub run: ScenarioFn,
}

type ScenarioFn = fn(&RunParams, &mut System) -> io::Result<Vec<Measurement>>;

/// How much of everything.
pub struct RunParams {
    /// How long each load lasts.
    pub duration: Duration,
    /// Idle connections.
    pub idle_connections: usize,
    /// Where the files of strace and callgrind go.
    pub out_dir: PathBuf,
}

/// All rows, in the order of the tables.
pub const SCENARIOS: [Scenario; 13] = [
    scenario("latency", small::latency),
    Scenario { applies_to: is_without_lease, ..scenario("many", small::many_connections) },
    scenario("pipeline", small::pipeline),
    scenario("bulk", bulk::large_values),
    Scenario { applies_to: is_without_lease, ..scenario("connect", connect::short_connections) },
    Scenario {
        applies_to: |system| is_full_featured(system) && system.name != TWEMPROXY,
        ..scenario("pubsub", pubsub::pubsub)
    },
    scenario("fair", fair::fairness),
    scenario("beside", beside::noisy_neighbor),
    scenario("idle", idle::idle_connections),
    Scenario {
        applies_to: |system| is_full_featured(system) && system.is_proxy(),
        ..scenario("unread", unread::unread_reply)
    },
    // The calls are the same in each round.
    Scenario { max_rounds: 2, ..scenario("calls", calls::syscalls) },
    Scenario {
        max_rounds: 2,
        applies_to: |system| is_full_featured(system) && system.is_hive(),
        ..scenario("instructions", instructions::instructions)
    },
    Scenario {
        applies_to: |system| [HIVE, LEASED].contains(&&*system.name),
        ..scenario(LEASE_SCENARIO, small::lease)
    },
];

/// The row that the hive with a lease is started for.
pub const LEASE_SCENARIO: &str = "lease";

const fn scenario(name: &'static str, run: ScenarioFn) -> Scenario {
    Scenario { name, max_rounds: usize::MAX, applies_to: is_full_featured, run }
}

fn is_full_featured(system: &System) -> bool {
    is_without_lease(system) && system.name != BARE
}

/// For rows in which a client sends one small request at a time.
fn is_without_lease(system: &System) -> bool {
    system.name != LEASED
}

/// A load and the CPU seconds that it took.
struct MeteredRun {
    result: RunResult,
    /// `None` where nothing stands before Redis.
    proxy_cpu: Option<f64>,
    redis_cpu: f64,
    /// Of this process.
    client_cpu: f64,
}

/// One exchange after the other on each of `count` connections, warm from the start.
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
    let before = groups.map(meter::cpu_seconds);
    let result = run()?;
    let after = groups.map(meter::cpu_seconds);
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

/// What was found about one load.
struct LoadResults {
    load: String,
    measurements: Vec<Measurement>,
}

impl LoadResults {
    fn new(load: impl Into<String>) -> LoadResults {
        LoadResults { load: load.into(), measurements: Vec::new() }
    }

    fn add(mut self, metric: &'static Metric, value: f64) -> LoadResults {
        self.measurements.push(Measurement { load: self.load.clone(), metric, value });
        self
    }

    /// CPU seconds for each `count`: of the proxy, if there is one, of Redis, of this process.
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
