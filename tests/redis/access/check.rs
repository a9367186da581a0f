//! `redis-hive check` knows passwords, rights and TLS.

use std::path::Path;
use std::process::Command;

use crate::access::acl::documented;
use crate::access::support::certs::{Authority, Files, NAME, contents};
use crate::access::support::mount::Mount;
use crate::access::support::servers;
use crate::access::support::servers::{BOOT_FLAGS, PORT, Server, send};
use crate::access::{program, system};

/// What `check` says of the Redis at this place, with its lines joined.
fn check(server: &Server, flags: &[String]) -> String {
    let ran = Command::new(program::exe())
        .args(["check", "--peer=127.0.0.1:1", "--bind=127.0.0.1"])
        .args([format!("--advertise={}", server.addr.ip), format!("--redis={}", server.addr)])
        .args(flags)
        .env_clear()
        .output()
        .expect("it runs");
    let text = [ran.stdout, ran.stderr].concat();
    let text = String::from_utf8(text).expect("text");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// However the file was saved, and as one of several passwords while they change.
#[test]
fn every_way_to_save_the_password_is_accepted() {
    let Some(binary) = system() else { return };
    let server = Server::master(&binary);
    server.ask(&["CONFIG", "SET", "requirepass", "sesame"]);
    for (text, later) in [
        ("sesame\n", false),
        ("\u{feff}sesame\r\n", false),
        ("sesame\r", false),
        ("new\nsesame", true),
    ] {
        let mount = Mount::new(&[("password", text)]);
        let file = format!("--redis-password-file={}", mount.path("password").display());
        let told = check(&server, &[file]);
        assert!(told.contains("ok redis Redis"), "{text:?}: {told}");
        assert_eq!(told.contains("refuses the first password"), later, "{text:?}: {told}");
    }
}

/// They are part of the password, as in Redis, but often a mistake.
#[test]
fn a_hash_and_outer_blanks_in_a_password_are_accepted_with_a_warning() {
    let Some(binary) = system() else { return };
    for (password, warning) in [
        ("#abc", "begins with `#`"),
        (" abc", "begins or ends with a blank"),
        ("abc ", "begins or ends with a blank"),
    ] {
        let server = Server::master(&binary);
        server.ask(&["CONFIG", "SET", "requirepass", password]);
        let mount = Mount::new(&[("password", &format!("{password}\n"))]);
        let file = mount.path("password").display().to_string();
        let told = check(&server, &[format!("--redis-password-file={file}")]);
        assert!(told.contains("ok redis Redis"), "{password:?}: {told}");
        assert!(told.contains(&format!("line 1 of {file} {warning}")), "{password:?}: {told}");
    }
}

/// An ACL file without the user `default` leaves that one without a password.
#[test]
fn a_redis_that_is_open_to_everybody_is_told() {
    let Some(binary) = system() else { return };
    let mount =
        Mount::new(&[("users", "user hive on >sesame ~* &* +@all"), ("password", "sesame")]);
    let users = mount.path("users").display().to_string();
    let server = Server::start(&binary, &["--protected-mode", "no", "--aclfile", &users]);
    let file = format!("--redis-password-file={}", mount.path("password").display());
    let flags = ["--redis-username=hive".to_owned(), file];
    let told = check(&server, &flags);
    assert!(told.contains("accepts clients without a login"), "{told}");
    let client = redis::Client::open(format!("redis://hive:sesame@{}/", server.addr));
    let mut client = client.and_then(|it| it.get_connection()).expect("it is logged in");
    // The first rule is for a probe of Kubernetes, for example.
    for rule in [&["resetkeys", "-@all", "+ping"][..], &["off"]] {
        send(&mut client, &[&["ACL", "SETUSER", "default"], rule].concat()).expect("a rule");
        let told = check(&server, &flags);
        assert!(told.contains("other nodes can connect to it"), "{rule:?}: {told}");
    }
}

/// The documented user may not run `ACL DRYRUN`, and Redis 6.2 does not have it.
#[test]
fn missing_rights_to_replicate_are_found_without_a_copy() {
    let mount = Mount::new(&[("password", "sesame")]);
    let file = format!("--redis-password-file={}", mount.path("password").display());
    let flags = ["--redis-username=hive".to_owned(), file];
    let rule = documented();
    for (name, binary) in servers::all() {
        // With threads, a server reads and executes the commands of one write in other steps.
        let server = Server::start(&binary, &["--io-threads", "2"]);
        let dual = ["CONFIG", "SET", "dual-channel-replication-enabled", "yes"];
        let needs_sync = server.try_ask(&dual).is_ok();
        assert_eq!(needs_sync, name.starts_with("valkey"));
        let with = |change: &str| {
            let mut words = vec!["ACL", "SETUSER", "hive", "reset", "on", ">sesame"];
            words.extend(rule.iter().map(String::as_str).chain([change]));
            server.ask(&words);
            check(&server, &flags)
        };
        for (change, refused) in [("-sync", "SYNC"), ("-psync", "PSYNC"), ("-replconf", "REPLCONF")]
        {
            let told = with(change);
            let found = told.contains("BAD user") && told.contains(&format!("run {refused} why:"));
            assert_eq!(found, needs_sync || change != "-sync", "{name} {change}: {told}");
        }
        let told = with("on");
        let unchecked = "ok user hive may replicate. Its other rights were not checked";
        assert!(told.contains(unchecked), "{name}: {told}");
        let all = with("+acl|dryrun").contains("ok user hive has the rights");
        assert_eq!(all, name != "redis-6.2", "{name}");
        assert!(server.info().contains("sync_full:0"), "{name} began a copy");
    }
}

fn flags(dir: &Path) -> Vec<String> {
    Files::inside(dir).hive_flags()
}

#[test]
fn every_mistake_is_told_with_how_to_mend_it() {
    let Some(binary) = system() else { return };
    let authority = Authority::new("test CA");
    let identity = authority.identity(&[]);
    let mount = Mount::new(&contents(&authority.pem, &identity));
    let server = Server::with_tls(&binary, &Files::inside(mount.dir()).redis_flags(PORT));

    let good = check(&server, &flags(mount.dir()));
    assert!(good.contains("is trusted and expires in 24 days"), "{good}");
    assert!(good.contains("started without --tls-replication yes"), "{good}");
    server.ask(&["CONFIG", "SET", "tls-replication", "yes"]);
    assert!(!check(&server, &flags(mount.dir())).contains("tls-replication"));

    let stranger = Mount::new(&contents(&Authority::new("another CA").pem, &identity));
    let told = check(&server, &flags(stranger.dir()));
    assert!(
        told.contains("signed by no CA of --redis-ca") && told.contains("give the CA"),
        "{told}"
    );

    let wrong = |from: &str, to: &str| -> Vec<String> {
        flags(mount.dir()).into_iter().map(|flag| flag.replace(from, to)).collect()
    };
    let told = check(&server, &wrong(NAME, "other.test"));
    assert!(told.contains("is not for other.test, but for") && told.contains(NAME), "{told}");

    let alone: Vec<String> = flags(mount.dir())
        .into_iter()
        .filter(|flag| !flag.starts_with("--redis-cert") && !flag.starts_with("--redis-key"))
        .collect();
    let told = check(&server, &alone);
    assert!(told.contains("demands a certificate") && told.contains("--redis-cert"), "{told}");

    let told = check(&server, &[]);
    assert!(told.contains("--redis-tls"), "{told}");
    let told = check(&server, &wrong("ca.pem", "missing.pem"));
    assert!(told.contains("--redis-ca: cannot read"), "{told}");
    let told = check(&server, &wrong("key.pem", "cert.pem"));
    let no_key = "--redis-key: there is no unencrypted private key in";
    assert!(told.contains(&format!("{no_key} {}", mount.path("cert.pem").display())), "{told}");
    let told = check(&server, &wrong("cert.pem", "ca.pem"));
    let [key, ca] = ["key.pem", "ca.pem"].map(|name| mount.path(name).display().to_string());
    assert!(told.contains(&format!("{key} does not belong to the certificate in {ca}")), "{told}");
}

#[test]
fn certificates_that_end_or_have_ended_are_told() {
    let Some(binary) = system() else { return };
    let authority = Authority::new("test CA");
    let mount = Mount::new(&contents(&authority.pem, &authority.lasting(&[], 3)));
    let redis_flags = Files::inside(mount.dir()).redis_flags(PORT);
    let server = Server::with_tls(&binary, &redis_flags);
    let told = check(&server, &flags(mount.dir()));
    assert!(told.contains("The certificate in --redis-cert expires in 3 days"), "{told}");
    assert!(told.contains("renew it"), "{told}");

    let ended = authority.lasting(&[], -2);
    mount.swap(&contents(&authority.pem, &ended));
    server.ask(&["CONFIG", "SET", "tls-cert-file", &mount.path("cert.pem").to_string_lossy()]);
    let told = check(&server, &flags(mount.dir()));
    assert!(told.contains("its certificate has expired") && told.contains("renew it"), "{told}");
}

#[test]
fn a_server_without_tls_is_told() {
    let Some(binary) = system() else { return };
    let authority = Authority::new("test CA");
    let mount = Mount::new(&contents(&authority.pem, &authority.identity(&[])));
    let server = Server::start(&binary, &BOOT_FLAGS);
    let told = check(&server, &flags(mount.dir()));
    assert!(told.contains("`--redis-tls` is set and the port does not use TLS"), "{told}");
}
