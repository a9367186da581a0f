//! The table in docs/reference/sessions.md, on real servers. Each test takes the sessions of one
//! row through every kind of change.

use std::io::{ErrorKind, Read, Write};
use std::path::Path;
use std::time::Instant;

use hive_proxy::CloseReason;
use hive_test_support::client::connect_with_timeout;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::{find_redis, on_every_server};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use super::pair::MasterChange::{SplitBrain, Switchover};
use super::pair::SessionOutcome::{Cut, CutOrStale};
use super::pair::*;
use crate::support::*;

on_every_server!(
    an_idle_session_moves_with_its_settings,
    a_session_with_a_recent_reply_is_cut_in_a_failover,
    a_session_that_used_wait_moves_only_in_a_switchover,
    a_session_moves_with_its_scripts,
    a_session_with_an_unknown_script_is_cut,
    a_blocked_session_moves_only_in_a_switchover,
    a_session_with_an_outstanding_reply_is_cut,
    transactions_subscriptions_tracking_and_suppressed_replies_are_cut,
    half_requests_bound_sessions_and_tunnels_are_cut,
    a_session_whose_login_the_next_master_refuses_is_cut,
    a_session_moves_again_after_its_transaction_or_subscription,
    a_moved_session_is_cut_if_it_uses_a_cursor_or_id_of_the_old_master,
);

/// Asserts that the session which `setup` prepares is closed in every kind of change.
fn assert_never_moves(
    pair: &mut ReplicatedPair,
    name: &str,
    setup: impl Fn(&ReplicatedPair, &mut RespClient),
    reason: CloseReason,
) {
    assert_outcomes(pair, name, setup, assert_ping, never_moves(reason));
}

fn an_idle_session_moves_with_its_settings(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let set = |pair: &ReplicatedPair, session: &mut RespClient| {
        // A server that has crashed restarts without its users.
        pair.query_both(&["ACL", "SETUSER", "user", "on", ">secret", "~*", "&*", "+@all"]);
        session.call_ok(&["AUTH", "user", "secret"]);
        assert!(session.call(&["HELLO", "3"]).contains("proto 3"));
        session.call_ok(&["SELECT", "3"]);
        session.call_ok(&["CLIENT", "SETNAME", "me"]);
        session.call(&["CLIENT", "SETINFO", "LIB-NAME", "library"]);
        session.call(&["CLIENT", "SETINFO", "LIB-VER", "1.2.3"]);
        session.call(&["CLIENT", "NO-EVICT", "on"]);
        session.call(&["CLIENT", "NO-TOUCH", "on"]);
        session.call(&["CLIENT", "MAINT_NOTIFICATIONS", "on"]);
        assert!(session.call(&["SELECT", "99"]).starts_with('-'), "there is no such database");
        session.call(&["INFO"]);
        session.call(&["DEL", "count"]);
        assert_eq!(session.call(&["INCR", "count"]), "1");
        let fields_before = session_fields(&session.call(&["CLIENT", "INFO"]));
        session.call_ok(&["SET", "state", &fields_before]);
    };
    let check = |_: &ReplicatedPair, session: &mut RespClient| {
        assert_eq!(session.call(&["INCR", "count"]), "2", "the first INCR was executed once");
        let fields_before = session.call(&["GET", "state"]);
        assert!(
            fields_before.contains("name=me") && fields_before.contains("db=3"),
            "{fields_before}"
        );
        assert_eq!(session_fields(&session.call(&["CLIENT", "INFO"])), fields_before);
        assert_eq!(session.call(&["ACL", "WHOAMI"]), "user");
    };
    assert_outcomes(&mut pair, "settings", set, check, ALWAYS_MOVES);
    assert_outcomes(&mut pair, "nothing set", assert_ping, assert_ping, ALWAYS_MOVES);
    let capable = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call(&["CLIENT", "CAPA", "redirect"]);
    };
    assert_outcomes(&mut pair, "CLIENT CAPA", capable, assert_ping, ALWAYS_MOVES);
}

fn a_session_with_a_recent_reply_is_cut_in_a_failover(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let mut idle = pair.client();
    idle.call_ok(&["SET", "key", "value"]);
    let before = pair.proxy.now();
    let mut busy = pair.client();
    busy.call_ok(&["SET", "key", "value"]);
    pair.crash(before, CrashKind::Killed);
    busy.expect_cut("the next master may lack the write");
    assert_eq!(idle.call(&["GET", "key"]), "value");
    assert_eq!(pair.proxy.cut_count(CloseReason::Stale), 1);
}

fn a_session_that_used_wait_moves_only_in_a_switchover(binary: &Path) {
    let set = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call_ok(&["SET", "key", "value"]);
        assert_eq!(session.call(&["WAIT", "1", "0"]), "1");
    };
    assert_outcomes(
        &mut ReplicatedPair::start(binary),
        "WAIT",
        set,
        assert_ping,
        moves_in_switchover_only(CloseReason::Waited),
    );
}

fn a_session_moves_with_its_scripts(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let loads = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call(&["DEL", "count", "sha"]);
        let sha = session.call(&["SCRIPT", "LOAD", SCRIPT]);
        session.call_ok(&["SET", "sha", &sha]);
        assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "1");
    };
    let check = |_: &ReplicatedPair, session: &mut RespClient| {
        let sha = session.call(&["GET", "sha"]);
        assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "2");
    };
    assert_outcomes(&mut pair, "SCRIPT LOAD", loads, check, ALWAYS_MOVES);
    // The proxy knows the text only from another client's EVAL.
    let uses = |pair: &ReplicatedPair, session: &mut RespClient| {
        pair.query_both(&["SCRIPT", "FLUSH"]);
        session.call(&["DEL", "count"]);
        let mut other = pair.client();
        other.call(&["EVAL", SCRIPT, "1", "other"]);
        let sha = session.call(&["GET", "sha"]);
        assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "1");
        drop(other);
        pair.proxy.wait_for("the other client has left", |c| c.clients == 1);
    };
    assert_outcomes(&mut pair, "EVAL", uses, check, ALWAYS_MOVES);
}

/// The script was loaded past the proxy, so only the old master has it.
fn a_session_with_an_unknown_script_is_cut(binary: &Path) {
    let set = |pair: &ReplicatedPair, session: &mut RespClient| {
        let sha = direct_client(&pair.master).call(&["SCRIPT", "LOAD", "return 'x'"]);
        assert_eq!(session.call(&["EVALSHA", &sha, "0"]), "x");
        // Redis 6.2 replicates scripts.
        pair.replica.wait_for_sync_with(&pair.master);
        pair.replica.query(&["SCRIPT", "FLUSH"]);
    };
    let mut pair = ReplicatedPair::start(binary);
    assert_never_moves(&mut pair, "unknown script", set, CloseReason::Script);
}

fn a_blocked_session_moves_only_in_a_switchover(binary: &Path) {
    let outcomes = moves_in_switchover_only(CloseReason::Blocked);
    let mut pair = ReplicatedPair::start(binary);
    let pops = |pair: &ReplicatedPair, session: &mut RespClient| {
        session.send(&["BLPOP", "queue", "3600"]);
        await_blocked_clients(&pair.master, 1);
    };
    let popped = |pair: &ReplicatedPair, session: &mut RespClient| {
        await_blocked_clients(&pair.master, 1);
        pair.master.query(&["RPUSH", "queue", "job"]);
        assert_eq!(session.reply(), "[queue job]");
        assert_ping(pair, session);
    };
    assert_outcomes(&mut pair, "BLPOP", pops, popped, outcomes);
    let reads = |pair: &ReplicatedPair, session: &mut RespClient| {
        session.call(&["XGROUP", "CREATE", "stream", "group", "$", "MKSTREAM"]);
        let args =
            ["XREADGROUP", "GROUP", "group", "me", "BLOCK", "3600000", "STREAMS", "stream", ">"];
        session.send(&args);
        await_blocked_clients(&pair.master, 1);
    };
    let read = |pair: &ReplicatedPair, session: &mut RespClient| {
        await_blocked_clients(&pair.master, 1);
        pair.master.query(&["XADD", "stream", "1-1", "field", "value"]);
        assert_eq!(session.reply(), "[[stream [[1-1 [field value]]]]]");
        assert_ping(pair, session);
    };
    assert_outcomes(&mut pair, "XREADGROUP", reads, read, outcomes);
}

/// The write stays paused until the route has changed, so the master never states its result.
fn a_session_with_an_outstanding_reply_is_cut(binary: &Path) {
    let set = |pair: &ReplicatedPair, session: &mut RespClient| {
        pair.master.query(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
        session.send(&["SET", "key", "value"]);
        await_blocked_clients(&pair.master, 1);
    };
    let mut pair = ReplicatedPair::start_with(binary, disable_sharing);
    pair.refuses_waiting_requests = false;
    assert_never_moves(&mut pair, "outstanding", set, CloseReason::Outstanding);
}

fn transactions_subscriptions_tracking_and_suppressed_replies_are_cut(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let rows: [(&[&str], &str, CloseReason); 6] = [
        (&["MULTI"], "OK", CloseReason::Transaction),
        (&["WATCH", "key"], "OK", CloseReason::Transaction),
        (&["SUBSCRIBE", "channel"], "[subscribe channel 1]", CloseReason::Subscribed),
        (&["PSUBSCRIBE", "c*"], "[psubscribe c* 1]", CloseReason::Subscribed),
        (&["MONITOR"], "OK", CloseReason::Subscribed),
        (&["CLIENT", "TRACKING", "ON"], "OK", CloseReason::Tracking),
    ];
    for (args, reply, reason) in rows {
        let set = move |_: &ReplicatedPair, session: &mut RespClient| {
            if reason == CloseReason::Tracking {
                session.call(&["HELLO", "3"]);
            }
            assert_eq!(session.call(args), reply);
        };
        let outcomes = match args[0] {
            // This client receives every request, including the ones that change the master.
            "MONITOR" => [CutOrStale(reason), Cut(CloseReason::Stale), CutOrStale(reason)],
            _ => never_moves(reason),
        };
        assert_outcomes(&mut pair, args[0], set, assert_ping, outcomes);
    }
    let mute_replies = |pair: &ReplicatedPair, session: &mut RespClient| {
        session.send(&["CLIENT", "REPLY", "OFF"]);
        let value = pair.proxy.counters().bytes_up.to_string();
        session.send(&["SET", "muted", &value]);
        wait::until("the write is executed", || {
            direct_client(&pair.master).call(&["GET", "muted"]) == value
        });
    };
    assert_never_moves(&mut pair, "CLIENT REPLY OFF", mute_replies, CloseReason::Bound);
}

fn half_requests_bound_sessions_and_tunnels_are_cut(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let half = |pair: &ReplicatedPair, session: &mut RespClient| {
        let before = pair.proxy.counters().bytes_up;
        let mut part = b"*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$9000000\r\n".to_vec();
        part.resize(1_000_000, b'x');
        session.stream.write_all(&part).unwrap();
        // Bytes that are still in the proxy would give every change the reason `HalfRequest`.
        pair.proxy.wait_for("that part is forwarded", |c| c.bytes_up >= before + part.len() as u64);
    };
    assert_never_moves(&mut pair, "half a request", half, CloseReason::HalfRequest);
    let replconf = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call_ok(&["REPLCONF", "listening-port", "6379"]);
    };
    assert_never_moves(&mut pair, "REPLCONF", replconf, CloseReason::Bound);
    for args in [["DEBUG", "JMAP"].as_slice(), &["DEBUG", "SLEEP", "0"]] {
        assert_bound_if_accepted(&mut pair, args);
    }
    for (args, change) in [(&["SYNC"][..], Switchover), (&["PSYNC", "?", "-1"], SplitBrain)] {
        assert_replica_stream_ends(&mut pair, args, change);
    }
    // The proxy takes these bytes for TLS, and a Redis without TLS for an unknown command.
    let tls = |_: &ReplicatedPair, session: &mut RespClient| {
        session.stream.write_all(b"\x16\x03\x01\r\n").unwrap();
        assert!(session.reply().starts_with("-ERR"));
    };
    assert_never_moves(&mut pair, "TLS", tls, CloseReason::Tunnel);
}

/// A client that replicates through the proxy is closed, either by the proxy or by the demoted
/// master.
fn assert_replica_stream_ends(pair: &mut ReplicatedPair, args: &[&str], change: MasterChange) {
    let mut session = pair.client();
    session.send(args);
    session.stream.read_exact(&mut [0; 5]).unwrap();
    let before = pair.proxy.counters();
    pair.change_master(change);
    let end = session.stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert!(matches!(end, Ok(_) | Err(ErrorKind::ConnectionReset)), "{args:?}: {end:?}");
    let after = pair.proxy.counters();
    assert_eq!(after.moved_total, before.moved_total, "{args:?}: {:?}", after.cut_by_reason);
    drop(session);
    pair.proxy.wait_for("the session is over", |c| c.clients == 0);
}

/// A command with unknown effects binds the session to its connection, unless Redis refuses it.
fn assert_bound_if_accepted(pair: &mut ReplicatedPair, args: &[&str]) {
    let refused = pair.client().call(args).starts_with('-');
    let set = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call(args);
    };
    let outcomes = if refused { ALWAYS_MOVES } else { never_moves(CloseReason::Bound) };
    assert_outcomes(pair, &args.join(" "), set, assert_ping, outcomes);
}

/// The proxy finds that out at the client's next request, and must not forward that request.
fn a_session_whose_login_the_next_master_refuses_is_cut(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let mut session = pair.client();
    pair.master.query(&["ACL", "SETUSER", "only-here", "on", ">secret", "~*", "+@all"]);
    session.call_ok(&["AUTH", "only-here", "secret"]);
    session.call_ok(&["SET", "key", "value"]);
    pair.change_master(Switchover);
    session.send(&["SET", "key", "other"]);
    session.expect_cut("the next master lacks the user");
    assert_eq!(pair.proxy.cut_count(CloseReason::Refused), 1);
    assert_eq!(pair.client().call(&["GET", "key"]), "value");
}

fn a_session_moves_again_after_its_transaction_or_subscription(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let rows: [&[&[&str]]; 7] = [
        &[&["MULTI"], &["PING"], &["EXEC"]],
        &[&["MULTI"], &["DISCARD"]],
        &[&["WATCH", "key"], &["UNWATCH"]],
        &[&["SUBSCRIBE", "one"], &["UNSUBSCRIBE"]],
        &[&["PSUBSCRIBE", "o*"], &["PUNSUBSCRIBE", "o*"]],
        &[
            &["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "x", "NOLOOP"],
            &["CLIENT", "TRACKING", "OFF"],
        ],
        &[&["SELECT", "5"], &["WATCH", "key"], &["RESET"]],
    ];
    for args in rows {
        let set = move |_: &ReplicatedPair, session: &mut RespClient| {
            for args in args {
                session.call(args);
            }
            // RESET also undoes SELECT.
            assert!(session.call(&["CLIENT", "INFO"]).contains(" db=0 "));
        };
        assert_outcomes(&mut pair, &format!("{args:?}"), set, assert_ping, ALWAYS_MOVES);
    }
}

fn a_moved_session_is_cut_if_it_uses_a_cursor_or_id_of_the_old_master(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    for key in 0..100 {
        pair.master.query(&["SET", &format!("key{key}"), "value"]);
    }
    let cursor = |session: &mut RespClient| {
        let scanned = session.call(&["SCAN", "0"]);
        scanned[1..].split(' ').next().unwrap().to_owned()
    };
    let mut sessions: Vec<_> = (0..5).map(|_| pair.client()).collect();
    let old: Vec<_> = sessions.iter_mut().map(cursor).collect();
    let id = sessions[2].call(&["CLIENT", "ID"]);
    pair.change_master(Switchover);
    sessions[0].send(&["SCAN", &old[0]]);
    sessions[0].expect_cut("the cursor is from the old master");
    let new = cursor(&mut sessions[1]);
    assert!(
        sessions[1].call(&["SCAN", &new]).starts_with('['),
        "a cursor of the new master is valid"
    );
    sessions[2].send(&["CLIENT", "KILL", "ID", &id]);
    sessions[2].expect_cut("the id is from the old master");
    sessions[3].send(&["CLIENT", "UNBLOCK", &id]);
    sessions[3].expect_cut("the id is from the old master");
    assert_eq!(sessions[4].call(&["PING"]), "PONG");

    assert_eq!(
        (pair.proxy.cut_count(CloseReason::Foreign), pair.proxy.counters().cut_total),
        (3, 3)
    );
}

/// The client is the `redis` crate, and no session may move.
#[test]
fn a_client_library_reconnects_to_the_new_master() {
    let Some(binary) = find_redis() else { return };
    let [first, second] = [(); 2].map(|()| RedisServer::start(&binary, &["--save", ""]));
    let proxy = TestProxy::forwarding_with(first.socket_addr(), set_short_hold_timeout);
    let connect = || connect_with_timeout(proxy.addr(), TIMEOUT).unwrap();
    let mut connection = connect();
    assert_eq!(send(&mut connection, &["SET", "key", "first"]).unwrap(), redis::Value::Okay);

    let value = "x".repeat(1_000_000);
    let mut pipeline = redis::pipe();
    for n in 0..10 {
        pipeline.set(format!("big{n}"), &value).ignore().get(format!("big{n}"));
    }
    let values: Vec<String> = pipeline.query(&mut connection).unwrap();
    assert!(values.len() == 10 && values.iter().all(|got| *got == value));

    proxy.set_route(forward_route(2, second.socket_addr()));
    let error = send(&mut connection, &["GET", "key"]).expect_err("the session is cut");
    assert!(error.is_connection_dropped(), "{error}");
    let mut connection = connect();
    assert_eq!(send(&mut connection, &["SET", "key", "second"]).unwrap(), redis::Value::Okay);
    assert_eq!(direct_client(&first).call(&["GET", "key"]), "first");
    assert_eq!(direct_client(&second).call(&["GET", "key"]), "second");

    // The master dies, and no other one comes.
    drop(second);
    assert!(send(&mut connection, &["GET", "key"]).is_err());
    let started = Instant::now();
    let mut new = proxy.client();
    new.write_all(b"PING\r\n").unwrap();
    assert!(read_all(&new).starts_with("-MASTERDOWN "));
    assert!(started.elapsed() >= SHORT_HOLD_TIMEOUT, "the client was held first");
}
