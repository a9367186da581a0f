//! The program that tests of whole hives run.

use std::path::PathBuf;

use rustix::process::{Resource, getrlimit, setrlimit};

/// `HIVE_BIN`, or the program that was built with this test.
pub fn exe() -> PathBuf {
    std::env::var_os("HIVE_BIN").map_or_else(built_exe, PathBuf::from)
}

/// The program that was built with this test. Cargo puts it one folder above the test programs.
pub fn built_exe() -> PathBuf {
    let test = std::env::current_exe().expect("the path of this test");
    test.ancestors().nth(2).expect("a folder of cargo").join("redis-hive")
}

/// Raises the limit of this process as far as it may; what it is now.
pub fn raise_open_files() -> u64 {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // If this fails, the old limit is returned.
    let _ = setrlimit(Resource::Nofile, limit);
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
