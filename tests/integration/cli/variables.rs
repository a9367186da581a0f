//! Variables that have no effect, or not the one that was meant.

use super::secret::said;
use super::*;

const TYPO: (&str, &str) = ("HIVE_QUORUN", "2");
const MEANT: &str = "did you mean HIVE_QUORUM?";

#[tokio::test]
async fn a_typo_is_reported_by_run_and_check() {
    let (_, log) = said(&[TYPO]).await;
    assert!(log.lines().any(|line| line.contains("WARN") && line.contains(MEANT)), "{log}");

    let [redis]: [u16; 1] = free_ports();
    let redis = format!("--redis=127.0.0.1:{redis}");
    let flags =
        ["check", "--peer=127.0.0.1:1", "--advertise=127.0.0.1", "--bind=127.0.0.1", &redis];
    let ran = hive(&flags, &[TYPO, ("HIVE_NAME", "'shop'")]).await;
    let text = (ran.out + &ran.err).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains(MEANT), "{text}");
    assert!(text.contains("the quotes in HIVE_NAME are part of the value"), "{text}");
}
