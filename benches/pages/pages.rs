//! One request at a time over loopback, on a connection that stays open, from the first byte sent to the
//! last byte read.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use hive_secrets::{Keyring, Secrets};
use hive_status::journal::Journal;
use hive_status::metrics::MetricsSource;
use hive_test_support::settings::status_only_sources;
use redis_hive::node::api::HttpSources;
use tokio::sync::{mpsc, oneshot, watch};

use crate::fifty;
use crate::figures::{Budget, Metric};

/// The name of the thread that serves.
pub const HTTP_THREAD_NAME: &str = "bench-http";
/// Between two requests: who asks does so now and then.
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);
/// The server closes connections after a minute.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(20);

/// A hive's HTTP server on a thread of its own, as the control plane is; ends with the value.
pub struct Server {
    pub addr: SocketAddr,
    pub journal: Journal,
    _shutdown: oneshot::Sender<()>,
}

impl Server {
    pub fn start() -> anyhow::Result<Server> {
        let (shutdown_tx, shutdown_rx) = oneshot::channel();
        let (addr_tx, addr_rx) = sync_channel(1);
        let journal = fifty::journal();
        let server_journal = journal.clone();
        std::thread::Builder::new().name(HTTP_THREAD_NAME.to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let Ok(runtime) = runtime {
                // Whoever waits for the address hears of an error by its absence.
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
    let (_status, status) = watch::channel(Arc::new(fifty::status()?));
    let measurements: Arc<dyn MetricsSource> = Arc::new(fifty::SampleMetrics);
    let (_measurements, measured) = watch::channel(measurements);
    let sources = HttpSources { metrics: measured, journal, ..status_only_sources(status) };
    let (admin_tx, _admin_rx) = mpsc::channel(1);
    let keyring = Keyring::fixed(Secrets::default());
    let http =
        redis_hive::node::api::start(Ipv4Addr::LOCALHOST.into(), 0, sources, admin_tx, keyring)?;
    addr_tx.send(http.addr)?;
    // It ends when the other half is dropped.
    let _ = shutdown_rx.await;
    Ok(())
}

/// Every page for so long.
pub fn measure_pages(duration: Duration) -> anyhow::Result<Vec<Metric>> {
    let server = Server::start()?;
    let rows = [("/metrics", true), ("/status", true), ("/transitions", false), ("/livez", false)];
    rows.into_iter()
        .map(|(path, has_budget)| {
            let (bytes, latencies) = measure_path(server.addr, path, duration)?;
            let metric = Metric::new(format!("{path}, 50 peers, {bytes} bytes"), "ms", 2);
            let mut metric = if has_budget {
                metric.with_budget(Budget::median_and_max(5.0, 5.0))
            } else {
                metric
            };
            latencies.iter().for_each(|latencies| metric.add(latencies.as_secs_f64() * 1e3));
            Ok(metric)
        })
        .collect()
}

/// The size of the page, and how long each answer took.
fn measure_path(
    addr: SocketAddr,
    path: &str,
    duration: Duration,
) -> anyhow::Result<(usize, Vec<Duration>)> {
    let mut connection = connect(addr)?;
    let (mut bytes, mut latencies) = (0, Vec::new());
    let started = Instant::now();
    let mut connected_at = started;
    // The first answer warms up what every further one finds warm.
    get(&mut connection, path)?;
    while latencies.is_empty() || started.elapsed() < duration {
        if connected_at.elapsed() > MAX_CONNECTION_AGE {
            (connection, connected_at) = (connect(addr)?, Instant::now());
            get(&mut connection, path)?;
        }
        std::thread::sleep(REQUEST_INTERVAL);
        let sent_at = Instant::now();
        bytes = get(&mut connection, path)?;
        latencies.push(sent_at.elapsed());
    }
    Ok((bytes, latencies))
}

fn connect(addr: SocketAddr) -> anyhow::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(addr)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    Ok(BufReader::new(stream))
}

/// The length of the body of one answer.
fn get(connection: &mut BufReader<TcpStream>, path: &str) -> anyhow::Result<usize> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
    connection.get_mut().write_all(request.as_bytes())?;
    let (mut line, mut length) = (String::new(), 0);
    loop {
        line.clear();
        anyhow::ensure!(connection.read_line(&mut line)? > 0, "it closed the connection");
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
    Ok(length)
}
