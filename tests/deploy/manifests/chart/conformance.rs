//! The chart passes `helm lint`, conforms to the schemas of Kubernetes, and obeys the same rules as
//! the overlays.

use std::path::Path;
use std::process::{Command, Output};

use hive_test_support::process::run_command;
use serde_json::json;

use crate::helm::{
    ALL_FEATURES_VALUES, KUBE_VERSION, both_helm_versions, chart_dir, chart_objects,
    example_values, helm_binaries, newest_helm, render_chart, try_render_release,
};
use crate::manifests::schemas::{KUBE_VERSIONS, OLD_KUBE_VERSIONS, distinct_documents, validate};
use crate::manifests::{rules, settings};

fn lint(helm: &Path, values: &str) -> Output {
    let mut command = Command::new(helm);
    command.args(["lint", "--strict", "--values", "-"]).arg(chart_dir());
    run_command(&mut command, values.as_bytes())
}

/// The examples, and the values that turn on every feature.
fn all_values() -> Vec<(String, String)> {
    let everything = ("everything".to_owned(), ALL_FEATURES_VALUES.to_owned());
    example_values().into_iter().chain([everything]).collect()
}

#[test]
fn lint_passes() {
    for helm in helm_binaries() {
        for (name, values) in all_values() {
            let output = lint(&helm, &values);
            let stdout_text = String::from_utf8_lossy(&output.stdout);
            assert!(
                output.status.success() && !stdout_text.contains("[WARNING]"),
                "{name}: {stdout_text}"
            );
        }
        assert!(!lint(&helm, "replicas: three").status.success(), "lint accepts a wrong type");
    }
}

/// Because of this, most other tests need only one version of Helm.
#[test]
#[ignore = "a part of `tests/run all`"]
fn both_helm_versions_render_the_same() {
    let helms = both_helm_versions();
    let [old, new] = helms.as_slice() else { return };
    for (name, values) in all_values() {
        let render = |helm: &Path| chart_objects(helm, &values, KUBE_VERSION);
        let mut pair = [render(old), render(new)];
        // The two versions print objects of the same kind in a different order.
        for objects in &mut pair {
            objects
                .sort_by_key(|object| format!("{} {}", object["kind"], object["metadata"]["name"]));
        }
        assert_eq!(pair[0], pair[1], "{name}");
    }
}

#[test]
fn everything_fits_the_schemas_of_kubernetes() {
    assert_fits_schemas(&KUBE_VERSIONS[1..2]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn everything_fits_the_schemas_of_older_and_newer_versions() {
    assert_fits_schemas(&[&OLD_KUBE_VERSIONS[..], &KUBE_VERSIONS].concat());
}

fn assert_fits_schemas(versions: &[&str]) {
    let Some(helm) = newest_helm() else { return };
    for version in versions {
        let text: Vec<String> = all_values()
            .iter()
            .map(|(_, values)| render_chart(&helm, values, &format!("{version}.0")))
            .collect();
        let manifests = distinct_documents(text.iter().map(String::as_str));
        let Some(output) = validate(version, &manifests) else { return };
        assert!(output.status.success(), "{version}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// YAML reads these names as numbers or booleans unless the templates quote them.
#[test]
fn names_stay_text_whatever_they_look_like() {
    let ambiguous_values = "
fullnameOverride: 'on'
nameOverride: '123'
auth: {existingSecret: '0123', keys: {redisPassword: '1', hiveSecret: '2'}, username: '3'}
tls: {enabled: true, existingSecret: '4', keys: {ca: '5', cert: '6', key: '7'}, serverName: '8'}
exporter: {enabled: true, passwordsKey: '9'}
witness: {enabled: true}
priorityClassName: '1e3'
runtimeClassName: '11'
schedulerName: '12'
";
    let secret = "{fullnameOverride: 'on', auth: {redisPassword: '1', hiveSecret: '0123456789012345', keys: {hiveSecret: '2'}}}";
    for helm in helm_binaries() {
        let render = |values| {
            try_render_release(["7", "12345"], &helm, values, KUBE_VERSION).expect("valid values")
        };
        let text = [render(ambiguous_values), render(secret)].join("\n---\n");
        let Some(output) = validate(KUBE_VERSIONS[1], &text) else { return };
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {stderr}", helm.display());
    }
}

#[test]
fn the_settings_cause_no_warning() {
    // [`ALL_FEATURES_VALUES`] refers to this ConfigMap, which the chart does not render.
    let foreign = json!({"kind": "ConfigMap", "metadata": {"name": "more"}, "data": {}});
    let Some(helm) = newest_helm() else { return };
    for (name, values) in all_values() {
        let mut objects = chart_objects(&helm, &values, KUBE_VERSION);
        objects.push(foreign.clone());
        assert_eq!(settings::settings_violations(&objects), [""; 0], "{name}");
    }
}

/// The rules that [`ALL_FEATURES_VALUES`] breaks on purpose, each as a part of the message.
const EXPECTED_VIOLATIONS: &[&str] = &[
    "/securityContext/fsGroup is null",
    "/topologySpreadConstraints is null",
    "Service redis-hive-cache-write: /spec/type is \"LoadBalancer\"",
    "Service redis-hive-cache-read: /spec/type is \"NodePort\"",
    // `networkPolicy.extraEgress` has no ports, and `networkPolicy.metrics` is empty.
    "NetworkPolicy redis-hive-cache: /spec/egress is",
    "NetworkPolicy redis-hive-cache-check-egress: /spec/egress is",
    "NetworkPolicy redis-hive-cache-test-egress: /spec/egress is",
    "NetworkPolicy redis-hive-cache-upgrade-check: /spec/egress is",
    "nobody may reach port 9121",
    // `maxmemory` is 60 % of the limit, and the rule allows 50 %.
    "/resources/limits/memory is Some(2000000000) for 1200000000 bytes",
];

#[test]
fn all_features_break_only_the_expected_rules() {
    let Some(helm) = newest_helm() else { return };
    let mut found =
        rules::manifest_violations(&chart_objects(&helm, ALL_FEATURES_VALUES, KUBE_VERSION));
    for expected in EXPECTED_VIOLATIONS {
        assert!(
            found.iter().any(|violation| violation.contains(expected)),
            "not violated: {expected}"
        );
    }
    found.retain(|violation| {
        !EXPECTED_VIOLATIONS.iter().any(|expected| violation.contains(expected))
    });
    assert_eq!(found, [""; 0]);
}

#[test]
fn the_rules_apply_to_the_test_pod_too() {
    let Some(helm) = newest_helm() else { return };
    let mut objects = chart_objects(&helm, "{}", KUBE_VERSION);
    let pod = objects.iter_mut().find(|object| object["kind"] == "Pod").expect("the test pod");
    pod["spec"]["containers"][0]["securityContext"]["privileged"] = json!(true);
    let found = rules::manifest_violations(&objects);
    assert!(found.iter().any(|violation| violation.contains("privileged is true")), "{found:?}");
}

#[test]
fn the_examples_obey_the_rules() {
    let exporter = ("exporter".to_owned(), "exporter: {enabled: true}".to_owned());
    let Some(helm) = newest_helm() else { return };
    for (name, values) in example_values().into_iter().chain([exporter]) {
        let found = rules::manifest_violations(&chart_objects(&helm, &values, KUBE_VERSION));
        assert_eq!(found, [""; 0], "{name}");
    }
}
