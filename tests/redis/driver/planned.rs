//! Orders to the watched master, paused writes, and a room without a Redis of its own.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hive_election::{
    HexId, Input, OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, RunId, Target,
};
use hive_redis::RedisSettings;
use hive_test_support::fake_redis::FreezingRelay;
use hive_test_support::prerequisites::installed_servers;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, send, unused_address};
use hive_test_support::settings::redis_settings;
use hive_test_support::{redis_server, wait};

use super::{PROMOTE, is_up, master_of, system_redis};

/// A room with nothing of its own, as a witness has it.
fn witness_driver() -> RedisDriverHarness {
    RedisDriverHarness::start(RedisSettings { local: None, ..redis_settings(RedisAddr::DETACHED) })
}

#[tokio::test]
async fn orders_reach_the_watched_master_and_no_other_run() {
    let Some(binary) = system_redis() else { return };
    let (mut server, successor) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let mut driver = witness_driver();
    let run_id = server.replication_info().run_id;
    let follow = RedisOrder::Follow(successor.addr);

    driver.redis.send_order(1, Target::Watched, run_id, follow);
    assert_eq!(driver.expect_order_result(1).await, Err(OrderError::Gone), "nothing is watched");
    driver.redis.watch(Some(master_of(&server)));
    driver.redis.send_order(2, Target::Watched, HexId([9; 20]), follow);
    assert_eq!(driver.expect_order_result(2).await, Err(OrderError::OtherRun));
    assert_eq!(server.replication_info().role, RedisRole::Master);
    driver.redis.send_order(3, Target::Watched, run_id, follow);
    assert_eq!(
        driver.expect_order_result(3).await.expect("it follows").upstream,
        Some(successor.addr)
    );
    driver.redis.send_order(4, Target::Watched, run_id, PROMOTE);
    assert_eq!(driver.expect_order_result(4).await.expect("it is back").role, RedisRole::Master);

    server.kill();
    driver.redis.send_order(5, Target::Watched, run_id, PROMOTE);
    assert_eq!(driver.expect_order_result(5).await, Err(OrderError::Gone));
    server.restart();
    driver.redis.send_order(6, Target::Watched, run_id, PROMOTE);
    assert_eq!(driver.expect_order_result(6).await, Err(OrderError::OtherRun));
    assert!(server.replication_info().is_detached());
}

#[tokio::test]
async fn an_order_whose_master_is_no_longer_watched_has_failed_and_is_undone() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let relay = FreezingRelay::in_front_of(&server);
    let mut driver = witness_driver();
    let run_id = server.replication_info().run_id;
    let mut client = server.client();
    let master = hive_election::Master { addr: relay.addr, ..master_of(&server) };
    driver.redis.watch(Some(master));
    driver.expect_watched("the server", is_up).await;
    driver.redis.send_order(1, Target::Watched, run_id, PROMOTE);
    relay.wait_until_frozen().await;
    driver.redis.watch(None);
    assert_eq!(driver.expect_order_result(1).await, Err(OrderError::Gone));
    server.thaw();
    wait::until_async("the promotion is undone", async || {
        let info = server.replication_info();
        info.is_detached() && !info.replid2.is_none()
    })
    .await;
    send(&mut client, &["SET", "key", "value"]).expect_err("it takes no writes");
}

/// An acting leader attaches the old master to its successor, and watches the successor a moment later.
#[tokio::test]
async fn an_old_master_is_attached_although_it_is_no_longer_watched() {
    let Some(binary) = system_redis() else { return };
    let (server, successor) = (RedisServer::fenced(&binary), RedisServer::master(&binary));
    let mut driver = witness_driver();
    let (run_id, next) = (server.replication_info().run_id, master_of(&successor));
    driver.redis.watch(Some(master_of(&server)));
    driver.expect_watched("the server", is_up).await;
    driver.redis.send_order(1, Target::Watched, run_id, RedisOrder::Follow(successor.addr));
    driver.redis.watch(Some(next));
    assert_eq!(
        driver.expect_order_result(1).await.expect("it follows").upstream,
        Some(successor.addr)
    );
    wait::until_async("its connection is closed", async || {
        let clients = format!("{:?}", server.query(&["CLIENT", "LIST"]));
        !clients.contains("redis-hive-watch")
    })
    .await;
}

/// A promotion is not left standing because what superseded it leaves the role alone.
#[tokio::test]
async fn a_promotion_superseded_by_a_pause_is_undone() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let relay = FreezingRelay::in_front_of(&server);
    let mut driver = RedisDriverHarness::for_addr(relay.addr);
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    driver.redis.send_order(1, Target::Local, run_id, PROMOTE);
    relay.wait_until_frozen().await;
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::PauseWrites { ms: 10 });
    driver.expect_state(RedisState::Silent).await;
    server.thaw();
    let recovered = driver.expect_up("the server is back", |_| true).await;
    assert!(recovered.is_detached() && !recovered.replid2.is_none(), "{recovered:?}");
}

#[tokio::test]
async fn writes_are_paused_and_go_on() {
    for (name, binary) in installed_servers() {
        let server = RedisServer::master(&binary);
        let mut driver = RedisDriverHarness::for_addr(server.addr);
        let run_id = driver.expect_up("the master", |_| true).await.run_id;
        driver.redis.send_order(1, Target::Local, run_id, RedisOrder::PauseWrites { ms: 60_000 });
        let paused = driver.expect_order_result(1).await.expect("it pauses");
        let mut client = server.client();
        client.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
        send(&mut client, &["SET", "held", "value"]).expect_err("it waits");
        assert_eq!(server.replication_info().keys, paused.keys, "{name}");
        let sent_at = Instant::now();
        driver.redis.send_order(2, Target::Local, run_id, RedisOrder::ResumeWrites);
        assert_eq!(driver.expect_order_result(2).await.expect("it goes on").run_id, run_id);
        assert!(sent_at.elapsed() < Duration::from_secs(1), "{name}: {:?}", sent_at.elapsed());
        server.query(&["SET", "free", "value"]);
        wait::until_async("the changes are known", async || {
            driver.redis.status().borrow().changes_since_save > 0
        })
        .await;
    }
}

/// Parks a master at which somebody waits to write; returns who does.
async fn detach_with_waiting_writer(
    server: &RedisServer,
    driver: &mut RedisDriverHarness,
    run_id: RunId,
) -> JoinHandle<redis::RedisResult<redis::Value>> {
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::PauseWrites { ms: 60_000 });
    driver.expect_order_result(1).await.expect("it pauses");
    let mut client = server.client();
    let waiting = std::thread::spawn(move || send(&mut client, &["SET", "held", "value"]));
    wait::until_async("it waits", async || {
        server.section_field("clients", "blocked_clients") == "1"
    })
    .await;
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Detach);
    assert!(driver.expect_order_result(2).await.expect("it is parked").is_detached());
    waiting
}

/// What waits at a master that is parked hears at once that it is none: the next one may be asked.
#[tokio::test]
async fn waiting_writes_are_refused_by_a_detached_server() {
    for (name, binary) in installed_servers() {
        let server = RedisServer::master(&binary);
        let mut driver = RedisDriverHarness::for_addr(server.addr);
        let run_id = driver.expect_up("the master", |_| true).await.run_id;
        let waiting = detach_with_waiting_writer(&server, &mut driver, run_id).await;
        let refused = waiting.join().expect("the writer").expect_err("it is no master");
        assert_eq!(refused.code(), Some("READONLY"), "{name}: {refused}");
    }
}

/// A replica that takes writes would do what waits there, and no other copy would have it.
#[tokio::test]
async fn what_waits_at_a_replica_that_takes_writes_goes_on_waiting() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the master", |_| true).await.run_id;
    driver
        .expect_status("it has been looked at", |redis_status| redis_status.run_id == Some(run_id))
        .await;
    server.query(&["CONFIG", "SET", "replica-read-only", "no"]);
    let waiting = detach_with_waiting_writer(&server, &mut driver, run_id).await;
    assert_eq!(server.section_field("clients", "blocked_clients"), "1", "nothing was done");
    server.query(&["CONFIG", "SET", "replica-read-only", "yes"]);
    driver.redis.send_order(3, Target::Local, run_id, RedisOrder::ResumeWrites);
    driver.expect_order_result(3).await.expect("it goes on");
    let refused = waiting.join().expect("the writer").expect_err("it is no master");
    assert_eq!(refused.code(), Some("READONLY"), "{refused}");
}

#[tokio::test]
async fn a_sync_that_moves_is_seen_to_move() {
    let Some(binary) = system_redis() else { return };
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    redis_server::slow_down_full_sync(&master, &replica);
    // Microseconds a key, while the copy is written: the transfer takes a while too.
    master.query(&["CONFIG", "SET", "rdb-key-save-delay", "10000"]);
    let mut driver = RedisDriverHarness::for_addr(replica.addr);
    let run_id = driver.expect_up("the replica", |_| true).await.run_id;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Follow(master.addr));
    let first =
        driver.expect_up("a sync", |it| it.syncing && !it.loading && it.loaded_bytes > 0).await;
    let more = driver
        .expect_up("it moves", |it| it.loaded_bytes > first.loaded_bytes && !it.loading)
        .await;
    let load =
        driver.expect_up("a load", |it| it.loading && it.loaded_bytes > more.loaded_bytes).await;
    driver
        .expect_up("the load moves", |it| it.loading && it.loaded_bytes > load.loaded_bytes)
        .await;
    assert_eq!(driver.expect_up("the end", |it| it.link_up && !it.loading).await.loaded_bytes, 0);
}

#[tokio::test]
async fn a_witness_watches_and_probes_and_has_nothing_of_its_own() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = witness_driver();
    driver.redis.serve_stale();
    driver.redis.probe(server.addr);
    driver.redis.send_order(1, Target::Local, HexId([1; 20]), RedisOrder::Detach);
    driver.redis.watch(Some(master_of(&server)));
    let (mut probed, mut failed, mut watched) = (false, false, 0);
    // Three views of the master take longer than any heartbeat of a Redis of its own would.
    while !(probed && failed && watched > 2) {
        driver
            .expect("all but an own Redis", |input| {
                match input {
                    Input::ProbeResult { state, .. } => probed |= is_up(state),
                    Input::OrderDone { result: outcome, .. } => {
                        failed |= *outcome == Err(OrderError::Gone)
                    }
                    Input::WatchedMaster { state, .. } => watched += u32::from(is_up(state)),
                    Input::MetadataRead { is_local: false, .. } => {}
                    other => panic!("it told {other:?}"),
                }
                Some(())
            })
            .await;
    }
    let unused_addr = unused_address();
    driver.redis.probe(unused_addr);
    assert_eq!(driver.expect_probe_result(unused_addr).await, RedisState::Gone);
    assert_eq!(driver.redis.status().borrow().run_id, None);
}
