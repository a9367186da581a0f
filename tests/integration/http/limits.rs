//! What a client can cost the HTTP server: slow, silent and oversized requests, and many
//! connections.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hive_status::metrics::{MetricsPage, MetricsSource};
use hive_test_support::clock::{run_ready_tasks, with_stopped_clock};
use hive_test_support::rng::Rng;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::advance;

use super::{Response, get, read_to_end, request, send};
use crate::fake_node::FakeNode;

/// Whether the server has neither sent anything nor closed the connection.
fn is_waiting(stream: &TcpStream) -> bool {
    stream.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Advances the stopped clock, and lets the server work before and after.
async fn pass_time(ms: u64) {
    run_ready_tasks().await;
    advance(Duration::from_millis(ms)).await;
    run_ready_tasks().await;
}

async fn response_to(node: &FakeNode, bytes: impl AsRef<[u8]>) -> Response {
    Response::parse(&read_to_end(&mut send(node.addr, bytes).await).await)
}

#[tokio::test]
async fn a_head_or_a_body_that_takes_five_seconds_ends_its_connection() {
    const PARTIAL_HEAD: &str = "GET /status HTTP/1.1\r\nHost: x\r\nX: ";
    const PARTIAL_BODY: &str =
        "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\n{";
    let node = FakeNode::start();
    with_stopped_clock(async {
        let mut silent = send(node.addr, "").await;
        let mut idle = send(node.addr, "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").await;
        let mut stalled = send(node.addr, PARTIAL_HEAD).await;
        let mut dripping = send(node.addr, PARTIAL_HEAD).await;
        let mut without_body = send(node.addr, PARTIAL_BODY).await;
        dripping.set_nodelay(true).expect("a live socket");
        // The time limit is for the whole head, so further bytes do not extend it.
        for _ in 0..7 {
            pass_time(700).await;
            dripping.write_all(b"x").await.expect("the connection is open");
        }
        assert!([&silent, &stalled, &dripping, &without_body].into_iter().all(is_waiting));
        pass_time(110).await;

        // A client without a request gets no error, which it could take for the response to a
        // request that it sends at this moment.
        assert_eq!(read_to_end(&mut silent).await, "");
        let response = Response::parse(&read_to_end(&mut idle).await);
        assert_eq!((response.code, response.body.as_str()), (200, "ok\n"));
        for stream in [&mut stalled, &mut dripping] {
            let response = Response::parse(&read_to_end(stream).await);
            assert!(response.code == 408 && response.head.contains("connection: close\r\n"));
        }
        assert_eq!(Response::parse(&read_to_end(&mut without_body).await).code, 408);
    })
    .await;
    assert!(node.admin_calls.is_empty(), "the node has received half a request");
}

#[tokio::test]
async fn a_body_that_is_too_long_is_refused_without_waiting_for_its_end() {
    let node = FakeNode::start();
    let head = "POST /switchover HTTP/1.1\r\nHost: x\r\n";
    let announced = format!("{head}Content-Length: 1099511627776\r\n\r\n");
    let chunk = format!("400\r\n{}\r\n", " ".repeat(1024));
    let chunked = format!("{head}Transfer-Encoding: chunked\r\n\r\n{}", chunk.repeat(5));
    with_stopped_clock(async {
        assert_eq!(request(node.addr, "POST /switchover", "", &"x".repeat(4097)).await.code, 413);
        assert_eq!(response_to(&node, announced).await.code, 413);
        assert_eq!(response_to(&node, chunked).await.code, 413);
    })
    .await;
    assert!(node.admin_calls.is_empty());
}

#[tokio::test]
async fn oversized_heads_and_random_bytes_are_refused() {
    let node = FakeNode::start();
    let long_header = format!("GET /livez HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(100_000));
    let long_path = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(60_000));
    let many_headers = format!("GET /livez HTTP/1.1\r\n{}\r\n", "X: y\r\n".repeat(1000));
    for head in [long_header, long_path, many_headers] {
        assert_eq!(response_to(&node, head).await.code, 431);
    }
    let mut rng = Rng::new(1);
    let random: Vec<u8> = (0..125_000).flat_map(|_| rng.next_u64().to_be_bytes()).collect();
    assert_eq!(response_to(&node, random).await.code, 400);
    node.liveness.record_turn();
    assert_eq!(get(node.addr, "/livez").await.code, 200);
}

#[tokio::test]
async fn silent_connections_are_evicted_so_that_probes_and_admin_requests_get_through() {
    let mut node = FakeNode::start();
    with_stopped_clock(async {
        let pause = tokio::spawn(request(node.addr, "POST /pause", "", ""));
        let call = node.next_admin_call().await;
        let mut silent = Vec::new();
        for _ in 0..1000 {
            silent.push(send(node.addr, "").await);
        }
        assert_eq!(get(node.addr, "/livez").await.code, 200);
        assert_eq!(get(node.addr, "/readyz").await.code, 200);
        // The server keeps 256 connections, and closes the oldest ones.
        for stream in &mut silent[..1000 - 256] {
            assert_eq!(read_to_end(stream).await, "");
        }
        call.reply.send(Ok(String::new())).expect("the admin request was not evicted");
        assert_eq!(pause.await.expect("the client does not panic").code, 200);
    })
    .await;
}

/// Counts the requests for `/metrics` that the server has handled.
#[derive(Debug, Default)]
struct ScrapeCounter(AtomicUsize);

impl MetricsSource for ScrapeCounter {
    fn write(&self, _: &mut MetricsPage) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_is_not_served_and_blocks_no_other() {
    let (node, counter) = (FakeNode::start(), Arc::new(ScrapeCounter::default()));
    node.metrics.send_replace(counter.clone());
    let handled = || counter.0.load(Ordering::Relaxed);
    with_stopped_clock(async {
        // The responses to these requests are several times what the kernel can buffer.
        let count = 40_000_000 / get(node.addr, "/metrics").await.body.len();
        let requests = "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(count);
        let mut client = send(node.addr, "").await;
        let _sending = tokio::spawn(async move {
            let _ = client.write_all(requests.as_bytes()).await;
            // The result keeps the connection open.
            client
        });
        // The server runs on this thread. If it handles no request during several turns, it waits.
        let mut before = 0;
        while handled() == 1 || handled() > before {
            before = handled();
            run_ready_tasks().await;
        }
        assert!(handled() < count / 2, "{} of {count} requests were handled", handled());
        assert_eq!(get(node.addr, "/livez").await.code, 200);
    })
    .await;
}
