//! Reads the files of the checkout.

use std::path::PathBuf;
use std::process::Command;

use hive_test_support::files::repo_root;

/// Reads a file by its path from the root of the checkout.
pub fn read_file(path: &str) -> String {
    std::fs::read_to_string(repo_root().join(path))
        .unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Every file that git tracks.
pub fn tracked_files() -> Vec<PathBuf> {
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(repo_root()).output();
    let listed = listed.expect("git lists the files").stdout;
    let names = String::from_utf8(listed).expect("names are text");
    names.split_terminator('\0').map(|name| repo_root().join(name)).collect()
}
