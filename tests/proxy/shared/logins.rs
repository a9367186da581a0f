//! Who shares connections, and as which user.

use std::io::Write;
use std::path::Path;

use super::{address, before, own, prepare, share};
use crate::fake::{Act, Client, Data, Fake, request, served_with};
use crate::servers::{Server, on_every_server};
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
    let server = Server::master(binary);
    let hive = before(&server);
    let mut old = Client::new(hive.client());
    // The first request travels with those of other new clients.
    (0..2).for_each(|_| old.ok(&["SET", "a", "1"]));
    assert_eq!(old.call(&["GET", "a"]), "1");
    Client::new(dial(address(&server))).ok(&["CONFIG", "SET", "requirepass", "secret"]);
    let mut second = Client::new(hive.client());
    assert!(second.call(&["GET", "a"]).starts_with("-NOAUTH"));
    second.ok(&["AUTH", "secret"]);
    assert_eq!(second.call(&["GET", "a"]), "1");
    assert_eq!(old.call(&["GET", "a"]), "1", "it was connected before");
    // Redis 6.2 does not execute RESET before a login, so the second client gets its own connection.
    assert!(own(&hive) <= 1);
}

/// A client that has logged in as the first user.
fn login(hive: &Hive) -> Client {
    let mut client = Client::new(hive.client());
    client.ok(&["AUTH", "one", "first"]);
    client
}

fn what_libraries_send_at_connect_does_not_prevent_sharing(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    for login in [&[][..], &["AUTH", "one", "first"], &["AUTH", "one", "first", "SETNAME", "me"]] {
        let mut client = Client::new(hive.client());
        let hello = client.call(&[&["HELLO", "3"], login].concat());
        let id = hello.split(' ').skip_while(|word| *word != "id").nth(1).expect("an id");
        let port = u64::from(client.stream.local_addr().expect("an address").port());
        assert_eq!(id.parse::<u64>().map(|id| id % (1 << 16)), Ok(port), "{hello}");
        client.ok(&["CLIENT", "MAINT_NOTIFICATIONS", "ON"]);
        client.call(&["CLIENT", "SETINFO", "LIB-NAME", "redis-py"]);
        client.ok(&["SELECT", "2"]);
        client.ok(&["SET", "a0", "1"]);
        assert_eq!(client.call(&["GET", "common:one"]), "2", "the database");
        assert_eq!(client.call(&["HGETALL", "a1"]), "[]");
        assert_eq!(own(&hive), 0, "{login:?}");
        // Its own connection has all settings.
        assert!(client.call(&["CLIENT", "LIST"]).contains(" db=2 "));
        assert_eq!(client.call(&["GET", "common:one"]), "2");
        assert_eq!(own(&hive), 1);
        drop(client);
        hive.wait_for("it is gone", |counters| counters.clients == 0);
    }
}

/// Redis 8 does not answer it if it has other replies to send at the same time.
fn a_refused_login_behind_other_requests_is_answered(binary: &Path) {
    let server = Server::master(binary);
    for connections in [share, own_connections] {
        let hive = Hive::with(connections);
        hive.route(forward(1, address(&server)));
        let mut client = Client::new(hive.client());
        let login = [request(&["PING"]), request(&["AUTH", "one", "wrong"])].concat();
        let hello = [request(&["ECHO", "a"]), request(&["HELLO", "3", "AUTH", "one", "wrong"])];
        client.stream.write_all(&[login, hello.concat()].concat().repeat(5)).expect("write");
        for _ in 0..5 {
            assert_eq!(client.frame().expect("a reply"), "PONG");
            assert!(client.frame().expect("a reply").starts_with("-WRONGPASS"));
            assert_eq!(client.frame().expect("a reply"), "a");
            assert!(client.frame().expect("a reply").starts_with("-WRONGPASS"));
        }
    }
}

fn a_wrong_login_never_shares(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    let mut right = login(&hive);
    assert_eq!(right.call(&["GET", "common:one"]), "0");
    Client::new(dial(address(&server))).ok(&["CONFIG", "SET", "requirepass", "secret"]);
    for login in [
        &["AUTH", "one", "wrong"][..],
        &["AUTH", "first"],
        &["HELLO", "3", "AUTH", "one", "First"],
        &["HELLO", "3"],
        &["SELECT", "0"],
        &["CLIENT", "SETNAME", "one"],
    ] {
        let mut client = Client::new(hive.client());
        assert!(client.call(login).starts_with('-'), "{login:?}");
        for _ in 0..2 {
            assert!(client.call(&["GET", "common:one"]).starts_with("-NOAUTH"), "{login:?}");
            assert_eq!(right.call(&["GET", "common:one"]), "0");
        }
    }
    let mut other = Client::new(hive.client());
    other.ok(&["AUTH", "two", "second"]);
    assert!(other.call(&["GET", "common:one"]).starts_with("-NOPERM"));
    assert!(other.call(&["AUTH", "one", "wrong"]).starts_with("-WRONGPASS"));
    assert_eq!(other.call(&["GET", "common:two"]), "0", "it is logged in as before");
}

/// Redis closes a connection without a login if a request has more than ten words.
fn a_long_request_without_a_login_ends_only_its_own_client(binary: &Path) {
    let server = Server::master(binary);
    let hive = before(&server);
    let mut direct = Client::new(dial(address(&server)));
    direct.ok(&["CONFIG", "SET", "requirepass", "secret"]);
    for _ in 0..20 {
        let mut clients = [(); 2].map(|()| Client::new(hive.client()));
        hive.wait_for("both are there", |counters| counters.attached == 2);
        let [long, other] = &mut clients;
        // Both requests are in one batch if they wait for the end of a hold.
        hive.route(held(1, address(&server)));
        long.send(&[&["MGET"][..], &["a"; 10]].concat());
        other.send(&["GET", "a"]);
        hive.route(forward(1, address(&server)));
        assert!(other.frame().expect("a reply").starts_with("-NOAUTH"));
        assert!(long.frame().expect("a reply").starts_with("-ERR Protocol error"));
        drop(clients);
        hive.wait_for("they are gone", |counters| counters.clients == 0);
    }
}

/// A module can ask a directory for the password, and wait for it.
#[test]
fn logins_that_hang_do_not_stop_others() {
    let hangs = |words: &[String]| words.last().is_some_and(|word| word == "hangs");
    let master = Fake::with(Data::default(), move |words| hangs(words).then_some(Act::Nothing));
    let (hive, mut other) = served_with(&master, share);
    let mut clients = [(); 20].map(|()| Client::new(hive.client()));
    clients.iter_mut().for_each(|client| client.send(&["AUTH", "hangs"]));
    let asked = || master.asked().iter().filter(|asked| *asked == "AUTH hangs").count();
    wait_until("the master has all logins", || asked() == clients.len());
    other.ok(&["AUTH", "secret"]);
}

fn a_new_password_concerns_new_logins(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    let mut old = login(&hive);
    assert_eq!(old.call(&["GET", "common:one"]), "0");
    server.ask(&["ACL", "SETUSER", "one", "resetpass", ">changed", "-strlen"]);
    let mut new = Client::new(hive.client());
    assert!(new.call(&["AUTH", "one", "first"]).starts_with("-WRONGPASS"));
    new.ok(&["AUTH", "one", "changed"]);
    for client in [&mut old, &mut new] {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
        client.ok(&["SET", "a0", "1"]);
        assert!(client.call(&["STRLEN", "a0"]).starts_with("-NOPERM"), "new rights apply at once");
    }
    assert_eq!(own(&hive), 0);
}

/// Redis serves connections that logged in before the password was changed.
fn a_client_with_an_old_password_gets_its_own_connection(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    let mut old = login(&hive);
    old.ok(&["CLIENT", "SETNAME", "old"]);
    old.ok(&["SET", "a0", "1"]);
    let mut others: Vec<Client> = (0..5).map(|_| login(&hive)).collect();
    for other in &mut others {
        other.ok(&["CLIENT", "SETNAME", "other"]);
        assert_eq!(other.call(&["GET", "common:one"]), "0");
    }
    server.ask(&["ACL", "SETUSER", "one", "resetpass", ">changed"]);
    old.ok(&["MULTI"]);
    old.call(&["GET", "common:one"]);
    assert_eq!(old.call(&["EXEC"]), "[0]");
    assert_eq!(old.call(&["CLIENT", "GETNAME"]), "old");
    assert_eq!(old.call(&["ACL", "WHOAMI"]), "one");
    assert_eq!(own(&hive), 1);
}

/// Redis closes the connection for writes, which nobody uses, and refuses the old password on a new one.
fn readers_outlive_a_new_password(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    let mut clients = [login(&hive), login(&hive)];
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    server.ask(&["ACL", "SETUSER", "one", "resetpass", ">other"]);
    let mut direct = Client::new(dial(address(&server)));
    let list = direct.call(&["CLIENT", "LIST"]);
    for idle in list.lines().filter(|it| it.contains(" user=one ") && !it.contains(" cmd=get ")) {
        let id = idle.trim_start_matches("id=").split(' ').next().expect("an id");
        assert_eq!(direct.call(&["CLIENT", "KILL", "ID", id]), "1");
    }
    wait_until("the new connection is refused", || direct.call(&["ACL", "LOG"]).contains("auth"));
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
}

fn the_sessions_of_a_deleted_user_end(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    let mut clients = [login(&hive), login(&hive)];
    let mut other = Client::new(hive.client());
    other.ok(&["AUTH", "two", "second"]);
    assert_eq!(other.call(&["GET", "common:two"]), "0");
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    // Redis closes idle connections too. Their sessions are still valid.
    let mut direct = Client::new(dial(address(&server)));
    direct.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    // Two connections of each user, and those of this test.
    wait_until("the logins are checked", || server.field("connected_clients") == "6");
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "common:one"]), "0");
    }
    direct.call(&["ACL", "DELUSER", "one"]);
    for client in &clients {
        expect_end(&client.stream);
    }
    assert_eq!(other.call(&["GET", "common:two"]), "0");
    assert!(login_fails(&hive));
}

fn login_fails(hive: &Hive) -> bool {
    Client::new(hive.client()).call(&["AUTH", "one", "first"]).starts_with("-WRONGPASS")
}

fn logins_are_checked_by_the_next_master(binary: &Path) {
    let (old, new) = (Server::master(binary), Server::master(binary));
    [&old, &new].into_iter().for_each(prepare);
    let hive = before(&old);
    let mut valid = login(&hive);
    valid.ok(&["SELECT", "1"]);
    let mut invalid = Client::new(hive.client());
    invalid.ok(&["AUTH", "two", "second"]);
    assert_eq!(valid.call(&["GET", "common:one"]), "1");
    assert_eq!(invalid.call(&["GET", "common:two"]), "0");
    new.ask(&["ACL", "SETUSER", "two", "resetpass", ">other"]);
    hive.route_keeping(forward(2, address(&new)), crate::fake::planned(&hive));
    assert_eq!(valid.call(&["GET", "common:one"]), "1");
    invalid.send(&["GET", "common:two"]);
    assert!(invalid.frame().is_err());
    assert_eq!(own(&hive), 0);
}

/// The next master may refuse to select the database of a client.
fn no_request_reaches_another_database_of_the_next_master(binary: &Path) {
    let (old, new) = (Server::master(binary), Server::master(binary));
    let hive = before(&old);
    let mut client = Client::new(hive.client());
    client.ok(&["SELECT", "2"]);
    client.ok(&["SET", "a", "1"]);
    new.ask(&["ACL", "SETUSER", "default", "-select"]);
    hive.route_keeping(forward(2, address(&new)), crate::fake::planned(&hive));
    client.send(&["SET", "a", "2"]);
    assert!(client.frame().is_err());
    assert_eq!(Client::new(dial(address(&new))).call(&["GET", "a"]), "nil");
}

/// PHP connects for every page.
fn short_connections_with_a_login_cost_the_master_none(binary: &Path) {
    let server = Server::master(binary);
    prepare(&server);
    let hive = before(&server);
    let accepted = || server.field("total_connections_received").parse::<u64>().expect("a number");
    let before = accepted();
    for _ in 0..100 {
        let mut client = login(&hive);
        client.ok(&["SELECT", "2"]);
        assert_eq!(client.call(&["GET", "common:one"]), "2");
    }
    assert!(accepted() - before < 10, "{} connections", accepted() - before);
}
