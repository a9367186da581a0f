//! What hives log: short stories in documented words, nothing for a request, and no secret.

use std::collections::BTreeSet;

use hive_test_support::client::{Auth, connect, password_auth};
use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::keys::write_keys;
use hive_test_support::{log_events, wait};
use redis_hive::cli::dev::nodes::NodePart;
use serde_json::{Map, Value};

use super::asks::run_cli;
use super::basics::assert_secret_not_leaked;

const LOGS_SECRET: &str = "battery-staple-of-these-hives";
/// The longest story of one hive (docs/logs.md).
const MAX_LINES_PER_CHANGE: usize = 10;
/// Of the settings, before everything else.
const SETTINGS_EVENTS: [&str; 2] = ["setting_warning", "max_clients_lowered"];
/// Ends every story.
const SERVED_EVENT: &str = "clients_served";

/// A line at `info` or above.
struct LogLine(Map<String, Value>);

impl LogLine {
    fn text(&self, field: &str) -> &str {
        self.0.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    fn number(&self, field: &str) -> Option<u64> {
        self.0.get(field).and_then(Value::as_u64)
    }
}

/// All lines of a hive so far that count.
fn log_lines(hive: &mut TestHive, host: u8) -> Vec<LogLine> {
    let log = hive.sidecar_log(host);
    // The last line may be half written.
    let complete = &log[..log.rfind('\n').map_or(0, |end| end + 1)];
    let parsed = complete.lines().map(|line| {
        let value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        LogLine(value)
    });
    parsed.filter(|line| ["INFO", "WARN", "ERROR"].contains(&line.text("level"))).collect()
}

/// How much every hive has said.
fn log_positions(hive: &mut TestHive) -> [usize; 3] {
    [1, 2, 3].map(|host| log_lines(hive, host).len())
}

/// What this hive has said since, once its clients are served again and it is settled what was lost.
#[track_caller]
fn wait_for_events(
    hive: &mut TestHive,
    host: u8,
    positions: [usize; 3],
    final_events: &[&str],
) -> Vec<LogLine> {
    let logged = wait::until(&format!("{host} has told {final_events:?}"), || {
        let mut logged = log_lines(hive, host).split_off(positions[usize::from(host) - 1]);
        logged.retain(|line| !SETTINGS_EVENTS.contains(&line.text("event")));
        final_events
            .iter()
            .all(|end| logged.iter().any(|line| line.text("event") == *end))
            .then_some(logged)
    });
    let formatted: Vec<String> =
        logged.iter().map(|it| Value::from(it.0.clone()).to_string()).collect();
    // Where two claim at once, each claim in vain is told with its end.
    let withdrawn =
        logged.iter().filter(|line| line.text("event") == "vote_request_withdrawn").count();
    assert!(
        logged.len() <= MAX_LINES_PER_CHANGE + 2 * withdrawn,
        "{host} is long-winded:\n{}",
        formatted.join("\n")
    );
    logged
}

/// Checks that the lines contain these events in this order, possibly with others between them. Returns the
/// last one.
#[track_caller]
fn assert_event_order<'a>(logged: &'a [LogLine], events: &[&str]) -> &'a LogLine {
    let mut rest = logged.iter();
    let mut last = None;
    for event in events {
        last = rest.find(|line| line.text("event") == *event);
        let all: Vec<_> = logged.iter().map(|line| line.text("event")).collect();
        assert!(last.is_some(), "no {event:?} in its place of {events:?}: {all:?}");
    }
    last.expect("an event")
}

/// Three hives with a password and a secret that say everything.
fn verbose_hive() -> Option<TestHive> {
    let mut hive = TestHive::empty(|options| {
        options.auth = password_auth();
        options.sidecar_args = ["--log-format=json", "--log-level=trace"].map(str::to_owned).into();
    })?;
    let file = hive.dir().join("secret");
    std::fs::write(&file, LOGS_SECRET).expect("a file");
    let flags = ["--secret-file", file.to_str().expect("a path")];
    // One after the other: a node that starts during the first election may cause a second one.
    for host in 1..=3 {
        hive.start_with(host, &flags, &[]).expect("start");
        hive.wait_until_stable();
    }
    Some(hive)
}

#[test]
fn a_start_a_switchover_and_a_failover_log_few_lines() {
    let Some(mut hive) = verbose_hive() else { return };
    let first = hive.wait_until_stable();
    assert_start_logged(&mut hive, first);
    let unauthenticated = connect(hive.write_addr(1), &Auth::None);
    let refused = unauthenticated
        .and_then(|mut client| redis::cmd("SET").arg("k").arg("v").exec(&mut client));
    assert!(refused.is_err(), "a client without the password wrote");
    [LOGS_SECRET, "correct-horse"]
        .into_iter()
        .for_each(|secret| assert_secret_not_leaked(&mut hive, secret));

    let before = log_positions(&mut hive);
    write_keys(&hive, first.leader, "kept", 200, 2);
    assert_eq!(log_positions(&mut hive), before, "nothing is said about requests and clients");

    let secret = hive.dir().join("secret");
    let args = ["switchover", "--secret-file", secret.to_str().expect("a path")];
    let output = run_cli(&hive, first.leader, &args);
    assert_eq!(output.code, Some(0), "{output:?}");
    let second = hive.wait_until_stable();
    assert_switchover_logged(&mut hive, first, second, before);

    let before = log_positions(&mut hive);
    hive.kill(second.master, NodePart::Redis).expect("kill");
    let third = hive.wait_until_stable();
    assert_failover_logged(&mut hive, second, third, before);

    for host in 1..=3 {
        assert_lines_documented(&log_lines(&mut hive, host));
        let log = hive.sidecar_log(host);
        assert!(log.contains(r#""level":"DEBUG""#), "it says everything");
        for secret in [LOGS_SECRET, "correct-horse"] {
            assert!(!log.contains(secret), "the log of {host} has {secret}");
        }
    }
}

#[track_caller]
fn assert_start_logged(hive: &mut TestHive, now: Agreement) {
    for host in 1..=3 {
        let logged = wait_for_events(hive, host, [0; 3], &[SERVED_EVENT, "reads_moved"]);
        let only_info = logged.iter().all(|line| line.text("level") == "INFO");
        assert!(only_info, "a start is no reason to worry");
        if host == now.leader {
            let events = ["started", "vote_requested", "redis_promoted", "leads", SERVED_EVENT];
            assert_event_order(&logged, &events);
        } else {
            assert_event_order(&logged, &["started", "follows", SERVED_EVENT]);
        }
    }
}

#[track_caller]
fn assert_switchover_logged(
    hive: &mut TestHive,
    before: Agreement,
    now: Agreement,
    positions: [usize; 3],
) {
    for host in 1..=3 {
        let logged = wait_for_events(hive, host, positions, &[SERVED_EVENT, "bytes_lost"]);
        let role_line = if host == now.leader {
            assert_event_order(&logged, &["redis_promoted", "leads"])
        } else if host == before.leader {
            assert_event_order(&logged, &["switchover_step", "stepped_down", "follows"])
        } else {
            assert_event_order(&logged, &["leader_lost", "follows"])
        };
        assert_eq!(role_line.text("kind"), "switchover", "{host}");
        assert_eq!(role_line.number("epoch"), Some(now.epoch), "{host}");
        assert_event_order(&logged, &["clients_held", SERVED_EVENT]);
        assert_eq!(assert_event_order(&logged, &["bytes_lost"]).number("bytes"), Some(0), "{host}");
    }
}

#[track_caller]
fn assert_failover_logged(
    hive: &mut TestHive,
    before: Agreement,
    now: Agreement,
    positions: [usize; 3],
) {
    let master = hive.redis_addr(now.master).to_string();
    for host in 1..=3 {
        let logged = wait_for_events(hive, host, positions, &[SERVED_EVENT, "bytes_lost"]);
        let role_line = if host == now.leader {
            let lost = assert_event_order(&logged, &["leader_lost"]);
            assert!(!lost.text("cause").is_empty() && !lost.text("reason").is_empty());
            assert_event_order(&logged, &["vote_requested", "redis_promoted", "leads"])
        } else if host == before.leader {
            assert_event_order(&logged, &["redis_problem"]);
            assert_event_order(&logged, &["stepped_down", "follows"])
        } else {
            assert_event_order(&logged, &["leader_lost", "vote_granted", "follows"])
        };
        assert_eq!(role_line.text("kind"), "failover", "{host}");
        assert_eq!(role_line.text("master"), master, "{host}");
        assert!(role_line.number("took_ms").is_some(), "{host}");
        let served = assert_event_order(&logged, &["clients_held", SERVED_EVENT]);
        assert_eq!(served.text("master"), master, "{host}");
        assert!(served.number("held_ms").is_some(), "{host}");
    }
}

/// Every line is one of docs/logs.md, with just the fields it should have.
#[track_caller]
fn assert_lines_documented(lines: &[LogLine]) {
    let documented = log_events::documented_events();
    for LogLine(line) in lines {
        let event = line["event"].as_str().expect("an event");
        let kind = documented.get(event);
        let kind = kind.unwrap_or_else(|| panic!("docs/logs.md does not have {line:?}"));
        assert_eq!(line["message"], kind.message);
        let level = line["level"].as_str().expect("a level").to_lowercase();
        assert!(kind.levels.contains(&level), "another level: {line:?}");
        let common_fields = ["timestamp", "level", "message", "target", "event"];
        let fields = line.keys().filter(|key| !common_fields.contains(&key.as_str())).cloned();
        assert_eq!(fields.collect::<BTreeSet<_>>(), kind.fields, "{line:?}");
    }
}
