//! What both charts do about the things in a namespace: the Secret, old volumes, and a quota.
//! `tests/kubernetes/installation.py` checks what Helm then does with the Secret.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hive_test_support::markdown::code_blocks;
use hive_test_support::snapshots::{Texts, assert_text};
use serde_json::{Value, json};

use super::api_server::{existing_object, render_chart_beside};
use super::cluster_chart::assert_refused;
use crate::checkout::read_file;
use crate::helm::{
    AS_WITH_A_CLUSTER, KUBE_VERSION, RELEASE, chart_dir, cluster_chart_dir, helm_binaries,
    newest_helm, refusal, template,
};
use crate::objects::{as_slice, expect_str, of_kind, parse_yaml};

const GENERATE: &str = "{fullnameOverride: mine, auth: {generate: true}}";

fn charts() -> [PathBuf; 2] {
    [chart_dir(), cluster_chart_dir()]
}

fn secret_in(manifests: &str) -> Option<Value> {
    let objects = parse_yaml(manifests).expect("tests/tools installs PyYAML with Helm");
    of_kind(&objects, "Secret").next().cloned()
}

/// What an upgrade with `auth.generate` would apply beside this object.
fn upgrade_beside(helm: &Path, chart: &Path, object: &Value) -> Result<String, String> {
    let flag = Some("--is-upgrade".to_owned());
    render_chart_beside(helm, chart, vec![object.clone()], GENERATE, flag)
}

#[test]
fn a_missing_secret_is_generated_outside_of_the_revision() {
    let mut seen = BTreeSet::new();
    for helm in helm_binaries() {
        for chart in charts() {
            let manifests = render_chart_beside(&helm, &chart, Vec::new(), GENERATE, None);
            let secret = secret_in(&manifests.unwrap()).expect("a Secret");
            let (data, annotations) = (&secret["stringData"], &secret["metadata"]["annotations"]);
            assert_eq!(annotations["helm.sh/hook"], "pre-install,pre-upgrade");
            assert_eq!(annotations["helm.sh/hook-delete-policy"], "hook-failed");
            assert_eq!(data["application-password"], data["redis-password"]);
            for text in ["redis-password", "hive-secret"].map(|key| expect_str(&data[key])) {
                assert!(text.len() >= 32 && seen.insert(text.to_owned()), "{text}");
            }
        }
    }
}

#[test]
fn the_generated_secret_has_every_key_that_the_values_name() {
    let Some(helm) = newest_helm() else { return };
    let values = "auth: {generate: true, keys: {redisPassword: p, hiveSecret: s, viewSecret: v}}\n\
                  exporter: {enabled: true, passwordsKey: e}";
    let manifests = render_chart_beside(&helm, &chart_dir(), Vec::new(), values, None);
    let data = &secret_in(&manifests.unwrap()).expect("a Secret")["stringData"];
    assert!(expect_str(&data["e"]).contains(expect_str(&data["p"])), "{data}");
    assert_ne!(expect_str(&data["v"]), expect_str(&data["s"]));
}

#[test]
fn an_existing_secret_is_neither_written_nor_dropped_from_the_release() {
    let Some(helm) = newest_helm() else { return };
    let from_values = existing_object("secrets", "mine", json!({})).unwrap();
    let (mut kept, mut by_hand) = (from_values.clone(), from_values.clone());
    kept["metadata"]["annotations"]["helm.sh/resource-policy"] = "keep".into();
    by_hand["metadata"].as_object_mut().unwrap().remove("annotations");
    for chart in charts() {
        assert_refused(upgrade_beside(&helm, &chart, &from_values), "resource-policy=keep");
        for secret in [&kept, &by_hand] {
            assert_eq!(secret_in(&upgrade_beside(&helm, &chart, secret).unwrap()), None);
        }
    }
}

#[test]
fn no_password_is_generated_while_a_pod_runs_with_the_deleted_one() {
    let Some(helm) = newest_helm() else { return };
    let upgrade = |secret: &str, phase: &str| {
        let volumes = json!([{"name": "redis-secrets", "secret": {"secretName": secret}}]);
        let pod = json!({"spec": {"volumes": volumes}, "status": {"phase": phase}});
        upgrade_beside(&helm, &chart_dir(), &existing_object("pods", "one", pod).unwrap())
    };
    assert_text("secret_in_use", refusal(upgrade("mine", "Running")));
    for (secret, phase) in [("mine", "Pending"), ("other", "Running")] {
        assert!(secret_in(&upgrade(secret, phase).unwrap()).is_some(), "{secret}, {phase}");
    }
}

#[test]
fn generate_is_refused_without_kubernetes_and_beside_another_source() {
    let Some(helm) = newest_helm() else { return };
    // Argo CD passes the kinds of Kubernetes like this, and still has no `lookup`.
    let args = ["--kube-version", KUBE_VERSION, AS_WITH_A_CLUSTER];
    let render = |chart: &Path, auth| {
        template(&helm, chart, &args, &format!("auth: {{generate: true, {auth}}}"))
    };
    let mut texts = Texts::new("generated_secret_refusals");
    for chart in charts() {
        for auth in ["", "existingSecret: own", "redisPassword: a, hiveSecret: 0123456789abcdef"] {
            texts.add(format!("generate: true, {auth}"), refusal(render(&chart, auth)));
        }
    }
    texts.add("enabled: false", refusal(render(&chart_dir(), "enabled: false")));
}

#[test]
fn volumes_of_another_release_are_refused_unless_they_are_in_use_already() {
    let Some(helm) = newest_helm() else { return };
    // Both releases get the first 44 characters of their names.
    let name = "a".repeat(44);
    let mut texts = Texts::new("volumes_of_another_release");
    for (chart, set, values) in [
        (chart_dir(), name.clone(), "mode: persistent"),
        (cluster_chart_dir(), format!("{name}-2"), "persistence: {enabled: true}"),
    ] {
        let values = format!("{{fullnameOverride: {name}-two, {values}}}");
        let render = |owner: Option<&str>, running_pods: Option<u32>| {
            let claim = format!("data-{set}-1");
            let mut claim = existing_object("persistentvolumeclaims", &claim, json!({})).unwrap();
            if let Some(owner) = owner {
                claim["metadata"]["labels"]["app.kubernetes.io/instance"] = owner.into();
            }
            let running = running_pods.and_then(|pods| {
                let claims = json!([{"spec": {"resources": {"requests": {"storage": "8Gi"}}}}]);
                let spec = json!({"replicas": pods, "volumeClaimTemplates": claims});
                existing_object("statefulsets", &set, json!({"spec": spec}))
            });
            let existing = running.into_iter().chain([claim]).collect();
            render_chart_beside(&helm, &chart, existing, &values, None)
        };
        texts.add("no pods", refusal(render(Some("one"), None)));
        texts.add("one pod", refusal(render(Some("one"), Some(1))));
        render(Some("one"), Some(2)).unwrap();
        render(Some(RELEASE), None).unwrap();
        // A claim that was made by hand, for example from a snapshot, has no label.
        render(None, None).unwrap();
    }
}

#[test]
fn the_documented_values_give_every_container_a_cpu_limit() {
    let Some(helm) = newest_helm() else { return };
    let page = read_file("docs/start/production.md");
    let (_, section) = page.split_once("## Resource quotas").expect("the section");
    let limits = code_blocks(section).remove(0).text;
    let (without_witness, _) = limits.split_once("witness:").expect("the last key");
    let bucket = [
        "enabled=true",
        "endpoint=https://s3.example.com",
        "bucket=backups",
        "restoreFrom=a/b/backup-20260101T000000Z",
    ]
    .map(|value| format!("backup.objectStorage.{value}"))
    .join(",");
    for (chart, limits, own) in [
        (chart_dir(), &*limits, "quorum=3,witness.enabled=true,upgradeCheck.enabled=true"),
        (cluster_chart_dir(), without_witness, "backup.schedule=@daily,backup.volume.nfs.path=/"),
    ] {
        let features =
            format!("--set=exporter.enabled=true,persistence.enabled=true,{bucket},{own}");
        let args = ["--kube-version", KUBE_VERSION, AS_WITH_A_CLUSTER, &features];
        let Some(objects) = parse_yaml(&template(&helm, &chart, &args, limits).unwrap()) else {
            return;
        };
        let mut kinds = BTreeSet::new();
        for object in &objects {
            let places = ["/spec/jobTemplate/spec/template/spec", "/spec/template/spec", "/spec"];
            let Some(pod) = places.iter().find_map(|it| object.pointer(it)) else { continue };
            for container in
                ["initContainers", "containers"].iter().flat_map(|it| as_slice(&pod[it]))
            {
                assert!(container["resources"]["limits"]["cpu"].is_string(), "{container}");
                kinds.insert(expect_str(&object["kind"]));
            }
        }
        assert_eq!(Vec::from_iter(kinds), ["CronJob", "Pod", "StatefulSet"]);
    }
}
