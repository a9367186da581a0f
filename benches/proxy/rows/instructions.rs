//! Instructions of a sidecar's proxy thread outside the kernel, counted by callgrind. Other programs on the machine hardly change them.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use super::small::MANY_CLIENTS;
use super::{LoadResults, RunParams};
use crate::load::LoadGenerator;
use crate::report::{INSTRUCTIONS, Measurement};
use crate::systems::System;
use crate::talk::{Exchange, SMALL_VALUE_BYTES};

/// Runs the sidecar under callgrind for these loads.
pub fn instructions(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let dir = std::path::absolute(&params.out_dir)?.join(format!("{}.callgrind", system.name));
    // It has the files of the last round.
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir)?;
    let wrapper = dir.join("redis-hive");
    let program = system.replace_program(wrapper.clone())?;
    let (program_text, out) = (program.display(), dir.join("out"));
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

/// Gives callgrind a command.
fn send_callgrind_command(pid: u32, command: &str) -> io::Result<()> {
    let output = Command::new("vgdb").args([&format!("--pid={pid}"), command]).output()?;
    let failure = || io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned());
    output.status.success().then_some(()).ok_or_else(failure)
}

/// The dump with this number has a file for each thread.
fn busiest_thread_instructions(dir: &Path, dump: u32) -> io::Result<f64> {
    let count = |thread: u32| {
        let text = fs::read_to_string(dir.join(format!("out.{dump}-{thread:02}"))).ok()?;
        text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<f64>().ok())
    };
    let max = (1..100).filter_map(count).reduce(f64::max);
    max.ok_or_else(|| io::Error::other("callgrind counted nothing"))
}
