//! Clients keep all CPUs busy for minutes, and no node may be considered dead at the default
//! timeouts.
//!
//! Every client thread has a connection to both endpoints of all three nodes, and sends pipelines of
//! `SET` and `GET` without a pause. The run fails if a node reports another leader, master or epoch
//! than at the start, or if a journal has a new entry. A peer that is silent for `--peer-timeout`
//! would cause an election.

mod clients;
#[path = "../support/mod.rs"]
mod support;

use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Parser;
use clients::{BusyClients, Endpoint};
use hive_test_support::agreement::Agreement;
use hive_test_support::hive::TestHive;

use crate::support::table::Table;

/// How often the status of every node is read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// If the CPUs were idle for longer, they were not saturated, and the run proves nothing.
const MAX_IDLE_PERCENT: f64 = 10.0;

/// Saturates a hive of three nodes.
#[derive(Parser)]
struct Arguments {
    /// Duration of the load
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,
    /// Client threads for each CPU, each with a connection to every endpoint
    #[arg(long, default_value_t = 8)]
    threads: usize,
    /// One more argument for every sidecar, for example --hive-arg=--log-level=debug
    #[arg(long, allow_hyphen_values = true)]
    hive_arg: Vec<String>,
}

fn main() -> ExitCode {
    let arguments: Arguments = support::parse_arguments("saturation");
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
    let load = BusyClients::start(arguments.threads * cpus, &endpoints);
    let mut observations = Observations::default();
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
        eprintln!("NOT SATURATED: {idle:.1} % of the CPUs were idle, so the run proves nothing");
        return ExitCode::FAILURE;
    }
    if is_stable { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The number of transitions in a node's journal.
fn count_transitions(hive: &TestHive, host: u8) -> usize {
    let status = hive.status(host);
    status.and_then(|status| Some(status["transitions"].as_array()?.len())).unwrap_or_default()
}

/// What the statuses have shown during the load.
#[derive(Default)]
struct Observations {
    polls: u64,
    /// The number of statuses with another leader, master or epoch than at the start.
    elections: u64,
    /// The number of statuses that did not arrive in time.
    timeouts: u64,
    /// The longest silence of any peer in each [`PROGRESS_INTERVAL`], in milliseconds.
    peer_silence: Vec<f64>,
    idle_percent: f64,
}

impl Observations {
    fn watch(
        &mut self,
        hive: &TestHive,
        before: Agreement,
        load: &BusyClients,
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
                     of {} statuses late",
                    started.elapsed().as_secs(),
                    self.elections,
                    self.timeouts,
                    self.polls
                );
                self.peer_silence.push(worst as f64);
                (reported_at, worst, requests) = (Instant::now(), 0, done);
            }
        }
        if worst > 0 {
            self.peer_silence.push(worst as f64);
        }
        self.idle_percent = cpu.idle_percent_since();
    }

    /// Reads a node's status, and returns the longest silence of its peers in milliseconds.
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
        let mut table = Table::new("all CPUs busy for");
        let row = &format!("{} minutes", duration.as_secs_f64() / 60.0);
        table.add(row, "requests/s", requests as f64 / duration.as_secs_f64());
        for silence in self.peer_silence {
            table.add(row, "longest silence of a peer in 15 s, ms", silence);
        }
        table.count(row, "changes of leader", new_transitions);
        table.count(row, "errors", errors as usize);
        table.print();
    }
}

/// The idle ticks and the total ticks of all CPUs.
struct CpuTime(u64, u64);

impl CpuTime {
    fn now() -> CpuTime {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let line = stat.lines().next().unwrap_or_default();
        let ticks: Vec<u64> = line.split_whitespace().filter_map(|n| n.parse().ok()).collect();
        // The columns are user, nice, system, idle, iowait, and so on.
        let idle = ticks.iter().skip(3).take(2).sum();
        CpuTime(idle, ticks.iter().take(8).sum())
    }

    fn idle_percent_since(&self) -> f64 {
        let CpuTime(idle, all) = CpuTime::now();
        100.0 * (idle - self.0) as f64 / (all - self.1).max(1) as f64
    }
}
