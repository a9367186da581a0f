//! Logins and ACL permissions. The permissions in docs/reference/redis.md are enough, and each of
//! them is needed.

use std::path::Path;

use hive_election::{Input, NodeId, OrderError, RedisOrder, RedisState, Target};
use hive_redis::client::{RedisAccess, RedisReply};
use hive_redis::rdb::Rescue;
use hive_redis::{RedisSettings, check_marker_rights};
use hive_status::problem::Code;
use hive_test_support::fake_redis::start_canned_server;
use hive_test_support::files::temp_dir;
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis::Value;

use crate::harness::{Driver, PASSWORD, login, server_with_password};

/// Creates the user `hive` with the [`PASSWORD`] and these rules.
fn add_user(server: &RedisServer, rules: &[&str]) {
    server.query(&[&["ACL", "SETUSER", "hive", "on", &format!(">{PASSWORD}")], rules].concat());
}

#[tokio::test]
async fn a_wrong_password_is_reported_and_the_right_one_is_used_for_replication() {
    let Some(binary) = find_redis() else { return };
    let server = server_with_password(&binary);
    for access in [RedisAccess::none(), login(None, "wrong-password")] {
        let mut driver = Driver::with_access(server.addr, access);
        driver.expect_state(RedisState::Unusable).await;
        driver.expect_problem(Code::RedisLogin).await;
        assert!(!format!("{:?}", driver.status()).contains("wrong-password"));
    }
    let mut driver = Driver::with_access(server.addr, login(None, PASSWORD));
    let run_id = driver.expect_run().await;
    let status = driver.expect_settings_checked().await;
    assert!(status.changed_settings.contains(&"masterauth: set".to_owned()), "{status:?}");
    assert!(!format!("{status:?} {:?}", driver.redis.settings()).contains(PASSWORD));
    assert!(driver.promote_empty(run_id).await.has_backlog);
    let replica = server_with_password(&binary);
    replica.config_set("masterauth", PASSWORD);
    replica.follow(&server);
}

/// Redis answers like this if `rename-command` has removed `AUTH`.
#[tokio::test]
async fn an_error_that_quotes_the_password_is_not_shown() {
    let addr = start_canned_server(
        b"-ERR unknown command 'AUTH', with args beginning with: 'hive' 'sesame' \r\n",
    );
    let mut driver = Driver::with_access(addr, login(Some("hive"), "sesame"));
    driver.expect_state(RedisState::Unusable).await;
    let problem = driver.expect_problem(Code::RedisLogin).await;
    assert_text("login_error_with_password", problem);
    assert!(!format!("{:?}", driver.status()).contains("sesame"), "{:?}", driver.status());
}

#[tokio::test]
async fn a_user_with_few_permissions_suffices_and_refusals_are_reported() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    add_user(&server, &["-@all", "+info", "+replicaof", "+psync", "+replconf", "+client|setname"]);
    let mut driver = Driver::with_access(server.addr, login(Some("hive"), PASSWORD));
    let run_id = driver.expect_run().await;
    let status = driver.expect_settings_checked().await;
    assert!(status.changed_settings.is_empty(), "{status:?}");
    assert!(status.warnings.iter().any(|it| it.contains("NOPERM")), "{status:?}");
    assert!(driver.promote_empty(run_id).await.has_backlog);

    server.query(&["ACL", "SETUSER", "hive", "-replicaof"]);
    let result = driver.order(run_id, RedisOrder::Detach).await;
    let is_denied = matches!(&result, Err(OrderError::Refused(text)) if text.contains("NOPERM"));
    assert!(is_denied, "{result:?}");
    server.query(&["ACL", "SETUSER", "hive", "-info"]);
    driver.expect_state(RedisState::Unusable).await;
}

#[tokio::test]
async fn clients_that_exceed_their_memory_do_not_evict_the_sidecar() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let connector = redis_settings(server.addr).connector(server.addr.into(), "");
    let connection = connector.connect().await.expect("a connection");
    // Redis 6.2 lacks the setting, and evicts nobody.
    let _ = server.try_query(&["CONFIG", "SET", "maxmemory-clients", "128kb"]);
    let reply = connection.query(&["SET", "a", &"x".repeat(1 << 20)]).await;
    assert_eq!(reply, RedisReply::Text("OK".to_owned()));
}

#[tokio::test]
async fn a_server_that_refuses_no_evict_is_asked_once() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::master(&binary);
        add_user(&server, &["-@all", "+info", "+client|setname"]);
        let access = login(Some("hive"), PASSWORD);
        let settings = RedisSettings { access, ..redis_settings(server.addr) };
        for _ in 0..3 {
            settings.connector(server.addr.into(), "").connect().await.expect(name);
        }
        assert_eq!(server.info_field("errorstat_NOPERM"), "count=1", "{name}");
    }
}

#[tokio::test]
async fn missing_permissions_for_markers_are_reported_with_the_command_that_grants_them() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::fenced(&binary);
        assert_eq!(check_marker_rights(&redis_settings(server.addr)).await, None, "{name}");
        add_user(&server, &["+@all", "-@pubsub"]);
        let access = login(Some("hive"), PASSWORD);
        let settings = RedisSettings { access, ..redis_settings(server.addr) };
        let reason = check_marker_rights(&settings).await.expect("the user may not publish");
        let command = &reason[reason.find("ACL SETUSER").expect("a command")..];
        server.query(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(check_marker_rights(&settings).await, None, "{name}: {command}");
    }
}

#[tokio::test]
async fn every_server_needs_exactly_the_documented_permissions() {
    for (name, binary) in tested_servers() {
        assert_needs_exactly_the_documented_permissions(name, &binary).await;
    }
}

async fn assert_needs_exactly_the_documented_permissions(name: &str, binary: &Path) {
    let rules = documented_acl_rules();
    assert_eq!(rules[0], "-@all");
    assert_eq!(denied_with(binary, &rules).await, [""; 0], "{name} needs more permissions");
    // The rules without `+` only limit the channels.
    for (rule, command) in rules.iter().filter_map(|rule| Some((rule, rule.strip_prefix('+')?))) {
        // Only the second connection of Valkey's dual-channel replication sends `SYNC`.
        if command == "sync" && !name.starts_with("valkey") {
            continue;
        }
        let other_rules: Vec<&str> = rules.iter().filter(|it| *it != rule).copied().collect();
        let denied = denied_with(binary, &other_rules).await;
        // Before 7.0, the log names a denied subcommand only by its first word.
        let first_word = command.split('|').next().expect("a word");
        let is_this_command = |it: &String| {
            it == command || it == first_word || (command == "@pubsub" && it.ends_with("publish"))
        };
        assert!(denied.iter().any(is_this_command), "{name} does not need {rule}: {denied:?}");
    }
}

/// Runs all commands of a node with these ACL rules until one is denied. Returns the denied ones.
async fn denied_with(binary: &Path, rules: &[&str]) -> Vec<String> {
    let (local, master) = (RedisServer::fenced(binary), RedisServer::master(binary));
    for server in [&local, &master] {
        add_user(server, rules);
        // Only Valkey has this setting.
        let _ = server.try_query(&["CONFIG", "SET", "dual-channel-replication-enabled", "yes"]);
    }
    let denied = || [denied_commands(&local), denied_commands(&master)].concat();
    // Each step of the commands has a limit of its own, which explains a failure better.
    let denial = wait::within_async("a denial", TIMEOUT * 5, async || !denied().is_empty());
    let outcome = tokio::select! {
        outcome = run_all_commands(&local, &master) => outcome,
        () = denial => Ok(()),
    };
    let denied = denied();
    assert!(!denied.is_empty() || outcome.is_ok(), "{outcome:?}");
    denied
}

/// Makes a node send every command that it knows, and makes its Redis replicate from `master`.
async fn run_all_commands(local: &RedisServer, master: &RedisServer) -> Result<(), OrderError> {
    let rescue_dir = temp_dir();
    let settings = RedisSettings {
        access: login(Some("hive"), PASSWORD),
        rescue: Some(Rescue { dir: rescue_dir.to_owned(), max_bytes: 1 << 30 }),
        ..redis_settings(local.addr)
    };
    // The commands of `--sync-replicas`.
    let _ = check_marker_rights(&settings).await;
    // The command of `--sentinel-announce master`. No client has this id. Redis checks the right
    // to `SHUTDOWN` before it refuses the argument.
    let mut client = local.client();
    for args in
        [&["AUTH", "hive", PASSWORD][..], &["CLIENT", "KILL", "ID", "999999"], &["SHUTDOWN", "x"]]
    {
        let _ = send(&mut client, args);
    }
    let mut driver = Driver::start(settings);
    let run_id = driver.expect_run().await;
    driver.expect_settings_checked().await;
    let promote = RedisOrder::Promote { was_empty: true };
    for order in [promote, RedisOrder::PauseWrites { ms: 100 }, RedisOrder::ResumeWrites] {
        driver.order(run_id, order).await?;
    }
    driver.redis.set_min_replicas(Target::Local, run_id, 0);
    driver.redis.serve_stale();

    driver.watch(master).await;
    driver.redis.check_sidecar(master.addr, NodeId::new(local.addr.ip, 6390));
    let is_result = |input: &Input| matches!(input, Input::SidecarChecked { .. }).then_some(());
    driver.expect("whether the master has a sidecar", is_result).await;
    driver.order(run_id, RedisOrder::Follow(master.addr)).await?;
    driver.expect_up("the link is up", |it| it.link_up).await;
    wait::until_async("the replica is online", async || master.info().contains("state=online"))
        .await;
    driver.order(run_id, RedisOrder::Rescue).await.map(drop)
}

/// The commands in the server's `ACL LOG`.
fn denied_commands(server: &RedisServer) -> Vec<String> {
    let Value::Array(entries) = server.query(&["ACL", "LOG"]) else { panic!("the log is a list") };
    let command = |entry| {
        let fields: Vec<(String, Value)> = redis::from_redis_value(entry).expect("pairs");
        let field = |key: &str| {
            let (_, value) = fields.iter().find(|(name, _)| name == key).expect(key);
            redis::from_redis_value::<String>(value.clone()).expect("text")
        };
        assert_eq!(field("username"), "hive");
        field("object")
    };
    entries.into_iter().map(command).collect()
}
