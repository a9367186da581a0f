//! The gate, which stops all forwarding when the lease ends or the control plane is silent.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hive_election::Route;
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;

use crate::support::*;

/// Closes and opens the gate ten times while clients and master send data. `close` and `open` get
/// the number of the round.
fn assert_closed_gate_stops_all(close: impl Fn(&TestProxy, u64), open: impl Fn(&TestProxy, u64)) {
    const CLIENTS: u64 = 40;
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_with(server.addr, |settings| {
        (settings.threads, settings.needs_refresh) = (3, true);
    });
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| proxy.client()).collect();
    clients.iter().for_each(ping);
    for round in 0..10 {
        // Bytes are counted after they are sent, so a client may be ahead of the counters.
        proxy.wait_for("all bytes are counted", |c| c.bytes_down == CLIENTS * (6 + 11 * round));
        close(&proxy, round);
        let before = proxy.counters();
        server.push(b"pushed");
        clients.iter_mut().for_each(|client| client.write_all(b"asked").unwrap());
        proxy.settle();
        expect_silence(&clients[round as usize], "the gate is closed");
        assert_eq!(proxy.counters(), before, "round {round}");
        open(&proxy, round);
        for client in &mut clients {
            let mut both = [0; 11];
            client.read_exact(&mut both).unwrap();
            assert!(&both == b"pushedasked" || &both == b"askedpushed", "round {round}");
        }
    }
    // If the master changes while the gate is closed, data that a session has read is dropped.
    close(&proxy, 0);
    let before = proxy.counters().bytes_up;
    clients.iter_mut().for_each(|client| client.write_all(b"stale").unwrap());
    proxy.settle();
    proxy.set_route(Route::Hold);
    clients.iter().for_each(expect_reset);
    assert_eq!(proxy.counters().bytes_up, before);
}

#[test]
fn nothing_passes_in_either_direction_after_the_lease_has_ended() {
    assert_closed_gate_stops_all(
        |proxy, round| {
            let end = boot_time() + Duration::from_millis(round % 3 * 5);
            proxy.set_lease(Some(end));
            wait::until("the lease ends", || boot_time() >= end);
        },
        |proxy, round| proxy.set_lease((round % 2 == 0).then(|| boot_time() + HOUR)),
    );
}

/// Another node may have become the master while this process was stopped.
#[test]
fn nothing_passes_in_either_direction_without_a_refresh() {
    assert_closed_gate_stops_all(
        |proxy, _| proxy.refresh_gate(boot_time()),
        |proxy, _| proxy.refresh_gate(boot_time() + HOUR),
    );
}

#[test]
fn a_shorter_lease_replaces_a_longer_one() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_to(server.addr);
    let mut client = proxy.client();
    proxy.set_lease(Some(boot_time() + HOUR));
    ping(&client);
    proxy.set_lease(Some(boot_time() - Duration::from_secs(1)));
    client.write_all(b"asked").unwrap();
    proxy.settle();
    expect_silence(&client, "the lease has ended");
    proxy.set_lease(None);
    expect_bytes(&client, b"asked");
}

#[test]
fn a_lease_and_a_refresh_are_both_needed() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.needs_refresh = true);
    proxy.set_lease(Some(boot_time() + HOUR));
    let mut client = proxy.client();
    ping(&client);
    proxy.set_lease(Some(boot_time()));
    client.write_all(b"asked").unwrap();
    proxy.refresh_gate(boot_time() + HOUR);
    proxy.settle();
    expect_silence(&client, "the lease has ended");
    proxy.refresh_gate(boot_time());
    proxy.set_lease(Some(boot_time() + HOUR));
    proxy.settle();
    expect_silence(&client, "the last refresh has expired");
    proxy.refresh_gate(boot_time() + HOUR);
    expect_bytes(&client, b"asked");
}

#[test]
fn new_clients_are_held_until_the_lease_is_renewed() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_to(server.addr);
    proxy.set_lease(Some(boot_time()));
    let mut clients: Vec<_> = (0..20).map(|_| proxy.client()).collect();
    clients.iter_mut().for_each(|client| client.write_all(b"early\r\n").unwrap());
    proxy.wait_for("all clients are held", |c| c.held == 20);
    assert_eq!(server.accepted(), 0);
    proxy.set_lease(Some(boot_time() + HOUR));
    clients.iter().for_each(|client| expect_bytes(client, b"early\r\n"));
    assert_eq!(proxy.counters().held, 0);
}

#[test]
fn a_new_client_gets_an_error_if_the_lease_is_not_renewed() {
    let (server, started) = (TestServer::echo(), Instant::now());
    let proxy = TestProxy::forwarding_with(server.addr, set_short_hold_timeout);
    proxy.set_lease(Some(boot_time()));
    let text = read_all(&proxy.client());
    assert_hold_timed_out(&text, "master_unconfirmed", started);
}

/// Clients connect and disconnect while leases end and are renewed as fast as possible.
#[test]
fn no_wake_up_is_lost() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.threads = 3);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for _ in 0..6 {
            let (addr, stop) = (proxy.addr(), &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    let client = dial(addr);
                    (0..20).for_each(|_| ping(&client));
                }
            });
        }
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(800) {
            proxy.set_lease(Some(boot_time()));
            std::thread::yield_now();
            proxy.set_lease(Some(boot_time() + Duration::from_millis(1)));
            std::thread::yield_now();
        }
        proxy.set_lease(None);
    });
    assert_eq!(proxy.counters().cut_total, 0);
    assert_eq!(proxy.counters().refused_total, 0);
}
