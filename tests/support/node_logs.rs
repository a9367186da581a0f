//! What every harness does with the logs of its nodes at the end of a test.

use std::path::{Path, PathBuf};

/// Prints the ends of the logs below `dir` if the test has failed, and fails the test if a sidecar
/// has panicked.
pub fn check_logs(dir: &Path) {
    for log in log_files(dir).into_iter().filter(|_| std::thread::panicking()) {
        eprintln!("---- end of {}\n{}", log.display(), log_tail(&log));
    }
    let panics = find_panics(dir);
    for panic in &panics {
        eprintln!("---- A SIDECAR PANICKED: {panic}");
    }
    assert!(panics.is_empty() || std::thread::panicking(), "a sidecar panicked");
}

/// The logs in `dir` and its subdirectories, including those of processes that a test started
/// itself.
fn log_files(dir: &Path) -> Vec<PathBuf> {
    let list_dir = |dir: &Path| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|e| e.path()).collect::<Vec<_>>()
    };
    let mut files = list_dir(dir);
    files.extend(files.clone().iter().flat_map(|path| list_dir(path)));
    files.retain(|path| path.extension().is_some_and(|e| e == "log"));
    files.sort();
    files
}

/// The messages of all panics in the logs below `dir`.
pub(crate) fn find_panics(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for log in log_files(dir) {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        let mut lines = text.lines();
        while let Some(line) = lines.by_ref().find(|line| line.contains("panicked at")) {
            found.push(format!("{}: {line} {}", log.display(), lines.next().unwrap_or("")));
        }
    }
    found
}

/// The last lines of a log, without stack frames and without the lines of a fenced Redis that
/// retries its closed port every second.
fn log_tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let is_noise = |l: &&str| {
        let start = l.trim_start();
        start.starts_with("at ")
            || start.split_once(": ").is_some_and(|(n, _)| n.parse::<u8>().is_ok())
            || l.contains("Connecting to MASTER 127.0.0.1:1")
            || l.contains("sync started")
            || l.contains("socket for SYNC")
    };
    let lines: Vec<&str> = text.lines().filter(|l| !is_noise(l)).collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}
