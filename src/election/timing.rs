//! Every duration of the election that is no setting, by the phase in which it counts. The test below holds how
//! they relate to each other and to the settings. The numbers are rules in docs/election-rules.md.

use core::time::Duration;

use crate::settings::Settings;

// Time and silence (3, 4.1)

/// If this process does something later than this, it was stopped: the excess is not counted as silence of other nodes, and
/// what it is about to send to a Redis may be outdated.
pub const MAX_LATENESS: Duration = Duration::from_millis(100);
/// A node that was silent for this long, and is no longer listed, leaves the record.
pub const PEER_RETENTION: Duration = Duration::from_secs(30);

// The local Redis and its copy (2)

/// A replica that has loaded a copy receives data only after its next acknowledgement, and it sends
/// one a second.
pub const FIRST_DATA_DELAY: Duration = Duration::from_millis(1_200);
/// How long to wait for a new replica, which receives data after at most 1.2 s (2.3).
/// It is longer than [`FIRST_DATA_DELAY`].
pub const NEW_REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
/// A load without progress for this long is not waited for (2.2).
pub const LOAD_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A replica that was silent for long is back for the master when its next acknowledgement has come, at the
/// latest after a second, and the master has counted again, which it does once a second.
pub const REPLICA_COUNT_DELAY: Duration = Duration::from_millis(2_500);
/// Longest wait of clients for the replicas of a new master, which refuses writes until they are connected. That takes
/// milliseconds; a replica that fails tries again after a second.
pub const REPLICA_ATTACH_TIMEOUT: Duration = Duration::from_secs(1);

// Addresses (4.9)

/// Minimum interval between two updates of the list of nodes.
pub const ADDRESS_REFRESH_INTERVAL: Duration = Duration::from_millis(50);
/// A name for which DNS has returned no address for this long does not exist. A cache may do that
/// for half a minute after the name was created.
pub const DNS_EMPTY_TIMEOUT: Duration = Duration::from_secs(60);

// Probes of Redis servers (4.3, 4.11)

/// An answer older than this says nothing about now.
pub const MAX_PROBE_AGE: Duration = Duration::from_millis(1500);
/// A question that the driver never answered is asked again after this.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A Redis that others could use counts as unusable only after this time, so that a short network
/// fault or a restarting node does not take a healthy one out of service.
pub const UNREACHABLE_GRACE: Duration = Duration::from_secs(10);
/// The interval of probes while the last one failed.
pub const SELF_PROBE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of probes after a success.
pub const SELF_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How often the Redis of a peer is tried.
pub const PEER_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// An answer counts for this much longer than it takes to try all.
pub const PEER_PROBE_VALIDITY: Duration = Duration::from_secs(3);
/// How long a follower must be ahead before the leader hands over.
pub const REACH_SWITCHOVER_DELAY: Duration = Duration::from_secs(5);
/// Minimum interval between two hand-overs for this reason, if the follower receives data.
pub const REACH_SWITCHOVER_COOLDOWN: Duration = Duration::from_secs(60);
/// A follower receives data if its copy has grown within this time. It is longer than the age of what its
/// node says of it.
pub const RECEIVING_WINDOW: Duration = Duration::from_secs(3);
/// A follower that was in sync within this time may take over.
pub const IN_SYNC_WINDOW: Duration = Duration::from_secs(10);

// Elections (4.4 to 4.8)

/// After a failed promotion a node does not request votes again before this time, even if no other
/// node can lead.
pub const PROMOTION_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a failed promotion is remembered (2.6).
/// It is longer than [`PROMOTION_RETRY_DELAY`].
pub const PROMOTION_FAILURE_RETENTION: Duration = Duration::from_secs(30);
/// How long a resignation is passed on.
pub const STEP_DOWN_GOSSIP_DURATION: Duration = Duration::from_secs(5);
/// How long a resignation is remembered: long after all nodes have heard of it.
/// It is longer than [`STEP_DOWN_GOSSIP_DURATION`], so that none returns.
pub const STEP_DOWN_RETENTION: Duration = Duration::from_secs(60);
/// A leader may step down for a better copy, and lead again because that node could not win. It
/// steps down again after this time, which doubles after each failure.
pub const STEP_DOWN_BACKOFF: Duration = Duration::from_secs(5);

// What people hear

/// A node that had a leader reports its absence after this time, which an election rarely takes.
pub const LEADERLESS_REPORT_DELAY: Duration = Duration::from_secs(1);
/// The same for a node that has just started, because a start takes a while.
/// It is longer than [`LEADERLESS_REPORT_DELAY`].
pub const LEADERLESS_REPORT_DELAY_AT_START: Duration = Duration::from_secs(10);
/// How often that is repeated.
/// It is longer than [`LEADERLESS_REPORT_DELAY_AT_START`].
pub const LEADERLESS_REPORT_INTERVAL: Duration = Duration::from_secs(60);

// Two leaders (5)

/// How long clients are held at most while two leaders compare their data.
pub const MAX_SPLIT_BRAIN_HOLD: Duration = Duration::from_millis(250);

// An acting leader (4.3)

/// Interval between questions to the master about its sidecar.
pub const SIDECAR_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A sidecar that is dead for this long is not waited for.
pub const SIDECAR_DEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Deaths are counted within this time.
pub const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(60);

// Switchover (6)

/// Maximum time until the successor's first answer. No clients are held yet. On a busy machine
/// several questions may be needed.
pub const SUCCESSOR_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for its copy to be in sync: a master may feed a new replica a second late.
pub const SUCCESSOR_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between these questions. A dead successor can be detected at once.
pub const SUCCESSOR_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait for the others to hold.
pub const HOLD_ACK_TIMEOUT: Duration = Duration::from_millis(150);
/// How much longer a leader waits for the answer of the master than for the nodes that hold their
/// clients.
pub const HELD_OFFSET_TIMEOUT: Duration = Duration::from_millis(50);
/// Tolerance for answers whose time was recorded late. An answer without a known question counts as
/// requested after the previous answer.
pub const READ_TIME_MARGIN: Duration = Duration::from_millis(20);
/// Longest wait for the successor to have what the master has.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
/// The whole change since others hold; a hold ends by itself after a second.
pub const SWITCHOVER_TIMEOUT: Duration = Duration::from_millis(900);
/// A hold ends by itself after this.
/// It is longer than [`SWITCHOVER_TIMEOUT`].
pub const MAX_HOLD: Duration = Duration::from_secs(1);
/// Maximum duration of the pause of the master's writes. It ends by itself.
/// It is longer than [`MAX_HOLD`].
pub const SWITCHOVER_PAUSE_MS: u32 = 2_000;
/// Between two tries of one step of the way back.
pub const ROLLBACK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long the leader tries to undo the switchover before it steps down.
pub const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);
/// After a switchover that was undone or could not begin, none begins by itself for this long.
pub const SWITCHOVER_RETRY_DELAY: Duration = Duration::from_millis(500);

// Requests of people and stopping (6)

/// A pause with an end lasts a week at most: the end is forgotten when the whole hive restarts, and nobody
/// plans a longer one to the minute. It fits into the milliseconds of a state message.
pub const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);

/// A request without a result after this time has failed.
/// People are promised an answer within ten seconds.
pub const ADMIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a stopping node waits until its Redis has stored that its copy no longer counts.
pub const COPY_RETIRE_TIMEOUT: Duration = Duration::from_secs(2);

// Orders to a Redis (7)

/// An order that was refused or failed is not repeated before this.
pub const ORDER_RETRY_DELAY: Duration = Duration::from_millis(200);
/// An order without a result is abandoned after this time.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(15);
/// A save may take as long as it makes progress, which the connection to Redis checks.
pub const RESCUE_TIMEOUT: Duration = Duration::from_secs(3600);

// Leases (8)

/// After the end of a lease, the writes of the master are paused for this long. The pause ends by
/// itself.
pub const LEASE_PAUSE_MS: u32 = 2_000;
/// The last frame of a leader matters for its lease until then; every lease is much shorter.
pub const LEADER_LEASE_RETENTION: Duration = Duration::from_secs(60);

impl Settings {
    /// 4.4 to 4.6: how long a vote, a vote request and a named successor bind others. Then they ask anew.
    pub(super) fn vote_timeout(&self) -> Duration {
        self.election_timeout * 2
    }

    /// 8: a lease is worth this much from the send time of the frame on which it stands. It ends well before the
    /// voters forget it, which they do after `--peer-timeout`.
    pub(super) fn lease_duration(&self) -> Duration {
        self.peer_timeout * 6 / 10
    }

    /// 4.1: the silence of a leader after which its master is probed, so that the answers are there when the leader
    /// is lost.
    pub(super) fn early_probe_delay(&self) -> Duration {
        self.peer_timeout.saturating_sub(self.election_timeout * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Redis acknowledges and counts once a second.
    #[test]
    fn timeouts_cover_the_one_second_cycle_of_redis() {
        assert!(SECOND < FIRST_DATA_DELAY && FIRST_DATA_DELAY < NEW_REPLICA_TIMEOUT);
        assert!(FIRST_DATA_DELAY < SUCCESSOR_SYNC_TIMEOUT, "a new replica can be the successor");
        assert!(SECOND * 2 < REPLICA_COUNT_DELAY);
    }

    /// Clients are held for a second at most, and the pause of writes covers all of it.
    #[test]
    fn a_switchover_fits_into_the_hold_of_clients() {
        assert!(
            HELD_OFFSET_TIMEOUT < HOLD_ACK_TIMEOUT,
            "the master answers before the nodes are missed"
        );
        assert!(HOLD_ACK_TIMEOUT + CATCH_UP_TIMEOUT * 2 < SWITCHOVER_TIMEOUT);
        assert!(SWITCHOVER_TIMEOUT < MAX_HOLD);
        assert!(MAX_HOLD < Duration::from_millis(SWITCHOVER_PAUSE_MS.into()));
        assert!(
            SUCCESSOR_PROBE_INTERVAL < SUCCESSOR_PROBE_TIMEOUT
                && ROLLBACK_RETRY_INTERVAL < ROLLBACK_TIMEOUT
        );
        assert!(MAX_SPLIT_BRAIN_HOLD < MAX_HOLD && REPLICA_ATTACH_TIMEOUT <= MAX_HOLD);
    }

    #[test]
    fn timeouts_outlast_their_intervals() {
        assert!(STEP_DOWN_GOSSIP_DURATION < STEP_DOWN_RETENTION);
        assert!(PROMOTION_RETRY_DELAY < PROMOTION_FAILURE_RETENTION);
        assert!(
            SIDECAR_CHECK_INTERVAL < SIDECAR_DEAD_TIMEOUT
                && SIDECAR_DEAD_TIMEOUT < CRASH_LOOP_WINDOW
        );
        assert!(
            PEER_PROBE_INTERVAL < PEER_PROBE_VALIDITY
                && REACH_SWITCHOVER_DELAY < REACH_SWITCHOVER_COOLDOWN
        );
        assert!(
            LEADERLESS_REPORT_DELAY < LEADERLESS_REPORT_DELAY_AT_START
                && LEADERLESS_REPORT_DELAY_AT_START < LEADERLESS_REPORT_INTERVAL
        );
        assert!(MAX_PROBE_AGE < PROBE_TIMEOUT);
        assert!(ORDER_RETRY_DELAY < ORDER_TIMEOUT && ORDER_TIMEOUT < RESCUE_TIMEOUT);
    }

    /// A person waits for ten seconds at most, also for a switchover that has to be undone.
    #[test]
    fn admin_requests_are_answered_in_time() {
        assert!(
            SUCCESSOR_SYNC_TIMEOUT + SWITCHOVER_TIMEOUT + ROLLBACK_TIMEOUT < ADMIN_REQUEST_TIMEOUT
        );
        assert!(ADMIN_REQUEST_TIMEOUT < SECOND * 10);
    }
}
