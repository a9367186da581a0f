//! Backups: written by one node, complete or absent, and a plain server can load them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{missing_keys_at, write_keys};
use hive_test_support::process::exe;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use hive_test_support::{http, wait};
use redis_hive::cli::dev::nodes::{HTTP_PORT, NodePart};
use serde_json::Value;

const BACKUP_SECRET: &str = "a-secret-for-backups";

/// Three nodes that share a directory.
fn hive_with_shared_backup_dir(extra: &[&str]) -> Option<(TestHive, PathBuf)> {
    let mut hive = TestHive::empty(|_| {})?;
    let dir = hive.dir().join("backups");
    std::fs::create_dir(&dir).expect("a folder");
    let args = [&["--backup-dir", dir.to_str().expect("a path")], extra].concat();
    (1..=3).for_each(|host| hive.start_with(host, &args, &[]).expect("start"));
    hive.wait_until_stable();
    Some((hive, dir))
}

fn sorted_files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the folder").flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}

/// One node with a directory.
fn single_node_with_backup_dir() -> Option<(TestHive, PathBuf)> {
    let mut hive = TestHive::empty(|_| {})?;
    let dir = hive.dir().join("backups");
    std::fs::create_dir(&dir).expect("a folder");
    hive.start_with(1, &["--backup-dir", dir.to_str().expect("a path")], &[]).expect("start");
    hive.wait_until_stable();
    Some((hive, dir))
}

/// Redis pauses after each key of a copy, so that the test can interfere.
fn slow_down_saving(hive: &TestHive, host: u8) {
    let mut connection = hive.connect(hive.redis_addr(host)).expect("connect");
    let slow = redis::cmd("CONFIG").arg("SET").arg("rdb-key-save-delay").arg(2_000).clone();
    slow.exec(&mut connection).expect("a slow copy");
}

/// Waits for an unfinished file.
#[track_caller]
fn wait_for_partial_file(dir: &Path) -> PathBuf {
    wait::until("a file is being written", || {
        sorted_files(dir).into_iter().find(|it| it.extension().is_some_and(|end| end == "part"))
    })
}

fn finished_backups(dir: &Path) -> Vec<PathBuf> {
    sorted_files(dir)
        .into_iter()
        .filter(|it| it.extension().is_some_and(|end| end == "rdb"))
        .collect()
}

/// Writes values of several types into two databases.
fn write_mixed_types(hive: &TestHive, host: u8) {
    let mut connection = hive.connect(hive.write_addr(host)).expect("connect");
    for command in [
        "RPUSH list a b c",
        "HSET hash field value",
        "SELECT 5",
        "SADD set 1 2 3",
        "ZADD sorted 1.5 one",
        "XADD stream 1-1 field value",
        "SET passing value EX 3600",
    ] {
        let mut args = command.split(' ');
        let mut command = redis::cmd(args.next().expect("a name"));
        args.for_each(|arg| _ = command.arg(arg));
        command.exec(&mut connection).expect("written");
    }
}

/// All keys with their values, as Redis serializes them, and whether they expire.
fn dump_keys(hive: &TestHive, host: u8) -> BTreeMap<(u8, String), (Vec<u8>, bool)> {
    let mut connection = hive.connect(hive.redis_addr(host)).expect("connect");
    let mut found = BTreeMap::new();
    for database in 0..16 {
        redis::cmd("SELECT").arg(database).exec(&mut connection).expect("a database");
        let keys: Vec<String> = redis::cmd("KEYS").arg("*").query(&mut connection).expect("keys");
        for key in keys {
            let value = redis::cmd("DUMP").arg(&key).query(&mut connection).expect("a value");
            let ttl: i64 = redis::cmd("PTTL").arg(&key).query(&mut connection).expect("a time");
            found.insert((database, key), (value, ttl > 0));
        }
    }
    found
}

fn backup_status(hive: &TestHive, host: u8) -> Value {
    hive.status(host).map_or(Value::Null, |status| status["backup"].clone())
}

/// A copy is the data of one moment: it has every write that was acknowledged before that, and none after it.
#[test]
fn a_copy_that_is_made_while_a_client_writes_has_no_gaps() {
    let Some(mut hive) = TestHive::with_nodes(2) else { return };
    hive.wait_until_stable();
    let writer = Writer::start(&hive, "while", &[hive.write_addr(1)]);
    writer.wait_for(200);
    let before = writer.acked();
    let offset = |host| hive.info_counter(host, "master_repl_offset");
    let reached = offset(1).max(offset(2));
    wait::until("the replica has them", || offset(1).min(offset(2)) >= reached);
    let file = hive.dir().join("dump.rdb");
    let mut command = Command::new(exe());
    command.args(["backup", file.to_str().expect("a path"), "--http", &hive.ip(1).to_string()]);
    assert!(command.status().expect("the command").success());
    writer.wait_for(50);
    let acked = writer.stop().acked;
    let _server = hive.start_server_from_file(&file, 200);
    let missing = missing_keys_at(&hive, hive.redis_addr(200), &acked);
    assert!(missing.len() >= 50 && acked.ends_with(&missing), "{missing:?}");
    assert!(acked.len() - missing.len() >= before as usize, "{} of {before}", missing.len());
}

/// The second file is begun after all writes.
#[test]
fn one_replica_writes_and_a_plain_server_has_exactly_the_data() {
    let Some((mut hive, dir)) = hive_with_shared_backup_dir(&["--backup-every", "10s"]) else {
        return;
    };
    let agreed = hive.wait_until_stable();
    let before = hive.full_sync_counts(&[1, 2, 3]);
    write_keys(&hive, 1, "kept", 500, 2);
    write_mixed_types(&hive, 1);
    wait::until("a backup", || finished_backups(&dir).pop());
    let file =
        wait::within("another one", 2 * TIMEOUT, || finished_backups(&dir).into_iter().nth(1));
    let name = file.file_name().expect("a name").to_string_lossy().into_owned();
    assert!(name.starts_with("backup_"), "{name}");
    wait::until("all nodes know it", || {
        (1..=3).all(|host| backup_status(&hive, host)["file"] == *name)
    });
    let after = hive.full_sync_counts(&[1, 2, 3]);
    let new_syncs: Vec<u64> =
        after.iter().zip(&before).map(|(after, before)| after - before).collect();
    assert_eq!(new_syncs[usize::from(agreed.master) - 1], 0, "none from the master: {new_syncs:?}");
    assert_eq!(
        new_syncs.iter().filter(|new_syncs| **new_syncs > 0).count(),
        1,
        "one replica: {new_syncs:?}"
    );
    let _server = hive.start_server_from_file(&file, 200);
    let expected = dump_keys(&hive, agreed.master);
    assert_eq!(expected.len(), 506);
    assert!(dump_keys(&hive, 200) == expected, "the file has other data");
    let status = hive.status(1).expect("a status");
    assert_eq!(status["problems"], Value::Array(Vec::new()));
}

/// A file with the secret.
fn secret_file(hive: &TestHive) -> String {
    let file = hive.dir().join("secret");
    std::fs::write(&file, BACKUP_SECRET).expect("a file");
    file.to_str().expect("a path").to_owned()
}

/// `redis-hive backup` with these arguments, for the node with this address.
fn backup_command(hive: &TestHive, host: u8, args: &[&str]) -> Command {
    let mut command = Command::new(exe());
    command.arg("backup").args(args).args(["--http", &hive.ip(host).to_string()]);
    command.env("HIVE_SECRET", BACKUP_SECRET).stdin(Stdio::null());
    command
}

#[test]
fn the_command_writes_a_new_copy_with_exactly_the_data() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let secret = secret_file(&hive);
    let args = ["--secret-file", &secret];
    (1..=2).for_each(|host| hive.start_with(host, &args, &[]).expect("start"));
    let agreed = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 1);
    write_mixed_types(&hive, 1);
    let replica = 3 - agreed.master;
    wait::until("the replica has all", || {
        dump_keys(&hive, replica) == dump_keys(&hive, agreed.master)
    });
    let file = hive.dir().join("dump.rdb");
    let path = file.to_str().expect("a path");
    // The master is asked, and the copy still comes from the replica.
    let done = backup_command(&hive, agreed.master, &[path]).output().expect("the command");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let output = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(output.contains("complete and checked"), "{output}");
    let _server = hive.start_server_from_file(&file, 200);
    assert_eq!(missing_keys_at(&hive, hive.redis_addr(200), &keys), [""; 0]);
    assert!(dump_keys(&hive, 200) == dump_keys(&hive, agreed.master), "the file has other data");
    assert_eq!(hive.info_counter(replica, "sync_full"), 1);

    let out = backup_command(&hive, 1, &["-"]).output().expect("the command");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    assert!([&b"REDIS"[..], b"VALKEY"].iter().any(|head| out.stdout.starts_with(head)));

    let mut wrong = backup_command(&hive, 1, &[path]);
    let refused = wrong.env("HIVE_SECRET", "another-secret-that-is-wrong").output();
    let refused = refused.expect("the command");
    assert_eq!(refused.status.code(), Some(1));
    let output = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(output.contains("secret"), "{output}");
    let remaining = sorted_files(hive.dir());
    assert!(
        !remaining.iter().any(|it| it.extension().is_some_and(|end| end == "part")),
        "{remaining:?}"
    );
}

/// `GET /backup` of a node: the status code, the head, and the body.
fn http_get_backup(hive: &TestHive, host: u8, secret: &str) -> (u16, String, Vec<u8>) {
    let (addr, bearer) =
        ((hive.ip(host), HTTP_PORT).into(), format!("Authorization: Bearer {secret}"));
    let response = http::request(addr, "GET", "/backup", &[&bearer], TIMEOUT).expect("a response");
    (response.code, response.head, response.body)
}

/// Each node has a directory of its own. The newest file can be had from every node, and when its
/// writer is gone, another node writes a new one.
#[test]
fn another_node_takes_over_and_every_node_leads_to_the_newest_file() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let secret = secret_file(&hive);
    let dirs: Vec<PathBuf> = (1..=3).map(|host| hive.dir().join(format!("own-{host}"))).collect();
    for (host, dir) in (1..).zip(&dirs) {
        std::fs::create_dir(dir).expect("a folder");
        let dir = dir.to_str().expect("a path");
        let args = ["--backup-dir", dir, "--secret-file", &secret];
        hive.start_with(host, &args, &[]).expect("start");
    }
    let agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 100, 2);
    let writer = wait::until("a backup", || {
        (1..=3).find(|host| !finished_backups(&dirs[usize::from(*host) - 1]).is_empty())
    });
    let replicas = [1, 2, 3].into_iter().filter(|host| *host != agreed.master);
    assert_eq!(Some(writer), replicas.clone().min(), "the first replica");
    let file =
        std::fs::read(&finished_backups(&dirs[usize::from(writer) - 1])[0]).expect("the file");
    let sent = wait::until("the writer sends it", || {
        let (code, _, body) = http_get_backup(&hive, writer, BACKUP_SECRET);
        (code == 200).then_some(body)
    });
    assert!(sent == file, "{} bytes of {}", sent.len(), file.len());
    let other = replicas.max().expect("another replica");
    wait::until("the other nodes lead there", || {
        let (code, head, _) = http_get_backup(&hive, other, BACKUP_SECRET);
        code == 307 && head.contains(&format!("http://{}:", hive.ip(writer)))
    });
    assert_eq!(http_get_backup(&hive, writer, "another-secret-that-is-wrong").0, 401);

    hive.kill(writer, NodePart::Both).expect("kill");
    let next = wait::within("another node has written one", 2 * TIMEOUT, || {
        let others = (1..=3).filter(|host| *host != writer);
        others.into_iter().find(|host| !finished_backups(&dirs[usize::from(*host) - 1]).is_empty())
    });
    wait::until("it sends that", || http_get_backup(&hive, next, BACKUP_SECRET).0 == 200);
}

/// The writer is killed in the middle of a file. Another node writes a backup, and deletes the rest.
#[test]
fn a_killed_writer_leaves_no_broken_file() {
    let Some((mut hive, dir)) = hive_with_shared_backup_dir(&[]) else { return };
    (1..=3).for_each(|host| slow_down_saving(&hive, host));
    let keys = write_keys(&hive, 1, "kept", 2_000, 2);
    let partial_file = wait_for_partial_file(&dir);
    let name = partial_file.file_name().expect("a name").to_string_lossy().into_owned();
    let writer = (1..=3).find(|host| name.contains(&hive.ip(*host).to_string()));
    let writer = writer.unwrap_or_else(|| panic!("{name} names no node"));
    hive.kill(writer, NodePart::Both).expect("kill");
    assert!(finished_backups(&dir).is_empty(), "no file is complete");
    let file =
        wait::within("another node has written one", 3 * TIMEOUT, || finished_backups(&dir).pop());
    let _server = hive.start_server_from_file(&file, 200);
    assert_eq!(missing_keys_at(&hive, hive.redis_addr(200), &keys), [""; 0]);
    wait::within("the broken file is gone", Duration::from_secs(90), || {
        sorted_files(&dir) == [file.clone()]
    });
}

/// The copy comes from the master, as there is no replica. Redis counts no replica meanwhile.
#[test]
fn a_backup_is_no_replica() {
    let Some((hive, dir)) = single_node_with_backup_dir() else { return };
    slow_down_saving(&hive, 1);
    write_keys(&hive, 1, "kept", 1_000, 0);
    wait_for_partial_file(&dir);
    let mut client = hive.connect(hive.redis_addr(1)).expect("connect");
    let needed = redis::cmd("CONFIG").arg("SET").arg("min-replicas-to-write").arg(1).clone();
    needed.exec(&mut client).expect("a setting");
    wait::within("the backup is finished", 3 * TIMEOUT, || {
        let finished = !finished_backups(&dir).is_empty();
        let refused = redis::cmd("SET").arg("late").arg(1).exec(&mut client);
        assert_eq!(refused.expect_err("a write").code(), Some("NOREPLICAS"));
        finished
    });
    let status = hive.status(1).expect("a status");
    assert_eq!(status["role"], "leader");
}

/// A copy that breaks off is a problem, and the node works on.
#[test]
fn a_copy_that_breaks_off_harms_nothing() {
    let Some((hive, dir)) = single_node_with_backup_dir() else { return };
    slow_down_saving(&hive, 1);
    write_keys(&hive, 1, "kept", 2_000, 0);
    wait_for_partial_file(&dir);
    let mut connection = hive.connect(hive.redis_addr(1)).expect("connect");
    let cut = redis::cmd("CLIENT").arg("KILL").arg("TYPE").arg("replica").clone();
    cut.exec(&mut connection).expect("the connection is cut");
    wait::until("the problem is reported", || {
        let status = hive.status(1)?;
        let all = status["diagnosis"].as_array()?.clone();
        all.iter().any(|it| it["code"] == "backup-fails").then_some(())
    });
    assert!(sorted_files(&dir).is_empty(), "{:?}", sorted_files(&dir));
    write_keys(&hive, 1, "later", 10, 0);
}

/// Nothing else suffers from a directory that cannot be used.
#[test]
fn an_unusable_directory_is_one_problem_and_another_node_writes() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let good = hive.dir().join("good");
    std::fs::create_dir(&good).expect("a folder");
    let missing = hive.dir().join("missing");
    for host in 1..=3 {
        let dir = if host == 3 { &good } else { &missing };
        let args = ["--backup-dir", dir.to_str().expect("a path")];
        hive.start_with(host, &args, &[]).expect("start");
    }
    hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 100, 2);
    wait::until("the third node writes", || finished_backups(&good).pop());
    let codes = |host: u8| -> Vec<String> {
        let status = hive.status(host).unwrap_or_default();
        let all = status["diagnosis"].as_array().cloned().unwrap_or_default();
        all.iter().filter_map(|it| Some(it["code"].as_str()?.to_owned())).collect()
    };
    wait::until("one problem at the first node", || {
        codes(1) == ["backup-fails", "backup-elsewhere"]
    });
    wait::until("the third one names the others", || codes(3) == ["backup-elsewhere"]);
}

/// As on a file server that is out of reach.
#[test]
fn a_directory_that_does_not_respond_is_a_problem_and_another_node_writes() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let [good, hung] = ["good", "hung"].map(|name| hive.dir().join(name));
    for host in 1..=3 {
        let dir = if host == 3 { &good } else { &hung };
        std::fs::create_dir_all(dir).expect("a folder");
        if host != 3 {
            // The node writes to this file to test the directory, and a pipe without a reader makes it wait.
            let file = hung.join(format!("backup_drill_{}.trial", hive.ip(host)));
            assert!(Command::new("mkfifo").arg(file).status().expect("mkfifo").success());
        }
        let args = ["--backup-dir", dir.to_str().expect("a path"), "--name", "drill"];
        hive.start_with(host, &args, &[]).expect("start");
    }
    hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 100, 2);
    wait::within("the third node writes", 2 * TIMEOUT, || finished_backups(&good).pop());
    wait::until("the first one says why it does not", || {
        let status = hive.status(1)?.to_string();
        status.contains("the directory does not respond").then_some(())
    });
}
