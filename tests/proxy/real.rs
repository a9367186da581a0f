//! A real Redis behind the proxy, with the `redis` crate in front.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use hive_test_support::wait;

use crate::support::*;

/// A Redis on a free port, without persistence; ends with this value and leaves nothing.
struct RedisProcess {
    addr: SocketAddr,
    process: Child,
    dir: PathBuf,
}

impl RedisProcess {
    /// `None`, with a message, if there is no Redis. This is a failure in CI.
    fn start(name: &str) -> Option<RedisProcess> {
        let addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
        let dir = std::env::temp_dir().join(format!("hive-proxy-{}-{name}", std::process::id()));
        let found = ["redis-server", "valkey-server"].into_iter().find(|program| {
            Command::new(program).arg("--version").stdout(Stdio::null()).status().is_ok()
        });
        let Some(program) = found else {
            assert!(std::env::var_os("CI").is_none(), "CI needs redis-server");
            eprintln!("SKIPPED: neither redis-server nor valkey-server is installed");
            return None;
        };
        std::fs::create_dir_all(&dir).unwrap();
        let process = Command::new(program)
            .args(["--bind", "127.0.0.1", "--port", &addr.port().to_string()])
            .args(["--save", "", "--appendonly", "no"])
            .current_dir(&dir)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let redis = RedisProcess { addr, process, dir };
        let client = redis_client(addr);
        wait::until("Redis answers", || client.get_connection().is_ok());
        Some(redis)
    }
}

impl Drop for RedisProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn redis_client(addr: SocketAddr) -> redis::Client {
    redis::Client::open(format!("redis://{addr}/")).unwrap()
}

fn query(connection: &mut redis::Connection, args: &[&str]) -> redis::RedisResult<String> {
    redis::cmd(args[0]).arg(&args[1..]).query(connection)
}

#[test]
fn an_ordinary_client_works_through_a_change_of_master() {
    let Some((first, second)) = RedisProcess::start("first").zip(RedisProcess::start("second"))
    else {
        return;
    };
    let hive = TestProxy::start();
    let ready = redis_client(hive.proxy.addresses()[0]);
    hive.set_route(forward_route(1, first.addr));
    let mut connection = ready.get_connection().unwrap();
    assert_eq!(query(&mut connection, &["SET", "key", "first"]).unwrap(), "OK");

    let value = "x".repeat(1_000_000);
    let mut pipeline = redis::pipe();
    for n in 0..50 {
        pipeline.set(format!("big{n}"), &value).ignore().get(format!("big{n}"));
    }
    let values: Vec<String> = pipeline.query(&mut connection).unwrap();
    assert!(values.len() == 50 && values.iter().all(|got| *got == value));

    hive.set_route(forward_route(2, second.addr));
    assert!(query(&mut connection, &["GET", "key"]).is_err(), "the old session is cut");
    let mut connection = ready.get_connection().unwrap();
    assert_eq!(query(&mut connection, &["SET", "key", "second"]).unwrap(), "OK");
    let mut direct = redis_client(first.addr).get_connection().unwrap();
    assert_eq!(query(&mut direct, &["GET", "key"]).unwrap(), "first");
    let mut direct = redis_client(second.addr).get_connection().unwrap();
    assert_eq!(query(&mut direct, &["GET", "key"]).unwrap(), "second");

    // Its master dies: the session ends, and the next client waits and finally receives an error.
    drop(second);
    assert!(query(&mut connection, &["GET", "key"]).is_err());
    let mut waiting_client = hive.client();
    waiting_client.write_all(b"PING\r\n").unwrap();
    hive.wait_for("held", |c| c.held == 1);
}
