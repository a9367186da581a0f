//! Passwords, users and TLS, and their changes in a running cluster.

use hive_cluster::slots::SLOT_COUNT;
use hive_cluster::status::NodeState;
use hive_status::problem::Code;
use hive_test_support::certificates::{CertFiles, CertificateAuthority, Identity};
use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::cluster::{Cluster, VOLUMES, options, state_of};
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::redis_server::send;
use hive_test_support::snapshots::{assert_text, unwrapped};
use hive_test_support::wait;
use redis::{ClientTlsConfig, TlsCertificates};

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

/// Starts one node that has a password, a user for its sidecar, and these settings of Redis.
fn start_node_with_password(dir: &TempDir, redis_conf: &str) -> Option<Cluster> {
    let password = dir.write("password", "sesame");
    let mut options = options(&["HIVE_REDIS_USERNAME=hive"])?;
    options.redis_conf = redis_conf.to_owned();
    options.env.push(format!("REDIS_PASSWORD_FILE={}", password.display()));
    options.env.push(format!("HIVE_REDIS_PASSWORD_FILE={}", password.display()));
    let mut cluster = Cluster::new(options);
    cluster.start(0);
    let ip = cluster.nodes[0].ip;
    cluster.wait_for("Redis runs", |it| state_of(it, ip) == Some(NodeState::Closed));
    Some(cluster)
}

#[test]
fn only_a_rule_for_exactly_the_user_default_replaces_its_password() {
    for (setting, password) in [
        ("user default-ro on >other ~* +get", "sesame"),
        ("user Default on >other ~* +get", "sesame"),
        ("# user default on nopass", "sesame"),
        ("\tUSER \"default\" on >other ~* +@all\r", "other"),
    ] {
        let dir = temp_dir();
        let Some(cluster) = start_node_with_password(&dir, setting) else { return };
        let ping = |auth| {
            let login = ClientConfig { auth, ..ClientConfig::default() };
            let side_port = (cluster.nodes[0].ip, 6378).into();
            send(&mut login.connect(side_port)?, &["PING"])?.extract_error()
        };
        assert_eq!(ping(Auth::None).expect_err(setting).code(), Some("NOAUTH"), "{setting}");
        ping(Auth::User { name: "default".into(), password: password.into() }).expect(setting);
        let output = cluster.run(0, &["status"]).1;
        assert!(!output.contains(Code::RedisOpen.entry().id), "{setting}: {output}");
        let (_, output) = cluster.run(0, &["cluster", "check"]);
        assert!(
            output.starts_with("ok    redis") && !output.contains("BAD   redis"),
            "{setting}: {output}"
        );
    }
}

#[test]
pub fn a_redis_that_accepts_anyone_beside_a_password_is_a_problem_until_it_refuses_them() {
    let (dir, setting) = (temp_dir(), "user default on nopass ~* &* +@all");
    let Some(mut cluster) = start_node_with_password(&dir, setting) else { return };
    let (_, output) = cluster.run(0, &["cluster", "check"]);
    let finding = output.lines().enumerate().take_while(|(at, it)| *at == 0 || it.starts_with(' '));
    assert_text("open_redis", unwrapped(&finding.map(|(_, line)| line).collect::<String>()));

    cluster.start_all();
    let (nodes, id) = (cluster.nodes.len(), Code::RedisOpen.entry().id);
    let status = cluster.wait_for("only this problem is left, at every node", |status| {
        let counts =
            [status.problems.len(), status.diagnosis.iter().filter(|it| it.code == id).count()];
        status.writable_slots == SLOT_COUNT && counts == [nodes; 2]
    });
    let (code, output) = cluster.run(0, &["status"]);
    let parts = ["\n! shard0-0: ", "[redis-open]", " docs/"];
    assert!(code == 1 && parts.iter().all(|part| output.contains(part)), "{output}");
    let problem = status.problems[0].strip_prefix("shard0-0: ").expect("the first node");
    assert!(cluster.log(0, "hive.log").contains(problem));

    for node in cluster.all() {
        cluster.query::<()>(node, &["ACL", "SETUSER", "default", "resetpass", ">sesame"]).unwrap();
    }
    cluster.wait_for("the problem ends", |status| status.is_healthy());
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn with_passwords_users_and_tls_a_cluster_resizes_under_load() {
    let (dir, authority) = (temp_dir(), CertificateAuthority::new("cluster"));
    let Some(mut cluster) = secured_cluster(&dir) else { return };
    write_certificates(&dir, &authority.pem, &identity(&cluster, &authority));
    replace(&dir, "password", "a \"new\" one\\\r\nthe-old-one\n");
    replace(&dir, "secret", "the-secret-of-the-test");
    replace(&dir, "users", &format!("{SHOP}user old on >x +ping\n"));
    let login = |name, password| login(name, password, &authority.pem, None);
    cluster.login = login("shop", "sesame");
    cluster.start_until_complete();
    wait_for_login(&cluster, &login("default", "the-old-one"), true);
    wait_for_login(&cluster, &login("default", "wrong"), false);
    wait_for_login(&cluster, &login("old", "x"), true);
    replace(&dir, "users", SHOP);
    wait_for_login(&cluster, &login("old", "x"), false);

    let writer = cluster.start_writer("key");
    if cluster.can_resize() {
        cluster.grow_to_four();
        cluster.shrink_to_three();
    }
    cluster.assert_undisturbed(writer);
    // The first writer may not have used a slot of the last batch, and then still has the old table.
    let writer = cluster.start_writer("later");
    cluster.remove_fourth_shard();
    cluster.assert_undisturbed(writer);
    let (code, output) = cluster.run(0, &["cluster", "backup", dir.to_str().unwrap()]);
    assert_eq!(code, 0, "{output}");
}

/// The rollouts come last, so that all connections are made anew with the new certificates.
#[test]
#[ignore = "a part of `tests/run all`"]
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
    cluster.start_until_complete();
    let writer = cluster.start_writer("key");

    write_certificates(&dir, &both, &old);
    wait_for_login(&cluster, &login("shop", "sesame", &both, Some(&new)), true);
    replace(&dir, CertFiles::in_dir(&dir).cert, &new.cert);
    cluster.wait_for("a warning", |it| it.to_string().contains("--redis-key"));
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
    cluster.assert_undisturbed(writer);
}
