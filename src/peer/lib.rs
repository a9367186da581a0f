//! Communication between nodes over TCP: codec, handshake and links. `proto/peer.md` specifies it.
//!
//! [`start`] listens and returns a handle. Everything that is received or happens on a link arrives
//! as an [`Input`] on one bounded channel. No method of the handle waits for a peer: a slow or dead
//! one fills its own queue and loses its own link.

mod accept;
pub mod codec;
mod counters;
mod dial;
mod form;
mod handshake;
mod hub;
mod link;
mod pipe;
mod refusals;
mod seal;
mod table;
mod timing;
mod wire;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

pub use counters::PeerCounts;
use hive_election::{Frame, Incarnation, Input, Message, NodeId};
use hive_secrets::Keyring;
use hub::Hub;
use timing::SHUTDOWN_STEP;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Settings of the links.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// The address of this node. Its port is used for listening.
    pub me: NodeId,
    /// The incarnation of this node.
    pub incarnation: Incarnation,
    /// The name of the hive; at most [`codec::MAX_NAME`] bytes. Nodes with another name are
    /// refused.
    pub name: String,
    /// The address to listen on. `::` also accepts IPv4, and becomes `0.0.0.0` on a machine without
    /// IPv6.
    pub bind: IpAddr,
    /// `--heartbeat`: the interval between state messages.
    pub heartbeat: Duration,
    /// `--peer-timeout`: the basis of all time limits on a link.
    pub peer_timeout: Duration,
    /// The secrets that peers must prove. Without a secret every peer is trusted.
    pub keyring: Keyring,
}

/// Why the peer port could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The port is in use.
    #[error("peer port {addr} is taken; choose another one with --peer-port")]
    Taken {
        /// The address.
        addr: SocketAddr,
    },
    /// Listening on the address failed.
    #[error("cannot listen on peer port {addr} (--bind, --peer-port): {source}")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The name of the hive is too long for a hello.
    #[error("--name is {0} bytes long, at most {max} are allowed", max = codec::MAX_NAME)]
    Name(usize),
}

/// The handle of all links. Clones share them. When the last one is dropped, all links are closed.
#[derive(Clone)]
pub struct Peers {
    owner: Arc<Owner>,
}

/// Listens on the peer port. Must be called within a tokio runtime, which runs the tasks of the
/// links.
///
/// `inputs` receives `Dialled`, `LinkDown` and `Frame`. While it is full, the links are not read.
/// After a `LinkDown` this node connects once to the address of that node, wanted or not, unless
/// the link came from another IP address.
///
/// # Errors
/// [`PeerError`]. Nothing was started then.
pub async fn start(
    settings: PeerSettings,
    inputs: mpsc::Sender<Input>,
) -> Result<Peers, PeerError> {
    if settings.name.len() > codec::MAX_NAME {
        return Err(PeerError::Name(settings.name.len()));
    }
    let listener = accept::listen(settings.bind, settings.me.port)?;
    let hub = Hub::new(settings, inputs);
    hub.tasks.spawn(accept::run(hub.clone(), listener));
    hub.tasks.spawn(hub::follow_secrets(hub.clone()));
    Ok(Peers { owner: Arc::new(Owner(hub)) })
}

impl Peers {
    /// Replaces the addresses to keep links to. Links to other nodes stay until those nodes close
    /// them. At most 1,024 addresses are used, the lowest first. Must be called within the runtime.
    pub fn dial(&self, wanted: Vec<NodeId>) {
        dial::want(&self.owner.0, wanted);
    }

    /// Sends a frame to every linked node.
    pub fn broadcast(&self, frame: &Frame) {
        self.post(frame, |_| true);
    }

    /// Sends a frame to one node. It is dropped and counted if there is no link.
    pub fn send(&self, to: NodeId, frame: &Frame) {
        if self.post(frame, |node| node == to) == 0 {
            self.owner.0.counters.unsent.add(1);
        }
    }

    /// Sends a frame to the linked nodes that are meant. Returns their number.
    fn post(&self, frame: &Frame, is_meant: impl Fn(NodeId) -> bool) -> usize {
        let hub = &self.owner.0;
        let (bytes, state) = (codec::encode(frame), matches!(frame.message, Message::State(_)));
        let mut posted = 0;
        for link in hub.table().links().filter(|link| is_meant(link.peer.node)) {
            hub.post(link, &bytes, state);
            posted += 1;
        }
        posted
    }

    /// The nodes with an open link, in no particular order.
    pub fn linked(&self) -> Vec<(NodeId, Incarnation)> {
        let table = self.owner.0.table();
        table.links().map(|link| (link.peer.node, link.peer.incarnation)).collect()
    }

    /// Addresses that answer but are not peers, with the reason, such as another secret.
    pub fn refused(&self) -> Vec<(IpAddr, String)> {
        let hub = &self.owner.0;
        let mut refused = hub.refusals.fresh(tokio::time::Instant::now());
        let table = hub.table();
        refused.retain(|(ip, _)| {
            let wanted = table.wanted.keys().any(|node| node.ip == *ip);
            wanted && !table.links().any(|link| link.peer.node.ip == *ip)
        });
        refused
    }

    /// The current counters.
    pub fn counters(&self) -> PeerCounts {
        let links = self.owner.0.table().links().count();
        self.owner.0.counters.snapshot(links)
    }

    /// Stops accepting and connecting, writes all queues, and closes all links. Takes at most a
    /// second, and then reports no `LinkDown`.
    pub async fn shutdown(&self) {
        let hub = &self.owner.0;
        hub.stop.cancel();
        hub.table().links().for_each(|link| link.retire());
        hub.tasks.close();
        if timeout(SHUTDOWN_STEP, hub.tasks.wait()).await.is_err() {
            hub.cut.cancel();
            // A task that has not ended by now only waits for the closed channel of the event loop.
            let _ = timeout(SHUTDOWN_STEP, hub.tasks.wait()).await;
        }
    }
}

struct Owner(Arc<Hub>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.stop.cancel();
        self.0.cut.cancel();
    }
}
