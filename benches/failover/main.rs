//! A real hive of three nodes: what clients see of faults and switchovers, how soon a new hive
//! accepts writes, and what an idle one costs. See `benches/README.md`.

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
use crate::support::table::{Budget, Metric, print_table};

/// How long a stopping sidecar keeps its clients. The default of 15 s would only prolong the
/// rounds.
const DRAIN_TIMEOUT: &str = "1s";

/// Measures real hives of three nodes.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds of each fault and of starts, and minimum number of idle samples
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Only these: node-killed, redis-killed, hive-killed, hive-terminated, hive-frozen,
    /// node-vanished, switchover, durable, start, idle
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// One more argument for every sidecar, for example --hive-arg=--log-level=debug
    #[arg(long, allow_hyphen_values = true)]
    hive_arg: Vec<String>,
    /// Where the logs of rounds over their budget go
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
    let mut table = Vec::new();
    let faults: Vec<&Fault> = FAULTS.iter().filter(|fault| is_selected(fault.name)).collect();
    if !faults.is_empty() {
        table.extend(measure_outages(&arguments, &faults));
    }
    if is_selected("switchover") {
        table.extend(measure_switchovers(&arguments));
    }
    if is_selected("durable") {
        table.extend(durable::measure_durable(arguments.rounds, arguments.default_options()));
    }
    if is_selected("start") {
        table.extend(measure_startup(&arguments));
    }
    if is_selected("idle") {
        table.extend(measure_idle(&arguments));
    }
    print_table("Real servers, three nodes on one machine", &table);
}

/// The faults alternate, so that other load on the machine affects them equally.
fn measure_outages(arguments: &Arguments, faults: &[&Fault]) -> Vec<Metric> {
    let mut hive =
        TestHive::with_options(3, arguments.short_drain_options()).expect("a Redis server");
    let mut table: Vec<[Metric; 4]> = faults.iter().map(|fault| fault_metrics(fault)).collect();
    for number in 1..=arguments.rounds {
        for (fault, metrics) in faults.iter().zip(&mut table) {
            let round = outage::measure_outage(&mut hive, fault, number);
            let others = millis(round.other_client_outage);
            let own = round.own_client_outage.map(millis);
            let own_text = own.map_or(String::new(), |own| format!(", its own {own:.1} ms"));
            let name = fault.name;
            eprintln!(
                "{number:3} {name:16} others {others:.1} ms{own_text}, errors {}, lost {}",
                round.errors, round.lost_writes
            );
            metrics[0].add(others);
            own.into_iter().for_each(|own| metrics[1].add(own));
            metrics[2].add(round.errors as f64);
            metrics[3].add(round.lost_writes as f64);
            let is_over_budget = (round.errors > 0 && !fault.changes_master())
                || (round.lost_writes > 0 && fault.hands_over())
                || fault.other_client_budget.is_exceeded_by(others)
                || fault
                    .own_client_budget
                    .zip(own)
                    .is_some_and(|(budget, own)| budget.is_exceeded_by(own));
            if is_over_budget {
                save_logs(arguments, &format!("{name}-{number}.log"), &round.logs.render());
            }
        }
    }
    let has_samples = |metric: &Metric| !metric.is_empty();
    table.into_iter().flatten().filter(has_samples).collect()
}

/// The two ways to reconnect alternate.
fn measure_switchovers(arguments: &Arguments) -> Vec<Metric> {
    let mut hive = TestHive::with_options(3, arguments.default_options()).expect("a Redis server");
    let mut table = switchover::SwitchoverMetrics::new();
    for number in 1..=arguments.rounds {
        for (mode, (label, reconnect)) in switchover::RECONNECT_MODES.into_iter().enumerate() {
            let round = switchover::measure_switchover(&mut hive, number, reconnect);
            eprintln!(
                "{number:3} switchover       {label}: worst {:.1} ms, nobody {:.1} ms, before {:.1} \
                 ms, asked {:.1} ms, errors {}, lost {}, copies {}, \"{}\"",
                round.worst_pause,
                round.total_pause,
                round.baseline_gap,
                round.request_time,
                round.errors,
                round.lost_writes,
                round.full_syncs,
                round.response
            );
            if table.add(mode, &round) {
                save_logs(
                    arguments,
                    &format!("switchover-{number}-{mode}.log"),
                    &round.logs.render(),
                );
            }
        }
    }
    table.into_metrics()
}

fn fault_metrics(fault: &Fault) -> [Metric; 4] {
    let description = fault.description;
    let own = Metric::new(format!("{description}: outage, its own clients reconnecting"), "ms", 1);
    let errors = Metric::new(format!("{description}: errors seen through another node"), "", 0);
    let errors = if fault.changes_master() { errors } else { errors.with_budget(Budget::max(0.0)) };
    let lost = Metric::new(format!("{description}: acknowledged writes lost"), "", 0);
    let lost = if fault.hands_over() { lost.with_budget(Budget::max(0.0)) } else { lost };
    [
        Metric::new(format!("{description}: outage through another node"), "ms", 1)
            .with_budget(fault.other_client_budget),
        match fault.own_client_budget {
            Some(budget) => own.with_budget(budget),
            None => own,
        },
        errors,
        lost,
    ]
}

fn save_logs(arguments: &Arguments, name: &str, logs: &str) {
    let path = arguments.out.join(name);
    let written =
        std::fs::create_dir_all(&arguments.out).and_then(|()| std::fs::write(&path, logs));
    match written {
        Ok(()) => eprintln!("    over its budget, logs in {}", path.display()),
        Err(error) => eprintln!("    {}: {error}", path.display()),
    }
}

fn measure_startup(arguments: &Arguments) -> [Metric; 2] {
    let mut table = [
        Metric::new("three empty nodes started: first write", "ms", 0)
            .with_budget(Budget::max(1500.0)),
        Metric::new("three empty nodes started: a write through every proxy", "ms", 0),
    ];
    for number in 1..=arguments.rounds {
        let (first, all) = startup_and_idle::measure_first_write(&arguments.short_drain_options());
        eprintln!("{number:3} start            first {first:?}, every proxy {all:?}");
        table[0].add(millis(first));
        table[1].add(millis(all));
    }
    table
}

fn measure_idle(arguments: &Arguments) -> [Metric; 3] {
    let mut hive =
        TestHive::with_options(3, arguments.short_drain_options()).expect("a Redis server");
    let mut table = [
        Metric::new("idle: CPU of one sidecar", "%", 3).with_budget(Budget::median(0.5)),
        Metric::new("idle: the same by utime + stime", "%", 2).with_budget(Budget::median(0.5)),
        Metric::new("idle: VmRSS of one sidecar", "MiB", 2).with_budget(Budget::max(10.0)),
    ];
    // Each pass gives three samples, one for each sidecar.
    for number in 1..=arguments.rounds.div_ceil(3) {
        for sample in startup_and_idle::sample_idle(&mut hive) {
            eprintln!(
                "{number:3} idle             {:.3} % ({:.2} %), {:.2} MiB",
                sample.scheduler_cpu_percent, sample.tick_cpu_percent, sample.resident_mib
            );
            table[0].add(sample.scheduler_cpu_percent);
            table[1].add(sample.tick_cpu_percent);
            table[2].add(sample.resident_mib);
        }
    }
    table
}
