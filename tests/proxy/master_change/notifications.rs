//! Push messages of the proxy itself. With `CLIENT MAINT_NOTIFICATIONS`, it notifies a client whose
//! request has to wait for a master. With `CLIENT TRACKING`, it empties a cache before a close.

use std::time::Duration;

use hive_election::Route;

use crate::support::*;

/// The number 20 is `--hold-timeout` in seconds.
const FAILING_OVER: &str = "[FAILING_OVER 1 20 [\"0\"]]";
const FAILED_OVER: &str = "[FAILED_OVER 1 [\"0\"]]";
/// A client that asked for notifications gets one in a hold of this length.
const LONG_SWITCHOVER: Duration = Duration::from_millis(100);

/// A master that refuses `CLIENT MAINT_NOTIFICATIONS`, as Redis and Valkey do.
fn master_without_notifications(data: &Keyspace) -> FakeMaster {
    FakeMaster::with_data(data.clone(), |args| {
        let is_opt_in = args.get(1).is_some_and(|arg| arg == "MAINT_NOTIFICATIONS");
        is_opt_in.then(|| FakeAction::Reply("-ERR unknown subcommand\r\n".into()))
    })
}

/// Two masters with the same data, and a client of the first one that has asked for notifications.
fn opted_in_client(share: bool) -> ([FakeMaster; 2], TestProxy, RespClient) {
    let data = Keyspace::default();
    let masters = [(); 2].map(|()| master_without_notifications(&data));
    let (proxy, mut client) =
        proxy_with_client_using(&masters[0], |settings| settings.shared_pool = share);
    client.call(&["HELLO", "3"]);
    client.call_ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "none"]);
    (masters, proxy, client)
}

#[test]
fn a_client_is_notified_when_its_request_waits_for_a_master() {
    for share in [false, true] {
        let ([_old, new], proxy, mut client) = opted_in_client(share);
        proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        proxy.settle();
        client.expect_silence("an idle client gets no notification");
        client.send(&["INCR", "count"]);
        assert_eq!(client.reply(), FAILING_OVER);
        // A second route without a master causes no second notification.
        proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        client.expect_silence("the client waits for a master");
        proxy.set_route_with_policy(forward_route(2, new.addr), proxy.failover_policy());
        assert_eq!(client.reply(), FAILED_OVER);
        assert_eq!(client.reply(), "1");
        assert_eq!(client.call(&["INCR", "count"]), "2");
    }
}

#[test]
fn a_hold_that_ends_without_a_reply_is_notified_too() {
    for (share, is_refused) in [(false, false), (false, true), (true, false), (true, true)] {
        let ([_old, new], proxy, mut client) = opted_in_client(share);
        proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        client.send(&["INCR", "count"]);
        assert_eq!(client.reply(), FAILING_OVER);
        if is_refused {
            proxy.set_route_with_policy(refuse_route("no master"), proxy.failover_policy());
        } else {
            proxy.set_route(forward_route(2, new.addr));
        }
        assert_eq!(client.reply(), FAILED_OVER);
        if is_refused {
            assert_eq!(client.reply(), "-MASTERDOWN no master");
        }
        client.expect_eof();
    }
}

#[test]
fn an_idle_session_with_a_name_appears_at_the_new_master() {
    let ([_old, new], proxy, mut client) = opted_in_client(false);
    client.call_ok(&["CLIENT", "SETNAME", "worker"]);
    proxy.switch_to(2, new.addr);
    new.await_request("CLIENT SETNAME worker");
    assert_eq!(client.call(&["INCR", "count"]), "1");
}

/// The first switchover is rolled back, and the second one succeeds. The request comes at the start
/// of the hold, or after the hold has become long.
#[test]
fn a_client_is_notified_when_a_switchover_takes_long() {
    for (share, is_late) in [(false, false), (false, true), (true, false), (true, true)] {
        let ([old, new], proxy, mut client) = opted_in_client(share);
        let next = [forward_route(1, old.addr), forward_route(2, new.addr)];
        for (count, next) in (1..).zip(next) {
            proxy.set_route(held_route(1, old.addr));
            if is_late {
                std::thread::sleep(LONG_SWITCHOVER);
            }
            client.send(&["INCR", "count"]);
            assert_eq!(client.reply(), FAILING_OVER);
            client.expect_silence("the client waits for a master");
            proxy.set_route_with_policy(next, proxy.switchover_policy());
            assert_eq!(client.reply(), FAILED_OVER);
            assert_eq!(client.reply(), count.to_string());
        }
        assert_eq!(client.call(&["INCR", "count"]), "3");
    }
}

#[test]
fn a_client_that_ends_its_transaction_in_the_hold_is_notified_of_its_next_request() {
    let ([old, _], proxy, mut client) = opted_in_client(false);
    client.call_ok(&["MULTI"]);
    proxy.set_route(held_route(1, old.addr));
    std::thread::sleep(LONG_SWITCHOVER);
    client.call_ok(&["DISCARD"]);
    client.expect_silence("no request waits");
    client.send(&["INCR", "count"]);
    assert_eq!(client.reply(), FAILING_OVER);
}

#[test]
fn a_client_needs_resp3_and_an_opt_in_to_be_notified() {
    let on = &["CLIENT", "MAINT_NOTIFICATIONS", "ON"][..];
    let off = &["CLIENT", "MAINT_NOTIFICATIONS", "OFF"][..];
    for requests in [&[&["HELLO", "3"][..]][..], &[on], &[&["HELLO", "3"], on, off]] {
        let old = master_without_notifications(&Keyspace::default());
        let (proxy, mut client) = proxy_with_client(&old);
        for request in requests {
            client.call(request);
        }
        proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        client.send(&["INCR", "count"]);
        proxy.wait_for("the request is held", |c| c.held == 1);
        proxy.set_route_with_policy(forward_route(2, old.addr), proxy.failover_policy());
        assert_eq!(client.reply(), "1", "{requests:?}");
        proxy.set_route(held_route(2, old.addr));
        client.send(&["INCR", "count"]);
        client.expect_silence("the client waits for a master");
        std::thread::sleep(LONG_SWITCHOVER);
        proxy.set_route(forward_route(2, old.addr));
        assert_eq!(client.reply(), "2", "{requests:?}");
    }
}

/// A node of the first release refuses the command, and the client may connect to that node next.
#[test]
fn notifications_are_refused_while_the_hive_has_a_legacy_node() {
    for share in [false, true] {
        let old = master_without_notifications(&Keyspace::default());
        let (proxy, mut client) =
            proxy_with_client_using(&old, |settings| settings.shared_pool = share);
        proxy.set_has_legacy_node(true);
        client.call(&["HELLO", "3"]);
        let on = &["CLIENT", "MAINT_NOTIFICATIONS", "ON"];
        assert!(client.call(on).starts_with("-ERR"), "shared: {share}");
        proxy.set_has_legacy_node(false);
        proxy.set_route(held_route(1, old.addr));
        client.send(&["INCR", "count"]);
        client.expect_silence("the opt-in was refused");
        std::thread::sleep(LONG_SWITCHOVER);
        proxy.set_route(forward_route(1, old.addr));
        assert_eq!(client.reply(), "1", "shared: {share}");
        client.call_ok(on);
    }
}

#[test]
fn notifications_can_be_switched_off() {
    for share in [false, true] {
        let master = master_without_notifications(&Keyspace::default());
        let (proxy, mut client) = proxy_with_client_using(&master, |settings| {
            (settings.shared_pool, settings.notifications) = (share, false);
        });
        client.call(&["HELLO", "3"]);
        assert!(client.call(&["CLIENT", "MAINT_NOTIFICATIONS", "ON"]).starts_with("-ERR"));
        proxy.set_route_with_policy(Route::Hold, proxy.failover_policy());
        client.send(&["INCR", "count"]);
        proxy.wait_for("the request is held", |c| c.held == 1);
        proxy.set_route_with_policy(forward_route(2, master.addr), proxy.failover_policy());
        assert_eq!(client.reply(), "1", "shared: {share}");
    }
}

#[test]
fn the_reply_to_the_opt_in_keeps_its_place_in_a_pipeline() {
    for share in [false, true] {
        let (_masters, _proxy, mut client) = opted_in_client(share);
        let (incr, on) = (&["INCR", "n"][..], &["CLIENT", "MAINT_NOTIFICATIONS", "ON"][..]);
        client.send_pipeline(&[incr, on, incr, on, on, incr]);
        assert_eq!([(); 6].map(|()| client.reply()), ["1", "OK", "2", "OK", "OK", "3"]);
    }
}

#[test]
fn a_hold_is_notified_to_its_end_if_the_master_closes_the_session() {
    for moves in [false, true] {
        let master = master_without_notifications(&Keyspace::default());
        let (proxy, mut client) = proxy_with_client_using(&master, |settings| {
            (settings.shared_pool, settings.move_sessions) = (false, moves);
        });
        client.call(&["HELLO", "3"]);
        client.call_ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON"]);
        proxy.set_route(held_route(1, master.addr));
        client.send(&["INCR", "count"]);
        assert_eq!(client.reply(), FAILING_OVER);
        master.close_all();
        assert_eq!(client.reply(), FAILED_OVER, "moves: {moves}");
        client.expect_eof();
    }
}

/// RESP2 has no push messages, so such a client would take the message for a reply.
#[test]
fn a_cache_is_emptied_before_its_connection_is_closed() {
    for (share, is_resp3) in [(false, true), (true, true), (false, false)] {
        for event in ["switchover", "failover", "drain", "the master closes"] {
            let [old, new] = [(); 2].map(|()| FakeMaster::start());
            let (proxy, mut client) = proxy_with_client_using(&old, |it| it.shared_pool = share);
            if is_resp3 {
                client.call(&["HELLO", "3"]);
            }
            client.call_ok(&["CLIENT", "TRACKING", "ON"]);
            match event {
                "switchover" => proxy.switch_to(2, new.addr),
                "failover" => proxy.set_route(forward_route(2, new.addr)),
                "drain" => proxy.drain(),
                _ => old.close_all(),
            }
            if is_resp3 {
                assert_eq!(client.reply(), "[invalidate nil]", "{event}");
            }
            client.expect_closed();
        }
    }
}

#[test]
fn no_invalidation_lands_in_the_middle_of_a_message() {
    let reply = |args: &[String]| {
        (args[0] == "CLIENT").then(|| FakeAction::Reply("+OK\r\n>2\r\n+first\r\n".into()))
    };
    let (old, new) = (FakeMaster::with_rule(reply), FakeMaster::start());
    let (proxy, mut client) = proxy_with_client_using(&old, |_| {});
    client.call(&["HELLO", "3"]);
    client.call_ok(&["CLIENT", "TRACKING", "ON"]);
    proxy.switch_to(2, new.addr);
    client.expect_cut("an invalidation would complete the message");
}
