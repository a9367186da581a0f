//! Clients of a Redis that speaks only TLS. The proxy forwards their bytes without parsing them.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use hive_election::Route;
use hive_test_support::certificates::CertFiles;
use hive_test_support::files::{TempDir, repo_root, temp_dir};
use hive_test_support::prerequisites::{has_program, skip};
use hive_test_support::process::combined_output;
use hive_test_support::redis_server::{PORT, RedisServer};
use hive_test_support::servers::find_server;

use crate::support::*;

const LARGE_VALUE_BYTES: usize = 20_000_000;

/// A Redis without a plain port. `dir` has the certificate that the server and its clients use.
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
        let server = RedisServer::with_tls(&find_server("tls")?, &files.redis_flags(PORT));
        server.query(&["REPLICAOF", "NO", "ONE"]);
        Some(TlsRedis { addr: server.socket_addr(), _server: server, dir })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Starts `redis-cli --tls` for the proxy at `addr`, with an empty input.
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

/// Writes the self-signed `cert.pem` for 127.0.0.1, and `key.pem`.
fn generate_certificate(dir: &Path) {
    let output = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-days", "2"])
        .args(["-subj", "/CN=redis-hive test", "-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-keyout", "key.pem", "-out", "cert.pem"])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", combined_output(&output));
}

/// Starts a proxy on the address that the certificate names.
fn proxy_on_localhost() -> TestProxy {
    TestProxy::start_with(|settings| settings.listen = vec![(Ipv4Addr::LOCALHOST, 0).into()])
}

#[test]
fn redis_cli_speaks_tls_through_the_proxy() {
    let Some(redis) = TlsRedis::start() else { return };
    let proxy = proxy_on_localhost();
    let addr = proxy.addr();
    // This client begins its handshake before there is a master.
    let early = redis.cli(addr, &["PING"]);
    proxy.wait_for("the client is held", |c| c.held == 1);
    proxy.set_route(forward_route(1, redis.addr));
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
    assert!(got.stdout[..LARGE_VALUE_BYTES] == value, "the value has changed");
    let counters = proxy.counters();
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
        return skip("the Python environment is missing: run tests/python");
    }
    let Some(redis) = TlsRedis::start() else { return };
    let proxy = proxy_on_localhost();
    proxy.set_route(forward_route(1, redis.addr));
    let output = Command::new(python)
        .arg(root.join("tests/proxy/tls.py"))
        .arg(proxy.addr().port().to_string())
        .args([redis.file("cert.pem"), redis.file("key.pem")])
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    assert!(output.status.success() && output.stdout == b"fine\n", "{}", combined_output(&output));
}

/// The session cannot move, because the proxy cannot read its settings.
#[test]
fn a_change_of_master_cuts_a_tls_session() {
    let Some(redis) = TlsRedis::start() else { return };
    let proxy = proxy_on_localhost();
    proxy.set_route(forward_route(1, redis.addr));
    let mut session = redis.cli(proxy.addr(), &["SUBSCRIBE", "news"]);
    let mut first = [0; 10];
    session.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
    assert_eq!(&first, b"subscribe\n");
    proxy.set_route(Route::Hold);
    let mut rest = String::new();
    session.stdout.as_mut().unwrap().read_to_string(&mut rest).unwrap();
    session.wait().unwrap();
    proxy.wait_for("the session is cut", |c| c.cut_total == 1);
}

#[test]
fn a_client_without_tls_is_closed_by_a_tls_server() {
    let Some(redis) = TlsRedis::start() else { return };
    let proxy = TestProxy::forwarding_with(redis.addr, |settings| {
        // The pool cannot prepare a connection, so it holds the client until `--hold-timeout`.
        if settings.shared_pool {
            set_short_hold_timeout(settings);
        }
    });
    let mut client = proxy.client();
    client.write_all(b"*1\r\n$4\r\nPING\r\n").unwrap();
    let mut reply = Vec::new();
    // The server may send a TLS alert, and then closes or resets the connection.
    let end = client.read_to_end(&mut reply).map_err(|error| error.kind());
    assert!(matches!(end, Ok(_) | Err(ErrorKind::ConnectionReset)), "{end:?}");
    assert!(!reply.starts_with(b"+"), "{reply:?}");
    proxy.wait_for("the client has left", |c| c.clients == 0);
}

/// A request of the proxy would break the handshake. The echo server shows what arrives first.
#[test]
fn the_pool_sends_nothing_before_a_tls_handshake() {
    let proxy = TestProxy::start_with(|settings| settings.shared_pool = true);
    let server = TestServer::echo();
    proxy.set_route(forward_route(1, server.addr));
    let mut client = proxy.client();
    client.write_all(b"\x16\x03\x01").unwrap();
    expect_bytes(&client, b"\x16\x03\x01");
}
