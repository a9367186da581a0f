//! Restoring a file into a running hive: all nodes take it or none does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use hive_test_support::hive::{Agreement, SILENT_LOAD_REASON, TestHive};
use hive_test_support::keys::{assert_has_keys, missing_keys_at, write_keys};
use hive_test_support::process::exe;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::NodePart;

const RESTORE_SECRET: &str = "a-secret-for-restores";

/// Nodes with a secret and a common directory for saved copies.
pub fn hive_with_rescue_dir(nodes: u8) -> Option<(TestHive, PathBuf)> {
    let mut hive = TestHive::empty(|_| {})?;
    let dir = start_with_rescue_dir(&mut hive, nodes, &[]);
    hive.wait_until_stable();
    Some((hive, dir))
}

/// Starts such nodes, with more arguments. Returns the directory.
pub fn start_with_rescue_dir(hive: &mut TestHive, nodes: u8, more: &[&str]) -> PathBuf {
    let (secret, dir) = (hive.dir().join("secret"), hive.dir().join("saved"));
    std::fs::write(&secret, RESTORE_SECRET).expect("a file");
    std::fs::create_dir(&dir).expect("a folder");
    let text = |path: &Path| path.to_str().expect("a path").to_owned();
    let (secret, saved) = (text(&secret), text(&dir));
    let args = [&["--secret-file", &secret, "--rescue-dir", &saved], more].concat();
    (1..=nodes).for_each(|host| hive.start_with(host, &args, &[]).expect("start"));
    dir
}

pub fn cli_command(hive: &TestHive, host: u8, args: &[&str]) -> Command {
    let mut command = Command::new(exe());
    command.args(args).args(["--http", &hive.ip(host).to_string()]);
    command.env("HIVE_SECRET", RESTORE_SECRET).stdin(Stdio::null());
    command
}

/// Writes a copy of the present data.
fn take_backup(hive: &TestHive) -> PathBuf {
    let file = hive.dir().join("dump.rdb");
    let done = cli_command(hive, 1, &["backup", file.to_str().expect("a path")]).output();
    let done = done.expect("the command");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    file
}

fn restore_command(hive: &TestHive, host: u8, file: &Path, more: &[&str]) -> Command {
    let name = hive.status_text(host, "/name");
    let file = file.to_str().expect("a path");
    cli_command(hive, host, &[&["restore", file, "--hive", &name], more].concat())
}

pub fn output_text(done: &Output) -> String {
    [&done.stdout[..], &done.stderr].map(String::from_utf8_lossy).concat().replace('\n', " ")
}

#[track_caller]
pub fn assert_succeeds(mut command: Command) -> String {
    let done = command.output().expect("the command");
    assert!(done.status.success(), "{}", output_text(&done));
    output_text(&done)
}

fn flush_all(hive: &TestHive) {
    let mut connection = hive.connect(hive.write_addr(1)).expect("connect");
    redis::cmd("FLUSHALL").exec(&mut connection).expect("flushed");
}

fn config_set(hive: &TestHive, host: u8, name: &str, value: u32) {
    let mut connection = hive.connect(hive.redis_addr(host)).expect("connect");
    let set = redis::cmd("CONFIG").arg("SET").arg(name).arg(value).clone();
    set.exec(&mut connection).expect("a setting");
}

/// Redis pauses after each key that it loads, and answers between them, so that the test can interfere.
pub fn slow_down_loading(hive: &TestHive, hosts: &[u8]) {
    for host in hosts {
        config_set(hive, *host, "key-load-delay", 2_000);
        config_set(hive, *host, "loading-process-events-interval-bytes", 1_024);
    }
}

/// The replica that loads the file.
#[track_caller]
pub fn wait_for_loading_replica(hive: &TestHive, hosts: &[u8]) -> u8 {
    wait::until("a replica loads the file", || {
        hosts.iter().copied().find(|host| hive.info_field(*host, "loading").as_deref() == Some("1"))
    })
}

/// Old data is gone, the data of the file is everywhere, and what clients wrote before is in a file.
#[test]
fn all_nodes_take_the_file_while_clients_write_and_the_old_data_is_saved() {
    let Some((mut hive, saved)) = hive_with_rescue_dir(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 500, 2);
    let file = take_backup(&hive);
    flush_all(&hive);
    let old = write_keys(&hive, 1, "old", 300, 2);
    let addrs = [hive.write_addr(1), hive.write_addr(2), hive.write_addr(3)];
    let writer = Writer::start(&hive, "while", &addrs);
    let text = assert_succeeds(restore_command(&hive, before.master, &file, &[]));
    assert!(
        text.contains("restored dump.rdb") && text.contains("data from before is in"),
        "{text}"
    );
    writer.wait_for(50);
    let after = hive.wait_until_stable_for(2 * TIMEOUT);
    assert_ne!(after.master, before.master);
    let written = writer.stop();
    assert_has_keys(&hive, 1, &[1, 2, 3], &keys);
    for host in 1..=3 {
        assert_eq!(
            missing_keys_at(&hive, hive.redis_addr(host), &old).len(),
            old.len(),
            "old data on {host}"
        );
    }
    let lost_keys = missing_keys_at(&hive, hive.write_addr(1), &written.acked);
    assert!(lost_keys.len() < written.acked.len(), "clients continue");
    assert!(written.longest_outage < Duration::from_secs(3), "{:?}", written.longest_outage);
    // Also a node that did not load the file.
    let explained = assert_succeeds(cli_command(&hive, before.master, &["explain"]));
    assert!(explained.contains("restored dump.rdb"), "{explained}");

    // The replica saved its copy first. The old master saved the last writes too.
    let mut lost: BTreeSet<String> = old.into_iter().chain(lost_keys).collect();
    let files = std::fs::read_dir(&saved).expect("the folder").flatten().map(|entry| entry.path());
    let files: Vec<PathBuf> = files.collect();
    for (host, file) in (200..).zip(&files) {
        let _server = hive.start_server_from_file(file, host);
        let all: Vec<String> = lost.iter().cloned().collect();
        lost = missing_keys_at(&hive, hive.redis_addr(host), &all).into_iter().collect();
    }
    assert!(lost.is_empty(), "{} acknowledged writes are in no file of {files:?}", lost.len());
}

/// Every refusal names its reason, and nothing changes.
#[test]
fn what_cannot_be_restored_changes_nothing() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    let keys = write_keys(&hive, 1, "kept", 2_000, 1);
    let file = take_backup(&hive);
    let before = hive.wait_until_stable();
    let refused = |mut command: Command, reason: &str| {
        let done = command.output().expect("the command");
        let text = output_text(&done);
        assert!(done.status.code() == Some(1) && text.contains(reason), "{reason}: {text}");
    };
    let name = file.to_str().expect("a path");
    refused(cli_command(&hive, 1, &["restore", name, "--hive", "another"]), "not 'another'");
    let mut unauthorized = restore_command(&hive, 1, &file, &[]);
    unauthorized.env("HIVE_SECRET", "another-secret-that-is-wrong");
    refused(unauthorized, "needs the secret");

    let valid_content = std::fs::read(&file).expect("the file");
    let bad_file = hive.dir().join("odd.rdb");
    let mut damaged = valid_content.clone();
    damaged[valid_content.len() / 2] ^= 1;
    for (content, reason) in [
        (&damaged[..], "checksum"),
        (&valid_content[..valid_content.len() - 20], "end is missing"),
        (b"GIF89a, and more", "not an RDB file"),
    ] {
        std::fs::write(&bad_file, content).expect("a file");
        refused(restore_command(&hive, 1, &bad_file, &[]), reason);
        // Without a first look at the whole file, the node notices it.
        let mut piped = restore_command(&hive, 1, Path::new("-"), &[]);
        piped.stdin(std::fs::File::open(&bad_file).expect("the file"));
        refused(piped, reason);
        hive.wait_until_stable();
    }

    for host in [1, 2] {
        config_set(&hive, host, "maxmemory", 500_000);
        wait::until("its node knows the limit", || {
            (hive.status(host)?["redis"]["memory"]["max"] == 500_000).then_some(())
        });
    }
    refused(restore_command(&hive, 1, &file, &[]), "maxmemory");
    let after = hive.wait_until_stable();
    assert_eq!((after.leader, after.master), (before.leader, before.master));
    for host in [1, 2] {
        assert_eq!(missing_keys_at(&hive, hive.redis_addr(host), &keys), [""; 0]);
    }
}

/// Begins to restore 1,500 keys, which takes three seconds, into a hive with other data.
fn start_slow_restore(hive: &mut TestHive) -> (Agreement, Vec<String>, Vec<String>, Child, u8) {
    let keys = write_keys(hive, 1, "kept", 1_500, 2);
    let file = take_backup(hive);
    flush_all(hive);
    let old = write_keys(hive, 1, "old", 100, 2);
    let before = hive.wait_until_stable();
    let replicas: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    slow_down_loading(hive, &replicas);
    let mut command = restore_command(hive, replicas[0], &file, &[]);
    let running =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command");
    let loading_host = wait_for_loading_replica(hive, &replicas);
    (before, keys, old, running, loading_host)
}

#[test]
fn a_replica_that_dies_while_it_loads_the_file_changes_nothing() {
    let Some((mut hive, _)) = hive_with_rescue_dir(3) else { return };
    if hive.is_too_old(SILENT_LOAD_REASON) {
        return;
    }
    let (before, _, old, running, loading_host) = start_slow_restore(&mut hive);
    hive.kill(loading_host, NodePart::Both).expect("kill");
    let done = running.wait_with_output().expect("the command");
    assert_eq!(done.status.code(), Some(1), "{}", output_text(&done));
    let after = hive.wait_until_stable();
    assert_eq!((after.leader, after.master), (before.leader, before.master));
    let others: Vec<u8> = (1..=3).filter(|host| *host != loading_host).collect();
    assert_has_keys(&hive, others[0], &others, &old);
}

/// The third node leads for a moment, and then takes the file too.
#[test]
fn the_master_dies_while_a_replica_loads_the_file() {
    let Some((mut hive, _)) = hive_with_rescue_dir(3) else { return };
    if hive.is_too_old(SILENT_LOAD_REASON) {
        return;
    }
    let (before, keys, _, running, loading_host) = start_slow_restore(&mut hive);
    hive.kill(before.master, NodePart::Both).expect("kill");
    let done = running.wait_with_output().expect("the command");
    assert!(done.status.success(), "{}", output_text(&done));
    let after = hive.wait_until_stable_for(3 * TIMEOUT);
    assert_eq!(after.master, loading_host);
    let others: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    assert_has_keys(&hive, others[0], &others, &keys);
}

/// It has led alone meanwhile, and its clients wrote more than the file has.
#[test]
fn a_node_that_was_away_takes_the_restored_data() {
    let Some((mut hive, _)) = hive_with_rescue_dir(3) else { return };
    let keys = write_keys(&hive, 1, "kept", 100, 2);
    let file = take_backup(&hive);
    let old = write_keys(&hive, 1, "old", 2_000, 2);
    let before = hive.wait_until_stable();
    hive.freeze(before.master, NodePart::Both).expect("freeze");
    let now = hive.wait_until_stable();
    assert_succeeds(restore_command(&hive, now.master, &file, &[]));
    hive.thaw(before.master, NodePart::Both).expect("thaw");
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, now.master, &[1, 2, 3], &keys);
    for host in 1..=3 {
        assert_eq!(
            missing_keys_at(&hive, hive.redis_addr(host), &old).len(),
            old.len(),
            "old data on {host}"
        );
    }
}
