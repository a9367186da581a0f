//! The program that tests of whole hives run.

use std::path::PathBuf;

/// `HIVE_BIN`, or the program that was built with this test.
pub fn exe() -> PathBuf {
    std::env::var_os("HIVE_BIN").unwrap_or(env!("CARGO_BIN_EXE_redis-hive").into()).into()
}
