//! Clients that wait for each reply, by three ways to the same master.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use redis_hive::cli::dev::nodes::{PROXY_PORT, REDIS_PORT};

use crate::figures::Figure;
use crate::hive::Hive;
use crate::lab;
use crate::requests::Load;
use crate::talk::{Exchange, SMALL};

/// Clients at once, for the throughput.
const MANY: usize = 50;
/// Length of one sample.
const SPAN: Duration = Duration::from_millis(300);
/// Samples of each way. The ways alternate, so that other load on the machine affects them equally.
const SAMPLES: usize = 15;

/// The time of one client's `SET`, and the throughput of many: straight to Redis, through this proxy, and through a node that is
/// not the master's, as most clients of a Service have it.
pub fn measure(hive: &mut Hive, proxy: SocketAddr, limit: Duration) -> Result<Vec<Figure>, String> {
    let master = hive.settle(limit)?.0.master;
    let other = hive.hosts().into_iter().find(|host| *host != master).ok_or("a second node")?;
    let ways = [
        ("directly", SocketAddr::from((lab::ip(master), REDIS_PORT))),
        ("through the proxy beside the application", proxy),
        (
            "through another node, as behind a Service",
            SocketAddr::from((lab::ip(other), PROXY_PORT)),
        ),
    ];
    let mut times = ways.map(|(way, _)| Figure::new(format!("SET {way}"), "us", 0));
    let mut rates = ways.map(|(way, _)| Figure::new(format!("{MANY} clients, SET {way}"), "/s", 0));
    for _ in 0..SAMPLES {
        for (at, (_, addr)) in ways.iter().enumerate() {
            let rate = |clients| rate(*addr, clients).map_err(|error| format!("{addr}: {error}"));
            times[at].add(1e6 / rate(1)?);
            rates[at].add(rate(MANY)?);
        }
    }
    Ok(times.into_iter().chain(rates).collect())
}

/// Requests per second.
fn rate(addr: SocketAddr, clients: usize) -> io::Result<f64> {
    let (mut load, set) = (Load::connect(addr, clients)?, Exchange::set(SMALL));
    load.run_for(&set, SPAN / 8)?;
    let took = load.run_for(&set, SPAN)?;
    Ok(took.exchanges as f64 / took.seconds)
}
