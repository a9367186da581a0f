//! The liveness probe of Redis: any answer is life, also an error.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use hive_test_support::tools::write_script;

use super::render::{self, containers, workloads};
use super::support::certs::{Authority, Files, contents};
use super::support::servers::{Server, binary, eventually};

/// The kubelet waits longer than this; an answer comes at once.
const SILENCE: Duration = Duration::from_secs(3);

/// The command of the manifests, as the kubelet runs it in the container of a server.
struct Probe {
    command: Vec<String>,
    dir: PathBuf,
}

impl Probe {
    fn new(name: &str) -> Option<Probe> {
        let base = &render::get("base")?.objects;
        let mut all = workloads(base).flat_map(containers);
        let redis = all.find(|container| container["name"] == "redis").expect("a Redis");
        let words = redis["livenessProbe"]["exec"]["command"].as_array().expect("a command");
        let command = words.iter().map(|word| word.as_str().expect("text").to_owned()).collect();
        let dir =
            std::env::temp_dir().join(format!("redis-hive-alive-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        Some(Probe { command, dir })
    }

    fn start(&self, server: &Server) -> Child {
        // In its container the server is at the usual address.
        let client = self.dir.join("redis-cli");
        let usual = std::env::var("PATH").unwrap_or_default();
        let script =
            format!("#!/bin/sh\nPATH='{usual}' exec redis-cli -h {} \"$@\"\n", server.addr.ip);
        write_script(&client, &script);
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).env("PATH", format!("{}:{usual}", self.dir.display()));
        command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("a shell")
    }

    /// Whether the command ends well, before the server would count as silent.
    fn answers(&self, server: &Server) -> bool {
        let (mut child, begun) = (self.start(server), Instant::now());
        while begun.elapsed() < SILENCE {
            if let Some(status) = child.try_wait().expect("it can be asked") {
                return status.success();
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        child.kill().expect("it runs");
        child.wait().expect("it ends");
        false
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

#[test]
fn only_silence_is_death() {
    let Some(redis) = binary("redis-system") else { return };
    let Some(probe) = Probe::new("plain") else { return };
    let fenced = Server::fenced(&redis);
    assert!(probe.answers(&fenced), "a replica without a master");

    let locked = Server::master(&redis);
    locked.ask(&["CONFIG", "SET", "requirepass", "secret"]);
    assert!(probe.answers(&locked), "NOAUTH");

    let busy = Server::master(&redis);
    busy.ask(&["CONFIG", "SET", "lua-time-limit", "100"]);
    std::thread::scope(|scope| {
        scope.spawn(|| busy.try_ask(&["EVAL", "while true do end", "0"]));
        eventually("it is busy", || busy.try_ask(&["PING"]).err());
        assert!(probe.answers(&busy), "BUSY");
        busy.ask(&["SCRIPT", "KILL"]);
    });

    busy.freeze();
    assert!(!probe.answers(&busy), "a server that hangs answers nothing");
    busy.thaw();
    assert!(probe.answers(&busy), "it goes on");
}

/// The same command, without certificates.
#[test]
fn a_server_with_tls_is_alive_too() {
    let Some(redis) = binary("redis-system") else { return };
    let Some(probe) = Probe::new("tls") else { return };
    let authority = Authority::new("alive");
    for (name, text) in contents(&authority.pem, &authority.identity(&[])) {
        std::fs::write(probe.dir.join(name), text).expect("a file");
    }
    let server = Server::with_tls(&redis, &Files::inside(&probe.dir).redis_flags(6379));
    assert!(probe.answers(&server));
    server.freeze();
    assert!(!probe.answers(&server), "a server that hangs answers nothing");
}
