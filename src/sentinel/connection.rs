//! Connections, with limits on their number and duration.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hive_net::Listener;
use hive_resp::{ReplyWriter, RequestParser, RespVersion};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::broadcast;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::events::SentinelEvent;
use crate::session::SentinelSession;
use crate::{SentinelCounters, SentinelShared, Topology, events};

/// Size of a read.
const READ_CHUNK_BYTES: usize = 4 * 1024;
/// Replies are sent when they reach about this size.
const FLUSH_THRESHOLD_BYTES: usize = 16 * 1024;
/// If the machine of a client vanishes, this is noticed after about four intervals, even on an idle
/// connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// Accepts and serves connections, forever.
///
/// # Errors
///
/// The listener cannot be used.
pub(super) async fn accept_clients(
    listener: TcpListener,
    shared: Arc<SentinelShared>,
) -> io::Result<()> {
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

/// Publishes changes of the topology as events.
struct TopologyPublisher {
    shared: Arc<SentinelShared>,
    topology: tokio::sync::watch::Receiver<Arc<Topology>>,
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
            // The node is stopping, and this task with it.
            std::future::pending::<()>().await;
        }
    }

    fn publish(&mut self) {
        let current = Arc::clone(&self.topology.borrow_and_update());
        for event in events::topology_events(&self.shared.settings, &self.published, &current) {
            // A missing subscriber is not an error.
            let _ = self.shared.events.send(Arc::new(event));
        }
        self.published = current;
    }
}

/// Sends the reason of a refusal, if that does not block.
fn reject_client(stream: &TcpStream, shared: &SentinelShared) {
    SentinelCounters::increment(&shared.counters.rejected);
    let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
}

/// Serves one connection until its end.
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
    /// Unsent replies.
    out: Vec<u8>,
    /// Present while the client has subscriptions.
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

    /// Answers all complete requests. Returns whether the connection ends.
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
        // A request that arrives byte by byte does not extend the deadline.
        if handled_any || partial != self.requests.is_partial() {
            let partial = self.requests.is_partial();
            let limit = if partial { limits.request_timeout } else { limits.idle_timeout };
            self.deadline = Instant::now() + limit;
        }
        Ok(false)
    }

    /// Receives events from the first subscription on, until there is none.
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
        // A subscriber may be silent, but not in the middle of a request.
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
            () = sleep_until(self.deadline), if !may_idle => Ok(false),
        }
    }

    /// Reads available data. Returns `false` at the end of file.
    fn read(&mut self) -> io::Result<bool> {
        self.requests.buffer.reserve(READ_CHUNK_BYTES);
        match self.stream.try_read_buf(&mut self.requests.buffer) {
            Ok(len) => Ok(len > 0),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Sends all replies.
    ///
    /// # Errors
    ///
    /// The client is gone, or does not read.
    async fn flush(&mut self, limit: Duration) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }
        timeout(limit, self.stream.write_all(&self.out)).await??;
        self.out.clear();
        Ok(())
    }
}

/// The next event; `None`: the subscriber has missed too many.
async fn next_event(
    events: &mut Option<broadcast::Receiver<Arc<SentinelEvent>>>,
) -> Option<Arc<SentinelEvent>> {
    match events {
        Some(events) => events.recv().await.ok(),
        None => std::future::pending().await,
    }
}
