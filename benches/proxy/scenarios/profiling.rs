//! System calls per request, counted by strace, and instructions per request, counted by callgrind.
//! Other load on the machine hardly changes these numbers.
//!
//! With many clients, a shared request needs two system calls: one receives it, and one sends its
//! reply. Redis needs the same two for a direct client, and they are most of its CPU time. So
//! sharing moves this work from Redis to the sidecar, and adds one hop. More throughput needs fewer
//! system calls, for example with `io_uring`, which container runtimes block by default.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{fs, io};

use hive_test_support::process::{built_exe, exe};
use rustix::process::{Pid, Signal};

use super::throughput::{BULK_CONNECTIONS, MANY_CLIENTS, VALUE_SIZES};
use super::{LoadResults, RunParams};
use crate::report::{INSTRUCTIONS, Measurement, SYSCALLS};
use crate::support::exchange::{Exchange, SMALL_VALUE_BYTES};
use crate::support::load::LoadGenerator;
use crate::systems::System;

/// Counts the calls of the proxy, or of Redis if there is none. strace is slow, so the loads are
/// short.
pub fn syscalls(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let [(medium, medium_bytes), (large, large_bytes)] = VALUE_SIZES;
    let bulk = BULK_CONNECTIONS;
    let loads = [
        ("1 connection, GET".to_owned(), 1, 1000, Exchange::get(SMALL_VALUE_BYTES)),
        ("50 connections, GET".to_owned(), MANY_CLIENTS, 3000, Exchange::get(SMALL_VALUE_BYTES)),
        (format!("{medium}, GET"), bulk, 320, Exchange::get(medium_bytes)),
        (format!("{medium}, SET"), bulk, 320, Exchange::set(medium_bytes)),
        (format!("{large}, GET"), bulk, 64, Exchange::get(large_bytes)),
        (format!("{large}, SET"), bulk, 64, Exchange::set(large_bytes)),
    ];
    fs::create_dir_all(&params.out_dir)?;
    let mut measurements = Vec::new();
    for (name, connections, times, exchange) in loads {
        let file = format!("{} {name}.calls", system.name).replace(", ", "-").replace(' ', "-");
        let file = params.out_dir.join(file);
        let pids = if system.is_proxy() { system.processes() } else { vec![system.redis_pid] };
        let per_request =
            syscalls_per_request(&pids, system.addr, connections, times, &exchange, &file)?;
        measurements.extend(
            LoadResults::new(format!("system calls: {name}"))
                .add(&SYSCALLS, per_request)
                .measurements,
        );
    }
    Ok(measurements)
}

/// Counts the calls of these processes while clients use `addr`. strace writes its table to `file`.
pub fn syscalls_per_request(
    pids: &[u32],
    addr: SocketAddr,
    connections: usize,
    times: u64,
    exchange: &Exchange,
    file: &Path,
) -> io::Result<f64> {
    let mut load = LoadGenerator::connect(addr, connections)?;
    load.run_times(exchange, times / 8)?;
    let mut strace = Strace::attach(pids, file)?;
    let result = load.run_times(exchange, times)?;
    strace.detach()?;
    Ok(total_calls(&fs::read_to_string(file)?)? / result.exchanges as f64)
}

/// Restarts the sidecar under callgrind, and counts the instructions of its proxy thread.
pub fn instructions(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let dir = std::path::absolute(&params.out_dir)?.join(format!("{}.callgrind", system.name));
    // The folder may still have the files of the previous round.
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir)?;
    let wrapper = dir.join("redis-hive");
    let program = system.replace_program(wrapper.clone())?;
    // The program of a release crashes under valgrind, unlike the one that `cargo bench` builds.
    let counted = if program == exe() { built_exe() } else { program.clone() };
    let (program_text, out) = (counted.display(), dir.join("out"));
    let callgrind = "valgrind --tool=callgrind --separate-threads=yes --fair-sched=yes";
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = run ] || exec '{program_text}' \"$@\"\n\
         exec {callgrind} --callgrind-out-file='{}' '{program_text}' \"$@\"\n",
        out.display()
    );
    fs::write(&wrapper, script)?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    let measurements = system.restart().and_then(|()| count_instructions(system, &dir));
    system.replace_program(program)?;
    system.restart().and(measurements)
}

fn count_instructions(system: &mut System, dir: &Path) -> io::Result<Vec<Measurement>> {
    let loads = [
        ("1 connection, GET", 1, Exchange::get(SMALL_VALUE_BYTES)),
        ("50 connections, GET", MANY_CLIENTS, Exchange::get(SMALL_VALUE_BYTES)),
        ("50 connections, SET", MANY_CLIENTS, Exchange::set(SMALL_VALUE_BYTES)),
        ("pipeline 16, GET", MANY_CLIENTS, Exchange::get(SMALL_VALUE_BYTES).pipelined(16)),
    ];
    let pid = system.processes().first().copied().unwrap_or_default();
    let mut measurements = Vec::new();
    for (dump, (name, connections, exchange)) in (1..).zip(loads) {
        let mut load = LoadGenerator::connect(system.addr, connections)?;
        load.run_times(&exchange, 500)?;
        send_callgrind_command(pid, "zero")?;
        let requests = load.run_times(&exchange, 5_000)?.exchanges * exchange.request_count;
        send_callgrind_command(pid, "dump")?;
        let per_request = busiest_thread_instructions(dir, dump)? / requests as f64;
        measurements.extend(
            LoadResults::new(format!("instructions: {name}"))
                .add(&INSTRUCTIONS, per_request)
                .measurements,
        );
    }
    Ok(measurements)
}

fn send_callgrind_command(pid: u32, command: &str) -> io::Result<()> {
    let output = Command::new("vgdb").args([&format!("--pid={pid}"), command]).output()?;
    let failure = || io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned());
    output.status.success().then_some(()).ok_or_else(failure)
}

/// A dump has one file for each thread. The proxy's thread is the busiest.
fn busiest_thread_instructions(dir: &Path, dump: u32) -> io::Result<f64> {
    let count = |thread: u32| {
        let text = fs::read_to_string(dir.join(format!("out.{dump}-{thread:02}"))).ok()?;
        text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<f64>().ok())
    };
    let max = (1..100).filter_map(count).reduce(f64::max);
    max.ok_or_else(|| io::Error::other("callgrind counted nothing"))
}

/// A running `strace -c`. Dropping it detaches it.
struct Strace(Child);

impl Strace {
    /// Attaches to these processes and all their threads. strace writes its table to `file` when it
    /// detaches.
    fn attach(pids: &[u32], file: &Path) -> io::Result<Strace> {
        let mut command = Command::new("strace");
        command.args(["-c", "-f", "-o"]).arg(file);
        for pid in pids {
            command.args(["-p", &pid.to_string()]);
        }
        let mut child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let stderr = child.stderr.take();
        let mut strace = Strace(child);
        let mut lines = BufReader::new(stderr.ok_or(io::ErrorKind::BrokenPipe)?).lines();
        for _ in pids {
            match lines.next().transpose()? {
                Some(line) if line.contains(" attached") => {}
                other => {
                    strace.detach()?;
                    return Err(io::Error::other(format!("strace: {other:?}")));
                }
            }
        }
        // strace would block if nothing read the rest of its output.
        std::thread::spawn(move || lines.for_each(drop));
        Ok(strace)
    }

    fn detach(&mut self) -> io::Result<()> {
        if self.0.try_wait()?.is_none() {
            rustix::process::kill_process(Pid::from_child(&self.0), Signal::INT)?;
            self.0.wait()?;
        }
        Ok(())
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        let _ = self.detach();
    }
}

/// The total number of calls in a table of `strace -c`.
fn total_calls(table: &str) -> io::Result<f64> {
    let mut lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let total = lines.find(|columns| columns.last() == Some(&"total"));
    let calls = total.and_then(|columns| columns.get(3)?.parse().ok());
    calls.ok_or_else(|| io::Error::other("strace counted nothing"))
}
