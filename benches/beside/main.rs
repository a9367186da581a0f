//! `redis-hive proxy` beside an application: its outage when the master's machine vanishes, its
//! latency, and what a thousand such proxies cost a node.
//!
//! Three nodes run in network namespaces, and the proxy with its clients in another one. In each
//! round no packet of the master's machine arrives any more, and no connection is reset. One client
//! writes through the proxy. Another one writes through the node that vanishes, stops waiting after
//! 2 s and then uses another node, as behind a Service that still lists the dead pod.

#[path = "../support/mod.rs"]
mod support;

use std::io;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Parser;
use hive_app_proxy::route_protocol::{PING_INTERVAL, ROUTE_PATH, ROUTE_PROTOCOL, RoutePing};
use hive_local::nodes::{HTTP_PORT, NodePart, PROXY_PORT, REDIS_PORT};
use hive_local::process::ChildProcess;
use hive_net::boot_time_us;
use hive_test_support::chaos::hive::{ChaosHive, HiveSettings};
use hive_test_support::chaos::network;
use hive_test_support::dns::SERVICE;
use hive_test_support::files::temp_dir;
use hive_test_support::namespaces::isolate_program;
use hive_test_support::servers::server_path;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Writer, wait_for_writes};
use hive_test_support::{process, wait};

use crate::support::exchange::{Exchange, SMALL_VALUE_BYTES};
use crate::support::load::LoadGenerator;
use crate::support::table::Table;
use crate::support::usage::{cpu_seconds, resident_mib};
use crate::support::writer::writer_options;

/// How many writes each client completes before the fault, and again after it.
const WRITES_PER_PHASE: u64 = 100;

/// The columns of the table.
const DIRECT: &str = "directly to Redis";
const APP_PROXY: &str = "`redis-hive proxy`";
const SERVICE_PATH: &str = "as behind a Service";

/// Measures a proxy beside an application.
#[derive(Parser)]
struct Arguments {
    /// How often the master's machine vanishes
    #[arg(long, default_value_t = 11)]
    rounds: usize,
    /// How many proxies subscribe to one node's routes; 0 skips this measurement
    #[arg(long, default_value_t = 1000)]
    proxies: usize,
}

fn main() -> Result<(), String> {
    let arguments: Arguments = support::parse_arguments("beside");
    let server = server_path("hive")?;
    isolate_program();
    measure(&arguments, server, &temp_dir())
}

fn measure(arguments: &Arguments, server: PathBuf, dir: &Path) -> Result<(), String> {
    let to_text = |error: std::io::Error| error.to_string();
    let mut hive = ChaosHive::new(
        HiveSettings {
            server,
            sidecar_args: Vec::new(),
            uses_shared_pool: |_| false,
            tls: false,
            volumes: None,
        },
        dir.to_owned(),
    )
    .map_err(to_text)?;
    for _ in 0..3 {
        hive.add().map_err(to_text)?;
    }
    hive.wait_until_stable(TIMEOUT)?;
    let mut cost = Table::new("proxies at one node");
    for host in hive.hosts().into_iter().filter(|_| arguments.proxies > 0) {
        measure_node_cost(&mut hive, host, arguments.proxies, &mut cost)?;
    }
    let (_proxy, addr) = start_proxy(&hive, dir)?;
    let mut table = measure_paths(&mut hive, addr)?;
    for number in 1..=arguments.rounds {
        let [proxy_outage, service_outage] = measure_round(&mut hive, addr)?;
        eprintln!(
            "{number:3} vanished         proxy {proxy_outage:.0} ms, Service {service_outage:.0} ms"
        );
        let row = "the master's machine vanishes: write outage, ms";
        table.add(row, APP_PROXY, proxy_outage);
        table.add(row, SERVICE_PATH, service_outage);
    }
    table.print();
    cost.print();
    Ok(())
}

/// Starts the proxy in the clients' namespace, which never vanishes.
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

/// Lets the master's machine vanish. Returns the outages, in milliseconds, of a client of the proxy
/// and of a client of the vanished node.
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
    // The node comes back empty, like a new pod.
    hive.kill(before.master, NodePart::Both).map_err(|e| e.to_string())?;
    hive.network.update(network::NetworkFaults::heal).map_err(|e| e.to_string())?;
    hive.restart(before.master, NodePart::Both).map_err(|e| e.to_string())?;
    Ok(outages.map(support::millis))
}

/// The number of clients with which the throughput is measured.
const CONCURRENT_CLIENTS: usize = 50;
/// The duration of one sample of latency or throughput.
const SAMPLE_DURATION: Duration = Duration::from_millis(300);
/// The number of samples for each path. The paths alternate, so that other load on the machine
/// affects them equally.
const SAMPLES: usize = 11;

/// Measures the latency of one client and the throughput of many: directly to Redis, through the
/// proxy, and through a node without the master, which most clients of a Service get.
fn measure_paths(hive: &mut ChaosHive, proxy: SocketAddr) -> Result<Table, String> {
    let master = hive.wait_until_stable(TIMEOUT)?.0.master;
    let other = hive.hosts().into_iter().find(|host| *host != master).ok_or("a second node")?;
    let paths = [
        (DIRECT, SocketAddr::from((network::node_ip(master), REDIS_PORT))),
        (APP_PROXY, proxy),
        (SERVICE_PATH, SocketAddr::from((network::node_ip(other), PROXY_PORT))),
    ];
    let mut table = Table::new("the application connects");
    let many_clients = format!("SET, {CONCURRENT_CLIENTS} clients: requests/s");
    for _ in 0..SAMPLES {
        for (path, addr) in paths {
            let rate = |clients| {
                requests_per_second(addr, clients).map_err(|error| format!("{addr}: {error}"))
            };
            table.add("SET, 1 client: µs", path, 1e6 / rate(1)?);
            table.add(&many_clients, path, rate(CONCURRENT_CLIENTS)?);
        }
    }
    Ok(table)
}

fn requests_per_second(addr: SocketAddr, clients: usize) -> io::Result<f64> {
    let (mut load, set) =
        (LoadGenerator::connect(addr, clients)?, Exchange::set(SMALL_VALUE_BYTES));
    load.run_for(&set, SAMPLE_DURATION / 8)?;
    let result = load.run_for(&set, SAMPLE_DURATION)?;
    Ok(result.exchanges as f64 / result.seconds)
}

/// How long the node's CPU time is measured, without the proxies and with them.
const CPU_SAMPLE_DURATION: Duration = Duration::from_secs(4);
/// Real proxies do not ping at the same moment, so the pings are spread over this many batches.
const PING_BATCHES: usize = 30;

/// The additional CPU time and memory of a node to which `count` proxies are connected.
fn measure_node_cost(
    hive: &mut ChaosHive,
    host: u8,
    count: usize,
    table: &mut Table,
) -> Result<(), String> {
    let pid = hive.sidecar_pid(host).ok_or("the node runs")?;
    let (idle_cpu, resident) = (cpu_percent_during(pid, || {}), resident_mib(pid));
    let addr = SocketAddr::from((network::node_ip(host), HTTP_PORT));
    let mut proxies = Vec::new();
    for _ in 0..count {
        proxies
            .push(connect_as_proxy(addr).map_err(|error| format!("a proxy at {addr}: {error}"))?);
    }
    let mut batch_index = 0;
    let busy_cpu = cpu_percent_during(pid, || {
        batch_index += 1;
        let batch = proxies.iter_mut().skip(batch_index % PING_BATCHES).step_by(PING_BATCHES);
        batch.for_each(|proxy| drain_and_ping(proxy).expect("the node keeps the connection"));
        std::thread::sleep(PING_INTERVAL / PING_BATCHES as u32);
    });
    let row = count.to_string();
    table.add(&row, "cost it % of a CPU", busy_cpu - idle_cpu);
    table.add(&row, "and MiB", resident_mib(pid) - resident);
    Ok(())
}

/// Calls `work` repeatedly, and returns the percentage of one CPU that the process used meanwhile.
fn cpu_percent_during(pid: u32, mut work: impl FnMut()) -> f64 {
    let (started, before) = (Instant::now(), cpu_seconds(&[pid]));
    while started.elapsed() < CPU_SAMPLE_DURATION {
        work();
        std::thread::sleep(Duration::from_millis(1));
    }
    (cpu_seconds(&[pid]) - before) / started.elapsed().as_secs_f64() * 100.0
}

fn connect_as_proxy(addr: SocketAddr) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_nodelay(true)?;
    let head = format!(
        "GET {ROUTE_PATH} HTTP/1.1\r\nHost: {addr}\r\nUpgrade: {ROUTE_PROTOCOL}\r\nConnection: upgrade\r\n\r\n"
    );
    stream.write_all(head.as_bytes())?;
    stream.read_exact(&mut [0; 12])?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn drain_and_ping(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut buffer = [0; 4096];
    while stream.read(&mut buffer).is_ok_and(|count| count == buffer.len()) {}
    let ping = RoutePing { sent_at: boot_time_us(), acked_route: 0 };
    stream.write_all(ping.to_string().as_bytes())
}
