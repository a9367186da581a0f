//! Clients that are slow, send too much, or send invalid data: they are closed, and other clients
//! do not notice.

use std::io::Write;
use std::time::{Duration, Instant};

use hive_sentinel::SentinelLimits;
use proptest::prelude::*;
use socket2::SockRef;

use super::talk::{TestSentinel, healthy_topology, topology_without_master};

/// The port must close a client within this time, once the limit that the test has set is over.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Short ones, so that the tests are.
fn start_with_short_timeouts() -> TestSentinel {
    TestSentinel::start_with(|settings| {
        settings.limits = SentinelLimits {
            request_timeout: Duration::from_millis(300),
            idle_timeout: Duration::from_millis(600),
            write_timeout: Duration::from_millis(300),
            ..settings.limits
        };
    })
}

#[track_caller]
fn assert_still_answers(server: &TestSentinel) {
    let mut client = server.client();
    client.send(b"PING\r\n");
    assert_eq!(client.read(7), "+PONG\r\n");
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
        // It may be closed while bytes are still on their way.
        let _ = client.stream.write_all(bytes);
        let received = client.read_to_end();
        assert!(received.is_empty() || expected.starts_with(&received), "{received}");
    }
    let mut client = server.client();
    client.send(&large);
    let expected = client.first_line();
    assert!(
        expected.starts_with("-ERR unknown command 'xxx") && expected.len() < 300,
        "{expected}"
    );
    assert_still_answers(&server);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Whatever is sent, the next client is answered.
    #[test]
    fn any_bytes_are_survived(bytes in prop::collection::vec(any::<u8>(), 0..2000), text in "[*$0-9\r\na-zA-Z +?\\[-]{0,200}") {
        static PORT: std::sync::LazyLock<TestSentinel> = std::sync::LazyLock::new(|| {
            let server = TestSentinel::start();
            server.sentinel.publish(healthy_topology(1));
            server
        });
        let mut client = PORT.client();
        let _ = client.stream.write_all(&[&bytes[..], b"\r\n", text.as_bytes()].concat());
        assert_still_answers(&PORT);
    }
}

#[test]
fn silent_and_slow_clients_are_closed() {
    let server = start_with_short_timeouts();
    let mut silent = server.client();
    let started = Instant::now();
    assert!(silent.closes_within(CLOSE_TIMEOUT));
    assert!(started.elapsed() >= Duration::from_millis(300));
    let mut slow = server.client();
    slow.send(b"PING\r\n");
    slow.read_until("+PONG\r\n");
    let started = Instant::now();
    // A byte every 50 ms does not buy time.
    let closed = b"*2\r\n$4\r\nPING\r\n$9\r\nxxxxxxxxxxxxx".iter().any(|byte| {
        slow.stream.write_all(&[*byte]).is_err() || slow.closes_within(Duration::from_millis(50))
    });
    assert!(closed && started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
    assert_still_answers(&server);
}

#[test]
fn an_idle_client_is_closed_unless_it_has_subscribed() {
    let server = start_with_short_timeouts();
    let (mut idle, mut subscriber) = (server.client(), server.client());
    idle.send(b"PING\r\n");
    subscriber.send(b"SUBSCRIBE +switch-master\r\n");
    assert!(idle.closes_within(CLOSE_TIMEOUT));
    assert!(!subscriber.closes_within(Duration::from_millis(1500)));
    // But not in the middle of a request.
    subscriber.send(b"*1\r\n");
    assert!(subscriber.closes_within(CLOSE_TIMEOUT));
}

/// Its requests stay unread at the port once its replies fill the kernel's buffers.
#[test]
fn a_client_that_reads_no_replies_is_closed() {
    let server = start_with_short_timeouts();
    server.sentinel.publish(healthy_topology(1));
    let mut client = server.client();
    let request = b"SENTINEL SENTINELS mymaster\r\n".repeat(100);
    let started = Instant::now();
    while client.stream.write_all(&request).is_ok() {
        assert!(started.elapsed() < CLOSE_TIMEOUT, "it goes on for ever");
    }
    assert_still_answers(&server);
}

#[test]
fn a_subscriber_that_does_not_read_is_closed() {
    let server = start_with_short_timeouts();
    server.sentinel.publish(healthy_topology(1));
    let (mut non_reader, mut reader) = (server.client(), server.client());
    // It receives every event 64 times, so that the buffer of the kernel fills quickly.
    let patterns: String = (1..=64).map(|stars| format!(" {}", "*".repeat(stars))).collect();
    non_reader.send(format!("PSUBSCRIBE{patterns}\r\n").as_bytes());
    non_reader.read_until(":64\r\n");
    reader.send(b"PSUBSCRIBE *\r\n");
    reader.read_until(":1\r\n");
    SockRef::from(&non_reader.stream).set_recv_buffer_size(4096).expect("a socket");
    // `hears` sets the pace, so that no event is merged with the next.
    let started = Instant::now();
    for round in 0_u64.. {
        server.sentinel.publish(topology_without_master());
        reader.read_until("+odown");
        server.sentinel.publish(healthy_topology(1 + (round % 2) as u8));
        reader.read_until(if round == 0 { "-odown" } else { "+switch-master" });
        // Writing to a closed connection finally fails.
        if round % 16 == 0 && non_reader.stream.write_all(b"PING\r\n").is_err() {
            break;
        }
        assert!(started.elapsed() < 3 * CLOSE_TIMEOUT, "it is never closed");
    }
    assert_still_answers(&server);
}
