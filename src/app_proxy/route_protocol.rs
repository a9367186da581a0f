//! The lines between a node and a proxy beside an application.
//!
//! Times are microseconds on the [`crate::route_publisher::boot_time_us`] of the machine that sends them. A [`RoutePong`] relates the clocks of the
//! two machines: whatever the node dates after `at` happened after the proxy had sent `sign`.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use hive_election::{Epoch, HexId, MovePolicy, RedisAddr, Route, RunId, Time};
use serde::{Deserialize, Serialize};

/// The path of the request.
pub const ROUTE_PATH: &str = "/route";
/// The protocol of the upgrade.
pub const ROUTE_PROTOCOL: &str = "redis-hive-route";
/// Interval of signs from a proxy. The answer of the node relates their clocks.
pub const PING_INTERVAL: Duration = Duration::from_secs(3);

/// What a node sends, in JSON. Readers skip lines and fields that they do not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RouteMessage {
    /// The route of the node, or another field of the notice, has changed.
    Route(RouteNotice),
    /// The new end of the lease.
    Lease(u64),
    /// The number of connections that clients may still open to the master.
    Free(u64),
    /// The answer to a [`RoutePing`].
    Heard(RoutePong),
}

impl RouteMessage {
    /// The line as it is sent.
    pub fn encode(&self) -> String {
        // Numbers and strings always serialise, and compact JSON contains no line end.
        let mut text = serde_json::to_string(self).unwrap_or_default();
        text.push('\n');
        text
    }
}

/// What the proxy of a node does with clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteNotice {
    /// The name of the hive.
    pub hive: String,
    /// When the node started.
    pub started: u64,
    /// The `--peer-timeout` of the node, in milliseconds. It sends lines at least twice as often.
    #[serde(default)]
    pub silence_ms: u64,
    /// Number of the route; it grows.
    pub number: u64,
    /// The route.
    pub route: PublishedRoute,
    /// The end of the lease; `None`: there is no lease.
    pub lease: Option<u64>,
    /// Which sessions of the previous master may continue; `None`: none.
    pub moves: Option<SessionMoves>,
    /// Redis servers that may be the next master.
    #[serde(default)]
    pub successors: Vec<RouteServer>,
}

/// An [`election::Route`](Route).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PublishedRoute {
    /// No master is known.
    Hold,
    /// During a switchover from this master: replies pass, requests wait.
    Held(RouteMaster),
    /// Clients are forwarded to this master.
    Forward(RouteMaster),
    /// Clients get an error with this reason.
    Refuse(String),
}

impl PublishedRoute {
    /// The master, if there is one.
    pub fn master(&self) -> Option<RouteMaster> {
        match self {
            PublishedRoute::Held(master) | PublishedRoute::Forward(master) => Some(*master),
            PublishedRoute::Hold | PublishedRoute::Refuse(_) => None,
        }
    }

    /// Converts it for the data plane, which gets this epoch.
    pub fn to_route(&self, epoch: Epoch) -> Route {
        match self {
            PublishedRoute::Hold => Route::Hold,
            PublishedRoute::Refuse(reason) => Route::Refuse { reason: reason.clone() },
            PublishedRoute::Forward(RouteMaster { server, .. }) => {
                Route::Forward { epoch, master: server.redis_addr(), run_id: server.run_id }
            }
            PublishedRoute::Held(RouteMaster { server, .. }) => {
                Route::Held { epoch, master: server.redis_addr(), run_id: server.run_id }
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
            Route::Held { epoch, master, run_id } => {
                PublishedRoute::Held(to_master(epoch, master, run_id))
            }
        }
    }
}

/// A master and its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteMaster {
    /// The number of the leadership.
    pub epoch: u64,
    /// Its Redis.
    #[serde(flatten)]
    pub server: RouteServer,
}

/// One run of a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteServer {
    /// Where clients reach it.
    pub addr: SocketAddr,
    /// Its run id.
    #[serde(with = "hex_id")]
    pub run_id: RunId,
}

impl RouteServer {
    /// This run of the Redis at this address.
    pub fn new(addr: RedisAddr, run_id: RunId) -> RouteServer {
        RouteServer { addr: SocketAddr::new(addr.ip, addr.port), run_id }
    }

    /// Its address as the data plane uses it.
    pub fn redis_addr(&self) -> RedisAddr {
        RedisAddr::new(self.addr.ip(), self.addr.port())
    }
}

/// Which sessions of the previous master may continue on this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionMoves {
    /// The run id of the previous master.
    #[serde(with = "hex_id")]
    pub from: RunId,
    /// The change was a switchover.
    pub planned: bool,
    /// Sessions whose last reply was forwarded before this time may continue.
    pub before: u64,
    /// This master has all that the previous one had: replies that still come from that one may go out.
    #[serde(default)]
    pub whole: bool,
}

impl SessionMoves {
    /// Converts `keep`, whose clock was 0 at `zero`, for the sessions of `from`.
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

/// What a proxy sends: two numbers in a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoutePing {
    /// When it is sent, on the proxy's clock.
    pub sent_at: u64,
    /// The proxy holds its clients as the route of the node with this number demands.
    pub acked_route: u64,
}

impl RoutePing {
    /// Reads a line.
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
    /// When the proxy sent it, on the proxy's clock.
    pub sign: u64,
    /// When the node read it, on the node's clock.
    pub at: u64,
}

/// Forty hexadecimal digits.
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
            Route::Held { epoch, master, run_id },
        ];
        for route in routes {
            let notice = RouteNotice {
                hive: "shop".to_owned(),
                started: 1,
                silence_ms: 1000,
                number: 2,
                route: PublishedRoute::from(&route),
                lease: Some(3),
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
            SessionMoves::new(HexId([1; 20]), move_policy, 5).expect("some may continue")
        };
        assert!(moves(MovePolicy::Lossless).whole);
        assert!(!moves(MovePolicy::Switchover { replied_before: Time(u64::MAX) }).whole);
        let text = serde_json::to_string(&moves(MovePolicy::Lossless)).expect("text");
        let older = text.replace(",\"whole\":true", "");
        let older: SessionMoves = serde_json::from_str(&older).expect("nodes of an older version");
        assert_eq!(older, SessionMoves { whole: false, ..moves(MovePolicy::Lossless) });
    }

    /// A later version may say more.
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
