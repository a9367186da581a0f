//! Passwords and certificates change in their files while a node runs, and no connection is closed.

use std::path::Path;
use std::time::{Instant, SystemTime};

use hive_election::RedisOrder;
use hive_redis::RedisSettings;
use hive_redis::client::{AccessSettings, PasswordSource, RedisAccess, TlsFiles};
use hive_secrets::RELOAD_INTERVAL;
use hive_status::problem::{Code, Problem};
use hive_test_support::certificates::{CertificateAuthority, cert_file_contents};
use hive_test_support::files::SecretMount;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, find_server};
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;

use crate::harness::{Driver, find, is_up, tls_files, tls_server};

const PERMISSIONS: &str = "+info +replicaof +config|get +config|set +client|setname +client|list \
                           +client|pause +client|unpause +psync +replconf";

fn add_password(server: &RedisServer, password: &str) {
    let command = format!("ACL SETUSER hive on >{password} -@all {PERMISSIONS}");
    server.query(&command.split_whitespace().collect::<Vec<_>>());
}

fn remove_password(server: &RedisServer, password: &str) {
    server.query(&["ACL", "SETUSER", "hive", &format!("<{password}")]);
}

/// The ids of the connections that the driver keeps to this server.
fn connection_ids(server: &RedisServer) -> Vec<String> {
    let is_persistent = |line: &&str| {
        line.contains(" name=redis-hive-test ") || line.contains(" name=redis-hive-watch-test ")
    };
    let list = server.client_list();
    let ids = list.lines().filter(is_persistent).filter_map(|line| line.split(' ').next());
    ids.map(str::to_owned).collect()
}

fn command_calls(server: &RedisServer, command: &str) -> u64 {
    let stats = server.section_field("commandstats", &format!("cmdstat_{command}"));
    let calls = stats.strip_prefix("calls=").and_then(|rest| rest.split(',').next());
    calls.map_or(0, |calls| calls.parse().expect("a number"))
}

/// A driver that logs in with the file `password` of `mount`.
fn driver_with_password_file(
    server: &RedisServer,
    mount: &SecretMount,
    tls: Option<TlsFiles>,
) -> Driver {
    let password = PasswordSource::File(mount.path("password"));
    let settings = AccessSettings { username: Some("hive".into()), password, tls };
    Driver::with_access(server.addr, RedisAccess::open(settings).expect("valid files"))
}

/// Starts a server that accepts `old-password`, and a driver with this password file.
async fn start_with_passwords(binary: &Path, file: &str) -> (SecretMount, RedisServer, Driver) {
    let server = RedisServer::fenced(binary);
    add_password(&server, "old-password");
    let mount = SecretMount::new(&[("password", file)]);
    let mut driver = driver_with_password_file(&server, &mount, None);
    driver.expect_run().await;
    (mount, server, driver)
}

fn access_problems(driver: &Driver) -> Vec<Problem> {
    driver.redis.settings().access.problems(SystemTime::now())
}

/// Waits until the problems of the credentials have exactly these codes, and returns the problems.
async fn expect_access_problems(driver: &Driver, codes: &[Code]) -> Vec<Problem> {
    wait::until_async(&format!("the problems are {codes:?}"), async || {
        let problems = access_problems(driver);
        let matches = problems.iter().map(|it| &it.code).eq(codes);
        if matches { Ok(problems) } else { Err(format!("{problems:?}")) }
    })
    .await
}

async fn expect_masterauth(server: &RedisServer, password: &str) {
    let description = format!("masterauth is {password}");
    wait::until_async(&description, async || server.config_get("masterauth") == password).await;
}

/// The new password is first in the file, then on the local Redis, and last on the master. The old
/// password stays in use until then.
#[tokio::test]
async fn a_password_is_changed_without_closing_a_connection() {
    let Some(binary) = find_redis() else { return };
    let master = RedisServer::master(&binary);
    add_password(&master, "old-password");
    let (mount, local, mut driver) = start_with_passwords(&binary, "old-password\n").await;
    let run_id = driver.expect_run().await;
    driver.watch(&master).await;
    driver.order(run_id, RedisOrder::Follow(master.addr)).await.expect("Redis follows");
    driver.expect_up("the link is up", |it| it.link_up).await;
    expect_masterauth(&local, "old-password").await;
    let connections = [&local, &master].map(connection_ids);

    mount.swap(&[("password", "new-password\n")]);
    for problem in expect_access_problems(&driver, &[Code::NewLoginRefused; 2]).await {
        assert!(problem.contains("WRONGPASS") && !problem.contains("new-password"), "{problem}");
    }
    assert!(driver.redis.settings().access.metrics().refused);
    // New connections fall back to the old password.
    driver.assert_reachable(local.addr).await;

    add_password(&local, "new-password");
    expect_access_problems(&driver, &[Code::NewLoginRefused]).await;
    assert_eq!(local.config_get("masterauth"), "old-password", "the master knows only this one");
    add_password(&master, "new-password");
    expect_access_problems(&driver, &[]).await;
    assert!(!driver.redis.settings().access.metrics().refused);
    expect_masterauth(&local, "new-password").await;

    remove_password(&local, "old-password");
    remove_password(&master, "old-password");
    driver.drain_inputs();
    driver.expect_up("the link is still up", |it| it.link_up).await;
    driver.expect_watched("the master is still up", is_up).await;
    assert_eq!([&local, &master].map(connection_ids), connections);
    assert_eq!(master.info_field("sync_full"), "1");

    // A link that breaks now comes back with the new password, and without a full sync.
    master.query(&["CLIENT", "KILL", "TYPE", "replica"]);
    wait::until_async("a partial sync", async || master.info_field("sync_partial_ok") != "0").await;
    assert_eq!(master.info_field("sync_full"), "1");
    driver.assert_reachable(master.addr).await;
}

/// A node that starts in the middle of a rotation has only the file. It reports that it uses a
/// later line, and changes to the first line as soon as the server accepts that.
#[tokio::test]
async fn of_several_passwords_the_first_that_is_accepted_is_used() {
    let Some(binary) = find_redis() else { return };
    let (_mount, server, mut driver) =
        start_with_passwords(&binary, "new-password\nold-password\n").await;
    expect_masterauth(&server, "old-password").await;
    expect_access_problems(&driver, &[Code::OldLoginUsed]).await;
    let connections = connection_ids(&server);

    add_password(&server, "new-password");
    expect_masterauth(&server, "new-password").await;
    remove_password(&server, "old-password");
    assert_eq!(access_problems(&driver), [""; 0]);
    driver.expect_polls(1).await;
    assert_eq!(connection_ids(&server), connections);
}

#[tokio::test]
async fn failing_new_connections_are_reported_until_they_work() {
    let Some(binary) = find_redis() else { return };
    let (_mount, server, driver) =
        start_with_passwords(&binary, "new-password\nold-password\n").await;
    expect_access_problems(&driver, &[Code::OldLoginUsed]).await;
    remove_password(&server, "old-password");
    let problems = expect_access_problems(&driver, &[Code::LoginEnds]).await;
    assert!(problems[0].contains("WRONGPASS"), "{problems:?}");
    add_password(&server, "old-password");
    expect_access_problems(&driver, &[Code::OldLoginUsed]).await;
    add_password(&server, "new-password");
    expect_access_problems(&driver, &[]).await;
}

#[tokio::test]
async fn an_invalid_file_changes_nothing_and_is_reported() {
    let Some(binary) = find_redis() else { return };
    let (mount, server, mut driver) = start_with_passwords(&binary, "old-password\n").await;
    mount.swap(&[("password", "\n")]);
    let problems = expect_access_problems(&driver, &[Code::FileUnusable]).await;
    assert!(problems[0].starts_with("--redis-password-file"), "{problems:?}");
    // A file is only reported after it was invalid twice in a row.
    let invalid = driver.redis.settings().access.metrics();
    assert!(invalid.since_read >= Some(RELOAD_INTERVAL), "{invalid:?}");
    driver.assert_reachable(server.addr).await;

    let repaired_at = Instant::now();
    mount.swap(&[("password", "old-password\n")]);
    expect_access_problems(&driver, &[]).await;
    let repaired = driver.redis.settings().access.metrics();
    assert!(repaired.since_read.is_some_and(|it| it <= repaired_at.elapsed()), "{repaired:?}");
    assert!(repaired.since_change > invalid.since_change, "{repaired:?}");
}

/// The server refuses the new password and cannot read its own files. The driver repeats the login,
/// but not the `CONFIG SET` that makes the server reload its certificates.
#[tokio::test]
async fn a_server_is_made_to_reload_its_certificates_once_for_each_change() {
    let Some(binary) = find_server("tls") else { return };
    let authority = CertificateAuthority::new("test CA");
    let identity = authority.identity(&[]);
    let valid = cert_file_contents(&authority.pem, &identity);
    let with_password = |password| [&valid[..], &[("password", password)]].concat();
    let server_files = SecretMount::new(&valid);
    let node_files = SecretMount::new(&with_password("old-password\n"));
    let server = tls_server(&binary, &server_files);
    add_password(&server, "old-password");
    let driver = driver_with_password_file(&server, &node_files, Some(tls_files(&node_files)));
    driver.expect_settings_checked().await;
    expect_masterauth(&server, "old-password").await;
    let config_sets = command_calls(&server, "config|set");

    server_files.swap(&[valid[0], ("cert.pem", "none"), ("key.pem", "none")]);
    node_files.swap(&with_password("new-password\n"));
    driver.expect_problem(Code::CertificatesUnread).await;
    let logins = command_calls(&server, "auth");
    wait::until_async("two more logins", async || command_calls(&server, "auth") >= logins + 2)
        .await;
    assert_eq!(command_calls(&server, "config|set"), config_sets + 1);

    server_files.swap(&valid);
    node_files.swap(&with_password("old-password\n"));
    let is_resolved = |problems: &[Problem]| find(problems, Code::CertificatesUnread).is_none();
    let status = driver.expect_status("the reload", |it| is_resolved(&it.problems)).await;
    assert!(is_resolved(&status.warnings), "{status:?}");
    expect_access_problems(&driver, &[]).await;
}

/// The steps of docs/operate/rotation.md: trust both CAs, use the new certificates, trust only the
/// new CA. The driver makes the server reload the same files.
#[tokio::test]
async fn certificates_are_changed_without_closing_a_connection() {
    let Some(binary) = find_server("tls") else { return };
    let tls_access = |mount: &SecretMount| {
        let settings = AccessSettings { tls: Some(tls_files(mount)), ..AccessSettings::default() };
        RedisAccess::open(settings).expect("valid files")
    };
    let (old_ca, new_ca) = (CertificateAuthority::new("old"), CertificateAuthority::new("new"));
    let (old, new) = (old_ca.identity(&[]), new_ca.identity(&[]));
    let mount = SecretMount::new(&cert_file_contents(&old_ca.pem, &old));
    let server = tls_server(&binary, &mount);
    let mut driver = Driver::with_access(server.addr, tls_access(&mount));
    driver.expect_run().await;
    let connections = connection_ids(&server);

    let both_cas = format!("{}{}", old_ca.pem, new_ca.pem);
    let steps = [(&both_cas, &old), (&both_cas, &new), (&new_ca.pem, &new)];
    for (generation, (ca, identity)) in (1..).zip(steps) {
        mount.swap(&cert_file_contents(ca, identity));
        wait::until_async("the new files are in use", async || {
            driver.redis.settings().access.accepted_generation() == Some(generation)
        })
        .await;
        assert_eq!(access_problems(&driver), [""; 0]);
    }
    // A node that starts now has never known the old CA.
    let late_files = SecretMount::new(&cert_file_contents(&new_ca.pem, &new));
    let mut late_driver = Driver::start(RedisSettings {
        access: tls_access(&late_files),
        node_name: "late".to_owned(),
        ..redis_settings(server.addr)
    });
    late_driver.expect_run().await;
    assert_eq!(connection_ids(&server), connections);

    // A key that does not belong to the certificate changes nothing.
    mount.swap(&[("ca.pem", &new_ca.pem), ("cert.pem", &new.cert), ("key.pem", &old.key)]);
    let problem = expect_access_problems(&driver, &[Code::FileUnusable]).await.remove(0);
    assert_text("key_of_another_certificate", problem);
    driver.assert_reachable(server.addr).await;
}
