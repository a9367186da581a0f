//! The settings of the election, and the switches with which tests turn off single rules.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::types::{Incarnation, NodeId, RedisAddr, Version};

/// How long a follower must be better connected before the leader hands over, so that a short fault
/// does not move the master.
pub const MAX_REACH_SWITCHOVER_DELAY: Duration = Duration::from_secs(5);

/// A time limit of the election that a process on a busy machine can miss. [`Settings::stretch`]
/// gives its duration.
#[derive(Clone, Copy, Debug)]
pub struct ShortTimer(Duration);

impl ShortTimer {
    pub const fn from_millis(milliseconds: u64) -> ShortTimer {
        ShortTimer(Duration::from_millis(milliseconds))
    }
}

/// The settings of one node. They are validated where the flags are read.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address of this node.
    pub me: NodeId,
    pub incarnation: Incarnation,
    pub version: Version,
    /// The address at which other nodes reach the local Redis.
    pub redis: RedisAddr,
    /// `--priority`: between equal copies the lower number wins, except that 0 ranks last.
    pub priority: u32,
    /// `--witness`: this node has no Redis, and only votes.
    pub witness: bool,
    /// `--peer`: addresses that stay listed whatever DNS answers.
    pub fixed_peers: Vec<NodeId>,
    /// Whether `--service` is set. A starting node then waits for an answer from DNS.
    pub uses_dns: bool,
    /// `--heartbeat`
    pub heartbeat_interval: Duration,
    /// `--peer-timeout`
    pub peer_timeout: Duration,
    /// `--redis-timeout`
    pub redis_timeout: Duration,
    /// `--election-timeout`
    pub election_timeout: Duration,
    /// `--bootstrap-timeout`
    pub bootstrap_timeout: Duration,
    /// `--last-copy-timeout`
    pub last_copy_timeout: Duration,
    /// How long after the stop signal a member stays if the others need it to accept writes.
    pub keep_quorum_timeout: Duration,
    /// `--quorum`; 1 means that no quorum is needed.
    pub quorum: u32,
    /// `--member-name`
    pub member_name: String,
    /// `--pod-name` and `--machine-name`, for people.
    pub place: Arc<Place>,
    /// `--members`, sorted by name. If it is empty, nodes count by address.
    pub members: Vec<Member>,
    /// `--min-replicas-to-write`
    pub min_replicas: u32,
    /// `--sync-replicas`; 0: replies wait for no copies.
    pub sync_replicas: u32,
    /// `--sync-mode preferred`: replies do not wait for copies that are lost.
    pub sync_preferred: bool,
    /// `--rescue-dir` is given: a diverged copy is saved before it is overwritten.
    pub has_rescue_dir: bool,
    /// `--restore-from` is given: an empty hive begins with a backup.
    pub has_restore_source: bool,
    /// `--standby-of` is given: an empty node is meant to copy another hive.
    pub is_standby_site: bool,
    /// `--persistence`: the local Redis keeps its data on a volume.
    pub persistence: bool,
    /// `--wait-for-all-volumes`: no stored copy counts.
    pub waits_for_all_volumes: bool,
    /// The factor of [`Settings::stretch`]. It is 1 except in tests on real servers.
    pub stretch_factor: u32,
    /// Seeds the random delay between two vote requests, the only randomness in the election.
    pub seed: u64,
}

impl Settings {
    /// The time that a short limit allows on this node.
    pub fn stretch(&self, limit: ShortTimer) -> Duration {
        limit.0 * self.stretch_factor
    }

    /// How long a vote, a vote request and a named successor block other candidates (rules 4.4 to
    /// 4.6).
    pub fn vote_timeout(&self) -> Duration {
        self.election_timeout * 2
    }

    /// How long a lease lasts, counted from when the leader sent a frame that a quorum has
    /// confirmed. It ends well before the confirming nodes may vote again, which is after
    /// `--peer-timeout` (rule 8).
    pub fn lease_duration(&self) -> Duration {
        self.peer_timeout * 6 / 10
    }

    /// How long a follower must be better connected before the leader hands over. A master that no
    /// node can use gets no more time than one that does not answer.
    pub fn reach_switchover_delay(&self) -> Duration {
        MAX_REACH_SWITCHOVER_DELAY.min(self.redis_timeout)
    }

    /// How long a leader may be silent before its followers probe for the master. The answers are
    /// then ready when the leader counts as lost (rule 4.1).
    pub fn early_probe_delay(&self) -> Duration {
        self.peer_timeout.saturating_sub(self.election_timeout * 2)
    }
}

/// Where a node runs, for people. No decision depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Place {
    /// `--pod-name`; may be empty.
    pub pod: String,
    /// `--machine-name`; may be empty.
    pub machine: String,
}

/// An entry of `--members`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub name: String,
    /// The member has no Redis.
    pub witness: bool,
}

/// A node's settings about the quorum. Nodes exchange them to detect settings that conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    /// `--member-name`; empty from a node older than protocol 1.5.
    pub name: String,
    /// `--quorum`
    pub quorum: u32,
    /// `--members`; empty if it is not set.
    pub members: Vec<Member>,
}

impl Membership {
    /// Whether this name is on the member list.
    pub fn lists(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name)
    }

    /// Whether this name is on the member list, and not as a witness.
    pub fn lists_with_redis(&self, name: &str) -> bool {
        self.members.iter().any(|member| !member.witness && member.name == name)
    }

    /// The names of the members that have a Redis.
    pub fn data_members(&self) -> impl Iterator<Item = &String> + Clone {
        self.members.iter().filter(|member| !member.witness).map(|member| &member.name)
    }

    /// Whether every quorum under these settings shares a member with every quorum under `other`.
    /// Otherwise both sides could elect a leader while the members are being changed.
    pub fn overlaps(&self, other: &Membership) -> bool {
        let additional = other.members.iter().filter(|member| !self.lists(&member.name)).count();
        let all = (self.members.len() + additional) as u64;
        u64::from(self.quorum) + u64::from(other.quorum) > all
    }
}

/// Rules that a test can switch off, and bugs that it can add, to show that the simulator notices.
/// Set them with `Election::with_ablation`.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ablation {
    /// Candidates do not look for a surviving master (rule 4.3).
    pub no_surviving_master: bool,
    /// Each failure of a master is treated like the first (rule 4.12).
    pub no_failover_backoff: bool,
    /// Nodes vote without closing their route and detaching their Redis (rule 4.5).
    pub no_detach_before_vote: bool,
    /// The winner does not compare the frozen copies in the votes (4.6b).
    pub no_frozen_copies: bool,
    /// Time during which this process was suspended counts as silence of its peers (rule 3).
    pub no_gap_counting: bool,
    /// A node follows only a leader that also hears it (rule 4.7).
    pub no_one_way_deference: bool,
    /// A follower leaves a leader that it hears for one of a higher epoch (rule 4.7).
    pub leave_heard_leader: bool,
    /// A leader does not step down for a node with better data (rule 4.8).
    pub no_step_down_for_better_copy: bool,
    /// A copy may be replaced by a smaller one of another lineage (rule 2.8).
    pub no_lineage_guard: bool,
    /// A Redis replicates from any master, even if its own copy ranks higher (rule 2.8).
    pub discard_unread: bool,
    /// This node uses no terms, like a node of the first release (rule 2.6).
    pub no_terms: bool,
    /// This node ranks copies like a node of protocol 1.8 (rule 2.6).
    pub ranks_by_term_only: bool,
    /// A restarted sidecar does not read the stored term of its copy (rule 2.6).
    pub forget_terms: bool,
    /// A restarted sidecar does not read the stored lineage of its copy (rule 2.4).
    pub forget_lineages: bool,
    /// Votes never expire (rule 4.5).
    pub no_vote_expiry: bool,
    /// A transfer of the leadership is accepted whatever its epoch is (rule 6).
    pub no_transfer_epoch_check: bool,
    /// Every epoch in a message is accepted, however high (rule 4.10).
    pub accepts_any_epoch: bool,
    /// Leases never end (rule 8).
    pub no_lease: bool,
    /// A node does not abstain when its member settings conflict with its leader's (rule 8.2).
    pub no_members_rule: bool,
    /// An epoch begins however few copies are reachable (rule 8.3).
    pub sync_any_epoch: bool,
    /// A lost copy counts again as soon as it is in sync, without a new epoch (rule 8.3).
    pub sync_counts_at_once: bool,
    /// A node acknowledges every marker, even if its copy does not count (rule 8.3).
    pub sync_confirms_always: bool,
    /// A larger `--sync-replicas` applies to elections at once (rule 8.3).
    pub sync_raises_at_once: bool,
    /// Votes and acknowledgements are sent before Redis has stored the epoch (rule 8.3).
    pub sync_forgets: bool,
    /// Confirmations and epochs only have to satisfy this node's own `--members` (rule 8.3).
    pub sync_own_list_only: bool,
    /// A replica records its own position, whatever the master has announced (rule 9.2).
    pub volume_replica_records_first: bool,
    /// Clients do not wait for the first record of a new master (rule 9.2).
    pub volume_serves_unrecorded: bool,
    /// The epoch of a record, and whether it is a master's, break no tie (rule 9.3).
    pub volume_no_ties: bool,
    /// A Redis loads other data although its record ranks higher (rule 9.3).
    pub volume_follows_at_once: bool,
    /// A stored copy is elected however many members are missing (rule 9.4).
    pub volume_any_members: bool,
    /// A stored copy keeps its term when it is promoted (rule 9.5).
    pub volume_no_new_term: bool,
    /// A starting node does not know the epoch of its record (rule 9.5).
    pub volume_forgets_epoch: bool,
    /// The winner of `start-without` does not outrank the missing disks (rule 9.6).
    pub volume_no_new_count: bool,
    /// A node whose volume lacks its copy may be the successor in a switchover (rule 9.7).
    pub volume_unrecorded_successor: bool,
    /// A stopping master exits although other copies still run (rule 9.7).
    pub volume_master_stops_first: bool,
    /// A marker is confirmed before its position is recorded (rule 9.8).
    pub volume_confirms_unrecorded: bool,
    /// A copy that has lost is overwritten without a rescue (rule 9.9).
    pub volume_no_rescue: bool,
    /// Every stored copy ranks by its record, whatever it would erase (rule 9.10).
    pub volume_stored_always_ranks: bool,
    /// An operation succeeds before other members have recorded its data (rule 9.7).
    pub volume_unrecorded_operation: bool,
    /// A record counts whatever the settings of its node and of the others are (rule 9.12).
    pub volume_always_counts: bool,
    /// A stored copy that counts does not know the epochs that its record allowed (rule 9.12).
    pub volume_forgets_vote: bool,
    /// A node acts as if the disk already had the change of its record's count (rule 9.12).
    pub volume_count_unsynced: bool,
    /// A copy counts although a person names members, or another data set is in reach (rule 9.12).
    pub volume_counts_in_conflict: bool,
    /// Fewer than half of the copies are enough if `--sync-replicas` is large (rule 9.12).
    pub volume_minority_counts: bool,
    /// A quorum of volumes starts without waiting for the other members (rule 9.4).
    pub volume_starts_at_once: bool,
    /// A copy beyond the position from which the hive started is not kept (rule 9.9).
    pub volume_keeps_no_later_copy: bool,
    /// Added bug: a node votes for every candidate of an epoch.
    pub vote_twice: bool,
    /// Added bug: the ranking of candidates ignores their data.
    pub ignore_data_in_rank: bool,
    /// Added bug: addresses are compared as text.
    pub ips_as_text: bool,
    /// Added bug: a candidate promotes its Redis before it has all votes.
    pub promote_before_votes: bool,
    /// Added bug: a leader does not notice that its Redis has restarted.
    pub keep_leading_after_restart: bool,
    /// Added bug: an empty node leads without looking for copies.
    pub empty_bootstraps_at_once: bool,
}
