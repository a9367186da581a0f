//! Keeps links to three of the known nodes.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::judge::NodeReport;
use crate::link;
use crate::link::{LinkError, LinkEvent};
use crate::room::FreeConnections;
use crate::routes::{PublishedRoute, RouteMaster};

/// Number of links. With several, the loss of one node delays nothing.
const MAX_LINKS: usize = 3;
/// Wait before a lost node is tried again. It doubles with every failure.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);

/// The known nodes and the links to some of them.
pub(super) struct NodeLinks {
    settings: link::RouteLinkSettings,
    /// `--peer`
    fixed: Vec<SocketAddr>,
    /// Addresses from DNS.
    listed: Vec<SocketAddr>,
    links: BTreeMap<SocketAddr, LinkedNode>,
    lost: HashMap<SocketAddr, LostNode>,
    /// Orders the nodes differently in every process, which spreads the proxies over the nodes.
    hasher: RandomState,
}

struct LinkedNode {
    report: Option<NodeReport>,
    /// The number of connections that clients may still open to its master.
    free_connections: Option<u64>,
    /// The number of a held route of the node, and the route of this proxy that holds the clients.
    pending_ack: Option<(u64, u64)>,
    acked_route: watch::Sender<u64>,
    _link: AbortOnDropHandle<()>,
}

struct LostNode {
    error: LinkError,
    retry_at: Instant,
    backoff: Duration,
}

impl NodeLinks {
    pub fn new(settings: link::RouteLinkSettings, fixed: Vec<SocketAddr>) -> NodeLinks {
        let (links, lost, hasher) = Default::default();
        NodeLinks { settings, fixed, listed: Vec::new(), links, lost, hasher }
    }

    /// Sets the addresses from DNS. `whole`: the answer is complete, and other addresses are forgotten.
    pub fn set_listed(&mut self, listed: Vec<SocketAddr>, is_complete: bool) {
        let old = std::mem::replace(&mut self.listed, listed);
        if !is_complete {
            let missing = old.into_iter().filter(|addr| !self.listed.contains(addr));
            let missing: Vec<_> = missing.collect();
            self.listed.extend(missing);
        }
        self.lost.retain(|addr, _| self.listed.contains(addr) || self.fixed.contains(addr));
        self.open_links();
    }

    /// Opens links to known nodes until there are [`MAX_LINKS`].
    pub fn open_links(&mut self) {
        let now = Instant::now();
        while self.links.len() < MAX_LINKS {
            let is_available = |addr: &&SocketAddr| {
                !self.links.contains_key(addr)
                    && self.lost.get(addr).is_none_or(|lost| lost.retry_at <= now)
            };
            let known = self.fixed.iter().chain(&self.listed).filter(is_available);
            // Prefer nodes that were not lost recently.
            let rank = |addr: &&SocketAddr| {
                (self.lost.get(addr).map(|lost| lost.backoff), self.hasher.hash_one(addr))
            };
            let Some(addr) = known.min_by_key(rank).copied() else { return };
            let (acked_route, acked_rx) = watch::channel(0);
            let link = tokio::spawn(link::run_link(addr, self.settings.clone(), acked_rx));
            let _link = AbortOnDropHandle::new(link);
            let node = LinkedNode {
                report: None,
                free_connections: None,
                pending_ack: None,
                acked_route,
                _link,
            };
            self.links.insert(addr, node);
        }
    }

    /// Stores the news of a link. Returns why the link has ended, if it has.
    pub fn handle_event(&mut self, addr: SocketAddr, event: LinkEvent) -> Option<&LinkError> {
        let node = self.links.get_mut(&addr)?;
        match event {
            LinkEvent::Notice { notice, is_pushed } => {
                self.lost.remove(&addr);
                node.report = Some(NodeReport { notice, is_pushed });
                None
            }
            LinkEvent::FreeConnections(free_connections) => {
                node.free_connections = Some(free_connections);
                None
            }
            LinkEvent::Lease(until) => {
                node.report.as_mut()?.notice.lease = Some(until);
                None
            }
            LinkEvent::Closed(error) => {
                self.links.remove(&addr);
                let backoff = self.lost.get(&addr).map_or(MIN_RETRY_DELAY, |lost| lost.backoff * 2);
                let backoff = backoff.min(MAX_RETRY_DELAY);
                // Proxies that lose a node at the same time return at different times.
                let jitter = self.hasher.hash_one((addr, Instant::now())) % 1000;
                let retry_at = Instant::now() + backoff + backoff.mul_f64(jitter as f64 / 1000.0);
                self.lost.insert(addr, LostNode { error, retry_at, backoff });
                self.open_links();
                self.lost.get(&addr).map(|lost| &lost.error)
            }
        }
    }

    /// The latest reports of all linked nodes.
    pub fn reports(&self) -> Vec<&NodeReport> {
        self.links.values().filter_map(|node| node.report.as_ref()).collect()
    }

    /// The smallest number of free connections to this master that a node reports.
    pub fn free_connections(&self, master: RouteMaster) -> Option<FreeConnections> {
        let reported = self.links.values().filter_map(|node| {
            let notice = &node.report.as_ref()?.notice;
            // A node reads the master, and repeats its lines, more often than its peer timeout.
            let max_age = 2 * Duration::from_millis(notice.silence_ms).max(Duration::from_secs(1));
            let connections =
                node.free_connections.filter(|_| notice.route.master() == Some(master))?;
            Some(FreeConnections { connections, max_age })
        });
        reported.min_by_key(|free_connections| free_connections.connections)
    }

    /// If the route of this node is held, the node is answered as soon as the route `own` of this proxy is in force.
    pub fn ack_when_applied(&mut self, addr: SocketAddr, route_id: u64) {
        if let Some(node) = self.links.get_mut(&addr)
            && let Some(NodeReport { notice, .. }) = &node.report
            && matches!(notice.route, PublishedRoute::Held(_))
        {
            node.pending_ack = Some((notice.number, route_id));
        }
    }

    /// The route `own` of this proxy is in force: answers the nodes that wait for it.
    pub fn handle_route_applied(&mut self, route_id: u64) {
        for node in self.links.values_mut() {
            if let Some((number, _)) = node.pending_ack.take_if(|(_, route)| *route <= route_id) {
                node.acked_route.send_replace(number);
            }
        }
    }

    /// Why nodes were lost: a refused secret, if there is one. `None`: no node was lost.
    pub fn link_error(&self) -> Option<&LinkError> {
        let errors = self.lost.values().map(|lost| &lost.error);
        errors.max_by_key(|error| matches!(error, LinkError::SecretRefused(_)))
    }
}
