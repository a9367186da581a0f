//! A port for clients of Redis Sentinel: it reports the master, the replicas and the other nodes,
//! and publishes changes. Clients cannot change anything. `docs/reference/sentinel.md` describes
//! the replies.
//!
//! The event loop of the node publishes a [`Topology`]. Everything else runs on a thread of its
//! own, so that clients never delay a heartbeat. This file has that thread and its connections,
//! with limits on their number and duration.

mod commands;
mod pubsub;
mod settings;
mod topology;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hive_net::Listener;
use hive_resp::{ReplyWriter, RequestParser, RespVersion};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::commands::{SentinelCounters, SentinelSession, SentinelShared};
use crate::pubsub::{SentinelEvent, topology_events};
pub use crate::settings::{RedisPasswordCheck, SentinelLimits, SentinelSettings};
pub use crate::topology::{Topology, TopologyInstance, TopologyMaster, TopologyReplica};

const READ_CHUNK_BYTES: usize = 4 * 1024;
/// Replies to a pipeline are written when they reach this size, so that the buffer stays small.
const FLUSH_THRESHOLD_BYTES: usize = 16 * 1024;
/// The interval of TCP keepalive. If a client's machine vanishes, an idle connection ends after
/// about four intervals.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// Starts the thread of the server. `listener` must be nonblocking.
pub fn start(listener: TcpListener, settings: SentinelSettings) -> io::Result<SentinelServer> {
    let addr = listener.local_addr()?;
    let (topology, topology_rx) = watch::channel(Arc::new(Topology::default()));
    let shared = Arc::new(SentinelShared {
        events: broadcast::Sender::new(settings.limits.max_queued_events),
        settings,
        port: addr.port(),
        topology: topology_rx,
        started_at: Instant::now(),
        counters: SentinelCounters::default(),
    });
    let stop = CancellationToken::new();
    let thread_stop = stop.clone();
    let thread = std::thread::Builder::new().name("hive-sentinel".to_owned()).spawn(move || {
        if let Err(error) = run(listener, shared, &thread_stop) {
            tracing::error!(
                event = "sentinel_failed", %error, "the --sentinel-port stopped answering"
            );
        }
    })?;
    Ok(SentinelServer { addr, topology, stop, thread: Some(thread) })
}

/// The running server. Dropping it closes its connections and ends its thread.
#[derive(Debug)]
pub struct SentinelServer {
    pub addr: SocketAddr,
    topology: watch::Sender<Arc<Topology>>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl SentinelServer {
    /// Sets the current topology. If it has no master, the last known master is reported as down.
    pub fn publish(&self, topology: Topology) {
        let next = topology.with_history(&self.topology.borrow());
        self.topology.send_replace(Arc::new(next));
    }
}

impl Drop for SentinelServer {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}

fn run(
    listener: TcpListener,
    shared: Arc<SentinelShared>,
    stop: &CancellationToken,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serve = accept_clients(listener, shared);
    runtime.block_on(stop.run_until_cancelled(serve)).unwrap_or(Ok(()))
}

/// Accepts clients and publishes changes of the topology. Returns only if the listener cannot be
/// registered with the runtime.
async fn accept_clients(listener: TcpListener, shared: Arc<SentinelShared>) -> io::Result<()> {
    let mut listener = Listener::new(listener, "sentinel")?;
    let mut connections = JoinSet::new();
    let mut publisher = TopologyPublisher::new(&shared);
    loop {
        tokio::select! {
            (stream, _) = listener.accept() => {
                while connections.try_join_next().is_some() {}
                if connections.len() < shared.settings.limits.max_connections {
                    connections.spawn(serve_client(stream, Arc::clone(&shared)));
                } else {
                    reject_client(&stream, &shared);
                }
            }
            () = publisher.changed() => publisher.publish(),
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Turns each change of the topology into events for the subscribers.
struct TopologyPublisher {
    shared: Arc<SentinelShared>,
    topology: watch::Receiver<Arc<Topology>>,
    published: Arc<Topology>,
}

impl TopologyPublisher {
    fn new(shared: &Arc<SentinelShared>) -> TopologyPublisher {
        let mut topology = shared.topology.clone();
        let published = Arc::clone(&topology.borrow_and_update());
        TopologyPublisher { shared: Arc::clone(shared), topology, published }
    }

    async fn changed(&mut self) {
        if self.topology.changed().await.is_err() {
            // The server was dropped, which also cancels this task.
            std::future::pending::<()>().await;
        }
    }

    fn publish(&mut self) {
        let current = Arc::clone(&self.topology.borrow_and_update());
        for event in topology_events(&self.shared.settings, &self.published, &current) {
            // Sending fails if no client has subscribed, which is normal.
            let _ = self.shared.events.send(Arc::new(event));
        }
        self.published = current;
    }
}

/// Sends Redis's "max number of clients" error to a client above the limit, unless writing would
/// block.
fn reject_client(stream: &TcpStream, shared: &SentinelShared) {
    SentinelCounters::increment(&shared.counters.rejected);
    let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
}

async fn serve_client(stream: TcpStream, shared: Arc<SentinelShared>) {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(3);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    let _ = stream.set_nodelay(true);
    let id = SentinelCounters::increment(&shared.counters.connections);
    shared.counters.clients.fetch_add(1, Ordering::Relaxed);
    let mut connection = SentinelConnection {
        session: SentinelSession::new(Arc::clone(&shared), id),
        stream,
        requests: RequestParser::default(),
        out: Vec::new(),
        events: None,
        deadline: Instant::now() + shared.settings.limits.request_timeout,
    };
    if let Err(error) = connection.run(&shared).await {
        tracing::debug!(id, "Sentinel: a connection ended early: {error}");
    }
    shared.counters.clients.fetch_sub(1, Ordering::Relaxed);
}

struct SentinelConnection {
    stream: TcpStream,
    session: SentinelSession,
    requests: RequestParser,
    /// Replies that are not written yet.
    out: Vec<u8>,
    /// Receives the Pub/Sub events; `None` while the client has no subscriptions.
    events: Option<broadcast::Receiver<Arc<SentinelEvent>>>,
    /// When the connection is closed for inactivity, unless the client has subscriptions.
    deadline: Instant,
}

impl SentinelConnection {
    async fn run(&mut self, shared: &SentinelShared) -> io::Result<()> {
        loop {
            let closing = self.handle_requests(shared).await?;
            self.flush(shared.settings.limits.write_timeout).await?;
            if closing || !self.wait_for_input(shared).await? {
                return Ok(());
            }
        }
    }

    /// Answers all complete requests. Returns whether the connection must be closed.
    async fn handle_requests(&mut self, shared: &SentinelShared) -> io::Result<bool> {
        let limits = shared.settings.limits;
        let partial = self.requests.is_partial();
        let mut handled_any = false;
        loop {
            match self.requests.next_request() {
                Ok(Some(request)) => {
                    handled_any = true;
                    self.session.handle_request(&request, &mut self.out);
                    self.update_event_receiver(shared);
                    if self.session.closing {
                        return Ok(true);
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    let protocol = RespVersion::Resp2;
                    ReplyWriter { out: &mut self.out, protocol }.error(&format!("ERR {error}"));
                    return Ok(true);
                }
            }
            if self.out.len() > FLUSH_THRESHOLD_BYTES {
                self.flush(limits.write_timeout).await?;
            }
        }
        // Only a finished request or the start of a new one moves the deadline, so a client cannot
        // keep its connection open by sending one request byte by byte.
        if handled_any || partial != self.requests.is_partial() {
            let partial = self.requests.is_partial();
            let limit = if partial { limits.request_timeout } else { limits.idle_timeout };
            self.deadline = Instant::now() + limit;
        }
        Ok(false)
    }

    /// Keeps a receiver of events exactly while the client has subscriptions.
    fn update_event_receiver(&mut self, shared: &SentinelShared) {
        match (self.session.subscriptions.is_subscribed(), self.events.is_some()) {
            (true, false) => self.events = Some(shared.events.subscribe()),
            (false, true) => self.events = None,
            _ => {}
        }
    }

    /// Waits for data or an event. Returns `false` at the end of the connection.
    async fn wait_for_input(&mut self, shared: &SentinelShared) -> io::Result<bool> {
        if self.requests.buffer.is_empty() {
            // An idle connection keeps no buffer, because there may be thousands.
            self.requests.buffer = Default::default();
            self.out = Vec::new();
        }
        // A subscriber may be silent forever, but not in the middle of a request.
        let may_idle = self.events.is_some() && !self.requests.is_partial();
        tokio::select! {
            ready = self.stream.readable() => {
                ready?;
                self.read()
            }
            event = next_event(&mut self.events) => {
                let Some(event) = event else { return Ok(false) };
                self.session.write_event(&event, &mut self.out);
                self.flush(shared.settings.limits.write_timeout).await?;
                Ok(true)
            }
            () = sleep_until(self.deadline.into()), if !may_idle => Ok(false),
        }
    }

    /// Reads the available data. Returns `false` if the client has closed the connection.
    fn read(&mut self) -> io::Result<bool> {
        self.requests.buffer.reserve(READ_CHUNK_BYTES);
        match self.stream.try_read_buf(&mut self.requests.buffer) {
            Ok(len) => Ok(len > 0),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Writes all replies. Fails if the client is gone, or does not read within `limit`.
    async fn flush(&mut self, limit: Duration) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }
        timeout(limit, self.stream.write_all(&self.out)).await??;
        self.out.clear();
        Ok(())
    }
}

/// Waits for the next event, forever if there is no receiver. `None` if the subscriber has fallen
/// too far behind, and must be closed.
async fn next_event(
    events: &mut Option<broadcast::Receiver<Arc<SentinelEvent>>>,
) -> Option<Arc<SentinelEvent>> {
    match events {
        Some(events) => events.recv().await.ok(),
        None => std::future::pending().await,
    }
}
