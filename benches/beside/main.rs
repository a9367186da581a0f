//! `redis-hive proxy` beside an application, when the master's machine vanishes, and what a thousand of them cost a
//! node. `benches/README.md` says how to run it and how to read it.

#[path = "../failover/client.rs"]
mod client;
#[path = "../support/figures.rs"]
#[allow(dead_code)]
mod figures;
use client::writer_options;
use hive_test_support::chaos::network;
use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::redis_binary;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Writer, wait_for_writes};
use hive_test_support::{process, wait};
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
use std::time::Instant;

use clap::Parser;
use figures::{Budget, Metric};
use hive_test_support::chaos::hive::{ChaosHive, HiveSettings};
use hive_test_support::dns::SERVICE;
use redis_hive::cli::dev::nodes::{NodePart, PROXY_PORT};
use redis_hive::cli::dev::process::ChildProcess;

/// Writes of a client before its machine vanishes, and after it.
const WRITES_PER_PHASE: u64 = 100;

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
    let command = std::iter::once("beside".to_owned()).chain(figures::bench_args());
    let arguments = Arguments::parse_from(command);
    let server = redis_binary()?;
    network::enter_namespaces()?;
    let result = measure(&arguments, server, &temp_dir());
    figures::print_table("A proxy beside the application, three nodes in namespaces", &result?);
    Ok(())
}

fn measure(arguments: &Arguments, server: PathBuf, dir: &Path) -> Result<Vec<Metric>, String> {
    let to_text = |error: std::io::Error| error.to_string();
    let mut hive = ChaosHive::new(
        HiveSettings { server, sidecar_args: Vec::new(), uses_shared_pool: |_| false },
        dir.to_owned(),
    )
    .map_err(to_text)?;
    for _ in 0..3 {
        hive.add().map_err(to_text)?;
    }
    hive.wait_until_stable(TIMEOUT)?;
    let mut table = Vec::new();
    if arguments.proxies > 0 {
        table.extend(thousand::measure_node_cost(&mut hive, arguments.proxies)?);
    }
    let (_proxy, addr) = start_proxy(&hive, dir)?;
    table.extend(ways::measure_paths(&mut hive, addr, TIMEOUT)?);
    let budget = Budget::median_and_max(1300.0, 1600.0);
    let mut via_app_proxy =
        Metric::new("master's machine vanishes: outage beside a proxy", "ms", 0)
            .with_budget(budget);
    let mut via_service =
        Metric::new("the same through the vanished node, as behind a Service", "ms", 0);
    for number in 1..=arguments.rounds {
        let [proxy_outage, service_outage] = measure_round(&mut hive, addr)?;
        eprintln!(
            "{number:3} vanished         proxy {proxy_outage:.0} ms, Service {service_outage:.0} ms"
        );
        via_app_proxy.add(proxy_outage);
        via_service.add(service_outage);
    }
    table.extend([via_app_proxy, via_service]);
    Ok(table)
}

/// The proxy is where the clients are: on a machine that never vanishes.
fn start_proxy(hive: &ChaosHive, dir: &Path) -> Result<(ChildProcess, SocketAddr), String> {
    let exe = &process::exe();
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 6379));
    let dns = hive.dns.addr().to_string();
    let args = ["proxy", "--service", SERVICE, "--dns-server", &dns];
    let process =
        ChildProcess::start(exe, exe, args, dir.join("proxy.log")).map_err(|e| e.to_string())?;
    wait::try_within("the proxy listens", TIMEOUT, || TcpStream::connect(addr).is_ok())?;
    Ok((process, addr))
}

/// Outages of a client of the proxy, and of one whose node vanishes, in milliseconds.
fn measure_round(hive: &mut ChaosHive, proxy: SocketAddr) -> Result<[f64; 2], String> {
    let (before, _) = hive.wait_until_stable(TIMEOUT)?;
    let node = |host: u8| SocketAddr::from((network::node_ip(host), PROXY_PORT));
    let mut others = hive.hosts();
    others.retain(|host| *host != before.master);
    let nodes: Vec<_> = std::iter::once(before.master).chain(others).map(node).collect();
    let clients = [
        Writer::spawn("proxy", writer_options(&[proxy])),
        Writer::spawn("service", writer_options(&nodes)),
    ];
    wait_for_writes(&clients, WRITES_PER_PHASE);
    let fault_at = Instant::now();
    let vanish = |net: &mut network::NetworkFaults| net.down.extend([before.master]);
    hive.network.update(vanish).map_err(|e| e.to_string())?;
    wait_for_writes(&clients, WRITES_PER_PHASE);
    let outages = clients.map(|client| client.stop().outage_after(fault_at).1);
    // It comes back as another pod would: empty.
    hive.kill(before.master, NodePart::Both).map_err(|e| e.to_string())?;
    hive.network.update(network::NetworkFaults::heal).map_err(|e| e.to_string())?;
    hive.restart(before.master, NodePart::Both).map_err(|e| e.to_string())?;
    Ok(outages.map(|outage| outage.as_secs_f64() * 1e3))
}
