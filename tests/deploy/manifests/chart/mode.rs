//! `mode` stands for other values, and refuses the values that contradict it.

use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::process::run_for_stdout;
use hive_test_support::snapshots::Texts;
use serde_json::json;

use crate::helm::{
    KUBE_VERSION, RELEASE, chart_dir, chart_file, helm_binaries, newest_helm, refusal,
    render_chart, template, try_render_chart,
};
use crate::manifests::api_server::{existing_object, existing_pod, render_chart_beside};
use crate::manifests::cluster_chart::assert_refused;

/// Equal manifests also mean that no pod restarts when a running hive gets the name of its mode.
#[test]
fn a_mode_renders_the_same_as_its_values() {
    let persistent =
        "quorum: 2, syncReplicas: 1, persistence: {enabled: true, appendfsync: always}";
    let sites = "replicas: 1, sites: {peers: [192.0.2.1], members: [a, b, c, d, 'e:witness']}";
    let defaults =
        "quorum: 1, syncReplicas: 0, persistence: {enabled: false, appendfsync: everysec}";
    for helm in helm_binaries() {
        // No pod reads the key in which the chart notes its mode.
        let render = |values: &str| -> Vec<String> {
            let manifests = render_chart(&helm, values, KUBE_VERSION);
            manifests.lines().filter(|it| !it.contains("helm-mode:")).map(String::from).collect()
        };
        for (mode, shared, values) in [
            ("available", "", "quorum: 1"),
            ("available", "quorum: 2", "syncReplicas: 0"),
            ("durable", "", "quorum: 2, syncReplicas: 1"),
            ("durable", "replicas: 2", "quorum: 2, syncReplicas: 1"),
            ("durable", "replicas: 7", "quorum: 4, syncReplicas: 1"),
            ("durable", "witness: {enabled: true}", "quorum: 3, syncReplicas: 1"),
            ("durable", sites, "quorum: 3, syncReplicas: 1"),
            ("durable", "quorum: 4, syncReplicas: 2, replicas: 5", "mode: ''"),
            (&format!("persistent, {defaults}"), "", persistent),
        ] {
            let render = |own: &str| render(&format!("{{kind: StatefulSet, {own}, {shared}}}"));
            assert!(render(&format!("mode: {mode}")) == render(values), "{mode}, {shared}");
        }
        let [named, plain] = ["mode: available", "{}"].map(render);
        assert!(named == plain, "the available mode needs no kind");
    }
}

#[test]
fn contradictions_are_refused_with_the_reason() {
    let Some(helm) = newest_helm() else { return };
    assert_refused(try_render_chart(&helm, "mode: strict", KUBE_VERSION), "mode");
    let mut texts = Texts::new("mode_refusals");
    for values in [
        "available, syncReplicas: 1, quorum: 2",
        "available, persistence: {enabled: true}",
        "durable, persistence: {enabled: true}",
        "durable, kind: Deployment",
        "durable",
        "persistent",
        "persistent, replicas: 1, witness: {enabled: true}",
        "durable, sites: {members: [a, 'b:witness']}",
        "durable, sites: {peers: [192.0.2.1]}",
        "durable, syncReplicas: 3",
        "durable, hive: {settings: {sync-mode: preferred}}",
        "durable, kind: StatefulSet, replicas: 4, quorum: 2",
    ] {
        let values = format!("{{mode: {values}}}");
        texts.add(&values, refusal(try_render_chart(&helm, &values, KUBE_VERSION)));
    }
}

#[test]
fn only_change_volumes_enters_or_leaves_the_persistent_mode() {
    let Some(helm) = newest_helm() else { return };
    let upgrade = |running: Option<_>, values| {
        let flag = Some("--is-upgrade".to_owned());
        render_chart_beside(&helm, &chart_dir(), Vec::from_iter(running), values, flag)
    };
    let claim = json!({"spec": {"resources": {"requests": {"storage": "8Gi"}}}});
    for (claims, values) in [(json!([]), "mode: persistent"), (json!([claim]), "mode: available")] {
        let set = json!({"spec": {"volumeClaimTemplates": claims}});
        let refusal = upgrade(existing_object("statefulsets", RELEASE, set), values);
        assert_refused(refusal, "change-volumes");
        // The script leaves only the pods.
        let manifests = upgrade(existing_pod("redis-hive-0"), values);
        assert!(manifests.unwrap().contains("\nkind: StatefulSet\n"), "{values}");
    }
}

/// With `--reuse-values`, the defaults of the installed chart take the place of `values.yaml`.
#[test]
fn the_values_of_an_older_release_need_neither_mode_nor_generate() {
    let Some(helm) = newest_helm() else { return };
    let dir = temp_dir();
    run_for_stdout(Command::new("cp").arg("-RL").arg(chart_dir()).arg(dir.join("chart")), b"");
    let mut old = chart_file("values.yaml");
    for line in ["\nmode: \"\"", "\n  generate: false"] {
        assert!(old.contains(line), "{line}");
        old = old.replace(line, "");
    }
    dir.write("chart/values.yaml", old);
    for values in ["{}", "{mode: persistent, kind: StatefulSet}"] {
        let [reused, current] =
            [dir.join("chart"), chart_dir()].map(|it| template(&helm, &it, &[], values).unwrap());
        assert!(reused == current, "{values}");
    }
}
