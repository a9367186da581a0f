//! The account beside real servers: what it claims is what they say.

mod blocking;

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use blocking::{
    a_demoted_master_undoes_and_another_goes_on, a_replica_refuses_and_a_master_goes_on,
    the_null_reply_is_that_of_a_timeout,
};
use hive_proxy::protocol::CloseReason;
use hive_test_support::redis_server::{RedisServer, on_every_server};
use hive_test_support::wait::TIMEOUT;

use super::conversation::*;

on_every_server!(
    every_command_gets_as_many_replies_as_are_counted,
    what_is_replayed_is_what_the_server_had,
    subscriptions_are_counted_as_the_server_does,
    the_null_reply_is_that_of_a_timeout,
    a_demoted_master_undoes_and_another_goes_on,
    a_replica_refuses_and_a_master_goes_on,
);

/// A real connection with an account of it, both directions in random pieces.
struct TrackedClient {
    stream: TcpStream,
    harness: SessionHarness,
    rng_state: u64,
}

impl TrackedClient {
    fn new(server: &RedisServer) -> TrackedClient {
        let stream = TcpStream::connect((server.addr.ip, server.addr.port)).expect("it listens");
        stream.set_nodelay(true).expect("a live socket");
        TrackedClient {
            stream,
            harness: SessionHarness::default(),
            rng_state: 0x9e37_79b9_7f4a_7c15,
        }
    }

    /// With the protocol of this version.
    fn with_protocol(server: &RedisServer, version: &str) -> TrackedClient {
        let mut client = TrackedClient::new(server);
        if version == "3" {
            client.query("HELLO 3");
        }
        client
    }

    /// A size for the next piece, often a small one.
    fn next_chunk_size(&mut self) -> usize {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        1 + (self.rng_state % (1 << (self.rng_state >> 60))) as usize
    }

    /// Sends these bytes through the account.
    fn send(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (chunk, rest) = bytes.split_at(self.next_chunk_size().min(bytes.len()));
            let sent = self.harness.to_master.len();
            let mut up = self.harness.client_sends(chunk);
            while let Some(edit) = up.rewrite {
                self.harness.pending_requests.drain(..edit.remove);
                self.harness.to_master.extend_from_slice(edit.insert);
                up = self.harness.client_sends(b"");
            }
            assert_eq!(up.cut, None);
            self.stream.write_all(&self.harness.to_master[sent..]).expect("it takes requests");
            bytes = rest;
        }
    }

    /// Takes what the server sends until `enough`. Returns whether something was undone.
    fn receive(&mut self, description: &str, is_done: impl Fn(&SessionHarness) -> bool) -> bool {
        let start = Instant::now();
        self.stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
        while !is_done(&self.harness) {
            assert!(start.elapsed() < TIMEOUT, "{description}: {}", self.received_text());
            let mut bytes = [0; 4096];
            let max_len = self.next_chunk_size().min(bytes.len());
            match self.stream.read(&mut bytes[..max_len]) {
                Ok(0) => panic!("{description}: the server left: {}", self.received_text()),
                Ok(count) => {
                    if self.harness.master_sends(&bytes[..count]).not_executed {
                        return true;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => panic!("{description}: {error}"),
            }
        }
        false
    }

    /// What the client got, and what is held back.
    fn received_text(&self) -> String {
        let all = [&self.harness.to_client[..], &self.harness.pending_replies].concat();
        String::from_utf8_lossy(&all[all.len().saturating_sub(4096)..]).into_owned()
    }

    /// One request and its replies.
    fn query(&mut self, command_line: &str) -> String {
        self.harness.to_client.clear();
        self.send(&encode_command(command_line));
        self.receive(command_line, |it| {
            it.state.is_idle() || it.state.is_mid_request_or_transaction()
        });
        self.received_text()
    }
}

/// A number after another, for the arguments of any command.
const ARGUMENT: &str = "0.01";
/// What ends the server or the connection, or what follows is not replies.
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
    "client|reply",
    "cluster|syncslots",
];

/// All commands of the server with up to four arguments, most of them invalid, and with commands
/// that change settings in between. A marker after each one shows that replies are counted
/// correctly.
fn every_command_gets_as_many_replies_as_are_counted(binary: &Path) {
    let server = RedisServer::master(binary);
    let mut lines: Vec<String> = COMMON_COMMANDS.iter().map(|line| (*line).to_owned()).collect();
    for name in command_names(&server) {
        if !EXCLUDED_COMMANDS.contains(&name.as_str()) {
            let command_line = name.replace('|', " ");
            lines
                .extend((0..5).map(|count| {
                    format!("{command_line}{}", format!(" {ARGUMENT}").repeat(count))
                }));
        }
    }
    assert!(lines.len() > 1000, "{} requests", lines.len());
    for version in ["2", "3"] {
        for line in &lines {
            let mut client = TrackedClient::with_protocol(&server, version);
            client.harness.to_client.clear();
            client.send(&[encode_command(line), encode_command("PING marker")].concat());
            let is_finished = |it: &SessionHarness| {
                [&b"marker\r\n"[..], b"+QUEUED\r\n"].iter().any(|end| it.to_client.ends_with(end))
            };
            client.receive(line, |it| {
                let finished = is_finished(it);
                let outstanding =
                    it.may_move()[0] == Err(CloseReason::Outstanding) || !it.state.is_idle();
                assert!(finished || outstanding || it.to_client.is_empty(), "{line}");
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

/// Each in a session of its own; what fails on old servers does so everywhere.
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

/// Subcommands as `command|subcommand`, if the server lists them.
fn command_names(server: &RedisServer) -> Vec<String> {
    fn collect_names(commands: &redis::Value, names: &mut Vec<String>) {
        let redis::Value::Array(commands) = commands else { return };
        for command in commands {
            let redis::Value::Array(fields) = command else { continue };
            names.push(redis::from_redis_value_ref(&fields[0]).expect("a name"));
            if let Some(subcommands) = fields.get(9) {
                collect_names(subcommands, names);
            }
        }
    }
    let mut names = Vec::new();
    collect_names(&server.query(&["COMMAND"]), &mut names);
    assert!(names.len() > 200, "{} commands", names.len());
    names
}

/// What a server says of a connection that a new one can have too.
fn client_info_fields(client: &mut TrackedClient) -> Vec<String> {
    let info = client.query("CLIENT INFO");
    let prefixes = ["name=", "db=", "user=", "resp=", "lib-name=", "lib-ver=", "flags="];
    let fields = info.split_whitespace();
    fields
        .filter(|field| prefixes.iter().any(|prefixes| field.starts_with(prefixes)))
        .map(str::to_owned)
        .collect()
}

fn what_is_replayed_is_what_the_server_had(binary: &Path) {
    let server = RedisServer::master(binary);
    server.query(&["ACL", "SETUSER", "user", "on", ">secret", "allcommands", "allkeys"]);
    let sessions: &[&[&str]] = &[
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
    for session in sessions {
        let mut client = TrackedClient::new(&server);
        for command_line in *session {
            client.query(command_line);
        }
        client.harness.assert_movable();
        let mut other = TrackedClient::new(&server);
        let (replay, count) = client.harness.state.setup_requests();
        other.send(&replay);
        other.receive("replay", |it| it.state.is_idle());
        assert!(!other.received_text().contains("-ERR"), "{session:?}: {}", other.received_text());
        other.harness.assert_movable();
        assert_eq!(other.harness.replayed_commands().len(), count as usize, "{session:?}");
        assert_eq!(client_info_fields(&mut other), client_info_fields(&mut client), "{session:?}");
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
        client.send(&requests.map(encode_command).concat());
        client.receive("all", |it| it.state.is_idle());
        client.harness.assert_not_movable(CloseReason::Subscribed);
        for number in 0..100 {
            server.query(&["PUBLISH", "c", &format!("message {number}")]);
        }
        client.receive("messages", |it| it.to_client.ends_with(b"message 99\r\n"));
        assert!(client.harness.state.is_idle());
        client.query("UNSUBSCRIBE c");
        client.harness.assert_movable();
        assert!(client.query("ECHO x").ends_with("$1\r\nx\r\n"));
        client.harness.assert_movable();
    }
}
