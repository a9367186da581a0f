//! The chart `redis-hive-cluster`.

mod hostnames;
mod installation;
mod shared_values;

use std::path::Path;
use std::process::Command;

use hive_cluster::identity::ClusterName;
use hive_test_support::files::repo_root;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{combined_output, exe, run_command, run_for_stdout};
use hive_test_support::snapshots::{Texts, assert_text};
use serde_json::{Value, json};

use super::api_server::{existing_object, render_chart_beside};
use super::schemas::{KUBE_VERSIONS, validate};
use crate::checkout::read_file;
use crate::helm::{
    AS_WITH_A_CLUSTER, KUBE_VERSION, both_helm_versions, cluster_chart_dir, newest_helm, refusal,
    template,
};
use crate::objects::{as_slice, containers, expect_str, of_kind, parse_yaml};

const NAME: &str = "redis-hive-cluster";
const ALL_FEATURES: &str = include_str!("all-features.yaml");

fn render_from(helm: &Path, chart: &Path, values: &str) -> Result<String, String> {
    let args = [NAME, "--namespace=shop", "--kube-version", KUBE_VERSION, AS_WITH_A_CLUSTER];
    template(helm, chart, &args, values)
}

fn render(helm: &Path, values: &str) -> Result<String, String> {
    render_from(helm, &cluster_chart_dir(), values)
}

fn objects(values: &str) -> Option<Vec<Value>> {
    parse_yaml(&render(&newest_helm()?, values).expect("the values are valid"))
}

/// The object of this kind that has the cluster's name, followed by `suffix`.
#[track_caller]
fn object<'a>(objects: &'a [Value], kind: &str, suffix: &str) -> &'a Value {
    let found =
        of_kind(objects, kind).find(|it| it["metadata"]["name"] == format!("{NAME}{suffix}"));
    found.unwrap_or_else(|| panic!("no {kind} {NAME}{suffix}"))
}

#[track_caller]
fn container<'a>(workload: &'a Value, name: &str) -> &'a Value {
    containers(workload).find(|it| it["name"] == name).expect("the container exists")
}

/// The senders that the NetworkPolicy admits to this port.
fn senders_to(objects: &[Value], port: u16) -> Vec<&Value> {
    let rules = as_slice(&object(objects, "NetworkPolicy", "")["spec"]["ingress"]).iter();
    let rules = rules.filter(|rule| as_slice(&rule["ports"]).iter().any(|it| it["port"] == port));
    rules.flat_map(|rule| as_slice(&rule["from"])).collect()
}

/// Before its error, Helm lists the symbolic links of the chart.
#[track_caller]
pub(super) fn assert_refused(result: Result<String, String>, expected: &str) {
    let Err(output) = result else { panic!("the chart renders, instead of: {expected}") };
    let (_, error) = output.split_once("Error:").expect("an error");
    assert!(error.contains(expected), "no '{expected}' in {error}");
}

#[test]
fn all_features_fit_the_schemas_with_each_helm() {
    let rendered =
        both_helm_versions().into_iter().map(|helm| render(&helm, ALL_FEATURES).unwrap());
    let Some(text) = rendered.collect::<Vec<_>>().pop() else { return };
    let Some(output) = validate(KUBE_VERSIONS[0], &text) else { return };
    assert!(output.status.success(), "{}", combined_output(&output));
}

#[test]
fn each_shard_has_its_own_budget_and_machines() {
    let Some(objects) = objects("") else { return };
    let budgets: Vec<_> = of_kind(&objects, "PodDisruptionBudget").collect();
    assert_eq!((of_kind(&objects, "StatefulSet").count(), budgets.len()), (3, 3));
    for (shard, set) in of_kind(&objects, "StatefulSet").enumerate() {
        let selector = &set["spec"]["selector"];
        assert_eq!(selector["matchLabels"]["redis-hive/shard"], shard.to_string());
        assert_eq!(budgets[shard]["spec"]["selector"], *selector);
        let apart = &set["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"];
        assert_eq!(
            apart["requiredDuringSchedulingIgnoredDuringExecution"][0]["labelSelector"],
            *selector
        );
        let spread = &apart["preferredDuringSchedulingIgnoredDuringExecution"][0];
        let service = of_kind(&objects, "Service").next().expect("a Service");
        assert_eq!(
            spread["podAffinityTerm"]["labelSelector"]["matchLabels"],
            service["spec"]["selector"]
        );
        let variable = json!({"name": "HIVE_SHARD", "value": shard.to_string()});
        assert!(containers(set).all(|it| as_slice(&it["env"]).contains(&variable)));
    }
}

#[test]
fn a_resize_restarts_no_pod_and_checks_the_shards_that_it_removes() {
    let sizes = ["shards: 4", "{shards: 3, drainingShards: 1}", ""].map(objects);
    let [Some(four), Some(draining), Some(three)] = sizes else { return };
    let sets = |objects| of_kind(objects, "StatefulSet").collect::<Vec<_>>();
    assert_eq!(sets(&four), sets(&draining));
    assert_eq!(sets(&four)[..3], sets(&three));
    for (objects, wanted, staying) in [(&four, "4", "4"), (&draining, "3", "4"), (&three, "3", "3")]
    {
        assert!(of_kind(objects, "ConfigMap").any(|map| map["data"]["shards"] == wanted));
        for hook in ["-upgrade-check", "-rollback-check"] {
            assert_eq!(object(objects, "Pod", hook)["spec"]["containers"][0]["args"][2], staying);
        }
    }
}

/// The sidecars of the releases refuse to start with this variable.
#[test]
fn only_the_start_script_gets_the_memory_limit() {
    let Some(objects) = objects("") else { return };
    let has_limit = ["redis", "hive"].map(|name| {
        let variables = as_slice(&container(object(&objects, "StatefulSet", "-0"), name)["env"]);
        variables.iter().any(|it| it["name"] == "HIVE_REDIS_MEMORY_LIMIT")
    });
    assert_eq!(has_limit, [true, false]);
}

#[test]
fn both_containers_may_write_to_the_volume() {
    let Some(objects) = objects(ALL_FEATURES) else { return };
    let mount = json!({"name": "data", "mountPath": "/data"});
    let set = of_kind(&objects, "StatefulSet").next().expect("a shard");
    for name in ["redis", "hive"] {
        assert!(as_slice(&container(set, name)["volumeMounts"]).contains(&mount), "{name}");
    }
}

#[test]
fn only_an_upgrade_that_may_change_the_pods_checks_the_rollout() {
    let Some(helm) = newest_helm() else { return };
    let upgrade = |existing: Option<Value>, values| {
        render_chart_beside(&helm, &cluster_chart_dir(), Vec::from_iter(existing), values, None)
            .unwrap()
    };
    let Some(installed) = parse_yaml(&upgrade(None, "")) else { return };
    let checks_rollout =
        |hook: &&Value| hook["spec"]["containers"][0]["env"][0]["name"] == "HIVE_BEFORE_ROLLOUT";
    let hooks: Vec<_> = of_kind(&installed, "Pod").filter(checks_rollout).collect();
    let [hook] = hooks[..] else { panic!("{hooks:?}") };
    assert_eq!(hook["metadata"]["annotations"]["helm.sh/hook"], "pre-upgrade");
    let variable = json!({"name": "HIVE_NODES_PER_SHARD", "value": "2"});
    assert_eq!(hook["spec"]["containers"][0]["env"][1], variable);

    let set = &of_kind(&installed, "StatefulSet").next().expect("a shard")["metadata"];
    let mut running = existing_object("statefulsets", expect_str(&set["name"]), json!({})).unwrap();
    running["metadata"]["annotations"]["checksum/pod"] = set["annotations"]["checksum/pod"].clone();
    for (values, expected) in [
        ("shards: 4", false),
        ("{nodesPerShard: 3, upgradeCheck: {enabled: false}}", false),
        // With `--reuse-values`, the values of an older release have no `upgradeCheck`.
        ("{nodesPerShard: 3, upgradeCheck: null}", true),
    ] {
        let text = upgrade(Some(running.clone()), values);
        assert!(text.contains("check-drained"), "{values}");
        assert_eq!(text.contains("HIVE_BEFORE_ROLLOUT"), expected, "{values}");
    }
}

#[test]
fn only_the_pods_of_the_cluster_reach_the_port_of_its_bus() {
    let Some(objects) = objects(ALL_FEATURES) else { return };
    let own = &object(&objects, "NetworkPolicy", "")["spec"]["podSelector"];
    let bus = ClusterName::new("redis-hive-cluster.shop").bus_port();
    assert_eq!(senders_to(&objects, bus), [&json!({"podSelector": own})]);
}

/// The files that the variables name only exist in a pod, so these are the only errors.
#[test]
fn the_program_accepts_the_arguments_and_variables_of_its_containers() {
    let Some(objects) = objects(ALL_FEATURES) else { return };
    let set = of_kind(&objects, "StatefulSet").next().expect("a shard");
    let job = &of_kind(&objects, "CronJob").next().expect("the backup")["spec"]["jobTemplate"];
    for container in [container(set, "hive"), container(job, "backup")] {
        let variables = as_slice(&container["env"]).iter();
        let expand = |value: &str| value.replace("$(HIVE_POD_NAME)", "pod-0-0");
        let variables = variables
            .filter_map(|it| Some((expect_str(&it["name"]), expand(it["value"].as_str()?))));
        let mut command = Command::new(exe());
        command
            .env_clear()
            .envs(variables)
            .args(as_slice(&container["args"]).iter().map(expect_str));
        let errors = combined_output(&run_command(&mut command, b""));
        assert!(errors.contains("--secret-file"), "{errors}");
        assert!(
            errors
                .lines()
                .all(|line| line.contains("/etc/redis-hive") && line.contains("os error 2")),
            "{errors}"
        );
    }
}

#[test]
fn bad_values_are_refused_with_their_name() {
    let Some(helm) = newest_helm() else { return };
    assert_refused(render(&helm, "shards: 0"), "shards");
    assert_refused(render(&helm, "syncReplicas: 1"), "syncReplicas");
    let mut texts = Texts::new("cluster_refusals");
    for values in [
        "{shards: 60, drainingShards: 5}",
        "backup: {schedule: '@daily'}",
        "backup: {restoreFrom: old, volume: {emptyDir: {}}}",
        "auth: {redisPassword: alone}",
        "redis: {config: 'requirepass x'}",
        "redis: {config: '\"aclfile\" x'}",
        "monitoring: {scrapeAnnotations: true, podMonitor: {enabled: true}}",
        "tls: {existingSecret: mine, certManager: {enabled: true}}",
    ] {
        texts.add(values, refusal(render(&helm, values)));
    }
}

#[test]
fn mistakes_with_which_a_cluster_may_run_only_stop_a_first_installation() {
    let Some(helm) = newest_helm() else { return };
    let values = r"
persistence: {enabled: true, size: 256Mi}
auth: {existingSecret: mine, redisPassword: a-password, hiveSecret: a-secret-of-the-test}
redis: {config: include /more.conf, extraEnv: [{name: POD_IP, value: ''}]}
podLabels: {app.kubernetes.io/name: mine, redis-hive/shard: mine}
networkPolicy: {clients: [{podSelector: null}]}
hive: {extraEnv: [{name: HIVE_SHARD, value: '1'}, {name: HIVE_LOG, value: debug}]}
";
    let beside_nothing =
        |flag| render_chart_beside(&helm, &cluster_chart_dir(), Vec::new(), values, flag);
    let refusal = refusal(beside_nothing(None));
    assert_text("cluster_findings", &refusal);
    let upgrade = beside_nothing(Some("--is-upgrade".to_owned())).unwrap();
    let without_lookup = render(&helm, values).unwrap();
    for finding in [
        "persistence.size: 256Mi",
        "auth.existingSecret:",
        "redis.config: 'include",
        "podLabels: app.kubernetes.io/name",
        "podLabels: redis-hive/shard",
        "networkPolicy.clients[0]",
        "hive.extraEnv: HIVE_SHARD",
        "redis.extraEnv: POD_IP",
    ] {
        let warning = format!("# WARNING: {finding}");
        assert!(upgrade.contains(&warning) && without_lookup.contains(&warning), "{finding}");
    }
}

#[test]
fn each_alert_fires_for_its_fault_and_has_a_runbook_entry() {
    let alerts = read_file("deploy/helm/redis-hive-cluster/files/alerts.yaml");
    let page = read_file("docs/reference/cluster.md");
    for alert in alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(page.contains(&format!("\n### {alert}\n")), "{alert}");
        assert!(alerts.contains(&format!("docs/reference/cluster.md#{}\n", alert.to_lowercase())));
    }
    let Some(promtool) = find_tool("promtool") else { return };
    let tests = repo_root().join("tests/deploy/manifests/cluster-alerts.test.yaml");
    run_for_stdout(Command::new(promtool).args(["test", "rules"]).arg(tests), b"");
}

#[test]
fn the_chart_has_the_version_of_the_program() {
    let chart = read_file("deploy/helm/redis-hive-cluster/Chart.yaml");
    let version = env!("CARGO_PKG_VERSION");
    assert!(
        chart.contains(&format!("\nversion: {version}\nappVersion: \"{version}\"\n")),
        "{chart}"
    );
}
