//! Requests that the old master refused in a switchover are executed once, by the new master. On real servers.

use std::io::Write;
use std::path::Path;

use hive_election::MovePolicy;
use hive_proxy::CloseReason;
use hive_test_support::redis_server::on_every_server;
use hive_test_support::wait;

use crate::fake::{RespClient, encode_request, switchover_policy};
use crate::pair::{ReplicatedPair, cut_count};
use crate::rows::{SCRIPT, assert_outcomes, assert_ping, moves_in_switchover_only};
use crate::support::*;

on_every_server!(
    refused_by_the_old_master,
    refused_by_the_old_master_and_not_to_be_sent_again,
    refused_while_the_hive_stops,
    blocked_for_a_time_that_ends_in_the_hold,
);

/// Deletes the keys of an earlier run. With shared connections, the second request uses the one on which others will wait.
fn clear_keys(session: &mut RespClient) {
    (0..2).for_each(|_| drop(session.call(&["DEL", "count", "other"])));
}

/// The master pauses writes, which wait there when it is demoted: it says then that it did nothing.
fn refused_by_the_old_master(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let writes = |pair: &ReplicatedPair, session: &mut RespClient| {
        clear_keys(session);
        send_to_paused_master(pair, session, &[&["INCR", "count"]]);
    };
    let assert_done_once = |pair: &ReplicatedPair, session: &mut RespClient| {
        assert_eq!(session.read_frame().unwrap(), "1");
        assert_eq!(session.call(&["INCR", "count"]), "2");
        assert_ping(pair, session);
    };
    assert_outcomes(
        &mut pair,
        "INCR",
        &writes,
        &assert_done_once,
        moves_in_switchover_only(CloseReason::Outstanding),
    );
    let pipeline = |pair: &ReplicatedPair, session: &mut RespClient| {
        clear_keys(session);
        let args: [&[&str]; 3] =
            [&["INCR", "count"], &["SET", "other", "one"], &["APPEND", "other", "-two"]];
        send_to_paused_master(pair, session, &args);
    };
    let assert_all_done_once = |pair: &ReplicatedPair, session: &mut RespClient| {
        let replies = [(); 3].map(|()| session.read_frame().unwrap());
        assert_eq!(replies, ["1", "OK", "7"], "in their order");
        assert_eq!(session.call(&["INCR", "count"]), "2");
        assert_eq!(session.call(&["GET", "other"]), "one-two");
        assert_ping(pair, session);
    };
    assert_outcomes(
        &mut pair,
        "pipeline",
        &pipeline,
        &assert_all_done_once,
        moves_in_switchover_only(CloseReason::Outstanding),
    );
}

/// It is unknown what a script did before the refusal, and commands that do not write were
/// executed. The client receives these replies and is then closed, because they come from a server
/// that is no longer the master.
fn refused_by_the_old_master_and_not_to_be_sent_again(binary: &Path) {
    let mut pair = ReplicatedPair::start_with(binary, disable_sharing);
    assert_replies_then_cut(&mut pair, &[&["EVAL", SCRIPT, "1", "scripted"]], |session| {
        // Which error comes from inside a script is different on every server.
        let reply = session.read_frame().unwrap();
        assert!(reply.starts_with('-'), "{reply}");
    });
    // As redis-hive sets it, so that a replica without a master answers all commands that do not
    // write.
    pair.query_both(&["CONFIG", "SET", "replica-serve-stale-data", "yes"]);
    assert_replies_then_cut(&mut pair, &[&["INCR", "mixed"], &["PING"]], |session| {
        assert!(session.read_frame().unwrap().starts_with("-READONLY"));
        assert_eq!(session.read_frame().unwrap(), "PONG");
    });
    assert_eq!(pair.client().call(&["EXISTS", "scripted", "mixed"]), "0");
}

/// In a planned change the client gets these replies of the old master.
fn assert_replies_then_cut(
    pair: &mut ReplicatedPair,
    requests: &[&[&str]],
    check_replies: impl Fn(&mut RespClient),
) {
    let mut session = pair.client();
    send_to_paused_master(pair, &mut session, requests);
    let before = cut_count(&pair.counters(), CloseReason::Stale);
    let policy = detach_old_master(pair);
    check_replies(&mut session);
    pair.move_master(policy);
    session.expect_cut(&format!("{requests:?}"));
    assert_eq!(cut_count(&pair.counters(), CloseReason::Stale), before + 1, "{requests:?}");
}

/// In a switchover the old master is demoted before there is a new one.
fn detach_old_master(pair: &ReplicatedPair) -> MovePolicy {
    pair.hold();
    let policy = switchover_policy(&pair.hive);
    pair.master.query(&["REPLICAOF", "127.0.0.1", "1"]);
    pair.master.query(&["CLIENT", "UNPAUSE"]);
    policy
}

/// Its client is owed a reply, so it is not let go with the others.
fn refused_while_the_hive_stops(binary: &Path) {
    let mut pair = ReplicatedPair::start_with(binary, disable_sharing);
    let mut session = pair.client();
    send_to_paused_master(&pair, &mut session, &[&["INCR", "count"]]);
    pair.hive.proxy.drain();
    let policy = detach_old_master(&pair);
    pair.hive.wait_for("it waits for another master", |c| c.held == 1);
    pair.move_master(policy);
    assert_eq!(session.read_frame().unwrap(), "1", "done once, by the next one");
    session.read_frame().expect_err("then it is let go");
}

/// Sends these at once to a master that makes writes wait.
fn send_to_paused_master(pair: &ReplicatedPair, session: &mut RespClient, requests: &[&[&str]]) {
    pair.master.query(&["CLIENT", "PAUSE", "5000", "WRITE"]);
    let bytes: Vec<u8> = requests.iter().flat_map(|args| encode_request(args)).collect();
    session.stream.write_all(&bytes).unwrap();
    wait::until("it waits there", || {
        pair.master.section_field("clients", "blocked_clients") == "1"
    });
}

/// What the old master says of that is later than what it stated of its copy.
fn blocked_for_a_time_that_ends_in_the_hold(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let mut session = pair.client();
    for args in [&["BLPOP", "queue", "0.3"][..], &["XREAD", "BLOCK", "300", "STREAMS", "s", "0"]] {
        session.send(args);
        wait::until("it is blocked", || {
            pair.master.section_field("clients", "blocked_clients") == "1"
        });
        pair.hold();
        let policy = switchover_policy(&pair.hive);
        assert_eq!(session.read_frame().unwrap(), "nil", "{args:?}");
        pair.move_master(policy);
        assert_ping(&pair, &mut session);
    }
    let counters = pair.counters();
    assert_eq!((counters.moved_total, counters.cut_total), (2, 0), "{:?}", counters.cut_by_reason);
}
