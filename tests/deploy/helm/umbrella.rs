//! A chart that has this one as a dependency, twice.

use std::os::unix::fs::symlink;
use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::process::run_for_stdout;
use serde_json::{Value, json};

use super::chart::{chart_dir, helm_binaries};
use crate::render::{of_kind, parse_yaml};

/// Prometheus tells the hives of one release apart: alerts count the masters of each `job`.
#[test]
fn two_hives_of_one_chart_are_two_jobs() {
    let umbrella = temp_dir();
    std::fs::create_dir_all(umbrella.join("charts")).expect("a folder");
    symlink(chart_dir(), umbrella.join("charts/redis-hive")).expect("a link");
    let hive = |alias| json!({"name": "redis-hive", "version": "0.1.0", "alias": alias});
    let chart = json!({
        "apiVersion": "v2", "name": "shop", "version": "0.1.0",
        "dependencies": [hive("cache"), hive("sessions")],
    });
    std::fs::write(umbrella.join("Chart.yaml"), chart.to_string()).expect("a file");
    let values = json!({"monitoring": {"podMonitor": {"enabled": true}}});
    let values = json!({"cache": values, "sessions": values}).to_string();
    for helm in helm_binaries() {
        let mut command = Command::new(&helm);
        command.args(["template", "shop"]).arg(&umbrella).args(["--values", "-"]);
        let manifests =
            parse_yaml(&run_for_stdout(&mut command, values.as_bytes())).expect("a parser");
        let job = |monitor: &Value| {
            let relabeling = &monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0];
            assert_eq!(relabeling["targetLabel"], "job", "{monitor}");
            relabeling["replacement"].clone()
        };
        let jobs: Vec<Value> = of_kind(&manifests, "PodMonitor").map(job).collect();
        assert_eq!(jobs, ["shop-cache", "shop-sessions"], "{}", helm.display());
        // The documented configuration of Prometheus goes by this label.
        let part =
            |object: &Value| object["metadata"]["labels"]["app.kubernetes.io/part-of"].clone();
        assert!(manifests.iter().all(|object| part(object) == "redis-hive"), "{}", helm.display());
    }
}
