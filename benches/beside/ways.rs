//! Clients that wait for each reply, by three ways to the same master.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hive_test_support::chaos::hive::ChaosHive;
use hive_test_support::chaos::network;
use redis_hive::cli::dev::nodes::{PROXY_PORT, REDIS_PORT};

use crate::figures::Metric;
use crate::requests::LoadGenerator;
use crate::talk::{Exchange, SMALL_VALUE_BYTES};

/// Clients at once, for the throughput.
const CONCURRENT_CLIENTS: usize = 50;
/// Length of one sample.
const SAMPLE_DURATION: Duration = Duration::from_millis(300);
/// Samples of each way. The ways alternate, so that other load on the machine affects them equally.
const SAMPLES: usize = 15;

/// The time of one client's `SET`, and the throughput of many: straight to Redis, through this proxy, and through a node that is
/// not the master's, as most clients of a Service have it.
pub fn measure_paths(
    hive: &mut ChaosHive,
    proxy: SocketAddr,
    timeout: Duration,
) -> Result<Vec<Metric>, String> {
    let master = hive.wait_until_stable(timeout)?.0.master;
    let other = hive.hosts().into_iter().find(|host| *host != master).ok_or("a second node")?;
    let paths = [
        ("directly", SocketAddr::from((network::node_ip(master), REDIS_PORT))),
        ("through the proxy beside the application", proxy),
        (
            "through another node, as behind a Service",
            SocketAddr::from((network::node_ip(other), PROXY_PORT)),
        ),
    ];
    let mut latencies = paths.map(|(path, _)| Metric::new(format!("SET {path}"), "us", 0));
    let mut rates = paths
        .map(|(path, _)| Metric::new(format!("{CONCURRENT_CLIENTS} clients, SET {path}"), "/s", 0));
    for _ in 0..SAMPLES {
        for (index, (_, addr)) in paths.iter().enumerate() {
            let rate = |clients| {
                requests_per_second(*addr, clients).map_err(|error| format!("{addr}: {error}"))
            };
            latencies[index].add(1e6 / rate(1)?);
            rates[index].add(rate(CONCURRENT_CLIENTS)?);
        }
    }
    Ok(latencies.into_iter().chain(rates).collect())
}

/// Requests per second.
fn requests_per_second(addr: SocketAddr, clients: usize) -> io::Result<f64> {
    let (mut load, set) =
        (LoadGenerator::connect(addr, clients)?, Exchange::set(SMALL_VALUE_BYTES));
    load.run_for(&set, SAMPLE_DURATION / 8)?;
    let result = load.run_for(&set, SAMPLE_DURATION)?;
    Ok(result.exchanges as f64 / result.seconds)
}
