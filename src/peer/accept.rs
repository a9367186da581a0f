//! The peer port: accepts connections of other nodes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hive_election::NodeId;
use hive_net::Listener;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::codec::{CodecError, MAJOR};
use crate::handshake::{Greeting, Refused};
use crate::hub::{Hub, Peer};
use crate::link::Greeted;
use crate::timing::HANDSHAKE;
use crate::{PeerError, handshake, link};

/// Length of the accept queue.
const BACKLOG: i32 = 512;

/// Opens the peer port. `::` also accepts IPv4, and becomes `0.0.0.0` on a machine without IPv6.
pub(super) fn listen(bind: IpAddr, port: u16) -> Result<Listener, PeerError> {
    let addr = SocketAddr::new(bind, port);
    let opened = hive_net::open(bind, port, BACKLOG).and_then(|it| Listener::new(it, "peer"));
    opened.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => PeerError::Taken { addr },
        _ => PeerError::Listen { addr, source },
    })
}

/// Accepts connections until the hub is stopped.
pub(super) async fn run(hub: Arc<Hub>, mut listener: Listener) {
    while let Some((stream, remote)) = hub.stop.run_until_cancelled(listener.accept()).await {
        hub.counters.accepted.add(1);
        hub.tasks.spawn(receive(hub.clone(), stream, remote.ip().to_canonical()));
    }
}

/// How log lines name the other side of an accepted connection.
pub(super) fn source(ip: IpAddr) -> NodeId {
    NodeId::new(ip, 0)
}

async fn receive(hub: Arc<Hub>, mut stream: TcpStream, remote: IpAddr) {
    hub.tune(&stream);
    let Some((hello, sealed)) = greet(&hub, &mut stream, remote).await else {
        return;
    };
    let peer = Peer::of(&hello);
    let dialled = (peer, hello.dial);
    if let Some(link) = hub.adopt(Greeted { hello, sealed, dialled, remote }) {
        link::serve(hub, stream, link).await;
    }
}

/// Returns the hello of a node that may have a link. Other connections are counted and logged.
async fn greet(hub: &Hub, stream: &mut TcpStream, remote: IpAddr) -> Option<Greeting> {
    let id = hub.next_id();
    let (evicted, crowded) = hub.table().begin(id);
    if crowded {
        hub.counters.turned_away.add(1);
        hub.complain_of_limit(source(remote), "connections that have said nothing yet");
    }
    let greeting = tokio::select! {
        greeting = timeout(HANDSHAKE, handshake::accepted(hub, stream)) => Some(greeting),
        () = evicted.cancelled() => None,
        () = hub.stop.cancelled() => None,
    };
    hub.table().finish(id);
    match greeting? {
        Ok(Ok(greeting)) => return Some(greeting),
        // Port scanners and TCP health checks connect and disconnect: no line in the log.
        Ok(Err(Refused::Gone(error))) => {
            tracing::debug!("connection from {remote} without a hello: {error}");
        }
        Ok(Err(refused)) => turn_away(hub, source(remote), &refused),
        Err(_) => {
            hub.counters.mute.add(1);
            hub.complaints.about(source(remote), format_args!("no hello in time, closed"));
        }
    }
    None
}

/// Counts and logs why the other side is not a peer.
pub(super) fn turn_away(hub: &Hub, who: NodeId, refused: &Refused) {
    let counters = &hub.counters;
    let told = |counter, why: &str| (counter, why.to_owned());
    let (counter, why) = match refused {
        Refused::Gone(_) | Refused::Myself => return,
        Refused::OtherName(name) => {
            let mine = &hub.settings.name;
            (&counters.foreign, format!("belongs to the hive {name:?}, this is {mine:?} (--name)"))
        }
        Refused::Malformed(CodecError::Version(version)) => {
            (&counters.foreign, format!("speaks peer protocol {version}, this node speaks {MAJOR}"))
        }
        Refused::Malformed(error) => {
            (&counters.malformed, format!("is no redis-hive node ({error})"))
        }
        Refused::HasSecret => {
            told(&counters.has_secret, "has a secret and this hive has none (--secret-file)")
        }
        Refused::NoSecret => {
            told(&counters.no_secret, "has no secret, as this hive has (--secret-file)")
        }
        Refused::WrongSecret => {
            told(&counters.wrong_secret, "has another secret (--secret-file) or another --name")
        }
        Refused::Forged => told(&counters.forged, "cannot prove the secret: a replayed handshake"),
    };
    counter.add(1);
    hub.refusals.note(who.ip, &why, false, tokio::time::Instant::now());
    hub.complaints.about(who, format_args!("{why}, closed"));
}
