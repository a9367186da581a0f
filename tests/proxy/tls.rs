//! A Redis that speaks nothing but TLS: the proxy passes it through untouched.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use hive_election::Route;
use hive_test_support::certificates::CertFiles;
use hive_test_support::files::{TempDir, repo_root, temp_dir};
use hive_test_support::prerequisites::{find_server, has_program, skip_unless_ci};
use hive_test_support::process::combined_output;
use hive_test_support::redis_server::{PORT, RedisServer};

use crate::support::*;

/// Bytes of a large value.
const LARGE_VALUE_BYTES: usize = 100_000_000;

/// A Redis without a plain port, and the certificate that it and its clients have.
struct TlsRedis {
    addr: SocketAddr,
    _server: RedisServer,
    dir: TempDir,
}

impl TlsRedis {
    fn start() -> Option<TlsRedis> {
        if !["openssl", "redis-cli"].into_iter().all(has_program) {
            return None;
        }
        let dir = temp_dir();
        generate_certificate(&dir);
        let files = CertFiles { ca: dir.join("cert.pem"), ..CertFiles::in_dir(&dir) };
        let server = RedisServer::with_tls(&find_server("redis-system")?, &files.redis_flags(PORT));
        server.query(&["REPLICAOF", "NO", "ONE"]);
        Some(TlsRedis { addr: server.socket_addr(), _server: server, dir })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Begins `redis-cli --tls` against this address; its input is empty.
    fn cli(&self, addr: SocketAddr, args: &[&str]) -> Child {
        self.cli_with_stdin(addr, args, Stdio::null())
    }

    fn cli_with_stdin(&self, addr: SocketAddr, args: &[&str], input: impl Into<Stdio>) -> Child {
        Command::new("redis-cli")
            .args(["-h", "127.0.0.1", "-p", &addr.port().to_string(), "--tls"])
            .args(["--cacert", "cert.pem", "--cert", "cert.pem", "--key", "key.pem"])
            .args(args)
            .current_dir(&self.dir)
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }
}

/// Makes `cert.pem`, which vouches for itself, and `key.pem`.
fn generate_certificate(dir: &Path) {
    let output = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"])
        .args(["-subj", "/CN=redis-hive test", "-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-keyout", "key.pem", "-out", "cert.pem"])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", combined_output(&output));
}

#[test]
fn redis_cli_speaks_tls_through_the_proxy() {
    let Some(redis) = TlsRedis::start() else { return };
    let hive = TestProxy::start();
    let addr = hive.proxy.addresses()[0];
    // It has said hello already when there is a master at last.
    let early = redis.cli(addr, &["PING"]);
    hive.wait_for("it is held", |c| c.held == 1);
    hive.set_route(forward_route(1, redis.addr));
    let early = early.wait_with_output().unwrap();
    assert_eq!(combined_output(&early), "PONG\n");

    let mut value = vec![0; LARGE_VALUE_BYTES];
    BytePattern::new(11).fill(&mut value);
    std::fs::write(redis.file("value"), &value).unwrap();
    let input = std::fs::File::open(redis.file("value")).unwrap();
    let set = redis.cli_with_stdin(addr, &["-x", "SET", "big"], input).wait_with_output().unwrap();
    assert_eq!(combined_output(&set), "OK\n");
    let got = redis.cli(addr, &["GET", "big"]).wait_with_output().unwrap();
    assert!(
        got.status.success() && got.stdout.len() == LARGE_VALUE_BYTES + 1,
        "{}",
        got.stdout.len()
    );
    assert!(got.stdout[..LARGE_VALUE_BYTES] == value, "other bytes came back");
    let counters = hive.proxy.counters();
    assert!(
        counters.bytes_up > LARGE_VALUE_BYTES as u64
            && counters.bytes_down > LARGE_VALUE_BYTES as u64
    );
}

#[test]
fn redis_py_speaks_tls_through_the_proxy() {
    let root = repo_root();
    let dir = std::env::var_os("HIVE_PYTHON_DIR").map(PathBuf::from);
    let python = dir.unwrap_or_else(|| root.join("target/python")).join("bin/python");
    if !python.exists() {
        return skip_unless_ci("the Python environment is missing: run tests/python");
    }
    let Some(redis) = TlsRedis::start() else { return };
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, redis.addr));
    let output = Command::new(python)
        .arg(root.join("tests/proxy/tls.py"))
        .arg(hive.proxy.addresses()[0].port().to_string())
        .args([redis.file("cert.pem"), redis.file("key.pem")])
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    assert!(output.status.success() && output.stdout == b"fine\n", "{}", combined_output(&output));
}

/// Such a session cannot be moved, because its settings cannot be parsed.
#[test]
fn a_change_of_master_cuts_it() {
    let Some(redis) = TlsRedis::start() else { return };
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, redis.addr));
    let mut session =
        redis.cli_with_stdin(hive.proxy.addresses()[0], &["SUBSCRIBE", "news"], Stdio::null());
    let mut first = [0; 10];
    session.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
    assert_eq!(&first, b"subscribe\n");
    hive.set_route(Route::Hold);
    let mut rest = String::new();
    session.stdout.as_mut().unwrap().read_to_string(&mut rest).unwrap();
    session.wait().unwrap();
    hive.wait_for("it has gone", |c| c.cut_total == 1);
}

/// A client without TLS receives an error from a server that requires TLS, and nothing waits.
#[test]
fn a_plain_client_of_a_tls_server_ends() {
    let Some(redis) = TlsRedis::start() else { return };
    let hive = TestProxy::start();
    hive.set_route(forward_route(1, redis.addr));
    let mut client = hive.client();
    client.write_all(b"*1\r\n$4\r\nPING\r\n").unwrap();
    let mut reply = Vec::new();
    // An alert or nothing, and then the end or a reset.
    let _ = client.read_to_end(&mut reply);
    assert!(!reply.starts_with(b"+"), "{reply:?}");
    hive.wait_for("it has gone", |c| c.clients == 0);
}

/// The master would not understand a request before the first bytes of TLS. This one sends everything back.
#[test]
fn a_client_with_tls_reaches_the_master_untouched() {
    let hive = TestProxy::start_with(|settings| settings.shared_pool = true);
    let server = TestServer::echo();
    hive.set_route(forward_route(1, server.addr));
    let mut client = hive.client();
    client.write_all(b"\x16\x03\x01").expect("written");
    let mut first = [0; 3];
    client.read_exact(&mut first).expect("an echo");
    assert_eq!(&first, b"\x16\x03\x01");
}
