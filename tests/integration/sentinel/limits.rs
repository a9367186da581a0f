//! Clients that are slow, send too much, or send invalid data: they are closed, and other clients
//! do not notice.

use std::io::Write;
use std::time::{Duration, Instant};

use hive_sentinel::SentinelLimits;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use proptest::prelude::*;
use socket2::SockRef;

use super::harness::{TestSentinel, healthy_topology, is_timeout, topology_without_master};

const SHORT: Duration = Duration::from_millis(300);

/// Starts a port whose timeouts never expire, unless `shorten` changes one. So a closed connection
/// shows which timeout has worked, and no other timeout can close a slow test client.
fn start_with_limits(shorten: impl FnOnce(&mut SentinelLimits)) -> TestSentinel {
    TestSentinel::start_with(|settings| {
        let (limits, hour) = (&mut settings.limits, Duration::from_secs(3600));
        (limits.request_timeout, limits.idle_timeout, limits.write_timeout) = (hour, hour, hour);
        shorten(limits);
    })
}

#[test]
fn an_invalid_request_gets_an_error_and_is_closed() {
    let server = TestSentinel::start();
    let large = [b"*1\r\n$8000\r\n".to_vec(), vec![b'x'; 8_000], b"\r\n".to_vec()].concat();
    for (bytes, expected) in [
        (&b"*1\r\n:1\r\n"[..], "-ERR Protocol error: expected '$'\r\n"),
        (b"*99999\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        (b"*1\r\n$99999\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (&[b'x'; 70_000][..], "-ERR Protocol error: too big inline request\r\n"),
        (b"PING\r\n*x\r\nPING\r\n", "+PONG\r\n-ERR Protocol error: invalid multibulk length\r\n"),
    ] {
        let mut client = server.client();
        // The port may close the connection before it has read all bytes, and the reset may cut off
        // its reply.
        let _ = client.stream.write_all(bytes);
        let received = client.read_to_end();
        assert!(received.is_empty() || expected.starts_with(&received), "{received}");
    }
    let mut client = server.client();
    client.send(&large);
    let reply = client.first_line();
    assert!(reply.starts_with("-ERR unknown command 'xxx") && reply.len() < 300, "{reply}");
    server.client().ping();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_next_client_is_answered_after_any_bytes(
        bytes in prop::collection::vec(any::<u8>(), 0..2000),
        text in "[*$0-9\r\na-zA-Z +?\\[-]{0,200}",
    ) {
        static PORT: std::sync::LazyLock<TestSentinel> = std::sync::LazyLock::new(|| {
            let server = TestSentinel::start();
            server.sentinel.publish(healthy_topology(1));
            server
        });
        let mut client = PORT.client();
        let _ = client.stream.write_all(&[&bytes[..], b"\r\n", text.as_bytes()].concat());
        PORT.client().ping();
    }
}

#[test]
fn silent_and_slow_clients_are_closed_after_the_request_timeout() {
    let server = start_with_limits(|limits| limits.request_timeout = SHORT);
    let started = Instant::now();
    assert!(server.client().closes_within(TIMEOUT));
    assert!(started.elapsed() >= SHORT);

    // A subscriber may be idle, but not in the middle of a request.
    let mut subscriber = server.client();
    let _ = subscriber.stream.write_all(b"SUBSCRIBE +switch-master\r\n*1\r\n");
    assert!(subscriber.closes_within(TIMEOUT));

    // Further bytes do not extend the time. This request would take minutes.
    let mut slow = server.client();
    let _ = slow.stream.write_all(b"PING\r\n*2\r\n$4\r\nPING\r\n$8000\r\n");
    wait::until("the slow client is closed", || {
        slow.stream.write_all(b"x").is_err() || slow.closes_within(Duration::from_millis(50))
    });
    // On a busy machine, the short timeout may close this client before it has sent its request.
    wait::until("the port still answers", || gets_pong(&server));
}

#[test]
fn an_idle_client_is_closed_unless_it_has_subscribed() {
    let server = start_with_limits(|limits| limits.idle_timeout = SHORT);
    let (mut idle, mut subscriber) = (server.client(), server.client());
    subscriber.send_and_read_until(b"SUBSCRIBE +switch-master\r\n", ":1\r\n");
    idle.ping();
    assert!(idle.closes_within(TIMEOUT));
    // The subscriber has been idle for longer than the other client.
    assert!(!subscriber.closes_within(SHORT));
}

#[test]
fn a_client_that_reads_no_replies_is_closed() {
    let server = start_with_limits(|limits| limits.write_timeout = SHORT);
    server.sentinel.publish(healthy_topology(1));
    let mut client = server.client();
    let requests = b"SENTINEL SENTINELS mymaster\r\n".repeat(10_000);
    // The port stops reading when its replies have filled the buffers of the kernel.
    let error = wait::until("a write fails", || client.stream.write_all(&requests).err());
    assert!(!is_timeout(&error), "the connection is still open");
    server.client().ping();
}

#[test]
fn a_subscriber_that_does_not_read_is_closed() {
    let server = start_with_limits(|limits| limits.write_timeout = SHORT);
    server.sentinel.publish(healthy_topology(1));
    let (mut non_reader, mut reader) = (server.client(), server.client());
    // Each event matches all 64 patterns, so the buffers of the kernel fill quickly.
    let patterns: String = (1..=64).map(|stars| format!(" {}", "*".repeat(stars))).collect();
    non_reader.send_and_read_until(format!("PSUBSCRIBE{patterns}\r\n").as_bytes(), ":64\r\n");
    reader.send_and_read_until(b"PSUBSCRIBE *\r\n", ":1\r\n");
    SockRef::from(&non_reader.stream).set_recv_buffer_size(4096).expect("a live socket");
    wait::until("the subscriber is closed", || {
        // Waiting for each event keeps the port from merging it with the next one.
        for leader in [2, 1].repeat(8) {
            server.sentinel.publish(topology_without_master());
            reader.read_until("+odown");
            server.sentinel.publish(healthy_topology(leader));
            reader.read_until("+switch-master");
        }
        non_reader.stream.write_all(b"PING\r\n").is_err()
    });
    server.client().ping();
}

#[test]
fn one_connection_too_many_gets_an_error() {
    let server = start_with_limits(|limits| limits.max_connections = 2);
    let (mut first, mut second) = (server.client(), server.client());
    first.ping();
    second.ping();
    assert_eq!(server.client().read_to_end(), "-ERR max number of clients reached\r\n");
    drop(first);
    wait::until("a new client is accepted", || gets_pong(&server));
}

/// Whether a new client is answered instead of closed.
fn gets_pong(server: &TestSentinel) -> bool {
    let mut client = server.client();
    client.stream.write_all(b"PING\r\n").is_ok() && client.first_line() == "+PONG"
}
