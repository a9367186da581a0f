//! Scripts that sessions run are where the next master may be before it is one.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hive_election::{HexId, RedisAddr};
use hive_proxy::CloseReason;
use hive_test_support::redis_server::on_every_server;
use hive_test_support::wait;

use crate::fake::*;
use crate::pair::{MasterChange, ReplicatedPair, cut_count};
use crate::rows::SCRIPT;
use crate::support::*;

on_every_server!(
    scripts_are_at_a_replica_before_it_is_the_master,
    scripts_preloaded_by_another_hive_are_enough,
    scripts_are_preloaded_as_the_user_who_runs_them,
);

const SCRIPT_TEXT: &str = "return 1";
const SCRIPT_SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

/// A server whose every script was forgotten, and that does not learn them from its master.
fn without_scripts(args: &[String]) -> Option<FakeAction> {
    match args {
        [first, second, rest @ ..] if first == "SCRIPT" && second == "EXISTS" => {
            Some(FakeAction::Reply(format!("*{}\r\n{}", rest.len(), ":0\r\n".repeat(rest.len()))))
        }
        [first, second, ..] if first == "SCRIPT" && second == "LOAD" => {
            Some(FakeAction::Reply(format!("$40\r\n{SCRIPT_SHA}\r\n")))
        }
        _ => None,
    }
}

fn as_successors(fake: &FakeMaster, run: u8) -> Vec<(RedisAddr, HexId)> {
    let addr = fake.server.addr;
    vec![(RedisAddr::new(addr.ip(), addr.port()), HexId([run; 20]))]
}

fn script_load_count(fake: &FakeMaster) -> usize {
    fake.requests().iter().filter(|request| request.starts_with("SCRIPT LOAD")).count()
}

/// One connection for all sessions, and nothing again of what was brought, unless another one may be
/// the next master.
#[test]
fn scripts_are_preloaded_once_for_all_sessions() {
    let old = FakeMaster::start_with(Keyspace::default(), without_scripts);
    let [next, other] =
        [(); 2].map(|()| FakeMaster::start_with(Keyspace::default(), without_scripts));
    let (hive, mut first) = proxy_with_client_using(&old, |settings| settings.threads = 1);
    first.call_ok(&["AUTH", "secret"]);
    assert_eq!(first.call(&["SCRIPT", "LOAD", SCRIPT_TEXT]), SCRIPT_SHA);
    let mut sessions: Vec<_> = (0..50).map(|_| pinged_client(&hive)).collect();
    for session in &mut sessions {
        session.call_ok(&["AUTH", "secret"]);
        session.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    }
    hive.proxy.set_successors(as_successors(&next, 1));
    let exists = format!("SCRIPT EXISTS {SCRIPT_SHA}");
    let preloaded = ["AUTH secret".to_owned(), exists, format!("SCRIPT LOAD {SCRIPT_TEXT}")];
    wait::until("it is brought", || script_load_count(&next) == 1);
    hive.proxy.set_successors(as_successors(&next, 1));
    let mut late = pinged_client(&hive);
    late.call_ok(&["AUTH", "secret"]);
    late.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    hive.proxy.set_successors(as_successors(&other, 2));
    wait::until("it is brought to the other", || script_load_count(&other) == 1);
    assert_eq!(next.requests(), preloaded, "once, and for all");
    assert_eq!(other.requests(), preloaded);
    assert_eq!(script_load_count(&old), 1, "nothing but what the client itself has asked for");
}

/// Without scripts, or without other servers, nothing is connected.
#[test]
fn without_scripts_or_successors_nothing_is_connected() {
    let (old, next) = (
        FakeMaster::start_with(Keyspace::default(), without_scripts),
        FakeMaster::start_with(Keyspace::default(), without_scripts),
    );
    let (hive, mut client) = proxy_with_client(&old);
    client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
    hive.proxy.set_successors(as_successors(&next, 1));
    client.call_ok(&["EVALSHA", "0000000000000000000000000000000000000000", "0"]);
    assert_eq!(pinged_client(&hive).call(&["PING"]), "PONG");
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(next.server.accepted(), 0);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    wait::until("it is brought", || script_load_count(&next) == 1);
}

#[test]
fn where_no_session_is_moved_nothing_is_preloaded() {
    let (old, next) = (
        FakeMaster::start_with(Keyspace::default(), without_scripts),
        FakeMaster::start_with(Keyspace::default(), without_scripts),
    );
    let (hive, mut client) =
        proxy_with_client_using(&old, |settings| settings.move_sessions = false);
    client.call(&["SCRIPT", "LOAD", SCRIPT_TEXT]);
    hive.proxy.set_successors(as_successors(&next, 1));
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(next.server.accepted(), 0);
}

/// As libraries do it: EVALSHA, and after NOSCRIPT the text.
#[test]
fn a_text_that_comes_later_is_preloaded() {
    let (old, next) = (
        FakeMaster::start_with(Keyspace::default(), without_scripts),
        FakeMaster::start_with(Keyspace::default(), without_scripts),
    );
    let (hive, mut client) = proxy_with_client(&old);
    hive.proxy.set_successors(as_successors(&next, 1));
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(next.server.accepted(), 0, "there is nothing to bring yet");
    client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
    wait::until("it is brought", || script_load_count(&next) == 1);
}

/// ioredis runs a script by its SHA-1 when it has sent the text once on a connection. A session that never does so
/// must not depend on the right to load scripts, nor on valid ones.
#[test]
fn a_session_that_has_sent_a_text_brings_it_along() {
    let refuses = |args: &[String], refused: &str| {
        let refuse = args.starts_with(&["SCRIPT".to_owned(), refused.to_owned()]);
        let refusal = || Some(FakeAction::Reply("-NOPERM no permissions\r\n".to_owned()));
        if refuse { refusal() } else { without_scripts(args) }
    };
    let (exists, load) =
        (format!("SCRIPT EXISTS {SCRIPT_SHA}"), format!("SCRIPT LOAD {SCRIPT_TEXT}"));
    for (refused, request_count) in [("", 2), ("EXISTS", 1), ("LOAD", 2)] {
        let next = FakeMaster::start_with(Keyspace::default(), move |args| refuses(args, refused));
        let (hive, mut client) = proxy_with_client_using(&FakeMaster::start(), disable_sharing);
        client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
        hive.set_route_with_policy(forward_route(2, next.server.addr), switchover_policy(&hive));
        client.call_ok(&["MULTI"]);
        let preloaded = [&exists, &load, "MULTI"].map(str::to_owned);
        let expected = [&preloaded[..request_count], &preloaded[2..]].concat();
        assert_eq!(next.requests(), expected, "{refused}");
    }
}

/// If a user may not load a script, the attempts stop, and other users can still load it.
#[test]
fn another_user_preloads_what_one_could_not() {
    const TRIES: usize = 5;
    let refused = Arc::new(AtomicUsize::new(0));
    let next = FakeMaster::start_with(Keyspace::default(), move |args| {
        let refuse = args[0] == "SCRIPT" && refused.fetch_add(1, Ordering::SeqCst) < TRIES;
        let refusal = || Some(FakeAction::Reply("-NOPERM no permissions\r\n".to_owned()));
        if refuse { refusal() } else { without_scripts(args) }
    });
    let old = FakeMaster::start_with(Keyspace::default(), without_scripts);
    let (hive, mut client) = proxy_with_client_using(&old, |settings| settings.threads = 1);
    hive.proxy.set_successors(as_successors(&next, 1));
    client.call_ok(&["AUTH", "refused"]);
    client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    let request = || next.requests().iter().filter(|request| request.starts_with("SCRIPT")).count();
    wait::until("it was tried", || request() == TRIES);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    std::thread::sleep(Duration::from_millis(700));
    assert_eq!(request(), TRIES, "no more of that");
    let mut other = pinged_client(&hive);
    other.call_ok(&["AUTH", "secret"]);
    other.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    wait::until("it is brought", || script_load_count(&next) == 1);
}

/// The possible next masters may change at any time, even while scripts are being loaded.
#[test]
fn each_change_preloads_the_scripts_again() {
    let (old, next) = (
        FakeMaster::start_with(Keyspace::default(), without_scripts),
        FakeMaster::start_with(Keyspace::default(), without_scripts),
    );
    let (hive, mut client) = proxy_with_client(&old);
    client.call(&["SCRIPT", "LOAD", SCRIPT_TEXT]);
    for run in 1..=50 {
        hive.proxy.set_successors(as_successors(&next, run));
        wait::until("it is brought", || script_load_count(&next) == usize::from(run));
        // Until about the moment at which the worker looks whether that was all.
        std::thread::sleep(Duration::from_micros(18_000 + 80 * u64::from(run)));
    }
}

fn replica_has_script(pair: &ReplicatedPair, sha: &str) -> bool {
    let known = pair.replica.query(&["SCRIPT", "EXISTS", sha]);
    known == redis::Value::Array(vec![redis::Value::Int(1)])
}

fn set_successor(pair: &ReplicatedPair, run: u8) {
    pair.hive.proxy.set_successors(vec![(pair.replica.addr, HexId([run; 20]))]);
}

fn scripts_are_at_a_replica_before_it_is_the_master(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    set_successor(&pair, 1);
    let mut session = pair.client();
    let sha = session.call(&["SCRIPT", "LOAD", SCRIPT]);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "1");
    wait::until("it is there", || replica_has_script(&pair, &sha));
    // 6.2 gives scripts to replicas by itself, so it has to lose it once.
    pair.replica.wait_for_sync_with(&pair.master);
    pair.replica.query(&["SCRIPT", "FLUSH"]);
    set_successor(&pair, 2);
    wait::until("it is there again", || replica_has_script(&pair, &sha));
    pair.change_master(MasterChange::Switchover);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "2");
    assert_eq!(pair.counters().moved_total, 1);
    // Its replica is the next one.
    pair.replica.query(&["SCRIPT", "FLUSH"]);
    set_successor(&pair, 3);
    wait::until("it is at the old master", || replica_has_script(&pair, &sha));
}

/// The text was never seen here, but the next master has it.
fn scripts_preloaded_by_another_hive_are_enough(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let other = TestProxy::start();
    other.set_route(forward_route(
        1,
        std::net::SocketAddr::new(pair.master.addr.ip, pair.master.addr.port),
    ));
    let mut other_client = RespClient::new(other.client());
    let sha = other_client.call(&["SCRIPT", "LOAD", SCRIPT]);
    other_client.call(&["EVALSHA", &sha, "1", "count"]);
    let mut session = pair.client();
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "2");
    pair.replica.wait_for_sync_with(&pair.master);
    pair.replica.query(&["SCRIPT", "FLUSH"]);
    other.proxy.set_successors(vec![(pair.replica.addr, HexId([1; 20]))]);
    wait::until("it is there", || replica_has_script(&pair, &sha));
    pair.change_master(MasterChange::Switchover);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "3");
    let counters = pair.counters();
    assert_eq!((counters.moved_total, cut_count(&counters, CloseReason::Script)), (1, 0));
}

fn scripts_are_preloaded_as_the_user_who_runs_them(binary: &Path) {
    let pair = ReplicatedPair::start(binary);
    pair.query_both(&["ACL", "SETUSER", "user", "on", ">secret", "~*", "&*", "+@all"]);
    pair.query_both(&["ACL", "SETUSER", "other", "on", ">secret", "~*", "+@all", "-script"]);
    let mut refused = pair.client();
    refused.call_ok(&["AUTH", "other", "secret"]);
    let mut session = pair.client();
    session.call_ok(&["AUTH", "user", "secret"]);
    let sha = session.call(&["SCRIPT", "LOAD", SCRIPT]);
    pair.replica.wait_for_sync_with(&pair.master);
    pair.replica.query(&["SCRIPT", "FLUSH"]);
    drop(session);
    pair.hive.wait_for("it has left", |c| c.clients == 1);
    assert_eq!(refused.call(&["EVALSHA", &sha, "1", "count"]), "1");
    set_successor(&pair, 1);
    let log = || format!("{:?}", pair.replica.query(&["ACL", "LOG"]));
    wait::until("it has tried", || log().contains("script"));
    assert!(!replica_has_script(&pair, &sha));
    let mut session = pair.client();
    session.call_ok(&["AUTH", "user", "secret"]);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "2");
    set_successor(&pair, 2);
    wait::until("it is there", || replica_has_script(&pair, &sha));
}
