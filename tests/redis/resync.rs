//! Full syncs that fail again and again. Both sidecars report them, and the master's sidecar raises
//! the settings that make them fail.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_election::{Input, RedisOrder, RedisState, ReplicationFault, ReplicationInfo, Target};
use hive_redis::{LocalRedisStatus, RedisSettings};
use hive_status::problem::{Code, Problem};
use hive_test_support::fake_redis::MeteredRelay;
use hive_test_support::process::StopOnDrop;
use hive_test_support::redis_server::{RedisServer, boot_flags, send};
use hive_test_support::servers::{find_redis, find_server, tested_servers};
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait::TIMEOUT;

use crate::harness::{Driver, find, finish_load, prepare_slow_load, write_keys};

fn full_syncs(server: &RedisServer) -> u32 {
    server.info_field("sync_full").parse().expect("a number")
}

/// Waits until the driver reports this fault, and sends the order with which the election answers.
async fn detach_after(driver: &mut Driver, fault: ReplicationFault, order: RedisOrder) {
    let is_fault = |input: &Input| (*input == Input::ReplicationFault(fault)).then_some(());
    driver.expect("the fault", is_fault).await;
    let run_id = driver.expect_run().await;
    assert!(driver.order(run_id, order).await.expect("Redis accepts the order").is_detached());
}

/// A driver that polls often, so that it hardly misses a short attempt.
fn attentive_driver(server: &RedisServer) -> Driver {
    let heartbeat = Duration::from_millis(50);
    Driver::start(RedisSettings { heartbeat, ..redis_settings(server.addr) })
}

#[track_caller]
fn assert_no_limit_raised(driver: &Driver) {
    let changed = driver.status().changed_settings;
    assert!(!changed.iter().any(|it| it.contains("limit")), "{changed:?}");
}

#[tokio::test]
async fn a_server_is_tuned_when_its_output_buffer_ends_every_full_sync() {
    // Replicas of Redis 8 read the stream while they load, so the limit does not end their full sync.
    for (_, binary) in tested_servers().filter(|(name, _)| !name.starts_with("redis-8")) {
        assert_small_output_buffer_is_reported_and_raised(binary).await;
    }
}

async fn assert_small_output_buffer_is_reported_and_raised(binary: PathBuf) {
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    master.config_set("rdbcompression", "no");
    master.config_set("repl-backlog-size", "16384");
    master.config_set("client-output-buffer-limit", "replica 1mb 1mb 1");
    write_keys(&master, 100, 100_000);
    // In microseconds per key: the load takes a second.
    replica.config_set("key-load-delay", "10000");
    let stop = Arc::new(AtomicBool::new(false));
    let stop_on_drop = StopOnDrop(&stop);
    let writer = overflow_every_full_sync(&master, Arc::clone(&stop));

    // The master has no sidecar, so the full sync fails until the replica is detached for a while.
    let mut replica_driver = attentive_driver(&replica);
    replica_driver.expect_run().await;
    replica.replicate_from(master.addr);
    let problem = replica_driver.expect_problem(Code::ResyncFails).await;
    assert!(problem.contains("client-output-buffer-limit"), "{problem}");
    let backs_off = |status: &LocalRedisStatus| {
        find(&status.problems, Code::ResyncFails).is_some_and(|it| it.contains("1 min"))
    };
    // Four more attempts have to fail first.
    let status = replica_driver.expect_status_within("the backoff", TIMEOUT * 4, backs_off).await;
    assert!(status.changed_settings.is_empty(), "no setting of the replica helps: {status:?}");
    detach_after(&mut replica_driver, ReplicationFault::FailingFullSyncs, RedisOrder::Detach).await;

    drop(replica_driver);
    let (mut master_driver, mut replica_driver) =
        (attentive_driver(&master), attentive_driver(&replica));
    master_driver.expect_run().await;
    replica.replicate_from(master.addr);
    let problem = master_driver.expect_problem(Code::ResyncFails).await;
    assert!(
        problem.contains("client-output-buffer-limit replica (1048576 1048576 1)"),
        "{problem}"
    );
    let changed = master_driver.status().changed_settings;
    let raised = "client-output-buffer-limit replica: 1048576 1048576 1 -> 268435456";
    assert!(changed.iter().any(|it| it.starts_with(raised)), "{changed:?}");

    // An attempt that the master lists from now on has the raised limit, so it is the last one.
    master_driver.drain_inputs();
    master_driver.expect_up("the next attempt", |it| it.replicas == 1).await;
    let attempts = full_syncs(&master);
    replica_driver.drain_inputs();
    replica_driver.expect_up("the link is up", |it| it.link_up).await;
    // Both sidecars forget the failures when the link has lasted for five seconds.
    replica_driver.expect_no_problems().await;
    master_driver.expect_no_problems().await;
    assert_eq!(full_syncs(&master), attempts);
    drop(stop_on_drop);
    writer.join().expect("the writer does not panic");
    replica.wait_for_sync_with(&master);
}

/// Whenever a replica has received its RDB file, writes a value that alone overflows an output
/// buffer of 1 MiB. So the link fails however slowly this thread runs.
fn overflow_every_full_sync(
    master: &RedisServer,
    stop: Arc<AtomicBool>,
) -> std::thread::JoinHandle<()> {
    let (mut client, value) = (master.client(), "x".repeat(1_200_000));
    std::thread::spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            let info: String = redis::cmd("INFO").query(&mut client).expect("the master answers");
            // Give the drivers time to see the attempt.
            std::thread::sleep(Duration::from_millis(300));
            if info.contains("state=online") {
                send(&mut client, &["SET", "large", &value]).expect("the master accepts writes");
            }
        }
    })
}

/// A full sync would empty this replica, and then fail.
#[tokio::test]
async fn a_replica_that_skips_a_write_of_a_newer_master_keeps_its_copy() {
    let (Some(newer), Some(older)) = (find_server("newest"), find_server("oldest")) else {
        return;
    };
    // As in a rolling upgrade, the older replica continues the stream of an older master.
    let (first, master) = (RedisServer::master(&older), RedisServer::fenced(&newer));
    let replica = RedisServer::fenced(&older);
    first.query(&["SET", "key", "value"]);
    master.follow(&first);
    replica.follow(&first);
    first.query(&["SET", "key", "newer"]);
    master.wait_for_sync_with(&first);
    replica.wait_for_sync_with(&first);
    drop(first);
    master.query(&["REPLICAOF", "NO", "ONE"]);
    replica.follow(&master);
    let mut driver = Driver::for_addr(replica.addr);
    driver.expect_up("the link is up", |it| it.link_up).await;
    master.query(&["ARSET", "array", "0", "value"]);
    let reported = driver.expect_up("the copy is not in sync", |it| !it.link_up).await;
    assert!(reported.offset < replica.replication_info().offset);
    let names_obstacle = |status: &LocalRedisStatus| {
        find(&status.problems, Code::CopySkips)
            .is_some_and(|it| it.contains(&master.info_field("redis_version")))
    };
    driver.expect_status("the obstacle is reported", names_obstacle).await;
    for _ in 0..3 {
        let is_state = |input: &Input| {
            assert!(!matches!(input, Input::ReplicationFault(_)), "a full sync was requested");
            matches!(input, Input::LocalRedis(_)).then_some(())
        };
        driver.expect("a state", is_state).await;
    }
    assert_eq!((full_syncs(&master), replica.replication_info().keys), (0, 1));
}

#[tokio::test]
async fn a_replica_that_skips_a_write_gets_one_new_replication_id_and_a_full_sync() {
    let Some(binary) = find_redis() else { return };
    let flags = [&boot_flags(&binary)[..], &["--rename-command", "APPEND", "NOT-APPEND"]].concat();
    let (master, replica) = (RedisServer::master(&binary), RedisServer::start(&binary, &flags));
    master.query(&["SET", "text", "a"]);
    replica.follow(&master);
    let mut driver = attentive_driver(&replica);
    let run_id = driver.expect_up("the link is up", |it| it.link_up).await.run_id;
    master.query(&["APPEND", "text", "b"]);
    let order = RedisOrder::DetachForFullSync;
    detach_after(&mut driver, ReplicationFault::SkippedWrite, order).await;
    driver.order(run_id, order).await.expect_err("the order is not repeated");
    assert_eq!(replica.replication_info().replid2, master.replication_info().replid);
    driver.order(run_id, RedisOrder::Follow(master.addr)).await.expect("Redis follows");
    driver.expect_up("the copy is sound", |it| it.link_up).await;
    assert_eq!(
        (full_syncs(&master), replica.query(&["GET", "text"])),
        (2, master.query(&["GET", "text"]))
    );
}

/// An older Redis discards its data, fails to load the RDB file of a newer one, and asks again at
/// once.
#[tokio::test]
async fn an_unreadable_rdb_format_is_reported_and_the_replica_backs_off() {
    let (Some(newer), Some(older)) = (find_server("newest"), find_server("oldest")) else {
        return;
    };
    let (master, replica) = (RedisServer::master(&newer), RedisServer::fenced(&older));
    master.query(&["SET", "key", "value"]);
    let (master_driver, mut driver) =
        (Driver::for_addr(master.addr), Driver::for_addr(replica.addr));
    let (run_id, follow) = (driver.expect_run().await, RedisOrder::Follow(master.addr));
    driver.order(run_id, follow).await.expect("Redis follows");
    let problem = driver.expect_problem(Code::CopyFormat).await;
    assert_eq!(*problem, *Problem::new(Code::CopyFormat, &[&"Redis 6.2.6", &"Redis 8.8.0"]));
    detach_after(&mut driver, ReplicationFault::FailingFullSyncs, RedisOrder::Detach).await;
    let attempts = full_syncs(&master);
    driver.order(run_id, follow).await.expect_err("the next attempt has to wait");
    driver.expect_problem(Code::CopyFormat).await;
    for status in [driver.status(), master_driver.expect_settings_checked().await] {
        assert!(status.changed_settings.is_empty(), "no setting is the cause: {status:?}");
    }
    // One attempt may have been under way when the replica was detached.
    assert!(full_syncs(&master) <= attempts + 1);
    assert!(replica.replication_info().is_detached());

    // The backoff only applies to that master.
    let other_master = RedisServer::master(&older);
    driver.order(run_id, RedisOrder::Follow(other_master.addr)).await.expect("Redis follows");
    driver.expect_up("the link is up", |it| it.link_up).await;
    driver.expect_no_problems().await;
}

/// The master has keys in a database that the replica lacks. That ends the replica's process, as a
/// key of a missing module does.
#[tokio::test]
async fn a_replica_that_dies_during_its_load_is_reported_and_no_limit_is_raised() {
    let Some(binary) = find_redis() else { return };
    let flags = [&boot_flags(&binary)[..], &["--databases", "32"]].concat();
    let (master, mut replica) = (RedisServer::start(&binary, &flags), RedisServer::fenced(&binary));
    master.query(&["REPLICAOF", "NO", "ONE"]);
    write_keys(&master, 200, 10);
    master.query(&["SWAPDB", "0", "20"]);
    let relay = MeteredRelay::in_front_of(&master);
    let (mut master_driver, mut driver) =
        (Driver::for_addr(master.addr), Driver::for_addr(replica.addr));
    master_driver.expect_run().await;
    for attempt in 1..=2 {
        let run_id = driver.expect_up("the replica", ReplicationInfo::is_detached).await.run_id;
        // Otherwise the master would list the replica as 127.0.0.1.
        replica.config_set("replica-announce-ip", &replica.addr.ip.to_string());
        // The relay holds back the end of the RDB file until both drivers have seen the attempt.
        relay.allow(500);
        driver.send(Target::Local, run_id, RedisOrder::Follow(relay.addr));
        driver.expect_up("the transfer", |it| it.syncing).await;
        driver.expect_polls(2).await;
        master_driver.expect_up("the replica is listed", |it| it.replicas == 1).await;
        relay.allow_all();
        driver.expect_state(RedisState::Gone).await;
        master_driver.expect_up("the replica is gone", |it| it.replicas == 0).await;
        if attempt == 1 {
            // The master's sidecar recognises a restart by an uptime that is shorter than the
            // absence. Redis reports whole seconds, so the absence has to be long.
            tokio::time::sleep(Duration::from_millis(2_500)).await;
        }
        replica.restart();
    }
    let problem = driver.expect_problem(Code::CopyEnds).await;
    assert_text("local_copy_ends", problem);
    let problem = master_driver.expect_problem(Code::CopyEnds).await;
    assert!(problem.contains(&replica.addr.to_string()), "{problem}");
    assert_no_limit_raised(&master_driver);

    master.query(&["FLUSHALL"]);
    let run_id = driver.expect_up("the replica", ReplicationInfo::is_detached).await.run_id;
    driver.send(Target::Local, run_id, RedisOrder::Follow(relay.addr));
    driver.expect_no_problems().await;
}

#[tokio::test]
async fn a_full_sync_that_succeeds_is_no_problem_and_changes_nothing() {
    for (name, binary) in tested_servers() {
        let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
        prepare_slow_load(&master, &replica);
        let (mut master_driver, mut driver) =
            (attentive_driver(&master), attentive_driver(&replica));
        driver.expect_run().await;
        master_driver.expect_settings_checked().await;
        replica.replicate_from(master.addr);
        driver.expect_up("the load", |it| it.loading).await;
        driver.expect_polls(2).await;
        master_driver.expect_up("the replica is listed", |it| it.replicas == 1).await;
        finish_load(&replica);
        driver.expect_up("the link is up", |it| it.link_up).await;
        master_driver.drain_inputs();
        master_driver.expect_up("the replica is still listed", |it| it.replicas == 1).await;
        for driver in [master_driver, driver] {
            assert_eq!(driver.status().problems, [""; 0], "{name}");
            assert_no_limit_raised(&driver);
        }
    }
}

/// The backlog counts towards `maxmemory`. A replica that never completes its full sync must not
/// make the backlog so large that the master refuses writes.
#[tokio::test]
async fn a_raised_backlog_leaves_the_master_memory_for_its_data() {
    let Some(binary) = find_redis() else { return };
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    write_keys(&master, 20, 20_000);
    let used: u64 = master.info_field("used_memory").parse().expect("a number");
    master.config_set("maxmemory", &(used + 12_000_000).to_string());
    // In microseconds per key: the RDB file takes 20 s.
    master.config_set("rdb-key-save-delay", "1000000");
    let mut driver = Driver::for_addr(master.addr);
    for _ in 0..3 {
        replica.replicate_from(master.addr);
        driver.expect_up("the replica is listed", |it| it.replicas == 1).await;
        // The replica ends the attempt. If the master did, the replica could be back before the
        // next poll, or notice nothing until the master's child process has ended.
        replica.query(&["REPLICAOF", "127.0.0.1", "1"]);
        driver.expect_up("the replica is gone", |it| it.replicas == 0).await;
    }
    let is_raised = |it: &String| it.starts_with("repl-backlog-size");
    driver.expect_status("a larger backlog", |it| it.changed_settings.iter().any(is_raised)).await;
    drop(replica);
    // 30 MB of writes fill the backlog.
    for _ in 0..75 {
        write_keys(&master, 20, 20_000);
    }
}
