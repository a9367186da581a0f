//! Limits for each user, and what is measured of requests.

use std::io::Write;
use std::time::Duration;

use hive_proxy::{ERRORS, TIMES};

use crate::fake::*;
use crate::support::*;

/// The error for a client whose user has too many.
const CROWDED: &str =
    "-ERR max number of clients reached for this user (redis-hive --max-clients-per-user)";

/// A client that has sent this, its first request.
fn client(hive: &Hive, words: &[&str]) -> (Client, String) {
    let mut client = Client::new(hive.client());
    let reply = client.call(words);
    (client, reply)
}

#[test]
fn one_user_cannot_take_the_places_of_another() {
    let master = Fake::start();
    let (hive, first) = served_with(&master, |settings| settings.max_clients_per_user = 2);
    let shop = |name: &str| client(&hive, &["AUTH", name, "a-password"]);
    let both = [shop("shop"), shop("shop")];
    assert!(both.iter().all(|(_, reply)| reply == "OK"));
    let (mut third, reply) = shop("shop");
    assert_eq!(reply, CROWDED);
    third.frame().expect_err("it is closed");
    let (mut jobs, reply) = shop("jobs");
    assert_eq!(reply, "OK", "another user has places of its own");
    assert_eq!(jobs.call(&["PING"]), "PONG");
    let (second, reply) = client(&hive, &["PING"]);
    assert_eq!(reply, "PONG");
    assert_eq!(client(&hive, &["SET", "a", "1"]).1, CROWDED, "default has two clients");
    assert!(!master.asked().iter().any(|asked| asked == "SET a 1"), "it was not executed");
    let counters = hive.proxy.counters();
    assert_eq!((counters.crowded_total, counters.refused_total), (2, 0));
    drop((both, first, second));
    hive.wait_for("they have gone", |c| c.clients == 1);
    assert_eq!(shop("shop").1, "OK");
}

/// Libraries send several requests at once to set up a connection. Each has its reply.
#[test]
fn every_request_of_a_refused_client_gets_the_error() {
    let master = Fake::start();
    let (hive, _first) = served_with(&master, |settings| settings.max_clients_per_user = 1);
    let mut two = Client::new(hive.client());
    let setup = [
        &["AUTH", "default", "a-password"][..],
        &["CLIENT", "SETINFO", "LIB-NAME", "x"],
        &["SELECT", "1"],
    ];
    two.stream.write_all(&setup.map(request).concat()).unwrap();
    for _ in setup {
        assert_eq!(two.frame().expect("an error"), CROWDED);
    }
    two.frame().expect_err("it is closed");
}

/// A new login takes a place of the new user and frees the old one.
#[test]
fn another_login_changes_the_place() {
    let master = Fake::start();
    let (hive, _first) = served_with(&master, |settings| settings.max_clients_per_user = 1);
    let (mut one, reply) = client(&hive, &["HELLO", "3", "AUTH", "shop", "a-password"]);
    assert!(reply.starts_with('['), "{reply}");
    assert_eq!(client(&hive, &["AUTH", "shop", "a-password"]).1, CROWDED);
    one.ok(&["AUTH", "jobs", "a-password"]);
    let (mut two, reply) = client(&hive, &["AUTH", "shop", "a-password"]);
    assert_eq!(reply, "OK");
    assert_eq!(two.call(&["AUTH", "jobs", "a-password"]), CROWDED);
    assert_eq!(one.call(&["PING"]), "PONG");
}

/// A session that continues on another master keeps its place.
#[test]
fn a_moved_session_keeps_its_place() {
    let [one, two] = [Fake::start(), Fake::start()];
    let (hive, _first) = served_with(&one, |settings| settings.max_clients_per_user = 1);
    let (mut shop, _) = client(&hive, &["AUTH", "shop", "a-password"]);
    hive.route_keeping(forward(2, two.server.addr), planned(&hive));
    assert_eq!(client(&hive, &["AUTH", "shop", "a-password"]).1, CROWDED);
    assert_eq!(shop.call(&["PING"]), "PONG");
    assert_eq!(client(&hive, &["AUTH", "shop", "a-password"]).1, CROWDED);
}

#[test]
fn requests_and_errors_are_counted_and_some_are_timed() {
    let slow = Duration::from_millis(3);
    let master = Fake::with(Data::default(), move |words| match words[0].as_str() {
        "BAD" => Some(Act::Say("-WRONGTYPE no\r\n".to_owned())),
        "SLOW" => Some(Act::Late(slow)),
        _ => None,
    });
    let (hive, mut client) = served(&master);
    for _ in 0..10 {
        client.call(&["BAD"]);
    }
    for _ in 0..200 {
        client.call(&["SLOW"]);
    }
    let all = 1 + 10 + 200;
    hive.wait_for("all are counted", |c| c.answered_total == all);
    let counters = hive.proxy.counters();
    let wrong = ERRORS.iter().position(|word| *word == "WRONGTYPE").unwrap();
    assert_eq!((counters.errors[wrong], counters.errors.iter().sum::<u64>()), (10, 10));
    let timed: u64 = counters.times.iter().sum();
    assert!((2..=4).contains(&timed), "{timed} of {all}");
    let below = TIMES.iter().take_while(|bound| **bound < slow.as_secs_f64()).count();
    assert_eq!(counters.times[..below].iter().sum::<u64>(), 0, "{:?}", counters.times);
    assert!(counters.time_micros >= timed * 3_000);
}

/// The time of a blocking command is that of the application.
#[test]
fn blocking_commands_are_not_timed() {
    let master = Fake::start();
    let (hive, mut client) = served(&master);
    for _ in 0..200 {
        client.call(&["BLPOP", "queue", "1"]);
    }
    assert_eq!(hive.proxy.counters().times.iter().sum::<u64>(), 0);
}
