//! State that all tasks of the links share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use hive_election::{Dialled, Incarnation, Input, NodeId};
use hive_net::lock;
use hive_secrets::Secrets;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::codec::Hello;
use crate::counters::{Complaints, Counters};
use crate::link::{Greeted, Link, Posted};
use crate::refusals::Refusals;
use crate::table::{Adopted, Table};
use crate::{PeerSettings, codec};

/// One run of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
}

impl Peer {
    /// The sender of this hello.
    pub(super) fn of(hello: &Hello) -> Peer {
        Peer { node: hello.node, incarnation: hello.incarnation }
    }

    /// The result of a connection attempt that found it.
    pub(super) fn found(self) -> Dialled {
        Dialled::Node { node: self.node, incarnation: self.incarnation }
    }
}

pub(super) struct Hub {
    pub(super) settings: PeerSettings,
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) counters: Counters,
    pub(super) complaints: Complaints,
    pub(super) refusals: Refusals,
    pub(super) tasks: TaskTracker,
    /// Stops accepting and connecting.
    pub(super) stop: CancellationToken,
    /// Closes all links.
    pub(super) cut: CancellationToken,
    table: Mutex<Table>,
    started: Instant,
    ids: AtomicU64,
}

impl Hub {
    pub(super) fn new(settings: PeerSettings, inputs: mpsc::Sender<Input>) -> Arc<Hub> {
        let silence = settings.peer_timeout;
        Arc::new(Hub {
            settings,
            inputs,
            counters: Counters::default(),
            complaints: Complaints::default(),
            refusals: Refusals::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            cut: CancellationToken::new(),
            table: Mutex::new(Table::new(silence)),
            started: Instant::now(),
            ids: AtomicU64::new(1),
        })
    }

    /// Never held across an await, and nothing blocks while it is held.
    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    /// This run of this node.
    pub(super) fn me(&self) -> Peer {
        Peer { node: self.settings.me, incarnation: self.settings.incarnation }
    }

    /// A unique number within this hub.
    pub(super) fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// The time since the start.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// The hello of this node.
    pub(super) fn hello(&self, dial: u64) -> Hello {
        Hello {
            minor: codec::MINOR,
            abilities: 0,
            name: self.settings.name.clone(),
            node: self.settings.me,
            incarnation: self.settings.incarnation,
            dial,
        }
    }

    /// Maximum time without received data on a link, and for a write.
    pub(super) fn idle_limit(&self) -> Duration {
        self.settings.peer_timeout * 10
    }

    /// Sends small frames at once, and makes the kernel abort connections to a dead peer.
    pub(super) fn tune(&self, stream: &TcpStream) {
        let user_timeout = self.settings.peer_timeout * 2;
        let tuned = stream
            .set_nodelay(true)
            .and_then(|()| SockRef::from(stream).set_tcp_user_timeout(Some(user_timeout)));
        if let Err(error) = tuned {
            tracing::debug!("a peer connection could not be tuned: {error}");
        }
    }

    /// Turns a connection after its handshake into a link, or into a spare connection that only has
    /// to end properly. `None`: there are too many.
    ///
    /// The caller must serve the link, without an await in between.
    pub(super) fn adopt(&self, greeted: Greeted) -> Option<Arc<Link>> {
        let link = Link::new(self.next_id(), greeted, self.cut.child_token(), self.now());
        let link = Arc::new(link);
        let peer = link.peer;
        self.counters.greeted.add(1);
        let adopted = self.table().adopt(&link, self.now());
        match adopted {
            Adopted::First => {}
            Adopted::Duplicate => self.counters.duplicates.add(1),
            Adopted::Full => {
                self.counters.turned_away.add(1);
                self.complain_of_limit(peer.node, "links");
                return None;
            }
        }
        if self.stop.is_cancelled() {
            link.retire();
        }
        // The secrets may have changed since the handshake.
        self.cut_unless_accepted(&link, &self.settings.keyring.secrets());
        Some(link)
    }

    /// Whether this node initiated the link to this peer with another secret than the current one.
    /// Then it has to be replaced.
    pub(super) fn is_outdated(&self, peer: Peer) -> bool {
        let secrets = self.settings.keyring.secrets();
        let table = self.table();
        let link = table.links().find(|link| link.peer == peer);
        link.is_some_and(|link| link.dialled_by(self.me()) && link.secret() != secrets.first())
    }

    fn cut_unless_accepted(&self, link: &Link, secrets: &Secrets) {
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
            link.cut.cancel();
        }
    }

    /// Queues a frame on a link. A link whose queue is full is closed.
    pub(super) fn post(&self, link: &Link, bytes: &Bytes, state: bool) {
        if link.post(bytes.clone(), state) == Posted::Overflow {
            self.counters.overflowed.add(1);
            self.complaints.about(
                link.peer.node,
                format_args!("does not read what it is sent, its link is closed"),
            );
            link.cut.cancel();
        }
    }

    /// Sends an input to the election. `false`: it has ended.
    pub(super) async fn report(&self, input: Input) -> bool {
        self.inputs.send(input).await.is_ok()
    }

    /// A possible reason for a connection that was closed without an answer.
    pub(super) fn guess(&self) -> &'static str {
        if self.settings.keyring.secrets().is_empty() {
            "does it have a secret (--secret-file) that this hive lacks?"
        } else {
            "does it have this hive's secret (--secret-file) and --name?"
        }
    }

    pub(super) fn complain_of_limit(&self, who: NodeId, what: &str) {
        self.complaints.about(who, format_args!("closed, there are too many {what}"));
    }
}

/// Closes links whose secret was removed, and wakes the tasks that have to replace links with
/// another secret than the first.
pub(super) async fn follow_secrets(hub: Arc<Hub>) {
    let mut keyring = hub.settings.keyring.clone();
    loop {
        tokio::select! {
            () = keyring.changed() => {}
            () = hub.stop.cancelled() => return,
        }
        let secrets = keyring.secrets();
        let table = hub.table();
        table.links().for_each(|link| hub.cut_unless_accepted(link, &secrets));
        table.kick_all();
    }
}
