//! Planned changes while a client waits in a blocking command.

use std::time::Duration;

use hive_proxy::CloseReason;
use hive_test_support::wait;

use super::{MIN_HOLD_WAIT, race_reply_with_route_change};
use crate::fake::*;
use crate::pair::cut_count;
use crate::support::*;

/// What a demoted Redis says to blocked clients, which it closes then.
const UNBLOCKED: &str = "-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";

#[test]
fn a_blocked_request_is_sent_again_with_what_is_left_of_its_time() {
    let never_answers_blpop = |args: &[String]| (args[0] == "BLPOP").then_some(FakeAction::NoReply);
    let (old, new) = (
        FakeMaster::start_with(Keyspace::default(), never_answers_blpop),
        FakeMaster::start_with(Keyspace::default(), never_answers_blpop),
    );
    let (hive, mut client) = proxy_with_client(&old);
    client.send(&["BLPOP", "queue", "30"]);
    old.await_request("BLPOP queue 30");
    std::thread::sleep(Duration::from_millis(300));
    // On a busy machine, any hold may take long.
    let is_quick = (0..6).any(|_| {
        hive.set_route(forward_route(1, old.server.addr));
        hive.set_route(held_route(1, old.server.addr)) < MIN_HOLD_WAIT
    });
    assert!(is_quick, "it is waited for");
    old.push(UNBLOCKED);
    old.close_all();
    client.expect_silence("it does not learn of it");
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    wait::until("it is sent again", || new.requests().len() == 1);
    let received = new.requests().remove(0);
    let left: f64 = received.strip_prefix("BLPOP queue ").unwrap().parse().unwrap();
    assert!((25.0..29.8).contains(&left), "{received}");
    new.push("*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    assert_eq!(client.read_frame().unwrap(), "[queue job]");
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(hive.proxy.counters().moved_total, 1);
}

/// A client is blocked in a pop.
fn race_blocked_reply(old_reply: &str) -> (TestProxy, RespClient, [FakeMaster; 2]) {
    race_reply_with_route_change(&["BLPOP", "queue", "0"], old_reply)
}

#[test]
fn a_refused_blocked_request_survives_a_race_with_the_route_change() {
    let (hive, _client, [_old, new]) = race_blocked_reply(UNBLOCKED);
    wait::until("it is sent again", || new.requests().contains(&"BLPOP queue 0".to_owned()));
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

#[test]
fn a_blocked_request_that_was_answered_is_not_as_if_nothing_had_been() {
    for old_reply in ["*0\r\n", "*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n", "*2\r\n$5\r\nqu", "*-1"] {
        let (hive, mut client, [_old, new]) = race_blocked_reply(old_reply);
        client.expect_cut("its reply is lost");
        assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Blocked), 1);
        assert!(!new.requests().contains(&"BLPOP queue 0".to_owned()));
    }
}

/// The old master's word comes with the change of route, or in the hold and thus later than what it
/// stated of its copy.
#[test]
fn a_blocked_request_whose_time_ended_in_the_hold_is_answered() {
    let (hive, mut client, [_old, new]) =
        race_reply_with_route_change(&["BLPOP", "queue", "0"], "*-1\r\n");
    assert_eq!(client.read_frame().unwrap(), "nil");
    assert_eq!(client.call(&["GET", "key"]), "nil");
    assert!(!new.requests().contains(&"BLPOP queue 0".to_owned()));
    assert_eq!(hive.proxy.counters().cut_total, 0);
    for crashes in [false, true] {
        let never_answers_blpop =
            |args: &[String]| (args[0] == "BLPOP").then_some(FakeAction::NoReply);
        let (old, new) =
            (FakeMaster::start_with(Keyspace::default(), never_answers_blpop), FakeMaster::start());
        let (hive, mut client) = proxy_with_client(&old);
        client.send(&["BLPOP", "queue", "0"]);
        old.await_request("BLPOP queue 0");
        hive.set_route(held_route(1, old.server.addr));
        let policy = if crashes { failover_policy(&hive) } else { switchover_policy(&hive) };
        old.push("*-1\r\n");
        assert_eq!(client.read_frame().unwrap(), "nil");
        hive.set_route_with_policy(forward_route(2, new.server.addr), policy);
        if crashes {
            client.expect_cut("the next master may not know that there was nothing");
            assert_eq!(cut_count(&hive.proxy.counters(), CloseReason::Stale), 1);
        } else {
            assert_eq!(client.call(&["PING"]), "PONG");
            assert_eq!(hive.proxy.counters().moved_total, 1);
        }
    }
}

/// The switchover is undone, and the same master continues.
#[test]
fn a_blocked_request_goes_back_to_its_master_if_that_stays() {
    let old = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "BLPOP").then_some(FakeAction::NoReply)
    });
    let (hive, mut client) = proxy_with_client_using(&old, disable_sharing);
    client.send(&["BLPOP", "queue", "0"]);
    old.await_request("BLPOP queue 0");
    hive.set_route(held_route(1, old.server.addr));
    old.push(UNBLOCKED);
    old.close_all();
    hive.wait_for("it waits", |c| c.held == 1);
    hive.set_route(forward_route(1, old.server.addr));
    wait::until("it is sent again", || old.requests().len() == 3);
    old.push("*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    assert_eq!(client.read_frame().unwrap(), "[queue job]");
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

#[test]
fn a_blocked_request_whose_time_is_over_is_answered() {
    let old = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "BLPOP").then_some(FakeAction::NoReply)
    });
    let new = FakeMaster::start();
    let (hive, mut client) = proxy_with_client(&old);
    client.send(&["BLPOP", "queue", "0.2"]);
    old.await_request("BLPOP queue 0.2");
    hive.set_route(held_route(1, old.server.addr));
    old.push(UNBLOCKED);
    old.close_all();
    std::thread::sleep(Duration::from_millis(250));
    hive.set_route_with_policy(forward_route(2, new.server.addr), switchover_policy(&hive));
    assert_eq!(client.read_frame().unwrap(), "nil");
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(new.requests(), ["PING"]);
}
