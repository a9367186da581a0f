//! The throughput of the Sentinel port: 50 connections, each with one request at a time.

use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use hive_sentinel::{SentinelServer, SentinelSettings};
use hive_test_support::settings::sentinel_settings;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::support::table::Table;
use crate::{COST, large_hive};

const CONNECTIONS: usize = 50;
const REQUEST: &[u8] =
    b"*3\r\n$8\r\nSENTINEL\r\n$23\r\nGET-MASTER-ADDR-BY-NAME\r\n$8\r\nmymaster\r\n";
const EXPECTED_REPLY: &[u8] = b"*2\r\n$8\r\n10.0.1.1\r\n$4\r\n6379\r\n";
const SAMPLE_DURATION: Duration = Duration::from_secs(1);

pub fn measure_sentinel(duration: Duration, table: &mut Table) -> anyhow::Result<()> {
    let port = start_sentinel()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let row = format!("Sentinel port, {CONNECTIONS} connections: answers/s");
    let started = Instant::now();
    while started.elapsed() < duration {
        let sample_start = Instant::now();
        let replies = runtime.block_on(run_clients(port.addr))? as f64;
        table.add(&row, COST, replies / sample_start.elapsed().as_secs_f64());
    }
    Ok(())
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
