//! Settings that clients make at run time on the master are at every Redis that may be the next one.

use std::path::Path;
use std::time::Duration;

use hive_election::{RedisAddr, RedisOrder, RunId, Target};
use hive_test_support::prerequisites::{find_server, installed_servers};
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait;

const KEYSPACE_EVENTS: &str = "notify-keyspace-events";
fn config_get(server: &RedisServer, name: &str) -> String {
    match server.query(&["CONFIG", "GET", name]) {
        redis::Value::Array(pair) => redis::from_redis_value(pair[1].clone()).expect("text"),
        other => panic!("CONFIG GET answered {other:?}"),
    }
}

fn config_set(server: &RedisServer, name: &str, value: &str) {
    server.query(&["CONFIG", "SET", name, value]);
}

fn addr_and_run_id(server: &RedisServer) -> (RedisAddr, RunId) {
    (server.addr, server.replication_info().run_id)
}

/// A master with its sidecar's room, which was started as it is, and a replica of it.
async fn master_and_replica(
    binary: &Path,
) -> (RedisServer, RedisDriverHarness, RunId, RedisServer) {
    let (master, replica) = (RedisServer::fenced(binary), RedisServer::fenced(binary));
    let mut driver = RedisDriverHarness::for_addr(master.addr);
    let run_id = driver.expect_up("the master", |_| true).await.run_id;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
    driver.expect_order_result(1).await.expect("it is promoted");
    replica.follow(&master);
    driver.redis.set_successors(&[addr_and_run_id(&replica), addr_and_run_id(&master)]);
    (master, driver, run_id, replica)
}

async fn wait_for_setting(server: &RedisServer, name: &str, value: &str) {
    wait::until_async(&format!("{name} is '{value}'"), async || config_get(server, name) == value)
        .await;
}

#[tokio::test]
async fn what_is_set_and_set_back_is_at_every_successor() {
    for (name, binary) in installed_servers() {
        let (master, driver, _, replica) = master_and_replica(&binary).await;
        let policy = config_get(&replica, "maxmemory-policy");
        config_set(&replica, "slowlog-max-len", "77");
        config_set(&master, KEYSPACE_EVENTS, "gxE");
        let written = config_get(&master, KEYSPACE_EVENTS);
        wait_for_setting(&replica, KEYSPACE_EVENTS, &written).await;

        // One that comes later, with a restart in between.
        let mut late = RedisServer::fenced(&binary);
        late.follow(&master);
        driver.redis.set_successors(&[addr_and_run_id(&late), addr_and_run_id(&replica)]);
        wait_for_setting(&late, KEYSPACE_EVENTS, &written).await;
        late.kill();
        late.restart();
        assert_eq!(config_get(&late, KEYSPACE_EVENTS), "");
        late.follow(&master);
        driver.redis.set_successors(&[addr_and_run_id(&late), addr_and_run_id(&replica)]);
        wait_for_setting(&late, KEYSPACE_EVENTS, &written).await;

        config_set(&master, KEYSPACE_EVENTS, "");
        wait_for_setting(&replica, KEYSPACE_EVENTS, "").await;
        wait_for_setting(&late, KEYSPACE_EVENTS, "").await;
        // What nobody has set at run time stays what the configuration of each says.
        assert_eq!(config_get(&replica, "slowlog-max-len"), "77", "{name}");
        assert_eq!(config_get(&replica, "maxmemory-policy"), policy, "{name}");
    }
}

/// Before a planned change goes on, the next master has what was set a moment ago.
#[tokio::test]
async fn a_planned_change_waits_for_what_was_set_last() {
    for (name, binary) in installed_servers() {
        let (master, mut driver, run_id, replica) = master_and_replica(&binary).await;
        // A replica that does not answer within 100 ms is not waited for, and on a busy machine it may not. Without the
        // wait, only a read of the settings copies them, once a second.
        let mut in_time = 0;
        for id in 10..20 {
            tokio::time::sleep(Duration::from_millis(30)).await;
            let value = (id * 10).to_string();
            config_set(&master, "slowlog-max-len", &value);
            driver.redis.send_order(id, Target::Local, run_id, RedisOrder::PauseWrites { ms: 500 });
            driver.expect_order_result(id).await.expect("writes are paused");
            in_time += u32::from(config_get(&replica, "slowlog-max-len") == value);
            if in_time == 3 {
                break;
            }
        }
        assert_eq!(in_time, 3, "{name}: in time");
    }
}

#[tokio::test]
async fn a_redis_that_restarts_beside_its_sidecar_gets_back_what_was_set() {
    let Some(binary) = crate::driver::system_redis() else { return };
    let (mut master, mut driver, first, replica) = master_and_replica(&binary).await;
    config_set(&master, KEYSPACE_EVENTS, "KEA");
    let written = config_get(&master, KEYSPACE_EVENTS);
    wait_for_setting(&replica, KEYSPACE_EVENTS, &written).await;
    master.kill();
    master.restart();
    driver.expect_up("the next run", |it| it.run_id != first).await;
    wait_for_setting(&master, KEYSPACE_EVENTS, &written).await;
}

/// What has a meaning on every server is copied, and all else that clients may have relied on is reported.
#[tokio::test]
async fn no_setting_is_lost_in_silence() {
    const BUFFERS: &str = "client-output-buffer-limit";
    for name in ["redis-6.2", "valkey-9.1"] {
        let Some(binary) = find_server(name) else { continue };
        let (master, driver, _, replica) = master_and_replica(&binary).await;
        config_set(&master, KEYSPACE_EVENTS, "KEA");
        let written = config_get(&master, KEYSPACE_EVENTS);
        wait_for_setting(&replica, KEYSPACE_EVENTS, &written).await;
        config_set(&replica, BUFFERS, "replica 300000000 0 0");
        config_set(&master, BUFFERS, "pubsub 0 0 0");
        wait_for_setting(&replica, BUFFERS, "normal 0 0 0 slave 300000000 0 0 pubsub 0 0 0").await;
        config_set(&master, "hz", "20");
        config_set(&master, "repl-timeout", "70");
        let missing = "missing on the next master: hz";
        wait_for_problems(&driver, &[missing]).await;
        assert_eq!(config_get(&replica, "hz"), "10", "{name}");
    }
}

/// Users are not copied: that would bring back those that were removed on purpose. Differences are reported by the master of
/// the moment, until there are none.
#[tokio::test]
async fn users_and_limits_of_one_server_are_reported_and_stay() {
    let Some(binary) = crate::driver::system_redis() else { return };
    let (master, mut driver, run_id, replica) = master_and_replica(&binary).await;
    wait_for_setting(&replica, KEYSPACE_EVENTS, "").await;
    // The first look has shown how it was started.
    config_set(&master, KEYSPACE_EVENTS, "KEA");
    let written = config_get(&master, KEYSPACE_EVENTS);
    wait_for_setting(&replica, KEYSPACE_EVENTS, &written).await;
    config_set(&master, "maxmemory", "1000000000");
    master.query(&["ACL", "SETUSER", "bob", "on", "nopass", "+get"]);
    replica.query(&["ACL", "SETUSER", "eve", "on", "nopass", "+get"]);
    wait_for_problems(
        &driver,
        &["next master: maxmemory", "bob is missing there, eve exists only there"],
    )
    .await;
    assert_eq!(config_get(&replica, "maxmemory"), "0");
    assert!(!format!("{:?}", replica.query(&["ACL", "USERS"])).contains("bob"));

    replica.query(&["ACL", "DELUSER", "eve"]);
    replica.query(&["ACL", "SETUSER", "bob", "on", "nopass", "+set"]);
    wait_for_problems(&driver, &["maxmemory", "bob has other rules or passwords there"]).await;

    // After a change of the master it has no say any more.
    replica.query(&["REPLICAOF", "NO", "ONE"]);
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Follow(replica.addr));
    driver.expect_order_result(2).await.expect("it follows");
    wait_for_problems(&driver, &[]).await;
}

/// Waits until the problems of the local Redis are these, each with these words.
async fn wait_for_problems(driver: &RedisDriverHarness, fragments: &[&str]) {
    let matches_problems = |redis_status: &hive_redis::LocalRedisStatus| {
        let found = redis_status.problems.iter().zip(fragments);
        redis_status.problems.len() == fragments.len()
            && found.into_iter().all(|(problem, fragments)| problem.contains(fragments))
    };
    let mut redis_status = driver.redis.status();
    let limit = Duration::from_secs(60);
    let found = tokio::time::timeout(limit, redis_status.wait_for(matches_problems))
        .await
        .map(|it| it.is_ok());
    assert_eq!(found, Ok(true), "{fragments:?}: {:?}", driver.redis.status().borrow().problems);
}
