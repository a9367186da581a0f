//! The commands as a person runs them: what they print, and their exit codes.

mod admin;
mod check;
mod floods;
mod man_and_completions;
mod node_process;
mod run;
mod status;
mod upgrade_checks;

use std::process::Stdio;

use hive_test_support::process::{built_exe, send_signal};
use hive_test_support::wait::TIMEOUT;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpListener;
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

use crate::fake_node::LOCALHOST;

#[derive(Debug)]
struct CliOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

/// Runs `redis-hive` to its end. Leaves out the lines of progress, which depend on its speed.
async fn run_cli(args: &[&str], env: &[(&str, &str)]) -> CliOutput {
    let mut command = Command::new(built_exe());
    command.args(args).envs(env.iter().copied()).kill_on_drop(true);
    let output = timeout(TIMEOUT, command.output()).await.expect("the command ends");
    let output = output.expect("the program starts");
    let stderr = String::from_utf8(output.stderr).expect("the output is text");
    CliOutput {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout).expect("the output is text"),
        stderr: stderr.split_inclusive('\n').filter(|line| !line.starts_with("... ")).collect(),
    }
}

/// A `redis-hive` whose output is read while it runs.
struct RunningCli {
    child: Child,
    stdout: Lines<BufReader<ChildStdout>>,
    stderr: Lines<BufReader<ChildStderr>>,
}

impl RunningCli {
    fn start(args: &[&str]) -> RunningCli {
        let mut command = Command::new(built_exe());
        command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("the program starts");
        let stdout = BufReader::new(child.stdout.take().expect("the stream is piped")).lines();
        let stderr = BufReader::new(child.stderr.take().expect("the stream is piped")).lines();
        RunningCli { child, stdout, stderr }
    }
}

/// Returns the lines up to and including the first one that starts with `prefix`.
async fn read_until(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>, prefix: &str) -> String {
    read_until_match(lines, prefix, |line| line.starts_with(prefix)).await
}

/// Returns the lines up to and including the first one that `is_last` accepts.
async fn read_until_match(
    lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>,
    description: &str,
    is_last: impl Fn(&str) -> bool,
) -> String {
    let mut printed = String::new();
    let found = timeout(TIMEOUT, async {
        while let Some(line) = lines.next_line().await.expect("the output is text") {
            printed += &format!("{line}\n");
            if is_last(&line) {
                return true;
            }
        }
        false
    });
    assert!(found.await == Ok(true), "no line has \"{description}\":\n{printed}");
    printed
}

fn signal(child: &Child, signal: Signal) {
    send_signal(child.id().expect("the process runs"), signal);
}

/// Waits until the process ends.
async fn exit_code(child: &mut Child) -> Option<i32> {
    let status = timeout(TIMEOUT, child.wait()).await.expect("the process ends");
    status.expect("the process is our child").code()
}

/// Starts a server that sends `reply` to every client and closes. Returns its address.
async fn start_foreign_server(reply: &'static [u8]) -> String {
    let listener = TcpListener::bind((LOCALHOST, 0)).await.expect("a free port");
    let addr = listener.local_addr().expect("a bound socket").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.write_all(reply).await;
            let _ = stream.shutdown().await;
        }
    });
    addr
}

/// A port that accepts connections and never answers, with its address.
fn silent_server() -> (std::net::TcpListener, String) {
    let listener = std::net::TcpListener::bind((LOCALHOST, 0)).expect("a free port");
    let addr = listener.local_addr().expect("a bound socket").to_string();
    (listener, addr)
}
