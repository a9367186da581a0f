//! What is reported about the settings of a Redis ends when it is no longer true.

use hive_election::Target;
use hive_redis::LocalRedisStatus;
use hive_status::problem::Code;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::RedisServer;
use redis_hive::cli::dev::nodes::BOOT_FENCE;

use crate::driver::system_redis;

fn has_warning(redis_status: &LocalRedisStatus, code: Code) -> bool {
    redis_status.warnings.iter().any(|problem| problem.code == code)
}

/// Flags that were missing at the start are still reported: they will be missing again.
#[tokio::test]
async fn a_corrected_setting_is_no_problem_any_more() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::start(&binary, &[&BOOT_FENCE[..], &["--save", "3600 1"]].concat());
    let driver = RedisDriverHarness::for_addr(server.addr);
    let found = driver
        .expect_status("it saves to disk", |redis_status| {
            has_warning(redis_status, Code::Persistent)
        })
        .await;
    server.query(&["CONFIG", "SET", "save", ""]);
    let now = driver
        .expect_status("it saves nothing", |redis_status| {
            !has_warning(redis_status, Code::Persistent)
        })
        .await;
    assert!(!now.persistent && now.warnings.is_empty(), "{now:?}");
    assert_eq!(now.missing_flags, found.missing_flags);
}

#[tokio::test]
async fn a_right_that_was_granted_is_no_problem_any_more() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    driver
        .expect_status("its settings are checked", |redis_status| redis_status.run_id.is_some())
        .await;
    server.query(&["ACL", "SETUSER", "default", "-config|set"]);
    driver.redis.set_min_replicas(Target::Local, run_id, 1);
    driver
        .expect_status("the refusal", |redis_status| {
            has_warning(redis_status, Code::SettingRefused)
        })
        .await;
    server.query(&["ACL", "SETUSER", "default", "+config|set"]);
    driver.redis.set_min_replicas(Target::Local, run_id, 0);
    driver
        .expect_status("it is accepted", |redis_status| {
            !has_warning(redis_status, Code::SettingRefused)
        })
        .await;
}
