//! The commands that the charts run before an upgrade or a rollback, when no node answers them.

use std::process::Command;

use hive_test_support::dropping_server::{Ending, start_dropping_server};
use hive_test_support::process::{built_exe, combined_output, run_command};
use hive_test_support::redis_server::unused_address;

const CHECKS: [&[&str]; 2] = [&["status", "--before-rollout"], &["cluster", "check-drained", "3"]];

fn run_check(check: &[&str], addr: &str) -> (Option<i32>, String) {
    let mut command = Command::new(built_exe());
    let output = run_command(command.env_clear().args(check).args(["--http", addr]), b"");
    (output.status.code(), combined_output(&output))
}

#[test]
fn a_check_passes_if_nothing_accepts_its_connection() {
    for check in CHECKS {
        let (code, output) = run_check(check, &unused_address().to_string());
        assert_eq!(code, Some(0), "{check:?}: {output}");
    }
}

#[test]
fn a_check_fails_and_names_the_cure_if_a_mesh_drops_its_connection() {
    for check in CHECKS {
        for ending in [Ending::Close, Ending::Reset] {
            let (code, output) = run_check(check, &start_dropping_server(ending));
            assert_eq!((code, output.lines().count()), (Some(1), 1), "{check:?}: {output}");
            assert!(output.contains("#in-a-service-mesh"), "{ending:?}: {output}");
        }
    }
}
