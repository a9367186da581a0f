//! The PodMonitor and the PrometheusRule. No schema of these objects is available offline, so their
//! fields are listed here.

use hive_test_support::files::temp_dir;
use hive_test_support::markdown::code_blocks;
use hive_test_support::process::combined_output;
use serde_json::Value;

use super::promtool;
use crate::checkout::read_file;
use crate::helm::{ALL_FEATURES_VALUES, KUBE_VERSION, chart_objects, helm_binaries};
use crate::kustomize;
use crate::objects::of_kind;

/// The fields of monitoring.coreos.com/v1 that the manifests use.
const POD_MONITOR_FIELDS: [&str; 3] = ["jobLabel", "selector", "podMetricsEndpoints"];
const ENDPOINT_FIELDS: [&str; 4] = ["port", "path", "interval", "relabelings"];
const GROUP_FIELDS: [&str; 3] = ["name", "interval", "rules"];
const RULE_FIELDS: [&str; 5] = ["alert", "expr", "for", "labels", "annotations"];

fn unknown_fields(object: &Value, known: &[&str]) -> Vec<String> {
    let fields = object.as_object().into_iter().flat_map(|fields| fields.keys());
    fields.filter(|field| !known.contains(&field.as_str())).cloned().collect()
}

fn slice_at<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

fn is_duration(value: &Value) -> bool {
    let text = value.as_str().unwrap_or_default();
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    text.len() > unit.len() && ["ms", "s", "m", "h", "d"].contains(&unit)
}

/// A line for each unknown field, invalid duration or wrong API version.
fn operator_violations(objects: &[Value]) -> Vec<String> {
    let mut found = Vec::new();
    for monitor in of_kind(objects, "PodMonitor") {
        found.extend(unknown_fields(&monitor["spec"], &POD_MONITOR_FIELDS));
        for endpoint in slice_at(monitor, "/spec/podMetricsEndpoints") {
            found.extend(unknown_fields(endpoint, &ENDPOINT_FIELDS));
            found.extend((!is_duration(&endpoint["interval"])).then(|| format!("{endpoint}")));
        }
    }
    for rules in of_kind(objects, "PrometheusRule") {
        found.extend(unknown_fields(&rules["spec"], &["groups"]));
        for group in slice_at(rules, "/spec/groups") {
            found.extend(unknown_fields(group, &GROUP_FIELDS));
            for rule in slice_at(group, "/rules") {
                found.extend(unknown_fields(rule, &RULE_FIELDS));
                let has_valid_duration = rule.get("for").is_none_or(is_duration);
                let complete = rule["expr"].is_string() && rule["alert"].is_string();
                found.extend((!has_valid_duration || !complete).then(|| format!("{rule}")));
            }
        }
    }
    let operator_objects =
        objects.iter().filter(|it| it["kind"] == "PodMonitor" || it["kind"] == "PrometheusRule");
    let versions = operator_objects.filter(|it| it["apiVersion"] != "monitoring.coreos.com/v1");
    found.extend(versions.map(|it| format!("{}", it["apiVersion"])));
    found
}

#[test]
fn the_operator_knows_all_fields() {
    let Some(rendered) = kustomize::overlay("overlays/monitoring") else { return };
    for kind in ["PodMonitor", "PrometheusRule"] {
        assert_eq!(of_kind(&rendered.objects, kind).count(), 1, "{kind}");
    }
    assert_eq!(operator_violations(&rendered.objects), [""; 0]);
    for helm in helm_binaries() {
        assert_eq!(
            operator_violations(&chart_objects(&helm, ALL_FEATURES_VALUES, KUBE_VERSION)),
            [""; 0]
        );
    }
}

#[test]
fn an_unknown_field_is_detected() {
    let Some(rendered) = kustomize::overlay("overlays/monitoring") else { return };
    for (kind, pointer, value) in [
        ("PodMonitor", "/spec/podMetricEndpoints", Value::Null),
        ("PodMonitor", "/spec/podMetricsEndpoints/0/interval", "15".into()),
        ("PrometheusRule", "/spec/groups/0/rules/0/for", "five minutes".into()),
        ("PrometheusRule", "/spec/groups/0/rules/0/annotation", "x".into()),
        ("PrometheusRule", "/apiVersion", "monitoring.coreos.com/v1alpha1".into()),
    ] {
        let mut objects = rendered.objects.clone();
        let object = objects.iter_mut().find(|it| it["kind"] == kind).expect(kind);
        let (parent, field) = pointer.rsplit_once('/').expect("a pointer");
        object.pointer_mut(parent).expect("the parent exists")[field] = value;
        assert!(!operator_violations(&objects).is_empty(), "{kind} {pointer}");
    }
}

/// The manual has a scrape configuration for clusters without the Prometheus operator.
#[test]
fn prometheus_accepts_the_configuration_of_the_manual() {
    let page = read_file("docs/operate/monitoring.md");
    let block = code_blocks(&page).into_iter().find(|block| block.info == "yaml").expect("a block");
    // A distribution's promtool may be built without Kubernetes discovery.
    let pods = "kubernetes_sd_configs: [{role: pod}]";
    assert!(block.text.contains(pods));
    let config = block.text.replace(pods, "static_configs: [{targets: [\"10.0.0.1:6391\"]}]");
    let folder = temp_dir();
    folder.write("prometheus.yaml", &config);
    let Some(output) = promtool(&folder, &["check", "config", "prometheus.yaml"]) else { return };
    assert!(output.status.success(), "{}", combined_output(&output));
    folder.write("wrong.yaml", config.replace("action: keep", "action: hold"));
    let Some(output) = promtool(&folder, &["check", "config", "wrong.yaml"]) else { return };
    assert!(!output.status.success(), "promtool accepts an unknown action");
}
