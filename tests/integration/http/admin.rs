//! The paths that change something or show data, and who may use them: `/switchover`, `/pause`,
//! `/resume`, `/backup`, `/clients` and `/route`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hive_dataset::backup::{BackupDownload, BackupLookup};
use hive_election::{AdminRequest, AdminResult};
use hive_redis::rdb::RdbChunk;
use hive_status::admin::{AdminResponseBody, ClientList};
use hive_test_support::clock::with_stopped_clock;
use hive_test_support::settings::follower_status;
use hive_test_support::wait::TIMEOUT;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Response, bearer, get, read_to_end, request, send};
use crate::fake_node::{FakeNode, FakeNodeOptions, LOCALHOST, SECRET, clients_of_two_users};

const PAUSE: AdminRequest = AdminRequest::Pause { duration: None };

// Switchover, pause and resume

/// Posts a request that must succeed, and returns what the node has received.
async fn post_accepted(node: &mut FakeNode, path: &str, headers: &str, body: &str) -> AdminRequest {
    let line = format!("POST {path}");
    let (response, received) = tokio::join!(
        request(node.addr, &line, headers, body),
        node.answer_admin_call(AdminResult::Done, "")
    );
    assert_eq!(response.code, 200, "{path} {headers} {body}");
    received
}

/// Posts a request that must be refused without reaching the node.
async fn post_refused(node: &FakeNode, path: &str, headers: &str, body: &str) -> Response {
    let response = request(node.addr, &format!("POST {path}"), headers, body).await;
    assert_eq!(response.json::<AdminResponseBody>().verdict, "refused", "{path} {headers} {body}");
    assert!(node.admin_calls.is_empty(), "the node has received {path} {headers} {body}");
    response
}

#[tokio::test]
async fn an_admin_request_reaches_the_node_and_its_result_comes_back() {
    let mut node = FakeNode::start();
    for (result, code, verdict) in [
        (AdminResult::Done, 200, "done"),
        (AdminResult::Conflict, 409, "conflict"),
        (AdminResult::Ineligible, 422, "unfit"),
        (AdminResult::Failed, 500, "failed"),
    ] {
        let (response, received) = tokio::join!(
            request(node.addr, "POST /switchover", "", ""),
            node.answer_admin_call(result, "a text")
        );
        assert_eq!(received, AdminRequest::Switchover { to: None });
        let expected = AdminResponseBody { verdict: verdict.to_owned(), text: "a text".to_owned() };
        assert_eq!((response.code, response.json()), (code, expected));
    }
    assert_eq!(post_accepted(&mut node, "/pause", "", "").await, PAUSE);
    assert_eq!(post_accepted(&mut node, "/resume", "", "").await, AdminRequest::Resume);
    let request = post_accepted(&mut node, "/start-without?members=b,a,b", "", "").await;
    assert_eq!(request, AdminRequest::StartWithout(vec!["a".into(), "b".into()]));
}

#[tokio::test]
async fn a_successor_is_named_in_the_query_or_in_the_body() {
    let mut node = FakeNode::start();
    node.set_status(|status| status.peers[1].names.member = "redis-2".to_owned());
    for (path, body, ip) in [
        ("/switchover?to=10.0.0.3", "", "10.0.0.3"),
        ("/switchover?x=1&to=fd00%3A%3A3", "", "fd00::3"),
        ("/switchover", r#"{"to": "::ffff:10.0.0.3"}"#, "10.0.0.3"),
        ("/switchover?to=10.0.0.3", r#"{"to":"10.0.0.3"}"#, "10.0.0.3"),
        ("/switchover?to=redis-2", "", "10.0.0.3"),
    ] {
        let expected = AdminRequest::Switchover { to: Some(ip.parse().expect("an IP address")) };
        assert_eq!(post_accepted(&mut node, path, "", body).await, expected, "{path} {body}");
    }
    for (path, body) in [
        ("/switchover?to=redis-1", ""),
        ("/switchover", r#"{"to":"redis-1"}"#),
        ("/switchover?to=10.0.0.3", r#"{"to":"10.0.0.4"}"#),
        ("/switchover", r#"{"two":"10.0.0.4"}"#),
        ("/switchover", "to=10.0.0.4"),
    ] {
        assert_eq!(post_refused(&node, path, "", body).await.code, 400, "{path} {body}");
    }
}

#[tokio::test]
async fn a_pause_may_have_a_duration() {
    let mut node = FakeNode::start();
    let received = post_accepted(&mut node, "/pause?seconds=90", "", "").await;
    assert_eq!(received, AdminRequest::Pause { duration: Some(Duration::from_secs(90)) });
    for seconds in ["0", "-1", "30m", "604801", ""] {
        let path = format!("/pause?seconds={seconds}");
        assert_eq!(post_refused(&node, &path, "", "").await.code, 400, "{path}");
    }
}

/// A web page could otherwise send such a request through a browser in the pod.
#[tokio::test]
async fn requests_with_an_origin_or_another_method_are_refused() {
    let node = FakeNode::start();
    for path in ["/switchover", "/pause", "/resume", "/start-without?members=a"] {
        for method in ["GET", "HEAD", "PUT", "DELETE"] {
            let line = format!("{method} {path}");
            assert_eq!(request(node.addr, &line, "", "").await.code, 405, "{line}");
        }
        let origin = "Origin: http://127.0.0.1:6391\r\n";
        assert_eq!(post_refused(&node, path, origin, "").await.code, 403, "{path}");
    }
}

/// What counts is the address to which the client has connected, not its own address.
#[tokio::test]
async fn without_a_secret_only_clients_in_the_pod_may_send_admin_requests() {
    let mut node = FakeNode::start_on((Ipv6Addr::UNSPECIFIED, 0));
    for ip in [LOCALHOST, IpAddr::from([127, 9, 9, 9])] {
        node.addr.set_ip(ip);
        assert_eq!(post_accepted(&mut node, "/pause", "", "").await, PAUSE, "{ip}");
    }
    // This machine may have only loopback addresses.
    let Some(own_ip) = hive_config::default_route_address() else { return };
    node.addr.set_ip(own_ip);
    let response = post_refused(&node, "/pause", "", "").await;
    assert!(response.code == 403 && response.body.contains("kubectl port-forward"), "{response:?}");
}

/// That also holds for clients in the pod. During a rotation, both secrets are accepted.
#[tokio::test]
async fn with_a_secret_admin_requests_need_it() {
    let secrets = "the-secret-of-this-test\nthe-next-secret-of-it\n";
    let mut node = FakeNode::with_secret(secrets);
    for header in ["", &bearer("the-secret-of-this-tesT"), "Authorization: Basic x\r\n"] {
        let response = post_refused(&node, "/pause", header, "").await;
        assert_eq!(response.code, 401, "{header}");
        assert!(response.head.contains("\r\nwww-authenticate: Bearer\r\n"), "{response:?}");
    }
    for header in secrets.lines().map(bearer) {
        let from_a_web_page = format!("{header}Origin: null\r\n");
        assert_eq!(post_refused(&node, "/pause", &from_a_web_page, "").await.code, 403);
        assert_eq!(post_accepted(&mut node, "/pause", &header, "").await, PAUSE);
    }
    assert_eq!(get(node.addr, "/status").await.code, 200, "the status needs no secret");
}

#[tokio::test]
async fn a_node_with_a_full_request_queue_refuses_at_once() {
    let mut node = FakeNode::start();
    let addr = node.addr;
    let pause = move || async move { request(addr, "POST /pause", "", "").await.code };
    with_stopped_clock(async {
        // The queue has space for two of them.
        let mut requests: JoinSet<u16> = (0..5).map(|_| pause()).collect();
        for _ in 0..3 {
            assert_eq!(requests.join_next().await.and_then(Result::ok), Some(503));
        }
        for _ in 0..2 {
            assert_eq!(node.answer_admin_call(AdminResult::Done, "").await, PAUSE);
        }
        assert_eq!(requests.join_all().await, [200, 200]);
        node.admin_calls.close();
        assert_eq!(pause().await, 503);
    })
    .await;
}

#[tokio::test]
async fn a_client_that_disconnects_withdraws_its_request() {
    let mut node = FakeNode::start();
    let head = "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n";
    let stream = send(node.addr, head).await;
    let mut call = node.next_admin_call().await;
    drop(stream);
    with_stopped_clock(call.reply.closed()).await;
}

// Backups

/// Requests this path, for which the node finds `lookup`.
async fn get_backup(node: &mut FakeNode, path: &str, lookup: BackupLookup) -> Response {
    let answer = async {
        let received = node.backup_requests.recv().await.expect("the server runs");
        assert_eq!(received.fresh, path.contains("fresh"), "{path}");
        assert!(received.reply.send(lookup).is_ok(), "the client no longer waits");
    };
    tokio::join!(get(node.addr, path), answer).0
}

/// A download of these parts. Unless it is `complete`, it breaks off after them.
fn download(bytes: Option<u64>, parts: [&[u8]; 2], complete: bool) -> BackupLookup {
    let (sender, chunks) = mpsc::channel(3);
    let parts = parts.map(|part| RdbChunk::Bytes(part.to_vec()));
    for chunk in parts.into_iter().chain(complete.then_some(RdbChunk::End)) {
        sender.try_send(chunk).expect("the channel has space");
    }
    BackupLookup::Local(BackupDownload {
        note: None,
        name: "backup_x.rdb".to_owned(),
        bytes,
        chunks,
    })
}

#[tokio::test]
async fn a_backup_arrives_with_its_name_and_only_a_complete_one_has_an_end() {
    const LAST_CHUNK: &str = "\r\n0\r\n\r\n";
    let (mut node, parts) = (FakeNode::start(), [&b"REDIS"[..], b"0011"]);
    let file = get_backup(&mut node, "/backup", download(Some(9), parts, true)).await;
    assert_eq!((file.code, file.body.as_str()), (200, "REDIS0011"));
    assert!(file.head.contains("filename=\"backup_x.rdb\""), "{file:?}");
    assert!(file.head.contains("content-length: 9\r\n"), "{file:?}");

    let fresh = get_backup(&mut node, "/backup?fresh", download(None, parts, true)).await;
    assert!(fresh.body.ends_with(LAST_CHUNK), "{fresh:?}");
    let broken = download(None, [&[b'x'; 1 << 20], b"REDIS"], false);
    let broken = get_backup(&mut node, "/backup?fresh", broken).await;
    assert!(broken.body.contains("xxxx") && !broken.body.ends_with(LAST_CHUNK));
}

#[tokio::test]
async fn a_client_learns_where_the_backup_is_or_why_there_is_none() {
    let mut node = FakeNode::start();
    let location = format!("location: http://10.0.0.7:{}/backup\r\n", node.addr.port());
    for (lookup, code, text) in [
        (BackupLookup::Redirect([10, 0, 0, 7].into()), 307, location.as_str()),
        (BackupLookup::RetryLater("a reason".to_owned()), 503, "retry-after: "),
        (BackupLookup::Missing("a reason".to_owned()), 404, "a reason"),
    ] {
        let Response { code: actual, head, body } = get_backup(&mut node, "/backup", lookup).await;
        assert!(actual == code && (head.contains(text) || body.contains(text)), "{head}{body}");
    }
}

#[tokio::test]
async fn a_backup_needs_the_secret() {
    let node = FakeNode::with_secret(SECRET);
    assert_eq!(get(node.addr, "/backup").await.code, 401);
    assert_eq!(get(node.addr, "/backup?fresh").await.code, 401);
    assert_eq!(request(node.addr, "POST /backup", "", "").await.code, 405);
    assert!(node.backup_requests.is_empty(), "the node has received a request");
}

// The list of clients

pub fn node_with_clients(secret: Option<&'static str>, count: u16) -> FakeNode {
    let clients = Some(clients_of_two_users(count));
    FakeNode::start_with(FakeNodeOptions { secret, clients, ..FakeNodeOptions::default() })
}

#[tokio::test]
async fn the_list_of_clients_has_a_limit_and_counts_what_it_leaves_out() {
    let node = node_with_clients(None, 1_500);
    for (query, listed) in [("", 1_000), ("?limit=10000", 1_500), ("?limit=1", 1), ("?limit=0", 0)]
    {
        let response = get(node.addr, &format!("/clients{query}")).await;
        assert_eq!(response.code, 200, "{query}: {response:?}");
        let list: ClientList = response.json();
        assert_eq!(list.clients, clients_of_two_users(listed), "{query}");
        assert_eq!((list.total, list.left_out), (1_500, 1_500 - u64::from(listed)), "{query}");
        assert_eq!(list.node, follower_status().node);
        let users: Vec<_> = list.users.iter().map(|it| (&*it.user, it.clients)).collect();
        assert_eq!(users, [("shop", 1_000), ("jobs", 500)], "the largest user comes first");
    }
    for path in ["/clients?limit=10001", "/clients?limit=-1", "/clients?limit=all"] {
        assert_eq!(get(node.addr, path).await.code, 400, "{path}");
    }
    assert_eq!(request(node.addr, "POST /clients", "", "").await.code, 405);
}

#[tokio::test]
async fn the_list_of_clients_needs_the_secret_and_is_hidden_from_other_sites() {
    let (locked, open) = (node_with_clients(Some(SECRET), 1), node_with_clients(None, 1));
    for (node, header, code) in [
        (&locked, bearer(SECRET), 200),
        (&locked, String::new(), 401),
        (&locked, bearer("another-secret-of-this"), 401),
        (&open, "Origin: http://elsewhere.example\r\n".to_owned(), 403),
    ] {
        let response = request(node.addr, "GET /clients", &header, "").await;
        assert_eq!((response.code, response.body.contains("10.0.0.9")), (code, code == 200));
    }
}

#[tokio::test]
async fn a_stopping_node_has_no_list_of_clients() {
    let node = FakeNode::start();
    assert_eq!(get(node.addr, "/clients").await.code, 503);
}

// Routes for application proxies

#[tokio::test]
async fn an_upgraded_connection_is_handed_over_with_the_bytes_that_were_already_read() {
    let mut node = FakeNode::with_secret(SECRET);
    let upgrade = "Connection: upgrade\r\nUpgrade: redis-hive-route\r\n";
    let bytes = format!("GET /route HTTP/1.1\r\nHost: x\r\n{upgrade}\r\n12 3\n");
    let mut client = send(node.addr, bytes).await;
    let handed_over = timeout(TIMEOUT, node.route_connections.recv()).await;
    let (stream, already_read) = handed_over.expect("a connection").expect("the server runs");
    assert_eq!(already_read, "12 3\n");
    let mut stream = TcpStream::from_std(stream).expect("the socket does not block");
    stream.write_all(b"and back").await.expect("the socket is open");
    drop(stream);
    let response = Response::parse(&read_to_end(&mut client).await);
    assert_eq!((response.code, response.body.as_str()), (101, "and back"));
}

#[tokio::test]
async fn a_client_secret_protects_the_routes_and_allows_nothing_else() {
    const CLIENT_SECRET: &str = "secret-of-the-applications";
    // This code shows that only the upgrade is missing.
    const ALLOWED: u16 = 426;
    let code = async |addr: SocketAddr, line, secret: Option<&str>| {
        request(addr, line, &secret.map(bearer).unwrap_or_default(), "").await.code
    };
    let open = FakeNode::with_secret(SECRET);
    assert_eq!(code(open.addr, "GET /route", None).await, ALLOWED);
    let locked = FakeNode::start_with(FakeNodeOptions {
        secret: Some(SECRET),
        client_secret: Some(CLIENT_SECRET),
        ..FakeNodeOptions::default()
    });
    for (line, secret, expected) in [
        ("GET /route", None, 401),
        ("GET /route", Some("another-secret-of-clients"), 401),
        ("GET /route", Some(CLIENT_SECRET), ALLOWED),
        ("GET /route", Some(SECRET), ALLOWED),
        ("POST /pause", Some(CLIENT_SECRET), 401),
    ] {
        assert_eq!(code(locked.addr, line, secret).await, expected, "{line} {secret:?}");
    }
}
