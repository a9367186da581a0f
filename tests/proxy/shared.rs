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

use hive_proxy::{Own, ProxySettings};

use crate::fake::{Act, Client, Data, Fake, request, served_with, timed};
use crate::rng::Rng;
use crate::servers::{Server, on_every_server};
use crate::support::*;

on_every_server!(
    a_script_can_be_killed,
    wait_includes_what_was_written_on_a_shared_connection,
    requests_that_end_a_connection_end_only_that_of_their_client,
    a_client_has_no_name_of_another_one,
);

/// One thread, so that all clients share the same connections.
fn share(settings: &mut ProxySettings) {
    (settings.share, settings.threads) = (true, 1);
}

fn before(server: &Server) -> Hive {
    let hive = Hive::with(share);
    hive.route(forward(1, address(server)));
    hive
}

fn address(server: &Server) -> SocketAddr {
    SocketAddr::new(server.addr.ip, server.addr.port)
}

/// Why clients have connections of their own.
fn reasons(hive: &Hive) -> Vec<Own> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let listed = runtime.block_on(hive.proxy.lister().list(1000));
    listed.clients.iter().filter_map(|client| client.own).collect()
}

/// How many clients have one.
fn own(hive: &Hive) -> usize {
    reasons(hive).len()
}

/// Users, their passwords, and what only they may do. Every user may use the keys of the clients.
const USERS: [(&str, &str, &[&str]); 3] = [
    ("one", "first", &["~common:one", "+@all"]),
    ("two", "second", &["~common:two", "+@all", "-append"]),
    // Without SWAPDB its writes cannot share.
    ("three", "third", &["~common:three", "+@all", "-swapdb"]),
];

/// Creates the users, and a value in each database that shows which one it is.
fn prepare(server: &Server) {
    for (name, password, rights) in USERS {
        let password = format!(">{password}");
        server.ask(&[&["ACL", "SETUSER", name, "on", &password, "~[as]*", "&*"], rights].concat());
    }
    let mut client = Client::new(dial(address(server)));
    for db in ["2", "1", "0"] {
        client.ok(&["SELECT", db]);
        USERS.iter().for_each(|(name, ..)| client.ok(&["SET", &format!("common:{name}"), db]));
    }
}

fn wait_includes_what_was_written_on_a_shared_connection(binary: &Path) {
    let (master, replica) = (Server::master(binary), Server::fenced(binary));
    replica.follow(&master);
    prepare(&master);
    let hive = before(&master);
    let mut client = Client::new(hive.client());
    client.ok(&["SET", "a", "1"]);
    assert_eq!(own(&hive), 0);
    assert_eq!(client.call(&["WAIT", "1", "10000"]), "1");
    let mut client = Client::new(hive.client());
    replica.freeze();
    client.ok(&["SET", "a", "2"]);
    client.ok(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]), "[]");
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    // A pipeline of redis-py is a transaction.
    let mut client = Client::new(hive.client());
    client.ok(&["SET", "a", "3"]);
    client.ok(&["WATCH", "a"]);
    client.ok(&["MULTI"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "QUEUED");
    assert_eq!(client.call(&["EXEC"]), "[0]", "the replica lacks it");
    let mut client = Client::new(hive.client());
    client.ok(&["SET", "a", "3"]);
    client.send(&["CLIENT", "REPLY", "SKIP"]);
    client.send(&["GET", "a"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    // The client keeps the connection that executes these.
    let mut client = Client::new(hive.client());
    client.ok(&["SET", "a", "3"]);
    client.call(&["CLIENT", "NO-EVICT", "ON"]);
    client.call(&["CLIENT", "NO-TOUCH", "ON"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    // Another user may not execute what makes WAIT know of earlier writes.
    let mut client = Client::new(hive.client());
    client.ok(&["SET", "a", "3"]);
    client.ok(&["AUTH", "three", "third"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    replica.thaw();
}

/// Redis answers every other request with an error meanwhile, also those with which the proxy prepares a connection.
fn a_script_can_be_killed(binary: &Path) {
    let server = Server::master(binary);
    server.ask(&["CONFIG", "SET", "lua-time-limit", "10"]);
    let hive = before(&server);
    let [mut runs, mut kills] = [(); 2].map(|()| crate::fake::answered(&hive));
    runs.send(&["EVAL", "while true do end", "0"]);
    wait_until("the script runs", || kills.call(&["GET", "a"]).starts_with("-BUSY"));
    kills.ok(&["SCRIPT", "KILL"]);
    assert!(runs.frame().expect("a reply").contains("killed"));
}

fn a_client_has_no_name_of_another_one(binary: &Path) {
    let server = Server::master(binary);
    let hive = before(&server);
    let others = [(); 3].map(|()| {
        let mut other = Client::new(hive.client());
        other.ok(&["CLIENT", "SETNAME", "theirs"]);
        other.call(&["CLIENT", "SETINFO", "LIB-NAME", "theirs"]);
        other.call(&["CLIENT", "SETINFO", "LIB-VER", "theirs"]);
        other.ok(&["SET", "a", "1"]);
        other
    });
    drop(others);
    hive.wait_for("they are gone", |counters| counters.clients == 0);
    let connections = server.field("total_connections_received");
    let mut client = Client::new(hive.client());
    client.ok(&["SELECT", "1"]);
    let more = server.field("total_connections_received").parse::<u64>().expect("a number");
    // The first question of this test was one too.
    assert_eq!(
        more,
        connections.parse::<u64>().expect("a number") + 1,
        "it uses a connection of theirs"
    );
    client.ok(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]), "[]");
    let info = client.call(&["CLIENT", "INFO"]);
    assert!(info.contains(" db=1 ") && !info.contains("theirs"), "{info}");
}

fn requests_that_end_a_connection_end_only_that_of_their_client(binary: &Path) {
    let server = Server::master(binary);
    let hive = before(&server);
    let mut others: Vec<Client> = (0..5).map(|_| Client::new(hive.client())).collect();
    others.iter_mut().for_each(|other| other.ok(&["SET", "a", "1"]));
    for (last, answer) in [
        (&b"*1\r\n$4\r\nQUIT\r\n"[..], "+OK\r\n"),
        (b"*1\r\n$no\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (b"*1\r\n:4\r\n", "-ERR Protocol error: expected '$', got ':'\r\n"),
    ] {
        let mut client = hive.client();
        client.write_all(&[&request(&["GET", "a"]), last].concat()).expect("write");
        assert_eq!(read_all(&client), format!("$1\r\n1\r\n{answer}"));
    }
    others.iter_mut().for_each(|other| assert_eq!(other.call(&["GET", "a"]), "1"));
    assert_eq!(own(&hive), 0);
}

/// A server whose replies arrive in pieces, each of which may belong to several clients.
#[test]
fn replies_in_pieces_reach_those_who_asked() {
    let server = crate::support::Server::start(|stream| {
        let mut rng = Rng::new(7);
        let mut reader = Client::new(stream.try_clone().expect("a second handle"));
        let mut waiting = Vec::new();
        while let Ok(frame) = reader.frame() {
            let words: Vec<&str> = frame.trim_matches(['[', ']']).split(' ').collect();
            let reply = match words[..] {
                ["GET", key] => format!("*2\r\n${}\r\n{key}\r\n:1\r\n", key.len()),
                _ => "+OK\r\n".to_owned(),
            };
            waiting.extend(reply.bytes());
            // The rest comes with the next request, or alone.
            let now = if words[0] == "GET" { rng.below(waiting.len() + 1) } else { waiting.len() };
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
    let hive = Hive::with(share);
    hive.route(forward(1, server.addr));
    let proxy = hive.proxy.addresses()[0];
    std::thread::scope(|scope| {
        for number in 0..20 {
            scope.spawn(move || {
                let mut client = Client::new(dial(proxy));
                for count in 0..200 {
                    let key = format!("{number}-{count}-{}", "x".repeat(count % 40));
                    client.send(&["GET", &key]);
                    client.send(&["GET", "second"]);
                    assert_eq!(client.frame().expect("a reply"), format!("[{key} 1]"));
                    assert_eq!(client.frame().expect("a reply"), "[second 1]");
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
    let master = Fake::with(Data::default(), move |words| {
        (words[0] == "GET").then(|| Act::Say(described(&words[1])))
    });
    let (hive, first) = served_with(&master, share);
    let mut clients = [("a", first), ("b", crate::fake::answered(&hive))];
    // Both requests are in one batch if they wait for the end of a hold.
    hive.route(held(1, master.server.addr));
    clients.iter_mut().for_each(|(key, client)| client.send(&["GET", key]));
    hive.route(forward(1, master.server.addr));
    clients.iter().for_each(|(key, client)| expect(&client.stream, described(key).as_bytes()));
    assert_eq!(own(&hive), 0);
}

#[test]
fn many_clients_need_few_connections() {
    let master = Fake::start();
    let (hive, _first) = served_with(&master, share);
    let clients: Vec<Client> = (0..50).map(|_| crate::fake::answered(&hive)).collect();
    // Reads, writes, and the question whether clients need a login.
    assert!(master.open() <= 3, "{} connections", master.open());
    assert_eq!(own(&hive), 0);
    drop(clients);
}

/// A client that has closed its sending side waits for replies.
#[test]
fn a_half_closed_client_gets_all_replies() {
    let master = Fake::start();
    let (hive, _first) = served_with(&master, share);
    let mut client = hive.client();
    client.write_all(&request(&["INCR", "a"]).repeat(100)).expect("write");
    client.shutdown(Shutdown::Write).expect("half");
    let expected: String = (1..=100).map(|number| format!(":{number}\r\n")).collect();
    assert_eq!(read_all(&client), expected);
}

/// Some programs send requests and close without reading the replies.
#[test]
fn all_requests_of_a_client_that_left_are_executed() {
    let master = Fake::start();
    let (hive, _first) = served_with(&master, share);
    for round in 1..=20 {
        let mut client = hive.client();
        client.write_all(&request(&["INCR", "a"]).repeat(100)).expect("write");
        drop(client);
        let expected = (100 * round).to_string();
        wait_until("all are executed", || {
            master.data.lock().expect("no panic").get("a") == Some(&expected)
        });
    }
}

/// Redis closes idle connections (`timeout`).
#[test]
fn old_and_new_clients_use_the_same_connections_again() {
    let master = Fake::start();
    let (hive, mut old) = served_with(&master, share);
    for round in 0..3 {
        old.ok(&["SET", "a", "1"]);
        master.close_all();
        let mut new = crate::fake::answered(&hive);
        for client in [&mut new, &mut old] {
            client.ok(&["SET", "a", "1"]);
            assert_eq!(client.call(&["GET", "a"]), "1");
        }
        wait_until(&format!("few connections in round {round}"), || master.open() <= 3);
    }
}

/// Sessions continue on the next master, on shared connections.
#[test]
fn the_next_request_goes_to_the_new_master() {
    let (old, new) = (Fake::start(), Fake::start());
    let (hive, first) = served_with(&old, share);
    let mut clients = vec![first];
    clients.extend((0..20).map(|_| crate::fake::answered(&hive)));
    clients.iter_mut().for_each(|client| client.ok(&["CLIENT", "SETNAME", "me"]));
    hive.route(held(1, old.server.addr));
    clients.iter_mut().for_each(|client| client.send(&["SET", "a", "1"]));
    clients[0].expect_silence("held");
    hive.route_keeping(forward(2, new.server.addr), crate::fake::planned(&hive));
    for client in &mut clients {
        assert_eq!(client.frame().expect("it continues"), "OK");
    }
    assert!(!old.asked().iter().any(|asked| asked.starts_with("SET")));
    assert!(new.open() <= 3, "{} connections", new.open());
    assert_eq!(own(&hive), 0);
    assert_eq!(hive.proxy.counters().moved_total, 21);
}

/// A master that has vanished never answers a login. Its client must not wait for the end of that connection.
#[test]
fn a_login_ends_with_its_master() {
    let old = Fake::with(Data::default(), |words| (words[0] == "HELLO").then_some(Act::Nothing));
    let new = Fake::start();
    let (hive, mut client) = served_with(&old, share);
    client.send(&["HELLO", "3"]);
    old.await_asked("HELLO 3");
    hive.route_keeping(forward(2, new.server.addr), crate::fake::crash(&hive));
    client.expect_cut("its reply is lost");
}
