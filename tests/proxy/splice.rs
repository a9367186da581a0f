//! Large values, which the proxy moves through pipes with `splice(2)`, or copies. Both paths must
//! deliver the same bytes, and end in the same way.

use std::io;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use hive_election::Route;
use hive_test_support::prerequisites::has_program;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::support::*;

const BULK_BYTES: usize = 20_000_000;

/// Runs `test` once with pipes and once without, each time with a new server. The proxy has one
/// worker and no pool.
fn with_splice_and_copy(server: impl Fn() -> TestServer, test: impl Fn(&TestProxy, &TestServer)) {
    for splice in [true, false] {
        let server = server();
        let proxy = TestProxy::forwarding_with(server.addr, |settings| {
            (settings.splice, settings.threads, settings.shared_pool) = (splice, 1, false);
        });
        test(&proxy, &server);
        let spliced = proxy.counters().bytes_spliced;
        assert_eq!(spliced > 0, splice, "{spliced} bytes went through pipes");
    }
}

#[test]
fn values_of_all_sizes_arrive_unchanged_both_ways() {
    let sizes = [0, 1, 100, 16_383, 65_536, 70_000, 262_144, 300_001, 1_048_576, 10_000_000, 5];
    with_splice_and_copy(echo_server, |proxy, _| {
        let clients: Vec<_> = (0..4).map(|_| proxy.client()).collect();
        std::thread::scope(|scope| {
            for (n, client) in clients.iter().enumerate() {
                let each = move || (0..3).flat_map(move |_| sizes).skip(n);
                scope.spawn(move || {
                    each().for_each(|size| send_echo_request(client, size as u64, size).unwrap());
                    client.shutdown(Shutdown::Write).unwrap();
                });
                scope.spawn(move || {
                    each().for_each(|size| expect_bulk_reply(client, size as u64, size));
                    expect_eof(client);
                });
            }
        });
        drop(clients);
        proxy.wait_for("all clients have left", |c| c.clients == 0);
        let counters = proxy.counters();
        assert!(counters.bytes_up > counters.bytes_down && counters.bytes_down > 100_000_000);
    });
}

#[test]
fn a_half_closed_client_still_gets_its_reply() {
    let server = || {
        TestServer::start(|stream| {
            expect_echo_request(&stream, 1, BULK_BYTES);
            expect_eof(&stream);
            send_bulk_reply(&stream, 2, BULK_BYTES).unwrap();
        })
    };
    with_splice_and_copy(server, |proxy, _| {
        let client = proxy.client();
        send_echo_request(&client, 1, BULK_BYTES).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        expect_bulk_reply(&client, 2, BULK_BYTES);
        expect_eof(&client);
        proxy.wait_for("the session is over", |c| c.clients == 0);
    });
}

/// The master closes its sending side while a request is outstanding.
#[test]
fn a_half_closed_master_still_gets_the_rest() {
    let (tx, rx) = mpsc::channel();
    let server = move || {
        let tx = tx.clone();
        TestServer::start(move |stream| {
            expect_echo_request(&stream, 3, 10);
            send_bulk_reply(&stream, 3, BULK_BYTES).unwrap();
            expect_echo_request(&stream, 4, 10);
            stream.shutdown(Shutdown::Write).unwrap();
            expect_echo_request(&stream, 5, BULK_BYTES);
            expect_eof(&stream);
            tx.send(()).unwrap();
        })
    };
    with_splice_and_copy(server, |proxy, _| {
        let client = proxy.client();
        send_echo_request(&client, 3, 10).unwrap();
        expect_bulk_reply(&client, 3, BULK_BYTES);
        send_echo_request(&client, 4, 10).unwrap();
        expect_eof(&client);
        send_echo_request(&client, 5, BULK_BYTES).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        rx.recv_timeout(TIMEOUT).expect("the master has received all bytes");
    });
}

#[test]
fn a_client_that_does_not_read_stops_only_its_own_session() {
    with_splice_and_copy(echo_server, |proxy, _| {
        let (slow, other) = (proxy.client(), proxy.client());
        std::thread::scope(|scope| {
            scope.spawn(|| send_echo_request(&slow, 7, FLOOD_BYTES).unwrap());
            proxy.wait_for("the echo has begun", |c| c.bytes_down > 0);
            proxy.wait_for_backpressure(&slow);
            (0..20).for_each(|_| round_trip(&other));
            expect_bulk_reply(&slow, 7, FLOOD_BYTES);
        });
        round_trip(&slow);
    });
}

#[test]
fn a_master_connection_that_does_not_read_stops_only_its_own_client() {
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Arc::new(Mutex::new(resumed));
    let server = move || {
        let resumed = resumed.clone();
        TestServer::start(move |stream| {
            while let Some(size) = read_echo_size(&mut BufReader::with_capacity(1, &stream)) {
                if size == FLOOD_BYTES as u64 {
                    resumed.lock().unwrap().recv().unwrap();
                }
                BytePattern::new(size).read_and_verify(&stream, size as usize);
                expect_bytes(&stream, b"\r\n");
                send_bulk_reply(&stream, size, size as usize).unwrap();
            }
        })
    };
    with_splice_and_copy(server, |proxy, _| {
        let (stuck, other, seed) = (proxy.client(), proxy.client(), FLOOD_BYTES as u64);
        std::thread::scope(|scope| {
            scope.spawn(|| send_echo_request(&stuck, seed, FLOOD_BYTES).unwrap());
            proxy.wait_for_backpressure(&stuck);
            (0..20).for_each(|_| round_trip(&other));
            resume.send(()).unwrap();
            expect_bulk_reply(&stuck, seed, FLOOD_BYTES);
        });
    });
}

/// There are more resets than a worker has pipes, so a leaked pipe would end all splicing.
#[test]
fn a_reset_of_the_client_in_a_value_resets_the_master_connection() {
    let (observed, observed_rx) = mpsc::channel();
    let server = move || {
        let observed = observed.clone();
        TestServer::start(move |stream: TcpStream| {
            let end = std::io::copy(&mut &stream, &mut std::io::sink());
            observed.send(end.map_err(|error| error.kind())).unwrap();
        })
    };
    with_splice_and_copy(server, |proxy, _| {
        for _ in 0..50 {
            let mut client = proxy.client();
            client.write_all(b"*2\r\n$4\r\nECHO\r\n$9999999\r\n").unwrap();
            BytePattern::new(1).write(&client, 2_000_000).unwrap();
            close_with_reset(client);
            let observed = observed_rx.recv_timeout(TIMEOUT).unwrap();
            assert_eq!(observed, Err(ErrorKind::ConnectionReset));
        }
        proxy.wait_for("all sessions are over", |c| c.clients == 0);
        let before = proxy.counters().bytes_spliced;
        let client = proxy.client();
        send_echo_request(&client, 2, BULK_BYTES).unwrap();
        drop(client);
        let request_len = echo_request_header(BULK_BYTES).len() + BULK_BYTES + 2;
        assert_eq!(observed_rx.recv_timeout(TIMEOUT).unwrap(), Ok(request_len as u64));
        proxy.wait_for("pipes are still used", |c| c.bytes_spliced > before || before == 0);
    });
}

#[test]
fn the_received_part_of_a_reply_is_delivered_when_the_master_closes() {
    for resets in [false, true] {
        let server = move || {
            TestServer::start(move |mut stream: TcpStream| {
                expect_echo_request(&stream, 1, 3);
                stream.write_all(b"$99999999\r\n").unwrap();
                BytePattern::new(4).write(&stream, 5_000_000).unwrap();
                if resets {
                    close_with_reset(stream);
                }
            })
        };
        with_splice_and_copy(server, |proxy, _| {
            let mut client = proxy.client();
            send_echo_request(&client, 1, 3).unwrap();
            expect_bytes(&client, b"$99999999\r\n");
            let mut received = Vec::new();
            let end = client.read_to_end(&mut received);
            let mut expected = vec![0; received.len()];
            BytePattern::new(4).fill(&mut expected);
            assert!(received == expected, "the bytes have changed");
            if !resets {
                end.expect("the client gets an end of file");
                assert_eq!(received.len(), 5_000_000);
            }
            drop(client);
            proxy.wait_for("the session is over", |c| c.clients == 0);
        });
    }
}

#[test]
fn a_closed_gate_stops_a_value_in_the_middle() {
    const PART_BYTES: usize = 2_000_000;
    /// These bytes fit into the socket buffers while the proxy reads nothing.
    const STOPPED_BYTES: usize = 50_000;
    const PARTS: usize = 5;
    const SIZE: usize = PARTS * (PART_BYTES + STOPPED_BYTES);
    for splice in [true, false] {
        let server = echo_server();
        let proxy = TestProxy::forwarding_with(server.addr, |settings| {
            (settings.splice, settings.needs_refresh, settings.threads) = (splice, true, 1);
        });
        let (client, mut pattern) = (proxy.client(), BytePattern::new(3));
        std::thread::scope(|scope| {
            scope.spawn(|| expect_bulk_reply(&client, 3, SIZE));
            (&client).write_all(echo_request_header(SIZE).as_bytes()).unwrap();
            for part in 0..PARTS {
                pattern.write(&client, PART_BYTES).unwrap();
                let written = (PART_BYTES + part * (PART_BYTES + STOPPED_BYTES)) as u64;
                proxy.wait_for("the part is forwarded", |c| c.bytes_up >= written);
                proxy.refresh_gate(boot_time());
                // A write that had begun before the gate closed is counted after this.
                proxy.settle();
                let before = proxy.forwarded_bytes();
                pattern.write(&client, STOPPED_BYTES).unwrap();
                proxy.settle();
                assert_eq!(proxy.forwarded_bytes(), before, "part {part}");
                proxy.refresh_gate(boot_time() + HOUR);
            }
            (&client).write_all(b"\r\n").unwrap();
        });
        assert_eq!(proxy.counters().bytes_spliced > 0, splice);
    }
}

#[test]
fn another_route_cuts_a_value_in_the_middle() {
    let received = Arc::<AtomicU64>::default();
    let server = || {
        let received = received.clone();
        TestServer::start(move |mut stream| {
            let mut buffer = [0; 100_000];
            while let Ok(size @ 1..) = stream.read(&mut buffer) {
                received.fetch_add(size as u64, Ordering::SeqCst);
            }
        })
    };
    with_splice_and_copy(server, |proxy, server| {
        let client = proxy.client();
        (&client).write_all(echo_request_header(1_000_000_000).as_bytes()).unwrap();
        std::thread::scope(|scope| {
            // The value never becomes complete, however late the route changes.
            scope.spawn(|| {
                if BytePattern::new(3).write(&client, 500_000_000).is_ok() {
                    expect_reset(&client);
                }
            });
            wait::until("a part of the value arrives", || {
                received.load(Ordering::SeqCst) > 1_000_000
            });
            proxy.set_route(Route::Hold);
            let forwarded = proxy.counters().bytes_up;
            proxy.wait_for("the session is cut", |c| (c.clients, c.cut_total) == (0, 1));
            server.await_no_connections();
            assert_eq!(proxy.counters().bytes_up, forwarded);
            assert!(received.swap(0, Ordering::SeqCst) <= forwarded);
        });
    });
}

/// A session with half a request at the master could not move, so a hold forwards the rest.
#[test]
fn a_hold_lets_a_value_finish_and_stops_the_next_request() {
    with_splice_and_copy(echo_server, |proxy, server| {
        let client = proxy.client();
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| expect_bulk_reply(&client, 1, BULK_BYTES));
            let mut client = &client;
            client.write_all(echo_request_header(BULK_BYTES).as_bytes()).unwrap();
            let mut pattern = BytePattern::new(1);
            pattern.write(client, BULK_BYTES / 2).unwrap();
            proxy.wait_for("a part of the value is forwarded", |c| c.bytes_up > 1_000_000);
            proxy.set_route(held_route(1, server.addr));
            pattern.write(client, BULK_BYTES - BULK_BYTES / 2).unwrap();
            client.write_all(b"\r\n*2\r\n$4\r\nECHO\r\n$1\r\nx\r\n").unwrap();
            reader.join().unwrap();
        });
        expect_silence(&client, "the client is held");
        proxy.set_route(forward_route(1, server.addr));
        expect_bytes(&client, b"$1\r\nx\r\n");
    });
}

/// A client that disconnects in the middle of a request is noticed at once, and other clients after
/// the hold.
#[test]
fn clients_that_disconnect_during_a_hold_are_forgotten() {
    with_splice_and_copy(echo_server, |proxy, server| {
        let clients: Vec<_> = (0..40).map(|_| proxy.client()).collect();
        clients.iter().for_each(round_trip);
        let (midway, between) = clients.split_at(20);
        for mut client in midway {
            client.write_all(b"*2\r\n$4\r\nECHO\r\n$999999\r\n").unwrap();
            BytePattern::new(1).write(client, 500_000).unwrap();
        }
        midway.iter().for_each(|client| expect_bytes(client, b"$999999\r\n"));
        // The first read of each value is a copy of at most 64 KiB, so this much needs pipes.
        proxy.wait_for("a part of the values is forwarded", |c| c.bytes_up > 2_000_000);
        proxy.set_route(held_route(1, server.addr));
        between.iter().for_each(|client| send_echo_request(client, 1, 100).unwrap());
        clients.into_iter().for_each(close_with_reset);
        proxy.wait_for("the clients with half a request have left", |c| c.clients == 20);
        proxy.set_route(forward_route(1, server.addr));
        proxy.wait_for("all clients have left", |c| c.clients == 0);
        assert_eq!(proxy.counters().cut_total, 0);
    });
}

#[test]
fn without_descriptors_for_a_pipe_values_are_copied() {
    let (server, mut child) = (echo_server(), ChildProxy::with_few_files(true));
    child.forward_to(server.addr);
    let client = dial(child.addr);
    round_trip(&client);
    assert_ne!(child.run("use-up-files"), "0");
    bulk_round_trip(&client);
    assert_eq!(child.run("spliced-bytes"), "0");
    child.stop();
}

/// A sandbox or a security policy may forbid `splice(2)`.
#[test]
fn where_splice_is_refused_values_are_copied() {
    if !has_program("strace") {
        return;
    }
    for error in ["EPERM", "EINVAL", "ENOSYS"] {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "signal=none", "-e", "trace=splice"]);
        strace.args(["-e", &format!("inject=splice:error={error}")]);
        let (server, mut child) = (echo_server(), ChildProxy::start(&mut strace, true));
        child.forward_to(server.addr);
        let client = dial(child.addr);
        // The first value meets the error, and the second one finds pipes disabled.
        bulk_round_trip(&client);
        bulk_round_trip(&client);
        assert_eq!(child.run("spliced-bytes"), "0", "{error}");
        child.stop();
    }
}

/// Echoes a value that the proxy would splice.
fn bulk_round_trip(client: &TcpStream) {
    std::thread::scope(|scope| {
        scope.spawn(|| send_echo_request(client, 5, 2_000_000).unwrap());
        expect_bulk_reply(client, 5, 2_000_000);
    });
}

/// Echoes a small value.
fn round_trip(client: &TcpStream) {
    send_echo_request(client, 8, 8).unwrap();
    expect_bulk_reply(client, 8, 8);
}

/// The beginning of an ECHO request, up to its value.
fn echo_request_header(size: usize) -> String {
    format!("*2\r\n$4\r\nECHO\r\n${size}\r\n")
}

/// Sends an ECHO request whose value is `size` bytes of the [`BytePattern`] with this seed.
fn send_echo_request(mut to: &TcpStream, seed: u64, size: usize) -> io::Result<()> {
    to.write_all(echo_request_header(size).as_bytes())?;
    BytePattern::new(seed).write(to, size)?;
    to.write_all(b"\r\n")
}

/// Sends the reply to [`send_echo_request`].
fn send_bulk_reply(mut to: &TcpStream, seed: u64, size: usize) -> io::Result<()> {
    to.write_all(format!("${size}\r\n").as_bytes())?;
    BytePattern::new(seed).write(to, size)?;
    to.write_all(b"\r\n")
}

fn expect_echo_request(from: &TcpStream, seed: u64, size: usize) {
    expect_bytes(from, b"*2\r\n$4\r\nECHO\r\n");
    expect_bulk_reply(from, seed, size);
}

fn expect_bulk_reply(from: &TcpStream, seed: u64, size: usize) {
    expect_bytes(from, format!("${size}\r\n").as_bytes());
    BytePattern::new(seed).read_and_verify(from, size);
    expect_bytes(from, b"\r\n");
}

/// A server that knows only ECHO, and sends each value back while it still receives it.
fn echo_server() -> TestServer {
    TestServer::start(|mut stream| {
        let Ok(mut from) = stream.try_clone().map(BufReader::new) else { return };
        while let Some(size) = read_echo_size(&mut from) {
            let head = stream.write_all(format!("${size}\r\n").as_bytes());
            let body = head.and_then(|()| io::copy(&mut (&mut from).take(size + 2), &mut stream));
            if body.is_err() {
                return;
            }
        }
        let _ = stream.shutdown(Shutdown::Write);
    })
}

/// Reads an [`echo_request_header`], and returns the size in it. `None` at the end of file.
fn read_echo_size(from: &mut impl BufRead) -> Option<u64> {
    let mut lines = [const { String::new() }; 4];
    for line in &mut lines {
        from.read_line(line).ok().filter(|&read| read > 0)?;
    }
    assert_eq!(lines[..3], ["*2\r\n", "$4\r\n", "ECHO\r\n"], "a request starts in the wrong place");
    lines[3].trim_end().strip_prefix('$')?.parse().ok()
}
