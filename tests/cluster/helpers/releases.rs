//! Finds the programs of earlier releases.

use std::path::PathBuf;

use hive_test_support::prerequisites::skip_unless_ci;
use hive_test_support::process::built_exe;

/// The first release, which `tests/released` builds; `None` if the test is skipped without it.
pub fn first_release_exe() -> Option<PathBuf> {
    let built = built_exe();
    let target_dir = built.ancestors().nth(2).expect("cargo builds into target/PROFILE");
    let program = target_dir.join("released/redis-hive");
    if program.is_file() {
        return Some(program);
    }
    skip_unless_ci("the released version is missing: run tests/released");
    None
}

/// The release in `HIVE_RELEASED_BIN`, or else the first one. Tests of what only the first release
/// lacks call [`first_release_exe`].
pub fn released_exe() -> Option<PathBuf> {
    std::env::var_os("HIVE_RELEASED_BIN").map(PathBuf::from).or_else(first_release_exe)
}
