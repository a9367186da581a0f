//! Settings that cannot be and servers that are not what they should be: one clear line each, no
//! crash, no hang, and service for others goes on.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::hive::{TestHive, http_code};
use hive_test_support::keys::{missing_keys_at, put};
use hive_test_support::process::exe;
use hive_test_support::wait;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::{LocalHive, NodePart, PROXY_PORT, REDIS_PORT};
use redis_hive::cli::dev::process::ChildProcess;

/// Runs the binary to its end: the exit code and all it said.
fn run_to_exit(args: &[&str]) -> (Option<i32>, String) {
    let mut child = Command::new(exe())
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("spawn");
    let exited = || child.try_wait().expect("wait");
    let status = wait::try_within(&format!("{args:?} exits"), Duration::from_secs(10), exited);
    let _ = child.kill();
    let status = status.expect("the program does not hang");
    let mut output = String::new();
    child.stdout.take().expect("stdout").read_to_string(&mut output).expect("read");
    child.stderr.take().expect("stderr").read_to_string(&mut output).expect("read");
    (status.code(), output)
}

#[test]
fn an_unknown_flag() {
    let (code, output) = run_to_exit(&["run", "--service", "x.", "--no-such-flag"]);
    assert_eq!(code, Some(64), "{output}");
    assert!(output.contains("--no-such-flag"), "{output}");
}

/// All errors at once, each naming its flag.
#[test]
fn impossible_timings() {
    let args = ["--heartbeat", "2s", "--peer-timeout", "1s", "--proxy-port", "6391"];
    let (code, output) =
        run_to_exit(&[&["run", "--service", "x.", "--advertise", "127.0.0.1"][..], &args].concat());
    assert_eq!(code, Some(64), "{output}");
    for expected in ["--heartbeat", "--peer-timeout", "--proxy-port", "--http-port"] {
        assert!(output.contains(expected), "{expected} is not named: {output}");
    }
}

#[test]
fn a_port_that_is_taken() {
    let Some(mut hive) = TestHive::with_nodes(1) else { return };
    let ip = hive.ip(2);
    let _taken = TcpListener::bind((ip, PROXY_PORT)).expect("take the port");
    let args = hive.sidecar_args(ip);
    let args: Vec<&str> = args.iter().map(|a| a.to_str().expect("text")).collect();
    let (code, output) = run_to_exit(&args);
    assert!(code.is_some_and(|c| c != 0), "{code:?}");
    assert!(output.contains(&PROXY_PORT.to_string()), "{output}");
    assert!(!output.contains("panicked"), "{output}");
    hive.wait_until_stable();
}

/// A sidecar that has nobody: it lives, says why it does not serve, and is not ready.
#[test]
fn a_service_name_that_never_resolves() {
    let Some(hive) = TestHive::empty(|_| {}) else { return };
    let ip = hive.ip(1);
    let mut args = hive.sidecar_args(ip);
    args.extend(["--service", "nowhere.example."].map(Into::into));
    // The last of two names counts as well as the first: neither has an address.
    let log = hive.dir().join("lonely.log");
    let mut sidecar = ChildProcess::start(&exe(), &exe(), args, log.clone()).expect("start");
    wait::until("it names the name", || read_log(&log).contains("nowhere.example"));
    assert_eq!(http_code(ip, "/livez"), 200);
    assert_ne!(http_code(ip, "/readyz"), 200);
    assert_not_repeated(&log, "nowhere.example");
    assert!(sidecar.exit_status().is_none(), "{}", read_log(&log));
}

#[test]
fn a_redis_that_is_not_there() {
    assert_bad_redis_reported("6379", |_, _| BadRedis::Nothing);
}

#[test]
fn a_redis_that_is_another_program() {
    assert_bad_redis_reported("6379", |_, ip| {
        BadRedis::Fake(FakeRedis::start(ip, |_| b"SSH-2.0-OpenSSH_9.2\r\n".to_vec()))
    });
}

#[test]
fn a_redis_that_demands_another_password() {
    assert_bad_redis_reported("credentials", |hive, ip| {
        BadRedis::Server(start_unfenced_server(hive, ip, &["--requirepass", "unknown"]))
    });
}

#[test]
fn a_redis_that_is_a_cluster_node() {
    assert_bad_redis_reported("luster", |hive, ip| {
        BadRedis::Server(start_unfenced_server(hive, ip, &["--cluster-enabled", "yes"]))
    });
}

#[test]
fn a_redis_that_is_too_old() {
    assert_bad_redis_reported("6.2", |_, ip| BadRedis::Fake(FakeRedis::start(ip, redis_6_0_reply)));
}

/// What stands where Redis should.
enum BadRedis {
    Nothing,
    #[expect(dead_code, reason = "lives as long as the test")]
    Server(ChildProcess),
    #[expect(dead_code, reason = "lives as long as the test")]
    Fake(FakeRedis),
}

/// Starts a hive of three, then a fourth sidecar beside something bad. It must name `word` in its
/// log, once and not for ever, live, be unready, and disturb nobody.
#[track_caller]
fn assert_bad_redis_reported(expected: &str, bad: impl FnOnce(&LocalHive, Ipv4Addr) -> BadRedis) {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let writer = Writer::start_slow(&hive, "meanwhile", &[hive.write_addr(1)]);
    let ip = hive.ip(4);
    let _bad = bad(&hive, ip);
    hive.dns().list(ip);
    let log = hive.dir().join("bad.log");
    let args = hive.sidecar_args(ip);
    let mut sidecar = ChildProcess::start(&exe(), &exe(), args, log.clone()).expect("start");
    wait::until(&format!("{expected} in its log"), || {
        let is_warning = |l: &str| l.contains("WARN") || l.contains("ERROR");
        let output = read_log(&log);
        output.lines().any(|l| is_warning(l) && l.contains(expected))
    });
    assert_not_repeated(&log, expected);
    assert_eq!(http_code(ip, "/livez"), 200, "{}", read_log(&log));
    assert_ne!(http_code(ip, "/readyz/read"), 200, "{}", read_log(&log));
    assert!(sidecar.exit_status().is_none(), "{}", read_log(&log));
    // It still takes clients for the others.
    let proxy_addr = std::net::SocketAddr::from((ip, PROXY_PORT));
    wait::until("its proxy reaches the master", || put(&hive, proxy_addr, "through:4", "yes").ok());
    hive.assert_stable_as(before);
    let written = writer.stop();
    written.assert_no_errors();
    assert_eq!(missing_keys_at(&hive, hive.write_addr(2), &written.acked), [""; 0]);
    // And a failover does not care.
    hive.kill(before.leader, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
}

/// Says it at most once a second or so, not in a loop.
#[track_caller]
fn assert_not_repeated(log: &PathBuf, expected: &str) {
    let count = || read_log(log).lines().filter(|l| l.contains(expected)).count();
    let before = count();
    std::thread::sleep(Duration::from_secs(3));
    let more = count() - before;
    assert!(more <= 4, "{more} lines in 3 s:\n{}", read_log(log));
}

fn read_log(log: &PathBuf) -> String {
    std::fs::read_to_string(log).unwrap_or_default()
}

/// A real server without the boot fence.
fn start_unfenced_server(hive: &LocalHive, ip: Ipv4Addr, args: &[&str]) -> ChildProcess {
    let dir = hive.dir().join("bad-redis");
    std::fs::create_dir_all(&dir).expect("dir");
    let (ip, dir) = (ip.to_string(), dir.to_string_lossy().into_owned());
    let port = REDIS_PORT.to_string();
    let base =
        ["--bind", &ip, "--port", &port, "--dir", &dir, "--save", "", "--protected-mode", "no"];
    let all: Vec<&str> = base.iter().chain(args).copied().collect();
    let log = hive.dir().join("bad-redis.log");
    ChildProcess::start(&exe(), &hive.options().redis_server, all, log).expect("start")
}

/// A server that answers every line with what a function says; its threads end with the test
/// process at the latest, its port with the value.
struct FakeRedis {
    addr: std::net::SocketAddr,
    stop: std::sync::Arc<std::sync::atomic::AtomicBool>,
}

impl FakeRedis {
    fn start(ip: Ipv4Addr, reply_to: fn(&[String]) -> Vec<u8>) -> Self {
        let listener = TcpListener::bind((ip, REDIS_PORT)).expect("bind");
        let addr = listener.local_addr().expect("addr");
        let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let stopped = std::sync::Arc::clone(&stop);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if stopped.load(std::sync::atomic::Ordering::Relaxed) {
                    return;
                }
                std::thread::spawn(move || {
                    let _ = serve_commands(&stream, reply_to);
                });
            }
        });
        Self { addr, stop }
    }
}

impl Drop for FakeRedis {
    fn drop(&mut self) {
        self.stop.store(true, std::sync::atomic::Ordering::Relaxed);
        let _ = TcpStream::connect(self.addr);
    }
}

/// Reads commands as arrays of bulk strings, or as plain lines, and answers each.
fn serve_commands(stream: &TcpStream, reply_to: fn(&[String]) -> Vec<u8>) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    let mut next = |line: &mut String| {
        line.clear();
        reader.read_line(line).map(|len| len > 0)
    };
    while next(&mut line)? {
        let mut args = Vec::new();
        match line.trim().strip_prefix('*').and_then(|n| n.parse::<usize>().ok()) {
            Some(count) => {
                for _ in 0..count {
                    next(&mut line)?;
                    next(&mut line)?;
                    args.push(line.trim_end().to_owned());
                }
            }
            None => args.extend(line.split_whitespace().map(String::from)),
        }
        let mut out = stream;
        out.write_all(&reply_to(&args))?;
    }
    Ok(())
}

/// As much of a Redis 6.0 as it takes to be recognised.
fn redis_6_0_reply(args: &[String]) -> Vec<u8> {
    let first = args.first().map(|w| w.to_ascii_uppercase()).unwrap_or_default();
    match first.as_str() {
        "INFO" => {
            let info = "# Server\r\nredis_version:6.0.16\r\nredis_mode:standalone\r\n\
                        run_id:0123456789abcdef0123456789abcdef01234567\r\n# Persistence\r\n\
                        loading:0\r\n# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\
                        master_replid:89abcdef0123456789abcdef0123456789abcdef\r\n\
                        master_replid2:0000000000000000000000000000000000000000\r\n\
                        master_repl_offset:0\r\nsecond_repl_offset:-1\r\n\
                        repl_backlog_active:0\r\n# Memory\r\nused_memory_dataset:1000\r\n";
            format!("${}\r\n{info}\r\n", info.len()).into_bytes()
        }
        "PING" => b"+PONG\r\n".to_vec(),
        "CONFIG" => b"*0\r\n".to_vec(),
        "HELLO" => b"-ERR unknown command `HELLO`\r\n".to_vec(),
        _ => b"+OK\r\n".to_vec(),
    }
}
