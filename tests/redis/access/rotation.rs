//! Passwords and certificates change in their files while the hive runs, and no connection is cut.

use std::path::Path;
use std::time::SystemTime;

use hive_election::{RedisOrder, RedisState, Target};
use hive_redis::client::{AccessSettings, PasswordSource, RedisAccess, TlsFiles};
use hive_redis::{LocalRedisStatus, RedisSettings};
use hive_secrets::RELOAD_INTERVAL;
use hive_test_support::certificates::{
    CertFiles, CertificateAuthority, SERVER_NAME, cert_file_contents,
};
use hive_test_support::files::SecretMount;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{PORT, RedisServer};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use redis::Value;

use crate::access::{master_of, system_redis};

const RIGHTS: &str = "+info +replicaof +config|get +config|set +client|setname +client|list \
                      +client|pause +client|unpause +psync +replconf";

fn add_password(server: &RedisServer, password: &str) {
    let rule = format!("ACL SETUSER hive on >{password} -@all {RIGHTS}");
    server.query(&rule.split_whitespace().collect::<Vec<_>>());
}

fn remove_password(server: &RedisServer, password: &str) {
    server.query(&["ACL", "SETUSER", "hive", &format!("<{password}")]);
}

fn masterauth(server: &RedisServer) -> String {
    let Value::Array(pair) = server.query(&["CONFIG", "GET", "masterauth"]) else {
        panic!("no pair")
    };
    redis::from_redis_value(pair[1].clone()).expect("text")
}

/// Connections of hives to this server that are no short ones.
fn persistent_connection_ids(server: &RedisServer) -> String {
    let list: String = redis::from_redis_value(server.query(&["CLIENT", "LIST"])).expect("text");
    let hives = list.lines().filter(|line| {
        line.contains(" name=redis-hive-test ") || line.contains(" name=redis-hive-watch-test ")
    });
    let id = |line: &str| line.split(' ').next().unwrap_or_default().to_owned();
    hives.map(id).collect::<Vec<_>>().join(" ")
}

fn driver_with_password_file(file: &SecretMount, server: &RedisServer) -> RedisDriverHarness {
    let password = PasswordSource::File(file.path("password"));
    let access_settings = AccessSettings { username: Some("hive".into()), password, tls: None };
    let access = RedisAccess::open(access_settings).expect("a good file");
    RedisDriverHarness::start(RedisSettings { access, ..redis_settings(server.addr) })
}

fn tls_files(mount: &SecretMount) -> Option<TlsFiles> {
    let files = CertFiles::in_dir(mount.dir());
    Some(TlsFiles {
        ca: files.ca,
        pair: Some((files.cert, files.key)),
        server_name: Some(SERVER_NAME.to_owned()),
    })
}

fn tls_access(mount: &SecretMount) -> RedisAccess {
    let settings = AccessSettings { tls: tls_files(mount), ..AccessSettings::default() };
    RedisAccess::open(settings).expect("good files")
}

fn access_problems(driver: &RedisDriverHarness) -> Vec<String> {
    driver
        .redis
        .settings()
        .access
        .problems(SystemTime::now())
        .into_iter()
        .map(String::from)
        .collect()
}

/// The file comes before the servers accept what is in it, then one server, then the master: the old
/// password serves as long, is forgotten then, and nothing is ever cut.
#[tokio::test]
async fn a_password_is_changed_in_two_steps_without_a_cut_connection() {
    let Some(binary) = system_redis() else { return };
    let (own, master) = (RedisServer::fenced(&binary), RedisServer::master(&binary));
    [&own, &master].into_iter().for_each(|server| add_password(server, "old-password"));
    let file = SecretMount::new(&[("password", "old-password\n")]);
    let mut driver = driver_with_password_file(&file, &own);
    let run_id = driver.expect_up("the local Redis", |_| true).await.run_id;
    driver.redis.watch(Some(master_of(&master)));
    driver.expect_watched("the master", |state| matches!(state, RedisState::Up(_))).await;
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Follow(master.addr));
    driver.expect_order_result(1).await.expect("it follows");
    driver.expect_up("the link is up", |it| it.link_up).await;
    wait::until_async("masterauth is set", async || masterauth(&own) == "old-password").await;
    let before = (persistent_connection_ids(&own), persistent_connection_ids(&master));

    file.swap(&[("password", "new-password\n")]);
    wait::until_async("both refuse it", async || access_problems(&driver).len() == 2).await;
    let reported = access_problems(&driver);
    assert!(
        reported.iter().all(|it| it.contains("WRONGPASS") && !it.contains("new-password")),
        "{reported:?}"
    );
    assert!(driver.redis.settings().access.metrics().refused);
    // What is opened meanwhile is opened with the old one.
    driver.wait_reachable(own.addr).await;

    add_password(&own, "new-password");
    wait::until_async("the local Redis takes it", async || access_problems(&driver).len() == 1)
        .await;
    assert_eq!(masterauth(&own), "old-password", "the master would refuse the new one");
    add_password(&master, "new-password");
    wait::until_async("both take it", async || access_problems(&driver).is_empty()).await;
    assert!(!driver.redis.settings().access.metrics().refused);
    wait::until_async("replicas use it", async || masterauth(&own) == "new-password").await;

    [&own, &master].into_iter().for_each(|server| remove_password(server, "old-password"));
    driver.drain_inputs();
    driver.expect_up("the link was never down", |it| it.link_up).await;
    driver.expect_watched("the master goes on", |state| matches!(state, RedisState::Up(_))).await;
    assert_eq!(
        (persistent_connection_ids(&own), persistent_connection_ids(&master)),
        before,
        "the connections are the same"
    );
    assert_eq!(master.section_field("stats", "sync_full"), "1");

    // A link that breaks now comes back with the new password, and needs no copy.
    master.query(&["CLIENT", "KILL", "TYPE", "replica"]);
    wait::until_async("it is back", async || {
        master.section_field("stats", "sync_partial_ok") != "0"
    })
    .await;
    assert_eq!(master.section_field("stats", "sync_full"), "1");
    driver.wait_reachable(master.addr).await;
}

/// A server that knows the old password, and a hive beside it that has this password file.
async fn start_with_passwords(
    binary: &Path,
    passwords: &str,
) -> (SecretMount, RedisServer, RedisDriverHarness) {
    let server = RedisServer::fenced(binary);
    add_password(&server, "old-password");
    let file = SecretMount::new(&[("password", passwords)]);
    let mut driver = driver_with_password_file(&file, &server);
    driver.expect_up("the server", |_| true).await;
    (file, server, driver)
}

/// A hive that starts in the middle of a change knows the file only. What it had to begin with is told,
/// and left as soon as the server takes the first line.
#[tokio::test]
async fn of_several_passwords_the_first_that_is_accepted_is_used() {
    let Some(binary) = system_redis() else { return };
    let (_file, server, mut driver) =
        start_with_passwords(&binary, "new-password\nold-password\n").await;
    wait::until_async("replicas use it", async || masterauth(&server) == "old-password").await;
    let reported = access_problems(&driver);
    assert!(
        reported.len() == 1 && reported[0].contains("refuses the first password"),
        "{reported:?}"
    );
    let before = persistent_connection_ids(&server);

    add_password(&server, "new-password");
    wait::until_async("replicas use it", async || masterauth(&server) == "new-password").await;
    remove_password(&server, "old-password");
    assert_eq!(access_problems(&driver), [""; 0]);
    driver.drain_inputs();
    driver.expect_up("it goes on", |_| true).await;
    assert_eq!(persistent_connection_ids(&server), before, "the connection is the same");
}

/// What a trial of what is in use says is taken back by the next one that goes well.
#[tokio::test]
async fn failing_new_connections_are_reported_until_they_work() {
    let Some(binary) = system_redis() else { return };
    let (_file, server, driver) =
        start_with_passwords(&binary, "new-password\nold-password\n").await;
    let reported = |text: &'static str| {
        let driver = &driver;
        async move {
            wait::until_async(text, async || {
                let reported = access_problems(driver);
                reported.len() == 1 && reported[0].contains(text)
            })
            .await;
        }
    };
    reported("refuses the first password").await;
    remove_password(&server, "old-password");
    reported("would fail: WRONGPASS").await;
    add_password(&server, "old-password");
    reported("refuses the first password").await;
    add_password(&server, "new-password");
    wait::until_async("nothing is left to say", async || access_problems(&driver).is_empty()).await;
}

#[tokio::test]
async fn a_broken_file_changes_nothing_and_is_reported() {
    let Some(binary) = system_redis() else { return };
    let (file, server, mut driver) = start_with_passwords(&binary, "old-password\n").await;
    file.swap(&[("password", "\n")]);
    wait::until_async("it is told", async || {
        access_problems(&driver).iter().any(|it| it.starts_with("--redis-password-file"))
    })
    .await;
    // It is told when it was found broken twice.
    let broken = driver.redis.settings().access.metrics();
    assert!(broken.since_read >= Some(RELOAD_INTERVAL), "{broken:?}");
    driver.wait_reachable(server.addr).await;
    file.swap(&[("password", "old-password\n")]);
    wait::until_async("it is mended", async || access_problems(&driver).is_empty()).await;
    let after_repair = driver.redis.settings().access.metrics();
    assert!(
        after_repair.since_read < broken.since_read
            && after_repair.since_change > broken.since_change,
        "{after_repair:?}"
    );
}

/// How often a command was given to this server.
fn command_calls(server: &RedisServer, command: &str) -> u64 {
    let stats = server.section_field("commandstats", &format!("cmdstat_{command}"));
    let calls = stats.strip_prefix("calls=").and_then(|rest| rest.split(',').next());
    calls.map_or(0, |calls| calls.parse().expect("a number"))
}

/// The server refuses what is new, and cannot read its own files: it is told once, with measure, and no
/// longer than it is so.
#[tokio::test]
async fn a_server_is_let_read_its_certificates_once_for_each_change() {
    let Some(binary) = system_redis() else { return };
    let authority = CertificateAuthority::new("test CA");
    let identity = authority.identity(&[]);
    let good = cert_file_contents(&authority.pem, &identity);
    let with = |password| [&good[..], &[("password", password)]].concat();
    let (server_files, hive_files) =
        (SecretMount::new(&good), SecretMount::new(&with("old-password\n")));
    let server =
        RedisServer::with_tls(&binary, &CertFiles::in_dir(server_files.dir()).redis_flags(PORT));
    add_password(&server, "old-password");
    let password = PasswordSource::File(hive_files.path("password"));
    let access_settings =
        AccessSettings { username: Some("hive".into()), password, tls: tls_files(&hive_files) };
    let access = RedisAccess::open(access_settings).expect("good files");
    let mut driver =
        RedisDriverHarness::start(RedisSettings { access, ..redis_settings(server.addr) });
    driver.expect_up("the server", |_| true).await;
    wait::until_async("its settings are put right", async || !masterauth(&server).is_empty()).await;
    driver.expect_status("the run", |it| it.run_id.is_some()).await;
    let before = command_calls(&server, "config|set");

    server_files.swap(&[good[0], ("cert.pem", "none"), ("key.pem", "none")]);
    hive_files.swap(&with("new-password\n"));
    let unread = |it: &LocalRedisStatus| {
        it.problems.iter().any(|it| it.contains("could not reload its certif"))
    };
    driver.expect_status("it cannot read them", unread).await;
    let tried = command_calls(&server, "auth");
    wait::until_async("it is tried again", async || command_calls(&server, "auth") > tried + 1)
        .await;
    assert_eq!(command_calls(&server, "config|set"), before + 1);

    server_files.swap(&good);
    hive_files.swap(&with("old-password\n"));
    let redis_status = driver.expect_status("it can", |it| !unread(it)).await;
    assert!(
        !redis_status.warnings.iter().any(|it| it.contains("certificates")),
        "{redis_status:?}"
    );
    wait::until_async("nothing is left to say", async || access_problems(&driver).is_empty()).await;
}

/// First both CAs, then the new certificates, then only the new CA, as docs/security.md says. The
/// server reads its own files again because the hive lets it.
#[tokio::test]
async fn certificates_are_changed_without_a_cut_connection() {
    let Some(binary) = system_redis() else { return };
    let (old, new) = (CertificateAuthority::new("old CA"), CertificateAuthority::new("new CA"));
    let (first, second) = (old.identity(&[]), new.identity(&[]));
    let mount = SecretMount::new(&cert_file_contents(&old.pem, &first));
    let server = RedisServer::with_tls(&binary, &CertFiles::in_dir(mount.dir()).redis_flags(PORT));
    let mut driver = RedisDriverHarness::start(RedisSettings {
        access: tls_access(&mount),
        ..redis_settings(server.addr)
    });
    driver.expect_up("the server", |_| true).await;
    let before = persistent_connection_ids(&server);

    // Others that trust and show only what belongs to the new CA.
    let other = SecretMount::new(&cert_file_contents(&new.pem, &second));
    let both = format!("{}{}", old.pem, new.pem);
    let steps = [
        cert_file_contents(&both, &first),
        cert_file_contents(&both, &second),
        cert_file_contents(&new.pem, &second),
    ];
    for (number, step) in (1..).zip(steps) {
        mount.swap(&step);
        let is_stable = || driver.redis.settings().access.accepted_generation();
        wait::until_async("the change is in use", async || is_stable() == Some(number)).await;
        assert_eq!(access_problems(&driver), [""; 0]);
    }
    let mut late = RedisDriverHarness::start(RedisSettings {
        access: tls_access(&other),
        node_name: "late".to_owned(),
        ..redis_settings(server.addr)
    });
    late.expect_up("the server shows the new certificate and takes the new one", |_| true).await;
    assert_eq!(persistent_connection_ids(&server), before, "the connection is the same");

    // Files that do not belong together change nothing.
    let broken =
        [("ca.pem", new.pem.as_str()), ("cert.pem", &second.cert), ("key.pem", &first.key)];
    mount.swap(&broken);
    wait::until_async("it is told", async || {
        access_problems(&driver)
            .iter()
            .any(|it| it.starts_with("--redis-key: ") && it.contains("key.pem does not belong"))
    })
    .await;
    driver.wait_reachable(server.addr).await;
}
