//! Limits on clients: `--max-clients`, `--max-clients-per-user`, and the limit on open files.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use hive_proxy::protocol::CloseReason;
use hive_test_support::servers::find_redis;
use hive_test_support::wait;

use crate::support::*;

/// Clients recognize the first part as the error of Redis, and the rest names the flag.
#[track_caller]
fn assert_user_is_limited(reply: String) {
    assert!(reply.starts_with(MAX_CLIENTS_ERROR.trim_end()), "{reply}");
    assert!(reply.contains("--max-clients-per-user"), "{reply}");
}

#[test]
fn one_client_too_many_gets_an_error() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.max_clients = 3);
    let clients: Vec<_> = (0..3).map(|_| proxy.client()).collect();
    clients.iter().for_each(ping);
    let mut fourth = proxy.client();
    fourth.write_all(b"PING\r\n").unwrap();
    assert_eq!(read_all(&fourth), MAX_CLIENTS_ERROR);
    clients.iter().for_each(ping);
    drop(clients);
    proxy.wait_for("a slot is free", |c| c.clients == 0);
    ping(&proxy.client());
    let counters = proxy.counters();
    assert_eq!((counters.accepted_total, counters.refused_total), (5, 1));
}

/// The lower of the two limits applies, and connected clients stay.
#[test]
fn a_second_limit_can_be_set_at_any_time() {
    let server = TestServer::echo();
    let proxy = TestProxy::forwarding_with(server.addr, |settings| settings.max_clients = 3);
    let clients = [proxy.client(), proxy.client()];
    clients.iter().for_each(ping);
    let assert_next_is_refused = || assert_eq!(read_all(&proxy.client()), MAX_CLIENTS_ERROR);
    proxy.set_client_limit(Some(1));
    assert_next_is_refused();
    clients.iter().for_each(ping);
    proxy.set_client_limit(Some(10));
    ping(&proxy.client());
    proxy.wait_for("the client has left", |c| c.clients == 2);
    proxy.settle();
    proxy.set_client_limit(None);
    let third = proxy.client();
    ping(&third);
    assert_next_is_refused();
    assert_eq!(proxy.counters().attached, 3);
    drop((clients, third));
    proxy.wait_for("all clients have left", |c| (c.clients, c.attached) == (0, 0));
}

#[test]
fn held_clients_count_towards_the_limit() {
    let proxy = TestProxy::start_with(|settings| settings.max_clients = 2);
    let _held = (proxy.client(), proxy.client());
    proxy.wait_for("both clients are held", |c| c.held == 2);
    assert_eq!(read_all(&proxy.client()), MAX_CLIENTS_ERROR);
}

/// Connects a client, and returns it with the reply to its first request.
fn connect_and_call(proxy: &TestProxy, args: &[&str]) -> (RespClient, String) {
    let mut client = proxy.resp_client();
    let reply = client.call(args);
    (client, reply)
}

#[test]
fn one_user_cannot_take_the_slots_of_another() {
    let master = FakeMaster::start();
    let (proxy, first) =
        proxy_with_client_using(&master, |settings| settings.max_clients_per_user = 2);
    let log_in = |name: &str| connect_and_call(&proxy, &["AUTH", name, "a-password"]);
    let both = [log_in("shop"), log_in("shop")];
    assert!(both.iter().all(|(_, reply)| reply == "OK"));
    let (third, reply) = log_in("shop");
    assert_user_is_limited(reply);
    third.expect_closed();
    let (mut jobs, reply) = log_in("jobs");
    assert_eq!(reply, "OK", "each user has its own slots");
    assert_eq!(jobs.call(&["PING"]), "PONG");
    let (second, reply) = connect_and_call(&proxy, &["PING"]);
    assert_eq!(reply, "PONG");
    // The user `default` has two clients.
    assert_user_is_limited(connect_and_call(&proxy, &["SET", "a", "1"]).1);
    assert_eq!(master.request_count("SET"), 0, "a refused request is not executed");
    let counters = proxy.counters();
    assert_eq!((counters.over_user_limit_total, counters.refused_total), (2, 0));
    drop((both, first, second, third));
    proxy.wait_for("the clients have left", |c| c.clients == 1);
    proxy.settle();
    assert_eq!(log_in("shop").1, "OK");
}

/// Libraries send several requests at once to set up a connection, and expect a reply to each.
#[test]
fn every_request_of_a_refused_client_gets_the_error() {
    let master = FakeMaster::start();
    let (proxy, _first) =
        proxy_with_client_using(&master, |settings| settings.max_clients_per_user = 1);
    let mut refused = proxy.resp_client();
    let setup = [
        &["AUTH", "default", "a-password"][..],
        &["CLIENT", "SETINFO", "LIB-NAME", "x"],
        &["SELECT", "1"],
    ];
    refused.send_pipeline(&setup);
    for _ in setup {
        assert_user_is_limited(refused.reply());
    }
    refused.expect_closed();
}

#[test]
fn another_login_takes_a_slot_of_the_new_user_and_frees_the_old_one() {
    let master = FakeMaster::start();
    let (proxy, _first) =
        proxy_with_client_using(&master, |settings| settings.max_clients_per_user = 1);
    let (mut one, reply) = connect_and_call(&proxy, &["HELLO", "3", "AUTH", "shop", "a-password"]);
    assert!(reply.starts_with('['), "{reply}");
    assert_user_is_limited(connect_and_call(&proxy, &["AUTH", "shop", "a-password"]).1);
    one.call_ok(&["AUTH", "jobs", "a-password"]);
    let (mut two, reply) = connect_and_call(&proxy, &["AUTH", "shop", "a-password"]);
    assert_eq!(reply, "OK");
    assert_user_is_limited(two.call(&["AUTH", "jobs", "a-password"]));
    assert_eq!(one.call(&["PING"]), "PONG");
}

#[test]
fn a_moved_session_keeps_its_slot() {
    let [one, two] = [FakeMaster::start(), FakeMaster::start()];
    let (proxy, _first) =
        proxy_with_client_using(&one, |settings| settings.max_clients_per_user = 1);
    let (mut shop, _) = connect_and_call(&proxy, &["AUTH", "shop", "a-password"]);
    proxy.switch_to(2, two.addr);
    assert_user_is_limited(connect_and_call(&proxy, &["AUTH", "shop", "a-password"]).1);
    assert_eq!(shop.call(&["PING"]), "PONG");
    assert_user_is_limited(connect_and_call(&proxy, &["AUTH", "shop", "a-password"]).1);
}

/// Waits until the child has used up its descriptors and all of its threads sleep. A thread that
/// retried without a pause would never sleep.
fn await_sleep_without_descriptors(child: &ChildProxy) {
    let dir = format!("/proc/{}", child.process.id());
    let threads = || std::fs::read_dir(format!("{dir}/task")).unwrap().flatten();
    let is_sleeping = |task: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap();
        stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('S'))
    };
    // The limit applies to the numbers of descriptors. The child may have inherited higher ones.
    let is_open = |fd| Path::new(&format!("{dir}/fd/{fd}")).is_symlink();
    wait::until("the proxy has no free descriptor", || (0..FEW_FILES).all(is_open));
    // Each check is one sample. Several of them also notice a proxy that sleeps only rarely.
    for _ in 0..10 {
        wait::until("the proxy sleeps", || threads().all(is_sleeping));
    }
}

#[test]
fn without_descriptors_new_clients_wait_and_the_proxy_does_not_spin() {
    let mut child = ChildProxy::with_few_files(false);
    let mut clients: Vec<_> = (0..100).map(|_| dial(child.addr)).collect();
    await_sleep_without_descriptors(&child);
    expect_silence(&clients[99], "the client waits in the queue of the listener");
    drop(clients.drain(..70));
    child.run("refuse told to");
    for client in &clients {
        assert_eq!(read_all(client), "-MASTERDOWN told to\r\n");
    }
}

/// The descriptors are lacking both for new clients and for their connections to the master.
#[test]
fn without_descriptors_connected_clients_are_served() {
    let (server, mut child) = (TestServer::echo(), ChildProxy::with_few_files(false));
    child.forward_to(server.addr);
    let served: Vec<_> = (0..10).map(|_| dial(child.addr)).collect();
    served.iter().for_each(ping);
    for round in 1..=5 {
        let mut waiting: Vec<_> = (0..60).map(|_| dial(child.addr)).collect();
        await_sleep_without_descriptors(&child);
        served.iter().for_each(ping);
        expect_silence(&waiting[59], "the client waits in the queue of the listener");
        drop(waiting.drain(..55));
        waiting.iter().for_each(ping);
        assert!(server.accepted() >= 10 + 5 * round, "{} connections", server.accepted());
    }
    served.iter().for_each(ping);
}

/// The proxy copies a blocking command for the next master. All copies together would take 120 MB.
#[test]
fn the_buffers_of_all_clients_share_one_budget() {
    let Some(binary) = find_redis() else { return };
    hive_test_support::process::raise_open_files();
    let server = hive_test_support::redis_server::RedisServer::master(&binary);
    let mut proxy = ChildProxy::start(&mut std::process::Command::new("env"), true);
    proxy.forward_to(server.socket_addr());
    let key = "k".repeat(60_000);
    let block = |_| {
        let mut client = RespClient::new(dial(proxy.addr));
        client.send(&["BLPOP", &key, "0"]);
        client
    };
    let clients: Vec<RespClient> = (0..2000).map(block).collect();
    await_blocked_clients(&server, clients.len());
    assert!(proxy.resident_mib() < 64, "{} MiB", proxy.resident_mib());
}

/// Each client waits for a reply, and has sent 60 KB of further requests whose replies it never
/// reads. All requests together would take 90 MB.
#[test]
fn pooled_clients_that_do_not_read_share_the_budget_too() {
    let Some(binary) = find_redis() else { return };
    hive_test_support::process::raise_open_files();
    let server = hive_test_support::redis_server::RedisServer::master(&binary);
    let mut proxy = ChildProxy::sharing();
    proxy.forward_to(server.socket_addr());
    let mut clients: Vec<_> =
        (0..1500).map(|_| RespClient::new(dial_with_small_buffers(proxy.addr))).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.call(&["PING"]), "PONG"));
    server.freeze();
    clients.iter_mut().for_each(|client| client.send(&["PING"]));
    proxy.run("settle");
    let requests = encode_request(&["ECHO", &"x".repeat(1000)]).repeat(60);
    clients.iter_mut().for_each(|client| client.stream.write_all(&requests).unwrap());
    proxy.run("settle");
    assert!(proxy.resident_mib() < 56, "requests take {} MiB", proxy.resident_mib());
    server.thaw();
    wait::until("Redis has answered most requests", || {
        server.info_field("total_net_output_bytes").parse::<u64>().unwrap() > 75_000_000
    });
    assert!(proxy.resident_mib() < 56, "replies take {} MiB", proxy.resident_mib());
}

/// What the kernel holds for a proxy, in MiB: data from the master that the proxy has not read, and
/// data that its clients have not taken.
fn queued_mib(proxy: SocketAddr, master: SocketAddr) -> u64 {
    let [proxy, master] = [proxy, master].map(|addr| {
        let SocketAddr::V4(addr) = addr else { panic!("{addr} is no IPv4 address") };
        format!("{:08X}:{:04X}", u32::from_ne_bytes(addr.ip().octets()), addr.port())
    });
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let own = rows.filter(|row| row[1] == proxy || row[2] == master);
    let queues = own.flat_map(|row| row[4].split(':'));
    queues.map(|bytes| u64::from_str_radix(bytes, 16).unwrap()).sum::<u64>() >> 20
}

fn ask_without_reading(proxy: &TestProxy) -> RespClient {
    let mut client = RespClient::new(dial_with_small_buffers(proxy.addr()));
    client.send(&["GET", "a"]);
    // Waits for the beginning of the reply, or for the end of the connection.
    let _ = client.stream.peek(&mut [0]);
    client
}

/// Without a limit, the kernel would hold the whole reply of each client, 1 GiB in all.
#[test]
fn the_socket_buffers_of_clients_that_do_not_read_are_limited() {
    let Some(binary) = find_redis() else { return };
    hive_test_support::process::raise_open_files();
    let server = hive_test_support::redis_server::RedisServer::master(&binary);
    let value = "x".repeat(1 << 20);
    server.query(&["SET", "a", &value]);
    let proxy = TestProxy::forwarding_with(server.socket_addr(), disable_sharing);
    let ask = |_| ask_without_reading(&proxy);
    let mut stalled: Vec<RespClient> = (0..1000).map(ask).collect();
    wait::until("the sessions above the budget are closed", || {
        proxy.cut_count(CloseReason::Outstanding) >= 600
    });
    let queued = queued_mib(proxy.addr(), server.socket_addr());
    assert!((1..128).contains(&queued), "{queued} MiB");

    // Slow clients within the budget are served, and those that leave give their share back.
    stalled.truncate(1);
    wait::until("the others have left", || proxy.list_clients(10).clients.len() == 1);
    stalled.extend((0..10).map(ask));
    stalled.iter_mut().for_each(|client| assert!(client.reply() == value));
}

#[test]
fn the_limit_for_stalled_clients_can_be_switched_off() {
    let Some(binary) = find_redis() else { return };
    hive_test_support::process::raise_open_files();
    let server = hive_test_support::redis_server::RedisServer::master(&binary);
    let value = "x".repeat(256 << 10);
    server.query(&["SET", "a", &value]);
    for is_limited in [true, false] {
        let proxy = TestProxy::forwarding_with(server.socket_addr(), |settings| {
            disable_sharing(settings);
            settings.limit_stalled_clients = is_limited;
        });
        let mut stalled: Vec<_> = (0..600).map(|_| ask_without_reading(&proxy)).collect();
        if is_limited {
            wait::until("a session is closed", || proxy.cut_count(CloseReason::Outstanding) > 0);
        } else {
            stalled.iter_mut().for_each(|client| assert!(client.reply() == value));
        }
    }
}

/// The master disconnects two clients in the middle of their requests, as Redis does at
/// `maxmemory-clients`. Returns the second client, which still waits, and when its request was sent.
fn disconnect_in_a_burst() -> (FakeMaster, TestProxy, RespClient, Instant) {
    let master = FakeMaster::with_rule(|args| (args[0] == "HGETALL").then_some(FakeAction::Close));
    let proxy = TestProxy::forwarding_with(master.addr, |settings| {
        (settings.threads, settings.shared_pool) = (1, false);
    });
    let (mut first, mut second) = (proxy.pinged_client(), proxy.pinged_client());
    first.send(&["HGETALL", "large"]);
    first.expect_eof();
    let sent = Instant::now();
    second.send(&["HGETALL", "large"]);
    master.await_no_connections();
    second.expect_silence("the client must not repeat its request yet");
    (master, proxy, second, sent)
}

const MIN_RETRY_DELAY: Duration = Duration::from_secs(4);

#[test]
fn clients_that_are_disconnected_together_learn_it_later() {
    let (_master, proxy, client, sent) = disconnect_in_a_burst();
    proxy.pinged_client();
    client.expect_eof();
    assert!(sent.elapsed() >= MIN_RETRY_DELAY);
    drop(client);
    proxy.wait_for("all clients have left", |c| c.clients == 0);
}

#[test]
fn clients_of_a_replaced_master_learn_it_at_once() {
    let (_master, proxy, client, sent) = disconnect_in_a_burst();
    proxy.switch_to(2, FakeMaster::start().addr);
    client.expect_eof();
    assert!(sent.elapsed() < MIN_RETRY_DELAY);
}
