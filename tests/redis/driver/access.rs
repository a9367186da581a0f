//! Passwords, rights and settings.

use std::time::Duration;

use hive_election::{OrderError, RedisOrder, RedisState, Target};
use hive_redis::client::RedisAccess;
use hive_redis::{BootFenceState, RedisSettings};
use hive_test_support::fake_redis::start_canned_server;
use hive_test_support::prerequisites::installed_servers;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::BOOT_FENCE;
use secrecy::SecretString;

use crate::driver::system_redis;

pub fn server_with_password(binary: &std::path::Path) -> RedisServer {
    let flags = [&BOOT_FENCE[..], &["--requirepass", "sesame"]].concat();
    RedisServer::start_with_password(binary, &flags, Some("sesame"))
}

#[tokio::test]
async fn a_wrong_password_is_told_and_the_right_one_is_used_for_replication() {
    let Some(binary) = system_redis() else { return };
    let server = server_with_password(&binary);
    for password in [None, Some("wrong-password")] {
        let password = password.map(|it| SecretString::from(it.to_owned()));
        let mut driver = RedisDriverHarness::start(RedisSettings {
            access: RedisAccess::fixed(None, password),
            ..redis_settings(server.addr)
        });
        driver.expect_state(RedisState::Unusable).await;
        let redis_status = driver.expect_status("the reason", |it| !it.problems.is_empty()).await;
        assert!(redis_status.problems[0].contains("credentials"), "{redis_status:?}");
        assert!(!format!("{redis_status:?}").contains("wrong-password"));
    }
    let password = Some(SecretString::from("sesame".to_owned()));
    let settings =
        RedisSettings { access: RedisAccess::fixed(None, password), ..redis_settings(server.addr) };
    assert!(!format!("{settings:?}").contains("sesame"));
    let mut driver = RedisDriverHarness::start(settings);
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    let redis_status = driver.expect_status("the run", |it| it.run_id == Some(run_id)).await;
    assert!(
        redis_status.changed_settings.contains(&"masterauth: set".to_owned()),
        "{redis_status:?}"
    );
    assert!(!format!("{redis_status:?}").contains("sesame"));
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
    assert!(driver.expect_order_result(1).await.expect("it is promoted").has_backlog);
    let replica = server_with_password(&binary);
    replica.query(&["CONFIG", "SET", "masterauth", "sesame"]);
    replica.follow(&server);
}

/// As Redis answers where `rename-command` has taken `AUTH` away.
#[tokio::test]
async fn errors_that_quote_the_password_are_not_reported() {
    let fake_server = start_canned_server(
        b"-ERR unknown command 'AUTH', with args beginning with: 'hive' 'sesame' \r\n",
    );
    let password = Some(SecretString::from("sesame".to_owned()));
    let access = RedisAccess::fixed(Some("hive".to_owned()), password);
    let mut driver =
        RedisDriverHarness::start(RedisSettings { access, ..redis_settings(fake_server) });
    driver.expect_state(RedisState::Unusable).await;
    let redis_status = driver.expect_status("the reason", |it| !it.problems.is_empty()).await;
    assert!(redis_status.problems[0].contains("AUTH failed with an error"), "{redis_status:?}");
    assert!(!format!("{redis_status:?}").contains("sesame"), "{redis_status:?}");
}

#[tokio::test]
async fn an_acl_user_with_few_rights_suffices_and_refusals_are_told() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let rights =
        "ACL SETUSER hive on >sesame -@all +info +replicaof +psync +replconf +client|setname";
    server.query(&rights.split(' ').collect::<Vec<_>>());
    let password = Some(SecretString::from("sesame".to_owned()));
    let username = Some("hive".to_owned());
    let mut driver = RedisDriverHarness::start(RedisSettings {
        access: RedisAccess::fixed(username, password),
        ..redis_settings(server.addr)
    });
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    let redis_status = driver.expect_status("the run", |it| it.run_id == Some(run_id)).await;
    assert!(
        redis_status.changed_settings.is_empty()
            && redis_status.warnings.iter().any(|it| it.contains("NOPERM"))
    );
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
    assert!(driver.expect_order_result(1).await.expect("it is promoted").has_backlog);
    server.query(&["ACL", "SETUSER", "hive", "-replicaof"]);
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Detach);
    let refused = driver.expect_order_result(2).await.expect_err("no right to it");
    assert!(
        matches!(&refused, OrderError::Refused(text) if text.contains("NOPERM")),
        "{refused:?}"
    );
    server.query(&["ACL", "SETUSER", "hive", "-info"]);
    driver.expect_state(RedisState::Unusable).await;
}

#[tokio::test]
async fn settings_are_put_right_and_missing_flags_are_told() {
    let Some(binary) = system_redis() else { return };
    let bare = RedisServer::start(&binary, &[]);
    let mut driver = RedisDriverHarness::for_addr(bare.addr);
    driver.expect_up("the server", |_| true).await;
    let redis_status = driver.expect_status("the run", |it| it.run_id.is_some()).await;
    assert_eq!(redis_status.boot_fence, BootFenceState::Missing);
    for flag in ["--replicaof 127.0.0.1 1", "--repl-backlog-ttl 0", "--save \"\""] {
        assert!(redis_status.missing_flags.contains(&flag.to_owned()), "{flag}: {redis_status:?}");
    }
    assert!(
        redis_status.changed_settings.contains(&"repl-backlog-ttl: 3600 -> 0".to_owned()),
        "{redis_status:?}"
    );
    let ttl = format!("{:?}", bare.query(&["CONFIG", "GET", "repl-backlog-ttl"]));
    assert!(ttl.contains("'0'") || ttl.contains("\"0\""), "{ttl}");

    for (name, binary) in installed_servers() {
        let fenced = RedisServer::fenced(&binary);
        let mut driver = RedisDriverHarness::for_addr(fenced.addr);
        driver.expect_up("the server", |_| true).await;
        let redis_status = driver.expect_status("the run", |it| it.run_id.is_some()).await;
        assert_eq!(redis_status.boot_fence, BootFenceState::Present, "{name}");
        let nothing: (&[String], &[String]) = (&[], &[]);
        assert_eq!(
            (&redis_status.changed_settings[..], &redis_status.missing_flags[..]),
            nothing,
            "{name}"
        );
        assert_eq!(redis_status.warnings, [""; 0], "{name}");
        assert_eq!(redis_status.busy_threshold, Some(Duration::from_secs(5)), "{name}");
        driver.redis.serve_stale();
        wait::until_async("stale data are served", async || {
            fenced.try_query(&["GET", "key"]) == Ok(redis::Value::Nil)
        })
        .await;
    }
}

#[tokio::test]
async fn a_sidecar_that_restarts_beside_a_new_master_does_not_miss_the_boot_fence() {
    for (name, binary) in installed_servers() {
        let server = RedisServer::fenced(&binary);
        let mut driver = RedisDriverHarness::for_addr(server.addr);
        let run_id = driver.expect_up("the server", |_| true).await.run_id;
        driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
        driver.expect_order_result(1).await.expect("it is promoted");
        drop(driver);
        let driver = RedisDriverHarness::for_addr(server.addr);
        let redis_status = driver.expect_status("the run", |it| it.run_id.is_some()).await;
        assert_eq!(redis_status.boot_fence, BootFenceState::Unknown, "{name}");
        assert!(redis_status.missing_flags.is_empty(), "{name}: {redis_status:?}");
    }
}

#[tokio::test]
async fn what_is_no_usable_redis_is_reported_with_a_reason() {
    let Some(binary) = system_redis() else { return };
    let node = RedisServer::start(&binary, &["--cluster-enabled", "yes", "--save", ""]);
    let http = start_canned_server(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    let old = start_canned_server(b"$22\r\nredis_version:6.0.16\r\n\r\n");
    let endless = start_canned_server(b"+");
    for (addr, expected) in [(node.addr, "Cluster"), (http, "no Redis"), (old, "too old")] {
        let mut driver = RedisDriverHarness::for_addr(addr);
        driver.expect_state(RedisState::Unusable).await;
        let redis_status = driver.expect_status(expected, |it| !it.problems.is_empty()).await;
        assert!(redis_status.problems[0].contains(expected), "{redis_status:?}");
    }
    let mut driver = RedisDriverHarness::for_addr(endless);
    driver.expect_state(RedisState::Silent).await;
}
