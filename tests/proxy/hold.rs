//! The route `HoldAtMaster`, with which a switchover begins: replies are forwarded, requests wait,
//! and sessions keep their connections.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use hive_election::Route;
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;

use crate::support::*;

#[test]
fn requests_wait_and_replies_pass() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.threads = 4);
    let mut clients: Vec<_> = (0..64).map(|_| proxy.client()).collect();
    // This line is a valid request, and its echo is a valid reply.
    clients.iter_mut().for_each(|client| client.write_all(b"+first\r\n").unwrap());
    clients.iter().for_each(|client| expect_bytes(client, b"+first\r\n"));
    for round in 0..10 {
        proxy.set_route(held_route(1, server.addr));
        let before = proxy.counters().bytes_up;
        clients.iter_mut().for_each(|client| client.write_all(b"+asked\r\n").unwrap());
        let pushed = b">1\r\n+pushed\r\n";
        server.push(pushed);
        clients.iter().for_each(|client| expect_bytes(client, pushed));
        clients.iter().step_by(20).for_each(|client| expect_silence(client, "the client is held"));
        assert_eq!(proxy.counters().bytes_up, before, "round {round}");
        proxy.set_route(forward_route(1, server.addr));
        clients.iter().for_each(|client| expect_bytes(client, b"+asked\r\n"));
    }
    let counters = proxy.counters();
    assert_eq!((counters.cut_total, counters.clients, counters.held), (0, 64, 0));
}

/// A demoted master sends errors that its clients must not see. The proxy cannot find them in a
/// protocol that it does not parse, so all data waits for the end of the hold.
#[test]
fn a_tunnel_is_held_in_both_directions() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_to(server.addr);
    let client = proxy.client();
    ping(&client);
    for _ in 0..10 {
        proxy.set_route(held_route(1, server.addr));
        server.push(b"pushed");
        proxy.settle();
        expect_silence(&client, "the data may be an error of a demoted master");
        proxy.set_route(forward_route(1, server.addr));
        expect_bytes(&client, b"pushed");
    }
    proxy.set_route(held_route(1, server.addr));
    server.push(b"pushed");
    proxy.set_route(forward_route(2, reserved_addr()));
    expect_reset(&client);
}

/// The clients write without a pause, and the master checks every byte.
#[test]
fn nothing_is_forwarded_during_a_hold_and_nothing_is_lost() {
    const CLIENTS: usize = 12;
    let received: Arc<Mutex<Vec<Arc<AtomicU64>>>> = Arc::default();
    let list = received.clone();
    let server = TestServer::start(move |mut stream: TcpStream| {
        let count = Arc::<AtomicU64>::default();
        list.lock().unwrap().push(count.clone());
        let (mut pattern, mut buffer, mut expected) =
            (BytePattern::new(1), [0; 10_000], [0; 10_000]);
        while let Ok(size @ 1..) = stream.read(&mut buffer) {
            pattern.fill(&mut expected[..size]);
            assert!(buffer[..size] == expected[..size], "the bytes have changed");
            count.fetch_add(size as u64, Ordering::SeqCst);
        }
    });
    let counts = || -> Vec<u64> {
        received.lock().unwrap().iter().map(|count| count.load(Ordering::SeqCst)).collect()
    };
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.threads = 4);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for _ in 0..CLIENTS {
            let (client, stop) = (proxy.client(), &stop);
            scope.spawn(move || {
                let mut pattern = BytePattern::new(1);
                while !stop.load(Ordering::SeqCst) && pattern.write(&client, 700).is_ok() {}
            });
        }
        wait::until("all clients write", || {
            counts().len() == CLIENTS && counts().iter().all(|&n| n > 0)
        });
        for round in 0..40 {
            proxy.set_route(held_route(1 + round, server.addr));
            let forwarded = proxy.counters().bytes_up;
            wait::until("the forwarded bytes arrive", || counts().iter().sum::<u64>() == forwarded);
            let at_hold = counts();
            proxy.settle();
            assert_eq!(proxy.counters().bytes_up, forwarded, "round {round}");
            assert_eq!(counts(), at_hold, "round {round}");
            proxy.set_route(forward_route(1 + round, server.addr));
            wait::until("every client continues", || {
                counts().iter().zip(&at_hold).all(|(now, earlier)| now > earlier)
            });
        }
    });
    assert_eq!(proxy.counters().cut_total, 0);
}

/// The proxy has read more than the master accepts when the hold begins.
#[test]
fn buffered_bytes_of_a_tunnel_wait_too() {
    const STEP: usize = 100_000;
    let (resumed, received) = (Arc::new(OnceLock::<()>::new()), Arc::<AtomicUsize>::default());
    let (may_read, count) = (resumed.clone(), received.clone());
    let server = TestServer::start(move |stream| {
        may_read.wait();
        let mut pattern = BytePattern::new(1);
        for _ in 0..FLOOD_BYTES / STEP {
            pattern.read_and_verify(&stream, STEP);
            count.fetch_add(STEP, Ordering::SeqCst);
        }
    });
    let proxy = TestProxy::forwarding_to(server.addr);
    let client = proxy.client();
    std::thread::scope(|scope| {
        scope.spawn(|| BytePattern::new(1).write(&client, FLOOD_BYTES).unwrap());
        proxy.wait_for("the session forwards", |c| c.bytes_up > 0);
        proxy.wait_for_backpressure(&client);
        proxy.set_route(held_route(1, server.addr));
        let forwarded = proxy.counters().bytes_up;
        resumed.set(()).unwrap();
        wait::until("the master reads the forwarded bytes", || {
            received.load(Ordering::SeqCst) + STEP > forwarded as usize
        });
        proxy.settle();
        assert_eq!(proxy.counters().bytes_up, forwarded);
        proxy.set_route(forward_route(1, server.addr));
        wait::until("the rest arrives", || received.load(Ordering::SeqCst) == FLOOD_BYTES);
    });
}

#[test]
fn a_hold_that_ends_with_another_master_or_none_cuts_the_sessions() {
    let (server, other) = (TestServer::echo(), TestServer::echo());
    let ends: [(Route, bool); 5] = [
        (forward_route_with_run(1, server.addr, 2), true),
        (held_route_with_run(1, server.addr, 2), true),
        (forward_route(2, other.addr), true),
        (Route::Hold, true),
        (held_route(2, server.addr), false),
    ];
    for (step, (end, cuts)) in ends.into_iter().enumerate() {
        let proxy = TestProxy::forwarding_to(server.addr);
        let mut client = proxy.client();
        ping(&client);
        proxy.set_route(held_route(1, server.addr));
        client.write_all(b"never forwarded").unwrap();
        let before = proxy.counters().bytes_up;
        proxy.set_route(end);
        if cuts {
            expect_reset(&client);
        } else {
            expect_silence(&client, "the client is held");
        }
        assert_eq!(proxy.counters().bytes_up, before, "step {step}");
        assert_eq!(proxy.counters().cut_total, u64::from(cuts), "step {step}");
    }
}

#[test]
fn new_clients_wait_for_the_master_after_the_hold() {
    let (old, new) = (TestServer::echo(), TestServer::echo());
    for (epoch, next) in [(1, &old), (2, &new)] {
        let proxy = TestProxy::forwarding_to(old.addr);
        ping(&proxy.client());
        let before = (old.accepted(), new.accepted());
        proxy.set_route(held_route(1, old.addr));
        let mut clients: Vec<_> = (0..20).map(|_| proxy.client()).collect();
        clients.iter_mut().for_each(|client| client.write_all(b"early\r\n").unwrap());
        proxy.wait_for("all clients are held", |c| c.held == 20);
        assert_eq!((old.accepted(), new.accepted()), before);
        proxy.set_route(forward_route(epoch, next.addr));
        clients.iter().for_each(|client| expect_bytes(client, b"early\r\n"));
    }
}

#[test]
fn a_new_client_held_for_too_long_gets_an_error() {
    let (server, started) = (TestServer::echo(), Instant::now());
    let proxy = TestProxy::start_with(set_short_hold_timeout);
    proxy.set_route(held_route(1, server.addr));
    let text = read_all(&proxy.client()).replace(&server.addr.to_string(), "[master]");
    assert_hold_timed_out(&text, "planned_change", started);
    assert_eq!(server.accepted(), 0);
}

/// A client that sent its request before the hold gets the reply and the end of file during the
/// hold. A client that sends its request and its end of file during the hold is answered later.
#[test]
fn half_closed_clients_get_their_replies() {
    let resumed = Arc::new(OnceLock::<()>::new());
    let may_answer = resumed.clone();
    let server = TestServer::start(move |mut stream| {
        let mut request = String::new();
        stream.read_to_string(&mut request).unwrap();
        if request == "slow\r\n" {
            may_answer.wait();
        }
        stream.write_all(b"+reply\r\n").unwrap();
    });
    let proxy = TestProxy::forwarding_with(server.addr, disable_sharing);
    let (mut answered_client, mut waiting_client) = (proxy.client(), proxy.client());
    answered_client.write_all(b"slow\r\n").unwrap();
    answered_client.shutdown(Shutdown::Write).unwrap();
    proxy.wait_for("the request is forwarded", |c| c.bytes_up == 6);
    proxy.wait_for("both sessions are connected", |c| c.attached == 2);
    // An end of file that the session has not read yet would be held too.
    proxy.settle();
    proxy.set_route(held_route(1, server.addr));
    waiting_client.write_all(b"late\r\n").unwrap();
    waiting_client.shutdown(Shutdown::Write).unwrap();
    resumed.set(()).unwrap();
    assert_eq!(read_all(&answered_client), "+reply\r\n");
    proxy.wait_for("the first session is over", |c| c.clients == 1);
    expect_silence(&waiting_client, "the client is held");
    proxy.set_route(forward_route(1, server.addr));
    assert_eq!(read_all(&waiting_client), "+reply\r\n");
    proxy.wait_for("both sessions are over", |c| c.clients == 0);
    assert_eq!(proxy.counters().cut_total, 0);
}

/// Clients connect and disconnect while holds begin and end as fast as possible.
#[test]
fn no_wake_up_is_lost() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.threads = 3);
    let stop = AtomicBool::new(false);
    let served: [AtomicU64; 6] = Default::default();
    let counts = || served.each_ref().map(|count| count.load(Ordering::SeqCst));
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for (requests, count) in served.iter().enumerate() {
            let (addr, stop) = (proxy.addr(), &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    let client = dial(addr);
                    (0..=requests).for_each(|_| ping(&client));
                    count.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        for round in 0..60 {
            let before = counts();
            let steps = (0..10 + round % 2).map(|step| step % 2 == 0);
            let route = |hold| {
                if hold { held_route(1, server.addr) } else { forward_route(1, server.addr) }
            };
            proxy.set_routes_at_once(steps.map(route).chain([forward_route(1, server.addr)]));
            wait::until("every client continues", || {
                counts().iter().zip(&before).all(|(now, earlier)| *now > earlier + 1)
            });
        }
    });
    assert_eq!(proxy.counters().cut_total, 0);
    assert_eq!(proxy.counters().refused_total, 0);
}
