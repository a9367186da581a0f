//! A full resync that can never end: its failing is seen on both sides, and the master's hive mends
//! what makes it fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_election::{RedisOrder, RedisState, Target};
use hive_redis::LocalRedisStatus;
use hive_test_support::prerequisites::{find_server, installed_servers};
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, boot_flags, send};
use hive_test_support::{redis_server, wait};

/// Ends a writer when dropped, also by a test that fails.
struct BackgroundWriter {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl BackgroundWriter {
    /// Overwrites a few keys at some 4 MB a second.
    fn start(server: &RedisServer) -> BackgroundWriter {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, mut client) = (stop.clone(), server.client());
        let value = "x".repeat(20_000);
        let thread = std::thread::spawn(move || {
            for number in (0..50).cycle() {
                let written = send(&mut client, &["SET", &format!("hot{number}"), &value]);
                if stopped.load(Ordering::Relaxed) || written.is_err() {
                    return;
                }
                std::thread::sleep(Duration::from_millis(4));
            }
        });
        BackgroundWriter { stop, thread: Some(thread) }
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

fn full_syncs(server: &RedisServer) -> u32 {
    server.info_field("sync_full").parse().expect("a number")
}

async fn wait_for_problem(driver: &RedisDriverHarness, fragment: &'static str) -> LocalRedisStatus {
    driver.expect_status(fragment, |it| it.problems.iter().any(|it| it.contains(fragment))).await
}

// Not on 8.2: its replicas take the stream while they load, so this limit does not end a resync.

#[tokio::test]
async fn redis_6_2_is_tuned() {
    a_resync_that_can_never_end_is_explained_and_tuned("redis-6.2").await;
}

#[tokio::test]
async fn redis_system_is_tuned() {
    a_resync_that_can_never_end_is_explained_and_tuned("redis-system").await;
}

#[tokio::test]
async fn valkey_9_1_is_tuned() {
    a_resync_that_can_never_end_is_explained_and_tuned("valkey-9.1").await;
}

async fn a_resync_that_can_never_end_is_explained_and_tuned(name: &str) {
    let Some(binary) = find_server(name) else { return };
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    master.query(&["CONFIG", "SET", "rdbcompression", "no"]);
    master.query(&["CONFIG", "SET", "repl-backlog-size", "16384"]);
    master.query(&["CONFIG", "SET", "client-output-buffer-limit", "replica 1mb 1mb 1"]);
    let big = "x".repeat(20_000);
    let mut client = master.client();
    for key in 0..500 {
        send(&mut client, &["SET", &format!("key{key}"), &big]).expect("a master takes it");
    }
    // Microseconds a key: a second for all of them.
    replica.query(&["CONFIG", "SET", "key-load-delay", "2000"]);
    let writer = BackgroundWriter::start(&master);
    let mut own = RedisDriverHarness::for_addr(replica.addr);
    own.expect_up("the replica", |_| true).await;
    replica.query(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);

    // No sidecar raises the settings of the master: the copy fails again and again, until the replica pauses.
    let redis_status = wait_for_problem(&own, "The local Redis began a full resync").await;
    assert!(redis_status.problems.iter().any(|it| it.contains("its master's client-output")));
    assert!(
        redis_status.changed_settings.is_empty(),
        "{name}: nothing here mends it: {redis_status:?}"
    );
    wait_for_problem(&own, "next attempt after 1 min").await;
    wait::until_async("it pauses", async || replica.replication_info().is_detached()).await;

    drop(own);
    let (driver, own) =
        (RedisDriverHarness::for_addr(master.addr), RedisDriverHarness::for_addr(replica.addr));
    replica.query(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
    let tuned = async {
        let redis_status = wait_for_problem(&driver, "began a full resync 2 times").await;
        let text = format!("{:?}", redis_status.problems);
        assert!(text.contains("client-output-buffer-limit replica (1048576 1048576 1)"), "{text}");
        let raised = "client-output-buffer-limit replica: 1048576 1048576 1 -> 268435456";
        assert!(
            redis_status.changed_settings.iter().any(|it| it.starts_with(raised)),
            "{name}: {redis_status:?}"
        );
        wait::until_async("the link is up", async || replica.replication_info().link_up).await;
        let synced = full_syncs(&master);
        // Both forget what was wrong once the link has stood for a while.
        own.expect_status("the end of it", |it| it.problems.is_empty()).await;
        driver.expect_status("the end of it", |it| it.problems.is_empty()).await;
        assert_eq!(full_syncs(&master), synced, "{name}");
    };
    tokio::select! {
        () = tuned => {}
        () = keep_reattaching(&replica, &master) => {}
    }
    drop(writer);
    replica.wait_for_sync_with(&master);
}

/// The master's node does not see an attempt that fails between two heartbeats. So the replica may fail so often before the
/// settings are raised that its own node lets it pause for a minute. Here it tries again at once.
async fn keep_reattaching(replica: &RedisServer, master: &RedisServer) {
    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        if replica.replication_info().is_detached() {
            replica.query(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
        }
    }
}

/// An older Redis throws away what it has, fails to load the copy of a newer one, and asks again at once.
#[tokio::test]
async fn a_copy_that_cannot_be_loaded_is_named_and_rarely_asked_for() {
    let (Some(newer), Some(older)) = (find_server("redis-8.8"), find_server("redis-6.2")) else {
        return;
    };
    let (master, replica) = (RedisServer::master(&newer), RedisServer::fenced(&older));
    master.query(&["SET", "key", "value"]);
    let (driver, mut own) =
        (RedisDriverHarness::for_addr(master.addr), RedisDriverHarness::for_addr(replica.addr));
    let run_id = own.expect_up("the replica", |_| true).await.run_id;
    own.redis.send_order(1, Target::Local, run_id, RedisOrder::Follow(master.addr));
    own.expect_order_result(1).await.expect("it tries");
    let fragment = "Redis 6.2.6 cannot load a copy of Redis 8.8.0";
    wait_for_problem(&own, fragment).await;
    let before = full_syncs(&master);
    own.redis.send_order(2, Target::Local, run_id, RedisOrder::Follow(master.addr));
    own.expect_order_result(2).await.expect_err("not so soon");
    let redis_status = wait_for_problem(&own, fragment).await;
    assert!(redis_status.changed_settings.is_empty(), "no buffer is to blame: {redis_status:?}");
    let redis_status = driver.expect_status("the master", |it| it.run_id.is_some()).await;
    assert!(redis_status.changed_settings.is_empty(), "no buffer is to blame: {redis_status:?}");
    assert!(full_syncs(&master) <= before + 1, "one may have been on its way");
    assert!(replica.replication_info().is_detached());

    // Another master is another matter.
    let fit = RedisServer::master(&older);
    own.redis.send_order(3, Target::Local, run_id, RedisOrder::Follow(fit.addr));
    own.expect_order_result(3).await.expect("it follows");
    own.expect_up("the link is up", |it| it.link_up).await;
    own.expect_status("the end of it", |it| it.problems.is_empty()).await;
}

/// The master has a key in a database that the replica lacks, which ends a Redis like a key of a missing module.
#[tokio::test]
async fn a_replica_that_ends_while_it_loads_its_copy_is_named_and_no_buffer_is_raised() {
    let Some(binary) = find_server("redis-system") else { return };
    let more = [&boot_flags(&binary)[..], &["--databases", "32"]].concat();
    let (master, mut replica) = (RedisServer::start(&binary, &more), RedisServer::fenced(&binary));
    master.query(&["REPLICAOF", "NO", "ONE"]);
    let mut client = master.client();
    send(&mut client, &["SELECT", "20"]).expect("a database");
    for key in 0..200 {
        send(&mut client, &["SET", &format!("key{key}"), "value"]).expect("a master takes it");
    }
    // Microseconds a key: long enough for the master's node to see the replica.
    master.query(&["CONFIG", "SET", "rdb-key-save-delay", "5000"]);
    let (driver, mut own) =
        (RedisDriverHarness::for_addr(master.addr), RedisDriverHarness::for_addr(replica.addr));
    for order in 1..=2 {
        let run_id = own.expect_up("the replica", |it| it.is_detached()).await.run_id;
        // All loopback connections come from one address.
        replica.query(&["CONFIG", "SET", "replica-announce-ip", &replica.addr.ip.to_string()]);
        own.redis.send_order(order, Target::Local, run_id, RedisOrder::Follow(master.addr));
        own.expect_state(RedisState::Gone).await;
        own.drain_inputs();
        // It has ended by itself. Kubernetes starts a container again after a while.
        tokio::time::sleep(Duration::from_secs(2)).await;
        replica.kill();
        replica.restart();
    }
    wait_for_problem(&own, "The local Redis ends each time").await;
    let name = format!("The replica {} ends each time", replica.addr);
    let redis_status =
        driver.expect_status(&name, |it| it.problems.iter().any(|it| it.contains(&name))).await;
    assert!(
        !redis_status.changed_settings.iter().any(|it| it.contains("limit")),
        "{redis_status:?}"
    );

    master.query(&["FLUSHALL"]);
    let run_id = own.expect_up("the replica", |it| it.is_detached()).await.run_id;
    own.redis.send_order(3, Target::Local, run_id, RedisOrder::Follow(master.addr));
    own.expect_status("the end of it", |it| it.problems.is_empty()).await;
}

/// A resync that succeeds at the first try changes nothing and is no problem.
#[tokio::test]
async fn a_resync_that_ends_is_no_problem() {
    for (name, binary) in installed_servers() {
        let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
        redis_server::slow_down_full_sync(&master, &replica);
        let (mut driver, mut own) =
            (RedisDriverHarness::for_addr(master.addr), RedisDriverHarness::for_addr(replica.addr));
        own.expect_up("the replica", |_| true).await;
        driver.expect_status("the master", |it| it.run_id.is_some()).await;
        replica.query(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
        own.expect_up("a load", |it| it.loading).await;
        own.expect_up("the link", |it| it.link_up).await;
        driver.drain_inputs();
        driver.expect_up("the replica is fed", |it| it.replicas == 1).await;
        for redis_status in [driver.redis.status(), own.redis.status()] {
            let redis_status = redis_status.borrow();
            assert_eq!(redis_status.problems, [""; 0], "{name}");
            assert!(
                !redis_status.changed_settings.iter().any(|it| it.contains("limit")),
                "{name}: {redis_status:?}"
            );
        }
    }
}

/// A replica that never completes its copy, whatever the reason, does not take the memory of the master's data.
#[tokio::test]
async fn a_master_keeps_room_for_its_data_while_a_replica_fails() {
    let Some(binary) = find_server("redis-system") else { return };
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let value = "x".repeat(20_000);
    let mut client = master.client();
    let mut write = |number: u32| {
        send(&mut client, &["SET", &format!("key{}", number % 20), &value])
            .unwrap_or_else(|error| panic!("write {number}: {error}"));
    };
    (0..20).for_each(&mut write);
    let used: u64 = master.info_field("used_memory").parse().expect("a number");
    master.query(&["CONFIG", "SET", "maxmemory", &(used + 12_000_000).to_string()]);
    // Microseconds a key: 20 s for all of them.
    master.query(&["CONFIG", "SET", "rdb-key-save-delay", "1000000"]);
    let mut driver = RedisDriverHarness::for_addr(master.addr);
    for _ in 0..3 {
        replica.query(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
        driver.expect_up("the replica is there", |it| it.replicas == 1).await;
        // If the master closed the connection, the replica could be back before anybody sees that it was gone, or notice
        // nothing until the process that writes the copy has ended.
        replica.query(&["REPLICAOF", "127.0.0.1", "1"]);
        driver.expect_up("it is gone", |it| it.replicas == 0).await;
    }
    driver
        .expect_status("a larger backlog", |it| {
            it.changed_settings.iter().any(|it| it.contains("backlog-size"))
        })
        .await;
    drop(replica);
    // 30 MB: the backlog is full.
    (0..1500).for_each(write);
}
