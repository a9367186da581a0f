//! Logins with the pool. Redis itself must decide about each login, and a client must never get a
//! connection with rights that it lacks.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::on_every_server;
use hive_test_support::wait;

use super::{
    accepted_connections, create_users, dedicated_count, enable_sharing, shared_proxy_for,
};
use crate::support::*;

on_every_server!(
    a_new_client_is_subject_to_a_new_password,
    what_libraries_send_at_connect_does_not_prevent_sharing,
    a_refused_login_behind_other_requests_is_answered,
    a_refused_login_gives_no_rights,
    a_user_needs_no_rights_beyond_its_own_requests,
    a_long_request_without_a_login_ends_only_its_own_client,
    a_new_password_applies_only_to_new_logins,
    a_client_with_an_old_password_gets_its_own_connection,
    readers_outlive_a_new_password,
    the_sessions_of_a_deleted_user_end,
    logins_are_checked_by_the_next_master,
    no_request_reaches_another_database_of_the_next_master,
    short_connections_with_a_login_reuse_the_connections_to_the_master,
);

/// A client that has logged in as the user `one`.
fn logged_in_client(proxy: &TestProxy) -> RespClient {
    let mut client = proxy.resp_client();
    client.call_ok(&["AUTH", "one", "first"]);
    client
}

fn a_new_client_is_subject_to_a_new_password(binary: &Path) {
    let server = RedisServer::master(binary);
    let proxy = shared_proxy_for(&server);
    let mut old = proxy.resp_client();
    // The first request uses the connection for new clients, and only the second the normal one.
    (0..2).for_each(|_| old.call_ok(&["SET", "a", "1"]));
    assert_eq!(old.call(&["GET", "a"]), "1");
    direct_client(&server).call_ok(&["CONFIG", "SET", "requirepass", "secret"]);
    let mut second = proxy.resp_client();
    assert!(second.call(&["GET", "a"]).starts_with("-NOAUTH"));
    second.call_ok(&["AUTH", "secret"]);
    assert_eq!(second.call(&["GET", "a"]), "1");
    assert_eq!(old.call(&["GET", "a"]), "1", "a connected client needs no login");
    // Redis 6.2 does not execute RESET before a login, so the second client may leave the pool.
    assert!(dedicated_count(&proxy) <= 1);
}

/// The connection that another client has prepared was opened before Redis got a password.
#[test]
fn a_client_without_the_new_password_gets_no_older_connection() {
    let phase = Arc::new(AtomicUsize::new(0));
    let now = phase.clone();
    let master = FakeMaster::with_rule(move |args| {
        let refused = match (now.load(Ordering::SeqCst), &*args[0]) {
            (1, "GET") => "-NOAUTH Authentication required.\r\n",
            (2, "RESET") => MAX_CLIENTS_ERROR,
            _ => return None,
        };
        Some(FakeAction::Reply(refused.to_owned()))
    });
    let (proxy, mut first) = proxy_with_client_using(&master, |settings| {
        enable_sharing(settings);
        set_short_hold_timeout(settings);
    });
    first.call_ok(&["CLIENT", "SETNAME", "first"]);
    assert_eq!(first.call(&["GET", "a"]), "nil");
    // Redis demands a password from now on.
    phase.store(1, Ordering::SeqCst);
    let mut second = proxy.resp_client();
    assert!(second.call(&["GET", "a"]).starts_with("-NOAUTH"));
    // Redis refuses new connections, so only an older one could serve the transaction.
    phase.store(2, Ordering::SeqCst);
    assert!(second.call(&["MULTI"]).starts_with("-MASTERDOWN"));
    assert_eq!(master.request_count("MULTI"), 0);
}

fn what_libraries_send_at_connect_does_not_prevent_sharing(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    for login in [&[][..], &["AUTH", "one", "first"], &["AUTH", "one", "first", "SETNAME", "me"]] {
        let mut client = proxy.resp_client();
        let hello = client.call(&[&["HELLO", "3"], login].concat());
        let id = hello.split(' ').skip_while(|arg| *arg != "id").nth(1).expect("an id");
        // The proxy invents an id that ends with the client's port.
        let port = u64::from(client.stream.local_addr().expect("an address").port());
        assert_eq!(id.parse::<u64>().map(|id| id % (1 << 16)), Ok(port), "{hello}");
        client.call_ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON"]);
        client.call(&["CLIENT", "SETINFO", "LIB-NAME", "redis-py"]);
        client.call_ok(&["SELECT", "2"]);
        client.call_ok(&["SET", "a0", "1"]);
        assert_eq!(client.call(&["GET", "common:one"]), "2", "the client is in database 2");
        assert_eq!(client.call(&["HGETALL", "a1"]), "[]");
        assert_eq!(dedicated_count(&proxy), 0, "{login:?}");
        // This command needs a dedicated connection, which must have the same settings.
        assert!(client.call(&["CLIENT", "LIST"]).contains(" db=2 "));
        assert_eq!(client.call(&["GET", "common:one"]), "2");
        assert_eq!(dedicated_count(&proxy), 1);
        drop(client);
        proxy.wait_for("the client has left", |c| c.clients == 0);
    }
}

/// The one exception is the barrier for WAIT, without which a user's writes cannot be shared.
fn a_user_needs_no_rights_beyond_its_own_requests(binary: &Path) {
    let servers = [(); 2].map(|()| RedisServer::master(binary));
    for server in &servers {
        server.query(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+get", "+set"]);
    }
    for shares in [false, true] {
        let proxy = TestProxy::forwarding_with(servers[0].socket_addr(), |settings| {
            settings.shared_pool = shares;
        });
        let mut client = proxy.resp_client();
        client.call(&["HELLO", "3", "AUTH", "app", "secret", "SETNAME", "cart"]);
        client.call_ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON"]);
        client.call_ok(&["SET", "a", "1"]);
        proxy.switch_to(2, servers[1].socket_addr());
        client.call_ok(&["SET", "a", "2"]);
        assert!(servers[1].client_list().contains(" name=cart "), "shared: {shares}");
        for server in &servers {
            let log = direct_client(server).call(&["ACL", "LOG"]);
            let allowed = if shares { log.matches("object swapdb").count() } else { 0 };
            assert_eq!(log.matches("object ").count(), allowed, "{log}");
        }
    }
}

/// Redis 8 does not answer a refused login if it has other replies to send at the same time.
fn a_refused_login_behind_other_requests_is_answered(binary: &Path) {
    let server = RedisServer::master(binary);
    for connections in [enable_sharing, disable_sharing] {
        let proxy = TestProxy::forwarding_with(server.socket_addr(), connections);
        let mut client = proxy.resp_client();
        let login = [encode_request(&["PING"]), encode_request(&["AUTH", "one", "wrong"])].concat();
        let hello = [
            encode_request(&["ECHO", "a"]),
            encode_request(&["HELLO", "3", "AUTH", "one", "wrong"]),
        ];
        client.stream.write_all(&[login, hello.concat()].concat().repeat(5)).unwrap();
        for _ in 0..5 {
            assert_eq!(client.reply(), "PONG");
            assert!(client.reply().starts_with("-WRONGPASS"));
            assert_eq!(client.reply(), "a");
            assert!(client.reply().starts_with("-WRONGPASS"));
        }
    }
}

fn a_refused_login_gives_no_rights(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    let mut right = logged_in_client(&proxy);
    assert_eq!(right.call(&["GET", "common:one"]), "0");
    direct_client(&server).call_ok(&["CONFIG", "SET", "requirepass", "secret"]);
    for login in [
        &["AUTH", "one", "wrong"][..],
        &["AUTH", "first"],
        &["HELLO", "3", "AUTH", "one", "First"],
        &["HELLO", "3"],
        &["SELECT", "0"],
        &["CLIENT", "SETNAME", "one"],
    ] {
        let mut client = proxy.resp_client();
        assert!(client.call(login).starts_with('-'), "{login:?}");
        for _ in 0..2 {
            assert!(client.call(&["GET", "common:one"]).starts_with("-NOAUTH"), "{login:?}");
            assert_eq!(right.call(&["GET", "common:one"]), "0");
        }
    }
    let mut other = proxy.resp_client();
    other.call_ok(&["AUTH", "two", "second"]);
    assert!(other.call(&["GET", "common:one"]).starts_with("-NOPERM"));
    assert!(other.call(&["AUTH", "one", "wrong"]).starts_with("-WRONGPASS"));
    assert_eq!(other.call(&["GET", "common:two"]), "0", "the earlier login stays valid");
}

/// Redis closes a connection without a login if a request has more than ten arguments.
fn a_long_request_without_a_login_ends_only_its_own_client(binary: &Path) {
    let server = RedisServer::master(binary);
    let proxy = shared_proxy_for(&server);
    let mut direct = direct_client(&server);
    direct.call_ok(&["CONFIG", "SET", "requirepass", "secret"]);
    for _ in 0..20 {
        let mut clients = [(); 2].map(|()| proxy.resp_client());
        proxy.wait_for("both sessions have started", |c| c.attached == 2);
        let [long, other] = &mut clients;
        // Both requests are in one batch if they wait for the end of a hold.
        proxy.set_route(held_route(1, server.socket_addr()));
        long.send(&[&["MGET"][..], &["a"; 10]].concat());
        other.send(&["GET", "a"]);
        proxy.settle();
        proxy.set_route(forward_route(1, server.socket_addr()));
        assert!(other.reply().starts_with("-NOAUTH"));
        assert!(long.reply().starts_with("-ERR Protocol error"));
        drop(clients);
        proxy.wait_for("the clients have left", |c| c.clients == 0);
    }
}

/// A Redis module may check a password with a slow external service.
#[test]
fn logins_that_hang_do_not_stop_others() {
    let hangs = |args: &[String]| args.last().is_some_and(|arg| arg == "hangs");
    let master = FakeMaster::with_rule(move |args| hangs(args).then_some(FakeAction::NoReply));
    let (proxy, mut other) = proxy_with_client_using(&master, enable_sharing);
    let mut clients = [(); 20].map(|()| proxy.resp_client());
    clients.iter_mut().for_each(|client| client.send(&["AUTH", "hangs"]));
    master.await_request_count("AUTH hangs", clients.len());
    other.call_ok(&["AUTH", "secret"]);
}

fn a_new_password_applies_only_to_new_logins(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    let mut old = logged_in_client(&proxy);
    assert_eq!(old.call(&["GET", "common:one"]), "0");
    server.query(&["ACL", "SETUSER", "one", "resetpass", ">changed", "-strlen"]);
    let mut new = proxy.resp_client();
    assert!(new.call(&["AUTH", "one", "first"]).starts_with("-WRONGPASS"));
    new.call_ok(&["AUTH", "one", "changed"]);
    for client in [&mut old, &mut new] {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
        client.call_ok(&["SET", "a0", "1"]);
        assert!(client.call(&["STRLEN", "a0"]).starts_with("-NOPERM"), "new rights apply at once");
    }
    assert_eq!(dedicated_count(&proxy), 0);
}

/// Redis still serves connections that logged in before the password changed, so the client takes
/// over one of those.
fn a_client_with_an_old_password_gets_its_own_connection(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    let mut old = logged_in_client(&proxy);
    old.call_ok(&["CLIENT", "SETNAME", "old"]);
    old.call_ok(&["SET", "a0", "1"]);
    let mut others: Vec<RespClient> = (0..5).map(|_| logged_in_client(&proxy)).collect();
    for other in &mut others {
        other.call_ok(&["CLIENT", "SETNAME", "other"]);
        assert_eq!(other.call(&["GET", "common:one"]), "0");
    }
    server.query(&["ACL", "SETUSER", "one", "resetpass", ">changed"]);
    old.call_ok(&["MULTI"]);
    old.call(&["GET", "common:one"]);
    assert_eq!(old.call(&["EXEC"]), "[0]");
    assert_eq!(old.call(&["CLIENT", "GETNAME"]), "old");
    assert_eq!(old.call(&["ACL", "WHOAMI"]), "one");
    assert_eq!(dedicated_count(&proxy), 1);
}

/// Redis closes the idle connection for writes, and refuses the old password on a new one. The
/// connection for reads still works, so its sessions stay.
fn readers_outlive_a_new_password(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    let mut clients = [logged_in_client(&proxy), logged_in_client(&proxy)];
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    server.query(&["ACL", "SETUSER", "one", "resetpass", ">other"]);
    let mut direct = direct_client(&server);
    let is_idle = |line: &str| line.contains(" user=one ") && !line.contains(" cmd=get ");
    for id in client_ids(&server, is_idle) {
        assert_eq!(direct.call(&["CLIENT", "KILL", "ID", &id]), "1");
    }
    wait::until("the new connection is refused", || direct.call(&["ACL", "LOG"]).contains("auth"));
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
}

fn the_sessions_of_a_deleted_user_end(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    let mut clients = [logged_in_client(&proxy), logged_in_client(&proxy)];
    let mut other = proxy.resp_client();
    other.call_ok(&["AUTH", "two", "second"]);
    assert_eq!(other.call(&["GET", "common:two"]), "0");
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    // Closed connections alone must not end the sessions, because Redis also closes idle ones.
    let mut direct = direct_client(&server);
    direct.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    // Each of the two users has two connections, and so has this test.
    wait::until("the pool has reconnected", || server.info_field("connected_clients") == "6");
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    direct.call(&["ACL", "DELUSER", "one"]);
    for client in &clients {
        client.expect_eof();
    }
    assert_eq!(other.call(&["GET", "common:two"]), "0");
    assert!(proxy.resp_client().call(&["AUTH", "one", "first"]).starts_with("-WRONGPASS"));
}

fn logins_are_checked_by_the_next_master(binary: &Path) {
    let (old, new) = (RedisServer::master(binary), RedisServer::master(binary));
    [&old, &new].into_iter().for_each(create_users);
    let proxy = shared_proxy_for(&old);
    let mut valid = logged_in_client(&proxy);
    valid.call_ok(&["SELECT", "1"]);
    let mut invalid = proxy.resp_client();
    invalid.call_ok(&["AUTH", "two", "second"]);
    assert_eq!(valid.call(&["GET", "common:one"]), "1");
    assert_eq!(invalid.call(&["GET", "common:two"]), "0");
    new.query(&["ACL", "SETUSER", "two", "resetpass", ">other"]);
    proxy.switch_to(2, new.socket_addr());
    assert_eq!(valid.call(&["GET", "common:one"]), "1");
    invalid.send(&["GET", "common:two"]);
    invalid.expect_closed();
    assert_eq!(dedicated_count(&proxy), 0);
}

/// The next master may refuse to select the database of a client.
fn no_request_reaches_another_database_of_the_next_master(binary: &Path) {
    let (old, new) = (RedisServer::master(binary), RedisServer::master(binary));
    let proxy = shared_proxy_for(&old);
    let mut client = proxy.resp_client();
    client.call_ok(&["SELECT", "2"]);
    client.call_ok(&["SET", "a", "1"]);
    new.query(&["ACL", "SETUSER", "default", "-select"]);
    proxy.switch_to(2, new.socket_addr());
    client.send(&["SET", "a", "2"]);
    client.expect_closed();
    assert_eq!(direct_client(&new).call(&["GET", "a"]), "nil");
}

/// PHP applications connect for every page.
fn short_connections_with_a_login_reuse_the_connections_to_the_master(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    let before = accepted_connections(&server);
    for _ in 0..100 {
        let mut client = logged_in_client(&proxy);
        client.call_ok(&["SELECT", "2"]);
        assert_eq!(client.call(&["GET", "common:one"]), "2");
    }
    let opened = accepted_connections(&server) - before;
    assert!(opened < 10, "{opened} connections");
}
