//! Services, NetworkPolicy and PodDisruptionBudget.

use serde_json::Value;

use super::Expectation::{Absent, Equals, Satisfies};
use super::Rule;
use super::RuleScope::{Kind, Named};

const PEERS_SERVICE: super::RuleScope = Named("Service", "-peers");
const DISRUPTION_BUDGET: super::RuleScope = Kind("PodDisruptionBudget");
const NETWORK_POLICY: super::RuleScope = Kind("NetworkPolicy");

#[rustfmt::skip]
pub const SERVICE_RULES: &[Rule] = &[
    Rule { scope: PEERS_SERVICE, pointer: "/spec/clusterIP", expect: Equals("\"None\""), bad_value: "null", reason: "every hive is listed by its own address" },
    Rule { scope: PEERS_SERVICE, pointer: "/spec/publishNotReadyAddresses", expect: Equals("true"), bad_value: "null", reason: "hives find each other before they are ready" },
    Rule { scope: Named("Service", "-write"), pointer: "/spec/ports/0/targetPort", expect: Equals("\"tcp-write\""), bad_value: "\"tcp-redis\"", reason: "writes go through the hive" },
    Rule { scope: Named("Service", "-write"), pointer: "/spec/publishNotReadyAddresses", expect: Absent, bad_value: "true", reason: "clients go to pods that are ready" },
    Rule { scope: Named("Service", "-read"), pointer: "/spec/ports/0/targetPort", expect: Satisfies(is_read_port), bad_value: "\"tcp-write\"", reason: "reads go to copies" },
    Rule { scope: Named("Service", "-read"), pointer: "/spec/publishNotReadyAddresses", expect: Absent, bad_value: "true", reason: "clients go to pods that are ready" },
    Rule { scope: Named("Service", "-sentinel"), pointer: "/spec/publishNotReadyAddresses", expect: Absent, bad_value: "true", reason: "clients go to pods that are ready" },
    Rule { scope: Named("Service", "-sentinel"), pointer: "/spec/ports/0/targetPort", expect: Equals("\"tcp-sentinel\""), bad_value: "\"tcp-redis\"", reason: "a Redis is no Sentinel" },
    Rule { scope: Kind("Service"), pointer: "/spec/type", expect: Equals("\"ClusterIP\""), bad_value: "\"NodePort\"", reason: "nothing is open to the outside" },
    Rule { scope: Kind("Service"), pointer: "/spec/ports", expect: Satisfies(service_ports_are_named), bad_value: r#"[{"name": "redis", "port": 6379}]"#, reason: "meshes go by tcp-" },
    Rule { scope: Kind("Service"), pointer: "/metadata/annotations/config.linkerd.io~1opaque-ports", expect: Satisfies(Value::is_string), bad_value: "null", reason: "Linkerd waits for bytes of a client otherwise" },
    Rule { scope: DISRUPTION_BUDGET, pointer: "/spec/maxUnavailable", expect: Equals("1"), bad_value: "2", reason: "a drain takes one hive at a time" },
    Rule { scope: DISRUPTION_BUDGET, pointer: "/spec", expect: Satisfies(protects_unready_pods), bad_value: r#"{"unhealthyPodEvictionPolicy": "AlwaysAllow"}"#, reason: "pods that are not ready may hold the last copies" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/policyTypes", expect: Equals(r#"["Ingress", "Egress"]"#), bad_value: r#"["Ingress"]"#, reason: "what is not named is closed, both ways" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(lists_sources), bad_value: r#"[{"ports": [{"port": 6379}]}]"#, reason: "who may come in is named" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(lists_port_numbers), bad_value: r#"[{"from": [{"podSelector": {}}]}]"#, reason: "where somebody may come in is named" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(peer_port_is_restricted), bad_value: r#"[{"from": [{"podSelector": {}}], "ports": [{"port": 6390}]}]"#, reason: "only hives speak the peer protocol" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/ingress", expect: Satisfies(http_port_is_restricted), bad_value: r#"[{"from": [{"podSelector": {}}], "ports": [{"port": 6391}]}]"#, reason: "what a hive tells of itself is for those who watch it" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/egress", expect: Satisfies(allows_dns), bad_value: r#"[{"ports": [{"protocol": "UDP", "port": 53}]}]"#, reason: "names are asked for at 53 or 5353, by UDP and TCP, anywhere" },
    Rule { scope: NETWORK_POLICY, pointer: "/spec/egress", expect: Satisfies(lists_port_numbers), bad_value: "[{}]", reason: "nothing else goes out" },
];

fn as_slice(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn is_read_port(port: &Value) -> bool {
    *port == 6379 || *port == "tcp-read"
}

fn service_ports_are_named(ports: &Value) -> bool {
    as_slice(ports).iter().all(|port| port["name"].as_str().unwrap_or_default().starts_with("tcp-"))
}

/// The other policy is the default.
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

/// A node of another site.
fn is_single_address(source: &Value) -> bool {
    let range = source["ipBlock"]["cidr"].as_str().unwrap_or_default();
    range.ends_with("/32") || range.ends_with("/128")
}

/// The peer protocol's port is open to pods of this hive and to single addresses of other sites.
fn peer_port_is_restricted(rules: &Value) -> bool {
    let hive_or_site = |source: &Value| {
        let labels = &source["podSelector"]["matchLabels"];
        labels["app.kubernetes.io/instance"].is_string() && source["namespaceSelector"].is_null()
            || is_single_address(source)
    };
    let peer = |rule: &&Value| as_slice(&rule["ports"]).iter().any(|port| port["port"] == 6390);
    as_slice(rules).iter().filter(peer).all(|rule| as_slice(&rule["from"]).iter().all(hive_or_site))
}

/// The HTTP port is open to pods and namespaces that are named and to nodes of other sites.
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
