//! What orders do, and what abandoned ones leave behind.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use hive_election::{HexId, Master, OrderError, RedisOrder, RedisRole, RedisState, Target};
use hive_redis::RedisSettings;
use hive_test_support::fake_redis::FreezingRelay;
use hive_test_support::prerequisites::installed_servers;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, send, unused_address};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::driver::{PROMOTE, is_up, master_of, system_redis};

#[tokio::test]
async fn orders_go_to_the_run_that_is_meant() {
    let Some(binary) = system_redis() else { return };
    let mut server = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let old = driver.expect_up("the server", |_| true).await.run_id;
    driver.redis.send_order(1, Target::Local, HexId([9; 20]), PROMOTE);
    assert_eq!(driver.expect_order_result(1).await, Err(OrderError::OtherRun));
    server.kill();
    driver.expect_state(RedisState::Gone).await;
    driver.redis.send_order(2, Target::Local, old, PROMOTE);
    assert_eq!(driver.expect_order_result(2).await, Err(OrderError::Gone));
    server.restart();
    driver.redis.send_order(3, Target::Local, old, PROMOTE);
    assert_eq!(driver.expect_order_result(3).await, Err(OrderError::OtherRun));
    assert!(server.replication_info().is_detached(), "nothing was done");
}

#[tokio::test]
async fn an_empty_server_is_promoted_so_that_its_writes_count() {
    for (name, binary) in installed_servers() {
        let server = RedisServer::fenced(&binary);
        let mut driver = RedisDriverHarness::for_addr(server.addr);
        let run_id = driver.expect_up("the server", |_| true).await.run_id;
        let sent_at = Instant::now();
        driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
        let info = driver.expect_order_result(1).await.expect("it is promoted");
        // A backlog that does not come is waited for that long.
        assert!(sent_at.elapsed() < Duration::from_millis(500), "{name}: {:?}", sent_at.elapsed());
        assert_eq!((info.role, info.has_backlog), (RedisRole::Master, true), "{name}");
        server.query(&["SET", "key", "value"]);
        let counted = server.replication_info();
        assert!(counted.offset > info.offset, "{name}");
        assert_eq!(counted.replid, info.replid, "{name}: the replid was final");

        driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Detach);
        let detached = driver.expect_order_result(2).await.expect("it is parked");
        assert!(detached.is_detached() && detached.has_backlog && detached.keys == 1, "{name}");
        driver.redis.send_order(3, Target::Local, run_id, PROMOTE);
        let promoted_again = driver.expect_order_result(3).await.expect("it is promoted again");
        assert_eq!(promoted_again.replid2, detached.replid, "{name}");
    }
}

#[tokio::test]
async fn a_master_with_keys_and_no_backlog_is_detached_with_a_backlog() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    server.query(&["SET", "key", "value"]);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the master", |it| it.keys == 1 && !it.has_backlog).await.run_id;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Detach);
    let detached = driver.expect_order_result(1).await.expect("it is parked");
    assert!(detached.is_detached() && detached.has_backlog);
}

/// Clients may wait for the replicas of a new master.
#[tokio::test]
async fn a_link_to_a_new_master_is_seen_before_the_next_heartbeat() {
    let Some(binary) = system_redis() else { return };
    let (master, server) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let heartbeat = Duration::from_secs(3600);
    let mut driver =
        RedisDriverHarness::start(RedisSettings { heartbeat, ..redis_settings(server.addr) });
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Follow(master.addr));
    // It may be up before the order has ended, and is then reported only once.
    driver.expect_up("its link", |it| it.link_up).await;
}

/// The order left before the server stopped answering: the window is made wide by a server that
/// answers questions and holds back orders.
#[tokio::test]
async fn a_superseded_or_unanswered_promotion_never_has_effect() {
    let Some(binary) = system_redis() else { return };
    for superseded in [true, false] {
        let server = RedisServer::fenced(&binary);
        let relay = FreezingRelay::in_front_of(&server);
        let mut driver = RedisDriverHarness::for_addr(relay.addr);
        let run_id = driver.expect_up("the server", |_| true).await.run_id;
        let mut client = server.client();
        driver.redis.send_order(1, Target::Local, run_id, PROMOTE);
        // The relay has let the question through and stopped the server before the order.
        relay.wait_until_frozen().await;
        if superseded {
            driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Detach);
            assert_eq!(driver.expect_order_result(2).await, Err(OrderError::Silent));
        } else {
            assert_eq!(driver.expect_order_result(1).await, Err(OrderError::Silent));
        }
        server.thaw();
        let recovered = driver.expect_up("the server is back", |_| true).await;
        assert!(recovered.is_detached(), "{recovered:?}");
        assert!(!recovered.replid2.is_none(), "the promotion was executed, and undone at once");
        send(&mut client, &["SET", "key", "value"]).expect_err("it takes no writes");
    }
}

#[tokio::test]
async fn a_fence_stands_on_a_stopped_master_and_works_when_it_wakes() {
    let Some(binary) = system_redis() else { return };
    let (server, own) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let winner = unused_address();
    let mut driver = RedisDriverHarness::for_addr(own.addr);
    let master = master_of(&server);
    driver.redis.watch(Some(master));
    driver.expect_watched("the master", is_up).await;
    server.freeze();
    driver.expect_watched("its silence", |state| *state == RedisState::Silent).await;
    driver.redis.fence(master, winner);
    driver.redis.watch(None);
    // Whoever dials it now is served after the fence.
    let addr = server.addr;
    let late = std::thread::spawn(move || {
        let mut late =
            std::net::TcpStream::connect((addr.ip, addr.port)).expect("the kernel takes it");
        late.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        late.write_all(b"SET key value\r\n").expect("the kernel takes it");
        let mut reply = [0; 9];
        late.read_exact(&mut reply).expect("an answer");
        reply
    });
    driver.expect_up("own views go on", |_| true).await;
    server.thaw();
    wait::until_async("the fence works", async || {
        server.replication_info().upstream == Some(winner)
    })
    .await;
    assert_eq!(&late.join().expect("a late client"), b"-READONLY");

    // Lifted, nothing holds it any more; standing, its connection is kept.
    let watchers =
        || format!("{:?}", server.query(&["CLIENT", "LIST"])).contains("redis-hive-watch-");
    assert!(watchers());
    driver.redis.lift_fence();
    wait::until_async("the fence's connection is closed", async || !watchers()).await;
}

#[tokio::test]
async fn no_fence_reaches_another_run() {
    let Some(binary) = system_redis() else { return };
    let (server, own) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let mut driver = RedisDriverHarness::for_addr(own.addr);
    driver.redis.watch(Some(master_of(&server)));
    let RedisState::Up(up) = driver.expect_watched("the master", is_up).await else { panic!() };
    driver.redis.fence(Master { run_id: HexId([7; 20]), ..master_of(&server) }, unused_address());
    for _ in 0..3 {
        let RedisState::Up(now) = driver.expect_watched("it goes on", |_| true).await else {
            panic!()
        };
        assert_eq!((now.run_id, now.role), (up.run_id, RedisRole::Master));
    }
    // And with its own run id it does.
    driver.redis.fence(master_of(&server), unused_address());
    let replica = |state: &RedisState| matches!(state, RedisState::Up(it) if it.upstream.is_some());
    driver.expect_watched("the fence", replica).await;
}

/// The order waits for the answer to a question, which arrives during the suspension. A suspended process is a thread that
/// sleeps: all tasks of a room are on the thread of its test.
#[tokio::test]
async fn an_order_from_before_a_suspension_is_not_sent() {
    let Some(binary) = system_redis() else { return };
    let (master, own) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let mut driver = RedisDriverHarness::for_addr(own.addr);
    driver.expect_up("the server", |_| true).await;
    driver.redis.watch(Some(master_of(&master)));
    driver.expect_watched("the master", is_up).await;
    for (id, at, server, order) in
        [(1, Target::Local, &own, PROMOTE), (2, Target::Watched, &master, RedisOrder::Detach)]
    {
        let before = server.replication_info();
        server.freeze();
        tokio::time::sleep(Duration::from_millis(500)).await;
        driver.redis.send_order(id, at, before.run_id, order);
        tokio::time::sleep(Duration::from_millis(10)).await;
        server.thaw();
        std::thread::sleep(Duration::from_millis(1_500));
        assert_eq!(driver.expect_order_result(id).await, Err(OrderError::Silent));
        assert_eq!(server.replication_info().upstream, before.upstream, "{order:?}");
    }
}

/// The election lifts the fence in its first turn after the suspension. The task of the fence may run before.
#[tokio::test]
async fn a_fence_from_before_a_suspension_can_still_be_lifted() {
    let Some(binary) = system_redis() else { return };
    let (server, own) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    server.query(&["CONFIG", "SET", "lua-time-limit", "50"]);
    let mut driver = RedisDriverHarness::for_addr(own.addr);
    let master = master_of(&server);
    driver.redis.watch(Some(master));
    driver.expect_watched("the master", is_up).await;
    let mut client = server.client();
    let script = std::thread::spawn(move || {
        let _ = send(&mut client, &["EVAL", "while true do end", "0"]);
    });
    driver.expect_watched("its script", |state| *state == RedisState::Busy).await;
    driver.redis.fence(master, unused_address());
    tokio::time::sleep(Duration::from_millis(100)).await;
    // What is about to be sent leaves before the suspension.
    for _ in 0..5 {
        tokio::task::yield_now().await;
    }
    server.query(&["SCRIPT", "KILL"]);
    script.join().expect("the script ended");
    std::thread::sleep(Duration::from_millis(500));
    tokio::time::sleep(Duration::from_millis(10)).await;
    driver.redis.lift_fence();
    assert_eq!(server.replication_info().role, RedisRole::Master);
}
