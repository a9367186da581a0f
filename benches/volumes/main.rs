//! What `--persistence aof` costs, and how long a hive with volumes takes to return. All three nodes
//! have their files in `TMPDIR`, which should be on a real disk. 1000 MB need 6 GB of memory and
//! 12 GB of disk.
//!
//! - `writes`: 50 clients send `SET` to the master's Redis and through its node. In the persistent
//!   mode the direct clients add `WAITAOF 1 1`, which waits for the AOFs of the master and a replica.
//!   A confirmed write also waits until both nodes have synced their records, which lets the right
//!   disk win after an outage.
//! - `start`: all nodes of a hive with `everysec` are killed. The previous master starts when the
//!   others have loaded their AOFs, and the times run from then. Only the first size is measured.
//! - `restart`: all nodes of a hive in the persistent mode are stopped by SIGTERM and start together,
//!   on each server. An AOF allows no partial sync, so the first write waits until a replica has a
//!   full sync in its AOF. Redis loads the received file and then rewrites its AOF. Valkey 9.1 makes
//!   that file the base of its AOF, if `repl-diskless-load` is `disabled` and `aof-use-rdb-preamble`
//!   is `yes`. The progress shows the number of rewrites.

#[path = "../support/mod.rs"]
mod support;

use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clap::Parser;
use hive_local::nodes::NodePart;
use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::redis_server::send;
use hive_test_support::servers::find_server;
use hive_test_support::wait;

use crate::support::exchange::{Exchange, SMALL_VALUE_BYTES};
use crate::support::load::LoadGenerator;
use crate::support::table::Table;

const HOSTS: [u8; 3] = [1, 2, 3];
const CLIENTS: usize = 50;
/// The size of the values with which a hive is filled.
const VALUE_BYTES: u64 = 1000;
/// How long a hive may take to load, copy and rewrite a large data set.
const LARGE_TIMEOUT: Duration = Duration::from_secs(600);
/// The columns of the table of restarts.
const LOADED: &str = "AOFs loaded, s";
const FIRST_WRITE: &str = "first write, s";

type BenchResult<T> = Result<T, Box<dyn Error>>;

/// Measures hives of three nodes with volumes. Their files are in TMPDIR.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds of each row
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Only these: writes, start, restart
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Servers that tests/servers installs; only `restart` uses more than the first
    #[arg(long, value_delimiter = ',', default_value = "hive,cluster")]
    servers: Vec<String>,
    /// Duration of each measurement of throughput
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// The sizes of the data in the rows `start` and `restart`
    #[arg(long, value_delimiter = ',', default_value = "100,1000")]
    megabytes: Vec<u64>,
}

fn main() -> BenchResult<()> {
    let arguments: Arguments = support::parse_arguments("volumes");
    support::check_selection("--only", &arguments.only, &["writes", "start", "restart"]);
    let is_selected = |name: &str| support::is_selected(&arguments.only, name);
    if is_selected("writes") {
        measure_writes(&arguments)?.print();
    }
    let mut table = Table::new("all nodes return");
    let mut measure = || -> BenchResult<()> {
        if is_selected("start") {
            measure_start(&arguments, &mut table)?;
        }
        for megabytes in arguments.megabytes.iter().filter(|_| is_selected("restart")) {
            for server in &arguments.servers {
                measure_restart(&arguments, server, *megabytes, &mut table)?;
            }
        }
        Ok(())
    };
    // The small sizes are printed even if the disk has no room for a large one.
    let result = measure();
    table.print();
    result
}

/// Starts three members, with this `appendfsync` or without an AOF.
fn start_hive(server: &str, appendfsync: Option<&str>, sync_replicas: u8) -> BenchResult<TestHive> {
    let program = find_server(server).ok_or(format!("{server} is missing: run tests/servers"))?;
    let configure = |options: &mut HiveOptions| {
        options.redis_server = program;
        options.persistence = appendfsync.is_some();
        options.add_flags(&["--members=n1,n2,n3", "--quorum=2"]);
        options.add_flags(&[&format!("--sync-replicas={sync_replicas}"), "--drain-timeout=1s"]);
        options.add_redis_args(&["--appendfsync", appendfsync.unwrap_or("everysec")]);
        options.add_redis_args(&["--rdbcompression", "no"]);
        options.client_timeout = LARGE_TIMEOUT;
    };
    let mut hive = TestHive::empty(configure).ok_or("there is no Redis")?;
    for host in HOSTS {
        hive.start_with(host, &[&format!("--member-name=n{host}")], &[])?;
    }
    Ok(hive)
}

/// The requests per second with `direct` at the master's Redis, and of a plain SET through its node.
fn measure_both_ways(
    arguments: &Arguments,
    hive: &mut TestHive,
    direct: &Exchange,
) -> BenchResult<[f64; 2]> {
    let duration = Duration::from_secs_f64(arguments.seconds);
    let rate = |addr: SocketAddr, exchange: &Exchange| -> BenchResult<f64> {
        let mut clients = LoadGenerator::connect(addr, CLIENTS)?;
        clients.run_for(exchange, duration / 8)?;
        let result = clients.run_for(exchange, duration)?;
        Ok(result.exchanges as f64 / result.seconds)
    };
    let master = hive.wait_until_stable().master;
    let set = Exchange::set(SMALL_VALUE_BYTES);
    Ok([rate(hive.redis_addr(master), direct)?, rate(hive.write_addr(master), &set)?])
}

fn measure_writes(arguments: &Arguments) -> BenchResult<Table> {
    let mut table = Table::new(format!("SET, {CLIENTS} clients"));
    let set = || Exchange::set(SMALL_VALUE_BYTES);
    for (row, appendfsync, sync_replicas, direct) in [
        ("without an AOF", None, 0, set()),
        ("`appendfsync everysec`", Some("everysec"), 0, set()),
        ("persistent mode; directly with `WAITAOF 1 1`", Some("always"), 1, set().with_waitaof()),
    ] {
        let mut hive = start_hive(&arguments.servers[0], appendfsync, sync_replicas)?;
        // These samples are short and vary much more than a restart.
        for _ in 0..arguments.rounds * 3 {
            let [direct, through] = measure_both_ways(arguments, &mut hive, &direct)?;
            table.add(row, "directly, requests/s", direct);
            table.add(row, "through the hive, ratio", through / direct);
        }
    }
    Ok(table)
}

fn fill(hive: &mut TestHive, megabytes: u64) -> BenchResult<()> {
    let master = hive.wait_until_stable().master;
    let mut client = hive.connect(hive.write_addr(master))?;
    let value = "x".repeat(VALUE_BYTES as usize);
    for batch in 0..megabytes {
        let mut pipe = redis::pipe();
        for key in 0..1_000_000 / VALUE_BYTES {
            pipe.set(format!("{batch}:{key}"), &value).ignore();
        }
        pipe.exec(&mut client)?;
        send(&mut client, &["WAIT", "2", "0"])?;
    }
    Ok(())
}

/// Returns the master, once every copy is recorded on its volume.
fn wait_until_ready(hive: &mut TestHive) -> u8 {
    let master = hive.wait_until_stable_for(LARGE_TIMEOUT).master;
    for host in HOSTS {
        wait::within("the node is ready", LARGE_TIMEOUT, || {
            hive_test_support::hive::http_code(hive.ip(host), "/readyz") == 200
        });
    }
    master
}

fn wait_until_loaded(hive: &TestHive, host: u8) -> BenchResult<()> {
    let is_loaded = || hive.info_field(host, "loading").is_some_and(|it| it == "0");
    Ok(wait::try_within("Redis has loaded its AOF", LARGE_TIMEOUT, is_loaded)?)
}

/// Stops all nodes of a hive in the persistent mode as Kubernetes does, and starts them together.
fn measure_restart(
    arguments: &Arguments,
    server: &str,
    megabytes: u64,
    table: &mut Table,
) -> BenchResult<()> {
    let mut hive = start_hive(server, Some("always"), 1)?;
    fill(&mut hive, megabytes)?;
    let row = &format!("persistent mode, {megabytes} MB, {server}");
    let set = Exchange::set(SMALL_VALUE_BYTES);
    for _ in 0..arguments.rounds {
        let master = wait_until_ready(&mut hive);
        for part in [NodePart::Sidecar, NodePart::Redis] {
            for host in HOSTS {
                hive.node(host)?.processes(part).for_each(|process| process.terminate());
            }
            for host in HOSTS {
                let node = hive.node(host)?;
                wait::try_within("the process ends", LARGE_TIMEOUT, || !node.is_running(part))?;
            }
        }
        let started_at = Instant::now();
        HOSTS.into_iter().try_for_each(|host| hive.restart(host, NodePart::Both))?;
        HOSTS.into_iter().try_for_each(|host| wait_until_loaded(&hive, host))?;
        let loaded = started_at.elapsed().as_secs_f64();
        let write = || set.run_once(hive.write_addr(master));
        wait::try_within("the first write", LARGE_TIMEOUT, write)?;
        let written = started_at.elapsed().as_secs_f64();
        let rewrites = HOSTS.map(|host| hive.info_field(host, "aof_rewrites").unwrap_or_default());
        eprintln!("{row}: loaded {loaded:.2} s, written {written:.2} s, rewrites {rewrites:?}");
        table.add(row, LOADED, loaded);
        table.add(row, FIRST_WRITE, written);
    }
    Ok(())
}

/// Kills all nodes, and starts the previous master when the others have loaded their data.
fn measure_start(arguments: &Arguments, table: &mut Table) -> BenchResult<()> {
    let (server, megabytes) = (&arguments.servers[0], arguments.megabytes[0]);
    let mut hive = start_hive(server, Some("everysec"), 0)?;
    fill(&mut hive, megabytes)?;
    let row = &format!("`everysec`, {megabytes} MB, {server}");
    let set = Exchange::set(SMALL_VALUE_BYTES);
    for _ in 0..arguments.rounds {
        let last = wait_until_ready(&mut hive);
        HOSTS.into_iter().try_for_each(|host| hive.freeze(host, NodePart::Both))?;
        HOSTS.into_iter().try_for_each(|host| hive.kill(host, NodePart::Both))?;
        let mut load = |host: u8| -> BenchResult<Instant> {
            let started_at = Instant::now();
            hive.restart(host, NodePart::Both)?;
            wait_until_loaded(&hive, host)?;
            Ok(started_at)
        };
        HOSTS.into_iter().filter(|host| *host != last).try_for_each(|it| load(it).map(drop))?;
        let started_at = load(last)?;
        let loaded = started_at.elapsed().as_secs_f64();
        wait::try_within("the first write", LARGE_TIMEOUT, || set.run_once(hive.write_addr(last)))?;
        table.add(row, LOADED, loaded);
        table.add(row, FIRST_WRITE, started_at.elapsed().as_secs_f64());
    }
    Ok(())
}
