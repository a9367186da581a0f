//! Clients that read slowly. They get all replies, on connections of their own.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_election::Route;
use hive_proxy::Own;

use super::{own, reasons, share};
use crate::fake::{Act, Client, Data, Fake, planned, request, served_with};
use crate::support::*;

/// Small requests that are sent together. Their replies are small enough for a shared connection.
const TOGETHER: usize = 10;
/// The length of a value, and of the reply with it.
const VALUE: usize = 900;
const REPLY: usize = 6 + VALUE + 2;

/// Others are not delayed by a client that does not read, and it loses nothing.
#[test]
fn a_slow_reader_delays_nobody() {
    let master = Fake::start();
    let (hive, mut other) = served_with(&master, share);
    other.ok(&["SET", "a", &"x".repeat(900)]);
    let mut slow = hive.client();
    let count = 20_000;
    let get = request(&["GET", "a"]);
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
fn fill(hive: &Hive, mut client: &TcpStream, most: usize) -> usize {
    let gets = request(&["GET", "a"]).repeat(TOGETHER);
    // The thread of the proxy answers when it has counted all earlier replies.
    assert_eq!(own(hive), 0);
    let begun = hive.proxy.counters().bytes_down;
    for times in 0..most {
        client.write_all(&gets).expect("write");
        let expected = begun + ((times + 1) * TOGETHER * REPLY) as u64;
        let mut is_slow = false;
        wait_until("the replies are sent, or have no room", || {
            is_slow = hive.proxy.counters().own > 0;
            is_slow || hive.proxy.counters().bytes_down >= expected
        });
        if is_slow {
            assert_eq!(reasons(hive), [Own::Slow]);
            return times;
        }
    }
    most
}

/// The large one comes when there is no room for the small ones before it.
#[test]
fn a_slow_reader_gets_a_large_value_behind_small_ones() {
    let master = Fake::start();
    let (hive, mut other) = served_with(&master, share);
    other.ok(&["SET", "a", &"x".repeat(VALUE)]);
    master.data.lock().expect("no panic").insert("large".into(), "y".repeat(20_000));
    let client = hive.client();
    let room = fill(&hive, &client, usize::MAX);
    drop(client);
    hive.wait_for("it is gone", |counters| counters.clients == 1);
    for times in room.saturating_sub(2)..room + 2 {
        let mut client = Client::new(hive.client());
        let filled = fill(&hive, &client.stream, times);
        let gets = [request(&["GET", "a"]).repeat(TOGETHER), request(&["GET", "large"])].concat();
        client.stream.write_all(&gets).expect("write");
        hive.wait_for("it gets its own connection", |counters| counters.own == 1);
        let small = (filled + 1 + usize::from(filled < times)) * TOGETHER;
        for number in 0..small {
            assert_eq!(client.frame().expect("a reply").len(), VALUE, "{number} of {small}");
        }
        assert_eq!(client.frame().expect("the last reply").len(), 20_000);
        drop(client);
        hive.wait_for("it is gone", |counters| counters.clients == 1);
    }
}

/// The client has taken a part of a reply when the master is lost.
#[test]
fn an_error_never_becomes_a_part_of_a_value() {
    let hangs = Arc::new(AtomicBool::new(false));
    let hung = hangs.clone();
    let master = Fake::with(Data::default(), move |words| {
        (words[0] == "HELLO" && hung.load(Ordering::SeqCst)).then_some(Act::Nothing)
    });
    let (hive, mut other) = served_with(&master, |settings| {
        share(settings);
        settings.hold_timeout = Duration::from_secs(2);
    });
    other.ok(&["SET", "a", &"x".repeat(VALUE)]);
    let mut client = Client::new(hive.client());
    client.call(&["HELLO", "3"]);
    client.call(&["GET", "a"]);
    hangs.store(true, Ordering::SeqCst);
    let full = fill(&hive, &client.stream, usize::MAX);
    hive.route_keeping(Route::Hold, planned(&hive));
    hive.wait_for("it waits for a master", |counters| counters.held > 0);
    hive.wait_for("there is none", |counters| counters.held == 0);
    for number in 0..(full + 1) * TOGETHER {
        assert_eq!(client.frame().expect("a reply"), "x".repeat(VALUE), "{number}");
    }
    assert!(client.frame().expect("an error").starts_with("-MASTERDOWN"));
}
