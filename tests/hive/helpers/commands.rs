//! Runs the commands of `redis-hive` against a node, as an operator does.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hive_test_support::process::{combined_output, exe};
use hive_test_support::snapshots::unwrapped;
use hive_test_support::wait;
use serde_json::Value;

use crate::helpers::hive::Hive;
use crate::helpers::problems::read_status;

/// The secret that [`secret_flag`] gives to nodes, and that [`cli_command`] sends.
pub const SECRET: &str = "battery-staple-of-this-hive";

/// The result of a command.
#[derive(Debug)]
pub struct CliOutput {
    pub code: Option<i32>,
    /// The standard output, followed by the standard error.
    pub text: String,
}

impl CliOutput {
    /// The text on one line, because commands break long sentences anywhere.
    pub fn unwrapped(&self) -> String {
        unwrapped(&self.text)
    }

    /// The text as one line, without the progress, which depends on timing.
    pub fn result(&self) -> String {
        let lines = self.text.split_inclusive('\n').filter(|it| !it.starts_with("... "));
        unwrapped(&lines.collect::<String>())
    }

    /// For a wait that repeats a command until it exits with 0.
    pub fn success(self) -> Result<(), String> {
        if self.code == Some(0) { Ok(()) } else { Err(self.text) }
    }
}

/// Writes [`SECRET`] to a file, and returns the flag with which a node reads that file.
pub fn secret_flag(hive: &Hive) -> String {
    format!("--secret-file={}", write_file(hive, "secret", SECRET))
}

/// Writes a file into the directory of the hive, and returns its path for a command line.
pub fn write_file(hive: &Hive, name: &str, contents: impl AsRef<[u8]>) -> String {
    let path = hive.dir().join(name);
    fs::write(&path, contents).expect("the directory is writable");
    path.display().to_string()
}

/// Creates a subdirectory in the directory of the hive, unless it exists.
pub fn create_dir(hive: &Hive, name: &str) -> PathBuf {
    let dir = hive.dir().join(name);
    fs::create_dir_all(&dir).expect("the directory is writable");
    dir
}

pub fn sorted_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("the directory exists").flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}

/// Starts the nodes 1 to `nodes` with [`SECRET`], one shared [`rescue_dir`] and `more_flags`. Does
/// not wait for them.
pub fn start_with_rescue_dir(hive: &mut Hive, nodes: u8, more_flags: &[&str]) {
    let (secret, dir) = (secret_flag(hive), format!("--rescue-dir={}", rescue_dir(hive).display()));
    let flags = [&[&*secret, &dir], more_flags].concat();
    (1..=nodes).for_each(|host| hive.start_with(host, &flags, &[]));
}

/// A stable hive of nodes from [`start_with_rescue_dir`].
pub fn hive_with_rescue_dir(nodes: u8) -> Option<Hive> {
    let mut hive = Hive::with_nodes(0)?;
    start_with_rescue_dir(&mut hive, nodes, &[]);
    hive.wait_until_stable();
    Some(hive)
}

/// The directory in which nodes save data before it is overwritten.
pub fn rescue_dir(hive: &Hive) -> PathBuf {
    create_dir(hive, "rescued")
}

/// A command for the node `host`, with [`SECRET`] in its environment.
pub fn cli_command(hive: &Hive, host: u8, args: &[&str]) -> Command {
    let mut command = Command::new(exe());
    command.args(args).args(["--http", &hive.http_addr(host).to_string()]);
    command.env("HIVE_SECRET", SECRET).stdin(Stdio::null());
    command
}

pub fn import_command(hive: &Hive, host: u8, args: &[&str]) -> Command {
    cli_command(hive, host, &[&["import"], args].concat())
}

/// `redis-hive restore` with the name of the hive, which the command requires as a confirmation.
pub fn restore_command(hive: &Hive, host: u8, file: &str, more_args: &[&str]) -> Command {
    let name = read_status(hive, host).name;
    cli_command(hive, host, &[&["restore", file, "--hive", &name], more_args].concat())
}

/// Saves the current data with `redis-hive backup`, and returns the path of the file.
#[track_caller]
pub fn take_backup(hive: &Hive) -> String {
    let file = hive.dir().join("dump.rdb").display().to_string();
    assert_succeeds(cli_command(hive, 1, &["backup", &file]));
    file
}

pub fn run_to_end(mut command: Command) -> CliOutput {
    let output = command.output().expect("the program exists");
    CliOutput { code: output.status.code(), text: combined_output(&output) }
}

/// Runs a [`cli_command`].
pub fn run_cli(hive: &Hive, host: u8, args: &[&str]) -> CliOutput {
    run_to_end(cli_command(hive, host, args))
}

/// Runs a command that must succeed, and returns its output on one line.
#[track_caller]
pub fn assert_succeeds(command: Command) -> String {
    let output = run_to_end(command);
    assert_eq!(output.code, Some(0), "{}", output.text);
    output.result()
}

/// Runs a command that must exit with 1, and returns its message. Refusals have no codes.
#[track_caller]
pub fn refusal(command: Command) -> String {
    let output = run_to_end(command);
    assert_eq!(output.code, Some(1), "{}", output.text);
    output.result()
}

/// Asserts a refusal that names a flag, an address or other data. A sentence belongs in a snapshot.
#[track_caller]
pub fn assert_refused(command: Command, data: &str) {
    let text = refusal(command);
    assert!(text.contains(data), "expected a refusal with {data:?}: {text}");
}

/// Pauses failovers through the node `host`, and waits until all running nodes know it.
#[track_caller]
pub fn pause_failovers(hive: &mut Hive, host: u8) {
    assert_succeeds(cli_command(hive, host, &["pause"]));
    wait_for_pause(hive, true);
}

/// Ends a pause through the node `host`, and waits until all running nodes know it.
#[track_caller]
pub fn resume_failovers(hive: &mut Hive, host: u8) {
    assert_succeeds(cli_command(hive, host, &["resume"]));
    wait_for_pause(hive, false);
}

#[track_caller]
pub fn wait_for_pause(hive: &mut Hive, paused: bool) {
    for host in hive.running_hosts() {
        wait::until(&format!("node {host} reports paused: {paused}"), || {
            hive.status(host).is_some_and(|status| status["paused"] == paused)
        });
    }
}

/// The clients of a node or an application proxy, from `redis-hive clients --json`.
#[track_caller]
pub fn list_clients(http_addr: SocketAddr) -> Vec<Value> {
    wait::until("the clients are listed", || {
        let mut command = Command::new(exe());
        command.args(["clients", "--json", "--http", &http_addr.to_string()]);
        let output = run_to_end(command);
        let list =
            serde_json::from_str::<Value>(&output.text).ok().filter(|_| output.code == Some(0));
        list.and_then(|list| list["clients"].as_array().cloned()).ok_or(output.text)
    })
}

/// Waits until `redis-hive explain` with these arguments prints all `expected` parts at a node, and
/// returns its output on one line. Some facts reach the journal only after a change is complete.
#[track_caller]
pub fn wait_for_explanation(hive: &Hive, host: u8, args: &[&str], expected: &[&str]) -> String {
    wait::until(&format!("node {host} explains {expected:?}"), || {
        let output = run_cli(hive, host, &[&["explain"], args].concat());
        let text = output.unwrapped();
        let is_complete = output.code == Some(0) && expected.iter().all(|part| text.contains(part));
        if is_complete { Ok(text) } else { Err(text) }
    })
}
