//! For each overlay, the chart renders the same objects from the example of the same name.

use std::collections::BTreeMap;

use hive_test_support::markdown::code_blocks;
use serde_json::Value;

use crate::checkout::read_file;
use crate::helm::{
    KUBE_VERSION, RELEASE, chart_dir, chart_objects, example_values, helm_binaries, newest_helm,
    render_chart, template, try_render_release,
};
use crate::kustomize;
use crate::kustomize::{Rendered, applied_overlays};
use crate::objects::{config_map, of_kind, parse_yaml, without_hash};

/// Labels, annotations and keys that only the chart sets. The checksums restart the pods when a
/// ConfigMap changes, which kustomize does with a hash in the ConfigMap's name.
const HELM_ONLY_KEYS: [&str; 7] = [
    "app.kubernetes.io/managed-by",
    "app.kubernetes.io/version",
    "checksum/config",
    "checksum/settings",
    "helm-mode",
    "helm-volumes",
    "helm.sh/chart",
];

/// The nodes of the overlay `multi-site`, in the order of its sites.
const SITE_ADDRESSES: [&str; 3] = ["192.0.2.10", "198.51.100.10", "203.0.113.10"];

/// The chart's example for an overlay. The example `multi-site` describes the first site, so its
/// addresses and prefix are replaced for the other sites.
fn values_for(overlay: &str) -> String {
    let example = overlay.trim_start_matches("overlays/").split('/').next().expect("a first part");
    let example = if example == "base" { "defaults" } else { example };
    let found = example_values().into_iter().find(|(name, _)| name == example);
    let (_, values) = found.unwrap_or_else(|| panic!("there is no example for {overlay}"));
    let site = ["site-a", "site-b", "site-c"].iter().position(|site| overlay.ends_with(site));
    let site = site.unwrap_or_default();
    let own = SITE_ADDRESSES[site];
    let others: Vec<&str> = SITE_ADDRESSES.into_iter().filter(|address| *address != own).collect();
    let prefix = ["a-", "b-", "c-"][site];
    let values = values.replace("prefix: a-", &format!("prefix: {prefix}"));
    // Placeholders keep an address that was just inserted from being replaced again.
    values
        .replace(SITE_ADDRESSES[0], "OWN")
        .replace(SITE_ADDRESSES[1], "OTHER")
        .replace(SITE_ADDRESSES[2], others[1])
        .replace("OWN", own)
        .replace("OTHER", others[0])
}

/// The directives of a redis.conf without comments, with sizes in bytes.
fn normalize_redis_conf(text: &str) -> Vec<String> {
    let bytes = |token: &str| match token.strip_suffix("mb").and_then(|mb| mb.parse::<u64>().ok()) {
        Some(mb) => (mb << 20).to_string(),
        None => token.to_owned(),
    };
    let lines =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_whitespace().map(bytes).collect::<Vec<_>>().join(" ")).collect()
}

/// Collects the path and value of every leaf, and normalizes what may differ between the tools.
fn collect_leaves(value: &Value, path: &str, found: &mut BTreeMap<String, String>) {
    match value {
        Value::Object(inner) if !inner.is_empty() => {
            for (key, value) in
                inner.iter().filter(|(key, _)| !HELM_ONLY_KEYS.contains(&key.as_str()))
            {
                collect_leaves(value, &format!("{path}/{key}"), found);
            }
        }
        Value::Array(inner) if !inner.is_empty() => {
            for (index, value) in inner.iter().enumerate() {
                collect_leaves(value, &format!("{path}/{index}"), found);
            }
        }
        Value::String(text) if path.ends_with(".conf") => {
            found.insert(path.to_owned(), normalize_redis_conf(text).join("\n"));
        }
        Value::String(text) => {
            found.insert(path.to_owned(), without_hash(text).to_owned());
        }
        other => {
            found.insert(path.to_owned(), other.to_string());
        }
    }
}

/// All leaves of all objects but their namespace.
fn all_leaves(objects: &[Value]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for object in objects {
        let name = object["metadata"]["name"].as_str().expect("an object has a name");
        let path = format!("{}/{}", object["kind"].as_str().expect("a kind"), without_hash(name));
        collect_leaves(object, &path, &mut found);
        found.remove(&format!("{path}/metadata/namespace"));
    }
    found
}

/// A line for each leaf that differs, or that only one side has.
fn diff_objects(one: &[Value], other: &[Value]) -> Vec<String> {
    let (one, other) = (all_leaves(one), all_leaves(other));
    let mut found = Vec::new();
    for (path, value) in &one {
        match other.get(path) {
            Some(same) if same == value => {}
            Some(differs) => found.push(format!("{path}: {value} | {differs}")),
            None => found.push(format!("{path}: {value} | nothing")),
        }
    }
    let only_in_other = other.iter().filter(|(path, _)| !one.contains_key(*path));
    found.extend(only_in_other.map(|(path, value)| format!("{path}: nothing | {value}")));
    found
}

/// The chart's objects for an overlay, without those of `helm test` and `helm rollback`.
fn objects_for(helm: &std::path::Path, overlay: &str, more_values: &str) -> Vec<Value> {
    let kubernetes = if overlay.ends_with("old-clusters") { "1.25.0" } else { KUBE_VERSION };
    let values = values_for(overlay) + more_values + "\ntest: {enabled: false}\n";
    let args = [RELEASE, "-n", "default", "--kube-version", kubernetes];
    let manifests = template(helm, &chart_dir(), &args, &values).expect("valid values");
    parse_yaml(&manifests).expect("tests/tools installs PyYAML with Helm")
}

#[test]
fn the_chart_renders_what_kustomize_renders() {
    let Some(helm) = newest_helm() else { return };
    let Some(applied) = applied_overlays() else { return };
    for Rendered { name, objects, .. } in applied {
        let found = diff_objects(objects, &objects_for(&helm, name, ""));
        assert_eq!(found, [""; 0], "{name}");
    }
}

/// The manual's kustomization for a second hive must equal a second release of the chart.
#[test]
fn a_second_hive_is_a_second_release() {
    let page = read_file("docs/start/kustomize.md");
    let block = code_blocks(&page).into_iter().find(|block| block.text.contains("namePrefix"));
    let text = block.expect("a kustomization").text;
    let text = text.replace("../deploy/kubernetes/base", "kubernetes/base");
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: redis-hive}}";
    let Some(from_kustomize) = kustomize::render_custom(&text, &[("secret.yaml", secret)]) else {
        return;
    };
    let mut from_kustomize = parse_yaml(&from_kustomize).expect("a parser");
    from_kustomize.retain(|object| object["kind"] != "Secret");
    for helm in helm_binaries() {
        let from_helm = try_render_release(
            ["sessions", "default"],
            &helm,
            "test: {enabled: false}",
            KUBE_VERSION,
        );
        let from_helm = parse_yaml(&from_helm.expect("valid values")).expect("a parser");
        assert_eq!(diff_objects(&from_kustomize, &from_helm), [""; 0], "{}", helm.display());
    }
}

/// A witness has a workload of its own, which a component may forget.
#[test]
fn components_reach_the_witness_too() {
    let overlay = "overlays/two-and-witness";
    let components = ["sentinel", "scrape-annotations", "application-proxies", "tls"];
    let Some(from_kustomize) = kustomize::render_with_components(overlay, &components) else {
        return;
    };
    let more = "\nsentinel: {enabled: true}\nmonitoring: {scrapeAnnotations: true}\ntls: {enabled: true}\n\
                applicationProxies: {enabled: true, secret: redis-hive-client}";
    for helm in helm_binaries() {
        let from_helm = objects_for(&helm, overlay, more);
        assert_eq!(diff_objects(&from_kustomize, &from_helm), [""; 0], "{}", helm.display());
    }
}

/// If the comparison missed differences, the tests above would prove nothing.
#[test]
#[ignore = "a part of `tests/run all`"]
fn differences_are_detected() {
    let Some(base) = kustomize::overlay("base") else { return };
    let Some(applied) = applied_overlays() else { return };
    for Rendered { name, objects, .. } in applied.filter(|rendered| rendered.name != "base") {
        assert!(!diff_objects(&base.objects, objects).is_empty(), "{name} is like the base");
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_chart_renders_the_same_scripts() {
    let locations = [
        ("overlays/old-clusters", "start-redis.sh"),
        ("overlays/old-clusters", "wait-for-hive.sh"),
        ("base", "start-redis.sh"),
    ];
    for (overlay, script) in locations {
        let Some(rendered) = kustomize::overlay(overlay) else { return };
        let original = &config_map(&rendered.objects, "redis-hive")[script];
        for helm in helm_binaries() {
            let from_helm = objects_for(&helm, overlay, "");
            assert_eq!(&config_map(&from_helm, "redis-hive")[script], original, "{script}");
        }
    }
}

/// The chart must not generate anything at random, such as a password.
#[test]
fn two_renderings_are_the_same() {
    let Some(helm) = newest_helm() else { return };
    for (name, values) in example_values() {
        let second_rendering =
            try_render_release([RELEASE, "default"], &helm, &values, KUBE_VERSION);
        assert_eq!(second_rendering, Ok(render_chart(&helm, &values, KUBE_VERSION)), "{name}");
        let objects = chart_objects(&helm, &values, KUBE_VERSION);
        assert_eq!(of_kind(&objects, "Secret").count(), 0, "{name}");
    }
}
