//! Wrong flags, servers and volumes: each gets one clear error, and nothing is overwritten.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use hive_local::nodes::NodePart;
use hive_test_support::cluster::{Cluster, VOLUMES, options};
use hive_test_support::process::{combined_output, exe, run_command};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::snapshots::{Texts, assert_text, unwrapped};
use hive_test_support::wait;

#[test]
fn a_bad_flag_is_named_with_its_cure() {
    let valid = "--name=shop --peer=127.0.0.1 --advertise=127.0.0.1 --shard=0 --shards=3";
    let mut texts = Texts::new("bad_flags");
    for (old, new) in [
        ("--name=shop", ""),
        ("--name=shop", "--name=a/b"),
        ("--shard=0", ""),
        ("--shard=0", "--shard=64"),
        ("--shards=3", ""),
        ("--shards=3", "--shards=0"),
        ("--shards=3", "--shards-file=/absent"),
        ("--shards=3", "--shards=3 --shards-file=/absent"),
        ("--advertise=127.0.0.1", ""),
        ("--peer=127.0.0.1", ""),
        ("--peer=127.0.0.1", "--peer=127.0.0.1:7"),
        ("--shard=0", "--shard=0 --side-port=6379"),
        ("--shard=0", "--shard=0 --sync-replicas=1"),
        ("secret", ""),
    ] {
        let mut command = Command::new(exe());
        command.arg("cluster").args(valid.replace(old, new).split_whitespace()).env_clear();
        command.envs((old != "secret").then_some(("HIVE_SECRET", "a-secret-of-the-test")));
        let output = run_command(&mut command, b"");
        let text = combined_output(&output);
        assert_eq!(output.status.code(), Some(64), "{new}: {text}");
        texts.add(format!("'{new}' for {old}"), text);
    }
}

#[test]
fn a_redis_without_cluster_mode_is_reported_and_left_alone() {
    let Some(mut options) = options(&[]) else { return };
    let server = RedisServer::master(&options.redis_server);
    server.query(&["SET", "key", "1"]);
    options.env.push(format!("HIVE_REDIS={}", server.socket_addr()));
    let mut cluster = Cluster::new(options);
    cluster.start_part(0, NodePart::Sidecar);
    let reason = "`redis-hive run`";
    cluster
        .wait_for("the status has the reason", |status| status.problems.concat().contains(reason));
    let (code, output) = cluster.run(0, &["cluster", "check"]);
    assert!(
        code == 1 && output.starts_with("BAD   redis") && unwrapped(&output).contains(reason),
        "{output}"
    );
    assert_eq!(cluster.log(0, "hive.log").matches(reason).count(), 1);
    assert_eq!(server.query(&["DBSIZE"]), redis::Value::Int(1));
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let content = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), std::fs::read(path).unwrap())]),
    };
    paths.flat_map(content).collect()
}

#[test]
fn a_volume_of_something_else_is_refused_and_unchanged() {
    let Some(mut cluster) = options(&[VOLUMES]).map(Cluster::new) else { return };
    cluster.start(0);
    wait::until("Redis runs", || {
        cluster.run(0, &["cluster", "check"]).1.starts_with("ok    redis")
    });
    for (flag, expected) in [("--shard=1", "'dev-shard-1'"), ("--name=blog", "'blog-shard-0'")] {
        let (code, output) = cluster.run(0, &["cluster", flag, "check"]);
        assert!(code == 1 && output.contains(expected), "{output}");
    }
    cluster.nodes[0].kill(NodePart::Both);

    let data = cluster.nodes[0].dir.join("data");
    let assert_refused = |variable: &str, snapshot: &str| {
        // The script may leave the reason for the sidecar.
        let files = || {
            let mut found = files(&data);
            found.remove(&data.join("start-redis.notes"));
            found
        };
        let before = files();
        let mut command = Command::new("env");
        command.args(cluster.env(&cluster.nodes[0])).args([variable, "timeout", "20", "sh"]);
        let output = run_command(command.arg(cluster.dir().join("start-redis.sh")), b"");
        let text = combined_output(&output);
        assert_eq!(output.status.code(), Some(64), "{text}");
        assert_text(snapshot, &text);
        assert_eq!((text.lines().count(), files()), (1, before));
    };
    assert_refused("HIVE_SHARD=1", "volume_of_another_shard");
    assert_refused("HIVE_NAME=blog", "volume_of_another_cluster");
    assert_refused("REDIS_APPENDFSYNC=", "volume_without_persistence");
    std::fs::write(data.join("nodes.conf"), "damaged").unwrap();
    assert_refused(VOLUMES, "volume_with_a_damaged_table");
    std::fs::remove_file(data.join("nodes.conf")).unwrap();
    assert_refused(VOLUMES, "volume_without_a_table");
}
