//! The liveness probe of Redis: any answer is life, also an error.

use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::certificates::{CertFiles, CertificateAuthority, cert_file_contents};
use hive_test_support::files::{TempDir, temp_dir, write_script};
use hive_test_support::prerequisites::find_server;
use hive_test_support::process::ChildGuard;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait;

use crate::kustomize;
use crate::kustomize::{containers, workloads};

/// The kubelet waits longer than this; an answer comes at once.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The command of the manifests, as the kubelet runs it in the container of a server.
struct LivenessProbe {
    command: Vec<String>,
    dir: TempDir,
}

impl LivenessProbe {
    fn new() -> Option<LivenessProbe> {
        let base = &kustomize::overlay("base")?.objects;
        let mut all = workloads(base).flat_map(containers);
        let redis = all.find(|container| container["name"] == "redis").expect("a Redis");
        let args = redis["livenessProbe"]["exec"]["command"].as_array().expect("a command");
        let command = args.iter().map(|arg| arg.as_str().expect("text").to_owned()).collect();
        let dir = temp_dir();
        Some(LivenessProbe { command, dir })
    }

    fn start(&self, server: &RedisServer) -> ChildGuard {
        // In its container the server is at the usual address.
        let client = self.dir.join("redis-cli");
        let system_path = std::env::var("PATH").unwrap_or_default();
        let script = format!(
            "#!/bin/sh\nPATH='{system_path}' exec redis-cli -h {} \"$@\"\n",
            server.addr.ip
        );
        write_script(&client, &script);
        let mut command = Command::new(&self.command[0]);
        command
            .args(&self.command[1..])
            .env("PATH", format!("{}:{system_path}", self.dir.display()));
        ChildGuard::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()))
    }

    /// Whether the command ends well, before the server would count as silent.
    fn succeeds(&self, server: &RedisServer) -> bool {
        let mut child = self.start(server);
        let exited = || child.try_wait().expect("it can be asked");
        let status = wait::try_within("the probe exits", PROBE_TIMEOUT, exited);
        status.is_ok_and(|status| status.success())
    }
}

#[test]
fn only_a_silent_server_fails_the_probe() {
    let Some(redis) = find_server("redis-system") else { return };
    let Some(probe) = LivenessProbe::new() else { return };
    let fenced = RedisServer::fenced(&redis);
    assert!(probe.succeeds(&fenced), "a replica without a master");

    let locked = RedisServer::master(&redis);
    locked.query(&["CONFIG", "SET", "requirepass", "secret"]);
    assert!(probe.succeeds(&locked), "NOAUTH");

    let busy = RedisServer::master(&redis);
    busy.query(&["CONFIG", "SET", "lua-time-limit", "100"]);
    std::thread::scope(|scope| {
        scope.spawn(|| busy.try_query(&["EVAL", "while true do end", "0"]));
        wait::until("it is busy", || busy.try_query(&["PING"]).err());
        assert!(probe.succeeds(&busy), "BUSY");
        busy.query(&["SCRIPT", "KILL"]);
    });

    busy.freeze();
    assert!(!probe.succeeds(&busy), "a server that hangs answers nothing");
    busy.thaw();
    assert!(probe.succeeds(&busy), "it goes on");
}

/// The same command, without certificates.
#[test]
fn a_server_with_tls_is_alive_too() {
    let Some(redis) = find_server("redis-system") else { return };
    let Some(probe) = LivenessProbe::new() else { return };
    let authority = CertificateAuthority::new("alive");
    for (name, text) in cert_file_contents(&authority.pem, &authority.identity(&[])) {
        std::fs::write(probe.dir.join(name), text).expect("a file");
    }
    let server = RedisServer::with_tls(&redis, &CertFiles::in_dir(&probe.dir).redis_flags(6379));
    assert!(probe.succeeds(&server));
    server.freeze();
    assert!(!probe.succeeds(&server), "a server that hangs answers nothing");
}
