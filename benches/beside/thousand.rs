//! What many proxies cost a node that nothing happens to.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use hive_app_proxy::routes::api::{PATH, PROTOCOL};
use hive_app_proxy::routes::{SIGN_EVERY, Sign, boot_time};
use redis_hive::cli::dev::nodes::HTTP_PORT;

use crate::figures::{Budget, Figure};
use crate::hive::Hive;
use crate::lab;
use crate::usage::{cpu_seconds, resident_mib};

/// How long each state is watched.
const WATCHED: Duration = Duration::from_secs(10);
/// They do not sign at the same moment.
const TURNS: usize = 30;

/// CPU and memory of a node with so many proxies, beyond what it uses without them.
pub fn measure(hive: &mut Hive, count: usize) -> Result<[Figure; 2], String> {
    let host = hive.hosts()[0];
    let pid = hive.sidecar_pid(host).ok_or("the node runs")?;
    let (idle, resident) = (watch(pid, || {}), resident_mib(pid));
    let addr = SocketAddr::from((lab::ip(host), HTTP_PORT));
    let mut proxies = Vec::new();
    for _ in 0..count {
        proxies.push(connect(addr).map_err(|error| format!("a proxy at {addr}: {error}"))?);
    }
    let mut turn = 0;
    let busy = watch(pid, || {
        turn += 1;
        let some = proxies.iter_mut().skip(turn % TURNS).step_by(TURNS);
        some.for_each(|proxy| listen(proxy).expect("the node keeps it"));
        std::thread::sleep(SIGN_EVERY / TURNS as u32);
    });
    let mut table = [
        Figure::new(format!("{count} proxies at one node: its CPU for them"), "%", 2)
            .within(Budget::worst(5.0)),
        Figure::new(format!("{count} proxies at one node: its memory for them"), "MiB", 1)
            .within(Budget::worst(10.0)),
    ];
    table[0].add(busy - idle);
    table[1].add(resident_mib(pid) - resident);
    Ok(table)
}

/// Percent of a CPU that a process uses meanwhile.
fn watch(pid: u32, mut meanwhile: impl FnMut()) -> f64 {
    let (began, before) = (Instant::now(), cpu_seconds(pid).0);
    while began.elapsed() < WATCHED {
        meanwhile();
        std::thread::sleep(Duration::from_millis(1));
    }
    (cpu_seconds(pid).0 - before) / began.elapsed().as_secs_f64() * 100.0
}

fn connect(addr: SocketAddr) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_nodelay(true)?;
    let head = format!(
        "GET {PATH} HTTP/1.1\r\nHost: {addr}\r\nUpgrade: {PROTOCOL}\r\nConnection: upgrade\r\n\r\n"
    );
    stream.write_all(head.as_bytes())?;
    stream.read_exact(&mut [0; 12])?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

/// Reads what has come, and signs.
fn listen(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut buffer = [0; 4096];
    while stream.read(&mut buffer).is_ok_and(|count| count == buffer.len()) {}
    let sign = Sign { at: boot_time(), number: 0 };
    stream.write_all(sign.to_string().as_bytes())
}
