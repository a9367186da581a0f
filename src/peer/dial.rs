//! Connects to other nodes: one task for each wanted address.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use hive_election::{DialResult, Input, NodeId};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::accept::record_rejection;
use crate::handshake::HandshakeError;
use crate::hub::{PeerInstance, PeerTransport};
use crate::link::EstablishedConnection;
use crate::table::{DialTarget, MAX_DIAL_TARGETS};
use crate::timing::{
    HANDSHAKE_TIMEOUT, INITIAL_BACKOFF, MAX_BACKOFF, MAX_FOREIGN_BACKOFF, RENEW_RETRY_INTERVAL,
    STABLE_LINK_AGE,
};
use crate::{handshake, link};

/// The result of an attempt.
enum DialAttempt {
    /// A node was found. Its connection is being served, and the election has been informed.
    Connected,
    /// Another result, which the election does not know yet.
    Failed(DialResult),
}

/// Sets the addresses to connect to.
pub(super) fn set_dial_targets(transport: &Arc<PeerTransport>, addresses: Vec<NodeId>) {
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

/// Makes one attempt at an address, wanted or not, to find out whether a node is alive after its
/// link has closed.
pub(super) fn dial_once(transport: &Arc<PeerTransport>, addr: NodeId) {
    let stop = transport.stop.clone();
    let task_transport = transport.clone();
    let dialling = async move {
        if let DialAttempt::Failed(result) = try_dial(&task_transport, addr).await {
            task_transport.send_input(Input::DialResult { addr, result }).await;
        }
    };
    transport.tasks.spawn(stop.run_until_cancelled_owned(dialling));
}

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

/// Replaces a link by one with the current secret. Until that succeeds the old one stays, so the
/// election is not informed.
async fn renew_link(transport: &Arc<PeerTransport>, addr: NodeId) {
    if let DialAttempt::Connected = try_dial(transport, addr).await {
        transport.counters.renewed.add(1);
    }
}

/// Connects and sends a hello. If the connection breaks before the answer, it is tried once more at
/// once, because a dying sidecar still accepts connections for a moment.
async fn try_dial(transport: &Arc<PeerTransport>, addr: NodeId) -> DialAttempt {
    for is_last_try in [false, true] {
        transport.counters.dialled.add(1);
        let mut stream = match connect(transport, addr).await {
            Ok(stream) => stream,
            Err(result) => return DialAttempt::Failed(result),
        };
        let connection_number = transport.next_id();
        let limit = (transport.settings.peer_timeout / 2).min(HANDSHAKE_TIMEOUT);
        match timeout(
            limit,
            handshake::initiate_handshake(transport, &mut stream, connection_number),
        )
        .await
        {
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
                        link::serve_link(transport, stream, link).await;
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
                // A process accepts connections but does not answer, perhaps a frozen sidecar. That
                // differs from an address without a process (ELECTION 2.7).
                transport.counters.mute.add(1);
                return DialAttempt::Failed(DialResult::Foreign);
            }
        }
    }
    DialAttempt::Failed(DialResult::Foreign)
}

async fn connect(transport: &PeerTransport, addr: NodeId) -> Result<TcpStream, DialResult> {
    let socket = match addr.ip {
        std::net::IpAddr::V4(_) => TcpSocket::new_v4(),
        std::net::IpAddr::V6(_) => TcpSocket::new_v6(),
    };
    let connecting = async {
        let socket = socket?;
        let bind_ip = transport.settings.bind;
        // If a node listens on one address, it also connects from there, so that others recognise
        // it. If that fails, any address is used.
        if !bind_ip.is_unspecified()
            && bind_ip.is_ipv4() == addr.ip.is_ipv4()
            && let Err(error) = socket.bind(SocketAddr::new(bind_ip, 0))
        {
            tracing::debug!("peer {addr}: not dialled from {bind_ip}: {error}");
        }
        socket.connect(SocketAddr::new(addr.ip, addr.port)).await
    };
    let result = match timeout(transport.settings.peer_timeout / 2, connecting).await {
        // A socket can connect to itself if the port belongs to the range for outgoing connections.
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
