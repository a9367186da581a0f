//! A real Redis behind the proxy, with the `redis` crate in front.

use std::io::Write;
use std::net::SocketAddr;

use hive_test_support::prerequisites::find_redis;
use hive_test_support::redis_server::RedisServer;

use crate::support::*;

fn redis_client(addr: SocketAddr) -> redis::Client {
    redis::Client::open(format!("redis://{addr}/")).unwrap()
}

fn query(connection: &mut redis::Connection, args: &[&str]) -> redis::RedisResult<String> {
    redis::cmd(args[0]).arg(&args[1..]).query(connection)
}

#[test]
fn an_ordinary_client_works_through_a_change_of_master() {
    let Some(binary) = find_redis() else { return };
    let [first, second] = [(); 2].map(|()| RedisServer::start(&binary, &["--save", ""]));
    let hive = TestProxy::start();
    let ready = redis_client(hive.proxy.addresses()[0]);
    hive.set_route(forward_route(1, first.socket_addr()));
    let mut connection = ready.get_connection().unwrap();
    assert_eq!(query(&mut connection, &["SET", "key", "first"]).unwrap(), "OK");

    let value = "x".repeat(1_000_000);
    let mut pipeline = redis::pipe();
    for n in 0..50 {
        pipeline.set(format!("big{n}"), &value).ignore().get(format!("big{n}"));
    }
    let values: Vec<String> = pipeline.query(&mut connection).unwrap();
    assert!(values.len() == 50 && values.iter().all(|got| *got == value));

    hive.set_route(forward_route(2, second.socket_addr()));
    assert!(query(&mut connection, &["GET", "key"]).is_err(), "the old session is cut");
    let mut connection = ready.get_connection().unwrap();
    assert_eq!(query(&mut connection, &["SET", "key", "second"]).unwrap(), "OK");
    let mut direct = redis_client(first.socket_addr()).get_connection().unwrap();
    assert_eq!(query(&mut direct, &["GET", "key"]).unwrap(), "first");
    let mut direct = redis_client(second.socket_addr()).get_connection().unwrap();
    assert_eq!(query(&mut direct, &["GET", "key"]).unwrap(), "second");

    // Its master dies: the session ends, and the next client waits and finally receives an error.
    drop(second);
    assert!(query(&mut connection, &["GET", "key"]).is_err());
    let mut waiting_client = hive.client();
    waiting_client.write_all(b"PING\r\n").unwrap();
    hive.wait_for("held", |c| c.held == 1);
}
