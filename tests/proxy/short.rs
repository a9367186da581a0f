//! Clients that connect for every request, as PHP applications do.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hive_test_support::prerequisites::skip_unless_ci;
use hive_test_support::wait;

use crate::support::*;

/// Connections, and the local ports that there are for those to the master.
const CONNECTIONS: usize = 20_000;
const LOCAL_PORT_RANGE: &str = "20000 24999";
/// Of the same machine, so that the ports of the clients are not what runs out.
const ADDRESSES: usize = 8;
const THREADS: usize = 4;
/// On a machine with other things to do.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// The side of a connection that closes first keeps its port for a minute.
#[test]
fn short_connections_use_up_no_ports() {
    let script = format!(
        "ip link set lo up && sysctl -qw net.ipv4.ip_local_port_range='{LOCAL_PORT_RANGE}' \
         net.ipv4.tcp_tw_reuse=0 && exec \"$@\""
    );
    let mut namespace_command = Command::new("unshare");
    namespace_command.args(["-rn", "sh", "-ec", &script, "sh"]);
    let mut probe = Command::new("unshare");
    let probe = probe.args(["-rn", "sh", "-ec", &script, "sh", "true"]).stderr(Stdio::null());
    if !probe.status().is_ok_and(|status| status.success()) {
        skip_unless_ci("this needs user namespaces, ip and sysctl");
        return;
    }
    let unused_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    ChildTest::start(&mut namespace_command, "short::child_with_few_ports", unused_addr)
        .assert_success();
}

/// At the end of TLS a master closes by itself. Told that its client is gone before that, this side would
/// be the first to close.
#[test]
fn the_end_of_tls_is_left_to_the_master() {
    let serve = |mut stream: TcpStream| {
        let mut received = [0; 4];
        while stream.read_exact(&mut received).is_ok() {
            if received == *b"\x15end" {
                return;
            }
        }
    };
    // Another test may have had the same port a moment ago.
    let mut masters = std::iter::repeat_with(|| TestServer::start(serve));
    let master = masters.find(|it| !is_in_time_wait(it.addr.port())).unwrap();
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, master.addr));
    for (count, last) in (1..).zip([&b"\x15end"[..], b"more"]) {
        let mut client = hive.client();
        client.write_all(b"\x16hel").unwrap();
        client.write_all(last).unwrap();
        drop(client);
        hive.wait_for("it is over", |c| (c.accepted_total, c.clients) == (count, 0));
        let stays_open = last == b"more";
        assert_eq!(is_in_time_wait(master.addr.port()), stays_open, "{last:?}");
    }
}

/// Whether a connection to this port is in TIME_WAIT on the side that opened it.
fn is_in_time_wait(port: u16) -> bool {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let remote = format!(":{port:04X}");
    table.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, _, to, "06", ..] if to.ends_with(&remote))
    })
}

/// The inside of [`short_connections_use_up_no_ports`]; does nothing by itself.
#[test]
#[ignore = "a part of another test"]
fn child_with_few_ports() {
    if std::env::var_os("HIVE_TEST_MASTER").is_none() {
        return;
    }
    let request_count = Arc::new(AtomicUsize::new(0));
    let counted = request_count.clone();
    let master = TestServer::start(move |stream| serve_counting(stream, &counted));
    let hive = TestProxy::start_with(|settings| {
        settings.listen = vec![SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))];
        settings.hold_timeout = MAX_DELAY;
    });
    hive.set_route(forward_route(1, master.addr));
    let port = hive.proxy.addresses()[0].port();
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            scope.spawn(move || {
                for n in (thread..CONNECTIONS).step_by(THREADS) {
                    let host = 1 + (n / THREADS % ADDRESSES) as u8;
                    let started = Instant::now();
                    one_shot_request(SocketAddr::from(([127, 0, 0, host], port)), n);
                    assert!(
                        started.elapsed() < MAX_DELAY,
                        "connection {n} took {:?}",
                        started.elapsed()
                    );
                }
            });
        }
    });
    wait::until("everything was done, asked for by whom ever", || {
        request_count.load(Ordering::SeqCst) == CONNECTIONS
    });
}

/// One request on a connection of its own, in one of the ways in which clients leave.
fn one_shot_request(addr: SocketAddr, n: usize) {
    let mut client = dial(addr);
    match n % 5 {
        // It says good-bye and waits for the end.
        0 => {
            client.write_all(b"SET a 1\r\nQUIT\r\n").unwrap();
            assert_eq!(read_all(&client), "+OK\r\n+OK\r\n", "connection {n}");
        }
        // It closes its sending side first.
        1 => {
            client.write_all(b"SET a 1\r\n").unwrap();
            client.shutdown(Shutdown::Write).unwrap();
            assert_eq!(read_all(&client), "+OK\r\n", "connection {n}");
        }
        // It does not wait for the reply.
        2 => client.write_all(b"SET a 1\r\n").unwrap(),
        _ => {
            client.write_all(b"SET a 1\r\n").unwrap();
            expect_bytes(&client, b"+OK\r\n");
        }
    }
}

/// A master that counts requests, and closes on command.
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
