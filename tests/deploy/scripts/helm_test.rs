//! `files/test.sh` of the chart, which `helm test` runs.

use std::process::{Command, Output};

use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::{find_server, has_program};
use hive_test_support::redis_server::RedisServer;

use crate::helm::chart_dir;

const PASSWORD: &str = "a-password";

/// Runs the script against a server. Returns `None` if redis-cli is not installed.
fn run_test_script(server: &RedisServer, password_file: &str) -> Option<Output> {
    if !has_program("redis-cli") {
        return None;
    }
    let dir = temp_dir();
    let file = dir.write("password", password_file);
    let addr = format!("{}:{}", server.addr.ip, server.addr.port);
    let mut script = Command::new("/bin/sh");
    script.arg(chart_dir().join("files/test.sh")).env("TRIES", "1").env("PASSWORD_FILE", &file);
    let output = script.env("WRITE_AT", &addr).env("READ_AT", &addr).output().expect("a shell");
    Some(output)
}

fn start_server(flags: &[&str]) -> Option<RedisServer> {
    let flags = [&["--requirepass", PASSWORD], flags].concat();
    Some(RedisServer::start_with_password(&find_server("redis-system")?, &flags, Some(PASSWORD)))
}

#[test]
fn the_script_writes_and_reads() {
    let Some(server) = start_server(&[]) else { return };
    // The password file may lack its line end, and has two passwords during a rotation.
    for end in ["", "\n", "\r\n", "\nnext\n"] {
        let file = format!("{PASSWORD}{end}");
        let Some(output) = run_test_script(&server, &file) else { return };
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(
            printed.contains("written through") && printed.contains("read through"),
            "{printed}"
        );
    }
}

#[test]
fn the_script_fails_with_the_error_of_redis() {
    let Some(master) = start_server(&[]) else { return };
    let Some(detached) = start_server(&["--replicaof", "127.0.0.1", "1"]) else { return };
    for (server, password, expected) in
        [(&master, "wrong", "WRONGPASS"), (&detached, PASSWORD, "READONLY")]
    {
        let Some(output) = run_test_script(server, password) else { return };
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(expected), "{printed}");
    }
}
