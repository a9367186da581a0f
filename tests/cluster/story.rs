//! What hives tell of a change of the master, and what they count.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use hive_status::problem::{Code, ProblemInfo};
use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::keys::write_keys;
use hive_test_support::process::run_for_stdout;
use hive_test_support::{http, metrics, prerequisites, promql, wait};
use redis_hive::cli::dev::nodes::{HTTP_PORT, NodePart};

use super::asks::run_cli;

/// Every hive names the old and the new master, the kind, how long it took and what was lost; the one
/// that led the way also what there was to choose from and who consented.
#[test]
fn every_node_explains_a_failover_and_a_switchover() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let first = hive.wait_until_stable();
    write_keys(&hive, first.leader, "kept", 100, 2);

    hive.kill(first.master, NodePart::Redis).expect("kill");
    let second = hive.wait_until_stable();
    assert_ne!(second.master, first.master);
    hive.restart(first.master, NodePart::Redis).expect("revive");
    hive.wait_until_stable();
    for host in 1..=3 {
        let explanation =
            wait_for_explanation(&hive, host, &[], "failover (unplanned)", first, second);
        assert!(
            explanation.contains("Lost: ") && !explanation.contains("not known"),
            "{explanation}"
        );
    }
    let explanation =
        wait_for_explanation(&hive, second.leader, &[], "failover (unplanned)", first, second);
    assert!(
        explanation.contains("Candidates: ") && explanation.contains(" voted for "),
        "{explanation}"
    );
    assert!(
        explanation.contains("collecting votes") && explanation.contains("promoting Redis"),
        "{explanation}"
    );

    let output =
        run_cli(&hive, second.leader, &["switchover", "--by", "Ada", "--reason", "new kernel"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let third = hive.wait_until_stable();
    for host in 1..=3 {
        let explanation =
            wait_for_explanation(&hive, host, &[], "switchover (planned)", second, third);
        assert!(explanation.contains("Lost: nothing"), "{explanation}");
        assert!(explanation.contains("Clients of this node waited for "), "{explanation}");
        // Only one node was asked; the others ask it.
        let requester = "Ada at 127.0.0.1 (new kernel) requested a switchover: ";
        assert!(explanation.contains(requester), "{explanation}");
        let epoch = second.epoch.to_string();
        wait_for_explanation(&hive, host, &[&epoch], "failover (unplanned)", first, second);
    }
    let unknown = run_cli(&hive, 1, &["explain", "999"]);
    assert_eq!(unknown.code, Some(1), "{unknown:?}");
    assert!(unknown.text.contains("epoch 999 (known: epochs "), "{unknown:?}");
    for host in 1..=3 {
        assert_changes_counted(&hive, host);
    }
}

/// What a hive tells of this change, once it knows what was lost.
#[track_caller]
fn wait_for_explanation(
    hive: &TestHive,
    host: u8,
    args: &[&str],
    kind: &str,
    before: Agreement,
    after: Agreement,
) -> String {
    let (from, to) = (hive.redis_addr(before.master), hive.redis_addr(after.master));
    let moved = format!("the master moved from {from} to {to}");
    wait::until(&format!("{host} tells of a {kind} to {to}"), || {
        let output = run_cli(hive, host, &[&["explain"], args].concat());
        // Lines are broken for people.
        let text = output.text.split_whitespace().collect::<Vec<_>>().join(" ");
        let expected_parts = ["Why: ", "It took ", "Lost: ", kind, &moved];
        let is_complete =
            output.code == Some(0) && expected_parts.iter().all(|part| text.contains(part));
        if !is_complete {
            eprintln!("{host}: {text}");
        }
        is_complete.then_some(text)
    })
}

/// What alerts and dashboard ask for is on this page, with these labels and values.
#[track_caller]
fn assert_queries_match_metrics(page: &str) {
    let (served, documented) = (metrics::parse_metrics(page), metrics::documented_metrics());
    // A family without a sample now, such as certificates where there are none.
    let labels_of = |name: &str| {
        let labels = served.get(name)?.labels.clone();
        labels.or_else(|| documented[name].labels.clone())
    };
    // A page has only the problems of that moment.
    let problem = |entry: &ProblemInfo| format!("redis_hive_problem{{code=\"{}\"}} 1\n", entry.id);
    let page = &Code::entries().iter().map(problem).chain([page.to_owned()]).collect::<String>();
    let faults = promql::all_queries().into_iter().flat_map(|query| {
        let unknown = promql::unknown_values(&query, page);
        promql::validate_query(&query, labels_of).into_iter().chain(unknown)
    });
    assert_eq!(faults.collect::<Vec<_>>(), [""; 0], "{page}");
}

/// The page has exactly the documented metrics and counts both changes, and `promtool` finds no fault.
#[track_caller]
fn assert_changes_counted(hive: &TestHive, host: u8) {
    let addr = SocketAddr::from((hive.ip(host), HTTP_PORT));
    let (code, page) = http::get(addr, "/metrics", Duration::from_secs(2)).expect("an answer");
    assert_eq!(code, 200);
    metrics::assert_as_documented(&page);
    assert_queries_match_metrics(&page);
    for name in ["failover", "switchover"] {
        let line = format!("redis_hive_{name}_duration_seconds_count 1");
        assert!(page.lines().any(|it| it == line), "{host}: no {line} in\n{page}");
    }
    let redis_up = page.lines().any(|it| it == "redis_hive_redis_up 1");
    let peers_reachable = page.lines().any(|it| it == "redis_hive_peers{state=\"reachable\"} 2");
    assert!(redis_up && peers_reachable, "{page}");
    if let Some(promtool) = prerequisites::find_tool("promtool") {
        let mut check = Command::new(promtool);
        assert_eq!(run_for_stdout(check.args(["check", "metrics"]), page.as_bytes()), "");
    }
}
