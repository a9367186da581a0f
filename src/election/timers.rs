//! Every duration of the election that is not a setting. A [`ShortTimer`] is longer in tests on
//! real servers.

use core::time::Duration;

use crate::ShortTimer;

// Time and silence (rules 3, 4.1)

/// A peer that DNS and `--peer` no longer list is forgotten after it has been silent for this long.
pub(crate) const PEER_RETENTION: Duration = Duration::from_secs(30);

// The local Redis and its copy (rule 2)

/// How long a replica may wait for new writes after a full sync. The master sends them only when
/// the replica's next acknowledgement arrives, and a replica sends one per second.
pub(crate) const FIRST_DATA_DELAY: Duration = Duration::from_millis(1_200);

/// How long a leader waits for an attached replica to be in sync before it compares other copies
/// with its master's (rule 4.8). It is longer than [`FIRST_DATA_DELAY`].
pub(crate) const NEW_REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

/// An election stops waiting for a loading Redis that has made no progress for this long (rule
/// 2.2).
pub(crate) const LOAD_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica that cannot confirm writes for this long is not in sync (rule 2.3). One large value
/// may hold its offset still for seconds.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a full sync may stand still while another replica waits for its own (rule 2.8).
pub(crate) const TRANSFER_STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a returning replica needs until its master counts it for `min-replicas-to-write`. Its
/// next acknowledgement takes up to a second, and the master recounts once a second.
pub(crate) const REPLICA_COUNT_DELAY: Duration = Duration::from_millis(2_500);

/// How long clients wait at most for the replicas of a new master, which refuses writes without
/// them. Attaching takes milliseconds, and a replica that fails retries after a second. The same
/// limit applies to the first record of a new master (rule 9.2).
pub(crate) const REPLICA_ATTACH_TIMEOUT: ShortTimer = ShortTimer::from_millis(1_000);

// Addresses (rule 4.9)

/// Minimum interval between two updates of the list of nodes.
pub(crate) const ADDRESS_REFRESH_INTERVAL: Duration = Duration::from_millis(50);

/// If DNS has returned no address for this long, the name is taken not to exist. A DNS cache may
/// keep answering for half a minute that a new name does not exist.
pub(crate) const DNS_EMPTY_TIMEOUT: Duration = Duration::from_secs(60);

// Probes of Redis servers (rules 4.3, 4.11)

/// The result of a probe is ignored after this time.
pub(crate) const MAX_PROBE_AGE: Duration = Duration::from_millis(1500);

/// A probe for which the driver has reported no result is repeated after this time.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A Redis that other nodes have used before counts as unusable only after failing for this long,
/// so that a short network fault or a restarting node does not take it out of service.
pub(crate) const UNREACHABLE_GRACE: Duration = Duration::from_secs(10);

/// How often a node probes its own Redis at the public address while that fails.
pub(crate) const SELF_PROBE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node probes its own Redis at the public address while that succeeds.
pub(crate) const SELF_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between two rounds of probing the peers' Redis servers.
pub(crate) const PEER_PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How long the result for a peer's Redis stays valid, in addition to the time that it takes to
/// probe all peers.
pub(crate) const PEER_PROBE_VALIDITY: Duration = Duration::from_secs(3);

/// The minimum interval between two attempts to hand over to a better connected follower that still
/// receives data.
pub(crate) const REACH_SWITCHOVER_COOLDOWN: Duration = Duration::from_secs(60);

/// A follower counts as receiving data if its offset has grown within this time. It is longer than
/// the age of the offset in a heartbeat.
pub(crate) const RECEIVING_WINDOW: Duration = Duration::from_secs(3);

/// A better connected follower may take over only if it was in sync within this time.
pub(crate) const IN_SYNC_WINDOW: Duration = Duration::from_secs(10);

// Elections (rules 4.4 to 4.8)

/// After a failed promotion a node does not request votes again before this time, even if no other
/// node can lead.
pub(crate) const PROMOTION_RETRY_DELAY: Duration = Duration::from_secs(5);

/// How long a node ranks last after a failed promotion (rule 2.6). It is longer than
/// [`PROMOTION_RETRY_DELAY`].
pub(crate) const PROMOTION_FAILURE_RETENTION: Duration = Duration::from_secs(30);

/// How long heartbeats pass on the news of a step-down.
pub(crate) const STEP_DOWN_GOSSIP_DURATION: Duration = Duration::from_secs(5);

/// How long a step-down is remembered. It is much longer than [`STEP_DOWN_GOSSIP_DURATION`], so
/// that a node cannot forget one and then learn it again as news.
pub(crate) const STEP_DOWN_RETENTION: Duration = Duration::from_secs(60);

/// The minimum time before a leader steps down again for the same better copy, if the node with
/// that copy failed to win the election. It doubles after each such failure.
pub(crate) const STEP_DOWN_BACKOFF: Duration = Duration::from_secs(5);

// Reports for people

/// A node that has lost its leader reports that after this time, which an election rarely takes.
pub(crate) const LEADERLESS_REPORT_DELAY: Duration = Duration::from_secs(1);

/// A node that has just started reports the lack of a leader only after this time, because a start
/// takes longer than an election.
pub(crate) const LEADERLESS_REPORT_DELAY_AT_START: Duration = Duration::from_secs(10);

/// How often the report about the lack of a leader is repeated.
pub(crate) const LEADERLESS_REPORT_INTERVAL: Duration = Duration::from_secs(60);

// Two leaders (rule 5)

/// How long clients are held at most while two leaders compare their data.
pub(crate) const MAX_SPLIT_BRAIN_HOLD: ShortTimer = ShortTimer::from_millis(250);

// An acting leader (rule 4.3)

/// How often an acting leader asks its master whether the sidecar there is connected.
pub(crate) const SIDECAR_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// An acting leader moves the master when the sidecar there has been dead for this long.
pub(crate) const SIDECAR_DEAD_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica leaves a busy master that has sent nothing for this long, before the default `repl-timeout`
/// of 60 s ends the link (rule 2.10).
pub(crate) const BUSY_LINK_TIMEOUT: Duration = Duration::from_secs(50);

/// Two failures of masters within this time may have one cause (rule 4.12). It is longer than the five
/// minutes for which Kubernetes can delay the restart of a Redis.
pub(crate) const MASTER_FAILURE_RETENTION: Duration = Duration::from_secs(600);

/// After such failures, clients wait at most this long for a second copy, unless writes need one.
pub(crate) const SECOND_COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// The successor of a hung master may be silent for this much longer than `--redis-timeout`, until it
/// has answered for this long without a break.
pub(crate) const REPEATED_HANG_DELAY: Duration = Duration::from_secs(60);

/// The deaths of a sidecar are counted over this time to detect a crash loop.
pub(crate) const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(60);

// Switchover (rule 6)

/// How long the leader waits for the first answer from the successor's Redis. No clients are held
/// yet, and a busy machine may need several probes.
pub(crate) const SUCCESSOR_PROBE_TIMEOUT: ShortTimer = ShortTimer::from_millis(1_000);

/// How much longer than [`SUCCESSOR_PROBE_TIMEOUT`] the leader waits for the successor's copy to be
/// in sync. A master may start to feed a new replica a second late.
pub(crate) const SUCCESSOR_SYNC_MARGIN: Duration = Duration::from_secs(1);

/// How often the leader probes the successor's Redis before it holds clients.
pub(crate) const SUCCESSOR_PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// How long the leader waits for the other nodes to hold their clients.
pub(crate) const HOLD_ACK_TIMEOUT: ShortTimer = ShortTimer::from_millis(150);

/// How long a follower that holds its clients waits for the master's offset before it confirms the
/// hold. It is shorter than [`HOLD_ACK_TIMEOUT`].
pub(crate) const HELD_OFFSET_TIMEOUT: ShortTimer = ShortTimer::from_millis(50);

/// A periodic `INFO` is requested after the previous reply has arrived. This margin is subtracted
/// from that arrival time, in case the arrival was recorded late.
pub(crate) const READ_TIME_MARGIN: Duration = Duration::from_millis(20);

/// How long the leader waits for the successor to reach the master's offset.
pub(crate) const CATCH_UP_TIMEOUT: ShortTimer = ShortTimer::from_millis(300);

/// Limits a switchover from the moment when clients are held, so that it ends before the hold
/// expires.
pub(crate) const SWITCHOVER_TIMEOUT: ShortTimer = ShortTimer::from_millis(900);

/// A hold of clients ends by itself after this time, in case the leader dies. It is longer than
/// [`SWITCHOVER_TIMEOUT`].
pub(crate) const MAX_HOLD: ShortTimer = ShortTimer::from_millis(1_000);

/// How long a switchover pauses writes on the master, in case the leader dies before it resumes
/// them. It is longer than [`MAX_HOLD`].
pub(crate) const SWITCHOVER_PAUSE: ShortTimer = ShortTimer::from_millis(2_000);

/// The interval between two attempts at one order of a rollback.
pub(crate) const ROLLBACK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long the leader tries to undo the switchover before it steps down.
pub(crate) const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before the next automatic switchover, after one was rolled back or could not start.
pub(crate) const SWITCHOVER_RETRY_DELAY: Duration = Duration::from_millis(500);

// Requests of operators and shutdown (rule 6)

/// A request for a switchover fails if it has no result after this time. Operators are promised an
/// answer within ten seconds.
pub(crate) const ADMIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// With `--sync-mode preferred`: how long a stopping node waits for its Redis to store that writes
/// need not wait for this copy any more.
pub(crate) const COPY_RETIRE_TIMEOUT: Duration = Duration::from_secs(2);

// `--sync-replicas` (rule 8.3)

/// How long the first activation waits for a missing member. Replacing a pod takes less time.
pub(crate) const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(120);

/// A Redis that answers but has not stored its metadata for this long is taken to refuse it.
pub(crate) const METADATA_STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long after a member has stopped loading a restore or an import the leader begins a new
/// epoch. The switchover to the loaded copy takes less time.
pub(crate) const LOAD_SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a moving position is recorded on the volume, like `appendfsync everysec`. A master
/// whose record takes longer than this is no longer waited for (rule 9.2).
pub(crate) const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before an order to the volume is repeated.
pub(crate) const RECORD_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long the volume of the master may fail or stall before the master moves.
pub(crate) const VOLUME_FAILURE_TIMEOUT: Duration = Duration::from_secs(3);

/// The minimum time between two switchovers of one node for its volume. If all disks are slow, the
/// master would otherwise move every few seconds.
pub(crate) const VOLUME_SWITCHOVER_BACKOFF: Duration = Duration::from_secs(60);

/// How long a stopping master waits for its last record. Its earlier one still ranks first.
pub(crate) const FINAL_RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a quorum of stored copies waits for the other members, whose disks may have more (rule
/// 9.4).
pub(crate) const MISSING_VOLUMES_TIMEOUT: Duration = Duration::from_secs(30);

/// How long `start-without` applies. It must not linger and allow an election much later.
pub(crate) const START_WITHOUT_TIMEOUT: Duration = ADMIN_REQUEST_TIMEOUT;

// Orders to a Redis (rule 7)

/// The delay before a failed order is repeated.
pub(crate) const ORDER_RETRY_DELAY: Duration = Duration::from_millis(200);

/// An order without a result is abandoned after this time.
pub(crate) const ORDER_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for saving a copy to `--rescue-dir`. It is long because a large copy takes long to
/// save, and the driver itself aborts a save that makes no progress.
pub(crate) const RESCUE_TIMEOUT: Duration = Duration::from_secs(3600);

// Leases (rule 8)

/// After the end of a lease, the writes of the master are paused for this long. The pause ends by
/// itself.
pub(crate) const LEASE_PAUSE_MS: u32 = 2_000;

/// How much longer than a voter a candidate waits for an older lease. The last frames of a leader
/// reach the nodes at different times, and a refused candidate backs off for much longer.
pub(crate) const VOTER_LEASE_MARGIN: Duration = Duration::from_millis(10);

/// How long the record of another leader's lease is kept after that lease has ended.
pub(crate) const LEADER_LEASE_RETENTION: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MAX_REACH_SWITCHOVER_DELAY, examples};

    const SECOND: Duration = Duration::from_secs(1);

    /// The limit outside tests on real servers.
    fn time(limit: ShortTimer) -> Duration {
        examples::default_settings().stretch(limit)
    }

    /// A replica acknowledges once a second, and a master counts its replicas once a second.
    #[test]
    fn timeouts_cover_the_one_second_cycle_of_redis() {
        assert!(SECOND < FIRST_DATA_DELAY && FIRST_DATA_DELAY < NEW_REPLICA_TIMEOUT);
        let sync_timeout = time(SUCCESSOR_PROBE_TIMEOUT) + SUCCESSOR_SYNC_MARGIN;
        assert!(FIRST_DATA_DELAY < sync_timeout, "a new replica can be the successor");
        assert!(SECOND * 2 < REPLICA_COUNT_DELAY);
    }

    /// Clients are held for a second at most, and the pause of writes covers all of it.
    #[test]
    fn a_switchover_fits_into_the_hold_of_clients() {
        assert!(
            time(HELD_OFFSET_TIMEOUT) < time(HOLD_ACK_TIMEOUT),
            "a follower confirms the hold before the leader stops waiting"
        );
        assert!(time(HOLD_ACK_TIMEOUT) + time(CATCH_UP_TIMEOUT) * 2 < time(SWITCHOVER_TIMEOUT));
        assert!(time(SWITCHOVER_TIMEOUT) < time(MAX_HOLD) && time(MAX_HOLD) == SECOND);
        assert!(time(MAX_HOLD) < time(SWITCHOVER_PAUSE));
        assert!(
            SUCCESSOR_PROBE_INTERVAL < time(SUCCESSOR_PROBE_TIMEOUT)
                && ROLLBACK_RETRY_INTERVAL < ROLLBACK_TIMEOUT
        );
        assert!(
            time(MAX_SPLIT_BRAIN_HOLD) < time(MAX_HOLD)
                && time(REPLICA_ATTACH_TIMEOUT) <= time(MAX_HOLD)
        );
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
                && MAX_REACH_SWITCHOVER_DELAY < REACH_SWITCHOVER_COOLDOWN
        );
        assert!(
            LEADERLESS_REPORT_DELAY < LEADERLESS_REPORT_DELAY_AT_START
                && LEADERLESS_REPORT_DELAY_AT_START < LEADERLESS_REPORT_INTERVAL
        );
        assert!(MAX_PROBE_AGE < PROBE_TIMEOUT);
        assert!(ORDER_RETRY_DELAY < ORDER_TIMEOUT && ORDER_TIMEOUT < RESCUE_TIMEOUT);
    }

    /// An operator waits for ten seconds at most, even if the switchover has to be rolled back.
    #[test]
    fn admin_requests_are_answered_in_time() {
        let sync_timeout = time(SUCCESSOR_PROBE_TIMEOUT) + SUCCESSOR_SYNC_MARGIN;
        let total = sync_timeout + time(SWITCHOVER_TIMEOUT) + ROLLBACK_TIMEOUT;
        assert!(total < ADMIN_REQUEST_TIMEOUT);
        assert!(ADMIN_REQUEST_TIMEOUT < SECOND * 10);
    }
}
