//! `values.yaml` of each chart agrees with its schema and the manual. That of the hive also agrees
//! with the flags, and any value in it may be left empty.

use std::fmt::Write as _;

use hive_test_support::files::repo_root;
use serde_json::{Value, json};

use crate::checkout::read_file;
use crate::helm::{KUBE_VERSION, helm_binaries, render_chart};
use crate::objects::parse_yaml;

const VALUES_PAGE: &str = "docs/reference/chart-values.md";

/// Each chart, and the word in the comments of the manual that enclose its table of values.
const CHARTS: [(&str, &str); 2] =
    [("redis-hive", "values"), ("redis-hive-cluster", "cluster values")];

/// If this variable is set, the tests write the generated files instead of comparing them.
const WRITE_TABLE_ENV: &str = "HIVE_WRITE_TABLE";

/// Properties that only the schema has. An umbrella chart may set them for its dependency.
const SCHEMA_ONLY: &[&str] = &["/enabled"];

/// A value that has a comment `# -- DESCRIPTION` above it.
struct DocumentedValue {
    /// The keys from the top level down, such as `["redis", "config"]`.
    path: Vec<String>,
    description: String,
}

/// The described values of `values.yaml`, in its order.
fn documented_values(text: &str) -> Vec<DocumentedValue> {
    let mut rows = Vec::new();
    // The keys that lead to the current line, each with its indentation.
    let mut ancestors: Vec<(usize, String)> = Vec::new();
    let mut description: Option<String> = None;
    for line in text.lines() {
        let trimmed = line.trim_start();
        let indent = line.len() - trimmed.len();
        if let Some(start) = trimmed.strip_prefix("# -- ") {
            description = Some(start.to_owned());
        } else if let Some(continuation) = trimmed.strip_prefix("# ") {
            if let Some(description) = &mut description {
                write!(description, " {continuation}").expect("writing to a string");
            }
        } else if let Some((key, _)) = trimmed.split_once(':') {
            ancestors.retain(|(outer, _)| *outer < indent);
            ancestors.push((indent, key.to_owned()));
            if let Some(description) = description.take() {
                let path = ancestors.iter().map(|(_, key)| key.clone()).collect();
                rows.push(DocumentedValue { path, description });
            }
        }
    }
    rows
}

fn values_text(chart: &str) -> String {
    read_file(&format!("deploy/helm/{chart}/values.yaml"))
}

/// The names of the values of a chart, such as `redis.config`.
pub fn value_names(chart: &str) -> Vec<String> {
    documented_values(&values_text(chart)).iter().map(|it| it.path.join(".")).collect()
}

/// Returns `None` if PyYAML is not installed.
fn parse_values(chart: &str) -> Option<Value> {
    parse_yaml(&values_text(chart)).map(|mut documents| documents.remove(0))
}

pub fn schema() -> Value {
    schema_of("redis-hive")
}

fn schema_of(chart: &str) -> Value {
    serde_json::from_str(&read_file(&format!("deploy/helm/{chart}/values.schema.json")))
        .expect("JSON")
}

fn json_pointer(path: &[String]) -> String {
    path.iter().fold(String::new(), |all, key| all + "/" + key)
}

fn markdown_table(rows: &[DocumentedValue], values: &Value) -> String {
    let mut table = "| value | meaning | default |\n|---|---|---|\n".to_owned();
    for DocumentedValue { path, description } in rows {
        let default = values.pointer(&json_pointer(path)).expect("a described value is there");
        writeln!(table, "| `{}` | {description} | `{default}` |", path.join("."))
            .expect("writing to a string");
    }
    table
}

#[test]
fn the_manual_lists_all_values() {
    for (chart, word) in CHARTS {
        let Some(values) = parse_values(chart) else { return };
        let table = markdown_table(&documented_values(&values_text(chart)), &values);
        let [begin, end] = ["begin", "end"].map(|it| format!("<!-- {word}: {it} -->\n"));
        let page = read_file(VALUES_PAGE);
        let (before, rest) = page.split_once(&begin).expect("the table begins");
        let (old, after) = rest.split_once(&end).expect("the table ends");
        if std::env::var_os(WRITE_TABLE_ENV).is_some() {
            let new = [before, &begin, &table, &end, after].concat();
            std::fs::write(repo_root().join(VALUES_PAGE), new).expect("the page is written");
        } else {
            assert_eq!(old, table, "run with {WRITE_TABLE_ENV}=1 to write the table anew");
        }
    }
}

/// Collects the values that have no description, and no ancestor that has one.
fn collect_undescribed(value: &Value, path: &str, described: &[String], found: &mut Vec<String>) {
    if described.iter().any(|row| row == path) {
        return;
    }
    match value {
        Value::Object(inner) if !inner.is_empty() => {
            for (key, value) in inner {
                collect_undescribed(value, &format!("{path}/{key}"), described, found);
            }
        }
        _ => found.push(path.to_owned()),
    }
}

#[test]
fn every_value_has_a_description() {
    for (chart, _) in CHARTS {
        let Some(values) = parse_values(chart) else { return };
        let described: Vec<String> = documented_values(&values_text(chart))
            .iter()
            .map(|row| json_pointer(&row.path))
            .collect();
        let mut found = Vec::new();
        collect_undescribed(&values, "", &described, &mut found);
        assert_eq!(found, [""; 0], "{chart}");
    }
}

/// Follows a `$ref`, if the schema is one.
fn resolve_ref<'a>(schema: &'a Value, root_schema: &'a Value) -> &'a Value {
    match schema.get("$ref").and_then(Value::as_str) {
        Some(name) => {
            root_schema.pointer(name.trim_start_matches('#')).expect("the reference has a target")
        }
        None => schema,
    }
}

/// Collects the differences between the schema's properties and the keys of `values.yaml`.
fn collect_schema_differences(
    value: &Value,
    schema: &Value,
    root_schema: &Value,
    path: &str,
    found: &mut Vec<String>,
) {
    let schema = resolve_ref(schema, root_schema);
    let (Some(properties), Some(keys)) =
        (schema.get("properties").and_then(Value::as_object), value.as_object())
    else {
        return;
    };
    if schema.get("additionalProperties") != Some(&Value::Bool(false)) {
        found.push(format!("{path} accepts unknown keys"));
    }
    for (key, value) in keys {
        let path = format!("{path}/{key}");
        match properties.get(key) {
            Some(schema) => collect_schema_differences(value, schema, root_schema, &path, found),
            None => found.push(format!("{path} is not in the schema")),
        }
    }
    for key in properties.keys().filter(|key| !keys.contains_key(*key)) {
        found.push(format!("{path}/{key} is not in values.yaml"));
    }
}

/// Settings and resources are optional keys that only the schema lists.
fn is_allowed_difference(difference: &str) -> bool {
    let free = ["/hive/settings/", "/resources/", "/requests/", "/limits/"];
    free.iter().any(|part| difference.contains(part))
        || SCHEMA_ONLY.iter().any(|path| difference == format!("{path} is not in values.yaml"))
}

#[test]
fn the_schema_knows_exactly_the_values() {
    for (chart, _) in CHARTS {
        let Some(values) = parse_values(chart) else { return };
        let schema = schema_of(chart);
        let mut found = Vec::new();
        collect_schema_differences(&values, &schema, &schema, "", &mut found);
        found.retain(|difference| !is_allowed_difference(difference));
        assert_eq!(found, [""; 0], "{chart}");
    }
}

/// Flags that other values of the chart set, or that make no sense in a pod.
#[rustfmt::skip]
const EXCLUDED_FLAGS: &[&str] = &[
    "advertise", "backup-dir", "backup-every", "backup-keep", "backup-keep-largest", "client-secret-file", "dns-server", "expected-backup",
    "http-port", "machine-name", "member-name",
    "members", "persistence", "data-dir", "wait-for-all-volumes",
    "min-replicas-to-write", "name", "namespace", "peer", "peer-port", "pod-name",
    "proxy-port", "quorum", "read-port", "redis", "redis-ca", "redis-cert", "redis-key",
    "redis-memory-limit", "redis-password-file", "redis-tls", "redis-tls-server-name",
    "redis-username", "restore-from", "secret-file", "sentinel-announce", "sentinel-name", "sentinel-port",
    "service", "sync-replicas", "users-file", "view-secret-file", "witness",
];

/// `hive.settings` must have every flag except the [`EXCLUDED_FLAGS`].
#[test]
fn the_settings_are_flags() {
    use clap::Args as _;
    let command = hive_config::Flags::augment_args(clap::Command::new("run"));
    let flags: Vec<&str> = command.get_arguments().filter_map(|flag| flag.get_long()).collect();
    let schema = schema();
    let settings = schema
        .pointer("/properties/hive/properties/settings/properties")
        .and_then(Value::as_object)
        .expect("the schema lists the settings");
    for name in settings.keys() {
        assert!(flags.contains(&name.as_str()), "there is no flag --{name}");
    }
    for flag in flags.into_iter().filter(|flag| !EXCLUDED_FLAGS.contains(flag)) {
        assert!(settings.contains_key(flag), "hive.settings does not know --{flag}");
    }
}

/// The paths at which an empty value means "none". Everywhere else it means the default.
const NULLABLE_PATHS: &[&str] = &[
    "/hive/resources",
    "/redis/resources/requests",
    "/networkPolicy/clients",
    "/networkPolicy/metrics",
    "/security/runAsUser",
    "/security/runAsGroup",
    "/security/fsGroup",
];

/// Below `resources`, an empty value also means "none". The exceptions are the limits from which
/// `maxmemory` is computed, and `test.resources`, which the values of older releases lack.
fn is_nullable(path: &str) -> bool {
    let needed = ["/redis/resources", "/redis/resources/limits", "/test/resources"];
    NULLABLE_PATHS.contains(&path) || path.contains("/resources") && !needed.contains(&path)
}

/// Values in which every key at this depth is null. All other keys are left out.
fn nulled_at_depth(value: &Value, path: &str, depth: usize) -> Option<Value> {
    if depth == 0 {
        return (!is_nullable(path)).then_some(Value::Null);
    }
    let inner = value.as_object()?.iter().filter_map(|(key, value)| {
        Some((key.clone(), nulled_at_depth(value, &format!("{path}/{key}"), depth - 1)?))
    });
    let inner: serde_json::Map<String, Value> = inner.collect();
    (!inner.is_empty()).then_some(Value::Object(inner))
}

/// YAML reads a key without a value as null, and Helm then drops the default. The templates must
/// restore it.
#[test]
fn every_key_may_be_empty() {
    let Some(defaults) = parse_values("redis-hive") else { return };
    let depths: Vec<Value> =
        (1..9).map_while(|depth| nulled_at_depth(&defaults, "", depth)).collect();
    assert!(depths.len() >= 3, "{depths:?}");
    for helm in helm_binaries() {
        let default_manifests = render_chart(&helm, "{}", KUBE_VERSION);
        for values in &depths {
            let manifests = render_chart(&helm, &values.to_string(), KUBE_VERSION);
            let other = manifests
                .lines()
                .zip(default_manifests.lines())
                .find(|(manifests, default_manifests)| manifests != default_manifests);
            assert!(manifests == default_manifests, "{}: {other:?} with {values}", helm.display());
        }
    }
}

#[test]
fn an_empty_value_that_means_none_is_none() {
    for helm in helm_binaries() {
        let default_manifests = render_chart(&helm, "{}", KUBE_VERSION);
        for path in NULLABLE_PATHS {
            let keys = path.split('/').skip(1).collect::<Vec<_>>().into_iter().rev();
            let values = keys.fold(Value::Null, |inner, key| json!({ key: inner }));
            let manifests = render_chart(&helm, &values.to_string(), KUBE_VERSION);
            assert!(manifests.len() < default_manifests.len(), "{}: {path}", helm.display());
        }
    }
}
