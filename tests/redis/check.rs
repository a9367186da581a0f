//! `redis-hive check` knows passwords, rights and TLS.

use std::path::Path;
use std::process::Command;

use hive_test_support::certificates::{
    CertFiles, CertificateAuthority, SERVER_NAME, cert_file_contents,
};
use hive_test_support::files::SecretMount;
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::prerequisites::installed_servers;
use hive_test_support::process;
use hive_test_support::redis_server::{PORT, RedisServer, send};
use redis_hive::cli::dev::nodes::BOOT_FENCE;

use crate::harness::system_redis;

/// What `check` says of the Redis at this place, with its lines joined.
fn run_check(server: &RedisServer, flags: &[String]) -> String {
    let output = Command::new(process::exe())
        .args(["check", "--peer=127.0.0.1:1", "--bind=127.0.0.1"])
        .args([format!("--advertise={}", server.addr.ip), format!("--redis={}", server.addr)])
        .args(flags)
        .env_clear()
        .output()
        .expect("it runs");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).expect("text");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// However the file was saved, and as one of several passwords while they change.
#[test]
fn every_way_to_save_the_password_is_accepted() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    server.query(&["CONFIG", "SET", "requirepass", "sesame"]);
    for (text, later) in [
        ("sesame\n", false),
        ("\u{feff}sesame\r\n", false),
        ("sesame\r", false),
        ("new\nsesame", true),
    ] {
        let mount = SecretMount::new(&[("password", text)]);
        let file = format!("--redis-password-file={}", mount.path("password").display());
        let report = run_check(&server, &[file]);
        assert!(report.contains("ok redis Redis"), "{text:?}: {report}");
        assert_eq!(report.contains("refuses the first password"), later, "{text:?}: {report}");
    }
}

/// They are part of the password, as in Redis, but often a mistake.
#[test]
fn a_hash_and_outer_blanks_in_a_password_are_accepted_with_a_warning() {
    let Some(binary) = system_redis() else { return };
    for (password, warning) in [
        ("#abc", "begins with `#`"),
        (" abc", "begins or ends with a blank"),
        ("abc ", "begins or ends with a blank"),
    ] {
        let server = RedisServer::master(&binary);
        server.query(&["CONFIG", "SET", "requirepass", password]);
        let mount = SecretMount::new(&[("password", &format!("{password}\n"))]);
        let file = mount.path("password").display().to_string();
        let report = run_check(&server, &[format!("--redis-password-file={file}")]);
        assert!(report.contains("ok redis Redis"), "{password:?}: {report}");
        assert!(report.contains(&format!("line 1 of {file} {warning}")), "{password:?}: {report}");
    }
}

/// An ACL file without the user `default` leaves that one without a password.
#[test]
fn a_redis_that_is_open_to_everybody_is_reported() {
    let Some(binary) = system_redis() else { return };
    let mount =
        SecretMount::new(&[("users", "user hive on >sesame ~* &* +@all"), ("password", "sesame")]);
    let users = mount.path("users").display().to_string();
    let server = RedisServer::start(&binary, &["--protected-mode", "no", "--aclfile", &users]);
    let file = format!("--redis-password-file={}", mount.path("password").display());
    let flags = ["--redis-username=hive".to_owned(), file];
    let report = run_check(&server, &flags);
    assert!(report.contains("accepts clients without a login"), "{report}");
    let client = redis::Client::open(format!("redis://hive:sesame@{}/", server.addr));
    let mut client = client.and_then(|it| it.get_connection()).expect("it is logged in");
    // The first rule is for a probe of Kubernetes, for example.
    for rule in [&["resetkeys", "-@all", "+ping"][..], &["off"]] {
        send(&mut client, &[&["ACL", "SETUSER", "default"], rule].concat()).expect("a rule");
        let report = run_check(&server, &flags);
        assert!(report.contains("other nodes can connect to it"), "{rule:?}: {report}");
    }
}

/// The documented user may not run `ACL DRYRUN`, and Redis 6.2 does not have it.
#[test]
fn missing_rights_to_replicate_are_found_without_a_copy() {
    let mount = SecretMount::new(&[("password", "sesame")]);
    let file = format!("--redis-password-file={}", mount.path("password").display());
    let flags = ["--redis-username=hive".to_owned(), file];
    let rule = documented_acl_rules();
    for (name, binary) in installed_servers() {
        // With threads, a server reads and executes the commands of one write in other steps.
        let server = RedisServer::start(&binary, &["--io-threads", "2"]);
        let dual = ["CONFIG", "SET", "dual-channel-replication-enabled", "yes"];
        let needs_sync = server.try_query(&dual).is_ok();
        assert_eq!(needs_sync, name.starts_with("valkey"));
        let with = |change: &str| {
            let mut args = vec!["ACL", "SETUSER", "hive", "reset", "on", ">sesame"];
            args.extend(rule.iter().copied().chain([change]));
            server.query(&args);
            run_check(&server, &flags)
        };
        for (change, refused) in [("-sync", "SYNC"), ("-psync", "PSYNC"), ("-replconf", "REPLCONF")]
        {
            let report = with(change);
            let found =
                report.contains("BAD user") && report.contains(&format!("run {refused} why:"));
            assert_eq!(found, needs_sync || change != "-sync", "{name} {change}: {report}");
        }
        let report = with("on");
        let unchecked = "ok user hive may replicate. Its other rights were not checked";
        assert!(report.contains(unchecked), "{name}: {report}");
        let all = with("+acl|dryrun").contains("ok user hive has the rights");
        assert_eq!(all, name != "redis-6.2", "{name}");
        assert!(server.info().contains("sync_full:0"), "{name} began a copy");
    }
}

fn tls_flags(dir: &Path) -> Vec<String> {
    CertFiles::in_dir(dir).sidecar_flags()
}

#[test]
fn every_mistake_is_reported_with_its_fix() {
    let Some(binary) = system_redis() else { return };
    let authority = CertificateAuthority::new("test CA");
    let identity = authority.identity(&[]);
    let mount = SecretMount::new(&cert_file_contents(&authority.pem, &identity));
    let server = RedisServer::with_tls(&binary, &CertFiles::in_dir(mount.dir()).redis_flags(PORT));

    let good = run_check(&server, &tls_flags(mount.dir()));
    assert!(good.contains("is trusted and expires in 24 days"), "{good}");
    assert!(good.contains("started without --tls-replication yes"), "{good}");
    server.query(&["CONFIG", "SET", "tls-replication", "yes"]);
    assert!(!run_check(&server, &tls_flags(mount.dir())).contains("tls-replication"));

    let foreign_ca = SecretMount::new(&cert_file_contents(
        &CertificateAuthority::new("another CA").pem,
        &identity,
    ));
    let report = run_check(&server, &tls_flags(foreign_ca.dir()));
    assert!(
        report.contains("signed by no CA of --redis-ca") && report.contains("give the CA"),
        "{report}"
    );

    let wrong = |from: &str, to: &str| -> Vec<String> {
        tls_flags(mount.dir()).into_iter().map(|flag| flag.replace(from, to)).collect()
    };
    let report = run_check(&server, &wrong(SERVER_NAME, "other.test"));
    assert!(
        report.contains("is not for other.test, but for") && report.contains(SERVER_NAME),
        "{report}"
    );

    let without_pair: Vec<String> = tls_flags(mount.dir())
        .into_iter()
        .filter(|flag| !flag.starts_with("--redis-cert") && !flag.starts_with("--redis-key"))
        .collect();
    let report = run_check(&server, &without_pair);
    assert!(
        report.contains("demands a certificate") && report.contains("--redis-cert"),
        "{report}"
    );

    let report = run_check(&server, &[]);
    assert!(report.contains("--redis-tls"), "{report}");
    let report = run_check(&server, &wrong("ca.pem", "missing.pem"));
    assert!(report.contains("--redis-ca: cannot read"), "{report}");
    let report = run_check(&server, &wrong("key.pem", "cert.pem"));
    let no_key = "--redis-key: there is no unencrypted private key in";
    assert!(report.contains(&format!("{no_key} {}", mount.path("cert.pem").display())), "{report}");
    let report = run_check(&server, &wrong("cert.pem", "ca.pem"));
    let [key, ca] = ["key.pem", "ca.pem"].map(|name| mount.path(name).display().to_string());
    assert!(
        report.contains(&format!("{key} does not belong to the certificate in {ca}")),
        "{report}"
    );
}

#[test]
fn expiring_and_expired_certificates_are_reported() {
    let Some(binary) = system_redis() else { return };
    let authority = CertificateAuthority::new("test CA");
    let mount = SecretMount::new(&cert_file_contents(
        &authority.pem,
        &authority.identity_valid_for(&[], 3),
    ));
    let redis_flags = CertFiles::in_dir(mount.dir()).redis_flags(PORT);
    let server = RedisServer::with_tls(&binary, &redis_flags);
    let report = run_check(&server, &tls_flags(mount.dir()));
    assert!(report.contains("The certificate in --redis-cert expires in 3 days"), "{report}");
    assert!(report.contains("renew it"), "{report}");

    let ended = authority.identity_valid_for(&[], -2);
    mount.swap(&cert_file_contents(&authority.pem, &ended));
    server.query(&["CONFIG", "SET", "tls-cert-file", &mount.path("cert.pem").to_string_lossy()]);
    let report = run_check(&server, &tls_flags(mount.dir()));
    assert!(
        report.contains("its certificate has expired") && report.contains("renew it"),
        "{report}"
    );
}

#[test]
fn a_server_without_tls_is_reported() {
    let Some(binary) = system_redis() else { return };
    let authority = CertificateAuthority::new("test CA");
    let mount = SecretMount::new(&cert_file_contents(&authority.pem, &authority.identity(&[])));
    let server = RedisServer::start(&binary, &BOOT_FENCE);
    let report = run_check(&server, &tls_flags(mount.dir()));
    assert!(report.contains("`--redis-tls` is set and the port does not use TLS"), "{report}");
}
