//! The values that the hive's chart has too, and the manual's examples for them.

use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::markdown::code_blocks;
use hive_test_support::process::run_for_stdout;
use serde_json::json;

use super::{ALL_FEATURES, container, object, objects, render, render_from, senders_to};
use crate::checkout::read_file;
use crate::helm::{KUBE_VERSION, chart_objects, cluster_chart_dir, newest_helm};
use crate::objects::{as_slice, containers, expect_str, of_kind, parse_yaml};

/// The block of YAML on this page that has this text.
fn documented(page: &str, text: &str) -> String {
    let page = read_file(page);
    let block =
        code_blocks(&page).into_iter().find(|it| it.info == "yaml" && it.text.contains(text));
    block.expect("the page has the example").text
}

#[test]
fn each_value_arrives_in_its_place() {
    let Some(objects) = objects(ALL_FEATURES) else { return };
    let values = parse_yaml(ALL_FEATURES).expect("a parser").remove(0);
    let set = object(&objects, "StatefulSet", "-0");
    let pod = &set["spec"]["template"]["spec"];
    let policy = &object(&objects, "NetworkPolicy", "")["spec"];
    let [service, peers] = ["", "-peers"].map(|it| object(&objects, "Service", it));
    let [redis, hive] = ["redis", "hive"].map(|it| container(set, it));
    let preferred = "preferredDuringSchedulingIgnoredDuringExecution";
    let apart = &pod["affinity"]["podAntiAffinity"][preferred];
    for (value, place) in [
        ("/minReadySeconds", &set["spec"]["minReadySeconds"]),
        ("/revisionHistoryLimit", &set["spec"]["revisionHistoryLimit"]),
        (
            "/persistence/retention/whenDeleted",
            &set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"],
        ),
        ("/runtimeClassName", &pod["runtimeClassName"]),
        ("/schedulerName", &pod["schedulerName"]),
        ("/hostAliases", &pod["hostAliases"]),
        ("/dnsConfig", &pod["dnsConfig"]),
        ("/affinity/nodeAffinity", &pod["affinity"]["nodeAffinity"]),
        (&format!("/affinity/podAntiAffinity/{preferred}/0"), apart),
        ("/extraVolumes/0", &pod["volumes"]),
        ("/extraContainers/0", &pod["containers"]),
        ("/extraInitContainers/0", &pod["initContainers"][0]),
        ("/hive/extraEnvFrom", &hive["envFrom"]),
        ("/hive/extraVolumeMounts/0", &hive["volumeMounts"]),
        ("/redis/extraEnv/0", &redis["env"]),
        ("/redis/extraVolumeMounts/0", &redis["volumeMounts"]),
        ("/services/ipFamilies", &service["spec"]["ipFamilies"]),
        ("/services/ipFamilyPolicy", &service["spec"]["ipFamilyPolicy"]),
        ("/services/peers/annotations", &peers["metadata"]["annotations"]),
        ("/networkPolicy/extraIngress/0", &policy["ingress"]),
        ("/networkPolicy/extraEgress/0", &policy["egress"]),
    ] {
        let given = values.pointer(value).expect(value);
        assert!(place == given || as_slice(place).contains(given), "{value}: {place}");
    }
    assert_eq!(as_slice(apart).len(), 3, "the chart's two terms stay: {apart}");
    assert_eq!(set["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"], "");
    let config = &object(&objects, "ConfigMap", "")["data"]["redis.conf"];
    assert!(expect_str(config).contains("tls-auth-clients no\n"), "{config}");
    // A sidecar refuses the report that it gets from a second address of a node.
    assert!(!peers["spec"].to_string().contains("ipFamil"), "{peers}");
}

#[test]
fn objects_can_be_switched_off_and_a_global_class_changes_no_claim() {
    let values = "
podDisruptionBudget: {enabled: false}
test: {enabled: false}
monitoring: {scrapeAnnotations: true}
persistence: {enabled: true}
global: {storageClass: fast}";
    let Some(objects) = objects(values) else { return };
    assert_eq!(["PodDisruptionBudget", "Pod"].map(|it| of_kind(&objects, it).count()), [0, 2]);
    let set = &object(&objects, "StatefulSet", "-0")["spec"];
    assert_eq!(set["template"]["metadata"]["annotations"]["prometheus.io/port"], "6391");
    assert_eq!(set["volumeClaimTemplates"][0]["spec"].get("storageClassName"), None);
}

#[test]
fn prometheus_reaches_the_exporter_which_is_that_of_a_hive() {
    let Some(objects) = objects(ALL_FEATURES) else { return };
    let helm = newest_helm().expect("Helm has rendered the objects");
    let of_hive =
        chart_objects(&helm, "{exporter: {enabled: true}, tls: {enabled: true}}", KUBE_VERSION);
    let of_hive = of_kind(&of_hive, "Deployment").next().expect("a workload");
    let set = object(&objects, "StatefulSet", "-0");
    assert_eq!(container(set, "exporter"), container(of_hive, "exporter"));
    let redis = container(set, "redis");
    let file =
        json!({"name": "REDIS_EXPORTER_LOGIN_FILE", "value": "/run/exporter/passwords.json"});
    let mount = json!({"name": "exporter-login", "mountPath": "/run/exporter"});
    assert!(
        as_slice(&redis["env"]).contains(&file)
            && as_slice(&redis["volumeMounts"]).contains(&mount)
    );
    let volumes = as_slice(&set["spec"]["template"]["spec"]["volumes"]);
    for mount in containers(set).flat_map(|it| as_slice(&it["volumeMounts"])) {
        assert!(
            mount["name"] == "data" || volumes.iter().any(|it| it["name"] == mount["name"]),
            "{mount}"
        );
    }

    let endpoints = as_slice(&object(&objects, "PodMonitor", "")["spec"]["podMetricsEndpoints"]);
    assert_eq!(
        endpoints.iter().map(|it| &it["port"]).collect::<Vec<_>>(),
        ["http", "http-metrics"]
    );
    assert!(endpoints.iter().all(|it| it["relabelings"][0]["replacement"] == super::NAME));
    assert!(matches!(senders_to(&objects, 9121)[..], [it] if it["namespaceSelector"].is_object()));
    let rule = &object(&objects, "PrometheusRule", "")["spec"]["groups"][0]["rules"][0];
    let runbook = &rule["annotations"]["runbook_url"];
    assert_eq!(runbook, "https://example.com/runbook#redishiveclusterslotsdown");
    let dashboard = &object(&objects, "ConfigMap", "-dashboard")["data"]["redis-hive-cluster.json"];
    assert_eq!(*dashboard, read_file("deploy/monitoring/cluster-dashboard.json"));
}

#[test]
fn the_pod_of_helm_test_is_admitted_and_knows_the_shards() {
    let Some(objects) = objects(ALL_FEATURES) else { return };
    let pod = object(&objects, "Pod", "-test");
    let sender = json!({"podSelector": {"matchLabels": pod["metadata"]["labels"]}});
    assert!(senders_to(&objects, 6379).contains(&&sender));
    let variables = as_slice(&pod["spec"]["containers"][0]["env"]).iter().map(|it| &it["value"]);
    assert_eq!(variables.take(2).collect::<Vec<_>>(), ["redis-hive-cluster:6379", "1"]);
}

/// With `--reuse-values`, the values of the installed release replace `values.yaml`.
#[test]
fn the_values_of_the_released_chart_give_the_same_objects() {
    let Some(helm) = newest_helm() else { return };
    let dir = temp_dir();
    run_for_stdout(
        Command::new("cp").arg("-RL").arg(cluster_chart_dir()).arg(dir.join("chart")),
        b"",
    );
    dir.write("chart/values.yaml", include_str!("values-0.2.0.yaml"));
    let external = "external: {enabled: true, hostname: '{pod}.example.com'}";
    for values in ["", ALL_FEATURES, external] {
        let reused = render_from(&helm, &dir.join("chart"), values).unwrap();
        let current = render(&helm, values).unwrap();
        let difference = reused.lines().zip(current.lines()).find(|(left, right)| left != right);
        assert!(reused == current, "{difference:?} with {values}");
    }
}

#[test]
fn the_documented_constraint_spreads_the_copies_of_a_shard() {
    let values = documented("docs/reference/chart-values.md", "topologySpreadConstraints");
    let Some(objects) = objects(&values) else { return };
    let template = &object(&objects, "StatefulSet", "-0")["spec"]["template"];
    let constraint = &template["spec"]["topologySpreadConstraints"][0];
    assert_eq!(constraint["topologyKey"], "topology.kubernetes.io/zone");
    // The scheduler adds the pod's values of these keys to the selector.
    let mut selected = constraint["labelSelector"]["matchLabels"].clone();
    for key in as_slice(&constraint["matchLabelKeys"]).iter().map(expect_str) {
        selected[key] = template["metadata"]["labels"][key].clone();
    }
    assert_eq!(selected, object(&objects, "StatefulSet", "-0")["spec"]["selector"]["matchLabels"]);
}
