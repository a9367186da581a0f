//! Finds the programs that tests need, and skips a test visibly if one is missing.

use std::cell::Cell;
use std::fmt::Display;
use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use hive_local::nodes::find_redis_server;

use crate::files::repo_root;

/// The servers that tests run against, as `tests/servers` names them.
pub const SERVER_NAMES: [&str; 4] = ["redis-6.2", "redis-system", "redis-8.8", "valkey-9.1"];

/// Reports that the calling test, or a part of it, cannot run on this machine.
pub fn skip(reason: impl Display) {
    thread_local!(static REPORTED: Cell<bool> = const { Cell::new(false) });
    // `tests/run` counts the lines with this mark, so each test may print only one of them.
    let mark = if REPORTED.replace(true) { "" } else { "==== " };
    let thread = std::thread::current();
    let line = format!("\n{mark}SKIPPED: {}: {reason}\n", thread.name().unwrap_or_default());
    // nextest hides all output of a test that passes, so `tests/run` names a file. `cargo test`
    // hides only what `eprintln!` prints.
    let append = |path| File::options().append(true).open(path).ok();
    let written = match std::env::var_os("HIVE_TEST_SKIPS").and_then(append) {
        Some(mut file) => file.write_all(line.as_bytes()),
        None => std::io::stderr().write_all(line.as_bytes()),
    };
    written.expect("the skip is reported");
}

/// Reports the test as skipped because something that can be installed is missing. If the variable
/// `CI` is set, the test fails instead.
#[track_caller]
pub fn skip_unless_ci(reason: impl Display) {
    let is_ci = std::env::var("CI").is_ok_and(|ci| !["", "0", "false"].contains(&ci.as_str()));
    assert!(!is_ci, "{reason}");
    skip(reason);
}

/// Whether `program` is in `PATH`. If not, calls [`skip_unless_ci`].
#[track_caller]
pub fn has_program(program: &str) -> bool {
    let found = Command::new(program).arg("--help").output().is_ok();
    if !found {
        skip_unless_ci(format!("{program} is missing: see deploy/local/install"));
    }
    found
}

/// The server for tests and benches that need any one: `HIVE_TEST_REDIS_SERVER`, or the one in
/// `PATH`.
pub fn redis_binary() -> Result<PathBuf, String> {
    std::env::var_os("HIVE_TEST_REDIS_SERVER")
        .map_or_else(find_redis_server, |path| Ok(path.into()))
}

/// The path of the Redis server for tests. If there is none, the test is skipped and gets `None`,
/// or fails in CI.
pub fn find_redis() -> Option<PathBuf> {
    redis_binary().map_err(skip_unless_ci).ok()
}

/// The server with one of the [`SERVER_NAMES`], or `None` after skipping.
pub fn find_server(name: &str) -> Option<PathBuf> {
    let dir = install_dir("HIVE_SERVERS_DIR", "target/servers");
    let path = if name == "redis-system" { "/usr/bin/redis-server".into() } else { dir.join(name) };
    // `tests/servers` writes the reason why it could not install a server into `missing-NAME`, or
    // into `missing` if the reason applies to all servers.
    let reasons = [dir.join(format!("missing-{name}")), dir.join("missing")];
    find_installed(name, path, &reasons, "tests/servers")
}

/// Each of the [`SERVER_NAMES`] that is installed, with its path.
pub fn installed_servers() -> impl Iterator<Item = (&'static str, PathBuf)> {
    SERVER_NAMES.into_iter().filter_map(|name| Some((name, find_server(name)?)))
}

/// A program by the name that `tests/tools` prints, or `None` after skipping.
pub fn find_tool(name: &str) -> Option<PathBuf> {
    let dir = install_dir("HIVE_TOOLS_DIR", "target/tools");
    find_installed(name, dir.join(name), &[dir.join("missing")], "tests/tools")
}

fn install_dir(variable: &str, default: &str) -> PathBuf {
    std::env::var_os(variable).map_or_else(|| repo_root().join(default), PathBuf::from)
}

/// Returns `path` if the program exists, and otherwise skips the test. In CI the test fails
/// instead, unless the script `installer` has explained in one of the files `reasons` why it cannot
/// install the program on this machine.
fn find_installed(
    name: &str,
    path: PathBuf,
    reasons: &[PathBuf],
    installer: &str,
) -> Option<PathBuf> {
    if path.exists() {
        return Some(path);
    }
    match reasons.iter().find_map(|file| std::fs::read_to_string(file).ok()) {
        Some(reason) => skip(format!("{name} is missing: {}", reason.trim())),
        None => skip_unless_ci(format!("{name} is missing: run {installer}")),
    }
    None
}
