//! `--sync-replicas`: which replies wait for a marker, and what a client gets if none is confirmed.
//! The tests confirm markers themselves.

use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

use hive_election::{MovePolicy, Route};
use hive_proxy::ProxySettings;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, on_every_server};
use hive_test_support::wait;

use crate::support::*;

pub fn durable_proxy(master: SocketAddr, configure: impl FnOnce(&mut ProxySettings)) -> TestProxy {
    TestProxy::forwarding_with(master, |settings| {
        (settings.sync_replicas, settings.hold_timeout) = (true, HOUR);
        configure(settings);
    })
}

#[track_caller]
pub fn await_held_reply(proxy: &TestProxy) {
    wait::until("a reply waits for a marker", || proxy.markers().has_request());
}

#[track_caller]
pub fn expect_unconfirmed(client: &mut RespClient) {
    let reply = client.reply();
    assert!(reply.starts_with("-UNCONFIRMED "), "{reply:.80}");
}

/// Both feeds carry the markers themselves.
#[test]
fn replication_links_and_monitors_request_no_markers() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let proxy = durable_proxy(server.socket_addr(), |settings| settings.sync_reads = true);
    let mut monitor = proxy.resp_client();
    monitor.call_ok(&["MONITOR"]);
    let replica = RedisServer::master(&binary);
    let (ip, port) = (proxy.addr().ip().to_string(), proxy.addr().port().to_string());
    replica.query(&["REPLICAOF", &ip, &port]);
    wait::until("the replica is linked", || replica.info_field("master_link_status") == "up");
    server.query(&["SET", "late", "1"]);
    wait::until("the replica has the write", || replica.info().contains("db0:keys=1"));
    while !monitor.reply().contains("late") {}
    assert!(!proxy.markers().has_request());

    monitor.send(&["SET", "own", "1"]);
    await_held_reply(&proxy);
}

on_every_server!(a_write_waits_even_if_its_reply_cannot_be_told_from_others);

fn a_write_waits_even_if_its_reply_cannot_be_told_from_others(binary: &std::path::Path) {
    let server = RedisServer::master(binary);
    server.query(&["ACL", "SETUSER", "plain", "on", "nopass", "~*", "+set"]);
    for (login, requests) in [
        // Redis 8.2 skips the reply to the first SET, and other servers that to the empty request.
        ("default", "CLIENT REPLY SKIP\r\n\r\nSET a 1\r\nSET a 2\r\n"),
        ("default", "CLIENT REPLY SKIP\r\n*0\r\nSET a 1\r\nGET a\r\n"),
        ("default", "REPLCONF capa eof\r\nSET a 1\r\n"),
        ("plain", "CLIENT REPLY OFF\r\nSET a 1\r\n"),
    ] {
        let proxy = durable_proxy(server.socket_addr(), |_| {});
        let mut client = proxy.resp_client();
        if login != "default" {
            client.call_ok(&["AUTH", login, "any"]);
        }
        client.stream.write_all(requests.as_bytes()).unwrap();
        await_held_reply(&proxy);
        client.expect_silence(requests);
        proxy.confirm_marker(proxy.markers().allocate_marker());
        client.reply();
    }
}

#[test]
fn no_kind_of_reply_of_a_script_shows_unconfirmed_data() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let proxy = durable_proxy(server.socket_addr(), set_short_hold_timeout);
    let mut client = proxy.resp_client();
    for result in ["redis.error_reply('n is ' .. n)", "error(n)", "redis.status_reply('QUEUED')"] {
        client.send(&["EVAL", &format!("local n = redis.call('INCR', 'n') return {result}"), "0"]);
        expect_unconfirmed(&mut client);
    }
    let before = proxy.counters().bytes_down;
    let error = client.call(&["INCR", "n"]);
    let mut new_client = proxy.resp_client();
    assert_eq!(new_client.call(&["INCR", "n"]), error);
    let counted = before + 2 * (error.len() as u64 + 2);
    proxy.wait_for("the errors are counted", |counters| counters.bytes_down >= counted);
}

/// Redis publishes no marker while its writes are paused or a script runs.
#[test]
fn what_has_written_nothing_does_not_wait() {
    let busy = "-BUSY Redis is busy running a script.";
    let master = FakeMaster::with_rule(move |args| {
        (args[0] == "SET").then(|| FakeAction::Reply(format!("{busy}\r\n")))
    });
    let proxy = durable_proxy(master.addr, |settings| settings.sync_reads = true);
    let mut client = proxy.resp_client();
    assert_eq!(client.call(&["SET", "a", "1"]), busy);
    for request in [["FUNCTION", "STATS"], ["CONFIG", "GET"], ["ACL", "WHOAMI"], ["INFO", "all"]] {
        client.call_ok(&request);
    }
    assert!(!proxy.markers().has_request());
}

#[test]
fn a_large_reply_has_the_same_time_limit() {
    let master = FakeMaster::with_rule(|args| {
        let value = "x".repeat(100_000);
        (args[0] == "LPOP").then(|| FakeAction::Reply(format!("$100000\r\n{value}\r\n")))
    });
    let proxy = durable_proxy(master.addr, set_short_hold_timeout);
    let mut client = proxy.resp_client();
    client.send_pipeline(&[&["LPOP", "list"], &["LPOP", "list"]]);
    expect_unconfirmed(&mut client);
    expect_unconfirmed(&mut client);
    client.expect_eof();
}

/// The session must not continue without the first reply, or the client would take a later reply
/// for it.
#[test]
fn every_outstanding_request_gets_the_error_when_the_master_changes() {
    for policy in [MovePolicy::None, MovePolicy::Lossless] {
        let (old, new) = (FakeMaster::never_answering("LPOP"), FakeMaster::start());
        let proxy = durable_proxy(old.addr, |settings| {
            disable_sharing(settings);
            if policy == MovePolicy::Lossless {
                set_short_hold_timeout(settings);
            }
        });
        let mut client = proxy.resp_client();
        client.send_pipeline(&[&["INCR", "n"], &["LPOP", "list"]]);
        await_held_reply(&proxy);
        proxy.set_route_with_policy(forward_route(2, new.addr), policy);
        expect_unconfirmed(&mut client);
        expect_unconfirmed(&mut client);
        client.expect_eof();
    }
}

/// The proxy is set up like `redis-hive proxy`, whose master is the proxy of the leader.
#[test]
fn a_write_whose_master_is_lost_before_its_reply_gets_the_error() {
    for (shares, is_killed) in [(false, false), (false, true), (true, false), (true, true)] {
        let master = FakeMaster::never_answering("INCR");
        let proxy = durable_proxy(master.addr, |settings| settings.shared_pool = shares);
        proxy.confirm_marker(u64::MAX);
        let mut client = proxy.resp_client();
        client.call_ok(&["SET", "a", "1"]);
        client.send(&["INCR", "n"]);
        master.await_request("INCR n");
        if is_killed {
            master.kill();
        } else {
            proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        }
        expect_unconfirmed(&mut client);
        client.expect_eof();
    }
}

#[test]
fn a_push_message_in_two_parts_does_not_disturb_a_pooled_connection() {
    let master = FakeMaster::with_rule(|args| match args[0].as_str() {
        "GET" => Some(FakeAction::Reply("$-1\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$1".into())),
        "EXISTS" => Some(FakeAction::Reply("\r\na\r\n:0\r\n".into())),
        _ => None,
    });
    let proxy = TestProxy::forwarding_with(master.addr, |settings| settings.shared_pool = true);
    let mut client = proxy.pinged_client();
    assert_eq!(client.call(&["GET", "a"]), "nil");
    assert_eq!(client.call(&["EXISTS", "a"]), "0");
}

/// A reply that is too large for the pool is requested again on a dedicated connection.
#[test]
fn reads_and_refused_transactions_do_not_wait() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let large = "x".repeat(20_000);
    server.query(&["SET", "large", &large]);
    server.query(&["ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@read", "+@transaction"]);
    for shares in [false, true] {
        let proxy = durable_proxy(server.socket_addr(), |settings| settings.shared_pool = shares);
        let mut client = proxy.resp_client();
        assert_eq!(client.call(&["GET", "large"]), large);
        client.send_pipeline(&[&["MULTI"], &["GET", "a"], &["EXEC"]]);
        assert_eq!([(); 3].map(|()| client.reply()), ["OK", "QUEUED", "[nil]"]);
        client.call_ok(&["MULTI"]);
        assert_eq!(client.call(&["INCR", "a"]), "QUEUED");
        client.call_ok(&["DISCARD"]);
        client.call_ok(&["AUTH", "reader", "any"]);
        client.send_pipeline(&[&["MULTI"], &["INCR", "a"], &["EXEC"]]);
        for start in ["OK", "-NOPERM", "-EXECABORT"] {
            assert!(client.reply().starts_with(start), "{start}");
        }
        assert!(!proxy.markers().has_request());
    }
}

/// The master never answers, like a leader that makes the reply to `redis-hive proxy` wait for
/// replicas. So only the limit that began with the hold can end the wait.
#[test]
fn a_held_write_has_one_time_limit() {
    std::thread::scope(|scope| {
        for shares in [false, true] {
            scope.spawn(move || {
                let master = FakeMaster::never_answering("INCR");
                let proxy = durable_proxy(master.addr, |settings| {
                    (settings.shared_pool, settings.hold_timeout) =
                        (shares, Duration::from_secs(3));
                });
                let mut client = proxy.pinged_client();
                proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
                client.send(&["INCR", "n"]);
                proxy.wait_for("the write is held", |c| c.held == 1);
                proxy.set_route_with_policy(forward_route(2, master.addr), proxy.failover_policy());
                expect_unconfirmed(&mut client);
                client.expect_eof();
            });
        }
    });
}
