//! The alerts, the dashboard and the PodMonitor. This file checks that their queries only use
//! metrics and labels that a node exports.

pub mod alerts;
mod dashboard;
mod operator;
use std::path::Path;
use std::process::{Command, Output};

use hive_test_support::metrics::documented_metrics;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_command;
use hive_test_support::promql;
use hive_test_support::promql::PromQuery;

use crate::checkout::read_file;

/// A file of `deploy/monitoring`.
fn monitoring_file(name: &str) -> String {
    read_file(&format!("deploy/monitoring/{name}"))
}

/// Runs promtool in `dir`. Returns `None` if there is no promtool.
fn promtool(dir: &Path, arguments: &[&str]) -> Option<Output> {
    let promtool = find_tool("promtool")?;
    Some(run_command(Command::new(promtool).args(arguments).current_dir(dir), b""))
}

/// Checks queries against docs/reference/metrics.md, which another test compares with a running
/// node.
fn query_violations(queries: &[PromQuery]) -> Vec<String> {
    let documented = documented_metrics();
    let labels_of = |name: &str| documented.get(name)?.labels.clone();
    queries.iter().flat_map(|query| promql::validate_query(query, labels_of)).collect()
}

#[test]
fn queries_name_only_exported_metrics() {
    assert!(promql::alert_queries().len() > 20 && promql::dashboard_queries().len() > 30);
    assert_eq!(query_violations(&promql::all_queries()), [""; 0]);
}

#[test]
fn unknown_metrics_and_labels_are_detected() {
    let query = |text: &str, legend_labels: &[&str]| PromQuery {
        location: "a panel".to_owned(),
        text: text.to_owned(),
        displayed_labels: legend_labels.iter().map(|it| (*it).to_owned()).collect(),
    };
    for (text, legend_labels, expected) in [
        ("redis_hive_rol == 1", &[][..], "no hive tells redis_hive_rol"),
        ("sum(rate(redis_hive_epoch_total[5m]))", &[], "redis_hive_epoch_total"),
        ("redis_hive_role{rolle=\"leader\"}", &[], "redis_hive_role has no rolle"),
        ("sum by (reason) (redis_hive_peers)", &[], "reason"),
        ("redis_hive_epoch", &["state"], "a label state"),
        ("redis_hive_epoch{le=\"1\"}", &[], "has no le"),
        ("1 + 2", &[], "names nothing"),
    ] {
        let found = query_violations(&[query(text, legend_labels)]);
        let is_detected = found.iter().any(|violation| violation.contains(expected));
        assert!(is_detected, "{text}: {found:?}");
    }
    let good = "histogram_quantile(0.5, sum by (le, pod) (rate(redis_hive_failover_duration_seconds_bucket{job=\"a\"}[1d])))";
    assert_eq!(query_violations(&[query(good, &["pod"])]), [""; 0]);
}

#[test]
fn values_of_labels_are_looked_up() {
    let query = |text: &str| PromQuery {
        location: "a panel".to_owned(),
        text: text.to_owned(),
        displayed_labels: Default::default(),
    };
    let page = "redis_hive_role{role=\"leader\"} 1\nredis_hive_role{role=\"witness\"} 0\n";
    let unknown = |text: &str| promql::unknown_values(&query(text), page);
    assert_eq!(unknown("redis_hive_role{job=\"x\", role=~\"leader|witness\"}"), [""; 0]);
    assert_eq!(unknown("redis_hive_role{role=~\"leader|boss\"}").len(), 1);
    assert_eq!(unknown("redis_hive_route{route=\"x\"}"), [""; 0], "no series to compare with");
}
