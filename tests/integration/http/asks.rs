//! Requests that change something over HTTP, and the ones that are refused.

use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use super::*;

/// `POST`, with these lines more in its head and this body.
pub async fn post(addr: SocketAddr, path: &str, head: &str, body: &str) -> (u16, String) {
    let len = body.len();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {len}\r\n{head}\r\n{body}"
    );
    let response = exchange(addr, request.as_bytes()).await;
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a code");
    (code, body.to_owned())
}

fn parse_outcome(body: &str) -> AdminResponseBody {
    serde_json::from_str(body).unwrap_or_else(|error| panic!("{error}: {body}"))
}

#[tokio::test]
async fn an_admin_request_reaches_the_hive_and_its_result_comes_back() {
    let mut server = TestServer::start();
    let addr = server.http.addr;
    let results = [
        (AdminResult::Done, 200, "done"),
        (AdminResult::Conflict, 409, "conflict"),
        (AdminResult::Ineligible, 422, "unfit"),
        (AdminResult::Failed, 500, "failed"),
    ];
    for (result, code, name) in results {
        let pending_request = post(addr, "/switchover", "", "");
        let ((actual_code, body), admin_request) =
            tokio::join!(pending_request, server.answer_admin_request(result, "so it went"));
        assert_eq!(admin_request, AdminRequest::Switchover { to: None });
        let text = "so it went".to_owned();
        assert_eq!(
            (actual_code, parse_outcome(&body)),
            (code, AdminResponseBody { verdict: name.to_owned(), text })
        );
    }
    for (path, admin_request) in
        [("/pause", AdminRequest::Pause { duration: None }), ("/resume", AdminRequest::Resume)]
    {
        let ((code, _), request) = tokio::join!(
            post(addr, path, "", ""),
            server.answer_admin_request(AdminResult::Done, "")
        );
        assert_eq!((code, request), (200, admin_request));
    }
}

#[tokio::test]
async fn a_successor_is_named_in_the_query_or_in_the_body() {
    let mut server = TestServer::start();
    let addr = server.http.addr;
    let named = [
        ("/switchover?to=10.0.0.3", "", "10.0.0.3"),
        ("/switchover?x=1&to=fd00%3A%3A3", "", "fd00::3"),
        ("/switchover", "{\"to\": \"::ffff:10.0.0.3\"}", "10.0.0.3"),
        ("/switchover?to=10.0.0.3", "{\"to\":\"10.0.0.3\"}", "10.0.0.3"),
    ];
    for (path, body, ip) in named {
        let (_, admin_request) = tokio::join!(
            post(addr, path, "", body),
            server.answer_admin_request(AdminResult::Done, "")
        );
        assert_eq!(
            admin_request,
            AdminRequest::Switchover { to: Some(ip.parse().expect("an IP")) },
            "{path} {body}"
        );
    }
    server.set_status(|status| status.peers[1].names.member = "redis-2".to_owned());
    let pending_request = post(addr, "/switchover?to=redis-2", "", "");
    let (_, admin_request) =
        tokio::join!(pending_request, server.answer_admin_request(AdminResult::Done, ""));
    assert_eq!(admin_request, AdminRequest::Switchover { to: "10.0.0.3".parse().ok() });
    let bad = [
        ("/switchover?to=redis-1", ""),
        ("/switchover", "{\"to\":\"redis-1\"}"),
        ("/switchover?to=10.0.0.3", "{\"to\":\"10.0.0.4\"}"),
        ("/switchover", "{\"two\":\"10.0.0.4\"}"),
        ("/switchover", "to=10.0.0.4"),
    ];
    for (path, body) in bad {
        let (code, response_body) = post(addr, path, "", body).await;
        assert_eq!(
            (code, parse_outcome(&response_body).verdict.as_str()),
            (400, "refused"),
            "{path} {body}"
        );
    }
    assert!(server.admin_rx.try_recv().is_err(), "a bad question reached the hive");
}

#[tokio::test]
async fn a_pause_may_name_its_end() {
    let mut server = TestServer::start();
    let addr = server.http.addr;
    let pending_request = post(addr, "/pause?seconds=90", "", "");
    let (_, admin_request) =
        tokio::join!(pending_request, server.answer_admin_request(AdminResult::Done, ""));
    assert_eq!(admin_request, AdminRequest::Pause { duration: Some(Duration::from_secs(90)) });
    for bad in ["0", "-1", "30m", "604801", ""] {
        let (code, response_body) = post(addr, &format!("/pause?seconds={bad}"), "", "").await;
        assert_eq!(
            (code, parse_outcome(&response_body).verdict.as_str()),
            (400, "refused"),
            "{bad}"
        );
    }
    assert!(server.admin_rx.try_recv().is_err(), "a bad question reached the hive");
}

/// Web pages may not send these requests, not even through a browser in the pod, and only `POST` is
/// allowed.
#[tokio::test]
async fn web_pages_and_other_methods_are_turned_away() {
    let mut server = TestServer::start();
    let addr = server.http.addr;
    for path in ["/switchover", "/pause", "/resume"] {
        let (code, body) = post(addr, path, "Origin: http://127.0.0.1:6391\r\n", "").await;
        assert_eq!((code, parse_outcome(&body).verdict.as_str()), (403, "refused"));
        for method in ["GET", "HEAD", "PUT", "DELETE"] {
            assert_eq!(http_request(addr, method, path).await.0, 405, "{method} {path}");
        }
    }
    assert!(server.admin_rx.try_recv().is_err());
}

/// The address that counts is the one the connection came to, not the one it came from.
#[tokio::test]
async fn only_clients_in_the_pod_may_send_admin_requests() {
    let any = IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED);
    let mut server = TestServer::start_on(any);
    let port = server.http.addr.port();
    for ip in [LOCALHOST, IpAddr::from([127, 9, 9, 9])] {
        let pending_request = post(SocketAddr::new(ip, port), "/pause", "", "");
        let ((code, _), admin_request) =
            tokio::join!(pending_request, server.answer_admin_request(AdminResult::Done, "paused"));
        assert_eq!((code, admin_request), (200, AdminRequest::Pause { duration: None }), "{ip}");
    }
    // Where this machine has no other address there is nothing to be turned away at.
    let Some(ip) = hive_config::default_route_address() else { return };
    let (code, body) = post(SocketAddr::new(ip, port), "/pause", "", "").await;
    assert_eq!(code, 403);
    assert!(parse_outcome(&body).text.contains("kubectl port-forward"), "{body}");
    assert!(server.admin_rx.try_recv().is_err());
}

/// In the pod too, and each of two secrets while one replaces the other.
#[tokio::test]
async fn with_a_secret_admin_requests_need_it() {
    let secrets = "the-secret-of-this-test\nthe-next-secret-of-it\n";
    let mut server = TestServer::start_with(LOCALHOST, Secrets::parse(secrets).expect("secrets"));
    let addr = server.http.addr;
    let wrong =
        ["", "Authorization: Bearer the-secret-of-this-tesT\r\n", "Authorization: Basic x\r\n"];
    for head in wrong {
        let (code, body) = post(addr, "/pause", head, "").await;
        assert_eq!((code, parse_outcome(&body).verdict.as_str()), (401, "refused"), "{head}");
    }
    let request =
        b"POST /pause HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    let response = exchange(addr, request).await;
    assert!(response.contains("\r\nwww-authenticate: Bearer\r\n"), "{response}");
    for secret in secrets.lines() {
        let head = format!("Authorization: Bearer {secret}\r\n");
        let (code, _) = post(addr, "/pause", &format!("{head}Origin: null\r\n"), "").await;
        assert_eq!(code, 403, "a web page");
        let pending_request = post(addr, "/pause", &head, "");
        let ((code, _), admin_request) =
            tokio::join!(pending_request, server.answer_admin_request(AdminResult::Done, "paused"));
        assert_eq!((code, admin_request), (200, AdminRequest::Pause { duration: None }));
    }
    assert_eq!(server.status_code("/status").await, 200, "reading needs none");
    assert!(server.admin_rx.try_recv().is_err());
}

#[tokio::test]
async fn a_hive_with_a_full_request_queue_refuses_at_once() {
    let mut server = TestServer::start();
    let addr = server.http.addr;
    let mut waiting: Vec<_> =
        (0..5).map(|_| tokio::spawn(async move { post(addr, "/pause", "", "").await })).collect();
    // The channel has room for two: three requests are refused at once and have to be repeated.
    let refused = async || waiting.iter().filter(|request| request.is_finished()).count() >= 3;
    wait::within_async("three refusals", Duration::from_secs(5), refused).await;
    for _ in 0..3 {
        let at = waiting.iter().position(|request| request.is_finished()).expect("a refusal");
        assert_eq!(waiting.swap_remove(at).await.expect("answered").0, 503);
    }
    for _ in 0..2 {
        assert_eq!(
            server.answer_admin_request(AdminResult::Done, "").await,
            AdminRequest::Pause { duration: None }
        );
    }
    for pending_request in waiting {
        assert_eq!(pending_request.await.expect("answered").0, 200);
    }
    server.admin_rx.close();
    assert_eq!(post(addr, "/pause", "", "").await.0, 503);
}

/// A request is dropped when its client disconnects.
#[tokio::test]
async fn a_client_that_leaves_withdraws_its_request() {
    let mut server = TestServer::start();
    let mut stream = TcpStream::connect(server.http.addr).await.expect("it listens");
    let head = b"POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(head).await.expect("written");
    let request = timeout(TIMEOUT, server.admin_rx.recv()).await.expect("in time");
    let mut reply = request.expect("the site lives").reply;
    drop(stream);
    timeout(Duration::from_secs(5), reply.closed()).await.expect("seen in time");
}
