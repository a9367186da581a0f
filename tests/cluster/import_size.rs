//! Which data fits into the memory of the hive.

use std::io::Write;
use std::net::TcpStream;

use hive_test_support::hive::TestHive;
use hive_test_support::wait;

use super::old_server::{SourceServer, assert_refused, import_command};
use super::restore::{assert_succeeds, output_text, start_with_rescue_dir};

/// `maxmemory` of all servers.
const MAXMEMORY: &str = "12mb";

/// A cache at its limit uses more memory than `maxmemory`, because the writes that a slow replica has not read do not count.
#[test]
fn a_full_cache_is_imported_by_servers_of_its_size() {
    let size = ["--maxmemory", MAXMEMORY, "--maxmemory-policy", "allkeys-lru"];
    let Some(mut hive) = TestHive::empty(|options| options.redis_args.extend(size.map(Into::into)))
    else {
        return;
    };
    start_with_rescue_dir(&mut hive, 2, &[]);
    hive.wait_until_stable();
    let (old, _) = SourceServer::start_default(
        &hive,
        &[&size[..], &["--repl-diskless-sync", "no"]].concat(),
        0,
    );
    let fill = || {
        let (mut pipe, value) = (redis::pipe(), "x".repeat(10_000));
        (0..1_500).for_each(|n| _ = pipe.cmd("SET").arg(n).arg(&value).ignore());
        pipe.exec(&mut old.connect()).expect("fill");
    };
    fill();
    let mut slow = TcpStream::connect(old.addr).expect("connect");
    slow.write_all(b"SYNC\r\n").expect("a replica that reads nothing");
    let info = |field: &str| {
        let all: String = redis::cmd("INFO").query(&mut old.connect()).ok()?;
        let found = all.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        found?.trim_end().parse::<u64>().ok()
    };
    wait::until("its copy is on the way", || {
        (info("connected_slaves")? == 1 && info("rdb_bgsave_in_progress")? == 0).then_some(())
    });
    fill();
    assert!(info("used_memory") > info("maxmemory"), "the buffer counts as used memory");
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
}

/// The old server grows while a replica follows it. A replica ignores `maxmemory`, but the next master would refuse all writes.
#[test]
fn data_that_has_outgrown_the_hive_is_not_taken_over() {
    let size = ["--maxmemory", MAXMEMORY];
    let Some(mut hive) = TestHive::empty(|options| options.redis_args.extend(size.map(Into::into)))
    else {
        return;
    };
    start_with_rescue_dir(&mut hive, 2, &[]);
    hive.wait_until_stable();
    let (old, _) = SourceServer::start_default(&hive, &[], 10);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    let (mut pipe, value) = (redis::pipe(), "x".repeat(10_000));
    (0..1_500).for_each(|n| _ = pipe.cmd("SET").arg(n).arg(&value).ignore());
    pipe.exec(&mut old.connect()).expect("fill");
    wait::until("the status names the cure", || {
        let output = import_command(&hive, 1, &["status"]).output().expect("the command");
        output_text(&output).contains("raise it on all nodes")
    });
    assert_refused(import_command(&hive, 1, &["cutover"]), "maxmemory");
    old.set("later").expect("the old server accepts writes");
    for host in 1..=2 {
        let mut raise = redis::cmd("CONFIG");
        let raise = raise.arg("SET").arg("maxmemory").arg("64mb");
        raise.exec(&mut hive.connect(hive.redis_addr(host)).expect("connect")).expect("a setting");
    }
    assert_succeeds(import_command(&hive, 1, &["cutover"]));
}
