//! Every duration of the election that is no setting, by the phase in which it counts. The test below holds how
//! they relate to each other and to the settings. The numbers are rules in docs/election-rules.md.

use core::time::Duration;

use crate::settings::Settings;

// Time and silence (3, 4.1)

/// If this process does something later than this, it was stopped: the excess is not counted as silence of other nodes, and
/// what it is about to send to a Redis may be outdated.
pub const LATE: Duration = Duration::from_millis(100);
/// A node that was silent for this long, and is no longer listed, leaves the record.
pub const PEER_FORGOTTEN: Duration = Duration::from_secs(30);

// The local Redis and its copy (2)

/// A replica that has loaded a copy receives data only after its next acknowledgement, and it sends
/// one a second.
pub const FED_WITHIN: Duration = Duration::from_millis(1_200);
/// How long to wait for a new replica, which receives data after at most 1.2 s (2.3).
/// It is longer than [`FED_WITHIN`].
pub const PARTNER_AWAITED: Duration = Duration::from_secs(2);
/// A load without progress for this long is not waited for (2.2).
pub const LOAD_STALLED: Duration = Duration::from_secs(10);
/// A replica that was silent for long is back for the master when its next acknowledgement has come, at the
/// latest after a second, and the master has counted again, which it does once a second.
pub const REPLICA_COUNTED: Duration = Duration::from_millis(2_500);
/// Longest wait of clients for the replicas of a new master, which refuses writes until they are connected. That takes
/// milliseconds; a replica that fails tries again after a second.
pub const REPLICAS_AWAITED: Duration = Duration::from_secs(1);

// Addresses (4.9)

/// Minimum interval between two updates of the list of nodes.
pub const ROSTER_EVERY: Duration = Duration::from_millis(50);
/// A name for which DNS has returned no address for this long does not exist. A cache may do that
/// for half a minute after the name was created.
pub const NAME_DENIED: Duration = Duration::from_secs(60);

// Probes of Redis servers (4.3, 4.11)

/// An answer older than this says nothing about now.
pub const ANSWER_STALE: Duration = Duration::from_millis(1500);
/// A question that the driver never answered is asked again after this.
pub const PROBE_LOST: Duration = Duration::from_secs(2);
/// A Redis that others could use counts as unusable only after this time, so that a short network
/// fault or a restarting node does not take a healthy one out of service.
pub const SHUT_LASTING: Duration = Duration::from_secs(10);
/// The interval of probes while the last one failed.
pub const OWN_PORT_AGAIN: Duration = Duration::from_secs(1);
/// The interval of probes after a success.
pub const OWN_PORT_EVERY: Duration = Duration::from_secs(5);
/// How often the Redis of a peer is tried.
pub const PORTS_EVERY: Duration = Duration::from_secs(2);
/// An answer counts for this much longer than it takes to try all.
pub const PORT_USABLE: Duration = Duration::from_secs(3);
/// How long a follower must be ahead before the leader hands over.
pub const REACH_AHEAD: Duration = Duration::from_secs(5);
/// Minimum interval between two hand-overs for this reason, if the follower receives data.
pub const REACH_SELDOM: Duration = Duration::from_secs(60);
/// A follower receives data if its copy has grown within this time. It is longer than the age of what its
/// node says of it.
pub const FED_LATELY: Duration = Duration::from_secs(3);
/// A follower that was in sync within this time may take over.
pub const IN_SYNC_LATELY: Duration = Duration::from_secs(10);

// Elections (4.4 to 4.8)

/// After a failed promotion a node does not request votes again before this time, even if no other
/// node can lead.
pub const PROMOTION_AGAIN: Duration = Duration::from_secs(5);
/// How long a failed promotion is remembered (2.6).
/// It is longer than [`PROMOTION_AGAIN`].
pub const PROMOTION_FAILED: Duration = Duration::from_secs(30);
/// How long a resignation is passed on.
pub const RESIGNATION_TOLD: Duration = Duration::from_secs(5);
/// How long a resignation is remembered: long after all nodes have heard of it.
/// It is longer than [`RESIGNATION_TOLD`], so that none returns.
pub const RESIGNATION_KNOWN: Duration = Duration::from_secs(60);
/// A leader may step down for a better copy, and lead again because that node could not win. It
/// steps down again after this time, which doubles after each failure.
pub const STEP_DOWN_AGAIN: Duration = Duration::from_secs(5);

// What people hear

/// A node that had a leader reports its absence after this time, which an election rarely takes.
pub const LEADERLESS: Duration = Duration::from_secs(1);
/// The same for a node that has just started, because a start takes a while.
/// It is longer than [`LEADERLESS`].
pub const LEADERLESS_AT_START: Duration = Duration::from_secs(10);
/// How often that is repeated.
/// It is longer than [`LEADERLESS_AT_START`].
pub const LEADERLESS_AGAIN: Duration = Duration::from_secs(60);

// Two leaders (5)

/// How long clients are held at most while two leaders compare their data.
pub const COMPARE_HOLD: Duration = Duration::from_millis(250);

// An acting leader (4.3)

/// Interval between questions to the master about its sidecar.
pub const SIDECAR_ASKED: Duration = Duration::from_millis(500);
/// A sidecar that is dead for this long is not waited for.
pub const SIDECAR_DEAD: Duration = Duration::from_secs(2);
/// Deaths are counted within this time.
pub const DEATHS_COUNTED: Duration = Duration::from_secs(60);

// Switchover (6)

/// Maximum time until the successor's first answer. No clients are held yet. On a busy machine
/// several questions may be needed.
pub const SUCCESSOR_ANSWERS: Duration = Duration::from_secs(1);
/// Longest wait for its copy to be in sync: a master may feed a new replica a second late.
pub const SUCCESSOR_IN_SYNC: Duration = Duration::from_secs(2);
/// Interval between these questions. A dead successor can be detected at once.
pub const SUCCESSOR_ASKED: Duration = Duration::from_millis(100);
/// Longest wait for the others to hold.
pub const HOLD_ANSWERS: Duration = Duration::from_millis(150);
/// How much longer a leader waits for the answer of the master than for the nodes that hold their
/// clients.
pub const SESSIONS_KNOWN: Duration = Duration::from_millis(50);
/// Tolerance for answers whose time was recorded late. An answer without a known question counts as
/// requested after the previous answer.
pub const ANSWER_MARGIN: Duration = Duration::from_millis(20);
/// Longest wait for the successor to have what the master has.
pub const CATCH_UP: Duration = Duration::from_millis(300);
/// The whole change since others hold; a hold ends by itself after a second.
pub const SWITCHOVER_WHOLE: Duration = Duration::from_millis(900);
/// A hold ends by itself after this.
/// It is longer than [`SWITCHOVER_WHOLE`].
pub const HOLD_LONGEST: Duration = Duration::from_secs(1);
/// Maximum duration of the pause of the master's writes. It ends by itself.
/// It is longer than [`HOLD_LONGEST`].
pub const WRITES_PAUSED_MS: u32 = 2_000;
/// Between two tries of one step of the way back.
pub const UNDO_AGAIN: Duration = Duration::from_millis(50);
/// How long the leader tries to undo the switchover before it steps down.
pub const UNDO_WITHIN: Duration = Duration::from_secs(5);
/// After a switchover that was undone or could not begin, none begins by itself for this long.
pub const SWITCHOVER_AGAIN: Duration = Duration::from_millis(500);

// Requests of people and stopping (6)

/// A pause with an end lasts a week at most: the end is forgotten when the whole hive restarts, and nobody
/// plans a longer one to the minute. It fits into the milliseconds of a state message.
pub const PAUSE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// A request without a result after this time has failed.
/// People are promised an answer within ten seconds.
pub const REQUEST_LIMIT: Duration = Duration::from_secs(8);
/// How long a stopping node waits until its Redis has stored that its copy no longer counts.
pub const COPY_GIVEN_UP: Duration = Duration::from_secs(2);

// Orders to a Redis (7)

/// An order that was refused or failed is not repeated before this.
pub const ORDER_AGAIN: Duration = Duration::from_millis(200);
/// An order without a result is abandoned after this time.
pub const ORDER_LOST: Duration = Duration::from_secs(15);
/// A save may take as long as it makes progress, which the connection to Redis checks.
pub const SAVE_LOST: Duration = Duration::from_secs(3600);

// Leases (8)

/// After the end of a lease, the writes of the master are paused for this long. The pause ends by
/// itself.
pub const LEASE_PAUSE_MS: u32 = 2_000;
/// The last frame of a leader matters for its lease until then; every lease is much shorter.
pub const LED_KNOWN: Duration = Duration::from_secs(60);

impl Settings {
    /// 4.4 to 4.6: how long a vote, a vote request and a named successor bind others. Then they ask anew.
    pub(super) fn vote_lives(&self) -> Duration {
        self.election_timeout * 2
    }

    /// 8: a lease is worth this much from the send time of the frame on which it stands. It ends well before the
    /// voters forget it, which they do after `--peer-timeout`.
    pub(super) fn lease_span(&self) -> Duration {
        self.peer_timeout * 6 / 10
    }

    /// 4.1: the silence of a leader after which its master is probed, so that the answers are there when the leader
    /// is lost.
    pub(super) fn early_silence(&self) -> Duration {
        self.peer_timeout.saturating_sub(self.election_timeout * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Redis acknowledges and counts once a second.
    #[test]
    fn redis_has_time_to_feed_and_to_count() {
        assert!(SECOND < FED_WITHIN && FED_WITHIN < PARTNER_AWAITED);
        assert!(FED_WITHIN < SUCCESSOR_IN_SYNC, "a new replica can be the successor");
        assert!(SECOND * 2 < REPLICA_COUNTED);
    }

    /// Clients are held for a second at most, and the pause of writes covers all of it.
    #[test]
    fn a_switchover_fits_into_the_hold_of_clients() {
        assert!(SESSIONS_KNOWN < HOLD_ANSWERS, "the master answers before the nodes are missed");
        assert!(HOLD_ANSWERS + CATCH_UP * 2 < SWITCHOVER_WHOLE);
        assert!(SWITCHOVER_WHOLE < HOLD_LONGEST);
        assert!(HOLD_LONGEST < Duration::from_millis(WRITES_PAUSED_MS.into()));
        assert!(SUCCESSOR_ASKED < SUCCESSOR_ANSWERS && UNDO_AGAIN < UNDO_WITHIN);
        assert!(COMPARE_HOLD < HOLD_LONGEST && REPLICAS_AWAITED <= HOLD_LONGEST);
    }

    #[test]
    fn what_is_remembered_outlives_what_is_said() {
        assert!(RESIGNATION_TOLD < RESIGNATION_KNOWN);
        assert!(PROMOTION_AGAIN < PROMOTION_FAILED);
        assert!(SIDECAR_ASKED < SIDECAR_DEAD && SIDECAR_DEAD < DEATHS_COUNTED);
        assert!(PORTS_EVERY < PORT_USABLE && REACH_AHEAD < REACH_SELDOM);
        assert!(LEADERLESS < LEADERLESS_AT_START && LEADERLESS_AT_START < LEADERLESS_AGAIN);
        assert!(ANSWER_STALE < PROBE_LOST);
        assert!(ORDER_AGAIN < ORDER_LOST && ORDER_LOST < SAVE_LOST);
    }

    /// A person waits for ten seconds at most, also for a switchover that has to be undone.
    #[test]
    fn people_get_their_answer_in_time() {
        assert!(SUCCESSOR_IN_SYNC + SWITCHOVER_WHOLE + UNDO_WITHIN < REQUEST_LIMIT);
        assert!(REQUEST_LIMIT < SECOND * 10);
    }
}
