//! The rescue: the data of a Redis is saved to `--rescue-dir` before it is discarded.

use std::path::Path;
use std::time::{Duration, Instant};

use hive_election::{Input, OrderError, RedisOrder, RedisRole, RedisState, RunId, Target};
use hive_redis::RedisSettings;
use hive_redis::rdb::Rescue;
use hive_status::problem::Code;
use hive_test_support::client::ClientConfig;
use hive_test_support::files::temp_dir;
use hive_test_support::keys::missing_keys;
use hive_test_support::namespaces::{configure, isolate};
use hive_test_support::redis_server::{RedisServer, unused_address};
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Reconnect, Writer, WriterOptions};

use crate::harness::{Driver, find, write_keys};

const NO_LIMIT: u64 = 1 << 30;

/// A directory that is a file system of its own; `None` outside the namespaces of the test.
fn small_disk(bytes: u64) -> Option<&'static Path> {
    isolate().then(|| {
        configure(&format!("mkdir /run/disk; mount -t tmpfs -o size={bytes} disk /run/disk"));
        Path::new("/run/disk")
    })
}

/// The sorted names of the files in a directory.
fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("the directory exists").flatten();
    let mut names: Vec<_> = entries.map(|it| it.file_name().to_string_lossy().into()).collect();
    names.sort();
    names
}

/// The name of a copy that was rescued on this day of January.
fn old_copy(day: u32) -> String {
    format!("redis-hive_10.0.0.{day}_{}_7_202601{day:02}T000000Z.rdb", "a".repeat(40))
}

/// A master whose RDB file has a kilobyte for each key.
fn master_with_keys(binary: &Path, keys: usize) -> RedisServer {
    let server = RedisServer::master(binary);
    server.config_set("rdbcompression", "no");
    write_keys(&server, keys, 1_000);
    server
}

/// A master that sends its RDB file steadily, but for longer than any test waits.
fn master_with_endless_save(binary: &Path) -> RedisServer {
    let server = master_with_keys(binary, 5_000);
    // In microseconds per key.
    server.config_set("rdb-key-save-delay", "20000");
    server
}

/// Starts a plain server from a rescued copy.
fn server_from_file(binary: &Path, dir: &Path, file: &str) -> RedisServer {
    let dir = dir.to_str().expect("the path is text");
    let server = RedisServer::start(binary, &["--dbfilename", file, "--dir", dir, "--save", ""]);
    wait::until("the file is loaded", || !server.replication_info().loading);
    server
}

fn rescue_settings(server: &RedisServer, dir: &Path, max_bytes: u64) -> RedisSettings {
    let rescue = Some(Rescue { dir: dir.to_owned(), max_bytes });
    RedisSettings { rescue, node_name: "10.0.0.1:6390".to_owned(), ..redis_settings(server.addr) }
}

async fn start_driver(server: &RedisServer, dir: &Path, max_bytes: u64) -> (Driver, RunId) {
    let mut driver = Driver::start(rescue_settings(server, dir, max_bytes));
    let run_id = driver.expect_run().await;
    driver.expect_settings_checked().await;
    (driver, run_id)
}

/// Orders a rescue, which detaches the server whether or not its data could be saved.
async fn rescue(driver: &mut Driver, run_id: RunId) {
    let result = driver.order(run_id, RedisOrder::Rescue).await;
    assert!(result.expect("the order succeeds").is_detached());
}

#[track_caller]
fn rescue_failure(driver: &Driver) -> String {
    find(&driver.status().warnings, Code::RescueFails).expect("a warning").to_string()
}

/// Starts a client that writes until its first error.
fn start_writer(server: &RedisServer) -> Writer {
    let options = WriterOptions {
        client: ClientConfig::default().with_timeout(TIMEOUT * 2),
        reconnect: Reconnect::Never,
        write_interval: Duration::ZERO,
        ..WriterOptions::new(&[server.socket_addr()])
    };
    Writer::start_with("w", options)
}

#[tokio::test]
async fn a_master_is_saved_with_all_acknowledged_writes_and_a_plain_server_loads_it() {
    for ((name, binary), diskless) in
        tested_servers().flat_map(|it| [(it.clone(), "yes"), (it, "no")])
    {
        let (dir, server) = (temp_dir(), master_with_keys(&binary, 200));
        server.config_set("rdbcompression", "yes");
        // Only the newest formats hold fields that expire. Older servers do not know the command.
        server.query(&["HSET", "hash", "field", "value"]);
        let _ = server.try_query(&["HEXPIRE", "hash", "1000", "FIELDS", "1", "field"]);
        let (mut driver, run_id) = start_driver(&server, &dir, NO_LIMIT).await;
        server.config_set("repl-diskless-sync", diskless);
        let writer = start_writer(&server);
        wait::until_async("100 writes are acknowledged", async || writer.acked() > 100).await;

        let detached = driver.order(run_id, RedisOrder::Rescue).await.expect("the order succeeds");
        assert!(detached.is_detached(), "{name}");
        wait::until_async("the blocked write is refused", async || writer.has_ended()).await;
        let files = file_names(&dir);
        let [file] = &files[..] else { panic!("{name}: not one file: {files:?}") };
        assert!(file.starts_with("redis-hive_10.0.0.1_") && file.ends_with("Z.rdb"), "{file}");
        assert_eq!(file.split('_').nth(2), Some(detached.replid.to_string().as_str()));
        assert_eq!(driver.status().rescue_files, files, "{name}");

        let plain = server_from_file(&binary, &dir, file);
        assert_eq!(plain.replication_info().keys, detached.keys, "{name}, diskless: {diskless}");
        let lost =
            missing_keys(&ClientConfig::default(), plain.socket_addr(), &writer.stop().acked);
        assert_eq!(lost, [""; 0], "{name}: acknowledged writes were not saved");
    }
}

#[tokio::test]
async fn polling_continues_during_a_save_and_a_newer_order_cancels_the_save() {
    let Some(binary) = find_redis() else { return };
    let (dir, server) = (temp_dir(), master_with_endless_save(&binary));
    let (mut driver, run_id) = start_driver(&server, &dir, NO_LIMIT).await;
    let writer = start_writer(&server);
    driver.send(Target::Local, run_id, RedisOrder::Rescue);
    wait::until_async("an unfinished file exists", async || {
        file_names(&dir).iter().any(|it| it.ends_with(".part"))
    })
    .await;
    driver.drain_inputs();
    // These polls take longer than an order is valid.
    for _ in 0..8 {
        driver.expect_up("the master that is saved", |it| it.role == RedisRole::Master).await;
    }
    let detached = driver.order(run_id, RedisOrder::Detach).await;
    assert!(detached.expect("Redis is detached").is_detached());
    wait::until_async("the unfinished file is removed", async || file_names(&dir).is_empty()).await;
    wait::until_async("the blocked write is refused", async || writer.has_ended()).await;
    assert!(driver.status().rescue_files.is_empty());
}

#[tokio::test]
async fn a_save_is_cancelled_after_ten_seconds_without_progress() {
    let Some(binary) = find_redis() else { return };
    let (dir, server) = (temp_dir(), master_with_endless_save(&binary));
    let (mut driver, run_id) = start_driver(&server, &dir, NO_LIMIT).await;
    // With this channel, a child of Redis 8 sends the data, and continues while its parent is frozen.
    let _ = server.try_query(&["CONFIG", "SET", "repl-rdb-channel", "no"]);
    let ordered_at = Instant::now();
    let id = driver.send(Target::Local, run_id, RedisOrder::Rescue);
    wait::until_async("an unfinished file exists", async || !file_names(&dir).is_empty()).await;
    server.freeze();
    let mut silent_reports = 0;
    let result = driver.expect("the result of the order", |input| {
        silent_reports += u32::from(*input == Input::LocalRedis(RedisState::Silent));
        match input {
            Input::OrderDone { id: done, result } if *done == id => Some(result.clone()),
            _ => None,
        }
    });
    assert_eq!(result.await, Err(OrderError::Silent));
    assert!(ordered_at.elapsed() >= Duration::from_secs(10), "{:?}", ordered_at.elapsed());
    assert!(silent_reports > 1, "the reports stopped during the save");
    wait::until_async("the unfinished file is removed", async || file_names(&dir).is_empty()).await;
    assert_text("rescue_stalled", rescue_failure(&driver));
    server.thaw();
    let detached = driver.order(run_id, RedisOrder::Detach).await;
    assert!(detached.expect("Redis is detached").is_detached());
}

#[tokio::test]
async fn a_failed_save_is_reported_and_the_server_is_still_detached() {
    let Some(binary) = find_redis() else { return };
    let Some(disk) = small_disk(65_536) else { return };
    let dir = temp_dir();
    let missing = dir.join("missing/too");
    for (dir, max_bytes, reason) in [
        (&*missing, NO_LIMIT, "No such file"),
        (&*dir, 20_000, "--rescue-max-bytes"),
        (disk, NO_LIMIT, "No space"),
    ] {
        let server = master_with_keys(&binary, 300);
        let (mut driver, run_id) = start_driver(&server, dir, max_bytes).await;
        rescue(&mut driver, run_id).await;
        assert!(rescue_failure(&driver).contains(reason), "{}", rescue_failure(&driver));
        assert!(!dir.exists() || file_names(dir).is_empty(), "{reason}: {:?}", file_names(dir));
    }
}

#[tokio::test]
async fn a_replica_is_saved_with_and_without_its_link() {
    let Some(binary) = find_redis() else { return };
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    replica.follow(&master);
    master.query(&["SET", "key", "value"]);
    replica.wait_for_sync_with(&master);
    let dir = temp_dir();
    let (mut driver, run_id) = start_driver(&replica, &dir, NO_LIMIT).await;
    rescue(&mut driver, run_id).await;
    let [saved] = &file_names(&dir)[..] else { panic!("{:?}", file_names(&dir)) };
    std::fs::remove_file(dir.join(saved)).expect("the file is removed");
    // Redis is detached now, so it is read key by key, which it must allow.
    rescue(&mut driver, run_id).await;
    assert!(rescue_failure(&driver).contains("replica-serve-stale-data"));
    replica.query(&["CONFIG", "SET", "replica-serve-stale-data", "yes"]);
    rescue(&mut driver, run_id).await;
    assert_eq!(file_names(&dir).len(), 1);
}

/// After a restore, the old master can drop its replicas between the order and the save.
#[tokio::test]
async fn a_replica_that_has_just_lost_its_link_is_saved() {
    let Some(binary) = find_redis() else { return };
    let (dir, server) = (temp_dir(), master_with_keys(&binary, 20));
    let (mut driver, run_id) = start_driver(&server, &dir, NO_LIMIT).await;
    let gone = unused_address().to_string();
    let (host, port) = gone.rsplit_once(':').expect("a port");
    server.config_set("replica-serve-stale-data", "yes");
    server.query(&["REPLICAOF", host, port]);
    rescue(&mut driver, run_id).await;
    let files = file_names(&dir);
    let [file] = &files[..] else { panic!("{}", rescue_failure(&driver)) };
    assert_eq!(server_from_file(&binary, &dir, file).replication_info().keys, 20);
}

#[tokio::test]
async fn only_the_oldest_copies_and_own_unfinished_files_are_deleted() {
    let Some(binary) = find_redis() else { return };
    let (dir, server) = (temp_dir(), master_with_keys(&binary, 10));
    for day in [13, 11, 12] {
        dir.write(&old_copy(day), vec![0; 100_000]);
    }
    dir.write("dump.rdb", vec![0; 300_000]);
    dir.write("redis-hive_10.0.0.1-6390.9.part", [0; 10]);
    dir.write("redis-hive_10.0.0.2.9.part", [0; 10]);
    let (mut driver, run_id) = start_driver(&server, &dir, 250_000).await;
    rescue(&mut driver, run_id).await;
    let mut expected = vec!["dump.rdb".to_owned(), "redis-hive_10.0.0.2.9.part".to_owned()];
    expected.extend([old_copy(12), old_copy(13), driver.status().rescue_files.remove(0)]);
    expected.sort();
    assert_eq!(file_names(&dir), expected);
}

/// The disk has exactly the size that all copies together may take.
#[tokio::test]
async fn on_a_full_disk_the_oldest_copy_makes_space_for_the_newest() {
    const SIZE: u64 = 1 << 20;
    let Some(binary) = find_redis() else { return };
    let Some(dir) = small_disk(SIZE) else { return };
    for day in [11, 12] {
        std::fs::write(dir.join(old_copy(day)), vec![0; 500_000]).expect("a file");
    }
    let server = master_with_keys(&binary, 200);
    let (mut driver, run_id) = start_driver(&server, dir, SIZE).await;
    rescue(&mut driver, run_id).await;
    let rescued = driver.status().rescue_files.remove(0);
    assert_eq!(file_names(dir), [old_copy(12), rescued.clone()]);
    assert_eq!(server_from_file(&binary, dir, &rescued).replication_info().keys, 200);
}

#[tokio::test]
async fn the_watched_master_is_saved_too() {
    let Some(binary) = find_redis() else { return };
    let (dir, server) = (temp_dir(), master_with_keys(&binary, 1));
    let mut driver =
        Driver::start(RedisSettings { local: None, ..rescue_settings(&server, &dir, NO_LIMIT) });
    let run_id = driver.watch(&server).await.run_id;
    let result = driver.order_watched(run_id, RedisOrder::Rescue).await;
    assert!(result.expect("the order succeeds").is_detached());
    assert_eq!(file_names(&dir).len(), 1);
}
