//! Limits for each user, and what is measured of requests.

use std::io::Write;
use std::time::Duration;

use hive_proxy::{ERROR_CODES, LATENCY_BUCKETS};

use crate::fake::*;
use crate::support::*;

/// The error for a client whose user has too many.
const USER_LIMIT_ERROR: &str =
    "-ERR max number of clients reached for this user (redis-hive --max-clients-per-user)";

/// A client that has sent this, its first request.
fn connect_and_call(hive: &TestProxy, args: &[&str]) -> (RespClient, String) {
    let mut client = RespClient::new(hive.client());
    let reply = client.call(args);
    (client, reply)
}

#[test]
fn one_user_cannot_take_the_slots_of_another() {
    let master = FakeMaster::start();
    let (hive, first) =
        proxy_with_client_using(&master, |settings| settings.max_clients_per_user = 2);
    let shop = |name: &str| connect_and_call(&hive, &["AUTH", name, "a-password"]);
    let both = [shop("shop"), shop("shop")];
    assert!(both.iter().all(|(_, reply)| reply == "OK"));
    let (mut third, reply) = shop("shop");
    assert_eq!(reply, USER_LIMIT_ERROR);
    third.read_frame().expect_err("it is closed");
    let (mut jobs, reply) = shop("jobs");
    assert_eq!(reply, "OK", "another user has places of its own");
    assert_eq!(jobs.call(&["PING"]), "PONG");
    let (second, reply) = connect_and_call(&hive, &["PING"]);
    assert_eq!(reply, "PONG");
    assert_eq!(
        connect_and_call(&hive, &["SET", "a", "1"]).1,
        USER_LIMIT_ERROR,
        "default has two clients"
    );
    assert!(!master.requests().iter().any(|request| request == "SET a 1"), "it was not executed");
    let counters = hive.proxy.counters();
    assert_eq!((counters.over_user_limit_total, counters.refused_total), (2, 0));
    drop((both, first, second));
    hive.wait_for("they have gone", |c| c.clients == 1);
    assert_eq!(shop("shop").1, "OK");
}

/// Libraries send several requests at once to set up a connection. Each has its reply.
#[test]
fn every_request_of_a_refused_client_gets_the_error() {
    let master = FakeMaster::start();
    let (hive, _first) =
        proxy_with_client_using(&master, |settings| settings.max_clients_per_user = 1);
    let mut two = RespClient::new(hive.client());
    let setup = [
        &["AUTH", "default", "a-password"][..],
        &["CLIENT", "SETINFO", "LIB-NAME", "x"],
        &["SELECT", "1"],
    ];
    two.stream.write_all(&setup.map(encode_request).concat()).unwrap();
    for _ in setup {
        assert_eq!(two.read_frame().expect("an error"), USER_LIMIT_ERROR);
    }
    two.read_frame().expect_err("it is closed");
}

/// A new login takes a place of the new user and frees the old one.
#[test]
fn another_login_changes_the_slot() {
    let master = FakeMaster::start();
    let (hive, _first) =
        proxy_with_client_using(&master, |settings| settings.max_clients_per_user = 1);
    let (mut one, reply) = connect_and_call(&hive, &["HELLO", "3", "AUTH", "shop", "a-password"]);
    assert!(reply.starts_with('['), "{reply}");
    assert_eq!(connect_and_call(&hive, &["AUTH", "shop", "a-password"]).1, USER_LIMIT_ERROR);
    one.call_ok(&["AUTH", "jobs", "a-password"]);
    let (mut two, reply) = connect_and_call(&hive, &["AUTH", "shop", "a-password"]);
    assert_eq!(reply, "OK");
    assert_eq!(two.call(&["AUTH", "jobs", "a-password"]), USER_LIMIT_ERROR);
    assert_eq!(one.call(&["PING"]), "PONG");
}

/// A session that continues on another master keeps its place.
#[test]
fn a_moved_session_keeps_its_slot() {
    let [one, two] = [FakeMaster::start(), FakeMaster::start()];
    let (hive, _first) =
        proxy_with_client_using(&one, |settings| settings.max_clients_per_user = 1);
    let (mut shop, _) = connect_and_call(&hive, &["AUTH", "shop", "a-password"]);
    hive.set_route_with_policy(forward_route(2, two.server.addr), switchover_policy(&hive));
    assert_eq!(connect_and_call(&hive, &["AUTH", "shop", "a-password"]).1, USER_LIMIT_ERROR);
    assert_eq!(shop.call(&["PING"]), "PONG");
    assert_eq!(connect_and_call(&hive, &["AUTH", "shop", "a-password"]).1, USER_LIMIT_ERROR);
}

#[test]
fn requests_and_errors_are_counted_and_some_are_timed() {
    let slow = Duration::from_millis(3);
    let master = FakeMaster::start_with(Keyspace::default(), move |args| match args[0].as_str() {
        "BAD" => Some(FakeAction::Reply("-WRONGTYPE no\r\n".to_owned())),
        "SLOW" => Some(FakeAction::Delay(slow)),
        _ => None,
    });
    let (hive, mut client) = proxy_with_client(&master);
    for _ in 0..10 {
        client.call(&["BAD"]);
    }
    for _ in 0..200 {
        client.call(&["SLOW"]);
    }
    let all = 1 + 10 + 200;
    hive.wait_for("all are counted", |c| c.answered_total == all);
    let counters = hive.proxy.counters();
    let wrong = ERROR_CODES.iter().position(|code| *code == "WRONGTYPE").unwrap();
    assert_eq!((counters.errors[wrong], counters.errors.iter().sum::<u64>()), (10, 10));
    let timed: u64 = counters.latency_buckets.iter().sum();
    assert!((2..=4).contains(&timed), "{timed} of {all}");
    let below = LATENCY_BUCKETS.iter().take_while(|bound| **bound < slow.as_secs_f64()).count();
    assert_eq!(
        counters.latency_buckets[..below].iter().sum::<u64>(),
        0,
        "{:?}",
        counters.latency_buckets
    );
    assert!(counters.latency_sum_micros >= timed * 3_000);
}

/// The time of a blocking command is that of the application.
#[test]
fn blocking_commands_are_not_timed() {
    let master = FakeMaster::start();
    let (hive, mut client) = proxy_with_client(&master);
    for _ in 0..200 {
        client.call(&["BLPOP", "queue", "1"]);
    }
    assert_eq!(hive.proxy.counters().latency_buckets.iter().sum::<u64>(), 0);
}
