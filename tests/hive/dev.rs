//! `redis-hive dev`, and the control of local nodes that it shares with these tests. No process and
//! no file outlives it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::{fs, thread};

use hive_local::nodes::{HTTP_PORT, LocalHive, LocalNode, LoopbackNetwork, NodePart};
use hive_test_support::client::{Auth, connect};
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::hive::http_code;
use hive_test_support::namespaces::isolate;
use hive_test_support::ports::free_ports;
use hive_test_support::process::{ChildGuard, exe, send_signal, stretched_limits};
use hive_test_support::servers::find_redis;
use hive_test_support::wait;
use redis_hive::cli::{MISSING_LETTER_HINT, NO_SUCH_NODE};
use rustix::process::Signal;

use crate::helpers::commands::{run_to_end, sorted_files};
use crate::helpers::hive::Hive;
use crate::helpers::servers::query;

const TERMINAL_COLUMNS: usize = 80;
/// Lets the nodes of `dev` elect a leader on a busy machine too.
const PATIENT_FLAGS: [&str; 2] =
    ["--hive-arg=--election-timeout=1s", "--hive-arg=--peer-timeout=10s"];

/// A running `redis-hive dev`, with its own directory for temporary files.
struct DevProcess {
    child: ChildGuard,
    lines: Receiver<String>,
    /// The lines that [`DevProcess::expect_line`] has read.
    output: Vec<String>,
    /// The port of the write endpoint. The read endpoint has the next one.
    port: u16,
    tmp: TempDir,
}

impl DevProcess {
    /// Starts `dev` without a terminal. Returns `None` if the test is skipped for lack of a Redis.
    fn start(nodes: u8) -> Option<Self> {
        Self::spawn(|port| {
            let mut dev = Command::new(exe());
            dev.args(["dev", "--nodes", &nodes.to_string(), "--base-port", &port.to_string()]);
            dev.args(PATIENT_FLAGS);
            dev
        })
    }

    /// Starts `dev` on a terminal of `script`, which is then the child. When `script` ends, `dev`
    /// receives SIGHUP.
    fn on_a_terminal(nodes: u8) -> Option<Self> {
        Self::spawn(|port| {
            let dev = format!(
                "stty cols {TERMINAL_COLUMNS} rows 24 && \
                 exec \"$PROGRAM\" dev --nodes {nodes} --base-port {port}"
            );
            let mut script = Command::new("script");
            script.args(["-qec", &dev, "/dev/null"]).env("SHELL", "/bin/sh").env("PROGRAM", exe());
            script
        })
    }

    fn spawn(command_for_port: impl FnOnce(u16) -> Command) -> Option<Self> {
        find_redis()?;
        let ([port, _], tmp) = (free_ports(), temp_dir());
        let mut command = command_for_port(port);
        command.envs([stretched_limits()]);
        command.env("TMPDIR", &tmp).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = ChildGuard::spawn(&mut command);
        let stdout = BufReader::new(child.stdout.take().expect("the output is piped"));
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
        });
        Some(Self { child, lines, output: Vec::new(), port, tmp })
    }

    /// Reads the output up to a line that contains all `fragments`, and returns that line.
    #[track_caller]
    fn expect_line(&mut self, fragments: &[&str]) -> String {
        wait::until(&format!("a line with {fragments:?}"), || {
            let mut lines = self.lines.try_iter().inspect(|line| self.output.push(line.clone()));
            let found = lines.find(|line| fragments.iter().all(|it| line.contains(it)));
            found.ok_or_else(|| self.output.join("\n"))
        })
    }

    fn send(&mut self, input: &str) {
        let stdin = self.child.stdin.as_mut().expect("the input is piped");
        stdin.write_all(input.as_bytes()).expect("dev is running");
    }

    /// Waits until `dev` has exactly `count` living children, and returns their ids.
    #[track_caller]
    fn wait_for_children(&self, count: usize) -> Vec<u32> {
        wait::until(&format!("dev has {count} children"), || {
            let entries = fs::read_dir("/proc").expect("this is Linux").flatten();
            let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
            let children: Vec<u32> =
                pids.filter(|pid| parent_pid(*pid) == Some(self.child.id())).collect();
            (children.len() == count).then_some(children)
        })
    }

    /// Waits until `dev` and these children have ended, and returns its exit code.
    #[track_caller]
    fn wait_for_exit(&mut self, children: &[u32]) -> Option<i32> {
        let status = wait::until("dev ends", || self.child.try_wait().expect("dev is our child"));
        wait::until("its children end", || children.iter().all(|pid| parent_pid(*pid).is_none()));
        status.code()
    }

    #[track_caller]
    fn assert_clean_exit(&mut self, children: &[u32]) {
        assert_eq!(self.wait_for_exit(children), Some(0));
        assert!(sorted_files(&self.tmp).is_empty(), "files are left in {}", self.tmp.display());
    }
}

/// The parent of a process; `None` if the process has ended.
fn parent_pid(pid: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The state and the parent follow the name in parentheses, which may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    if fields.next()? == "Z" { None } else { fields.next()?.parse().ok() }
}

/// A user writes, reads, kills the leader, revives it, and presses Ctrl-C.
#[test]
fn dev_serves_survives_a_kill_and_leaves_nothing_behind() {
    let Some(mut dev) = DevProcess::start(3) else { return };
    let [write, read] =
        [dev.port, dev.port + 1].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    dev.expect_line(&["write", &write.to_string()]);
    dev.expect_line(&["read", &read.to_string()]);
    let wait_for_reply = |addr, command: &str, expected: &str| {
        wait::until(&format!("{command} returns {expected}"), || {
            let reply =
                connect(addr, &Auth::None).and_then(|mut it| query::<String>(&mut it, command));
            reply.is_ok_and(|reply| reply == expected)
        });
    };
    wait_for_reply(write, "SET one value", "OK");
    wait_for_reply(read, "GET one", "value");
    let line = dev.expect_line(&["hive leader"]);
    let leader = line.split_whitespace().nth(1).expect("the line names a node");
    // `WAIT` only covers the writes of its own connection.
    wait::until("both replicas have the key", || {
        let mut client = connect(write, &Auth::None).ok()?;
        query::<()>(&mut client, "SET one value").ok()?;
        query::<u8>(&mut client, "WAIT 2 100").ok().filter(|replicas| *replicas == 2)
    });

    dev.send(&format!("kill {leader}\n"));
    dev.expect_line(&["killed", leader]);
    wait_for_reply(write, "SET two value", "OK");
    dev.expect_line(&["hive leader"]);
    wait_for_reply(write, "GET one", "value");
    dev.send(&format!("revive {leader}\n"));
    dev.expect_line(&[&format!("node {leader} "), "hive follower", "redis replica,"]);

    let children = dev.wait_for_children(6);
    send_signal(dev.child.id(), Signal::INT);
    dev.assert_clean_exit(&children);
}

/// The commands of the README use the default address, so they need a network of their own.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_commands_reach_a_node_of_dev_whichever_node_is_dead() {
    if !isolate() {
        return;
    }
    let run = |args: &[&str], expected: &str| {
        wait::until(&format!("{args:?} prints {expected:?}"), || {
            let mut command = Command::new(exe());
            // `check` would warn of the variables of the tests.
            command.args(args).env_clear();
            let text = run_to_end(command).unwrapped();
            if text.contains(expected) { Ok(()) } else { Err(text) }
        });
    };
    let start = |nodes: &str| {
        DevProcess::spawn(|_| {
            let mut dev = Command::new(exe());
            dev.args(["dev", "--nodes", nodes]).args(PATIENT_FLAGS);
            dev
        })
    };
    let Some(mut dev) = start("3") else { return };
    let check = dev.expect_line(&["redis-hive check "]);
    run(&["status"], ": healthy");
    let args = check.split_whitespace().skip_while(|it| !it.ends_with("redis-hive")).skip(1);
    run(&args.collect::<Vec<_>>(), "`redis-hive status`");
    run(&["check"], "`status`");
    dev.send("kill 1\n");
    run(&["status"], "! 127.0.0.1:6390 ");
    run(&["explain"], " 127.0.0.2)");
    dev.send("revive 1\n");
    run(&["explain"], " 127.0.0.1)");
    run(&["status"], ": healthy");
    dev.send("quit\n");
    dev.assert_clean_exit(&[]);

    // A Redis that the system has started makes `dev` use other addresses.
    let _system_redis = TcpListener::bind("127.0.0.1:6379").expect("the port is free");
    let Some(_dev) = start("1") else { return };
    run(&["explain"], " 127.0.1.1)");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn status_names_the_mode_with_which_dev_has_started() {
    if !isolate() {
        return;
    }
    for mode in ["available", "durable", "persistent"] {
        let dev = DevProcess::spawn(|_| {
            let mut dev = Command::new(exe());
            dev.args(["dev", "--mode", mode]).args(PATIENT_FLAGS);
            dev
        });
        let Some(mut dev) = dev else { return };
        wait::until(&format!("the hive is healthy and {mode}"), || {
            let mut command = Command::new(exe());
            command.arg("status");
            let text = run_to_end(command).unwrapped();
            let is_right = text.contains(": healthy") && text.contains(&format!("mode {mode}: "));
            if is_right { Ok(()) } else { Err(text) }
        });
        dev.send("quit\n");
        dev.assert_clean_exit(&[]);
    }
}

/// A `dev` with other addresses serves the HTTP port of 127.0.0.1 if no node does. It must leave
/// that port to the `dev` that has the address, whose first node may be starting or dead.
#[test]
fn several_dev_take_no_address_or_port_from_each_other() {
    if !isolate() {
        return;
    }
    let starting_dev = LoopbackNetwork::reserve([127, 0, 0], 1).expect("the network is free");
    let (Some(one), Some(two)) = (DevProcess::start(1), DevProcess::start(1)) else { return };
    let mut both = [one, two];
    let mut lines = both.each_mut().map(|dev| dev.expect_line(&["hive leader"]));
    lines.sort();
    assert!(lines[0].contains(" 127.0.1.1:") && lines[1].contains(" 127.0.2.1:"), "{lines:?}");
    drop(TcpListener::bind((starting_dev.ip(1), HTTP_PORT)).expect("the port is left alone"));

    let http = SocketAddr::from((starting_dev.ip(1), HTTP_PORT));
    drop(starting_dev);
    wait::until("a remaining dev serves the port", || TcpStream::connect(http));
}

/// A user kills all nodes, the master last, and revives the master last.
#[test]
#[ignore = "a part of `tests/run all`"]
fn with_persistence_the_data_returns_after_all_nodes_were_killed() {
    let Some(binary) = find_redis().and_then(|it| it.canonicalize().ok()) else { return };
    let Some(mut dev) = DevProcess::spawn(|port| {
        let mut dev = Command::new(exe());
        dev.args(["dev", "--persistence=aof", "--base-port", &port.to_string()]);
        dev.env("PATH", binary.parent().expect("a directory"));
        dev
    }) else {
        return;
    };
    let write = SocketAddr::from(([127, 0, 0, 1], dev.port));
    let ask = |command: &str| {
        wait::until(command, || {
            connect(write, &Auth::None).and_then(|mut it| query::<Option<String>>(&mut it, command))
        })
    };
    let line = dev.expect_line(&["hive leader"]);
    let leader = line.split_whitespace().nth(1).expect("the line names a node");
    let ip = line.split_whitespace().nth(2).and_then(|it| it.trim_end_matches(':').parse().ok());
    let ip: Ipv4Addr = ip.expect("the line has an address");
    wait::until("the master has recorded its copy", || http_code(ip, "/readyz") == 200);
    ask("SET one value");
    let mut nodes = ["1", "2", "3"];
    nodes.sort_by_key(|node| *node == leader);
    for (command, done) in [("kill", "killed"), ("revive", "started")] {
        for node in nodes {
            dev.send(&format!("{command} {node}\n"));
            dev.expect_line(&[&format!("{done} node {node}")]);
        }
    }
    assert_eq!(ask("GET one").as_deref(), Some("value"));
    dev.send("quit\n");
    dev.assert_clean_exit(&[]);
}

/// After SIGKILL `dev` cannot clean up, so the kernel has to end the children.
#[test]
fn no_process_survives_a_killed_dev() {
    let Some(mut dev) = DevProcess::start(2) else { return };
    dev.expect_line(&["node 2"]);
    let children = dev.wait_for_children(4);
    send_signal(dev.child.id(), Signal::KILL);
    dev.wait_for_exit(&children);
}

#[test]
fn dev_explains_invalid_commands_and_ends_with_quit() {
    let Some(mut dev) = DevProcess::start(1) else { return };
    dev.expect_line(&["node 1"]);
    dev.send("fly 1\n");
    dev.expect_line(&["kill|revive"]);
    dev.send("kill 7\n");
    dev.expect_line(&[NO_SUCH_NODE, "7"]);
    let children = dev.wait_for_children(2);
    dev.send("quit\n");
    dev.assert_clean_exit(&children);
}

#[test]
fn dev_says_why_a_process_has_ended_by_itself() {
    let command = |flag: &str| {
        let mut dev = Command::new(exe());
        dev.args(["dev", "--nodes=1", "--hive-arg=--no-such-flag", flag]);
        dev
    };
    let Some(mut dev) = DevProcess::spawn(|port| command(&format!("--base-port={port}"))) else {
        return;
    };
    dev.expect_line(&[" 1 ", "(exit status: ", "hive.log"]);
    dev.expect_line(&["unexpected argument '--no-such-flag'"]);
    dev.send("kill redis 1\n");
    dev.expect_line(&["node 1", "redis down"]);
    let ends =
        dev.output.iter().filter(|line| line.contains("(exit status") || line.contains("(signal"));
    assert_eq!(ends.count(), 1, "{:#?}", dev.output);

    let Some(mut dev) = DevProcess::spawn(|_| command("--shards=3")) else { return };
    dev.expect_line(&[" 3 ", "(exit status: ", "hive.log"]);
    dev.expect_line(&["unexpected argument '--no-such-flag'"]);
}

#[test]
fn dev_ends_with_sigterm() {
    let Some(mut dev) = DevProcess::start(1) else { return };
    dev.expect_line(&["node 1"]);
    let children = dev.wait_for_children(2);
    send_signal(dev.child.id(), Signal::TERM);
    dev.assert_clean_exit(&children);
}

/// A terminal sends these keys as escape sequences with digits, which must not select a node.
#[test]
fn insert_delete_and_function_keys_do_nothing() {
    let Some(mut dev) = DevProcess::on_a_terminal(3) else { return };
    dev.expect_line(&["qq"]);
    let (insert, delete, f5, f12) = ("\x1b[2~", "\x1b[3~", "\x1b[15~", "\x1b[24~");
    // The answer to the last two keys shows that all keys before them were read.
    dev.send(&[insert, delete, f5, f12, "f1"].concat());
    dev.expect_line(&["frozen node 1"]);
    let answers = ["killed", NO_SUCH_NODE, MISSING_LETTER_HINT];
    dev.output.retain(|line| answers.iter().any(|answer| line.contains(answer)));
    assert_eq!(dev.output, [""; 0]);
}

/// Lines of the table are not wrapped, so the end of a longer line would overwrite the last column.
#[test]
fn the_table_and_the_keys_fit_80_columns() {
    const WRAP_OFF: &str = "\x1b[?7l";
    const WRAP_ON: &str = "\x1b[?7h";
    let Some(mut dev) = DevProcess::on_a_terminal(2) else { return };
    dev.expect_line(&["follower", "replica"]);
    dev.expect_line(&["qq"]);
    let unwrapped = dev.output.iter().filter_map(|line| line.split_once(WRAP_OFF));
    let lines: Vec<&str> = unwrapped.map(|(_, line)| line.trim_end_matches(WRAP_ON)).collect();
    assert!(lines.iter().any(|line| line.contains("follower")), "{:#?}", dev.output);
    for line in lines {
        assert!(line.chars().count() <= TERMINAL_COLUMNS, "this line is too long: {line}");
    }
}

#[test]
fn dev_reports_missing_prerequisites() {
    let run_dev = |flag: &str, path: &Path| {
        let mut command = Command::new(exe());
        command.args(["dev", flag]).env("PATH", path);
        run_to_end(command)
    };
    let nowhere = Path::new("/nonexistent");
    let output = run_dev("--nodes=3", nowhere);
    assert_eq!(output.code, Some(69), "{output:?}");
    assert!(
        output.text.contains("redis-server") && output.text.contains("apt-get install"),
        "{output:?}"
    );
    for nodes in ["0", "10", "-1", "many"] {
        let output = run_dev(&format!("--nodes={nodes}"), nowhere);
        assert!(
            output.code.is_some_and(|code| code != 0) && output.text.contains("--nodes"),
            "{output:?}"
        );
    }

    let Some(server) = find_redis() else { return };
    let path = temp_dir();
    std::os::unix::fs::symlink(server, path.join("redis-server"))
        .expect("the directory is writable");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let port = listener.local_addr().expect("the socket is bound").port().to_string();
    let output = run_dev(&format!("--base-port={port}"), &path);
    assert_eq!(output.code, Some(69), "{output:?}");
    assert!(output.text.contains(&port) && output.text.contains("--base-port"), "{output:?}");
}

/// All other tests rely on this: the processes of a node end, freeze and return as they are told.
#[test]
fn local_nodes_are_started_killed_frozen_and_removed() {
    fn node(hive: &mut Hive) -> &mut LocalNode {
        hive.node(1).expect("the node exists")
    }
    // A detached Redis refuses nearly every command, but answers `INFO`.
    let wait_for_run_id =
        |hive: &Hive| wait::until("Redis answers", || hive.info_field(1, "run_id"));
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    hive.start(1);
    assert!(LocalHive::start(&mut hive, 1).is_err(), "two nodes have one address");
    let first_run_id = wait_for_run_id(&hive);
    // The sidecar may have promoted its Redis already, so the log is read up to that.
    let log = fs::read_to_string(node(&mut hive).redis_log()).expect("Redis has a log");
    let before_promotion = log.split("MASTER MODE").next().unwrap_or_default();
    assert!(before_promotion.contains(":S "), "Redis has not started as a replica: {log}");
    let pids = node(&mut hive).pids();
    assert_eq!(pids.len(), 2);

    hive.kill(1, NodePart::Redis);
    assert!(!node(&mut hive).is_running(NodePart::Redis));
    assert!(node(&mut hive).is_running(NodePart::Sidecar));
    assert_eq!(hive.info_field(1, "run_id"), None);
    hive.restart(1, NodePart::Redis);
    assert_ne!(wait_for_run_id(&hive), first_run_id);
    hive.freeze(1, NodePart::Redis);
    assert!(node(&mut hive).is_frozen(NodePart::Both));
    hive.thaw(1, NodePart::Redis);
    wait_for_run_id(&hive);
    hive.stop_gracefully(1, NodePart::Redis);

    assert_eq!(hive.dns().listed(), [IpAddr::from(hive.ip(1))]);
    hive.remove(1);
    assert!(hive.dns().listed().is_empty() && hive.node(1).is_err());
    let dir = hive.dir().to_owned();
    drop(hive);
    assert!(!dir.exists());
    assert!(pids.iter().all(|pid| parent_pid(*pid).is_none()));
}
