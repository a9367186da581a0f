//! The latency of the HTTP pages: one request at a time on an open loopback connection, from the
//! first byte sent to the last byte read.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use hive_secrets::{Keyring, Secrets};
use hive_status::journal::Journal;
use hive_status::metrics::MetricsSource;
use hive_test_support::settings::status_only_sources;
use redis_hive::node::http_routes::HttpSources;
use tokio::sync::{mpsc, oneshot, watch};

use crate::support::millis;
use crate::support::table::Table;
use crate::{COST, large_hive};

pub const HTTP_THREAD_NAME: &str = "bench-http";
/// Real clients pause between requests, so the server's thread has to wake up for each.
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);
/// The server closes connections after a minute.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(20);

/// A node's HTTP server, on a thread of its own as in the sidecar. Dropping it stops the server.
pub struct Server {
    pub addr: SocketAddr,
    pub journal: Journal,
    _shutdown: oneshot::Sender<()>,
}

impl Server {
    pub fn start() -> anyhow::Result<Server> {
        let (shutdown_tx, shutdown_rx) = oneshot::channel();
        let (addr_tx, addr_rx) = sync_channel(1);
        let journal = large_hive::journal();
        let server_journal = journal.clone();
        std::thread::Builder::new().name(HTTP_THREAD_NAME.to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let Ok(runtime) = runtime {
                // An error drops `addr_tx`, which makes the `recv` below fail.
                let _ = runtime.block_on(serve(server_journal, addr_tx, shutdown_rx));
            }
        })?;
        Ok(Server { addr: addr_rx.recv()?, journal, _shutdown: shutdown_tx })
    }
}

async fn serve(
    journal: Journal,
    addr_tx: std::sync::mpsc::SyncSender<SocketAddr>,
    shutdown_rx: oneshot::Receiver<()>,
) -> anyhow::Result<()> {
    let (_status, status) = watch::channel(Arc::new(large_hive::status()?));
    let measurements: Arc<dyn MetricsSource> = Arc::new(large_hive::SampleMetrics);
    let (_measurements, measured) = watch::channel(measurements);
    let sources = HttpSources { metrics: measured, journal, ..status_only_sources(status) };
    let (admin_tx, _admin_rx) = mpsc::channel(1);
    let keyring = Keyring::fixed(Secrets::default());
    let http = redis_hive::node::http_routes::start(
        Ipv4Addr::LOCALHOST.into(),
        0,
        sources,
        admin_tx,
        keyring,
    )?;
    addr_tx.send(http.addr)?;
    // Waits until the `Server` is dropped.
    let _ = shutdown_rx.await;
    Ok(())
}

pub fn measure_pages(duration: Duration, table: &mut Table) -> anyhow::Result<()> {
    let server = Server::start()?;
    for path in ["/metrics", "/status"] {
        let row = format!("`{path}` with 50 peers, ms");
        for latency in measure_path(server.addr, path, duration)? {
            table.add(&row, COST, millis(latency));
        }
    }
    Ok(())
}

/// Returns the latency of each request.
fn measure_path(addr: SocketAddr, path: &str, duration: Duration) -> anyhow::Result<Vec<Duration>> {
    let mut connection = connect(addr)?;
    let mut latencies = Vec::new();
    let started = Instant::now();
    let mut connected_at = started;
    // The first request only warms up caches and buffers.
    get(&mut connection, path)?;
    while latencies.is_empty() || started.elapsed() < duration {
        if connected_at.elapsed() > MAX_CONNECTION_AGE {
            (connection, connected_at) = (connect(addr)?, Instant::now());
            get(&mut connection, path)?;
        }
        std::thread::sleep(REQUEST_INTERVAL);
        let sent_at = Instant::now();
        get(&mut connection, path)?;
        latencies.push(sent_at.elapsed());
    }
    Ok(latencies)
}

fn connect(addr: SocketAddr) -> anyhow::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(addr)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    Ok(BufReader::new(stream))
}

/// Requests a page, and reads all of it.
fn get(connection: &mut BufReader<TcpStream>, path: &str) -> anyhow::Result<()> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
    connection.get_mut().write_all(request.as_bytes())?;
    let (mut line, mut length) = (String::new(), 0);
    loop {
        line.clear();
        anyhow::ensure!(connection.read_line(&mut line)? > 0, "the server closed the connection");
        let line = line.trim_end().to_ascii_lowercase();
        if let Some(text) = line.strip_prefix("content-length: ") {
            length = text.parse()?;
        }
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; length];
    connection.read_exact(&mut body)?;
    Ok(())
}
