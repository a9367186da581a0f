//! Notifications for clients that wait for a master.

use std::time::Duration;

use hive_election::Route;

use crate::fake::*;
use crate::support::*;

/// A client would be told of a switchover that takes as long as this.
const LONG: Duration = Duration::from_millis(100);

/// Refuses to send notifications, as Redis and Valkey do.
fn master(data: &Data) -> Fake {
    Fake::with(data.clone(), |words| {
        let is_asked = words.get(1).is_some_and(|word| word == "MAINT_NOTIFICATIONS");
        is_asked.then(|| Act::Say("-ERR unknown subcommand\r\n".into()))
    })
}

/// Two masters with the same data, and a client of the first one that has asked for notifications.
fn asked(share: bool) -> ([Fake; 2], Hive, Client) {
    let data = Data::default();
    let masters = [(); 2].map(|()| master(&data));
    let (hive, mut client) = served_with(&masters[0], |settings| settings.share = share);
    client.call(&["HELLO", "3"]);
    client.ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "none"]);
    (masters, hive, client)
}

#[test]
fn a_client_that_asked_is_told_when_it_waits() {
    for share in [false, true] {
        let ([_old, new], hive, mut client) = asked(share);
        hive.route_keeping(Route::Hold, crash(&hive));
        client.expect_silence("it has nothing to wait for");
        client.send(&["INCR", "count"]);
        assert_eq!(client.frame().unwrap(), "[FAILING_OVER 1 20 [\"0\"]]");
        // Another change without a master is no news.
        hive.route_keeping(Route::Hold, crash(&hive));
        client.expect_silence("it waits");
        hive.route_keeping(forward(2, new.server.addr), crash(&hive));
        assert_eq!(client.frame().unwrap(), "[FAILED_OVER 1 [\"0\"]]");
        assert_eq!(client.frame().unwrap(), "1");
        assert_eq!(client.call(&["INCR", "count"]), "2");
    }
}

/// Its request waits while a switchover is prepared, which is undone at first. The client keeps its connection.
#[test]
fn a_client_that_asked_is_told_when_a_switchover_takes_long() {
    for share in [false, true] {
        let ([old, new], hive, mut client) = asked(share);
        let next = [forward(1, old.server.addr), forward(2, new.server.addr)];
        for (count, next) in (1..).zip(next) {
            hive.route(held(1, old.server.addr));
            client.send(&["INCR", "count"]);
            assert_eq!(client.frame().unwrap(), "[FAILING_OVER 1 20 [\"0\"]]");
            client.expect_silence("it waits");
            hive.route_keeping(next, planned(&hive));
            assert_eq!(client.frame().unwrap(), "[FAILED_OVER 1 [\"0\"]]");
            assert_eq!(client.frame().unwrap(), count.to_string());
        }
        assert_eq!(client.call(&["INCR", "count"]), "3");
    }
}

#[test]
fn other_clients_get_replies_only() {
    let on = &["CLIENT", "MAINT_NOTIFICATIONS", "ON"][..];
    let off = &["CLIENT", "MAINT_NOTIFICATIONS", "OFF"][..];
    for requests in [&[&["HELLO", "3"][..]][..], &[on], &[&["HELLO", "3"], on, off]] {
        let old = master(&Data::default());
        let (hive, mut client) = served(&old);
        for request in requests {
            client.call(request);
        }
        hive.route_keeping(Route::Hold, crash(&hive));
        client.send(&["INCR", "count"]);
        hive.wait_for("it waits", |c| c.held == 1);
        hive.route_keeping(forward(2, old.server.addr), crash(&hive));
        assert_eq!(client.frame().unwrap(), "1", "{requests:?}");
        hive.route(held(2, old.server.addr));
        client.send(&["INCR", "count"]);
        client.expect_silence("it waits");
        std::thread::sleep(LONG);
        hive.route(forward(2, old.server.addr));
        assert_eq!(client.frame().unwrap(), "2", "{requests:?}");
    }
}

/// A node of the first release refuses that, and the client may connect to it next.
#[test]
fn nobody_is_accepted_while_such_a_node_takes_part() {
    for share in [false, true] {
        let old = master(&Data::default());
        let (hive, mut client) = served_with(&old, |settings| settings.share = share);
        hive.proxy.mixed(true);
        client.call(&["HELLO", "3"]);
        let on = &["CLIENT", "MAINT_NOTIFICATIONS", "ON"];
        assert!(client.call(on).contains("unknown subcommand"), "shared: {share}");
        hive.proxy.mixed(false);
        hive.route(held(1, old.server.addr));
        client.send(&["INCR", "count"]);
        client.expect_silence("it was refused");
        hive.route(forward(1, old.server.addr));
        assert_eq!(client.frame().unwrap(), "1", "shared: {share}");
        client.ok(on);
    }
}
