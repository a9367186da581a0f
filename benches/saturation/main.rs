//! All CPUs busy with clients for minutes, at the default timings: nobody may be taken for dead.
//! `benches/README.md` says how to run it and how to read it.

#[path = "../support/figures.rs"]
#[allow(dead_code)]
mod figures;

mod load;

use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Parser;
use figures::{Budget, Metric};
use hive_test_support::hive::{Agreement, TestHive};
use load::{Endpoint, LoadGenerator};

/// How often all hives are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// What is said between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// With more idle CPU than this in percent nothing is shown.
const MAX_IDLE_PERCENT: f64 = 10.0;

/// Saturates a hive of three nodes.
#[derive(Parser)]
struct Arguments {
    /// How long
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Client threads for each CPU, each with a connection to every endpoint
    #[arg(long, default_value_t = 8)]
    threads: usize,
    /// One more argument for every sidecar, for example --hive-arg=--log-level=debug
    #[arg(long, allow_hyphen_values = true)]
    hive_arg: Vec<String>,
}

fn main() -> ExitCode {
    let command = std::iter::once("saturation".to_owned()).chain(figures::bench_args());
    let arguments = Arguments::parse_from(command);
    let hive = TestHive::with_options(3, |options| {
        options.sidecar_args.extend(arguments.hive_arg.iter().cloned())
    });
    let mut hive = hive.expect("a Redis server");
    let before = hive.wait_until_stable();
    let transitions_before: Vec<usize> =
        (1..=3).map(|host| count_transitions(&hive, host)).collect();
    let endpoints = |host: u8| {
        [(hive.write_addr(host), true), (hive.read_addr(host), false)]
            .map(|(addr, is_writable)| Endpoint { addr, is_writable })
    };
    let endpoints: Vec<Endpoint> = (1..=3).flat_map(endpoints).collect();
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let load = LoadGenerator::start(arguments.threads * cpus, &endpoints);
    let mut observations = Observations::new();
    let minutes = Duration::from_secs_f64(arguments.minutes * 60.0);
    observations.watch(&hive, before, &load, minutes);
    let (requests, errors) = (
        load.counters.requests.load(Ordering::Relaxed),
        load.counters.errors.load(Ordering::Relaxed),
    );
    drop(load);
    let after = hive.wait_until_stable();
    let new_transitions = (1..=3)
        .zip(transitions_before)
        .map(|(host, before)| count_transitions(&hive, host) - before)
        .sum();
    let is_stable = observations.elections == 0 && new_transitions == 0 && after == before;
    let idle = observations.idle_percent;
    observations.print(minutes, requests, errors, new_transitions);
    if idle > MAX_IDLE_PERCENT {
        eprintln!("NOT SATURATED: {idle:.1} % of the CPUs were idle, nothing is shown");
        return ExitCode::FAILURE;
    }
    if is_stable { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// What a hive has in its journal.
fn count_transitions(hive: &TestHive, host: u8) -> usize {
    let status = hive.status(host);
    status.and_then(|status| Some(status["transitions"].as_array()?.len())).unwrap_or_default()
}

/// What was seen of the hives meanwhile.
struct Observations {
    polls: u64,
    /// Looks at which another leader, master or epoch was stated than at the beginning.
    elections: u64,
    /// Statuses that did not come in time.
    timeouts: u64,
    /// The longest times, each in 15 s, since a peer had been heard, ms.
    peer_silence: Metric,
    /// CPU time nobody used, percent.
    idle_percent: f64,
}

impl Observations {
    fn new() -> Observations {
        let peer_silence =
            Metric::new("longest time since a peer was heard, in each 15 s", "ms", 0);
        Observations {
            polls: 0,
            elections: 0,
            timeouts: 0,
            peer_silence: peer_silence.with_budget(Budget::max(1000.0)),
            idle_percent: 0.0,
        }
    }

    fn watch(
        &mut self,
        hive: &TestHive,
        before: Agreement,
        load: &LoadGenerator,
        duration: Duration,
    ) {
        let (started, cpu) = (Instant::now(), CpuTime::now());
        let (mut reported_at, mut worst, mut requests) = (started, 0, 0);
        while started.elapsed() < duration {
            std::thread::sleep(POLL_INTERVAL);
            for host in 1..=3 {
                worst = worst.max(self.poll_status(hive, host, before));
            }
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                let done = load.counters.requests.load(Ordering::Relaxed);
                let rate = (done - requests) as f64 / reported_at.elapsed().as_secs_f64();
                eprintln!(
                    "{:4} s: {rate:.0} requests/s, peers heard within {worst} ms, {} elections, {} \
                     silent of {} looks",
                    started.elapsed().as_secs(),
                    self.elections,
                    self.timeouts,
                    self.polls
                );
                self.peer_silence.add(worst as f64);
                (reported_at, worst, requests) = (Instant::now(), 0, done);
            }
        }
        if worst > 0 {
            self.peer_silence.add(worst as f64);
        }
        self.idle_percent = cpu.idle_percent_since();
    }

    /// How long ago the peer was heard that was not heard for the longest time, ms.
    fn poll_status(&mut self, hive: &TestHive, host: u8, before: Agreement) -> u64 {
        self.polls += 1;
        let Some(status) = hive.status(host) else {
            self.timeouts += 1;
            return 0;
        };
        let ip = |host: u8| hive.ip(host).to_string();
        let is_unchanged = status["epoch"] == before.epoch
            && status["leader"] == ip(before.leader)
            && status["master"] == hive.redis_addr(before.master).to_string();
        self.elections += u64::from(!is_unchanged);
        let peers = status["peers"].as_array().into_iter().flatten();
        peers.filter_map(|peer| peer["last_heard_ms"].as_u64()).max().unwrap_or_default()
    }

    fn print(self, duration: Duration, requests: u64, errors: u64, new_transitions: usize) {
        let single_sample = |label: &str, unit, digits, value: f64| {
            let mut metric = Metric::new(label, unit, digits);
            metric.add(value);
            metric
        };
        let must_be_zero = |label: &str, value: f64| {
            single_sample(label, "", 0, value).with_budget(Budget::max(0.0))
        };
        let rate = requests as f64 / duration.as_secs_f64();
        let table = [
            must_be_zero(
                "looks at which a hive stated another leader, master or epoch",
                self.elections as f64,
            ),
            must_be_zero("transitions in the journals of all hives", new_transitions as f64),
            self.peer_silence,
            single_sample("statuses that took more than 500 ms", "", 0, self.timeouts as f64),
            must_be_zero("connections that clients lost", errors as f64),
            single_sample("requests a second", "", 0, rate),
            single_sample("idle CPU", "%", 1, self.idle_percent),
        ];
        let minutes = duration.as_secs_f64() / 60.0;
        figures::print_table(
            &format!("All CPUs busy with clients for {minutes:.1} minutes"),
            &table,
        );
    }
}

/// The ticks of all CPUs: idle ones, and all.
struct CpuTime(u64, u64);

impl CpuTime {
    fn now() -> CpuTime {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let line = stat.lines().next().unwrap_or_default();
        let ticks: Vec<u64> = line.split_whitespace().filter_map(|n| n.parse().ok()).collect();
        // user nice system idle iowait ...
        let idle = ticks.iter().skip(3).take(2).sum();
        CpuTime(idle, ticks.iter().take(8).sum())
    }

    /// Percent.
    fn idle_percent_since(&self) -> f64 {
        let CpuTime(idle, all) = CpuTime::now();
        100.0 * (idle - self.0) as f64 / (all - self.1).max(1) as f64
    }
}
