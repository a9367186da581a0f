//! Rules about how several objects fit together: selectors, ports and sizes.

use hive_config::parse_size;
use serde_json::{Value, json};

use super::CrossObjectRule;
use crate::objects::{as_slice, containers, of_kind, workloads};

/// A kind of object that selects pods, and the JSON pointer to its selector.
type SelectorLocation = (&'static str, &'static str);

const BUDGET_SELECTOR: SelectorLocation = ("PodDisruptionBudget", "/spec/selector/matchLabels");
const POLICY_SELECTOR: SelectorLocation = ("NetworkPolicy", "/spec/podSelector/matchLabels");
const MONITOR_SELECTOR: SelectorLocation = ("PodMonitor", "/spec/selector/matchLabels");

pub const CROSS_OBJECT_RULES: &[CrossObjectRule] = &[
    CrossObjectRule {
        reason: "every Service leads to pods, and to a port they have",
        violations: dangling_services,
        inject_violation: |objects| {
            set_in_first(objects, "Service", "/spec/selector", json!({"app": "other"}))
        },
    },
    CrossObjectRule {
        reason: "before Kubernetes 1.32 no port of an init container is found by its name",
        violations: dangling_services,
        inject_violation: |objects| {
            let native = workloads(objects)
                .any(|workload| workload.pointer("/spec/template/spec/initContainers").is_some());
            native
                && set_in_first(objects, "Service", "/spec/ports/0/targetPort", json!("tcp-redis"))
        },
    },
    CrossObjectRule {
        reason: "a mesh with strict mTLS reaches a pod only on the ports of the headless Service",
        violations: undeclared_ports,
        inject_violation: |objects| {
            let peers = objects.iter_mut().find(|object| object["spec"]["clusterIP"] == "None");
            peers.and_then(|it| it["spec"]["ports"].as_array_mut()?.pop()).is_some()
        },
    },
    CrossObjectRule {
        reason: "the budget counts every pod",
        violations: |objects| unselected_workloads(objects, BUDGET_SELECTOR),
        inject_violation: |objects| select_other_pods(objects, BUDGET_SELECTOR),
    },
    CrossObjectRule {
        reason: "the policy covers every pod",
        violations: |objects| unselected_workloads(objects, POLICY_SELECTOR),
        inject_violation: |objects| select_other_pods(objects, POLICY_SELECTOR),
    },
    CrossObjectRule {
        reason: "the policy opens exactly the ports of the pods",
        violations: policy_port_mismatches,
        inject_violation: |objects| {
            set_in_first(objects, "NetworkPolicy", "/spec/ingress/1/ports/1/port", json!(6399))
        },
    },
    CrossObjectRule {
        reason: "nodes reach each other on every port that they use",
        violations: blocked_node_ports,
        inject_violation: |objects| {
            set_in_first(objects, "NetworkPolicy", "/spec/egress/0/ports/2/port", json!(6399))
        },
    },
    CrossObjectRule {
        reason: "a pod has twice the memory and the disk that its data take",
        violations: insufficient_resources,
        inject_violation: |objects| {
            let found = objects.iter_mut().find(|object| object["data"]["redis.conf"].is_string());
            found.is_some_and(|map| {
                map["data"]["redis.conf"] = json!("maxmemory 100gb\n");
                true
            })
        },
    },
    CrossObjectRule {
        reason: "a PodMonitor finds every pod, and a port it has",
        violations: monitor_violations,
        inject_violation: |objects| {
            let port = "/spec/podMetricsEndpoints/0/port";
            set_in_first(objects, "PodMonitor", port, json!("metrics"))
        },
    },
    CrossObjectRule {
        reason: "annotations for scraping name the port and the path of the metrics",
        violations: |objects| workloads(objects).filter_map(scrape_annotation_violation).collect(),
        inject_violation: |objects| {
            let pointer = "/spec/template/metadata/annotations/prometheus.io~1port";
            set_in_first(objects, "Deployment", pointer, json!("6390"))
        },
    },
    CrossObjectRule {
        reason: "a workload selects its own pods",
        violations: |objects| workloads(objects).filter_map(selector_mismatch).collect(),
        inject_violation: |objects| {
            let labels = json!({"app.kubernetes.io/name": "other"});
            set_in_first(objects, "Deployment", "/spec/selector/matchLabels", labels)
        },
    },
];

/// Sets a value in the first object of a kind. Returns `false` if there is no such value.
fn set_in_first(objects: &mut [Value], kind: &str, pointer: &str, value: Value) -> bool {
    let found = objects.iter_mut().find(|object| object["kind"] == kind);
    found.and_then(|object| object.pointer_mut(pointer)).is_some_and(|slot| {
        *slot = value;
        true
    })
}

fn object_name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn pod_labels(workload: &Value) -> &Value {
    &workload["spec"]["template"]["metadata"]["labels"]
}

fn selects(selector: &Value, labels: &Value) -> bool {
    selector.as_object().is_some_and(|pairs| pairs.iter().all(|(key, value)| labels[key] == *value))
}

/// Services that select no pod, or whose target port no selected pod has.
fn dangling_services(objects: &[Value]) -> Vec<String> {
    of_kind(objects, "Service").flat_map(|service| service_violations(objects, service)).collect()
}

fn service_violations(objects: &[Value], service: &Value) -> Vec<String> {
    let selected: Vec<&Value> = workloads(objects)
        .filter(|w| selects(&service["spec"]["selector"], pod_labels(w)))
        .collect();
    if selected.is_empty() {
        return vec![format!("Service {} selects nothing", object_name(service))];
    }
    let open = |target: &Value| {
        selected.iter().any(|workload| {
            let main = &workload["spec"]["template"]["spec"]["containers"];
            let mut named = as_slice(main).iter().flat_map(ports);
            let mut all = containers(workload).flat_map(ports);
            named.any(|port| port["name"] == *target)
                || all.any(|port| port["containerPort"] == *target)
        })
    };
    let targets = as_slice(&service["spec"]["ports"]).iter();
    targets
        .map(|port| &port["targetPort"])
        .filter(|target| !open(target))
        .map(|target| {
            format!("Service {} leads to {target}, which no pod has", object_name(service))
        })
        .collect()
}

fn ports(container: &Value) -> &[Value] {
    as_slice(&container["ports"])
}

/// Nodes, application proxies and clients of Sentinel connect to the addresses of pods.
fn undeclared_ports(objects: &[Value]) -> Vec<String> {
    let headless = of_kind(objects, "Service").filter(|it| it["spec"]["clusterIP"] == "None");
    let declared: Vec<&Value> =
        headless.flat_map(|service| ports(&service["spec"])).map(|port| &port["port"]).collect();
    let own = workloads(objects).flat_map(containers).filter(|it| it["name"] != "exporter");
    let numbers = own.flat_map(ports).map(|port| &port["containerPort"]);
    let missing = numbers.filter(|number| !declared.contains(number));
    missing.map(|number| format!("the headless Service lacks port {number}")).collect()
}

fn monitor_violations(objects: &[Value]) -> Vec<String> {
    let Some(monitor) = of_kind(objects, "PodMonitor").next() else { return Vec::new() };
    let mut found = unselected_workloads(objects, MONITOR_SELECTOR);
    let open: Vec<&Value> =
        workloads(objects).flat_map(containers).flat_map(ports).map(|port| &port["name"]).collect();
    let endpoints = as_slice(&monitor["spec"]["podMetricsEndpoints"]).iter();
    let unknown = endpoints.map(|it| &it["port"]).filter(|port| !open.contains(port));
    found.extend(unknown.map(|port| format!("the PodMonitor scrapes {port}, which no pod has")));
    found
}

fn scrape_annotation_violation(workload: &Value) -> Option<String> {
    let annotations = &workload["spec"]["template"]["metadata"]["annotations"];
    let annotation = |key: &str| annotations[format!("prometheus.io/{key}")].as_str();
    let is_correct = (annotation("port"), annotation("path")) == (Some("6391"), Some("/metrics"));
    (annotation("scrape") == Some("true") && !is_correct)
        .then(|| format!("{} is scraped elsewhere", object_name(workload)))
}

/// Changes a selector so that it matches none of the pods.
fn select_other_pods(objects: &mut [Value], (kind, pointer): SelectorLocation) -> bool {
    set_in_first(objects, kind, pointer, json!({"app.kubernetes.io/component": "other"}))
}

fn unselected_workloads(objects: &[Value], (kind, pointer): SelectorLocation) -> Vec<String> {
    let selector = of_kind(objects, kind).next().and_then(|object| object.pointer(pointer));
    let covered = |workload: &&Value| {
        selector.is_some_and(|selector| selects(selector, pod_labels(workload)))
    };
    let unselected = workloads(objects).filter(|workload| !covered(workload));
    unselected.map(|workload| format!("no {kind} covers {}", object_name(workload))).collect()
}

fn policy_port_mismatches(objects: &[Value]) -> Vec<String> {
    let rules =
        of_kind(objects, "NetworkPolicy").flat_map(|policy| policy["spec"]["ingress"].as_array());
    let open: Vec<u64> =
        rules.flatten().flat_map(ports).filter_map(|port| port["port"].as_u64()).collect();
    let listened: Vec<u64> = workloads(objects)
        .flat_map(containers)
        .flat_map(ports)
        .filter_map(|port| port["containerPort"].as_u64())
        .collect();
    let closed = listened.iter().filter(|port| !open.contains(port));
    let unknown = open.iter().filter(|port| !listened.contains(port));
    closed
        .map(|port| format!("nobody may reach port {port}"))
        .chain(unknown.map(|port| format!("port {port} is open, and nothing listens there")))
        .collect()
}

/// The ports on which nodes connect to each other: replication, the peer protocol, and HTTP for
/// backups and imports.
const NODE_PORTS: [u64; 3] = [6379, 6390, 6391];

/// A policy rule that opens the peer port is meant for nodes, so it must open all [`NODE_PORTS`].
fn blocked_node_ports(objects: &[Value]) -> Vec<String> {
    let mut found = Vec::new();
    // The policies of hooks and jobs select no node.
    let selects_nodes = |policy: &&Value| {
        let name = &policy["spec"]["podSelector"]["matchLabels"]["app.kubernetes.io/name"];
        workloads(objects)
            .any(|it| it["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"] == *name)
    };
    for policy in of_kind(objects, "NetworkPolicy").filter(selects_nodes) {
        for direction in ["ingress", "egress"] {
            let rules = as_slice(&policy["spec"][direction]).iter();
            let opens = |rule: &Value, port: u64| ports(rule).iter().any(|it| it["port"] == port);
            let nodes: Vec<&Value> = rules.filter(|rule| opens(rule, 6390)).collect();
            if nodes.is_empty() {
                found.push(format!("{} has no {direction} for nodes", object_name(policy)));
            }
            for port in NODE_PORTS {
                let closed = nodes.iter().filter(|rule| !opens(rule, port));
                found.extend(closed.map(|rule| format!("{direction}: no port {port} in {rule}")));
            }
        }
    }
    found
}

/// A full sync can double the master's memory, and writes the data to the replica's disk.
fn insufficient_resources(objects: &[Value]) -> Vec<String> {
    let mut maps = of_kind(objects, "ConfigMap");
    let Some(conf) = maps.find_map(|map| map["data"]["redis.conf"].as_str()) else {
        return vec!["there is no redis.conf".to_owned()];
    };
    let maxmemory = conf.lines().find_map(|line| line.strip_prefix("maxmemory "));
    // In Redis, `mb` and `gb` are powers of 1024.
    let as_redis = |text: &str| parse_size(&text.trim().replace("mb", "MiB").replace("gb", "GiB"));
    let Some(data_bytes) = maxmemory.and_then(as_redis) else {
        return vec!["redis.conf has no maxmemory".to_owned()];
    };
    let mut found = Vec::new();
    for redis in workloads(objects).flat_map(containers).filter(|c| c["name"] == "redis") {
        for pointer in [
            "/resources/limits/memory",
            "/resources/requests/ephemeral-storage",
            "/resources/limits/ephemeral-storage",
        ] {
            // `parse_size` wants `2GB` where Kubernetes writes `2G`.
            let bytes = |text: &str| parse_size(text).or_else(|| parse_size(&format!("{text}B")));
            let limit = redis.pointer(pointer).and_then(Value::as_str).and_then(bytes);
            if limit.is_none_or(|bytes| bytes < 2 * data_bytes) {
                found.push(format!("{pointer} is {limit:?} for {data_bytes} bytes of data"));
            }
        }
    }
    found
}

fn selector_mismatch(workload: &Value) -> Option<String> {
    let selector = &workload["spec"]["selector"]["matchLabels"];
    (!selects(selector, pod_labels(workload)))
        .then(|| format!("{} does not select its pods", object_name(workload)))
}
