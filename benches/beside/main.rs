//! `redis-hive proxy` beside an application, when the master's machine vanishes, and what a thousand of them cost a
//! node. `benches/README.md` says how to run it and how to read it.

// The network of the chaos run: one namespace for each node, so that a node can vanish without a word.
#[path = "../failover/client.rs"]
#[allow(dead_code)]
mod client;
#[path = "../support/figures.rs"]
#[allow(dead_code)]
mod figures;
use hive_test_support::chaos::{hive, lab, net};
use hive_test_support::program;
#[path = "../proxy/load.rs"]
#[allow(dead_code)]
mod requests;
#[path = "../proxy/talk.rs"]
#[allow(dead_code)]
mod talk;
mod thousand;
#[path = "../support/usage.rs"]
#[allow(dead_code)]
mod usage;
mod ways;

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Parser;
use client::Client;
use figures::{Budget, Figure};
use hive::service::SERVICE;
use hive::{Hive, Setting};
use redis_hive::cli::dev::nodes::{PROXY_PORT, Part, find_redis_server};
use redis_hive::cli::dev::process::Process;

/// The longest wait for anything that should take a second or two.
const SOON: Duration = Duration::from_secs(20);
/// Writes of a client before its machine vanishes, and after it.
const SOME: u64 = 100;

/// Measures a proxy beside an application.
#[derive(Parser)]
struct Arguments {
    /// How often the master's machine vanishes
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// How many proxies listen to one node at once; 0: that is not measured
    #[arg(long, default_value_t = 1000)]
    proxies: usize,
}

fn main() -> Result<(), String> {
    let command = std::iter::once("beside".to_owned()).chain(figures::arguments());
    let arguments = Arguments::parse_from(command);
    let server = std::env::var_os("HIVE_TEST_REDIS_SERVER").map(PathBuf::from);
    let server = server.map_or_else(find_redis_server, Ok)?;
    lab::enter()?;
    let dir = std::env::temp_dir().join(format!("redis-hive-beside-{}", std::process::id()));
    let measured = measure(&arguments, server, &dir);
    let _ = std::fs::remove_dir_all(&dir);
    figures::print("A proxy beside the application, three nodes in namespaces", &measured?);
    Ok(())
}

fn measure(arguments: &Arguments, server: PathBuf, dir: &Path) -> Result<Vec<Figure>, String> {
    let text = |error: std::io::Error| error.to_string();
    let mut hive =
        Hive::new(Setting { server, hive_args: Vec::new(), shares: |_| false }, dir.to_owned())
            .map_err(text)?;
    for _ in 0..3 {
        hive.add().map_err(text)?;
    }
    hive.settle(SOON)?;
    let mut table = Vec::new();
    if arguments.proxies > 0 {
        table.extend(thousand::measure(&mut hive, arguments.proxies)?);
    }
    let (_proxy, addr) = start_proxy(&hive, dir)?;
    table.extend(ways::measure(&mut hive, addr, SOON)?);
    let budget = Budget::both(1300.0, 1600.0);
    let mut beside =
        Figure::new("master's machine vanishes: outage beside a proxy", "ms", 0).within(budget);
    let mut service =
        Figure::new("the same through the vanished node, as behind a Service", "ms", 0);
    for number in 1..=arguments.rounds {
        let [own, other] = round(&mut hive, addr)?;
        eprintln!("{number:3} vanished         proxy {own:.0} ms, Service {other:.0} ms");
        beside.add(own);
        service.add(other);
    }
    table.extend([beside, service]);
    Ok(table)
}

/// The proxy is where the clients are: on a machine that never vanishes.
fn start_proxy(hive: &Hive, dir: &Path) -> Result<(Process, SocketAddr), String> {
    let exe = &program::exe();
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 6379));
    let dns = hive.dns.addr().to_string();
    let args = ["proxy", "--service", SERVICE, "--dns-server", &dns];
    let process =
        Process::start(exe, exe, args, dir.join("proxy.log")).map_err(|e| e.to_string())?;
    wait("the proxy listens", || TcpStream::connect(addr).is_ok())?;
    Ok((process, addr))
}

/// Outages of a client of the proxy, and of one whose node vanishes, in milliseconds.
fn round(hive: &mut Hive, proxy: SocketAddr) -> Result<[f64; 2], String> {
    let (before, _) = hive.settle(SOON)?;
    let node = |host: u8| SocketAddr::from((lab::ip(host), PROXY_PORT));
    let mut others = hive.hosts();
    others.retain(|host| *host != before.master);
    let nodes = std::iter::once(before.master).chain(others).map(node).collect();
    let mut clients = [Client::start("proxy", vec![proxy]), Client::start("service", nodes)];
    write_some(&clients)?;
    let fault = Instant::now();
    let vanish = |net: &mut net::Net| net.down.extend([before.master]);
    hive.lab.change(vanish).map_err(|e| e.to_string())?;
    write_some(&clients)?;
    let outages = clients.each_mut().map(|client| client.stop().outage(fault).1);
    // It comes back as another pod would: empty.
    hive.kill(before.master, Part::Both).map_err(|e| e.to_string())?;
    hive.lab.change(net::Net::heal).map_err(|e| e.to_string())?;
    hive.revive(before.master, Part::Both).map_err(|e| e.to_string())?;
    Ok(outages.map(|outage| outage.as_secs_f64() * 1e3))
}

fn write_some(clients: &[Client]) -> Result<(), String> {
    clients.iter().try_for_each(|client| {
        let goal = client.acked() + SOME;
        wait("writes go on", || client.acked() >= goal)
    })
}

fn wait(what: &str, mut condition: impl FnMut() -> bool) -> Result<(), String> {
    let deadline = Instant::now() + SOON;
    while !condition() {
        if Instant::now() >= deadline {
            return Err(format!("{SOON:?} have passed without: {what}"));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}
