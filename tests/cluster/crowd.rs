//! More clients than the master takes: the hives leave room for themselves and for people.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use hive_test_support::harness::{Hive, SOON, holds_for, wait_until, within};

use super::asks::switch_over;
use super::beside::Beside;

/// What every Redis here takes.
const MAX: usize = 400;
/// What the proxies take of it: 64 are left.
const ROOM: usize = MAX - 64;
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// Connects and asks; `None` if there were too many.
fn client(addr: SocketAddr) -> Option<TcpStream> {
    client_with(addr, b"PING\r\n", b"+PONG\r\n")
}

/// The same with a request that may use a shared connection.
fn sharing_client(addr: SocketAddr) -> Option<TcpStream> {
    client_with(addr, b"*2\r\n$6\r\nEXISTS\r\n$1\r\nx\r\n", b":0\r\n")
}

fn client_with(addr: SocketAddr, request: &[u8], reply: &[u8]) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(addr).expect("a proxy takes it, if only to refuse it");
    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("timeout");
    // Refused at once, it may be reset while it writes.
    let _ = stream.write_all(request);
    let mut answer = vec![0; reply.len()];
    stream.read_exact(&mut answer).expect("an answer");
    if answer == reply {
        return Some(stream);
    }
    assert_eq!(answer, TOO_MANY[..reply.len()]);
    None
}

/// Opens clients, in turn through these endpoints, until there has been no room for three seconds: proxies learn of free
/// connections within two.
fn fill(endpoints: &[SocketAddr]) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    let mut refused = 0;
    for addr in endpoints.iter().cycle() {
        match client(*addr) {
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

fn small() -> Option<Hive> {
    Hive::with(3, |options| {
        options.redis_args = ["--maxclients".to_owned(), MAX.to_string()].into();
    })
}

/// Through all hives or through one: all the room is found, and no more than that.
#[test]
fn the_last_connections_of_the_master_are_not_for_clients() {
    let Some(mut hive) = small() else { return };
    let agreed = hive.settle();
    let all: Vec<SocketAddr> = (1..=3).map(|host| hive.proxy(host)).collect();
    let follower = hive.follower(agreed);
    for endpoints in [all, vec![hive.proxy(follower)]] {
        let clients = fill(&endpoints);
        let connected = hive.counter(agreed.master, "connected_clients") as usize;
        assert!(connected <= ROOM + 1, "{connected} connections beside those who look");
        assert!(clients.len() + 15 >= ROOM, "only {} clients found room", clients.len());
        hive.settle_as(agreed);
        drop(clients);
        wait_until("they have gone", SOON, || {
            (hive.counter(agreed.master, "connected_clients") < 30).then_some(())
        });
    }
}

/// An application with a leak behind `redis-hive proxy` leaves connections to others, which reach the master through
/// their own.
#[test]
fn one_application_gets_half_of_the_connections() {
    let Some(mut hive) = small() else { return };
    let agreed = hive.settle();
    // Clients that share connections would need only some.
    let session = ["--pool-mode", "session"];
    let [leaking, other] = [(), ()].map(|()| Beside::start(&hive, &session));
    let clients = fill(&[leaking.addr]);
    assert!(clients.len() <= ROOM / 2, "it has {} connections", clients.len());
    assert!(clients.len() + 30 >= ROOM / 2, "only {} clients found room", clients.len());
    let others = [other.addr, hive.proxy(agreed.leader)].map(|addr| {
        let some: Vec<TcpStream> = (0..20).filter_map(|_| client(addr)).collect();
        some.len()
    });
    assert_eq!(others, [20, 20]);
}

/// The read endpoint leaves as many to the local Redis; beside a master both endpoints share.
#[test]
fn reads_leave_room_too() {
    let Some(mut hive) = small() else { return };
    let agreed = hive.settle();
    for host in [hive.follower(agreed), agreed.master] {
        let endpoints = [hive.reads(host), hive.proxy(host)];
        let endpoints = if host == agreed.master { &endpoints } else { &endpoints[..1] };
        let clients = fill(endpoints);
        let connected = hive.counter(host, "connected_clients") as usize;
        assert!(connected <= ROOM + 1, "{connected} connections at {host}");
        assert!(clients.len() + 15 >= ROOM, "only {} clients found room", clients.len());
    }
    hive.settle_as(agreed);
}

/// More of them than the master takes: they need no connection of their own, before and after a change of master.
#[test]
fn idle_clients_that_share_connections_keep_no_new_one_out() {
    let Some(mut hive) = Hive::with(2, |options| {
        options.redis_args = ["--maxclients".to_owned(), MAX.to_string()].into();
        options.hive_args = ["--pool-mode", "shared"].map(String::from).into();
    }) else {
        return;
    };
    let before = hive.settle();
    let mut idle: Vec<TcpStream> = Vec::new();
    wait_until("more clients than connections have found room", SOON, || {
        while idle.len() < MAX + 50 {
            idle.push(sharing_client(hive.proxy(before.leader))?);
        }
        Some(())
    });
    switch_over(&mut hive, before);
    // The limit changes with every reading of the numbers of the new master.
    holds_for("new clients find room", Duration::from_secs(2), || {
        sharing_client(hive.proxy(before.leader)).is_some()
    });
}

/// Idle sessions keep their places after a change of master, without a connection to it, and take none
/// from others.
#[test]
fn idle_clients_keep_no_new_one_out_after_a_switchover() {
    let Some(mut hive) = small() else { return };
    let before = hive.settle();
    let crowded = hive.follower(before);
    // Its share of the room grows with its clients.
    let mut idle: Vec<TcpStream> = Vec::new();
    wait_until("200 clients have found room", SOON, || {
        while idle.len() < 200 {
            idle.push(client(hive.proxy(crowded))?);
        }
        Some(())
    });
    switch_over(&mut hive, before);
    for host in 1..=3 {
        let room = within(Duration::from_secs(2), || client(hive.proxy(host)));
        assert!(room.is_some(), "node {host} refuses new clients while {} are idle", idle.len());
    }
    for mut stream in &idle {
        let mut answer = [0; 7];
        stream.write_all(b"PING\r\n").expect("moved, not cut");
        stream.read_exact(&mut answer).expect("an answer");
        assert_eq!(&answer, b"+PONG\r\n", "an idle client lost its place");
    }
}
