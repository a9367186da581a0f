//! Every kind of copy, with every data type, from each server to each other one: backup and
//! restore, rescue, import and standby site. The copy has the same digest as a plain replica would
//! have, or it is refused first, with the names of both servers.

use std::path::{Path, PathBuf};

use hive_test_support::chaos::data_types::{Digest, write_all_types};
use hive_test_support::servers::{find_server, server_names};
use hive_test_support::wait;

use crate::helpers::commands::{
    assert_refused, assert_succeeds, import_command, rescue_dir, restore_command, sorted_files,
    start_with_rescue_dir, take_backup,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT};
use crate::helpers::old_server::{
    OLD_HOST, OldServer, assert_cutover_succeeds, wait_for_import_text, wait_until_following,
};
use crate::helpers::servers::{open, query};

/// A name in `tests/servers.txt`.
type Server = &'static str;

/// The table in `docs/reference/data-transfers.md`.
fn can_load(source: Server, target: Server) -> bool {
    // Redis 8.2 still writes the format of 7.4.
    let format = |server| match server {
        "redis-8.2" => version("redis-7.4"),
        _ => version(server),
    };
    match (source.starts_with("redis"), target.starts_with("redis")) {
        (true, true) => format(source) <= format(target),
        (true, false) => version(source) < version("redis-7.4"),
        (false, is_redis) => !is_redis,
    }
}

fn version(server: Server) -> Vec<u8> {
    server.split(['-', '.']).filter_map(|part| part.parse().ok()).collect()
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn valkey_copies_hash_fields_that_expire() {
    copy_from("valkey-9.1", &["valkey-9.1"]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn redis_refuses_the_format_of_valkey_before_it_asks_for_a_copy() {
    copy_from("valkey-9.0", &["redis-7.4"]);
}

#[test]
#[ignore = "takes minutes: a part of `tests/run all matrix`"]
fn every_server_copies_to_every_other_one() {
    let servers = server_names("copies");
    servers.iter().for_each(|source| copy_from(source, &servers));
}

fn copy_from(source: Server, targets: &[Server]) {
    let Some(program) = find_server(source) else { return };
    let Some(mut first) = Hive::with_nodes(0) else { return };
    start_hive(&mut first, source, &program, &[]);
    let data = write_to_hive(&mut first, "source");
    let backup = take_backup(&first);
    for &target in targets {
        let Some(target_program) = find_server(target) else { continue };
        println!("{source} to {target}");
        let mut hive = first.second_hive();
        let old = OldServer::start_program(&first, &program, OLD_HOST, debug_args(source));
        write_all_types(&mut old.connect(), "old").expect("the old server accepts writes");
        start_hive(&mut hive, target, &target_program, &[]);
        let mut site = first.second_hive();
        let standby_flag = format!("--standby-of=redis://{}", first.write_addr(1));
        start_hive(&mut site, target, &target_program, &[&standby_flag]);
        if can_load(source, target) {
            let expected = digest_of_plain_replica(&hive, target, first.write_addr(1));
            assert!(source != target || expected == data, "a plain replica differs");
            let following = wait_until_following(&mut site);
            wait_for_digest(&site, following, &expected);
            assert_restored_and_rescued(&mut hive, target, &backup, &expected);
            assert_imported(&mut hive, target, &old);
            continue;
        }
        for name in [source, target] {
            let name = &name.replace("redis-", "Redis ").replace("valkey-", "Valkey ");
            wait_for_import_text(&site, 1, name);
            assert_refused(restore_command(&hive, 1, &backup, &[]), name);
            assert_refused(import_command(&hive, 1, &["start", &old.url()]), name);
        }
        assert_eq!(old.info_field("sync_full").as_deref(), Some("0"), "a copy was requested");
        // Without hash fields that expire, this Valkey can write the format of Redis 7.2.
        if source == "valkey-9.1" && version(target) >= version("redis-7.4") {
            let mut client = old.connect();
            for command in ["SELECT 5", "DEL expiring-fields", "HPERSIST large-hash FIELDS 1 7"] {
                query::<()>(&mut client, command).expect(command);
            }
            assert_imported(&mut hive, target, &old);
        }
    }
}

/// The digest needs `DEBUG`, which only Redis 6.2 allows by default.
fn debug_args(server: Server) -> &'static [&'static str] {
    if server == "redis-6.2" { &[] } else { &["--enable-debug-command", "yes"] }
}

/// Starts two nodes, and waits for them unless they are a standby site.
fn start_hive(hive: &mut Hive, server: Server, program: &Path, standby_flags: &[&str]) {
    let options = hive.options_mut();
    options.redis_server = program.to_owned();
    options.redis_args.extend(debug_args(server).iter().map(ToString::to_string));
    start_with_rescue_dir(hive, 2, standby_flags);
    if standby_flags.is_empty() {
        hive.wait_until_stable();
    }
}

fn write_to_hive(hive: &mut Hive, tag: &str) -> Digest {
    let digest = write_all_types(&mut open(hive, hive.write_addr(1)), tag).expect("it is written");
    [1, 2].into_iter().for_each(|host| wait_for_digest(hive, host, &digest));
    digest
}

#[track_caller]
fn wait_for_digest(hive: &Hive, host: u8, expected: &Digest) {
    wait::until(&format!("Redis {host} has the data"), || {
        let digest = hive.connect(hive.redis_addr(host)).and_then(|mut it| Digest::read(&mut it));
        digest.map_err(|error| error.to_string())?.compare(expected)
    });
}

fn plain_server(hive: &Hive, server: Server, host: u8, args: &[&str]) -> OldServer {
    let program: PathBuf = hive.options().redis_server.clone();
    OldServer::start_program(hive, &program, host, &[debug_args(server), args].concat())
}

/// What the server of this hive makes of the data without a sidecar. Another version of the server
/// may compute other digests, and knows other commands.
fn digest_of_plain_replica(hive: &Hive, server: Server, master: std::net::SocketAddr) -> Digest {
    let replica = plain_server(hive, server, OLD_HOST + 1, &["--repl-diskless-load", "swapdb"]);
    let command = format!("REPLICAOF {} {}", master.ip(), master.port());
    replica.query::<()>(&command).expect("the server follows");
    wait::until("the plain replica has the data", || {
        replica.info_field("master_link_status").as_deref() == Some("up")
    });
    let digest = Digest::read(&mut replica.connect()).expect("the replica answers");
    assert_ne!(digest, Digest::default());
    digest
}

fn assert_restored_and_rescued(hive: &mut Hive, server: Server, backup: &str, expected: &Digest) {
    let replaced = write_to_hive(hive, "replaced");
    assert_succeeds(restore_command(hive, 1, backup, &[]));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    [1, 2].into_iter().for_each(|host| wait_for_digest(hive, host, expected));
    let dir = rescue_dir(hive);
    let rescued = sorted_files(&dir);
    assert!(!rescued.is_empty(), "nothing was rescued");
    for file in &rescued {
        let name = file.file_name().expect("a file").to_string_lossy();
        let args = ["--dir", &dir.to_string_lossy(), "--dbfilename", &name];
        let _server = plain_server(hive, server, OLD_HOST + 2, &args);
        wait_for_digest(hive, OLD_HOST + 2, &replaced);
    }
}

fn assert_imported(hive: &mut Hive, server: Server, old: &OldServer) {
    let expected = digest_of_plain_replica(hive, server, old.addr);
    let args = ["start", &old.url(), "--replace", "--discard"];
    assert_succeeds(import_command(hive, 1, &args));
    assert_cutover_succeeds(hive, &[], &[old.write("later")]);
    [1, 2].into_iter().for_each(|host| wait_for_digest(hive, host, &expected));
}
