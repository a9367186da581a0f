//! Others can use the Redis that the script starts, or it says which setting is in the way.

use std::path::Path;

use hive_test_support::tools::write_script;

use super::container::{Container, each_server};
use super::refused;
use crate::ports::free_ports;
use crate::support::servers::binary;

/// The line of the redis.conf that Redis and Debian ship.
const OF_DEBIAN: &str = "bind 127.0.0.1 -::1\nprotected-mode yes\n";
/// The other lines of Debian's file that no container can follow.
const OF_ITS_MACHINE: &str = "daemonize yes\npidfile /run/redis/redis-server.pid\n\
    logfile /nowhere/redis-server.log\ndir /nowhere\n";
/// Where Debian installs it.
const INSTALLED: &str = "/etc/redis/redis.conf";
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A program in the place of Redis that prints the configuration it is given.
fn echoing() -> Container {
    let container = Container::new(None);
    program(&container, "bin/redis-server", "while IFS= read -r line; do echo \"$line\"; done");
    container
}

fn program(container: &Container, file: &str, text: &str) {
    write_script(&container.dir.join(file), &format!("#!/bin/sh\n{text}\n"));
}

/// What Redis would be started with.
#[track_caller]
fn configuration(container: &Container) -> Vec<String> {
    let output = container.fail();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    String::from_utf8(output.stdout).expect("text").lines().map(str::to_owned).collect()
}

#[test]
fn with_a_password_the_redis_conf_of_debian_lets_others_in() {
    let prepare = |container: &mut Container| {
        // On all addresses the usual port is another test's.
        [container.port] = free_ports();
        container.write("conf/a.conf", &format!("{OF_DEBIAN}port {}\n", container.port));
    };
    each_server(prepare, |name, container| {
        assert_eq!(container.setting("bind"), "* -::*", "{name}");
        assert_eq!(container.setting("protected-mode"), "no", "{name}");
    });
}

/// More than a pipe holds, and a mark that nobody sees.
#[test]
fn a_file_that_was_written_for_a_machine_starts_a_container() {
    let comments = "# A comment of the file.\n".repeat(4_000);
    let text = format!("{BYTE_ORDER_MARK}{comments}{OF_DEBIAN}{OF_ITS_MACHINE}maxclients 99");
    let prepare = |container: &mut Container| container.write("conf/redis.conf", &text);
    each_server(prepare, |name, container| {
        assert_eq!(container.setting("maxclients"), "99", "{name}");
        assert_eq!(container.setting("dir"), container.dir.join("data").to_string_lossy());
        let log = std::fs::read_to_string(container.dir.join("log")).expect("a log");
        assert!(log.contains("eady to accept connections"), "{name}: {log}");
    });
}

#[test]
fn the_installed_redis_conf_starts_a_container() {
    let (Some(path), Ok(text)) = (binary("redis-system"), std::fs::read_to_string(INSTALLED))
    else {
        eprintln!("NOT TESTED: no {INSTALLED}");
        return;
    };
    let mut container = Container::new(Some((&path, "redis-server")));
    container.write("conf/redis.conf", &text);
    container.start();
    assert_eq!(container.setting("logfile"), "");
}

/// Redis names the line of the file, although it does not read the file itself.
#[test]
fn an_error_in_a_file_is_found_by_its_line() {
    let Some(path) = binary("redis-system") else { return };
    for before in ["maxclients 99\n", "dir /nowhere\n", "logfile /nowhere/log\n"] {
        let container = Container::new(Some((&path, "redis-server")));
        container.write("conf/redis.conf", &format!("# A comment.\n{before}\nmaxclient 98\n"));
        let output = container.fail();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("at line 4\n>>> 'maxclient 98'"), "{before}: {said}");
    }
}

#[test]
fn a_long_file_is_read_by_redis_itself() {
    let container = echoing();
    container.write("conf/redis.conf", &format!("dir ./\n{}", "maxclients 99\n".repeat(4_000)));
    let given = configuration(&container);
    assert!(given.iter().any(|line| line.starts_with("include ")), "{given:?}");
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
        let container = echoing();
        container.write("conf/a.conf", written);
        let given = configuration(&container);
        assert_eq!(given.iter().any(|line| line == "bind * -::*"), replaced, "{written:?}");
        assert!(given.iter().any(|line| line == "protected-mode no"), "{written:?}");
    }
}

/// Who shut it in and set no password may not want it open.
#[test]
fn without_a_password_a_bind_to_loopback_is_refused() {
    let container = echoing();
    container.write("conf/a.conf", OF_DEBIAN);
    let output = container.command().env_remove("REDIS_PASSWORD_FILE").output().expect("a shell");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(64), "{said}");
    assert!(said.contains("has 'bind 127.0.0.1 -::1', so no other node could"), "{said}");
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
        let mut container = echoing();
        container.username = username;
        container.write("data/users.acl", &users);
        for path in [container.dir.join("data/users.acl").as_path(), Path::new("users.acl")] {
            container.write("conf/users.conf", &format!("aclfile '{}'", path.display()));
            match refusal {
                Some(words) => refused(&container, words),
                None => drop(configuration(&container)),
            }
        }
    }
}

/// As the entrypoint of the official image does, in whose place the script is started.
#[test]
fn modules_of_the_image_are_loaded_once() {
    let container = echoing();
    for module in ["a.so", "rejson.so", "not-a-module.txt"] {
        program(&container, &format!("data/{module}"), "");
    }
    container.write("data/empty.so", "");
    container.write("data/not-executable.so", "x");
    container.write("conf/modules.conf", "loadmodule /elsewhere/ReJSON.so\n");
    let folder = container.dir.join("data");
    // Each of the official images has its own folder.
    let other = container.dir.join("other");
    std::fs::create_dir(&other).expect("a folder");
    program(&container, "other/libjson.so", "");
    let folders = format!("/nowhere:{}:{}", folder.display(), other.display());
    let output = container.command().env("REDIS_MODULES", folders).output().expect("a shell");
    let given = String::from_utf8(output.stdout).expect("text");
    let loaded: Vec<&str> = given.lines().filter(|line| line.starts_with("loadmodule")).collect();
    let module =
        |folder: &std::path::Path, name| format!("loadmodule \"{}/{name}\"", folder.display());
    assert_eq!(loaded, [module(&folder, "a.so"), module(&other, "libjson.so")]);
    for nowhere in ["", "/nowhere"] {
        let output = container.command().env("REDIS_MODULES", nowhere).output().expect("a shell");
        assert!(output.status.success());
        assert!(!String::from_utf8_lossy(&output.stdout).contains("loadmodule"));
    }
}
