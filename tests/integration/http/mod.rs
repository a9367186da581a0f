//! Probes and status over real sockets, also against clients that mean no good.

mod asks;
mod backup;
use hive_test_support::settings::{follower_status, status_only_sources};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
mod clients;
mod events;
mod limits;
mod metrics;
mod page;
mod page_outage;
mod route;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hive_dataset::backup::BackupRequest;
use hive_election::{AdminRequest, AdminResult};
use hive_http::server::HttpServer;
use hive_secrets::{Keyring, Secrets};
use hive_status::admin::{AdminCall, AdminResponseBody};
use hive_status::history::ChartHistory;
use hive_status::journal::Journal;
use hive_status::metrics::MetricsSource;
use hive_status::{Liveness, ReportedRole, Status};
use redis_hive::node::api::HttpSources;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

struct TestServer {
    http: HttpServer,
    status: watch::Sender<Arc<Status>>,
    liveness: Arc<Liveness>,
    metrics: watch::Sender<Arc<dyn MetricsSource>>,
    journal: Journal,
    history: ChartHistory,
    admin_rx: mpsc::Receiver<AdminCall>,
    backup_rx: mpsc::Receiver<BackupRequest>,
}

impl TestServer {
    fn start() -> TestServer {
        TestServer::start_on(LOCALHOST)
    }

    fn start_on(bind: IpAddr) -> TestServer {
        TestServer::start_with(bind, Secrets::default())
    }

    fn start_with(bind: IpAddr, secrets: Secrets) -> TestServer {
        let (status, status_rx) = watch::channel(Arc::new(follower_status()));
        let liveness = Arc::new(Liveness::default());
        let (admin_tx, admin_rx) = mpsc::channel(2);
        let (backup_tx, backup_rx) = mpsc::channel(2);
        let keyring = Keyring::fixed(secrets);
        let (metrics, metrics_rx) = watch::channel(Arc::new(()) as Arc<dyn MetricsSource>);
        let journal = Journal::new("00000000000000ab".to_owned());
        let history = ChartHistory::default();
        let sources = HttpSources {
            metrics: metrics_rx,
            journal: journal.clone(),
            history: history.clone(),
            liveness: liveness.clone(),
            backups: hive_dataset::backup::api::BackupEndpoint::new(backup_tx),
            ..status_only_sources(status_rx)
        };
        let http =
            redis_hive::node::api::start(bind, 0, sources, admin_tx, keyring).expect("a free port");
        TestServer { http, status, liveness, metrics, journal, history, admin_rx, backup_rx }
    }

    /// Answers the next question with this verdict, and says what it was.
    async fn answer_admin_request(&mut self, outcome: AdminResult, text: &str) -> AdminRequest {
        let received = timeout(TIMEOUT, self.admin_rx.recv()).await.expect("in time");
        let AdminCall { request, reply, .. } = received.expect("the site lives");
        let text = text.to_owned();
        let result = if outcome == AdminResult::Done { Ok(text) } else { Err((outcome, text)) };
        reply.send(result).expect("somebody waits");
        request
    }

    fn set_status(&self, modify: impl FnOnce(&mut Status)) {
        let mut status = follower_status();
        modify(&mut status);
        self.status.send_replace(Arc::new(status));
    }

    async fn get(&self, path: &str) -> (u16, String) {
        http_request(self.http.addr, "GET", path).await
    }

    async fn status_code(&self, path: &str) -> u16 {
        self.get(path).await.0
    }
}

/// One request on a connection of its own: status code and body.
async fn http_request(addr: SocketAddr, method: &str, path: &str) -> (u16, String) {
    let request = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let response = exchange(addr, request.as_bytes()).await;
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a code");
    (code, body.to_owned())
}

/// Sends bytes and reads until the other side closes.
async fn exchange(addr: SocketAddr, bytes: &[u8]) -> String {
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await.expect("it listens");
        // The server may close the connection before the request is complete.
        let _ = stream.write_all(bytes).await;
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response).await;
        String::from_utf8_lossy(&response).into_owned()
    };
    timeout(TIMEOUT, exchange).await.expect("in time")
}

#[tokio::test]
async fn the_status_has_the_fields_of_the_contract() {
    let server = TestServer::start();
    let (code, body) = server.get("/status").await;
    assert_eq!(code, 200);
    let json: serde_json::Value = serde_json::from_str(&body).expect("JSON");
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
    let parsed: Status = serde_json::from_str(&body).expect("what it wrote it reads");
    assert_eq!(parsed, follower_status());
}

#[tokio::test]
async fn every_role_has_its_name() {
    let names = ["starting", "follower", "candidate", "leader", "draining", "witness"];
    use ReportedRole::*;
    for (role, name) in [Starting, Follower, Candidate, Leader, Draining, Witness].iter().zip(names)
    {
        assert_eq!(role.as_str(), name);
        assert_eq!(serde_json::to_value(role).expect("JSON"), name);
    }
}

#[tokio::test]
async fn a_probe_that_fails_says_why() {
    let server = TestServer::start();
    assert_eq!(server.get("/readyz").await, (200, "ok\n".to_owned()));
    server.set_status(|status| status.readiness.was_current = false);
    let (code, reason) = server.get("/readyz").await;
    assert_eq!(code, 503);
    assert!(reason.contains("has not been current"), "{reason}");
    server.set_status(|status| status.readiness.routeless_ms = Some(31_000));
    assert_eq!(server.get("/readyz").await.1, "no route to a live master for 31 s\n");
    assert_eq!(server.status_code("/livez").await, 200, "it lives all the same");
}

#[tokio::test]
async fn readers_are_sent_only_to_an_in_sync_copy() {
    let server = TestServer::start();
    assert_eq!(server.status_code("/readyz/read").await, 200);
    assert_eq!(server.status_code("/readyz/read?max_lag_bytes=100").await, 200);
    assert_eq!(server.status_code("/readyz/read?x=1&max_lag_bytes=99").await, 503);
    assert_eq!(server.status_code("/readyz/read?max_lag_bytes=much").await, 400);
    let modifiers: [fn(&mut Status); 3] = [
        |status| status.redis.up = false,
        |status| status.redis.complete = false,
        |status| status.redis.current = false,
    ];
    for modify in modifiers {
        server.set_status(modify);
        assert_eq!(server.status_code("/readyz/read").await, 503);
    }
    server.set_status(|status| status.redis.lag_bytes = None);
    assert_eq!(server.status_code("/readyz/read").await, 200);
    assert_eq!(server.status_code("/readyz/read?max_lag_bytes=99").await, 503);
}

#[tokio::test]
async fn only_known_pages_and_reading_methods() {
    let server = TestServer::start();
    assert_eq!(server.status_code("/status/x").await, 404);
    assert_eq!(http_request(server.http.addr, "POST", "/status").await.0, 405);
    assert_eq!(http_request(server.http.addr, "DELETE", "/livez").await.0, 405);
    assert_eq!(http_request(server.http.addr, "HEAD", "/livez").await, (200, String::new()));
}

#[tokio::test]
async fn a_taken_port_is_reported_with_its_flag() {
    let server = TestServer::start();
    let (_status_tx, status_rx) = watch::channel(Arc::new(follower_status()));
    let (port, admin_tx) = (server.http.addr.port(), mpsc::channel(1).0);
    let keyring = Keyring::fixed(Secrets::default());
    let refused = redis_hive::node::api::start(
        LOCALHOST,
        port,
        status_only_sources(status_rx),
        admin_tx,
        keyring,
    );
    let message = refused.expect_err("the port is taken").to_string();
    assert!(
        message.starts_with(&format!("--http-port {}: ", server.http.addr.port())),
        "{message}"
    );
}

#[tokio::test]
async fn an_unspecified_address_serves_ipv4_too() {
    let server = TestServer::start_on(IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED));
    let addr = SocketAddr::new(LOCALHOST, server.http.addr.port());
    assert_eq!(http_request(addr, "GET", "/livez").await.0, 200);
}

/// A loop that does not turn is dead, and nothing it said counts as ready.
#[tokio::test]
async fn a_silent_control_loop_is_not_alive() {
    let server = TestServer::start();
    server.liveness.record_turn();
    assert_eq!(server.status_code("/livez").await, 200);
    let dead = async || server.status_code("/livez").await != 200;
    wait::within_async("red after 5 s without a beat", Duration::from_secs(10), dead).await;
    assert!(server.liveness.age() >= Duration::from_secs(5));
    assert_eq!(server.status_code("/readyz").await, 503);
    server.liveness.record_turn();
    assert_eq!(server.status_code("/livez").await, 200);
}
