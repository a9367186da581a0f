//! Confirmed writes between nodes that are 0.5 ms apart. Each node has a network namespace, and
//! `delay.py` delays the packets between them. The clients reach every node without a delay.
//!
//! The difference between SET and GET is the cost of the confirmation. The difference between the
//! GETs at the two nodes is the real round trip, including the time in that script.

use std::io;
use std::path::Path;
use std::time::Duration;

use hive_local::nodes::{PROXY_PORT, REDIS_PORT};
use hive_local::process::ChildProcess;
use hive_test_support::chaos::hive::{ChaosHive, HiveSettings};
use hive_test_support::chaos::membership::Membership;
use hive_test_support::chaos::network::node_ip;
use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::process::built_exe;
use hive_test_support::servers::server_path;
use hive_test_support::wait;

use crate::durable::{AccessPath, BASELINE, Load, STARTUP_TIMEOUT, is_ready_master, measure_paths};
use crate::report::Report;
use crate::systems::Setup;

/// The name in `--rows`.
pub const DELAY_SCENARIO: &str = "delay";
/// The delay of each packet between two nodes.
const DELAY_MICROS: &str = "500";
/// A GET takes the path of a write that waits for no replica.
const LOADS: [Load; 6] = [
    ("0.5 ms between nodes, 1 connection, GET", 1, 1, false),
    ("0.5 ms between nodes, 1 connection, SET", 1, 1, true),
    ("0.5 ms between nodes, 4 connections, GET", 4, 1, false),
    ("0.5 ms between nodes, 4 connections, SET", 4, 1, true),
    ("0.5 ms between nodes, 50 connections, GET", 50, 1, false),
    ("0.5 ms between nodes, 50 connections, SET", 50, 1, true),
];

pub fn measure(setup: &Setup, rounds: usize, duration: Duration) -> io::Result<Report> {
    // Anywhere else, the links and addresses of the nodes would be added to the machine's network.
    if std::env::var_os("HIVE_BENCH_INSIDE").is_none() {
        return Err(io::Error::other(
            "the row `delay` needs the namespaces of `benches/run proxy`",
        ));
    }
    let mut sidecar_args = setup.hive_args.clone();
    sidecar_args.push(format!("--proxy-threads={}", setup.threads));
    let server = server_path("hive").map_err(io::Error::other)?;
    let settings = HiveSettings {
        server,
        sidecar_args,
        uses_shared_pool: |_| false,
        tls: false,
        volumes: None,
    };
    let dir = temp_dir();
    let mut dedicated = ChaosHive::new(settings, dir.to_owned())?;
    let mut shared = dedicated.second_site()?;
    shared.settings.uses_shared_pool = |_| true;

    let (mut paths, mut delays) = (Vec::new(), Vec::new());
    for (name, hive) in [("K=1", &mut dedicated), ("K=1, shared", &mut shared)] {
        let hosts = Vec::from_iter((hive.network.next_host()..).take(3));
        hive.membership =
            Membership { data: hosts.clone(), sync_replicas: 1, ..Membership::default() };
        hosts.iter().try_for_each(|_| hive.add().map(drop))?;
        delays.push(start_delay(&hosts, &dir.join(format!("delay-{}.log", hosts[0])))?);
        let find_master = || hosts.iter().copied().find(|host| is_ready_master(node_ip(*host)));
        let master = wait::try_within("a master with two replicas", STARTUP_TIMEOUT, find_master)
            .map_err(io::Error::other)?;
        let replica = if master == hosts[0] { hosts[1] } else { hosts[0] };
        let path = |name: &str, host, port| AccessPath {
            name: name.to_owned(),
            addr: (node_ip(host), port).into(),
            loads: &LOADS,
            pids: Vec::new(),
        };
        if paths.is_empty() {
            paths.push(path(BASELINE, master, REDIS_PORT));
        }
        paths.push(path(name, master, PROXY_PORT));
        paths.push(path(&format!("{name}, replica's node"), replica, PROXY_PORT));
    }
    measure_paths(&paths, setup, rounds, duration)
}

/// Starts `delay.py` for these hosts, and waits until their packets pass through it.
fn start_delay(hosts: &[u8], log: &Path) -> io::Result<ChildProcess> {
    let script = repo_root().join("benches/proxy/delay.py").display().to_string();
    let nodes = hosts.iter().map(|host| format!("n{host}={}", node_ip(*host)));
    let args = ["python3".to_owned(), script, DELAY_MICROS.to_owned()].into_iter().chain(nodes);
    let process = ChildProcess::start(&built_exe(), Path::new("env"), args, log.to_owned())?;
    wait::try_within("delay.py has set its routes", wait::TIMEOUT, || {
        let output = std::fs::read_to_string(log).unwrap_or_default();
        if output.contains("ready") { Ok(()) } else { Err(output) }
    })
    .map_err(io::Error::other)?;
    Ok(process)
}
