//! What people ask of hives, on the command line and over HTTP.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::process::exe;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{http, wait};
use redis_hive::cli::dev::nodes::HTTP_PORT;

/// Longer than any answer may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);

/// What a command ended with and wrote.
#[derive(Debug)]
pub struct CliOutput {
    pub code: Option<i32>,
    pub text: String,
}

/// Runs a command of the binary under test against a node's hive.
#[track_caller]
pub fn run_cli(hive: &TestHive, host: u8, args: &[&str]) -> CliOutput {
    let http = SocketAddr::from((hive.ip(host), HTTP_PORT)).to_string();
    let mut command = Command::new(exe());
    command.args(args).args(["--http", &http]).stdin(Stdio::null());
    let out = command.output().expect("run the command line");
    let text = [out.stdout, out.stderr].concat();
    CliOutput { code: out.status.code(), text: String::from_utf8_lossy(&text).into_owned() }
}

/// A switchover. It is asked for until the master has moved, because a hive without time to spare undoes one that takes too
/// long.
#[track_caller]
pub fn switch_over(hive: &mut TestHive, before: Agreement) -> Agreement {
    wait::within("a switchover", 2 * TIMEOUT, || {
        let output = run_cli(hive, before.leader, &["switchover"]);
        let after = hive.wait_until_stable_for(2 * TIMEOUT);
        if output.code != Some(0) {
            println!("{output:?}");
        }
        (after.master != before.master).then_some(after)
    })
}

/// `POST` to a node's hive: the code, and the verdict and the text of the answer.
#[track_caller]
pub fn post(hive: &TestHive, host: u8, path: &str) -> (u16, String, String) {
    post_to(SocketAddr::from((hive.ip(host), HTTP_PORT)), path)
}

/// The same by address.
#[track_caller]
pub fn post_to(addr: SocketAddr, path: &str) -> (u16, String, String) {
    let (code, body) = http::post(addr, path, RESPONSE_TIMEOUT).expect("a response with JSON");
    let arg = |key: &str| body[key].as_str().unwrap_or_default().to_owned();
    (code, arg("verdict"), arg("text"))
}
