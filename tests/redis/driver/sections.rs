//! Which sections of `INFO` are asked for, and how long they may be.

use std::io::{Read, Write};
use std::net::TcpListener;

use hive_election::{Input, RedisOrder, RedisState, Target};
use hive_test_support::prerequisites::{find_server, installed_servers};
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, unused_address};

/// Waits until the server has answered `INFO` this often.
async fn wait_for_info_replies(driver: &mut RedisDriverHarness, count: usize) {
    driver.drain_inputs();
    for _ in 0..count {
        let state = driver.expect("an answer", |input| match input {
            Input::LocalRedis(state) => Some(*state),
            _ => None,
        });
        let state = state.await;
        assert!(matches!(state, RedisState::Up(_)), "{state:?}");
    }
}

#[tokio::test]
async fn most_answers_have_only_what_is_needed() {
    for (name, binary) in installed_servers() {
        let server = RedisServer::fenced(&binary);
        let mut driver = RedisDriverHarness::for_addr(server.addr);
        driver.expect_up("the server", |_| true).await;
        server.query(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
        wait_for_info_replies(&mut driver, 10).await;
        let log = format!("{:?}", server.query(&["SLOWLOG", "GET", "100"]));
        let (all, some) = (log.matches("INFO").count(), log.matches("keyspace").count());
        let expected = if name == "redis-6.2" { 0 } else { all / 2 };
        assert!(all >= 9 && some >= expected && some < all, "{name}: {some} of {all}");
        assert!(name != "redis-6.2" || some == 0, "{name} takes one section only");
    }
}

/// Redis 6.2 has a line for every error code that a script has ever returned.
#[tokio::test]
async fn an_info_of_several_megabytes_leaves_redis_usable() {
    let Some(binary) = find_server("redis-6.2") else { return };
    let server = RedisServer::master(&binary);
    server.query(&["SET", "key", "value"]);
    let mut client = server.client();
    for round in 0..60 {
        let mut errors = redis::pipe();
        for number in 0..1_000 {
            let error = format!("CODE{round:012}{number:012} of a script");
            errors.cmd("EVAL").arg("return redis.error_reply(ARGV[1])").arg(0).arg(error);
        }
        errors.exec(&mut client).expect_err("errors");
    }
    assert!(server.info().len() > 2 << 20, "{} bytes", server.info().len());
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    // The number of keys comes after the errors.
    let replication = driver.expect_up("the server", |it| it.keys == 1).await;
    assert_eq!(replication.replid, server.replication_info().replid);
    driver.redis.send_order(1, Target::Local, replication.run_id, RedisOrder::Detach);
    assert!(driver.expect_order_result(1).await.expect("an order is executed").is_detached());
}

/// Other products claim to be a recent Redis, too.
#[tokio::test]
async fn a_server_that_refuses_several_sections_is_asked_for_all() {
    let addr = unused_address();
    let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
    std::thread::spawn(move || {
        let info = include_str!("../../corpus/info/master");
        let full_reply = format!("${}\r\n{info}\r\n", info.len());
        for mut stream in listener.incoming().flatten() {
            let full_reply = full_reply.clone();
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(count @ 1..) = stream.read(&mut buffer) {
                    let request = String::from_utf8_lossy(&buffer[..count]);
                    // Several commands may come at once.
                    let replies = request.split("\r\n*").map(|command| match command {
                        command if command.contains("keyspace") => "-ERR syntax error\r\n",
                        command if command.contains("INFO") => &full_reply,
                        _ => "+OK\r\n",
                    });
                    let reply: String = replies.collect();
                    if stream.write_all(reply.as_bytes()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    let mut driver = RedisDriverHarness::for_addr(addr);
    driver.expect_up("the server", |_| true).await;
    wait_for_info_replies(&mut driver, 10).await;
}
