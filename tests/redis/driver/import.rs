//! The end of the writes to a server outside of the hive.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::spawn;

use hive_dataset::import::source::OldAddress;
use hive_election::{RedisAddr, RedisRole};

use crate::driver::support::room::{Room, soon};
use crate::driver::support::servers::{Server, unused_address};
use crate::driver::system;

/// Another node has ended the pause of the writers, and the server has accepted writes as a replica.
#[tokio::test]
async fn a_cutover_that_was_suspended_does_not_hold_writers() {
    let Some(binary) = system() else { return };
    let (old, own) = (Server::master(&binary), Server::fenced(&binary));
    own.ask(&["REPLICAOF", &old.addr.ip.to_string(), &old.addr.port.to_string()]);
    soon("its copy is complete", || own.passport().link_up.then_some(())).await;
    let room = Room::at(own.addr);
    let address = OldAddress::parse(&format!("redis://{}", suspended(&old))).expect("an address");
    let mut met = hive_dataset::import::source::meet(&room.redis.loader(), &address, None, None)
        .await
        .expect("a server");
    let why = met.end_writes(true).await.expect_err("it took too long");
    assert!(why.contains("this node was suspended"), "{why}");
    assert_eq!(old.passport().role, RedisRole::Master);
    old.ask(&["SET", "key", "value"]);
}

/// Where the server seems to have run for a day more as soon as it was detached.
fn suspended(server: &Server) -> RedisAddr {
    let (addr, target) = (unused_address(), server.addr);
    let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
    let detached = Arc::new(AtomicBool::new(false));
    spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect((target.ip, target.port)).expect("the server");
            let mut back = client.try_clone().expect("a clone");
            let mut answers = server.try_clone().expect("a clone");
            let (sees, seen) = (detached.clone(), detached.clone());
            spawn(move || {
                let mut bytes = [0; 4096];
                while let Ok(count @ 1..) = client.read(&mut bytes) {
                    let order = bytes[..count].windows(9).any(|word| word == b"REPLICAOF");
                    sees.fetch_or(order, Ordering::SeqCst);
                    server.write_all(&bytes[..count]).expect("the server reads");
                }
            });
            spawn(move || {
                let mut bytes = [0; 1 << 16];
                while let Ok(count @ 1..) = answers.read(&mut bytes) {
                    let answer = &mut bytes[..count];
                    if seen.load(Ordering::SeqCst) {
                        add_a_day(answer);
                    }
                    let _ = back.write_all(answer);
                }
            });
        }
    });
    addr
}

/// Changes the uptime in the answer to `INFO`, which keeps its length: the next line has the days.
fn add_a_day(info: &mut [u8]) {
    let at = |text: &[u8]| info.windows(text.len()).position(|it| it == text);
    if let (Some(from), Some(to)) = (at(b"uptime_in_seconds:"), at(b"hz:")) {
        let width = to - from - "uptime_in_seconds:\r\n".len();
        let line = format!("uptime_in_seconds:{:0width$}\r\n", 24 * 3600);
        info[from..to].copy_from_slice(line.as_bytes());
    }
}
