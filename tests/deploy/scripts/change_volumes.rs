//! The order of the steps of `deploy/kubernetes/change-volumes`, and its refusals.
//! `tests/kubernetes` runs the script in a cluster.

use std::process::Command;

use hive_test_support::files::{repo_root, temp_dir, write_script};
use hive_test_support::process::{combined_output, run_command};
use hive_test_support::snapshots::Texts;

use super::path_with;

/// Files stand for objects: `statefulset` holds its claim templates, `hive-N` is the claim of a
/// pod, and `down` means that a member is missing. The folder `shards` has the StatefulSets of a
/// cluster. `size` is the size in the claim templates. Claims have 8Gi, and can be patched with
/// `expandable`, after which they have `capacity`. Changes and waits are logged to `calls`.
const FAKE_KUBECTL: &str = r#"#!/bin/sh
case $1 in delete | create | patch | wait | rollout) echo "$1 $2" >>calls ;; esac
case "$*" in
    exec*) [ ! -e down ] ;;
    "get statefulset/"*storage*) [ ! -e size ] || cat size ;;
    "get statefulset/hive-"*replicas*) echo 1 ;;
    "get pvc/"*capacity*) if [ -e capacity ] && grep -q "$2" calls; then cat capacity; else echo 8Gi; fi ;;
    "get pvc/"*) echo 8Gi ;;
    patch*) [ -e expandable ] ;;
    "get statefulset/hive") [ -e statefulset ] ;;
    "get statefulset/hive"*replicas*) [ ! -e statefulset ] || echo 3 ;;
    "get statefulset/hive"*Templates*) cat statefulset ;;
    "get statefulset/hive"*metadata.name*) [ ! -e statefulset ] || echo hive ;;
    "get statefulset/hive "*json) echo '{}' ;;
    "get configmap/hive-shards"*) [ ! -d shards ] || echo 2 ;;
    'get statefulsets'*'serviceName=="hive-peers"'*) ls shards ;;
    "get statefulset/hive-"?) [ -e "shards/${2#*/}" ] ;;
    "get statefulset/hive-"*json) echo "${2#*/}" ;;
    "delete statefulset/hive-"?" --cascade=orphan") rm "shards/${2#*/}" ;;
    "get pod/"*) [ ! -e "${2#pod/}" ] || echo claim ;;
    "get persistentvolumeclaims"*) ls | sed 's|^|persistentvolumeclaim/data-|' ;;
    "delete statefulset/hive --cascade=orphan") rm statefulset ;;
    "delete pod/"*) touch "${2#pod/}" ;;
    create*) if [ -d shards ]; then touch "shards/$(cat)"; else cat >statefulset; fi ;;
esac
"#;

const SWITCH_ON: &str = "echo templates >statefulset";
const SWITCH_OFF: &str = ": >statefulset";

/// Runs the script on the files that `setup` makes. Returns the exit code, the calls and the output.
fn change_volumes(setup: &str, command: &str) -> (Option<i32>, String, String) {
    let dir = temp_dir();
    write_script(&dir.join("kubectl"), FAKE_KUBECTL);
    write_script(&dir.join("sleep"), "#!/bin/sh\n");
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#": >calls; {setup}; exec "$0" hive sh -c "$1""#)]);
    shell.arg(repo_root().join("deploy/kubernetes/change-volumes")).arg(command);
    let output = run_command(shell.current_dir(&dir).env("PATH", path_with(&dir)), b"");
    let calls = std::fs::read_to_string(dir.join("calls")).expect("the log exists");
    let calls = calls.lines().collect::<Vec<_>>().join(", ").replace("--for=condition=", "");
    (output.status.code(), calls, combined_output(&output))
}

#[test]
fn only_pods_that_lack_a_volume_are_deleted_lowest_first() {
    let all_volumes = format!("{SWITCH_ON}; touch hive-0 hive-1 hive-2");
    for (setup, command, pods) in [
        (
            SWITCH_OFF,
            SWITCH_ON,
            "delete pod/hive-0, wait Ready, delete pod/hive-1, wait Ready, delete pod/hive-2, wait Ready, ",
        ),
        // The first run was interrupted.
        (
            &format!("{SWITCH_ON}; touch hive-0 hive-1"),
            SWITCH_ON,
            "wait Ready, wait Ready, delete pod/hive-2, wait Ready, ",
        ),
        // The controller replaces these pods, and a second one must not stop at the same time.
        (&all_volumes, SWITCH_OFF, ""),
    ] {
        let (code, calls, output) = change_volumes(setup, command);
        let expected = format!("delete statefulset/hive, {pods}rollout status");
        assert_eq!((code, calls), (Some(0), expected), "{output}");
    }
}

#[test]
fn a_refusal_or_a_failed_command_leaves_the_hive_as_it_was() {
    let restored = "delete statefulset/hive, create --filename";
    let mut texts = Texts::new("change_volumes");
    for (setup, command, expected_code, expected_calls) in [
        ("touch statefulset down", SWITCH_ON, 75, ""),
        ("touch statefulset hive-1", SWITCH_ON, 65, ""),
        (SWITCH_OFF, "helm upgrade --wait", 64, ""),
        (SWITCH_OFF, "exit 3", 3, restored),
        (SWITCH_OFF, "true", 65, restored),
    ] {
        let (code, calls, output) = change_volumes(setup, command);
        assert_eq!((code, &*calls), (Some(expected_code), expected_calls), "{output}");
        texts.add(format!("{setup}; {command}"), output);
    }
}

#[test]
fn the_pods_of_a_cluster_stay_and_each_shard_ends_with_a_statefulset() {
    let create_all = "touch shards/hive-0 shards/hive-1";
    let running = format!("mkdir shards; {create_all}");
    let removed = "delete statefulset/hive-0, delete statefulset/hive-1";
    let (created, awaited) = ("create --filename", "rollout status, rollout status");
    for (setup, command, expected_code, expected_calls) in [
        (&*running, create_all, 0, format!("{removed}, {awaited}")),
        (&running, "exit 3", 3, format!("{removed}, {created}, {created}")),
        (&running, "touch shards/hive-0", 65, format!("{removed}, {created}")),
        // The first run was killed.
        ("mkdir shards", create_all, 0, awaited.to_owned()),
    ] {
        let (code, calls, output) = change_volumes(setup, command);
        assert_eq!((code, calls), (Some(expected_code), expected_calls), "{output}");
    }
}

#[test]
fn the_script_succeeds_only_if_every_claim_has_the_new_size() {
    let shards = "mkdir -p shards; touch shards/hive-0 shards/hive-1 shards/hive-2";
    for running in [&format!("{SWITCH_ON}; touch hive-0 hive-1 hive-2"), shards] {
        for (size, storage, expected) in [
            ("24Gi", "touch expandable; echo 1Ti >capacity", (0, 3)),
            ("9e9", "touch expandable", (75, 3)),
            ("24Gi", ":", (69, 1)),
            ("8192Mi", ":", (0, 0)),
            ("8500M", ":", (0, 0)),
        ] {
            let setup = format!("{running}; {storage}; echo {size} >size");
            let (code, calls, output) = change_volumes(&setup, running);
            assert_eq!(
                (code.unwrap(), calls.matches("patch").count()),
                expected,
                "{setup}: {output}"
            );
        }
    }
}
