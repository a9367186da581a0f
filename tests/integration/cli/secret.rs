//! What a node reports if other machines can reach its peer port, with and without a secret.

use hive_test_support::files::temp_dir;
use hive_test_support::process::built_exe;
use hive_test_support::settings::port_flags;
use hive_test_support::{http, wait};

use super::*;

const NO_SECRET_WARNING: &str = "no secret (--secret-file)";

/// The problems in `/status`, and the log.
pub async fn problems_and_log(variables: &[(&str, &str)]) -> (Vec<String>, String) {
    let [peer, proxy, http]: [u16; 3] = free_ports();
    let dir = temp_dir();
    let log = dir.join("log");
    let hive = tokio::process::Command::new(built_exe())
        .args(["run", "--witness", "--bind=0.0.0.0", "--advertise=127.0.0.2"])
        .arg("--peer=127.0.0.2")
        .args(port_flags([peer, proxy, http]))
        .envs(variables.iter().copied())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).expect("a log"))
        .kill_on_drop(true)
        .spawn();
    let _hive = hive.expect("it starts");
    let addr = format!("127.0.0.2:{http}");
    let read_log = || std::fs::read_to_string(&log).unwrap_or_default();
    // The first status is there before the first turn.
    let problems =
        wait::until_async("a status with problems", async || {
            match serde_json::from_str::<Status>(&http::get_async(&addr, "/status").await.1) {
                Ok(status) if !status.problems.is_empty() => Ok(status.problems),
                _ => Err(read_log()),
            }
        })
        .await;
    let log_text = read_log();

    (problems, log_text)
}

#[tokio::test]
async fn an_open_peer_port_is_a_problem_and_a_warning() {
    let (problems, log) = problems_and_log(&[]).await;
    assert!(problems.iter().any(|problem| problem.starts_with(NO_SECRET_WARNING)), "{problems:?}");
    assert!(
        log.lines().any(|line| line.contains("WARN") && line.contains(NO_SECRET_WARNING)),
        "{log}"
    );
}

#[tokio::test]
async fn a_peer_port_with_a_secret_is_no_problem() {
    let (problems, log) =
        problems_and_log(&[("HIVE_SECRET", "correct-horse-battery-staple")]).await;
    assert!(!problems.iter().any(|problem| problem.contains("secret")), "{problems:?}");
    assert!(!log.contains("secret") && !log.contains("horse"), "{log}");
}
