//! A stopping node closes its clients when they have no open requests.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use hive_election::Route;

use crate::fake::*;
use crate::support::*;

fn expect_close(client: &mut RespClient, description: &str) {
    assert_eq!(
        client.read_frame().expect_err(description).kind(),
        ErrorKind::UnexpectedEof,
        "{description}"
    );
}

fn slow_master() -> FakeMaster {
    FakeMaster::start_with(Keyspace::default(), |args| match args[0].as_str() {
        "SLOW" => Some(FakeAction::Delay(Duration::from_millis(200))),
        "BLPOP" => Some(FakeAction::NoReply),
        "SUBSCRIBE" => Some(FakeAction::Reply("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n".into())),
        _ => None,
    })
}

#[test]
fn idle_clients_are_closed_at_once_and_the_others_after_their_reply() {
    let master = slow_master();
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, master.server.addr));
    let mut idle: Vec<_> = (0..50).map(|_| RespClient::new(hive.client())).collect();
    idle.iter_mut().for_each(|client| assert_eq!(client.call(&["PING"]), "PONG"));
    let mut silent = RespClient::new(hive.client());
    let mut requesting = RespClient::new(hive.client());
    requesting.send(&["SLOW", "1"]);
    master.await_request("SLOW 1");
    // Three requests in one piece, of which the master has begun the first.
    let mut pipelined = RespClient::new(hive.client());
    let three = [
        encode_request(&["SLOW", "2"]),
        encode_request(&["INCR", "a"]),
        encode_request(&["INCR", "a"]),
    ];
    pipelined.stream.write_all(&three.concat()).unwrap();
    master.await_request("SLOW 2");
    hive.proxy.drain();
    idle.iter_mut().for_each(|client| expect_close(client, "it is idle"));
    expect_close(&mut silent, "it never asked");
    assert_eq!(requesting.read_frame().unwrap(), "OK");
    expect_close(&mut requesting, "it was answered");
    for reply in ["OK", "1", "2"] {
        assert_eq!(pipelined.read_frame().unwrap(), reply);
    }
    expect_close(&mut pipelined, "it was answered");
    drop((idle, silent, requesting, pipelined));
    hive.wait_for("all have left", |c| c.clients == 0);
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// They stay until the end of the drain, unless what they wait for comes.
#[test]
fn subscribers_and_blocked_clients_stay() {
    let master = slow_master();
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, master.server.addr));
    let mut subscriber = RespClient::new(hive.client());
    assert_eq!(subscriber.call(&["SUBSCRIBE", "c"]), "[subscribe c 1]");
    let mut blocked = RespClient::new(hive.client());
    blocked.send(&["BLPOP", "queue", "0"]);
    master.await_request("BLPOP queue 0");
    let mut transaction = RespClient::new(hive.client());
    transaction.call_ok(&["MULTI"]);
    hive.proxy.drain();
    for client in [&mut subscriber, &mut blocked, &mut transaction] {
        client.expect_silence("it stays");
    }
    transaction.call_ok(&["EXEC"]);
    expect_close(&mut transaction, "its transaction is over");
    master.push("*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    assert_eq!(blocked.read_frame().unwrap(), "[queue job]");
    expect_close(&mut blocked, "it was answered");
    assert_eq!(subscriber.read_frame().unwrap(), "[queue job]");
    hive.proxy.shutdown();
    assert!(subscriber.read_frame().is_err());
}

/// Clients without a master are closed too: nothing of theirs was sent.
#[test]
fn a_client_that_waits_for_a_master_is_closed() {
    let hive = TestProxy::start();
    let mut held = RespClient::new(hive.client());
    held.send(&["PING"]);
    hive.wait_for("it is held", |c| c.held == 1);
    hive.proxy.drain();
    expect_close(&mut held, "it is held");
    // The same applies to new clients.
    expect_close(&mut RespClient::new(hive.client()), "it would be held");

    let master = slow_master();
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, master.server.addr));
    let mut detached: Vec<_> = (0..2).map(|_| RespClient::new(hive.client())).collect();
    detached.iter_mut().for_each(|client| assert_eq!(client.call(&["PING"]), "PONG"));
    let before = hive.now();
    hive.set_route_with_policy(
        Route::Hold,
        hive_election::MovePolicy::Failover { replied_before: before },
    );
    detached[0].send(&["PING"]);
    hive.wait_for("it is held", |c| c.held == 1);
    hive.proxy.drain();
    detached.iter_mut().for_each(|client| expect_close(client, "it has no master"));
}
