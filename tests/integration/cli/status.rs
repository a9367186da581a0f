//! `redis-hive status`, against a fake node.

use hive_status::Status;
use hive_test_support::ports::free_ports;
use hive_test_support::redis_server::unused_address;
use hive_test_support::settings::follower_status;
use hive_test_support::snapshots::{Texts, assert_text};
use rustix::process::Signal;

use super::{
    RunningCli, exit_code, read_until, read_until_match, run_cli, signal, silent_server,
    start_foreign_server,
};
use crate::fake_node::{FakeNode, LOCALHOST};

#[tokio::test]
async fn a_healthy_hive_is_printed_as_text_and_as_json() {
    let node = FakeNode::start();
    let text = run_cli(&["status", "--all", &node.http_flag()], &[]).await;
    assert_eq!((text.code, text.stderr.as_str()), (Some(0), ""));
    assert_text("healthy_status", &text.stdout);
    assert!(!text.stdout.contains('\x1b'), "a pipe gets colours");

    let json = run_cli(&["status", "--json", &node.http_flag()], &[]).await;
    assert_eq!(json.code, Some(0));
    assert_eq!(serde_json::from_str::<Status>(&json.stdout).expect("a status"), follower_status());
}

#[tokio::test]
async fn problems_are_printed_first_and_make_the_command_fail() {
    let node = FakeNode::start();
    node.set_status(|status| status.problems = vec!["Redis ran away".to_owned()]);
    let text = run_cli(&["status", &node.http_flag()], &[]).await;
    assert_eq!(text.code, Some(1));
    let mut texts = Texts::new("status_with_a_problem");
    texts.add("status", text.stdout);
    let json = run_cli(&["status", "--json", &node.http_flag()], &[]).await;
    assert_eq!(json.code, Some(1));
    texts.add("status --json", &json.stderr);
    assert!(json.stdout.starts_with('{'), "{json:?}");
}

#[tokio::test]
async fn an_address_without_a_node_is_explained_in_one_line() {
    let (_listener, silent) = silent_server();
    let mut texts = Texts::new("status_without_a_node");
    for (addr, case) in [
        (unused_address().to_string(), "a closed port"),
        (silent, "a silent server"),
        (start_foreign_server(b"-ERR unknown command\r\n").await, "another server"),
    ] {
        let output = run_cli(&["status", "--http", &addr], &[]).await;
        assert_eq!((output.code, output.stdout.as_str()), (Some(69), ""));
        assert_eq!(output.stderr.lines().count(), 1, "{output:?}");
        texts.add(case, output.stderr.replace(&addr, "[node]"));
    }
}

#[tokio::test]
async fn a_watch_outlives_its_node_and_ends_at_ctrl_c() {
    let [port] = free_ports();
    let node = FakeNode::start_on((LOCALHOST, port));
    // Without peers, the command has no other node to ask.
    node.set_status(|status| status.peers.clear());
    let addr = node.addr;
    let mut cli = RunningCli::start(&["status", "--watch", &node.http_flag()]);
    let first = read_until(&mut cli.stdout, "master 10.0.0.1:6379, epoch 7").await;
    assert!(first.starts_with("-- 20") && !first.contains('\x1b'), "{first}");
    drop(node);
    read_until_match(&mut cli.stdout, "the outage", |line| {
        line.starts_with("! ") && line.contains(&addr.to_string())
    })
    .await;
    // The last known state follows.
    read_until(&mut cli.stdout, "master 10.0.0.1:6379, epoch 7").await;
    let node = FakeNode::start_on(addr);
    node.set_status(|status| (status.epoch, status.peers) = (8, Vec::new()));
    read_until(&mut cli.stdout, "master 10.0.0.1:6379, epoch 8").await;

    signal(&cli.child, Signal::INT);
    assert_eq!(exit_code(&mut cli.child).await, Some(0));
    assert_eq!(cli.stderr.next_line().await.expect("the output is text"), None);
}

/// As in `redis-hive status --watch --json | head`.
#[tokio::test]
async fn a_watch_ends_when_its_reader_is_gone() {
    let node = FakeNode::start();
    node.set_status(|status| status.peers.clear());
    let RunningCli { mut child, mut stdout, .. } =
        RunningCli::start(&["status", "--watch", "--json", &node.http_flag()]);
    read_until(&mut stdout, "}").await;
    read_until(&mut stdout, "{").await;
    drop(stdout);
    assert_eq!(exit_code(&mut child).await, Some(0));
}

#[tokio::test]
async fn a_watch_continues_with_another_node_when_its_node_dies() {
    let [port] = free_ports();
    let start = |own: u8, peer: u8, epoch| {
        let node = FakeNode::start_on(([127, 0, 0, own], port));
        node.set_status(|status| {
            status.peers.truncate(1);
            status.peers[0].addr = ([127, 0, 0, peer], 6390).into();
            (status.peers[0].reachable, status.epoch) = (true, epoch);
        });
        node
    };
    let (first, _second) = (start(1, 2, 7), start(2, 1, 9));
    let mut cli = RunningCli::start(&["status", "--watch", &first.http_flag()]);
    read_until(&mut cli.stdout, "master 10.0.0.1:6379, epoch 7").await;
    drop(first);
    read_until(&mut cli.stdout, "master 10.0.0.1:6379, epoch 9").await;
}
