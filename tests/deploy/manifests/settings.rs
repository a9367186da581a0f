//! `redis-hive run` accepts the variables that the manifests set, without a warning.

use std::collections::BTreeMap;

use clap::Args as _;
use hive_config::{Flags, Outside};
use hive_test_support::files::repo_root;
use hive_test_support::settings::config_from_flags;
use secrecy::SecretString;
use serde_json::{Value, json};

use crate::kustomize;
use crate::kustomize::Rendered;
use crate::objects::{as_slice, config_map, container_env, containers, workloads};

/// These settings need files that exist only in a pod, so their values are not parsed here.
const FILE_SETTINGS: [&str; 9] = [
    "HIVE_REDIS_PASSWORD_FILE",
    "HIVE_SECRET_FILE",
    "HIVE_CLIENT_SECRET_FILE",
    "HIVE_VIEW_SECRET_FILE",
    "HIVE_REDIS_TLS",
    "HIVE_REDIS_CA",
    "HIVE_REDIS_CERT",
    "HIVE_REDIS_KEY",
    "HIVE_REDIS_TLS_SERVER_NAME",
];

/// The errors and warnings of `redis-hive run` for the variables of each pod.
pub fn settings_violations(objects: &[Value]) -> Vec<String> {
    let mut found = Vec::new();
    for workload in workloads(objects) {
        for pod in pod_names(workload) {
            for sidecar in containers(workload).filter(|c| c["name"] == "hive") {
                found.extend(env_violations_in_pod(&pod, &sidecar_env(objects, sidecar)));
            }
        }
    }
    found
}

/// The pods of a Deployment have random names, so one example stands for all of them.
fn pod_names(workload: &Value) -> Vec<String> {
    let name = workload["metadata"]["name"].as_str().expect("a name");
    let replicas = workload["spec"]["replicas"].as_u64().expect("a number");
    match workload["kind"] == "StatefulSet" {
        true => (0..replicas).map(|number| format!("{name}-{number}")).collect(),
        false => vec![format!("{name}-5d8f9c7b6-x2x4z")],
    }
}

/// The `HIVE_*` variables of a container.
fn sidecar_env(objects: &[Value], container: &Value) -> BTreeMap<String, String> {
    let mut found = container_env(objects, container);
    found.retain(|name, _| name.starts_with("HIVE_"));
    found
}

/// The errors or warnings of `redis-hive run` for these variables.
pub fn env_violations(environment: &BTreeMap<String, String>) -> Vec<String> {
    env_violations_in_pod("a-pod", environment)
}

/// Like [`env_violations`], in the pod with this name.
fn env_violations_in_pod(pod: &str, environment: &BTreeMap<String, String>) -> Vec<String> {
    let mut environment = environment.clone();
    environment.values_mut().for_each(|value| *value = value.replace("$(HIVE_POD_NAME)", pod));
    config_warnings_in_pod(pod, &environment).unwrap_or_else(|errors| errors)
}

/// The warnings of `redis-hive run` for these variables, or the errors with which it exits.
pub fn config_warnings(environment: &BTreeMap<String, String>) -> Result<Vec<String>, Vec<String>> {
    config_warnings_in_pod("a-pod", environment)
}

fn config_warnings_in_pod(
    pod: &str,
    environment: &BTreeMap<String, String>,
) -> Result<Vec<String>, Vec<String>> {
    let run = Flags::augment_args(clap::Command::new("run"));
    let known: Vec<_> = run.get_arguments().filter_map(|a| a.get_env()?.to_str()).collect();
    let mut args = Vec::new();
    for (name, value) in environment {
        if FILE_SETTINGS.contains(&name.as_str()) {
            continue;
        }
        if !known.contains(&name.as_str()) {
            return Err(vec![format!("{name} is not a setting")]);
        }
        let flag = name.trim_start_matches("HIVE_").to_lowercase().replace('_', "-");
        args.push(format!("--{flag}={value}"));
    }
    let flags: Vec<&str> = args.iter().map(String::as_str).collect();
    let password = environment.contains_key("HIVE_REDIS_PASSWORD_FILE");
    let outside = Outside {
        pod_ip: Some("10.0.0.1".to_owned()),
        host_name: Some(pod.to_owned()),
        password_file: password.then(|| Ok(SecretString::from("a password"))),
        in_container: true,
        cpus: 2,
        ..Outside::default()
    };
    let checked = config_from_flags(&outside, &flags);
    checked
        .map(|checked| checked.warnings)
        .map_err(|errors| errors.0.iter().map(ToString::to_string).collect())
}

/// The files that a sidecar's settings name, and that none of its volumes has.
fn unmounted_files(objects: &[Value]) -> Vec<String> {
    let mut absent = Vec::new();
    for workload in workloads(objects) {
        let volumes = workload["spec"]["template"]["spec"]["volumes"].as_array();
        for sidecar in containers(workload).filter(|container| container["name"] == "hive") {
            let mounts = as_slice(&sidecar["volumeMounts"]);
            let has = |path: &str| {
                let (folder, file) = path.rsplit_once('/').expect("a path");
                let mount = mounts.iter().find(|mount| mount["mountPath"] == folder)?;
                let volume = volumes?.iter().find(|volume| volume["name"] == mount["name"])?;
                // Without `items`, the volume has all keys of the Secret.
                let Some(items) = volume["secret"]["items"].as_array() else { return Some(()) };
                items.iter().any(|item| item["path"] == file).then_some(())
            };
            let named = FILE_SETTINGS
                .iter()
                .filter_map(|name| Some((name, container_env(objects, sidecar).remove(*name)?)));
            let named = named.filter(|(_, value)| value.starts_with('/'));
            absent.extend(
                named
                    .filter(|(_, path)| has(path).is_none())
                    .map(|(name, path)| format!("{}: {name}={path}", workload["metadata"]["name"])),
            );
        }
    }
    absent
}

#[test]
fn the_settings_cause_no_warning() {
    let Some(all) = kustomize::all_overlays() else { return };
    for Rendered { name, objects, .. } in all {
        assert_eq!(
            [settings_violations(objects), unmounted_files(objects)].concat(),
            [""; 0],
            "{name}"
        );
    }
}

/// A witness has other volumes than a node with a Redis, and a component may forget them.
#[test]
#[ignore = "a part of `tests/run all`"]
fn every_component_works_beside_a_witness() {
    let folder = repo_root().join("deploy/kubernetes/components");
    for component in std::fs::read_dir(folder).expect("a folder") {
        let name = component.expect("an entry").file_name().into_string().expect("a name");
        // The overlay already has these components, or they are meant for applications.
        if ["proxy", "quorum", "statefulset", "witness"].contains(&&*name) {
            continue;
        }
        let manifests = kustomize::render_with_components("overlays/two-and-witness", &[&name]);
        let Some(manifests) = manifests else { return };
        assert_eq!(
            [settings_violations(&manifests), unmounted_files(&manifests)].concat(),
            [""; 0],
            "{name}"
        );
    }
}

#[test]
fn a_wrong_setting_is_detected() {
    let Some(base) = kustomize::overlay("base") else { return };
    for (name, value, expected) in [
        ("HIVE_QUORUMS", "2", "not a setting"),
        ("HIVE_QUORUM", "two", "--quorum"),
        ("HIVE_PEER_TIMEOUT", "100ms", "--peer-timeout"),
    ] {
        let mut objects = base.objects.clone();
        let workload = objects.iter_mut().find(|object| object["kind"] == "Deployment");
        let variable =
            workload.expect("a Deployment").pointer_mut("/spec/template/spec/containers/0/env");
        variable
            .and_then(Value::as_array_mut)
            .expect("a list")
            .push(json!({"name": name, "value": value}));
        let found = settings_violations(&objects);
        assert!(
            found.iter().any(|violation| violation.contains(expected)),
            "{name}={value}: {found:?}"
        );
    }
}

/// A pod that `HIVE_MEMBERS` lacks causes a warning, and a name without a pod changes the count.
#[test]
fn the_members_are_the_pods() {
    let Some(applied) = kustomize::applied_overlays() else { return };
    let mut checked_count = 0;
    for Rendered { name, objects, .. } in applied {
        let settings = config_map(objects, "redis-hive-settings");
        let Some(members) = settings["HIVE_MEMBERS"].as_str() else {
            assert!(settings["HIVE_QUORUM"].is_null(), "{name} has a quorum and no members");
            continue;
        };
        checked_count += 1;
        assert_eq!(settings_violations(objects), [""; 0], "{name}");
        let pods: usize = workloads(objects).map(|workload| pod_names(workload).len()).sum();
        let sites = if name.contains("multi-site") { 3 } else { 1 };
        assert_eq!(members.split(',').count(), pods * sites, "{name}");
    }
    assert_eq!(checked_count, 7, "strict, durable, persistent, two-and-witness and three sites");
}

/// The quorum must be a majority even while a rollout runs an extra pod.
#[test]
fn the_quorum_stays_a_majority_during_a_rollout() {
    let Some(all) = kustomize::all_overlays() else { return };
    for Rendered { name, objects, .. } in all {
        let quorum = config_map(objects, "redis-hive-settings")["HIVE_QUORUM"].as_str();
        let Some(quorum) = quorum.map(|text| text.parse::<u64>().expect("a number")) else {
            continue;
        };
        let sites = u64::from(name.contains("multi-site")) * 2;
        let max_nodes: u64 = workloads(objects)
            .map(|workload| {
                let surge = &workload["spec"]["strategy"]["rollingUpdate"]["maxSurge"];
                workload["spec"]["replicas"].as_u64().expect("a number")
                    + surge.as_u64().unwrap_or(0)
            })
            .sum();
        assert!(2 * quorum > max_nodes + sites, "{name}: {quorum} of {}", max_nodes + sites);
    }
}
