//! The proxy of redis-hive compared with HAProxy, nginx, Envoy, twemproxy and Redis without a proxy,
//! under the same loads. On the command line, a scenario is called a row, and a system a peer.
//!
//! All proxies forward to the Redis of a hive of one node; `direct` is that Redis. Each further
//! hive, such as `hive-shared` and those of `--also`, has its own Redis. In each round every system
//! is measured once for every row, in a different order each time. A ratio is the median of the
//! ratios within a round, because the speed of a virtual machine changes between rounds.
//!
//! The load comes from one thread (`support/load.rs`) that checks the replies: if a proxy loses,
//! repeats or swaps bytes, the run prints `FAILED` and exits with 1. Small values have 32 bytes.
//! CPU is the scheduler's time for all threads of a proxy. Memory is `Rss` of `smaps_rollup`.
//!
//! The tables of `benches/README.md` go to standard output, all results to standard error, and the
//! samples to `--out`. To compare two builds or flags:
//!
//! ```sh
//! benches/run proxy 8 --rows many,bulk --peers direct,hive --also before=/tmp/redis-hive
//! benches/run proxy 5 --rows bulk --also copy=,--splice=off
//! ```

mod bare;
mod bare_durable;
mod competitors;
mod delay;
mod durable;
mod page;
mod report;
mod scenarios;
#[path = "../support/mod.rs"]
mod support;
mod systems;

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use competitors::COMPETITORS;
use hive_test_support::process::exe;
use report::{Report, Sample};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use scenarios::{LEASE_SCENARIO, RunParams, SCENARIOS, Scenario};
use systems::{BARE, DIRECT, HIVE, LEASED, SHARED, Setup, System};

/// The systems that need no installed program.
const BUILTIN_SYSTEMS: [&str; 4] = [DIRECT, BARE, HIVE, SHARED];

/// Measures proxies in front of one Redis.
#[derive(Parser)]
struct Arguments {
    /// How often each row is measured at each system
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Only these: latency, many, pipeline, bulk, connect, pubsub, fair, beside, idle, unread,
    /// calls, instructions, lease, durable, delay
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Only these: direct, haproxy, nginx, envoy, twemproxy, bare, hive, hive-shared
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    /// Threads of each proxy; several numbers are measured one after the other
    #[arg(long, value_delimiter = ',', default_value = "1")]
    threads: Vec<usize>,
    /// How long a load lasts, in milliseconds
    #[arg(long, default_value_t = 800)]
    span: u64,
    /// Idle connections
    #[arg(long, default_value_t = 10_000)]
    idle: usize,
    /// One more argument for every sidecar, for example --hive-arg=--splice=off
    #[arg(long, allow_hyphen_values = true)]
    hive_arg: Vec<String>,
    /// One more hive with its own Redis, and with another binary or more arguments
    #[arg(long, value_name = "NAME=[BINARY][,ARGUMENT...]")]
    also: Vec<String>,
    /// Where the samples and the files of strace and callgrind go
    #[arg(long, default_value = "target/bench-proxy")]
    out: PathBuf,
}

impl Arguments {
    fn parse_and_validate() -> Result<Arguments, String> {
        let arguments: Arguments = support::parse_arguments("proxy");
        let scenarios: Vec<&str> = SCENARIOS
            .iter()
            .map(|scenario| scenario.name)
            .chain([durable::DURABLE_SCENARIO, delay::DELAY_SCENARIO])
            .collect();
        let competitors = COMPETITORS.iter().map(|competitor| competitor.name);
        let systems: Vec<&str> = competitors.chain(BUILTIN_SYSTEMS).collect();
        support::check_selection("--rows", &arguments.rows, &scenarios);
        support::check_selection("--peers", &arguments.peers, &systems);
        if arguments.also.iter().any(|also| !also.contains('=')) {
            return Err("--also: NAME=[BINARY][,ARGUMENT...]".to_owned());
        }
        Ok(arguments)
    }

    fn is_selected(&self, scenario: &str) -> bool {
        support::is_selected(&self.rows, scenario)
    }

    /// `--peers` cannot exclude the hives of `--also`, or the hive with a lease.
    fn is_compared(&self, system: &str) -> bool {
        let is_selectable = COMPETITORS.iter().any(|competitor| competitor.name == system)
            || BUILTIN_SYSTEMS.contains(&system);
        !is_selectable || support::is_selected(&self.peers, system)
    }

    fn setup(&self, threads: usize, descriptors: u64) -> Setup {
        Setup {
            binary: exe(),
            hive_args: self.hive_arg.clone(),
            threads,
            idle_connections: self.idle.min(Setup::max_idle_connections(descriptors)),
            descriptors,
        }
    }
}

fn main() {
    if let Some(result) = run_as_bare_proxy() {
        return eprintln!("{result:?}");
    }
    let arguments = Arguments::parse_and_validate().unwrap_or_else(|reason| {
        eprintln!("{reason}");
        std::process::exit(64);
    });
    let descriptors = raise_descriptor_limit(arguments.idle);
    if arguments.is_selected("idle") && Setup::max_idle_connections(descriptors) < arguments.idle {
        let max_idle = Setup::max_idle_connections(descriptors);
        println!(
            "- only {max_idle} idle connections: a process may open {descriptors} descriptors"
        );
    }
    let mut failures = Vec::new();
    for threads in &arguments.threads {
        let setup = arguments.setup(*threads, descriptors);
        let mut reports = Vec::new();
        if SCENARIOS.iter().any(|scenario| arguments.is_selected(scenario.name)) {
            reports.push(measure(&arguments, &setup, &mut failures));
        }
        let (rounds, duration) = (arguments.rounds, Duration::from_millis(arguments.span));
        if arguments.is_selected(durable::DURABLE_SCENARIO) {
            let dir = arguments.out.join(format!("threads-{threads}"));
            let calls_dir = arguments.is_selected("calls").then_some(dir.as_path());
            reports.push(durable::measure(&setup, &arguments.also, (rounds, duration), calls_dir));
        }
        if arguments.is_selected(delay::DELAY_SCENARIO) {
            reports.push(delay::measure(&setup, rounds, duration));
        }
        let keep = |report: io::Result<Report>| {
            report.map_err(|error| failures.push(error.to_string())).ok()
        };
        let reports: Vec<Report> = reports.into_iter().filter_map(keep).collect();
        reports.iter().for_each(|report| eprintln!("{}", report.text()));
        println!("- threads of each proxy: {threads}");
        page::print_tables(&reports);
    }
    failures.iter().for_each(|failure| println!("FAILED: {failure}"));
    std::process::exit(i32::from(!failures.is_empty()));
}

/// Runs this program as one of the bare proxies; `None` if its arguments do not ask for that.
fn run_as_bare_proxy() -> Option<io::Result<()>> {
    let mut args = std::env::args().skip(1);
    let flag = args.next()?;
    let addresses: Vec<_> = args.map(|arg| arg.parse().ok()).collect::<Option<_>>()?;
    Some(match (flag.as_str(), &addresses[..]) {
        (bare::BARE_FLAG, &[listen, redis]) => bare::serve(listen, redis),
        (bare_durable::RELAY_FLAG, &[listen, redis, acks]) => {
            bare_durable::serve(listen, redis, acks)
        }
        (bare_durable::CONFIRM_FLAG, &[redis, acks]) => bare_durable::confirm(redis, acks),
        _ => return None,
    })
}

/// Raises the limit on open files as far as `idle` connections need and the machine allows. Returns
/// the new limit.
fn raise_descriptor_limit(idle: usize) -> u64 {
    let needed = 2 * idle as u64 + 1000;
    let hard = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let raised = Rlimit { current: Some(needed), maximum: Some(needed.max(hard)) };
    if setrlimit(Resource::Nofile, raised).is_ok() {
        return needed;
    }
    let limit = needed.min(hard);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum: Some(hard) });
    limit
}

/// Starts the systems. The hive starts first, because the other proxies forward to its Redis.
fn start_systems(arguments: &Arguments, setup: &Setup) -> io::Result<Vec<System>> {
    let hive = System::start_hive(HIVE, &[], setup)?;
    let mut systems = vec![System::direct(&hive)];
    let temp_dir = std::env::temp_dir();
    for competitor in COMPETITORS.iter().filter(|competitor| arguments.is_compared(competitor.name))
    {
        if arguments.peers.is_empty() && competitor.find_program().is_err() {
            println!("- {}: not installed, so not compared", competitor.name);
            continue;
        }
        systems.push(System::start_competitor(competitor, &hive, &temp_dir, setup)?);
        println!("- {}: {}", competitor.name, competitor.version()?);
    }
    if arguments.is_compared(BARE) {
        systems.push(System::start_bare(&hive, &temp_dir)?);
    }
    systems.push(hive);
    if arguments.is_compared(SHARED) {
        systems.push(System::start_hive(
            SHARED,
            &[String::new(), "--pool-mode=shared".to_owned()],
            setup,
        )?);
    }
    for (name, command) in arguments.also.iter().filter_map(|also| also.split_once('=')) {
        let args: Vec<String> = command.split(',').map(str::to_owned).collect();
        systems.push(System::start_hive(name, &args, setup)?);
    }
    Ok(systems)
}

/// In each round, runs every scenario once on every system. The order of the systems rotates.
fn measure(arguments: &Arguments, setup: &Setup, failures: &mut Vec<String>) -> io::Result<Report> {
    let mut systems = start_systems(arguments, setup)?;
    let mut report = Report { threads: setup.threads, ..Report::default() };
    let names = systems.iter().map(|system| system.name.clone());
    report.systems = names.filter(|name| arguments.is_compared(name)).collect();
    let params = RunParams {
        duration: Duration::from_millis(arguments.span),
        idle_connections: setup.idle_connections,
        out_dir: arguments.out.join(format!("threads-{}", setup.threads)),
    };
    let scenarios: Vec<&Scenario> =
        SCENARIOS.iter().filter(|scenario| arguments.is_selected(scenario.name)).collect();
    for round in 0..arguments.rounds {
        for (index, scenario) in
            scenarios.iter().enumerate().filter(|(_, scenario)| round < scenario.max_rounds)
        {
            // The hive with a lease runs only for its own scenario, so that it takes no CPU from
            // the others.
            let uses_lease = scenario.name == LEASE_SCENARIO;
            if uses_lease {
                systems.push(System::start_hive(LEASED, &[], setup)?);
            }
            let system_count = systems.len();
            for turn in 0..system_count {
                let system = &mut systems[(turn + round + index) % system_count];
                if arguments.is_compared(&system.name) && (scenario.applies_to)(system) {
                    run_scenario(round, scenario, &params, system, &mut report, failures);
                }
            }
            systems.truncate(system_count - usize::from(uses_lease));
        }
        save_report(arguments, &report);
    }
    if arguments.is_selected(LEASE_SCENARIO) {
        report.systems.push(LEASED.to_owned());
    }
    Ok(report)
}

/// If the scenario fails, the proxy is restarted, so that the failure does not spoil later results.
fn run_scenario(
    round: usize,
    scenario: &Scenario,
    params: &RunParams,
    system: &mut System,
    report: &mut Report,
    failures: &mut Vec<String>,
) {
    let name = system.name.clone();
    let started = Instant::now();
    match (scenario.run)(params, system) {
        Ok(measurements) => {
            let seconds = started.elapsed().as_secs_f64();
            let values =
                measurements.iter().map(|measurement| format!(" {:.1}", measurement.value));
            eprintln!(
                "{:3} {:9} {name:12} {seconds:5.1} s:{}",
                round + 1,
                scenario.name,
                values.collect::<String>()
            );
            let sample = |measurement| Sample { round, system: name.clone(), measurement };
            report.samples.extend(measurements.into_iter().map(sample));
        }
        Err(error) => {
            let mut failure =
                format!("{} of {name} in round {}: {error}", scenario.name, round + 1);
            if let Err(error) = system.restart() {
                failure.push_str(&format!("; and then: {error}"));
            }
            eprintln!("FAILED: {failure}\n{}", system.log_tail());
            failures.push(failure);
        }
    }
}

/// Saves the samples after each round, so that an interrupted run still has results.
fn save_report(arguments: &Arguments, report: &Report) {
    let path = arguments.out.join(format!("threads-{}.json", report.threads));
    let written = std::fs::create_dir_all(&arguments.out)
        .and_then(|()| std::fs::write(&path, report.json().to_string()));
    if let Err(error) = written {
        eprintln!("{}: {error}", path.display());
    }
}
