//! What `backup.objectStorage` renders in both charts. `tests/object_storage` runs its script.

use std::path::Path;

use hive_test_support::process::combined_output;
use hive_test_support::snapshots::Texts;
use serde_json::{Value, json};

use super::monitoring::alerts::run_rule_tests;
use super::schemas::{KUBE_VERSIONS, validate};
use crate::helm::{KUBE_VERSION, chart_dir, cluster_chart_dir, newest_helm, refusal, template};
use crate::objects::{as_slice, containers, of_kind, parse_yaml, workloads};

const VALUES: &str = "
global: {imageRegistry: mirror.example.com}
persistence: {enabled: true}
monitoring: {podMonitor: {enabled: true}}
backup:
  objectStorage:
    enabled: true
    endpoint: http://s3.example.com:9000
    bucket: backups
    alertAfterHours: 2
    restoreFrom: shop/old/backup-20260131T060000Z
    resources: {limits: {cpu: 321m}}
";
const NAMED: &str = "fullnameOverride=cache";
const IDENTITY: &str = "@workloadIdentity=true,@existingSecret=,serviceAccount.create=true,\
    serviceAccount.annotations.role=read,@serviceAccount.create=true,@serviceAccount.annotations.role=write";

/// In `set`, `@` stands for `backup.objectStorage.`. Returns `None` if Helm is not installed.
fn render(chart: &Path, release: &str, set: &str) -> Option<Result<String, String>> {
    let set = format!("--set={}", set.replace('@', "backup.objectStorage."));
    let mut args = vec![release, "--namespace=shop", "--kube-version", KUBE_VERSION, &set];
    if chart == chart_dir() {
        args.push("--set=kind=StatefulSet,quorum=2");
    }
    Some(template(&newest_helm()?, chart, &args, VALUES))
}

fn objects(chart: &Path, release: &str, set: &str) -> Option<Vec<Value>> {
    parse_yaml(&render(chart, release, set)?.expect("the values are valid"))
}

fn both_charts(set: &str) -> Vec<Vec<Value>> {
    [chart_dir(), cluster_chart_dir()].iter().filter_map(|it| objects(it, "app", set)).collect()
}

#[track_caller]
fn spec<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    &of_kind(objects, kind).find(|it| it["metadata"]["name"] == name).expect("it exists")["spec"]
}

fn job(objects: &[Value]) -> &Value {
    &of_kind(objects, "CronJob").next().expect("a CronJob")["spec"]["jobTemplate"]
}

fn upload_variable<'a>(objects: &'a [Value], name: &str) -> &'a Value {
    let env = as_slice(&containers(job(objects)).last().expect("a container")["env"]);
    &env.iter().find(|it| it["name"] == name).expect("it is set")["value"]
}

fn has_port(rule: &Value, port: u16) -> bool {
    as_slice(&rule["ports"]).iter().any(|it| it["port"] == port)
}

/// The group of rules with the alert, which is not in `deploy/monitoring`.
pub fn alert_group() -> Option<Value> {
    let objects = objects(&chart_dir(), "app", NAMED)?;
    Some(spec(&objects, "PrometheusRule", "cache-upload")["groups"][0].clone())
}

#[test]
fn the_objects_fit_the_schemas() {
    let objects = both_charts(&format!("{NAMED},{IDENTITY}")).concat();
    let built_in = objects.iter().filter(|it| it["apiVersion"] != "monitoring.coreos.com/v1");
    let documents: Vec<String> = built_in.map(Value::to_string).collect();
    let Some(output) = validate(KUBE_VERSIONS[0], &documents.join("\n---\n")) else { return };
    assert!(output.status.success(), "{}", combined_output(&output));
}

#[test]
fn the_alert_fires_unless_there_is_a_recent_backup() {
    for objects in both_charts(NAMED) {
        let rules = spec(&objects, "PrometheusRule", "cache-upload").to_string();
        let tests = include_str!("bucket-alert.test.yaml");
        let Some((passed, printed)) = run_rule_tests(&rules, tests) else { return };
        assert!(passed, "{printed}");
    }
}

#[test]
fn each_container_has_the_resources_and_the_registry_of_the_values() {
    for objects in both_charts(NAMED) {
        let download = workloads(&objects).flat_map(containers).find(|it| it["name"] == "download");
        for container in containers(job(&objects)).chain([download.expect("an init container")]) {
            assert_eq!(container["resources"]["limits"]["cpu"], "321m");
            let image = container["image"].as_str().unwrap_or_default();
            assert!(image.starts_with("mirror.example.com/"), "{image}");
        }
    }
}

#[test]
fn the_network_policies_allow_both_directions() {
    for (objects, ports) in both_charts(NAMED).iter().zip([&[6391][..], &[6379, 6391]]) {
        let [data, upload] = ["cache", "cache-upload"].map(|it| spec(objects, "NetworkPolicy", it));
        let labels = &job(objects)["spec"]["template"]["metadata"]["labels"];
        assert_eq!(&upload["podSelector"]["matchLabels"], labels);
        let pods = |policy: &Value| json!([{"podSelector": policy["podSelector"]}]);
        let allows = |rules: &Value, side: &str, peers: Value, port| {
            as_slice(rules).iter().any(|it| it[side] == peers && has_port(it, port))
        };
        for &port in ports {
            assert!(allows(&data["ingress"], "from", pods(upload), port));
            assert!(allows(&upload["egress"], "to", pods(data), port));
        }
        for (policy, port) in [(upload, 53), (upload, 9000), (data, 9000)] {
            assert!(allows(&policy["egress"], "to", Value::Null, port), "{port}: {policy}");
        }
    }
}

#[test]
fn switching_backups_on_changes_no_pod_and_deletes_nothing() {
    let off = both_charts("@restoreFrom=,@enabled=false");
    for (on, off) in both_charts("@restoreFrom=").iter().zip(&off) {
        assert!(workloads(on).eq(workloads(off)));
        assert_eq!(of_kind(off, "CronJob").count(), 0);
        assert_eq!(upload_variable(on, "KEEP"), "0");
    }
}

/// Each pod, or template of a pod, with the name of its object.
fn pods(objects: &[Value]) -> impl Iterator<Item = (&str, &Value)> {
    objects.iter().filter_map(|object| {
        let places = ["", "/spec/template", "/spec/jobTemplate/spec/template"];
        let mut found = places.into_iter().filter_map(|place| object.pointer(place));
        Some((
            object["metadata"]["name"].as_str()?,
            found.find(|it| it["spec"]["containers"].is_array())?,
        ))
    })
}

#[test]
fn no_service_account_is_created_unless_the_values_ask_for_one() {
    for (set, name) in [(NAMED, Value::Null), ("serviceAccount.name=mine", json!("mine"))] {
        for objects in both_charts(set) {
            assert_eq!(of_kind(&objects, "ServiceAccount").count(), 0);
            for (object, pod) in pods(&objects) {
                assert_eq!(pod["spec"]["serviceAccountName"], name, "{object}");
                assert_eq!(pod["spec"]["serviceAccount"], name, "a rollback must remove both");
                assert_eq!(pod["spec"]["automountServiceAccountToken"], false, "{object}");
            }
        }
    }
}

#[test]
fn only_the_upload_may_write_and_each_service_account_exists_before_its_pod() {
    for objects in both_charts(&format!("{IDENTITY},@type=azureblob,upgradeCheck.enabled=true")) {
        assert!(objects.iter().all(|it| !it["kind"].to_string().contains("Role")));
        assert!(pods(&objects).any(|(name, _)| name.contains("-check")));
        for (name, pod) in pods(&objects) {
            let mut accounts = of_kind(&objects, "ServiceAccount").map(|it| &it["metadata"]);
            let account = accounts.find(|it| it["name"] == pod["spec"]["serviceAccountName"]);
            let annotations = &account.expect(name)["annotations"];
            let hook = &pod["metadata"]["annotations"]["helm.sh/hook"];
            if name.contains("-check") {
                assert_eq!(&annotations["helm.sh/hook"], hook);
                assert!(
                    annotations["helm.sh/hook-weight"] == "-1" && annotations["role"].is_null()
                );
            } else {
                assert_eq!(
                    annotations["role"],
                    if name.ends_with("-upload") { "write" } else { "read" }
                );
            }
            let has_label = pod["metadata"]["labels"]["azure.workload.identity/use"] == "true";
            assert_eq!(has_label, hook.is_null(), "{name}");
            assert_eq!(pod["spec"]["automountServiceAccountToken"], false, "{name}");
        }
        assert_eq!(upload_variable(&objects, "WORKLOAD_IDENTITY"), "true");
        assert_eq!(upload_variable(&objects, "RCLONE_CONFIG_STORE_TYPE"), "azureblob");
    }
}

#[test]
fn only_pods_that_need_a_token_may_reach_its_issuer() {
    for (set, expected) in [
        ("@type=gcs", [true, true]),
        ("@restoreFrom=", [false, true]),
        ("@workloadIdentity=false,@existingSecret=key", [false, false]),
    ] {
        for objects in both_charts(&format!("{NAMED},{IDENTITY},{set}")) {
            let rules = ["cache", "cache-upload"]
                .map(|it| as_slice(&spec(&objects, "NetworkPolicy", it)["egress"]));
            for port in [80, 443] {
                assert_eq!(
                    rules.map(|it| it.iter().any(|it| has_port(it, port))),
                    expected,
                    "{set}"
                );
            }
        }
    }
}

#[test]
fn the_upload_requests_the_disk_for_a_large_backup() {
    let large = "@restoreFrom=,persistence.size=99Gi,redis.maxmemoryPercent=50,redis.resources.limits.memory=8Gi";
    for (set, expected) in [
        ("redis.maxmemoryPercent=50", json!([null, "1600Mi"])),
        (large, json!(["4160Mi", "10240Mi"])),
        (&format!("{large},@resources.limits.ephemeral-storage=2Gi"), json!([null, null])),
    ] {
        for (objects, expected) in both_charts(set).iter().zip(as_slice(&expected)) {
            let upload = containers(job(objects)).last().expect("a container");
            assert_eq!(&upload["resources"]["requests"]["ephemeral-storage"], expected, "{set}");
        }
    }
}

#[test]
fn the_program_learns_of_the_restore_the_retries_and_the_spared_backup() {
    for (chart, on_volume, jobs) in
        [(chart_dir(), "enabled=true", 1), (cluster_chart_dir(), "schedule=0 * * * *", 2)]
    {
        let set = format!(
            "backup.{on_volume},backup.volume.persistentVolumeClaim.claimName=b,backup.keepLargest=false"
        );
        let Some(objects) = objects(&chart, "app", &set) else { return };
        let count = |name, value| {
            json!(objects)
                .to_string()
                .matches(&json!({"name": name, "value": value}).to_string())
                .count()
        };
        assert_eq!(count("HIVE_BACKUP_KEEP_LARGEST", "off") + count("KEEP_LARGEST", "false"), 2);
        let retries = |job: &&Value| job.to_string().contains(r#""HIVE_RETRY_FOR","value":"30s""#);
        assert_eq!(of_kind(&objects, "CronJob").filter(retries).count(), jobs);
        assert_eq!(
            count("HIVE_EXPECTED_BACKUP", "shop/old/backup-20260131T060000Z"),
            workloads(&objects).count()
        );
    }
}

#[test]
fn each_release_has_a_folder_of_its_own() {
    let long = "a".repeat(53);
    for (release, set, folder) in [
        ("app", "@restoreFrom=", "shop/app"),
        ("app", NAMED, "shop/app_cache"),
        (&long, "@prefix=eu/live/", &format!("eu/live/shop/{long}")),
    ] {
        let Some(objects) = objects(&chart_dir(), release, set) else { return };
        assert_eq!(upload_variable(&objects, "FOLDER"), folder);
    }
}

#[test]
fn values_that_cannot_work_are_refused() {
    let (hive, cluster) = (chart_dir(), cluster_chart_dir());
    let Some(result) = render(&hive, "app", "@prefix=a/..") else { return };
    assert!(result.is_err_and(|error| error.contains("prefix")));
    let mut texts = Texts::new("object_storage_refusals");
    for (chart, set) in [
        (&hive, "@endpoint="),
        (&hive, "auth.enabled=false"),
        (&hive, "hive.image.tag=0.4.0"),
        (&hive, "@workloadIdentity=true,serviceAccount.create=true"),
        (&cluster, "@workloadIdentity=true,@serviceAccount.create=true"),
        (&hive, "serviceAccount.name=one,@serviceAccount.name=one,@serviceAccount.create=true"),
        (&hive, "backup.restore=true,backup.volume.emptyDir.medium=Memory"),
        (&hive, "redis.resources.limits.memory=8Gi,persistence.size=99Gi"),
        (&cluster, "persistence.enabled=false"),
        (&cluster, "@restoreFrom=shop/old"),
    ] {
        let Some(result) = render(chart, "app", set) else { return };
        texts.add(set, refusal(result));
    }
}
