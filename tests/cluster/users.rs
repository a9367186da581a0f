//! Applications with users of their own: the list of clients, and the limit for each user.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use hive_test_support::clients::{Auth, connect};
use hive_test_support::harness::{Hive, IDLE, SOON, wait_until};
use redis::Connection;
use serde_json::Value;

use super::asks::{cli, switch_over};

/// Three nodes whose Redis servers know these users; without a login clients are `default`.
fn with_users(hive_args: &[&str]) -> Option<Hive> {
    let user = |name: &str| {
        ["--user", name, "on", &format!(">{name}-password"), "~*", "&*", "+@all"].map(str::to_owned)
    };
    Hive::with(3, |options| {
        options.redis_args = ["shop", "jobs"].iter().flat_map(|name| user(name)).collect();
        options.hive_args = hive_args.iter().map(|arg| (*arg).to_owned()).collect();
    })
}

fn login(name: &str) -> Auth {
    Auth::User { name: name.to_owned(), password: format!("{name}-password") }
}

/// The clients that a node lists.
#[track_caller]
fn listed(hive: &Hive, host: u8) -> Vec<Value> {
    let said = cli(hive, host, &["clients", "--json"]);
    assert_eq!(said.code, Some(0), "{said:?}");
    let answer: Value = serde_json::from_str(&said.text).expect("JSON");
    answer["clients"].as_array().expect("a list").clone()
}

/// The entry of the client with this name, in a few words.
fn entry(clients: &[Value], name: &str) -> Option<String> {
    let found = clients.iter().find(|it| it["name"] == name)?;
    let word = |key: &str| found[key].as_str().unwrap_or_default();
    Some(format!("{} {} {}", word("user"), word("endpoint"), word("state")))
}

fn name(connection: &mut Connection, name: &str) {
    redis::cmd("CLIENT").arg("SETNAME").arg(name).exec(connection).expect("a name");
}

#[test]
fn clients_of_several_users_are_listed_through_a_switchover() {
    let Some(mut hive) = with_users(&[]) else { return };
    let before = hive.settle();
    let host = before.master;
    let mut shop = connect(hive.proxy(host), &login("shop")).expect("a client");
    let mut jobs = connect(hive.reads(host), &login("jobs")).expect("a client");
    let mut plain = connect(hive.proxy(host), &Auth::None).expect("a client");
    for (connection, it) in [(&mut shop, "cart"), (&mut jobs, "worker"), (&mut plain, "cron")] {
        name(connection, it);
    }
    let clients = listed(&hive, host);
    assert_eq!(entry(&clients, "cart").as_deref(), Some("shop write forwarded"));
    assert_eq!(entry(&clients, "worker").as_deref(), Some("jobs read forwarded"));
    assert_eq!(entry(&clients, "cron").as_deref(), Some("default write forwarded"));
    std::thread::sleep(IDLE);
    switch_over(&mut hive, before);
    wait_until("the idle session has no master", SOON, || {
        (entry(&listed(&hive, host), "cart")? == "shop write waiting").then_some(())
    });
    redis::cmd("SET").arg("key").arg("a-value").exec(&mut shop).expect("the session continues");
    let clients = listed(&hive, host);
    assert_eq!(entry(&clients, "cart").as_deref(), Some("shop write forwarded"));
    let text = Value::from(clients).to_string();
    assert!(!text.contains("password") && !text.contains("a-value"), "{text}");
}

#[test]
fn an_application_that_leaks_connections_leaves_room_for_others() {
    let Some(hive) = with_users(&["--max-clients-per-user=3"]) else { return };
    let leaked: Vec<Connection> =
        (0..3).map(|_| connect(hive.proxy(1), &login("shop")).expect("a client")).collect();
    // Both endpoints count together.
    for addr in [hive.proxy(1), hive.reads(1)] {
        assert!(connect(addr, &login("shop")).is_err(), "there are too many");
        let mut plain = TcpStream::connect(addr).expect("a connection");
        plain.write_all(b"AUTH shop shop-password\r\n").expect("write");
        let mut error = String::new();
        plain.read_to_string(&mut error).expect("an answer");
        assert!(error.starts_with("-ERR max number of clients reached"), "{error}");
    }
    for auth in [login("jobs"), Auth::None] {
        let mut other = connect(hive.proxy(1), &auth).expect("a client");
        redis::cmd("SET").arg("key").arg("value").exec(&mut other).expect("it is served");
    }
    drop(leaked);
    wait_until("the places are free", SOON, || connect(hive.proxy(1), &login("shop")).ok());
}
