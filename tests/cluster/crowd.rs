//! More clients than the master takes: the hives leave room for themselves and for people.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use hive_test_support::hive::TestHive;
use hive_test_support::wait;

use super::asks::switch_over;
use super::beside::AppProxyProcess;

/// What every Redis here takes.
const MAX_CLIENTS: usize = 400;
/// What the proxies take of it: 64 are left.
const CLIENT_BUDGET: usize = MAX_CLIENTS - 64;
const MAX_CLIENTS_ERROR: &[u8] = b"-ERR max number of clients reached\r\n";

/// Connects and asks; `None` if there were too many.
fn try_connect(addr: SocketAddr) -> Option<TcpStream> {
    try_connect_with(addr, b"PING\r\n", b"+PONG\r\n")
}

/// The same with a request that may use a shared connection.
fn try_connect_pooled(addr: SocketAddr) -> Option<TcpStream> {
    try_connect_with(addr, b"*2\r\n$6\r\nEXISTS\r\n$1\r\nx\r\n", b":0\r\n")
}

fn try_connect_with(addr: SocketAddr, request: &[u8], reply: &[u8]) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(addr).expect("a proxy takes it, if only to refuse it");
    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("timeout");
    // Refused at once, it may be reset while it writes.
    let _ = stream.write_all(request);
    let mut answer = vec![0; reply.len()];
    stream.read_exact(&mut answer).expect("an answer");
    if answer == reply {
        return Some(stream);
    }
    assert_eq!(answer, MAX_CLIENTS_ERROR[..reply.len()]);
    None
}

/// Opens clients, in turn through these endpoints, until there has been no room for three seconds: proxies learn of free
/// connections within two.
fn exhaust_connections(endpoints: &[SocketAddr]) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    let mut refused = 0;
    for addr in endpoints.iter().cycle() {
        match try_connect(*addr) {
            Some(stream) => {
                refused = 0;
                clients.push(stream);
            }
            None => {
                refused += 1;
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        if refused > 60 {
            break;
        }
    }
    clients
}

fn hive_with_low_maxclients() -> Option<TestHive> {
    TestHive::with_options(3, |options| {
        options.redis_args = ["--maxclients".to_owned(), MAX_CLIENTS.to_string()].into();
    })
}

/// Through all hives or through one: all the room is found, and no more than that.
#[test]
fn the_last_connections_of_the_master_are_not_for_clients() {
    let Some(mut hive) = hive_with_low_maxclients() else { return };
    let agreed = hive.wait_until_stable();
    let all: Vec<SocketAddr> = (1..=3).map(|host| hive.write_addr(host)).collect();
    let follower = hive.follower(agreed);
    for endpoints in [all, vec![hive.write_addr(follower)]] {
        let clients = exhaust_connections(&endpoints);
        let connected = hive.info_counter(agreed.master, "connected_clients") as usize;
        assert!(connected <= CLIENT_BUDGET + 1, "{connected} connections beside those who look");
        assert!(clients.len() + 15 >= CLIENT_BUDGET, "only {} clients found room", clients.len());
        hive.assert_stable_as(agreed);
        drop(clients);
        wait::until("they have gone", || {
            hive.info_counter(agreed.master, "connected_clients") < 30
        });
    }
}

/// An application with a leak behind `redis-hive proxy` leaves connections to others, which reach the master through
/// their own.
#[test]
fn one_application_gets_half_of_the_connections() {
    let Some(mut hive) = hive_with_low_maxclients() else { return };
    let agreed = hive.wait_until_stable();
    // Clients that share connections would need only some.
    let session = ["--pool-mode", "session"];
    let [leaking, other] = [(), ()].map(|()| AppProxyProcess::start(&hive, &session));
    let clients = exhaust_connections(&[leaking.addr]);
    assert!(clients.len() <= CLIENT_BUDGET / 2, "it has {} connections", clients.len());
    assert!(clients.len() + 30 >= CLIENT_BUDGET / 2, "only {} clients found room", clients.len());
    let others = [other.addr, hive.write_addr(agreed.leader)].map(|addr| {
        let some: Vec<TcpStream> = (0..20).filter_map(|_| try_connect(addr)).collect();
        some.len()
    });
    assert_eq!(others, [20, 20]);
}

/// The read endpoint leaves as many to the local Redis; beside a master both endpoints share.
#[test]
fn readers_respect_the_connection_budget_too() {
    let Some(mut hive) = hive_with_low_maxclients() else { return };
    let agreed = hive.wait_until_stable();
    for host in [hive.follower(agreed), agreed.master] {
        let endpoints = [hive.read_addr(host), hive.write_addr(host)];
        let endpoints = if host == agreed.master { &endpoints } else { &endpoints[..1] };
        let clients = exhaust_connections(endpoints);
        let connected = hive.info_counter(host, "connected_clients") as usize;
        assert!(connected <= CLIENT_BUDGET + 1, "{connected} connections at {host}");
        assert!(clients.len() + 15 >= CLIENT_BUDGET, "only {} clients found room", clients.len());
    }
    hive.assert_stable_as(agreed);
}

/// More of them than the master takes: they need no connection of their own, before and after a change of master.
#[test]
fn idle_clients_that_share_connections_keep_no_new_one_out() {
    let Some(mut hive) = TestHive::with_options(2, |options| {
        options.redis_args = ["--maxclients".to_owned(), MAX_CLIENTS.to_string()].into();
        options.sidecar_args = ["--pool-mode", "shared"].map(String::from).into();
    }) else {
        return;
    };
    let before = hive.wait_until_stable();
    let mut idle: Vec<TcpStream> = Vec::new();
    wait::until("more clients than connections have found room", || {
        while idle.len() < MAX_CLIENTS + 50 {
            idle.push(try_connect_pooled(hive.write_addr(before.leader))?);
        }
        Some(())
    });
    switch_over(&mut hive, before);
    // The limit changes with every reading of the numbers of the new master.
    wait::holds_for("new clients find room", Duration::from_secs(2), || {
        try_connect_pooled(hive.write_addr(before.leader)).is_some()
    });
}

/// Idle sessions keep their places after a change of master, without a connection to it, and take none
/// from others.
#[test]
fn idle_clients_keep_no_new_one_out_after_a_switchover() {
    let Some(mut hive) = hive_with_low_maxclients() else { return };
    let before = hive.wait_until_stable();
    let full_host = hive.follower(before);
    // Its share of the room grows with its clients.
    let mut idle: Vec<TcpStream> = Vec::new();
    wait::until("200 clients have found room", || {
        while idle.len() < 200 {
            idle.push(try_connect(hive.write_addr(full_host))?);
        }
        Some(())
    });
    switch_over(&mut hive, before);
    for host in 1..=3 {
        let description = format!("node {host} admits a new client while {} are idle", idle.len());
        wait::within(&description, Duration::from_secs(2), || try_connect(hive.write_addr(host)));
    }
    for mut stream in &idle {
        let mut answer = [0; 7];
        stream.write_all(b"PING\r\n").expect("moved, not cut");
        stream.read_exact(&mut answer).expect("an answer");
        assert_eq!(&answer, b"+PONG\r\n", "an idle client lost its place");
    }
}
