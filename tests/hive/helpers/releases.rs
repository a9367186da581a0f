//! Finds the programs of earlier releases.

use std::path::PathBuf;

use hive_test_support::prerequisites::skip_unless_ci;
use hive_test_support::process::built_exe;

/// The release in `HIVE_RELEASED_BIN`, or else the latest one; `None` if the test is skipped
/// without it.
pub fn released_exe() -> Option<PathBuf> {
    std::env::var_os("HIVE_RELEASED_BIN").map(PathBuf::from).or_else(|| find_release("e7f5303d"))
}

/// For tests of what only the first release lacks. Only `tests/run matrix` builds it.
pub fn first_release_exe() -> Option<PathBuf> {
    find_release("bac9fb5")
}

fn find_release(commit: &str) -> Option<PathBuf> {
    let built = built_exe();
    let target_dir = built.ancestors().nth(2).expect("cargo builds into target/PROFILE");
    let program = target_dir.join(format!("released-{commit}/redis-hive"));
    if program.is_file() {
        return Some(program);
    }
    skip_unless_ci(format!("a released version is missing: run tests/released {commit}"));
    None
}
