//! Which sections of `INFO` are asked for, and how long they may be.

use std::io::{Read, Write};
use std::net::TcpListener;

use hive_election::{Input, RedisOrder, RedisView, Target};

use crate::driver::support::room::Room;
use crate::driver::support::servers;
use crate::driver::support::servers::{Server, unused_address};

/// Waits until the server has answered `INFO` this often.
async fn answers(room: &mut Room, count: usize) {
    room.clear();
    for _ in 0..count {
        let view = room.expect("an answer", |input| match input {
            Input::Redis(view) => Some(*view),
            _ => None,
        });
        let view = view.await;
        assert!(matches!(view, RedisView::Up(_)), "{view:?}");
    }
}

#[tokio::test]
async fn most_answers_have_only_what_is_needed() {
    for (name, binary) in servers::all() {
        let server = Server::fenced(&binary);
        let mut room = Room::at(server.addr);
        room.up("the server", |_| true).await;
        server.ask(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
        answers(&mut room, 10).await;
        let log = format!("{:?}", server.ask(&["SLOWLOG", "GET", "100"]));
        let (all, some) = (log.matches("INFO").count(), log.matches("keyspace").count());
        let expected = if name == "redis-6.2" { 0 } else { all / 2 };
        assert!(all >= 9 && some >= expected && some < all, "{name}: {some} of {all}");
        assert!(name != "redis-6.2" || some == 0, "{name} takes one section only");
    }
}

/// Redis 6.2 has a line for every error code that a script has ever returned.
#[tokio::test]
async fn an_info_of_several_megabytes_leaves_redis_usable() {
    let Some(binary) = servers::binary("redis-6.2") else { return };
    let server = Server::master(&binary);
    server.ask(&["SET", "key", "value"]);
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
    let mut room = Room::at(server.addr);
    // The number of keys comes after the errors.
    let passport = room.up("the server", |it| it.keys == 1).await;
    assert_eq!(passport.replid, server.passport().replid);
    room.redis.order(1, Target::Own, passport.run_id, RedisOrder::Park);
    assert!(room.done(1).await.expect("an order is executed").parked());
}

/// Other products claim to be a recent Redis, too.
#[tokio::test]
async fn a_server_that_refuses_several_sections_is_asked_for_all() {
    let addr = unused_address();
    let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
    std::thread::spawn(move || {
        let info = include_str!("../../corpus/info/master");
        let whole = format!("${}\r\n{info}\r\n", info.len());
        for mut stream in listener.incoming().flatten() {
            let whole = whole.clone();
            std::thread::spawn(move || {
                let mut heard = [0; 4096];
                while let Ok(count @ 1..) = stream.read(&mut heard) {
                    let asked = String::from_utf8_lossy(&heard[..count]);
                    // Several commands may come at once.
                    let answers = asked.split("\r\n*").map(|command| match command {
                        command if command.contains("keyspace") => "-ERR syntax error\r\n",
                        command if command.contains("INFO") => &whole,
                        _ => "+OK\r\n",
                    });
                    let answer: String = answers.collect();
                    if stream.write_all(answer.as_bytes()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    let mut room = Room::at(addr);
    room.up("the server", |_| true).await;
    answers(&mut room, 10).await;
}
