//! The memory of a sidecar with every feature in use: three real nodes with a read endpoint, a
//! Sentinel port and a secret, after a failover.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use hive_local::nodes::{HTTP_PORT, NodePart};
use hive_test_support::hive::TestHive;
use hive_test_support::http;

use crate::COST;
use crate::support::sidecar_pid;
use crate::support::table::Table;
use crate::support::usage::resident_mib;

const HOSTS: [u8; 3] = [1, 2, 3];
const SENTINEL_PORT: u16 = 26379;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(5);

pub fn measure_footprint(duration: Duration, table: &mut Table) -> anyhow::Result<()> {
    let mut hive = start_full_featured_hive()?;
    let first = hive.wait_until_stable();
    hive.kill(first.master, NodePart::Redis)?;
    hive.wait_until_stable();
    hive.restart(first.master, NodePart::Redis)?;
    hive.wait_until_stable();
    let row = "resident memory with all of these in use, MiB";
    let subscribers: Vec<[TcpStream; 2]> =
        HOSTS.map(|host| subscribe(&hive, host)).into_iter().collect::<Result<_, _>>()?;
    let started = Instant::now();
    while started.elapsed() < duration {
        for host in HOSTS {
            poll_endpoints(&hive, host)?;
            table.add(row, COST, resident_mib(sidecar_pid(&mut hive, host)));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    drop(subscribers);
    Ok(())
}

fn start_full_featured_hive() -> anyhow::Result<TestHive> {
    let mut hive = TestHive::empty(|_| {}).expect("a Redis server");
    let secret = hive.dir().join("secret");
    std::fs::write(&secret, "a-secret-for-nobody-but-these-three")?;
    let secret = format!("--secret-file={}", secret.display());
    let sentinel = format!("--sentinel-port={SENTINEL_PORT}");
    HOSTS.into_iter().try_for_each(|host| hive.start_with(host, &[&secret, &sentinel], &[]))?;
    Ok(hive)
}

/// Subscribes to `/events`, and to changes of the master on the Sentinel port.
fn subscribe(hive: &TestHive, host: u8) -> anyhow::Result<[TcpStream; 2]> {
    let open_stream = |port, request: &str| {
        let mut stream = TcpStream::connect(SocketAddr::from((hive.ip(host), port)))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        stream.read_exact(&mut [0; 16])?;
        anyhow::Ok(stream)
    };
    Ok([
        open_stream(HTTP_PORT, "GET /events HTTP/1.1\r\nHost: x\r\n\r\n")?,
        open_stream(SENTINEL_PORT, "SUBSCRIBE +switch-master\r\n")?,
    ])
}

/// Requests every page once, and asks the Sentinel port for the master.
fn poll_endpoints(hive: &TestHive, host: u8) -> anyhow::Result<()> {
    for path in ["/metrics", "/status", "/transitions"] {
        let reply = http::get(SocketAddr::from((hive.ip(host), HTTP_PORT)), path, TIMEOUT);
        let (code, _) = reply.map_err(|error| anyhow::anyhow!("{path}: {error}"))?;
        anyhow::ensure!(code == 200, "{path}: {code}");
    }
    let mut stream = TcpStream::connect(SocketAddr::from((hive.ip(host), SENTINEL_PORT)))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"SENTINEL GET-MASTER-ADDR-BY-NAME mymaster\r\n")?;
    let mut reply = [0; 4];
    stream.read_exact(&mut reply)?;
    anyhow::ensure!(&reply == b"*2\r\n", "the Sentinel port knows no master");
    Ok(())
}
