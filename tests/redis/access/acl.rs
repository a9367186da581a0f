//! The rights in docs/security.md are all that is needed, and each of them is.

use std::path::Path;
use std::time::Duration;

use hive_election::{Input, NodeId, OrderError, RedisOrder, RedisState, Target};
use hive_redis::client::RedisAccess;
use hive_redis::rdb::Rescue;
use hive_redis::{RedisSettings, check_marker_rights};
use hive_test_support::files::{SecretMount, repo_root};
use hive_test_support::prerequisites::find_server;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use redis::Value;
use secrecy::SecretString;

use crate::access::master_of;

/// How often the servers are asked what they have denied.
const ACL_LOG_INTERVAL: Duration = Duration::from_millis(20);

/// What follows `ACL SETUSER hive on >PASSWORD` in the documentation.
pub fn documented_rights() -> Vec<String> {
    let path = repo_root().join("docs/security.md");
    let text = std::fs::read_to_string(path).expect("the page");
    let prefix = "ACL SETUSER hive on >PASSWORD ";
    let line = text.lines().find_map(|line| line.trim().strip_prefix(prefix)).expect("the rule");
    line.split(' ').map(str::to_owned).collect()
}

async fn every_right_is_needed_and_no_other(name: &str) {
    let Some(binary) = find_server(name) else { return };
    let all = documented_rights();
    assert_eq!(all[0], "-@all");
    let nothing: [String; 0] = [];
    assert_eq!(denied_with_rights(&binary, &all).await, nothing, "{name}: more is needed");
    // A Valkey copies over a second connection where it is told to.
    let unneeded = |right: &&String| *right == "+sync" && !name.starts_with("valkey");
    // What limits the channels is no right.
    let rights = all[1..].iter().filter(|right| right.starts_with('+'));
    for right in rights.filter(|right| !unneeded(right)) {
        let fewer: Vec<String> = all.iter().filter(|it| *it != right).cloned().collect();
        let denied = denied_with_rights(&binary, &fewer).await;
        let command = right.trim_start_matches('+');
        // Before 7.0 a denied subcommand is told without its name.
        let container = command.split('|').next().expect("a word");
        let channels = |it: &str| command == "@pubsub" && it.ends_with("publish");
        let is_denied = denied.iter().any(|it| it == command || it == container || channels(it));
        assert!(is_denied, "{name}: {right} is needed for nothing: {denied:?}");
    }
}

/// Lets a hive with these rights do all it ever does, up to the first thing that is denied; what was.
async fn denied_with_rights(binary: &Path, rights: &[String]) -> Vec<String> {
    let (local, other) = (RedisServer::fenced(binary), RedisServer::master(binary));
    for server in [&local, &other] {
        let rule = ["ACL", "SETUSER", "hive", "on", ">sesame"];
        let rights = rights.iter().map(String::as_str);
        server.query(&rule.into_iter().chain(rights).collect::<Vec<_>>());
        // No other server has it.
        let _ = server.try_query(&["CONFIG", "SET", "dual-channel-replication-enabled", "yes"]);
    }
    let outcome = tokio::select! {
        outcome = run_all_commands(&local, &other) => outcome,
        () = wait_for_denial(&local, &other) => Ok(()),
    };
    let denied = denied_commands(&[&local, &other]);
    assert!(!denied.is_empty() || outcome.is_ok(), "{outcome:?}");
    denied
}

async fn wait_for_denial(local: &RedisServer, other: &RedisServer) {
    while denied_commands(&[local, other]).is_empty() {
        tokio::time::sleep(ACL_LOG_INTERVAL).await;
    }
}

/// All commands that any hive sends: at first contact, in an election, in a planned change, before a
/// copy is given up; and what its Redis sends as a replica.
async fn run_all_commands(local: &RedisServer, other: &RedisServer) -> Result<(), OrderError> {
    let folder = SecretMount::new(&[]);
    let password = SecretString::from("sesame".to_owned());
    let settings = RedisSettings {
        access: RedisAccess::fixed(Some("hive".to_owned()), Some(password)),
        rescue: Some(Rescue { dir: folder.dir().to_owned(), max_bytes: 1 << 30 }),
        ..redis_settings(local.addr)
    };
    // With --sync-replicas.
    let _ = check_marker_rights(&settings).await;
    // With --sentinel-announce master. There is no such client.
    let mut hive = local.client();
    for args in [&["AUTH", "hive", "sesame"][..], &["CLIENT", "KILL", "ID", "999999"]] {
        let _ = send(&mut hive, args);
    }
    let mut driver = RedisDriverHarness::start(settings);
    let run_id = driver.expect_up("the local Redis", |_| true).await.run_id;
    driver.expect_status("the run", |it| it.run_id.is_some()).await;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
    driver.expect_order_result(1).await?;
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::PauseWrites { ms: 100 });
    driver.expect_order_result(2).await?;
    driver.redis.send_order(3, Target::Local, run_id, RedisOrder::ResumeWrites);
    driver.expect_order_result(3).await?;
    driver.redis.set_min_replicas(Target::Local, run_id, 0);
    driver.redis.serve_stale();

    driver.redis.watch(Some(master_of(other)));
    driver.expect_watched("the master", |state| matches!(state, RedisState::Up(_))).await;
    let node = NodeId::new(local.addr.ip, 6390);
    driver.redis.check_sidecar(other.addr, node);
    let is_sidecar_check =
        |input: &Input| matches!(input, Input::SidecarChecked { .. }).then_some(());
    driver.expect("who tends the master", is_sidecar_check).await;
    driver.redis.send_order(4, Target::Local, run_id, RedisOrder::Follow(other.addr));
    driver.expect_order_result(4).await?;
    driver.expect_up("the link is up", |it| it.link_up).await;
    wait::until_async("the replica acknowledges what it has", async || {
        other.info().contains("state=online")
    })
    .await;
    driver.redis.send_order(5, Target::Local, run_id, RedisOrder::Rescue);
    driver.expect_order_result(5).await?;
    Ok(())
}

/// The commands that these servers have denied.
fn denied_commands(servers: &[&RedisServer]) -> Vec<String> {
    let mut found = Vec::new();
    for server in servers {
        let Value::Array(entries) = server.query(&["ACL", "LOG"]) else { panic!("no log") };
        for entry in entries {
            let entry: Vec<(String, Value)> = redis::from_redis_value(entry).expect("pairs");
            let text = |key: &str| {
                let value = entry.iter().find(|(name, _)| name == key).map(|(_, value)| value);
                redis::from_redis_value::<String>(value.expect(key).clone()).expect("text")
            };
            assert_eq!(text("username"), "hive");
            found.push(text("object"));
        }
    }
    found
}

#[tokio::test]
async fn redis_6_2_every_right_is_needed_and_no_other() {
    every_right_is_needed_and_no_other("redis-6.2").await;
}

#[tokio::test]
async fn redis_7_0_every_right_is_needed_and_no_other() {
    every_right_is_needed_and_no_other("redis-system").await;
}

#[tokio::test]
async fn redis_8_8_every_right_is_needed_and_no_other() {
    every_right_is_needed_and_no_other("redis-8.8").await;
}

#[tokio::test]
async fn valkey_9_1_every_right_is_needed_and_no_other() {
    every_right_is_needed_and_no_other("valkey-9.1").await;
}
