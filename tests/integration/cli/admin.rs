//! `redis-hive switchover`, `pause`, `resume`, `clients`, `explain` and `backup`, against a fake
//! node.

use std::sync::Arc;
use std::time::Duration;

use hive_election::{AdminRequest, AdminResult};
use hive_status::admin::{AdminCall, ClientListEntry};
use hive_status::journal::{Transition, TransitionKind, TransitionPhase};
use hive_test_support::files::temp_dir;
use hive_test_support::redis_server::unused_address;
use hive_test_support::snapshots::{Texts, assert_text, has_words};
use hive_test_support::wait::TIMEOUT;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::{RunningCli, exit_code, read_until_match, run_cli, signal, start_foreign_server};
use crate::fake_node::{FakeNode, FakeNodeOptions, LOCALHOST, SECRET, sample_client};
use crate::http::{bearer, get, request};

const VIEW_SECRET: &str = "the-view-secret-of-this-test";

#[tokio::test]
async fn switchover_pause_and_resume_send_the_request_and_print_the_result() {
    let mut node = FakeNode::start();
    let common = [&node.http_flag(), "--by", "Ada L.", "--reason", "a&b"];
    let half_an_hour = Some(Duration::from_secs(1800));
    for (args, expected) in [
        (&["switchover"][..], AdminRequest::Switchover { to: None }),
        (
            &["switchover", "--to=10.0.0.3"],
            AdminRequest::Switchover { to: "10.0.0.3".parse().ok() },
        ),
        (&["pause"], AdminRequest::Pause { duration: None }),
        (&["pause", "--for", "30m"], AdminRequest::Pause { duration: half_an_hour }),
        (&["resume"], AdminRequest::Resume),
        (&["resume", "--take-back"], AdminRequest::ForceResume),
        (&["start-without", "a", "b"], AdminRequest::StartWithout(vec!["a".into(), "b".into()])),
    ] {
        let answer = async {
            let AdminCall { request, requester, reply } = node.next_admin_call().await;
            assert_eq!(request, expected);
            assert_eq!((&*requester.by, &*requester.reason), ("Ada L.", "a&b"));
            reply.send(Ok("10.0.0.3 leads\x1b, 12 ms".to_owned())).expect("the command waits");
        };
        let args = [args, &common].concat();
        let (output, ()) = tokio::join!(run_cli(&args, &[]), answer);
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{args:?}");
        assert!(output.stdout.starts_with("10.0.0.3 leads?, 12 ms\n"), "{output:?}");
        assert_eq!(output.stdout.lines().count(), 2, "the next step is missing: {output:?}");
    }
}

#[tokio::test]
async fn a_refused_request_prints_the_reason_and_the_next_step() {
    let mut node = FakeNode::start();
    let args = ["switchover", &node.http_flag()];
    for result in [AdminResult::Conflict, AdminResult::Ineligible, AdminResult::Failed] {
        let (output, _) = tokio::join!(run_cli(&args, &[]), node.answer_admin_call(result, "why"));
        assert_eq!((output.code, output.stdout.as_str()), (Some(1), ""), "{result:?}");
        assert!(output.stderr.starts_with("redis-hive: why\nredis-hive: "), "{output:?}");
    }
}

#[tokio::test]
async fn an_unreachable_node_and_bad_arguments_have_their_exit_codes() {
    let nobody = format!("--http={}", unused_address());
    let output = run_cli(&["pause", &nobody], &[]).await;
    assert_eq!((output.code, output.stderr.lines().count()), (Some(69), 1), "{output:?}");
    for (command, reply) in [
        ("switchover", &b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi"[..]),
        ("clients", b"-ERR unknown command\r\n"),
    ] {
        let output = run_cli(&[command, "--http", &start_foreign_server(reply).await], &[]).await;
        assert_eq!(output.code, Some(69), "{output:?}");
    }
    for (command, flag, value) in [
        ("switchover", "--to", "redis 1"),
        ("switchover", "--to", "10.0.0"),
        ("clients", "--limit", "10001"),
    ] {
        let output = run_cli(&[command, flag, value, &nobody], &[]).await;
        assert!(output.code == Some(64) && output.stderr.contains(flag), "{output:?}");
    }
}

#[tokio::test]
async fn a_switchover_prints_its_progress_into_a_pipe() {
    let mut node = FakeNode::start();
    // The command asks the node of the old master at the end, so that has to be the fake node.
    let old_master = "10.0.0.2:6379".parse().ok();
    node.set_status(|status| status.master = old_master);
    let mut cli = RunningCli::start(&["switchover", &node.http_flag()]);
    let mut texts = Texts::new("switchover_progress");
    let mut expect_step = async |words: &[&str]| {
        let lines = read_until_match(&mut cli.stderr, "a step", |it| has_words(it, words)).await;
        assert!(lines.lines().all(|line| line.starts_with("... ")), "{lines}");
        texts.add(
            "a step",
            lines.lines().last().and_then(|it| it.split_once(": ")).expect(&lines).1,
        );
    };
    let call = node.next_admin_call().await;
    expect_step(&["10.0.0.1"]).await;
    let change = "the master moves to 10.0.0.3:6390: waiting for its offset";
    node.set_status(|status| (status.change, status.master) = (change.to_owned(), old_master));
    expect_step(&["10.0.0.3:6390"]).await;
    node.set_status(|status| {
        (status.epoch, status.master) = (8, "10.0.0.3:6379".parse().ok());
        status.redis.current = false;
    });
    expect_step(&["10.0.0.3:6379"]).await;
    call.reply.send(Ok("10.0.0.3 leads".to_owned())).expect("the command waits");
    expect_step(&["2", "3"]).await;
    node.status.send_modify(|status| Arc::make_mut(status).redis.current = true);
    let result =
        read_until_match(&mut cli.stdout, "the next step", |it| it.contains("`redis-hive ")).await;
    texts.add("the result", result);
    assert_eq!(exit_code(&mut cli.child).await, Some(0));
}

/// Adds failovers to the journal. One response of `/transitions` has only the oldest 64 KiB.
fn fill_journal(node: &FakeNode, count: u64, bytes_each: usize) {
    for epoch in 1..=count {
        let (kind, why) = (TransitionKind::Failover, "x".repeat(bytes_each));
        node.journal.push(Transition { epoch, kind, why, ..Transition::default() });
    }
}

#[tokio::test]
async fn a_switchover_is_found_at_the_end_of_a_long_journal() {
    let mut node = FakeNode::start();
    fill_journal(&node, 200, 1_000);
    let phase = |name: &str, us| TransitionPhase { name: name.into(), us };
    let (kind, phases) =
        (TransitionKind::Switchover, vec![phase("hold", 7_000), phase("promote", 5_000)]);
    node.journal.push(Transition { epoch: 8, kind, phases, ..Transition::default() });
    let first_page = get(node.addr, "/transitions").await.body;
    assert!(!first_page.contains("switchover"), "the journal is too short for this test");

    let args = ["switchover", &node.http_flag()];
    let answer = async {
        let call = node.next_admin_call().await;
        node.set_status(|status| status.epoch = 8);
        call.reply.send(Ok("10.0.0.3 leads".to_owned())).expect("the command waits");
    };
    let (output, ()) = tokio::join!(run_cli(&args, &[]), answer);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(has_words(&output.stdout, &["12.0", "7.0", "5.0"]), "{output:?}");
}

#[tokio::test]
async fn explain_reads_a_long_journal_from_its_oldest_to_its_newest_entry() {
    let node = FakeNode::start();
    // The command would also ask the peers for their journals.
    node.set_status(|status| status.peers.clear());
    fill_journal(&node, 256, 2_000);
    for (epoch, code, epochs) in
        [("1", 0, &["1"][..]), ("256", 0, &["256"]), ("999", 1, &["1", "256"])]
    {
        let output = run_cli(&["explain", epoch, &node.http_flag()], &[]).await;
        let text = output.stdout + &output.stderr;
        assert!(output.code == Some(code) && has_words(&text, epochs), "{text:.500}");
    }
}

/// A node with both secrets, and three clients whose name would clear a terminal.
fn node_with_clients() -> FakeNode {
    let client = |port| ClientListEntry { name: "cart\x1b[2J".to_owned(), ..sample_client(port) };
    let node = FakeNode::start_with(FakeNodeOptions {
        secret: Some(SECRET),
        view_secret: Some(VIEW_SECRET),
        clients: Some((1..=3).map(client).collect()),
        ..FakeNodeOptions::default()
    });
    // The command would also ask the peers for their clients.
    node.set_status(|status| status.peers.clear());
    node
}

#[tokio::test]
async fn clients_are_listed_as_text_and_as_json() {
    let (node, env) = (node_with_clients(), [("HIVE_SECRET", SECRET)]);
    let output = run_cli(&["clients", &node.http_flag(), "--limit", "2"], &env).await;
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    let lines: Vec<&str> = output.stdout.lines().collect();
    let [summary, _heading, first, _second, rest] = lines[..] else { panic!("{output:?}") };
    assert_text("clients_summary", format!("{summary}\n{rest}"));
    assert!(first.starts_with("10.0.0.9:1  shop  blocked"), "{first}");
    assert!(first.ends_with("cart?[2J"), "a pipe gets all columns: {first}");

    let output = run_cli(&["clients", "--json", &node.http_flag()], &env).await;
    let json: serde_json::Value = serde_json::from_str(&output.stdout).expect("the output is JSON");
    assert_eq!(json["clients"].as_array().map(Vec::len), Some(3));
    assert_eq!((json["left_out"].as_u64(), output.code), (Some(0), Some(0)));
}

#[tokio::test]
async fn clients_are_not_listed_without_the_secret() {
    let node = node_with_clients();
    let output = run_cli(&["clients", &node.http_flag()], &[]).await;
    assert_eq!((output.code, output.stdout.as_str()), (Some(1), ""));
    assert_text("clients_without_secret", output.stderr);
}

#[tokio::test]
async fn a_view_secret_shows_everything_and_changes_nothing() {
    let (node, env) = (node_with_clients(), [("HIVE_SECRET", VIEW_SECRET)]);
    let http = node.http_flag();
    assert_eq!(run_cli(&["clients", &http], &env).await.code, Some(0));
    for args in [&["pause"][..], &["resume"], &["switchover"], &["backup", "-"]] {
        let output = run_cli(&[args, &[&http]].concat(), &env).await;
        assert_eq!((output.code, output.stdout.as_str()), (Some(1), ""), "{args:?}");
        assert_text("only_the_view_secret", output.stderr);
    }
    for (line, code) in [("GET /import", 200), ("POST /import/abort", 403)] {
        assert_eq!(request(node.addr, line, &bearer(VIEW_SECRET), "").await.code, code, "{line}");
    }
}

#[tokio::test]
async fn an_interrupted_backup_leaves_no_unfinished_file() {
    let dir = temp_dir();
    let file_count = || std::fs::read_dir(&dir).expect("the directory exists").count();
    let node = TcpListener::bind((LOCALHOST, 0)).await.expect("a free port");
    let addr = node.local_addr().expect("a bound socket").to_string();
    let file = dir.join("dump.rdb").display().to_string();
    let mut cli = RunningCli::start(&["backup", &file, "--http", &addr]);
    let accepted = timeout(TIMEOUT, node.accept()).await.expect("the command connects");
    let (mut stream, _) = accepted.expect("a connection");
    stream.read_u8().await.expect("a request");
    stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nREDIS0011 and so on").await.expect("an open socket");
    assert_eq!(file_count(), 1, "the command has begun no file");

    signal(&cli.child, Signal::INT);
    assert_eq!((exit_code(&mut cli.child).await, file_count()), (Some(1), 0));
}
