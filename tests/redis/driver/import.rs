//! The end of the writes to a server outside of the hive.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::spawn;

use hive_dataset::import::{OldServer, OldServerAddress};
use hive_election::{RedisAddr, RedisRole};
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, unused_address};
use hive_test_support::wait;

use crate::driver::system_redis;

/// Another node has ended the pause of the writers, and the server has accepted writes as a replica.
#[tokio::test]
async fn a_cutover_that_was_suspended_does_not_hold_writers() {
    let Some(binary) = system_redis() else { return };
    let (old, own) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    own.query(&["REPLICAOF", &old.addr.ip.to_string(), &old.addr.port.to_string()]);
    wait::until_async("its copy is complete", async || own.replication_info().link_up).await;
    let driver = RedisDriverHarness::for_addr(own.addr);
    let address = OldServerAddress::parse(&format!("redis://{}", relay_with_uptime_jump(&old)))
        .expect("an address");
    let mut met =
        OldServer::connect(driver.redis.settings(), &address, None, None).await.expect("a server");
    let reason = met.stop_writes(true).await.expect_err("it took too long");
    assert!(reason.contains("this node was suspended"), "{reason}");
    assert_eq!(old.replication_info().role, RedisRole::Master);
    old.query(&["SET", "key", "value"]);
}

/// Where the server seems to have run for a day more as soon as it was detached.
fn relay_with_uptime_jump(server: &RedisServer) -> RedisAddr {
    let (addr, target) = (unused_address(), server.addr);
    let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
    let detached = Arc::new(AtomicBool::new(false));
    spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect((target.ip, target.port)).expect("the server");
            let mut client_writer = client.try_clone().expect("a clone");
            let mut server_reader = server.try_clone().expect("a clone");
            let (set_detached, is_detached) = (detached.clone(), detached.clone());
            spawn(move || {
                let mut bytes = [0; 4096];
                while let Ok(count @ 1..) = client.read(&mut bytes) {
                    let is_replicaof =
                        bytes[..count].windows(9).any(|window| window == b"REPLICAOF");
                    set_detached.fetch_or(is_replicaof, Ordering::SeqCst);
                    server.write_all(&bytes[..count]).expect("the server reads");
                }
            });
            spawn(move || {
                let mut bytes = [0; 1 << 16];
                while let Ok(count @ 1..) = server_reader.read(&mut bytes) {
                    let reply = &mut bytes[..count];
                    if is_detached.load(Ordering::SeqCst) {
                        add_a_day(reply);
                    }
                    let _ = client_writer.write_all(reply);
                }
            });
        }
    });
    addr
}

/// Changes the uptime in the answer to `INFO`, which keeps its length: the next line has the days.
fn add_a_day(info: &mut [u8]) {
    let position = |text: &[u8]| info.windows(text.len()).position(|it| it == text);
    if let (Some(from), Some(to)) = (position(b"uptime_in_seconds:"), position(b"hz:")) {
        let width = to - from - "uptime_in_seconds:\r\n".len();
        let line = format!("uptime_in_seconds:{:0width$}\r\n", 24 * 3600);
        info[from..to].copy_from_slice(line.as_bytes());
    }
}
