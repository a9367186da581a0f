//! How a proxy starts and stops: its listeners, the drain of a stopping node, and the shutdown.

use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
use std::sync::Arc;

use hive_election::Route;
use hive_proxy::{ProxyError, ProxySettings};
use hive_test_support::settings::proxy_settings;

use crate::support::*;

#[test]
fn the_error_for_a_taken_port_names_the_address_and_the_flag() {
    let taken = TestServer::echo();
    let settings = ProxySettings { listen: vec![taken.addr], ..proxy_settings() };
    let error = hive_proxy::start(settings, Arc::new(|_| {})).err().expect("the start fails");
    assert!(matches!(error, ProxyError::Listen { addr, .. } if addr == taken.addr), "{error}");
    let text = error.to_string();
    assert!(text.contains(&taken.addr.to_string()) && text.contains("--proxy-port"), "{text}");
}

#[test]
fn the_default_address_accepts_ipv4_and_ipv6() {
    let proxy =
        TestProxy::start_with(|settings| settings.listen = vec![(Ipv6Addr::UNSPECIFIED, 0).into()]);
    let server = TestServer::echo();
    proxy.set_route(forward_route(1, server.addr));
    let port = proxy.addr().port();
    ping(&dial((Ipv4Addr::LOCALHOST, port).into()));
    ping(&dial((Ipv6Addr::LOCALHOST, port).into()));
}

#[test]
fn sessions_continue_after_the_listener_is_closed() {
    let (proxy, server) = (TestProxy::start(), TestServer::echo());
    proxy.set_route(forward_route(1, server.addr));
    let client = proxy.client();
    ping(&client);
    proxy.stop_accepting();
    assert!(TcpStream::connect(proxy.addr()).is_err());
    ping(&client);
}

/// A node that was about to stop may be needed again.
#[test]
fn the_same_port_accepts_clients_again_after_a_drain() {
    let (proxy, server) = (TestProxy::start(), TestServer::echo());
    proxy.set_route(forward_route(1, server.addr));
    for _ in 0..2 {
        proxy.stop_accepting();
        proxy.drain();
        proxy.wait_for("all clients have left", |c| c.clients == 0);
        assert!(TcpStream::connect(proxy.addr()).is_err());
        proxy.reopen().expect("the port is free");
        proxy.reopen().expect("a second call does nothing");
        let client = proxy.client();
        ping(&client);
        ping(&client);
    }
    proxy.stop_accepting();
    let other = TcpListener::bind(proxy.addr()).expect("the port is free");
    assert!(proxy.reopen().is_err(), "another program listens there");
    drop(other);
}

#[test]
fn a_shutdown_resets_all_clients_and_frees_the_port() {
    let (proxy, server) = (TestProxy::start(), TestServer::echo());
    let held = proxy.client();
    proxy.wait_for("the client is held", |c| c.held == 1);
    proxy.set_route(forward_route(1, server.addr));
    ping(&held);
    let client = proxy.client();
    ping(&client);
    proxy.shutdown();
    expect_reset(&client);
    expect_reset(&held);
    let counters = proxy.counters();
    assert_eq!((counters.clients, counters.held), (0, 0));
    assert!(TcpStream::connect(proxy.addr()).is_err());
}

#[test]
fn a_drain_closes_idle_clients_at_once_and_the_others_after_their_replies() {
    let master = FakeMaster::pausing("SLOW");
    let proxy = TestProxy::forwarding_to(master.addr);
    let idle: Vec<_> = (0..50).map(|_| proxy.pinged_client()).collect();
    let [silent, mut requesting, mut pipelined] = [(); 3].map(|()| proxy.resp_client());
    requesting.send(&["SLOW", "1"]);
    pipelined.send_pipeline(&[&["SLOW", "2"], &["INCR", "a"], &["INCR", "a"]]);
    master.await_request_count("SLOW", 2);
    proxy.drain();
    idle.iter().for_each(RespClient::expect_eof);
    silent.expect_eof();
    proxy.settle();
    master.resume();
    assert_eq!(requesting.reply(), "OK");
    requesting.expect_eof();
    assert_eq!([(); 3].map(|()| pipelined.reply()), ["OK", "1", "2"]);
    pipelined.expect_eof();
    drop((idle, silent, requesting, pipelined));
    proxy.wait_for("all clients have left", |c| c.clients == 0);
    assert_eq!(proxy.counters().cut_total, 0);
}

#[test]
fn a_drain_keeps_subscribers_blocked_clients_and_transactions() {
    let master = FakeMaster::with_rule(|args| match args[0].as_str() {
        "BLPOP" => Some(FakeAction::NoReply),
        "SUBSCRIBE" => Some(FakeAction::Reply("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n".into())),
        _ => None,
    });
    let proxy = TestProxy::forwarding_to(master.addr);
    let mut subscriber = proxy.resp_client();
    assert_eq!(subscriber.call(&["SUBSCRIBE", "c"]), "[subscribe c 1]");
    let mut blocked = proxy.resp_client();
    blocked.send(&["BLPOP", "queue", "0"]);
    master.await_request("BLPOP queue 0");
    let mut transaction = proxy.resp_client();
    transaction.call_ok(&["MULTI"]);
    proxy.drain();
    proxy.settle();
    for client in [&subscriber, &blocked, &transaction] {
        client.expect_silence("the client stays connected");
    }
    transaction.call_ok(&["EXEC"]);
    transaction.expect_eof();
    master.push("*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
    assert_eq!(blocked.reply(), "[queue job]");
    blocked.expect_eof();
    assert_eq!(subscriber.reply(), "[queue job]");
    proxy.shutdown();
    subscriber.expect_closed();
}

/// None of their requests was forwarded, so they can safely send them to another node.
#[test]
fn a_drain_closes_clients_that_wait_for_a_master() {
    let proxy = TestProxy::start();
    let mut held = proxy.resp_client();
    held.send(&["PING"]);
    proxy.wait_for("the client is held", |c| c.held == 1);
    proxy.drain();
    held.expect_eof();
    // A new client is closed instead of held.
    proxy.resp_client().expect_eof();

    let master = FakeMaster::start();
    let proxy = TestProxy::forwarding_to(master.addr);
    let mut detached = [proxy.pinged_client(), proxy.pinged_client()];
    proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
    detached[0].send(&["PING"]);
    proxy.wait_for("the client is held", |c| c.held == 1);
    proxy.drain();
    detached.iter().for_each(RespClient::expect_eof);
}
