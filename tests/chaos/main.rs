//! Whole hives on real Redis servers in network namespaces, under load, while things break.
//!
//! Without arguments a fixed list of faults is worked through, each once, and one mix by a seed.
//! - `HIVE_CHAOS_MINUTES=60`: then the long ones and further mixes until the time is over.
//! - `HIVE_CHAOS_SEED=N`: the seed of the first mix; each further one takes the next number.
//! - `HIVE_CHAOS_ONLY=TEXT`: only the hives and steps whose names contain it.
//! - `HIVE_CHAOS_LOG=debug`: how much the sidecars write; `HIVE_DEV_KEEP=1` keeps their logs.
//! - `HIVE_BIN=/path/to/redis-hive`: another program than the one that was built with this test.
//! - `HIVE_TEST_POOL_MODE=shared` or `session`: the pool mode of all nodes, instead of one for every second node.
//! - `HIVE_TEST_REDIS_SERVER=/path/to/redis-server`: another server than the one in PATH.

use hive_test_support::chaos::lab;
mod confirmed;
mod crash;
mod durable;
mod freeze;
mod judge;
mod mix;
mod plan;
mod planned;
mod quorum;
mod relay;
use hive_test_support::rng;
mod run;
mod score;
mod wires;

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use redis_hive::cli::dev::nodes::find_redis_server;
use score::Score;

/// What the names of all our folders begin with.
const PREFIX: &str = "redis-hive-chaos-";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        // This binary is also the relay that it puts beside a node, and each lane of itself.
        ["--relay", ms, ip] => relay::main(ms, ip),
        ["--lane", lane, seed, server] => match (lane.parse(), seed.parse()) {
            (Ok(lane), Ok(seed)) => run_lane(lane, seed, Path::new(server)),
            _ => ExitCode::FAILURE,
        },
        // Runners of tests ask first what there is.
        _ if args.contains(&"--list") => {
            println!("chaos: test");
            ExitCode::SUCCESS
        }
        _ => run_all(),
    }
}

/// Runs all lanes at once and adds up what they say.
fn run_all() -> ExitCode {
    let server = std::env::var_os("HIVE_TEST_REDIS_SERVER").map(PathBuf::from);
    let ready = server.map_or_else(find_redis_server, Ok).and_then(|s| lab::way().map(|_| s));
    let server = match ready {
        Ok(server) => server,
        Err(why) if std::env::var("CI").is_ok_and(|ci| ci == "true") => {
            eprintln!("chaos cannot run: {why}");
            return ExitCode::FAILURE;
        }
        Err(why) => {
            eprintln!("SKIPPED, NOTHING WAS TESTED: {why}");
            return ExitCode::SUCCESS;
        }
    };
    let given = std::env::var("HIVE_CHAOS_SEED").ok().and_then(|v| v.parse::<u64>().ok());
    let clock = || std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let seed = given.unwrap_or_else(|| clock().map_or(1, |t| t.as_millis() as u64 % 1_000_000));
    println!("chaos against {}, seed {seed}: HIVE_CHAOS_SEED={seed} repeats it", server.display());
    let lanes: Vec<_> = (0..plan::LANES)
        .map(|lane| {
            let server = server.clone();
            std::thread::spawn(move || follow(lane, seed, &server))
        })
        .collect();
    let start = Instant::now();
    let mut score = Score::default();
    for lane in lanes {
        // A lane without a result has failed.
        let ended = lane.join().ok().and_then(Result::ok).flatten();
        score += ended.unwrap_or_else(|| Score { failed: 1, ..Score::default() });
    }
    let Score { passed, failed, disturbed, .. } = score;
    let verdict = if failed == 0 { "ok" } else { "FAILED" };
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    print!("{minutes:.0} minutes with {}\n{}", server.display(), score.summary());
    if disturbed > 0 {
        println!("{disturbed} steps were not judged: the machine was too busy in each attempt");
    }
    println!("test result: {verdict}. {passed} passed; {failed} failed; seed {seed}");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs one lane, prints what it says, and returns its score.
fn follow(lane: u64, seed: u64, server: &Path) -> std::io::Result<Option<Score>> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--lane", &lane.to_string(), &seed.to_string()]).arg(server);
    // The end of its input tells it that this process is gone.
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut score = None;
    for line in child.stdout.take().map(BufReader::new).into_iter().flat_map(BufReader::lines) {
        let line = line?;
        match line.strip_prefix("score ") {
            Some(text) => score = serde_json::from_str(text).ok(),
            None => println!("{lane}| {line}"),
        }
    }
    child.wait()?;
    // What was mounted there is gone with it.
    let _ = std::fs::remove_dir(std::env::temp_dir().join(format!("{PREFIX}{}", child.id())));
    Ok(score)
}

/// One lane, in its namespaces.
fn run_lane(lane: u64, seed: u64, server: &Path) -> ExitCode {
    if let Err(why) = lab::enter() {
        eprintln!("chaos cannot run: {why}");
        return ExitCode::FAILURE;
    }
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    });
    let dir = match files() {
        Ok(dir) => dir,
        Err(e) => {
            eprintln!("chaos cannot write its files: {e}");
            return ExitCode::FAILURE;
        }
    };
    let score = plan::run(server, &dir, lane, seed);
    if score.failed > 0 || std::env::var_os("HIVE_DEV_KEEP").is_some() {
        match keep(&dir) {
            Ok(kept) => println!("the logs of all nodes are kept in {}", kept.display()),
            Err(e) => println!("the logs of all nodes cannot be kept: {e}"),
        }
    }
    println!("score {}", serde_json::json!(score));
    ExitCode::SUCCESS
}

/// A folder for the files of this run, in memory and gone with this process; it is named after it,
/// and the empty ones that earlier runs left are removed.
fn files() -> std::io::Result<PathBuf> {
    let all = std::env::temp_dir();
    for entry in std::fs::read_dir(&all)?.flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|n| n.strip_prefix(PREFIX));
        if pid.is_some_and(|pid| !PathBuf::from(format!("/proc/{pid}")).exists()) {
            // Only an empty one can be removed so; one that holds logs stays.
            let _ = std::fs::remove_dir(entry.path());
        }
    }
    let dir = all.join(format!("{PREFIX}{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    lab::in_memory(&dir)?;
    Ok(dir)
}

/// Copies all logs to where they outlive this process.
fn keep(dir: &Path) -> std::io::Result<PathBuf> {
    let kept = std::env::temp_dir().join(format!("{PREFIX}{}-logs", std::process::id()));
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder)?.flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "log") {
                let to = kept.join(path.strip_prefix(dir).unwrap_or(&path));
                to.parent().map(std::fs::create_dir_all).transpose()?;
                std::fs::copy(&path, to)?;
            }
        }
    }
    Ok(kept)
}
