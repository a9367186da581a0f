//! Sessions between two masters: which of them wait, which are closed, and what the next master
//! receives. The masters are fake.

use std::io::Write;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hive_election::Route;
use hive_proxy::CloseReason;
use hive_test_support::wait;

use crate::support::*;

#[test]
fn the_next_master_gets_the_settings_and_nothing_else() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, mut client) = proxy_with_client_using(&old, disable_sharing);
    client.call(&["HELLO", "3", "AUTH", "user", "secret"]);
    client.call_ok(&["SELECT", "2"]);
    client.call_ok(&["CLIENT", "SETNAME", "me"]);
    client.call_ok(&["SET", "key", "old"]);
    proxy.switch_to(2, new.addr);
    assert_eq!(client.call(&["GET", "key"]), "nil");
    let mut received = new.requests();
    assert_eq!(received.pop().as_deref(), Some("GET key"));
    received.sort();
    assert_eq!(received, ["AUTH user secret", "CLIENT SETNAME me", "HELLO 3", "SELECT 2"]);
    let counters = proxy.counters();
    assert_eq!((counters.moved_total, counters.cut_total, counters.held), (1, 0, 0));
}

/// Otherwise the new master would receive thousands of connections at once.
#[test]
fn a_session_connects_to_the_next_master_only_with_its_next_request() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, _idle) = proxy_with_client_using(&old, disable_sharing);
    let mut clients: Vec<_> = (0..MANY_CLIENTS).map(|_| proxy.pinged_client()).collect();
    proxy.switch_to(2, new.addr);
    old.await_no_connections();
    assert_eq!(new.accepted(), 0);
    for (n, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.call(&["INCR", "count"]), (n + 1).to_string());
    }
    assert_eq!(new.accepted(), clients.len());
    let counters = proxy.counters();
    assert_eq!(counters.moved_total, clients.len() as u64);
    assert_eq!((counters.cut_total, counters.clients), (0, clients.len() as u64 + 1));
}

#[test]
fn a_master_that_refuses_the_settings_gets_no_request_and_the_client_is_cut() {
    for reply in ["-WRONGPASS no\r\n", "*1\r\n-ERR no\r\n+OK\r\n", "no RESP\r\n", ""] {
        let old = FakeMaster::start();
        let new = FakeMaster::with_rule(move |args| match (args[0].as_str(), reply) {
            ("AUTH", "") => Some(FakeAction::NoReply),
            ("AUTH", reply) => Some(FakeAction::Reply(reply.into())),
            _ => None,
        });
        let (proxy, mut client) = proxy_with_client_using(&old, |settings| {
            disable_sharing(settings);
            // Only the master that stays silent may be given up because of the time.
            settings.hold_timeout = if reply.is_empty() { Duration::ZERO } else { HOUR };
        });
        client.call_ok(&["AUTH", "secret"]);
        proxy.switch_to(2, new.addr);
        client.send(&["SET", "key", "value"]);
        client.expect_cut("the login has failed");
        assert_eq!(proxy.cut_count(CloseReason::Refused), 1, "{reply:?}");
        new.await_request("AUTH secret");
        new.await_no_connections();
        assert_eq!(new.requests(), ["AUTH secret"]);
    }
}

/// The master may be restarting. The other clients of the worker must still be served.
#[test]
fn a_session_connects_again_if_the_next_master_closes_during_its_login() {
    let closed = Arc::new(AtomicBool::new(false));
    let new = FakeMaster::with_rule(move |args| {
        (args[0] == "AUTH" && !closed.swap(true, Ordering::SeqCst)).then_some(FakeAction::Close)
    });
    let (proxy, mut client) = proxy_with_client_using(&FakeMaster::start(), |settings| {
        (settings.threads, settings.shared_pool) = (1, false);
    });
    client.call_ok(&["AUTH", "secret"]);
    proxy.switch_to(2, new.addr);
    client.call_ok(&["SET", "key", "value"]);
    assert_eq!(proxy.pinged_client().call(&["GET", "key"]), "value");
}

/// A fork for a full sync, or a slow command, can stop a master for more than a second.
#[test]
fn a_session_waits_for_a_next_master_that_pauses() {
    let new = FakeMaster::with_rule(|args| {
        (args[0] == "AUTH").then_some(FakeAction::Delay(Duration::from_millis(1_100)))
    });
    let (proxy, mut client) = proxy_with_client_using(&FakeMaster::start(), disable_sharing);
    client.call_ok(&["AUTH", "secret"]);
    proxy.switch_to(2, new.addr);
    client.call_ok(&["SET", "key", "value"]);
}

/// If the whole request arrives while the session waits, the kernel does not report the socket as
/// readable again. The session must still read all of it.
#[test]
fn a_large_request_that_arrives_without_a_master_is_sent_whole() {
    for size in [70_000, 150_000, 300_000, 1_000_000] {
        let old = FakeMaster::start();
        let (proxy, mut client) = proxy_with_client(&old);
        // A large request makes the kernel enlarge the buffers of the connection.
        client.call_ok(&["SET", "key", &"x".repeat(4_000_000)]);
        proxy.set_route_with_policy(Route::Hold, proxy.switchover_policy());
        let value = "y".repeat(size);
        let new = FakeMaster::start();
        std::thread::scope(|scope| {
            // This write blocks if the buffers are too small after all.
            scope.spawn(|| {
                (&client.stream).write_all(&encode_request(&["SET", "key", &value])).unwrap()
            });
            proxy.wait_for("the request is held", |c| c.held == 1);
            client.expect_silence("the client waits for a master");
            proxy.switch_to(2, new.addr);
        });
        assert_eq!(client.reply(), "OK", "{size}");
        assert_eq!(new.get("key"), Some(value));
    }
}

/// The other sessions are closed at once, not at their next request.
#[test]
fn in_a_failover_only_sessions_without_a_recent_reply_move() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, mut idle) = proxy_with_client(&old);
    let policy = proxy.failover_policy();
    let mut recently_active = proxy.pinged_client();
    old.kill();
    proxy.set_route_with_policy(Route::Hold, policy);
    recently_active.expect_cut("the next master may lack the data of the last reply");
    idle.expect_silence("the client waits for a master");
    idle.send(&["INCR", "count"]);
    proxy.wait_for("the request is held", |c| c.held == 1);
    proxy.set_route_with_policy(forward_route(2, new.addr), policy);
    assert_eq!(idle.reply(), "1");
    let counters = proxy.counters();
    assert_eq!((proxy.cut_count(CloseReason::Stale), counters.cut_total), (1, 1));
    assert_eq!((counters.moved_total, counters.held), (1, 0));
}

#[test]
fn a_waiting_session_is_checked_at_every_change_of_the_route() {
    let old = FakeMaster::start();
    for has_request in [false, true] {
        let (proxy, mut client) = proxy_with_client(&old);
        proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        if has_request {
            client.send(&["PING"]);
            proxy.wait_for("the request is held", |c| c.held == 1);
        }
        proxy.set_route(forward_route(2, old.addr));
        client.expect_cut("the last change lets no session move");
        assert_eq!(proxy.cut_count(CloseReason::Stale), 1);

        let (proxy, mut client) = proxy_with_client(&old);
        proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        if has_request {
            client.send(&["PING"]);
            proxy.wait_for("the request is held", |c| c.held == 1);
        }
        proxy.set_route_with_policy(refuse_route("no"), proxy.failover_policy());
        assert_eq!(client.reply(), "-MASTERDOWN no");
        client.expect_eof();
        drop(client);
        proxy
            .wait_for("the client has left", |c| (c.clients, c.held, c.refused_total) == (0, 0, 1));
    }
}

/// The proxy remembers only 64 changes, so a waiting session has to check them as they come.
#[test]
fn an_idle_session_outlives_any_number_of_changes() {
    let (proxy, mut client) = proxy_with_client_using(&FakeMaster::start(), disable_sharing);
    let masters = [FakeMaster::start(), FakeMaster::start()];
    for epoch in 2..200 {
        let master = &masters[epoch as usize % 2];
        proxy.set_route_with_policy(forward_route(epoch, master.addr), proxy.failover_policy());
        // A route counts as applied before the sessions have run.
        if epoch % 32 == 0 {
            proxy.settle();
        }
    }
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(masters[0].accepted() + masters[1].accepted(), 1);
}

#[test]
fn the_hold_timeout_applies_only_to_sessions_with_a_request() {
    let old = FakeMaster::start();
    let (proxy, mut requesting) = proxy_with_client_using(&old, set_short_hold_timeout);
    let mut idle = proxy.pinged_client();
    let started = Instant::now();
    proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
    proxy.settle();
    let sent_at = Instant::now();
    requesting.send(&["PING"]);
    assert_hold_timed_out(&requesting.reply(), "no_master", started);
    assert!(sent_at.elapsed() >= SHORT_HOLD_TIMEOUT, "the time counts from the request");
    std::thread::sleep(SHORT_HOLD_TIMEOUT);
    idle.expect_silence("an idle session has no timeout");
    drop(requesting);
    proxy.wait_for("the client has left", |c| (c.clients, c.held, c.refused_total) == (1, 0, 1));
    proxy.set_route_with_policy(forward_route(2, old.addr), proxy.failover_policy());
    assert_eq!(idle.call(&["PING"]), "PONG");
}

/// A client that disconnects while it waits has given up: none of its requests is sent.
#[test]
fn a_client_that_leaves_while_it_waits_is_forgotten() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, mut requesting) = proxy_with_client_using(&old, disable_sharing);
    let (idle, half) = (proxy.pinged_client(), proxy.pinged_client());
    proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
    requesting.send(&["INCR", "never"]);
    proxy.wait_for("the client is held", |c| c.held == 1);
    requesting.stream.shutdown(Shutdown::Write).unwrap();
    half.stream.shutdown(Shutdown::Write).unwrap();
    drop(idle);
    proxy.wait_for("the clients have left", |c| (c.clients, c.held) == (0, 0));
    proxy.set_route_with_policy(forward_route(2, new.addr), proxy.failover_policy());
    assert_eq!(proxy.pinged_client().call(&["PING"]), "PONG");
    assert_eq!(new.requests(), ["PING", "PING"]);
    assert_eq!(proxy.counters().cut_total, 0);
}

#[test]
fn a_waiting_session_that_sends_a_request_and_its_end_of_file_is_answered() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, mut client) = proxy_with_client(&old);
    proxy.switch_to(2, new.addr);
    old.await_no_connections();
    client.send(&["INCR", "count"]);
    client.stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client.reply(), "1");
    proxy.wait_for("the client has left", |c| c.clients == 0);
}

/// The master wants to disconnect this client: by CLIENT KILL, or because of its setting `timeout`.
#[test]
fn a_close_by_a_live_master_is_passed_on() {
    let old = FakeMaster::start();
    let (proxy, client) = proxy_with_client_using(&old, disable_sharing);
    old.close_all();
    client.expect_eof();
    proxy.wait_for("the client has left", |c| c.clients == 0);
    assert_eq!(proxy.counters().cut_total, 0);
}

/// The connections of a killed master close before the control plane sets another route.
#[test]
fn a_close_by_a_dead_master_is_not_passed_on() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, mut idle) = proxy_with_client(&old);
    let mut requesting = proxy.pinged_client();
    old.kill();
    proxy.settle();
    idle.expect_silence("the client waits for a master");
    requesting.send(&["INCR", "count"]);
    // The close of a live master would be passed on after 50 ms.
    std::thread::sleep(Duration::from_millis(200));
    requesting.expect_silence("the client waits for a master");
    idle.expect_silence("the client waits for a master");
    let policy = proxy.failover_policy();
    proxy.set_route_with_policy(Route::Hold, policy);
    proxy.set_route_with_policy(forward_route(2, new.addr), policy);
    assert_eq!(requesting.reply(), "1");
    assert_eq!(idle.call(&["INCR", "count"]), "2");
    assert_eq!(proxy.counters().moved_total, 2);
}

/// The kernel closes the connections of a killed process before its listener.
#[test]
fn a_master_that_accepts_connections_but_never_answers_counts_as_dead() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, mut client) = proxy_with_client_using(&old, disable_sharing);
    let addr = old.addr;
    old.kill();
    let dying = TestServer::start_at(addr, drop);
    wait::until("the proxy checks the master", || dying.accepted() > 1);
    client.expect_silence("the client waits for a master");
    proxy.set_route_with_policy(forward_route(2, new.addr), proxy.failover_policy());
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(proxy.counters().moved_total, 1);
}

/// The request may have been executed, so the session cannot move.
#[test]
fn a_close_that_leaves_a_reply_outstanding_is_passed_on() {
    let old = FakeMaster::never_answering("SET");
    let (_proxy, mut client) = proxy_with_client(&old);
    client.send(&["SET", "key", "value"]);
    old.await_request("SET key value");
    old.kill();
    client.expect_closed();
}

#[test]
fn without_move_sessions_no_session_waits_for_another_master() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, mut client) = proxy_with_client_using(&old, |settings| {
        (settings.move_sessions, settings.shared_pool) = (false, false);
    });
    proxy.switch_to(2, new.addr);
    client.expect_cut("sessions may not move");
    assert_eq!(proxy.cut_count(CloseReason::Off), 1);

    // A session that waited would first check, on a new connection, whether the master is alive.
    let client = proxy.pinged_client();
    new.close_all();
    client.expect_closed();
    assert_eq!(new.accepted(), 1);
    let client = proxy.pinged_client();
    new.kill();
    client.expect_closed();
}

#[test]
fn a_session_waits_for_a_next_master_that_accepts_no_connections_yet() {
    let (old, addr) = (FakeMaster::start(), reserved_addr());
    let (proxy, mut client) = proxy_with_client(&old);
    proxy.switch_to(2, addr);
    client.send(&["PING"]);
    proxy.wait_for("the client is held", |c| c.held == 1);
    let server = TestServer::start_at(addr, |stream| {
        let mut client = RespClient::new(stream);
        while client.read_frame().is_ok() {
            client.stream.write_all(b"+AGAIN\r\n").unwrap();
        }
    });
    assert_eq!(client.reply(), "AGAIN");
    assert!(server.accepted() >= 1);
}
