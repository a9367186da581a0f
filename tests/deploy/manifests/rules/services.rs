//! Rules for the Services, the NetworkPolicy and the PodDisruptionBudget.

use serde_json::Value;

use super::Expectation::{Absent, Equals, Satisfies};
use super::Rule;
use super::RuleScope::{Kind, Named};
use crate::objects::as_slice;

const PEERS_SERVICE: super::RuleScope = Named("Service", "-peers");
const DISRUPTION_BUDGET: super::RuleScope = Kind("PodDisruptionBudget");
const NETWORK_POLICY: super::RuleScope = Kind("NetworkPolicy");

#[rustfmt::skip]
pub const SERVICE_RULES: &[Rule] = &[
    Rule { scope: PEERS_SERVICE, pointer: "/spec/clusterIP", expect: Equals("\"None\""), bad_value: "null", reason: "DNS must list the address of every node" },
    Rule { scope: PEERS_SERVICE, pointer: "/spec/publishNotReadyAddresses", expect: Equals("true"), bad_value: "null", reason: "nodes must find each other to become ready" },
    Rule { scope: Named("Service", "-write"), pointer: "/spec/ports/0/targetPort", expect: Equals("\"tcp-write\""), bad_value: "\"tcp-redis\"", reason: "writes go through the proxy" },
    Rule { scope: Named("Service", "-write"), pointer: "/spec/publishNotReadyAddresses", expect: Absent, bad_value: "true", reason: "clients go to pods that are ready" },
    Rule { scope: Named("Service", "-read"), pointer: "/spec/ports/0/targetPort", expect: Satisfies(is_read_port), bad_value: "\"tcp-write\"", reason: "reads go to a replica" },
    Rule { scope: Named("Service", "-read"), pointer: "/spec/publishNotReadyAddresses", expect: Absent, bad_value: "true", reason: "clients go to pods that are ready" },
    Rule { scope: Named("Service", "-sentinel"), pointer: "/spec/publishNotReadyAddresses", expect: Absent, bad_value: "true", reason: "clients go to pods that are ready" },
    Rule { scope: Named("Service", "-sentinel"), pointer: "/spec/ports/0/targetPort", expect: Equals("\"tcp-sentinel\""), bad_value: "\"tcp-redis\"", reason: "the sidecar answers Sentinel commands" },
    Rule { scope: Kind("Service"), pointer: "/spec/type", expect: Equals("\"ClusterIP\""), bad_value: "\"NodePort\"", reason: "nothing is open to the outside" },
    Rule { scope: Kind("Service"), pointer: "/spec/ports", expect: Satisfies(service_ports_are_named), bad_value: r#"[{"name": "redis", "port": 6379}]"#, reason: "service meshes choose the protocol by the prefix tcp-" },
    Rule { scope: Kind("Service"), pointer: "/metadata/annotations/config.linkerd.io~1opaque-ports", expect: Satisfies(Value::is_string), bad_value: "null", reason: "otherwise Linkerd waits for the client to send first" },
    Rule { scope: DISRUPTION_BUDGET, pointer: "/spec/maxUnavailable", expect: Equals("1"), bad_value: "2", reason: "a drain evicts one pod at a time" },
    Rule { scope: DISRUPTION_BUDGET, pointer: "/spec", expect: Satisfies(protects_unready_pods), bad_value: r#"{"unhealthyPodEvictionPolicy": "AlwaysAllow"}"#, reason: "pods that are not ready may hold the last copies" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/policyTypes", expect: Equals(r#"["Ingress", "Egress"]"#), bad_value: r#"["Ingress"]"#, reason: "unlisted traffic is blocked in both directions" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(lists_sources), bad_value: r#"[{"ports": [{"port": 6379}]}]"#, reason: "a rule without sources admits everybody" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(lists_port_numbers), bad_value: r#"[{"from": [{"podSelector": {}}]}]"#, reason: "a rule without ports opens all ports" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(peer_port_is_restricted), bad_value: r#"[{"from": [{"podSelector": {}}], "ports": [{"port": 6390}]}]"#, reason: "only nodes may use the peer protocol" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(http_port_is_restricted), bad_value: r#"[{"from": [{"podSelector": {}}], "ports": [{"port": 6391}]}]"#, reason: "only monitoring and nodes may read the status" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/egress", expect: Satisfies(allows_dns), bad_value: r#"[{"ports": [{"protocol": "UDP", "port": 53}]}]"#, reason: "the DNS server can be anywhere, on port 53 or 5353, with UDP and TCP" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/egress", expect: Satisfies(lists_port_numbers), bad_value: "[{}]", reason: "a rule without ports opens all ports" },
];

fn is_read_port(port: &Value) -> bool {
    *port == 6379 || *port == "tcp-read"
}

fn service_ports_are_named(ports: &Value) -> bool {
    as_slice(ports).iter().all(|port| port["name"].as_str().unwrap_or_default().starts_with("tcp-"))
}

/// Without the field, Kubernetes protects unready pods.
fn protects_unready_pods(budget: &Value) -> bool {
    budget["unhealthyPodEvictionPolicy"] != "AlwaysAllow"
}

fn lists_sources(rules: &Value) -> bool {
    as_slice(rules).iter().all(|rule| !as_slice(&rule["from"]).is_empty())
}

fn lists_port_numbers(rules: &Value) -> bool {
    as_slice(rules).iter().all(|rule| {
        let ports = as_slice(&rule["ports"]);
        !ports.is_empty() && ports.iter().all(|port| port["port"].is_u64())
    })
}

/// Nodes of other sites are listed as single addresses.
fn is_single_address(source: &Value) -> bool {
    let range = source["ipBlock"]["cidr"].as_str().unwrap_or_default();
    range.ends_with("/32") || range.ends_with("/128")
}

/// Whether only this hive's pods and the nodes of other sites may reach the peer port.
fn peer_port_is_restricted(rules: &Value) -> bool {
    let hive_or_site = |source: &Value| {
        let labels = &source["podSelector"]["matchLabels"];
        labels["app.kubernetes.io/instance"].is_string() && source["namespaceSelector"].is_null()
            || is_single_address(source)
    };
    let peer = |rule: &&Value| as_slice(&rule["ports"]).iter().any(|port| port["port"] == 6390);
    as_slice(rules).iter().filter(peer).all(|rule| as_slice(&rule["from"]).iter().all(hive_or_site))
}

/// Whether only labelled pods or namespaces and the nodes of other sites may reach the HTTP port.
fn http_port_is_restricted(rules: &Value) -> bool {
    let http = |rule: &&Value| as_slice(&rule["ports"]).iter().any(|port| port["port"] == 6391);
    let labels = |source: &Value, selector: &str| source[selector]["matchLabels"].is_object();
    let named = |source: &Value| {
        labels(source, "namespaceSelector")
            || labels(source, "podSelector")
            || is_single_address(source)
    };
    as_slice(rules).iter().filter(http).all(|rule| as_slice(&rule["from"]).iter().all(named))
}

fn allows_dns(rules: &Value) -> bool {
    let expected = [("UDP", 53), ("TCP", 53), ("UDP", 5353), ("TCP", 5353)];
    let anywhere = |rule: &&Value| rule["to"].is_null();
    let open = |(protocol, number)| {
        as_slice(rules)
            .iter()
            .filter(anywhere)
            .flat_map(|rule| as_slice(&rule["ports"]))
            .any(|port| port["protocol"] == protocol && port["port"] == number)
    };
    expected.into_iter().all(open)
}
