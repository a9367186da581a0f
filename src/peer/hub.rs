//! State that all tasks of the links share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use hive_election::{DialResult, Incarnation, Input, NodeId};
use hive_net::lock;
use hive_secrets::Secrets;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::codec::Hello;
use crate::counters::{Counters, PeerProblemLog};
use crate::link::{EnqueueResult, EstablishedConnection, PeerLink};
use crate::refusals::PeerRejections;
use crate::table::{LinkRegistration, LinkTable};
use crate::{PeerSettings, codec};

/// One run of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PeerInstance {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
}

impl PeerInstance {
    /// The sender of this hello.
    pub(super) fn from_hello(hello: &Hello) -> PeerInstance {
        PeerInstance { node: hello.node, incarnation: hello.incarnation }
    }

    /// The result of a connection attempt that found it.
    pub(super) fn to_dial_result(self) -> DialResult {
        DialResult::Node { node: self.node, incarnation: self.incarnation }
    }
}

pub(super) struct PeerTransport {
    pub(super) settings: PeerSettings,
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) counters: Counters,
    pub(super) problem_log: PeerProblemLog,
    pub(super) rejections: PeerRejections,
    pub(super) tasks: TaskTracker,
    /// Stops accepting and connecting.
    pub(super) stop: CancellationToken,
    /// Closes all links.
    pub(super) abort: CancellationToken,
    table: Mutex<LinkTable>,
    started_at: Instant,
    id_counter: AtomicU64,
}

impl PeerTransport {
    pub(super) fn new(settings: PeerSettings, inputs: mpsc::Sender<Input>) -> Arc<PeerTransport> {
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

    /// Never held across an await, and nothing blocks while it is held.
    pub(super) fn table(&self) -> MutexGuard<'_, LinkTable> {
        lock(&self.table)
    }

    /// This run of this node.
    pub(super) fn me(&self) -> PeerInstance {
        PeerInstance { node: self.settings.me, incarnation: self.settings.incarnation }
    }

    /// A unique number within this hub.
    pub(super) fn next_id(&self) -> u64 {
        self.id_counter.fetch_add(1, Ordering::Relaxed)
    }

    /// The time since the start.
    pub(super) fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// The hello of this node.
    pub(super) fn hello(&self, connection_number: u64) -> Hello {
        Hello {
            minor: codec::PROTOCOL_MINOR,
            capabilities: 0,
            name: self.settings.name.clone(),
            node: self.settings.me,
            incarnation: self.settings.incarnation,
            connection_number,
        }
    }

    /// Maximum time without received data on a link, and for a write.
    pub(super) fn idle_timeout(&self) -> Duration {
        self.settings.peer_timeout * 10
    }

    /// Sends small frames at once, and makes the kernel abort connections to a dead peer.
    pub(super) fn configure_socket(&self, stream: &TcpStream) {
        let user_timeout = self.settings.peer_timeout * 2;
        let result = stream
            .set_nodelay(true)
            .and_then(|()| SockRef::from(stream).set_tcp_user_timeout(Some(user_timeout)));
        if let Err(error) = result {
            tracing::debug!("a peer connection could not be tuned: {error}");
        }
    }

    /// Turns a connection after its handshake into a link, or into a spare connection that only has
    /// to end properly. `None`: there are too many.
    ///
    /// The caller must serve the link, without an await in between.
    pub(super) fn register_link(&self, connection: EstablishedConnection) -> Option<Arc<PeerLink>> {
        let link = PeerLink::new(self.next_id(), connection, self.abort.child_token(), self.now());
        let link = Arc::new(link);
        let peer = link.peer;
        self.counters.greeted.add(1);
        let registration = self.table().register(&link, self.now());
        match registration {
            LinkRegistration::First => {}
            LinkRegistration::Duplicate => self.counters.duplicates.add(1),
            LinkRegistration::Full => {
                self.counters.turned_away.add(1);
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

    /// Whether this node initiated the link to this peer with another secret than the current one.
    /// Then it has to be replaced.
    pub(super) fn has_outdated_secret(&self, peer: PeerInstance) -> bool {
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

    /// Queues a frame on a link. A link whose queue is full is closed.
    pub(super) fn enqueue(&self, link: &PeerLink, bytes: &Bytes, is_heartbeat: bool) {
        if link.enqueue(bytes.clone(), is_heartbeat) == EnqueueResult::Overflow {
            self.counters.overflowed.add(1);
            self.problem_log.warn(
                link.peer.node,
                format_args!("does not read what it is sent, its link is closed"),
            );
            link.abort.cancel();
        }
    }

    /// Sends an input to the election. `false`: it has ended.
    pub(super) async fn send_input(&self, input: Input) -> bool {
        self.inputs.send(input).await.is_ok()
    }

    /// A possible reason for a connection that was closed without an answer.
    pub(super) fn secret_mismatch_hint(&self) -> &'static str {
        if self.settings.keyring.secrets().is_empty() {
            "does it have a secret (--secret-file) that this hive lacks?"
        } else {
            "does it have this hive's secret (--secret-file) and --name?"
        }
    }

    pub(super) fn warn_over_limit(&self, node: NodeId, resource: &str) {
        self.problem_log.warn(node, format_args!("closed, there are too many {resource}"));
    }
}

/// Closes links whose secret was removed, and wakes the tasks that have to replace links with
/// another secret than the first.
pub(super) async fn watch_secrets(transport: Arc<PeerTransport>) {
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
