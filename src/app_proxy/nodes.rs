//! Keeps links to three of the known nodes.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::judge::Report;
use crate::link;
use crate::link::{End, News};
use crate::room::Free;
use crate::routes::{Master, Way};

/// Number of links. With several, the loss of one node delays nothing.
const LINKS: usize = 3;
/// Wait before a lost node is tried again. It doubles with every failure.
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_LONGEST: Duration = Duration::from_secs(3);

/// The known nodes and the links to some of them.
pub(super) struct Nodes {
    settings: link::Settings,
    /// `--peer`
    fixed: Vec<SocketAddr>,
    /// Addresses from DNS.
    listed: Vec<SocketAddr>,
    links: BTreeMap<SocketAddr, Node>,
    lost: HashMap<SocketAddr, Lost>,
    /// Orders the nodes differently in every process, which spreads the proxies over the nodes.
    order: RandomState,
}

struct Node {
    report: Option<Report>,
    /// The number of connections that clients may still open to its master.
    free: Option<u64>,
    /// The number of a held route of the node, and the route of this proxy that holds the clients.
    awaited: Option<(u64, u64)>,
    obeyed: watch::Sender<u64>,
    _link: AbortOnDropHandle<()>,
}

struct Lost {
    end: End,
    again: Instant,
    pause: Duration,
}

impl Nodes {
    pub fn new(settings: link::Settings, fixed: Vec<SocketAddr>) -> Nodes {
        let (links, lost, order) = Default::default();
        Nodes { settings, fixed, listed: Vec::new(), links, lost, order }
    }

    /// Sets the addresses from DNS. `whole`: the answer is complete, and other addresses are forgotten.
    pub fn list(&mut self, listed: Vec<SocketAddr>, whole: bool) {
        let old = std::mem::replace(&mut self.listed, listed);
        if !whole {
            let missing = old.into_iter().filter(|addr| !self.listed.contains(addr));
            let missing: Vec<_> = missing.collect();
            self.listed.extend(missing);
        }
        self.lost.retain(|addr, _| self.listed.contains(addr) || self.fixed.contains(addr));
        self.link_up();
    }

    /// Opens links to known nodes until there are [`LINKS`].
    pub fn link_up(&mut self) {
        let now = Instant::now();
        while self.links.len() < LINKS {
            let free = |addr: &&SocketAddr| {
                !self.links.contains_key(addr)
                    && self.lost.get(addr).is_none_or(|lost| lost.again <= now)
            };
            let known = self.fixed.iter().chain(&self.listed).filter(free);
            // Prefer nodes that were not lost recently.
            let rank = |addr: &&SocketAddr| {
                (self.lost.get(addr).map(|lost| lost.pause), self.order.hash_one(addr))
            };
            let Some(addr) = known.min_by_key(rank).copied() else { return };
            let (obeyed, numbers) = watch::channel(0);
            let link = tokio::spawn(link::follow(addr, self.settings.clone(), numbers));
            let _link = AbortOnDropHandle::new(link);
            let node = Node { report: None, free: None, awaited: None, obeyed, _link };
            self.links.insert(addr, node);
        }
    }

    /// Stores the news of a link. Returns why the link has ended, if it has.
    pub fn hear(&mut self, addr: SocketAddr, news: News) -> Option<&End> {
        let node = self.links.get_mut(&addr)?;
        match news {
            News::Notice { notice, live } => {
                self.lost.remove(&addr);
                node.report = Some(Report { notice, live });
                None
            }
            News::Free(free) => {
                node.free = Some(free);
                None
            }
            News::Lease(until) => {
                node.report.as_mut()?.notice.lease = Some(until);
                None
            }
            News::Ended(end) => {
                self.links.remove(&addr);
                let pause = self.lost.get(&addr).map_or(RETRY_FIRST, |lost| lost.pause * 2);
                let pause = pause.min(RETRY_LONGEST);
                // Proxies that lose a node at the same time return at different times.
                let late = self.order.hash_one((addr, Instant::now())) % 1000;
                let again = Instant::now() + pause + pause.mul_f64(late as f64 / 1000.0);
                self.lost.insert(addr, Lost { end, again, pause });
                self.link_up();
                self.lost.get(&addr).map(|lost| &lost.end)
            }
        }
    }

    /// The latest reports of all linked nodes.
    pub fn reports(&self) -> Vec<&Report> {
        self.links.values().filter_map(|node| node.report.as_ref()).collect()
    }

    /// The smallest number of free connections to this master that a node reports.
    pub fn free(&self, master: Master) -> Option<Free> {
        let reported = self.links.values().filter_map(|node| {
            let notice = &node.report.as_ref()?.notice;
            // A node reads the master, and repeats its lines, more often than its peer timeout.
            let age = 2 * Duration::from_millis(notice.silence_ms).max(Duration::from_secs(1));
            let connections = node.free.filter(|_| notice.route.master() == Some(master))?;
            Some(Free { connections, age })
        });
        reported.min_by_key(|free| free.connections)
    }

    /// If the route of this node is held, the node is answered as soon as the route `own` of this proxy is in force.
    pub fn await_route(&mut self, addr: SocketAddr, own: u64) {
        if let Some(node) = self.links.get_mut(&addr)
            && let Some(Report { notice, .. }) = &node.report
            && matches!(notice.route, Way::Held(_))
        {
            node.awaited = Some((notice.number, own));
        }
    }

    /// The route `own` of this proxy is in force: answers the nodes that wait for it.
    pub fn obeyed(&mut self, own: u64) {
        for node in self.links.values_mut() {
            if let Some((number, _)) = node.awaited.take_if(|(_, route)| *route <= own) {
                node.obeyed.send_replace(number);
            }
        }
    }

    /// Why nodes were lost: a refused secret, if there is one. `None`: no node was lost.
    pub fn why_lost(&self) -> Option<&End> {
        let ends = self.lost.values().map(|lost| &lost.end);
        ends.max_by_key(|end| matches!(end, End::Secret(_)))
    }
}
