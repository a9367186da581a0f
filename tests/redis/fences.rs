//! Fences: a `REPLICAOF` that waits in the socket of a silent master, so that the master accepts no
//! write when it wakes up.

use std::io::{Read, Write};
use std::net::TcpStream;

use hive_election::{HexId, MAX_LATENESS, Master, RedisAddr, RedisRole, RedisState};
use hive_test_support::clock::{run_ready_tasks, with_stopped_clock};
use hive_test_support::redis_server::{RedisServer, unused_address};
use hive_test_support::servers::find_redis;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::harness::{Driver, start_endless_script};

/// Freezes a master, fences it, and stops watching it. Returns when the fence is in its socket.
pub async fn freeze_and_fence(driver: &mut Driver, server: &RedisServer, to: RedisAddr) {
    let master = driver.watch(server).await;
    server.freeze();
    driver.expect_watched("the master is silent", |state| *state == RedisState::Silent).await;
    driver.redis.fence(master, to);
    driver.redis.watch(None);
    // The fence must not hold up the polls of the local Redis. On a busy machine the fence is
    // postponed up to three times, each time for less than a heartbeat.
    driver.expect_polls(4).await;
}

#[tokio::test]
async fn a_frozen_master_executes_its_fence_before_the_write_of_a_new_client() {
    let Some(binary) = find_redis() else { return };
    let (server, local) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let (mut driver, successor) = (Driver::for_addr(local.addr), unused_address());
    freeze_and_fence(&mut driver, &server, successor).await;
    let mut client = TcpStream::connect(server.socket_addr()).expect("the kernel accepts");
    client.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    client.write_all(b"SET key value\r\n").expect("the kernel takes the bytes");
    server.thaw();
    let mut reply = [0; 9];
    client.read_exact(&mut reply).expect("a reply");
    assert_eq!(&reply, b"-READONLY");
    assert_eq!(server.replication_info().upstream, Some(successor));

    let is_connected = || server.client_list().contains("redis-hive-watch-");
    run_ready_tasks().await;
    assert!(is_connected(), "the connection was closed before the fence was lifted");
    driver.redis.lift_fence();
    wait::until_async("the connection of the fence is closed", async || !is_connected()).await;
}

#[tokio::test]
async fn a_fence_reaches_only_the_run_that_it_names() {
    let Some(binary) = find_redis() else { return };
    let (server, local) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let mut driver = Driver::for_addr(local.addr);
    let master = driver.watch(&server).await;
    driver.redis.fence(Master { run_id: HexId([7; 20]), ..master }, unused_address());
    for _ in 0..3 {
        let state = driver.expect_watched("the next poll", |_| true).await;
        let RedisState::Up(info) = state else { panic!("the master is {state:?}") };
        assert_eq!((info.run_id, info.role), (master.run_id, RedisRole::Master));
    }
    driver.redis.fence(master, unused_address());
    let is_fenced =
        |state: &RedisState| matches!(state, RedisState::Up(it) if it.upstream.is_some());
    driver.expect_watched("the fence with the right run id works", is_fenced).await;
}

/// The election lifts the fence in its first turn after a suspension. The task of the fence may run
/// before that turn, and must not send the fence then.
#[tokio::test]
async fn a_fence_from_before_a_suspension_can_still_be_lifted() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = Driver::witness();
    let master = driver.watch(&server).await;
    let script = start_endless_script(&server);
    driver.expect_watched("the master is busy", |state| *state == RedisState::Busy).await;
    with_stopped_clock(async {
        // Redis refuses the fence as busy, so the driver has to repeat it.
        driver.redis.fence(master, unused_address());
        run_ready_tasks().await;
        server.query(&["SCRIPT", "KILL"]);
        script.join().expect("the script has ended");
        std::thread::sleep(MAX_LATENESS);
        run_ready_tasks().await;
        // The repetition comes due. The time that the election is given does not end yet.
        tokio::time::advance(MAX_LATENESS * 2 / 5).await;
        run_ready_tasks().await;
        driver.redis.lift_fence();
    })
    .await;
    assert_eq!(server.replication_info().role, RedisRole::Master);
}
