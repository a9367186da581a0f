//! What both charts offer so that they fit the rules and tools of a platform.

use std::path::PathBuf;

use hive_test_support::markdown::code_blocks;
use serde_json::{Value, json};

use super::api_server::{existing_object, render_chart_beside};
use crate::checkout::read_file;
use crate::helm::{
    AS_WITH_A_CLUSTER, KUBE_VERSION, RELEASE, chart_dir, chart_objects, cluster_chart_dir,
    helm_binaries, newest_helm, template,
};
use crate::objects::{as_slice, containers, expect_str, of_kind, parse_yaml, workloads};

const VALUES: &str = "
fullnameOverride: mine
exporter: {enabled: true}
upgradeCheck: {enabled: true}
backup:
  objectStorage:
    enabled: true
    endpoint: https://s3.example.com
    bucket: backups
    restoreFrom: a/b/backup-20260101T000000Z
workloadAnnotations: {reload: 'true'}
containerSecurityContext: {runAsNonRoot: true, readOnlyRootFilesystem: false}
persistence: {enabled: true, labels: {tier: '1'}, annotations: {snapshots: daily}}
monitoring:
  podMonitor:
    enabled: true
    relabelings: [{targetLabel: team, replacement: shop}]
    metricRelabelings: [{action: labeldrop, regex: id}]
";

/// Each chart, with the flag that adds the pods which only that chart has.
fn charts() -> [(PathBuf, &'static str); 2] {
    [
        (chart_dir(), "--set=quorum=3,witness.enabled=true"),
        (cluster_chart_dir(), "--set=backup.schedule=@daily,backup.volume.nfs.path=/"),
    ]
}

fn parse(manifests: Result<String, String>) -> Vec<Value> {
    parse_yaml(&manifests.expect("valid values")).expect("tests/tools installs PyYAML with Helm")
}

/// The objects of each chart with every kind of pod, for each version of Helm.
fn releases() -> Vec<Vec<Value>> {
    let render = |helm: PathBuf| {
        charts().map(|(chart, own)| {
            let args = [RELEASE, "--kube-version", KUBE_VERSION, AS_WITH_A_CLUSTER, own];
            parse(template(&helm, &chart, &args, VALUES))
        })
    };
    helm_binaries().into_iter().flat_map(render).collect()
}

/// The pods of hooks, and the pod templates of workloads and CronJobs.
fn pods(objects: &[Value]) -> impl Iterator<Item = &Value> {
    let jobs = of_kind(objects, "CronJob").map(|it| &it["spec"]["jobTemplate"]);
    workloads(objects).chain(jobs).map(|it| &it["spec"]["template"]).chain(of_kind(objects, "Pod"))
}

#[test]
fn every_container_gets_the_security_context_on_top_of_the_defaults() {
    let expected = json!({
        "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
        "readOnlyRootFilesystem": false, "runAsNonRoot": true,
    });
    for objects in releases() {
        let lists = pods(&objects)
            .flat_map(|pod| ["initContainers", "containers"].map(|it| &pod["spec"][it]));
        for container in lists.flat_map(as_slice) {
            assert_eq!(container["securityContext"], expected, "{}", container["name"]);
        }
    }
}

#[test]
fn only_the_workloads_get_their_annotations() {
    for object in releases().iter().flatten() {
        let is_annotated = object["metadata"]["annotations"]["reload"] == "true";
        assert_eq!(is_annotated, object["kind"] == "StatefulSet", "{}", object["metadata"]);
    }
}

#[test]
fn the_relabelings_apply_to_the_sidecar_and_the_exporter() {
    for objects in releases() {
        let monitor = of_kind(&objects, "PodMonitor").next().expect("a PodMonitor");
        for endpoint in [0, 1].map(|it| &monitor["spec"]["podMetricsEndpoints"][it]) {
            let last = as_slice(&endpoint["relabelings"]).last();
            assert_eq!(last, Some(&json!({"targetLabel": "team", "replacement": "shop"})));
            assert_eq!(endpoint["metricRelabelings"][0]["action"], "labeldrop");
        }
    }
}

fn claim_metadata(objects: &[Value]) -> Vec<&Value> {
    workloads(objects)
        .filter_map(|it| it.pointer("/spec/volumeClaimTemplates/0/metadata"))
        .collect()
}

#[test]
fn only_a_new_stateful_set_takes_the_labels_and_annotations_of_claims() {
    let given =
        json!({"name": "data", "labels": {"tier": "1"}, "annotations": {"snapshots": "daily"}});
    let none = json!({"name": "data"});
    let values = |it: &Value| {
        let persistence =
            json!({"enabled": true, "labels": it["labels"], "annotations": it["annotations"]});
        json!({"fullnameOverride": "mine", "persistence": persistence}).to_string()
    };
    for objects in releases() {
        assert_eq!(claim_metadata(&objects)[0], &given);
    }
    let charts = [(chart_dir(), "mine", "quorum=2"), (cluster_chart_dir(), "mine-0", "shards=2")];
    for helm in helm_binaries() {
        for (chart, name, own) in &charts {
            for (old, new) in [(&none, &given), (&given, &none)] {
                let spec = json!({"resources": {"requests": {"storage": "8Gi"}}});
                let set =
                    json!({"spec": {"volumeClaimTemplates": [{"metadata": old, "spec": spec}]}});
                let running = Vec::from_iter(existing_object("statefulsets", name, set));
                let flag = Some(format!("--set={own}"));
                let objects = parse(render_chart_beside(&helm, chart, running, &values(new), flag));
                let found = claim_metadata(&objects);
                assert_eq!(found[0], old);
                assert!(found[1..].iter().all(|it| *it == new), "a new shard: {found:?}");
            }
        }
    }
}

/// The scenario `no-zones` of tests/kubernetes shows what the scheduler makes of these terms.
#[test]
fn the_pods_of_a_hive_and_its_witness_avoid_each_other() {
    let Some(helm) = newest_helm() else { return };
    let labels = json!({"app.kubernetes.io/name": RELEASE, "app.kubernetes.io/instance": RELEASE});
    let all =
        json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}});
    let mut same_revision = all.clone();
    same_revision["matchLabelKeys"] = json!(["pod-template-hash"]);
    let preferred = |term: &Value| {
        let terms = json!([{"weight": 100, "podAffinityTerm": term}]);
        json!({"preferredDuringSchedulingIgnoredDuringExecution": terms})
    };
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": [all]});
    for (values, kubernetes, expected) in [
        ("{}", KUBE_VERSION, preferred(&same_revision)),
        ("{}", "1.30.0", preferred(&all)),
        ("witness: {enabled: true}", KUBE_VERSION, preferred(&all)),
        ("{witness: {enabled: true}, antiAffinity: required}", KUBE_VERSION, required),
        ("antiAffinity: none", KUBE_VERSION, Value::Null),
    ] {
        for workload in workloads(&chart_objects(&helm, values, kubernetes)) {
            let affinity = &workload["spec"]["template"]["spec"]["affinity"];
            assert_eq!(affinity["podAntiAffinity"], expected, "{values} in {kubernetes}");
        }
    }
}

#[test]
fn the_exporter_shows_no_keys_unless_the_user_opens_that_path() {
    let Some(helm) = newest_helm() else { return };
    let name = "REDIS_EXPORTER_DISABLE_SCRAPE_ENDPOINT";
    let assert_is = |objects: &[Value], expected: &str| {
        let exporter = workloads(objects).flat_map(containers).find(|it| it["name"] == "exporter");
        let env = as_slice(&exporter.expect("an exporter")["env"]).iter();
        let found: Vec<_> = env.filter(|it| it["name"] == name).map(|it| &it["value"]).collect();
        assert_eq!(found, [expected]);
    };
    for objects in releases() {
        assert_is(&objects, "true");
    }
    let values =
        format!("exporter: {{enabled: true, extraEnv: [{{name: {name}, value: 'false'}}]}}");
    assert_is(&chart_objects(&helm, &values, KUBE_VERSION), "false");
}

/// The scenario `network-policies` of tests/kubernetes enforces the rules.
#[test]
fn every_pod_has_its_egress_by_the_time_it_starts() {
    let hook = |it: &Value| it["metadata"]["annotations"]["helm.sh/hook"].clone();
    for objects in releases() {
        for pod in pods(&objects) {
            let labels = &pod["metadata"]["labels"];
            let policies = of_kind(&objects, "NetworkPolicy").filter(|policy| {
                let selector = policy["spec"]["podSelector"]["matchLabels"].as_object();
                selector.expect("labels").iter().all(|(key, value)| labels[key] == *value)
                    && policy["spec"]["egress"][0]["to"].is_array()
            });
            let hooks: Vec<_> = policies.map(hook).collect();
            assert!(hooks.contains(&Value::Null), "no ordinary policy selects {labels}");
            assert!(hook(pod) == "test" || hooks.contains(&hook(pod)), "{}", pod["metadata"]);
        }
    }
}

#[test]
fn helm_test_may_follow_redirects_to_the_external_ports() {
    let Some(helm) = newest_helm() else { return };
    let values = "{fullnameOverride: mine, external: {enabled: true, hostname: a.example.com, \
                  firstPort: 30000, loadBalancerSourceRanges: [10.0.0.0/8]}}";
    let objects =
        parse(template(&helm, &cluster_chart_dir(), &["--kube-version", KUBE_VERSION], values));
    let policy = objects.iter().find(|it| it["metadata"]["name"] == "mine-test-egress");
    let rule = json!({"ports": [{"protocol": "TCP", "port": 30000, "endPort": 30021}]});
    assert!(as_slice(&policy.expect("a policy")["spec"]["egress"]).contains(&rule));
}

/// One `emptyDir` on disk that the annotation lacks makes the autoscaler keep the machine.
#[test]
fn the_documented_annotation_for_the_autoscaler_names_every_local_volume() {
    let Some(helm) = newest_helm() else { return };
    let key = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
    let page = read_file("docs/operate/maintenance.md");
    let block = code_blocks(&page).into_iter().find(|it| it.text.contains(key));
    let values = block.expect("the example").text + VALUES;
    // A cluster only restores onto volumes.
    for (chart, has_volumes) in [(chart_dir(), false), (cluster_chart_dir(), true)] {
        let args =
            ["--kube-version", KUBE_VERSION, &format!("--set=persistence.enabled={has_volumes}")];
        let objects = parse(template(&helm, &chart, &args, &values));
        let pod = pods(&objects).next().expect("a pod");
        let on_disk = as_slice(&pod["spec"]["volumes"])
            .iter()
            .filter(|it| it["emptyDir"].is_object() && it["emptyDir"]["medium"] != "Memory");
        let listed = expect_str(&pod["metadata"]["annotations"][key]);
        for volume in on_disk {
            assert!(listed.split(',').any(|name| volume["name"] == name), "{volume}");
        }
    }
}
