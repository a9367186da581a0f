//! The routes `Hold`, `Forward` and `Refuse`: what each does to new clients, and to sessions that
//! may not move. `hold.rs` has `HoldAtMaster`, and `master_change/` the sessions that move.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use hive_election::Route;
use hive_test_support::process::StopOnDrop;

use crate::support::*;

#[test]
fn a_held_client_is_served_when_there_is_a_master() {
    let (proxy, server) = (TestProxy::start(), TestServer::echo());
    let mut clients: Vec<_> = (0..50).map(|_| proxy.client()).collect();
    // Half of the clients send before they are held, and the others afterwards.
    clients.iter_mut().step_by(2).for_each(|client| client.write_all(b"early\r\n").unwrap());
    proxy.wait_for("all clients are held", |c| c.held == 50);
    assert_eq!(proxy.counters().bytes_up, 0);
    clients
        .iter_mut()
        .skip(1)
        .step_by(2)
        .for_each(|client| client.write_all(b"held!\r\n").unwrap());
    proxy.set_route(forward_route(1, server.addr));
    clients.iter().step_by(2).for_each(|client| expect_bytes(client, b"early\r\n"));
    clients.iter().skip(1).step_by(2).for_each(|client| expect_bytes(client, b"held!\r\n"));
    clients.iter().for_each(ping);
    assert_eq!(proxy.counters().held, 0);
}

#[test]
fn a_client_held_for_too_long_gets_an_error() {
    let started = Instant::now();
    let proxy = TestProxy::start_with(set_short_hold_timeout);
    let mut client = proxy.client();
    // Unread bytes must not turn the close into a reset that overtakes the error.
    client.write_all(&[b'x'; 10_000]).unwrap();
    let text = read_all(&client);
    assert_hold_timed_out(&text, "no_master", started);
    assert!(text.ends_with(" (redis-hive)\r\n"), "{text}");
    drop(client);
    proxy.wait_for("the client has left", |c| (c.clients, c.held, c.refused_total) == (0, 0, 1));
}

#[test]
fn a_refused_client_gets_the_reason_in_one_line() {
    let proxy = TestProxy::start();
    let held = proxy.client();
    proxy.wait_for("the client is held", |c| c.held == 1);
    proxy.set_route(refuse_route("this hive stops\r\n+OK"));
    assert_eq!(read_all(&held), "-MASTERDOWN this hive stops  +OK\r\n");
    assert_eq!(read_all(&proxy.client()), "-MASTERDOWN this hive stops  +OK\r\n");
}

#[test]
fn a_refused_client_that_never_stops_sending_is_closed() {
    let proxy = TestProxy::start();
    let noise = proxy.client();
    proxy.wait_for("the client is held", |c| c.held == 1);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The write fails when the proxy closes the connection.
            assert!(BytePattern::new(8).write(&noise, usize::MAX).is_err());
        });
        proxy.set_route(refuse_route("no"));
        proxy.wait_for("the client is closed", |c| c.clients == 0);
    });
}

#[test]
fn a_held_client_that_disconnects_is_forgotten() {
    let (proxy, server) = (TestProxy::start(), TestServer::echo());
    let (closes, resets) = (proxy.client(), proxy.client());
    proxy.wait_for("both clients are held", |c| c.held == 2);
    drop(closes);
    proxy.wait_for("one client has left", |c| (c.clients, c.held) == (1, 1));
    close_with_reset(resets);
    proxy.wait_for("both clients have left", |c| (c.clients, c.held) == (0, 0));
    proxy.set_route(forward_route(1, server.addr));
    ping(&proxy.client());
    assert_eq!(server.accepted(), 1);
}

/// These clients have given up. Their requests must not be forwarded, even if the worker learns of
/// the disconnections and of the route at the same time.
#[test]
fn the_request_of_a_held_client_that_closed_is_not_forwarded() {
    let server = TestServer::echo();
    for round in 0..20 {
        let proxy = TestProxy::start_with(|settings| settings.threads = 1);
        let mut clients: Vec<_> = (0..50).map(|_| proxy.client()).collect();
        clients.iter_mut().for_each(|client| client.write_all(b"SET given up\r\n").unwrap());
        proxy.wait_for("all clients are held", |c| c.held == 50);
        clients.iter().for_each(|client| client.shutdown(Shutdown::Write).unwrap());
        proxy.set_route(forward_route(1, server.addr));
        proxy.wait_for("the clients have left", |c| c.clients == 0);
        assert_eq!(proxy.counters().bytes_up, 0, "round {round}");
        clients.iter().for_each(expect_closed);
    }
}

#[test]
fn many_clients_are_cut_at_once_and_new_ones_reach_the_new_master() {
    let (old, new) = (TestServer::echo(), TestServer::echo());
    let proxy = TestProxy::forwarding_to(old.addr);
    let clients: Vec<_> = (0..MANY_CLIENTS).map(|_| proxy.client()).collect();
    clients.iter().for_each(ping);
    proxy.set_route(forward_route(2, new.addr));
    clients.iter().for_each(expect_reset);
    old.await_no_connections();
    assert_eq!(proxy.counters().cut_total, clients.len() as u64);
    ping(&proxy.client());
    assert_eq!(new.accepted(), 1);
}

/// The clients write without a pause, and use another byte once the new route is applied.
#[test]
fn nothing_reaches_the_old_master_after_a_route_is_applied() {
    const EARLY: u8 = b'e';
    const LATE: u8 = b'L';
    for next in [Route::Hold, refuse_route("no"), Route::Hold, refuse_route("no")] {
        let got_late_byte = Arc::<AtomicBool>::default();
        let flag = got_late_byte.clone();
        let old = TestServer::start(move |mut stream| {
            let mut buffer = vec![0; 64 * 1024];
            stream.write_all(b"ready").unwrap();
            while let Ok(size @ 1..) = stream.read(&mut buffer) {
                flag.fetch_or(buffer[..size].contains(&LATE), Ordering::SeqCst);
            }
        });
        let proxy = TestProxy::forwarding_with(old.addr, disable_sharing);
        let (is_applied, stop) = (AtomicBool::new(false), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let _stop_guard = StopOnDrop(&stop);
            for _ in 0..8 {
                scope.spawn(|| {
                    let mut client = proxy.client();
                    expect_bytes(&client, b"ready");
                    let byte = || if is_applied.load(Ordering::SeqCst) { LATE } else { EARLY };
                    while !stop.load(Ordering::SeqCst) {
                        if client.write_all(&[byte(); 500]).is_err() {
                            break;
                        }
                    }
                });
            }
            proxy.wait_for("all clients write", |c| c.bytes_down == 40 && c.bytes_up > 1_000_000);
            proxy.set_route(next.clone());
            is_applied.store(true, Ordering::SeqCst);
            proxy.wait_for("all sessions are cut", |c| c.cut_total == 8);
        });
        old.await_no_connections();
        assert!(!got_late_byte.load(Ordering::SeqCst), "{next:?}");
    }
}

#[test]
fn the_same_master_in_a_new_epoch_keeps_its_clients() {
    let (proxy, server) = (TestProxy::start(), TestServer::echo());
    proxy.set_route(forward_route(1, server.addr));
    let client = proxy.client();
    ping(&client);
    proxy.set_route(forward_route(2, server.addr));
    ping(&client);
    assert_eq!(proxy.counters().cut_total, 0);
    // A Redis that has restarted at the same address is another master.
    proxy.set_route(forward_route_with_run(3, server.addr, 9));
    expect_reset(&client);
    ping(&proxy.client());
}

#[test]
fn a_route_of_an_older_epoch_is_ignored() {
    let (proxy, new, old) = (TestProxy::start(), TestServer::echo(), TestServer::echo());
    proxy.set_route(forward_route(5, new.addr));
    let client = proxy.client();
    ping(&client);
    proxy.set_route(forward_route(4, old.addr));
    ping(&client);
    ping(&proxy.client());
    // `Route::Hold` has no epoch, so the proxy has to remember the last one.
    proxy.set_route(Route::Hold);
    expect_reset(&client);
    proxy.set_route(forward_route(4, old.addr));
    let held = proxy.client();
    proxy.wait_for("the client is held", |c| c.held == 1);
    proxy.set_route(forward_route(5, new.addr));
    ping(&held);
    assert_eq!(old.accepted(), 0);
}

#[test]
fn clients_wait_for_a_master_that_accepts_no_connections_yet() {
    let addr = reserved_addr();
    let proxy = TestProxy::forwarding_to(addr);
    let mut clients: Vec<_> = (0..20).map(|_| proxy.client()).collect();
    clients.iter_mut().for_each(|client| client.write_all(b"hello\r\n").unwrap());
    proxy.wait_for("all clients are held", |c| c.held == 20);
    drop(clients.pop());
    proxy.wait_for("one client has left", |c| c.clients == 19);
    let server = TestServer::start_at(addr, echo);
    clients.iter().for_each(|client| expect_bytes(client, b"hello\r\n"));
    assert_eq!(proxy.counters().refused_total, 0);
    // Each client has one connection, and each of the two workers has probed once.
    assert!(server.accepted() <= 19 + 2, "{}", server.accepted());
}

#[test]
fn a_master_that_never_accepts_connections_leads_to_an_error() {
    let (addr, started) = (reserved_addr(), Instant::now());
    let proxy = TestProxy::forwarding_with(addr, set_short_hold_timeout);
    let mut client = proxy.client();
    client.write_all(b"PING\r\n").unwrap();
    let text = read_all(&client).replace(&addr.to_string(), "[master]");
    assert_hold_timed_out(&text, "master_unreachable", started);
}

/// Every id is reported in order, even if a newer route replaced it before a worker saw it, or if
/// the proxy has ended.
#[test]
fn superseded_routes_are_reported_as_applied() {
    let (proxy, server) = (TestProxy::start(), TestServer::echo());
    proxy.set_routes_at_once(
        (0..500).flat_map(|epoch| [Route::Hold, forward_route(epoch, server.addr)]),
    );
    proxy.shutdown();
    proxy.set_route(Route::Hold);
}
