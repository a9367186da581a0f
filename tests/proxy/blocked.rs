//! Every blocking command in every form, during a switchover on real servers. The client continues
//! to wait at the new master, or is closed. It never receives an error about the change of the
//! master.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;

use hive_test_support::redis_server::on_every_server;
use hive_test_support::wait;

use crate::fake::{RespClient, encode_request};
use crate::pair::{MasterChange, ReplicatedPair};
use crate::support::*;

on_every_server!(
    no_blocked_client_sees_an_error_in_a_switchover,
    nobody_is_redirected_by_a_replica
);

/// What is pushed to a key so that a command which waits for it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnblockedBy {
    List,
    Set,
    Stream,
    /// It waits for replicas.
    ReplicaAck,
}

/// A command whose word `KEY` is its key, what it waits for, and whether another master can be asked
/// the same.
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

/// How the command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendMode {
    Alone,
    /// Together with a request before it.
    AfterAnother,
    /// Together with a request behind it.
    BeforeAnother,
    /// More than what is kept of a request.
    Large,
    /// More than what is waited for of a request.
    Huge,
    /// Through a session that the proxy cannot read, as with TLS.
    Tunneled,
    /// By a client that follows redirections, which Valkey would send it.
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

/// A client that waits.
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
            assert!(client.read_frame().unwrap().starts_with("-ERR"));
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
            assert_eq!(client.read_frame().unwrap(), "PONG");
        }
        let description =
            format!("{:.60}, {mode:?}, RESP{resp}", command_line.replace(&key, "KEY"));
        let survives = is_repeatable
            && matches!(mode, SendMode::Alone | SendMode::AfterAnother | SendMode::Redirected);
        BlockedClient { description, client, key, unblocked_by, survives }
    }

    /// The master has changed.
    fn assert_outcome(mut self, pair: &ReplicatedPair) {
        if !self.survives {
            return self.client.expect_cut(&self.description);
        }
        match self.unblocked_by {
            UnblockedBy::List => pair.master.query(&["RPUSH", &self.key, "food"]),
            UnblockedBy::Set => pair.master.query(&["ZADD", &self.key, "1", "food"]),
            UnblockedBy::Stream => pair.master.query(&["XADD", &self.key, "*", "food", "food"]),
            UnblockedBy::ReplicaAck => unreachable!("it is cut"),
        };
        let reply = self
            .client
            .read_frame()
            .unwrap_or_else(|error| panic!("{}: {error}", self.description));
        assert!(!reply.starts_with('-') && reply.contains("food"), "{}: {reply}", self.description);
        assert_eq!(self.client.call(&["PING"]), "PONG", "{}", self.description);
    }
}

fn no_blocked_client_sees_an_error_in_a_switchover(binary: &Path) {
    let mut pair = ReplicatedPair::start(binary);
    let is_supported = |case: &BlockingCase| {
        let name = case.0.split(' ').next().unwrap();
        let command_info = format!("{:?}", pair.master.query(&["COMMAND", "INFO", name]));
        command_info.contains(&name.to_lowercase())
    };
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
    let all = blocked.len().to_string();
    wait::until("all wait", || pair.master.section_field("clients", "blocked_clients") == all);
    pair.change_master(MasterChange::Switchover);
    blocked.into_iter().for_each(|blocked| blocked.assert_outcome(&pair));
}

/// Clients of the read port get their data there.
fn nobody_is_redirected_by_a_replica(binary: &Path) {
    let pair = ReplicatedPair::start(binary);
    pair.master.query(&["SET", "key", "value"]);
    pair.replica.wait_for_sync_with(&pair.master);
    pair.hive
        .set_route(forward_route(2, SocketAddr::new(pair.replica.addr.ip, pair.replica.addr.port)));
    let mut client = pair.client();
    client.call(&["CLIENT", "CAPA", "redirect"]);
    assert_eq!(client.call(&["GET", "key"]), "value");
    assert!(client.call(&["SET", "key", "other"]).starts_with("-READONLY"));
}
