//! `/metrics`: two formats, and a limited number of series.

use hive_status::Diagnosis;
use hive_status::metrics::{MetricFamily, MetricsPage, MetricsSource, unlabelled};
use hive_status::problem::{Code, Problem, sort_by_cause};

use super::*;

/// A counter in bytes.
#[derive(Debug)]
struct LostBytesCounter;

impl MetricsSource for LostBytesCounter {
    fn write(&self, page: &mut MetricsPage) {
        page.counter(MetricFamily::bytes("given_up", "Lost writes"), unlabelled(Some(7_u64)))
    }
}

/// The head and the body of a page asked for with these lines more.
async fn get_metrics(server: &TestServer, head: &str) -> (String, String) {
    let request = format!("GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{head}\r\n");
    let response = exchange(server.http.addr, request.as_bytes()).await;
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (head.to_ascii_lowercase(), body.to_owned())
}

#[tokio::test]
async fn open_metrics_is_served_to_clients_that_accept_it() {
    let server = TestServer::start();
    server.metrics.send_replace(Arc::new(LostBytesCounter));
    let open = "Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3\r\n";
    let (head, page) = get_metrics(&server, open).await;
    let kind = "content-type: application/openmetrics-text; version=1.0.0; charset=utf-8";
    assert!(head.contains(kind), "{head}");
    assert!(page.ends_with("# EOF\n"), "{page}");
    assert!(page.contains("# TYPE redis_hive_given_up_bytes counter\n"), "{page}");
    assert!(page.contains("# UNIT redis_hive_given_up_bytes bytes\n"), "{page}");
    for accepted in ["text/plain", "*/*", "application/openmetrics-text;q=0"] {
        let (head, page) = get_metrics(&server, &format!("Accept: {accepted}\r\n")).await;
        assert!(head.contains("text/plain; version=0.0.4; charset=utf-8"), "{accepted}: {head}");
        assert!(page.contains("# TYPE redis_hive_given_up_bytes_total counter\n"), "{page}");
        assert!(page.contains("\nredis_hive_given_up_bytes_total 7\n"), "{page}");
        assert!(!page.contains("# EOF") && !page.contains("# UNIT"), "{page}");
    }
}

/// The page of 500 peers has the series of 64.
#[tokio::test]
async fn peers_do_not_grow_the_page_without_end() {
    let server = TestServer::start();
    let with_peers = |count: u16| {
        server.set_status(|status| {
            let peer = status.peers[0].clone();
            status.peers = (0..count)
                .map(|n| hive_status::PeerStatus {
                    addr: SocketAddr::from(([10, 1, (n >> 8) as u8, n as u8], 6390)),
                    reachable: false,
                    ..peer.clone()
                })
                .collect();
        });
    };
    with_peers(64);
    let lines = get_metrics(&server, "").await.1.lines().count();
    with_peers(500);
    let (_, page) = get_metrics(&server, "").await;
    assert_eq!(page.lines().count(), lines);
    assert!(page.contains("redis_hive_peers{state=\"silent\"} 500"), "{page}");
}

/// A node that was stopped for maintenance is no reason for an alert.
#[tokio::test]
async fn a_node_that_was_stopped_is_not_silent_but_an_address_without_a_node_is() {
    let server = TestServer::start();
    server.set_status(|status| {
        let stopped = &mut status.peers[1];
        (stopped.reachable, stopped.role) = (false, Some(ReportedRole::Draining));
        // DNS lists it, and nothing was ever heard from there.
        let unused_ip = IpAddr::from([10, 0, 0, 9]);
        let silent = Problem::new(Code::NodeSilent, &[&unused_ip, &30]).with_nodes([unused_ip]);
        status.diagnosis = sort_by_cause(vec![silent]).iter().map(Diagnosis::from).collect();
    });
    let (_, page) = get_metrics(&server, "").await;
    for (state, count) in [("reachable", 1), ("silent", 1), ("stopped", 1)] {
        let line = format!("\nredis_hive_peers{{state=\"{state}\"}} {count}\n");
        assert!(page.contains(&line), "{state}: {page}");
    }
}
