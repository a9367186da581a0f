//! Clients that read slowly. They get all replies, on connections of their own.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_election::Route;
use hive_proxy::DedicatedReason;
use hive_test_support::wait;

use super::{dedicated_count, dedicated_reasons, enable_sharing};
use crate::fake::{
    FakeAction, FakeMaster, Keyspace, RespClient, encode_request, proxy_with_client_using,
    switchover_policy,
};
use crate::support::*;

/// Small requests that are sent together. Their replies are small enough for a shared connection.
const BATCH_SIZE: usize = 10;
/// The length of a value, and of the reply with it.
const VALUE_LEN: usize = 900;
const REPLY_LEN: usize = 6 + VALUE_LEN + 2;

/// Others are not delayed by a client that does not read, and it loses nothing.
#[test]
fn a_slow_reader_delays_nobody() {
    let master = FakeMaster::start();
    let (hive, mut other) = proxy_with_client_using(&master, enable_sharing);
    other.call_ok(&["SET", "a", &"x".repeat(900)]);
    let mut slow = hive.client();
    let count = 20_000;
    let get = encode_request(&["GET", "a"]);
    std::thread::scope(|scope| {
        let mut writer = slow.try_clone().expect("a second handle");
        scope.spawn(move || (0..count).for_each(|_| writer.write_all(&get).expect("write")));
        (0..200).for_each(|_| assert_eq!(other.call(&["PING"]), "PONG"));
        let mut bytes = vec![0; count * (6 + 900 + 2)];
        slow.read_exact(&mut bytes).expect("all replies");
        assert!(bytes.chunks(908).all(|reply| reply.starts_with(b"$900\r\nx")));
    });
}

/// Lets a client send requests and read nothing, until not all replies have found room. `most`: the largest number of
/// times. Returns how often all had.
fn fill_socket_buffer(hive: &TestProxy, mut client: &TcpStream, max_batches: usize) -> usize {
    let gets = encode_request(&["GET", "a"]).repeat(BATCH_SIZE);
    // The thread of the proxy answers when it has counted all earlier replies.
    assert_eq!(dedicated_count(hive), 0);
    let bytes_before = hive.proxy.counters().bytes_down;
    for times in 0..max_batches {
        client.write_all(&gets).expect("write");
        let expected = bytes_before + ((times + 1) * BATCH_SIZE * REPLY_LEN) as u64;
        let mut is_slow = false;
        wait::until("the replies are sent, or have no room", || {
            is_slow = hive.proxy.counters().dedicated > 0;
            is_slow || hive.proxy.counters().bytes_down >= expected
        });
        if is_slow {
            assert_eq!(dedicated_reasons(hive), [DedicatedReason::Slow]);
            return times;
        }
    }
    max_batches
}

/// The large one comes when there is no room for the small ones before it.
#[test]
fn a_slow_reader_gets_a_large_value_behind_small_ones() {
    let master = FakeMaster::start();
    let (hive, mut other) = proxy_with_client_using(&master, enable_sharing);
    other.call_ok(&["SET", "a", &"x".repeat(VALUE_LEN)]);
    master.data.lock().expect("no panic").insert("large".into(), "y".repeat(20_000));
    let client = hive.client();
    let capacity = fill_socket_buffer(&hive, &client, usize::MAX);
    drop(client);
    hive.wait_for("it is gone", |counters| counters.clients == 1);
    for times in capacity.saturating_sub(2)..capacity + 2 {
        let mut client = RespClient::new(hive.client());
        let filled = fill_socket_buffer(&hive, &client.stream, times);
        let gets =
            [encode_request(&["GET", "a"]).repeat(BATCH_SIZE), encode_request(&["GET", "large"])]
                .concat();
        client.stream.write_all(&gets).expect("write");
        hive.wait_for("it gets its own connection", |counters| counters.dedicated == 1);
        let small = (filled + 1 + usize::from(filled < times)) * BATCH_SIZE;
        for number in 0..small {
            assert_eq!(
                client.read_frame().expect("a reply").len(),
                VALUE_LEN,
                "{number} of {small}"
            );
        }
        assert_eq!(client.read_frame().expect("the last reply").len(), 20_000);
        drop(client);
        hive.wait_for("it is gone", |counters| counters.clients == 1);
    }
}

/// The client has taken a part of a reply when the master is lost.
#[test]
fn an_error_never_becomes_a_part_of_a_value() {
    let hangs = Arc::new(AtomicBool::new(false));
    let hung = hangs.clone();
    let master = FakeMaster::start_with(Keyspace::default(), move |args| {
        (args[0] == "HELLO" && hung.load(Ordering::SeqCst)).then_some(FakeAction::NoReply)
    });
    let (hive, mut other) = proxy_with_client_using(&master, |settings| {
        enable_sharing(settings);
        settings.hold_timeout = Duration::from_secs(2);
    });
    other.call_ok(&["SET", "a", &"x".repeat(VALUE_LEN)]);
    let mut client = RespClient::new(hive.client());
    client.call(&["HELLO", "3"]);
    client.call(&["GET", "a"]);
    hangs.store(true, Ordering::SeqCst);
    let full = fill_socket_buffer(&hive, &client.stream, usize::MAX);
    hive.set_route_with_policy(Route::Hold, switchover_policy(&hive));
    hive.wait_for("it waits for a master", |counters| counters.held > 0);
    hive.wait_for("there is none", |counters| counters.held == 0);
    for number in 0..(full + 1) * BATCH_SIZE {
        assert_eq!(client.read_frame().expect("a reply"), "x".repeat(VALUE_LEN), "{number}");
    }
    assert!(client.read_frame().expect("an error").starts_with("-MASTERDOWN"));
}
