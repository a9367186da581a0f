//! What `--persistence aof` costs, compared with the same Redis used directly. See
//! `benches/README.md`.

#[path = "../support/mod.rs"]
mod support;

use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clap::Parser;
use hive_local::nodes::NodePart;
use hive_test_support::hive::TestHive;
use hive_test_support::redis_server::send;
use hive_test_support::wait;

use crate::support::exchange::{Exchange, SMALL_VALUE_BYTES};
use crate::support::load::LoadGenerator;
use crate::support::table::{Budget, Metric, print_table};

const HOSTS: [u8; 3] = [1, 2, 3];
const CLIENTS: usize = 50;
/// The size of the values with which the rows `start` fill the hive.
const VALUE_BYTES: u64 = 1000;
/// How long a hive may take to load, copy and rewrite a large data set.
const LARGE_TIMEOUT: Duration = Duration::from_secs(600);

type BenchResult<T> = Result<T, Box<dyn Error>>;

/// Measures hives of three nodes with volumes. Their files are in TMPDIR.
#[derive(Parser)]
struct Arguments {
    /// Number of rounds of each row
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Only these: everysec, always, start, restart
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Duration of each measurement of throughput
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// The sizes of the data in the rows `start` and `restart`
    #[arg(long, value_delimiter = ',', default_value = "100,1000")]
    megabytes: Vec<u64>,
}

fn main() -> BenchResult<()> {
    let arguments: Arguments = support::parse_arguments("volumes");
    support::check_selection(
        "--only",
        &arguments.only,
        &["everysec", "always", "start", "restart"],
    );
    let is_selected = |name: &str| support::is_selected(&arguments.only, name);
    let mut table = Vec::new();
    if is_selected("everysec") {
        table.extend(measure_everysec(&arguments)?);
    }
    if is_selected("always") {
        table.extend(measure_always(&arguments)?);
    }
    for megabytes in arguments.megabytes.iter().filter(|_| is_selected("start")) {
        table.extend(measure_start(&arguments, *megabytes)?);
    }
    for megabytes in arguments.megabytes.iter().filter(|_| is_selected("restart")) {
        table.extend(measure_restart(&arguments, *megabytes)?);
    }
    print_table("Volumes, three nodes on one machine", &table);
    Ok(())
}

/// Starts three members, with this `appendfsync` or without an AOF.
fn start_hive(
    beside: Option<&TestHive>,
    appendfsync: Option<&str>,
    sync_replicas: u8,
) -> BenchResult<TestHive> {
    let configure = |options: &mut hive_test_support::hive::HiveOptions| {
        options.persistence = appendfsync.is_some();
        options.add_flags(&["--members=n1,n2,n3", "--quorum=2"]);
        options.add_flags(&[&format!("--sync-replicas={sync_replicas}"), "--drain-timeout=1s"]);
        options.add_redis_args(&["--appendfsync", appendfsync.unwrap_or("everysec")]);
        options.add_redis_args(&["--rdbcompression", "no"]);
        options.client_timeout = LARGE_TIMEOUT;
    };
    let mut hive = match beside {
        Some(first) => first.second_hive(configure),
        None => TestHive::empty(configure).ok_or("there is no Redis")?,
    };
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

fn add_samples(table: &mut [Metric], samples: &[f64]) {
    table.iter_mut().zip(samples).for_each(|(metric, sample)| metric.add(*sample));
}

fn measure_everysec(arguments: &Arguments) -> BenchResult<Vec<Metric>> {
    let mut without = start_hive(None, None, 0)?;
    let mut with = start_hive(Some(&without), Some("everysec"), 0)?;
    let mut table = vec![
        Metric::new("no AOF: SET through the hive / directly", "x", 2),
        Metric::new("everysec: SET through the hive / directly", "x", 2),
        Metric::new("everysec: that ratio / the ratio without an AOF", "x", 2)
            .with_budget(Budget::min_median(0.95)),
    ];
    for _ in 0..arguments.rounds {
        let ratio = |hive: &mut TestHive| {
            measure_both_ways(arguments, hive, &Exchange::set(SMALL_VALUE_BYTES))
                .map(|[direct, through]| through / direct)
        };
        let (without, with) = (ratio(&mut without)?, ratio(&mut with)?);
        add_samples(&mut table, &[without, with, with / without]);
    }
    Ok(table)
}

fn measure_always(arguments: &Arguments) -> BenchResult<Vec<Metric>> {
    let mut hive = start_hive(None, Some("always"), 1)?;
    let direct = Exchange::set(SMALL_VALUE_BYTES).with_waitaof();
    let master = hive.wait_until_stable().master;
    direct.run_once(hive.redis_addr(master)).map_err(|error| {
        format!("WAITAOF needs Redis 7.2: set HIVE_TEST_REDIS_SERVER to a newer server ({error})")
    })?;
    let mut table = vec![
        Metric::new("always: SET and WAITAOF 1 1, directly", "/s", 0),
        Metric::new("always: SET with --sync-replicas 1", "/s", 0),
        Metric::new("always: --sync-replicas 1 / WAITAOF 1 1", "x", 2)
            .with_budget(Budget::min_median(0.6)),
    ];
    for _ in 0..arguments.rounds {
        let [direct, through] = measure_both_ways(arguments, &mut hive, &direct)?;
        add_samples(&mut table, &[direct, through, through / direct]);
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
fn measure_restart(arguments: &Arguments, megabytes: u64) -> BenchResult<Vec<Metric>> {
    let mut hive = start_hive(None, Some("always"), 1)?;
    fill(&mut hive, megabytes)?;
    let label = |text: &str| format!("restart, {megabytes} MB: {text}");
    let mut table = vec![
        Metric::new(label("all have loaded their AOFs"), "s", 2),
        Metric::new(label("first write"), "s", 2),
        Metric::new(label("first write / that load"), "x", 2).with_budget(Budget::median(2.5)),
    ];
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
        add_samples(&mut table, &[loaded, written, written / loaded]);
    }
    Ok(table)
}

/// Kills all nodes, and starts the previous master when the others have loaded their data.
fn measure_start(arguments: &Arguments, megabytes: u64) -> BenchResult<Vec<Metric>> {
    let mut hive = start_hive(None, Some("everysec"), 0)?;
    fill(&mut hive, megabytes)?;
    let label = |text: &str| format!("start, {megabytes} MB: {text}");
    let mut table = vec![
        Metric::new(label("the last Redis has loaded its AOF"), "s", 2),
        Metric::new(label("first write"), "s", 2),
        Metric::new(label("first write after that load"), "s", 2).with_budget(Budget::max(2.0)),
    ];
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
        let written = started_at.elapsed().as_secs_f64();
        add_samples(&mut table, &[loaded, written, written - loaded]);
    }
    Ok(table)
}
