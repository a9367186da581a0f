//! The throughput of the Sentinel port: 50 connections, each with one request at a time.

use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use hive_sentinel::{SentinelServer, SentinelSettings};
use hive_test_support::settings::sentinel_settings;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::large_hive;
use crate::support::table::{Budget, Metric};
use crate::support::usage::thread_cpu_seconds;

const CONNECTIONS: usize = 50;
/// The name that `hive_sentinel` gives its thread.
const SENTINEL_THREAD_NAME: &str = "hive-sentinel";
const REQUEST: &[u8] =
    b"*3\r\n$8\r\nSENTINEL\r\n$23\r\nGET-MASTER-ADDR-BY-NAME\r\n$8\r\nmymaster\r\n";
const EXPECTED_REPLY: &[u8] = b"*2\r\n$8\r\n10.0.1.1\r\n$4\r\n6379\r\n";
const SAMPLE_DURATION: Duration = Duration::from_secs(1);

/// Measures the replies per second, and per second of the port's CPU time.
pub fn measure_sentinel(duration: Duration) -> anyhow::Result<[Metric; 2]> {
    let port = start_sentinel()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let name = "Sentinel port, GET-MASTER-ADDR-BY-NAME, 50 connections: answers";
    let mut rate = Metric::new(name, "/s", 0).with_budget(Budget::min_median(20_000.0));
    let mut rate_per_cpu_second =
        Metric::new("the same for each second of its thread's CPU time", "/s", 0);
    let started = Instant::now();
    while started.elapsed() < duration {
        let (before, sample_start) = (thread_cpu_seconds(SENTINEL_THREAD_NAME), Instant::now());
        let replies = runtime.block_on(run_clients(port.addr))? as f64;
        rate.add(replies / sample_start.elapsed().as_secs_f64());
        rate_per_cpu_second.add(replies / (thread_cpu_seconds(SENTINEL_THREAD_NAME) - before));
    }
    Ok([rate, rate_per_cpu_second])
}

fn start_sentinel() -> anyhow::Result<SentinelServer> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let settings = SentinelSettings { quorum: 1, ..sentinel_settings() };
    let port = hive_sentinel::start(listener, settings)?;
    port.publish(large_hive::topology());
    Ok(port)
}

/// Returns the number of replies to all clients in one sample.
async fn run_clients(addr: SocketAddr) -> anyhow::Result<u64> {
    let deadline = Instant::now() + SAMPLE_DURATION;
    let mut clients = JoinSet::new();
    (0..CONNECTIONS).for_each(|_| _ = clients.spawn(run_client(addr, deadline)));
    let mut replies = 0;
    while let Some(result) = clients.join_next().await {
        replies += result??;
    }
    Ok(replies)
}

async fn run_client(addr: SocketAddr, deadline: Instant) -> anyhow::Result<u64> {
    let mut stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    let (mut replies, mut reply) = (0, [0; EXPECTED_REPLY.len()]);
    while Instant::now() < deadline {
        stream.write_all(REQUEST).await?;
        stream.read_exact(&mut reply).await?;
        anyhow::ensure!(
            reply == EXPECTED_REPLY,
            "wrong reply: {}",
            String::from_utf8_lossy(&reply)
        );
        replies += 1;
    }
    Ok(replies)
}
