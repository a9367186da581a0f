//! `redis-hive status` of a real hive: the same from everywhere, healthy or with the reason why not.

use std::time::Duration;

use hive_status::Status;
use hive_test_support::hive::TestHive;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::run_cli;
use super::health::wait_until_healthy;

/// A hive that is gone is told of after five seconds of silence.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// What all hives show alike, without the lag, which moves between two answers.
fn common_status_text(page: &str) -> String {
    let common = page.split("\ndetails of 127.").next().unwrap_or_default();
    let without_lag = |line: &str| match line.split_once(" replica ") {
        Some((row, rest)) => {
            format!("{row} replica {}", rest.split_whitespace().next().unwrap_or_default())
        }
        None => line.to_owned(),
    };
    common.lines().map(without_lag).collect::<Vec<_>>().join("\n")
}

#[test]
fn every_node_shows_the_same_status_and_problems() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let healthy = wait::until("all are healthy and say the same", || {
        let output = [1, 2, 3].map(|host| run_cli(&hive, host, &["status", "--all"]));
        let same = output
            .iter()
            .all(|it| common_status_text(&it.text) == common_status_text(&output[0].text));
        let healthy = output.iter().all(|it| it.code == Some(0) && it.text.contains(": healthy\n"));
        (same && healthy).then(|| output[0].text.clone())
    });
    let rows = healthy.lines().filter(|line| line.ends_with(" B") || line.ends_with('-'));
    assert_eq!(rows.count(), 3, "{healthy}");

    let json = run_cli(&hive, 1, &["status", "--json"]);
    let status: Status = serde_json::from_str(&json.text).expect("a status");
    for peer in &status.peers {
        assert_eq!(peer.version.as_deref(), Some(env!("CARGO_PKG_VERSION")));
        assert!(peer.clock_ahead_ms.is_some_and(|ms| ms.abs() < 1_000), "{peer:?}");
        assert!(peer.redis.as_ref().is_some_and(|it| it.current && it.version.is_some()));
    }
    assert!(status.redis.memory.is_some_and(|it| it.used > 0 && it.system > 0), "{status:?}");

    let lost = hive.follower(before);
    let ip = hive.ip(lost);
    hive.kill(lost, NodePart::Both).expect("kill");
    let unhealthy = wait::within("one hive is missed", DETECTION_TIMEOUT, || {
        let output = run_cli(&hive, before.leader, &["status", "--all"]);
        let missed = output.text.contains(&format!("{ip}  silent"));
        let cause = output.text.starts_with(&format!("! {ip}:6390 has been silent for "));
        let reported = cause && output.text.contains("  so: only one replica");
        (output.code == Some(1) && missed && reported).then_some(output.text)
    });
    assert!(unhealthy.lines().all(|line| line.chars().count() <= 80), "{unhealthy}");

    // A Deployment replaces the pod of a dead machine, and DNS lists both.
    hive.start(4).expect("start");
    hive.wait_until_stable();
    let running = hive.running_hosts();
    wait_until_healthy(&hive, &running);
    // The new node would report an address that it has never heard after ten seconds.
    wait::holds_for("the new node does not miss the dead one", Duration::from_secs(11), || {
        hive.status(4).is_some_and(|status| !status["problems"].to_string().contains("silent"))
    });
}

/// One Redis of three is started without the boot fence. Only its own hive can see that, and all tell it.
#[test]
fn every_node_reports_the_problem_of_one_node() {
    let Some(mut hive) = TestHive::with_nodes(2) else { return };
    hive.start_with(3, &[], &["--replicaof", "no", "one"]).expect("start");
    hive.wait_until_stable();
    let sentence = format!("the Redis of {} has no boot fence", hive.ip(3));
    let third = format!("{}:6390", hive.ip(3));
    for host in 1..=3 {
        wait::until(&format!("{host} says it, and nothing of the others"), || {
            let status = hive.status(host)?;
            let mut problems = status["problems"].as_array()?.iter().filter_map(|it| it.as_str());
            let output = problems.any(|it| it.starts_with(&sentence));
            let with_problems: Vec<_> = status["peers"]
                .as_array()?
                .iter()
                .filter(|peer| peer["troubles"].as_array().is_some_and(|it| !it.is_empty()))
                .filter_map(|peer| peer["addr"].as_str())
                .collect();
            let own = status["troubles"].to_string();
            let matches = match host {
                3 => own.contains("\"boot_fence\"") && with_problems.is_empty(),
                _ => own == "[]" && with_problems == [&*third],
            };
            (output && matches).then_some(())
        });
        let output = run_cli(&hive, host, &["status", "--all"]);
        assert!(
            output.code == Some(1) && output.text.contains(&format!("! {sentence}")),
            "{output:?}"
        );
    }
}
