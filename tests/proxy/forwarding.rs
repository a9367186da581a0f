//! What the relay does with bytes, ends of file and resets.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::fake::encode_request;
use crate::support::*;

const BULK_BYTES: usize = 50_000_000;

/// A proxy that forwards to this server.
fn proxy_to(server: &TestServer) -> TestProxy {
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, server.addr));
    hive
}

#[test]
fn bytes_arrive_unchanged_both_ways_at_once() {
    let server = TestServer::echo();
    let hive = proxy_to(&server);
    let clients: Vec<_> = (0..4).map(|seed| (seed, hive.client())).collect();
    std::thread::scope(|scope| {
        for (seed, client) in &clients {
            scope.spawn(|| BytePattern::new(*seed).write(client, 5_000_000).expect("write"));
            scope.spawn(|| BytePattern::new(*seed).read_and_verify(client, 5_000_000));
        }
    });
    // A chunk is counted just after it was sent: its receiver may be faster.
    hive.wait_for("all is counted", |c| (c.bytes_up, c.bytes_down) == (20_000_000, 20_000_000));
    let counters = hive.proxy.counters();
    assert_eq!((counters.clients, counters.held, counters.accepted_total), (4, 0, 4));
    drop(clients);
    hive.wait_for("all have left", |c| c.clients == 0);
}

#[test]
fn many_small_round_trips() {
    let server = TestServer::echo();
    let hive = proxy_to(&server);
    let client = hive.client();
    (0..2_000).for_each(|_| ping(&client));
}

/// The client ends first: the server gets all, then answers with more than any buffer holds.
#[test]
fn a_client_that_closes_its_half_still_gets_its_reply() {
    let server = TestServer::start(|stream| {
        BytePattern::new(1).read_and_verify(&stream, BULK_BYTES);
        expect_eof(&stream);
        BytePattern::new(2).write(&stream, BULK_BYTES).unwrap();
    });
    let hive = proxy_to(&server);
    let client = hive.client();
    BytePattern::new(1).write(&client, BULK_BYTES).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    BytePattern::new(2).read_and_verify(&client, BULK_BYTES);
    expect_eof(&client);
    hive.wait_for("the session is over", |c| c.clients == 0);
}

/// The server ends first; the client's tail still arrives.
#[test]
fn a_server_that_closes_its_half_still_gets_the_rest() {
    let (tx, rx) = mpsc::channel();
    let server = TestServer::start(move |stream| {
        BytePattern::new(3).write(&stream, BULK_BYTES).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        BytePattern::new(4).read_and_verify(&stream, BULK_BYTES);
        expect_eof(&stream);
        tx.send(()).unwrap();
    });
    let hive = TestProxy::start_with(disable_sharing);
    hive.set_route(forward_route(1, server.addr));
    let client = hive.client();
    BytePattern::new(3).read_and_verify(&client, BULK_BYTES);
    expect_eof(&client);
    BytePattern::new(4).write(&client, BULK_BYTES).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    rx.recv_timeout(TIMEOUT).expect("the server got the tail");
}

/// `printf PING | nc`: the end of file is often there before the master is connected.
#[test]
fn a_request_sent_with_its_end_of_file_is_answered() {
    let server = TestServer::echo();
    let hive = proxy_to(&server);
    for _ in 0..200 {
        let mut client = hive.client();
        // A line that is a reply too.
        client.write_all(b"+PING\r\n").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(read_all(&client), "+PING\r\n");
    }
}

/// A client that does not read only stops its own sender, and finally receives all data.
#[test]
fn a_slow_reader_stops_its_own_sender_only() {
    const SIZE: usize = 64_000_000;
    let sent: Arc<AtomicU64> = Arc::default();
    let count = sent.clone();
    let server = TestServer::start(move |mut stream| {
        let mut first = [0; 6];
        if stream.read_exact(&mut first).is_ok() && first == *b"send\r\n" {
            let mut pattern = BytePattern::new(5);
            for _ in 0..SIZE / 100_000 {
                pattern.write(&stream, 100_000).unwrap();
                count.fetch_add(100_000, Ordering::SeqCst);
            }
            return;
        }
        stream.write_all(&first).unwrap();
        echo(stream);
    });
    let hive = TestProxy::start_with(|settings| settings.threads = 1);
    hive.set_route(forward_route(1, server.addr));
    let (mut slow, other) = (hive.client(), hive.client());
    slow.write_all(b"send\r\n").unwrap();
    let mut last = 0;
    wait::until("the sender stands still", || {
        (0..100).for_each(|_| ping(&other));
        let now = sent.load(Ordering::SeqCst);
        now > 0 && now == std::mem::replace(&mut last, now)
    });
    assert!(last < SIZE as u64, "nothing held the sender back");
    BytePattern::new(5).read_and_verify(&slow, SIZE);
    expect_eof(&slow);
}

/// A server that does not read only stops its own client.
#[test]
fn a_stuck_master_connection_blocks_nobody_else() {
    let (release, wait) = mpsc::channel::<()>();
    let wait = Arc::new(std::sync::Mutex::new(wait));
    let server = TestServer::start(move |mut stream| {
        let mut first = [0; 6];
        if stream.read_exact(&mut first).is_ok() && first == *b"stop\r\n" {
            let _ = wait.lock().unwrap().recv_timeout(TIMEOUT);
            BytePattern::new(6).read_and_verify(&stream, 10_000_000);
            stream.write_all(b"done").unwrap();
            return;
        }
        stream.write_all(&first).unwrap();
        echo(stream);
    });
    let hive = TestProxy::start_with(|settings| settings.threads = 1);
    hive.set_route(forward_route(1, server.addr));
    let (mut stuck, other) = (hive.client(), hive.client());
    stuck.write_all(b"stop\r\n").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| BytePattern::new(6).write(&stuck, 10_000_000).expect("write"));
        let mut up = 0;
        wait::until("nothing moves any more", || {
            (0..100).for_each(|_| ping(&other));
            let now = hive.proxy.counters().bytes_up - 600;
            let stalled = now == up;
            up = hive.proxy.counters().bytes_up;
            stalled
        });
        release.send(()).unwrap();
    });
    expect_bytes(&stuck, b"done");
}

#[test]
fn a_reset_on_either_side_ends_the_other() {
    let (observed, observed_rx) = mpsc::channel();
    let server = TestServer::start(move |mut stream: TcpStream| {
        let mut order = [0; 6];
        stream.read_exact(&mut order).unwrap();
        stream.write_all(&order).unwrap();
        if &order == b"kill\r\n" {
            // The byte that follows is unread: the close is a reset.
            let _ = stream.peek(&mut [0]);
            return close_with_reset(stream);
        }
        observed.send(stream.read(&mut [0; 16]).map_err(|error| error.kind())).unwrap();
    });
    let hive = proxy_to(&server);

    let mut client = hive.client();
    client.write_all(b"stay\r\n").unwrap();
    expect_bytes(&client, b"stay\r\n");
    close_with_reset(client);
    let observed = observed_rx.recv_timeout(TIMEOUT).unwrap();
    assert!(!matches!(observed, Ok(1..)), "{observed:?}");

    let mut client = hive.client();
    client.write_all(b"kill\r\nx\r\n").unwrap();
    expect_bytes(&client, b"kill\r\n");
    assert!(!matches!(client.read(&mut [0; 16]), Ok(1..)), "the client's connection ends too");
    hive.wait_for("both sessions are over", |c| c.clients == 0);
}

/// Redis answers with an error and closes without reading the rest, which makes a reset.
#[test]
fn the_last_bytes_of_a_master_are_delivered() {
    let server = TestServer::start(|mut stream: TcpStream| {
        let _ = stream.peek(&mut [0]);
        stream.write_all(b"-ERR max number of clients reached\r\n").unwrap();
    });
    let hive = proxy_to(&server);
    for _ in 0..50 {
        let mut client = hive.client();
        client.write_all(b"HELLO 3\r\n").unwrap();
        expect_bytes(&client, b"-ERR max number of clients reached\r\n");
    }
}

/// A client that has gone is noticed while the master has nothing to say.
#[test]
fn a_client_that_closes_frees_the_master() {
    let (observed, observed_rx) = mpsc::channel();
    let server = TestServer::start(move |mut stream: TcpStream| {
        observed.send(stream.read(&mut [0; 16]).ok()).unwrap();
    });
    let hive = TestProxy::start_with(disable_sharing);
    hive.set_route(forward_route(1, server.addr));
    drop(hive.client());
    let observed = observed_rx.recv_timeout(Duration::from_secs(5));
    assert!(matches!(observed, Ok(None | Some(0))), "{observed:?}");
    hive.wait_for("the session is over", |c| c.clients == 0);
}

/// The first byte alone may begin the news that the master changes.
#[test]
fn an_error_in_two_chunks_is_answered() {
    let (tx, rx) = mpsc::channel::<()>();
    let rx = Arc::new(Mutex::new(rx));
    let server = TestServer::start(move |mut stream| {
        let mut request = [0; 100];
        let _ = stream.read(&mut request);
        let _ = stream.write_all(b"-");
        rx.lock().unwrap().recv().unwrap();
        let _ = stream.write_all(b"ERR no\r\n");
        let _ = stream.read(&mut request);
    });
    let hive = TestProxy::start_with(disable_sharing);
    hive.set_route(forward_route(1, server.addr));
    let mut client = hive.client();
    client.write_all(&encode_request(&["BLPOP", "key", "0"])).unwrap();
    expect_silence(&client, "the rest is missing");
    tx.send(()).unwrap();
    expect_bytes(&client, b"-ERR no\r\n");
}
