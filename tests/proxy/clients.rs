//! The list of clients.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hive_election::Route;
use hive_proxy::{Client as Listed, ClientState, Listing, Proxy};

use crate::fake::*;
use crate::support::*;

fn list(proxy: &Proxy, limit: usize) -> Listing {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(proxy.lister().list(limit))
}

/// The list entry of this client. A new client is listed when the proxy has accepted it.
fn find(hive: &Hive, client: &Client) -> Option<Listed> {
    let addr = client.stream.local_addr().unwrap();
    list(&hive.proxy, 100).clients.into_iter().find(|it| it.addr == addr)
}

#[track_caller]
fn of(hive: &Hive, client: &Client) -> Listed {
    find(hive, client).expect("the client is listed")
}

/// Waits until this client has this state.
#[track_caller]
fn await_state(hive: &Hive, client: &Client, state: ClientState) {
    wait_until(&format!("{state:?}"), || find(hive, client).is_some_and(|it| it.state == state));
}

#[test]
fn every_client_is_listed_with_what_it_has_told_of_itself() {
    let master = Fake::start();
    let (hive, mut client) = served(&master);
    client.ok(&["AUTH", "shop", "a-password"]);
    client.ok(&["CLIENT", "SETNAME", "cart"]);
    client.ok(&["CLIENT", "SETINFO", "LIB-NAME", "redis-py"]);
    client.ok(&["CLIENT", "SETINFO", "LIB-VER", "5.0.1"]);
    client.ok(&["SELECT", "3"]);
    client.ok(&["SET", "a-key", "a-value"]);
    let other = answered(&hive);
    let found = of(&hive, &client);
    let words = (&*found.user, &*found.name, &*found.library, &*found.version, found.db);
    assert_eq!(words, ("shop", "cart", "redis-py", "5.0.1", 3));
    assert_eq!((found.state, found.reads), (ClientState::Forwarded, false));
    assert!(found.up > 150 && found.down > 30, "{found:?}");
    assert_eq!(of(&hive, &other).user, "default");
    let all = list(&hive.proxy, 100);
    assert_eq!((all.total, all.clients.len()), (2, 2));
    assert_eq!(
        all.users.into_iter().collect::<Vec<_>>(),
        [("default".into(), 1), ("shop".into(), 1)]
    );
    let text = format!("{:?}", list(&hive.proxy, 100));
    for secret in ["a-password", "a-key", "a-value"] {
        assert!(!text.contains(secret), "{text}");
    }
}

#[test]
fn the_state_says_what_a_client_does() {
    let quiet = |words: &[String]| (words[0] == "BLPOP").then_some(Act::Nothing);
    let master = Fake::with(Data::default(), quiet);
    let (hive, mut client) = served(&master);
    client.ok(&["MULTI"]);
    assert_eq!(of(&hive, &client).state, ClientState::Transaction);
    client.ok(&["EXEC"]);
    client.send(&["BLPOP", "queue", "0"]);
    await_state(&hive, &client, ClientState::Blocked);
    let idle = answered(&hive);
    let mut busy = answered(&hive);
    hive.route(held(1, master.server.addr));
    busy.send(&["PING"]);
    await_state(&hive, &busy, ClientState::Held);
    // Without a master new clients are held, and idle sessions wait for their next request.
    hive.route_keeping(Route::Hold, planned(&hive));
    let new = Client::new(hive.client());
    await_state(&hive, &new, ClientState::Held);
    await_state(&hive, &idle, ClientState::Waiting);
    assert!(of(&hive, &idle).up > 0, "its bytes are still known");
}

/// A session keeps its entry when it continues on another master.
#[test]
fn a_moved_session_keeps_its_name() {
    let [one, two] = [Fake::start(), Fake::start()];
    let (hive, mut client) = served(&one);
    client.ok(&["CLIENT", "SETNAME", "cart"]);
    let before = of(&hive, &client);
    hive.route_keeping(forward(2, two.server.addr), planned(&hive));
    await_state(&hive, &client, ClientState::Waiting);
    assert_eq!(of(&hive, &client).name, "cart");
    assert_eq!(client.call(&["PING"]), "PONG");
    let after = of(&hive, &client);
    assert_eq!((after.state, &*after.name), (ClientState::Forwarded, "cart"));
    assert!(after.up > before.up && after.down > before.down, "{before:?} {after:?}");
}

/// The limit keeps the first clients by address. While a list is made, other clients are served.
#[test]
fn a_crowd_is_counted_but_not_listed_completely() {
    let master = Fake::start();
    let (hive, mut client) = served(&master);
    let crowd: Vec<_> = (0..crowd(8)).map(|_| answered(&hive)).collect();
    let all = crowd.len() as u64 + 1;
    let mut addresses: Vec<SocketAddr> =
        crowd.iter().chain([&client]).map(|it| it.stream.local_addr().unwrap()).collect();
    addresses.sort();
    let listing = std::thread::scope(|scope| {
        let listing = scope.spawn(|| list(&hive.proxy, 10));
        while !listing.is_finished() {
            let (_, took) = timed(|| client.call(&["PING"]));
            assert!(took < Duration::from_secs(1), "{took:?}");
        }
        listing.join().unwrap()
    });
    let found: Vec<SocketAddr> = listing.clients.iter().map(|it| it.addr).collect();
    assert_eq!(found, addresses[..10]);
    assert_eq!((listing.total, listing.users["default"]), (all, all));
}

#[test]
fn lists_are_made_one_after_the_other() {
    let master = Fake::start();
    let (hive, _client) = served(&master);
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let lists: Vec<_> =
            (0..8).map(|_| scope.spawn(|| list(&hive.proxy, 5).clients.len())).collect();
        lists.into_iter().for_each(|list| assert_eq!(list.join().unwrap(), 1));
    });
    assert!(begun.elapsed() < PATIENCE);
    let lister = hive.proxy.lister();
    drop(hive);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    assert!(runtime.block_on(lister.list(5)).clients.is_empty(), "a proxy that has ended");
}
