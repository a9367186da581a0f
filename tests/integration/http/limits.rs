//! What a connection may cost: slow, endless, silent and crowding clients.

use std::time::Instant;

use hive_test_support::wait::TIMEOUT;

use super::asks::post;
use super::*;

/// The status line of an answer, and nothing where there was none.
fn status_line(response: &str) -> &str {
    response.lines().next().unwrap_or_default()
}

/// If a head stops in the middle, the client receives an error. Without a head there is no answer,
/// which could otherwise be mistaken for the answer to the next request.
#[tokio::test]
async fn a_head_that_never_ends_is_cut() {
    let server = TestServer::start();
    let started = Instant::now();
    let part = "GET /livez HTTP/1.1\r\nHost: x\r\n";
    let complete = format!("{part}\r\n");
    let (silent, partial, idle) = tokio::join!(
        exchange(server.http.addr, b""),
        exchange(server.http.addr, part.as_bytes()),
        exchange(server.http.addr, complete.as_bytes()),
    );
    assert_eq!(silent, "");
    assert!(partial.starts_with("HTTP/1.1 408 Request Timeout\r\nconnection: close\r\n"));
    assert!(idle.starts_with("HTTP/1.1 200 OK") && idle.ends_with("ok\n"), "{idle}");
    let elapsed = started.elapsed();
    assert!((5..10).contains(&elapsed.as_secs()), "{elapsed:?}");
}

/// The deadline is of the whole head, not of a pause in it.
#[tokio::test]
async fn a_head_that_drips_is_cut() {
    let server = TestServer::start();
    let mut stream = TcpStream::connect(server.http.addr).await.expect("it listens");
    let started = Instant::now();
    let dripping = async {
        let head = b"GET /livez HTTP/1.1\r\nX: ".iter().copied().chain(std::iter::repeat(b'x'));
        for byte in head {
            if stream.write_all(&[byte]).await.is_err() || started.elapsed().as_secs() > 15 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    dripping.await;
    let elapsed = started.elapsed();
    assert!((4..10).contains(&elapsed.as_secs()), "{elapsed:?}");
}

#[tokio::test]
async fn a_body_that_never_comes_is_given_up() {
    let mut server = TestServer::start();
    let head = "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\n{";
    let started = Instant::now();
    let response = exchange(server.http.addr, head.as_bytes()).await;
    assert_eq!(status_line(&response), "HTTP/1.1 408 Request Timeout", "{response}");
    assert!((5..10).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    assert!(server.admin_rx.try_recv().is_err(), "half a question reached the hive");
}

#[tokio::test]
async fn a_body_that_is_too_long_is_not_read() {
    let mut server = TestServer::start();
    let addr = server.http.addr;
    let sent = post(addr, "/switchover", "", &"x".repeat(4097)).await;
    assert_eq!(sent.0, 413);
    let head = "POST /switchover HTTP/1.1\r\nHost: x\r\n";
    let announced = format!("{head}Content-Length: 1099511627776\r\n\r\n");
    let chunk = format!("400\r\n{}\r\n", " ".repeat(1024));
    let chunks = format!("{head}Transfer-Encoding: chunked\r\n\r\n{}", chunk.repeat(5));
    let started = Instant::now();
    for request in [announced, chunks] {
        let response = exchange(addr, request.as_bytes()).await;
        assert_eq!(status_line(&response), "HTTP/1.1 413 Payload Too Large", "{response}");
    }
    assert!(started.elapsed() < Duration::from_secs(4), "nothing was waited for");
    assert!(server.admin_rx.try_recv().is_err());
}

#[tokio::test]
async fn nonsense_and_excess_are_refused() {
    let server = TestServer::start();
    let long = format!("GET /livez HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(100_000));
    let path = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(60_000));
    let many = format!("GET /livez HTTP/1.1\r\n{}\r\n", "X: y\r\n".repeat(1000));
    for excess in [&long, &path, &many] {
        let response = exchange(server.http.addr, excess.as_bytes()).await;
        assert_eq!(
            status_line(&response),
            "HTTP/1.1 431 Request Header Fields Too Large",
            "{response}"
        );
    }
    let mut seed = 1_u32;
    let noise: Vec<u8> = (0..1_000_000)
        .map(|_| {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 24) as u8
        })
        .collect();
    let response = exchange(server.http.addr, &noise).await;
    assert_eq!(status_line(&response), "HTTP/1.1 400 Bad Request", "{response}");
    assert_eq!(server.status_code("/livez").await, 200);
}

/// With a thousand silent connections, probes still get through, and so do requests that wait for
/// the node.
#[tokio::test]
async fn silent_connections_keep_nobody_out() {
    let mut server = TestServer::start();
    let addr = server.http.addr;
    let pending_request = tokio::spawn(post(addr, "/pause", "", ""));
    let request = timeout(TIMEOUT, server.admin_rx.recv()).await.expect("in time");
    let mut silent = Vec::new();
    for _ in 0..1000 {
        silent.push(TcpStream::connect(addr).await.expect("it listens"));
    }
    assert_eq!(server.status_code("/livez").await, 200);
    assert_eq!(server.status_code("/readyz").await, 200);
    // The oldest of them has been cut to make room.
    let mut byte = [0];
    let cut = timeout(Duration::from_secs(2), silent[0].read(&mut byte)).await.expect("in time");
    assert!(matches!(cut, Ok(0) | Err(_)), "{cut:?}");
    request.expect("the site lives").reply.send(Ok(String::new())).expect("it was not cut");
    assert_eq!(pending_request.await.expect("it ends").0, 200);
}

/// A client that never reads delays no other client.
#[tokio::test]
async fn a_client_that_does_not_read_blocks_no_other() {
    let server = TestServer::start();
    let mut non_reader = TcpStream::connect(server.http.addr).await.expect("it listens");
    let requests = "GET /status HTTP/1.1\r\nHost: x\r\n\r\n".repeat(1000);
    // Ends when all buffers between are full.
    let full = async { while non_reader.write_all(requests.as_bytes()).await.is_ok() {} };
    assert!(timeout(Duration::from_secs(2), full).await.is_err(), "it never stopped reading");
    assert_eq!(server.status_code("/livez").await, 200);
}
