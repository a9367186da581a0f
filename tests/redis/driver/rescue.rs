//! A copy is saved before it is given up.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use hive_election::{OrderError, RedisOrder, RedisRole, RedisState, RunId, Target};
use hive_redis::RedisSettings;
use hive_redis::rdb::Rescue;
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::prerequisites::{find_server, skip};
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;

use super::{is_up, master_of, system_redis};

const ID: &str = "0123456789abcdef0123456789abcdef01234567";

/// A folder of a test, removed when dropped.
struct RescueDir {
    path: TempDir,
    mounted: bool,
}

impl RescueDir {
    fn new() -> RescueDir {
        RescueDir { path: temp_dir(), mounted: false }
    }

    /// A disk of so many bytes; `None` after saying that it cannot be made here.
    fn small_tmpfs(bytes: u32) -> Option<RescueDir> {
        let mut folder = RescueDir::new();
        let size = format!("size={bytes}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]);
        let mount = mount.arg(&folder.path).stderr(std::process::Stdio::null()).status();
        folder.mounted = mount.is_ok_and(|status| status.success());
        if !folder.mounted {
            skip("no right to make a small disk");
        }
        folder.mounted.then_some(folder)
    }

    fn files(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.path).expect("the folder").flatten();
        let mut names: Vec<String> =
            entries.map(|it| it.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    fn write_file(&self, name: &str, bytes: usize) {
        std::fs::write(self.path.join(name), vec![0; bytes]).expect("a file");
    }
}

impl Drop for RescueDir {
    fn drop(&mut self) {
        if self.mounted {
            let _ = Command::new("umount").arg("-l").arg(&self.path).status();
        }
    }
}

fn rescue_settings(server: &RedisServer, folder: &Path, max_bytes: u64) -> RedisSettings {
    let rescue = Some(Rescue { dir: folder.to_owned(), max_bytes });
    RedisSettings { rescue, node_name: "10.0.0.1:6390".to_owned(), ..redis_settings(server.addr) }
}

/// A room for this master, which has as many keys.
async fn start_driver_with_keys(
    server: &RedisServer,
    folder: &Path,
    max_bytes: u64,
    keys: u32,
) -> (RedisDriverHarness, RunId) {
    let mut client = server.client();
    for key in 0..keys {
        let value = format!("{key}").repeat(1_000);
        send(&mut client, &["SET", &format!("key{key}"), &value]).expect("a master takes it");
    }
    let mut driver = RedisDriverHarness::start(rescue_settings(server, folder, max_bytes));
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    driver.expect_status("the run", |it| it.run_id.is_some()).await;
    (driver, run_id)
}

/// Writes until an error; how many keys were acknowledged.
fn write_until_an_error(server: &RedisServer) -> std::thread::JoinHandle<u32> {
    let mut client = server.client();
    std::thread::spawn(move || {
        (0..)
            .find(|number| send(&mut client, &["SET", &format!("w{number}"), "x"]).is_err())
            .expect("a number")
    })
}

#[tokio::test]
async fn a_master_is_saved_whole_and_a_plain_server_loads_it() {
    for (name, diskless) in [
        ("redis-6.2", "yes"),
        ("redis-system", "yes"),
        ("redis-system", "no"),
        ("redis-8.8", "yes"),
        ("valkey-9.1", "yes"),
        ("valkey-9.1", "no"),
    ] {
        let Some(binary) = find_server(name) else { continue };
        let (folder, server) = (RescueDir::new(), RedisServer::master(&binary));
        let (mut driver, run_id) =
            start_driver_with_keys(&server, &folder.path, 1 << 30, 200).await;
        server.query(&["CONFIG", "SET", "repl-diskless-sync", diskless]);
        let writer = write_until_an_error(&server);
        wait::until_async("it is written to", async || server.replication_info().keys > 300).await;

        driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Rescue);
        let detached = driver.expect_order_result(1).await.expect("it is parked");
        assert!(detached.is_detached(), "{name}");
        // It is no longer paused, so who waited there knows.
        let acknowledged = writer.join().expect("the writer ended");
        let files = folder.files();
        let [file] = &files[..] else { panic!("{files:?}") };
        assert!(file.starts_with("redis-hive_10.0.0.1_") && file.ends_with("Z.rdb"), "{file}");
        assert_eq!(file.split('_').nth(2), Some(detached.replid.to_string().as_str()));
        assert_eq!(driver.redis.status().borrow().rescue_files, files, "{name}");

        let dir = folder.path.to_str().expect("text");
        let plain =
            RedisServer::start(&binary, &["--dbfilename", file, "--dir", dir, "--save", ""]);
        assert_eq!(plain.replication_info().keys, detached.keys, "{name} {diskless}");
        let mut client = plain.client();
        for number in 0..acknowledged {
            let found = send(&mut client, &["GET", &format!("w{number}")]).expect("it answers");
            assert_ne!(found, redis::Value::Nil, "{name}: acknowledged and not saved");
        }
    }
}

#[tokio::test]
async fn polling_continues_while_a_copy_is_saved_and_a_newer_order_ends_it() {
    let Some(binary) = system_redis() else { return };
    let (folder, server) = (RescueDir::new(), RedisServer::master(&binary));
    let (mut driver, run_id) = start_driver_with_keys(&server, &folder.path, 1 << 30, 200).await;
    server.query(&["CONFIG", "SET", "rdbcompression", "no"]);
    // Microseconds a key: 20 s for all.
    server.query(&["CONFIG", "SET", "rdb-key-save-delay", "100000"]);
    let writer = write_until_an_error(&server);
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Rescue);
    wait::until_async("a file is begun", async || {
        folder.files().iter().any(|it| it.ends_with(".part"))
    })
    .await;
    driver.drain_inputs();
    for _ in 0..8 {
        driver.expect_up("a master that is being saved", |it| it.role == RedisRole::Master).await;
    }
    let sent_at = Instant::now();
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Detach);
    assert!(driver.expect_order_result(2).await.expect("it is parked").is_detached());
    assert!(sent_at.elapsed().as_secs() < 5, "{:?}", sent_at.elapsed());
    wait::until_async("nothing of it stays", async || folder.files().is_empty()).await;
    writer.join().expect("who waited was told");
    assert!(driver.redis.status().borrow().rescue_files.is_empty());
}

#[tokio::test]
async fn a_save_that_stands_still_is_given_up() {
    let Some(binary) = system_redis() else { return };
    let (folder, server) = (RescueDir::new(), RedisServer::master(&binary));
    let (mut driver, run_id) = start_driver_with_keys(&server, &folder.path, 1 << 30, 200).await;
    server.query(&["CONFIG", "SET", "rdbcompression", "no"]);
    server.query(&["CONFIG", "SET", "rdb-key-save-delay", "100000"]);
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Rescue);
    wait::until_async("a file is begun", async || !folder.files().is_empty()).await;
    server.freeze();
    // It is given up after ten seconds: the order of one that is silent takes that long here.
    for _ in 0..20 {
        driver.expect_state(RedisState::Silent).await;
    }
    assert!(!folder.files().is_empty(), "four seconds are not enough");
    assert_eq!(driver.expect_order_result(1).await, Err(OrderError::Silent));
    assert!(folder.files().is_empty());
    let warnings = driver.redis.status().borrow().warnings.clone();
    assert!(warnings.iter().any(|it| it.contains("no byte came")), "{warnings:?}");
    server.thaw();
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Detach);
    assert!(driver.expect_order_result(2).await.expect("it is parked").is_detached());
}

#[tokio::test]
async fn a_failed_save_is_reported_and_the_server_is_still_detached() {
    let Some(binary) = system_redis() else { return };
    let missing = PathBuf::from("/nowhere/at/all");
    for (case, expected_text) in
        [("gone", "No such file"), ("large", "larger"), ("disk", "No space")]
    {
        let (max, disk) = match case {
            "large" => (20_000, Some(RescueDir::new())),
            "disk" => (1 << 30, RescueDir::small_tmpfs(65_536)),
            _ => (1 << 30, None),
        };
        let path = match &disk {
            Some(folder) => &*folder.path,
            None if case == "gone" => &missing,
            None => continue,
        };
        let server = RedisServer::master(&binary);
        server.query(&["CONFIG", "SET", "rdbcompression", "no"]);
        let (mut driver, run_id) = start_driver_with_keys(&server, path, max, 300).await;
        driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Rescue);
        assert!(driver.expect_order_result(1).await.expect("it is parked").is_detached(), "{case}");
        let warnings = driver.redis.status().borrow().warnings.clone();
        assert!(warnings.iter().any(|it| it.contains(expected_text)), "{case}: {warnings:?}");
        if let Some(folder) = &disk {
            assert!(folder.files().is_empty(), "{case}: {:?}", folder.files());
        }
    }
}

#[tokio::test]
async fn a_replica_is_saved_while_its_link_is_up_and_not_afterwards() {
    let Some(binary) = system_redis() else { return };
    let (folder, master, server) =
        (RescueDir::new(), RedisServer::master(&binary), RedisServer::fenced(&binary));
    server.follow(&master);
    master.query(&["SET", "key", "value"]);
    server.wait_for_sync_with(&master);
    let (mut driver, run_id) = start_driver_with_keys(&server, &folder.path, 1 << 30, 0).await;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Rescue);
    assert!(driver.expect_order_result(1).await.expect("it is parked").is_detached());
    assert_eq!(folder.files().len(), 1);
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Rescue);
    assert!(driver.expect_order_result(2).await.expect("it is parked").is_detached());
    assert_eq!(folder.files().len(), 1);
    let warnings = driver.redis.status().borrow().warnings.clone();
    assert!(warnings.iter().any(|it| it.contains("sends no copies")), "{warnings:?}");
}

#[tokio::test]
async fn the_oldest_copies_make_room_and_nothing_else_does() {
    let Some(binary) = system_redis() else { return };
    let (folder, server) = (RescueDir::new(), RedisServer::master(&binary));
    let old = |day: u32| format!("redis-hive_10.0.0.{day}_{ID}_7_202601{day:02}T000000Z.rdb");
    for day in [13, 11, 12] {
        folder.write_file(&old(day), 100_000);
    }
    folder.write_file("dump.rdb", 300_000);
    folder.write_file("redis-hive_10.0.0.1-6390.9.part", 10);
    folder.write_file("redis-hive_10.0.0.2.9.part", 10);
    let (mut driver, run_id) = start_driver_with_keys(&server, &folder.path, 250_000, 10).await;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Rescue);
    assert!(driver.expect_order_result(1).await.expect("it is parked").is_detached());
    let rescued = driver.redis.status().borrow().rescue_files.clone();
    let mut expected = vec!["dump.rdb".to_owned(), "redis-hive_10.0.0.2.9.part".to_owned()];
    expected.extend([old(12), old(13), rescued[0].clone()]);
    expected.sort();
    assert_eq!(folder.files(), expected);
}

/// The volume has exactly the size that the copies may take together.
#[tokio::test]
async fn a_full_disk_makes_room_for_the_newest_copy() {
    let Some(binary) = system_redis() else { return };
    let Some(folder) = RescueDir::small_tmpfs(1 << 20) else { return };
    let old = |day: u32| format!("redis-hive_10.0.0.{day}_{ID}_7_202601{day:02}T000000Z.rdb");
    (11..=12).for_each(|day| folder.write_file(&old(day), 500_000));
    let server = RedisServer::master(&binary);
    server.query(&["CONFIG", "SET", "rdbcompression", "no"]);
    let (mut driver, run_id) = start_driver_with_keys(&server, &folder.path, 1 << 20, 100).await;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Rescue);
    assert!(driver.expect_order_result(1).await.expect("it is parked").is_detached());
    let rescued = driver.redis.status().borrow().rescue_files.clone();
    assert_eq!(folder.files(), [old(12), rescued[0].clone()]);
    let plain = RedisServer::start(
        &binary,
        &["--dbfilename", &rescued[0], "--dir", folder.path.to_str().expect("text"), "--save", ""],
    );
    assert_eq!(plain.replication_info().keys, 100);
}

#[tokio::test]
async fn the_watched_master_is_saved_too() {
    let Some(binary) = system_redis() else { return };
    let (folder, server) = (RescueDir::new(), RedisServer::master(&binary));
    server.query(&["SET", "key", "value"]);
    let settings = RedisSettings { local: None, ..rescue_settings(&server, &folder.path, 1 << 30) };
    let mut driver = RedisDriverHarness::start(settings);
    driver.redis.watch(Some(master_of(&server)));
    driver.expect_watched("the master", is_up).await;
    let run_id = server.replication_info().run_id;
    driver.redis.send_order(1, Target::Watched, run_id, RedisOrder::Rescue);
    assert!(driver.expect_order_result(1).await.expect("it is parked").is_detached());
    assert_eq!(folder.files().len(), 1);
}
