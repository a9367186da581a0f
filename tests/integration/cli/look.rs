//! `redis-hive status`, against a simulated node.

use std::net::{SocketAddr, TcpListener as StdListener};
use std::process::Stdio;

use hive_status::Status;
use hive_test_support::process::built_exe;
use hive_test_support::settings;
use hive_test_support::wait::TIMEOUT;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{ChildStderr, ChildStdout};
use tokio::time::timeout;

use crate::cli::{
    LOCALHOST, fixed_reply_server, free_ports, run_cli, serve_status, serve_status_at_port,
    serve_status_on,
};

#[tokio::test]
async fn status_prints_a_healthy_hive_as_text_and_json() {
    let (http, _status_tx) = serve_status(|_| {});
    let addr = http.addr.to_string();
    let table = run_cli(&["status", "--all", "--http", &addr], &[]).await;
    assert_eq!((table.code, table.stderr.as_str()), (Some(0), ""));
    assert!(table.stdout.contains("master 10.0.0.1:6379, epoch 7"), "{}", table.stdout);
    assert!(
        table.stdout.contains("12 clients, 0 held, 0 moved, 3 read from the local copy"),
        "{}",
        table.stdout
    );
    assert!(!table.stdout.contains('\x1b'), "no colour into a pipe");

    let json = run_cli(&["status", "--json", "--http", &addr], &[]).await;
    assert_eq!(json.code, Some(0));
    let parsed: Status = serde_json::from_str(&json.stdout).expect("JSON");
    assert_eq!(parsed, settings::follower_status());
}

#[tokio::test]
async fn status_of_a_hive_with_problems_prints_them_first_and_fails() {
    let (http, _status_tx) =
        serve_status(|status| status.problems = vec!["Redis ran away".to_owned()]);
    let output = run_cli(&["status", "--http", &http.addr.to_string()], &[]).await;
    assert_eq!(output.code, Some(1));
    assert!(output.stdout.starts_with("! Redis ran away\n  -> "), "{}", output.stdout);
    let output = run_cli(&["status", "--json", "--http", &http.addr.to_string()], &[]).await;
    let printed = (output.code, output.stderr.as_str());
    assert_eq!(printed, (Some(1), "redis-hive: degraded: Redis ran away\n"));
    assert!(output.stdout.starts_with('{'), "{}", output.stdout);
}

#[tokio::test]
async fn status_of_an_unreachable_node_fails_with_one_line() {
    let [port] = free_ports();
    let addr = format!("127.0.0.1:{port}");
    let output = run_cli(&["status", "--http", &addr], &[]).await;
    assert_eq!((output.code, output.stdout.as_str()), (Some(69), ""));
    assert_eq!(output.stderr.lines().count(), 1, "{}", output.stderr);
    assert!(output.stderr.contains(&addr), "{}", output.stderr);
}

/// Something that accepts and never answers, and something that answers otherwise.
#[tokio::test]
async fn status_of_a_foreign_server_fails_in_time() {
    let silent = StdListener::bind((LOCALHOST, 0)).expect("a free port");
    let output =
        run_cli(&["status", "--http", &silent.local_addr().expect("bound").to_string()], &[]).await;
    assert_eq!(output.code, Some(69));
    assert!(output.stderr.contains("does not answer within"), "{}", output.stderr);

    let (addr, _server) = fixed_reply_server(b"-ERR unknown command\r\n").await;
    let output = run_cli(&["status", "--http", &addr], &[]).await;
    assert_eq!(output.code, Some(69));
    assert!(output.stderr.contains("is not a redis-hive node"), "{}", output.stderr);
}

/// Lines up to one that begins so.
async fn read_until_prefix<R: tokio::io::AsyncRead + Unpin>(
    lines: &mut Lines<BufReader<R>>,
    prefix: &str,
) -> String {
    let reading = async {
        let mut printed = String::new();
        loop {
            let line = lines.next_line().await.expect("a line").expect("it still runs");
            printed += &format!("{line}\n");
            if line.starts_with(prefix) {
                return printed;
            }
        }
    };
    timeout(TIMEOUT, reading).await.unwrap_or_else(|_| panic!("no line begins with {prefix}"))
}

struct WatchProcess {
    child: tokio::process::Child,
    stdout: Lines<BufReader<ChildStdout>>,
    stderr: Lines<BufReader<ChildStderr>>,
}

/// `status --watch` of this address, into a pipe.
fn spawn_status_watch(addr: &str, extra_args: &[&str]) -> WatchProcess {
    let mut command = tokio::process::Command::new(built_exe());
    command.args(["status", "--watch", "--http", addr]).args(extra_args);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().expect("it starts");
    let stdout = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let stderr = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    WatchProcess { child, stdout, stderr }
}

#[tokio::test]
async fn a_watch_outlives_the_hive_and_ends_at_ctrl_c() {
    let (http, status_tx) = serve_status(|_| {});
    let (addr, port) = (http.addr.to_string(), http.addr.port());
    let mut watcher = spawn_status_watch(&addr, &[]);
    let first = read_until_prefix(&mut watcher.stdout, "master 10.0.0.1:6379, epoch 7").await;
    assert!(first.starts_with("-- 20") && !first.contains('\x1b'), "{first}");
    drop((http, status_tx));
    let unreachable_output = read_until_prefix(&mut watcher.stdout, "last known state:").await;
    assert!(unreachable_output.contains(&format!("! cannot reach {addr}")), "{unreachable_output}");
    let (_http, _status_tx) = serve_status_at_port(port, |status| status.epoch = 8);
    read_until_prefix(&mut watcher.stdout, "master 10.0.0.1:6379, epoch 8").await;

    let pid = watcher.child.id().and_then(|id| Pid::from_raw(id as i32)).expect("it runs");
    kill_process(pid, Signal::INT).expect("a signal");
    let ended = timeout(TIMEOUT, watcher.child.wait()).await.expect("it ends").expect("a status");
    assert_eq!(ended.code(), Some(0));
    assert!(watcher.stderr.next_line().await.expect("text").is_none(), "no complaint");
}

/// Into `head`, or to a program that reads one document after the other.
#[tokio::test]
async fn a_watch_without_a_reader_ends() {
    let (http, _status_tx) = serve_status(|_| {});
    let mut watcher = spawn_status_watch(&http.addr.to_string(), &["--json"]);
    read_until_prefix(&mut watcher.stdout, "}").await;
    read_until_prefix(&mut watcher.stdout, "{").await;
    let WatchProcess { mut child, stdout, .. } = watcher;
    drop(stdout);
    let ended = timeout(TIMEOUT, child.wait()).await.expect("it ends").expect("a status");
    assert_eq!(ended.code(), Some(0));
}

/// The pod that is watched dies, and people go on to see the hive.
#[tokio::test]
async fn a_watch_continues_with_another_node() {
    let [port] = free_ports();
    let addr_of = |ip: [u8; 4]| SocketAddr::from((ip, port));
    let peer = |status: &mut Status, ip: [u8; 4]| {
        status.peers.truncate(1);
        status.peers[0].addr = (ip, 6390).into();
        status.peers[0].reachable = true;
    };
    let (first, status_tx) =
        serve_status_on(addr_of([127, 0, 0, 1]), |status| peer(status, [127, 0, 0, 2]));
    let (_second, _status_tx) = serve_status_on(addr_of([127, 0, 0, 2]), |status| {
        peer(status, [127, 0, 0, 1]);
        status.epoch = 9;
    });
    let mut watcher = spawn_status_watch(&addr_of([127, 0, 0, 1]).to_string(), &[]);
    read_until_prefix(&mut watcher.stdout, "master 10.0.0.1:6379, epoch 7").await;
    drop((first, status_tx));
    read_until_prefix(&mut watcher.stdout, "master 10.0.0.1:6379, epoch 9").await;
}
