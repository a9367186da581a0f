//! Compose and Swarm: nodes that are locked like pods, and find each other by one name.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};

use hive_test_support::files::{TempDir, repo_root, temp_dir, write_script};
use hive_test_support::process::{run_command, run_for_stdout};
use serde_json::Value;

use super::settings::env_violations;
use crate::kustomize::parse_yaml;

fn read_compose_file(name: &str) -> Option<Value> {
    let text =
        std::fs::read_to_string(repo_root().join("deploy/compose").join(name)).expect("the file");
    parse_yaml(&text)?.into_iter().next()
}

fn as_slice(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn services(file: &Value) -> impl Iterator<Item = (&str, &Value)> {
    file["services"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, service)| (name.as_str(), service))
}

/// What must hold of every container.
fn hardening_violations(file: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (name, service) in services(file) {
        let user = service["user"].as_str().unwrap_or_default();
        let checks = [
            (service["read_only"] == true, "its root can be written"),
            (as_slice(&service["cap_drop"]) == ["ALL"], "it keeps capabilities"),
            (!user.is_empty() && !user.starts_with('0') && user != "root", "it runs as root"),
            (service["privileged"].is_null() && service["cap_add"].is_null(), "it has more rights"),
        ];
        let failed = checks.into_iter().filter(|(is_ok, _)| !is_ok);
        found.extend(failed.map(|(_, description)| format!("{name}: {description}")));
        found.extend(
            service_env(service)
                .keys()
                .filter(|key| is_secret(key))
                .map(|key| format!("{name}: {key}")),
        );
    }
    found
}

fn is_secret(variable: &str) -> bool {
    let named = ["PASSWORD", "SECRET"].iter().any(|needle| variable.contains(needle));
    named && !variable.ends_with("_FILE")
}

fn service_env(service: &Value) -> BTreeMap<String, String> {
    let pairs = service["environment"].as_object().into_iter().flatten();
    pairs.map(|(name, value)| (name.clone(), value.as_str().expect("text").to_owned())).collect()
}

/// What must hold of the nodes of `compose.yaml`.
fn node_violations(file: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for node in 1..=3 {
        let service = |part: &str| &file["services"][format!("{part}-{node}")];
        let [pod, redis, hive] = ["pod", "redis", "hive"].map(service);
        let shared = format!("service:pod-{node}");
        let redis_name = format!("redis-{node}");
        let peers = service_env(hive).get("HIVE_SERVICE").cloned().unwrap_or_default();
        let checks = [
            (
                redis["network_mode"] == *shared && hive["network_mode"] == *shared,
                "no common network",
            ),
            (
                as_slice(&pod["networks"]["hive"]["aliases"]).iter().any(|name| *name == peers),
                "not found",
            ),
            (
                as_slice(&hive["depends_on"]).iter().any(|name| *name == redis_name),
                "Redis may stop first",
            ),
            (hive["stop_grace_period"] == "600s", "killed while the last copy is copied"),
            (as_slice(&pod["ports"]).iter().all(is_loopback_port), "open to the outside"),
        ];
        let failed = checks.into_iter().filter(|(is_ok, _)| !is_ok);
        found.extend(failed.map(|(_, description)| format!("node {node}: {description}")));
    }
    found
}

fn is_loopback_port(port: &Value) -> bool {
    port.as_str().is_some_and(|port| port.starts_with("127.0.0.1:"))
}

#[test]
fn three_nodes_are_locked_and_find_each_other() {
    let Some(file) = read_compose_file("compose.yaml") else { return };
    assert_eq!(services(&file).count(), 9);
    assert_eq!(hardening_violations(&file), Vec::<String>::new());
    assert_eq!(node_violations(&file), Vec::<String>::new());
}

#[test]
fn a_node_that_is_changed_is_found() {
    let Some(file) = read_compose_file("compose.yaml") else { return };
    for (service, key, value) in [
        ("hive-2", "read_only", Value::Bool(false)),
        ("redis-1", "cap_drop", Value::Null),
        ("redis-3", "user", "0:0".into()),
        ("pod-1", "cap_add", serde_json::json!(["NET_ADMIN"])),
        ("hive-1", "environment", serde_json::json!({"HIVE_SECRET": "x"})),
    ] {
        let mut broken = file.clone();
        broken["services"][service][key] = value;
        assert!(!hardening_violations(&broken).is_empty(), "{service}: {key}");
    }
    for (service, key, value) in [
        ("redis-2", "network_mode", Value::Null),
        ("pod-3", "networks", serde_json::json!({"hive": {"aliases": ["other"]}})),
        ("hive-1", "depends_on", serde_json::json!(["pod-1"])),
        ("hive-2", "stop_grace_period", "10s".into()),
        ("pod-2", "ports", serde_json::json!(["7002:6380"])),
    ] {
        let mut broken = file.clone();
        broken["services"][service][key] = value;
        assert!(!node_violations(&broken).is_empty(), "{service}: {key}");
    }
}

#[test]
fn a_stack_lists_the_addresses_of_its_tasks() {
    let Some(file) = read_compose_file("stack.yaml") else { return };
    assert_eq!(hardening_violations(&file), Vec::<String>::new());
    let node = &file["services"]["redis-hive"];
    assert_eq!(service_env(node)["HIVE_SERVICE"], "tasks.redis-hive");
    assert_eq!(node["deploy"]["endpoint_mode"], "dnsrr");
    assert_eq!(node["deploy"]["update_config"]["parallelism"], 1);
    assert_eq!(node["stop_grace_period"], "600s");
    // An address of the whole service would hide its tasks.
    assert!(
        as_slice(&node["ports"]).iter().all(|port| port["mode"] == "host"),
        "{}",
        node["ports"]
    );
    // DNS lists healthy tasks only, and nobody is healthy before he found the others.
    assert!(node["healthcheck"].is_null());
}

#[test]
fn their_settings_are_taken_without_a_warning() {
    for (name, hives) in [("compose.yaml", 3), ("stack.yaml", 1)] {
        let Some(file) = read_compose_file(name) else { return };
        let mut checked_count = 0;
        for (service, part) in services(&file) {
            let mut settings = service_env(part);
            settings.retain(|name, _| name.starts_with("HIVE_"));
            if !settings.is_empty() {
                checked_count += 1;
                assert_eq!(env_violations(&settings), Vec::<String>::new(), "{name}: {service}");
            }
        }
        assert_eq!(checked_count, hives, "{name}");
    }
}

/// Runs a copy of `secrets` in a folder of its own, with a `docker` that lists this container.
struct SecretsScript(TempDir);

impl SecretsScript {
    fn new(container: &str) -> SecretsScript {
        let dir = temp_dir();
        std::fs::copy(repo_root().join("deploy/compose/secrets"), dir.join("secrets"))
            .expect("a copy");
        // Those of this machine may know a real hive.
        for program in ["docker", "podman-compose"].map(|name| dir.join(name)) {
            let script = format!("#!/bin/sh\nprintf '{container}'\n");
            write_script(&program, &script);
        }
        SecretsScript(dir)
    }

    fn run(&self) -> Output {
        let path = format!("{}:{}", self.0.display(), std::env::var("PATH").unwrap_or_default());
        run_command(Command::new("sh").arg(self.0.join("secrets")).env("PATH", path), b"")
    }

    fn read_compose_file(&self) -> [String; 2] {
        ["redis-password", "hive-secret"].map(|name| {
            std::fs::read_to_string(self.0.join("secret").join(name)).expect("a secret")
        })
    }
}

#[test]
fn secrets_are_made_once_and_closed() {
    let secrets = SecretsScript::new("");
    assert!(secrets.run().status.success());
    let [password, secret] = secrets.read_compose_file();
    assert!(password.len() == 64 && secret.len() == 64 && password != secret);
    assert!(password.bytes().all(|byte| byte.is_ascii_hexdigit()));
    assert!(secrets.run().status.success());
    assert_eq!(secrets.read_compose_file(), [password, secret], "kept");
    let mode = std::fs::metadata(secrets.0.join("secret")).expect("a folder").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

/// Compose takes the containers of another folder for its own, and replaces all of them at once.
#[test]
fn a_second_folder_gets_no_secrets_while_the_hive_runs() {
    let secrets = SecretsScript::new("0123456789ab\\n");
    let refused = secrets.run();
    assert!(!refused.status.success() && !secrets.0.join("secret").exists());
    let reason = String::from_utf8_lossy(&refused.stderr).into_owned();
    let advice = reason.lines().find(|line| line.contains(">>.env")).expect("a command");
    let file = read_compose_file("compose.yaml");
    let settings =
        run_for_stdout(Command::new("sh").args(["-c", &advice.replace(">>.env", "")]), b"");
    assert!(settings.contains("COMPOSE_PROJECT_NAME="), "{settings}");
    let ports = file.iter().flat_map(services).flat_map(|(_, service)| as_slice(&service["ports"]));
    for port in ports.filter_map(Value::as_str) {
        assert!(port.starts_with("127.0.0.1:${HIVE_PORTS:-7}"), "{port}");
        assert!(settings.contains("HIVE_PORTS="), "{settings}");
    }
}
