//! Clients that share connections do not wait for others: neither for a long pipeline nor for writes that are paused. They
//! continue while writes are refused.

use std::io::Write;
use std::path::Path;

use hive_test_support::redis_server::{RedisServer, on_every_server};

use super::{dedicated_count, enable_sharing, shared_proxy_for, socket_addr};
use crate::fake::{
    FakeAction, FakeMaster, Keyspace, RespClient, encode_request, pinged_client,
    proxy_with_client_using,
};
use crate::support::dial;

on_every_server!(
    reads_do_not_wait_for_paused_writes,
    a_writer_may_read_while_writes_are_refused,
    a_writer_may_read_while_writes_are_paused,
);

/// As without a proxy, `CLIENT PAUSE WRITE` stops only writes.
fn reads_do_not_wait_for_paused_writes(binary: &Path) {
    let server = RedisServer::master(binary);
    let hive = shared_proxy_for(&server);
    let mut clients = [(); 2].map(|()| RespClient::new(hive.client()));
    clients.iter_mut().for_each(|client| client.call_ok(&["SET", "a", "1"]));
    let [writer, reader] = &mut clients;
    server.query(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    writer.send(&["SET", "a", "2"]);
    writer.expect_silence("it is paused");
    (0..50).for_each(|_| assert_eq!(reader.call(&["GET", "a"]), "1"));
    server.query(&["CLIENT", "UNPAUSE"]);
    assert_eq!(writer.read_frame().expect("a reply"), "OK");
    assert_eq!(reader.call(&["GET", "a"]), "2");
    assert_eq!(dedicated_count(&hive), 0);
}

/// A large value needs the client's own connection.
fn a_writer_may_read_while_writes_are_refused(binary: &Path) {
    let server = RedisServer::master(binary);
    let (hive, large) = (shared_proxy_for(&server), "x".repeat(20_000));
    RespClient::new(dial(socket_addr(&server))).call_ok(&["SET", "large", &large]);
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SET", "a", "1"]);
    server.query(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert!(client.call(&["SET", "a", "2"]).starts_with("-NOREPLICAS"));
    assert_eq!(client.call(&["GET", "large"]), large);
    assert_eq!(dedicated_count(&hive), 1);
    client.send(&["WAIT", "0", "0"]);
    client.expect_cut("it is unknown for which writes to wait");
}

/// The same while they are paused.
fn a_writer_may_read_while_writes_are_paused(binary: &Path) {
    let server = RedisServer::master(binary);
    let (hive, large) = (shared_proxy_for(&server), "x".repeat(20_000));
    RespClient::new(dial(socket_addr(&server))).call_ok(&["SET", "large", &large]);
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SET", "a", "1"]);
    server.query(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    assert_eq!(client.call(&["GET", "large"]), large);
    assert_eq!(dedicated_count(&hive), 1);
    // New clients write when they may.
    let mut new = RespClient::new(hive.client());
    new.call_ok(&["SELECT", "1"]);
    new.send(&["SET", "a", "2"]);
    new.expect_silence("it is paused");
    server.query(&["CLIENT", "UNPAUSE"]);
    assert_eq!(new.read_frame().expect("a reply"), "OK");
    assert_eq!(client.call(&["WAIT", "0", "0"]), "0");
    assert_eq!(dedicated_count(&hive), 1);
}

/// Requests in the pipeline.
const PIPELINE_LEN: usize = 2000;

#[test]
fn a_long_pipeline_leaves_turns_to_others() {
    let is_held = |args: &[String]| args.get(1).is_some_and(|arg| arg == "held");
    let master = FakeMaster::start_with(Keyspace::default(), move |args| {
        is_held(args).then_some(FakeAction::NoReply)
    });
    let (hive, mut small) = proxy_with_client_using(&master, enable_sharing);
    let request = || master.requests().iter().filter(|request| *request == "GET held").count();
    // On a busy machine the small client may pause, and then the long pipeline need not wait.
    let has_waited = (0..100).any(|_| {
        let mut long = pinged_client(&hive);
        long.stream.write_all(&encode_request(&["PING"]).repeat(PIPELINE_LEN)).expect("sent");
        for number in 0..PIPELINE_LEN {
            assert_eq!(long.read_frame().expect("a reply"), "PONG");
            if number % 50 == 0 {
                small.call(&["PING"]);
            }
        }
        let before = request();
        long.stream
            .write_all(&encode_request(&["GET", "held"]).repeat(PIPELINE_LEN))
            .expect("sent");
        let mut last = before;
        loop {
            (0..50).for_each(|_| drop(small.call(&["PING"])));
            let now = request();
            if now == last && now > before {
                break now - before < PIPELINE_LEN / 2;
            }
            last = now;
        }
    });
    assert!(has_waited, "all requests were sent at once");
}
