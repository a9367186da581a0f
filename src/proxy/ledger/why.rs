//! Why a session cannot continue on another master, and how that one became master.

use hive_election::string_enum;

string_enum! {
    /// Why a session is closed instead of moved; for counters and metrics.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum CloseReason {
        /// The next master may lack data that this session has seen.
        Stale = "stale",
        /// A reply was outstanding when the master was lost, or did not arrive in time.
        Outstanding = "outstanding",
        /// Half a request had been forwarded.
        HalfRequest = "half_request",
        /// A blocking command was waiting and cannot be sent again.
        Blocked = "blocked",
        /// MULTI or WATCH.
        Transaction = "transaction",
        /// A subscription or MONITOR.
        Subscribed = "subscribed",
        /// Client-side caching.
        Tracking = "tracking",
        /// WAIT or WAITAOF was used, and the change was not a switchover, or Redis does not know for which writes to wait.
        Waited = "waited",
        /// The session uses a script that no node knows.
        Script = "script",
        /// The session referred to something of the old server: a client, or a SCAN cursor.
        Foreign = "foreign",
        /// A command changed the connection in a way that cannot be repeated.
        Bound = "bound",
        /// The protocol is not RESP (such as TLS), or could not be parsed.
        Tunnel = "tunnel",
        /// The new master refused the settings of the session, or was too slow.
        Refused = "refused",
        /// `--move-sessions off`.
        Off = "off",
    }
}

/// How the master changed: the columns of the table in docs/endpoints.md, sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChangeKind {
    /// A switchover: the new master has everything that the old one acknowledged.
    Switchover,
    /// The master failed.
    Failover,
}
