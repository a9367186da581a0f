//! A held master: replies pass, requests wait, sessions stay.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_election::Route;
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;

use crate::support::*;

#[test]
fn requests_wait_and_replies_pass() {
    let pusher = PushServer::start();
    let addr = pusher.server.addr;
    let hive = TestProxy::start_with(|settings| settings.threads = 4);
    hive.set_route(forward_route(1, addr));
    let mut clients: Vec<_> = (0..64).map(|_| hive.client()).collect();
    // A line that is a reply too.
    clients.iter_mut().for_each(|client| client.write_all(b"+first\r\n").unwrap());
    clients.iter().for_each(|client| expect_bytes(client, b"+first\r\n"));
    for round in 0..10 {
        hive.set_route(held_route(1, addr));
        let before = hive.proxy.counters().bytes_up;
        clients.iter_mut().for_each(|client| client.write_all(b"+asked\r\n").unwrap());
        let pushed = b">1\r\n+pushed\r\n";
        pusher.push(pushed);
        clients.iter().for_each(|client| expect_bytes(client, pushed));
        clients.iter().step_by(20).for_each(|client| expect_silence(client, "it is held"));
        assert_eq!(hive.proxy.counters().bytes_up, before, "round {round}");
        hive.set_route(forward_route(1, addr));
        clients.iter().for_each(|client| expect_bytes(client, b"+asked\r\n"));
    }
    let counters = hive.proxy.counters();
    assert_eq!((counters.cut_total, counters.clients, counters.held), (0, 64, 0));
}

/// The last replies of a master that is about to be replaced may not be meant for its client. If
/// the protocol cannot be parsed, they wait for the end of the hold, like requests.
#[test]
fn what_cannot_be_read_waits_in_both_directions() {
    let pusher = PushServer::start();
    let addr = pusher.server.addr;
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, addr));
    let client = hive.client();
    ping(&client);
    for _ in 0..10 {
        hive.set_route(held_route(1, addr));
        pusher.push(b"pushed");
        expect_silence(&client, "it may say that the master has changed");
        hive.set_route(forward_route(1, addr));
        expect_bytes(&client, b"pushed");
    }
    hive.set_route(held_route(1, addr));
    pusher.push(b"pushed");
    hive.set_route(forward_route(2, TestServer::echo().addr));
    expect_reset(&client);
}

/// Clients write without a pause. After a hold is confirmed, no more data reaches the master. When
/// it ends, every client continues where it was.
#[test]
fn nothing_is_forwarded_after_the_confirmation_and_all_go_on() {
    const CLIENTS: usize = 12;
    let received: Arc<Mutex<Vec<Arc<AtomicU64>>>> = Arc::default();
    let list = received.clone();
    let server = TestServer::start(move |mut stream: TcpStream| {
        let count = Arc::<AtomicU64>::default();
        list.lock().unwrap().push(count.clone());
        let (mut pattern, mut buffer, mut right) = (BytePattern::new(1), [0; 10_000], [0; 10_000]);
        while let Ok(size @ 1..) = stream.read(&mut buffer) {
            pattern.fill(&mut right[..size]);
            assert!(buffer[..size] == right[..size], "wrong bytes");
            count.fetch_add(size as u64, Ordering::SeqCst);
        }
    });
    let each = || -> Vec<u64> {
        received.lock().unwrap().iter().map(|count| count.load(Ordering::SeqCst)).collect()
    };
    let hive = TestProxy::start_with(|settings| settings.threads = 4);
    hive.set_route(forward_route(1, server.addr));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for _ in 0..CLIENTS {
            let (client, stop) = (hive.client(), &stop);
            scope.spawn(move || {
                let mut pattern = BytePattern::new(1);
                while !stop.load(Ordering::SeqCst) && pattern.write(&client, 700).is_ok() {}
            });
        }
        wait::until("all write", || each().len() == CLIENTS && each().iter().all(|&n| n > 0));
        for round in 0..40 {
            hive.set_route(held_route(1 + round, server.addr));
            let passed = hive.proxy.counters().bytes_up;
            wait::until("what was passed on arrives", || each().iter().sum::<u64>() == passed);
            let at_hold = each();
            std::thread::sleep(Duration::from_millis(round % 4));
            assert_eq!(hive.proxy.counters().bytes_up, passed, "round {round}");
            assert_eq!(each(), at_hold, "round {round}");
            hive.set_route(forward_route(1 + round, server.addr));
            wait::until("every one of them goes on", || {
                each().iter().zip(&at_hold).all(|(now, earlier)| now > earlier)
            });
        }
    });
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// What was read before the hold and did not fit into the master's window waits as well.
#[test]
fn a_tail_waits_too() {
    const SIZE: usize = 30_000_000;
    let (go_tx, go_rx) = std::sync::mpsc::channel::<()>();
    let go_rx = Arc::new(Mutex::new(go_rx));
    let received = Arc::<AtomicU64>::default();
    let count = received.clone();
    let server = TestServer::start(move |stream| {
        go_rx.lock().unwrap().recv().unwrap();
        let mut pattern = BytePattern::new(1);
        for _ in 0..SIZE / 10_000 {
            pattern.read_and_verify(&stream, 10_000);
            count.fetch_add(10_000, Ordering::SeqCst);
        }
    });
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, server.addr));
    let client = hive.client();
    std::thread::scope(|scope| {
        scope.spawn(|| BytePattern::new(1).write(&client, SIZE).unwrap());
        let (mut last, mut since) = (0, Instant::now());
        wait::until("nothing more fits", || {
            let now = hive.proxy.counters().bytes_up;
            if now != last {
                (last, since) = (now, Instant::now());
            }
            last > 0 && since.elapsed() > Duration::from_millis(300)
        });
        hive.set_route(held_route(1, server.addr));
        let passed = hive.proxy.counters().bytes_up;
        go_tx.send(()).unwrap();
        wait::until("the master takes what it was sent", || {
            received.load(Ordering::SeqCst) >= passed / 10_000 * 10_000
        });
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(hive.proxy.counters().bytes_up, passed);
        hive.set_route(forward_route(1, server.addr));
        wait::until("the rest follows", || received.load(Ordering::SeqCst) == SIZE as u64);
    });
}

#[test]
fn another_run_master_or_no_route_cuts() {
    let (server, other) = (TestServer::echo(), TestServer::echo());
    let ends: [(Route, bool); 5] = [
        (forward_route_with_run(1, server.addr, 2), true),
        (held_route_with_run(1, server.addr, 2), true),
        (forward_route(2, other.addr), true),
        (Route::Hold, true),
        (held_route(2, server.addr), false),
    ];
    for (step, (end, cuts)) in ends.into_iter().enumerate() {
        let hive = TestProxy::start();
        hive.set_route(forward_route(1, server.addr));
        let mut client = hive.client();
        ping(&client);
        hive.set_route(held_route(1, server.addr));
        client.write_all(b"never forwarded").unwrap();
        let before = hive.proxy.counters().bytes_up;
        hive.set_route(end);
        if cuts {
            expect_reset(&client);
        } else {
            expect_silence(&client, "it is held");
        }
        assert_eq!(hive.proxy.counters().bytes_up, before, "step {step}");
        assert_eq!(hive.proxy.counters().cut_total, u64::from(cuts), "step {step}");
    }
}

#[test]
fn new_clients_wait_and_are_served_by_whoever_comes_next() {
    let (old, new) = (TestServer::echo(), TestServer::echo());
    for (epoch, next) in [(1, &old), (2, &new)] {
        let hive = TestProxy::start();
        hive.set_route(forward_route(1, old.addr));
        ping(&hive.client());
        let before = (old.accepted(), new.accepted());
        hive.set_route(held_route(1, old.addr));
        let mut clients: Vec<_> = (0..20).map(|_| hive.client()).collect();
        clients.iter_mut().for_each(|client| client.write_all(b"early\r\n").unwrap());
        hive.wait_for("all are held", |c| c.held == 20);
        assert_eq!((old.accepted(), new.accepted()), before);
        hive.set_route(forward_route(epoch, next.addr));
        clients.iter().for_each(|client| expect_bytes(client, b"early\r\n"));
    }
}

#[test]
fn a_new_client_held_for_too_long_gets_an_error() {
    let server = TestServer::echo();
    let hive = TestProxy::start_with(|settings| settings.hold_timeout = Duration::from_millis(300));
    hive.set_route(held_route(1, server.addr));
    let text = read_all(&hive.client());
    let expected =
        format!("-MASTERDOWN the planned change of the master {} has taken 0.", server.addr);
    assert!(text.starts_with(&expected), "{text}");
    assert_eq!(server.accepted(), 0);
}

/// Its request was passed on: the reply and the end that follows it pass while held. One that asks
/// and closes its half while held is answered afterwards.
#[test]
fn half_closed_clients_get_their_replies() {
    let (go_tx, go_rx) = std::sync::mpsc::channel::<()>();
    let go_rx = Arc::new(Mutex::new(go_rx));
    let server = TestServer::start(move |mut stream| {
        let mut request = String::new();
        stream.read_to_string(&mut request).unwrap();
        if request == "slow\r\n" {
            go_rx.lock().unwrap().recv().unwrap();
        }
        stream.write_all(b"+reply\r\n").unwrap();
    });
    let hive = TestProxy::start_with(disable_sharing);
    hive.set_route(forward_route(1, server.addr));
    let (mut answered_client, mut waiting_client) = (hive.client(), hive.client());
    answered_client.write_all(b"slow\r\n").unwrap();
    answered_client.shutdown(Shutdown::Write).unwrap();
    hive.wait_for("it is passed on", |c| c.bytes_up == 6);
    wait::until("both are connected", || server.accepted() == 2);
    hive.set_route(held_route(1, server.addr));
    waiting_client.write_all(b"late\r\n").unwrap();
    waiting_client.shutdown(Shutdown::Write).unwrap();
    go_tx.send(()).unwrap();
    assert_eq!(read_all(&answered_client), "+reply\r\n");
    hive.wait_for("its session is over", |c| c.clients == 1);
    expect_silence(&waiting_client, "it is held");
    hive.set_route(forward_route(1, server.addr));
    assert_eq!(read_all(&waiting_client), "+reply\r\n");
    hive.wait_for("both are over", |c| c.clients == 0);
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// Clients connect and disconnect while the route changes as fast as possible. All are served.
#[test]
fn no_wake_up_is_lost() {
    let server = TestServer::echo();
    let hive = TestProxy::start_with(|settings| settings.threads = 3);
    hive.set_route(forward_route(1, server.addr));
    let stop = AtomicBool::new(false);
    let served: [AtomicU64; 6] = Default::default();
    let each = || served.each_ref().map(|count| count.load(Ordering::SeqCst));
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for (requests, count) in served.iter().enumerate() {
            let (addr, stop) = (hive.proxy.addresses()[0], &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    let client = dial(addr);
                    (0..=requests).for_each(|_| ping(&client));
                    count.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        for round in 0..150 {
            let before = each();
            let steps = (0..10 + round % 2).map(|step| step % 2 == 0);
            let route = |hold| {
                if hold { held_route(1, server.addr) } else { forward_route(1, server.addr) }
            };
            hive.set_routes_at_once(steps.map(route).chain([forward_route(1, server.addr)]));
            wait::until("every one of them goes on", || {
                each().iter().zip(&before).all(|(now, earlier)| *now > earlier + 1)
            });
        }
    });
    assert_eq!(hive.proxy.counters().cut_total, 0);
    assert_eq!(hive.proxy.counters().refused_total, 0);
}
