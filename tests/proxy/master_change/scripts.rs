//! The scripts that sessions run by their SHA-1 are loaded into the successors, which are the
//! replicas that may become the next master.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hive_election::{HexId, RedisAddr};
use hive_proxy::CloseReason;
use hive_test_support::servers::on_every_server;
use hive_test_support::wait;

use super::pair::{MasterChange, ReplicatedPair, SCRIPT};
use crate::support::*;

on_every_server!(
    scripts_are_preloaded_into_each_successor,
    a_script_that_another_node_has_preloaded_lets_a_session_move,
    scripts_are_preloaded_as_the_user_who_runs_them,
);

const SCRIPT_TEXT: &str = "return 1";
const SCRIPT_SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

/// The rule of a master that reports every script as missing, even after it was loaded.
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

/// A proxy with one worker, because each worker preloads by itself. The proxy never gives up on a
/// slow successor, so it repeats a request only after an error.
fn preloading_proxy(master: &FakeMaster) -> (TestProxy, RespClient) {
    proxy_with_client_using(master, |settings| {
        (settings.threads, settings.timers.preload_timeout) = (1, HOUR);
    })
}

/// Makes this server the only successor. With another `run` it counts as restarted.
fn set_successor(proxy: &TestProxy, addr: SocketAddr, run: u8) {
    proxy.set_successors(vec![(RedisAddr::new(addr.ip(), addr.port()), HexId([run; 20]))]);
}

/// Asserts that the proxy does not connect to this successor. It would do so 20 ms after a session
/// has reported a script.
#[track_caller]
fn assert_no_preload(proxy: &TestProxy, successor: &FakeMaster) {
    proxy.settle();
    wait::holds_for("the successor gets no connection", Duration::from_millis(100), || {
        successor.accepted() == 0
    });
}

#[test]
fn a_script_is_preloaded_once_for_all_sessions_and_again_for_another_successor() {
    let [old, next, other] = [(); 3].map(|()| FakeMaster::with_rule(without_scripts));
    let (proxy, mut first) = preloading_proxy(&old);
    first.call_ok(&["AUTH", "secret"]);
    assert_eq!(first.call(&["SCRIPT", "LOAD", SCRIPT_TEXT]), SCRIPT_SHA);
    let script_user = || {
        let mut session = proxy.pinged_client();
        session.call_ok(&["AUTH", "secret"]);
        session.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
        session
    };
    // So few sessions are woken in one batch, and all report their script before it is loaded.
    let _sessions: Vec<_> = (0..25).map(|_| script_user()).collect();
    set_successor(&proxy, next.addr, 1);
    next.await_request_count("SCRIPT LOAD", 1);
    next.await_no_connections();
    set_successor(&proxy, next.addr, 1);
    let _late = script_user();
    wait::holds_for("the script is not loaded again", Duration::from_millis(100), || {
        next.accepted() == 1
    });
    set_successor(&proxy, other.addr, 2);
    other.await_request_count("SCRIPT LOAD", 1);
    let preload = [
        "AUTH secret".to_owned(),
        format!("SCRIPT EXISTS {SCRIPT_SHA}"),
        format!("SCRIPT LOAD {SCRIPT_TEXT}"),
    ];
    assert_eq!(next.requests(), preload);
    assert_eq!(other.requests(), preload);
    assert_eq!(old.request_count("SCRIPT LOAD"), 1, "the master gets only the client's request");
}

#[test]
fn only_scripts_that_are_run_by_a_known_sha_are_preloaded() {
    let [old, next] = [(); 2].map(|()| FakeMaster::with_rule(without_scripts));
    let (proxy, mut client) = preloading_proxy(&old);
    client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
    set_successor(&proxy, next.addr, 1);
    client.call_ok(&["EVALSHA", "0000000000000000000000000000000000000000", "0"]);
    assert_eq!(proxy.pinged_client().call(&["PING"]), "PONG");
    assert_no_preload(&proxy, &next);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    next.await_request_count("SCRIPT LOAD", 1);
}

#[test]
fn without_move_sessions_nothing_is_preloaded() {
    let [old, next] = [(); 2].map(|()| FakeMaster::with_rule(without_scripts));
    let (proxy, mut client) =
        proxy_with_client_using(&old, |settings| settings.move_sessions = false);
    client.call(&["SCRIPT", "LOAD", SCRIPT_TEXT]);
    set_successor(&proxy, next.addr, 1);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    assert_no_preload(&proxy, &next);
}

/// Libraries try EVALSHA first, and send the text after the error NOSCRIPT.
#[test]
fn a_text_that_comes_later_is_preloaded() {
    let [old, next] = [(); 2].map(|()| FakeMaster::with_rule(without_scripts));
    let (proxy, mut client) = preloading_proxy(&old);
    set_successor(&proxy, next.addr, 1);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    assert_no_preload(&proxy, &next);
    client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
    next.await_request_count("SCRIPT LOAD", 1);
}

/// ioredis runs a script by its SHA-1 once it has sent the text on a connection. Other clients
/// never do, so their sessions must also move if the next master refuses the script.
#[test]
fn the_script_of_an_eval_is_loaded_at_a_move_if_possible() {
    let refuses = |args: &[String], refused: &str| {
        let refuse = args.starts_with(&["SCRIPT".to_owned(), refused.to_owned()]);
        let refusal = || Some(FakeAction::Reply("-NOPERM no permissions\r\n".to_owned()));
        if refuse { refusal() } else { without_scripts(args) }
    };
    let (exists, load) =
        (format!("SCRIPT EXISTS {SCRIPT_SHA}"), format!("SCRIPT LOAD {SCRIPT_TEXT}"));
    for (refused, request_count) in [("", 2), ("EXISTS", 1), ("LOAD", 2)] {
        let next = FakeMaster::with_rule(move |args| refuses(args, refused));
        let (proxy, mut client) = proxy_with_client_using(&FakeMaster::start(), disable_sharing);
        client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
        proxy.switch_to(2, next.addr);
        client.call_ok(&["MULTI"]);
        let preloaded = [&exists, &load, "MULTI"].map(str::to_owned);
        let expected = [&preloaded[..request_count], &preloaded[2..]].concat();
        assert_eq!(next.requests(), expected, "{refused}");
    }
}

/// The attempts with the first user's login have to stop.
#[test]
fn a_script_that_one_user_may_not_load_is_preloaded_as_another_user() {
    const TRIES: usize = 5;
    let refused = Arc::new(AtomicUsize::new(0));
    let next = FakeMaster::with_rule(move |args| {
        let refuse = args[0] == "SCRIPT" && refused.fetch_add(1, Ordering::SeqCst) < TRIES;
        let refusal = || Some(FakeAction::Reply("-NOPERM no permissions\r\n".to_owned()));
        if refuse { refusal() } else { without_scripts(args) }
    });
    let old = FakeMaster::with_rule(without_scripts);
    let (proxy, mut client) = preloading_proxy(&old);
    set_successor(&proxy, next.addr, 1);
    client.call_ok(&["AUTH", "refused"]);
    client.call_ok(&["EVAL", SCRIPT_TEXT, "0"]);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    next.await_request_count("SCRIPT", TRIES);
    client.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    // Another attempt would come after 500 ms.
    wait::holds_for("the attempts have stopped", Duration::from_millis(700), || {
        next.request_count("SCRIPT") == TRIES
    });
    let mut other = proxy.pinged_client();
    other.call_ok(&["AUTH", "secret"]);
    other.call_ok(&["EVALSHA", SCRIPT_SHA, "0"]);
    next.await_request_count("SCRIPT LOAD", 1);
}

/// The successors may change at any time, even while the task that loads scripts is ending.
#[test]
fn each_change_of_the_successors_preloads_the_scripts_again() {
    let [old, next] = [(); 2].map(|()| FakeMaster::with_rule(without_scripts));
    let (proxy, mut client) = preloading_proxy(&old);
    client.call(&["SCRIPT", "LOAD", SCRIPT_TEXT]);
    for run in 1..=50 {
        set_successor(&proxy, next.addr, run);
        next.await_request_count("SCRIPT LOAD", run.into());
        // That task ends 20 ms after its last load, and these pauses cover the time around that.
        std::thread::sleep(Duration::from_micros(18_000 + 80 * u64::from(run)));
    }
}

fn replica_has_script(pair: &ReplicatedPair, sha: &str) -> bool {
    direct_client(&pair.replica).call(&["SCRIPT", "EXISTS", sha]) == "[1]"
}

fn scripts_are_preloaded_into_each_successor(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    set_successor(&pair.proxy, pair.replica.socket_addr(), 1);
    let mut session = pair.client();
    let sha = session.call(&["SCRIPT", "LOAD", SCRIPT]);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "1");
    wait::until("the replica has the script", || replica_has_script(&pair, &sha));
    // Redis 6.2 replicates scripts, so only a second load shows that the proxy has done it.
    pair.replica.wait_for_sync_with(&pair.master);
    pair.replica.query(&["SCRIPT", "FLUSH"]);
    set_successor(&pair.proxy, pair.replica.socket_addr(), 2);
    wait::until("the replica has the script again", || replica_has_script(&pair, &sha));
    pair.change_master(MasterChange::Switchover);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "2");
    assert_eq!(pair.proxy.counters().moved_total, 1);
    // The old master is the successor of the new one.
    pair.replica.query(&["SCRIPT", "FLUSH"]);
    set_successor(&pair.proxy, pair.replica.socket_addr(), 3);
    wait::until("the old master has the script", || replica_has_script(&pair, &sha));
}

/// The session's own proxy has never seen the text.
fn a_script_that_another_node_has_preloaded_lets_a_session_move(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let other = TestProxy::forwarding_to(pair.master.socket_addr());
    let mut other_client = other.resp_client();
    let sha = other_client.call(&["SCRIPT", "LOAD", SCRIPT]);
    other_client.call(&["EVALSHA", &sha, "1", "count"]);
    let mut session = pair.client();
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "2");
    pair.replica.wait_for_sync_with(&pair.master);
    pair.replica.query(&["SCRIPT", "FLUSH"]);
    set_successor(&other, pair.replica.socket_addr(), 1);
    wait::until("the replica has the script", || replica_has_script(&pair, &sha));
    pair.change_master(MasterChange::Switchover);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "3");

    assert_eq!(
        (pair.proxy.counters().moved_total, pair.proxy.cut_count(CloseReason::Script)),
        (1, 0)
    );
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
    pair.proxy.wait_for("the client has left", |c| c.clients == 1);
    assert_eq!(refused.call(&["EVALSHA", &sha, "1", "count"]), "1");
    set_successor(&pair.proxy, pair.replica.socket_addr(), 1);
    let log = || direct_client(&pair.replica).call(&["ACL", "LOG"]);
    wait::until("the replica has refused the script", || log().contains("script"));
    assert!(!replica_has_script(&pair, &sha));
    let mut session = pair.client();
    session.call_ok(&["AUTH", "user", "secret"]);
    assert_eq!(session.call(&["EVALSHA", &sha, "1", "count"]), "2");
    set_successor(&pair.proxy, pair.replica.socket_addr(), 2);
    wait::until("the replica has the script", || replica_has_script(&pair, &sha));
}
