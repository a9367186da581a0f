//! `redis-hive dev` and what it is built on: nothing survives it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use hive_test_support::client::{Auth, connect};
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::hive::TestHive;
use hive_test_support::ports::free_ports;
use hive_test_support::prerequisites::find_redis;
use hive_test_support::process::{ChildGuard, exe};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis_hive::cli::dev::nodes::NodePart;
use rustix::process::{Pid, Signal, kill_process};

/// The width of the terminal.
const TERMINAL_COLUMNS: usize = 80;

/// A running `redis-hive dev`, in a directory for temporary files of its own.
struct DevProcess {
    child: ChildGuard,
    lines: Receiver<String>,
    output: Vec<String>,
    port: u16,
    tmp: TempDir,
}

impl DevProcess {
    /// Without a terminal.
    fn start(nodes: u8) -> Self {
        Self::spawn(|port| {
            let mut dev = Command::new(exe());
            dev.args(["dev", "--nodes", &nodes.to_string(), "--base-port", &port.to_string()]);
            dev
        })
    }

    /// On a terminal of `script`, which is the child. When `script` ends, `dev` receives SIGHUP.
    fn on_a_terminal(nodes: u8) -> Self {
        Self::spawn(|port| {
            let dev = format!(
                "stty cols {TERMINAL_COLUMNS} rows 24 && exec \"$PROGRAM\" dev --nodes {nodes} --base-port {port}"
            );
            let mut script = Command::new("script");
            script.args(["-qec", &dev, "/dev/null"]).env("SHELL", "/bin/sh").env("PROGRAM", exe());
            script
        })
    }

    fn spawn(command: impl FnOnce(u16) -> Command) -> Self {
        // The write endpoint, and the read endpoint behind it.
        let [port, _] = free_ports();
        let tmp = temp_dir();
        let mut child = ChildGuard::spawn(
            command(port)
                .env("TMPDIR", &tmp)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped()),
        );
        let (send, lines) = mpsc::channel();
        let out = child.stdout.take().expect("stdout");
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if send.send(line).is_err() {
                    return;
                }
            }
        });
        Self { child, lines, output: Vec::new(), port, tmp }
    }

    /// Reads on until a line contains all of this.
    #[track_caller]
    fn expect_line(&mut self, fragments: &[&str]) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(remaining) {
                Ok(line) => {
                    self.output.push(line.clone());
                    if fragments.iter().all(|fragment| line.contains(fragment)) {
                        return line;
                    }
                }
                Err(e) => {
                    let _ = self.child.kill();
                    let mut errors = String::new();
                    let stderr =
                        self.child.stderr.take().map(|mut s| s.read_to_string(&mut errors));
                    panic!(
                        "no line with {fragments:?} ({e}): {:#?} {errors} {stderr:?}",
                        self.output
                    )
                }
            }
        }
    }

    fn send_line(&mut self, line: &str) {
        let stdin = self.child.stdin.as_mut().expect("stdin");
        writeln!(stdin, "{line}").expect("write");
    }

    fn press_keys(&mut self, keys: &str) {
        let stdin = self.child.stdin.as_mut().expect("stdin");
        stdin.write_all(keys.as_bytes()).expect("write");
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("signal");
    }

    /// The processes that this `dev` has started and that live.
    fn children(&self) -> Vec<u32> {
        let all = std::fs::read_dir("/proc").expect("/proc").flatten();
        let ids = all.filter_map(|e| e.file_name().to_str()?.parse::<u32>().ok());
        ids.filter(|id| parent_pid(*id) == Some(self.child.id())).collect()
    }

    #[track_caller]
    fn wait(&mut self) -> Option<i32> {
        wait::within("dev ends", Duration::from_secs(5), || {
            self.child.try_wait().expect("wait").map(|status| status.code())
        })
    }
}

/// The parent of a living process; `None` if it has ended.
fn parent_pid(id: u32) -> Option<u32> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // After the name in parentheses, which may hold anything: state, parent.
    let mut rest = stat.rsplit_once(')')?.1.split_whitespace();
    if rest.next()? == "Z" { None } else { rest.next()?.parse().ok() }
}

#[track_caller]
fn assert_exited(ids: &[u32]) {
    wait::within(&format!("{ids:?} are gone"), Duration::from_secs(5), || {
        ids.iter().all(|id| parent_pid(*id).is_none())
    });
}

fn is_empty_dir(dir: &Path) -> bool {
    std::fs::read_dir(dir).expect("directory").next().is_none()
}

/// From the endpoints to a failover, as somebody tries it by hand; then Ctrl-C.
#[test]
fn dev_serves_survives_a_kill_and_leaves_nothing_behind() {
    if find_redis().is_none() {
        return;
    }
    let mut dev = DevProcess::start(3);
    dev.expect_line(&["write endpoint", &format!("127.0.0.1:{}", dev.port)]);
    dev.expect_line(&["read endpoint", &format!("127.0.0.1:{}", dev.port + 1)]);
    let write = std::net::SocketAddr::from(([127, 0, 0, 1], dev.port));
    let read = std::net::SocketAddr::from(([127, 0, 0, 1], dev.port + 1));
    let put = |key: &str| {
        let mut connection = connect(write, &Auth::None).ok()?;
        redis::cmd("SET").arg(key).arg("value").exec(&mut connection).ok()
    };
    wait::until("a write", || put("one"));
    wait::until("a read", || {
        let mut connection = connect(read, &Auth::None).ok()?;
        let value: Option<String> = redis::cmd("GET").arg("one").query(&mut connection).ok()?;
        (value.as_deref() == Some("value")).then_some(())
    });
    let line = dev.expect_line(&["hive leader"]);
    let leader = line.split_whitespace().nth(1).expect("a number").to_owned();
    wait::until("three copies", || {
        let mut connection = connect(write, &Auth::None).ok()?;
        let have: u8 = redis::cmd("WAIT").arg(2).arg(100).query(&mut connection).ok()?;
        (have == 2).then_some(())
    });

    dev.send_line(&format!("kill {leader}"));
    dev.expect_line(&["killed node", &leader]);
    wait::until("a write after the kill", || put("two"));
    dev.expect_line(&["hive leader"]);
    wait::until("the first key is still there", || {
        let mut connection = connect(write, &Auth::None).ok()?;
        let value: Option<String> = redis::cmd("GET").arg("one").query(&mut connection).ok()?;
        (value.as_deref() == Some("value")).then_some(())
    });
    dev.send_line(&format!("revive {leader}"));
    dev.expect_line(&[&format!("node {leader} "), "hive follower", "redis replica,"]);

    let children = dev.children();
    assert_eq!(children.len(), 6);
    dev.signal(Signal::INT);
    assert_eq!(dev.wait(), Some(0));
    assert_exited(&children);
    assert!(is_empty_dir(&dev.tmp), "files are left in {}", dev.tmp.display());
}

/// SIGKILL gives nobody a chance to clean up: the kernel must end the children.
#[test]
fn no_process_survives_a_killed_dev() {
    if find_redis().is_none() {
        return;
    }
    let mut dev = DevProcess::start(2);
    dev.expect_line(&["node 2"]);
    let four = || Some(dev.children()).filter(|ids| ids.len() == 4);
    let children = wait::until("four processes", four);
    dev.signal(Signal::KILL);
    dev.wait();
    assert_exited(&children);
}

#[test]
fn dev_ends_with_quit_and_with_sigterm() {
    if find_redis().is_none() {
        return;
    }
    let mut scripted = DevProcess::start(1);
    scripted.expect_line(&["node 1"]);
    scripted.send_line("fly 1");
    scripted.expect_line(&["commands:"]);
    scripted.send_line("kill 7");
    scripted.expect_line(&["no node 7"]);
    let children = scripted.children();
    scripted.send_line("quit");
    assert_eq!(scripted.wait(), Some(0));
    assert_exited(&children);
    assert!(is_empty_dir(&scripted.tmp));

    let mut ended = DevProcess::start(1);
    ended.expect_line(&["node 1"]);
    let children = ended.children();
    assert_eq!(children.len(), 2);
    ended.signal(Signal::TERM);
    assert_eq!(ended.wait(), Some(0));
    assert_exited(&children);
    assert!(is_empty_dir(&ended.tmp));
}

/// A terminal sends these keys as escape sequences that contain digits.
#[test]
fn insert_delete_and_function_keys_do_nothing() {
    if find_redis().is_none() {
        return;
    }
    let mut dev = DevProcess::on_a_terminal(3);
    dev.expect_line(&["keys:"]);
    let (insert, delete, f5, f12) = ("\x1b[2~", "\x1b[3~", "\x1b[15~", "\x1b[24~");
    // The answer to the last two keys shows that all keys before them were read.
    dev.press_keys(&[insert, delete, f5, f12, "f1"].concat());
    dev.expect_line(&["frozen node 1"]);
    let answers = ["killed", "no node", "press a letter"];
    dev.output.retain(|line| answers.iter().any(|fragments| line.contains(fragments)));
    assert_eq!(dev.output, [""; 0]);
}

/// Lines of the table are not wrapped, so the end of a longer line would overwrite the last column.
#[test]
fn the_table_and_the_keys_fit_80_columns() {
    if find_redis().is_none() {
        return;
    }
    let mut dev = DevProcess::on_a_terminal(2);
    dev.expect_line(&["follower", "replica"]);
    dev.expect_line(&["quit"]);
    let unwrapped = dev.output.iter().filter_map(|line| line.split_once("\x1b[?7l"));
    let lines: Vec<&str> = unwrapped.map(|(_, line)| line.trim_end_matches("\x1b[?7h")).collect();
    assert!(lines.iter().any(|line| line.contains("follower")), "{:#?}", dev.output);
    let longest = lines.iter().max_by_key(|line| line.chars().count()).expect("a line");
    assert!(
        longest.chars().count() <= TERMINAL_COLUMNS,
        "more than {TERMINAL_COLUMNS} columns: {longest}"
    );
}

#[test]
fn dev_reports_missing_prerequisites() {
    let run = |args: &[&str], path: &str| {
        let out = Command::new(exe()).args(args).env("PATH", path).output().expect("run");
        (out.status.code(), String::from_utf8_lossy(&out.stderr).into_owned())
    };
    let (code, output) = run(&["dev"], "/nonexistent");
    assert_eq!(code, Some(69), "{output}");
    assert!(output.contains("redis-server") && output.contains("apt-get install"), "{output}");
    for nodes in ["0", "10", "-1", "many"] {
        let (code, output) = run(&["dev", &format!("--nodes={nodes}")], "/nonexistent");
        assert!(code.is_some_and(|c| c != 0) && output.contains("--nodes"), "{code:?} {output}");
    }
    if let Some(server) = find_redis() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("bind");
        let port = taken.local_addr().expect("addr").port().to_string();
        let path = server.parent().expect("directory").display().to_string();
        if server.file_name().is_some_and(|n| n == "redis-server" || n == "valkey-server") {
            let (code, output) = run(&["dev", "--base-port", &port], &path);
            assert_eq!(code, Some(69), "{output}");
            assert!(output.contains(&port) && output.contains("--base-port"), "{output}");
        }
    }
}

/// What tests rely on: a node's parts end, hang and return as they are told.
#[test]
fn nodes_obey_commands() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    hive.start(1).expect("start");
    assert!(hive.start(1).is_err(), "twice at one address");
    // Not PING: behind the boot fence nearly everything is refused, INFO is not.
    let ping = |hive: &TestHive| hive.info_field(1, "run_id");
    wait::until("Redis answers", || ping(&hive));
    // The node is alone, so its Redis is promoted soon.
    let log = std::fs::read_to_string(hive.node(1).expect("node").redis_log()).expect("a log");
    let (before, _) = log.split_once("MASTER MODE").unwrap_or((&log, ""));
    assert!(before.contains(":S "), "the boot fence makes it a replica: {log}");
    let first = ping(&hive);
    let pids = hive.node(1).expect("node").pids();
    assert_eq!(pids.len(), 2);
    hive.kill(1, NodePart::Redis).expect("kill");
    assert!(!hive.node(1).expect("node").is_running(NodePart::Redis));
    assert!(hive.node(1).expect("node").is_running(NodePart::Sidecar));
    assert!(ping(&hive).is_none());
    hive.restart(1, NodePart::Redis).expect("revive");
    wait::until("Redis answers again", || ping(&hive));
    assert_ne!(ping(&hive), first);
    hive.freeze(1, NodePart::Redis).expect("freeze");
    assert!(hive.node(1).expect("node").is_frozen(NodePart::Both));
    hive.thaw(1, NodePart::Redis).expect("thaw");
    wait::until("Redis woke", || ping(&hive));
    assert!(hive.stop(1, NodePart::Redis, TIMEOUT).expect("stop"), "Redis stays after SIGTERM");
    let (dir, ip) = (hive.dir().to_owned(), hive.ip(1));
    assert_eq!(hive.dns().listed(), [std::net::IpAddr::V4(ip)]);
    hive.remove(1).expect("remove");
    assert!(hive.dns().listed().is_empty() && hive.node(1).is_err());
    drop(hive);
    assert!(!dir.exists());
    assert!(pids.iter().all(|pid| !Path::new(&format!("/proc/{pid}")).exists()));
}
