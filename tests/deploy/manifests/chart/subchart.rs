//! The chart as a dependency of another chart.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::process::run_command;
use hive_test_support::snapshots::Texts;
use serde_json::{Value, json};

use crate::helm::{chart_dir, helm_binaries, refusal};
use crate::objects::{as_slice, containers, expect_str, of_kind, parse_yaml, workloads};

/// Renders a chart that depends on this one under each alias, or returns Helm's error.
fn render_parent(
    helm: &Path,
    release: &str,
    aliases: &[&str],
    values: &Value,
) -> Result<String, String> {
    let parent = temp_dir();
    std::fs::create_dir_all(parent.join("charts")).expect("a folder");
    symlink(chart_dir(), parent.join("charts/redis-hive")).expect("a link");
    let hive = |alias| json!({"name": "redis-hive", "version": "*", "alias": alias});
    let hives: Vec<Value> = aliases.iter().map(hive).collect();
    let chart =
        json!({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": hives});
    parent.write("Chart.yaml", chart.to_string());
    let mut command = Command::new(helm);
    command.args(["template", release]).arg(&parent).args(["--values", "-"]);
    let output = run_command(&mut command, values.to_string().as_bytes());
    let text = |bytes| String::from_utf8(bytes).expect("Helm writes text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn parse(manifests: Result<String, String>) -> Vec<Value> {
    parse_yaml(&manifests.expect("valid values")).expect("a parser")
}

/// The alerts count the masters of each `job`, so each of two hives needs a job of its own.
#[test]
fn two_hives_of_one_chart_are_two_jobs() {
    let values = json!({"monitoring": {"podMonitor": {"enabled": true}}});
    let values = json!({"cache": values, "sessions": values});
    for helm in helm_binaries() {
        let manifests = parse(render_parent(&helm, "shop", &["cache", "sessions"], &values));
        let job = |monitor: &Value| {
            let relabeling = &monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0];
            assert_eq!(relabeling["targetLabel"], "job", "{monitor}");
            relabeling["replacement"].clone()
        };
        let jobs: Vec<Value> = of_kind(&manifests, "PodMonitor").map(job).collect();
        assert_eq!(jobs, ["shop-cache", "shop-sessions"], "{}", helm.display());
        // The documented configuration of Prometheus selects pods by this label.
        let part =
            |object: &Value| object["metadata"]["labels"]["app.kubernetes.io/part-of"].clone();
        assert!(manifests.iter().all(|object| part(object) == "redis-hive"), "{}", helm.display());
    }
}

#[test]
fn hives_with_the_same_name_are_refused_and_others_keep_their_names() {
    let (long, aliases) = ("a".repeat(37), ["redis-cache", "redis-queue"]);
    let same_label = json!({"nameOverride": "redis"});
    let own_names = json!({"redis-cache": {"fullnameOverride": "cache"}});
    let mut same_labels = json!({"redis-cache": same_label, "redis-queue": same_label});
    same_labels["redis-cache"]["fullnameOverride"] = json!("cache");
    for helm in helm_binaries() {
        let mut texts = Texts::new("subchart_refusals");
        for (release, values) in
            [(&*long, &json!({})), ("redis-cache-redis-queue", &json!({})), ("shop", &same_labels)]
        {
            texts.add(release, refusal(render_parent(&helm, release, &aliases, values)));
        }
        let objects = parse(render_parent(&helm, &long, &aliases, &own_names));
        let names: BTreeSet<&str> =
            workloads(&objects).map(|it| expect_str(&it["metadata"]["name"])).collect();
        assert_eq!(names, BTreeSet::from([&*format!("{long}-redis"), "cache"]));
    }
}

#[test]
fn globals_and_templates_reach_every_pod_and_render_the_same_twice() {
    let values = json!({
        "global": {
            "imageRegistry": "mirror.example.com", "team": "blue",
            "imagePullSecrets": ["mirror", {"name": "{{ .Release.Name }}-pull"}],
        },
        "cache": {
            "imagePullSecrets": [{"name": "own"}, {"name": "mirror"}],
            "auth": {"existingSecret": "{{ .Release.Name }}-redis"},
            "tls": {"enabled": true, "existingSecret": "{{ .Values.global.team }}-tls"},
            "applicationProxies": {"enabled": true, "secret": "{{ .Chart.Name }}-client"},
            "exporter": {"enabled": true, "image": {"registry": "own.example.com"}},
            "witness": {"enabled": true}, "upgradeCheck": {"enabled": true},
        },
    });
    for helm in helm_binaries() {
        let manifests = render_parent(&helm, "shop", &["cache"], &values);
        assert_eq!(manifests, render_parent(&helm, "shop", &["cache"], &values));
        let mut objects = parse(manifests);
        let as_workload = |pod: &Value| json!({"spec": {"template": pod}});
        objects.extend(of_kind(&objects, "Pod").map(as_workload).collect::<Vec<_>>());
        assert_eq!(workloads(&objects).count(), 4, "data, witness, test and upgrade check");
        let mut secrets = BTreeSet::new();
        for workload in workloads(&objects) {
            let pod = &workload["spec"]["template"]["spec"];
            let pull = ["own", "mirror", "shop-pull"].map(|name| json!({"name": name}));
            assert_eq!(pod["imagePullSecrets"], json!(pull));
            for container in containers(workload) {
                let registry = if container["name"] == "exporter" { "own" } else { "mirror" };
                let image = expect_str(&container["image"]);
                assert!(image.starts_with(&format!("{registry}.example.com/")), "{image}");
            }
            let volumes = as_slice(&pod["volumes"]).iter();
            secrets.extend(volumes.filter_map(|volume| volume["secret"]["secretName"].as_str()));
        }
        assert_eq!(secrets, BTreeSet::from(["blue-tls", "cache-client", "shop-redis"]));
    }
}
