//! Connections, with limits on their number and duration.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hive_net::Listener;
use hive_resp::{Answer, Protocol, SmallRequests};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::broadcast;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::events::Event;
use crate::session::Session;
use crate::{Counters, Site, Topology, events};

/// Size of a read.
const READ_BYTES: usize = 4 * 1024;
/// Replies are sent when they reach about this size.
const UNSENT_BYTES: usize = 16 * 1024;
/// If the machine of a client vanishes, this is noticed after about four intervals, even on an idle
/// connection.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Accepts and serves connections, forever.
///
/// # Errors
///
/// The listener cannot be used.
pub(super) async fn serve(listener: TcpListener, site: Arc<Site>) -> io::Result<()> {
    let mut listener = Listener::new(listener, "sentinel")?;
    let mut connections = JoinSet::new();
    let mut teller = Teller::new(&site);
    loop {
        tokio::select! {
            (stream, _) = listener.accept() => {
                while connections.try_join_next().is_some() {}
                if connections.len() < site.settings.limits.connections {
                    connections.spawn(one(stream, Arc::clone(&site)));
                } else {
                    reject(&stream, &site);
                }
            }
            () = teller.changed() => teller.tell(),
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Publishes changes of the topology as events.
struct Teller {
    site: Arc<Site>,
    seen: tokio::sync::watch::Receiver<Arc<Topology>>,
    told: Arc<Topology>,
}

impl Teller {
    fn new(site: &Arc<Site>) -> Teller {
        let mut seen = site.topology.clone();
        let told = Arc::clone(&seen.borrow_and_update());
        Teller { site: Arc::clone(site), seen, told }
    }

    async fn changed(&mut self) {
        if self.seen.changed().await.is_err() {
            // The node is stopping, and this task with it.
            std::future::pending::<()>().await;
        }
    }

    fn tell(&mut self) {
        let now = Arc::clone(&self.seen.borrow_and_update());
        for event in events::between(&self.site.settings, &self.told, &now) {
            // A missing subscriber is not an error.
            let _ = self.site.events.send(Arc::new(event));
        }
        self.told = now;
    }
}

/// Sends the reason of a refusal, if that does not block.
fn reject(stream: &TcpStream, site: &Site) {
    Counters::add(&site.counters.rejected);
    let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
}

/// Serves one connection until its end.
async fn one(stream: TcpStream, site: Arc<Site>) {
    let alive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(3);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&alive);
    let _ = stream.set_nodelay(true);
    let id = Counters::add(&site.counters.connections);
    site.counters.clients.fetch_add(1, Ordering::Relaxed);
    let mut connection = Connection {
        session: Session::new(Arc::clone(&site), id),
        stream,
        requests: SmallRequests::default(),
        out: Vec::new(),
        events: None,
        deadline: Instant::now() + site.settings.limits.request,
    };
    if let Err(error) = connection.run(&site).await {
        tracing::debug!(id, "Sentinel: a connection ended early: {error}");
    }
    site.counters.clients.fetch_sub(1, Ordering::Relaxed);
}

struct Connection {
    stream: TcpStream,
    session: Session,
    requests: SmallRequests,
    /// Unsent replies.
    out: Vec<u8>,
    /// Present while the client has subscriptions.
    events: Option<broadcast::Receiver<Arc<Event>>>,
    /// When the connection is closed for inactivity, unless the client has subscriptions.
    deadline: Instant,
}

impl Connection {
    async fn run(&mut self, site: &Site) -> io::Result<()> {
        loop {
            let closing = self.answer(site).await?;
            self.flush(site.settings.limits.write).await?;
            if closing || !self.turn(site).await? {
                return Ok(());
            }
        }
    }

    /// Answers all complete requests. Returns whether the connection ends.
    async fn answer(&mut self, site: &Site) -> io::Result<bool> {
        let limits = site.settings.limits;
        let partial = self.requests.is_partial();
        let mut any = false;
        loop {
            match self.requests.next_request() {
                Ok(Some(request)) => {
                    any = true;
                    self.session.answer(&request, &mut self.out);
                    self.listen(site);
                    if self.session.closing {
                        return Ok(true);
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    let protocol = Protocol::Resp2;
                    Answer { out: &mut self.out, protocol }.error(&format!("ERR {error}"));
                    return Ok(true);
                }
            }
            if self.out.len() > UNSENT_BYTES {
                self.flush(limits.write).await?;
            }
        }
        // A request that arrives byte by byte does not extend the deadline.
        if any || partial != self.requests.is_partial() {
            let partial = self.requests.is_partial();
            let span = if partial { limits.request } else { limits.idle };
            self.deadline = Instant::now() + span;
        }
        Ok(false)
    }

    /// Receives events from the first subscription on, until there is none.
    fn listen(&mut self, site: &Site) {
        match (self.session.subscriptions.any(), self.events.is_some()) {
            (true, false) => self.events = Some(site.events.subscribe()),
            (false, true) => self.events = None,
            _ => {}
        }
    }

    /// Waits for data or an event. Returns `false` at the end of the connection.
    async fn turn(&mut self, site: &Site) -> io::Result<bool> {
        if self.requests.buffer.is_empty() {
            // An idle connection keeps no buffer, because there may be thousands.
            self.requests.buffer = Default::default();
            self.out = Vec::new();
        }
        // A subscriber may be silent, but not in the middle of a request.
        let may_wait = self.events.is_some() && !self.requests.is_partial();
        tokio::select! {
            ready = self.stream.readable() => {
                ready?;
                self.read()
            }
            event = next(&mut self.events) => {
                let Some(event) = event else { return Ok(false) };
                self.session.tell(&event, &mut self.out);
                self.flush(site.settings.limits.write).await?;
                Ok(true)
            }
            () = sleep_until(self.deadline), if !may_wait => Ok(false),
        }
    }

    /// Reads available data. Returns `false` at the end of file.
    fn read(&mut self) -> io::Result<bool> {
        self.requests.buffer.reserve(READ_BYTES);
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
async fn next(events: &mut Option<broadcast::Receiver<Arc<Event>>>) -> Option<Arc<Event>> {
    match events {
        Some(events) => events.recv().await.ok(),
        None => std::future::pending().await,
    }
}
