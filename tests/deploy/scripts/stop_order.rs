//! The scripts and units that stop the sidecar before its Redis, which it needs for a switchover.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::files::{TempDir, repo_root, temp_dir, write_script};
use hive_test_support::markdown::code_blocks;
use hive_test_support::ports::free_ports;
use hive_test_support::process::{ChildGuard, send_signal};
use hive_test_support::wait;
use rustix::process::Signal;

use super::path_with;
use crate::checkout::read_file;

/// The preStop hook reads the machine's whole table of sockets byte by byte, which takes seconds
/// after other tests have opened thousands of connections.
const PRE_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts the preStop hook of Redis. Its `sleep` prints a line and waits for a line of input, so
/// the test decides when the hook looks at the ports again.
fn start_pre_stop(dir: &Path, ports: &str) -> ChildGuard {
    write_script(&dir.join("sleep"), "#!/bin/sh\necho sleeping\nread -r _ || true\n");
    let script = repo_root().join("deploy/kubernetes/components/old-clusters/wait-for-hive.sh");
    let mut command = Command::new("sh");
    command.arg(script).env("WATCHED_PORTS", ports).env("PATH", path_with(dir));
    ChildGuard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))
}

/// One port listens on IPv4 and one on IPv6 if possible, because the kernel has a table for each.
#[test]
fn the_pre_stop_waits_until_no_port_of_the_sidecar_listens() {
    let peer = TcpListener::bind("127.0.0.1:0").expect("a port");
    let http =
        TcpListener::bind("[::1]:0").or_else(|_| TcpListener::bind("127.0.0.1:0")).expect("a port");
    let port_of = |listener: &TcpListener| listener.local_addr().expect("an address").port();
    let dir = temp_dir();
    let mut hook = start_pre_stop(&dir, &format!("{} {}", port_of(&peer), port_of(&http)));
    let mut input = hook.stdin.take().expect("the input is piped");
    let mut output = BufReader::new(hook.stdout.take().expect("the output is piped")).lines();
    for listener in [peer, http] {
        assert!(
            output.next().is_some(),
            "the hook ended while port {} listens",
            port_of(&listener)
        );
        drop(listener);
        writeln!(input).expect("the hook sleeps");
    }
    drop(input);
    wait::within("the hook ends", PRE_STOP_TIMEOUT, || hook.has_exited());
}

#[test]
fn the_pre_stop_does_not_wait_if_no_sidecar_runs() {
    let ([port], dir) = (free_ports(), temp_dir());
    let mut hook = start_pre_stop(&dir, &port.to_string());
    wait::within("the hook ends without a sleep", PRE_STOP_TIMEOUT, || hook.has_exited());
}

/// With `-x`, the shell expands this before each command, which slows the script down.
const SLOW_PS4: &str = "$(sleep 0.1)";

/// `start-node.sh` with two scripts in place of Redis and the sidecar. They log their start and end
/// to the file `events`, and exit when their folder is removed.
struct FakeNode {
    dir: TempDir,
    process: ChildGuard,
}

impl FakeNode {
    fn start() -> FakeNode {
        FakeNode::start_with(":", &[])
    }

    /// The sidecar runs the command `on_start` first. `options` are for the shell of
    /// `start-node.sh`.
    fn start_with(on_start: &str, options: &[&str]) -> FakeNode {
        let dir = temp_dir();
        let program = |name: &str, on_start: &str, end: &str| {
            let script = format!(
                "#!/bin/sh\ntrap 'echo {name} signalled >>events; {end}; echo {name} ends >>events; exit 7' TERM\n\
                 echo {name} $$ >>events\n{on_start}\nwhile [ -e events ]; do sleep 0.05; done\n"
            );
            write_script(&dir.join(name), &script);
        };
        program("redis", ":", ":");
        // The sidecar ends only after Redis has set its trap, and needs longer than the script's
        // polling interval of 1 s.
        let on_stop =
            "until grep -q ^redis events; do [ -e events ] || exit; sleep 0.05; done; sleep 1.5";
        program("hive", on_start, on_stop);
        let process = ChildGuard::spawn(
            Command::new("sh")
                .args(options)
                .arg(repo_root().join("deploy/compose/start-node.sh"))
                .current_dir(&dir)
                .stdin(Stdio::null())
                .env("PS4", SLOW_PS4)
                .env("START_REDIS", dir.join("redis"))
                .env("HIVE", dir.join("hive")),
        );
        let node = FakeNode { dir, process };
        wait::until("both programs run", || {
            node.pid("redis").is_some() && node.pid("hive").is_some()
        });
        node
    }

    fn events(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.dir.join("events")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Each program logs its name and process id when it starts.
    fn pid(&self, name: &str) -> Option<String> {
        let events = self.events();
        let mut own_events =
            events.iter().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        own_events.find(|token| token.parse::<u32>().is_ok()).map(str::to_owned)
    }

    fn shutdown_events(&self) -> Vec<String> {
        let has_digits = |line: &String| line.chars().any(|c| c.is_ascii_digit());
        self.events().into_iter().filter(|line| !has_digits(line)).collect()
    }

    /// The sidecar must end before Redis is signalled, and the script with the sidecar's exit code.
    fn assert_stops_in_order(&mut self) {
        wait::until("the script ends", || self.process.has_exited());
        assert_eq!(
            self.shutdown_events(),
            ["hive signalled", "hive ends", "redis signalled", "redis ends"]
        );
        let code = self.process.wait().expect("the script has ended").code();
        assert_eq!(code, Some(7), "the exit code of the sidecar");
    }
}

/// A node with the last copy keeps running until another node has synced, even if an update
/// restarts all Redis servers at once. Pods and Compose allow 600 s for that too.
#[test]
fn systemd_gives_a_node_as_much_time_as_kubernetes() {
    let page = read_file("docs/start/without-kubernetes.md");
    let unit =
        code_blocks(&page).into_iter().find(|block| block.info == "ini").expect("a unit").text;
    for line in ["TimeoutStopSec=600", "Restart=always", "PartOf=redis-server.service"] {
        assert!(unit.lines().any(|it| it.trim() == line), "no {line} in {unit}");
    }
    let after = unit.lines().find(|line| line.contains("After=")).unwrap_or_default();
    assert!(after.contains("redis-server.service"), "{after}");
}

#[test]
fn a_node_in_one_container_stops_its_sidecar_first() {
    let mut node = FakeNode::start();
    send_signal(node.process.id(), Signal::TERM);
    node.assert_stops_in_order();
}

#[test]
fn a_node_in_one_container_can_be_stopped_while_it_starts() {
    FakeNode::start_with("kill -TERM $PPID", &["-x"]).assert_stops_in_order();
}

#[test]
fn a_node_in_one_container_ends_with_either_program() {
    for (dies, other) in [("redis", "hive"), ("hive", "redis")] {
        let mut node = FakeNode::start();
        let pid = node.pid(dies).expect("the program runs");
        send_signal(pid.parse().expect("a process id"), Signal::KILL);
        wait::until("the script ends", || node.process.has_exited());
        assert_eq!(node.shutdown_events(), [format!("{other} signalled"), format!("{other} ends")]);
    }
}
