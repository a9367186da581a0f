//! What the chart makes passes lint, fits the schemas of Kubernetes, and obeys the rules that hold for
//! the manifests.

use std::path::Path;
use std::process::{Command, Output};

use hive_test_support::process::run_command;
use serde_json::json;

use crate::helm::{
    ALL_FEATURES_VALUES, KUBE_VERSION, chart_dir, chart_objects, example_values, helm_binaries,
    render_chart, try_render_release,
};
use crate::manifests::schemas::{KUBE_VERSIONS, OLD_KUBE_VERSIONS, distinct_documents, validate};
use crate::manifests::{rules, settings};

fn lint(helm: &Path, values: &str) -> Output {
    let mut command = Command::new(helm);
    command.args(["lint", "--strict", "--values", "-"]).arg(chart_dir());
    run_command(&mut command, values.as_bytes())
}

/// The examples, and values with all that the chart can do.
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
        assert!(!lint(&helm, "replicas: three").status.success(), "lint sees nothing");
    }
}

/// What holds for what one Helm makes, holds for the other.
#[test]
fn both_helm_versions_render_the_same() {
    let helms = helm_binaries();
    let [old, new] = helms.as_slice() else { return };
    for (name, values) in all_values() {
        let result = |helm: &Path| chart_objects(helm, &values, KUBE_VERSION);
        let mut pair = [result(old), result(new)];
        // They differ in the order in which they print objects of a kind.
        for objects in &mut pair {
            objects
                .sort_by_key(|object| format!("{} {}", object["kind"], object["metadata"]["name"]));
        }
        assert_eq!(pair[0], pair[1], "{name}");
    }
}

#[test]
fn everything_fits_the_schemas_of_kubernetes() {
    let Some(helm) = helm_binaries().pop() else { return };
    for version in KUBE_VERSIONS.iter().chain(&OLD_KUBE_VERSIONS) {
        let text: Vec<String> = all_values()
            .iter()
            .map(|(_, values)| render_chart(&helm, values, &format!("{version}.0")))
            .collect();
        let manifests = distinct_documents(text.iter().map(String::as_str));
        let Some(output) = validate(version, &manifests) else { return };
        assert!(output.status.success(), "{version}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Names that YAML reads as numbers or truth values unless they are quoted.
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
        let result = |values| {
            try_render_release(["7", "12345"], &helm, values, KUBE_VERSION).expect("right values")
        };
        let text = [result(ambiguous_values), result(secret)].join("\n---\n");
        let Some(output) = validate(KUBE_VERSIONS[1], &text) else { return };
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {stderr}", helm.display());
    }
}

#[test]
fn the_hives_take_all_settings() {
    // A ConfigMap of somebody else, which the values name.
    let foreign = json!({"kind": "ConfigMap", "metadata": {"name": "more"}, "data": {}});
    let Some(helm) = helm_binaries().pop() else { return };
    for (name, values) in all_values() {
        let mut objects = chart_objects(&helm, &values, KUBE_VERSION);
        objects.push(foreign.clone());
        assert_eq!(settings::settings_violations(&objects), [""; 0], "{name}");
    }
}

/// What [`ALL_FEATURES_VALUES`] asks for against the rules: each is part of a fault.
const EXPECTED_VIOLATIONS: &[&str] = &[
    "/securityContext/fsGroup is null",
    "/topologySpreadConstraints is null",
    "Service redis-hive-cache-write: /spec/type is \"LoadBalancer\"",
    "Service redis-hive-cache-read: /spec/type is \"NodePort\"",
    // `networkPolicy.extraEgress` without ports, and `networkPolicy.metrics` that lets nobody in.
    "NetworkPolicy redis-hive-cache: /spec/egress is",
    "nobody may reach port 9121",
    // 60 per cent of the memory.
    "/resources/limits/memory is Some(2000000000) for 1200000000 bytes",
];

#[test]
fn everything_breaks_no_rules_but_those_it_is_told_to() {
    let Some(helm) = helm_binaries().pop() else { return };
    let mut found =
        rules::manifest_violations(&chart_objects(&helm, ALL_FEATURES_VALUES, KUBE_VERSION));
    for expected in EXPECTED_VIOLATIONS {
        assert!(
            found.iter().any(|violation| violation.contains(expected)),
            "not asked for: {expected}"
        );
    }
    found.retain(|violation| {
        !EXPECTED_VIOLATIONS.iter().any(|expected| violation.contains(expected))
    });
    assert_eq!(found, [""; 0]);
}

/// The pod of `helm test` is one of the objects, and under the same rules as all others.
#[test]
fn the_rules_are_about_the_test_pod_too() {
    let Some(helm) = helm_binaries().pop() else { return };
    let mut objects = chart_objects(&helm, "{}", KUBE_VERSION);
    let pod = objects.iter_mut().find(|object| object["kind"] == "Pod").expect("the test pod");
    pod["spec"]["containers"][0]["securityContext"]["privileged"] = json!(true);
    let found = rules::manifest_violations(&objects);
    assert!(found.iter().any(|violation| violation.contains("privileged is true")), "{found:?}");
}

/// As for the manifests, also with a redis_exporter beside Redis.
#[test]
fn the_rules_are_kept() {
    let exporter = ("exporter".to_owned(), "exporter: {enabled: true}".to_owned());
    let Some(helm) = helm_binaries().pop() else { return };
    for (name, values) in example_values().into_iter().chain([exporter]) {
        let found = rules::manifest_violations(&chart_objects(&helm, &values, KUBE_VERSION));
        assert_eq!(found, [""; 0], "{name}");
    }
}
