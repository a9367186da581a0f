//! Applications with users of their own: the list of clients, and the limit for each user.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use hive_test_support::client::{Auth, connect};
use hive_test_support::hive::{IDLE_SESSION_AGE, TestHive};
use hive_test_support::wait;
use redis::Connection;
use serde_json::Value;

use super::asks::{run_cli, switch_over};

/// Three nodes whose Redis servers know these users; without a login clients are `default`.
fn hive_with_users(sidecar_args: &[&str]) -> Option<TestHive> {
    let user = |name: &str| {
        ["--user", name, "on", &format!(">{name}-password"), "~*", "&*", "+@all"].map(str::to_owned)
    };
    TestHive::with_options(3, |options| {
        options.redis_args = ["shop", "jobs"].iter().flat_map(|name| user(name)).collect();
        options.sidecar_args = sidecar_args.iter().map(|arg| (*arg).to_owned()).collect();
    })
}

fn user_auth(name: &str) -> Auth {
    Auth::User { name: name.to_owned(), password: format!("{name}-password") }
}

/// The clients that a node lists.
#[track_caller]
fn listed_clients(hive: &TestHive, host: u8) -> Vec<Value> {
    let output = run_cli(hive, host, &["clients", "--json"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let answer: Value = serde_json::from_str(&output.text).expect("JSON");
    answer["clients"].as_array().expect("a list").clone()
}

/// The entry of the client with this name, in a few words.
fn describe_client(clients: &[Value], name: &str) -> Option<String> {
    let found = clients.iter().find(|it| it["name"] == name)?;
    let arg = |key: &str| found[key].as_str().unwrap_or_default();
    Some(format!("{} {} {}", arg("user"), arg("endpoint"), arg("state")))
}

fn set_client_name(connection: &mut Connection, name: &str) {
    redis::cmd("CLIENT").arg("SETNAME").arg(name).exec(connection).expect("a name");
}

#[test]
fn clients_of_several_users_are_listed_through_a_switchover() {
    let Some(mut hive) = hive_with_users(&[]) else { return };
    let before = hive.wait_until_stable();
    let host = before.master;
    let mut shop = connect(hive.write_addr(host), &user_auth("shop")).expect("a client");
    let mut jobs = connect(hive.read_addr(host), &user_auth("jobs")).expect("a client");
    let mut plain = connect(hive.write_addr(host), &Auth::None).expect("a client");
    for (connection, it) in [(&mut shop, "cart"), (&mut jobs, "worker"), (&mut plain, "cron")] {
        set_client_name(connection, it);
    }
    let clients = listed_clients(&hive, host);
    assert_eq!(describe_client(&clients, "cart").as_deref(), Some("shop write forwarded"));
    assert_eq!(describe_client(&clients, "worker").as_deref(), Some("jobs read forwarded"));
    assert_eq!(describe_client(&clients, "cron").as_deref(), Some("default write forwarded"));
    std::thread::sleep(IDLE_SESSION_AGE);
    switch_over(&mut hive, before);
    wait::until("the idle session has no master", || {
        (describe_client(&listed_clients(&hive, host), "cart")? == "shop write waiting")
            .then_some(())
    });
    redis::cmd("SET").arg("key").arg("a-value").exec(&mut shop).expect("the session continues");
    let clients = listed_clients(&hive, host);
    assert_eq!(describe_client(&clients, "cart").as_deref(), Some("shop write forwarded"));
    let text = Value::from(clients).to_string();
    assert!(!text.contains("password") && !text.contains("a-value"), "{text}");
}

#[test]
fn an_application_that_leaks_connections_does_not_lock_others_out() {
    let Some(hive) = hive_with_users(&["--max-clients-per-user=3"]) else { return };
    let leaked: Vec<Connection> = (0..3)
        .map(|_| connect(hive.write_addr(1), &user_auth("shop")).expect("a client"))
        .collect();
    // Both endpoints count together.
    for addr in [hive.write_addr(1), hive.read_addr(1)] {
        assert!(connect(addr, &user_auth("shop")).is_err(), "there are too many");
        let mut plain = TcpStream::connect(addr).expect("a connection");
        plain.write_all(b"AUTH shop shop-password\r\n").expect("write");
        let mut error = String::new();
        plain.read_to_string(&mut error).expect("an answer");
        assert!(error.starts_with("-ERR max number of clients reached"), "{error}");
    }
    for auth in [user_auth("jobs"), Auth::None] {
        let mut other = connect(hive.write_addr(1), &auth).expect("a client");
        redis::cmd("SET").arg("key").arg("value").exec(&mut other).expect("it is served");
    }
    drop(leaked);
    wait::until("the places are free", || connect(hive.write_addr(1), &user_auth("shop")).ok());
}
