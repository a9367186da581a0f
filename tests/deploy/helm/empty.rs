//! Headings and values that somebody left empty in a file of values: YAML reads them as null, and Helm then drops the
//! default.

use serde_json::{Value, json};

use super::chart::{KUBE_VERSION, chart_dir, chart_file, helm_binaries, render_chart};
use crate::render::parse_yaml;

/// Where an empty value means none. Everywhere else it means the default.
const NULLABLE_PATHS: &[&str] = &[
    "/hive/resources",
    "/redis/resources/requests",
    "/networkPolicy/clients",
    "/networkPolicy/metrics",
    "/security/runAsUser",
    "/security/runAsGroup",
    "/security/fsGroup",
];

/// What Kubernetes takes as none below `resources`, but for what `maxmemory` is computed from, and what values of
/// older releases lack.
fn is_nullable(path: &str) -> bool {
    let needed = ["/redis/resources", "/redis/resources/limits", "/test/resources"];
    NULLABLE_PATHS.contains(&path) || path.contains("/resources") && !needed.contains(&path)
}

/// Empties every heading and value at this depth, and leaves out all others.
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

fn default_values() -> Option<Value> {
    parse_yaml(&chart_file("values.yaml")).map(|mut documents| documents.remove(0))
}

/// A template reads the defaults from a copy, as Helm shows it no `values.yaml`.
#[test]
fn the_copy_of_the_defaults_is_one() {
    let copy = "files/defaults.yaml";
    if std::env::var_os("HIVE_WRITE_TABLE").is_some() {
        std::fs::write(chart_dir().join(copy), chart_file("values.yaml"))
            .expect("the copy is written");
    }
    assert!(
        chart_file(copy) == chart_file("values.yaml"),
        "run with HIVE_WRITE_TABLE=1 to copy values.yaml"
    );
}

#[test]
fn every_heading_and_value_may_be_empty() {
    let Some(defaults) = default_values() else { return };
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
