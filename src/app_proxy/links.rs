//! The links of an application proxy to the nodes, over which it receives their routes.
//!
//! [`NodeLinks`] keeps links to three of the known nodes and replaces lost ones. Each link is a
//! task ([`run_link`]) that speaks [`crate::route_protocol`] and converts the node's times to the
//! local clock. A node of an older version sends no routes, so its link polls `/status` instead.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hive_election_api::HexId;
use hive_http::client;
use hive_http::client::UpgradeOutcome;
use hive_net::{boot_time_us, yield_to_readers};
use hive_secrets::Keyring;
use hive_status::{RouteKind, Status};
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::maxclients_budget::FreeConnections;
use crate::route_protocol::{
    PING_INTERVAL, PublishedRoute, ROUTE_PATH, ROUTE_PROTOCOL, RouteMaster, RouteMessage,
    RouteNotice, RoutePing, RoutePong, RouteServer,
};
use crate::route_selector::NodeReport;

/// The number of nodes that a proxy is linked to. With several links, the loss of one node delays
/// no route.
const MAX_LINKS: usize = 3;
/// The first delay before a lost node is tried again. The delay doubles with every failure.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
/// Polling interval for nodes of an older version, which do not send changes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The polling interval if the route has a lease, which must be renewed before it expires: by
/// default a lease lasts 0.6 s.
const LEASED_POLL_INTERVAL: Duration = Duration::from_millis(150);
/// The highest valid `--peer-timeout`. It caps the timeout that a node announces.
const MAX_PEER_TIMEOUT: Duration = Duration::from_secs(3600);
/// Limit on a line from a node. A longer line shows that the other side is not a node, so the link
/// ends before the line fills the memory.
const MAX_LINE_BYTES: usize = 64 << 10;
/// The number of pongs that are kept to convert the node's times to the local clock.
const MAX_CLOCK_SAMPLES: usize = 8;

/// The known nodes and the links to some of them.
pub(crate) struct NodeLinks {
    settings: RouteLinkSettings,
    /// The addresses from `--peer`.
    fixed: Vec<SocketAddr>,
    /// Addresses from DNS.
    listed: Vec<SocketAddr>,
    links: BTreeMap<SocketAddr, LinkedNode>,
    lost: HashMap<SocketAddr, LostNode>,
    /// Orders the known nodes when links are opened. Its key is random, so every proxy prefers
    /// different nodes and the proxies spread evenly.
    hasher: RandomState,
}

impl NodeLinks {
    pub fn new(settings: RouteLinkSettings, fixed: Vec<SocketAddr>) -> NodeLinks {
        let (links, lost, hasher) = Default::default();
        NodeLinks { settings, fixed, listed: Vec::new(), links, lost, hasher }
    }

    /// Sets the addresses from DNS. After an incomplete answer, the addresses known before are kept
    /// too.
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
            let link = tokio::spawn(run_link(addr, self.settings.clone(), acked_rx));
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

    /// Stores what a link reports. If the link has ended, returns the reason.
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
                // The jitter keeps proxies that lose a node together from reconnecting together.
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
            // A node polls the master, and repeats its report, more often than once per
            // `--peer-timeout` (`silence_ms`). So the count is at most two such timeouts old.
            let max_age = 2 * Duration::from_millis(notice.silence_ms).max(Duration::from_secs(1));
            let connections =
                node.free_connections.filter(|_| notice.route.master() == Some(master))?;
            Some(FreeConnections { connections, max_age })
        });
        reported.min_by_key(|free_connections| free_connections.connections)
    }

    /// In a switchover, a node waits until this proxy acknowledges that it holds its clients. If
    /// the node at `addr` reports a switchover, schedules that acknowledgement for the moment when
    /// the data plane uses this proxy's route `route_id`.
    pub fn ack_when_applied(&mut self, addr: SocketAddr, route_id: u64) {
        if let Some(node) = self.links.get_mut(&addr)
            && let Some(NodeReport { notice, .. }) = &node.report
            && matches!(notice.route, PublishedRoute::Held(_))
        {
            node.pending_ack = Some((notice.number, route_id));
        }
    }

    /// Sends the acknowledgements that waited for the data plane to use route `route_id`.
    pub fn handle_route_applied(&mut self, route_id: u64) {
        for node in self.links.values_mut() {
            if let Some((number, _)) = node.pending_ack.take_if(|(_, route)| *route <= route_id) {
                node.acked_route.send_replace(number);
            }
        }
    }

    /// Why a node was lost, or `None` if none was. A refused secret is preferred, because the user
    /// must fix it.
    pub fn link_error(&self) -> Option<&LinkError> {
        let errors = self.lost.values().map(|lost| &lost.error);
        errors.max_by_key(|error| matches!(error, LinkError::SecretRefused(_)))
    }
}

struct LinkedNode {
    report: Option<NodeReport>,
    /// The number of connections that clients may still open to the node's master.
    free_connections: Option<u64>,
    /// In a switchover the node waits for an acknowledgement that this proxy holds its clients.
    /// Until that is sent, this is `(node's route number, proxy's route id)`: the link acknowledges
    /// the first number as soon as the data plane uses the route with the second.
    pending_ack: Option<(u64, u64)>,
    /// Passes to the link's task the number of the node's route that its pings acknowledge.
    acked_route: watch::Sender<u64>,
    _link: AbortOnDropHandle<()>,
}

struct LostNode {
    error: LinkError,
    retry_at: Instant,
    backoff: Duration,
}

#[derive(Clone)]
pub(crate) struct RouteLinkSettings {
    pub secrets: Keyring,
    /// A link ends when the node is silent for this long.
    pub peer_timeout: Duration,
    pub events: mpsc::Sender<(SocketAddr, LinkEvent)>,
}

/// What a link reports to the event loop. All times are on the [`boot_time_us`] of this machine.
#[derive(Debug)]
pub(crate) enum LinkEvent {
    /// The route of the node. `is_pushed` is true if the node sends every change, and false if the
    /// node is of an older version and has to be polled.
    Notice {
        notice: RouteNotice,
        is_pushed: bool,
    },
    /// The new end of the lease.
    Lease(u64),
    /// The number of connections that clients may still open to the master.
    FreeConnections(u64),
    Closed(LinkError),
}

/// Why a link has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LinkError {
    /// The node refuses the client secret, with this reason.
    SecretRefused(String),
    /// The node cannot be reached, closed the connection, was silent, or is not a redis-hive node.
    Unreachable(String),
}

/// Reports the routes of the node at `addr` until the link ends. Each ping carries `acked_route`:
/// the number of the node's newest route for which this proxy holds its clients.
async fn run_link(
    addr: SocketAddr,
    settings: RouteLinkSettings,
    acked_route: watch::Receiver<u64>,
) {
    let error = receive_routes(addr, &settings, acked_route).await;
    send_event(addr, &settings, LinkEvent::Closed(error)).await;
}

async fn send_event(addr: SocketAddr, settings: &RouteLinkSettings, event: LinkEvent) {
    // Sending cannot fail: the receiver lives as long as the process.
    let _ = settings.events.send((addr, event)).await;
}

async fn receive_routes(
    addr: SocketAddr,
    settings: &RouteLinkSettings,
    mut acked_route: watch::Receiver<u64>,
) -> LinkError {
    let upgrading = async {
        let secrets = settings.secrets.secrets();
        let secret = secrets.first().map(|secret| secret.text());
        client::upgrade(&addr.to_string(), ROUTE_PATH, ROUTE_PROTOCOL, secret).await
    };
    match with_peer_timeout(addr, settings, upgrading).await {
        Ok(UpgradeOutcome::Switched(mut stream, already_read)) => {
            let buffer = already_read.to_vec();
            // Without this, Nagle's algorithm delays lines by 40 ms.
            let _ = stream.set_nodelay(true);
            let (reader, writer) = stream.split();
            let (next_ping_at, clock_sync, last_notice) =
                (Instant::now(), ClockSync::default(), None);
            let mut link = RouteLink {
                reader,
                writer,
                buffer,
                next_ping_at,
                acked_route: 0,
                clock_sync,
                last_notice,
            };
            loop {
                match link.next_event(settings.peer_timeout, &mut acked_route).await {
                    Ok(Some(event)) => send_event(addr, settings, event).await,
                    Ok(None) => {}
                    Err(reason) => return LinkError::Unreachable(format!("{addr} {reason}")),
                }
            }
        }
        Ok(UpgradeOutcome::Refused(response)) if response.code == 401 => {
            LinkError::SecretRefused(format!("{addr}: {}", response.body.trim()))
        }
        // A node of an older version has no `/route`.
        Ok(UpgradeOutcome::Refused(response)) if response.code == 404 => loop {
            let notice = match poll_status(addr, settings).await {
                Ok(notice) => notice,
                Err(error) => return error,
            };
            let poll_interval =
                if notice.lease.is_some() { LEASED_POLL_INTERVAL } else { POLL_INTERVAL };
            send_event(addr, settings, LinkEvent::Notice { notice, is_pushed: false }).await;
            sleep(poll_interval).await;
        },
        Ok(UpgradeOutcome::Refused(_)) => not_a_node(addr),
        Err(error) => error,
    }
}

/// Waits at most the peer timeout for a request to the node. If `exchange` yields `None`, something
/// other than a node listens at the address.
async fn with_peer_timeout<T>(
    addr: SocketAddr,
    settings: &RouteLinkSettings,
    exchange: impl Future<Output = io::Result<Option<T>>>,
) -> Result<T, LinkError> {
    match timeout(settings.peer_timeout, exchange).await {
        Ok(Ok(Some(value))) => Ok(value),
        Ok(Ok(None)) => Err(not_a_node(addr)),
        Ok(Err(error)) => Err(LinkError::Unreachable(format!("{addr}: {error}"))),
        Err(_) => Err(LinkError::Unreachable(format!("{addr} does not answer"))),
    }
}

fn not_a_node(addr: SocketAddr) -> LinkError {
    LinkError::Unreachable(format!("{addr} is no node of redis-hive"))
}

/// An upgraded connection to a node, on which the route protocol is spoken.
struct RouteLink<'a> {
    reader: ReadHalf<'a>,
    writer: WriteHalf<'a>,
    /// Bytes that were read and not parsed yet.
    buffer: Vec<u8>,
    next_ping_at: Instant,
    /// The route number that the last ping acknowledged.
    acked_route: u64,
    clock_sync: ClockSync,
    /// The last notice, with its times still on the node's clock.
    last_notice: Option<RouteNotice>,
}

impl RouteLink<'_> {
    /// Waits for the next line and sends pings meanwhile. Returns `None` for a line that has
    /// nothing to report, such as a keepalive.
    async fn next_event(
        &mut self,
        peer_timeout: Duration,
        acked_route: &mut watch::Receiver<u64>,
    ) -> Result<Option<LinkEvent>, &'static str> {
        // A node with a longer `--peer-timeout` sends keepalives less often, so use its timeout.
        let node_timeout =
            self.last_notice.as_ref().map(|notice| Duration::from_millis(notice.silence_ms));
        let deadline = Instant::now()
            + peer_timeout.max(node_timeout.unwrap_or_default().min(MAX_PEER_TIMEOUT));
        loop {
            if let Some(line_end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=line_end).collect();
                return Ok(self.handle_line(&line));
            }
            if self.buffer.len() > MAX_LINE_BYTES {
                return Err("is no node of redis-hive");
            }
            tokio::select! {
                result = timeout_at(deadline, self.reader.read_buf(&mut self.buffer)) => match result {
                    Ok(Ok(1..)) => {}
                    Ok(_) => return Err("closed the connection"),
                    Err(_) => {
                        // When a suspended process resumes, its timers expire before it has read
                        // the waiting data. Read once more before giving up.
                        yield_to_readers().await;
                        if !self.reader.try_read_buf(&mut self.buffer).is_ok_and(|count| count > 0) {
                            return Err("is silent");
                        }
                    }
                },
                changed = acked_route.changed() => {
                    changed.map_err(|_| "is not needed any more")?;
                }
                () = sleep_until(self.next_ping_at) => {}
            }
            let number = *acked_route.borrow_and_update();
            if number != self.acked_route || self.next_ping_at <= Instant::now() {
                self.send_ping(number).await?;
            }
        }
    }

    async fn send_ping(&mut self, number: u64) -> Result<(), &'static str> {
        (self.next_ping_at, self.acked_route) = (Instant::now() + PING_INTERVAL, number);
        let ping = RoutePing { sent_at: boot_time_us(), acked_route: number }.to_string();
        // A ping is tiny: if it does not fit into the socket buffer, the node has stopped reading.
        self.writer.writable().await.map_err(|_| "closed the connection")?;
        match self.writer.try_write(ping.as_bytes()) {
            Ok(sent) if sent == ping.len() => Ok(()),
            _ => Err("does not read"),
        }
    }

    /// Parses a line from the node, and returns the event to report. Routes and leases are only
    /// reported after the first pong, because their times cannot be converted to the local clock
    /// earlier. Unknown lines, which later versions may send, are skipped.
    fn handle_line(&mut self, line: &[u8]) -> Option<LinkEvent> {
        match serde_json::from_slice(line).ok()? {
            RouteMessage::Route(notice) => {
                self.last_notice = Some(notice);
                self.notice_event()
            }
            RouteMessage::Lease(until) => {
                self.last_notice.as_mut()?.lease = Some(until);
                self.clock_sync.to_local_time(until).map(LinkEvent::Lease)
            }
            RouteMessage::Free(free_connections) => {
                Some(LinkEvent::FreeConnections(free_connections))
            }
            RouteMessage::Heard(pong) => {
                let is_first = self.clock_sync.add_sample(pong);
                is_first.then(|| self.notice_event())?
            }
        }
    }

    fn notice_event(&self) -> Option<LinkEvent> {
        let mut notice = self.last_notice.clone()?;
        notice.started = self.clock_sync.to_local_time(notice.started)?;
        notice.lease = notice.lease.and_then(|until| self.clock_sync.to_local_time(until));
        if let Some(moves) = &mut notice.moves {
            moves.before = self.clock_sync.to_local_time(moves.before)?;
        }
        Some(LinkEvent::Notice { notice, is_pushed: true })
    }
}

/// Converts times from the clock of a node to the clock of this machine, using the latest pongs.
#[derive(Default)]
struct ClockSync(VecDeque<RoutePong>);

impl ClockSync {
    /// Stores a pong, and returns whether it is the first one.
    fn add_sample(&mut self, pong: RoutePong) -> bool {
        if self.0.len() == MAX_CLOCK_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(pong);
        self.0.len() == 1
    }

    /// Converts a time on the node's clock to the local clock. The result may be too early but
    /// never too late, so that no lease is extended: it assumes that the node read a ping at the
    /// moment when the proxy sent it, and allows the speeds of the two clocks to differ by 0.1 %.
    fn to_local_time(&self, at: u64) -> Option<u64> {
        let before = self.0.iter().rev().find(|pong| pong.at <= at);
        let pong = before.or(self.0.front())?;
        Some(match at.checked_sub(pong.at) {
            Some(elapsed) => pong.sign.saturating_add(elapsed - elapsed / 1000),
            None => pong.sign.saturating_sub((pong.at - at).saturating_add((pong.at - at) / 999)),
        })
    }
}

async fn poll_status(
    addr: SocketAddr,
    settings: &RouteLinkSettings,
) -> Result<RouteNotice, LinkError> {
    let requested_at = boot_time_us();
    let host = addr.to_string();
    let response =
        with_peer_timeout(addr, settings, client::fetch(&host, "GET", "/status", "", None)).await?;
    notice_from_status(&response.body, requested_at).ok_or_else(|| not_a_node(addr))
}

/// Builds a notice from the `/status` of an older node. The lease counts from `requested_at`, so it
/// never ends later than on the node. When the master changes, all sessions are closed, because a
/// status does not show which of them could continue.
fn notice_from_status(status: &str, requested_at: u64) -> Option<RouteNotice> {
    let status: Status = serde_json::from_str(status).ok()?;
    let lease = status.lease_ms.map(Duration::from_millis);
    Some(RouteNotice {
        route: route_from_status(&status),
        hive: status.name,
        // A status does not have these three values.
        started: 0,
        silence_ms: 0,
        syncs_replicas: false,
        number: 0,
        lease: lease.map(|remaining| requested_at.saturating_add(remaining.as_micros() as u64)),
        moves: None,
        master_since: 0,
        successors: Vec::new(),
    })
}

fn route_from_status(status: &Status) -> PublishedRoute {
    let (RouteKind::Forward, Some(addr)) = (status.route, status.master) else {
        return PublishedRoute::Hold;
    };
    let run_id = status.master_server().and_then(|redis| redis.run_id.as_ref());
    let run_id = run_id.and_then(|run_id| HexId::parse(run_id)).unwrap_or_default();
    PublishedRoute::Forward(RouteMaster {
        epoch: status.epoch,
        server: RouteServer { addr, run_id },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If an event on the node came after the node had read a ping, its converted time must not be
    /// earlier than the sending of that ping. Otherwise sessions that were idle when a switchover
    /// began could not continue on the next master.
    #[test]
    fn converted_times_are_never_later_than_the_real_ones() {
        let mut clock_sync = ClockSync::default();
        assert_eq!(clock_sync.to_local_time(5), None, "there is no pong yet");
        assert!(clock_sync.add_sample(RoutePong { sign: 1_000_000, at: 50_000_000 }));
        assert!(!clock_sync.add_sample(RoutePong { sign: 2_000_000, at: 51_000_400 }));
        assert_eq!(clock_sync.to_local_time(51_000_400), Some(2_000_000));
        assert_eq!(
            clock_sync.to_local_time(51_000_399),
            Some(1_999_399),
            "converted with the previous ping"
        );
        assert_eq!(clock_sync.to_local_time(52_000_400), Some(2_999_000));
        assert_eq!(
            clock_sync.to_local_time(49_000_000),
            Some(0),
            "more than a second before the first pong"
        );
        assert_eq!(clock_sync.to_local_time(49_500_000), Some(500_000 - 500));
        for number in 0..100 {
            clock_sync.add_sample(RoutePong { sign: number, at: number });
        }
        assert_eq!(clock_sync.0.len(), MAX_CLOCK_SAMPLES);
    }

    #[test]
    fn the_master_is_found_in_a_status() {
        let text = include_str!("../../tests/support/status.json");
        let notice = notice_from_status(text, 7).expect("a status");
        let status: Status = serde_json::from_str(text).expect("a status");
        let master = notice.route.master().expect("a master");
        assert_eq!((Some(master.server.addr), master.epoch), (status.master, status.epoch));
        assert!(!master.server.run_id.is_none());
        assert_eq!(notice_from_status("{}", 7), None);
    }
}
