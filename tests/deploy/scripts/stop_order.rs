//! The scripts that let the hive go before its Redis.

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::files::{TempDir, repo_root, temp_dir, write_script};
use hive_test_support::markdown::{code_blocks, documents};
use hive_test_support::ports::free_ports;
use hive_test_support::process::{ChildGuard, send_signal};
use hive_test_support::wait;
use rustix::process::Signal;

fn port_of(listener: &TcpListener) -> u16 {
    listener.local_addr().expect("an address").port()
}

/// Both tables are read: one port listens on IPv4, one on IPv6 where there is one.
#[test]
fn the_pre_stop_waits_until_no_port_of_the_hive_listens() {
    let script = repo_root().join("deploy/kubernetes/components/old-clusters/wait-for-hive.sh");
    let peer = TcpListener::bind("127.0.0.1:0").expect("a port");
    let http =
        TcpListener::bind("[::1]:0").or_else(|_| TcpListener::bind("127.0.0.1:0")).expect("a port");
    let ports = format!("{} {}", port_of(&peer), port_of(&http));
    let mut waiting = ChildGuard::spawn(
        Command::new("sh").arg(&script).env("WATCHED_PORTS", ports).stdin(Stdio::null()),
    );
    let round = Duration::from_millis(500);
    for listener in [peer, http] {
        let description = format!("the script waits for port {}", port_of(&listener));
        wait::holds_for(&description, round, || !waiting.has_exited());
        drop(listener);
    }
    wait::until("it returns", || waiting.has_exited());
}

#[test]
fn the_pre_stop_returns_at_once_where_no_hive_is() {
    let script = repo_root().join("deploy/kubernetes/components/old-clusters/wait-for-hive.sh");
    let [free] = free_ports::<1>();
    let mut waiting =
        ChildGuard::spawn(Command::new("sh").arg(&script).env("WATCHED_PORTS", free.to_string()));
    wait::until("it returns", || waiting.has_exited());
}

/// With `-x` a shell does this before each command.
const SLOW_PS4: &str = "$(sleep 0.1)";

/// A node of one container with two programs that write down what happens to them, and end with their folder.
struct FakeNode {
    dir: TempDir,
    process: ChildGuard,
}

impl FakeNode {
    fn start() -> FakeNode {
        FakeNode::start_with(":", &[])
    }

    /// `begins`: what the hive does first. `options`: those of the shell.
    fn start_with(on_start: &str, options: &[&str]) -> FakeNode {
        let dir = temp_dir();
        let program = |name: &str, on_start: &str, end: &str| {
            let script = format!(
                "#!/bin/sh\ntrap 'echo {name} told >>events; {end}; echo {name} ends >>events; exit 7' TERM\n\
                 echo {name} $$ >>events\n{on_start}\nwhile [ -e events ]; do sleep 0.05; done\n"
            );
            write_script(&dir.join(name), &script);
        };
        program("redis", ":", ":");
        // It lives on for longer than the script looks away.
        program("hive", on_start, "sleep 1.5");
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
        wait::until("both run", || node.pid("redis").is_some() && node.pid("hive").is_some());
        node
    }

    fn events(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.dir.join("events")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Its first line is its name and number.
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

    /// The hive stops first, and the node ends with the exit code of the hive.
    fn assert_stops_in_order(&mut self) {
        wait::until("it ends", || self.process.has_exited());
        assert_eq!(self.shutdown_events(), ["hive told", "hive ends", "redis told", "redis ends"]);
        let code = self.process.wait().expect("it ended").code();
        assert_eq!(code, Some(7), "the exit code of the hive");
    }
}

/// A node with the last copy keeps running until another one has it, also when an update restarts all Redis servers at
/// once. Pods and Compose allow 600 s as well.
#[test]
fn systemd_gives_a_node_as_much_time_as_kubernetes() {
    let page = documents().into_iter().find(|it| it.path.ends_with("without-kubernetes.md"));
    let page = page.expect("the page").text;
    let unit =
        code_blocks(&page).into_iter().find(|block| block.info == "ini").expect("a unit").text;
    for line in ["TimeoutStopSec=600", "Restart=always", "PartOf=redis-server.service"] {
        assert!(unit.lines().any(|it| it.trim() == line), "no {line} in {unit}");
    }
    let after = unit.lines().find(|line| line.contains("After=")).unwrap_or_default();
    assert!(after.contains("redis-server.service"), "{after}");
}

#[test]
fn a_node_in_one_container_stops_its_hive_first() {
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
        let pid = node.pid(dies).expect("it runs");
        send_signal(pid.parse().expect("a process id"), Signal::KILL);
        wait::until("it ends", || node.process.has_exited());
        assert_eq!(node.shutdown_events(), [format!("{other} told"), format!("{other} ends")]);
    }
}
