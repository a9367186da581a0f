//! The commands that the charts run before an upgrade or a rollback, when no node answers them.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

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

#[test]
fn a_check_tries_again_after_a_refused_connection() {
    for check in CHECKS {
        let addr = unused_address().to_string();
        let mut command = Command::new(built_exe());
        command.env_clear().env("HIVE_RETRY_FOR", "60s").args(check).args(["--http", &addr]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut attempts = BufReader::new(child.stdout.take().unwrap()).lines();
        attempts.next().expect("the first attempt is reported").unwrap();
        let listener = TcpListener::bind(&addr).unwrap();
        std::thread::spawn(move || listener.incoming().for_each(drop));
        let output = combined_output(&child.wait_with_output().unwrap());
        assert!(output.contains("#in-a-service-mesh"), "{check:?}: {output}");
    }
}
