//! What the benches share. Each bench includes this folder as its module `support`.

// No bench uses all of it.
#![allow(dead_code)]

pub mod exchange;
pub mod load;
pub mod table;
pub mod usage;
pub mod writer;

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_test_support::hive::TestHive;

/// Parses the command line of the bench with this name.
pub fn parse_arguments<T: clap::Parser>(name: &str) -> T {
    T::parse_from(std::iter::once(name.to_owned()).chain(table::bench_args()))
}

/// Exits with 64 (bad usage) if `flag` has selected a name that is not known.
pub fn check_selection(flag: &str, selected: &[String], known: &[&str]) {
    if let Some(unknown) = selected.iter().find(|name| !known.contains(&name.as_str())) {
        eprintln!("{flag} {unknown}: there are {}", known.join(", "));
        std::process::exit(64);
    }
}

/// An empty selection selects everything.
pub fn is_selected(selected: &[String], name: &str) -> bool {
    selected.is_empty() || selected.iter().any(|it| it == name)
}

pub fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

pub fn sidecar_pid(hive: &mut TestHive, host: u8) -> u32 {
    let node = hive.node(host).expect("the node exists");
    assert!(node.is_running(NodePart::Both), "a process of node {host} has ended");
    // The first id belongs to Redis.
    node.pids()[1]
}
