//! The thread that sends routes to proxies beside applications.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::runtime::{self, LocalOptions};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::line::{PublishedRoute, RouteMessage, RouteNotice, RoutePing, RoutePong};
use super::waiting::HoldBarrier;
use super::{RouteAckCallback, boot_time_us};

/// Maximum number of proxies. Further connections are closed, and their proxies use another node.
const MAX_PROXIES: usize = 4096;
/// A proxy that is silent for this long is disconnected.
const PROXY_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of reads between two lines of the node: more often means a flood.
const MAX_READS_PER_UPDATE: u32 = 16;
/// Maximum length of a [`RoutePing`].
const MAX_PING_BYTES: usize = 64;

/// How often a line is sent if the route does not change.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeepaliveIntervals {
    /// Without a lease.
    without_lease: Duration,
    /// With a lease, which lasts for 0.6 of the peer timeout.
    with_lease: Duration,
}

impl KeepaliveIntervals {
    /// For proxies that use another node after this silence.
    pub fn from_peer_timeout(peer_timeout: Duration) -> KeepaliveIntervals {
        let min_interval = Duration::from_millis(10);
        KeepaliveIntervals {
            without_lease: (peer_timeout / 2).max(min_interval),
            with_lease: (peer_timeout * 3 / 20).max(min_interval),
        }
    }
}

/// A message of the control plane.
pub(super) enum PublisherCommand {
    /// Send this to all proxies.
    Notice(RouteNotice),
    /// The new end of the lease.
    Lease(Option<u64>),
    /// The number of connections that clients may still open to the master.
    FreeConnections(Option<u64>),
    /// Add this connection; the bytes were already read from it.
    AddConnection(std::net::TcpStream, Bytes),
}

/// Starts the thread; it ends when the sender is dropped.
///
/// # Errors
///
/// The thread cannot be started.
pub(super) fn spawn_publisher_thread(
    notice: RouteNotice,
    intervals: KeepaliveIntervals,
    on_applied: RouteAckCallback,
) -> io::Result<mpsc::UnboundedSender<PublisherCommand>> {
    let (sender, commands) = mpsc::unbounded_channel();
    std::thread::Builder::new().name("hive-routes".to_owned()).spawn(move || {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build_local(LocalOptions::default());
        match runtime {
            Ok(runtime) => runtime.block_on(run_publisher(commands, notice, intervals, on_applied)),
            // The channel closes, and the connections of all proxies with it.
            Err(error) => tracing::debug!(%error, "no runtime for routes"),
        }
    })?;
    Ok(sender)
}

async fn run_publisher(
    mut commands: mpsc::UnboundedReceiver<PublisherCommand>,
    mut notice: RouteNotice,
    intervals: KeepaliveIntervals,
    on_applied: RouteAckCallback,
) {
    let state = Rc::new(PublisherState {
        updates: watch::Sender::new(Arc::new(EncodedUpdate::new(0, &notice))),
        barrier: HoldBarrier::new(on_applied),
    });
    let (mut last_sent_at, mut last_id, mut free_connections) = (Instant::now(), 0, None);
    loop {
        let interval =
            if notice.lease.is_some() { intervals.with_lease } else { intervals.without_lease };
        let hold_deadline = state.barrier.deadline();
        tokio::select! {
            command = commands.recv() => match command {
                None => return,
                Some(PublisherCommand::Notice(new_notice)) => {
                    let route_changed = new_notice.number != notice.number;
                    notice = new_notice;
                    state.publish_notice(&notice, free_connections);
                    last_sent_at = Instant::now();
                    if route_changed {
                        let is_held = matches!(notice.route, PublishedRoute::Held(_));
                        state.barrier.start(is_held.then_some(notice.number));
                    }
                }
                Some(PublisherCommand::Lease(until)) => {
                    let previous_lease = std::mem::replace(&mut notice.lease, until);
                    // A longer lease can wait for the next line, unless the last one has expired.
                    if until < previous_lease || previous_lease.is_none_or(|previous_lease| previous_lease <= boot_time_us()) {
                        state.send_keepalive(until, free_connections);
                        last_sent_at = Instant::now();
                    }
                }
                // The next line brings it, unless proxies know nothing yet.
                Some(PublisherCommand::FreeConnections(count)) => {
                    if std::mem::replace(&mut free_connections, count).is_none() {
                        state.send_keepalive(notice.lease, free_connections);
                    }
                }
                Some(PublisherCommand::AddConnection(stream, buffered)) => {
                    last_id += 1;
                    state.add_connection(last_id, stream, buffered);
                }
            },
            () = sleep_until(last_sent_at + interval) => {
                state.send_keepalive(notice.lease, free_connections);
                last_sent_at = Instant::now();
            }
            () = sleep_until(hold_deadline.unwrap_or(last_sent_at)), if hold_deadline.is_some() => {
                state.barrier.finish();
            }
        }
    }
}

/// Lines for the proxies, encoded once for all of them.
struct EncodedUpdate {
    /// Number of the notice.
    sequence: u64,
    /// The newest notice.
    notice: Bytes,
    /// The line that followed it.
    trailer: Bytes,
}

impl EncodedUpdate {
    fn new(sequence: u64, notice: &RouteNotice) -> EncodedUpdate {
        let notice = RouteMessage::Route(notice.clone()).encode().into();
        EncodedUpdate { sequence, notice, trailer: Bytes::new() }
    }
}

/// State of all connections.
struct PublisherState {
    updates: watch::Sender<Arc<EncodedUpdate>>,
    barrier: HoldBarrier,
}

impl PublisherState {
    fn publish_notice(&self, notice: &RouteNotice, free_connections: Option<u64>) {
        let sequence = self.updates.borrow().sequence + 1;
        let trailer = free_connections
            .map(|free_connections| RouteMessage::Free(free_connections).encode().into())
            .unwrap_or_default();
        self.updates.send_replace(Arc::new(EncodedUpdate {
            trailer,
            ..EncodedUpdate::new(sequence, notice)
        }));
    }

    /// Sends the lease and the number of free connections, or an empty line.
    fn send_keepalive(&self, lease: Option<u64>, free_connections: Option<u64>) {
        let lines = lease
            .map(RouteMessage::Lease)
            .into_iter()
            .chain(free_connections.map(RouteMessage::Free));
        let lines: String = lines.map(|line| line.encode()).collect();
        let trailer = if lines.is_empty() { Bytes::from_static(b"\n") } else { lines.into() };
        self.updates.send_modify(|update| {
            let EncodedUpdate { sequence, notice, .. } = &**update;
            *update =
                Arc::new(EncodedUpdate { sequence: *sequence, notice: notice.clone(), trailer });
        });
    }

    fn add_connection(
        self: &Rc<PublisherState>,
        id: u64,
        socket: std::net::TcpStream,
        buffered: Bytes,
    ) {
        if self.barrier.proxy_count() >= MAX_PROXIES {
            return;
        }
        // Without this, Nagle's algorithm delays lines by 40 ms.
        let Ok(stream) = socket.set_nodelay(true).and_then(|()| TcpStream::from_std(socket)) else {
            return;
        };
        self.barrier.add_proxy(id);
        let state = self.clone();
        tokio::task::spawn_local(async move {
            state.serve_proxy(id, &stream, buffered.to_vec()).await;
            state.barrier.remove_proxy(id);
        });
    }

    /// Serves a proxy until it closes, sends too much, or reads too slowly. It then connects again.
    async fn serve_proxy(&self, id: u64, stream: &TcpStream, mut buffered: Vec<u8>) {
        let (mut updates, mut sent_sequence) = (self.updates.subscribe(), None);
        updates.mark_changed();
        let (mut reads, mut last_ping_at) = (0, Instant::now());
        if stream.writable().await.is_err() {
            return;
        }
        loop {
            tokio::select! {
                changed = updates.changed() => {
                    if changed.is_err() || last_ping_at.elapsed() >= PROXY_IDLE_TIMEOUT {
                        return;
                    }
                    let update = updates.borrow_and_update().clone();
                    let is_new = sent_sequence.replace(update.sequence) != Some(update.sequence);
                    let sent = !is_new || try_write_all(stream, &update.notice);
                    if !(sent && try_write_all(stream, &update.trailer)) {
                        return;
                    }
                    reads = 0;
                }
                ready = stream.readable() => {
                    reads += 1;
                    if ready.is_err() || reads > MAX_READS_PER_UPDATE || !try_read(stream, &mut buffered) {
                        return;
                    }
                    let Some(ping) = take_last_ping(&mut buffered) else { continue };
                    last_ping_at = Instant::now();
                    self.barrier.handle_ack(id, ping.acked_route);
                    let pong = RoutePong { sign: ping.sent_at, at: boot_time_us() };
                    if !try_write_all(stream, RouteMessage::Heard(pong).encode().as_bytes()) {
                        return;
                    }
                }
            }
        }
    }
}

/// Returns whether the socket buffer had room for all bytes. If not, the proxy does not read.
fn try_write_all(stream: &TcpStream, bytes: &[u8]) -> bool {
    bytes.is_empty() || stream.try_write(bytes).is_ok_and(|sent| sent == bytes.len())
}

/// Reads waiting bytes. Returns `false` at the end of the connection.
fn try_read(stream: &TcpStream, buffered: &mut Vec<u8>) -> bool {
    let mut buffer = [0; MAX_PING_BYTES];
    match stream.try_read(&mut buffer) {
        Ok(0) => false,
        Ok(count) => {
            buffered.extend_from_slice(buffer.get(..count).unwrap_or_default());
            true
        }
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    }
}

/// Removes all complete lines and parses the last one.
fn take_last_ping(buffered: &mut Vec<u8>) -> Option<RoutePing> {
    let end = buffered.iter().rposition(|byte| *byte == b'\n');
    let lines: Vec<u8> = buffered.drain(..end.map_or(0, |end| end + 1)).collect();
    if buffered.len() > MAX_PING_BYTES {
        buffered.clear();
    }
    RoutePing::parse(std::str::from_utf8(&lines).ok()?.lines().last()?)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    fn notice() -> RouteNotice {
        RouteNotice {
            hive: "shop".to_owned(),
            started: 1,
            silence_ms: 1000,
            number: 1,
            route: PublishedRoute::Hold,
            lease: None,
            moves: None,
            successors: Vec::new(),
        }
    }

    /// Connects to the thread like a proxy.
    fn connect(commands: &mpsc::UnboundedSender<PublisherCommand>) -> TcpStream {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let proxy = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let (node, _) = listener.accept().expect("connected");
        node.set_nonblocking(true).expect("set");
        assert!(commands.send(PublisherCommand::AddConnection(node, Bytes::new())).is_ok());
        proxy.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
        proxy
    }

    fn start_publisher() -> mpsc::UnboundedSender<PublisherCommand> {
        let intervals = KeepaliveIntervals::from_peer_timeout(Duration::from_secs(1));
        spawn_publisher_thread(notice(), intervals, Arc::new(|_| {})).expect("a thread")
    }

    #[test]
    fn a_proxy_receives_the_route_and_a_pong() {
        let commands = start_publisher();
        let mut proxy = connect(&commands);
        let mut lines = BufReader::new(proxy.try_clone().expect("a clone")).lines();
        let mut next = || loop {
            let line = lines.next().expect("it goes on").expect("text");
            if !line.is_empty() {
                return serde_json::from_str::<RouteMessage>(&line).expect(&line);
            }
        };
        assert_eq!(next(), RouteMessage::Route(notice()));
        proxy.write_all(b"12 0\n").expect("sent");
        assert!(matches!(next(), RouteMessage::Heard(RoutePong { sign: 12, .. })));
        let changed = RouteNotice { number: 2, lease: Some(u64::MAX), ..notice() };
        assert!(commands.send(PublisherCommand::Notice(changed.clone())).is_ok());
        assert_eq!(next(), RouteMessage::Route(changed));
        assert_eq!(next(), RouteMessage::Lease(u64::MAX), "it is renewed");
    }

    #[test]
    fn a_proxy_that_floods_is_closed_and_others_stay() {
        let commands = start_publisher();
        let (mut flooding, quiet) = (connect(&commands), connect(&commands));
        let closed = (0..1_000_000).any(|_| flooding.write_all(b"1 0\n").is_err());
        assert!(closed, "a million signs were taken");
        let mut line = String::new();
        BufReader::new(quiet).read_line(&mut line).expect("it is served");
        assert!(line.starts_with("{\"route\":"), "{line}");
    }
}
