//! The CPU time of `/events` with a hundred viewers and one transition per second.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::http::{HTTP_THREAD_NAME, Server};
use crate::large_hive::JOURNAL_RUN_ID;
use crate::support::table::Table;
use crate::support::usage::thread_cpu_seconds;
use crate::{COST, large_hive};

const VIEWERS: u64 = 100;
/// The server ends a stream after 55 s, and the viewers here do not reconnect.
const MAX_DURATION: Duration = Duration::from_secs(45);

/// Samples the CPU share of the serving thread once a second.
pub fn measure_events(duration: Duration, table: &mut Table) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure_viewers(duration.min(MAX_DURATION), table))
}

async fn measure_viewers(duration: Duration, table: &mut Table) -> anyhow::Result<()> {
    let server = Server::start()?;
    let row = format!("{VIEWERS} viewers of the page, one event a second: % of a CPU");
    let events = Arc::new(AtomicU64::new(0));
    let mut viewers = JoinSet::new();
    (0..VIEWERS).for_each(|_| _ = viewers.spawn(run_viewer(server.addr, events.clone())));
    wait_for_events(&events, VIEWERS).await?;
    let started = Instant::now();
    while started.elapsed() < duration {
        let (before, sent_at) = (thread_cpu_seconds(HTTP_THREAD_NAME), Instant::now());
        let events_before = events.load(Ordering::Relaxed);
        server.journal.push(large_hive::transition(large_hive::TRANSITIONS + 1));
        wait_for_events(&events, events_before + VIEWERS).await?;
        tokio::time::sleep_until((sent_at + Duration::from_secs(1)).into()).await;
        let cpu_used = thread_cpu_seconds(HTTP_THREAD_NAME) - before;
        table.add(&row, COST, cpu_used / sent_at.elapsed().as_secs_f64() * 100.0);
    }
    anyhow::ensure!(viewers.try_join_next().is_none(), "a viewer was closed");
    Ok(())
}

/// Waits until the viewers together have received `count` events.
async fn wait_for_events(events: &AtomicU64, count: u64) -> anyhow::Result<()> {
    let all = async {
        while events.load(Ordering::Relaxed) < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    Ok(tokio::time::timeout(Duration::from_secs(30), all).await?)
}

/// Subscribes to new events as the web page does, and counts the stream's first line (`retry:`) and
/// each transition.
async fn run_viewer(addr: SocketAddr, events: Arc<AtomicU64>) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(addr).await?;
    let last = large_hive::TRANSITIONS;
    let request =
        format!("GET /events?brief&last={JOURNAL_RUN_ID}-{last} HTTP/1.1\r\nHost: x\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let (mut buffer, mut line) = (vec![0; 64 * 1024], Vec::new());
    loop {
        let count = stream.read(&mut buffer).await?;
        anyhow::ensure!(count > 0, "the stream ended");
        for byte in &buffer[..count] {
            if *byte != b'\n' {
                line.push(*byte);
                continue;
            }
            events.fetch_add(
                u64::from(line == b"event: transition" || line.starts_with(b"retry: ")),
                Ordering::Relaxed,
            );
            line.clear();
        }
    }
}
