//! The log of a real hive: a change takes few lines, every line is documented, requests are not
//! logged, and no secret appears.

use std::collections::BTreeSet;

use hive_local::nodes::NodePart;
use hive_test_support::agreement::Agreement;
use hive_test_support::client::password_auth;
use hive_test_support::keys::write_keys;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{log_events, wait};
use serde_json::Value;

use crate::helpers::checks::assert_secret_not_leaked;
use crate::helpers::commands::{SECRET, secret_flag};
use crate::helpers::hive::Hive;
use crate::helpers::servers::first_reply_line;
use crate::helpers::switchover::switch_over;

/// The most lines that a node logs for one change, according to `docs/reference/logs.md`.
const MAX_LINES_PER_CHANGE: usize = 10;
/// Warnings about the settings come before the start, and do not count as its lines.
const SETTINGS_EVENTS: [&str; 2] = ["setting_warning", "max_clients_lowered"];
/// Only a problem that lasts has these events, so they depend on the speed of the machine.
const PROBLEM_EVENTS: [&str; 2] = ["problem_began", "problem_ended"];
/// The last event of every change.
const SERVED: &str = "clients_served";

/// The complete lines of a node at `info` or above, without [`PROBLEM_EVENTS`].
fn log_lines(hive: &Hive, host: u8) -> Vec<Value> {
    let log = hive.sidecar_log(host);
    let complete = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let lines = complete.map(|line| serde_json::from_str::<Value>(line).expect(line));
    let lines = lines.filter(|line| !PROBLEM_EVENTS.iter().any(|event| line["event"] == *event));
    lines.filter(|line| ["INFO", "WARN", "ERROR"].iter().any(|it| line["level"] == *it)).collect()
}

/// How many lines each of the nodes 1, 2 and 3 has logged so far.
fn log_lengths(hive: &Hive) -> [usize; 3] {
    [1, 2, 3].map(|host| log_lines(hive, host).len())
}

/// Waits until the node `host` has logged [`SERVED`] and `other_event` in new lines. Checks that
/// the new lines are few, and returns them. `lengths` holds the earlier line count of each of the
/// three nodes, and the lines of `host` beyond its count are the new ones.
#[track_caller]
fn wait_for_change(hive: &Hive, host: u8, lengths: [usize; 3], other_event: &str) -> Vec<Value> {
    let lines = wait::until(&format!("node {host} logs {SERVED} and {other_event}"), || {
        let mut lines = log_lines(hive, host).split_off(lengths[usize::from(host) - 1]);
        lines.retain(|line| !SETTINGS_EVENTS.iter().any(|event| line["event"] == *event));
        let has = |event: &str| lines.iter().any(|line| line["event"] == event);
        (has(SERVED) && has(other_event)).then_some(lines)
    });
    // If two nodes request votes at once, a failed request adds two lines.
    let withdrawn = lines.iter().filter(|line| line["event"] == "vote_request_withdrawn").count();
    assert!(lines.len() <= MAX_LINES_PER_CHANGE + 2 * withdrawn, "node {host} logs {lines:#?}");
    lines
}

/// Checks that the lines have these events in this order, possibly with others between them.
/// Returns the line of the last one.
#[track_caller]
fn assert_event_order<'a>(lines: &'a [Value], events: &[&str]) -> &'a Value {
    let mut rest = lines.iter();
    let found: Option<Vec<&Value>> =
        events.iter().map(|event| rest.find(|line| line["event"] == *event)).collect();
    let last = found.and_then(|found| found.last().copied());
    last.unwrap_or_else(|| panic!("expected {events:?} in {lines:#?}"))
}

#[test]
fn a_start_a_switchover_and_a_failover_log_few_lines() {
    let Some(mut hive) = Hive::with_options(0, |options| {
        options.auth = password_auth();
        // A secret must not appear at any level.
        options.add_flags(&["--log-format=json", "--log-level=trace"]);
    }) else {
        return;
    };
    let secret = secret_flag(&hive);
    // A node that starts during the first election may cause a second one.
    for host in 1..=3 {
        hive.start_with(host, &[&secret], &[]);
        hive.wait_until_stable();
    }
    let first = hive.wait_until_stable();
    assert_start_is_logged(&hive, first);

    let lengths = log_lengths(&hive);
    let reply = first_reply_line(hive.write_addr(1), "SET key value", TIMEOUT).unwrap_or_default();
    assert!(reply.starts_with("-NOAUTH"), "a client without the password got {reply:?}");
    write_keys(&hive, first.leader, "kept", 200, 2);
    assert_eq!(log_lengths(&hive), lengths, "clients or requests were logged");

    let second = switch_over(&mut hive, first);
    assert_switchover_is_logged(&hive, first, second, lengths);

    let lengths = log_lengths(&hive);
    hive.kill(second.master, NodePart::Redis);
    let third = hive.wait_until_stable();
    assert_failover_is_logged(&hive, second, third, lengths);

    for host in 1..=3 {
        assert_lines_are_documented(&log_lines(&hive, host));
        assert!(hive.sidecar_log(host).contains(r#""level":"DEBUG""#), "the level is not applied");
    }
    assert_secret_not_leaked(&mut hive, SECRET);
    assert_secret_not_leaked(&mut hive, "correct-horse");
}

#[track_caller]
fn assert_start_is_logged(hive: &Hive, now: Agreement) {
    for host in 1..=3 {
        let lines = wait_for_change(hive, host, [0; 3], "reads_moved");
        assert!(lines.iter().all(|line| line["level"] == "INFO"), "a start warns: {lines:#?}");
        match host == now.leader {
            true => assert_event_order(
                &lines,
                &["started", "vote_requested", "redis_promoted", "leads", SERVED],
            ),
            false => assert_event_order(&lines, &["started", "follows", SERVED]),
        };
    }
}

#[track_caller]
fn assert_switchover_is_logged(
    hive: &Hive,
    before: Agreement,
    now: Agreement,
    lengths: [usize; 3],
) {
    for host in 1..=3 {
        let lines = wait_for_change(hive, host, lengths, "bytes_lost");
        let role_line = if host == now.leader {
            assert_event_order(&lines, &["redis_promoted", "leads"])
        } else if host == before.leader {
            assert_event_order(&lines, &["switchover_step", "stepped_down", "follows"])
        } else {
            assert_event_order(&lines, &["leader_lost", "follows"])
        };
        assert!(
            role_line["kind"] == "switchover" && role_line["epoch"] == now.epoch,
            "{role_line}"
        );
        assert_event_order(&lines, &["clients_held", SERVED]);
        assert_eq!(assert_event_order(&lines, &["bytes_lost"])["bytes"], 0, "node {host}");
    }
}

#[track_caller]
fn assert_failover_is_logged(hive: &Hive, before: Agreement, now: Agreement, lengths: [usize; 3]) {
    let master = hive.redis_addr(now.master).to_string();
    for host in 1..=3 {
        let lines = wait_for_change(hive, host, lengths, "bytes_lost");
        let role_line = if host == now.leader {
            let lost = assert_event_order(&lines, &["leader_lost"]);
            let has_text = |field: &str| lost[field].as_str().is_some_and(|text| !text.is_empty());
            assert!(has_text("cause") && has_text("reason"), "{lost}");
            assert_event_order(&lines, &["vote_requested", "redis_promoted", "leads"])
        } else if host == before.leader {
            assert_event_order(&lines, &["redis_problem"]);
            assert_event_order(&lines, &["stepped_down", "follows"])
        } else {
            assert_event_order(&lines, &["leader_lost", "vote_granted", "follows"])
        };
        assert!(role_line["kind"] == "failover" && role_line["master"] == master, "{role_line}");
        assert!(role_line["took_ms"].is_u64(), "{role_line}");
        let served = assert_event_order(&lines, &["clients_held", SERVED]);
        assert!(served["master"] == master && served["held_ms"].is_u64(), "{served}");
    }
}

/// Every line has an event of `docs/reference/logs.md`, with exactly the documented message and
/// fields.
#[track_caller]
fn assert_lines_are_documented(lines: &[Value]) {
    const COMMON_FIELDS: [&str; 5] = ["timestamp", "level", "message", "target", "event"];
    let documented = log_events::documented_events();
    for line in lines {
        let event = line["event"].as_str().and_then(|event| documented.get(event));
        let event = event.unwrap_or_else(|| panic!("docs/reference/logs.md lacks {line}"));
        let level = line["level"].as_str().unwrap_or_default().to_lowercase();
        assert!(event.levels.contains(&level), "the level is not documented: {line}");
        let fields = line.as_object().expect("a line is an object").keys();
        let own_fields = fields.filter(|field| !COMMON_FIELDS.contains(&field.as_str()));
        assert_eq!(own_fields.cloned().collect::<BTreeSet<_>>(), event.fields, "{line}");
    }
}
