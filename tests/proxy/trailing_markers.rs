//! `--sync-replicas`: the marker that the proxy sends directly behind a write, on the connection of
//! that write. The tests confirm markers themselves.

use std::io::Write;
use std::net::SocketAddr;

use hive_election::{HexId, MovePolicy};
use hive_proxy::ProxySettings;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::find_redis;
use hive_test_support::wait;

use crate::support::*;
use crate::sync_replicas::{await_held_reply, durable_proxy, expect_unconfirmed};

/// A proxy that may publish markers as the default user, on the first run of any master.
fn marking_proxy(master: SocketAddr, configure: impl FnOnce(&mut ProxySettings)) -> TestProxy {
    let proxy = durable_proxy(master, configure);
    proxy.markers().appender.get_or_init(|| {
        Box::new(|markers, run_id, user, requests| {
            (run_id == HexId([1; 20]) && user == b"default").then(|| {
                let number = markers.allocate_marker();
                requests.extend(encode_request(&["PUBLISH", "marker", &number.to_string()]));
                number
            })
        })
    });
    proxy
}

/// Waits until a reply asks for a new marker, checks that it is held, and confirms that marker.
#[track_caller]
fn confirm_new_marker(proxy: &TestProxy, client: &RespClient) {
    wait::until("the reply needs a new marker", || proxy.markers().needs_marker());
    client.expect_silence("the reply waits for the new marker");
    proxy.confirm_marker(proxy.markers().allocate_marker());
}

#[test]
fn a_write_needs_only_the_marker_behind_it() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let large = "x".repeat(300_000);
    for shares in [false, true] {
        server.query(&["RPUSH", "list", &large]);
        server.query(&["DEL", "n"]);
        let proxy = marking_proxy(server.socket_addr(), |settings| settings.shared_pool = shares);
        let mut client = proxy.pinged_client();
        client.send_pipeline(&[&["INCR", "n"], &["INCR", "n"]]);
        await_held_reply(&proxy);
        client.expect_silence("the marker is not confirmed");
        assert!(!proxy.markers().needs_marker());
        proxy.confirm_marker(1);
        assert_eq!([client.reply(), client.reply()], ["1", "2"]);
        assert_eq!(client.call(&["GET", "n"]), "2");
        let sent = [&["PING"][..], &["INCR", "n"], &["INCR", "n"], &["GET", "n"]];
        let bytes = sent.map(encode_request).concat().len() as u64;
        proxy.wait_for("only the client's bytes count", |counters| counters.bytes_up == bytes);

        // A large reply would otherwise pass through a pipe, where no reply can be counted.
        client.send(&["LPOP", "list"]);
        await_held_reply(&proxy);
        proxy.confirm_marker(u64::MAX);
        assert!(client.reply() == large);
        assert_eq!(client.call(&["GET", "n"]), "2");
    }
}

/// The higher marker may have been executed before the write, and its confirmation includes the
/// lower number.
#[test]
fn a_write_that_a_later_marker_overtook_waits_for_a_new_one() {
    for shares in [false, true] {
        let master = FakeMaster::pausing("INCR");
        let proxy = marking_proxy(master.addr, |settings| settings.shared_pool = shares);
        let mut client = proxy.pinged_client();
        client.send(&["INCR", "n"]);
        master.await_request("INCR n");
        assert_eq!(proxy.markers().allocate_marker(), 2, "the write has the first marker");
        proxy.confirm_marker(2);
        master.resume();
        confirm_new_marker(&proxy, &client);
        assert_eq!(client.reply(), "1");
    }
}

#[test]
fn a_marker_does_not_cover_the_writes_behind_it() {
    let master = FakeMaster::with_rule(|args| match args[0].as_str() {
        "INCR" | "PUBLISH" => Some(FakeAction::NoReply),
        "DECR" => Some(FakeAction::Reply(":1\r\n:77\r\n:0\r\n".into())),
        _ => None,
    });
    let proxy = marking_proxy(master.addr, disable_sharing);
    let mut client = proxy.resp_client();
    client.send(&["INCR", "n"]);
    master.await_request("PUBLISH marker 1");
    client.send(&["DECR", "n"]);
    wait::until("the replies wait", || proxy.markers().has_request());
    proxy.confirm_marker(1);
    confirm_new_marker(&proxy, &client);
    assert_eq!([client.reply(), client.reply()], ["1", "0"]);
}

/// The old master has published the marker, but has refused the write before it.
#[test]
fn a_write_that_is_repeated_on_the_next_master_waits_for_a_new_marker() {
    for shares in [false, true] {
        let old = FakeMaster::with_rule(|args| match args[0].as_str() {
            "INCR" | "PUBLISH" => Some(FakeAction::NoReply),
            _ => None,
        });
        let new = FakeMaster::start();
        let proxy = marking_proxy(old.addr, |settings| settings.shared_pool = shares);
        let mut client = proxy.resp_client();
        client.send(&["INCR", "n"]);
        old.await_request("PUBLISH marker 1");
        proxy.confirm_marker(1);
        proxy.set_route(held_route(1, old.addr));
        old.push("-READONLY You can't write against a read only replica.\r\n:0\r\n");
        proxy.set_route_with_policy(forward_route(2, new.addr), MovePolicy::Lossless);
        confirm_new_marker(&proxy, &client);
        assert_eq!(client.reply(), "1");
        assert_eq!(client.call(&["PING"]), "PONG");
    }
}

#[test]
fn the_reply_to_a_marker_is_removed_from_late_replies() {
    for shares in [false, true] {
        let (old, new) = (FakeMaster::pausing("INCR"), FakeMaster::start());
        let proxy = marking_proxy(old.addr, |settings| {
            (settings.shared_pool, settings.timers.late_reply_timeout) = (shares, HOUR);
        });
        let mut client = proxy.pinged_client();
        client.send(&["INCR", "n"]);
        old.await_request("INCR n");
        proxy.set_route_with_policy(forward_route(2, new.addr), MovePolicy::Lossless);
        old.resume();
        await_held_reply(&proxy);
        proxy.confirm_marker(proxy.markers().allocate_marker());
        assert_eq!(client.reply(), "1");
        assert_eq!(client.call(&["PING"]), "PONG");
    }
}

/// The first reply arrives with the first part of the data, and the rest with the next request.
#[test]
fn the_reply_to_a_marker_is_found_wherever_the_data_is_split() {
    const REST: &str = ">1\r\n+a\r\n-NOPERM no\r\n>1\r\n+b\r\n";
    let master = FakeMaster::with_rule(|args| match (args[0].as_str(), args[1].parse()) {
        ("DECR", Ok(at)) => {
            Some(FakeAction::Reply(format!(">1\r\n+first\r\n:1\r\n{}", &REST[..at])))
        }
        ("EXISTS", Ok(at)) => Some(FakeAction::Reply(format!("{}:2\r\n", &REST[at..]))),
        _ => Some(FakeAction::NoReply),
    });
    let proxy = marking_proxy(master.addr, disable_sharing);
    proxy.confirm_marker(u64::MAX);
    let mut client = proxy.client();
    for at in (0..=REST.len()).map(|at| at.to_string()) {
        client.write_all(&encode_request(&["DECR", &at])).unwrap();
        expect_bytes(&client, b">1\r\n+first\r\n:1\r\n");
        client.write_all(&encode_request(&["EXISTS", &at])).unwrap();
        expect_bytes(&client, b">1\r\n+a\r\n>1\r\n+b\r\n:2\r\n");
    }
}

#[test]
fn a_session_continues_after_a_refused_or_unconfirmed_write() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    for shares in [false, true] {
        let proxy = marking_proxy(server.socket_addr(), |settings| {
            settings.shared_pool = shares;
            set_short_hold_timeout(settings);
        });
        let mut client = proxy.pinged_client();
        assert!(client.call(&["INCR", "too", "many"]).starts_with("-ERR wrong number"));
        assert!(!proxy.markers().has_request());
        assert_eq!(client.call(&["PING"]), "PONG");
        proxy.confirm_marker(1);
        client.send(&["INCR", "n"]);
        expect_unconfirmed(&mut client);
        assert_eq!(client.call(&["PING"]), "PONG");
        assert_eq!(proxy.markers().allocate_marker(), 3, "both writes had a marker");
    }
}

/// A marker would become part of the transaction, or stay blocked, or have no reply of its own, or
/// be refused.
#[test]
fn only_ordinary_writes_of_the_hives_user_get_a_marker() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    server.query(&["ACL", "SETUSER", "app", "on", "nopass", "~*", "+@all"]);
    let proxy = marking_proxy(server.socket_addr(), |_| {});
    proxy.confirm_marker(u64::MAX);
    let mut client = proxy.resp_client();
    server.query(&["RPUSH", "list", "a"]);
    for (request, reply) in [
        (&["GET", "n"][..], "nil"),
        (&["MULTI"], "OK"),
        (&["INCR", "n"], "QUEUED"),
        (&["EXEC"], "[1]"),
        (&["BRPOPLPUSH", "list", "other", "0"], "a"),
        (&["EVAL", "return redis.call('INCR', 'n')", "0"], "2"),
        (&["AUTH", "app", "any"], "OK"),
        (&["INCR", "n"], "3"),
    ] {
        assert_eq!(client.call(request), reply);
    }
    assert_eq!(proxy.markers().allocate_marker(), 1, "no marker was sent");
}
