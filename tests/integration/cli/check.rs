//! `redis-hive check`: its findings about DNS, ports, and a real Redis with passwords, ACL users
//! and TLS. The tests read `--json`, whose ids docs/reference/json.md lists.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;

use hive_local::nodes::BOOT_FENCE;
use hive_test_support::certificates::{
    CertFiles, CertificateAuthority, SERVER_NAME, cert_file_contents,
};
use hive_test_support::dns::{FakeDns, Zone};
use hive_test_support::files::{SecretMount, temp_dir};
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::ports::free_ports;
use hive_test_support::redis_server::{PORT, RedisServer, send, unused_address};
use hive_test_support::servers::{find_redis, find_server, tested_servers};
use hive_test_support::settings::port_flags;
use hive_test_support::snapshots::{Texts, assert_text, has_words, without_numbers};

use super::{CliOutput, run_cli, silent_server, start_foreign_server};
use crate::fake_node::FakeNode;

const PASSWORD: [(&str, &str); 1] = [("HIVE_REDIS_PASSWORD", "sesame")];

#[derive(Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Finding {
    id: String,
    level: String,
    seen: String,
    why: String,
    mend: String,
}

#[derive(Debug)]
struct Report(Vec<Finding>);

impl Report {
    /// Also checks what holds for every report.
    fn parse(output: &CliOutput) -> Report {
        let findings: Vec<Finding> = serde_json::from_str(&output.stdout)
            .unwrap_or_else(|error| panic!("{error}: {output:?}"));
        assert!(findings.len() > 5, "{findings:?}");
        for it in &findings {
            assert!(["ok", "warn", "bad"].contains(&it.level.as_str()), "{it:?}");
            assert!(!it.seen.is_empty() && !it.id.is_empty(), "{it:?}");
            assert_eq!([it.why.is_empty(), it.mend.is_empty()], [it.level == "ok"; 2], "{it:?}");
        }
        let report = Report(findings);
        assert_eq!(output.code, Some(i32::from(!report.passed())), "{output:?}");
        report
    }

    fn passed(&self) -> bool {
        self.0.iter().all(|finding| finding.level != "bad")
    }

    /// Whether a finding has this level and id, and `text` in what it has seen or advises.
    fn has(&self, level: &str, id: &str, text: &str) -> bool {
        let mut findings = self.0.iter().filter(|it| it.level == level && it.id == id);
        findings.any(|it| it.seen.contains(text) || it.mend.contains(text))
    }

    #[track_caller]
    fn assert_has(&self, level: &str, id: &str, text: &str) {
        assert!(self.has(level, id, text), "no {level} {id} with \"{text}\": {self:#?}");
    }

    /// Compares the findings of this level and id with a snapshot.
    #[track_caller]
    fn assert_says(&self, level: &str, id: &str, snapshot: &str) {
        self.assert_has(level, id, "");
        let findings = self.0.iter().filter(|it| it.level == level && it.id == id);
        let texts = findings.map(|it| format!("{}\n{}\n", it.seen, it.mend));
        assert_text(&format!("check_{snapshot}"), texts.collect::<String>());
    }
}

/// Runs `check` for a node beside this Redis. Its DNS lists two other nodes.
async fn run_check(redis: impl Display, flags: &[&str], env: &[(&str, &str)]) -> CliOutput {
    let dns = FakeDns::start().await;
    dns.set("peers.test.", Zone::with_addresses(&["127.0.0.2", "127.0.0.3"]));
    let redis: SocketAddr = redis.to_string().parse().expect("an address");
    let (ip, dns) = (redis.ip(), dns.addr);
    let line = format!(
        "check --service=peers.test. --dns-server={dns} --bind=127.0.0.1 --advertise={ip} \
         --redis={redis}"
    );
    let mut args: Vec<&str> = line.split(' ').chain(flags.iter().copied()).collect();
    // A free port for each port that the test does not set itself.
    let ports = port_flags(free_ports());
    let is_set = |flag: &str| {
        let name = flag.split('=').next().expect("a flag");
        let variable = format!("HIVE_{}", name[2..].replace('-', "_").to_uppercase());
        flags.iter().any(|it| it.starts_with(name)) || env.iter().any(|(it, _)| *it == variable)
    };
    args.extend(ports.iter().map(String::as_str).filter(|flag| !is_set(flag)));
    run_cli(&args, env).await
}

async fn check(redis: impl Display, flags: &[&str], env: &[(&str, &str)]) -> Report {
    Report::parse(&run_check(redis, &[flags, &["--json"]].concat(), env).await)
}

/// A Redis with the boot fence and these further flags.
fn fenced_redis(flags: &[&str]) -> Option<RedisServer> {
    Some(RedisServer::start(&find_redis()?, &[&BOOT_FENCE, flags].concat()))
}

#[tokio::test]
async fn nothing_is_wrong_with_a_fenced_redis() {
    let Some(redis) = fenced_redis(&[]) else { return };
    let report = check(redis.addr, &[], &[]).await;
    assert!(report.passed(), "{report:#?}");
    report.assert_has("ok", "dns", " 2 ");
    report.assert_says("ok", "fence", "fence");
}

#[tokio::test]
async fn a_peer_with_the_port_of_redis_is_reported() {
    let Some(redis) = fenced_redis(&[]) else { return };
    let peer = format!("--peer=127.0.0.2:{}", redis.addr.port);
    check(redis.addr, &[&peer], &[]).await.assert_has("bad", "address.peer", "--redis");
}

#[tokio::test]
async fn the_volume_must_have_the_aof_of_this_redis() {
    let Some(binary) = find_redis() else { return };
    let redis = RedisServer::start(&binary, &[&BOOT_FENCE[..], &["--appendonly", "yes"]].concat());
    let check_dir = async |dir: &Path| {
        let dir = format!("--data-dir={}", dir.display());
        let members = ["--members=a,b,c", "--member-name=a", "--quorum=2", "--sync-replicas=1"];
        check(redis.addr, &[&members[..], &["--persistence=aof", &dir]].concat(), &[]).await
    };
    let report = check_dir(&redis.dir).await;
    let volume =
        report.0.iter().find(|it| it.level == "ok" && it.id == "volume").expect("a finding");
    assert_text("check_new_volume", without_numbers(&volume.seen));
    report.assert_says("ok", "setting", "volume_settings");
    report.assert_has("warn", "volume.fsync", "appendfsync always");
    redis.dir.write("redis-hive.record", "damaged");
    check_dir(&redis.dir).await.assert_says("warn", "volume.void", "damaged_record");
    check_dir(&temp_dir()).await.assert_says("bad", "volume.unusable", "no_manifest");
    check_dir(&redis.dir.join("none")).await.assert_says("bad", "volume.unusable", "no_volume");
    redis.config_set("appendonly", "no");
    check_dir(&redis.dir).await.assert_has("bad", "volume.unusable", "`appendonly yes`");
}

#[tokio::test]
async fn the_text_has_each_finding_with_its_reason_and_fix_and_a_summary() {
    let Some(redis) = fenced_redis(&[]) else { return };
    for (addr, code, finding) in [(redis.addr, 0, "ok redis "), (unused_address(), 1, "BAD redis ")]
    {
        let output = run_check(addr, &[], &[]).await;
        // The lines are wrapped for a terminal.
        let text = output.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(output.code, Some(code), "{output:?}");
        let last_line = output.stdout.lines().last().unwrap_or_default();
        assert!(text.contains(finding), "{text}");
        let bad_findings = last_line.split(' ').find_map(|word| word.parse().ok());
        assert_eq!(bad_findings, Some(code), "{text}");
        assert!(code == 0 || (text.contains(" why: ") && text.contains(" fix: ")), "{text}");
    }
}

#[tokio::test]
async fn a_missing_boot_fence_and_missing_settings_are_reported() {
    let Some(binary) = find_redis() else { return };
    let redis = RedisServer::start(&binary, &[]);
    let report = check(redis.addr, &[], &[]).await;
    report.assert_has("bad", "fence.missing", "");
    report.assert_has("warn", "setting.repl-backlog-ttl", "--repl-backlog-ttl 0");
    report.assert_has("warn", "setting.save", "");
}

#[tokio::test]
async fn a_server_that_cannot_be_used_is_reported() {
    let Some(binary) = find_redis() else { return };
    let cluster_node = RedisServer::start(&binary, &["--cluster-enabled", "yes"]);
    check(cluster_node.addr, &[], &[]).await.assert_has("bad", "redis.cluster", "");
    let nobody = unused_address().to_string();
    check(&nobody, &[], &[]).await.assert_has("bad", "redis.refused", &nobody);
    let http = start_foreign_server(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    let report = check(http, &[], &[]).await;
    // The server may close the connection before its reply is read.
    let is_reported = ["redis.foreign", "redis.broken"].iter().any(|id| report.has("bad", id, ""));
    assert!(is_reported, "{report:#?}");
    let (_listener, silent) = silent_server();
    check(&silent, &[], &[]).await.assert_has("bad", "redis.silent", &silent);
}

#[tokio::test]
async fn a_witness_needs_no_redis_but_dns_and_a_quorum() {
    let flags = ["--witness", "--quorum=2"];
    let report = check(unused_address(), &flags, &[]).await;
    assert!(report.passed(), "{report:#?}");
    report.assert_has("ok", "redis.none", "");
    report.assert_says("ok", "quorum", "quorum");
    report.assert_has("warn", "config.warning", "--redis ");
    let report =
        check(unused_address(), &[&flags[..], &["--service=gone.test."]].concat(), &[]).await;
    report.assert_has("bad", "dns.failed", "NXDOMAIN");
}

#[tokio::test]
async fn a_taken_port_is_reported_with_its_flag_unless_a_node_runs_there() {
    let (listener, _) = silent_server();
    let port = listener.local_addr().expect("a bound socket").port();
    let taken = format!("--proxy-port={port}");
    let report = check(unused_address(), &["--witness", &taken], &[]).await;
    report.assert_has("bad", "ports.taken", &format!("--proxy-port {port} on 127.0.0.1"));

    let node = FakeNode::start();
    let http_port = format!("--http-port={}", node.addr.port());
    let report = check(unused_address(), &["--witness", &taken, &http_port], &[]).await;
    assert!(report.passed(), "{report:#?}");
    report.assert_says("ok", "ports", "ports_of_a_node");

    let twice = run_check(unused_address(), &[&taken, &taken], &[]).await;
    assert_eq!(twice.code, Some(64), "{twice:?}");
}

#[tokio::test]
async fn suspicious_variables_are_reported() {
    let env =
        [("HIVE_PEER_PORT", "tcp://10.0.0.1:6390"), ("HIVE_QUORUN", "2"), ("HIVE_NAME", "'shop'")];
    let report = check(unused_address(), &[], &env).await;
    for variable in ["HIVE_PEER_PORT=tcp://10.0.0.1:6390", "HIVE_QUORUM", "HIVE_NAME"] {
        report.assert_has("warn", "config.warning", variable);
    }
}

// Passwords and permissions

/// Checks with a password file that has this content, and also returns the path of the file.
async fn check_with_password_file(redis: &RedisServer, content: &str) -> (Report, String) {
    let dir = temp_dir();
    let path = dir.write("password", content).display().to_string();
    (check(redis.addr, &["--redis-password-file", &path], &[]).await, path)
}

#[tokio::test]
async fn directories_for_backups_are_tried() {
    let Some(redis) = fenced_redis(&[]) else { return };
    let dir = temp_dir();
    let [missing, file] = [dir.join("missing"), dir.write("file", "")];
    for bad in [&missing, &file].map(|path| path.display().to_string()) {
        let report = check(redis.addr, &["--backup-dir", &bad], &[]).await;
        report.assert_has("bad", "backup.unwritable", &bad);
    }
    let flags = [
        format!("--backup-dir={}", dir.display()),
        format!("--restore-from={}", missing.display()),
    ];
    let report = check(redis.addr, &[&flags[0], &flags[1]], &[]).await;
    report.assert_says("ok", "backup", "backup_dir");
    report.assert_has("bad", "backup.unreadable", "missing");
}

#[tokio::test]
async fn a_missing_and_a_wrong_password_are_reported() {
    let Some(redis) = fenced_redis(&["--requirepass", "sesame"]) else { return };
    check(redis.addr, &[], &[]).await.assert_has("bad", "redis.auth", "NOAUTH");
    let wrong = run_check(redis.addr, &["--json"], &[("HIVE_REDIS_PASSWORD", "wr0ng")]).await;
    Report::parse(&wrong).assert_has("bad", "redis.auth", "WRONGPASS");
    assert!(!format!("{wrong:?}").contains("wr0ng"), "{wrong:?}");
}

/// Editors save a file in different ways, and during a rotation it has several passwords.
#[tokio::test]
async fn every_way_to_save_the_password_is_accepted() {
    let Some(redis) = fenced_redis(&["--requirepass", "sesame"]) else { return };
    for content in ["sesame\n", "\u{feff}sesame\r\n", "sesame\r", "new\nsesame"] {
        let (report, _) = check_with_password_file(&redis, content).await;
        assert!(report.passed(), "{content:?}: {report:#?}");
        let warns = report.has("warn", "config.warning", "--redis-password-file");
        assert_eq!(warns, content.starts_with("new"), "{content:?}: {report:#?}");
    }
}

/// They are part of the password, as in Redis, but often a mistake.
#[tokio::test]
async fn a_hash_and_outer_blanks_in_a_password_are_accepted_with_a_warning() {
    for (password, snapshot) in [
        ("#abc", "password_with_hash"),
        (" abc", "password_with_blank"),
        ("abc ", "password_with_blank"),
    ] {
        let Some(redis) = fenced_redis(&[]) else { return };
        redis.config_set("requirepass", password);
        let (report, path) = check_with_password_file(&redis, &format!("{password}\n")).await;
        report.assert_has("ok", "redis", "");
        report.assert_has("warn", "config.warning", &path);
        assert_text(snapshot, &report.0.iter().find(|it| it.seen.contains(&path)).unwrap().seen);
    }
}

/// An ACL file that does not list the user `default` leaves that user without a password.
#[tokio::test]
async fn a_redis_that_is_open_to_everybody_is_reported() {
    let dir = temp_dir();
    let users = dir.write("users", "user hive on >sesame ~* &* +@all").display().to_string();
    let Some(redis) = fenced_redis(&["--aclfile", &users]) else { return };
    redis.config_set("replica-serve-stale-data", "yes");
    let flags = ["--redis-username=hive"];
    check(redis.addr, &flags, &PASSWORD).await.assert_has("warn", "outside.open", "");
    let mut client = redis.client();
    send(&mut client, &["AUTH", "hive", "sesame"]).expect("the login is accepted");
    // The first rule still allows a probe of Kubernetes.
    for rule in [&["resetkeys", "-@all", "+ping"][..], &["off"]] {
        send(&mut client, &[&["ACL", "SETUSER", "default"], rule].concat()).expect("a valid rule");
        check(redis.addr, &flags, &PASSWORD).await.assert_has("ok", "outside", "");
    }
}

/// The documented user may not run `ACL DRYRUN`, and Redis 6.2 does not have it. So the commands of
/// a replica are really sent.
#[tokio::test]
async fn missing_permissions_are_found_without_a_full_sync() {
    for (name, binary) in tested_servers() {
        // With threads, a server reads and executes the commands of one write in separate steps.
        let redis = RedisServer::start(&binary, &["--io-threads", "2"]);
        let dual_channel = ["CONFIG", "SET", "dual-channel-replication-enabled", "yes"];
        let needs_sync = redis.try_query(&dual_channel).is_ok();
        assert_eq!(needs_sync, name.starts_with("valkey"));
        let check_with = async |rules: &[&str]| {
            let user = ["ACL", "SETUSER", "hive", "reset", "on", ">sesame"];
            redis.query(&[&user[..], &documented_acl_rules(), rules].concat());
            check(redis.addr, &["--redis-username=hive"], &PASSWORD).await
        };
        for (rule, command) in [("-sync", "SYNC"), ("-psync", "PSYNC"), ("-replconf", "REPLCONF")] {
            let report = check_with(&[rule]).await;
            let mut findings = report.0.iter().filter(|it| it.id == "user.rights");
            let found = findings.any(|it| it.level == "bad" && has_words(&it.seen, &[command]));
            assert_eq!(found, needs_sync || rule != "-sync", "{name} {rule}: {report:#?}");
        }
        let report = check_with(&[]).await;
        report.assert_says("ok", "user", "rights_unchecked");
        assert!(!report.has("warn", "user.fence", ""), "{name}: {report:#?}");
        let report = check_with(&["-acl", "+acl|users", "+acl|list", "+acl|deluser"]).await;
        report.assert_has("warn", "user.fence", "");
        let has_dryrun = name != "redis-6.2";
        let report = check_with(&["+acl|dryrun"]).await;
        report.assert_says("ok", "user", if has_dryrun { "rights" } else { "rights_unchecked" });
        if has_dryrun {
            let report = check_with(&["+acl|dryrun", "-replicaof"]).await;
            report.assert_has("bad", "user.rights", "REPLICAOF NO ONE");
        }
        assert_eq!(redis.info_field("sync_full"), "0", "{name} has begun a full sync");
    }
}

// TLS

fn tls_redis(binary: &Path, files: &SecretMount) -> RedisServer {
    RedisServer::with_tls(binary, &CertFiles::in_dir(files.dir()).redis_flags(PORT))
}

/// Runs `check --json` with the TLS flags for these files. `edit` changes or removes each flag.
async fn run_tls_check(
    redis: &RedisServer,
    files: &SecretMount,
    edit: impl Fn(String) -> Option<String>,
) -> CliOutput {
    let flags = CertFiles::in_dir(files.dir()).sidecar_flags();
    let flags: Vec<String> = flags.into_iter().filter_map(edit).collect();
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--json"]).collect();
    run_check(redis.addr, &flags, &[]).await
}

async fn check_tls(redis: &RedisServer, files: &SecretMount) -> Report {
    Report::parse(&run_tls_check(redis, files, Some).await)
}

#[tokio::test]
async fn every_mistake_with_tls_is_reported_with_its_fix() {
    let Some(binary) = find_server("tls") else { return };
    let authority = CertificateAuthority::new("test CA");
    let identity = authority.identity(&[]);
    let files = SecretMount::new(&cert_file_contents(&authority.pem, &identity));
    let redis = tls_redis(&binary, &files);
    let replaced = async |from: &str, to: &str| {
        run_tls_check(&redis, &files, |flag| Some(flag.replace(from, to))).await
    };

    let report = check_tls(&redis, &files).await;
    report.assert_has("ok", "tls", "24 days");
    report.assert_has("warn", "tls.replication", "--tls-replication yes");
    redis.config_set("tls-replication", "yes");
    assert!(check_tls(&redis, &files).await.0.iter().all(|it| it.id != "tls.replication"));

    let other_ca = CertificateAuthority::new("another CA");
    let report =
        check_tls(&redis, &SecretMount::new(&cert_file_contents(&other_ca.pem, &identity))).await;
    report.assert_says("bad", "tls.refused", "other_ca");

    let report = Report::parse(&replaced(SERVER_NAME, "other.test").await);
    report.assert_says("bad", "tls.refused", "other_name");

    let is_of_pair =
        |flag: &str| flag.starts_with("--redis-cert") || flag.starts_with("--redis-key");
    let without_pair = run_tls_check(&redis, &files, |it| (!is_of_pair(&it)).then_some(it)).await;
    let report = Report::parse(&without_pair);
    report.assert_says("bad", "tls.refused", "no_client_certificate");

    let without_tls = check(redis.addr, &[], &[]).await;
    let names_flag = |it: &Finding| it.level == "bad" && it.mend.contains("--redis-tls");
    assert!(without_tls.0.iter().any(names_flag), "{without_tls:#?}");

    // Unusable files are bad usage, so there are no findings.
    let mut texts = Texts::new("check_unusable_tls_files");
    for (from, to) in [("ca.pem", "missing.pem"), ("key.pem", "cert.pem"), ("cert.pem", "ca.pem")] {
        let output = replaced(from, to).await;
        assert_eq!(output.code, Some(64), "{output:?}");
        texts.add(format!("{to} as {from}"), output.stderr);
    }
}

#[tokio::test]
async fn expiring_and_expired_certificates_are_reported() {
    let Some(binary) = find_server("tls") else { return };
    let authority = CertificateAuthority::new("test CA");
    let expiring = authority.identity_valid_for(&[], 3);
    let files = SecretMount::new(&cert_file_contents(&authority.pem, &expiring));
    let redis = tls_redis(&binary, &files);
    let report = check_tls(&redis, &files).await;
    report.assert_says("warn", "tls.certificate", "expiring_certificate");

    files.swap(&cert_file_contents(&authority.pem, &authority.identity_valid_for(&[], -2)));
    // This makes Redis reload its files.
    redis.config_set("tls-cert-file", &files.path("cert.pem").to_string_lossy());
    let report = check_tls(&redis, &files).await;
    report.assert_says("bad", "tls.refused", "expired_certificate");
}

#[tokio::test]
async fn a_server_without_tls_is_reported() {
    let Some(redis) = fenced_redis(&[]) else { return };
    let authority = CertificateAuthority::new("test CA");
    let files = SecretMount::new(&cert_file_contents(&authority.pem, &authority.identity(&[])));
    let report = check_tls(&redis, &files).await;
    assert!(
        report.0.iter().any(|it| it.level == "bad" && it.why.contains("--redis-tls")),
        "{report:#?}"
    );
}
