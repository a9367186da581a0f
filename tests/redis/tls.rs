//! The driver with a Redis that speaks only TLS: everything works, and every failure is explained.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_election::{RedisOrder, RedisState};
use hive_redis::RedisSettings;
use hive_redis::client::{AccessSettings, RedisAccess, TlsFiles};
use hive_redis::rdb::Rescue;
use hive_status::problem::Code;
use hive_test_support::certificates::{
    CertificateAuthority, Identity, SERVER_NAME, cert_file_contents,
};
use hive_test_support::files::{SecretMount, temp_dir};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::find_server;
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::{Texts, has_words};
use hive_test_support::wait;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};

use crate::fences::freeze_and_fence;
use crate::harness::{Driver, assert_alive_when_full, tls_files, tls_server};

fn mount(ca: &str, identity: &Identity) -> SecretMount {
    SecretMount::new(&cert_file_contents(ca, identity))
}

/// A server, and the files that it shares with its sidecar.
fn server_with_files(binary: &Path) -> (RedisServer, SecretMount) {
    let authority = CertificateAuthority::new("test CA");
    let files = mount(&authority.pem, &authority.identity(&[]));
    (tls_server(binary, &files), files)
}

fn access(tls: TlsFiles) -> RedisAccess {
    let settings = AccessSettings { tls: Some(tls), ..AccessSettings::default() };
    RedisAccess::open(settings).expect("valid files")
}

fn start_driver(server: &RedisServer, tls: TlsFiles) -> Driver {
    Driver::with_access(server.addr, access(tls))
}

/// The settings of a node without `--redis-tls-server-name`.
fn without_name(files: &SecretMount) -> TlsFiles {
    TlsFiles { server_name: None, ..tls_files(files) }
}

/// The parameters of a certificate that has only a common name.
fn params_without_san(is_ca: bool) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::new()).expect("no names");
    params.distinguished_name.push(DnType::CommonName, SERVER_NAME);
    if is_ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    params
}

fn self_signed(is_ca: bool) -> Identity {
    let key = KeyPair::generate().expect("a key");
    let cert = params_without_san(is_ca).self_signed(&key).expect("a certificate").pem();
    Identity { cert, key: key.serialize_pem() }
}

#[tokio::test]
async fn orders_probes_replication_and_rescues_use_tls() {
    let Some(binary) = find_server("tls") else { return };
    let (local, files) = server_with_files(&binary);
    let (master, rescue_dir) = (tls_server(&binary, &files), temp_dir());
    master.config_set("tls-replication", "yes");
    master.query(&["REPLICAOF", "NO", "ONE"]);
    master.query(&["SET", "key", "value"]);
    let mut driver = Driver::start(RedisSettings {
        access: access(tls_files(&files)),
        rescue: Some(Rescue { dir: rescue_dir.to_owned(), max_bytes: 1 << 30 }),
        ..redis_settings(local.addr)
    });
    let run_id = driver.expect_run().await;
    let status = driver.expect_settings_checked().await;
    let change = "tls-replication: no -> yes".to_owned();
    assert!(status.changed_settings.contains(&change), "{status:?}");
    assert!(status.missing_flags.contains(&"--tls-replication yes".to_owned()), "{status:?}");
    // The backlog needs a second connection.
    assert!(driver.promote_empty(run_id).await.has_backlog);

    driver.watch(&master).await;
    driver.assert_reachable(master.addr).await;
    driver.order(run_id, RedisOrder::Follow(master.addr)).await.expect("Redis follows");
    driver.expect_up("the link is up", |it| it.link_up && it.keys == 1).await;
    driver.order(run_id, RedisOrder::Rescue).await.expect("the order succeeds");
    let status = driver.expect_status("a rescued copy", |it| !it.rescue_files.is_empty()).await;
    let saved = std::fs::read(rescue_dir.join(&status.rescue_files[0])).expect("the file exists");
    assert!(saved.starts_with(b"REDIS"));
    assert_eq!(driver.redis.settings().access.problems(SystemTime::now()), [""; 0]);
}

#[tokio::test]
async fn death_and_silence_are_reported_as_without_tls() {
    let Some(binary) = find_server("tls") else { return };
    let (mut server, files) = server_with_files(&binary);
    let mut driver = Driver::start(RedisSettings {
        access: access(tls_files(&files)),
        election_timeout: Duration::from_millis(250),
        ..redis_settings(server.addr)
    });
    driver.expect_run().await;
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    server.thaw();
    driver.assert_restart_detected(&mut server).await;
    // A server that does not finish the handshake is silent, not unusable.
    server.freeze();
    assert_eq!(driver.probe(server.addr).await, RedisState::Silent);
}

/// Such a server closes a new connection before the handshake, without an error.
#[tokio::test]
async fn a_full_redis_is_never_taken_for_dead() {
    let Some(binary) = find_server("tls") else { return };
    let (server, files) = server_with_files(&binary);
    assert_alive_when_full(&server, access(tls_files(&files))).await;
}

#[tokio::test]
async fn a_frozen_master_executes_its_fence_when_it_wakes_up() {
    let Some(binary) = find_server("tls") else { return };
    let (local, files) = server_with_files(&binary);
    let master = tls_server(&binary, &files);
    master.query(&["REPLICAOF", "NO", "ONE"]);
    let mut driver = start_driver(&local, tls_files(&files));
    freeze_and_fence(&mut driver, &master, local.addr).await;
    master.thaw();
    wait::until_async("the master is fenced", async || {
        master.replication_info().upstream == Some(local.addr)
    })
    .await;
}

#[tokio::test]
async fn a_failed_handshake_makes_the_server_unusable_and_is_explained() {
    let Some(binary) = find_server("tls") else { return };
    let (ca, other_ca) = (CertificateAuthority::new("test"), CertificateAuthority::new("other"));
    let identity = ca.identity(&[]);
    let (valid, wrong_ca) = (mount(&ca.pem, &identity), mount(&other_ca.pem, &identity));
    let expired = mount(&ca.pem, &ca.identity_valid_for(&[], -1));
    let foreign = mount(&ca.pem, &other_ca.identity(&[]));
    let server = tls_server(&binary, &valid);
    let wrong_name = TlsFiles { server_name: Some("other.test".into()), ..tls_files(&valid) };
    let mut texts = Texts::new("failed_handshakes");
    for (tls, case) in [
        (tls_files(&wrong_ca), "another CA"),
        (wrong_name, "another name"),
        // Without a name, the certificate has to list the server's address.
        (without_name(&valid), "no name"),
        (TlsFiles { pair: None, ..tls_files(&valid) }, "no client certificate"),
        (tls_files(&expired), "an expired client certificate"),
        (tls_files(&foreign), "a foreign client certificate"),
    ] {
        let mut driver = start_driver(&server, tls);
        driver.expect_state(RedisState::Unusable).await;
        texts.add(case, driver.expect_problem(Code::RedisTls).await);
        assert_eq!(driver.probe(server.addr).await, RedisState::Unusable, "{case}");
    }
}

/// Redis and its sidecar share their files, so advice to use the same CA would be of no use.
#[tokio::test]
async fn what_a_shared_certificate_lacks_is_named() {
    let Some(binary) = find_server("tls") else { return };
    let root = CertificateAuthority::new("root");
    let intermediate = root.intermediate("intermediate");
    let only_for = |purpose| {
        let mut params = CertificateParams::new(vec![SERVER_NAME.to_owned()]).expect("a name");
        params.extended_key_usages = vec![purpose];
        root.sign(params)
    };
    let leaf = intermediate.identity(&[]);
    let mut texts = Texts::new("shared_certificates");
    for (files, case) in [
        (mount(&intermediate.pem, &leaf), "no root"),
        (mount(&root.pem, &leaf), "no intermediate"),
        (mount(&root.pem, &only_for(ExtendedKeyUsagePurpose::ServerAuth)), "only for servers"),
        (mount(&root.pem, &only_for(ExtendedKeyUsagePurpose::ClientAuth)), "only for clients"),
    ] {
        let server = tls_server(&binary, &files);
        let problem = start_driver(&server, tls_files(&files)).expect_problem(Code::RedisTls).await;
        texts.add(case, problem);
    }
    let as_advised = mount(&format!("{}{}", intermediate.pem, root.pem), &leaf);
    assert!(!access(tls_files(&as_advised)).ca_lacks_root());
    start_driver(&tls_server(&binary, &as_advised), tls_files(&as_advised)).expect_run().await;
}

/// `openssl req -x509` makes such a certificate, and `redis-cli --cacert` accepts it.
#[tokio::test]
async fn a_self_signed_certificate_in_the_ca_file_is_trusted_without_a_name() {
    let Some(binary) = find_server("tls") else { return };
    for is_ca in [true, false] {
        let identity = self_signed(is_ca);
        let files = mount(&identity.cert, &identity);
        let server = tls_server(&binary, &files);
        start_driver(&server, without_name(&files)).expect_run().await;
        // The same subject with another key is not enough.
        let lookalike = mount(&self_signed(is_ca).cert, &identity);
        start_driver(&server, without_name(&lookalike)).expect_state(RedisState::Unusable).await;
    }
}

/// `redis-cli` accepts these certificates, but rustls does not. The problem advises to add the
/// certificate to the CA file.
#[tokio::test]
async fn certificates_without_a_usable_name_are_explained() {
    let Some(binary) = find_server("tls") else { return };
    let authority = CertificateAuthority::new("test CA");
    let client = authority.identity(&[]);
    let mut texts = Texts::new("certificates_without_name");
    for is_ca in [false, true] {
        let presented = authority.sign(params_without_san(is_ca));
        let server_files = mount(&authority.pem, &presented);
        let server = tls_server(&binary, &server_files);
        let files = mount(&authority.pem, &client);
        let problem = start_driver(&server, tls_files(&files)).expect_problem(Code::RedisTls).await;
        texts.add(format!("is_ca: {is_ca}"), problem);
        let as_advised = mount(&format!("{}{}", authority.pem, presented.cert), &client);
        start_driver(&server, tls_files(&as_advised)).expect_run().await;
    }
}

#[tokio::test]
async fn a_certificate_with_the_address_of_the_server_needs_no_name() {
    let Some(binary) = find_server("tls") else { return };
    let authority = CertificateAuthority::new("test CA");
    let files = mount(&authority.pem, &authority.identity(&[]));
    let server = tls_server(&binary, &files);
    files.swap(&cert_file_contents(&authority.pem, &authority.identity(&[server.addr.ip])));
    // This makes Redis reload its files.
    server.config_set("tls-cert-file", &files.path("cert.pem").to_string_lossy());
    start_driver(&server, without_name(&files)).expect_run().await;
}

#[tokio::test]
async fn expiring_certificates_are_reported() {
    let Some(binary) = find_server("tls") else { return };
    let authority = CertificateAuthority::new("test CA");
    let files = mount(&authority.pem, &authority.identity_valid_for(&[], 5));
    let server = tls_server(&binary, &files);
    let mut driver = start_driver(&server, tls_files(&files));
    driver.expect_run().await;
    let (access, now) = (&driver.redis.settings().access, SystemTime::now());
    let problems = access.problems(now);
    assert!(problems.iter().map(|it| it.code).eq([Code::CertificateEnds; 2]), "{problems:?}");
    assert!(has_words(&problems[0], &["--redis-cert", "5"]), "{problems:?}");
    assert!(problems[1].contains(&server.addr.to_string()), "{problems:?}");

    let metrics = access.metrics();
    let now = now.duration_since(UNIX_EPOCH).expect("the clock is set").as_secs();
    let days_left = |label| {
        let expiry = metrics.certificate_expiries.iter().find(|(it, _)| *it == label);
        expiry.map(|(_, expires_at)| (expires_at - now) / 86_400)
    };
    assert_eq!(["client", "redis", "master"].map(days_left), [Some(5), Some(5), None]);
    assert!(days_left("ca") > Some(1000), "{metrics:?}");
    assert!(metrics.since_read.is_some() && metrics.since_change.is_some(), "{metrics:?}");
    assert!(!metrics.refused);
}
