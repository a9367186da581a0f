//! `files/test.sh` of the charts, which `helm test` runs.

use std::process::{Command, Output};

use hive_cluster::MAX_SHARDS;
use hive_cluster::slots::{layout, slot_of};
use hive_local::cluster::{LocalCluster, LocalClusterOptions};
use hive_local::nodes::NodePart;
use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::has_program;
use hive_test_support::process::{combined_output, exe, run_command};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, find_server};
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;

use crate::helm::{chart_dir, chart_file};

const PASSWORD: &str = "a-password";

/// Runs the script against a server. Returns `None` if redis-cli is not installed.
fn run_test_script(server: &RedisServer, password_file: &str) -> Option<Output> {
    if !has_program("redis-cli") {
        return None;
    }
    let dir = temp_dir();
    let file = dir.write("password", password_file);
    let addr = format!("{}:{}", server.addr.ip, server.addr.port);
    let mut script = Command::new("/bin/sh");
    script
        .arg(chart_dir().join("files/test.sh"))
        .env("RETRY_SECONDS", "0")
        .env("PASSWORD_FILE", &file);
    let output = script.env("WRITE_AT", &addr).env("READ_AT", &addr).output().expect("a shell");
    Some(output)
}

fn start_server(flags: &[&str]) -> Option<RedisServer> {
    let flags = [&["--requirepass", PASSWORD], flags].concat();
    Some(RedisServer::start_with_password(&find_redis()?, &flags, Some(PASSWORD)))
}

#[test]
fn the_script_writes_and_reads() {
    let Some(server) = start_server(&[]) else { return };
    // The password file may lack its line end, and has two passwords during a rotation.
    for end in ["", "\n", "\r\n", "\r", "\nnext\n", "\rnext\r"] {
        let file = format!("{PASSWORD}{end}");
        let Some(output) = run_test_script(&server, &file) else { return };
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_text("helm_test", printed);
    }
}

#[test]
fn the_script_fails_with_the_error_of_redis() {
    let Some(master) = start_server(&[]) else { return };
    let Some(detached) = start_server(&["--replicaof", "127.0.0.1", "1"]) else { return };
    for (server, password, expected) in
        [(&master, "wrong", "WRONGPASS"), (&detached, PASSWORD, "READONLY")]
    {
        let Some(output) = run_test_script(server, password) else { return };
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(expected), "{printed}");
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_script_gives_up_on_a_server_that_never_answers() {
    let Some(server) = start_server(&[]) else { return };
    server.freeze();
    let Some(output) = run_test_script(&server, PASSWORD) else { return };
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn the_hash_tags_of_the_script_reach_every_shard_of_every_size() {
    let script = chart_file("files/test.sh");
    let (_, rest) = script.split_once("seq $((SHARDS * ").expect("the loop over the tags");
    let tags: u16 = rest.split(')').next().and_then(|it| it.parse().ok()).expect("a number");
    for shards in 1..=MAX_SHARDS {
        for slots in layout(shards) {
            let has_tag = (1..=shards * tags).any(|tag| slots.contains(slot_of(&tag.to_string())));
            assert!(has_tag, "{shards} shards");
        }
    }
}

#[test]
fn the_script_follows_redirects_and_fails_if_one_shard_is_down() {
    let Some(redis_server) = find_server("cluster").filter(|_| has_program("redis-cli")) else {
        return;
    };
    let dir = temp_dir();
    let password = dir.write("password", PASSWORD);
    let variables = ["REDIS_PASSWORD_FILE", "HIVE_REDIS_PASSWORD_FILE"];
    let options = LocalClusterOptions {
        exe: exe(),
        redis_server,
        nodes_per_shard: 1,
        addresses: 2,
        redis_conf: String::new(),
        env: variables.map(|name| format!("{name}={}", password.display())).to_vec(),
        sidecar_args: Vec::new(),
    };
    let mut cluster = LocalCluster::new(options, 2).expect("a free network");
    (0..2).for_each(|node| cluster.start(node, NodePart::Both).expect("the node starts"));
    wait::until("the cluster has formed", || cluster.status().is_some_and(|it| it.is_healthy()));
    let mut script = Command::new("/bin/sh");
    script
        .arg(chart_dir().join("files/test.sh"))
        .env("PASSWORD_FILE", &password)
        .env("SHARDS", "2");
    script.env("WRITE_AT", format!("{}:6379", cluster.ip(1)));
    let output = combined_output(&run_command(&mut script, b""));
    assert_text("helm_test_of_a_cluster", output);
    cluster.nodes[1].kill(NodePart::Both);
    let output = run_command(script.env("RETRY_SECONDS", "0"), b"");
    assert!(!output.status.success(), "{}", combined_output(&output));
}
