//! What people see of the clients of `redis-hive proxy`, which share connections.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;

use hive_test_support::hive::TestHive;
use hive_test_support::process::exe;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{http, wait};
use serde_json::Value;

use super::beside::AppProxyProcess;

/// The clients as `redis-hive clients` lists them.
fn app_proxy_clients(http: &str) -> Vec<Value> {
    let mut command = Command::new(exe());
    let out = command.args(["clients", "--json", "--http", http]).output().expect("it runs");
    let text = [out.stdout, out.stderr].concat();
    let answer: Value = serde_json::from_slice(&text)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&text)));
    answer["clients"].as_array().expect("a list").clone()
}

#[test]
fn the_clients_of_an_application_are_seen() {
    let Some(hive) = TestHive::with_nodes(1) else { return };
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|it| it.local_addr());
    let addr: SocketAddr = free.expect("a free port");
    let port = addr.port().to_string();
    let app_proxy =
        AppProxyProcess::start(&hive, &["--pool-mode", "shared", "--http-listen", &port]);
    let mut clients: Vec<redis::Connection> =
        (0..20).map(|_| hive.connect(app_proxy.addr).expect("a client")).collect();
    for client in &mut clients {
        redis::cmd("CLIENT").arg("SETNAME").arg("cart").exec(client).expect("a name");
        redis::cmd("INCR").arg("n").exec(client).expect("a write");
    }
    let get = |path: &str| http::get(addr, path, TIMEOUT).expect("an answer");
    assert_eq!(get("/livez"), (200, "ok\n".to_owned()));
    assert_eq!(get("/status").0, 404);
    let (_, metrics) = get("/metrics");
    let requests = "redis_hive_proxy_requests_total{endpoint=\"write\"} ";
    let count = metrics.lines().find_map(|line| line.strip_prefix(requests)?.parse().ok());
    assert!(count.is_some_and(|count: u64| count >= 40), "{metrics}");
    let shared = |all: &[Value]| {
        let is_one = |it: &&Value| it["name"] == "cart" && it["connection"] == "shared";
        all.iter().filter(is_one).count()
    };
    let all = app_proxy_clients(&addr.to_string());
    assert_eq!(shared(&all), 20, "{all:?}");
    // The other connections are those of the node, and of this test.
    let connected = hive.info_counter(1, "connected_clients");
    assert!(connected < 20, "{connected} connections to the master");
    redis::cmd("MULTI").exec(&mut clients[0]).expect("a transaction");
    wait::until("it has its own connection", || {
        shared(&app_proxy_clients(&addr.to_string())) == 19
    });
}
