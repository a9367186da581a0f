//! There are more clients than the master accepts, or than one user may have. The proxies leave
//! connections free for the nodes, for operators and for other applications.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis::{Connection, RedisResult};
use serde_json::Value;

use crate::helpers::app_proxy::AppProxyProcess;
use crate::helpers::commands::list_clients;
use crate::helpers::hive::{Hive, LONG_TIMEOUT};
use crate::helpers::problems::wait_until_reads_are_local;
use crate::helpers::servers::{first_reply_line, query, wait_until_sessions_are_idle};
use crate::helpers::switchover::switch_over;

/// `maxclients` of every Redis.
const MAX_CLIENTS: usize = 400;
/// The connections that all proxies together may use.
const CLIENT_BUDGET: usize = MAX_CLIENTS - 64;
const MAX_CLIENTS_ERROR: &str = "-ERR max number of clients reached\r\n";

fn hive_with_low_maxclients(nodes: u8, flags: &[&str]) -> Option<Hive> {
    Hive::with_options(nodes, |options| {
        options.add_redis_args(&["--maxclients", &MAX_CLIENTS.to_string()]);
        options.add_flags(flags);
    })
}

/// Opens a client that needs its own connection to Redis; `None` if there are too many clients.
fn try_connect(addr: SocketAddr) -> Option<TcpStream> {
    try_connect_with(addr, "PING\r\n", "+PONG\r\n")
}

/// Like [`try_connect`], with a request that may use a shared connection.
fn try_connect_shared(addr: SocketAddr) -> Option<TcpStream> {
    try_connect_with(addr, "*2\r\n$6\r\nEXISTS\r\n$1\r\nx\r\n", ":0\r\n")
}

fn try_connect_with(addr: SocketAddr, request: &str, expected: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(addr).expect("the proxy accepts, even to refuse");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    // The write may fail if the proxy refuses the client at once.
    let _ = stream.write_all(request.as_bytes());
    let mut reply = vec![0; expected.len()];
    stream.read_exact(&mut reply).expect("the proxy replies");
    let is_served = reply == expected.as_bytes();
    assert!(is_served || MAX_CLIENTS_ERROR.as_bytes().starts_with(&reply), "{reply:?}");
    is_served.then_some(stream)
}

/// Waits until `connect` has opened `count` clients. The share of a proxy grows with its clients,
/// so it refuses some on the way.
#[track_caller]
fn open_clients(count: usize, mut connect: impl FnMut() -> Option<TcpStream>) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    wait::within(&format!("{count} clients are admitted"), LONG_TIMEOUT, || {
        clients.extend(std::iter::from_fn(&mut connect).take(count - clients.len()));
        if clients.len() == count { Ok(()) } else { Err(clients.len()) }
    });
    clients
}

/// Opens at least `minimum` clients through these endpoints in turn, and then more until all have
/// been refused for three seconds. Proxies learn of free connections within two.
#[track_caller]
fn exhaust_connections(endpoints: &[SocketAddr], minimum: usize) -> Vec<TcpStream> {
    let mut endpoints = endpoints.iter().cycle();
    let mut connect = || try_connect(*endpoints.next()?);
    let mut clients = open_clients(minimum, &mut connect);
    while let Ok(client) = wait::try_within("a client", Duration::from_secs(3), &mut connect) {
        clients.push(client);
    }
    clients
}

/// Fills the Redis of `host` through these endpoints. Nearly the whole budget is used, and no more.
#[track_caller]
fn assert_budget_is_kept(hive: &Hive, host: u8, endpoints: &[SocketAddr]) {
    let clients = exhaust_connections(endpoints, CLIENT_BUDGET - 15);
    // The clients stay, whereas the connection of a probe ends at once.
    wait::until(&format!("the Redis of node {host} keeps the budget"), || {
        // The connection that reads the number is counted too.
        let connections = hive.info_counter(host, "connected_clients") as usize - 1;
        if connections <= CLIENT_BUDGET { Ok(()) } else { Err(connections) }
    });
    drop(clients);
    wait::until("the clients have left", || hive.info_counter(host, "connected_clients") < 30);
}

/// Clients come through all nodes, and then through a single one.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_last_connections_of_the_master_are_not_for_clients() {
    let Some(mut hive) = hive_with_low_maxclients(3, &[]) else { return };
    let agreed = hive.wait_until_stable();
    let follower = hive.follower(agreed);
    assert_budget_is_kept(&hive, agreed.master, &[1, 2, 3].map(|host| hive.write_addr(host)));
    assert_budget_is_kept(&hive, agreed.master, &[hive.write_addr(follower)]);
    hive.assert_stable_as(agreed);
}

/// At the node of the master, the read and the write endpoint share one budget.
#[test]
#[ignore = "a part of `tests/run all`"]
fn readers_keep_the_connection_budget_too() {
    let Some(mut hive) = hive_with_low_maxclients(3, &[]) else { return };
    let agreed = hive.wait_until_stable();
    let (follower, master) = (hive.follower(agreed), agreed.master);
    wait_until_reads_are_local(&hive, follower);
    assert_budget_is_kept(&hive, follower, &[hive.read_addr(follower)]);
    assert_budget_is_kept(&hive, master, &[hive.read_addr(master), hive.write_addr(master)]);
    hive.assert_stable_as(agreed);
}

/// An application that leaks connections through `redis-hive proxy` leaves some for others.
#[test]
#[ignore = "a part of `tests/run all`"]
fn one_application_gets_half_of_the_connections() {
    let Some(mut hive) = hive_with_low_maxclients(3, &[]) else { return };
    let leader = hive.wait_until_stable().leader;
    // Clients that share connections would need only a few.
    let [leaking, other] =
        [(); 2].map(|()| AppProxyProcess::start(&hive, &["--pool-mode", "session"]));
    let clients = exhaust_connections(&[leaking.addr], CLIENT_BUDGET / 2 - 30);
    assert!(clients.len() <= CLIENT_BUDGET / 2, "the application has {} clients", clients.len());
    for addr in [other.addr, hive.write_addr(leader)] {
        open_clients(20, || try_connect(addr));
    }
}

/// There are more of them than the master accepts, before and after a switchover.
#[test]
#[ignore = "a part of `tests/run all`"]
fn idle_clients_that_share_connections_lock_no_client_out() {
    let Some(mut hive) = hive_with_low_maxclients(2, &["--pool-mode", "shared"]) else { return };
    let before = hive.wait_until_stable();
    let addr = hive.write_addr(before.leader);
    let _idle = open_clients(MAX_CLIENTS + 50, || try_connect_shared(addr));
    switch_over(&mut hive, before);
    // The limit is computed anew each time the node reads the numbers of the new master.
    wait::holds_for("new clients are admitted", Duration::from_secs(2), || {
        try_connect_shared(addr).is_some()
    });
}

/// After a switchover, idle sessions have no connection to the new master. They keep their share of
/// the budget, and do not take that of other nodes.
#[test]
#[ignore = "a part of `tests/run all`"]
fn idle_clients_lock_no_client_out_after_a_switchover() {
    let Some(mut hive) = hive_with_low_maxclients(3, &[]) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let idle = open_clients(200, || try_connect(hive.write_addr(follower)));
    wait_until_sessions_are_idle(&hive, before.master);
    switch_over(&mut hive, before);
    for host in 1..=3 {
        open_clients(1, || try_connect(hive.write_addr(host)));
    }
    for mut stream in &idle {
        let mut reply = [0; 7];
        stream.write_all(b"PING\r\n").expect("the session is open");
        stream.read_exact(&mut reply).expect("the session was moved");
        assert_eq!(&reply, b"+PONG\r\n", "an idle client was refused");
    }
}

/// Three nodes whose servers have the users `shop` and `jobs` besides `default`.
fn hive_with_users(flags: &[&str]) -> Option<Hive> {
    Hive::with_options(3, |options| {
        for name in ["shop", "jobs"] {
            let password = format!(">{name}-password");
            options.add_redis_args(&["--user", name, "on", &password, "~*", "&*", "+@all"]);
        }
        options.add_flags(flags);
    })
}

fn connect_as(hive: &Hive, addr: SocketAddr, user: &str) -> RedisResult<Connection> {
    let auth = match user {
        "default" => Auth::None,
        _ => Auth::User { name: user.to_owned(), password: format!("{user}-password") },
    };
    ClientConfig { auth, ..hive.login() }.connect(addr)
}

#[test]
fn a_user_that_leaks_connections_locks_no_other_user_out() {
    let Some(hive) = hive_with_users(&["--max-clients-per-user=3"]) else { return };
    let addr = hive.write_addr(1);
    let leaked = [(); 3].map(|()| connect_as(&hive, addr, "shop").expect("three are allowed"));
    // Both endpoints count together.
    for addr in [addr, hive.read_addr(1)] {
        assert!(connect_as(&hive, addr, "shop").is_err(), "a fourth client was admitted");
        let reply = first_reply_line(addr, "AUTH shop shop-password", TIMEOUT).expect("a reply");
        assert!(reply.starts_with(MAX_CLIENTS_ERROR.trim_end()), "{reply}");
    }
    for user in ["jobs", "default"] {
        let mut client = connect_as(&hive, addr, user).expect(user);
        query::<()>(&mut client, "SET key value").expect(user);
    }
    drop(leaked);
    wait::until("the user may connect again", || connect_as(&hive, addr, "shop").ok());
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn clients_of_several_users_are_listed_through_a_switchover() {
    let Some(mut hive) = hive_with_users(&[]) else { return };
    let before = hive.wait_until_stable();
    let (http_addr, write_addr) = (hive.http_addr(before.master), hive.write_addr(before.master));
    // The user, the endpoint and the state of the client with this name.
    let wait_for_entry = |name: &str, expected: [&str; 3]| {
        wait::until(&format!("{name} is listed as {expected:?}"), || {
            let entry = list_clients(http_addr).into_iter().find(|it| it["name"] == name)?;
            (["user", "endpoint", "state"].map(|field| &entry[field]) == expected).then_some(())
        });
    };
    let [mut shop, _jobs, _default] = [
        ("cart", "shop", "write", write_addr),
        ("worker", "jobs", "read", hive.read_addr(before.master)),
        ("cron", "default", "write", write_addr),
    ]
    .map(|(name, user, endpoint, addr)| {
        let mut client = connect_as(&hive, addr, user).expect(user);
        query::<()>(&mut client, &format!("CLIENT SETNAME {name}")).expect(name);
        wait_for_entry(name, [user, endpoint, "forwarded"]);
        client
    });
    wait_until_sessions_are_idle(&hive, before.master);
    switch_over(&mut hive, before);
    query::<()>(&mut shop, "SET key a-value").expect("the session continues");
    wait_for_entry("cart", ["shop", "write", "forwarded"]);
    let text = Value::from(list_clients(http_addr)).to_string();
    assert!(!text.contains("password") && !text.contains("a-value"), "{text}");
}
