//! Paused writes and blocking commands in a switchover of real servers. If the old master refuses
//! them, the next master executes them once, or the client is closed (docs/reference/sessions.md,
//! "Repeated requests").

use std::io::Write;
use std::path::Path;

use hive_election::MovePolicy;
use hive_proxy::CloseReason;
use hive_test_support::servers::on_every_server;

use super::pair::*;
use crate::support::*;

on_every_server!(
    refused_writes_are_executed_once_by_the_next_master,
    refused_scripts_and_mixed_pipelines_are_not_repeated,
    a_refused_write_is_repeated_while_the_node_stops,
    a_blocking_command_that_times_out_in_the_hold_lets_its_session_move,
    no_blocked_client_sees_an_error_in_a_switchover,
    a_replica_never_redirects_a_client,
);

fn refused_writes_are_executed_once_by_the_next_master(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let writes = |pair: &ReplicatedPair, session: &mut RespClient| {
        clear_keys(session);
        send_to_paused_master(pair, session, &[&["INCR", "count"]]);
    };
    let assert_done_once = |pair: &ReplicatedPair, session: &mut RespClient| {
        assert_eq!(session.reply(), "1");
        assert_eq!(session.call(&["INCR", "count"]), "2");
        assert_ping(pair, session);
    };
    assert_outcomes(
        &mut pair,
        "INCR",
        writes,
        assert_done_once,
        moves_in_switchover_only(CloseReason::Outstanding),
    );
    let pipeline = |pair: &ReplicatedPair, session: &mut RespClient| {
        clear_keys(session);
        let args: [&[&str]; 3] =
            [&["INCR", "count"], &["SET", "other", "one"], &["APPEND", "other", "-two"]];
        send_to_paused_master(pair, session, &args);
    };
    let assert_all_done_once = |pair: &ReplicatedPair, session: &mut RespClient| {
        let replies = [(); 3].map(|()| session.reply());
        assert_eq!(replies, ["1", "OK", "7"], "the order is kept");
        assert_eq!(session.call(&["INCR", "count"]), "2");
        assert_eq!(session.call(&["GET", "other"]), "one-two");
        assert_ping(pair, session);
    };
    assert_outcomes(
        &mut pair,
        "pipeline",
        pipeline,
        assert_all_done_once,
        moves_in_switchover_only(CloseReason::Outstanding),
    );
}

/// Deletes the keys of the previous case. With the pool, a client's first request uses a connection
/// for new clients. The second one makes sure that the normal connection is ready before the pause.
fn clear_keys(session: &mut RespClient) {
    (0..2).for_each(|_| drop(session.call(&["DEL", "count", "other"])));
}

/// Pauses writes, and sends these requests together.
fn send_to_paused_master(pair: &ReplicatedPair, session: &mut RespClient, requests: &[&[&str]]) {
    pair.master.query(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
    session.send_pipeline(requests);
    await_blocked_clients(&pair.master, 1);
}

/// A script may have done something before it was refused, and commands that do not write were
/// executed. The client receives these replies and is then closed, because they come from a server
/// that is no longer the master.
fn refused_scripts_and_mixed_pipelines_are_not_repeated(binary: &Path) {
    let mut pair = ReplicatedPair::start_with(binary, disable_sharing);
    assert_replies_then_cut(&mut pair, &[&["EVAL", SCRIPT, "1", "scripted"]], |session| {
        // Each server reports an error inside a script with another code.
        let reply = session.reply();
        assert!(reply.starts_with('-'), "{reply}");
    });
    // A node sets this too. A replica without a master then answers commands that do not write.
    pair.query_both(&["CONFIG", "SET", "replica-serve-stale-data", "yes"]);
    assert_replies_then_cut(&mut pair, &[&["INCR", "mixed"], &["PING"]], |session| {
        assert!(session.reply().starts_with("-READONLY"));
        assert_eq!(session.reply(), "PONG");
    });
    assert_eq!(pair.client().call(&["EXISTS", "scripted", "mixed"]), "0");
}

/// Lets a demoted master answer these requests, and then completes the switchover.
fn assert_replies_then_cut(
    pair: &mut ReplicatedPair,
    requests: &[&[&str]],
    check_replies: impl Fn(&mut RespClient),
) {
    let mut session = pair.client();
    send_to_paused_master(pair, &mut session, requests);
    let before = pair.proxy.cut_count(CloseReason::Stale);
    let policy = detach_old_master(pair);
    check_replies(&mut session);
    pair.move_master(policy);
    session.expect_cut(&format!("{requests:?}"));
    assert_eq!(pair.proxy.cut_count(CloseReason::Stale), before + 1, "{requests:?}");
}

/// Begins a switchover, and demotes the master before there is a new one. Returns the policy for
/// [`ReplicatedPair::move_master`].
fn detach_old_master(pair: &ReplicatedPair) -> MovePolicy {
    pair.hold();
    let policy = pair.proxy.switchover_policy();
    detach(&pair.master);
    pair.master.query(&["CLIENT", "UNPAUSE"]);
    policy
}

/// The client waits for a reply, so the drain must not close it like other held clients.
fn a_refused_write_is_repeated_while_the_node_stops(binary: &Path) {
    let mut pair = ReplicatedPair::start_with(binary, disable_sharing);
    let mut session = pair.client();
    send_to_paused_master(&pair, &mut session, &[&["INCR", "count"]]);
    pair.proxy.drain();
    let policy = detach_old_master(&pair);
    pair.proxy.wait_for("the request is held", |c| c.held == 1);
    pair.move_master(policy);
    assert_eq!(session.reply(), "1", "the next master executes the request once");
    session.expect_closed();
}

/// The null reply comes after the time in the policy, but it shows no data.
fn a_blocking_command_that_times_out_in_the_hold_lets_its_session_move(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let mut session = pair.client();
    for args in
        [&["BLPOP", "queue", "3600"][..], &["XREAD", "BLOCK", "3600000", "STREAMS", "s", "0"]]
    {
        session.send(args);
        await_blocked_clients(&pair.master, 1);
        pair.hold();
        let policy = pair.proxy.switchover_policy();
        // This gives the reply of a timeout, at a moment that the test chooses.
        let blocked = client_ids(&pair.master, |line| line.contains(" flags=b "));
        pair.master.query(&["CLIENT", "UNBLOCK", &blocked[0], "TIMEOUT"]);
        assert_eq!(session.reply(), "nil", "{args:?}");
        pair.move_master(policy);
        assert_ping(&pair, &mut session);
    }
    let counters = pair.proxy.counters();
    assert_eq!((counters.moved_total, counters.cut_total), (2, 0), "{:?}", counters.cut_by_reason);
}

/// What a blocking command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnblockedBy {
    List,
    Set,
    Stream,
    ReplicaAck,
}

/// A command with the placeholder `KEY`, what it waits for, and whether it means the same when it
/// is repeated on another master.
type BlockingCase = (&'static str, UnblockedBy, bool);

const BLOCKING_CASES: [BlockingCase; 16] = [
    ("BLPOP KEY 0", UnblockedBy::List, true),
    ("BRPOP KEY 0", UnblockedBy::List, true),
    ("BRPOPLPUSH KEY other 0", UnblockedBy::List, true),
    ("BLMOVE KEY other LEFT RIGHT 0", UnblockedBy::List, true),
    ("BLMOVEM KEY other LEFT RIGHT 0 COUNT 1 OBO", UnblockedBy::List, true),
    ("BLMPOP 0 1 KEY LEFT COUNT 9", UnblockedBy::List, true),
    ("BZPOPMIN KEY 0", UnblockedBy::Set, true),
    ("BZPOPMAX KEY 0", UnblockedBy::Set, true),
    ("BZMPOP 0 1 KEY MIN", UnblockedBy::Set, true),
    ("BZMOVE KEY sorted MIN 0 COUNT 1", UnblockedBy::Set, true),
    ("XREAD BLOCK 0 STREAMS KEY 0-0", UnblockedBy::Stream, true),
    ("XREAD COUNT 5 BLOCK 0 STREAMS KEY $", UnblockedBy::Stream, false),
    ("XREADGROUP GROUP group me BLOCK 0 STREAMS KEY >", UnblockedBy::Stream, true),
    ("XREADGROUP GROUP group me COUNT 5 BLOCK 0 NOACK STREAMS KEY >", UnblockedBy::Stream, true),
    ("WAIT 9 0", UnblockedBy::ReplicaAck, false),
    ("WAITAOF 0 9 0", UnblockedBy::ReplicaAck, false),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendMode {
    Alone,
    /// In one write, after a PING.
    AfterAnother,
    /// In one write, before a PING.
    BeforeAnother,
    /// The request is too long for the proxy to keep a copy.
    Large,
    /// The request is so long that the proxy forwards it in parts.
    Huge,
    /// In a session that the proxy does not parse, as with TLS.
    Tunneled,
    /// By a client that follows redirections, which a demoted Valkey would send.
    Redirected,
}

const SEND_MODES: [SendMode; 7] = [
    SendMode::Alone,
    SendMode::AfterAnother,
    SendMode::BeforeAnother,
    SendMode::Large,
    SendMode::Huge,
    SendMode::Tunneled,
    SendMode::Redirected,
];

struct BlockedClient {
    description: String,
    client: RespClient,
    key: String,
    unblocked_by: UnblockedBy,
    survives: bool,
}

impl BlockedClient {
    fn new(
        pair: &ReplicatedPair,
        number: usize,
        (command_line, unblocked_by, is_repeatable): BlockingCase,
        mode: SendMode,
        resp: u8,
    ) -> Self {
        let padding = match mode {
            SendMode::Large => 70_000,
            SendMode::Huge => 1_100_000,
            _ => 0,
        };
        let key = format!("key{number}{}", "x".repeat(padding));
        if unblocked_by == UnblockedBy::Stream {
            pair.master.query(&["XGROUP", "CREATE", &key, "group", "0", "MKSTREAM"]);
        }
        let mut client = pair.client();
        if mode == SendMode::Tunneled {
            client.stream.write_all(b"\x16\x03\x01\r\n").unwrap();
            assert!(client.reply().starts_with("-ERR"));
        }
        if resp == 3 {
            client.call(&["HELLO", "3"]);
        }
        if mode == SendMode::Redirected {
            client.call(&["CLIENT", "CAPA", "redirect"]);
        }
        let command_line = command_line.replace("KEY", &key);
        let mut bytes = encode_request(&command_line.split(' ').collect::<Vec<_>>());
        match mode {
            SendMode::AfterAnother => bytes.splice(0..0, encode_request(&["PING"])).for_each(drop),
            SendMode::BeforeAnother => bytes.extend(encode_request(&["PING"])),
            _ => {}
        }
        client.stream.write_all(&bytes).unwrap();
        if mode == SendMode::AfterAnother {
            assert_eq!(client.reply(), "PONG");
        }
        let description =
            format!("{:.60}, {mode:?}, RESP{resp}", command_line.replace(&key, "KEY"));
        let survives = is_repeatable
            && matches!(mode, SendMode::Alone | SendMode::AfterAnother | SendMode::Redirected);
        BlockedClient { description, client, key, unblocked_by, survives }
    }

    /// Checks the client after the switchover.
    fn assert_outcome(mut self, pair: &ReplicatedPair) {
        if !self.survives {
            return self.client.expect_cut(&self.description);
        }
        match self.unblocked_by {
            UnblockedBy::List => pair.master.query(&["RPUSH", &self.key, "value"]),
            UnblockedBy::Set => pair.master.query(&["ZADD", &self.key, "1", "value"]),
            UnblockedBy::Stream => pair.master.query(&["XADD", &self.key, "*", "field", "value"]),
            UnblockedBy::ReplicaAck => unreachable!("WAIT is never repeated"),
        };
        let reply = self
            .client
            .read_frame()
            .unwrap_or_else(|error| panic!("{}: {error}", self.description));
        assert!(
            !reply.starts_with('-') && reply.contains("value"),
            "{}: {reply}",
            self.description
        );
        assert_eq!(self.client.call(&["PING"]), "PONG", "{}", self.description);
    }
}

/// Every blocking command, sent in every way. The client continues to wait at the next master, or
/// is closed.
fn no_blocked_client_sees_an_error_in_a_switchover(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let known = server_commands(&pair.master);
    let is_supported = |case: &BlockingCase| known.contains_key(case.0.split(' ').next().unwrap());
    let commands: Vec<BlockingCase> = BLOCKING_CASES.into_iter().filter(is_supported).collect();
    assert!(commands.len() >= 10, "{commands:?}");
    let mut blocked = Vec::new();
    for command in commands {
        for mode in SEND_MODES {
            let has_key = command.0.contains("KEY");
            if matches!(mode, SendMode::Large | SendMode::Huge) && !has_key {
                continue;
            }
            for resp in [2, 3] {
                blocked.push(BlockedClient::new(&pair, blocked.len(), command, mode, resp));
            }
        }
    }
    await_blocked_clients(&pair.master, blocked.len());
    pair.change_master(MasterChange::Switchover);
    blocked.into_iter().for_each(|blocked| blocked.assert_outcome(&pair));
}

/// Otherwise a client of the read endpoint would be sent to the master, past the proxy.
fn a_replica_never_redirects_a_client(binary: &Path) {
    let pair = ReplicatedPair::start(binary);
    pair.master.query(&["SET", "key", "value"]);
    pair.replica.wait_for_sync_with(&pair.master);
    pair.proxy.set_route(forward_route(2, pair.replica.socket_addr()));
    let mut client = pair.client();
    client.call(&["CLIENT", "CAPA", "redirect"]);
    assert_eq!(client.call(&["GET", "key"]), "value");
    assert!(client.call(&["SET", "key", "other"]).starts_with("-READONLY"));
}
