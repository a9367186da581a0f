//! `--users-file`: the local Redis has the users of the file, and no others.

use std::path::Path;

use hive_election::Input;
use hive_redis::RedisSettings;
use hive_status::problem::Code;
use hive_test_support::files::SecretMount;
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::{assert_text, has_words};
use hive_test_support::wait;
use redis::Connection;

use crate::harness::{Driver, PASSWORD, find, login};

const SHOP: &str = "user shop on password-file=shop ~shop:* &shop:* +@all -@dangerous\n";
const MAIL: &str = "user mail on >letter ~mail:* +@all\n";

/// A detached server, and a driver that logs in with the documented rights and `more_rights`.
fn start(binary: &Path, mount: &SecretMount, more_rights: &str) -> (RedisServer, Driver) {
    let rules = documented_acl_rules().join(" ");
    let flags = format!("--replicaof 127.0.0.1 1 --user hive on >{PASSWORD} {rules} {more_rights}");
    let server = RedisServer::start(binary, &flags.split_whitespace().collect::<Vec<_>>());
    server.config_set("replica-serve-stale-data", "no");
    let driver = Driver::start(RedisSettings {
        access: login(Some("hive"), PASSWORD),
        users_file: Some(mount.path("users.acl")),
        ..redis_settings(server.addr)
    });
    (server, driver)
}

const USER_RIGHTS: &str = "+acl|setuser +acl|deluser";

fn log_in(server: &RedisServer, user: &str, password: &str) -> Option<Connection> {
    let mut connection = server.client();
    send(&mut connection, &["AUTH", user, password]).ok().map(|_| connection)
}

/// Whether the node may be ready and become master although other nodes could take its place.
async fn is_eligible(driver: &mut Driver, server: &RedisServer) -> bool {
    driver.redis.probe_own_address(server.addr);
    let allowed = |input: &Input| match input {
        Input::ReplicationAccess { allowed, .. } => Some(*allowed),
        _ => None,
    };
    driver.expect("the own address is probed", allowed).await
}

#[test]
fn users_follow_the_file_on_every_server() {
    let run = |binary: &Path| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(users_follow_the_file(binary));
    };
    std::thread::scope(|scope| {
        for (_, binary) in tested_servers() {
            scope.spawn(move || run(&binary));
        }
    });
}

async fn users_follow_the_file(binary: &Path) {
    let mount = SecretMount::new(&[("users.acl", &format!("{SHOP}{MAIL}")), ("shop", "old")]);
    let (mut server, mut driver) = start(binary, &mount, USER_RIGHTS);
    driver.expect_run().await;
    let mut shop = log_in(&server, "shop", "old").expect("users exist before the election starts");
    assert!(log_in(&server, "mail", "letter").is_some());
    assert!(
        send(&mut shop, &["PUBLISH", "mail:a", "1"]).is_err_and(|it| it.code() == Some("NOPERM"))
    );

    server.query(&["ACL", "SETUSER", "by-hand", "on", "nopass"]);
    mount.swap(&[("users.acl", SHOP), ("shop", "new\nold\n")]);
    wait::until_async("the new password works", async || log_in(&server, "shop", "new")).await;
    wait::until_async("mail is removed", async || log_in(&server, "mail", "letter").is_none())
        .await;
    assert!(log_in(&server, "shop", "old").is_some(), "both passwords work");
    assert!(log_in(&server, "by-hand", "any").is_none());
    assert!(send(&mut shop, &["AUTH", "shop", "new"]).is_ok(), "the client stays connected");

    let bad = format!("{MAIL}\nuser shop on >typo +gte\n");
    mount.swap(&[("users.acl", &bad), ("shop", "new")]);
    let problem = driver.expect_problem(Code::UsersFile).await;
    assert!(has_words(&problem, &["3", "shop", "+gte"]), "{problem}");
    for is_restarted in [false, true] {
        if is_restarted {
            let before = driver.expect_run().await;
            server.restart();
            driver.expect_up("a new process", |info| info.run_id != before).await;
        }
        let users: Vec<String> = redis::from_redis_value(server.query(&["ACL", "USERS"])).unwrap();
        assert_eq!(users, ["default", "hive", "shop"], "restarted: {is_restarted}");
        assert!(log_in(&server, "shop", "old").is_some(), "restarted: {is_restarted}");
        assert!(is_eligible(&mut driver, &server).await);
    }
}

/// A rollout stops at such a node, and the old nodes keep serving all users.
#[tokio::test]
async fn a_new_node_with_a_bad_file_has_the_good_lines_and_lets_others_lead() {
    let Some(binary) = find_redis() else { return };
    let bad = format!("{MAIL}user shop on >open sesame\n");
    let mount = SecretMount::new(&[("users.acl", &bad), ("shop", "old")]);
    let with_older_user = format!("{USER_RIGHTS} --user older on >word");
    let (server, mut driver) = start(&binary, &mount, &with_older_user);
    driver.expect_run().await;
    assert!(log_in(&server, "mail", "letter").is_some());
    assert!(log_in(&server, "older", "word").is_some(), "a bad file removes nobody");
    assert!(!is_eligible(&mut driver, &server).await);
    let problem = driver.status().unreachable_problem.expect("a problem");
    assert!(problem.code == Code::UsersMissing && problem.contains("line 2"), "{problem}");
    assert!(!format!("{:?}", driver.status()).contains("sesame"), "{problem}");

    // A sidecar that restarts beside a Redis with users leaves them alone.
    server.query(&["ACL", "SETUSER", "mail", ">second"]);
    let settings = driver.redis.settings().clone();
    let mut restarted = Driver::start(settings);
    restarted.expect_problem(Code::UsersFile).await;
    assert!(log_in(&server, "mail", "second").is_some());
    assert!(is_eligible(&mut restarted, &server).await);

    mount.swap(&[("users.acl", SHOP), ("shop", "old")]);
    driver.expect_status("the file is applied", |it| it.users_problem.is_none()).await;
    assert!(is_eligible(&mut driver, &server).await);
    assert!(find(&driver.status().problems, Code::UsersFile).is_none());
}

#[tokio::test]
async fn missing_rights_are_named() {
    let Some(binary) = find_redis() else { return };
    let mount = SecretMount::new(&[("users.acl", MAIL)]);
    let (_server, mut driver) = start(&binary, &mount, &USER_RIGHTS.replace('+', "-"));
    driver.expect_run().await;
    let problem = driver.status().users_problem.expect("a problem");
    assert!(problem.contains(USER_RIGHTS), "{problem}");
}

#[tokio::test]
async fn a_rule_that_cancels_the_password_lets_nobody_in() {
    let Some(binary) = find_redis() else { return };
    let file = "user shop on password-file=shop nopass ~* +@all\n";
    let mount = SecretMount::new(&[("users.acl", file), ("shop", "old")]);
    let (server, mut driver) = start(&binary, &mount, USER_RIGHTS);
    driver.expect_run().await;
    assert!(log_in(&server, "shop", "a guess").is_none());
    let problem = driver.status().users_problem.expect("a problem");
    assert_text("password_cancelled", problem);
}

#[tokio::test]
async fn the_file_that_redis_saves_is_applied_and_changes_by_hand_are_undone() {
    let Some(binary) = find_redis() else { return };
    let saved = SecretMount::new(&[("users.acl", "user hive on >other +info\n")]);
    let path = saved.path("users.acl");
    let old = RedisServer::start(&binary, &["--aclfile", &path.to_string_lossy()]);
    old.query(&["ACL", "SETUSER", "mail", "on", ">letter", "~mail:*", "+@all"]);
    old.query(&["ACL", "SAVE"]);
    let (server, mut driver) = start(&binary, &saved, USER_RIGHTS);
    driver.expect_run().await;
    assert!(driver.status().users_problem.is_none(), "{:?}", driver.status().users_problem);
    assert!(log_in(&server, "hive", "other").is_none(), "the user of the hive is not changed");
    let mut mail = log_in(&server, "mail", "letter").expect("the saved hash works");

    server.query(&["ACL", "SETUSER", "mail", "nopass"]);
    server.query(&["ACL", "SETUSER", "by-hand", "on", "nopass"]);
    wait::until_async("the changes are undone", async || {
        ["mail", "by-hand"].iter().all(|user| log_in(&server, user, "a guess").is_none())
    })
    .await;
    assert!(send(&mut mail, &["AUTH", "mail", "letter"]).is_ok(), "the client stays connected");
}
