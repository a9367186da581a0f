//! The liveness probe of Redis succeeds on any reply, even on an error.

use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::certificates::{CertFiles, CertificateAuthority};
use hive_test_support::files::{TempDir, temp_dir, write_script};
use hive_test_support::process::ChildGuard;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, find_server};
use hive_test_support::wait;

use super::path_with;
use crate::kustomize;
use crate::objects::{containers, expect_str, workloads};

/// How long the probe is watched while its server is frozen.
const FREEZE_DURATION: Duration = Duration::from_secs(3);

/// The probe's command from the manifests.
struct LivenessProbe {
    command: Vec<String>,
    dir: TempDir,
}

impl LivenessProbe {
    fn new(overlay: &str) -> Option<LivenessProbe> {
        let objects = &kustomize::overlay(overlay)?.objects;
        let mut all = workloads(objects).flat_map(containers);
        let redis = all.find(|container| container["name"] == "redis").expect("a Redis");
        let args = redis["livenessProbe"]["exec"]["command"].as_array().expect("a command");
        let dir = temp_dir();
        let certificates = dir.display().to_string();
        let command = args
            .iter()
            .map(|arg| expect_str(arg).replace("/etc/redis-hive-tls", &certificates))
            .collect();
        Some(LivenessProbe { command, dir })
    }

    fn start(&self, server: &RedisServer) -> ChildGuard {
        // The probe connects to the default address, so a wrapper directs it to this server.
        let client = self.dir.join("redis-cli");
        let system_path = std::env::var("PATH").unwrap_or_default();
        let script = format!(
            "#!/bin/sh\nPATH='{system_path}' exec redis-cli -h {} \"$@\"\n",
            server.addr.ip
        );
        write_script(&client, &script);
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).env("PATH", path_with(&self.dir));
        ChildGuard::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()))
    }

    fn succeeds(&self, server: &RedisServer) -> bool {
        exits_successfully(self.start(server))
    }

    /// The probe must not end while the server is frozen, so that the kubelet's timeout fails it.
    fn assert_hangs_while_frozen(&self, server: &RedisServer) {
        server.freeze();
        let mut probe = self.start(server);
        wait::holds_for("the probe waits for a reply", FREEZE_DURATION, || !probe.has_exited());
        server.thaw();
        assert!(exits_successfully(probe), "the probe fails after the server has continued");
    }
}

fn exits_successfully(mut probe: ChildGuard) -> bool {
    wait::until("the probe exits", || probe.try_wait().expect("the probe is our child")).success()
}

#[test]
fn only_a_silent_server_fails_the_probe() {
    let Some(redis) = find_redis() else { return };
    let Some(probe) = LivenessProbe::new("base") else { return };
    let fenced = RedisServer::fenced(&redis);
    assert!(probe.succeeds(&fenced), "a replica without a master");

    let locked = RedisServer::master(&redis);
    locked.query(&["CONFIG", "SET", "requirepass", "secret"]);
    assert!(probe.succeeds(&locked), "NOAUTH");

    let busy = RedisServer::master(&redis);
    busy.query(&["CONFIG", "SET", "lua-time-limit", "100"]);
    std::thread::scope(|scope| {
        scope.spawn(|| busy.try_query(&["EVAL", "while true do end", "0"]));
        let is_busy = || busy.try_query(&["PING"]).is_err_and(|error| error.code() == Some("BUSY"));
        wait::until("the server replies BUSY", is_busy);
        assert!(probe.succeeds(&busy), "BUSY");
        busy.query(&["SCRIPT", "KILL"]);
    });

    probe.assert_hangs_while_frozen(&busy);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_server_with_tls_is_alive_and_logs_no_error() {
    let Some(redis) = find_server("tls") else { return };
    let Some(probe) = LivenessProbe::new("overlays/tls") else { return };
    let authority = CertificateAuthority::new("alive");
    let identity = authority.identity(&[]);
    let files = CertFiles {
        ca: probe.dir.write("ca.crt", &authority.pem),
        cert: probe.dir.write("tls.crt", &identity.cert),
        key: probe.dir.write("tls.key", &identity.key),
    };
    let log = probe.dir.join("log");
    let mut flags = files.redis_flags(6379);
    flags.extend(["--logfile".to_owned(), log.display().to_string()]);
    let server = RedisServer::with_tls(&redis, &flags);
    let errors = || {
        // The reply shows that Redis has dealt with the earlier connections.
        server.info();
        std::fs::read_to_string(&log).expect("a log").matches("Error accepting").count()
    };
    let before = errors();
    assert!(probe.succeeds(&server));
    assert_eq!(errors(), before);
    let Some(plain) = LivenessProbe::new("base") else { return };
    assert!(plain.succeeds(&server));
    wait::until("a probe without TLS is logged", || errors() > before);
    probe.assert_hangs_while_frozen(&server);
}
