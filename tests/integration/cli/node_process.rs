//! A single `redis-hive run` as a process: a leader with its own Redis, or a witness.

use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;

use hive_local::nodes::BOOT_FENCE;
use hive_status::{ReportedRole, RouteKind, Status};
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::http::get_async;
use hive_test_support::ports::free_ports;
use hive_test_support::process::built_exe;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::server_path;
use hive_test_support::settings::port_flags;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::fake_node::LOCALHOST;

pub struct NodeProcess {
    pub sidecar: Child,
    /// `None` for a witness.
    pub redis: Option<RedisServer>,
    pub peer_addr: SocketAddr,
    pub proxy_addr: SocketAddr,
    pub http_addr: SocketAddr,
    log_dir: TempDir,
}

impl NodeProcess {
    /// Starts a node with a Redis, and waits until it leads.
    pub async fn leader(flags: &[&str]) -> NodeProcess {
        NodeProcess::leader_with(Command::new(built_exe()), flags).await
    }

    /// Like [`Self::leader`], with a command that starts the program.
    pub async fn leader_with(mut program: Command, flags: &[&str]) -> NodeProcess {
        let redis = RedisServer::on_localhost(&server_path("hive").expect("a Redis"), &BOOT_FENCE);
        let ports @ [peer_port, _, _] = free_ports();
        program.args(["run", "--bind=127.0.0.1", "--bootstrap-timeout=1s"]).args(flags);
        program.args([format!("--redis={}", redis.addr), format!("--peer=127.0.0.1:{peer_port}")]);
        let node =
            NodeProcess { redis: Some(redis), ..NodeProcess::spawn(program, LOCALHOST, ports) };
        node.expect_status("the node leads", |status| {
            (status.role, status.route) == (ReportedRole::Leader, RouteKind::Forward)
        })
        .await;
        node
    }

    /// Starts a witness that advertises 127.0.0.2, and returns at once.
    pub fn witness(flags: &[&str], env: &[(&str, &str)]) -> NodeProcess {
        let mut program = Command::new(built_exe());
        program.args(["run", "--witness"]).args(flags).envs(env.iter().copied());
        NodeProcess::spawn(program, [127, 0, 0, 2].into(), free_ports())
    }

    fn spawn(mut program: Command, ip: IpAddr, ports: [u16; 3]) -> NodeProcess {
        let log_dir = temp_dir();
        let log = std::fs::File::create(log_dir.join("log")).expect("the directory is writable");
        program.args(["--log-format=text", &format!("--advertise={ip}")]).args(port_flags(ports));
        let sidecar = program.stdout(Stdio::null()).stderr(log).kill_on_drop(true).spawn();
        let sidecar = sidecar.expect("the program starts");
        let [peer_addr, proxy_addr, http_addr] = ports.map(|port| SocketAddr::new(ip, port));
        NodeProcess { sidecar, redis: None, peer_addr, proxy_addr, http_addr, log_dir }
    }

    /// The flag that makes a command use this node.
    pub fn http_flag(&self) -> String {
        format!("--http={}", self.http_addr)
    }

    pub async fn get(&self, path: &str) -> (u16, String) {
        get_async(&self.http_addr.to_string(), path).await
    }

    /// Waits until this probe succeeds.
    pub async fn expect_ok(&self, path: &str) {
        wait::until_async(path, async || match self.get(path).await {
            (200, _) => Ok(()),
            (code, body) => Err(format!("{code} {body}\n{}", self.log())),
        })
        .await;
    }

    pub async fn expect_status(
        &self,
        description: &str,
        check: impl Fn(&Status) -> bool,
    ) -> Status {
        wait::until_async(description, async || {
            let (_, body) = self.get("/status").await;
            let status = serde_json::from_str(&body).ok().filter(&check);
            status.ok_or_else(|| format!("{body}\n{}", self.log()))
        })
        .await
    }

    /// Sends a request through the proxy, and returns the beginning of the reply.
    pub async fn query(&self, request: &str) -> String {
        let exchange = async {
            let mut stream = TcpStream::connect(self.proxy_addr).await.expect("the proxy listens");
            stream.write_all(request.as_bytes()).await.expect("the proxy reads");
            let mut reply = [0; 64];
            let len = stream.read(&mut reply).await.expect("a reply");
            String::from_utf8_lossy(&reply[..len]).into_owned()
        };
        timeout(TIMEOUT, exchange).await.expect("the proxy replies")
    }

    pub async fn set_key(&self) {
        assert_eq!(self.query("SET key value\r\n").await, "+OK\r\n", "{}", self.log());
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_dir.join("log")).expect("the log exists")
    }

    /// The lines of the log that have this event.
    pub fn log_lines(&self, event: &str) -> Vec<String> {
        let field = format!(" event=\"{event}\"");
        self.log().lines().filter(|line| line.contains(&field)).map(str::to_owned).collect()
    }

    /// The rest of the line that starts with `name`, in a file of the sidecar in `/proc`.
    pub fn proc_value(&self, file: &str, name: &str) -> String {
        let path = format!("/proc/{}/{file}", self.sidecar.id().expect("the sidecar runs"));
        let text = std::fs::read_to_string(path).expect("the file exists");
        let line = text.lines().find_map(|line| line.strip_prefix(name)).expect(name);
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
