//! Clients of the pool do not wait for each other: not for paused writes, large values, slow
//! readers or long pipelines. `benches/run proxy --rows beside` measures the remaining delay.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_election::Route;
use hive_proxy::DedicatedReason;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::on_every_server;
use hive_test_support::wait;

use super::{dedicated_count, dedicated_reasons, enable_sharing, shared_proxy_for};
use crate::support::*;

on_every_server!(
    reads_do_not_wait_for_paused_writes,
    a_writer_may_read_while_writes_are_refused,
    a_writer_may_read_while_writes_are_paused,
);

/// This many GETs fit into one chunk, and their replies are small enough for the pool.
const BATCH_SIZE: usize = 10;
const VALUE_LEN: usize = 900;
const REPLY_LEN: usize = "$900\r\n".len() + VALUE_LEN + 2;

/// As without a proxy, `CLIENT PAUSE WRITE` stops only writes.
fn reads_do_not_wait_for_paused_writes(binary: &Path) {
    let server = RedisServer::master(binary);
    let proxy = shared_proxy_for(&server);
    let mut clients = [(); 2].map(|()| proxy.resp_client());
    // Preparing the pool's connection for writes takes a write, which must come before the pause.
    for _ in 0..2 {
        clients.iter_mut().for_each(|client| client.call_ok(&["SET", "a", "1"]));
    }
    let [writer, reader] = &mut clients;
    server.query(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
    writer.send(&["SET", "a", "2"]);
    await_blocked_clients(&server, 1);
    writer.expect_silence("writes are paused");
    (0..50).for_each(|_| assert_eq!(reader.call(&["GET", "a"]), "1"));
    server.query(&["CLIENT", "UNPAUSE"]);
    assert_eq!(writer.reply(), "OK");
    assert_eq!(reader.call(&["GET", "a"]), "2");
    assert_eq!(dedicated_count(&proxy), 0);
}

/// A large value needs a dedicated connection. The barrier for the client's earlier write is a
/// write too, so only a later WAIT may depend on it.
fn a_writer_may_read_while_writes_are_refused(binary: &Path) {
    let server = RedisServer::master(binary);
    let (proxy, large) = (shared_proxy_for(&server), "x".repeat(20_000));
    direct_client(&server).call_ok(&["SET", "large", &large]);
    let mut client = proxy.resp_client();
    client.call_ok(&["SET", "a", "1"]);
    server.query(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert!(client.call(&["SET", "a", "2"]).starts_with("-NOREPLICAS"));
    assert_eq!(client.call(&["GET", "large"]), large);
    assert_eq!(dedicated_count(&proxy), 1);
    client.send(&["WAIT", "0", "0"]);
    client.expect_cut("the barrier was refused, so WAIT would miss the first write");
}

fn a_writer_may_read_while_writes_are_paused(binary: &Path) {
    let server = RedisServer::master(binary);
    let (proxy, large) = (shared_proxy_for(&server), "x".repeat(20_000));
    direct_client(&server).call_ok(&["SET", "large", &large]);
    let mut client = proxy.resp_client();
    client.call_ok(&["SET", "a", "1"]);
    server.query(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
    assert_eq!(client.call(&["GET", "large"]), large);
    assert_eq!(dedicated_count(&proxy), 1);
    // A new client needs new pooled connections, and its write succeeds after the pause.
    let mut new = proxy.resp_client();
    new.call_ok(&["SELECT", "1"]);
    new.send(&["SET", "a", "2"]);
    new.expect_silence("writes are paused");
    server.query(&["CLIENT", "UNPAUSE"]);
    assert_eq!(new.reply(), "OK");
    assert_eq!(client.call(&["WAIT", "0", "0"]), "0");
    assert_eq!(dedicated_count(&proxy), 1);
}

/// A value of 500 MB would block a pooled connection for seconds.
#[test]
fn other_clients_do_not_wait_behind_a_large_value() {
    let master = FakeMaster::with_rule(|args| {
        let is_large = args.get(1).is_some_and(|key| key == "large");
        is_large.then(|| FakeAction::Reply("$500000000\r\nbegins".to_owned()))
    });
    let (proxy, mut other) = proxy_with_client_using(&master, enable_sharing);
    let mut waiting_client = proxy.pinged_client();
    assert_eq!(other.call(&["GET", "a"]), "nil");
    waiting_client.send(&["GET", "large"]);
    proxy.wait_for("the client gets a dedicated connection", |c| c.dedicated == 1);
    assert_eq!(other.call(&["GET", "a"]), "nil");
    assert_eq!(dedicated_count(&proxy), 1);
}

/// Redis executes all requests that have arrived on one connection before it reads the next one. So
/// while the pool is in use, the proxy forwards a long pipeline in small parts.
#[test]
fn a_long_pipeline_leaves_turns_to_others() {
    const PIPELINE_LEN: usize = 2_000;
    let get = encode_request(&["GET", "a"]);
    // The last case is a pool whose clients have been idle for longer than the window.
    for (uses_pool, window, is_throttled) in
        [(true, HOUR, true), (false, HOUR, false), (true, Duration::ZERO, false)]
    {
        let master = FakeMaster::pausing("GET");
        let proxy = TestProxy::forwarding_with(master.addr, |settings| {
            enable_sharing(settings);
            settings.timers.pool_busy_window = window;
            // The origin counts as the time of a batch, so it has to be outside the window.
            settings.origin -= window;
        });
        // The first pipeline shows the proxy what kind of client this is.
        let mut long = proxy.resp_client();
        long.send_pipeline(&[&["PING"][..]; 100]);
        (0..100).for_each(|_| assert_eq!(long.reply(), "PONG"));
        let mut small = uses_pool.then(|| proxy.pinged_client());
        assert_eq!(dedicated_reasons(&proxy), [DedicatedReason::Large]);

        let before = proxy.counters().bytes_up;
        let forwarded = || (proxy.counters().bytes_up - before) as usize / get.len();
        long.stream.write_all(&get.repeat(PIPELINE_LEN)).unwrap();
        master.await_request("GET a");
        if is_throttled {
            wait::until("the proxy waits for replies", || proxy.is_quiet());
            assert!(forwarded() < PIPELINE_LEN / 4, "{} requests at once", forwarded());
        } else {
            wait::until("the whole pipeline is forwarded", || forwarded() == PIPELINE_LEN);
        }
        if let Some(small) = &mut small {
            assert_eq!(small.call(&["PING"]), "PONG");
        }
        master.resume();
        (0..PIPELINE_LEN).for_each(|_| assert_eq!(long.reply(), "nil"));
    }
}

#[test]
fn a_slow_reader_delays_no_other_client_and_loses_nothing() {
    const REQUESTS: usize = 5_000;
    let master = FakeMaster::start();
    let (proxy, mut other) = proxy_with_client_using(&master, enable_sharing);
    master.set("a", "x".repeat(VALUE_LEN));
    let slow = dial_with_small_buffers(proxy.addr());
    std::thread::scope(|scope| {
        let get = encode_request(&["GET", "a"]);
        let mut writer = &slow;
        scope.spawn(move || (0..REQUESTS).for_each(|_| writer.write_all(&get).unwrap()));
        proxy.wait_for("the client gets a dedicated connection", |c| c.dedicated == 1);
        (0..200).for_each(|_| assert_eq!(other.call(&["PING"]), "PONG"));
        let mut bytes = vec![0; REQUESTS * REPLY_LEN];
        (&slow).read_exact(&mut bytes).unwrap();
        assert!(bytes.chunks(REPLY_LEN).all(|reply| reply.starts_with(b"$900\r\nx")));
    });
}

/// Sends up to `max_batches` of GETs without reading, and stops when the replies no longer fit into
/// the socket. Returns the number of batches whose replies did fit.
fn fill_socket_buffer(proxy: &TestProxy, mut client: &TcpStream, max_batches: usize) -> usize {
    let gets = encode_request(&["GET", "a"]).repeat(BATCH_SIZE);
    // The worker has counted all earlier replies when it has listed its clients.
    assert_eq!(dedicated_count(proxy), 0);
    let bytes_before = proxy.counters().bytes_down;
    for batch in 0..max_batches {
        client.write_all(&gets).unwrap();
        let expected = bytes_before + ((batch + 1) * BATCH_SIZE * REPLY_LEN) as u64;
        let mut is_slow = false;
        wait::until("the replies are sent, or the client's socket is full", || {
            is_slow = proxy.counters().dedicated > 0;
            is_slow || proxy.counters().bytes_down >= expected
        });
        if is_slow {
            assert_eq!(dedicated_reasons(proxy), [DedicatedReason::Slow]);
            return batch;
        }
    }
    max_batches
}

/// The large value arrives at about the moment when the small ones no longer fit into the socket.
#[test]
fn a_slow_reader_gets_a_large_value_behind_small_ones() {
    let master = FakeMaster::start();
    let (proxy, mut other) = proxy_with_client_using(&master, enable_sharing);
    other.call_ok(&["SET", "a", &"x".repeat(VALUE_LEN)]);
    master.set("large", "y".repeat(20_000));
    let client = dial_with_small_buffers(proxy.addr());
    let capacity = fill_socket_buffer(&proxy, &client, usize::MAX);
    drop(client);
    proxy.wait_for("the client has left", |c| c.clients == 1);
    for batches in capacity.saturating_sub(2)..capacity + 2 {
        let mut client = RespClient::new(dial_with_small_buffers(proxy.addr()));
        let filled = fill_socket_buffer(&proxy, &client.stream, batches);
        let gets =
            [encode_request(&["GET", "a"]).repeat(BATCH_SIZE), encode_request(&["GET", "large"])]
                .concat();
        client.stream.write_all(&gets).unwrap();
        proxy.wait_for("the client gets a dedicated connection", |c| c.dedicated == 1);
        let small = (filled + 1 + usize::from(filled < batches)) * BATCH_SIZE;
        for number in 0..small {
            assert_eq!(client.reply().len(), VALUE_LEN, "{number} of {small}");
        }
        assert_eq!(client.reply().len(), 20_000);
        drop(client);
        proxy.wait_for("the client has left", |c| c.clients == 1);
    }
}

/// The client has received a part of a reply when the master is lost. The unanswered HELLO keeps
/// the rest of that reply in the session, which waits for its dedicated connection.
#[test]
fn an_error_never_becomes_a_part_of_a_value() {
    let hangs = Arc::new(AtomicBool::new(false));
    let hung = hangs.clone();
    let master = FakeMaster::with_rule(move |args| {
        (args[0] == "HELLO" && hung.load(Ordering::SeqCst)).then_some(FakeAction::NoReply)
    });
    let (proxy, mut other) = proxy_with_client_using(&master, |settings| {
        enable_sharing(settings);
        set_short_hold_timeout(settings);
    });
    other.call_ok(&["SET", "a", &"x".repeat(VALUE_LEN)]);
    let mut client = RespClient::new(dial_with_small_buffers(proxy.addr()));
    client.call(&["HELLO", "3"]);
    client.call(&["GET", "a"]);
    hangs.store(true, Ordering::SeqCst);
    let full = fill_socket_buffer(&proxy, &client.stream, usize::MAX);
    proxy.set_route_with_policy(Route::Hold, proxy.switchover_policy());
    proxy.settle();
    std::thread::sleep(SHORT_HOLD_TIMEOUT);
    proxy.wait_for("the hold has timed out", |c| c.held == 0);
    for number in 0..(full + 1) * BATCH_SIZE {
        assert_eq!(client.reply(), "x".repeat(VALUE_LEN), "{number}");
    }
    assert!(client.reply().starts_with("-MASTERDOWN"));
}
