//! An ACL user for the hive, made of the password file.

use std::path::Path;
use std::process::Command;

use hive_test_support::files::repo_root;
use hive_test_support::process::run_for_stdout;

use super::container::{FakeContainer, PASSWORD, for_each_server};
use super::{NEXT_PASSWORD, assert_refused};

const HIVE_USER: &str = "hive";

/// Two passwords, as while they are rotated.
fn use_two_passwords(container: &mut FakeContainer) {
    container.username = HIVE_USER;
    container.write("secrets/redis-password", &format!("{PASSWORD}\n{NEXT_PASSWORD}\n"));
}

/// What follows `ACL SETUSER hive on >PASSWORD` in the documentation.
fn documented_rights() -> String {
    let text = std::fs::read_to_string(repo_root().join("docs/security.md")).expect("the page");
    let prefix = "ACL SETUSER hive on >PASSWORD ";
    let rights = text.lines().find_map(|line| line.trim().strip_prefix(prefix));
    rights.expect("the rights are told").to_owned()
}

/// May what the hive does, and touch no key.
fn assert_hive_user(name: &str, container: &FakeContainer) {
    for password in [PASSWORD, NEXT_PASSWORD] {
        let login = [HIVE_USER, password];
        let info = container.query(&login, &["INFO", "replication"]);
        assert!(info.is_ok(), "{name}: {info:?}");
        let error =
            container.query(&login, &["GET", "key"]).expect_err("keys are not its business");
        assert_eq!(error.code(), Some("NOPERM"), "{name}: {error}");
    }
    assert_eq!(container.config_get_as(&[HIVE_USER, PASSWORD], "masteruser"), HIVE_USER, "{name}");
    assert_eq!(container.config_get_as(&[HIVE_USER, PASSWORD], "masterauth"), PASSWORD, "{name}");
    let anonymous_error =
        container.query(&[], &["GET", "key"]).expect_err("a password is asked for");
    assert_eq!(anonymous_error.code(), Some("NOAUTH"), "{name}");
}

#[test]
fn the_user_of_the_hive_has_all_passwords_and_the_documented_rights() {
    let script = std::fs::read_to_string(super::container::start_script()).expect("the script");
    assert!(script.contains(&format!("rights='{}'", documented_rights())), "others are written");
    for_each_server(use_two_passwords, |name, container| {
        assert_hive_user(name, container);
        // As without such a user.
        for password in [PASSWORD, NEXT_PASSWORD] {
            assert!(container.query(&[password], &["ROLE"]).is_ok(), "{name}");
        }
    });
}

#[test]
fn other_users_are_those_of_the_settings() {
    let prepare = |container: &mut FakeContainer| {
        use_two_passwords(container);
        let users = "user default off\nuser app on >of-the-app ~app:* +get\n";
        container.write("conf/users.conf", users);
    };
    for_each_server(prepare, |name, container| {
        assert_hive_user(name, container);
        assert!(container.query(&[PASSWORD], &["ROLE"]).is_err(), "{name}: default is off");
        let app = ["app", "of-the-app"];
        let denied = container.query(&app, &["GET", "other"]).expect_err("a key of others");
        assert_eq!(denied.code(), Some("NOPERM"), "{name}: {denied}");
    });
}

/// A password as a word of an ACL rule.
fn acl_password_hash(password: &str) -> String {
    let sum = run_for_stdout(&mut Command::new("sha256sum"), password.as_bytes());
    format!("#{}", sum.split_whitespace().next().expect("a sum"))
}

/// Redis does not start with users from a file and from elsewhere.
#[test]
fn beside_an_acl_file_no_user_is_made() {
    let prepare = |container: &mut FakeContainer| {
        use_two_passwords(container);
        let file = container.dir.join("users.acl");
        // Words of such a file cannot be quoted, and a password with blanks is known by its hash.
        let [one, two] = [PASSWORD, NEXT_PASSWORD].map(acl_password_hash);
        let rights = documented_rights();
        let users = format!("user default off\nuser {HIVE_USER} on {one} {two} {rights}\n");
        std::fs::write(&file, users).expect("a file");
        container.write("conf/users.conf", &format!("aclfile \"{}\"\n", file.display()));
    };
    for_each_server(prepare, assert_hive_user);
}

#[test]
fn the_hives_user_comes_from_the_password_file_alone() {
    for (username, setting, expected) in [
        ("", "user default on nopass ~* +@all", "has the user default"),
        ("Hive", "\"user\" 'Hive' on nopass", "has the user hive"),
    ] {
        let mut container = FakeContainer::new(Some((Path::new("/bin/false"), "redis-server")));
        container.username = username;
        container.write("conf/redis.conf", setting);
        assert_refused(&container, expected);
    }
}
