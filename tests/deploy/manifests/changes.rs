//! No installation or upgrade of either chart abandons data or removes a protection unless the user
//! says so. `tests/slips` tries every forgotten value against a real API server.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use hive_test_support::files::temp_dir;
use hive_test_support::process::{combined_output, exe, run_command};
use hive_test_support::redis_server::unused_address;
use hive_test_support::snapshots::Texts;
use serde_json::{Value, json};

use super::api_server::{existing_object, render_chart_beside};
use crate::helm::{
    AS_WITH_A_CLUSTER, KUBE_VERSION, RELEASE, chart_dir, cluster_chart_dir, newest_helm, refusal,
    template,
};
use crate::objects::{as_slice, expect_str, of_kind, parse_yaml};

const LARGE: &str = "redis: {resources: {limits: {memory: 2Gi}}}";
const VOLUMES: &str = "persistence: {enabled: true}";
const RESTORE: &str = "backup: {objectStorage: {endpoint: 'https://s3.example.com', bucket: b-1, \
                       restoreFrom: default/redis-hive/backup-20260101T000000Z}}";

/// What Kubernetes has of a release.
struct Release {
    helm: PathBuf,
    chart: PathBuf,
    objects: Vec<Value>,
}

fn object(kind: &str, name: &str, labels: &Value, fields: Value) -> Option<Value> {
    let resource = kind.to_lowercase().replace("policy", "policie") + "s";
    let mut object = existing_object(&resource, name, fields)?;
    object["metadata"]["labels"] = labels.clone();
    object["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
    Some(object)
}

impl Release {
    /// Each workload gets its first pod and claim. All values are written without their outer braces.
    fn install(chart: &Path, values: &str) -> Option<Release> {
        let (helm, mut objects) = (newest_helm()?, Vec::new());
        let values = format!("{{{values}}}");
        let rendered =
            render_chart_beside(&helm, chart, vec![], &values, Some("--no-hooks".into()));
        for it in parse_yaml(&rendered.unwrap())? {
            let name = expect_str(&it["metadata"]["name"]);
            objects.extend(object(
                expect_str(&it["kind"]),
                name,
                &it["metadata"]["labels"],
                it.clone(),
            ));
            let Some(pod) = it.pointer("/spec/template/spec") else { continue };
            let labels = &it["spec"]["selector"]["matchLabels"];
            let pod = json!({"spec": pod, "status": {"phase": "Running"}});
            objects.extend(object("Pod", &format!("{name}-0"), labels, pod));
            for claim in as_slice(&it["spec"]["volumeClaimTemplates"]) {
                let name = format!("data-{name}-0");
                objects.extend(object("PersistentVolumeClaim", &name, labels, claim.clone()));
            }
        }
        Some(Release { helm, chart: chart.to_owned(), objects })
    }

    fn keep_only(&mut self, kind: &str) {
        self.objects.retain(|it| it["kind"] == kind);
    }

    fn change_each(&mut self, kind: &str, change: impl FnMut(&mut Value)) {
        self.objects.iter_mut().filter(|it| it["kind"] == kind).for_each(change);
    }

    /// Renders an upgrade if the release has a workload, and otherwise an installation.
    fn render(&self, values: &str, set: Option<&str>) -> Result<String, String> {
        let (values, flag) = (format!("{{{values}}}"), set.map(|it| format!("--set={it}")));
        render_chart_beside(&self.helm, &self.chart, self.objects.clone(), &values, flag)
    }
}

/// The argument of `--set` with which a refusal can be overruled.
fn confirmation(refusal: &str) -> &str {
    refusal.split_whitespace().find(|it| it.contains("confirmChange=")).expect(refusal)
}

#[test]
fn a_forgotten_protection_is_refused_until_it_is_confirmed() {
    let mut texts = Texts::new("forgotten_values");
    for (chart, old, new) in [
        (chart_dir(), "mode: durable", "podLabels: {team: shop}"),
        (chart_dir(), "mode: durable, quorum: 2, tls: {enabled: true}", "quorum: 2"),
        (chart_dir(), "fullnameOverride: orders", ""),
        (cluster_chart_dir(), &format!("shards: 1, drainingShards: 1, {LARGE}"), "shards: 1"),
        (cluster_chart_dir(), &format!("shards: 4, tls: {{enabled: true}}, {LARGE}"), ""),
    ] {
        let Some(release) = Release::install(&chart, old) else { return };
        let text = refusal(release.render(new, None));
        release.render(new, Some(confirmation(&text))).unwrap();
        texts.add(format!("from {{{old}}} to {{{new}}}"), text);
    }
}

#[test]
fn a_code_confirms_no_other_change_and_no_later_one() {
    let Some(mut release) = Release::install(&chart_dir(), &format!("mode: durable, {LARGE}"))
    else {
        return;
    };
    let text = refusal(release.render("mode: durable", None));
    refusal(release.render("", Some(confirmation(&text))));
    release.change_each("ConfigMap", |it| it["metadata"]["resourceVersion"] = "2".into());
    refusal(release.render("mode: durable", Some(confirmation(&text))));
    release.render("", Some("confirmChange=always")).unwrap();
}

#[test]
fn the_procedures_of_the_released_manuals_need_no_confirmation() {
    let single_values = "quorum: 2, syncReplicas: 1";
    for (old, new) in [
        ("mode: durable", "mode: available, quorum: 2"),
        ("mode: available, quorum: 2", "mode: available"),
        (single_values, "quorum: 2"),
        ("quorum: 2, users: {shop: {rules: +get}}", ""),
        ("mode: persistent", &format!("{single_values}, {VOLUMES}")),
        ("", "redis: {maxmemoryPercent: 33, resources: {limits: {memory: 1536Mi}}}"),
        ("auth: {enabled: false}", "auth: {generate: true}"),
    ] {
        let Some(release) = Release::install(&chart_dir(), old) else { return };
        release.render(new, None).unwrap_or_else(|error| panic!("{old} to {new}: {error}"));
    }
}

#[test]
fn a_wrong_value_with_which_no_pod_has_run_can_be_taken_back() {
    let Some(mut stuck) =
        Release::install(&chart_dir(), &format!("tls: {{enabled: true}}, {LARGE}"))
    else {
        return;
    };
    stuck.change_each("Pod", |pod| {
        let condition = json!({"type": "PodScheduled", "message": "3 Insufficient memory"});
        pod["status"] = json!({"phase": "Pending", "conditions": [condition]});
    });
    stuck.render("tls: {enabled: true}", None).unwrap();
    // The same values in a rollout, beside an old pod that works.
    let mut working = Release::install(&chart_dir(), "").unwrap();
    working.keep_only("Pod");
    stuck.objects.extend(working.objects);
    stuck.render("", None).unwrap();
}

#[test]
fn a_password_can_be_rotated_but_not_replaced() {
    let values =
        |lines| format!(r#"auth: {{redisPassword: "{lines}", hiveSecret: only-for-this-test}}"#);
    let Some(mut release) = Release::install(&chart_dir(), &values("old")) else { return };
    release.change_each("Secret", |it| it["data"] = json!({"redis-password": "b2xkCg=="}));
    release.render(&values(r"fresh\r\nold"), None).unwrap();
    let text = refusal(release.render(&values("fresh"), None));
    assert!(text.contains("auth.redisPassword") && !text.contains("fresh"), "{text}");
}

#[test]
fn an_installation_neither_abandons_old_data_nor_prefers_it_to_a_backup() {
    let mut texts = Texts::new("leftovers");
    for (chart, values) in [(chart_dir(), "mode: persistent"), (cluster_chart_dir(), VOLUMES)] {
        let restore = format!("{values}, {RESTORE}");
        let Some(mut release) = Release::install(&chart, values) else { return };
        let all = release.objects.clone();
        release.keep_only("Pod");
        texts.add("a restore beside pods", refusal(release.render(&restore, None)));

        release.objects = all;
        release.keep_only("PersistentVolumeClaim");
        release.render(values, None).unwrap();
        texts.add("a restore beside claims", refusal(release.render(&restore, None)));
        let text = refusal(release.render("", None));
        release.render("", Some(confirmation(&text))).unwrap();
        texts.add("no values", text);
        let mut without_volumes = Release::install(&chart, "").unwrap();
        without_volumes.keep_only("Pod");
        release.objects.extend(without_volumes.objects);
        texts.add("claims beside other pods", refusal(release.render(values, None)));
        release.change_each("PersistentVolumeClaim", |it| it["status"]["phase"] = "Pending".into());
        release.render("", None).unwrap();
    }
}

#[test]
fn old_claims_show_forgotten_memory_and_allow_another_attempt_at_a_restore() {
    let large = "mode: persistent, persistence: {size: 24Gi}";
    let Some(mut release) = Release::install(&chart_dir(), large) else { return };
    release.keep_only("PersistentVolumeClaim");
    assert!(refusal(release.render("mode: persistent", None)).contains("redis.resources"));
    release.render(&format!("{large}, {}", RESTORE.replace(RELEASE, "other")), None).unwrap();
    // A parent chart can switch its hive off and on in upgrades.
    let Release { helm, chart, objects } = release;
    refusal(render_chart_beside(&helm, &chart, objects, "", Some("--is-upgrade".into())));
}

#[test]
fn a_subchart_looks_only_at_its_own_objects_and_names_its_own_values() {
    let parent = temp_dir();
    let chart = "{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [\
                 {name: redis-hive, version: '*', alias: queue}, {name: redis-hive, version: '*', alias: cache}]}";
    std::fs::write(parent.join("Chart.yaml"), chart).unwrap();
    std::fs::create_dir(parent.join("charts")).unwrap();
    std::os::unix::fs::symlink(chart_dir(), parent.join("charts/redis-hive")).unwrap();
    let values = "queue: {mode: persistent}";
    let Some(mut release) = Release::install(&parent, values) else { return };
    release.render(values, None).unwrap();
    release.keep_only("PersistentVolumeClaim");
    release.render(values, None).unwrap();
    let text = refusal(release.render("", None));
    assert!(text.contains("--set queue.mode=persistent"), "{text}");
    release.render("", Some(confirmation(&text))).unwrap();
}

/// Runs a container of a hook, which gets its variables from the `running` objects, and reaches no sidecar.
fn run_hook(target: &[Value], hook: &str, name: &str, running: &[Value]) -> Output {
    let pod =
        of_kind(target, "Pod").find(|it| it["metadata"]["annotations"]["helm.sh/hook"] == hook);
    let containers = as_slice(&pod.expect("the hook")["spec"]["containers"]);
    let container = containers.iter().find(|it| it["name"] == name).expect("the container");
    let variables = as_slice(&container["env"]).iter().filter_map(|variable| {
        let source = &variable["valueFrom"]["configMapKeyRef"];
        let map = of_kind(running, "ConfigMap").find(|it| it["metadata"]["name"] == source["name"]);
        let value = map.map_or(&variable["value"], |it| &it["data"][expect_str(&source["key"])]);
        Some((expect_str(&variable["name"]), value.as_str()?))
    });
    let mut words = as_slice(&container["command"]).iter().map(expect_str);
    let mut command = Command::new(words.next().map_or_else(exe, PathBuf::from));
    let args = as_slice(&container["args"]).iter().map(expect_str);
    command.args(words.chain(args).filter(|it| !it.starts_with("--http")));
    command.env_clear().envs(variables).env("HIVE_RETRY_FOR", "0s");
    run_command(command.env("HIVE_HTTP", unused_address().to_string()), b"")
}

#[test]
fn a_rollback_across_a_change_of_the_volumes_stops_in_its_hook() {
    let Some(helm) = newest_helm() else { return };
    for (chart, more) in [(chart_dir(), "quorum: 2"), (cluster_chart_dir(), "")] {
        let render = |size: &str| {
            let args = [RELEASE, "--kube-version", KUBE_VERSION, AS_WITH_A_CLUSTER];
            let values = format!("{{persistence: {{enabled: true, size: {size}}}, {more}}}");
            parse_yaml(&template(&helm, &chart, &args, &values).unwrap()).unwrap()
        };
        let target = render("8Gi");
        // An older chart has no such key in its ConfigMap.
        for (running, expected) in
            [(render("8192Mi"), true), (render("24Gi"), false), (vec![], true)]
        {
            let output = run_hook(&target, "pre-rollback", "volumes", &running);
            assert_eq!(output.status.success(), expected, "{output:?}");
        }
    }
}

#[test]
fn a_hook_that_gets_no_answer_allows_a_repair_but_no_removal_of_a_shard() {
    let draining = "shards: 1, drainingShards: 1";
    let Some(release) = Release::install(&cluster_chart_dir(), draining) else { return };
    let as_under_argo_cd =
        Release { objects: vec![], ..Release::install(&release.chart, draining).unwrap() };
    for seen in [&release, &as_under_argo_cd] {
        let run = |values, set: Option<&str>| {
            let target = parse_yaml(&seen.render(values, set).unwrap()).unwrap();
            ["pre-upgrade", "pre-rollback"]
                .map(|hook| run_hook(&target, hook, "check", &release.objects))
        };
        let codes = |outputs: &[Output; 2]| outputs.each_ref().map(|it| it.status.code().unwrap());
        assert_eq!(codes(&run(draining, None)), [0, 0]);
        let refused = run("shards: 1", None);
        assert_eq!(codes(&refused), [1, 1]);
        assert_eq!(
            codes(&run("shards: 1", Some(confirmation(&combined_output(&refused[0]))))),
            [0, 1]
        );
    }
}

#[test]
fn a_chart_without_its_symbolic_links_names_the_cure() {
    let Some(helm) = newest_helm() else { return };
    for chart in [chart_dir(), cluster_chart_dir()] {
        let copy = temp_dir();
        let script = r#"cp -a "$0"/. . && find . -type l -delete"#;
        run_command(Command::new("sh").args(["-c", script]).arg(chart).current_dir(&copy), b"");
        let text = refusal(template(&helm, &copy, &[], ""));
        assert!(text.contains("#symbolic-links-in-a-checkout"), "{text}");
    }
}
