//! Planned changes: a hold that waits for replies, requests that the old master did not do, and
//! clients that notice nothing.

mod blocked;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_election::Keep;
use hive_proxy::Why;

use crate::fake::*;
use crate::pair::cut;
use crate::support::*;

/// A hold waits for replies for 50 ms.
const GIVES_UP: Duration = Duration::from_millis(45);

/// A client with a request to send does not wait until all other sessions have left the old master.
#[test]
fn who_waits_goes_first() {
    let old = Fake::start();
    let left = old.gauge();
    let seen = Arc::new(AtomicUsize::new(0));
    let record = seen.clone();
    let new = Fake::with(Data::default(), move |words| {
        if words[0] == "INCR" {
            record.store(left.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        None
    });
    let (hive, mut client) = served_with(&old, |settings| {
        (settings.threads, settings.share) = (1, false);
    });
    let crowd: Vec<_> = (0..crowd(10).min(1_000)).map(|_| answered(&hive)).collect();
    hive.route(held(1, old.server.addr));
    client.send(&["INCR", "count"]);
    // The only worker has seen the request when it holds a client that came later.
    let _later = hive.client();
    hive.wait_for("the later client is held", |it| it.held == 1);
    hive.route_keeping(forward(2, new.server.addr), planned(&hive));
    assert_eq!(client.frame().unwrap(), "1");
    let seen = seen.load(Ordering::SeqCst);
    println!("{seen} of {} had not let go yet", crowd.len());
    assert!(seen > 0, "it went last");
}

/// A hold is confirmed when the replies are out.
#[test]
fn a_hold_waits_for_replies_but_not_for_long() {
    let next = Fake::start();
    // A client with an open request, and how long the hold took. The master answers after `by` milliseconds.
    let hold = |by| {
        let master = Fake::with(Data::default(), move |words| {
            (words[0] == "SET").then_some(Act::Late(Duration::from_millis(by)))
        });
        let (hive, mut client) = served(&master);
        client.send(&["SET", "key", "value"]);
        master.await_asked("SET key value");
        let took = hive.route(held(1, master.server.addr));
        (hive, client, master, took)
    };
    // On a busy machine, the reply may be too late.
    let in_time = (0..10).any(|_| {
        let (hive, mut client, _master, took) = hold(20);
        if took >= GIVES_UP {
            return false;
        }
        client.stream.set_nonblocking(true).unwrap();
        assert_eq!(client.frame().unwrap(), "OK", "it came before the confirmation");
        client.stream.set_nonblocking(false).unwrap();
        hive.route_keeping(forward(2, next.server.addr), planned(&hive));
        assert_eq!(client.call(&["PING"]), "PONG");
        true
    });
    assert!(in_time, "the reply does not end the wait");

    let (hive, mut client, _master, took) = hold(2_000);
    assert!(took >= GIVES_UP && took < Duration::from_secs(1), "{took:?}");
    hive.route_keeping(forward(2, next.server.addr), planned(&hive));
    client.expect_cut("it is unknown what was done");
    assert_eq!(cut(&hive.proxy.counters(), Why::Outstanding), 1);
}

/// A master that is busy answers after the hold. The next master has all that it had, so its client gets that answer, and
/// no other one waits for it.
#[test]
fn a_late_reply_goes_out_after_a_switchover() {
    const LATE: Duration = Duration::from_millis(300);
    for refuses in [false, true] {
        let old = Fake::with(Data::default(), move |words| match &*words[0] {
            "SET" if refuses => {
                std::thread::sleep(LATE);
                Some(Act::Say(READONLY.into()))
            }
            "SET" => Some(Act::Late(LATE)),
            _ => None,
        });
        let new = Fake::start();
        let (hive, mut client) = served(&old);
        client.send(&["SET", "key", "value"]);
        old.await_asked("SET key value");
        hive.route(held(1, old.server.addr));
        let ((), took) = timed(|| {
            hive.route_keeping(forward(2, new.server.addr), Keep::Whole);
            answered(&hive);
        });
        assert!(took < Duration::from_millis(200), "{took:?}");
        assert_eq!(client.frame().unwrap(), "OK");
        assert_eq!(client.call(&["INCR", "count"]), "1");
        let sent = new.asked().contains(&"SET key value".to_owned());
        assert_eq!(sent, refuses, "it is executed once");
        let counters = hive.proxy.counters();
        assert_eq!((counters.moved_total, counters.cut_total), (1, 0), "{:?}", counters.cut);
    }
}

/// The client reads slowly, so that the proxy has replies for it when the master changes.
#[test]
fn a_slow_client_gets_all_replies_after_a_switchover() {
    // The proxy receives a small value at once, and a large one in parts.
    for (size, whole) in [(20_000, false), (20_000, true), (300_000, true)] {
        let (old, new) = (Fake::start(), Fake::start());
        let (hive, mut client) = served_with(&old, own_connections);
        socket2::SockRef::from(&client.stream).set_recv_buffer_size(64 * 1024).unwrap();
        let value = "x".repeat(size);
        client.ok(&["SET", "key", &value]);
        let reply = (format!("${size}\r\n").len() + size + 2) as u64;
        let (mut asked, begun) = (0, hive.proxy.counters().bytes_down);
        let mut is_full = false;
        while !is_full {
            client.send(&["GET", "key"]);
            asked += 1;
            let sent = || hive.proxy.counters().bytes_down - begun;
            let mut last = (sent(), Instant::now());
            wait_until("the reply is sent, or has no room", || {
                if sent() != last.0 {
                    last = (sent(), Instant::now());
                }
                is_full = last.1.elapsed() > Duration::from_millis(200);
                is_full || last.0 == asked * reply
            });
        }
        hive.route(held(1, old.server.addr));
        let keep = if whole { Keep::Whole } else { planned(&hive) };
        hive.route_keeping(forward(2, new.server.addr), keep);
        for number in 1..=asked {
            let frame = client.frame().unwrap_or_else(|error| panic!("{number}: {error}"));
            assert!(frame == value, "{number} of {asked}: {} bytes", frame.len());
        }
        assert_eq!(client.call(&["GET", "key"]), "nil", "the new master has other data");
        let counters = hive.proxy.counters();
        assert_eq!((counters.moved_total, counters.cut_total), (1, 0), "{:?}", counters.cut);
    }
}

/// Otherwise it would count replicas that still receive earlier writes.
#[test]
fn the_next_master_hears_of_earlier_writes_before_wait() {
    for (shares, refuses) in [(false, false), (false, true), (true, false)] {
        let old = Fake::start();
        let new = Fake::with(Data::default(), move |words| {
            (refuses && words[0] == "SWAPDB").then(|| Act::Say("-NOPERM no\r\n".into()))
        });
        let (hive, mut client) = served_with(&old, |settings| settings.share = shares);
        client.ok(&["SET", "key", "value"]);
        hive.route_keeping(forward(2, new.server.addr), planned(&hive));
        client.ok(&["WAIT", "1", "100"]);
        client.ok(&["WAIT", "1", "200"]);
        let mut asked = new.asked();
        // A client that shared connections first finds out whether it gets its own.
        asked.retain(|asked| asked != "RESET");
        assert_eq!(asked, ["SWAPDB 0 0", "WAIT 1 100", "WAIT 1 200"], "{shares} {refuses}");
        assert_eq!(hive.proxy.counters().cut_total, 0);
    }
}

#[test]
fn an_old_master_that_does_not_answer_is_not_waited_for_forever() {
    let old = Fake::with(Data::default(), |words| (words[0] == "SET").then_some(Act::Nothing));
    let new = Fake::start();
    let (hive, mut client) = served(&old);
    client.send(&["SET", "key", "value"]);
    old.await_asked("SET key value");
    hive.route(held(1, old.server.addr));
    hive.route_keeping(forward(2, new.server.addr), Keep::Whole);
    client.expect_cut("it is unknown what was done");
    assert_eq!(cut(&hive.proxy.counters(), Why::Outstanding), 1);
}

#[test]
fn a_hold_that_ends_is_confirmed_with_what_ends_it() {
    let master = Fake::with(Data::default(), |words| (words[0] == "SET").then_some(Act::Nothing));
    let (hive, mut client) = served(&master);
    client.send(&["SET", "key", "value"]);
    master.await_asked("SET key value");
    let (held, forward) = (held(1, master.server.addr), forward(1, master.server.addr));
    let rounds = (0..20).flat_map(|_| [held.clone(), forward.clone()]);
    let ((), took) = timed(|| hive.burst(rounds));
    assert!(took < Duration::from_millis(500), "{took:?}");
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// The old master does not answer this request; what it says then and the change of route are seen at the same time.
fn in_a_hurry(request: &[&str], said: &str) -> (Hive, Client, [Fake; 2]) {
    let waits = |words: &[String]| ["BLPOP", "SET"].contains(&&*words[0]).then_some(Act::Nothing);
    let blocks = |words: &[String]| (words[0] == "BLPOP").then_some(Act::Nothing);
    let (old, new) = (Fake::with(Data::default(), waits), Fake::with(Data::default(), blocks));
    let (hive, mut client) = served_with(&old, |settings| {
        settings.threads = 1;
        settings.freshness = true;
    });
    client.send(request);
    old.await_asked(&request.join(" "));
    hive.route(held(1, old.server.addr));
    // Nothing is read while the gate is closed and a session waits for it.
    hive.proxy.touch(boot_time());
    let mut other = Client::new(hive.client());
    other.send(&["PING"]);
    old.push(said);
    std::thread::sleep(Duration::from_millis(20));
    hive.route_keeping(forward(2, new.server.addr), planned(&hive));
    hive.proxy.touch(boot_time() + PATIENCE);
    (hive, client, [old, new])
}

const READONLY: &str = "-READONLY You can't write against a read only replica.\r\n";

/// A master that answers no SET, a client that has sent these requests to it, and a hold.
fn unanswered(requests: &[&[&str]]) -> (Hive, Client, Fake) {
    let old = Fake::with(Data::default(), |words| (words[0] == "SET").then_some(Act::Nothing));
    let (hive, mut client) = served_with(&old, own_connections);
    let bytes: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
    std::io::Write::write_all(&mut client.stream, &bytes).unwrap();
    old.await_asked(&requests[requests.len() - 1].join(" "));
    hive.route(held(1, old.server.addr));
    (hive, client, old)
}

#[test]
fn a_request_that_was_refused_is_sent_to_the_next_master_once() {
    let new = Fake::start();
    let (hive, mut client, old) = unanswered(&[&["SET", "a", "1"], &["SET", "b", "2"]]);
    client.send(&["GET", "a"]);
    old.push(READONLY);
    client.expect_silence("nobody knows of the second one yet");
    old.push(READONLY);
    hive.wait_for("it waits", |c| c.held == 1);
    hive.route_keeping(forward(2, new.server.addr), planned(&hive));
    assert_eq!([(); 3].map(|()| client.frame().unwrap()), ["OK", "OK", "1"]);
    assert_eq!(new.asked(), ["SET a 1", "SET b 2", "GET a"]);
    assert_eq!(old.asked(), ["PING", "SET a 1", "SET b 2"]);
    let counters = hive.proxy.counters();
    assert_eq!((counters.moved_total, counters.cut_total), (1, 0));
}

/// If the switchover is undone, withheld replies go to the client, and refused requests go back to
/// the master.
#[test]
fn refusals_without_a_change_of_master() {
    let (hive, mut client, old) = unanswered(&[&["SET", "a", "1"], &["SET", "b", "2"]]);
    old.push(READONLY);
    client.expect_silence("nobody knows of the second one yet");
    hive.route(forward(1, old.server.addr));
    assert!(client.frame().unwrap().starts_with("-READONLY"));
    old.push("+OK\r\n");
    assert_eq!(client.frame().unwrap(), "OK");
    assert_eq!(client.call(&["PING"]), "PONG");

    let (hive, mut client, old) = unanswered(&[&["SET", "a", "1"]]);
    old.push(READONLY);
    hive.wait_for("it waits", |c| c.held == 1);
    hive.route(forward(1, old.server.addr));
    wait_until("it is sent again", || old.asked().len() == 3);
    old.push("+OK\r\n");
    assert_eq!(client.frame().unwrap(), "OK");
    assert_eq!(hive.proxy.counters().cut_total, 0);
}

/// Too long to be remembered, or pushed out by what others sent since.
#[test]
fn a_refused_request_that_nobody_knows_any_more_is_the_clients() {
    let long = "x".repeat(5_000);
    let (_hive, mut client, old) = unanswered(&[&["SET", "a", &long]]);
    old.push(READONLY);
    assert!(client.frame().unwrap().starts_with("-READONLY"));

    let old = Fake::with(Data::default(), |words| (words[0] == "SET").then_some(Act::Nothing));
    let (hive, mut client) = served_with(&old, |settings| settings.threads = 1);
    client.send(&["SET", "a", "1"]);
    old.await_asked("SET a 1");
    let mut other = answered(&hive);
    let key = "x".repeat(4_000);
    (0..70).for_each(|_| assert_eq!(other.call(&["GET", &key]), "nil"));
    hive.route(held(1, old.server.addr));
    old.push(READONLY);
    assert!(client.frame().unwrap().starts_with("-READONLY"));
}

/// The refusal and the change of route are seen at the same time.
#[test]
fn a_request_that_was_refused_is_not_lost_in_a_hurry() {
    for (said, undone) in [(READONLY, true), ("+OK\r\n", false), ("", false)] {
        let (hive, mut client, [_old, new]) = in_a_hurry(&["SET", "key", "value"], said);
        if undone {
            assert_eq!(client.frame().unwrap(), "OK");
        } else {
            client.expect_cut("it is unknown what was done, or the reply is lost");
            assert_eq!(cut(&hive.proxy.counters(), Why::Outstanding), 1);
        }
        let sent = new.asked().contains(&"SET key value".to_owned());
        assert_eq!(sent, undone, "{said:?}");
    }
}

/// Clients ask as fast as they can while the master changes, planned, all the time: none of them
/// ever notices, and nothing is done twice.
#[test]
fn ordinary_clients_notice_nothing_of_planned_changes() {
    const CLIENTS: usize = 8;
    let data = Data::default();
    let masters = [(); 3].map(|()| Fake::with(data.clone(), |_| None));
    let hive = Hive::with(|settings| settings.threads = 2);
    hive.route(forward(1, masters[0].server.addr));
    let over = AtomicBool::new(false);
    let acked: Mutex<Vec<u64>> = Mutex::default();
    std::thread::scope(|scope| {
        let _end = Raise(&over);
        for n in 0..CLIENTS {
            let (mut client, over, acked) = (answered(&hive), &over, &acked);
            let proxy = &hive.proxy;
            scope.spawn(move || {
                let (key, mut count) = (format!("count{n}"), 0);
                while !over.load(Ordering::SeqCst) {
                    count += 1;
                    client.send(&["INCR", &key]);
                    match client.frame() {
                        Ok(answer) => assert_eq!(answer, count.to_string()),
                        Err(error) => panic!("{error}: {:?}", proxy.counters()),
                    }
                }
                acked.lock().unwrap().push(count);
            });
        }
        let begun = Instant::now();
        let mut epoch = 1;
        while begun.elapsed() < Duration::from_secs(3) {
            let took = hive.route(held(epoch, masters[(epoch as usize - 1) % 3].server.addr));
            if took >= Duration::from_millis(45) {
                // Somebody was not answered in time, on a machine that has no time to spare.
                hive.route(forward(epoch, masters[(epoch as usize - 1) % 3].server.addr));
                continue;
            }
            epoch += 1;
            let next = masters[(epoch as usize - 1) % 3].server.addr;
            hive.route_keeping(forward(epoch, next), planned(&hive));
            std::thread::sleep(Duration::from_millis(epoch % 7));
        }
        println!("{} changes", epoch - 1);
    });
    println!("{:?}: {:?}", acked.lock().unwrap(), hive.proxy.counters());
    assert_eq!(acked.lock().unwrap().len(), CLIENTS);
}
