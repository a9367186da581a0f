//! Sessions when the master changes: which ones wait, which are closed, and what the next master
//! receives.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_election::{MovePolicy, Route};
use hive_proxy::CloseReason;
use hive_test_support::wait;

use crate::fake::*;
use crate::pair::cut_count;
use crate::support::*;

#[test]
fn what_was_set_is_set_again_and_nothing_else_is_sent() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, mut client) = proxy_with_client_using(&old, disable_sharing);
    client.call(&["HELLO", "3", "AUTH", "user", "secret"]);
    client.call_ok(&["SELECT", "2"]);
    client.call_ok(&["CLIENT", "SETNAME", "me"]);
    client.call_ok(&["SET", "key", "old"]);
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    assert_eq!(client.call(&["GET", "key"]), "nil");
    let mut received = new.requests();
    assert_eq!(received.pop().as_deref(), Some("GET key"));
    received.sort();
    assert_eq!(received, ["AUTH user secret", "CLIENT SETNAME me", "HELLO 3", "SELECT 2"]);
    let counters = hive.proxy.counters();
    assert_eq!((counters.moved_total, counters.cut_total, counters.held), (1, 0, 0));
}

/// Nobody connects before there is something to do, and the old master is let go at once.
#[test]
fn many_sessions_move_one_by_one_on_their_next_request() {
    let data = Keyspace::default();
    let (old, new) =
        (FakeMaster::start_with(data.clone(), |_| None), FakeMaster::start_with(data, |_| None));
    let (hive, _first) = proxy_with_client_using(&old, disable_sharing);
    let mut clients: Vec<_> =
        (0..max_clients_for_fds(10).min(1_000)).map(|_| pinged_client(&hive)).collect();
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    wait::until("the old master is let go", || old.open_connections() == 0);
    assert_eq!(new.server.accepted(), 0, "a stampede");
    for (n, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.call(&["INCR", "count"]), (n + 1).to_string());
    }
    assert_eq!(new.server.accepted(), clients.len());
    let counters = hive.proxy.counters();
    assert_eq!(counters.moved_total, clients.len() as u64);
    assert_eq!((counters.cut_total, counters.clients), (0, clients.len() as u64 + 1));
}

#[test]
fn a_master_that_refuses_what_was_set_gets_nothing_and_the_client_is_cut() {
    for reply in ["-WRONGPASS no\r\n", "*1\r\n-ERR no\r\n+OK\r\n", "no RESP\r\n", ""] {
        let old = FakeMaster::start();
        let new = FakeMaster::start_with(Keyspace::default(), move |args| {
            match (args[0].as_str(), reply) {
                ("AUTH", "") => Some(FakeAction::NoReply),
                ("AUTH", reply) => Some(FakeAction::Reply(reply.into())),
                _ => None,
            }
        });
        let (hive, mut client) = proxy_with_client_using(&old, |settings| {
            disable_sharing(settings);
            settings.hold_timeout = Duration::ZERO;
        });
        client.call_ok(&["AUTH", "secret"]);
        hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
        client.send(&["SET", "key", "value"]);
        let ((), elapsed) = timed(|| client.expect_cut("refused"));
        assert!(elapsed < Duration::from_secs(2), "{elapsed:?}");
        assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Refused), 1, "{reply:?}");
        assert!(new.data.lock().unwrap().is_empty());
        assert_eq!(new.requests(), ["AUTH secret"]);
    }
}

/// It ends or restarts, for example. All other clients of the thread are still served.
#[test]
fn a_new_master_that_closes_while_a_session_is_prepared_is_asked_again() {
    let closed = Arc::new(AtomicBool::new(false));
    let new = FakeMaster::start_with(Keyspace::default(), move |args| {
        (args[0] == "AUTH" && !closed.swap(true, Ordering::SeqCst)).then_some(FakeAction::Close)
    });
    let (hive, mut client) = proxy_with_client_using(&FakeMaster::start(), |settings| {
        (settings.threads, settings.shared_pool) = (1, false);
    });
    client.call_ok(&["AUTH", "secret"]);
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    client.call_ok(&["SET", "key", "value"]);
    assert_eq!(pinged_client(&hive).call(&["GET", "key"]), "value");
}

/// It forks to copy its data to a replica, or executes a slow command. That can take longer than a second.
#[test]
fn a_new_master_that_pauses_is_waited_for() {
    let pauses = |args: &[String]| args[0] == "AUTH";
    let new = FakeMaster::start_with(Keyspace::default(), move |args| {
        pauses(args).then_some(FakeAction::Delay(Duration::from_millis(1_100)))
    });
    let (hive, mut client) = proxy_with_client_using(&FakeMaster::start(), disable_sharing);
    client.call_ok(&["AUTH", "secret"]);
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    client.call_ok(&["SET", "key", "value"]);
}

/// All of it may arrive while there is no master, which is the last time that the system reports it.
#[test]
fn a_large_request_without_a_master_is_sent_whole() {
    for size in [70_000, 150_000, 300_000, 1_000_000] {
        let old = FakeMaster::start();
        let (hive, mut client) = proxy_with_client(&old);
        // The system makes the buffer of the connection larger.
        client.call_ok(&["SET", "key", &"x".repeat(4_000_000)]);
        hive.set_route_with_policy(Route::Hold, switchover_policy(&hive));
        let value = "y".repeat(size);
        client.send(&["SET", "key", &value]);
        hive.wait_for("it waits", |c| c.held == 1);
        client.expect_silence("it waits");
        let new = FakeMaster::start();
        hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
        assert_eq!(client.read_frame().expect("an answer"), "OK", "{size}");
        assert_eq!(new.data.lock().unwrap().get("key"), Some(&value));
    }
}

/// Cut at once, not at its next request, by the time of its last reply.
#[test]
fn in_a_crash_only_idle_sessions_survive() {
    let data = Keyspace::default();
    let (old, new) =
        (FakeMaster::start_with(data.clone(), |_| None), FakeMaster::start_with(data, |_| None));
    let (hive, mut idle) = proxy_with_client(&old);
    let before = hive.now();
    let mut recently_active = pinged_client(&hive);
    old.kill();
    hive.set_route_with_policy(Route::Hold, MovePolicy::Failover { replied_before: before });
    recently_active.expect_cut("its last reply may be unknown to the next master");
    idle.expect_silence("it waits");
    idle.send(&["INCR", "count"]);
    hive.wait_for("it has something to be sent", |c| c.held == 1);
    hive.set_route_with_policy(
        forward_route(2, new.server.addr),
        MovePolicy::Failover { replied_before: before },
    );
    assert_eq!(idle.read_frame().unwrap(), "1");
    let counters = hive.proxy.counters();
    assert_eq!((cut_count(&counters, CloseReason::Stale), counters.cut_total), (1, 1));
    assert_eq!((counters.moved_total, counters.held), (1, 0));
}

/// The route may change while a session waits: every change is judged, at once.
#[test]
fn a_waiting_session_is_reevaluated_at_the_next_change() {
    let old = FakeMaster::start();
    for has_request in [false, true] {
        let (hive, mut client) = proxy_with_client(&old);
        hive.set_route_with_policy(Route::Hold, failover_policy(&hive));
        if has_request {
            client.send(&["PING"]);
            hive.wait_for("it waits", |c| c.held == 1);
        }
        hive.set_route(forward_route(2, old.server.addr));
        client.expect_cut("the last change keeps nobody");
        assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Stale), 1);

        let (hive, mut client) = proxy_with_client(&old);
        hive.set_route_with_policy(Route::Hold, failover_policy(&hive));
        if has_request {
            client.send(&["PING"]);
            hive.wait_for("it waits", |c| c.held == 1);
        }
        hive.set_route_with_policy(Route::Refuse { reason: "no".into() }, failover_policy(&hive));
        assert_eq!(client.read_frame().unwrap(), "-MASTERDOWN no");
        assert_eq!(client.read_frame().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
        hive.wait_for("it has left", |c| (c.clients, c.held, c.refused_total) == (0, 0, 1));
    }
}

/// Through more changes than are remembered, as long as each keeps it.
#[test]
fn an_idle_session_outlives_any_number_of_changes() {
    let (hive, mut client) = proxy_with_client_using(&FakeMaster::start(), disable_sharing);
    let masters = [FakeMaster::start(), FakeMaster::start()];
    for epoch in 2..200 {
        let master = &masters[epoch as usize % 2];
        hive.set_route_with_policy(
            forward_route(epoch, master.server.addr),
            failover_policy(&hive),
        );
    }
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(masters[0].server.accepted() + masters[1].server.accepted(), 1);
}

#[test]
fn the_hold_timeout_applies_only_to_sessions_with_a_request() {
    let timeout = Duration::from_millis(300);
    let old = FakeMaster::start();
    let (hive, mut requesting) =
        proxy_with_client_using(&old, |settings| settings.hold_timeout = timeout);
    let mut idle = pinged_client(&hive);
    hive.set_route_with_policy(Route::Hold, failover_policy(&hive));
    requesting.send(&["PING"]);
    let (text, elapsed) = timed(|| requesting.read_frame().unwrap());
    assert!(text.starts_with("-MASTERDOWN no master has been known for "), "{text}");
    assert!(elapsed >= timeout, "{elapsed:?}");
    std::thread::sleep(timeout);
    idle.expect_silence("it waits for ever");
    drop(requesting);
    hive.wait_for("it has left", |c| (c.clients, c.held, c.refused_total) == (1, 0, 1));
    hive.set_route_with_policy(forward_route(2, old.server.addr), failover_policy(&hive));
    assert_eq!(idle.call(&["PING"]), "PONG");
}

/// A client that disconnects while it waits has given up: none of its requests is sent.
#[test]
fn a_client_that_leaves_while_it_waits_is_forgotten() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, mut requesting) = proxy_with_client_using(&old, disable_sharing);
    let (idle, half) = (pinged_client(&hive), pinged_client(&hive));
    hive.set_route_with_policy(Route::Hold, failover_policy(&hive));
    requesting.send(&["INCR", "never"]);
    hive.wait_for("it is held", |c| c.held == 1);
    requesting.stream.shutdown(Shutdown::Write).unwrap();
    half.stream.shutdown(Shutdown::Write).unwrap();
    drop(idle);
    hive.wait_for("they have left", |c| (c.clients, c.held) == (0, 0));
    hive.set_route_with_policy(forward_route(2, new.server.addr), failover_policy(&hive));
    assert_eq!(pinged_client(&hive).call(&["PING"]), "PONG");
    assert_eq!(new.requests(), ["PING", "PING"]);
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// Idle between two masters, it asks and says at once that this was all.
#[test]
fn a_last_request_with_its_end_of_file_is_answered() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, mut client) = proxy_with_client(&old);
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    wait::until("the old master is let go", || old.open_connections() == 0);
    client.send(&["INCR", "count"]);
    client.stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client.read_frame().unwrap(), "1");
    hive.wait_for("it has left", |c| c.clients == 0);
}

/// CLIENT KILL, `timeout`, too many clients: the master meant this client, which has to be closed.
#[test]
fn a_close_by_a_living_master_is_passed_on() {
    let old = FakeMaster::start();
    let (hive, mut client) = proxy_with_client_using(&old, disable_sharing);
    old.close_all();
    let (end, elapsed) = timed(|| client.read_frame().unwrap_err());
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
    assert!(elapsed < Duration::from_secs(2), "{elapsed:?}");
    hive.wait_for("it has left", |c| c.clients == 0);
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// That is what a crash looks like before the control plane has said so.
#[test]
fn a_close_by_a_dead_master_is_not_passed_on() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, mut idle) = proxy_with_client(&old);
    let mut requesting = pinged_client(&hive);
    old.kill();
    idle.expect_silence("it waits");
    requesting.send(&["INCR", "count"]);
    std::thread::sleep(Duration::from_millis(200));
    requesting.expect_silence("it waits");
    idle.expect_silence("it waits");
    let policy = failover_policy(&hive);
    hive.set_route_with_policy(Route::Hold, policy);
    hive.set_route_with_policy(forward_route(2, new.server.addr), policy);
    assert_eq!(requesting.read_frame().unwrap(), "1");
    assert_eq!(idle.call(&["INCR", "count"]), "2");
    assert_eq!(hive.proxy.counters().moved_total, 2);
}

/// The kernel of a killed process may take connections a little longer than it keeps those it has.
#[test]
fn a_master_that_takes_connections_and_says_nothing_is_not_alive() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, mut client) = proxy_with_client_using(&old, disable_sharing);
    let addr = old.server.addr;
    old.kill();
    let listener = std::net::TcpListener::bind(addr).expect("the port is still free");
    let dying = TestServer::start_on(listener, drop);
    wait::until("it is asked", || dying.accepted() > 1);
    client.expect_silence("it waits");
    hive.set_route_with_policy(forward_route(2, new.server.addr), failover_policy(&hive));
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(hive.proxy.counters().moved_total, 1);
}

/// With a reply outstanding it is unknown what was executed.
#[test]
fn a_close_that_leaves_a_reply_outstanding_is_passed_on() {
    let old = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "SET").then_some(FakeAction::NoReply)
    });
    let (_hive, mut client) = proxy_with_client(&old);
    client.send(&["SET", "key", "value"]);
    old.await_request("SET key value");
    old.kill();
    assert!(client.read_frame().is_err());
}

#[test]
fn nobody_moves_where_that_is_off() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, mut client) = proxy_with_client_using(&old, |settings| {
        (settings.move_sessions, settings.shared_pool) = (false, false);
    });
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    client.expect_cut("it is off");
    assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Off), 1);
    // A session that waits for another master would be closed after 50 ms.
    let close = |epoch| {
        let master = FakeMaster::start();
        hive.set_route(forward_route(epoch, master.server.addr));
        let mut client = pinged_client(&hive);
        master.kill();
        let (end, elapsed) = timed(|| client.read_frame());
        assert!(end.is_err(), "a close is passed on");
        elapsed
    };
    let quickest = (3..8).map(close).min();
    assert!(quickest < Some(Duration::from_millis(40)), "{quickest:?}");
}

/// Sessions move while the master takes no connections for a while: all wait for one probe.
#[test]
fn a_master_that_takes_no_connections_yet_is_waited_for() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, mut client) = proxy_with_client(&old);
    let addr = new.server.addr;
    new.kill();
    hive.set_route_with_policy(forward_route(2, addr), switchover_policy(&hive));
    client.send(&["PING"]);
    hive.wait_for("it is held", |c| c.held == 1);
    let listener = std::net::TcpListener::bind(addr).expect("the port is still free");
    let server = TestServer::start_on(listener, |stream| {
        let mut client = RespClient::new(stream);
        while client.read_frame().is_ok() {
            std::io::Write::write_all(&mut client.stream, b"+AGAIN\r\n").unwrap();
        }
    });
    assert_eq!(client.read_frame().unwrap(), "AGAIN");
    assert!(server.accepted() >= 1);
}
