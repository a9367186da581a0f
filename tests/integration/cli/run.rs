//! `redis-hive run` as a process: stop signals, admin requests, the log, and the limits and
//! protections that the process sets for itself.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use hive_status::problem::Code;
use hive_status::{ReportedRole, Status};
use hive_test_support::files::temp_dir;
use hive_test_support::log_events::documented_events;
use hive_test_support::ports::free_ports;
use hive_test_support::prerequisites::skip;
use hive_test_support::process::built_exe;
use hive_test_support::redis_server::unused_address;
use hive_test_support::settings::port_flags;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use rustix::process::{Signal, getuid};
use tokio::net::UdpSocket;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::node_process::NodeProcess;
use super::{RunningCli, exit_code, run_cli, signal, silent_server};
use crate::fake_node::{LOCALHOST, SECRET};

fn problem_codes(status: &Status) -> Vec<&str> {
    status.diagnosis.iter().map(|problem| problem.code.as_str()).collect()
}

// Stop signals

/// Starts a leader, and waits until it knows that it holds the only copy of some data.
async fn leader_with_data(flags: &[&str]) -> NodeProcess {
    let node = NodeProcess::leader(flags).await;
    let before = node.expect_status("a status", |_| true).await.redis.offset;
    node.set_key().await;
    node.expect_status("the node sees the write", |it| it.redis.offset > before).await;
    node
}

#[tokio::test]
async fn the_only_copy_serves_and_logs_every_second_until_a_second_signal() {
    let mut node = leader_with_data(&["--last-copy-timeout=1h", "--drain-timeout=1h"]).await;
    let signalled_at = Instant::now();
    signal(&node.sidecar, Signal::TERM);
    node.expect_status("the node reports why it stays", |status| {
        status.role == ReportedRole::Draining
            && problem_codes(status).contains(&Code::Stopping.entry().id)
    })
    .await;
    assert!(node.query("GET key\r\n").await.contains("value"));
    wait::until_async("two log lines", async || node.log_lines("stop_delayed").len() >= 2).await;
    let lines = node.log_lines("stop_delayed").len() as u64;
    assert!(lines <= signalled_at.elapsed().as_secs() + 1, "too many lines:\n{}", node.log());

    signal(&node.sidecar, Signal::TERM);
    assert_eq!(exit_code(&mut node.sidecar).await, Some(0), "{}", node.log());
}

#[tokio::test]
async fn the_only_copy_stops_after_the_last_copy_timeout() {
    let mut node = leader_with_data(&["--last-copy-timeout=2s", "--drain-timeout=0s"]).await;
    let signalled_at = Instant::now();
    signal(&node.sidecar, Signal::TERM);
    assert_eq!(exit_code(&mut node.sidecar).await, Some(0), "{}", node.log());
    assert!(signalled_at.elapsed() >= Duration::from_secs(2), "{}", node.log());
}

#[tokio::test]
async fn an_empty_node_stops_without_delay() {
    let mut node = NodeProcess::leader(&["--last-copy-timeout=1h", "--drain-timeout=0s"]).await;
    signal(&node.sidecar, Signal::TERM);
    assert_eq!(exit_code(&mut node.sidecar).await, Some(0), "{}", node.log());
    assert_eq!(node.log_lines("stop_delayed"), [""; 0]);
}

/// The first process of a container ignores a signal for which it has no handler.
#[tokio::test]
async fn a_signal_ends_a_node_that_still_waits_for_dns() {
    let dns = UdpSocket::bind((LOCALHOST, 0)).await.expect("a free port");
    let line = format!(
        "run --log-format=text --bind=127.0.0.1 --service=peers.test. --dns-server={} \
         --redis={} {}",
        dns.local_addr().expect("a bound socket"),
        unused_address(),
        port_flags(free_ports()).join(" "),
    );
    let mut cli = RunningCli::start(&line.split(' ').collect::<Vec<_>>());
    timeout(TIMEOUT, dns.recv(&mut [0; 512])).await.expect("the node asks DNS").expect("a query");
    signal(&cli.child, Signal::TERM);
    assert_eq!(exit_code(&mut cli.child).await, Some(0));
    while let Some(line) = cli.stderr.next_line().await.expect("the log is text") {
        assert!(!line.contains("event=\"started\""), "the signal did not end the wait: {line}");
    }
}

// Admin requests

#[tokio::test]
async fn a_single_node_is_paused_and_resumed_and_has_no_successor() {
    let node = NodeProcess::leader(&[]).await;
    let run_admin = async |args: &[&str]| {
        let output = run_cli(&[args, &[&node.http_flag()]].concat(), &[]).await;
        let text = format!("{}{}", output.stdout, output.stderr);
        let lines: Vec<&str> = text.lines().collect();
        assert!(matches!(lines[..], [_, last] if last.contains("`redis-hive ")), "{output:?}");
        output.code
    };
    assert_eq!(run_admin(&["switchover"]).await, Some(1), "there is no successor");
    assert_eq!(run_admin(&["switchover", "--to=127.0.0.9"]).await, Some(1), "no such node");
    assert_eq!(run_admin(&["pause"]).await, Some(0));
    let status = node.expect_status("the pause", |it| it.paused).await;
    assert!(problem_codes(&status).contains(&Code::Paused.entry().id), "{status:?}");
    let page = run_cli(&["status", &node.http_flag()], &[]).await;
    assert!(page.code == Some(1) && page.stdout.contains("`redis-hive resume`"), "{page:?}");
    assert_eq!(run_admin(&["switchover"]).await, Some(1), "the hive is paused");
    assert_eq!(run_admin(&["resume"]).await, Some(0));
    let status = node.expect_status("the end of the pause", |it| !it.paused).await;
    let kinds = status.transitions.iter().map(|it| it.kind.as_str());
    let kinds: Vec<&str> = kinds.filter(|kind| *kind != "requested").collect();
    assert_eq!(kinds, ["leads", "paused", "resumed"]);
}

#[tokio::test]
async fn admin_requests_to_a_node_with_a_secret_need_the_secret() {
    const NEXT_SECRET: &str = "the-next-secret-of-this-test";
    let dir = temp_dir();
    let flag = |name, text: &str| format!("--secret-file={}", dir.write(name, text).display());
    let (right, wrong) = (flag("right", SECRET), flag("wrong", "0123456789abcdef"));
    let node = NodeProcess::leader(&[&flag("node", &format!("{NEXT_SECRET}\n{SECRET}\n"))]).await;
    let (http, env) = (node.http_flag(), [("HIVE_SECRET", NEXT_SECRET)]);
    for args in [&["pause", &http][..], &["pause", &http, &wrong]] {
        let output = run_cli(args, &[]).await;
        assert_eq!(output.code, Some(1), "{output:?}");
        assert!(output.stderr.contains("Authorization: Bearer"), "{output:?}");
    }
    assert!(!node.log_lines("http_refused").is_empty(), "{}", node.log());
    assert!(!node.expect_status("a status", |_| true).await.paused);

    assert_eq!(run_cli(&["pause", &http, &right], &[]).await.code, Some(0));
    assert_eq!(run_cli(&["resume", &http], &env).await.code, Some(0));
    let from_two_places = run_cli(&["pause", &http, &right], &env).await;
    assert_eq!((from_two_places.code, &*from_two_places.stdout), (Some(64), ""));
    let shown = node.log() + &node.get("/status").await.1;
    assert!(!shown.contains("secret-of-this-test"), "{shown}");
}

// The log

#[tokio::test]
async fn repeated_log_lines_are_counted_and_summarized_at_the_exit() {
    let mut node = NodeProcess::leader(&["--drain-timeout=0s"]).await;
    for (command, paused) in [("pause", true), ("resume", false)].repeat(7) {
        let output = run_cli(&[command, &node.http_flag()], &[]).await;
        assert_eq!(output.code, Some(0), "{output:?}");
        node.expect_status(command, |status| status.paused == paused).await;
    }
    signal(&node.sidecar, Signal::TERM);
    assert_eq!(exit_code(&mut node.sidecar).await, Some(0), "{}", node.log());
    assert_eq!(node.log_lines("pause_changed").len(), 10, "{}", node.log());
    for paused in [true, false] {
        let message = &documented_events()["pause_changed"].message;
        let fields = format!("count=2 like=\"{message} paused={paused}\"");
        let is_summary = |line: &String| line.contains("INFO") && line.contains(&fields);
        assert!(node.log_lines("repeated").iter().any(is_summary), "{}", node.log());
    }
}

/// Starts a lone witness whose peer port is not limited to loopback.
async fn open_witness(env: &[(&str, &str)]) -> (Status, NodeProcess) {
    let node = NodeProcess::witness(&["--bind=0.0.0.0", "--peer=127.0.0.2"], env);
    // The first status is published before the problems are known.
    (node.expect_status("the first problems", |it| !it.problems.is_empty()).await, node)
}

fn has_setting_warning(node: &NodeProcess, text: &str) -> bool {
    node.log_lines("setting_warning").iter().any(|it| it.contains("WARN") && it.contains(text))
}

#[tokio::test]
async fn a_peer_port_without_a_secret_and_a_misspelled_variable_are_reported() {
    let (status, node) = open_witness(&[("HIVE_QUORUN", "2")]).await;
    assert!(problem_codes(&status).contains(&Code::NoSecret.entry().id), "{status:?}");
    assert!(has_setting_warning(&node, "--secret-file"), "{}", node.log());
    assert!(has_setting_warning(&node, "HIVE_QUORUM"), "{}", node.log());
}

#[tokio::test]
async fn a_peer_port_with_a_secret_is_no_problem() {
    let (status, node) = open_witness(&[("HIVE_SECRET", "correct-horse-battery-staple")]).await;
    assert!(!status.problems.iter().any(|it| it.contains("secret")), "{status:?}");
    assert!(!node.log().contains("secret") && !node.log().contains("horse"), "{}", node.log());
}

// The witness

#[tokio::test]
async fn a_witness_is_ready_with_only_a_route_and_forwards_clients() {
    let leader = NodeProcess::leader(&[]).await;
    let (peer, redis) = (leader.peer_addr.to_string(), unused_address().to_string());
    let witness =
        NodeProcess::witness(&["--bind=127.0.0.2", "--peer", &peer, "--redis", &redis], &[]);
    witness.expect_ok("/readyz").await;
    assert!(has_setting_warning(&witness, "--redis "), "{}", witness.log());

    // The first news of the master may be from before its promotion.
    let only_lacks_a_replica = |it: &Status| problem_codes(it) == [Code::NoCopy.entry().id];
    let status = witness.expect_status("one problem", only_lacks_a_replica).await;
    assert_eq!(status.role, ReportedRole::Witness);
    let page = run_cli(&["status", "--all", &witness.http_flag()], &[]).await;
    assert_eq!((page.code, page.stderr.as_str()), (Some(1), ""), "{page:?}");
    assert_text(
        "witness_redis",
        page.stdout.lines().rfind(|it| it.trim_start().starts_with("redis ")).expect(&page.stdout),
    );
    assert_eq!(witness.get("/readyz/read").await.0, 503, "a witness has no data to read");

    witness.set_key().await;
    assert!(leader.query("GET key\r\n").await.contains("value"));
}

// Limits and protections

/// A shell that runs `ulimit` with these arguments, and then becomes `program`.
fn with_ulimit(arguments: &str, program: impl AsRef<Path>) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("ulimit {arguments}; exec \"$0\" \"$@\"")]).arg(program.as_ref());
    shell
}

/// Clients must not use up the file descriptors that the sidecar needs.
#[tokio::test]
async fn the_limit_on_open_files_is_raised_and_limits_the_clients() {
    let soft_and_hard = |node: &NodeProcess| {
        let limits = node.proc_value("limits", "Max open files");
        let mut columns = limits.split(' ').map(str::to_owned);
        [(); 2].map(|()| columns.next().expect("a limit"))
    };
    let low_soft_limit = with_ulimit("-S -n 256", built_exe());
    let node = NodeProcess::leader_with(low_soft_limit, &["--max-clients=10"]).await;
    let [soft, hard] = soft_and_hard(&node);
    assert_eq!(soft, hard);
    assert!(!node.log().contains("ulimit"), "{}", node.log());

    let low_hard_limit = with_ulimit("-n 256", built_exe());
    let node = NodeProcess::leader_with(low_hard_limit, &["--max-clients=100"]).await;
    assert_eq!(soft_and_hard(&node), ["256", "256"]);
    assert!(node.log().contains("fitting=64 max_clients=100 open_files=256"), "{}", node.log());
    node.set_key().await;
}

async fn dumps_core_on_abort(child: &mut Child) -> bool {
    signal(child, Signal::ABORT);
    let status = timeout(TIMEOUT, child.wait()).await.expect("the process ends");
    let status = status.expect("the process is our child");
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}");
    status.core_dumped()
}

#[tokio::test]
async fn a_node_leaves_no_core_file_and_gains_no_privileges() {
    let dir = temp_dir();
    let with_core_files = |program: &Path| {
        let mut shell = with_ulimit("-S -c \"$(ulimit -H -c)\"", program);
        shell.current_dir(&dir).kill_on_drop(true);
        shell
    };
    let mut node = NodeProcess::leader_with(with_core_files(&built_exe()), &[]).await;
    assert_eq!(node.proc_value("limits", "Max core file size"), "0 0 bytes");
    assert_eq!(node.proc_value("status", "NoNewPrivs:"), "1");
    assert!(!has_setting_warning(&node, "os error"), "{}", node.log());
    assert!(!dumps_core_on_abort(&mut node.sidecar).await);
    assert_eq!(std::fs::read_dir(&dir).expect("the directory exists").count(), 0, "a core file");

    // That only proves something if another program does leave a core file.
    let mut other = with_core_files("sleep".as_ref()).arg("600").spawn().expect("a shell starts");
    let name_file = format!("/proc/{}/comm", other.id().expect("the process runs"));
    wait::until_async("the shell has become `sleep`", async || {
        std::fs::read_to_string(&name_file).is_ok_and(|name| name.trim() == "sleep")
    })
    .await;
    if !dumps_core_on_abort(&mut other).await {
        skip("no process of this machine leaves a core, so its absence for a node proves little");
    }
}

/// The files in `/proc` of a process that is not dumpable belong to root.
#[tokio::test]
async fn other_processes_of_the_same_user_cannot_read_the_memory_of_the_program() {
    const NOBODY: u32 = 65_534;
    // The files of root's processes always belong to root, so the test needs another user.
    let user = if getuid().is_root() { NOBODY } else { getuid().as_raw() };
    // That user may not be able to enter the checkout.
    let dir = temp_dir();
    let program = dir.join("redis-hive");
    std::fs::copy(built_exe(), &program).expect("the directory is writable");
    let start = |program: &Path, args: &[&str]| {
        let mut command = Command::new(program);
        command.args(args).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        if user == NOBODY {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.spawn().expect("the program starts")
    };
    let owner = |child: &Child| {
        let environ = format!("/proc/{}/environ", child.id().expect("the process runs"));
        std::fs::metadata(environ).expect("the file exists").uid()
    };
    let sleeper = start("sleep".as_ref(), &["600"]);
    wait::until_async("the files of `sleep` belong to its user", async || owner(&sleeper) == user)
        .await;

    // Any command serves that keeps running. This one has connected and waits for an answer.
    let (listener, addr) = silent_server();
    listener.set_nonblocking(true).expect("a live socket");
    let cli = start(&program, &["pause", "--http", &addr]);
    let _connection = wait::until_async("the command connects", async || listener.accept()).await;
    assert_eq!(owner(&cli), 0);
}
