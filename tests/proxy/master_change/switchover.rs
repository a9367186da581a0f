//! Requests that are outstanding when a switchover begins: the hold waits for their replies, late
//! replies are delivered, and refused requests are repeated. The masters are fake.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hive_election::MovePolicy;
use hive_proxy::{CloseReason, ProxySettings, ProxyTimers};
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;

use crate::support::*;

/// The reply to a `BLPOP queue` that gets an element.
const POPPED: &str = "*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n";

/// With this setting a hold is only applied when no session waits for a reply.
fn disable_hold_ack_timeout(settings: &mut ProxySettings) {
    settings.timers.hold_ack_timeout = HOUR;
}

/// A client whose request has reached `master`, which does not answer it.
fn proxy_with_outstanding(
    master: &FakeMaster,
    request: &[&str],
    configure: impl FnOnce(&mut ProxySettings),
) -> (TestProxy, RespClient) {
    let (proxy, mut client) = proxy_with_client_using(master, configure);
    client.send(request);
    master.await_request(&request.join(" "));
    (proxy, client)
}

const SET: &[&str] = &["SET", "key", "value"];
const BLPOP: &[&str] = &["BLPOP", "queue", "0"];

#[test]
fn a_hold_is_applied_when_the_outstanding_replies_are_delivered() {
    let (old, new) = (FakeMaster::pausing("SET"), FakeMaster::start());
    let (proxy, mut client) = proxy_with_outstanding(&old, SET, disable_hold_ack_timeout);
    let hold = proxy.submit_route(held_route(1, old.addr), MovePolicy::None);
    proxy.settle();
    assert!(!proxy.has_applied_route(), "a reply is outstanding");
    old.resume();
    proxy.await_applied(hold);
    assert_eq!(proxy.counters().bytes_down, "+PONG\r\n+OK\r\n".len() as u64);
    assert_eq!(client.reply(), "OK");
    proxy.switch_to(2, new.addr);
    assert_eq!(client.call(&["PING"]), "PONG");
}

/// All clients wait during a hold, so one slow reply must not extend it (ELECTION 6.2).
#[test]
fn a_hold_is_applied_after_50_ms_without_a_reply() {
    let timeout = ProxyTimers::default().hold_ack_timeout;
    assert_eq!(timeout, Duration::from_millis(50) * hive_net::stretch_factor());
    let (old, new) = (FakeMaster::never_answering("SET"), FakeMaster::start());
    let (proxy, mut client) = proxy_with_outstanding(&old, SET, |_| {});
    let started = Instant::now();
    proxy.set_route(held_route(1, old.addr));
    assert!(started.elapsed() >= timeout);
    proxy.switch_to(2, new.addr);
    client.expect_cut("the request may have been executed");
    assert_eq!(proxy.cut_count(CloseReason::Outstanding), 1);
}

#[test]
fn the_next_route_ends_the_wait_of_a_hold() {
    let master = FakeMaster::never_answering("SET");
    let (proxy, _client) = proxy_with_outstanding(&master, SET, disable_hold_ack_timeout);
    let hold_and_forward = |_| [held_route(1, master.addr), forward_route(1, master.addr)];
    proxy.set_routes_at_once((0..20).flat_map(hold_and_forward));
    assert_eq!(proxy.counters().cut_total, 0);
}

/// A busy master answers after the route has changed. The next master has all of its data, so the
/// client may get that reply, and other clients need not wait for it.
#[test]
fn a_late_reply_is_delivered_after_a_lossless_switchover() {
    for late_reply in ["+OK\r\n", READONLY] {
        let (old, new) = (FakeMaster::never_answering("SET"), FakeMaster::start());
        let (proxy, mut client) =
            proxy_with_outstanding(&old, SET, |settings| settings.timers.late_reply_timeout = HOUR);
        proxy.set_route(held_route(1, old.addr));
        proxy.set_route_with_policy(forward_route(2, new.addr), MovePolicy::Lossless);
        proxy.pinged_client();
        proxy.settle();
        old.push(late_reply);
        assert_eq!(client.reply(), "OK");
        assert_eq!(client.call(&["INCR", "count"]), "1");
        assert_eq!(new.request_count("SET"), usize::from(late_reply == READONLY), "{late_reply}");
        let counters = proxy.counters();
        assert_eq!((counters.moved_total, counters.cut_total), (1, 0), "{counters:?}");
    }
}

#[test]
fn a_late_reply_is_not_awaited_forever() {
    let (old, new) = (FakeMaster::never_answering("SET"), FakeMaster::start());
    let (proxy, mut client) = proxy_with_outstanding(&old, SET, |_| {});
    proxy.set_route(held_route(1, old.addr));
    let started = Instant::now();
    proxy.set_route_with_policy(forward_route(2, new.addr), MovePolicy::Lossless);
    client.expect_cut("the request may have been executed");
    assert!(started.elapsed() >= Duration::from_millis(500));
    assert_eq!(proxy.cut_count(CloseReason::Outstanding), 1);
}

/// The client does not read, so the proxy still has a part of a reply when the master changes.
#[test]
fn a_slow_client_gets_all_replies_after_a_switchover() {
    // The proxy receives a small value at once. The rest of a large one is still at the old master.
    for (size, lossless) in [(20_000, false), (20_000, true), (300_000, true)] {
        let (old, new) = (FakeMaster::never_answering("GET"), FakeMaster::start());
        let proxy = TestProxy::forwarding_with(old.addr, |settings| {
            disable_sharing(settings);
            settings.timers.late_reply_timeout = HOUR;
        });
        let mut client = RespClient::new(dial_with_small_buffers(proxy.addr()));
        let value = "x".repeat(size);
        let (reply, mut requests) = (format!("${size}\r\n{value}\r\n"), 0);
        while proxy.counters().bytes_down == (requests * reply.len()) as u64 {
            client.send(&["GET", "key"]);
            requests += 1;
            old.await_request_count("GET", requests);
            old.push(&reply);
            if !lossless {
                proxy.wait_for("the reply is complete", |c| c.answered_total == requests as u64);
            }
            wait::until("the reply is sent, or the client's socket is full", || proxy.is_quiet());
        }
        proxy.set_route(held_route(1, old.addr));
        let policy = if lossless { MovePolicy::Lossless } else { proxy.switchover_policy() };
        proxy.set_route_with_policy(forward_route(2, new.addr), policy);
        for number in 1..=requests {
            assert!(client.reply() == value, "reply {number} of {requests}");
        }
        assert_eq!(client.call(&["GET", "key"]), "nil");
        let counters = proxy.counters();
        assert_eq!((counters.moved_total, counters.cut_total), (1, 0), "{counters:?}");
    }
}

/// WAIT only counts writes of its own connection. Without a write before it, the next master would
/// count replicas that still lack the session's earlier writes.
#[test]
fn the_first_wait_after_a_move_follows_a_barrier() {
    for (shares, refuses) in [(false, false), (false, true), (true, false)] {
        let old = FakeMaster::start();
        let new = FakeMaster::with_rule(move |args| {
            (refuses && args[0] == "SWAPDB").then(|| FakeAction::Reply("-NOPERM no\r\n".into()))
        });
        let (proxy, mut client) =
            proxy_with_client_using(&old, |settings| settings.shared_pool = shares);
        client.call_ok(&["SET", "key", "value"]);
        proxy.switch_to(2, new.addr);
        client.call_ok(&["WAIT", "1", "100"]);
        client.call_ok(&["WAIT", "1", "200"]);
        let mut received = new.requests();
        // A session that leaves the pool checks its new connection with RESET.
        received.retain(|received| received != "RESET");
        assert_eq!(received, ["SWAPDB 0 0", "WAIT 1 100", "WAIT 1 200"], "{shares} {refuses}");
        assert_eq!(proxy.counters().cut_total, 0);
    }
}

/// Sends these SETs together to a master that does not answer them, and begins a hold.
fn held_with_unanswered(requests: &[&[&str]]) -> (TestProxy, RespClient, FakeMaster) {
    let old = FakeMaster::never_answering("SET");
    let (proxy, mut client) = proxy_with_client_using(&old, disable_sharing);
    client.send_pipeline(requests);
    old.await_request(&requests[requests.len() - 1].join(" "));
    proxy.set_route(held_route(1, old.addr));
    (proxy, client, old)
}

#[test]
fn refused_requests_are_sent_to_the_next_master_once() {
    let new = FakeMaster::start();
    let (proxy, mut client, old) = held_with_unanswered(&[&["SET", "a", "1"], &["SET", "b", "2"]]);
    client.send(&["GET", "a"]);
    old.push(READONLY);
    proxy.settle();
    client.expect_silence("the second request may still be executed");
    old.push(READONLY);
    proxy.wait_for("the request is held", |c| c.held == 1);
    proxy.switch_to(2, new.addr);
    assert_eq!([(); 3].map(|()| client.reply()), ["OK", "OK", "1"]);
    assert_eq!(new.requests(), ["SET a 1", "SET b 2", "GET a"]);
    assert_eq!(old.requests(), ["PING", "SET a 1", "SET b 2"]);
    let counters = proxy.counters();
    assert_eq!((counters.moved_total, counters.cut_total), (1, 0));
}

/// A refusal that was held back goes to the client. If all requests were refused, they are sent to
/// the same master again.
#[test]
fn refusals_in_a_switchover_that_is_rolled_back() {
    let (proxy, mut client, old) = held_with_unanswered(&[&["SET", "a", "1"], &["SET", "b", "2"]]);
    old.push(READONLY);
    proxy.settle();
    client.expect_silence("the second request may still be executed");
    proxy.set_route(forward_route(1, old.addr));
    assert!(client.reply().starts_with("-READONLY"));
    old.push("+OK\r\n");
    assert_eq!(client.reply(), "OK");
    assert_eq!(client.call(&["PING"]), "PONG");

    let (proxy, mut client, old) = held_with_unanswered(&[&["SET", "a", "1"]]);
    old.push(READONLY);
    proxy.wait_for("the request is held", |c| c.held == 1);
    proxy.set_route(forward_route(1, old.addr));
    old.await_request_count("SET a 1", 2);
    old.push("+OK\r\n");
    assert_eq!(client.reply(), "OK");
    assert_eq!(proxy.counters().cut_total, 0);
}

/// The request is too long to be stored, or the requests of other clients have overwritten it.
#[test]
fn the_refusal_of_a_request_that_is_not_stored_goes_to_the_client() {
    let long = "x".repeat(5_000);
    let (_proxy, mut client, old) = held_with_unanswered(&[&["SET", "a", &long]]);
    old.push(READONLY);
    assert!(client.reply().starts_with("-READONLY"));

    let old = FakeMaster::never_answering("SET");
    let (proxy, mut client) = proxy_with_client_using(&old, |settings| settings.threads = 1);
    client.send(&["SET", "a", "1"]);
    old.await_request("SET a 1");
    let mut other = proxy.pinged_client();
    let key = "x".repeat(4_000);
    (0..70).for_each(|_| assert_eq!(other.call(&["GET", &key]), "nil"));
    proxy.set_route(held_route(1, old.addr));
    old.push(READONLY);
    assert!(client.reply().starts_with("-READONLY"));
}

/// Lets the old master send `old_reply` to `request` so late that the proxy cannot forward it
/// before the master changes.
fn race_reply_with_route_change(
    request: &[&'static str],
    old_reply: &str,
) -> (TestProxy, RespClient, [FakeMaster; 2]) {
    let command = request[0];
    let (old, new) = (FakeMaster::never_answering(command), FakeMaster::never_answering("BLPOP"));
    let (proxy, client) = proxy_with_outstanding(&old, request, |settings| {
        settings.threads = 1;
        settings.needs_refresh = true;
    });

    proxy.set_route(held_route(1, old.addr));
    // The closed gate keeps the reply from the client.
    proxy.refresh_gate(boot_time());
    let mut other = proxy.resp_client();
    other.send(&["PING"]);
    old.push(old_reply);
    proxy.settle();
    proxy.switch_to(2, new.addr);
    proxy.refresh_gate(boot_time() + HOUR);
    (proxy, client, [old, new])
}

#[test]
fn only_a_refusal_that_arrives_with_the_route_change_saves_the_session() {
    for (old_reply, is_refused) in [(READONLY, true), ("+OK\r\n", false), ("", false)] {
        let (proxy, mut client, [_old, new]) = race_reply_with_route_change(SET, old_reply);
        if is_refused {
            assert_eq!(client.reply(), "OK");
        } else {
            client.expect_cut("the request may have been executed");
            assert_eq!(proxy.cut_count(CloseReason::Outstanding), 1);
        }
        assert_eq!(new.request_count("SET"), usize::from(is_refused), "{old_reply:?}");
    }
}

/// The clients send requests as fast as they can. None of them sees an error, and no request is
/// lost or executed twice.
#[test]
fn busy_clients_notice_nothing_of_many_switchovers() {
    const CLIENTS: usize = 8;
    let data = Keyspace::default();
    let masters = [(); 3].map(|()| FakeMaster::with_data(data.clone(), |_| None));
    let master_of = |epoch: u64| masters[epoch as usize % 3].addr;
    let proxy = TestProxy::forwarding_with(master_of(1), disable_hold_ack_timeout);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for n in 0..CLIENTS {
            let (mut client, stop) = (proxy.pinged_client(), &stop);
            scope.spawn(move || {
                for count in (1..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                    assert_eq!(client.call(&["INCR", &format!("count{n}")]), count.to_string());
                }
            });
        }
        for epoch in 1..200 {
            let answered = proxy.counters().answered_total;
            proxy.set_route(held_route(epoch, master_of(epoch)));
            proxy.switch_to(epoch + 1, master_of(epoch + 1));
            // Some holds begin while the sessions are still moving, and others after many replies.
            let replies = epoch % 7 * CLIENTS as u64;
            proxy.wait_for("the clients continue", |c| c.answered_total >= answered + replies);
        }
    });
    assert_eq!(proxy.counters().cut_total, 0);
}

#[test]
fn a_blocking_command_is_repeated_with_the_rest_of_its_timeout() {
    let [old, new] = [(); 2].map(|()| FakeMaster::never_answering("BLPOP"));
    let started = Instant::now();
    let (proxy, mut client) =
        proxy_with_outstanding(&old, &["BLPOP", "queue", "3600"], disable_hold_ack_timeout);
    std::thread::sleep(Duration::from_millis(100));
    // This would hang if the hold waited for the blocked client.
    proxy.set_route(held_route(1, old.addr));
    old.push(UNBLOCKED);
    old.close_all();
    proxy.settle();
    client.expect_silence("the client does not see the error");
    proxy.switch_to(2, new.addr);
    new.await_request_count("BLPOP", 1);
    let [received] = &new.requests()[..] else { panic!("{:?}", new.requests()) };
    let rest: f64 = received.strip_prefix("BLPOP queue ").unwrap().parse().unwrap();
    // The proxy counts whole milliseconds.
    let possible = 0.098..started.elapsed().as_secs_f64() + 0.002;
    assert!(possible.contains(&(3_600.0 - rest)), "{received}");
    new.push(POPPED);
    assert_eq!(client.reply(), "[queue job]");
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(proxy.counters().moved_total, 1);
}

#[test]
fn a_blocking_command_that_is_refused_with_the_route_change_is_repeated() {
    let (proxy, _client, [_old, new]) = race_reply_with_route_change(BLPOP, UNBLOCKED);
    new.await_request("BLPOP queue 0");
    assert_eq!(proxy.counters().cut_total, 0);
}

#[test]
fn a_blocking_command_that_is_answered_with_the_route_change_is_not_repeated() {
    for old_reply in ["*0\r\n", POPPED, "*2\r\n$5\r\nqu", "*-1"] {
        let (proxy, mut client, [_old, new]) = race_reply_with_route_change(BLPOP, old_reply);
        client.expect_cut("the reply is lost");
        assert_eq!(proxy.cut_count(CloseReason::Blocked), 1);
        assert_eq!(new.request_count("BLPOP"), 0);
    }
}

/// The null reply comes with the route change, or in the hold after the time in the policy. It
/// shows no data, so the session may move in a switchover.
#[test]
fn a_blocking_command_that_times_out_in_the_hold_is_answered() {
    let (proxy, mut client, [_old, new]) = race_reply_with_route_change(BLPOP, "*-1\r\n");
    assert_eq!(client.reply(), "nil");
    assert_eq!(client.call(&["GET", "key"]), "nil");
    assert_eq!(new.request_count("BLPOP"), 0);
    assert_eq!(proxy.counters().cut_total, 0);
    for is_failover in [false, true] {
        let (old, new) = (FakeMaster::never_answering("BLPOP"), FakeMaster::start());
        let (proxy, mut client) = proxy_with_outstanding(&old, BLPOP, |_| {});
        proxy.set_route(held_route(1, old.addr));
        let policy = if is_failover { proxy.failover_policy() } else { proxy.switchover_policy() };
        old.push("*-1\r\n");
        assert_eq!(client.reply(), "nil");
        proxy.set_route_with_policy(forward_route(2, new.addr), policy);
        if is_failover {
            client.expect_cut("the next master may still have elements in the list");
            assert_eq!(proxy.cut_count(CloseReason::Stale), 1);
        } else {
            assert_eq!(client.call(&["PING"]), "PONG");
            assert_eq!(proxy.counters().moved_total, 1);
        }
    }
}

#[test]
fn a_blocking_command_returns_to_its_master_if_the_switchover_is_rolled_back() {
    let old = FakeMaster::never_answering("BLPOP");
    let (proxy, mut client) = proxy_with_outstanding(&old, BLPOP, disable_sharing);
    proxy.set_route(held_route(1, old.addr));
    old.push(UNBLOCKED);
    old.close_all();
    proxy.wait_for("the request is held", |c| c.held == 1);
    proxy.set_route(forward_route(1, old.addr));
    old.await_request_count("BLPOP queue 0", 2);
    old.push(POPPED);
    assert_eq!(client.reply(), "[queue job]");
    assert_eq!(proxy.counters().cut_total, 0);
}

#[test]
fn a_refused_blocking_command_whose_timeout_has_passed_gets_a_null_reply() {
    let old = FakeMaster::never_answering("BLPOP");
    let new = FakeMaster::start();
    let (proxy, mut client) = proxy_with_outstanding(&old, &["BLPOP", "queue", "0.2"], |_| {});
    proxy.set_route(held_route(1, old.addr));
    old.push(UNBLOCKED);
    old.close_all();
    std::thread::sleep(Duration::from_millis(250));
    proxy.switch_to(2, new.addr);
    assert_eq!(client.reply(), "nil");
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(new.requests(), ["PING"]);
}
