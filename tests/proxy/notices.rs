//! Notifications for clients that wait for a master.

use std::time::Duration;

use hive_election::Route;

use crate::fake::*;
use crate::support::*;

/// A client would be told of a switchover that takes as long as this.
const LONG_SWITCHOVER: Duration = Duration::from_millis(100);

/// Refuses to send notifications, as Redis and Valkey do.
fn master_without_notifications(data: &Keyspace) -> FakeMaster {
    FakeMaster::start_with(data.clone(), |args| {
        let is_opt_in = args.get(1).is_some_and(|arg| arg == "MAINT_NOTIFICATIONS");
        is_opt_in.then(|| FakeAction::Reply("-ERR unknown subcommand\r\n".into()))
    })
}

/// Two masters with the same data, and a client of the first one that has asked for notifications.
fn opted_in_client(share: bool) -> ([FakeMaster; 2], TestProxy, RespClient) {
    let data = Keyspace::default();
    let masters = [(); 2].map(|()| master_without_notifications(&data));
    let (hive, mut client) =
        proxy_with_client_using(&masters[0], |settings| settings.shared_pool = share);
    client.call(&["HELLO", "3"]);
    client.call_ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "none"]);
    (masters, hive, client)
}

#[test]
fn a_client_that_asked_is_told_when_it_waits() {
    for share in [false, true] {
        let ([_old, new], hive, mut client) = opted_in_client(share);
        hive.set_route_with_policy(Route::Hold, failover_policy(&hive));
        client.expect_silence("it has nothing to wait for");
        client.send(&["INCR", "count"]);
        assert_eq!(client.read_frame().unwrap(), "[FAILING_OVER 1 20 [\"0\"]]");
        // Another change without a master is no news.
        hive.set_route_with_policy(Route::Hold, failover_policy(&hive));
        client.expect_silence("it waits");
        hive.set_route_with_policy(forward_route(2, new.server.addr), failover_policy(&hive));
        assert_eq!(client.read_frame().unwrap(), "[FAILED_OVER 1 [\"0\"]]");
        assert_eq!(client.read_frame().unwrap(), "1");
        assert_eq!(client.call(&["INCR", "count"]), "2");
    }
}

/// Its request waits while a switchover is prepared, which is undone at first. The client keeps its connection.
#[test]
fn a_client_that_asked_is_told_when_a_switchover_takes_long() {
    for share in [false, true] {
        let ([old, new], hive, mut client) = opted_in_client(share);
        let next = [forward_route(1, old.server.addr), forward_route(2, new.server.addr)];
        for (count, next) in (1..).zip(next) {
            hive.set_route(held_route(1, old.server.addr));
            client.send(&["INCR", "count"]);
            assert_eq!(client.read_frame().unwrap(), "[FAILING_OVER 1 20 [\"0\"]]");
            client.expect_silence("it waits");
            hive.set_route_with_policy(next, switchover_policy(&hive));
            assert_eq!(client.read_frame().unwrap(), "[FAILED_OVER 1 [\"0\"]]");
            assert_eq!(client.read_frame().unwrap(), count.to_string());
        }
        assert_eq!(client.call(&["INCR", "count"]), "3");
    }
}

#[test]
fn other_clients_get_replies_only() {
    let on = &["CLIENT", "MAINT_NOTIFICATIONS", "ON"][..];
    let off = &["CLIENT", "MAINT_NOTIFICATIONS", "OFF"][..];
    for requests in [&[&["HELLO", "3"][..]][..], &[on], &[&["HELLO", "3"], on, off]] {
        let old = master_without_notifications(&Keyspace::default());
        let (hive, mut client) = proxy_with_client(&old);
        for request in requests {
            client.call(request);
        }
        hive.set_route_with_policy(Route::Hold, failover_policy(&hive));
        client.send(&["INCR", "count"]);
        hive.wait_for("it waits", |c| c.held == 1);
        hive.set_route_with_policy(forward_route(2, old.server.addr), failover_policy(&hive));
        assert_eq!(client.read_frame().unwrap(), "1", "{requests:?}");
        hive.set_route(held_route(2, old.server.addr));
        client.send(&["INCR", "count"]);
        client.expect_silence("it waits");
        std::thread::sleep(LONG_SWITCHOVER);
        hive.set_route(forward_route(2, old.server.addr));
        assert_eq!(client.read_frame().unwrap(), "2", "{requests:?}");
    }
}

/// A node of the first release refuses that, and the client may connect to it next.
#[test]
fn nobody_is_accepted_while_such_a_node_takes_part() {
    for share in [false, true] {
        let old = master_without_notifications(&Keyspace::default());
        let (hive, mut client) =
            proxy_with_client_using(&old, |settings| settings.shared_pool = share);
        hive.proxy.set_has_legacy_node(true);
        client.call(&["HELLO", "3"]);
        let on = &["CLIENT", "MAINT_NOTIFICATIONS", "ON"];
        assert!(client.call(on).contains("unknown subcommand"), "shared: {share}");
        hive.proxy.set_has_legacy_node(false);
        hive.set_route(held_route(1, old.server.addr));
        client.send(&["INCR", "count"]);
        client.expect_silence("it was refused");
        hive.set_route(forward_route(1, old.server.addr));
        assert_eq!(client.read_frame().unwrap(), "1", "shared: {share}");
        client.call_ok(on);
    }
}
