//! The peer port: messages between the nodes of a hive, over TCP. `proto/peer.md` specifies it.
//!
//! [`start`] listens and returns a handle. Everything that is received or happens on a link reaches
//! the event loop as an [`Input`] on one bounded channel. No method of the handle waits for a peer:
//! a slow or dead peer fills its own queue and loses its own link.
//!
//! A message passes three files: [`PeerLinks::send`] here, its encoding in [`codec`], and the queue
//! and the socket in `link.rs`, which also receives. `transport.rs` accepts and dials connections,
//! `handshake.rs` authenticates them, and `link_table.rs` keeps one link for each peer.

pub mod codec;
mod counters;
mod handshake;
mod link;
mod link_table;
mod settings;
mod transport;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hive_election_api::{Frame, Incarnation, Input, Message, NodeId};
use hive_net::Listener;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub use crate::counters::PeerCounts;
use crate::link::EnqueueResult;
pub use crate::settings::PeerSettings;
use crate::settings::SHUTDOWN_STEP_TIMEOUT;
use crate::transport::PeerTransport;

/// The length of the kernel's accept queue.
const BACKLOG: i32 = 512;

/// Opens the peer port. Must be called within a tokio runtime, which runs the tasks of the links.
///
/// `inputs` receives [`Input::DialResult`], [`Input::LinkDown`] and [`Input::Frame`]. While it is
/// full, the links are not read. After a `LinkDown` this node dials that peer once, even if it is
/// not a dial target, unless the link came from another IP address than the peer's own.
pub async fn start(
    settings: PeerSettings,
    inputs: mpsc::Sender<Input>,
) -> Result<PeerLinks, PeerListenError> {
    if settings.name.len() > codec::MAX_NAME {
        return Err(PeerListenError::NameTooLong(settings.name.len()));
    }
    let listener = listen_for_peers(settings.bind, settings.me.port)?;
    let transport = PeerTransport::new(settings, inputs);
    transport.tasks.spawn(transport::accept_peers(transport.clone(), listener));
    transport.tasks.spawn(transport::watch_secrets(transport.clone()));
    Ok(PeerLinks { guard: Arc::new(TransportGuard(transport)) })
}

fn listen_for_peers(bind: IpAddr, port: u16) -> Result<Listener, PeerListenError> {
    let addr = SocketAddr::new(bind, port);
    let opened =
        hive_net::open_listener(bind, port, BACKLOG).and_then(|it| Listener::new(it, "peer"));
    opened.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => PeerListenError::PortInUse { addr },
        _ => PeerListenError::Listen { addr, source },
    })
}

/// Why the peer port could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum PeerListenError {
    #[error("peer port {addr} is taken; choose another one with --peer-port")]
    PortInUse { addr: SocketAddr },
    #[error("cannot listen on peer port {addr} (--bind, --peer-port): {source}")]
    Listen { addr: SocketAddr, source: io::Error },
    /// The name of the hive is too long for a hello.
    #[error("--name is {0} bytes long, at most {max} are allowed", max = codec::MAX_NAME)]
    NameTooLong(usize),
}

/// The handle through which the event loop sends frames. Clones share the links, and dropping the
/// last clone closes them.
#[derive(Clone)]
pub struct PeerLinks {
    guard: Arc<TransportGuard>,
}

impl PeerLinks {
    /// Replaces the addresses to which this node keeps links. A link to an address that is no
    /// longer listed stays until the peer closes it. At most 1,024 addresses are used, the lowest
    /// first. Must be called within the runtime.
    pub fn set_dial_targets(&self, addresses: Vec<NodeId>) {
        transport::set_dial_targets(&self.guard.0, addresses);
    }

    /// Sends a frame to every linked node.
    pub fn broadcast(&self, frame: &Frame) {
        self.enqueue(frame, |_| true);
    }

    /// Sends a frame to one node. Without a link the frame is dropped and counted.
    pub fn send(&self, to: NodeId, frame: &Frame) {
        if self.enqueue(frame, |node| node == to) == 0 {
            self.guard.0.counters.unsent.add(1);
        }
    }

    /// Encodes a frame once and queues it on the link of every recipient. A link whose queue is
    /// full is closed. Returns the number of recipients.
    fn enqueue(&self, frame: &Frame, is_recipient: impl Fn(NodeId) -> bool) -> usize {
        let transport = &self.guard.0;
        let (bytes, is_heartbeat) =
            (codec::encode(frame), matches!(frame.message, Message::Heartbeat(_)));
        let mut queued = 0;
        for link in transport.table().links().filter(|link| is_recipient(link.peer.node)) {
            if link.enqueue(bytes.clone(), is_heartbeat) == EnqueueResult::Overflow {
                transport.counters.overflowed.add(1);
                let problem = format_args!("does not read what it is sent, its link is closed");
                transport.problem_log.warn(link.peer.node, problem);
                link.abort.cancel();
            }
            queued += 1;
        }
        queued
    }

    /// The nodes with an open link, in no particular order.
    pub fn linked_nodes(&self) -> Vec<(NodeId, Incarnation)> {
        let table = self.guard.0.table();
        table.links().map(|link| (link.peer.node, link.peer.incarnation)).collect()
    }

    /// The dial targets that answer but are not nodes of this hive, each with the reason, such as
    /// another secret.
    pub fn rejected_addresses(&self) -> Vec<(IpAddr, String)> {
        let transport = &self.guard.0;
        let mut rejected = transport.rejections.recent(tokio::time::Instant::now());
        let table = transport.table();
        rejected.retain(|(ip, _)| {
            let is_target = table.dial_targets.keys().any(|node| node.ip == *ip);
            is_target && !table.links().any(|link| link.peer.node.ip == *ip)
        });
        rejected
    }

    pub fn counters(&self) -> PeerCounts {
        let links = self.guard.0.table().links().count();
        self.guard.0.counters.snapshot(links)
    }

    /// Stops accepting and dialling, writes the queued frames, and closes all links. Takes at most
    /// a second, and reports no `LinkDown`.
    pub async fn shutdown(&self) {
        let transport = &self.guard.0;
        transport.stop.cancel();
        transport.table().links().for_each(|link| link.retire());
        transport.tasks.close();
        if timeout(SHUTDOWN_STEP_TIMEOUT, transport.tasks.wait()).await.is_err() {
            transport.abort.cancel();
            // After the abort, a task can only be waiting for room in the event loop's channel, so
            // the shutdown continues even if this wait times out.
            let _ = timeout(SHUTDOWN_STEP_TIMEOUT, transport.tasks.wait()).await;
        }
    }
}

/// Ends all tasks when the last [`PeerLinks`] is dropped. A `Drop` on `PeerTransport` could not do
/// that: the tasks hold references to the transport, so it would never be dropped.
struct TransportGuard(Arc<PeerTransport>);

impl Drop for TransportGuard {
    fn drop(&mut self) {
        self.0.stop.cancel();
        self.0.abort.cancel();
    }
}
