//! What the HTTP port shows to everybody: `/status`, the probes, and `/metrics`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hive_status::metrics::{MetricFamily, MetricsPage, MetricsSource, unlabelled};
use hive_status::problem::{Code, Problem};
use hive_status::{PeerStatus, ReportedRole, Status};
use hive_test_support::clock::with_stopped_clock;
use hive_test_support::settings::follower_status;
use hive_test_support::snapshots::Texts;
use tokio::time::advance;

use super::page::diagnoses;
use super::{Response, get, request};
use crate::fake_node::{FakeNode, FakeNodeOptions, LOCALHOST};

#[tokio::test]
async fn the_status_has_its_released_fields() {
    let node = FakeNode::start();
    let Response { code, body, .. } = get(node.addr, "/status").await;
    assert_eq!(code, 200);
    let json: serde_json::Value = serde_json::from_str(&body).expect("valid JSON");
    for field in [
        "/node",
        "/name",
        "/role",
        "/epoch",
        "/leader",
        "/master",
        "/paused",
        "/redis/up",
        "/redis/role",
        "/redis/state",
        "/redis/run_id",
        "/redis/replid",
        "/redis/offset",
        "/redis/link_up",
        "/redis/lag_bytes",
        "/redis/complete",
        "/redis/current",
        "/peers/0/addr",
        "/peers/0/role",
        "/peers/0/epoch",
        "/peers/0/last_heard_ms",
        "/peers/0/offset",
        "/proxy/clients",
        "/proxy/held",
        "/proxy/migrated",
        "/transitions/0/at",
        "/transitions/0/epoch",
        "/transitions/0/from",
        "/transitions/0/to",
        "/transitions/0/kind",
        "/transitions/0/reason",
        "/transitions/0/took_ms",
        "/version",
        "/incarnation",
        "/dns/outcome",
        "/dns/age_ms",
        "/dns/addresses",
        "/problems",
        "/route",
        "/change",
        "/quorum",
        "/lease_ms",
        "/at",
        "/priority",
        "/redis/addr",
        "/peers/0/reachable",
        "/peers/0/priority",
        "/proxy/bytes_up",
        "/proxy/bytes_down",
    ] {
        assert!(json.pointer(field).is_some(), "{field} is missing in {body}");
    }
    assert_eq!(json["node"], "10.0.0.2");
    assert_eq!(json["role"], "follower");
    assert_eq!(json["leader"], "10.0.0.1");
    assert_eq!(json["master"], "10.0.0.1:6379");
    assert_eq!(json["route"], "forward");
    assert_eq!(json["peers"][0]["addr"], "10.0.0.1:6390");
    let parsed: Status = serde_json::from_str(&body).expect("the body is a status");
    assert_eq!(parsed, follower_status());
}

#[test]
fn every_role_has_its_name() {
    let names = ["starting", "follower", "candidate", "leader", "draining", "witness"];
    use ReportedRole::*;
    for (role, name) in [Starting, Follower, Candidate, Leader, Draining, Witness].iter().zip(names)
    {
        assert_eq!(role.as_str(), name);
        assert_eq!(serde_json::to_value(role).expect("valid JSON"), name);
    }
}

#[tokio::test]
async fn a_failing_probe_gives_its_reason() {
    let node = FakeNode::start();
    let mut texts = Texts::new("readiness");
    let mut assert_readyz = async |code| {
        let response = get(node.addr, "/readyz").await;
        assert_eq!(response.code, code, "{response:?}");
        texts.add(code, &response.body);
        response.body
    };
    assert_readyz(200).await;
    node.set_status(|status| status.readiness.was_current = false);
    assert_readyz(503).await;
    node.set_status(|status| status.readiness.routeless_ms = Some(31_000));
    assert!(assert_readyz(503).await.contains("31 s"));
    assert_eq!(get(node.addr, "/livez").await.code, 200, "a node that is not ready still lives");
}

#[tokio::test]
async fn readers_are_sent_only_to_an_in_sync_copy() {
    let node = FakeNode::start();
    assert_eq!(get(node.addr, "/readyz/read").await.code, 200);
    assert_eq!(get(node.addr, "/readyz/read?max_lag_bytes=100").await.code, 200);
    assert_eq!(get(node.addr, "/readyz/read?x=1&max_lag_bytes=99").await.code, 503);
    assert_eq!(get(node.addr, "/readyz/read?max_lag_bytes=much").await.code, 400);
    let modifiers: [fn(&mut Status); 3] = [
        |status| status.redis.up = false,
        |status| status.redis.complete = false,
        |status| status.redis.current = false,
    ];
    for modify in modifiers {
        node.set_status(modify);
        assert_eq!(get(node.addr, "/readyz/read").await.code, 503);
    }
    node.set_status(|status| status.redis.lag_bytes = None);
    assert_eq!(get(node.addr, "/readyz/read").await.code, 200);
    assert_eq!(get(node.addr, "/readyz/read?max_lag_bytes=99").await.code, 503);
}

#[tokio::test]
async fn unknown_paths_and_writing_methods_are_refused() {
    let node = FakeNode::start();
    assert_eq!(get(node.addr, "/status/x").await.code, 404);
    assert_eq!(request(node.addr, "POST /status", "", "").await.code, 405);
    assert_eq!(request(node.addr, "DELETE /livez", "", "").await.code, 405);
    let head = request(node.addr, "HEAD /livez", "", "").await;
    assert_eq!((head.code, head.body.as_str()), (200, ""));
}

#[tokio::test]
async fn a_taken_port_is_reported_with_its_flag() {
    let node = FakeNode::start();
    let options = FakeNodeOptions { addr: Some(node.addr), ..FakeNodeOptions::default() };
    let error = FakeNode::try_start(options).err().expect("the port is taken").to_string();
    assert!(error.starts_with(&format!("--http-port {}: ", node.addr.port())), "{error}");
}

#[tokio::test]
async fn an_unspecified_address_serves_ipv4_too() {
    let node = FakeNode::start_on((Ipv6Addr::UNSPECIFIED, 0));
    let addr = SocketAddr::new(LOCALHOST, node.addr.port());
    assert_eq!(get(addr, "/livez").await.code, 200);
}

#[tokio::test]
async fn all_probes_fail_while_the_event_loop_has_not_turned_for_five_seconds() {
    let node = FakeNode::start();
    let assert_probes = async |code| {
        for path in ["/livez", "/readyz", "/readyz/read"] {
            assert_eq!(get(node.addr, path).await.code, code, "{path}");
        }
    };
    with_stopped_clock(async {
        node.liveness.record_turn();
        advance(Duration::from_millis(4_990)).await;
        assert_probes(200).await;
        advance(Duration::from_millis(10)).await;
        assert_probes(503).await;
        node.liveness.record_turn();
        assert_probes(200).await;
    })
    .await;
}

// Metrics

#[derive(Debug)]
struct LostBytesCounter;

impl MetricsSource for LostBytesCounter {
    fn write(&self, page: &mut MetricsPage) {
        page.counter(MetricFamily::bytes("given_up", "Lost writes"), unlabelled(Some(7_u64)))
    }
}

async fn get_metrics(node: &FakeNode, headers: &str) -> Response {
    request(node.addr, "GET /metrics", headers, "").await
}

#[tokio::test]
async fn open_metrics_is_served_to_clients_that_accept_it() {
    let node = FakeNode::start();
    node.metrics.send_replace(Arc::new(LostBytesCounter));
    let open = "Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3\r\n";
    let Response { head, body: page, .. } = get_metrics(&node, open).await;
    let kind = "content-type: application/openmetrics-text; version=1.0.0; charset=utf-8";
    assert!(head.contains(kind), "{head}");
    assert!(page.ends_with("# EOF\n"), "{page}");
    assert!(page.contains("# TYPE redis_hive_given_up_bytes counter\n"), "{page}");
    assert!(page.contains("# UNIT redis_hive_given_up_bytes bytes\n"), "{page}");
    for accepted in ["text/plain", "*/*", "application/openmetrics-text;q=0"] {
        let Response { head, body: page, .. } =
            get_metrics(&node, &format!("Accept: {accepted}\r\n")).await;
        assert!(head.contains("text/plain; version=0.0.4; charset=utf-8"), "{accepted}: {head}");
        assert!(page.contains("# TYPE redis_hive_given_up_bytes_total counter\n"), "{page}");
        assert!(page.contains("\nredis_hive_given_up_bytes_total 7\n"), "{page}");
        assert!(!page.contains("# EOF") && !page.contains("# UNIT"), "{page}");
    }
}

#[tokio::test]
async fn only_64_peers_get_series_of_their_own() {
    let node = FakeNode::start();
    let with_peers = |count: u16| {
        node.set_status(|status| {
            let peer = status.peers[0].clone();
            status.peers = (0..count)
                .map(|n| PeerStatus {
                    addr: SocketAddr::from(([10, 1, (n >> 8) as u8, n as u8], 6390)),
                    reachable: false,
                    ..peer.clone()
                })
                .collect();
        });
    };
    with_peers(64);
    let lines = get_metrics(&node, "").await.body.lines().count();
    with_peers(500);
    let page = get_metrics(&node, "").await.body;
    assert_eq!(page.lines().count(), lines);
    assert!(page.contains("redis_hive_peers{state=\"silent\"} 500"), "{page}");
}

/// A node that was stopped for maintenance is no reason for an alert.
#[tokio::test]
async fn a_node_that_was_stopped_is_not_silent_but_an_address_without_a_node_is() {
    let node = FakeNode::start();
    node.set_status(|status| {
        let stopped = &mut status.peers[1];
        (stopped.reachable, stopped.role) = (false, Some(ReportedRole::Draining));
        // DNS lists this address, but no node has ever answered there.
        let unused_ip = IpAddr::from([10, 0, 0, 9]);
        let silent = Problem::new(Code::NodeSilent, &[&unused_ip, &30]).with_nodes([unused_ip]);
        status.diagnosis = diagnoses(&[silent]);
    });
    let page = get_metrics(&node, "").await.body;
    for (state, count) in [("reachable", 1), ("silent", 1), ("stopped", 1)] {
        let line = format!("\nredis_hive_peers{{state=\"{state}\"}} {count}\n");
        assert!(page.contains(&line), "{state}: {page}");
    }
}
