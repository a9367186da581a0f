//! Variables that have no effect, or not the one that was meant.

use super::secret::problems_and_log;
use super::*;

const TYPO: (&str, &str) = ("HIVE_QUORUN", "2");
const SUGGESTION: &str = "did you mean HIVE_QUORUM?";

#[tokio::test]
async fn a_typo_is_reported_by_run_and_check() {
    let (_, log) = problems_and_log(&[TYPO]).await;
    assert!(log.lines().any(|line| line.contains("WARN") && line.contains(SUGGESTION)), "{log}");

    let [redis]: [u16; 1] = free_ports();
    let redis = format!("--redis=127.0.0.1:{redis}");
    let flags =
        ["check", "--peer=127.0.0.1:1", "--advertise=127.0.0.1", "--bind=127.0.0.1", &redis];
    let output = run_cli(&flags, &[TYPO, ("HIVE_NAME", "'shop'")]).await;
    let text = (output.stdout + &output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains(SUGGESTION), "{text}");
    assert!(text.contains("the quotes in HIVE_NAME are part of the value"), "{text}");
}
