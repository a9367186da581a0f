//! The node's side of [`crate::route_protocol`]: sends the node's route to application proxies.
//!
//! [`RouteEndpoint`] answers `GET /route` and upgrades the connection, which the node then passes
//! to [`RoutePublisher::add_connection`]. A separate thread, started with the first connection,
//! serves all proxies. So many or slow proxies cannot delay an election: the event loop only sends
//! that thread one command for each change.
//!
//! A switchover waits until the application proxies hold their clients, as it waits for the node's
//! own proxy. `HoldBarrier` counts their acknowledgements.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hive_election_api::{MovePolicy, RedisAddr, Route, RunId, Time};
use hive_http::auth::bearer_token;
use hive_http::response::{HttpResponse, build_response, text_response};
use hive_http::server::HttpContext;
use hive_net::{ShortLimit, boot_time_us};
use hive_secrets::{Keyring, Secrets};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderValue, UPGRADE, WWW_AUTHENTICATE};
use tokio::net::TcpStream;
use tokio::runtime::{self, LocalOptions};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::route_protocol::{
    PublishedRoute, ROUTE_PROTOCOL, RouteMessage, RouteNotice, RoutePing, RoutePong, RouteServer,
    SessionMoves,
};

/// Maximum number of proxies. Further connections are closed, and their proxies use another node.
const MAX_PROXIES: usize = 4096;
/// A proxy that sends no ping for this long is disconnected.
const PROXY_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Limit on the reads from one proxy between two updates that the node sends to it. A proxy that
/// causes more reads is flooding the node, and is disconnected.
const MAX_READS_PER_UPDATE: u32 = 16;
/// Maximum length of a [`RoutePing`].
const MAX_PING_BYTES: usize = 64;
/// How long a switchover waits for proxies to hold their clients. This must be well below the 150
/// ms for which the leader waits for each node.
const HOLD_ACK_TIMEOUT: ShortLimit = ShortLimit::from_millis(40);

/// The handler of `GET /route`. An upgraded connection leaves the HTTP server, and no longer counts
/// towards its limit on connections.
#[derive(Clone, Debug)]
pub struct RouteEndpoint {
    /// Passes upgraded connections to the node's event loop.
    pub connections: mpsc::Sender<UpgradedConnection>,
    /// The client secrets. Without any, reading routes needs no secret.
    pub client_keyring: Keyring,
}

impl RouteEndpoint {
    /// Answers the request. If the node has client secrets, the request must present one of them or
    /// one of `hive_secrets`.
    pub fn handle(
        &self,
        context: &HttpContext,
        headers: &HeaderMap,
        hive_secrets: &Secrets,
    ) -> HttpResponse {
        let secrets = self.client_keyring.secrets();
        let is_accepted = |token| secrets.accepts(token) || hive_secrets.accepts(token);
        if !secrets.is_empty() && !bearer_token(headers).is_some_and(is_accepted) {
            let reason = match headers.contains_key(AUTHORIZATION) {
                true => "the client secret is not one that this node accepts\n",
                false => "this node wants a client secret (Authorization: Bearer)\n",
            };
            let mut refusal = text_response(StatusCode::UNAUTHORIZED, reason);
            refusal.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            return refusal;
        }
        let protocol = headers.get(UPGRADE).and_then(|name| name.to_str().ok());
        let wants_upgrade = protocol.is_some_and(|name| name.eq_ignore_ascii_case(ROUTE_PROTOCOL));
        let mut response = match wants_upgrade {
            true => {
                context.mark_upgraded();
                build_response(StatusCode::SWITCHING_PROTOCOLS, "text/plain", Bytes::new())
            }
            false => {
                text_response(StatusCode::UPGRADE_REQUIRED, "this is for `redis-hive proxy`\n")
            }
        };
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static(ROUTE_PROTOCOL));
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        response
    }

    /// Passes an upgraded connection to the event loop. If the channel is full, the connection is
    /// closed and its proxy uses another node.
    pub fn hand_over(&self, stream: TcpStream, buffered: Bytes) {
        if let Ok(stream) = stream.into_std() {
            let _ = self.connections.try_send((stream, buffered));
        }
    }
}

/// An upgraded connection, and the bytes that were already read from it.
pub type UpgradedConnection = (std::net::TcpStream, Bytes);

/// The event loop's handle to the publisher thread. The handle stores the current route, because
/// the thread only starts when the first proxy connects, and needs the route then.
pub struct RoutePublisher {
    notice: RouteNotice,
    /// The run id of the last master.
    master_run_id: Option<RunId>,
    /// The [`boot_time_us`] at which the clock of the event loop was 0.
    clock_origin: u64,
    /// Connections that clients may still open to the master.
    free_connections: Option<u64>,
    intervals: KeepaliveIntervals,
    on_applied: RouteAckCallback,
    /// `None` until the first proxy connects.
    commands: Option<mpsc::UnboundedSender<PublisherCommand>>,
}

impl RoutePublisher {
    /// `hive` is the name of the hive, and `origin` the instant at which the event loop's clock was
    /// 0. A proxy uses another node if it receives no line for `peer_timeout`.
    pub fn new(
        hive: String,
        origin: std::time::Instant,
        peer_timeout: Duration,
        syncs_replicas: bool,
        on_applied: RouteAckCallback,
    ) -> RoutePublisher {
        let started = boot_time_us();
        let notice = RouteNotice {
            hive,
            started,
            silence_ms: peer_timeout.as_millis() as u64,
            syncs_replicas,
            number: 0,
            route: PublishedRoute::Hold,
            lease: None,
            moves: None,
            master_since: 0,
            successors: Vec::new(),
        };
        // The event loop's clock stops while the machine sleeps, so times converted with this
        // origin are too early after a sleep. That is safe: at worst, proxies close sessions that
        // could have continued.
        let clock_origin = started.saturating_sub(origin.elapsed().as_micros() as u64);
        let intervals = KeepaliveIntervals::from_peer_timeout(peer_timeout);
        RoutePublisher {
            notice,
            master_run_id: None,
            clock_origin,
            free_connections: None,
            intervals,
            on_applied,
            commands: None,
        }
    }

    /// Sends the new route of the node. `move_policy` selects the sessions that may continue. For
    /// `HoldAtMaster` (a switchover), `on_applied` is called when the proxies hold their clients or
    /// the wait for them times out. For any other route it is called at once.
    pub fn set_route(&mut self, number: u64, route: &Route, move_policy: MovePolicy) {
        self.notice.number = number;
        self.notice.route = PublishedRoute::from(route);
        if let Some(master) = self.notice.route.master()
            && let Some(from) = self.master_run_id.replace(master.server.run_id)
            && (from != master.server.run_id || move_policy == MovePolicy::None)
        {
            self.notice.moves = SessionMoves::new(from, move_policy, self.clock_origin);
            self.notice.master_since = master.epoch;
        }
        let is_held = matches!(route, Route::HoldAtMaster { .. });
        if !(self.send_notice() && is_held) {
            (self.on_applied)(number);
        }
    }

    /// Sends the new end of the lease, on [`boot_time_us`]; `None` if the hive uses no leases.
    pub fn set_lease(&mut self, until: Option<Time>) {
        self.notice.lease = until.map(|until| until.0);
        self.send_command(PublisherCommand::Lease(self.notice.lease));
    }

    /// Sends which Redis servers may be the next master.
    pub fn set_successors(&mut self, successors: &[(RedisAddr, RunId)]) {
        let successors: Vec<RouteServer> =
            successors.iter().map(|(addr, run_id)| RouteServer::new(*addr, *run_id)).collect();
        if successors != self.notice.successors {
            self.notice.successors = successors;
            self.send_notice();
        }
    }

    /// Sends how many connections clients may still open to the master; `None`: unknown.
    pub fn set_free_connections(&mut self, free_connections: Option<u64>) {
        if free_connections != self.free_connections {
            self.free_connections = free_connections;
            self.send_command(PublisherCommand::FreeConnections(free_connections));
        }
    }

    /// Starts serving a proxy. `buffered` has the bytes that the HTTP server has already read from
    /// it.
    pub fn add_connection(&mut self, stream: std::net::TcpStream, buffered: Bytes) {
        if self.commands.is_none() {
            match spawn_publisher_thread(
                self.notice.clone(),
                self.intervals,
                self.on_applied.clone(),
            ) {
                Ok(commands) => {
                    self.commands = Some(commands);
                    self.send_command(PublisherCommand::FreeConnections(self.free_connections));
                }
                // Returning closes the connection, so the proxy uses another node.
                Err(error) => return tracing::debug!(%error, "no thread for routes"),
            }
        }
        self.send_command(PublisherCommand::AddConnection(stream, buffered));
    }

    fn send_notice(&self) -> bool {
        self.send_command(PublisherCommand::Notice(self.notice.clone()))
    }

    /// Returns whether the publisher thread runs and received the command.
    fn send_command(&self, command: PublisherCommand) -> bool {
        self.commands.as_ref().is_some_and(|commands| commands.send(command).is_ok())
    }
}

/// Called with the number of a route when the node can stop waiting for application proxies to
/// apply that route.
pub type RouteAckCallback = Arc<dyn Fn(u64) + Send + Sync>;

/// How often a keepalive is sent while the route does not change.
#[derive(Clone, Copy, Debug)]
struct KeepaliveIntervals {
    without_lease: Duration,
    /// The interval if the route has a lease. It is shorter, because keepalives renew the lease,
    /// which lasts only 0.6 times the peer timeout.
    with_lease: Duration,
}

impl KeepaliveIntervals {
    fn from_peer_timeout(peer_timeout: Duration) -> KeepaliveIntervals {
        let min_interval = Duration::from_millis(10);
        KeepaliveIntervals {
            without_lease: (peer_timeout / 2).max(min_interval),
            with_lease: (peer_timeout * 3 / 20).max(min_interval),
        }
    }
}

/// A message from the event loop to the publisher thread.
enum PublisherCommand {
    Notice(RouteNotice),
    /// The new end of the lease.
    Lease(Option<u64>),
    /// The number of connections that clients may still open to the master.
    FreeConnections(Option<u64>),
    /// The connection of a new proxy, and the bytes that were already read from it.
    AddConnection(std::net::TcpStream, Bytes),
}

/// Starts the publisher thread, which ends when the returned sender is dropped.
///
/// # Errors
///
/// The thread cannot be started.
fn spawn_publisher_thread(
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
            // The thread ends and its channel closes, so proxies are disconnected and use another
            // node.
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
                    // A shortened lease is sent at once. An extension can wait for the next
                    // keepalive, unless the previous lease has expired.
                    let has_expired = || previous_lease.is_none_or(|end| end <= boot_time_us());
                    if until < previous_lease || has_expired() {
                        state.send_keepalive(until, free_connections);
                        last_sent_at = Instant::now();
                    }
                }
                // The next keepalive carries the count. Only the first count is sent at once,
                // because proxies do not limit their connections to the master until they have a
                // count.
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

/// The state that the tasks of all connections share.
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

    /// Serves a proxy until it disconnects, sends too much, or reads too slowly. Nothing is queued
    /// for a slow proxy: it is disconnected and connects again.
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
                    let is_flood = reads > MAX_READS_PER_UPDATE;
                    if ready.is_err() || is_flood || !try_read(stream, &mut buffered) {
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

/// Lines for the proxies, encoded once for all of them.
struct EncodedUpdate {
    /// Grows with every notice, so that a connection sends each notice only once.
    sequence: u64,
    notice: Bytes,
    /// The newest lines after the notice: the lease, the free connections, or an empty keepalive.
    trailer: Bytes,
}

impl EncodedUpdate {
    fn new(sequence: u64, notice: &RouteNotice) -> EncodedUpdate {
        let notice = RouteMessage::Route(notice.clone()).encode().into();
        EncodedUpdate { sequence, notice, trailer: Bytes::new() }
    }
}

/// Returns whether all bytes fitted into the socket buffer. If not, the proxy has stopped reading.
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

/// Lets a switchover wait until the connected proxies hold their clients, but at most for
/// [`HOLD_ACK_TIMEOUT`].
struct HoldBarrier {
    proxies: RefCell<HashMap<u64, ProxyAckState>>,
    hold: Cell<Option<PendingHold>>,
    on_applied: RouteAckCallback,
}

impl HoldBarrier {
    fn new(on_applied: RouteAckCallback) -> HoldBarrier {
        HoldBarrier { proxies: RefCell::default(), hold: Cell::new(None), on_applied }
    }

    fn proxy_count(&self) -> usize {
        self.proxies.borrow().len()
    }

    fn add_proxy(&self, id: u64) {
        self.proxies.borrow_mut().insert(id, ProxyAckState::default());
    }

    /// When the wait for proxies times out, so that [`HoldBarrier::finish`] has to be called.
    /// `None` if no switchover is waiting.
    fn deadline(&self) -> Option<Instant> {
        self.hold.get().map(|hold| hold.deadline)
    }

    /// Starts waiting for the responsive proxies to acknowledge `held_route`, and ends any earlier
    /// wait. `None` means that the new route is not held.
    fn start(&self, held_route: Option<u64>) {
        self.finish();
        let Some(route_id) = held_route else { return };
        let mut missing_acks = 0;
        for proxy in self.proxies.borrow_mut().values_mut() {
            proxy.is_awaited = proxy.is_responsive;
            missing_acks += usize::from(proxy.is_responsive);
        }
        self.hold.set(Some(PendingHold {
            route_id,
            missing_acks,
            deadline: Instant::now() + HOLD_ACK_TIMEOUT.get(),
        }));
        self.confirm_if_complete();
    }

    /// Ends the wait, and reports the held route as applied. Later switchovers do not wait for a
    /// proxy that has not answered, until it sends a ping again. So a frozen application delays
    /// only one switchover.
    fn finish(&self) {
        let Some(hold) = self.hold.take() else { return };
        for proxy in self.proxies.borrow_mut().values_mut().filter(|proxy| proxy.is_awaited) {
            *proxy = ProxyAckState::default();
        }
        (self.on_applied)(hold.route_id);
    }

    /// Handles a ping of proxy `id`, which has applied the node's routes up to `route_id`.
    fn handle_ack(&self, id: u64, route_id: u64) {
        let is_current = self.hold.get().is_none_or(|hold| route_id >= hold.route_id);
        if let Some(proxy) = self.proxies.borrow_mut().get_mut(&id).filter(|_| is_current) {
            let was_awaited = proxy.is_awaited;
            *proxy = ProxyAckState { is_responsive: true, is_awaited: false };
            self.hold.set(self.hold.get().map(|hold| hold.count_ack(was_awaited)));
        }
        self.confirm_if_complete();
    }

    fn remove_proxy(&self, id: u64) {
        let removed = self.proxies.borrow_mut().remove(&id);
        let was_awaited = removed.is_some_and(|proxy| proxy.is_awaited);
        self.hold.set(self.hold.get().map(|hold| hold.count_ack(was_awaited)));
        self.confirm_if_complete();
    }

    fn confirm_if_complete(&self) {
        if self.hold.get().is_some_and(|hold| hold.missing_acks == 0) {
            self.finish();
        }
    }
}

/// Whether switchovers wait for a proxy.
#[derive(Clone, Copy, Default)]
struct ProxyAckState {
    /// The proxy has sent a ping, and has not missed a switchover since.
    is_responsive: bool,
    /// The current switchover waits for this proxy.
    is_awaited: bool,
}

/// A switchover that waits for proxies.
#[derive(Clone, Copy)]
struct PendingHold {
    route_id: u64,
    missing_acks: usize,
    deadline: Instant,
}

impl PendingHold {
    fn count_ack(self, was_awaited: bool) -> PendingHold {
        PendingHold { missing_acks: self.missing_acks.saturating_sub(was_awaited.into()), ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::sync::{Arc, Mutex};

    use super::*;

    fn notice() -> RouteNotice {
        RouteNotice {
            hive: "shop".to_owned(),
            started: 1,
            silence_ms: 1000,
            syncs_replicas: false,
            number: 1,
            route: PublishedRoute::Hold,
            lease: None,
            moves: None,
            master_since: 0,
            successors: Vec::new(),
        }
    }

    /// Connects to the publisher thread as a proxy does.
    fn connect(commands: &mpsc::UnboundedSender<PublisherCommand>) -> TcpStream {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let proxy = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let (node, _) = listener.accept().expect("connected");
        node.set_nonblocking(true).expect("a socket option");
        assert!(commands.send(PublisherCommand::AddConnection(node, Bytes::new())).is_ok());
        proxy.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket option");
        proxy
    }

    fn start_publisher(peer_timeout: Duration) -> mpsc::UnboundedSender<PublisherCommand> {
        let intervals = KeepaliveIntervals::from_peer_timeout(peer_timeout);
        spawn_publisher_thread(notice(), intervals, Arc::new(|_| {})).expect("a thread")
    }

    #[test]
    fn a_proxy_receives_the_route_and_a_pong() {
        let commands = start_publisher(Duration::from_secs(1));
        let mut proxy = connect(&commands);
        let mut lines = BufReader::new(proxy.try_clone().expect("a clone")).lines();
        let mut next = || loop {
            let line = lines.next().expect("the connection stays open").expect("text");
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
        assert_eq!(next(), RouteMessage::Lease(u64::MAX), "the lease is renewed");
    }

    #[test]
    fn a_proxy_that_floods_is_closed_and_others_stay() {
        // Each keepalive resets the count of reads that detects a flood. The long timeout prevents
        // keepalives during the test.
        let commands = start_publisher(Duration::from_secs(3_600));
        let (mut flooding, quiet) = (connect(&commands), connect(&commands));
        // These pings do not fit into the socket buffers, so the publisher has to read some of them
        // before the loop can end.
        let closed = (0..16_000_000).any(|_| flooding.write_all(b"1 0\n").is_err());
        assert!(closed, "all pings were accepted");
        let mut line = String::new();
        BufReader::new(quiet).read_line(&mut line).expect("the quiet proxy is served");
        assert!(line.starts_with("{\"route\":"), "{line}");
    }

    /// A frozen application must not delay every switchover.
    #[test]
    fn a_switchover_waits_only_for_proxies_that_answer() {
        let confirmed: Arc<Mutex<Vec<u64>>> = Arc::default();
        let list = confirmed.clone();
        let confirm = move |route_id| list.lock().expect("a list").push(route_id);
        let barrier = HoldBarrier::new(Arc::new(confirm));
        let is_confirmed = |route_id| confirmed.lock().expect("a list").last() == Some(&route_id);
        barrier.start(Some(1));
        assert!(is_confirmed(1), "there are no proxies");
        (1..=3).for_each(|id| barrier.add_proxy(id));
        barrier.start(Some(2));
        assert!(is_confirmed(2), "no proxy has sent a ping yet");
        [1, 2].into_iter().for_each(|id| barrier.handle_ack(id, 2));
        barrier.start(Some(3));
        assert!(!is_confirmed(3));
        barrier.handle_ack(1, 2);
        barrier.handle_ack(1, 3);
        barrier.handle_ack(1, 3);
        assert!(!is_confirmed(3), "the second proxy still forwards");
        barrier.remove_proxy(2);
        assert!(is_confirmed(3));
        barrier.handle_ack(3, 3);
        barrier.start(Some(4));
        barrier.handle_ack(1, 4);
        assert!(!is_confirmed(4));
        barrier.finish();
        assert!(is_confirmed(4), "the wait has timed out");
        barrier.start(Some(5));
        assert!(!is_confirmed(5));
        barrier.handle_ack(1, 5);
        assert!(is_confirmed(5), "the third proxy is not waited for again");
    }
}
