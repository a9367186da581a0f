//! Finds the programs of earlier releases, and the files that they have stored.

use std::path::PathBuf;

use crate::files::repo_root;
use crate::prerequisites::skip;
use crate::process::built_exe;

/// The default of `tests/released`.
pub const LATEST_RELEASE: &str = "5c09dc77";

/// The release in `HIVE_RELEASED_BIN`, or else the latest one; `None` if the test is skipped
/// without it.
pub fn released_exe() -> Option<PathBuf> {
    let chosen = std::env::var_os("HIVE_RELEASED_BIN").map(PathBuf::from);
    chosen.or_else(|| find_release(LATEST_RELEASE))
}

/// For tests of what only the first release lacks.
pub fn first_release_exe() -> Option<PathBuf> {
    find_release("bac9fb5")
}

/// The program that `tests/released` has built from this commit, or `None` after skipping.
pub fn find_release(commit: &str) -> Option<PathBuf> {
    let built = built_exe();
    let target_dir = built.ancestors().nth(2).expect("cargo builds into target/PROFILE");
    let program = target_dir.join(format!("released-{commit}/redis-hive"));
    if program.is_file() {
        return Some(program);
    }
    skip(format!("a released version is missing: run tests/released {commit}"));
    None
}

/// The folder with the volumes and backups that this release has written.
pub fn stored_by(commit: &str) -> PathBuf {
    repo_root().join("tests/stored").join(commit)
}

/// The commit and the program of the release whose files are to be recorded.
pub fn release_to_record() -> (String, PathBuf) {
    let commit = std::env::var("HIVE_TEST_RECORD").expect("HIVE_TEST_RECORD names a commit");
    let program = find_release(&commit).expect("the program of the release");
    (commit, program)
}
