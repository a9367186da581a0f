//! Clients that share connections do not wait for others: neither for a long pipeline nor for writes that are paused. They
//! continue while writes are refused.

use std::io::Write;
use std::path::Path;

use super::{address, before, own, share};
use crate::fake::{Act, Client, Data, Fake, answered, request, served_with};
use crate::servers::{Server, on_every_server};
use crate::support::dial;

on_every_server!(
    reads_do_not_wait_for_paused_writes,
    who_wrote_may_read_while_writes_are_refused,
    who_wrote_may_read_while_writes_are_paused,
);

/// As without a proxy, `CLIENT PAUSE WRITE` stops only writes.
fn reads_do_not_wait_for_paused_writes(binary: &Path) {
    let server = Server::master(binary);
    let hive = before(&server);
    let mut clients = [(); 2].map(|()| Client::new(hive.client()));
    clients.iter_mut().for_each(|client| client.ok(&["SET", "a", "1"]));
    let [writer, reader] = &mut clients;
    server.ask(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    writer.send(&["SET", "a", "2"]);
    writer.expect_silence("it is paused");
    (0..50).for_each(|_| assert_eq!(reader.call(&["GET", "a"]), "1"));
    server.ask(&["CLIENT", "UNPAUSE"]);
    assert_eq!(writer.frame().expect("a reply"), "OK");
    assert_eq!(reader.call(&["GET", "a"]), "2");
    assert_eq!(own(&hive), 0);
}

/// A large value needs the client's own connection.
fn who_wrote_may_read_while_writes_are_refused(binary: &Path) {
    let server = Server::master(binary);
    let (hive, large) = (before(&server), "x".repeat(20_000));
    Client::new(dial(address(&server))).ok(&["SET", "large", &large]);
    let mut client = Client::new(hive.client());
    client.ok(&["SET", "a", "1"]);
    server.ask(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert!(client.call(&["SET", "a", "2"]).starts_with("-NOREPLICAS"));
    assert_eq!(client.call(&["GET", "large"]), large);
    assert_eq!(own(&hive), 1);
    client.send(&["WAIT", "0", "0"]);
    client.expect_cut("it is unknown for which writes to wait");
}

/// The same while they are paused.
fn who_wrote_may_read_while_writes_are_paused(binary: &Path) {
    let server = Server::master(binary);
    let (hive, large) = (before(&server), "x".repeat(20_000));
    Client::new(dial(address(&server))).ok(&["SET", "large", &large]);
    let mut client = Client::new(hive.client());
    client.ok(&["SET", "a", "1"]);
    server.ask(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    assert_eq!(client.call(&["GET", "large"]), large);
    assert_eq!(own(&hive), 1);
    // New clients write when they may.
    let mut new = Client::new(hive.client());
    new.ok(&["SELECT", "1"]);
    new.send(&["SET", "a", "2"]);
    new.expect_silence("it is paused");
    server.ask(&["CLIENT", "UNPAUSE"]);
    assert_eq!(new.frame().expect("a reply"), "OK");
    assert_eq!(client.call(&["WAIT", "0", "0"]), "0");
    assert_eq!(own(&hive), 1);
}

/// Requests in the pipeline.
const MANY: usize = 2000;

#[test]
fn a_long_pipeline_leaves_turns_to_others() {
    let is_held = |words: &[String]| words.get(1).is_some_and(|word| word == "held");
    let master = Fake::with(Data::default(), move |words| is_held(words).then_some(Act::Nothing));
    let (hive, mut small) = served_with(&master, share);
    let asked = || master.asked().iter().filter(|asked| *asked == "GET held").count();
    // On a busy machine the small client may pause, and then the long pipeline need not wait.
    let has_waited = (0..100).any(|_| {
        let mut long = answered(&hive);
        long.stream.write_all(&request(&["PING"]).repeat(MANY)).expect("sent");
        for number in 0..MANY {
            assert_eq!(long.frame().expect("a reply"), "PONG");
            if number % 50 == 0 {
                small.call(&["PING"]);
            }
        }
        let before = asked();
        long.stream.write_all(&request(&["GET", "held"]).repeat(MANY)).expect("sent");
        let mut last = before;
        loop {
            (0..50).for_each(|_| drop(small.call(&["PING"])));
            let now = asked();
            if now == last && now > before {
                break now - before < MANY / 2;
            }
            last = now;
        }
    });
    assert!(has_waited, "all requests were sent at once");
}
