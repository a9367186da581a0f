//! A Redis that speaks nothing but TLS: everything works over it, and what does not is explained.

use std::path::Path;
use std::time::Duration;

use hive_election::{RedisOrder, RedisRole, RedisState, Target};
use hive_redis::RedisSettings;
use hive_redis::client::{AccessSettings, RedisAccess, TlsFiles};
use hive_redis::rdb::Rescue;
use hive_test_support::certificates::{
    CertFiles, CertificateAuthority, Identity, SERVER_NAME, cert_file_contents,
};
use hive_test_support::files::SecretMount;
use hive_test_support::redis_driver::{RedisDriverHarness, assert_alive_when_full};
use hive_test_support::redis_server::{PORT, RedisServer};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

use crate::access::{master_of, system_redis};

/// The files of a server and of a hive, all signed by one CA.
struct TlsFixture {
    authority: CertificateAuthority,
    mount: SecretMount,
}

impl TlsFixture {
    fn new() -> TlsFixture {
        let authority = CertificateAuthority::new("test CA");
        let identity = authority.identity(&[]);
        let mount = SecretMount::new(&cert_file_contents(&authority.pem, &identity));
        TlsFixture { authority, mount }
    }

    fn start_server(&self, binary: &Path) -> RedisServer {
        RedisServer::with_tls(binary, &CertFiles::in_dir(self.mount.dir()).redis_flags(PORT))
    }
}

/// How a hive with these files reaches a server.
fn tls_access(mount: &SecretMount, pair: bool, server_name: Option<&str>) -> RedisAccess {
    let files = CertFiles::in_dir(mount.dir());
    let tls = TlsFiles {
        ca: files.ca,
        pair: pair.then_some((files.cert, files.key)),
        server_name: server_name.map(str::to_owned),
    };
    let settings = AccessSettings { tls: Some(tls), ..AccessSettings::default() };
    RedisAccess::open(settings).expect("good files")
}

fn start_driver(server: &RedisServer, access: RedisAccess) -> RedisDriverHarness {
    RedisDriverHarness::start(RedisSettings { access, ..redis_settings(server.addr) })
}

#[tokio::test]
async fn orders_copies_and_replication_go_over_tls() {
    let Some(binary) = system_redis() else { return };
    let fixture = TlsFixture::new();
    let (own, other) = (fixture.start_server(&binary), fixture.start_server(&binary));
    other.query(&["CONFIG", "SET", "tls-replication", "yes"]);
    other.query(&["REPLICAOF", "NO", "ONE"]);
    other.query(&["SET", "key", "value"]);
    let rescue_dir = SecretMount::new(&[]);
    let mut driver = RedisDriverHarness::start(RedisSettings {
        access: tls_access(&fixture.mount, true, Some(SERVER_NAME)),
        rescue: Some(Rescue { dir: rescue_dir.dir().to_owned(), max_bytes: 1 << 30 }),
        ..redis_settings(own.addr)
    });
    let run_id = driver.expect_up("the local Redis", |_| true).await.run_id;
    let redis_status = driver.expect_status("the run", |it| it.run_id.is_some()).await;
    assert!(
        redis_status.changed_settings.contains(&"tls-replication: no -> yes".to_owned()),
        "{redis_status:?}"
    );
    assert!(
        redis_status.missing_flags.contains(&"--tls-replication yes".to_owned()),
        "{redis_status:?}"
    );
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
    assert!(
        driver.expect_order_result(1).await.expect("it is promoted").has_backlog,
        "begun over TLS"
    );

    driver.redis.watch(Some(master_of(&other)));
    driver.expect_watched("the master", |state| matches!(state, RedisState::Up(_))).await;
    driver.redis.probe(other.addr);
    assert!(matches!(driver.expect_probe_result(other.addr).await, RedisState::Up(_)));
    driver.redis.send_order(2, Target::Local, run_id, RedisOrder::Follow(other.addr));
    driver.expect_order_result(2).await.expect("it follows");
    driver.expect_up("the link is up", |it| it.link_up && it.keys == 1).await;
    driver.redis.send_order(3, Target::Local, run_id, RedisOrder::Rescue);
    driver.expect_order_result(3).await.expect("it is parked");
    let redis_status = driver.expect_status("a saved copy", |it| !it.rescue_files.is_empty()).await;
    let saved = std::fs::read(rescue_dir.path(&redis_status.rescue_files[0])).expect("the file");
    assert!(saved.starts_with(b"REDIS"));
    assert_eq!(driver.redis.settings().access.problems(std::time::SystemTime::now()), [""; 0]);
}

#[tokio::test]
async fn death_and_silence_are_seen_as_fast_as_without_tls() {
    let Some(binary) = system_redis() else { return };
    let fixture = TlsFixture::new();
    let mut server = fixture.start_server(&binary);
    let mut driver = start_driver(&server, tls_access(&fixture.mount, true, Some(SERVER_NAME)));
    let first = driver.expect_up("the first run", |_| true).await;
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    server.thaw();
    driver.expect_up("it is back", |_| true).await;
    driver.assert_restart_detected(&mut server, &first).await;
    // One that is stopped in the middle of a handshake is silent, not refused.
    server.freeze();
    driver.redis.probe(server.addr);
    assert_eq!(driver.expect_probe_result(server.addr).await, RedisState::Silent);
}

/// It closes a new connection before TLS begins, without a word.
#[tokio::test]
async fn a_full_redis_is_never_taken_for_dead() {
    let Some(binary) = system_redis() else { return };
    let fixture = TlsFixture::new();
    let server = fixture.start_server(&binary);
    let driver = start_driver(&server, tls_access(&fixture.mount, true, Some(SERVER_NAME)));
    assert_alive_when_full(driver, &server).await;
}

/// The fence is left in the kernel of a stopped master, encrypted, and works when it wakes.
#[tokio::test]
async fn a_fence_works_over_tls() {
    let Some(binary) = system_redis() else { return };
    let fixture = TlsFixture::new();
    let (own, other) = (fixture.start_server(&binary), fixture.start_server(&binary));
    other.query(&["REPLICAOF", "NO", "ONE"]);
    let mut driver = start_driver(&own, tls_access(&fixture.mount, true, Some(SERVER_NAME)));
    let master = master_of(&other);
    driver.redis.watch(Some(master));
    driver.expect_watched("the master", |state| matches!(state, RedisState::Up(_))).await;
    other.freeze();
    driver.expect_watched("its silence", |state| *state == RedisState::Silent).await;
    driver.redis.fence(master, own.addr);
    driver.redis.watch(None);
    driver.expect_up("own views go on", |_| true).await;
    other.thaw();
    wait::until_async("the fence works", async || {
        let info = other.replication_info();
        info.role == RedisRole::Replica && info.upstream == Some(own.addr)
    })
    .await;
}

#[tokio::test]
async fn an_untrusted_server_is_unusable_with_a_reason() {
    let Some(binary) = system_redis() else { return };
    let fixture = TlsFixture::new();
    let server = fixture.start_server(&binary);
    let own = |identity: &Identity| {
        SecretMount::new(&cert_file_contents(&fixture.authority.pem, identity))
    };
    let foreign_ca = CertificateAuthority::new("another CA");
    let identity = fixture.authority.identity(&[]);
    let expired = fixture.authority.identity_valid_for(&[], -1);
    let foreign = foreign_ca.identity(&[]);
    let cases = [
        (
            SecretMount::new(&cert_file_contents(&foreign_ca.pem, &identity)),
            true,
            SERVER_NAME,
            "signed by no CA",
        ),
        (own(&identity), true, "other.test", "is not for other.test, but for"),
        (own(&identity), false, SERVER_NAME, "demands a certificate"),
        (own(&expired), true, SERVER_NAME, "refuses the certificate"),
        (own(&foreign), true, SERVER_NAME, "refuses the certificate"),
    ];
    for (mount, pair, name, expected) in cases {
        let mut driver = start_driver(&server, tls_access(&mount, pair, Some(name)));
        driver.expect_state(RedisState::Unusable).await;
        let redis_status = driver.expect_status(expected, |it| !it.problems.is_empty()).await;
        assert!(redis_status.problems[0].contains(expected), "{expected}: {redis_status:?}");
        driver.redis.probe(server.addr);
        assert_eq!(
            driver.expect_probe_result(server.addr).await,
            RedisState::Unusable,
            "{expected}"
        );
    }
    // Without a name the address has to be in the certificate, which it is not.
    let mut driver = start_driver(&server, tls_access(&fixture.mount, true, None));
    driver.expect_state(RedisState::Unusable).await;
}

/// What `openssl req -x509` makes, and `redis-cli --cacert` accepts: a certificate that is its own CA.
#[tokio::test]
async fn a_listed_certificate_is_trusted_without_a_ca_and_a_name() {
    let Some(binary) = system_redis() else { return };
    for is_ca in [true, false] {
        let own = self_signed(is_ca);
        let mount = SecretMount::new(&cert_file_contents(&own.cert, &own));
        let server =
            RedisServer::with_tls(&binary, &CertFiles::in_dir(mount.dir()).redis_flags(PORT));
        let mut trusting = start_driver(&server, tls_access(&mount, true, None));
        trusting.expect_up("the server", |_| true).await;
        // Another one with the same content is another one.
        let other = self_signed(is_ca);
        let foreign_ca = SecretMount::new(&cert_file_contents(&other.cert, &own));
        let mut driver = start_driver(&server, tls_access(&foreign_ca, true, None));
        driver.expect_state(RedisState::Unusable).await;
    }
}

/// What `redis-cli` accepts and no TLS library does: the reason says how to get along.
#[tokio::test]
async fn certificates_without_a_usable_name_are_explained() {
    let Some(binary) = system_redis() else { return };
    let authority = CertificateAuthority::new("test CA");
    let good = authority.identity(&[]);
    for (is_ca, expected) in [(false, "no name (subjectAltName)"), (true, "certificate of a CA")] {
        let presented = authority.sign(params_without_san(is_ca));
        let mount = SecretMount::new(&cert_file_contents(&authority.pem, &presented));
        let server =
            RedisServer::with_tls(&binary, &CertFiles::in_dir(mount.dir()).redis_flags(PORT));
        let own = SecretMount::new(&cert_file_contents(&authority.pem, &good));
        let refusing = start_driver(&server, tls_access(&own, true, Some(SERVER_NAME)));
        let redis_status = refusing.expect_status(expected, |it| !it.problems.is_empty()).await;
        assert!(redis_status.problems[0].contains(expected), "{redis_status:?}");
        // The advice helps.
        let both = format!("{}{}", authority.pem, presented.cert);
        let listed = SecretMount::new(&cert_file_contents(&both, &good));
        let mut trusting = start_driver(&server, tls_access(&listed, true, Some(SERVER_NAME)));
        trusting.expect_up("the server", |_| true).await;
    }
}

/// A common name only.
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
async fn an_address_in_the_certificate_needs_no_name() {
    let Some(binary) = system_redis() else { return };
    let fixture = TlsFixture::new();
    let server = fixture.start_server(&binary);
    let identity = fixture.authority.identity(&[server.addr.ip]);
    fixture.mount.swap(&cert_file_contents(&fixture.authority.pem, &identity));
    server.query(&[
        "CONFIG",
        "SET",
        "tls-cert-file",
        &fixture.mount.path("cert.pem").to_string_lossy(),
    ]);
    let mut driver = start_driver(&server, tls_access(&fixture.mount, true, None));
    driver.expect_up("the server", |_| true).await;
}

#[tokio::test]
async fn expiring_certificates_are_reported() {
    let Some(binary) = system_redis() else { return };
    let fixture = TlsFixture::new();
    let identity = fixture.authority.identity_valid_for(&[], 5);
    fixture.mount.swap(&cert_file_contents(&fixture.authority.pem, &identity));
    let server = fixture.start_server(&binary);
    let mut driver = start_driver(&server, tls_access(&fixture.mount, true, Some(SERVER_NAME)));
    driver.expect_up("the server", |_| true).await;
    let problems = driver.redis.settings().access.problems(std::time::SystemTime::now());
    let own = problems
        .iter()
        .any(|it| it.starts_with("The certificate in --redis-cert expires in 5 days"));
    let names_server = problems.iter().any(|it| it.contains(&format!("Redis at {}", server.addr)));
    assert!(own && names_server && problems.len() == 2, "{problems:?}");
    let ages = driver.redis.settings().access.metrics();
    let expires_at =
        |owner| ages.certificate_expiries.iter().find(|(it, _)| *it == owner).map(|(_, at)| *at);
    let in_days = |days: u64| {
        let at = std::time::SystemTime::now() + Duration::from_secs(days * 86_400);
        Some(at.duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs())
    };
    for owner in ["client", "redis"] {
        assert!(
            expires_at(owner) > in_days(5) && expires_at(owner) < in_days(6),
            "{owner}: {ages:?}"
        );
    }
    assert!(expires_at("ca") > in_days(1000) && expires_at("master").is_none(), "{ages:?}");
    assert!(ages.since_read.is_some() && ages.since_change.is_some() && !ages.refused, "{ages:?}");
}
