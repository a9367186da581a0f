//! The table in docs/endpoints.md, sessions, on real servers: a test for each row, with every way in which the master
//! changes.

use std::io::{ErrorKind, Read, Write};
use std::path::Path;

use hive_proxy::CloseReason;
use hive_test_support::redis_server::on_every_server;
use hive_test_support::wait;

use crate::fake::RespClient;
use crate::pair::{CrashKind, MasterChange, ReplicatedPair, cut_count};
use crate::support::*;

on_every_server!(
    at_a_boundary_with_state_that_can_be_set_again,
    not_idle_in_a_crash,
    has_used_wait,
    has_used_a_script_by_its_sha,
    a_sha_that_nobody_has,
    blocked,
    a_reply_outstanding,
    transaction_subscription_monitor_tracking_or_no_replies,
    half_a_request_or_bound_or_no_resp,
    replay_refused,
    what_makes_a_session_movable_again,
    a_moved_session_that_names_a_thing_of_the_old_server,
);

use MasterChange::{Failover, SplitBrain, Switchover};

/// What becomes of a session.
#[derive(Clone, Copy, Debug)]
pub enum SessionOutcome {
    /// The session continues and passes the check.
    Moves,
    /// It is reset without having asked for anything, and counted so.
    Cut(CloseReason),
    /// The same, or closed as stale: the old master may send data until the end.
    CutOrStale(CloseReason),
}

use SessionOutcome::{Cut, CutOrStale, Moves};

/// Takes a fresh session through each column (planned, healed, crash): `set` first, and `check` if it
/// moves.
pub fn assert_outcomes(
    pair: &mut ReplicatedPair,
    name: &str,
    setup: &dyn Fn(&ReplicatedPair, &mut RespClient),
    check: &dyn Fn(&ReplicatedPair, &mut RespClient),
    outcomes: [SessionOutcome; 3],
) {
    for (change, outcome) in [Switchover, SplitBrain, Failover].into_iter().zip(outcomes) {
        let description = format!("{name}, {change:?}");
        let mut session = pair.client();
        setup(pair, &mut session);
        let before = pair.counters();
        pair.change_master(change);
        match outcome {
            Moves => {
                check(pair, &mut session);
                let after = pair.counters();
                assert_eq!(after.moved_total, before.moved_total + 1, "{description}");
                assert_eq!(after.cut_by_reason, before.cut_by_reason, "{description}");
            }
            Cut(reason) | CutOrStale(reason) => {
                session.expect_cut(&description);
                let after = pair.counters();
                let counted = |reason| cut_count(&after, reason) == cut_count(&before, reason) + 1;
                let stale = matches!(outcome, CutOrStale(_)) && counted(CloseReason::Stale);
                assert!(
                    counted(reason) || stale,
                    "{description}: {:?}, {:?}",
                    before.cut_by_reason,
                    after.cut_by_reason
                );
                assert_eq!(after.cut_total, before.cut_total + 1, "{description}");
            }
        }
        drop(session);
        pair.hive.wait_for(&description, |c| c.clients == 0);
    }
}

fn no_op(_: &ReplicatedPair, _: &mut RespClient) {}

pub fn assert_ping(_: &ReplicatedPair, session: &mut RespClient) {
    assert_eq!(session.call(&["PING"]), "PONG");
}

const ALWAYS_MOVES: [SessionOutcome; 3] = [Moves, Cut(CloseReason::Stale), Moves];

/// It continues in a switchover only.
pub fn moves_in_switchover_only(reason: CloseReason) -> [SessionOutcome; 3] {
    [Moves, Cut(CloseReason::Stale), Cut(reason)]
}

fn never_moves(reason: CloseReason) -> [SessionOutcome; 3] {
    [Cut(reason), Cut(CloseReason::Stale), Cut(reason)]
}

fn at_a_boundary_with_state_that_can_be_set_again(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    pair.query_both(&["ACL", "SETUSER", "user", "on", ">secret", "~*", "&*", "+@all"]);
    let set = |pair: &ReplicatedPair, session: &mut RespClient| {
        // It came back empty after the last crash.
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
        assert!(session.call(&["SELECT", "99"]).starts_with('-'), "it sets nothing");
        session.call(&["INFO"]);
        session.call(&["DEL", "count"]);
        assert_eq!(session.call(&["INCR", "count"]), "1");
        let fields_before = client_info_fields(session);
        session.call_ok(&["SET", "state", &fields_before]);
    };
    let check = |_: &ReplicatedPair, session: &mut RespClient| {
        assert_eq!(session.call(&["INCR", "count"]), "2", "done once");
        let fields_before = session.call(&["GET", "state"]);
        assert!(
            fields_before.contains("name=me") && fields_before.contains("db=3"),
            "{fields_before}"
        );
        assert_eq!(client_info_fields(session), fields_before);
        assert_eq!(session.call(&["ACL", "WHOAMI"]), "user");
    };
    assert_outcomes(&mut pair, "settings", &set, &check, ALWAYS_MOVES);
    assert_outcomes(&mut pair, "nothing set", &assert_ping, &assert_ping, ALWAYS_MOVES);
    let capable = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call(&["CLIENT", "CAPA", "redirect"]);
    };
    assert_outcomes(&mut pair, "CLIENT CAPA", &capable, &assert_ping, ALWAYS_MOVES);
}

/// What a server says of a session that the session itself has set.
fn client_info_fields(session: &mut RespClient) -> String {
    let info = session.call(&["CLIENT", "INFO"]);
    let prefixes = ["name=", "db=", "user=", "flags=", "resp=", "lib-name=", "lib-ver="];
    let fields =
        info.split(' ').filter(|field| prefixes.iter().any(|name| field.starts_with(name)));
    fields.map(str::trim_end).collect::<Vec<_>>().join(" ")
}

/// Its last reply may be news to the next master.
fn not_idle_in_a_crash(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let mut idle = pair.client();
    idle.call_ok(&["SET", "key", "value"]);
    let before = pair.hive.now();
    let mut busy = pair.client();
    busy.call_ok(&["SET", "key", "value"]);
    pair.crash(before, CrashKind::Killed);
    busy.expect_cut("it was not idle");
    assert_eq!(idle.call(&["GET", "key"]), "value");
    assert_eq!(cut_count(&pair.counters(), CloseReason::Stale), 1);
}

fn has_used_wait(binary: &Path) {
    let set = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call_ok(&["SET", "key", "value"]);
        assert_eq!(session.call(&["WAIT", "1", "5000"]), "1");
    };
    assert_outcomes(
        &mut ReplicatedPair::start(binary),
        "WAIT",
        &set,
        &assert_ping,
        moves_in_switchover_only(CloseReason::Waited),
    );
}

pub const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";

fn has_used_a_script_by_its_sha(binary: &Path) {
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
    assert_outcomes(&mut pair, "SCRIPT LOAD", &loads, &check, ALWAYS_MOVES);
    // Another client has loaded it, with EVAL.
    let uses = |pair: &ReplicatedPair, session: &mut RespClient| {
        pair.query_both(&["SCRIPT", "FLUSH"]);
        session.call(&["DEL", "count"]);
        let mut other = pair.client();
        other.call(&["EVAL", SCRIPT, "1", "other"]);
        let sha = session.call(&["GET", "sha"]);
        assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "1");
        drop(other);
        pair.hive.wait_for("the other has left", |c| c.clients == 1);
    };
    assert_outcomes(&mut pair, "EVAL", &uses, &check, ALWAYS_MOVES);
}

fn a_sha_that_nobody_has(binary: &Path) {
    let set = |pair: &ReplicatedPair, session: &mut RespClient| {
        let redis::Value::BulkString(sha) = pair.master.query(&["SCRIPT", "LOAD", "return 'x'"])
        else {
            panic!("a SHA")
        };
        let sha = String::from_utf8(sha).unwrap();
        assert_eq!(session.call(&["EVALSHA", &sha, "0"]), "x");
        // 6.2 loads it on replicas too.
        pair.replica.wait_for_sync_with(&pair.master);
        pair.replica.query(&["SCRIPT", "FLUSH"]);
    };
    let mut pair = ReplicatedPair::start(binary);
    assert_outcomes(&mut pair, "no text", &set, &no_op, never_moves(CloseReason::Script));
}

fn blocked(binary: &Path) {
    let outcomes = moves_in_switchover_only(CloseReason::Blocked);
    let mut pair = ReplicatedPair::start(binary);
    let pops = |pair: &ReplicatedPair, session: &mut RespClient| {
        session.send(&["BLPOP", "queue", "30"]);
        await_blocked(pair);
    };
    let popped = |pair: &ReplicatedPair, session: &mut RespClient| {
        await_blocked(pair);
        pair.master.query(&["RPUSH", "queue", "job"]);
        assert_eq!(session.read_frame().unwrap(), "[queue job]");
        assert_ping(pair, session);
    };
    assert_outcomes(&mut pair, "BLPOP", &pops, &popped, outcomes);
    let reads = |pair: &ReplicatedPair, session: &mut RespClient| {
        session.call(&["XGROUP", "CREATE", "stream", "group", "$", "MKSTREAM"]);
        let args =
            ["XREADGROUP", "GROUP", "group", "me", "BLOCK", "30000", "STREAMS", "stream", ">"];
        session.send(&args);
        await_blocked(pair);
    };
    let read = |pair: &ReplicatedPair, session: &mut RespClient| {
        await_blocked(pair);
        pair.master.query(&["XADD", "stream", "1-1", "field", "value"]);
        assert_eq!(session.read_frame().unwrap(), "[[stream [[1-1 [field value]]]]]");
        assert_ping(pair, session);
    };
    assert_outcomes(&mut pair, "XREADGROUP", &reads, &read, outcomes);
}

fn await_blocked(pair: &ReplicatedPair) {
    wait::until(&format!("it is blocked: {:?}", pair.counters()), || {
        pair.master.section_field("clients", "blocked_clients") == "1"
    });
}

/// The master pauses writes longer than a hold waits.
fn a_reply_outstanding(binary: &Path) {
    let set = |pair: &ReplicatedPair, session: &mut RespClient| {
        pair.master.query(&["CLIENT", "PAUSE", "5000", "WRITE"]);
        session.send(&["SET", "key", "value"]);
        pair.hive.wait_for("it is passed on", |c| c.bytes_up > 0);
        wait::until("it waits there", || {
            pair.master.section_field("clients", "blocked_clients") == "1"
        });
    };
    let mut pair = ReplicatedPair::start_with(binary, disable_sharing);
    pair.refuses_waiting_requests = false;
    assert_outcomes(&mut pair, "outstanding", &set, &no_op, never_moves(CloseReason::Outstanding));
}

fn transaction_subscription_monitor_tracking_or_no_replies(binary: &Path) {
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
            // It receives every request, including the ones that change the master.
            "MONITOR" => [CutOrStale(reason), Cut(CloseReason::Stale), CutOrStale(reason)],
            _ => never_moves(reason),
        };
        assert_outcomes(&mut pair, args[0], &set, &no_op, outcomes);
    }
    let mute_replies = |pair: &ReplicatedPair, session: &mut RespClient| {
        session.send(&["CLIENT", "REPLY", "OFF"]);
        pair.hive.wait_for("it is passed on", |c| c.bytes_up > 0);
        let key = pair.counters().bytes_up.to_string();
        session.send(&["SET", "muted", &key]);
        wait::until("it is done", || {
            pair.master.query(&["GET", "muted"]) == redis::Value::BulkString(key.clone().into())
        });
    };
    assert_outcomes(
        &mut pair,
        "CLIENT REPLY OFF",
        &mute_replies,
        &no_op,
        never_moves(CloseReason::Bound),
    );
}

fn half_a_request_or_bound_or_no_resp(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let half = |pair: &ReplicatedPair, session: &mut RespClient| {
        let before = pair.counters().bytes_up;
        session.stream.write_all(b"*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$9000000\r\n").unwrap();
        session.stream.write_all(&vec![b'x'; 1_000_000]).unwrap();
        pair.hive.wait_for("a part of it is passed on", |c| c.bytes_up > before + 900_000);
    };
    assert_outcomes(
        &mut pair,
        "half a request",
        &half,
        &no_op,
        never_moves(CloseReason::HalfRequest),
    );
    let replconf = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call_ok(&["REPLCONF", "listening-port", "6379"]);
    };
    assert_outcomes(&mut pair, "REPLCONF", &replconf, &no_op, never_moves(CloseReason::Bound));
    for args in [["DEBUG", "JMAP"].as_slice(), &["DEBUG", "SLEEP", "0"]] {
        assert_bound_if_accepted(&mut pair, args);
    }
    for (args, change) in [(&["SYNC"][..], Switchover), (&["PSYNC", "?", "-1"], SplitBrain)] {
        assert_replica_stream_ends(&mut pair, args, change);
    }
    // The first byte of TLS; a Redis without TLS takes it for a command that it does not know.
    let tls = |_: &ReplicatedPair, session: &mut RespClient| {
        session.stream.write_all(b"\x16\x03\x01\r\n").unwrap();
        assert!(session.read_frame().unwrap().starts_with("-ERR"));
    };
    assert_outcomes(&mut pair, "TLS", &tls, &no_op, never_moves(CloseReason::Tunnel));
}

/// A stream of a replica ends with the change: by the proxy, or by the master, which lets go of its
/// replicas when it becomes one.
fn assert_replica_stream_ends(pair: &mut ReplicatedPair, args: &[&str], change: MasterChange) {
    let mut session = pair.client();
    session.send(args);
    session.stream.read_exact(&mut [0; 5]).unwrap();
    let before = pair.counters();
    pair.change_master(change);
    let end = session.stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert!(matches!(end, Ok(_) | Err(ErrorKind::ConnectionReset)), "{args:?}: {end:?}");
    let after = pair.counters();
    assert_eq!(after.moved_total, before.moved_total, "{args:?}: {:?}", after.cut_by_reason);
    drop(session);
    pair.hive.wait_for("it is over", |c| c.clients == 0);
}

/// An answer without an error binds the session, whatever it did; an error has set nothing.
fn assert_bound_if_accepted(pair: &mut ReplicatedPair, args: &[&str]) {
    let refused = pair.client().call(args).starts_with('-');
    let set = |_: &ReplicatedPair, session: &mut RespClient| {
        session.call(args);
    };
    let outcomes = if refused { ALWAYS_MOVES } else { never_moves(CloseReason::Bound) };
    assert_outcomes(pair, &args.join(" "), &set, &assert_ping, outcomes);
}

/// It is found out when there is something to do, and nothing of that is passed on.
fn replay_refused(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let mut session = pair.client();
    pair.master.query(&["ACL", "SETUSER", "only-here", "on", ">secret", "~*", "+@all"]);
    session.call_ok(&["AUTH", "only-here", "secret"]);
    session.call_ok(&["SET", "key", "value"]);
    pair.change_master(Switchover);
    session.send(&["SET", "key", "other"]);
    session.expect_cut("it may not log in");
    assert_eq!(cut_count(&pair.counters(), CloseReason::Refused), 1);
    assert_eq!(pair.client().call(&["GET", "key"]), "value");
}

fn what_makes_a_session_movable_again(binary: &Path) {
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
            // A session that was reset is where it began.
            assert!(session.call(&["CLIENT", "INFO"]).contains(" db=0 "));
        };
        assert_outcomes(&mut pair, &format!("{args:?}"), &set, &assert_ping, ALWAYS_MOVES);
    }
}

fn a_moved_session_that_names_a_thing_of_the_old_server(binary: &Path) {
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
    sessions[0].expect_cut("a cursor of the old server");
    let new = cursor(&mut sessions[1]);
    assert!(sessions[1].call(&["SCAN", &new]).starts_with('['), "a cursor of this one");
    sessions[2].send(&["CLIENT", "KILL", "ID", &id]);
    sessions[2].expect_cut("a client of the old server");
    sessions[3].send(&["CLIENT", "UNBLOCK", &id]);
    sessions[3].expect_cut("a client of the old server");
    assert_eq!(sessions[4].call(&["PING"]), "PONG");
    let counters = pair.counters();
    assert_eq!((cut_count(&counters, CloseReason::Foreign), counters.cut_total), (3, 3));
}
