//! The notes, old claims, changes of the volumes, and installations without Helm's hooks.

use std::collections::BTreeMap;
use std::process::Command;

use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use hive_test_support::snapshots::assert_text;
use serde_json::{Value, json};

use crate::helm::{
    AS_WITH_A_CLUSTER, KUBE_VERSION, RELEASE, both_helm_versions, chart_dir, cluster_chart_dir,
    newest_helm, refusal, template,
};
use crate::manifests::api_server::{existing_object, existing_pod, render_chart_beside};
use crate::objects::{as_slice, expect_str, of_kind, parse_yaml};

/// Helm 3 prints no notes without a cluster.
fn notes(values: &str) -> Option<String> {
    let mut command = Command::new(find_tool("helm-4")?);
    command.args(["install", "cache", "--namespace=shop", "--dry-run=client", "--values=-"]);
    let printed = run_for_stdout(command.arg(cluster_chart_dir()), values.as_bytes());
    Some(printed.split_once("NOTES:").expect("there are notes").1.to_owned())
}

/// A rollout replaces the pod with the highest ordinal of each shard, and then waits for it.
#[test]
fn the_notes_name_the_pods_that_block_a_corrected_installation() {
    for (nodes, pods) in [(1, None), (2, Some("c-0-0 c-1-0")), (3, Some("c-0-0 c-0-1 c-1-0 c-1-1"))]
    {
        let sizes = format!("shards: 1, drainingShards: 1, nodesPerShard: {nodes}");
        let Some(notes) = notes(&format!("{{fullnameOverride: c, {sizes}}}")) else { return };
        let parts = notes.split_once("kubectl delete pods --namespace shop ");
        assert_eq!(parts.and_then(|(_, after)| after.lines().next()), pods, "{notes}");
    }
}

#[test]
fn the_notes_have_the_secret_and_the_cure_of_a_refused_rollback() {
    let Some(notes) = notes("") else { return };
    assert_text("cluster_notes", notes);
}

/// Kubernetes refuses to change a pod. It also refuses to remove the tolerations that it has added.
#[test]
fn kubectl_never_has_to_change_the_pod_of_a_hook() {
    let Some(helm) = newest_helm() else { return };
    for (chart, hooks, change) in
        [(cluster_chart_dir(), 3, "shards: 4"), (chart_dir(), 2, "nodeSelector: {disk: ssd}")]
    {
        let mut applied: BTreeMap<String, Value> = BTreeMap::new();
        for values in ["", change] {
            let values =
                format!("upgradeCheck: {{enabled: true}}\ntolerations: [{{key: a}}]\n{values}");
            let text = template(&helm, &chart, &["--kube-version", KUBE_VERSION], &values).unwrap();
            let Some(objects) = parse_yaml(&text) else { return };
            assert_eq!(of_kind(&objects, "Pod").count(), hooks);
            for pod in of_kind(&objects, "Pod") {
                let (name, spec) = (expect_str(&pod["metadata"]["name"]), &pod["spec"]);
                assert_eq!(applied.entry(name.to_owned()).or_insert_with(|| spec.clone()), spec);
                let keys = as_slice(&spec["tolerations"]).iter().map(|it| expect_str(&it["key"]));
                let added = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
                assert_eq!(keys.collect::<Vec<_>>(), ["a", added[0], added[1]]);
            }
        }
        assert_eq!(applied.len(), 2 * hooks, "the change reaches every hook");
    }
}

/// Helm waits until such a pod has ended, and the proxy of a service mesh may never end.
#[test]
fn no_check_before_an_upgrade_or_a_rollback_gets_the_proxy_of_a_mesh() {
    let Some(helm) = newest_helm() else { return };
    let checked = "upgradeCheck: {enabled: true}\ntest: {enabled: false}";
    for (chart, values) in [(cluster_chart_dir(), ""), (chart_dir(), "quorum: 2")] {
        let args = ["--kube-version", KUBE_VERSION, AS_WITH_A_CLUSTER];
        let text = template(&helm, &chart, &args, &format!("{checked}\n{values}")).unwrap();
        let Some(objects) = parse_yaml(&text) else { return };
        assert_eq!(of_kind(&objects, "Pod").count(), 2, "{}", chart.display());
        for metadata in of_kind(&objects, "Pod").map(|pod| &pod["metadata"]) {
            assert_eq!(metadata["annotations"]["sidecar.istio.io/inject"], "false", "{metadata}");
            assert_eq!(metadata["annotations"]["linkerd.io/inject"], "disabled", "{metadata}");
        }
    }
}

/// The manual names this pod.
#[test]
fn with_a_cluster_the_pod_of_a_hook_keeps_its_name() {
    for helm in both_helm_versions() {
        // Without this flag, `helm template` of Helm 3 does not ask which kinds there are.
        let flag = helm.ends_with("helm-3").then(|| "--validate".to_owned());
        let values = "{fullnameOverride: mine, shards: 1}";
        let text = render_chart_beside(&helm, &cluster_chart_dir(), Vec::new(), values, flag);
        assert!(text.unwrap().contains("name: mine-upgrade-check\n"), "{}", helm.display());
    }
}

#[test]
fn a_new_installation_must_mount_all_old_claims() {
    let Some(helm) = newest_helm() else { return };
    let names = ["data-mine-0-0", "data-mine-0-2", "data-mine-3-1", "data-mine-too-7-0"];
    let claims = names.map(|name| {
        let mut claim = existing_object("persistentvolumeclaims", name, json!({})).unwrap();
        claim["metadata"]["labels"]["redis-hive/shard"] = "0".into();
        claim["metadata"]["labels"]["app.kubernetes.io/instance"] =
            if name.contains("too") { "other" } else { RELEASE }.into();
        claim
    });
    // This one belongs to a hive with the name mine-9.
    let of_hive = existing_object("persistentvolumeclaims", "data-mine-9-0", json!({}));
    let install = |size: &str, flag: Option<&str>| {
        let values = format!("{{fullnameOverride: mine, persistence: {{enabled: true}}, {size}}}");
        let pod = flag.and(existing_pod("mine-0-0"));
        let existing = claims.iter().chain(&of_hive).chain(&pod).cloned().collect();
        render_chart_beside(&helm, &cluster_chart_dir(), existing, &values, flag.map(str::to_owned))
    };
    assert_text("cluster_claims_left", refusal(install("shards: 2", None)));
    install("shards: 2, drainingShards: 2, nodesPerShard: 3", None).unwrap();
    // A shrink leaves claims, and change-volumes removes the StatefulSets for its upgrade.
    install("shards: 2", Some("--is-upgrade")).unwrap();
}

#[test]
fn only_change_volumes_enlarges_the_volumes_and_nothing_switches_them_off() {
    let Some(helm) = newest_helm() else { return };
    let claim = json!({"spec": {"resources": {"requests": {"storage": "8Gi"}}}});
    let set = json!({"spec": {"volumeClaimTemplates": [claim]}});
    let set = existing_object("statefulsets", "mine-0", set);
    // The script leaves only the pods.
    let pod = existing_pod("mine-0-0");
    let upgrade = |running: &Option<Value>, persistence| {
        let values = format!("{{fullnameOverride: mine, persistence: {persistence}}}");
        let (running, flag) = (Vec::from_iter(running.clone()), Some("--is-upgrade".to_owned()));
        render_chart_beside(&helm, &cluster_chart_dir(), running, &values, flag)
    };
    upgrade(&set, "{enabled: true, size: 8192Mi}").unwrap();
    let larger = "{enabled: true, size: 16Gi}";
    assert_text("cluster_volumes_resized", refusal(upgrade(&set, larger)));
    assert!(upgrade(&pod, larger).unwrap().contains("storage: 16Gi"));
    for running in [&set, &pod] {
        assert_text("cluster_volumes_off", refusal(upgrade(running, "{enabled: false}")));
    }
}
