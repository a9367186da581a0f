//! The Grafana dashboards of a hive and of a cluster: their layout, and their queries.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use hive_test_support::files::temp_dir;
use hive_test_support::process::combined_output;
use hive_test_support::promql::{
    CLUSTER_DASHBOARD, DASHBOARD, dashboard_queries, parse_references, queries_of, validate_query,
};
use serde_json::{Value, json};

use super::promtool;
use crate::checkout::read_file;
use crate::kustomize;
use crate::objects::{as_slice, config_map};

/// The width of Grafana's grid.
const GRID_COLUMNS: u64 = 24;

const DASHBOARDS: [&str; 2] = [DASHBOARD, CLUSTER_DASHBOARD];

/// The panels, without the rows that group them.
fn panels(dashboard: &Value) -> impl Iterator<Item = &Value> {
    as_slice(&dashboard["panels"]).iter().filter(|panel| panel["type"] != "row")
}

/// The cells that a panel covers.
fn grid_cells(panel: &Value) -> Vec<(u64, u64)> {
    let number = |key: &str| panel["gridPos"][key].as_u64().expect("a number");
    let (x, y, w, h) = (number("x"), number("y"), number("w"), number("h"));
    assert!(x + w <= GRID_COLUMNS, "{}", panel["title"]);
    (y..y + h).flat_map(|row| (x..x + w).map(move |column| (column, row))).collect()
}

#[test]
fn panels_do_not_overlap_and_have_descriptions() {
    for text in DASHBOARDS {
        let dashboard: Value = serde_json::from_str(text).expect("JSON");
        let (mut ids, mut covered) = (BTreeSet::new(), BTreeSet::new());
        for panel in as_slice(&dashboard["panels"]) {
            let title = &panel["title"];
            assert!(ids.insert(panel["id"].as_u64()), "the number of {title} is used twice");
            for cell in grid_cells(panel) {
                assert!(covered.insert(cell), "{title} covers another one at {cell:?}");
            }
        }
        for panel in panels(&dashboard) {
            let title = panel["title"].as_str().expect("a title");
            let description = panel["description"].as_str().unwrap_or_default();
            assert!(description.len() > 20 && description.ends_with('.'), "{title}: {description}");
            assert!(panel["fieldConfig"]["defaults"]["unit"].is_string(), "{title}");
            assert_eq!(panel["datasource"]["uid"], "${datasource}", "{title}");
            assert!(!as_slice(&panel["targets"]).is_empty(), "{title}");
            for target in as_slice(&panel["targets"]) {
                assert_eq!(target["datasource"]["uid"], "${datasource}", "{title}");
            }
        }
    }
}

/// The only panel that shows all hives.
const OVERVIEW_PANEL: &str = "All hives";

/// All queries except those of the overview must filter by the selected hive.
#[test]
fn queries_filter_by_the_selected_hive() {
    assert!(dashboard_queries().iter().any(|query| query.location == OVERVIEW_PANEL));
    for text in DASHBOARDS {
        let dashboard: Value = serde_json::from_str(text).expect("JSON");
        let variables = as_slice(&dashboard["templating"]["list"]);
        let names: Vec<&str> = variables.iter().filter_map(|it| it["name"].as_str()).collect();
        assert_eq!(names, ["datasource", "namespace", "job"]);
        for query in queries_of(text).into_iter().filter(|query| query.location != OVERVIEW_PANEL) {
            for selector in parse_references(&query.text).selectors {
                for (label, value) in [("namespace", "$namespace"), ("job", "$job")] {
                    let chosen = (label.to_owned(), value.to_owned());
                    assert!(
                        selector.matchers.contains(&chosen),
                        "{}: {}",
                        query.location,
                        query.text
                    );
                }
            }
        }
    }
}

fn as_recording_rules(queries: impl Iterator<Item = String>) -> String {
    let mut rules = "groups:\n  - name: dashboard\n    rules:\n".to_owned();
    for (number, query) in queries.enumerate() {
        let query = Value::from(query);
        writeln!(rules, "      - {{record: 'panel:{number}', expr: {query}}}").expect("a string");
    }
    rules
}

#[test]
fn prometheus_can_read_the_queries() {
    let folder = temp_dir();
    let texts = || DASHBOARDS.into_iter().flat_map(queries_of).map(|query| query.text);
    folder.write("rules.yaml", as_recording_rules(texts()));
    let Some(output) = promtool(&folder, &["check", "rules", "rules.yaml"]) else { return };
    assert!(output.status.success(), "{}", combined_output(&output));
    folder.write("wrong.yaml", as_recording_rules(texts().map(|text| text.replacen(')', "", 1))));
    let Some(output) = promtool(&folder, &["check", "rules", "wrong.yaml"]) else { return };
    assert!(!output.status.success(), "promtool accepts a missing parenthesis");
}

/// Two nodes. The master's offset grows by 100 bytes a second. The replica restarts and syncs
/// again, and its sidecar has not heard from the master's for a minute.
const INPUT_SERIES: [(&str, &str, &str); 6] = [
    ("redis_hive_replication_offset_bytes", "pod=\"a\", instance=\"a\"", "5000000+1500x80"),
    (
        "redis_hive_replication_offset_bytes",
        "pod=\"b\", instance=\"b\"",
        "5000000+1500x40 _x2 0x2 5067500+1500x40",
    ),
    ("redis_hive_redis_role", "pod=\"a\", instance=\"a\", role=\"master\"", "1x80"),
    ("redis_hive_redis_role", "pod=\"b\", instance=\"b\", role=\"master\"", "0x80"),
    (
        "redis_hive_peer_heartbeat_age_seconds",
        "pod=\"a\", instance=\"a\", peer=\"b:6390\"",
        "0.1x80",
    ),
    (
        "redis_hive_peer_heartbeat_age_seconds",
        "pod=\"b\", instance=\"b\", peer=\"a:6390\"",
        "60x80",
    ),
];

/// Unit tests of the panels "Writes" and "Heartbeat age", for promtool.
fn panel_tests(change: impl Fn(String) -> String) -> String {
    let query = |location: &str| {
        let query =
            dashboard_queries().into_iter().find(|it| it.location == location).expect(location);
        let text = query.text.replace("$namespace", "shop").replace("$job", "cache");
        change(text)
    };
    let series = INPUT_SERIES.map(|(name, labels, values)| {
        let series = format!("{name}{{namespace=\"shop\", job=\"cache\", {labels}}}");
        json!({ "series": series, "values": values })
    });
    let silent = "redis_hive_peer_heartbeat_age_seconds{namespace=\"shop\", job=\"cache\", \
                  pod=\"b\", instance=\"b\", peer=\"a:6390\"}";
    let expected = [
        (format!("round({})", query("Writes")), json!([{ "labels": "{}", "value": 100 }])),
        (query("Heartbeat age"), json!([{ "labels": silent, "value": 60 }])),
    ];
    let checks = expected.map(
        |(query, samples)| json!({ "expr": query, "eval_time": "12m", "exp_samples": samples }),
    );
    let test = json!({ "interval": "15s", "input_series": series, "promql_expr_test": checks });
    json!({ "tests": [test] }).to_string()
}

#[test]
fn panels_ignore_a_resync_and_name_the_silent_peer() {
    let folder = temp_dir();
    folder.write("panels.yaml", panel_tests(|query| query));
    let Some(output) = promtool(&folder, &["test", "rules", "panels.yaml"]) else { return };
    assert!(output.status.success(), "{}", combined_output(&output));
    let count_replicas_too =
        |query: String| query.replace("role=\"master\"} == 1", "role=\"master\"} >= 0");
    folder.write("wrong.yaml", panel_tests(count_replicas_too));
    let Some(output) = promtool(&folder, &["test", "rules", "wrong.yaml"]) else { return };
    assert!(!output.status.success(), "the test passes although the query counts replicas");
}

#[test]
fn the_config_map_holds_the_dashboard() {
    let Some(rendered) = kustomize::overlay("overlays/monitoring") else { return };
    let map = config_map(&rendered.objects, "redis-hive-dashboard");
    assert_eq!(map["redis-hive.json"], DASHBOARD);
}

/// `scripts/cluster_node.rs` looks up the other metrics at a running exporter.
#[test]
fn the_queries_of_a_cluster_name_only_documented_metrics() {
    let page = read_file("docs/reference/cluster.md");
    let (_, section) = page.split_once("\n## Metrics\n").expect("a section");
    let section = section.split("\n## ").next().unwrap_or_default();
    let labels_of = |name: &str| match name.strip_prefix("redis_hive_cluster_") {
        Some(name) => section.contains(&format!("`{name}`")).then(|| ["shard".to_owned()].into()),
        None => (!name.starts_with("redis_hive")).then(BTreeSet::new),
    };
    let queries = queries_of(CLUSTER_DASHBOARD);
    let violations: Vec<_> = queries.iter().flat_map(|it| validate_query(it, labels_of)).collect();
    assert_eq!(violations, [""; 0]);
}

/// Shard 0 has the master `a` and the replica `b`. In shard 1, `c` takes no writes, and its replica
/// is gone. Each row has a metric and its values at these three pods.
const CLUSTER_SERIES: [(&str, [&str; 3]); 6] = [
    ("redis_hive_cluster_writable_slots", ["8192x40", "0x40", "0x40"]),
    ("redis_hive_cluster_wanted_copies", ["2x40"; 3]),
    ("redis_hive_cluster_copy_in_service", ["1x40"; 3]),
    ("redis_commands_processed_total", ["0+1500x40", "0+900x40", "0+15x40"]),
    ("redis_memory_used_bytes", ["25x40", "50x40", "75x40"]),
    ("redis_memory_max_bytes", ["100x40", "100x40", "0x40"]),
];

#[test]
fn the_panels_of_a_cluster_give_the_metrics_of_the_exporter_their_shard() {
    let series = CLUSTER_SERIES.iter().flat_map(|(name, values)| {
        [("a", 0), ("b", 0), ("c", 1)].into_iter().zip(values).map(move |((pod, shard), values)| {
            let own = match name.starts_with("redis_hive") {
                true => format!("instance='{pod}:6391', shard='{shard}'"),
                false => format!("instance='{pod}:9121'"),
            };
            let series =
                format!("{name}{{namespace='$namespace', job='$job', pod='{pod}', {own}}}");
            json!({"series": series, "values": values})
        })
    });
    let queries = queries_of(CLUSTER_DASHBOARD);
    let checks = [
        ("Slots without writes", "{}", 8192.0),
        ("Shards with slots", "{}", 1.0),
        ("Missing copies", "{}", 1.0),
        ("Commands", "{shard='0'}", 100.0),
        ("Memory", "{shard='0'}", 0.5),
    ]
    .map(|(title, labels, value)| {
        let query = &queries.iter().find(|it| it.location == title).expect(title).text;
        let samples = json!([{"labels": labels, "value": value}]);
        json!({"expr": format!("round({query}, 0.5)"), "eval_time": "8m", "exp_samples": samples})
    });
    let series: Vec<_> = series.collect();
    let test = json!({"interval": "15s", "input_series": series, "promql_expr_test": checks});
    let folder = temp_dir();
    folder.write("panels.yaml", json!({"tests": [test]}).to_string());
    let Some(output) = promtool(&folder, &["test", "rules", "panels.yaml"]) else { return };
    assert!(output.status.success(), "{}", combined_output(&output));
}
