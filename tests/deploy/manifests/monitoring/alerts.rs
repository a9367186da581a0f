//! The alerts: promtool runs their unit tests, and each has an entry in the runbook.

use std::collections::BTreeSet;

use hive_test_support::files::temp_dir;
use hive_test_support::process::combined_output;
use hive_test_support::promql::{ALERT_RULES, alert_queries, parse_references, plain_rules_file};
use serde_json::Value;

use super::{monitoring_file, promtool};
use crate::checkout::read_file;
use crate::manifests::object_storage::alert_group;
use crate::objects::{as_slice, parse_yaml};

const SEVERITIES: [&str; 3] = ["critical", "warning", "info"];
const RUNBOOK_URL: &str = "docs/runbook.md";
/// The parts that every entry of the runbook must have.
const RUNBOOK_SECTIONS: [&str; 3] = ["**What happened.**", "**Your data.**", "**What to do.**"];

/// Returns `None` if PyYAML is not installed.
fn alerts() -> Option<Vec<Value>> {
    let rules = parse_yaml(ALERT_RULES)?.remove(0);
    let groups = rules["spec"]["groups"].as_array().expect("groups").clone();
    let rules = groups.into_iter().flat_map(|group| group["rules"].as_array().cloned());
    Some(rules.flatten().collect())
}

/// Also the alert that the charts render for each release with backups in a bucket.
fn all_alerts() -> Option<Vec<Value>> {
    Some([&alerts()?, as_slice(&alert_group()?["rules"])].concat())
}

fn text_at<'a>(alert: &'a Value, pointer: &str) -> &'a str {
    alert.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Returns whether the unit tests pass with these rules, and what promtool printed.
pub fn run_rule_tests(rules: &str, tests: &str) -> Option<(bool, String)> {
    let folder = temp_dir();
    folder.write("rules.yaml", rules);
    folder.write("rules.test.yaml", tests);
    let output = promtool(&folder, &["test", "rules", "rules.test.yaml"])?;
    Some((output.status.success(), combined_output(&output)))
}

#[test]
fn the_unit_tests_of_the_alerts_pass() {
    let Some((passed, printed)) =
        run_rule_tests(&plain_rules_file(), &monitoring_file("rules.test.yaml"))
    else {
        return;
    };
    assert!(passed, "{printed}");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_unit_tests_of_the_alerts_detect_a_fault() {
    let tests = monitoring_file("rules.test.yaml");
    let (first_tests, _) =
        tests.split_once("\n  - name: two leaders").expect("a test `two leaders`");
    let (right, wrong) = ("redis_hive_writable == 1\n", "redis_hive_writable == 0\n");
    assert!(plain_rules_file().contains(right));
    let rules = plain_rules_file().replace(right, wrong);
    let Some((passed, printed)) = run_rule_tests(&rules, first_tests) else { return };
    assert!(!passed && printed.contains("RedisHiveNoWriteRoute"), "{printed}");
}

/// Each alert must fire in a unit test. The test of a healthy hive must have every metric that an
/// alert uses, or it would prove nothing about that alert.
#[test]
fn the_unit_tests_cover_every_alert() {
    let tests = monitoring_file("rules.test.yaml");
    let (healthy, faulty) = tests
        .split_once("\n  - name: all pods have gone")
        .expect("the test of a healthy hive comes first");
    for alert in alert_queries() {
        let name = &alert.location;
        let fires = faulty.contains(&format!("{{alertname=\"{name}\""))
            || faulty.contains(&format!("alertname: {name}\n"));
        assert!(fires, "{name} never fires");
        for selector in parse_references(&alert.text).selectors {
            let is_present = healthy.contains(&format!("'{}{{", selector.name));
            assert!(is_present, "{name}: a healthy hive without {}", selector.name);
        }
    }
}

#[test]
fn every_alert_has_a_severity_and_a_runbook_link() {
    let Some(alerts) = all_alerts() else { return };
    let names: BTreeSet<&str> = alerts.iter().map(|alert| text_at(alert, "/alert")).collect();
    assert_eq!(names.len(), alerts.len(), "a name is used twice");
    for alert in &alerts {
        let name = text_at(alert, "/alert");
        assert!(name.starts_with("RedisHive"), "{name}");
        assert!(SEVERITIES.contains(&text_at(alert, "/labels/severity")), "{name}");
        let link = format!("{RUNBOOK_URL}#{}", name.to_lowercase());
        assert_eq!(text_at(alert, "/annotations/runbook_url"), link);
        let (summary, description) =
            (text_at(alert, "/annotations/summary"), text_at(alert, "/annotations/description"));
        assert!(summary.len() > 10 && !summary.ends_with('.'), "{name}: {summary}");
        assert!(description.len() > 20 && description.ends_with('.'), "{name}: {description}");
    }
}

/// The title and the text of each entry.
fn runbook_entries(runbook: &str) -> Vec<(&str, &str)> {
    let entries = runbook.split("\n## ").skip(1);
    entries.map(|entry| entry.split_once('\n').expect("a title")).collect()
}

#[test]
fn every_alert_has_an_entry_in_the_runbook_and_the_other_way_round() {
    let Some(alerts) = all_alerts() else { return };
    let runbook = read_file("docs/runbook.md");
    let names: BTreeSet<&str> = alerts.iter().map(|alert| text_at(alert, "/alert")).collect();
    let titles: BTreeSet<&str> =
        runbook_entries(&runbook).into_iter().map(|(title, _)| title).collect();
    assert_eq!(names, titles);
    for (title, entry) in runbook_entries(&runbook) {
        let missing: Vec<_> =
            RUNBOOK_SECTIONS.iter().filter(|part| !entry.contains(**part)).collect();
        assert!(missing.is_empty(), "{title}: no {missing:?}");
        let alert =
            alerts.iter().find(|alert| text_at(alert, "/alert") == title).expect("an alert");
        let severity = format!("\n`{}`, ", text_at(alert, "/labels/severity"));
        assert!(entry.contains(&severity), "{title} is {severity}");
        assert!(runbook.contains(&format!("[{title}](#")), "{title} is not in the list");
    }
}

/// [`alert_queries`] reads the rules line by line, for tests that have no YAML parser.
#[test]
fn the_line_based_reader_agrees_with_a_yaml_parser() {
    let Some(alerts) = alerts() else { return };
    let parsed: Vec<(&str, &str)> =
        alerts.iter().map(|alert| (text_at(alert, "/alert"), text_at(alert, "/expr"))).collect();
    let read = alert_queries();
    let read: Vec<(&str, &str)> =
        read.iter().map(|query| (query.location.as_str(), query.text.as_str())).collect();
    assert_eq!(read, parsed);
}
