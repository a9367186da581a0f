//! The list of clients.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hive_election::Route;
use hive_proxy::{ClientInfo as Listed, ClientListing, ClientState, Proxy};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::fake::*;
use crate::support::*;

fn list_clients(proxy: &Proxy, limit: usize) -> ClientListing {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(proxy.lister().list(limit))
}

/// The list entry of this client. A new client is listed when the proxy has accepted it.
fn find_entry(hive: &TestProxy, client: &RespClient) -> Option<Listed> {
    let addr = client.stream.local_addr().unwrap();
    list_clients(&hive.proxy, 100).clients.into_iter().find(|it| it.addr == addr)
}

#[track_caller]
fn entry_of(hive: &TestProxy, client: &RespClient) -> Listed {
    find_entry(hive, client).expect("the client is listed")
}

/// Waits until this client has this state.
#[track_caller]
fn await_state(hive: &TestProxy, client: &RespClient, state: ClientState) {
    wait::until(&format!("{state:?}"), || {
        find_entry(hive, client).is_some_and(|it| it.state == state)
    });
}

#[test]
fn every_client_is_listed_with_what_it_has_told_of_itself() {
    let master = FakeMaster::start();
    let (hive, mut client) = proxy_with_client(&master);
    client.call_ok(&["AUTH", "shop", "a-password"]);
    client.call_ok(&["CLIENT", "SETNAME", "cart"]);
    client.call_ok(&["CLIENT", "SETINFO", "LIB-NAME", "redis-py"]);
    client.call_ok(&["CLIENT", "SETINFO", "LIB-VER", "5.0.1"]);
    client.call_ok(&["SELECT", "3"]);
    client.call_ok(&["SET", "a-key", "a-value"]);
    let other = pinged_client(&hive);
    let found = entry_of(&hive, &client);
    let fields = (&*found.user, &*found.name, &*found.library, &*found.version, found.db);
    assert_eq!(fields, ("shop", "cart", "redis-py", "5.0.1", 3));
    assert_eq!((found.state, found.via_read_port), (ClientState::Forwarded, false));
    assert!(found.bytes_up > 150 && found.bytes_down > 30, "{found:?}");
    assert_eq!(entry_of(&hive, &other).user, "default");
    let all = list_clients(&hive.proxy, 100);
    assert_eq!((all.total, all.clients.len()), (2, 2));
    assert_eq!(
        all.users.into_iter().collect::<Vec<_>>(),
        [("default".into(), 1), ("shop".into(), 1)]
    );
    let text = format!("{:?}", list_clients(&hive.proxy, 100));
    for secret in ["a-password", "a-key", "a-value"] {
        assert!(!text.contains(secret), "{text}");
    }
}

#[test]
fn the_state_says_what_a_client_does() {
    let never_answers_blpop = |args: &[String]| (args[0] == "BLPOP").then_some(FakeAction::NoReply);
    let master = FakeMaster::start_with(Keyspace::default(), never_answers_blpop);
    let (hive, mut client) = proxy_with_client(&master);
    client.call_ok(&["MULTI"]);
    assert_eq!(entry_of(&hive, &client).state, ClientState::Transaction);
    client.call_ok(&["EXEC"]);
    client.send(&["BLPOP", "queue", "0"]);
    await_state(&hive, &client, ClientState::Blocked);
    let idle = pinged_client(&hive);
    let mut busy = pinged_client(&hive);
    hive.set_route(held_route(1, master.server.addr));
    busy.send(&["PING"]);
    await_state(&hive, &busy, ClientState::Held);
    // Without a master new clients are held, and idle sessions wait for their next request.
    hive.set_route_with_policy(Route::Hold, switchover_policy(&hive));
    let new = RespClient::new(hive.client());
    await_state(&hive, &new, ClientState::Held);
    await_state(&hive, &idle, ClientState::Waiting);
    assert!(entry_of(&hive, &idle).bytes_up > 0, "its bytes are still known");
}

/// A session keeps its entry when it continues on another master.
#[test]
fn a_moved_session_keeps_its_name() {
    let [one, two] = [FakeMaster::start(), FakeMaster::start()];
    let (hive, mut client) = proxy_with_client(&one);
    client.call_ok(&["CLIENT", "SETNAME", "cart"]);
    let before = entry_of(&hive, &client);
    hive.set_route_with_policy(forward_route(2, two.server.addr), switchover_policy(&hive));
    await_state(&hive, &client, ClientState::Waiting);
    assert_eq!(entry_of(&hive, &client).name, "cart");
    assert_eq!(client.call(&["PING"]), "PONG");
    let after = entry_of(&hive, &client);
    assert_eq!((after.state, &*after.name), (ClientState::Forwarded, "cart"));
    assert!(
        after.bytes_up > before.bytes_up && after.bytes_down > before.bytes_down,
        "{before:?} {after:?}"
    );
}

/// The limit keeps the first clients by address. While a list is made, other clients are served.
#[test]
fn many_clients_are_counted_but_not_all_listed() {
    let master = FakeMaster::start();
    let (hive, mut client) = proxy_with_client(&master);
    let many_clients: Vec<_> = (0..max_clients_for_fds(8)).map(|_| pinged_client(&hive)).collect();
    let all = many_clients.len() as u64 + 1;
    let mut addresses: Vec<SocketAddr> =
        many_clients.iter().chain([&client]).map(|it| it.stream.local_addr().unwrap()).collect();
    addresses.sort();
    let listing = std::thread::scope(|scope| {
        let listing = scope.spawn(|| list_clients(&hive.proxy, 10));
        while !listing.is_finished() {
            let (_, elapsed) = timed(|| client.call(&["PING"]));
            assert!(elapsed < Duration::from_secs(1), "{elapsed:?}");
        }
        listing.join().unwrap()
    });
    let found: Vec<SocketAddr> = listing.clients.iter().map(|it| it.addr).collect();
    assert_eq!(found, addresses[..10]);
    assert_eq!((listing.total, listing.users["default"]), (all, all));
}

#[test]
fn lists_are_made_one_after_the_other() {
    let master = FakeMaster::start();
    let (hive, _client) = proxy_with_client(&master);
    let started = Instant::now();
    std::thread::scope(|scope| {
        let lists: Vec<_> =
            (0..8).map(|_| scope.spawn(|| list_clients(&hive.proxy, 5).clients.len())).collect();
        lists.into_iter().for_each(|list| assert_eq!(list.join().unwrap(), 1));
    });
    assert!(started.elapsed() < TIMEOUT);
    let lister = hive.proxy.lister();
    drop(hive);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    assert!(runtime.block_on(lister.list(5)).clients.is_empty(), "a proxy that has ended");
}
