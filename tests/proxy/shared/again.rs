//! A client that needed its own connection shares again, and does not notice that.

use std::path::Path;

use hive_proxy::Own;

use super::{address, before, prepare, reasons};
use crate::fake::{Client, planned};
use crate::servers::{Server, on_every_server};
use crate::support::*;

on_every_server!(
    ordinary_requests_share_again,
    a_client_that_knows_its_connection_stays_on_it,
    the_own_connection_outlives_a_new_password,
    wait_includes_the_writes_on_a_closed_connection,
);

/// More ordinary requests than a client needs to share again.
fn be_ordinary(client: &mut Client) {
    (0..20).for_each(|_| assert_eq!(client.call(&["ECHO", "a"]), "a"));
}

/// The name of the connection on which Redis executes a request of this client.
fn executed_on(client: &mut Client, server: &Server) -> String {
    let mut direct = Client::new(dial(address(server)));
    assert_eq!(client.call(&["HSTRLEN", "a", "b"]), "0");
    let list = direct.call(&["CLIENT", "LIST"]);
    let line = list.lines().find(|line| line.contains(" cmd=hstrlen ")).expect("its connection");
    client.call(&["ECHO", "a"]);
    line.split(' ').find_map(|field| field.strip_prefix("name=")).expect("a name").to_owned()
}

fn named(hive: &Hive) -> Client {
    let mut client = Client::new(hive.client());
    client.ok(&["CLIENT", "SETNAME", "mine"]);
    client
}

fn ordinary_requests_share_again(binary: &Path) {
    let (server, next) = (Server::master(binary), Server::master(binary));
    let hive = before(&server);
    let (mut client, value) = (named(&hive), "x".repeat(5_000));
    for special in [
        &[&["MULTI"][..], &["EXEC"]][..],
        &[&["EVAL", "return 1", "0"]],
        &[&["SET", "value", &value]],
        &[&["BLPOP", "list", "0.01"]],
        &[&["SCAN", "0"], &["LPOP", "list"], &["WAIT", "0", "0"]],
        &[&["SELECT", "1"], &["SET", "b", "1"]],
    ] {
        special.iter().for_each(|words| assert!(!client.call(words).starts_with('-')));
        assert_eq!(executed_on(&mut client, &server), "mine", "after {special:?}");
        be_ordinary(&mut client);
        assert_eq!(executed_on(&mut client, &server), "redis-hive", "after {special:?}");
    }
    assert_eq!(client.call(&["GET", "b"]), "1");
    assert_eq!(reasons(&hive), [Own::Command]);
    assert_eq!(hive.proxy.counters().unattached, 0, "it has its connection");
    hive.route_keeping(forward(2, address(&next)), planned(&hive));
    be_ordinary(&mut client);
    assert_eq!(executed_on(&mut client, &next), "redis-hive");
    assert_eq!(client.call(&["CLIENT", "GETNAME"]), "mine");
}

fn a_client_that_knows_its_connection_stays_on_it(binary: &Path) {
    let server = Server::master(binary);
    server.ask(&["SETRANGE", "large", "20000", "x"]);
    let hive = before(&server);
    for (words, why) in [
        (&["CLIENT", "ID"][..], Own::Bound),
        (&["HELLO"], Own::Bound),
        (&["MODULE.LOGIN"], Own::Bound),
        (&["GET", "large"], Own::Large),
        (&["SET", "larger", &"x".repeat(200_000)], Own::Large),
    ] {
        let mut client = named(&hive);
        client.call(&["SCAN", "0"]);
        be_ordinary(&mut client);
        client.call(words);
        be_ordinary(&mut client);
        assert_eq!(executed_on(&mut client, &server), "mine", "after {}", words[0]);
        assert_eq!(reasons(&hive), [why], "after {}", words[0]);
        drop(client);
        hive.wait_for("it is gone", |counters| counters.clients == 0);
    }
}

/// Redis refuses new connections with the old password, shared ones too.
fn the_own_connection_outlives_a_new_password(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    let mut client = named(&hive);
    client.ok(&["AUTH", "one", "first"]);
    client.call(&["SCAN", "0"]);
    server.ask(&["ACL", "SETUSER", "one", "resetpass", ">changed"]);
    be_ordinary(&mut client);
    assert_eq!(client.call(&["GET", "common:one"]), "0");
    assert_eq!(reasons(&hive), [Own::Login]);
}

/// Redis closes idle connections (`timeout`), and a connection is idle while its client shares.
fn wait_includes_the_writes_on_a_closed_connection(binary: &Path) {
    let (master, replica) = (Server::master(binary), Server::fenced(binary));
    replica.follow(&master);
    let hive = before(&master);
    let mut client = named(&hive);
    assert_eq!(client.call(&["WAIT", "1", "10000"]), "1");
    replica.freeze();
    client.ok(&["SET", "b", "1"]);
    be_ordinary(&mut client);
    let mut direct = Client::new(dial(address(&master)));
    let list = direct.call(&["CLIENT", "LIST"]);
    let own = list.lines().find(|line| line.contains(" name=mine ")).expect("its connection");
    let id = own.trim_start_matches("id=").split(' ').next().expect("an id");
    assert_eq!(direct.call(&["CLIENT", "KILL", "ID", id]), "1");
    // Redis has closed it before it answers the next request.
    direct.call(&["PING"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks it");
    replica.thaw();
}
