//! `--sentinel-port`: clients of Redis Sentinel learn the master of a hive, and follow it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hive_local::nodes::{NodePart, PROXY_PORT, READ_PORT, REDIS_PORT};
use hive_test_support::client::{Auth, ClientConfig, password_auth};
use hive_test_support::wait;
use redis::Connection;

use crate::helpers::app_proxy::AppProxyProcess;
use crate::helpers::commands::{SECRET, secret_flag};
use crate::helpers::hive::{Hive, all_but};
use crate::helpers::servers::{open, query, query_redis, wait_until_sessions_are_idle};
use crate::helpers::switchover::switch_over;

const SENTINEL_PORT: u16 = 26379;
const SENTINEL_PORT_FLAG: &str = "--sentinel-port=26379";

fn sentinel_addr(hive: &Hive, host: u8) -> SocketAddr {
    (hive.ip(host), SENTINEL_PORT).into()
}

#[test]
fn the_endpoints_of_the_nodes_are_announced() {
    let flags = [SENTINEL_PORT_FLAG, "--sentinel-announce=proxy"];
    let Some(mut hive) = Hive::with_flags(3, &flags) else { return };
    let before = hive.wait_until_stable();
    wait_for_topology(&hive, before.master, PROXY_PORT, READ_PORT);
    let mut clients = [1, 2, 3].map(|host| open(&hive, sentinel_addr(&hive, host)));
    let mut subscribers = clients.each_mut().map(Connection::as_pubsub);
    for subscriber in &mut subscribers {
        subscriber.subscribe(&["+odown", "+switch-master"]).expect("the node accepts a subscriber");
    }
    let started_at = Instant::now();
    let after = std::thread::scope(|scope| {
        for mut subscriber in subscribers {
            scope.spawn(move || {
                let event = subscriber.get_message().expect("an event");
                assert_eq!(event.get_channel_name(), "+switch-master", "the master is never down");
                // go-redis repeats the requests that are still held when this event arrives.
                assert!(started_at.elapsed() >= Duration::from_millis(500), "announced too early");
            });
        }
        switch_over(&mut hive, before)
    });
    wait_for_topology(&hive, after.master, PROXY_PORT, READ_PORT);
    assert_failover_is_published(&mut hive, after.master, PROXY_PORT);
}

/// Sentinel clients ask for the next master when their connection ends, so a switchover closes the
/// direct connections of the old master. Clients of proxies stay connected, even readers whose
/// session stays at the old master.
#[test]
fn the_redis_servers_are_announced_and_direct_clients_leave_the_old_master() {
    let flags = [SENTINEL_PORT_FLAG, "--sentinel-announce=master"];
    let Some(mut hive) = Hive::with_flags(3, &flags) else { return };
    let before = hive.wait_until_stable();
    wait_for_topology(&hive, before.master, REDIS_PORT, REDIS_PORT);
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    let ping = |client: &mut Connection| query::<()>(client, "PING");
    let endpoints = (1..=3).map(|host| hive.write_addr(host));
    let endpoints = endpoints.chain([app_proxy.addr, hive.read_addr(before.master)]);
    // Connections are closed in the order in which they were opened. Once the direct ones are
    // closed, a proxied one would have been closed too.
    let mut proxied: Vec<_> = endpoints.map(|addr| open(&hive, addr)).collect();
    proxied.iter_mut().for_each(|client| ping(client).expect("the client is served"));
    let [mut direct, mut subscriber] =
        [(); 2].map(|()| open(&hive, hive.redis_addr(before.master)));
    let mut subscriber = subscriber.as_pubsub();
    subscriber.subscribe("news").expect("the master accepts a subscriber");
    wait_until_sessions_are_idle(&hive, before.master);

    let after = switch_over(&mut hive, before);
    wait::until("the direct client is disconnected", || ping(&mut direct).is_err());
    let error = subscriber.get_message().expect_err("nothing was published");
    assert!(!error.is_timeout(), "the direct subscriber is still connected");
    proxied.iter_mut().for_each(|client| ping(client).expect("a proxied client stays connected"));
    // A replica may have direct clients.
    query_redis::<()>(&hive, before.master, "PING");
    assert_failover_is_published(&mut hive, after.master, REDIS_PORT);
}

/// Waits until every node announces the master and both replicas with these ports, and the other
/// two nodes as Sentinels.
#[track_caller]
fn wait_for_topology(hive: &Hive, master: u8, master_port: u16, replica_port: u16) {
    for host in 1..=3 {
        wait_for_announced_master(hive, host, (hive.ip(master), master_port).into());
        let replicas = all_but(master).map(|it| SocketAddr::from((hive.ip(it), replica_port)));
        wait::until("both replicas are listed", || {
            listed_addrs(hive, host, "REPLICAS") == replicas
        });
        let sentinels = all_but(host).map(|it| sentinel_addr(hive, it));
        wait::until("both other nodes are listed", || {
            listed_addrs(hive, host, "SENTINELS") == sentinels
        });
    }
}

#[track_caller]
fn wait_for_announced_master(hive: &Hive, host: u8, expected: SocketAddr) {
    let mut client = open(hive, sentinel_addr(hive, host));
    wait::until(&format!("node {host} announces {expected}"), || {
        query(&mut client, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
            == Ok((expected.ip().to_string(), expected.port()))
    });
}

/// The sorted addresses in the reply to `SENTINEL REPLICAS` or `SENTINEL SENTINELS`, without those
/// that are marked as down.
fn listed_addrs(hive: &Hive, host: u8, subcommand: &str) -> Vec<SocketAddr> {
    let mut client = open(hive, sentinel_addr(hive, host));
    let entries: Vec<BTreeMap<String, String>> =
        query(&mut client, &format!("SENTINEL {subcommand} mymaster")).unwrap_or_default();
    let mut addrs: Vec<SocketAddr> = entries
        .iter()
        .filter(|entry| !entry["flags"].contains("s_down"))
        .map(|entry| format!("{}:{}", entry["ip"], entry["port"]).parse().expect("an address"))
        .collect();
    addrs.sort();
    addrs
}

/// Kills the node of the master. A subscriber receives `+switch-master`, and both other nodes
/// announce the next master.
#[track_caller]
fn assert_failover_is_published(hive: &mut Hive, master: u8, port: u16) {
    let others = all_but(master);
    wait_for_announced_master(hive, others[0], (hive.ip(master), port).into());
    let mut client = open(hive, sentinel_addr(hive, others[0]));
    let mut subscriber = client.as_pubsub();
    subscriber.subscribe("+switch-master").expect("the node accepts a subscriber");
    hive.kill(master, NodePart::Both);
    let payload = subscriber.get_message().and_then(|message| message.get_payload::<String>());
    let next_master = hive.wait_until_stable().master;
    let (old, new) = (hive.ip(master), hive.ip(next_master));
    assert_eq!(payload, Ok(format!("mymaster {old} {port} {new} {port}")));
    others.into_iter().for_each(|host| wait_for_announced_master(hive, host, (new, port).into()));
}

/// Applications that were set up for Bitnami's chart send the password of Redis to Sentinel too.
#[test]
fn the_secret_and_the_password_of_redis_are_accepted() {
    let hive = Hive::with_options(0, |options| options.auth = password_auth());
    let Some(mut hive) = hive else { return };
    let secret = secret_flag(&hive);
    hive.start_nodes(1, &[SENTINEL_PORT_FLAG, &secret]);
    let is_accepted =
        |auth| ClientConfig { auth, ..hive.login() }.connect(sentinel_addr(&hive, 1)).is_ok();
    assert!(is_accepted(Auth::Password(SECRET.to_owned())));
    assert!(is_accepted(password_auth()));
    assert!(!is_accepted(Auth::Password("wrong".to_owned())));
}
