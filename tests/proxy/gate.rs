//! A lease: nothing passes after its end, in either direction, until it is renewed.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::support::*;

#[test]
fn nothing_passes_in_either_direction_after_its_end() {
    const CLIENTS: u64 = 40;
    let pusher = PushServer::start();
    let hive = TestProxy::start_with(|settings| settings.threads = 3);
    hive.set_route(forward_route(1, pusher.server.addr));
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| hive.client()).collect();
    clients.iter().for_each(ping);
    for round in 0..10 {
        // A chunk is counted just after it is sent.
        hive.wait_for("all is counted", |c| c.bytes_down == CLIENTS * (6 + 11 * round));
        let end = boot_time() + Duration::from_millis(round % 3 * 5);
        hive.proxy.set_lease(Some(end));
        wait::until("it ends", || boot_time() >= end);
        let before = hive.proxy.counters();
        pusher.push(b"pushed");
        clients.iter_mut().for_each(|client| client.write_all(b"asked").unwrap());
        clients.iter().step_by(13).for_each(|client| expect_silence(client, "the lease is over"));
        assert_eq!(hive.proxy.counters(), before, "round {round}");
        let renewed = boot_time() + TIMEOUT;
        hive.proxy.set_lease((round % 2 == 0).then_some(renewed));
        for client in &mut clients {
            // Two replies in either order.
            let mut both = [0; 11];
            client.read_exact(&mut both).unwrap();
            assert!(&both == b"pushedasked" || &both == b"askedpushed", "round {round}");
        }
    }
    // The session is closed while it waits, and data that it has read is dropped.
    hive.proxy.set_lease(Some(boot_time()));
    let before = hive.proxy.counters().bytes_up;
    clients.iter_mut().for_each(|client| client.write_all(b"stale").unwrap());
    hive.set_route(hive_election::Route::Hold);
    clients.iter().for_each(expect_reset);
    assert_eq!(hive.proxy.counters().bytes_up, before);
}

/// A previous, longer lease no longer applies.
#[test]
fn the_newest_lease_counts() {
    let server = TestServer::echo();
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, server.addr));
    let mut client = hive.client();
    hive.proxy.set_lease(Some(boot_time() + TIMEOUT));
    ping(&client);
    hive.proxy.set_lease(Some(boot_time() - Duration::from_secs(1)));
    client.write_all(b"asked").unwrap();
    expect_silence(&client, "the lease is over");
    hive.proxy.set_lease(None);
    expect_bytes(&client, b"asked");
}

/// Both conditions are needed: a lease, and a sign of life.
#[test]
fn a_lease_and_a_sign_of_life_are_both_needed() {
    let server = TestServer::echo();
    let hive = TestProxy::start_with(|settings| settings.needs_refresh = true);
    let (lease, touch) =
        (|time| hive.proxy.set_lease(Some(time)), |until| hive.proxy.refresh_gate(until));
    hive.set_route(forward_route(1, server.addr));
    lease(boot_time() + TIMEOUT);
    touch(boot_time() + TIMEOUT);
    let mut client = hive.client();
    ping(&client);
    lease(boot_time());
    client.write_all(b"asked").unwrap();
    touch(boot_time() + TIMEOUT);
    expect_silence(&client, "no lease");
    touch(boot_time());
    lease(boot_time() + TIMEOUT);
    expect_silence(&client, "no sign of life");
    touch(boot_time() + TIMEOUT);
    expect_bytes(&client, b"asked");
}

#[test]
fn new_clients_are_held_after_its_end() {
    let server = TestServer::echo();
    let hive =
        TestProxy::start_with(|settings| settings.hold_timeout = Duration::from_millis(1_500));
    hive.set_route(forward_route(1, server.addr));
    hive.proxy.set_lease(Some(boot_time()));
    let mut clients: Vec<_> = (0..20).map(|_| hive.client()).collect();
    clients.iter_mut().for_each(|client| client.write_all(b"early\r\n").unwrap());
    hive.wait_for("all are held", |c| c.held == 20);
    assert_eq!(server.accepted(), 0);
    hive.proxy.set_lease(Some(boot_time() + TIMEOUT));
    clients.iter().for_each(|client| expect_bytes(client, b"early\r\n"));
    assert_eq!(hive.proxy.counters().held, 0);
    hive.proxy.set_lease(Some(boot_time()));
    let text = read_all(&hive.client());
    assert!(text.starts_with("-MASTERDOWN no node has confirmed the master for 1.5 s"), "{text}");
}

/// Leases end and return as fast as possible, while clients connect and disconnect. All are served.
#[test]
fn no_wake_up_is_lost() {
    let server = TestServer::echo();
    let hive = TestProxy::start_with(|settings| settings.threads = 3);
    hive.set_route(forward_route(1, server.addr));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for _ in 0..6 {
            let (addr, stop) = (hive.proxy.addresses()[0], &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    let client = dial(addr);
                    (0..20).for_each(|_| ping(&client));
                }
            });
        }
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(800) {
            hive.proxy.set_lease(Some(boot_time()));
            std::thread::yield_now();
            hive.proxy.set_lease(Some(boot_time() + Duration::from_millis(1)));
            std::thread::yield_now();
        }
        hive.proxy.set_lease(None);
    });
    assert_eq!(hive.proxy.counters().cut_total, 0);
    assert_eq!(hive.proxy.counters().refused_total, 0);
}
