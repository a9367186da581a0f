//! What becomes of a blocked session, by the word of the servers.

use std::io::Write;
use std::path::Path;

use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait;

use super::TrackedClient;
use crate::session_state::conversation::*;

/// Blocking commands for a time, and what must be there.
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

/// Those that this server knows, with this time in milliseconds.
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

pub fn the_null_reply_is_that_of_a_timeout(binary: &Path) {
    let server = master_with_group(binary);
    for version in ["2", "3"] {
        for line in blocking_commands(binary, 10) {
            let mut client = TrackedClient::with_protocol(&server, version);
            client.harness.to_client.clear();
            client.send(&encode_command(&line));
            assert!(client.harness.state.is_idle(), "{line}");
            client.receive(&line, |it| it.may_move()[0].is_ok());
            let real = client.received_text();

            client.harness.held = true;
            client.send(&encode_command(&line));
            client.harness.now += 10;
            assert!(client.harness.master_sends("-READONLY x\r\n").not_executed, "{line}");
            assert_eq!(client.harness.resend(), Some(real), "{line} in RESP{version}");
        }
    }
}

/// The replies that a blocked session receives in a switchover, and how it continues.
pub fn a_demoted_master_undoes_and_another_goes_on(binary: &Path) {
    let (old, new) = (master_with_group(binary), master_with_group(binary));
    for version in ["2", "3"] {
        for line in blocking_commands(binary, 60_000) {
            old.query(&["REPLICAOF", "NO", "ONE"]);
            let mut client = TrackedClient::with_protocol(&old, version);
            client.harness.to_client.clear();
            client.send(&encode_command(&line));
            wait::until("it blocks", || old.section_field("clients", "blocked_clients") == "1");
            client.harness.held = true;
            client.harness.now += 1000;
            old.query(&["REPLICAOF", "127.0.0.1", "1"]);
            assert!(client.receive(&line, |_| false), "{line}");
            assert_eq!(client.harness.to_client, b"", "{line}");
            resume_on_master(client, &new, &line, version);
        }
    }
}

pub fn a_replica_refuses_and_a_master_goes_on(binary: &Path) {
    let (old, new) = (master_with_group(binary), master_with_group(binary));
    old.query(&["REPLICAOF", "127.0.0.1", "1"]);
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

/// Sends the request again, to a master which then has something for it.
fn resume_on_master(mut client: TrackedClient, master: &RedisServer, line: &str, version: &str) {
    client.harness.pending_replies.clear();
    client.stream = TrackedClient::with_protocol(master, version).stream;
    client.harness.state.mark_moved();
    let resent = client.harness.resend().expect("it is sent again");
    assert!(resent.contains("59.000") || resent.contains("59000"), "{line}: {resent}");
    client.stream.write_all(&encode_command(&resent)).expect("it takes requests");
    assert!(client.harness.state.is_idle());
    for unblocking_command in ["RPUSH k v", "ZADD z 1 v", "XADD x * f v", "XADD group * f v"] {
        master.query(&unblocking_command.split(' ').collect::<Vec<_>>());
    }
    client.receive(line, |it| it.may_move() == [Ok(()); 2]);
    assert!(client.received_text().contains("v\r\n"), "{line}: {}", client.received_text());
    master.query(&["DEL", "k", "l", "z", "x"]);
    master.query(&["XGROUP", "SETID", "group", "g", "$"]);
}
