//! `--backup-dir` and `redis-hive backup`: one node writes the backups, a file is complete or
//! absent, and a plain Redis can load it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::ReportedRole;
use hive_status::problem::Code;
use hive_test_support::keys::{missing_keys_at, write_keys};
use hive_test_support::process::run_for_stdout;
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use hive_test_support::{http, wait};

use crate::helpers::commands::{
    SECRET, assert_refused, assert_succeeds, cli_command, create_dir, run_cli, secret_flag,
    sorted_files, take_backup,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS, all_but};
use crate::helpers::old_server::bearer;
use crate::helpers::problems::{problem_text, read_status, wait_for_problem, wait_for_status};
use crate::helpers::servers::{
    SLOW_KEY_COUNT, config_set, open, query, query_redis, write_keys_at_once,
};

/// Starts nodes that share one backup directory, and returns that directory too.
fn hive_with_backup_dir(nodes: u8, more_flags: &[&str]) -> Option<(Hive, PathBuf)> {
    let mut hive = Hive::with_nodes(0)?;
    let dir = create_dir(&hive, "backups");
    hive.start_nodes(nodes, &[&[&*backup_dir_flag(&dir)], more_flags].concat());
    Some((hive, dir))
}

fn backup_dir_flag(dir: &Path) -> String {
    format!("--backup-dir={}", dir.display())
}

fn files_ending_in(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = sorted_files(dir);
    files.retain(|file| file.extension().is_some_and(|it| it == extension));
    files
}

/// Waits for a complete backup in the directory, and returns the newest one.
#[track_caller]
fn wait_for_backup(dir: &Path) -> PathBuf {
    wait::within("a backup is complete", 3 * TIMEOUT, || files_ending_in(dir, "rdb").pop())
}

/// Makes every running Redis pause for this long after each key that it saves.
fn set_save_delay(hive: &mut Hive, microseconds: &str) {
    for host in hive.running_hosts() {
        config_set(hive, hive.redis_addr(host), "rdb-key-save-delay", microseconds);
    }
}

/// Writes keys into an empty hive, whose first backup then takes 2 ms for each of them. Returns the
/// keys, and the file as soon as it exists.
#[track_caller]
fn start_slow_backup(hive: &mut Hive, dir: &Path, count: usize) -> (Vec<String>, PathBuf) {
    set_save_delay(hive, "2000");
    let keys = write_keys_at_once(&mut open(hive, hive.write_addr(1)), "kept", count, 8);
    let file = wait::until("a backup has begun", || {
        files_ending_in(dir, "part").pop().or_else(|| files_ending_in(dir, "rdb").pop())
    });
    (keys, file)
}

/// Writes 506 keys of several types into two databases, and waits until all replicas have them.
#[track_caller]
fn write_mixed_types(hive: &Hive, replicas: usize) {
    let mut connection = open(hive, hive.write_addr(1));
    for command in [
        "RPUSH list a b c",
        "HSET hash field value",
        "SELECT 5",
        "SADD set 1 2 3",
        "ZADD sorted 1.5 one",
        "XADD stream 1-1 field value",
        "SET expiring value EX 3600",
    ] {
        query::<()>(&mut connection, command).expect(command);
    }
    write_keys(hive, 1, "kept", 500, replicas);
}

/// Loads the file into a plain Redis, which must then have exactly the data of `master`.
#[track_caller]
fn assert_file_has_mixed_types(hive: &Hive, file: &Path, master: u8) {
    let _server = hive.start_server_from_file(file, 200);
    let expected = dump_keys(hive, master);
    assert_eq!(expected.len(), 506);
    assert!(dump_keys(hive, 200) == expected, "the file has other data");
}

/// For each database and key: the value as `DUMP` serializes it, and whether it expires.
fn dump_keys(hive: &Hive, host: u8) -> BTreeMap<(u8, String), (Vec<u8>, bool)> {
    let mut connection = open(hive, hive.redis_addr(host));
    let mut found = BTreeMap::new();
    for database in 0..16 {
        query::<()>(&mut connection, &format!("SELECT {database}")).expect("the database exists");
        for key in query::<Vec<String>>(&mut connection, "KEYS *").expect("Redis answers") {
            let mut pipe = redis::pipe();
            let reply = pipe.cmd("DUMP").arg(&key).cmd("PTTL").arg(&key).query(&mut connection);
            let (value, ttl): (Vec<u8>, i64) = reply.expect("Redis answers");
            found.insert((database, key), (value, ttl > 0));
        }
    }
    found
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn one_replica_writes_backups_with_exactly_the_data() {
    let Some((mut hive, dir)) = hive_with_backup_dir(3, &["--backup-every=10s"]) else { return };
    let master = hive.wait_until_stable().master;
    let syncs_before = hive.full_sync_counts(&[1, 2, 3]);
    write_mixed_types(&hive, 2);
    // The next backup to finish may have begun before the last write, but not the one after it.
    let earlier = files_ending_in(&dir, "rdb").len();
    let file = wait::within("two more backups", 3 * TIMEOUT, || {
        files_ending_in(&dir, "rdb").into_iter().nth(earlier + 1)
    });
    let name = file.file_name().expect("a file has a name").to_string_lossy();
    assert!(name.starts_with("backup_"), "{name}");
    for host in 1..=3 {
        // Names sort by time.
        wait_for_status(&hive, host, "this backup or a later one is reported", |status| {
            let newest = status.backup.as_ref().and_then(|backup| backup.file.as_deref());
            newest >= Some(&name) && status.problems.is_empty()
        });
    }
    let syncs = (1..).zip(hive.full_sync_counts(&[1, 2, 3])).zip(syncs_before);
    let sources: Vec<u8> =
        syncs.filter(|((_, now), before)| now > before).map(|it| it.0.0).collect();
    assert!(sources.len() == 1 && sources[0] != master, "the backups came from {sources:?}");
    assert_file_has_mixed_types(&hive, &file, master);
}

#[test]
fn the_command_saves_exactly_the_data_from_a_replica() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let secret = secret_flag(&hive);
    let master = hive.start_nodes(2, &[&secret]).master;
    write_mixed_types(&hive, 1);
    let file = hive.dir().join("dump.rdb");
    let args = ["backup", &file.to_string_lossy()];
    assert_succeeds(cli_command(&hive, master, &args));
    assert_file_has_mixed_types(&hive, &file, master);
    assert_eq!(hive.info_counter(3 - master, "sync_full"), 1, "the replica was not the source");

    let to_stdout = run_cli(&hive, 1, &["backup", "-"]);
    assert_eq!(to_stdout.code, Some(0), "{to_stdout:?}");
    assert!(["REDIS", "VALKEY"].iter().any(|magic| to_stdout.text.starts_with(magic)));

    // A link stays, even if its target is missing, and a pipe stays too.
    let (link, pipe) = (hive.dir().join("latest.rdb"), hive.dir().join("pipe"));
    std::os::unix::fs::symlink("target.rdb", &link).expect("a link");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).expect("a pipe");
    let reader = std::thread::spawn({
        let pipe = pipe.clone();
        move || std::fs::read(pipe).expect("the pipe is readable")
    });
    for path in [&link, &pipe] {
        assert_succeeds(cli_command(&hive, 1, &["backup", &path.to_string_lossy()]));
        assert!(!path.symlink_metadata().expect("it exists").is_file(), "{path:?} was replaced");
    }
    let length = |path: &Path| path.metadata().expect("the file exists").len();
    let piped = reader.join().expect("no panic").len() as u64;
    // Only numbers in the header differ.
    assert!(piped.abs_diff(length(&link)) < 20 && piped.abs_diff(length(&file)) < 20);

    let mut unauthorized = cli_command(&hive, 1, &args);
    unauthorized.env("HIVE_SECRET", "another-secret-that-is-wrong");
    assert_refused(unauthorized, "secret");
    assert!(files_ending_in(hive.dir(), "part").is_empty(), "an unfinished file is left");
}

/// The survivor is detached, and Redis sends no full sync in that state.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_command_saves_the_best_copy_when_the_quorum_is_lost() {
    let Some(mut hive) = Hive::with_flags(3, &QUORUM_FLAGS) else { return };
    let master = hive.wait_until_stable().master;
    let [survivor, other] = all_but(master);
    // A value of several chunks, and names of every length that RDB encodes differently.
    let large: String =
        (0..40_000_u32).map(|n| format!("{:x}", n.wrapping_mul(n) ^ n << 9)).collect();
    let long_names = [100, 20_000].map(|length| "k".repeat(length));
    let mut connection = open(&hive, hive.write_addr(1));
    for name in &long_names {
        query::<()>(&mut connection, &format!("SET {name} {large}")).expect("Redis answers");
    }
    write_mixed_types(&hive, 2);
    [master, other].into_iter().for_each(|host| hive.kill(host, NodePart::Both));
    wait::until("the survivor is detached", || {
        hive.info_field(survivor, "master_port").as_deref() == Some("1")
    });
    let file = hive.dir().join("dump.rdb");
    let output =
        assert_succeeds(cli_command(&hive, survivor, &["backup", &file.to_string_lossy()]));
    assert!(has_words(&output, &[&hive.ip(survivor).to_string(), "508"]), "{output}");
    let _server = hive.start_server_from_file(&file, 200);
    let expected = dump_keys(&hive, survivor);
    assert!(expected.len() == 508 && dump_keys(&hive, 200) == expected, "the file has other data");
}

/// The hive is scaled to 0 while clients write, one of them directly to the master.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_last_copy_is_saved_with_every_acknowledged_write() {
    let flags = ["--backup-every=1h", "--last-copy-timeout=2s"];
    let Some((mut hive, dir)) = hive_with_backup_dir(2, &flags) else { return };
    let master = hive.wait_until_stable().master;
    let writers = [("proxy", hive.write_addr(master)), ("direct", hive.redis_addr(master))]
        .map(|(name, addr)| Writer::start(&hive, name, &[addr]));
    wait_for_backup(&dir);
    hive.send_sigterm(3 - master);
    wait_for_status(&hive, 3 - master, "it stops", |status| status.role == ReportedRole::Draining);
    hive.stop_gracefully(master, NodePart::Sidecar);
    hive.kill(master, NodePart::Both);
    let acked = writers.map(|writer| writer.stop().acked).concat();
    let _server = hive.start_server_from_file(&wait_for_backup(&dir), 200);
    assert_eq!(missing_keys_at(&hive, hive.redis_addr(200), &acked).len(), 0, "writes are lost");
}

/// A backup has the data of one moment: all writes before it, and none after it.
#[test]
fn a_backup_that_is_made_while_a_client_writes_has_no_gaps() {
    let Some(hive) = Hive::with_nodes(2) else { return };
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(1)]);
    writer.wait_for(200);
    let acked_before = writer.acked() as usize;
    let offsets = || [1, 2].map(|host| hive.info_counter(host, "master_repl_offset"));
    let reached = offsets().into_iter().max();
    wait::until("the replica has these writes", || offsets().into_iter().min() >= reached);
    let file = take_backup(&hive);
    // The first of these writes may have been executed before the backup.
    writer.wait_for(51);
    let acked = writer.stop().acked;
    let _server = hive.start_server_from_file(Path::new(&file), 200);
    let missing = missing_keys_at(&hive, hive.redis_addr(200), &acked);
    assert!(missing.len() >= 50 && acked.ends_with(&missing), "{missing:?}");
    assert!(acked.len() - missing.len() >= acked_before, "the backup is too old");
}

/// Each node has a directory of its own. `GET /backup` at any node leads to the newest file, and
/// when the node with that file dies, another node writes a new one.
#[test]
fn every_node_leads_to_the_newest_file_and_another_node_takes_over() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let dir_of = |hive: &Hive, host: u8| create_dir(hive, &format!("backups-{host}"));
    for host in 1..=3 {
        let flags = [backup_dir_flag(&dir_of(&hive, host)), secret_flag(&hive)];
        hive.start_with(host, &[&flags[0], &flags[1]], &[]);
    }
    let master = hive.wait_until_stable().master;
    let download = |hive: &Hive, host: u8, secret: &str| {
        let response =
            http::request(hive.http_addr(host), "GET", "/backup", &[&bearer(secret)], TIMEOUT);
        response.expect("the node responds")
    };
    write_keys(&hive, 1, "kept", 100, 2);
    // The replica with the lowest address writes the backups.
    let [writer, other] = all_but(master);
    let contents = fs::read(wait_for_backup(&dir_of(&hive, writer))).expect("the file is readable");
    let response = wait::until("the node sends the file", || {
        Some(download(&hive, writer, SECRET)).filter(|response| response.code == 200)
    });
    assert!(response.body == contents, "{} of {} bytes", response.body.len(), contents.len());
    wait::until("another node redirects there", || {
        let response = download(&hive, other, SECRET);
        response.code == 307 && response.head.contains(&format!("http://{}:", hive.ip(writer)))
    });
    assert_eq!(download(&hive, writer, "another-secret-that-is-wrong").code, 401);

    hive.kill(writer, NodePart::Both);
    wait::within("another node writes and sends a backup", LONG_TIMEOUT, || {
        [other, master].into_iter().any(|host| {
            !files_ending_in(&dir_of(&hive, host), "rdb").is_empty()
                && download(&hive, host, SECRET).code == 200
        })
    });
}

/// Another node writes a backup, and deletes the unfinished file.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_that_is_killed_during_a_backup_leaves_no_broken_file() {
    let Some((mut hive, dir)) = hive_with_backup_dir(3, &[]) else { return };
    let (keys, unfinished) = start_slow_backup(&mut hive, &dir, SLOW_KEY_COUNT);
    let name = unfinished.file_name().expect("a file has a name").to_string_lossy();
    let writer = (1..=3).find(|host| name.contains(&hive.ip(*host).to_string())).expect(&name);
    // The running backup is not affected, because a child process of Redis writes it.
    set_save_delay(&mut hive, "0");
    hive.kill(writer, NodePart::Both);
    assert!(files_ending_in(&dir, "rdb").is_empty(), "the backup ended too early for this test");
    let file = wait_for_backup(&dir);
    let _server = hive.start_server_from_file(&file, 200);
    assert_eq!(missing_keys_at(&hive, hive.redis_addr(200), &keys), [""; 0]);
    // A file counts as abandoned after 20 s, and the directory is tested every 30 s.
    wait::within("the unfinished file is gone", Duration::from_secs(90), || {
        sorted_files(&dir) == [file.clone()]
    });
}

/// Without a replica, the backup is a full sync from the master. It must not satisfy
/// `min-replicas-to-write`.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_backup_does_not_count_as_a_replica() {
    let Some((mut hive, dir)) = hive_with_backup_dir(1, &[]) else { return };
    start_slow_backup(&mut hive, &dir, 1_000);
    let mut client = open(&hive, hive.redis_addr(1));
    config_set(&hive, hive.redis_addr(1), "min-replicas-to-write", "1");
    wait::within("the backup is complete", 3 * TIMEOUT, || {
        let is_complete = !files_ending_in(&dir, "rdb").is_empty();
        let error = query::<()>(&mut client, "SET late 1").expect_err("a write was accepted");
        assert_eq!(error.code(), Some("NOREPLICAS"));
        is_complete
    });
    assert_eq!(read_status(&hive, 1).role, ReportedRole::Leader);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_backup_that_breaks_off_is_reported_and_harms_nothing() {
    let Some((mut hive, dir)) = hive_with_backup_dir(1, &[]) else { return };
    start_slow_backup(&mut hive, &dir, SLOW_KEY_COUNT);
    wait::until("the full sync is cut", || {
        query_redis::<u8>(&hive, 1, "CLIENT KILL TYPE replica") > 0
    });
    wait_for_problem(&hive, 1, Code::BackupFails, "");
    wait::until("the unfinished file is gone", || sorted_files(&dir).is_empty());
    write_keys(&hive, 1, "later", 10, 0);
}

/// Starts nodes 1 and 2 with `bad_dir` and node 3 with a good directory, and waits until node 3 has
/// written a backup.
#[track_caller]
fn assert_third_node_writes_instead(hive: &mut Hive, bad_dir: &Path) {
    let good_dir = create_dir(hive, "good");
    for (host, dir) in [(1, bad_dir), (2, bad_dir), (3, &good_dir)] {
        hive.start_with(host, &[&backup_dir_flag(dir), "--name=drill"], &[]);
    }
    hive.wait_until_stable();
    write_keys(hive, 1, "kept", 100, 2);
    wait_for_backup(&good_dir);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_missing_directory_is_one_problem_and_another_node_writes() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let missing = hive.dir().join("missing");
    assert_third_node_writes_instead(&mut hive, &missing);
    let expected =
        [(1, &[Code::BackupFails, Code::BackupElsewhere][..]), (3, &[Code::BackupElsewhere])];
    for (host, codes) in expected {
        wait_for_status(&hive, host, &format!("exactly {codes:?} are reported"), |status| {
            status.diagnosis.iter().map(|it| &*it.code).eq(codes.iter().map(|it| it.entry().id))
        });
    }
}

/// The directory behaves like a file server that is out of reach.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_hanging_directory_is_a_problem_and_another_node_writes() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let hanging = create_dir(&hive, "hanging");
    for host in [1, 2] {
        // A node tests the directory by writing this file, and a pipe without a reader blocks it.
        let test_file = hanging.join(format!("backup_drill_{}.trial", hive.ip(host)));
        run_for_stdout(Command::new("mkfifo").arg(test_file), b"");
    }
    assert_third_node_writes_instead(&mut hive, &hanging);
    assert_text("backup_dir_hangs", problem_text(&hive, 1, Code::BackupFails));
}
