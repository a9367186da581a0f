//! What many proxies cost a node that nothing happens to.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use hive_app_proxy::route_protocol::{PING_INTERVAL, ROUTE_PATH, ROUTE_PROTOCOL, RoutePing};
use hive_net::boot_time_us;
use hive_test_support::chaos::hive::ChaosHive;
use hive_test_support::chaos::network;
use redis_hive::cli::dev::nodes::HTTP_PORT;

use crate::figures::{Budget, Metric};
use crate::usage::{cpu_seconds, resident_mib};

/// How long each state is watched.
const SAMPLE_DURATION: Duration = Duration::from_secs(10);
/// They do not sign at the same moment.
const HEARTBEAT_BATCHES: usize = 30;

/// CPU and memory of a node with so many proxies, beyond what it uses without them.
pub fn measure_node_cost(hive: &mut ChaosHive, count: usize) -> Result<[Metric; 2], String> {
    let host = hive.hosts()[0];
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
        let batch =
            proxies.iter_mut().skip(batch_index % HEARTBEAT_BATCHES).step_by(HEARTBEAT_BATCHES);
        batch.for_each(|proxy| drain_and_send_heartbeat(proxy).expect("the node keeps it"));
        std::thread::sleep(PING_INTERVAL / HEARTBEAT_BATCHES as u32);
    });
    let mut table = [
        Metric::new(format!("{count} proxies at one node: its CPU for them"), "%", 2)
            .with_budget(Budget::max(5.0)),
        Metric::new(format!("{count} proxies at one node: its memory for them"), "MiB", 1)
            .with_budget(Budget::max(10.0)),
    ];
    table[0].add(busy_cpu - idle_cpu);
    table[1].add(resident_mib(pid) - resident);
    Ok(table)
}

/// Percent of a CPU that a process uses meanwhile.
fn cpu_percent_during(pid: u32, mut work: impl FnMut()) -> f64 {
    let (started, before) = (Instant::now(), cpu_seconds(pid).0);
    while started.elapsed() < SAMPLE_DURATION {
        work();
        std::thread::sleep(Duration::from_millis(1));
    }
    (cpu_seconds(pid).0 - before) / started.elapsed().as_secs_f64() * 100.0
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

/// Reads what has come, and signs.
fn drain_and_send_heartbeat(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut buffer = [0; 4096];
    while stream.read(&mut buffer).is_ok_and(|count| count == buffer.len()) {}
    let heartbeat = RoutePing { sent_at: boot_time_us(), acked_route: 0 };
    stream.write_all(heartbeat.to_string().as_bytes())
}
