//! The lines between a node and a proxy beside an application.
//!
//! Times are microseconds on the [`super::boot_time`] of the machine that sends them. A [`Heard`] relates the clocks of the
//! two machines: whatever the node dates after `at` happened after the proxy had sent `sign`.

use std::fmt;
use std::net::SocketAddr;

use hive_election::{Epoch, Id, Keep, RedisAddr, Route, RunId, Time};
use serde::{Deserialize, Serialize};

/// What a node sends, in JSON. Readers skip lines and fields that they do not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Line {
    /// The route of the node, or another field of the notice, has changed.
    Route(Notice),
    /// The new end of the lease.
    Lease(u64),
    /// The number of connections that clients may still open to the master.
    Free(u64),
    /// The answer to a [`Sign`].
    Heard(Heard),
}

impl Line {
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
pub struct Notice {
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
    pub route: Way,
    /// The end of the lease; `None`: there is no lease.
    pub lease: Option<u64>,
    /// Which sessions of the previous master may continue; `None`: none.
    pub moves: Option<Moves>,
    /// Redis servers that may be the next master.
    #[serde(default)]
    pub successors: Vec<Server>,
}

/// An [`election::Route`](Route).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Way {
    /// No master is known.
    Hold,
    /// During a switchover from this master: replies pass, requests wait.
    Held(Master),
    /// Clients are forwarded to this master.
    Forward(Master),
    /// Clients get an error with this reason.
    Refuse(String),
}

impl Way {
    /// The master, if there is one.
    pub fn master(&self) -> Option<Master> {
        match self {
            Way::Held(master) | Way::Forward(master) => Some(*master),
            Way::Hold | Way::Refuse(_) => None,
        }
    }

    /// Converts it for the data plane, which gets this epoch.
    pub fn route(&self, epoch: Epoch) -> Route {
        match self {
            Way::Hold => Route::Hold,
            Way::Refuse(reason) => Route::Refuse { reason: reason.clone() },
            Way::Forward(Master { server, .. }) => {
                Route::Forward { epoch, master: server.redis(), run_id: server.run_id }
            }
            Way::Held(Master { server, .. }) => {
                Route::Held { epoch, master: server.redis(), run_id: server.run_id }
            }
        }
    }
}

impl From<&Route> for Way {
    fn from(route: &Route) -> Way {
        let to = |epoch: &Epoch, master: &RedisAddr, run_id: &RunId| Master {
            epoch: epoch.0,
            server: Server::new(*master, *run_id),
        };
        match route {
            Route::Hold => Way::Hold,
            Route::Refuse { reason } => Way::Refuse(reason.clone()),
            Route::Forward { epoch, master, run_id } => Way::Forward(to(epoch, master, run_id)),
            Route::Held { epoch, master, run_id } => Way::Held(to(epoch, master, run_id)),
        }
    }
}

/// A master and its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Master {
    /// The number of the leadership.
    pub epoch: u64,
    /// Its Redis.
    #[serde(flatten)]
    pub server: Server,
}

/// One run of a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Where clients reach it.
    pub addr: SocketAddr,
    /// Its run id.
    #[serde(with = "digits")]
    pub run_id: RunId,
}

impl Server {
    /// This run of the Redis at this address.
    pub fn new(addr: RedisAddr, run_id: RunId) -> Server {
        Server { addr: SocketAddr::new(addr.ip, addr.port), run_id }
    }

    /// Its address as the data plane uses it.
    pub fn redis(&self) -> RedisAddr {
        RedisAddr::new(self.addr.ip(), self.addr.port())
    }
}

/// Which sessions of the previous master may continue on this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moves {
    /// The run id of the previous master.
    #[serde(with = "digits")]
    pub from: RunId,
    /// The change was a switchover.
    pub planned: bool,
    /// Sessions whose last reply was forwarded before this time may continue.
    pub before: u64,
    /// This master has all that the previous one had: replies that still come from that one may go out.
    #[serde(default)]
    pub whole: bool,
}

impl Moves {
    /// Converts `keep`, whose clock was 0 at `zero`, for the sessions of `from`.
    pub(super) fn new(from: RunId, keep: Keep, zero: u64) -> Option<Moves> {
        let (planned, before) = match keep {
            Keep::None => return None,
            Keep::Crash { before } => (false, before),
            Keep::Planned { before } => (true, before),
            Keep::Whole => (true, Time(u64::MAX)),
        };
        let whole = keep == Keep::Whole;
        Some(Moves { from, planned, before: zero.saturating_add(before.0), whole })
    }
}

/// The answer to a [`Sign`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// When the proxy sent it, on the proxy's clock.
    pub sign: u64,
    /// When the node read it, on the node's clock.
    pub at: u64,
}

/// What a proxy sends: two numbers in a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sign {
    /// When it is sent, on the proxy's clock.
    pub at: u64,
    /// The proxy holds its clients as the route of the node with this number demands.
    pub number: u64,
}

impl Sign {
    /// Reads a line.
    pub fn parse(line: &str) -> Option<Sign> {
        let (at, number) = line.trim_end().split_once(' ')?;
        Some(Sign { at: at.parse().ok()?, number: number.parse().ok()? })
    }
}

impl fmt::Display for Sign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} {}", self.at, self.number)
    }
}

/// Forty hexadecimal digits.
mod digits {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::Id;

    pub fn serialize<S: Serializer>(id: &Id, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Id, D::Error> {
        let text = String::deserialize(from)?;
        Id::parse(&text).ok_or_else(|| serde::de::Error::custom("not 40 hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {
    use hive_election::Time;

    use super::*;

    #[test]
    fn lines_are_read_as_they_were_written() {
        let (epoch, run_id) = (Epoch(7), Id([0xab; 20]));
        let master = RedisAddr::new([10, 0, 0, 1].into(), 6379);
        let routes = [
            Route::Hold,
            Route::Refuse { reason: "two\nlines".to_owned() },
            Route::Forward { epoch, master, run_id },
            Route::Held { epoch, master, run_id },
        ];
        for route in routes {
            let notice = Notice {
                hive: "shop".to_owned(),
                started: 1,
                silence_ms: 1000,
                number: 2,
                route: Way::from(&route),
                lease: Some(3),
                moves: Moves::new(run_id, Keep::Planned { before: Time(4) }, 5),
                successors: vec![Server::new(master, run_id)],
            };
            assert_eq!(notice.route.route(epoch), route);
            assert_eq!(notice.moves.map(|moves| moves.before), Some(9));
            let line = Line::Route(notice);
            let text = line.encode();
            assert_eq!(text.matches('\n').count(), 1, "{text}");
            assert_eq!(serde_json::from_str::<Line>(&text).expect(&text), line);
        }
        let sign = Sign { at: 12, number: 3 };
        assert_eq!(Sign::parse(&sign.to_string()), Some(sign));
        for wrong in ["", "1", "1 2 3", "-1 2", "a b"] {
            assert_eq!(Sign::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_proxy_learns_that_the_next_master_has_everything() {
        let moves = |keep| Moves::new(Id([1; 20]), keep, 5).expect("some may continue");
        assert!(moves(Keep::Whole).whole);
        assert!(!moves(Keep::Planned { before: Time(u64::MAX) }).whole);
        let text = serde_json::to_string(&moves(Keep::Whole)).expect("text");
        let older = text.replace(",\"whole\":true", "");
        let older: Moves = serde_json::from_str(&older).expect("nodes of an older version");
        assert_eq!(older, Moves { whole: false, ..moves(Keep::Whole) });
    }

    /// A later version may say more.
    #[test]
    fn unknown_fields_are_skipped() {
        let text = r#"{"route":{"hive":"x","started":1,"number":1,"route":{"forward":{"epoch":1,
            "addr":"[fd00::1]:6379","run_id":"abababababababababababababababababababab","new":0}},
            "lease":null,"moves":null,"more":[]}}"#;
        let Line::Route(notice) = serde_json::from_str(text).expect("a line") else {
            panic!("a route was written")
        };
        let master = notice.route.master().expect("a master");
        assert_eq!(master.server.redis().to_string(), "[fd00::1]:6379");
    }
}
