//! Masters that close connections, serve no new one, or cannot save their data.

use super::*;

#[test]
fn a_broken_connection_ends_only_sessions_that_wait_for_replies() {
    let master = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "GET").then_some(FakeAction::NoReply)
    });
    let (hive, mut idle) = proxy_with_client_using(&master, enable_sharing);
    let mut waiting_client = crate::fake::pinged_client(&hive);
    waiting_client.send(&["GET", "a"]);
    master.await_request("GET a");
    master.close_all();
    assert!(waiting_client.read_frame().is_err());
    assert_eq!(idle.call(&["PING"]), "PONG");
    assert_eq!(dedicated_count(&hive), 0);
}

/// A master that is about to end, or serves no new connection for a moment.
#[test]
fn a_failure_that_passes_does_not_end_sharing() {
    let failures = [None, Some("-ERR max number of clients reached\r\n"), Some("-BUSY no\r\n")];
    for failure in failures {
        let left = Arc::new(AtomicUsize::new(0));
        let count = left.clone();
        let master = FakeMaster::start_with(Keyspace::default(), move |_| {
            let less = |left: usize| left.checked_sub(1);
            count.fetch_update(Ordering::SeqCst, Ordering::SeqCst, less).ok()?;
            Some(failure.map_or(FakeAction::Close, |error| FakeAction::Reply(error.to_owned())))
        });
        let (hive, mut first) = proxy_with_client_using(&master, enable_sharing);
        let mut clients = [(); 5].map(|()| crate::fake::pinged_client(&hive));
        left.store(1, Ordering::SeqCst);
        assert_eq!(first.call(&["HELLO", "3"]), "[proto 3]", "{failure:?}");
        first.call_ok(&["SELECT", "1"]);
        master.close_all();
        left.store(3, Ordering::SeqCst);
        clients.iter_mut().for_each(|client| client.send(&["GET", "a"]));
        for client in &mut clients {
            assert_eq!(client.read_frame().expect("a reply"), "nil", "{failure:?}");
        }
        master.close_all();
        left.store(2, Ordering::SeqCst);
        first.call_ok(&["SELECT", "2"]);
        assert_eq!(left.load(Ordering::SeqCst), 0, "{failure:?}");
        assert_eq!(dedicated_count(&hive), 0, "{failure:?}");
        left.store(1, Ordering::SeqCst);
        clients[0].call_ok(&["MULTI"]);
    }
}

#[test]
fn a_master_that_never_serves_a_new_connection_is_reported() {
    let closes = Arc::new(AtomicBool::new(false));
    let closed = closes.clone();
    let master = FakeMaster::start_with(Keyspace::default(), move |_| {
        closed.load(Ordering::SeqCst).then_some(FakeAction::Close)
    });
    let (_hive, mut client) = proxy_with_client_using(&master, |settings| {
        enable_sharing(settings);
        settings.hold_timeout = Duration::from_millis(300);
    });
    client.call_ok(&["SET", "a", "1"]);
    closes.store(true, Ordering::SeqCst);
    master.close_all();
    let (reply, elapsed) = timed(|| client.call(&["GET", "a"]));
    assert!(reply.starts_with("-MASTERDOWN"), "{reply}");
    assert!(elapsed >= Duration::from_millis(300), "{elapsed:?}");
}

/// Redis refuses PING then, and still serves reads.
#[test]
fn clients_share_while_redis_cannot_save_its_data() {
    let master = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "PING").then(|| FakeAction::Reply("-MISCONF no\r\n".to_owned()))
    });
    let hive = TestProxy::start_with(enable_sharing);
    hive.set_route(forward_route(1, master.server.addr));
    let mut client = RespClient::new(hive.client());
    (0..3).for_each(|_| assert_eq!(client.call(&["GET", "a"]), "nil"));
    assert_eq!(dedicated_count(&hive), 0);
}

/// A value of 500 MB would take seconds, and the clients behind it would wait.
#[test]
fn nobody_waits_behind_a_large_value() {
    let master = FakeMaster::start_with(Keyspace::default(), |args| {
        let is_large = args.get(1).is_some_and(|key| key == "large");
        is_large.then(|| FakeAction::Reply("$500000000\r\nbegins".to_owned()))
    });
    let (hive, mut other) = proxy_with_client_using(&master, enable_sharing);
    let mut waiting_client = crate::fake::pinged_client(&hive);
    assert_eq!(other.call(&["GET", "a"]), "nil");
    waiting_client.send(&["GET", "large"]);
    hive.wait_for("it gets its own connection", |counters| counters.dedicated == 1);
    assert_eq!(other.call(&["GET", "a"]), "nil");
    assert_eq!(dedicated_count(&hive), 1);
}

/// With `CLIENT TRACKING`, any client can let Redis send messages to other connections.
#[test]
fn messages_that_nobody_asked_for_disconnect_nobody() {
    let master = FakeMaster::start_with(Keyspace::default(), |args| {
        (args[0] == "GET").then_some(FakeAction::NoReply)
    });
    let (_hive, mut client) = proxy_with_client_using(&master, enable_sharing);
    client.call(&["HELLO", "3"]);
    client.call_ok(&["SET", "a", "1"]);
    client.send(&["GET", "a"]);
    master.await_request("GET a");
    for part in [">2\r\n$10\r\ninvali", "date\r\n*1\r\n$1\r\na\r\n"] {
        master.push(part);
        std::thread::sleep(Duration::from_millis(20));
    }
    client.expect_silence("that is no reply");
    master.push("$1\r\n1\r\n");
    assert_eq!(client.read_frame().expect("a reply"), "1");
}

/// The connection that another client has set up was opened before Redis got a password.
#[test]
fn a_client_without_the_new_password_gets_no_older_connection() {
    let phase = Arc::new(AtomicUsize::new(0));
    let now = phase.clone();
    let master = FakeMaster::start_with(Keyspace::default(), move |args| {
        let refused = match (now.load(Ordering::SeqCst), &*args[0]) {
            (1, "GET") => "-NOAUTH Authentication required.\r\n",
            (2, "RESET") => "-ERR max number of clients reached\r\n",
            _ => return None,
        };
        Some(FakeAction::Reply(refused.to_owned()))
    });
    let (hive, mut first) = proxy_with_client_using(&master, |settings| {
        enable_sharing(settings);
        settings.hold_timeout = Duration::from_millis(500);
    });
    first.call_ok(&["CLIENT", "SETNAME", "first"]);
    assert_eq!(first.call(&["GET", "a"]), "nil");
    phase.store(1, Ordering::SeqCst);
    let mut second = RespClient::new(hive.client());
    assert!(second.call(&["GET", "a"]).starts_with("-NOAUTH"));
    phase.store(2, Ordering::SeqCst);
    assert!(second.call(&["MULTI"]).starts_with("-MASTERDOWN"));
    assert!(!master.requests().contains(&"MULTI".to_owned()));
}
