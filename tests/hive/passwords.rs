//! Hives whose Redis servers require a login, and a change of the password at run time.

use std::collections::HashMap;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::client::{Auth, connect};
use hive_test_support::files::SecretMount;
use hive_test_support::hive::http_code;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry};
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::wait;
use hive_test_support::writer::WriterGroup;

use crate::helpers::checks::{
    assert_failover_works, assert_hive_works, assert_replicas_reconnect, assert_secret_not_leaked,
    wait_until_credentials_work,
};
use crate::helpers::hive::Hive;
use crate::helpers::problems::wait_for_problem;
use crate::helpers::servers::{config_get, query, query_redis};
use crate::helpers::switchover::switch_over;

/// Three nodes that log in as an ACL user with exactly the rules of `docs/reference/redis.md`.
/// Clients need no login.
fn hive_with_documented_user(password: &str) -> Option<(Hive, SecretMount)> {
    let user = format!("--user hive on >{password} {}", documented_acl_rules().join(" "));
    let mount = SecretMount::new(&[("password", &format!("{password}\n"))]);
    let file_flag = format!("--redis-password-file={}", mount.path("password").display());
    let hive = Hive::with_options(3, |options| {
        options.add_redis_args(&user.split(' ').collect::<Vec<_>>());
        options.add_flags(&["--redis-username=hive", &file_flag]);
    })?;
    Some((hive, mount))
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_hive_works_with_the_default_user_disabled() {
    let auth = Auth::User { name: "hive".into(), password: "correct-horse".into() };
    let Some(mut hive) = Hive::with_options(3, |options| options.auth = auth) else { return };
    assert_hive_works(&mut hive);
    assert_failover_works(&mut hive, "kept");
    assert_secret_not_leaked(&mut hive, "correct-horse");
}

/// No server denies the user anything in a start, a switchover, a failover or a restart.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_documented_acl_rules_suffice_for_a_sidecar() {
    let Some((mut hive, _mount)) = hive_with_documented_user("sesame") else { return };
    let before = hive.wait_until_stable();
    switch_over(&mut hive, before);
    let keys = assert_failover_works(&mut hive, "kept");
    assert_all_have_keys(&mut hive, 1, &keys);
    for host in 1..=3 {
        // The replication fence refuses a replica that reconnects to the old master.
        for entry in query_redis::<Vec<HashMap<String, String>>>(&hive, host, "ACL LOG") {
            let is_stream_user = entry["username"].starts_with("redis-hive-stream-");
            assert!(is_stream_user && entry["reason"] == "auth", "node {host}: {entry:?}");
        }
    }
}

/// The file changes before the servers know the new password, so the nodes keep using the old one.
/// Then the servers drop the old password, the replication links break, and the master dies.
#[test]
fn a_password_is_changed_while_clients_write() {
    let Some((mut hive, mount)) = hive_with_documented_user("old-password") else { return };
    let before = hive.wait_until_stable();
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 6);
    mount.swap(&[("password", "new-password\n")]);
    (1..=3).for_each(|host| wait_for_problem(&hive, host, Code::NewLoginRefused, ""));
    writers.wait_for(20);
    (1..=3).for_each(|host| query_redis(&hive, host, "ACL SETUSER hive >new-password"));
    wait_until_credentials_work(&hive);
    for host in 1..=3 {
        wait::until("replication uses the new password", || {
            config_get(&hive, hive.redis_addr(host), "masterauth").as_deref()
                == Some("new-password")
        });
    }
    (1..=3).for_each(|host| query_redis(&hive, host, "ACL SETUSER hive <old-password"));
    writers.wait_for(20);
    assert_replicas_reconnect(&hive, before.master);
    writers.wait_for(20);
    let written = writers.stop();
    written.assert_no_errors();
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, before.leader, &written.acked);

    hive.kill(before.master, NodePart::Both);
    let after = hive.wait_until_stable();
    put_with_retry(&hive, after.leader, "after", "written");
    for host in 1..=3 {
        let log = hive.sidecar_log(host);
        assert!(!log.contains("old-password") && !log.contains("new-password"), "node {host}");
    }
}

#[test]
fn users_of_a_file_exist_on_every_master_and_on_a_restarted_redis() {
    let shop = "user shop on password-file=shop ~* +@all\n";
    let mount = SecretMount::new(&[("users.acl", shop), ("shop", "sesame")]);
    let flag = format!("--users-file={}", mount.path("users.acl").display());
    let Some(mut hive) = Hive::with_flags(2, &[&flag]) else { return };
    let shop = Auth::User { name: "shop".into(), password: "sesame".into() };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    assert!(connect(hive.write_addr(follower), &shop).is_ok(), "the first master has the user");
    hive.kill(follower, NodePart::Redis);
    hive.restart(follower, NodePart::Redis);
    let before = hive.wait_until_stable();
    switch_over(&mut hive, before);
    assert!(connect(hive.write_addr(follower), &shop).is_ok(), "the new master has the user");

    mount.swap(&[("users.acl", "user shop on +gte\n")]);
    wait_for_problem(&hive, follower, Code::UsersFile, "line 1");
    let mut client = connect(hive.write_addr(follower), &shop).expect("the user is unchanged");
    // A rollout must stop at a new pod, which cannot get this user.
    hive.kill(before.master, NodePart::Both);
    hive.restart(before.master, NodePart::Both);
    wait_for_problem(&hive, before.master, Code::UsersMissing, "line 1");
    let readiness = || http_code(hive.ip(before.master), "/readyz");
    wait::holds_for("the new pod is not ready", Duration::from_secs(2), || readiness() != 200);
    mount.swap(&[("users.acl", "# No users.\n")]);
    wait::until("the new pod is ready", || readiness() == 200);
    wait::until("the client is disconnected", || query::<()>(&mut client, "PING").is_err());
    for host in 1..=2 {
        wait::until("the user is removed", || {
            let users: Vec<String> = query_redis(&hive, host, "ACL USERS");
            users.iter().all(|it| it == "default" || it.starts_with("redis-hive-stream-"))
        });
    }
}
