//! `--restore-from`: an empty hive begins with the newest good backup of any node, and data is never replaced by one.

use std::path::{Path, PathBuf};

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{assert_has_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis_hive::cli::dev::nodes::{NodePart, REDIS_PORT};
use redis_hive::cli::dev::process::ChildProcess;

use super::health::wait_for_cause;
use super::restore::{assert_succeeds, cli_command};

/// The name of the hive, which the names of its backups contain.
const HIVE_NAME: &str = "drill";

/// Starts a node that looks for backups in a directory of its own.
fn start_restoring_node(hive: &mut TestHive, host: u8) {
    start_restoring_node_with(hive, host, &[]);
}

/// The same with more arguments for its Redis.
fn start_restoring_node_with(hive: &mut TestHive, host: u8, redis: &[&str]) {
    let dir = backup_dir(hive, host);
    std::fs::create_dir_all(&dir).expect("a folder");
    let args = ["--name", HIVE_NAME, "--restore-from", dir.to_str().expect("a path")];
    hive.start_with(host, &args, redis).expect("start");
}

fn backup_dir(hive: &TestHive, host: u8) -> PathBuf {
    hive.dir().join(format!("from-{host}"))
}

/// Gives a node this file as a backup of that day.
fn add_backup(hive: &TestHive, host: u8, day: u8, content: &[u8]) {
    add_backup_of(HIVE_NAME, hive, host, day, content);
}

/// The same, as a backup of the hive with this name.
fn add_backup_of(name: &str, hive: &TestHive, host: u8, day: u8, content: &[u8]) {
    let dir = backup_dir(hive, host);
    std::fs::create_dir_all(&dir).expect("a folder");
    let name = format!("backup_{name}_202601{day:02}T000000Z_1.rdb");
    std::fs::write(dir.join(name), content).expect("a file");
}

fn backup_bytes(hive: &TestHive, file: &Path) -> Vec<u8> {
    assert_succeeds(cli_command(hive, 1, &["backup", file.to_str().expect("a path")]));
    std::fs::read(file).expect("the copy")
}

/// Three nodes with different directories: the newest file is damaged, and the one before it is on another node.
#[test]
fn an_empty_hive_begins_with_the_newest_good_backup_of_any_node() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    // Without any backup it begins empty.
    start_restoring_node(&mut hive, 1);
    hive.wait_until_stable();
    let old_keys = write_keys(&hive, 1, "old", 10, 0);
    let older = backup_bytes(&hive, &hive.dir().join("older.rdb"));
    let more = write_keys(&hive, 1, "new", 300, 0);
    let newer = backup_bytes(&hive, &hive.dir().join("newer.rdb"));
    hive.kill(1, NodePart::Both).expect("kill");

    // The hive may have got another name.
    add_backup_of("earlier.name", &hive, 2, 2, &newer);
    hive.restart(1, NodePart::Both).expect("start");
    start_restoring_node(&mut hive, 2);
    (1..=2).for_each(|host| wait_for_cause(&hive, host, "the hive is empty, and"));
    assert!(hive.agreement(&[1, 2]).is_none(), "it begins empty");
    (1..=2).for_each(|host| hive.kill(host, NodePart::Both).expect("kill"));

    add_backup(&hive, 1, 1, &older);
    add_backup(&hive, 2, 2, &newer);
    add_backup(&hive, 3, 3, &newer[..newer.len() / 2]);
    (1..=2).for_each(|host| hive.restart(host, NodePart::Both).expect("start"));
    // Until all listed nodes are there, none begins.
    start_restoring_node(&mut hive, 3);
    let agreed = hive.wait_until_stable_for(2 * TIMEOUT);
    let all = [old_keys, more].concat();
    assert_has_keys(&hive, 1, &[1, 2, 3], &all);
    let explained = assert_succeeds(cli_command(&hive, agreed.leader, &["explain"]));
    assert!(explained.contains("20260102T000000Z"), "{explained}");

    // What the hive has by now is worth more than any backup.
    let later_keys = write_keys(&hive, 1, "later", 5, 2);
    add_backup(&hive, agreed.master, 4, &older);
    hive.kill(agreed.master, NodePart::Both).expect("kill");
    let survivors: Vec<u8> = (1..=3).filter(|host| *host != agreed.master).collect();
    wait::until("another node leads", || hive.agreement(&survivors));
    hive.restart(agreed.master, NodePart::Both).expect("start");
    hive.wait_until_stable_for(2 * TIMEOUT);
    let all = [all, later_keys].concat();
    assert_has_keys(&hive, 1, &[1, 2, 3], &all);

    // All servers are lost, and what the sidecars once knew of the directories is out of date.
    let newest = backup_bytes(&hive, &hive.dir().join("newest.rdb"));
    add_backup(&hive, 3, 5, &newest);
    (1..=3).for_each(|host| hive.kill(host, NodePart::Redis).expect("kill"));
    (1..=3).for_each(|host| hive.restart(host, NodePart::Redis).expect("start"));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2, 3], &all);
}

/// A sound file with a key in a database that no server of a hive has.
fn backup_with_extra_database(hive: &TestHive) -> Vec<u8> {
    let dir = hive.dir().join("more-databases");
    std::fs::create_dir(&dir).expect("a folder");
    let (port, ip) = (REDIS_PORT.to_string(), hive.ip(200).to_string());
    let path = dir.to_str().expect("a path");
    let args = ["--port", &port, "--bind", &ip, "--databases", "32", "--dir", path];
    let options = hive.options();
    let server = ChildProcess::start(&options.exe, &options.redis_server, args, dir.join("log"));
    let _server = server.expect("a plain server");
    let mut client = wait::until("it answers", || hive.connect(hive.redis_addr(200)).ok());
    for command in ["SELECT 20", "SET new value", "SAVE"] {
        let mut args = command.split(' ');
        let mut command = redis::cmd(args.next().expect("a name"));
        args.for_each(|arg| _ = command.arg(arg));
        command.exec(&mut client).expect("done");
    }
    std::fs::read(dir.join("dump.rdb")).expect("the file")
}

/// Redis ends each time it loads the newest backup, which is sound. An older one would lack writes, so people decide.
#[test]
fn a_sound_backup_that_ends_redis_is_not_passed_over() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    start_restoring_node(&mut hive, 1);
    hive.wait_until_stable();
    let old = write_keys(&hive, 1, "old", 10, 0);
    let older = backup_bytes(&hive, &hive.dir().join("older.rdb"));
    hive.kill(1, NodePart::Both).expect("kill");
    add_backup(&hive, 1, 1, &older);
    add_backup(&hive, 1, 2, &backup_with_extra_database(&hive));
    hive.restart(1, NodePart::Both).expect("start");
    for _ in 0..3 {
        wait::within("Redis has ended", 2 * TIMEOUT, || {
            (!hive.node(1).ok()?.is_running(NodePart::Redis)).then_some(())
        });
        hive.restart(1, NodePart::Redis).expect("start");
    }
    wait::until("the file is named", || {
        let status = hive.status(1)?;
        let all = status["diagnosis"].as_array()?;
        let awaited = all.iter().find(|it| it["code"] == "backup-awaited")?;
        awaited["text"].as_str()?.contains("20260102T000000Z").then_some(())
    });
    assert!(hive.agreement(&[1]).is_none(), "it has begun");

    let newest = format!("backup_{HIVE_NAME}_20260102T000000Z_1.rdb");
    std::fs::remove_file(backup_dir(&hive, 1).join(newest)).expect("it is ours");
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1], &old);
}

/// All nodes restart. One of them has its data on a disk. The other one is empty, and has an older backup.
#[test]
fn data_on_a_disk_counts_before_a_backup() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    let disk = hive.dir().join("disk");
    std::fs::create_dir_all(&disk).expect("a folder");
    start_restoring_node_with(
        &mut hive,
        2,
        &["--appendonly", "yes", "--dir", disk.to_str().expect("a path")],
    );
    hive.wait_until_stable();
    start_restoring_node(&mut hive, 1);
    hive.wait_until_stable();
    let old = write_keys(&hive, 1, "old", 10, 1);
    let backup = backup_bytes(&hive, &hive.dir().join("backup.rdb"));
    let new = write_keys(&hive, 1, "new", 10, 1);
    add_backup(&hive, 1, 1, &backup);
    (1..=2).for_each(|host| hive.kill(host, NodePart::Both).expect("kill"));

    (1..=2).for_each(|host| hive.restart(host, NodePart::Both).expect("start"));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &[old, new].concat());
}
