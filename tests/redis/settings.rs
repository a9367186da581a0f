//! The settings of a Redis that the driver checks, corrects, or sets for the election.

mod users;

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use hive_election::{HexId, RedisOrder, RedisState, Target};
use hive_local::nodes::BOOT_FENCE;
use hive_redis::{BootFenceState, LocalRedisStatus, REPLY_TIMEOUT};
use hive_status::problem::Code;
use hive_test_support::fake_redis::start_relay;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::harness::{Driver, master_of};

const MIN_REPLICAS: &str = "min-replicas-to-write";

pub fn has_warning(status: &LocalRedisStatus, code: Code) -> bool {
    status.warnings.iter().any(|problem| problem.code == code)
}

pub async fn expect_setting(server: &RedisServer, name: &str, value: &str) {
    let description = format!("{name} is '{value}'");
    wait::until_async(&description, async || server.config_get(name) == value).await;
}

#[tokio::test]
async fn settings_are_corrected_and_missing_flags_are_reported() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::start(&binary, &[]);
    let status = Driver::for_addr(server.addr).expect_settings_checked().await;
    assert_eq!(status.boot_fence, BootFenceState::Missing);
    for flag in ["--replicaof 127.0.0.1 1", "--repl-backlog-ttl 0", "--save \"\""] {
        assert!(status.missing_flags.contains(&flag.to_owned()), "{flag}: {status:?}");
    }
    let change = "repl-backlog-ttl: 3600 -> 0".to_owned();
    assert!(status.changed_settings.contains(&change), "{status:?}");
    assert_eq!(server.config_get("repl-backlog-ttl"), "0");
}

#[tokio::test]
async fn a_server_with_the_boot_fence_needs_no_change_and_serves_stale_data_on_request() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::fenced(&binary);
        let driver = Driver::for_addr(server.addr);
        let status = driver.expect_settings_checked().await;
        assert_eq!(status.boot_fence, BootFenceState::Present, "{name}");
        assert_eq!(status.changed_settings, [""; 0], "{name}");
        assert_eq!(status.missing_flags, [""; 0], "{name}");
        assert_eq!(status.warnings, [""; 0], "{name}");
        assert_eq!(status.busy_threshold, Some(Duration::from_secs(5)), "{name}");
        driver.redis.serve_stale();
        wait::until_async("stale data is served", async || {
            server.try_query(&["GET", "key"]) == Ok(redis::Value::Nil)
        })
        .await;
    }
}

#[tokio::test]
async fn a_sidecar_that_restarts_beside_a_new_master_reports_no_missing_boot_fence() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::fenced(&binary);
        let mut driver = Driver::for_addr(server.addr);
        let run_id = driver.expect_run().await;
        driver.promote_empty(run_id).await;
        drop(driver);
        let status = Driver::for_addr(server.addr).expect_settings_checked().await;
        assert_eq!(status.boot_fence, BootFenceState::Unknown, "{name}");
        assert_eq!(status.missing_flags, [""; 0], "{name}");
    }
}

/// The missing flags are still reported, because the setting is wrong again after a restart.
#[tokio::test]
async fn the_warning_about_a_setting_ends_when_it_is_corrected() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::start(&binary, &[&BOOT_FENCE[..], &["--save", "3600 1"]].concat());
    let driver = Driver::for_addr(server.addr);
    let before = driver.expect_status("the warning", |it| has_warning(it, Code::Persistent)).await;
    server.config_set("save", "");
    // The settings are checked again after ten seconds.
    let is_resolved = |status: &LocalRedisStatus| !has_warning(status, Code::Persistent);
    let after = driver.expect_status_within("no warning", TIMEOUT * 2, is_resolved).await;
    assert!(after.warnings.is_empty(), "{after:?}");
    assert_eq!(after.missing_flags, before.missing_flags);
}

// `min-replicas-to-write`

#[tokio::test]
async fn min_replicas_is_set_only_on_the_run_that_is_named() {
    let Some(binary) = find_redis() else { return };
    let (local, watched) = (RedisServer::master(&binary), RedisServer::master(&binary));
    let mut driver = Driver::for_addr(local.addr);
    let run_id = driver.expect_run().await;
    driver.redis.set_min_replicas(Target::Local, run_id, 2);
    expect_setting(&local, MIN_REPLICAS, "2").await;
    let master = master_of(&watched);
    driver.redis.watch(Some(master));
    driver.redis.set_min_replicas(Target::Watched, master.run_id, 3);
    expect_setting(&watched, MIN_REPLICAS, "3").await;
    assert_eq!(local.config_get(MIN_REPLICAS), "2");

    driver.redis.set_min_replicas(Target::Local, HexId([5; 20]), 7);
    driver.expect_polls(2).await;
    assert_eq!(local.config_get(MIN_REPLICAS), "2", "the number was for another run");
}

#[tokio::test]
async fn min_replicas_waits_for_a_silent_server_and_only_the_newest_number_is_set() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_run().await;
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    driver.redis.set_min_replicas(Target::Local, run_id, 4);
    driver.redis.set_min_replicas(Target::Local, run_id, 5);
    server.thaw();
    expect_setting(&server, MIN_REPLICAS, "5").await;
    let stats = server.section_field("commandstats", "cmdstat_config|set");
    assert!(stats.starts_with("calls=1,"), "{stats}");

    // A pending number neither holds up an order nor is lost through it.
    driver.redis.set_min_replicas(Target::Local, run_id, 0);
    let detached = driver.order(run_id, RedisOrder::Detach).await;
    assert!(detached.expect("Redis is detached").is_detached());
    expect_setting(&server, MIN_REPLICAS, "0").await;
}

/// The delay ends before the time limit of the next poll, so no poll can find the server silent.
#[tokio::test]
async fn a_server_that_does_not_answer_a_setting_is_reported_as_silent() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let delay_setting = |request: &mut [u8], server: &mut TcpStream| {
        if String::from_utf8_lossy(request).contains(&format!("{MIN_REPLICAS}\r\n$1\r\n4")) {
            std::thread::sleep(REPLY_TIMEOUT.get() * 9 / 5);
        }
        server.write_all(request)
    };
    let relay = start_relay(&server, delay_setting, |reply, client| client.write_all(reply));
    let mut driver = Driver::for_addr(relay);
    let run_id = driver.expect_run().await;
    driver.redis.set_min_replicas(Target::Local, run_id, 4);
    driver.expect_state(RedisState::Silent).await;
}

#[tokio::test]
async fn a_server_without_config_causes_a_warning_that_names_the_command() {
    let Some(binary) = find_redis() else { return };
    let flags = [&BOOT_FENCE[..], &["--rename-command", "CONFIG", "NOCONFIG"]].concat();
    let server = RedisServer::start(&binary, &flags);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_run().await;
    driver.redis.set_min_replicas(Target::Local, run_id, 1);
    let names_command = |status: &LocalRedisStatus| {
        let mut refusals = status.warnings.iter().filter(|it| it.code == Code::SettingRefused);
        refusals.any(|it| it.contains("CONFIG SET min-replicas-to-write 1"))
    };
    driver.expect_status("the refusal", names_command).await;
}

#[tokio::test]
async fn the_warning_about_a_refused_setting_ends_when_the_permission_is_granted() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_run().await;
    driver.expect_settings_checked().await;
    server.query(&["ACL", "SETUSER", "default", "-config|set"]);
    driver.redis.set_min_replicas(Target::Local, run_id, 1);
    driver.expect_status("the warning", |it| has_warning(it, Code::SettingRefused)).await;
    server.query(&["ACL", "SETUSER", "default", "+config|set"]);
    driver.redis.set_min_replicas(Target::Local, run_id, 0);
    driver.expect_status("no warning", |it| !has_warning(it, Code::SettingRefused)).await;
}
