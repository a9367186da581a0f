//! The protocol in which a node sends its route to an application proxy.
//!
//! The proxy requests `GET /route` and upgrades the connection. The node then sends a
//! `RouteMessage`, one line of JSON, whenever its route changes, and keepalives in between. The
//! proxy sends a [`RoutePing`] every [`PING_INTERVAL`], and also as soon as it holds its clients
//! for a switchover. Field names are on the wire and must not change.
//!
//! Times are microseconds on the [`hive_net::boot_time_us`] of the machine that sends them. The
//! node answers each ping with a `RoutePong`, from which the proxy converts the node's times to its
//! own clock.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use hive_election_api::{Epoch, HexId, MovePolicy, RedisAddr, Route, RunId, Time};
use serde::{Deserialize, Serialize};

pub const ROUTE_PATH: &str = "/route";
/// The value of the `Upgrade` header.
pub const ROUTE_PROTOCOL: &str = "redis-hive-route";
/// The interval between two pings of a proxy. Each pong lets the proxy relate the two clocks anew.
pub const PING_INTERVAL: Duration = Duration::from_secs(3);

/// One line that a node sends. Proxies skip lines and fields that they do not know, so later
/// versions can add some.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RouteMessage {
    /// The route of the node, or another field of the notice, has changed.
    Route(RouteNotice),
    /// The new time until which clients may be forwarded, on the node's clock.
    Lease(u64),
    /// The number of connections that clients may still open to the master.
    Free(u64),
    /// The answer to a [`RoutePing`].
    Heard(RoutePong),
}

impl RouteMessage {
    pub fn encode(&self) -> String {
        // Numbers and strings always serialise, and compact JSON contains no line end.
        let mut text = serde_json::to_string(self).unwrap_or_default();
        text.push('\n');
        text
    }
}

/// A node's route, with all that an application proxy needs to treat its clients as the node treats
/// its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteNotice {
    /// The name of the hive.
    pub hive: String,
    /// When the node started. Proxies recognise a recreated hive by this time.
    pub started: u64,
    /// The `--peer-timeout` of the node, in milliseconds. The node sends at least two lines in this
    /// time.
    #[serde(default)]
    pub silence_ms: u64,
    /// The node has `--sync-replicas`.
    #[serde(default)]
    pub syncs_replicas: bool,
    /// The number of the route, which grows with every change. Pings acknowledge it.
    pub number: u64,
    pub route: PublishedRoute,
    /// The time until which clients may be forwarded; `None` if the hive uses no leases.
    pub lease: Option<u64>,
    /// Which sessions of the previous master may continue on the new master; `None` if none may.
    pub moves: Option<SessionMoves>,
    /// The epoch in which the node last saw its master, or the data of its master, replaced. A proxy that
    /// has missed this may find the same Redis process as master, but with other data.
    #[serde(default)]
    pub master_since: u64,
    /// Redis servers that may be the next master.
    #[serde(default)]
    pub successors: Vec<RouteServer>,
}

/// The serialized form of a [`Route`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PublishedRoute {
    /// No master is known.
    Hold,
    /// A switchover from this master is in progress: replies are forwarded, new requests wait.
    Held(RouteMaster),
    /// Clients are forwarded to this master.
    Forward(RouteMaster),
    /// Clients get an error with this reason.
    Refuse(String),
}

impl PublishedRoute {
    pub fn master(&self) -> Option<RouteMaster> {
        match self {
            PublishedRoute::Held(master) | PublishedRoute::Forward(master) => Some(*master),
            PublishedRoute::Hold | PublishedRoute::Refuse(_) => None,
        }
    }

    /// Converts the route for the data plane. `epoch` replaces the epoch that the node published.
    pub fn to_route(&self, epoch: Epoch) -> Route {
        match self {
            PublishedRoute::Hold => Route::Hold,
            PublishedRoute::Refuse(reason) => Route::Refuse { reason: reason.clone() },
            PublishedRoute::Forward(RouteMaster { server, .. }) => {
                Route::Forward { epoch, master: server.redis_addr(), run_id: server.run_id }
            }
            PublishedRoute::Held(RouteMaster { server, .. }) => {
                Route::HoldAtMaster { epoch, master: server.redis_addr(), run_id: server.run_id }
            }
        }
    }
}

impl From<&Route> for PublishedRoute {
    fn from(route: &Route) -> PublishedRoute {
        let to_master = |epoch: &Epoch, master: &RedisAddr, run_id: &RunId| RouteMaster {
            epoch: epoch.0,
            server: RouteServer::new(*master, *run_id),
        };
        match route {
            Route::Hold => PublishedRoute::Hold,
            Route::Refuse { reason } => PublishedRoute::Refuse(reason.clone()),
            Route::Forward { epoch, master, run_id } => {
                PublishedRoute::Forward(to_master(epoch, master, run_id))
            }
            Route::HoldAtMaster { epoch, master, run_id } => {
                PublishedRoute::Held(to_master(epoch, master, run_id))
            }
        }
    }
}

/// A master, with the epoch of the leader that announces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteMaster {
    pub epoch: u64,
    #[serde(flatten)]
    pub server: RouteServer,
}

/// A Redis process. The run id distinguishes it from a restarted Redis at the same address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteServer {
    pub addr: SocketAddr,
    #[serde(with = "hex_id")]
    pub run_id: RunId,
}

impl RouteServer {
    pub fn new(addr: RedisAddr, run_id: RunId) -> RouteServer {
        RouteServer { addr: SocketAddr::new(addr.ip, addr.port), run_id }
    }

    pub fn redis_addr(&self) -> RedisAddr {
        RedisAddr::new(self.addr.ip(), self.addr.port())
    }
}

/// Which sessions of the previous master may continue on the new master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionMoves {
    /// The run id of the previous master.
    #[serde(with = "hex_id")]
    pub from: RunId,
    /// The change was a switchover.
    pub planned: bool,
    /// Sessions whose last reply was forwarded before this time may continue.
    pub before: u64,
    /// The new master has every write of the previous master, so replies that still arrive from the
    /// previous master may be forwarded.
    #[serde(default)]
    pub whole: bool,
}

impl SessionMoves {
    /// Converts the policy for the sessions of the master `from`; `None` if no session may
    /// continue. `clock_origin` is the boot time at which the policy's clock was 0.
    pub fn new(from: RunId, move_policy: MovePolicy, clock_origin: u64) -> Option<SessionMoves> {
        let (planned, before) = match move_policy {
            MovePolicy::None => return None,
            MovePolicy::Failover { replied_before: before } => (false, before),
            MovePolicy::Switchover { replied_before: before } => (true, before),
            MovePolicy::Lossless => (true, Time(u64::MAX)),
        };
        let whole = move_policy == MovePolicy::Lossless;
        Some(SessionMoves { from, planned, before: clock_origin.saturating_add(before.0), whole })
    }
}

/// The only message of a proxy: a line with two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoutePing {
    /// When the ping was sent, on the proxy's clock.
    pub sent_at: u64,
    /// Acknowledges a switchover: the number of the node's newest `Held` route for which the proxy
    /// already holds its clients.
    pub acked_route: u64,
}

impl RoutePing {
    pub(crate) fn parse(line: &str) -> Option<RoutePing> {
        let (sent_at, acked_route) = line.trim_end().split_once(' ')?;
        Some(RoutePing { sent_at: sent_at.parse().ok()?, acked_route: acked_route.parse().ok()? })
    }
}

impl fmt::Display for RoutePing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} {}", self.sent_at, self.acked_route)
    }
}

/// The answer to a [`RoutePing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoutePong {
    /// When the proxy sent the ping, on the proxy's clock.
    pub sign: u64,
    /// When the node read the ping, on the node's clock.
    pub at: u64,
}

/// Serializes a run id as forty hexadecimal digits.
mod hex_id {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::HexId;

    pub fn serialize<S: Serializer>(id: &HexId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<HexId, D::Error> {
        let text = String::deserialize(deserializer)?;
        HexId::parse(&text).ok_or_else(|| serde::de::Error::custom("not 40 hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn messages_are_read_as_they_were_written() {
        let (epoch, run_id) = (Epoch(7), HexId([0xab; 20]));
        let master = RedisAddr::new([10, 0, 0, 1].into(), 6379);
        let routes = [
            Route::Hold,
            Route::Refuse { reason: "two\nlines".to_owned() },
            Route::Forward { epoch, master, run_id },
            Route::HoldAtMaster { epoch, master, run_id },
        ];
        for route in routes {
            let notice = RouteNotice {
                hive: "shop".to_owned(),
                started: 1,
                silence_ms: 1000,
                syncs_replicas: false,
                number: 2,
                route: PublishedRoute::from(&route),
                lease: Some(3),
                master_since: 3,
                moves: SessionMoves::new(
                    run_id,
                    MovePolicy::Switchover { replied_before: Time(4) },
                    5,
                ),
                successors: vec![RouteServer::new(master, run_id)],
            };
            assert_eq!(notice.route.to_route(epoch), route);
            assert_eq!(notice.moves.map(|moves| moves.before), Some(9));
            let message = RouteMessage::Route(notice);
            let text = message.encode();
            assert_eq!(text.matches('\n').count(), 1, "{text}");
            assert_eq!(serde_json::from_str::<RouteMessage>(&text).expect(&text), message);
        }
        let ping = RoutePing { sent_at: 12, acked_route: 3 };
        assert_eq!(RoutePing::parse(&ping.to_string()), Some(ping));
        for invalid in ["", "1", "1 2 3", "-1 2", "a b"] {
            assert_eq!(RoutePing::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_proxy_learns_that_the_next_master_has_everything() {
        let moves = |move_policy| {
            SessionMoves::new(HexId([1; 20]), move_policy, 5)
                .expect("the policy lets some sessions continue")
        };
        assert!(moves(MovePolicy::Lossless).whole);
        assert!(!moves(MovePolicy::Switchover { replied_before: Time(u64::MAX) }).whole);
        let text = serde_json::to_string(&moves(MovePolicy::Lossless)).expect("text");
        let older = text.replace(",\"whole\":true", "");
        let older: SessionMoves = serde_json::from_str(&older).expect("nodes of an older version");
        assert_eq!(older, SessionMoves { whole: false, ..moves(MovePolicy::Lossless) });
    }

    /// A later version may send more fields.
    #[test]
    fn unknown_fields_are_skipped() {
        let text = r#"{"route":{"hive":"x","started":1,"number":1,"route":{"forward":{"epoch":1,
            "addr":"[fd00::1]:6379","run_id":"abababababababababababababababababababab","new":0}},
            "lease":null,"moves":null,"more":[]}}"#;
        let RouteMessage::Route(notice) = serde_json::from_str(text).expect("a line") else {
            panic!("a route was written")
        };
        let master = notice.route.master().expect("a master");
        assert_eq!(master.server.redis_addr().to_string(), "[fd00::1]:6379");
    }
}
