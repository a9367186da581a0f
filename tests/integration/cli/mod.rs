//! The commands as a person runs them: what they print, and their exit codes.

mod asks;
mod backup;
mod clients;

use std::net::{IpAddr, SocketAddr, TcpListener as StdListener};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{AdminRequest, AdminResult};
use hive_http::server::HttpServer;
use hive_secrets::{Keyring, Secrets};
use hive_status::Status;
use hive_test_support::ports::free_ports;
use hive_test_support::prerequisites::redis_binary;
use hive_test_support::process::built_exe;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{dns, settings};
use redis_hive::cli::dev::nodes::BOOT_FENCE;
use redis_hive::node::api::HttpSources;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::peer::frames;

mod hostile;
mod look;
mod paper;
mod process;
mod secret;
mod stop;
mod variables;
mod witness;

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

struct CliOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

async fn run_cli(args: &[&str], env: &[(&str, &str)]) -> CliOutput {
    let mut command = tokio::process::Command::new(built_exe());
    command.args(args).envs(env.iter().copied()).kill_on_drop(true);
    let output = timeout(TIMEOUT, command.output()).await.expect("in time").expect("it starts");
    CliOutput {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout).expect("text"),
        stderr: String::from_utf8(output.stderr).expect("text"),
    }
}

fn serve_status(modify: impl FnOnce(&mut Status)) -> (HttpServer, watch::Sender<Arc<Status>>) {
    serve_status_at_port(0, modify)
}

fn serve_status_at_port(
    port: u16,
    modify: impl FnOnce(&mut Status),
) -> (HttpServer, watch::Sender<Arc<Status>>) {
    serve_status_on((LOCALHOST, port).into(), modify)
}

fn serve_status_on(
    addr: SocketAddr,
    modify: impl FnOnce(&mut Status),
) -> (HttpServer, watch::Sender<Arc<Status>>) {
    let mut status = settings::follower_status();
    modify(&mut status);
    let (status_tx, status_rx) = watch::channel(Arc::new(status));
    let keyring = Keyring::fixed(Secrets::default());
    let http = redis_hive::node::api::start(
        addr.ip(),
        addr.port(),
        settings::status_only_sources(status_rx),
        mpsc::channel(1).0,
        keyring,
    );
    (http.expect("a free port"), status_tx)
}

/// A server that sends the same answer to every client and closes.
async fn fixed_reply_server(reply: &'static [u8]) -> (String, tokio::task::JoinSet<()>) {
    let listener = TcpListener::bind((LOCALHOST, 0)).await.expect("a free port");
    let addr = listener.local_addr().expect("bound").to_string();
    let mut task = tokio::task::JoinSet::new();
    task.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.write_all(reply).await;
            let _ = stream.shutdown().await;
        }
    });
    (addr, task)
}

fn start_redis(flags: &[&str]) -> RedisServer {
    // `check` compares maxclients with the connections that a node needs.
    let flags = [&["--loglevel", "warning", "--maxclients", "10064"], flags].concat();
    RedisServer::on_localhost(&redis_binary().expect("a Redis server"), &flags)
}

/// `check` against this Redis, with free ports and a DNS that lists one peer beside us.
async fn run_check(redis: &str, extra_args: &[&str], env: &[(&str, &str)]) -> CliOutput {
    let dns = dns::FakeDns::start().await;
    dns.set("peers.test.", dns::Zone::with_addresses(&["127.0.0.2", "127.0.0.3"]));
    let server = dns.addr.to_string();
    let ports: [String; 4] = free_ports().map(|port: u16| port.to_string());
    let mut args = vec![
        "check",
        "--service=peers.test.",
        "--advertise=127.0.0.1",
        "--bind=127.0.0.1",
        "--dns-server",
        &server,
        "--redis",
        redis,
        "--peer-port",
        &ports[0],
        "--proxy-port",
        &ports[1],
        "--http-port",
        &ports[2],
        "--read-port",
        &ports[3],
    ];
    args.extend(extra_args);
    let result = run_cli(&args, env).await;
    // Lines are broken to fit a terminal: sentences are looked for as if they were not.
    CliOutput { stdout: result.stdout.split_whitespace().collect::<Vec<_>>().join(" "), ..result }
}

#[tokio::test]
async fn check_finds_nothing_wrong_with_a_fenced_redis() {
    let redis = start_redis(&BOOT_FENCE);
    let result = run_check(&redis.addr.to_string(), &[], &[]).await;
    assert_eq!(result.code, Some(0), "{}{}", result.stdout, result.stderr);
    assert!(result.stdout.contains("peers.test. lists 2 addresses"), "{}", result.stdout);
    assert!(result.stdout.contains("the boot fence is there"), "{}", result.stdout);
    assert!(result.stdout.contains("0 to fix, "), "{}", result.stdout);
}

#[tokio::test]
async fn check_reports_a_missing_boot_fence_and_missing_settings() {
    let redis = start_redis(&["--repl-backlog-ttl", "3600", "--loglevel", "warning"]);
    let result = run_check(&redis.addr.to_string(), &[], &[]).await;
    assert_eq!(result.code, Some(1), "{}", result.stdout);
    assert!(result.stdout.contains("has no boot fence"), "{}", result.stdout);
    assert!(result.stdout.contains("started without --repl-backlog-ttl 0"), "{}", result.stdout);
    let ids = ["fence.missing", "setting.repl-backlog-ttl", "setting.save"];
    assert_finding_ids(&redis.addr.to_string(), &[], &[], &ids).await;
}

#[tokio::test]
async fn check_reports_a_missing_and_a_wrong_password() {
    let redis = start_redis(&[BOOT_FENCE.as_slice(), &["--requirepass", "right"]].concat());
    let none = run_check(&redis.addr.to_string(), &[], &[]).await;
    assert_eq!(none.code, Some(1));
    assert!(none.stdout.contains("NOAUTH"), "{}", none.stdout);
    assert_finding_ids(&redis.addr.to_string(), &[], &[], &["redis.auth"]).await;

    let wrong =
        run_check(&redis.addr.to_string(), &[], &[("HIVE_REDIS_PASSWORD", "wr0ng-secret")]).await;
    assert_eq!(wrong.code, Some(1));
    assert!(wrong.stdout.contains("does not accept the credentials"), "{}", wrong.stdout);
    assert!(!format!("{}{}", wrong.stdout, wrong.stderr).contains("wr0ng-secret"));

    let file = redis.dir.join("password");
    std::fs::write(&file, "right\n").expect("a file");
    let file = file.to_str().expect("text");
    let right = run_check(&redis.addr.to_string(), &["--redis-password-file", file], &[]).await;
    assert_eq!(right.code, Some(0), "{}", right.stdout);
}

#[tokio::test]
async fn check_names_what_an_acl_user_may_not_do() {
    let user = ["--user", "hive", "on", ">pass", "~*", "&*", "+@all", "-replicaof", "-slaveof"];
    let redis = start_redis(&[BOOT_FENCE.as_slice(), &user].concat());
    let password = [("HIVE_REDIS_PASSWORD", "pass")];
    let result = run_check(&redis.addr.to_string(), &["--redis-username=hive"], &password).await;
    assert_eq!(result.code, Some(1), "{}", result.stdout);
    assert!(result.stdout.contains("hive may not: REPLICAOF NO ONE"), "{}", result.stdout);
    assert_finding_ids(
        &redis.addr.to_string(),
        &["--redis-username=hive"],
        &password,
        &["user.rights"],
    )
    .await;
}

#[tokio::test]
async fn check_refuses_a_cluster_node() {
    let redis = start_redis(&["--cluster-enabled", "yes", "--loglevel", "warning"]);
    let result = run_check(&redis.addr.to_string(), &[], &[]).await;
    assert_eq!(result.code, Some(1));
    assert!(result.stdout.contains("node of a Redis Cluster"), "{}", result.stdout);
    assert_finding_ids(&redis.addr.to_string(), &[], &[], &["redis.cluster"]).await;
}

#[tokio::test]
async fn check_reports_an_absent_redis_and_a_foreign_server() {
    let [port] = free_ports();
    let unused = format!("127.0.0.1:{port}");
    let no_server = run_check(&unused, &[], &[]).await;
    assert_eq!(no_server.code, Some(1));
    assert!(no_server.stdout.contains("Nothing listens on 127.0.0.1"), "{}", no_server.stdout);
    assert_finding_ids(&unused, &[], &[], &["redis.refused"]).await;

    let (foreign_addr, _server) = fixed_reply_server(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    let foreign = run_check(&foreign_addr, &[], &[]).await;
    assert_eq!(foreign.code, Some(1));
    assert!(foreign.stdout.contains("BAD redis"), "{}", foreign.stdout);

    let silent = StdListener::bind((LOCALHOST, 0)).expect("a free port");
    let addr = silent.local_addr().expect("bound").to_string();
    let hung = run_check(&addr, &["--service=gone.test."], &[]).await;
    assert_eq!(hung.code, Some(1));
    assert!(hung.stdout.contains(&format!("{addr} does not answer")), "{}", hung.stdout);
    assert_finding_ids(&addr, &[], &[], &["redis.silent"]).await;
    assert!(hung.stdout.contains("no such name (NXDOMAIN)"), "{}", hung.stdout);
}

#[tokio::test]
async fn check_names_a_taken_port_by_its_flag_and_knows_a_hive() {
    let redis = start_redis(&BOOT_FENCE);
    let taken = StdListener::bind((LOCALHOST, 0)).expect("a free port");
    let port = taken.local_addr().expect("bound").port().to_string();
    let result = run_check(&redis.addr.to_string(), &["--proxy-port", &port], &[]).await;
    assert_eq!(result.code, Some(64), "given twice is bad usage: {}", result.stderr);

    let [peer_port, http_port]: [String; 2] = free_ports().map(|port: u16| port.to_string());
    let flags = |http_port: &str| -> Vec<String> {
        [
            "check",
            "--peer=127.0.0.9",
            "--advertise=127.0.0.1",
            "--bind=127.0.0.1",
            "--read-port=0",
            "--redis",
            &redis.addr.to_string(),
            "--proxy-port",
            &port,
        ]
        .into_iter()
        .chain(["--peer-port", &peer_port, "--http-port", http_port])
        .map(str::to_owned)
        .collect()
    };
    let port_flags = flags(&http_port);
    let port_flags: Vec<&str> = port_flags.iter().map(String::as_str).collect();
    let result = run_cli(&port_flags, &[]).await;
    assert_eq!(result.code, Some(1));
    assert!(
        result.stdout.contains(&format!("--proxy-port {port} on 127.0.0.1")),
        "{}",
        result.stdout
    );

    let (http, _status_tx) = serve_status(|_| {});
    let port_flags = flags(&http.addr.port().to_string());
    let port_flags: Vec<&str> = port_flags.iter().map(String::as_str).collect();
    let result = run_cli(&port_flags, &[]).await;
    assert_eq!(result.code, Some(0), "{}", result.stdout);
    assert!(result.stdout.contains("a node runs here already"), "{}", result.stdout);
}

#[tokio::test]
async fn check_passes_on_the_warnings_of_the_settings() {
    let redis = start_redis(&BOOT_FENCE);
    let link = [("HIVE_UNKNOWN_PORT", "x"), ("HIVE_PEER_PORT", "tcp://10.0.0.1:6390")];
    let result =
        run_cli(&["check", "--peer=127.0.0.9", "--redis", &redis.addr.to_string()], &link).await;
    assert!(
        result.stdout.contains("HIVE_PEER_PORT=tcp://10.0.0.1:6390"),
        "{}{}",
        result.stdout,
        result.stderr
    );
}

/// What `check --json` prints.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonFinding {
    id: String,
    level: String,
    seen: String,
    why: String,
    mend: String,
}

/// Whether programs are told these under the ids that they know.
async fn assert_finding_ids(redis: &str, extra_args: &[&str], env: &[(&str, &str)], ids: &[&str]) {
    let result = run_check(redis, &[extra_args, &["--json"]].concat(), env).await;
    let findings: Vec<JsonFinding> =
        serde_json::from_str(&result.stdout).expect("JSON and nothing else");
    for id in ids {
        assert!(
            findings.iter().any(|it| it.id == *id && it.level != "ok"),
            "{id}: {}",
            result.stdout
        );
    }
}

#[tokio::test]
async fn check_reports_the_same_findings_as_json() {
    let flags = ["--witness", "--quorum=2", "--json"];
    let healthy = run_check("127.0.0.1:1", &flags, &[]).await;
    let unresolvable_flags = [&flags[..], &["--service=gone.test."]].concat();
    let unhealthy = run_check("127.0.0.1:1", &unresolvable_flags, &[]).await;
    for (result, code) in [(healthy, 0), (unhealthy, 1)] {
        let findings: Vec<JsonFinding> =
            serde_json::from_str(&result.stdout).expect("JSON and nothing else");
        assert!(findings.len() > 5, "{}", result.stdout);
        for it in &findings {
            let wrong = it.level != "ok";
            assert!(["ok", "warn", "bad"].contains(&it.level.as_str()), "{}", it.level);
            assert_eq!((it.why.is_empty(), it.mend.is_empty()), (!wrong, !wrong), "{}", it.id);
            assert!(!it.seen.is_empty() && !it.id.is_empty(), "{}", result.stdout);
        }
        let bad = findings.iter().any(|it| it.level == "bad");
        assert_eq!((result.code, bad), (Some(code), code == 1), "{}", result.stdout);
    }
}

/// No Redis runs there, and none is asked for.
#[tokio::test]
async fn check_of_a_witness_asks_no_redis_and_weighs_the_quorum() {
    let result = run_check("127.0.0.1:1", &["--witness", "--quorum=2"], &[]).await;
    assert_eq!(result.code, Some(0), "{}{}", result.stdout, result.stderr);
    assert!(result.stdout.contains("none: a witness"), "{}", result.stdout);
    assert!(result.stdout.contains("--quorum 2, and 3 nodes are listed"), "{}", result.stdout);
    assert!(result.stdout.contains("--redis is not used"), "{}", result.stdout);
}
