//! Restoring a file into a running hive: all nodes take it or none does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use hive_test_support::clients::{Writer, assert_kept, fill, missing};
use hive_test_support::harness::{Agreed, Hive, SILENT_LOAD, SOON, exe, wait_until};
use redis_hive::cli::dev::nodes::Part;

const SECRET: &str = "a-secret-for-restores";

/// Nodes with a secret and a common directory for saved copies.
pub fn saving(nodes: u8) -> Option<(Hive, PathBuf)> {
    let mut hive = Hive::empty(|_| {})?;
    let dir = start_saving(&mut hive, nodes, &[]);
    hive.settle();
    Some((hive, dir))
}

/// Starts such nodes, with more arguments. Returns the directory.
pub fn start_saving(hive: &mut Hive, nodes: u8, more: &[&str]) -> PathBuf {
    let (secret, dir) = (hive.dir().join("secret"), hive.dir().join("saved"));
    std::fs::write(&secret, SECRET).expect("a file");
    std::fs::create_dir(&dir).expect("a folder");
    let text = |path: &Path| path.to_str().expect("a path").to_owned();
    let (secret, saved) = (text(&secret), text(&dir));
    let args = [&["--secret-file", &secret, "--rescue-dir", &saved], more].concat();
    (1..=nodes).for_each(|host| hive.start_with(host, &args, &[]).expect("start"));
    dir
}

pub fn command(hive: &Hive, host: u8, args: &[&str]) -> Command {
    let mut command = Command::new(exe());
    command.args(args).args(["--http", &hive.ip(host).to_string()]);
    command.env("HIVE_SECRET", SECRET).stdin(Stdio::null());
    command
}

/// Writes a copy of the present data.
fn backup(hive: &Hive) -> PathBuf {
    let file = hive.dir().join("dump.rdb");
    let done = command(hive, 1, &["backup", file.to_str().expect("a path")]).output();
    let done = done.expect("the command");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    file
}

fn restore(hive: &Hive, host: u8, file: &Path, more: &[&str]) -> Command {
    let name = hive.status_text(host, "/name");
    let file = file.to_str().expect("a path");
    command(hive, host, &[&["restore", file, "--hive", &name], more].concat())
}

pub fn said(done: &Output) -> String {
    [&done.stdout[..], &done.stderr].map(String::from_utf8_lossy).concat().replace('\n', " ")
}

#[track_caller]
pub fn succeeds(mut command: Command) -> String {
    let done = command.output().expect("the command");
    assert!(done.status.success(), "{}", said(&done));
    said(&done)
}

fn flush(hive: &Hive) {
    let mut connection = hive.connect(hive.proxy(1)).expect("connect");
    redis::cmd("FLUSHALL").exec(&mut connection).expect("flushed");
}

fn set(hive: &Hive, host: u8, name: &str, value: u32) {
    let mut connection = hive.connect(hive.redis(host)).expect("connect");
    let set = redis::cmd("CONFIG").arg("SET").arg(name).arg(value).clone();
    set.exec(&mut connection).expect("a setting");
}

/// Redis pauses after each key that it loads, and answers between them, so that the test can interfere.
pub fn load_slowly(hive: &Hive, hosts: &[u8]) {
    for host in hosts {
        set(hive, *host, "key-load-delay", 2_000);
        set(hive, *host, "loading-process-events-interval-bytes", 1_024);
    }
}

/// The replica that loads the file.
#[track_caller]
pub fn loading(hive: &Hive, hosts: &[u8]) -> u8 {
    wait_until("a replica loads the file", SOON, || {
        hosts.iter().copied().find(|host| hive.info(*host, "loading").as_deref() == Some("1"))
    })
}

/// Old data is gone, the data of the file is everywhere, and what clients wrote before is in a file.
#[test]
fn all_nodes_take_the_file_while_clients_write_and_the_old_data_is_saved() {
    let Some((mut hive, saved)) = saving(3) else { return };
    let before = hive.settle();
    let keys = fill(&hive, 1, "kept", 500, 2);
    let file = backup(&hive);
    flush(&hive);
    let old = fill(&hive, 1, "old", 300, 2);
    let addrs = [hive.proxy(1), hive.proxy(2), hive.proxy(3)];
    let writer = Writer::start(&hive, "while", &addrs);
    let text = succeeds(restore(&hive, before.master, &file, &[]));
    assert!(
        text.contains("restored dump.rdb") && text.contains("data from before is in"),
        "{text}"
    );
    writer.wait_for(50);
    let after = hive.settle_within(2 * SOON);
    assert_ne!(after.master, before.master);
    let written = writer.stop();
    assert_kept(&hive, 1, &[1, 2, 3], &keys);
    for host in 1..=3 {
        assert_eq!(missing(&hive, hive.redis(host), &old).len(), old.len(), "old data on {host}");
    }
    let gone = missing(&hive, hive.proxy(1), &written.acked);
    assert!(gone.len() < written.acked.len(), "clients continue");
    assert!(written.outage < Duration::from_secs(3), "{:?}", written.outage);
    // Also a node that did not load the file.
    let explained = succeeds(command(&hive, before.master, &["explain"]));
    assert!(explained.contains("restored dump.rdb"), "{explained}");

    // The replica saved its copy first. The old master saved the last writes too.
    let mut lost: BTreeSet<String> = old.into_iter().chain(gone).collect();
    let files = std::fs::read_dir(&saved).expect("the folder").flatten().map(|entry| entry.path());
    let files: Vec<PathBuf> = files.collect();
    for (host, file) in (200..).zip(&files) {
        let _server = hive.load(file, host);
        let all: Vec<String> = lost.iter().cloned().collect();
        lost = missing(&hive, hive.redis(host), &all).into_iter().collect();
    }
    assert!(lost.is_empty(), "{} acknowledged writes are in no file of {files:?}", lost.len());
}

/// Every refusal names its reason, and nothing changes.
#[test]
fn what_cannot_be_restored_changes_nothing() {
    let Some((mut hive, _)) = saving(2) else { return };
    let keys = fill(&hive, 1, "kept", 2_000, 1);
    let file = backup(&hive);
    let before = hive.settle();
    let refused = |mut command: Command, reason: &str| {
        let done = command.output().expect("the command");
        let text = said(&done);
        assert!(done.status.code() == Some(1) && text.contains(reason), "{reason}: {text}");
    };
    let name = file.to_str().expect("a path");
    refused(command(&hive, 1, &["restore", name, "--hive", "another"]), "not 'another'");
    let mut stranger = restore(&hive, 1, &file, &[]);
    stranger.env("HIVE_SECRET", "another-secret-that-is-wrong");
    refused(stranger, "needs the secret");

    let whole = std::fs::read(&file).expect("the file");
    let odd = hive.dir().join("odd.rdb");
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    for (content, reason) in [
        (&damaged[..], "checksum"),
        (&whole[..whole.len() - 20], "end is missing"),
        (b"GIF89a, and more", "not an RDB file"),
    ] {
        std::fs::write(&odd, content).expect("a file");
        refused(restore(&hive, 1, &odd, &[]), reason);
        // Without a first look at the whole file, the node notices it.
        let mut piped = restore(&hive, 1, Path::new("-"), &[]);
        piped.stdin(std::fs::File::open(&odd).expect("the file"));
        refused(piped, reason);
        hive.settle();
    }

    for host in [1, 2] {
        set(&hive, host, "maxmemory", 500_000);
        wait_until("its node knows the limit", SOON, || {
            (hive.status(host)?["redis"]["memory"]["max"] == 500_000).then_some(())
        });
    }
    refused(restore(&hive, 1, &file, &[]), "maxmemory");
    let after = hive.settle();
    assert_eq!((after.leader, after.master), (before.leader, before.master));
    for host in [1, 2] {
        assert_eq!(missing(&hive, hive.redis(host), &keys), [""; 0]);
    }
}

/// Begins to restore 1,500 keys, which takes three seconds, into a hive with other data.
fn slow_restore(hive: &mut Hive) -> (Agreed, Vec<String>, Vec<String>, Child, u8) {
    let keys = fill(hive, 1, "kept", 1_500, 2);
    let file = backup(hive);
    flush(hive);
    let old = fill(hive, 1, "old", 100, 2);
    let before = hive.settle();
    let replicas: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    load_slowly(hive, &replicas);
    let mut command = restore(hive, replicas[0], &file, &[]);
    let running =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command");
    let busy = loading(hive, &replicas);
    (before, keys, old, running, busy)
}

#[test]
fn a_replica_that_dies_while_it_loads_the_file_changes_nothing() {
    let Some((mut hive, _)) = saving(3) else { return };
    if hive.is_too_old(SILENT_LOAD) {
        return;
    }
    let (before, _, old, running, busy) = slow_restore(&mut hive);
    hive.kill(busy, Part::Both).expect("kill");
    let done = running.wait_with_output().expect("the command");
    assert_eq!(done.status.code(), Some(1), "{}", said(&done));
    let after = hive.settle();
    assert_eq!((after.leader, after.master), (before.leader, before.master));
    let rest: Vec<u8> = (1..=3).filter(|host| *host != busy).collect();
    assert_kept(&hive, rest[0], &rest, &old);
}

/// The third node leads for a moment, and then takes the file too.
#[test]
fn the_master_dies_while_a_replica_loads_the_file() {
    let Some((mut hive, _)) = saving(3) else { return };
    if hive.is_too_old(SILENT_LOAD) {
        return;
    }
    let (before, keys, _, running, busy) = slow_restore(&mut hive);
    hive.kill(before.master, Part::Both).expect("kill");
    let done = running.wait_with_output().expect("the command");
    assert!(done.status.success(), "{}", said(&done));
    let after = hive.settle_within(3 * SOON);
    assert_eq!(after.master, busy);
    let rest: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    assert_kept(&hive, rest[0], &rest, &keys);
}

/// It has led alone meanwhile, and its clients wrote more than the file has.
#[test]
fn a_node_that_was_away_takes_the_restored_data() {
    let Some((mut hive, _)) = saving(3) else { return };
    let keys = fill(&hive, 1, "kept", 100, 2);
    let file = backup(&hive);
    let old = fill(&hive, 1, "old", 2_000, 2);
    let before = hive.settle();
    hive.freeze(before.master, Part::Both).expect("freeze");
    let now = hive.settle();
    succeeds(restore(&hive, now.master, &file, &[]));
    hive.thaw(before.master, Part::Both).expect("thaw");
    hive.settle_within(2 * SOON);
    assert_kept(&hive, now.master, &[1, 2, 3], &keys);
    for host in 1..=3 {
        assert_eq!(missing(&hive, hive.redis(host), &old).len(), old.len(), "old data on {host}");
    }
}
