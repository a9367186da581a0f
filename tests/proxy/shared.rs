//! `--pool-mode shared`: every client gets exactly the replies that it would get alone.

mod again;
mod failures;
mod logins;
mod property;
mod slow;
mod turns;

use std::io::Write;
use std::net::{Shutdown, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use hive_proxy::{DedicatedReason, ProxySettings};
use hive_test_support::redis_server::{RedisServer, on_every_server};
use hive_test_support::rng::Rng;
use hive_test_support::wait;

use crate::fake::{
    FakeAction, FakeMaster, Keyspace, RespClient, encode_request, proxy_with_client_using, timed,
};
use crate::support::*;

on_every_server!(
    a_script_can_be_killed,
    wait_includes_what_was_written_on_a_shared_connection,
    requests_that_end_a_connection_end_only_that_of_their_client,
    a_client_has_no_name_of_another_one,
);

/// One thread, so that all clients share the same connections.
fn enable_sharing(settings: &mut ProxySettings) {
    (settings.shared_pool, settings.threads) = (true, 1);
}

fn shared_proxy_for(server: &RedisServer) -> TestProxy {
    let hive = TestProxy::start_with(enable_sharing);
    hive.set_route(forward_route(1, socket_addr(server)));
    hive
}

fn socket_addr(server: &RedisServer) -> SocketAddr {
    SocketAddr::new(server.addr.ip, server.addr.port)
}

/// Why clients have connections of their own.
fn dedicated_reasons(hive: &TestProxy) -> Vec<DedicatedReason> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let listed = runtime.block_on(hive.proxy.lister().list(1000));
    listed.clients.iter().filter_map(|client| client.dedicated).collect()
}

/// How many clients have one.
fn dedicated_count(hive: &TestProxy) -> usize {
    dedicated_reasons(hive).len()
}

/// Users, their passwords, and what only they may do. Every user may use the keys of the clients.
const USERS: [(&str, &str, &[&str]); 3] = [
    ("one", "first", &["~common:one", "+@all"]),
    ("two", "second", &["~common:two", "+@all", "-append"]),
    // Without SWAPDB its writes cannot share.
    ("three", "third", &["~common:three", "+@all", "-swapdb"]),
];

/// Creates the users, and a value in each database that shows which one it is.
fn create_users(server: &RedisServer) {
    for (name, password, rights) in USERS {
        let password = format!(">{password}");
        server
            .query(&[&["ACL", "SETUSER", name, "on", &password, "~[as]*", "&*"], rights].concat());
    }
    let mut client = RespClient::new(dial(socket_addr(server)));
    for db in ["2", "1", "0"] {
        client.call_ok(&["SELECT", db]);
        USERS.iter().for_each(|(name, ..)| client.call_ok(&["SET", &format!("common:{name}"), db]));
    }
}

fn wait_includes_what_was_written_on_a_shared_connection(binary: &Path) {
    let (master, replica) = (RedisServer::master(binary), RedisServer::fenced(binary));
    replica.follow(&master);
    create_users(&master);
    let hive = shared_proxy_for(&master);
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SET", "a", "1"]);
    assert_eq!(dedicated_count(&hive), 0);
    assert_eq!(client.call(&["WAIT", "1", "10000"]), "1");
    let mut client = RespClient::new(hive.client());
    replica.freeze();
    client.call_ok(&["SET", "a", "2"]);
    client.call_ok(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]), "[]");
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    // A pipeline of redis-py is a transaction.
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SET", "a", "3"]);
    client.call_ok(&["WATCH", "a"]);
    client.call_ok(&["MULTI"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "QUEUED");
    assert_eq!(client.call(&["EXEC"]), "[0]", "the replica lacks it");
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SET", "a", "3"]);
    client.send(&["CLIENT", "REPLY", "SKIP"]);
    client.send(&["GET", "a"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    // The client keeps the connection that executes these.
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SET", "a", "3"]);
    client.call(&["CLIENT", "NO-EVICT", "ON"]);
    client.call(&["CLIENT", "NO-TOUCH", "ON"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    // Another user may not execute what makes WAIT know of earlier writes.
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SET", "a", "3"]);
    client.call_ok(&["AUTH", "three", "third"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    replica.thaw();
}

/// Redis answers every other request with an error meanwhile, also those with which the proxy prepares a connection.
fn a_script_can_be_killed(binary: &Path) {
    let server = RedisServer::master(binary);
    server.query(&["CONFIG", "SET", "lua-time-limit", "10"]);
    let hive = shared_proxy_for(&server);
    let [mut runs, mut kills] = [(); 2].map(|()| crate::fake::pinged_client(&hive));
    runs.send(&["EVAL", "while true do end", "0"]);
    wait::until("the script runs", || kills.call(&["GET", "a"]).starts_with("-BUSY"));
    kills.call_ok(&["SCRIPT", "KILL"]);
    assert!(runs.read_frame().expect("a reply").contains("killed"));
}

fn a_client_has_no_name_of_another_one(binary: &Path) {
    let server = RedisServer::master(binary);
    let hive = shared_proxy_for(&server);
    let others = [(); 3].map(|()| {
        let mut other = RespClient::new(hive.client());
        other.call_ok(&["CLIENT", "SETNAME", "theirs"]);
        other.call(&["CLIENT", "SETINFO", "LIB-NAME", "theirs"]);
        other.call(&["CLIENT", "SETINFO", "LIB-VER", "theirs"]);
        other.call_ok(&["SET", "a", "1"]);
        other
    });
    drop(others);
    hive.wait_for("they are gone", |counters| counters.clients == 0);
    let connections = server.info_field("total_connections_received");
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SELECT", "1"]);
    let more = server.info_field("total_connections_received").parse::<u64>().expect("a number");
    // The first question of this test was one too.
    assert_eq!(
        more,
        connections.parse::<u64>().expect("a number") + 1,
        "it uses a connection of theirs"
    );
    client.call_ok(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]), "[]");
    let info = client.call(&["CLIENT", "INFO"]);
    assert!(info.contains(" db=1 ") && !info.contains("theirs"), "{info}");
}

fn requests_that_end_a_connection_end_only_that_of_their_client(binary: &Path) {
    let server = RedisServer::master(binary);
    let hive = shared_proxy_for(&server);
    let mut others: Vec<RespClient> = (0..5).map(|_| RespClient::new(hive.client())).collect();
    others.iter_mut().for_each(|other| other.call_ok(&["SET", "a", "1"]));
    for (last, reply) in [
        (&b"*1\r\n$4\r\nQUIT\r\n"[..], "+OK\r\n"),
        (b"*1\r\n$no\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (b"*1\r\n:4\r\n", "-ERR Protocol error: expected '$', got ':'\r\n"),
    ] {
        let mut client = hive.client();
        client.write_all(&[&encode_request(&["GET", "a"]), last].concat()).expect("write");
        assert_eq!(read_all(&client), format!("$1\r\n1\r\n{reply}"));
    }
    others.iter_mut().for_each(|other| assert_eq!(other.call(&["GET", "a"]), "1"));
    assert_eq!(dedicated_count(&hive), 0);
}

/// A server whose replies arrive in pieces, each of which may belong to several clients.
#[test]
fn replies_in_chunks_reach_the_right_clients() {
    let server = crate::support::TestServer::start(|stream| {
        let mut rng = Rng::new(7);
        let mut reader = RespClient::new(stream.try_clone().expect("a second handle"));
        let mut waiting = Vec::new();
        while let Ok(frame) = reader.read_frame() {
            let args: Vec<&str> = frame.trim_matches(['[', ']']).split(' ').collect();
            let reply = match args[..] {
                ["GET", key] => format!("*2\r\n${}\r\n{key}\r\n:1\r\n", key.len()),
                _ => "+OK\r\n".to_owned(),
            };
            waiting.extend(reply.bytes());
            // The rest comes with the next request, or alone.
            let now = if args[0] == "GET" { rng.below(waiting.len() + 1) } else { waiting.len() };
            let first: Vec<u8> = waiting.drain(..now).collect();
            if (&stream).write_all(&first).is_err() {
                return;
            }
            if rng.chance(1, 2) {
                std::thread::sleep(Duration::from_micros(50));
                let _ = (&stream).write_all(&std::mem::take(&mut waiting));
            }
            if !waiting.is_empty() {
                std::thread::sleep(Duration::from_micros(50));
                let _ = (&stream).write_all(&std::mem::take(&mut waiting));
            }
        }
    });
    let hive = TestProxy::start_with(enable_sharing);
    hive.set_route(forward_route(1, server.addr));
    let proxy = hive.proxy.addresses()[0];
    std::thread::scope(|scope| {
        for number in 0..20 {
            scope.spawn(move || {
                let mut client = RespClient::new(dial(proxy));
                for count in 0..200 {
                    let key = format!("{number}-{count}-{}", "x".repeat(count % 40));
                    client.send(&["GET", &key]);
                    client.send(&["GET", "second"]);
                    assert_eq!(client.read_frame().expect("a reply"), format!("[{key} 1]"));
                    assert_eq!(client.read_frame().expect("a reply"), "[second 1]");
                }
            });
        }
    });
    assert!(server.accepted() <= 3, "{} connections", server.accepted());
}

/// An attribute belongs to the reply behind it.
#[test]
fn attributes_are_no_replies() {
    let described = |key: &str| format!("|1\r\n+key\r\n+{key}\r\n+{key}\r\n");
    let master = FakeMaster::start_with(Keyspace::default(), move |args| {
        (args[0] == "GET").then(|| FakeAction::Reply(described(&args[1])))
    });
    let (hive, first) = proxy_with_client_using(&master, enable_sharing);
    let mut clients = [("a", first), ("b", crate::fake::pinged_client(&hive))];
    // Both requests are in one batch if they wait for the end of a hold.
    hive.set_route(held_route(1, master.server.addr));
    clients.iter_mut().for_each(|(key, client)| client.send(&["GET", key]));
    hive.set_route(forward_route(1, master.server.addr));
    clients
        .iter()
        .for_each(|(key, client)| expect_bytes(&client.stream, described(key).as_bytes()));
    assert_eq!(dedicated_count(&hive), 0);
}

#[test]
fn many_clients_need_few_connections() {
    let master = FakeMaster::start();
    let (hive, _first) = proxy_with_client_using(&master, enable_sharing);
    let clients: Vec<RespClient> = (0..50).map(|_| crate::fake::pinged_client(&hive)).collect();
    // Reads, writes, and the question whether clients need a login.
    assert!(master.open_connections() <= 3, "{} connections", master.open_connections());
    assert_eq!(dedicated_count(&hive), 0);
    drop(clients);
}

/// A client that has closed its sending side waits for replies.
#[test]
fn a_half_closed_client_gets_all_replies() {
    let master = FakeMaster::start();
    let (hive, _first) = proxy_with_client_using(&master, enable_sharing);
    let mut client = hive.client();
    client.write_all(&encode_request(&["INCR", "a"]).repeat(100)).expect("write");
    client.shutdown(Shutdown::Write).expect("half");
    let expected: String = (1..=100).map(|number| format!(":{number}\r\n")).collect();
    assert_eq!(read_all(&client), expected);
}

/// Some programs send requests and close without reading the replies.
#[test]
fn all_requests_of_a_client_that_left_are_executed() {
    let master = FakeMaster::start();
    let (hive, _first) = proxy_with_client_using(&master, enable_sharing);
    for round in 1..=20 {
        let mut client = hive.client();
        client.write_all(&encode_request(&["INCR", "a"]).repeat(100)).expect("write");
        drop(client);
        let expected = (100 * round).to_string();
        wait::until("all are executed", || {
            master.data.lock().expect("no panic").get("a") == Some(&expected)
        });
    }
}

/// Redis closes idle connections (`timeout`).
#[test]
fn old_and_new_clients_use_the_same_connections_again() {
    let master = FakeMaster::start();
    let (hive, mut old) = proxy_with_client_using(&master, enable_sharing);
    for round in 0..3 {
        old.call_ok(&["SET", "a", "1"]);
        master.close_all();
        let mut new = crate::fake::pinged_client(&hive);
        for client in [&mut new, &mut old] {
            client.call_ok(&["SET", "a", "1"]);
            assert_eq!(client.call(&["GET", "a"]), "1");
        }
        wait::until(&format!("few connections in round {round}"), || {
            master.open_connections() <= 3
        });
    }
}

/// Sessions continue on the next master, on shared connections.
#[test]
fn the_next_request_goes_to_the_new_master() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (hive, first) = proxy_with_client_using(&old, enable_sharing);
    let mut clients = vec![first];
    clients.extend((0..20).map(|_| crate::fake::pinged_client(&hive)));
    clients.iter_mut().for_each(|client| client.call_ok(&["CLIENT", "SETNAME", "me"]));
    hive.set_route(held_route(1, old.server.addr));
    clients.iter_mut().for_each(|client| client.send(&["SET", "a", "1"]));
    clients[0].expect_silence("held");
    hive.set_route_with_policy(
        forward_route(2, new.server.addr),
        crate::fake::switchover_policy(&hive),
    );
    for client in &mut clients {
        assert_eq!(client.read_frame().expect("it continues"), "OK");
    }
    assert!(!old.requests().iter().any(|request| request.starts_with("SET")));
    assert!(new.open_connections() <= 3, "{} connections", new.open_connections());
    assert_eq!(dedicated_count(&hive), 0);
    assert_eq!(hive.proxy.counters().moved_total, 21);
}

/// A master that has vanished never answers a login. Its client must not wait for the end of that connection.
#[test]
fn a_login_ends_with_its_master() {
    let old = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "HELLO").then_some(FakeAction::NoReply)
    });
    let new = FakeMaster::start();
    let (hive, mut client) = proxy_with_client_using(&old, enable_sharing);
    client.send(&["HELLO", "3"]);
    old.await_request("HELLO 3");
    hive.set_route_with_policy(
        forward_route(2, new.server.addr),
        crate::fake::failover_policy(&hive),
    );
    client.expect_cut("its reply is lost");
}
