//! A node that receives requests, a first and a second stop signal, as a process with a real Redis.

use hive_test_support::files::temp_dir;
use hive_test_support::process::{built_exe, send_signal};
use hive_test_support::settings::port_flags;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use rustix::process::Signal;

use super::*;

/// A single node with its Redis, and clients of both.
pub struct SingleNode {
    _redis: RedisServer,
    pub sidecar: tokio::process::Child,
    pub peer_port: u16,
    pub proxy_addr: String,
    pub http_addr: String,
    log: PathBuf,
}

impl SingleNode {
    /// Leads when this returns.
    pub async fn start(flags: &[&str]) -> SingleNode {
        let program = tokio::process::Command::new(built_exe());
        SingleNode::launch(program, flags).await
    }

    /// The same, with a limit on open files as `ulimit` takes it.
    async fn start_with_ulimit(ulimit: &str, flags: &[&str]) -> SingleNode {
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", &format!("ulimit {ulimit}; exec \"$0\" \"$@\"")]);
        shell.arg(built_exe());
        SingleNode::launch(shell, flags).await
    }

    /// The same, started by this command, which is given the flags.
    pub async fn launch(mut program: tokio::process::Command, flags: &[&str]) -> SingleNode {
        let redis = start_redis(&BOOT_FENCE);
        let [peer, proxy, http]: [u16; 3] = free_ports();
        let log = redis.dir.join("hive.log");
        let hive = program
            .args(["run", "--bind=127.0.0.1", "--advertise=127.0.0.1", "--log-format=text"])
            .args(["--bootstrap-timeout=1s", "--redis", &redis.addr.to_string()])
            .arg(format!("--peer=127.0.0.1:{peer}"))
            .args(port_flags([peer, proxy, http]))
            .args(flags)
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).expect("a log"))
            .kill_on_drop(true)
            .spawn()
            .expect("it starts");
        let (proxy, http) = (format!("127.0.0.1:{proxy}"), format!("127.0.0.1:{http}"));
        let node = SingleNode {
            _redis: redis,
            sidecar: hive,
            peer_port: peer,
            proxy_addr: proxy,
            http_addr: http,
            log,
        };
        node.wait_for_status("leader", "it leads").await;
        node
    }

    async fn status(&self) -> String {
        super::run_cli(&["status", "--json", "--http", &self.http_addr], &[]).await.stdout
    }

    /// Waits until `/status` has this role or says this.
    async fn wait_for_status(&self, text: &str, description: &str) {
        wait::until_async(description, async || {
            if self.status().await.contains(text) { Ok(()) } else { Err(self.read_log()) }
        })
        .await;
    }

    /// Writes a key, and waits until the node knows that it holds data.
    async fn write_key(&self) {
        let offset = async || {
            let status = serde_json::from_str::<Status>(&self.status().await);
            status.expect("a status").redis.offset
        };
        let before = offset().await;
        assert_eq!(send_command(&self.proxy_addr, "SET key value\r\n").await, "+OK\r\n");
        wait::until_async("the node sees the write", async || offset().await > before).await;
    }

    fn terminate(&self) {
        send_signal(self.sidecar.id().expect("it runs"), Signal::TERM);
    }

    /// The exit code, if it ends in time.
    async fn wait_for_exit(&mut self, limit: Duration) -> Option<i32> {
        let ended = timeout(limit, self.sidecar.wait()).await;
        ended.unwrap_or_else(|_| panic!("still there: {}", self.read_log())).expect("waited").code()
    }

    pub fn read_log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

/// One command through a proxy, and how its answer begins.
pub async fn send_command(proxy: &str, command: &str) -> String {
    use tokio::io::AsyncReadExt;
    let exchange = async {
        let mut stream = TcpStream::connect(proxy).await.expect("it takes clients");
        stream.write_all(command.as_bytes()).await.expect("written");
        let mut reply = vec![0; 64];
        let len = stream.read(&mut reply).await.expect("an answer");
        String::from_utf8_lossy(&reply[..len]).into_owned()
    };
    timeout(TIMEOUT, exchange).await.expect("in time")
}

#[tokio::test]
async fn the_only_copy_stays_and_says_so_every_second_until_its_time_is_over() {
    let mut node = SingleNode::start(&["--last-copy-timeout=3s", "--drain-timeout=0s"]).await;
    node.write_key().await;
    node.terminate();
    node.wait_for_status("received SIGTERM and is still running: ", "says why it stays").await;
    assert!(node.status().await.contains("\"role\": \"draining\""));
    assert!(send_command(&node.proxy_addr, "GET key\r\n").await.contains("value"), "it serves");
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(0), "{}", node.read_log());
    let warning_count = node.read_log().matches("event=\"stop_delayed\"").count();
    assert!(
        (2..=4).contains(&warning_count),
        "said {warning_count} times in 3 s:\n{}",
        node.read_log()
    );
}

#[tokio::test]
async fn a_second_signal_ends_it_at_once() {
    let mut node = SingleNode::start(&["--last-copy-timeout=1h", "--drain-timeout=1h"]).await;
    node.write_key().await;
    node.terminate();
    node.wait_for_status("received SIGTERM and is still running: ", "says why it stays").await;
    node.terminate();
    assert_eq!(node.wait_for_exit(Duration::from_secs(5)).await, Some(0));
}

/// The first process of a container ignores signals without a handler.
#[tokio::test]
async fn a_signal_ends_it_while_it_waits_for_dns() {
    let dns = tokio::net::UdpSocket::bind((LOCALHOST, 0)).await.expect("a silent DNS server");
    let at = dns.local_addr().expect("an address").to_string();
    let mut hive = tokio::process::Command::new(built_exe());
    hive.args(["run", "--bind=127.0.0.1", "--service=peers.test.", "--dns-server", &at]);
    let mut hive = hive.env_remove("POD_IP").kill_on_drop(true).spawn().expect("it starts");
    timeout(TIMEOUT, dns.recv_from(&mut [0; 512])).await.expect("in time").expect("it asks");
    send_signal(hive.id().expect("it runs"), Signal::TERM);
    let ended = timeout(Duration::from_secs(5), hive.wait()).await;
    assert_eq!(ended.expect("at once").expect("waited").code(), Some(0));
}

/// An empty node stops at once, because no data can be lost.
#[tokio::test]
async fn an_empty_hive_does_not_stay() {
    let mut node = SingleNode::start(&["--last-copy-timeout=1h", "--drain-timeout=0s"]).await;
    node.terminate();
    assert_eq!(node.wait_for_exit(Duration::from_secs(5)).await, Some(0));
    assert!(!node.read_log().contains("stop_delayed"), "{}", node.read_log());
}

#[tokio::test]
async fn a_hive_is_paused_and_resumed_and_has_nobody_to_switch_to() {
    let node = SingleNode::start(&[]).await;
    let run_admin = async |args: &[&str]| {
        let output = super::run_cli(&[args, &["--http", &node.http_addr]].concat(), &[]).await;
        let message = format!("{}{}", output.stdout, output.stderr);
        assert_eq!(message.lines().count(), 2, "{message}");
        assert!(message.lines().last().is_some_and(|line| line.contains("next: ")), "{message}");
        output.code
    };
    assert_eq!(run_admin(&["switchover"]).await, Some(1), "nobody is fit");
    assert_eq!(run_admin(&["switchover", "--to=192.0.2.1"]).await, Some(1), "nobody is there");
    assert_eq!(run_admin(&["pause"]).await, Some(0));
    node.wait_for_status("\"paused\": true", "is paused").await;
    let page = super::run_cli(&["status", "--http", &node.http_addr], &[]).await;
    assert_eq!(page.code, Some(1));
    assert!(
        page.stdout.contains("! paused: no failover until `redis-hive resume`"),
        "{}",
        page.stdout
    );
    assert_eq!(run_admin(&["switchover"]).await, Some(1), "paused");
    assert_eq!(run_admin(&["resume"]).await, Some(0));
    node.wait_for_status("\"paused\": false", "is not paused any more").await;
    let status: Status = serde_json::from_str(&node.status().await).expect("a status");
    let kinds = status.transitions.iter().map(|it| it.kind.as_str());
    let kinds: Vec<&str> = kinds.filter(|kind| *kind != "requested").collect();
    assert_eq!(kinds, ["leads", "paused", "resumed"]);
}

#[tokio::test]
async fn repeated_log_lines_are_counted_and_reported_at_exit() {
    let mut node = SingleNode::start(&["--drain-timeout=0s"]).await;
    for _ in 0..7 {
        for (command, now) in [("pause", "\"paused\": true"), ("resume", "\"paused\": false")] {
            let output = super::run_cli(&[command, "--http", &node.http_addr], &[]).await;
            assert_eq!(output.code, Some(0), "{}", output.stderr);
            node.wait_for_status(now, command).await;
        }
    }
    assert_eq!(node.read_log().matches("INFO pause changed").count(), 10, "{}", node.read_log());
    node.terminate();
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(0), "{}", node.read_log());
    for paused in [true, false] {
        let line = format!(
            "INFO similar lines suppressed event=\"repeated\" count=2 like=\"pause changed paused={paused}\""
        );
        assert!(node.read_log().contains(&line), "{}", node.read_log());
    }
}

/// Clients must not use up the file descriptors that the sidecar needs: it accepts only as many as
/// fit.
#[tokio::test]
async fn the_limit_on_open_files_is_raised_and_kept_to() {
    let limits = |node: &SingleNode| {
        let pid = node.sidecar.id().expect("it runs");
        let text = std::fs::read_to_string(format!("/proc/{pid}/limits")).expect("limits");
        let line = text.lines().find(|line| line.starts_with("Max open files")).expect("a line");
        let columns: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        (columns[3].clone(), columns[4].clone())
    };
    let node = SingleNode::start_with_ulimit("-S -n 256", &["--max-clients=10"]).await;
    let (soft, hard) = limits(&node);
    assert_eq!(soft, hard);
    assert!(!node.read_log().contains("ulimit"), "{}", node.read_log());

    let node = SingleNode::start_with_ulimit("-n 256", &["--max-clients=100"]).await;
    assert_eq!(limits(&node), ("256".to_owned(), "256".to_owned()));
    let message = "fitting=64 max_clients=100 open_files=256";
    assert!(node.read_log().contains(message), "{}", node.read_log());
    assert_eq!(send_command(&node.proxy_addr, "SET key value\r\n").await, "+OK\r\n");
}

#[tokio::test]
async fn admin_requests_to_a_hive_with_a_secret_need_the_secret() {
    let dir = temp_dir();
    let file = |name: &str, text: &str| {
        let path = dir.join(name);
        std::fs::write(&path, text).expect("a file");
        format!("--secret-file={}", path.display())
    };
    let secret_flag = file("hive", "the-next-secret-of-this-test\nthe-secret-of-this-test\n");
    let (right, wrong) =
        (file("right", "the-secret-of-this-test\n"), file("wrong", "0123456789abcdef"));
    let node = SingleNode::start(&[&secret_flag]).await;
    let pause = ["pause", "--http", &node.http_addr];
    for args in [&pause[..], &[&pause[..], &[wrong.as_str()]].concat()] {
        let output = super::run_cli(args, &[]).await;
        assert_eq!(output.code, Some(1), "{}{}", output.stdout, output.stderr);
        assert!(output.stderr.contains("Authorization: Bearer"), "{}", output.stderr);
    }
    assert!(node.read_log().contains("without the secret"), "{}", node.read_log());
    assert!(!node.status().await.contains("\"paused\": true"));
    let output = super::run_cli(&[&pause[..], &[right.as_str()]].concat(), &[]).await;
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let secret = [("HIVE_SECRET", "the-next-secret-of-this-test")];
    let output = super::run_cli(&["resume", "--http", &node.http_addr], &secret).await;
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let output = super::run_cli(&[&pause[..], &[right.as_str()]].concat(), &secret).await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (Some(64), ""),
        "two places: {}",
        output.stderr
    );
    let message = node.read_log() + &node.status().await;
    assert!(!message.contains("secret-of-this-test"), "{message}");
}
