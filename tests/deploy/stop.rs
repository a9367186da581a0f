//! The scripts that let the hive go before its Redis.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hive_test_support::markdown::{code_blocks, documents};
use hive_test_support::ports::free_ports;
use hive_test_support::prerequisites::{repo_root, write_script};
use hive_test_support::wait;

/// Ended when dropped.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl ChildGuard {
    fn start(command: &mut Command) -> ChildGuard {
        ChildGuard(
            command
                .stdin(Stdio::null())
                .spawn()
                .unwrap_or_else(|error| panic!("{command:?}: {error}")),
        )
    }

    fn has_exited(&mut self) -> bool {
        self.0.try_wait().expect("it can be asked").is_some()
    }

    fn terminate(&self) {
        let pid = self.0.id().to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().expect("kill runs").success());
    }
}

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
    let mut waiting =
        ChildGuard::start(Command::new("sh").arg(&script).env("WATCHED_PORTS", ports));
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
        ChildGuard::start(Command::new("sh").arg(&script).env("WATCHED_PORTS", free.to_string()));
    wait::until("it returns", || waiting.has_exited());
}

/// With `-x` a shell does this before each command.
const SLOW_PS4: &str = "$(sleep 0.1)";

/// A node of one container with two programs that write down what happens to them, and end with their folder.
struct FakeNode {
    dir: PathBuf,
    process: ChildGuard,
}

impl FakeNode {
    fn start(name: &str) -> FakeNode {
        FakeNode::start_with(name, ":", &[])
    }

    /// `begins`: what the hive does first. `options`: those of the shell.
    fn start_with(name: &str, on_start: &str, options: &[&str]) -> FakeNode {
        let dir = std::env::temp_dir().join(format!("redis-hive-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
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
        let process = ChildGuard::start(
            Command::new("sh")
                .args(options)
                .arg(repo_root().join("deploy/compose/start-node.sh"))
                .current_dir(&dir)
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
        let code = self.process.0.wait().expect("it ended").code();
        assert_eq!(code, Some(7), "the exit code of the hive");
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.dir).expect("it is there");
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
    let mut node = FakeNode::start("told");
    node.process.terminate();
    node.assert_stops_in_order();
}

#[test]
fn a_node_in_one_container_can_be_stopped_while_it_starts() {
    FakeNode::start_with("starts", "kill -TERM $PPID", &["-x"]).assert_stops_in_order();
}

#[test]
fn a_node_in_one_container_ends_with_either_program() {
    for (dies, other) in [("redis", "hive"), ("hive", "redis")] {
        let mut node = FakeNode::start(&format!("{dies}-dies"));
        let pid = node.pid(dies).expect("it runs");
        assert!(Command::new("kill").args(["-KILL", &pid]).status().expect("kill runs").success());
        wait::until("it ends", || node.process.has_exited());
        assert_eq!(node.shutdown_events(), [format!("{other} told"), format!("{other} ends")]);
    }
}
