//! Others knock: hives of another name or protocol, noise, and crowds that say nothing.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use hive_test_support::hive::{Agreement, TestHive, http_code};
use hive_test_support::keys::{assert_all_have_keys, missing_keys_at, write_keys};
use hive_test_support::writer::Writer;
use hive_test_support::{process, wait};
use redis_hive::cli::dev::nodes::{HTTP_PORT, PEER_PORT, PROXY_PORT, READ_PORT};

/// What happens to a hive of three while somebody misbehaves: nothing.
#[track_caller]
fn assert_undisturbed(
    hive: &mut TestHive,
    before: Agreement,
    misbehave: impl FnOnce(&mut TestHive),
) {
    let writers: Vec<Writer> = (1..=3)
        .map(|host| Writer::start_slow(hive, &format!("by{host}"), &[hive.write_addr(host)]))
        .collect();
    misbehave(hive);
    // A fourth node may run that belongs to another hive.
    wait::until("all is as before", || {
        hive.agreement(&[1, 2, 3]).filter(|now| now.is_unchanged_from(before))
    });
    for host in 1..=3 {
        assert_eq!(http_code(hive.ip(host), "/livez"), 200, "node {host}");
    }
    let mut keys = Vec::new();
    for writer in writers {
        writer.wait_for(20);
        let written = writer.stop();
        written.assert_no_errors();
        keys.extend(written.acked);
    }
    assert_eq!(missing_keys_at(hive, hive.write_addr(1), &keys), [""; 0]);
}

/// A hive of another name behind the same DNS: the two never mix, and each says so.
#[test]
fn a_hive_of_another_name() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    assert_undisturbed(&mut hive, before, |hive| {
        hive.start_with(4, &["--name", "another"], &[]).expect("start");
        wait::until("the stranger says why it waits", || {
            let log = hive.sidecar_log(4);
            log.lines().any(|l| l.contains("WARN") && l.contains("--name"))
        });
        wait::until("its Redis has started", || hive.info_field(4, "role"));
        wait::holds_for("it follows and leads nobody", Duration::from_secs(3), || {
            let role = hive.status_text(4, "/role");
            role != "leader"
                && role != "follower"
                && hive.info_field(4, "role").as_deref() == Some("slave")
        });
    });
    assert_eq!(hive.info_field(before.master, "connected_slaves").as_deref(), Some("2"));
}

/// A peer that speaks a protocol of the future is told off, once, and costs nobody anything.
#[test]
fn a_peer_of_another_protocol_version() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    assert_undisturbed(&mut hive, before, |hive| {
        let addr = SocketAddr::from((hive.ip(1), PEER_PORT));
        for _ in 0..20 {
            let mut peer = TcpStream::connect(addr).expect("connect");
            // Magic, major version 250, hello, 16 bytes of a body nobody here can know.
            let _ = peer.write_all(b"RH\xfa\x01\0\0\0\x100123456789abcdef");
            assert!(is_closed_within(&mut peer, Duration::from_secs(5)), "the link stays open");
        }
        wait::until("the version is named in the log", || {
            let log = hive.sidecar_log(1);
            log.lines().any(|l| l.contains("250"))
        });
        let lines = hive.sidecar_log(1).lines().filter(|l| l.contains("250")).count();
        assert!(lines <= 20, "{lines} lines for 20 strangers");
    });
}

/// Ten megabytes of noise on every port of one node.
#[test]
fn ten_megabytes_of_random_bytes_on_every_port() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 100, 2);
    assert_undisturbed(&mut hive, before, |hive| {
        for port in [PROXY_PORT, READ_PORT, PEER_PORT, HTTP_PORT] {
            send_random_bytes(SocketAddr::from((hive.ip(before.leader), port)));
        }
    });
    assert_all_have_keys(&mut hive, 1, &keys);
}

/// Sends all of it, over as many connections as it takes, for at most half a minute.
fn send_random_bytes(addr: SocketAddr) {
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    let mut noise = vec![0_u8; 64 * 1024];
    let mut remaining: usize = 10 << 20;
    let deadline = Instant::now() + Duration::from_secs(30);
    while remaining > 0 {
        assert!(Instant::now() < deadline, "{addr} takes no bytes: {remaining} are left");
        let Ok(mut stream) = TcpStream::connect_timeout(&addr, Duration::from_secs(2)) else {
            panic!("{addr} is gone")
        };
        stream.set_write_timeout(Some(Duration::from_secs(2))).expect("timeout");
        while remaining > 0 {
            for byte in &mut noise {
                seed ^= seed << 13;
                seed ^= seed >> 7;
                seed ^= seed << 17;
                *byte = seed.to_le_bytes()[0];
            }
            let len = remaining.min(noise.len());
            match stream.write(&noise[..len]) {
                Ok(sent) => remaining -= sent,
                Err(_) => break,
            }
        }
    }
}

/// A thousand connections that send nothing, on each port of one node at once.
#[test]
fn a_thousand_connections_that_send_nothing() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    // They are more than the usual 1024.
    process::raise_open_files();
    let before = hive.wait_until_stable();
    assert_undisturbed(&mut hive, before, |hive| {
        let connect = |port| {
            let addr = SocketAddr::from((hive.ip(before.leader), port));
            TcpStream::connect_timeout(&addr, Duration::from_secs(2))
                .unwrap_or_else(|e| panic!("a connection to {addr}: {e}"))
        };
        let ports = [PROXY_PORT, READ_PORT, PEER_PORT, HTTP_PORT];
        let idle_connections: Vec<TcpStream> =
            ports.into_iter().cycle().take(4_000).map(connect).collect();
        // On a busy machine an answer may come late, but none says anything else.
        wait::holds_for("nothing changes", Duration::from_secs(2), || {
            hive.agreement(&[1, 2, 3]).is_none_or(|now| now.is_unchanged_from(before))
        });
        hive.assert_stable_as(before);
        drop(idle_connections);
    });
}

fn is_closed_within(stream: &mut TcpStream, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    let mut buffer = [0_u8; 4096];
    while Instant::now() < deadline {
        stream.set_read_timeout(Some(Duration::from_millis(200))).expect("timeout");
        match stream.read(&mut buffer) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(_) => return true,
        }
    }
    false
}
