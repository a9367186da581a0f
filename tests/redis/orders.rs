//! What the orders of the election do to a Redis, and that an abandoned order has no effect.

use std::thread::JoinHandle;

use hive_election::{
    HexId, MAX_LATENESS, Master, OrderError, RedisOrder, RedisRole, RedisState, RunId, Target,
};
use hive_redis::{BACKLOG_TIMEOUT, REPLY_TIMEOUT};
use hive_test_support::clock::{run_ready_tasks, step_clock, with_stopped_clock};
use hive_test_support::fake_redis::FreezingRelay;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::wait;
use redis::RedisResult;

use crate::harness::{Driver, PAUSE, PROMOTE, is_up, master_of};

const OTHER_RUN: RunId = HexId([9; 20]);

#[tokio::test]
async fn orders_reach_only_the_run_that_they_name() {
    let Some(binary) = find_redis() else { return };
    let mut server = RedisServer::fenced(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let old_run = driver.expect_run().await;
    assert_eq!(driver.order(OTHER_RUN, PROMOTE).await, Err(OrderError::OtherRun));
    server.kill();
    driver.expect_state(RedisState::Gone).await;
    assert_eq!(driver.order(old_run, PROMOTE).await, Err(OrderError::Gone));
    server.restart();
    assert_eq!(driver.order(old_run, PROMOTE).await, Err(OrderError::OtherRun));
    assert!(server.replication_info().is_detached(), "an order was executed");
}

#[tokio::test]
async fn orders_reach_the_watched_master_and_no_other_run() {
    let Some(binary) = find_redis() else { return };
    let (mut server, successor) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let mut driver = Driver::witness();
    let (run_id, follow) = (server.replication_info().run_id, RedisOrder::Follow(successor.addr));

    let unwatched = driver.order_watched(run_id, follow).await;
    assert_eq!(unwatched, Err(OrderError::Gone), "no master is watched");
    driver.redis.watch(Some(master_of(&server)));
    assert_eq!(driver.order_watched(OTHER_RUN, follow).await, Err(OrderError::OtherRun));
    assert_eq!(server.replication_info().role, RedisRole::Master);
    let following = driver.order_watched(run_id, follow).await.expect("Redis follows");
    assert_eq!(following.upstream, Some(successor.addr));
    let promoted = driver.order_watched(run_id, PROMOTE).await.expect("Redis is promoted");
    assert_eq!(promoted.role, RedisRole::Master);

    server.kill();
    assert_eq!(driver.order_watched(run_id, PROMOTE).await, Err(OrderError::Gone));
    server.restart();
    assert_eq!(driver.order_watched(run_id, PROMOTE).await, Err(OrderError::OtherRun));
    assert!(server.replication_info().is_detached());
}

#[tokio::test]
async fn the_watched_master_is_read_on_request() {
    let Some(binary) = find_redis() else { return };
    let (server, mut driver) = (RedisServer::master(&binary), Driver::witness());
    driver.watch(&server).await;
    with_stopped_clock(async {
        for keys in 1..=2 {
            server.query(&["SET", &format!("key{keys}"), "value"]);
            driver.redis.poll_master();
            let has_key = |it: &RedisState| matches!(it, RedisState::Up(it) if it.keys == keys);
            driver.expect_watched("the key is seen", has_key).await;
        }
    })
    .await;
}

// The backlog, without which a master does not count its writes

#[tokio::test]
async fn an_empty_server_is_promoted_so_that_its_writes_count() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::fenced(&binary);
        let mut driver = Driver::for_addr(server.addr);
        let run_id = driver.expect_run().await;
        let promoted = driver.promote_empty(run_id).await;
        assert_eq!((promoted.role, promoted.has_backlog), (RedisRole::Master, true), "{name}");
        server.query(&["SET", "key", "value"]);
        let written = server.replication_info();
        assert!(written.offset > promoted.offset, "{name}");
        assert_eq!(written.replid, promoted.replid, "{name}: the reported id was not final");

        let detached = driver.order(run_id, RedisOrder::Detach).await.expect("Redis is detached");
        assert!(detached.is_detached() && detached.has_backlog && detached.keys == 1, "{name}");
        let promoted_again = driver.order(run_id, PROMOTE).await.expect("Redis is promoted");
        assert_eq!(promoted_again.replid2, detached.replid, "{name}");
    }
}

/// A master without a backlog and keys counts as empty, so its node would not become ready.
#[tokio::test]
async fn a_promotion_does_not_succeed_without_the_backlog_when_redis_stalls() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_run().await;
    step_clock();
    let id = driver.send(Target::Local, run_id, RedisOrder::Promote { was_empty: true });
    // The driver takes one step for each yield, and needs several round trips until its `PSYNC`.
    while server.replication_info().role != RedisRole::Master {
        tokio::task::yield_now().await;
    }
    server.freeze();
    // This is longer than one attempt to create the backlog, and shorter than an order may take.
    tokio::time::sleep(BACKLOG_TIMEOUT.get() * 6 / 5).await;
    server.thaw();
    match driver.expect_order_result(id).await {
        Ok(promoted) => assert!(promoted.has_backlog, "{promoted:?}"),
        // On a slow machine the order expires, and the election repeats it.
        Err(error) => assert_eq!(error, OrderError::Silent),
    }
}

#[tokio::test]
async fn a_master_with_keys_and_no_backlog_is_detached_with_a_backlog() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    server.query(&["SET", "key", "value"]);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_up("the master", |it| it.keys == 1 && !it.has_backlog).await.run_id;
    let detached = with_stopped_clock(driver.order(run_id, RedisOrder::Detach)).await;
    let detached = detached.expect("Redis is detached");
    assert!(detached.is_detached() && detached.has_backlog);
}

// Abandoned orders. The relay freezes the server when the promotion is already on its way, so the
// server executes it after the driver has given up.

#[tokio::test]
async fn an_unanswered_promotion_is_undone_whatever_order_follows() {
    let Some(binary) = find_redis() else { return };
    // A pause does not change the role, so it would leave the promotion in effect.
    for next_order in [None, Some(RedisOrder::Detach), Some(RedisOrder::PauseWrites { ms: 10 })] {
        let server = RedisServer::fenced(&binary);
        let (mut relay, mut client) = (FreezingRelay::in_front_of(&server), server.client());
        let mut driver = Driver::for_addr(relay.addr);
        let run_id = driver.expect_run().await;
        let mut id = driver.send(Target::Local, run_id, PROMOTE);
        relay.wait_for_replicaof().await;
        if let Some(order) = next_order {
            id = driver.send(Target::Local, run_id, order);
        }
        assert_eq!(driver.expect_order_result(id).await, Err(OrderError::Silent), "{next_order:?}");
        relay.wait_for_replicaof().await;
        server.thaw();
        let thawed = driver.expect_up("the server is back", |_| true).await;
        assert!(thawed.is_detached(), "{next_order:?}: {thawed:?}");
        assert!(!thawed.replid2.is_none(), "{next_order:?}: the promotion never arrived");
        send(&mut client, &["SET", "key", "value"]).expect_err("Redis refuses writes");
    }
}

#[tokio::test]
async fn a_promotion_of_a_master_that_is_no_longer_watched_fails_and_is_undone() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let (mut relay, mut client) = (FreezingRelay::in_front_of(&server), server.client());
    let (mut driver, master) =
        (Driver::witness(), Master { addr: relay.addr, ..master_of(&server) });
    driver.redis.watch(Some(master));
    driver.expect_watched("the server is up", is_up).await;
    with_stopped_clock(async {
        let id = driver.send(Target::Watched, master.run_id, PROMOTE);
        relay.wait_for_replicaof().await;
        driver.redis.watch(None);
        assert_eq!(driver.expect_order_result(id).await, Err(OrderError::Gone));
    })
    .await;
    server.thaw();
    wait::until_async("the promotion is undone", async || {
        let info = server.replication_info();
        info.is_detached() && !info.replid2.is_none()
    })
    .await;
    send(&mut client, &["SET", "key", "value"]).expect_err("Redis refuses writes");
}

/// The order waits for the reply to a poll, and that reply arrives while the driver is suspended.
#[tokio::test]
async fn an_order_from_before_a_suspension_is_not_sent() {
    let Some(binary) = find_redis() else { return };
    let (master, local) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let mut driver = Driver::for_addr(local.addr);
    driver.expect_run().await;
    driver.watch(&master).await;
    for (target, server, order) in
        [(Target::Local, &local, PROMOTE), (Target::Watched, &master, RedisOrder::Detach)]
    {
        let before = server.replication_info();
        server.freeze();
        // A reply from before the freeze would let the order pass, so the driver reads it first.
        run_ready_tasks().await;
        let id = driver.send(target, before.run_id, order);
        run_ready_tasks().await;
        server.thaw();
        std::thread::sleep(REPLY_TIMEOUT.get() + MAX_LATENESS * 2);
        assert_eq!(driver.expect_order_result(id).await, Err(OrderError::Silent));
        assert_eq!(server.replication_info().upstream, before.upstream, "{order:?}");
    }
}

// Paused writes

/// Pauses the writes of the local Redis, and starts a client whose write is then blocked.
async fn pause_with_blocked_write(
    driver: &mut Driver,
    server: &RedisServer,
    run_id: RunId,
) -> JoinHandle<RedisResult<redis::Value>> {
    driver.order(run_id, PAUSE).await.expect("the writes are paused");
    let mut client = server.client();
    let write = std::thread::spawn(move || send(&mut client, &["SET", "held", "value"]));
    wait::until_async("the write is blocked", async || has_blocked_client(server)).await;
    write
}

fn has_blocked_client(server: &RedisServer) -> bool {
    server.section_field("clients", "blocked_clients") == "1"
}

#[tokio::test]
async fn writes_are_paused_and_resumed() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::master(&binary);
        let mut driver = Driver::for_addr(server.addr);
        let run_id = driver.expect_run().await;
        let write = pause_with_blocked_write(&mut driver, &server, run_id).await;
        assert_eq!(server.replication_info().keys, 0, "{name}");
        let resumed = driver.order(run_id, RedisOrder::ResumeWrites).await;
        assert_eq!(resumed.expect("the writes are resumed").run_id, run_id);
        write.join().expect("the client does not panic").expect("the write succeeds");
        wait::until_async("the driver sees the write", async || {
            driver.status().changes_since_save > 0
        })
        .await;
    }
}

/// The error lets a proxy send the write to the next master.
#[tokio::test]
async fn a_blocked_write_is_refused_when_its_server_is_detached() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::master(&binary);
        let mut driver = Driver::for_addr(server.addr);
        let run_id = driver.expect_run().await;
        let write = pause_with_blocked_write(&mut driver, &server, run_id).await;
        let detached = driver.order(run_id, RedisOrder::Detach).await;
        assert!(detached.expect("Redis is detached").is_detached());
        let error = write.join().expect("the client does not panic").expect_err("a replica");
        assert_eq!(error.code(), Some("READONLY"), "{name}: {error}");
    }
}

/// A writable replica would acknowledge the write, and no other server would have it.
#[tokio::test]
async fn a_blocked_write_stays_blocked_at_a_writable_replica() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_run().await;
    driver.expect_settings_checked().await;
    server.config_set("replica-read-only", "no");
    let write = pause_with_blocked_write(&mut driver, &server, run_id).await;
    let detached = driver.order(run_id, RedisOrder::Detach).await;
    assert!(detached.expect("Redis is detached").is_detached());
    assert!(has_blocked_client(&server), "the write was executed");

    server.config_set("replica-read-only", "yes");
    driver.order(run_id, RedisOrder::ResumeWrites).await.expect("the writes are resumed");
    let error = write.join().expect("the client does not panic").expect_err("a replica");
    assert_eq!(error.code(), Some("READONLY"), "{error}");
}
