//! What a small request costs in system calls.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::process::Command;

use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::has_program;
use hive_test_support::wait::TIMEOUT;

use crate::support::*;

const ROUND_TRIPS: u32 = 1_000;
/// System calls besides the requests: the start and end of the session, and a timer.
const OVERHEAD_SYSCALLS: u32 = 40;

/// Two waits, two receives, two sends: no call that finds nothing, none to wake another thread.
#[test]
fn a_small_round_trip_takes_six() {
    if !has_program("strace") {
        return;
    }
    let server = TestServer::start(|mut stream| {
        let mut buffer = [0; 64];
        while matches!(stream.read(&mut buffer), Ok(1..)) {
            if stream.write_all(b"+PONG\r\n").is_err() {
                return;
            }
        }
    });
    let dir = temp_dir();
    let trace = dir.join("trace");
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-e", "signal=none", "-o"]).arg(&trace);
    let mut child = ChildTest::start(&mut strace, "syscalls::child_under_strace", server.addr);
    let mut client = child.client();
    let worker = child.read_number("worker=") as u32;
    for _ in 0..ROUND_TRIPS {
        client.write_all(b"PING\r\n").unwrap();
        expect_bytes(&client, b"+PONG\r\n");
    }
    child.assert_success();
    let text = std::fs::read_to_string(&trace).unwrap();

    let calls = count_syscalls(&text, worker);
    let count = |name: &str| calls.get(name).copied().unwrap_or_default();
    for name in ["epoll_wait", "recvfrom", "sendto"] {
        let right = 2 * ROUND_TRIPS..=2 * ROUND_TRIPS + OVERHEAD_SYSCALLS;
        assert!(right.contains(&count(name)), "{name}: {calls:?}");
    }
    let all: u32 = calls.values().sum();
    assert!(all <= 6 * ROUND_TRIPS + 4 * OVERHEAD_SYSCALLS, "{calls:?}");
    assert!(count("futex") <= OVERHEAD_SYSCALLS, "{calls:?}");
    let would_block =
        text.lines().filter(|line| is_from_thread(line, worker) && line.contains("EAGAIN")).count();
    assert!(would_block <= 4, "{would_block} calls in vain");
}

/// The other side of [`a_small_round_trip_takes_six`]; does nothing by itself.
#[test]
#[ignore = "a part of another test"]
fn child_under_strace() {
    let Ok(master) = std::env::var("HIVE_TEST_MASTER") else { return };
    let hive = TestProxy::start_with(|settings| {
        (settings.threads, settings.needs_refresh, settings.shared_pool) = (1, true, false);
    });
    hive.proxy.refresh_gate(boot_time() + TIMEOUT);
    hive.set_route(forward_route(1, master.parse().unwrap()));
    println!("\nport={}", hive.proxy.addresses()[0].port());
    let named = |task: &std::fs::DirEntry| {
        let name = std::fs::read_to_string(task.path().join("comm"));
        name.is_ok_and(|name| name.trim() == "hive-proxy-0")
    };
    let mut tasks = std::fs::read_dir("/proc/self/task").unwrap().map_while(Result::ok);
    let worker = tasks.find(named).expect("the worker's thread");
    println!("worker={}", worker.file_name().to_str().unwrap());
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    drop(hive);
}

/// How often this thread made each call.
fn count_syscalls(trace: &str, thread: u32) -> BTreeMap<&str, u32> {
    let mut calls = BTreeMap::new();
    for line in
        trace.lines().filter(|line| is_from_thread(line, thread) && !line.contains(" resumed>"))
    {
        let call = line.split_whitespace().nth(1).and_then(|rest| rest.split('(').next());
        *calls.entry(call.unwrap_or_default()).or_default() += 1;
    }
    calls
}

fn is_from_thread(line: &str, thread: u32) -> bool {
    line.split_whitespace().next().is_some_and(|first| first.parse() == Ok(thread))
}
