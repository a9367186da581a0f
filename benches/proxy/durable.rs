//! What it costs that a reply waits for a replica: hives with and without `--sync-replicas`,
//! compared with clients that send `WAIT` themselves, and with the least that markers can cost.
//!
//! `benches/run proxy 7 --threads 2 --span 200 --rows durable,calls --peers hive`
//!
//! Clients write small values over 1, 50 and 500 connections, and over 50 connections with 16
//! requests at a time. Reads are measured separately. All hives have three nodes, `--quorum 2` and
//! `--members`. `--also` adds a hive with `--sync-replicas 1`.
//!
//! | column | the clients connect to | a reply means |
//! |---|---|---|
//! | `min-replicas 1` | the master's Redis with `min-replicas-to-write 1`, as is usual with Sentinel | the master has the write; a replica was connected a moment ago |
//! | `WAIT 1` | the same Redis; each client sends `WAIT 1 0` behind its write or pipeline | a replica has the write |
//! | `K=0` | the sidecar beside this Redis | as `min-replicas 1` |
//! | `bare` | a relay beside this Redis that does the least that markers allow (`bare_durable.rs`) | a replica has the write |
//! | `K=1` | the sidecar of the master in a hive with `--sync-replicas 1` | a replica has the write, and no election forgets it |
//! | `K=1, shared`, `K=1, reads` | the same with `--pool-mode shared`, or with `--sync-reads` | the same |
//! | `..., replica's node` | the sidecar beside a replica, which forwards to the master | the same |
//!
//! Ratios compare each column with `WAIT 1` in the same round. CPU time is shown for the master's
//! Redis, for one replica's Redis, and for all three sidecars together. `bare` has no election, so
//! its distance from `K=1, shared` is what the sidecars could gain at most.
//!
//! With the row `calls`, strace counts the system calls of all three sidecars for a write of one
//! client.
//!
//! On two cores the limit is CPU time in the kernel, which the clients, three servers and three
//! sidecars share. With a connection for each client even `K=0` stays below `WAIT 1`, because each
//! request crosses two more sockets. A marker also wakes every server and every sidecar. Fewer
//! markers would raise the throughput here, but make replies wait longer where nodes have their own
//! machines.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hive_local::nodes::{LocalHive, LocalHiveOptions, PROXY_PORT, REDIS_PORT};
use hive_local::process::ChildProcess;
use hive_test_support::process::built_exe;
use hive_test_support::servers::server_path;
use hive_test_support::wait;

use crate::bare_durable::{CONFIRM_FLAG, RELAY_FLAG};
use crate::report::{CPU_REPLICATED, Measurement, P50, P99, REQUESTS, Report, SYSCALLS, Sample};
use crate::scenarios::syscalls_per_request;
use crate::support::exchange::{self, Exchange, SMALL_VALUE_BYTES};
use crate::support::load::LoadGenerator;
use crate::support::usage;
use crate::systems::{BARE, Setup};

/// The name in `--rows`.
pub const DURABLE_SCENARIO: &str = "durable";
/// The column with which the others are compared. It gives nearly the same guarantee without a
/// proxy.
pub const BASELINE: &str = "WAIT 1";

/// `--sync-replicas` requires a quorum and a list of members.
const HOSTS: [u8; 3] = [1, 2, 3];
const MEMBER_FLAGS: [&str; 2] = ["--quorum=2", "--members=n1,n2,n3"];
/// How long a hive may take until its master has both replicas.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Where the bare relay listens for clients, and for confirmations.
const BARE_PORTS: [u16; 2] = [7100, 7101];
/// How many writes strace counts.
const TRACED_WRITES: u64 = 2000;

/// A load's name, connections, pipeline depth, and whether it writes.
pub type Load = (&'static str, usize, usize, bool);

/// The bare relay only serves the first three.
const LOADS: [Load; 6] = [
    ("1 connection, SET", 1, 1, true),
    ("50 connections, SET", 50, 1, true),
    ("500 connections, SET", 500, 1, true),
    ("50 connections, pipeline 16, SET", 50, 16, true),
    ("1 connection, GET", 1, 1, false),
    ("50 connections, GET", 50, 1, false),
];

/// The name and the flags of each hive with `--sync-replicas`.
const DURABLE_HIVES: [(&str, &[&str]); 3] =
    [("K=1", &[]), ("K=1, shared", &["--pool-mode=shared"]), ("K=1, reads", &["--sync-reads=on"])];

/// One way in which clients reach a master: a column of the table.
#[derive(Clone)]
pub struct AccessPath {
    pub name: String,
    pub addr: SocketAddr,
    pub loads: &'static [Load],
    /// The processes for each of [`CPU_REPLICATED`]. Without any, CPU time is not measured.
    pub pids: Vec<Vec<u32>>,
}

/// Measures on loopback. `also` has further hives as `NAME=[BINARY][,ARGUMENT...]`. With a
/// `calls_dir`, system calls are counted too, and strace writes its tables there.
pub fn measure(
    setup: &Setup,
    also: &[String],
    (rounds, duration): (usize, Duration),
    calls_dir: Option<&Path>,
) -> io::Result<Report> {
    let mut plain = RunningHive::start(&setup.binary, &["--min-replicas-to-write=1"], setup)?;
    let mut paths = Vec::new();
    for name in ["min-replicas 1", BASELINE] {
        paths.push(plain.path(name, plain.master, REDIS_PORT)?);
    }
    paths.extend(plain.node_paths("K=0")?);
    let (bare_path, _relays) = plain.start_bare()?;
    paths.push(bare_path);

    let own = DURABLE_HIVES.map(|(name, flags)| (name, setup.binary.clone(), flags.to_vec()));
    let others = also.iter().filter_map(|also| also.split_once('=')).map(|(name, command)| {
        let mut args = command.split(',');
        let binary = args.next().filter(|binary| !binary.is_empty());
        (name, binary.map_or_else(|| setup.binary.clone(), PathBuf::from), args.collect())
    });
    let mut hives = Vec::new();
    for (name, binary, mut flags) in own.into_iter().chain(others) {
        flags.push("--sync-replicas=1");
        let mut hive = RunningHive::start(&binary, &flags, setup)?;
        paths.extend(hive.node_paths(name)?);
        hives.push(hive);
    }

    let mut report = measure_paths(&paths, setup, rounds, duration)?;
    if let Some(dir) = calls_dir {
        std::fs::create_dir_all(dir)?;
        for path in paths.iter().filter(|path| path.addr.port() != REDIS_PORT) {
            let file = dir.join(format!("{}.calls", path.name.replace([',', ' ', '\''], "-")));
            let (pids, set) = (&path.pids[2], Exchange::set(SMALL_VALUE_BYTES));
            let value = syscalls_per_request(pids, path.addr, 1, TRACED_WRITES, &set, &file)?;
            let measurement = Measurement { load: LOADS[0].0.to_owned(), metric: &SYSCALLS, value };
            report.samples.push(Sample { round: 0, system: path.name.clone(), measurement });
        }
    }
    Ok(report)
}

/// In each round, measures one load after the other on every path, so that the figures of a ratio
/// are close in time. Another path goes first in each round.
pub fn measure_paths(
    paths: &[AccessPath],
    setup: &Setup,
    rounds: usize,
    duration: Duration,
) -> io::Result<Report> {
    let systems = paths.iter().map(|path| path.name.clone()).collect();
    let mut report = Report { threads: setup.threads, systems, ..Report::default() };
    for round in 0..rounds {
        for index in 0..LOADS.len() {
            for path in paths.iter().cycle().skip(round).take(paths.len()) {
                let Some(load) = path.loads.get(index) else { continue };
                let sample = |measurement| Sample { round, system: path.name.clone(), measurement };
                report.samples.extend(path.measure(*load, duration)?.into_iter().map(sample));
            }
        }
        eprintln!("{:3} of {rounds} rounds", round + 1);
    }
    Ok(report)
}

impl AccessPath {
    fn measure(&self, load: Load, duration: Duration) -> io::Result<Vec<Measurement>> {
        let (name, connections, depth, is_write) = load;
        let single = if is_write { Exchange::set } else { Exchange::get };
        let pipeline = single(SMALL_VALUE_BYTES).pipelined(depth);
        let sends_wait = is_write && self.name == BASELINE;
        let exchange = if sends_wait { pipeline.with_wait() } else { pipeline };
        let cpu_seconds = || Vec::from_iter(self.pids.iter().map(|pids| usage::cpu_seconds(pids)));

        let mut clients = LoadGenerator::connect(self.addr, connections)?;
        clients.run_for(&exchange, duration / 8)?;
        let before = cpu_seconds();
        let mut result = clients.run_for(&exchange, duration)?;
        let requests = result.exchanges as f64 * depth as f64;
        let cpu = cpu_seconds().into_iter().zip(before).map(|(after, before)| after - before);
        let mut values = vec![
            (&REQUESTS, requests / result.seconds),
            (&P50, result.quantile(0.5)),
            (&P99, result.quantile(0.99)),
        ];
        values.extend(CPU_REPLICATED.iter().zip(cpu.map(|seconds| seconds / requests * 1e6)));
        let measurement = |(metric, value)| Measurement { load: name.to_owned(), metric, value };
        Ok(values.into_iter().map(measurement).collect())
    }
}

/// Whether the Redis at this address is a master with two replicas, and its node accepts a write.
pub fn is_ready_master(ip: std::net::Ipv4Addr) -> bool {
    let replicas = exchange::info_number((ip, REDIS_PORT).into(), "connected_slaves");
    replicas.is_ok_and(|count| count == 2)
        && Exchange::set(SMALL_VALUE_BYTES).run_once((ip, PROXY_PORT).into()).is_ok()
}

struct RunningHive {
    hive: LocalHive,
    master: u8,
    replicas: Vec<u8>,
}

impl RunningHive {
    /// Starts the nodes, and waits until the master has both replicas.
    fn start(binary: &Path, flags: &[&str], setup: &Setup) -> io::Result<RunningHive> {
        let server = server_path("hive").map_err(io::Error::other)?;
        let mut options = LocalHiveOptions::new(binary.to_owned(), server);
        options.sidecar_args = setup.hive_args.clone();
        options.sidecar_args.extend(MEMBER_FLAGS.iter().chain(flags).map(|it| (*it).to_owned()));
        options.sidecar_args.push(format!("--proxy-threads={}", setup.threads));
        let mut hive = LocalHive::new(options)?;
        hive.set_peers(HOSTS);
        for host in HOSTS {
            hive.start_with(host, &[&format!("--member-name=n{host}")], &[])?;
        }
        let description = format!("{flags:?}: a master with two replicas");
        let find_master = || HOSTS.into_iter().find(|host| is_ready_master(hive.ip(*host)));
        let master = wait::try_within(&description, STARTUP_TIMEOUT, find_master)
            .map_err(io::Error::other)?;
        let replicas = HOSTS.into_iter().filter(|host| *host != master).collect();
        Ok(RunningHive { hive, master, replicas })
    }

    /// The paths through the master's node and through a replica's node.
    fn node_paths(&mut self, name: &str) -> io::Result<[AccessPath; 2]> {
        Ok([
            self.path(name, self.master, PROXY_PORT)?,
            self.path(&format!("{name}, replica's node"), self.replicas[0], PROXY_PORT)?,
        ])
    }

    fn path(&mut self, name: &str, host: u8, port: u16) -> io::Result<AccessPath> {
        let mut pids = vec![Vec::new(); 3];
        for other in HOSTS {
            let [server, sidecar] = self.hive.node(other)?.pids()[..] else {
                return Err(io::Error::other(format!("a process of node {other} has ended")));
            };
            pids[0].extend((other == self.master).then_some(server));
            pids[1].extend((other == self.replicas[0]).then_some(server));
            pids[2].extend(usage::process_tree(sidecar));
        }
        let addr = (self.hive.ip(host), port).into();
        Ok(AccessPath { name: name.to_owned(), addr, loads: &LOADS, pids })
    }

    /// Starts the bare relay beside the master, and a process that confirms beside each replica.
    fn start_bare(&mut self) -> io::Result<(AccessPath, Vec<ChildProcess>)> {
        let mut path = self.path(BARE, self.master, BARE_PORTS[0])?;
        let addr = |host, port| SocketAddr::from((self.hive.ip(host), port)).to_string();
        let [listen, acks] = BARE_PORTS.map(|port| addr(self.master, port));
        let mut commands =
            vec![vec![RELAY_FLAG.to_owned(), listen, addr(self.master, REDIS_PORT), acks.clone()]];
        for replica in &self.replicas {
            commands.push(vec![CONFIRM_FLAG.to_owned(), addr(*replica, REDIS_PORT), acks.clone()]);
        }
        let (guard, program) = (built_exe(), std::env::current_exe()?);
        let mut processes = Vec::new();
        for (index, args) in commands.into_iter().enumerate() {
            let log = self.hive.dir().join(format!("bare-{index}.log"));
            processes.push(ChildProcess::start(&guard, &program, args, log)?);
        }
        let write = || Exchange::set(SMALL_VALUE_BYTES).run_once(path.addr);
        wait::try_within("the bare relay serves", wait::TIMEOUT, write)
            .map_err(io::Error::other)?;
        path.pids[2] = processes.iter().flat_map(|it| usage::process_tree(it.id())).collect();
        path.loads = &LOADS[..3];
        Ok((path, processes))
    }
}
