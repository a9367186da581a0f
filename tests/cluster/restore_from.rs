//! `--restore-from`: an empty hive begins with the newest good backup of any node, and data is never replaced by one.

use std::path::{Path, PathBuf};

use hive_test_support::clients::{assert_kept, fill};
use hive_test_support::harness::{Hive, SOON, wait_until};
use redis_hive::cli::dev::nodes::{Part, REDIS_PORT};
use redis_hive::cli::dev::process::Process;

use super::health::await_cause;
use super::restore::{command, succeeds};

/// The name of the hive, which the names of its backups contain.
const NAME: &str = "drill";

/// Starts a node that looks for backups in a directory of its own.
fn start(hive: &mut Hive, host: u8) {
    start_with(hive, host, &[]);
}

/// The same with more arguments for its Redis.
fn start_with(hive: &mut Hive, host: u8, redis: &[&str]) {
    let dir = own(hive, host);
    std::fs::create_dir_all(&dir).expect("a folder");
    let args = ["--name", NAME, "--restore-from", dir.to_str().expect("a path")];
    hive.start_with(host, &args, redis).expect("start");
}

fn own(hive: &Hive, host: u8) -> PathBuf {
    hive.dir().join(format!("from-{host}"))
}

/// Gives a node this file as a backup of that day.
fn put(hive: &Hive, host: u8, day: u8, content: &[u8]) {
    put_of(NAME, hive, host, day, content);
}

/// The same, as a backup of the hive with this name.
fn put_of(name: &str, hive: &Hive, host: u8, day: u8, content: &[u8]) {
    let dir = own(hive, host);
    std::fs::create_dir_all(&dir).expect("a folder");
    let name = format!("backup_{name}_202601{day:02}T000000Z_1.rdb");
    std::fs::write(dir.join(name), content).expect("a file");
}

fn copy(hive: &Hive, file: &Path) -> Vec<u8> {
    succeeds(command(hive, 1, &["backup", file.to_str().expect("a path")]));
    std::fs::read(file).expect("the copy")
}

/// Three nodes with different directories: the newest file is damaged, and the one before it is on another node.
#[test]
fn an_empty_hive_begins_with_the_newest_good_backup_of_any_node() {
    let Some(mut hive) = Hive::empty(|_| {}) else { return };
    // Without any backup it begins empty.
    start(&mut hive, 1);
    hive.settle();
    let few = fill(&hive, 1, "old", 10, 0);
    let older = copy(&hive, &hive.dir().join("older.rdb"));
    let more = fill(&hive, 1, "new", 300, 0);
    let newer = copy(&hive, &hive.dir().join("newer.rdb"));
    hive.kill(1, Part::Both).expect("kill");

    // The hive may have got another name.
    put_of("earlier.name", &hive, 2, 2, &newer);
    hive.revive(1, Part::Both).expect("start");
    start(&mut hive, 2);
    (1..=2).for_each(|host| await_cause(&hive, host, "the hive is empty, and"));
    assert!(hive.agreed(&[1, 2]).is_none(), "it begins empty");
    (1..=2).for_each(|host| hive.kill(host, Part::Both).expect("kill"));

    put(&hive, 1, 1, &older);
    put(&hive, 2, 2, &newer);
    put(&hive, 3, 3, &newer[..newer.len() / 2]);
    (1..=2).for_each(|host| hive.revive(host, Part::Both).expect("start"));
    // Until all listed nodes are there, none begins.
    start(&mut hive, 3);
    let agreed = hive.settle_within(2 * SOON);
    let all = [few, more].concat();
    assert_kept(&hive, 1, &[1, 2, 3], &all);
    let explained = succeeds(command(&hive, agreed.leader, &["explain"]));
    assert!(explained.contains("20260102T000000Z"), "{explained}");

    // What the hive has by now is worth more than any backup.
    let later = fill(&hive, 1, "later", 5, 2);
    put(&hive, agreed.master, 4, &older);
    hive.kill(agreed.master, Part::Both).expect("kill");
    let left: Vec<u8> = (1..=3).filter(|host| *host != agreed.master).collect();
    wait_until("another node leads", SOON, || hive.agreed(&left));
    hive.revive(agreed.master, Part::Both).expect("start");
    hive.settle_within(2 * SOON);
    let all = [all, later].concat();
    assert_kept(&hive, 1, &[1, 2, 3], &all);

    // All servers are lost, and what the sidecars once knew of the directories is out of date.
    let newest = copy(&hive, &hive.dir().join("newest.rdb"));
    put(&hive, 3, 5, &newest);
    (1..=3).for_each(|host| hive.kill(host, Part::Redis).expect("kill"));
    (1..=3).for_each(|host| hive.revive(host, Part::Redis).expect("start"));
    hive.settle_within(2 * SOON);
    assert_kept(&hive, 1, &[1, 2, 3], &all);
}

/// A sound file with a key in a database that no server of a hive has.
fn with_more_databases(hive: &Hive) -> Vec<u8> {
    let dir = hive.dir().join("more-databases");
    std::fs::create_dir(&dir).expect("a folder");
    let (port, ip) = (REDIS_PORT.to_string(), hive.ip(200).to_string());
    let path = dir.to_str().expect("a path");
    let args = ["--port", &port, "--bind", &ip, "--databases", "32", "--dir", path];
    let options = hive.options();
    let server = Process::start(&options.exe, &options.redis_server, args, dir.join("log"));
    let _server = server.expect("a plain server");
    let mut client = wait_until("it answers", SOON, || hive.connect(hive.redis(200)).ok());
    for command in ["SELECT 20", "SET new value", "SAVE"] {
        let mut words = command.split(' ');
        let mut command = redis::cmd(words.next().expect("a name"));
        words.for_each(|word| _ = command.arg(word));
        command.exec(&mut client).expect("done");
    }
    std::fs::read(dir.join("dump.rdb")).expect("the file")
}

/// Redis ends each time it loads the newest backup, which is sound. An older one would lack writes, so people decide.
#[test]
fn a_sound_backup_that_ends_redis_is_not_passed_over() {
    let Some(mut hive) = Hive::empty(|_| {}) else { return };
    start(&mut hive, 1);
    hive.settle();
    let old = fill(&hive, 1, "old", 10, 0);
    let older = copy(&hive, &hive.dir().join("older.rdb"));
    hive.kill(1, Part::Both).expect("kill");
    put(&hive, 1, 1, &older);
    put(&hive, 1, 2, &with_more_databases(&hive));
    hive.revive(1, Part::Both).expect("start");
    for _ in 0..3 {
        wait_until("Redis has ended", 2 * SOON, || {
            (!hive.node(1).ok()?.alive(Part::Redis)).then_some(())
        });
        hive.revive(1, Part::Redis).expect("start");
    }
    wait_until("the file is named", SOON, || {
        let status = hive.status(1)?;
        let all = status["diagnosis"].as_array()?;
        let awaited = all.iter().find(|it| it["code"] == "backup-awaited")?;
        awaited["text"].as_str()?.contains("20260102T000000Z").then_some(())
    });
    assert!(hive.agreed(&[1]).is_none(), "it has begun");

    let newest = format!("backup_{NAME}_20260102T000000Z_1.rdb");
    std::fs::remove_file(own(&hive, 1).join(newest)).expect("it is ours");
    hive.settle_within(2 * SOON);
    assert_kept(&hive, 1, &[1], &old);
}

/// All nodes restart. One of them has its data on a disk. The other one is empty, and has an older backup.
#[test]
fn data_on_a_disk_counts_before_a_backup() {
    let Some(mut hive) = Hive::empty(|_| {}) else { return };
    let disk = hive.dir().join("disk");
    std::fs::create_dir_all(&disk).expect("a folder");
    start_with(&mut hive, 2, &["--appendonly", "yes", "--dir", disk.to_str().expect("a path")]);
    hive.settle();
    start(&mut hive, 1);
    hive.settle();
    let old = fill(&hive, 1, "old", 10, 1);
    let backup = copy(&hive, &hive.dir().join("backup.rdb"));
    let new = fill(&hive, 1, "new", 10, 1);
    put(&hive, 1, 1, &backup);
    (1..=2).for_each(|host| hive.kill(host, Part::Both).expect("kill"));

    (1..=2).for_each(|host| hive.revive(host, Part::Both).expect("start"));
    hive.settle_within(2 * SOON);
    assert_kept(&hive, 1, &[1, 2], &[old, new].concat());
}
