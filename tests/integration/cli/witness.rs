//! A witness as a process, beside a node that has data.

use hive_test_support::files::temp_dir;
use hive_test_support::process::built_exe;
use hive_test_support::settings::port_flags;
use hive_test_support::{http, wait};

use super::stop::SingleNode;
use super::*;

#[tokio::test]
async fn a_witness_is_ready_with_a_route_alone_and_passes_clients_on() {
    let data = SingleNode::start(&[]).await;
    let [peer, proxy, port]: [u16; 3] = free_ports();
    let dir = temp_dir();
    let log = dir.join("log");
    let hive = tokio::process::Command::new(built_exe())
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
        if http::get_async(&witness, "/readyz").await.0 == 200 { Ok(()) } else { Err(read_log()) }
    })
    .await;
    let log_text = read_log();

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
    assert_eq!(http::get_async(&witness, "/readyz/read").await.0, 503, "it has nothing to read");
    let status: Status =
        serde_json::from_str(&http::get_async(&witness, "/status").await.1).expect("a status");
    assert_eq!(status.role, hive_status::ReportedRole::Witness);

    let through = format!("127.0.0.2:{proxy}");
    assert_eq!(stop::send_command(&through, "SET key value\r\n").await, "+OK\r\n");
    assert!(stop::send_command(&data.proxy_addr, "GET key\r\n").await.contains("value"));
}
