//! Instructions of a sidecar's proxy thread outside the kernel, counted by callgrind. Other programs on the machine hardly change them.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use super::small::MANY;
use super::{Scale, Sheet};
use crate::load::Load;
use crate::report::{Finding, INSTRUCTIONS};
use crate::systems::System;
use crate::talk::{Exchange, SMALL};

/// Runs the sidecar under callgrind for these loads.
pub fn instructions(scale: &Scale, system: &mut System) -> io::Result<Vec<Finding>> {
    let dir = std::path::absolute(&scale.out)?.join(format!("{}.callgrind", system.name));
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
    let findings = system.restart().and_then(|()| loads(system, &dir));
    system.replace_program(program)?;
    system.restart().and(findings)
}

fn loads(system: &mut System, dir: &Path) -> io::Result<Vec<Finding>> {
    let loads = [
        ("1 connection, GET", 1, Exchange::get(SMALL)),
        ("50 connections, GET", MANY, Exchange::get(SMALL)),
        ("50 connections, SET", MANY, Exchange::set(SMALL)),
        ("pipeline 16, GET", MANY, Exchange::get(SMALL).pipelined(16)),
    ];
    let pid = system.processes().first().copied().unwrap_or_default();
    let mut findings = Vec::new();
    for (dump, (name, connections, exchange)) in (1..).zip(loads) {
        let mut load = Load::connect(system.addr, connections)?;
        load.run_times(&exchange, 500)?;
        order(pid, "zero")?;
        let requests = load.run_times(&exchange, 5_000)?.exchanges * exchange.requests;
        order(pid, "dump")?;
        let each = of_busiest_thread(dir, dump)? / requests as f64;
        findings
            .extend(Sheet::of(format!("instructions: {name}")).add(&INSTRUCTIONS, each).findings);
    }
    Ok(findings)
}

/// Gives callgrind a command.
fn order(pid: u32, command: &str) -> io::Result<()> {
    let output = Command::new("vgdb").args([&format!("--pid={pid}"), command]).output()?;
    let failure = || io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned());
    output.status.success().then_some(()).ok_or_else(failure)
}

/// The dump with this number has a file for each thread.
fn of_busiest_thread(dir: &Path, dump: u32) -> io::Result<f64> {
    let count = |thread: u32| {
        let text = fs::read_to_string(dir.join(format!("out.{dump}-{thread:02}"))).ok()?;
        text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<f64>().ok())
    };
    let most = (1..100).filter_map(count).reduce(f64::max);
    most.ok_or_else(|| io::Error::other("callgrind counted nothing"))
}
