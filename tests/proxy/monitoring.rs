//! What the proxy reports about its clients: the list of clients, and the metrics of requests.

use std::time::Duration;

use hive_election::Route;
use hive_proxy::{ClientInfo, ClientState, ERROR_CODES, LATENCY_BUCKETS};
use hive_test_support::wait;

use crate::support::*;

/// Waits until the list has this client in this state, and returns its entry.
#[track_caller]
fn await_entry(proxy: &TestProxy, client: &RespClient, state: ClientState) -> ClientInfo {
    let addr = client.stream.local_addr().unwrap();
    wait::until(&format!("the client is {state:?}"), || {
        let mut clients = proxy.list_clients(100).clients.into_iter();
        clients.find(|it| (it.addr, it.state) == (addr, state))
    })
}

#[test]
fn every_client_is_listed_with_its_names_but_without_secrets() {
    let master = FakeMaster::start();
    let (proxy, mut client) = proxy_with_client(&master);
    client.call_ok(&["AUTH", "shop", "a-password"]);
    client.call_ok(&["CLIENT", "SETNAME", "cart"]);
    client.call_ok(&["CLIENT", "SETINFO", "LIB-NAME", "redis-py"]);
    client.call_ok(&["CLIENT", "SETINFO", "LIB-VER", "5.0.1"]);
    client.call_ok(&["SELECT", "3"]);
    client.call_ok(&["SET", "a-key", "a-value"]);
    let other = proxy.pinged_client();
    let found = await_entry(&proxy, &client, ClientState::Forwarded);
    let fields = (&*found.user, &*found.name, &*found.library, &*found.version, found.db);
    assert_eq!(fields, ("shop", "cart", "redis-py", "5.0.1", 3));
    assert!(!found.via_read_port);
    assert!(found.bytes_up > 150 && found.bytes_down > 30, "{found:?}");
    assert_eq!(await_entry(&proxy, &other, ClientState::Forwarded).user, "default");
    let all = proxy.list_clients(100);
    assert_eq!((all.total, all.clients.len()), (2, 2));
    assert_eq!(
        all.users.into_iter().collect::<Vec<_>>(),
        [("default".into(), 1), ("shop".into(), 1)]
    );
    // The debug output has all fields, including those that are added later.
    let text = format!("{:?}", proxy.list_clients(100));
    for secret in ["a-password", "a-key", "a-value"] {
        assert!(!text.contains(secret), "{text}");
    }
}

#[test]
fn the_listed_state_follows_the_session() {
    let master = FakeMaster::never_answering("BLPOP");
    let (proxy, mut client) = proxy_with_client(&master);
    client.call_ok(&["MULTI"]);
    await_entry(&proxy, &client, ClientState::Transaction);
    client.call_ok(&["EXEC"]);
    client.send(&["BLPOP", "queue", "0"]);
    await_entry(&proxy, &client, ClientState::Blocked);
    let idle = proxy.pinged_client();
    let mut busy = proxy.pinged_client();
    proxy.set_route(held_route(1, master.addr));
    busy.send(&["PING"]);
    await_entry(&proxy, &busy, ClientState::Held);
    // Without a master new clients are held, and idle sessions wait for their next request.
    proxy.set_route_with_policy(Route::Hold, proxy.switchover_policy());
    let new = proxy.resp_client();
    await_entry(&proxy, &new, ClientState::Held);
    let entry = await_entry(&proxy, &idle, ClientState::Waiting);
    assert!(entry.bytes_up > 0, "a session without a master keeps its counters");
}

#[test]
fn a_moved_session_keeps_its_entry() {
    let [one, two] = [FakeMaster::start(), FakeMaster::start()];
    let (proxy, mut client) = proxy_with_client(&one);
    client.call_ok(&["CLIENT", "SETNAME", "cart"]);
    let before = await_entry(&proxy, &client, ClientState::Forwarded);
    proxy.switch_to(2, two.addr);
    assert_eq!(await_entry(&proxy, &client, ClientState::Waiting).name, "cart");
    assert_eq!(client.call(&["PING"]), "PONG");
    let after = await_entry(&proxy, &client, ClientState::Forwarded);
    assert_eq!(after.name, "cart");
    assert!(
        after.bytes_up > before.bytes_up && after.bytes_down > before.bytes_down,
        "{before:?} {after:?}"
    );
}

#[test]
fn all_clients_are_counted_and_the_first_by_address_are_listed() {
    let master = FakeMaster::start();
    let proxy = TestProxy::forwarding_to(master.addr);
    let clients: Vec<_> = (0..MANY_CLIENTS).map(|_| proxy.pinged_client()).collect();
    let mut addresses: Vec<_> = clients.iter().map(|it| it.stream.local_addr().unwrap()).collect();
    addresses.sort();
    let listing = proxy.list_clients(10);
    assert_eq!(Vec::from_iter(listing.clients.iter().map(|it| it.addr)), addresses[..10]);
    let all = clients.len() as u64;
    assert_eq!((listing.total, listing.users["default"]), (all, all));
}

#[test]
fn concurrent_lists_are_complete_and_a_stopped_proxy_lists_nothing() {
    let master = FakeMaster::start();
    let (proxy, _client) = proxy_with_client(&master);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(proxy.list_clients(5).clients.len(), 1));
        }
    });
    let lister = proxy.lister();
    drop(proxy);
    assert!(block_on(lister.list(5)).clients.is_empty());
}

#[test]
fn requests_and_errors_are_counted_and_some_are_timed() {
    let slow = Duration::from_millis(3);
    let master = FakeMaster::with_rule(move |args| match args[0].as_str() {
        "BAD" => Some(FakeAction::Reply("-WRONGTYPE no\r\n".to_owned())),
        "SLOW" => Some(FakeAction::Delay(slow)),
        _ => None,
    });
    let (proxy, mut client) = proxy_with_client(&master);
    for _ in 0..10 {
        client.call(&["BAD"]);
    }
    for _ in 0..200 {
        client.call(&["SLOW"]);
    }
    let all = 1 + 10 + 200;
    proxy.wait_for("all replies are counted", |c| c.answered_total == all);
    let counters = proxy.counters();
    let wrong = ERROR_CODES.iter().position(|code| *code == "WRONGTYPE").unwrap();
    assert_eq!((counters.errors[wrong], counters.errors.iter().sum::<u64>()), (10, 10));
    let timed: u64 = counters.latency_buckets.iter().sum();
    assert!((2..=4).contains(&timed), "{timed} of {all}");
    let below = LATENCY_BUCKETS.iter().take_while(|bound| **bound < slow.as_secs_f64()).count();
    assert_eq!(
        counters.latency_buckets[..below].iter().sum::<u64>(),
        0,
        "{:?}",
        counters.latency_buckets
    );
    assert!(counters.latency_sum_micros >= timed * 3_000);
}

/// How long such a command waits depends on the application, and is no latency of Redis.
#[test]
fn blocking_commands_are_not_timed() {
    let master = FakeMaster::start();
    let (proxy, mut client) = proxy_with_client(&master);
    for _ in 0..200 {
        client.call(&["BLPOP", "queue", "1"]);
    }
    assert_eq!(proxy.counters().latency_buckets.iter().sum::<u64>(), 0);
}
