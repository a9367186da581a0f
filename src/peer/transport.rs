//! The life of connections between nodes: accepting, dialling, and what happens when a link ends.
//!
//! One task accepts, one task for each dial target keeps a link to it, and one task serves each
//! connection. Both nodes of a pair dial, so a pair may have two connections for a moment; the
//! [`LinkTable`] keeps one of them.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use hive_election_api::{DialResult, Input, NodeId};
use hive_net::{Listener, lock};
use hive_secrets::Secrets;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::codec::{CodecError, PROTOCOL_MAJOR};
use crate::counters::{Counters, PeerProblemLog, PeerRejections};
use crate::handshake::{
    CompletedHandshake, HandshakeError, initiate_handshake, respond_to_handshake,
};
use crate::link::{
    EstablishedConnection, LinkContext, LinkEnd, PeerInstance, PeerLink, exchange_frames,
};
use crate::link_table::{DialTarget, LinkRegistration, LinkTable, MAX_DIAL_TARGETS};
use crate::settings::{
    HANDSHAKE_TIMEOUT, INITIAL_BACKOFF, MAX_BACKOFF, MAX_FOREIGN_BACKOFF, PeerSettings,
    RENEW_RETRY_INTERVAL, STABLE_LINK_AGE,
};

/// The state that all tasks of the peer port share.
pub(crate) struct PeerTransport {
    pub(crate) settings: PeerSettings,
    inputs: mpsc::Sender<Input>,
    pub(crate) counters: Counters,
    pub(crate) problem_log: PeerProblemLog,
    pub(crate) rejections: PeerRejections,
    pub(crate) tasks: TaskTracker,
    /// Cancelled to stop accepting and dialling.
    pub(crate) stop: CancellationToken,
    /// Cancelled to close all links at once.
    pub(crate) abort: CancellationToken,
    table: Mutex<LinkTable>,
    started_at: Instant,
    id_counter: AtomicU64,
}

impl PeerTransport {
    pub(crate) fn new(settings: PeerSettings, inputs: mpsc::Sender<Input>) -> Arc<PeerTransport> {
        let stale_after = settings.peer_timeout;
        Arc::new(PeerTransport {
            settings,
            inputs,
            counters: Counters::default(),
            problem_log: PeerProblemLog::default(),
            rejections: PeerRejections::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            abort: CancellationToken::new(),
            table: Mutex::new(LinkTable::new(stale_after)),
            started_at: Instant::now(),
            id_counter: AtomicU64::new(1),
        })
    }

    /// Locks the table of links. Never hold the guard across an await, or while something blocks.
    pub(crate) fn table(&self) -> MutexGuard<'_, LinkTable> {
        lock(&self.table)
    }

    fn me(&self) -> PeerInstance {
        PeerInstance { node: self.settings.me, incarnation: self.settings.incarnation }
    }

    /// A new number for a connection or a handshake. Numbers only increase.
    fn next_id(&self) -> u64 {
        self.id_counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Turns off Nagle's algorithm, and makes the kernel abort a connection whose data is not
    /// acknowledged, as after the loss of the peer's machine.
    fn configure_socket(&self, stream: &TcpStream) {
        let user_timeout = self.settings.peer_timeout * 2;
        let result = stream
            .set_nodelay(true)
            .and_then(|()| SockRef::from(stream).set_tcp_user_timeout(Some(user_timeout)));
        if let Err(error) = result {
            tracing::debug!("a peer connection could not be tuned: {error}");
        }
    }

    /// Registers a connection after its handshake. If the peer has a link already, one of the two
    /// connections is closed (`PeerLink::supersedes`). `None` if there are too many connections.
    ///
    /// The caller must pass the result to [`serve_link`], because only that function unregisters
    /// it. The caller must not await in between: if its task were cancelled, the entry would stay
    /// forever.
    fn register_link(&self, connection: EstablishedConnection) -> Option<Arc<PeerLink>> {
        let now = self.started_at.elapsed();
        let link = PeerLink::new(self.next_id(), connection, self.abort.child_token(), now);
        let link = Arc::new(link);
        let peer = link.peer;
        self.counters.handshakes.add(1);
        let registration = self.table().register(&link, now);
        match registration {
            LinkRegistration::First => {}
            LinkRegistration::Duplicate => self.counters.duplicates.add(1),
            LinkRegistration::Full => {
                self.counters.over_limit.add(1);
                self.warn_over_limit(peer.node, "links");
                return None;
            }
        }
        if self.stop.is_cancelled() {
            link.retire();
        }
        // The secrets may have changed since the handshake.
        self.close_if_secret_removed(&link, &self.settings.keyring.secrets());
        Some(link)
    }

    /// Whether this node dialled the link to `peer` with a secret that is no longer the first in
    /// the secret file. Such a link is replaced, so that the old secret can be removed without an
    /// interruption.
    fn has_outdated_secret(&self, peer: PeerInstance) -> bool {
        let secrets = self.settings.keyring.secrets();
        let table = self.table();
        let link = table.links().find(|link| link.peer == peer);
        link.is_some_and(|link| link.is_initiated_by(self.me()) && link.secret() != secrets.first())
    }

    fn close_if_secret_removed(&self, link: &PeerLink, secrets: &Secrets) {
        let accepted = match link.secret() {
            Some(secret) => secrets.all().contains(secret),
            None => secrets.is_empty(),
        };
        if !accepted {
            self.counters.old_secret.add(1);
            let peer = link.peer.node;
            tracing::info!(
                event = "peer_secret_removed", %peer,
                "closed the connection to a peer: its secret is no longer accepted"
            );
            link.abort.cancel();
        }
    }

    /// Sends an input to the election. Returns `false` if the event loop has ended.
    async fn send_input(&self, input: Input) -> bool {
        self.inputs.send(input).await.is_ok()
    }

    /// A guess, for the log, at why a node closes connections without a hello.
    fn secret_mismatch_hint(&self) -> &'static str {
        if self.settings.keyring.secrets().is_empty() {
            "does it have a secret (--secret-file) that this hive lacks?"
        } else {
            "does it have this hive's secret (--secret-file) and --name?"
        }
    }

    fn warn_over_limit(&self, node: NodeId, resource: &str) {
        self.problem_log.warn(node, format_args!("closed, there are too many {resource}"));
    }
}

pub(crate) async fn accept_peers(transport: Arc<PeerTransport>, mut listener: Listener) {
    while let Some((stream, remote)) = transport.stop.run_until_cancelled(listener.accept()).await {
        transport.counters.accepted.add(1);
        transport.tasks.spawn(serve_inbound(transport.clone(), stream, remote.ip().to_canonical()));
    }
}

async fn serve_inbound(transport: Arc<PeerTransport>, mut stream: TcpStream, remote: IpAddr) {
    transport.configure_socket(&stream);
    let Some((hello, session)) = accept_handshake(&transport, &mut stream, remote).await else {
        return;
    };
    let peer = PeerInstance::from_hello(&hello);
    let initiator = (peer, hello.connection_number);
    if let Some(link) =
        transport.register_link(EstablishedConnection { hello, session, initiator, remote })
    {
        serve_link(transport, stream, link).await;
    }
}

/// Runs the responder's side of the handshake. A failure is counted and logged here.
async fn accept_handshake(
    transport: &PeerTransport,
    stream: &mut TcpStream,
    remote: IpAddr,
) -> Option<CompletedHandshake> {
    let id = transport.next_id();
    let (evicted, evicted_other) = transport.table().begin_handshake(id);
    if evicted_other {
        transport.counters.over_limit.add(1);
        transport.warn_over_limit(inbound_id(remote), "connections that have said nothing yet");
    }
    let responding = timeout(HANDSHAKE_TIMEOUT, respond_to_handshake(&transport.settings, stream));
    let handshake = tokio::select! {
        handshake = responding => Some(handshake),
        () = evicted.cancelled() => None,
        () = transport.stop.cancelled() => None,
    };
    transport.table().finish_handshake(id);
    match handshake? {
        Ok(Ok(handshake)) => return Some(handshake),
        // Port scanners and TCP health checks connect and disconnect, which deserves no warning.
        Ok(Err(HandshakeError::Disconnected(error))) => {
            tracing::debug!("connection from {remote} without a hello: {error}");
        }
        Ok(Err(error)) => record_rejection(transport, inbound_id(remote), &error),
        Err(_) => {
            transport.counters.handshake_timeouts.add(1);
            transport
                .problem_log
                .warn(inbound_id(remote), format_args!("no hello in time, closed"));
        }
    }
    None
}

pub(crate) fn set_dial_targets(transport: &Arc<PeerTransport>, addresses: Vec<NodeId>) {
    let mut addresses: BTreeSet<NodeId> = addresses.into_iter().collect();
    if addresses.len() > MAX_DIAL_TARGETS {
        let me = transport.settings.me;
        transport
            .problem_log
            .warn(me, format_args!("only {MAX_DIAL_TARGETS} addresses are dialled"));
        addresses = addresses.into_iter().take(MAX_DIAL_TARGETS).collect();
    }
    let mut table = transport.table();
    table.dial_targets.retain(|addr, target| {
        let is_wanted = addresses.contains(addr);
        if !is_wanted {
            target.stop.cancel();
        }
        is_wanted
    });
    for addr in addresses {
        table.dial_targets.entry(addr).or_insert_with(|| {
            let wake = Arc::new(Notify::new());
            let stop = transport.stop.child_token();
            let dialer = run_dialer(transport.clone(), addr, wake.clone());
            transport.tasks.spawn(stop.clone().run_until_cancelled_owned(dialer));
            DialTarget { wake, stop, last_peer: None }
        });
    }
}

/// Keeps a link to `addr`: dials with a growing pause while there is none, and reports every result
/// to the election.
async fn run_dialer(transport: Arc<PeerTransport>, addr: NodeId, wake: Arc<Notify>) {
    let mut backoff = INITIAL_BACKOFF;
    let mut max_backoff = MAX_BACKOFF;
    let mut reported = None;
    loop {
        let linked = transport.table().linked_peer(addr);
        if let Some(peer) = linked {
            if reported != Some(peer) {
                reported = Some(peer);
                transport
                    .send_input(Input::DialResult { addr, result: peer.to_dial_result() })
                    .await;
            }
            let linked_at = Instant::now();
            while transport.table().linked_peer(addr) == Some(peer) {
                if !transport.has_outdated_secret(peer) {
                    wake.notified().await;
                    continue;
                }
                renew_link(&transport, addr).await;
                if transport.has_outdated_secret(peer) {
                    let _ = timeout(RENEW_RETRY_INTERVAL, wake.notified()).await;
                }
            }
            if linked_at.elapsed() >= STABLE_LINK_AGE {
                backoff = INITIAL_BACKOFF;
                continue;
            }
        } else {
            reported = None;
            match try_dial(&transport, addr).await {
                DialAttempt::Connected => {
                    reported = transport.table().dial_targets.get(&addr).and_then(|it| it.last_peer)
                }
                DialAttempt::Failed(result) => {
                    transport.send_input(Input::DialResult { addr, result }).await;
                    max_backoff = match result {
                        DialResult::Myself => return,
                        DialResult::Foreign => MAX_FOREIGN_BACKOFF,
                        _ => MAX_BACKOFF,
                    };
                }
            }
            if transport.table().linked_peer(addr).is_some() {
                continue;
            }
        }
        let retry_at = Instant::now() + backoff;
        while transport.table().linked_peer(addr).is_none()
            && timeout_at(retry_at, wake.notified()).await.is_ok()
        {}
        backoff = (backoff * 2).min(max_backoff);
    }
}

/// Replaces a link by one with the current secret. The old link stays until that succeeds, so a
/// failure is not reported to the election.
async fn renew_link(transport: &Arc<PeerTransport>, addr: NodeId) {
    if let DialAttempt::Connected = try_dial(transport, addr).await {
        transport.counters.renewed.add(1);
    }
}

/// Dials an address once, although it is not a dial target. The election needs to know whether a
/// node is still alive after its link has closed.
fn dial_once(transport: &Arc<PeerTransport>, addr: NodeId) {
    let stop = transport.stop.clone();
    let task_transport = transport.clone();
    let dialling = async move {
        if let DialAttempt::Failed(result) = try_dial(&task_transport, addr).await {
            task_transport.send_input(Input::DialResult { addr, result }).await;
        }
    };
    transport.tasks.spawn(stop.run_until_cancelled_owned(dialling));
}

enum DialAttempt {
    /// A node answered. A new task reports that to the election and serves the connection.
    Connected,
    /// No node answered. The caller has to report the result to the election.
    Failed(DialResult),
}

/// Connects and runs the handshake. If the connection breaks before the peer's hello, it tries once
/// more at once: a dying sidecar still accepts connections for a moment, and the second try shows
/// that it is gone.
async fn try_dial(transport: &Arc<PeerTransport>, addr: NodeId) -> DialAttempt {
    for is_last_try in [false, true] {
        transport.counters.dialled.add(1);
        let mut stream = match connect(transport, addr).await {
            Ok(stream) => stream,
            Err(result) => return DialAttempt::Failed(result),
        };
        let connection_number = transport.next_id();
        let limit = (transport.settings.peer_timeout / 2).min(HANDSHAKE_TIMEOUT);
        let handshake = initiate_handshake(&transport.settings, &mut stream, connection_number);
        match timeout(limit, handshake).await {
            Ok(Ok((hello, session))) => {
                let peer = PeerInstance::from_hello(&hello);
                transport.table().record_peer(addr, peer);
                let (initiator, remote) = ((transport.me(), connection_number), addr.ip);
                let link = transport.register_link(EstablishedConnection {
                    hello,
                    session,
                    initiator,
                    remote,
                });
                let transport = transport.clone();
                transport.tasks.clone().spawn(async move {
                    transport
                        .send_input(Input::DialResult { addr, result: peer.to_dial_result() })
                        .await;
                    if let Some(link) = link {
                        serve_link(transport, stream, link).await;
                    }
                });
                return DialAttempt::Connected;
            }
            Ok(Err(HandshakeError::Myself)) => return DialAttempt::Failed(DialResult::Myself),
            Ok(Err(HandshakeError::Disconnected(_))) if !is_last_try => {}
            Ok(Err(HandshakeError::Disconnected(error))) => {
                let reason = format!(
                    "closes connections without a word; {}",
                    transport.secret_mismatch_hint()
                );
                transport.rejections.record(addr.ip, &reason, true, Instant::now());
                transport.problem_log.warn(
                    addr,
                    format_args!(
                        "takes connections and closes them without a hello ({error}); {}",
                        transport.secret_mismatch_hint()
                    ),
                );
            }
            Ok(Err(error)) => {
                record_rejection(transport, addr, &error);
                return DialAttempt::Failed(DialResult::Foreign);
            }
            Err(_) => {
                // A process accepts connections but does not answer, perhaps a frozen sidecar. The
                // election must not treat it like an address without a process, which is known to
                // be dead (ELECTION 2.7).
                transport.counters.handshake_timeouts.add(1);
                return DialAttempt::Failed(DialResult::Foreign);
            }
        }
    }
    DialAttempt::Failed(DialResult::Foreign)
}

async fn connect(transport: &PeerTransport, addr: NodeId) -> Result<TcpStream, DialResult> {
    let socket = match addr.ip {
        IpAddr::V4(_) => TcpSocket::new_v4(),
        IpAddr::V6(_) => TcpSocket::new_v6(),
    };
    let connecting = async {
        let socket = socket?;
        let bind_ip = transport.settings.bind;
        // A node that listens on one address also dials from there, so that its peers can verify
        // the address in its hello. If that fails, any address is used.
        if !bind_ip.is_unspecified()
            && bind_ip.is_ipv4() == addr.ip.is_ipv4()
            && let Err(error) = socket.bind(SocketAddr::new(bind_ip, 0))
        {
            tracing::debug!("peer {addr}: not dialled from {bind_ip}: {error}");
        }
        socket.connect(SocketAddr::new(addr.ip, addr.port)).await
    };
    let result = match timeout(transport.settings.peer_timeout / 2, connecting).await {
        // Without a listener, a socket can connect to itself if the port lies in the ephemeral
        // range.
        Ok(Ok(stream)) if is_self_connected(&stream) => DialResult::Refused,
        Ok(Ok(stream)) => {
            transport.configure_socket(&stream);
            return Ok(stream);
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => DialResult::Refused,
        Ok(Err(error)) => {
            tracing::debug!("peer {addr}: cannot connect: {error}");
            DialResult::Silent
        }
        Err(_) => DialResult::Silent,
    };
    Err(result)
}

fn is_self_connected(stream: &TcpStream) -> bool {
    matches!((stream.local_addr(), stream.peer_addr()), (Ok(local), Ok(remote)) if local == remote)
}

/// Serves a registered connection until it ends. Unless it was a duplicate, then reports `LinkDown`
/// to the election and causes the peer to be dialled again.
async fn serve_link(transport: Arc<PeerTransport>, stream: TcpStream, link: Arc<PeerLink>) {
    let context = LinkContext {
        inputs: &transport.inputs,
        counters: &transport.counters,
        stop: &transport.stop,
        idle_timeout: transport.settings.peer_timeout * 10,
        started_at: transport.started_at,
    };
    let end = tokio::select! {
        end = exchange_frames(&context, stream, &link) => end,
        () = link.abort.cancelled() => LinkEnd::Stopped,
    };
    let was_active = transport.table().unregister(&link);
    record_link_end(&transport, &link, &end);
    if !was_active || transport.stop.is_cancelled() {
        return;
    }
    let PeerInstance { node, incarnation } = link.peer;
    if transport.send_input(Input::LinkDown { node, incarnation }).await {
        let dialer_woken = transport.table().wake_dialers(link.peer);
        if !dialer_woken && link.has_verified_address() {
            dial_once(&transport, node);
        }
    }
}

/// After each change of the secrets, closes the links whose secret was removed, and wakes the
/// dialers so that they renew links with an outdated secret.
pub(crate) async fn watch_secrets(transport: Arc<PeerTransport>) {
    let mut keyring = transport.settings.keyring.clone();
    loop {
        tokio::select! {
            () = keyring.changed() => {}
            () = transport.stop.cancelled() => return,
        }
        let secrets = keyring.secrets();
        let table = transport.table();
        table.links().for_each(|link| transport.close_if_secret_removed(link, &secrets));
        table.wake_all_dialers();
    }
}

/// Counts and logs why the other side of a handshake is not a peer, and keeps the reason for
/// `/status`.
fn record_rejection(transport: &PeerTransport, node: NodeId, error: &HandshakeError) {
    let counters = &transport.counters;
    let with_reason = |counter, reason: &str| (counter, reason.to_owned());
    let (counter, reason) = match error {
        HandshakeError::Disconnected(_) | HandshakeError::Myself => return,
        HandshakeError::OtherName(name) => {
            let own_name = &transport.settings.name;
            (
                &counters.foreign,
                format!("belongs to the hive {name:?}, this is {own_name:?} (--name)"),
            )
        }
        HandshakeError::Malformed(CodecError::Version(version)) => (
            &counters.foreign,
            format!("speaks peer protocol {version}, this node speaks {PROTOCOL_MAJOR}"),
        ),
        HandshakeError::Malformed(error) => {
            (&counters.malformed, format!("is no redis-hive node ({error})"))
        }
        HandshakeError::HasSecret => {
            with_reason(&counters.has_secret, "has a secret and this hive has none (--secret-file)")
        }
        HandshakeError::NoSecret => {
            with_reason(&counters.no_secret, "has no secret, as this hive has (--secret-file)")
        }
        HandshakeError::WrongSecret => with_reason(
            &counters.wrong_secret,
            "has another secret (--secret-file) or another --name",
        ),
        HandshakeError::Forged => {
            with_reason(&counters.forged, "cannot prove the secret: a replayed handshake")
        }
    };
    counter.add(1);
    transport.rejections.record(node.ip, &reason, false, Instant::now());
    transport.problem_log.warn(node, format_args!("{reason}, closed"));
}

/// Counts and logs the end of a connection.
fn record_link_end(transport: &PeerTransport, link: &PeerLink, end: &LinkEnd) {
    let peer = link.peer.node;
    match end {
        LinkEnd::Closed => tracing::debug!("peer {peer}: the link was closed"),
        LinkEnd::Truncated => {
            transport.counters.truncated.add(1);
            tracing::debug!("peer {peer}: the link was cut off");
        }
        LinkEnd::Stopped => tracing::debug!("peer {peer}: the link was cut"),
        LinkEnd::Broken(error) => {
            tracing::debug!("peer {peer}: the link broke: {error}");
        }
        LinkEnd::Idle => {
            transport.counters.idle.add(1);
            tracing::debug!("peer {peer}: no data came on the link, closed");
        }
        LinkEnd::Malformed(error) => {
            transport.counters.malformed.add(1);
            transport.problem_log.warn(peer, format_args!("{error}, link closed"));
        }
        LinkEnd::Forged(error) => {
            transport.counters.forged.add(1);
            transport.problem_log.warn(peer, format_args!("{error}, link closed"));
        }
        LinkEnd::WrongSender => {
            transport.counters.malformed.add(1);
            let from = inbound_id(link.remote);
            transport
                .problem_log
                .warn(from, format_args!("frame in another node's name, link closed"));
        }
    }
}

/// Identifies the other side of an accepted connection in the log. Port 0 marks it as inbound,
/// because its source port says nothing.
fn inbound_id(ip: IpAddr) -> NodeId {
    NodeId::new(ip, 0)
}
