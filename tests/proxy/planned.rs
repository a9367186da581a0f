//! Planned changes: a hold that waits for replies, requests that the old master did not do, and
//! clients that notice nothing.

mod blocked;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_election::MovePolicy;
use hive_proxy::CloseReason;
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::fake::*;
use crate::pair::cut_count;
use crate::support::*;

/// A hold waits for replies for 50 ms.
const MIN_HOLD_WAIT: Duration = Duration::from_millis(45);

/// A client with a request to send does not wait until all other sessions have left the old master.
#[test]
fn waiting_sessions_move_first() {
    let old = FakeMaster::start();
    let left = old.connection_gauge();
    let counter = Arc::new(AtomicUsize::new(0));
    let record = counter.clone();
    let new = FakeMaster::start_with(Keyspace::default(), move |args| {
        if args[0] == "INCR" {
            record.store(left.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        None
    });
    let (hive, mut client) = proxy_with_client_using(&old, |settings| {
        (settings.threads, settings.shared_pool) = (1, false);
    });
    let idle_clients: Vec<_> =
        (0..max_clients_for_fds(10).min(1_000)).map(|_| pinged_client(&hive)).collect();
    hive.set_route(held_route(1, old.server.addr));
    client.send(&["INCR", "count"]);
    // The only worker has seen the request when it holds a client that came later.
    let _later = hive.client();
    hive.wait_for("the later client is held", |it| it.held == 1);
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    assert_eq!(client.read_frame().unwrap(), "1");
    let counter = counter.load(Ordering::SeqCst);
    println!("{counter} of {} had not let go yet", idle_clients.len());
    assert!(counter > 0, "it went last");
}

/// A hold is confirmed when the replies are out.
#[test]
fn a_hold_waits_for_replies_but_not_for_long() {
    let next = FakeMaster::start();
    // A client with an open request, and how long the hold took. The master answers after `by` milliseconds.
    let hold = |delay| {
        let master = FakeMaster::start_with(Keyspace::default(), move |args| {
            (args[0] == "SET").then_some(FakeAction::Delay(Duration::from_millis(delay)))
        });
        let (hive, mut client) = proxy_with_client(&master);
        client.send(&["SET", "key", "value"]);
        master.await_request("SET key value");
        let elapsed = hive.set_route(held_route(1, master.server.addr));
        (hive, client, master, elapsed)
    };
    // On a busy machine, the reply may be too late.
    let in_time = (0..10).any(|_| {
        let (hive, mut client, _master, elapsed) = hold(20);
        if elapsed >= MIN_HOLD_WAIT {
            return false;
        }
        client.stream.set_nonblocking(true).unwrap();
        assert_eq!(client.read_frame().unwrap(), "OK", "it came before the confirmation");
        client.stream.set_nonblocking(false).unwrap();
        hive.set_route_with_policy(forward_route(2, next.server.addr), switchover_policy(&hive));
        assert_eq!(client.call(&["PING"]), "PONG");
        true
    });
    assert!(in_time, "the reply does not end the wait");

    let (hive, mut client, _master, elapsed) = hold(2_000);
    assert!(elapsed >= MIN_HOLD_WAIT && elapsed < Duration::from_secs(1), "{elapsed:?}");
    hive.set_route_with_policy(forward_route(2, next.server.addr), switchover_policy(&hive));
    client.expect_cut("it is unknown what was done");
    assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Outstanding), 1);
}

/// A master that is busy answers after the hold. The next master has all that it had, so its client gets that answer, and
/// no other one waits for it.
#[test]
fn a_late_reply_goes_out_after_a_switchover() {
    const LATE: Duration = Duration::from_millis(300);
    for refuses in [false, true] {
        let old = FakeMaster::start_with(Keyspace::default(), move |args| match &*args[0] {
            "SET" if refuses => {
                std::thread::sleep(LATE);
                Some(FakeAction::Reply(READONLY.into()))
            }
            "SET" => Some(FakeAction::Delay(LATE)),
            _ => None,
        });
        let new = FakeMaster::start();
        let (hive, mut client) = proxy_with_client(&old);
        client.send(&["SET", "key", "value"]);
        old.await_request("SET key value");
        hive.set_route(held_route(1, old.server.addr));
        let ((), elapsed) = timed(|| {
            hive.set_route_with_policy(forward_route(2, new.server.addr), MovePolicy::Lossless);
            pinged_client(&hive);
        });
        assert!(elapsed < Duration::from_millis(200), "{elapsed:?}");
        assert_eq!(client.read_frame().unwrap(), "OK");
        assert_eq!(client.call(&["INCR", "count"]), "1");
        let sent = new.requests().contains(&"SET key value".to_owned());
        assert_eq!(sent, refuses, "it is executed once");
        let counters = hive.proxy.counters();
        assert_eq!(
            (counters.moved_total, counters.cut_total),
            (1, 0),
            "{:?}",
            counters.cut_by_reason
        );
    }
}

/// The client reads slowly, so that the proxy has replies for it when the master changes.
#[test]
fn a_slow_client_gets_all_replies_after_a_switchover() {
    // The proxy receives a small value at once, and a large one in parts.
    for (size, lossless) in [(20_000, false), (20_000, true), (300_000, true)] {
        let (old, new) = (FakeMaster::start(), FakeMaster::start());
        let (hive, mut client) = proxy_with_client_using(&old, disable_sharing);
        socket2::SockRef::from(&client.stream).set_recv_buffer_size(64 * 1024).unwrap();
        let value = "x".repeat(size);
        client.call_ok(&["SET", "key", &value]);
        let reply = (format!("${size}\r\n").len() + size + 2) as u64;
        let (mut request_count, bytes_before) = (0, hive.proxy.counters().bytes_down);
        let mut is_full = false;
        while !is_full {
            client.send(&["GET", "key"]);
            request_count += 1;
            let sent = || hive.proxy.counters().bytes_down - bytes_before;
            let mut last = (sent(), Instant::now());
            wait::until("the reply is sent, or has no room", || {
                if sent() != last.0 {
                    last = (sent(), Instant::now());
                }
                is_full = last.1.elapsed() > Duration::from_millis(200);
                is_full || last.0 == request_count * reply
            });
        }
        hive.set_route(held_route(1, old.server.addr));
        let policy = if lossless { MovePolicy::Lossless } else { switchover_policy(&hive) };
        hive.set_route_with_policy(forward_route(2, new.server.addr), policy);
        for number in 1..=request_count {
            let frame = client.read_frame().unwrap_or_else(|error| panic!("{number}: {error}"));
            assert!(frame == value, "{number} of {request_count}: {} bytes", frame.len());
        }
        assert_eq!(client.call(&["GET", "key"]), "nil", "the new master has other data");
        let counters = hive.proxy.counters();
        assert_eq!(
            (counters.moved_total, counters.cut_total),
            (1, 0),
            "{:?}",
            counters.cut_by_reason
        );
    }
}

/// Otherwise it would count replicas that still receive earlier writes.
#[test]
fn the_next_master_hears_of_earlier_writes_before_wait() {
    for (shares, refuses) in [(false, false), (false, true), (true, false)] {
        let old = FakeMaster::start();
        let new = FakeMaster::start_with(Keyspace::default(), move |args| {
            (refuses && args[0] == "SWAPDB").then(|| FakeAction::Reply("-NOPERM no\r\n".into()))
        });
        let (hive, mut client) =
            proxy_with_client_using(&old, |settings| settings.shared_pool = shares);
        client.call_ok(&["SET", "key", "value"]);
        hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
        client.call_ok(&["WAIT", "1", "100"]);
        client.call_ok(&["WAIT", "1", "200"]);
        let mut received = new.requests();
        // A client that shared connections first finds out whether it gets its own.
        received.retain(|received| received != "RESET");
        assert_eq!(received, ["SWAPDB 0 0", "WAIT 1 100", "WAIT 1 200"], "{shares} {refuses}");
        assert_eq!(hive.proxy.counters().cut_total, 0);
    }
}

#[test]
fn an_old_master_that_does_not_answer_is_not_waited_for_forever() {
    let old = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "SET").then_some(FakeAction::NoReply)
    });
    let new = FakeMaster::start();
    let (hive, mut client) = proxy_with_client(&old);
    client.send(&["SET", "key", "value"]);
    old.await_request("SET key value");
    hive.set_route(held_route(1, old.server.addr));
    hive.set_route_with_policy(forward_route(2, new.server.addr), MovePolicy::Lossless);
    client.expect_cut("it is unknown what was done");
    assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Outstanding), 1);
}

#[test]
fn a_hold_that_ends_is_confirmed_with_what_ends_it() {
    let master = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "SET").then_some(FakeAction::NoReply)
    });
    let (hive, mut client) = proxy_with_client(&master);
    client.send(&["SET", "key", "value"]);
    master.await_request("SET key value");
    let (held, forward) = (held_route(1, master.server.addr), forward_route(1, master.server.addr));
    let rounds = (0..20).flat_map(|_| [held.clone(), forward.clone()]);
    let ((), elapsed) = timed(|| hive.set_routes_at_once(rounds));
    assert!(elapsed < Duration::from_millis(500), "{elapsed:?}");
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// The old master does not answer this request; what it says then and the change of route are seen at the same time.
fn race_reply_with_route_change(
    request: &[&str],
    old_reply: &str,
) -> (TestProxy, RespClient, [FakeMaster; 2]) {
    let old_rule =
        |args: &[String]| ["BLPOP", "SET"].contains(&&*args[0]).then_some(FakeAction::NoReply);
    let new_rule = |args: &[String]| (args[0] == "BLPOP").then_some(FakeAction::NoReply);
    let (old, new) = (
        FakeMaster::start_with(Keyspace::default(), old_rule),
        FakeMaster::start_with(Keyspace::default(), new_rule),
    );
    let (hive, mut client) = proxy_with_client_using(&old, |settings| {
        settings.threads = 1;
        settings.needs_refresh = true;
    });
    client.send(request);
    old.await_request(&request.join(" "));
    hive.set_route(held_route(1, old.server.addr));
    // Nothing is read while the gate is closed and a session waits for it.
    hive.proxy.refresh_gate(boot_time());
    let mut other = RespClient::new(hive.client());
    other.send(&["PING"]);
    old.push(old_reply);
    std::thread::sleep(Duration::from_millis(20));
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    hive.proxy.refresh_gate(boot_time() + TIMEOUT);
    (hive, client, [old, new])
}

const READONLY: &str = "-READONLY You can't write against a read only replica.\r\n";

/// A master that answers no SET, a client that has sent these requests to it, and a hold.
fn held_with_unanswered(requests: &[&[&str]]) -> (TestProxy, RespClient, FakeMaster) {
    let old = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "SET").then_some(FakeAction::NoReply)
    });
    let (hive, mut client) = proxy_with_client_using(&old, disable_sharing);
    let bytes: Vec<u8> = requests.iter().flat_map(|args| encode_request(args)).collect();
    std::io::Write::write_all(&mut client.stream, &bytes).unwrap();
    old.await_request(&requests[requests.len() - 1].join(" "));
    hive.set_route(held_route(1, old.server.addr));
    (hive, client, old)
}

#[test]
fn a_request_that_was_refused_is_sent_to_the_next_master_once() {
    let new = FakeMaster::start();
    let (hive, mut client, old) = held_with_unanswered(&[&["SET", "a", "1"], &["SET", "b", "2"]]);
    client.send(&["GET", "a"]);
    old.push(READONLY);
    client.expect_silence("nobody knows of the second one yet");
    old.push(READONLY);
    hive.wait_for("it waits", |c| c.held == 1);
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    assert_eq!([(); 3].map(|()| client.read_frame().unwrap()), ["OK", "OK", "1"]);
    assert_eq!(new.requests(), ["SET a 1", "SET b 2", "GET a"]);
    assert_eq!(old.requests(), ["PING", "SET a 1", "SET b 2"]);
    let counters = hive.proxy.counters();
    assert_eq!((counters.moved_total, counters.cut_total), (1, 0));
}

/// If the switchover is undone, withheld replies go to the client, and refused requests go back to
/// the master.
#[test]
fn refusals_without_a_change_of_master() {
    let (hive, mut client, old) = held_with_unanswered(&[&["SET", "a", "1"], &["SET", "b", "2"]]);
    old.push(READONLY);
    client.expect_silence("nobody knows of the second one yet");
    hive.set_route(forward_route(1, old.server.addr));
    assert!(client.read_frame().unwrap().starts_with("-READONLY"));
    old.push("+OK\r\n");
    assert_eq!(client.read_frame().unwrap(), "OK");
    assert_eq!(client.call(&["PING"]), "PONG");

    let (hive, mut client, old) = held_with_unanswered(&[&["SET", "a", "1"]]);
    old.push(READONLY);
    hive.wait_for("it waits", |c| c.held == 1);
    hive.set_route(forward_route(1, old.server.addr));
    wait::until("it is sent again", || old.requests().len() == 3);
    old.push("+OK\r\n");
    assert_eq!(client.read_frame().unwrap(), "OK");
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// Too long to be remembered, or pushed out by what others sent since.
#[test]
fn a_refused_request_that_nobody_knows_any_more_is_the_clients() {
    let long = "x".repeat(5_000);
    let (_hive, mut client, old) = held_with_unanswered(&[&["SET", "a", &long]]);
    old.push(READONLY);
    assert!(client.read_frame().unwrap().starts_with("-READONLY"));

    let old = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "SET").then_some(FakeAction::NoReply)
    });
    let (hive, mut client) = proxy_with_client_using(&old, |settings| settings.threads = 1);
    client.send(&["SET", "a", "1"]);
    old.await_request("SET a 1");
    let mut other = pinged_client(&hive);
    let key = "x".repeat(4_000);
    (0..70).for_each(|_| assert_eq!(other.call(&["GET", &key]), "nil"));
    hive.set_route(held_route(1, old.server.addr));
    old.push(READONLY);
    assert!(client.read_frame().unwrap().starts_with("-READONLY"));
}

/// The refusal and the change of route are seen at the same time.
#[test]
fn a_refused_request_survives_a_race_with_the_route_change() {
    for (old_reply, undone) in [(READONLY, true), ("+OK\r\n", false), ("", false)] {
        let (hive, mut client, [_old, new]) =
            race_reply_with_route_change(&["SET", "key", "value"], old_reply);
        if undone {
            assert_eq!(client.read_frame().unwrap(), "OK");
        } else {
            client.expect_cut("it is unknown what was done, or the reply is lost");
            assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Outstanding), 1);
        }
        let sent = new.requests().contains(&"SET key value".to_owned());
        assert_eq!(sent, undone, "{old_reply:?}");
    }
}

/// Clients ask as fast as they can while the master changes, planned, all the time: none of them
/// ever notices, and nothing is done twice.
#[test]
fn ordinary_clients_notice_nothing_of_planned_changes() {
    const CLIENTS: usize = 8;
    let data = Keyspace::default();
    let masters = [(); 3].map(|()| FakeMaster::start_with(data.clone(), |_| None));
    let hive = TestProxy::start_with(|settings| settings.threads = 2);
    hive.set_route(forward_route(1, masters[0].server.addr));
    let stop = AtomicBool::new(false);
    let acked: Mutex<Vec<u64>> = Mutex::default();
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for n in 0..CLIENTS {
            let (mut client, stop, acked) = (pinged_client(&hive), &stop, &acked);
            let proxy = &hive.proxy;
            scope.spawn(move || {
                let (key, mut count) = (format!("count{n}"), 0);
                while !stop.load(Ordering::SeqCst) {
                    count += 1;
                    client.send(&["INCR", &key]);
                    match client.read_frame() {
                        Ok(reply) => assert_eq!(reply, count.to_string()),
                        Err(error) => panic!("{error}: {:?}", proxy.counters()),
                    }
                }
                acked.lock().unwrap().push(count);
            });
        }
        let started = Instant::now();
        let mut epoch = 1;
        while started.elapsed() < Duration::from_secs(3) {
            let elapsed =
                hive.set_route(held_route(epoch, masters[(epoch as usize - 1) % 3].server.addr));
            if elapsed >= Duration::from_millis(45) {
                // Somebody was not answered in time, on a machine that has no time to spare.
                hive.set_route(forward_route(epoch, masters[(epoch as usize - 1) % 3].server.addr));
                continue;
            }
            epoch += 1;
            let next = masters[(epoch as usize - 1) % 3].server.addr;
            hive.set_route_with_policy(forward_route(epoch, next), switchover_policy(&hive));
            std::thread::sleep(Duration::from_millis(epoch % 7));
        }
        println!("{} changes", epoch - 1);
    });
    println!("{:?}: {:?}", acked.lock().unwrap(), hive.proxy.counters());
    assert_eq!(acked.lock().unwrap().len(), CLIENTS);
}
