//! Which connection a client uses: how clients share pooled connections, when a client gets a
//! dedicated one, and what happens when connections break or the master changes.

use std::io::Write;
use std::net::Shutdown;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hive_proxy::DedicatedReason;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::rng::Rng;
use hive_test_support::servers::on_every_server;
use hive_test_support::wait;

use super::{
    accepted_connections, await_pooled_connections, close_connections, create_users,
    dedicated_count, dedicated_reasons, enable_sharing, shared_proxy_for,
};
use crate::support::*;

on_every_server!(
    requests_that_end_a_connection_end_only_that_of_their_client,
    a_reused_connection_has_no_names_of_earlier_clients,
    the_output_limit_of_redis_applies_to_each_reader_alone,
    a_script_can_be_killed,
    wait_includes_the_writes_on_pooled_connections,
    wait_includes_the_writes_on_a_closed_connection,
    a_client_returns_to_the_pool_after_ordinary_requests,
    a_bound_client_and_a_client_with_large_values_stay_dedicated,
    a_client_stays_dedicated_if_its_password_has_changed,
);

#[test]
fn many_clients_need_few_connections() {
    let master = FakeMaster::start();
    let (proxy, _first) = proxy_with_client_using(&master, enable_sharing);
    let _clients: Vec<RespClient> = (0..50).map(|_| proxy.pinged_client()).collect();
    // One is for reads, one for writes, and one for the first request of new clients.
    assert!(master.open_connections() <= 3, "{} connections", master.open_connections());
    assert_eq!(dedicated_count(&proxy), 0);
}

/// The master splits its replies at random places, so one read may have parts for several clients.
#[test]
fn replies_in_chunks_reach_the_right_clients() {
    let server = TestServer::start(|stream| {
        let mut rng = Rng::new(7);
        let mut reader = RespClient::new(stream.try_clone().expect("a free descriptor"));
        while let Ok(frame) = reader.read_frame() {
            let args: Vec<&str> = frame.trim_matches(['[', ']']).split(' ').collect();
            let reply = match args[..] {
                ["GET", key] => format!("*2\r\n${}\r\n{key}\r\n:1\r\n", key.len()),
                _ => "+OK\r\n".to_owned(),
            };
            let (first, rest) = reply.as_bytes().split_at(rng.below(reply.len() + 1));
            let _ = (&stream).write_all(first);
            // A pause lets the proxy read the first part by itself.
            std::thread::sleep(Duration::from_micros(50));
            let _ = (&stream).write_all(rest);
        }
    });
    let proxy = TestProxy::forwarding_with(server.addr, enable_sharing);
    let addr = proxy.addr();
    std::thread::scope(|scope| {
        for number in 0..20 {
            scope.spawn(move || {
                let mut client = RespClient::new(dial(addr));
                for count in 0..80 {
                    let key = format!("{number}-{count}-{}", "x".repeat(count % 40));
                    client.send(&["GET", &key]);
                    client.send(&["GET", "second"]);
                    assert_eq!(client.reply(), format!("[{key} 1]"));
                    assert_eq!(client.reply(), "[second 1]");
                }
            });
        }
    });
    assert!(server.accepted() <= 3, "{} connections", server.accepted());
}

#[test]
fn an_attribute_is_delivered_with_the_reply_after_it() {
    let described = |key: &str| format!("|1\r\n+key\r\n+{key}\r\n+{key}\r\n");
    let master = FakeMaster::with_rule(move |args| {
        (args[0] == "GET").then(|| FakeAction::Reply(described(&args[1])))
    });
    let (proxy, first) = proxy_with_client_using(&master, enable_sharing);
    let mut clients = [("a", first), ("b", proxy.pinged_client())];
    // Both requests are in one batch if they wait for the end of a hold.
    proxy.set_route(held_route(1, master.addr));
    clients.iter_mut().for_each(|(key, client)| client.send(&["GET", key]));
    proxy.settle();
    proxy.set_route(forward_route(1, master.addr));
    clients
        .iter()
        .for_each(|(key, client)| expect_bytes(&client.stream, described(key).as_bytes()));
    assert_eq!(dedicated_count(&proxy), 0);
}

#[test]
fn a_half_closed_client_gets_all_replies() {
    let master = FakeMaster::start();
    let (proxy, _first) = proxy_with_client_using(&master, enable_sharing);
    let mut client = proxy.client();
    client.write_all(&encode_request(&["INCR", "a"]).repeat(100)).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let expected: String = (1..=100).map(|number| format!(":{number}\r\n")).collect();
    assert_eq!(read_all(&client), expected);
}

/// Some programs send requests and close without reading the replies.
#[test]
fn all_requests_of_a_client_that_left_are_executed() {
    let master = FakeMaster::start();
    let (proxy, _first) = proxy_with_client_using(&master, enable_sharing);
    for round in 1..=20 {
        let mut client = proxy.client();
        client.write_all(&encode_request(&["INCR", "a"]).repeat(100)).unwrap();
        drop(client);
        let expected = (100 * round).to_string();
        wait::until("all requests are executed", || master.get("a").as_ref() == Some(&expected));
    }
}

fn requests_that_end_a_connection_end_only_that_of_their_client(binary: &Path) {
    let server = RedisServer::master(binary);
    let proxy = shared_proxy_for(&server);
    let mut others: Vec<RespClient> = (0..5).map(|_| proxy.resp_client()).collect();
    others.iter_mut().for_each(|other| other.call_ok(&["SET", "a", "1"]));
    for (last, reply) in [
        (&b"*1\r\n$4\r\nQUIT\r\n"[..], "+OK\r\n"),
        (b"*1\r\n$no\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (b"*1\r\n:4\r\n", "-ERR Protocol error: expected '$', got ':'\r\n"),
    ] {
        let mut client = proxy.client();
        client.write_all(&[&encode_request(&["GET", "a"]), last].concat()).unwrap();
        assert_eq!(read_all(&client), format!("$1\r\n1\r\n{reply}"));
    }
    proxy.wait_for("only the other clients are left", |c| c.clients == 5);
    others.iter_mut().for_each(|other| assert_eq!(other.call(&["GET", "a"]), "1"));
    assert_eq!(dedicated_count(&proxy), 0);
}

fn a_reused_connection_has_no_names_of_earlier_clients(binary: &Path) {
    let server = RedisServer::master(binary);
    let proxy = shared_proxy_for(&server);
    let others = [(); 3].map(|()| {
        let mut other = proxy.resp_client();
        other.call_ok(&["CLIENT", "SETNAME", "theirs"]);
        other.call(&["CLIENT", "SETINFO", "LIB-NAME", "theirs"]);
        other.call(&["CLIENT", "SETINFO", "LIB-VER", "theirs"]);
        other.call_ok(&["SET", "a", "1"]);
        other
    });
    drop(others);
    wait::until("Redis lists no client that has left", || !server.client_list().contains("theirs"));
    proxy.settle();
    let before = accepted_connections(&server);
    let mut client = proxy.resp_client();
    client.call_ok(&["SELECT", "1"]);
    // The one new connection is that of the query itself.
    assert_eq!(accepted_connections(&server), before + 1, "the client reuses a connection");
    client.call_ok(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]), "[]");
    let info = client.call(&["CLIENT", "INFO"]);
    assert!(info.contains(" db=1 ") && !info.contains("theirs"), "{info}");
}

/// Redis is frozen meanwhile, so that it reads all requests at once.
fn the_output_limit_of_redis_applies_to_each_reader_alone(binary: &Path) {
    let server = RedisServer::master(binary);
    let value = "x".repeat(10_000);
    server.query(&["SET", "a", &value]);
    server.config_set("client-output-buffer-limit", "normal 256kb 0 0");
    let proxy = shared_proxy_for(&server);
    let mut clients = [(); 40].map(|()| proxy.pinged_client());
    assert_eq!(clients[0].call(&["GET", "a"]), value);
    server.freeze();
    clients.iter_mut().for_each(|client| client.send(&["GET", "a"]));
    proxy.settle();
    server.thaw();
    clients.iter_mut().for_each(|client| assert_eq!(client.reply(), value));
}

#[test]
fn a_greedy_reader_is_repeated_once_and_disconnected_alone() {
    let Some(binary) = hive_test_support::servers::find_redis() else { return };
    for sync_reads in [false, true] {
        let server = RedisServer::master(&binary);
        server.query(&["HSET", "large", "a", &"x".repeat(20 << 20)]);
        server.query(&["SET", "small", "1"]);
        if server.try_query(&["CONFIG", "SET", "maxmemory-clients", "2mb"]).is_err() {
            server.config_set("client-output-buffer-limit", "normal 2mb 0 0");
        }
        let proxy = crate::sync_replicas::durable_proxy(server.socket_addr(), |settings| {
            super::enable_sharing(settings);
            settings.sync_reads = sync_reads;
        });
        proxy.confirm_marker(u64::from(u32::MAX));
        let [mut greedy, mut modest] = [(); 2].map(|()| proxy.pinged_client());
        assert_eq!(modest.call(&["GET", "small"]), "1");
        server.freeze();
        greedy.send(&["HGETALL", "large"]);
        proxy.settle();
        modest.send(&["GET", "small"]);
        proxy.settle();
        server.thaw();
        assert_eq!(modest.reply(), "1", "{sync_reads}");
        let _ = std::io::copy(&mut greedy.stream, &mut std::io::sink());
        greedy.expect_closed();
        let stats = direct_client(&server).call(&["INFO", "commandstats"]);
        assert!(stats.contains("cmdstat_hgetall:calls=2,"), "{stats}");
    }
}

/// While a script runs, Redis refuses almost all requests, including those with which the proxy
/// prepares a connection.
fn a_script_can_be_killed(binary: &Path) {
    let server = RedisServer::master(binary);
    server.query(&["CONFIG", "SET", "lua-time-limit", "10"]);
    let proxy = shared_proxy_for(&server);
    let [mut runs, mut kills] = [(); 2].map(|()| proxy.pinged_client());
    // After this reply the pooled connection for reads is prepared.
    assert_eq!(kills.call(&["GET", "a"]), "nil");
    runs.send(&["EVAL", "while true do end", "0"]);
    wait::until("the script runs", || kills.call(&["GET", "a"]).starts_with("-BUSY"));
    kills.call_ok(&["SCRIPT", "KILL"]);
    assert!(runs.reply().contains("killed"));
}

/// WAIT runs on a dedicated connection, and Redis counts only the writes of that connection.
fn wait_includes_the_writes_on_pooled_connections(binary: &Path) {
    let (master, replica) = (RedisServer::master(binary), RedisServer::fenced(binary));
    replica.follow(&master);
    create_users(&master);
    let proxy = shared_proxy_for(&master);
    let mut client = proxy.resp_client();
    client.call_ok(&["SET", "a", "1"]);
    assert_eq!(dedicated_count(&proxy), 0);
    assert_eq!(client.call(&["WAIT", "1", "0"]), "1");
    let mut client = proxy.resp_client();
    replica.freeze();
    client.call_ok(&["SET", "a", "2"]);
    client.call_ok(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]), "[]");
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks the write");
    // A pipeline of redis-py is a transaction.
    let mut client = proxy.resp_client();
    client.call_ok(&["SET", "a", "3"]);
    client.call_ok(&["WATCH", "a"]);
    client.call_ok(&["MULTI"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "QUEUED");
    assert_eq!(client.call(&["EXEC"]), "[0]", "the replica lacks the write");
    let mut client = proxy.resp_client();
    client.call_ok(&["SET", "a", "3"]);
    client.send(&["CLIENT", "REPLY", "SKIP"]);
    client.send(&["GET", "a"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks the write");
    // These settings keep the client on the connection that has executed them.
    let mut client = proxy.resp_client();
    client.call_ok(&["SET", "a", "3"]);
    client.call(&["CLIENT", "NO-EVICT", "ON"]);
    client.call(&["CLIENT", "NO-TOUCH", "ON"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks the write");
    // The next user lacks the right for the barrier, so the barrier has to precede the login.
    let mut client = proxy.resp_client();
    client.call_ok(&["SET", "a", "3"]);
    client.call_ok(&["AUTH", "three", "third"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks the write");
    replica.thaw();
}

/// A dedicated connection is idle while its client uses the pool, so Redis may close it.
fn wait_includes_the_writes_on_a_closed_connection(binary: &Path) {
    let (master, replica) = (RedisServer::master(binary), RedisServer::fenced(binary));
    replica.follow(&master);
    let proxy = shared_proxy_for(&master);
    let mut client = named_client(&proxy);
    assert_eq!(client.call(&["WAIT", "1", "0"]), "1");
    replica.freeze();
    client.call_ok(&["SET", "b", "1"]);
    send_ordinary_requests(&mut client);
    let dedicated = client_ids(&master, |line| line.contains(" name=mine "));
    assert_eq!(direct_client(&master).call(&["CLIENT", "KILL", "ID", &dedicated[0]]), "1");
    // Redis has closed the connection when it answers another request.
    master.query(&["PING"]);
    assert_eq!(client.call(&["WAIT", "1", "100"]), "0", "the replica lacks the write");
    replica.thaw();
}

/// Sends enough ordinary requests for the client to return to the pool.
fn send_ordinary_requests(client: &mut RespClient) {
    (0..20).for_each(|_| assert_eq!(client.call(&["ECHO", "a"]), "a"));
}

/// The name of the connection on which Redis executes a request of this client.
fn upstream_connection_name(client: &mut RespClient, server: &RedisServer) -> String {
    let mut direct = direct_client(server);
    assert_eq!(client.call(&["HSTRLEN", "a", "b"]), "0");
    let list = direct.call(&["CLIENT", "LIST"]);
    let line =
        list.lines().find(|line| line.contains(" cmd=hstrlen ")).expect("the connection is listed");
    client.call(&["ECHO", "a"]);
    line.split(' ').find_map(|field| field.strip_prefix("name=")).expect("a name").to_owned()
}

fn named_client(proxy: &TestProxy) -> RespClient {
    let mut client = proxy.resp_client();
    client.call_ok(&["CLIENT", "SETNAME", "mine"]);
    client
}

fn a_client_returns_to_the_pool_after_ordinary_requests(binary: &Path) {
    let (server, next) = (RedisServer::master(binary), RedisServer::master(binary));
    let proxy = shared_proxy_for(&server);
    let (mut client, value) = (named_client(&proxy), "x".repeat(5_000));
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
    assert_eq!(dedicated_reasons(&proxy), [DedicatedReason::Command]);
    assert_eq!(proxy.counters().unattached, 0, "the client keeps its dedicated connection");
    proxy.switch_to(2, next.socket_addr());
    send_ordinary_requests(&mut client);
    assert_eq!(upstream_connection_name(&mut client, &next), "redis-hive");
    assert_eq!(client.call(&["CLIENT", "GETNAME"]), "mine");
}

fn a_bound_client_and_a_client_with_large_values_stay_dedicated(binary: &Path) {
    let server = RedisServer::master(binary);
    server.query(&["SETRANGE", "large", "20000", "x"]);
    let proxy = shared_proxy_for(&server);
    for (args, reason) in [
        (&["CLIENT", "ID"][..], DedicatedReason::Bound),
        (&["HELLO"], DedicatedReason::Bound),
        (&["MODULE.LOGIN"], DedicatedReason::Bound),
        (&["GET", "large"], DedicatedReason::Large),
        (&["SET", "larger", &"x".repeat(200_000)], DedicatedReason::Large),
    ] {
        let mut client = named_client(&proxy);
        client.call(&["SCAN", "0"]);
        send_ordinary_requests(&mut client);
        client.call(args);
        send_ordinary_requests(&mut client);
        assert_eq!(upstream_connection_name(&mut client, &server), "mine", "after {}", args[0]);
        assert_eq!(dedicated_reasons(&proxy), [reason], "after {}", args[0]);
        drop(client);
        proxy.wait_for("the client has left", |c| c.clients == 0);
    }
}

/// Redis refuses the old password on new connections, so the pool cannot open one for this client.
fn a_client_stays_dedicated_if_its_password_has_changed(binary: &Path) {
    let server = RedisServer::master(binary);
    create_users(&server);
    let proxy = shared_proxy_for(&server);
    let mut client = named_client(&proxy);
    client.call_ok(&["AUTH", "one", "first"]);
    client.call(&["SCAN", "0"]);
    server.query(&["ACL", "SETUSER", "one", "resetpass", ">changed"]);
    send_ordinary_requests(&mut client);
    assert_eq!(client.call(&["GET", "common:one"]), "0");
    assert_eq!(dedicated_reasons(&proxy), [DedicatedReason::Login]);
}

/// Redis closes idle connections if its setting `timeout` is not 0.
#[test]
fn closed_connections_are_replaced_for_old_and_new_clients() {
    let master = FakeMaster::start();
    let (proxy, mut old) = proxy_with_client_using(&master, enable_sharing);
    for round in 0..3 {
        old.call_ok(&["SET", "a", "1"]);
        close_connections(&proxy, &master);
        let mut new = proxy.pinged_client();
        for client in [&mut new, &mut old] {
            client.call_ok(&["SET", "a", "1"]);
            assert_eq!(client.call(&["GET", "a"]), "1");
        }
        wait::until(&format!("few connections in round {round}"), || {
            master.open_connections() <= 3
        });
    }
}

#[test]
fn a_broken_connection_ends_only_sessions_that_wait_for_replies_to_writes() {
    let master = FakeMaster::never_answering("INCR");
    let (proxy, mut idle) = proxy_with_client_using(&master, enable_sharing);
    let mut waiting_client = proxy.pinged_client();
    waiting_client.send(&["INCR", "a"]);
    master.await_request("INCR a");
    master.close_all();
    waiting_client.expect_closed();
    assert_eq!(idle.call(&["PING"]), "PONG");
    assert_eq!(dedicated_count(&proxy), 0);
}

/// The master closes or refuses the next few requests, which are those that prepare a connection.
#[test]
fn a_temporary_failure_of_new_connections_does_not_end_sharing() {
    let failures = [None, Some(MAX_CLIENTS_ERROR), Some("-BUSY no\r\n")];
    for failure in failures {
        let failures_left = Arc::new(AtomicUsize::new(0));
        let count = failures_left.clone();
        let master = FakeMaster::with_rule(move |_| {
            let less = |left: usize| left.checked_sub(1);
            count.fetch_update(Ordering::SeqCst, Ordering::SeqCst, less).ok()?;
            Some(failure.map_or(FakeAction::Close, |error| FakeAction::Reply(error.to_owned())))
        });
        let (proxy, mut first) = proxy_with_client_using(&master, enable_sharing);
        let mut clients = [(); 5].map(|()| proxy.pinged_client());
        await_pooled_connections(&master, 2);
        failures_left.store(1, Ordering::SeqCst);
        assert_eq!(first.call(&["HELLO", "3"]), "[proto 3]", "{failure:?}");
        first.call_ok(&["SELECT", "1"]);
        close_connections(&proxy, &master);
        failures_left.store(3, Ordering::SeqCst);
        clients.iter_mut().for_each(|client| client.send(&["GET", "a"]));
        for client in &mut clients {
            assert_eq!(client.reply(), "nil", "{failure:?}");
        }
        close_connections(&proxy, &master);
        failures_left.store(2, Ordering::SeqCst);
        first.call_ok(&["SELECT", "2"]);
        assert_eq!(failures_left.load(Ordering::SeqCst), 0, "{failure:?}");
        assert_eq!(dedicated_count(&proxy), 0, "{failure:?}");
        failures_left.store(1, Ordering::SeqCst);
        clients[0].call_ok(&["MULTI"]);
    }
}

#[test]
fn a_master_that_closes_every_new_connection_leads_to_an_error() {
    let closes = Arc::new(AtomicBool::new(false));
    let closed = closes.clone();
    let master =
        FakeMaster::with_rule(move |_| closed.load(Ordering::SeqCst).then_some(FakeAction::Close));
    let (proxy, mut client) = proxy_with_client_using(&master, |settings| {
        enable_sharing(settings);
        set_short_hold_timeout(settings);
    });
    client.call_ok(&["SET", "a", "1"]);
    await_pooled_connections(&master, 2);
    closes.store(true, Ordering::SeqCst);
    close_connections(&proxy, &master);
    let started = Instant::now();
    let reply = client.call(&["GET", "a"]);
    assert!(reply.starts_with("-MASTERDOWN"), "{reply}");
    assert!(started.elapsed() >= SHORT_HOLD_TIMEOUT);
}

/// While saving fails, Redis refuses PING but serves reads. So the proxy must not check new
/// connections with PING.
#[test]
fn clients_share_while_redis_cannot_save_its_data() {
    let master = FakeMaster::with_rule(|args| {
        (args[0] == "PING").then(|| FakeAction::Reply("-MISCONF no\r\n".to_owned()))
    });
    let proxy = TestProxy::forwarding_with(master.addr, enable_sharing);
    let mut client = proxy.resp_client();
    (0..3).for_each(|_| assert_eq!(client.call(&["GET", "a"]), "nil"));
    assert_eq!(dedicated_count(&proxy), 0);
}

/// With `CLIENT TRACKING ... REDIRECT`, any client can make Redis send messages to other
/// connections.
#[test]
fn push_messages_on_a_pooled_connection_are_dropped() {
    let master = FakeMaster::never_answering("GET");
    let (proxy, mut client) = proxy_with_client_using(&master, enable_sharing);
    client.call(&["HELLO", "3"]);
    client.call_ok(&["SET", "a", "1"]);
    client.send(&["GET", "a"]);
    master.await_request("GET a");
    for part in [">2\r\n$10\r\ninvali", "date\r\n*1\r\n$1\r\na\r\n"] {
        master.push(part);
        proxy.settle();
    }
    client.expect_silence("the message is not delivered");
    master.push("$1\r\n1\r\n");
    assert_eq!(client.reply(), "1");
}

#[test]
fn sessions_stay_in_the_pool_when_the_master_changes() {
    let (old, new) = (FakeMaster::start(), FakeMaster::start());
    let (proxy, first) = proxy_with_client_using(&old, enable_sharing);
    let mut clients = vec![first];
    clients.extend((0..20).map(|_| proxy.pinged_client()));
    clients.iter_mut().for_each(|client| client.call_ok(&["CLIENT", "SETNAME", "me"]));
    proxy.set_route(held_route(1, old.addr));
    clients.iter_mut().for_each(|client| client.send(&["SET", "a", "1"]));
    proxy.settle();
    clients[0].expect_silence("the client is held");
    proxy.switch_to(2, new.addr);
    for client in &mut clients {
        assert_eq!(client.reply(), "OK");
    }
    assert_eq!(old.request_count("SET"), 0);
    assert!(new.open_connections() <= 3, "{} connections", new.open_connections());
    assert_eq!(dedicated_count(&proxy), 0);
    assert_eq!(proxy.counters().moved_total, 21);
}

/// A master that has vanished never answers, and never closes the connection.
#[test]
fn an_unanswered_setup_request_ends_when_the_master_changes() {
    let old = FakeMaster::never_answering("HELLO");
    let new = FakeMaster::start();
    let (proxy, mut client) = proxy_with_client_using(&old, enable_sharing);
    client.send(&["HELLO", "3"]);
    old.await_request("HELLO 3");
    proxy.set_route_with_policy(forward_route(2, new.addr), proxy.failover_policy());
    client.expect_cut("the reply is lost");
}
