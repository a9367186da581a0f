//! Time in the election: the table of all deadlines, the clock, and every duration that is not a
//! setting.
//!
//! No timer has a callback. A deadline only makes the driver call the tick, which checks all
//! conditions again, so a timer that is no longer relevant cannot cause an action.

use alloc::collections::VecDeque;
use core::mem;
use core::time::Duration;

use crate::{Clocks, Election, NodeRole, Settings, Time, WallTime};

/// Every reason for a tick other than an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timer {
    /// The next heartbeat is due.
    Heartbeat,
    /// A peer has been silent for `--peer-timeout`, and no longer counts as heard.
    PeerSilence,
    /// A starting node stops waiting for silent addresses (rule 4.9).
    StartupWait,
    /// The leader has been silent for so long that its follower probes for the master (rule 4.1).
    EarlyProbe,
    /// A candidate stops waiting for the replies of peers and for probes (rule 4.4).
    CampaignReplies,
    /// A candidate stops waiting for a named successor (rule 6.4), or for a leader with a worse
    /// copy to step down (rule 4.7).
    SuccessorWait,
    /// A candidate stops waiting for a better one to request votes (rule 4.4).
    BetterCandidate,
    /// A candidate stops waiting for a better one that was still starting (rule 4.4).
    StartingBetterCandidate,
    /// A candidate may request votes again after a failed attempt (rule 4.5).
    VoteRequestRetry,
    /// A candidate continues without the missing votes, if it has enough others (rule 4.4).
    MissingVotes,
    /// This node's vote request expires (rule 4.6).
    VoteRequestExpiry,
    /// Another node's vote request must be answered now, even if this node is still probing for a
    /// surviving master.
    QueuedVoteRequest,
    /// The vote that this node gave stops binding it (rule 4.5).
    VoteExpiry,
    /// A leader's lease ends, or older leases stop blocking a candidate (rule 8).
    Lease,
    /// A leader releases the clients that it held for a rival, or steps down for a rival that does
    /// not hear it (rule 5).
    SplitBrain,
    /// An acting leader asks its master again whether the sidecar there is connected (rule 4.3).
    SidecarCheck,
    /// A follower has been better connected than its leader for long enough to take over (rule
    /// 4.11).
    BetterReach,
    /// The current step of a switchover times out or is repeated (rule 6).
    SwitchoverStep,
    /// An automatic switchover may start again after one has failed.
    SwitchoverRetry,
    /// An operator's request for a switchover times out.
    SwitchoverRequest,
    /// A leader stops holding its own clients for its switchover (rule 6.2).
    LeaderHold,
    /// A node stops holding its clients for the switchover of its last leader (rule 6.2).
    FollowerHold,
    /// A follower stops waiting for the master's offset, and confirms to the leader that it holds
    /// its clients.
    HoldAck,
    /// Clients stop waiting for the replicas of a new master (rule 4.6).
    ReplicaWait,
}

impl Timer {
    const ALL: [Timer; 24] = [
        Timer::Heartbeat,
        Timer::PeerSilence,
        Timer::StartupWait,
        Timer::EarlyProbe,
        Timer::CampaignReplies,
        Timer::SuccessorWait,
        Timer::BetterCandidate,
        Timer::StartingBetterCandidate,
        Timer::VoteRequestRetry,
        Timer::MissingVotes,
        Timer::VoteRequestExpiry,
        Timer::QueuedVoteRequest,
        Timer::VoteExpiry,
        Timer::Lease,
        Timer::SplitBrain,
        Timer::SidecarCheck,
        Timer::BetterReach,
        Timer::SwitchoverStep,
        Timer::SwitchoverRetry,
        Timer::SwitchoverRequest,
        Timer::LeaderHold,
        Timer::FollowerHold,
        Timer::HoldAck,
        Timer::ReplicaWait,
    ];
}

impl Election {
    /// When the next tick is due, on the clock that omits suspensions of this process.
    pub(crate) fn next_deadline(&self) -> Time {
        let now = self.now();
        if self.clock.tick_requested {
            return now;
        }
        // Expired timers are skipped: a tick has already run for them, and a deadline in the past
        // would make the driver spin. An overdue heartbeat is the exception, because the next tick
        // always sends it and so restarts that timer.
        let pending = Timer::ALL.into_iter().filter_map(|timer| {
            self.expiry(timer).filter(|at| *at > now || timer == Timer::Heartbeat)
        });
        pending.min().unwrap_or(now).max(now)
    }

    /// When this timer expires; `None` if it is not running. The time is derived from the state, so
    /// no code has to start or cancel a timer.
    fn expiry(&self, timer: Timer) -> Option<Time> {
        let (settings, candidate) = (&self.settings, self.role.candidate());
        Some(match timer {
            Timer::Heartbeat => self.heartbeats.last_sent_at + settings.heartbeat_interval,
            Timer::PeerSilence => self.peers.silence_deadline(self.now())?,
            Timer::StartupWait => {
                (self.role.kind() == NodeRole::Starting).then_some(self.clock.woke_at)?
                    + settings.peer_timeout
            }
            Timer::EarlyProbe => {
                let leadership = self.leadership().filter(|_| self.role.is_follower())?;
                self.peers.heard(leadership.leader, self.now())?.heard_at
                    + settings.early_probe_delay()
            }
            Timer::CampaignReplies => candidate?.started_at + settings.election_timeout,
            Timer::SuccessorWait => candidate?.started_at + settings.vote_timeout(),
            Timer::BetterCandidate => candidate?.better_candidate?.1 + settings.vote_timeout(),
            Timer::StartingBetterCandidate => {
                candidate?.better_candidate?.1 + settings.vote_timeout() + settings.peer_timeout
            }
            Timer::VoteRequestRetry => candidate?.retry_at?,
            Timer::MissingVotes => self.role.candidacy()?.started_at + settings.election_timeout,
            Timer::VoteRequestExpiry => self.role.candidacy()?.started_at + settings.vote_timeout(),
            Timer::QueuedVoteRequest => {
                self.vote_requests.deadline(settings.election_timeout / 2)?
            }
            Timer::VoteExpiry => self.role.vote?.expires_at,
            Timer::Lease => self.lease_deadline()?,
            Timer::SplitBrain => {
                self.role.leader()?.rivals.deadline(settings.peer_timeout, self.now())?
            }
            Timer::SidecarCheck => {
                let leader = self.role.leader().filter(|_| self.is_acting_leader())?;
                leader.sidecar_check.requested_at? + SIDECAR_CHECK_INTERVAL
            }
            Timer::BetterReach => self.reach.best_follower?.1 + settings.reach_switchover_delay(),
            Timer::SwitchoverStep => self.switchover_deadline()?,
            Timer::SwitchoverRetry => self.hold.retry_at?,
            Timer::SwitchoverRequest => self.pending_switchovers.deadline()?,
            Timer::LeaderHold => self.switchover_hold_started_at()? + MAX_HOLD,
            Timer::FollowerHold => self.hold.until()?,
            Timer::HoldAck => {
                self.hold.pending_ack().and(self.sessions.held_since)? + HELD_OFFSET_TIMEOUT
            }
            Timer::ReplicaWait => self.routing.master_wait_deadline()?,
        })
    }
}

// Time and silence (rules 3, 4.1)

/// If this process runs later than planned by more than this, it counts as suspended. The excess
/// does not count as silence of other nodes, and an order that is about to be sent to a Redis may
/// be outdated.
pub const MAX_LATENESS: Duration = Duration::from_millis(100);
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
/// How long a returning replica needs until its master counts it for `min-replicas-to-write`. Its
/// next acknowledgement takes up to a second, and the master recounts once a second.
pub(crate) const REPLICA_COUNT_DELAY: Duration = Duration::from_millis(2_500);
/// How long clients wait at most for the replicas of a new master, which refuses writes without
/// them. Attaching takes milliseconds, and a replica that fails retries after a second. The same
/// limit applies to the first record of a new master (rule 9.2).
pub(crate) const REPLICA_ATTACH_TIMEOUT: Duration = Duration::from_secs(1);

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
/// How long a follower must be better connected before the leader hands over, so that a short fault
/// does not move the master.
const REACH_SWITCHOVER_DELAY: Duration = Duration::from_secs(5);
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
pub(crate) const MAX_SPLIT_BRAIN_HOLD: Duration = Duration::from_millis(250);

// An acting leader (rule 4.3)

/// How often an acting leader asks its master whether the sidecar there is connected.
pub(crate) const SIDECAR_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// An acting leader moves the master when the sidecar there has been dead for this long.
pub(crate) const SIDECAR_DEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// The deaths of a sidecar are counted over this time to detect a crash loop.
pub(crate) const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(60);

// Switchover (rule 6)

/// How long the leader waits for the first answer from the successor's Redis. No clients are held
/// yet, and a busy machine may need several probes.
pub(crate) const SUCCESSOR_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the leader waits for the successor's copy to be in sync. A master may start to feed a
/// new replica a second late.
pub(crate) const SUCCESSOR_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the leader probes the successor's Redis before it holds clients.
pub(crate) const SUCCESSOR_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long the leader waits for the other nodes to hold their clients.
pub(crate) const HOLD_ACK_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a follower that holds its clients waits for the master's offset before it confirms the
/// hold. It is shorter than [`HOLD_ACK_TIMEOUT`].
pub(crate) const HELD_OFFSET_TIMEOUT: Duration = Duration::from_millis(50);
/// A periodic `INFO` is requested after the previous reply has arrived. This margin is subtracted
/// from that arrival time, in case the arrival was recorded late.
pub(crate) const READ_TIME_MARGIN: Duration = Duration::from_millis(20);
/// How long the leader waits for the successor to reach the master's offset.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
/// Limits a switchover from the moment when clients are held, so that it ends before the hold
/// expires.
pub(crate) const SWITCHOVER_TIMEOUT: Duration = Duration::from_millis(900);
/// A hold of clients ends by itself after this time, in case the leader dies. It is longer than
/// [`SWITCHOVER_TIMEOUT`].
pub(crate) const MAX_HOLD: Duration = Duration::from_secs(1);
/// How long a switchover pauses writes on the master, in case the leader dies before it resumes
/// them. It is longer than [`MAX_HOLD`].
pub(crate) const SWITCHOVER_PAUSE_MS: u32 = 2_000;
/// The interval between two attempts at one order of a rollback.
pub(crate) const ROLLBACK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long the leader tries to undo the switchover before it steps down.
pub(crate) const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before the next automatic switchover, after one was rolled back or could not start.
pub(crate) const SWITCHOVER_RETRY_DELAY: Duration = Duration::from_millis(500);

// Requests of operators and shutdown (rule 6)

/// The longest duration that an operator can give to a pause of failovers. The end time is
/// forgotten when the whole hive restarts, so a longer one would not be reliable. In milliseconds
/// it fits into the `u32` of a heartbeat.
pub const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);
/// A request for a switchover fails if it has no result after this time. Operators are promised an
/// answer within ten seconds.
pub(crate) const ADMIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// With `--sync-mode preferred`: how long a stopping node waits for its Redis to store that writes
/// need not wait for this copy any more.
pub(crate) const COPY_RETIRE_TIMEOUT: Duration = Duration::from_secs(2);

// `--sync-replicas` (rule 8.3)

/// A Redis that answers but has not stored its metadata for this long is taken to refuse it.
pub(crate) const METADATA_STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after a member has stopped loading a restore or an import the leader begins a new
/// epoch. The switchover to the loaded copy takes less time.
pub(crate) const LOAD_HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a moving position is recorded on the volume, like `appendfsync everysec`. A master
/// whose record takes longer than this is no longer waited for (rule 9.2).
pub(crate) const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before an order to the volume is repeated.
pub(crate) const RECORD_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the volume of the master may fail or stall before the master moves.
pub(crate) const VOLUME_FAILURE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopping master waits for its last record. Its earlier one still ranks first.
pub(crate) const FINAL_RECORD_TIMEOUT: Duration = Duration::from_secs(2);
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
/// How long the record of another leader's lease is kept after that lease has ended.
pub(crate) const LEADER_LEASE_RETENTION: Duration = Duration::from_secs(60);

impl Settings {
    /// How long a vote, a vote request and a named successor block other candidates (rules 4.4 to
    /// 4.6).
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.election_timeout * 2
    }

    /// How long a lease lasts, counted from when the leader sent a frame that a quorum has
    /// confirmed. It ends well before the confirming nodes may vote again, which is after
    /// `--peer-timeout` (rule 8).
    pub(crate) fn lease_duration(&self) -> Duration {
        self.peer_timeout * 6 / 10
    }

    /// How long a follower must be better connected before the leader hands over. A master that no
    /// node can use gets no more time than one that does not answer.
    pub(crate) fn reach_switchover_delay(&self) -> Duration {
        REACH_SWITCHOVER_DELAY.min(self.redis_timeout)
    }

    /// How long a leader may be silent before its followers probe for the master. The answers are
    /// then ready when the leader counts as lost (rule 4.1).
    pub(crate) fn early_probe_delay(&self) -> Duration {
        self.peer_timeout.saturating_sub(self.election_timeout * 2)
    }
}

/// How many suspensions of this process (gaps) are remembered, to convert past times to the
/// driver's clock.
const MAX_GAPS: usize = 8;

/// The election's clock: the driver's clock without the *gaps* in which this process was
/// suspended (rule 3). Otherwise a node that wakes would take all its peers for dead.
#[derive(Debug)]
pub(crate) struct ElectionClock {
    /// The driver's monotonic clock.
    raw: Time,
    /// The sum of all gaps.
    skipped: Duration,
    /// The latest gaps: when each began on the election's clock, and the sum of all gaps before it.
    gaps: VecDeque<(Time, Duration)>,
    /// When the next tick is due, on the driver's clock.
    deadline: Option<Time>,
    /// The sum of the gaps since the last tick.
    pending_gap: Duration,
    pub(crate) wall: WallTime,
    pub(crate) boot: Time,

    pub(crate) started_at: Time,
    /// The end of the last suspension of more than `--peer-timeout`, or the start.
    pub(crate) woke_at: Time,
    /// The next tick is due at once.
    pub(crate) tick_requested: bool,
    rng_state: u64,
    #[cfg(feature = "testing")]
    pub(crate) ablation: crate::Ablation,
}

impl ElectionClock {
    /// The clock of a node that starts now. `seed` is for the random waits.
    pub(crate) fn new(clocks: Clocks, seed: u64) -> ElectionClock {
        ElectionClock {
            raw: clocks.now,
            skipped: Duration::ZERO,
            gaps: VecDeque::new(),
            deadline: None,
            pending_gap: Duration::ZERO,
            wall: clocks.wall,
            boot: clocks.boot,

            started_at: clocks.now,
            woke_at: clocks.now,
            tick_requested: true,
            rng_state: seed | 1,
            #[cfg(feature = "testing")]
            ablation: crate::Ablation::default(),
        }
    }

    /// Sets the clocks. If the deadline was missed by more than [`MAX_LATENESS`], the excess counts
    /// as a gap: time in which this process was suspended.
    pub(crate) fn advance(&mut self, clocks: Clocks) {
        // The driver's clock stands still while the machine sleeps.
        let slept = clocks.boot.since(self.boot).saturating_sub(clocks.now.since(self.raw));
        if slept > MAX_LATENESS && !ablated!(self, no_gap_counting) {
            self.pending_gap += slept;
        }
        self.raw = self.raw.max(clocks.now);
        self.wall = clocks.wall;
        self.boot = self.boot.max(clocks.boot);
        if let Some(deadline) = self.deadline.take() {
            let lateness = self.raw.since(deadline);
            if lateness > MAX_LATENESS && !ablated!(self, no_gap_counting) {
                let gap = lateness - MAX_LATENESS;
                if self.gaps.len() == MAX_GAPS {
                    self.gaps.pop_front();
                }
                self.gaps.push_back((deadline + MAX_LATENESS - self.skipped, self.skipped));
                self.skipped += gap;
                self.pending_gap += gap;
            }
        }
    }

    /// The time during which this process was running. All timers of the election use it, except
    /// for leases.
    pub(crate) fn awake(&self) -> Time {
        self.raw - self.skipped
    }

    /// Whether this process was suspended for longer than `--peer-timeout` since its start.
    pub(crate) fn has_slept(&self) -> bool {
        self.woke_at > self.started_at
    }

    /// A wait of 5 to 40 ms (rule 4.5), so that two nodes do not ask for votes at the same moment
    /// again and again.
    pub(crate) fn random_backoff(&mut self) -> Duration {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        Duration::from_millis(5 + self.rng_state % 36)
    }

    /// How far a peer's wall clock is ahead of this node's, in milliseconds. `clock` is the peer's
    /// reading, and `ago` the age of that reading. `None` if the peer does not report its clock.
    pub(crate) fn skew_ms(&self, clock: WallTime, ago: Duration) -> Option<i64> {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        let local_ms = i64::try_from(self.wall.0.saturating_sub(ago)).ok()?;
        let remote_ms = i64::try_from(clock.0).ok().filter(|remote_ms| *remote_ms > 0)?;
        Some(remote_ms.saturating_sub(local_ms))
    }

    /// Converts a time on the election's clock, which omits suspensions, to the driver's clock. If
    /// the suspensions around that time are no longer known, the result is too early, never too
    /// late.
    pub(crate) fn to_raw(&self, awake: Time) -> Time {
        let later = self.gaps.iter().position(|(at, _)| *at > awake);
        match later {
            None => awake + self.skipped,
            Some(0) if self.gaps.len() == MAX_GAPS => awake,
            Some(first) => awake + self.gaps.get(first).map_or(Duration::ZERO, |(_, sum)| *sum),
        }
    }

    /// How long this process was suspended since the last call.
    pub(crate) fn take_gap(&mut self) -> Duration {
        mem::take(&mut self.pending_gap)
    }

    /// When the next tick is due, on the driver's clock.
    pub(crate) fn deadline(&self) -> Time {
        self.deadline.unwrap_or(self.raw)
    }

    /// Schedules the next tick for `awake` on the election's clock, and returns that time on the
    /// driver's clock.
    pub(crate) fn set_deadline(&mut self, awake: Time) -> Time {
        let raw = (awake + self.skipped).max(self.raw);
        self.deadline = Some(raw);
        raw
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Clocks {
        Clocks { now: Time(ms * 1000), boot: Time(0), wall: WallTime(0) }
    }

    /// A suspension of three seconds adds only 100 ms to the silence of every peer.
    #[test]
    fn a_gap_adds_at_most_100_ms() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(3200));
        assert_eq!(clock.awake(), Time(300_000));
        assert_eq!(clock.take_gap(), Duration::from_millis(2900));
        assert_eq!(clock.take_gap(), Duration::ZERO);
    }

    /// The proxies record times on the driver's clock, and compare them with times from the
    /// election.
    #[test]
    fn time_awake_converts_to_the_drivers_clock() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(3200));
        assert_eq!(clock.to_raw(Time(250_000)), Time(250_000), "before the gap");
        assert_eq!(clock.to_raw(clock.awake()), Time(3_200_000), "after the gap");
        for _ in 0..MAX_GAPS {
            let next = clock.awake() + MAX_LATENESS;
            let raw = clock.set_deadline(next);
            clock.advance(at(raw.0 / 1000 + 1000));
        }
        assert_eq!(clock.to_raw(Time(250_000)), Time(250_000));
        assert_eq!(
            clock.to_raw(Time(310_000)),
            Time(310_000),
            "a forgotten gap gives an earlier time"
        );
    }

    /// A peer's timestamp is compared with what this clock showed when it arrived.
    #[test]
    fn another_clock_is_ahead_or_behind() {
        let clock = ElectionClock::new(Clocks { wall: WallTime(10_000), ..at(0) }, 1);
        let ago = Duration::from_millis(200);
        assert_eq!(clock.skew_ms(WallTime(9_800), ago), Some(0));
        assert_eq!(clock.skew_ms(WallTime(12_000), ago), Some(2_200));
        assert_eq!(clock.skew_ms(WallTime(1), ago), Some(-9_799));
        assert_eq!(clock.skew_ms(WallTime(9_800), Duration::MAX), Some(9_800));
        assert_eq!(clock.skew_ms(WallTime(0), ago), None, "the peer reports no clock");
        assert_eq!(
            clock.skew_ms(WallTime(u64::MAX), ago),
            None,
            "the peer's clock is out of range"
        );
    }

    /// A sleep of the machine counts as a suspension, because the other nodes kept running
    /// meanwhile.
    #[test]
    fn a_sleep_of_the_machine_is_a_gap_and_no_time_awake() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(Clocks { boot: Time(5_200_000), ..at(200) });
        assert_eq!(clock.awake(), Time(200_000));
        assert_eq!(clock.take_gap(), Duration::from_secs(5));
        clock.advance(Clocks { boot: Time(5_300_000), ..at(300) });
        assert_eq!(clock.take_gap(), Duration::ZERO);
    }

    /// An input before the deadline causes no gap, and neither does a small lateness.
    #[test]
    fn time_awake_counts_in_full() {
        let mut clock = ElectionClock::new(at(0), 1);
        clock.set_deadline(Time(200_000));
        clock.advance(at(150));
        assert_eq!(clock.awake(), Time(150_000));
        clock.set_deadline(Time(200_000));
        clock.advance(at(299));
        assert_eq!(clock.awake(), Time(299_000));
    }

    /// Two nodes with different seeds wait for different times.
    #[test]
    fn random_waits_are_short_and_differ() {
        let waits = |seed| {
            let mut clock = ElectionClock::new(at(0), seed);
            [(); 8].map(|()| clock.random_backoff())
        };
        assert_ne!(waits(2), waits(4));
        let limits = Duration::from_millis(5)..=Duration::from_millis(40);
        assert!(waits(2).iter().all(|wait| limits.contains(wait)));
    }

    const SECOND: Duration = Duration::from_secs(1);

    /// A replica acknowledges once a second, and a master counts its replicas once a second.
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
            "a follower confirms the hold before the leader stops waiting"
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

    /// An operator waits for ten seconds at most, even if the switchover has to be rolled back.
    #[test]
    fn admin_requests_are_answered_in_time() {
        assert!(
            SUCCESSOR_SYNC_TIMEOUT + SWITCHOVER_TIMEOUT + ROLLBACK_TIMEOUT < ADMIN_REQUEST_TIMEOUT
        );
        assert!(ADMIN_REQUEST_TIMEOUT < SECOND * 10);
    }
}
