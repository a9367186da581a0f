//! What is printed when a test with a hive fails.

use std::path::{Path, PathBuf};

use super::TestHive;

impl Drop for TestHive {
    fn drop(&mut self) {
        let panics = self.panics();
        if std::thread::panicking() {
            for host in self.running_hosts() {
                let status = self.status(host).map(|s| s.to_string());
                eprintln!("---- status of {}: {}", self.ip(host), status.unwrap_or_default());
            }
            for log in self.log_files() {
                eprintln!("---- end of {}\n{}", log.display(), log_tail(&log));
            }
        }
        for panic in &panics {
            eprintln!("---- A SIDECAR PANICKED: {panic}");
        }
        assert!(panics.is_empty() || std::thread::panicking(), "a sidecar panicked");
    }
}

impl TestHive {
    /// All logs of all nodes, also those that a test made by itself.
    fn log_files(&self) -> Vec<PathBuf> {
        let list_dir = |dir: &Path| {
            let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
            entries.map(|e| e.path()).collect::<Vec<_>>()
        };
        let mut files = list_dir(self.dir());
        files.extend(files.clone().iter().flat_map(|path| list_dir(path)));
        files.retain(|path| path.extension().is_some_and(|e| e == "log"));
        files.sort();
        files
    }

    /// What panicking sidecars had to say.
    fn panics(&self) -> Vec<String> {
        let mut found = Vec::new();
        for log in self.log_files() {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let mut lines = text.lines();
            while let Some(line) = lines.by_ref().find(|l| l.contains("panicked at")) {
                found.push(format!("{} {line} {}", log.display(), lines.next().unwrap_or("")));
            }
        }
        found
    }
}

/// The last lines that tell something: neither stack frames nor fenced Redis servers that try
/// their closed port once a second.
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
