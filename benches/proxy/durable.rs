//! What it costs that a reply waits for a replica: hives with and without `--sync-replicas`,
//! compared with clients that send `WAIT` themselves.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hive_test_support::prerequisites::redis_binary;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::{LocalHive, LocalHiveOptions, PROXY_PORT, REDIS_PORT};

use crate::report::{CPU_REPLICATED, Measurement, P50_HEADLINE, P99, REQUESTS, Report, Sample};
use crate::support::exchange::{self, Exchange, SMALL_VALUE_BYTES};
use crate::support::load::LoadGenerator;
use crate::support::usage;
use crate::systems::Setup;

/// The name in `--rows`.
pub const DURABLE_SCENARIO: &str = "durable";
/// The column with which the others are compared. It gives nearly the same guarantee without a
/// proxy.
pub const BASELINE: &str = "WAIT 1";

/// `--sync-replicas` requires a quorum and a list of members.
const HOSTS: [u8; 3] = [1, 2, 3];
const MEMBER_FLAGS: &str = "--quorum=2 --members=n1,n2,n3";
/// How long a hive may take until its master has both replicas.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Each load's name, connections, pipeline depth, and whether it writes.
const LOADS: [(&str, usize, usize, bool); 6] = [
    ("1 connection, GET", 1, 1, false),
    ("1 connection, SET", 1, 1, true),
    ("50 connections, GET", 50, 1, false),
    ("50 connections, SET", 50, 1, true),
    ("200 connections, SET", 200, 1, true),
    ("50 connections, pipeline 16, SET", 50, 16, true),
];

/// The flags of each hive, and the paths through which it is measured.
const HIVES: [(&str, &[AccessPath]); 3] = [
    (
        "--min-replicas-to-write=1",
        &[
            AccessPath { name: "min-replicas 1", endpoint: Endpoint::Redis, sends_wait: false },
            AccessPath { name: BASELINE, endpoint: Endpoint::Redis, sends_wait: true },
            AccessPath { name: "K=0", endpoint: Endpoint::MasterSidecar, sends_wait: false },
            AccessPath {
                name: "K=0, replica's node",
                endpoint: Endpoint::ReplicaSidecar,
                sends_wait: false,
            },
        ],
    ),
    (
        "--sync-replicas=1",
        &[
            AccessPath { name: "K=1", endpoint: Endpoint::MasterSidecar, sends_wait: false },
            AccessPath {
                name: "K=1, replica's node",
                endpoint: Endpoint::ReplicaSidecar,
                sends_wait: false,
            },
        ],
    ),
    (
        "--sync-replicas=1 --sync-reads=on",
        &[
            AccessPath { name: "K=1, reads", endpoint: Endpoint::MasterSidecar, sends_wait: false },
            AccessPath {
                name: "K=1, reads, replica's node",
                endpoint: Endpoint::ReplicaSidecar,
                sends_wait: false,
            },
        ],
    ),
];

/// How clients reach the master. Each path is a column of the table.
struct AccessPath {
    name: &'static str,
    endpoint: Endpoint,
    /// Whether the client sends `WAIT 1 0` after its writes.
    sends_wait: bool,
}

#[derive(Clone, Copy)]
enum Endpoint {
    /// The master's Redis, without a proxy.
    Redis,
    MasterSidecar,
    ReplicaSidecar,
}

struct RunningHive {
    paths: &'static [AccessPath],
    hive: LocalHive,
    /// The hosts of the master and of one replica.
    master: u8,
    replica: u8,
}

/// Measures every path once in each round. Another hive goes first in each round.
pub fn measure(setup: &Setup, rounds: usize, duration: Duration) -> io::Result<Report> {
    let mut hives = Vec::new();
    for (flags, paths) in HIVES {
        match RunningHive::start(flags, paths, setup)? {
            Ok(running) => hives.push(running),
            Err(reason) => println!("- SKIPPED: {flags}: {reason}"),
        }
    }
    let mut report = Report { threads: setup.threads, ..Report::default() };
    let names = hives.iter().flat_map(|running| running.paths).map(|path| path.name.to_owned());
    report.systems = names.collect();
    for round in 0..rounds {
        for turn in 0..hives.len() {
            let index = (turn + round) % hives.len();
            let running = &mut hives[index];
            for path in running.paths {
                for measurement in running.measure_path(path, duration)? {
                    report.samples.push(Sample {
                        round,
                        system: path.name.to_owned(),
                        measurement,
                    });
                }
            }
        }
        eprintln!("{:3} {DURABLE_SCENARIO}", round + 1);
    }
    Ok(report)
}

impl RunningHive {
    /// Starts the nodes, and waits until the master has both replicas. The inner error means that
    /// this version of the sidecar lacks one of the flags.
    fn start(
        flags: &str,
        paths: &'static [AccessPath],
        setup: &Setup,
    ) -> io::Result<Result<RunningHive, String>> {
        let help = std::process::Command::new(&setup.binary).args(["run", "--help"]).output()?;
        let help = String::from_utf8_lossy(&help.stdout).into_owned();
        let names = flags.split(' ').filter_map(|flag| flag.split('=').next());
        if let Some(unknown) = names.into_iter().find(|name| !help.contains(name)) {
            return Ok(Err(format!("this redis-hive has no {unknown}")));
        }
        let server = redis_binary().map_err(io::Error::other)?;
        let mut options = LocalHiveOptions::new(setup.binary.clone(), server);
        options.sidecar_args = setup.hive_args.clone();
        let args = MEMBER_FLAGS.split(' ').chain(flags.split(' ')).map(str::to_owned);
        options.sidecar_args.extend(args);
        options.sidecar_args.push(format!("--proxy-threads={}", setup.threads));
        let mut hive = LocalHive::new(options)?;
        hive.set_peers(HOSTS);
        for host in HOSTS {
            hive.start_with(host, &[&format!("--member-name=n{host}")], &[])?;
        }
        let is_master = |host: &u8| {
            let addr = |port| std::net::SocketAddr::from((hive.ip(*host), port));
            exchange::info_number(addr(REDIS_PORT), "connected_slaves")
                .is_ok_and(|count| count == 2)
                && Exchange::set(SMALL_VALUE_BYTES).run_once(addr(PROXY_PORT)).is_ok()
        };
        let description = format!("{flags}: a master with two replicas");
        let master =
            wait::try_within(&description, STARTUP_TIMEOUT, || HOSTS.into_iter().find(is_master))
                .map_err(io::Error::other)?;
        let replica = if master == HOSTS[0] { HOSTS[1] } else { HOSTS[0] };
        Ok(Ok(RunningHive { paths, hive, master, replica }))
    }

    fn measure_path(
        &mut self,
        path: &AccessPath,
        duration: Duration,
    ) -> io::Result<Vec<Measurement>> {
        let addr = self.addr(path.endpoint)?;
        let mut measurements = Vec::new();
        for (load, connections, depth, is_write) in LOADS {
            let single = if is_write {
                Exchange::set(SMALL_VALUE_BYTES)
            } else {
                Exchange::get(SMALL_VALUE_BYTES)
            };
            let pipeline = single.pipelined(depth);
            let exchange =
                if path.sends_wait && is_write { pipeline.with_wait() } else { pipeline };
            let mut clients = LoadGenerator::connect(addr, connections)?;
            clients.run_for(&exchange, duration / 8)?;
            let before = self.cpu_seconds()?;
            let mut result = clients.run_for(&exchange, duration)?;
            let after = self.cpu_seconds()?;
            let requests = result.exchanges as f64 * depth as f64;
            let mut add = |metric, value| {
                measurements.push(Measurement { load: load.to_owned(), metric, value });
            };
            add(&REQUESTS, requests / result.seconds);
            add(&P50_HEADLINE, result.quantile(0.5));
            add(&P99, result.quantile(0.99));
            for (metric, (after, before)) in CPU_REPLICATED.iter().zip(after.iter().zip(before)) {
                add(metric, (after - before) / requests * 1e6);
            }
        }
        Ok(measurements)
    }

    fn addr(&mut self, endpoint: Endpoint) -> io::Result<SocketAddr> {
        let (host, port) = match endpoint {
            Endpoint::Redis => (self.master, REDIS_PORT),
            Endpoint::MasterSidecar => (self.master, PROXY_PORT),
            Endpoint::ReplicaSidecar => (self.replica, PROXY_PORT),
        };
        Ok(self.hive.node(host)?.addr(port))
    }

    /// The CPU time so far of the master's Redis, of one replica's Redis, and of all sidecars.
    fn cpu_seconds(&mut self) -> io::Result<[f64; 3]> {
        let mut sidecars = Vec::new();
        let mut redis = [0.0; 2];
        for host in HOSTS {
            let node = self.hive.node(host)?;
            let [server, sidecar] = node.pids()[..] else {
                return Err(io::Error::other(format!("a process of node {host} has ended")));
            };
            sidecars.extend(usage::process_tree(sidecar));
            if host == self.master {
                redis[0] = usage::cpu_seconds(&[server]);
            } else if host == self.replica {
                redis[1] = usage::cpu_seconds(&[server]);
            }
        }
        Ok([redis[0], redis[1], usage::cpu_seconds(&sidecars)])
    }
}
