//! `deploy/kubernetes/to-statefulset` together with Helm and Argo CD. `tests/hive` runs the
//! script with real nodes.

use std::process::{Command, Output};

use hive_test_support::files::{repo_root, temp_dir, write_script};
use hive_test_support::process::run_command;
use hive_test_support::snapshots::assert_text;

use super::path_with;
use crate::helm::{KUBE_VERSION, newest_helm, render_chart};

/// Stores the number of replicas of each workload in a file, and logs its calls and input to `calls`.
const FAKE_KUBECTL: &str = r#"#!/bin/sh
echo "$*" >>calls
case "$*" in
    "get deployment/hive"*release-name*) echo shop ;;
    "get "*/hive*replicas*) cat "$(basename "${2%/hive}")" ;;
    "get statefulset/hive") [ -e statefulset ] ;;
    "apply "*component=data*) cat >>calls; echo 0 >statefulset ;;
    "scale "*) echo "$4" >"${2%/hive}" ;;
esac
"#;

const STATEFUL_SET: &str = "kind: StatefulSet\nspec:\n  replicas: 3\n";

/// Migrates a Deployment of three pods, and returns the calls of kubectl and the script's output.
/// The shell command `concurrent_action` runs whenever the script sleeps.
fn run_migration(manifests: &str, concurrent_action: &str) -> (String, Output) {
    let dir = temp_dir();
    for (program, text) in
        [("kubectl", FAKE_KUBECTL), ("sleep", &format!("#!/bin/sh\n{concurrent_action}\n"))]
    {
        write_script(&dir.join(program), text);
    }
    dir.write("deployment", "3\n");
    let path = path_with(&dir);
    let mut script = Command::new(repo_root().join("deploy/kubernetes/to-statefulset"));
    script.arg("hive").current_dir(&dir).env("PATH", path);
    let output = run_command(&mut script, manifests.as_bytes());
    let kubectl_calls =
        std::fs::read_to_string(dir.join("calls")).expect("the script calls kubectl");
    (kubectl_calls, output)
}

/// Helm does not delete an object that has the annotation `resource-policy=keep`.
#[test]
fn helm_rollback_keeps_the_statefulset() {
    let (kubectl_calls, output) = run_migration(STATEFUL_SET, ":");
    assert!(output.status.success(), "{output:?}");
    let is_keep_annotation =
        |line: &str| line.starts_with("annotate") && line.contains("resource-policy=keep");
    assert!(kubectl_calls.lines().any(is_keep_annotation), "{kubectl_calls}");
    assert!(kubectl_calls.contains("scale statefulset/hive --replicas 3"), "{kubectl_calls}");
}

/// Another pod would make four nodes, of which a quorum of two is not a majority.
#[test]
fn no_pod_is_added_while_argo_cd_restores_the_deployment() {
    let (kubectl_calls, output) = run_migration(STATEFUL_SET, "echo 3 >deployment");
    assert!(
        !output.status.success() && !kubectl_calls.contains("scale statefulset"),
        "{kubectl_calls}"
    );
    assert_text("to_statefulset_beside_argo_cd", String::from_utf8_lossy(&output.stderr));
}

/// The moved pods start with the Deployment's settings. `helm upgrade` only replaces them if it has a
/// checksum to add, and a pod with a volume would not start with those settings at all.
#[test]
fn a_new_mode_is_left_to_the_next_upgrade_and_volumes_are_refused() {
    let Some(helm) = newest_helm() else { return };
    let migrate = |mode| {
        let values = format!("{{kind: StatefulSet, mode: {mode}}}");
        run_migration(&render_chart(&helm, &values, KUBE_VERSION), ":")
    };
    for (mode, has_checksum) in [("available", true), ("durable", false)] {
        let (kubectl_calls, output) = migrate(mode);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(kubectl_calls.contains("checksum/settings"), has_checksum, "{mode}");
    }
    let (kubectl_calls, output) = migrate("persistent");
    assert_eq!(output.status.code(), Some(65), "{output:?}");
    assert!(kubectl_calls.lines().all(|call| call.starts_with("get ")), "{kubectl_calls}");
}
