//! Forwarding to one master: bytes, ends of file, resets and backpressure, and what that costs in
//! ports and system calls. `splice.rs` has the same for large values.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use hive_test_support::files::temp_dir;
use hive_test_support::namespaces::{configure, isolate};
use hive_test_support::prerequisites::has_program;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::support::*;

#[test]
fn bytes_arrive_unchanged_both_ways_at_once() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_to(server.addr);
    let clients: Vec<_> = (0..4).map(|seed| (seed, proxy.client())).collect();
    std::thread::scope(|scope| {
        for (seed, client) in &clients {
            scope.spawn(|| BytePattern::new(*seed).write(client, 5_000_000).unwrap());
            scope.spawn(|| BytePattern::new(*seed).read_and_verify(client, 5_000_000));
        }
    });
    // Bytes are counted after they are sent, so the receiver may be ahead of the counters.
    proxy.wait_for("all bytes are counted", |c| {
        (c.bytes_up, c.bytes_down) == (20_000_000, 20_000_000)
    });
    let counters = proxy.counters();
    assert_eq!((counters.clients, counters.held, counters.accepted_total), (4, 0, 4));
    drop(clients);
    proxy.wait_for("all clients have left", |c| c.clients == 0);
}

#[test]
fn many_small_round_trips() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_to(server.addr);
    let client = proxy.client();
    (0..2_000).for_each(|_| ping(&client));
}

#[test]
fn silent_clients_and_random_bytes_do_not_disturb_other_clients() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_to(server.addr);
    let served = proxy.client();
    ping(&served);
    let silent: Vec<_> = (0..100).map(|_| proxy.client()).collect();
    let noise = proxy.client();
    std::thread::scope(|scope| {
        scope.spawn(|| BytePattern::new(7).write(&noise, 10_000_000).unwrap());
        scope.spawn(|| BytePattern::new(7).read_and_verify(&noise, 10_000_000));
        (0..500).for_each(|_| ping(&served));
    });
    silent.iter().for_each(ping);
}

#[test]
fn a_half_closed_client_still_gets_its_reply() {
    let server = TestServer::start(|stream| {
        BytePattern::new(1).read_and_verify(&stream, FLOOD_BYTES);
        expect_eof(&stream);
        BytePattern::new(2).write(&stream, FLOOD_BYTES).unwrap();
    });
    let proxy = TestProxy::forwarding_to(server.addr);
    let client = proxy.client();
    BytePattern::new(1).write(&client, FLOOD_BYTES).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    BytePattern::new(2).read_and_verify(&client, FLOOD_BYTES);
    expect_eof(&client);
    proxy.wait_for("the session is over", |c| c.clients == 0);
}

#[test]
fn a_half_closed_master_still_gets_the_rest() {
    let (tx, rx) = mpsc::channel();
    let server = TestServer::start(move |stream| {
        BytePattern::new(3).write(&stream, FLOOD_BYTES).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        BytePattern::new(4).read_and_verify(&stream, FLOOD_BYTES);
        expect_eof(&stream);
        tx.send(()).unwrap();
    });
    let proxy = TestProxy::forwarding_with(server.addr, disable_sharing);
    let client = proxy.client();
    BytePattern::new(3).read_and_verify(&client, FLOOD_BYTES);
    expect_eof(&client);
    BytePattern::new(4).write(&client, FLOOD_BYTES).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    rx.recv_timeout(TIMEOUT).expect("the master has received all bytes");
}

/// With `printf PING | nc`, the end of file often arrives before the master is connected.
#[test]
fn a_request_sent_with_its_end_of_file_is_answered() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_to(server.addr);
    for _ in 0..200 {
        let mut client = proxy.client();
        // This line is a valid request, and its echo is a valid reply.
        client.write_all(b"+PING\r\n").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(read_all(&client), "+PING\r\n");
    }
}

#[test]
fn a_client_that_does_not_read_stops_only_its_own_master_connection() {
    let (sender, flooding) = mpsc::channel();
    let server = TestServer::start(move |mut stream| {
        let mut first = [0; 6];
        if stream.read_exact(&mut first).is_ok() && first == *b"send\r\n" {
            sender.send(stream.try_clone().unwrap()).unwrap();
            return BytePattern::new(5).write(&stream, FLOOD_BYTES).unwrap();
        }
        stream.write_all(&first).unwrap();
        echo(stream);
    });
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.threads = 1);
    let (mut slow, other) = (proxy.client(), proxy.client());
    slow.write_all(b"send\r\n").unwrap();
    proxy.wait_for_backpressure(&flooding.recv_timeout(TIMEOUT).unwrap());
    (0..100).for_each(|_| ping(&other));
    BytePattern::new(5).read_and_verify(&slow, FLOOD_BYTES);
    expect_eof(&slow);
}

#[test]
fn a_master_connection_that_does_not_read_stops_only_its_own_client() {
    let resumed = Arc::new(OnceLock::<()>::new());
    let may_read = resumed.clone();
    let server = TestServer::start(move |mut stream| {
        let mut first = [0; 6];
        if stream.read_exact(&mut first).is_ok() && first == *b"stop\r\n" {
            may_read.wait();
            BytePattern::new(6).read_and_verify(&stream, FLOOD_BYTES);
            return stream.write_all(b"done").unwrap();
        }
        stream.write_all(&first).unwrap();
        echo(stream);
    });
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.threads = 1);
    let (mut stuck, other) = (proxy.client(), proxy.client());
    stuck.write_all(b"stop\r\n").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| BytePattern::new(6).write(&stuck, FLOOD_BYTES).unwrap());
        proxy.wait_for_backpressure(&stuck);
        (0..100).for_each(|_| ping(&other));
        resumed.set(()).unwrap();
    });
    expect_bytes(&stuck, b"done");
}

#[test]
fn a_reset_on_either_side_ends_the_other() {
    let (observed, observed_rx) = mpsc::channel();
    let server = TestServer::start(move |mut stream: TcpStream| {
        let mut line = [0; 6];
        stream.read_exact(&mut line).unwrap();
        stream.write_all(&line).unwrap();
        if &line == b"kill\r\n" {
            // Waits until the next line has arrived, and leaves it unread.
            let _ = stream.peek(&mut [0]);
            return close_with_reset(stream);
        }
        observed.send(read_once(&stream)).unwrap();
    });
    let proxy = TestProxy::forwarding_to(server.addr);

    let mut client = proxy.client();
    client.write_all(b"stay\r\n").unwrap();
    expect_bytes(&client, b"stay\r\n");
    close_with_reset(client);
    let observed = observed_rx.recv_timeout(TIMEOUT).unwrap();
    assert!(!matches!(observed, Ok(1..)), "{observed:?}");

    let mut client = proxy.client();
    client.write_all(b"kill\r\nx\r\n").unwrap();
    expect_bytes(&client, b"kill\r\n");
    expect_closed(&client);
    proxy.wait_for("both sessions are over", |c| c.clients == 0);
}

/// Redis sends an error and closes without reading the request, which causes a reset.
#[test]
fn the_last_bytes_of_a_master_are_delivered() {
    let server = TestServer::start(|mut stream: TcpStream| {
        let _ = stream.peek(&mut [0]);
        stream.write_all(MAX_CLIENTS_ERROR.as_bytes()).unwrap();
    });
    let proxy = TestProxy::forwarding_to(server.addr);
    for _ in 0..50 {
        let mut client = proxy.client();
        client.write_all(b"HELLO 3\r\n").unwrap();
        expect_bytes(&client, MAX_CLIENTS_ERROR.as_bytes());
    }
}

#[test]
fn the_close_of_a_client_reaches_a_silent_master() {
    let (sender, observed) = mpsc::channel();
    let server = TestServer::start(move |stream| sender.send(read_once(&stream)).unwrap());
    let proxy = TestProxy::forwarding_with(server.addr, disable_sharing);
    drop(proxy.client());
    let observed = observed.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(observed, Ok(0) | Err(ErrorKind::ConnectionReset)), "{observed:?}");
    proxy.wait_for("the session is over", |c| c.clients == 0);
}

/// The first byte is held back, because it could begin the `-UNBLOCKED` of a demoted master.
#[test]
fn an_error_in_two_chunks_is_delivered() {
    let master = FakeMaster::never_answering("BLPOP");
    let (proxy, mut client) = proxy_with_client_using(&master, disable_sharing);
    client.send(&["BLPOP", "key", "0"]);
    master.await_request("BLPOP key 0");
    master.push("-");
    proxy.settle();
    client.expect_silence("the rest of the error is missing");
    master.push("ERR no\r\n");
    assert_eq!(client.reply(), "-ERR no");
}

/// PHP applications connect for every request. The side that closes first keeps its port in
/// TIME_WAIT for a minute, so a proxy that closed first would run out of ports.
#[test]
fn short_connections_use_up_no_ports() {
    const PORTS: usize = 500;
    const CONNECTIONS: usize = 4 * PORTS;
    /// The clients connect to several addresses, so that their own ports do not run out.
    const ADDRESSES: usize = 8;
    const THREADS: usize = 4;

    if !isolate() {
        return;
    }
    configure(&format!(
        "cd /proc/sys/net/ipv4; echo 20001 {} >ip_local_port_range; echo 0 >tcp_tw_reuse",
        20_000 + PORTS
    ));

    let request_count = Arc::new(AtomicUsize::new(0));
    let counted = request_count.clone();
    let master = TestServer::start(move |stream| serve_counting(stream, &counted));
    // Without ports, a client gets an error after `--hold-timeout`, long before TIME_WAIT ends.
    let proxy = TestProxy::forwarding_with(master.addr, |settings| {
        settings.listen = vec![SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))];
        settings.timers.late_reply_timeout = HOUR;
    });
    let port = proxy.addr().port();
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            scope.spawn(move || {
                for n in (thread..CONNECTIONS).step_by(THREADS) {
                    let host = 1 + (n / THREADS % ADDRESSES) as u8;
                    one_shot_request(SocketAddr::from(([127, 0, 0, host], port)), n);
                }
            });
        }
    });
    wait::until("all requests are executed, also those of clients that did not wait", || {
        request_count.load(Ordering::SeqCst) == CONNECTIONS
    });
}

/// Sends one request on a new connection, and leaves in a way that depends on `n`.
fn one_shot_request(addr: SocketAddr, n: usize) {
    let mut client = dial(addr);
    match n % 5 {
        // The client sends QUIT and waits for the end of file.
        0 => {
            client.write_all(b"SET a 1\r\nQUIT\r\n").unwrap();
            assert_eq!(read_all(&client), "+OK\r\n+OK\r\n", "connection {n}");
        }
        // The client closes its sending side first.
        1 => {
            client.write_all(b"SET a 1\r\n").unwrap();
            client.shutdown(Shutdown::Write).unwrap();
            assert_eq!(read_all(&client), "+OK\r\n", "connection {n}");
        }
        // The client does not wait for the reply.
        2 => client.write_all(b"SET a 1\r\n").unwrap(),
        _ => {
            client.write_all(b"SET a 1\r\n").unwrap();
            expect_bytes(&client, b"+OK\r\n");
        }
    }
}

/// Answers inline requests with `OK`, counts the SETs, and closes after QUIT.
fn serve_counting(mut stream: TcpStream, request_count: &AtomicUsize) {
    let (mut received, mut buffer) = (Vec::new(), [0; 256]);
    while let Ok(count @ 1..) = stream.read(&mut buffer) {
        received.extend_from_slice(&buffer[..count]);
        while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = received.drain(..=end).collect();
            request_count.fetch_add(usize::from(line.starts_with(b"SET")), Ordering::SeqCst);
            if stream.write_all(b"+OK\r\n").is_err() || line.starts_with(b"QUIT") {
                return;
            }
        }
    }
}

/// A TLS server closes by itself after the client's last record. If the proxy forwarded the
/// client's end of file at once, it would close first, and its port would stay in TIME_WAIT.
#[test]
fn the_end_of_tls_is_left_to_the_master() {
    for master_closes in [true, false] {
        let master = TestServer::start(|mut stream| {
            let mut record = [0; 4];
            while stream.read_exact(&mut record).is_ok() && record != *b"\x15end" {}
        });
        let proxy = TestProxy::forwarding_with(master.addr, |settings| {
            if master_closes {
                settings.timers.late_reply_timeout = HOUR;
            }
        });
        let mut client = proxy.client();
        client.write_all(b"\x16hel").unwrap();
        client.write_all(if master_closes { b"\x15end" } else { b"more" }).unwrap();
        drop(client);
        proxy.wait_for("the session is over", |c| (c.accepted_total, c.clients) == (1, 0));
        // TIME_WAIT lasts a minute, so this wait cannot outlast it.
        wait::until("the side that closed first is in TIME_WAIT", || {
            is_in_time_wait(master.addr) != master_closes
        });
    }
}

/// Whether a connection to this address is in TIME_WAIT on the side that opened it.
fn is_in_time_wait(addr: SocketAddr) -> bool {
    let SocketAddr::V4(addr) = addr else { panic!("{addr} is not IPv4") };
    let remote = format!("{:08X}:{:04X}", u32::from_ne_bytes(addr.ip().octets()), addr.port());
    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, _, to, "06", ..] if to == remote)
    })
}

/// Each direction needs one wait, one receive and one send. No call may find nothing to do, or wake
/// another thread.
#[test]
fn a_small_round_trip_takes_six_system_calls() {
    const ROUND_TRIPS: u32 = 400;
    /// Calls for the start and the end of the worker and of the session, and for timers.
    const OVERHEAD_SYSCALLS: u32 = 40;
    if !has_program("strace") {
        return;
    }
    let server = TestServer::start(|mut stream| {
        let mut buffer = [0; 64];
        while matches!(stream.read(&mut buffer), Ok(1..)) {
            if stream.write_all(b"+PONG\r\n").is_err() {
                return;
            }
        }
    });
    let dir = temp_dir();
    let trace = dir.join("trace");
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-e", "signal=none", "-o"]).arg(&trace);
    let mut child = ChildProxy::start(&mut strace, true);
    child.forward_to(server.addr);
    let worker: u32 = child.run("worker-thread").parse().unwrap();
    let mut client = dial(child.addr);
    for _ in 0..ROUND_TRIPS {
        client.write_all(b"PING\r\n").unwrap();
        expect_bytes(&client, b"+PONG\r\n");
    }
    child.stop();
    let text = std::fs::read_to_string(&trace).unwrap();

    let calls = count_syscalls(&text, worker);
    let count = |name: &str| calls.get(name).copied().unwrap_or_default();
    for name in ["epoll_wait", "recvfrom", "sendto"] {
        let expected = 2 * ROUND_TRIPS..=2 * ROUND_TRIPS + OVERHEAD_SYSCALLS;
        assert!(expected.contains(&count(name)), "{name}: {calls:?}");
    }
    let all: u32 = calls.values().sum();
    assert!(all <= 6 * ROUND_TRIPS + 4 * OVERHEAD_SYSCALLS, "{calls:?}");
    assert!(count("futex") <= OVERHEAD_SYSCALLS, "{calls:?}");
    let would_block =
        text.lines().filter(|line| is_from_thread(line, worker) && line.contains("EAGAIN")).count();
    assert!(would_block <= 4, "{would_block} calls found nothing to do");
}

/// How often this thread made each system call, according to the output of `strace -f`.
fn count_syscalls(trace: &str, thread: u32) -> BTreeMap<&str, u32> {
    let mut calls = BTreeMap::new();
    for line in
        trace.lines().filter(|line| is_from_thread(line, thread) && !line.contains(" resumed>"))
    {
        let call = line.split_whitespace().nth(1).and_then(|rest| rest.split('(').next());
        *calls.entry(call.unwrap_or_default()).or_default() += 1;
    }
    calls
}

fn is_from_thread(line: &str, thread: u32) -> bool {
    line.split_whitespace().next().is_some_and(|first| first.parse() == Ok(thread))
}
