//! A session state that watches a connection to a real server. What it concludes must agree with
//! what the server does.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use hive_proxy::CloseReason;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::rng::Rng;
use hive_test_support::servers::on_every_server;

use super::{SessionHarness, encode_command, encode_commands};
use crate::support::{await_blocked_clients, detach, dial, server_commands, session_fields};

on_every_server!(
    every_command_gets_as_many_replies_as_are_counted,
    restored_settings_equal_the_original_ones,
    subscriptions_are_counted_as_the_server_does,
    the_null_reply_is_that_of_a_real_timeout,
    a_blocking_command_moves_from_a_demoted_master,
    a_blocking_command_moves_from_a_replica,
);

/// A connection whose data passes through a session state, in chunks of random sizes.
struct TrackedClient {
    stream: TcpStream,
    harness: SessionHarness,
    rng: Rng,
}

impl TrackedClient {
    fn new(server: &RedisServer) -> TrackedClient {
        let stream = dial(server.socket_addr());
        TrackedClient { stream, harness: SessionHarness::default(), rng: Rng::new(1) }
    }

    /// A client that speaks this version of RESP.
    fn with_protocol(server: &RedisServer, version: &str) -> TrackedClient {
        let mut client = TrackedClient::new(server);
        if version == "3" {
            client.query("HELLO 3");
        }
        client
    }

    /// Small sizes are as likely as large ones, up to 32 KiB.
    fn next_chunk_size(&mut self) -> usize {
        let max = 1 << self.rng.below(16);
        1 + self.rng.below(max)
    }

    fn send(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (chunk, rest) = bytes.split_at(self.next_chunk_size().min(bytes.len()));
            let sent = self.harness.to_master.len();
            let mut decision = self.harness.client_sends(chunk);
            while let Some(rewrite) = decision.rewrite {
                self.harness.pending_requests.drain(..rewrite.remove);
                self.harness.to_master.extend_from_slice(rewrite.insert);
                if rewrite.is_answered_by_proxy() {
                    self.harness.master_sends(hive_proxy::protocol::OWN_REPLY);
                }
                decision = self.harness.client_sends(b"");
            }
            assert_eq!(decision.cut, None);
            self.stream.write_all(&self.harness.to_master[sent..]).expect("the server reads");
            bytes = rest;
        }
    }

    /// Receives until `is_done`, and returns `false`. Returns `true` at once if the server has
    /// refused a request that can be repeated.
    fn receive(&mut self, description: &str, is_done: impl Fn(&SessionHarness) -> bool) -> bool {
        while !is_done(&self.harness) {
            let mut bytes = [0; 4096];
            let max_len = self.next_chunk_size().min(bytes.len());
            match self.stream.read(&mut bytes[..max_len]) {
                Ok(0) => panic!("{description}: the server has closed: {}", self.received_text()),
                Ok(count) => {
                    if self.harness.master_sends(&bytes[..count]).not_executed {
                        return true;
                    }
                }

                Err(error) => panic!("{description}: {error}: {}", self.received_text()),
            }
        }
        false
    }

    /// The end of what the server has sent, released or not.
    fn received_text(&self) -> String {
        let all = [&self.harness.to_client[..], &self.harness.pending_replies].concat();
        String::from_utf8_lossy(&all[all.len().saturating_sub(4096)..]).into_owned()
    }

    /// Sends one request, and returns its replies.
    fn query(&mut self, command_line: &str) -> String {
        self.harness.to_client.clear();
        self.send(&encode_command(command_line));
        self.receive(command_line, |session| {
            session.state.is_idle() || session.state.is_mid_request_or_transaction()
        });
        self.received_text()
    }
}

/// An argument for any command. As a timeout, it makes a blocking command return soon.
const ARGUMENT: &str = "0.01";
/// Commands that end the server or the connection, or after which the data is not replies.
const EXCLUDED_COMMANDS: &[&str] = &[
    "shutdown",
    "quit",
    "monitor",
    "sync",
    "psync",
    "replconf",
    "debug",
    "failover",
    "replicaof",
    "slaveof",
    "host:",
    "post",
    "client reply",
    "cluster syncslots",
];

/// Sends every command with up to four arguments, which are mostly invalid, and the valid
/// [`COMMON_COMMANDS`]. The reply to a PING after the command shows where its replies end.
fn every_command_gets_as_many_replies_as_are_counted(binary: &Path) {
    let server = RedisServer::master(binary);
    let mut lines: Vec<String> = COMMON_COMMANDS.iter().map(|line| (*line).to_owned()).collect();
    for name in server_commands(&server).keys().map(|name| name.to_lowercase()) {
        if !EXCLUDED_COMMANDS.contains(&name.as_str()) {
            lines.extend((0..5).map(|count| name.clone() + &format!(" {ARGUMENT}").repeat(count)));
        }
    }
    assert!(lines.len() > 1000, "{} requests", lines.len());
    for version in ["2", "3"] {
        for line in &lines {
            let mut client = TrackedClient::with_protocol(&server, version);
            client.harness.to_client.clear();
            client.send(&[encode_command(line), encode_command("PING marker")].concat());
            let is_finished = |session: &SessionHarness| {
                [&b"marker\r\n"[..], b"+QUEUED\r\n"]
                    .iter()
                    .any(|end| session.to_client.ends_with(end))
            };
            client.receive(line, |session| {
                let finished = is_finished(session);
                let outstanding = session.may_move()[0] == Err(CloseReason::Outstanding)
                    || !session.state.is_idle();
                assert!(finished || outstanding || session.to_client.is_empty(), "{line}");
                finished
            });
            assert_ne!(
                client.harness.may_move()[0],
                Err(CloseReason::Tunnel),
                "{line}: {}",
                client.received_text()
            );
            let is_idle = client.harness.state.is_idle()
                || client.harness.state.is_mid_request_or_transaction();
            assert!(is_idle, "RESP{version} {line}: {}", client.received_text());
        }
    }
}

/// Valid requests with many kinds of replies. Older servers refuse some of them.
const COMMON_COMMANDS: &[&str] = &[
    "SET a 1",
    "GET a",
    "INCR a",
    "MGET a b c",
    "HSET h f v",
    "HGETALL h",
    "LPUSH l 1 2 3",
    "LRANGE l 0 -1",
    "ZADD z 1.5 a 2 b",
    "ZRANGE z 0 -1 WITHSCORES",
    "SADD s a b",
    "SMEMBERS s",
    "XADD x * f v",
    "XRANGE x - +",
    "XREAD COUNT 1 STREAMS x 0",
    "XREAD BLOCK 10 STREAMS x $",
    "XGROUP CREATE x g 0",
    "XREADGROUP GROUP g c COUNT 1 STREAMS x >",
    "XINFO STREAM x FULL",
    "GEOADD g 1 2 m",
    "GEOSEARCH g FROMMEMBER m BYRADIUS 1 km WITHCOORD",
    "EVAL return{1,'a',{err='x'}} 0",
    "EVAL return{double=3.5} 0",
    "EVAL return{map={a=1}} 0",
    "SCRIPT LOAD return",
    "SCRIPT LOAD return(1)",
    "FUNCTION LIST",
    "SCAN 0",
    "HSCAN h 0",
    "CLIENT SETNAME x",
    "CLIENT GETNAME",
    "CLIENT INFO",
    "CLIENT LIST",
    "CLIENT TRACKING ON",
    "CLIENT TRACKINGINFO",
    "CLIENT NO-EVICT ON",
    "CLIENT NO-TOUCH ON",
    "CLIENT SETINFO LIB-NAME x",
    "CLIENT MAINT_NOTIFICATIONS ON",
    "CLIENT REPLY OFF X",
    "COMMAND DOCS",
    "COMMAND COUNT",
    "CONFIG GET *",
    "INFO everything",
    "MEMORY STATS",
    "LATENCY HISTOGRAM",
    "ACL LIST",
    "ACL GETUSER default",
    "AUTH x",
    "AUTH x y",
    "SELECT 5",
    "HELLO",
    "HELLO 2",
    "HELLO 3",
    "HELLO 4",
    "HELLO 3 SETNAME x",
    "MULTI",
    "EXEC",
    "DISCARD",
    "WATCH a",
    "UNWATCH",
    "RESET",
    "WAIT 0 1",
    "BLPOP none 0.01",
    "BLPOP l 0",
    "BLMOVE l m LEFT LEFT 0",
    "BZMPOP 0.01 1 z MIN",
    "SUBSCRIBE a b c",
    "PSUBSCRIBE a*",
    "SSUBSCRIBE a",
    "UNSUBSCRIBE",
    "PUNSUBSCRIBE x y",
    "SUNSUBSCRIBE",
    "PUBLISH a b",
    "PUBSUB CHANNELS",
    "LOLWUT",
    "DUMP a",
    "OBJECT HELP",
    "LCS a b IDX",
    "SORT l",
    "TIME",
    "ROLE",
    "KEYS *",
];

fn restored_settings_equal_the_original_ones(binary: &Path) {
    let server = RedisServer::master(binary);
    server.query(&["ACL", "SETUSER", "user", "on", ">secret", "allcommands", "allkeys"]);
    let all_commands: &[&[&str]] = &[
        &[],
        &[
            "SELECT 7",
            "CLIENT SETNAME me",
            "CLIENT SETINFO LIB-NAME lib",
            "CLIENT SETINFO LIB-VER 1",
        ],
        &[
            "HELLO 3 AUTH user secret SETNAME me",
            "SELECT 3",
            "CLIENT NO-EVICT ON",
            "CLIENT NO-TOUCH ON",
        ],
        &["AUTH user secret", "HELLO 3", "HELLO 2", "SELECT 1", "SELECT 0", "CLIENT SETNAME me"],
        &["AUTH user secret", "AUTH user wrong", "SELECT 99", "SELECT x", "CLIENT SETNAME a\nb"],
        &["HELLO 3 SETNAME me", "CLIENT SETNAME ''", "CLIENT NO-TOUCH ON", "CLIENT NO-TOUCH OFF"],
        &[
            "AUTH user secret",
            "HELLO 3 SETNAME me",
            "CLIENT SETINFO LIB-NAME lib",
            "SELECT 4",
            "RESET",
        ],
        &["SELECT 2", "MULTI", "SET a b", "EXEC", "WATCH a", "UNWATCH", "HELLO 3 AUTH user wrong"],
        &["HELLO 9", "HELLO x", "HELLO 3 AUTH user", "CLIENT NO-EVICT maybe", "CLIENT SETINFO X y"],
        &["CLIENT TRACKING ON", "CLIENT TRACKING OFF", "CLIENT MAINT_NOTIFICATIONS ON", "SELECT 9"],
    ];
    for commands in all_commands {
        let mut client = TrackedClient::new(&server);
        for command_line in *commands {
            client.query(command_line);
        }
        client.harness.assert_movable();
        let mut other = TrackedClient::new(&server);
        let (replay, count) = client.harness.state.setup_requests();
        other.send(&replay);
        other.receive("the settings", |session| session.state.is_idle());
        assert!(!other.received_text().contains("-ERR"), "{commands:?}: {}", other.received_text());
        other.harness.assert_movable();
        assert_eq!(other.harness.replayed_commands().len(), count as usize, "{commands:?}");
        let [restored, original] =
            [other, client].map(|mut client| session_fields(&client.query("CLIENT INFO")));
        assert_eq!(restored, original, "{commands:?}");
    }
}

fn subscriptions_are_counted_as_the_server_does(binary: &Path) {
    let server = RedisServer::master(binary);
    for version in ["2", "3"] {
        let mut client = TrackedClient::with_protocol(&server, version);
        let requests = [
            "SUBSCRIBE a b a",
            "PSUBSCRIBE p* q*",
            "SSUBSCRIBE s t",
            "PING",
            "UNSUBSCRIBE",
            "UNSUBSCRIBE",
            "PUNSUBSCRIBE none",
            "PUNSUBSCRIBE",
            "SUNSUBSCRIBE s",
            "SUBSCRIBE c",
            "SUNSUBSCRIBE",
            "SUNSUBSCRIBE",
        ];
        client.send(&encode_commands(&requests));
        client.receive("all replies", |session| session.state.is_idle());
        client.harness.assert_not_movable(CloseReason::Subscribed);
        for number in 0..100 {
            server.query(&["PUBLISH", "c", &format!("message {number}")]);
        }
        client.receive("messages", |session| session.to_client.ends_with(b"message 99\r\n"));
        assert!(client.harness.state.is_idle());
        client.query("UNSUBSCRIBE c");
        client.harness.assert_movable();
        assert!(client.query("ECHO x").ends_with("$1\r\nx\r\n"));
        client.harness.assert_movable();
    }
}

/// Blocking commands in which `TIME` stands for the timeout.
const BLOCKING_COMMANDS: &[&str] = &[
    "BLPOP k TIME",
    "BRPOP k l TIME",
    "BRPOPLPUSH k l TIME",
    "BLMOVE k l LEFT RIGHT TIME",
    "BZPOPMIN z TIME",
    "BZPOPMAX z y TIME",
    "XREAD BLOCK TIME STREAMS x 0-0",
    "XREADGROUP GROUP g c BLOCK TIME STREAMS group >",
    "BLMPOP TIME 1 k LEFT",
    "BZMPOP TIME 1 z MAX",
];

/// The [`BLOCKING_COMMANDS`] that this server knows, with this timeout.
fn blocking_commands(binary: &Path, milliseconds: u32) -> Vec<String> {
    let old = binary.ends_with("redis-6.2");
    let known = BLOCKING_COMMANDS.iter().filter(|line| !old || !line.contains("MPOP"));
    let seconds = f64::from(milliseconds) / 1000.0;
    known
        .map(|line| match line.contains("BLOCK") {
            true => line.replace("TIME", &milliseconds.to_string()),
            false => line.replace("TIME", &seconds.to_string()),
        })
        .collect()
}

fn master_with_group(binary: &Path) -> RedisServer {
    let server = RedisServer::master(binary);
    server.query(&["XGROUP", "CREATE", "group", "g", "$", "MKSTREAM"]);
    server
}

/// If the timeout passes while a session moves, the proxy answers in place of the master.
fn the_null_reply_is_that_of_a_real_timeout(binary: &Path) {
    let server = master_with_group(binary);
    for version in ["2", "3"] {
        for line in blocking_commands(binary, 10) {
            let mut client = TrackedClient::with_protocol(&server, version);
            client.harness.to_client.clear();
            client.send(&encode_command(&line));
            assert!(client.harness.state.is_idle(), "{line}");
            client.receive(&line, |session| session.may_move()[0].is_ok());
            let real = client.received_text();

            client.harness.held = true;
            client.send(&encode_command(&line));
            client.harness.now += 10;
            assert!(client.harness.master_sends("-READONLY x\r\n").not_executed, "{line}");
            assert_eq!(client.harness.resend(), Some(real), "{line} in RESP{version}");
        }
    }
}

fn a_blocking_command_moves_from_a_demoted_master(binary: &Path) {
    let (old, new) = (master_with_group(binary), master_with_group(binary));
    for version in ["2", "3"] {
        for line in blocking_commands(binary, 60_000) {
            old.query(&["REPLICAOF", "NO", "ONE"]);
            let mut client = TrackedClient::with_protocol(&old, version);
            client.harness.to_client.clear();
            client.send(&encode_command(&line));
            await_blocked_clients(&old, 1);
            client.harness.held = true;
            client.harness.now += 1000;
            detach(&old);
            assert!(client.receive(&line, |_| false), "{line}");
            assert_eq!(client.harness.to_client, b"", "{line}");
            resume_on_master(client, &new, &line, version);
        }
    }
}

/// The command arrives after the demotion. XREAD is left out, because a replica executes it.
fn a_blocking_command_moves_from_a_replica(binary: &Path) {
    let (old, new) = (master_with_group(binary), master_with_group(binary));
    detach(&old);
    for line in blocking_commands(binary, 60_000).iter().filter(|line| !line.starts_with("XREAD "))
    {
        let mut client = TrackedClient::new(&old);
        client.harness.held = true;
        client.send(&encode_command(line));
        client.harness.now += 1000;
        assert!(client.receive(line, |_| false), "{line}");
        assert_eq!(client.harness.to_client, b"", "{line}");
        resume_on_master(client, &new, line, "2");
    }
}

/// Repeats the refused command on `master`, and then adds the data for which it waits.
fn resume_on_master(mut client: TrackedClient, master: &RedisServer, line: &str, version: &str) {
    client.harness.pending_replies.clear();
    client.stream = TrackedClient::with_protocol(master, version).stream;
    client.harness.state.mark_moved();
    let resent = client.harness.resend().expect("the command is repeated");
    assert!(resent.contains("59.000") || resent.contains("59000"), "{line}: {resent}");
    client.stream.write_all(&encode_command(&resent)).expect("the server reads");
    assert!(client.harness.state.is_idle());
    for unblocking_command in ["RPUSH k v", "ZADD z 1 v", "XADD x * f v", "XADD group * f v"] {
        master.query(&unblocking_command.split(' ').collect::<Vec<_>>());
    }
    client.receive(line, |session| session.may_move() == [Ok(()); 2]);
    assert!(client.received_text().contains("v\r\n"), "{line}: {}", client.received_text());
    master.query(&["DEL", "k", "l", "z", "x"]);
    master.query(&["XGROUP", "SETID", "group", "g", "$"]);
}
