//! `redis-hive import dump` with the servers that people have. It needs no hive.

use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hive_redis::rdb::RdbReader;
use hive_test_support::process::exe;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, find_server};
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait;

use crate::helpers::commands::{refusal, run_to_end};
use crate::helpers::hive::Hive;
use crate::helpers::old_server::Relay;
use crate::helpers::servers::write_keys_at_once;

fn dump_command(addr: impl std::fmt::Display) -> Command {
    let mut command = Command::new(exe());
    command.args(["import", "dump", &format!("redis://{addr}")]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Checks the exit code and that the file is whole, and returns the messages.
#[track_caller]
fn assert_whole_file(output: Output, code: i32) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    let reader = RdbReader::open(std::io::Cursor::new(output.stdout), false);
    reader.and_then(RdbReader::verify).expect("a whole file");
    text
}

#[track_caller]
fn dump(addr: impl std::fmt::Display) -> String {
    assert_whole_file(dump_command(addr).output().expect("the program exists"), 0)
}

/// A cache with 2,000 small keys, 60 values of 250 kB, and 600 kB of free memory.
fn nearly_full_cache() -> Option<RedisServer> {
    let flags = ["--maxmemory-policy", "allkeys-lru", "--rdbcompression", "no"];
    let server = RedisServer::start(&find_redis()?, &flags);
    write_keys_at_once(&mut server.client(), "small", 2_000, 8);
    let value = "x".repeat(250_000);
    for number in 0..60 {
        server.query(&["SET", &format!("large:{number}"), &value]);
    }
    let used: u64 = server.info_field("used_memory").parse().expect("a number");
    server.config_set("maxmemory", &(used + 600_000).to_string());
    Some(server)
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_nearly_full_cache_evicts_nothing_for_a_dump() {
    let Some(server) = nearly_full_cache() else { return };
    assert!(dump(server.addr).contains(" 2060 "));
    server.query(&["ACL", "SETUSER", "default", "-memory"]);
    let text = dump(server.addr);
    assert!(text.contains(" 2060 ") && text.contains("+memory|usage"), "{text}");
    assert_eq!(server.info_field("evicted_keys"), "0");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_dump_waits_for_its_reader_and_reports_evictions() {
    let Some(server) = nearly_full_cache() else { return };
    let mut child = dump_command(server.addr).spawn().expect("the program exists");
    wait::until("the dump has begun", || server.client_list().contains("cmd=dump"));
    // Other transfers end after ten seconds without progress.
    wait::holds_for("the dump waits", Duration::from_secs(11), || {
        child.try_wait().is_ok_and(|status| status.is_none())
    });
    for number in 0..5 {
        server.query(&["SETRANGE", &format!("new:{number}"), "200000", "x"]);
    }
    let text = assert_whole_file(child.wait_with_output().expect("the command ends"), 1);
    assert!(text.contains("maxmemory"), "{text}");
}

/// Without `PEXPIRETIME`, which Redis 6.2 lacks, the time that a key has left must do.
#[test]
fn a_slow_reply_moves_an_expiry_only_without_pexpiretime() {
    const EXPIRY_MS: i64 = 4_102_444_800_000;
    let (Some(hive), Some(binary)) = (Hive::with_nodes(0), find_server("valkey")) else {
        return;
    };
    let server = RedisServer::start(&binary, &[]);
    server.query(&["SET", "key", "value", "PXAT", &EXPIRY_MS.to_string()]);
    let relay = Relay::start(&hive, server.socket_addr());
    relay.before_each_reply(|| std::thread::sleep(Duration::from_millis(20)));
    let dumped_shift = || {
        let file = dump_command(relay.addr).output().expect("the program exists").stdout;
        std::fs::write(hive.dir().join("dumped.rdb"), file).expect("the directory is writable");
        let dir = hive.dir().to_str().expect("the path is text");
        let loaded = RedisServer::start(&binary, &["--dbfilename", "dumped.rdb", "--dir", dir]);
        let mut expiry = redis::cmd("PEXPIRETIME");
        expiry.arg("key");
        wait::until("the file is loaded", || expiry.query::<i64>(&mut loaded.client()).ok())
            - EXPIRY_MS
    };
    assert_eq!(dumped_shift(), 0);
    server.query(&["ACL", "SETUSER", "default", "-pexpiretime"]);
    let shift = dumped_shift();
    assert!((1..60_000).contains(&shift), "{shift} ms");
}

#[test]
fn small_keys_are_read_by_hundreds_with_progress() {
    let (Some(hive), Some(binary)) = (Hive::with_nodes(0), find_redis()) else { return };
    let server = RedisServer::start(&binary, &[]);
    write_keys_at_once(&mut server.client(), "small", 10_000, 8);
    let (relay, replies) =
        (Relay::start(&hive, server.socket_addr()), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&replies);
    relay.before_each_reply(move || _ = counter.fetch_add(1, Ordering::Relaxed));
    let text = dump(relay.addr);
    assert!(
        text.contains("50 %")
            && text.lines().any(|it| !it.contains('%') && has_words(it, &["10000"])),
        "{text}"
    );
    // The relay may pass the replies of one round trip on in several parts.
    let replies = replies.load(Ordering::Relaxed);
    assert!(replies < 300, "{replies} replies");
}

#[test]
fn only_the_master_of_a_cluster_with_one_shard_is_dumped() {
    let Some(binary) = find_redis() else { return };
    let [first, second] =
        [(); 2].map(|()| RedisServer::start(&binary, &["--cluster-enabled", "yes"]));
    for server in [&first, &second] {
        server.config_set("cluster-announce-ip", &server.addr.ip.to_string());
    }
    let slots: Vec<u32> = (0..16_384).collect();
    let added = redis::cmd("CLUSTER").arg("ADDSLOTS").arg(slots).exec(&mut first.client());
    added.expect("the node takes all slots");
    first.query(&["CLUSTER", "MEET", &second.addr.ip.to_string(), &second.addr.port.to_string()]);
    wait::until("the cluster works", || first.try_query(&["SET", "a", "1"]).is_ok());
    first.query(&["SET", "b", "2"]);
    assert!(dump(first.addr).contains(" 2 "));

    wait::until("the second node names the master", || {
        let output = run_to_end(dump_command(second.addr));
        output.code == Some(1) && output.text.contains(&first.addr.to_string())
    });
    let id: String = redis::from_redis_value(second.query(&["CLUSTER", "MYID"])).expect("an id");
    wait::until("a slot is moved", || {
        first.try_query(&["CLUSTER", "SETSLOT", "0", "NODE", &id]).is_ok()
    });
    wait::until("the cluster has two shards", || {
        format!("{:?}", first.query(&["CLUSTER", "INFO"])).contains("cluster_size:2")
    });
    assert_text("dump_of_one_shard", refusal(dump_command(first.addr)));
}

#[test]
fn a_file_that_only_valkey_loads_is_announced_first() {
    let Some(binary) = find_server("valkey") else { return };
    let text = dump(RedisServer::start(&binary, &[]).addr);
    assert!(text.lines().next().is_some_and(|line| line.contains("Valkey 9")), "{text}");
}
