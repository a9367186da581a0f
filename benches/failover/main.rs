//! A real hive of three nodes: what clients see of faults and switchovers, how soon a new hive
//! accepts writes, and what an idle one costs.
//!
//! The nodes run with default timings on loopback addresses. Every round starts with a healthy hive
//! without keys, in which the leader's Redis is the master. It breaks the leader's node, waits until
//! the other two agree on another leader, looks for every acknowledged key, and restarts the node.
//!
//! One client (`support/writer.rs`) uses another node and reconnects there; the errors are its
//! errors. A second client uses the node that breaks and then another one, as behind a Service.
//! SIGSTOP only resembles a lost machine, because the kernel still acknowledges packets and accepts
//! connections. `benches/sentinel` and `benches/beside` cut the network instead.
//!
//! A slow round leaves its gaps, its errors and the logs of all nodes in `--out`.

mod durable;
mod outage;
mod round;
mod startup_and_idle;
#[path = "../support/mod.rs"]
mod support;
mod switchover;

use std::path::PathBuf;

use clap::Parser;
use hive_test_support::hive::{HiveOptions, TestHive};
use outage::{FAULTS, Fault};

use crate::support::millis;
use crate::support::table::Table;

/// How long a stopping sidecar keeps its clients. The default of 15 s would only prolong the
/// rounds.
const DRAIN_TIMEOUT: &str = "1s";

/// The columns of the tables.
const OUTAGE: &str = "write outage, ms";
const OWN_OUTAGE: &str = "for clients of that node, ms";
const ERRORS: &str = "errors";
const LOST: &str = "writes lost";

/// Measures real hives of three nodes.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds of each fault and of starts
    #[arg(long, default_value_t = 11)]
    rounds: usize,
    /// Only these: node-killed, redis-killed, hive-killed, hive-terminated, hive-frozen,
    /// node-vanished, switchover, durable, start, idle
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// One more argument for every sidecar, for example --hive-arg=--log-level=debug
    #[arg(long, allow_hyphen_values = true)]
    hive_arg: Vec<String>,
    /// Where the logs of slow rounds go
    #[arg(long, default_value = "benches/out")]
    out: PathBuf,
}

impl Arguments {
    /// Default settings, except for `--hive-arg`.
    fn default_options(&self) -> impl Fn(&mut HiveOptions) {
        let extra = self.hive_arg.clone();
        move |options: &mut HiveOptions| options.sidecar_args.extend(extra.iter().cloned())
    }

    fn short_drain_options(&self) -> impl Fn(&mut HiveOptions) {
        let defaults = self.default_options();
        move |options: &mut HiveOptions| {
            options.sidecar_args.extend(["--drain-timeout".to_owned(), DRAIN_TIMEOUT.to_owned()]);
            defaults(options);
        }
    }
}

fn main() {
    let arguments: Arguments = support::parse_arguments("failover");
    let known =
        FAULTS.iter().map(|fault| fault.name).chain(["switchover", "durable", "start", "idle"]);
    support::check_selection("--only", &arguments.only, &known.collect::<Vec<_>>());
    let is_selected = |name: &str| support::is_selected(&arguments.only, name);
    let mut table = Table::new("on the master's node");
    let faults: Vec<&Fault> = FAULTS.iter().filter(|fault| is_selected(fault.name)).collect();
    if !faults.is_empty() {
        measure_outages(&arguments, &faults, &mut table);
    }
    if is_selected("switchover") {
        measure_switchovers(&arguments, &mut table);
    }
    if is_selected("durable") {
        durable::measure_durable(arguments.rounds, arguments.default_options(), &mut table);
    }
    if is_selected("start") {
        measure_startup(&arguments, &mut table);
    }
    table.print();
    if is_selected("idle") {
        measure_idle(&arguments).print();
    }
}

/// The faults alternate, so that other load on the machine affects them equally.
fn measure_outages(arguments: &Arguments, faults: &[&Fault], table: &mut Table) {
    let mut hive =
        TestHive::with_options(3, arguments.short_drain_options()).expect("a Redis server");
    for number in 1..=arguments.rounds {
        for fault in faults {
            let round = outage::measure_outage(&mut hive, fault, number);
            let others = millis(round.other_client_outage);
            let own = round.own_client_outage.map(millis);
            let own_text = own.map_or(String::new(), |own| format!(", its own {own:.1} ms"));
            let (name, row) = (fault.name, fault.description);
            eprintln!(
                "{number:3} {name:16} others {others:.1} ms{own_text}, errors {}, lost {}",
                round.errors, round.lost_writes
            );
            table.add(row, OUTAGE, others);
            own.into_iter().for_each(|own| table.add(row, OWN_OUTAGE, own));
            table.count(row, ERRORS, round.errors);
            table.count(row, LOST, round.lost_writes);
            let is_unexpected = (round.errors > 0 && !fault.changes_master())
                || (round.lost_writes > 0 && fault.hands_over())
                || others.max(own.unwrap_or(0.0)) > fault.slow_millis;
            if is_unexpected {
                save_logs(arguments, &format!("{name}-{number}.log"), &round.logs.render());
            }
        }
    }
}

fn measure_switchovers(arguments: &Arguments, table: &mut Table) {
    let mut hive = TestHive::with_options(3, arguments.default_options()).expect("a Redis server");
    let row = "`switchover`, slowest of 10 writers";
    for number in 1..=arguments.rounds {
        let round = switchover::measure_switchover(&mut hive, number);
        let switchover::SwitchoverResult { pause, errors, lost_writes, full_syncs, .. } = round;
        eprintln!(
            "{number:3} switchover       {pause:.1} ms, errors {errors}, lost {lost_writes}, \
             full syncs {full_syncs}"
        );
        table.add(row, OUTAGE, pause);
        table.count(row, ERRORS, errors);
        table.count(row, LOST, lost_writes);
        if pause > outage::SLOW_SWITCHOVER_MILLIS || errors + lost_writes > 0 || full_syncs > 0 {
            save_logs(arguments, &format!("switchover-{number}.log"), &round.logs.render());
        }
    }
}

fn save_logs(arguments: &Arguments, name: &str, logs: &str) {
    let path = arguments.out.join(name);
    let written =
        std::fs::create_dir_all(&arguments.out).and_then(|()| std::fs::write(&path, logs));
    match written {
        Ok(()) => eprintln!("    logs in {}", path.display()),
        Err(error) => eprintln!("    {}: {error}", path.display()),
    }
}

fn measure_startup(arguments: &Arguments, table: &mut Table) {
    for number in 1..=arguments.rounds {
        let first = startup_and_idle::measure_first_write(&arguments.short_drain_options());
        eprintln!("{number:3} start            {first:?}");
        table.add("for comparison: three empty nodes start", OUTAGE, millis(first));
    }
}

fn measure_idle(arguments: &Arguments) -> Table {
    let mut hive =
        TestHive::with_options(3, arguments.short_drain_options()).expect("a Redis server");
    let mut table = Table::new("a sidecar at rest");
    // A pass is long, and gives a sample of each sidecar.
    for _ in 0..arguments.rounds.div_ceil(6) {
        for (cpu_percent, resident_mib) in startup_and_idle::sample_idle(&mut hive) {
            table.add("in a hive of three", "% of a CPU", cpu_percent);
            table.add("in a hive of three", "resident memory, MiB", resident_mib);
        }
    }
    table
}
