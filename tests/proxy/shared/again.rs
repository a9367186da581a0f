//! A client that needed its own connection shares again, and does not notice that.

use std::path::Path;

use hive_proxy::DedicatedReason;
use hive_test_support::redis_server::{RedisServer, on_every_server};

use super::{create_users, dedicated_reasons, shared_proxy_for, socket_addr};
use crate::fake::{RespClient, switchover_policy};
use crate::support::*;

on_every_server!(
    ordinary_requests_share_again,
    a_client_that_knows_its_connection_stays_on_it,
    the_own_connection_outlives_a_new_password,
    wait_includes_the_writes_on_a_closed_connection,
);

/// More ordinary requests than a client needs to share again.
fn send_ordinary_requests(client: &mut RespClient) {
    (0..20).for_each(|_| assert_eq!(client.call(&["ECHO", "a"]), "a"));
}

/// The name of the connection on which Redis executes a request of this client.
fn upstream_connection_name(client: &mut RespClient, server: &RedisServer) -> String {
    let mut direct = RespClient::new(dial(socket_addr(server)));
    assert_eq!(client.call(&["HSTRLEN", "a", "b"]), "0");
    let list = direct.call(&["CLIENT", "LIST"]);
    let line = list.lines().find(|line| line.contains(" cmd=hstrlen ")).expect("its connection");
    client.call(&["ECHO", "a"]);
    line.split(' ').find_map(|field| field.strip_prefix("name=")).expect("a name").to_owned()
}

fn named_client(hive: &TestProxy) -> RespClient {
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["CLIENT", "SETNAME", "mine"]);
    client
}

fn ordinary_requests_share_again(binary: &Path) {
    let (server, next) = (RedisServer::master(binary), RedisServer::master(binary));
    let hive = shared_proxy_for(&server);
    let (mut client, value) = (named_client(&hive), "x".repeat(5_000));
    for special in [
        &[&["MULTI"][..], &["EXEC"]][..],
        &[&["EVAL", "return 1", "0"]],
        &[&["SET", "value", &value]],
        &[&["BLPOP", "list", "0.01"]],
        &[&["SCAN", "0"], &["LPOP", "list"], &["WAIT", "0", "0"]],
        &[&["SELECT", "1"], &["SET", "b", "1"]],
    ] {
        special.iter().for_each(|args| assert!(!client.call(args).starts_with('-')));
        assert_eq!(upstream_connection_name(&mut client, &server), "mine", "after {special:?}");
        send_ordinary_requests(&mut client);
        assert_eq!(
            upstream_connection_name(&mut client, &server),
            "redis-hive",
            "after {special:?}"
        );
    }
    assert_eq!(client.call(&["GET", "b"]), "1");
    assert_eq!(dedicated_reasons(&hive), [DedicatedReason::Command]);
    assert_eq!(hive.proxy.counters().unattached, 0, "it has its connection");
    hive.set_route_with_policy(forward_route(2, socket_addr(&next)), switchover_policy(&hive));
    send_ordinary_requests(&mut client);
    assert_eq!(upstream_connection_name(&mut client, &next), "redis-hive");
    assert_eq!(client.call(&["CLIENT", "GETNAME"]), "mine");
}

fn a_client_that_knows_its_connection_stays_on_it(binary: &Path) {
    let server = RedisServer::master(binary);
    server.query(&["SETRANGE", "large", "20000", "x"]);
    let hive = shared_proxy_for(&server);
    for (args, reason) in [
        (&["CLIENT", "ID"][..], DedicatedReason::Bound),
        (&["HELLO"], DedicatedReason::Bound),
        (&["MODULE.LOGIN"], DedicatedReason::Bound),
        (&["GET", "large"], DedicatedReason::Large),
        (&["SET", "larger", &"x".repeat(200_000)], DedicatedReason::Large),
    ] {
        let mut client = named_client(&hive);
        client.call(&["SCAN", "0"]);
        send_ordinary_requests(&mut client);
        client.call(args);
        send_ordinary_requests(&mut client);
        assert_eq!(upstream_connection_name(&mut client, &server), "mine", "after {}", args[0]);
        assert_eq!(dedicated_reasons(&hive), [reason], "after {}", args[0]);
        drop(client);
        hive.wait_for("it is gone", |counters| counters.clients == 0);
    }
}

/// Redis refuses new connections with the old password, shared ones too.
fn the_own_connection_outlives_a_new_password(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    let mut client = named_client(&hive);
    client.call_ok(&["AUTH", "one", "first"]);
    client.call(&["SCAN", "0"]);
    server.query(&["ACL", "SETUSER", "one", "resetpass", ">changed"]);
    send_ordinary_requests(&mut client);
    assert_eq!(client.call(&["GET", "common:one"]), "0");
    assert_eq!(dedicated_reasons(&hive), [DedicatedReason::Login]);
}

/// Redis closes idle connections (`timeout`), and a connection is idle while its client shares.
fn wait_includes_the_writes_on_a_closed_connection(binary: &Path) {
    let (master, replica) = (RedisServer::master(binary), RedisServer::fenced(binary));
    replica.follow(&master);
    let hive = shared_proxy_for(&master);
    let mut client = named_client(&hive);
    assert_eq!(client.call(&["WAIT", "1", "10000"]), "1");
    replica.freeze();
    client.call_ok(&["SET", "b", "1"]);
    send_ordinary_requests(&mut client);
    let mut direct = RespClient::new(dial(socket_addr(&master)));
    let list = direct.call(&["CLIENT", "LIST"]);
    let dedicated = list.lines().find(|line| line.contains(" name=mine ")).expect("its connection");
    let id = dedicated.trim_start_matches("id=").split(' ').next().expect("an id");
    assert_eq!(direct.call(&["CLIENT", "KILL", "ID", id]), "1");
    // Redis has closed it before it answers the next request.
    direct.call(&["PING"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    replica.thaw();
}
