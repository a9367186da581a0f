//! The CPU time and memory of processes and threads, from `/proc`.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The CPU time that all threads of these processes have used. The scheduler counts it in
/// nanoseconds.
pub fn cpu_seconds(pids: &[u32]) -> f64 {
    pids.iter().flat_map(|pid| threads(*pid)).filter_map(|task| task_cpu_seconds(&task)).sum()
}

/// Like [`cpu_seconds`], for the threads of this process that have this name.
pub fn thread_cpu_seconds(name: &str) -> f64 {
    let has_name = |task: &PathBuf| read_or_empty(task.join("comm")).trim_end() == name;
    threads(std::process::id()).filter(has_name).filter_map(|task| task_cpu_seconds(&task)).sum()
}

/// `VmRSS` of a process. The kernel updates it lazily, so it is approximate.
pub fn resident_mib(pid: u32) -> f64 {
    kib_field(&read_or_empty(format!("/proc/{pid}/status")), "VmRSS:").unwrap_or(f64::NAN) / 1024.0
}

/// The exact resident memory of these processes. Fails if one of them has ended.
pub fn resident_kib(pids: &[u32]) -> io::Result<f64> {
    let rss_of = |pid: &u32| {
        let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
        kib_field(&text, "Rss:").ok_or_else(|| io::Error::other("smaps_rollup without Rss"))
    };
    pids.iter().map(rss_of).sum()
}

/// The process and all its descendants.
pub fn process_tree(root_pid: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all: Vec<u32> =
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    let parents: Vec<(u32, u32)> =
        all.iter().filter_map(|pid| Some((*pid, stat_field(*pid, 4)? as u32))).collect();
    let mut tree = vec![root_pid];
    let mut index = 0;
    while let Some(current) = tree.get(index).copied() {
        tree.extend(parents.iter().filter(|(_, parent)| *parent == current).map(|(pid, _)| *pid));
        index += 1;
    }
    tree
}

/// A field of `/proc/PID/stat`, by its number in proc(5).
fn stat_field(pid: u32, number: usize) -> Option<u64> {
    let stat = read_or_empty(format!("/proc/{pid}/stat"));
    // Field 2 is the name in parentheses, which may contain spaces.
    stat.rsplit(')').next()?.split_whitespace().nth(number - 3)?.parse().ok()
}

fn kib_field(text: &str, label: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

fn threads(pid: u32) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|task| task.path())
}

fn task_cpu_seconds(task: &Path) -> Option<f64> {
    let nanos: f64 =
        read_or_empty(task.join("schedstat")).split_whitespace().next()?.parse().ok()?;
    Some(nanos / 1e9)
}

fn read_or_empty(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
