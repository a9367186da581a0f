//! The program that libFuzzer runs. `tests/fuzz/run` builds it, and names the target in
//! `HIVE_FUZZ_TARGET`.

#![no_main]

use std::sync::LazyLock;

use hive_test_support::fuzz_targets::{TARGETS, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("HIVE_FUZZ_TARGET").expect("HIVE_FUZZ_TARGET is set");
    TARGETS.iter().find(|(known, _)| *known == name).expect("a fuzz target").1
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| TARGET(bytes));
