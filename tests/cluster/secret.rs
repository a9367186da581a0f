//! Hives that share a secret: they elect and fail over, change it while they run, and whoever does
//! not have it stays outside.

use std::path::PathBuf;
use std::time::Duration;

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_all_have_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::WriterGroup;

use super::basics::{assert_failover_works, assert_secret_not_leaked};
use super::health::wait_for_cause;

const OLD_SECRET: &str = "old-correct-horse-battery-staple";
const NEW_SECRET: &str = "new-correct-horse-battery-staple";

/// Three hives, each with a file of its own.
fn hive_with_secret() -> Option<TestHive> {
    let mut hive = TestHive::empty(|_| {})?;
    for host in 1..=3 {
        let file = secret_path(&hive, host);
        std::fs::write(&file, OLD_SECRET).expect("a file");
        let flags = ["--secret-file", file.to_str().expect("a path")];
        hive.start_with(host, &flags, &[]).expect("start");
    }
    hive.wait_until_stable();
    Some(hive)
}

fn secret_path(hive: &TestHive, host: u8) -> PathBuf {
    hive.dir().join(format!("secret-{host}"))
}

/// Every file holds this from now on, and every hive has read it: `changes` so far.
#[track_caller]
fn rotate_secrets(hive: &mut TestHive, secrets: &str, changes: usize) {
    for host in [2, 1, 3] {
        let file = secret_path(hive, host);
        let next = file.with_extension("next");
        std::fs::write(&next, secrets).expect("a file");
        std::fs::rename(&next, &file).expect("a swap");
    }
    for host in 1..=3 {
        wait::until(&format!("{host} reads its new secrets"), || {
            let log = hive.sidecar_log(host);
            log.matches("secrets_changed").count() == changes
        });
    }
}

#[test]
fn failovers_and_a_change_of_the_secret() {
    let Some(mut hive) = hive_with_secret() else { return };
    assert_failover_works(&mut hive);
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 100, 2);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 3);
    for (changes, secrets) in (1..).zip([
        [OLD_SECRET, NEW_SECRET].join("\n"),
        [NEW_SECRET, OLD_SECRET].join("\n"),
        NEW_SECRET.into(),
    ]) {
        rotate_and_check(&mut hive, &writers, &secrets, changes);
    }
    hive.assert_stable_as(before);
    let (acked, errors, _) = writers.stop();
    assert_eq!(errors, 0, "a change of the secret is nobody's affair");
    assert_all_have_keys(&mut hive, before.leader, &keys);
    assert_all_have_keys(&mut hive, before.leader, &acked);
    assert_failover_works(&mut hive);
    assert_secret_not_leaked(&mut hive, "correct-horse");
}

/// Everybody has read these secrets, still hears everybody, and has nothing to complain about.
#[track_caller]
fn rotate_and_check(hive: &mut TestHive, writers: &WriterGroup, secrets: &str, changes: usize) {
    rotate_secrets(hive, secrets, changes);
    writers.wait_for(20);
    for host in 1..=3 {
        wait::until(&format!("{host} hears all and is content"), || {
            let status = hive.status(host)?;
            let reachable = status["peers"].as_array()?.iter().filter(|it| it["reachable"] == true);
            let content = status["problems"].as_array()?.is_empty();
            (reachable.count() == 2 && content).then_some(())
        });
    }
}

/// One without a secret and one with another: both wait, say why, and change nothing.
#[test]
fn nodes_without_the_secret_are_refused() {
    let Some(mut hive) = hive_with_secret() else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 100, 2);
    let wrong = secret_path(&hive, 5);
    std::fs::write(&wrong, NEW_SECRET).expect("a file");
    let flags = ["--secret-file", wrong.to_str().expect("a path")];
    hive.start_with(4, &[], &[]).expect("start");
    hive.start_with(5, &flags, &[]).expect("start");
    for (host, reason) in [
        (4, "has a secret and this hive has none"),
        (5, "has another secret (--secret-file) or another --name"),
    ] {
        wait::until(&format!("{host} says why it waits"), || {
            hive.sidecar_log(host).contains(reason)
        });
    }
    wait::until("they are told off", || {
        let log = hive.sidecar_log(before.leader);
        ["has no secret, as this hive has", "has another secret"]
            .iter()
            .all(|line| log.contains(line))
    });
    for host in [before.leader, 5] {
        wait_for_cause(&hive, host, "answers, but is not a node of this hive");
    }
    wait::holds_for("nobody leads or follows but the three", Duration::from_secs(3), || {
        let waits = |host: u8| {
            let role = hive.status_text(host, "/role");
            role != "leader" && role != "follower"
        };
        waits(4) && waits(5) && hive.agreement(&[1, 2, 3]) == Some(before)
    });
    let lines = hive.sidecar_log(before.leader).lines().filter(|l| l.contains("WARN")).count();
    assert!(lines <= 20, "{lines} warnings about two strangers");
    let status = hive.status_text(4, "/master");
    assert_eq!(status, "", "a stranger learns nothing");
    hive.remove(4).expect("remove");
    hive.remove(5).expect("remove");
    assert_all_have_keys(&mut hive, before.leader, &keys);
}
