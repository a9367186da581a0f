//! Planned changes while a client waits in a blocking command.

use std::time::Duration;

use hive_proxy::Why;

use super::{GIVES_UP, in_a_hurry};
use crate::fake::*;
use crate::pair::cut;
use crate::support::*;

/// What a demoted Redis says to blocked clients, which it closes then.
const UNBLOCKED: &str = "-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";

#[test]
fn a_blocked_request_is_sent_again_with_what_is_left_of_its_time() {
    let blocks = |words: &[String]| (words[0] == "BLPOP").then_some(Act::Nothing);
    let (old, new) = (Fake::with(Data::default(), blocks), Fake::with(Data::default(), blocks));
    let (hive, mut client) = served(&old);
    client.send(&["BLPOP", "queue", "30"]);
    old.await_asked("BLPOP queue 30");
    std::thread::sleep(Duration::from_millis(300));
    // On a busy machine, any hold may take long.
    let is_quick = (0..6).any(|_| {
        hive.route(forward(1, old.server.addr));
        hive.route(held(1, old.server.addr)) < GIVES_UP
    });
    assert!(is_quick, "it is waited for");
    old.push(UNBLOCKED);
    old.close_all();
    client.expect_silence("it does not learn of it");
    hive.route_keeping(forward(2, new.server.addr), planned(&hive));
    wait_until("it is sent again", || new.asked().len() == 1);
    let asked = new.asked().remove(0);
    let left: f64 = asked.strip_prefix("BLPOP queue ").unwrap().parse().unwrap();
    assert!((25.0..29.8).contains(&left), "{asked}");
    new.push("*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    assert_eq!(client.frame().unwrap(), "[queue job]");
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(hive.proxy.counters().moved_total, 1);
}

/// A client is blocked in a pop.
fn blocked_in_a_hurry(said: &str) -> (Hive, Client, [Fake; 2]) {
    in_a_hurry(&["BLPOP", "queue", "0"], said)
}

#[test]
fn a_blocked_request_that_was_refused_is_not_lost_in_a_hurry() {
    let (hive, _client, [_old, new]) = blocked_in_a_hurry(UNBLOCKED);
    wait_until("it is sent again", || new.asked().contains(&"BLPOP queue 0".to_owned()));
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

#[test]
fn a_blocked_request_that_was_answered_is_not_as_if_nothing_had_been() {
    for said in ["*0\r\n", "*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n", "*2\r\n$5\r\nqu", "*-1"] {
        let (hive, mut client, [_old, new]) = blocked_in_a_hurry(said);
        client.expect_cut("its reply is lost");
        assert_eq!(cut(&hive.proxy.counters(), Why::Blocked), 1);
        assert!(!new.asked().contains(&"BLPOP queue 0".to_owned()));
    }
}

/// The old master's word comes with the change of route, or in the hold and thus later than what it
/// stated of its copy.
#[test]
fn a_blocked_request_whose_time_ended_in_the_hold_is_answered() {
    let (hive, mut client, [_old, new]) = in_a_hurry(&["BLPOP", "queue", "0"], "*-1\r\n");
    assert_eq!(client.frame().unwrap(), "nil");
    assert_eq!(client.call(&["GET", "key"]), "nil");
    assert!(!new.asked().contains(&"BLPOP queue 0".to_owned()));
    assert_eq!(hive.proxy.counters().cut_total, 0);
    for crashes in [false, true] {
        let blocks = |words: &[String]| (words[0] == "BLPOP").then_some(Act::Nothing);
        let (old, new) = (Fake::with(Data::default(), blocks), Fake::start());
        let (hive, mut client) = served(&old);
        client.send(&["BLPOP", "queue", "0"]);
        old.await_asked("BLPOP queue 0");
        hive.route(held(1, old.server.addr));
        let keep = if crashes { crash(&hive) } else { planned(&hive) };
        old.push("*-1\r\n");
        assert_eq!(client.frame().unwrap(), "nil");
        hive.route_keeping(forward(2, new.server.addr), keep);
        if crashes {
            client.expect_cut("the next master may not know that there was nothing");
            assert_eq!(cut(&hive.proxy.counters(), Why::Stale), 1);
        } else {
            assert_eq!(client.call(&["PING"]), "PONG");
            assert_eq!(hive.proxy.counters().moved_total, 1);
        }
    }
}

/// The switchover is undone, and the same master continues.
#[test]
fn a_blocked_request_goes_back_to_its_master_if_that_stays() {
    let old = Fake::with(Data::default(), |words| (words[0] == "BLPOP").then_some(Act::Nothing));
    let (hive, mut client) = served_with(&old, own_connections);
    client.send(&["BLPOP", "queue", "0"]);
    old.await_asked("BLPOP queue 0");
    hive.route(held(1, old.server.addr));
    old.push(UNBLOCKED);
    old.close_all();
    hive.wait_for("it waits", |c| c.held == 1);
    hive.route(forward(1, old.server.addr));
    wait_until("it is sent again", || old.asked().len() == 3);
    old.push("*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    assert_eq!(client.frame().unwrap(), "[queue job]");
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

#[test]
fn a_blocked_request_whose_time_is_over_is_answered() {
    let old = Fake::with(Data::default(), |words| (words[0] == "BLPOP").then_some(Act::Nothing));
    let new = Fake::start();
    let (hive, mut client) = served(&old);
    client.send(&["BLPOP", "queue", "0.2"]);
    old.await_asked("BLPOP queue 0.2");
    hive.route(held(1, old.server.addr));
    old.push(UNBLOCKED);
    old.close_all();
    std::thread::sleep(Duration::from_millis(250));
    hive.route_keeping(forward(2, new.server.addr), planned(&hive));
    assert_eq!(client.frame().unwrap(), "nil");
    assert_eq!(client.call(&["PING"]), "PONG");
    assert_eq!(new.asked(), ["PING"]);
}
