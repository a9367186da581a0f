//! `--pool-mode shared`: every client gets exactly the replies that it would get on a connection of
//! its own.

mod connections;
mod equivalence;
mod fairness;
mod logins;

use hive_proxy::{DedicatedReason, ProxySettings};
use hive_test_support::redis_server::RedisServer;

use crate::support::*;

/// Each worker has its own pool, so with one worker all clients share the same connections.
fn enable_sharing(settings: &mut ProxySettings) {
    (settings.shared_pool, settings.threads) = (true, 1);
}

fn shared_proxy_for(server: &RedisServer) -> TestProxy {
    TestProxy::forwarding_with(server.socket_addr(), enable_sharing)
}

/// The reason of each client that has a dedicated connection.
fn dedicated_reasons(proxy: &TestProxy) -> Vec<DedicatedReason> {
    // A session that is changing its connection may be missing from the list.
    proxy.settle();
    proxy.list_clients(1_000).clients.iter().filter_map(|client| client.dedicated).collect()
}

fn dedicated_count(proxy: &TestProxy) -> usize {
    dedicated_reasons(proxy).len()
}

/// Waits until the pool has prepared this many connections, which it does in the background.
#[track_caller]
fn await_pooled_connections(master: &FakeMaster, count: usize) {
    master.await_request_count("HELLO 2 SETNAME redis-hive", count);
}

/// Closes all connections at the master, and waits until the proxy has noticed that.
fn close_connections(proxy: &TestProxy, master: &FakeMaster) {
    master.close_all();
    proxy.settle();
}

/// The number of connections that a real server has accepted, including the one of this query.
fn accepted_connections(server: &RedisServer) -> u64 {
    server.info_field("total_connections_received").parse().unwrap()
}

/// The names, passwords and rights of users. All of them may also use keys that start with `a` or
/// `s`.
const USERS: [(&str, &str, &[&str]); 3] = [
    ("one", "first", &["~common:one", "+@all"]),
    ("two", "second", &["~common:two", "+@all", "-append"]),
    // The barrier before WAIT is a SWAPDB, so this user's writes need a dedicated connection.
    ("three", "third", &["~common:three", "+@all", "-swapdb"]),
];

/// Creates [`USERS`]. In each database, their keys `common:NAME` hold the number of that database.
fn create_users(server: &RedisServer) {
    for (name, password, rights) in USERS {
        let password = format!(">{password}");
        server
            .query(&[&["ACL", "SETUSER", name, "on", &password, "~[as]*", "&*"], rights].concat());
    }
    let mut client = direct_client(server);
    for db in ["2", "1", "0"] {
        client.call_ok(&["SELECT", db]);
        USERS.iter().for_each(|(name, ..)| client.call_ok(&["SET", &format!("common:{name}"), db]));
    }
}
