//! Passwords, users and TLS, and their changes in a running cluster.

use hive_test_support::certificates::{CertFiles, CertificateAuthority, Identity};
use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::redis_server::send;
use hive_test_support::wait;
use redis::{ClientTlsConfig, TlsCertificates};

use crate::harness::{Cluster, VOLUMES, Writer, options};

const SHOP: &str = "user shop on >sesame ~* +@all -acl\n";

/// A cluster that is not started yet, with all credentials in `dir`. The test writes the files.
fn secured_cluster(dir: &TempDir) -> Option<Cluster> {
    let mut options = options(&[VOLUMES])?;
    let (files, password) = (CertFiles::in_dir(dir), dir.join("password"));
    options.redis_conf = "tls-auth-clients optional".to_owned();
    options.env.extend([
        format!("REDIS_PASSWORD_FILE={}", password.display()),
        format!("HIVE_REDIS_PASSWORD_FILE={}", password.display()),
        format!("HIVE_SECRET_FILE={}", dir.join("secret").display()),
        format!("HIVE_USERS_FILE={}", dir.join("users").display()),
        "HIVE_REDIS_USERNAME=hive".to_owned(),
        "HIVE_REDIS_TLS=true".to_owned(),
        format!("HIVE_REDIS_CA={}", files.ca.display()),
        format!("HIVE_REDIS_CERT={}", files.cert.display()),
        format!("HIVE_REDIS_KEY={}", files.key.display()),
    ]);
    Some(Cluster::new(options))
}

/// Replaces a file in one step, as Kubernetes does.
fn replace(dir: &TempDir, path: impl AsRef<std::path::Path>, content: &str) {
    std::fs::rename(dir.write("draft", content), dir.join(path)).unwrap();
}

/// A certificate for every address that a node gets in these tests.
fn identity(cluster: &Cluster, authority: &CertificateAuthority) -> Identity {
    authority.identity(&(1..50).map(|host| cluster.ip(host).into()).collect::<Vec<_>>())
}

fn write_certificates(dir: &TempDir, ca: &str, identity: &Identity) {
    let files = CertFiles::in_dir(dir);
    replace(dir, files.ca, ca);
    replace(dir, files.cert, &identity.cert);
    replace(dir, files.key, &identity.key);
}

fn login(name: &str, password: &str, ca: &str, identity: Option<&Identity>) -> ClientConfig {
    let client_tls = identity.map(|it| ClientTlsConfig {
        client_cert: it.cert.clone().into(),
        client_key: it.key.clone().into(),
    });
    ClientConfig {
        auth: Auth::User { name: name.into(), password: password.into() },
        tls: Some(TlsCertificates { client_tls, root_cert: Some(ca.into()) }),
        ..ClientConfig::default()
    }
}

/// Waits until all nodes accept this login, or all refuse it.
#[track_caller]
fn wait_for_login(cluster: &Cluster, login: &ClientConfig, is_accepted: bool) {
    for node in cluster.all() {
        wait::until("the node treats the login as expected", || {
            let reply =
                login.connect(cluster.addr(node)).and_then(|mut it| send(&mut it, &["PING"]));
            reply.is_ok() == is_accepted
        });
    }
}

#[test]
#[ignore = "takes long"]
fn with_passwords_users_and_tls_a_cluster_resizes_under_load() {
    let (dir, authority) = (temp_dir(), CertificateAuthority::new("cluster"));
    let Some(mut cluster) = secured_cluster(&dir) else { return };
    write_certificates(&dir, &authority.pem, &identity(&cluster, &authority));
    replace(&dir, "password", "a \"new\" one\\\r\nthe-old-one\n");
    replace(&dir, "secret", "the-secret-of-the-test");
    replace(&dir, "users", &format!("{SHOP}user old on >x +ping\n"));
    let login = |name, password| login(name, password, &authority.pem, None);
    cluster.login = login("shop", "sesame");
    cluster.start_all();
    cluster.wait_until_complete();
    wait_for_login(&cluster, &login("default", "the-old-one"), true);
    wait_for_login(&cluster, &login("default", "wrong"), false);
    wait_for_login(&cluster, &login("old", "x"), true);
    replace(&dir, "users", SHOP);
    wait_for_login(&cluster, &login("old", "x"), false);

    let writer = Writer::start(cluster.client(), "key");
    if cluster.can_resize() {
        cluster.grow_to_four();
        cluster.shrink_to_three();
    }
    writer.assert_undisturbed(&cluster);
    let (code, output) = cluster.run(0, &["cluster", "backup", dir.to_str().unwrap()]);
    assert_eq!(code, 0, "{output}");
}

/// The rollouts come last, so that all connections are made anew with the new certificates.
#[test]
#[ignore = "takes long"]
fn the_ca_the_password_and_the_secret_change_under_load() {
    let dir = temp_dir();
    let Some(mut cluster) = secured_cluster(&dir) else { return };
    let (old_ca, new_ca) = (CertificateAuthority::new("old"), CertificateAuthority::new("new"));
    let (old, new) = (identity(&cluster, &old_ca), identity(&cluster, &new_ca));
    let both = format!("{}{}", old_ca.pem, new_ca.pem);
    let (old_word, new_word) = ("the-old-word-of-the-test", "the-new-word-of-the-test");
    let write_words = |words: &[&str]| {
        for name in ["password", "secret"] {
            replace(&dir, name, &words.join("\n"));
        }
    };
    write_certificates(&dir, &old_ca.pem, &old);
    write_words(&[old_word]);
    replace(&dir, "users", SHOP);
    cluster.login = login("shop", "sesame", &both, None);
    cluster.start_all();
    cluster.wait_until_complete();
    let writer = Writer::start(cluster.client(), "key");

    write_certificates(&dir, &both, &old);
    wait_for_login(&cluster, &login("shop", "sesame", &both, Some(&new)), true);
    replace(&dir, CertFiles::in_dir(&dir).cert, &new.cert);
    cluster.wait_for("a warning", |it| it.to_string().contains("refuses the new certificates"));
    write_certificates(&dir, &both, &new);
    wait_for_login(&cluster, &login("shop", "sesame", &new_ca.pem, None), true);
    write_certificates(&dir, &new_ca.pem, &new);
    wait_for_login(&cluster, &login("shop", "sesame", &both, Some(&old)), false);

    for words in [&[old_word, new_word][..], &[new_word, old_word], &[new_word]] {
        write_words(words);
        cluster.roll_out();
        cluster.wait_until_complete();
    }
    wait_for_login(&cluster, &login("default", new_word, &both, None), true);
    wait_for_login(&cluster, &login("default", old_word, &both, None), false);
    writer.assert_undisturbed(&cluster);
}
