//! Runs `deploy/compose/compose.yaml` with podman-compose: start, failover, upgrade and shutdown.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use hive_test_support::files::repo_root;
use hive_test_support::keys::{missing_keys, write_replicated};
use hive_test_support::markdown::code_blocks;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_for_stdout;
use hive_test_support::service::Endpoints;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{http, wait};
use serde_json::Value;

use super::applications::{application_client, start_applications, stop_applications};
use super::podman::ContainerEngine;
use super::{images, podman};
use crate::checkout::read_file;

const REDIS_IMAGE: &str = "localhost/redis:compose";
const NEXT_REDIS_IMAGE: &str = "localhost/redis:next";
const HIVE_IMAGE: &str = "localhost/redis-hive:compose";
const HTTP_PORT: u16 = 6391;

/// A copy of `deploy/compose`, and the podman-compose that runs it.
struct ComposeProject<'a> {
    engine: &'a ContainerEngine,
    program: PathBuf,
    dir: PathBuf,
}

impl ComposeProject<'_> {
    fn run<W: AsRef<OsStr>>(&self, redis: &str, args: &[W]) {
        let mut command = self.engine.command(&self.program);
        command.current_dir(&self.dir).env("REDIS_IMAGE", redis).env("HIVE_IMAGE", HIVE_IMAGE);
        run_for_stdout(command.args(args), b"");
    }

    /// Gives a node a new image, by the commands of the manual.
    fn upgrade(&self, node: u16) {
        let page = read_file("docs/start/compose.md");
        let blocks = code_blocks(&page);
        let block = blocks.iter().find(|block| block.text.contains("node=1")).expect("a block");
        let commands = block.text.lines().filter_map(|line| line.strip_prefix("docker compose "));
        // The last command only shows the status, which the caller waits for.
        for command in commands.filter(|command| !command.starts_with("exec")) {
            let command = command.replace('"', "").replace("$node", &node.to_string());
            self.run(NEXT_REDIS_IMAGE, &command.split(' ').collect::<Vec<_>>());
        }
    }

    fn secret(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.join("secret").join(name)).expect("a secret")
    }

    fn http_addr(&self, node: u16) -> SocketAddr {
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let pod = format!("redis-hive_pod-{node}_1");
        let ip = self.engine.podman(&["inspect", "--format", format, &pod]);
        SocketAddr::new(ip.parse().expect("an address"), HTTP_PORT)
    }

    /// Waits until `nodes` agree on a leader and are in sync, and returns the leader. It asks over
    /// HTTP, because on a busy machine each `podman exec` takes seconds.
    #[track_caller]
    fn wait_for_leader(&self, nodes: &[u16]) -> u16 {
        let addrs = Vec::from_iter(nodes.iter().map(|node| self.http_addr(*node)));
        let status = |addr: &SocketAddr| {
            let (_, body) = http::get(*addr, "/status", TIMEOUT).map_err(|it| it.to_string())?;
            serde_json::from_str(&body).map_err(|_| body)
        };
        // The containers may still be starting.
        wait::within("the nodes agree on a leader and are in sync", 3 * TIMEOUT, || {
            let statuses: Vec<Value> = addrs.iter().map(status).collect::<Result<_, String>>()?;
            let leader = &statuses[0]["leader"];
            let agree = statuses.iter().all(|status| status["leader"] == *leader);
            let in_sync = statuses.iter().all(|status| status["redis"]["current"] == true);
            let index = statuses.iter().position(|status| status["node"] == *leader);
            let leader = index.filter(|_| agree && in_sync).map(|index| nodes[index]);
            leader.ok_or_else(|| Value::from(statuses).to_string())
        })
    }

    fn kill(&self, node: u16) {
        for part in ["hive", "redis", "pod"] {
            self.engine.podman(&["kill", &format!("redis-hive_{part}-{node}_1")]);
        }
    }
}

/// Copies the files that Compose reads, and creates the secrets.
fn copy_files(engine: &ContainerEngine) -> PathBuf {
    let deploy = engine.dir().join("deploy");
    let dir = deploy.join("compose");
    let config = deploy.join("kubernetes/base");
    std::fs::create_dir_all(&config).expect("a folder");
    for (from, to) in [("deploy/compose", &deploy), ("deploy/kubernetes/base/config", &config)] {
        run_for_stdout(Command::new("cp").arg("-r").arg(repo_root().join(from)).arg(to), b"");
    }
    // The script also asks Docker for containers, and must not find those of this machine.
    let mut secrets = engine.command("sh");
    run_for_stdout(secrets.arg(dir.join("secrets")).env("DOCKER_HOST", "unix:///nowhere"), b"");
    dir
}

#[test]
fn compose_starts_three_nodes_that_fail_over() {
    let Some(program) = find_tool("podman-compose") else { return };
    let Some(engine) = podman::isolated_engine() else { return };
    images::build_redis_image(&engine, REDIS_IMAGE);
    images::build_hive_image(&engine, HIVE_IMAGE, images::BUILD_DIR);
    let compose = ComposeProject { engine: &engine, program, dir: copy_files(&engine) };
    compose.run(REDIS_IMAGE, &["up", "-d"]);
    let lost = compose.wait_for_leader(&[1, 2, 3]);
    let status = engine.podman(&["exec", "redis-hive_hive-1_1", "/redis-hive", "status", "--json"]);
    assert!(serde_json::from_str::<Value>(&status).expect("JSON")["leader"].is_string());

    let others: Vec<u16> = (1..=3).filter(|node| *node != lost).collect();
    let password = compose.secret("redis-password");
    let at = |port: u16| (std::net::Ipv4Addr::LOCALHOST, port).into();
    let client = application_client(&password);
    let mut first = client.connect(at(7000 + others[0])).expect("a connection");
    let mut expected_keys = write_replicated(&mut first, "before", 1, 2);

    let service = Endpoints::new(&[at(7000 + others[0])]);
    let clients = start_applications(2, "compose", &service, &password);
    clients.wait_for(50);
    compose.kill(lost);
    assert_ne!(compose.wait_for_leader(&others), lost);
    clients.wait_for(50);
    let last = stop_applications("the leader was killed", clients).pop().expect("a client");
    expected_keys.push(last.acked.last().expect("a write").clone());
    for node in &others {
        for port in [7000 + *node, 7100 + *node] {
            // The read port may lead to a replica, which lags for a moment.
            wait::until(&format!("port {port} has the keys"), || {
                missing_keys(&client, at(port), &expected_keys).is_empty()
            });
        }
    }
    // The upgrade restarts the killed node first, then the others. So every copy is replaced.
    engine.podman(&["tag", REDIS_IMAGE, NEXT_REDIS_IMAGE]);
    for node in [lost, others[0], others[1]] {
        compose.upgrade(node);
        compose.wait_for_leader(&[1, 2, 3]);
    }
    for node in 1..=3 {
        let image =
            ["inspect", "--format", "{{.ImageName}}", &format!("redis-hive_redis-{node}_1")];
        assert_eq!(engine.podman(&image), NEXT_REDIS_IMAGE, "node {node}");
        assert_eq!(missing_keys(&client, at(7000 + node), &expected_keys), [""; 0], "node {node}");
    }
    compose.run(NEXT_REDIS_IMAGE, &["down"]);
    assert_eq!(engine.podman(&["ps", "--all", "--quiet"]), "");

    // With volumes, the data outlives all containers.
    let with_volumes = |args: &[&str]| {
        compose.run(REDIS_IMAGE, &[&["-f", "compose.yaml", "-f", "volumes.yaml"], args].concat());
    };
    with_volumes(&["up", "-d"]);
    compose.wait_for_leader(&[1, 2, 3]);
    let keys = write_replicated(&mut client.connect(at(7001)).expect("a connection"), "kept", 1, 2);
    (1..=3).for_each(|node| compose.kill(node));
    with_volumes(&["down"]);
    with_volumes(&["up", "-d"]);
    compose.wait_for_leader(&[1, 2, 3]);
    assert_eq!(missing_keys(&client, at(7002), &keys), [""; 0]);
}
