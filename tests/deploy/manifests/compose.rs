//! The files for Compose and Swarm: containers are hardened like pods, and nodes find each other.

use std::collections::BTreeMap;

use serde_json::Value;

use super::settings::env_violations;
use crate::checkout::read_file;
use crate::objects::{as_slice, parse_yaml};

pub fn read_compose_file(name: &str) -> Option<Value> {
    parse_yaml(&read_file(&format!("deploy/compose/{name}")))?.into_iter().next()
}

pub fn services(file: &Value) -> impl Iterator<Item = (&str, &Value)> {
    file["services"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, service)| (name.as_str(), service))
}

/// The containers that have more rights than they need, or a secret in a variable.
fn hardening_violations(file: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (name, service) in services(file) {
        let user = service["user"].as_str().unwrap_or_default();
        let checks = [
            (service["read_only"] == true, "the root file system is writable"),
            (as_slice(&service["cap_drop"]) == ["ALL"], "capabilities are not dropped"),
            (!user.is_empty() && !user.starts_with('0') && user != "root", "the user is root"),
            (service["privileged"].is_null() && service["cap_add"].is_null(), "rights are added"),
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

/// Checks how the three containers of each node in `compose.yaml` fit together.
fn node_violations(file: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for node in 1..=3 {
        let service = |part: &str| &file["services"][format!("{part}-{node}")];
        let [pod, redis, sidecar] = ["pod", "redis", "hive"].map(service);
        let shared = format!("service:pod-{node}");
        let redis_name = format!("redis-{node}");
        let peers = service_env(sidecar).get("HIVE_SERVICE").cloned().unwrap_or_default();
        let checks = [
            (
                redis["network_mode"] == *shared && sidecar["network_mode"] == *shared,
                "no common network",
            ),
            (
                as_slice(&pod["networks"]["hive"]["aliases"]).iter().any(|name| *name == peers),
                "HIVE_SERVICE does not lead to the node",
            ),
            (
                as_slice(&sidecar["depends_on"]).iter().any(|name| *name == redis_name),
                "Redis may stop first",
            ),
            (sidecar["stop_grace_period"] == "600s", "the last copy may be killed in a sync"),
            (
                as_slice(&pod["ports"]).iter().all(is_loopback_port),
                "a port is published beyond loopback",
            ),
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
fn three_nodes_are_hardened_and_find_each_other() {
    let Some(file) = read_compose_file("compose.yaml") else { return };
    assert_eq!(services(&file).count(), 9);
    assert_eq!(hardening_violations(&file), [""; 0]);
    assert_eq!(node_violations(&file), [""; 0]);
}

#[test]
fn violations_are_detected() {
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
    assert_eq!(hardening_violations(&file), [""; 0]);
    let node = &file["services"]["redis-hive"];
    assert_eq!(service_env(node)["HIVE_SERVICE"], "tasks.redis-hive");
    assert_eq!(node["deploy"]["endpoint_mode"], "dnsrr");
    assert_eq!(node["deploy"]["update_config"]["parallelism"], 1);
    assert_eq!(node["stop_grace_period"], "600s");
    // The routing mesh would give the service one address, which hides those of its tasks.
    assert!(
        as_slice(&node["ports"]).iter().all(|port| port["mode"] == "host"),
        "{}",
        node["ports"]
    );
    // Swarm's DNS lists only healthy tasks, and a node is not healthy before it has found the
    // others.
    assert!(node["healthcheck"].is_null());
}

#[test]
fn with_volumes_each_sidecar_shares_the_user_and_the_volume_of_its_redis() {
    let (Some(base), Some(file)) =
        (read_compose_file("compose.yaml"), read_compose_file("volumes.yaml"))
    else {
        return;
    };
    for node in 1..=3 {
        let [redis, sidecar] = ["redis", "hive"].map(|part| format!("{part}-{node}"));
        for service in [&redis, &sidecar].map(|name| &file["services"][name]) {
            assert_eq!(service["volumes"][0], format!("data-{node}:/data"));
            assert_eq!(service["environment"]["HIVE_PERSISTENCE"], "aof");
        }
        assert_eq!(file["services"][&redis]["volumes"][1], base["services"][&redis]["volumes"][1]);
        assert_eq!(file["services"][&sidecar]["user"], base["services"][&redis]["user"]);
        let mut settings = service_env(&base["services"][&sidecar]);
        settings.extend(service_env(&file["services"][&sidecar]));
        settings.insert("HIVE_SYNC_REPLICAS".into(), "1".into());
        assert_eq!(settings["HIVE_MEMBER_NAME"], format!("node-{node}"));
        assert_eq!(env_violations(&settings), [""; 0]);
    }
}

#[test]
fn the_settings_cause_no_warning() {
    for (name, sidecar_count) in [("compose.yaml", 3), ("stack.yaml", 1)] {
        let Some(file) = read_compose_file(name) else { return };
        let mut checked_count = 0;
        for (service, part) in services(&file) {
            let mut settings = service_env(part);
            settings.retain(|name, _| name.starts_with("HIVE_"));
            if settings.contains_key("HIVE_SERVICE") {
                checked_count += 1;
                assert_eq!(env_violations(&settings), [""; 0], "{name}: {service}");
            }
        }
        assert_eq!(checked_count, sidecar_count, "{name}");
    }
}

#[test]
fn the_start_script_knows_the_memory_limit() {
    let Some(file) = read_compose_file("compose.yaml") else { return };
    for node in 1..=3 {
        let redis = &file["services"][format!("redis-{node}")];
        assert_eq!(redis["mem_limit"], "1g");
        assert_eq!(redis["environment"]["HIVE_REDIS_MEMORY_LIMIT"], "1GiB");
    }
}
