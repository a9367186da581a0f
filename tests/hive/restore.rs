//! `redis-hive restore` replaces the data of a running hive, on all nodes or on none. With
//! `--restore-from`, an empty hive begins with the newest good backup of any node.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};
use std::{fs, thread};

use flate2::Compression;
use flate2::write::GzEncoder;
use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::agreement::Agreement;
use hive_test_support::dns::DnsFault;
use hive_test_support::keys::{assert_all_have_keys, missing_keys_at, write_keys};
use hive_test_support::snapshots::{Texts, assert_text, without_numbers};
use hive_test_support::wait;
use hive_test_support::writer::Writer;

use crate::helpers::checks::assert_lacks_keys;
use crate::helpers::commands::{
    assert_refused, assert_succeeds, cli_command, create_dir, hive_with_rescue_dir, refusal,
    rescue_dir, restore_command, run_to_end, sorted_files, take_backup, wait_for_explanation,
    write_file,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS, all_but};
use crate::helpers::old_server::OldServer;
use crate::helpers::problems::{
    follow_advice, logged_values, problem_text, wait_for_first_problem, wait_for_problem,
    wait_for_status,
};
use crate::helpers::servers::{
    SILENT_LOAD_REASON, SLOW_KEY_COUNT, config_set, open, query, query_redis, slow_down_loading,
    speed_up_loading, wait_for_loading_redis,
};

/// Every write that the restore replaces is in a file of `--rescue-dir`.
#[test]
fn all_nodes_take_the_file_while_clients_write_and_the_old_data_is_saved() {
    let Some(mut hive) = hive_with_rescue_dir(3) else { return };
    let before = hive.wait_until_stable();
    let restored_keys = write_keys(&hive, 1, "restored", 500, 2);
    let file = take_backup(&hive);
    query_redis::<()>(&hive, before.master, "FLUSHALL");
    let old_keys = write_keys(&hive, 1, "old", 300, 2);
    let writer = Writer::start(&hive, "meanwhile", &[1, 2, 3].map(|host| hive.write_addr(host)));
    let output = assert_succeeds(restore_command(&hive, before.master, &file, &[]));
    assert!(output.contains("dump.rdb") && output.contains("/rescued/"), "{output}");
    assert_ne!(hive.wait_until_stable_for(LONG_TIMEOUT).master, before.master);
    writer.wait_for(50);
    let acked = writer.stop().acked;
    assert_all_have_keys(&mut hive, 1, &restored_keys);
    assert_lacks_keys(&hive, &[1, 2, 3], &old_keys);
    let replaced_writes = missing_keys_at(&hive, hive.write_addr(1), &acked);
    assert!(replaced_writes.len() < acked.len(), "no write after the restore has arrived");
    // This node has not loaded the file itself.
    wait_for_explanation(&hive, before.master, &[], &[" dump.rdb"]);

    // The replica has saved its copy first, and the old master the last writes.
    let mut unsaved = [old_keys, replaced_writes].concat();
    let files = sorted_files(&rescue_dir(&hive));
    for (host, file) in (200..).zip(&files) {
        let _server = hive.start_server_from_file(file, host);
        unsaved = missing_keys_at(&hive, hive.redis_addr(host), &unsaved);
    }
    assert!(unsaved.is_empty(), "{} acknowledged writes are in none of {files:?}", unsaved.len());
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_refused_restore_names_its_reason_and_changes_nothing() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let keys = write_keys(&hive, 1, "kept", 2_000, 1);
    let file = take_backup(&hive);
    let before = hive.wait_until_stable();
    assert_refused(cli_command(&hive, 1, &["restore", &file, "--hive", "another"]), "'another'");
    let mut unauthorized = restore_command(&hive, 1, &file, &[]);
    unauthorized.env("HIVE_SECRET", "another-secret-that-is-wrong");
    assert_refused(unauthorized, "--secret-file");

    let valid = fs::read(&file).expect("the backup is readable");
    let mut damaged = valid.clone();
    damaged[valid.len() / 2] ^= 1;
    let mut texts = Texts::new("damaged_files");
    for (contents, case) in [
        (&damaged[..], "a changed bit"),
        (&valid[..valid.len() - 20], "a cut file"),
        (b"GIF89a, and more", "an image"),
    ] {
        let bad_file = write_file(&hive, "bad.rdb", contents);
        texts.add(case, refusal(restore_command(&hive, 1, &bad_file, &[])));
        // A pipe cannot be checked in advance.
        let mut piped = restore_command(&hive, 1, "-", &[]);
        feed(&mut piped, contents.to_vec());
        texts.add(format!("{case} in a pipe"), refusal(piped));
        // The command finds the damage itself, and may end before the node has noticed that.
        for host in [1, 2] {
            wait::until("the node takes the next request", || {
                let other_hive = cli_command(&hive, host, &["restore", &file, "--hive", "another"]);
                run_to_end(other_hive).unwrapped().contains("'another'")
            });
        }
        hive.wait_until_stable();
    }

    // The command returns although the pipe stays open, and takes all that is written to it.
    let mut piped = cli_command(&hive, 1, &["restore", "-", "--hive", "another"]);
    let (reader, mut writer) = io::pipe().expect("a pipe");
    piped.stdin(reader);
    let feeder = thread::spawn(move || writer.write_all(&vec![0; 1 << 20]).map(|()| writer));
    assert_refused(piped, "'another'");
    feeder.join().expect("no panic").expect("the command has read its input");

    set_maxmemory(&hive, 500_000);
    assert_refused(restore_command(&hive, 1, &file, &[]), "maxmemory");
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, 1, &keys);
}

/// Gives a command these bytes through a pipe.
fn feed(command: &mut Command, bytes: Vec<u8>) {
    let (reader, mut writer) = io::pipe().expect("a pipe");
    command.stdin(reader);
    thread::spawn(move || writer.write_all(&bytes));
}

fn set_maxmemory(hive: &Hive, bytes: u64) {
    for host in [1, 2] {
        config_set(hive, hive.redis_addr(host), "maxmemory", &bytes.to_string());
        wait_for_status(hive, host, "the limit is known", |status| {
            status.redis.memory.is_some_and(|memory| memory.max == bytes)
        });
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("memory is enough")
}

/// An RDB file of Redis 2.4, which has no checksum, with the key `ancient`.
const RDB_VERSION_2: &[u8] = b"REDIS0002\xfe\x00\x00\x07ancient\x011\xff";

#[test]
#[ignore = "a part of `tests/run all`"]
fn files_are_restored_as_people_have_them() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start(&hive, &["--appendonly", "yes"]);
    let keys = old.fill(300);
    old.query::<()>("SAVE").expect("the server saves");
    // `redis-cli --rdb -` leaves the mark that ends the transfer.
    let marked = [fs::read(old.dump_file()).expect("a file"), vec![b'7'; 40]].concat();
    let mut piped = restore_command(&hive, 1, "/dev/stdin", &[]);
    feed(&mut piped, gzip(&marked));
    assert_succeeds(piped);
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);

    old.query::<()>("BGREWRITEAOF").expect("the server rewrites its file");
    wait::until("the file is rewritten", || {
        old.info_field("aof_rewrite_in_progress").as_deref() == Some("0")
    });
    old.write("later");
    // Redis 6.2 has one file, and later versions have a directory.
    let dir = old.dump_file().with_file_name("appendonlydir");
    let files =
        if dir.exists() { sorted_files(&dir) } else { vec![dir.with_file_name("appendonly.aof")] };
    for file in files.iter().filter(|file| file.metadata().is_ok_and(|it| it.len() > 0)) {
        assert_refused(restore_command(&hive, 1, &file.to_string_lossy(), &[]), "appendonly yes");
    }

    // A replica of Valkey 9.1 keeps the file of a full sync as its base, without the mark of one.
    let unmarked = fs::read(old.dump_file()).expect("a file");
    let unmarked = write_file(&hive, "appendonly.aof.2.base.rdb", unmarked);
    assert_refused(restore_command(&hive, 1, &unmarked, &[]), "appendonly yes");
    let mut redirected = restore_command(&hive, 1, "-", &[]);
    redirected.stdin(fs::File::open(&unmarked).expect("a file"));
    assert_refused(redirected, "appendonly yes");
    assert_succeeds(restore_command(&hive, 1, &unmarked, &["--force"]));
    hive.wait_until_stable_for(LONG_TIMEOUT);

    let ancient = write_file(&hive, "ancient.rdb", RDB_VERSION_2);
    assert_succeeds(restore_command(&hive, 1, &ancient, &[]));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &["ancient".to_owned()]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn data_that_fits_is_restored_whatever_memory_its_server_reported() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    set_maxmemory(&hive, 8 << 20);
    let mut client = open(&hive, hive.write_addr(1));
    let fill = |n: &u32| query::<()>(&mut client, &format!("SETRANGE full:{n} 30000 x")).is_ok();
    let full: Vec<String> = (0..1_000).take_while(fill).map(|n| format!("full:{n}")).collect();
    assert!(full.len() < 1_000, "the hive is not full");
    assert_all_have_keys(&mut hive, 1, &full);
    assert_succeeds(restore_command(&hive, 1, &take_backup(&hive), &[]));
    hive.wait_until_stable_for(LONG_TIMEOUT);

    // The memory of this server is mostly a reply that a client does not read.
    let old = OldServer::start(&hive, &[]);
    let keys = old.fill(300);
    let dump = old.dump_file().display().to_string();
    old.query::<()>("SETRANGE large 30000000 x").expect("the server accepts writes");
    old.query::<()>("SAVE").expect("the server saves");
    let too_large = write_file(&hive, "large.rdb", fs::read(&dump).expect("a file"));
    let mut slow_client = old.connect();
    let commands = redis::pipe().get("large").del("large").get_packed_pipeline();
    slow_client.send_packed_command(&commands).expect("the server listens");
    wait::until("the key is deleted", || old.query::<u8>("EXISTS large").is_ok_and(|it| it == 0));
    old.query::<()>("SAVE").expect("the server saves");
    assert_succeeds(restore_command(&hive, 1, &dump, &[]));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);

    assert_refused(restore_command(&hive, 1, &too_large, &[]), "restore --force");
    assert!(assert_succeeds(restore_command(&hive, 1, &too_large, &["--force"])).contains(" 301 "));
}

/// A restore whose file a replica is loading, until the test calls [`speed_up_loading`].
struct SlowRestore<T> {
    hive: Hive,
    before: Agreement,
    loading_host: u8,
    old_keys: Vec<String>,
    command: T,
}

fn start_slow_restore<T>(start: fn(Command) -> T) -> Option<SlowRestore<T>> {
    let mut hive = hive_with_rescue_dir(3).filter(|hive| !hive.is_too_old(SILENT_LOAD_REASON))?;
    let before = hive.wait_until_stable();
    write_keys(&hive, 1, "restored", SLOW_KEY_COUNT, 2);
    let file = take_backup(&hive);
    query_redis::<()>(&hive, before.master, "FLUSHALL");
    let old_keys = write_keys(&hive, 1, "old", 100, 2);
    let replicas = all_but(before.master);
    replicas.into_iter().for_each(|host| slow_down_loading(&hive, host));
    let command = start(restore_command(&hive, replicas[0], &file, &[]));
    let loading_host = wait_for_loading_redis(&hive, &replicas);
    Some(SlowRestore { hive, before, loading_host, old_keys, command })
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_dies_while_it_loads_the_file_changes_nothing() {
    let Some(SlowRestore { mut hive, before, loading_host, old_keys, command }) =
        start_slow_restore(|command| thread::spawn(move || run_to_end(command)))
    else {
        return;
    };
    hive.kill(loading_host, NodePart::Both);
    let output = command.join().expect("no panic");
    assert_eq!(output.code, Some(1), "{output:?}");
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, before.leader, &old_keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_restore_whose_command_is_ended_does_not_complete() {
    let start = |mut command: Command| command.stderr(Stdio::null()).spawn().expect("it starts");
    let Some(SlowRestore { mut hive, before, loading_host, old_keys, mut command }) =
        start_slow_restore(start)
    else {
        return;
    };
    command.kill().and_then(|()| command.wait()).expect("the command runs");
    let reason = wait::until("the node ends the restore", || {
        logged_values(&hive, loading_host, "restore_failed", "reason").pop()
    });
    assert_text("restore_without_client", reason);
    all_but(before.master).into_iter().for_each(|host| speed_up_loading(&hive, host));
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, before.leader, &old_keys);
}

/// With `--sync-replicas`, the new master is frozen before another node has its data. The others
/// confirm writes to the old data, so the restore must fail when that master returns.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_restored_master_without_a_replica_loses_to_later_writes() {
    let Some(mut hive) = Hive::with_flags(0, &QUORUM_FLAGS) else { return };
    let rescue_flag = format!("--rescue-dir={}", create_dir(&hive, "lost").display());
    for host in 1..=3 {
        let name = format!("--member-name=n{host}");
        hive.start_with(
            host,
            &["--members=n1,n2,n3", &name, "--sync-replicas=1", &rescue_flag],
            &[],
        );
    }
    for host in 1..=3 {
        wait_for_status(&hive, host, "writes are confirmed", |status| {
            status.sync.as_ref().is_some_and(|sync| sync.in_force && sync.confirming == 2)
        });
    }
    let before = hive.wait_until_stable();
    let source = OldServer::start(&hive, &[]);
    let restored_keys = source.fill(300);
    source.query::<()>("SAVE").expect("the server saves");
    let mut keys = write_keys(&hive, before.leader, "before", 50, 2);
    let [receiver, other] = all_but(before.master);
    // A full sync from the new master takes 6 s.
    config_set(&hive, hive.redis_addr(receiver), "rdb-key-save-delay", "20000");
    let command =
        restore_command(&hive, receiver, &source.dump_file().to_string_lossy(), &["--discard"]);
    let command = thread::spawn(move || run_to_end(command));
    wait_for_status(&hive, receiver, "the receiver leads", |status| {
        status.leader == Some(status.node)
    });
    hive.freeze(receiver, NodePart::Both);

    wait::until("the others agree", || hive.agreement(&[before.master, other]));
    let writer = Writer::start(&hive, "later", &[hive.write_addr(other)]);
    writer.wait_for(200);
    keys.extend(writer.stop().acked);
    hive.thaw(receiver, NodePart::Both);
    config_set(&hive, hive.redis_addr(receiver), "rdb-key-save-delay", "0");
    let output = command.join().expect("no panic");
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, other, &keys);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert_text("restore_that_is_undone", without_numbers(&output.result()));
    let is_rescued = (201..).zip(sorted_files(&hive.dir().join("lost"))).any(|(host, file)| {
        let _server = hive.start_server_from_file(&file, host);
        missing_keys_at(&hive, hive.redis_addr(host), &restored_keys).is_empty()
    });
    assert!(is_rescued, "no rescued copy has the restored keys");
}

// --- `--restore-from` ---

/// The `--name` of the hive, which the names of its backups contain.
const HIVE_NAME: &str = "drill";

/// Starts a node that looks for backups in a directory of its own.
fn start_restoring_node(hive: &mut Hive, host: u8, redis_args: &[&str]) {
    let dir = create_dir(hive, &format!("from-{host}"));
    let flags = ["--name", HIVE_NAME, "--restore-from", &dir.to_string_lossy()];
    hive.start_with(host, &flags, redis_args);
}

/// Gives a node a backup that the hive `name` made on this day of January 2026. Returns its path.
fn add_backup(hive: &Hive, host: u8, name: &str, day: u8, contents: &[u8]) -> String {
    create_dir(hive, &format!("from-{host}"));
    write_file(hive, &format!("from-{host}/backup_{name}_202601{day:02}T000000Z_1.rdb"), contents)
}

fn backup_bytes(hive: &Hive) -> Vec<u8> {
    fs::read(take_backup(hive)).expect("the backup is readable")
}

#[test]
fn an_empty_hive_names_the_path_that_it_cannot_read() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let missing = hive.dir().join("dmp.rdb");
    hive.start_with(1, &["--restore-from", &missing.to_string_lossy()], &[]);
    assert_text("restore_from_a_missing_file", problem_text(&hive, 1, Code::BackupAwaited));
}

#[test]
fn a_backup_is_not_blamed_for_a_redis_that_starts_late() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    start_restoring_node(&mut hive, 1, &[]);
    hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "old", 10, 0);
    let backup = backup_bytes(&hive);
    hive.kill(1, NodePart::Both);
    add_backup(&hive, 1, HIVE_NAME, 1, &backup);

    hive.restart(1, NodePart::Sidecar);
    // The text before the file has the name of this machine.
    let text = problem_text(&hive, 1, Code::BackupAwaited);
    assert_text("restore_from_without_redis", text.split_once(".rdb: ").expect("a file").1);
    hive.restart(1, NodePart::Redis);
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
}

#[test]
fn a_hive_waits_for_an_expected_backup_and_says_when_it_is_loaded() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let source = format!("--restore-from={}", create_dir(&hive, "download").display());
    hive.start_with(1, &[&source, "--expected-backup=shop/cache"], &[]);
    let wait_for_state = |hive: &Hive, state: &str| {
        wait_for_status(hive, 1, state, |it| {
            it.restore.as_ref().is_some_and(|it| it.state == state)
        });
    };
    wait_for_first_problem(&hive, 1, Code::BackupNotDownloaded);
    wait_for_state(&hive, "waiting");
    follow_advice(&mut hive, 1, Code::BackupNotDownloaded, |hive| {
        write_file(hive, "download/dump.rdb", b"REDIS0009\xfe\0\0\x01k\x01v\xff\0\0\0\0\0\0\0\0");
    });
    wait_for_state(&hive, "loaded");
    assert_eq!(query_redis::<String>(&hive, 1, "GET k"), "v");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn an_empty_hive_begins_with_the_newest_good_backup_of_any_node() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    // Without any backup the hive begins empty.
    start_restoring_node(&mut hive, 1, &[]);
    hive.wait_until_stable();
    let mut keys = write_keys(&hive, 1, "old", 10, 0);
    let older = backup_bytes(&hive);
    keys.extend(write_keys(&hive, 1, "new", 300, 0));
    let newer = backup_bytes(&hive);
    hive.kill(1, NodePart::Both);

    // With only backups of another name the hive waits, because it may have been renamed. Node 1
    // must not find itself alone, so the node with the backup starts first.
    add_backup(&hive, 2, "earlier.name", 2, &newer);
    hive.dns().unlist(hive.ip(1));
    start_restoring_node(&mut hive, 2, &[]);
    wait_for_first_problem(&hive, 2, Code::OtherBackups);
    hive.dns().list(hive.ip(1));
    hive.restart(1, NodePart::Both);
    wait_for_first_problem(&hive, 1, Code::OtherBackups);
    assert_eq!(hive.agreement(&[1, 2]), None, "the hive has begun empty");
    (1..=2).for_each(|host| hive.kill(host, NodePart::Both));

    // The newest file is damaged, and the one before it is at another node.
    add_backup(&hive, 1, HIVE_NAME, 1, &older);
    add_backup(&hive, 2, HIVE_NAME, 2, &newer);
    add_backup(&hive, 3, HIVE_NAME, 3, &newer[..newer.len() / 2]);
    start_together(&mut hive, |hive| {
        (1..=2).for_each(|host| hive.restart(host, NodePart::Both));
        start_restoring_node(hive, 3, &[]);
    });
    let agreed = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
    wait_for_explanation(&hive, agreed.leader, &[], &["20260102T000000Z"]);

    // A backup never replaces the data of a running hive.
    keys.extend(write_keys(&hive, 1, "later", 5, 2));
    add_backup(&hive, agreed.master, HIVE_NAME, 4, &older);
    hive.kill(agreed.master, NodePart::Both);
    hive.wait_until_stable();
    hive.restart(agreed.master, NodePart::Both);
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);

    // All servers are lost, and the sidecars must read their directories again.
    add_backup(&hive, 3, HIVE_NAME, 5, &backup_bytes(&hive));
    (1..=3).for_each(|host| hive.kill(host, NodePart::Redis));
    (1..=3).for_each(|host| hive.restart(host, NodePart::Redis));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
}

#[test]
fn an_empty_hive_begins_with_a_file_of_another_name_or_waits_and_names_it() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    create_dir(&hive, "from-1");
    write_file(&hive, "from-1/dump.rdb.gz", gzip(RDB_VERSION_2));
    let second = write_file(&hive, "from-1/other.rdb", RDB_VERSION_2);
    start_restoring_node(&mut hive, 1, &[]);
    wait_for_problem(&hive, 1, Code::BackupAwaited, "dump.rdb.gz, other.rdb");
    assert_eq!(hive.agreement(&[1]), None, "the hive has begun");
    fs::remove_file(second).expect("the file exists");
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &["ancient".to_owned()]);
}

/// Withholds DNS until all nodes that `start` starts are running. Otherwise the first node might
/// find the ports of the others closed, and begin without them.
fn start_together(hive: &mut Hive, start: impl FnOnce(&mut Hive)) {
    hive.dns().set_fault(DnsFault::ServFail);
    start(hive);
    for host in hive.running_hosts() {
        wait_for_status(hive, host, "Redis answers", |status| status.redis.up);
    }
    hive.dns().set_fault(DnsFault::None);
}

/// The newest backup is valid, but Redis exits each time it loads it. An older one would lack
/// writes, so an operator has to decide.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_valid_backup_that_ends_redis_is_not_passed_over() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    start_restoring_node(&mut hive, 1, &[]);
    hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "old", 10, 0);
    let older = backup_bytes(&hive);
    hive.kill(1, NodePart::Both);
    add_backup(&hive, 1, HIVE_NAME, 1, &older);
    // The servers of the hive have no database 20.
    let other = OldServer::start(&hive, &["--databases", "32"]);
    let mut client = other.connect();
    for command in ["SELECT 20", "SET new value", "SAVE"] {
        query::<()>(&mut client, command).expect(command);
    }
    let unloadable = fs::read(other.dump_file()).expect("Redis has saved");
    let newest = add_backup(&hive, 1, HIVE_NAME, 2, &unloadable);

    hive.restart(1, NodePart::Both);
    for _ in 0..3 {
        wait::within("Redis exits", LONG_TIMEOUT, || {
            hive.node(1).is_ok_and(|node| !node.is_running(NodePart::Redis))
        });
        hive.restart(1, NodePart::Redis);
    }
    wait_for_problem(&hive, 1, Code::BackupAwaited, "20260102T000000Z");
    assert_eq!(hive.agreement(&[1]), None, "the hive has begun");

    follow_advice(&mut hive, 1, Code::BackupAwaited, |hive| {
        fs::remove_file(newest).expect("the file exists");
        wait::within("the hive begins with the older backup", LONG_TIMEOUT, || {
            // Another attempt may have ended Redis before the file was removed.
            hive.restart(1, NodePart::Redis);
            hive.agreement(&[1])
        });
    });
    assert_all_have_keys(&mut hive, 1, &keys);
}

/// Both nodes restart. One has its data on a disk, and the other is empty and has an older backup.
#[test]
fn data_on_a_disk_is_preferred_to_a_backup() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let disk = create_dir(&hive, "disk");
    let redis_args =
        ["--appendonly", "yes", "--appendfsync", "always", "--dir", &disk.to_string_lossy()];
    start_restoring_node(&mut hive, 2, &redis_args);
    hive.wait_until_stable();
    start_restoring_node(&mut hive, 1, &[]);
    hive.wait_until_stable();
    let mut keys = write_keys(&hive, 1, "old", 10, 1);
    let backup = backup_bytes(&hive);
    keys.extend(write_keys(&hive, 1, "new", 10, 1));
    add_backup(&hive, 1, HIVE_NAME, 1, &backup);
    (1..=2).for_each(|host| hive.kill(host, NodePart::Both));

    start_together(&mut hive, |hive| (1..=2).for_each(|host| hive.restart(host, NodePart::Both)));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
}
