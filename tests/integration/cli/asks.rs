//! `redis-hive switchover`, `pause` and `resume`, against a simulated node.

use std::process::Stdio;

use hive_status::journal::{Journal, Transition, TransitionPhase};
use hive_test_support::http;
use hive_test_support::process::built_exe;
use hive_test_support::settings::{follower_status, status_only_sources};
use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::*;

/// A simulated node that answers one request with this verdict. Returns the request and who sent it.
fn serve_admin_request(
    outcome: AdminResult,
    text: &'static str,
) -> (HttpServer, watch::Sender<Arc<Status>>, tokio::task::JoinHandle<(AdminRequest, String)>) {
    let (status_tx, status_rx) = watch::channel(Arc::new(follower_status()));
    let (admin_tx, mut admin_rx) = mpsc::channel::<hive_status::admin::AdminCall>(1);
    let keyring = Keyring::fixed(Secrets::default());
    let http = redis_hive::node::api::start(
        LOCALHOST,
        0,
        status_only_sources(status_rx),
        admin_tx,
        keyring,
    )
    .expect("a free port");
    let responder = tokio::spawn(async move {
        let hive_status::admin::AdminCall { request, requester, reply } =
            admin_rx.recv().await.expect("a question");
        let text = text.to_owned();
        let result = if outcome == AdminResult::Done { Ok(text) } else { Err((outcome, text)) };
        reply.send(result).expect("somebody waits");
        (request, format!("{} ({})", requester.by, requester.reason))
    });
    (http, status_tx, responder)
}

#[tokio::test]
async fn switchover_pause_and_resume_send_the_request_and_print_the_result() {
    let three = "10.0.0.3".parse().expect("an IP");
    let cases: [(&[&str], AdminRequest); 6] = [
        (&["switchover"], AdminRequest::Switchover { to: None }),
        (&["switchover", "--to", "10.0.0.3"], AdminRequest::Switchover { to: Some(three) }),
        (&["pause"], AdminRequest::Pause { duration: None }),
        (
            &["pause", "--for", "30m"],
            AdminRequest::Pause { duration: Some(Duration::from_secs(1800)) },
        ),
        (&["resume"], AdminRequest::Resume),
        (&["resume", "--take-back"], AdminRequest::ForceResume),
    ];
    for (args, expected_request) in cases {
        let (http, _status_tx, responder) =
            serve_admin_request(AdminResult::Done, "10.0.0.3 leads\x1b, 12 ms");
        let addr = http.addr.to_string();
        let output =
            run_cli(&[args, &["--http", &addr, "--by", "Ada L.", "--reason", "a&b"]].concat(), &[])
                .await;
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{args:?}");
        let mut lines = output.stdout.lines();
        assert_eq!(lines.next(), Some("10.0.0.3 leads?, 12 ms"));
        assert!(lines.next().is_some_and(|line| line.starts_with("next: ")), "{}", output.stdout);
        assert_eq!(responder.await.expect("asked"), (expected_request, "Ada L. (a&b)".to_owned()));
    }
    for outcome in [AdminResult::Conflict, AdminResult::Ineligible, AdminResult::Failed] {
        let (http, _status_tx, _responder) =
            serve_admin_request(outcome, "10.0.0.9 is no hive here");
        let output = run_cli(&["switchover", "--http", &http.addr.to_string()], &[]).await;
        assert_eq!((output.code, output.stdout.as_str()), (Some(1), ""), "{outcome:?}");
        let mut lines = output.stderr.lines();
        assert_eq!(lines.next(), Some("redis-hive: 10.0.0.9 is no hive here"));
        let next = lines.next().unwrap_or_default();
        assert!(next.starts_with("redis-hive: next: "), "{outcome:?}: {}", output.stderr);
    }
}

#[tokio::test]
async fn an_unreachable_node_and_bad_arguments_have_their_exit_codes() {
    let [port] = free_ports();
    let output = run_cli(&["pause", "--http", &format!("127.0.0.1:{port}")], &[]).await;
    assert_eq!((output.code, output.stderr.lines().count()), (Some(69), 1), "{}", output.stderr);
    let (foreign_addr, _server) =
        fixed_reply_server(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi").await;
    let output = run_cli(&["switchover", "--http", &foreign_addr], &[]).await;
    assert_eq!(output.code, Some(69), "{}", output.stderr);
    let output = run_cli(&["switchover", "--to", "redis 1"], &[]).await;
    assert_eq!(output.code, Some(64), "{}", output.stderr);
    assert!(output.stderr.contains("--to"), "{}", output.stderr);
}

/// The status of a node during a switchover, and the progress that the command prints into a pipe.
#[tokio::test]
async fn a_switchover_shows_its_progress() {
    let (status_tx, status_rx) = watch::channel(Arc::new(follower_status()));
    let (admin_tx, mut admin_rx) = mpsc::channel::<hive_status::admin::AdminCall>(1);
    let keyring = Keyring::fixed(Secrets::default());
    let http = redis_hive::node::api::start(
        LOCALHOST,
        0,
        status_only_sources(status_rx),
        admin_tx,
        keyring,
    )
    .expect("a free port");
    let mut command = tokio::process::Command::new(built_exe());
    command.args(["switchover", "--http", &http.addr.to_string()]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().expect("it starts");
    let mut lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    let mut wait_for_line = async |text: &str| loop {
        let next = timeout(TIMEOUT, lines.next_line()).await.expect("a step in time");
        let line = next.expect("text").expect("it waits");
        assert!(line.starts_with("... "), "{line}");
        if line.ends_with(text) {
            return;
        }
    };
    let hive_status::admin::AdminCall { reply, .. } = admin_rx.recv().await.expect("a question");
    wait_for_line("waiting for the leader, 10.0.0.1").await;
    let change = "the master moves to 10.0.0.3:6390: waiting for its offset";
    status_tx.send_modify(|status| Arc::make_mut(status).change = change.to_owned());
    wait_for_line(change).await;
    status_tx.send_modify(|status| {
        let status = Arc::make_mut(status);
        (status.epoch, status.change) = (8, String::new());
        status.master = "10.0.0.3:6379".parse().ok();
        status.redis.current = false;
    });
    wait_for_line("10.0.0.3:6379 is the master, the replicas connect to it").await;
    let text = "10.0.0.3 leads".to_owned();
    reply.send(Ok(text)).expect("somebody waits");
    wait_for_line("2 of 3 copies are in sync").await;
    status_tx.send_modify(|status| Arc::make_mut(status).redis.current = true);
    let mut out = String::new();
    let mut stdout = child.stdout.take().expect("a pipe");
    timeout(TIMEOUT, stdout.read_to_string(&mut out)).await.expect("in time").expect("text");
    assert!(out.starts_with("10.0.0.3 leads\nall 3 copies are in sync\nnext: "), "{out}");
    assert!(!out.contains('\x1b') && child.wait().await.expect("it ends").success());
}

/// A journal of several answers, whose last entry is the change of the master to epoch 8.
fn write_a_long_journal(journal: &Journal) {
    for epoch in 0..200 {
        let reason = "the leader was silent ".repeat(50);
        journal.push(Transition {
            epoch,
            reason,
            kind: "failover".into(),
            ..Transition::default()
        });
    }
    let phases = vec![
        TransitionPhase { name: "hold".into(), us: 7_000 },
        TransitionPhase { name: "promote".into(), us: 5_000 },
    ];
    journal.push(Transition {
        epoch: 8,
        kind: "switchover".into(),
        phases,
        ..Transition::default()
    });
}

/// One answer of `/transitions` holds 64 KiB of a long journal, the oldest.
#[tokio::test]
async fn a_switchover_is_found_at_the_end_of_a_long_journal() {
    let (status_tx, status_rx) = watch::channel(Arc::new(follower_status()));
    let (admin_tx, mut admin_rx) = mpsc::channel::<hive_status::admin::AdminCall>(1);
    let sources = status_only_sources(status_rx);
    write_a_long_journal(&sources.journal);
    let keyring = Keyring::fixed(Secrets::default());
    let http = redis_hive::node::api::start(LOCALHOST, 0, sources, admin_tx, keyring)
        .expect("a free port");
    let addr = http.addr.to_string();
    let responder = tokio::spawn(async move {
        let hive_status::admin::AdminCall { reply, .. } =
            admin_rx.recv().await.expect("a question");
        status_tx.send_modify(|status| Arc::make_mut(status).epoch = 8);
        let text = "10.0.0.3 leads".to_owned();
        reply.send(Ok(text)).expect("somebody waits");
        status_tx
    });
    let output = run_cli(&["switchover", "--http", &addr], &[]).await;
    let _status_tx = responder.await.expect("it was asked");
    let (first, rest) = output.stdout.split_once('\n').expect("lines");
    assert_eq!((output.code, first), (Some(0), "10.0.0.3 leads"), "{}", output.stderr);
    assert!(rest.starts_with("It took 12.0 ms (holding clients"), "{rest}");
    let (_, body) = http::get_async(&addr, "/transitions").await;
    assert!(!body.contains("switchover"), "one answer has it: the journal is too short");
}
