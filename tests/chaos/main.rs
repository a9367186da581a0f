//! Whole hives on real Redis servers in network namespaces, under load, while things break.
//!
//! `plan` lists the jobs, `runner` starts their hives, and `step` runs one step and checks its
//! result. `pairs` holds the table of operations, and the other files hold the steps. A short run
//! injects each fault once, and adds a random mix and a few rows of the table.
//!
//! - `HIVE_PAIRS=all`: runs only the table. `HIVE_PAIRS=durable,restore` selects the rows with
//!   these values, and five values run any combination.
//! - `HIVE_OUTAGES=200`: runs only this many outages of hives with volumes. In half of them all
//!   nodes end, and in the others each Redis and each sidecar fails by itself during an upgrade.
//! - `HIVE_CHAOS_MINUTES=60`: adds the steps for long runs, and random operations and faults until
//!   the time is over.
//! - `HIVE_CHAOS_SEED=N`: the seed of the run; each random round adds its number.
//! - `HIVE_CHAOS_ONLY=TEXT`: runs only the hives and steps whose names contain the text.
//! - `HIVE_CHAOS_JOBS=N`: how many hives run at once.
//! - `HIVE_CHAOS_LOG=debug`: the log level of the sidecars; `HIVE_DEV_KEEP=1` keeps their logs.
//! - `HIVE_BIN=/path/to/redis-hive`: another program than the one that was built with this test.
//! - `HIVE_TEST_POOL_MODE=shared` or `session`: the pool mode of all nodes, which otherwise
//!   alternate.
//! - `HIVE_TEST_REDIS_SERVER=NAME`: another server than the chart's.

mod confirmed_writes;
mod crashes;
mod delay_relay;
mod durable;
mod freezes;
mod lasting_faults;
mod network_faults;
mod outages;
mod pairs;
mod plan;
mod quorum;
mod random_faults;
mod runner;
mod self_checks;
mod separate_faults;
mod status_audit;
mod step;
mod summary;
mod volumes;

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hive_test_support::namespaces::{check_namespaces, isolate_command};
use hive_test_support::prerequisites::skip;
use hive_test_support::servers::server_path;
use runner::Runner;
use summary::RunSummary;

/// The files of a job are in the tmpfs of its namespaces, so that a slow disk cannot stall the nodes.
const WORK_DIR: &str = "/run/chaos";

/// Hives wait most of their time, but more than this disturb each other on two cores.
const DEFAULT_PARALLEL_JOBS: u64 = 3;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        // This program starts itself as a delay relay, and once for each job.
        ["--relay", ms, ip] => delay_relay::run_delay_relay(ms, ip),
        ["--job", job, seed, server] => match (job.parse(), seed.parse()) {
            (Ok(job), Ok(seed)) => run_job(job, seed, Path::new(server)),
            _ => ExitCode::FAILURE,
        },
        // Test runners first ask for the list of tests.
        _ if args.contains(&"--list") => {
            println!("chaos: test");
            ExitCode::SUCCESS
        }
        _ => run_all(),
    }
}

/// Runs all jobs, several at a time, and adds up their summaries.
fn run_all() -> ExitCode {
    let ready = server_path("hive").and_then(|server| check_namespaces().map(|()| server));
    let Ok(server) = ready.map_err(skip) else { return ExitCode::SUCCESS };
    let seed = plan::env_number("HIVE_CHAOS_SEED").unwrap_or(1);
    println!("chaos against {}, seed {seed}: HIVE_CHAOS_SEED={seed} repeats it", server.display());
    let fixed_jobs = match plan::fixed_jobs(seed) {
        Ok(jobs) => jobs.len() as u64,
        Err(reason) => {
            eprintln!("{reason}");
            return ExitCode::FAILURE;
        }
    };
    let (start, next_job) = (Instant::now(), AtomicU64::new(0));
    let run_jobs = |worker: u64| {
        let mut summary = RunSummary::default();
        loop {
            let job = next_job.fetch_add(1, Ordering::Relaxed);
            if job >= fixed_jobs && start.elapsed() >= Duration::from_secs(60 * plan::minutes()) {
                return summary;
            }
            summary += spawn_job(worker, job, seed, &server).ok().flatten().unwrap_or_else(crashed);
        }
    };
    let mut summary = RunSummary::default();
    std::thread::scope(|scope| {
        let workers = 0..plan::env_number("HIVE_CHAOS_JOBS").unwrap_or(DEFAULT_PARALLEL_JOBS);
        let workers: Vec<_> = workers.map(|worker| scope.spawn(move || run_jobs(worker))).collect();
        workers
            .into_iter()
            .for_each(|worker| summary += worker.join().unwrap_or_else(|_| crashed()));
    });
    if summary.has_too_many_skips() {
        println!("FAILED: more than a tenth of the steps were skipped");
        summary.failed += 1;
    }
    // The last line counts skipped steps as passed, as `cargo test` does with the skipped tests of
    // this project.
    let (passed, failed) = (summary.passed as usize + summary.skipped.len(), summary.failed);
    let result = if failed == 0 { "ok" } else { "FAILED" };
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    print!("{minutes:.0} minutes with {}\n{}", server.display(), summary.describe());
    for step in &summary.skipped {
        println!("==== SKIPPED: chaos, {step}");
    }
    println!("test result: {result}. {passed} passed; {failed} failed; seed {seed}");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The summary of a job that ended without one.
fn crashed() -> RunSummary {
    RunSummary { failed: 1, ..RunSummary::default() }
}

/// Runs one job as a child process, prints its output, and returns its summary.
fn spawn_job(
    worker: u64,
    job: u64,
    seed: u64,
    server: &Path,
) -> std::io::Result<Option<RunSummary>> {
    let mut command = isolate_command();
    command.arg(std::env::current_exe()?);
    command.args(["--job", &job.to_string(), &seed.to_string()]).arg(server);
    // The client library parses all certificates of the system for each TLS connection, although
    // it then uses ours. That would take the CPU from the hive.
    command.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut summary = None;
    for line in child.stdout.take().map(BufReader::new).into_iter().flat_map(BufReader::lines) {
        let line = line?;
        match line.strip_prefix("summary ") {
            Some(text) => summary = serde_json::from_str(text).ok(),
            None => println!("{worker}| {line}"),
        }
    }
    child.wait()?;
    Ok(summary)
}

/// The main function of a job.
fn run_job(job: u64, seed: u64, server: &Path) -> ExitCode {
    raise_priority();
    let dir = Path::new(WORK_DIR);
    std::fs::create_dir(dir).expect("a directory");
    let mut runner = Runner::new(server, dir, seed);
    match plan::fixed_jobs(seed).unwrap_or_default().get(job as usize) {
        Some(run) => run(&mut runner),
        None => plan::run_random_round(&mut runner, seed + job),
    }
    let summary = runner.summary;
    if summary.failed > 0 || std::env::var_os("HIVE_DEV_KEEP").is_some() {
        match save_logs(dir) {
            Ok(log_dir) => println!("the logs of all nodes are kept in {}", log_dir.display()),
            Err(e) => println!("the logs of all nodes cannot be kept: {e}"),
        }
    }
    println!("summary {}", serde_json::json!(summary));
    ExitCode::SUCCESS
}

/// The steps have limits in real time, so other programs must not take the CPU from the hives. All
/// threads and processes inherit the priority. Only root may raise it.
fn raise_priority() {
    const NICE: i32 = -10;
    let _ = rustix::process::setpriority_process(None, NICE);
    // With autogroups, that priority only counts within a session. The job starts its own session,
    // so that the priority of the user's terminal stays as it is.
    if rustix::process::setsid().is_ok() {
        let _ = std::fs::write("/proc/self/autogroup", NICE.to_string());
    }
}

/// Copies all logs out of the tmpfs, so that they outlive this process.
fn save_logs(dir: &Path) -> std::io::Result<PathBuf> {
    let log_dir =
        std::env::temp_dir().join(format!("redis-hive-chaos-{:x}", hive_net::random_u64()));
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder)?.flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "log") {
                let to = log_dir.join(path.strip_prefix(dir).unwrap_or(&path));
                to.parent().map(std::fs::create_dir_all).transpose()?;
                std::fs::copy(&path, to)?;
            }
        }
    }
    Ok(log_dir)
}
