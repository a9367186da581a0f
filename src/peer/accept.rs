//! The peer port: accepts connections of other nodes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hive_election::NodeId;
use hive_net::Listener;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::codec::{CodecError, PROTOCOL_MAJOR};
use crate::handshake::{CompletedHandshake, HandshakeError};
use crate::hub::{PeerInstance, PeerTransport};
use crate::link::EstablishedConnection;
use crate::timing::HANDSHAKE_TIMEOUT;
use crate::{PeerListenError, handshake, link};

/// Length of the accept queue.
const BACKLOG: i32 = 512;

/// Opens the peer port. `::` also accepts IPv4, and becomes `0.0.0.0` on a machine without IPv6.
pub(super) fn listen_for_peers(bind: IpAddr, port: u16) -> Result<Listener, PeerListenError> {
    let addr = SocketAddr::new(bind, port);
    let opened =
        hive_net::open_listener(bind, port, BACKLOG).and_then(|it| Listener::new(it, "peer"));
    opened.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => PeerListenError::PortInUse { addr },
        _ => PeerListenError::Listen { addr, source },
    })
}

/// Accepts connections until the hub is stopped.
pub(super) async fn accept_peers(transport: Arc<PeerTransport>, mut listener: Listener) {
    while let Some((stream, remote)) = transport.stop.run_until_cancelled(listener.accept()).await {
        transport.counters.accepted.add(1);
        transport.tasks.spawn(serve_inbound(transport.clone(), stream, remote.ip().to_canonical()));
    }
}

/// How log lines name the other side of an accepted connection.
pub(super) fn inbound_id(ip: IpAddr) -> NodeId {
    NodeId::new(ip, 0)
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
        link::serve_link(transport, stream, link).await;
    }
}

/// Returns the hello of a node that may have a link. Other connections are counted and logged.
async fn accept_handshake(
    transport: &PeerTransport,
    stream: &mut TcpStream,
    remote: IpAddr,
) -> Option<CompletedHandshake> {
    let id = transport.next_id();
    let (evicted, evicted_other) = transport.table().begin_handshake(id);
    if evicted_other {
        transport.counters.turned_away.add(1);
        transport.warn_over_limit(inbound_id(remote), "connections that have said nothing yet");
    }
    let handshake = tokio::select! {
        handshake = timeout(HANDSHAKE_TIMEOUT, handshake::respond_to_handshake(transport, stream)) => Some(handshake),
        () = evicted.cancelled() => None,
        () = transport.stop.cancelled() => None,
    };
    transport.table().finish_handshake(id);
    match handshake? {
        Ok(Ok(handshake)) => return Some(handshake),
        // Port scanners and TCP health checks connect and disconnect: no line in the log.
        Ok(Err(HandshakeError::Disconnected(error))) => {
            tracing::debug!("connection from {remote} without a hello: {error}");
        }
        Ok(Err(error)) => record_rejection(transport, inbound_id(remote), &error),
        Err(_) => {
            transport.counters.mute.add(1);
            transport
                .problem_log
                .warn(inbound_id(remote), format_args!("no hello in time, closed"));
        }
    }
    None
}

/// Counts and logs why the other side is not a peer.
pub(super) fn record_rejection(transport: &PeerTransport, node: NodeId, error: &HandshakeError) {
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
    transport.rejections.record(node.ip, &reason, false, tokio::time::Instant::now());
    transport.problem_log.warn(node, format_args!("{reason}, closed"));
}
