//! Finds the programs that tests need, and skips a test visibly if one is missing.

use std::fmt::Display;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use crate::files::repo_root;

/// `tests/run` lists the lines that begin with this mark, and fails on them in CI.
pub(crate) const SKIP_MARK: &str = "==== SKIPPED: ";

/// Reports that the calling test, or a part of it, cannot run on this machine.
pub fn skip(reason: impl Display) {
    let line = format!("\n{SKIP_MARK}{}: {reason}\n", std::thread::current().name().unwrap_or("?"));
    // The test runner would hide what `eprintln!` prints.
    std::io::stderr().write_all(line.as_bytes()).expect("the skip is reported");
}

/// Whether `program` is in `PATH`. If not, the test is skipped.
pub fn has_program(program: &str) -> bool {
    let found = Command::new(program).arg("--help").output().is_ok();
    if !found {
        skip(format!("{program} is missing: run tests/run install"));
    }
    found
}

/// A program by the name that `tests/tools` prints, or `None` after skipping.
pub fn find_tool(name: &str) -> Option<PathBuf> {
    installed("tools", name).map_err(skip).ok()
}

/// A program that the script `tests/INSTALLER` has installed, or why it is missing.
pub(crate) fn installed(installer: &str, name: &str) -> Result<PathBuf, String> {
    let chosen = std::env::var_os(format!("HIVE_{}_DIR", installer.to_uppercase()));
    let dir = chosen.map_or_else(|| repo_root().join("target").join(installer), PathBuf::from);
    if dir.join(name).exists() {
        return Ok(dir.join(name));
    }
    Err(match std::fs::read_to_string(dir.join(format!("{name}.missing"))) {
        Ok(reason) => format!("{name} is missing, because {}", reason.trim()),
        Err(_) => format!("{name} is missing: run tests/{installer} {name}"),
    })
}
