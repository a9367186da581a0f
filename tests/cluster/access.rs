//! Whole hives whose Redis servers are locked: a user with few rights, TLS, and both of them changed
//! while clients write.

use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::thread::JoinHandle;

use hive_test_support::certificates::{
    CertFiles, CertificateAuthority, Identity, cert_file_contents,
};
use hive_test_support::client::connect;
use hive_test_support::files::{SecretMount, repo_root};
use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys, put_with_retry, write_keys};
use hive_test_support::prerequisites::{find_redis, skip};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::WriterGroup;
use redis::{ClientTlsConfig, RedisResult, TlsCertificates};
use redis_hive::cli::dev::nodes::{NodePart, REDIS_PORT};
use serde_json::Value;

use super::asks::switch_over;

/// The rights that docs/security.md names.
fn documented_acl_rules() -> Vec<String> {
    let page = repo_root().join("docs/security.md");
    let text = std::fs::read_to_string(page).expect("the page");
    let prefix = "ACL SETUSER hive on >PASSWORD ";
    let line = text.lines().find_map(|line| line.trim().strip_prefix(prefix)).expect("the rule");
    line.split(' ').map(str::to_owned).collect()
}

/// Three hives with a user of their own, whose password is in this file. Clients need none.
fn hive_with_acl_user(file: &SecretMount, password: &str) -> Option<TestHive> {
    let mut user: Vec<String> = ["--user", "hive", "on"].map(str::to_owned).to_vec();
    user.push(format!(">{password}"));
    user.extend(documented_acl_rules());
    let path = file.path("password").to_string_lossy().into_owned();
    TestHive::with_options(3, |options| {
        options.redis_args = user;
        options.sidecar_args =
            vec!["--redis-username=hive".into(), format!("--redis-password-file={path}")];
    })
}

/// Asks a Redis past its sidecar.
#[track_caller]
pub fn query_redis(hive: &TestHive, host: u8, args: &[&str]) -> redis::Value {
    let mut connection = hive.connect(hive.redis_addr(host)).expect("its Redis");
    let mut command = redis::Cmd::new();
    args.iter().for_each(|arg| {
        command.arg(*arg);
    });
    command.query(&mut connection).unwrap_or_else(|error| panic!("{args:?}: {error}"))
}

fn masterauth(hive: &TestHive, host: u8) -> String {
    let redis::Value::Array(pair) = query_redis(hive, host, &["CONFIG", "GET", "masterauth"])
    else {
        panic!("no pair")
    };
    redis::from_redis_value(pair[1].clone()).expect("text")
}

/// What a node says is wrong with its password and certificates.
fn access_problems(hive: &TestHive, host: u8) -> Option<Vec<String>> {
    let problems = hive.status(host)?["problems"].as_array()?.clone();
    let text = |it: &Value| it.as_str().map(str::to_owned);
    let ours =
        |it: &String| it.contains("--redis-") || it.contains("does not accept the new content");
    Some(problems.iter().filter_map(text).filter(ours).collect())
}

/// Waits until the hive of every node is content with what is in its files.
#[track_caller]
fn wait_for_no_access_problems(hive: &TestHive, hosts: &[u8]) {
    wait::until("no hive has a word about its files", || {
        hosts.iter().all(|host| access_problems(hive, *host).is_some_and(|it| it.is_empty()))
    });
}

/// Waits until every hive has taken so many changes of its files into use.
#[track_caller]
fn wait_for_reloads(hive: &mut TestHive, hosts: &[u8], count: usize) {
    for host in hosts {
        wait::until("the change is in use", || {
            let log = hive.sidecar_log(*host);
            log.matches("credentials_accepted").count() >= count
        });
    }
}

/// Breaks all replication links; they come back without a full copy.
#[track_caller]
fn break_replication_links(hive: &TestHive, master: u8) {
    let (full_syncs, partials) = (hive.info_counter(master, "sync_full"), "sync_partial_ok");
    let before = hive.info_counter(master, partials);
    query_redis(hive, master, &["CLIENT", "KILL", "TYPE", "replica"]);
    wait::until("both replicas are back", || hive.info_counter(master, partials) >= before + 2);
    assert_eq!(hive.info_counter(master, "sync_full"), full_syncs, "a full copy was made");
}

#[track_caller]
fn assert_no_failover(hive: &mut TestHive, before: Agreement) {
    hive.assert_stable_as(before);
}

/// With exactly the rights of docs/security.md: start, planned change, failover, and a Redis that
/// comes back. No server has ever denied the hive's user anything.
#[test]
fn the_documented_acl_rules_suffice_for_a_sidecar() {
    let file = SecretMount::new(&[("password", "sesame\n")]);
    let Some(mut hive) = hive_with_acl_user(&file, "sesame") else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 200, 2);
    let moved = switch_over(&mut hive, before);
    hive.kill(moved.master, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    hive.restart(moved.master, NodePart::Both).expect("revive");
    hive.wait_until_stable();
    assert_has_keys(&hive, after.leader, &[1, 2, 3], &keys);
    for host in 1..=3 {
        let denied = query_redis(&hive, host, &["ACL", "LOG"]);
        assert_eq!(denied, redis::Value::Array(Vec::new()), "node {host}");
    }
}

/// The Secret comes first, the servers learn of it later: the old password serves as long. Then the
/// old one is dropped, links break, and the master dies.
#[test]
fn a_password_is_changed_while_clients_write() {
    let file = SecretMount::new(&[("password", "old-password\n")]);
    let Some(mut hive) = hive_with_acl_user(&file, "old-password") else { return };
    let before = hive.wait_until_stable();
    let hosts = [1, 2, 3];
    let writers = WriterGroup::start(&hive, "w", &hosts, 6);
    file.swap(&[("password", "new-password\n")]);
    for host in hosts {
        wait::until("it is told that the new password comes too early", || {
            let problems = access_problems(&hive, host)?;
            problems.iter().any(|it| it.contains("does not accept the new content")).then_some(())
        });
    }
    writers.wait_for(20);
    for host in hosts {
        query_redis(&hive, host, &["ACL", "SETUSER", "hive", ">new-password"]);
    }
    wait_for_no_access_problems(&hive, &hosts);
    for host in hosts {
        wait::until("replicas log in with the new one", || {
            masterauth(&hive, host) == "new-password"
        });
    }
    for host in hosts {
        query_redis(&hive, host, &["ACL", "SETUSER", "hive", "<old-password"]);
    }
    writers.wait_for(20);
    break_replication_links(&hive, before.master);
    writers.wait_for(20);
    let (keys, errors, _) = writers.stop();
    assert_eq!(errors, 0, "no client noticed");
    assert_no_failover(&mut hive, before);
    assert_all_have_keys(&mut hive, before.leader, &keys);
    // And what counts in the end: with the new one alone the next master is found.
    hive.kill(before.master, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    put_with_retry(&hive, after.leader, "after", "written");
    for host in hosts {
        let log = hive.sidecar_log(host);
        assert!(!log.contains("old-password") && !log.contains("new-password"), "node {host}");
    }
}

/// A hive of servers that speak nothing but TLS, and the files that both sides read.
pub struct TlsHive {
    pub hive: TestHive,
    pub mount: SecretMount,
    pub addresses: Vec<IpAddr>,
}

impl TlsHive {
    pub fn start(authority: &CertificateAuthority) -> Option<TlsHive> {
        if !supports_tls(&find_redis()?) {
            skip("this server was built without TLS");
            return None;
        }
        let mount = SecretMount::new(&[("ca.pem", ""), ("cert.pem", ""), ("key.pem", "")]);
        let files = CertFiles::in_dir(mount.dir());
        let mut hive = TestHive::empty(|options| {
            options.redis_args = files.redis_flags(REDIS_PORT);
            options.sidecar_args = files.sidecar_flags();
        })?;
        let addresses: Vec<IpAddr> = (1..=3).map(|host| hive.ip(host).into()).collect();
        let identity = authority.identity(&addresses);
        mount.swap(&cert_file_contents(&authority.pem, &identity));
        hive.use_tls(client_certificates(&authority.pem, &identity));
        (1..=3).for_each(|host| hive.start(host).expect("start a node"));
        hive.wait_until_stable();
        Some(TlsHive { hive, mount, addresses })
    }
}

/// Whether this server could speak TLS: then it misses a certificate, else it does not know what that is.
pub fn supports_tls(server: &Path) -> bool {
    let ran = Command::new(server).args(["--port", "0", "--tls-port", "1"]).output();
    let stdout = ran.expect("the server runs").stdout;
    String::from_utf8_lossy(&stdout).contains("No tls-cert-file configured")
}

/// What a client trusts and shows.
pub fn client_certificates(ca: &str, identity: &Identity) -> TlsCertificates {
    let (client_cert, client_key) = (identity.cert.clone().into(), identity.key.clone().into());
    let client_tls = Some(ClientTlsConfig { client_cert, client_key });
    TlsCertificates { client_tls, root_cert: Some(ca.as_bytes().to_vec()) }
}

type BlockedClient = JoinHandle<RedisResult<redis::Value>>;

/// Two clients at each node wait at the master: one for a list, one for a stream.
fn block_clients(hive: &TestHive, master: u8) -> Vec<BlockedClient> {
    let commands = ["BLPOP list 0", "XREAD BLOCK 0 STREAMS stream $"];
    let clients = (1..=3).flat_map(|host| commands.map(|command| (host, command)));
    let block = |(host, command): (u8, &str)| {
        let mut client =
            hive.login().with_timeout(6 * TIMEOUT).connect(hive.write_addr(host)).expect("connect");
        let mut request = redis::Cmd::new();
        request.arg(command.split(' ').collect::<Vec<_>>());
        std::thread::spawn(move || request.query(&mut client))
    };
    let blocked: Vec<_> = clients.map(block).collect();
    wait::until("all are blocked", || {
        hive.info_counter(master, "blocked_clients") == blocked.len() as u64
    });
    blocked
}

/// No client has received an error of Redis, such as `-UNBLOCKED`.
fn assert_cut_or_continued(hive: &TestHive, blocked: Vec<BlockedClient>) {
    wait::until("no client waits any more", || {
        let mut wake = redis::pipe();
        wake.cmd("RPUSH").arg(&["list", "item"]).cmd("XADD").arg(&["stream", "*", "a", "b"]);
        wake.exec(&mut hive.connect(hive.write_addr(1)).ok()?).ok()?;
        blocked.iter().all(JoinHandle::is_finished).then_some(())
    });
    for client in blocked {
        if let Err(error) = client.join().expect("the client") {
            assert!(error.is_io_error() && !error.is_timeout(), "{error}");
        }
    }
}

/// Clients talk TLS through the write endpoint, which holds no certificate.
#[test]
fn servers_that_speak_nothing_but_tls_elect_copy_and_fail_over() {
    let Some(TlsHive { mut hive, mount: _mount, .. }) =
        TlsHive::start(&CertificateAuthority::new("CA"))
    else {
        return;
    };
    let before = hive.wait_until_stable();
    let plain = connect(hive.write_addr(before.leader), &hive.login().auth);
    assert!(plain.is_err(), "a plain client gets nowhere");
    let keys = write_keys(&hive, before.leader, "kept", 500, 2);
    let blocked = block_clients(&hive, before.master);
    let moved = switch_over(&mut hive, before);
    assert_cut_or_continued(&hive, blocked);
    assert_has_keys(&hive, before.leader, &[1, 2, 3], &keys);
    hive.kill(moved.master, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    put_with_retry(&hive, after.leader, "after", "written");
    hive.restart(moved.master, NodePart::Both).expect("revive");
    hive.wait_until_stable();
    assert_has_keys(&hive, after.leader, &[1, 2, 3], &keys);
}

/// Both CAs, then the new certificates, then the new CA alone.
#[test]
fn certificates_are_changed_while_clients_write() {
    let (old, new) = (CertificateAuthority::new("old CA"), CertificateAuthority::new("new CA"));
    let Some(TlsHive { mut hive, mount, addresses }) = TlsHive::start(&old) else { return };
    let before = hive.wait_until_stable();
    let hosts = [1, 2, 3];
    let writers = WriterGroup::start(&hive, "w", &hosts, 4);
    let (first, second) = (old.identity(&addresses), new.identity(&addresses));
    let both = format!("{}{}", old.pem, new.pem);
    let steps = [
        cert_file_contents(&both, &first),
        cert_file_contents(&both, &second),
        cert_file_contents(&new.pem, &second),
    ];
    for (count, step) in (1..).zip(steps) {
        mount.swap(&step);
        wait_for_reloads(&mut hive, &hosts, count);
        writers.wait_for(20);
    }
    // From here on only what belongs to the new CA counts, on all servers.
    hive.use_tls(client_certificates(&new.pem, &second));
    for host in hosts {
        let redis = wait::until("the server shows the new one", || {
            hive.connect(hive.redis_addr(host)).ok()
        });
        drop(redis);
    }
    break_replication_links(&hive, before.master);
    writers.wait_for(20);
    let (keys, errors, _) = writers.stop();
    assert_eq!(errors, 0, "no client noticed");
    wait_for_no_access_problems(&hive, &hosts);
    assert_no_failover(&mut hive, before);
    assert_all_have_keys(&mut hive, before.leader, &keys);
    hive.kill(before.master, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    put_with_retry(&hive, after.leader, "after", "written");
}
