//! A witness as a process, beside a node that has data.

use hive_test_support::settings::port_flags;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use super::stop::SingleNode;
use super::*;

#[tokio::test]
async fn a_witness_is_ready_with_a_route_alone_and_passes_clients_on() {
    let data = SingleNode::start(&[]).await;
    let [peer, proxy, port]: [u16; 3] = free_ports();
    let log = std::env::temp_dir().join(format!("redis-hive-witness-{}", std::process::id()));
    let hive = tokio::process::Command::new(env!("CARGO_BIN_EXE_redis-hive"))
        .args(["run", "--witness", "--bind=127.0.0.2", "--advertise=127.0.0.2"])
        // Nothing listens there, which must not matter.
        .args(["--redis=127.0.0.2:1", "--log-format=text"])
        .arg(format!("--peer=127.0.0.1:{}", data.peer_port))
        .args(port_flags([peer, proxy, port]))
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).expect("a log"))
        .kill_on_drop(true)
        .spawn();
    let _witness = hive.expect("it starts");
    let witness = format!("127.0.0.2:{port}");
    let read_log = || std::fs::read_to_string(&log).unwrap_or_default();
    wait::until_async("the witness is ready", async || {
        if http_get(&witness, "/readyz").await.0 == 200 { Ok(()) } else { Err(read_log()) }
    })
    .await;
    let log_text = read_log();
    let _ = std::fs::remove_file(&log);
    assert!(log_text.contains("--redis is not used: a --witness has no Redis"), "{log_text}");

    // The first news of the master may come from before its promotion.
    let page = wait::until_async("it misses a replica", async || {
        let page = super::run_cli(&["status", "--all", "--http", &witness], &[]).await;
        page.stdout.starts_with("! no replica is in sync").then_some(page)
    })
    .await;
    assert_eq!((page.code, page.stderr.as_str()), (Some(1), ""), "{}", page.stdout);
    assert_eq!(page.stdout.matches('!').count(), 1, "nothing else is wrong: {}", page.stdout);
    assert!(
        page.stdout.contains("witness") && page.stdout.contains("none: a witness"),
        "{}",
        page.stdout
    );
    assert_eq!(http_get(&witness, "/readyz/read").await.0, 503, "it has nothing to read");
    let status: Status =
        serde_json::from_str(&http_get(&witness, "/status").await.1).expect("a status");
    assert_eq!(status.role, hive_status::ReportedRole::Witness);

    let through = format!("127.0.0.2:{proxy}");
    assert_eq!(stop::send_command(&through, "SET key value\r\n").await, "+OK\r\n");
    assert!(stop::send_command(&data.proxy_addr, "GET key\r\n").await.contains("value"));
}

/// A page of a node: code and body; 0 while it does not answer.
pub async fn http_get(addr: &str, path: &str) -> (u16, String) {
    use tokio::io::AsyncReadExt;
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        std::io::Result::Ok(response)
    };
    let response = timeout(TIMEOUT, exchange).await.expect("in time").unwrap_or_default();
    let code = response.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    (code, response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default())
}
