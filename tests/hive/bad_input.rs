//! Invalid flags end the program with a clear message. Foreign nodes, random bytes and idle
//! connections on the ports of a node disturb no client. `unusable_redis.rs` has bad servers.

use std::ffi::OsStr;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, io};

use hive_local::nodes::{HTTP_PORT, PEER_PORT, PROXY_PORT, READ_PORT};
use hive_local::process::ChildProcess;
use hive_test_support::files::temp_dir;
use hive_test_support::hive::http_code;
use hive_test_support::keys::assert_has_keys;
use hive_test_support::process::{exe, raise_open_files};
use hive_test_support::rng::Rng;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;

use crate::helpers::commands::CliOutput;
use crate::helpers::hive::{Hive, SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG};
use crate::helpers::problems::read_status;

/// Runs `redis-hive` with these arguments, and fails the test if it does not exit by itself.
#[track_caller]
fn run_to_exit<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> CliOutput {
    let dir = temp_dir();
    let mut process =
        ChildProcess::start(&exe(), &exe(), args, dir.join("output")).expect("the program exists");
    let status = process.wait(TIMEOUT).expect("the program exits");
    CliOutput { code: status.code(), text: fs::read_to_string(process.log()).expect("the output") }
}

#[test]
fn an_unknown_flag_is_named() {
    let output = run_to_exit(["run", "--service=x.", "--no-such-flag"]);
    assert!(output.code == Some(64) && output.text.contains("--no-such-flag"), "{output:?}");
}

#[test]
fn all_conflicting_flags_are_named_at_once() {
    let args =
        "run --service=x. --advertise=127.0.0.1 --heartbeat=2s --peer-timeout=1s --proxy-port=6391";
    let output = run_to_exit(args.split(' '));
    assert_eq!(output.code, Some(64), "{output:?}");
    for flag in ["--heartbeat", "--peer-timeout", "--proxy-port", "--http-port"] {
        assert!(output.text.contains(flag), "{flag} is not named: {output:?}");
    }
}

#[test]
fn a_port_in_use_is_named() {
    let Some(mut hive) = Hive::with_nodes(1) else { return };
    let _listener = TcpListener::bind(hive.write_addr(2)).expect("the port is free");
    let output = run_to_exit(hive.sidecar_args(hive.ip(2)));
    assert!(output.code.is_some_and(|code| code != 0), "{output:?}");
    assert!(output.text.contains(&PROXY_PORT.to_string()), "{output:?}");
    assert!(!output.text.contains("panicked"), "{output:?}");
    hive.wait_until_stable();
}

/// Runs `disturb` with the leader of three nodes, while clients write through all of them. The
/// leader must stay, and no client may notice anything.
#[track_caller]
fn assert_undisturbed_by(disturb: impl FnOnce(&mut Hive, u8)) {
    // With a long timeout, a node that stopped sending heartbeats would not be noticed.
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let before = hive.wait_until_stable();
    let writers = [1, 2, 3]
        .map(|host| Writer::start_slow(&hive, &format!("through{host}"), &[hive.write_addr(host)]));
    disturb(&mut hive, before.leader);
    // A fourth node of another hive may run, so the three are named.
    wait::until("the leader is the same", || {
        hive.agreement(&[1, 2, 3]).filter(|now| now.is_unchanged_from(before))
    });
    for (host, writer) in (1..).zip(writers) {
        assert_eq!(http_code(hive.ip(host), "/livez"), 200, "node {host}");
        writer.wait_for(20);
        let written = writer.stop();
        written.assert_no_errors();
        assert_has_keys(&hive, 1, &[1, 2, 3], &written.acked);
    }
}

/// DNS lists the node, but it never joins, and logs why.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_with_another_name_stays_outside() {
    assert_undisturbed_by(|hive, leader| {
        hive.start_with(4, &["--name=another"], &[]);
        wait::until("node 4 warns about --name", || {
            hive.sidecar_log(4).lines().any(|line| line.contains("WARN") && line.contains("--name"))
        });
        wait::until("its Redis has started", || hive.info_field(4, "role"));
        let duration = SHORT_PEER_TIMEOUT + Duration::from_secs(2);
        wait::holds_for("node 4 neither follows nor leads", duration, || {
            read_status(hive, 4).leader.is_none()
                && hive.info_field(4, "role").as_deref() == Some("slave")
        });
        assert_eq!(hive.info_counter(leader, "connected_slaves"), 2);
    });
}

#[test]
fn a_peer_with_another_protocol_version_is_disconnected_and_logged() {
    const ATTEMPTS: usize = 20;
    assert_undisturbed_by(|hive, leader| {
        for _ in 0..ATTEMPTS {
            let mut peer = TcpStream::connect((hive.ip(leader), PEER_PORT)).expect("a listener");
            peer.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
            // The magic bytes, the major version 250, a hello, and 16 bytes of an unknown body.
            let _ = peer.write_all(b"RH\xfa\x01\0\0\0\x100123456789abcdef");
            let end = peer.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
            assert_ne!(end, Err(io::ErrorKind::WouldBlock), "the connection stays open");
        }
        let lines = wait::until("the log names the version", || {
            let log = hive.sidecar_log(leader);
            let problems = log.lines().filter_map(|line| line.split_once("peer_port_problem"));
            Some(problems.filter(|(_, fields)| fields.contains("250")).count()).filter(|n| *n > 0)
        });
        assert!(lines <= ATTEMPTS, "{lines} lines for {ATTEMPTS} connections");
    });
}

const NODE_PORTS: [u16; 4] = [PROXY_PORT, READ_PORT, PEER_PORT, HTTP_PORT];

#[test]
#[ignore = "a part of `tests/run all`"]
fn ten_megabytes_of_random_bytes_on_every_port() {
    let mut rng = Rng::new(1);
    let noise: Vec<u8> = (0..(10 << 20) / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    assert_undisturbed_by(|hive, leader| {
        for port in NODE_PORTS {
            send_over_any_connections((hive.ip(leader), port).into(), &noise);
        }
    });
}

/// Sends all bytes, and opens a new connection whenever the node closes one or stops reading.
fn send_over_any_connections(addr: SocketAddr, mut bytes: &[u8]) {
    wait::within(&format!("{addr} has taken all bytes"), 3 * TIMEOUT, || {
        let mut stream = TcpStream::connect_timeout(&addr, TIMEOUT).expect("the node listens");
        stream.set_write_timeout(Some(Duration::from_secs(2))).expect("a live socket");
        while let Ok(sent @ 1..) = stream.write(bytes) {
            bytes = &bytes[sent..];
        }
        bytes.is_empty()
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_thousand_idle_connections_on_every_port() {
    raise_open_files();
    assert_undisturbed_by(|hive, leader| {
        let connect = |port| {
            let addr = SocketAddr::from((hive.ip(leader), port));
            TcpStream::connect_timeout(&addr, TIMEOUT).expect("the node accepts connections")
        };
        let _idle: Vec<TcpStream> =
            NODE_PORTS.into_iter().cycle().take(4_000).map(connect).collect();
        let duration = SHORT_PEER_TIMEOUT + Duration::from_secs(1);
        wait::holds_for("the leader stays", duration, || {
            hive.agreement(&[1, 2, 3]).is_none_or(|now| now.leader == leader)
        });
        assert_eq!(hive.wait_until_stable().leader, leader);
    });
}
