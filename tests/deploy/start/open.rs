//! Others can use the Redis that the script starts, or it says which setting is in the way.

use std::path::Path;

use hive_test_support::files::write_script;
use hive_test_support::ports::free_ports;
use hive_test_support::prerequisites::find_server;

use super::assert_refused;
use super::container::{FakeContainer, for_each_server};

/// The line of the redis.conf that Redis and Debian ship.
const DEBIAN_BIND_CONF: &str = "bind 127.0.0.1 -::1\nprotected-mode yes\n";
/// The other lines of Debian's file that no container can follow.
const DEBIAN_HOST_CONF: &str = "daemonize yes\npidfile /run/redis/redis-server.pid\n\
    logfile /nowhere/redis-server.log\ndir /nowhere\n";
/// Where Debian installs it.
const INSTALLED_CONF_PATH: &str = "/etc/redis/redis.conf";
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A program in the place of Redis that prints the configuration it is given.
fn config_echo_container() -> FakeContainer {
    let container = FakeContainer::new(None);
    install_script(
        &container,
        "bin/redis-server",
        "while IFS= read -r line; do echo \"$line\"; done",
    );
    container
}

fn install_script(container: &FakeContainer, file: &str, text: &str) {
    write_script(&container.dir.join(file), &format!("#!/bin/sh\n{text}\n"));
}

/// What Redis would be started with.
#[track_caller]
fn effective_config(container: &FakeContainer) -> Vec<String> {
    let output = container.run_to_exit();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    String::from_utf8(output.stdout).expect("text").lines().map(str::to_owned).collect()
}

#[test]
fn with_a_password_the_redis_conf_of_debian_lets_others_in() {
    let prepare = |container: &mut FakeContainer| {
        // On all addresses the usual port is another test's.
        [container.port] = free_ports();
        container.write("conf/a.conf", &format!("{DEBIAN_BIND_CONF}port {}\n", container.port));
    };
    for_each_server(prepare, |name, container| {
        assert_eq!(container.config_get("bind"), "* -::*", "{name}");
        assert_eq!(container.config_get("protected-mode"), "no", "{name}");
    });
}

/// More than a pipe holds, and a mark that nobody sees.
#[test]
fn a_file_that_was_written_for_a_machine_starts_a_container() {
    let comments = "# A comment of the file.\n".repeat(4_000);
    let text =
        format!("{BYTE_ORDER_MARK}{comments}{DEBIAN_BIND_CONF}{DEBIAN_HOST_CONF}maxclients 99");
    let prepare = |container: &mut FakeContainer| container.write("conf/redis.conf", &text);
    for_each_server(prepare, |name, container| {
        assert_eq!(container.config_get("maxclients"), "99", "{name}");
        assert_eq!(container.config_get("dir"), container.dir.join("data").to_string_lossy());
        let log = std::fs::read_to_string(container.dir.join("log")).expect("a log");
        assert!(log.contains("eady to accept connections"), "{name}: {log}");
    });
}

#[test]
fn the_installed_redis_conf_starts_a_container() {
    let (Some(path), Ok(text)) =
        (find_server("redis-system"), std::fs::read_to_string(INSTALLED_CONF_PATH))
    else {
        eprintln!("NOT TESTED: no {INSTALLED_CONF_PATH}");
        return;
    };
    let mut container = FakeContainer::new(Some((&path, "redis-server")));
    container.write("conf/redis.conf", &text);
    container.start();
    assert_eq!(container.config_get("logfile"), "");
}

/// Redis names the line of the file, although it does not read the file itself.
#[test]
fn an_error_in_a_file_is_found_by_its_line() {
    let Some(path) = find_server("redis-system") else { return };
    for before in ["maxclients 99\n", "dir /nowhere\n", "logfile /nowhere/log\n"] {
        let container = FakeContainer::new(Some((&path, "redis-server")));
        container.write("conf/redis.conf", &format!("# A comment.\n{before}\nmaxclient 98\n"));
        let output = container.run_to_exit();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains("at line 4\n>>> 'maxclient 98'"), "{before}: {stderr}");
    }
}

#[test]
fn a_long_file_is_read_by_redis_itself() {
    let container = config_echo_container();
    container.write("conf/redis.conf", &format!("dir ./\n{}", "maxclients 99\n".repeat(4_000)));
    let config = effective_config(&container);
    assert!(config.iter().any(|line| line.starts_with("include ")), "{config:?}");
}

#[test]
fn only_a_bind_that_shuts_others_out_is_replaced() {
    for (written, replaced) in [
        ("bind 127.0.0.1 -::1", true),
        ("  BIND \"127.0.0.1\"\r", true),
        ("bind 10.0.0.7\nbind localhost", true),
        ("bind localhost\nbind 10.0.0.7", false),
        ("bind 127.0.0.1 10.0.0.7", false),
        ("bind * -::*", false),
        ("# bind 127.0.0.1", false),
        ("maxmemory 1gb", false),
    ] {
        let container = config_echo_container();
        container.write("conf/a.conf", written);
        let config = effective_config(&container);
        assert_eq!(config.iter().any(|line| line == "bind * -::*"), replaced, "{written:?}");
        assert!(config.iter().any(|line| line == "protected-mode no"), "{written:?}");
    }
}

/// Who shut it in and set no password may not want it open.
#[test]
fn without_a_password_a_bind_to_loopback_is_refused() {
    let container = config_echo_container();
    container.write("conf/a.conf", DEBIAN_BIND_CONF);
    let output = container.command().env_remove("REDIS_PASSWORD_FILE").output().expect("a shell");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(64), "{stderr}");
    assert!(stderr.contains("has 'bind 127.0.0.1 -::1', so no other node could"), "{stderr}");
}

#[test]
fn a_file_of_users_has_to_name_the_default_user_and_that_of_the_hive() {
    let app = "user app on >of-the-app ~* +@all\n";
    for (username, users, refusal) in [
        ("", app.to_owned(), Some("no rule for the user default")),
        ("hive", format!("{app}user default off\n"), Some("no rule for the user hive")),
        ("hive", format!("user default off\n{app}user hive on >x +@all"), None),
        ("", "user default on >x ~* &* +@all".to_owned(), None),
    ] {
        let mut container = config_echo_container();
        container.username = username;
        container.write("data/users.acl", &users);
        for path in [container.dir.join("data/users.acl").as_path(), Path::new("users.acl")] {
            container.write("conf/users.conf", &format!("aclfile '{}'", path.display()));
            match refusal {
                Some(expected) => assert_refused(&container, expected),
                None => drop(effective_config(&container)),
            }
        }
    }
}

/// As the entrypoint of the official image does, in whose place the script is started.
#[test]
fn modules_of_the_image_are_loaded_once() {
    let container = config_echo_container();
    for module in ["a.so", "rejson.so", "not-a-module.txt"] {
        install_script(&container, &format!("data/{module}"), "");
    }
    container.write("data/empty.so", "");
    container.write("data/not-executable.so", "x");
    container.write("conf/modules.conf", "loadmodule /elsewhere/ReJSON.so\n");
    let folder = container.dir.join("data");
    // Each of the official images has its own folder.
    let other = container.dir.join("other");
    std::fs::create_dir(&other).expect("a folder");
    install_script(&container, "other/libjson.so", "");
    let folders = format!("/nowhere:{}:{}", folder.display(), other.display());
    let output = container.command().env("REDIS_MODULES", folders).output().expect("a shell");
    let config = String::from_utf8(output.stdout).expect("text");
    let loaded: Vec<&str> = config.lines().filter(|line| line.starts_with("loadmodule")).collect();
    let module =
        |folder: &std::path::Path, name| format!("loadmodule \"{}/{name}\"", folder.display());
    assert_eq!(loaded, [module(&folder, "a.so"), module(&other, "libjson.so")]);
    for missing_dir in ["", "/nowhere"] {
        let output =
            container.command().env("REDIS_MODULES", missing_dir).output().expect("a shell");
        assert!(output.status.success());
        assert!(!String::from_utf8_lossy(&output.stdout).contains("loadmodule"));
    }
}
