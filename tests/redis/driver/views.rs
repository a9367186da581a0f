//! What is seen of a Redis: the local one, the watched master, and a probed one.

use std::time::{Duration, Instant};

use hive_election::{
    HexId, Input, Master, OrderError, RedisOrder, RedisRole, RedisState, ReplicationInfo, Target,
};
use hive_redis::RedisSettings;
use hive_test_support::fake_redis::start_canned_server;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server;
use hive_test_support::redis_server::{RedisServer, send, unused_address};
use hive_test_support::settings::redis_settings;

use crate::driver::access::server_with_password;
use crate::driver::{PROMOTE, is_up, master_of, system_redis};

/// How many connections this server has accepted.
fn accepted_connections(server: &RedisServer) -> u32 {
    server.info_field("total_connections_received").parse().expect("a number")
}

#[tokio::test]
async fn sees_a_server_go_and_another_run_come() {
    let Some(binary) = system_redis() else { return };
    let mut server = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let first = driver.expect_up("the first run", |_| true).await;
    driver.assert_restart_detected(&mut server, &first).await;
}

#[tokio::test]
async fn sees_a_role_changed_by_hand_within_a_heartbeat() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    driver.expect_up("a parked replica", ReplicationInfo::is_detached).await;
    server.query(&["REPLICAOF", "NO", "ONE"]);
    driver.expect_up("a master", |it| it.role == RedisRole::Master).await;
}

#[tokio::test]
async fn sees_a_load_a_link_and_its_loss() {
    let Some(binary) = system_redis() else { return };
    let mut master = RedisServer::master(&binary);
    let replica = RedisServer::fenced(&binary);
    redis_server::slow_down_full_sync(&master, &replica);
    let mut driver = RedisDriverHarness::for_addr(replica.addr);
    let run_id = driver.expect_up("the replica", |_| true).await.run_id;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Follow(master.addr));
    assert_eq!(
        driver.expect_order_result(1).await.expect("it follows").upstream,
        Some(master.addr)
    );
    driver.expect_up("a load", |it| it.loading).await;
    // An order to a loading Redis is repeated until it is taken.
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Follow(master.addr));
    assert!(!driver.expect_order_result(2).await.expect("it follows").loading);
    driver.expect_up("the link", |it| it.link_up && it.keys == 100 && it.has_backlog).await;
    master.kill();
    driver.expect_up("the link's loss", |it| !it.link_up && it.keys == 100).await;
}

#[tokio::test]
async fn a_stopped_server_is_silent_and_not_gone() {
    let Some(binary) = system_redis() else { return };
    let mut server = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    driver.redis.send_order(1, Target::Local, run_id, PROMOTE);
    assert_eq!(driver.expect_order_result(1).await, Err(OrderError::Silent));
    driver.expect_state(RedisState::Silent).await;
    server.thaw();
    let recovered = driver.expect_up("the same run", |_| true).await;
    assert_eq!(
        (recovered.run_id, recovered.role),
        (run_id, RedisRole::Replica),
        "the order was never sent"
    );
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    server.kill();
    driver.expect_state(RedisState::Gone).await;
}

#[tokio::test]
async fn a_busy_server_is_busy_and_takes_its_order_when_it_can() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    server.query(&["CONFIG", "SET", "lua-time-limit", "50"]);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    let mut client = server.client();
    let script = std::thread::spawn(move || {
        let _ = send(&mut client, &["EVAL", "while true do end", "0"]);
    });
    driver.expect_state(RedisState::Busy).await;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Follow(unused_address()));
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Detach);
    for _ in 0..3 {
        driver.expect_state(RedisState::Busy).await;
    }
    server.query(&["SCRIPT", "KILL"]);
    assert!(driver.expect_order_result(2).await.expect("it is parked").is_detached());
    script.join().expect("the script ended");
}

#[tokio::test]
async fn killed_connections_are_no_death() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    driver.redis.watch(Some(master_of(&server)));
    driver.expect_watched("the watched one", is_up).await;
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    for _ in 0..5 {
        driver.drain_inputs();
        server.query(&["CLIENT", "KILL", "TYPE", "normal"]);
        for _ in 0..4 {
            let state = driver
                .expect("a view", |input| match input {
                    Input::LocalRedis(state) | Input::WatchedMaster { state, .. } => Some(*state),
                    _ => None,
                })
                .await;
            let RedisState::Up(info) = state else { panic!("it said {state:?}") };
            assert_eq!(info.run_id, run_id);
        }
    }
    let list = format!("{:?}", server.query(&["CLIENT", "LIST"]));
    assert!(list.contains("name=redis-hive-test ") && list.contains("name=redis-hive-watch-test "));
}

#[tokio::test]
async fn watches_a_master_through_death_and_restart() {
    let Some(binary) = system_redis() else { return };
    let (mut server, own) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    // A watched Redis is asked at every second heartbeat, so a death that is seen earlier was seen at once.
    let heartbeat = Duration::from_secs(1);
    let mut driver =
        RedisDriverHarness::start(RedisSettings { heartbeat, ..redis_settings(own.addr) });
    let master = master_of(&server);
    driver.redis.watch(Some(master));
    driver.expect_watched("the master", is_up).await;
    let dialled = accepted_connections(&server);
    driver.redis.watch(Some(Master { lineage: HexId([1; 20]), ..master }));
    driver.expect_watched("the same master", is_up).await;
    assert_eq!(accepted_connections(&server), dialled + 1, "only this test's question");
    driver.drain_inputs();
    let killed = Instant::now();
    server.kill();
    driver.expect_watched("its death", |state| *state == RedisState::Gone).await;
    assert!(killed.elapsed() < heartbeat, "{:?}", killed.elapsed());
    server.restart();
    let recovered = driver.expect_watched("another run", is_up).await;
    assert!(matches!(recovered, RedisState::Up(it) if it.run_id != master.run_id));
}

#[tokio::test]
async fn probes_tell_what_is_at_an_address() {
    let Some(binary) = system_redis() else { return };
    let own = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(own.addr);
    driver.expect_up("the server", |_| true).await;

    driver.wait_reachable(own.addr).await;

    let unused_addr = unused_address();
    driver.redis.probe(unused_addr);
    assert_eq!(driver.expect_probe_result(unused_addr).await, RedisState::Gone);

    let locked = server_with_password(&binary);
    driver.redis.probe(locked.addr);
    assert_eq!(driver.expect_probe_result(locked.addr).await, RedisState::Unusable);

    let frozen = RedisServer::fenced(&binary);
    frozen.freeze();
    let sent_at = Instant::now();
    driver.redis.probe(frozen.addr);
    assert_eq!(driver.expect_probe_result(frozen.addr).await, RedisState::Silent);
    assert!(sent_at.elapsed() < Duration::from_millis(900), "{:?}", sent_at.elapsed());

    let fake_server = start_canned_server(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    driver.redis.probe(fake_server);
    assert_eq!(driver.expect_probe_result(fake_server).await, RedisState::Unusable);

    // One that is watched is asked over the connection that is there.
    let watched = RedisServer::master(&binary);
    driver.redis.watch(Some(master_of(&watched)));
    driver.expect_watched("the master", is_up).await;
    let dialled = accepted_connections(&watched);
    driver.wait_reachable(watched.addr).await;
    assert_eq!(accepted_connections(&watched), dialled + 1, "only this test's question");
    watched.freeze();
    driver.redis.probe(watched.addr);
    assert_eq!(driver.expect_probe_result(watched.addr).await, RedisState::Silent);
}
