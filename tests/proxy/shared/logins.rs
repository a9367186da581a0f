//! Who shares connections, and as which user.

use std::io::Write;
use std::path::Path;

use hive_test_support::redis_server::{RedisServer, on_every_server};
use hive_test_support::wait;

use super::{create_users, dedicated_count, enable_sharing, shared_proxy_for, socket_addr};
use crate::fake::{
    FakeAction, FakeMaster, Keyspace, RespClient, encode_request, proxy_with_client_using,
};
use crate::support::*;

on_every_server!(
    a_new_client_is_subject_to_a_new_password,
    what_libraries_send_at_connect_does_not_prevent_sharing,
    a_wrong_login_never_shares,
    a_long_request_without_a_login_ends_only_its_own_client,
    a_refused_login_behind_other_requests_is_answered,
    a_new_password_concerns_new_logins,
    a_client_with_an_old_password_gets_its_own_connection,
    readers_outlive_a_new_password,
    the_sessions_of_a_deleted_user_end,
    logins_are_checked_by_the_next_master,
    no_request_reaches_another_database_of_the_next_master,
    short_connections_with_a_login_cost_the_master_none,
);

fn a_new_client_is_subject_to_a_new_password(binary: &Path) {
    let server = RedisServer::master(binary);
    let hive = shared_proxy_for(&server);
    let mut old = RespClient::new(hive.client());
    // The first request travels with those of other new clients.
    (0..2).for_each(|_| old.call_ok(&["SET", "a", "1"]));
    assert_eq!(old.call(&["GET", "a"]), "1");
    RespClient::new(dial(socket_addr(&server))).call_ok(&[
        "CONFIG",
        "SET",
        "requirepass",
        "secret",
    ]);
    let mut second = RespClient::new(hive.client());
    assert!(second.call(&["GET", "a"]).starts_with("-NOAUTH"));
    second.call_ok(&["AUTH", "secret"]);
    assert_eq!(second.call(&["GET", "a"]), "1");
    assert_eq!(old.call(&["GET", "a"]), "1", "it was connected before");
    // Redis 6.2 does not execute RESET before a login, so the second client gets its own connection.
    assert!(dedicated_count(&hive) <= 1);
}

/// A client that has logged in as the first user.
fn logged_in_client(hive: &TestProxy) -> RespClient {
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["AUTH", "one", "first"]);
    client
}

fn what_libraries_send_at_connect_does_not_prevent_sharing(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    for login in [&[][..], &["AUTH", "one", "first"], &["AUTH", "one", "first", "SETNAME", "me"]] {
        let mut client = RespClient::new(hive.client());
        let hello = client.call(&[&["HELLO", "3"], login].concat());
        let id = hello.split(' ').skip_while(|arg| *arg != "id").nth(1).expect("an id");
        let port = u64::from(client.stream.local_addr().expect("an address").port());
        assert_eq!(id.parse::<u64>().map(|id| id % (1 << 16)), Ok(port), "{hello}");
        client.call_ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON"]);
        client.call(&["CLIENT", "SETINFO", "LIB-NAME", "redis-py"]);
        client.call_ok(&["SELECT", "2"]);
        client.call_ok(&["SET", "a0", "1"]);
        assert_eq!(client.call(&["GET", "common:one"]), "2", "the database");
        assert_eq!(client.call(&["HGETALL", "a1"]), "[]");
        assert_eq!(dedicated_count(&hive), 0, "{login:?}");
        // Its own connection has all settings.
        assert!(client.call(&["CLIENT", "LIST"]).contains(" db=2 "));
        assert_eq!(client.call(&["GET", "common:one"]), "2");
        assert_eq!(dedicated_count(&hive), 1);
        drop(client);
        hive.wait_for("it is gone", |counters| counters.clients == 0);
    }
}

/// Redis 8 does not answer it if it has other replies to send at the same time.
fn a_refused_login_behind_other_requests_is_answered(binary: &Path) {
    let server = RedisServer::master(binary);
    for connections in [enable_sharing, disable_sharing] {
        let hive = TestProxy::start_with(connections);
        hive.set_route(forward_route(1, socket_addr(&server)));
        let mut client = RespClient::new(hive.client());
        let login = [encode_request(&["PING"]), encode_request(&["AUTH", "one", "wrong"])].concat();
        let hello = [
            encode_request(&["ECHO", "a"]),
            encode_request(&["HELLO", "3", "AUTH", "one", "wrong"]),
        ];
        client.stream.write_all(&[login, hello.concat()].concat().repeat(5)).expect("write");
        for _ in 0..5 {
            assert_eq!(client.read_frame().expect("a reply"), "PONG");
            assert!(client.read_frame().expect("a reply").starts_with("-WRONGPASS"));
            assert_eq!(client.read_frame().expect("a reply"), "a");
            assert!(client.read_frame().expect("a reply").starts_with("-WRONGPASS"));
        }
    }
}

fn a_wrong_login_never_shares(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    let mut right = logged_in_client(&hive);
    assert_eq!(right.call(&["GET", "common:one"]), "0");
    RespClient::new(dial(socket_addr(&server))).call_ok(&[
        "CONFIG",
        "SET",
        "requirepass",
        "secret",
    ]);
    for login in [
        &["AUTH", "one", "wrong"][..],
        &["AUTH", "first"],
        &["HELLO", "3", "AUTH", "one", "First"],
        &["HELLO", "3"],
        &["SELECT", "0"],
        &["CLIENT", "SETNAME", "one"],
    ] {
        let mut client = RespClient::new(hive.client());
        assert!(client.call(login).starts_with('-'), "{login:?}");
        for _ in 0..2 {
            assert!(client.call(&["GET", "common:one"]).starts_with("-NOAUTH"), "{login:?}");
            assert_eq!(right.call(&["GET", "common:one"]), "0");
        }
    }
    let mut other = RespClient::new(hive.client());
    other.call_ok(&["AUTH", "two", "second"]);
    assert!(other.call(&["GET", "common:one"]).starts_with("-NOPERM"));
    assert!(other.call(&["AUTH", "one", "wrong"]).starts_with("-WRONGPASS"));
    assert_eq!(other.call(&["GET", "common:two"]), "0", "it is logged in as before");
}

/// Redis closes a connection without a login if a request has more than ten words.
fn a_long_request_without_a_login_ends_only_its_own_client(binary: &Path) {
    let server = RedisServer::master(binary);
    let hive = shared_proxy_for(&server);
    let mut direct = RespClient::new(dial(socket_addr(&server)));
    direct.call_ok(&["CONFIG", "SET", "requirepass", "secret"]);
    for _ in 0..20 {
        let mut clients = [(); 2].map(|()| RespClient::new(hive.client()));
        hive.wait_for("both are there", |counters| counters.attached == 2);
        let [long, other] = &mut clients;
        // Both requests are in one batch if they wait for the end of a hold.
        hive.set_route(held_route(1, socket_addr(&server)));
        long.send(&[&["MGET"][..], &["a"; 10]].concat());
        other.send(&["GET", "a"]);
        hive.set_route(forward_route(1, socket_addr(&server)));
        assert!(other.read_frame().expect("a reply").starts_with("-NOAUTH"));
        assert!(long.read_frame().expect("a reply").starts_with("-ERR Protocol error"));
        drop(clients);
        hive.wait_for("they are gone", |counters| counters.clients == 0);
    }
}

/// A module can ask a directory for the password, and wait for it.
#[test]
fn logins_that_hang_do_not_stop_others() {
    let hangs = |args: &[String]| args.last().is_some_and(|arg| arg == "hangs");
    let master = FakeMaster::start_with(Keyspace::default(), move |args| {
        hangs(args).then_some(FakeAction::NoReply)
    });
    let (hive, mut other) = proxy_with_client_using(&master, enable_sharing);
    let mut clients = [(); 20].map(|()| RespClient::new(hive.client()));
    clients.iter_mut().for_each(|client| client.send(&["AUTH", "hangs"]));
    let request = || master.requests().iter().filter(|request| *request == "AUTH hangs").count();
    wait::until("the master has all logins", || request() == clients.len());
    other.call_ok(&["AUTH", "secret"]);
}

fn a_new_password_concerns_new_logins(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    let mut old = logged_in_client(&hive);
    assert_eq!(old.call(&["GET", "common:one"]), "0");
    server.query(&["ACL", "SETUSER", "one", "resetpass", ">changed", "-strlen"]);
    let mut new = RespClient::new(hive.client());
    assert!(new.call(&["AUTH", "one", "first"]).starts_with("-WRONGPASS"));
    new.call_ok(&["AUTH", "one", "changed"]);
    for client in [&mut old, &mut new] {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
        client.call_ok(&["SET", "a0", "1"]);
        assert!(client.call(&["STRLEN", "a0"]).starts_with("-NOPERM"), "new rights apply at once");
    }
    assert_eq!(dedicated_count(&hive), 0);
}

/// Redis serves connections that logged in before the password was changed.
fn a_client_with_an_old_password_gets_its_own_connection(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    let mut old = logged_in_client(&hive);
    old.call_ok(&["CLIENT", "SETNAME", "old"]);
    old.call_ok(&["SET", "a0", "1"]);
    let mut others: Vec<RespClient> = (0..5).map(|_| logged_in_client(&hive)).collect();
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
    assert_eq!(dedicated_count(&hive), 1);
}

/// Redis closes the connection for writes, which nobody uses, and refuses the old password on a new one.
fn readers_outlive_a_new_password(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    let mut clients = [logged_in_client(&hive), logged_in_client(&hive)];
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    server.query(&["ACL", "SETUSER", "one", "resetpass", ">other"]);
    let mut direct = RespClient::new(dial(socket_addr(&server)));
    let list = direct.call(&["CLIENT", "LIST"]);
    for idle in list.lines().filter(|it| it.contains(" user=one ") && !it.contains(" cmd=get ")) {
        let id = idle.trim_start_matches("id=").split(' ').next().expect("an id");
        assert_eq!(direct.call(&["CLIENT", "KILL", "ID", id]), "1");
    }
    wait::until("the new connection is refused", || direct.call(&["ACL", "LOG"]).contains("auth"));
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
}

fn the_sessions_of_a_deleted_user_end(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    let mut clients = [logged_in_client(&hive), logged_in_client(&hive)];
    let mut other = RespClient::new(hive.client());
    other.call_ok(&["AUTH", "two", "second"]);
    assert_eq!(other.call(&["GET", "common:two"]), "0");
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    // Redis closes idle connections too. Their sessions are still valid.
    let mut direct = RespClient::new(dial(socket_addr(&server)));
    direct.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    // Two connections of each user, and those of this test.
    wait::until("the logins are checked", || server.info_field("connected_clients") == "6");
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    direct.call(&["ACL", "DELUSER", "one"]);
    for client in &clients {
        expect_eof(&client.stream);
    }
    assert_eq!(other.call(&["GET", "common:two"]), "0");
    assert!(login_fails(&hive));
}

fn login_fails(hive: &TestProxy) -> bool {
    RespClient::new(hive.client()).call(&["AUTH", "one", "first"]).starts_with("-WRONGPASS")
}

fn logins_are_checked_by_the_next_master(binary: &Path) {
    let (old, new) = (RedisServer::master(binary), RedisServer::master(binary));
    [&old, &new].into_iter().for_each(create_users);
    let hive = shared_proxy_for(&old);
    let mut valid = logged_in_client(&hive);
    valid.call_ok(&["SELECT", "1"]);
    let mut invalid = RespClient::new(hive.client());
    invalid.call_ok(&["AUTH", "two", "second"]);
    assert_eq!(valid.call(&["GET", "common:one"]), "1");
    assert_eq!(invalid.call(&["GET", "common:two"]), "0");
    new.query(&["ACL", "SETUSER", "two", "resetpass", ">other"]);
    hive.set_route_with_policy(
        forward_route(2, socket_addr(&new)),
        crate::fake::switchover_policy(&hive),
    );
    assert_eq!(valid.call(&["GET", "common:one"]), "1");
    invalid.send(&["GET", "common:two"]);
    assert!(invalid.read_frame().is_err());
    assert_eq!(dedicated_count(&hive), 0);
}

/// The next master may refuse to select the database of a client.
fn no_request_reaches_another_database_of_the_next_master(binary: &Path) {
    let (old, new) = (RedisServer::master(binary), RedisServer::master(binary));
    let hive = shared_proxy_for(&old);
    let mut client = RespClient::new(hive.client());
    client.call_ok(&["SELECT", "2"]);
    client.call_ok(&["SET", "a", "1"]);
    new.query(&["ACL", "SETUSER", "default", "-select"]);
    hive.set_route_with_policy(
        forward_route(2, socket_addr(&new)),
        crate::fake::switchover_policy(&hive),
    );
    client.send(&["SET", "a", "2"]);
    assert!(client.read_frame().is_err());
    assert_eq!(RespClient::new(dial(socket_addr(&new))).call(&["GET", "a"]), "nil");
}

/// PHP connects for every page.
fn short_connections_with_a_login_cost_the_master_none(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let hive = shared_proxy_for(&server);
    let accepted =
        || server.info_field("total_connections_received").parse::<u64>().expect("a number");
    let before = accepted();
    for _ in 0..100 {
        let mut client = logged_in_client(&hive);
        client.call_ok(&["SELECT", "2"]);
        assert_eq!(client.call(&["GET", "common:one"]), "2");
    }
    assert!(accepted() - before < 10, "{} connections", accepted() - before);
}
