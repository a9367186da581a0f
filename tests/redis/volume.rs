//! The record of `--persistence aof` beside real servers: it never claims more than the files have.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hive_election::{
    Epoch, HexId, Input, Position, Record, RedisState, RunId, Term, VolumeInput, VolumeOrder,
    VolumeResult,
};
use hive_local::nodes::BOOT_FENCE;
use hive_redis::RedisSettings;
use hive_status::problem::Code;
use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::markdown::code_blocks;
use hive_test_support::process::run_for_stdout;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, find_server, servers_with_volumes};
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::{Texts, assert_text};
use hive_test_support::wait;
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::Driver;
use crate::settings::has_warning;

/// A Redis with an AOF, and the driver of its node.
struct Node {
    driver: Driver,
    server: RedisServer,
    run_id: RunId,
}

impl Node {
    async fn start(binary: &Path) -> Node {
        let server =
            RedisServer::start(binary, &[&BOOT_FENCE[..], &["--appendonly", "yes"]].concat());
        let driver = driver_for(&server, &server.dir);
        let mut node = Node { driver, server, run_id: HexId::NONE };
        assert_eq!(node.expect_record().await, None);
        node
    }

    /// A master with one key and a record of it.
    async fn recorded(binary: &Path) -> Node {
        let mut node = Node::start(binary).await;
        node.server.query(&["REPLICAOF", "NO", "ONE"]);
        node.server.query(&["SET", "first", "1"]);
        node.write(1).await;
        node
    }

    /// The record of a new Redis process, which must come before its state.
    async fn expect_record(&mut self) -> Option<Record> {
        let old = self.run_id;
        let read = self.driver.expect("the record", |input| match input {
            Input::Volume(VolumeInput::Read { run_id, record }) => Some((*run_id, record.clone())),
            Input::LocalRedis(RedisState::Up(info)) if info.run_id != old => panic!("no record"),
            _ => None,
        });
        let record;
        (self.run_id, record) = read.await;
        record
    }

    async fn order(&mut self, order: VolumeOrder) -> VolumeResult {
        self.driver.redis.send_volume_order(1, self.run_id, order);
        let pick = |input: &Input| match input {
            Input::Volume(VolumeInput::Done { result, .. }) => Some(*result),
            _ => None,
        };
        self.driver.expect("the result of the order", pick).await
    }

    async fn write(&mut self, offset: u64) {
        wait::until_async("the record is written", async || {
            self.order(VolumeOrder::Write(record(offset))).await == VolumeResult::Done
        })
        .await;
    }

    /// Kills Redis, changes its files, and returns the record that its next process gets.
    async fn restart_after(&mut self, change: impl FnOnce(&Path)) -> Option<Record> {
        self.server.kill();
        change(&self.aof_dir());
        self.server.restart();
        self.expect_record().await
    }

    fn aof_dir(&self) -> PathBuf {
        self.server.dir.join("appendonlydir")
    }

    async fn await_rewrite(&self) {
        wait::until_async("the rewrite has ended", async || {
            let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
            fields.iter().all(|field| self.server.info_field(field) == "0")
        })
        .await;
    }
}

fn driver_for(server: &RedisServer, dir: &Path) -> Driver {
    Driver::start(RedisSettings { data_dir: Some(dir.to_owned()), ..redis_settings(server.addr) })
}

fn record(offset: u64) -> Record {
    let (id, term) = (HexId([7; 20]), Term::default());
    let position = Position { lineage: id, replid: id, term, offset, epoch: Epoch(1) };
    Record {
        position,
        was_master: true,
        site_takeovers: 0,
        last_write: term,
        tolerated_losses: 1,
        counts_until: None,
        members: Vec::new(),
        writes: hive_election::WriteLevel::Written,
    }
}

/// Lets the running save or rewrite of this server fail.
fn kill_children(server: &RedisServer) {
    let pid = server.info_field("process_id");
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    for child in children.expect("this is Linux").split_whitespace() {
        let _ = kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), Signal::KILL);
    }
}

/// Cuts the end of the last command off the only incremental file.
fn shorten(aof_dir: &Path) {
    let mut paths = fs::read_dir(aof_dir).expect("a directory").flatten().map(|it| it.path());
    let path = paths.find(|it| it.to_string_lossy().ends_with(".incr.aof")).expect("a file");
    let bytes = fs::read(&path).expect("a file");
    fs::write(path, &bytes[..bytes.len() - 1]).expect("a file");
}

#[tokio::test]
async fn a_record_outlives_its_redis_and_a_rewrite_but_not_a_shorter_aof() {
    for (name, binary) in servers_with_volumes() {
        let mut node = Node::recorded(&binary).await;
        assert_eq!(node.restart_after(|_| {}).await, Some(record(1)), "{name}");
        let status = node.driver.expect_settings_checked().await;
        assert!(status.warnings.is_empty(), "{name}: {status:?}");
        node.server.query(&["REPLICAOF", "NO", "ONE"]);
        // The driver stands still meanwhile, so it has only recorded the old files.
        node.server.query(&["BGREWRITEAOF"]);
        wait::until("the rewrite ends", || {
            node.server.info_field("aof_rewrite_in_progress") == "0"
        });
        node.server.query(&["SET", "second", "1"]);
        assert_eq!(node.restart_after(|_| {}).await, Some(record(1)), "{name}");
        wait::until_async("the new files are recorded without an order", async || {
            node.driver.status().volume.is_some_and(|it| it.records == 2 && it.aof_bytes > 0)
        })
        .await;
        assert_eq!(node.restart_after(shorten).await, None, "{name}");
        node.server.query(&["REPLICAOF", "NO", "ONE"]);
        node.server.query(&["SET", "longer", &"x".repeat(1000)]);
        assert_eq!(node.restart_after(|_| {}).await, None, "{name}: a void record has returned");
    }
}

#[tokio::test]
async fn nothing_is_recorded_until_the_rewrite_after_a_full_sync_has_succeeded() {
    // Valkey takes the file of the full sync as its AOF, and needs no rewrite.
    for name in ["redis-7.0", "hive"] {
        let Some(binary) = find_server(name) else { continue };
        let (mut node, master) = (Node::recorded(&binary).await, RedisServer::master(&binary));
        master.query(&["SET", "other", "1"]);
        node.server.config_set("rdb-key-save-delay", "60000000");
        node.server.follow(&master);
        let postponed = (VolumeOrder::Write(record(2)), VolumeResult::Postponed);
        assert_eq!(node.order(postponed.0.clone()).await, postponed.1, "{name}");
        let refusal = node.server.try_query(&["SHUTDOWN"]).expect_err("Redis stays");
        assert_eq!(refusal.code(), Some("ERR"), "{name}");
        // After three failures Redis waits a minute before it tries again.
        wait::until("the rewrite has failed for now", || {
            kill_children(&node.server);
            node.server.info_field("aof_rewrites_consecutive_failures") == "3"
        });
        assert_eq!(node.order(postponed.0).await, postponed.1, "{name}");
        let (_, reason) = node.driver.status().volume.and_then(|it| it.not_recorded).unwrap();
        assert_text("aof_not_rewritten", reason);
        let leave_temp_file =
            |dir: &Path| fs::write(dir.join("temp-appendonly.aof.incr"), "").unwrap();
        assert_eq!(node.restart_after(leave_temp_file).await, Some(record(1)), "{name}");
        node.server.query(&["REPLICAOF", "NO", "ONE"]);
        assert_eq!(node.server.query(&["EXISTS", "first", "other"]), redis::Value::Int(1));
        assert_eq!(node.server.query(&["EXISTS", "first"]), redis::Value::Int(1), "{name}");
        node.write(2).await;
        node.server.follow(&master);
        node.await_rewrite().await;
        node.write(3).await;
    }
}

/// Of these three rewrites, only the first leaves the files complete. A full sync may end the save.
#[tokio::test]
async fn a_count_is_raised_and_withdrawn_while_no_record_can_be_written() {
    let counting = |epoch: Option<u64>| Record { counts_until: epoch.map(Epoch), ..record(1) };
    for (name, binary) in servers_with_volumes() {
        let mut node = Node::recorded(&binary).await;
        let written = node.order(VolumeOrder::Write(counting(Some(32)))).await;
        assert_eq!(written, VolumeResult::Done, "{name}");
        // An order cannot bring back a count that was withdrawn.
        for (ordered, expected) in [(Some(64), Some(64)), (None, None), (Some(96), None)] {
            // Redis is then in the same state as after a full sync.
            node.server.config_set("rdb-key-save-delay", "60000000");
            ["no", "yes"].into_iter().for_each(|it| node.server.config_set("appendonly", it));
            let written = node.order(VolumeOrder::Write(record(2))).await;
            assert_eq!(written, VolumeResult::Postponed, "{name}");
            let counted = node.order(VolumeOrder::CountUntil(ordered.map(Epoch))).await;
            assert_eq!(counted, VolumeResult::Done, "{name}");
            kill_children(&node.server);
            assert_eq!(node.restart_after(|_| {}).await, Some(counting(expected)), "{name}");
        }
    }
}

#[tokio::test]
async fn a_rewrite_that_waits_for_a_save_delays_the_record_only_if_the_files_lack_data() {
    for (name, binary) in servers_with_volumes() {
        for cause in ["BGREWRITEAOF", "appendonly", "full sync"] {
            let (mut node, master) = (Node::recorded(&binary).await, RedisServer::master(&binary));
            master.query(&["SET", "other", "1"]);
            // Valkey cannot take a full sync as its AOF if it loads it from the socket.
            node.server.config_set("repl-diskless-load", "swapdb");
            if cause == "full sync" {
                node.server.follow(&master);
                node.await_rewrite().await;
                node.write(1).await;
            }
            node.server.config_set("rdb-key-save-delay", "60000000");
            node.server.query(&["BGSAVE"]);
            // The driver stands still until the next order, so it sees none of these steps.
            match cause {
                "BGREWRITEAOF" => drop(node.server.query(&["BGREWRITEAOF"])),
                "appendonly" => {
                    ["no", "yes"].iter().for_each(|it| node.server.config_set("appendonly", it))
                }
                _ => {
                    master.config_set("repl-backlog-size", "16384");
                    node.server.query(&["REPLICAOF", "127.0.0.1", "1"]);
                    // The saving child keeps the old link open, and with it the master's backlog.
                    master.query(&["CLIENT", "KILL", "TYPE", "replica"]);
                    let value = "x".repeat(100_000);
                    (0..20).for_each(|_| drop(master.query(&["SET", "large", &value])));
                    node.server.follow(&master);
                    assert_eq!(master.info_field("sync_full"), "2", "{name}");
                }
            }
            let _ = node.server.try_query(&["SET", "second", "1"]);
            let result = node.order(VolumeOrder::Write(record(2))).await;
            let is_scheduled = node.server.info_field("aof_rewrite_scheduled") == "1";
            kill_children(&node.server);
            // Valkey may make the file of the full sync its third base, and needs no rewrite then.
            let has_all_data = cause == "BGREWRITEAOF"
                || node.aof_dir().join("appendonly.aof.3.base.rdb").exists();
            let expected = if has_all_data { VolumeResult::Done } else { VolumeResult::Postponed };
            assert_eq!(result, expected, "{name}: {cause}");
            assert!(is_scheduled || cause == "full sync", "{name}: {cause}");
            node.server.config_set("appendonly", "no");
        }
    }
}

#[tokio::test]
async fn an_order_for_an_earlier_process_does_nothing_and_an_erased_record_stays_away() {
    let Some(binary) = find_redis() else { return };
    let mut node = Node::recorded(&binary).await;
    let earlier = node.run_id;
    node.restart_after(|_| {}).await;
    node.run_id = earlier;
    assert_eq!(node.order(VolumeOrder::Write(record(2))).await, VolumeResult::Postponed);
    node.run_id = node.server.replication_info().run_id;
    assert_eq!(node.restart_after(|_| {}).await, Some(record(1)));
    node.server.config_set("appendfsync", "always");
    let always = Input::Volume(VolumeInput::FsyncsAlways(true));
    node.driver.expect("the new appendfsync", |input| (*input == always).then_some(())).await;
    assert_eq!(node.order(VolumeOrder::Void).await, VolumeResult::Done);
    node.server.config_set("appendonly", "no");
    assert_eq!(node.order(VolumeOrder::Write(record(3))).await, VolumeResult::Failed);
    assert_eq!(node.restart_after(|_| {}).await, None);
}

/// Such a node would rank as empty, and an older disk could win.
#[tokio::test]
async fn a_redis_is_not_used_while_its_record_cannot_be_read() {
    let (Some(binary), Some(old)) = (find_redis(), find_server("redis-6.2")) else {
        return;
    };
    let (mut node, elsewhere) = (Node::recorded(&binary).await, temp_dir());
    let (without_aof, old) = (RedisServer::fenced(&binary), RedisServer::fenced(&old));
    let mut texts = Texts::new("unusable_volumes");
    for (server, dir, case) in [
        (&node.server, &*elsewhere, "another directory"),
        (&node.server, &*node.server.dir, "a second sidecar"),
        (&without_aof, &*without_aof.dir, "no AOF"),
        (&old, &*old.dir, "an old server"),
    ] {
        let mut driver = driver_for(server, dir);
        driver.expect_state(RedisState::Unusable).await;
        texts.add(case, driver.expect_problem(Code::RedisUnusable).await);
    }
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);

    // A Redis that has not loaded the AOF must not get its record by switching the AOF on.
    node.server.kill();
    for name in ["appendonlydir", "redis-hive.record"] {
        fs::rename(node.server.dir.join(name), without_aof.dir.join(name)).unwrap();
    }
    node.driver = driver_for(&without_aof, &without_aof.dir);
    node.driver.expect_state(RedisState::Unusable).await;
    node.server = without_aof;
    node.server.config_set("appendonly", "yes");
    assert_eq!(node.expect_record().await, None);
}

#[tokio::test]
async fn every_setting_that_voids_the_promise_is_reported() {
    let Some(binary) = find_redis() else { return };
    let settings = "--appendonly yes --appendfsync no --no-appendfsync-on-rewrite yes \
                    --replica-ignore-maxmemory no";
    let flags: Vec<&str> = BOOT_FENCE.into_iter().chain(settings.split(' ')).collect();
    let server = RedisServer::start(&binary, &flags);
    let driver = driver_for(&server, &server.dir);
    driver.expect_status("a warning", |it| has_warning(it, Code::UnsafeSetting)).await;
    let warnings = driver.status().warnings;
    for setting in settings.split("--").skip(2) {
        let quoted = format!("`{}`", setting.trim());
        assert!(warnings.iter().any(|it| it.contains(&quoted)), "{setting}: {warnings:?}");
    }
}

#[tokio::test]
async fn the_manual_makes_an_rdb_file_of_a_rescued_aof() {
    let Some(binary) = find_redis() else { return };
    let mut node = Node::recorded(&binary).await;
    for _ in 0..2 {
        node.restart_after(|_| {}).await;
        assert_eq!(node.order(VolumeOrder::Rescue { keep: false }).await, VolumeResult::Done);
    }
    let master = RedisServer::master(&binary);
    node.server.follow(&master);
    node.await_rewrite().await;
    assert_eq!(node.server.query(&["DBSIZE"]), redis::Value::Int(0));
    let [rescued] = &node.driver.status().rescue_files[..] else { panic!("not one rescued AOF") };

    let (page, dir) = (fs::read_to_string(repo_root().join("docs/operate/volumes.md")), temp_dir());
    let page = page.expect("the page exists");
    let blocks = code_blocks(&page);
    let block = blocks.iter().find(|block| block.text.contains("SAVE")).expect("a block");
    let bin = binary.canonicalize().expect("a program").with_file_name("").display().to_string();
    let script = format!("PATH='{bin}':$PATH\ncp -r '{rescued}' rescued\n{}\nwait", block.text);
    run_for_stdout(Command::new("bash").args(["-euc", &script]).current_dir(&dir), b"");
    let restored = RedisServer::start(&binary, &["--dir", &dir.join("rescued").to_string_lossy()]);
    wait::until("the file has the key", || {
        restored.try_query(&["EXISTS", "first"]).is_ok_and(|count| count == redis::Value::Int(1))
    });
}
