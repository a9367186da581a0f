//! `GET /metrics`: counters and measurements of a node, for Prometheus. The node writes what is not in its status
//! ([`Measured`]).
//!
//! The format is OpenMetrics if the client accepts it, otherwise the older text format.
//! `docs/metrics.md` describes every metric. Labels have fixed values, except for the names of
//! peers and replicas, of which only the first [`PEERS_MAX`] are included. So the size of the
//! answer does not grow with the load.

mod encode;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

pub use encode::{About, Buckets, Labels, Page, by, labelled, one};

use crate::names::Names;
use crate::problem::Code;
use crate::{CopyState, PeerStatus, Reach, RedisRole, RedisStatus, Role, RouteKind, Status};

/// Maximum number of peers, and of replicas, with metrics of their own.
pub const PEERS_MAX: usize = 64;

/// Measurements of the node that are not in its status.
pub trait Measured: std::fmt::Debug + Send + Sync {
    /// Writes their metrics.
    fn write(&self, page: &mut Page);
}

/// Nothing was measured yet.
impl Measured for () {
    fn write(&self, _: &mut Page) {}
}

/// The data for one answer.
#[derive(Clone, Debug)]
pub struct Moment {
    pub status: Arc<Status>,
    pub measured: Arc<dyn Measured>,
    /// Number of clients of `/events`.
    pub listeners: usize,
}

/// The page in the older format, for tests of measurements.
pub fn text_of(status: Status, measured: impl Measured + 'static) -> String {
    let (status, measured) = (Arc::new(status), Arc::new(measured));
    let mut page = Page::new(false);
    Moment { status, measured, listeners: 0 }.write(&mut page);
    page.end()
}

fn version(page: &mut Page) {
    let version = by("version", [(env!("CARGO_PKG_VERSION"), 1)]);
    page.gauge(About::of("build_info", "Which version runs; always 1"), version)
}

/// The metrics of a proxy beside an application, which has no status.
#[derive(Debug)]
pub struct Beside(pub Arc<dyn Measured>);

impl Measured for Beside {
    fn write(&self, page: &mut Page) {
        version(page);
        self.0.write(page);
    }
}

impl Measured for Moment {
    fn write(&self, page: &mut Page) {
        self.hive(page);
        self.leadership(page);
        self.peers(page);
        self.redis(page);
        self.copies(page);
        self.standby(page);
        self.measured.write(page);
    }
}

impl Moment {
    fn hive(&self, page: &mut Page) {
        let status = &*self.status;
        version(page);
        let roles = Role::ALL.map(|role| (role.word(), u64::from(status.role == role)));
        page.gauge(About::of("role", "The role of this node: its series is 1"), by("role", roles));
        let routes = RouteKind::ALL.map(|it| (it.word(), u64::from(status.route == it)));
        page.gauge(
            About::of("route", "What the proxy does with clients: that series is 1"),
            by("route", routes),
        );
        page.single("paused", "Whether failovers are paused", u64::from(status.paused));
        let problems = status.problems.len() as u64;
        page.single("problems", "Number of problems that /status reports", problems);
        let found: BTreeSet<(&str, &str)> =
            status.diagnosis.iter().map(|it| (it.code.as_str(), it.level.as_str())).collect();
        let found = found.into_iter();
        page.gauge(
            About::of("problem", "The current problems, one series each; always 1"),
            found.map(|(code, level)| (labelled([("code", code), ("level", level)]), 1)),
        );
        page.single("event_listeners", "Open connections to /events", self.listeners as u64)
    }

    fn leadership(&self, page: &mut Page) {
        let status = &*self.status;
        page.single("epoch", "The current epoch, or the highest that was seen", status.epoch);
        let lease = status.lease_ms.map(|ms| ms as f64 / 1000.0);
        let about = About::seconds("lease_remaining", "The rest of the lease; only with --quorum");
        page.gauge(about, one(lease));
        let sync = status.sync.as_ref();
        let copies = sync.map(|it| [("needed", it.needed), ("confirming", it.confirming)]);
        let copies = copies.into_iter().flatten().map(|(kind, count)| (kind, u64::from(count)));
        let help = "Copies of a write besides the master's; --sync-replicas";
        page.gauge(About::of("write_copies", help), by("kind", copies));
        let took = sync.and_then(|sync| sync.confirm_us).map(|micros| micros as f64 / 1e6);
        let help = "How long the newest confirmation of a write took";
        page.gauge(About::seconds("write_confirmation", help), one(took))
    }

    fn peers(&self, page: &mut Page) {
        let status = &*self.status;
        // Addresses at which no node was ever heard are not among the peers.
        let known = |ip: &IpAddr| status.peers.iter().any(|peer| peer.addr.ip() == *ip);
        let silent = Code::NodeSilent.entry().word;
        let silent = status.diagnosis.iter().filter(|it| it.code == silent);
        let unheard =
            silent.flat_map(|it| &it.nodes).filter(|ip| !known(ip)).map(|_| Reach::Silent);
        let all: Vec<_> = status.peers.iter().map(PeerStatus::reach).chain(unheard).collect();
        let count = |state| all.iter().filter(|it| **it == state).count() as u64;
        let states = Reach::ALL.map(|state| (state.word(), count(state)));
        let help = "Other nodes: reachable in both directions, silent, or stopped on purpose";
        page.gauge(About::of("peers", help), by("state", states));
        let mut peers: Vec<_> = status.peers.iter().collect();
        peers.sort_by_key(|peer| peer.addr);
        peers.truncate(PEERS_MAX);
        let port = peers.first().map_or(6390, |peer| peer.addr.port());
        let own = (SocketAddr::new(status.node, port), &status.names);
        let all = peers.iter().map(|peer| (peer.addr, &peer.names)).chain([own]);
        page.gauge(
            About::of("node_info", "The names of every node; always 1"),
            all.map(|(addr, Names { member, pod, machine })| {
                let names = [("name", member), ("pod", pod), ("machine", machine)];
                let addr = addr.to_string();
                (labelled([[("peer", &addr)].as_slice(), &names].concat()), 1)
            }),
        );
        let ages = peers.iter().filter_map(|peer| Some((peer.addr, peer.last_heard_ms?)));
        let ages = ages.map(|(addr, ms)| (addr.to_string(), ms as f64 / 1000.0));
        let help = "Time since the last message of a node";
        page.gauge(About::seconds("peer_heartbeat_age", help), by("peer", ages));
        let lag = |redis: &RedisStatus| redis.lag_bytes;
        let lags = peers.iter().filter_map(|peer| Some((peer.addr, lag(peer.redis.as_ref()?)?)));
        let lags = lags.map(|(addr, lag)| (addr.to_string(), lag));
        let help = "How far the Redis of a node is behind the master";
        page.gauge(About::bytes("peer_replication_lag", help), by("peer", lags))
    }

    fn redis(&self, page: &mut Page) {
        let redis = &self.status.redis;
        // The last known values of a Redis that does not answer are not current.
        let now = |what: bool| u64::from(redis.up && what);
        let roles = RedisRole::ALL.map(|role| (role.word(), now(redis.role == Some(role))));
        page.single("redis_up", "Whether the local Redis answers", u64::from(redis.up));
        page.gauge(
            About::of("redis_role", "The role of the local Redis: its series is 1"),
            by("role", roles),
        );
        let (complete, current) = (now(redis.complete), now(redis.current));
        page.single("copy_complete", "Whether the local copy is complete", complete);
        page.single("copy_current", "Whether the local copy is in sync", current);
        let offset = redis.role.map(|_| redis.offset);
        let help = "The replication offset of the local Redis";
        page.gauge(About::bytes("replication_offset", help), one(offset));
        let help = "How far the local Redis is behind the master";
        page.gauge(About::bytes("replication_lag", help), one(redis.lag_bytes));
        let age = self.status.dns.as_ref().map(|dns| dns.age_ms as f64 / 1000.0);
        page.gauge(About::seconds("dns_answer_age", "Time since the last DNS lookup"), one(age))
    }

    /// A Redis that does not answer may have lost its copy, and a witness has none.
    fn copies(&self, page: &mut Page) {
        let servers = self.status.servers_in_reach().map(|(_, redis)| redis);
        let known: Vec<_> = servers.filter(|redis| redis.up).collect();
        let count = |is: &dyn Fn(&RedisStatus) -> bool| {
            known.iter().filter(|redis| is(redis)).count() as u64
        };
        let behind = CopyState::ALL.into_iter().rev().map(|state| {
            (state.word(), count(&|redis| !redis.current && redis.state == Some(state)))
        });
        let states = [("current", count(&|redis| redis.current))].into_iter().chain(behind);
        let about = About::of("copies", "Copies on all reachable nodes, by their state");
        page.gauge(about, by("state", states))
    }

    fn standby(&self, page: &mut Page) {
        let site = self.status.standby.as_ref();
        let help = "1 while the hive is a standby site, and has no data of its own";
        page.single("standby", help, u64::from(site.is_some()));
        let copying = site.filter(|standby| standby.copies);
        let connected = copying.map(|it| u64::from(it.lag_bytes.is_some()));
        let help = "1 while this node of a standby site has a complete copy and receives every write; \
                    only the node that copies has it";
        page.gauge(About::of("standby_follows", help), one(connected));
        let lag = copying.and_then(|it| it.lag_bytes);
        let help = "Writes of the first site that this standby site lacks";
        page.gauge(About::bytes("standby_lag", help), one(lag))
    }
}
